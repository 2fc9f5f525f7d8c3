//! A Count-Min sketch outside of its commands: in the keyspace, in RDB files and in DUMP payloads.
//!
//! ```text
//! width   depth   count   counters: string
//! ```

use super::IDENTITY;
use super::value::CountMin;
use crate::codec::rdb::{CodecError, Reader, ValueWriter};
use crate::defrag::{Mover, Progress};
use crate::types::paged::Paged;
use crate::types::{DataType, Decoding, Digest, Identity, Position};

impl DataType for CountMin {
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
        self.counters.unshare();
    }

    fn weight(&self) -> usize {
        self.counters.weight()
    }

    fn copy_weight(&self) -> usize {
        1
    }

    fn bytes(&self) -> usize {
        self.counters.bytes()
    }

    fn free_some(&mut self, budget: usize) -> bool {
        self.counters.free_some(budget)
    }

    fn defragment(&mut self, from: Progress, mover: &mut Mover) -> Option<Progress> {
        self.counters.defragment(from.index as usize, mover).then(|| from.at(from.index + 1))
    }

    fn encode(&self, from: Position, want: usize, out: &mut ValueWriter<'_>) -> Option<Position> {
        if from == Position::START {
            header(self).into_iter().for_each(|field| out.module_unsigned(field));
        }
        self.counters.encode(from.index, want, out).map(|index| Position { stage: 0, index })
    }

    fn digest(&self, digest: &mut dyn Digest) {
        digest.mix(header(self).map(u64::to_le_bytes).as_flattened());
        self.counters.digest(digest);
    }
}

pub(crate) fn decode(reader: &mut Reader<'_>, _: &Decoding<'_>) -> Result<Box<dyn DataType>, CodecError> {
    let (width, depth, count) = (reader.module_unsigned()?, reader.module_unsigned()?, reader.module_unsigned()?);
    let counters = Paged::decode(reader)?;
    if CountMin::bytes_for(width, depth) != Some(counters.len() as u64) {
        return Err(CodecError::Damaged("invalid Count-Min sketch"));
    }
    Ok(Box::new(CountMin { width: width as u32, depth: depth as u32, count, counters }))
}

fn header(sketch: &CountMin) -> [u64; 3] {
    [sketch.width.into(), sketch.depth.into(), sketch.count]
}
