//! The figures of an index, for FT.INFO.

use crate::wire::{Decoder, Encoder};
use kvshard::Error;

#[derive(Clone, Default, PartialEq, Debug)]
pub struct Figures {
    pub documents: usize,
    /// The terms of TEXT fields. In a sum, a term counts once for each shard that has it.
    pub terms: usize,
    /// Pairs of a document and a term, tag, number or position.
    pub records: usize,
    /// All memory, of which the next figures are parts.
    pub bytes: usize,
    pub document_bytes: usize,
    /// Terms, tags, numbers and positions, with their documents.
    pub inverted_bytes: usize,
    /// The positions of words.
    pub offset_bytes: usize,
    pub sortable_bytes: usize,
    pub vector_bytes: usize,
    pub shape_bytes: usize,
    pub is_backfilling: bool,
    /// The keys that the last backfill has visited, and those that it has to visit in all. Linking a vector counts as another visit.
    pub keys_scanned: usize,
    pub keys_to_scan: usize,
    pub failures: Failures,
    /// In the order of the schema.
    pub field_failures: Vec<Failures>,
}

/// The writes that left a key out of the index, because a value did not suit its field.
#[derive(Clone, Default, PartialEq, Debug)]
pub struct Failures {
    pub count: usize,
    pub last_error: String,
    pub last_key: Vec<u8>,
}

impl Figures {
    /// Adds the figures of another shard.
    pub fn add(&mut self, other: &Figures) {
        self.counts().into_iter().zip(other.clone().counts()).for_each(|(sum, count)| *sum += *count);
        self.is_backfilling |= other.is_backfilling;
        self.failures.add(&other.failures);
        self.field_failures.resize(self.field_failures.len().max(other.field_failures.len()), Failures::default());
        self.field_failures.iter_mut().zip(&other.field_failures).for_each(|(sum, other)| sum.add(other));
    }

    pub(crate) fn encode(&self, out: &mut Encoder) {
        self.clone().counts().into_iter().for_each(|count| _ = out.count(*count));
        self.failures.encode(out.flag(self.is_backfilling)).list(&self.field_failures, |out, failures| failures.encode(out));
    }

    pub(crate) fn decode(input: &mut Decoder<'_>) -> Result<Figures, Error> {
        let mut figures = Figures::default();
        figures.counts().into_iter().try_for_each(|count| input.addend().map(|read| *count = read))?;
        Ok(Figures {
            is_backfilling: input.flag()?,
            failures: Failures::decode(input)?,
            field_failures: input.list(Failures::decode)?,
            ..figures
        })
    }

    fn counts(&mut self) -> [&mut usize; 12] {
        [
            &mut self.documents,
            &mut self.terms,
            &mut self.records,
            &mut self.bytes,
            &mut self.document_bytes,
            &mut self.inverted_bytes,
            &mut self.offset_bytes,
            &mut self.sortable_bytes,
            &mut self.vector_bytes,
            &mut self.shape_bytes,
            &mut self.keys_scanned,
            &mut self.keys_to_scan,
        ]
    }

    /// How far the backfill has come, from 0 to 1. Below 1 until it has ended.
    pub fn progress(&self) -> f64 {
        if self.is_backfilling { self.keys_scanned as f64 / self.keys_to_scan.max(self.keys_scanned + 1) as f64 } else { 1.0 }
    }
}

impl Failures {
    fn encode<'e>(&self, out: &'e mut Encoder) -> &'e mut Encoder {
        out.count(self.count).bytes(self.last_error.as_bytes()).bytes(&self.last_key)
    }

    fn decode(input: &mut Decoder<'_>) -> Result<Failures, Error> {
        Ok(Failures {
            count: input.addend()?,
            last_error: String::from_utf8_lossy(input.bytes()?).into(),
            last_key: input.bytes()?.to_vec(),
        })
    }

    pub(super) fn add(&mut self, other: &Failures) {
        if other.count > 0 {
            *self = Failures { count: self.count + other.count, ..other.clone() };
        }
    }
}
