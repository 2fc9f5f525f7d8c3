//! Valkey's streaming compression: an RDB file or a replication stream inside an envelope. It is only read, never written.
//!
//! ```text
//! V C S   version: 1   codec: 1 LZ4, 2 Zstandard   0   payload: 1 RDB, 2 commands   frames in the codec's standard format
//! ```
//!
//! An RDB is one frame, and other bytes may follow it. Its own checksum is 0; those of the frame protect it. Commands are any number
//! of frames, of which the last never ends.
//!
//! A few bytes can expand to gigabytes, so each call yields at most one block, and the caller decides when it wants the next.

mod lz4;
mod zstd;

use kvguard::{Work, contain};

pub const MAGIC: &[u8; 3] = b"VCS";
const HEADER_BYTES: usize = 7;
const VERSION: u8 = 1;
const LZ4: u8 = 1;
const ZSTD: u8 = 2;

/// What an envelope holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Payload {
    Rdb = 1,
    Commands = 2,
}

/// Why an envelope cannot be read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum EnvelopeError {
    /// The header names another version, codec or payload.
    Header([u8; HEADER_BYTES]),
    /// With the codec's reason.
    Damaged(String),
    /// For callers: the input has ended within a frame.
    Truncated,
}

impl std::fmt::Display for EnvelopeError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            EnvelopeError::Header(header) => write!(f, "Unsupported envelope of a compressed stream: {}", header.escape_ascii()),
            EnvelopeError::Damaged(why) => write!(f, "Corrupt compressed stream: {why}"),
            EnvelopeError::Truncated => f.write_str("Unexpected EOF reading a compressed stream"),
        }
    }
}

/// Reads one envelope, which comes in chunks of any size.
pub struct Decompressor {
    payload: Payload,
    stage: Unpacking,
}

enum Unpacking {
    /// With the part of the header that has come.
    Header(Vec<u8>),
    Lz4(Box<lz4::Lz4Frames>),
    Zstd(zstd::ZstdFrames),
    Ended,
}

/// Where a codec is after a step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum FrameState {
    Open,
    Ended,
}

impl Decompressor {
    pub fn new(payload: Payload) -> Decompressor {
        Decompressor { payload, stage: Unpacking::Header(Vec::new()) }
    }

    /// Takes bytes from the front of `input`, and appends at most one block to `out`: up to 4 MiB, and from Valkey up to 128 KiB.
    /// If it appends nothing, the envelope [has ended](Decompressor::has_ended), or all of `input` is taken and more is needed.
    /// Not to be called after an error.
    pub fn advance(&mut self, input: &mut &[u8], out: &mut Vec<u8>) -> Result<(), EnvelopeError> {
        let before = out.len();
        loop {
            let stepped = contain(Work::Decoder, || self.step(input, out));
            stepped.map_err(|_| EnvelopeError::Damaged(kvguard::Panicked::TEXT.to_owned()))??;
            if out.len() > before || input.is_empty() || self.has_ended() {
                return Ok(());
            }
        }
    }

    /// Whether an RDB's frame is complete, with right checksums. Commands never end.
    pub fn has_ended(&self) -> bool {
        matches!(self.stage, Unpacking::Ended)
    }

    fn step(&mut self, input: &mut &[u8], out: &mut Vec<u8>) -> Result<(), EnvelopeError> {
        let frame = match &mut self.stage {
            Unpacking::Header(header) => {
                fill(header, HEADER_BYTES, input);
                if let Some(&header) = header.first_chunk() {
                    self.stage = codec_of(header, self.payload)?;
                }
                return Ok(());
            }
            Unpacking::Lz4(frames) => frames.step(input, out),
            Unpacking::Zstd(frames) => frames.step(input, out),
            Unpacking::Ended => return Ok(()),
        };
        if frame.map_err(EnvelopeError::Damaged)? == FrameState::Ended && self.payload == Payload::Rdb {
            self.stage = Unpacking::Ended;
        }
        Ok(())
    }
}

impl std::fmt::Debug for Decompressor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Decompressor").field("payload", &self.payload).finish_non_exhaustive()
    }
}

fn codec_of(header: [u8; HEADER_BYTES], payload: Payload) -> Result<Unpacking, EnvelopeError> {
    match header.strip_prefix(MAGIC) {
        Some(&[VERSION, LZ4, 0, kind]) if kind == payload as u8 => Ok(Unpacking::Lz4(Box::new(lz4::Lz4Frames::new()))),
        Some(&[VERSION, ZSTD, 0, kind]) if kind == payload as u8 => {
            zstd::ZstdFrames::new().map(Unpacking::Zstd).map_err(EnvelopeError::Damaged)
        }
        _ => Err(EnvelopeError::Header(header)),
    }
}

/// Moves bytes from the front of `input` to `buffer`, until that has `len`. False: `input` has too few.
fn fill(buffer: &mut Vec<u8>, len: usize, input: &mut &[u8]) -> bool {
    let (taken, rest) = input.split_at(len.saturating_sub(buffer.len()).min(input.len()));
    buffer.extend_from_slice(taken);
    *input = rest;
    buffer.len() >= len
}

#[cfg(test)]
mod tests;
