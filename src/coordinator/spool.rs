//! A nameless file for bytes of a snapshot that cannot go on yet.

use crate::persistence::disk::FileLayer;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

pub(crate) struct Spool {
    writer: File,
    reader: Arc<File>,
    bytes: u64,
    /// Half of the space that was free at first. The rest is left to the append-only file.
    bytes_max: u64,
}

impl Spool {
    /// The file has the name `path` only for a moment, and is gone when its last reader is.
    pub(crate) fn create(disk: &mut impl FileLayer, path: &Path) -> io::Result<Spool> {
        let writer = disk.create(path)?;
        let reader = File::open(path);
        disk.remove(path)?;
        let space = rustix::fs::fstatvfs(&writer)?;
        Ok(Spool { writer, reader: Arc::new(reader?), bytes: 0, bytes_max: space.f_bavail.saturating_mul(space.f_frsize) / 2 })
    }

    /// Moves `buffer` into the file, and returns its offset there. After an error the buffer is unchanged.
    pub(crate) fn append(&mut self, disk: &mut impl FileLayer, buffer: &mut Vec<u8>) -> io::Result<Range<u64>> {
        let range = self.bytes..self.bytes + buffer.len() as u64;
        if range.end > self.bytes_max {
            return Err(io::Error::from_raw_os_error(libc::ENOSPC));
        }
        let result;
        (*buffer, result) = disk.write(&self.writer, std::mem::take(buffer), range.start);
        result?;
        buffer.clear();
        self.bytes = range.end;
        Ok(range)
    }

    pub(crate) fn reader(&self) -> &Arc<File> {
        &self.reader
    }
}
