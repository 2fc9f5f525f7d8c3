//! What the positions of a log wait for in other cores' logs, and what those wait for in this one.
//!
//! A dependency delays no write, only the replies. So logs cannot block each other.

use crate::exchange::commit::CommitLatch;
use crate::exchange::durability::Until;
use kvshard::ShardId;
use std::collections::VecDeque;

/// Each queue has positions of this log, in order.
#[derive(Default)]
pub(crate) struct Dependencies {
    /// The transactions of which this log has a block, until they are committed.
    uncommitted: VecDeque<(u64, CommitLatch)>,
    /// How many of these have their block written here.
    written_blocks: usize,
    /// The data of other logs that the disk refuses, and that this core's clients have written.
    refused: VecDeque<(u64, Until)>,
    /// The cores that this one has to wake.
    sleepers: Vec<ShardId>,
}

impl Dependencies {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.uncommitted.is_empty() && self.refused.is_empty()
    }

    pub(crate) fn add_block(&mut self, position: u64, latch: CommitLatch) {
        if let Some((_, earlier)) = self.uncommitted.back() {
            latch.follow(earlier);
        }
        self.uncommitted.push_back((position, latch));
    }

    pub(crate) fn add_refused(&mut self, position: u64, until: Until) {
        self.refused.push_back((position, until));
    }

    /// Counts the blocks up to `written`. Returns the last of those positions that waits for no other log.
    pub(crate) fn advance(&mut self, written: u64) -> u64 {
        for (_, latch) in self.uncommitted.range(self.written_blocks..).take_while(|(position, _)| *position <= written) {
            latch.clone().count_block(&mut self.sleepers);
            self.written_blocks += 1;
        }
        while self.written_blocks > 0 && self.uncommitted[0].1.is_committed() {
            self.uncommitted.pop_front();
            self.written_blocks -= 1;
        }
        while self.refused.front().is_some_and(|(_, until)| until.is_over()) {
            self.refused.pop_front();
        }
        let waiting = [self.uncommitted.front().map(|first| first.0), self.refused.front().map(|first| first.0)];
        waiting.into_iter().flatten().fold(written, |end, position| end.min(position - 1))
    }

    /// Asks for `core` to be woken when its next transaction commits. False: that has happened.
    pub(crate) fn wake_at_commit(&self, core: ShardId) -> bool {
        self.uncommitted.front().is_none_or(|(_, latch)| latch.wake_at_commit(core))
    }

    pub(crate) fn next_sleeper(&mut self) -> Option<ShardId> {
        self.sleepers.pop()
    }
}
