//! T-digests beside Redis's, their accuracy and their limits.

use super::value::{Centroid, TDigest};
use crate::codec::rdb::{Dialect, dump_payload};
use crate::command::ArgsBuf;
use crate::family::testing::Session;
use crate::keyspace::Value;
use crate::random::Random;
use crate::types::tests::transcript::replay;

/// In the recording a read followed each write.
#[test]
fn replies_are_those_of_redis() {
    replay(include_str!("replies.txt"));
}

fn number(s: &mut Session, line: &str) -> f64 {
    s.run(line).rsplit(' ').next().unwrap().parse().unwrap()
}

#[test]
fn single_additions_give_accurate_quantiles() {
    // Ascending, descending and scattered.
    for step in [1, 4999, 1237] {
        let mut s = Session::new();
        s.run("TDIGEST.CREATE k");
        (0..5000).for_each(|at| _ = s.run(&format!("TDIGEST.ADD k {}", at * step % 5000)));
        for (quantile, error) in [(0.001, 2.0), (0.01, 5.0), (0.5, 50.0), (0.99, 5.0), (0.999, 2.0)] {
            let value = number(&mut s, &format!("TDIGEST.QUANTILE k {quantile}"));
            assert!((value - 5000.0 * quantile).abs() <= error, "{step} {quantile}: {value}");
        }
    }
}

#[test]
fn extreme_numbers_give_finite_estimates() {
    let (mut s, mut random) = (Session::new(), Random::new(1));
    let mut extreme = || [f64::MAX, f64::MIN, 1e308, -1e308, 5e-324, -0.0][random.below(6) as usize];
    s.run("TDIGEST.CREATE k COMPRESSION 3");
    for round in 0..500 {
        if round % 25 == 0 {
            s.run("TDIGEST.RESET k");
            s.run(&format!("TDIGEST.ADD k {:e}", extreme()));
        }
        s.run(&format!("TDIGEST.ADD k {:e}", extreme()));
        assert!(number(&mut s, "TDIGEST.QUANTILE k 0.4").is_finite() && number(&mut s, "TDIGEST.TRIMMED_MEAN k 0 1").is_finite());
        assert!((0.0..=1.0).contains(&number(&mut s, &format!("TDIGEST.CDF k {:e}", extreme()))));
    }
}

#[test]
fn compression_and_observations_are_limited() {
    let mut s = Session::new();
    s.check(&[
        ("TDIGEST.CREATE wide COMPRESSION 1000001", "-ERR compression must be at most 1000000"),
        ("TDIGEST.CREATE wide COMPRESSION 1000000", "+OK"),
        ("TDIGEST.CREATE k", "+OK"),
    ]);
    (0..53).for_each(|_| s.check(&[("TDIGEST.MERGE k 1 k", "+OK"), ("TDIGEST.ADD k 1", "+OK")]));
    let overflow = "-ERR T-Digest: overflow detected";
    s.check(&[("TDIGEST.ADD k 2", overflow), ("TDIGEST.MERGE k 1 k", overflow), ("TDIGEST.MAX k", "$1 1")]);
    s.shard.settings.maxmemory = 100_000;
    assert!(s.run("TDIGEST.CREATE other COMPRESSION 2000").starts_with("-OOM"));
}

/// A digest with more centroids than its capacity was refused by RESTORE, and so was a file that held it.
#[test]
fn a_tiny_compression_keeps_to_its_capacity() {
    for compression in 1..=6 {
        let (mut digest, mut random) = (TDigest::new(compression), Random::new(1));
        for _ in 0..48 {
            (0..8).for_each(|_| digest.add(&[Centroid { mean: random.below(30) as f64, weight: 1.0 }]).unwrap());
            digest.add(&digest.centroids.clone()).unwrap();
            assert!(digest.centroids.len() <= digest.capacity(), "{} centroids at {compression}", digest.centroids.len());
            assert_eq!(digest.centroids.iter().map(|centroid| centroid.weight).sum::<f64>(), digest.observations);
        }
    }
}

#[test]
fn a_stored_digest_above_its_capacity_is_loaded_with_all_observations() {
    let (mut s, mut digest) = (Session::new(), TDigest::new(1));
    (0..30).for_each(|mean| digest.insert(&[Centroid { mean: mean.into(), weight: 2.0 }]));
    let payload = dump_payload(Value::Extension(&digest), Dialect::Redis);
    assert_eq!(s.run_args(ArgsBuf::from_slices(&[b"RESTORE", b"k", b"0", &payload]).args()), "+OK");
    s.check(&[("TDIGEST.MIN k", "$1 0"), ("TDIGEST.MAX k", "$2 29"), ("TDIGEST.TRIMMED_MEAN k 0 1", "$4 14.5")]);
    let info = s.run("TDIGEST.INFO k");
    assert!(info.contains("Merged nodes :16 ") && info.contains("Observations :60 "), "{info}");
}
