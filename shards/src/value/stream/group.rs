//! Consumer groups: how far a group has read, and which entries were delivered to its consumers but not acknowledged.
//!
//! A group keeps all its pending entries in one sorted collection, each with its owner's consumer number. Each consumer also
//! keeps the ids of its own pending entries. Both are updated together.

use super::id::StreamId;
use super::log::Log;
use super::sorted::{HasId, Sorted};
use crate::defrag::{Mover, Progress};
use crate::{Change, Version};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

/// An entry that was delivered and not acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Pending {
    pub id: StreamId,
    /// When it was last delivered, in milliseconds since 1970. For a released entry: its rank among those, counted from `i64::MIN`.
    pub delivered_ms: i64,
    /// `u32::MAX` stands for any greater number, and for an entry that must not be tried again.
    pub deliveries: u32,
    pub consumer: ConsumerId,
}

impl Pending {
    /// Whether XNACK has taken it from its consumer, so that any other may claim it at once.
    pub fn is_released(&self) -> bool {
        self.consumer == ConsumerId::NONE
    }

    /// The time of its last delivery as clients and files have it; 0 if it is released.
    pub fn delivery_time(&self) -> i64 {
        if self.is_released() { 0 } else { self.delivered_ms }
    }

    /// The number of its deliveries as clients and files have it.
    pub fn delivery_count(&self) -> i64 {
        if self.deliveries == u32::MAX { i64::MAX } else { self.deliveries.into() }
    }

    /// Whether it is released, or was delivered at least `idle_ms` before `now`.
    pub fn is_idle(&self, now: i64, idle_ms: i64) -> bool {
        self.is_released() || now.wrapping_sub(self.delivered_ms) >= idle_ms
    }
}

impl HasId for Pending {
    fn id(&self) -> StreamId {
        self.id
    }
}

/// A consumer's number in its group. May be reused after the consumer is removed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ConsumerId(u32);

impl ConsumerId {
    /// The owner of released entries.
    const NONE: ConsumerId = ConsumerId(u32::MAX);
}

#[derive(Clone)]
pub struct Consumer {
    pub name: Box<[u8]>,
    /// When it last asked for entries, in milliseconds since 1970.
    pub seen_ms: i64,
    /// When entries were last delivered to the consumer; `None`: never.
    pub active_ms: Option<i64>,
    pending: Sorted<StreamId>,
}

impl Consumer {
    /// Number of its pending entries.
    pub fn pending(&self) -> usize {
        self.pending.len()
    }
}

#[derive(Clone, Default)]
pub struct Group {
    /// The last entry that was delivered.
    pub last_id: StreamId,
    /// Number of entries that the group has read, out of all ever added; `None`: unknown.
    pub entries_read: Option<u64>,
    pending: Sorted<Pending>,
    /// Indexed by consumer number; `None`: the number is free.
    consumers: Vec<Option<Consumer>>,
    by_name: BTreeMap<Box<[u8]>, ConsumerId>,
    /// How many pending entries are released, and how many have ever been.
    released: usize,
    releases: u64,
}

impl Group {
    pub(super) fn unshare(&mut self) {
        self.pending.unshare();
        self.consumers.iter_mut().flatten().for_each(|consumer| consumer.pending.unshare());
    }

    pub fn new(last_id: StreamId, entries_read: Option<u64>) -> Self {
        Group { last_id, entries_read, ..Group::default() }
    }

    // ---- what was read ----

    /// Records the delivery of entry `id`. If the entry is new to the group, advances the group's read position to it.
    pub fn reads(&mut self, id: StreamId, log: &Log, version: Version) {
        if id <= self.last_id {
            return;
        }
        let is_next = match version.has(Change::StreamLag) {
            true => self.last_id >= log.first() && !log.may_lack_after(self.last_id, version),
            false => !log.may_lack_after(id, version),
        };
        self.entries_read = match self.entries_read {
            Some(read) if is_next => Some(read.wrapping_add(1)),
            read if log.added == 0 => read,
            _ => log.added_up_to(id, version),
        };
        self.last_id = id;
    }

    /// Number of entries that the group has yet to read; `None`: unknown.
    pub fn lag(&self, log: &Log, version: Version) -> Option<i64> {
        let has_all_ahead = log.is_empty() || self.last_id.max(log.max_deleted_id) < log.first();
        if log.added == 0 || (has_all_ahead && version.has(Change::StreamLag)) {
            return Some(log.len() as i64);
        }
        let counted = self.entries_read.filter(|_| !log.may_lack_after(self.last_id, version));
        Some((log.added as i64).wrapping_sub(counted.or_else(|| log.added_up_to(self.last_id, version))? as i64))
    }

    // ---- consumers ----

    pub fn find(&self, name: &[u8]) -> Option<ConsumerId> {
        self.by_name.get(name).copied()
    }

    pub fn consumer(&self, id: ConsumerId) -> &Consumer {
        self.consumers[id.0 as usize].as_ref().expect("a number is used as long as its consumer lives")
    }

    pub fn consumer_mut(&mut self, id: ConsumerId) -> &mut Consumer {
        self.consumers[id.0 as usize].as_mut().expect("a number is used as long as its consumer lives")
    }

    /// The name of a pending entry's consumer; empty if it is released.
    pub fn owner(&self, pending: &Pending) -> &[u8] {
        if pending.is_released() { &[] } else { &self.consumer(pending.consumer).name }
    }

    /// In the order of their names.
    pub fn consumers(&self) -> impl ExactSizeIterator<Item = (ConsumerId, &Consumer)> + Clone {
        self.by_name.values().map(|id| (*id, self.consumer(*id)))
    }

    /// Adds a consumer; `None` if there is one of that name.
    pub fn add_consumer(&mut self, name: &[u8], now: i64) -> Option<ConsumerId> {
        if self.by_name.contains_key(name) {
            return None;
        }
        let consumer = Some(Consumer { name: name.into(), seen_ms: now, active_ms: None, pending: Sorted::default() });
        let free = self.consumers.len() - self.by_name.len();
        let at = if free == 0 { None } else { self.consumers.iter().position(Option::is_none) };
        let at = at.unwrap_or_else(|| {
            self.consumers.push(None);
            self.consumers.len() - 1
        });
        self.consumers[at] = consumer;
        self.by_name.insert(name.into(), ConsumerId(at as u32));
        Some(ConsumerId(at as u32))
    }

    /// Removes a consumer with its pending entries. Returns how many it had; `None`: there is no such consumer.
    pub fn remove_consumer(&mut self, name: &[u8]) -> Option<usize> {
        let id = self.by_name.remove(name)?;
        let consumer = self.consumers[id.0 as usize].take()?;
        consumer.pending.iter().for_each(|id| _ = self.pending.remove(*id));
        Some(consumer.pending.len())
    }

    // ---- pending entries ----

    pub fn pending(&self) -> &Sorted<Pending> {
        &self.pending
    }

    /// The pending entries from `from` on: of one consumer, or of all.
    pub fn pending_from(&self, from: StreamId, consumer: Option<ConsumerId>) -> Box<dyn Iterator<Item = &Pending> + '_> {
        match consumer {
            None => Box::new(self.pending.from(from).skip_while(move |pending| pending.id < from)),
            Some(consumer) => {
                let ids = self.consumer(consumer).pending.from(from).skip_while(move |id| **id < from);
                Box::new(ids.filter_map(|id| self.pending.get(*id)))
            }
        }
    }

    /// The pending entries that were delivered at least `idle_ms` before `now`. Looks at all pending ones.
    fn idle(&self, now: i64, idle_ms: i64) -> impl Iterator<Item = &Pending> {
        self.pending.iter().filter(move |pending| pending.is_idle(now, idle_ms))
    }

    /// Whether any [idle](Group::idle) entry still exists in the stream.
    pub fn has_idle(&self, log: &Log, now: i64, idle_ms: i64) -> bool {
        self.idle(now, idle_ms).any(|pending| log.get(pending.id).is_some())
    }

    /// The ids of up to `most` idle entries that still exist, oldest delivery first.
    pub fn take_idle(&self, log: &Log, now: i64, idle_ms: i64, most: usize) -> Vec<StreamId> {
        // Usually few of many are wanted; a heap finds them without sorting all.
        let mut idle: BinaryHeap<_> =
            self.idle(now, idle_ms).map(|pending| Reverse((pending.delivered_ms, pending.id))).collect();
        let oldest = std::iter::from_fn(|| idle.pop().map(|Reverse((_, id))| id));
        oldest.filter(|id| log.get(*id).is_some()).take(most).collect()
    }

    /// Adds a pending entry, or updates an existing one, including its owner.
    pub fn set_pending(&mut self, pending: Pending) {
        let Pending { id, consumer, .. } = pending;
        match self.pending.get_mut(id) {
            Some(known) => {
                let before = std::mem::replace(known, pending).consumer;
                if before == consumer {
                    return;
                }
                self.disown(before, id);
            }
            None => _ = self.pending.insert(pending),
        }
        match consumer {
            ConsumerId::NONE => self.released += 1,
            _ => _ = self.consumer_mut(consumer).pending.insert(id),
        }
    }

    fn disown(&mut self, consumer: ConsumerId, id: StreamId) {
        match consumer {
            ConsumerId::NONE => self.released -= 1,
            _ => _ = self.consumer_mut(consumer).pending.remove(id),
        }
    }

    /// Makes an entry pending without a consumer, behind those that were released before.
    pub fn release(&mut self, id: StreamId, deliveries: u32) {
        let delivered_ms = i64::MIN.saturating_add_unsigned(self.releases);
        self.releases += 1;
        self.set_pending(Pending { id, delivered_ms, deliveries, consumer: ConsumerId::NONE });
    }

    pub fn released_count(&self) -> usize {
        self.released
    }

    /// The released entries, in the order of their release.
    pub fn released(&self) -> Vec<Pending> {
        let mut released: Vec<_> =
            self.pending.iter().filter(|pending| pending.is_released()).take(self.released).copied().collect();
        released.sort_unstable_by_key(|pending| pending.delivered_ms);
        released
    }

    /// Removes and returns a pending entry; `None` if it was not pending.
    pub fn acknowledge(&mut self, id: StreamId) -> Option<Pending> {
        let pending = self.pending.remove(id)?;
        self.disown(pending.consumer, id);
        Some(pending)
    }

    /// Moves some of the blocks. The lower 32 bits of the stage are 0 for the group's own, and then count its consumers.
    pub fn defragment(&mut self, from: Progress, mover: &mut Mover) -> Option<Progress> {
        let part = from.stage as u32 as usize;
        let next = if part == 0 {
            if from.index == 0 {
                mover.vec(&mut self.consumers);
                mover.named(&mut self.by_name);
            }
            self.pending.defragment(from, mover, |_, _| {})
        } else {
            self.consumers.get_mut(part - 1)?.as_mut().and_then(|consumer| {
                mover.slice(&mut consumer.name);
                consumer.pending.defragment(from, mover, |_, _| {})
            })
        };
        next.or(Some(from.next_stage()))
    }

    /// Frees some of the pending entries. False: there are none any more. The group must not be used otherwise afterwards.
    pub(super) fn free_some(&mut self) -> bool {
        let of_consumer =
            |consumer: &mut Option<Consumer>| consumer.as_mut().is_some_and(|consumer| consumer.pending.pop_run().is_some());
        self.pending.pop_run().is_some() || self.consumers.last_mut().is_some_and(of_consumer) || self.consumers.pop().is_some()
    }

    /// Heap bytes.
    pub fn bytes(&self) -> usize {
        let consumers = self.consumers().map(|(_, consumer)| 2 * consumer.name.len() + consumer.pending.bytes()).sum::<usize>();
        self.pending.bytes() + consumers + self.consumers.capacity() * size_of::<Option<Consumer>>()
    }

    #[cfg(test)]
    pub fn check_invariants(&self) {
        self.pending.check_invariants();
        assert_eq!(self.consumers().map(|(_, consumer)| consumer.pending()).sum::<usize>() + self.released, self.pending.len());
        assert_eq!(self.pending.iter().filter(|pending| pending.is_released()).count(), self.released);
        for (id, consumer) in self.consumers() {
            consumer.pending.check_invariants();
            assert!(self.find(&consumer.name) == Some(id));
            assert!(consumer.pending.iter().all(|entry| self.pending.get(*entry).is_some_and(|pending| pending.consumer == id)));
        }
    }
}
