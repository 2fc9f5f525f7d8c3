//! The connection to the target's client port: the orders of CLUSTER SYNCSLOTS, and their replies.

use super::answers::Answers;
use super::{Awaited, ExportPhase, Exports, Source, Transfer, reserve_epoch};
use crate::bus::Bus;
use crate::failover::Failover;
use crate::migration::job::{NO_SUCH_MIGRATION, Outcome};
use crate::output::{Export, Outbox, Output};
use crate::topology::NodeKey;
use crate::view::View;
use kvmachine::Action;
use kvshard::effects::write_command;
use kvshard::keyspace::ClientId;
use kvshard::keyspace::slot::SlotId;
use std::collections::VecDeque;
use std::sync::Arc;

const KEEP_PERIOD_MS: i64 = 1000;

impl Exports {
    /// Replaces the connection of a migration that has sent END.
    pub(super) fn call_again(&mut self, view: &View, bus: &mut Bus, out: &mut Outbox, to: NodeKey) {
        let Some(old) = self.transfer.take() else { return };
        out.extend((!old.is_lost).then_some(Output::Connection(Action::Close(old.connection))));
        let transfer = self.open_transfer(view, bus, out, to, ExportPhase::Ends, old.epoch);
        self.transfer =
            Some(Transfer { since_ms: old.since_ms, kept_ms: old.kept_ms, reclaim_epoch: old.reclaim_epoch, ..transfer });
    }

    pub(super) fn open_transfer(
        &self,
        view: &View,
        bus: &mut Bus,
        out: &mut Outbox,
        to: NodeKey,
        phase: ExportPhase,
        epoch: u64,
    ) -> Transfer {
        Transfer {
            phase,
            since_ms: view.now(),
            connection: call_for_export(view, bus, out, to),
            is_connected: false,
            is_lost: false,
            answers: Answers::default(),
            awaited: VecDeque::new(),
            kept_ms: view.now(),
            cores: vec![Source::default(); self.cores],
            epoch,
            reclaim_epoch: 0,
            awaits_commit: false,
            called: view.topology.get(to).id,
        }
    }

    /// Sends CLUSTER SYNCSLOTS `word` for the current migration.
    pub(super) fn order(&mut self, view: &View, out: &mut Outbox, word: &str) {
        let own = view.topology.own().id;
        let Some(job) = self.current() else { return };
        let slots: Vec<String> =
            job.slots.ranges().into_iter().flat_map(|(first, last)| [first, last]).map(|slot| slot.to_string()).collect();
        let mut words: Vec<&[u8]> = vec![b"CLUSTER", b"SYNCSLOTS", word.as_bytes(), own.as_bytes(), job.name.as_bytes()];
        let epoch = self.transfer.as_ref().filter(|_| word == "END").map(|transfer| transfer.epoch.to_string());
        words.extend(epoch.iter().chain(&slots).map(String::as_bytes));
        let mut bytes = Vec::new();
        write_command(&mut bytes, words.into_iter());
        self.send_to_target(out, bytes, Awaited::Order);
    }

    pub(super) fn send_to_target(&mut self, out: &mut Outbox, bytes: Vec<u8>, awaited: Awaited) {
        if let Some(transfer) = &mut self.transfer {
            transfer.awaited.push_back(awaited);
            out.push(Output::Connection(Action::Send { connection: transfer.connection, bytes }));
        }
    }

    pub(super) fn keep_in_touch(&mut self, view: &mut View, bus: &mut Bus, out: &mut Outbox) {
        let now = view.now();
        if let Some(transfer) =
            self.transfer.as_mut().filter(|transfer| transfer.is_connected && now - transfer.kept_ms > KEEP_PERIOD_MS)
        {
            transfer.kept_ms = now;
            match transfer.phase {
                // BEGIN was refused with TRYAGAIN; retry.
                ExportPhase::Begins if transfer.awaited.is_empty() => self.order(view, out, "BEGIN"),
                ExportPhase::Begins => {}
                ExportPhase::Copies | ExportPhase::Pauses | ExportPhase::Drains => self.order(view, out, "KEEP"),
                ExportPhase::Confirms => {}
                ExportPhase::Ends => self.order(view, out, "END"),
            }
        }
        if let Some(transfer) = self.transfer.as_ref().filter(|transfer| transfer.phase == ExportPhase::Copies) {
            let idle = transfer.idle();
            let epoch = reserve_epoch(view, bus, out, transfer.epoch);
            self.transfer.iter_mut().for_each(|transfer| transfer.epoch = epoch);
            // Idle cores may have new changes to export.
            idle.into_iter().for_each(|core| self.ask_for_keys(out, core));
        }
    }

    pub(crate) fn connected(&mut self, view: &View, out: &mut Outbox, connection: ClientId) {
        let Some(transfer) = self.transfer.as_mut().filter(|transfer| transfer.connection == connection) else { return };
        transfer.is_connected = true;
        let is_end = transfer.phase == ExportPhase::Ends;
        if !view.config().masterauth.is_empty() {
            let mut words: Vec<&[u8]> = vec![b"AUTH", &view.config().masteruser, &view.config().masterauth];
            words.retain(|word| !word.is_empty());
            let mut bytes = Vec::new();
            write_command(&mut bytes, words.into_iter());
            self.send_to_target(out, bytes, Awaited::Order);
        }
        self.order(view, out, if is_end { "END" } else { "BEGIN" });
    }

    pub(crate) fn closed(&mut self, view: &mut View, out: &mut Outbox, connection: ClientId) {
        self.parting.remove(&connection);
        let Some(transfer) = self.transfer.as_mut().filter(|transfer| transfer.connection == connection) else { return };
        if transfer.phase != ExportPhase::Ends {
            return self.end(view, out, Outcome::Failed, "The connection to the target node was lost");
        }
        // It is unknown whether the target has taken over the slots.
        transfer.is_connected = false;
        transfer.is_lost = true;
        transfer.answers = Answers::default();
        transfer.awaited.clear();
    }

    /// Handles replies from the target.
    pub(crate) fn received(
        &mut self,
        view: &mut View,
        failover: &Failover,
        out: &mut Outbox,
        connection: ClientId,
        mut bytes: &[u8],
    ) {
        if self.parting.contains_key(&connection) {
            return;
        }
        let now = view.now();
        self.current_mut().into_iter().for_each(|job| job.heard_ms = now);
        while let Some(transfer) = self.transfer.as_mut().filter(|transfer| transfer.connection == connection)
            && let Some(answer) = transfer.answers.next(&mut bytes)
        {
            let Some(awaited) = transfer.awaited.pop_front() else {
                return self.end(view, out, Outcome::Failed, "The target node says too much");
            };
            if let Err(error) = answer {
                self.refused(view, out, &error);
                continue;
            }
            match awaited {
                Awaited::Keys { core, replies: more @ 2.., bytes } => {
                    transfer.awaited.push_front(Awaited::Keys { core, replies: more - 1, bytes })
                }
                Awaited::Keys { core, .. } => self.keys_were_taken(view, failover, out, core),
                Awaited::Order if transfer.awaited.is_empty() => self.order_was_obeyed(view, failover, out),
                Awaited::Order => {}
            }
        }
    }

    fn refused(&mut self, view: &mut View, out: &mut Outbox, error: &str) {
        let phase = self.transfer.as_ref().map(|transfer| transfer.phase);
        if phase == Some(ExportPhase::Begins) && error.starts_with("TRYAGAIN") {
            // The target is still deleting keys of an earlier attempt, or waits for a replica. BEGIN is retried.
            return self.current_mut().into_iter().for_each(|job| job.message = error.to_owned());
        }
        // After END, any other error leaves it unknown whether the target has taken over.
        if phase != Some(ExportPhase::Ends) || error == NO_SUCH_MIGRATION {
            self.end(view, out, Outcome::Failed, &format!("The target node replied with error: {error}"));
        }
    }

    fn order_was_obeyed(&mut self, view: &mut View, failover: &Failover, out: &mut Outbox) {
        let Some(transfer) = &mut self.transfer else { return };
        match transfer.phase {
            ExportPhase::Begins => {
                transfer.phase = ExportPhase::Copies;
                transfer.since_ms = view.now();
                transfer
                    .cores
                    .iter_mut()
                    .for_each(|core| *core = Source { left: usize::MAX, asked: Some(false), is_empty: false });
                self.current_mut().into_iter().for_each(|job| job.message.clear());
                let slots: Arc<[SlotId]> = self.current().map(|job| job.slots.iter().collect()).unwrap_or_default();
                out.push(Output::Export(None, Export::Begin(slots)));
            }
            ExportPhase::Ends => self.end(view, out, Outcome::Success, ""),
            ExportPhase::Confirms => self.advance(view, failover, out),
            ExportPhase::Copies | ExportPhase::Pauses | ExportPhase::Drains => {}
        }
    }
}

/// Connects to the target's client port.
fn call_for_export(view: &View, bus: &mut Bus, out: &mut Outbox, to: NodeKey) -> ClientId {
    let connection = bus.new_connection();
    let to = view.address_of(to, view.config().tls_cluster);
    out.push(Output::Connection(Action::Connect { connection, to }));
    connection
}
