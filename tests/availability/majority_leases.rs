//! `replication-reads lease`. A leader whose followers are stopped can commit nothing, so a reply that comes has needed no round trip.

use crate::harness::{Client, PATIENCE, Value, ok, words};
use crate::majority_group::*;

/// What a leader answers after it has sent an uncommitted `write`. `None`: the read has waited, or the lease has ended first.
fn read_beside(group: &Group, write: &str, read: &[&str]) -> Option<Value> {
    let leader = &group[group.whole(ALL)];
    let mut writer = leader.client();
    let mut reader = leader.client();
    let mut watcher = leader.client();
    if exchange(&mut writer, "MSET a old b old", PATIENCE) != Some(Value::ok()) {
        return None;
    }
    let followers = || group.nodes.iter().filter(|node| node.port != leader.port);
    let changes = |client: &mut Client| client.info("persistence", "rdb_changes_since_last_save");
    let before = changes(&mut watcher);
    for node in followers() {
        node.signal("STOP");
    }
    writer.send(&words(write));
    until("the write has run or is refused", || changes(&mut watcher) != before || field(leader, STATE) != "leader");
    for line in read {
        reader.send(&words(line));
    }
    let reply = read.iter().map(|_| reader.message_or(PATIENCE).ok()).last().flatten();
    for node in followers() {
        node.signal("CONT");
    }
    reply.filter(|reply| !reply.is_error())
}

#[test]
fn a_read_waits_only_for_writes_to_its_keys() {
    let group = Group::start(LEASES);
    let old = Value::bulk("old");
    until("GET needs no majority", || read_beside(&group, "SET a new", &["GET b"]) == Some(old.clone()));
    until("EXEC needs none", || {
        read_beside(&group, "SET a new", &["MULTI", "GET b", "EXEC"]).is_some_and(|reply| reply.items() == [old.clone()])
    });
    assert_eq!(read_beside(&group, "SET a new", &["MGET b a"]), None);
}

#[test]
fn a_read_waits_for_writes_that_do_not_name_its_keys() {
    let group = Group::start(LEASES);
    assert_eq!(read_beside(&group, "FLUSHALL", &["GET b"]), None);
    assert_eq!(read_beside(&group, "SET a new", &[r#"EVAL_RO "return redis.call('GET', 'a')" 1 b"#]), None);
}

#[test]
fn a_leader_has_no_lease_without_the_promise_of_its_followers() {
    let group = Group::start(&[]);
    ok(&mut group[0].client(), "CONFIG SET replication-reads lease");
    assert_eq!(read_beside(&group, "SET a new", &["GET b"]), None);
}

#[test]
fn failover_hands_over_under_leases() {
    let group = Group::start(LEASES);
    let term = group[0].info_number("kvcore_majority_term");
    let written = Writer::beside(group[0].port, |_| {
        ok(&mut group[0].client(), &format!("FAILOVER TO 127.0.0.1 {}", group[1].port));
        shows(&group[1], STATE, "leader");
    });
    check_written(&mut group[1].client(), written);
    assert_eq!(
        group[1].info_number("kvcore_majority_term"),
        term + 1,
        "a campaign that waits for the lease ends without a winner"
    );
}
