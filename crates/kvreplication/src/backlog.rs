//! The newest part of the replication stream, in memory. Connected replicas are sent its bytes, and a replica that was disconnected for a while
//! continues from it.
//!
//! There is one copy for all replicas: each has an offset in it, and its connection borrows [`Chunk`]s.
//!
//! ```text
//!  first byte                                    end (the history's offset)
//!   ▼                                              ▼
//!   ├── block ──┼── block ──┼── block ──┼── block ─┤◀─ append
//!                     ▲                         ▲
//!                 replica 2                 replica 1
//! ```
//!
//! The oldest block is dropped when the newer blocks hold at least `repl-backlog-size` bytes, unless a replica still needs part
//! of it. So a slow replica makes the backlog grow, as in Redis 7, until [`primary`](super::primary) disconnects the replica for
//! exceeding its output limits. The memory of a block is freed when no [`Chunk`] of it is left.
//!
//! A core's batch of commands becomes a block as it is, unless it is short; finding an offset is a binary search over the blocks.

use std::collections::VecDeque;
use std::ops::{Deref, Range};
use std::sync::Arc;

use bytes::Bytes;
use kvshard::rope::Rope;

use super::history::{Offset, signed};

/// The least size of a backlog, even if `repl-backlog-size` is smaller.
pub const BACKLOG_BYTES_MIN: u64 = 16 << 10;
/// Lower bound for the block size. Otherwise a block holds up to a 16th of `repl-backlog-size`, so that the backlog exceeds that
/// size only slightly.
const BLOCK_BYTES_MIN: usize = 16 << 10;
/// When appending while a [`Chunk`] of the last block is lent: a block shorter than this is copied and extended; otherwise a new
/// block is started.
const COPIED_BYTES_MAX: usize = 4 << 10;
/// A batch shorter than this is copied into the last block instead of becoming a block itself. Debug builds have a low limit, so
/// that the simulated node's batches become blocks too.
const BATCH_BYTES_MIN: usize = if cfg!(debug_assertions) { 200 } else { 2 << 10 };
/// A batch that would fill more blocks than this is copied too, because blocks that share one buffer are freed only together.
const BATCH_BLOCKS_MAX: usize = 4;

/// Bytes to be sent. Cheap to clone: clones, and chunks of the same block of a backlog, share their memory.
#[derive(Clone, Debug)]
pub struct Chunk {
    bytes: Memory,
    range: Range<usize>,
}

#[derive(Clone, Debug)]
enum Memory {
    /// Can grow while no chunk of it is lent.
    Own(Arc<Vec<u8>>),
    /// A long command, which the keyspace or the log may share.
    Shared(Bytes),
    /// The buffer into which a core has written commands.
    Batch(Bytes),
}

impl Chunk {
    /// Drops the first `count` bytes.
    pub fn advance(&mut self, count: usize) {
        assert!(count <= self.range.len(), "no more is sent than was given");
        self.range.start += count;
    }
}

impl Deref for Memory {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Memory::Own(bytes) => bytes,
            Memory::Shared(bytes) | Memory::Batch(bytes) => bytes,
        }
    }
}

impl Deref for Chunk {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.bytes.get(self.range.clone()).unwrap_or_default()
    }
}

impl From<Vec<u8>> for Chunk {
    fn from(bytes: Vec<u8>) -> Chunk {
        Chunk { range: 0..bytes.len(), bytes: Memory::Own(Arc::new(bytes)) }
    }
}

#[derive(Debug)]
pub struct Backlog {
    /// `repl-backlog-size`.
    bytes_wanted: u64,
    /// In the stream's order; none is empty.
    blocks: VecDeque<Block>,
    /// The offsets before the first byte and after the last.
    start: Offset,
    end: Offset,
    /// Bytes of the blocks that are [`Memory::Shared`].
    shared_bytes: u64,
}

#[derive(Debug)]
struct Block {
    start: Offset,
    bytes: Memory,
}

impl Block {
    fn end(&self) -> Offset {
        self.start.plus(self.bytes.len() as u64)
    }
}

impl Backlog {
    /// An empty backlog that begins at this offset.
    pub fn new(bytes_wanted: u64, at: Offset) -> Backlog {
        let mut backlog = Backlog { bytes_wanted: 0, blocks: VecDeque::new(), start: at, end: at, shared_bytes: 0 };
        backlog.resize(bytes_wanted);
        backlog
    }

    /// Changes `repl-backlog-size`. Takes effect at the next [`Backlog::trim`].
    pub fn resize(&mut self, bytes_wanted: u64) {
        self.bytes_wanted = bytes_wanted.max(BACKLOG_BYTES_MIN);
    }

    /// `repl_backlog_size`.
    #[cfg(test)]
    pub fn size(&self) -> u64 {
        self.bytes_wanted
    }

    /// `repl_backlog_first_byte_offset`.
    pub fn first_byte(&self) -> i64 {
        signed(self.start.next_byte())
    }

    /// `repl_backlog_histlen`.
    #[allow(clippy::len_without_is_empty, reason = "an empty backlog is no special case")]
    pub fn len(&self) -> u64 {
        self.end.since(self.start)
    }

    /// The offset after the last byte, which equals the history's offset.
    pub fn end(&self) -> Offset {
        self.end
    }

    /// Bytes of the long commands that are held by reference.
    pub fn shared_bytes(&self) -> u64 {
        self.shared_bytes
    }

    /// Memory in use, bytes.
    #[cfg(any(test, feature = "fuzz"))]
    pub fn heap_bytes(&self) -> usize {
        let capacity = |bytes: &Memory| if let Memory::Own(own) = bytes { own.capacity() } else { bytes.len() };
        self.blocks.iter().map(|block| capacity(&block.bytes) + size_of::<Block>()).sum()
    }

    /// Whether all bytes from this offset on are kept.
    pub fn covers(&self, offset: Offset) -> bool {
        (self.start..=self.end).contains(&offset)
    }

    fn block_bytes(&self) -> usize {
        BLOCK_BYTES_MIN.max((self.bytes_wanted / 16).min(1 << 30) as usize)
    }

    pub fn append(&mut self, mut bytes: &[u8]) {
        let block_bytes = self.block_bytes();
        while !bytes.is_empty() {
            let room = self.blocks.back_mut().and_then(|block| match &mut block.bytes {
                Memory::Own(bytes) => growing(bytes, block_bytes),
                Memory::Shared(_) | Memory::Batch(_) => None,
            });
            let taken = match room {
                Some(last) => {
                    let taken = bytes.len().min(block_bytes - last.len());
                    last.extend_from_slice(&bytes[..taken]);
                    taken
                }
                None => {
                    let taken = bytes.len().min(block_bytes);
                    self.blocks.push_back(Block { start: self.end, bytes: Memory::Own(Arc::new(bytes[..taken].to_vec())) });
                    taken
                }
            };
            self.end = self.end.plus(taken as u64);
            bytes = &bytes[taken..];
        }
    }

    /// Like [`Backlog::append`], but uses the batch's buffer without a copy if the buffer has little unused capacity.
    pub fn append_batch(&mut self, batch: Rope) {
        let len = batch.len();
        let block_bytes = self.block_bytes();
        let is_compact = batch.capacity() <= len + len / 8 && batch.pieces().all(|piece| piece.shared.is_none());
        if is_compact && (BATCH_BYTES_MIN..=BATCH_BLOCKS_MAX * block_bytes).contains(&len) {
            let bytes = Bytes::from(batch.into_vec());
            return bytes.chunks(block_bytes).for_each(|part| self.push_block(Memory::Batch(bytes.slice_ref(part))));
        }
        for piece in batch.pieces() {
            match piece.shared {
                Some(command) => {
                    self.shared_bytes += command.len() as u64;
                    self.push_block(Memory::Shared(command.clone()));
                }
                None => self.append(piece.bytes),
            }
        }
    }

    fn push_block(&mut self, bytes: Memory) {
        let block = Block { start: self.end, bytes };
        self.end = block.end();
        self.blocks.push_back(block);
    }

    /// Drops the oldest blocks in excess of `repl-backlog-size`, but keeps all bytes from `needed` on: the lowest offset that a
    /// replica still needs.
    pub fn trim(&mut self, needed: Option<Offset>) {
        while self.blocks.len() > 1
            && let Some(first) = self.blocks.front()
            && self.end.since(first.end()) >= self.bytes_wanted
            && needed.is_none_or(|needed| first.end() <= needed)
        {
            self.start = first.end();
            if let Memory::Shared(bytes) = &first.bytes {
                self.shared_bytes -= bytes.len() as u64;
            }
            self.blocks.pop_front();
        }
    }

    /// The bytes from this offset to the end of their block, `bytes_max` at most; `None` if no byte follows, or if they are not kept.
    pub fn chunk(&self, offset: Offset, bytes_max: usize) -> Option<Chunk> {
        if offset < self.start || offset >= self.end {
            return None;
        }
        let block = self.blocks.get(self.blocks.partition_point(|block| block.end() <= offset))?;
        let from = offset.since(block.start) as usize;
        let to = block.bytes.len().min(from.saturating_add(bytes_max));
        Some(Chunk { bytes: block.bytes.clone(), range: from..to })
    }

    /// All bytes from this offset on, block by block.
    pub fn since(&self, offset: Offset) -> impl Iterator<Item = &[u8]> {
        let first = self.blocks.partition_point(|block| block.end() <= offset);
        self.blocks.iter().skip(first).map(move |block| block.bytes.get(offset.since(block.start) as usize..).unwrap_or_default())
    }
}

/// The bytes of the last block, if the block may be extended. Chunks already lent from it do not change.
fn growing(bytes: &mut Arc<Vec<u8>>, block_bytes: usize) -> Option<&mut Vec<u8>> {
    match bytes.len() {
        len if len >= block_bytes => None,
        len if len < COPIED_BYTES_MAX => Some(Arc::make_mut(bytes)),
        _ => Arc::get_mut(bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// The byte at each offset of a long stream.
    fn byte(offset: u64) -> u8 {
        (offset.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 56) as u8
    }

    fn text(from: u64, len: u64) -> Vec<u8> {
        (from..from + len).map(byte).collect()
    }

    fn all(backlog: &Backlog) -> Vec<u8> {
        backlog.since(backlog.start).flatten().copied().collect()
    }

    #[test]
    fn the_newest_bytes_are_kept() {
        let mut backlog = Backlog::new(1, Offset(1000));
        assert_eq!((backlog.size(), backlog.first_byte(), backlog.len()), (BACKLOG_BYTES_MIN, 1001, 0));
        assert!(backlog.covers(Offset(1000)) && backlog.chunk(Offset(1000), 10).is_none());
        let mut end = 1000;
        for len in [1, 0, 100_000, 5, 20_000, 16_384, 16_383, 70] {
            backlog.append(&text(end, len));
            backlog.trim(None);
            end += len;
            assert_eq!(all(&backlog), text(backlog.start.0, backlog.len()));
            assert_eq!(
                (backlog.end(), backlog.first_byte() as u64 + backlog.len() - 1),
                (Offset(end), end),
                "as INFO must add up"
            );
        }
        assert!((BACKLOG_BYTES_MIN..BACKLOG_BYTES_MIN + BLOCK_BYTES_MIN as u64).contains(&backlog.len()), "{}", backlog.len());
        assert!(!backlog.covers(Offset(1000)) && !backlog.covers(Offset(end + 1)) && backlog.covers(Offset(end)));
        assert!(backlog.chunk(Offset(1000), 10).is_none() && backlog.chunk(Offset(end), 10).is_none());
    }

    #[test]
    fn what_a_replica_needs_stays_and_what_is_lent_is_not_touched() {
        let mut backlog = Backlog::new(0, Offset(0));
        backlog.append(&text(0, 10));
        let lent = backlog.chunk(Offset(3), 100).unwrap();
        for at in 1..20_000 {
            backlog.append(&text(at * 10, 10));
            backlog.trim(Some(Offset(3)));
        }
        assert_eq!((&*lent, backlog.len()), (&text(3, 7)[..], 200_000));
        backlog.trim(Some(Offset(150_000)));
        assert!(backlog.covers(Offset(150_000)) && backlog.first_byte() > 100_000);
        backlog.resize(1 << 20);
        backlog.append(&text(200_000, 2_000_000));
        backlog.trim(None);
        assert!((1 << 20..1_200_000).contains(&backlog.len()), "{}", backlog.len());
        assert_eq!(&*lent, text(3, 7), "though its block is gone");
    }

    #[test]
    fn small_appends_while_a_replica_reads_do_not_scatter() {
        let mut backlog = Backlog::new(1 << 20, Offset(0));
        let mut lent = Vec::new();
        for at in 0..10_000 {
            backlog.append(&text(at * 30, 30));
            lent = vec![backlog.chunk(Offset(at * 30), 1000).unwrap()];
        }
        assert!(backlog.blocks.len() < 100 && backlog.heap_bytes() < 700_000, "{}", backlog.heap_bytes());
        assert_eq!(&*lent[0], text(9999 * 30, 30));
    }

    #[test]
    fn a_batch_is_sent_from_its_own_memory_unless_that_is_wasteful() {
        for (len, capacity, is_kept) in
            [(5000, 5000, true), (40_000, 40_100, true), (50, 50, false), (5000, 9000, false), (70_000, 70_000, false)]
        {
            let mut batch = Vec::with_capacity(capacity);
            batch.extend(text(0, len));
            let address = batch.as_ptr();
            let mut backlog = Backlog::new(0, Offset(0));
            backlog.append_batch(batch.into());
            assert_eq!(backlog.chunk(Offset(0), 1).unwrap().as_ptr() == address, is_kept, "{len} of {capacity}");
            assert_eq!((all(&backlog), backlog.shared_bytes()), (text(0, len), 0));
        }
    }

    proptest! {
        #[test]
        fn any_reader_sees_the_stream(
            appended in proptest::collection::vec(0u64..40_000, 1..40),
            wanted in 0u64..200_000,
            from in 0u64..300_000,
            step in 1usize..50_000,
        ) {
            let (mut backlog, mut end, mut offset) = (Backlog::new(wanted, Offset(7)), 7, None);
            for len in appended {
                match len % 2 {
                    0 => backlog.append(&text(end, len)),
                    _ => backlog.append_batch(text(end, len).into()),
                }
                end += len;
                if offset.is_none() && backlog.covers(Offset(from)) {
                    offset = Some(Offset(from));
                }
                backlog.trim(offset);
                if let Some(offset) = &mut offset {
                    prop_assert!(backlog.covers(*offset));
                    if let Some(chunk) = backlog.chunk(*offset, step) {
                        prop_assert_eq!(&*chunk, &text(offset.0, chunk.len() as u64)[..]);
                        *offset = offset.plus(chunk.len() as u64);
                    }
                }
                prop_assert_eq!(backlog.end(), Offset(end));
            }
        }
    }
}
