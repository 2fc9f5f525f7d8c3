//! A replica that cannot apply a command of its primary. It used to go on as if it had all data, and could be promoted first.

use crate::harness::clusters::{gather, lone, replicate, wait_for_primary};
use crate::harness::following::{FOLLOWING, ONE, REDIS, THREE, TWO, caught_up};
use crate::harness::sentinels::{Watched, follows};
use crate::harness::{Program, Server, encode, free_port, http, ok, wait_until};

const FIELD: &str = "kvcore_skipped_writes";

fn replica_of(primary: &Server, program: Program, extra: &[&str]) -> Server {
    let replica = Server::following(program, &[&["--replicaof", "127.0.0.1", &primary.port.to_string()], extra].concat());
    replica.linked();
    replica
}

/// Has `primary` write the key `lost:0` with a command that fails on `replica` only.
fn skip_a_write(primary: &Server, replica: &Server) {
    ok(&mut replica.client(), "CONFIG SET replica-read-only no");
    ok(&mut replica.client(), "DEBUG POPULATE 1 lost");
    ok(&mut replica.client(), "CONFIG SET replica-read-only yes");
    assert_eq!(primary.client().run("RPUSH lost:0 a").integer(), 1);
    wait_until("the replica is marked", || replica.info(FIELD) == "1");
}

fn has_the_write(node: &Server) -> bool {
    node.client().run("TYPE lost:0").text() == "list"
}

#[test]
fn each_kind_of_failure_counts() {
    let primary = Server::following(REDIS, &[]);
    let replicas = [replica_of(&primary, ONE, &[]), replica_of(&primary, THREE, &["--appendonly", "yes"])];
    let mut client = primary.client();
    ok(&mut client, "MSET a x b x c x d x");
    let cases = [
        "US.ADD series 1 1",
        "SET a",
        "SET a x NEWOPTION",
        "INCR b",
        "INCR c",
        "SUNIONSTORE e a b c d",
        "MULTI;SET a x;INCR b;SET c x;SET d x;EXEC",
        "MULTI;SET a x;US.ADD series 1 1;EXEC",
        "RESTORE e 0 nonsense",
        "FLUSHDB NEWOPTION",
        "FUNCTION DELETE absent",
        "FT.DROPINDEX absent",
        "EVALSHA 0123456789012345678901234567890123456789 0",
        "EVAL redis.call('US.ADD') 0",
    ];
    for case in cases {
        let before = replicas.each_ref().map(|replica| replica.info(FIELD));
        case.split(';').for_each(|line| ok(&mut client, &format!("DEBUG REPLICATE {line}")));
        for (replica, before) in replicas.iter().zip(before) {
            wait_until(case, || replica.info(FIELD) != before);
        }
    }
}

/// Regression: BLESS of Redis 8.12, and MOVE with Valkey's REPLACE, cost a replica their whole transaction.
#[test]
fn writes_of_the_newest_servers_are_not_skipped() {
    let primary = Server::following(REDIS, &[]);
    let replica = replica_of(&primary, THREE, &[]);
    let mut client = primary.client();
    for line in "SELECT 0;SET a old;MOVE a 1;MULTI;SET a new;BLESS SET a NO-EVICT;MOVE a 1 REPLACE;SET b 1;EXEC".split(';') {
        ok(&mut client, &format!("DEBUG REPLICATE {line}"));
    }
    let mut reader = replica.client();
    wait_until("the transaction is applied", || reader.run("EXISTS b").integer() == 1);
    ok(&mut reader, "SELECT 1");
    assert_eq!([reader.run("GET a").text(), replica.info(FIELD)], ["new", ""]);
    assert!(Server::following(ONE, &[]).client().run("BLESS SET a NO-EVICT").text().contains("not supported"));
}

#[test]
fn the_mark_is_shown_until_a_full_synchronization() {
    let primary = Server::following(TWO, &[]);
    let port = free_port();
    let mut replica = replica_of(&primary, TWO, &["--metrics-port", &port.to_string()]);
    let get = |path| http::get(port, path, &[]);
    skip_a_write(&primary, &replica);
    ok(&mut replica.client(), "CONFIG RESETSTAT");
    replica.client().run("CLIENT KILL TYPE master");
    wait_until("it has continued", || primary.info("sync_partial_ok") == "1");
    wait_until("the primary knows", || primary.info("slave0").ends_with(",skipped_writes=1"));
    assert_eq!(get("/readyz").status, 503);
    assert!(get("/readyz").body.contains("skipped writes") && get("/").body.contains("skipped writes"));
    assert!(get("/metrics").body.contains("\nkvcore_replication_skipped_writes 1\n"));
    assert!(replica.client().run("PSYNC ? -1").text().contains("skipped writes"));

    ok(&mut replica.client(), "SAVE");
    replica.kill();
    replica.start_again();
    replica.linked();
    assert!(has_the_write(&replica));

    primary.client().run("DEL lost:0");
    caught_up(&primary, &[&replica]);
    skip_a_write(&primary, &replica);
    ok(&mut primary.client(), "DEBUG CHANGE-REPL-ID");
    replica.client().run("CLIENT KILL TYPE master");
    wait_until("it is ready", || get("/readyz").status == 200);
    assert_eq!([replica.info(FIELD), replica.info("slave_priority")], ["", "100"]);
    assert!(has_the_write(&replica_of(&replica, ONE, &[])));
}

#[test]
fn panic_ends_a_read_only_replica_as_in_redis() {
    for (program, behavior) in [(REDIS, "panic"), (ONE, "panic"), (TWO, "panic-on-replicas")] {
        let primary = Server::following(REDIS, &[]);
        let options = ["--propagation-error-behavior", behavior, "--replica-read-only", "no", "--crash-log-enabled", "no"];
        let mut replica = replica_of(&primary, program, &options);
        ok(&mut primary.client(), "DEBUG REPLICATE US.ADD series 1 1");
        wait_until("a writable one goes on", || replica.info("unexpected_error_replies") == "1");
        ok(&mut replica.client(), "CONFIG SET replica-read-only yes");
        ok(&mut primary.client(), "DEBUG REPLICATE SET a x NEWOPTION");
        assert!(!replica.wait_for_end().success());
    }
}

#[test]
fn only_panic_ends_the_load_of_a_file() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("appendonly.aof"), [encode(&["SET", "a", "x"]), encode(&["INCR", "a"])].concat()).unwrap();
    let options =
        |behavior| ["--appendonly", "yes", "--propagation-error-behavior", behavior, "--dir", dir.path().to_str().unwrap()];
    let (code, log) = Server::kvcore_to_its_end(dir.path(), 2, &options("panic"));
    assert!(code == Some(1) && log.contains("says to panic"), "{log}");
    assert_eq!(Server::kvcore(2, &options("panic-on-replicas")).client().run("GET a").text(), "x");
}

#[test]
fn failover_takes_it_only_by_force() {
    let primary = Server::following(TWO, &[]);
    let marked = replica_of(&primary, TWO, &[]);
    skip_a_write(&primary, &marked);
    wait_until("the primary knows", || primary.info("slave0").contains("skipped"));
    assert!(primary.client().run("FAILOVER").text().contains("skipped writes"));
    let whole = replica_of(&primary, ONE, &[]);
    ok(&mut primary.client(), "FAILOVER");
    wait_until("the other replica takes over", || follows(&primary, whole.port));

    marked.follow(whole.port);
    wait_until("the new primary knows", || whole.info("slave1").contains("skipped"));
    ok(&mut whole.client(), &format!("FAILOVER TO 127.0.0.1 {} TIMEOUT 10000 FORCE", marked.port));
    wait_until("it takes over", || follows(&whole, marked.port));
    assert_eq!(whole.digest(), marked.digest());
}

#[test]
fn it_refuses_the_failover_of_redis() {
    let primary = Server::following(REDIS, &[]);
    let replica = replica_of(&primary, TWO, &[]);
    skip_a_write(&primary, &replica);
    ok(&mut primary.client(), "FAILOVER");
    primary.logs("Failover target rejected psync request");
    assert_eq!([primary.info("role"), replica.info("role")], ["master", "slave"]);
}

#[test]
fn sentinels_promote_it_last() {
    for sentinel in [ONE, REDIS] {
        let primary = Server::following(ONE, &[]);
        let marked = replica_of(&primary, TWO, &["--replica-priority", "1"]);
        let whole = replica_of(&primary, ONE, &[]);
        skip_a_write(&primary, &marked);
        let mut watched = Watched::over(vec![primary, marked, whole], &[sentinel], 1, "");
        watched.nodes[0].kill();
        assert_eq!(watched.new_primary(0), 2);
        watched.sentinels[0].logs("+switch-master");
        watched.nodes[2].kill();
        assert_eq!(watched.new_primary(2), 1);
    }
}

#[test]
fn cluster_failover_takes_it_only_by_force() {
    let [primary, replica] = [ONE, TWO].map(|program| lone(program, &[FOLLOWING, &["--cluster-node-timeout", "60000"]].concat()));
    gather(&[&primary, &replica]);
    replicate(&replica, &primary);
    skip_a_write(&primary, &replica);
    assert!(replica.client().run("CLUSTER FAILOVER").text().contains("skipped writes"));
    ok(&mut replica.client(), "CLUSTER FAILOVER FORCE");
    wait_for_primary(&replica);
}
