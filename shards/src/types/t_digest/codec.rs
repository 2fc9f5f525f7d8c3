//! A t-digest outside of its commands: in the keyspace, in RDB files and in DUMP payloads.
//!
//! ```text
//! doubles    compression   min   max
//! integers   capacity   count   unmerged count   passes
//! doubles    weight   unmerged weight   count × mean   count × weight
//! ```

use super::IDENTITY;
use super::value::{Centroid, OBSERVATIONS_MAX, TDigest};
use crate::codec::rdb::{CodecError, Reader, ValueWriter};
use crate::defrag::{Mover, Progress};
use crate::types::{DataType, Decoding, Digest, Identity, Position};

const DAMAGED: CodecError = CodecError::Damaged("invalid t-digest");
/// Files of format 6 can have so many centroids beyond the capacity; see [`TDigest::fit_capacity`].
const EXCESS_CENTROIDS_MAX: i64 = 32;

impl DataType for TDigest {
    fn identity(&self) -> &'static Identity {
        &IDENTITY
    }

    fn encoding(&self) -> &'static str {
        "raw"
    }

    fn copy(&self) -> Box<dyn DataType> {
        Box::new(self.clone())
    }

    /// Each write is a pass over the centroids anyway.
    fn copy_weight(&self) -> usize {
        1
    }

    fn weight(&self) -> usize {
        1 + self.centroids.len() / 2
    }

    fn bytes(&self) -> usize {
        self.centroids.capacity() * size_of::<Centroid>()
    }

    fn free_some(&mut self, _budget: usize) -> bool {
        true
    }

    fn defragment(&mut self, _from: Progress, mover: &mut Mover) -> Option<Progress> {
        mover.vec(&mut self.centroids);
        None
    }

    fn encode(&self, from: Position, want: usize, out: &mut ValueWriter<'_>) -> Option<Position> {
        let (count, first) = (self.centroids.len(), from.index as usize);
        if from == Position::START {
            [self.compression.into(), self.min, self.max].into_iter().for_each(|field| out.module_double(field));
            [self.capacity() as u64, count as u64, 0, self.passes].into_iter().for_each(|field| out.module_unsigned(field));
            [self.observations, 0.0].into_iter().for_each(|field| out.module_double(field));
        }
        let end = first.saturating_add(want.max(1)).min(2 * count);
        for at in first..end {
            out.module_double(if at < count { self.centroids[at].mean } else { self.centroids[at - count].weight });
        }
        (end < 2 * count).then_some(Position { stage: 0, index: end as u64 })
    }

    fn clear_statistics(&mut self) {
        self.passes = 0;
    }

    fn digest(&self, digest: &mut dyn Digest) {
        digest.mix([self.compression.into(), self.min, self.max].map(f64::to_le_bytes).as_flattened());
        for centroid in &self.centroids {
            digest.mix([centroid.mean, centroid.weight].map(f64::to_le_bytes).as_flattened());
        }
    }
}

pub(crate) fn decode(reader: &mut Reader<'_>, _: &Decoding<'_>) -> Result<Box<dyn DataType>, CodecError> {
    let (compression, min, max) = (reader.module_double()?, reader.module_double()?, reader.module_double()?);
    let (capacity, count, unmerged) = (reader.module_signed()?, reader.module_signed()?, reader.module_signed()?);
    let passes = reader.module_signed()? as u64;
    let _weights = (reader.module_double()?, reader.module_double()?);
    let mut digest = TDigest { min, max, passes, ..TDigest::new(compression as u32) };
    let has_shape =
        is_count(compression) && capacity == digest.capacity() as i64 && (0..=capacity + EXCESS_CENTROIDS_MAX).contains(&count);
    if !has_shape || !min.is_finite() || !max.is_finite() {
        return Err(DAMAGED);
    }
    let mut centroids = Vec::new();
    for _ in 0..count {
        centroids.push(Centroid { mean: reader.module_double()?, weight: 0.0 });
    }
    for centroid in &mut centroids {
        centroid.weight = reader.module_double()?;
    }
    // Redis does not write the centroid of a lone observation. When it loads such a digest, it gets a centroid without weight.
    if (count, unmerged) == (0, 1) {
        centroids.push(Centroid { mean: min, weight: 1.0 });
    }
    centroids.retain(|centroid| centroid.weight != 0.0);
    if !centroids.iter().all(|centroid| centroid.mean.is_finite() && is_count(centroid.weight)) {
        return Err(DAMAGED);
    }
    digest.insert(&centroids);
    if digest.observations > OBSERVATIONS_MAX {
        return Err(DAMAGED);
    }
    digest.fit_capacity();
    Ok(Box::new(digest))
}

fn is_count(number: f64) -> bool {
    number >= 1.0 && number.fract() == 0.0
}
