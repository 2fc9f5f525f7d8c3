//! The messages that producers have recently added to a stream, so that a resent message is not added twice (`XADD … IDMP`, Redis
//! 8.6).
//!
//! A message is remembered for [`Window::seconds`] after the time in its entry's id, as long as it is among its producer's last [`Window::messages`]. Messages
//! that are too old count as forgotten at once; their memory is freed as others are recorded.

use super::id::StreamId;
use std::collections::{BTreeMap, VecDeque};
use std::ops::{Bound, RangeInclusive};
use std::sync::Arc;

/// How long a stream remembers messages, and how many of each producer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Window {
    pub seconds: u32,
    pub messages: u32,
}

impl Window {
    pub const DEFAULT: Window = Window { seconds: 100, messages: 100 };
    pub const SECONDS: RangeInclusive<u32> = 1..=86_400;
    pub const MESSAGES: RangeInclusive<u32> = 1..=10_000;

    /// Whether the message of this entry is remembered at `now`, milliseconds since 1970.
    fn has(self, entry: StreamId, now: i64) -> bool {
        entry.ms.saturating_add(u64::from(self.seconds) * 1000) > now.max(0) as u64
    }
}

#[derive(Clone)]
pub struct Producers {
    window: Window,
    by_name: BTreeMap<Arc<[u8]>, Producer>,
    /// The producer that the sweep for old messages checked last.
    swept: Arc<[u8]>,
    /// Total messages recorded, and total messages refused as duplicates.
    pub added: u64,
    pub repeated: u64,
}

#[derive(Clone, Default)]
pub struct Producer {
    entries: BTreeMap<Arc<[u8]>, StreamId>,
    /// The names of the messages, the oldest first; never empty.
    order: VecDeque<Arc<[u8]>>,
}

impl Producer {
    /// Number of its messages, at least one. Some may be too old.
    pub fn messages(&self) -> usize {
        self.order.len()
    }

    /// The name of a message and its entry. Number 0 is the oldest.
    pub fn message(&self, number: usize) -> (&[u8], StreamId) {
        (&self.order[number], self.entries[&self.order[number]])
    }
}

/// Producers swept per new message. A message adds at most one producer, so the sweep keeps up.
const SWEPT_AT_ONCE: usize = 2;

impl Producers {
    pub fn new(window: Window) -> Self {
        Producers { window, by_name: BTreeMap::new(), swept: Arc::default(), added: 0, repeated: 0 }
    }

    pub fn window(&self) -> Window {
        self.window
    }

    /// Sets another window, and forgets all messages.
    pub fn set_window(&mut self, window: Window) {
        self.window = window;
        self.by_name.clear();
    }

    /// The id of the entry created for a producer's message, if still remembered at `now`.
    pub fn find(&self, producer: &[u8], message: &[u8], now: i64) -> Option<StreamId> {
        self.by_name.get(producer)?.entries.get(message).copied().filter(|entry| self.window.has(*entry, now))
    }

    /// Records the id of the entry created for a message.
    pub fn record(&mut self, producer: &[u8], message: &[u8], entry: StreamId) {
        let (Producer { entries, order }, name) = (self.by_name.entry(producer.into()).or_default(), Arc::<[u8]>::from(message));
        if entries.insert(name.clone(), entry).is_some() {
            order.retain(|other| *other != name);
        }
        order.push_back(name);
        let surplus = order.len().saturating_sub(self.window.messages as usize);
        order.drain(..surplus).for_each(|oldest| _ = entries.remove(&oldest));
        self.added = self.added.wrapping_add(1);
    }

    /// Frees the next few producers if all their messages are too old at `now`.
    pub fn sweep(&mut self, now: i64) {
        for _ in 0..SWEPT_AT_ONCE {
            let mut behind = self.by_name.range::<[u8], _>((Bound::Excluded(&*self.swept), Bound::Unbounded));
            let Some((name, producer)) = behind.next().or(self.by_name.first_key_value()) else { return };
            self.swept = name.clone();
            if !producer.order.iter().rev().any(|message| self.window.has(producer.entries[message], now)) {
                self.by_name.remove(&self.swept);
            }
        }
    }

    /// The producers in the order of their names.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&[u8], &Producer)> {
        self.by_name.iter().map(|(name, producer)| (&**name, producer))
    }

    /// How many producers, and how many messages, are remembered at `now`.
    pub fn count(&self, now: i64) -> (usize, usize) {
        let counts = self.by_name.values().map(|of| of.entries.values().filter(|entry| self.window.has(**entry, now)).count());
        counts.fold((0, 0), |(producers, messages), count| (producers + usize::from(count > 0), messages + count))
    }

    /// Number of messages in memory.
    pub(super) fn elements(&self) -> usize {
        self.by_name.values().map(Producer::messages).sum()
    }

    /// Frees one producer. False: there is none any more.
    pub(super) fn free_some(&mut self) -> bool {
        self.by_name.pop_last().is_some()
    }

    /// Heap bytes, roughly.
    pub(super) fn bytes(&self) -> usize {
        const BESIDE_NAME: usize = 4 * size_of::<Arc<[u8]>>() + 2 * size_of::<StreamId>();
        let names = self.by_name.iter().flat_map(|(name, producer)| producer.order.iter().chain([name]));
        size_of::<Self>() + names.map(|name| name.len() + BESIDE_NAME).sum::<usize>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn producers_that_have_gone_are_freed() {
        let mut producers = Producers::new(Window { seconds: 1, messages: 5 });
        for now in (0..100_000).step_by(100) {
            producers.sweep(now);
            producers.record(now.to_string().as_bytes(), b"m", StreamId::new(now as u64, 0));
            assert!(producers.elements() <= 30, "ten are remembered");
        }
        assert_eq!(producers.count(99_900), (10, 10));
    }
}
