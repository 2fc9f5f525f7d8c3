//! Schemas: sequences of field names that many hashes have in common, each kept once for the whole process.
//!
//! A schema is never freed: hashes of all shards refer to it without counting, and move from shard to shard. So the process keeps at
//! most [`SCHEMAS_MAX`] schemas with names of at most [`NAMES_BYTES_MAX`] bytes, 4 MiB in all; hashes with other fields keep their
//! names themselves. [`fitting`](super::fitting) decides which sequences become schemas.

use super::item::Encoded;
use super::packed::{Packed, Pos};
use ahash::RandomState;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

const SCHEMAS_MAX: usize = if cfg!(test) { 1 << 16 } else { 4096 };
/// Bytes of a schema's names.
pub(super) const NAMES_BYTES_MAX: usize = 512;

static KEPT: [OnceLock<Schema>; SCHEMAS_MAX] = [const { OnceLock::new() }; SCHEMAS_MAX];
static KEPT_COUNT: AtomicUsize = AtomicUsize::new(0);

/// A sequence of distinct field names.
struct Schema {
    names: Packed,
    /// A byte for each name that is different for most other names: a search compares it first.
    fingerprints: Box<[u8]>,
    positions: Box<[Pos]>,
    /// For a schema of large hashes: the hash function of the table that one of them becomes.
    table_hasher: Option<Box<RandomState>>,
    /// The plain address of the names, without which a leak checker does not find them.
    #[cfg(test)]
    _start: Option<usize>,
}

impl Schema {
    fn new(names: Packed, table_hasher: Option<&RandomState>) -> Schema {
        let fingerprints = names.iter().map(|name| name.with_bytes(fingerprint)).collect();
        let positions = std::iter::successors(names.first(), |&pos| names.next(pos)).collect();
        Schema {
            #[cfg(test)]
            _start: {
                let first = names.encoded(1).next();
                first.map(|name| name.as_ptr().addr())
            },
            names,
            fingerprints,
            positions,
            table_hasher: table_hasher.cloned().map(Box::new),
        }
    }
}

/// The byte to compare first. Field names of one hash mostly differ in length, first or last byte.
#[inline]
fn fingerprint(name: &[u8]) -> u8 {
    let [first, last] = [name.first(), name.last()].map(|byte| byte.copied().unwrap_or(0));
    (name.len() as u8).wrapping_mul(29) ^ first.wrapping_mul(7) ^ last
}

/// The number of a schema. Not aligned, so that a hash has no padding.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(C, packed)]
pub struct SchemaId(u16);

const _: () = assert!(SCHEMAS_MAX <= u16::MAX as usize + 1);

impl SchemaId {
    #[inline]
    fn schema(self) -> &'static Schema {
        KEPT[usize::from(self.0)].get().expect("an id is made when its schema is kept")
    }

    /// The names, in the order of the fields.
    #[inline]
    pub fn names(self) -> &'static Packed {
        &self.schema().names
    }

    /// `None` if the schema's hashes are small.
    #[inline]
    pub(super) fn table_hasher(self) -> Option<&'static RandomState> {
        self.schema().table_hasher.as_deref()
    }

    pub(super) fn are_names<'a>(self, mut others: impl Iterator<Item = &'a [u8]>) -> bool {
        let Schema { names, positions, .. } = self.schema();
        let is_next = |&position: &Pos| others.next().is_some_and(|name| names.is_at(position, &Encoded::new(name)));
        positions.iter().all(is_next) && others.next().is_none()
    }

    /// The index of the field with this name.
    #[inline]
    pub fn index_of(self, name: &[u8]) -> Option<usize> {
        let Schema { names, fingerprints, positions, .. } = self.schema();
        let name = (fingerprint(name), Encoded::new(name));
        memchr::memchr_iter(name.0, fingerprints).find(|&index| names.is_at(positions[index], &name.1))
    }

    /// Makes a schema of the names; `None` when the process has [`SCHEMAS_MAX`] already.
    pub(super) fn keep(names: Packed, table_hasher: Option<&RandomState>) -> Option<SchemaId> {
        let claim = |count: usize| (count < SCHEMAS_MAX).then_some(count + 1);
        let index = KEPT_COUNT.try_update(Ordering::Relaxed, Ordering::Relaxed, claim).ok()?;
        KEPT[index].set(Schema::new(names, table_hasher)).is_ok().then_some(SchemaId(index as u16))
    }
}
