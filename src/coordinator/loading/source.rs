//! Input for loading: a file read sequentially in large chunks, or a data set streamed from a primary.
//!
//! Either may have an RDB under Valkey's streaming compression. Between [`Source::open_envelope`] and [`Source::close_envelope`] the
//! source returns the decompressed bytes, a block at a time.

use super::{LOOK, LoadError};
use crate::exchange::coordinator::Received;
use crate::wait;
use crossbeam_channel::{Receiver, RecvTimeoutError};
use kvconfig::structures::os_reason;
use kvshard::codec::envelope::{self, Decompressor, EnvelopeError, Payload};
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
    /// The contents of an envelope in another source.
    Envelope(Box<Source>, Decompressor),
    Ended,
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

    /// The first bytes, which stay in the source. Must be called before anything is read; a stream must [be ready](Source::is_ready).
    pub(crate) fn beginning(&mut self) -> Result<&[u8], LoadError> {
        let len = self.next()?.len();
        self.keep(len);
        Ok(&self.chunk[self.used..])
    }

    /// Makes the source return the contents of the envelope with which it begins. It must then be ready before each read.
    pub(crate) fn open_envelope(&mut self) {
        let contents = Source { input: Input::Ended, path: self.path.clone(), len: self.len, chunk: Vec::new(), used: 0, at: 0 };
        let outer = std::mem::replace(self, contents);
        self.input = Input::Envelope(Box::new(outer), Decompressor::new(Payload::Rdb));
    }

    /// Continues with the bytes behind the envelope, which has been read to its end.
    pub(crate) fn close_envelope(&mut self) {
        let Input::Envelope(outer, _) = std::mem::replace(&mut self.input, Input::Ended) else { unreachable!("it was opened") };
        *self = *outer;
    }

    pub(crate) fn is_in_envelope(&self) -> bool {
        matches!(self.input, Input::Envelope(..))
    }

    /// Whether data is available or the input has ended. Blocks briefly.
    pub(crate) fn is_ready(&mut self) -> Result<bool, LoadError> {
        let has_bytes = self.used < self.chunk.len();
        let magic_bytes = envelope::MAGIC.len() as u64;
        match &mut self.input {
            Input::File(_) | Input::Ended => Ok(true),
            Input::Envelope(..) if has_bytes => Ok(true),
            Input::Envelope(outer, decompressor) => {
                self.chunk.clear();
                self.used = 0;
                outer.decompress(decompressor, &mut self.chunk)?;
                Ok(!self.chunk.is_empty() || decompressor.has_ended())
            }
            // The first chunk must tell whether the stream is compressed.
            Input::Stream(_) if has_bytes && self.at >= magic_bytes => Ok(true),
            Input::Stream(received) => match wait::receive_within(received, LOOK) {
                Ok(Received::Bytes(bytes)) => {
                    self.at += bytes.len() as u64;
                    self.chunk = if has_bytes { [&self.chunk[self.used..], &bytes].concat() } else { bytes };
                    self.used = 0;
                    Ok(self.at >= magic_bytes)
                }
                Ok(Received::Whole) => {
                    self.input = Input::Ended;
                    Ok(true)
                }
                Err(RecvTimeoutError::Timeout) => Ok(false),
                Err(RecvTimeoutError::Disconnected) => Err(LoadError::Fatal("it was given up".to_owned())),
            },
        }
    }

    /// Appends the next block of an envelope to `out`; or nothing, and reads more of this source if the envelope has not ended.
    fn decompress(&mut self, decompressor: &mut Decompressor, out: &mut Vec<u8>) -> Result<(), LoadError> {
        let mut rest = &self.chunk[self.used..];
        decompressor.advance(&mut rest, out).map_err(|error| self.damaged(&error))?;
        self.used = self.chunk.len() - rest.len();
        if out.is_empty() && !decompressor.has_ended() && self.is_ready()? {
            match self.next()?.len() {
                0 => return Err(self.damaged(&EnvelopeError::Truncated)),
                len => self.keep(len),
            }
        }
        Ok(())
    }

    fn damaged(&self, error: &EnvelopeError) -> LoadError {
        LoadError::Fatal(format!("Fatal error loading the DB: {}: {error}. Exiting.", self.path.display()))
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

    /// File offset of the first byte that [`Source::next`] will return; in an envelope, of the next compressed byte.
    pub(crate) fn used_to(&self) -> u64 {
        match &self.input {
            Input::Envelope(outer, _) => outer.used_to(),
            _ => self.at - (self.chunk.len() - self.used) as u64,
        }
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
