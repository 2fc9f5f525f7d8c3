//! The connections of a core whose output waits until a place of the order is committed.
//!
//! A connection waits for one place at a time ([`Output::release`](crate::core::link::Output::release)). Entries of closed connections
//! are not removed: they are recognized by their generation.

use crate::core::connections::Connections;
use crate::exchange::ConnectionId;
use std::collections::VecDeque;

#[derive(Default)]
pub(crate) struct Holding {
    /// The awaited places in their order, each with the waiting connection and its generation.
    queue: VecDeque<(u64, ConnectionId, u32)>,
}

impl Holding {
    /// Releases the part of a connection's output that has waited for a place up to `committed`, and holds all further output
    /// until `place` is committed.
    #[inline]
    pub(crate) fn hold(&mut self, connections: &mut Connections, index: ConnectionId, committed: u64, place: Option<u64>) {
        let connection = &mut connections[index];
        if let Some(place) = connection.link.output.release(committed, place) {
            self.queue.push_back((place, index, connection.generation));
        }
    }

    /// Queues a flush for each connection that has waited for a place up to `committed`.
    pub(crate) fn release_committed(&mut self, connections: &mut Connections, committed: u64) {
        let count = self.queue.iter().take_while(|(place, ..)| *place <= committed).count();
        for (_, index, generation) in self.queue.drain(..count) {
            if connections.get(index).is_some_and(|connection| connection.generation == generation) {
                connections.want_flush(index);
            }
        }
    }

    /// Releases the output of the clients that have only read.
    pub(crate) fn release_readers(&mut self, connections: &mut Connections) {
        self.queue.retain(|&(_, index, generation)| {
            let Some(connection) = connections.get_mut(index).filter(|found| found.generation == generation) else {
                return false;
            };
            let has_written = connection.link.obligations.may_have_written();
            if !has_written {
                connection.link.output.end_hold();
                connections.want_flush(index);
            }
            has_written
        });
    }

    /// The earliest place for which a connection waits.
    #[inline]
    pub(crate) fn awaited(&self) -> Option<u64> {
        self.queue.front().map(|(place, ..)| *place)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing::connect;

    fn write(connections: &mut Connections, index: ConnectionId, reply: &[u8]) {
        connections[index].link.output.write(|out| out.extend_from_slice(reply));
    }

    #[test]
    fn later_output_does_not_delay_earlier_output() {
        let mut connections = Connections::default();
        let mut holding = Holding::default();
        let index = connect(&mut connections, 1);
        write(&mut connections, index, b"first");
        holding.hold(&mut connections, index, 0, Some(3));
        write(&mut connections, index, b"second");
        holding.hold(&mut connections, index, 2, Some(5));
        assert_eq!(connections[index].link.output.released(), 0);

        holding.release_committed(&mut connections, 3);
        holding.hold(&mut connections, index, 3, Some(6));
        assert_eq!(connections[index].link.output.released(), "first".len());
        assert_eq!(holding.awaited(), Some(6));
    }

    #[test]
    fn only_readers_are_released_early() {
        let mut connections = Connections::default();
        let mut holding = Holding::default();
        let [reader, writer] = [1, 2].map(|client| connect(&mut connections, client));
        connections[writer].link.obligations.note_writer();
        for index in [reader, writer] {
            write(&mut connections, index, b"reply");
            holding.hold(&mut connections, index, 0, Some(1));
        }
        holding.release_readers(&mut connections);
        assert_eq!([reader, writer].map(|index| connections[index].link.output.is_held()), [false, true]);
    }
}
