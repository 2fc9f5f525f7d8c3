//! Count-Min sketches beside Redis's, and at their limits.

use crate::family::testing::Session;
use crate::types::tests::transcript::replay;

#[test]
fn replies_are_those_of_redis() {
    replay(include_str!("replies.txt"));
}

#[test]
fn reservations_are_limited() {
    let mut s = Session::new();
    s.check(&[
        ("CMS.INITBYDIM a 1 65537", "-ERR depth must be at most 65536"),
        ("CMS.INITBYDIM a 1 65536", "+OK"),
        ("CMS.INITBYDIM b 1000000001 1", "-ERR cannot reserve more than 4000000000 bytes at once"),
        ("CMS.INITBYDIM b 1000000000 1", "+OK"),
        ("CMS.INCRBY b x 2 y 3", "*2 :2 :3"),
        ("CMS.MERGE b 1 b WEIGHTS 7", "+OK"),
        ("CMS.QUERY b x y z", "*3 :14 :21 :0"),
    ]);
    s.shard.settings.maxmemory = 1000;
    assert!(s.run("CMS.INITBYPROB c 0.001 0.1").starts_with("-OOM"));
}
