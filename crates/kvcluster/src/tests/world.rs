//! Clusters in one thread: their nodes, and a network with delays, partitions and failures, all from one seed.
//!
//! The state machine is the production code. Data is a model: see `data`.

use super::data::{Clients, Data};
use crate::packet::Head;
use crate::requests::{ClusterHandler, Known, Question, ranges_named};
use crate::slot_map::SlotMap;
use crate::{Cluster, Export, Output, Progress, config_file};
use kvconfig::Config;
use kvmachine::wire::Reply;
use kvmachine::{Action, Level};
use kvshard::Args;
use kvshard::command::ArgsBuf;
use kvshard::keyspace::ClientId;
use kvshard::keyspace::slot::SlotId;
use kvshard::random::Random;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(crate) const TIMEOUT_MS: i64 = 1000;
const TICK_MS: i64 = 100;
/// Retry interval for traffic blocked by a partition.
const RETRY_MS: i64 = 100;
pub(crate) const PORT: u16 = 7000;
const DELAY_MS: u64 = 5;

pub(crate) type Host = usize;

#[derive(Default)]
pub(crate) struct Member {
    /// `None`: the process does not run.
    pub machine: Option<Cluster>,
    /// The contents of nodes.conf: as last written, and as last fsynced.
    file: Option<String>,
    synced_file: Option<String>,
    /// Number of process starts; events meant for an earlier process are dropped.
    start: u64,
    /// The host that this node replicates from; `None`: it is a primary.
    pub follows: Option<Host>,
    pub is_paused: bool,
    /// The process is suspended.
    pub is_frozen: bool,
    pub data: Data,
    pub heard_ms: i64,
    pub has_skipped_writes: bool,
    /// It has replicated from the host that it follows.
    pub is_linked: bool,
}

/// Which of a node's files survive until its next start.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Files {
    All,
    /// The machine has failed: what was not synced is gone.
    Synced,
    None,
}

/// One end of a connection: the host, its start count, and the connection's id in that process.
type End = (Host, u64, ClientId);

enum Event {
    Tick(Host, u64),
    Replicate,
    /// To another node's bus, or to its port for clients.
    Connect(End, Host, u16),
    Deliver(End, Vec<u8>),
    Break(End),
    PausesWrites(Host, u64),
    /// The core delivers its next batch of exported keys.
    Exports(Host, u64),
}

pub(crate) struct World {
    pub now: i64,
    pub random: Random,
    events: BTreeMap<(i64, u64), Event>,
    count: u64,
    pub members: Vec<Member>,
    /// The other end of each connection.
    wires: BTreeMap<End, End>,
    /// The accepting ends of connections to client ports.
    of_clients: BTreeSet<End>,
    /// Per end, the arrival time of the latest bytes sent to it; keeps delivery in order.
    arrivals: BTreeMap<End, i64>,
    /// Connections accepted so far.
    accepted: u64,
    /// Pairs of hosts between which nothing comes through, in this direction.
    pub cut: BTreeSet<(Host, Host)>,
    /// Log lines: time, host and text.
    pub told: Vec<(i64, Host, String)>,
    /// The winner of each election, by epoch.
    winners: BTreeMap<u64, Host>,
    config: Arc<Config>,
    pub clients: Clients,
    pub bytes_sent: u64,
    /// Events handled so far.
    pub steps: u64,
    /// Do not report sent bytes to the nodes, so that their send buffers appear to grow.
    pub keeps_unsent: bool,
    /// Maximum network delay.
    pub delay_ms: u64,
    /// One in this many packets is lost, which breaks its connection; 0: no loss.
    pub loss: u64,
    /// Number of primaries that have lost their files.
    pub forgetful: usize,
}

impl World {
    pub(crate) fn new(seed: u64, hosts: usize) -> World {
        World::with_files(seed, TIMEOUT_MS, vec![None; hosts])
    }

    /// Starts one node per entry of `files`, each with that nodes.conf.
    fn with_files(seed: u64, timeout_ms: i64, files: Vec<Option<String>>) -> World {
        let config = Config {
            port: PORT,
            cluster_node_timeout: timeout_ms as u64,
            cluster_enabled: true,
            // If the primary never returns, even a long-disconnected replica must be able to take over.
            cluster_replica_validity_factor: 0,
            ..Config::default()
        };
        let hosts = files.len();
        let mut world = World {
            now: 1_000_000,
            random: Random::new(seed),
            events: BTreeMap::new(),
            count: 0,
            members: files.into_iter().map(|file| Member { file, ..Member::default() }).collect(),
            wires: BTreeMap::new(),
            of_clients: BTreeSet::new(),
            arrivals: BTreeMap::new(),
            accepted: 0,
            cut: BTreeSet::new(),
            told: Vec::new(),
            winners: BTreeMap::new(),
            config: Arc::new(config),
            clients: Clients::default(),
            bytes_sent: 0,
            steps: 0,
            keeps_unsent: false,
            delay_ms: DELAY_MS,
            loss: 0,
            forgetful: 0,
        };
        (0..hosts).for_each(|host| world.start(host, Files::All));
        world.after(TICK_MS, Event::Replicate);
        world
    }

    /// A cluster that all nodes know already: each primary has a replica.
    pub(crate) fn restarted(seed: u64, timeout_ms: i64, primaries: usize) -> World {
        let hosts = primaries * 2;
        let line = |host: usize, own: usize| {
            let id = format!("{host:040x}");
            let ip = ip(host);
            let epoch = host % primaries + 1;
            let myself = if host == own { "myself," } else { "" };
            let (first, last) = slots_of(host, primaries);
            match host < primaries {
                true => format!("{id} {ip}:{PORT} {myself}master - 0 0 {epoch} connected {first}-{last}\n"),
                false => format!("{id} {ip}:{PORT} {myself}slave {:040x} 0 0 {epoch} connected\n", host % primaries),
            }
        };
        let file = |own| (0..hosts).map(|host| line(host, own)).collect::<String>() + &format!("vars currentEpoch {primaries}");
        let mut world = World::with_files(seed, timeout_ms, (0..hosts).map(|own| Some(file(own))).collect());
        world.deal_slots(primaries);
        world.run_until(10_000, |world| world.disagreement().is_none());
        world
    }

    /// A cluster of so many primaries, each with so many replicas; it works when this returns.
    pub(crate) fn with_cluster(seed: u64, primaries: usize, replicas: usize) -> World {
        let hosts = primaries * (1 + replicas);
        let mut world = World::new(seed, hosts);
        for host in 0..hosts {
            world.ok(host, Cluster::set_epoch, &format!("set-config-epoch {}", host + 1));
            world.ok(host, Cluster::meet, &format!("meet {} {PORT}", ip(0)));
        }
        for primary in 0..primaries {
            let (first, last) = slots_of(primary, primaries);
            world.ok(primary, Cluster::add_ranges, &format!("addslotsrange {first} {last}"));
        }
        world.deal_slots(primaries);
        world.run_until(60_000, |world| {
            (0..hosts).all(|host| world.machine(host).view.topology.len() == hosts && world.settled(host))
        });
        for host in primaries..hosts {
            let id = world.id(host % primaries);
            world.ok(host, Cluster::replicate, &format!("replicate {id}"));
        }
        world.run_until(60_000, |world| {
            world.disagreement().is_none() && world.members[primaries..].iter().all(|replica| replica.is_linked)
        });
        world
    }

    fn settled(&self, host: Host) -> bool {
        self.machine(host).view.topology.iter().all(|(_, node)| !node.is_in_handshake())
    }

    // ---- processes ----

    pub(crate) fn start(&mut self, host: Host, files: Files) {
        let member = &mut self.members[host];
        match files {
            Files::All => {}
            Files::Synced => member.file.clone_from(&member.synced_file),
            Files::None => (member.file, member.data) = (None, Data::default()),
        }
        let stored = self.members[host].file.as_deref().map(|text| config_file::read(self.now, text).expect("its own file"));
        let mut machine = Cluster::new(self.now, self.random.next(), self.config.clone(), stored.flatten());
        let member = &mut self.members[host];
        let with_keys: Vec<SlotId> = member.data.values.keys().copied().map(SlotId).collect();
        machine.open(self.now, &with_keys);
        member.start += 1;
        member.is_linked = false;
        member.follows = machine.primary_address().and_then(|address| host_of(&address.host));
        member.is_paused = false;
        member.is_frozen = false;
        member.machine = Some(machine);
        member.heard_ms = self.now;
        let start = member.start;
        self.perform(host);
        self.after(0, Event::Tick(host, start));
    }

    pub(crate) fn stop(&mut self, host: Host) {
        self.members[host].machine = None;
        let ends = (host, 0, ClientId(0))..(host + 1, 0, ClientId(0));
        let gone: Vec<End> = self.wires.range(ends).map(|(end, _)| *end).collect();
        gone.into_iter().for_each(|end| self.break_wire(end));
    }

    /// Whether its process exists.
    pub(crate) fn is_up(&self, host: Host) -> bool {
        self.members[host].machine.is_some()
    }

    pub(crate) fn works(&self, host: Host) -> bool {
        self.is_up(host) && !self.members[host].is_frozen
    }

    pub(crate) fn machine(&self, host: Host) -> &Cluster {
        self.members[host].machine.as_ref().expect("it runs")
    }

    /// The header that a node's next packet would have.
    pub(crate) fn head(&self, host: Host) -> Head {
        let machine = self.machine(host);
        machine.bus.head(&machine.view)
    }

    pub(crate) fn map(&self, host: Host) -> SlotMap {
        let machine = self.machine(host);
        SlotMap::of(&machine.view, machine.imports.unconfirmed(), &machine.imports.arriving().collect(), machine.map_version)
    }

    pub(crate) fn id(&self, host: Host) -> String {
        self.machine(host).view.topology.own().id.to_string()
    }

    pub(crate) fn ask(&mut self, host: Host, request: ClusterHandler, words: &str) -> Result<String, String> {
        let words: Vec<&[u8]> = ["CLUSTER"].into_iter().chain(words.split(' ')).map(str::as_bytes).collect();
        let args = ArgsBuf::from_slices(&words);
        let mut out = Vec::new();
        let values = &self.members[host].data.values;
        let known = Known { keys: values.len(), count_in_slot: keys_in(args.args(), values), ..Known::default() };
        let question = Question { args: args.args(), known: &known };
        self.tell_progress(host);
        let machine = self.members[host].machine.as_mut().expect("it runs");
        let answer = machine.ask(self.now, request, &question, &mut kvshard::Reply::new(&mut out, false));
        self.perform(host);
        answer.map(|()| String::from_utf8_lossy(&out).into_owned()).map_err(|error| error.text().into_owned())
    }

    #[track_caller]
    pub(crate) fn ok(&mut self, host: Host, request: ClusterHandler, words: &str) {
        assert_eq!(self.ask(host, request, words), Ok("+OK\r\n".to_owned()), "{words}");
    }

    pub(crate) fn configure(&mut self, host: Host, change: impl FnOnce(&mut Config)) {
        let mut config = (*self.config).clone();
        change(&mut config);
        self.with(host, |machine, _| machine.configure(Arc::new(config)));
    }

    // ---- time ----

    fn after(&mut self, ms: i64, event: Event) {
        self.count += 1;
        self.events.insert((self.now + ms, self.count), event);
    }

    pub(crate) fn run(&mut self, ms: i64) {
        let end = self.now + ms;
        while let Some(entry) = self.events.first_entry().filter(|entry| entry.key().0 <= end) {
            let ((at, _), event) = entry.remove_entry();
            self.now = at;
            self.steps += 1;
            self.handle(event);
        }
        self.now = end;
    }

    /// Runs until `done` holds, for at most `ms`. Returns the elapsed time.
    #[track_caller]
    pub(crate) fn run_until(&mut self, ms: i64, done: impl Fn(&World) -> bool) -> i64 {
        self.run_in_steps_until(50, ms, done)
    }

    /// As [`World::run_until`], but stops in the very millisecond.
    #[track_caller]
    pub(crate) fn run_finely_until(&mut self, ms: i64, done: impl Fn(&World) -> bool) -> i64 {
        self.run_in_steps_until(1, ms, done)
    }

    #[track_caller]
    fn run_in_steps_until(&mut self, step_ms: i64, ms: i64, done: impl Fn(&World) -> bool) -> i64 {
        let began = self.now;
        while !done(self) {
            assert!(self.now - began < ms, "after {ms} ms: {:?}\n{}", self.disagreement(), self.story(60));
            self.run(step_ms);
        }
        self.now - began
    }

    /// The last lines of the logs; all of them with `KVCORE_AS_IS=1`.
    pub(crate) fn story(&self, lines: usize) -> String {
        let lines = if std::env::var_os("KVCORE_AS_IS").is_some() { usize::MAX } else { lines };
        let last = &self.told[self.told.len().saturating_sub(lines)..];
        last.iter().map(|(at, host, line)| format!("{at} node {host}: {line}\n")).collect()
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Tick(host, _) | Event::PausesWrites(host, _) | Event::Exports(host, _) if self.members[host].is_frozen => {
                self.after(RETRY_MS, event);
            }
            Event::Tick(host, start) if self.runs(host, start) => {
                self.tell_progress(host);
                self.with(host, |machine, now| machine.tick(now));
                let irregular = self.random.below(10) as i64;
                self.after(TICK_MS + irregular, Event::Tick(host, start));
            }
            Event::PausesWrites(host, start) if self.runs(host, start) => {
                self.tell_progress(host);
                self.with(host, |machine, now| machine.writes_are_paused(now));
            }
            Event::Exports(host, start) if self.runs(host, start) => {
                let exported = self.members[host].data.exported();
                self.with(host, |machine, now| machine.exported(now, exported));
            }
            Event::Tick(..) | Event::PausesWrites(..) | Event::Exports(..) => {}
            Event::Replicate => {
                self.write_and_replicate();
                self.after(TICK_MS / 2, Event::Replicate);
            }
            Event::Connect(end, to, port) => self.connect(end, to, port),
            Event::Deliver(end, bytes) => self.deliver(end, bytes),
            Event::Break(end) => self.break_wire(end),
        }
    }

    fn runs(&self, host: Host, start: u64) -> bool {
        self.is_up(host) && self.members[host].start == start
    }

    fn with(&mut self, host: Host, act: impl FnOnce(&mut Cluster, i64)) {
        act(self.members[host].machine.as_mut().expect("it runs"), self.now);
        self.perform(host);
    }

    fn tell_progress(&mut self, host: Host) {
        let now = self.now;
        let member = &mut self.members[host];
        let progress = Progress {
            offset: member.data.offset,
            silence_ms: now - member.heard_ms,
            has_skipped_writes: member.has_skipped_writes,
            is_linked: member.is_linked,
            ..Progress::default()
        };
        member.machine.iter_mut().for_each(|machine| machine.progressed(progress));
    }

    // ---- the network ----

    fn connect(&mut self, end: End, to: Host, port: u16) {
        let (from, start, connection) = end;
        if !self.runs(from, start) {
            return;
        }
        let is_cut = self.cut.contains(&(from, to)) || self.cut.contains(&(to, from));
        if is_cut || self.members[from].is_frozen || self.members[to].is_frozen {
            return self.after(RETRY_MS, Event::Connect(end, to, port));
        }
        if !self.is_up(to) {
            return self.with(from, |machine, now| machine.connected(now, connection, None));
        }
        self.accepted += 1;
        let other = (to, self.members[to].start, ClientId(self.accepted));
        self.wires.extend([(end, other), (other, end)]);
        if port == PORT {
            self.of_clients.insert(other);
        } else {
            self.with(to, |machine, now| machine.accepted(now, other.2, ip(from), ip(to)));
        }
        if self.wires.contains_key(&end) {
            self.with(from, |machine, now| machine.connected(now, connection, Some((ip(to), ip(from)))));
        }
    }

    fn deliver(&mut self, end: End, bytes: Vec<u8>) {
        let Some(other) = self.wires.get(&end).copied() else { return };
        if self.cut.contains(&(other.0, end.0)) || self.members[end.0].is_frozen {
            // Later bytes must not overtake these.
            let due = self.now + RETRY_MS;
            self.arrivals.insert(end, due.max(self.arrivals[&end]));
            return self.after(RETRY_MS, Event::Deliver(end, bytes));
        }
        if self.of_clients.contains(&end) {
            return self.serve(end, &bytes);
        }
        self.tell_progress(end.0);
        self.with(end.0, |machine, now| machine.received(now, end.2, &bytes));
    }

    /// Executes complete commands from a migration source: CLUSTER SYNCSLOTS, or SET for an imported key.
    fn serve(&mut self, end: End, mut bytes: &[u8]) {
        while let Ok((Reply::Array(words), length)) = Reply::read(bytes) {
            bytes = &bytes[length..];
            let words = words.iter().filter_map(|word| if let Reply::Bulk(word) = word { Some(*word) } else { None });
            let line = String::from_utf8_lossy(&words.collect::<Vec<_>>().join(&b' ')).into_owned();
            let answer = match (line.strip_prefix("CLUSTER "), line.strip_prefix("SET ").and_then(|set| set.split_once(' '))) {
                (Some(line), _) => self.ask(end.0, Cluster::sync_slots, line).unwrap_or_else(|error| format!("-{error}\r\n")),
                (None, Some((slot, value))) => {
                    self.members[end.0].data.set(slot.parse().expect("a slot"), value.parse().expect("a number"));
                    "+OK\r\n".to_owned()
                }
                (None, None) => panic!("node {} gets {line}", end.0),
            };
            self.post(end, answer.into_bytes());
        }
    }

    /// Both ends see that the connection has ended, and what was on its way is lost.
    fn break_wire(&mut self, end: End) {
        if let Some(other) = self.wires.get(&end).copied() {
            self.close(end);
            self.close(other);
        }
    }

    fn close(&mut self, end: End) {
        self.arrivals.remove(&end);
        if self.wires.remove(&end).is_some() && self.runs(end.0, end.1) {
            self.with(end.0, |machine, now| machine.closed(now, end.2));
        }
    }

    fn perform(&mut self, host: Host) {
        let start = self.members[host].start;
        let outputs = self.members[host].machine.as_mut().expect("it runs").take_outputs();
        for output in outputs {
            match output {
                Output::Save { syncs } => self.save(host, syncs),
                Output::Map(map) => self.members[host].data.map = Some(map),
                Output::Connection(Action::Connect { connection, to }) => {
                    let to = (host_of(&to.host).expect("one of the hosts"), to.port);
                    self.after(1, Event::Connect((host, start, connection), to.0, to.1));
                }
                Output::Connection(Action::Send { connection, bytes }) => self.post((host, start, connection), bytes),
                Output::Connection(Action::Close(connection)) => {
                    if let Some(other) = self.wires.remove(&(host, start, connection)) {
                        self.close(other);
                    }
                }
                Output::Follow(to) => {
                    self.members[host].follows = to.and_then(|to| host_of(&to.host));
                    self.members[host].is_linked = false;
                    self.members[host].heard_ms = self.now;
                }
                Output::PauseWrites(pauses) => {
                    self.members[host].is_paused = pauses;
                    if pauses {
                        self.after(3, Event::PausesWrites(host, start));
                    } else {
                        // Clients that were blocked by the pause write immediately.
                        self.write_somewhere(host);
                    }
                }
                Output::Log(level, line) => self.note(host, level, line),
                Output::Event(..) => {}
                Output::CheckRequester(request) => {
                    self.members[host].machine.as_mut().expect("it runs").answer_slot_request(self.now, *request, None);
                }
                Output::DropAllKeys => self.members[host].data.values.clear(),
                Output::DropKeys(slots) => self.members[host].data.drop_slots(&slots),
                Output::Export(_, order) => {
                    self.members[host].data.export(&order);
                    if !matches!(order, Export::End) {
                        self.after(2, Event::Exports(host, start));
                    }
                }
                Output::Publish { .. } | Output::CloseClient(_) => {}
            }
        }
    }

    fn save(&mut self, host: Host, syncs: bool) {
        let text = self.machine(host).stored();
        // Parsing is slow, so large clusters check only some of the saves.
        if self.members.len() < 20 || self.steps.is_multiple_of(16) {
            let read = config_file::read(self.now, &text).expect("a good file").expect("with nodes");
            read.topology.check_invariants();
        }
        let member = &mut self.members[host];
        if syncs {
            member.synced_file = Some(text.clone());
        }
        member.file = Some(text);
    }

    fn note(&mut self, host: Host, level: Level, line: String) {
        if line.starts_with("Failover election won") {
            let epoch = self.machine(host).view.topology.own().config_epoch;
            let other = self.winners.insert(epoch, host);
            assert_eq!(other, None, "two nodes have won epoch {epoch}:\n{}", self.story(50));
        }
        self.judge(host, &line);
        if level > Level::Verbose {
            self.told.push((self.now, host, line));
        }
    }

    fn post(&mut self, from: End, bytes: Vec<u8>) {
        let Some(to) = self.wires.get(&from).copied() else { return };
        self.bytes_sent += bytes.len() as u64;
        if self.loss > 0 && self.random.below(self.loss) == 0 {
            return self.after(0, Event::Break(from));
        }
        let delay = 1 + self.random.below(self.delay_ms) as i64;
        let due = (self.now + delay).max(self.arrivals.get(&to).copied().unwrap_or_default());
        self.arrivals.insert(to, due);
        self.after(due - self.now, Event::Deliver(to, bytes));
        if !self.keeps_unsent {
            self.members[from.0].machine.iter_mut().for_each(|machine| machine.sent(from.2, u64::MAX));
        }
    }

    /// Separates `hosts` from all other hosts, in both directions.
    pub(crate) fn cut_off(&mut self, hosts: &[Host]) {
        for other in (0..self.members.len()).filter(|other| !hosts.contains(other)) {
            self.cut.extend(hosts.iter().flat_map(|host| [(*host, other), (other, *host)]));
        }
    }

    /// Heals the network and resumes suspended processes.
    pub(crate) fn calm(&mut self) {
        self.cut.clear();
        self.delay_ms = DELAY_MS;
        self.loss = 0;
        self.members.iter_mut().for_each(|member| member.is_frozen = false);
    }

    /// Acts as an administrator: reintroduces with CLUSTER MEET every node that knows no other node.
    pub(crate) fn bring_back(&mut self) {
        let is_alone = |world: &World, host: Host| world.machine(host).view.topology.len() == 1;
        let known = (0..self.members.len()).find(|host| !is_alone(self, *host)).expect("some know each other");
        for host in 0..self.members.len() {
            if is_alone(self, host) {
                self.ok(host, Cluster::meet, &format!("meet {} {PORT}", ip(known)));
            }
        }
    }

    // ---- invariants ----

    /// CLUSTER MIGRATESLOTS for some of the slots that a node has.
    pub(crate) fn move_slots(&mut self, from: Host, to: Host) -> Result<String, String> {
        let (first, last) = self.machine(from).view.topology.own().slots.ranges().first().copied().unwrap_or_default();
        let last = last.min(first + 200);
        let to = self.id(to);
        self.ask(from, Cluster::migrate_slots, &format!("migrateslots slotsrange {first} {last} node {to}"))
    }

    /// CLUSTER MIGRATION IMPORT for the slots that `move_slots` would choose.
    pub(crate) fn import_slots(&mut self, to: Host, from: Host) -> Result<String, String> {
        let (first, last) = self.machine(from).view.topology.own().slots.ranges().first().copied().unwrap_or_default();
        self.ask(to, Cluster::migration, &format!("migration import {first} {}", last.min(first + 200)))
    }

    /// The id of the slot's owner according to node `seen_by`.
    pub(crate) fn owner(&self, seen_by: Host, slot: u16) -> Option<String> {
        let topology = &self.machine(seen_by).view.topology;
        topology.owner(SlotId(slot)).map(|owner| topology.get(owner).id.to_string())
    }

    /// Why the nodes that run do not agree, or do not work; `None`: all is well.
    pub(crate) fn disagreement(&self) -> Option<String> {
        let up: Vec<Host> = (0..self.members.len()).filter(|host| self.is_up(*host)).collect();
        let slots = |host: Host| {
            self.machine(host)
                .view
                .topology
                .iter()
                .filter(|(_, node)| !node.slots.is_empty())
                .map(|(_, node)| (node.id, &node.slots))
        };
        for host in &up {
            let machine = self.machine(*host);
            if !machine.view.is_up() {
                return Some(format!("the cluster is down for node {host}"));
            }
            if !slots(*host).eq(slots(up[0])) {
                return Some(format!("nodes {} and {host} disagree on slots", up[0]));
            }
            let own = machine.view.topology.own();
            let follows = own.primary.map(|primary| machine.view.topology.get(primary).id.to_string());
            let model = self.members[*host]
                .follows
                .and_then(|other| Some(self.members[other].machine.as_ref()?.view.topology.own().id.to_string()));
            if follows != model {
                return Some(format!("node {host} follows {follows:?}, its data {model:?}"));
            }
            if own.primary.is_some_and(|primary| machine.view.topology.get(primary).slots.is_empty()) {
                return Some(format!("node {host} follows a node without slots"));
            }
        }
        None
    }

    /// No two nodes may claim a slot with one epoch.
    pub(crate) fn check_claims(&self) {
        let mut claims: BTreeMap<u64, Vec<Host>> = BTreeMap::new();
        for host in (0..self.members.len()).filter(|host| self.is_up(*host)) {
            let own = self.machine(host).view.topology.own();
            let same = claims.entry(own.config_epoch).or_default();
            for other in same.iter().filter(|_| own.is_primary()) {
                let others = &self.machine(*other).view.topology.own().slots;
                let both = own.slots.iter().find(|slot| others.contains(*slot));
                let epoch = own.config_epoch;
                assert_eq!(both, None, "nodes {host} and {other} claim a slot with epoch {epoch}:\n{}", self.story(50));
            }
            same.extend(own.is_primary().then_some(host));
        }
    }
}

/// The slots of a primary, or of its replicas, in a new cluster.
pub(crate) fn slots_of(host: Host, primaries: usize) -> (usize, usize) {
    let primary = host % primaries;
    (primary * 16384 / primaries, (primary + 1) * 16384 / primaries - 1)
}

/// How many keys are in the slots of CLUSTER SYNCSLOTS.
fn keys_in(args: Args<'_>, values: &BTreeMap<u16, u64>) -> usize {
    let slots = if args.is(1, "syncslots") { ranges_named(args, 5).unwrap_or_default() } else { Vec::new() };
    slots.iter().filter(|slot| values.contains_key(&slot.0)).count()
}

fn ip(host: Host) -> String {
    format!("10.0.{}.{}", host / 256, host % 256)
}

fn host_of(ip: &str) -> Option<Host> {
    let mut parts = ip.split('.').skip(2).map(|part| part.parse::<usize>().ok());
    Some(parts.next()?? * 256 + parts.next()??)
}
