//! The nodes of a test of `replication-commit majority`, and a client that writes beside the test.
//!
//! Nodes close their clients' connections when roles change, so each question here has its own connection, and may get no reply.

use crate::harness::clusters::{gather, id, line_about, lone};
use crate::harness::following::{FOLLOWING, ONE, TWO, check_same};
use crate::harness::sentinels::{NAME, PASSWORD, Watched};
use crate::harness::{Client, Ends, PATIENCE, Program, Server, Value, encode, ok, wait_until, words};
use std::ops::{Index, IndexMut};
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::SeqCst};
use std::time::Duration;
use std::{fs, mem, thread};

pub(crate) const MAJORITY: &[&str] = &["--replication-commit", "majority"];
pub(crate) const ALWAYS: &[&str] = &["--appendonly", "yes", "--appendfsync", "always"];
pub(crate) const LEASES: &[&str] = &["--replication-reads", "lease"];
pub(crate) const STATE: &str = "kvcore_majority_state";
pub(crate) const VOTER: &str = "kvcore_majority_voter";
pub(crate) const ONLINE: &str = "kvcore_majority_online";
pub(crate) const SIZE: &str = "kvcore_majority_size";
pub(crate) const ALL: &[usize] = &[0, 1, 2];

/// Nodes by their numbers. A test that fails prints the replication state and the whole log of each.
#[derive(Default)]
pub(crate) struct Group {
    pub nodes: Vec<Server>,
}

impl Group {
    /// Three members, of which the first leads.
    pub(crate) fn start(options: &[&str]) -> Group {
        let group = Group::of(&[TWO, TWO, ONE], &[MAJORITY, options].concat());
        assert_eq!(group.whole(ALL), 0);
        group
    }

    /// A primary and its replicas, in the mode that `options` name.
    pub(crate) fn of(programs: &[Program], options: &[&str]) -> Group {
        let mut group = Group { nodes: vec![Server::following(programs[0], options)] };
        programs[1..].iter().for_each(|program| group.add(*program, 0, options));
        group
    }

    /// Starts a replica, which has the same `replicaof` at each start, and waits for its link.
    pub(crate) fn add(&mut self, program: Program, primary: usize, options: &[&str]) {
        let port = self[primary].port.to_string();
        self.nodes.push(Server::following(program, &[options, &["--replicaof", "127.0.0.1", &port]].concat()));
        shows(&self[self.nodes.len() - 1], "master_link_status", "up");
    }

    /// Starts a node for [`Group::form_cluster`].
    pub(crate) fn add_lone(&mut self, program: Program, options: &[&str]) {
        let node = lone(program, &[FOLLOWING, &["--cluster-allow-replica-migration", "no"], options].concat());
        // The first node has the lowest epoch, so the others' claims to slots win.
        ok(&mut node.client(), &format!("CLUSTER SET-CONFIG-EPOCH {}", self.nodes.len() + 1));
        self.nodes.push(node);
    }

    /// Each shard names its primary first. The shard of node 0 gets all slots but one for each other shard.
    pub(crate) fn form_cluster(&self, shards: &[&[usize]]) {
        for (slot, shard) in shards[1..].iter().enumerate() {
            ok(&mut self[shard[0]].client(), &format!("CLUSTER ADDSLOTS {slot}"));
        }
        gather(&self.nodes.iter().collect::<Vec<_>>());
        let pairs = || shards.iter().flat_map(|shard| shard[1..].iter().map(|replica| (&self[*replica], id(&self[shard[0]]))));
        for (replica, primary) in pairs() {
            ok(&mut replica.client(), &format!("CLUSTER REPLICATE {primary}"));
        }
        for (replica, primary) in pairs() {
            shows(replica, "master_link_status", "up");
            until("all know the replica", || self.nodes.iter().all(|node| line_about(node, &id(replica))[3] == primary));
        }
    }

    /// Starts three Sentinels with these further lines. The nodes stay in the group.
    pub(crate) fn watch(&mut self, lines: &str) -> Watched {
        let lines = format!("sentinel down-after-milliseconds {NAME} 1000\nsentinel failover-timeout {NAME} 3000\n{lines}");
        let mut watched = Watched::over(mem::take(&mut self.nodes), &[ONE; 3], 2, &lines);
        self.nodes = mem::take(&mut watched.nodes);
        watched
    }

    /// Waits until one of these nodes serves and the others follow, and returns its number.
    pub(crate) fn leader(&self, among: &[usize]) -> usize {
        let mut leader = None;
        until(&format!("one of {among:?} leads and the others follow"), || {
            leader = among.iter().copied().find(|node| field(&self[*node], STATE) == "leader");
            let follows = |node| field(node, STATE) == "follower" && field(node, "master_link_status") == "up";
            leader.is_some_and(|leader| among.iter().all(|node| *node == leader || follows(&self[*node])))
        });
        leader.expect("found above")
    }

    /// Waits until these nodes have all seats, and returns the leader's number.
    pub(crate) fn whole(&self, members: &[usize]) -> usize {
        let size = members.len().to_string();
        for node in members {
            shows(&self[*node], VOTER, "1");
            shows(&self[*node], SIZE, &size);
            shows(&self[*node], ONLINE, &size);
        }
        self.leader(members)
    }

    /// Checks that these nodes have the same data, and returns a client of their leader.
    #[track_caller]
    pub(crate) fn agreed(&self, among: &[usize]) -> Client {
        let leader = self.leader(among);
        let followers: Vec<&Server> = among.iter().filter(|node| **node != leader).map(|node| &self[*node]).collect();
        check_same(&self[leader], &followers);
        self[leader].client()
    }
}

impl Index<usize> for Group {
    type Output = Server;

    fn index(&self, node: usize) -> &Server {
        &self.nodes[node]
    }
}

impl IndexMut<usize> for Group {
    fn index_mut(&mut self, node: usize) -> &mut Server {
        &mut self.nodes[node]
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        for (number, node) in self.nodes.iter().enumerate().filter(|_| thread::panicking()) {
            let info = ask_within(node.port, "INFO replication", Duration::from_secs(1));
            let info = info.map_or_else(|| "no reply".to_owned(), |info| info.text());
            eprintln!("==== node {number}, port {}\n{info}\n{}", node.port, node.log());
        }
    }
}

/// As `wait_until`, but asks less often: these waits last seconds.
pub(crate) fn until(what: &str, mut condition: impl FnMut() -> bool) {
    wait_until(what, || {
        let holds = condition();
        if !holds {
            thread::sleep(Duration::from_millis(25));
        }
        holds
    });
}

/// The reply on a new connection, which logs in if it must. `None`: the connection has failed.
pub(crate) fn ask(port: u16, line: &str) -> Option<Value> {
    ask_within(port, line, PATIENCE)
}

fn ask_within(port: u16, line: &str, wait: Duration) -> Option<Value> {
    let mut client = Client::connect(port).ok()?;
    let reply = exchange(&mut client, line, wait)?;
    if !is_error(&reply, "NOAUTH") {
        return Some(reply);
    }
    exchange(&mut client, &format!("AUTH {PASSWORD}"), wait)?;
    exchange(&mut client, line, wait)
}

/// `None`: the connection has ended, or no reply has come within `wait`.
pub(crate) fn exchange(client: &mut Client, line: &str, wait: Duration) -> Option<Value> {
    client.try_send_raw(&encode(&words(line))).ok()?;
    client.message_or(wait).ok()
}

pub(crate) fn is_error(reply: &Value, words: &str) -> bool {
    reply.is_error() && reply.text().contains(words)
}

#[track_caller]
pub(crate) fn check_error(reply: Value, words: &str) {
    assert!(is_error(&reply, words), "expected an error with {words:?}: {reply}");
}

/// A field of INFO replication; empty if there is none, or no reply.
pub(crate) fn field(node: &Server, name: &str) -> String {
    let text = ask(node.port, "INFO replication").map(|info| info.text()).unwrap_or_default();
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).unwrap_or_default().to_owned()
}

pub(crate) fn shows(node: &Server, name: &str, value: &str) {
    until(&format!("port {} shows {name}:{value}", node.port), || field(node, name) == value);
}

/// Repeats a command until it is answered OK.
pub(crate) fn insist(port: u16, line: &str) {
    until(&format!("port {port} accepts {line}"), || ask(port, line) == Some(Value::ok()));
}

pub(crate) fn shut_down(node: &mut Server, line: &str) {
    assert_eq!(ask(node.port, line), None);
    assert_eq!(node.wait_for_exit(), Some(0));
}

/// Deletes the data and the vote of a node that has ended.
pub(crate) fn wipe(node: &Server) {
    let paths = ["appendonlydir", "dump.rdb", "majority.conf"].map(|name| node.dir.path().join(name));
    for path in paths.into_iter().filter(|path| path.exists()) {
        if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }.expect("deleted");
    }
}

/// A client that counts in the key `count`, and writes to several cores at once, until a write fails.
#[derive(Default)]
pub(crate) struct Writer {
    acknowledged: AtomicI64,
    has_failed: AtomicBool,
}

impl Writer {
    /// Writes to the node at `port` while `steps` run, and returns the last acknowledged count.
    pub(crate) fn beside(port: u16, steps: impl FnOnce(&Writer)) -> i64 {
        let writer = Writer::default();
        let ends = AtomicBool::new(false);
        thread::scope(|scope| {
            let _ends = Ends(&ends);
            scope.spawn(|| writer.run(port, &ends));
            writer.continues();
            steps(&writer);
        });
        writer.acknowledged.into_inner()
    }

    /// Waits for more acknowledged writes. Fails if the writer has met an error or lost its connection.
    pub(crate) fn continues(&self) {
        let goal = self.acknowledged.load(SeqCst) + 10;
        wait_until("writes are acknowledged", || {
            assert!(!self.has_failed.load(SeqCst), "a write has failed");
            self.acknowledged.load(SeqCst) >= goal
        });
    }

    fn run(&self, port: u16, ends: &AtomicBool) {
        let mut client = Client::connect(port).expect("the primary listens");
        let script = r#"EVAL "for _, key in ipairs(KEYS) do redis.call('INCR', key) end" 4 a b c d"#;
        for line in ["INCR count", script].into_iter().cycle().take_while(|_| !ends.load(SeqCst)) {
            match exchange(&mut client, line, PATIENCE) {
                Some(Value::Integer(count)) => self.acknowledged.store(count, SeqCst),
                Some(Value::Null) => thread::sleep(Duration::from_millis(3)),
                other => {
                    println!("the writer ends at {line}: {other:?}");
                    return self.has_failed.store(true, SeqCst);
                }
            }
        }
    }
}

/// Checks that a node has a [`Writer`]'s acknowledged writes, at most one more, and no part of a script.
#[track_caller]
pub(crate) fn check_written(client: &mut Client, acknowledged: i64) {
    let count = client.run("INCRBY count 0").integer();
    assert!((acknowledged..=acknowledged + 1).contains(&count), "{acknowledged} were acknowledged, and {count} are there");
    assert_eq!(client.run("MGET b c d").items(), vec![client.run("GET a"); 3]);
}
