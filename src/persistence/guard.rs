//! The rule that a node never overwrites a file that it has not loaded or written itself.
//!
//! The coordinator changes all files through a [`GuardedDisk`], so saves, rewrites and full synchronizations need no checks of
//! their own. Snapshots, bases and manifests get their names by a rename, and segments are created under their final names. If an
//! unknown file has such a name, it is first kept under another one. If that fails, so does the operation.
//!
//! ```text
//! dump.rdb                                 ─▶ dump.rdb.ignored-1
//! appendonlydir/appendonly.aof.3.incr.aof  ─▶ appendonlydir/appendonly.aof.3.incr.aof.ignored-1
//! a manifest, and the files that it lists  ─▶ appendonlydir.ignored-1/
//! ```
//!
//! The files are kept by hard links, which need neither time nor room, and leave the old files loadable until the new ones are
//! complete.
//!
//! The node knows its own files by their contents, because somebody may copy a backup over one, and some file systems do not keep the
//! numbers of inodes.

use super::digests::digest_of_ends;
use super::disk::{FileLayer, create_directory, directory_of};
use super::manifest::Manifest;
use super::segment::Line;
use crate::observe::log;
use kvconfig::structures::os_reason;
use kvshard::codec::crc64::crc64;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

pub(crate) struct GuardedDisk<'d, D> {
    disk: &'d mut D,
    /// The files that may be replaced: their [`fingerprint`]s, by canonical path.
    own: BTreeMap<PathBuf, u64>,
}

impl<'d, D: FileLayer> GuardedDisk<'d, D> {
    pub(crate) fn new(disk: &'d mut D) -> Self {
        GuardedDisk { disk, own: BTreeMap::new() }
    }

    /// Allows a snapshot or a manifest to be replaced, as long as it stays as it is. Call this when the node has its data.
    pub(crate) fn adopt(&mut self, path: &Path) {
        self.own.retain(|path, _| path.exists());
        self.own.extend(fs::canonicalize(path).ok().zip(fingerprint(path)));
    }

    /// Undoes [`GuardedDisk::adopt`], because the node is about to lose data that only this file may have.
    pub(crate) fn disown(&mut self, path: &Path) {
        if let Ok(path) = fs::canonicalize(path) {
            self.own.remove(&path);
        }
    }

    /// Keeps the file at `path` under another name, unless it is the node's own or holds no data.
    pub(crate) fn keep(&mut self, path: &Path) -> io::Result<()> {
        if !has_data(path) || self.is_own(path) {
            return Ok(());
        }
        let kept = match manifest_in(path) {
            Some(manifest) => self.keep_log(path, &manifest),
            None => self.keep_file(path),
        };
        let shown = path.display();
        let kept = kept.inspect_err(|error| {
            log::warning(&format!("Can't keep {shown} under another name, so it is not replaced: {}", os_reason(error)));
        })?;
        log::warning(&format!(
            "{shown} may have data that this node lacks. It is kept in {}; delete that if you do not need it.",
            kept.display()
        ));
        self.adopt(path);
        Ok(())
    }

    fn is_own(&self, path: &Path) -> bool {
        let known = fs::canonicalize(path).ok().and_then(|path| self.own.get(&path).copied());
        known.is_some() && known == fingerprint(path)
    }

    fn keep_file(&mut self, path: &Path) -> io::Result<PathBuf> {
        let inode = path.symlink_metadata()?.ino();
        // An earlier start may have kept the same file.
        let kept = kept_name(path, |name| name.symlink_metadata().ok().is_none_or(|other| other.ino() == inode));
        if !kept.exists() {
            fs::hard_link(path, &kept).or_else(|_| self.disk.rename(path, &kept))?;
        }
        self.disk.sync_directory(directory_of(path))?;
        Ok(kept)
    }

    /// Makes a second append-only directory of the manifest at `path` and its files.
    fn keep_log(&mut self, path: &Path, manifest: &Manifest) -> io::Result<PathBuf> {
        let directory = directory_of(path);
        let kept = kept_name(directory, |name| name.symlink_metadata().is_err());
        create_directory(&kept)?;
        let listed = manifest.load_order().chain(manifest.history()).map(|entry| entry.path(directory));
        let files = listed.filter(|file| file.is_file()).chain([path.to_owned()]);
        self.fill(&kept, files).inspect_err(|_| _ = fs::remove_dir_all(&kept))?;
        Ok(kept)
    }

    fn fill(&mut self, directory: &Path, files: impl Iterator<Item = PathBuf>) -> io::Result<()> {
        for file in files {
            let kept = directory.join(file.file_name().unwrap_or_default());
            // A manifest may list a name twice, and a copy onto a link would empty the file.
            if !kept.exists() && fs::hard_link(&file, &kept).is_err() {
                fs::copy(&file, &kept)?;
                self.disk.sync(&File::open(&kept)?)?;
            }
        }
        self.disk.sync_directory(directory)?;
        self.disk.sync_directory(directory_of(directory))
    }
}

impl<D: FileLayer> FileLayer for GuardedDisk<'_, D> {
    fn create(&mut self, path: &Path) -> io::Result<File> {
        // All other files that are created are temporary, or have a name that is not in use.
        if path.as_os_str().as_bytes().ends_with(b".incr.aof") && path.is_file() {
            self.keep(path)?;
            // Emptying the file would empty its other names too.
            self.disk.remove(path).or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })?;
        }
        self.disk.create(path)
    }

    fn write(&mut self, file: &File, bytes: Vec<u8>, offset: u64) -> (Vec<u8>, io::Result<()>) {
        self.disk.write(file, bytes, offset)
    }

    fn sync(&mut self, file: &File) -> io::Result<()> {
        self.disk.sync(file)
    }

    fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        // A backup's base keeps its temporary name.
        if from != to {
            self.keep(to)?;
        }
        self.disk.rename(from, to)?;
        self.adopt(to);
        Ok(())
    }

    fn remove(&mut self, path: &Path) -> io::Result<()> {
        self.disk.remove(path)
    }

    fn sync_directory(&mut self, directory: &Path) -> io::Result<()> {
        self.disk.sync_directory(directory)
    }
}

/// A crash may leave segments that have only their first line, and that no manifest lists yet.
fn has_data(path: &Path) -> bool {
    let head_bytes = || Line::of_file(path).map_or(0, |line| line.head().len() as u64);
    fs::metadata(path).is_ok_and(|file| file.is_file() && file.len() > head_bytes())
}

/// `None`: the file is no manifest, or a damaged one.
fn manifest_in(path: &Path) -> Option<Manifest> {
    path.extension().filter(|extension| *extension == "manifest")?;
    Manifest::parse(&fs::read(path).ok()?).ok()
}

/// Tells one snapshot, base or manifest from another. Manifests are often alike, so their bases count too. `None`: it is unreadable.
fn fingerprint(path: &Path) -> Option<u64> {
    let digest = |path: &Path| digest_of_ends(&File::open(path).ok()?).ok();
    let base = manifest_in(path).and_then(|manifest| digest(&manifest.base()?.path(directory_of(path))));
    Some(crc64(digest(path)?, &base.unwrap_or_default().to_le_bytes()))
}

/// The first `<path>.ignored-<number>` that `is_free`.
fn kept_name(path: &Path, is_free: impl Fn(&Path) -> bool) -> PathBuf {
    let name = |number: u64| {
        let mut name = path.as_os_str().to_owned();
        name.push(format!(".ignored-{number}"));
        PathBuf::from(name)
    };
    (1..).map(name).find(|name| is_free(name)).expect("a directory has fewer names")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::persistence::disk::Disk;
    use crate::persistence::manifest::store;

    fn contents(directory: &Path) -> BTreeMap<String, String> {
        let files = fs::read_dir(directory).expect("a directory").map(|entry| entry.expect("an entry"));
        files.map(|file| (file.file_name().display().to_string(), fs::read_to_string(file.path()).expect("a text"))).collect()
    }

    #[test]
    fn a_segment_is_kept_unless_it_has_only_its_first_line() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let path = folder.path().join("log.1.incr.aof");
        for text in ["", "#KVSEGMENT:1/2\r\n", "#KVSEGMENT:1/2\r\ncommands"] {
            fs::write(&path, text).expect("written");
            GuardedDisk::new(&mut Disk).create(&path).expect("created");
        }
        let expected = [("log.1.incr.aof", ""), ("log.1.incr.aof.ignored-1", "#KVSEGMENT:1/2\r\ncommands")];
        assert_eq!(contents(folder.path()), expected.map(|(name, text)| (name.to_owned(), text.to_owned())).into());
    }

    struct Unsyncable;

    impl FileLayer for Unsyncable {
        fn create(&mut self, path: &Path) -> io::Result<File> {
            Disk.create(path)
        }

        fn write(&mut self, file: &File, bytes: Vec<u8>, offset: u64) -> (Vec<u8>, io::Result<()>) {
            Disk.write(file, bytes, offset)
        }

        fn sync(&mut self, _: &File) -> io::Result<()> {
            Ok(())
        }

        fn sync_directory(&mut self, _: &Path) -> io::Result<()> {
            Err(io::ErrorKind::Other.into())
        }
    }

    #[test]
    fn a_log_that_cannot_be_kept_is_not_replaced() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let directory = folder.path().join("files");
        fs::create_dir(&directory).expect("a directory");
        fs::write(directory.join("old"), "commands").expect("written");
        store(&mut Disk, &directory, "log.manifest", &Manifest::of_plain_file(b"old")).expect("stored");
        let before = contents(&directory);
        let next = Manifest::of_plain_file(b"new");

        assert!(store(&mut GuardedDisk::new(&mut Unsyncable), &directory, "log.manifest", &next).is_err());
        assert_eq!(contents(&directory)["log.manifest"], before["log.manifest"]);
        assert_eq!(fs::read_dir(folder.path()).expect("a directory").count(), 1, "attempts leave nothing behind");

        store(&mut GuardedDisk::new(&mut Disk), &directory, "log.manifest", &next).expect("stored");
        assert_eq!(contents(&folder.path().join("files.ignored-1")), before);
    }
}
