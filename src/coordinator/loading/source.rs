//! Input for loading: a file read sequentially in large chunks, or a data set streamed from a primary.

use super::{LOOK, LoadError};
use crate::exchange::coordinator::Received;
use crate::wait;
use crossbeam_channel::{Receiver, RecvTimeoutError};
use kvconfig::structures::os_reason;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

/// Bytes that are read at once.
const CHUNK_BYTES: usize = 256 << 10;

pub(crate) struct Source {
    input: Input,
    /// Used in log messages.
    pub path: PathBuf,
    /// Bytes to read: the file's length when it was opened, or a lower limit.
    pub len: u64,
    chunk: Vec<u8>,
    /// Bytes of the chunk already consumed.
    used: usize,
    /// Bytes read.
    at: u64,
}

enum Input {
    File(File),
    Stream(Receiver<Received>),
}

impl Source {
    /// A data set streamed from a primary. `total` is its size in bytes, if known.
    pub(crate) fn stream(received: Receiver<Received>, total: u64) -> Self {
        Source { input: Input::Stream(received), path: "the primary's RDB".into(), len: total, chunk: Vec::new(), used: 0, at: 0 }
    }

    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let len = file.metadata()?.len();
        Ok(Source { input: Input::File(file), path: path.to_owned(), len, chunk: Vec::new(), used: 0, at: 0 })
    }

    /// File offset of the end of the current chunk.
    pub(crate) fn offset(&self) -> u64 {
        self.at
    }

    /// Whether the file begins with these bytes. Must be called before anything is read.
    pub(crate) fn begins_with(&mut self, bytes: &[u8]) -> Result<bool, LoadError> {
        let chunk = self.next()?;
        let (begins, len) = (chunk.starts_with(bytes), chunk.len());
        self.keep(len);
        Ok(begins)
    }

    /// Whether data is available or the input has ended. Blocks briefly.
    pub(crate) fn is_ready(&mut self) -> Result<bool, LoadError> {
        let Input::Stream(received) = &self.input else { return Ok(true) };
        if self.used < self.chunk.len() {
            return Ok(true);
        }
        match wait::receive_within(received, LOOK) {
            Ok(Received::Bytes(bytes)) => {
                self.at += bytes.len() as u64;
                (self.chunk, self.used) = (bytes, 0);
                Ok(true)
            }
            Ok(Received::Whole) => {
                (self.chunk, self.used) = (Vec::new(), 0);
                Ok(true)
            }
            Err(RecvTimeoutError::Timeout) => Ok(false),
            Err(RecvTimeoutError::Disconnected) => Err(LoadError::Fatal("it was given up".to_owned())),
        }
    }

    /// Returns the rest of the current chunk, else the next chunk; empty at the end. A stream must [be ready](Source::is_ready)
    /// first.
    pub(crate) fn next(&mut self) -> Result<&[u8], LoadError> {
        if self.used < self.chunk.len() {
            return Ok(&self.chunk[std::mem::replace(&mut self.used, self.chunk.len())..]);
        }
        let Input::File(file) = &mut self.input else { return Ok(&[]) };
        let want = usize::try_from(self.len - self.at).unwrap_or(CHUNK_BYTES).min(CHUNK_BYTES);
        self.chunk.resize(want, 0);
        let len = loop {
            match file.read(&mut self.chunk) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Ok(len) => break len,
                Err(error) => {
                    let (path, reason) = (self.path.display(), os_reason(&error));
                    return Err(LoadError::Fatal(format!("Unrecoverable error reading the file {path}: {reason}")));
                }
            }
        };
        self.chunk.truncate(len);
        self.used = len;
        self.at += len as u64;
        Ok(&self.chunk)
    }

    /// As [`Source::next`], but returns at most `bytes_max` bytes.
    pub(crate) fn next_up_to(&mut self, bytes_max: usize) -> Result<&[u8], LoadError> {
        let len = self.next()?.len();
        self.keep(len.saturating_sub(bytes_max));
        Ok(&self.chunk[self.used - len.min(bytes_max)..self.used])
    }

    /// File offset of the first byte that [`Source::next`] will return.
    pub(crate) fn used_to(&self) -> u64 {
        self.at - (self.chunk.len() - self.used) as u64
    }

    /// Treats the file as ending at `len`. No byte beyond that may have been consumed yet.
    pub(crate) fn limit(&mut self, len: u64) {
        self.len = self.len.min(len);
        let surplus = self.at.saturating_sub(self.len);
        self.chunk.truncate(self.chunk.len() - surplus as usize);
        self.at -= surplus;
    }

    /// Puts back the last `bytes` bytes that were returned, so that [`Source::next`] returns them again.
    pub(crate) fn keep(&mut self, bytes: usize) {
        self.used -= bytes;
    }
}
