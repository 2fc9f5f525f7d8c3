//! A primary that restarts does not know whether it was replaced meanwhile. Writes that it took until a Sentinel demoted it were lost.

use crate::harness::following::{ONE, REDIS, TWO, caught_up};
use crate::harness::sentinels::{NAME, PASSWORD, Watched, follows, monitoring, with_password};
use crate::harness::{Client, Program, Server, Value, free_port, http, ok, wait_until};
use std::path::PathBuf;

/// A primary with these options, and a replica that has its key `a`.
fn pair(options: &[&str]) -> Vec<Server> {
    let nodes = vec![Server::following(TWO, options), Server::following(ONE, &[])];
    nodes[1].follow(nodes[0].port);
    nodes[1].linked();
    ok(&mut nodes[0].client(), "SET a 1");
    caught_up(&nodes[0], &[&nodes[1]]);
    nodes
}

fn record(node: &Server) -> PathBuf {
    node.dir.path().join(format!("sentinels-{}.state", node.port))
}

fn records(node: &Server, line: &str) {
    wait_until(line, || std::fs::read_to_string(record(node)).is_ok_and(|text| text.contains(line)));
}

fn restart(node: &mut Server) {
    node.kill();
    node.start_again();
}

fn takes_writes(node: &Server) -> bool {
    node.client().run("SET a 2") == Value::ok()
}

/// A reply; `None` if a Sentinel has closed the connection.
fn reply(node: &Server, line: &str) -> Option<String> {
    let mut client = Client::connect(node.port).ok()?;
    client.try_send_raw(format!("{line}\r\n").as_bytes()).ok()?;
    Some(client.try_message().ok()?.text())
}

fn returns_after_a_failover(sentinel: Program, options: &[&str]) {
    let metrics = free_port();
    let nodes = pair(&[options, &["--metrics-port", &metrics.to_string()]].concat());
    let mut watched = Watched::over(nodes, &[sentinel], 1, &format!("requirepass {PASSWORD}\n"));
    records(&watched.nodes[0], "sentinels 1");
    watched.nodes[0].kill();
    watched.new_primary(0);
    // The Sentinel would demote the node within a second.
    watched.sentinels[0].signal("STOP");
    watched.nodes[0].start_again();
    let old = &watched.nodes[0];
    for write in ["SET a 2", "EVAL \"return redis.call('set', 'a', 2)\" 0", "FLUSHALL"] {
        assert!(reply(old, write).is_some_and(|reply| reply.contains("NOREPLICAS")), "{write}");
    }
    watched.sentinels[0].signal("CONT");
    wait_until("the old primary follows the new one", || {
        assert_ne!(reply(old, "SET a 2").as_deref(), Some("OK"));
        assert_eq!(http::get(metrics, "/readyz?role=primary", &[]).status, 503);
        let info = reply(old, "INFO replication").unwrap_or_default();
        assert!(!info.contains("role:master") || info.contains("repl_backlog_active:0"), "{info}");
        follows(old, watched.nodes[1].port)
    });
}

#[test]
fn a_replaced_primary_takes_no_write_and_passes_no_check() {
    returns_after_a_failover(ONE, &["--appendonly", "yes"]);
}

#[test]
fn the_same_holds_without_data_files_and_with_redis_sentinel() {
    returns_after_a_failover(REDIS, &[]);
}

/// The Sentinels have a password, and know the node by a host name. No replica is left to confirm it.
#[test]
fn a_primary_that_was_not_replaced_goes_on() {
    for sentinel in [ONE, REDIS] {
        let mut watched = Watched::over(vec![Server::following(TWO, &[])], &[], 1, "");
        let lines = monitoring(watched.nodes[0].port, 1).replace("127.0.0.1", "localhost");
        let names = "sentinel resolve-hostnames yes\nsentinel announce-hostnames yes\n";
        watched.add_sentinel(sentinel, &format!("requirepass {PASSWORD}\n{names}{lines}"));
        ok(&mut with_password(&watched.sentinels[0]), &format!("SENTINEL SET {NAME} down-after-milliseconds 60000"));
        records(&watched.nodes[0], "name localhost:");
        restart(&mut watched.nodes[0]);
        watched.nodes[0].logs("Writes are refused until");
        wait_until("the Sentinel confirms the node", || takes_writes(&watched.nodes[0]));
    }
}

#[test]
fn without_its_sentinels_a_primary_needs_its_replicas_or_an_order() {
    let mut watched = Watched::over(pair(&["--appendonly", "yes"]), &[ONE], 1, "");
    records(&watched.nodes[0], "replicas 1");
    watched.sentinels[0].kill();
    restart(&mut watched.nodes[0]);
    watched.nodes[0].logs("Writes are refused until");
    wait_until("the replica confirms the node", || takes_writes(&watched.nodes[0]));

    watched.nodes[1].kill();
    let primary = &mut watched.nodes[0];
    restart(primary);
    assert!(!takes_writes(primary));
    assert_eq!(primary.client().run("GET a"), Value::bulk("2"));
    primary.stand_alone();
    assert!(takes_writes(primary) && !record(primary).exists());
}

/// A proxy still keeps it out until a replica is back, because that may have been promoted by hand.
#[test]
fn a_primary_that_never_had_sentinels_writes_at_once() {
    let mut nodes = pair(&["--appendonly", "yes"]);
    let mut client = nodes[0].client();
    ok(&mut client, "ACL SETUSER guest on nopass &* +@all -@admin");
    ok(&mut client, "AUTH guest any");
    ok(&mut client, "CLIENT SETNAME sentinel-01234567-cmd");
    client.run(&format!("PUBLISH __sentinel__:hello 127.0.0.1,1,{:040},0,m,127.0.0.1,1,0", 1));
    nodes[1].stand_alone();
    restart(&mut nodes[0]);
    assert!(takes_writes(&nodes[0]));
    assert_eq!(nodes[0].info("repl_backlog_active"), "0");
    nodes[1].follow(nodes[0].port);
    nodes[1].linked();
    assert_eq!(nodes[0].info("repl_backlog_active"), "1");
}
