//! The index of all TEXT fields: one dictionary, and for each document the occurrences of its terms.
//!
//! The dictionary's bitmaps say which documents have a term. Frequencies and positions are with the document, where they also
//! serve to remove it.

use super::column::Column;
use super::content::Content;
use super::dictionary::{Dictionary, FieldMask};
use crate::schema::{Definition, FieldKind, Language, TEXT_FIELDS_MAX, TextOptions};
use crate::text::{Derived, PHONETIC_BYTES_MIN, STEMMED_BYTES_MIN, sound, stem, words};
use ahash::RandomState;
use kvguard::{Panicked, Work, contain, unguarded};
use std::hash::{BuildHasher, Hash, Hasher};

const FIELD_BITS: u32 = TEXT_FIELDS_MAX.ilog2();
/// All later words of a document have this position.
const POSITION_MAX: u32 = u32::MAX >> FIELD_BITS;
/// The distance between the strings of a JSON array, so that a phrase does not span them.
const VALUE_GAP: u32 = 100;

#[derive(Default)]
pub struct Texts {
    pub dictionary: Dictionary,
    documents: Column<Text>,
    /// What an occurrence adds to the frequency of its term, by TEXT field.
    weights: Vec<u32>,
    total_length: u64,
    occurrences: usize,
    hasher: RandomState,
}

/// The text of one document.
pub struct Text {
    /// Sorted, and so by term and then by position.
    occurrences: Box<[Occurrence]>,
    /// A keyed hash of the original. A write that leaves it as it is needs no analysis.
    fingerprint: u64,
    /// A Bloom filter of the terms that occur more than once. Any other is scored without reading `occurrences`.
    repeated: [u64; 2],
    /// The number of words, weighted by field.
    pub length: u32,
    /// The highest frequency of a term.
    pub frequency_max: u32,
}

/// From the top: 32 bits of the term's id, 25 of the position, and 7 of the field.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Occurrence(u64);

/// The indexed TEXT fields with their positions in the schema. The n-th has bit n of a [`FieldMask`].
pub fn text_fields(definition: &Definition) -> impl Iterator<Item = (usize, TextOptions)> {
    let fields = definition.fields.iter().enumerate().filter(|(_, field)| !field.no_index);
    fields.filter_map(|(at, field)| if let FieldKind::Text(options) = field.kind { Some((at, options)) } else { None })
}

/// Visits the terms that a word of a document is indexed under.
pub fn terms_of_word(
    word: &[u8],
    definition: &Definition,
    options: TextOptions,
    language: Language,
    mut visit: impl FnMut(&[u8]),
) {
    visit(word);
    if !options.no_stem && word.len() >= STEMMED_BYTES_MIN {
        let stem = stem(word, language);
        if stem != word {
            visit(&Derived::Stem.term(&stem));
        }
    }
    if options.phonetic
        && word.len() >= PHONETIC_BYTES_MIN
        && let Some(sound) = sound(word)
    {
        visit(&Derived::Sound.term(&sound));
    }
    definition.synonyms.groups_of(word).for_each(|group| visit(&Derived::SynonymGroup.term(group)));
}

impl Texts {
    #[inline]
    pub fn of(&self, id: u32) -> Option<&Text> {
        self.documents.get(id)
    }

    #[inline]
    pub fn prefetch(&self, id: u32) {
        self.documents.prefetch(id);
    }

    /// The frequency of a term that occurs once, in this TEXT field.
    pub fn weight(&self, field: usize) -> u32 {
        self.weights[field]
    }

    pub fn total_length(&self) -> u64 {
        self.total_length
    }

    /// Without the dictionary.
    pub fn bytes(&self) -> usize {
        self.documents.bytes() + self.occurrences * size_of::<Occurrence>()
    }

    /// The number of occurrences, weighted by field.
    pub fn frequency(&self, occurrences: &[Occurrence]) -> u32 {
        occurrences.iter().fold(0, |sum, occurrence| sum.saturating_add(self.weights[occurrence.field()]))
    }

    /// Redis uses the whole part of a field's weight, and at least 1.
    pub(super) fn define(&mut self, definition: &Definition) {
        self.weights = text_fields(definition).map(|(_, options)| (options.weight as u32).max(1)).collect();
    }

    /// `contents` are in the order of the schema. Returns the estimated nanoseconds. After an error the document has the terms
    /// so far, and the caller removes it.
    pub(super) fn set(
        &mut self,
        id: u32,
        definition: &Definition,
        language: Language,
        contents: &[Content<'_>],
    ) -> Result<usize, Panicked> {
        let mut hasher = self.hasher.build_hasher();
        (definition.revision, language).hash(&mut hasher);
        text_fields(definition).for_each(|(at, _)| contents[at].strings().hash(&mut hasher));
        let fingerprint = hasher.finish();
        if let Some(text) = self.of(id).filter(|text| text.fingerprint == fingerprint) {
            return Ok(text.len());
        }
        let mut occurrences = Vec::new();
        let length = contain(Work::Document, || self.analyse(definition, language, contents, &mut occurrences));
        occurrences.sort_unstable();
        let mut text = Text {
            occurrences: occurrences[..].into(),
            fingerprint,
            repeated: [0; 2],
            length: length.unwrap_or(0),
            frequency_max: 0,
        };
        text.frequency_max = text.terms_where(|_| true).map(|(_, occurrences)| self.frequency(occurrences)).max().unwrap_or(0);
        for pair in text.occurrences.windows(2).filter(|pair| pair[0].term() == pair[1].term()) {
            text.repeated[pair[0].term() as usize / 64 % 2] |= 1 << (pair[0].term() % 64);
        }
        let cost = 400 * text.len() + self.replace(id, Some(text).filter(|text| text.len() > 0));
        length.map(|_| cost)
    }

    /// Returns the estimated nanoseconds.
    pub(super) fn replace(&mut self, id: u32, new: Option<Text>) -> usize {
        let size = |text: Option<&Text>| text.map_or((0, 0), |text| (text.len(), u64::from(text.length)));
        let old = self.documents.get(id);
        let ((old_len, old_length), (new_len, new_length)) = (size(old), size(new.as_ref()));
        self.dictionary.update(id, old.into_iter().flat_map(Text::fields_by_term), new.iter().flat_map(Text::fields_by_term));
        self.occurrences = self.occurrences + new_len - old_len;
        self.total_length = self.total_length + new_length - old_length;
        self.documents.replace(id, new);
        150 * (old_len + new_len)
    }

    pub(super) fn free_some(&mut self) -> bool {
        self.dictionary.free_some() && self.documents.free_some()
    }

    /// Collects a document's occurrences, and returns its length. Positions run on from field to field, and stop words take none.
    fn analyse(
        &mut self,
        definition: &Definition,
        language: Language,
        contents: &[Content<'_>],
        occurrences: &mut Vec<Occurrence>,
    ) -> u32 {
        let mut position = 0u32;
        let mut length = 0u32;
        for (field, (at, options)) in text_fields(definition).enumerate() {
            for (number, value) in contents[at].strings().iter().enumerate() {
                position = position.saturating_add(if number > 0 { VALUE_GAP - 1 } else { 0 });
                let empty = (value.is_empty() && definition.fields[at].index_empty).then(Default::default);
                for word in
                    words(value, language).map(|word| word.text).filter(|word| !definition.is_stop_word(word)).chain(empty)
                {
                    position = position.saturating_add(1);
                    length = length.saturating_add(self.weights[field]);
                    terms_of_word(&word, definition, options, language, |term| {
                        occurrences.push(Occurrence::new(unguarded(|| self.dictionary.intern(term)), position, field));
                    });
                }
            }
        }
        length
    }
}

impl Text {
    pub(crate) fn len(&self) -> usize {
        self.occurrences.len()
    }

    #[inline]
    pub fn may_repeat(&self, term: u32) -> bool {
        self.repeated[term as usize / 64 % 2] >> (term % 64) & 1 == 1
    }

    /// Asks for all occurrences of a short text, and for the first steps of a binary search in a long one.
    pub fn prefetch(&self) {
        let samples = self.occurrences.iter().step_by(8.max(self.len() / 8)).chain(self.occurrences.last());
        samples.for_each(|occurrence| kvshard::table::prefetch(std::ptr::from_ref(occurrence).cast()));
    }

    /// The occurrences of a term, by position.
    pub fn find(&self, term: u32) -> &[Occurrence] {
        let rest = &self.occurrences[self.occurrences.partition_point(|occurrence| occurrence.term() < term)..];
        &rest[..rest.iter().take_while(|occurrence| occurrence.term() == term).count()]
    }

    /// The id and the occurrences of each wanted term.
    pub fn terms_where(&self, is_wanted: impl Fn(u32) -> bool) -> impl Iterator<Item = (u32, &[Occurrence])> {
        let mut rest = &self.occurrences[..];
        std::iter::from_fn(move || {
            rest = &rest[rest.iter().position(|occurrence| is_wanted(occurrence.term()))?..];
            let term = rest[0].term();
            Some((term, rest.split_off(..rest.iter().take_while(|occurrence| occurrence.term() == term).count())?))
        })
    }

    fn fields_by_term(&self) -> impl Iterator<Item = (u32, FieldMask)> {
        self.terms_where(|_| true)
            .map(|(term, run)| (term, run.iter().fold(0, |fields, occurrence| fields | 1 << occurrence.field())))
    }
}

impl Occurrence {
    fn new(term: u32, position: u32, field: usize) -> Self {
        Occurrence(u64::from(term) << 32 | u64::from(position.min(POSITION_MAX) << FIELD_BITS) | field as u64)
    }

    pub fn position(self) -> u32 {
        self.0 as u32 >> FIELD_BITS
    }

    pub fn is_in(self, fields: FieldMask) -> bool {
        fields >> self.field() & 1 == 1
    }

    fn term(self) -> u32 {
        (self.0 >> 32) as u32
    }

    fn field(self) -> usize {
        self.0 as usize % TEXT_FIELDS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_beyond_the_limit_leaves_term_and_field_intact() {
        let occurrence = Occurrence::new(6, POSITION_MAX + 1, 127);
        assert_eq!((occurrence.term(), occurrence.position(), occurrence.field()), (6, POSITION_MAX, 127));
    }
}
