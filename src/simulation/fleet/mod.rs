//! Several simulated nodes as equals, with megabytes of data and peers that are slow: a primary with its replicas ([`replicas`]),
//! a cluster whose slots move ([`slots`]) or whose primaries fail ([`failovers`]), nodes with indexes ([`search`], [`queue`], [`cluster_search`]), or
//! groups that commit by [`majority`].
//!
//! The nodes are those of the main simulation, but there is no oracle. Clients know from their own writes which values
//! a key may have. Time passes slowly while any node has work, so a long wait for a reply is the node's fault.

mod cluster_search;
mod connection;
mod counters;
mod failovers;
mod formation;
mod host;
mod keys;
mod majority;
mod queue;
mod replicas;
mod runs;
mod search;
mod slots;

use super::kernel::World;
use super::random::Random;
use super::runs::Tally;
use super::workload;
use crate::observe::clock::simulated::{self, now};
use connection::{Connection, Heard};
use host::Host;
use kvconfig::load::{Sources, load};
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// The longest that a healthy node may take to answer, whatever its peers do.
const BOUND: Duration = Duration::from_millis(250);
/// The longest that anything may take once the faults are over. An import that only ends by its timeout takes longer.
const PATIENCE: Duration = Duration::from_secs(20);
/// The time that a step takes at most, and the time that passes at most between two steps if no node has work.
const STEP_MICROS: usize = 40;
const IDLE_MICROS: usize = 20_000;

/// The nodes of one history. A node's port is its index plus 1.
struct Fleet {
    /// Declared before `worlds` so that they are dropped first: a world owns its node's directory.
    hosts: Vec<Host>,
    worlds: Vec<Rc<RefCell<World>>>,
    random: Random,
    tally: Tally,
    steps: u64,
}

/// The clients of a history, and the faults that are planned for it.
trait Workload {
    /// Called after each step of the nodes: reads and checks replies, and sends commands.
    fn act(&mut self, fleet: &mut Fleet) -> Result<(), String>;
}

impl Fleet {
    fn new(seed: u64) -> Fleet {
        Fleet { hosts: Vec::new(), worlds: Vec::new(), random: Random::new(seed), tally: Tally::default(), steps: 0 }
    }

    /// Starts a node with an empty disk. Returns its index.
    fn add(&mut self, directives: &[(&str, &str)]) -> usize {
        let port = port_of(self.hosts.len());
        let common = [("save", "\"\""), ("repl-diskless-sync-delay", "0"), ("rdbcompression", "no"), ("rdbchecksum", "no")];
        let lines: Vec<String> = common.iter().chain(directives).map(|(name, value)| format!("{name} {value}")).collect();
        let text = format!("port {port}\n{}", lines.join("\n"));
        let mut config = load(&Sources { input: Some(text.as_bytes()), ..Sources::default() }).expect("valid directives").config;
        config.spread_connections = self.random.chance(70);
        config.merge_shards = super::layout::some_choice(&mut self.random.clone());
        if Random::new(!self.random.clone().next()).chance(super::runs::tiering_percent()) {
            super::tiering::configure(&mut config);
        }
        let world = Rc::new(RefCell::new(World::new(self.random.next(), port)));
        self.worlds.push(world.clone());
        self.hosts.push(Host::new(world, config));
        self.hosts.len() - 1
    }

    /// Runs one step of a random node that has work, lets time pass, and lets the `workload` act.
    fn step(&mut self, workload: &mut impl Workload) -> Result<(), String> {
        self.steps += 1;
        let (count, random) = (self.hosts.len(), &mut self.random);
        let first = random.below(count);
        let has_worked = (first..first + count).any(|at| self.hosts[at % count].step(&self.worlds, random));
        let passed = if has_worked {
            Duration::from_micros(random.below(STEP_MICROS) as u64)
        } else {
            let longest = Duration::from_micros((IDLE_MICROS >> random.below(6)) as u64);
            let due = self.hosts.iter().filter_map(Host::next_deadline).min();
            due.map_or(longest, |due| due.saturating_sub(now()).min(longest))
        };
        if random.chance(2) {
            self.hosts.iter_mut().filter_map(Host::life_mut).for_each(|life| life.work(random, passed));
        }
        simulated::set(Some(now() + passed));
        self.hosts.iter().try_for_each(Host::check_alive)?;
        workload.act(self)
    }

    fn run_for(&mut self, workload: &mut impl Workload, time: Duration) -> Result<(), String> {
        let until = now() + time;
        while now() < until {
            self.step(workload)?;
        }
        Ok(())
    }

    /// Runs steps until `is_done`. `what` says what is wrong if that takes too long.
    fn wait_for<W: Workload>(
        &mut self,
        workload: &mut W,
        what: &str,
        is_done: impl Fn(&Fleet, &W) -> bool,
    ) -> Result<(), String> {
        let until = now() + PATIENCE;
        while !is_done(self, workload) {
            if now() > until {
                return Err(what.to_owned());
            }
            self.step(workload)?;
        }
        Ok(())
    }

    /// Sends commands to a node on a new connection, and returns the replies. Repeats them if the node dies meanwhile.
    fn ask(&mut self, workload: &mut impl Workload, node: usize, lines: &[String]) -> Result<Vec<Vec<u8>>, String> {
        let (mut connection, until) = (Connection::to(node), now() + PATIENCE);
        while now() < until {
            match connection.hear(self) {
                Heard::Replies(replies) => {
                    connection.leave(self);
                    return Ok(replies);
                }
                Heard::Nothing if connection.waits() => {}
                Heard::Nothing | Heard::Closed => _ = connection.send(self, lines),
            }
            self.step(workload)?;
        }
        Err(format!("node {} does not answer {}", port_of(node), workload::text(lines[0].as_bytes())))
    }

    /// Repeats a command until the reply is no error, and returns that reply.
    fn order(&mut self, workload: &mut impl Workload, node: usize, line: &str) -> Result<Vec<u8>, String> {
        let until = now() + PATIENCE;
        loop {
            let reply = self.ask(workload, node, &[line.to_owned()])?.remove(0);
            if !reply.starts_with(b"-") {
                return Ok(reply);
            }
            if now() > until {
                return Err(format!("node {} still answers {line} with {}", port_of(node), workload::text(&reply)));
            }
            self.run_for(workload, Duration::from_millis(100))?;
        }
    }

    /// Whether `replica` has applied all that `primary` has put into its stream.
    fn has_caught_up(&self, replica: usize, primary: usize) -> bool {
        let Some((replica, primary)) = self.hosts[replica].life().zip(self.hosts[primary].life()) else { return false };
        let (own, primary) = (replica.node.replication.facts(), &primary.node.replication);
        let has_all = |applied| applied as i64 >= primary.offset();
        own.id == primary.facts().id && own.upstream.as_ref().is_some_and(|link| link.is_up && has_all(link.applied_offset))
    }

    /// A random time below `most`; short ones are as likely as long ones.
    fn some_time(&mut self, most: Duration) -> Duration {
        let most = most.as_micros() as usize >> self.random.below(6);
        Duration::from_micros(self.random.below(most + 1) as u64)
    }
}

fn port_of(node: usize) -> u16 {
    node as u16 + 1
}
