//! The machine of one node in a fleet: it runs the node's threads, and it can stall, crawl or crash.

use crate::observe::clock::simulated::{AHEAD, BEGINNING, STEPPED_MS, now};
use crate::observe::story;
use crate::simulation::End;
use crate::simulation::kernel::{Act, World};
use crate::simulation::network::{self, Worlds};
use crate::simulation::node::Life;
use crate::simulation::random::Random;
use kvconfig::Config;
use kvconfig::structures::Directory;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// How often the threads that poll are run after another thread has run. They also send messages to each other.
const POLLS: u8 = 2;

pub(crate) struct Host {
    /// `None`: the node is down. Declared before `world` so that it is dropped first: the world owns its directory.
    life: Option<Life>,
    world: Rc<RefCell<World>>,
    config: Config,
    /// The node is down or slow until this time, and healthy from then on.
    pub healthy_from: Duration,
    /// While the node is slow: the time between two of its steps, and the time of the next one.
    period: Duration,
    next_step: Duration,
    /// Only the peers thread and its connections go on.
    pub has_halted_cores: bool,
    /// The writes and syncs that the cores have submitted do not complete.
    pub has_stalled_disk: bool,
    /// How much too fast the clocks run, in thousandths. Such a host's wall clock also jumps by some minutes every two seconds.
    pub drift: u32,
    /// How often the threads that poll have yet to run before the node counts as idle.
    polls: u8,
}

impl Host {
    /// The node starts with the host's first step.
    pub(crate) fn new(world: Rc<RefCell<World>>, config: Config) -> Host {
        let (healthy_from, period, next_step) = (now(), Duration::ZERO, now());
        Host {
            life: None,
            world,
            config,
            healthy_from,
            period,
            next_step,
            has_halted_cores: false,
            has_stalled_disk: false,
            drift: 0,
            polls: 0,
        }
    }

    pub(crate) fn life(&self) -> Option<&Life> {
        self.life.as_ref()
    }

    pub(crate) fn life_mut(&mut self) -> Option<&mut Life> {
        self.life.as_mut()
    }

    pub(crate) fn is_healthy(&self) -> bool {
        self.life.is_some() && now() >= self.healthy_from && !self.has_halted_cores
    }

    pub(crate) fn is_replica(&self) -> bool {
        self.life().is_some_and(|life| life.node.replication.is_replica())
    }

    pub(crate) fn check_alive(&self) -> Result<(), String> {
        self.life().and_then(Life::end).map_or(Ok(()), |end| Err(format!("node {} has ended: {end:?}", self.config.port)))
    }

    /// For the next `time`, the node takes one step in each `period`. It stalls if the two are equal.
    pub(crate) fn slow_down(&mut self, time: Duration, period: Duration) {
        story::note(|| format!("node {} takes a step each {period:?}, for {time:?}", self.config.port));
        (self.healthy_from, self.period, self.next_step) = (now() + time, period, now() + period.min(time));
    }

    /// Lets a node that is slow or down go on at once.
    pub(crate) fn resume(&mut self) {
        self.healthy_from = self.healthy_from.min(now());
        self.next_step = now();
    }

    /// Ends the node's process, and starts it again after `time`.
    pub(crate) fn crash(&mut self, worlds: &Worlds, end: End, time: Duration) {
        let port = self.config.port;
        story::note(|| format!("node {port} ends: {end:?}, for {time:?}"));
        (self.life, self.has_halted_cores) = (None, false);
        self.has_stalled_disk = false;
        (self.healthy_from, self.next_step) = (now() + time, now() + time);
        if self.world.borrow_mut().random.chance(50) {
            network::linger(worlds, port);
        }
        network::end(worlds, port);
        let world = &mut *self.world.borrow_mut();
        world.end();
        if end == End::PowerCut {
            // nodes.conf is not written through the simulated disk, so its newest version survives.
            let path = |world: &World| world.disk.root().join(self.config.cluster_config_file.path());
            let before = path(world);
            world.cut_power();
            if self.config.cluster_enabled {
                std::fs::copy(before, path(world)).expect("a node of a cluster has a nodes.conf");
            }
        }
    }

    /// The time at which the node has work again, unless something arrives before.
    pub(crate) fn next_deadline(&self) -> Option<Duration> {
        match self.life() {
            Some(life) if self.next_step <= now() => life.next_deadline().filter(|due| !self.has_halted_cores || *due > now()),
            _ => Some(self.next_step),
        }
    }

    /// Runs a thread, an action of the kernel or a connection, chosen at random. Returns false if there is nothing to do now.
    pub(crate) fn step(&mut self, worlds: &Worlds, random: &mut Random) -> bool {
        if now() < self.next_step {
            return false;
        }
        AHEAD.set((now() - BEGINNING) * self.drift / 1000);
        let minutes = (now().as_secs() / 2 * u64::from(self.drift) % 21) as i64 - 10;
        STEPPED_MS.set(if self.drift > 0 { minutes * 60_000 } else { 0 });
        let Some(life) = &mut self.life else {
            let cores = 1 + random.below(3);
            story::note(|| format!("node {} begins, with {cores} cores", self.config.port));
            self.config.dir = Directory(self.world.borrow().disk.root());
            self.life = Some(Life::begin(&self.world, self.config.clone(), cores));
            return true;
        };
        let (mut threads, mut acts, peers) = (Vec::new(), Vec::new(), life.peers_thread());
        if self.has_halted_cores {
            self.polls = 0;
            life.run(peers);
        } else {
            life.ready(&self.world.borrow(), &mut threads);
            self.world.borrow().acts(&mut acts);
            acts.retain(|act| !(self.has_stalled_disk && matches!(act, Act::Operate(_))));
        }
        let connections = network::ready_of(worlds, &self.world.borrow());
        let all = threads.len() + acts.len() + connections.len() + usize::from(self.polls > 0);
        if all == 0 {
            return false;
        }
        let chosen = random.below(all);
        if let Some(&thread) = threads.get(chosen) {
            life.run(thread);
            self.polls = POLLS;
        } else if let Some(&act) = acts.get(chosen - threads.len()) {
            self.world.borrow_mut().act(act);
        } else if let Some(&connection) = connections.get(chosen - threads.len() - acts.len()) {
            network::go_on(worlds, connection, random);
        } else {
            let mut looking = Vec::new();
            life.looking(&mut looking);
            looking.into_iter().for_each(|thread| life.run(thread));
            self.polls -= 1;
        }
        self.next_step = self.healthy_from.min(now() + self.period);
        true
    }
}
