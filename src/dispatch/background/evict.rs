//! Eviction: keys are evicted while the node uses more memory than `maxmemory`.
//!
//! Memory usage and eviction order are both node-wide. Each shard knows its own best candidate ([`kvshard::keyspace::evict`]),
//! and its core publishes that candidate's score. A core that needs memory compares the scores: if its own candidate is the best,
//! it evicts keys itself; otherwise it asks the core with the best one to free a number of bytes. The evicting core continues
//! until these are freed or another core has a better candidate; then the choice is made again.
//!
//! To find good candidates, every shard must sample keys, even while it is not evicting. So each core samples for the other
//! cores' evictions, in proportion to its number of keys.
//!
//! Nothing waits for another core while holding keys. A command is admitted while other cores still owe memory (were asked to
//! free it and have not yet), as long as the amount is small ([`OWED_BYTES_MAX`]). Above that, a client's next command waits at
//! the gate, where it holds nothing, until some core has evicted something. A command is refused only when no core has anything
//! to evict or to free; keys held by operations do not count. While a script is busy the error is BUSY, as in Redis, and not OOM.
//!
//! Cost while memory suffices: one look at the thread's own counter per command that may need more, and a few values published per turn.

use crate::config::values::MaxmemoryPolicy;
use crate::dispatch::Engine;
use crate::dispatch::mesh::message::Request;
use crate::dispatch::request::gate::OUT_OF_MEMORY;
use crate::observe::memory;
use kvshard::keyspace::evict::NOT_LOOKED;
use kvshard::{Error, ShardId};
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

/// A core's share of the free memory, which it may use without adding up all threads' counters again.
#[derive(Clone, Copy, Default)]
pub struct Allowance {
    /// The `maxmemory` for which it holds.
    of_limit: u64,
    /// It ends at this value of [`memory::of_this_thread`], or at this time of the core's clock.
    until_bytes: i64,
    until_nanos: u64,
}

/// The result of trying to free memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Room {
    /// The memory in use is within the limit.
    Enough,
    /// Usage is still above the limit, but some core can evict or free something, and has been asked to if the amount is worth
    /// it.
    Coming,
    /// No core has anything to evict.
    Nowhere,
    /// A busy script holds this shard, and no available shard has anything to evict.
    Busy(ShardId),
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

impl Engine {
    /// Frees memory for a command that may need some.
    #[inline]
    pub fn make_room(&mut self) -> Room {
        let (limit, cores) = (self.core.config.maxmemory, self.core.node.cores as u64);
        let Allowance { of_limit, until_bytes, until_nanos } = self.background.allowance;
        if of_limit == limit && memory::of_this_thread() < until_bytes && self.last_stamp < until_nanos {
            return Room::Enough;
        }
        let free = limit.checked_sub(memory::used());
        let room = if free.is_some() { Room::Enough } else { self.evict() };
        let evicts = self.core.config.maxmemory_policy != MaxmemoryPolicy::NoEviction;
        let bytes = match room {
            Room::Enough | Room::Coming if cores > 1 && !self.is_much_owed() => (free.unwrap_or(0) / cores).max(if evicts {
                (limit / cores / ALLOWED_PER_LIMIT).clamp(LEFT_BYTES_MAX, ALLOWED_BYTES_MAX)
            } else {
                0
            }),
            _ => 0,
        };
        let until_nanos = if bytes > 0 { self.last_stamp + ALLOWANCE_NANOS } else { 0 };
        self.background.allowance =
            Allowance { of_limit: limit, until_bytes: memory::of_this_thread().saturating_add_unsigned(bytes), until_nanos };
        room
    }

    /// Like `make_room`, for a client's command at the gate. `None`: the command must wait because cores owe too much memory. One
    /// command is admitted whenever eviction has made progress, so clients neither outrun eviction nor wait for all of it.
    pub fn make_room_or_wait(&mut self) -> Option<Room> {
        let room = self.make_room();
        if room != Room::Coming || !self.is_much_owed() {
            return Some(room);
        }
        let evicted = self.core.node.evictions.keys.load(Ordering::Relaxed);
        let has_gone_on = std::mem::replace(&mut self.background.admitted_at, evicted) != evicted;
        has_gone_on.then_some(room)
    }

    /// Frees memory for a command that `needs` some. Returns the command's error if there is none to free.
    #[inline]
    pub fn lack_of_memory(&mut self, needs: bool) -> Option<Error> {
        let room = (self.special.memory_limited && needs).then(|| self.make_room())?;
        self.refusal_for(room)
    }

    /// The error for a command that needs memory. `None`: it may run.
    #[inline]
    pub fn refusal_for(&self, room: Room) -> Option<Error> {
        match room {
            Room::Enough | Room::Coming => None,
            Room::Nowhere => Some(Error::Text(OUT_OF_MEMORY)),
            Room::Busy(shard) => Some(self.core.node.busy_error_of(shard)),
        }
    }

    /// Whether cores owe so much memory that clients may have to wait.
    #[inline]
    pub fn is_much_owed(&self) -> bool {
        self.core.node.evictions.owed_bytes.load(Ordering::Relaxed) > OWED_BYTES_MAX
    }

    /// Memory in use beyond the limit, bytes.
    fn excess_bytes(&self) -> u64 {
        let (config, node) = (&self.core.config, &self.core.node);
        // A buffer may come or go between two of these reads.
        let before = memory::uncounted();
        let excess = memory::used().saturating_sub(config.maxmemory);
        if excess == 0 { 0 } else { excess.saturating_sub(node.uncounted_memory(config).max(before)) }
    }

    /// Records that memory usage is back within the limit, or above it with eviction disabled, in case no command notices. One
    /// core calls this several times a second. It evicts nothing, because the other cores' published scores may be stale.
    pub(super) fn look_at_memory(&self) {
        let is_above = self.special.memory_limited && self.excess_bytes() > 0;
        if !is_above || self.core.config.maxmemory_policy == MaxmemoryPolicy::NoEviction || self.core.config.import_mode {
            self.note_excess(is_above);
        }
    }

    fn note_excess(&self, is_above: bool) {
        let node = &self.core.node;
        node.evictions.exceeded.note(is_above, || node.uptime_micros());
    }

    /// The data set must not change while clients are paused. The role is read afresh: the node may have become a replica during
    /// this turn, while the shard was lent, and evictions after that would be in no replication stream.
    fn may_evict(&self) -> bool {
        !self.special.is_still() && !self.ignores_maxmemory()
    }

    /// Evicts keys on the cores with the best candidates, which may include this one.
    #[cold]
    fn evict(&mut self) -> Room {
        // While busy scripts hold all shards, commands get BUSY, not OOM.
        if !self.may_evict() || self.core.node.per_core.iter().all(|core| core.is_busy()) {
            return Room::Enough;
        }
        let began = self.clock.nanos();
        let limit_nanos = time_limit_nanos(self.core.config.maxmemory_eviction_tenacity);
        let room = loop {
            let excess = self.excess_bytes();
            if excess == 0 {
                break Room::Enough;
            }
            let Some(core) = self.best_core() else { break self.room_without_candidate() };
            let due = excess.saturating_sub(self.core.node.evictions.owed_bytes.load(Ordering::Relaxed));
            if due == 0 || due <= LEFT_BYTES_MAX && self.core.node.cores > 1 {
                break Room::Coming;
            }
            if due > DRAWN_BYTES_MAX && self.are_all_keys_alike(core) {
                self.share_out(due);
                break Room::Coming;
            }
            let is_in_time = self.clock.nanos() - began <= limit_nanos;
            if core != self.core.id || !is_in_time || self.core.shard.is_none() {
                self.ask_core(core, due);
                break Room::Coming;
            }
            // Meanwhile no other core must evict for the same excess.
            self.core.node.evictions.owed_bytes.fetch_add(due, Ordering::Relaxed);
            let stopped = self.evict_here(due, limit_nanos);
            self.core.node.evictions.owed_bytes.fetch_sub(due, Ordering::Relaxed);
            if stopped == Stopped::Stuck {
                self.ask_core(core, due);
                break Room::Coming;
            }
        };
        // Memory that cores may owe while they evict does not count as excess.
        let allowed = if self.core.node.cores > 1 { LEFT_BYTES_MAX + OWED_BYTES_MAX } else { 0 };
        self.note_excess(matches!(room, Room::Nowhere | Room::Busy(_)) || room == Room::Coming && self.excess_bytes() > allowed);
        let nanos = self.clock.nanos() - began;
        if self.core.latency.wants(nanos) {
            self.core.latency.add("eviction-cycle", self.core.now / 1000, nanos / 1_000_000);
        }
        self.after_upkeep();
        room
    }

    /// The result of an eviction for which no core had a candidate.
    fn room_without_candidate(&self) -> Room {
        let cores = &self.core.node.per_core;
        match cores.iter().position(|core| core.is_busy()) {
            Some(shard) => Room::Busy(ShardId::at(shard)),
            // A busy script has ended since the search.
            None if cores.iter().any(|core| core.candidate_score.load(Ordering::Relaxed) > 0) => Room::Coming,
            None => Room::Nowhere,
        }
    }

    /// Evicts keys of this core until `bytes` are freed, another core has a better candidate, or the time limit is reached.
    fn evict_here(&mut self, bytes: u64, limit_nanos: u64) -> Stopped {
        let (began, before, mut evicted) = (self.clock.nanos(), memory::of_this_thread(), 0u64);
        let (mut stopped, mut best) = (Stopped::Done, 0);
        let left = || bytes.saturating_add_signed(memory::of_this_thread() - before);
        while left() > 0 {
            // Values evicted or deleted earlier count only once they are freed.
            let frees = self.free_some();
            let looks = frees || evicted.is_multiple_of(KEYS_A_LOOK) && evicted > 0;
            if looks && self.clock.nanos() - began > limit_nanos {
                stopped = Stopped::Late(left());
                break;
            }
            if frees {
                continue;
            }
            if evicted.is_multiple_of(KEYS_A_LOOK) {
                let others = self.core.node.each_core().filter(|&(core, _)| core != self.core.id);
                best = others.map(|(_, other)| other.candidate().0).max().unwrap_or(0);
            }
            let Some(shard) = &mut self.core.shard else { break };
            let score = shard.best_score(self.core.now);
            if score == 0 || score < best {
                break;
            }
            if !shard.evict_one(self.core.now, &|key| self.locks.holds(key) || self.cluster.arriving_keys().contains(key)) {
                // If only imported keys are left, no later eviction will make room either.
                if shard.evictable() > 0 && shard.evictable() <= self.cluster.arriving_keys().len() {
                    self.fail_imports("The keys do not fit into maxmemory");
                }
                stopped = Stopped::Stuck;
                break;
            }
            evicted += 1;
        }
        // Freeing a slice of a large value counts as progress too.
        let progress = evicted.max(1);
        self.core.node.evictions.keys.fetch_add(progress, Ordering::Relaxed);
        self.background.evicted += progress;
        stopped
    }

    /// Frees a slice of the evicted or deleted values; false if there are none.
    fn free_some(&mut self) -> bool {
        let shards = [self.core.shard.as_deref_mut(), Some(&mut *self.core.scratch)];
        let full = shards.into_iter().flatten().find(|shard| !shard.trash.is_empty());
        full.map(|shard| shard.trash.free_some(FREE_BUDGET)).is_some()
    }

    /// The core with the best eviction candidate. This core wins a tie, as it need not ask anybody. Other ties, and all
    /// under a random policy, are broken at random, weighted by the number of keys.
    fn best_core(&mut self) -> Option<ShardId> {
        let cores = &self.core.node.per_core;
        if let Some(shard) = &mut self.core.shard {
            let frees = !shard.trash.is_empty() || !self.core.scratch.trash.is_empty();
            let score = if frees { NOT_LOOKED } else { shard.best_score(self.core.now) };
            cores[self.core.id].publish_candidate(score, shard.evictable());
            let is_random = shard.settings.maxmemory_policy.is_random();
            if score > 0 && !is_random && cores.iter().all(|other| other.candidate().0 <= score) {
                return Some(self.core.id);
            }
        }
        let (mut best, mut keys, mut chosen) = (0, 0, None);
        for (core, published) in cores.iter().enumerate() {
            let (score, evictable) = published.candidate();
            if score == 0 || score < best {
                continue;
            }
            if score > best {
                (best, keys) = (score, 0);
            }
            let share = evictable.max(1) as u64;
            keys += share;
            if self.core.scratch.random.below(keys) < share {
                chosen = Some(ShardId::at(core));
            }
        }
        chosen
    }

    /// Whether `best` was chosen purely by chance: there are several cores, the policy is random, and no core has values to free.
    fn are_all_keys_alike(&self, best: ShardId) -> bool {
        let node = &self.core.node;
        let is_random = self.core.scratch.settings.maxmemory_policy.is_random();
        is_random && node.cores > 1 && node.per_core[best].candidate_score.load(Ordering::Relaxed) != NOT_LOOKED
    }

    /// Asks each core to free a share of `bytes`, in proportion to its number of keys.
    fn share_out(&mut self, bytes: u64) {
        let keys: Vec<usize> = self.core.node.per_core.iter().map(|core| core.candidate().1).collect();
        let bytes_a_key = bytes as f64 / keys.iter().sum::<usize>() as f64;
        for (core, keys) in ShardId::all(keys.len()).zip(keys).filter(|&(_, keys)| keys > 0) {
            self.ask_core(core, (bytes_a_key * keys as f64).ceil() as u64);
        }
    }

    /// Asks a core to free `bytes` as soon as it can.
    fn ask_core(&mut self, core: ShardId, bytes: u64) {
        let is_first = self.core.node.ask_for_room(core, bytes);
        if is_first && core != self.core.id {
            self.mesh.request(core, Request::MakeRoom);
        }
    }

    /// Frees the memory requested of this core, and samples candidates for other cores' evictions. True if there is more to do at
    /// once.
    pub fn continue_eviction(&mut self) -> bool {
        if self.shard_is_busy() {
            // The script may never end, so the other cores must free the memory.
            let (node, own) = (&self.core.node, self.core.id);
            node.evictions.owed_bytes.fetch_sub(node.take_asked(own), Ordering::Relaxed);
        }
        if !self.special.memory_limited || self.core.shard.is_none() {
            return false;
        }
        let evicted = self.core.node.evictions.keys.load(Ordering::Relaxed);
        if evicted != self.background.evictions_seen {
            self.draw_share(evicted - self.background.evictions_seen);
            self.background.evictions_seen = evicted;
        }
        let asked_bytes = |engine: &Engine| engine.core.node.per_core[engine.core.id].asked_bytes.load(Ordering::Relaxed);
        if asked_bytes(self) == 0 {
            return false;
        }
        let bytes = self.core.node.take_asked(self.core.id);
        let due = bytes.min(self.excess_bytes());
        if due > 0
            && self.may_evict()
            && let Stopped::Late(left) = self.evict_here(due, time_limit_nanos(self.core.config.maxmemory_eviction_tenacity))
            && self.are_all_keys_alike(self.core.id)
        {
            // The other cores have already freed their shares.
            self.ask_core(self.core.id, left);
        }
        self.core.node.evictions.owed_bytes.fetch_sub(bytes, Ordering::Relaxed);
        // Any remaining excess goes to the core that has the best candidates by now.
        if due > 0 {
            self.evict();
        }
        asked_bytes(self) > 0
    }

    /// Samples this core's share of candidates for `evictions` evictions on all cores. Its own evictions have sampled already.
    #[cold]
    fn draw_share(&mut self, evictions: u64) {
        let Some(shard) = &mut self.core.shard else { return };
        let cores = &self.core.node.per_core;
        let keys = cores.iter().map(|core| core.candidate().1 as u64).sum::<u64>().max(1);
        // Round the fractional part up or down at random.
        let draws = (evictions * shard.evictable() as u64 + shard.random.below(keys)) / keys;
        // What it has sampled beyond its share counts for later evictions.
        let credit = self.background.evicted;
        self.background.evicted = credit.saturating_sub(draws).min(DRAWS_A_TURN);
        for _ in 0..draws.saturating_sub(credit).min(DRAWS_A_TURN) {
            shard.draw_candidates(self.core.now);
        }
    }

    /// Publishes this core's best score and number of evictable keys for cores that need memory. Call it after the turn's
    /// commands have run, when keys return, and before the shard leaves: a stale score of 0 makes the node refuse writes.
    pub fn publish_candidate(&self) {
        let Some(shard) = self.core.shard.as_ref().filter(|_| self.core.config.maxmemory > 0) else { return };
        let evictable = shard.evictable();
        let frees = !shard.trash.is_empty() || !self.core.scratch.trash.is_empty();
        let score = match evictable {
            _ if frees => NOT_LOOKED,
            0 => 0,
            _ => shard.last_score(),
        };
        self.core.node.per_core[self.core.id].publish_candidate(score, evictable);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::exchange::replication::Mode;
    use crate::simulation::node::{REGISTRY, lone_engine, run_on};
    use kvshard::Shard;
    use kvshard::command::ArgsBuf;
    use kvshard::keyspace::ClientId;
    use std::sync::Arc;

    /// A core with the key "a", above its memory limit.
    fn full(maxmemory_policy: MaxmemoryPolicy) -> Engine {
        let (mut engine, _to_peers) = lone_engine();
        run_on(shard(&mut engine), "SET a 1");
        engine.core.apply_config(Arc::new(Config { maxmemory: 1, maxmemory_policy, ..Config::default() }));
        engine.look_at_node();
        engine.publish_candidate();
        engine
    }

    fn shard(engine: &mut Engine) -> &mut Shard {
        engine.core.shard.as_mut().expect("nothing is lent")
    }

    #[test]
    fn a_core_that_is_asked_for_memory_evicts_nothing_during_a_pause() {
        for is_paused in [true, false] {
            let mut engine = full(MaxmemoryPolicy::AllkeysRandom);
            engine.core.node.replication.pauses_writes.store(is_paused, Ordering::Release);
            engine.look_at_node();
            engine.ask_core(ShardId(0), 1 << 20);
            engine.continue_eviction();
            assert_eq!(shard(&mut engine).key_count(), usize::from(is_paused));
        }
    }

    #[test]
    fn evicting_a_watched_key_breaks_the_transaction() {
        let mut engine = full(MaxmemoryPolicy::AllkeysRandom);
        let (client, now) = (ClientId(1), engine.core.now);
        shard(&mut engine).watch_key(client, 0, b"a", now);
        assert!(!shard(&mut engine).watch_is_broken(client, now));
        engine.evict_here(1 << 20, u64::MAX);
        assert!(shard(&mut engine).watch_is_broken(client, now));
    }

    /// Memory may run out after the gate has admitted the operation.
    #[test]
    fn an_operation_that_needs_memory_is_refused_when_it_has_its_keys() {
        for (line, keys) in [("SET b 1", 1), ("DEL a", 0)] {
            let (mut engine, args) = (full(MaxmemoryPolicy::NoEviction), ArgsBuf::from_line(line));
            let (index, _) = engine.inner_client(ClientId(1));
            engine.core.connections[index].client.session.is_loader = false;
            engine.begin_on_all(engine.caller(index), REGISTRY.find(args.args()).expect("a command"), args.args());
            engine.finish_work();
            assert_eq!(shard(&mut engine).key_count(), keys, "{line}");
        }
    }

    /// Regression: writes got OOM until the shard was back.
    #[test]
    fn the_keys_of_a_busy_script_are_evictable_as_soon_as_it_ends() {
        let mut engine = full(MaxmemoryPolicy::AllkeysRandom);
        let _away = engine.take_shard();
        engine.core.node.per_core[0].begin_busy(ShardId(1));
        engine.go_on_with_script();
        engine.continue_eviction();
        engine.core.node.per_core[0].end_busy(ShardId(1));
        assert_eq!(engine.make_room(), Room::Coming);
    }

    #[test]
    fn a_core_that_knows_of_no_limit_does_not_say_that_it_has_nothing() {
        let (engine, _to_peers) = lone_engine();
        engine.publish_candidate();
        assert_eq!(engine.core.node.per_core[0].candidate_score.load(Ordering::Relaxed), NOT_LOOKED);
    }

    #[test]
    fn a_node_evicts_nothing_from_the_moment_it_is_a_replica() {
        let (engine, _to_peers) = lone_engine();
        assert!(engine.may_evict());
        engine.core.node.replication.set_mode(Mode { feeds: false, is_replica: true });
        assert!(!engine.may_evict(), "also before the core's next turn");
    }

    #[test]
    fn the_time_for_evictions_grows_with_the_tenacity() {
        assert_eq!([0, 1, 10].map(time_limit_nanos), [0, 50_000, 500_000]);
        assert!((570_000..580_000).contains(&time_limit_nanos(11)) && time_limit_nanos(99) > 60_000_000_000);
        assert_eq!(time_limit_nanos(100), u64::MAX);
    }
}
