//! Transactions that lock keys or whole shards, on their origin core, which is the core of their client.
//! `docs/design/transactions.md` has the model.
//!
//! Posting fixes the order of the transactions for all shards ([`mesh`](super::mesh)), and each shard's [`locks`](super::locks) keep
//! that order for each key. Each shard locks the keys and sends their entries, or itself as a whole. The commands run in a
//! [workspace](super::workspace), and [`commit`] logs their effects and releases the keys.
//!
//! ```text
//! ┌─────── Waiting ◀─ refused or paused ─┬──────────┐
//! ▼                                      │          │
//! Acquiring ─────────────────────────────┴▶ Granted ┴▶ running ─▶ Committing
//!                                                       ▲   │
//!                                                       └ Suspended
//! ```
//!
//! Keys are always granted in the end, unless a busy script holds their shard. A request for whole shards may be refused; the
//! transaction then releases everything, and asks again later.

mod acquire;
pub(crate) mod commit;
mod end;
mod recheck;
mod run;
mod segments;
pub(crate) mod task;

pub(crate) use run::exec_on_shard;

use super::mesh::Mesh;
use crate::core::connection::GroupKind;
use crate::core::view::CoreView;
use crate::dispatch::host::Host;
use crate::dispatch::mesh::pending::{Pending, PendingId};
use crate::dispatch::mesh::transfer::{Grant, LockSet, Scope};
use crate::dispatch::node::gather::{Parent, Query};
use crate::dispatch::offload::Offloaded;
use crate::dispatch::outlook::Outlook;
use crate::dispatch::script::{ScriptRunner, Suspended};
use crate::dispatch::workspace::SpareShards;

use commit::Answered;
use run::{Run, RunProgress, Suspension};
use std::collections::VecDeque;
use task::{Body, Task};

/// A core's transactions under way.
#[derive(Default)]
pub(crate) struct Transactions {
    all: Pending<Transaction>,
    /// How many transactions have begun; see [`Plan::sequence`].
    begun: u64,
    /// The transactions in the state [`Transaction::Waiting`].
    waiting: Vec<PendingId>,
    /// The transactions that have all their grants and wait for this core to run them, in the order of their last grants.
    granted: VecDeque<PendingId>,
    /// Groups that have used their share of a turn, and go on in the next one.
    yielded: Vec<PendingId>,
    /// The transactions that wait for reads from the tier.
    fetching: Vec<PendingId>,
    /// The transactions that run next, each with the reason.
    ready: VecDeque<(PendingId, Wake)>,
    /// `Some` while a rewrite waits for the coordinator to create segments; true if logging was off when it asked.
    awaiting_segments: Option<bool>,
    spare: SpareShards,
}

/// The state of a transaction. While its commands run, it is taken out of the table and has none of these states.
enum Transaction {
    /// The transaction holds no locks. It asks for them when no pause holds it back, but not before `until_nanos` on the core's
    /// clock.
    Waiting {
        plan: Box<Plan>,
        until_nanos: u64,
    },
    /// `due` shards have yet to answer. `grants`: `None` after a refusal; the grants are returned as they come.
    Acquiring {
        plan: Box<Plan>,
        due: usize,
        grants: Option<Vec<Grant>>,
    },
    Granted {
        plan: Box<Plan>,
        grants: Vec<Grant>,
    },
    Suspended(Box<Run>, Suspension),
    /// It has released its locks. Its replies wait for `due` confirmations.
    Committing {
        answered: Box<Answered>,
        due: usize,
    },
}

/// A transaction that has not run yet.
struct Plan {
    task: Task,
    locks: LockSet,
    /// A number that is greater for each later transaction of the core.
    sequence: u64,
    /// How often a request for whole shards was refused.
    attempt: u32,
}

/// Why a transaction goes on.
pub(crate) enum Wake {
    /// The transaction has got all its grants, or may run its next time slice.
    Turn,
    /// The node command for which the transaction has waited has returned this reply.
    Gathered(Vec<u8>),
    Offloaded(Box<Offloaded>),
}

impl Transaction {
    /// The transaction's plan; `None` once it has begun to run.
    fn plan(&self) -> Option<&Plan> {
        match self {
            Self::Waiting { plan, .. } | Self::Acquiring { plan, .. } | Self::Granted { plan, .. } => Some(plan),
            Self::Suspended(..) | Self::Committing { .. } => None,
        }
    }
}

impl Transactions {
    /// Lets a suspended transaction go on.
    pub(crate) fn wake(&mut self, id: PendingId, wake: Wake) {
        self.ready.push_back((id, wake));
    }

    /// Wakes the next transaction that has all its grants. Returns false if there is none. Transactions do not run as soon as
    /// their grants arrive, because other cores' requests for this shard's keys would wait behind all of them.
    pub(crate) fn wake_granted(&mut self) -> bool {
        self.granted.pop_front().map(|id| self.wake(id, Wake::Turn)).is_some()
    }

    /// Wakes the transactions whose reads from the tier have ended.
    #[inline]
    pub(crate) fn wake_fetched(&mut self) {
        let is_done =
            |id: &mut PendingId| matches!(self.all.get(*id), Some(Transaction::Suspended(run, _)) if run.fetches.are_done());
        self.ready.extend(self.fetching.extract_if(.., is_done).map(|id| (id, Wake::Turn)));
    }

    /// Gives the long-running script its next time slice, unless it waits for an answer. True if there is such a script.
    pub(crate) fn wake_long_script(&mut self, view: &CoreView, mesh: &Mesh, scripts: &mut ScriptRunner) -> bool {
        let Some(id) = scripts.long_script() else { return false };
        let Some(Transaction::Suspended(run, Suspension::Script { script, awaits_answer })) = self.all.get(id) else {
            return false;
        };
        scripts.watch_long(view, mesh, script, &mut run.space, &run.locks);
        if !*awaits_answer && !script.awaits_reads() {
            self.wake(id, Wake::Turn);
        }
        true
    }

    /// Runs the next transaction that [is ready](Transactions::has_ready), until it ends or has to wait. Returns its query for
    /// other cores, if it waits for one.
    pub(crate) fn run_next(&mut self, host: &mut Host, scripts: &mut ScriptRunner) -> Option<(Query, Parent)> {
        let (id, wake) = self.ready.pop_front()?;
        let (mut run, resumed) = match self.all.take(id).expect("a transaction lives until it has released its locks") {
            Transaction::Granted { plan, grants } => (self.start(host, scripts, id, plan, grants)?, None),
            Transaction::Suspended(run, suspension) => (run, Some((suspension, wake))),
            _ => unreachable!("only a transaction that has its locks is woken"),
        };
        run.keep_connection(&mut host.core.connections, false);
        let (suspension, query) = match run.advance(host, scripts, id, resumed) {
            RunProgress::Ends(end) => {
                self.all.remove(id);
                self.end(host, *run, end);
                return None;
            }
            RunProgress::Waits(suspension) => (suspension, None),
            RunProgress::Asks(suspension, query) => (suspension, Some(*query)),
        };
        self.yielded.extend(matches!(suspension, Suspension::Turn).then_some(id));
        self.fetching.extend(matches!(suspension, Suspension::Fetch).then_some(id));
        run.keep_connection(&mut host.core.connections, true);
        let holds_keys = !matches!(&run.locks[..], [(_, Scope::Keys { keys, .. })] if keys.is_empty());
        self.all.put(id, Transaction::Suspended(run, suspension));
        query.map(|query| (query, Parent { id, holds_keys }))
    }

    /// Turns a script that has taken this core's shard into a transaction. Returns its query for other cores, if it waits for
    /// one.
    pub(crate) fn adopt_script(
        &mut self,
        view: &CoreView,
        scripts: &mut ScriptRunner,
        body: Body,
        suspended: Suspended,
    ) -> Option<(Query, Parent)> {
        let Suspended { script, space, ticket, query } = suspended;
        let id = self.all.reserve(view.id());
        if query.is_none() || space.is_migrating() {
            scripts.note_long(view, id, &script, body.commands[0].1.args(), &space);
        }
        let run = Run { next: 1, ..Run::new(body, None, space, vec![(view.id(), Scope::Shard)], vec![ticket]) };
        self.all.put(id, Transaction::Suspended(Box::new(run), Suspension::Script { script, awaits_answer: query.is_some() }));
        query.map(|query| (*query, Parent { id, holds_keys: true }))
    }

    #[inline]
    pub(crate) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    #[inline]
    pub(crate) fn has_granted(&self) -> bool {
        !self.granted.is_empty()
    }

    /// Whether a group that needs all shards has been posted, and some shard has yet to answer.
    pub(crate) fn awaits_all_shards(&self) -> bool {
        self.all
            .iter()
            .any(|txn| matches!(txn, Transaction::Acquiring { plan, .. } if plan.task.kind() == Some(GroupKind::AllShards)))
    }

    #[inline]
    pub(crate) fn outlook(&self, view: &CoreView) -> Outlook {
        let is_waiting = !self.waiting.is_empty();
        Outlook::UNDER_WAY.when(!self.all.is_empty() || self.awaiting_segments.is_some())
            | Outlook::DUE_NOW.when(self.has_granted() || self.has_ready() || !self.yielded.is_empty())
            | if is_waiting { Outlook::due_in(view.until_pause_ends()) } else { Outlook::IDLE }
    }

    /// Frees the scratch shards that a burst has left.
    pub(crate) fn trim(&mut self) {
        self.spare.trim();
    }
}

#[cfg(test)]
impl Transactions {
    /// Whether a script that was sent to its shard runs as a transaction. It is not cancelled if its client leaves.
    pub(crate) fn has_sent_scripts(&self) -> bool {
        let is_sent = |Body { caller, .. }: &Body| caller.index.0 == u32::MAX && !caller.session.is_loader;
        self.all.iter().any(|txn| match txn {
            Transaction::Suspended(run, _) => is_sent(&run.body),
            txn => matches!(txn.plan(), Some(Plan { task: Task::Client(body, _), .. }) if is_sent(body)),
        })
    }
}
