//! The replies that wait for a majority.
//!
//! A barrier stands for replies that may show any write that was fed to the stream before it. The barrier is passed when all
//! those writes are committed, and a majority has acknowledged something that the leader sent after the barrier was added. That
//! proves that no other leader had begun to serve by then. New bytes of the stream serve as this check. Without new bytes, the
//! leader sends a numbered *round*. Neither needs a clock.

use crate::history::Offset;
use std::collections::VecDeque;

/// The progress that a barrier waits for, or the progress that a majority has confirmed.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Watermark {
    pub offset: Offset,
    pub round: u64,
    /// The number of changes to the shard's slots.
    pub slots: u64,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Barriers<T> {
    /// Barriers behind commands that are not in the stream yet.
    arrived: Vec<T>,
    waiting: VecDeque<(Watermark, T)>,
}

impl<T> Default for Barriers<T> {
    fn default() -> Self {
        Barriers { arrived: Vec::new(), waiting: VecDeque::new() }
    }
}

impl<T> Barriers<T> {
    pub fn add(&mut self, waiter: T) {
        self.arrived.push(waiter);
    }

    pub fn has_arrivals(&self) -> bool {
        !self.arrived.is_empty()
    }

    pub fn is_empty(&self) -> bool {
        self.arrived.is_empty() && self.waiting.is_empty()
    }

    /// Makes the barriers in `arrived` wait for `needed`. Its round is 0 if the stream has just grown.
    pub fn place(&mut self, needed: Watermark) {
        assert!(self.waiting.back().is_none_or(|(last, _)| last.offset <= needed.offset), "a leader's stream only grows");
        self.waiting.extend(self.arrived.drain(..).map(|waiter| (needed, waiter)));
    }

    pub fn next_passed(&mut self, agreed: Watermark) -> Option<T> {
        let (needed, _) = self.waiting.front()?;
        let is_passed = (agreed.offset, agreed.round) >= (needed.offset, needed.round) && agreed.slots >= needed.slots;
        if is_passed { self.waiting.pop_front().map(|(_, waiter)| waiter) } else { None }
    }

    pub fn take_all(&mut self) -> Vec<T> {
        self.waiting.drain(..).map(|(_, waiter)| waiter).chain(self.arrived.drain(..)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_waits_for_its_round_or_for_later_bytes() {
        for (offset, round, slots, passes) in
            [(9, 3, 1, false), (10, 2, 1, false), (10, 3, 1, true), (11, 0, 1, true), (11, 3, 0, false)]
        {
            let mut barriers = Barriers::default();
            barriers.add(());
            barriers.place(Watermark { offset: Offset(10), round: 3, slots: 1 });
            assert_eq!(barriers.next_passed(Watermark { offset: Offset(offset), round, slots }).is_some(), passes);
        }
    }
}
