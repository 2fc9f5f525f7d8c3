//! A run of samples that is decoded as a whole.

use super::{Columns, Gorilla};
use pco::standalone::{simple_compress, simple_decompress_into};
use pco::{ChunkConfig, DeltaSpec};

/// Higher levels gain little on blocks of this size.
const LEVEL: usize = 4;

#[derive(Clone)]
pub(super) enum Block {
    /// A block that was changed, and may soon be changed again: packing takes ten times as long.
    Loose(Box<Gorilla>),
    Packed(PackedColumns),
}

#[derive(Clone)]
pub(super) struct PackedColumns {
    first: u64,
    last: u64,
    len: u32,
    /// Where the times end and the values begin. Times at equal intervals take no bytes.
    values_at: u32,
    bytes: Box<[u8]>,
}

impl Block {
    /// For at least one sample.
    pub(super) fn packed(times: &[u64], values: &[f64]) -> Block {
        let config = ChunkConfig::default().with_compression_level(LEVEL);
        let is_regular = times.windows(2).all(|pair| pair[1] - pair[0] == times[1] - times[0]);
        let of_times = config.clone().with_delta_spec(DeltaSpec::TryConsecutive(1));
        let columns =
            [if is_regular { Ok(Vec::new()) } else { simple_compress(times, &of_times) }, simple_compress(values, &config)];
        let columns = columns.map(|column| column.expect("the configuration is valid"));
        Block::Packed(PackedColumns {
            first: times[0],
            last: times[times.len() - 1],
            len: times.len() as u32,
            values_at: columns[0].len() as u32,
            bytes: columns.concat().into(),
        })
    }

    /// The times of the first and the last sample.
    pub(super) fn span(&self) -> [u64; 2] {
        match self {
            Block::Loose(loose) => [loose.first.time, loose.last.time],
            Block::Packed(packed) => [packed.first, packed.last],
        }
    }

    pub(super) fn len(&self) -> usize {
        match self {
            Block::Loose(loose) => loose.len,
            Block::Packed(packed) => packed.len as usize,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        match self {
            Block::Loose(loose) => size_of::<Gorilla>() + 8 * loose.words.capacity(),
            Block::Packed(packed) => packed.bytes.len(),
        }
    }

    pub(super) fn defragment(&mut self, mover: &mut crate::defrag::Mover) {
        match self {
            Block::Loose(loose) => {
                let loose = mover.boxed(loose);
                mover.vec(&mut loose.words)
            }
            Block::Packed(packed) => mover.slice(&mut packed.bytes),
        }
    }

    /// `out` is empty.
    pub(super) fn unpack(&self, out: &mut Columns) {
        let PackedColumns { first, last, len, values_at, ref bytes } = *match self {
            Block::Loose(loose) => return loose.unpack(out),
            Block::Packed(packed) => packed,
        };
        let (times, values) = bytes.split_at(values_at as usize);
        let interval = (last - first) / u64::from(len - 1).max(1);
        out.times.extend((0..len).map(|at| first + u64::from(at) * interval));
        if !times.is_empty() {
            simple_decompress_into(times, &mut out.times).expect("the times were packed here");
        }
        out.values.resize(len as usize, 0.0);
        simple_decompress_into(values, &mut out.values).expect("the values were packed here");
    }
}
