//! Nodes that are watched by Sentinels: starting them, and waiting until all know each other.

use super::{Client, Program, Server, Value, wait_until};
use std::fs;

/// The name of the primary.
pub(crate) const NAME: &str = "mymaster";
/// Of nodes and Sentinels that have one.
pub(crate) const PASSWORD: &str = "mypassword";
/// `down-after-milliseconds`. Long enough for a machine that is busy with other tests.
const DOWN_AFTER_MS: u32 = 2000;
/// Should a first attempt fail, the next one comes after twice this time: while tests still wait.
const FAILOVER_TIMEOUT_MS: u32 = 4000;

pub(crate) struct Watched {
    /// The first is the primary when they start.
    pub nodes: Vec<Server>,
    pub sentinels: Vec<Server>,
    files: tempfile::TempDir,
}

impl Watched {
    /// Replicas follow a primary, and Sentinels that watch it have found them and each other.
    pub(crate) fn start(nodes: &[Program], sentinels: &[Program], quorum: usize) -> Watched {
        let nodes: Vec<Server> = nodes.iter().map(|program| Server::following(*program, &[])).collect();
        for replica in &nodes[1..] {
            replica.follow(nodes[0].port);
            replica.linked();
        }
        Watched::over(nodes, sentinels, quorum, "")
    }

    /// The same with nodes that follow each other already. `lines` are further ones of the Sentinels' configuration files.
    pub(crate) fn over(nodes: Vec<Server>, sentinels: &[Program], quorum: usize, lines: &str) -> Watched {
        let files = tempfile::tempdir().expect("a directory");
        let mut watched = Watched { nodes, sentinels: Vec::new(), files };
        for program in sentinels {
            let text = format!("# mine\n{}{lines}", monitoring(watched.nodes[0].port, quorum));
            watched.add_sentinel(*program, &text);
        }
        watched.settle();
        watched
    }

    /// The configuration file of a Sentinel.
    pub(crate) fn file(&self, sentinel: usize) -> std::path::PathBuf {
        self.files.path().join(format!("{sentinel}.conf"))
    }

    pub(crate) fn add_sentinel(&mut self, program: Program, text: &str) {
        let file = self.file(self.sentinels.len());
        fs::write(&file, text).expect("written");
        let server = Server::start(program, &[&file.to_string_lossy(), "--sentinel"]);
        hurry(&mut with_password(&server));
        self.sentinels.push(server);
    }

    /// Waits until every Sentinel knows all others, and all replicas.
    pub(crate) fn settle(&self) {
        self.settle_around(0);
    }

    /// The same when the node with this index is the primary.
    pub(crate) fn settle_around(&self, primary: usize) {
        let replicas = with_password(&self.nodes[primary]).info("replication", "connected_slaves");
        for sentinel in &self.sentinels {
            let (mut client, others) = (with_password(sentinel), self.sentinels.len() - 1);
            wait_until(&format!("{:?} finds the others; its log:\n{}", sentinel.program, sentinel.log()), || {
                knows(&mut client, others, &replicas)
            });
        }
    }

    /// The index of the node that all Sentinels name as the primary, once they agree on another than `old`.
    pub(crate) fn new_primary(&self, old: usize) -> usize {
        let mut clients: Vec<Client> = self.sentinels.iter().map(with_password).collect();
        let mut found = old;
        let logs = || self.sentinels.iter().map(Server::log).collect::<Vec<_>>().join("\n---\n");
        wait_until(&format!("all Sentinels know a new primary; their logs so far:\n{}", logs()), || {
            let ports: Vec<u16> = clients.iter_mut().map(primary_port).collect();
            let index = self.nodes.iter().position(|node| node.port == ports[0]).expect("one of the nodes");
            found = index;
            index != old && ports.iter().all(|port| *port == ports[0])
        });
        found
    }
}

/// The lines of a configuration file by which a Sentinel monitors the primary at this port.
pub(crate) fn monitoring(port: u16, quorum: usize) -> String {
    format!(
        "sentinel monitor {NAME} 127.0.0.1 {port} {quorum}\nsentinel down-after-milliseconds {NAME} {DOWN_AFTER_MS}\n\
         sentinel failover-timeout {NAME} {FAILOVER_TIMEOUT_MS}\n"
    )
}

/// Whether a Sentinel has found so many other Sentinels and replicas, and has heard of each replica how it is.
pub(crate) fn knows(sentinel: &mut Client, others: usize, replicas: &str) -> bool {
    let count = |client: &mut Client, field: &str| master(client).field(field).map(|value| value.text());
    // What has a run id has told of itself.
    let known = sentinel.run(&format!("SENTINEL REPLICAS {NAME}")).items();
    let told = known.iter().filter(|replica| replica.field("runid").is_some_and(|id| !id.text().is_empty())).count();
    count(sentinel, "num-other-sentinels") == Some(others.to_string())
        && count(sentinel, "num-slaves").as_deref() == Some(replicas)
        && told.to_string() == replicas
}

/// Whether a node follows the one at this port, and its link is up. Each question has a connection of its own: Sentinels close those of a node's clients
/// when they have it follow another one.
pub(crate) fn follows(node: &Server, port: u16) -> bool {
    let text = Client::connect(node.port).and_then(|mut client| {
        client.try_send_raw(b"INFO replication\r\n")?;
        client.try_message()
    });
    let text = text.map_or_else(|_| String::new(), |text| text.text());
    text.contains(&format!("\r\nmaster_port:{port}\r\nmaster_link_status:up\r\n"))
}

/// A client of a node or Sentinel that may have the password [`PASSWORD`].
pub(crate) fn with_password(node: &Server) -> Client {
    let mut client = node.client();
    client.run(&format!("AUTH {PASSWORD}"));
    client
}

/// Has a Sentinel look and speak more often than by default, and trust its clock soon again after a pause, so that tests are quick.
///
/// Five ping periods must be well above a second. While the primary is down, redis-sentinel asks for INFO once a second, and promotes no
/// replica whose INFO is older than those five periods.
pub(crate) fn hurry(sentinel: &mut Client) {
    let reply = sentinel.run("SENTINEL DEBUG INFO-PERIOD 500 PUBLISH-PERIOD 200 PING-PERIOD 400 TILT-PERIOD 1000");
    assert_eq!(reply, Value::ok());
}

pub(crate) fn master(client: &mut Client) -> Value {
    client.run(&format!("SENTINEL MASTER {NAME}"))
}

pub(crate) fn primary_port(client: &mut Client) -> u16 {
    let address = client.run(&format!("SENTINEL GET-MASTER-ADDR-BY-NAME {NAME}")).items();
    address[1].text().parse().expect("a port")
}

/// Has a Sentinel run a coordinated failover while a client writes. Checks that every acknowledged write survives, that the
/// writer is disconnected instead of refused, and that all nodes follow the new primary, whose index is returned.
pub(crate) fn hand_over(watched: &Watched, sentinel: usize, old: usize) -> usize {
    let (mut writer, mut orderer) = (watched.nodes[old].client(), watched.sentinels[sentinel].client());
    let mut written = writer.run("INCR written").integer();
    // Valkey asks for votes only once, and only those to which it is connected.
    wait_until("the Sentinel reaches the others", || {
        let others = orderer.run(&format!("SENTINEL SENTINELS {NAME}")).items();
        others.iter().all(|other| other.field("flags") == Some(Value::bulk("sentinel")))
    });
    wait_until("the Sentinel is ready", || orderer.run(&format!("SENTINEL FAILOVER {NAME} COORDINATED")) == Value::ok());
    wait_until("the writer is disconnected", || {
        let reply = writer.try_send_raw(b"INCR written\r\n").and_then(|()| writer.try_message());
        reply.map(|reply| written = reply.integer()).is_err()
    });
    let new = watched.new_primary(old);
    for node in (0..watched.nodes.len()).filter(|node| *node != new) {
        wait_until("all follow the new primary", || follows(&watched.nodes[node], watched.nodes[new].port));
    }
    wait_until("the failover ends", || {
        let fields = master(&mut orderer);
        fields.field("port") == Some(Value::bulk(watched.nodes[new].port.to_string()))
    });
    assert_eq!(watched.nodes[new].client().run("INCR written").integer(), written + 1);
    new
}
