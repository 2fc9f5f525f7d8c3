//! The source and the rules of a series in files. Fields marked d are doubles.
//!
//! ```text
//! source   0, or 1 and its key
//! rules    a count; each: destination, bucket, alignment, aggregator, start of the open bucket or -1, has samples (version 9), state
//! state    min, max, range: maximum d, minimum d        avg: sum d, count d, the sum is a mean
//!          first (in version 6 all single values): value d, is empty        sum, last, counts: value d
//!          std, var: sum d, squares d, count
//!          twa: area d, previous time, previous value d, the bucket's start and end, the area's start and end,
//!               has no earlier sample, samples, is reversed
//! ```

use super::aggregate::{Accumulator, Area, Buckets, Moments, Partial};
use super::rule::{Partner, Rule};
use super::samples::Sample;
use crate::codec::rdb::{CodecError, Reader, ValueWriter};
use crate::series_settings::Aggregator;

pub(super) const DAMAGED: CodecError = CodecError::Damaged("invalid time series");
/// Each sample passes all rules of its series.
pub(super) const RULES_MAX: usize = 1024;
const NO_BUCKET: u64 = u64::MAX;

pub(super) fn write_source(source: Option<&[u8]>, out: &mut ValueWriter<'_>) {
    out.module_unsigned(source.is_some().into());
    source.into_iter().for_each(|key| out.module_string(key));
}

pub(super) fn read_source(reader: &mut Reader<'_>) -> Result<Option<Partner>, CodecError> {
    (reader.module_unsigned()? != 0).then(|| read_partner(reader)).transpose()
}

fn read_partner(reader: &mut Reader<'_>) -> Result<Partner, CodecError> {
    Ok(Partner { key: reader.module_string()?.into_bytes().into(), link: None })
}

pub(super) fn write_rules(rules: &[Rule], out: &mut ValueWriter<'_>) {
    out.module_unsigned(rules.len() as u64);
    for Rule { destination, buckets, start, accumulator, .. } in rules {
        let Accumulator { aggregator, has_samples, ref state } = *accumulator;
        out.module_string(&destination.key);
        let mut write = |doubles: &[f64], numbers: &[u64]| {
            doubles.iter().for_each(|&double| out.module_double(double));
            numbers.iter().for_each(|&number| out.module_unsigned(number));
        };
        write(&[], &[buckets.duration, buckets.alignment, aggregator.number(), if has_samples { *start } else { NO_BUCKET }]);
        match *state {
            Partial::Extremes { min, max } => write(&[max, min], &[]),
            Partial::Single(value) if aggregator == Aggregator::First => write(&[value], &[(!has_samples).into()]),
            Partial::Single(value) => write(&[value], &[]),
            Partial::Mean { total, count, has_overflowed } => write(&[total, count], &[has_overflowed.into()]),
            Partial::Moments(Moments { sum, squares, count, .. }) => write(&[sum, squares], &[count]),
            Partial::Area(Area { sum, previous, from, to }) => {
                let [start, last] = buckets.around(from);
                let Sample { time, value } = previous.unwrap_or_default();
                write(&[sum], &[time]);
                write(&[value], &[start, last.saturating_add(1), from, to, previous.is_none().into(), has_samples.into(), 0]);
            }
        }
    }
}

pub(super) fn read_rules(reader: &mut Reader<'_>, version: u16) -> Result<Vec<Rule>, CodecError> {
    let count = Some(reader.module_unsigned()?).filter(|&count| count <= RULES_MAX as u64);
    let count = count.ok_or(CodecError::Damaged("a time series has more than 1024 rules"))?;
    let mut rules = (0..count).map(|_| read_rule(reader, version)).collect::<Result<Vec<_>, _>>()?;
    rules.shrink_to_fit();
    Ok(rules)
}

fn read_rule(reader: &mut Reader<'_>, version: u16) -> Result<Rule, CodecError> {
    let destination = read_partner(reader)?;
    let [duration @ 1..=u64::MAX, alignment, aggregator, start] = read_numbers(reader)? else { return Err(DAMAGED) };
    let aggregator = Aggregator::numbered(aggregator).ok_or(DAMAGED)?;
    let has_samples = (version < 9 || reader.module_unsigned()? != 0) && start != NO_BUCKET;
    let leading = reader.module_double()?;
    let state = match Accumulator::new(aggregator).state {
        Partial::Extremes { .. } => Partial::Extremes { max: leading, min: reader.module_double()? },
        Partial::Single(_) if aggregator == Aggregator::First || version < 7 => {
            reader.module_unsigned().map(|_| Partial::Single(leading))?
        }
        Partial::Single(_) => Partial::Single(leading),
        Partial::Mean { .. } => {
            Partial::Mean { total: leading, count: reader.module_double()?, has_overflowed: reader.module_unsigned()? != 0 }
        }
        Partial::Moments(_) => Partial::Moments(Moments::of_sums(leading, reader.module_double()?, reader.module_unsigned()?)),
        Partial::Area(_) => {
            let previous = Sample { time: reader.module_unsigned()?, value: reader.module_double()? };
            let [_, _, from, to, is_first, _, _] = read_numbers(reader)?;
            Partial::Area(Area { sum: leading, previous: (has_samples || is_first == 0).then_some(previous), from, to })
        }
    };
    Ok(Rule::new(destination, Buckets { duration, alignment }, start, Accumulator { aggregator, has_samples, state }))
}

pub(super) fn read_numbers<const N: usize>(reader: &mut Reader<'_>) -> Result<[u64; N], CodecError> {
    let mut numbers = [0; N];
    for number in &mut numbers {
        *number = reader.module_unsigned()?;
    }
    Ok(numbers)
}
