//! A series outside of its commands: in the keyspace, in RDB files and in DUMP payloads. Fields marked d are doubles.
//!
//! ```text
//! series       key, retention, chunk size, 1 plain or 2 compressed, last time, last value d, samples, duplicate policy, source,
//!              from version 8 ignored time and difference d; a count and the labels, the rules, a count and the chunks
//! plain        first time, count, size, pairs of time and value in little-endian order
//! compressed   size, count, bits, first value, first time, last time, last interval, last value, leading and trailing zeros, data
//! ```
//!
//! All written chunks but the last have the same number of samples, so the bytes do not depend on the history of the series.

use super::rule::Rule;
use super::rule_codec::{DAMAGED, read_numbers, read_rules, read_source, write_rules, write_source};
use super::samples::{Gorilla, Sample, SampleReader, Samples};
use super::value::Series;
use super::{IDENTITY, Labels};
use crate::codec::rdb::{CodecError, Reader, ValueWriter};
use crate::defrag::{Mover, Progress};
use crate::keyspace::links::LinkDirectory;
use crate::series_settings::{DuplicatePolicy, SeriesOptions};
use crate::types::{DataType, Decoding, Digest, Identity, Position};
use std::sync::Arc;

const PLAIN_SAMPLE_BYTES: usize = 16;
/// What Redis's compressed form takes for real series.
const COMPRESSED_SAMPLE_BYTES: usize = 4;
const CHUNK_SAMPLES_MAX: usize = 4096;

impl Series {
    pub(super) fn chunk_samples(&self) -> usize {
        let sample_bytes = if self.options.is_compressed { COMPRESSED_SAMPLE_BYTES } else { PLAIN_SAMPLE_BYTES };
        (self.options.chunk_bytes as usize / sample_bytes).clamp(1, CHUNK_SAMPLES_MAX)
    }

    fn write_head(&self, out: &mut ValueWriter<'_>) {
        let SeriesOptions { retention_ms, chunk_bytes, is_compressed, duplicates, ignored_ms, ignored_difference } = self.options;
        let last = self.last().unwrap_or_default();
        let count = self.samples.count_from(0);
        out.module_string(&self.key);
        [retention_ms, chunk_bytes.into(), 1 + u64::from(is_compressed), last.time]
            .into_iter()
            .for_each(|field| out.module_unsigned(field));
        out.module_double(last.value);
        [count as u64, duplicates.number()].into_iter().for_each(|field| out.module_unsigned(field));
        write_source(self.source(), out);
        out.module_unsigned(ignored_ms);
        out.module_double(ignored_difference);
        out.module_unsigned(self.labels.iter().count() as u64);
        self.labels.iter().flatten().for_each(|text| out.module_string(text));
        write_rules(&self.rules, out);
        out.module_unsigned(count.div_ceil(self.chunk_samples()).max(1) as u64);
    }

    /// A chunk has room for one more sample: Redis expects that of an empty one, and reads whole words ahead.
    fn write_chunk(&self, samples: &[Sample], out: &mut ValueWriter<'_>) {
        let first = samples.first().copied().unwrap_or_default();
        let count = samples.len() as u64;
        let mut data = Vec::new();
        if self.options.is_compressed {
            let Gorilla { words, bits, last, interval, leading, trailing, .. } =
                Gorilla::of(samples.iter().copied()).unwrap_or(Gorilla::new(first));
            data.extend(words.into_iter().chain([0; 3]).flat_map(u64::to_le_bytes));
            let sizes = [data.len() as u64, count, bits as u64];
            let ends =
                [first.value.to_bits(), first.time, last.time, interval, last.value.to_bits(), leading.into(), trailing.into()];
            sizes.into_iter().chain(ends).for_each(|field| out.module_unsigned(field));
        } else {
            data.extend(
                samples.iter().flat_map(|sample| [sample.time, sample.value.to_bits()]).chain([0; 2]).flat_map(u64::to_le_bytes),
            );
            [first.time, count, data.len() as u64].into_iter().for_each(|field| out.module_unsigned(field));
        }
        out.module_string(&data);
    }
}

impl DataType for Series {
    fn identity(&self) -> &'static Identity {
        &IDENTITY
    }

    fn encoding(&self) -> &'static str {
        "raw"
    }

    fn weight(&self) -> usize {
        1 + self.samples.weight()
    }

    fn bytes(&self) -> usize {
        let names = self.key.len() + self.labels.0.len() + self.partners().map(|partner| partner.key.len()).sum::<usize>();
        names + self.rules.capacity() * size_of::<Rule>() + self.samples.bytes()
    }

    fn copy(&self) -> Box<dyn DataType> {
        Box::new(self.clone())
    }

    fn copy_weight(&self) -> usize {
        1 + self.rules.len() + self.labels.0.len() / 256
    }

    fn unshare(&mut self) {
        self.samples.unshare();
        self.retain_partners(|_| false);
    }

    fn rename(&mut self, key: &[u8]) {
        self.key = key.into();
    }

    fn bind(&mut self, key: &[u8], directory: &Arc<LinkDirectory>) {
        self.rename(key);
        self.retain_partners(|partner| partner != key);
        self.partners_mut().for_each(|partner| partner.link = Some(directory.link(key, &partner.key)));
    }

    fn unlink(&mut self, other: &[u8]) {
        self.retain_partners(|partner| partner != other);
    }

    fn without_links(&self) -> Option<Box<dyn DataType>> {
        self.partners().next().map(|_| Box::new(Series { source: None, rules: Vec::new(), ..self.clone() }) as _)
    }

    fn free_some(&mut self, budget: usize) -> bool {
        self.samples.free_some(budget)
    }

    fn defragment(&mut self, from: Progress, mover: &mut Mover) -> Option<Progress> {
        if self.samples.defragment(from.index as usize, mover) {
            return Some(from.at(from.index + 1));
        }
        mover.slice(&mut self.key);
        mover.slice(&mut self.labels.0);
        mover.vec(&mut self.rules);
        self.partners_mut().for_each(|partner| mover.slice(&mut partner.key));
        None
    }

    fn encode(&self, from: Position, want: usize, out: &mut ValueWriter<'_>) -> Option<Position> {
        if from == Position::START {
            self.write_head(out);
        }
        let mut samples = SampleReader::of_all(&self.samples).iter_from(from.index).peekable();
        for _ in 0..want.max(1).div_ceil(self.chunk_samples()) {
            self.write_chunk(&Vec::from_iter(samples.by_ref().take(self.chunk_samples())), out);
            samples.peek()?;
        }
        samples.next().map(|next| Position { stage: 1, index: next.time })
    }

    /// Redis keeps samples beyond the retention until their chunk goes.
    fn clear_statistics(&mut self) {
        self.samples.trim(self.earliest());
    }

    fn digest(&self, digest: &mut dyn Digest) {
        self.labels.iter().flatten().chain(self.partners().map(|partner| &*partner.key)).for_each(|text| digest.mix(text));
        let open = self.rules.iter().filter_map(|rule| rule.open_bucket(&self.samples));
        for sample in SampleReader::of_all(&self.samples).iter_from(0).chain(open) {
            digest.mix([sample.time, sample.value.to_bits()].map(u64::to_le_bytes).as_flattened());
        }
    }
}

pub(super) fn decode(reader: &mut Reader<'_>, decoding: &Decoding<'_>) -> Result<Box<dyn DataType>, CodecError> {
    let mut series = read_head(reader, decoding.version, decoding.settings.series.options)?;
    for _ in 0..reader.module_unsigned()? {
        read_chunk(reader, series.options.is_compressed, &mut series.samples)?.ok_or(DAMAGED)?;
    }
    Ok(Box::new(series))
}

/// A series without its samples.
pub(super) fn read_head(reader: &mut Reader<'_>, version: u16, defaults: SeriesOptions) -> Result<Series, CodecError> {
    let key = reader.module_string()?.into_bytes();
    let [retention_ms, chunk_bytes, encoding, _last_time] = read_numbers(reader)?;
    let _last_value = reader.module_double()?;
    let [_count, duplicates] = read_numbers(reader)?;
    let source = read_source(reader)?;
    let options = SeriesOptions {
        retention_ms,
        chunk_bytes: SeriesOptions::checked_chunk_bytes(chunk_bytes as i64).unwrap_or(defaults.chunk_bytes),
        is_compressed: encoding & 1 == 0,
        duplicates: if duplicates == 0 { defaults.duplicates } else { DuplicatePolicy::numbered(duplicates).ok_or(DAMAGED)? },
        ignored_ms: if version >= 8 { reader.module_unsigned()? } else { 0 },
        ignored_difference: if version >= 8 { reader.module_double()? } else { 0.0 },
    };
    let texts = (0..reader.module_unsigned()?.saturating_mul(2)).map(|_| Ok(reader.module_string()?.into_bytes()));
    let labels = texts.collect::<Result<Labels, CodecError>>()?;
    Ok(Series { source, rules: read_rules(reader, version)?, ..Series::new(&key, options, labels) })
}

/// `None`: the fields contradict each other, or the times fall.
fn read_chunk(reader: &mut Reader<'_>, is_compressed: bool, samples: &mut Samples) -> Result<Option<()>, CodecError> {
    let mut take = |sample: Sample| samples.last().is_none_or(|last| last.time < sample.time).then(|| samples.push(sample));
    let [_, count, bits] = read_numbers(reader)?.map(|number| number as usize);
    let start = is_compressed.then(|| read_numbers::<7>(reader)).transpose()?;
    let words = Vec::from_iter(
        reader
            .module_string()?
            .into_bytes()
            .chunks(8)
            .map(|bytes| bytes.iter().rfold(0, |word, &byte| word << 8 | u64::from(byte))),
    );
    let sample = |time, value| Sample { time, value: f64::from_bits(value) };
    Ok(match start {
        _ if count == 0 => Some(()),
        Some(_) if bits > 64 * words.len() => None,
        Some([value, time, ..]) => Gorilla { words, bits, len: count, ..Gorilla::new(sample(time, value)) }.try_for_each(take),
        None => words
            .as_chunks()
            .0
            .get(..count)
            .and_then(|pairs| pairs.iter().try_for_each(|&[time, value]| take(sample(time, value)))),
    })
}
