use super::aggregate::{Accumulator, Buckets};
use super::rule::{Edit, Partner, Rule};
use super::samples::{Sample, SampleReader, Samples};
use super::value::{Outputs, Series};
use crate::family::testing::Session;
use crate::random::Random;
use crate::series_settings::{Aggregator, SeriesOptions};
use std::collections::BTreeMap;

#[test]
fn samples_behave_like_a_map_and_keep_every_bit() {
    let mut random = Random::new(1);
    let mut samples = Samples::default();
    let mut model = BTreeMap::new();
    for step in 0..5000 {
        let newest = samples.last().map_or(0, |last| last.time);
        let earlier =
            model.keys().nth(random.below(model.len() as u64 + 1) as usize).map_or(0, |time: &u64| time.saturating_sub(step % 2));
        match random.below(100) {
            0 => {
                samples.trim(earlier);
                model = model.split_off(&earlier);
            }
            1 => {
                let to = earlier + (1 << random.below(50));
                let before = model.len();
                model.retain(|time, _| !(earlier..=to).contains(time));
                assert_eq!(samples.remove(earlier, to), before - model.len());
            }
            kind => {
                let time = if kind < 30 { earlier } else { newest + (1 << (step / 200 % 2 * random.below(45))) };
                let bits = [random.below(u64::MAX), u64::MAX, 1 << 63, (kind as f64 / 10.0).to_bits()][random.below(4) as usize];
                let old = model.insert(time, bits);
                samples
                    .upsert(time, |found| if found.map(f64::to_bits) == old { Ok(f64::from_bits(bits)) } else { Err(step) })
                    .unwrap();
            }
        }
        let found = SampleReader::of_all(&samples).iter_from(earlier).map(|sample| (sample.time, sample.value.to_bits()));
        assert!(found.eq(model.range(earlier..).map(|(time, bits)| (*time, *bits))), "step {step}");
        assert_eq!(samples.count_from(0), model.len());
    }
}

#[test]
fn retention_bounds_the_memory() {
    let mut s = Session::new();
    let usage = |s: &mut Session, times: std::ops::Range<u32>| {
        times.for_each(|time| _ = s.run(&format!("TS.ADD k {time} {}.5 RETENTION 100", time % 16)));
        s.run("MEMORY USAGE k")
    };
    assert_eq!(usage(&mut s, 0..400), usage(&mut s, 400..2000));
}

#[test]
fn empty_buckets_are_limited() {
    let mut s = Session::new();
    s.run("TS.ADD k 0 1");
    s.run("TS.ADD k 9223372036854775807 1");
    assert!(s.run("TS.RANGE k - + AGGREGATION avg 1 EMPTY").contains("EMPTY would add more than"));
    assert!(s.run("TS.REVRANGE k - + COUNT 2 AGGREGATION twa 1 EMPTY").contains("9223372036854775806"));
}

#[test]
fn links_go_with_their_keys() {
    for end in ["DEL c b", "FLUSHALL", "TS.DELETERULE c b", "RENAME c b"] {
        let mut s = Session::new();
        ["TS.CREATE a", "TS.CREATE b", "TS.CREATERULE a b AGGREGATION min 5", "RENAME a c", "COPY c d"]
            .iter()
            .for_each(|line| _ = s.run(line));
        let directory = s.shard.hasher.links().clone();
        assert!(!directory.is_empty());
        s.run(end);
        drop(std::mem::take(&mut s.shard.trash));
        assert!(directory.is_empty(), "{end}");
    }
}

fn with_rule(aggregator: Aggregator, retention_ms: u64) -> Series {
    let mut series = Series::new(b"s", SeriesOptions { retention_ms, ..Default::default() }, Default::default());
    let destination = Partner { key: b"d"[..].into(), link: None };
    series.rules.push(Rule::new(destination, Buckets { duration: 40, alignment: 0 }, 0, Accumulator::new(aggregator)));
    series
}

/// Mostly a new sample or a replaced last one.
fn random_edit(random: &mut Random, series: &Series) -> Edit {
    let newest = series.last().map_or(0, |last| last.time);
    let earlier = series.earliest() + random.below(newest - series.earliest() + 1);
    let value = 1_700_000_000.0 + random.below(50) as f64 / 10.0;
    match random.below(20) {
        0 => Edit::Remove([earlier, earlier + random.below(60)]),
        1..=3 => Edit::Set(Sample { time: earlier, value }),
        4..=10 => Edit::Set(Sample { time: newest, value }),
        _ => Edit::Set(Sample { time: newest + 1 + random.below(4).pow(3), value }),
    }
}

/// Applies an edit to a source, and its outputs to `buckets`. Returns these with the open one.
fn compact(series: &mut Series, edit: Edit, buckets: &mut BTreeMap<u64, f64>) -> Vec<(u64, f64)> {
    let mut outputs = Outputs::new();
    series.apply(edit, &mut outputs);
    for (_, output) in outputs {
        match output {
            Edit::Set(sample) => _ = buckets.insert(sample.time, sample.value),
            Edit::Remove([from, to]) => buckets.retain(|time, _| !(from..=to).contains(time)),
        }
    }
    let open = series.open_bucket(b"d").map(|open| (open.time, open.value));
    buckets.iter().map(|(time, value)| (*time, *value)).chain(open).collect()
}

const AGGREGATORS: [Aggregator; 6] =
    [Aggregator::Twa, Aggregator::StdS, Aggregator::Max, Aggregator::Avg, Aggregator::First, Aggregator::Count];

#[test]
fn late_and_removed_samples_give_the_buckets_of_samples_in_order() {
    let mut random = Random::new(1);
    for aggregator in AGGREGATORS {
        let mut series = with_rule(aggregator, 0);
        let mut buckets = BTreeMap::new();
        for step in 0..400 {
            let edit = random_edit(&mut random, &series);
            let found = compact(&mut series, edit, &mut buckets);
            let mut in_order = with_rule(aggregator, 0);
            let mut its_buckets = BTreeMap::new();
            let mut expected = Vec::new();
            for sample in SampleReader::of_all(&series.samples).iter_from(0) {
                expected = compact(&mut in_order, Edit::Set(sample), &mut its_buckets);
            }
            let is_near = |(one, other): (&(u64, f64), &(u64, f64))| one.0 == other.0 && (one.1 - other.1).abs() < 1e-5;
            assert!(
                found.len() == expected.len() && found.iter().zip(&expected).all(is_near),
                "{aggregator:?} {step}: {found:?} {expected:?}"
            );
        }
    }
}

#[test]
fn a_rule_that_was_loaded_goes_on_with_the_same_bits() {
    use super::rule_codec::{read_rules, write_rules};
    use crate::codec::rdb::{Compression, Reader, ValueWriter};
    let mut random = Random::new(2);
    for (aggregator, retention_ms) in AGGREGATORS.into_iter().flat_map(|aggregator| [0, 7, 100].map(|ms| (aggregator, ms))) {
        let mut series = with_rule(aggregator, retention_ms);
        for step in 0..1000 {
            let mut bytes = Vec::new();
            write_rules(&series.rules, &mut ValueWriter::new(&mut bytes, Compression::None));
            let mut loaded = Series { rules: read_rules(&mut Reader::new(&bytes), super::VERSION).unwrap(), ..series.clone() };
            let edit = random_edit(&mut random, &series);
            let [kept, loaded] = [&mut series, &mut loaded].map(|series| compact(series, edit, &mut BTreeMap::new()));
            assert_eq!(kept, loaded, "{aggregator:?} {retention_ms} {step}");
        }
    }
}

#[test]
fn large_values_that_lie_close_together_have_their_deviation() {
    let mut s = Session::new();
    for line in ["TS.CREATE k", "TS.CREATE short RETENTION 1", "TS.CREATE d", "TS.CREATERULE short d AGGREGATION std.s 100"] {
        s.run(line);
    }
    for step in 1..=3 {
        s.run(&format!("TS.MADD k {step}0 170000000{step} short {step}0 170000000{step}"));
    }
    s.run("TS.ADD one 0 1");
    let one = s.run("TS.RANGE one - +");
    for line in ["TS.RANGE k - + AGGREGATION std.s 100", "TS.REVRANGE k - + AGGREGATION var.s 100", "TS.RANGE d - + LATEST"] {
        assert_eq!(s.run(line), one, "{line}");
    }
    s.run("TS.ADD short 100 0");
    assert_eq!(s.run("TS.RANGE d - +"), one);
}

/// Regression: a late sample computed a bucket that was longer than the retention from the samples that were left.
#[test]
fn the_retention_changes_no_bucket() {
    let mut random = Random::new(3);
    for aggregator in AGGREGATORS.into_iter().chain([Aggregator::Sum, Aggregator::Last]) {
        let mut pair = [7, 0].map(|retention_ms| (with_rule(aggregator, retention_ms), BTreeMap::new()));
        for step in 0..600 {
            let edit @ Edit::Set(_) = random_edit(&mut random, &pair[0].0) else { continue };
            let [found, expected] = pair.each_mut().map(|(series, buckets)| compact(series, edit, buckets));
            // The line of a time-weighted bucket before the retention stays as it was.
            let first = if aggregator == Aggregator::Twa { pair[0].0.earliest() / 40 * 40 } else { 0 };
            assert_eq!(found.len(), expected.len());
            for (one, other) in found.iter().zip(&expected).filter(|(one, _)| one.0 >= first) {
                assert!(one.0 == other.0 && (one.1 - other.1).abs() < 1e-4, "{aggregator:?} {step}: {one:?} {other:?}");
            }
        }
        assert!(pair[0].0.samples.count_from(0) <= 7 + 40 + 2, "{aggregator:?}");
    }
}

#[test]
fn a_late_sample_adds_to_an_open_bucket_whose_samples_a_file_lacked() {
    let mut series = with_rule(Aggregator::Sum, 7);
    let one = |time| Edit::Set(Sample { time, value: 1.0 });
    for time in (0..30).step_by(2) {
        series.apply(one(time), &mut Outputs::new());
    }
    series.samples.trim(series.earliest());
    assert_eq!(compact(&mut series, one(27), &mut BTreeMap::new()), [(0, 16.0)]);
}

#[test]
fn a_raised_retention_lets_no_sample_replace_a_bucket() {
    let mut s = Session::new();
    for line in ["TS.CREATE k RETENTION 5", "TS.CREATE d", "TS.CREATERULE k d AGGREGATION sum 10", "TS.MADD k 11 1 k 12 1 k 39 1"]
    {
        s.run(line);
    }
    let before = s.run("TS.RANGE d 10 10");
    s.check(&[
        ("TS.ALTER k RETENTION 100", "+OK"),
        ("TS.ADD k 13 1", "-ERR TSDB: Timestamp is in a compacted bucket whose samples have expired"),
        ("TS.ADD k 25 1", ":25"),
        ("TS.ADD k 5 1", ":5"),
        ("TS.ADD k 13 1", "-ERR TSDB: Timestamp is in a compacted bucket whose samples have expired"),
        ("TS.RANGE d 10 10", &before),
    ]);
}
