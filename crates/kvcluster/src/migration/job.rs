//! The record of an atomic migration, which both sides keep.

use crate::node::NodeId;
use crate::slots::SlotSet;
use crate::view::View;
use kvshard::keyspace::ClientId;
use kvshard::keyspace::slot::SlotId;

pub(crate) const NO_SUCH_MIGRATION: &str = "ERR No such slot migration";

/// Longest time from the beginning of the write pause until the target has the last changes.
pub(super) const PAUSE_MAX_MS: i64 = 2000;
/// Maximum number of finished migrations kept for status replies.
const SHOWN_MAX: usize = 100;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Outcome {
    Success,
    Failed,
    Cancelled,
}

/// A migration as CLUSTER GETSLOTMIGRATIONS shows it, on either side. Times are milliseconds on the steady clock.
pub(crate) struct Job {
    pub name: NodeId,
    /// The node on the other side.
    pub other: NodeId,
    pub slots: SlotSet,
    pub created_ms: i64,
    /// When the migration started; -1: not yet.
    pub started_ms: i64,
    /// When client writes were paused; 0: not yet.
    pub paused_ms: i64,
    pub updated_ms: i64,
    pub heard_ms: i64,
    /// `None` while the migration is queued or running.
    pub outcome: Option<Outcome>,
    pub message: String,
    /// On the target: the connection that brings the keys.
    pub client: Option<ClientId>,
}

impl Job {
    pub(crate) fn new(now: i64, name: NodeId, other: NodeId, slots: SlotSet) -> Job {
        Job {
            name,
            other,
            slots,
            created_ms: now,
            started_ms: -1,
            paused_ms: 0,
            updated_ms: now,
            heard_ms: now,
            outcome: None,
            message: String::new(),
            client: None,
        }
    }

    /// Its slots as `0-99 101-101`.
    pub(crate) fn ranges(&self) -> String {
        self.slots.ranges().into_iter().map(|(first, last)| format!("{first}-{last}")).collect::<Vec<_>>().join(" ")
    }

    pub(crate) fn end(&mut self, now: i64, outcome: Outcome, message: &str) {
        self.updated_ms = now;
        self.outcome = Some(outcome);
        message.clone_into(&mut self.message);
    }

    /// One of `slots` that this migration moves; `None` also if the migration has ended.
    pub(crate) fn overlaps(&self, slots: &SlotSet) -> Option<SlotId> {
        if self.outcome.is_some() { None } else { self.slots.iter().find(|slot| slots.contains(*slot)) }
    }
}

/// Forgets the oldest migrations that have ended, if there are many.
pub(crate) fn forget_old(jobs: &mut Vec<Job>) {
    let mut surplus = jobs.iter().filter(|job| job.outcome.is_some()).count().saturating_sub(SHOWN_MAX);
    jobs.retain(|job| {
        let is_surplus = job.outcome.is_some() && surplus > 0;
        surplus -= usize::from(is_surplus);
        !is_surplus
    });
}

/// Milliseconds after END that a source waits before it reclaims its slots.
pub(crate) fn reclaim_delay_ms(view: &View) -> i64 {
    2 * view.timeout_ms().max(PAUSE_MAX_MS)
}
