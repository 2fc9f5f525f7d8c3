//! What a core holds back until its log is durable up to some position: the output of connections, and answers to other cores.
//!
//! Only a prefix of a connection's output waits for a log position ([`Output::release`](crate::core::link::Output::release)). Output
//! appended later gets its own position when the prefix is released. So one (position, length) pair per connection is enough, and
//! output is sent in order.
//!
//! This module has no access to the log or the connection table. Entries of closed connections are not removed: the caller that
//! releases an entry recognizes them by their generation.

use crate::core::connection::Connection;
use crate::dispatch::mesh::message::Answer;
use crate::exchange::ConnectionId;
use kvshard::ShardId;
use std::collections::VecDeque;

/// An item that waits for a log position to become durable.
pub(crate) enum Held {
    Connection { index: ConnectionId, generation: u32 },
    Answer { to: ShardId, answer: Answer },
}

#[derive(Default)]
pub(crate) struct Holding {
    /// In the order of their positions.
    queue: VecDeque<(u64, Held)>,
}

impl Holding {
    fn hold(&mut self, position: u64, held: Held) {
        debug_assert!(self.queue.back().is_none_or(|(last, _)| *last <= position), "a log grows");
        self.queue.push_back((position, held));
    }

    /// Holds an answer to core `to`.
    pub(crate) fn hold_answer(&mut self, position: u64, to: ShardId, answer: Answer) {
        self.hold(position, Held::Answer { to, answer });
    }

    /// Holds all of a connection's output, which could not be sent yet anyway, and any output that follows a dropped reply.
    pub(crate) fn hold_output(&mut self, position: u64, index: ConnectionId, connection: &mut Connection) {
        if connection.link.output.hold_all(position) {
            self.hold(position, Held::Connection { index, generation: connection.generation });
        }
    }

    /// How many bytes of a connection's output may leave, now that the log is durable up to `durable`. The rest is held until it is durable up to
    /// `position`.
    pub(crate) fn sendable(
        &mut self,
        position: Option<u64>,
        durable: u64,
        index: ConnectionId,
        connection: &mut Connection,
    ) -> usize {
        let Some(sendable) = connection.link.output.release(durable, position) else { return 0 };
        if let Some(position) = position.filter(|_| connection.link.output.is_held()) {
            self.hold(position, Held::Connection { index, generation: connection.generation });
        }
        sendable
    }

    /// Pops the next item whose position is at most `durable`.
    pub(crate) fn next_durable(&mut self, durable: u64) -> Option<Held> {
        self.queue.front().filter(|(position, _)| *position <= durable)?;
        self.queue.pop_front().map(|(_, held)| held)
    }

    /// Removes and returns what must not wait for a failing disk: all answers, and the connections for which `only_reads` holds.
    pub(crate) fn take_unwritten(&mut self, only_reads: impl Fn(ConnectionId, u32) -> bool) -> Vec<Held> {
        let goes = |(_, held): &(u64, Held)| match held {
            Held::Connection { index, generation } => only_reads(*index, *generation),
            Held::Answer { .. } => true,
        };
        if !self.queue.iter().any(goes) {
            return Vec::new();
        }
        let (freed, rest) = self.queue.drain(..).partition::<VecDeque<_>, _>(goes);
        self.queue = rest;
        freed.into_iter().map(|(_, held)| held).collect()
    }

    pub(crate) fn is_at_rest(&self) -> bool {
        self.queue.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvshard::keyspace::ClientId;
    use proptest::prelude::*;

    const ID: ConnectionId = ConnectionId(3);

    /// A turn of a core that serves one connection.
    #[derive(Clone, Copy, Debug)]
    struct Turn {
        /// How many positions the durable mark advances. `None`: the disk fails, so later replies need not wait for it.
        synced: Option<u64>,
        /// Something is changed before the reply.
        changes: bool,
        replies: bool,
        /// The reply is dropped, as after CLIENT REPLY OFF.
        drops: bool,
        /// Earlier output is still being sent.
        is_sending: bool,
    }

    fn turn() -> impl Strategy<Value = Turn> {
        (proptest::option::weighted(0.8, 0u64..3), any::<[bool; 4]>())
            .prop_map(|(synced, [changes, replies, drops, is_sending])| Turn { synced, changes, replies, drops, is_sending })
    }

    proptest! {
        /// No reply is sent before the position of its turn is durable; in the end all replies are sent and no hold remains.
        #[test]
        fn replies_leave_when_what_they_show_is_durable(turns in proptest::collection::vec(turn(), 1..30)) {
            let mut connection = Connection::new(ClientId(1), -1, 7, String::new(), String::new(), false, 0);
            let mut holding = Holding::default();
            let mut awaited = VecDeque::new();
            let mut newest = 0u64;
            let mut durable = 0u64;
            let mut is_due = false;
            let end = Turn { synced: Some(u64::MAX), changes: false, replies: false, drops: false, is_sending: false };
            for Turn { synced, changes, replies, drops, is_sending } in turns.into_iter().chain([end]) {
                let refused_at = if synced.is_some() { 0 } else { newest };
                durable = newest.min(durable.saturating_add(synced.unwrap_or(0)));
                while let Some(held) = holding.next_durable(durable) {
                    is_due |= matches!(held, Held::Connection { index: ID, generation: 7 });
                    connection.link.output.end_empty_hold(durable);
                }
                newest += u64::from(changes);
                let position = (newest > durable.max(refused_at)).then_some(newest);
                if replies && drops {
                    connection.link.output.note_absent_reply();
                } else if replies {
                    connection.link.output.write(|buffer| buffer.push(b'.'));
                    awaited.push_back(position.unwrap_or(0));
                }
                is_due |= replies;
                if is_sending || connection.link.output.buffered().is_empty() {
                    position.into_iter().for_each(|position| holding.hold_output(position, ID, &mut connection));
                    connection.link.output.forget_absent_reply();
                } else if std::mem::take(&mut is_due) {
                    let sendable = holding.sendable(position, durable, ID, &mut connection);
                    connection.link.output.mark_unsent(); connection.link.output.take_front(sendable);
                    prop_assert!(awaited.drain(..sendable).all(|position| position <= durable));
                }
            }
            prop_assert!(connection.link.output.buffered().is_empty() && !connection.link.output.is_held() && holding.is_at_rest());
        }
    }

    #[test]
    fn a_reply_behind_another_core_s_waits_for_the_log() {
        let mut connection = Connection::new(ClientId(1), -1, 7, String::new(), String::new(), false, 0);
        let mut holding = Holding::default();
        let place = connection.link.output.reorder.await_reply();
        connection.link.output.reorder.held().extend_from_slice(b"own");
        connection.link.output.reorder.held_reply(0);
        holding.hold_output(5, ID, &mut connection);
        connection.link.output.fill(place, b"other");
        assert_eq!([4, 5].map(|durable| holding.sendable(None, durable, ID, &mut connection)), [0, 8]);
    }

    #[test]
    fn a_dropped_reply_is_waited_for_although_earlier_ones_leave_in_its_turn() {
        let mut connection = Connection::new(ClientId(1), -1, 7, String::new(), String::new(), false, 0);
        let mut holding = Holding::default();
        connection.link.output.set_buffer(b"earlier".to_vec());
        assert_eq!(holding.sendable(Some(4), 3, ID, &mut connection), 0);
        connection.link.output.note_absent_reply();
        assert_eq!(holding.sendable(Some(5), 4, ID, &mut connection), 7);
        connection.link.output.take_buffer();
        connection.link.output.set_buffer(b"later".to_vec());
        assert_eq!([4, 5].map(|durable| holding.sendable(None, durable, ID, &mut connection)), [0, 5]);
    }

    #[test]
    fn what_follows_a_dropped_reply_waits_for_it() {
        let mut connection = Connection::new(ClientId(1), -1, 7, String::new(), String::new(), false, 0);
        let mut holding = Holding::default();
        holding.hold_output(2, ID, &mut connection);
        assert!(holding.is_at_rest(), "there is nothing to wait");
        connection.link.output.note_absent_reply();
        holding.hold_output(2, ID, &mut connection);
        connection.link.output.write(|buffer| buffer.push(b'.'));
        assert_eq!(holding.sendable(None, 1, ID, &mut connection), 0);
        assert!(matches!(holding.next_durable(2), Some(Held::Connection { index: ID, generation: 7 })));
        assert_eq!(holding.sendable(None, 2, ID, &mut connection), 1);
    }

    #[test]
    fn what_follows_the_dropped_reply_of_a_parked_command_waits_for_it() {
        let mut connection = Connection::new(ClientId(1), -1, 7, String::new(), String::new(), false, 0);
        let mut holding = Holding::default();
        let place = connection.link.output.reorder.await_reply();
        connection.link.output.reorder.discard(place);
        assert!(!connection.link.output.take_reply(place, b"+OK"));
        holding.hold_output(2, ID, &mut connection);
        connection.link.output.write(|buffer| buffer.push(b'.'));
        assert_eq!([1, 2].map(|durable| holding.sendable(None, durable, ID, &mut connection)), [0, 1]);
    }

    #[test]
    fn answers_leave_in_the_order_of_the_log() {
        let mut holding = Holding::default();
        for (position, to) in [(2, 0), (2, 1), (5, 2)] {
            holding.hold_answer(position, ShardId(to), Answer::Replies(Box::default()));
        }
        let mut let_go = |durable| {
            let held = std::iter::from_fn(|| holding.next_durable(durable));
            held.map(|held| if let Held::Answer { to, .. } = held { to.0 } else { u16::MAX }).collect::<Vec<_>>()
        };
        assert_eq!([1, 2, 4, 5].map(&mut let_go), [vec![], vec![0, 1], vec![], vec![2]]);
    }

    #[test]
    fn only_writers_wait_for_a_disk_that_refuses() {
        let mut holding = Holding::default();
        holding.hold(2, Held::Connection { index: ID, generation: 7 });
        holding.hold_answer(2, ShardId(1), Answer::Replies(Box::default()));
        assert!(matches!(holding.take_unwritten(|_, _| false)[..], [Held::Answer { to: ShardId(1), .. }]));
        assert!(holding.take_unwritten(|_, _| false).is_empty() && holding.next_durable(1).is_none());
        assert!(matches!(holding.next_durable(2), Some(Held::Connection { index: ID, .. })));
    }
}
