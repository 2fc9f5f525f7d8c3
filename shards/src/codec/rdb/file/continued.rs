//! The bytes of a value that is decoded while the rest of it is still being read.

use super::super::CodecError;
use super::super::read::Supply;
use crate::codec::crc64::crc64;
use std::cell::RefCell;

/// Appends the next chunk of the file to an empty buffer, and may wait for it. Appends nothing at the end, or after an error.
pub type MoreBytes<'a> = &'a mut dyn FnMut(&mut Vec<u8>);

pub(super) struct Continued<'a>(RefCell<State<'a>>);

struct State<'a> {
    /// The unread part of the value's beginning, which the checksum includes already.
    beginning: &'a [u8],
    more: MoreBytes<'a>,
    chunk: Vec<u8>,
    /// Bytes of `chunk` that were read.
    at: usize,
    /// The file's checksum up to `chunk`; `None` if it is not computed.
    crc: Option<u64>,
}

impl<'a> Continued<'a> {
    pub(crate) fn new(beginning: &'a [u8], more: MoreBytes<'a>, crc: Option<u64>) -> Self {
        Continued(RefCell::new(State { beginning, more, chunk: Vec::new(), at: 0, crc }))
    }

    /// The checksum of the bytes that were read, and how many of the last chunk were not.
    pub(crate) fn finish(self) -> (Option<u64>, usize) {
        let State { chunk, at, crc, .. } = self.0.into_inner();
        (crc.map(|crc| crc64(crc, &chunk[..at])), chunk.len() - at)
    }
}

impl Supply for Continued<'_> {
    fn read(&self, bytes: &mut [u8]) -> Result<(), CodecError> {
        let state = &mut *self.0.borrow_mut();
        let mut filled = bytes.len().min(state.beginning.len());
        if filled > 0 {
            bytes[..filled].copy_from_slice(&state.beginning[..filled]);
            state.beginning = &state.beginning[filled..];
        }
        while filled < bytes.len() {
            if state.at == state.chunk.len() {
                state.next_chunk()?;
            }
            let len = (bytes.len() - filled).min(state.chunk.len() - state.at);
            bytes[filled..][..len].copy_from_slice(&state.chunk[state.at..][..len]);
            filled += len;
            state.at += len;
        }
        Ok(())
    }
}

impl State<'_> {
    #[cold]
    fn next_chunk(&mut self) -> Result<(), CodecError> {
        self.crc = self.crc.map(|crc| crc64(crc, &self.chunk));
        self.chunk.clear();
        self.at = 0;
        (self.more)(&mut self.chunk);
        if self.chunk.is_empty() { Err(CodecError::Truncated) } else { Ok(()) }
    }
}
