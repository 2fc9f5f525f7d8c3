//! A core's background work that shrinks the node's memory: [`defrag`]mentation, and compression of [`cold`] values.
//!
//! Both run in slices between commands. With nothing to do, a turn costs a few comparisons.

mod cold;
pub mod defrag;
mod pace;
mod zstd;

use super::Core;
use crate::observe::slabs;
use std::time::Duration;

#[derive(Default)]
pub struct Compaction {
    defrag: defrag::Defragmenter,
    cold: cold::ColdWalk,
}

impl Compaction {
    /// Does the slices that are due. `wake_all` makes all cores take a turn.
    #[inline]
    pub fn advance(&mut self, core: &mut Core, wake_all: impl Fn()) {
        self.defrag.advance(core, wake_all);
        self.cold.advance(core);
    }

    /// Call this several times a second.
    pub fn maintain(&mut self, core: &mut Core) {
        slabs::flush_cache();
        self.cold.maintain(core);
    }

    /// The time until the next slice. `None`: no work is under way that could go on.
    pub fn rest(&self, core: &Core) -> Option<Duration> {
        self.defrag.rest(core).into_iter().chain(self.cold.rest(core)).min()
    }
}
