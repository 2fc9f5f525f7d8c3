//! A shard's compression dictionaries, and the sample of its data from which the next one is trained.
//!
//! A dictionary from a small sample is replaced once there is a sample of eight times the size. One from a full sample serves
//! [`SERVED_BYTES`], so dictionaries follow the data, and training costs a fixed share of the work.
//!
//! Once [`FAILED_BYTES_MAX`] in a row have not shrunk, only samples are tried, until one shrinks.

use crate::value::compressed::{Compressed, Compressor, Decompressor, Dictionary};
use kvheap::Account;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

const SAMPLE_BYTES_MIN: usize = 32 << 10;
const SAMPLE_BYTES_MAX: usize = 512 << 10;
/// A longer value adds only its beginning to a sample. Further on it is its own dictionary.
const SAMPLED_LEN_MAX: usize = 4 << 10;
const SERVED_BYTES: usize = 128 << 20;
/// A former dictionary is not worth its memory for fewer plain bytes.
const KEPT_BYTES_MIN: u64 = 1 << 20;
/// A load trains its first dictionary when it has left so many bytes plain.
const LOADED_PLAIN_BYTES_MAX: usize = 128 << 10;
const FAILED_BYTES_MAX: usize = 1 << 20;
/// Bytes that pass untried for each byte of such a sample.
const UNTRIED_PER_SAMPLED: usize = 255;

/// Values, one after the other.
#[derive(Default)]
pub struct Sample {
    pub bytes: Vec<u8>,
    pub lengths: Vec<usize>,
}

/// The result of a training.
pub type Codec = (Box<dyn Compressor>, Box<dyn Decompressor>);

/// Trains a dictionary on the calling thread.
pub type Train = fn(&Sample) -> Codec;

/// What is compressed now, for INFO.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CompressedFacts {
    /// Strings and chunks of lists.
    pub values: u64,
    pub plain_bytes: u64,
    pub stored_bytes: u64,
    pub dictionaries: u64,
}

#[derive(Default)]
pub struct Dictionaries {
    /// Belongs to the last of `all`. `None` before the first training, and while compression is off.
    compressor: Option<Box<dyn Compressor>>,
    all: Vec<Arc<Dictionary>>,
    sample: Sample,
    /// Bytes of the last sample, and bytes that pass before the next one begins.
    sampled: usize,
    skipped: usize,
    /// The whole lengths of the values in the samples so far.
    observed: usize,
    /// Bytes that have not shrunk since the last value that has, and bytes that pass before the next attempt.
    failed: usize,
    untried: usize,
}

impl Dictionaries {
    pub fn facts(&self) -> CompressedFacts {
        let sum = |figure: fn(&Dictionary) -> &AtomicU64| self.all.iter().map(|one| figure(one).load(Relaxed)).sum();
        CompressedFacts {
            values: self.all.iter().map(|one| Arc::strong_count(one) as u64 - 1).sum(),
            plain_bytes: sum(|one| &one.plain_bytes),
            stored_bytes: sum(|one| &one.stored_bytes),
            dictionaries: self.all.len() as u64,
        }
    }

    /// Makes a trained dictionary the one for further values.
    pub fn install(&mut self, (compressor, decompressor): Codec) {
        self.compressor = Some(compressor);
        self.all.push(Arc::new(Dictionary::new(decompressor)));
    }

    /// The sample, if it is complete. For the first dictionary, whatever a whole walk has found is enough.
    pub fn take_sample(&mut self, has_walk_ended: bool) -> Option<Sample> {
        let len = self.sample.bytes.len();
        let wanted = match self.compressor {
            Some(_) => (8 * self.sampled).clamp(SAMPLE_BYTES_MIN, SAMPLE_BYTES_MAX),
            None if has_walk_ended => 1,
            None => SAMPLE_BYTES_MAX,
        };
        (len >= wanted).then(|| {
            (self.sampled, self.skipped) = (len, if len >= SAMPLE_BYTES_MAX { SERVED_BYTES } else { 0 });
            std::mem::take(&mut self.sample)
        })
    }

    /// For a load, which cannot wait for a dictionary while its plain values pile up.
    pub(super) fn train_if_due(&mut self, train: Train) {
        if let Some(sample) = self.take_sample(self.observed >= LOADED_PLAIN_BYTES_MAX) {
            self.install(train(&sample));
        }
    }

    /// Takes over the dictionaries of values that were compressed outside of a shard, as former ones.
    pub fn adopt(&mut self, other: Dictionaries) {
        self.all.splice(..0, other.all);
    }

    /// Drops what only compressing needs.
    pub fn stop(&mut self) {
        *self = Dictionaries { all: std::mem::take(&mut self.all), ..Dictionaries::default() };
    }

    /// Drops the former dictionaries that no value uses. Returns the number of decompressions since the last call.
    pub fn tidy(&mut self) -> u64 {
        let decompressions = self.all.iter().map(|one| one.decompressions.swap(0, Relaxed)).sum();
        let current = self.all.pop_if(|_| self.compressor.is_some());
        self.all.retain(|one| Arc::strong_count(one) > 1);
        self.all.extend(current);
        decompressions
    }

    pub(super) fn is_trained(&self) -> bool {
        self.compressor.is_some()
    }

    /// Adds a value to the sample, if one is being collected.
    pub(super) fn observe(&mut self, plain: &[u8]) {
        let _account = Account::Other.enter();
        if self.skipped == 0 {
            let sampled = &plain[..plain.len().min(SAMPLED_LEN_MAX)];
            self.sample.bytes.extend_from_slice(sampled);
            self.sample.lengths.push(sampled.len());
            self.observed += plain.len();
        }
        self.skipped = self.skipped.saturating_sub(plain.len());
    }

    /// See [`Compressed::new`]. `None` also without a dictionary.
    pub(super) fn compress(&mut self, plain: &[u8]) -> Option<Compressed> {
        let compressed = Compressed::new(plain, self.compressor.as_deref_mut()?, self.all.last()?);
        self.failed = if compressed.is_some() { 0 } else { self.failed + plain.len() };
        self.untried = if self.expects_gain() { 0 } else { UNTRIED_PER_SAMPLED * plain.len() };
        compressed
    }

    /// False while the data does not shrink.
    pub(super) fn expects_gain(&self) -> bool {
        self.failed < FAILED_BYTES_MAX
    }

    /// Whether a value of `len` bytes is to stay untried, as it is not the next sample.
    pub(super) fn passes_over(&mut self, len: usize) -> bool {
        self.untried.checked_sub(len).inspect(|left| self.untried = *left).is_some()
    }

    /// Whether a value keeps a dictionary alive that few others use.
    pub(super) fn is_straggler(&self, value: &Compressed) -> bool {
        let is_former = self.is_trained() && self.all.last().is_some_and(|last| !Arc::ptr_eq(last, value.dictionary()));
        is_former && value.dictionary().plain_bytes.load(Relaxed) < KEPT_BYTES_MIN
    }
}
