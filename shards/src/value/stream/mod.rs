//! Streams: entries under growing ids, and groups of consumers that read them.
//!
//! [`log`] holds the entries, [`block`] defines their storage format, and [`group`] tracks what consumers have read. An empty
//! stream is a valid value.

pub mod block;
pub mod group;
pub mod id;
pub mod log;
mod producers;
mod sorted;

pub use block::{BlockLimits, Entry};
pub use group::{Consumer, ConsumerId, Group, Pending};
pub use id::StreamId;
pub use log::{Keep, Log};
pub use producers::{Producers, Window};

use crate::defrag::{Mover, Progress};
use std::collections::BTreeMap;

#[derive(Clone, Default)]
pub struct Stream {
    pub log: Log,
    pub groups: BTreeMap<Box<[u8]>, Group>,
    /// `None`: no producer has used at-most-once adding. Only Redis 8.6 and later can read a stream with producers.
    pub producers: Option<Box<Producers>>,
    /// Some group may have released entries (XNACK). Only Redis 8.8 and later can read a stream that has any.
    pub may_have_released: bool,
    /// The greatest id of an entry that was added with a [disputed](crate::codec::listpack) string; 0-0 if none was.
    pub last_disputed: StreamId,
    /// The stream was read in the format of Redis 8.8, and so is likely to go back to such a server.
    pub is_from_redis_8_8: bool,
}

/// What becomes of an entry's references (groups that have it pending) when the entry is to be deleted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum References {
    /// The references stay, although the entry is deleted.
    #[default]
    Keep,
    /// The references are removed with the entry.
    Remove,
    /// The entry is deleted only if it has no references and every group has read it.
    Respect,
}

impl Stream {
    pub fn has_released(&self) -> bool {
        self.may_have_released && self.groups.values().any(|group| group.released_count() > 0)
    }

    /// Whether an entry has a [disputed](crate::codec::listpack) string. An entry that XDEL has removed counts until all older
    /// ones are gone.
    pub fn has_disputed(&self) -> bool {
        self.last_disputed != StreamId::MIN && !self.log.is_empty() && self.last_disputed >= self.log.first()
    }

    /// Whether the stream may raise a snapshot to RDB version 14. Its database lists such streams.
    pub fn may_need_version_14(&self) -> bool {
        self.may_have_released || self.last_disputed != StreamId::MIN
    }

    /// Whether a group has still to read the entry, or has it pending.
    fn is_referenced(&self, id: StreamId) -> bool {
        self.groups.values().any(|group| group.last_id < id || group.pending().get(id).is_some())
    }

    /// Prepares the deletion of an entry. Calls `released` with the name of each group whose pending entry was removed. False:
    /// the entry must stay.
    pub fn release(&mut self, id: StreamId, references: References, mut released: impl FnMut(&[u8])) -> bool {
        match references {
            References::Keep => true,
            References::Respect => !self.is_referenced(id),
            References::Remove => {
                let holders = self.groups.iter_mut().filter_map(|(name, group)| group.acknowledge(id).map(|_| name));
                holders.for_each(|name| released(name));
                true
            }
        }
    }

    /// See [`DataType::unshare`](crate::types::DataType::unshare).
    pub fn unshare(&mut self) {
        self.log.unshare();
        self.groups.values_mut().for_each(Group::unshare);
    }

    /// How many entries, pending entries and remembered messages there are.
    pub fn elements(&self) -> usize {
        let messages = self.producers.as_deref().map_or(0, Producers::elements);
        self.log.len() + messages + self.groups.values().map(|group| 1 + group.pending().len()).sum::<usize>()
    }

    /// What a clone does not share: a pointer for each run, the consumers and the remembered messages.
    pub fn copy_weight(&self) -> usize {
        let of_group = |group: &Group| 1 + group.consumers().len() + 2 * group.pending().run_count();
        self.log.run_count()
            + self.groups.values().map(of_group).sum::<usize>()
            + self.producers.as_deref().map_or(0, Producers::elements)
    }

    /// Moves some of the blocks. Returns where to go on; `None` at the end.
    pub fn defragment(&mut self, from: Progress, mover: &mut Mover) -> Option<Progress> {
        // The upper 32 bits of the stage are 0 for the entries, and then count the groups.
        let part = (from.stage >> 32) as usize;
        if from == Progress::START {
            mover.named(&mut self.groups);
        }
        mover.spend(part);
        let next = match part.checked_sub(1) {
            None => self.log.defragment(from, mover),
            Some(group) => self.groups.values_mut().nth(group)?.defragment(from, mover),
        };
        next.or((part < self.groups.len().min(MOVED_GROUPS_MAX)).then_some(Progress { stage: (part as u64 + 1) << 32, index: 0 }))
    }

    /// Frees blocks and runs of pending entries, about `budget` elements. True when nothing is left.
    pub fn free_some(&mut self, budget: usize) -> bool {
        for _ in 0..budget.div_ceil(FREED_TOGETHER) {
            if self.log.free_some() || self.producers.as_deref_mut().is_some_and(Producers::free_some) {
                continue;
            }
            let Some(mut group) = self.groups.last_entry() else { return true };
            if !group.get_mut().free_some() {
                group.remove();
            }
        }
        false
    }

    /// Heap bytes.
    pub fn bytes(&self) -> usize {
        let groups = self.groups.iter().map(|(name, group)| name.len() + size_of::<Group>() + group.bytes()).sum::<usize>();
        self.log.bytes() + groups + self.producers.as_deref().map_or(0, Producers::bytes)
    }

    #[cfg(test)]
    pub fn check_invariants(&self) {
        self.log.check_invariants();
        self.groups.values().for_each(Group::check_invariants);
    }
}

/// Defragmentation finds a group by counting, and so leaves out those behind this many.
const MOVED_GROUPS_MAX: usize = 1024;
/// Number of elements that one freeing step counts as.
const FREED_TOGETHER: usize = 64;

#[cfg(test)]
mod tests;
