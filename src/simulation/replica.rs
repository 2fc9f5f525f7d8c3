//! A node that clients do not talk to: it follows the one that they talk to, or another replica.

use super::kernel::{ClientEnd, World};
use super::network::{self, Worlds};
use super::node::Life;
use super::oracle::Changes;
use super::random::Random;
use super::{End, config};
use crate::observe::story;
use kvconfig::Config;
use kvconfig::structures::{Directory, PrimaryAddress};
use kvreplication::history::ReplId;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// Commands that an administrator occasionally sends to a replica. `#` stands for the port of its intended primary, `?` for a
/// random port, which may belong to no node. Writes made while it has no primary are lost when it replicates again.
const ORDERS: &[&str] = &[
    "BGSAVE",
    "SAVE",
    "BGREWRITEAOF",
    "SHUTDOWN SAVE",
    "SHUTDOWN NOSAVE",
    "MGET a b c d e f g h",
    "MSET a lost b lost c lost d lost",
    "FLUSHALL",
    "REPLICAOF NO ONE",
    "REPLICAOF NO ONE",
    "REPLICAOF node #",
    "REPLICAOF node ?",
];

pub(crate) struct Replica {
    /// The running node. Declared before `world` so that it is dropped first: the world owns its directory.
    life: Option<Life>,
    pub world: Rc<RefCell<World>>,
    /// Its `replicaof` names the intended primary. Later REPLICAOF commands do not update it.
    pub config: Config,
    /// The settings that clients changed while this node was their primary.
    pub changes: Changes,
    /// Sockets with an administrator's command that is not answered yet.
    orders: Vec<usize>,
    /// Whether the node was sent a REPLICAOF, and so may not be following its intended primary.
    pub is_astray: bool,
}

impl Replica {
    /// Starts a replica with an empty disk. `logs` forces `appendonly` on.
    pub(crate) fn new(plan: &super::runs::Plan, port: u16, follows: u16, logs: bool, tls: &crate::tls::Current) -> Replica {
        let mut world = World::new(plan.seed ^ u64::from(port), port);
        world.tls = tls.clone();
        let mut config = Config { replicaof: address(follows), merge_shards: plan.merge_shards, ..config(&mut world) };
        if plan.has_extras && plan.compacts {
            super::compaction::configure(&mut config);
        }
        if plan.is_tiered {
            super::tiering::configure(&mut config);
        }
        // Only a snapshot tells a starting node its position in its primary's history.
        let appendonly = logs || (config.appendonly && world.random.chance(50));
        let config = Config { appendonly, ..config };
        let world = Rc::new(RefCell::new(world));
        let mut replica =
            Replica { world, config, life: None, changes: Changes::default(), orders: Vec::new(), is_astray: false };
        replica.begin();
        replica
    }

    fn begin(&mut self) {
        let cores = 1 + self.world.borrow_mut().random.below(3);
        self.config.dir = Directory(self.world.borrow().disk.root());
        self.world.borrow_mut().disk.fault = None;
        let port = self.port();
        story::note(|| format!("replica {port} begins, with {cores} cores, appendonly {}", self.config.appendonly));
        self.life = Some(Life::begin(&self.world, self.config.clone(), cores));
        (self.changes, self.is_astray) = (Changes::default(), false);
    }

    pub(crate) fn port(&self) -> u16 {
        self.world.borrow().port
    }

    /// The port of the replica's intended primary.
    pub(crate) fn follows(&self) -> u16 {
        self.config.replicaof.as_ref().expect("a replica").port
    }

    pub(crate) fn life(&self) -> &Life {
        self.life.as_ref().expect("one ends only for the next to begin")
    }

    /// Swaps this replica with the clients' node after a failover.
    pub(crate) fn change_places(&mut self, world: &mut Rc<RefCell<World>>, life: &mut Option<Life>, config: &mut Config) {
        story::note(|| "the nodes change places".to_owned());
        // A half-closed client's pipeline could otherwise outlast the node's time as a replica: see `has_clients`.
        world.borrow_mut().reset_abandoned();
        std::mem::swap(&mut self.world, world);
        std::mem::swap(&mut self.life, life);
        std::mem::swap(&mut self.config, config);
        (self.config.replicaof, config.replicaof) = (address(world.borrow().port), None);
        self.is_astray = false;
        for (life, is_traced) in [(&mut self.life, false), (life, true)] {
            life.as_mut().expect("both run").is_traced = is_traced;
        }
    }

    /// Whether the replica has applied the stream with replication id `id` up to `offset`.
    pub(crate) fn has(&self, id: ReplId, offset: u64) -> bool {
        let facts = self.life().node.replication.facts();
        facts.id == id && facts.upstream.as_ref().is_some_and(|upstream| upstream.is_up && upstream.applied_offset >= offset)
    }

    /// Whether the replica is disconnected from its primary, or has not received the data set yet.
    pub(crate) fn is_lost(&self) -> bool {
        self.life().node.replication.is_link_down()
    }

    /// Whether an administrator's command is still pending. SHUTDOWN closes its connection before the node has ended.
    pub(crate) fn is_ordered(&self) -> bool {
        !self.orders.is_empty() || self.life().node.shutdown.is_requested()
    }

    /// Whether the node may still run commands from clients that it had as a primary. The oracle would not see them.
    /// A script that was sent to another core outlives its connection, and a pause can hold it back until the next promotion.
    pub(crate) fn has_clients(&self) -> bool {
        let world = self.world.borrow();
        let has_open = world.sockets.iter().any(|(_, socket)| socket.client_end == Some(ClientEnd::Reset) && !socket.is_closed);
        has_open || self.life.as_ref().is_some_and(|life| life.has_sent_scripts.contains(&true))
    }

    /// Whether the replica's offset exceeds its primary's in the same history, which means that one of them counts wrongly.
    pub(crate) fn is_ahead_of(&self, primary: &Life) -> bool {
        let (own, primary) = (&self.life().node.replication, &primary.node.replication);
        own.facts().id == primary.facts().id && own.offset() > primary.offset()
    }

    /// Describes the replica's state, for a failure message.
    pub(crate) fn shown(&self) -> String {
        let end = self.life().end();
        format!(
            "replica {}: {:?}\n{:?}\n{}",
            self.port(),
            self.life().node.replication.facts().upstream,
            end,
            self.life().shown()
        )
    }

    /// Runs one random step of the replica. Returns false if nothing can happen until time passes.
    pub(crate) fn step(&mut self, random: &mut Random) -> bool {
        let (mut threads, mut acts) = (Vec::new(), Vec::new());
        let chosen = {
            let world = &mut *self.world.borrow_mut();
            world.random = Random::new(random.next());
            self.life().ready(world, &mut threads);
            world.acts(&mut acts);
            let all = threads.len() + acts.len();
            if all == 0 {
                return false;
            }
            random.below(all)
        };
        match threads.get(chosen) {
            Some(&thread) => self.run(thread),
            None => self.world.borrow_mut().act(acts[chosen - threads.len()]),
        }
        true
    }

    fn run(&mut self, thread: usize) {
        self.life.as_mut().expect("one ends only for the next to begin").run(thread);
    }

    /// Runs the polling threads, and restarts the node if it has shut down.
    pub(crate) fn look(&mut self, worlds: &Worlds) -> Result<(), String> {
        let mut looking = Vec::new();
        self.life().looking(&mut looking);
        looking.into_iter().for_each(|thread| self.run(thread));
        self.read_answers();
        let persistence = &self.life().node.persistence;
        if persistence.aof().begins_anew && persistence.is_founded.load(std::sync::atomic::Ordering::Relaxed) {
            return Err("a replica relies on a log that it is about to begin anew".to_owned());
        }
        if self.life().node.replication.facts().upstream.as_ref().is_some_and(|upstream| upstream.skipped_writes > 0) {
            return Err("a replica has skipped a write".to_owned());
        }
        match self.life().end() {
            None => {}
            Some(Err(why)) if self.world.borrow().disk.fault.is_none() => return Err(format!("a replica has given up: {why}")),
            Some(_) => self.end(worlds, End::Shutdown),
        }
        Ok(())
    }

    /// Time has passed; see [`Life::work`].
    pub(crate) fn work(&mut self, random: &mut Random, passed: Duration) {
        self.life.as_mut().expect("one ends only for the next to begin").work(random, passed);
    }

    /// Injects a random event: a power cut, a kill, the start or end of a disk fault, or an administrator's command.
    pub(crate) fn suffer(&mut self, worlds: &Worlds, random: &mut Random) {
        match random.below(8) {
            0 => self.end(worlds, End::PowerCut),
            1 => self.end(worlds, End::Killed),
            2 | 3 if self.life().has_begun() => self.world.borrow_mut().disk.change_fault(random),
            _ => self.tell(&random.pick(ORDERS).replace('?', &(1 + random.below(4)).to_string())),
        }
    }

    /// Sends an administrator's command on a new connection.
    pub(crate) fn tell(&mut self, order: &str) {
        let order = order.replace('#', &self.follows().to_string());
        let world = &mut *self.world.borrow_mut();
        if let Some(socket) = world.connect() {
            story::note(|| format!("replica {} is told: {order}", world.port));
            world.sockets[socket].is_quiet = true;
            world.client_sends(socket, format!("{order}\r\n").as_bytes());
            self.orders.push(socket);
            self.is_astray |= order.starts_with("REPLICAOF");
        }
    }

    fn read_answers(&mut self) {
        let world = &mut *self.world.borrow_mut();
        let is_answered = |socket: &mut usize| !world.sockets[*socket].to_client.is_empty() || world.sockets[*socket].is_closed;
        let answered: Vec<usize> = self.orders.extract_if(.., is_answered).collect();
        answered.into_iter().for_each(|socket| world.client_leaves(socket));
    }

    /// Ends the process as `end` says, and restarts it.
    pub(crate) fn end(&mut self, worlds: &Worlds, end: End) {
        story::note(|| format!("replica {} ends: {end:?}", self.port()));
        self.life = None;
        network::end(worlds, self.port());
        self.world.borrow_mut().end();
        self.orders.drain(..).for_each(|socket| self.world.borrow_mut().client_leaves(socket));
        // No power cut after a failed sync: a start treats zeros in the middle of a file as corruption.
        if end == End::PowerCut && !self.world.borrow().disk.has_dropped() {
            let World { disk, random, .. } = &mut *self.world.borrow_mut();
            disk.cut_power(random);
        }
        self.begin();
    }
}

/// The node that listens on this port.
fn address(port: u16) -> Option<PrimaryAddress> {
    Some(PrimaryAddress { host: "node".to_owned(), port })
}
