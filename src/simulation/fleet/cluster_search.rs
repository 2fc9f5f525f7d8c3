//! A cluster whose slots move and whose nodes are cut off or restart, beside one node with the same documents.
//!
//! Readers ask any node, and have to get that one node's reply. Only during a fault may they get an error.

use super::connection::{Connection, Heard};
use super::formation::{SHARDS, form};
use super::{Fleet, PATIENCE, Workload, port_of};
use crate::simulation::{End, network, workload};
use kvshard::keyspace::slot::SlotId;
use std::time::Duration;

/// The last is a replica.
const NODES: usize = SHARDS + 1;
const KEYS_EACH: usize = 6;
const ROUNDS: usize = 6;
/// Each hash tag, with its first owner.
const TAGS: [(&str, usize); 5] = [("b", 0), ("f", 0), ("c", 1), ("g", 1), ("a", 2)];
const DEFINITIONS: [&str; 2] = [
    "FT.CREATE all SCHEMA t TEXT n NUMERIC v VECTOR HNSW 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2",
    "FT.CREATE tagged PREFIX 1 {b} SCHEMA t TEXT",
];
const QUERIES: [&str; 5] = [
    "FT.SEARCH all re*|blue WITHSCORES NOCONTENT LIMIT 0 99",
    "FT.SEARCH all * SORTBY n DESC LIMIT 2 3",
    "FT.SEARCH all '*=>[KNN 7 @v $v]' NOCONTENT PARAMS 2 v 4 DIALECT 2",
    "FT.AGGREGATE all * GROUPBY 1 @n REDUCE COUNT 0",
    "FT.SEARCH tagged re*|blue WITHSCORES NOCONTENT",
];

pub(super) fn history(fleet: &mut Fleet) -> Result<(), String> {
    let readers = &mut Readers::default();
    for _ in 0..NODES {
        let cluster = [("cluster-enabled", "yes"), ("cluster-replica-no-failover", "yes"), ("cluster-node-timeout", "5000")];
        fleet.add(&[&cluster[..], &[("appendonly", "yes"), ("appendfsync", "always")]].concat());
    }
    let ids = form(fleet, readers, |_| 0)?;
    let single = fleet.add(&[]);
    for (tag, owner) in TAGS {
        for key in 0..KEYS_EACH {
            let text = [(); 3].map(|()| *fleet.random.pick(&["red", "rest", "blue", "grey", ""])).join(" ");
            let write = format!("HSET {{{tag}}}{key} t '{text}' n {0} v {0}", fleet.random.below(10));
            [owner, single].into_iter().try_for_each(|node| fleet.order(readers, node, &write).map(drop))?;
        }
    }
    for line in DEFINITIONS {
        [fleet.random.below(SHARDS), single].into_iter().try_for_each(|node| fleet.order(readers, node, line).map(drop))?;
    }
    readers.expected = fleet.ask(readers, single, &QUERIES.map(String::from))?;
    let mut owners = TAGS;
    for round in 0..ROUNDS {
        recover(fleet, readers)?;
        let (tag, owner) = &mut owners[fleet.random.below(TAGS.len())];
        let target = (*owner + 1 + fleet.random.below(SHARDS - 1)) % SHARDS;
        move_slot(fleet, readers, tag, [std::mem::replace(owner, target), target], &ids)?;
        if fleet.random.chance(40) {
            change_during_fault(fleet, readers, round)?;
        }
    }
    Ok(())
}

fn move_slot(
    fleet: &mut Fleet,
    readers: &mut Readers,
    tag: &str,
    [source, target]: [usize; 2],
    ids: &[String],
) -> Result<(), String> {
    let slot = SlotId::of_key(tag.as_bytes()).0;
    let mut steps = vec![(source, format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {}", ids[target]))];
    if fleet.random.chance(60) {
        let set = |node: usize, state, other: usize| (node, format!("CLUSTER SETSLOT {slot} {state} {}", ids[other]));
        steps = vec![set(target, "IMPORTING", source), set(source, "MIGRATING", target)];
        for key in 0..KEYS_EACH {
            // COPY leaves the key on both nodes, as a MIGRATE does whose reply is lost.
            let options = fleet.random.chance(30).then_some("COPY").into_iter().chain(["REPLACE"]);
            steps.extend(
                options.map(|option| (source, format!("MIGRATE 127.0.0.1 {} {{{tag}}}{key} 0 9000 {option}", port_of(target)))),
            );
        }
        steps.extend([set(target, "NODE", target), set(source, "NODE", target)]);
    }
    for (node, line) in steps {
        fleet.order(readers, node, &line)?;
        let pause = fleet.some_time(Duration::from_millis(10));
        fleet.run_for(readers, pause)?;
    }
    for node in 0..NODES {
        let settled = if node == target { ":1".into() } else { format!("-MOVED {slot} 127.0.0.1:{}", port_of(target)) };
        await_reply(fleet, readers, node, &format!("EXISTS {{{tag}}}0"), &settled)?;
    }
    Ok(())
}

/// One primary misses the creation of an index and the removal of another.
fn change_during_fault(fleet: &mut Fleet, readers: &mut Readers, round: usize) -> Result<(), String> {
    let victim = fleet.random.below(SHARDS);
    let other = (victim + 1) % SHARDS;
    fleet.order(readers, victim, &format!("FT.CREATE old{round} SCHEMA t TEXT"))?;
    readers.is_healthy = false;
    if fleet.random.chance(50) {
        fleet.hosts[victim].crash(&fleet.worlds, End::Killed, Duration::from_millis(500));
    } else {
        (0..NODES)
            .filter(|&node| node != victim)
            .for_each(|node| network::partition(&fleet.worlds, port_of(victim), port_of(node)));
    }
    fleet.order(readers, other, &format!("FT._DROPINDEXIFX old{round}"))?;
    fleet.order(readers, other, &format!("FT._CREATEIFNX new{round} SCHEMA t TEXT"))?;
    network::heal(&fleet.worlds);
    for node in 0..NODES {
        await_reply(fleet, readers, node, &format!("FT.SYNDUMP new{round}"), "*0")?;
        await_reply(fleet, readers, node, &format!("FT.SYNDUMP old{round}"), &format!("-old{round}: no such index"))?;
    }
    Ok(())
}

/// Waits until each node can search.
fn recover(fleet: &mut Fleet, readers: &mut Readers) -> Result<(), String> {
    for (node, line) in (0..NODES).flat_map(|node| [(node, QUERIES[1]), (node, QUERIES[4])]) {
        fleet.order(readers, node, line)?;
    }
    readers.is_healthy = true;
    Ok(())
}

fn await_reply(fleet: &mut Fleet, readers: &mut Readers, node: usize, line: &str, start: &str) -> Result<(), String> {
    const PAUSE: Duration = Duration::from_millis(50);
    for _ in 0..PATIENCE.as_millis() / PAUSE.as_millis() {
        if fleet.ask(readers, node, &[line.into()])?[0].starts_with(start.as_bytes()) {
            return Ok(());
        }
        fleet.run_for(readers, PAUSE)?;
    }
    Err(format!("node {} never answers {line} with {start}", port_of(node)))
}

#[derive(Default)]
struct Readers {
    /// For each query; empty while the documents are written.
    expected: Vec<Vec<u8>>,
    /// Each connection with its query, and whether no fault has overlapped that.
    asking: Vec<(Connection, usize, bool)>,
    is_healthy: bool,
}

impl Workload for Readers {
    fn act(&mut self, fleet: &mut Fleet) -> Result<(), String> {
        for (connection, query, is_undisturbed) in &mut self.asking {
            *is_undisturbed &= self.is_healthy;
            let Heard::Replies(replies) = connection.hear(fleet) else { continue };
            let is_right = replies[0] == self.expected[*query];
            if !is_right && (*is_undisturbed || !replies[0].starts_with(b"-")) {
                return Err(format!(
                    "node {} answers {} with {}",
                    port_of(connection.node),
                    QUERIES[*query],
                    workload::text(&replies[0])
                ));
            }
            fleet.tally.add(if is_right { "searches" } else { "refused searches" }, 1);
            connection.leave(fleet);
        }
        self.asking.retain(|(connection, ..)| connection.waits());
        if self.asking.len() < 3 && !self.expected.is_empty() && fleet.random.below(if self.is_healthy { 100 } else { 500 }) == 0
        {
            let mut connection = Connection::to(fleet.random.below(NODES));
            let query = fleet.random.below(QUERIES.len());
            connection.send(fleet, &[QUERIES[query].into()]);
            self.asking.push((connection, query, true));
        }
        Ok(())
    }
}
