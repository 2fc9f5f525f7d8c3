//! Tells when a transaction that is divided among several logs can no longer be lost.
//!
//! Recovery keeps such a transaction only if all its blocks have survived, and cuts each segment at the first one that it drops. So a
//! transaction is *committed* once all its blocks are written and the transactions before it in each of its logs are committed.
//! All logs must append transactions in one order, or two would wait for each other.

use kvshard::ShardId;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The progress of one transaction, which its logs share.
#[derive(Clone)]
pub(crate) struct CommitLatch(Arc<Mutex<Countdown>>);

#[derive(Default)]
struct Countdown {
    /// Blocks that are not written, and predecessors that are not committed.
    due: usize,
    successors: Vec<CommitLatch>,
    sleepers: Vec<ShardId>,
}

impl CommitLatch {
    pub(crate) fn new(blocks: usize) -> CommitLatch {
        CommitLatch(Arc::new(Mutex::new(Countdown { due: blocks, ..Countdown::default() })))
    }

    pub(crate) fn is_committed(&self) -> bool {
        self.lock().due == 0
    }

    /// Records that a log has this transaction behind `earlier`. Call it before that log counts its block.
    pub(crate) fn follow(&self, earlier: &CommitLatch) {
        let mut earlier = earlier.lock();
        if earlier.due > 0 {
            self.lock().due += 1;
            earlier.successors.push(self.clone());
        }
    }

    /// Asks for `core` to be woken at the commit. False: that has happened.
    pub(crate) fn wake_at_commit(&self, core: ShardId) -> bool {
        let mut countdown = self.lock();
        if !countdown.sleepers.contains(&core) {
            countdown.sleepers.push(core);
        }
        countdown.due > 0
    }

    /// Counts one block as written, and adds the cores that the caller has to wake to `sleepers`.
    pub(crate) fn count_block(self, sleepers: &mut Vec<ShardId>) {
        let mut next = Some(self);
        let mut successors = Vec::new();
        while let Some(latch) = next {
            let mut countdown = latch.lock();
            countdown.due = countdown.due.checked_sub(1).expect("each block is counted once");
            if countdown.due == 0 {
                successors.append(&mut countdown.successors);
                sleepers.append(&mut countdown.sleepers);
            }
            next = successors.pop();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Countdown> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_commits_after_its_blocks_and_its_predecessors() {
        let first = CommitLatch::new(2);
        let second = CommitLatch::new(2);
        let mut sleepers = Vec::new();
        second.follow(&first);
        assert!(second.wake_at_commit(ShardId(2)));
        for latch in [&first, &second, &second] {
            latch.clone().count_block(&mut sleepers);
        }
        assert!(!first.is_committed() && !second.is_committed() && sleepers.is_empty());
        first.count_block(&mut sleepers);
        assert!(second.is_committed() && !second.wake_at_commit(ShardId(1)));
        assert_eq!(sleepers, [ShardId(2)]);
    }
}
