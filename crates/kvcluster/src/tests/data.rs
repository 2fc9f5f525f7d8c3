//! The data of simulated clusters: each slot has one value, which is the number of the last write to it.
//!
//! Clients write to all nodes all the time. No node may serve a slot without its last acknowledged write, despite slot migrations
//! and manual failovers. Only writes made just before a primary *failed* may be lost, because replication is asynchronous.

use super::world::{Host, World, slots_of};
use crate::slot_map::SlotMap;
use crate::{Export, Exported};
use kvshard::ShardId;
use kvshard::effects::write_command;
use kvshard::keyspace::slot::{SLOTS, SlotId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Clients use every n-th slot.
const SLOT_DISTANCE: u16 = 64;
/// Keys per exported batch.
const KEYS_AT_ONCE: usize = 2;

/// Write attempts per node and round.
const TRIES: usize = 50;

/// A node's data and its cores' slot map.
#[derive(Default)]
pub(crate) struct Data {
    pub values: BTreeMap<u16, u64>,
    /// The replication offset.
    pub offset: u64,
    pub map: Option<Arc<SlotMap>>,
    /// Slots being exported, each with the value last sent to the target.
    leaving: BTreeMap<u16, Option<u64>>,
}

impl Data {
    pub(crate) fn set(&mut self, slot: u16, value: u64) {
        self.values.insert(slot, value);
        self.offset += 1;
    }

    pub(crate) fn drop_slots(&mut self, slots: &[SlotId]) {
        self.values.retain(|slot, _| !slots.contains(&SlotId(*slot)));
        self.offset += 1;
    }

    pub(crate) fn export(&mut self, order: &Export) {
        match order {
            Export::Begin(slots) => self.leaving = slots.iter().map(|slot| (slot.0, None)).collect(),
            Export::Next { .. } => {}
            Export::End => self.leaving.clear(),
        }
    }

    pub(crate) fn is_exporting(&self) -> bool {
        !self.leaving.is_empty()
    }

    /// The next keys for the other node.
    pub(crate) fn exported(&mut self) -> Exported {
        let changed = |(slot, sent): (&u16, &Option<u64>)| {
            self.values.get(slot).copied().filter(|value| Some(*value) != *sent).map(|value| (*slot, value))
        };
        let mut next: Vec<(u16, u64)> = self.leaving.iter().filter_map(changed).collect();
        let left = next.len().saturating_sub(KEYS_AT_ONCE);
        next.truncate(KEYS_AT_ONCE);
        let mut commands = Vec::new();
        for (slot, value) in &next {
            self.leaving.insert(*slot, Some(*value));
            write_command(&mut commands, [b"SET", slot.to_string().as_bytes(), value.to_string().as_bytes()].into_iter());
        }
        Exported { core: ShardId::FIRST, commands, replies: next.len(), left, failure: None }
    }
}

/// The last acknowledged write to a slot, and the node that has it.
struct Last {
    host: Host,
    value: Option<u64>,
    /// Nodes that have failed and were replaced, but may not know it yet. Writes that they acknowledge are lost.
    replaced: BTreeSet<Host>,
    /// The node that last began to migrate the slot.
    source: Host,
}

/// The clients' record of acknowledged writes.
#[derive(Default)]
pub(crate) struct Clients {
    last: BTreeMap<u16, Last>,
    writes: u64,
    /// Per node: whether it is in a manual failover and has all of its primary's data.
    exact: BTreeMap<Host, bool>,
}

impl World {
    /// Records the initial slot owners: the first `primaries` hosts.
    pub(super) fn deal_slots(&mut self, primaries: usize) {
        for slot in (0..SLOTS).step_by(usize::from(SLOT_DISTANCE)) {
            let host = (0..primaries).find(|host| usize::from(slot) <= slots_of(*host, primaries).1).unwrap_or_default();
            self.clients.last.insert(slot, Last { host, value: None, replaced: BTreeSet::new(), source: host });
        }
    }

    /// Writes to every node that accepts writes, then copies the primaries' data to their replicas.
    pub(super) fn write_and_replicate(&mut self) {
        for host in 0..self.members.len() {
            self.write_somewhere(host);
        }
        for host in 0..self.members.len() {
            let Some(primary) = self.members[host].follows.filter(|_| self.works(host)) else { continue };
            let is_cut = self.cut.contains(&(host, primary)) || self.cut.contains(&(primary, host));
            if self.works(primary) && !is_cut && self.random.below(3) > 0 {
                let values = self.members[primary].data.values.clone();
                let offset = self.members[primary].data.offset;
                let now = self.now;
                let replica = &mut self.members[host];
                replica.data.values = values;
                replica.data.offset = offset;
                replica.heard_ms = now;
                replica.is_linked = true;
            }
        }
    }

    /// Tries to write to random slots on one node.
    pub(super) fn write_somewhere(&mut self, host: Host) {
        let member = &self.members[host];
        if !self.works(host) || member.is_paused || member.follows.is_some() {
            return;
        }
        let Some(map) = member.data.map.clone() else { return };
        for _ in 0..TRIES {
            let slot = self.random.below(u64::from(SLOTS / SLOT_DISTANCE)) as u16 * SLOT_DISTANCE;
            if map.is_plain(SlotId(slot)) {
                self.write(host, slot);
            }
        }
    }

    fn write(&mut self, host: Host, slot: u16) {
        let has = self.members[host].data.values.get(&slot).copied();
        let last = &self.clients.last[&slot];
        if last.replaced.contains(&host) {
            return;
        }
        let other = last.host;
        let wanted = last.value;
        let is_whole = other == host && has == wanted;
        assert!(is_whole, "node {host} serves slot {slot} with {has:?}, node {other} has {wanted:?}:\n{}", self.story(60));
        self.clients.writes += 1;
        let value = self.clients.writes;
        self.members[host].data.set(slot, value);
        self.clients.last.get_mut(&slot).expect("all slots are dealt").value = Some(value);
    }

    /// Updates the expected slot owners if the node's log line reports a failover or a slot handover.
    pub(super) fn judge(&mut self, host: Host, line: &str) {
        let exact = self.clients.exact.entry(host).or_default();
        if line.starts_with("All master replication stream processed") {
            *exact = true;
        } else if line.starts_with("Manual failover") {
            *exact = false;
        } else if line.starts_with("Failover election won") {
            let is_exact = std::mem::take(exact);
            for slot in self.machine(host).view.topology.own().slots.iter().collect::<Vec<_>>() {
                self.hand_over(host, slot, is_exact && !self.has_failed_unheard(slot, host));
            }
        } else if let Some((ranges, _)) = line.trim_start_matches("Slots").split_once(" begin to move") {
            for slot in slots_in(ranges) {
                self.clients.last.entry(slot.0).and_modify(|last| last.source = host);
            }
        } else if let Some(ranges) = line.strip_prefix("Slots").and_then(|line| line.strip_suffix(" have come.")) {
            slots_in(ranges).into_iter().for_each(|slot| self.arrive(host, slot));
        } else if let Some((ranges, "The target node has gone at the end.")) =
            line.trim_start_matches("Slots").split_once(" do not move: ")
        {
            slots_in(ranges).into_iter().for_each(|slot| self.hand_over(host, slot, false));
        }
    }

    /// Whether the slot has gone from the primary of `replica` to a third node, which has failed before `replica` heard of that.
    fn has_failed_unheard(&self, slot: SlotId, replica: Host) -> bool {
        let third =
            self.clients.last.get(&slot.0).map(|last| last.host).filter(|host| self.members[replica].follows != Some(*host));
        third.is_some_and(|third| !self.works(third) || self.cut.contains(&(third, replica)))
    }

    /// The target of a source that was replaced is in the source's position: its writes are lost once it hears of the successor.
    fn arrive(&mut self, host: Host, slot: SlotId) {
        match self.clients.last.get_mut(&slot.0) {
            Some(last) if last.replaced.contains(&last.source) => drop(last.replaced.insert(host)),
            _ => self.hand_over(host, slot, true),
        }
    }

    /// No replaced node may have won a slot back. Call this when all nodes run and agree.
    pub(super) fn check_owners(&self) {
        for (slot, last) in &self.clients.last {
            assert_eq!(self.owner(0, *slot), Some(self.id(last.host)), "slot {slot}, node {}:\n{}", last.host, self.story(60));
        }
    }

    /// `is_exact`: the node must have all acknowledged writes, and nobody else may serve the slot any more.
    fn hand_over(&mut self, host: Host, slot: SlotId, is_exact: bool) {
        let Some(last) = self.clients.last.get_mut(&slot.0) else { return };
        let before = std::mem::replace(&mut last.host, host);
        last.replaced.remove(&host);
        if !is_exact && before != host {
            last.replaced.insert(before);
            last.value = self.members[host].data.values.get(&slot.0).copied();
        }
    }
}

/// The slots of ` 0-99 101`.
fn slots_in(ranges: &str) -> Vec<SlotId> {
    let range = |range: &str| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        Some(first.parse::<u16>().ok()?..=last.parse::<u16>().ok()?)
    };
    ranges.split_ascii_whitespace().filter_map(range).flatten().map(SlotId).collect()
}
