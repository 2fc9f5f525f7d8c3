//! Whether a member's disk is fit for a leader.

use super::Local;
use crate::history::Offset;

/// A disk has failed if it has given errors for so long, or has finished no write for so long.
const ERRORS_MS: i64 = 1000;
const STALL_MS: i64 = 10_000;

pub(super) struct Fitness {
    /// When the disk last had no error.
    sound_ms: i64,
    /// When the member's log last got on or was complete, and its end then.
    progress_ms: i64,
    kept: Option<Offset>,
}

impl Fitness {
    pub(super) fn new(now: i64) -> Fitness {
        Fitness { sound_ms: now, progress_ms: now, kept: None }
    }

    pub(super) fn watch(&mut self, now: i64, local: &Local) {
        if !local.has_disk_error {
            self.sound_ms = now;
        }
        let is_behind = local.end.is_some_and(|(_, end)| local.kept < Some(end));
        if std::mem::replace(&mut self.kept, local.kept) != local.kept || !is_behind {
            self.progress_ms = now;
        }
    }

    pub(super) fn has_failed(&self, now: i64) -> bool {
        now - self.sound_ms >= ERRORS_MS || now - self.progress_ms >= STALL_MS
    }
}
