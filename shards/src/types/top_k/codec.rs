//! A Top-K list outside of its commands: in the keyspace, in RDB files and in DUMP payloads.
//!
//! ```text
//! k   width   depth   decay: double   buckets: string   k records: one string   k × item: string that ends with a NUL
//!
//! record, in little-endian words of 32 bits:   fingerprint   item's length   address (2 words)   count   padding
//! ```
//!
//! Redis ignores the address and the padding. The first record's padding holds [`TopK::additions`].

use super::IDENTITY;
use super::heap::{Entry, Heap};
use super::value::TopK;
use crate::codec::rdb::{CodecError, Reader, ValueWriter};
use crate::defrag::{Mover, Progress};
use crate::types::paged::Paged;
use crate::types::{DataType, Decoding, Digest, Identity, Position};

type Record = [[u8; 4]; 6];

/// The stages of the encoding.
const BUCKETS: u32 = 0;
const HEAP: u32 = 1;

const DAMAGED: CodecError = CodecError::Damaged("invalid Top-K list");

impl DataType for TopK {
    fn identity(&self) -> &'static Identity {
        &IDENTITY
    }

    fn encoding(&self) -> &'static str {
        "raw"
    }

    fn copy(&self) -> Box<dyn DataType> {
        Box::new(self.clone())
    }

    fn unshare(&mut self) {
        self.buckets.unshare();
    }

    fn weight(&self) -> usize {
        self.buckets.weight() + self.copy_weight()
    }

    fn copy_weight(&self) -> usize {
        self.heap.bytes() / Heap::ENTRY_BYTES
    }

    fn bytes(&self) -> usize {
        self.buckets.bytes() + self.heap.bytes()
    }

    fn free_some(&mut self, budget: usize) -> bool {
        self.buckets.free_some(budget) && self.heap.free_some(budget)
    }

    fn defragment(&mut self, from: Progress, mover: &mut Mover) -> Option<Progress> {
        let has_pages = self.buckets.defragment(from.index as usize, mover);
        let has_items = self.heap.defragment(from.index as usize, mover);
        (has_pages || has_items).then(|| from.at(from.index + 1))
    }

    fn encode(&self, from: Position, want: usize, out: &mut ValueWriter<'_>) -> Option<Position> {
        let (k, first) = (self.heap.k(), from.index as usize);
        if from == Position::START {
            [k as u64, self.width.into(), self.depth.into()].into_iter().for_each(|field| out.module_unsigned(field));
            out.module_double(self.decay);
        }
        if from.stage == BUCKETS {
            let next = self.buckets.encode(from.index, want, out);
            return Some(next.map_or(Position { stage: HEAP, index: 0 }, |index| Position { stage: BUCKETS, index }));
        }
        if first == 0 {
            out.module_string_head(k * size_of::<Record>(), None);
        }
        let end = first.saturating_add(want.max(1)).min(2 * k);
        for at in first..end {
            if at < k {
                out.bytes(record(self, at).as_flattened());
            } else {
                out.module_string(&[&self.heap.at(at - k).item[..], b"\0"].concat());
            }
        }
        (end < 2 * k).then_some(Position { stage: HEAP, index: end as u64 })
    }

    fn clear_statistics(&mut self) {
        self.additions = 0;
    }

    fn digest(&self, digest: &mut dyn Digest) {
        digest.mix([self.width.into(), self.depth.into(), self.decay].map(f64::to_le_bytes).as_flattened());
        self.buckets.digest(digest);
        for (position, entry) in self.heap.entries().enumerate() {
            digest.mix(record(self, position).as_flattened());
            digest.mix(&entry.item);
        }
    }
}

fn record(list: &TopK, position: usize) -> Record {
    let (entry, padding) = (list.heap.at(position), if position == 0 { list.additions } else { 0 });
    [entry.fingerprint, entry.item.len() as u32, 0, 0, entry.count, padding].map(u32::to_le_bytes)
}

pub(crate) fn decode(reader: &mut Reader<'_>, decoding: &Decoding<'_>) -> Result<Box<dyn DataType>, CodecError> {
    let (k, width, depth) = (reader.module_unsigned()?, reader.module_unsigned()?, reader.module_unsigned()?);
    let (decay, buckets, records) = (reader.module_double()?, Paged::decode(reader)?, reader.module_string()?.into_bytes());
    let has_buckets = TopK::bytes_for(width, depth) == Some(buckets.len() as u64);
    if !has_buckets || !TopK::is_decay(decay) || k.checked_mul(size_of::<Record>() as u64) != Some(records.len() as u64) {
        return Err(DAMAGED);
    }
    let records: &[Record] = records.as_chunks().0.as_chunks().0;
    let [.., additions] = records.first().ok_or(DAMAGED)?.map(u32::from_le_bytes);
    let mut entries = Vec::new();
    for record in records {
        // The recorded length is of no use: Redis writes an item only up to its first NUL.
        let [fingerprint, _, _, _, count, _] = record.map(u32::from_le_bytes);
        let item = reader.module_string()?.into_bytes().strip_suffix(b"\0").ok_or(DAMAGED)?.into();
        entries.push(Entry { item, fingerprint, count });
    }
    let heap = Heap::new(entries.into_iter(), decoding.hasher.clone());
    Ok(Box::new(TopK { width: width as u32, depth: depth as u32, decay, buckets, heap, additions }))
}
