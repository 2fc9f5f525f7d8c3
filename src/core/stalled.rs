//! Connections whose next command waits for a condition that triggers no notification, so the core polls it once a turn.

use super::connection::{Connection, Stall};
use crate::exchange::ConnectionId;
use slab::Slab;
use std::collections::VecDeque;

/// The condition for which a connection's next command waits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum WaitsFor {
    /// Other cores must evict keys, or another condition that only retrying the command reveals must end, such as a handover to
    /// another node.
    Retry,
    /// Other cores must answer some of the commands that this connection, or this core, has sent them.
    Credit,
    /// All of the connection's earlier commands must be answered first.
    Replies,
    /// The connection has used its share of time or output for this turn.
    NextTurn,
    /// The client must read its replies, as the clients' memory is scarce.
    Reading,
    /// The shards must be merged or split first.
    DrainEnd,
    /// The end of CLIENT PAUSE or another temporary pause.
    PauseEnd,
    /// The end of a pause that only slows writers down. The client does not know of the pause, so its commands run even if it
    /// hangs up, and the node stops reading from the client instead of buffering its input.
    ThrottleEnd,
}

impl WaitsFor {
    fn stall(self) -> Stall {
        match self {
            WaitsFor::Retry
            | WaitsFor::Credit
            | WaitsFor::Replies
            | WaitsFor::Reading
            | WaitsFor::DrainEnd
            | WaitsFor::NextTurn
            | WaitsFor::ThrottleEnd => Stall::BackPressure,
            WaitsFor::PauseEnd => Stall::Paused,
        }
    }
}

#[derive(Default)]
pub(crate) struct Stalled {
    /// The stalled connections, in the order in which they stalled.
    waiting: Vec<(ConnectionId, WaitsFor)>,
    /// Connections whose stall has ended, whatever its cause, and whose input has not been looked at since.
    resumed: VecDeque<ConnectionId>,
}

impl Stalled {
    pub(crate) fn add(&mut self, index: ConnectionId, connection: &mut Connection, what: WaitsFor) {
        connection.stall = what.stall();
        self.waiting.push((index, what));
    }

    /// Lets a connection go on with its input later in this turn, or in the next.
    pub(crate) fn resume(&mut self, index: ConnectionId) {
        self.resumed.push_back(index);
    }

    pub(crate) fn has_resumed(&self) -> bool {
        !self.resumed.is_empty()
    }

    /// How many connections may go on.
    pub(crate) fn resumed(&self) -> usize {
        self.resumed.len()
    }

    pub(crate) fn next_resumed(&mut self) -> Option<ConnectionId> {
        self.resumed.pop_front()
    }

    /// Removes a connection that has closed or moved to another core.
    pub(crate) fn forget(&mut self, index: ConnectionId) {
        self.waiting.retain(|(other, _)| *other != index);
    }

    /// Whether any connection waits for this.
    pub(crate) fn has(&self, what: WaitsFor) -> bool {
        self.waiting.iter().any(|(_, other)| *other == what)
    }

    /// Whether any connection waits for a condition that has to be polled soon.
    pub(crate) fn has_polling(&self) -> bool {
        self.waiting.iter().any(|(_, what)| {
            matches!(what, WaitsFor::Retry | WaitsFor::Credit | WaitsFor::Replies | WaitsFor::Reading | WaitsFor::DrainEnd)
        })
    }

    /// Whether any connection waits for the end of a pause of either kind.
    pub(crate) fn has_paused(&self) -> bool {
        self.has(WaitsFor::PauseEnd) || self.has(WaitsFor::ThrottleEnd)
    }

    /// Whether connection `index` waits for [`WaitsFor::ThrottleEnd`].
    pub(crate) fn is_throttled(&self, index: ConnectionId) -> bool {
        self.waiting.contains(&(index, WaitsFor::ThrottleEnd))
    }

    /// Whether connection `index` is about to try its command again.
    pub(crate) fn polls(&self, index: ConnectionId) -> bool {
        self.waiting.contains(&(index, WaitsFor::Retry)) || self.waits_for_turn(index) || self.resumed.contains(&index)
    }

    pub(crate) fn waits_for_turn(&self, index: ConnectionId) -> bool {
        self.waiting.contains(&(index, WaitsFor::NextTurn))
    }

    /// Resumes the connections for whose wait `is_over` returns true.
    pub(super) fn end(&mut self, connections: &mut Slab<Connection>, is_over: impl Fn(&Connection, WaitsFor) -> bool) {
        self.waiting.retain(|&(index, what)| {
            let connection = &mut connections[index.0 as usize];
            let is_over = is_over(connection, what);
            // The connection may be stalled for another reason by now, such as a move to another core.
            if is_over && connection.stall == what.stall() {
                connection.stall = Stall::None;
                self.resumed.push_back(index);
            }
            !is_over
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::connections::Connections;
    use crate::observe::clock::SteadyMs;
    use kvshard::ShardId;
    use kvshard::keyspace::ClientId;

    #[test]
    fn connections_go_on_when_their_own_wait_is_over() {
        let mut connections = Connections::default();
        for what in [WaitsFor::PauseEnd, WaitsFor::NextTurn, WaitsFor::Retry, WaitsFor::NextTurn, WaitsFor::NextTurn] {
            let index = connections.add(Connection::new(ClientId(1), -1, 1, String::new(), String::new(), false, SteadyMs(0)));
            connections.stall(index, what);
        }
        let ids = [0, 1, 2, 3, 4].map(ConnectionId);
        connections[ids[3]].stall = Stall::Moving(ShardId(1));
        connections.remove(ids[4]);
        connections.stalled.forget(ids[4]);
        assert!(connections.stalled.waits_for_turn(ids[1]) && !connections.stalled.waits_for_turn(ids[2]));
        connections.end_stalls(|_, what| what == WaitsFor::NextTurn);
        assert_eq!(connections.stalled.resumed, [ids[1]]);
        assert!(!connections.stalled.has(WaitsFor::NextTurn) && connections.stalled.has(WaitsFor::Retry));
        connections.end_stalls(|_, _| true);
        assert_eq!(connections.stalled.resumed, [ids[1], ids[0], ids[2]]);
        let stalls: Vec<_> = connections.iter().map(|(_, connection)| connection.stall).collect();
        assert_eq!(stalls, [Stall::None, Stall::None, Stall::None, Stall::Moving(ShardId(1))]);
    }
}
