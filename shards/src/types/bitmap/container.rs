//! 65,536 bits of a bitmap, of which at least one is set: one container of the Roaring format.
//!
//! ```text
//! array    u16 × count                         up to 4096 set bits; all numbers are little-endian
//! bitset   8192 bytes                          more than that
//! runs     u16 runs   (u16 first, u16 length - 1) × runs
//! ```
//!
//! The form in a file follows from the bits alone: runs if that is shorter. The `roaring` crate's form in memory also depends on the
//! history, so the runs are counted here.

use roaring::RoaringBitmap;
use std::io::Read;

pub(super) const CONTAINER_BITS: usize = 1 << 16;
pub(super) const CONTAINER_BYTES: usize = CONTAINER_BITS / 8;
const ARRAY_LEN_MAX: usize = 4096;
/// The memory of a container beside its contents, roughly: its box, its entry in the map, and the crate's list of containers.
pub(super) const OVERHEAD_BYTES: usize = 112;
/// Begins a 32-bit Roaring bitmap that says which of its containers are runs.
pub(super) const COOKIE_WITH_RUNS: u16 = 12347;

#[derive(Clone)]
pub(super) struct Container {
    /// All are below [`CONTAINER_BITS`].
    bits: RoaringBitmap,
    count: u32,
    runs: u32,
}

impl Container {
    /// `None`: no bit is set.
    pub(super) fn new(mut bits: RoaringBitmap) -> Option<Box<Container>> {
        if bits.is_empty() {
            return None;
        }
        bits.optimize();
        // A clone has no spare capacity.
        Some(Box::new(Container { count: bits.len() as u32, runs: count_runs(&bits), bits: bits.clone() }))
    }

    /// From up to [`CONTAINER_BYTES`] of a string, where the first bit is a byte's most significant one.
    pub(super) fn of_string(bytes: &[u8]) -> Option<Box<Container>> {
        let reversed: Vec<u8> = bytes.iter().map(|byte| byte.reverse_bits()).collect();
        let bits = RoaringBitmap::from_lsb0_bytes(0, &reversed);
        // At exactly this count the crate makes a bitset, where its other functions expect an array.
        Container::new(if bits.len() == ARRAY_LEN_MAX as u64 { bits.iter().collect() } else { bits })
    }

    /// Reads a container from the front of `input`. `last_index`: its number of bits less one, as in its header. `None`: it is damaged.
    pub(super) fn decode(is_runs: bool, last_index: [u8; 2], input: &mut &[u8]) -> Option<Box<Container>> {
        let cookie = COOKIE_WITH_RUNS.to_le_bytes();
        // The header of a bitmap that has only this container.
        let header = [cookie[0], cookie[1], 0, 0, u8::from(is_runs), 0, 0, last_index[0], last_index[1]];
        Container::new(RoaringBitmap::deserialize_from(header.chain(input)).ok()?)
    }

    pub(super) fn bits(&self) -> &RoaringBitmap {
        &self.bits
    }

    /// The number of set bits.
    pub(super) fn count(&self) -> usize {
        self.count as usize
    }

    /// Inverts a bit. The caller drops a container whose count has become 0.
    pub(super) fn flip(&mut self, at: u32) {
        let was_runs = self.is_runs();
        let neighbours = u32::from(at > 0 && self.bits.contains(at - 1)) + u32::from(self.bits.contains(at + 1));
        if self.bits.insert(at) {
            self.count += 1;
            self.runs = self.runs + 1 - neighbours;
        } else {
            self.bits.remove(at);
            self.count -= 1;
            self.runs = self.runs + neighbours - 1;
        }
        if self.is_runs() != was_runs {
            self.bits.optimize();
        }
    }

    /// The first bit from `from` on that is `bit`.
    pub(super) fn find(&self, from: u32, bit: bool) -> Option<u32> {
        if bit {
            return self.bits.range(from..).next();
        }
        if !self.bits.contains(from) {
            return Some(from);
        }
        let behind = self.bits.range(from..).next_range()?.end() + 1;
        (behind < CONTAINER_BITS as u32).then_some(behind)
    }

    pub(super) fn is_runs(&self) -> bool {
        self.runs_bytes() < self.plain_bytes()
    }

    /// The length of what [`Container::encode`] writes.
    pub(super) fn encoded_bytes(&self) -> usize {
        self.runs_bytes().min(self.plain_bytes())
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let mut write = |number: u32| out.extend_from_slice(&(number as u16).to_le_bytes());
        if self.is_runs() {
            write(self.runs);
            let mut bits = self.bits.iter();
            while let Some(run) = bits.next_range() {
                write(*run.start());
                write(run.end() - run.start());
            }
        } else if self.count() <= ARRAY_LEN_MAX {
            self.bits.iter().for_each(write);
        } else {
            out.extend_from_slice(&bitset(&self.bits));
        }
    }

    fn runs_bytes(&self) -> usize {
        2 + 4 * self.runs as usize
    }

    fn plain_bytes(&self) -> usize {
        CONTAINER_BYTES.min(2 * self.count())
    }
}

fn count_runs(bits: &RoaringBitmap) -> u32 {
    if bits.len() <= ARRAY_LEN_MAX as u64 || bits.statistics().n_run_containers > 0 {
        let mut bits = bits.iter();
        return std::iter::from_fn(|| bits.next_range()).count() as u32;
    }
    let mut carry = 0;
    let starts = |word: &[u8; 8]| {
        let word = u64::from_le_bytes(*word);
        (word & !(word << 1 | std::mem::replace(&mut carry, word >> 63))).count_ones()
    };
    bitset(bits).as_chunks().0.iter().map(starts).sum()
}

/// The bitset form of more than [`ARRAY_LEN_MAX`] bits.
fn bitset(bits: &RoaringBitmap) -> Vec<u8> {
    let mut bits = bits.clone();
    bits.remove_run_compression();
    let mut bytes = Vec::with_capacity(bits.serialized_size());
    bits.serialize_into(&mut bytes).expect("a vector takes all bytes");
    bytes.drain(..bytes.len() - CONTAINER_BYTES);
    bytes
}
