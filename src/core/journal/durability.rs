//! Holds messages back until the changes behind them are on disk, under `appendfsync always`.
//!
//! Messages to subscribers and the replication stream are passed on at once, so that they keep the order of the changes. Each
//! carries an [`Until`]; the receiver (the subscribers' core, or the executor for replicas) stops at the first message whose
//! change is not on disk. The core that made the change keeps the matching [`Undurable`], and drops it once its log is durable up
//! to that change. Dropping an `Undurable` for any reason releases the messages.

use super::Journal;
use crate::core::store::Store;
use crate::core::view::CoreView;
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

impl Journal {
    /// Releases the positions of this core's log up to `durable`. True if any of them was awaited elsewhere.
    pub(crate) fn reach_awaited(&mut self, durable: u64) -> bool {
        self.awaited_elsewhere.reached(durable)
    }

    /// Keeps a token until this core's changes so far are on disk. False: they are, and it is dropped.
    pub(crate) fn keep_until_durable(&mut self, view: &CoreView, store: &mut Store, token: Undurable) -> bool {
        self.hold_position(view, store).map(|position| self.awaited_elsewhere.0.push_back((position, token))).is_some()
    }

    /// When messages about this core's changes so far may be delivered.
    pub(crate) fn until_durable(&mut self, view: &CoreView, store: &mut Store) -> Until {
        if view.config().appendfsync != AppendFsync::Always || !self.log.is_on() {
            return Until::default();
        }
        self.seal(view, store);
        let until = self.log.hold_position().map(|position| self.awaited_elsewhere.position(position));
        until.unwrap_or_default().of_core(view.id())
    }

    /// Whether other threads wait for a position of this core's log.
    pub(crate) fn is_awaited(&self) -> bool {
        !self.awaited_elsewhere.0.is_empty()
    }

    /// The end of this core's log, for another core's to depend on. `None`: it is durable.
    pub(crate) fn position_for_dependent(&mut self, view: &CoreView) -> Option<Until> {
        let end = self.log.pending_end()?;
        self.log.note_dependent();
        Some(self.awaited_elsewhere.position(end).of_core(view.id()))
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
