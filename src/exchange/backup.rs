//! The state of the node's one backup, shared by the commands, the first core and the coordinator.
//!
//! ```text
//! idle ─START─▶ pending ─first core─▶ snapshotting ─base written─▶ incrementing ─SEAL─▶ sealed ─CLEANUP or time─▶ idle
//!                  └──────────────────────────┴─── ABORT, or a fault ───┴─▶ failed ─START or CLEANUP
//! ```
//!
//! Any thread may change the state. Only the coordinator touches the files: it removes them once the state has none.

use super::Asker;
use crate::observe::clock::SteadyMs;
use crate::observe::log;
use crate::persistence::segment::SegmentSeq;
use std::path::PathBuf;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum BackupState {
    #[default]
    Idle,
    /// Waits until a rewrite may begin.
    Pending,
    /// That rewrite is writing the base.
    Snapshotting,
    /// The base is in the backup's directory, and the log has all changes since.
    Incrementing,
    Sealed,
    Failed,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct BackupStatus {
    pub state: BackupState,
    /// Why the backup has failed; otherwise empty.
    pub error: String,
    /// Milliseconds since 1970; 0: not yet.
    pub started_ms: i64,
    pub sealed_ms: i64,
    /// The same moment as `sealed_ms`.
    pub ttl_began_ms: SteadyMs,
    /// The absolute paths of the files that are complete.
    pub files: Vec<PathBuf>,
}

/// What the coordinator is to do for the backup.
pub(crate) enum BackupOrder {
    Start(Asker),
    /// With the segment of each core and its length in bytes, at one instant. Empty if logging was off.
    Seal(Asker, Vec<(SegmentSeq, u64)>),
    Abort(Asker),
    Cleanup(Asker),
    /// Another thread has ended the backup.
    RemoveFiles,
}

impl BackupState {
    pub(crate) fn name(self) -> &'static str {
        match self {
            BackupState::Idle => "idle",
            BackupState::Pending => "pending",
            BackupState::Snapshotting => "snapshotting",
            BackupState::Incrementing => "incrementing",
            BackupState::Sealed => "sealed",
            BackupState::Failed => "failed",
        }
    }

    pub(crate) fn is_in_progress(self) -> bool {
        self == BackupState::Pending || self.needs_log()
    }

    /// Whether changes must be logged without a gap, even with `appendonly no`.
    pub(crate) fn needs_log(self) -> bool {
        matches!(self, BackupState::Snapshotting | BackupState::Incrementing)
    }
}

impl BackupStatus {
    pub(crate) fn fail(&mut self, error: &str) {
        log::warning(&format!("The backup has failed: {error}"));
        *self = BackupStatus {
            state: BackupState::Failed,
            error: error.to_owned(),
            started_ms: self.started_ms,
            ..BackupStatus::default()
        };
    }

    /// Reports that the log may lack changes. True if the backup depended on it, and has failed.
    pub(crate) fn break_off(&mut self, error: &str) -> bool {
        let fails = self.state.needs_log();
        if fails {
            self.fail(error);
        }
        fails
    }
}
