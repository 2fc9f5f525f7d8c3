//! Top-K lists beside Redis's, their accuracy and their limits.

use crate::family::testing::Session;
use crate::random::Random;
use crate::types::tests::transcript::replay;

/// The recorded lists have a decay of 1 or nearly 0, which leaves nothing to chance.
#[test]
fn replies_are_those_of_redis() {
    replay(include_str!("replies.txt"));
}

#[test]
fn the_most_frequent_items_are_found() {
    let (mut s, mut random) = (Session::new(), Random::new(1));
    s.run("TOPK.RESERVE k 5 30 4 0.9");
    let items: String = (0..20_000).map(|_| format!(" {}", 10_000f64.powf(random.unit()) as u32)).collect();
    s.run(&format!("TOPK.ADD k{items}"));
    s.check(&[("TOPK.LIST k", "*5 $1 1 $1 2 $1 3 $1 4 $1 5")]);
}

#[test]
fn a_repeated_item_wears_down_a_bucket() {
    let mut s = Session::new();
    s.check(&[("TOPK.RESERVE k 1 1 1 0.9", "+OK"), ("TOPK.INCRBY k old 30", "*1 $-1")]);
    (0..1000).for_each(|_| _ = s.run("TOPK.ADD k new"));
    s.check(&[("TOPK.LIST k", "*1 $3 new")]);
}

#[test]
fn an_invalid_increment_ends_the_command() {
    let mut s = Session::new();
    s.run("TOPK.RESERVE k 3");
    assert_eq!(s.run("TOPK.INCRBY k a 100000 b 100001 c 1").matches("-TopK: increment").count(), 2);
    s.check(&[("TOPK.LIST k WITHCOUNT", "*2 $1 a :100000")]);
    s.run(&format!("TOPK.INCRBY k{}", " a 100000".repeat(43_000)));
    s.check(&[("TOPK.COUNT k a", "*1 :4294967295")]);
}

#[test]
fn reservations_are_limited() {
    let mut s = Session::new();
    s.check(&[
        ("TOPK.RESERVE k 1000001", "-ERR k must be at most 1000000"),
        ("TOPK.RESERVE k 1 1 65537 1", "-ERR depth must be at most 65536"),
        ("TOPK.RESERVE k 1 500000000 1 1", "-ERR cannot reserve more than 4000000000 bytes at once"),
        ("TOPK.RESERVE k 1000000 1 65536 1", "+OK"),
    ]);
    s.shard.settings.maxmemory = 1000;
    assert!(s.run("TOPK.RESERVE other 100").starts_with("-OOM"));
}
