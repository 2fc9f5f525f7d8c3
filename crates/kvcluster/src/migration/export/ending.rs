//! The end of an export: END, and the handover of the slots or their reclaim.

use super::{ExportPhase, Exports, PATIENCE_MS, SLOTS_LOST, exporter, reserve_epoch};
use crate::bus::Bus;
use crate::failover::Failover;
use crate::migration::job::{Job, Outcome};
use crate::output::{Export, Outbox, Output};
use crate::slots::ranges_text;
use crate::topology::NodeKey;
use crate::view::View;
use kvmachine::{Action, Level};
use kvshard::effects::write_command;
use kvshard::keyspace::slot::SlotId;

impl Exports {
    /// Gives up this node's migrations, and continues the one whose END an earlier leader of the shard may have sent.
    pub(crate) fn resume(&mut self, view: &mut View, bus: &mut Bus, out: &mut Outbox, leaving: Option<(Job, u64)>) {
        while self.is_any() {
            self.end(view, out, Outcome::Failed, "The shard has had an election");
        }
        if let Some((job, epoch)) = leaving
            && let Some(to) = view.topology.find(job.other)
        {
            self.jobs.retain(|ended| ended.name != job.name);
            view.set_closed_slots(Some(job.slots.clone()));
            self.add(job);
            self.transfer = Some(self.open_transfer(view, bus, out, view.heir_of(to), ExportPhase::Ends, epoch));
        }
    }

    pub(crate) fn send_committed_end(&mut self, view: &mut View, out: &mut Outbox) {
        if self.transfer.as_mut().is_some_and(|transfer| std::mem::take(&mut transfer.awaits_commit)) {
            self.send_end(view, out);
        }
    }

    /// Ends the migration once a new epoch is confirmed. It outranks the one that the target may have taken unheard.
    pub(super) fn reclaim_slots(&mut self, view: &mut View, bus: &mut Bus, failover: &Failover, out: &mut Outbox) {
        let reserved = self.transfer.as_ref().map_or(0, |transfer| transfer.reclaim_epoch);
        // In a minority partition or during a manual failover this node may have been replaced, also in the reserved epoch.
        let may_reclaim = view.is_up() && !failover.is_handing_over();
        if may_reclaim && view.is_epoch_confirmed(reserved) {
            view.raise_config_epoch(out, reserved);
            return self.end(view, out, Outcome::Failed, "The target node has gone at the end");
        }
        let epoch = if may_reclaim { reserve_epoch(view, bus, out, reserved) } else { 0 };
        self.transfer.iter_mut().for_each(|transfer| transfer.reclaim_epoch = epoch);
    }

    /// Sends END, unless another node has got the slots since the last tick: its writes would be lost.
    pub(super) fn send_end(&mut self, view: &mut View, out: &mut Outbox) {
        if !self.has_exporting_slots(view) {
            return self.end(view, out, Outcome::Failed, SLOTS_LOST);
        }
        let Some(transfer) = &mut self.transfer else { return };
        assert!(transfer.cores.iter().all(|core| core.is_empty), "the target has all keys before it gets the slots");
        transfer.phase = ExportPhase::Ends;
        transfer.since_ms = view.now();
        transfer.kept_ms = view.now();
        self.order(view, out, "END");
    }

    pub(super) fn end(&mut self, view: &mut View, out: &mut Outbox, outcome: Outcome, message: &str) {
        let target = self.current().and_then(|job| self.target_of(view, job));
        let now = view.now();
        let transfer = self.transfer.take();
        view.set_closed_slots(None);
        if let Some(transfer) = &transfer {
            out.push(Output::Export(None, Export::End));
            if matches!(transfer.phase, ExportPhase::Pauses | ExportPhase::Drains) {
                out.push(Output::PauseWrites(false));
            }
            out.renew_map();
        }
        let Some(job) = self.current_mut() else { return };
        let slots: Vec<SlotId> = job.slots.iter().collect();
        let name = job.name;
        job.end(now, outcome, message);
        let how = if outcome == Outcome::Success { "have moved".to_owned() } else { format!("do not move: {message}") };
        let text = format!("Slots{} {how}.", ranges_text(&job.slots.ranges()));
        out.log(Level::Notice, text);
        if let (Outcome::Success, Some(target)) = (outcome, target) {
            self.hand_slots_over(view, out, slots, target);
        }
        let Some(transfer) = transfer else { return };
        if transfer.is_connected && outcome != Outcome::Success {
            // Send CANCEL so that the target need not wait for its timeout.
            let own = view.topology.own().id;
            let mut bytes = Vec::new();
            let words: [&[u8]; 5] = [b"CLUSTER", b"SYNCSLOTS", b"CANCEL", own.as_bytes(), name.as_bytes()];
            write_command(&mut bytes, words.into_iter());
            out.push(Output::Connection(Action::Send { connection: transfer.connection, bytes }));
            self.parting.insert(transfer.connection, now + PATIENCE_MS);
        } else {
            out.push(Output::Connection(Action::Close(transfer.connection)));
        }
    }

    fn hand_slots_over(&mut self, view: &mut View, out: &mut Outbox, slots: Vec<SlotId>, target: NodeKey) {
        let own = exporter(view);
        // The process may stop before the deletion of the keys is persisted.
        view.abandon(&slots);
        let still_own: Vec<SlotId> = slots.into_iter().filter(|slot| view.topology.owner(*slot) == Some(own)).collect();
        if still_own.is_empty() {
            return view.changed(out);
        }
        still_own.iter().for_each(|slot| view.topology.assign(*slot, Some(target)));
        view.changed(out);
        if view.is_replica() {
            return;
        }
        if view.topology.own().slots.is_empty() && view.config().cluster_allow_replica_migration {
            self.heir = Some(target);
        } else {
            view.drop_keys(out, still_own);
        }
    }
}
