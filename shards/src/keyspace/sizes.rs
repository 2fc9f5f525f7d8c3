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
        let (kind, size) = match value {
            Value::Integer(number) => (0, itoa::Buffer::new().format(number).len()),
            Value::Short(bytes) => (0, bytes.len()),
            Value::Long(bytes) => (0, bytes.len()),
            Value::Compressed(string) => (0, string.plain_len()),
            Value::List(list) => (1, list.len()),
            Value::Set(set) => (2, set.len()),
            Value::SortedSet(set) => (3, set.len()),
            Value::Hash(hash) => (4, hash.len()),
            // Redis counts neither these, nor arrays and the types of modules.
            Value::Stream(_) | Value::Extension(_) => return,
        };
        let rounded = size.checked_ilog2().map_or(0, |power| 1 << power);
        *self.0.entry((db, kind)).or_default().entry(rounded).or_default() += 1;
    }

    pub fn add(&mut self, other: KeySizes) {
        for (place, histogram) in other.0 {
            let sum = self.0.entry(place).or_default();
            histogram.into_iter().for_each(|(size, keys)| *sum.entry(size).or_default() += keys);
        }
    }
}
