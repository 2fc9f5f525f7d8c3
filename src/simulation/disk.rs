//! A disk with a cache in front of it.
//!
//! Files are real ones, in a folder that is best in memory; what the node reads is what it has written. Beside that the disk knows how much of
//! each file, and which names, a sync has brought to safety. A power cut makes a new folder of that and of a part of the rest: of the bytes
//! behind the last sync any number may be there, or zeros in their place; of the changes of names that no sync of their folder
//! covers, the first ones.
//!
//! Files are only ever appended to or made anew, so what is safe of one is a length.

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

/// A file, whatever it is called: its inode.
pub type Inode = u64;

pub struct Disk {
    folder: TempDir,
    /// Cuts of power so far: each has made another root.
    cuts: usize,
    /// Bytes of each file that are safe.
    safe_bytes: HashMap<Inode, u64>,
    /// Bytes that a sync has failed to bring to safety. The system takes them for written from then on, and a later sync succeeds without them.
    dropped: Vec<(Inode, Range<u64>)>,
    /// Names that are safe, from the root on.
    names: BTreeMap<PathBuf, Inode>,
    /// Changes of names since, in their order.
    changes: Vec<Change>,
    /// The error that operations meet at present.
    pub fault: Option<Fault>,
}

/// What is wrong with the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// There is no room for more.
    Full,
    /// Nothing can be written.
    Broken,
}

impl Fault {
    pub fn errno(self) -> i32 {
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

pub fn inode(file: &File) -> io::Result<Inode> {
    Ok(file.metadata()?.ino())
}

impl Disk {
    /// An empty disk, in memory if there is a file system for that.
    pub fn new() -> Disk {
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
        };
        fs::create_dir(disk.root()).expect("a folder");
        fs::create_dir(disk.every_file()).expect("a folder");
        disk
    }

    /// The folder that the node has as its own.
    pub fn root(&self) -> PathBuf {
        self.folder.path().join(format!("{}", self.cuts))
    }

    /// Where every file has a second name, its inode, so that it can be there again after a power cut.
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

    /// The disk begins to fail, or works again.
    pub fn change_fault(&mut self, random: &mut Random) {
        self.fault = if self.fault.is_some() { None } else { Some(*random.pick(&[Fault::Full, Fault::Broken])) };
        story::note(|| format!("disk: {:?}", self.fault));
    }

    fn check(&self) -> io::Result<()> {
        self.fault.map_or(Ok(()), |fault| Err(io::Error::from_raw_os_error(fault.errno())))
    }

    pub fn create(&mut self, path: &Path) -> io::Result<File> {
        self.check()?;
        if path.exists() {
            // What was there may be there again after a power cut.
            fs::remove_file(path)?;
        }
        let file = File::options().read(true).write(true).create_new(true).open(path)?;
        let inode = inode(&file)?;
        fs::hard_link(path, self.every_file().join(inode.to_string()))?;
        self.safe_bytes.insert(inode, 0);
        self.changes.push(Change::Named(self.known(path), inode));
        Ok(file)
    }

    /// Writes as far as the disk allows it.
    pub fn write(&mut self, random: &mut Random, file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
        if let Err(error) = self.check() {
            if self.fault == Some(Fault::Full) {
                file.write_all_at(&bytes[..random.up_to(bytes.len().saturating_sub(1))], offset)?;
            }
            return Err(error);
        }
        let shown = || String::from_utf8_lossy(&bytes[..bytes.len().min(200)]).replace("\r\n", " ");
        story::note(|| format!("disk: {} bytes at {offset} of {}: {}", bytes.len(), self.name(file), shown()));
        file.write_all_at(bytes, offset)
    }

    /// The first `bytes` of a file are safe, or all of it.
    pub fn sync(&mut self, file: &File, bytes: Option<u64>) -> io::Result<()> {
        let (inode, len) = file.metadata().map(|metadata| (metadata.ino(), metadata.len()))?;
        if self.fault == Some(Fault::Broken) {
            let safe = self.safe_bytes.get(&inode).copied().unwrap_or_default();
            self.dropped.push((inode, safe..len.max(safe)));
            story::note(|| format!("disk: {} can't be synced; bytes {safe} to {len} are dropped", self.name(file)));
            return self.check();
        }
        story::note(|| format!("disk: {} is synced up to {} of {len} bytes", self.name(file), bytes.unwrap_or(len)));
        let safe = self.safe_bytes.entry(inode).or_default();
        // A file that was cut has less of it.
        *safe = bytes.unwrap_or(len).max(*safe).min(len);
        Ok(())
    }

    /// Whether a power cut leaves the whole file.
    pub fn is_safe(&self, file: &File) -> bool {
        let metadata = file.metadata().expect("an open file");
        self.safe_bytes.get(&metadata.ino()).copied().unwrap_or_default() >= metadata.len()
    }

    /// Whether a sync has failed, and bytes that were written are nowhere but in the system's memory.
    pub fn has_dropped(&self) -> bool {
        !self.dropped.is_empty()
    }

    /// Whether names have changed, and a power cut may bring back the old ones.
    pub fn has_unsafe_names(&self) -> bool {
        !self.changes.is_empty()
    }

    pub fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        self.check()?;
        fs::rename(from, to)?;
        let inode = fs::metadata(to)?.ino();
        // A replica writes its primary's data set past this disk.
        let known = self.every_file().join(inode.to_string());
        if !known.exists() {
            fs::hard_link(to, known)?;
            self.safe_bytes.entry(inode).or_default();
        }
        self.changes.push(Change::Renamed { from: self.known(from), to: self.known(to), inode });
        Ok(())
    }

    pub fn remove(&mut self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)?;
        self.changes.push(Change::Removed(self.known(path)));
        Ok(())
    }

    pub fn sync_directory(&mut self, folder: &Path) -> io::Result<()> {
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

    /// The power fails: what is left is in a new root.
    pub fn cut_power(&mut self, random: &mut Random) {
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

    /// Does to one file what a power cut may do.
    fn lose_unsynced(&mut self, random: &mut Random, path: &Path, inode: Inode) -> io::Result<()> {
        let (len, open) = (fs::metadata(path)?.len(), || File::options().write(true).open(path));
        for (_, range) in self.dropped.iter().filter(|(of, _)| *of == inode) {
            open()?.write_all_at(&vec![0; len.min(range.end).saturating_sub(range.start) as usize], range.start)?;
        }
        // A start may have cut the file, and not synced it yet.
        let safe = len.min(self.safe_bytes[&inode]);
        let kept = safe + random.up_to((len - safe) as usize) as u64;
        // The file may have grown without its contents: zeros follow.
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
