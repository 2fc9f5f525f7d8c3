//! Envelopes of both codecs: in any chunks, cut off and damaged.

use super::*;
use crate::random::Random;
use lz4_flex::frame::{BlockMode, BlockSize, FrameEncoder, FrameInfo};
use std::io::Write;

fn text(len: usize) -> Vec<u8> {
    let mut random = Random::new(1);
    std::iter::repeat_with(|| format!("key:{} ", random.below(5000))).flat_map(String::into_bytes).take(len).collect()
}

fn lz4_frame(info: FrameInfo, plain: &[u8]) -> Vec<u8> {
    let mut encoder = FrameEncoder::with_frame_info(info.block_size(BlockSize::Max64KB), Vec::new());
    encoder.write_all(plain).unwrap();
    encoder.finish().unwrap()
}

fn zstd_frame(plain: &[u8]) -> Vec<u8> {
    let mut context = zstd_safe::CCtx::create();
    context.set_parameter(zstd_safe::CParameter::ChecksumFlag(true)).unwrap();
    let mut frame = Vec::with_capacity(zstd_safe::compress_bound(plain.len()));
    context.compress2(&mut frame, plain).unwrap();
    frame
}

/// Frames with checksums, with their codecs.
fn frames(plain: &[u8]) -> [(u8, Vec<u8>); 3] {
    let linked = FrameInfo::new().block_mode(BlockMode::Linked).block_checksums(true).content_checksum(true);
    let sized = FrameInfo::new().content_size(Some(plain.len() as u64)).content_checksum(true);
    [(LZ4, lz4_frame(linked, plain)), (LZ4, lz4_frame(sized, plain)), (ZSTD, zstd_frame(plain))]
}

fn envelope(codec: u8, payload: Payload, frames: &[u8]) -> Vec<u8> {
    [MAGIC, &[VERSION, codec, 0, payload as u8][..], frames].concat()
}

/// The contents, and the number of bytes behind the envelope; `None` if it has not ended.
fn read(payload: Payload, bytes: &[u8], chunk_bytes: usize) -> Result<(Vec<u8>, Option<usize>), EnvelopeError> {
    let mut decompressor = Decompressor::new(payload);
    let mut out = Vec::new();
    let mut rest = 0;
    for mut chunk in bytes.chunks(chunk_bytes) {
        loop {
            let before = out.len();
            decompressor.advance(&mut chunk, &mut out)?;
            assert!(out.len() - before <= 64 << 10);
            if out.len() == before {
                break;
            }
        }
        rest += chunk.len();
    }
    Ok((out, decompressor.has_ended().then_some(rest)))
}

#[test]
fn an_rdb_ends_with_its_frame_in_chunks_of_any_size() {
    for plain in [Vec::new(), text(10), text(300_000), vec![0; 1 << 20]] {
        for (codec, frame) in frames(&plain) {
            let bytes = [&envelope(codec, Payload::Rdb, &frame)[..], b"*1\r\n"].concat();
            for chunk_bytes in [1 + frame.len() / 2000, 77, 5000, usize::MAX] {
                assert!(read(Payload::Rdb, &bytes, chunk_bytes) == Ok((plain.clone(), Some(4))), "{codec} by {chunk_bytes}");
            }
        }
    }
}

#[test]
fn commands_continue_in_further_frames() {
    let plain = text(32 << 10);
    for (codec, frame) in frames(&plain) {
        for chunk_bytes in [1, usize::MAX] {
            let bytes = envelope(codec, Payload::Commands, &frame.repeat(3));
            assert!(read(Payload::Commands, &bytes, chunk_bytes) == Ok((plain.repeat(3), None)), "{codec}");
        }
    }
}

#[test]
fn a_flushed_block_is_yielded_before_its_frame_ends() {
    let mut encoder = FrameEncoder::with_frame_info(FrameInfo::new().block_mode(BlockMode::Linked), Vec::new());
    let plain = text(400_000);
    for command in plain.chunks(999) {
        encoder.write_all(command).unwrap();
        encoder.flush().unwrap();
    }
    assert!(read(Payload::Commands, &envelope(LZ4, Payload::Commands, encoder.get_ref()), 100) == Ok((plain, None)));
}

#[test]
fn no_damage_ends_with_other_contents() {
    let plain = text(400);
    for (codec, frame) in frames(&plain) {
        let bytes = envelope(codec, Payload::Rdb, &frame);
        for at in 0..bytes.len() {
            assert_eq!(read(Payload::Rdb, &bytes[..at], 50).map(|(_, rest)| rest), Ok(None));
            for bit in [1, 0x10, 0x80] {
                let mut damaged = bytes.clone();
                damaged[at] ^= bit;
                if let Ok((contents, Some(_))) = read(Payload::Rdb, &damaged, 50) {
                    assert!(contents == plain, "codec {codec}, byte {at}");
                }
            }
        }
    }
}

#[test]
fn other_envelopes_and_huge_claims_are_refused() {
    for header in [b"VCS\x02\x01\0\x01", b"VCS\x01\x03\0\x01", b"VCS\x01\x01\x01\x01", b"VCS\x01\x01\0\x02"] {
        assert_eq!(read(Payload::Rdb, header, 3), Err(EnvelopeError::Header(*header)));
    }
    let long_block = b"\x04\x22\x4d\x18\x60\x40\x82\xff\xff\xff\x7f".to_vec();
    let wide_window = b"\x28\xb5\x2f\xfd\x00\x88\x09\0\0x".to_vec();
    for (codec, frame) in [(LZ4, long_block), (ZSTD, wide_window)] {
        let result = read(Payload::Rdb, &envelope(codec, Payload::Rdb, &frame), 3);
        std::assert_matches!(result, Err(EnvelopeError::Damaged(_)));
    }
}
