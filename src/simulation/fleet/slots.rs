//! Histories of a cluster whose slots move, as a whole or key by key, while the source or the target stalls, crawls or crashes.
//!
//! Each round has one move, and faults for one node that are aimed at stages of the move. Then the cluster must settle: all nodes
//! name the same owner, no migration is left, and only the owner's shard has keys of a slot. A move that has failed is repeated
//! without a fault, and must succeed. The [clients](super::keys) check the data all the time, and every key after each round.
//!
//! Replication is asynchronous, so any failover may lose acknowledged writes. A primary that is to be replaced therefore dies in
//! two steps: its cores halt, and its process ends once the replica has the stream. Nothing may be lost then.

use super::formation::{SHARDS, form};
use super::keys::{Client, Key, Operation, Rules, redirected_to};
use super::{Fleet, PATIENCE, Workload, port_of};
use crate::observe::clock::simulated::now;
use crate::observe::story;
use crate::simulation::{End, network, workload};
use kvcluster::slot_map::SlotMap;
use kvshard::keyspace::slot::SlotId;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The hash tags of the slots with keys. The first two shards begin with two of them each.
const TAGS: [&str; 5] = ["b", "f", "c", "g", "a"];
const CLIENTS: usize = 4;
/// A client's keys in each slot, of which one is a list.
const KEYS_EACH: usize = 6;
const ROUNDS: usize = 5;
const NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest fault: more than a source waits before it reclaims its slots.
const FAULT_MAX: Duration = Duration::from_secs(8);
/// For how many steps of a move the clients hurry.
const HURRIED_STEPS: u64 = 4000;

/// Three primaries with `appendfsync always`, which come back from their files.
pub(crate) fn with_restarts(fleet: &mut Fleet) -> Result<(), String> {
    history(fleet, 0, &[("appendonly", "yes"), ("appendfsync", "always")])
}

/// The two shards between which slots move have a replica each, which replaces a primary that crashes.
pub(crate) fn with_failovers(fleet: &mut Fleet) -> Result<(), String> {
    let logs = *fleet.random.pick(&["yes", "no"]);
    history(fleet, 2, &[("appendonly", logs), ("cluster-migration-barrier", "9")])
}

fn history(fleet: &mut Fleet, replicas: usize, directives: &[(&str, &str)]) -> Result<(), String> {
    let timeout = NODE_TIMEOUT.as_millis().to_string();
    let common = [("cluster-enabled", "yes"), ("cluster-node-timeout", &timeout), ("cluster-require-full-coverage", "no")];
    (0..SHARDS + replicas).for_each(|_| _ = fleet.add(&[&common, directives].concat()));
    let mut cluster = Cluster::new(fleet.hosts.len());
    cluster.ids = form(fleet, &mut cluster, |node| node % SHARDS)?;
    cluster.settle(fleet)?;
    cluster.run_on_all_keys(fleet, |key, fleet| key.filling(&mut fleet.random))?;
    for _ in 0..ROUNDS {
        let mut moving = cluster.choose_move(fleet);
        cluster.faults = Fault::aimed_at(&moving, fleet);
        while !cluster.try_move(fleet, &moving)? {
            (moving.source, moving.target) = (primary_of(fleet, moving.source), primary_of(fleet, moving.target));
        }
    }
    Ok(())
}

/// The node that is now the primary in the shard of `node`.
fn primary_of(fleet: &Fleet, node: usize) -> usize {
    replica_of(fleet, node).filter(|_| fleet.hosts[node].is_replica()).unwrap_or(node)
}

/// The other node in the shard of `node`. Node `n` belongs to shard `n % SHARDS`.
fn replica_of(fleet: &Fleet, node: usize) -> Option<usize> {
    (0..fleet.hosts.len()).find(|other| *other != node && other % SHARDS == node % SHARDS)
}

/// Whether a reply to CLUSTER GETSLOTMIGRATIONS lists a migration that has not ended.
pub(crate) fn is_migrating(jobs: &str) -> bool {
    ["connecting", "snapshotting", "waiting-to-pause", "failover-paused"].iter().any(|state| jobs.contains(state))
}

fn slot_of(tag: usize) -> SlotId {
    SlotId::of_key(TAGS[tag].as_bytes())
}

#[derive(Clone, Debug)]
struct Move {
    /// Indexes into [`TAGS`].
    tags: Vec<usize>,
    source: usize,
    target: usize,
    way: Way,
}

/// How slots move: by CLUSTER MIGRATESLOTS, by CLUSTER MIGRATION IMPORT, or by CLUSTER SETSLOT and MIGRATE.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Way {
    Pushed,
    Pulled,
    KeyByKey,
}

/// How far a move has come, as far as the nodes show it to their cores.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Stage {
    Asked,
    Importing,
    Paused,
    Taken,
    Released,
}

impl Move {
    fn stage(&self, fleet: &Fleet) -> Stage {
        let (slot, node) = (slot_of(self.tags[0]), |node: usize| fleet.hosts[node].life().map(|life| &life.node));
        let shows = |at, is_so: &dyn Fn(&SlotMap) -> bool| {
            node(at).and_then(|node| node.slots.as_ref()).is_some_and(|slots| is_so(&slots.map()))
        };
        if shows(self.source, &|map| !map.has_keys(slot)) {
            Stage::Released
        } else if shows(self.target, &|map| map.has_channels(slot)) {
            Stage::Taken
        } else if node(self.source).is_some_and(|node| node.replication.pauses_writes.load(Ordering::Relaxed)) {
            Stage::Paused
        } else if shows(self.target, &|map| map.is_importing(slot)) {
            Stage::Importing
        } else {
            Stage::Asked
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Harm {
    Stall,
    Crawl,
    /// The connections that the node has made break.
    Cut,
    Crash(End),
    Failover,
}

/// A fault that strikes `steps` steps after a move has reached a `stage`.
#[derive(Debug)]
struct Fault {
    victim: usize,
    harm: Harm,
    stage: Stage,
    steps: usize,
}

impl Fault {
    /// The faults for a move, the first one last.
    fn aimed_at(moving: &Move, fleet: &mut Fleet) -> Vec<Fault> {
        use {Harm::*, Stage::*};
        let (has_replicas, random) = (fleet.hosts.len() > SHARDS, &mut fleet.random);
        let crash = if has_replicas { Failover } else { Crash(*random.pick(&[End::Killed, End::PowerCut])) };
        let victim = *random.pick(&[moving.source, moving.target]);
        let fault = |victim, harm, stage, steps| Fault { victim, harm, stage, steps };
        match random.below(10) {
            0 => Vec::new(),
            // The target's claim does not get onto the bus.
            1 | 2 => vec![fault(moving.target, crash, Released, random.below(16)), fault(moving.target, Cut, Paused, 0)],
            3 | 4 => vec![fault(victim, crash, Importing, random.below(512))],
            _ => {
                let harm = *random.pick(&[crash, crash, crash, Stall, Stall, Crawl, Cut]);
                let stage = *random.pick(&[Importing, Paused, Paused, Taken]);
                let steps_max = if stage == Importing { 2048 } else { 512 } >> random.below(8);
                vec![fault(victim, harm, stage, random.below(steps_max))]
            }
        }
    }

    fn strike(&self, fleet: &mut Fleet) {
        // A primary that is replaced while it is slow loses the writes that it takes when it wakes.
        let longest = if replica_of(fleet, self.victim).is_some() { NODE_TIMEOUT / 3 } else { FAULT_MAX };
        let time = if fleet.random.chance(50) { longest } else { fleet.some_time(longest) };
        let host = &mut fleet.hosts[self.victim];
        match self.harm {
            Harm::Stall => host.slow_down(time, time),
            Harm::Crawl => host.slow_down(time, time / 500),
            Harm::Cut => network::cut(&fleet.worlds, port_of(self.victim), &mut fleet.random),
            Harm::Crash(end) => host.crash(&fleet.worlds, end, time),
            Harm::Failover => {
                story::note(|| format!("the cores of node {} halt", port_of(self.victim)));
                host.has_halted_cores = true;
            }
        }
    }
}

/// The cluster's clients and its administrator.
struct Cluster {
    clients: Vec<Client>,
    rules: Rules,
    /// The nodes' ids.
    ids: Vec<String>,
    /// For each of [`TAGS`], the node that served it when the cluster last settled.
    owners: Vec<usize>,
    /// The move under way, and for how many of its steps the clients have hurried.
    moving: Option<Move>,
    hurried_steps: u64,
    /// The faults that have yet to strike, the next one last, and the latest stage that the move has reached.
    faults: Vec<Fault>,
    stage: Stage,
}

impl Workload for Cluster {
    fn act(&mut self, fleet: &mut Fleet) -> Result<(), String> {
        if let Some(moving) = &self.moving {
            self.stage = self.stage.max(moving.stage(fleet));
            self.rules.hurries = self.stage > Stage::Asked && self.hurried_steps < HURRIED_STEPS;
            self.hurried_steps += u64::from(self.rules.hurries);
        }
        if let Some(fault) = self.faults.last_mut().filter(|fault| self.stage >= fault.stage) {
            fault.steps = fault.steps.saturating_sub(1);
            if let Some(fault) = self.faults.pop_if(|fault| fault.steps == 0) {
                fleet.tally.add(&format!("faults: {:?}", fault.harm), 1);
                fleet.tally.add(&format!("faults at the stage {:?}", self.stage), 1);
                fault.strike(fleet);
            }
        }
        if let Some(dying) = fleet.hosts.iter().position(|host| host.has_halted_cores) {
            end_if_replicated(fleet, dying);
        }
        self.clients.iter_mut().try_for_each(|client| client.act(fleet, &self.rules))
    }
}

/// Kills a node whose cores have halted, once its replica has the stream. It stays down until it has been replaced.
fn end_if_replicated(fleet: &mut Fleet, node: usize) {
    if replica_of(fleet, node).is_some_and(|replica| fleet.has_caught_up(replica, node)) {
        fleet.hosts[node].crash(&fleet.worlds, End::Killed, 3 * NODE_TIMEOUT);
    }
}

impl Cluster {
    fn new(nodes: usize) -> Cluster {
        let keys = |client: usize| {
            let of_tag = |tag| (0..KEYS_EACH).map(move |at| Key::new(format!("{{{tag}}}{client}.{at}"), at == 0));
            TAGS.into_iter().flat_map(of_tag).collect()
        };
        Cluster {
            clients: (0..CLIENTS).map(|client| Client::new(keys(client), nodes)).collect(),
            rules: Rules { rests: true, ..Rules::default() },
            ids: Vec::new(),
            owners: Vec::new(),
            moving: None,
            hurried_steps: 0,
            faults: Vec::new(),
            stage: Stage::Asked,
        }
    }

    fn choose_move(&self, fleet: &mut Fleet) -> Move {
        let has_replicas = fleet.hosts.len() > SHARDS;
        let (shards, random) = (if has_replicas { fleet.hosts.len() - SHARDS } else { SHARDS }, &mut fleet.random);
        let movable: Vec<usize> = (0..TAGS.len()).filter(|tag| self.owners[*tag] % SHARDS < shards).collect();
        let first = *random.pick(&movable);
        let source = self.owners[first];
        // After a failover, a move key by key needs an operator's repair.
        let way = *random.pick(&[Way::Pushed, Way::Pushed, Way::Pulled, if has_replicas { Way::Pushed } else { Way::KeyByKey }]);
        let is_taken = |tag: &usize| *tag == first || way != Way::KeyByKey && self.owners[*tag] == source && random.chance(50);
        let tags = movable.into_iter().filter(is_taken).collect();
        let shard = (source % SHARDS + 1 + random.below(shards - 1)) % shards;
        Move { tags, source, target: primary_of(fleet, shard), way }
    }

    /// Runs a move, lets the cluster settle, and checks all keys. Returns whether the slots have moved.
    fn try_move(&mut self, fleet: &mut Fleet, moving: &Move) -> Result<bool, String> {
        story::note(|| format!("{moving:?}, {:?}", self.faults));
        let harm = self.faults.first().map(|fault| fault.harm);
        // A MIGRATE that is cut off leaves a key on both nodes. As in Redis, the copy shows if the source's key is then deleted.
        let keeps_keys = moving.way == Way::KeyByKey && matches!(harm, Some(Harm::Cut | Harm::Crash(_)));
        self.rules = Rules { moving: moving.tags.iter().copied().map(slot_of).collect(), keeps_keys, ..Rules::default() };
        (self.moving, self.stage, self.hurried_steps) = (Some(moving.clone()), Stage::Asked, 0);
        let ranges: Vec<String> = self.rules.moving.iter().map(|slot| format!("{0} {0}", slot.0)).collect();
        let (ranges, target) = (ranges.join(" "), self.ids[moving.target].clone());
        match moving.way {
            Way::Pushed => {
                _ = fleet.order(self, moving.source, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {ranges} NODE {target}"))?
            }
            Way::Pulled => _ = fleet.order(self, moving.target, &format!("CLUSTER MIGRATION IMPORT {ranges}"))?,
            Way::KeyByKey => self.move_keys(fleet, moving)?,
        }
        fleet
            .wait_for(self, "a move does not advance", |_, cluster| cluster.faults.is_empty() && cluster.stage > Stage::Asked)?;
        fleet.wait_for(self, "a node does not recover", |fleet, _| fleet.hosts.iter().all(|host| host.is_healthy()))?;
        self.settle(fleet)?;
        (self.moving, self.rules.rests) = (None, true);
        self.run_on_all_keys(fleet, |_, _| Operation::Read)?;
        let is_in = |node: usize| moving.tags.iter().all(|tag| self.owners[*tag] % SHARDS == node % SHARDS);
        let has_moved = is_in(moving.target);
        if !(has_moved || harm.is_some() && is_in(moving.source)) {
            return Err(format!("after {moving:?} with the fault {harm:?}, the owners are {:?}", self.owners));
        }
        fleet.tally.add(&format!("moves: {:?}, {}", moving.way, if has_moved { "done" } else { "failed" }), 1);
        Ok(has_moved)
    }

    /// Moves a slot as `redis-cli --cluster reshard` does, but repeats each command until it succeeds.
    fn move_keys(&mut self, fleet: &mut Fleet, Move { tags, source, target, .. }: &Move) -> Result<(), String> {
        let (slot, from, to) = (slot_of(tags[0]).0, self.ids[*source].clone(), self.ids[*target].clone());
        fleet.order(self, *target, &format!("CLUSTER SETSLOT {slot} IMPORTING {from}"))?;
        fleet.order(self, *source, &format!("CLUSTER SETSLOT {slot} MIGRATING {to}"))?;
        loop {
            let keys =
                workload::items(&fleet.order(self, *source, &format!("CLUSTER GETKEYSINSLOT {slot} 4"))?).unwrap_or_default();
            let keys: Vec<String> = keys.iter().filter_map(|key| workload::bulk(key)).map(workload::text).collect();
            if keys.is_empty() {
                break;
            }
            let (port, timeout, keys) = (port_of(*target), PATIENCE.as_millis(), keys.join(" "));
            fleet.order(self, *source, &format!("MIGRATE 127.0.0.1 {port} \"\" 0 {timeout} REPLACE KEYS {keys}"))?;
        }
        [target, source]
            .into_iter()
            .try_for_each(|node| fleet.order(self, *node, &format!("CLUSTER SETSLOT {slot} NODE {to}")).map(drop))
    }

    /// Waits until nothing is [`Self::unsettled`].
    fn settle(&mut self, fleet: &mut Fleet) -> Result<(), String> {
        let until = now() + PATIENCE;
        loop {
            fleet.run_for(self, Duration::from_millis(300))?;
            self.send_back_strays(fleet)?;
            match self.unsettled(fleet)? {
                None => return Ok(()),
                Some(why) if now() > until => return Err(format!("the cluster does not settle: {why}")),
                Some(_) => {}
            }
        }
    }

    /// Returns replicas to their shards. As in Redis, a primary that comes back follows the node of whose claim it hears last,
    /// which may be the target of its last move instead of its heir.
    fn send_back_strays(&mut self, fleet: &mut Fleet) -> Result<(), String> {
        for node in 0..fleet.hosts.len() {
            let follows =
                fleet.hosts[node].life().and_then(|life| life.node.replication.facts().upstream.as_ref().map(|to| to.port));
            if let Some((port, heir)) = follows.zip(replica_of(fleet, node))
                && port != port_of(heir)
                && !fleet.hosts[heir].is_replica()
            {
                fleet.tally.add("former primaries that follow another shard", 1);
                fleet.order(self, node, &format!("CLUSTER REPLICATE {}", self.ids[heir]))?;
            }
        }
        Ok(())
    }

    /// Asks all nodes for their views. Describes one that is not final, or else notes the slots' owners.
    fn unsettled(&mut self, fleet: &mut Fleet) -> Result<Option<String>, String> {
        let of_tag = |tag: usize| [format!("EXISTS {}", TAGS[tag]), format!("CLUSTER COUNTKEYSINSLOT {}", slot_of(tag).0)];
        let of_node = ["CLUSTER NODES", "CLUSTER GETSLOTMIGRATIONS"].map(str::to_owned);
        let lines: Vec<String> = of_node.into_iter().chain((0..TAGS.len()).flat_map(of_tag)).collect();
        let mut views = Vec::new();
        for node in 0..fleet.hosts.len() {
            let (replies, port) = (fleet.ask(self, node, &lines)?, port_of(node));
            let [nodes, jobs] = [0, 1].map(|at| String::from_utf8_lossy(&replies[at]).replace("\r\n", " "));
            let has_roles =
                nodes.matches("slave").count() == fleet.hosts.len() - SHARDS && nodes.matches("master").count() == SHARDS;
            if !has_roles || ["fail", "handshake", "disconnected", "["].iter().any(|word| nodes.contains(word)) {
                return Ok(Some(format!("node {port} knows these nodes:\n{nodes}")));
            }
            if is_migrating(&jobs) {
                return Ok(Some(format!("node {port} has a migration: {jobs}")));
            }
            if fleet.hosts[node].is_replica() && !fleet.has_caught_up(node, primary_of(fleet, node)) {
                return Ok(Some(format!("node {port} is behind its primary")));
            }
            let mut owners = Vec::new();
            for (tag, replies) in TAGS.iter().zip(replies[2..].chunks(2)) {
                let Some(owner) = workload::number(&replies[0]).map(|_| node).or_else(|| redirected_to(&replies[0])) else {
                    return Ok(Some(format!("node {port} answers {}", workload::text(&replies[0]))));
                };
                if owner % SHARDS != node % SHARDS && workload::number(&replies[1]) != Some(0) {
                    return Ok(Some(format!("node {port} keeps keys of {{{tag}}}: {}", workload::text(&replies[1]))));
                }
                owners.push(owner);
            }
            views.push(owners);
        }
        if views.iter().any(|view| *view != views[0]) {
            return Ok(Some(format!("the nodes name different owners: {views:?}")));
        }
        self.owners = views.swap_remove(0);
        Ok(None)
    }

    /// Runs an operation on each key, on the owner of its slot, once the clients have come to rest.
    fn run_on_all_keys(&mut self, fleet: &mut Fleet, choose: impl Fn(&Key, &mut Fleet) -> Operation) -> Result<(), String> {
        fleet.wait_for(self, "a client gets no answer", |_, cluster| cluster.clients.iter().all(Client::is_idle))?;
        for tag in 0..TAGS.len() {
            let (slot, owner) = (slot_of(tag), self.owners[tag]);
            let keys = self.clients.iter().flat_map(|client| &client.keys).filter(|key| key.slot == slot);
            let with_line = |key: &Key| {
                let operation = choose(key, fleet);
                (operation, key.line(operation))
            };
            let (operations, lines): (Vec<Operation>, Vec<String>) = keys.map(with_line).unzip();
            let replies = fleet.ask(self, owner, &lines)?;
            let keys = self.clients.iter_mut().flat_map(|client| &mut client.keys).filter(|key| key.slot == slot);
            for ((key, operation), reply) in keys.zip(operations).zip(replies) {
                key.answered(operation, &reply).map_err(|why| format!("at rest, node {}: {why}", port_of(owner)))?;
            }
        }
        Ok(())
    }
}
