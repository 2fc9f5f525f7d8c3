//! One index in one shard (`docs/design/indexes.md`).
//!
//! Each field is held both ways: from value to documents for queries, and from document to values. The feed gives no old value, so
//! a write compares with the second form and changes only what differs. A key keeps its id until it leaves the index.

mod column;
mod content;
mod dictionary;
mod documents;
mod field;
mod figures;
mod names;
mod numbers;
mod shapes;
mod tags;
mod texts;

pub use dictionary::{Cursor, Dictionary, FieldMask, Postings, Term};
pub use documents::{Documents, Pin, Record, key_order};
pub use field::FieldIndex;
pub use figures::{Failures, Figures};
pub use numbers::{Numbers, Pair};
pub use shapes::{ShapeScan, Shapes};
pub use texts::{Occurrence, Text, Texts, terms_of_word, text_fields};

use crate::budget::Budget;
use crate::document::Document;
use crate::schema::{Definition, FieldKind, Language};
use crate::text::Derived;
use crate::unread::Unread;
use crate::vector::{Linking, VectorIndex};
use content::Content;
use kvguard::{Panicked, Work, contain};
use kvshard::Shard;
use kvshard::keyspace::Value;
use kvshard::number::parse_f64;
pub(crate) use names::Names;
use smallvec::SmallVec;
use std::sync::Arc;

pub struct Index {
    pub definition: Arc<Definition>,
    /// How often a flush or a swap has emptied the index.
    pub generation: u64,
    pub documents: Documents,
    pub texts: Texts,
    /// In the order of the schema.
    pub fields: Vec<FieldIndex>,
    /// When a document or the next field of its hash expires, in milliseconds since 1970.
    deadlines: Numbers,
    /// The same for the fields alone. A query can pass over an expired key, but not over an expired field.
    field_deadlines: Numbers,
    failures: Failures,
    unread: Unread,
}

/// Why a document is left out of the index.
struct Rejection {
    /// The position in the schema of the field with a bad value, if that is the cause.
    field: Option<usize>,
    reason: String,
}

impl From<Panicked> for Rejection {
    fn from(_: Panicked) -> Self {
        Rejection { field: None, reason: Panicked::TEXT.to_owned() }
    }
}

impl Index {
    pub(crate) fn new(definition: &Arc<Definition>) -> Index {
        let (documents, texts, fields, deadlines, failures) = Default::default();
        let mut index = Index {
            definition: definition.clone(),
            generation: 0,
            documents,
            texts,
            fields,
            deadlines,
            field_deadlines: Numbers::default(),
            failures,
            unread: Unread::default(),
        };
        index.define(definition);
        index
    }

    /// Takes a later definition of the same index. New fields are empty.
    pub(crate) fn define(&mut self, definition: &Arc<Definition>) {
        self.fields.extend(definition.fields.iter().skip(self.fields.len()).map(FieldIndex::new));
        self.texts.define(definition);
        self.definition = definition.clone();
    }

    /// Empties the index, and returns what it held.
    pub(crate) fn take(&mut self) -> Index {
        std::mem::replace(self, Index { generation: self.generation + 1, ..Index::new(&self.definition) })
    }

    pub fn len(&self) -> usize {
        self.documents.count()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn word(&self, word: &[u8]) -> Option<&Term> {
        self.texts.dictionary.term(self.texts.dictionary.find(word)?)
    }

    /// The words of the TEXT fields that sort after `last`, in order.
    pub fn words_after<'a>(&'a self, last: &[u8]) -> impl Iterator<Item = (&'a [u8], &'a Term)> + use<'a> {
        self.texts.dictionary.starting_at([last, &[0]].concat().as_slice().max(Derived::FIRST_WORD))
    }

    /// The figures that need no allocation.
    pub(crate) fn measure(&self) -> Figures {
        let mut figures = Figures {
            documents: self.len(),
            terms: self.texts.dictionary.terms(),
            records: self.texts.dictionary.records(),
            document_bytes: self.documents.bytes() + self.deadlines.bytes() + self.field_deadlines.bytes(),
            inverted_bytes: self.texts.dictionary.bytes(),
            offset_bytes: self.texts.bytes(),
            ..Figures::default()
        };
        self.fields.iter().for_each(|field| field.measure(&mut figures));
        let Figures { document_bytes, inverted_bytes, offset_bytes, sortable_bytes, vector_bytes, shape_bytes, .. } = figures;
        Figures { bytes: document_bytes + inverted_bytes + offset_bytes + sortable_bytes + vector_bytes + shape_bytes, ..figures }
    }

    pub(crate) fn figures(&self) -> Figures {
        let field_failures = self.fields.iter().map(|field| field.failures.clone()).collect();
        Figures { failures: self.failures.clone(), field_failures, ..self.measure() }
    }

    /// Indexes a covered key as it is at `now`, or removes it if it is no document of this index. Returns the estimated nanoseconds.
    pub(crate) fn write(&mut self, key: &[u8], value: Value<'_>, expiry: Option<i64>, now: i64, linking: Linking) -> usize {
        self.unread.remove(key);
        self.try_write(key, value, expiry, now, linking).unwrap_or_else(|Rejection { field, reason }| {
            let failure = Failures { count: 1, last_error: reason, last_key: key.to_vec() };
            self.failures.add(&failure);
            if let Some(at) = field {
                self.fields[at].failures.add(&failure);
            }
            300 * field.unwrap_or(self.fields.len()) + self.remove(key)
        })
    }

    fn try_write(
        &mut self,
        key: &[u8],
        value: Value<'_>,
        expiry: Option<i64>,
        now: i64,
        linking: Linking,
    ) -> Result<usize, Rejection> {
        let definition = &*self.definition;
        let Some(document) = Document::new(definition.source, value, now) else { return Ok(self.remove(key)) };
        if !contain(Work::Document, || document.passes_filter(definition, key))? {
            return Ok(self.remove(key));
        }
        let mut contents = SmallVec::<Content<'_>, 8>::new();
        for (at, field) in definition.fields.iter().enumerate() {
            match contain(Work::Document, || Content::read(document, field))? {
                Ok(content) => contents.push(content),
                Err(_) if field.no_index && !field.sortable => contents.push(Content::Missing),
                Err(reason) => return Err(Rejection { field: Some(at), reason }),
            }
        }
        let score = contain(Work::Document, || parse_f64(&document.first(definition.score_field.as_ref()?)?))?;
        let language = contain(Work::Document, || language_of(document, definition))?;
        let id = self.documents.write(key, score.unwrap_or(definition.score) as f32);
        let field_deadline = document.next_expiry(now);
        let deadline = expiry.into_iter().chain(field_deadline).min();
        self.field_deadlines.set(id, field_deadline.map(|at_ms| at_ms as f64).as_slice());
        self.deadlines.set(id, deadline.map(|at_ms| at_ms as f64).as_slice());
        let mut cost = 500 + self.texts.set(id, definition, language, &contents)?;
        for ((index, field), content) in self.fields.iter_mut().zip(&definition.fields).zip(contents) {
            if field.sortable {
                let position = if field.kind == FieldKind::Geo { document.first(&field.identifier) } else { None };
                index.set_sortable(id, field, content.strings().first().or(position.as_ref()).map(|text| &**text));
            }
            cost += 100 + index.set(id, field, content, linking);
        }
        Ok(cost)
    }

    /// As [`Index::write`], with the key's state in the shard. An unreadable document is left for [`Index::read_unread`].
    pub(crate) fn write_from(&mut self, shard: &Shard, key: &[u8], now: i64, indexed_at: i64, linking: Linking) -> usize {
        let Some((value, expiry)) = shard.living(0, key, now) else { return self.remove(key) };
        let Some(value) = shard.readable(key, value) else {
            let cost = self.remove(key);
            self.unread.insert(key);
            return cost;
        };
        self.write(key, value, expiry, indexed_at, linking)
    }

    /// Follows the feed's report of a stored value. If the index has that document, only its expiry can have changed.
    pub(crate) fn write_stored(&mut self, key: &[u8], expiry: Option<i64>) -> usize {
        match self.documents.find(key) {
            Some(id) => {
                let deadline =
                    expiry.map(|at_ms| at_ms as f64).into_iter().chain(self.field_deadlines.first(id)).reduce(f64::min);
                self.deadlines.set(id, deadline.as_slice());
            }
            None => self.unread.insert(key),
        }
        200
    }

    /// Adds the stored documents that the index lacks, until the budget is spent.
    pub(crate) fn read_unread(&mut self, shard: &Shard, now: i64, budget: &mut Budget) {
        while let Some((key, entry)) = self.unread.next(shard, 0, now, budget) {
            budget.spend(entry.map_or(200, |(value, expiry)| self.write(&key, value, expiry, now, Linking::Now)));
        }
    }

    /// Returns the estimated nanoseconds.
    pub(crate) fn remove(&mut self, key: &[u8]) -> usize {
        self.unread.remove(key);
        let Some(id) = self.documents.find(key) else { return 100 };
        self.documents.remove(id);
        self.deadlines.set(id, &[]);
        self.field_deadlines.set(id, &[]);
        let fields = self.fields.iter_mut().zip(&self.definition.fields).map(|(index, field)| index.remove(id, field));
        500 + fields.sum::<usize>() + self.texts.replace(id, None)
    }

    /// A document of which the key or a field has expired, and that the shard has not changed yet.
    pub(crate) fn overdue(&self, shard: &Shard, now: i64) -> Option<u32> {
        first_due(&self.deadlines, shard, now)
    }

    /// As [`Index::overdue`], for fields alone.
    pub(crate) fn with_overdue_field(&self, shard: &Shard, now: i64) -> Option<u32> {
        first_due(&self.field_deadlines, shard, now)
    }

    pub(crate) fn is_overdue(&self, id: u32, shard: &Shard, now: i64) -> bool {
        shard.is_expired(self.deadlines.first(id).map(|at_ms| at_ms as i64), now)
    }

    /// Applies the expiries of an overdue document. Returns the estimated nanoseconds.
    pub(crate) fn expire(&mut self, id: u32, shard: &Shard, now: i64) -> usize {
        let key = self.documents.key(id).to_vec();
        self.write_from(shard, &key, now, now, Linking::Now)
    }

    /// The VECTOR fields, with their positions in the schema.
    pub(crate) fn vectors(&self) -> impl Iterator<Item = (usize, &VectorIndex)> {
        self.fields.iter().enumerate().filter_map(|(at, field)| Some((at, field.vectors()?)))
    }

    pub(crate) fn vectors_mut(&mut self) -> impl Iterator<Item = (usize, &mut VectorIndex)> {
        self.fields.iter_mut().enumerate().filter_map(|(at, field)| Some((at, field.vectors_mut()?)))
    }

    /// Frees a few hundred allocations of an index that is no longer used. Returns whether the rest is small.
    pub(crate) fn free_some(&mut self) -> bool {
        self.fields.pop_if(FieldIndex::free_some);
        self.fields.is_empty()
            && self.texts.free_some()
            && self.deadlines.free_some()
            && self.field_deadlines.free_some()
            && self.documents.free_some()
    }
}

fn first_due(deadlines: &Numbers, shard: &Shard, now: i64) -> Option<u32> {
    deadlines.least().filter(|next| shard.is_expired(Some(next.number as i64), now)).map(|due| due.id)
}

/// The document's own language, if it names one that has a stemmer.
pub fn language_of(document: Document<'_>, definition: &Definition) -> Language {
    definition.language_field.as_ref().and_then(|field| Language::named(&document.first(field)?)).unwrap_or(definition.language)
}
