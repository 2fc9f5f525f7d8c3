//! Which core serves which connections.
//!
//! One core serves a few connections best: the next request is ready when it has answered the last, whereas two cores would each
//! sleep and be woken for every request. So cores are filled one after the other, and an overloaded core hands half of its busy
//! connections to a lightly loaded one.
//!
//! A connection moves only while it has nothing in flight and no gathering (a query to several cores) is running: each core
//! reports its own connections, so one that moved meanwhile would be missed or counted twice.

use crate::core::connection::{Connection, Stall};
use crate::core::io_queue::Io;
use crate::dispatch::Engine;
use crate::dispatch::mesh::message::Request;
use crate::exchange::ConnectionId;
use crate::observe::clock::thread_cpu_nanos;
use kvshard::ShardId;
use std::sync::atomic::Ordering;

/// Load in percent from which a core gives connections away, and (`TAKES_PERCENT`) below which it accepts them.
pub const FULL_PERCENT: u64 = 90;
const TAKES_PERCENT: u64 = 50;
/// Minimum interval over which load is measured.
const MEASURED_NANOS: u64 = 50_000_000;
/// Maximum number of connections given away at once.
const GIVEN_MAX: usize = 256;

/// A core's load measurements since `began`.
#[derive(Default)]
pub struct Load {
    began: u64,
    cpu_at_begin: u64,
    /// Time that the core has slept, nanoseconds.
    pub slept: u64,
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

    /// Publishes this core's load, and gives connections away if it is too high.
    pub fn balance(&mut self) {
        let now = self.clock.nanos();
        let passed = now - self.background.load.began;
        if self.core.node.cores == 1 || passed < MEASURED_NANOS {
            return;
        }
        let cpu = thread_cpu_nanos();
        // Load is CPU time over CPU time plus sleep: time during which other threads had the CPU does not count.
        let worked = cpu - self.background.load.cpu_at_begin;
        let percent = worked * 100 / (worked + self.background.load.slept).max(1);
        self.background.load = Load { began: now, cpu_at_begin: cpu, slept: 0 };
        self.core.node.per_core[self.core.id].load_percent.store(percent, Ordering::Relaxed);
        if percent >= FULL_PERCENT {
            self.give_connections_away(passed);
        }
    }

    /// Gives half of the busy connections to the core with the least to do.
    #[cold]
    fn give_connections_away(&mut self, passed_nanos: u64) {
        let others = self.core.node.each_core().filter(|&(core, _)| core != self.core.id);
        let loads = others.map(|(core, figures)| (figures.load_percent.load(Ordering::Relaxed), core));
        let Some((_, to)) = loads.min().filter(|&(load, _)| load < TAKES_PERCENT) else { return };
        let busy_since = self.core.now - (passed_nanos / 1_000_000) as i64;
        let may_stall = |index, stall| stall == Stall::None || self.stalled.waits_for_turn(index);
        let connections =
            self.core.connections.iter().filter(|(_, connection)| connection.link.last_interaction_ms >= busy_since);
        let busy = connections.filter(|&(index, connection)| connection.may_move() && may_stall(index, connection.stall));
        // The first connection stays, so a core never gives away its only busy connection.
        let given: Vec<_> = busy.skip(1).step_by(2).take(GIVEN_MAX).map(|(index, _)| index).collect();
        given.into_iter().for_each(|index| self.core.begin_move(index, to));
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

    /// Takes over a connection from another core; `None` if the move was cancelled.
    pub fn arrive(&mut self, connection: Option<Box<Connection>>) {
        if let Some(mut connection) = connection {
            self.next_generation = self.next_generation.wrapping_add(1);
            (connection.generation, connection.link.active_in) = (self.next_generation, 0);
            let index = self.core.add_connection(*connection);
            self.stay(index);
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
