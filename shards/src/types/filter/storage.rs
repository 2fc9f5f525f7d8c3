//! A filter outside of its commands: in the keyspace, in RDB files, and rewritten as LOADCHUNK.

use super::Filter;
use crate::codec::rdb::ValueWriter;
use crate::command::ArgsBuf;
use crate::defrag::{Mover, Progress};
use crate::types::paged::{PAGE_BYTES, Paged};
use crate::types::{DataType, Digest, Identity, Position};

/// Pages in one command of a rewrite.
const CHUNK_PAGES: usize = 8;
/// Unwritten pages that one step of a rewrite passes.
const SKIPPED_PAGES_MAX: usize = 1024;

impl<F: Filter> DataType for F {
    fn identity(&self) -> &'static Identity {
        F::IDENTITY
    }

    fn encoding(&self) -> &'static str {
        "raw"
    }

    fn weight(&self) -> usize {
        self.arrays().map(Paged::weight).sum()
    }

    fn bytes(&self) -> usize {
        self.arrays().map(|array| size_of::<Paged>() + array.bytes()).sum()
    }

    fn copy(&self) -> Box<dyn DataType> {
        Box::new(self.clone())
    }

    fn unshare(&mut self) {
        self.arrays_mut().for_each(Paged::unshare);
    }

    fn copy_weight(&self) -> usize {
        self.arrays().len()
    }

    fn prefetch_member(&self, item: &[u8]) {
        self.prefetch_item(item);
    }

    fn free_some(&mut self, budget: usize) -> bool {
        self.arrays_mut().all(|array| array.free_some(budget))
    }

    /// The stage is the number of an array, and the index that of a page.
    fn defragment(&mut self, from: Progress, mover: &mut Mover) -> Option<Progress> {
        let has_more = self.arrays_mut().nth(from.stage as usize)?.defragment(from.index as usize, mover);
        Some(if has_more { from.at(from.index + 1) } else { from.next_stage() })
    }

    /// The stage is the number of an array, and the index its cursor.
    fn encode(&self, from: Position, want: usize, out: &mut ValueWriter<'_>) -> Option<Position> {
        if from.index == 0 {
            self.encode_before(from.stage as usize, out);
        }
        Some(match self.arrays().nth(from.stage as usize)?.encode(from.index, want, out) {
            Some(index) => Position { index, ..from },
            None => Position { stage: from.stage + 1, index: 0 },
        })
    }

    /// The index is SCANDUMP's iterator.
    fn rewrite(&self, key: &[u8], from: Position, command: &mut ArgsBuf) -> Option<Position> {
        let (index, data) = match from.index.checked_sub(1) {
            None => (1, Some(self.header())),
            Some(offset) => {
                let (array, start) = self.locate(offset as usize)?;
                let pages = (start / PAGE_BYTES..array.page_count()).take(SKIPPED_PAGES_MAX);
                let skipped = pages.take_while(|number| array.written_page(*number).is_none()).count();
                let range = start..array.len().min(start + PAGE_BYTES * if skipped > 0 { skipped } else { CHUNK_PAGES });
                (from.index + range.len() as u64, (skipped == 0).then(|| array.parts(range).collect::<Vec<_>>().concat()))
            }
        };
        if let Some(data) = data {
            [F::LOADCHUNK, key, index.to_string().as_bytes(), &data].into_iter().for_each(|word| command.push(word));
        }
        Some(Position { index, ..from })
    }

    /// Redis leaves the contents out, which would hide a replica that differs.
    fn digest(&self, digest: &mut dyn Digest) {
        digest.mix(&self.header());
        for array in self.arrays() {
            array.digest(digest);
            digest.mix(b"end");
        }
    }
}
