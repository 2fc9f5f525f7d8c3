//! One simulated server: a replicator and a small data set. Saving, loading and applying each have their own delays.

use super::super::applying::StreamPart;
use super::super::encoded::Encoded;
use super::super::endpoint::Endpoint;
use super::super::history::{Offset, Position, ReplId};
use super::super::link::{self, Link, LoadTo};
use super::super::primary::request::Contents;
use super::super::primary::{self, Primary, Target};
use super::super::replicator::{Mode, Output, Replicator};
use super::random::Random;
use kvmachine::Address;
use kvprotocol::{Args, Limits, Parsed, Parser};
use kvshard::Effects;
use std::collections::{BTreeMap, VecDeque};

/// Each key's value is a hash of the changes applied to it, so it reflects their order and number.
pub(crate) type Data = BTreeMap<u64, u64>;

/// Keys per database, and the number of databases. Keys are numbered consecutively across databases.
const KEYS: u64 = 3;
const DATABASES: u64 = 2;

/// One change: a key, and the number that is mixed into its value.
pub(crate) type Change = (u64, u64);

pub(crate) fn change(data: &mut Data, (key, by): Change) {
    let value = data.entry(key).or_default();
    *value = value.wrapping_mul(1_000_003).wrapping_add(by + 1);
}

pub(crate) struct Host {
    pub machine: Replicator,
    pub data: Data,
    /// Parts of the primary's stream that the shards have not run.
    parts: VecDeque<StreamPart>,
    client: StreamClient,
    /// The shards' current mode, and the pending mode with the time at which they switch to it.
    mode: Mode,
    ordered: Option<(i64, Mode)>,
    next_change: u64,
    /// Whether the node keeps an append-only file, and the time at which the last mark is synced.
    appends: bool,
    synced_at: i64,
    /// The running save for replicas, if any.
    pub saving: Option<Saving>,
    /// The last data set saved on disk for replicas.
    pub file: Vec<u8>,
    /// Data sets of primaries, the oldest first; the last one may still be coming.
    loads: VecDeque<Load>,
    /// The last REPLICAOF, until it is accepted; the inner `None`: NO ONE.
    replica_of: Option<Option<usize>>,
    pub slow_until: i64,
    /// The commands of the next part of the stream fail.
    pub skips_next: bool,
    /// The saved data set and its stream position, which a restart loads.
    disk: Option<(Data, Option<Position>)>,
}

/// The client that runs the primary's stream on the shards.
#[derive(Default)]
struct StreamClient {
    db: u64,
    /// The changes queued for EXEC; `None` outside MULTI.
    block: Option<Vec<Change>>,
    /// The database before MULTI. A real client queues SELECT, so DISCARD drops it too.
    db_before_block: u64,
}

pub(crate) struct Saving {
    pub target: Target,
    pub next_at: i64,
    /// The data set at the cut and how much of it was sent, once the cut is made.
    pub bytes: Option<(Vec<u8>, usize)>,
    pub fails: bool,
}

struct Load {
    bytes: Vec<u8>,
    to: LoadTo,
    /// When the load finishes; `None` until the transfer is complete or aborted.
    ends_at: Option<i64>,
    fails: bool,
}

impl Load {
    /// Whether clients are answered -LOADING.
    fn closes(&self) -> bool {
        self.to != LoadTo::Disk || self.ends_at.is_some()
    }
}

impl Host {
    pub(crate) fn new(now: i64, random: &mut Random) -> Host {
        let config = primary::Config {
            repl_diskless_sync: random.chance(50),
            repl_diskless_sync_delay_s: random.below(2) as u32,
            repl_backlog_size: if random.chance(40) { 16 << 10 } else { 256 << 10 },
            repl_backlog_ttl_s: 30,
            repl_timeout_s: 10,
            repl_ping_replica_period_s: 2,
            hard_bytes: 40 << 10,
            soft_bytes: 20 << 10,
            soft_s: 2,
            ..primary::Config::default()
        };
        let load_to = [LoadTo::Disk, LoadTo::Memory, LoadTo::Beside][random.below(3)];
        let mut ids = Random::new(random.next());
        let new_id = Box::new(move || {
            let mut bytes = [0; 20];
            bytes.chunks_mut(8).for_each(|part| part.copy_from_slice(&ids.next().to_le_bytes()[..part.len()]));
            ReplId::from_random(bytes)
        });
        let link = Link::new(link::Config { repl_timeout_s: 10, port: 7000, load_to, ..link::Config::default() });
        Host {
            machine: Replicator::new(Endpoint::new(Primary::new(config, new_id, now), link)),
            data: Data::new(),
            parts: VecDeque::new(),
            client: StreamClient::default(),
            mode: Mode { feeds: false, is_replica: false },
            ordered: None,
            next_change: random.next() >> 20,
            appends: random.chance(50),
            synced_at: 0,
            saving: None,
            file: Vec::new(),
            loads: VecDeque::new(),
            replica_of: None,
            slow_until: 0,
            skips_next: false,
            disk: None,
        }
    }

    pub(crate) fn endpoint(&self) -> &Endpoint {
        self.machine.endpoint()
    }

    fn is_loading(&self) -> bool {
        self.loads.iter().any(Load::closes)
    }

    /// Clients write, if the shards let them: one key, or two at once, which are on different shards.
    pub(crate) fn write(&mut self, now: i64, random: &mut Random, out: &mut Vec<Output>) {
        if self.mode.is_replica || self.is_loading() {
            return;
        }
        let key = random.below((KEYS * DATABASES) as usize) as u64;
        let keys = if random.chance(40) { vec![key, (key + 1) % (KEYS * DATABASES)] } else { vec![key] };
        let mut effects = Effects::default();
        effects.begin();
        let padding = "x".repeat(if random.chance(10) { 5000 } else { 3 });
        for key in &keys {
            self.next_change += 1;
            change(&mut self.data, (*key, self.next_change));
            let (db, key, by) = ((key / KEYS) as usize, (key % KEYS).to_string(), self.next_change.to_string());
            effects.push(db, None, [b"ADD", key.as_bytes(), by.as_bytes(), padding.as_bytes()].into_iter());
        }
        effects.end();
        if self.mode.feeds {
            self.machine.feed(Encoded::groups(&effects).expect("an effect"));
            self.machine.stream_on(now, out);
        }
    }

    /// Runs up to `count` parts of the stream on the shards.
    pub(crate) fn apply(&mut self, now: i64, count: usize, out: &mut Vec<Output>) {
        let mut applied = (0, Offset(0));
        for StreamPart { bytes, end, .. } in self.parts.drain(..count.min(self.parts.len())) {
            if std::mem::take(&mut self.skips_next) {
                self.client.run(&bytes, &mut Data::new());
                self.machine.skipped(now, 1, out);
            } else {
                self.client.run(&bytes, &mut self.data);
            }
            applied = (applied.0 + 1, end.offset);
        }
        if let (parts @ 1.., end) = applied {
            self.machine.applied(now, parts, end, out);
        }
    }

    /// The shards take the mode that was ordered, when it is time.
    pub(crate) fn switch(&mut self, now: i64, out: &mut Vec<Output>) {
        let is_loading = self.is_loading();
        if let Some((_, mode)) = self.ordered.take_if(|(at, _)| *at <= now && !is_loading) {
            self.mode = mode;
            self.machine.switched(now, mode, out);
        }
    }

    pub(crate) fn look_at_disk(&mut self, now: i64, out: &mut Vec<Output>) {
        let on_disk = self.machine.endpoint().link().applied();
        if self.appends && self.synced_at <= now {
            self.synced_at = now + 1000;
            self.machine.step_link(now, crate::link::Input::OnDisk(Some(on_disk)), out);
        }
    }

    /// Issues REPLICAOF. The command is refused while the node loads, and is retried until accepted.
    pub(crate) fn follow(&mut self, now: i64, primary: Option<usize>, out: &mut Vec<Output>) {
        self.replica_of = Some(primary);
        self.try_to_follow(now, out);
    }

    pub(crate) fn try_to_follow(&mut self, now: i64, out: &mut Vec<Output>) {
        let is_loading = self.is_loading();
        if let Some(primary) = self.replica_of.take_if(|_| !is_loading) {
            self.machine.replica_of(now, primary.map(address), out).expect("nobody fails over");
        }
    }

    /// Saves the data and its stream position for a restart.
    pub(crate) fn save(&mut self) {
        if self.loads.is_empty() {
            self.disk = Some((self.data.clone(), self.position()));
        }
    }

    /// Replaces the host with a new process, which may load the old one's save.
    pub(crate) fn restarted(&mut self, now: i64, follows: Option<usize>, random: &mut Random, out: &mut Vec<Output>) {
        let disk = self.disk.take().filter(|_| random.chance(75));
        *self = Host::new(now, random);
        let stored = disk.and_then(|(data, position)| {
            self.data = data;
            position
        });
        self.mode.is_replica = follows.is_some();
        match (follows, stored) {
            (Some(primary), stored) => self.machine.start_as_replica(now, address(primary), stored, out),
            (None, Some(stored)) => {
                self.mode.feeds = true;
                self.machine.restore_as_primary(now, stored, out);
            }
            (None, None) => {}
        }
    }

    // ---- carrying out outputs ----

    pub(crate) fn perform(&mut self, now: i64, output: Output, random: &mut Random) {
        match output {
            Output::Apply(part) => self.parts.push_back(part),
            Output::ForgetStream => {
                self.parts.clear();
                self.client = StreamClient::default();
            }
            Output::Switch(mode) => self.ordered = Some((now + random.below(100) as i64, mode)),
            Output::Link(output) => self.loading(now, output, random),
            Output::Replicas(_) | Output::PauseWrites(_) | Output::Follows(_) | Output::Changed(_) => {}
        }
    }

    pub(crate) fn begin_saving(&mut self, now: i64, target: Target, contents: Contents, random: &mut Random) {
        assert!(!contents.is_filtered() && self.saving.is_none(), "one at a time");
        self.saving = Some(Saving { target, next_at: now + random.below(300) as i64, bytes: None, fails: random.chance(5) });
    }

    /// The save's next step, if it is due.
    pub(crate) fn go_on_saving(&mut self, now: i64, random: &mut Random, out: &mut Vec<Output>) {
        let Some(saving) = &mut self.saving else { return };
        if saving.next_at > now {
            return;
        }
        saving.next_at = now + random.below(200) as i64;
        let input = match &mut saving.bytes {
            _ if saving.fails && random.chance(30) => {
                self.saving = None;
                primary::Input::SnapshotFailed
            }
            None if !self.loads.is_empty() || self.ordered.is_some() => return,
            None => {
                let db = self.machine.position().map_or(0, |position| position.db);
                saving.bytes = Some((encode(&self.data, db), 0));
                return self.machine.snapshot_begun(now, out);
            }
            Some((bytes, sent)) if saving.target == Target::Sockets && *sent < bytes.len() => {
                if !self.machine.endpoint().primary().wants_chunk() {
                    return;
                }
                let end = (*sent + 1 + random.below(60)).min(bytes.len());
                let piece = bytes[*sent..end].to_vec();
                *sent = end;
                primary::Input::SnapshotChunk(piece)
            }
            Some((bytes, _)) => {
                let file_bytes = bytes.len() as u64;
                self.file = std::mem::take(bytes);
                self.saving = None;
                primary::Input::SnapshotDone { file_bytes }
            }
        };
        self.machine.step_replicas(now, input, out);
    }

    pub(crate) fn give_up_saving(&mut self, now: i64, out: &mut Vec<Output>) {
        if self.saving.take().is_some() {
            self.machine.step_replicas(now, primary::Input::SnapshotFailed, out);
        }
    }

    /// Handles the link's outputs about data set transfers.
    fn loading(&mut self, now: i64, output: link::Output, random: &mut Random) {
        match output {
            link::Output::LoadBegins { to, .. } => {
                self.loads.push_back(Load { bytes: Vec::new(), to, ends_at: None, fails: random.chance(5) });
                if to == LoadTo::Memory {
                    self.data.clear();
                }
            }
            link::Output::LoadBytes(bytes) => self.loads.back_mut().expect("a load").bytes.extend(bytes),
            link::Output::LoadEnds => {
                self.loads.back_mut().expect("a load").ends_at = Some(now + random.below(1500) as i64);
            }
            link::Output::LoadAborted => match self.loads.back_mut() {
                Some(load) if load.closes() && load.ends_at.is_none() => {
                    (load.ends_at, load.fails) = (Some(now + random.below(100) as i64), true);
                }
                Some(load) if !load.closes() => drop(self.loads.pop_back()),
                // The load completes anyway, or has failed.
                _ => {}
            },
            _ => {}
        }
    }

    pub(crate) fn go_on_loading(&mut self, now: i64, out: &mut Vec<Output>) {
        let is_due = self.loads.front().is_some_and(|load| load.ends_at.is_some_and(|at| at <= now));
        let Some(load) = is_due.then(|| self.loads.pop_front()).flatten() else { return };
        let loaded = match load.fails {
            true => Err("as it happens".to_owned()),
            false => {
                let (data, db) = decode(&load.bytes).expect("what was sent is what has come");
                self.data = data;
                Ok(Some(db))
            }
        };
        self.machine.loaded(now, loaded, out);
    }

    /// The position as a start reads it from a file.
    fn position(&self) -> Option<Position> {
        self.machine.position().filter(|position| position.id != ReplId::NONE)
    }

    /// The history id and offset that the host's data corresponds to, if known.
    pub(crate) fn id_and_offset(&self) -> Option<(ReplId, Offset)> {
        let position = if self.loads.is_empty() { self.position() } else { None };
        position.map(|position| (position.id, position.offset))
    }
}

impl StreamClient {
    fn run(&mut self, bytes: &[u8], data: &mut Data) {
        let (mut parser, mut args, mut at) = (Parser::new(), Args::new(), 0);
        while let Parsed::Command { consumed } = parser.parse(&bytes[at..], &Limits::default(), &mut args) {
            let word = |index: usize| std::str::from_utf8(args.get(&bytes[at..], index)).expect("text");
            let number = |index: usize| word(index).parse::<u64>().expect("a number");
            match word(0) {
                "SELECT" => self.db = number(1),
                "MULTI" => (self.block, self.db_before_block) = (Some(Vec::new()), self.db),
                "EXEC" => self.block.take().expect("an open block").into_iter().for_each(|by| change(data, by)),
                "DISCARD" => self.db = self.block.take().map(|_| self.db_before_block).expect("an open block"),
                "ADD" => {
                    let by = (self.db * KEYS + number(1), number(2));
                    match &mut self.block {
                        Some(block) => block.push(by),
                        None => change(data, by),
                    }
                }
                other => panic!("{other} is nothing to be run"),
            }
            at += consumed;
        }
        assert_eq!(at, bytes.len(), "whole commands");
    }
}

pub(crate) fn address(host: usize) -> Address {
    Address { host: host.to_string(), port: 7000 }
}

/// Encodes a data set together with the database that the stream has selected at its position.
fn encode(data: &Data, db: u32) -> Vec<u8> {
    let entries = data.iter().map(|(key, value)| format!("{key}={value};"));
    format!("RDB{db}:{}.", entries.collect::<String>()).into_bytes()
}

fn decode(bytes: &[u8]) -> Option<(Data, u32)> {
    let text = std::str::from_utf8(bytes).ok()?.strip_prefix("RDB")?.strip_suffix('.')?;
    let (db, entries) = text.split_once(':')?;
    let entry = |entry: &str| entry.split_once('=').and_then(|(key, value)| Some((key.parse().ok()?, value.parse().ok()?)));
    Some((entries.split_terminator(';').map(entry).collect::<Option<Data>>()?, db.parse().ok()?))
}
