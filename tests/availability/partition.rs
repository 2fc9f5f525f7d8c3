//! A network that falls apart and heals, without a Sentinel: the test promotes a replica.

use crate::harness::network::{Node, address, network};
use crate::harness::wait_until;
use std::time::{Duration, Instant};

/// The primary loses its replicas, one of them is promoted, both sides write, and the old primary's writes are gone once it
/// follows the new one.
#[test]
fn writes_of_an_isolated_primary_are_discarded_when_it_follows_again() {
    let network = network("e", 3);
    let [old, new, other] = [0, 1, 2].map(|number| Node::start(&network, number, &[]));
    for replica in [&new, &other] {
        replica.follow(&old);
        replica.linked();
    }
    assert_eq!(old.run("SET before 1"), "OK");
    wait_until("it arrives", || new.run("GET before") == "1" && other.run("GET before") == "1");
    // The replicas' addresses are blocked on the primary.
    for number in [1, 2] {
        network.filter(0, &format!("-A INPUT -s {} -j DROP", address(number)));
    }
    for replica in [&new, &other] {
        wait_until("the link is down", || replica.info("master_link_status") == "down");
        assert_eq!(replica.info("master_host"), address(0));
    }
    // The replica that has more of the stream is promoted.
    let offset = |node: &Node| node.info("slave_repl_offset").parse::<u64>().expect("a number");
    let (new, other) = if offset(&new) >= offset(&other) { (new, other) } else { (other, new) };
    assert_eq!(new.run("REPLICAOF NO ONE"), "OK");
    other.follow(&new);
    other.linked();
    assert_eq!(new.info("sync_full"), "0", "{}", new.log());
    wait_until("the isolated one has noticed", || old.info("connected_slaves") == "0");
    assert_eq!(old.info("role"), "master");
    assert_eq!((new.info("role"), new.info("connected_slaves")), ("master".into(), "1".into()));
    // Both primaries take writes.
    assert_eq!(new.run("SET iam master"), "OK");
    assert_eq!(old.run("SET iwas master"), "OK");
    assert_eq!(old.run("SET iam nobody"), "OK");
    // The network heals, and the old primary follows the new one.
    network.filter(0, "-F");
    old.follow(&new);
    old.linked();
    wait_until("both are attached", || new.info("connected_slaves") == "2" && new.info("slave1").contains("state=online"));
    // Only the new primary's writes are left.
    wait_until("they hold the same", || old.run("GET iam") == "master");
    assert_eq!(old.run("GET iwas"), "");
    assert_eq!(old.run("GET before"), "1");
    assert_eq!(new.run("DBSIZE"), "2");
    assert_eq!(old.run("DBSIZE"), "2");
    let log = old.log();
    let line = log
        .lines()
        .find_map(|line| line.split_once("Discarding ")?.1.split_once(" bytes of this node's own replication history"));
    let bytes: usize =
        line.and_then(|(bytes, _)| bytes.parse().ok()).unwrap_or_else(|| panic!("not a word about what is lost:\n{log}"));
    assert!((60..1000).contains(&bytes), "two SETs are {bytes} bytes");
}

/// An isolated primary with `min-replicas-to-write` refuses writes once its replicas have been silent for too long.
#[test]
fn an_isolated_primary_that_needs_replicas_refuses_writes() {
    let network = network("n", 2);
    let options = ["--min-replicas-to-write", "1", "--min-replicas-max-lag", "2"];
    let [primary, replica] = [0, 1].map(|number| Node::start(&network, number, &options));
    replica.follow(&primary);
    replica.linked();
    wait_until("writes are taken", || primary.run("SET a 1") == "OK");
    network.filter(0, &format!("-A INPUT -s {} -j DROP", address(1)));
    let cut = Instant::now();
    wait_until("writes are refused", || primary.run("SET a 2").starts_with("NOREPLICAS"));
    assert!(cut.elapsed() < Duration::from_secs(6), "{:?}", cut.elapsed());
    network.filter(0, "-F");
    wait_until("writes are taken again", || primary.run("SET a 3") == "OK");
    wait_until("and arrive", || replica.run("GET a") == "3");
}

/// With `protected-mode` and without a password a node, and the Sentinel in its process, serve their own machine only.
#[test]
fn strangers_are_refused_in_protected_mode() {
    let network = network("p", 2);
    let node = Node::with_sentinel(&network, 0, "26379");
    let stranger = Node::start(&network, 1, &[]);
    let ask = |port: &str| stranger.run(&format!("-h {} -p {port} PING", node.address));
    // The connection is closed with it, perhaps before the client reads.
    let is_denied = |port: &str| ask(port).contains("DENIED Redis is running in protected mode");
    wait_until("both say why", || is_denied("6379") && is_denied("26379"));
    assert_eq!(node.run("CONFIG SET protected-mode no"), "OK");
    assert_eq!([ask("6379"), ask("26379")], ["PONG", "PONG"]);
    assert_eq!(node.run("CONFIG SET protected-mode yes"), "OK");
    wait_until("both say why", || is_denied("6379") && is_denied("26379"));
    assert_eq!(node.run("PING"), "PONG");
}

/// Packets are lost for a while, in one direction or in both: the stream continues, on the same connection or a new one, and
/// nothing is missing.
#[test]
fn lost_packets_lose_nothing() {
    let network = network("l", 2);
    let [primary, replica] = [0, 1].map(|number| Node::start(&network, number, &[]));
    replica.follow(&primary);
    replica.linked();
    let rules = [
        "-A INPUT -m statistic --mode random --probability 0.3 -j DROP",
        "-A OUTPUT -o eth0 -m statistic --mode random --probability 0.3 -j DROP",
        "-A INPUT -i eth0 -p tcp -j REJECT --reject-with tcp-reset",
        "-A INPUT -i eth0 -j DROP",
    ];
    for (round, rule) in rules.into_iter().enumerate() {
        network.filter(1, &rule.replace("-A INPUT -m", "-A INPUT -i eth0 -m"));
        for number in 0..30 {
            assert_eq!(primary.run(&format!("SET key:{round}:{number} {round}")), "OK");
        }
        network.filter(1, "-F");
    }
    let expected = primary.run("DBSIZE");
    wait_until("all is there", || replica.info("master_link_status") == "up" && replica.run("DBSIZE") == expected);
    assert_eq!(primary.info("sync_full"), "1", "{}", primary.log());
}
