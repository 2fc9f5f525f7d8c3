//! A simulated disk with a page cache.
//!
//! The files are real, preferably on an in-memory file system, so the node reads back what it wrote. The disk also tracks how
//! much of each file, and which directory entries, syncs have made durable. A power cut builds a new directory from the durable
//! state and a random part of the rest: any number of the bytes after the last sync, or zeros in their place, and a prefix of the
//! directory changes that no directory sync covers.
//!
//! Files are only ever appended to or recreated, so a length describes a file's durable part.

use super::random::Random;
use crate::observe::story;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// Identifies a file regardless of its name.
pub(crate) type Inode = u64;

pub(crate) struct Disk {
    folder: TempDir,
    /// Number of power cuts so far. Each creates a new root directory.
    cuts: usize,
    /// The durable length of each file, in bytes.
    safe_bytes: HashMap<Inode, u64>,
    /// Byte ranges whose sync failed. The kernel treats them as written from then on, so a later sync succeeds without persisting
    /// them.
    dropped: Vec<(Inode, Range<u64>)>,
    /// Durable directory entries, by path relative to the root.
    names: BTreeMap<PathBuf, Inode>,
    /// Directory changes that are not durable yet, in order.
    changes: Vec<Change>,
    /// The current fault. `None`: the disk works.
    pub fault: Option<Fault>,
    /// Writes so far, and their bytes.
    pub writes: u64,
    pub written_bytes: u64,
}

/// What is wrong with the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fault {
    /// There is no room for more.
    Full,
    /// Nothing can be written.
    Broken,
}

impl Fault {
    pub(crate) fn errno(self) -> i32 {
        match self {
            Fault::Full => libc::ENOSPC,
            Fault::Broken => libc::EIO,
        }
    }
}

enum Change {
    Named(PathBuf, Inode),
    Removed(PathBuf),
    Renamed { from: PathBuf, to: PathBuf, inode: Inode },
}

fn folder_of(path: &Path) -> &Path {
    path.parent().unwrap_or(Path::new(""))
}

impl Change {
    fn folders(&self) -> [&Path; 2] {
        match self {
            Change::Named(path, _) | Change::Removed(path) => [folder_of(path); 2],
            Change::Renamed { from, to, .. } => [folder_of(from), folder_of(to)],
        }
    }

    fn apply(self, names: &mut BTreeMap<PathBuf, Inode>) {
        match self {
            Change::Named(path, inode) => _ = names.insert(path, inode),
            Change::Removed(path) => _ = names.remove(&path),
            Change::Renamed { from, to, inode } => {
                names.remove(&from);
                names.insert(to, inode);
            }
        }
    }
}

pub(crate) fn inode(file: &File) -> io::Result<Inode> {
    Ok(file.metadata()?.ino())
}

impl Disk {
    /// An empty disk, in memory if there is a file system for that.
    pub(crate) fn new() -> Disk {
        let memory = Path::new("/dev/shm");
        let folder = if memory.is_dir() { TempDir::new_in(memory) } else { TempDir::new() };
        let disk = Disk {
            folder: folder.expect("a temporary folder"),
            cuts: 0,
            safe_bytes: HashMap::new(),
            dropped: Vec::new(),
            names: BTreeMap::new(),
            changes: Vec::new(),
            fault: None,
            writes: 0,
            written_bytes: 0,
        };
        fs::create_dir(disk.root()).expect("a folder");
        fs::create_dir(disk.every_file()).expect("a folder");
        disk
    }

    /// The node's data directory.
    pub(crate) fn root(&self) -> PathBuf {
        self.folder.path().join(format!("{}", self.cuts))
    }

    /// The directory with a hard link to every file, named by its inode, so that a power cut can bring back a removed file.
    fn every_file(&self) -> PathBuf {
        self.folder.path().join("files")
    }

    fn known(&self, path: &Path) -> PathBuf {
        let path = path.strip_prefix(self.root()).unwrap_or(path);
        path.strip_prefix(".").unwrap_or(path).to_owned()
    }

    fn name(&self, file: &File) -> String {
        let path = fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())).unwrap_or_default();
        self.known(&path).display().to_string()
    }

    /// Makes the next power cut lose all files.
    pub(crate) fn forget_all(&mut self) {
        self.names.clear();
        self.changes.clear();
    }

    /// Starts a random fault, or ends the current one.
    pub(crate) fn change_fault(&mut self, random: &mut Random) {
        self.fault = if self.fault.is_some() { None } else { Some(*random.pick(&[Fault::Full, Fault::Broken])) };
        story::note(|| format!("disk: {:?}", self.fault));
    }

    fn check(&self) -> io::Result<()> {
        self.fault.map_or(Ok(()), |fault| Err(io::Error::from_raw_os_error(fault.errno())))
    }

    pub(crate) fn create(&mut self, path: &Path) -> io::Result<File> {
        self.check()?;
        if path.exists() {
            // Unlink instead of truncating: a power cut may bring the old file back.
            fs::remove_file(path)?;
        }
        let file = File::options().read(true).write(true).create_new(true).open(path)?;
        let inode = inode(&file)?;
        fs::hard_link(path, self.every_file().join(inode.to_string()))?;
        self.safe_bytes.insert(inode, 0);
        self.changes.push(Change::Named(self.known(path), inode));
        Ok(file)
    }

    /// Writes `bytes`, unless there is a fault. A full disk writes a part before it fails.
    pub(crate) fn write(&mut self, random: &mut Random, file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
        if let Err(error) = self.check() {
            if self.fault == Some(Fault::Full) {
                file.write_all_at(&bytes[..random.up_to(bytes.len().saturating_sub(1))], offset)?;
            }
            return Err(error);
        }
        let shown = || String::from_utf8_lossy(&bytes[..bytes.len().min(200)]).replace("\r\n", " ");
        story::note(|| format!("disk: {} bytes at {offset} of {}: {}", bytes.len(), self.name(file), shown()));
        self.writes += 1;
        self.written_bytes += bytes.len() as u64;
        file.write_all_at(bytes, offset)
    }

    /// Makes the first `bytes` of a file durable, or the whole file if `bytes` is `None`.
    pub(crate) fn sync(&mut self, file: &File, bytes: Option<u64>) -> io::Result<()> {
        let (inode, len) = file.metadata().map(|metadata| (metadata.ino(), metadata.len()))?;
        if self.fault == Some(Fault::Broken) {
            let safe = self.safe_bytes.get(&inode).copied().unwrap_or_default();
            self.dropped.push((inode, safe..len.max(safe)));
            story::note(|| format!("disk: {} can't be synced; bytes {safe} to {len} are dropped", self.name(file)));
            return self.check();
        }
        story::note(|| format!("disk: {} is synced up to {} of {len} bytes", self.name(file), bytes.unwrap_or(len)));
        let safe = self.safe_bytes.entry(inode).or_default();
        // If the file was truncated, its durable length shrinks too.
        *safe = bytes.unwrap_or(len).max(*safe).min(len);
        Ok(())
    }

    /// Whether the whole file is durable.
    pub(crate) fn is_safe(&self, inode: Inode) -> bool {
        let metadata = fs::metadata(self.every_file().join(inode.to_string())).expect("every file is kept");
        self.safe_bytes[&inode] >= metadata.len()
    }

    /// Whether a sync has failed, so that some written bytes exist only in the page cache.
    pub(crate) fn has_dropped(&self) -> bool {
        !self.dropped.is_empty()
    }

    /// Whether there are directory changes that a power cut may undo.
    pub(crate) fn has_unsafe_names(&self) -> bool {
        !self.changes.is_empty()
    }

    pub(crate) fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        self.check()?;
        fs::rename(from, to)?;
        let inode = fs::metadata(to)?.ino();
        // A replica writes its primary's data set without going through this disk, so the file may be unknown here.
        let known = self.every_file().join(inode.to_string());
        if !known.exists() {
            fs::hard_link(to, known)?;
            self.safe_bytes.entry(inode).or_default();
        }
        self.changes.push(Change::Renamed { from: self.known(from), to: self.known(to), inode });
        Ok(())
    }

    pub(crate) fn remove(&mut self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)?;
        self.changes.push(Change::Removed(self.known(path)));
        Ok(())
    }

    pub(crate) fn sync_directory(&mut self, folder: &Path) -> io::Result<()> {
        if self.fault == Some(Fault::Broken) {
            return self.check();
        }
        let folder = self.known(folder);
        for change in std::mem::take(&mut self.changes) {
            if change.folders().contains(&&*folder) {
                change.apply(&mut self.names);
            } else {
                self.changes.push(change);
            }
        }
        Ok(())
    }

    /// Simulates a power cut. The surviving files are in a new root directory.
    pub(crate) fn cut_power(&mut self, random: &mut Random) {
        let survive = random.up_to(self.changes.len());
        self.changes.drain(..).take(survive).for_each(|change| change.apply(&mut self.names));
        self.cuts += 1;
        let (root, files) = (self.root(), self.every_file());
        fs::create_dir(&root).expect("a folder");
        let folders: BTreeSet<&Path> = self.names.keys().map(|path| folder_of(path)).collect();
        folders.into_iter().for_each(|folder| fs::create_dir_all(root.join(folder)).expect("a folder"));
        for (path, inode) in self.names.clone() {
            let file = files.join(inode.to_string());
            self.lose_unsynced(random, &file, inode).expect("every file is kept");
            fs::hard_link(file, root.join(path)).expect("a second name");
        }
        self.dropped.clear();
    }

    /// Applies a power cut's data loss to one file.
    fn lose_unsynced(&mut self, random: &mut Random, path: &Path, inode: Inode) -> io::Result<()> {
        let (len, open) = (fs::metadata(path)?.len(), || File::options().write(true).open(path));
        for (_, range) in self.dropped.iter().filter(|(of, _)| *of == inode) {
            open()?.write_all_at(&vec![0; len.min(range.end).saturating_sub(range.start) as usize], range.start)?;
        }
        // A start may have truncated the file and not synced it yet.
        let safe = len.min(self.safe_bytes[&inode]);
        let kept = safe + random.up_to((len - safe) as usize) as u64;
        // The file's new length may be durable without its contents, which then read as zeros.
        let left = if random.chance(20) { len } else { kept };
        if kept < len {
            let file = open()?;
            file.set_len(kept)?;
            file.set_len(left)?;
        }
        self.safe_bytes.insert(inode, left);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_synced_survives_and_the_rest_may_not() {
        let mut seen = BTreeSet::new();
        for seed in 0..200 {
            let (mut disk, mut random) = (Disk::new(), Random::new(seed));
            let path = disk.root().join("file");
            let file = disk.create(&path).expect("a file");
            disk.write(&mut random, &file, b"safe", 0).expect("written");
            disk.sync(&file, None).expect("synced");
            disk.sync_directory(&disk.root()).expect("synced");
            disk.write(&mut random, &file, b"rest", 4).expect("written");
            disk.rename(&path, &disk.root().join("other")).expect("renamed");
            disk.cut_power(&mut random);
            let names: Vec<_> = fs::read_dir(disk.root()).expect("a folder").map(|entry| entry.expect("a name").path()).collect();
            let [left] = &names[..] else { panic!("one file, by one name: {names:?}") };
            let text = fs::read_to_string(left).expect("a file").replace('\0', "0");
            assert!(text.starts_with("safe"), "{text}");
            seen.insert((left.file_name().expect("a name").to_owned(), text));
        }
        assert!(seen.len() > 10, "both names, all lengths, zeros: {seen:?}");
    }
}
