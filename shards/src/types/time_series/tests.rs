use super::samples::{SampleReader, Samples};
use crate::family::testing::Session;
use crate::random::Random;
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
