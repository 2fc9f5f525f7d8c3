//! The reference for replies and the data set: a single shard that runs all commands serially, in the order in which the node
//! reports running them.
//!
//! The differential tests check that shard against redis-server. So any deviation caused by a core, a multi-shard operation, a
//! wait or a restart shows up as a different reply or data set.

mod blocked;
mod connections;
mod fragments;
mod removals;
mod tests;

use super::caches::{self, Caches, Read};
use super::channels::Channels;
use super::expected::Expected;
use super::history::{Effect, History, Values};
use super::memory::{self, Memory};
use super::order::Order;
use super::scripts::ScriptErrors;
use super::session::{Command, Does, Session as Known};
use super::state::State;
use super::workload::{self, KEYS, LIBRARIES, is_key};
use super::{extras, families, scan};
use crate::core::session::Session;
use crate::core::settings::shard_settings;
use crate::core::trace::{Event, ExpiredFields, ScriptId};
use crate::dispatch::keys;
use crate::observe::{clock, story};
use kvconfig::Config;
use kvshard::command::ArgsBuf;
use kvshard::exec::ShardCommand;
use kvshard::family::blocking_command;
use kvshard::keyspace::links::KnownLinks;
use kvshard::keyspace::waiters::Waiter;
use kvshard::keyspace::{ClientId, KeyHasher, Value};
use kvshard::settings::{Names, NotifyFlags, Removal};
use kvshard::{Args, Flags, Outcome, Request, Settings, Shard, ShardId, event};
use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};

/// For how many milliseconds a shard may keep using the time at which its core's turn began.
const LATE_MS: i64 = 1;

thread_local! {
    /// Fields that the oracle's own shard has just removed.
    static REMOVED_HERE: RefCell<Vec<ExpiredFields>> = const { RefCell::new(Vec::new()) };
}

pub(crate) struct Oracle {
    shard: Shard,
    /// For each client, the commands that have run and whose replies are not checked yet.
    ran: HashMap<ClientId, VecDeque<Ran>>,
    /// The effect group of each client's running transaction. A crash keeps all of a group or none of it.
    blocks: HashMap<ClientId, usize>,
    /// Like `blocks`, for transactions that have begun and are waiting for other cores.
    resting_blocks: HashMap<ClientId, usize>,
    /// Number of effect groups so far.
    groups: usize,
    /// The function libraries.
    libraries: State,
    pub history: History,
    /// Unlike `history`, these outlast restarts and failovers.
    pub values: Values,
    pub caches: Caches,
    pub channels: Channels,
    pub memory: Memory,
    script_errors: ScriptErrors,
    /// Number of commands and scripts that shards have run.
    pub commands: u64,
    /// Commands of all kinds whose replies clients have read and checked.
    pub answered: u64,
    pub faults: Vec<String>,
    /// Each core's work in progress, as of its last turn.
    pub under_way: BTreeMap<ShardId, Vec<&'static str>>,
    pub changes: Changes,
    /// Keys that a command found expired in the oracle's shard, with their databases. The node must report each removal too, when
    /// its shard gets to the key.
    expired: Vec<(usize, Box<[u8]>)>,
    /// Like `expired`, for hash fields.
    expired_fields: Vec<ExpiredFields>,
    /// The commands that are under way in fragments, by transaction and step.
    in_fragments: BTreeMap<(u64, u32), fragments::InFragments>,
    order: Order,
    pub waits: blocked::Waits,
    is_tiered: bool,
    pub precedence: super::precedence::Precedence,
    latest: HashMap<ClientId, connections::Latest>,
    /// The transaction of the command that has run last. It is also the group of its effects.
    transaction: usize,
    /// The client whose script's commands are being run.
    in_turn: Option<ScriptId>,
    /// The steps of unfinished scripts with their moments in `channels`, buffered until each script ends.
    of_scripts: Vec<(ScriptId, usize, ScriptStatement)>,
    /// The keyspace events that clients get.
    notifies: NotifyFlags,
    /// Whether the oracle has yet to learn which data set the node loaded at its start.
    learns: bool,
    /// Whether a client has told this node to reload its data set.
    reloads: bool,
    /// SHUTDOWN was sent to this node.
    pub is_ending: bool,
    /// Whether this node may close connections, e.g. after CLIENT KILL.
    pub may_close: bool,
    /// Whether this node was paused, by CLIENT PAUSE or a failover.
    pub has_paused: bool,
    /// This node was told to follow another one, or is about to be.
    may_follow: bool,
    /// The node must not write before this time, in milliseconds since 1970. `None`: a client has sent CLIENT UNPAUSE, so pauses
    /// are not checked.
    paused_until: Option<i64>,
}

/// Which of a node's settings clients have changed since its start.
#[derive(Clone, Copy, Default)]
pub(crate) struct Changes {
    /// The fsync policy was changed.
    pub syncs: bool,
    /// `appendonly` was changed.
    pub log: bool,
    /// Active expiry was switched off.
    pub expiry: bool,
    /// A limit that closes idle or large clients was changed.
    pub client_limits: bool,
}

#[derive(Default)]
struct Ran {
    args: ArgsBuf,
    /// `None`: the client is blocked. Empty: the reply is not known.
    reply: Option<Vec<u8>>,
    /// The index of the command's effect in the history, if it changed anything.
    effect: Option<usize>,
    /// See [`Oracle::transaction`]; 0: the command has used no key.
    transaction: usize,
    /// For DBSIZE, the number of unexpired keys in the database.
    living: usize,
    /// What a client with CLIENT TRACKING caches from the reply.
    reads: Vec<Read>,
    /// See [`Oracle::is_unsure`].
    is_unsure: bool,
    /// The command is a script that has run no write command.
    is_killable: bool,
    /// The database and protocol with which the node ran the command.
    db: usize,
    resp3: bool,
    /// The value of [`Oracle::commands`] when it ran.
    moment: u64,
    /// For a command in fragments: its transaction and step, and the moment for each key whose fragment has run.
    step: Option<(u64, u32)>,
    moments: Vec<(Vec<u8>, u64)>,
}

impl Ran {
    fn moment_on(&self, key: &[u8]) -> u64 {
        let of_fragment = || self.moments.iter().find(|(of, _)| of == key).map_or(u64::MAX, |(_, moment)| *moment);
        if self.step.is_some() { of_fragment() } else { self.moment }
    }
}

/// One step of a script.
enum ScriptStatement {
    Command { session: Session, command: &'static ShardCommand, args: ArgsBuf, now: i64 },
    Removed(Removal, usize, Box<[u8]>),
    FieldsRemoved(ExpiredFields),
}

impl Oracle {
    pub(crate) fn new(config: &Config) -> Oracle {
        let hasher = KeyHasher::new([1, 2, 3, 4], 1);
        let (settings, notifies) = settings(config);
        Oracle {
            shard: Shard::new(hasher, config.databases as usize, settings, 1),
            ran: HashMap::new(),
            blocks: HashMap::new(),
            resting_blocks: HashMap::new(),
            groups: 0,
            libraries: State::default(),
            history: History::default(),
            values: Values::default(),
            caches: Caches::default(),
            channels: Channels::default(),
            memory: Memory::default(),
            script_errors: ScriptErrors::default(),
            commands: 0,
            answered: 0,
            faults: Vec::new(),
            under_way: BTreeMap::new(),
            changes: Changes::default(),
            expired: Vec::new(),
            expired_fields: Vec::new(),
            in_fragments: BTreeMap::new(),
            order: Order::default(),
            waits: Default::default(),
            is_tiered: false,
            precedence: Default::default(),
            latest: HashMap::new(),
            transaction: 0,
            in_turn: None,
            of_scripts: Vec::new(),
            notifies,
            learns: false,
            reloads: false,
            is_ending: false,
            may_close: false,
            has_paused: false,
            may_follow: false,
            paused_until: Some(0),
        }
    }

    /// Switches to another node's configuration, after a failover.
    pub(crate) fn configure(&mut self, config: &Config) {
        (self.shard.settings, self.notifies) = settings(config);
    }

    /// Resets the state for a node that starts with the oracle's current data set.
    pub(crate) fn begin(&mut self) {
        // All earlier clients are disconnected, so drop their watches.
        self.shard.watch = Default::default();
        (self.changes, self.reloads, self.may_follow) = (Changes::default(), false, false);
        (self.is_ending, self.may_close, self.has_paused, self.paused_until) = (false, false, false, Some(0));
        (self.channels, self.caches, self.script_errors) = Default::default();
        self.script_errors.set_library(self.has_library(), 0);
        let _of_the_load = self.shard.take_events();
        self.expired.clear();
        self.expired_fields.clear();
        (self.in_fragments, self.order, self.precedence, self.latest) = Default::default();
        (self.in_turn, self.of_scripts) = (None, Vec::new());
        self.ran.clear();
        self.waits = Default::default();
        self.blocks.clear();
        self.resting_blocks.clear();
        let states = workload::all_keys().map(|(db, key)| self.state(db, key)).chain([self.libraries.clone()]).collect();
        self.history = History::new(states);
    }

    /// Makes the memory model use this configuration.
    pub(crate) fn goes_by(&mut self, config: &Config) {
        self.memory.settle(config);
        self.memory.look(&self.shard, self.channels.moment);
    }

    /// Records the side effects that a command may have once a client has sent it.
    pub(crate) fn is_sent(&mut self, command: &Command) {
        match command.does {
            Does::Kills => self.may_close = true,
            Does::Reloads => self.reloads = true,
            Does::ChangesSyncs => self.changes.syncs = true,
            Does::LimitsClients => self.changes.client_limits = true,
            Does::ChangesLog => self.changes.log = true,
            Does::ChangesExpiry => self.changes.expiry = true,
            Does::ChangesMemory => {
                self.memory.may_change(&command.words);
                self.memory.look(&self.shard, self.channels.moment);
            }
            Does::Pauses => self.has_paused = true,
            Does::Unpauses => self.paused_until = None,
            _ => {}
        }
    }

    /// Prepares for a failover, in which writes are paused and blocked clients are disconnected.
    pub(crate) fn roles_change(&mut self) {
        (self.has_paused, self.may_close, self.may_follow) = (true, true, true);
        self.channels.uncertain = &[b"del", b"hdel"];
    }

    /// Records that the node has acknowledged a pause that lasts until `until`.
    pub(crate) fn is_paused(&mut self, until: i64) {
        self.paused_until = self.paused_until.map(|before| before.max(until));
    }

    pub(crate) fn has_unfinished_script(&self) -> bool {
        !self.of_scripts.is_empty()
    }

    /// Whether an acknowledged pause currently forbids writes.
    fn is_still(&self) -> bool {
        self.paused_until.is_some_and(|until| clock::wall_ms() < until)
    }

    /// Checks that a shard uses the current time. Time is frozen for scripts, transactions, and a command on another thread.
    fn check_time(&mut self, event: &Event<'_>) {
        let is_in_block = matches!(event, Event::Command { session, .. } if self.in_turn.is_some() || self.blocks.contains_key(&session.client));
        let may_run_aside = matches!(event, Event::Command { command, args, .. } if keys::has_long_value(&command.spec, *args));
        if let Event::Command { now, .. } | Event::Served { now, .. } | Event::Watched { now, .. } | Event::Exec { now, .. } =
            *event
            && !(is_in_block || may_run_aside)
            && !(clock::wall_ms() - LATE_MS..=clock::wall_ms()).contains(&now)
        {
            self.faults.push(format!("a shard works {} ms after the time that it goes by", clock::wall_ms() - now));
        }
    }

    pub(crate) fn see(&mut self, event: Event<'_>) {
        self.check_time(&event);
        match event {
            Event::Command { session, command, args, now, .. } if self.in_turn.is_some() => {
                let script = self.in_turn.expect("just looked at");
                self.of_scripts.push((
                    script,
                    self.channels.moment,
                    ScriptStatement::Command { session, command, args: args.to_buf(), now },
                ));
            }
            Event::Command { args, .. } if scan::is_call(args) => {}
            Event::Command { session, command, args, now, again } => {
                self.run(Request { may_block: true, ..session.request(command, args, now) }, again);
            }
            Event::Split { txn_id, first_step, session, commands, hasher } => {
                self.split((txn_id, first_step), session, commands, hasher)
            }
            Event::Fragment { txn_id, step, shard, now } => self.run_fragment((txn_id, step), shard, now),
            Event::SplitEnds { txn_id, is_void } => self.end_split(txn_id, is_void),
            Event::Script { script, session, args } => self.script_has_ended(script, session, args),
            Event::Busy { core, is_busy } => self.script_errors.set_busy(core, is_busy, self.channels.moment),
            Event::Kill => self.script_errors.kill(self.channels.moment),
            Event::Libraries { session, args } => self.change_libraries(session, args),
            Event::Discarded { client, args } => return self.discard(client, args),
            Event::Blocked(waiter) => return self.note_blocked(waiter),
            Event::Served { waiter, keys, now } => self.serve(waiter, keys, now),
            Event::Watched { client, db, key, now } => {
                story::note(|| format!("client {} watches {} in database {db}", client.0, String::from_utf8_lossy(key)));
                self.shard.watch_key(client, db, key, now);
            }
            Event::Unwatched { client } => {
                if client != Session::NOBODY.client {
                    story::note(|| format!("client {} watches nothing more", client.0));
                }
                self.shard.watch.unwatch(client);
            }
            Event::Exec { client, broken, now } => {
                let changed = self.shard.watch_is_broken(client, now);
                story::note(|| format!("client {} begins a transaction; what it watches has changed: {broken}", client.0));
                // No key counts as expired while a node loads, and a load changes all keys.
                let is_touched = self.shard.watch_holds_until(client) == i64::MIN;
                // A new primary also changes keys by removing expired ones.
                let is_wrong =
                    if self.reloads { is_touched && !broken } else { changed != broken && !(broken && self.may_follow) };
                if is_wrong {
                    self.faults
                        .push(format!("client {}: a watched key has changed: {changed}; the node says {broken}", client.0));
                }
                self.shard.watch.unwatch(client);
            }
            Event::Block { client, ends: false } => {
                self.groups += 1;
                self.blocks.insert(client, self.groups);
            }
            Event::Block { client, ends: true } => _ = self.blocks.remove(&client),
            Event::BlockTurn { client, rests: true } => return self.resting_blocks.extend(self.blocks.remove_entry(&client)),
            Event::BlockTurn { client, rests: false } => return self.blocks.extend(self.resting_blocks.remove_entry(&client)),
            Event::Removed { why, db, key } => match self.in_turn {
                Some(script) => {
                    self.of_scripts.push((script, self.channels.moment, ScriptStatement::Removed(why, db, key.into())))
                }
                None => self.is_removed(why, db, key),
            },
            Event::FieldsRemoved(fields) => match self.in_turn {
                Some(script) => self.of_scripts.push((script, self.channels.moment, ScriptStatement::FieldsRemoved(fields))),
                None => self.fields_are_removed(fields),
            },
            Event::ScriptTurn { script, rests } => self.in_turn = (!rests).then_some(script),
            Event::ScriptBreaksOff { script, undone: true } => self.of_scripts.retain(|(of, ..)| *of != script),
            Event::ScriptBreaksOff { script, undone: false } => _ = self.take_over_script(script),
            Event::StreamIsRead(is_read) => return self.precedence.is_stream_unread = !is_read,
            Event::Streamed(commands) => {
                let [_, bytes] = commands.clone().into_stream(&mut None);
                for command in workload::replies(&bytes.into_vec()) {
                    self.precedence.streamed(command);
                }
                return;
            }
            Event::Granted { core, ticket, entries } => self.memory.lent(core, ticket, entries),
            Event::Turn { core, under_way, shard } => {
                self.is_tiered |= shard.is_some_and(|shard| shard.settings.is_tiered);
                // The first turn since the clients have come to rest.
                if self.under_way.insert(core, under_way).is_none() {
                    shard.iter().flat_map(|shard| shard.dbs()).for_each(|db| db.check_invariants());
                }
                return;
            }
        }
        self.shard.trash.free_some(usize::MAX);
        if !self.learns {
            self.memory.look(&self.shard, self.channels.moment);
        }
    }

    /// Applies FUNCTION LOAD REPLACE of the only library, or FUNCTION FLUSH.
    fn change_libraries(&mut self, Session { client, db, resp3, .. }: Session, args: Args<'_>) {
        story::note(|| format!("client {}: {}", client.0, shown(args)));
        if self.is_still() {
            self.faults.push(format!("client {} changes the libraries during a pause", client.0));
        }
        self.libraries = State::of_libraries(args.get(3));
        self.script_errors.set_library(self.has_library(), self.channels.moment);
        let keys = u64::from(*self.history.latest(LIBRARIES) != self.libraries) << LIBRARIES;
        self.begin_transaction(client);
        let effect = Some(self.record(keys, false, args, vec![(LIBRARIES, self.libraries.clone())]));
        let ran = Ran {
            args: args.to_buf(),
            reply: Some(Vec::new()),
            effect,
            transaction: self.transaction,
            db: db as usize,
            resp3,
            ..Ran::default()
        };
        self.ran.entry(client).or_default().push_back(ran);
    }

    fn has_library(&self) -> bool {
        self.libraries != State::default()
    }

    /// Checks that an error reply has had a cause since its command `words` was sent, at the moment `sent`.
    pub(crate) fn check_error(&self, words: &[Vec<u8>], sent: usize, reply: &[u8]) -> Result<(), String> {
        // A replica gets its libraries from the stream, which the oracle does not see.
        if self.may_follow { Ok(()) } else { self.script_errors.check(words, sent, reply) }
    }

    fn serve(&mut self, waiter: &Waiter, keys: &[Box<[u8]>], now: i64) {
        let waits = self.ran.get(&waiter.client).and_then(|ran| ran.iter().rposition(|ran| ran.reply.is_none()));
        let Some(waits) = waits else {
            return self.faults.push(format!("client {} is served, and does not wait", waiter.client.0));
        };
        let session = Session { client: waiter.client, db: waiter.db as u32, ..Session::NOBODY };
        let mut reply = Vec::new();
        // As in Redis, not all that a served client takes is counted as a change.
        let outcome = Outcome { dirty: 1, ..self.shard.serve(waiter, keys, now, &mut reply) };
        let effect = self.has_run(session.request(blocking_command(waiter.spec), waiter.args.args(), now), &outcome, &reply);
        let ran = &mut self.ran.get_mut(&waiter.client).expect("found above")[waits];
        (ran.reply, ran.effect, ran.transaction) = (Some(reply), effect, self.transaction);
    }

    /// Marks the node's data set as unknown until [`Self::take_over`]. The node evicts nothing meanwhile.
    pub(crate) fn forget(&mut self) {
        self.learns = true;
        memory::set_unlimited();
    }

    fn publish(&mut self, mut events: Vec<event::Event>) {
        events.retain(|event| self.notifies.any(event.class));
        self.channels.happened(events, self.notifies);
    }

    fn living(&self, db: usize, now: i64, is_meant: impl Fn(&[u8]) -> bool) -> usize {
        let mut count = 0;
        self.shard.dbs()[db].for_each(|key, value, expiry| {
            // A hash or set whose fields or members have all expired counts as gone.
            let is_emptied = value.timed().is_some_and(|timed| timed.overdue(now) == value.weight());
            count += usize::from(is_meant(key) && !is_emptied && expiry.is_none_or(|expiry| expiry >= now));
        });
        count
    }

    fn run(&mut self, request: Request<'_>, again: bool) {
        let Request { client, db, resp3, .. } = request;
        let mut args = request.args.to_buf();
        let writes = request.command.spec.flags.has(Flags::WRITE);
        if writes && self.is_still() {
            self.faults.push(format!("client {} writes during a pause: {}", client.0, shown(args.args())));
        }
        let living = if &request.args[0] == b"DBSIZE" { self.living(request.db, request.now, |_| true) } else { 0 };
        let is_unsure = self.is_unsure(request.command, db, request.args);
        let reads = caches::reads(&request, &self.shard, &self.history);
        let (reply, waits, effect) = self.execute(request);
        self.commands += 1;
        let ran = self.ran.entry(client).or_default();
        if again && let Some(waits) = ran.iter().rposition(|ran| ran.reply.is_none()) {
            // Keep the arguments as the client sent them: a retry has ids in place of `$`.
            args = ran.remove(waits).expect("just found").args;
        }
        let (reply, moment) = ((!waits).then_some(reply), self.commands);
        ran.push_back(Ran {
            args,
            reply,
            effect,
            living,
            reads,
            is_unsure,
            db,
            resp3,
            moment,
            transaction: self.transaction,
            ..Ran::default()
        });
    }

    /// Whether a command reads a hash or set with expired fields while the node may be a replica. Its primary removes the fields, and
    /// the key with the last of them, but the oracle does not see what a node applies from the replication stream. A command that
    /// names no key, such as KEYS, reads all of them.
    fn is_unsure(&self, command: &ShardCommand, db: usize, args: Args<'_>) -> bool {
        let value = |key| self.shard.dbs()[db].value(&self.shard.hasher.key(key));
        let is_overdue = |key| value(key).and_then(Value::timed).is_some_and(|timed| timed.is_overdue(clock::wall_ms()));
        let is_read = |key: &&[u8]| args.iter().any(|arg| arg == *key) || !args.iter().any(is_key);
        self.may_follow
            && !command.spec.flags.has(Flags::WRITE)
            && KEYS.into_iter().map(str::as_bytes).filter(is_read).any(is_overdue)
    }

    /// Applies a script's buffered steps as one group, which survives a crash entirely or not at all. Returns its commands'
    /// replies, and the index of its last effect in the history.
    fn take_over_script(&mut self, script @ (client, _): ScriptId) -> (Vec<Vec<u8>>, Option<usize>) {
        let is_alone = !self.blocks.contains_key(&client);
        if is_alone {
            self.groups += 1;
            self.blocks.insert(client, self.groups);
        }
        let (mut replies, mut last) = (Vec::new(), None);
        let steps: Vec<_> = self.of_scripts.extract_if(.., |(of, ..)| *of == script).collect();
        for (_, moment, step) in steps {
            let first_event = self.channels.events.len();
            match step {
                ScriptStatement::Removed(why, db, key) => self.is_removed(why, db, &key),
                ScriptStatement::FieldsRemoved(fields) => self.fields_are_removed(fields),
                ScriptStatement::Command { session, command, args, now } => {
                    let (reply, _, effect) = self.execute(session.request(command, args.args(), now));
                    replies.push(reply);
                    last = effect.or(last);
                }
            }
            self.channels.backdate(first_event, moment);
        }
        if is_alone {
            self.blocks.remove(&client);
        }
        (replies, last)
    }

    /// Checks that a finished script ran the commands it was given, applies them, and records its expected reply.
    fn script_has_ended(&mut self, script: ScriptId, session: Session, args: Args<'_>) {
        let (client, wanted) = (session.client, workload::commands_of_script(args));
        let steps = self.of_scripts.iter().filter(|(of, ..)| *of == script);
        let ran = steps
            .filter_map(|(.., step)| if let ScriptStatement::Command { args, .. } = step { Some(args.args()) } else { None });
        let ran: Vec<Vec<&[u8]>> = ran.map(|args| args.iter().collect()).collect();
        let is_killable = ran.iter().all(|args| !command_of(args[0]).spec.flags.has(Flags::WRITE));
        // A node that has just become a replica refuses writes of a script that has begun.
        let (is_whole, mut left) = (ran == wanted, wanted.iter());
        if !ran.iter().all(|args| left.any(|other| other == args)) {
            self.faults.push(format!("client {} has had other commands run than those of {}", client.0, shown(args)));
        }
        if &args[0] == b"FCALL" && !self.has_library() && !self.may_follow {
            self.faults.push(format!("client {} has run a function that does not exist", client.0));
        }
        let is_unsure = self.of_scripts.iter().any(|(of, _, step)| {
            matches!(step, ScriptStatement::Command { session, command, args, .. } if *of == script && self.is_unsure(command, session.db as usize, args.args()))
        });
        let (replies, effect) = self.take_over_script(script);
        let has_used_no_key = replies.is_empty();
        let head = format!("*{}\r\n", replies.len()).into_bytes();
        let replies = replies.iter().flat_map(|reply| workload::as_of_script(reply, session.resp3));
        let reply = if is_whole { head.into_iter().chain(replies).collect() } else { Vec::new() };
        let (reply, args) = (Some(reply), args.to_buf());
        self.commands += 1;
        let (db, resp3) = (session.db as usize, session.resp3);
        self.ran.entry(client).or_default().push_back(Ran {
            args,
            reply,
            effect,
            is_unsure,
            is_killable,
            db,
            resp3,
            moment: self.commands,
            transaction: if has_used_no_key { 0 } else { self.transaction },
            ..Ran::default()
        });
    }

    /// Runs a command. Returns its reply, whether it blocks, and the index of its effect in the history.
    fn execute(&mut self, request: Request<'_>) -> (Vec<u8>, bool, Option<usize>) {
        let mut reply = Vec::new();
        self.check_not_overtaking(&request);
        let outcome = self.shard.execute(Request { known_links: KnownLinks::All, ..request }, &mut reply);
        self.note_access(request.client, request.args, request.args.iter().skip(1));
        let effect = self.has_run(request, &outcome, &reply);
        (reply, outcome.wait.is_some(), effect)
    }

    /// Notes what a command has done. Returns its place in the history, if it has changed anything.
    fn has_run(&mut self, request: Request<'_>, outcome: &Outcome, reply: &[u8]) -> Option<usize> {
        let Request { client, command, args, db, .. } = request;
        self.begin_transaction(client);
        self.note_freed(&request);
        let mut uses = Vec::new();
        // A client that has waited for several keys is served from one.
        if kvshard::command::key_uses(&command.spec, args, &mut uses).is_ok()
            && (uses.len() == 1 || !command.spec.flags.has(kvshard::Flags::BLOCKING))
        {
            for used in uses {
                self.precedence.access(self.transaction, args.at(used.index));
            }
        }
        let expired_fields = REMOVED_HERE.take();
        let changes = outcome.dirty > 0 || outcome.flushed == kvshard::exec::Flushed::All || !expired_fields.is_empty();
        self.expired_fields.extend(expired_fields);
        let events = self.shard.take_events();
        for event in events.iter().filter(|event| event.class == NotifyFlags::EXPIRED) {
            story::note(|| format!("{} in database {} has expired", String::from_utf8_lossy(&event.key), event.db));
            self.expired.push((event.db, event.key.clone()));
            self.note_removal(event.db, &event.key, State::default());
        }
        self.publish(events);
        // The data set comparison sends these for every key, so leave them out of the story.
        if !matches!(&args[0], b"DUMP" | b"PEXPIRETIME") {
            story::note(|| format!("client {} in database {db}: {} -> {}", client.0, shown(args), workload::text(reply)));
        }
        changes.then(|| self.note_effect(db, command, args))
    }

    fn note_effect(&mut self, db: usize, command: &ShardCommand, args: Args<'_>) -> usize {
        let mut linked = Vec::new();
        args.iter()
            .filter(|_| command.spec.linking.is_some())
            .for_each(|key| self.shard.hasher.links().extend_with_linked(key, &mut linked));
        let named: HashSet<&[u8]> = args.iter().skip(1).chain(linked.iter().map(|key| &**key)).collect();
        let concerns_all = !KEYS.iter().any(|key| named.contains(key.as_bytes()));
        let touched = workload::all_keys().enumerate().filter(|(_, (_, key))| concerns_all || named.contains(key.as_bytes()));
        let states: Vec<(usize, State)> = touched.map(|(at, (db, key))| (at, self.state(db, key))).collect();
        // A blind write counts as changing its keys, even if their values stay the same.
        let is_written = |key: usize| command.spec.blind && workload::all_keys().nth(key).is_some_and(|(of, _)| of == db);
        let changed = states.iter().filter(|(key, state)| is_written(*key) || self.history.latest(*key) != state);
        let keys = changed.fold(0, |all, (key, _)| all | 1 << key);
        self.record(keys, command.spec.blind, args, states)
    }

    fn begin_transaction(&mut self, client: ClientId) {
        self.groups += 1;
        self.transaction = self.blocks.get(&client).copied().unwrap_or(self.groups);
    }

    /// Adds a client's command to the history, and returns its index there. See [`Effect`] and [`History::push`].
    fn record(&mut self, keys: u64, is_blind: bool, args: Args<'_>, states: Vec<(usize, State)>) -> usize {
        states.iter().for_each(|(key, state)| self.values.add(*key, state));
        self.history.push(Effect { group: self.transaction, keys, is_answered: false, is_blind, what: shown(args) }, states)
    }

    /// A key's state, even if the key has expired.
    fn state(&self, db: usize, key: &str) -> State {
        let value = self.shard.dbs()[db].value(&self.shard.hasher.key(key.as_bytes()));
        value.map(|value| State::of(value, self.expiry(db, key))).unwrap_or_default()
    }

    fn expiry(&self, db: usize, key: &str) -> Option<i64> {
        self.shard.dbs()[db].expiry(&self.shard.hasher.key(key.as_bytes())).flatten()
    }

    /// The keys that have not been removed, whether their time has run out or not.
    pub(crate) fn present(&self) -> Vec<bool> {
        workload::all_keys().map(|(db, key)| self.shard.dbs()[db].contains(&self.shard.hasher.key(key.as_bytes()))).collect()
    }

    /// Returns the expected reply to the command `args`, whose reply the client is reading, and marks the command as answered.
    pub(crate) fn expected(&mut self, client: ClientId, args: &[Vec<u8>], session: &Known) -> Expected {
        if workload::is_the_nodes(args) {
            return if extras::is_unpredictable(args) { Expected::Anything } else { Expected::Success };
        }
        let Some(ran) = self.ran.get_mut(&client) else { return Expected::Nothing };
        let is_this = |ran: &Ran| workload::as_sent(ran.args.args()).iter().eq(args.iter().map(Vec::as_slice));
        let Some(at) = ran.iter().position(is_this) else { return Expected::Nothing };
        // A client's commands for different cores run side by side: some that have run before this one may be answered later. Those for the same
        // key run in the order in which they were sent.
        let is_earlier = |other: &&Ran| {
            let mut keys = args[1..].iter().filter(|key| is_key(key) && other.args.args().iter().skip(1).any(|arg| arg == *key));
            keys.any(|key| other.moment_on(key) < ran[at].moment_on(key))
        };
        // A script whose commands were refused has not touched their keys.
        let is_whole = |ran: &&Ran| ran.reply.as_ref().is_none_or(|reply| !reply.is_empty());
        if let Some(earlier) = ran.iter().filter(is_whole).find(is_earlier) {
            let (earlier, later) = (shown(earlier.args.args()), workload::shown(args));
            self.faults.push(format!("client {}: {earlier} has run before {later}, and was sent after it", client.0));
        }
        let Some(ran) = ran.remove(at) else { return Expected::Nothing };
        self.note_sent(client, &ran);
        let Ran { reply, effect, living, reads, is_unsure, is_killable, db, resp3, .. } = ran;
        if (db, resp3) != (session.db, session.resp3) {
            let command = workload::shown(args);
            self.faults
                .push(format!("client {}: {command} has run in database {db}, RESP3 {resp3}, instead of {session:?}", client.0));
        }
        if let Some(effect) = effect {
            self.history.answered(effect);
        }
        if session.tracks {
            self.caches.fill(client, reads);
        }
        let expected = match reply {
            Some(reply) if args[0] == b"DBSIZE" => {
                Expected::Between(living, workload::number(&reply).unwrap_or_default() as usize)
            }
            Some(_) if is_unsure || extras::is_unpredictable(args) => Expected::Anything,
            Some(reply) if reply.is_empty() => Expected::Success,
            Some(reply) if args.iter().any(|word| families::is_unordered(word)) => Expected::Unordered(reply),
            Some(reply) => Expected::Reply(reply),
            None => Expected::Waits,
        };
        if is_killable { Expected::OrKilled(Box::new(expected)) } else { expected }
    }

    /// Describes a command that has run for `client` without an answer. Call this when the client has all its replies.
    pub(crate) fn unanswered(&self, client: ClientId) -> Option<String> {
        Some(shown(self.ran.get(&client)?.front()?.args.args()))
    }

    /// Describes any work or expired data left over after the clients have come to rest, or a core that has not had a turn yet.
    pub(crate) fn left_over(&self, cores: usize) -> Option<String> {
        if self.under_way.len() < cores {
            return Some("a core does not go on".to_owned());
        }
        if let Some((db, key)) = self.expired.first() {
            return Some(format!("{} in database {db} has expired, and is not removed", String::from_utf8_lossy(key)));
        }
        if let Some(fields) = self.expired_fields.first() {
            return Some(format!("fields have expired, and are not removed: {fields:?}"));
        }
        let now = clock::wall_ms();
        let is_past = |&(db, key): &(usize, &str)| self.shard.is_overdue(db, &self.shard.hasher.key(key.as_bytes()), now);
        if let Some((db, key)) = workload::all_keys().find(is_past).filter(|_| !self.changes.expiry) {
            return Some(format!("{key} in database {db} lives on after its time"));
        }
        let (core, left) = self.under_way.iter().find(|(_, under_way)| !under_way.is_empty())?;
        Some(format!("core {core} is left with {}", left.join(", ")))
    }

    /// Loads the node's data set into the oracle, after it has been checked.
    pub(crate) fn take_over(&mut self, states: &[State], dumps: Vec<Option<Vec<u8>>>) -> Result<(), String> {
        for (((db, key), state), dump) in workload::all_keys().zip(states).zip(dumps) {
            let expiry = state.expiry.unwrap_or(0).to_string();
            let args: Vec<&[u8]> = match &dump {
                None => vec![b"DEL", key.as_bytes()],
                Some(dump) => vec![b"RESTORE", key.as_bytes(), expiry.as_bytes(), dump, b"ABSTTL", b"REPLACE"],
            };
            let command = command_of(args[0]);
            let (mut reply, args) = (Vec::new(), ArgsBuf::from_slices(&args));
            let session = Session { db: db as u32, ..Session::NOBODY };
            self.shard.execute(session.request(command, args.args(), 0), &mut reply);
            let taken = self.state(db, key);
            if taken != *state {
                return Err(format!(
                    "DUMP of {key} in database {db} is not what the key has: {state:?}, {taken:?}: {}",
                    workload::text(&reply)
                ));
            }
        }
        // Some keys have expired since the data set was read.
        for (db, key) in std::mem::take(&mut self.expired) {
            self.shard.take_entry(db, &self.shard.hasher.key(&key));
        }
        std::mem::take(&mut self.expired_fields).iter().for_each(|fields| self.remove_fields(fields));
        (self.learns, self.libraries) = (false, states[LIBRARIES].clone());
        self.begin();
        self.memory.look(&self.shard, self.channels.moment);
        Ok(())
    }
}

/// Returns the settings of the oracle's shard, and the classes of keyspace events that clients get.
fn settings(config: &Config) -> (Settings, NotifyFlags) {
    let settings = shard_settings(config);
    let notify = NotifyFlags(settings.notify.0 | NotifyFlags::EXPIRED.0);
    let fields_removed =
        |db, key: &[u8], names: Names<'_, '_>| REMOVED_HERE.with_borrow_mut(|all| all.push(ExpiredFields::new(db, key, names)));
    // With `paused`, reads do not remove expired keys. The oracle removes them when the node reports it, because the node does
    // not remove them during a pause.
    (Settings { removed: |_, _, _| {}, fields_removed, keeps_expired: true, notify, ..settings }, settings.notify)
}

/// The shard command called `name`, in any case. Panics if there is none.
pub(crate) fn command_of(name: &[u8]) -> &'static ShardCommand {
    let is_it = |command: &&ShardCommand| command.spec.name.as_bytes().eq_ignore_ascii_case(name);
    kvshard::family::commands().find(is_it).expect("a command of the shards")
}

fn shown(args: Args<'_>) -> String {
    workload::shown_args(args.iter())
}
