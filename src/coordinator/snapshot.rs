//! Writing a snapshot: the cores' records go into a temporary file as they arrive, which then replaces the old file.

use super::Coordinator;
use super::aof::AofError;
use super::body::Body;
use super::sequencer::{Run, Sequencer};
use super::stored;
use crate::core::shared::Node;
use crate::exchange::coordinator::{Snapshot, ToCore};
use crate::exchange::peers::{SnapshotStep, ToPeers};
use crate::exchange::persistence::Saving;
use crate::exchange::pieces::{Flow, Piece};
use crate::observe::clock::{self, Moment, SteadyMs};
use crate::observe::{events, log};
use crate::persistence::disk::FileLayer;
use crate::wait;
use crossbeam_channel::RecvTimeoutError;
use kvconfig::structures::os_reason;
use kvshard::codec::rdb::file::Checksum;
use kvshard::codec::rdb::{Compression, RDB_VERSION};
use kvshard::keyspace::cut::CutStep;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Bytes that are written at once.
const WRITE_BYTES: usize = 256 << 10;
/// Bytes between incremental syncs, which keep the final sync short (`rdb-save-incremental-fsync`). As in Redis 7; a sync of 32
/// MiB stopped a whole virtual machine for 9 ms.
const SYNC_BYTES: u64 = 4 << 20;
/// How often a save checks for cancellation while it waits for a piece.
const LOOK: Duration = Duration::from_millis(20);

/// Why the save failed.
#[derive(Debug)]
pub(crate) enum SaveError {
    Create(PathBuf, io::Error),
    /// With Redis's name for the step.
    Write(&'static str, io::Error),
    Rename {
        from: PathBuf,
        to: PathBuf,
        error: io::Error,
    },
    Aof(AofError),
    /// The tier has not given a value back.
    Unreadable,
    /// Cancelled by FLUSHALL or shutdown.
    GivenUp,
}

impl std::fmt::Display for SaveError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let name = |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let root = || std::env::current_dir().map_or_else(|_| "unknown".to_owned(), |path| path.display().to_string());
        match self {
            SaveError::Create(path, error) => write!(
                f,
                "Failed opening the temp RDB file {} (in server root dir {}) for saving: {}",
                name(path),
                root(),
                os_reason(error)
            ),
            SaveError::Write(step, error) => write!(f, "Write error saving DB on disk({step}): {}", os_reason(error)),
            SaveError::Rename { from, to, error } => write!(
                f,
                "Error moving temp DB file {} on the final destination {} (in server root dir {}): {}",
                name(from),
                name(to),
                root(),
                os_reason(error)
            ),
            SaveError::Unreadable => f.write_str("A value could not be read from tiering-dir, so nothing is saved"),
            SaveError::GivenUp => f.write_str("Saving was given up"),
            SaveError::Aof(error) => write!(f, "{error}"),
        }
    }
}

impl Coordinator {
    /// Writes a snapshot, and reports the outcome.
    pub(super) fn save(&mut self, disk: &mut impl FileLayer, snapshot: Snapshot) {
        let result = match snapshot.saving {
            Saving::Rewrite { first_kept } => self.write_base(disk, &snapshot, first_kept),
            Saving::Replicas { streamed: true, .. } => self.stream(disk, &snapshot),
            _ => self.write_rdb(disk, &snapshot),
        };
        let now = clock::wall_ms();
        self.node.diagnostics.timeline().mark_save(now);
        // This makes the cores abandon their cuts.
        snapshot.flow.close();
        let Snapshot { saving, changes, pieces, path, .. } = snapshot;
        drop(pieces);
        match saving {
            Saving::Replicas { streamed, .. } => self.settle_for_replicas(streamed, path, changes, &result),
            Saving::Rewrite { .. } => self.settle_rewrite(disk, &result),
            _ => self.settle(saving, changes, &result),
        }
    }

    fn settle_for_replicas(&self, streamed: bool, path: PathBuf, changes: u64, result: &Result<(), SaveError>) {
        self.note_outcome((!streamed).then_some(changes), result);
        match result {
            Ok(()) if streamed => log::notice("Background RDB transfer terminated with success"),
            Ok(()) => log::notice("Background saving terminated with success"),
            Err(SaveError::GivenUp) => log::warning("Background transfer terminated by signal 10"),
            Err(_) => log::warning("Background transfer error"),
        }
        let step = match result {
            Ok(()) if streamed => SnapshotStep::Whole,
            Ok(()) => self.open_for_replicas(&path).unwrap_or_else(|error| {
                log::warning(&format!("SYNC failed. Can't open/stat DB after BGSAVE: {error}"));
                SnapshotStep::Failed
            }),
            Err(_) => SnapshotStep::Failed,
        };
        self.node.persistence.rdb().has_ended();
        self.node.replication.tell(ToPeers::Snapshot(step));
    }

    /// Opens the file that was written for replicas, before the next save can replace it.
    fn open_for_replicas(&self, path: &Path) -> io::Result<SnapshotStep> {
        let (file, config) = (File::open(path)?, self.node.current_config());
        let bytes = file.metadata()?.len();
        if config.rdb_del_sync_files && !config.keeps_data() {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            log::notice(&format!("Removing the RDB file {name} used to feed replicas in a persistence-less instance"));
            // The open file can still be read.
            let _gone_already = std::fs::remove_file(path);
        }
        Ok(SnapshotStep::File { file, bytes })
    }

    fn write_rdb(&mut self, disk: &mut impl FileLayer, snapshot: &Snapshot) -> Result<(), SaveError> {
        let temporary = temporary_name(&snapshot.path);
        self.write(disk, snapshot, Target { temporary: &temporary, path: &snapshot.path, form: Form::Rdb })
    }

    pub(super) fn write(&mut self, disk: &mut impl FileLayer, snapshot: &Snapshot, target: Target<'_>) -> Result<(), SaveError> {
        let (node, checksum) = (self.node.clone(), self.checksum());
        write(disk, snapshot, target, checksum, |disk| self.attend(disk), written(&node))
    }

    pub(super) fn checksum(&self) -> Checksum {
        if self.node.current_config().rdbchecksum { Checksum::On } else { Checksum::Off }
    }

    /// See [`Order::SaveEmpty`](crate::exchange::coordinator::Order::SaveEmpty).
    pub(super) fn save_empty(&self, disk: &mut impl FileLayer, changes: u64) {
        let config = self.node.current_config();
        let path = config.dir.resolve(config.dbfilename.path());
        let result = self.write_empty(disk, Target { temporary: &temporary_name(&path), path: &path, form: Form::Rdb });
        self.node.persistence.rdb().saves += 1;
        self.note_outcome(Some(changes), &result);
        for core in self.node.order.resume_commits() {
            self.to_cores.wake(core);
        }
    }

    /// Writes a file without keys.
    pub(super) fn write_empty(&self, disk: &mut impl FileLayer, target: Target<'_>) -> Result<(), SaveError> {
        let Target { path, form, .. } = target;
        let (_, pieces) = crossbeam_channel::bounded(0);
        let snapshot = Snapshot {
            is_beside_log: self.node.persistence.is_appended(),
            functions: self.node.functions.get(),
            catalog: self.node.search.catalog.get(),
            saving: Saving::Rewrite { first_kept: i64::MAX },
            path: path.to_owned(),
            compression: Compression::None,
            hasher: ahash::RandomState::new(),
            key_delay_us: 0,
            pieces,
            flow: Arc::new(Flow::new(0)),
            is_for_commands: form == Form::Commands,
            cores: 0,
            databases: Vec::new(),
            format: RDB_VERSION,
            changes: 0,
            position: None,
        };
        write(disk, &snapshot, target, self.checksum(), |_| Ok(()), |_| {})
    }

    fn settle_rewrite(&mut self, disk: &mut impl FileLayer, result: &Result<(), SaveError>) {
        if let Err(error) = result {
            log::warning(&error.to_string());
            self.forget_unstored(disk);
        }
        match result {
            Ok(()) => {
                log::notice("Background AOF rewrite terminated with success");
                log::notice("Background AOF rewrite finished successfully");
            }
            // As Redis: a rewrite that was stopped on purpose is no failure.
            Err(SaveError::GivenUp) => log::warning("Background AOF rewrite terminated by signal 10"),
            Err(_) => log::warning("Background AOF rewrite terminated with error"),
        }
        let mut rdb = self.node.persistence.rdb();
        let mut aof = self.node.persistence.aof();
        match result {
            Ok(()) => (aof.last_failed, aof.consecutive_failures) = (false, 0),
            Err(SaveError::GivenUp) => {}
            Err(_) => aof.rewrite_failed(),
        }
        aof.rewrites += 1;
        aof.last_duration_s = rdb.has_ended();
        aof.last_try_ms = SteadyMs::now();
    }

    /// `changes` is the change count that the saved file covers.
    fn note_outcome(&self, changes: Option<u64>, result: &Result<(), SaveError>) {
        let persistence = &self.node.persistence;
        match (result, changes) {
            (Ok(()), Some(changes)) => {
                persistence.last_save.store(clock::wall_ms() / 1000, Ordering::Relaxed);
                persistence.snapshot_s.store(clock::wall_ms() / 1000, Ordering::Relaxed);
                persistence.last_save_ms.store(SteadyMs::now(), Ordering::Relaxed);
                persistence.saved_changes.store(changes, Ordering::Relaxed);
                // Any successful save clears the error: no save point is due afterwards, so no background save would clear it.
                if persistence.rdb_failed.swap(false, Ordering::Relaxed) {
                    events::note(events::Kind::Success, "A save has succeeded again.");
                }
                persistence.rdb().consecutive_failures = 0;
                log::notice("DB saved on disk");
            }
            (Ok(()), None) => {}
            (Err(error), _) => {
                log::warning(&error.to_string());
                // Only a snapshot for replicas can be without a file, and their events tell of it.
                if changes.is_some() && !matches!(error, SaveError::GivenUp) {
                    events::note(events::Kind::Trouble, format!("A save has failed. {error}"));
                }
            }
        }
    }

    fn settle(&self, saving: Saving, changes: u64, result: &Result<(), SaveError>) {
        let persistence = &self.node.persistence;
        self.note_outcome(Some(changes), result);
        // Record the outcome before marking the save as ended: a client that sees the end may ask for the outcome.
        match (saving, result) {
            (Saving::Background, Ok(_)) => log::notice("Background saving terminated with success"),
            // As Redis: a save that was stopped on purpose is no failure.
            (Saving::Background, Err(SaveError::GivenUp)) => log::warning("Background saving terminated by signal 10"),
            (Saving::Background, Err(_)) => {
                log::warning("Background saving error");
                persistence.rdb_failed.store(true, Ordering::Relaxed);
                persistence.rdb().consecutive_failures += 1;
            }
            // As in Redis, the status covers background saves only; other failed saves do not change it.
            _ => {}
        }
        // False after SHUTDOWN ABORT, or if a primary's data set has arrived; the first core then decides whether shutdown
        // continues.
        let ends_node = persistence.phase().is_last_save();
        {
            let mut rdb = persistence.rdb();
            let seconds = rdb.has_ended();
            if matches!(saving, Saving::Background) {
                rdb.last_duration_s = seconds;
            }
        }
        match saving {
            Saving::Foreground(to) => {
                let reply = if result.is_ok() { b"+OK\r\n".to_vec() } else { b"-ERR\r\n".to_vec() };
                self.to_cores.tell(to.core, ToCore::Reply { to, reply });
            }
            Saving::Reload(reload) if result.is_ok() => self.reload(reload),
            Saving::Reload(reload) => self.reopen(reload.asker, b"-ERR\r\n"),
            Saving::Shutdown if ends_node => self.node.last_save_ended(result.is_ok(), &self.to_cores),
            Saving::Shutdown | Saving::Background | Saving::Replicas { .. } | Saving::Rewrite { .. } => {}
        }
    }
}

/// Returns the callback that counts the keys of each piece consumed.
pub(super) fn written(node: &Node) -> impl Fn(u64) {
    |keys| _ = node.persistence.keys_written.fetch_add(keys, Ordering::Relaxed)
}

/// `temp-<pid>.rdb`, beside the file that it becomes.
pub(super) fn temporary_name(path: &Path) -> PathBuf {
    path.with_file_name(format!("temp-{}.rdb", std::process::id()))
}

/// The file to be written.
#[derive(Clone, Copy)]
pub(super) struct Target<'a> {
    /// The temporary path, and the final path once the file is complete.
    pub temporary: &'a Path,
    pub path: &'a Path,
    pub form: Form,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Form {
    Rdb,
    /// An RDB marked as the base of an append-only file.
    RdbBase,
    /// The base of an append-only file, written as commands.
    Commands,
}

/// Writes the file; leaves no file behind on failure. `attend`: see [`Coordinator::attend`].
fn write<D: FileLayer>(
    disk: &mut D,
    snapshot: &Snapshot,
    target: Target<'_>,
    checksum: Checksum,
    mut attend: impl FnMut(&mut D) -> Result<(), SaveError>,
    written: impl Fn(u64),
) -> Result<(), SaveError> {
    let Target { temporary, path, form } = target;
    let mut output = Output::create(disk, temporary)?;
    let mut buffer = std::mem::take(&mut output.buffer);
    let mut body = match form {
        Form::Commands => Body::commands(&snapshot.functions, &snapshot.catalog, snapshot.format, &mut buffer),
        _ => Body::rdb(checksum, form == Form::RdbBase, snapshot, &mut buffer),
    };
    collect(snapshot, &mut body, &mut buffer, written, &mut ToFile { output: &mut output, attend: &mut attend })?;
    output.buffer = buffer;
    body.end(&mut output.buffer);
    output.write_if(1)?;
    output.sync()?;
    attend(output.disk)?;
    output.put_in_place(path)
}

/// Where a snapshot's bytes go.
pub(super) trait Destination {
    fn disk(&mut self) -> &mut impl FileLayer;

    /// May take bytes from the buffer, or end the save. Called after each piece, and at least once in a [`LOOK`].
    fn offer(&mut self, buffer: &mut Vec<u8>) -> Result<(), SaveError>;
}

struct ToFile<'a, 'd, D: FileLayer> {
    output: &'a mut Output<'d, D>,
    attend: &'a mut dyn FnMut(&mut D) -> Result<(), SaveError>,
}

impl<D: FileLayer> Destination for ToFile<'_, '_, D> {
    fn disk(&mut self) -> &mut impl FileLayer {
        self.output.disk
    }

    fn offer(&mut self, buffer: &mut Vec<u8>) -> Result<(), SaveError> {
        (self.attend)(self.output.disk)?;
        std::mem::swap(buffer, &mut self.output.buffer);
        let written = self.output.write_if(WRITE_BYTES);
        std::mem::swap(buffer, &mut self.output.buffer);
        written
    }
}

/// Puts the cores' pieces into the body as they come.
pub(super) fn collect<T: Destination>(
    snapshot: &Snapshot,
    body: &mut Body,
    buffer: &mut Vec<u8>,
    written: impl Fn(u64),
    to: &mut T,
) -> Result<(), SaveError> {
    let flow = &snapshot.flow;
    let mut offer_cpu = wait::yielding();
    let mut send = |to: &mut T, buffer: &mut Vec<u8>| {
        if !flow.is_awaited() {
            offer_cpu();
        }
        flow.note_progress();
        if flow.is_closed() { Err(SaveError::GivenUp) } else { to.offer(buffer) }
    };
    let spool_path = snapshot.path.with_file_name(format!("temp-0.{}.rdb", std::process::id()));
    let mut sequencer = Sequencer::new(flow.held_bytes_max(), spool_path);
    let mut cores_left = snapshot.cores;
    let mut large = Vec::new();
    while cores_left > 0 {
        let piece = match wait::receive_within(&snapshot.pieces, LOOK) {
            Ok(piece) => piece,
            Err(RecvTimeoutError::Timeout) => {
                send(to, buffer)?;
                continue;
            }
            Err(RecvTimeoutError::Disconnected) => return Err(SaveError::GivenUp),
        };
        let bytes = piece.bytes();
        let CutStep { keys, shared, mut stored, ended } = match piece {
            Piece::Records { records, step } => {
                sequencer.add_records(to.disk(), records);
                step
            }
            Piece::Part { shard, part } => {
                sequencer.add_part(to.disk(), shard, part);
                CutStep::default()
            }
        };
        loop {
            let mut is_first = true;
            while let Some(run) = sequencer.take().map_err(|error| SaveError::Write("rdbSaveRio", error))? {
                if !std::mem::take(&mut is_first) {
                    send(to, buffer)?;
                }
                match run {
                    Run::Records(records) => body.records(&records, buffer),
                    Run::Part(bytes) => body.part(&bytes, buffer),
                }
            }
            send(to, buffer)?;
            let Some(records) = stored::next_records(&mut stored, &snapshot.hasher)? else { break };
            sequencer.add_records(to.disk(), records);
        }
        flow.set_restraint(sequencer.restraint());
        dawdle(keys_pause(keys, snapshot.key_delay_us), flow, || send(to, buffer))?;
        flow.note_taken(bytes);
        written(keys);
        cores_left -= usize::from(ended);
        large.extend(shared);
    }
    assert!(sequencer.is_between_records(), "a cut ends after its last record");
    // Shared values are written last: while a core has unconsumed records, its clients' writes may have to wait.
    large.into_iter().try_for_each(|record| {
        record.write(|bytes| {
            body.part(bytes, buffer);
            send(to, buffer)
        })
    })
}

/// The `rdb-key-save-delay` pause for `keys` keys.
fn keys_pause(keys: u64, delay_us: i32) -> Duration {
    match u64::from(delay_us.unsigned_abs()) {
        0 => Duration::ZERO,
        delay if delay_us > 0 => Duration::from_micros(keys.saturating_mul(delay)),
        keys_a_microsecond => Duration::from_micros(keys / keys_a_microsecond),
    }
}

/// Sleeps for `pause`, unless `go_on` ends the save or the writer of a large value waits.
fn dawdle(pause: Duration, flow: &Flow, mut go_on: impl FnMut() -> Result<(), SaveError>) -> Result<(), SaveError> {
    let begun = Moment::now();
    while let Some(left) = pause.checked_sub(begun.elapsed()).filter(|left| !left.is_zero() && !flow.is_awaited()) {
        go_on()?;
        wait::sleep(left.min(LOOK));
    }
    Ok(())
}

/// A file being written. It is removed unless it gets renamed to its final path.
struct Output<'d, D: FileLayer> {
    disk: &'d mut D,
    temporary: &'d Path,
    file: File,
    buffer: Vec<u8>,
    /// Bytes written.
    at: u64,
    /// Bytes known to be on disk.
    synced: u64,
    is_in_place: bool,
}

impl<'d, D: FileLayer> Output<'d, D> {
    fn create(disk: &'d mut D, temporary: &'d Path) -> Result<Self, SaveError> {
        let file = disk.create(temporary).map_err(|error| SaveError::Create(temporary.to_owned(), error))?;
        let buffer = Vec::with_capacity(WRITE_BYTES + WRITE_BYTES / 4);
        Ok(Output { disk, temporary, file, buffer, at: 0, synced: 0, is_in_place: false })
    }

    /// Writes the buffer out if it holds at least `bytes` bytes.
    fn write_if(&mut self, bytes: usize) -> Result<(), SaveError> {
        if self.buffer.len() < bytes {
            return Ok(());
        }
        let len = self.buffer.len() as u64;
        let (mut buffer, written) = self.disk.write(&self.file, std::mem::take(&mut self.buffer), self.at);
        let failed = |error| SaveError::Write("rdbSaveRio", error);
        written.map_err(failed)?;
        buffer.clear();
        self.buffer = buffer;
        self.at += len;
        if self.at - self.synced >= SYNC_BYTES {
            self.disk.sync(&self.file).map_err(failed)?;
            self.synced = self.at;
        }
        Ok(())
    }

    fn sync(&mut self) -> Result<(), SaveError> {
        self.disk.sync(&self.file).map_err(|error| SaveError::Write("fsync", error))?;
        self.synced = self.at;
        Ok(())
    }

    fn put_in_place(mut self, path: &Path) -> Result<(), SaveError> {
        assert!(self.buffer.is_empty() && self.synced == self.at, "only a file that is whole on disk replaces the last one");
        let moved = self.disk.rename(self.temporary, path);
        moved.map_err(|error| SaveError::Rename { from: self.temporary.to_owned(), to: path.to_owned(), error })?;
        self.is_in_place = true;
        let directory = path.parent().filter(|path| !path.as_os_str().is_empty()).unwrap_or(Path::new("."));
        self.disk.sync_directory(directory).map_err(|error| SaveError::Write("fsyncFileDir", error))
    }
}

impl<D: FileLayer> Drop for Output<'_, D> {
    fn drop(&mut self) {
        if !self.is_in_place {
            let _may_not_exist = self.disk.remove(self.temporary);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::persistence::disk::Disk;
    use kvshard::codec::rdb::Compression;
    use kvshard::codec::rdb::file::{End, Event, FileReader};
    use std::cell::Cell;

    /// A disk on which the operation with this number fails; 0: none does.
    struct Failing {
        fails: usize,
        operations: usize,
        errno: i32,
    }

    impl Failing {
        fn next(&mut self) -> io::Result<()> {
            self.operations += 1;
            if self.operations == self.fails { Err(io::Error::from_raw_os_error(self.errno)) } else { Ok(()) }
        }
    }

    impl FileLayer for Failing {
        fn create(&mut self, path: &Path) -> io::Result<File> {
            self.next()?;
            Disk.create(path)
        }

        fn write(&mut self, file: &File, bytes: Vec<u8>, offset: u64) -> (Vec<u8>, io::Result<()>) {
            match self.next() {
                Ok(()) => Disk.write(file, bytes, offset),
                Err(error) => (bytes, Err(error)),
            }
        }

        fn sync(&mut self, _file: &File) -> io::Result<()> {
            self.next()
        }

        fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
            self.next()?;
            Disk.rename(from, to)
        }

        fn sync_directory(&mut self, _directory: &Path) -> io::Result<()> {
            self.next()
        }
    }

    /// Records of strings as a core sends them.
    fn records(keys: std::ops::Range<usize>) -> Vec<u8> {
        let mut out = b"\xfe\x00".to_vec();
        for key in keys {
            out.extend_from_slice(format!("\0\x0akey:{key:06}\x0a").as_bytes());
            out.extend_from_slice(&[b'v'; 10]);
        }
        out
    }

    /// A snapshot with `keys` keys, as sent by two cores.
    fn snapshot(directory: &Path, keys: usize) -> Snapshot {
        let (sender, pieces) = crossbeam_channel::unbounded();
        for at in (0..keys).step_by(1000) {
            let end = (at + 1000).min(keys);
            sender
                .send(Piece::Records {
                    records: records(at..end),
                    step: CutStep { keys: (end - at) as u64, ended: end == keys, ..CutStep::default() },
                })
                .unwrap();
        }
        sender.send(Piece::Records { records: Vec::new(), step: CutStep { ended: true, ..CutStep::default() } }).unwrap();
        Snapshot {
            catalog: Default::default(),
            functions: std::sync::Arc::default(),
            saving: Saving::Background,
            path: directory.join("dump.rdb"),
            compression: Compression::None,
            hasher: ahash::RandomState::new(),
            key_delay_us: 0,
            pieces,
            flow: Arc::new(Flow::new(0)),
            is_for_commands: false,
            is_beside_log: false,
            cores: 2,
            databases: vec![(keys as u64, 0)],
            format: RDB_VERSION,
            changes: 0,
            position: None,
        }
    }

    fn names(directory: &Path) -> Vec<String> {
        let entries = std::fs::read_dir(directory).unwrap();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }

    fn rdb<'a>(temporary: &'a Path, snapshot: &'a Snapshot) -> Target<'a> {
        Target { temporary, path: &snapshot.path, form: Form::Rdb }
    }

    fn write_to(disk: &mut Failing, directory: &Path, keys: usize) -> Result<(), SaveError> {
        let snapshot = snapshot(directory, keys);
        write(disk, &snapshot, rdb(&temporary_name(&snapshot.path), &snapshot), Checksum::On, |_| Ok(()), |_| {})
    }

    const KEYS: usize = 200_000;

    #[test]
    fn whatever_fails_is_told_and_leaves_the_old_file_alone() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("dump.rdb");
        std::fs::write(&path, "old").unwrap();
        let mut whole = Failing { fails: 0, operations: 0, errno: 0 };
        write_to(&mut whole, directory.path(), KEYS).unwrap();
        assert!(std::fs::metadata(&path).unwrap().len() > KEYS as u64);
        assert!(whole.operations > 7, "several writes: {}", whole.operations);
        for errno in [libc::ENOSPC, libc::EIO, libc::EACCES] {
            for fails in 1..=whole.operations {
                std::fs::write(&path, "old").unwrap();
                let error = write_to(&mut Failing { fails, operations: 0, errno }, directory.path(), KEYS).unwrap_err();
                assert_eq!(names(directory.path()), ["dump.rdb"], "step {fails}: {error}");
                let text = error.to_string();
                let reason = os_reason(&io::Error::from_raw_os_error(errno));
                let expected = match whole.operations - fails {
                    0 => "Write error saving DB on disk(fsyncFileDir): ",
                    1 => "Error moving temp DB file temp-",
                    2 => "Write error saving DB on disk(fsync): ",
                    _ if fails == 1 => "Failed opening the temp RDB file temp-",
                    _ => "Write error saving DB on disk(rdbSaveRio): ",
                };
                assert!(text.starts_with(expected) && text.ends_with(&reason), "step {fails}: {text}");
                let replaced = std::fs::read(&path).unwrap() != b"old";
                assert_eq!(replaced, fails == whole.operations, "only the directory's names may be in doubt");
            }
        }
    }

    #[test]
    fn the_file_has_what_the_pieces_have() {
        let directory = tempfile::tempdir().unwrap();
        write_to(&mut Failing { fails: 0, operations: 0, errno: 0 }, directory.path(), 2500).unwrap();
        let file = std::fs::read(directory.path().join("dump.rdb")).unwrap();
        let (mut reader, mut keys, mut end) = (FileReader::new(Checksum::On), 0, None);
        while let Some(event) = reader.next(&file).unwrap() {
            match event {
                Event::Key(_) => keys += 1,
                Event::End(found) => end = Some(found),
                _ => {}
            }
        }
        assert_eq!((keys, end), (2500, Some(End::ChecksumRight)));
    }

    #[test]
    fn a_save_that_is_given_up_leaves_nothing_whenever_that_is() {
        let directory = tempfile::tempdir().unwrap();
        for looks in 0..12usize {
            let snapshot = snapshot(directory.path(), 5000);
            let left = Cell::new(looks);
            let given_up = |_: &mut Failing| left.get().checked_sub(1).map(|less| left.set(less)).ok_or(SaveError::GivenUp);
            let mut disk = Failing { fails: 0, operations: 0, errno: 0 };
            let result =
                write(&mut disk, &snapshot, rdb(&temporary_name(&snapshot.path), &snapshot), Checksum::On, given_up, |_| {});
            match result {
                Err(SaveError::GivenUp) => assert!(names(directory.path()).is_empty(), "after {looks} looks"),
                Ok(_) => return assert!(looks > 5, "each piece is a moment to give up: {looks}"),
                Err(error) => panic!("{error}"),
            }
        }
        panic!("never whole");
    }

    #[test]
    fn cores_that_have_gone_end_the_save() {
        let directory = tempfile::tempdir().unwrap();
        let mut snapshot = snapshot(directory.path(), 1000);
        snapshot.cores = 3;
        let mut disk = Failing { fails: 0, operations: 0, errno: 0 };
        let result =
            write(&mut disk, &snapshot, rdb(&temporary_name(&snapshot.path), &snapshot), Checksum::Off, |_| Ok(()), |_| {});
        std::assert_matches!(result, Err(SaveError::GivenUp));
        assert!(names(directory.path()).is_empty());
    }

    #[test]
    fn the_delay_is_for_each_key() {
        assert_eq!(keys_pause(1000, 0), Duration::ZERO);
        assert_eq!(keys_pause(1000, 50), Duration::from_millis(50));
        assert_eq!(keys_pause(1000, -10), Duration::from_micros(100));
        assert_eq!(keys_pause(u64::MAX, i32::MIN), Duration::from_micros(u64::MAX >> 31));
        let begun = Moment::now();
        assert!(matches!(dawdle(Duration::from_secs(60), &Flow::new(0), || Err(SaveError::GivenUp)), Err(SaveError::GivenUp)));
        dawdle(Duration::from_millis(30), &Flow::new(0), || Ok(())).unwrap();
        assert!((30..10_000).contains(&begun.elapsed().as_millis()));
    }
}
