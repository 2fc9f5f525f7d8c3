//! Holds messages back until the changes behind them are on disk, under `appendfsync always`.
//!
//! Messages to subscribers and the replication stream are passed on at once, so that they keep the order of the changes. Each
//! carries an [`Until`]; the receiver (the subscribers' core, or the executor for replicas) stops at the first message whose
//! change is not on disk. The core that made the change keeps the matching [`Undurable`], and drops it once its log is durable up
//! to that change. Dropping an `Undurable` for any reason releases the messages.

use super::Core;
use crate::exchange::ConnectionId;
use crate::exchange::durability::{Undurable, Until};
use kvconfig::values::AppendFsync;
use std::collections::VecDeque;

/// Positions of a core's log that are waited for elsewhere, in their order.
#[derive(Default)]
pub(crate) struct AwaitedElsewhere(VecDeque<(u64, Undurable)>);

impl AwaitedElsewhere {
    fn position(&mut self, position: u64) -> Until {
        if self.0.back().is_none_or(|(last, _)| *last < position) {
            self.0.push_back((position, Undurable::default()));
        }
        self.0.back().map(|(_, undurable)| undurable.until()).unwrap_or_default()
    }

    /// Releases the positions up to `durable`, which are on disk. True if any of them was awaited.
    pub(crate) fn reached(&mut self, durable: u64) -> bool {
        let reached = self.0.partition_point(|(position, _)| *position <= durable);
        self.0.drain(..reached).count() > 0
    }
}

/// Puts something into the output of subscribers or monitors.
pub(super) type Message = Box<dyn FnOnce(&mut Core) + Send>;

/// Held messages for a core's subscribers and monitors. The first waits for the disk, and the others queue behind it.
#[derive(Default)]
pub(crate) struct LaterMessages {
    queue: VecDeque<(Until, Message)>,
    /// Number of held messages that have been delivered, and so the sequence number of the next one.
    shown: u64,
}

/// A subscribed or monitoring connection. It gets none of the messages that were already held when it began to listen.
#[derive(Clone, Copy)]
pub(crate) struct Recipient {
    pub connection: ConnectionId,
    /// Sequence number of its first message.
    first: u64,
}

impl LaterMessages {
    /// A recipient of all messages from now on.
    pub(crate) fn new_recipient(&self, connection: ConnectionId) -> Recipient {
        Recipient { connection, first: self.shown + self.queue.len() as u64 }
    }

    /// Whether the message that is being delivered is for `recipient`.
    pub(crate) fn is_for(&self, recipient: Recipient) -> bool {
        recipient.first <= self.shown
    }
}

impl Core {
    /// Gives this core's subscribers or monitors a message, as soon as `until` is over and all messages before it are out.
    pub(crate) fn show(&mut self, until: &Until, message: impl FnOnce(&mut Core) + Send + 'static) {
        if self.shows_now(until) {
            return message(self);
        }
        self.later_messages.queue.push_back((until.clone(), Box::new(message)));
        self.show_later_messages();
    }

    pub(crate) fn show_later_messages(&mut self) {
        while self.later_messages.queue.front().is_some_and(|(until, _)| self.may_show(until)) {
            self.later_messages.queue.pop_front().into_iter().for_each(|(_, message)| message(self));
            self.later_messages.shown += 1;
        }
    }

    /// Whether a subscriber may still have held messages, which must be delivered before its subscription ends. Only those count
    /// that were held at the first call: under load the queue never becomes empty.
    pub(crate) fn owes_messages(&mut self, index: ConnectionId) -> bool {
        let LaterMessages { queue, shown } = &self.later_messages;
        let client = &mut self.connections[index].client;
        let owed = client.owed_messages.take().unwrap_or(shown + queue.len() as u64);
        client.owed_messages = Some(owed).filter(|owed| owed > shown && client.is_subscribed());
        client.owed_messages.is_some()
    }

    /// Whether a message can be delivered now, without waiting for the disk or for earlier messages.
    pub(crate) fn shows_now(&self, until: &Until) -> bool {
        self.later_messages.queue.is_empty() && self.may_show(until)
    }

    /// Messages need not wait for this core's own log, as connection output waits for it anyway. While disk writes fail,
    /// subscribers are told of the changes that clients can already read.
    fn may_show(&self, until: &Until) -> bool {
        until.is_over() || until.core == Some(self.id) || self.node.persistence.aof_error().is_some()
    }

    /// Releases the positions of this core's log up to `durable`. True if any of them was awaited elsewhere.
    pub(crate) fn reach_awaited(&mut self, durable: u64) -> bool {
        self.awaited_elsewhere.reached(durable)
    }

    /// Keeps a token until this core's changes so far are on disk. False: they are, and it is dropped.
    pub(crate) fn keep_until_durable(&mut self, token: Undurable) -> bool {
        self.hold_position().map(|position| self.awaited_elsewhere.0.push_back((position, token))).is_some()
    }

    /// Prepares the log for `appendfsync` changing to `policy`.
    pub(super) fn prepare_policy(&mut self, policy: AppendFsync) {
        if policy == AppendFsync::Always && self.config.appendfsync != policy {
            self.seal();
            self.log.begin_always();
        }
    }

    /// When messages about this core's changes so far may be delivered.
    pub(crate) fn until_durable(&mut self) -> Until {
        if self.config.appendfsync != AppendFsync::Always || !self.log.is_on() {
            return Until::default();
        }
        self.seal();
        let until = self.log.hold_position().map(|position| self.awaited_elsewhere.position(position));
        until.unwrap_or_default().of_core(self.id)
    }

    /// Whether other threads wait for a position of this core's log.
    pub(crate) fn is_awaited(&self) -> bool {
        !self.awaited_elsewhere.0.is_empty()
    }

    /// The end of this core's log, for another core's to depend on. `None`: it is durable.
    pub(crate) fn position_for_dependent(&mut self) -> Option<Until> {
        let end = self.log.pending_end()?;
        self.log.note_dependent();
        Some(self.awaited_elsewhere.position(end).of_core(self.id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::connection::Connection;
    use crate::core::pubsub::Kind;
    use crate::simulation::node::lone_engine;
    use kvshard::keyspace::ClientId;

    fn connect(core: &mut Core, id: u64) -> ConnectionId {
        core.connections.add(Connection::new(ClientId(id), -1, 1, String::new(), String::new(), false, 0))
    }

    /// Has one client `listen` before a message is held and one after, and checks that only the first gets it.
    fn check_late_recipient(listen: impl Fn(&mut Core, ConnectionId), send: impl Fn(&mut Core, &Until)) {
        let core = &mut lone_engine().0.host.core;
        let [early, late] = [1, 2].map(|id| connect(core, id));
        let output = |core: &Core| [early, late].map(|index| core.connections[index].link.output.pending());
        let [first, second] = [(); 2].map(|()| Undurable::default());
        listen(core, early);
        send(core, &first.until());
        listen(core, late);
        send(core, &second.until());
        drop(first);
        core.show_later_messages();
        let [length, to_late] = output(core);
        assert!(length > 0 && to_late == 0, "{length} and {to_late} bytes");
        drop(second);
        core.show_later_messages();
        send(core, &Until::default());
        assert_eq!(output(core), [3 * length, 2 * length]);
    }

    #[test]
    fn a_held_message_is_not_for_later_subscribers() {
        for kind in [Kind::Channel, Kind::Pattern, Kind::ShardChannel] {
            check_late_recipient(
                |core, index| core.subscribe(kind, b"news", index),
                |core, until| _ = core.publish(until, kind == Kind::ShardChannel, b"news", b"text"),
            );
        }
    }

    #[test]
    fn a_held_line_is_not_for_later_monitors() {
        check_late_recipient(
            |core, index| core.set_monitor(index, true),
            |core, until| core.show(until, |core| core.tell_monitors(b"+line\r\n")),
        );
    }

    #[test]
    fn a_subscriber_that_leaves_waits_for_no_later_message() {
        let core = &mut lone_engine().0.host.core;
        let index = connect(core, 1);
        core.subscribe(Kind::Channel, b"news", index);
        let [earlier, later] = [(); 2].map(|()| Undurable::default());
        core.show(&earlier.until(), |_| {});
        assert!(core.owes_messages(index));
        core.show(&later.until(), |_| {});
        assert!(core.owes_messages(index));
        drop(earlier);
        core.show_later_messages();
        assert!(!core.owes_messages(index));
    }

    #[test]
    fn a_position_holds_until_it_is_reached_or_forgotten() {
        let mut awaited = AwaitedElsewhere::default();
        let [first, same, second] = [3, 3, 5].map(|position| awaited.position(position));
        assert!(!awaited.reached(2) && !first.is_over() && !second.is_over());
        assert!(awaited.reached(4) && first.is_over() && same.is_over() && !second.is_over());
        assert!(!awaited.reached(4));
        drop(awaited);
        assert!(second.is_over() && Until::default().is_over());
    }
}
