//! Members restart, lose their files, come and go.

use crate::harness::following::{ONE, TWO, check_same};
use crate::harness::{Server, Value, copied, ok};
use crate::majority_group::*;
use std::fs;

#[test]
fn with_always_acknowledged_writes_survive_a_kill_of_all() {
    let mut group = Group::start(ALWAYS);
    for order in [[0, 1, 2], [2, 1, 0]] {
        let leader = group.leader(ALL);
        let written = Writer::beside(group[leader].port, |_| order.iter().for_each(|node| group[*node].kill()));
        order.iter().for_each(|node| group[*node].start_again());
        group.whole(ALL);
        check_written(&mut group.agreed(ALL), written);
    }
}

#[test]
fn a_group_serves_after_a_clean_restart_of_all() {
    for (appendonly, line, order) in [("yes", "SHUTDOWN", [0, 1, 2]), ("no", "SHUTDOWN SAVE", [2, 1, 0])] {
        let mut group = Group::start(&["--appendonly", appendonly]);
        let written = Writer::beside(group[0].port, Writer::continues);
        until("each log has its base", || group.nodes.iter().all(crate::log_position::has_base));
        order.iter().for_each(|node| shut_down(&mut group[*node], line));
        group.nodes.iter_mut().for_each(Server::start_again);
        group.whole(ALL);
        check_written(&mut group.agreed(ALL), written);
    }
}

#[test]
fn a_primary_with_outdated_files_or_none_fetches_the_log() {
    let mut group = Group::start(ALWAYS);
    for replica in &group.nodes[1..] {
        // Otherwise it would stand for election itself.
        ok(&mut replica.client(), "CONFIG SET replica-priority 0");
    }
    ok(&mut group[0].client(), "SET key 1");
    let dir = group[0].dir.path().to_owned();
    let outdated = copied(&dir);
    fs::copy(dir.join("majority.conf"), outdated.path().join("majority.conf")).expect("copied");
    for restored in [&["appendonlydir", "majority.conf"][..], &[]] {
        let written = Writer::beside(group[0].port, |_| group[0].kill());
        wipe(&group[0]);
        restored.iter().for_each(|name| fs::rename(outdated.path().join(name), dir.join(name)).expect("moved"));
        group[0].start_again();
        assert_eq!(group.whole(ALL), 0);
        check_written(&mut group.agreed(ALL), written);
    }
}

#[test]
fn a_member_that_may_have_lost_writes_has_no_vote() {
    let mut group = Group::start(&["--appendonly", "yes", "--appendfsync", "everysec"]);
    group.nodes[..2].iter_mut().for_each(Server::kill);
    group[1].start_again();
    check_error(group[2].client().run("REPLICAOF NO ONE"), "NOREPLICAS");
    assert_eq!(field(&group[1], VOTER), "0");
}

#[test]
fn a_damaged_state_file_makes_a_new_node() {
    let mut group = Group::start(ALWAYS);
    let written = Writer::beside(group[0].port, |_| group[0].kill());
    group[1].kill();
    group[1].start_again();
    shows(&group[1], VOTER, "1");
    let file = group[1].dir.path().join("majority.conf");
    let intact = fs::read(&file).expect("the state file");
    for damaged in [&intact[..intact.len() / 2], b"", b"\xff\0\n", b"term 99999999999999999999999\n"] {
        group[1].kill();
        fs::write(&file, damaged).expect("written");
        group[1].start_again();
        until("it has loaded its files", || !field(&group[1], VOTER).is_empty());
        assert_eq!(field(&group[1], VOTER), "0", "{}", damaged.escape_ascii());
    }
    group[0].start_again();
    group.whole(ALL);
    check_written(&mut group.agreed(ALL), written);
}

#[test]
fn a_spare_replaces_a_dead_member_under_writes() {
    let mut group = Group::start(&[]);
    let written = Writer::beside(group[0].port, |writer| {
        group.add(ONE, 0, MAJORITY);
        assert_eq!(field(&group[3], VOTER), "0");
        group[1].kill();
        group.whole(&[0, 2, 3]);
        writer.continues();
        group[0].kill();
    });
    insist(group[3].port, "REPLICAOF NO ONE");
    check_written(&mut group.agreed(&[2, 3]), written);
}

#[test]
fn a_group_grows_to_five_and_shrinks_to_three_under_writes() {
    let mut group = Group::start(&[]);
    (0..2).for_each(|_| group.add(ONE, 0, MAJORITY));
    let mut voters = Vec::new();
    let written = Writer::beside(group[0].port, |writer| {
        group.nodes.iter().rev().for_each(|node| ok(&mut node.client(), "CONFIG SET replication-members 5"));
        group.whole(&[0, 1, 2, 3, 4]);
        for signal in ["STOP", "CONT"] {
            group.nodes[1..3].iter().for_each(|node| node.signal(signal));
            writer.continues();
        }
        group.nodes.iter().rev().for_each(|node| ok(&mut node.client(), "CONFIG SET replication-members 3"));
        until("three have a vote", || {
            voters = (0..5).filter(|node| field(&group[*node], VOTER) == "1").collect();
            voters.len() == 3
        });
        assert_eq!(group.whole(&voters), 0);
        writer.continues();
        voters.pop();
        (0..5).filter(|node| !voters.contains(node)).for_each(|node| group[node].kill());
        writer.continues();
    });
    check_written(&mut group.agreed(&voters), written);
}

#[test]
fn the_mode_goes_on_and_off_without_an_error() {
    let group = Group::of(&[TWO, TWO, ONE], &[]);
    let written = Writer::beside(group[0].port, |writer| {
        let switch = |order: [usize; 3], mode: &str| {
            for node in order {
                ok(&mut group[node].client(), &format!("CONFIG SET replication-commit {mode}"));
                writer.continues();
            }
        };
        for order in [[0, 1, 2], [2, 1, 0]] {
            switch([2, 1, 0], "majority");
            assert_eq!(group.whole(ALL), 0);
            switch(order, "async");
            group.nodes.iter().for_each(|node| shows(node, STATE, ""));
        }
        for signal in ["STOP", "CONT"] {
            group.nodes[1..].iter().for_each(|node| node.signal(signal));
            writer.continues();
        }
    });
    check_written(&mut group[0].client(), written);
    check_same(&group[0], &[&group[1], &group[2]]);
}

/// Repeats FAILOVER RECOVER until the node accepts it and tells of the loss.
pub(crate) fn recover(node: &Server) {
    let mut reply = Value::Null;
    until("the recovery is accepted", || {
        reply = node.client().run("FAILOVER RECOVER");
        !reply.is_error()
    });
    assert!(matches!(&reply, Value::Simple(text) if text.contains("lost")), "{reply}");
}

#[test]
fn a_survivor_recovers_from_a_lost_majority() {
    let mut group = Group::start(&[]);
    ok(&mut group[0].client(), "SET key 1");
    group.agreed(ALL);
    check_error(group[2].client().run("FAILOVER RECOVER"), "majority");
    group.nodes[..2].iter_mut().for_each(Server::kill);
    recover(&group[2]);
    assert_ne!(field(&group[2], STATE), "leader");
    group.add(ONE, 2, MAJORITY);
    assert_eq!(group.agreed(&[2, 3]).run("INCR key"), Value::Integer(2));
    group.add(ONE, 2, MAJORITY);
    assert_eq!(group.whole(&[2, 3, 4]), 2);
}

#[test]
fn only_the_survivor_with_the_newest_log_recovers() {
    let mut group = Group::of(&[ONE; 5], &[MAJORITY, ALWAYS, &["--replication-members", "5"]].concat());
    group.whole(&[0, 1, 2, 3, 4]);
    group[4].kill();
    ok(&mut group[0].client(), "SET key 1");
    group.agreed(&[0, 3]);
    group.nodes[..3].iter_mut().for_each(Server::kill);
    group[4].start_again();
    group.nodes[3..].iter().for_each(|node| shows(node, ONLINE, "2"));
    let reply = group[4].client().run("FAILOVER RECOVER");
    assert!(reply.is_error(), "{reply}");
    recover(&group[3]);
    group[4].follow(group[3].port);
    until("the other survivor has the write", || ask(group[4].port, "GET key") == Some(Value::bulk("1")));
}

#[test]
fn a_restarted_member_counts_as_a_voter_once_it_has_caught_up() {
    let mut group = Group::start(&[ALWAYS, &["--repl-backlog-size", "16kb"]].concat());
    shut_down(&mut group[1], "SHUTDOWN");
    let mut client = group[0].client();
    for key in 0..20 {
        ok(&mut client, &format!("SET {key} {}", "x".repeat(100_000)));
    }
    ok(&mut client, "CONFIG SET rdb-key-save-delay 100000");
    group[1].start_again();
    shows(&group[1], VOTER, "1");
    assert_eq!(group[1].client().run("DBSIZE"), Value::Integer(20));
}
