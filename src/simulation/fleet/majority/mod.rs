//! Histories of nodes with `replication-commit majority`: one [`group`] under a careless operator and real Sentinels, or the shards of a [`cluster`].
//!
//! [`clients`] write and read on all nodes all the time, and a [`ledger`] checks each reply. Nothing may be lost, whatever the
//! [`faults`] are. After each round the faults end: the group must then serve, become whole, and have equal data on all nodes.
//! The harness learns roles and seats only from INFO ([`status`]), as an operator does.

mod clients;
pub(crate) mod cluster;
mod faults;
pub(crate) mod group;
mod ledger;
mod status;

use super::connection::{Connection, Heard};
use super::{BOUND, Fleet, PATIENCE, Workload, port_of};
use crate::observe::clock::simulated::now;
use crate::observe::story;
use crate::simulation::watch::Watch;
use crate::simulation::workload;
use clients::{Client, Job};
use faults::{Faults, Harm};
use ledger::{KEYS, Ledger};
use status::{INFO, Status};
use std::time::Duration;

/// In thousandths.
const DRIFT_MAX: usize = 100;
const POLL_PERIOD: Duration = Duration::from_millis(200);
/// The commands that a client sends in a hurry.
const BURST: usize = 4;

/// The clients and the faults of a history.
struct Scene {
    ledgers: Vec<Ledger>,
    clients: Vec<Client>,
    faults: Faults,
    /// The connections of commands whose replies nobody waits for.
    orders: Vec<Connection>,
    planned: Option<PlannedFault>,
    sentinels: Vec<Watch>,
}

/// A fault that strikes after the operator has sent so many `commands`, and so many `steps` later.
struct PlannedFault {
    victim: usize,
    harm: Harm,
    time: Duration,
    commands: usize,
    steps: usize,
}

/// The outcome of a look at the nodes.
enum Progress<T> {
    Done(T),
    /// What is still wrong.
    Pending(String),
}

/// What the members of a history have in common.
#[derive(Clone, Copy, Debug)]
struct Settings {
    size: usize,
    is_durable: bool,
    /// All have an append-only file. Otherwise some do.
    has_logs: bool,
    has_leases: bool,
}

impl Settings {
    fn draw(fleet: &mut Fleet, size: usize) -> Settings {
        let is_durable = fleet.random.chance(55);
        let settings =
            Settings { size, is_durable, has_logs: is_durable || fleet.random.chance(60), has_leases: fleet.random.chance(50) };
        story::note(|| format!("{settings:?}"));
        settings
    }
}

/// Starts a node for a group, with these and some random directives.
fn add_member(fleet: &mut Fleet, settings: Settings, directives: &[(&str, &str)]) {
    let Settings { is_durable, has_logs, has_leases, .. } = settings;
    let size = settings.size.to_string();
    let random = &mut fleet.random;
    let common = [
        ("replication-commit", "majority"),
        ("replication-members", &size),
        ("replica-announce-ip", "127.0.0.1"),
        ("appendonly", if has_logs || random.chance(30) { "yes" } else { "no" }),
        ("replication-reads", if has_leases && random.chance(90) { "lease" } else { "quorum" }),
        ("appendfsync", if is_durable { "always" } else { "everysec" }),
        ("repl-backlog-size", *random.pick(&["1kb", "16kb", "1mb"])),
        ("repl-diskless-sync", *random.pick(&["yes", "yes", "no"])),
        ("repl-diskless-load", *random.pick(&["disabled", "on-empty-db", "swapdb"])),
    ];
    let node = fleet.add(&[&common, directives].concat());
    fleet.hosts[node].drift = fleet.random.below(DRIFT_MAX) as u32;
}

impl Workload for Scene {
    fn act(&mut self, fleet: &mut Fleet) -> Result<(), String> {
        self.clients.iter_mut().try_for_each(|client| client.act(fleet, &mut self.ledgers))?;
        self.orders.retain_mut(|order| {
            if let Heard::Replies(replies) = order.hear(fleet) {
                story::note(|| format!("node {} answers the operator: {}", port_of(order.node), workload::text(&replies[0])));
                order.leave(fleet);
            }
            order.waits()
        });
        for sentinel in &mut self.sentinels {
            sentinel.step(&fleet.worlds);
        }
        self.faults.expire(fleet, now());
        if let Some(planned) = self.planned.as_mut().filter(|planned| planned.commands == 0) {
            planned.steps = planned.steps.saturating_sub(1);
            if let Some(PlannedFault { victim, harm, time, .. }) = self.planned.take_if(|planned| planned.steps == 0) {
                self.faults.strike(fleet, victim, harm, time);
            }
        }
        Ok(())
    }
}

impl Scene {
    /// There is a ledger for each prefix, and on each of the `nodes` a client for each job. The clients rest at first.
    fn new(prefixes: &[&str], nodes: &[usize], jobs: &[Job], faults: Faults) -> Scene {
        let ledgers = prefixes.iter().copied().map(Ledger::new).collect();
        let clients = nodes.iter().flat_map(|node| jobs.iter().map(|job| Client::new(*job, *node))).collect();
        Scene { ledgers, clients, faults, orders: Vec::new(), planned: None, sentinels: Vec::new() }
    }

    /// Sends a command without waiting for the reply.
    fn tell(&mut self, fleet: &Fleet, node: usize, line: &str) {
        story::note(|| format!("the operator tells node {}: {}", port_of(node), workload::text(line.as_bytes())));
        let mut connection = Connection::to(node);
        connection.send(fleet, &[line.to_owned()]);
        self.orders.push(connection);
    }

    /// Sends a command once. Returns the reply, or an error reply of its own if the node is down or exceeds the `limit`.
    fn try_ask(&mut self, fleet: &mut Fleet, node: usize, line: &str, limit: Duration) -> Result<Vec<u8>, String> {
        let until = now() + limit;
        let mut connection = Connection::to(node);
        let mut reply = b"-no reply\r\n".to_vec();
        connection.send(fleet, &[line.to_owned()]);
        while connection.waits() && now() < until {
            fleet.step(self)?;
            if let Heard::Replies(mut replies) = connection.hear(fleet) {
                reply = replies.remove(0);
            }
        }
        connection.leave(fleet);
        Ok(reply)
    }

    fn statuses(&mut self, fleet: &mut Fleet, nodes: &[usize]) -> Result<Vec<Status>, String> {
        nodes.iter().map(|node| Ok(Status::new(*node, &self.try_ask(fleet, *node, INFO, BOUND)?))).collect()
    }

    /// Repeats `look` until it is done, which it must be within [`PATIENCE`].
    fn poll<T>(
        &mut self,
        fleet: &mut Fleet,
        mut look: impl FnMut(&mut Scene, &mut Fleet) -> Result<Progress<T>, String>,
    ) -> Result<T, String> {
        let until = now() + PATIENCE;
        loop {
            match look(self, fleet)? {
                Progress::Done(outcome) => return Ok(outcome),
                Progress::Pending(why) if now() > until => return Err(why),
                Progress::Pending(_) => fleet.run_for(self, POLL_PERIOD)?,
            }
        }
    }

    fn hurry(&mut self, commands: usize) {
        self.clients.iter_mut().for_each(|client| client.hurry(commands));
    }

    /// Lets the chosen clients rest and all others work. Waits until the former have their replies.
    fn rest(&mut self, fleet: &mut Fleet, is_chosen: impl Fn(&Client) -> bool) -> Result<(), String> {
        self.clients.iter_mut().for_each(|client| client.rests = is_chosen(client));
        let is_quiet = |_: &Fleet, scene: &Scene| scene.clients.iter().all(|client| !client.rests || client.is_idle());
        fleet.wait_for(self, "a client gets no answer", is_quiet)
    }

    /// Runs until the clients of these `nodes` have had a few more writes acknowledged. Returns false if the `limit` comes first.
    fn await_writes(&mut self, fleet: &mut Fleet, nodes: &[usize], limit: Duration) -> Result<bool, String> {
        let counts = |client: &&Client| client.job == Job::Write && nodes.contains(&client.home);
        let served = |scene: &Scene| scene.clients.iter().filter(counts).map(|client| client.served).sum::<usize>();
        let goal = served(self) + BURST;
        let until = now() + limit;
        self.hurry(BURST);
        while served(self) < goal && now() < until {
            fleet.step(self)?;
        }
        Ok(served(self) >= goal)
    }

    fn heal(&mut self, fleet: &mut Fleet) -> Result<(), String> {
        for node in self.faults.heal(fleet) {
            // After several failures the node's own next attempt is a minute away.
            fleet.ask(self, node, &["BGREWRITEAOF".to_owned()])?;
        }
        Ok(())
    }

    /// Writes to a ledger's keys on the `leader`, and reads them there. Says what has failed, if anything.
    fn probe(&mut self, fleet: &mut Fleet, ledger: usize, leader: usize) -> Result<Option<String>, String> {
        let write = self.ledgers[ledger].begin(0..1);
        let floor = self.ledgers[ledger].floor();
        let append = format!("redis.call('APPEND', KEYS[1], '{}')", ledger::entry(write));
        let names = self.ledgers[ledger].names(0..KEYS);
        // The write proves that the values are a primary's.
        let line = format!("EVAL \"{append} return redis.call('MGET', unpack(KEYS))\" {KEYS} {names}");
        let reply = self.try_ask(fleet, leader, &line, PATIENCE)?;
        let Some(items) = workload::items(&reply) else {
            return Ok(Some(format!("node {} does not serve: {}", port_of(leader), workload::text(&reply))));
        };
        let checked = self.ledgers[ledger].observe(0..KEYS, floor, &clients::values(&items));
        checked.map(|()| None).map_err(|why| format!("at rest, node {}: {why}", port_of(leader)))
    }

    /// Waits until these nodes have equal values in a ledger's keys, and as many keys. The clients must rest.
    fn compare(&mut self, fleet: &mut Fleet, ledger: usize, nodes: &[usize]) -> Result<(), String> {
        // Outside a cluster READONLY is refused, and not needed.
        let lines = ["READONLY".to_owned(), "DBSIZE".to_owned(), format!("MGET {}", self.ledgers[ledger].names(0..KEYS))];
        self.poll(fleet, |scene, fleet| {
            let first = fleet.ask(scene, nodes[0], &lines)?;
            for &node in &nodes[1..] {
                let other = fleet.ask(scene, node, &lines)?;
                if other[1..] != first[1..] || other[2].starts_with(b"-") {
                    let shown = [&first, &other].map(|replies| String::from_utf8_lossy(&replies[1..].concat()).into_owned());
                    return Ok(Progress::Pending(format!(
                        "nodes {} and {} differ: {shown:#?}",
                        port_of(nodes[0]),
                        port_of(node)
                    )));
                }
            }
            Ok(Progress::Done(()))
        })
    }
}
