//! How large the values of a shard are: histograms by database and type, for INFO keysizes (Redis 8.0).
//!
//! They are counted on request, by a scan in slices, so that no command pays for them. As with SCAN, a key added or removed
//! during the scan may or may not be counted.

use super::Value;
use crate::shard::Shard;
use crate::table::Cursor;
use std::collections::BTreeMap;

/// The types that are counted, with their units.
pub const KINDS: [&str; 5] = ["strings_sizes", "lists_items", "sets_items", "zsets_items", "hashes_items"];
/// The same by their names. Redis counts neither streams, nor arrays and the types of modules.
const TYPE_NAMES: [&str; 5] = ["string", "list", "set", "zset", "hash"];

/// Numbers of keys by size, rounded down to a power of two or 0.
pub type Histogram = BTreeMap<usize, u64>;

/// Histograms by database, and by index in [`KINDS`].
#[derive(Default)]
pub struct KeySizes(pub BTreeMap<(usize, usize), Histogram>);

/// A database index and a scan cursor within that database.
pub type SizesCursor = (usize, Cursor);

pub const START: SizesCursor = (0, Cursor::START);

impl KeySizes {
    /// Counts about `want` keys of the shard. Returns where to resume; `None` when all are counted.
    pub fn count(&mut self, shard: &Shard, (mut db, mut cursor): SizesCursor, mut want: usize) -> Option<SizesCursor> {
        while want > 0 {
            let next = shard.dbs.get(db)?.scan(cursor, want, &mut |entry| {
                want = want.saturating_sub(1);
                self.count_one(db, entry.value());
            });
            (db, cursor) = next.map_or((db + 1, Cursor::START), |next| (db, next));
        }
        Some((db, cursor))
    }

    fn count_one(&mut self, db: usize, value: Value<'_>) {
        let Some(kind) = TYPE_NAMES.iter().position(|name| *name == value.type_name()) else { return };
        let rounded = class_of(value).checked_sub(1).map_or(0, |power| 1 << power);
        *self.0.entry((db, kind)).or_default().entry(rounded).or_default() += 1;
    }

    pub fn add(&mut self, other: KeySizes) {
        for (key, histogram) in other.0 {
            let sum = self.0.entry(key).or_default();
            histogram.into_iter().for_each(|(size, keys)| *sum.entry(size).or_default() += keys);
        }
    }
}

/// The number of bits of a value's size.
pub(crate) fn class_of(value: Value<'_>) -> u8 {
    let size = match value {
        Value::Integer(number) => itoa::Buffer::new().format(number).len(),
        Value::Short(bytes) => bytes.len(),
        Value::Long(bytes) => bytes.len(),
        Value::Compressed(string) => string.plain_len(),
        Value::Stored(stored) => return stored.size_class(),
        Value::List(_) | Value::Set(_) | Value::SortedSet(_) | Value::Hash(_) | Value::Stream(_) | Value::Extension(_) => {
            value.weight()
        }
    };
    (usize::BITS - size.leading_zeros()) as u8
}
