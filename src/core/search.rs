//! A core's side of search: the indexes that follow its shard, and its reference to the catalog.
//!
//! The catalog is part of the data set. Every shard holds it, and it changes only while one core holds all shards or while the
//! node loads. The first shard publishes the catalog for the handlers, which touch no shard.

use super::shared::Node;
use super::store::Store;
use super::view::CoreView;
use crate::exchange::newest::Newest;
use crate::exchange::search::MoveGate;
use crate::observe::log;
use kvcluster::search::Secret;
use kvheap::Account;
use kvheap::budget::{self, Balances};
use kvsearch::cluster::Repeats;
use kvsearch::command::{Budget, Slice};
use kvsearch::document::Document;
use kvsearch::indexes::graphs;
use kvsearch::indexes::graphs::{GraphWriter, SavedGraphs};
use kvsearch::{Catalog, Cursors, Indexes};
use kvshard::codec::rdb::Compression;
use kvshard::codec::rdb::file::encode_aux;
use kvshard::keyspace::feed::{FeedEvent, Follower};
use kvshard::keyspace::slot::SlotId;
use kvshard::keyspace::{KeyHasher, Value};
use kvshard::shard::IndexDefinitions;
use kvshard::tier::Fetches;
use kvshard::{Shard, ShardId};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};

/// Short in tests, so that the simulated node writes between the slices of a query.
const SLICE: Budget = if cfg!(test) { Budget(2000) } else { Budget::SLICE };

/// The state of search that all cores share.
pub(crate) struct NodeSearch {
    pub catalog: Arc<Newest<Catalog>>,
    pub cursors: Cursors,
    pub moves: MoveGate,
    repeats: Mutex<Repeats>,
    secret: Secret,
    /// Whether the last replicas that were not kvcore included one older than Redis 8, and one of Redis 8.
    redis_replicas: [AtomicBool; 2],
}

impl NodeSearch {
    pub(crate) fn new(random: [u64; 4]) -> NodeSearch {
        let secret = std::array::from_fn(|at| random[at / 8].to_le_bytes()[at % 8]);
        NodeSearch {
            catalog: Arc::default(),
            cursors: Cursors::default(),
            moves: MoveGate::default(),
            repeats: Mutex::default(),
            secret,
            redis_replicas: Default::default(),
        }
    }

    /// Admits the connections on which other nodes search.
    pub(crate) fn secret(&self) -> &Secret {
        &self.secret
    }

    pub(crate) fn repeats(&self) -> MutexGuard<'_, Repeats> {
        crate::wait::lock(&self.repeats)
    }

    pub(crate) fn note_redis_replicas(&self, releases: [bool; 2]) {
        self.redis_replicas.iter().zip(releases).for_each(|(flag, is_there)| flag.store(is_there, Relaxed));
    }

    pub(crate) fn redis_replicas(&self) -> [bool; 2] {
        self.redis_replicas.each_ref().map(|flag| flag.load(Relaxed))
    }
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

/// The follower of a shard's feed. A shard with an empty catalog, no index of labels and nothing left to free has none.
struct ShardSearch {
    catalog: Arc<Catalog>,
    /// For each home whose keys the shard has, in order.
    indexes: Vec<Indexes>,
    hasher: KeyHasher,
    /// The graphs that the snapshot under way still lacks, each with its position in `indexes`.
    unsaved: Vec<(usize, GraphWriter)>,
    /// See [`await_graphs`].
    awaits_graphs: bool,
    /// `None` in all shards but the first.
    published: Option<Arc<Newest<Catalog>>>,
    /// The last ones that the upkeep has waited for.
    fetches: Fetches,
}

impl IndexDefinitions for Newest<Catalog> {
    fn has_document(&self, index: &[u8], key: &[u8], value: Option<Value<'_>>, now: i64) -> Option<bool> {
        let catalog = self.get();
        let definition = catalog.find(index)?;
        let document = value.filter(|_| definition.covers(key)).and_then(|value| Document::new(definition.source, value, now));
        Some(document.is_some_and(|document| document.passes_filter(definition, key)))
    }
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
    if !catalog.is_empty() {
        follow(node, id, shard);
    }
    shard.with_follower(|search: &mut ShardSearch, _| search.adopt(catalog.clone()));
    follow_settings(shard);
}

/// Gives a shard its follower. A query by label needs one without a catalog.
pub(crate) fn follow(node: &Node, id: ShardId, shard: &mut Shard) {
    if shard.follower::<ShardSearch>().is_none() {
        Account::Data.within(|| install(node, id, shard, shard.hasher.homes_in(id).map(Indexes::new).collect()));
    }
}

/// Makes `indexes` the follower of a shard, if there are any.
fn install(node: &Node, id: ShardId, shard: &mut Shard, indexes: Vec<Indexes>) {
    let published = (id == ShardId::FIRST).then(|| node.search.catalog.clone());
    let search = ShardSearch {
        catalog: node.search.catalog.get(),
        indexes,
        hasher: shard.hasher.clone(),
        unsaved: Vec::new(),
        awaits_graphs: false,
        published,
        fetches: Fetches::default(),
    };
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

/// As [`adopt`], for the definitions of a file, whose keys follow.
pub(crate) fn adopt_loaded(node: &Node, id: ShardId, shard: &mut Shard, catalog: &Arc<Catalog>) {
    adopt(node, id, shard, catalog);
    if shard.dbs()[0].is_empty() {
        shard.with_follower(|search: &mut ShardSearch, _| search.indexes.iter_mut().for_each(Indexes::skip_backfills));
    }
}

/// Links no vector until [`end_load`], although the shard serves its new keys already. A graph that has links cannot be restored.
pub(crate) fn await_graphs(shard: &mut Shard) {
    shard.with_follower(|search: &mut ShardSearch, _| search.awaits_graphs = true);
    follow_settings(shard);
}

/// Gives the graphs of a file to the indexes of its keys.
pub(crate) fn end_load(shard: &mut Shard, mut graphs: SavedGraphs) {
    let _account = Account::Other.enter();
    shard.with_follower(|search: &mut ShardSearch, _| search.awaits_graphs = false);
    follow_settings(shard);
    shard.with_follower(|search: &mut ShardSearch, _| {
        for name in search.indexes.iter_mut().flat_map(|indexes| indexes.restore_graphs(&mut graphs)) {
            log::notice(&format!(
                "A saved graph of the index '{}' cannot be used, and is built again.",
                log::user_data(&name.escape_ascii().to_string())
            ));
        }
    });
}

/// At the cut of a snapshot. Only an RDB file `has_graphs`.
pub(crate) fn begin_saving(shard: &mut Shard, has_graphs: bool) {
    shard.with_follower(|search: &mut ShardSearch, _| {
        let homes = search.indexes.iter().enumerate().filter(|_| has_graphs);
        search.unsaved = homes.flat_map(|(at, indexes)| indexes.graph_writers().map(move |writer| (at, writer))).collect();
    });
}

/// Appends the record of the next chunk of a graph. False if there is none.
pub(crate) fn save_graph(shard: &mut Shard, records: &mut Vec<u8>) -> bool {
    let _account = Account::Saves.enter();
    let chunk = shard.with_follower(|search: &mut ShardSearch, _| {
        loop {
            let (at, writer) = search.unsaved.last_mut()?;
            match search.indexes[*at].write_graph(writer) {
                None => search.unsaved.pop(),
                chunk => break chunk,
            };
        }
    });
    chunk.flatten().inspect(|chunk| encode_aux(graphs::AUX_NAME, chunk, Compression::None, records)).is_some()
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
        for indexes in &mut search.indexes {
            indexes.set_disabled(!shard.settings.search_build_indexes);
            indexes.is_loading = shard.settings.loading || search.awaits_graphs;
        }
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
    of_core(store).is_some_and(|search| (search.has_upkeep() && search.fetches.are_done()) || search.is_needless())
}

/// A job: does a slice of backfilling and freeing, unless keys are away. A backfill would miss those keys.
pub(crate) fn upkeep(view: &CoreView, store: &mut Store) {
    let now = view.now();
    let ran = store.run_slice(|shard| {
        follow_settings(shard);
        shard.with_follower(|search: &mut ShardSearch, shard| {
            let mut budget = SLICE;
            search.indexes.iter_mut().for_each(|indexes| indexes.upkeep(shard, now, &mut budget));
        })
    });
    let Some(((_, awaited), shard)) = ran.zip(store.shard_mut()) else { return };
    shard.with_follower(|search: &mut ShardSearch, _| {
        if awaited.is_some() || !search.has_upkeep() {
            search.fetches = awaited.unwrap_or_default();
        }
    });
    if shard.follower().is_some_and(ShardSearch::is_needless) {
        shard.set_follower(None);
    }
}

/// Drops idle cursors and an outdated catalog, and follows `search-build-indexes`. Call this several times a second.
pub(crate) fn maintain(view: &CoreView, store: &mut Store) {
    if view.id() == ShardId::FIRST {
        view.node().search.cursors.expire(view.steady().0);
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
