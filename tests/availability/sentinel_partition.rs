//! Three hosts, each with a node and a Sentinel, and the primary's host cut off with iptables: the others replace it, both sides write, and the old primary
//! follows the new one when the network heals.

use crate::harness::network::{Network, Node, PORT, address, network};
use crate::harness::wait_until;

const SENTINEL_PORTS: [&str; 3] = ["27001", "27002", "27003"];
/// The host of the first primary, as in the document that this follows.
const FIRST: usize = 2;

struct Hosts {
    nodes: Vec<Node>,
    sentinels: Vec<Node>,
}

impl Hosts {
    fn start(network: &Network, options: &[&str]) -> Hosts {
        let nodes: Vec<Node> = (0..3).map(|number| Node::start(network, number, options)).collect();
        for replica in &nodes[..FIRST] {
            replica.follow(&nodes[FIRST]);
            replica.linked();
        }
        let text = format!(
            "sentinel monitor mymaster {} {PORT} 2\nsentinel down-after-milliseconds mymaster 2000\nsentinel failover-timeout mymaster 4000\n",
            address(FIRST)
        );
        let start = |(number, port): (usize, &&str)| {
            let sentinel = Node::watching(network, number, port, &text);
            assert_eq!(sentinel.run("SENTINEL DEBUG INFO-PERIOD 500 PUBLISH-PERIOD 200 PING-PERIOD 200 TILT-PERIOD 1000"), "OK");
            sentinel
        };
        let sentinels: Vec<Node> = SENTINEL_PORTS.iter().enumerate().map(start).collect();
        let hosts = Hosts { nodes, sentinels };
        (0..3).for_each(|number| hosts.shows(number, FIRST));
        hosts
    }

    /// Waits until another node than the first is the primary for the others, and returns its number.
    fn successor(&self) -> usize {
        let mut new = FIRST;
        wait_until("another one is the primary", || {
            let found = self.sentinels[0].run("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");
            new = (0..3).find(|number| found.lines().next() == Some(&address(*number))).expect("one of the hosts");
            new != FIRST
        });
        new
    }

    /// Waits until a Sentinel finds all well, with this primary.
    #[track_caller]
    fn shows(&self, sentinel: usize, primary: usize) {
        let expected = format!("name=mymaster,status=ok,address={}:{PORT},slaves=2,sentinels=3", address(primary));
        wait_until(&expected, || self.sentinels[sentinel].info("master0") == expected);
    }
}

/// The replicas' addresses are blocked on the primary, then the Sentinels' ports.
fn isolate_the_first(network: &Network) {
    for number in 0..FIRST {
        network.filter(FIRST, &format!("-A INPUT -s {} -j DROP", address(number)));
    }
    for port in SENTINEL_PORTS {
        network.filter(FIRST, &format!("-A INPUT -p tcp --sport {port} -j DROP"));
    }
}

/// With fencing nothing is written on the old side any more when the new primary takes writes.
#[test]
fn an_isolated_primary_that_is_fenced_refuses_writes_in_time() {
    let network = network("f", 3);
    let hosts = Hosts::start(&network, &["--sentinel-fencing", "yes"]);
    let old = &hosts.nodes[FIRST];
    wait_until("it is confirmed", || old.run("SET iam master") == "OK");
    isolate_the_first(&network);
    wait_until("it is fenced", || old.run("SET iwas master").starts_with("NOREPLICAS Writes are fenced"));
    for sentinel in &hosts.sentinels {
        assert!(!sentinel.log().contains("+promoted-slave"), "it is fenced before anybody takes its place");
    }
    let new = &hosts.nodes[hosts.successor()];
    wait_until("the new one takes writes", || new.run("SET iam new") == "OK");
    assert!(old.run("SET iwas master").starts_with("NOREPLICAS"));
    network.filter(FIRST, "-F");
    wait_until("the old one follows", || old.info("master_host") == new.address && old.run("GET iam") == "new");
}

#[test]
fn an_isolated_primary_is_replaced_and_follows_when_it_returns() {
    let network = network("s", 3);
    let hosts = Hosts::start(&network, &[]);
    let old = &hosts.nodes[FIRST];
    isolate_the_first(&network);
    let new = hosts.successor();
    let (promoted, other) = (&hosts.nodes[new], &hosts.nodes[1 - new]);
    (0..FIRST).for_each(|sentinel| hosts.shows(sentinel, new));
    wait_until("the other replica follows", || other.info("master_host") == address(new));
    wait_until("its link is up", || promoted.info("connected_slaves") == "1");
    wait_until("the isolated one has lost its replicas", || old.info("connected_slaves") == "0");
    assert_eq!((promoted.info("role"), old.info("role")), ("master".into(), "master".into()));
    // Both sides take writes.
    assert_eq!(promoted.run("SET iam master"), "OK");
    assert_eq!(old.run("SET iwas master"), "OK");
    network.filter(FIRST, "-F");
    wait_until("the old primary follows", || old.info("master_host") == address(new));
    old.linked();
    wait_until("both are attached", || promoted.info("connected_slaves") == "2");
    wait_until("it has the new primary's data", || old.run("GET iam") == "master");
    assert_eq!(old.run("GET iwas"), "");
    (0..3).for_each(|sentinel| hosts.shows(sentinel, new));
}
