//! A core's side of search: the indexes that follow its shard, and its reference to the catalog.
//!
//! The catalog is part of the data set. Every shard holds it, and it changes only while one core holds all shards or while the node
//! loads. The first shard publishes it for the handlers, which touch no shard.

use super::Core;
use super::shared::Node;
use crate::exchange::newest::Newest;
use kvheap::Account;
use kvheap::budget::{self, Balances};
use kvsearch::command::{Budget, Slice};
use kvsearch::{Catalog, Cursors, Indexes};
use kvshard::keyspace::feed::{FeedEvent, Follower};
use kvshard::{Shard, ShardId};
use std::sync::Arc;

/// Short in tests, so that the simulated node writes between the slices of a query.
const SLICE: Budget = if cfg!(test) { Budget(2000) } else { Budget::SLICE };

/// What all cores share.
#[derive(Default)]
pub struct NodeSearch {
    pub catalog: Arc<Newest<Catalog>>,
    pub cursors: Cursors,
}

/// A core's reference to the node's catalog.
#[derive(Default)]
pub struct CachedCatalog {
    catalog: Arc<Catalog>,
    version: u64,
}

/// One index on one shard, for INFO.
#[derive(Clone, Debug)]
pub struct IndexFacts {
    pub definition: Arc<kvsearch::Definition>,
    pub figures: kvsearch::Figures,
}

/// The follower of a shard's feed. A shard with an empty catalog and nothing left to free has none.
#[derive(Default)]
struct ShardSearch {
    catalog: Arc<Catalog>,
    indexes: Indexes,
    /// `None` in all shards but the first.
    published: Option<Arc<Newest<Catalog>>>,
}

impl CachedCatalog {
    pub fn newest(&mut self, node: &Node) -> &Catalog {
        let version = node.search.catalog.version();
        if version != self.version {
            *self = CachedCatalog { catalog: node.search.catalog.get(), version };
        }
        &self.catalog
    }
}

impl ShardSearch {
    fn adopt(&mut self, catalog: Arc<Catalog>) {
        self.indexes.adopt(&catalog);
        self.published.iter().for_each(|published| published.set(catalog.clone()));
        self.catalog = catalog;
    }

    fn is_needless(&self) -> bool {
        self.catalog.is_empty() && self.indexes.is_empty()
    }
}

impl Follower for ShardSearch {
    fn follow(&mut self, event: FeedEvent<'_>) {
        match event {
            // As in Redis, the definitions go with the documents.
            FeedEvent::Flushed { db: 0 } => self.adopt(Arc::new(self.catalog.cleared())),
            _ => self.indexes.follow(event),
        }
    }
}

/// Gives a shard a new catalog. The caller does this for all shards.
pub fn adopt(node: &Node, id: ShardId, shard: &mut Shard, catalog: &Arc<Catalog>) {
    if shard.follower::<ShardSearch>().is_none() && !catalog.is_empty() {
        let published = (id == ShardId::FIRST).then(|| node.search.catalog.clone());
        shard.set_follower(Some(Box::new(ShardSearch { published, ..ShardSearch::default() })));
    }
    shard.with_follower(|search: &mut ShardSearch, _| search.adopt(catalog.clone()));
    follow_settings(shard);
}

pub fn adopt_on_all(node: &Node, shards: &mut [Box<Shard>], catalog: &Arc<Catalog>) {
    ShardId::all(shards.len()).zip(shards).for_each(|(id, shard)| adopt(node, id, shard, catalog));
}

/// Runs one slice of work on a shard's indexes. `None`: the shard has none.
pub fn run_slice<T>(shard: &mut Shard, now: i64, work: impl FnOnce(&mut Slice<'_>) -> T) -> Option<T> {
    follow_settings(shard);
    shard.with_follower(|search: &mut ShardSearch, shard| {
        work(&mut Slice { indexes: &mut search.indexes, shard, now, budget: SLICE })
    })
}

fn follow_settings(shard: &mut Shard) {
    shard.with_follower(|search: &mut ShardSearch, shard| search.indexes.set_disabled(!shard.settings.search_build_indexes));
}

#[inline]
fn of_core(core: &Core) -> Option<&ShardSearch> {
    core.shard.as_ref()?.follower()
}

/// Whether a backfill may be under way, or waits for memory.
#[inline]
pub fn may_need_memory(core: &Core) -> bool {
    of_core(core).is_some_and(|search| search.indexes.has_upkeep() || search.indexes.is_out_of_memory)
}

/// Stops or resumes backfills.
pub fn set_out_of_memory(core: &mut Core, is_out_of_memory: bool) {
    if let Some(shard) = &mut core.shard {
        shard.with_follower(|search: &mut ShardSearch, _| search.indexes.is_out_of_memory = is_out_of_memory);
    }
}

/// Whether [`upkeep`] has anything to do.
#[inline]
pub fn has_upkeep(core: &Core) -> bool {
    of_core(core).is_some_and(|search| search.indexes.has_upkeep() || search.is_needless())
}

/// A job: does a slice of backfilling and freeing, unless keys are away. A backfill would miss those.
pub fn upkeep(core: &mut Core) {
    let now = core.now;
    let Some(shard) = core.whole_shard_mut() else { return };
    run_slice(shard, now, |slice| slice.indexes.upkeep(slice.shard, now, &mut slice.budget));
    if shard.follower().is_some_and(ShardSearch::is_needless) {
        shard.set_follower(None);
    }
}

/// Drops idle cursors and an outdated catalog, and follows `search-build-indexes`. Call this several times a second.
pub fn maintain(core: &mut Core) {
    if core.id == ShardId::FIRST {
        core.node.search.cursors.expire(core.now);
        // Cursors may have borrowed room that the data needs by now. A query fails before it takes this much.
        while budget::is_limited() && has_overdrawn() && core.node.search.cursors.evict() {}
    }
    core.catalog.newest(&core.node);
    if let Some(shard) = &mut core.shard {
        follow_settings(shard);
    }
}

fn has_overdrawn() -> bool {
    let balances = Balances::read();
    balances.of(Account::Queries) > balances.budget(Account::Queries) / 4 * 5
}

pub fn facts(shard: &Shard) -> Vec<IndexFacts> {
    let Some(search) = shard.follower::<ShardSearch>() else { return Vec::new() };
    let of = |definition: &Arc<kvsearch::Definition>| {
        Some(IndexFacts { definition: definition.clone(), figures: search.indexes.figures(definition.id)? })
    };
    search.catalog.indexes().filter_map(of).collect()
}
