//! Several Sentinels, and the nodes that they watch, in one thread: connected by a network with delays, partitions and failures, all from one seed.
//!
//! The Sentinels are the production code. A node is a model with a role, a primary and an offset, which answers the Sentinels'
//! commands. Its lease polling and its confirmation after a restart are production code too.

use crate::confirmation::{Confirmation, Record, Role};
use crate::context::Outside;
use crate::lease::Holder;
use crate::{Answer, Output, Sentinel, SentinelHandler};
use kvconfig::load::Declaration;
use kvmachine::wire::Reply;
use kvmachine::{Action, Address, Level};
use kvshard::command::ArgsBuf;
use kvshard::keyspace::ClientId;
use kvshard::random::Random;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

pub(crate) const DOWN_AFTER_MS: i64 = 1000;
pub(crate) const FAILOVER_TIMEOUT_MS: i64 = 5000;
const TICK_MS: i64 = 100;
/// Interval between steps of the replication model.
const STREAM_MS: i64 = 100;
/// Retry interval for traffic blocked by a partition.
const RETRY_MS: i64 = 100;
/// Interval between a node's lease ticks.
const LEASE_MS: i64 = 100;

/// A host index: the Sentinels come first, then the nodes.
pub(crate) type Host = usize;

pub(crate) struct Node {
    pub is_up: bool,
    /// The host that this node replicates from; `None`: it is a primary.
    pub follows: Option<Host>,
    /// The value of `follows` in the node's configuration file, restored at startup.
    stored: Option<Host>,
    pub offset: u64,
    pub priority: i64,
    run_id: u64,
    is_link_up: bool,
    lost_ms: i64,
    /// The process is suspended, as after SIGSTOP.
    pub is_stopped: bool,
    holder: Holder,
    pub confirmation: Confirmation,
}

impl Node {
    /// The model does not count a primary's replicas, so only Sentinels confirm it.
    fn role(&self) -> Role {
        if self.follows.is_some() { Role::Replica } else { Role::Primary { replicas: 0 } }
    }
}

struct Watcher {
    /// `None`: the process does not run.
    machine: Option<Sentinel>,
    /// The lines of its configuration file.
    file: Vec<Declaration>,
    /// Number of process starts; events meant for an earlier process are dropped.
    start: u64,
    /// How far this Sentinel's clock is ahead of simulated time.
    skew_ms: i64,
}

/// A connection that a Sentinel has made, or a node to a Sentinel.
struct Wire {
    to: Host,
    is_established: bool,
    /// It has sent SUBSCRIBE.
    listens: bool,
    /// Bytes in flight: requests (`there`) and replies (`back`).
    there: Vec<u8>,
    back: Vec<u8>,
    /// An open MULTI.
    queued: Option<Vec<Vec<Vec<u8>>>>,
}

/// Identifies a connection: the initiating host, its start count (0 for a node), and the connection's id in that process.
type Key = (Host, u64, ClientId);

#[derive(Clone, Copy, Debug)]
enum Event {
    Tick(Host, u64),
    Stream,
    Lease,
    Connect(Key),
    There(Key),
    Back(Key),
}

pub(crate) struct World {
    pub now: i64,
    pub random: Random,
    events: BTreeMap<(i64, u64), Event>,
    count: u64,
    sentinels: Vec<Watcher>,
    pub nodes: Vec<Node>,
    wires: BTreeMap<Key, Wire>,
    /// Pairs of machines between which nothing comes through, in this direction.
    pub cut: BTreeSet<(Host, Host)>,
    /// The Sentinels' events: host, event name and text.
    pub told: Vec<(Host, &'static str, String)>,
    /// The highest config epoch of each Sentinel.
    config_epochs: Vec<u64>,
}

impl World {
    pub(crate) fn new(seed: u64, sentinels: usize, nodes: usize, quorum: usize) -> World {
        let node = |host: usize| Node {
            is_up: true,
            follows: (host > 0).then_some(sentinels),
            stored: (host > 0).then_some(sentinels),
            offset: 0,
            priority: 100,
            run_id: host as u64,
            is_link_up: host > 0,
            lost_ms: 0,
            is_stopped: false,
            holder: holder(host as u64),
            confirmation: Confirmation::new(0, Record::default()),
        };
        let mut world = World {
            now: 1_000_000,
            random: Random::new(seed),
            events: BTreeMap::new(),
            count: 0,
            sentinels: Vec::new(),
            nodes: (0..nodes).map(node).collect(),
            wires: BTreeMap::new(),
            cut: BTreeSet::new(),
            told: Vec::new(),
            config_epochs: vec![0; sentinels],
        };
        let lines = [
            format!("monitor m 10.0.0.{sentinels} 6379 {quorum}"),
            format!("down-after-milliseconds m {DOWN_AFTER_MS}"),
            format!("failover-timeout m {FAILOVER_TIMEOUT_MS}"),
        ];
        for host in 0..sentinels {
            let file = lines.iter().map(|line| Declaration::of(line)).collect();
            world.sentinels.push(Watcher { machine: None, file, start: 0, skew_ms: 0 });
            world.start_sentinel(host);
        }
        world.later(STREAM_MS, Event::Stream);
        world.later(LEASE_MS, Event::Lease);
        world
    }

    // ---- what happens to machines ----

    pub(crate) fn start_sentinel(&mut self, host: Host) {
        let seed = self.random.next();
        let outside = Outside { resolve: |_| None, is_executable: |_| true };
        let now = self.clock(host);
        let mut machine = Sentinel::new(now, seed, port(host, self.sentinels.len()), String::new(), outside);
        let watcher = &mut self.sentinels[host];
        machine.configure(&watcher.file).expect("a file that a Sentinel has written");
        machine.start(now, &format!("{host:040x}"));
        watcher.start += 1;
        watcher.machine = Some(machine);
        let start = watcher.start;
        self.later(TICK_MS, Event::Tick(host, start));
        self.perform(host);
    }

    pub(crate) fn stop_sentinel(&mut self, host: Host) {
        self.sentinels[host].machine = None;
        self.wires.retain(|(own, _, _), _| *own != host);
        self.drop_wires_to(host);
    }

    pub(crate) fn is_running(&self, host: Host) -> bool {
        self.sentinels[host].machine.is_some()
    }

    pub(crate) fn stop_node(&mut self, node: usize) {
        let host = self.sentinels.len() + node;
        self.nodes[node].is_up = false;
        self.wires.retain(|(own, _, _), _| *own != host);
        self.drop_wires_to(host);
    }

    /// Starts a stopped node with the role in its configuration file.
    pub(crate) fn start_node(&mut self, node: usize) {
        let run_id = self.random.next();
        let node = &mut self.nodes[node];
        if !node.is_up {
            (node.is_up, node.follows, node.run_id, node.is_link_up) = (true, node.stored, run_id, false);
            (node.is_stopped, node.holder) = (false, holder(run_id));
            node.confirmation = Confirmation::new(self.now, node.confirmation.record().clone());
        }
    }

    /// The processes at the other end see that their connections are closed.
    fn drop_wires_to(&mut self, host: Host) {
        let closed: Vec<Key> = self.wires.iter().filter(|(_, wire)| wire.to == host).map(|(key, _)| *key).collect();
        closed.into_iter().for_each(|key| self.close(key));
    }

    fn close(&mut self, key: Key) {
        self.wires.remove(&key);
        let (host, start, connection) = key;
        if let Some(node) = host.checked_sub(self.sentinels.len()) {
            return self.nodes[node].holder.closed(connection);
        }
        let now = self.clock(host);
        let watcher = &mut self.sentinels[host];
        if let Some(machine) = watcher.machine.as_mut().filter(|_| watcher.start == start) {
            machine.closed(now, connection);
            self.perform(host);
        }
    }

    // ---- time ----

    /// The time that a Sentinel's machine shows.
    fn clock(&self, host: Host) -> i64 {
        self.now + self.sentinels[host].skew_ms
    }

    /// A clock jumps.
    pub(crate) fn turn_clock(&mut self, host: Host, by_ms: i64) {
        self.sentinels[host].skew_ms += by_ms;
    }

    fn later(&mut self, delay_ms: i64, event: Event) {
        self.count += 1;
        self.events.insert((self.now + delay_ms, self.count), event);
    }

    fn soon(&mut self, event: Event) {
        let delay_ms = 1 + self.random.below(20) as i64;
        self.later(delay_ms, event);
    }

    pub(crate) fn run_for(&mut self, time_ms: i64) {
        let end = self.now + time_ms;
        while let Some(entry) = self.events.first_entry().filter(|entry| entry.key().0 <= end) {
            self.now = entry.key().0;
            let event = entry.remove();
            self.step(event);
        }
        self.now = end;
    }

    fn step(&mut self, event: Event) {
        match event {
            Event::Stream => {
                self.replicate();
                self.later(STREAM_MS, Event::Stream);
            }
            Event::Tick(host, start) => {
                if self.sentinels[host].start != start {
                    return;
                }
                let now = self.clock(host);
                let Some(machine) = &mut self.sentinels[host].machine else { return };
                machine.tick(now);
                let pause_ms = TICK_MS / 2 + self.random.below(TICK_MS as u64 / 2) as i64;
                self.later(pause_ms, event);
                self.perform(host);
            }
            Event::Lease => {
                (0..self.nodes.len()).for_each(|node| self.look_at_lease(node));
                self.later(LEASE_MS, Event::Lease);
            }
            Event::Connect(key) => self.connect(key, event),
            Event::There(key) => self.arrive(key, event),
            Event::Back(key) => self.return_to(key, event),
        }
    }

    /// A node asks its Sentinels, if it is a primary.
    fn look_at_lease(&mut self, node: usize) {
        let (now, count) = (self.now, &mut self.count);
        let Node { is_up: true, is_stopped: false, holder, follows, .. } = &mut self.nodes[node] else { return };
        holder.tick(now, follows.is_none(), b"", || {
            *count += 1;
            ClientId(*count)
        });
        self.ask_for_lease(node);
    }

    fn ask_for_lease(&mut self, node: usize) {
        let host = self.sentinels.len() + node;
        self.nodes[node].holder.take_actions().into_iter().for_each(|action| self.act(host, 0, action));
    }

    /// A dump of the node's lease state, for failure messages.
    pub(crate) fn lease_of(&self, node: usize) -> String {
        format!("node {node} at {}: {:#?}", self.now, self.nodes[node].holder)
    }

    /// The nodes that take writes at this moment, if all are fenced.
    pub(crate) fn writable(&self) -> Vec<usize> {
        let takes_writes = |node: &Node| {
            node.is_up && !node.is_stopped && node.follows.is_none() && node.holder.lease(self.now).until_ms >= self.now
        };
        (0..self.nodes.len()).filter(|node| takes_writes(&self.nodes[*node])).collect()
    }

    /// Advances the primaries' offsets, and copies them to the replicas that can reach their primary.
    fn replicate(&mut self) {
        let first = self.sentinels.len();
        for index in 0..self.nodes.len() {
            let Some(primary) = self.nodes[index].follows else {
                self.nodes[index].offset += 1;
                continue;
            };
            let (own, other) = (first + index, &self.nodes[primary - first]);
            let reaches = other.is_up && !self.cut.contains(&(own, primary)) && !self.cut.contains(&(primary, own));
            let (offset, now) = (other.offset, self.now);
            let node = &mut self.nodes[index];
            if node.is_link_up && !reaches {
                node.lost_ms = now;
            }
            node.is_link_up = reaches && node.is_up;
            if node.is_link_up {
                node.offset = offset;
            }
        }
    }

    // ---- connections ----

    fn is_up(&self, host: Host) -> bool {
        match host.checked_sub(self.sentinels.len()) {
            Some(node) => self.nodes[node].is_up,
            None => self.sentinels[host].machine.is_some(),
        }
    }

    fn connect(&mut self, key: Key, event: Event) {
        let Some(wire) = self.wires.get_mut(&key) else { return };
        let to = wire.to;
        if self.cut.contains(&(key.0, to)) || self.cut.contains(&(to, key.0)) {
            return self.later(RETRY_MS, event);
        }
        if !self.is_up(to) {
            return self.close(key);
        }
        self.wires.get_mut(&key).into_iter().for_each(|wire| wire.is_established = true);
        if let Some(node) = key.0.checked_sub(self.sentinels.len()) {
            self.nodes[node].holder.connected(self.now, key.2);
            return self.ask_for_lease(node);
        }
        let now = self.clock(key.0);
        let machine = self.sentinels[key.0].machine.as_mut().expect("its connections end with it");
        machine.connected(now, key.2, format!("10.0.0.{}", key.0));
        self.perform(key.0);
        self.soon(Event::There(key));
    }

    /// Bytes have come to the machine at the other end.
    fn arrive(&mut self, key: Key, event: Event) {
        let Some(wire) = self.wires.get_mut(&key).filter(|wire| wire.is_established) else { return };
        if self.cut.contains(&(key.0, wire.to)) || is_stopped(&self.nodes, self.sentinels.len(), wire.to) {
            return self.later(RETRY_MS, event);
        }
        let (to, bytes) = (wire.to, std::mem::take(&mut wire.there));
        let mut at = 0;
        while at < bytes.len() {
            let (command, len) = Reply::read(&bytes[at..]).expect("a whole command");
            at += len;
            let Reply::Array(fields) = command else { panic!("no command: {command:?}") };
            let command: Vec<Vec<u8>> =
                fields.iter().map(|field| if let Reply::Bulk(word) = field { word.to_vec() } else { panic!() }).collect();
            let reply = if to < self.sentinels.len() { self.ask_sentinel(to, &command) } else { self.ask_node(to, key, command) };
            let Some(wire) = self.wires.get_mut(&key) else { return };
            wire.back.extend(reply);
        }
        self.soon(Event::Back(key));
    }

    fn return_to(&mut self, key: Key, event: Event) {
        let Some(wire) = self.wires.get_mut(&key) else { return };
        if self.cut.contains(&(wire.to, key.0)) || is_stopped(&self.nodes, self.sentinels.len(), key.0) {
            return self.later(RETRY_MS, event);
        }
        let bytes = std::mem::take(&mut wire.back);
        if let Some(node) = key.0.checked_sub(self.sentinels.len()) {
            self.nodes[node].holder.received(self.now, key.2, &bytes);
            return self.ask_for_lease(node);
        }
        let now = self.clock(key.0);
        if let Some(machine) = self.sentinels[key.0].machine.as_mut().filter(|_| !bytes.is_empty()) {
            machine.received(now, key.2, &bytes);
            self.perform(key.0);
        }
    }

    /// Carries out what a machine has decided for a connection.
    fn act(&mut self, host: Host, start: u64, action: Action) {
        match action {
            Action::Connect { connection, to } => self.open((host, start, connection), &to.host),
            Action::Send { connection, bytes } => self.post((host, start, connection), &bytes),
            Action::Close(connection) => drop(self.wires.remove(&(host, start, connection))),
        }
    }

    fn open(&mut self, key: Key, to: &str) {
        let to = to.rsplit('.').next().and_then(|number| number.parse().ok()).expect("one of these machines");
        let (there, back) = (Vec::new(), Vec::new());
        self.wires.insert(key, Wire { to, is_established: false, listens: false, there, back, queued: None });
        self.soon(Event::Connect(key));
    }

    fn post(&mut self, key: Key, bytes: &[u8]) {
        if let Some(wire) = self.wires.get_mut(&key) {
            wire.there.extend_from_slice(bytes);
            self.soon(Event::There(key));
        }
    }

    /// Carries out what a Sentinel has decided.
    fn perform(&mut self, host: Host) {
        let start = self.sentinels[host].start;
        while let Some(machine) = &mut self.sentinels[host].machine {
            let outputs: VecDeque<Output> = machine.take_outputs().into();
            if outputs.is_empty() {
                break;
            }
            for output in outputs {
                match output {
                    Output::Connection(action) => self.act(host, start, action),
                    Output::Event { level, name, text } if level != Level::Debug => self.told.push((host, name, text)),
                    Output::Save => self.save(host),
                    _ => {}
                }
            }
        }
    }

    fn save(&mut self, host: Host) {
        let Some(machine) = &self.sentinels[host].machine else { return };
        let lines = machine.lines();
        let epoch =
            lines.iter().find(|line| line.option == "config-epoch").and_then(|line| line.value.split(' ').nth(1)?.parse().ok());
        let epoch = epoch.expect("a config epoch");
        assert!(epoch >= self.config_epochs[host], "the config epoch of Sentinel {host} went back");
        self.config_epochs[host] = epoch;
        self.sentinels[host].file =
            lines.iter().map(|line| Declaration::of(&format!("{} {}", line.option, line.value))).collect();
    }

    // ---- answers ----

    fn ask_sentinel(&mut self, host: Host, command: &[Vec<u8>]) -> Vec<u8> {
        let request: SentinelHandler = match (&command[0][..], command.get(1).map(Vec::as_slice)) {
            (b"PING", _) => return b"+PONG\r\n".to_vec(),
            (b"PUBLISH", _) => Sentinel::publish,
            (b"SENTINEL", Some(b"is-master-down-by-addr")) => Sentinel::is_primary_down,
            (b"SENTINEL", Some(b"MASTER")) => Sentinel::master,
            _ => return b"+OK\r\n".to_vec(),
        };
        let reply = self.request(host, request, &command.iter().map(Vec::as_slice).collect::<Vec<_>>());
        reply.expect("a good request")
    }

    /// Runs a client request on a Sentinel and returns the reply.
    pub(crate) fn request(&mut self, host: Host, request: SentinelHandler, words: &[&[u8]]) -> Result<Vec<u8>, String> {
        let (mut out, now) = (Vec::new(), self.clock(host));
        let machine = self.sentinels[host].machine.as_mut().expect("it runs");
        let args = ArgsBuf::from_slices(words);
        let answer = machine.request(now, request, args.args(), &mut kvshard::Reply::new(&mut out, false));
        self.perform(host);
        match answer {
            Ok(Answer::Whole) => Ok(out),
            Ok(Answer::OnceSaved) => Ok(b"+OK\r\n".to_vec()),
            Err(error) => Err(error.text().into_owned()),
        }
    }

    fn ask_node(&mut self, host: Host, key: Key, command: Vec<Vec<u8>>) -> Vec<u8> {
        let wire = self.wires.get_mut(&key).expect("the command has come by it");
        if let Some(queued) = wire.queued.as_mut().filter(|_| command[0] != b"EXEC") {
            queued.push(command);
            return b"+QUEUED\r\n".to_vec();
        }
        match &command[0][..] {
            b"PING" => b"+PONG\r\n".to_vec(),
            b"INFO" => self.info(host),
            b"MULTI" => {
                wire.queued = Some(Vec::new());
                b"+OK\r\n".to_vec()
            }
            b"EXEC" => {
                let queued = wire.queued.take().expect("MULTI came before");
                queued.iter().for_each(|command| self.change_role(host, command));
                format!("*{}\r\n{}", queued.len(), "+OK\r\n".repeat(queued.len())).into_bytes()
            }
            b"SUBSCRIBE" => {
                wire.listens = true;
                b"*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n".to_vec()
            }
            b"PUBLISH" => {
                let node = &mut self.nodes[host - self.sentinels.len()];
                let role = node.role();
                node.holder.hear(self.now, &command[2], &format!("10.0.0.{host}:6379"));
                node.confirmation.hear(self.now, role, &command[2], &[Address { host: format!("10.0.0.{host}"), port: 6379 }]);
                node.confirmation.step(self.now, role);
                let message = String::from_utf8_lossy(&command[2]).into_owned();
                let text = format!("*3\r\n$7\r\nmessage\r\n$1\r\nc\r\n${}\r\n{message}\r\n", message.len());
                let listeners: Vec<Key> =
                    self.wires.iter().filter(|(_, wire)| wire.to == host && wire.listens).map(|(key, _)| *key).collect();
                for key in listeners {
                    self.wires.get_mut(&key).into_iter().for_each(|wire| wire.back.extend_from_slice(text.as_bytes()));
                    self.soon(Event::Back(key));
                }
                b":1\r\n".to_vec()
            }
            _ => b"+OK\r\n".to_vec(),
        }
    }

    fn change_role(&mut self, host: Host, command: &[Vec<u8>]) {
        let node = &mut self.nodes[host - self.sentinels.len()];
        match &command[0][..] {
            b"SLAVEOF" if command[1] == b"NO" => node.follows = None,
            b"SLAVEOF" => {
                let host = String::from_utf8_lossy(&command[1]).into_owned();
                let primary = host.rsplit('.').next().and_then(|number| number.parse().ok());
                (node.follows, node.is_link_up, node.lost_ms) = (primary, false, self.now);
            }
            b"CONFIG" => node.stored = node.follows,
            _ => {}
        }
    }

    fn info(&self, host: Host) -> Vec<u8> {
        let first = self.sentinels.len();
        let node = &self.nodes[host - first];
        let mut text = format!("run_id:{:040x}\r\n", node.run_id);
        match node.follows {
            None => {
                text.push_str("role:master\r\n");
                let followers =
                    self.nodes.iter().enumerate().filter(|(_, other)| other.follows == Some(host) && other.is_link_up);
                for (number, (index, _)) in followers.enumerate() {
                    text.push_str(&format!("slave{number}:ip=10.0.0.{},port=6379,state=online\r\n", first + index));
                }
            }
            Some(primary) => {
                let (status, offset, priority) = (if node.is_link_up { "up" } else { "down" }, node.offset, node.priority);
                text.push_str(&format!(
                    "role:slave\r\nmaster_host:10.0.0.{primary}\r\nmaster_port:6379\r\nmaster_link_status:{status}\r\n"
                ));
                if !node.is_link_up {
                    text.push_str(&format!("master_link_down_since_seconds:{}\r\n", (self.now - node.lost_ms) / 1000));
                }
                text.push_str(&format!("slave_repl_offset:{offset}\r\nslave_priority:{priority}\r\n"));
            }
        }
        format!("${}\r\n{text}\r\n", text.len()).into_bytes()
    }

    /// Injects `text` into the reply stream of every connection.
    pub(crate) fn inject(&mut self, text: &str) {
        for key in self.wires.keys().copied().collect::<Vec<_>>() {
            self.wires.get_mut(&key).into_iter().for_each(|wire| wire.back.extend_from_slice(text.as_bytes()));
            self.soon(Event::Back(key));
        }
    }

    // ---- invariants ----

    /// The node that a Sentinel calls the primary.
    pub(crate) fn primary_of(&mut self, host: Host) -> usize {
        let reply = self
            .request(host, Sentinel::primary_address, &[b"SENTINEL", b"get-master-addr-by-name", b"m"])
            .expect("it is monitored");
        let (Reply::Array(fields), _) = Reply::read(&reply).expect("a whole reply") else { panic!("no address") };
        let Reply::Bulk(ip) = fields[0] else { panic!("no address") };
        let number: usize =
            String::from_utf8_lossy(ip).rsplit('.').next().and_then(|number| number.parse().ok()).expect("one of the nodes");
        number - self.sentinels.len()
    }

    /// Why the Sentinels and the nodes do not agree on one primary; `None`: they do.
    pub(crate) fn disagreement(&mut self) -> Option<String> {
        let first = self.sentinels.len();
        let primaries: BTreeSet<usize> = (0..first).map(|host| self.primary_of(host)).collect();
        if primaries.len() != 1 {
            return Some(format!("the Sentinels name {primaries:?}"));
        }
        let primary = *primaries.first()?;
        let follows: Vec<_> = self.nodes.iter().map(|node| node.follows.map(|host| host - first)).collect();
        let is_right = |(index, follows): (usize, &Option<usize>)| *follows == (index != primary).then_some(primary);
        (!follows.iter().enumerate().all(is_right)).then(|| format!("the primary is {primary}, and the nodes follow {follows:?}"))
    }

    pub(crate) fn names(&self, host: Host) -> Vec<&'static str> {
        self.told.iter().filter(|(own, _, _)| *own == host).map(|(_, name, _)| *name).collect()
    }
}

/// A lease holder with the run id that the node's INFO reports.
fn holder(run_id: u64) -> Holder {
    Holder::new(format!("{run_id:040x}"))
}

fn is_stopped(nodes: &[Node], first: Host, host: Host) -> bool {
    host.checked_sub(first).is_some_and(|node| nodes[node].is_stopped)
}

fn port(host: Host, sentinels: usize) -> u16 {
    if host < sentinels { 26379 } else { 6379 }
}
