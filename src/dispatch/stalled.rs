//! Connections whose next command waits for something that nobody tells a core: it looks once a turn.

use super::Engine;
use crate::core::connection::{Connection, Stall};
use slab::Slab;

/// What a connection's next command waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WaitsFor {
    /// Queues to other cores are to drain, replies of other cores are to come, or other cores are to evict keys.
    Room,
    /// All of the connection's earlier commands are to be answered.
    Replies,
    /// The connection has had much of the core's time, or of its memory.
    NextTurn,
    /// CLIENT PAUSE, and what else holds commands back for a while.
    PauseEnd,
}

impl WaitsFor {
    fn stall(self) -> Stall {
        match self {
            WaitsFor::Room | WaitsFor::Replies | WaitsFor::NextTurn => Stall::BackPressure,
            WaitsFor::PauseEnd => Stall::Paused,
        }
    }
}

/// The places of these connections, in the order in which they began to wait.
#[derive(Default)]
pub struct Stalled(Vec<(usize, WaitsFor)>);

impl Stalled {
    pub fn add(&mut self, index: usize, connection: &mut Connection, what: WaitsFor) {
        connection.stall = what.stall();
        self.0.push((index, what));
    }

    /// The connection is not on this core any more.
    pub fn forget(&mut self, index: usize) {
        self.0.retain(|(other, _)| *other != index);
    }

    /// Whether any connection waits for this.
    pub fn has(&self, what: WaitsFor) -> bool {
        self.0.iter().any(|(_, other)| *other == what)
    }

    pub fn waits_for_turn(&self, index: usize) -> bool {
        self.0.contains(&(index, WaitsFor::NextTurn))
    }

    /// Ends the waits of which `is_over` says so. Returns the connections that may go on.
    fn end(&mut self, connections: &mut Slab<Connection>, is_over: impl Fn(&Connection, WaitsFor) -> bool) -> Vec<usize> {
        let mut resumed = Vec::new();
        self.0.retain(|&(index, what)| {
            let connection = &mut connections[index];
            let is_over = is_over(connection, what);
            // Something else may stall the connection by now, such as its way to another core.
            if is_over && connection.stall == what.stall() {
                connection.stall = Stall::None;
                resumed.push(index);
            }
            !is_over
        });
        resumed
    }
}

impl Engine {
    /// Lets connections go on that have waited long enough.
    pub(super) fn resume_stalled(&mut self) {
        if self.stalled.0.is_empty() {
            return;
        }
        let (is_paused, is_congested) = (self.special.is_still(), self.mesh.has_backlog());
        let resumed = self.stalled.end(&mut self.core.connections, |connection, what| match what {
            WaitsFor::Room => !is_congested && !connection.link.awaits_enough(),
            WaitsFor::Replies => connection.link.reorder.is_empty(),
            WaitsFor::NextTurn => true,
            WaitsFor::PauseEnd => !is_paused,
        });
        self.core.to_resume.extend(resumed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvshard::keyspace::ClientId;

    #[test]
    fn connections_go_on_when_their_own_wait_is_over() {
        let (mut stalled, mut connections) = (Stalled::default(), Slab::new());
        for what in [WaitsFor::PauseEnd, WaitsFor::NextTurn, WaitsFor::Room, WaitsFor::NextTurn, WaitsFor::NextTurn] {
            let index = connections.insert(Connection::new(ClientId(1), -1, 1, String::new(), String::new(), false, 0));
            stalled.add(index, &mut connections[index], what);
        }
        connections[3].stall = Stall::Moving(1);
        connections.remove(4);
        stalled.forget(4);
        assert!(stalled.waits_for_turn(1) && !stalled.waits_for_turn(2));
        assert_eq!(stalled.end(&mut connections, |_, what| what == WaitsFor::NextTurn), [1]);
        assert!(!stalled.has(WaitsFor::NextTurn) && stalled.has(WaitsFor::Room));
        assert_eq!(stalled.end(&mut connections, |_, _| true), [0, 2]);
        let stalls: Vec<_> = connections.iter().map(|(_, connection)| connection.stall).collect();
        assert_eq!(stalls, [Stall::None, Stall::None, Stall::None, Stall::Moving(1)]);
    }
}
