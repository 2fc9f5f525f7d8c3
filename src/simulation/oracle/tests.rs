//! Cases in which the oracle has once objected to a correct node.

use super::{Oracle, command_of};
use crate::simulation::node::run_on;
use kvconfig::Config;
use kvshard::command::ArgsBuf;

/// KEYS on a demoted node lacked a hash whose last field had expired, because the new primary had removed it. The oracle allowed for
/// that only if a command named the key.
#[test]
fn keys_on_a_demoted_node_may_lack_a_hash_whose_fields_have_expired() {
    let mut oracle = Oracle::new(&Config::default());
    run_on(&mut oracle.shard, "HSET a field 1");
    run_on(&mut oracle.shard, "HPEXPIREAT a 5 FIELDS 1 field");
    let is_unsure = |oracle: &Oracle, line: &str| {
        let args = ArgsBuf::from_line(line);
        oracle.is_unsure(command_of(args.args().at(0)), 0, args.args())
    };
    assert!(!is_unsure(&oracle, "KEYS *"));
    oracle.roles_change();
    assert_eq!(["KEYS *", "EXISTS a", "EXISTS b"].map(|line| is_unsure(&oracle, line)), [true, true, false]);
}
