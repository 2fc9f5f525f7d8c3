//! A core's side of search: the indexes that follow its shard, and its reference to the catalog.
//!
//! The catalog is part of the data set. Every shard holds it, and it changes only while one core holds all shards or while the node
//! loads. The first shard publishes it for the handlers, which touch no shard.

use super::shared::Node;
use super::store::Store;
use super::view::CoreView;
use crate::exchange::newest::Newest;
use kvheap::Account;
use kvheap::budget::{self, Balances};
use kvsearch::command::{Budget, Slice};
use kvsearch::{Catalog, Cursors, Indexes};
use kvshard::keyspace::KeyHasher;
use kvshard::keyspace::feed::{FeedEvent, Follower};
use kvshard::keyspace::slot::SlotId;
use kvshard::{Shard, ShardId};
use std::sync::Arc;

/// Short in tests, so that the simulated node writes between the slices of a query.
const SLICE: Budget = if cfg!(test) { Budget(2000) } else { Budget::SLICE };

/// What all cores share.
#[derive(Default)]
pub(crate) struct NodeSearch {
    pub catalog: Arc<Newest<Catalog>>,
    pub cursors: Cursors,
}

/// A core's reference to the node's catalog.
#[derive(Default)]
pub(crate) struct CachedCatalog {
    catalog: Arc<Catalog>,
    version: u64,
}

/// One index on one home shard, for INFO.
#[derive(Clone, Debug)]
pub(crate) struct IndexFacts {
    pub definition: Arc<kvsearch::Definition>,
    pub figures: kvsearch::Figures,
}

/// The follower of a shard's feed. A shard with an empty catalog and nothing left to free has none.
struct ShardSearch {
    catalog: Arc<Catalog>,
    /// For each home whose keys the shard has, in order.
    indexes: Vec<Indexes>,
    hasher: KeyHasher,
    /// `None` in all shards but the first.
    published: Option<Arc<Newest<Catalog>>>,
}

impl CachedCatalog {
    pub(crate) fn newest(&mut self, node: &Node) -> &Catalog {
        let version = node.search.catalog.version();
        if version != self.version {
            *self = CachedCatalog { catalog: node.search.catalog.get(), version };
        }
        &self.catalog
    }
}

impl ShardSearch {
    fn adopt(&mut self, catalog: Arc<Catalog>) {
        self.indexes.iter_mut().for_each(|indexes| indexes.adopt(&catalog));
        self.published.iter().for_each(|published| published.set(catalog.clone()));
        self.catalog = catalog;
    }

    fn is_needless(&self) -> bool {
        self.catalog.is_empty() && self.indexes.iter().all(Indexes::is_empty)
    }

    fn has_upkeep(&self) -> bool {
        self.indexes.iter().any(Indexes::has_upkeep)
    }

    fn of_home(&mut self, home: ShardId) -> &mut Indexes {
        let first = self.indexes[0].home();
        &mut self.indexes[home.index() - first.index()]
    }
}

impl Follower for ShardSearch {
    fn follow(&mut self, event: FeedEvent<'_>) {
        match event {
            // As in Redis, the definitions go with the documents.
            FeedEvent::Flushed { db: 0 } => self.adopt(Arc::new(self.catalog.cleared())),
            FeedEvent::Written { key, .. } | FeedEvent::Removed { key, .. } if self.indexes.len() > 1 => {
                self.of_home(self.hasher.home_of(SlotId::of_key(key))).follow(event)
            }
            _ => self.indexes.iter_mut().for_each(|indexes| indexes.follow(event)),
        }
    }
}

/// Gives a shard a new catalog. The caller does this for all shards.
pub(crate) fn adopt(node: &Node, id: ShardId, shard: &mut Shard, catalog: &Arc<Catalog>) {
    if shard.follower::<ShardSearch>().is_none() && !catalog.is_empty() {
        install(node, id, shard, shard.hasher.homes_in(id).map(Indexes::new).collect());
    }
    shard.with_follower(|search: &mut ShardSearch, _| search.adopt(catalog.clone()));
    follow_settings(shard);
}

/// Makes `indexes` the follower of a shard, if there are any.
fn install(node: &Node, id: ShardId, shard: &mut Shard, indexes: Vec<Indexes>) {
    let published = (id == ShardId::FIRST).then(|| node.search.catalog.clone());
    let search = ShardSearch { catalog: node.search.catalog.get(), indexes, hasher: shard.hasher.clone(), published };
    shard.set_follower((!search.indexes.is_empty()).then(|| Box::new(search) as _));
}

/// Lets the indexes follow their keys, after the shards were merged or split.
pub(crate) fn follow_layout(node: &Node, shards: &mut [&mut Shard]) {
    let take = |shard: &mut &mut Shard| shard.with_follower(|search: &mut ShardSearch, _| std::mem::take(&mut search.indexes));
    let mut all = shards.iter_mut().filter_map(take).flatten().collect::<Vec<_>>().into_iter().peekable();
    if all.peek().is_none() {
        return;
    }
    for (id, shard) in ShardId::all(shards.len()).zip(shards) {
        let of_home = |home| all.next_if(|indexes| indexes.home() == home).unwrap_or_else(|| Indexes::new(home));
        install(node, id, shard, shard.hasher.homes_in(id).map(of_home).collect());
    }
}

pub(crate) fn adopt_on_all(node: &Node, shards: &mut [Box<Shard>], catalog: &Arc<Catalog>) {
    ShardId::all(shards.len()).zip(shards).for_each(|(id, shard)| adopt(node, id, shard, catalog));
}

/// Runs one slice of work on the indexes of one of a shard's homes. `None`: the shard has none.
pub(crate) fn run_slice<T>(shard: &mut Shard, home: ShardId, now: i64, work: impl FnOnce(&mut Slice<'_>) -> T) -> Option<T> {
    follow_settings(shard);
    shard.with_follower(|search: &mut ShardSearch, shard| {
        work(&mut Slice { indexes: search.of_home(home), shard, now, budget: SLICE })
    })
}

fn follow_settings(shard: &mut Shard) {
    shard.with_follower(|search: &mut ShardSearch, shard| {
        search.indexes.iter_mut().for_each(|indexes| indexes.set_disabled(!shard.settings.search_build_indexes))
    });
}

#[inline]
fn of_core(store: &Store) -> Option<&ShardSearch> {
    store.shard()?.follower()
}

/// Whether a backfill may be under way, or waits for memory.
#[inline]
pub(crate) fn may_need_memory(store: &Store) -> bool {
    of_core(store).is_some_and(|search| search.has_upkeep() || search.indexes.iter().any(|indexes| indexes.is_out_of_memory))
}

/// Stops or resumes backfills.
pub(crate) fn set_out_of_memory(store: &mut Store, is_out_of_memory: bool) {
    if let Some(shard) = store.shard_mut() {
        shard.with_follower(|search: &mut ShardSearch, _| {
            search.indexes.iter_mut().for_each(|indexes| indexes.is_out_of_memory = is_out_of_memory)
        });
    }
}

/// Whether [`upkeep`] has anything to do.
#[inline]
pub(crate) fn has_upkeep(store: &Store) -> bool {
    of_core(store).is_some_and(|search| search.has_upkeep() || search.is_needless())
}

/// A job: does a slice of backfilling and freeing, unless keys are away. A backfill would miss those.
pub(crate) fn upkeep(view: &CoreView, store: &mut Store) {
    let now = view.now();
    let Some(shard) = store.whole_shard_mut() else { return };
    follow_settings(shard);
    shard.with_follower(|search: &mut ShardSearch, shard| {
        let mut budget = SLICE;
        search.indexes.iter_mut().for_each(|indexes| indexes.upkeep(shard, now, &mut budget));
    });
    if shard.follower().is_some_and(ShardSearch::is_needless) {
        shard.set_follower(None);
    }
}

/// Drops idle cursors and an outdated catalog, and follows `search-build-indexes`. Call this several times a second.
pub(crate) fn maintain(view: &CoreView, store: &mut Store) {
    if view.id() == ShardId::FIRST {
        view.node().search.cursors.expire(view.now());
        // Cursors may have borrowed room that the data needs by now. A query fails before it takes this much.
        while budget::is_limited() && has_overdrawn() && view.node().search.cursors.evict() {}
    }
    store.catalog.newest(view.node());
    if let Some(shard) = store.shard_mut() {
        follow_settings(shard);
    }
}

fn has_overdrawn() -> bool {
    let balances = Balances::read();
    balances.of(Account::Queries) > balances.budget(Account::Queries) / 4 * 5
}

pub(crate) fn facts(shard: &Shard) -> Vec<IndexFacts> {
    let Some(search) = shard.follower::<ShardSearch>() else { return Vec::new() };
    let mut facts = Vec::new();
    for definition in search.catalog.indexes() {
        let figures = search.indexes.iter().filter_map(|indexes| indexes.figures(definition.id));
        facts.extend(figures.map(|figures| IndexFacts { definition: definition.clone(), figures }));
    }
    facts
}
