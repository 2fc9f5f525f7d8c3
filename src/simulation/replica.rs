//! A node that clients do not talk to: it follows the one that they talk to, or another replica.

use super::kernel::{ClientEnd, World};
use super::network::{self, Worlds};
use super::node::Life;
use super::oracle::Changes;
use super::random::Random;
use super::{End, config};
use crate::config::Config;
use crate::config::structures::{Directory, PrimaryAddress};
use crate::observe::story;
use crate::replication::history::ReplId;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// What an administrator tells a replica now and then. `#`: the node that it is to follow; `?`: the port of any node, or of none. What is written while it
/// follows nobody is lost when it follows again.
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

pub struct Replica {
    /// It is dropped before its world, which has its folder.
    life: Option<Life>,
    pub world: Rc<RefCell<World>>,
    /// Its `replicaof` says whom the node follows, but for what it was told since.
    pub config: Config,
    /// What clients have changed while they talked to it.
    pub changes: Changes,
    /// The sockets on which orders were given that are not answered.
    orders: Vec<usize>,
    /// It was told to follow nobody, or may not have heard yet that it is to follow its primary again.
    pub is_astray: bool,
}

impl Replica {
    /// A replica that begins with an empty disk. `logs`: it has its data set in an append-only file, whatever else it has.
    pub fn new(seed: u64, port: u16, follows: u16, logs: bool) -> Replica {
        let mut world = World::new(seed ^ u64::from(port), port);
        let config = Config { replicaof: address(follows), ..config(&mut world) };
        // Only a snapshot tells a node that starts where it stands in its primary's history.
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

    pub fn port(&self) -> u16 {
        self.world.borrow().port
    }

    /// The port of the node that it is to follow.
    pub fn follows(&self) -> u16 {
        self.config.replicaof.as_ref().expect("a replica").port
    }

    pub fn life(&self) -> &Life {
        self.life.as_ref().expect("one ends only for the next to begin")
    }

    /// The replica has become the primary, and the other way round.
    pub fn change_places(&mut self, world: &mut Rc<RefCell<World>>, life: &mut Option<Life>, config: &mut Config) {
        story::note(|| "the nodes change places".to_owned());
        std::mem::swap(&mut self.world, world);
        std::mem::swap(&mut self.life, life);
        std::mem::swap(&mut self.config, config);
        (self.config.replicaof, config.replicaof) = (address(world.borrow().port), None);
        self.is_astray = false;
        for (life, is_witnessed) in [(&mut self.life, false), (life, true)] {
            life.as_mut().expect("both run").is_witnessed = is_witnessed;
        }
    }

    /// Whether it has applied the stream of this history up to this offset.
    pub fn has(&self, id: ReplId, offset: u64) -> bool {
        let facts = self.life().node.replication.facts();
        facts.id == id && facts.upstream.as_ref().is_some_and(|upstream| upstream.is_up && upstream.applied_offset >= offset)
    }

    /// Whether it has no connection to its primary, or does not have its data set yet.
    pub fn is_lost(&self) -> bool {
        self.life().node.replication.is_link_down()
    }

    /// Whether an order was given that is not carried out. SHUTDOWN closes its connection before the node has ended.
    pub fn is_ordered(&self) -> bool {
        !self.orders.is_empty() || self.life().node.shutdown.is_requested()
    }

    /// Whether it may still run commands of clients that it had as a primary. The oracle would not see them.
    pub fn has_clients(&self) -> bool {
        self.world.borrow().sockets.iter().any(|(_, socket)| socket.client_end == Some(ClientEnd::Reset) && !socket.is_closed)
    }

    /// Whether it has more of its primary's history than the primary itself: somebody counts wrong.
    pub fn is_ahead_of(&self, primary: &Life) -> bool {
        let (own, primary) = (&self.life().node.replication, &primary.node.replication);
        own.facts().id == primary.facts().id && own.offset() > primary.offset()
    }

    /// Where it stands, for the reader of a failure.
    pub fn shown(&self) -> String {
        let end = self.life().end();
        format!(
            "replica {}: {:?}\n{:?}\n{}",
            self.port(),
            self.life().node.replication.facts().upstream,
            end,
            self.life().shown()
        )
    }

    /// Something happens in the replica, chosen by `random`. False: nothing can, until time has passed.
    pub fn step(&mut self, random: &mut Random) -> bool {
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

    /// Threads that look for a change by themselves look. A node that was told to end begins anew.
    pub fn look(&mut self, worlds: &Worlds) -> Result<(), String> {
        let mut looking = Vec::new();
        self.life().looking(&mut looking);
        looking.into_iter().for_each(|thread| self.run(thread));
        self.read_answers();
        let persistence = &self.life().node.persistence;
        if persistence.aof().begins_anew && persistence.is_founded.load(std::sync::atomic::Ordering::Relaxed) {
            return Err("a replica relies on a log that it is about to begin anew".to_owned());
        }
        match self.life().end() {
            None => {}
            Some(Err(why)) if self.world.borrow().disk.fault.is_none() => return Err(format!("a replica has given up: {why}")),
            Some(_) => self.end(worlds, End::Shutdown),
        }
        Ok(())
    }

    /// Time has passed; see [`Life::work`].
    pub fn work(&mut self, random: &mut Random, passed: Duration) {
        self.life.as_mut().expect("one ends only for the next to begin").work(random, passed);
    }

    /// The replica's process or machine fails, or its disk does or works again, or somebody tells it something.
    pub fn suffer(&mut self, worlds: &Worlds, random: &mut Random) {
        match random.below(8) {
            0 => self.end(worlds, End::PowerCut),
            1 => self.end(worlds, End::Killed),
            2 | 3 if self.life().has_begun() => self.world.borrow_mut().disk.change_fault(random),
            _ => self.tell(&random.pick(ORDERS).replace('?', &(1 + random.below(4)).to_string())),
        }
    }

    /// Gives an order, on a connection of its own.
    pub fn tell(&mut self, order: &str) {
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

    /// The process ends in this way, and the next one begins.
    fn end(&mut self, worlds: &Worlds, end: End) {
        story::note(|| format!("replica {} ends: {end:?}", self.port()));
        self.life = None;
        network::end(worlds, self.port());
        self.world.borrow_mut().end();
        self.orders.drain(..).for_each(|socket| self.world.borrow_mut().client_leaves(socket));
        // Zeros amid a file are damage to a start.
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
