//! Histories of a cluster with two shards of three members, and a third primary that only votes in the cluster's elections.
//!
//! A slot moves to the other shard and back, and each time the source's or the target's leader fails. One more round has a
//! failover without a move. The cluster must recover without a nomination; the operator only finishes or repeats the move.

use super::clients::Job;
use super::faults::{Faults, Harm};
use super::ledger::KEYS;
use super::{BURST, POLL_PERIOD, PlannedFault, Progress, Scene, Settings, add_member, status};
use crate::observe::story;
use crate::simulation::fleet::keys::redirected_to;
use crate::simulation::fleet::slots::is_migrating;
use crate::simulation::fleet::{Fleet, formation, port_of};
use crate::simulation::workload;
use kvshard::keyspace::slot::SlotId;
use std::time::Duration;

const SIZE: usize = 3;
const SHARDS: [[usize; SIZE]; 2] = [[0, 3, 4], [1, 5, 6]];
const VOTER: usize = 2;
/// The ledgers' hash tags. Each begins in the shard with its index.
const TAGS: [&str; 2] = ["{b}", "{c}"];
/// Enough to replace a primary.
const FAULT_MAX: Duration = Duration::from_secs(4);
/// How long MIGRATE waits for the target. The operator waits twice as long for any reply.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The commands of a move key by key that nothing interrupts.
const MOVE_COMMANDS: usize = 2 * KEYS + 5;

struct Cluster {
    scene: Scene,
    ids: Vec<String>,
    /// When the cluster last settled: each shard's members with the leader first, and the shard of each of [`TAGS`].
    members: Vec<Vec<usize>>,
    owners: Vec<usize>,
}

/// A slot's way from one shard to the other.
#[derive(Clone, Copy, Debug)]
struct Move {
    slot: SlotId,
    source: usize,
    target: usize,
}

pub(crate) fn history(fleet: &mut Fleet) -> Result<(), String> {
    let mut cluster = Cluster::start(fleet)?;
    let tag = fleet.random.below(TAGS.len());
    let without_move = fleet.random.below(3);
    for round in 0..3 {
        cluster.scene.rest(fleet, |_| false)?;
        if round == without_move { cluster.fail_over(fleet)? } else { cluster.move_slot(fleet, tag)? }
    }
    Ok(())
}

fn shard_of(node: usize) -> usize {
    SHARDS.iter().position(|shard| shard.contains(&node)).unwrap_or(VOTER)
}

fn some_harm(fleet: &mut Fleet) -> Harm {
    use Harm::*;
    *fleet.random.pick(&[Kill, Kill, PowerCut, EmptyRestart, CutLog, Isolation, Isolation, Isolation, Partition, Pause])
}

impl Cluster {
    fn start(fleet: &mut Fleet) -> Result<Cluster, String> {
        let settings = Settings::draw(fleet, SIZE);
        let directives = [
            ("cluster-enabled", "yes"),
            ("cluster-node-timeout", "1500"),
            ("cluster-migration-barrier", "9"),
            ("cluster-require-full-coverage", "no"),
        ];
        for node in 0..=SHARDS.len() * SIZE {
            match node {
                VOTER => _ = fleet.add(&directives),
                _ => add_member(fleet, settings, &directives),
            }
        }
        let mut scene =
            Scene::new(&TAGS, SHARDS.as_flattened(), &[Job::Write, Job::ReadInCluster], Faults::new(SIZE, settings.is_durable));
        let ids = formation::form(fleet, &mut scene, shard_of)?;
        for (tag, shard) in SHARDS.iter().enumerate() {
            let pairs: Vec<String> = (0..KEYS).map(|key| format!("{} \"\"", scene.ledgers[tag].name(key))).collect();
            fleet.order(&mut scene, shard[0], &format!("MSET {}", pairs.join(" ")))?;
        }
        let mut cluster = Cluster { scene, ids, members: Vec::new(), owners: Vec::new() };
        cluster.settle(fleet)?;
        Ok(cluster)
    }

    /// Lets the clients write, often while a follower in this shard is cut off from its leader.
    fn warm_up(&mut self, fleet: &mut Fleet, shard: usize) -> Result<(), String> {
        if fleet.random.chance(40) {
            let follower = *fleet.random.pick(&self.members[shard][1..]);
            self.scene.faults.split(fleet, &self.members[shard][..1], &[follower]);
        }
        self.scene.await_writes(fleet, SHARDS.as_flattened(), TIMEOUT).map(drop)
    }

    fn fail_over(&mut self, fleet: &mut Fleet) -> Result<(), String> {
        let shard = *fleet.random.pick(&self.owners);
        self.warm_up(fleet, shard)?;
        if fleet.random.chance(20) {
            return self.cut_off_from_members(fleet, shard);
        }
        let order = *fleet.random.pick(&[None, None, Some("CLUSTER FAILOVER"), Some("CLUSTER FAILOVER FORCE")]);
        if let Some(order) = order {
            let follower = *fleet.random.pick(&self.members[shard][1..]);
            self.scene.tell(fleet, follower, order);
        }
        if order.is_none() || fleet.random.chance(50) {
            let harm = some_harm(fleet);
            let steps = fleet.random.below(1024);
            self.scene.planned = Some(PlannedFault { victim: self.members[shard][0], harm, time: FAULT_MAX, commands: 0, steps });
        }
        fleet.run_for(&mut self.scene, TIMEOUT)?;
        self.outlast_faults(fleet)?;
        self.settle(fleet)
    }

    /// The other shards still hear the leader, so they do not report it as failed.
    fn cut_off_from_members(&mut self, fleet: &mut Fleet, shard: usize) -> Result<(), String> {
        let (leader, followers) = self.members[shard].split_at(1);
        self.scene.faults.split(fleet, leader, followers);
        self.scene.poll(fleet, |scene, fleet| {
            let statuses = scene.statuses(fleet, followers)?;
            Ok(match status::leader(&statuses) {
                Some(_) => Progress::Done(()),
                None => Progress::Pending(format!("the members do not replace their leader: {statuses:#?}")),
            })
        })?;
        self.outlast_faults(fleet)?;
        self.settle(fleet)
    }

    fn move_slot(&mut self, fleet: &mut Fleet, tag: usize) -> Result<(), String> {
        let source = self.owners[tag];
        let moving = Move { slot: SlotId::of_key(TAGS[tag].as_bytes()), source, target: 1 - source };
        let is_atomic = fleet.random.chance(50);
        story::note(|| format!("{moving:?}; atomic: {is_atomic}"));
        let shard = fleet.random.below(SHARDS.len());
        self.warm_up(fleet, shard)?;
        let steps_max = if is_atomic { 4096 } else { 512 } >> fleet.random.below(4);
        self.scene.planned = Some(PlannedFault {
            victim: self.members[shard][0],
            harm: some_harm(fleet),
            time: if fleet.random.chance(70) { FAULT_MAX } else { fleet.some_time(FAULT_MAX) },
            commands: if is_atomic { 0 } else { 1 + fleet.random.below(MOVE_COMMANDS) },
            steps: fleet.random.below(steps_max),
        });
        if is_atomic {
            self.scene.tell(fleet, self.members[source][0], &self.migration(moving));
            self.outlast_faults(fleet)?;
            self.settle(fleet)?;
            if self.owners[tag] == source {
                fleet.tally.add("majority: atomic moves repeated", 1);
                self.scene.rest(fleet, |_| false)?;
                self.scene.hurry(BURST);
                let line = self.migration(moving);
                fleet.order(&mut self.scene, self.members[source][0], &line)?;
                self.settle(fleet)?;
            }
        } else {
            self.scene.poll(fleet, |scene, fleet| moving.try_key_by_key(scene, fleet, &self.ids))?;
            self.outlast_faults(fleet)?;
            // A leader that was elected after the last command may still have the slot open.
            self.scene.poll(fleet, |scene, fleet| moving.try_key_by_key(scene, fleet, &self.ids))?;
            self.settle(fleet)?;
        }
        fleet.tally.add(if is_atomic { "majority: atomic moves" } else { "majority: moves key by key" }, 1);
        if self.owners[tag] == moving.target { Ok(()) } else { Err(format!("{moving:?} fails without a fault")) }
    }

    fn migration(&self, Move { slot, target, .. }: Move) -> String {
        format!("CLUSTER MIGRATESLOTS SLOTSRANGE {0} {0} NODE {1}", slot.0, self.ids[self.members[target][0]])
    }

    /// Waits until the planned fault has struck and is over, and ends all partitions.
    fn outlast_faults(&mut self, fleet: &mut Fleet) -> Result<(), String> {
        while let Some(planned) = &mut self.scene.planned {
            planned.commands = 0;
            fleet.step(&mut self.scene)?;
        }
        fleet.wait_for(&mut self.scene, "a fault does not end", |_, scene| scene.faults.are_over())?;
        // A leader that was replaced does not know it yet.
        self.scene.hurry(BURST / 2);
        self.scene.heal(fleet)?;
        fleet.run_for(&mut self.scene, POLL_PERIOD)
    }

    /// Waits until the nodes agree, and both shards are whole, serve, and have equal data on their members.
    fn settle(&mut self, fleet: &mut Fleet) -> Result<(), String> {
        let (members, owners) = self.scene.poll(fleet, |scene, fleet| {
            let mut members = Vec::new();
            for shard in &SHARDS {
                let statuses = scene.statuses(fleet, shard)?;
                match status::whole(&statuses, SIZE) {
                    Some(whole) => members.push(whole),
                    None => return Ok(Progress::Pending(format!("a shard does not become whole: {statuses:#?}"))),
                }
            }
            let owners = match agreed_owners(scene, fleet)? {
                Progress::Done(owners) => owners,
                Progress::Pending(why) => return Ok(Progress::Pending(why)),
            };
            scene.rest(fleet, |_| true)?;
            for (tag, owner) in owners.iter().enumerate() {
                if let Some(why) = scene.probe(fleet, tag, *owner)? {
                    return Ok(Progress::Pending(why));
                }
            }
            Ok(Progress::Done((members, owners)))
        })?;
        let failovers = members.iter().zip(&self.members).filter(|(new, old)| new[0] != old[0]).count();
        fleet.tally.add("majority: failovers in a cluster", failovers as u64);
        self.members = members;
        self.owners = owners.into_iter().map(shard_of).collect();
        self.scene.faults.restore_votes();
        self.owners.iter().enumerate().try_for_each(|(tag, shard)| self.scene.compare(fleet, tag, &SHARDS[*shard]))
    }
}

/// The node that serves each of [`TAGS`], once all nodes name the same, no move is left, and no other shard has keys of the slot.
fn agreed_owners(scene: &mut Scene, fleet: &mut Fleet) -> Result<Progress<Vec<usize>>, String> {
    let of_tag = |tag: &str| [format!("EXISTS {tag}"), format!("CLUSTER COUNTKEYSINSLOT {}", SlotId::of_key(tag.as_bytes()).0)];
    let of_node = ["CLUSTER NODES", "CLUSTER GETSLOTMIGRATIONS"].map(str::to_owned);
    let lines: Vec<String> = of_node.into_iter().chain(TAGS.into_iter().flat_map(of_tag)).collect();
    let mut agreed = Vec::new();
    for node in 0..fleet.hosts.len() {
        let replies = fleet.ask(scene, node, &lines)?;
        let [nodes, jobs] = [0, 1].map(|at| String::from_utf8_lossy(&replies[at]));
        let owner = |replies: &[Vec<u8>]| {
            let owner = workload::number(&replies[0]).map(|_| node).or_else(|| redirected_to(&replies[0]))?;
            (shard_of(owner) == shard_of(node) || workload::number(&replies[1]) == Some(0)).then_some(owner)
        };
        let has_roles = nodes.matches("slave").count() == fleet.hosts.len() - formation::SHARDS;
        let is_open = is_migrating(&jobs) || ["fail", "handshake", "disconnected", "["].iter().any(|word| nodes.contains(word));
        match replies[2..].chunks(2).map(owner).collect::<Option<Vec<usize>>>() {
            Some(owners) if has_roles && !is_open && (node == 0 || owners == agreed) => agreed = owners,
            _ => {
                let view = String::from_utf8_lossy(&replies.concat()).replace("\r\n", " ");
                return Ok(Progress::Pending(format!(
                    "the cluster does not settle: node {} answers {lines:?} with\n{view}",
                    port_of(node)
                )));
            }
        }
    }
    Ok(Progress::Done(agreed))
}

impl Move {
    /// Takes the move from any state to its end, between the present leaders. Gives up at the first command that fails.
    fn try_key_by_key(self, scene: &mut Scene, fleet: &mut Fleet, ids: &[String]) -> Result<Progress<()>, String> {
        let sources = scene.statuses(fleet, &SHARDS[self.source])?;
        let targets = scene.statuses(fleet, &SHARDS[self.target])?;
        let Some((source, target)) = status::leader(&sources).zip(status::leader(&targets)) else {
            return Ok(Progress::Pending(format!("a shard has no leader: {sources:#?} {targets:#?}")));
        };
        let stuck = |reply: &[u8]| Ok(Progress::Pending(format!("{self:?} does not end: {}", workload::text(reply))));
        let set_slot = |action: &str, node: usize| format!("CLUSTER SETSLOT {} {action} {}", self.slot.0, ids[node]);
        let mut reply = operate(scene, fleet, target.node, &set_slot("IMPORTING", source.node))?;
        if reply.starts_with(b"+") {
            reply = operate(scene, fleet, source.node, &set_slot("MIGRATING", target.node))?;
        }
        while reply.starts_with(b"+") {
            reply = operate(scene, fleet, source.node, &format!("CLUSTER GETKEYSINSLOT {} 1", self.slot.0))?;
            if let Some(key) = workload::items(&reply).and_then(|keys| workload::bulk(keys.first()?).map(workload::text)) {
                scene.hurry(1);
                let line = format!("MIGRATE 127.0.0.1 {} {key} 0 {} REPLACE", port_of(target.node), TIMEOUT.as_millis());
                reply = operate(scene, fleet, source.node, &line)?;
            }
        }
        let ends = ["*0", "-ERR I'm already the owner", "-ERR I'm not the owner"];
        // A source that has restarted meanwhile may list no keys although its shard has some.
        let later = scene.statuses(fleet, &[source.node])?.remove(0);
        if !(ends.iter().any(|end| reply.starts_with(end.as_bytes())) && later.leads() && source.is_primary_until(&later)) {
            return stuck(&reply);
        }
        for node in [target.node, source.node] {
            let reply = operate(scene, fleet, node, &set_slot("NODE", target.node))?;
            if reply.starts_with(b"-") {
                return stuck(&reply);
            }
        }
        Ok(Progress::Done(()))
    }
}

/// Sends one command of a move, which brings the planned fault nearer, and returns the reply.
fn operate(scene: &mut Scene, fleet: &mut Fleet, node: usize, line: &str) -> Result<Vec<u8>, String> {
    if let Some(planned) = &mut scene.planned {
        planned.commands = planned.commands.saturating_sub(1);
    }
    let reply = scene.try_ask(fleet, node, line, 2 * TIMEOUT)?;
    story::note(|| format!("node {} answers {line}: {}", port_of(node), workload::text(&reply)));
    Ok(reply)
}
