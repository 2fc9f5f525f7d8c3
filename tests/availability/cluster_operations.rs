//! Operating a cluster of kvcore nodes with Valkey's commands and directives: joining, leaving a shard, and shutting down.

use crate::harness::clusters::{gather, id, line_about, lone, replicate, wait_for_primary, wait_for_replica};
use crate::harness::following::{FOLLOWING, ONE, REDIS, TWO};
use crate::harness::{Program, Server, Value, free_port, ok, wait_until};
use std::fs;

/// A node that finds no other failed while the test runs, so that every failover is an ordered one.
pub(crate) fn patient(program: Program, extra: &[&str]) -> Server {
    lone(program, &[FOLLOWING, &["--cluster-node-timeout", "60000"], extra].concat())
}

fn shard(programs: [Program; 2], extra: &[&str]) -> [Server; 2] {
    let nodes = programs.map(|program| patient(program, if program == REDIS { &[] } else { extra }));
    gather(&nodes.each_ref());
    replicate(&nodes[1], &nodes[0]);
    nodes
}

/// The bus used to close connections until the data set was loaded, and redis-server sends MEET only once.
#[test]
fn a_node_that_is_still_loading_can_be_met() {
    let (other, filled) = (patient(REDIS, &[]), Server::following(ONE, &[]));
    ok(&mut filled.client(), "DEBUG POPULATE 20");
    ok(&mut filled.client(), "SAVE");
    let (bus_port, dir) = (free_port().to_string(), filled.dir.path().to_string_lossy());
    let options = ["--cluster-enabled", "yes", "--cluster-port", &bus_port, "--dir", &dir, "--key-load-delay", "50000"];
    let node = Server::kvcore_that_loads(2, &options);
    ok(&mut other.client(), &format!("CLUSTER MEET 127.0.0.1 {} {bus_port}", node.port));
    wait_until("the node knows who has met it", || !line_about(&node, &id(&other)).is_empty());
    assert_eq!(node.client().run("DBSIZE").integer(), 20);
}

/// Pods get each other's addresses. The replica used to copy the stranger's keys, and was then elected for its own shard.
#[test]
fn a_replica_keeps_its_keys_if_another_node_gets_its_primary_s_address() {
    for program in [ONE, REDIS] {
        let [mut primary, replica] = shard([program, TWO], &[]);
        ok(&mut primary.client(), "SET a 1");
        wait_for_replica(&replica, &primary);
        primary.kill();
        fs::remove_file(primary.dir.path().join("nodes.conf")).expect("its file");
        primary.start_again();
        replica.logs(&format!("The node at the master's address is {}", id(&primary)));
        assert_eq!((replica.client().run("DBSIZE").integer(), primary.info("sync_full")), (1, "0".to_owned()));
    }
}

#[test]
fn a_replica_becomes_an_empty_primary() {
    let [primary, replica] = shard([ONE, TWO], &[]);
    ok(&mut primary.client(), "SET a 1");
    wait_for_replica(&replica, &primary);
    let mut clients = [&primary, &replica].map(Server::client);
    clients.iter_mut().for_each(|client| ok(client, "CLUSTER REPLICATE NO ONE"));
    assert_eq!(clients.each_mut().map(|client| client.run("DBSIZE").integer()), [1, 0]);
    assert_eq!(replica.info("role"), "master");
    assert_ne!(clients[0].run("CLUSTER MYSHARDID"), clients[1].run("CLUSTER MYSHARDID"));
    wait_until("the primary knows", || line_about(&primary, &id(&replica))[2] == "master");
    assert_eq!(clients[1].run("GET a").text(), format!("MOVED 15495 127.0.0.1:{}", primary.port));
    assert!(clients[1].run("CLUSTER REPLICATE NO TWO").is_error());
}

#[test]
fn a_safe_shutdown_spares_a_primary_with_slots() {
    let [mut primary, mut replica] = shard([TWO, ONE], &["--shutdown-on-sigterm", "safe"]);
    let mut client = primary.client();
    assert_eq!(client.run("SHUTDOWN SAFE FAILOVER").text(), "ERR Errors trying to SHUTDOWN. Check logs.");
    primary.signal("TERM");
    wait_until("the signal is refused too", || primary.log().matches("Can't exit").count() == 2);
    ok(&mut client, "SET a 1");
    replica.signal("TERM");
    assert_eq!(replica.wait_for_exit(), Some(0));
    client.send(&["SHUTDOWN", "SAFE", "FORCE"]);
    assert_eq!(primary.wait_for_exit(), Some(0));
}

#[test]
fn a_replica_takes_over_from_a_primary_that_shuts_down() {
    let [mut first, mut second] = shard([TWO, ONE], &["--shutdown-on-sigint", "failover save"]);
    let mut client = first.client();
    ok(&mut client, "SET a 1");
    client.send(&["SHUTDOWN", "FAILOVER"]);
    assert_eq!(first.wait_for_exit(), Some(0));
    wait_for_primary(&second);
    assert_eq!(second.client().run("INCR a").integer(), 2);
    first.start_again();
    wait_for_replica(&first, &second);
    second.signal("INT");
    assert_eq!(second.wait_for_exit(), Some(0));
    wait_for_primary(&first);
    assert_eq!(first.client().run("INCR a").integer(), 3);
}

#[test]
fn a_replica_of_redis_is_not_asked_to_take_over() {
    let [mut primary, replica] = shard([ONE, REDIS], &[]);
    primary.client().send(&["SHUTDOWN", "FAILOVER"]);
    assert_eq!(primary.wait_for_exit(), Some(0));
    primary.logs("Exiting without a failover: a replica is neither kvcore nor Valkey 9.");
    assert_eq!(replica.info("role"), "slave");
    let reply = Server::kvcore(1, &[]).client().run("SHUTDOWN FAILOVER");
    assert_eq!(reply.text(), "ERR SHUTDOWN FAILOVER is only supported in cluster mode.");
}

#[test]
fn clients_get_the_address_of_their_protocol() {
    let announced = ["--cluster-announce-client-ipv4", "127.0.0.4", "--cluster-announce-client-ipv6", "::1"];
    let (owner, other) = (patient(ONE, &announced), patient(TWO, &["--bind", "127.0.0.1", "-::1"]));
    gather(&[&owner, &other]);
    ok(&mut owner.client(), "CONFIG SET cluster-announce-client-port 7");
    wait_until("the address is known", || other.client().run("GET a").text() == "MOVED 15495 127.0.0.4:7");
    // Not every machine has IPv6.
    if std::net::TcpStream::connect(("::1", other.port)).is_ok() {
        let ask =
            |line: &[&str]| crate::harness::clusters::redis_cli(&[&["-h", "::1", "-p", &other.port.to_string()], line].concat());
        assert_eq!(ask(&["GET", "a"]).trim(), "MOVED 15495 ::1:7");
        assert!(ask(&["CLUSTER", "NODES"]).contains(" ::1:7@"));
    }
    assert!(owner.client().run("CONFIG SET cluster-announce-client-ipv4 ::1").text().ends_with("Invalid IPv4 address"));
    ok(&mut owner.client(), r#"CONFIG SET cluster-announce-client-port 0 cluster-announce-client-ipv4 """#);
    wait_until("it is withdrawn", || other.client().run("GET a").text() == format!("MOVED 15495 127.0.0.1:{}", owner.port));
}

#[test]
fn a_node_may_outlive_a_failed_save_of_its_file() {
    let files = tempfile::tempdir().expect("a directory");
    let (folder, away) = (files.path().join("state"), files.path().join("away"));
    fs::create_dir(&folder).expect("a directory");
    let file = folder.join("nodes.conf");
    let mut node =
        patient(ONE, &["--cluster-config-file", &file.to_string_lossy(), "--cluster-config-save-behavior", "best-effort"]);
    let mut client = node.client();
    ok(&mut client, "CLUSTER SAVECONFIG");
    fs::rename(&folder, &away).expect("moved");
    ok(&mut client, "CLUSTER ADDSLOTSRANGE 7 77");
    assert!(client.run("CLUSTER SAVECONFIG").text().starts_with("ERR error saving the cluster node config: No such file"));
    fs::rename(&away, &folder).expect("moved");
    wait_until("the save is repeated", || fs::read_to_string(&file).is_ok_and(|text| text.contains(" 7-77")));
    assert_eq!(client.run("CONFIG SET cluster-config-save-behavior sync"), Value::ok());
    fs::rename(&folder, &away).expect("moved");
    client.send(&["CLUSTER", "SAVECONFIG"]);
    assert_eq!(node.wait_for_exit(), Some(1));
}
