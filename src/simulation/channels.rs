//! The Pub/Sub model: records published messages and checks what each subscriber receives.
//!
//! A subscriber receives each publisher's messages in order and without duplicates. It must receive every message that was sent
//! after its subscription was confirmed and acknowledged before it asked to unsubscribe, and none that was acknowledged before
//! it asked to subscribe. A key's events arrive in the order of its changes, without gaps.

use super::session::{Command, Does, Kind};
use super::workload;
use kvshard::event::Event;
use kvshard::keyspace::ClientId;
use kvshard::settings::NotifyFlags;
use std::collections::{BTreeMap, BTreeSet};

const KEYSPACE: &[u8] = b"__keyspace@";
const OF_FIELD: &[u8] = b"__subkeyspaceitem@";
/// Keyevent channels mix the events of all keys. Only a subscriber to `*` receives them.
const KEYEVENT: &[u8] = b"__keyevent@";
const SENTINELS: &[u8] = b"__sentinel__:hello";

/// Everything published on a node since its start.
#[derive(Default)]
pub(crate) struct Channels {
    /// The published messages. Each message's text is its index here.
    published: Vec<Published>,
    /// Keyspace events: the key's channel, and the event's name (or two names, separated by a space).
    pub events: Vec<(Vec<u8>, &'static str)>,
    /// For the events of scripts, which are recorded when the script ends: the index in `events`, and the moment of the change.
    backdated: BTreeMap<usize, usize>,
    /// A logical clock that orders the clients' sends and reads.
    pub moment: usize,
    /// Events that are not compared, as a new primary causes them too when it removes what has expired.
    pub uncertain: &'static [&'static [u8]],
}

struct Published {
    from: ClientId,
    is_shard: bool,
    channel: Vec<u8>,
    sent: usize,
    answered: Option<usize>,
}

impl Channels {
    pub(crate) fn next_moment(&mut self) -> usize {
        self.moment += 1;
        self.moment
    }

    /// Records a message that a client is about to publish, and sets its text in `command`.
    pub(crate) fn publish(&mut self, from: ClientId, command: &mut Command) {
        command.words[2] = self.published.len().to_string().into_bytes();
        let (is_shard, channel, sent) = (command.words[0] == b"SPUBLISH", command.words[1].clone(), self.next_moment());
        self.published.push(Published { from, is_shard, channel, sent, answered: None });
    }

    pub(crate) fn is_answered(&mut self, command: &Command) {
        let (now, message) = (self.next_moment(), index(&command.words[2]).expect("the message's place"));
        self.published[message].answered = Some(now);
    }

    /// Says that the events from index `first` on happened at `moment`, so that later subscriptions may miss them.
    pub(crate) fn backdate(&mut self, first: usize, moment: usize) {
        self.backdated.extend((first..self.events.len()).map(|at| (at, moment)));
    }

    pub(crate) fn happened(&mut self, events: Vec<Event>, notify: NotifyFlags) {
        let compared = NotifyFlags(notify.0 & !NotifyFlags::KEYEVENT.0);
        for event in events {
            event.for_each_message(compared, |channel, _| self.events.push((channel.to_vec(), event.name)));
        }
    }
}

fn index(text: &[u8]) -> Option<usize> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// A client as a subscriber.
#[derive(Default)]
pub(crate) struct Listener {
    subscriptions: Vec<Subscription>,
    /// Subscriptions that have ended, and whose events are not checked yet.
    ended: Vec<Subscription>,
    /// The index of the last message received from each publisher, by client id.
    last: BTreeMap<u64, usize>,
}

struct Subscription {
    kind: Kind,
    name: Vec<u8>,
    /// The moment at which the client sent the command.
    asked: usize,
    /// The moment at which the subscription was confirmed, and the number of keyspace events by then.
    since: usize,
    events_since: usize,
    messages: BTreeSet<usize>,
    /// The keyspace events received, by channel.
    events: BTreeMap<Vec<u8>, Vec<Vec<u8>>>,
}

impl Subscription {
    fn is_for(&self, is_shard: bool, channel: &[u8]) -> bool {
        match self.kind {
            Kind::Channel => !is_shard && self.name == channel,
            Kind::Shard => is_shard && self.name == channel,
            Kind::Pattern => !is_shard && channel.starts_with(self.name.strip_suffix(b"*").expect("all patterns end so")),
        }
    }

    /// Describes a message that was acknowledged before the moment `until` but not received, if there is one.
    fn lost(&self, channels: &Channels, until: usize) -> Option<String> {
        let first = channels.published.partition_point(|message| message.sent < self.since);
        let is_lost = |&message: &usize| {
            let published = &channels.published[message];
            let is_over = published.answered.is_some_and(|answered| answered < until);
            is_over && self.is_for(published.is_shard, &published.channel) && !self.messages.contains(&message)
        };
        let lost = (first..channels.published.len()).find(is_lost)?;
        let channel = workload::text(&channels.published[lost].channel);
        Some(format!("message {lost} on {channel} is lost for the subscriber to {}", workload::text(&self.name)))
    }

    /// Describes a key whose events did not arrive correctly, if there is one. `ends`: the subscription is ending, so the last
    /// events may be missing.
    fn misses_events(&self, channels: &Channels, ends: bool) -> Option<String> {
        let is_due = |at: &usize| {
            self.is_for(false, &channels.events[*at].0) && channels.backdated.get(at).is_none_or(|moment| *moment >= self.since)
        };
        let due: Vec<_> =
            (self.events_since..channels.events.len()).filter(is_due).map(|at| channels.events[at].clone()).collect();
        let concerned: BTreeSet<&Vec<u8>> = due.iter().map(|(channel, _)| channel).chain(self.events.keys()).collect();
        concerned.into_iter().find_map(|channel| {
            let of_key = |events: &[(Vec<u8>, &'static str)]| -> Vec<&'static [u8]> {
                events
                    .iter()
                    .filter(|(other, _)| other == channel)
                    .flat_map(|(_, name)| name.split(' '))
                    .map(str::as_bytes)
                    .filter(|name| !channels.uncertain.contains(name))
                    .collect()
            };
            let (all, due) = (of_key(&channels.events), of_key(&due).len());
            let got = self.events.get(channel).into_iter().flatten().map(Vec::as_slice);
            let got: Vec<&[u8]> = got.filter(|name| !channels.uncertain.contains(name)).collect();
            let is_right = match ends {
                true => got.is_empty() || all.windows(got.len()).any(|part| part == got),
                false => got.len() >= due && got.len() <= all.len() && all[all.len() - got.len()..] == got,
            };
            let shown = |events: &[&[u8]]| events.iter().map(|name| workload::text(name)).collect::<Vec<_>>().join(" ");
            (!is_right).then(|| {
                let (channel, got, all) = (workload::text(channel), shown(&got), shown(&all));
                format!("events on {channel}: {got}\n  instead of the last {due} of {all}")
            })
        })
    }
}

impl Listener {
    /// Applies a confirmed command to the subscriptions, and checks those that it ends. `asked` is the moment at which the client
    /// sent it.
    pub(crate) fn follow(&mut self, command: &Command, asked: usize, channels: &mut Channels) -> Result<(), String> {
        let (names, kind) = match command.does {
            Does::Subscribes(kind) => {
                for name in &command.words[1..] {
                    if !self.subscriptions.iter().any(|known| known.kind == kind && known.name == *name) {
                        let (since, events_since) = (channels.next_moment(), channels.events.len());
                        let (name, messages, events) = (name.clone(), BTreeSet::new(), BTreeMap::new());
                        self.subscriptions.push(Subscription { kind, name, asked, since, events_since, messages, events });
                    }
                }
                return Ok(());
            }
            Does::Unsubscribes(kind) => (&command.words[1..], Some(kind)),
            Does::Resets | Does::Quits => (&[][..], None),
            _ => return Ok(()),
        };
        let ends = |known: &mut Subscription| {
            kind.is_none_or(|kind| known.kind == kind) && (names.is_empty() || names.contains(&known.name))
        };
        let first = self.ended.len();
        self.ended.extend(self.subscriptions.extract_if(.., ends));
        self.ended[first..].iter().find_map(|ended| ended.lost(channels, asked)).map_or(Ok(()), Err)
    }

    /// Checks the events of the subscriptions that have ended. No script may be under way: one that publishes sends its events so
    /// far ahead of its message, but `channels` learns of them only at its end.
    pub(crate) fn check_ended(&mut self, channels: &Channels) -> Result<(), String> {
        self.ended.drain(..).find_map(|ended| ended.misses_events(channels, true)).map_or(Ok(()), Err)
    }

    /// Checks and records a received message. `parts` are the elements of its array.
    pub(crate) fn hears(&mut self, parts: &[Vec<u8>], channels: &Channels) -> Result<(), String> {
        let wrong =
            |why: &str| Err(format!("{why}: {}", parts.iter().map(|part| workload::text(part)).collect::<Vec<_>>().join(" ")));
        let words: Vec<&[u8]> = parts.iter().map(Vec::as_slice).collect();
        let (kind, name, channel, text) = match &words[..] {
            [b"message", channel, text] => (Kind::Channel, channel, channel, text),
            [b"smessage", channel, text] => (Kind::Shard, channel, channel, text),
            [b"pmessage", pattern, channel, text] => (Kind::Pattern, pattern, channel, text),
            _ => return wrong("this is no message"),
        };
        let known = self.subscriptions.iter_mut().find(|known| known.kind == kind && known.name == *name);
        let Some(subscription) = known.filter(|known| known.is_for(kind == Kind::Shard, channel)) else {
            return wrong("a client gets a message that it has not subscribed to");
        };
        if channel.starts_with(KEYSPACE) || channel.starts_with(OF_FIELD) {
            subscription.events.entry(channel.to_vec()).or_default().push(text.to_vec());
            return Ok(());
        }
        // The simulated Sentinel is a client that the oracle does not know.
        if channel.starts_with(KEYEVENT) || **channel == *SENTINELS {
            return Ok(());
        }
        let message = index(text).filter(|&message| message < channels.published.len());
        let Some((message, published)) = message.map(|message| (message, &channels.published[message])) else {
            return wrong("nobody has published this message");
        };
        if published.channel != *channel || published.is_shard != (kind == Kind::Shard) {
            return wrong("this message was published on another channel");
        }
        if published.answered.is_some_and(|answered| answered < subscription.asked) {
            return wrong("this message was published before the subscription");
        }
        if !subscription.messages.insert(message) {
            return wrong("this message has come twice");
        }
        let last = self.last.entry(published.from.0).or_default();
        if *last > message {
            return wrong("this message comes after a later one of its publisher");
        }
        *last = message;
        Ok(())
    }

    /// Describes a message or keyspace event that should have arrived by now, if one is missing.
    pub(crate) fn misses(&self, channels: &Channels) -> Option<String> {
        let now = channels.moment + 1;
        let open = |known: &Subscription| known.lost(channels, now).or_else(|| known.misses_events(channels, false));
        self.ended
            .iter()
            .find_map(|ended| ended.misses_events(channels, true))
            .or_else(|| self.subscriptions.iter().find_map(open))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A script's events are recorded when it ends. The model once expected them all for a client that had subscribed during the
    /// script, although the node had sent the first ones before.
    #[test]
    fn a_subscriber_may_miss_what_a_script_did_before_it_subscribed() {
        const CHANNEL: &[u8] = b"__keyspace@0__:a";
        for (changed_at, is_missed) in [(4, false), (5, true)] {
            let subscription = Subscription {
                kind: Kind::Channel,
                name: CHANNEL.to_vec(),
                asked: 3,
                since: 5,
                events_since: 0,
                messages: BTreeSet::new(),
                events: BTreeMap::new(),
            };
            let mut channels = Channels::default();
            channels.events.push((CHANNEL.to_vec(), "set"));
            channels.backdate(0, changed_at);
            assert_eq!(subscription.misses_events(&channels, false).is_some(), is_missed, "changed at {changed_at}");
        }
    }
}
