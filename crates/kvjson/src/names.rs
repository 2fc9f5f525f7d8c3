//! Member names, and the table of those that all documents of the process share.
//!
//! ```text
//! 1nnnnnnn nnnnnnnn        a shared name, by its slot in the table
//! 0lllllll bytes           a name of up to 126 bytes
//! 01111111 u32 bytes       a longer name
//! ```
//!
//! Documents move between cores, so they refer to a shared name without counting, and the name is never freed. A slot is written
//! once; reading takes no lock. The table has a fixed size, and admits only a name that a thread has seen often and that does not look
//! like an id. Any other name stays in its document, which costs memory and changes nothing else.

use ahash::RandomState;
use std::cell::RefCell;
use std::hash::{BuildHasher, Hasher};
use std::ops::RangeInclusive;
use std::sync::OnceLock;

const SLOTS: usize = 8192;
/// How many slots may hold a given name.
const PROBES: usize = 8;
/// Sharing a name of one byte would save nothing.
const SHARED_BYTES: RangeInclusive<usize> = 2..=64;
/// A name with more digits is taken for an id or a date.
const DIGITS_MAX: usize = 3;
/// A name is shared if it occurs [`OFTEN`] times among a thread's [`WINDOW`] names that are not shared yet.
const OFTEN: u8 = 16;
const WINDOW: usize = 16_384;
const SHARED: u8 = 0x80;
const LONG: u8 = 0x7F;

/// Each name as JSON text has it: in quotes, and with the colon.
static TABLE: [OnceLock<Box<[u8]>>; SLOTS] = [const { OnceLock::new() }; SLOTS];

thread_local! {
    static SEEN: RefCell<Seen> = const { RefCell::new(Seen { counts: [0; WINDOW], total: 0 }) };
}

/// A member's name, borrowed from a document.
#[derive(Clone, Copy)]
pub(crate) enum Name<'a> {
    Shared(u16),
    Own(&'a [u8]),
}

impl<'a> Name<'a> {
    /// Takes a name from the front of `bytes`.
    #[inline(always)]
    pub(crate) fn read(bytes: &mut &'a [u8]) -> Name<'a> {
        let (name, rest) = match bytes[0] {
            first @ SHARED.. => {
                let slot = u16::from_be_bytes([first - SHARED, bytes[1]]);
                *bytes = &bytes[2..];
                return Name::Shared(slot);
            }
            LONG => bytes[5..].split_at(u32::from_le_bytes([bytes[1], bytes[2], bytes[3], bytes[4]]) as usize),
            len => bytes[1..].split_at(len.into()),
        };
        *bytes = rest;
        Name::Own(name)
    }

    /// The shared form of a name if it has one, or gets one by this occurrence. `hash` is that of [`hash`].
    #[inline]
    pub(crate) fn sharing(name: &'a [u8], hash: u64) -> Name<'a> {
        if SHARED_BYTES.contains(&name.len()) {
            for slot in (0..PROBES).map(|probe| (hash as usize % SLOTS + probe) % SLOTS) {
                match TABLE[slot].get() {
                    Some(label) if unquoted(label) == name => return Name::Shared(slot as u16),
                    Some(_) => {}
                    None if admit(name, hash, slot) => return Name::Shared(slot as u16),
                    None => break,
                }
            }
        }
        Name::Own(name)
    }

    #[inline]
    pub(crate) fn bytes(self) -> &'a [u8] {
        match self {
            Name::Shared(slot) => unquoted(label(slot)),
            Name::Own(name) => name,
        }
    }

    #[inline]
    pub(crate) fn pack(self, out: &mut Vec<u8>) {
        match self {
            Name::Shared(slot) => out.extend_from_slice(&[SHARED + (slot >> 8) as u8, slot as u8]),
            Name::Own(name) => {
                out.push(name.len().min(LONG.into()) as u8);
                if name.len() >= LONG.into() {
                    out.extend_from_slice(&(name.len() as u32).to_le_bytes());
                }
                out.extend_from_slice(name);
            }
        }
    }
}

/// The seeds need not be secret: a collision costs a bounded search, or leaves a name unshared.
#[inline]
pub(crate) fn hash(name: &[u8]) -> u64 {
    let mut hasher = const { RandomState::with_seeds(1, 2, 3, 4) }.build_hasher();
    hasher.write(name);
    hasher.finish()
}

/// A shared name in quotes, and with the colon.
#[inline]
pub(crate) fn label(slot: u16) -> &'static [u8] {
    TABLE[usize::from(slot) % SLOTS].get().expect("a document refers only to filled slots")
}

#[inline]
fn unquoted(label: &[u8]) -> &[u8] {
    &label[1..label.len() - 2]
}

/// Counts an occurrence of a name. True if the free slot now holds the name.
#[inline(never)]
fn admit(name: &[u8], hash: u64, slot: usize) -> bool {
    let digits = name.iter().filter(|byte| byte.is_ascii_digit()).count();
    digits <= DIGITS_MAX
        && digits < name.len()
        && SEEN.with_borrow_mut(|seen| seen.is_often(hash))
        && crate::escape::is_plain(name)
        && TABLE[slot].set([b"\"", name, b"\":"].concat().into()).is_ok()
}

/// Occurrences of names in the current window, by hash.
struct Seen {
    counts: [u8; WINDOW],
    total: usize,
}

impl Seen {
    fn is_often(&mut self, hash: u64) -> bool {
        self.total = (self.total + 1) % WINDOW;
        if self.total == 0 {
            self.counts.fill(0);
        }
        let count = &mut self.counts[(hash >> 32) as usize % WINDOW];
        *count = (*count + 1) % OFTEN;
        *count == 0
    }
}
