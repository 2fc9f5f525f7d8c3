//! The indexes of one shard. They follow its feed, and in slices they scan it, build graphs and free memory. Only database 0 is indexed.

mod backfill;
mod foreign;
pub mod graphs;
mod prefixes;
mod reader;

pub use reader::{Reader, View};

use crate::budget::Budget;
use crate::catalog::Catalog;
use crate::index::{Figures, Index};
use crate::schema::IndexId;
use crate::series::LabelIndexes;
use crate::vector::Linking;
use backfill::Backfill;
use kvheap::Account;
use kvshard::keyspace::Value;
use kvshard::keyspace::feed::{FeedEvent, Follower};
use kvshard::keyspace::slot::SlotId;
use kvshard::{Error, Shard, ShardId};
use prefixes::Prefixes;
use roaring::RoaringBitmap;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The feed has no clock, so a write is indexed as if nothing had expired. A query applies the expiries first.
const BEFORE_ALL_EXPIRIES: i64 = i64::MIN;
/// Estimated nanoseconds of [`Index::free_some`].
const FREEING_COST: usize = 20_000;

#[derive(Default)]
pub struct Indexes {
    /// Set by the node while it is above `maxmemory` and can evict nothing. Backfills and the building of graphs wait meanwhile.
    pub is_out_of_memory: bool,
    /// Set by the node while it loads. No vector is linked meanwhile, as a saved graph may follow.
    pub is_loading: bool,
    /// The home of the indexed keys. A merged shard has indexes for each.
    home: ShardId,
    /// The indexes are empty, and ignore the feed.
    is_disabled: bool,
    live: BTreeMap<IndexId, (Index, Backfill)>,
    prefixes: Prefixes,
    /// The slots that may have documents.
    slots: RoaringBitmap,
    /// The indexes that may have a backfill or vectors without links.
    building: BTreeSet<IndexId>,
    /// The indexes that may have removed vectors to free.
    sweeping: BTreeSet<IndexId>,
    /// Dropped and flushed indexes that are still to be freed.
    dropped: Vec<Index>,
    /// Time series are indexed in any database.
    labels: LabelIndexes,
}

impl Indexes {
    pub const DISABLED: Error = Error::Text("ERR Indexes are not built, because search-build-indexes is 'no'");

    pub fn new(home: ShardId) -> Indexes {
        Indexes { home, ..Indexes::default() }
    }

    pub(crate) fn labels(&mut self) -> &mut LabelIndexes {
        &mut self.labels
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
        for (index, _) in gone.iter().filter_map(|id| self.live.remove(id)) {
            self.prefixes.remove(&index.definition);
            self.building.remove(&index.definition.id);
            self.sweeping.remove(&index.definition.id);
            self.dropped.push(index);
        }
        for definition in catalog.indexes() {
            // A shard may miss a revision, and cannot tell then whether that one wanted a scan.
            let is_skipped = |next_revision| definition.options.skip_initial_scan && definition.revision == next_revision;
            let (index, backfill) = self.live.entry(definition.id).or_insert_with(|| {
                self.prefixes.add(definition);
                (Index::new(definition), if is_skipped(0) { Backfill::default() } else { Backfill::start() })
            });
            if index.definition.revision != definition.revision && !is_skipped(index.definition.revision + 1) {
                backfill.restart(index.fields.len());
            }
            if !Arc::ptr_eq(&index.definition, definition) {
                index.define(definition);
            }
            if backfill.is_running() {
                self.building.insert(definition.id);
            }
        }
    }

    /// Ends the backfills of a shard without keys, which need no scan.
    pub fn skip_backfills(&mut self) {
        for id in &self.building {
            self.live.entry(*id).and_modify(|(_, backfill)| *backfill = Backfill::default());
        }
    }

    /// Whether there is no index, and nothing left to free.
    pub fn is_empty(&self) -> bool {
        self.live.is_empty() && self.labels.is_empty() && self.dropped.is_empty()
    }

    pub fn has_upkeep(&self) -> bool {
        self.labels.has_dropped()
            || !self.dropped.is_empty()
            || !self.sweeping.is_empty()
            || (!self.building.is_empty() && self.may_build())
    }

    /// Frees and builds for one slice.
    pub fn upkeep(&mut self, shard: &Shard, now: i64, budget: &mut Budget) {
        let _account = Account::Data.enter();
        while (!self.dropped.is_empty() || self.labels.has_dropped()) && !budget.is_spent() {
            self.labels.free_some();
            self.dropped.pop_if(Index::free_some);
            budget.spend(FREEING_COST);
        }
        while let Some(&id) = self.sweeping.first().filter(|_| !budget.is_spent()) {
            let (index, _) = self.live.get_mut(&id).expect("a dropped index is not swept");
            match index.vectors_mut().find_map(|(_, vectors)| vectors.sweep()) {
                Some(cost) => budget.spend(cost),
                None => _ = self.sweeping.remove(&id),
            }
        }
        // The newest first, so that a small index does not wait for a large graph.
        while let Some(&id) = self.building.last().filter(|_| self.may_build() && !budget.is_spent()) {
            self.build(id, shard, now, budget);
        }
    }

    /// Backfills one index and links its vectors, until that is done or the budget is spent.
    pub(crate) fn build(&mut self, id: IndexId, shard: &Shard, now: i64, budget: &mut Budget) {
        let _account = Account::Data.enter();
        while self.may_build() && self.building.contains(&id) && !budget.is_spent() {
            let (index, backfill) = self.live.get_mut(&id).expect("a dropped index is not built");
            if backfill.is_running() {
                backfill.run(index, &mut self.slots, shard, self.home, now, budget);
            } else if let Some(cost) = index.vectors_mut().find_map(|(_, vectors)| vectors.build()) {
                budget.spend(cost);
            } else {
                self.building.remove(&id);
                self.sweeping.insert(id);
            }
        }
    }

    pub fn bytes(&self) -> usize {
        self.live.values().map(|(index, _)| index).chain(&self.dropped).map(|index| index.measure().bytes).sum()
    }

    pub fn figures(&self, id: IndexId) -> Option<Figures> {
        let (index, backfill) = self.live.get(&id)?;
        let (scanned, to_scan) = backfill.progress();
        let backlog: usize = index.vectors().map(|(_, vectors)| vectors.backlog()).sum();
        let linked = index.vectors().map(|(_, vectors)| vectors.len()).sum::<usize>().saturating_sub(backlog);
        Some(Figures {
            is_backfilling: backfill.is_running() || backlog > 0,
            keys_scanned: scanned + linked,
            keys_to_scan: to_scan + linked + backlog,
            ..index.figures()
        })
    }

    /// The keys that are indexed so far.
    pub fn keys(&self, id: IndexId) -> impl Iterator<Item = &[u8]> {
        self.live.get(&id).into_iter().flat_map(|(index, _)| index.documents.ids().iter().map(|id| index.documents.key(id)))
    }

    fn may_build(&self) -> bool {
        !self.is_out_of_memory && !self.is_disabled && !self.is_loading
    }

    fn clear(&mut self, next: fn() -> Backfill) {
        for (id, (index, backfill)) in &mut self.live {
            self.dropped.extend(Some(index.take()).filter(|old| !old.is_empty()));
            *backfill = next();
            self.building.insert(*id);
        }
    }

    /// Changes each index that covers the key.
    fn change(&mut self, key: &[u8], change: impl Fn(&mut Index) -> usize) {
        for id in self.prefixes.covering(key) {
            let (index, _) = self.live.get_mut(&id).expect("a dropped index has no prefixes");
            change(index);
            self.slots.insert(SlotId::of_key(key).0.into());
            for (_, vectors) in index.vectors() {
                self.sweeping.extend(vectors.is_sweep_due().then_some(id));
                self.building.extend((vectors.backlog() > 0).then_some(id));
            }
        }
    }
}

impl Follower for Indexes {
    fn follow(&mut self, event: FeedEvent<'_>) {
        self.labels.follow(event);
        let linking = if self.is_loading { Linking::Later } else { Linking::Now };
        match event {
            _ if self.is_disabled => {}
            FeedEvent::Written { db: 0, key, value: Value::Stored(stored), expiry } if stored.may_be_indexed() => {
                self.change(key, |index| index.write_stored(key, expiry))
            }
            FeedEvent::Written { db: 0, key, value, expiry } => {
                self.change(key, |index| index.write(key, value, expiry, BEFORE_ALL_EXPIRIES, linking))
            }
            FeedEvent::Removed { db: 0, key } => self.change(key, |index| index.remove(key)),
            FeedEvent::Flushed { db: 0 } => self.clear(Backfill::default),
            FeedEvent::Swapped { first, second } if (first == 0) != (second == 0) => self.clear(Backfill::start),
            _ => {}
        }
    }
}
