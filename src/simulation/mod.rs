//! Deterministic simulation of a whole node in one thread, from one seed: its cores, their mesh, the coordinator, the log and
//! recovery, along with the events and faults around them.
//!
//! The node's production code runs, each thread as a [coroutine](crate::coroutines). The simulation decides which thread runs next,
//! which bytes arrive, when disk operations complete, and what time it is ([`kernel`], [`disk`]). Clients send random commands
//! ([`client`], [`workload`]). An [`oracle`] knows the correct replies, and the [`history`] knows which writes a crash may lose.
//!
//! The histories of a [`fleet`] run the same nodes with simpler clients and more data: slow replicas, and clusters.
//!
//! A failure prints its seed and the shortest history found that reproduces it.
//! `KVCORE_SIMULATE_SEED=<seed> cargo test --lib simulation` replays it. Once the fault is mended, a [`scripted`] history or a
//! unit test stages it on purpose.

mod backups;
mod caches;
mod channels;
mod client;
mod compaction;
mod costs;
mod directives;
mod disk;
mod expected;
mod extras;
mod families;
mod fleet;
mod history;
mod kernel;
mod layout;
mod linked;
mod memory;
mod network;
pub(crate) mod node;
mod oracle;
mod order;
mod precedence;
#[allow(dead_code, reason = "tests of server processes use the rest")]
#[path = "../../tests/harness/random.rs"]
pub(crate) mod random;
mod replica;
mod roles;
mod runs;
mod scan;
mod scripted;
mod scripts;
mod session;
mod state;
mod tiering;
mod tls;
mod traffic;
mod watch;
mod workload;

use crate::core::trace;
use crate::coroutines::{self, Wait};
use crate::observe::{clock, story};
use crate::wait;
use client::Client;
use extras::Extras;
use kernel::{Act, World};
use kvconfig::Config;
use kvconfig::values::AppendFsync;
use kvreplication::history::ReplId;
use kvshard::codec::rdb::read_payload;
use node::Life;
use oracle::Oracle;
use random::Random;
use replica::Replica;
use runs::{Plan, Tally};
use state::State;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;
use workload::{Grammar, key_name};

/// How long anything that is due may take, in simulated time. It outlasts a replica's longest backoff, but not `repl-timeout`,
/// which would hide a stuck link.
const PATIENCE: Duration = Duration::from_millis(kvreplication::link::BACKOFF_MAX_MS as u64 + 10_000);

/// The port of the node that clients talk to at first.
const PORT: u16 = 1;

/// Options for SHUTDOWN. One is drawn from each list.
const SHUTDOWN_OPTIONS: [&[&str]; 3] = [&["", "SAVE", "NOSAVE"], &["", "", "NOW"], &["", "", "FORCE"]];

/// A key's value as DUMP gives it; `None`: there is no such key.
type Dump = Option<Vec<u8>>;

struct Simulation {
    plan: Plan,
    /// The running node that clients talk to. Declared before `world` so that it is dropped first: the world owns its directory.
    life: Option<Life>,
    world: Rc<RefCell<World>>,
    oracle: Rc<RefCell<Oracle>>,
    config: Config,
    /// The other nodes.
    replicas: Vec<Replica>,
    grammar: Grammar,
    clients: Vec<Client>,
    /// Number of replies that were written to the log when this node's disk first failed. `None`: the disk has not failed.
    first_fault: Option<usize>,
    /// Number of full syncs at the last comparison of the replicas. `None`: a later event may justify another full sync.
    full_syncs: Option<u64>,
    /// Whether a failover is in progress, after which clients talk to another node.
    changes_roles: bool,
    /// Whether the node was promoted from a replica. The data it had as a replica need not survive a power cut.
    has_taken_over: bool,
    /// Whether a deposed primary may have run commands of its former clients, which the oracle does not see.
    has_unseen_writes: bool,
    /// The stream's id and offset after the last restart. The writes that only the files had are in the stream before that offset.
    restarted_at: Option<(ReplId, i64)>,
    steps: u64,
    tally: Tally,
    /// The numbers of the steps in which a client acted.
    acted: Vec<u64>,
    /// The choices for the current step: runnable threads, and possible kernel actions.
    ready: Vec<usize>,
    acts: Vec<Act>,
}

/// How a node ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum End {
    Shutdown,
    Killed,
    PowerCut,
}

impl Simulation {
    fn new(plan: Plan) -> Simulation {
        coroutines::have_own_folder();
        clock::simulated::set(Some(clock::simulated::BEGINNING));
        wait::simulated::set(Some(|until| coroutines::pause(Wait::Change(until))));
        let world = Rc::new(RefCell::new(World::new(plan.seed, PORT)));
        let mut config = config(&mut world.borrow_mut());
        config.merge_shards = plan.merge_shards;
        crate::dispatch::upkeep::snapshot::SIMULATED_SLICE_WEIGHT.set(plan.has_extras.then_some(0));
        crate::exchange::pieces::SIMULATED_BUFFER_BYTES.set(plan.has_extras.then_some(24));
        let extras = plan.has_extras.then(|| {
            let random = &mut Random::new(!plan.grammar);
            clock::simulated::preempt_one_in(*random.pick(&[0, 5, 20, 200]));
            config.busy_reply_threshold = *random.pick(&[1, 1, 5000]);
            if plan.compacts {
                compaction::configure(&mut config);
            }
            Extras::new(random, plan.compacts)
        });
        if plan.is_tiered {
            tiering::configure(&mut config);
        }
        if plan.has_tls {
            world.borrow_mut().tls = tls::settings(&mut Random::new(plan.grammar.rotate_left(32)));
        }
        let grammar = Grammar::new(&mut Random::new(plan.grammar), config.appendonly && !plan.disk_fails, extras);
        let oracle = Rc::new(RefCell::new(Oracle::new(&config)));
        let sees = oracle.clone();
        trace::set(Some(Box::new(move |event| sees.borrow_mut().see(event))));
        let clients = (0..plan.clients).map(|_| Client::default()).collect();
        Simulation {
            plan,
            world,
            oracle,
            config,
            life: None,
            replicas: Vec::new(),
            grammar,
            clients,
            first_fault: None,
            full_syncs: None,
            changes_roles: false,
            has_taken_over: false,
            has_unseen_writes: false,
            restarted_at: None,
            steps: 0,
            tally: Tally::default(),
            acted: Vec::new(),
            ready: Vec::new(),
            acts: Vec::new(),
        }
    }

    fn life(&mut self) -> &mut Life {
        self.life.as_mut().expect("a node runs between its beginning and its end")
    }

    fn begin(&mut self) {
        let cores = 1 + self.world.borrow_mut().random.below(5);
        self.tally.add(&format!("starts on {cores} cores"), 1);
        self.config.dir = kvconfig::structures::Directory(self.world.borrow().disk.root());
        let config = &self.config;
        story::note(|| {
            format!("a node begins, with {cores} cores, appendonly {}, appendfsync {:?}", config.appendonly, config.appendfsync)
        });
        self.oracle.borrow_mut().begin();
        self.oracle.borrow_mut().goes_by(&self.config);
        self.full_syncs = None;
        self.life = Some(Life::begin(&self.world, self.config.clone(), cores));
        self.life().is_traced = true;
    }

    /// Restarts the node from the files on disk. The oracle does not know yet which data set it loads.
    fn begin_again(&mut self) {
        self.begin();
        self.oracle.borrow_mut().forget();
    }

    /// Runs one random step. `rests`: clients send no new commands.
    fn step(&mut self, rests: bool) -> Result<(), String> {
        self.steps += 1;
        // Each step has its own seed, so skipping one step barely changes the others.
        self.world.borrow_mut().random = Random::new(self.plan.seed ^ self.steps.wrapping_mul(0x5851_f42d_4c95_7f2d));
        if self.plan.disk_fails && !rests && self.world.borrow_mut().random.below(500) == 0 && self.life().has_begun() {
            self.change_fault();
        }
        if self.step_others(rests) {
            return Ok(());
        }
        self.ready.clear();
        self.acts.clear();
        let chosen = {
            let mut world = self.world.borrow_mut();
            self.life.as_ref().expect("a node runs").ready(&world, &mut self.ready);
            world.acts(&mut self.acts);
            let clients = if rests { 0 } else { self.clients.len() };
            let all = self.ready.len() + self.acts.len() + clients;
            if all == 0 || world.random.chance(2) {
                drop(world);
                return self.pass_time(self.ready.is_empty());
            }
            world.random.below(all)
        };
        if let Some(&thread) = self.ready.get(chosen) {
            self.life().run(thread);
        } else if let Some(&act) = self.acts.get(chosen - self.ready.len()) {
            self.world.borrow_mut().act(act);
            if let Act::Send(_) = act {
                self.read_all()?;
            }
        } else {
            let client = chosen - self.ready.len() - self.acts.len();
            let (world, oracle) = (&mut self.world.borrow_mut(), &mut self.oracle.borrow_mut());
            self.clients[client].read(world, oracle)?;
            if !self.plan.skipped.contains(&self.steps) {
                let known: Vec<_> = self.clients.iter().filter_map(Client::id).collect();
                self.clients[client].act(world, oracle, &self.grammar, &self.plan, &known);
                self.acted.push(self.steps);
            }
        }
        self.world.borrow_mut().answers = self.oracle.borrow().history.answers();
        match self.oracle.borrow_mut().faults.pop() {
            Some(fault) => Err(fault),
            None => Ok(()),
        }
    }

    /// Starts a disk fault, or ends the current one.
    fn change_fault(&mut self) {
        let world = &mut *self.world.borrow_mut();
        // Log data that a core has buffered behind a write in flight will hit the fault too.
        self.first_fault.get_or_insert(world.written_answers());
        world.disk.change_fault(&mut world.random);
        self.tally.add("disk faults", world.disk.fault.is_some().into());
    }

    fn read_all(&mut self) -> Result<(), String> {
        let (world, oracle) = (&mut self.world.borrow_mut(), &mut self.oracle.borrow_mut());
        self.clients.iter_mut().try_for_each(|client| client.read(world, oracle))
    }

    /// Runs the polling threads, then advances the clock: by a little or, if the node `sleeps`, possibly to the next deadline.
    fn pass_time(&mut self, sleeps: bool) -> Result<(), String> {
        let mut looking = Vec::new();
        self.life().looking(&mut looking);
        looking.into_iter().for_each(|thread| self.life().run(thread));
        let mut random = Random::new(self.world.borrow_mut().random.next());
        let worlds = self.worlds();
        self.replicas.iter_mut().try_for_each(|replica| replica.look(&worlds))?;
        let is_busy = self.step_one_of_others(&mut random);
        let now = clock::simulated::now();
        let little = Duration::from_micros(random.below(2000) as u64);
        let lives = self.life.iter().chain(self.replicas.iter().map(Replica::life));
        let due = lives.filter_map(Life::next_deadline).min().map_or(little, |deadline| deadline.saturating_sub(now));
        let passed = if sleeps && !is_busy && random.chance(50) { due } else { due.min(little) };
        self.life().work(&mut random, passed);
        self.replicas.iter_mut().for_each(|replica| replica.work(&mut random, passed));
        clock::simulated::set(Some(now + passed));
        Ok(())
    }

    /// Runs steps without new commands until `is_done`. On a timeout, `what` supplies the error message.
    fn wait_for(&mut self, mut is_done: impl FnMut(&mut Self) -> bool, what: impl Fn(&Self) -> String) -> Result<(), String> {
        let (until, steps) = (clock::simulated::now() + PATIENCE, self.steps + 10_000);
        loop {
            self.read_all()?;
            if is_done(self) {
                return Ok(());
            }
            if let Some(Err(why)) = self.life().end() {
                return Err(format!("the node has given up: {why}"));
            }
            if clock::simulated::now() > until && self.steps > steps {
                let (threads, oracle) = (self.life().shown(), self.oracle.borrow());
                return Err(format!("{}\n{threads}\ncores have under way: {:?}", what(self), oracle.under_way));
            }
            self.step(true)?;
        }
    }

    /// Lets the clients rest until they have all their replies, then checks the node and its replicas against the oracle.
    fn rest(&mut self) -> Result<(), String> {
        self.world.borrow_mut().disk.fault = None;
        self.clients.iter_mut().for_each(|client| client.listen(&mut self.world.borrow_mut(), &mut self.oracle.borrow_mut()));
        let waiting = |simulation: &Self| {
            let waiting: Vec<String> = simulation.clients.iter().filter(|client| client.waits()).map(Client::shown).collect();
            format!("nobody answers:\n{}", waiting.join("\n"))
        };
        self.wait_for(|simulation| !simulation.clients.iter().any(Client::waits), waiting)?;
        let mut unanswered = self.clients.iter().filter_map(|client| self.oracle.borrow().unanswered(client.id()?));
        if let Some(command) = unanswered.next() {
            return Err(format!("this has run and was not answered: {command}"));
        }
        let misses = |simulation: &Self| simulation.clients.iter().find_map(|client| client.misses(&simulation.oracle.borrow()));
        self.wait_for(|simulation| misses(simulation).is_none(), |simulation| misses(simulation).unwrap_or_default())?;
        self.oracle.borrow_mut().under_way.clear();
        let cores = self.life().node.cores;
        let left = |simulation: &Self| simulation.oracle.borrow().left_over(cores);
        self.wait_for(|simulation| left(simulation).is_none(), |simulation| left(simulation).unwrap_or_default())?;
        self.oracle.borrow().precedence.check()?;
        self.make_room()?;
        self.compare()?;
        self.compare_replicas()
    }

    /// Checks that the node evicts down to `maxmemory`, and replies with OOM only if it cannot.
    fn make_room(&mut self) -> Result<(), String> {
        let config = self.life().node.current_config();
        self.oracle.borrow_mut().goes_by(&config);
        if config.maxmemory == 0 || config.min_replicas_to_write > 0 || self.life().needs_a_save() {
            return Ok(());
        }
        self.outlast_allowances()?;
        // These commands are refused when memory is full, and change nothing.
        let lines = ["LPUSHX none1 1", "LPUSHX none2 1", "LPUSHX none3 1", "LMOVE none1 none2 LEFT RIGHT"].map(str::to_owned);
        // After a disk fault the node may refuse writes for a while longer.
        self.ask_until(&self.world.clone(), &lines, |reply| !workload::is_refusal(reply) || reply.starts_with(b"-OOM"))?;
        let is_done = |simulation: &mut Self| !simulation.oracle.borrow().memory.is_to_evict();
        self.wait_for(is_done, |_| "the node uses more memory than it may, and does not evict".to_owned())?;
        self.outlast_allowances()?;
        let is_full = self.oracle.borrow().memory.is_full();
        let replies = self.ask(&self.world.clone(), &lines)?;
        if is_full && !self.oracle.borrow().memory.is_full() {
            // A key has expired meanwhile.
            return self.make_room();
        }
        match replies.iter().zip(&lines).find(|(reply, _)| reply.starts_with(b"-OOM") != is_full) {
            Some((reply, line)) => Err(format!("{line} is answered {}; memory is full: {is_full}", workload::text(reply))),
            None => Ok(()),
        }
    }

    /// Waits until no core may write without looking at the node's memory.
    fn outlast_allowances(&mut self) -> Result<(), String> {
        let later = clock::simulated::now() + Duration::from_millis(1);
        self.wait_for(|_| clock::simulated::now() > later, |_| "time stands still".to_owned())
    }

    /// Checks that the node's data set matches the oracle's.
    fn compare(&mut self) -> Result<(), String> {
        let (found, _) = self.data_set(&self.world.clone())?;
        self.is_right(&found)
    }

    /// Checks that the key states in `found` match the oracle's.
    fn is_right(&self, found: &[State]) -> Result<(), String> {
        let (oracle, now) = (self.oracle.borrow(), clock::wall_ms());
        for (key, found) in found.iter().enumerate() {
            let right = oracle.history.latest(key);
            if !right.allows(found, now) {
                return Err(format!("{} is {found:?} instead of {right:?}", key_name(key)));
            }
        }
        Ok(())
    }

    /// Sends commands to the node of `world` on a new connection, and returns the replies.
    fn ask(&mut self, world: &RefCell<World>, lines: &[String]) -> Result<Vec<Vec<u8>>, String> {
        let mut socket = None;
        let connect = |_: &mut Self| {
            socket = socket.or_else(|| world.borrow_mut().connect());
            socket.is_some()
        };
        self.wait_for(connect, |_| "nobody listens".to_owned())?;
        let socket = socket.expect("waited for");
        world.borrow_mut().sockets[socket].is_quiet = true;
        // The replies stay in the socket until all are there.
        world.borrow_mut().sockets[socket].room = usize::MAX;
        lines.iter().for_each(|line| world.borrow_mut().client_sends(socket, format!("{line}\r\n").as_bytes()));
        let (mut count, mut read) = (0, 0);
        let is_done = |_: &mut Self| {
            let socket = &world.borrow().sockets[socket];
            while let Some(len) = workload::reply_len(&socket.to_client[read..]) {
                (count, read) = (count + 1, read + len);
            }
            socket.is_closed || count >= lines.len()
        };
        self.wait_for(is_done, |_| format!("nobody answers {}", lines.join("; ")))?;
        let replies = workload::replies(&world.borrow().sockets[socket].to_client);
        world.borrow_mut().client_leaves(socket);
        // A CLIENT KILL from a client that has since disconnected may have closed this connection. Retry in that case.
        if replies.len() < lines.len() { self.ask(world, lines) } else { Ok(replies) }
    }

    /// Repeats [`Self::ask`] until no command is refused.
    fn ask_until_heard(&mut self, world: &RefCell<World>, lines: &[String]) -> Result<Vec<Vec<u8>>, String> {
        self.ask_until(world, lines, |reply| !workload::is_refusal(reply))
    }

    /// Repeats [`Self::ask`] until every reply satisfies `is_it`.
    fn ask_until(&mut self, world: &RefCell<World>, lines: &[String], is_it: fn(&[u8]) -> bool) -> Result<Vec<Vec<u8>>, String> {
        let until = clock::simulated::now() + PATIENCE;
        loop {
            let replies = self.ask(world, lines)?;
            match replies.iter().find(|reply| !is_it(reply)) {
                None => return Ok(replies),
                Some(reply) if clock::simulated::now() > until => {
                    return Err(format!("{} is still answered {}", lines.join("; "), workload::text(reply)));
                }
                Some(_) => self.pass_time(false)?,
            }
        }
    }

    /// Reads a node's data set: each key's state and DUMP payload, and the state of the function libraries.
    fn data_set(&mut self, world: &RefCell<World>) -> Result<(Vec<State>, Vec<Dump>), String> {
        let each = |(db, key): (usize, &str)| [format!("SELECT {db}"), format!("PEXPIRETIME {key}"), format!("DUMP {key}")];
        let of_libraries = self.plan.has_extras.then(|| "FUNCTION DUMP".to_owned());
        let lines: Vec<String> = workload::all_keys().flat_map(each).chain(of_libraries).collect();
        let since = clock::wall_ms();
        let replies = self.ask_until_heard(world, &lines)?;
        let of_keys =
            replies.as_chunks::<3>().0.iter().map(|replies| match (workload::number(&replies[1]), workload::bulk(&replies[2])) {
                (Some(-2), _) | (_, None) => (State::default(), None),
                (expiry, Some(dump)) => (State::of_dump(dump, expiry.filter(|&expiry| expiry >= 0)), Some(dump.to_vec())),
            });
        let (mut states, dumps): (Vec<State>, Vec<Dump>) = of_keys.unzip();
        let codes = replies.get(3 * states.len()).map(|reply| read_payload(workload::bulk(reply).unwrap_or_default()));
        let codes = codes.transpose().map_err(|why| format!("the reply to FUNCTION DUMP is unreadable: {why:?}"))?;
        states.push(State::of_libraries(codes.iter().flatten().map(Vec::as_slice)));
        match states.iter().zip(workload::all_keys()).find(|(state, _)| state.expiry.is_some_and(|expiry| expiry < since)) {
            Some((state, (db, key))) => Err(format!("{key} in database {db} is shown after its time: {state:?}")),
            None => Ok((states, dumps)),
        }
    }

    /// Whether the node is exempt from power cuts.
    fn keeps_power(&self) -> bool {
        // A start treats zeros in the middle of a file as corruption that needs an operator's decision, as redis-server does.
        self.has_taken_over || self.world.borrow().disk.has_dropped()
    }

    /// Sends SHUTDOWN with these options, and sometimes SHUTDOWN ABORT from another connection. Returns whether the node has ended.
    fn shut_down(&mut self, options: &str) -> Result<bool, String> {
        self.oracle.borrow_mut().is_ending = true;
        let socket = self.world.borrow_mut().connect();
        let Some(socket) = socket else { return Ok(false) };
        let mut random = Random::new(self.world.borrow_mut().random.next());
        self.world.borrow_mut().client_sends(socket, format!("SHUTDOWN {options}\r\n").as_bytes());
        // Another client may kill the connection before the node reads the SHUTDOWN.
        let is_refused = |simulation: &Self| {
            let (socket, life) = (&simulation.world.borrow().sockets[socket], simulation.life.as_ref());
            let is_heard = life.is_some_and(|life| life.node.shutdown.wanted().is_some());
            !socket.to_client.is_empty() || (socket.is_closed && !is_heard)
        };
        let has_ended = |simulation: &mut Self| simulation.life().end().is_some() || is_refused(simulation);
        let reply = |simulation: &Self| workload::text(&simulation.world.borrow().sockets[socket].to_client);
        let why = |simulation: &Self| format!("SHUTDOWN does not end the node: {}", reply(simulation));
        // Clients keep sending: writes acknowledged up to the shutdown must be durable too.
        let until = self.steps + random.below(1000) as u64;
        let abort_at = random.chance(20).then(|| self.steps + random.below(200) as u64);
        let mut aborting = None;
        while self.steps < until && !has_ended(self) {
            if abort_at == Some(self.steps) {
                aborting = self.world.borrow_mut().connect();
                aborting.into_iter().for_each(|socket| self.world.borrow_mut().client_sends(socket, b"SHUTDOWN ABORT\r\n"));
            }
            self.step(false)?;
        }
        self.world.borrow_mut().disk.fault = None;
        self.wait_for(has_ended, why)?;
        let stays = is_refused(self);
        aborting.into_iter().chain([socket]).for_each(|socket| self.world.borrow_mut().client_leaves(socket));
        Ok(!stays)
    }

    /// Ends the node and restarts it from its files.
    fn end(&mut self, end: End) -> Result<(), String> {
        let end = if end == End::PowerCut && self.keeps_power() { End::Killed } else { end };
        story::note(|| format!("the node ends: {end:?}"));
        self.world.borrow_mut().disk.fault = None;
        self.oracle.borrow_mut().may_close = true;
        let [save, now, force] = SHUTDOWN_OPTIONS.map(|options| *self.world.borrow_mut().random.pick(options));
        let has_last_save = end == End::Shutdown && (save, force) == ("SAVE", "") && !self.config.appendonly;
        if end == End::Shutdown && !self.shut_down(&format!("{save} {now} {force}"))? {
            return Ok(());
        }
        self.tally.add(&format!("ends: {end:?}"), 1);
        let switches = self.life().node.layout.switches();
        self.tally.add("merges and splits", switches);
        // The restart may be interrupted too, even several times.
        let mut random = Random::new(self.world.borrow_mut().random.next());
        let mut cut_off = Vec::new();
        while random.chance(25) {
            let steps_max = 1 << random.below(11);
            cut_off.push((random.below(steps_max), random.chance(50) && !self.keeps_power()));
        }
        let cuts_power = end == End::PowerCut || cut_off.iter().any(|&(_, cuts_power)| cuts_power);
        let had_taken_over = std::mem::take(&mut self.has_taken_over);
        self.read_all()?;
        for client in &self.clients {
            client.give_up(&mut self.oracle.borrow_mut());
        }
        self.oracle.borrow().precedence.check()?;
        self.life = None;
        let port = self.world.borrow().port;
        network::end(&self.worlds(), port);
        self.world.borrow_mut().end();
        self.read_all()?;
        let (all, changes) = (self.oracle.borrow().history.answers(), self.oracle.borrow().changes);
        let waits_for_disk = self.config.appendfsync == AppendFsync::Always && !changes.syncs;
        let safe = match (end, self.first_fault.take()) {
            _ if has_last_save => all,
            _ if changes.log => 0,
            _ if waits_for_disk => all,
            // As in Redis, writes that the disk refused are lost with the process, and no new write is accepted during the fault.
            (_, Some(before)) => before.min(self.world.borrow().safe_answers()),
            (End::Shutdown, None) => all,
            _ if cuts_power => self.world.borrow().safe_answers(),
            _ => self.world.borrow().written_answers(),
        };
        self.clients.iter_mut().for_each(|client| client.forget(&mut self.world.borrow_mut()));
        // A restart resets the oracle's history, but the old one is needed to check what the new node loads.
        let before = std::mem::take(&mut self.oracle.borrow_mut().history);
        if end == End::PowerCut {
            self.world.borrow_mut().cut_power();
        }
        for (steps, cuts_power) in cut_off {
            self.begin_again();
            (0..steps).try_for_each(|_| self.step(true))?;
            story::note(|| format!("the node ends amid its start, power cut: {cuts_power}"));
            self.tally.add("ends amid a start", 1);
            self.life = None;
            network::end(&self.worlds(), port);
            self.world.borrow_mut().end();
            if cuts_power {
                self.world.borrow_mut().cut_power();
            }
        }
        self.begin_again();
        let (found, dumps) = self.data_set(&self.world.clone())?;
        // If nothing was appended since the node was a replica, its files hold the data set from before that time.
        if has_last_save || (self.config.appendonly && !(changes.log && had_taken_over)) {
            before.check(&found, clock::wall_ms(), safe, key_name).map_err(|why| format!("after {end:?}: {why}"))?;
        }
        let replication = &self.life().node.replication;
        self.restarted_at = Some((replication.facts().id, replication.offset()));
        self.oracle.borrow_mut().take_over(&found, dumps)
    }
}

/// Removes the simulation's hooks from the current thread.
fn leave() {
    trace::set(None);
    wait::simulated::set(None);
    clock::simulated::set(None);
    clock::simulated::preempt_one_in(0);
}

fn config(world: &mut World) -> Config {
    let random = &mut world.random;
    let mut config = Config { databases: workload::DATABASES as u32, port: 0, ..Config::default() };
    config.enable_debug_command = kvconfig::values::ProtectedAction::Yes;
    let mut set = |name: &str, value: &str| {
        let context = kvconfig::SetContext::default();
        config.set(&[(name.as_bytes(), value.as_bytes())], context).expect("a directive");
    };
    set("repl-diskless-sync-delay", "0");
    set("hz", ["10", "100", "500"][random.below(3)]);
    set("repl-diskless-sync", if random.chance(50) { "yes" } else { "no" });
    set("repl-diskless-load", ["disabled", "on-empty-db", "swapdb"][random.below(3)]);
    set("replica-announce-port", &world.port.to_string());
    set("save", "");
    if random.chance(25) {
        set("maxmemory", &memory::some_limit(random));
        set("maxmemory-policy", memory::some_policy(random));
        set("maxmemory-samples", ["1", "5", "64"][random.below(3)]);
    }
    set("appendonly", if random.chance(85) { "yes" } else { "no" });
    set("appendfsync", ["always", "everysec", "no"][random.below(3)]);
    set("notify-keyspace-events", if random.chance(30) { "KEAI" } else { "" });
    set("aof-use-rdb-preamble", if random.chance(75) { "yes" } else { "no" });
    set("stream-node-max-entries", ["2", "100"][random.below(2)]);
    config.spread_connections = random.chance(50);
    config
}
