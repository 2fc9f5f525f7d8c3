//! When a member's clients are served, wait or are refused. Time is in milliseconds of a steady clock.

use super::tenure::Tenure;
use crate::history::Offset;

/// How long clients wait for a majority before they are refused. The longer time applies while a majority is online, as it may be
/// busy with a huge command.
const PATIENCE_MS: i64 = 3000;
const BUSY_PATIENCE_MS: i64 = 15_000;
/// After this long without progress, new commands wait. They can still be refused, unlike those that have run.
const STALL_MS: i64 = 500;
/// How long Sentinels may still name a former primary after its successor has begun to lead.
const NAMED_MS: i64 = 2000;

/// How the node treats commands on data, as far as `replication-commit` decides.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub enum Service {
    #[default]
    Async,
    /// They run, and their replies wait for a majority.
    Open(Tenure),
    Waiting,
    Refusing,
    /// A cluster's primary has neither slots nor a group. Commands without keys run, such as those with which `redis-cli` adds a node.
    Slotless,
}

/// For how long a nominee has waited for its majority.
#[derive(Default)]
pub(super) struct Patience {
    /// The last time at which the majority made progress or no reply waited for it; and the last commit offset seen.
    progress_ms: i64,
    commit: Option<Offset>,
}

impl Patience {
    pub(super) fn note_progress(&mut self, now: i64) {
        self.progress_ms = now;
    }

    /// Records the commit offset. Returns true if it has risen.
    pub(super) fn note_commit(&mut self, commit: Option<Offset>) -> bool {
        std::mem::replace(&mut self.commit, commit) < commit
    }

    /// `open`: the tenure, if commands could run. `is_busy`: a majority is attached and online.
    pub(super) fn service(&self, now: i64, open: Option<Tenure>, is_busy: bool) -> Service {
        match (now - self.progress_ms, open) {
            (..STALL_MS, Some(tenure)) => Service::Open(tenure),
            (waited_ms, _) if waited_ms < if is_busy { BUSY_PATIENCE_MS } else { PATIENCE_MS } => Service::Waiting,
            _ => Service::Refusing,
        }
    }
}

/// Keeps a replica from showing data while clients may mistake it for the primary. That is so after it has led, or after a
/// restart if it does not know whether it has led.
#[derive(Default)]
pub(super) struct Hiding {
    is_on: bool,
    /// No other member led at the last step.
    was_named: bool,
    named_until_ms: Option<i64>,
}

impl Hiding {
    pub(super) fn begin(&mut self) {
        self.is_on = true;
    }

    pub(super) fn is_on(&self) -> bool {
        self.is_on
    }

    /// `is_named`: no other member leads. `is_current`: the node has caught up with the one that does. Returns true, once, when
    /// the Sentinels have had enough time to name the new leader.
    pub(super) fn step(&mut self, now: i64, is_named: bool, is_current: bool) -> bool {
        if !self.is_on {
            return false;
        }
        if std::mem::replace(&mut self.was_named, is_named) || is_named {
            self.named_until_ms = Some(now + NAMED_MS);
        }
        let is_replaced = self.named_until_ms.take_if(|until_ms| now >= *until_ms).is_some();
        self.is_on = self.named_until_ms.is_some() || !is_current;
        is_replaced
    }
}
