//! Edits in the middle of a list: LSET, LINSERT, LREM.
//!
//! Owns how chunks stay within the limits: one that becomes too large is halved, and neighbours that together fill less than
//! three quarters of a chunk after a removal are joined. LSET and LINSERT change their chunk in place, also a compact one;
//! LREM rebuilds the chunks that have its value.

use std::collections::VecDeque;
use std::ops::Range;

use super::super::chunk::{Chunk, End};
use super::super::item::Encoded;
use super::super::list_entry::{entry_size, first, offset, write_entry};
use super::search::Needle;
use super::{ChunkOffset, List, ListLimit, Repr, Ring};

impl List {
    /// Replaces the element at `index`, which counts from the tail if negative; false if there is none.
    pub fn set(&mut self, index: i64, bytes: &[u8], limit: ListLimit) -> bool {
        let Some(index) = self.resolve(index) else { return false };
        let position = self.locate(index);
        self.splice(position, 1, bytes, limit)
    }

    /// Puts `bytes` before the first element equal to `pivot`; false if there is none.
    pub fn insert_before(&mut self, pivot: &[u8], bytes: &[u8], limit: ListLimit) -> bool {
        self.search(pivot).is_some_and(|position| self.splice(position, 0, bytes, limit))
    }

    /// Puts `bytes` behind the first element equal to `pivot`; false if there is none.
    pub fn insert_after(&mut self, pivot: &[u8], bytes: &[u8], limit: ListLimit) -> bool {
        let after = |position: ChunkOffset| ChunkOffset { within: position.within + 1, ..position };
        self.search(pivot).is_some_and(|position| self.splice(after(position), 0, bytes, limit))
    }

    /// Puts `bytes` before the element at `index`, which may be the length.
    pub fn insert_at(&mut self, index: usize, bytes: &[u8], limit: ListLimit) {
        match index < self.len() {
            true => self.splice(self.locate(index), 0, bytes, limit),
            false => self.push_back(bytes, limit),
        };
    }

    /// Removes the element at `index`, which must exist.
    pub fn remove_at(&mut self, index: usize, limit: ListLimit) {
        let position = self.locate(index);
        let chunk = self.chunk_mut(position.chunk);
        let count = chunk.count();
        let mut entries = chunk.read(&mut Vec::new()).to_vec();
        let start = offset(&entries, count, position.within);
        entries.drain(start..start + offset(&entries[start..], count - position.within, 1));
        chunk.set(&entries, count - 1);
        self.compress(position.chunk);
        self.join_chunks(1, limit);
    }

    /// Removes elements equal to `value`: the first `count`, the last `-count`, or all if 0. Returns how many there were.
    pub fn remove(&mut self, count: i64, value: &[u8], limit: ListLimit) -> usize {
        let mut needle = Needle::new(value);
        let wanted = if count == 0 { usize::MAX } else { usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX) };
        let (mut left, mut scratch) = (wanted, Vec::new());
        for step in 0..self.chunks() {
            if left == 0 {
                break;
            }
            let index = if count < 0 { self.chunks() - 1 - step } else { step };
            let chunk = self.chunk_mut(index);
            if !needle.may_be_in(chunk) {
                continue;
            }
            let entries = chunk.read(&mut scratch);
            let found = matches(entries, &needle.value).count();
            if found > 0 {
                let taken = found.min(left);
                let kept_first = if count < 0 { found - taken } else { 0 };
                let rest = without(entries, &needle.value, kept_first..kept_first + taken);
                let rest_count = chunk.count() - taken;
                chunk.set(&rest, rest_count);
                self.compress(index);
                left -= taken;
            }
        }
        let removed = wanted - left;
        if removed > 0 {
            self.join_chunks(removed, limit);
        }
        removed
    }

    fn search(&self, value: &[u8]) -> Option<ChunkOffset> {
        let mut found = None;
        self.find(value, End::Front, usize::MAX, |index| {
            found = Some(self.locate(index));
            false
        });
        found
    }

    /// Replaces `removed` elements from `position` on (in its chunk) by `bytes`.
    fn splice(&mut self, position: ChunkOffset, removed: usize, bytes: &[u8], limit: ListLimit) -> bool {
        let item = Encoded::new(bytes);
        let chunk = self.chunk_mut(position.chunk);
        let mut pieces = None;
        if !chunk.splice(position.within, removed, &item, |bytes, items| limit.admits(bytes, items)) {
            let Some(entries) = spliced(chunk, position.within, removed, &item) else { return false };
            pieces = Some(halves(&entries, chunk.count() + 1 - removed, limit));
        }
        if let Repr::Many(ring) = &mut self.0 {
            ring.len = ring.len + 1 - removed;
            ring.depth = limit.depth;
            if pieces.is_none() && !ring.chunks[position.chunk].is_compact() {
                ring.compress_if_deep(position.chunk);
            }
        }
        if let Some(pieces) = pieces {
            self.replace_chunk(position.chunk, pieces, limit.depth);
        }
        true
    }

    /// Replaces one chunk by several.
    fn replace_chunk(&mut self, index: usize, pieces: Vec<Chunk>, depth: usize) {
        let added = pieces.len();
        match &mut self.0 {
            Repr::One(_) => {
                let len = pieces.iter().map(Chunk::count).sum();
                self.0 = Repr::Many(Box::new(Ring { chunks: pieces.into(), len, depth, is_listpack: false }));
            }
            Repr::Many(ring) => {
                let behind = ring.chunks.split_off(index + 1);
                ring.chunks.pop_back();
                ring.chunks.extend(pieces);
                ring.chunks.extend(behind);
                ring.compress_behind_depth(End::Front, added - 1);
                ring.compress_behind_depth(End::Back, added - 1);
            }
        }
        self.settle();
        (index..index + added).for_each(|piece| self.compress(piece));
    }

    /// To be called after `removed` elements were removed: removes empty chunks and joins small neighbours.
    fn join_chunks(&mut self, removed: usize, limit: ListLimit) {
        let Repr::Many(ring) = &mut self.0 else { return };
        ring.len -= removed;
        ring.depth = limit.depth;
        let mut opened = Vec::new();
        let mut joined = VecDeque::<Chunk>::with_capacity(ring.chunks.len());
        for mut chunk in ring.chunks.drain(..).filter(|chunk| chunk.count() > 0) {
            match joined.back_mut() {
                Some(last) if limit.admits_joined(last.used() + chunk.used(), last.count() + chunk.count()) => {
                    let count = last.count() + chunk.count();
                    last.open();
                    chunk.open();
                    let (mut none, mut nothing) = (Vec::new(), Vec::new());
                    last.set(&[last.read(&mut none), chunk.read(&mut nothing)].concat(), count);
                    opened.extend((limit.depth > 0).then_some(joined.len() - 1));
                }
                _ => joined.push_back(chunk),
            }
        }
        ring.chunks = joined;
        opened.dedup();
        opened.into_iter().for_each(|index| ring.compress_if_deep(index));
        self.settle();
    }
}

/// A copy of a chunk's entries with `item` in the place of `removed` elements from number `index` on; `None` above 4 GiB.
fn spliced(chunk: &Chunk, index: usize, removed: usize, item: &Encoded<'_>) -> Option<Vec<u8>> {
    let (size, mut scratch) = (entry_size(item.size()), Vec::new());
    let old = chunk.read(&mut scratch);
    let from = offset(old, chunk.count(), index);
    let to = from + offset(&old[from..], chunk.count() - index, removed);
    u32::try_from(old.len() - (to - from) + size).ok()?;
    let mut entries = Vec::with_capacity(old.len() + size);
    entries.extend_from_slice(&old[..from]);
    entries.resize(from + size, 0);
    write_entry(item, &mut entries[from..]);
    entries.extend_from_slice(&old[to..]);
    Some(entries)
}

/// Numbers of the elements equal to `value`.
fn matches(entries: &[u8], value: &Encoded<'_>) -> impl Iterator<Item = usize> {
    walk_entries(entries).enumerate().filter(|(_, entry)| value.starts(entry)).map(|(i, _)| i)
}

/// A copy of the entries without some of those that equal `value`: `dropped` counts among the equal ones.
fn without(entries: &[u8], value: &Encoded<'_>, dropped: Range<usize>) -> Vec<u8> {
    let mut rest = Vec::with_capacity(entries.len());
    let mut found = 0;
    for entry in walk_entries(entries) {
        let equal = value.starts(entry);
        if !(equal && dropped.contains(&found)) {
            rest.extend_from_slice(entry);
        }
        found += equal as usize;
    }
    rest
}

/// Each element with its sizes.
fn walk_entries(mut rest: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (_, size) = first(rest)?;
        let (entry, behind) = rest.split_at_checked(size)?;
        rest = behind;
        Some(entry)
    })
}

/// Cuts entries into chunks within the limit, each time at the element nearest to the middle.
fn halves(entries: &[u8], count: usize, limit: ListLimit) -> Vec<Chunk> {
    if limit.admits(entries.len(), count) {
        return vec![Chunk::of(entries, count)];
    }
    let (mut at, mut before) = (0, 0);
    for entry in walk_entries(entries).take(count - 1) {
        // Cut before the element that spans the middle if that is nearer, but never before the first.
        let next = at + entry.len();
        if before > 0 && next > entries.len() / 2 && next - entries.len() / 2 > (entries.len() / 2).saturating_sub(at) {
            break;
        }
        (at, before) = (next, before + 1);
    }
    let mut pieces = halves(&entries[..at], before, limit);
    pieces.extend(halves(&entries[at..], count - before, limit));
    pieces
}
