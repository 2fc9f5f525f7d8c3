//! `list-compress-depth`: the chunks of a ring are LZ4 blocks, except for that many at each end.
//!
//! The command that moves a chunk away from the ends compresses it. The walk for cold values would come too late: a list that is
//! filled quickly would first take its plain size.

use super::super::chunk::End;
use super::Ring;

impl Ring {
    /// Compresses the chunk with this number, unless it is within the depth of an end.
    pub(super) fn compress_if_deep(&mut self, index: usize) {
        if self.depth > 0 && (self.depth..self.chunks.len().saturating_sub(self.depth)).contains(&index) {
            self.chunks[index].compress_with_lz4();
        }
    }

    /// Compresses the chunks that `added` new ones near an end have pushed inward.
    pub(super) fn compress_behind_depth(&mut self, end: End, added: usize) {
        for distance in self.depth..(self.depth + added).min(self.chunks.len()) {
            self.compress_if_deep(if end == End::Front { distance } else { self.chunks.len() - 1 - distance });
        }
    }

    /// Expands the LZ4 blocks that have come within the depth of an end.
    pub(super) fn open_within_depth(&mut self) {
        let count = self.chunks.len();
        let depth = self.depth.min(count);
        for index in (0..depth).chain(count - depth..count) {
            if self.chunks[index].is_lz4() {
                self.chunks[index].open();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{List, ListLimit};
    use super::*;
    use crate::random::Random;

    #[test]
    fn exactly_the_deep_chunks_are_compressed_after_any_change() {
        // Front coding gains nothing on these. The longest take a chunk each.
        let element = |number: u64| [vec![number as u8], vec![b'x'; if number == 0 { 9000 } else { 900 }]].concat();
        for depth in 0..4 {
            let limit = ListLimit { depth, ..ListLimit::from_config(4) };
            let mut random = Random::new(1);
            let mut list = List::new();
            let mut chunks_max = 0;
            for _ in 0..2000 {
                let end = if random.next() & 1 == 0 { End::Front } else { End::Back };
                let index = random.next() as usize % list.len().max(1);
                let bytes = element(random.next() % 20);
                match random.next() % 12 {
                    0..5 => _ = list.push(end, &bytes, limit),
                    5..8 => list.insert_at(index, &bytes, limit),
                    8 => _ = list.set(index as i64, &bytes, limit),
                    9 => _ = list.pop(end, |_| ()),
                    10 => _ = list.remove(0, &bytes, limit),
                    _ => list.trim(3, -3),
                }
                chunks_max = chunks_max.max(list.chunks());
                for index in 0..list.chunks() {
                    let is_deep = depth > 0 && index >= depth && index + depth < list.chunks();
                    assert_eq!(list.chunk(index).is_lz4(), is_deep, "{index} of {} at depth {depth}", list.chunks());
                }
            }
            assert!(chunks_max > 10, "{chunks_max}");
        }
    }
}
