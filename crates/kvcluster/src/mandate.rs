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

use crate::Cluster;
use crate::migration::job::Job;
use crate::node::NodeId;
use crate::requests::{range, slot};
use crate::slots::SlotSet;
use crate::topology::NodeKey;
use crate::view::copies::KeyId;
use crate::view::epochs::EPOCH_MAX;
use kvshard::keyspace::slot::SlotId;
use std::collections::BTreeMap;
use std::fmt::Write;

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
    pub fn shard_id(&self) -> NodeId {
        self.view.topology.own().shard_id.expect("it has one from its start")
    }

    /// The record that a leader has to commit. It changes only together with the slot map.
    pub fn slot_record(&self) -> String {
        let own = self.view.topology.own();
        let epoch = self.imports.arrivals().iter().map(|arrival| arrival.epoch).fold(own.config_epoch, u64::max);
        let mut slots = own.slots.clone();
        slots.extend(self.imports.arrivals().iter().flat_map(|arrival| arrival.slots.iter()));
        let disposable = self.disposable();
        let mut text = format!("epoch={epoch} own={} disposable={}", ranges(&slots), ranges(&disposable));
        let migrating = self.view.topology.migrating.iter().map(|moving| ("migrating", moving));
        let by_keys =
            self.view.topology.importing.iter().filter(|(slot, _)| !disposable.contains(**slot) && !slots.contains(**slot));
        for (word, (slot, node)) in migrating.chain(by_keys.map(|moving| ("importing", moving))) {
            let _infallible = write!(text, " {word}={}/{}", slot.0, self.view.topology.get(*node).id);
        }
        for KeyId { slot, hash } in self.view.copied_keys() {
            let _infallible = write!(text, " copy={}/{hash}", slot.0);
        }
        if let Some((job, epoch)) = self.exports.leaving() {
            let _infallible = write!(text, " leaving={}/{}/{}/{epoch}", ranges(&job.slots), job.other, job.name);
        }
        text
    }

    /// The present [record](Cluster::slot_record) is committed.
    pub fn slots_are_committed(&mut self) {
        self.exports.send_committed_end(&mut self.view, &mut self.out);
        self.imports.claim_arrivals(&mut self.view, &mut self.bus, &mut self.out);
    }

    /// The members have elected this node, and it has all their data. `record` is empty in a new group.
    pub fn take_mandate(&mut self, now: i64, record: &str) {
        self.view.set_time(now);
        if let Some((record, shard)) = Record::parse(now, record).zip(self.view.topology.primary_of(self.view.topology.own_key()))
        {
            self.imports.forget_arrivals();
            self.imports.give_up(&mut self.view, &mut self.out, "The shard has had an election");
            self.adopt_record(record, shard);
            self.view.changed(&mut self.out);
        }
        self.settle();
    }

    /// `shard`: the shard's primary so far, which may be this node.
    fn adopt_record(&mut self, mut record: Record, shard: NodeKey) {
        for slot in record.own.symmetric_difference(&self.view.topology.get(shard).slots).iter() {
            let is_leaving = record.migrating.contains_key(&slot) || record.disposable.contains(slot);
            let owner = self
                .view
                .topology
                .owner(slot)
                .filter(|_| !self.view.topology.is_free(slot))
                .map(|owner| self.view.topology.get(owner));
            match owner.filter(|owner| is_leaving || owner.config_epoch > record.epoch) {
                // The claim of SETSLOT NODE may be ahead of its record.
                _ if record.importing.contains_key(&slot) => {}
                _ if !record.own.contains(slot) => self.view.topology.assign(slot, None),
                None => self.view.topology.assign(slot, Some(shard)),
                Some(owner) if is_leaving || owner.is_in_shard_of(self.view.topology.own()) => {}
                Some(owner) => _ = record.importing.insert(slot, owner.id),
            }
        }
        let primary = self.view.topology.get_mut(shard);
        primary.config_epoch = primary.config_epoch.max(record.epoch);
        self.view.raise_current_epoch(&mut self.out, record.epoch);
        self.exports.resume(&mut self.view, &mut self.bus, &mut self.out, record.leaving);
        self.view.set_abandoned(record.disposable);
        self.view.doubt_copies(record.copies);
        self.transits.replace(record.migrating, record.importing);
        if !self.view.is_replica() {
            self.view.topology.migrating.clear();
            self.view.topology.importing.clear();
            self.transits.inherit(&mut self.view, &mut self.out);
            self.bus.broadcast_pong(&mut self.view, &mut self.out, false);
        }
    }

    /// Follows `node` if it has replaced the primary of this node's shard. Its claim may have come before its shard id.
    pub(crate) fn follow_heir(&mut self, node: NodeKey) {
        let Some(primary) = self.view.topology.primary_of(self.view.topology.own_key()) else { return };
        let heir = self.view.topology.get(node);
        if heir.is_in_shard_of(self.view.topology.own())
            && !heir.slots.is_empty()
            && heir.config_epoch > self.view.topology.get(primary).config_epoch
        {
            self.follow_new_primary(node);
        }
    }

    /// Handles slots that `new` has taken from this node's shard. Returns those of this node that were meant to leave; `None`:
    /// there is nothing more to do.
    pub(crate) fn keep_unsent_keys(&mut self, new: NodeKey, lost: Vec<SlotId>) -> Option<Vec<SlotId>> {
        if self.view.topology.get(new).is_in_shard_of(self.view.topology.own()) {
            self.follow_new_primary(new);
            return None;
        }
        if !self.view.is_in_group() {
            return Some(lost);
        }
        // The source's successor has not heard of the end of a move, so that move goes on.
        let disposable = self.disposable();
        let (sent, unsent): (Vec<_>, Vec<_>) =
            lost.into_iter().partition(|slot| self.view.topology.migrating.contains_key(slot) || disposable.contains(*slot));
        self.view.topology.importing.extend(unsent.into_iter().map(|slot| (slot, new)));
        (!sent.is_empty()).then_some(sent)
    }
}
