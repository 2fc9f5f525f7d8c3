//! What others may not hear of before it is on disk, under `appendfsync always`.
//!
//! Messages to subscribers and the replication stream are passed on at once, so that their order is that in which things were done. Each
//! carries an [`Until`]; whoever takes them (the subscribers' core, the executor for replicas) stops at the first whose change is not on disk.
//! The core that has made the change keeps the other end, [`Undurable`], and drops it when its log has got there. An end that is dropped in
//! whatever way holds nobody up.

use super::Core;
use crate::config::values::AppendFsync;
use crate::exchange::durability::{Undurable, Until};
use std::collections::VecDeque;

/// Positions of a core's log that are waited for elsewhere, in their order.
#[derive(Default)]
pub struct AwaitedElsewhere(VecDeque<(u64, Undurable)>);

impl AwaitedElsewhere {
    fn position(&mut self, position: u64) -> Until {
        if self.0.back().is_none_or(|(last, _)| *last < position) {
            self.0.push_back((position, Undurable::default()));
        }
        self.0.back().map(|(_, undurable)| undurable.until()).unwrap_or_default()
    }

    /// Everything up to this position is on disk. True: somebody has waited for it.
    pub fn reached(&mut self, durable: u64) -> bool {
        let reached = self.0.partition_point(|(position, _)| *position <= durable);
        self.0.drain(..reached).count() > 0
    }
}

/// Puts something into the output of subscribers or monitors.
pub(super) type Message = Box<dyn FnOnce(&mut Core) + Send>;

/// Messages for a core's subscribers and monitors: the first is about what is not on disk yet, the others stand behind it.
#[derive(Default)]
pub struct LaterMessages(VecDeque<(Until, Message)>);

impl Core {
    /// Gives this core's subscribers or monitors a message, as soon as `until` is over and all messages before it are out.
    pub fn show(&mut self, until: &Until, message: impl FnOnce(&mut Core) + Send + 'static) {
        if self.shows_now(until) {
            return message(self);
        }
        self.later_messages.0.push_back((until.clone(), Box::new(message)));
        self.show_later_messages();
    }

    pub fn show_later_messages(&mut self) {
        while self.later_messages.0.front().is_some_and(|(until, _)| self.may_show(until)) {
            self.later_messages.0.pop_front().into_iter().for_each(|(_, message)| message(self));
        }
    }

    /// Whether a subscriber is still to get messages that were published before. It gets them before its subscription ends.
    pub fn owes_messages(&self, index: usize) -> bool {
        !self.later_messages.0.is_empty() && self.connections[index].client.is_subscribed()
    }

    /// Whether a message need not wait, for the disk or for others.
    pub fn shows_now(&self, until: &Until) -> bool {
        self.later_messages.0.is_empty() && self.may_show(until)
    }

    /// The output of connections waits for the log of their own core by itself. While the disk refuses, subscribers hear of what clients can
    /// read.
    fn may_show(&self, until: &Until) -> bool {
        until.is_over() || until.core == Some(self.id) || self.node.persistence.aof_error().is_some()
    }

    /// When others may hear of the command that runs: inside a block over several shards, when they may hear of the block.
    pub fn until_shown(&mut self) -> Until {
        self.block_until.clone().unwrap_or_else(|| self.until_durable())
    }

    /// `appendfsync` is about to be `policy`.
    pub(super) fn prepare_policy(&mut self, policy: AppendFsync) {
        if policy == AppendFsync::Always && self.config.appendfsync != policy {
            // A transaction that changes the policy stays in one piece.
            if self.shard.as_ref().is_some_and(|shard| !shard.effects.is_in_group()) {
                self.seal();
            }
            self.log.begin_always();
        }
    }

    /// When others may hear of what this core has done so far.
    pub fn until_durable(&mut self) -> Until {
        if self.config.appendfsync != AppendFsync::Always || !self.log.is_on() {
            return Until::default();
        }
        self.seal();
        let until = self.log.hold_position().map(|position| self.awaited_elsewhere.position(position));
        until.unwrap_or_default().of_core(self.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
