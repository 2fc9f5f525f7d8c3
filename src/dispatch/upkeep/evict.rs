//! Eviction: keys are evicted while the data's [account](kvheap::account) is beyond `maxmemory`. No other account counts,
//! except for its [loan](loans).
//!
//! Memory usage and eviction order are both node-wide. Each shard knows its own best candidate ([`kvshard::keyspace::evict`]),
//! and its core publishes that candidate's score. A core that needs memory compares the scores: if its own candidate is about as good as the
//! best, and it is not far ahead of its share, it evicts a batch of keys itself; otherwise it asks the core with the best one to free a number of bytes. The evicting core continues
//! until these are freed or another core has a better candidate; then the choice is made again.
//!
//! To find good candidates, every shard must sample keys, even while it is not evicting. So each core samples for the other
//! cores' evictions, in proportion to its number of keys.
//!
//! Nothing waits for another core while holding keys. A command is admitted while other cores still owe memory (were asked to
//! free it and have not yet), as long as the amount is small ([`OWED_BYTES_MAX`]). Above that, a client's next command waits at
//! the gate, where it holds nothing, until the data has shrunk. A command is refused only when no core has anything
//! to evict or to free; keys held by transactions do not count. While a script is busy the error is BUSY, as in Redis, and not OOM.
//!
//! Cost while memory suffices: one look at the thread's own counter per command that may need more, and a few values published per turn.

use crate::core::registry::Registered;
use crate::core::shared::Node;
use crate::core::stalled::Stalled;
use crate::core::store::Store;
use crate::core::tiering::Tiering;
use crate::core::view::CoreView;
use crate::core::{compaction, loans};
use crate::dispatch::admission::gate::OUT_OF_MEMORY;
use crate::dispatch::mesh::Mesh;
use crate::dispatch::mesh::message::MeshRequest;
use crate::dispatch::outlook::{Outlook, SHORT_SLEEP};
use crate::dispatch::queue::ShardLocks;
use crate::exchange::peers::ToPeers;
use crate::observe::memory;
use hashbrown::HashSet;
use kvcluster::slot_map::SlotMap;
use kvconfig::values::MaxmemoryPolicy;
use kvheap::budget::{self, BORROWERS};
use kvshard::keyspace::evict::NOT_LOOKED;
use kvshard::keyspace::slot::SlotId;
use kvshard::{Args, Error, Flags, ShardId};
use std::sync::atomic::Ordering;

/// Elements of a value freed in one step.
const FREE_BUDGET: usize = 1000;
/// Keys evicted between two reads of the clock.
const KEYS_A_LOOK: u64 = 16;
/// With several cores, an excess of up to this many bytes is tolerated, so that no core is woken for every key.
const LEFT_BYTES_MAX: u64 = 2 << 10;
/// In a full cache, each of several cores adds this part of its share of `maxmemory` before it evicts again, up to so many bytes.
/// Looking at the other cores costs as much as evicting a key.
const ALLOWED_PER_LIMIT: u64 = 512;
const ALLOWED_BYTES_MAX: u64 = 16 << 10;
/// Memory that cores may owe when a command is admitted, bytes.
const OWED_BYTES_MAX: u64 = 256 << 10;
/// Under a random policy, the most bytes that one randomly chosen core has to free. Larger amounts are divided among all cores.
const DRAWN_BYTES_MAX: u64 = 8 << 10;
/// Maximum rounds of candidate sampling that a core does per turn for other cores' evictions.
const DRAWS_A_TURN: u64 = 64;

/// How long an [`Allowance`] lasts.
const ALLOWANCE_NANOS: u64 = 500_000;

/// A core's part in eviction.
#[derive(Default)]
pub(crate) struct Evictor {
    allowance: Allowance,
    /// The node's eviction count up to which this core has sampled candidates.
    evictions_seen: u64,
    /// The memory that counted when a command was last admitted although cores owed much. `None`: they do not.
    admitted_at_bytes: Option<u64>,
    /// How many more keys this core has evicted lately than its share of all keys would give it.
    lead: u64,
    /// This core's evictions that its share of the sampling has not been set against.
    evicted: u64,
    /// Keys of importing slots that must not be evicted; see [`Evictor::note_import`].
    arriving_keys: HashSet<Box<[u8]>>,
    /// See [`Evictor::take_cycle`].
    cycle_nanos: Option<u64>,
    /// See [`Evictor::take_freed`].
    freed_bytes: u64,
}

/// A core's share of the free memory, which it may use without adding up all threads' counters again.
#[derive(Clone, Copy, Default)]
pub(crate) struct Allowance {
    /// The `maxmemory` for which it holds.
    of_limit: u64,
    /// It ends at this value of [`memory::data_of_this_thread`], or at this time of the core's clock.
    until_bytes: i64,
    until_nanos: u64,
}

/// The result of trying to free memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Headroom {
    /// The memory in use is within the limit.
    Enough,
    /// Usage is still above the limit, but some core can evict or free something, and has been asked to if the amount is worth
    /// it.
    Coming,
    /// Usage is above the limit, and compression is expected to change that. Nothing is evicted meanwhile.
    Compressing,
    /// No core has anything to evict.
    Nowhere,
    /// A busy script holds this shard, and no available shard has anything to evict.
    Busy(ShardId),
}

/// How much a core evicts at most in one go.
#[derive(Clone, Copy)]
struct Batch {
    bytes: u64,
    nanos: u64,
    /// See [`Evictor::keys_without_asking`]. `None`: the core has the best candidate.
    own_keys: Option<u64>,
}

/// Why a core has stopped evicting its keys.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stopped {
    /// The memory is free, or another core has better keys.
    Done,
    /// The time limit was reached with this many bytes still to free.
    Late(u64),
    /// The keys that are left are locked.
    Stuck,
}

/// Time that one command may spend evicting keys, in nanoseconds: grows to 500 µs at a `maxmemory-eviction-tenacity` of 10, then
/// by 15 % per step; 100 means unlimited.
fn time_limit_nanos(tenacity: u32) -> u64 {
    match tenacity {
        0..=10 => 50_000 * u64::from(tenacity),
        11..=99 => (500_000.0 * 1.15f64.powi(tenacity as i32 - 10)) as u64,
        _ => u64::MAX,
    }
}

impl Evictor {
    /// Frees memory for a command that may need some.
    #[inline]
    pub(crate) fn free_memory(&mut self, view: &CoreView, store: &mut Store, mesh: &mut Mesh, locks: &ShardLocks) -> Headroom {
        let limit = view.config().maxmemory;
        let cores = view.node().cores as u64;
        let Allowance { of_limit, until_bytes, until_nanos } = self.allowance;
        if of_limit == limit && memory::data_of_this_thread() < until_bytes && view.time.last_stamp() < until_nanos {
            return Headroom::Enough;
        }
        let free = limit.checked_sub(memory::counted());
        let headroom = if free.is_some() { Headroom::Enough } else { self.evict(view, store, mesh, locks) };
        let evicts = view.config().maxmemory_policy != MaxmemoryPolicy::NoEviction;
        let bytes = match headroom {
            Headroom::Enough | Headroom::Coming if cores > 1 && !has_backlog(view.node()) => (free.unwrap_or(0) / cores)
                .max(if evicts { (limit / cores / ALLOWED_PER_LIMIT).clamp(LEFT_BYTES_MAX, ALLOWED_BYTES_MAX) } else { 0 }),
            _ => 0,
        };
        let until_nanos = if bytes > 0 { view.time.last_stamp() + ALLOWANCE_NANOS } else { 0 };
        self.allowance =
            Allowance { of_limit: limit, until_bytes: memory::data_of_this_thread().saturating_add_unsigned(bytes), until_nanos };
        headroom
    }

    /// Like `free_memory`, for a client's command at the gate. `None`: the command must wait for compression, or because cores owe too much memory. One
    /// command is admitted whenever eviction has made up for the last, so clients neither outrun eviction nor wait for all of it.
    pub(crate) fn free_memory_or_wait(
        &mut self,
        view: &CoreView,
        store: &mut Store,
        mesh: &mut Mesh,
        locks: &ShardLocks,
    ) -> Option<Headroom> {
        let headroom = self.free_memory(view, store, mesh, locks);
        if headroom != Headroom::Coming || !has_backlog(view.node()) {
            self.admitted_at_bytes = None;
            return (headroom != Headroom::Compressing).then_some(headroom);
        }
        let counted = memory::counted();
        let has_gone_on = self.admitted_at_bytes.is_none_or(|before| counted < before);
        if has_gone_on {
            self.admitted_at_bytes = Some(counted);
        }
        has_gone_on.then_some(headroom)
    }

    /// The duration of the eviction that has just run, if any, nanoseconds. The shard may have events then.
    #[inline]
    pub(crate) fn take_cycle(&mut self) -> Option<u64> {
        self.cycle_nanos.take()
    }

    /// The bytes that eviction has freed on this core since the last call.
    pub(crate) fn take_freed(&mut self) -> u64 {
        std::mem::take(&mut self.freed_bytes)
    }

    /// Exchanges the allowance. One goes by the counter of one thread, so a thread that steals work brings its own.
    pub(crate) fn replace_allowance(&mut self, allowance: Allowance) -> Allowance {
        std::mem::replace(&mut self.allowance, allowance)
    }

    /// Evicts keys on the cores with the best candidates, which may include this one.
    #[cold]
    fn evict(&mut self, view: &CoreView, store: &mut Store, mesh: &mut Mesh, locks: &ShardLocks) -> Headroom {
        // While busy scripts hold all shards, commands get BUSY, not OOM.
        if !may_evict(view) || view.node().per_core.iter().take(view.hasher().shards().into()).all(|core| core.is_busy()) {
            return Headroom::Enough;
        }
        if compaction::can_make_room(view) && excess_bytes(view) > 0 {
            return Headroom::Compressing;
        }
        let began = view.time.nanos();
        let limit_nanos = time_limit_nanos(view.config().maxmemory_eviction_tenacity);
        let headroom = loop {
            let excess = excess_bytes(view);
            if excess == 0 || tier_can_make_room(view) {
                break Headroom::Enough;
            }
            let own_keys = self.keys_without_asking(view, store);
            let Some(best) = own_keys.map(|_| view.id()).or_else(|| best_core(view, store)) else {
                match result_without_candidate(view) {
                    // No write is refused for a loan.
                    Headroom::Nowhere if budget::lent() > 0 => budget::end_loans(&BORROWERS),
                    headroom => break headroom,
                }
                continue;
            };
            let due = excess.saturating_sub(view.node().evictions.owed_bytes.load(Ordering::Relaxed));
            if due == 0 || due <= LEFT_BYTES_MAX && view.node().cores > 1 {
                break Headroom::Coming;
            }
            if own_keys.is_none() && due > DRAWN_BYTES_MAX && are_all_keys_alike(view, best) {
                divide_eviction(view, mesh, due);
                break Headroom::Coming;
            }
            let is_in_time = view.time.nanos() - began <= limit_nanos;
            if best != view.id() || !is_in_time || store.shard().is_none() {
                request_eviction(view, mesh, best, due);
                break Headroom::Coming;
            }
            // Meanwhile no other core must evict for the same excess.
            view.node().evictions.owed_bytes.fetch_add(due, Ordering::Relaxed);
            let stopped = self.evict_here(view, store, locks, Batch { bytes: due, nanos: limit_nanos, own_keys });
            view.node().evictions.owed_bytes.fetch_sub(due, Ordering::Relaxed);
            if stopped == Stopped::Stuck {
                request_eviction(view, mesh, best, due);
                break Headroom::Coming;
            }
        };
        // Memory that cores may owe while they evict does not count as excess.
        let allowed = if view.node().cores > 1 { LEFT_BYTES_MAX + OWED_BYTES_MAX } else { 0 };
        note_excess(
            view.node(),
            matches!(headroom, Headroom::Nowhere | Headroom::Busy(_))
                || headroom == Headroom::Coming && excess_bytes(view) > allowed,
        );
        self.cycle_nanos = Some(view.time.nanos() - began);
        headroom
    }

    /// Publishes this core's candidate, and returns how many keys it may evict although another core's is as good, or a little better.
    fn keys_without_asking(&self, view: &CoreView, store: &mut Store) -> Option<u64> {
        let frees = store.has_trash();
        let shard = store.shard_mut()?;
        let score = if frees { NOT_LOOKED } else { shard.best_score(view.now()) };
        view.own_state().publish_candidate(score, shard.evictable());
        let is_good = score > 0 && shard.is_about_as_good(score, best_of_others(view), view.now());
        Some(lead_max(shard.evictable()).saturating_sub(self.lead)).filter(|keys| is_good && *keys > 0)
    }

    /// Evicts keys of this core until the batch is complete, or another core has a better candidate.
    fn evict_here(&mut self, view: &CoreView, store: &mut Store, locks: &ShardLocks, batch: Batch) -> Stopped {
        let Batch { bytes, nanos: limit_nanos, own_keys } = batch;
        let began = view.time.nanos();
        let before = memory::data_of_this_thread();
        let mut evicted = 0u64;
        let mut stopped = Stopped::Done;
        let mut best = 0;
        let left = || bytes.saturating_add_signed(memory::data_of_this_thread() - before);
        while left() > 0 && own_keys.is_none_or(|keys| evicted < keys) {
            // Values evicted or deleted earlier count only once they are freed.
            let frees = free_some(store);
            let looks = frees || evicted.is_multiple_of(KEYS_A_LOOK) && evicted > 0;
            if looks && view.time.nanos() - began > limit_nanos {
                stopped = Stopped::Late(left());
                break;
            }
            if frees {
                continue;
            }
            if evicted.is_multiple_of(KEYS_A_LOOK) {
                best = best_of_others(view);
            }
            let Some(shard) = store.shard_mut() else { break };
            let score = shard.best_score(view.now());
            if score == 0 || (score < best && !(own_keys.is_some() && shard.is_about_as_good(score, best, view.now()))) {
                break;
            }
            if !shard.evict_one(view.now(), &|key| locks.holds(key) || self.arriving_keys.contains(key)) {
                // If only imported keys are left, no later eviction will make room either.
                if shard.evictable() > 0 && shard.evictable() <= self.arriving_keys.len() {
                    self.fail_imports(view, "The keys do not fit into maxmemory");
                }
                stopped = Stopped::Stuck;
                break;
            }
            evicted += 1;
            // A stored value frees next to no memory, but room for one that does.
            if tier_can_make_room(view) {
                break;
            }
        }
        // Freeing a slice of a large value counts as progress too.
        let progress = evicted.max(1);
        view.node().evictions.keys.fetch_add(progress, Ordering::Relaxed);
        self.evicted += progress;
        self.lead += evicted;
        self.freed_bytes += (before - memory::data_of_this_thread()).max(0).cast_unsigned();
        stopped
    }

    /// Frees the memory requested of this core, and samples candidates for other cores' evictions. True if there is more to do at
    /// once.
    pub(crate) fn continue_eviction(&mut self, view: &CoreView, store: &mut Store, mesh: &mut Mesh, locks: &ShardLocks) -> bool {
        if view.shard_is_busy() {
            // The script may never end, so the other cores must free the memory.
            let node = view.node();
            let own = view.id();
            node.evictions.owed_bytes.fetch_sub(node.take_asked(own), Ordering::Relaxed);
        }
        if !view.conditions().memory_limited || store.shard().is_none() {
            return false;
        }
        let evicted = view.node().evictions.keys.load(Ordering::Relaxed);
        if evicted != self.evictions_seen {
            self.sample_candidates(view, store, evicted - self.evictions_seen);
            self.evictions_seen = evicted;
        }
        let asked_bytes = || view.own_state().asked_bytes.load(Ordering::Relaxed);
        // A throttle ends, and the tier or compression runs out of values or room, without a command that would ask again.
        let is_room_coming = || (tier_can_make_room(view) || compaction::can_make_room(view)) && excess_bytes(view) > 0;
        if asked_bytes() == 0 || view.conditions().is_throttled || is_room_coming() {
            return false;
        }
        let bytes = view.node().take_asked(view.id());
        let due = bytes.min(excess_bytes(view));
        let batch = Batch { bytes: due, nanos: time_limit_nanos(view.config().maxmemory_eviction_tenacity), own_keys: None };
        if due > 0
            && may_evict(view)
            && let Stopped::Late(left) = self.evict_here(view, store, locks, batch)
            && are_all_keys_alike(view, view.id())
        {
            // The other cores have already freed their shares.
            request_eviction(view, mesh, view.id(), left);
        }
        view.node().evictions.owed_bytes.fetch_sub(bytes, Ordering::Relaxed);
        // Any remaining excess goes to the core that has the best candidates by now.
        if due > 0 {
            self.evict(view, store, mesh, locks);
        }
        asked_bytes() > 0
    }

    /// Samples this core's share of candidates for `evictions` evictions on all cores. Its own evictions have sampled already.
    #[cold]
    fn sample_candidates(&mut self, view: &CoreView, store: &mut Store, evictions: u64) {
        let Some(shard) = store.shard_mut() else { return };
        let cores = &view.node().per_core;
        let keys = cores.iter().map(|core| core.candidate().1 as u64).sum::<u64>().max(1);
        // Round the fractional part up or down at random.
        let draws = (evictions * shard.evictable() as u64 + shard.random.below(keys)) / keys;
        self.lead = self.lead.saturating_sub(draws).min(2 * lead_max(shard.evictable()));
        // What it has sampled beyond its share counts for later evictions.
        let credit = self.evicted;
        self.evicted = credit.saturating_sub(draws).min(DRAWS_A_TURN.max(lead_max(shard.evictable())));
        for _ in 0..draws.saturating_sub(credit).min(DRAWS_A_TURN) {
            shard.draw_candidates(view.now());
        }
    }

    /// Remembers the keys that the source of a slot migration builds with several commands. If such a key were evicted, the next
    /// command would create it again, with only a part of its value.
    #[cold]
    pub(crate) fn note_import(&mut self, view: &CoreView, command: &'static Registered, args: Args<'_>) {
        // A whole value comes in a command that implies ASKING.
        let Some(map) = view.slots().filter(|_| !command.flags().has(Flags::ASKING)) else { return };
        let keys = command.keys(args).into_iter().filter(|key| map.is_importing(SlotId::of_key(key)));
        self.arriving_keys.extend(keys.map(Box::from));
    }

    /// Fails the slot migrations to this node, because it has deleted keys that their sources will not send again.
    #[cold]
    pub(crate) fn fail_imports(&mut self, view: &CoreView, why: &'static str) {
        self.arriving_keys.clear();
        if view.slots().is_some() {
            view.node().replication.tell(ToPeers::FailImports(why));
        }
    }

    #[inline]
    pub(crate) fn outlook(&self, node: &Node, stalled: &Stalled) -> Outlook {
        // Memory that other cores are freeing comes soon.
        let is_awaited = stalled.has_polling() && has_backlog(node);
        Outlook::UNDER_WAY.when(!self.arriving_keys.is_empty()) | Outlook::due_in(SHORT_SLEEP).when(is_awaited)
    }

    /// Forgets the arriving keys of the slots that are no longer being imported.
    pub(crate) fn follow_imports(&mut self, map: &SlotMap) {
        self.arriving_keys.retain(|key| map.is_importing(SlotId::of_key(key)));
    }
}

/// What [`Evictor::free_memory`] would return, without evicting anything.
pub(crate) fn forecast(view: &CoreView) -> Headroom {
    let is_above = view.conditions().memory_limited && may_evict(view) && excess_bytes(view) > 0;
    if is_above && !compaction::can_make_room(view) { result_without_candidate(view) } else { Headroom::Enough }
}

/// The error for a command that needs memory. `None`: it may run.
#[inline]
pub(crate) fn refusal_for(node: &Node, headroom: Headroom) -> Option<Error> {
    match headroom {
        Headroom::Enough | Headroom::Coming | Headroom::Compressing => None,
        Headroom::Nowhere => Some(Error::Text(OUT_OF_MEMORY)),
        Headroom::Busy(shard) => Some(node.busy_error_of(shard)),
    }
}

/// Whether cores owe so much memory that clients may have to wait.
#[inline]
pub(crate) fn has_backlog(node: &Node) -> bool {
    node.evictions.owed_bytes.load(Ordering::Relaxed) > OWED_BYTES_MAX
}

/// Data beyond the limit, bytes. Cold values that are in use do not count, unless the tier cannot take them back.
fn excess_bytes(view: &CoreView) -> u64 {
    let tiering = view.node().tiering.as_ref().filter(|tiering| tiering.tier.takes_changes());
    tiering.map_or_else(memory::counted, |tiering| tiering.usage(view.config()).settled).saturating_sub(view.config().maxmemory)
}

/// Records that memory usage is back within the limit, or above it with eviction disabled, in case no command notices. One
/// core calls this several times a second. It evicts nothing, because the other cores' published scores may be stale. It also
/// reviews the loans.
pub(crate) fn check_memory(view: &CoreView) {
    loans::review(view);
    let is_above = view.conditions().memory_limited && excess_bytes(view) > 0;
    if !is_above || view.config().maxmemory_policy == MaxmemoryPolicy::NoEviction || view.config().import_mode {
        note_excess(view.node(), is_above);
    }
}

fn note_excess(node: &Node, is_above: bool) {
    node.evictions.exceeded.note(is_above, || node.uptime_micros());
}

/// The data set must not change while clients are paused. The role is read afresh: the node may have become a replica during
/// this turn, while the shard was away, and evictions after that would be in no replication stream. While a save holds memory
/// of the data, or the tier can make room, writers wait for that instead.
fn may_evict(view: &CoreView) -> bool {
    let is_awaited = view.node().persistence.holds.any() || tier_can_make_room(view);
    !view.conditions().is_still() && !view.ignores_maxmemory() && !is_awaited
}

#[inline]
fn tier_can_make_room(view: &CoreView) -> bool {
    view.node().tiering.as_ref().is_some_and(Tiering::can_make_room)
}

/// The result of an eviction for which no core had a candidate.
fn result_without_candidate(view: &CoreView) -> Headroom {
    let cores = &view.node().per_core;
    match cores.iter().position(|core| core.is_busy()) {
        Some(shard) => Headroom::Busy(ShardId::at(shard)),
        // A busy script has ended since the search.
        None if cores.iter().any(|core| core.candidate_score.load(Ordering::Relaxed) > 0) => Headroom::Coming,
        None => Headroom::Nowhere,
    }
}

/// Frees a slice of the evicted or deleted values; false if there are none.
fn free_some(store: &mut Store) -> bool {
    store.with_trash().next().map(|shard| shard.trash.free_some(FREE_BUDGET)).is_some()
}

/// The [`Evictor::lead`] up to which a core with so many keys evicts without asking.
fn lead_max(keys: usize) -> u64 {
    keys as u64 / 16 + 1
}

fn best_of_others(view: &CoreView) -> u64 {
    let others = view.node().each_core().filter(|&(other, _)| other != view.id());
    others.map(|(_, other)| other.candidate().0).max().unwrap_or(0)
}

/// The core with the best eviction candidate. Ties are broken at random, weighted by the number of keys, so that equal keys live
/// equally long on all cores.
fn best_core(view: &CoreView, store: &mut Store) -> Option<ShardId> {
    let cores = &view.node().per_core;
    let mut best = 0;
    let mut keys = 0;
    let mut chosen = None;
    for (at, published) in cores.iter().enumerate() {
        let (score, evictable) = published.candidate();
        if score == 0 || score < best {
            continue;
        }
        if score > best {
            best = score;
            keys = 0;
        }
        let share = evictable.max(1) as u64;
        keys += share;
        if store.random.below(keys) < share {
            chosen = Some(ShardId::at(at));
        }
    }
    chosen
}

/// Whether `best` was chosen purely by chance: there are several cores, the policy is random, and no core has values to free.
fn are_all_keys_alike(view: &CoreView, best: ShardId) -> bool {
    let node = view.node();
    let is_random = view.settings().maxmemory_policy.is_random();
    is_random && node.cores > 1 && node.per_core[best].candidate_score.load(Ordering::Relaxed) != NOT_LOOKED
}

/// Asks each core to free a share of `bytes`, in proportion to its number of keys.
fn divide_eviction(view: &CoreView, mesh: &mut Mesh, bytes: u64) {
    let keys: Vec<usize> = view.node().per_core.iter().map(|core| core.candidate().1).collect();
    let bytes_a_key = bytes as f64 / keys.iter().sum::<usize>() as f64;
    for (to, keys) in ShardId::all(keys.len()).zip(keys).filter(|&(_, keys)| keys > 0) {
        request_eviction(view, mesh, to, (bytes_a_key * keys as f64).ceil() as u64);
    }
}

/// Asks a core to free `bytes` as soon as it can.
fn request_eviction(view: &CoreView, mesh: &mut Mesh, to: ShardId, bytes: u64) {
    let is_first = view.node().ask_for_room(to, bytes);
    if is_first && to != view.id() {
        mesh.request(to, MeshRequest::Evict);
    }
}

/// Publishes this core's best score and number of evictable keys for cores that need memory. Call it after the turn's
/// commands have run, when keys return, and before the shard leaves: a stale score of 0 makes the node refuse writes.
pub(crate) fn publish_candidate(view: &CoreView, store: &Store) {
    let Some(shard) = store.shard().filter(|_| view.config().maxmemory > 0) else { return };
    let evictable = shard.evictable();
    let frees = store.has_trash();
    let score = match evictable {
        _ if frees => NOT_LOOKED,
        0 => 0,
        _ => shard.last_score(),
    };
    view.own_state().publish_candidate(score, evictable);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing;
    use crate::exchange::replication::Mode;
    use crate::simulation::node::lone_mesh;
    use kvconfig::Config;
    use kvshard::Shard;
    use kvshard::keyspace::ClientId;

    fn shard(store: &mut Store) -> &mut Shard {
        store.shard_mut().expect("the shard is in place")
    }

    /// A core with the key "a", above its memory limit.
    fn full() -> (CoreView, Store, ShardLocks) {
        let view = testing::view(Config { maxmemory: 1, maxmemory_policy: MaxmemoryPolicy::AllkeysRandom, ..Config::default() });
        let store = testing::store(&view, &["SET a 1"]);
        let locks = ShardLocks::new(view.hasher().clone());
        publish_candidate(&view, &store);
        (view, store, locks)
    }

    #[test]
    fn a_core_that_is_asked_for_memory_evicts_nothing_during_a_pause() {
        for is_paused in [true, false] {
            let (mut view, mut store, locks) = full();
            let mut mesh = lone_mesh();
            view.node().replication.pauses_writes.store(is_paused, Ordering::Release);
            testing::refresh(&mut view);
            request_eviction(&view, &mut mesh, ShardId(0), 1 << 20);
            Evictor::default().continue_eviction(&view, &mut store, &mut mesh, &locks);
            assert_eq!(shard(&mut store).key_count(), usize::from(is_paused));
        }
    }

    #[test]
    fn evicting_a_watched_key_breaks_the_transaction() {
        let (view, mut store, locks) = full();
        let client = ClientId(1);
        shard(&mut store).watch_key(client, 0, b"a", view.now());
        assert!(!shard(&mut store).watch_is_broken(client, view.now()));
        Evictor::default().evict_here(&view, &mut store, &locks, Batch { bytes: 1 << 20, nanos: u64::MAX, own_keys: None });
        assert!(shard(&mut store).watch_is_broken(client, view.now()));
    }

    #[test]
    fn a_core_that_knows_of_no_limit_does_not_say_that_it_has_nothing() {
        let view = testing::view(Config::default());
        let core = crate::core::Core::new(view.id(), view.node(), view.hasher().clone(), 1, crossbeam_channel::never());
        publish_candidate(&core.view, &core.store);
        assert_eq!(view.own_state().candidate_score.load(Ordering::Relaxed), NOT_LOOKED);
    }

    #[test]
    fn a_node_evicts_nothing_from_the_moment_it_is_a_replica() {
        let view = testing::view(Config::default());
        assert!(may_evict(&view));
        view.node().replication.set_mode(Mode { feeds: false, is_replica: true });
        assert!(!may_evict(&view), "also before the core's next turn");
    }

    #[test]
    fn the_time_for_evictions_grows_with_the_tenacity() {
        assert_eq!([0, 1, 10].map(time_limit_nanos), [0, 50_000, 500_000]);
        assert!((570_000..580_000).contains(&time_limit_nanos(11)) && time_limit_nanos(99) > 60_000_000_000);
        assert_eq!(time_limit_nanos(100), u64::MAX);
    }
}
