//! Fetches batches of keys from the cores, until a short pause of writes lets the target have them all.

use super::{Awaited, ExportPhase, Exported, Exports};
use crate::failover::Failover;
use crate::migration::job::Outcome;
use crate::output::{Export, Outbox, Output};
use crate::view::View;
use kvshard::ShardId;

/// Writes are paused for the final copy once every core has at most this many keys left.
const FEW_KEYS: usize = 200;

impl Exports {
    /// Sends a core's batch to the target. False: the migration is not copying keys any more.
    pub(crate) fn take_batch(&mut self, view: &mut View, failover: &Failover, out: &mut Outbox, exported: Exported) -> bool {
        let Exported { core, commands, replies, left, failure } = exported;
        let Some(transfer) = self
            .transfer
            .as_mut()
            .filter(|transfer| matches!(transfer.phase, ExportPhase::Copies | ExportPhase::Pauses | ExportPhase::Drains))
        else {
            return false;
        };
        if let Some(why) = failure {
            self.end(view, out, Outcome::Failed, why);
            return false;
        }
        let source = &mut transfer.cores[core];
        let was_still = source.asked.take() == Some(true);
        source.left = left;
        source.is_empty = was_still && replies == 0 && left == 0;
        let drains = transfer.phase == ExportPhase::Drains && !source.is_empty;
        if replies > 0 {
            let bytes = commands.len();
            self.send_to_target(out, commands, Awaited::Keys { core, replies, bytes });
        }
        if drains {
            self.ask_for_keys(out, core);
        }
        self.advance(view, failover, out);
        true
    }

    /// Bytes of the batches that the target has not confirmed yet.
    pub(crate) fn unconfirmed_bytes(&self) -> usize {
        let awaited = self.transfer.iter().flat_map(|transfer| &transfer.awaited);
        awaited.map(|awaited| if let Awaited::Keys { bytes, .. } = awaited { *bytes } else { 0 }).sum()
    }

    pub(super) fn keys_were_taken(&mut self, view: &mut View, failover: &Failover, out: &mut Outbox, core: ShardId) {
        if self.transfer.as_ref().is_some_and(|transfer| transfer.phase == ExportPhase::Copies) {
            self.ask_for_keys(out, core);
        }
        self.advance(view, failover, out);
    }

    pub(super) fn ask_for_keys(&mut self, out: &mut Outbox, core: ShardId) {
        let Some(transfer) = &mut self.transfer else { return };
        let is_last = transfer.phase == ExportPhase::Drains;
        transfer.cores[core].asked = Some(is_last);
        out.push(Output::Export(Some(core), Export::Next { is_last }));
    }

    /// Advances to the next step if all cores are ready for it.
    pub(super) fn advance(&mut self, view: &mut View, failover: &Failover, out: &mut Outbox) {
        let Some(transfer) = &self.transfer else { return };
        let has_few = transfer.cores.iter().all(|core| core.left <= FEW_KEYS);
        match transfer.phase {
            ExportPhase::Copies if view.progress().holds_slots => {}
            // A manual failover needs the write pause for itself.
            ExportPhase::Copies if has_few && !failover.is_handing_over() && view.is_epoch_confirmed(transfer.epoch) => {
                self.transfer
                    .iter_mut()
                    .for_each(|transfer| (transfer.phase, transfer.since_ms) = (ExportPhase::Pauses, view.now()));
                out.push(Output::PauseWrites(true));
            }
            ExportPhase::Drains if transfer.cores.iter().all(|core| core.is_empty) => self.close_slots(view, failover, out),
            ExportPhase::Confirms if transfer.awaited.is_empty() && view.is_in_group() => {
                self.transfer.iter_mut().for_each(|transfer| transfer.awaits_commit = true);
                out.renew_map();
            }
            ExportPhase::Confirms if transfer.awaited.is_empty() => self.send_end(view, out),
            _ => {}
        }
    }

    fn close_slots(&mut self, view: &mut View, failover: &Failover, out: &mut Outbox) {
        view.set_closed_slots(self.current().map(|job| job.slots.clone()));
        self.transfer.iter_mut().for_each(|transfer| transfer.phase = ExportPhase::Confirms);
        // The next map makes clients of these slots wait. It takes effect before writes resume.
        out.renew_map();
        out.push(Output::PauseWrites(false));
        self.advance(view, failover, out);
    }

    /// Called when the write pause is in effect; starts copying the last changes.
    pub(crate) fn writes_are_paused(&mut self, view: &View, out: &mut Outbox) {
        let Some(transfer) = self.transfer.as_mut().filter(|transfer| transfer.phase == ExportPhase::Pauses) else {
            return;
        };
        transfer.phase = ExportPhase::Drains;
        let idle: Vec<ShardId> =
            ShardId::all(transfer.cores.len()).filter(|core| transfer.cores[*core].asked.is_none()).collect();
        let now = view.now();
        self.current_mut().into_iter().for_each(|job| job.paused_ms = now);
        idle.into_iter().for_each(|core| self.ask_for_keys(out, core));
    }

    /// Aborts a migration that holds the write pause, because a manual failover needs the pause.
    pub(crate) fn give_up_pause(&mut self, view: &mut View, out: &mut Outbox) {
        if self.transfer.as_ref().is_some_and(|transfer| matches!(transfer.phase, ExportPhase::Pauses | ExportPhase::Drains)) {
            self.end(view, out, Outcome::Failed, "A manual failover has begun");
        }
    }
}
