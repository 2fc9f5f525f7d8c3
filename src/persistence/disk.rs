//! The file operations that saving needs, as a trait: the coordinator does them with io_uring, tests make them fail on demand.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, PermissionsExt};
use std::path::Path;

/// Files on a disk. Every operation is done, or has failed, when its call returns.
pub(crate) trait FileLayer {
    /// Makes an empty file, or empties the one that is there.
    fn create(&mut self, path: &Path) -> io::Result<File>;
    /// Writes all of `bytes` from `offset` on, and returns the buffer.
    fn write(&mut self, file: &File, bytes: Vec<u8>, offset: u64) -> (Vec<u8>, io::Result<()>);
    /// Waits until the file's data is on disk.
    fn sync(&mut self, file: &File) -> io::Result<()>;

    fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&mut self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    /// Waits until the names in `directory` are on disk.
    fn sync_directory(&mut self, directory: &Path) -> io::Result<()> {
        File::open(directory)?.sync_all()
    }

    /// Makes `path` hold exactly `content`, and waits until it is on disk.
    fn write_durably(&mut self, path: &Path, content: &[u8]) -> io::Result<()> {
        let file = self.create(path)?;
        owner_writes(&file)?;
        self.write(&file, content.to_vec(), 0).1?;
        self.sync(&file)
    }
}

/// Removes group and other write permissions regardless of the umask, as Redis does for append-only files.
pub(crate) fn owner_writes(file: &File) -> io::Result<()> {
    let mode = file.metadata()?.permissions().mode() & 0o644;
    file.set_permissions(fs::Permissions::from_mode(mode))
}

/// Makes a directory for append-only files.
pub(crate) fn create_directory(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new().mode(0o755).create(path)
}

/// Whether an operation has failed for lack of room.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// The directory that has the name `path`.
pub(crate) fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|directory| !directory.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Plain system calls, which the calling thread waits for.
pub(crate) struct Disk;

impl FileLayer for Disk {
    fn create(&mut self, path: &Path) -> io::Result<File> {
        File::create(path)
    }

    fn write(&mut self, file: &File, bytes: Vec<u8>, offset: u64) -> (Vec<u8>, io::Result<()>) {
        let written = file.write_all_at(&bytes, offset);
        (bytes, written)
    }

    fn sync(&mut self, file: &File) -> io::Result<()> {
        file.sync_data()
    }
}
