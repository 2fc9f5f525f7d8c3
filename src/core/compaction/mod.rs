//! A core's background work that shrinks the node's memory: [`defrag`]mentation, and compression of [`cold`] values.
//!
//! Both run in slices between commands. With nothing to do, a turn costs a few comparisons.

mod cold;
pub(crate) mod defrag;
mod pace;
mod shortage;
mod waste;
mod zstd;

use super::store::Store;
use super::timing::Profiler;
use super::view::CoreView;
use crate::observe::{memory, slabs};
use kvconfig::Config;
use kvshard::keyspace::dictionaries::Train;
use std::time::Duration;

pub(crate) use shortage::can_make_room;

/// Bytes by which the data may grow before a load has to compress it.
pub(crate) fn plain_room_for_loads(config: &Config) -> u64 {
    match config.compress_idle_ms {
        0 if shortage::applies(config) => shortage::room(config),
        0 => u64::MAX,
        _ => 0,
    }
}

/// How a load trains dictionaries; `None` if compression is off.
pub(crate) fn training_for_loads(config: &Config) -> Option<Train> {
    (config.compress_idle_ms > 0 || shortage::applies(config)).then_some(|sample| {
        memory::map_large_c_blocks();
        zstd::train(sample)
    })
}

#[derive(Default)]
pub(crate) struct Compaction {
    defrag: defrag::Defragmenter,
    cold: cold::ColdWalk,
}

impl Compaction {
    /// Does the slices that are due. `wake_all` makes all cores take a turn.
    #[inline]
    pub(crate) fn advance(&mut self, view: &mut CoreView, store: &mut Store, profiler: &mut Profiler, wake_all: impl Fn()) {
        self.defrag.advance(view, store, profiler, &wake_all);
        self.cold.advance(view, store, &wake_all);
    }

    /// Call this several times a second.
    pub(crate) fn maintain(&mut self, view: &CoreView, store: &mut Store) {
        slabs::flush_cache();
        self.cold.maintain(view, store);
    }

    /// The time until the next slice. `None`: no work is under way that could go on.
    pub(crate) fn rest(&self, view: &CoreView, store: &Store) -> Option<Duration> {
        self.defrag.rest(view, store).into_iter().chain(self.cold.rest(view, store)).min()
    }
}
