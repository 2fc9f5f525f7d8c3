//! The indexes of one shard. They follow its feed, and scan it or free their memory in slices. Only database 0 is indexed.

use crate::budget::Budget;
use crate::catalog::Catalog;
use crate::index::{Figures, Index};
use crate::schema::{Definition, IndexId};
use kvguard::unguarded;
use kvheap::Account;
use kvshard::ShardId;
use kvshard::keyspace::feed::{FeedEvent, Follower};
use kvshard::table::Cursor;
use kvshard::{Error, Shard};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The feed has no clock, so a write is indexed as if nothing had expired. A query applies the expiries first.
const BEFORE_ALL_EXPIRIES: i64 = i64::MIN;
/// Estimated nanoseconds of [`Index::free_some`].
const FREEING_COST: usize = 20_000;

#[derive(Default)]
pub struct Indexes {
    /// Set by the node while it is above `maxmemory` and can evict nothing. Backfills wait meanwhile.
    pub is_out_of_memory: bool,
    /// The home of the indexed keys. A merged shard has indexes for each.
    home: ShardId,
    /// The indexes are empty, and ignore the feed.
    is_disabled: bool,
    live: BTreeMap<IndexId, (Index, Backfill)>,
    /// Whether a backfill ran at the last count; a query may have ended it since. Kept because a core asks in every turn.
    is_backfilling: bool,
    /// Dropped and flushed indexes that are still to be freed.
    dropped: Vec<Index>,
}

/// The scan for the keys that are older than the definition. By default it has ended.
#[derive(Default)]
struct Backfill {
    cursor: Option<Cursor>,
    /// Keys that the cursor has passed and that are still to be indexed. A key with a vector may take a whole slice.
    pending: Vec<Box<[u8]>>,
    /// The index lacks more than new synonyms, so every query waits.
    is_essential: bool,
    scanned: usize,
    to_scan: usize,
}

impl Indexes {
    pub const DISABLED: Error = Error::Text("ERR Indexes are not built, because search-build-indexes is 'no'");

    pub fn new(home: ShardId) -> Indexes {
        Indexes { home, ..Indexes::default() }
    }

    pub fn home(&self) -> ShardId {
        self.home
    }

    /// Empties the indexes, or starts to build them again. The definitions stay.
    pub fn set_disabled(&mut self, is_disabled: bool) {
        if self.is_disabled != is_disabled {
            self.is_disabled = is_disabled;
            self.clear(Backfill::start);
        }
    }

    /// Creates, extends and drops indexes to match the catalog.
    pub fn adopt(&mut self, catalog: &Catalog) {
        let _account = Account::Data.enter();
        let gone: Vec<IndexId> = self.live.keys().copied().filter(|&id| catalog.get(id).is_none()).collect();
        self.dropped.extend(gone.iter().filter_map(|id| self.live.remove(id)).map(|(index, _)| index));
        for definition in catalog.indexes() {
            // A shard may miss a revision, and cannot tell then whether that one wanted a scan.
            let is_skipped = |next_revision| definition.options.skip_initial_scan && definition.revision == next_revision;
            let (index, backfill) = self
                .live
                .entry(definition.id)
                .or_insert_with(|| (Index::new(definition), if is_skipped(0) { Backfill::default() } else { Backfill::start() }));
            if Arc::ptr_eq(&index.definition, definition) {
                continue;
            }
            if index.definition.revision != definition.revision && !is_skipped(index.definition.revision + 1) {
                let is_essential =
                    (backfill.is_running() && backfill.is_essential) || index.fields.len() < definition.fields.len();
                *backfill = Backfill { is_essential, ..Backfill::start() };
            }
            index.define(definition);
        }
        self.count_backfills();
    }

    fn count_backfills(&mut self) {
        self.is_backfilling = !self.is_disabled && self.live.values().any(|(_, backfill)| backfill.is_running());
    }

    /// Whether there is no index, and nothing left to free.
    pub fn is_empty(&self) -> bool {
        self.live.is_empty() && self.dropped.is_empty()
    }

    pub fn has_upkeep(&self) -> bool {
        !self.dropped.is_empty() || (!self.is_out_of_memory && self.is_backfilling)
    }

    /// Frees and backfills for one slice.
    pub fn upkeep(&mut self, shard: &Shard, now: i64, budget: &mut Budget) {
        let _account = Account::Data.enter();
        while !self.dropped.is_empty() && !budget.is_spent() {
            self.dropped.pop_if(Index::free_some);
            budget.spend(FREEING_COST);
        }
        if !self.is_out_of_memory && !self.is_disabled {
            self.live.values_mut().for_each(|(index, backfill)| backfill.run(index, shard, self.home, now, budget));
            self.count_backfills();
        }
    }

    pub fn bytes(&self) -> usize {
        self.live.values().map(|(index, _)| index).chain(&self.dropped).map(|index| index.measure().bytes).sum()
    }

    pub fn figures(&self, id: IndexId) -> Option<Figures> {
        let (index, backfill) = self.live.get(&id)?;
        let (keys_scanned, keys_to_scan) = (backfill.scanned, backfill.to_scan);
        Some(Figures { is_backfilling: backfill.is_running(), keys_scanned, keys_to_scan, ..index.figures() })
    }

    /// The keys that are indexed so far.
    pub fn keys(&self, id: IndexId) -> impl Iterator<Item = &[u8]> {
        self.live.get(&id).into_iter().flat_map(|(index, _)| index.documents.ids().iter().map(|id| index.documents.key(id)))
    }

    /// The index, once it has all documents and no expired ones. `None`: the budget went into that, and the caller asks again.
    pub fn ready(
        &mut self,
        definition: &Definition,
        shard: &Shard,
        now: i64,
        budget: &mut Budget,
    ) -> Result<Option<&Index>, Error> {
        let _account = Account::Data.enter();
        if self.is_disabled {
            return Err(Indexes::DISABLED);
        }
        let live = self.live.get_mut(&definition.id).filter(|(index, _)| index.fields.len() >= definition.fields.len());
        let (index, backfill) = live.ok_or_else(|| Error::repeating("", &definition.name, ": no such index"))?;
        if backfill.is_running() && backfill.is_essential {
            if self.is_out_of_memory {
                return Err(Error::Text(
                    "OOM the index is incomplete, and its backfill waits until used memory is below 'maxmemory'",
                ));
            }
            unguarded(|| backfill.run(index, shard, self.home, now, budget));
        }
        while !budget.is_spent() {
            match unguarded(|| index.expire_next(shard, now)) {
                Some(cost) => budget.spend(cost),
                None => return Ok(Some(index)),
            }
        }
        Ok(None)
    }

    /// Continues a backfill for new synonyms, which [`Indexes::ready`] does not wait for. Leaves some budget only if it has ended.
    pub fn complete_synonyms(&mut self, id: IndexId, shard: &Shard, now: i64, budget: &mut Budget) {
        let _account = Account::Data.enter();
        if let Some((index, backfill)) =
            self.live.get_mut(&id).filter(|(_, backfill)| !backfill.is_essential && !self.is_disabled)
        {
            unguarded(|| backfill.run(index, shard, self.home, now, budget));
        }
    }

    fn clear(&mut self, next: fn() -> Backfill) {
        for (index, backfill) in self.live.values_mut() {
            self.dropped.extend(Some(index.take()).filter(|old| !old.is_empty()));
            *backfill = next();
        }
        self.count_backfills();
    }
}

impl Follower for Indexes {
    fn follow(&mut self, event: FeedEvent<'_>) {
        let indexes = self.live.values_mut().map(|(index, _)| index);
        match event {
            _ if self.is_disabled => {}
            FeedEvent::Written { db: 0, key, value, expiry } => {
                indexes.for_each(|index| _ = index.write(key, value, expiry, BEFORE_ALL_EXPIRIES))
            }
            FeedEvent::Removed { db: 0, key } => indexes.for_each(|index| _ = index.remove(key)),
            FeedEvent::Flushed { db: 0 } => self.clear(Backfill::default),
            FeedEvent::Swapped { first, second } if (first == 0) != (second == 0) => self.clear(Backfill::start),
            _ => {}
        }
    }
}

impl Backfill {
    fn start() -> Backfill {
        Backfill { cursor: Some(Cursor::START), is_essential: true, ..Backfill::default() }
    }

    fn is_running(&self) -> bool {
        self.cursor.is_some() || !self.pending.is_empty()
    }

    /// Returns when the backfill has ended or the budget is spent.
    fn run(&mut self, index: &mut Index, shard: &Shard, home: ShardId, now: i64, budget: &mut Budget) {
        while !budget.is_spent() {
            if let Some(key) = self.pending.pop() {
                let entry = shard.living(0, &key, now);
                budget.spend(200 + entry.map_or(0, |(value, expiry)| index.write(&key, value, expiry, BEFORE_ALL_EXPIRIES)));
                continue;
            }
            let Some(cursor) = self.cursor else { return };
            let db = &shard.dbs()[0];
            self.to_scan = db.len().div_ceil((shard.hasher.homes() / shard.hasher.shards()).into());
            budget.spend(200);
            self.cursor = db.scan_home(home, cursor, 32, &mut |entry| {
                self.scanned += 1;
                budget.spend(60 + 5 * index.definition.prefixes.len());
                self.pending.extend(index.definition.covers(entry.key()).then(|| entry.key().into()));
            });
        }
    }
}
