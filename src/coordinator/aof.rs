//! The append-only directory: its manifest, its segments, and the replacement of old files by a rewrite.
//!
//! Each core appends to its own segment. The coordinator creates the files and maintains the manifest, in an order that keeps
//! every acknowledged write loadable after a power failure at any point:
//!
//! ```text
//! rewrite   make segments ─▶ manifest lists them too ─▶ cut: cores go on in them ─▶ base written and synced
//!           ─▶ manifest: new base, new segments, the rest is history ─▶ history removed
//! ```
//!
//! While the AOF is being enabled, no manifest is stored until a base is complete, even if that takes several rewrites. Until then
//! the previous files still hold an older data set, which the new segments do not continue.

use crate::exchange::durability::Segment;
use crate::exchange::persistence::Settled;
use crate::observe::log;
use crate::persistence::digests::BaseDigest;
use crate::persistence::disk::{FileLayer, create_directory, is_full, owner_writes};
use crate::persistence::manifest::{BaseFormat, Entry, Manifest, StoreError, store};
use crate::persistence::segment::Line;
use crate::persistence::segment::SegmentSeq;
use kvconfig::Config;
use kvconfig::structures::os_reason;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The append-only directory of this node.
pub(crate) struct Aof {
    directory: PathBuf,
    stem: String,
    manifest: Manifest,
    /// Set when the AOF is enabled, cleared when a base is stored. Meanwhile new segments are listed only in memory.
    awaits_base: bool,
    /// The least number for the next segment. The node compares the numbers of its segments, so they must rise even after the
    /// manifest has forgotten all of them.
    next_seq: i64,
    /// The node's `dir` in which `manifest` was read.
    working_directory: PathBuf,
}

/// Why the directory could not be changed.
#[derive(Debug)]
pub(crate) enum AofError {
    Directory(PathBuf, io::Error),
    Segment(PathBuf, io::Error),
    Manifest(StoreError),
    NoMoreNumbers,
}

impl AofError {
    pub(crate) fn is_disk_full(&self) -> bool {
        match self {
            AofError::Segment(_, error) | AofError::Manifest(StoreError::Write(_, error) | StoreError::Rename(_, _, error)) => {
                is_full(error)
            }
            _ => false,
        }
    }
}

impl std::fmt::Display for AofError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            AofError::Directory(path, error) => {
                write!(f, "Can't open or create append-only dir {}: {}", path.display(), os_reason(error))
            }
            AofError::Segment(path, error) => {
                write!(f, "Can't open the append-only file {}: {}", path.display(), os_reason(error))
            }
            AofError::Manifest(error) => write!(f, "{error}"),
            AofError::NoMoreNumbers => f.write_str("The manifest has no more sequence numbers"),
        }
    }
}

impl Aof {
    /// `manifest` is the manifest on disk, or an empty one.
    pub(crate) fn new(config: &Config, manifest: Manifest) -> Self {
        let stem = String::from_utf8_lossy(config.appendfilename.path().as_os_str().as_bytes()).into_owned();
        let (next_seq, working_directory) = (manifest.next_incremental_seq().unwrap_or(i64::MAX), config.dir.0.clone());
        Aof { directory: config.appenddirname.path().to_owned(), stem, manifest, awaits_base: false, next_seq, working_directory }
    }

    /// Uses the manifest on disk, or an empty one if it is unreadable.
    pub(crate) fn on_disk(config: &Config) -> Self {
        let mut aof = Aof::new(config, Manifest::default());
        aof.manifest = aof.stored_manifest().unwrap_or_default();
        aof
    }

    /// Reads the manifest anew if `CONFIG SET dir` has changed the working directory.
    pub(crate) fn follow_dir(&mut self, config: &Config) {
        if self.working_directory != config.dir.0 {
            *self = Aof { next_seq: self.next_seq, ..Aof::on_disk(config) };
        }
    }

    /// There is no file to load or to append to.
    pub(crate) fn is_empty(&self) -> bool {
        self.manifest.base().is_none() && self.manifest.incremental().is_empty()
    }

    /// Defers storing the manifest until the next base is complete.
    pub(crate) fn wait_for_base(&mut self) {
        // Somebody may have put other files here while the log was off. The new ones must not take their names.
        if let Some(stored) = self.stored_manifest().filter(|_| !self.awaits_base) {
            self.manifest = stored;
        }
        self.awaits_base = true;
    }

    pub(crate) fn awaits_base(&self) -> bool {
        self.awaits_base
    }

    fn manifest_name(&self) -> String {
        format!("{}.manifest", self.stem)
    }

    /// Reads the manifest from disk: empty if there is none, `None` if it is unreadable.
    fn stored_manifest(&self) -> Option<Manifest> {
        match fs::read(self.directory.join(self.manifest_name())) {
            Ok(text) => Manifest::parse(&text).ok(),
            Err(error) => (error.kind() == io::ErrorKind::NotFound).then(Manifest::default),
        }
    }

    fn path(&self, entry: &Entry) -> PathBuf {
        entry.path(&self.directory)
    }

    /// Creates the directory if needed, and syncs its parent so that it survives a power failure.
    pub(crate) fn make_directory(&self, disk: &mut impl FileLayer) -> Result<(), AofError> {
        let made = match create_directory(&self.directory) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            // Sync even if the directory exists: an earlier attempt may have created it and failed to sync.
            _ => disk.sync_directory(Path::new(".")),
        };
        made.map_err(|error| AofError::Directory(self.directory.clone(), error))
    }

    /// Replaces the manifest with `next`. Once the file is renamed, `next` is the node's manifest even if the directory sync
    /// fails: a power loss may then restore the old manifest, but the files of both exist.
    fn store(&mut self, disk: &mut impl FileLayer, next: Manifest) -> Result<(), AofError> {
        let stored = store(disk, &self.directory, &self.manifest_name(), &next);
        if matches!(stored, Ok(()) | Err(StoreError::SyncDirectory(..))) {
            (self.manifest, self.awaits_base) = (next, false);
        }
        stored.map_err(AofError::Manifest)
    }

    /// Adds one empty segment for each core.
    pub(crate) fn open_segments(&mut self, disk: &mut impl FileLayer, cores: usize, why: &str) -> Result<Vec<Segment>, AofError> {
        let mut next = self.manifest.clone();
        let entries = next.open_segments(&self.stem, self.next_seq, cores).ok_or(AofError::NoMoreNumbers)?.to_vec();
        let newest = self.manifest.incremental().last().map_or(0, |entry| entry.seq);
        assert!(entries.iter().all(|entry| entry.seq > newest), "new segments are loaded after all others");
        let opened: Result<Vec<Segment>, AofError> =
            entries.iter().enumerate().map(|(index, entry)| self.make_segment(disk, entry, index, cores, why)).collect();
        let opened = opened.and_then(|segments| {
            if self.awaits_base {
                self.manifest = next;
            } else {
                self.store(disk, next)?;
            }
            self.next_seq = entries.last().map_or(self.next_seq, |last| last.seq + 1);
            Ok(segments)
        });
        if opened.is_err() {
            for entry in entries.iter().filter(|entry| !self.manifest.incremental().contains(entry)) {
                let _may_not_exist = disk.remove(&self.path(entry));
            }
        }
        opened
    }

    fn make_segment(
        &self,
        disk: &mut impl FileLayer,
        entry: &Entry,
        index: usize,
        cores: usize,
        why: &str,
    ) -> Result<Segment, AofError> {
        let path = self.path(entry);
        log::notice(&format!("Creating AOF incr file {} on {why}", String::from_utf8_lossy(&entry.name)));
        let made = disk.create(&path).and_then(|file| {
            owner_writes(&file)?;
            let head = Line { core: index, cores }.head();
            let bytes = head.len() as u64;
            disk.write(&file, head, 0).1?;
            // Startup refuses to truncate a segment whose core is unknown, and a power failure may tear any segment.
            disk.sync(&file)?;
            Ok(Segment::new(file, SegmentSeq(entry.seq), bytes))
        });
        made.map_err(|error| AofError::Segment(path, error))
    }

    /// Reopens the previous run's segments, if that run had the same number of cores, and each segment with commands
    /// `may_go_on`.
    pub(crate) fn reopen_segments(&self, cores: usize, may_go_on: impl Fn(SegmentSeq) -> bool) -> Option<Vec<Segment>> {
        let entries = self.manifest.incremental();
        let last = entries.get(entries.len().checked_sub(cores)?..)?;
        let reopened = last.iter().enumerate().map(|(core, entry)| {
            let head = Line { core, cores }.head();
            let path = self.path(entry);
            reopen(&path, entry.seq, &head).filter(|segment| segment.len() == head.len() as u64 || may_go_on(segment.seq))
        });
        reopened.collect()
    }

    /// All files except the last `segments`, which the appending cores count themselves.
    pub(crate) fn settled(&self, segments: usize) -> Settled {
        let entries: Vec<&Entry> = self.manifest.load_order().collect();
        let files = entries.len().saturating_sub(segments);
        let sizes = entries[..files].iter().filter_map(|entry| fs::metadata(self.path(entry)).ok()).map(|file| file.len());
        Settled { files, bytes: sizes.sum() }
    }

    /// The path of the next base file.
    pub(crate) fn next_base(&self, format: BaseFormat) -> Result<PathBuf, AofError> {
        let mut next = self.manifest.clone();
        let entry = next.replace_base(&self.stem, format, i64::MAX).ok_or(AofError::NoMoreNumbers)?;
        Ok(self.path(entry))
    }

    pub(crate) fn base_digest(&self) -> BaseDigest {
        self.manifest.base().map(|base| BaseDigest::of(base.seq, &self.path(base))).unwrap_or_default()
    }

    /// Installs the completed base in place of all files before the segment `first_kept`.
    pub(crate) fn replace_base(
        &mut self,
        disk: &mut impl FileLayer,
        format: BaseFormat,
        first_kept: i64,
    ) -> Result<(), AofError> {
        let mut next = self.manifest.clone();
        next.replace_base(&self.stem, format, first_kept).ok_or(AofError::NoMoreNumbers)?;
        let mut later = self.manifest.incremental().iter().filter(|entry| entry.seq >= first_kept);
        assert!(later.all(|entry| next.incremental().contains(entry)), "the segments after a base's cut stay");
        self.store(disk, next)
    }

    /// Deletes the history files, then removes them from the manifest.
    pub(crate) fn remove_history(&mut self, disk: &mut impl FileLayer) {
        if self.manifest.history().is_empty() {
            return;
        }
        for entry in self.manifest.history() {
            log::notice(&format!("Removing the history file {} in the background", String::from_utf8_lossy(&entry.name)));
            let _gone_already = disk.remove(&self.path(entry));
        }
        let mut next = self.manifest.clone();
        next.forget_history();
        if let Err(error) = self.store(disk, next) {
            log::warning(&error.to_string());
        }
    }

    /// Called when the awaited base was not written: reverts to the manifest on disk, and deletes the segments that only the
    /// unstored manifest lists. Returns false if no base was awaited.
    ///
    /// A base is still awaited afterwards: the cores append until their next cron, and a flush may open more segments by then.
    pub(crate) fn forget_unstored(&mut self, disk: &mut impl FileLayer) -> bool {
        if !self.awaits_base {
            return false;
        }
        // An unreadable manifest may list any of the files. The next base makes them all history.
        let Some(stored) = self.stored_manifest() else { return true };
        let known: Vec<&Entry> = stored.load_order().collect();
        for entry in self.manifest.incremental().iter().filter(|entry| !known.contains(entry)) {
            let _gone_already = disk.remove(&self.path(entry));
        }
        self.manifest = stored;
        true
    }
}

fn reopen(path: &Path, seq: i64, head: &[u8]) -> Option<Segment> {
    let mut file: File = OpenOptions::new().read(true).write(true).open(path).ok()?;
    let mut beginning = vec![0; head.len()];
    file.read_exact(&mut beginning).ok()?;
    let bytes = file.metadata().ok()?.len();
    (beginning == head).then(|| Segment::new(file, SegmentSeq(seq), bytes))
}

/// `temp-rewriteaof-bg-<pid>.aof`, as Redis names it.
pub(crate) fn temporary_base() -> PathBuf {
    PathBuf::from(format!("temp-rewriteaof-bg-{}.aof", std::process::id()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::persistence::disk::Disk;

    /// A disk whose directory syncs fail after `syncs_left` successes.
    struct Forgetful {
        syncs_left: usize,
    }

    impl FileLayer for Forgetful {
        fn create(&mut self, path: &Path) -> io::Result<File> {
            Disk.create(path)
        }

        fn write(&mut self, file: &File, bytes: Vec<u8>, offset: u64) -> (Vec<u8>, io::Result<()>) {
            Disk.write(file, bytes, offset)
        }

        fn sync(&mut self, file: &File) -> io::Result<()> {
            Disk.sync(file)
        }

        fn sync_directory(&mut self, _directory: &Path) -> io::Result<()> {
            self.syncs_left = self.syncs_left.checked_sub(1).ok_or_else(|| io::Error::from_raw_os_error(libc::EIO))?;
            Ok(())
        }
    }

    fn empty(directory: PathBuf) -> Aof {
        Aof { directory, ..Aof::new(&Config::default(), Manifest::default()) }
    }

    /// Regression: the node took new segments for ones whose sync had failed earlier, and rewrote the file without end.
    #[test]
    fn no_segment_gets_the_number_of_an_earlier_one() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut aof = empty(directory.path().to_owned());
        let first_seq = |aof: &mut Aof| aof.open_segments(&mut Disk, 2, "test").expect("opened")[0].seq.0;
        assert_eq!(first_seq(&mut aof), 1);
        aof.replace_base(&mut Disk, BaseFormat::Rdb, i64::MAX).expect("stored");
        aof.remove_history(&mut Disk);
        aof.wait_for_base();
        assert_eq!(first_seq(&mut aof), 3);
        aof.forget_unstored(&mut Disk);
        assert_eq!(first_seq(&mut aof), 5);
    }

    /// A directory with stored segments, on which the AOF has been enabled again. Also returns the stored manifest.
    fn enabled_again(directory: &Path) -> (Aof, Manifest) {
        let mut aof = empty(directory.to_owned());
        aof.open_segments(&mut Disk, 2, "test").expect("opened");
        let stored = aof.manifest.clone();
        aof.wait_for_base();
        aof.open_segments(&mut Disk, 2, "test").expect("opened");
        (aof, stored)
    }

    /// Regression: a flush's segments were listed after the old files, and the commands between the two were in no file.
    #[test]
    fn no_segment_is_stored_after_a_first_base_has_failed() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let (mut aof, stored) = enabled_again(directory.path());
        assert!(aof.forget_unstored(&mut Disk));
        aof.open_segments(&mut Disk, 2, "flush").expect("opened");
        assert_eq!(aof.stored_manifest(), Some(stored));
    }

    /// Regression: a read error made the manifest look empty, and all of its segments were deleted.
    #[test]
    fn no_segment_is_deleted_while_the_manifest_is_unreadable() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let (mut aof, stored) = enabled_again(directory.path());
        let path = directory.path().join(aof.manifest_name());
        fs::remove_file(&path).and_then(|()| fs::create_dir(&path)).expect("replaced");
        assert!(aof.forget_unstored(&mut Disk));
        assert!(stored.load_order().all(|entry| aof.path(entry).exists()));
    }

    /// Otherwise a power failure could lose the whole directory.
    #[test]
    fn the_directory_is_used_only_when_its_name_is_on_disk() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let aof = empty(folder.path().join("appendonlydir"));
        for syncs_left in [0, 0, 1] {
            assert_eq!(aof.make_directory(&mut Forgetful { syncs_left }).is_ok(), syncs_left == 1);
        }
    }

    /// The node cannot start if the new manifest is in place but its segments were removed.
    #[test]
    fn the_manifest_on_disk_names_files_that_are_there_also_when_its_directory_cannot_be_synced() {
        for syncs_left in 0..4 {
            let directory = tempfile::tempdir().expect("a temporary directory");
            let mut aof = empty(directory.path().to_owned());
            let mut disk = Forgetful { syncs_left };
            for _round in 0..3 {
                let first_kept = match aof.open_segments(&mut disk, 2, "test") {
                    Ok(segments) => segments[0].seq.0,
                    Err(_) => continue,
                };
                let base = aof.next_base(BaseFormat::Commands).expect("a name");
                disk.write_durably(&base, b"").expect("written");
                if aof.replace_base(&mut disk, BaseFormat::Commands, first_kept).is_ok() {
                    aof.remove_history(&mut disk);
                }
            }
            let stored = aof.stored_manifest().expect("readable");
            assert_eq!(stored, aof.manifest, "after {syncs_left} syncs");
            assert!(stored.load_order().all(|entry| aof.path(entry).exists()), "after {syncs_left} syncs: {stored:?}");
        }
    }
}
