//! The target side of atomic slot migration (CLUSTER MIGRATESLOTS on another node): this node receives the keys, and finally
//! takes over the slots.
//!
//! The source drives the migration with CLUSTER SYNCSLOTS, and serves the slots until the end.

use super::export::{Job, NO_SUCH_MIGRATION, Outcome, forget_old};
use super::mandate::Arrival;
use super::node::NodeId;
use super::requests::{KEYS_ARE_BEING_REMOVED, Known, Question, ranges_named};
use super::slots::SlotSet;
use super::topology::NodeKey;
use super::{Cluster, Output};
use kvmachine::Level;
use kvshard::keyspace::ClientId;
use kvshard::keyspace::slot::SlotId;
use kvshard::number::parse_i64;
use kvshard::{Args, Error, Reply};

/// If the source is silent for this long, the import is aborted and its keys are deleted.
const SILENCE_MAX_MS: i64 = 30_000;
const REPLICA_LAGS: &str = "TRYAGAIN A replica of the target node is not in sync";

impl Cluster {
    /// SYNCSLOTS BEGIN, KEEP, END or CANCEL, followed by the source node's id, the migration id and the slot ranges. END has the
    /// config epoch for this node before the ranges.
    ///
    /// The source retries after TRYAGAIN (BEGIN) and CLUSTERDOWN (END). [`NO_SUCH_MIGRATION`] tells it that the import has ended
    /// without the slots.
    pub fn sync_slots(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let args = question.args;
        let source = self.named(question, 3)?;
        let name = NodeId::parse(args.at(4)).ok_or(Error::Syntax)?;
        let is_end = args.is(2, "end");
        let epoch = if is_end { epoch_named(args, 5)? } else { 0 };
        let slots: SlotSet = ranges_named(args, 5 + usize::from(is_end))?.into_iter().collect();
        let at = self.imports.iter().position(|job| job.name == name && job.outcome.is_none());
        match (args.at(2).to_ascii_lowercase().as_slice(), at) {
            (b"begin", _) => self.begin_import(source, name, slots, question.known)?,
            (b"keep", Some(at)) => self.imports[at].heard_ms = self.now,
            // In a minority partition this node cannot know whether the source has been replaced. The source retries.
            (b"end", Some(_)) if !self.health.is_up => return Err(Error::Text("CLUSTERDOWN The cluster is down")),
            (b"end", Some(at)) => self.end_import(at, source, epoch, question.known)?,
            // The answer to the first END was lost.
            (b"end", None) if slots.iter().all(|slot| self.has_taken(slot, source)) => {}
            (b"cancel", Some(at)) => self.drop_import(at, Outcome::Failed, "Cancelled by the source node"),
            (b"keep" | b"end" | b"cancel", None) => return Err(Error::Text(NO_SUCH_MIGRATION)),
            _ => return Err(Error::Syntax),
        }
        r.ok();
        Ok(())
    }

    /// How many replicas of this node have not failed, and so may take over from it.
    pub fn live_replicas(&self) -> usize {
        self.topology.replicas(self.topology.own_key()).filter(|(_, node)| !node.has_failed()).count()
    }

    fn begin_import(&mut self, source: NodeKey, name: NodeId, slots: SlotSet, known: &Known) -> Result<(), Error> {
        if self.is_replica() {
            return Err(Error::Text("ERR Slot migration can only be used on primary nodes."));
        }
        if slots.iter().any(|slot| self.topology.owner(slot) != Some(source)) {
            return Err(Error::Text("ERR Slots are not served by the source node, as this one sees it"));
        }
        if self.imports.iter().any(|job| job.name == name) {
            // The import was requested on this node and then cancelled.
            return Err(Error::Text(NO_SUCH_MIGRATION));
        }
        let source_id = self.topology.get(source).id;
        // A node sends one migration at a time, so it has given up any earlier one.
        let is_replaced = |job: &Job| job.outcome.is_none() && (job.other == source_id || job.overlaps(&slots).is_some());
        if let Some(at) = self.imports.iter().position(is_replaced) {
            self.cut_import_off(at, "The source node has begun another migration");
            return Err(Error::Text(KEYS_ARE_BEING_REMOVED));
        }
        if known.count_in_slot > 0 {
            // Left over from an attempt during which one of the nodes stopped.
            self.drop_keys(slots.iter().collect());
            return Err(Error::Text(KEYS_ARE_BEING_REMOVED));
        }
        if known.has_lagging_replica {
            return Err(Error::Text(REPLICA_LAGS));
        }
        self.topology.importing.extend(slots.iter().map(|slot| (slot, source)));
        self.log(Level::Notice, format!("Slots{slots:?} are coming from node {source_id}."));
        let asked = self.wanted.take_if(|job| job.name == name);
        let created_ms = asked.map_or(self.now, |job| job.created_ms);
        let (started_ms, client) = (self.now, known.client);
        self.imports.push(Job { created_ms, started_ms, client, ..Job::new(self.now, name, source_id, slots) });
        forget_old(&mut self.imports);
        // After a restart the node must know which keys belong to an unfinished import.
        self.must_sync = true;
        self.changed();
        Ok(())
    }

    /// Handles END. A refusal aborts the import: if the source had to retry, two nodes that exchange slots could wait for each other.
    fn end_import(&mut self, at: usize, source: NodeKey, epoch: u64, known: &Known) -> Result<(), Error> {
        // The source sends KEEP every second until END, so END has been on its way for most of the silence.
        let is_late = self.now - self.imports[at].heard_ms > self.reclaim_delay_ms() / 4 * 3;
        let why = if self.check_epoch_may_rise().is_err() {
            "This node is handing slots over itself"
        } else if is_late || self.topology.get(source).config_epoch >= epoch {
            "The source node may have reclaimed the slots"
        } else if known.has_lagging_replica {
            "A replica of this node has not acknowledged the keys"
        } else {
            self.take_arrived(at, epoch);
            return Ok(());
        };
        self.drop_import(at, Outcome::Failed, why);
        Err(Error::Text(NO_SUCH_MIGRATION))
    }

    /// Takes over the slots of a completed import, which the source has stopped serving. The source has reserved `epoch`.
    fn take_arrived(&mut self, at: usize, epoch: u64) {
        self.imports[at].end(self.now, Outcome::Success, "");
        let arrival = Arrival { slots: self.imports[at].slots.clone(), source: self.imports[at].other, epoch };
        self.is_map_old = true;
        if self.is_in_group() { self.arrivals.push(arrival) } else { self.claim_arrival(arrival) }
    }

    pub(super) fn claim_arrival(&mut self, Arrival { slots, source, epoch }: Arrival) {
        let own = self.topology.own_key();
        for slot in slots.iter() {
            self.topology.importing.remove(&slot);
            self.topology.assign(slot, Some(own));
        }
        self.raise_config_epoch(epoch);
        self.must_sync = true;
        self.changed();
        self.broadcast_pong(false);
        self.log(Level::Notice, format!("Slots{slots:?} have come."));
        self.begin_handover(source, slots, epoch);
    }

    /// A group may be asked so late that it has passed the slot on.
    fn has_taken(&self, slot: SlotId, source: NodeKey) -> bool {
        let is_third = |owner| {
            self.is_in_group()
                && self
                    .topology
                    .get(owner)
                    .shard_id
                    .zip(self.topology.get(source).shard_id)
                    .is_some_and(|(one, other)| one != other)
        };
        self.topology.owner(slot).is_some_and(|owner| owner == self.topology.own_key() || is_third(owner))
            || self.arrivals.iter().any(|arrival| arrival.slots.contains(slot))
    }

    pub(super) fn drop_import(&mut self, at: usize, outcome: Outcome, why: &str) {
        let slots: Vec<SlotId> = self.imports[at].slots.iter().collect();
        self.topology.importing.retain(|slot, _| !slots.contains(slot));
        self.imports[at].end(self.now, outcome, why);
        self.log(Level::Warning, format!("Slots{:?} do not come: {why}", self.imports[at].slots));
        self.drop_keys(slots);
        self.changed();
    }

    /// Aborts an import, and closes its connection: keys that are still on their way must not get into a later import.
    fn cut_import_off(&mut self, at: usize, why: &str) {
        self.out.extend(self.imports[at].client.map(Output::CloseClient));
        self.drop_import(at, Outcome::Failed, why);
    }

    /// Aborts the import whose connection has ended. Its source keeps the slots, also if it repeats END on another connection.
    pub fn source_has_left(&mut self, client: ClientId) {
        self.fail_imports(|_, job| job.client == Some(client), "The connection to the source node was lost");
    }

    /// Aborts the running imports that `is_chosen` selects.
    fn fail_imports(&mut self, is_chosen: impl Fn(&Cluster, &Job) -> bool, why: &str) {
        while let Some(at) = self.imports.iter().position(|job| job.outcome.is_none() && is_chosen(self, job)) {
            self.drop_import(at, Outcome::Failed, why);
        }
    }

    /// Aborts all imports.
    pub fn give_up_imports(&mut self, why: &str) {
        self.fail_imports(|_, _| true, why);
    }

    /// Aborts the imports of slots that `claimant` has won from their source, e.g. by a failover. An END that is still on its
    /// way would bring back old data.
    pub(super) fn give_up_outranked_imports(&mut self, claimant: NodeKey, config_epoch: u64, claimed: &SlotSet) {
        let is_outranked = |cluster: &Cluster, job: &Job| {
            let source = cluster.topology.find(job.other).filter(|source| *source != claimant);
            job.overlaps(claimed).is_some()
                && source.is_some_and(|source| cluster.topology.get(source).config_epoch < config_epoch)
        };
        self.fail_imports(is_outranked, "Another node has taken the slots from the source node");
    }

    /// Aborts an import whose source has gone silent.
    pub(super) fn watch_imports(&mut self) {
        let is_over = |job: &Job| job.outcome.is_none() && self.now - job.heard_ms > SILENCE_MAX_MS;
        if let Some(at) = self.imports.iter().position(is_over) {
            self.cut_import_off(at, "The source node does not respond");
        }
    }
}

pub(super) fn epoch_named(args: Args<'_>, at: usize) -> Result<u64, Error> {
    let epoch = args.iter().nth(at).and_then(parse_i64);
    epoch.and_then(|epoch| u64::try_from(epoch).ok()).ok_or(Error::Syntax)
}
