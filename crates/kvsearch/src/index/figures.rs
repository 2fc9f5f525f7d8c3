//! The figures of an index, for FT.INFO.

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
    /// The keys that the last backfill has visited, and those that it has to visit in all.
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
        self.documents += other.documents;
        self.terms += other.terms;
        self.records += other.records;
        self.bytes += other.bytes;
        self.document_bytes += other.document_bytes;
        self.inverted_bytes += other.inverted_bytes;
        self.offset_bytes += other.offset_bytes;
        self.sortable_bytes += other.sortable_bytes;
        self.vector_bytes += other.vector_bytes;
        self.shape_bytes += other.shape_bytes;
        self.is_backfilling |= other.is_backfilling;
        self.keys_scanned += other.keys_scanned;
        self.keys_to_scan += other.keys_to_scan;
        self.failures.add(&other.failures);
        self.field_failures.resize(self.field_failures.len().max(other.field_failures.len()), Failures::default());
        self.field_failures.iter_mut().zip(&other.field_failures).for_each(|(sum, other)| sum.add(other));
    }

    /// How far the backfill has come, from 0 to 1. Below 1 until it has ended.
    pub fn progress(&self) -> f64 {
        if self.is_backfilling { self.keys_scanned as f64 / self.keys_to_scan.max(self.keys_scanned + 1) as f64 } else { 1.0 }
    }
}

impl Failures {
    pub(super) fn add(&mut self, other: &Failures) {
        if other.count > 0 {
            *self = Failures { count: self.count + other.count, ..other.clone() };
        }
    }
}
