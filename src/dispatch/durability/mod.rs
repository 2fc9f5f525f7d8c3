//! A core's part in files and replication: its [`log`], the [`snapshot`] of its shard, [`loading`], and the primary's stream
//! ([`apply`]).

pub mod apply;
pub mod holding;
pub mod loading;
pub mod log;
pub mod snapshot;

use std::collections::VecDeque;

#[derive(Default)]
pub struct Durability {
    /// Output and messages that wait until the log is durable.
    pub holding: holding::Holding,
    awaiting_segments: VecDeque<log::AwaitingSegments>,
    /// Logging is being switched off.
    turning_off: bool,
    /// When the write that DEBUG AOF-FLUSH-SLEEP delays under `always` may start, milliseconds since 1970.
    flush_due_ms: Option<i64>,
    snapshot: snapshot::CutStream,
    loader: loading::Loader,
    applier: apply::Applier,
}

impl Durability {
    /// Called when the operation that was begun to switch logging off does so.
    pub fn has_turned_off(&mut self) {
        self.turning_off = false;
    }

    pub fn is_loading(&self) -> bool {
        !self.loader.steps.is_empty()
    }

    pub fn queue_load(&mut self, step: crate::exchange::coordinator::Load) {
        self.loader.steps.push_back(step);
    }

    #[cfg(test)]
    pub fn awaits_segments(&self) -> bool {
        !self.awaiting_segments.is_empty()
    }
}
