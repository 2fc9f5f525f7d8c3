//! An operator or the Sentinels nominate a member, which leads once it has a majority's votes and the newest log.

use crate::haproxy::Balancer;
use crate::harness::following::{ONE, REDIS};
use crate::harness::sentinels::{NAME, PASSWORD, hurry, knows, primary_port};
use crate::harness::{Client, PATIENCE, Server, Value, free_port, ok};
use crate::majority_group::*;

#[test]
fn a_lagging_nominee_fetches_the_log_from_a_voter() {
    // The second gap is larger than the backlog.
    for gap_bytes in [10, 1 << 20] {
        let mut group = Group::start(&[ALWAYS, &["--repl-backlog-size", "64kb"]].concat());
        group[1].kill();
        assert_eq!(group[0].client().command(&["SET", "gap", &"x".repeat(gap_bytes)]), Value::ok());
        let written = Writer::beside(group[0].port, |_| group[0].kill());
        group[1].start_again();
        insist(group[1].port, "REPLICAOF NO ONE");
        check_written(&mut group[1].client(), written);
        group[0].start_again();
        assert_eq!(group.whole(ALL), 1);
        assert_eq!(group.agreed(ALL).run("STRLEN gap"), Value::Integer(gap_bytes as i64));
    }
}

#[test]
fn a_nomination_waits_for_a_majority() {
    let mut group = Group::start(&[]);
    ok(&mut group[0].client(), "SET key 1");
    group[2].signal("STOP");
    group[0].kill();
    check_error(group[1].client().run("REPLICAOF NO ONE"), "NOREPLICAS");
    assert_eq!([STATE, "role"].map(|name| field(&group[1], name)), ["candidate", "slave"]);
    group[2].signal("CONT");
    assert_eq!(group.leader(&[1, 2]), 1);
    assert_eq!(group[1].client().run("INCR key"), Value::Integer(2));
}

#[test]
fn a_deposed_primary_closes_its_clients_and_follows() {
    let group = Group::start(&[]);
    let term = group[0].info_number("kvcore_majority_term");
    let mut idle = group[0].client();
    ok(&mut idle, "SET key 1");
    let written = Writer::beside(group[0].port, |_| insist(group[2].port, "REPLICAOF NO ONE"));
    assert_eq!(group.whole(ALL), 2);
    until("it serves as a replica", || ask(group[0].port, "GET key").is_some_and(|reply| !reply.is_error()));
    idle.try_send_raw(b"GET key\r\n").expect("sent");
    assert_eq!(idle.read_until_closed(PATIENCE), Ok(Vec::new()));
    assert!(group[2].info_number("kvcore_majority_term") > term);
    check_written(&mut group.agreed(ALL), written);
}

#[test]
fn failover_hands_over_and_back_under_writes() {
    let group = Group::start(&[]);
    for (old, new) in [(0, 1), (1, 0)] {
        let written = Writer::beside(group[old].port, |_| {
            ok(&mut group[old].client(), &format!("FAILOVER TO 127.0.0.1 {}", group[new].port));
            shows(&group[new], STATE, "leader");
        });
        assert_eq!(group.whole(ALL), new);
        shows(&group[old], "master_failover_state", "no-failover");
        check_written(&mut group.agreed(ALL), written);
    }
}

#[test]
fn sentinels_promote_only_members() {
    let mut group = Group::start(&[]);
    group.add(REDIS, 0, &["--replica-priority", "1"]);
    group.add(ONE, 0, &["--replica-priority", "1"]);
    let watched = group.watch("");
    let sentinel = &watched.sentinels[0];
    let written = Writer::beside(group[0].port, |_| {
        insist(sentinel.port, &format!("SENTINEL FAILOVER {NAME}"));
        sentinel.logs("+switch-master");
    });
    let new = group.whole(ALL);
    assert_ne!(new, 0);
    assert_eq!(primary_port(&mut sentinel.client()), group[new].port);
    group.nodes[3..].iter().for_each(|node| shows(node, "master_port", &group[new].port.to_string()));
    check_written(&mut group[new].client(), written);
}

#[test]
fn embedded_sentinels_replace_a_dead_primary() {
    let files = tempfile::tempdir().expect("a directory");
    let ports = [(); 3].map(|()| free_port());
    let start = |port: &u16| {
        let file = files.path().join(format!("{port}.conf"));
        let text = format!("sentinel-port {port}\nreplication-commit majority\nrepl-diskless-sync-delay 0\n");
        std::fs::write(&file, text).expect("written");
        Server::start(ONE, &[&file.to_string_lossy()])
    };
    let mut group = Group { nodes: ports.iter().map(start).collect() };
    group.nodes[1..].iter().for_each(|node| node.follow(group[0].port));
    group.whole(ALL);
    let mut sentinels = ports.map(|port| Client::connect(port).expect("a Sentinel"));
    for sentinel in &mut sentinels {
        hurry(sentinel);
        ok(sentinel, &format!("SENTINEL MONITOR {NAME} 127.0.0.1 {} 2", group[0].port));
        ok(sentinel, &format!("SENTINEL SET {NAME} down-after-milliseconds 1000 failover-timeout 3000"));
    }
    until("the Sentinels know all", || sentinels.iter_mut().all(|sentinel| knows(sentinel, 2, "2")));
    let written = Writer::beside(group[0].port, |_| group[0].kill());
    let new = group.leader(&[1, 2]);
    until("the Sentinels name the leader", || sentinels[1..].iter_mut().all(|one| primary_port(one) == group[new].port));
    check_written(&mut group[new].client(), written);
}

#[test]
fn haproxy_finds_the_new_leader() {
    let mut group = Group::start(&["--requirepass", PASSWORD, "--masterauth", PASSWORD]);
    let _watched = group.watch(&format!("sentinel auth-pass {NAME} {PASSWORD}\n"));
    let balancer = Balancer::before(&group.nodes.iter().collect::<Vec<_>>());
    balancer.shows(&["R1"], &["R2", "R3"]);
    assert_eq!(ask(balancer.writes, "SET before 1"), Some(Value::ok()));
    group[0].kill();
    insist(balancer.writes, "SET after 1");
    until("both writes are there", || ask(balancer.writes, "EXISTS before after") == Some(Value::Integer(2)));
}

#[test]
fn members_elect_a_leader_without_a_nomination() {
    let mut group = Group::start(&[]);
    ok(&mut group[1].client(), "CONFIG SET replica-priority 0");
    let written = Writer::beside(group[0].port, |_| group[0].kill());
    assert_eq!(group.leader(&[1, 2]), 2);
    check_written(&mut group[2].client(), written);
}

/// A Sentinel may tell the leader to follow a node that has only been the primary.
#[test]
fn a_group_whose_members_all_follow_finds_a_leader() {
    let group = Group::start(&[]);
    ok(&mut group[0].client(), "SET key 1");
    ok(&mut group[0].client(), &format!("REPLICAOF 127.0.0.1 {}", group[1].port));
    assert_eq!(group[group.whole(ALL)].client().run("INCR key"), Value::Integer(2));
}

#[test]
fn a_promoted_node_that_restarts_as_a_replica_shows_no_old_value() {
    let mut group = Group::start(&[]);
    insist(group[1].port, "REPLICAOF NO ONE");
    assert_eq!(group.whole(ALL), 1);
    for line in ["SET key old", "SAVE", "SET key new"] {
        ok(&mut group[1].client(), line);
    }
    group[1].kill();
    group[1].start_again();
    until("it shows the value", || {
        let reply = ask(group[1].port, "GET key").filter(|reply| !reply.is_error());
        reply.inspect(|reply| assert_eq!(*reply, Value::bulk("new"))).is_some()
    });
}

#[test]
fn a_deposed_primary_closes_its_subscribers() {
    let group = Group::start(&[]);
    let [mut on_primary, mut on_replica] = [0, 2].map(|node| group[node].client());
    for client in [&mut on_primary, &mut on_replica] {
        assert_eq!(client.run("SUBSCRIBE news").items().len(), 3);
    }
    insist(group[1].port, "REPLICAOF NO ONE");
    assert_eq!(on_primary.read_until_closed(PATIENCE), Ok(Vec::new()));
    group.whole(ALL);
    group[1].client().run("PUBLISH news text");
    assert_eq!(on_replica.message().items()[2], Value::bulk("text"));
}
