//! Tests [`Peers`] in one thread, with a mock first core and mock connections.

use super::transport::Post;
use super::*;
use crate::commands;
use crate::exchange::durability::{Undurable, Until};
use crate::exchange::peers::{ReplicaConnection, SnapshotStep};
use crate::exchange::replication::Replication;
use crate::node::new_node;
use crate::observe::clock::SteadyMs;
use crate::persistence::disk::Disk;
use crossbeam_channel::Receiver;
use kvconfig::Config;
use kvconfig::Mode;
use kvconfig::structures::PrimaryAddress;
use kvconfig::values::Text;
use kvmachine::Address;
use kvreplication::encoded::Encoded;
use kvreplication::primary::request::{About, SyncRequest};
use std::os::fd::OwnedFd;

/// A mock transport that records its calls.
#[derive(Default)]
pub(super) struct Asked {
    connections: Vec<(ClientId, Address)>,
    pub posted: BTreeMap<ClientId, Vec<u8>>,
    shut_down: Vec<ClientId>,
}

impl Transport for Asked {
    fn connect(&mut self, connection: ClientId, to: &Address, _: crate::peers::transport::Purpose) {
        self.connections.push((connection, to.clone()));
    }

    fn adopt(&mut self, _: ClientId, _: OwnedFd, _: Option<Box<crate::tls::Session>>) -> std::io::Result<()> {
        Ok(())
    }

    fn post(&mut self, connection: ClientId, post: Post) {
        let Post::Bytes(bytes) = post else { panic!("no files and no ends here") };
        self.posted.entry(connection).or_default().extend_from_slice(&bytes);
    }

    fn shut_down(&mut self, connection: ClientId) {
        self.shut_down.push(connection);
    }
}

struct Script {
    peers: Peers<Asked>,
    node: Arc<Node>,
    /// Messages sent to the first core.
    inbox: Receiver<ToCore>,
}

impl Script {
    fn new() -> Script {
        let config = Config { repl_diskless_sync_delay: 0, ..Config::default() };
        let mut count = 0;
        let mut new_id = move || {
            count += 1;
            ReplId::from_random([count; 20])
        };
        let (replication, _) = Replication::new(new_id(), &config);
        let (to_coordinator, _) = crossbeam_channel::unbounded();
        let mode = Mode::Standalone;
        let registry = commands::registry(Mode::Standalone);
        let node = Arc::new(new_node(mode, config, None, 1, registry, to_coordinator, replication));
        let (to_core, inbox) = crossbeam_channel::unbounded();
        let to_cores = ToCores::new(vec![to_core], Arc::new(|_| {}));
        let mut peers = Peers::new(0, node.clone(), to_cores, new_id, Asked::default(), Box::new(Disk), None);
        peers.take(0, ToPeers::Started { stored: None });
        Script { peers, node, inbox }
    }

    fn take(&mut self, message: ToPeers) {
        self.peers.take(0, message);
        self.peers.stream_on();
    }

    /// Acts as the first core: performs the mode switch, if one is requested.
    fn switch(&mut self) {
        if let Some(mode) = self.node.replication.take_pending(false).mode {
            self.node.replication.set_mode(mode);
            self.take(ToPeers::Switched);
        }
    }

    fn attach(&mut self, client: u64, id: &str, offset: i64) {
        let socket = std::fs::File::open("/dev/null").expect("a descriptor").into();
        let client = PeerConnection {
            id: client,
            peer: "10.0.0.9:5000".to_owned(),
            local: String::new(),
            name: Vec::new(),
            user: crate::acl::User::unlimited().clone(),
            is_primary: false,
            created_ms: SteadyMs::default(),
        };
        let about = About { port: 7001, eof: true, psync2: true, ..About::default() };
        let request = SyncRequest::Psync { id: id.as_bytes().to_vec(), offset, failover: false };
        self.take(ToPeers::Adopt(Box::new(ReplicaConnection { tls: None, socket, client, about, request, input: Vec::new() })));
    }

    fn feed(&mut self, command: &str, until: Until) {
        let effects = crate::persistence::segment::testing::groups(&[&[(0, command)]]);
        let commands = Vec::from_iter(Encoded::groups(&effects));
        self.node.replication.queued_bytes.fetch_add(commands[0].bytes_len(), Ordering::Relaxed);
        self.take(ToPeers::Feed { written: Vec::new(), commands, ends: Vec::new(), until, awaited: None });
    }

    /// What was posted to a connection since the last call, without the lengths in front of words.
    fn posted(&mut self, connection: u64) -> String {
        let bytes = self.peers.transport.posted.remove(&ClientId(connection)).unwrap_or_default();
        let text = String::from_utf8(bytes).expect("text");
        let is_length = |line: &str| line.strip_prefix(['*', '$']).is_some_and(|digits| digits.parse::<u32>().is_ok());
        text.split("\r\n").filter(|line| !line.is_empty() && !is_length(line)).collect::<Vec<_>>().join(" ")
    }
}

#[test]
fn replicas_attach_are_fed_and_acknowledge() {
    let mut script = Script::new();
    script.attach(7, "?", -1);
    let pending = script.node.replication.take_pending(true);
    let mode = pending.mode.expect("the stream is wanted");
    let snapshot = pending.snapshot;
    assert!(mode.feeds && !mode.is_replica && snapshot.is_some());
    script.node.replication.set_mode(mode);
    script.take(ToPeers::Switched);
    script.feed("SET before 1", Until::default());
    let (position, cut) = crossbeam_channel::bounded(1);
    script.take(ToPeers::Cut { for_replicas: true, position });
    let cut = cut.recv().expect("a position");
    script.take(ToPeers::Snapshot(SnapshotStep::Bytes(b"REDIS".to_vec())));
    script.take(ToPeers::Snapshot(SnapshotStep::Whole));
    let posted = script.posted(7);
    assert!(posted.starts_with(&format!("+FULLRESYNC {} {} $EOF:", cut.id, cut.offset)), "{posted}");
    assert!(posted.contains("REDIS"));
    script.peers.received(0, ClientId(7), format!("REPLCONF ACK {}\r\n", cut.offset).as_bytes());

    let undurable = Undurable::default();
    script.feed("SET a 1", undurable.until());
    script.feed("SET b 2", Until::default());
    assert_eq!(script.posted(7), "", "the first change is not on disk");
    drop(undurable);
    script.take(ToPeers::Durable);
    assert_eq!(script.posted(7), "SELECT 0 SET a 1 SET b 2");
    let end = script.peers.machine.endpoint().offset();
    script.peers.received(0, ClientId(7), format!("REPLCONF ACK {end}\r\n").as_bytes());
    let facts = script.node.replication.facts();
    assert_eq!((facts.replicas[0].offset, facts.connections[0].id), (end, 7));

    script.attach(8, cut.id.as_str(), cut.offset.next_byte().cast_signed());
    assert_eq!(script.posted(8), format!("+CONTINUE {} SELECT 0 SET a 1 SET b 2", cut.id));
    script.take(ToPeers::Kill(vec![7]));
    assert_eq!(script.peers.transport.shut_down, [ClientId(7)]);
    script.peers.closed(0, ClientId(8), "Connection reset by peer");
    assert_eq!(script.node.replication.facts().replicas.len(), 0);
}

#[test]
fn a_follower_hands_the_stream_to_the_first_core() {
    let mut script = Script::new();
    let primary = Some(PrimaryAddress { host: "10.0.0.1".to_owned(), port: 6379 });
    script.peers.replica_of(primary, None);
    assert!(script.peers.transport.connections.is_empty(), "the shards do not know yet");
    script.switch();
    let (connection, address) = script.peers.transport.connections.pop().expect("a connection is wanted");
    assert_eq!((&*address.host, address.port), ("10.0.0.1", 6379));
    script.peers.connected(0, connection, Ok(Ends::default()));
    assert_eq!(script.posted(connection.0), "PING");
    script.peers.received(0, connection, b"+PONG\r\n+OK\r\n+OK\r\n+OK\r\n");
    assert!(script.posted(connection.0).contains("PSYNC"));
    let stream = "*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\n1\r\n";
    script.peers.received(0, connection, format!("+CONTINUE\r\n{stream}").as_bytes());
    let parts = script.inbox.try_iter().filter_map(|told| match told {
        ToCore::Apply { bytes, end, .. } => Some((bytes, end)),
        _ => None,
    });
    let end = stream.len() as u64;
    assert_eq!(parts.collect::<Vec<_>>(), [(stream.as_bytes().to_vec(), end)]);
    script.take(ToPeers::Applied { parts: 1, end });
    script.peers.tick(1000);
    assert_eq!(script.posted(connection.0), format!("REPLCONF ACK {end}"));
    script.peers.closed(1000, connection, "Connection reset by peer");
    assert_eq!(script.peers.transport.connections.len(), 1, "it connects again");
}

#[test]
fn a_cluster_gets_a_configuration_that_has_changed_during_the_start() {
    let folder = tempfile::tempdir().expect("a folder");
    let cluster_config_file = Text::new(folder.path().join("nodes.conf").into_os_string().into_encoded_bytes());
    let at_start = Config { cluster_enabled: true, cluster_config_file, ..Config::default() };
    let member = Member::configured(0, 1, &at_start, 1, None).expect("a new member");
    let changed = Config { cluster_announce_hostname: Text::new("changed.example"), ..at_start };
    let new_id = || ReplId::from_random([1; 20]);
    let (replication, messages) = Replication::new(new_id(), &changed);
    replication.configured(&changed);
    assert!(matches!(messages.try_recv(), Ok(ToPeers::Configured)), "a change is announced before the first tick");

    let (to_coordinator, _) = crossbeam_channel::unbounded();
    let node = new_node(Mode::Cluster, changed, None, 1, commands::registry(Mode::Cluster), to_coordinator, replication);
    let to_cores = ToCores::new(Vec::new(), Arc::new(|_| {}));
    let peers = Peers::new(0, Arc::new(node), to_cores, new_id, Asked::default(), Box::new(Disk), Some(member));
    let stored = peers.cluster.expect("the member").machine().stored();
    assert!(stored.contains("changed.example"), "{stored}");
}
