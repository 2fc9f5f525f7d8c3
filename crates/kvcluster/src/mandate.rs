//! A shard whose members commit by majority: a replica wins their election before it asks for the cluster's votes, and learns
//! from them which slots the shard has.
//!
//! The bus may lag, so the leader commits a *record* of its slots before anything depends on a change:
//!
//! ```text
//! epoch=<n> own=<ranges> disposable=<ranges> {migrating=<slot>/<node>} {importing=<slot>/<node>}
//! {copy=<slot>/<hash>} [leaving=<ranges>/<node>/<job>/<epoch>]
//! ```
//!
//! An atomic move is then a two-phase commit. The source commits `leaving` before it sends END. The target commits the slots as its
//! own before it claims them. A source, or its successor, repeats END until the target's shard has answered, and never reclaims.

use super::copies::{CopyState, KeyId};
use super::export::Job;
use super::node::NodeId;
use super::requests::{range, slot};
use super::slots::SlotSet;
use super::topology::NodeKey;
use super::{Cluster, EPOCH_MAX};
use kvshard::keyspace::slot::SlotId;
use std::collections::BTreeMap;
use std::fmt::Write;

/// Whether the members of this node's shard have elected it.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub enum Mandate {
    /// The shard replicates asynchronously.
    #[default]
    Unneeded,
    Lacking,
    Held,
}

/// Imported slots that this node has accepted, and has yet to claim.
pub(super) struct Arrival {
    pub slots: SlotSet,
    pub source: NodeId,
    pub epoch: u64,
}

#[derive(Default)]
struct Record {
    epoch: u64,
    own: SlotSet,
    disposable: SlotSet,
    migrating: BTreeMap<SlotId, NodeId>,
    importing: BTreeMap<SlotId, NodeId>,
    copies: Vec<KeyId>,
    leaving: Option<(Job, u64)>,
}

impl Record {
    fn parse(now: i64, text: &str) -> Option<Record> {
        let node = |word: &str| NodeId::parse(word.as_bytes());
        let epoch = |word: &str| word.parse().ok().filter(|epoch| *epoch < EPOCH_MAX);
        let mut record = Record::default();
        for field in text.split(' ') {
            match field.split(['=', '/']).collect::<Vec<_>>()[..] {
                ["epoch", number] => record.epoch = epoch(number)?,
                ["own", slots] => record.own = parse_ranges(slots)?,
                ["disposable", slots] => record.disposable = parse_ranges(slots)?,
                ["migrating", at, to] => _ = record.migrating.insert(slot(at.as_bytes()).ok()?, node(to)?),
                ["importing", at, from] => _ = record.importing.insert(slot(at.as_bytes()).ok()?, node(from)?),
                ["copy", at, hash] => record.copies.push(KeyId { slot: slot(at.as_bytes()).ok()?, hash: hash.parse().ok()? }),
                ["leaving", slots, to, name, number] => {
                    record.leaving = Some((Job::new(now, node(name)?, node(to)?, parse_ranges(slots)?), epoch(number)?));
                }
                _ => return None,
            }
        }
        Some(record)
    }
}

fn ranges(slots: &SlotSet) -> String {
    slots.ranges().into_iter().map(|(first, last)| format!("{first}-{last}")).collect::<Vec<_>>().join(",")
}

fn parse_ranges(text: &str) -> Option<SlotSet> {
    let mut slots = SlotSet::default();
    for word in text.split_terminator(',') {
        let (first, last) = word.split_once('-')?;
        let (first, last) = range(first.as_bytes(), last.as_bytes()).ok().filter(|(first, _)| !slots.contains(SlotId(*first)))?;
        slots.extend((first..=last).map(SlotId));
    }
    Some(slots)
}

impl Cluster {
    pub(super) fn is_in_group(&self) -> bool {
        self.progress.mandate != Mandate::Unneeded
    }

    /// Whether the shard's primary cannot lead its members, although it may still answer on the bus.
    pub(super) fn is_leaderless(&self) -> bool {
        self.progress.leaderless_ms > self.timeout_ms()
    }

    pub fn shard_id(&self) -> NodeId {
        self.topology.own().shard_id.expect("it has one from its start")
    }

    /// The record that a leader has to commit. It changes only together with the slot map.
    pub fn slot_record(&self) -> String {
        let own = self.topology.own();
        let epoch = self.arrivals.iter().map(|arrival| arrival.epoch).fold(own.config_epoch, u64::max);
        let mut slots = own.slots.clone();
        slots.extend(self.arrivals.iter().flat_map(|arrival| arrival.slots.iter()));
        let disposable = self.disposable();
        let mut text = format!("epoch={epoch} own={} disposable={}", ranges(&slots), ranges(&disposable));
        let migrating = self.topology.migrating.iter().map(|moving| ("migrating", moving));
        let by_keys = self.topology.importing.iter().filter(|(slot, _)| !disposable.contains(**slot) && !slots.contains(**slot));
        for (word, (slot, node)) in migrating.chain(by_keys.map(|moving| ("importing", moving))) {
            let _infallible = write!(text, " {word}={}/{}", slot.0, self.topology.get(*node).id);
        }
        for KeyId { slot, hash } in self.copies.keys() {
            let _infallible = write!(text, " copy={}/{hash}", slot.0);
        }
        if let Some((job, epoch)) = self.exports.leaving() {
            let _infallible = write!(text, " leaving={}/{}/{}/{epoch}", ranges(&job.slots), job.other, job.name);
        }
        text
    }

    /// The present [record](Cluster::slot_record) is committed.
    pub fn slots_are_committed(&mut self) {
        self.send_committed_end();
        std::mem::take(&mut self.arrivals).into_iter().for_each(|arrival| self.claim_arrival(arrival));
    }

    /// The members have elected this node, and it has all their data. `record` is empty in a new group.
    pub fn take_mandate(&mut self, now: i64, record: &str) {
        self.now = now;
        if let Some((record, shard)) = Record::parse(now, record).zip(self.topology.primary_of(self.topology.own_key())) {
            self.arrivals.clear();
            self.give_up_imports("The shard has had an election");
            self.adopt_record(record, shard);
            self.changed();
        }
        self.settle();
    }

    /// `shard`: the shard's primary so far, which may be this node.
    fn adopt_record(&mut self, mut record: Record, shard: NodeKey) {
        for slot in record.own.symmetric_difference(&self.topology.get(shard).slots).iter() {
            let is_leaving = record.migrating.contains_key(&slot) || record.disposable.contains(slot);
            let owner = self.topology.owner(slot).filter(|_| !self.topology.is_free(slot)).map(|owner| self.topology.get(owner));
            match owner.filter(|owner| is_leaving || owner.config_epoch > record.epoch) {
                // The claim of SETSLOT NODE may be ahead of its record.
                _ if record.importing.contains_key(&slot) => {}
                _ if !record.own.contains(slot) => self.topology.assign(slot, None),
                None => self.topology.assign(slot, Some(shard)),
                Some(owner) if is_leaving || owner.is_in_shard_of(self.topology.own()) => {}
                Some(owner) => _ = record.importing.insert(slot, owner.id),
            }
        }
        let primary = self.topology.get_mut(shard);
        primary.config_epoch = primary.config_epoch.max(record.epoch);
        self.raise_current_epoch(record.epoch);
        self.resume_export(record.leaving);
        self.abandoned = record.disposable;
        self.copies = record.copies.into_iter().map(|key| (key, CopyState::Doubtful)).collect();
        self.note_transits(record.migrating, record.importing);
        if !self.is_replica() {
            self.topology.migrating.clear();
            self.topology.importing.clear();
            self.inherit_transits();
            self.broadcast_pong(false);
        }
    }

    /// The present primary of a node's shard. A failed primary stays one in the others' eyes until it returns.
    pub(super) fn heir_of(&self, key: NodeKey) -> NodeKey {
        let primaries = self.topology.iter().filter(|(_, node)| node.is_primary() && node.is_in_shard_of(self.topology.get(key)));
        primaries.max_by_key(|(_, node)| (!node.slots.is_empty(), node.config_epoch)).map_or(key, |(heir, _)| heir)
    }

    /// Follows `node` if it has replaced the primary of this node's shard. Its claim may have come before its shard id.
    pub(super) fn follow_heir(&mut self, node: NodeKey) {
        let Some(primary) = self.topology.primary_of(self.topology.own_key()) else { return };
        let heir = self.topology.get(node);
        if heir.is_in_shard_of(self.topology.own())
            && !heir.slots.is_empty()
            && heir.config_epoch > self.topology.get(primary).config_epoch
        {
            self.follow_new_primary(node);
        }
    }

    /// Sends the clients of slots that move key by key to the target's successor.
    pub(super) fn follow_targets(&mut self) {
        let targets = self.topology.migrating.iter().map(|(slot, to)| (*slot, self.heir_of(*to))).collect();
        if self.topology.migrating != targets {
            self.topology.migrating = targets;
            self.changed();
        }
    }

    /// Handles slots that `new` has taken from this node's shard. Returns those of this node that were meant to leave; `None`:
    /// there is nothing more to do.
    pub(super) fn keep_unsent_keys(&mut self, new: NodeKey, lost: Vec<SlotId>) -> Option<Vec<SlotId>> {
        if self.topology.get(new).is_in_shard_of(self.topology.own()) {
            self.follow_new_primary(new);
            return None;
        }
        if !self.is_in_group() {
            return Some(lost);
        }
        // The source's successor has not heard of the end of a move, so that move goes on.
        let disposable = self.disposable();
        let (sent, unsent): (Vec<_>, Vec<_>) =
            lost.into_iter().partition(|slot| self.topology.migrating.contains_key(slot) || disposable.contains(*slot));
        self.topology.importing.extend(unsent.into_iter().map(|slot| (slot, new)));
        (!sent.is_empty()).then_some(sent)
    }
}
