//! Delivers messages to a core's subscribers and monitors: in their order, and not before the changes that caused them have a
//! [place](crate::exchange::order).

use super::channels::may_get_events;
use super::client::Special;
use super::connections::Connections;
use super::pubsub::{self, Kind, PubSub};
use super::view::CoreView;
use crate::exchange::ConnectionId;
use crate::exchange::durability::Until;
use kvshard::Reply;
use kvshard::event::Event;
use kvshard::settings::NotifyFlags;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;

#[derive(Default)]
pub(crate) struct Subscribers {
    pubsub: PubSub,
    events: EventOrder,
    /// Connections with MONITOR.
    monitors: Vec<Recipient>,
    /// Messages for this core's subscribers and monitors that wait for durability.
    later_messages: LaterMessages,
}

pub(crate) enum Message {
    Published {
        shard: bool,
        channel: Box<[u8]>,
        message: Box<[u8]>,
    },
    /// `number`: see [`EventOrder`].
    Events {
        number: u64,
        events: Arc<Vec<Event>>,
        notify: NotifyFlags,
    },
    MonitorLine(Arc<Vec<u8>>),
    /// Ends the subscriptions to shard channels that the node has lost.
    SlotsChanged,
}

/// Held messages for a core's subscribers and monitors. The first waits for the disk, and the others queue behind it.
#[derive(Default)]
struct LaterMessages {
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
    fn new_recipient(&self, connection: ConnectionId) -> Recipient {
        Recipient { connection, first: self.shown + self.queue.len() as u64 }
    }

    /// Whether the message that is being delivered is for `recipient`.
    fn is_for(&self, recipient: Recipient) -> bool {
        recipient.first <= self.shown
    }
}

/// Keyspace events on their way to this core's subscribers.
///
/// A key's events come from the core that owns it and from cores that run transactions on it, and messages from different cores can
/// overtake each other. So the publishing core numbers the events for each receiving core before it releases the key, and they
/// are delivered in that order.
#[derive(Default)]
struct EventOrder {
    next: u64,
    /// Events with lower numbers are dropped: they precede a period without subscribers, whose events were not sent to this core.
    first_heard: u64,
    /// Events that arrived out of order, by number.
    early: BTreeMap<u64, (Until, Message)>,
}

impl Subscribers {
    pub(crate) fn pubsub(&self) -> &PubSub {
        &self.pubsub
    }

    /// Delivers a published message to this core's subscribers; returns their number.
    fn deliver(&self, view: &CoreView, connections: &mut Connections, shard: bool, channel: &[u8], message: &[u8]) -> usize {
        let mut receivers = self.pubsub.receivers(shard, channel);
        receivers.retain(|(recipient, _)| self.later_messages.is_for(*recipient));
        for (Recipient { connection: index, .. }, pattern) in &receivers {
            let resp3 = connections[*index].client.session.resp3;
            connections
                .push_message(view, *index, |out| pubsub::write_message(out, resp3, shard, pattern.as_deref(), channel, message));
        }
        receivers.len()
    }

    /// Like `deliver`, but holds the message back until `until` is over.
    pub(crate) fn publish(
        &mut self,
        view: &CoreView,
        connections: &mut Connections,
        until: &Until,
        shard: bool,
        channel: &[u8],
        message: &[u8],
    ) -> usize {
        if self.shows_now(view, until) {
            return self.deliver(view, connections, shard, channel, message);
        }
        if shard && view.is_foreign_channel(channel) {
            // The subscriptions will have ended when its turn comes.
            return 0;
        }
        let receivers = self.pubsub.receivers(shard, channel).len();
        self.show(view, connections, until, Message::Published { shard, channel: channel.into(), message: message.into() });
        receivers
    }

    /// Turns MONITOR on or off for a connection. The caller increments `node.clients.monitors` before turning it on; turning it off
    /// decrements it here.
    pub(crate) fn set_monitor(&mut self, view: &CoreView, connections: &mut Connections, index: ConnectionId, on: bool) {
        let special = &mut connections[index].client.special;
        if special.has(Special::MONITOR) == on {
            return;
        }
        special.set(Special::MONITOR, on);
        if on {
            self.monitors.push(self.later_messages.new_recipient(index));
        } else {
            self.monitors.retain(|other| other.connection != index);
            view.node().clients.monitors.remove(1);
        }
    }

    /// Sends a line to this core's connections with MONITOR.
    fn tell_monitors(&self, connections: &mut Connections, line: &[u8]) {
        for &monitor in &self.monitors {
            if self.later_messages.is_for(monitor) {
                connections.push_to(monitor.connection, |out| out.extend_from_slice(line));
            }
        }
    }

    /// Gives this core's subscribers or monitors a message, as soon as `until` is over and all earlier messages are delivered.
    pub(crate) fn show(&mut self, view: &CoreView, connections: &mut Connections, until: &Until, message: Message) {
        if self.shows_now(view, until) {
            return self.send(view, connections, message);
        }
        self.later_messages.queue.push_back((until.clone(), message));
        self.show_later_messages(view, connections);
    }

    pub(crate) fn show_later_messages(&mut self, view: &CoreView, connections: &mut Connections) {
        while let Some((_, message)) = self.later_messages.queue.pop_front_if(|(until, _)| may_show(view, until)) {
            self.send(view, connections, message);
            self.later_messages.shown += 1;
        }
    }

    /// Whether a subscriber may still have held messages, which must be delivered before its subscription ends. Only the messages
    /// that were held at the first call count: under load the queue never becomes empty.
    pub(crate) fn owes_messages(&self, connections: &mut Connections, index: ConnectionId) -> bool {
        let LaterMessages { queue, shown } = &self.later_messages;
        let client = &mut connections[index].client;
        let owed = client.owed_messages.take().unwrap_or(shown + queue.len() as u64);
        client.owed_messages = Some(owed).filter(|owed| owed > shown && client.is_subscribed());
        client.owed_messages.is_some()
    }

    /// Whether a message can be delivered now, without waiting for the disk or for earlier messages.
    fn shows_now(&self, view: &CoreView, until: &Until) -> bool {
        self.later_messages.queue.is_empty() && may_show(view, until)
    }

    /// Subscribes a connection of this core, and updates the shared subscription count that other cores read.
    pub(crate) fn subscribe(
        &mut self,
        view: &CoreView,
        connections: &mut Connections,
        kind: Kind,
        name: &[u8],
        index: ConnectionId,
    ) {
        let connection = &mut connections[index];
        if connection.client.subscriptions.get_or_insert_default().insert(kind, name) {
            if !self.pubsub.has(kind, name) {
                view.node().channels.add(view.id(), kind, name);
            }
            self.pubsub.subscribe(kind, name, self.later_messages.new_recipient(index));
            let figures = view.own_state();
            figures.subscriptions.fetch_add(1, Ordering::SeqCst);
            if may_get_events(kind, name) && figures.event_subscriptions.fetch_add(1, Ordering::SeqCst) == 0 {
                self.events.first_heard = figures.events_sent.load(Ordering::SeqCst);
            }
        }
        connection.client.note_subscriptions();
    }

    pub(crate) fn unsubscribe(
        &mut self,
        view: &CoreView,
        connections: &mut Connections,
        kind: Kind,
        name: &[u8],
        index: ConnectionId,
    ) {
        let connection = &mut connections[index];
        let Some(subscriptions) = &mut connection.client.subscriptions else { return };
        if subscriptions.remove(kind, name) {
            self.pubsub.unsubscribe(kind, name, index);
            if !self.pubsub.has(kind, name) {
                view.node().channels.remove(view.id(), kind, name);
            }
            view.own_state().subscriptions.fetch_sub(1, Ordering::SeqCst);
            view.own_state().event_subscriptions.fetch_sub(usize::from(may_get_events(kind, name)), Ordering::SeqCst);
        }
        connection.client.note_subscriptions();
    }

    /// Ends all subscriptions of a connection, without sending confirmations.
    pub(crate) fn unsubscribe_all(&mut self, view: &CoreView, connections: &mut Connections, index: ConnectionId) {
        for kind in [Kind::Channel, Kind::Pattern, Kind::ShardChannel] {
            let names = connections[index].client.subscriptions.as_ref().map(|subscriptions| subscriptions.names(kind));
            for name in names.into_iter().flatten() {
                self.unsubscribe(view, connections, kind, &name, index);
            }
        }
    }

    /// Ends subscriptions to shard channels that another node of the cluster has now, and tells the subscribers.
    fn leave_channels(&mut self, view: &CoreView, connections: &mut Connections) {
        let mut channels = self.pubsub.channels(true, None);
        channels.retain(|channel| view.is_foreign_channel(channel));
        channels.sort_unstable();
        for channel in channels {
            for (Recipient { connection: index, .. }, _) in self.pubsub.receivers(true, &channel) {
                self.unsubscribe(view, connections, Kind::ShardChannel, &channel, index);
                let client = &connections[index].client;
                let left = client.subscriptions.as_ref().map_or(0, |subscriptions| subscriptions.count(Kind::ShardChannel));
                let resp3 = client.session.resp3;
                connections.push_to(index, |out| {
                    let mut reply = Reply::new(out, resp3);
                    reply.push(3);
                    reply.bulk(Kind::ShardChannel.words().1.as_bytes());
                    reply.bulk(&channel);
                    reply.integer(left as i64);
                });
            }
        }
    }

    /// Whether keyspace events wait for earlier ones.
    #[cfg(test)]
    pub(crate) fn has_early_events(&self) -> bool {
        !self.events.early.is_empty()
    }

    /// Shows keyspace events once all with lower numbers have been shown. Each number occurs once.
    pub(crate) fn show_in_order(
        &mut self,
        view: &CoreView,
        connections: &mut Connections,
        number: u64,
        until: Until,
        events: Message,
    ) {
        self.events.early.insert(number, (until, events));
        while let Some((until, events)) = self.events.early.remove(&self.events.next) {
            self.events.next += 1;
            self.show(view, connections, &until, events);
        }
    }

    fn send(&mut self, view: &CoreView, connections: &mut Connections, message: Message) {
        match message {
            Message::Published { shard, channel, message } => _ = self.deliver(view, connections, shard, &channel, &message),
            Message::Events { number, .. } if number < self.events.first_heard => {}
            Message::Events { events, notify, .. } => {
                for event in events.iter() {
                    event.for_each_message(notify, |channel, message| {
                        _ = self.deliver(view, connections, false, channel, message)
                    });
                }
            }
            Message::MonitorLine(line) => self.tell_monitors(connections, &line),
            Message::SlotsChanged => self.leave_channels(view, connections),
        }
    }
}

/// Messages need not wait for this core's own log, as connection output waits for it anyway. While disk writes fail,
/// subscribers are told of the changes that clients can already read.
fn may_show(view: &CoreView, until: &Until) -> bool {
    until.is_over() || view.node().persistence.aof_error().is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing;
    use crate::exchange::durability::Undurable;
    use kvconfig::Config;

    /// Has one client `listen` before a message is held and one after, and checks that only the first gets it.
    fn check_late_recipient(
        listen: impl Fn(&mut Subscribers, &CoreView, &mut Connections, ConnectionId),
        send: impl Fn(&mut Subscribers, &CoreView, &mut Connections, &Until),
    ) {
        let view = &testing::view(Config::default());
        let connections = &mut Connections::default();
        let subscribers = &mut Subscribers::default();
        let [early, late] = [1, 2].map(|id| testing::connect(connections, id));
        let output = |connections: &Connections| [early, late].map(|index| connections[index].link.output.pending());
        let [first, second] = [(); 2].map(|()| Undurable::default());
        listen(subscribers, view, connections, early);
        send(subscribers, view, connections, &first.until());
        listen(subscribers, view, connections, late);
        send(subscribers, view, connections, &second.until());
        drop(first);
        subscribers.show_later_messages(view, connections);
        let [length, to_late] = output(connections);
        assert!(length > 0 && to_late == 0, "{length} and {to_late} bytes");
        drop(second);
        subscribers.show_later_messages(view, connections);
        send(subscribers, view, connections, &Until::default());
        assert_eq!(output(connections), [3 * length, 2 * length]);
    }

    fn line(text: &str) -> Message {
        Message::MonitorLine(Arc::new(text.into()))
    }

    #[test]
    fn a_held_message_is_not_for_later_subscribers() {
        for kind in [Kind::Channel, Kind::Pattern, Kind::ShardChannel] {
            check_late_recipient(
                |all, view, connections, index| all.subscribe(view, connections, kind, b"news", index),
                |all, view, connections, until| {
                    _ = all.publish(view, connections, until, kind == Kind::ShardChannel, b"news", b"text")
                },
            );
        }
    }

    #[test]
    fn a_held_line_is_not_for_later_monitors() {
        check_late_recipient(
            |all, view, connections, index| all.set_monitor(view, connections, index, true),
            |all, view, connections, until| all.show(view, connections, until, line("+line\r\n")),
        );
    }

    #[test]
    fn a_subscriber_that_leaves_waits_for_no_later_message() {
        let view = &testing::view(Config::default());
        let connections = &mut Connections::default();
        let mut subscribers = Subscribers::default();
        let index = testing::connect(connections, 1);
        subscribers.subscribe(view, connections, Kind::Channel, b"news", index);
        let [earlier, later] = [(); 2].map(|()| Undurable::default());
        subscribers.show(view, connections, &earlier.until(), line(""));
        assert!(subscribers.owes_messages(connections, index));
        subscribers.show(view, connections, &later.until(), line(""));
        assert!(subscribers.owes_messages(connections, index));
        drop(earlier);
        subscribers.show_later_messages(view, connections);
        assert!(!subscribers.owes_messages(connections, index));
    }
}
