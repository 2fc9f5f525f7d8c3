//! Bytes that are stored compressed, and the dictionaries that they need.
//!
//! A value holds a reference to its dictionary, so it can be read on any thread, and the dictionary lives as long as its values.
//! The node supplies the algorithm.

use super::thin::Thin;
use crate::defrag::Mover;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The lengths that are compressed. Shorter values gain too little, and a longer one would stop its core for a millisecond.
pub const COMPRESSED_LENGTHS: std::ops::RangeInclusive<usize> = 64..=256 << 10;
/// Bytes that a compressed value takes beside its frame.
const OVERHEAD: usize = size_of::<Compressed>() + 8;
/// A value that is read this often between two visits of the walk is hot.
pub const HOT_READS: u8 = 4;

/// The compressing half of an algorithm with a dictionary.
pub trait Compressor: Send {
    /// Writes the frame for `plain` to the beginning of `frame`, and returns its length. `None` if it does not fit.
    fn compress(&mut self, plain: &[u8], frame: &mut [u8]) -> Option<usize>;
}

/// The other half.
pub trait Decompressor: Send + Sync {
    /// Restores the bytes of a frame of the matching [`Compressor`]. `plain` has exactly their length.
    fn decompress(&self, frame: &[u8], plain: &mut [u8]);
}

/// A decompressor, and figures of the values that use it. These are mostly one shard's, so its core alone writes the atomics.
pub struct Dictionary {
    decompressor: Box<dyn Decompressor>,
    pub plain_bytes: AtomicU64,
    pub stored_bytes: AtomicU64,
    pub decompressions: AtomicU64,
}

impl Dictionary {
    pub fn new(decompressor: Box<dyn Decompressor>) -> Self {
        Dictionary { decompressor, plain_bytes: 0.into(), stored_bytes: 0.into(), decompressions: 0.into() }
    }
}

/// A string, or the entries of a list's chunk.
pub struct Compressed {
    /// Its tag is the plain length, above 8 bits that count reads.
    frame: Thin,
    dictionary: Arc<Dictionary>,
}

impl Compressed {
    /// `None` unless that saves an eighth. The length must be among [`COMPRESSED_LENGTHS`].
    pub fn new(plain: &[u8], compressor: &mut dyn Compressor, dictionary: &Arc<Dictionary>) -> Option<Self> {
        assert!(COMPRESSED_LENGTHS.contains(&plain.len()));
        let mut frame = Thin::new();
        frame.resize(plain.len() as u32);
        frame.set_tag((plain.len() as u32) << 8);
        let len = compressor.compress(plain, frame.bytes_mut()).filter(|len| len + OVERHEAD <= plain.len() / 8 * 7)?;
        frame.resize(len as u32);
        Some(Compressed::counted(frame, dictionary.clone()))
    }

    fn counted(frame: Thin, dictionary: Arc<Dictionary>) -> Self {
        let new = Compressed { frame, dictionary };
        new.dictionary.plain_bytes.fetch_add(new.plain_len() as u64, Relaxed);
        new.dictionary.stored_bytes.fetch_add(new.stored_bytes(), Relaxed);
        new
    }

    pub(crate) fn stored_bytes(&self) -> u64 {
        (size_of::<Self>() + self.heap_bytes()) as u64
    }

    pub fn plain_len(&self) -> usize {
        (self.frame.tag() >> 8) as usize
    }

    pub fn heap_bytes(&self) -> usize {
        self.frame.heap_bytes()
    }

    /// The plain bytes.
    #[inline(never)]
    pub fn to_vec(&self) -> Vec<u8> {
        let mut plain = vec![0; self.plain_len()];
        self.dictionary.decompressor.decompress(self.frame.bytes(), &mut plain);
        self.dictionary.decompressions.fetch_add(1, Relaxed);
        plain
    }

    pub(crate) fn dictionary(&self) -> &Arc<Dictionary> {
        &self.dictionary
    }

    /// How often clients have read the string since the walk last came by.
    pub(crate) fn reads(&self) -> u8 {
        self.frame.tag() as u8
    }

    pub(crate) fn set_reads(&mut self, reads: u8) {
        self.frame.set_tag(self.frame.tag() & !0xff | u32::from(reads));
    }

    pub(crate) fn defragment(&mut self, mover: &mut Mover) {
        self.frame.defragment(mover);
    }
}

impl Clone for Compressed {
    fn clone(&self) -> Self {
        Compressed::counted(self.frame.clone(), self.dictionary.clone())
    }
}

impl Drop for Compressed {
    fn drop(&mut self) {
        self.dictionary.plain_bytes.fetch_sub(self.plain_len() as u64, Relaxed);
        self.dictionary.stored_bytes.fetch_sub(self.stored_bytes(), Relaxed);
    }
}
