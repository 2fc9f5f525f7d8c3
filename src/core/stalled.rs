//! Connections whose next command waits for a condition that triggers no notification, so the core polls it once a turn.

use super::Core;
use super::connection::{Connection, Stall};
use super::connections::Connections;
use crate::exchange::ConnectionId;
use std::collections::VecDeque;

/// What a connection's next command waits for.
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
    /// The end of a pause that only slows writers down. The client does not know of it, so its commands run even if it hangs up,
    /// and the node stops reading from it instead of buffering its input.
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
    /// In the order in which they stalled.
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

    /// Whether any connection waits for something that has to be polled soon.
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

    pub(crate) fn waits_for_turn(&self, index: ConnectionId) -> bool {
        self.waiting.contains(&(index, WaitsFor::NextTurn))
    }

    /// Resumes the connections for whose wait `is_over` returns true.
    pub(crate) fn end(&mut self, connections: &mut Connections, is_over: impl Fn(&Connection, WaitsFor) -> bool) {
        self.waiting.retain(|&(index, what)| {
            let connection = &mut connections[index];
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

impl Core {
    /// Stalls a connection until its wait is over.
    pub(crate) fn stall(&mut self, index: ConnectionId, what: WaitsFor) {
        self.stalled.add(index, &mut self.connections[index], what);
    }

    /// Ends a connection's stall. It goes on with its input later in this turn, or in the next.
    pub(crate) fn resume(&mut self, index: ConnectionId) {
        self.connections[index].stall = Stall::None;
        self.stalled.resume(index);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvshard::ShardId;
    use kvshard::keyspace::ClientId;

    #[test]
    fn connections_go_on_when_their_own_wait_is_over() {
        let mut stalled = Stalled::default();
        let mut connections = Connections::default();
        for what in [WaitsFor::PauseEnd, WaitsFor::NextTurn, WaitsFor::Retry, WaitsFor::NextTurn, WaitsFor::NextTurn] {
            let index = connections.insert(Connection::new(ClientId(1), -1, 1, String::new(), String::new(), false, 0));
            stalled.add(index, &mut connections[index], what);
        }
        let ids = [0, 1, 2, 3, 4].map(ConnectionId);
        connections[ids[3]].stall = Stall::Moving(ShardId(1));
        connections.remove(ids[4]);
        stalled.forget(ids[4]);
        assert!(stalled.waits_for_turn(ids[1]) && !stalled.waits_for_turn(ids[2]));
        stalled.end(&mut connections, |_, what| what == WaitsFor::NextTurn);
        assert_eq!(stalled.resumed, [ids[1]]);
        assert!(!stalled.has(WaitsFor::NextTurn) && stalled.has(WaitsFor::Retry));
        stalled.end(&mut connections, |_, _| true);
        assert_eq!(stalled.resumed, [ids[1], ids[0], ids[2]]);
        let stalls: Vec<_> = connections.iter().map(|(_, connection)| connection.stall).collect();
        assert_eq!(stalls, [Stall::None, Stall::None, Stall::None, Stall::Moving(ShardId(1))]);
    }
}
