//! Which core serves which connections.
//!
//! One core serves a few connections best: the next request is ready when it has answered the last, whereas two cores would each
//! sleep and be woken for every request. So cores are filled one after the other, and a full core hands busy connections to the
//! one with the least load, as many as should make their loads equal.
//!
//! A connection moves only while it has nothing in flight and no gathering (a query to several cores) is running: each core
//! reports its own connections, so one that moved meanwhile would be missed or counted twice.

use crate::core::connection::{Connection, Stall};
use crate::core::io_queue::Io;
use crate::dispatch::Engine;
use crate::dispatch::mesh::message::Request;
use crate::dispatch::request::input::TURN_NANOS_MAX;
use crate::exchange::ConnectionId;
use crate::observe::clock::thread_cpu_nanos;
use kvshard::ShardId;
use std::sync::atomic::Ordering;

/// Load in percent from which a core gives connections away, and (`TAKES_PERCENT`) below which it gets new ones.
const FULL_PERCENT: u64 = 90;
const TAKES_PERCENT: u64 = 50;
/// How much lower the load of a core must be to which a full one gives connections, percentage points.
const GAP_PERCENT: u64 = 12;
/// Minimum interval over which load is measured; and (`SHIFTING_NANOS`) after connections have moved. A burst must not spread
/// connections, but a lasting load should reach all cores soon.
const MEASURED_NANOS: u64 = 50_000_000;
const SHIFTING_NANOS: u64 = 10_000_000;
/// Maximum number of connections given away at once.
const GIVEN_MAX: usize = 1024;

/// A core's load measurements since `began`. Times are nanoseconds on the core's clock.
#[derive(Default)]
pub struct Load {
    began: u64,
    cpu_at_begin: u64,
    /// Time that the core has slept.
    pub slept: u64,
    /// The result of the last measurement.
    percent: u64,
    /// Connections have come from another core, or gone to one, since the last measurement.
    is_shifting: bool,
    /// The connection of the latest input, and until when the core counts as having several clients.
    last_input: Option<ConnectionId>,
    several_until: u64,
}

impl Load {
    #[inline]
    pub fn note_input(&mut self, index: ConnectionId, now: u64) {
        if self.last_input.replace(index) != Some(index) {
            self.several_until = now + TURN_NANOS_MAX;
        }
    }

    /// Whether input has come from more than one connection within the length of a turn.
    pub fn has_several_clients(&self, now: u64) -> bool {
        now < self.several_until
    }

    pub fn is_full(&self) -> bool {
        self.percent >= FULL_PERCENT
    }

    #[inline]
    pub fn is_shifting(&self) -> bool {
        self.is_shifting
    }
}

/// How many of its `busy` connections a core with the load `own` gives to one with `other`, so that both have the same.
fn share_to_give(busy: usize, own: u64, other: u64) -> usize {
    let share = (busy as u64 * (own - other) + own) / (2 * own);
    (share as usize).min(busy.saturating_sub(1)).min(GIVEN_MAX)
}

impl Engine {
    /// The core for a new connection.
    pub fn core_for_new(&self) -> ShardId {
        let cores = || self.core.node.each_core();
        let has_time = |load: u64| load < TAKES_PERCENT && !self.core.config.spread_connections;
        let first = cores().find(|(_, core)| has_time(core.load_percent.load(Ordering::Relaxed)));
        let fewest = || cores().min_by_key(|(_, core)| core.connections.load(Ordering::Relaxed));
        first.or_else(fewest).map_or(ShardId::FIRST, |(core, _)| core)
    }

    pub fn is_mostly_awake(&self, core: ShardId) -> bool {
        self.core.node.per_core[core].load_percent.load(Ordering::Relaxed) >= TAKES_PERCENT
    }

    /// Publishes this core's load, and gives connections away if it is too high.
    pub fn balance(&mut self) {
        let (now, load) = (self.clock.nanos(), &mut self.background.load);
        let passed = now - load.began;
        if self.core.node.cores == 1 || passed < if load.is_shifting { SHIFTING_NANOS } else { MEASURED_NANOS } {
            return;
        }
        let cpu = thread_cpu_nanos();
        // Load is CPU time over CPU time plus sleep: time during which other threads had the CPU does not count.
        let worked = cpu - load.cpu_at_begin;
        let percent = worked * 100 / (worked + load.slept).max(1);
        *load = Load { began: now, cpu_at_begin: cpu, slept: 0, percent, is_shifting: false, ..*load };
        self.core.node.per_core[self.core.id].load_percent.store(percent, Ordering::Relaxed);
        if percent >= FULL_PERCENT {
            self.give_connections_away(percent, passed);
        }
    }

    /// Gives busy connections to the core with the least to do.
    #[cold]
    fn give_connections_away(&mut self, own: u64, passed_nanos: u64) {
        let others = self.core.node.each_core().filter(|&(core, _)| core != self.core.id);
        let loads = others.map(|(core, figures)| (figures.load_percent.load(Ordering::Relaxed), core));
        let Some((other, to)) = loads.min().filter(|&(load, _)| load + GAP_PERCENT <= own) else { return };
        let busy_since = self.core.now - (passed_nanos / 1_000_000) as i64;
        let may_stall = |index, stall| stall == Stall::None || self.stalled.waits_for_turn(index);
        let busy = || self.core.connections.iter().filter(|(_, connection)| connection.link.last_interaction_ms >= busy_since);
        let movable = busy().filter(|&(index, connection)| connection.may_move() && may_stall(index, connection.stall));
        let movable: Vec<_> = movable.map(|(index, _)| index).collect();
        let count = share_to_give(busy().count(), own, other).min(movable.len());
        if count == 0 {
            return;
        }
        // Until the other core has measured again, further full cores must not choose it too.
        self.core.node.per_core[to].load_percent.store(own, Ordering::Relaxed);
        self.background.load.is_shifting = true;
        // Evenly spaced, because neighbours often belong to one application.
        (1..=count).for_each(|nth| self.core.begin_move(movable[nth * movable.len() / count - 1], to));
    }

    /// Transfers the connections chosen for moving, once their last replies are sent. Called at the end of a turn.
    #[cold]
    pub fn move_connections(&mut self) {
        for index in self.core.io.take(Io::Move) {
            let Some(connection) = self.core.connections.get(index) else { continue };
            let Stall::Moving(to) = connection.stall else { continue };
            let is_asked = self.core.node.gatherings.load(Ordering::SeqCst) > 0;
            let link = &connection.link;
            // Do not wait for a send in flight: the client may not read again until it has sent all its requests.
            if link.sending > 0 || !connection.may_move() || is_asked {
                self.stay(index);
            } else if link.receiving || link.flush_wanted || link.pending_output() > 0 || !link.reorder.is_empty() {
                self.core.io.push(Io::Move, index);
            } else if link.held.is_some() {
                // After a dropped reply, later output waits for a position of this core's log, which means nothing to another core.
                self.stay(index);
            } else {
                self.move_away(index, to);
            }
        }
    }

    fn stay(&mut self, index: ConnectionId) {
        self.core.connections[index].stall = Stall::None;
        self.stalled.resume(index);
        self.core.io.push(Io::Receive, index);
    }

    fn move_away(&mut self, index: ConnectionId, to: ShardId) {
        let node = self.core.node.clone();
        // Pairs with the start of a gathering: either this core sees the gathering, or the core that runs its job sees the
        // connection in transit.
        node.per_core[to].arriving.fetch_add(1, Ordering::SeqCst);
        if node.gatherings.load(Ordering::SeqCst) > 0 {
            self.stay(index);
            return self.mesh.request(to, Request::Arrive(None));
        }
        let connection = self.core.remove_connection(index);
        self.stalled.forget(index);
        node.per_core[to].connections.fetch_add(1, Ordering::Relaxed);
        node.per_core[self.core.id].connections.fetch_sub(1, Ordering::Relaxed);
        self.mesh.request(to, Request::Arrive(Some(Box::new(connection))));
    }

    /// Begins a short measurement of the load, unless one is under way: the time before new connections came says nothing.
    fn measure_anew(&mut self) {
        let load = &mut self.background.load;
        if !load.is_shifting {
            *load = Load { began: self.clock.nanos(), cpu_at_begin: thread_cpu_nanos(), slept: 0, is_shifting: true, ..*load };
        }
    }

    /// Takes over a connection from another core; `None` if the move was cancelled.
    pub fn arrive(&mut self, connection: Option<Box<Connection>>) {
        if let Some(mut connection) = connection {
            self.next_generation = self.next_generation.wrapping_add(1);
            (connection.generation, connection.link.active_in) = (self.next_generation, 0);
            let index = self.core.add_connection(*connection);
            self.stay(index);
            self.measure_anew();
        }
        if self.core.node.per_core[self.core.id].arriving.fetch_sub(1, Ordering::SeqCst) == 1 {
            self.run_jobs_after_arrivals();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::Core;
    use kvshard::keyspace::ClientId;

    /// Tries to move a connection that `prepare` has changed. Returns its stall if it is still on its core.
    fn after_move(prepare: impl FnOnce(&mut Core, ConnectionId)) -> Option<Stall> {
        let engine = &mut crate::simulation::node::lone_engine().0;
        let mut connection = Connection::new(ClientId(1), i32::MAX, 1, String::new(), String::new(), false, 0);
        connection.link.receiving = false;
        let index = engine.core.add_connection(connection);
        prepare(&mut engine.core, index);
        engine.core.begin_move(index, ShardId::FIRST);
        engine.move_connections();
        engine.core.connections.get(index).map(|connection| connection.stall)
    }

    #[test]
    fn a_full_core_gives_away_what_makes_the_loads_equal_and_keeps_a_connection() {
        assert_eq!(share_to_give(32, 100, 0), 16);
        assert_eq!(share_to_give(32, 100, 50), 8);
        assert_eq!(share_to_give(2, 100, 0), 1);
        assert_eq!(share_to_give(1, 100, 0), 0);
        assert_eq!(share_to_give(4, 100, 88), 0);
        assert_eq!(share_to_give(100_000, 100, 0), GIVEN_MAX);
    }

    /// On another core the position might never come, and the client would get no more replies.
    #[test]
    fn a_connection_that_waits_for_the_log_stays() {
        assert_eq!(after_move(|core, index| core.connections[index].link.held = Some((9, 0))), Some(Stall::None));
    }

    /// Another core would take it for queued, and never send its output.
    #[test]
    fn a_connection_that_is_queued_for_a_flush_moves_later() {
        assert_eq!(after_move(Core::want_flush), Some(Stall::Moving(ShardId::FIRST)));
    }
}
