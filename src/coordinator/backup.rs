//! The files of a backup: the base of a rewrite, one file with the windows behind it, and a manifest.
//!
//! The seal is the length of each core's segment at one place of the order. The segments are merged up to these lengths, so the cores go on
//! appending, and no later repair or reuse of the node's files can change a backup. Until then rewrites keep their history.
//!
//! The manifest is written last: a directory that has one is a complete backup.

use super::Coordinator;
use crate::exchange::backup::{BackupOrder, BackupState, BackupStatus};
use crate::exchange::coordinator::ToCore;
use crate::observe::clock::{self, Moment, SteadyMs};
use crate::observe::log;
use crate::persistence::disk::{FileLayer, create_directory, owner_writes};
use crate::persistence::interleave::{Span, merge};
use crate::persistence::manifest::{BaseFormat, Manifest, store};
use crate::persistence::segment::SegmentSeq;
use crate::wait;
use kvconfig::structures::os_reason;
use kvshard::Reply;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Bytes that are copied and synced at once.
const COPY_BYTES: usize = 4 << 20;
/// How often, and how long, a seal looks whether the cores have written their logs.
const LOOK: Duration = Duration::from_millis(2);
const PATIENCE: Duration = Duration::from_secs(60);

/// The directory of a backup that has begun.
pub(super) struct Backup {
    /// Absolute.
    directory: PathBuf,
    /// `appendfilename`.
    stem: String,
    /// Lists the files so far.
    manifest: Manifest,
    /// The first segment behind the base. `None`: there is no base yet.
    first_segment: Option<i64>,
}

impl Backup {
    fn manifest_name(&self) -> String {
        format!("{}.manifest", self.stem)
    }

    fn listed_files(&self) -> Vec<PathBuf> {
        self.manifest.load_order().map(|entry| entry.path(&self.directory)).collect()
    }

    /// Lists a base, and returns its path.
    fn add_base(&mut self, format: BaseFormat, first_segment: i64) -> PathBuf {
        self.first_segment = Some(first_segment);
        let entry = self.manifest.replace_base(&self.stem, format, first_segment).expect("a new manifest has numbers");
        entry.path(&self.directory)
    }

    /// Removes the files that this backup has made, and no others.
    fn remove(self, disk: &mut impl FileLayer) {
        let manifests = [self.manifest_name(), format!("temp-{}", self.manifest_name())].map(|name| self.directory.join(name));
        for path in manifests.into_iter().chain(self.listed_files()) {
            let _may_not_exist = disk.remove(&path);
        }
    }
}

impl Coordinator {
    pub(super) fn serve_backup(&mut self, disk: &mut impl FileLayer, order: BackupOrder) {
        self.remove_ended_backup(disk);
        let (to, result) = match order {
            BackupOrder::Start(asker) => (asker, self.start_backup(disk)),
            BackupOrder::Seal(asker, ends) => (asker, self.seal_backup(disk, &ends)),
            BackupOrder::Abort(asker) => (asker, abort(&mut self.node.persistence.backup())),
            BackupOrder::Cleanup(asker) => (asker, clean_up(&mut self.node.persistence.backup())),
            BackupOrder::RemoveFiles => return,
        };
        self.remove_ended_backup(disk);
        let mut reply = Vec::new();
        match result {
            Ok(()) => Reply::new(&mut reply, false).ok(),
            Err(error) => Reply::new(&mut reply, false).error_text(&format!("ERR {error}")),
        }
        self.to_cores.tell(to.core, ToCore::Reply { to, reply });
    }

    /// Removes the files of a backup that has failed or was released.
    pub(super) fn remove_ended_backup(&mut self, disk: &mut impl FileLayer) {
        let has_ended = matches!(self.node.persistence.backup().state, BackupState::Idle | BackupState::Failed);
        if let Some(backup) = self.backup.take_if(|_| has_ended) {
            backup.remove(disk);
            self.remove_history(disk);
        }
    }

    fn start_backup(&mut self, disk: &mut impl FileLayer) -> Result<(), String> {
        match self.node.persistence.backup().state {
            BackupState::Idle | BackupState::Failed => {}
            BackupState::Sealed => return Err("A sealed backup exists, use BACKUP CLEANUP first".to_owned()),
            _ => return Err("A backup is already in progress".to_owned()),
        }
        // Another thread may just have ended the last one.
        self.remove_ended_backup(disk);
        let config = self.node.current_config();
        if config.backupdirname == config.appenddirname {
            return Err("backupdirname must differ from appenddirname".to_owned());
        }
        let directory = config.dir.resolve(config.backupdirname.path());
        make_empty_directory(disk, &directory)
            .map_err(|error| format!("Can't use the backup directory {}: {}", directory.display(), os_reason(&error)))?;
        let stem = config.appendfilename.path().display().to_string();
        self.backup = Some(Backup { directory, stem, manifest: Manifest::default(), first_segment: None });
        *self.node.persistence.backup() =
            BackupStatus { state: BackupState::Pending, started_ms: clock::wall_ms(), ..BackupStatus::default() };
        Ok(())
    }

    /// Adds the `base` that the backup's rewrite has written, unless the backup has ended meanwhile. `first_segment` follows it.
    pub(super) fn pin_base(&mut self, disk: &mut impl FileLayer, base: &Path, format: BaseFormat, first_segment: i64) {
        let is_wanted = self.node.persistence.backup().state == BackupState::Snapshotting;
        let Some(mut backup) = self.backup.take_if(|_| is_wanted) else { return };
        let path = backup.add_base(format, first_segment);
        // The directories may be on different file systems.
        let pinned = fs::hard_link(base, &path).or_else(|_| self.create_file(disk, &path, |write| copy(base, write)));
        let mut status = self.node.persistence.backup();
        match pinned {
            Ok(()) if status.state == BackupState::Snapshotting => {
                status.state = BackupState::Incrementing;
                status.files = backup.listed_files();
            }
            Ok(()) => {}
            Err(error) => status.fail(&format!("Can't write {}: {}", path.display(), os_reason(&error))),
        }
        drop(status);
        self.backup = Some(backup);
        self.remove_ended_backup(disk);
    }

    fn seal_backup(&mut self, disk: &mut impl FileLayer, ends: &[(SegmentSeq, u64)]) -> Result<(), String> {
        let state = self.node.persistence.backup().state;
        let Some(mut backup) = self.backup.take_if(|_| state == BackupState::Incrementing) else {
            return Err(format!("The backup can't be sealed: its state is {}, not incrementing", state.name()));
        };
        let completed = self.complete(disk, &mut backup, ends).map_err(|error| os_reason(&error));
        let mut status = self.node.persistence.backup();
        let files = [backup.listed_files(), vec![backup.directory.join(backup.manifest_name())]].concat();
        self.backup = Some(backup);
        if let Err(error) = completed {
            status.break_off(&format!("Can't copy the append-only files: {error}"));
        }
        if status.state != BackupState::Incrementing {
            return Err(format!("The backup has failed: {}", status.error));
        }
        status.state = BackupState::Sealed;
        status.sealed_ms = clock::wall_ms();
        status.ttl_began_ms = SteadyMs::now();
        status.files = files;
        drop(status);
        log::notice("The backup is sealed");
        self.remove_history(disk);
        Ok(())
    }

    /// Merges the segments up to `ends`, and writes the manifest.
    fn complete(&mut self, disk: &mut impl FileLayer, backup: &mut Backup, ends: &[(SegmentSeq, u64)]) -> io::Result<()> {
        let lacks_log = || io::Error::other("the log is off");
        let first = backup.first_segment.ok_or_else(lacks_log)?;
        let last = ends.iter().map(|(segment, _)| segment.0).max().and_then(|last| usize::try_from(last - first).ok());
        let mut logged = Manifest::default();
        let entries = logged.open_segments(&backup.stem, first, last.ok_or_else(lacks_log)? + 1).ok_or_else(lacks_log)?;
        let source = self.node.current_config().appenddirname.path().to_owned();
        let mut spans = Vec::new();
        // A core writes its segments in order, so its earlier ones are complete once its last one is.
        for entry in entries.iter().rev() {
            let path = entry.path(&source);
            let bytes = match ends.iter().find(|(segment, _)| segment.0 == entry.seq) {
                Some(&(_, bytes)) => self.await_length(disk, &path, bytes).map(|()| bytes)?,
                None => fs::metadata(&path)?.len(),
            };
            spans.insert(0, Span::of(&path, bytes));
        }
        let merged = backup.manifest.open_segments(&backup.stem, first, 1).ok_or_else(lacks_log)?[0].path(&backup.directory);
        self.create_file(disk, &merged, |write| merge(&spans, write))?;
        let persistence = &self.node.persistence;
        if persistence.aof_error().is_some() || persistence.doubtful_segment.load(Ordering::Acquire) >= first {
            return Err(io::Error::other("a write or a sync of the log has failed"));
        }
        disk.sync_directory(&backup.directory)?;
        store(disk, &backup.directory, &backup.manifest_name(), &backup.manifest).map_err(io::Error::other)
    }

    /// Waits until a core has written `bytes` of a segment.
    fn await_length(&mut self, disk: &mut impl FileLayer, path: &Path, bytes: u64) -> io::Result<()> {
        let began = Moment::now();
        while fs::metadata(path)?.len() < bytes {
            if began.elapsed() > PATIENCE {
                return Err(io::ErrorKind::TimedOut.into());
            }
            self.between_steps(disk)?;
            wait::sleep(LOOK);
        }
        Ok(())
    }

    /// Creates a file with the bytes that `fill` passes on, and syncs it.
    fn create_file(
        &mut self,
        disk: &mut impl FileLayer,
        to: &Path,
        fill: impl FnOnce(&mut dyn FnMut(&[u8]) -> io::Result<()>) -> io::Result<()>,
    ) -> io::Result<()> {
        let copy = disk.create(to)?;
        owner_writes(&copy)?;
        let mut offset = 0;
        let mut flush = |buffer: &mut Vec<u8>| {
            let (returned, written) = disk.write(&copy, std::mem::take(buffer), offset);
            *buffer = returned;
            offset += buffer.len() as u64;
            buffer.clear();
            written.and_then(|()| disk.sync(&copy))?;
            self.between_steps(disk)
        };
        let mut buffer = Vec::new();
        fill(&mut |bytes| {
            for piece in bytes.chunks(COPY_BYTES) {
                if buffer.len() + piece.len() > COPY_BYTES {
                    flush(&mut buffer)?;
                }
                buffer.extend_from_slice(piece);
            }
            Ok(())
        })?;
        flush(&mut buffer)
    }

    /// Creates the segments that a rewrite waits for. Fails if the backup or the node has ended.
    fn between_steps(&mut self, disk: &mut impl FileLayer) -> io::Result<()> {
        self.serve_log(disk);
        let goes_on = self.node.persistence.backup().state.needs_log() && !self.node.shutdown.is_requested();
        if goes_on { Ok(()) } else { Err(io::ErrorKind::Interrupted.into()) }
    }
}

fn copy(from: &Path, write: &mut dyn FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
    let mut source = BufReader::with_capacity(COPY_BYTES / 16, File::open(from)?);
    while let bytes @ [_, ..] = source.fill_buf()? {
        let count = bytes.len();
        write(bytes)?;
        source.consume(count);
    }
    Ok(())
}

fn abort(status: &mut BackupStatus) -> Result<(), String> {
    if !status.state.is_in_progress() {
        return Err("No backup is in progress".to_owned());
    }
    status.fail("Aborted by BACKUP ABORT");
    Ok(())
}

fn clean_up(status: &mut BackupStatus) -> Result<(), String> {
    if status.state.is_in_progress() {
        return Err("A backup is in progress, use BACKUP SEAL or BACKUP ABORT first".to_owned());
    }
    *status = BackupStatus::default();
    Ok(())
}

fn make_empty_directory(disk: &mut impl FileLayer, directory: &Path) -> io::Result<()> {
    if let Err(error) = create_directory(directory)
        && error.kind() != io::ErrorKind::AlreadyExists
    {
        return Err(error);
    }
    if fs::read_dir(directory)?.next().is_some() {
        return Err(io::Error::from_raw_os_error(libc::ENOTEMPTY));
    }
    disk.sync_directory(Path::new("."))
}
