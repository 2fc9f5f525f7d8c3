//! LZ4 frames that come in chunks.
//!
//! ```text
//! 04 22 4d 18   flags   block size   [content size:8]   [dictionary:4]   header checksum
//! blocks: length:4, whose highest bit says "not compressed"   bytes   [checksum:4]
//! 00 00 00 00   [content checksum:4]
//! ```
//!
//! lz4_flex decodes and checks all of this, but cannot resume when its input runs out within a block. So this file finds the
//! ends of blocks, and hands over whole ones.

use super::{FrameState, fill};
use lz4_flex::frame::FrameDecoder;
use std::io::{BufRead, Cursor};

const MAGIC: [u8; 4] = [0x04, 0x22, 0x4d, 0x18];
const HEADER_BYTES_MIN: usize = 7;
const WORD_BYTES: usize = 4;
const BLOCK_BYTES_MAX: usize = 4 << 20;
const NOT_COMPRESSED: u32 = 1 << 31;

const HAS_DICTIONARY: u8 = 1;
const HAS_CONTENT_CHECKSUM: u8 = 1 << 2;
const HAS_CONTENT_SIZE: u8 = 1 << 3;
const HAS_BLOCK_CHECKSUMS: u8 = 1 << 4;

pub(super) struct Lz4Frames {
    /// Its input holds what has come of the next block; before a frame's first block also the header.
    decoder: FrameDecoder<Cursor<Vec<u8>>>,
    /// The flags of the frame; `None` until its first block is decoded.
    flags: Option<u8>,
}

impl Lz4Frames {
    pub(super) fn new() -> Lz4Frames {
        Lz4Frames { decoder: FrameDecoder::new(Cursor::default()), flags: None }
    }

    /// Takes all of `input`, or decodes one block or the end of a frame.
    pub(super) fn step(&mut self, input: &mut &[u8], out: &mut Vec<u8>) -> Result<FrameState, String> {
        let Some((flags, state)) = self.gather(input)? else { return Ok(FrameState::Open) };
        let block = self.decoder.fill_buf().map_err(|error| format!("LZ4: {error}"))?;
        out.extend_from_slice(block);
        let len = block.len();
        self.decoder.consume(len);
        self.decoder.get_mut().get_mut().clear();
        self.decoder.get_mut().set_position(0);
        self.flags = (state == FrameState::Open).then_some(flags);
        Ok(state)
    }

    /// Collects the next block. Once it is whole, returns the frame's flags, and whether the block is the frame's end.
    fn gather(&mut self, input: &mut &[u8]) -> Result<Option<(u8, FrameState)>, String> {
        let buffer = self.decoder.get_mut().get_mut();
        let bytes_if = |flags: u8, flag: u8, bytes: usize| if flags & flag == 0 { 0 } else { bytes };
        let (flags, start) = match self.flags {
            Some(flags) => (flags, 0),
            None if !fill(buffer, HEADER_BYTES_MIN, input) => return Ok(None),
            None => {
                let Some(&[flags, ..]) = buffer.strip_prefix(&MAGIC) else { return Err("no LZ4 frame".to_owned()) };
                (flags, HEADER_BYTES_MIN + bytes_if(flags, HAS_CONTENT_SIZE, 8) + bytes_if(flags, HAS_DICTIONARY, WORD_BYTES))
            }
        };
        fill(buffer, start + WORD_BYTES, input);
        let Some(&word) = buffer.get(start..).and_then(<[u8]>::first_chunk) else { return Ok(None) };
        let word = u32::from_le_bytes(word);
        let len = (word & !NOT_COMPRESSED) as usize;
        let (state, rest) = match word {
            0 => (FrameState::Ended, bytes_if(flags, HAS_CONTENT_CHECKSUM, WORD_BYTES)),
            _ if len > BLOCK_BYTES_MAX => return Err("an LZ4 block is too long".to_owned()),
            _ => (FrameState::Open, len + bytes_if(flags, HAS_BLOCK_CHECKSUMS, WORD_BYTES)),
        };
        Ok(fill(buffer, start + WORD_BYTES + rest, input).then_some((flags, state)))
    }
}
