//! The series of one home by their labels. The first query of a database scans it, and its index then follows the feed. So a node
//! that nobody asks by label pays nothing. The index counts as data; while there is no room for it, queries scan the keys.

use super::filter::{LabelFilter, term};
use crate::budget::Budget;
use crate::index::Names;
use crate::unread::Unread;
use kvheap::{Account, budget};
use kvshard::keyspace::Value;
use kvshard::keyspace::feed::{FeedEvent, Follower};
use kvshard::table::Cursor;
use kvshard::tier::margin_of;
use kvshard::types::time_series::Series;
use kvshard::{Shard, ShardId};
use roaring::{MultiOps, RoaringBitmap};
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64;

const KEY_NANOS: usize = 60;
const LABEL_NANOS: usize = 300;
const FREED_TERMS: usize = 256;

#[derive(Default)]
pub(crate) struct LabelIndexes {
    by_db: BTreeMap<usize, LabelIndex>,
    /// Those of flushed databases, still to be freed.
    dropped: Vec<LabelIndex>,
    /// Free bytes for each key below which no index is begun, as one has not fitted into half of them.
    room_per_key_min: u64,
}

pub(super) enum Opened<'a> {
    Index(&'a LabelIndex),
    NoRoom,
}

#[derive(Default)]
pub(super) struct LabelIndex {
    /// For each series the hash of all its labels, and then their terms.
    series: Names<Box<[u64]>>,
    all: RoaringBitmap,
    by_term: BTreeMap<u64, Postings>,
    /// `None` once the database is scanned.
    cursor: Option<Cursor>,
    unread: Unread,
    /// The node's free bytes when the scan began.
    room: u64,
}

/// The series with one term. Most terms, such as the name of a host, have one.
enum Postings {
    One(u32),
    Many(Box<RoaringBitmap>),
}

impl Postings {
    fn insert(&mut self, id: u32) {
        match self {
            Postings::One(only) if *only == id => {}
            Postings::One(only) => *self = Postings::Many(Box::new(RoaringBitmap::from([*only, id]))),
            Postings::Many(ids) => _ = ids.insert(id),
        }
    }

    /// Returns whether no series is left.
    fn remove(&mut self, id: u32) -> bool {
        match self {
            Postings::One(only) => *only == id,
            Postings::Many(ids) => ids.remove(id) && ids.is_empty(),
        }
    }

    fn ids(&self) -> RoaringBitmap {
        match self {
            Postings::One(only) => RoaringBitmap::from([*only]),
            Postings::Many(ids) => RoaringBitmap::clone(ids),
        }
    }
}

impl LabelIndexes {
    pub(crate) fn is_empty(&self) -> bool {
        self.by_db.is_empty() && !self.has_dropped()
    }

    pub(crate) fn has_dropped(&self) -> bool {
        !self.dropped.is_empty()
    }

    pub(crate) fn free_some(&mut self) {
        self.dropped.pop_if(|index| index.series.free_some() && (0..FREED_TERMS).any(|_| index.by_term.pop_last().is_none()));
    }

    /// `None`: the budget is spent before the index is complete, or there is no such database.
    pub(super) fn open(&mut self, shard: &Shard, home: ShardId, db: usize, now: i64, budget: &mut Budget) -> Option<Opened<'_>> {
        let _account = Account::Data.enter();
        let keys = shard.dbs().get(db)?;
        if self.by_db.get(&db).is_none_or(|index| index.cursor.is_some()) && !self.may_grow(shard, db) {
            return Some(Opened::NoRoom);
        }
        let new = || LabelIndex { cursor: Some(Cursor::START), room: budget::room(Account::Data), ..LabelIndex::default() };
        let index = self.by_db.entry(db).or_insert_with(new);
        loop {
            while let Some((key, entry)) = index.unread.next(shard, db, now, budget) {
                budget.spend(entry.map_or(KEY_NANOS, |(value, _)| index.write(&key, value)));
            }
            if budget.is_spent() {
                return None;
            }
            let Some(cursor) = index.cursor else { return Some(Opened::Index(index)) };
            budget.spend(KEY_NANOS);
            index.cursor = keys.scan_home(home, cursor, 32, &mut |entry| budget.spend(index.write(entry.key(), entry.value())));
        }
    }

    /// Whether an unfinished index may grow. Where eviction or the tier makes room, it waits for a later query. Otherwise it is
    /// dropped before it makes writes fail.
    fn may_grow(&mut self, shard: &Shard, db: usize) -> bool {
        if shard.settings.evicts_any_key() || !budget::is_limited() {
            return !budget::is_overdrawn();
        }
        // The tier may run out of values to take, so the index stays below the limit.
        if budget::tier_makes_room() {
            return budget::room(Account::Data) > margin_of(shard.settings.maxmemory) / 2;
        }
        let keys = shard.dbs()[db].len().max(1) as u64;
        let needed = if self.by_db.contains_key(&db) { 0 } else { self.room_per_key_min.saturating_mul(keys) };
        let has_room = budget::room(Account::Data) > needed.max(budget::headroom() / 8);
        if !has_room && let Some(index) = self.by_db.remove(&db) {
            self.room_per_key_min = index.room.saturating_mul(2).div_ceil(keys);
            self.dropped.push(index);
        }
        has_room
    }
}

impl Follower for LabelIndexes {
    #[inline]
    fn follow(&mut self, event: FeedEvent<'_>) {
        match event {
            FeedEvent::Written { db, key, value, .. } => {
                self.by_db.get_mut(&db).into_iter().for_each(|index| _ = index.write(key, value))
            }
            FeedEvent::Removed { db, key } => self.by_db.get_mut(&db).into_iter().for_each(|index| index.set(key, None)),
            FeedEvent::Flushed { db } => self.dropped.extend(self.by_db.remove(&db)),
            FeedEvent::Swapped { first, second } => {
                let swapped = [(first, second), (second, first)].map(|(from, to)| Some((to, self.by_db.remove(&from)?)));
                self.by_db.extend(swapped.into_iter().flatten());
            }
        }
    }
}

impl LabelIndex {
    /// The ids of all series that pass, and perhaps of others.
    pub(super) fn candidates(&self, filter: &LabelFilter) -> RoaringBitmap {
        let unions =
            filter.required_terms().map(|terms| terms.filter_map(|term| self.by_term.get(&term)).map(Postings::ids).union());
        unions.reduce(|all, next| all & next).unwrap_or_else(|| self.all.clone())
    }

    pub(super) fn key(&self, id: u32) -> Option<&[u8]> {
        self.series.get(id).map(|(key, _)| key)
    }

    /// Takes a key's value of any type. A stored series that the index has is unchanged. Returns the estimated nanoseconds.
    fn write(&mut self, key: &[u8], value: Value<'_>) -> usize {
        let series = Series::of(value);
        match value {
            Value::Stored(stored) if stored.type_name() != Series::TYPE_NAME => self.set(key, None),
            Value::Stored(_) if self.series.find(key).is_none() => self.unread.insert(key),
            Value::Stored(_) => {}
            _ => self.set(key, series),
        }
        KEY_NANOS + series.map_or(0, |series| LABEL_NANOS * series.labels().iter().count())
    }

    /// A series keeps its id while it has labels, so a running query does not miss it.
    fn set(&mut self, key: &[u8], series: Option<&Series>) {
        self.unread.remove(key);
        let labels = series.map(Series::labels).filter(|labels| !labels.as_bytes().is_empty());
        let Some(id) = self.series.find(key).or_else(|| labels.map(|_| self.series.insert(key, Box::default()))) else { return };
        let hashes = self.series.get_mut(id).expect("the series has this id");
        let whole = labels.map(|labels| xxh3_64(labels.as_bytes()));
        if hashes.first() == whole.as_ref() {
            return;
        }
        for term in hashes.iter().skip(1) {
            if self.by_term.get_mut(term).is_some_and(|ids| ids.remove(id)) {
                self.by_term.remove(term);
            }
        }
        let Some(labels) = labels else {
            self.all.remove(id);
            return drop(self.series.remove(id));
        };
        *hashes = whole.into_iter().chain(labels.iter().map(term)).collect();
        hashes[1..].iter().for_each(|&term| self.by_term.entry(term).or_insert(Postings::One(id)).insert(id));
        self.all.insert(id);
    }
}
