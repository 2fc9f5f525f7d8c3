//! Bloom and cuckoo filters that are too large for DUMP. They are read by SCANDUMP, whose chunks each make cuts in its own way.

use super::values::{Found, Look, malformed};
use crate::client::Value;
use std::hash::{DefaultHasher, Hasher};

/// Redis's longest chunk.
const CHUNK_BYTES_MAX: usize = 16 << 20;
/// The hasher gets pieces of this size, so that the chunks' ends do not count.
const BLOCK_BYTES: usize = 4 << 10;

/// The command that reads a value of this type in chunks, if there is one.
pub(crate) fn scan_command(kind: &[u8]) -> Option<&'static str> {
    match kind {
        b"MBbloom--" => Some("BF.SCANDUMP"),
        b"MBbloomCF" => Some("CF.SCANDUMP"),
        _ => None,
    }
}

impl Look<'_> {
    /// A hash of one side's header and bits. Equal filters have equal hashes.
    pub(crate) async fn hash_of_filter(&self, side: usize, name: &'static str) -> Found<u64> {
        let _reservation = self.rounds.reserve(CHUNK_BYTES_MAX).await;
        let (mut hasher, mut cursor, mut pending) = (DefaultHasher::new(), 0, Vec::new());
        loop {
            match self.one(side, self.command(name).with([cursor.to_string()])).await?.items() {
                [Value::Integer(0), _] => break,
                [Value::Integer(next), Value::Bytes(chunk)] if *next > cursor => {
                    cursor = *next;
                    pending.extend_from_slice(chunk);
                }
                _ => return Err(malformed(name)),
            }
            pending.as_chunks::<BLOCK_BYTES>().0.iter().for_each(|block| hasher.write(block));
            pending.drain(..pending.len() / BLOCK_BYTES * BLOCK_BYTES);
        }
        hasher.write(&pending);
        Ok(hasher.finish())
    }
}
