//! CLUSTER MIGRATION, as in Redis 8.4: atomic slot migration, requested on the target node.
//!
//! The target repeats its request to the source once a second in a PONG, until the source sends CLUSTER SYNCSLOTS BEGIN with the
//! migration's id. From then on the migration proceeds as if CLUSTER MIGRATESLOTS had been run on the source.

use super::Imports;
use crate::bus::Bus;
use crate::migration::job::{Job, Outcome, forget_old};
use crate::node::NodeId;
use crate::output::Outbox;
use crate::packet::Kind;
use crate::slots::SlotSet;
use crate::topology::NodeKey;
use crate::view::View;
use kvmachine::Level;

/// How long the source node has to start the migration.
const PATIENCE_MS: i64 = 30_000;

impl Imports {
    pub(crate) fn wanted(&self) -> Option<&Job> {
        self.wanted.as_ref()
    }

    /// Asks `source` for slots. Returns the id of the migration.
    pub(crate) fn request(
        &mut self,
        view: &mut View,
        bus: &mut Bus,
        out: &mut Outbox,
        source: NodeKey,
        slots: SlotSet,
    ) -> NodeId {
        let name = view.new_id();
        let source = view.topology.get(source).id;
        out.log(Level::Notice, format!("Node {source} is asked for slots{slots:?}."));
        bus.request_slots(source, name, slots.clone());
        self.wanted = Some(Job::new(view.now(), name, source, slots));
        self.ask_for_slots(view, bus, out);
        name
    }

    /// Cancels the chosen imports, started or not. Returns their number.
    pub(crate) fn cancel(
        &mut self,
        view: &mut View,
        bus: &mut Bus,
        out: &mut Outbox,
        is_chosen: impl Fn(&Job) -> bool + Copy,
        why: &str,
    ) -> usize {
        let mut cancelled = 0;
        if self.wanted.as_ref().is_some_and(is_chosen) {
            self.give_up_wanted(view, bus, out, Outcome::Cancelled, why);
            cancelled += 1;
        }
        while let Some(at) = self.jobs.iter().position(is_chosen) {
            // The source finds out when its next SYNCSLOTS command is refused.
            self.drop_import(view, out, at, Outcome::Cancelled, why);
            cancelled += 1;
        }
        cancelled
    }

    /// Repeats the pending import request, or gives up if the source does not start. Call this once a second.
    pub(crate) fn ask_for_slots(&mut self, view: &mut View, bus: &mut Bus, out: &mut Outbox) {
        let Some(job) = &self.wanted else { return };
        let source = view.topology.find(job.other);
        if view.is_replica() || source.is_none() || view.now() - job.created_ms > PATIENCE_MS {
            return self.give_up_wanted(
                view,
                bus,
                out,
                Outcome::Failed,
                "The source node has not begun. Its CLUSTER MIGRATION STATUS may say why",
            );
        }
        if let Some(link) = source.and_then(|source| view.topology.get(source).link) {
            bus.beat(view, out, link, Kind::Pong);
        }
    }

    fn give_up_wanted(&mut self, view: &View, bus: &mut Bus, out: &mut Outbox, outcome: Outcome, why: &str) {
        let Some(mut job) = self.wanted.take() else { return };
        bus.withdraw_slot_request();
        job.end(view.now(), outcome, why);
        out.log(Level::Warning, format!("Slots{:?} do not come: {why}.", job.slots));
        self.jobs.push(job);
        forget_old(&mut self.jobs);
    }
}
