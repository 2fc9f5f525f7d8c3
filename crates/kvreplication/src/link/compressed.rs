//! The stream of a Valkey primary with `repl-compression`.
//!
//! Each connection's stream has an envelope of its own, which begins after `+CONTINUE` or after the data set. Offsets count the
//! decompressed bytes, and only those reach the backlog and the node's own replicas.

use kvshard::codec::envelope::{Decompressor, EnvelopeError, Payload};

#[derive(Debug)]
pub(super) struct CompressedStream {
    decompressor: Decompressor,
    received: Vec<u8>,
    /// Index in `received` up to which the decompressor has taken the bytes.
    taken: usize,
    /// The decompressor has nothing more to yield before further bytes are received.
    is_drained: bool,
}

impl CompressedStream {
    /// `received`: the beginning of the stream.
    pub(super) fn new(received: Vec<u8>) -> CompressedStream {
        CompressedStream { decompressor: Decompressor::new(Payload::Commands), received, taken: 0, is_drained: false }
    }

    pub(super) fn receive(&mut self, bytes: &[u8]) {
        self.received.drain(..std::mem::take(&mut self.taken));
        self.received.extend_from_slice(bytes);
        self.is_drained = false;
    }

    pub(super) fn is_drained(&self) -> bool {
        self.is_drained
    }

    /// Appends the next block to `out`. False: it was not received yet.
    pub(super) fn advance(&mut self, out: &mut Vec<u8>) -> Result<bool, EnvelopeError> {
        let mut rest = &self.received[self.taken..];
        let before = out.len();
        self.decompressor.advance(&mut rest, out)?;
        self.taken = self.received.len() - rest.len();
        self.is_drained = out.len() == before;
        Ok(!self.is_drained)
    }
}
