//! Room for what clients write: keys are evicted while the node uses more memory than `maxmemory`.
//!
//! Memory is one figure for the node, and so is the order in which keys go. Each shard knows the best of its own candidates
//! ([`kvshard::keyspace::evict`]), and its core publishes how good that one is. The core that needs room compares: if its own candidate is
//! the best, it evicts keys itself; otherwise it asks the core that has the best one to free so many bytes. Either goes on until they are
//! free or another core has a better candidate, and then the choice is made anew.
//!
//! To come across their good candidates all shards have to draw keys, also those that have nothing to evict at the moment. So each core
//! draws its share, by its number of keys, for the evictions of the others.
//!
//! Nobody waits for another core while holding anything. A command is admitted although other cores still owe memory, as long as that is
//! little ([`OWED_BYTES_MAX`]). Beyond that a client's next command waits at the gate, where it holds nothing, until some core has
//! evicted something. A command is refused only when no core has anything to evict or to free; keys that operations hold do not count.
//!
//! Cost while memory suffices: a look at the memory in use for each command that may need more, and a few figures published a turn.

use super::Engine;
use super::mesh::Request;
use crate::config::values::MaxmemoryPolicy;
use crate::observe::memory;
use kvshard::keyspace::evict::NOT_LOOKED;
use std::sync::atomic::Ordering;

/// Elements of a value freed in one step.
const FREE_BUDGET: usize = 1000;
/// Keys evicted between two looks at the clock.
const KEYS_A_LOOK: u64 = 16;
/// Memory beyond the limit for which several cores choose none to free it, bytes: none is to be woken for every key.
const LEFT_BYTES_MAX: u64 = 2 << 10;
/// Memory that cores may owe when a command is admitted, bytes.
const OWED_BYTES_MAX: u64 = 256 << 10;
/// Memory that one core is drawn to free under a random policy, bytes. More than this is shared out among all.
const DRAWN_BYTES_MAX: u64 = 8 << 10;
/// How often a core draws candidates in one turn for the evictions of others.
const DRAWS_A_TURN: u64 = 64;

/// What came of making room.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Room {
    /// The memory in use is within the limit.
    Enough,
    /// It is not yet, but some core has something to evict or to free, and has been asked to if it is worth it.
    Coming,
    /// No core has anything to evict.
    Nowhere,
}

/// Why a core has stopped evicting its keys.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stopped {
    /// The memory is free, or another core has better keys.
    Done,
    /// The time is over, and so many bytes are still to be freed.
    Late(u64),
    /// The keys that are left are locked.
    Stuck,
}

/// How long one command may have to evict keys, in nanoseconds: up to a `maxmemory-eviction-tenacity` of 10 it grows to 500 µs, then by
/// 15 % for each step, and 100 is without end.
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
    pub(super) fn make_room(&mut self) -> Room {
        if memory::used() <= self.core.config.maxmemory { Room::Enough } else { self.evict() }
    }

    /// The same for a client's command at the gate. `None`: it has to wait, as cores owe much. One command is admitted each time that
    /// something was evicted, so that clients neither outrun the eviction nor wait for all of it.
    pub(super) fn make_room_or_wait(&mut self) -> Option<Room> {
        let room = self.make_room();
        if room != Room::Coming || !self.is_much_owed() {
            return Some(room);
        }
        let evicted = self.core.node.evictions.keys.load(Ordering::Relaxed);
        let has_gone_on = std::mem::replace(&mut self.admitted_at, evicted) != evicted;
        has_gone_on.then_some(room)
    }

    /// Whether cores owe so much memory that clients may have to wait.
    #[inline]
    pub(super) fn is_much_owed(&self) -> bool {
        self.core.node.evictions.owed_bytes.load(Ordering::Relaxed) > OWED_BYTES_MAX
    }

    /// Memory in use beyond the limit, bytes.
    fn excess_bytes(&self) -> u64 {
        let (config, node) = (&self.core.config, &self.core.node);
        let excess = memory::used().saturating_sub(config.maxmemory);
        if excess == 0 { 0 } else { excess.saturating_sub(node.uncounted_memory(config)) }
    }

    /// Notices that the memory in use is within the limit again, or above it for good, when no command does. For one core, several times
    /// a second. It evicts nothing: what the other cores have published of their keys may be old.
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

    /// The data set stays as it is while clients are paused. The role is asked anew: the shard may have come back in this very turn from
    /// becoming a replica's, and what it evicted then would be in no replication stream.
    fn may_evict(&self) -> bool {
        !self.special.is_still() && !self.ignores_maxmemory()
    }

    /// Has the cores with the best keys evict some, this one or others.
    #[cold]
    fn evict(&mut self) -> Room {
        if !self.may_evict() {
            return Room::Enough;
        }
        let began = self.clock.nanos();
        let limit_nanos = time_limit_nanos(self.core.config.maxmemory_eviction_tenacity);
        let room = loop {
            let excess = self.excess_bytes();
            if excess == 0 {
                break Room::Enough;
            }
            let Some(core) = self.best_core() else { break Room::Nowhere };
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
            if self.evict_here(due, limit_nanos) == Stopped::Stuck {
                self.ask_core(core, due);
                break Room::Coming;
            }
        };
        // What cores may owe while they evict is no excess.
        let allowed = if self.core.node.cores > 1 { LEFT_BYTES_MAX + OWED_BYTES_MAX } else { 0 };
        self.note_excess(room == Room::Nowhere || room == Room::Coming && self.excess_bytes() > allowed);
        let nanos = self.clock.nanos() - began;
        if self.core.latency.wants(nanos) {
            self.core.latency.add("eviction-cycle", self.core.now / 1000, nanos / 1_000_000);
        }
        self.after_upkeep();
        room
    }

    /// Evicts keys of this core until so many bytes are free, another core has a better key, or the time is over.
    fn evict_here(&mut self, bytes: u64, limit_nanos: u64) -> Stopped {
        let (began, before, mut evicted) = (self.clock.nanos(), memory::of_this_thread(), 0u64);
        let mut stopped = Stopped::Done;
        let left = || bytes.saturating_add_signed(memory::of_this_thread() - before);
        while left() > 0 {
            // What was evicted or deleted before counts only when it is freed.
            let frees = self.free_some();
            let looks = frees || evicted.is_multiple_of(KEYS_A_LOOK) && evicted > 0;
            if looks && self.clock.nanos() - began > limit_nanos {
                stopped = Stopped::Late(left());
                break;
            }
            if frees {
                continue;
            }
            let others = self.core.node.per_core.iter().enumerate().filter(|&(core, _)| core != self.core.id);
            let best = others.map(|(_, other)| other.candidate_score.load(Ordering::Relaxed)).max().unwrap_or(0);
            let Some(shard) = &mut self.core.shard else { break };
            let score = shard.best_score(self.core.now);
            if score == 0 || score < best {
                break;
            }
            if !shard.evict_one(self.core.now, &|key| self.locks.holds(key)) {
                stopped = Stopped::Stuck;
                break;
            }
            evicted += 1;
        }
        // A slice of a large value is progress too.
        let progress = evicted.max(1);
        self.core.node.evictions.keys.fetch_add(progress, Ordering::Relaxed);
        self.evictions_seen += progress;
        stopped
    }

    /// Frees a part of what was evicted or deleted; false if there is nothing.
    fn free_some(&mut self) -> bool {
        let shards = [self.core.shard.as_deref_mut(), Some(&mut *self.core.scratch)];
        let full = shards.into_iter().flatten().find(|shard| !shard.trash.is_empty());
        full.map(|shard| shard.trash.free_some(FREE_BUDGET)).is_some()
    }

    /// The core with the best key to evict; among equals each is chosen as often as it has keys.
    fn best_core(&mut self) -> Option<usize> {
        let cores = &self.core.node.per_core;
        if let Some(shard) = &mut self.core.shard {
            let frees = !shard.trash.is_empty() || !self.core.scratch.trash.is_empty();
            let score = if frees { NOT_LOOKED } else { shard.best_score(self.core.now) };
            cores[self.core.id].publish_candidate(score, shard.evictable());
        }
        let (mut best, mut keys, mut chosen) = (0, 0, None);
        for (core, published) in cores.iter().enumerate() {
            let score = published.candidate_score.load(Ordering::Relaxed);
            if score == 0 || score < best {
                continue;
            }
            if score > best {
                (best, keys) = (score, 0);
            }
            let share = published.evictable.load(Ordering::Relaxed).max(1) as u64;
            keys += share;
            if self.core.scratch.random.below(keys) < share {
                chosen = Some(core);
            }
        }
        chosen
    }

    /// Whether the best core is so by chance alone: there are several, the policy is a random one, and none has values to free.
    fn are_all_keys_alike(&self, best: usize) -> bool {
        let node = &self.core.node;
        let is_random = self.core.scratch.settings.maxmemory_policy.is_random();
        is_random && node.cores > 1 && node.per_core[best].candidate_score.load(Ordering::Relaxed) != NOT_LOOKED
    }

    /// Has each core free a share of `bytes`, by its number of keys.
    fn share_out(&mut self, bytes: u64) {
        let keys: Vec<usize> = self.core.node.per_core.iter().map(|core| core.evictable.load(Ordering::Relaxed)).collect();
        let bytes_a_key = bytes as f64 / keys.iter().sum::<usize>() as f64;
        for (core, keys) in keys.into_iter().enumerate().filter(|&(_, keys)| keys > 0) {
            self.ask_core(core, (bytes_a_key * keys as f64).ceil() as u64);
        }
    }

    /// Has a core free memory as soon as it can.
    fn ask_core(&mut self, core: usize, bytes: u64) {
        let is_first = self.core.node.ask_for_room(core, bytes);
        if is_first && core != self.core.id {
            self.mesh.request(core, Request::MakeRoom);
        }
    }

    /// Frees what this core was asked for, and draws candidates for the evictions of others. True if there is more to do at once.
    pub(super) fn continue_eviction(&mut self) -> bool {
        if !self.special.memory_limited || self.core.shard.is_none() {
            return false;
        }
        let evicted = self.core.node.evictions.keys.load(Ordering::Relaxed);
        if evicted != self.evictions_seen {
            self.draw_share(evicted - self.evictions_seen);
            self.evictions_seen = evicted;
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
            // The others have given their share already.
            self.ask_core(self.core.id, left);
        }
        self.core.node.evictions.owed_bytes.fetch_sub(bytes, Ordering::Relaxed);
        // Whatever is left of it is to be freed by the core that has the best keys now.
        if due > 0 {
            self.evict();
        }
        asked_bytes(self) > 0
    }

    /// Keys are drawn for every eviction, wherever it is: this core draws its share.
    #[cold]
    fn draw_share(&mut self, evictions: u64) {
        let Some(shard) = &mut self.core.shard else { return };
        let cores = &self.core.node.per_core;
        let keys = cores.iter().map(|core| core.evictable.load(Ordering::Relaxed) as u64).sum::<u64>().max(1);
        // Less than a whole draw is a draw by chance.
        let draws = (evictions * shard.evictable() as u64 + shard.random.below(keys)) / keys;
        for _ in 0..draws.min(DRAWS_A_TURN) {
            shard.draw_candidates(self.core.now);
        }
    }

    /// Says what this core has to evict, for others that need room. To be called when the turn's commands have run.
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
    use crate::exchange::replication::Mode;
    use crate::simulation::node::lone_engine;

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
