//! Shards of a cluster with `replication-commit majority`: planned failovers, recovery, and slots that move while a primary dies.

use crate::harness::clusters::{id, line_about, state};
use crate::harness::following::{ONE, TWO};
use crate::harness::{Client, PATIENCE, Server, Value, ok};
use crate::majority_group::*;
use crate::majority_members::recover;

/// The first primaries of two shards. The two nodes after each are its replicas.
const SOURCE: usize = 0;
const TARGET: usize = 3;
/// A third primary in the default mode, for elections.
const JUDGE: usize = 6;
/// Hash tags and their slots.
const SLOTS: [(&str, u16); 2] = [("{b}", 3300), ("{c}", 7365)];
const KEYS_PER_SLOT: usize = 10;

#[test]
fn a_shard_fails_over_on_request_refuses_a_takeover_and_recovers() {
    let mut group = Group::default();
    (0..4).for_each(|_| group.add_lone(ONE, MAJORITY));
    group.form_cluster(&[ALL]);
    group.whole(ALL);
    check_error(group[1].client().run("CLUSTER FAILOVER TAKEOVER"), "replication-commit");
    for (new, line) in [(1, "CLUSTER FAILOVER"), (2, "CLUSTER FAILOVER FORCE")] {
        assert_eq!(routed(&group[0], &format!("SADD set {new}")), Value::Integer(1));
        ok(&mut group[new].client(), line);
        shows(&group[new], STATE, "leader");
        assert_eq!(group.whole(ALL), new);
        until("all know the primary", || ALL.iter().all(|node| has_slots(&group[*node], &group[new])));
    }
    group.agreed(ALL);
    group.nodes[1..3].iter_mut().for_each(Server::kill);
    recover(&group[0]);
    insist(group[3].port, &format!("CLUSTER REPLICATE {}", id(&group[0])));
    assert_eq!(group.leader(&[0, 3]), 0);
    assert_eq!(routed(&group[0], "SCARD set"), Value::Integer(2));
}

/// The steps of "Losing a host" in docs/majority.md.
#[test]
fn a_takeover_revives_a_cluster_that_has_lost_most_primaries() {
    let mut group = two_shards();
    group[JUDGE].kill();
    group[SOURCE].kill();
    insist(group[SOURCE + 1].port, "CLUSTER FAILOVER TAKEOVER");
    let heir = group.leader(&[SOURCE + 1, SOURCE + 2]);
    for node in &group.nodes[SOURCE + 1..JUDGE] {
        ok(&mut node.client(), "CONFIG SET cluster-require-full-coverage no");
    }
    assert_eq!(routed(&group[heir], "INCR {b}0"), Value::Integer(2));
}

/// `redis-cli --cluster add-node` copies the functions to a new primary, before that can have replicas.
#[test]
fn a_primary_without_slots_takes_functions_before_its_group_has_formed() {
    let mut group = Group::default();
    (0..3).for_each(|_| group.add_lone(ONE, MAJORITY));
    let library = "#!lua name=shop\nredis.register_function('one', function() return 1 end)";
    assert_eq!(group[0].client().command(&["FUNCTION", "LOAD", library]), Value::bulk("shop"));
    group.form_cluster(&[ALL]);
    group.whole(ALL);
    assert_eq!(group[1].client().run("FUNCTION LIST").items().len(), 1);
}

#[test]
fn whole_slots_move_through_a_failover_of_the_source() {
    move_whole_slots(SOURCE);
}

#[test]
fn whole_slots_move_through_a_failover_of_the_target() {
    move_whole_slots(TARGET);
}

#[test]
fn keys_move_through_a_failover_of_the_source() {
    move_keys(SOURCE);
}

#[test]
fn keys_move_through_a_failover_of_the_target() {
    move_keys(TARGET);
}

/// A DEL on the source would bring the target's copy to light.
#[test]
fn a_key_that_may_be_on_both_nodes_is_read_only_until_it_has_moved() {
    let mut group = two_shards();
    let (tag, slot) = SLOTS[0];
    ok(&mut group[TARGET].client(), &format!("CLUSTER SETSLOT {slot} IMPORTING {}", id(&group[SOURCE])));
    ok(&mut group[SOURCE].client(), &format!("CLUSTER SETSLOT {slot} MIGRATING {}", id(&group[TARGET])));
    let migrate = format!("MIGRATE 127.0.0.1 {} {tag}0 0", group[TARGET].port);
    group[TARGET].signal("STOP");
    check_error(group[SOURCE].client().run(&format!("{migrate} 50")), "IOERR");
    group[TARGET].signal("CONT");
    let check = |source: &Server| {
        assert_eq!(routed(source, &format!("STRLEN {tag}0")), Value::Integer(1));
        check_error(source.client().run(&format!("DEL {tag}0")), "interrupted MIGRATE");
        ok(&mut source.client(), &format!("SET {tag}1 other"));
    };
    check(&group[SOURCE]);
    let [source, _] = fail_over(&mut group, SOURCE).map(|node| &group[node]);
    check(source);
    ok(&mut source.client(), &format!("{migrate} 20000 REPLACE"));
    assert_eq!(routed(source, &format!("DEL {tag}0")), Value::Integer(1));
    assert_eq!(routed(source, &format!("EXISTS {tag}0")), Value::Integer(0));
}

#[test]
fn a_replica_that_is_no_member_is_not_elected() {
    let mut group = Group::default();
    (0..3).for_each(|_| group.add_lone(ONE, MAJORITY));
    group.add_lone(ONE, &["--cluster-manual-failover-timeout", "1000"]);
    group.form_cluster(&[&[0, 1, 2, 3]]);
    group.whole(ALL);
    ok(&mut group[3].client(), "CLUSTER FAILOVER FORCE");
    until("the attempt ends", || group[3].log().contains("Manual failover timed out"));
    assert_eq!(field(&group[3], "role"), "slave");
}

/// The victim dies when one slot has just moved and the next has begun to.
fn move_whole_slots(victim: usize) {
    let mut group = two_shards();
    let [first, second] = SLOTS.map(|(_, slot)| slot);
    let order = |slot: u16, target: &Server| format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {}", id(target));
    insist(group[SOURCE].port, &order(first, &group[TARGET]));
    until("the first slot has moved", || owner(&group[SOURCE], first) == Some(group[TARGET].port));
    insist(group[SOURCE].port, &order(second, &group[TARGET]));
    let [source, target] = fail_over(&mut group, victim).map(|node| &group[node]);
    check_and_increment(&group, 1);
    until("the second slot has moved", || {
        // The order is refused while a migration runs, and if the interrupted one has succeeded.
        ask(source.port, &order(second, target));
        owner(source, second) == Some(target.port)
    });
    check_and_increment(&group, 2);
    check_moved(source, target, first);
    check_moved(source, target, second);
}

/// The victim dies when half of a slot's keys have moved.
fn move_keys(victim: usize) {
    let mut group = two_shards();
    let (tag, slot) = SLOTS[0];
    let migrate = |source: &Server, target: &Server, keys: std::ops::Range<usize>| {
        ok(&mut target.client(), &format!("CLUSTER SETSLOT {slot} IMPORTING {}", id(source)));
        ok(&mut source.client(), &format!("CLUSTER SETSLOT {slot} MIGRATING {}", id(target)));
        keys.for_each(|key| ok(&mut source.client(), &format!("MIGRATE 127.0.0.1 {} {tag}{key} 0 20000", target.port)));
    };
    migrate(&group[SOURCE], &group[TARGET], 0..KEYS_PER_SLOT / 2);
    let [source, target] = fail_over(&mut group, victim).map(|node| &group[node]);
    check_and_increment(&group, 1);
    migrate(source, target, KEYS_PER_SLOT / 2..KEYS_PER_SLOT);
    for node in [target, source] {
        ok(&mut node.client(), &format!("CLUSTER SETSLOT {slot} NODE {}", id(target)));
    }
    check_and_increment(&group, 2);
    check_moved(source, target, slot);
}

fn two_shards() -> Group {
    let mut group = Group::default();
    [TWO, TWO, ONE, TWO, ONE, ONE].into_iter().for_each(|program| group.add_lone(program, MAJORITY));
    group.add_lone(ONE, &[]);
    group.form_cluster(&[ALL, &[3, 4, 5], &[JUDGE]]);
    assert_eq!([group.whole(ALL), group.whole(&[3, 4, 5])], [SOURCE, TARGET]);
    check_and_increment(&group, 0);
    group
}

/// Kills a primary, and returns the primaries of source and target once they know each other.
fn fail_over(group: &mut Group, victim: usize) -> [usize; 2] {
    let dead = id(&group[victim]);
    group[victim].kill();
    ok(&mut group[victim + 1].client(), "CLUSTER FAILOVER FORCE");
    let heir = group.leader(&[victim + 1, victim + 2]);
    let primaries = [SOURCE, TARGET].map(|node| if node == victim { heir } else { node });
    for node in primaries {
        until("the heir is known", || has_slots(&group[node], &group[heir]) && state(&group[node]) == "ok");
        until("the dead node has no slot", || line_about(&group[node], &dead).len() == 8);
    }
    primaries
}

fn has_slots(viewer: &Server, node: &Server) -> bool {
    line_about(viewer, &id(node)).len() > 8
}

#[track_caller]
fn check_and_increment(group: &Group, expected: i64) {
    for key in SLOTS.iter().flat_map(|(tag, _)| (0..KEYS_PER_SLOT).map(move |key| format!("{tag}{key}"))) {
        assert_eq!(routed(&group[JUDGE], &format!("INCR {key}")), Value::Integer(expected + 1), "{key}");
    }
}

fn check_moved(source: &Server, target: &Server, slot: u16) {
    let count = |node: &Server| node.client().run(&format!("CLUSTER COUNTKEYSINSLOT {slot}")).integer();
    assert_eq!(count(target), KEYS_PER_SLOT as i64);
    until("the source has deleted the keys", || count(source) == 0);
}

/// The port of a slot's primary, as `viewer` knows it.
pub(crate) fn owner(viewer: &Server, slot: u16) -> Option<u16> {
    let ranges = ask(viewer.port, "CLUSTER SLOTS")?.items();
    let range = ranges.iter().map(Value::items).find(|range| (range[0].integer()..=range[1].integer()).contains(&slot.into()))?;
    range[2].items()[1].integer().try_into().ok()
}

/// Follows redirects from `entry`, and starts again after any other error.
fn routed(entry: &Server, line: &str) -> Value {
    let mut reply = Value::Null;
    until(&format!("a node serves {line}"), || {
        reply = entry.client().run(line);
        for _ in 0..2 {
            let Value::Error(text) = &reply else { break };
            let port = text.split_once("127.0.0.1:").and_then(|(_, port)| port.parse().ok());
            let Some(mut client) = port.and_then(|port| Client::connect(port).ok()) else { break };
            let greeting = if text.starts_with("ASK") { "ASKING" } else { "PING" };
            if exchange(&mut client, greeting, PATIENCE).is_some() {
                reply = client.run(line);
            }
        }
        !reply.is_error()
    });
    reply
}
