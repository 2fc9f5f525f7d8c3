//! Histories of a cluster in which one shard's nodes are cut off, paused, restarted or left without a working disk, while its
//! operator orders failovers and adds a replica from another shard. All clocks drift.
//!
//! A failover may lose the latest writes, but none that all replicas had. So each round begins with a write that they get, and from
//! then on every node that serves the slot must show it. After the round's fault the cluster must recover on its own.

use super::connection::{Connection, Heard};
use super::formation::{SHARDS, form};
use super::{Fleet, PATIENCE, Workload, port_of};
use crate::observe::clock::simulated::now;
use crate::observe::story;
use crate::simulation::{End, network, workload};
use std::time::Duration;

const NODES: usize = 6;
/// The nodes of the shard that has the faults.
const SHARD: [usize; 3] = [0, 3, 4];
/// The replica of the second node, whose offset is the higher one.
const NEWCOMER: usize = 5;
const ROUNDS: i64 = 3;
/// Enough to replace a primary.
const FAULT_MAX: Duration = Duration::from_secs(12);
const DRIFT_MAX: usize = 50;
const VISIT_PERIOD: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    Partition,
    Pause,
    Disk,
    Restart(End),
    EmptyRestart,
}

/// A client for each node of the shard. It writes whenever the node lets it, and checks the replicated write.
struct Visitors {
    /// Each with the last round whose write was replicated when it sent its commands.
    connections: Vec<(Connection, i64)>,
    round: i64,
    next_visit: Duration,
}

impl Workload for Visitors {
    fn act(&mut self, fleet: &mut Fleet) -> Result<(), String> {
        for (connection, round) in &mut self.connections {
            if let Heard::Replies(replies) = connection.hear(fleet)
                && let Some(found) = workload::number(&replies[1]).filter(|found| found < round)
            {
                return Err(format!("node {} serves {found} of {round} replicated writes", port_of(connection.node)));
            }
            if now() >= self.next_visit && !connection.waits() {
                *round = self.round;
                connection.send(fleet, &["INCR {b}visits", "SCARD {b}rounds"].map(str::to_owned));
            }
        }
        if now() >= self.next_visit {
            self.next_visit = now() + VISIT_PERIOD;
        }
        Ok(())
    }
}

pub(crate) fn history(fleet: &mut Fleet) -> Result<(), String> {
    let connections = SHARD.into_iter().chain([NEWCOMER]).map(|node| (Connection::to(node), 0)).collect();
    let visitors = &mut Visitors { connections, round: 0, next_visit: now() };
    add_nodes(fleet);
    let ids = form(fleet, visitors, |node| usize::from(node == NEWCOMER))?;
    for round in 1..=ROUNDS {
        let primary = settle(fleet, visitors)?;
        fleet.order(visitors, primary, &format!("SADD {{b}}rounds {round}"))?;
        fleet.order(visitors, 1, &format!("SET {{c}} {}", "x".repeat(20_000)))?;
        settle(fleet, visitors)?;
        visitors.round = round;
        let fault = *fleet.random.pick(&[
            Fault::Partition,
            Fault::Pause,
            Fault::Disk,
            Fault::Restart(End::Killed),
            Fault::Restart(End::PowerCut),
            Fault::EmptyRestart,
        ]);
        if primary != NEWCOMER && fleet.random.chance(50) {
            network::partition(&fleet.worlds, port_of(NEWCOMER), port_of(primary));
            fleet.order(visitors, NEWCOMER, &format!("CLUSTER REPLICATE {}", ids[primary]))?;
        }
        if fault != Fault::EmptyRestart && fleet.random.chance(40) {
            let node = *fleet.random.pick(&SHARD);
            fleet.ask(visitors, node, &["CLUSTER FAILOVER".to_owned()])?;
        }
        let delay = fleet.some_time(Duration::from_millis(300));
        fleet.run_for(visitors, delay)?;
        let victim = if fleet.random.chance(60) { primary } else { *fleet.random.pick(&SHARD) };
        suffer(fleet, visitors, victim, fault)?;
        let heir = settle(fleet, visitors)?;
        fleet.tally.add("failovers", u64::from(heir != primary));
        if workload::number(&fleet.order(visitors, heir, "SCARD {b}rounds")?) != Some(round) {
            return Err(format!("node {} lacks replicated writes after {fault:?}", port_of(heir)));
        }
        if heir != NEWCOMER {
            fleet.order(visitors, NEWCOMER, &format!("CLUSTER REPLICATE {}", ids[1]))?;
        }
    }
    Ok(())
}

fn add_nodes(fleet: &mut Fleet) {
    let validity = *fleet.random.pick(&["0", "10"]);
    for _ in 0..NODES {
        let node = fleet.add(&[
            ("cluster-enabled", "yes"),
            ("cluster-node-timeout", "2000"),
            ("cluster-migration-barrier", "9"),
            ("cluster-replica-validity-factor", validity),
            ("appendonly", "yes"),
            ("appendfsync", "always"),
        ]);
        fleet.hosts[node].drift = fleet.random.below(DRIFT_MAX) as u32;
    }
}

/// Lets a fault begin and end.
fn suffer(fleet: &mut Fleet, visitors: &mut Visitors, victim: usize, fault: Fault) -> Result<(), String> {
    // A primary that returns empty before it is replaced stays the primary, as in Redis.
    let time = if fault == Fault::EmptyRestart || fleet.random.chance(30) { FAULT_MAX } else { fleet.some_time(FAULT_MAX) };
    story::note(|| format!("node {}: {fault:?} for {time:?}", port_of(victim)));
    fleet.tally.add(&format!("faults: {fault:?}"), 1);
    match fault {
        Fault::Partition => {
            let others = (0..NODES).filter(|other| *other != victim && fleet.random.chance(85));
            others.for_each(|other| network::partition(&fleet.worlds, port_of(victim), port_of(other)));
        }
        Fault::Pause => fleet.hosts[victim].slow_down(time, time),
        Fault::Disk => fleet.worlds[victim].borrow_mut().disk.change_fault(&mut fleet.random),
        Fault::Restart(end) => fleet.hosts[victim].crash(&fleet.worlds, end, time),
        Fault::EmptyRestart => {
            fleet.worlds[victim].borrow_mut().disk.forget_all();
            fleet.hosts[victim].crash(&fleet.worlds, End::PowerCut, time);
        }
    }
    fleet.run_for(visitors, time)?;
    fleet.worlds[victim].borrow_mut().disk.fault = None;
    network::heal(&fleet.worlds);
    if fault == Fault::Disk {
        // After several failures the node's own next attempt is a minute away.
        fleet.ask(visitors, victim, &["BGREWRITEAOF".to_owned()])?;
    }
    // A manual failover may still be under way.
    fleet.run_for(visitors, Duration::from_secs(6).saturating_sub(time))
}

/// Waits until all nodes agree, and have all data on their disks. Returns the shard's primary.
fn settle(fleet: &mut Fleet, visitors: &mut Visitors) -> Result<usize, String> {
    let until = now() + PATIENCE;
    loop {
        fleet.run_for(visitors, Duration::from_millis(300))?;
        let mut doubt = None;
        for node in 0..NODES {
            let view = String::from_utf8_lossy(&fleet.ask(visitors, node, &["CLUSTER NODES".to_owned()])?[0]).into_owned();
            let is_sound =
                view.matches("slave").count() == NODES - SHARDS && !view.contains("fail") && !view.contains("disconnected");
            let is_appended = fleet.hosts[node].life().is_some_and(|life| life.node.persistence.is_appended());
            let follows = |primary: usize| !fleet.hosts[primary].is_replica() && fleet.has_caught_up(node, primary);
            if !is_sound || !is_appended || (fleet.hosts[node].is_replica() && !(0..NODES).any(follows)) {
                doubt = Some(format!("node {} is behind, or has a wrong view:\n{view}", port_of(node)));
            }
        }
        let primaries: Vec<usize> = SHARD.into_iter().chain([NEWCOMER]).filter(|node| !fleet.hosts[*node].is_replica()).collect();
        match (doubt, &primaries[..]) {
            (None, &[primary]) => return Ok(primary),
            (doubt, _) if now() > until => {
                return Err(format!("the cluster does not settle on {primaries:?}: {}", doubt.unwrap_or_default()));
            }
            _ => {}
        }
    }
}
