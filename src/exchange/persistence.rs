//! The state of saving and loading, read by the gate, INFO and the persistence commands.
//!
//! Changed by the coordinator and by any thread that requests a save. The command path reads only the flags, once per turn of a
//! core's loop.

use super::Asker;
use super::backup::BackupStatus;
use super::coordinator::QUEUED_BYTES_MAX;
use super::phase::{Phase, SharedPhase};
use super::pieces::{PieceSender, Restraint};
use crate::observe::clock::{AtomicSteadyMs, Moment, SteadyMs};
use crate::observe::events;
use crate::persistence::segment::SegmentSeq;
use kvconfig::Config;
use kvreplication::primary::request::Contents;
use kvshard::keyspace::NewerForm;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

/// The persistence of the node, shared by all of its cores and the coordinator.
pub(crate) struct Persistence {
    /// Changed only while `rdb` is locked, so that no save begins at the same moment.
    phase: SharedPhase,
    /// The last background save failed.
    pub rdb_failed: AtomicBool,
    /// The last errno from the append-only file; see [`Persistence::aof_error`].
    pub aof_errno: AtomicI32,
    /// Number of cores whose log can't be written, or has lost data that no new base covers yet.
    pub failing_logs: AtomicUsize,
    /// Sequence numbers of the newest segment whose fsync failed, and of the first segment that the last base does not cover.
    pub doubtful_segment: AtomicI64,
    pub first_kept: AtomicI64,
    /// Whether changes are logged. Changed only while one operation holds all shards.
    pub logging: AtomicBool,
    /// The append-only file's base is written, so the file holds the whole data set except for changes not yet synced.
    pub is_founded: AtomicBool,
    /// A full synchronization has replaced the data set, and the log's new base is not written yet.
    pub lacks_base: AtomicBool,
    segments: Mutex<Arc<[SegmentSeq]>>,
    /// Tells the running save to abort without producing a file.
    pub give_up: AtomicBool,
    /// Seconds since 1970 of the last save (before the first: of the start).
    pub last_save: AtomicI64,
    /// The same moment, for save points.
    pub last_save_ms: AtomicSteadyMs,
    /// Seconds since 1970 of the last save, or before the first of the snapshot that the start has loaded. 0: there is neither.
    pub snapshot_s: AtomicI64,
    /// Number of changes included in the last save.
    pub saved_changes: AtomicU64,
    /// Keys that the save under way has written.
    pub keys_written: AtomicU64,
    /// Number of shards that have not finished the last cut. An aborted cut continues for a while after its save has ended.
    pub cutting_shards: AtomicUsize,
    /// Bytes of records that may queue up in a shard before the node's writes are blocked.
    pub waiting_bytes_max: AtomicUsize,
    /// Number of shards over `waiting_bytes_max`.
    pub full_shards: AtomicUsize,
    pub holds: kvshard::keyspace::cut::Holds,
    /// The forms of values of which the server log has warned that older servers cannot read them.
    told_forms: Mutex<BTreeSet<NewerForm>>,
    pub load: LoadProgress,
    rdb: Mutex<RdbStatus>,
    aof: Mutex<AofStatus>,
    /// No other lock is taken while this one is held.
    backup: Mutex<BackupStatus>,
}

/// Progress of the current load, or the results of the last one.
#[derive(Debug, Default)]
pub(crate) struct LoadProgress {
    /// Seconds since 1970.
    pub began_s: AtomicI64,
    /// Total size of all files, and the bytes read from them so far.
    pub total_bytes: AtomicU64,
    pub read_bytes: AtomicU64,
    /// Memory in use when the RDB file was written, as recorded in the file.
    pub rdb_used_memory: AtomicU64,
    /// Keys of RDB files.
    pub keys_loaded: AtomicU64,
    pub keys_expired: AtomicU64,
    pub empty_skipped: AtomicU64,
    /// Bytes of records and commands that the cores have applied.
    pub applied_bytes: AtomicU64,
}

/// The purpose of a save.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Saving {
    /// SAVE: the client waits for the file.
    Foreground(Asker),
    /// BGSAVE, or a save point.
    Background,
    /// For replicas. `streamed`: sent directly to them instead of written to a file.
    Replicas { streamed: bool, contents: Contents },
    /// The final save before shutdown.
    Shutdown,
    /// The base of the append-only file. It covers all segments before `first_kept`.
    Rewrite { first_kept: i64 },
    /// DEBUG RELOAD: the file is loaded after it.
    Reload(Reload),
}

/// Why no save may begin now.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Busy {
    /// A data set is being loaded, so the file would contain only part of it.
    Loading,
    /// Another save is running.
    Saving(Saving),
}

/// What DEBUG RELOAD asks for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reload {
    pub asker: Asker,
    /// Flush the data in memory before loading.
    pub empties: bool,
    /// Keys from the file overwrite existing keys.
    pub replaces: bool,
}

/// The status of RDB saves.
#[derive(Debug)]
pub(crate) struct RdbStatus {
    pub running: Option<Running>,
    /// BGSAVE SCHEDULE is to begin when nothing else is running.
    pub scheduled: bool,
    /// The last attempt in the background.
    pub last_try_ms: SteadyMs,
    /// How long the last background save has taken, seconds; -1: there was none.
    pub last_duration_s: i64,
    /// Saves that clients and save points have begun.
    pub saves: u64,
    /// Background saves that have failed since the last file was written.
    pub consecutive_failures: u64,
    /// Number of shutdown saves begun so far.
    last_saves: u32,
    /// Where the cores send their pieces, while a save runs.
    pub pieces: Option<PieceSender>,
}

/// The status of the append-only file.
#[derive(Debug, Default)]
pub(crate) struct AofStatus {
    /// A rewrite is to begin when nothing else is running.
    pub scheduled: bool,
    /// How long the last rewrite has taken, seconds; -1: there was none.
    pub last_duration_s: i64,
    pub last_failed: bool,
    /// The log has no base: appending must be switched off, and on again if `appendonly` is set.
    pub begins_anew: bool,
    /// The log is on only for a backup, which has its base. No stored manifest lists its segments.
    pub is_temporary: bool,
    pub rewrites: u64,
    pub consecutive_failures: u64,
    /// The last attempt.
    pub last_try_ms: SteadyMs,
    pub settled: Settled,
    /// Total size in bytes after the last rewrite, or at startup.
    pub base_bytes: u64,
    pub base: crate::persistence::digests::BaseDigest,
}

/// The append-only files that are not appended to any more.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Settled {
    pub files: usize,
    pub bytes: u64,
}

impl RdbStatus {
    /// Marks the running save as ended, so that the next may begin. Returns its duration in seconds.
    pub(crate) fn has_ended(&mut self) -> i64 {
        self.pieces = None;
        self.running.take().map_or(-1, |running| running.began.elapsed().as_secs() as i64)
    }
}

impl AofStatus {
    pub(crate) fn rewrite_failed(&mut self) {
        events::note(events::Kind::Trouble, "A rewrite of the append-only file has failed.");
        self.last_failed = true;
        self.consecutive_failures += 1;
    }
}

/// A save that was ordered and has not ended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Running {
    pub saving: Saving,
    pub began: Moment,
    /// Number of keys at the cut; 0 before the cut.
    pub keys: u64,
    /// The save is the rewrite that writes a backup's base.
    pub is_for_backup: bool,
}

impl Persistence {
    /// Whether `appendonly` is set and the rewrite that creates the file, or begins it anew, is about to start.
    pub(crate) fn is_to_begin_appending(&self, appendonly: bool) -> bool {
        let aof = self.aof();
        let is_begun =
            (self.logging.load(Ordering::Acquire) && !aof.begins_anew && !aof.is_temporary) || aof.consecutive_failures > 0;
        appendonly && !is_begun && self.phase() == Phase::Serving
    }

    /// `now_s`: seconds since 1970.
    pub(crate) fn new(now_s: i64) -> Self {
        let rdb = RdbStatus {
            running: None,
            scheduled: false,
            last_try_ms: SteadyMs::default(),
            last_duration_s: -1,
            saves: 0,
            consecutive_failures: 0,
            last_saves: 0,
            pieces: None,
        };
        Persistence {
            phase: SharedPhase::default(),
            rdb_failed: AtomicBool::new(false),
            aof_errno: AtomicI32::new(0),
            failing_logs: AtomicUsize::new(0),
            doubtful_segment: AtomicI64::new(-1),
            first_kept: AtomicI64::new(0),
            logging: AtomicBool::new(false),
            is_founded: AtomicBool::new(false),
            lacks_base: AtomicBool::new(false),
            segments: Mutex::new(Arc::new([])),
            give_up: AtomicBool::new(false),
            last_save: AtomicI64::new(now_s),
            last_save_ms: AtomicSteadyMs::new(SteadyMs::now()),
            snapshot_s: AtomicI64::new(0),
            saved_changes: AtomicU64::new(0),
            keys_written: AtomicU64::new(0),
            cutting_shards: AtomicUsize::new(0),
            waiting_bytes_max: AtomicUsize::new(0),
            full_shards: AtomicUsize::new(0),
            holds: Default::default(),
            told_forms: Default::default(),
            load: LoadProgress::default(),
            rdb: Mutex::new(rdb),
            aof: Mutex::new(AofStatus { last_duration_s: -1, ..AofStatus::default() }),
            backup: Mutex::default(),
        }
    }

    /// Whether the data set can be restored from the append-only file on disk.
    pub(crate) fn is_appended(&self) -> bool {
        self.logging.load(Ordering::Acquire) && self.is_founded.load(Ordering::Acquire)
    }

    /// Whether the node writes to the append-only directory.
    pub(crate) fn uses_aof_directory(&self) -> bool {
        self.logging.load(Ordering::Acquire) || matches!(self.may_save(), Err(Busy::Saving(Saving::Rewrite { .. })))
    }

    /// The errno that prevents writing the append-only file; `None` unless some core's log is failing.
    pub(crate) fn aof_error(&self) -> Option<i32> {
        (self.failing_logs.load(Ordering::Acquire) > 0).then(|| self.aof_errno.load(Ordering::Acquire))
    }

    /// Whether writes are refused because the last save has failed.
    pub(crate) fn save_stops_writes(&self, config: &Config) -> bool {
        self.rdb_failed.load(Ordering::Relaxed) && config.stop_writes_on_bgsave_error && !config.save.is_empty()
    }

    /// Whether a failed fsync may have lost data that no base covers yet.
    pub(crate) fn has_doubts(&self) -> bool {
        self.doubtful_segment.load(Ordering::Acquire) >= self.first_kept.load(Ordering::Acquire)
    }

    /// Returns true on the first call for each form: the caller then logs its warning.
    pub(crate) fn is_untold(&self, form: NewerForm) -> bool {
        self.told_forms.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).insert(form)
    }

    pub(crate) fn rdb(&self) -> MutexGuard<'_, RdbStatus> {
        self.rdb.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// The segments that the shards log to, by shard.
    pub(crate) fn segments(&self) -> Arc<[SegmentSeq]> {
        self.segments.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).clone()
    }

    /// Call only while holding all shards, or before any shard has started.
    pub(crate) fn set_segments(&self, segments: Arc<[SegmentSeq]>) {
        *self.segments.lock().unwrap_or_else(|poisoned| poisoned.into_inner()) = segments;
    }

    pub(crate) fn aof(&self) -> MutexGuard<'_, AofStatus> {
        self.aof.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    pub(crate) fn backup(&self) -> MutexGuard<'_, BackupStatus> {
        self.backup.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    pub(crate) fn is_saving_for_backup(&self) -> bool {
        self.rdb().running.is_some_and(|running| running.is_for_backup)
    }

    /// Resets the progress counters at the start of a load.
    pub(crate) fn begin_load(&self, now_s: i64, total_bytes: u64) {
        let LoadProgress { began_s, total_bytes: total, read_bytes, .. } = &self.load;
        let LoadProgress { rdb_used_memory, keys_loaded, keys_expired, empty_skipped, applied_bytes, .. } = &self.load;
        began_s.store(now_s, Ordering::Relaxed);
        total.store(total_bytes, Ordering::Relaxed);
        for figure in [read_bytes, rdb_used_memory, keys_loaded, keys_expired, empty_skipped, applied_bytes] {
            figure.store(0, Ordering::Relaxed);
        }
    }

    #[inline]
    pub(crate) fn phase(&self) -> Phase {
        self.phase.get()
    }

    /// Enters `phase`, a loading phase, which closes the node to clients while a data set is loaded.
    pub(crate) fn close(&self, phase: Phase) {
        let _no_save_begins = self.rdb();
        self.phase.set(phase);
    }

    /// Like [`Persistence::close`], for a data set that replaces the current one. Aborts a running save; if that is the shutdown
    /// save, the node exits without it.
    pub(crate) fn close_for_another(&self, phase: Phase) {
        self.close(phase);
        self.give_up.store(true, Ordering::Relaxed);
    }

    /// Loading has ended.
    pub(crate) fn open(&self) {
        let _no_save_begins = self.rdb();
        if self.phase().is_loading() {
            self.phase.set(Phase::Serving);
        }
    }

    /// Resumes serving when the node does not shut down after its last save.
    pub(crate) fn release_data(&self) {
        let _no_save_begins = self.rdb();
        if self.phase().is_last_save() {
            self.phase.set(Phase::Serving);
        }
    }

    /// Whether a save could begin now. Another thread may start one first: only [`Persistence::begin_save`] reserves the save.
    pub(crate) fn may_save(&self) -> Result<(), Busy> {
        self.may_save_beside(&self.rdb())
    }

    fn may_save_beside(&self, rdb: &RdbStatus) -> Result<(), Busy> {
        match (self.phase(), rdb.running) {
            (Phase::Loading | Phase::LoadingBeside { .. }, _) => Err(Busy::Loading),
            // Even if that save has just finished, because the node then exits.
            (Phase::LastSave(_), _) => Err(Busy::Saving(Saving::Shutdown)),
            (Phase::Serving, Some(running)) => Err(Busy::Saving(running.saving)),
            (Phase::Serving, None) => Ok(()),
        }
    }

    /// Reserves the one save that may run at a time. Every save begins here. The shutdown save and the save of DEBUG RELOAD also
    /// change the phase.
    pub(crate) fn begin_save(&self, saving: Saving) -> Result<(), Busy> {
        let mut rdb = self.rdb();
        self.may_save_beside(&rdb)?;
        if matches!(saving, Saving::Background) {
            rdb.last_try_ms = SteadyMs::now();
        }
        rdb.saves += u64::from(matches!(saving, Saving::Foreground(_) | Saving::Background));
        rdb.running = Some(Running { saving, began: Moment::now(), keys: 0, is_for_backup: false });
        self.keys_written.store(0, Ordering::Relaxed);
        self.give_up.store(false, Ordering::Relaxed);
        match saving {
            Saving::Shutdown => {
                rdb.last_saves += 1;
                self.phase.set(Phase::LastSave(rdb.last_saves));
            }
            Saving::Reload(_) => self.phase.set(Phase::Loading),
            _ => {}
        }
        Ok(())
    }

    /// Whether the running save has room for a slice of a large value for which a writer waits. If not, the coordinator
    /// learns of that writer.
    pub(crate) fn admits_slice(&self) -> bool {
        let rdb = self.rdb();
        let Some(flow) = rdb.pieces.as_ref().map(PieceSender::flow) else { return true };
        // The records for which all writers wait go first.
        let limit = if self.full_shards.load(Ordering::Relaxed) > 0 { QUEUED_BYTES_MAX / 2 } else { flow.budget_bytes() / 4 };
        // The cut goes on with the record that is wanted, which may be another one.
        let admits = flow.queued_bytes() < limit && !matches!(flow.restraint(), Restraint::OnlyRecord { .. });
        if !admits {
            flow.note_awaited();
        }
        admits
    }

    /// Called when the whole data set is flushed: aborts a background save to the RDB file.
    pub(crate) fn flushed_all(&self) {
        let writes_file =
            |running: Running| matches!(running.saving, Saving::Background | Saving::Replicas { streamed: false, .. });
        if self.rdb().running.is_some_and(writes_file) {
            self.give_up.store(true, Ordering::Relaxed);
        }
    }

    /// The number of sets of segments that a rewrite would replace.
    pub(crate) fn earlier_sets(&self, cores: usize) -> usize {
        self.aof().settled.files / cores
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_save_runs_at_a_time_and_none_while_a_data_set_is_loaded() {
        let persistence = Persistence::new(0);
        persistence.begin_save(Saving::Background).expect("nothing else is running");
        assert!(matches!(persistence.begin_save(Saving::Shutdown), Err(Busy::Saving(Saving::Background))));
        assert_eq!(persistence.phase(), Phase::Serving);
        persistence.rdb().has_ended();
        persistence.close(Phase::LoadingBeside { shows_old: true });
        assert!(matches!(persistence.may_save(), Err(Busy::Loading)));
        persistence.open();
        assert!(persistence.may_save().is_ok());
    }

    #[test]
    fn each_last_save_is_a_phase_of_its_own() {
        let persistence = Persistence::new(0);
        let begin = || {
            persistence.begin_save(Saving::Shutdown).expect("nothing else is running");
            persistence.rdb().has_ended();
            persistence.phase()
        };
        let first = begin();
        // The end of the startup load does not end the last-save phase.
        persistence.open();
        assert_eq!(persistence.phase(), first);
        assert!(matches!(persistence.may_save(), Err(Busy::Saving(Saving::Shutdown))));
        persistence.release_data();
        assert_eq!(persistence.phase(), Phase::Serving);
        assert_ne!(begin(), first);
    }

    #[test]
    fn a_primarys_data_set_takes_the_place_of_the_last_save() {
        let persistence = Persistence::new(0);
        persistence.begin_save(Saving::Shutdown).expect("nothing else is running");
        persistence.close_for_another(Phase::Loading);
        persistence.release_data();
        assert!(persistence.phase() == Phase::Loading && persistence.give_up.load(Ordering::Relaxed));
    }

    /// Regression: a shutdown right after a full synchronization left the files of the former data set.
    #[test]
    fn a_file_that_begins_anew_has_no_base_yet() {
        let persistence = Persistence::new(0);
        persistence.logging.store(true, Ordering::Release);
        assert!(!persistence.is_to_begin_appending(true));
        persistence.aof().begins_anew = true;
        assert!(persistence.is_to_begin_appending(true));
    }
}
