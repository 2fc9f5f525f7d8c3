//! Fills the columns of a row from a match: from the index where that has the value, and else from the document.

use crate::document::Document;
use crate::expression::{Text, Value, Work};
use crate::matching::Hit;
use crate::schema::{self, Definition, Field, FieldKind, Identifier};
use kvshard::Error;
use std::cell::LazyCell;
use std::collections::BTreeSet;

/// What a lookup of the key costs, in the unit of [`Work`].
const LOOKUP_WORK: usize = 150;

pub(super) struct Load {
    pub column: usize,
    pub source: Source,
    /// A step reads or writes the column. Other columns are only loaded for the rows that a shard keeps.
    pub is_used: bool,
}

pub(super) enum Source {
    Key,
    /// A NUMERIC field, by its position in the schema.
    IndexedNumber(usize),
    SortableText(usize),
    Document {
        identifier: Identifier,
        is_number: bool,
    },
    /// As in Redis, the fields that steps have named come `first`.
    AllFields {
        first: BTreeSet<Text>,
        except: BTreeSet<Text>,
    },
    MatchedTerms,
}

impl Source {
    /// For `__key`, a field of the schema, a field of a hash, or a JSON path.
    pub(crate) fn new(definition: &Definition, name: &[u8]) -> Source {
        match definition.field(name) {
            Some((at, field))
                if field.kind == FieldKind::Numeric && !field.no_index && definition.source == schema::Source::Hash =>
            {
                Source::IndexedNumber(at)
            }
            Some((_, field)) => {
                Source::Document { identifier: field.identifier.clone(), is_number: field.kind == FieldKind::Numeric }
            }
            None if name == b"__key" => Source::Key,
            None if name.starts_with(b"$") => Source::Document { identifier: definition.identifier(name), is_number: false },
            None => Source::Document { identifier: Identifier { text: name.into(), path: None }, is_number: false },
        }
    }

    /// The field of the schema whose index has the value.
    pub(super) fn indexed_field(&self) -> Option<usize> {
        if let Source::IndexedNumber(field) | Source::SortableText(field) = self { Some(*field) } else { None }
    }

    /// The value that a SORTABLE field has without a LOAD.
    pub(crate) fn sortable(at: usize, field: &Field) -> Option<Source> {
        match field.kind {
            FieldKind::Numeric if field.sortable => Some(Source::IndexedNumber(at)),
            FieldKind::Text(_) | FieldKind::Tag(_) if field.sortable => Some(Source::SortableText(at)),
            _ => None,
        }
    }
}

pub(super) fn needs_document(loads: &[Load]) -> bool {
    loads.iter().any(|load| matches!(load.source, Source::Document { .. } | Source::AllFields { .. }))
}

pub(super) fn fill(loads: &[Load], hit: &Hit<'_>, dialect: u8, row: &mut [Value], work: &mut Work) -> Result<(), Error> {
    let document = LazyCell::new(|| hit.document());
    for load in loads {
        let value = match &load.source {
            Source::Key => Some(Value::text(hit.key())),
            Source::IndexedNumber(field) => hit.number(*field).map(Value::Number),
            Source::SortableText(field) => hit.sortable_text(*field).map(Value::text),
            Source::MatchedTerms => Some(Value::List(hit.matched_terms().iter().map(|term| Value::text(term)).collect())),
            Source::AllFields { first, except } => document.map(|document| all_fields(document, first, except, dialect)),
            Source::Document { identifier, is_number } => {
                work.add(LOOKUP_WORK)?;
                document.and_then(|document| document.value(identifier, *is_number, dialect))
            }
        };
        row[load.column] = value.unwrap_or_default();
        work.add(row[load.column].bytes())?;
    }
    Ok(())
}

fn all_fields(document: Document<'_>, first: &BTreeSet<Text>, except: &BTreeSet<Text>, dialect: u8) -> Value {
    let mut fields = Vec::new();
    document.load_all(dialect, &mut |name, value| {
        if !except.contains(name) {
            fields.push((Text::from(name), Value::text(value)));
        }
    });
    fields.sort_by_key(|(name, _)| !first.contains(name));
    Value::Map(fields)
}
