//! A bitmap in RDB files and DUMP payloads, and in digests. The string has the portable 64-bit format of Roaring bitmaps
//! (RoaringFormatSpec), whose numbers are little-endian.
//!
//! ```text
//! bitmap   length in bytes   string(u64 buckets   bucket…)
//! bucket   u32 high bits   head   (u16 middle bits, u16 set bits - 1) × n   [u32 offset × n]   container × n
//! head     u32 12346   u32 n                                       no container has the form of runs
//!          u16 12347   u16 n - 1   a bit for each that has it      then offsets only if n ≥ 4
//! ```
//!
//! No commands rebuild a bitmap in reasonable time, so a rewritten log has a RESTORE.

use super::IDENTITY;
use super::container::{CONTAINER_BITS, COOKIE_WITH_RUNS, Container};
use super::value::{Bitmap, weight_of};
use crate::codec::rdb::{CodecError, Reader, ValueWriter};
use crate::codec::sink::PART_BYTES;
use crate::defrag::{Mover, Progress};
use crate::types::{DataType, Decoding, Digest, Identity, Position};

const COOKIE_WITHOUT_RUNS: u32 = 12346;
/// A bucket with runs has offsets only from this many containers on.
const OFFSETS_CONTAINERS_MIN: usize = 4;
/// The most containers in a bucket.
const BUCKET_CONTAINERS: usize = 1 << 16;
/// Positions of bits must fit a reply's integer.
const LEN_MAX: u64 = i64::MAX as u64 / 8;

impl DataType for Bitmap {
    fn identity(&self) -> &'static Identity {
        &IDENTITY
    }

    fn encoding(&self) -> &'static str {
        "bitmap-roaring"
    }

    fn weight(&self) -> usize {
        self.total_weight()
    }

    fn bytes(&self) -> usize {
        self.heap_bytes()
    }

    fn copy(&self) -> Box<dyn DataType> {
        Box::new(self.clone())
    }

    fn free_some(&mut self, budget: usize) -> bool {
        self.drop_containers(budget)
    }

    fn defragment(&mut self, from: Progress, mover: &mut Mover) -> Option<Progress> {
        self.defragment_container(from.index as usize, mover).map(|index| from.at(index as u128 + 1))
    }

    fn encode(&self, from: Position, want: usize, out: &mut ValueWriter<'_>) -> Option<Position> {
        if from == Position::START {
            encode_head(self, out);
        }
        let start = out.buffer().len();
        let mut bucket = self.containers(..from.index as usize).next_back().map(|(index, _)| index / BUCKET_CONTAINERS);
        let mut weight = 0;
        for (index, container) in self.containers(from.index as usize..) {
            if weight >= want.max(1) || out.buffer().len() - start >= PART_BYTES {
                return Some(Position { stage: 0, index: index as u64 });
            }
            let number = index / BUCKET_CONTAINERS;
            if bucket.replace(number) != Some(number) {
                Bucket::new(self, number).encode_header(out.buffer());
            }
            container.encode(out.buffer());
            weight += weight_of(container);
        }
        None
    }

    fn digest(&self, digest: &mut dyn Digest) {
        digest.mix(&(self.len() as u64).to_be_bytes());
        for (index, container) in self.containers(..) {
            let mut bytes = (index as u64).to_be_bytes().to_vec();
            bytes.push(container.is_runs().into());
            container.encode(&mut bytes);
            digest.mix(&bytes);
        }
    }
}

/// Writes all that precedes the first bucket.
fn encode_head(bitmap: &Bitmap, out: &mut ValueWriter<'_>) {
    let mut buckets = 0u64;
    let mut bytes = size_of_val(&buckets);
    let mut next = 0;
    while let Some((index, _)) = bitmap.containers(next..).next() {
        let bucket = Bucket::new(bitmap, index / BUCKET_CONTAINERS);
        buckets += 1;
        bytes += size_of::<u32>() + bucket.header_bytes() + bucket.contents_bytes;
        next = (bucket.number + 1) * BUCKET_CONTAINERS;
    }
    out.length(bitmap.len() as u64);
    out.length(bytes as u64);
    out.bytes(&buckets.to_le_bytes());
}

/// The containers whose bits share the high 32 bits of their positions. There is at least one.
struct Bucket<'a> {
    bitmap: &'a Bitmap,
    number: usize,
    len: usize,
    has_runs: bool,
    contents_bytes: usize,
}

impl<'a> Bucket<'a> {
    fn new(bitmap: &'a Bitmap, number: usize) -> Self {
        let mut bucket = Bucket { bitmap, number, len: 0, has_runs: false, contents_bytes: 0 };
        for (_, container) in bucket.containers() {
            bucket.len += 1;
            bucket.has_runs |= container.is_runs();
            bucket.contents_bytes += container.encoded_bytes();
        }
        bucket
    }

    fn containers(&self) -> impl Iterator<Item = (usize, &'a Container)> + use<'a> {
        self.bitmap.containers(self.number * BUCKET_CONTAINERS..(self.number + 1) * BUCKET_CONTAINERS)
    }

    /// From the head to the first container.
    fn header_bytes(&self) -> usize {
        let head = if self.has_runs { 4 + self.len.div_ceil(8) } else { 8 };
        head + 4 * self.len + offsets_bytes(self.has_runs, self.len)
    }

    fn encode_header(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.number as u32).to_le_bytes());
        if self.has_runs {
            out.extend_from_slice(&COOKIE_WITH_RUNS.to_le_bytes());
            out.extend_from_slice(&((self.len - 1) as u16).to_le_bytes());
            let mut flags = vec![0; self.len.div_ceil(8)];
            for (at, (_, container)) in self.containers().enumerate() {
                flags[at / 8] |= u8::from(container.is_runs()) << (at % 8);
            }
            out.extend_from_slice(&flags);
        } else {
            out.extend_from_slice(&COOKIE_WITHOUT_RUNS.to_le_bytes());
            out.extend_from_slice(&(self.len as u32).to_le_bytes());
        }
        for (index, container) in self.containers() {
            out.extend_from_slice(&((index % BUCKET_CONTAINERS) as u16).to_le_bytes());
            out.extend_from_slice(&((container.count() - 1) as u16).to_le_bytes());
        }
        if offsets_bytes(self.has_runs, self.len) > 0 {
            let mut offset = self.header_bytes();
            for (_, container) in self.containers() {
                out.extend_from_slice(&(offset as u32).to_le_bytes());
                offset += container.encoded_bytes();
            }
        }
    }
}

fn offsets_bytes(has_runs: bool, containers: usize) -> usize {
    if has_runs && containers < OFFSETS_CONTAINERS_MIN { 0 } else { 4 * containers }
}

pub(super) fn decode(reader: &mut Reader<'_>, _: &Decoding<'_>) -> Result<Box<dyn DataType>, CodecError> {
    let len = reader.length()?;
    if len > LEN_MAX {
        return Err(CodecError::Damaged("a bitmap is too long"));
    }
    let containers = reader.string()?.with_bytes(decode_buckets).ok_or(CodecError::Damaged("damaged Roaring bitmap"))?;
    let last = containers.last().and_then(|(index, container)| Some(index * CONTAINER_BITS + container.bits().max()? as usize));
    if last.is_some_and(|last| last as u64 / 8 >= len) {
        return Err(CodecError::Damaged("a bitmap has a bit behind its end"));
    }
    Ok(Box::new(Bitmap::of_containers(len as usize, containers)))
}

/// The containers with their indexes, in order. `None`: the bytes are damaged.
fn decode_buckets(mut input: &[u8]) -> Option<Vec<(usize, Box<Container>)>> {
    let mut containers = Vec::new();
    let mut previous = None;
    for _ in 0..u64::from_le_bytes(take(&mut input)?) {
        let number = u32::from_le_bytes(take(&mut input)?);
        if previous.replace(number) >= Some(number) {
            return None;
        }
        decode_bucket(number as usize, &mut input, &mut containers)?;
    }
    (input.is_empty() && containers.is_sorted_by(|a, b| a.0 < b.0)).then_some(containers)
}

fn decode_bucket(number: usize, input: &mut &[u8], containers: &mut Vec<(usize, Box<Container>)>) -> Option<()> {
    let cookie = u32::from_le_bytes(take(input)?);
    let has_runs = cookie as u16 == COOKIE_WITH_RUNS;
    let len = match cookie {
        COOKIE_WITHOUT_RUNS => u32::from_le_bytes(take(input)?) as usize,
        _ if has_runs => (cookie >> 16) as usize + 1,
        _ => return None,
    };
    let flags = input.split_off(..if has_runs { len.div_ceil(8) } else { 0 })?;
    let descriptions = input.split_off(..4 * len)?;
    let _offsets = input.split_off(..offsets_bytes(has_runs, len))?;
    for (at, &[low, high, last_index @ ..]) in descriptions.as_chunks::<4>().0.iter().enumerate() {
        let is_runs = has_runs && flags[at / 8] & (1 << (at % 8)) != 0;
        let index = number * BUCKET_CONTAINERS + usize::from(u16::from_le_bytes([low, high]));
        containers.push((index, Container::decode(is_runs, last_index, input)?));
    }
    Some(())
}

fn take<const N: usize>(input: &mut &[u8]) -> Option<[u8; N]> {
    input.split_off(..N)?.try_into().ok()
}
