//! The target side of atomic slot migration (CLUSTER MIGRATESLOTS on another node): this node receives the keys, and finally
//! takes over the slots.
//!
//! The source drives the migration with CLUSTER SYNCSLOTS, and serves the slots until the end.

mod handover;
mod request;

use super::job;
use super::job::{Job, NO_SUCH_MIGRATION, Outcome, forget_old};
use crate::bus::Bus;
use crate::node::NodeId;
use crate::output::{Outbox, Output};
use crate::requests;
use crate::requests::{KEYS_ARE_BEING_REMOVED, Known, Question, epoch_named, ranges_named};
use crate::slots::SlotSet;
use crate::topology::{NodeKey, Topology};
use crate::view::View;
use handover::Handover;
use kvmachine::Level;
use kvshard::Error;
use kvshard::keyspace::ClientId;
use kvshard::keyspace::slot::SlotId;

/// If the source is silent for this long, the import is aborted and its keys are deleted.
const SILENCE_MAX_MS: i64 = 30_000;
const REPLICA_LAGS: &str = "TRYAGAIN A replica of the target node is not in sync";

/// Imported slots that this node has accepted, and has yet to claim.
pub(crate) struct Arrival {
    pub slots: SlotSet,
    pub source: NodeId,
    pub epoch: u64,
}

#[derive(Default)]
pub(crate) struct Imports {
    /// Incoming atomic slot migrations, both running and finished.
    jobs: Vec<Job>,
    /// A requested import that the source node has not started yet.
    wanted: Option<Job>,
    arrivals: Vec<Arrival>,
    handovers: Vec<Handover>,
}

impl Imports {
    pub(crate) fn jobs(&self) -> &[Job] {
        &self.jobs
    }

    /// The slots of the running imports.
    pub(crate) fn arriving(&self) -> impl Iterator<Item = SlotId> {
        self.jobs.iter().filter(|job| job.outcome.is_none()).flat_map(|job| job.slots.iter())
    }

    pub(crate) fn arrivals(&self) -> &[Arrival] {
        &self.arrivals
    }

    pub(crate) fn forget_arrivals(&mut self) {
        self.arrivals.clear();
    }

    pub(crate) fn claim_arrivals(&mut self, view: &mut View, bus: &mut Bus, out: &mut Outbox) {
        std::mem::take(&mut self.arrivals).into_iter().for_each(|arrival| self.claim_arrival(view, bus, out, arrival));
    }

    /// Carries out CLUSTER SYNCSLOTS. `may_claim`: this node may take a new config epoch.
    pub(crate) fn obey_source(
        &mut self,
        view: &mut View,
        bus: &mut Bus,
        out: &mut Outbox,
        question: &Question<'_>,
        may_claim: bool,
    ) -> Result<(), Error> {
        let args = question.args;
        let source = requests::named(view, question, 3)?;
        let name = NodeId::parse(args.at(4)).ok_or(Error::Syntax)?;
        let is_end = args.is(2, "end");
        let epoch = if is_end { epoch_named(args, 5)? } else { 0 };
        let slots: SlotSet = ranges_named(args, 5 + usize::from(is_end))?.into_iter().collect();
        let at = self.jobs.iter().position(|job| job.name == name && job.outcome.is_none());
        match (args.at(2).to_ascii_lowercase().as_slice(), at) {
            (b"begin", _) => {
                self.begin_import(view, out, source, name, slots, question.known)?;
                if self.wanted.is_none() {
                    bus.withdraw_slot_request();
                }
            }
            (b"keep", Some(at)) => self.jobs[at].heard_ms = view.now(),
            // In a minority partition this node cannot know whether the source has been replaced. The source retries.
            (b"end", Some(_)) if !view.is_up() => return Err(Error::Text("CLUSTERDOWN The cluster is down")),
            (b"end", Some(at)) => {
                // A refusal aborts the import: if the source had to retry, two nodes that exchange slots could wait for each other.
                if let Some(why) = self.objection_to_end(view, at, source, epoch, question.known, may_claim) {
                    self.drop_import(view, out, at, Outcome::Failed, why);
                    return Err(Error::Text(NO_SUCH_MIGRATION));
                }
                self.take_arrived(view, bus, out, at, epoch);
            }
            // The answer to the first END was lost.
            (b"end", None) if slots.iter().all(|slot| self.has_taken(view, slot, source)) => {}
            (b"cancel", Some(at)) => self.drop_import(view, out, at, Outcome::Failed, "Cancelled by the source node"),
            (b"keep" | b"end" | b"cancel", None) => return Err(Error::Text(NO_SUCH_MIGRATION)),
            _ => return Err(Error::Syntax),
        }
        Ok(())
    }

    fn begin_import(
        &mut self,
        view: &mut View,
        out: &mut Outbox,
        source: NodeKey,
        name: NodeId,
        slots: SlotSet,
        known: &Known,
    ) -> Result<(), Error> {
        if view.is_replica() {
            return Err(Error::Text("ERR Slot migration can only be used on primary nodes."));
        }
        if slots.iter().any(|slot| view.topology.owner(slot) != Some(source)) {
            return Err(Error::Text("ERR Slots are not served by the source node, as this one sees it"));
        }
        if self.jobs.iter().any(|job| job.name == name) {
            // The import was requested on this node and then cancelled.
            return Err(Error::Text(NO_SUCH_MIGRATION));
        }
        let source_id = view.topology.get(source).id;
        // A node sends one migration at a time, so it has given up any earlier one.
        let is_replaced = |job: &Job| job.outcome.is_none() && (job.other == source_id || job.overlaps(&slots).is_some());
        if let Some(at) = self.jobs.iter().position(is_replaced) {
            self.cut_import_off(view, out, at, "The source node has begun another migration");
            return Err(Error::Text(KEYS_ARE_BEING_REMOVED));
        }
        if known.count_in_slot > 0 {
            // Left over from an attempt during which one of the nodes stopped.
            view.drop_keys(out, slots.iter().collect());
            return Err(Error::Text(KEYS_ARE_BEING_REMOVED));
        }
        if known.has_lagging_replica {
            return Err(Error::Text(REPLICA_LAGS));
        }
        view.topology.importing.extend(slots.iter().map(|slot| (slot, source)));
        out.log(Level::Notice, format!("Slots{slots:?} are coming from node {source_id}."));
        let asked = self.wanted.take_if(|job| job.name == name);
        let created_ms = asked.map_or(view.now(), |job| job.created_ms);
        let started_ms = view.now();
        let client = known.client;
        self.jobs.push(Job { created_ms, started_ms, client, ..Job::new(view.now(), name, source_id, slots) });
        forget_old(&mut self.jobs);
        // After a restart the node must know which keys belong to an unfinished import.
        out.sync_next_save();
        view.changed(out);
        Ok(())
    }

    fn objection_to_end(
        &self,
        view: &View,
        at: usize,
        source: NodeKey,
        epoch: u64,
        known: &Known,
        may_claim: bool,
    ) -> Option<&'static str> {
        // The source sends KEEP every second until END, so END has been on its way for most of the silence.
        let is_late = view.now() - self.jobs[at].heard_ms > job::reclaim_delay_ms(view) / 4 * 3;
        if !may_claim {
            Some("This node is handing slots over itself")
        } else if is_late || view.topology.get(source).config_epoch >= epoch {
            Some("The source node may have reclaimed the slots")
        } else if known.has_lagging_replica {
            Some("A replica of this node has not acknowledged the keys")
        } else {
            None
        }
    }

    /// Takes over the slots of a completed import, which the source has stopped serving. The source has reserved `epoch`.
    fn take_arrived(&mut self, view: &mut View, bus: &mut Bus, out: &mut Outbox, at: usize, epoch: u64) {
        self.jobs[at].end(view.now(), Outcome::Success, "");
        let arrival = Arrival { slots: self.jobs[at].slots.clone(), source: self.jobs[at].other, epoch };
        out.renew_map();
        if view.is_in_group() { self.arrivals.push(arrival) } else { self.claim_arrival(view, bus, out, arrival) }
    }

    fn claim_arrival(&mut self, view: &mut View, bus: &mut Bus, out: &mut Outbox, Arrival { slots, source, epoch }: Arrival) {
        let own = view.topology.own_key();
        for slot in slots.iter() {
            view.topology.importing.remove(&slot);
            view.topology.assign(slot, Some(own));
        }
        view.raise_config_epoch(out, epoch);
        out.sync_next_save();
        view.changed(out);
        bus.broadcast_pong(view, out, false);
        out.log(Level::Notice, format!("Slots{slots:?} have come."));
        self.begin_handover(view, bus, out, source, slots, epoch);
    }

    /// A group may be asked so late that it has passed the slot on.
    fn has_taken(&self, view: &View, slot: SlotId, source: NodeKey) -> bool {
        let is_third = |owner| {
            view.is_in_group()
                && view
                    .topology
                    .get(owner)
                    .shard_id
                    .zip(view.topology.get(source).shard_id)
                    .is_some_and(|(one, other)| one != other)
        };
        view.topology.owner(slot).is_some_and(|owner| owner == view.topology.own_key() || is_third(owner))
            || self.arrivals.iter().any(|arrival| arrival.slots.contains(slot))
    }

    fn drop_import(&mut self, view: &mut View, out: &mut Outbox, at: usize, outcome: Outcome, why: &str) {
        let slots: Vec<SlotId> = self.jobs[at].slots.iter().collect();
        view.topology.importing.retain(|slot, _| !slots.contains(slot));
        self.jobs[at].end(view.now(), outcome, why);
        out.log(Level::Warning, format!("Slots{:?} do not come: {why}", self.jobs[at].slots));
        view.drop_keys(out, slots);
        view.changed(out);
    }

    /// Aborts an import, and closes its connection: keys that are still on their way must not get into a later import.
    fn cut_import_off(&mut self, view: &mut View, out: &mut Outbox, at: usize, why: &str) {
        out.extend(self.jobs[at].client.map(Output::CloseClient));
        self.drop_import(view, out, at, Outcome::Failed, why);
    }

    pub(crate) fn source_has_left(&mut self, view: &mut View, out: &mut Outbox, client: ClientId) {
        self.fail_imports(view, out, |_, job| job.client == Some(client), "The connection to the source node was lost");
    }

    /// Aborts the running imports that `is_chosen` selects.
    fn fail_imports(&mut self, view: &mut View, out: &mut Outbox, is_chosen: impl Fn(&Topology, &Job) -> bool, why: &str) {
        while let Some(at) = self.jobs.iter().position(|job| job.outcome.is_none() && is_chosen(&view.topology, job)) {
            self.drop_import(view, out, at, Outcome::Failed, why);
        }
    }

    pub(crate) fn give_up(&mut self, view: &mut View, out: &mut Outbox, why: &str) {
        self.fail_imports(view, out, |_, _| true, why);
    }

    /// Aborts the imports of slots that `claimant` has won from their source, e.g. by a failover. An END that is still on its
    /// way would bring back old data.
    pub(crate) fn give_up_outranked(
        &mut self,
        view: &mut View,
        out: &mut Outbox,
        claimant: NodeKey,
        config_epoch: u64,
        claimed: &SlotSet,
    ) {
        let is_outranked = |topology: &Topology, job: &Job| {
            let source = topology.find(job.other).filter(|source| *source != claimant);
            job.overlaps(claimed).is_some() && source.is_some_and(|source| topology.get(source).config_epoch < config_epoch)
        };
        self.fail_imports(view, out, is_outranked, "Another node has taken the slots from the source node");
    }

    /// Aborts an import whose source has gone silent.
    pub(crate) fn watch(&mut self, view: &mut View, out: &mut Outbox) {
        let is_over = |job: &Job| job.outcome.is_none() && view.now() - job.heard_ms > SILENCE_MAX_MS;
        if let Some(at) = self.jobs.iter().position(is_over) {
            self.cut_import_off(view, out, at, "The source node does not respond");
        }
    }
}
