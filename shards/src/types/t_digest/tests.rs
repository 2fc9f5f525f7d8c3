//! T-digests beside Redis's, their accuracy and their limits.

use crate::family::testing::Session;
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
