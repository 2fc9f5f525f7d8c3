//! Clusters of servers: starting them with redis-cli, and waiting until all agree.

use super::{Client, Program, Server, free_port, ok, wait_until};
use std::collections::BTreeSet;
use std::process::{Command, Stdio};

/// Long enough for a machine that is busy with other tests.
pub(crate) const NODE_TIMEOUT_MS: &str = "2000";

pub(crate) struct Clustered {
    pub nodes: Vec<Server>,
}

/// A node that knows no other.
pub(crate) fn lone(program: Program, extra: &[&str]) -> Server {
    let bus_port = free_port().to_string();
    let own = ["--cluster-enabled", "yes", "--cluster-node-timeout", NODE_TIMEOUT_MS, "--cluster-port", &bus_port];
    Server::start(program, &[&own, extra].concat())
}

/// What `redis-cli` prints with these arguments. It must end well.
#[track_caller]
pub(crate) fn redis_cli(args: &[&str]) -> String {
    let output = Command::new("timeout").args(["100", "redis-cli"]).args(args).env("LC_ALL", "C").stdin(Stdio::null()).output();
    let output = output.expect("redis-cli is installed");
    let text = format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "redis-cli {args:?}:\n{text}");
    text
}

pub(crate) fn address(node: &Server) -> String {
    format!("127.0.0.1:{}", node.port)
}

impl Clustered {
    /// `replicas` for each primary.
    pub(crate) fn start(programs: &[Program], replicas: usize) -> Clustered {
        Clustered::with(programs, replicas, &[])
    }

    pub(crate) fn with(programs: &[Program], replicas: usize, extra: &[&str]) -> Clustered {
        Clustered::of(programs.iter().map(|program| lone(*program, extra)).collect(), replicas)
    }

    /// Makes these nodes a cluster.
    pub(crate) fn of(nodes: Vec<Server>, replicas: usize) -> Clustered {
        let clustered = Clustered { nodes };
        let addresses: Vec<String> = clustered.nodes.iter().map(address).collect();
        let replicas = replicas.to_string();
        let mut args = vec!["--cluster", "create"];
        args.extend(addresses.iter().map(String::as_str));
        args.extend(["--cluster-replicas", &replicas, "--cluster-yes"]);
        let printed = redis_cli(&args);
        assert!(printed.contains("[OK] All 16384 slots covered."), "{printed}");
        clustered.settle();
        clustered
    }

    /// Waits until the cluster works for all nodes that run, and replicas are linked.
    #[track_caller]
    pub(crate) fn settle(&self) {
        for node in self.nodes.iter().filter(|node| !node.has_ended()) {
            wait_until("the cluster works", || state(node) == "ok");
            wait_until("replicas are linked", || {
                let info = node.client().run("INFO replication").text();
                info.contains("role:master") || info.contains("master_link_status:up")
            });
        }
    }

    /// Each key that a client finds by following redirects.
    pub(crate) fn client(&self) -> Redirected<'_> {
        Redirected { clustered: self, current: 0, clients: self.nodes.iter().map(|_| None).collect(), heard: BTreeSet::new() }
    }
}

/// `cluster_state`.
pub(crate) fn state(node: &Server) -> String {
    field(&node.client().run("CLUSTER INFO").text(), "cluster_state")
}

pub(crate) fn field(text: &str, name: &str) -> String {
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    line.unwrap_or_else(|| panic!("no {name} in {text}")).trim_end().to_owned()
}

/// The reply to a command, once the node is not loading a data set.
fn when_loaded(node: &Server, line: &str) -> String {
    let mut text = String::new();
    wait_until("the node has loaded its data", || {
        text = node.client().run(line).text();
        !text.starts_with("LOADING")
    });
    text
}

/// The name of a node.
pub(crate) fn id(node: &Server) -> String {
    when_loaded(node, "CLUSTER MYID")
}

/// A client that goes where nodes send it.
pub(crate) struct Redirected<'a> {
    clustered: &'a Clustered,
    current: usize,
    clients: Vec<Option<Client>>,
    /// The first words of errors after which a command was sent again.
    pub heard: BTreeSet<String>,
}

impl Redirected<'_> {
    #[track_caller]
    pub(crate) fn run(&mut self, line: &str) -> super::Value {
        let mut asks = false;
        for _ in 0..2000 {
            let client = self.connection();
            if std::mem::take(&mut asks) {
                client.run("ASKING");
            }
            let reply = client.run(line);
            let text = if reply.is_error() { reply.text() } else { return reply };
            let words: Vec<&str> = text.split(' ').collect();
            self.heard.insert(words[0].to_owned());
            match words[0] {
                "MOVED" | "ASK" => {
                    let port = words[2].rsplit(':').next().and_then(|port| port.parse().ok());
                    let to = self.clustered.nodes.iter().position(|node| Some(node.port) == port);
                    self.current = to.expect("one of the nodes");
                    asks = words[0] == "ASK";
                }
                "TRYAGAIN" | "CLUSTERDOWN" => std::thread::sleep(std::time::Duration::from_millis(10)),
                _ => return reply,
            }
        }
        panic!("{line}: too many redirects");
    }

    fn connection(&mut self) -> &mut Client {
        let nodes = &self.clustered.nodes;
        while nodes[self.current].has_ended() {
            self.current = (self.current + 1) % nodes.len();
        }
        self.clients[self.current].get_or_insert_with(|| nodes[self.current].client())
    }
}

/// `CLUSTER NODES` of `viewer`: the fields of the line about the node with this id; empty if there is none.
pub(crate) fn line_about(viewer: &Server, id: &str) -> Vec<String> {
    let nodes = when_loaded(viewer, "CLUSTER NODES");
    nodes.lines().filter(|line| line.starts_with(id)).flat_map(|line| line.split(' ').map(str::to_owned)).collect()
}

/// Gives the first node all slots, has the nodes meet, and waits until all know each other and the cluster works.
pub(crate) fn gather(nodes: &[&Server]) {
    ok(&mut nodes[0].client(), "CLUSTER ADDSLOTSRANGE 0 16383");
    for (at, node) in nodes.iter().enumerate() {
        let bus_port = node.client().run("CONFIG GET cluster-port").items()[1].text();
        for earlier in &nodes[..at] {
            ok(&mut earlier.client(), &format!("CLUSTER MEET 127.0.0.1 {} {bus_port}", node.port));
        }
    }
    let ids: Vec<String> = nodes.iter().map(|node| id(node)).collect();
    for node in nodes {
        wait_until("all know each other", || ids.iter().all(|id| !line_about(node, id).is_empty()) && state(node) == "ok");
    }
    // Nodes that begin with the same epoch raise it, which would disturb an election or a migration.
    wait_until("all agree on different epochs", || {
        let epochs = |node: &Server| ids.iter().map(|id| line_about(node, id)[6].clone()).collect::<Vec<_>>();
        let first = epochs(nodes[0]);
        first.iter().collect::<BTreeSet<_>>().len() == nodes.len() && nodes.iter().all(|node| epochs(node) == first)
    });
}

/// Waits until `replica` has all data of `primary`, and both know of their roles.
#[track_caller]
pub(crate) fn wait_for_replica(replica: &Server, primary: &Server) {
    let (replica_id, primary_id) = (id(replica), id(primary));
    wait_until("both know the roles", || [replica, primary].iter().all(|node| line_about(node, &replica_id)[3] == primary_id));
    wait_until("the link is up", || super::sentinels::follows(replica, primary.port));
    super::following::caught_up(primary, &[replica]);
    wait_until("the replica is online", || {
        primary.client().run("INFO replication").text().contains(&format!("port={},state=online", replica.port))
    });
}

/// CLUSTER REPLICATE, and waits until it is done.
#[track_caller]
pub(crate) fn replicate(replica: &Server, primary: &Server) {
    ok(&mut replica.client(), &format!("CLUSTER REPLICATE {}", id(primary)));
    wait_for_replica(replica, primary);
}

/// Waits until a node is a primary that serves its slots.
#[track_caller]
pub(crate) fn wait_for_primary(node: &Server) {
    wait_until("it has taken over", || {
        node.info("role") == "master" && line_about(node, &id(node)).len() > 8 && state(node) == "ok"
    });
}
