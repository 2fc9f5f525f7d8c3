//! Replies to the clients of a finished operation. They wait until every shard has confirmed it where durability is promised,
//! and where the client's own cache may need invalidations.

use super::Engine;
use super::lending::Scope;
use super::log::LoggedOperation;
use super::mesh::{Answer, OperationId, Replies, ReplyItem};
use super::operations::{Caller, Operation};
use crate::config::values::AppendFsync;
use crate::core::connection::Stall;
use crate::exchange::durability::Undurable;

/// A finished spanning operation that waits for its shards to confirm its release.
pub struct Committing {
    answered: Answered,
    /// Shards that have not confirmed.
    due: usize,
    /// Token that replicas and subscribers wait on; dropped with this struct.
    undurable: Option<Undurable>,
}

/// The replies to the clients of a finished operation.
pub struct Answered {
    pub caller: Caller,
    /// The caller was blocked in the command.
    pub was_blocked: bool,
    /// The caller's reply; `None` if the caller has disconnected or stays blocked.
    pub reply: Option<Vec<u8>>,
    /// Answers for the blocked clients that the operation served, each with the client's core.
    pub served: Vec<(usize, Answer)>,
    /// The reply must wait for the shards' invalidations: see [`invalidate`](super::invalidate).
    pub awaits_invalidations: bool,
    /// The reply must wait until a command's effect is in force: see [`deferred`](super::deferred).
    pub is_deferred: bool,
}

impl Engine {
    /// Finishes an operation over the shards in `needs`. If its clients must wait until the shards confirm the
    /// release, returns the id for these confirmations; otherwise returns the replies to send at once.
    ///
    /// Everything that an operation read was logged already, so one that changed nothing (`logged` is `None`) need not wait. With
    /// `appendfsync always` each shard must have its part on disk; replicas and subscribers wait too (`undurable`). With other
    /// policies nobody waits: this core's own log records the operation, including the other shards' parts, and is written before
    /// anything leaves the core. Under any policy, a caching client waits for the shards' invalidations, and the client of a
    /// long operation until that is written: the source of a MIGRATE deletes its key at the reply.
    pub(super) fn commit(
        &mut self,
        answered: Answered,
        needs: &[(usize, Scope)],
        logged: Option<&LoggedOperation>,
        undurable: Option<Undurable>,
    ) -> (Option<OperationId>, Option<Answered>) {
        let nobody_hears = answered.reply.is_none() && answered.served.is_empty();
        let waits_for_disk = logged.is_some_and(|logged| self.core.config.appendfsync == AppendFsync::Always || logged.is_long);
        let awaits_logs = waits_for_disk && !(nobody_hears && undurable.is_none());
        if !awaits_logs && !answered.awaits_invalidations {
            return (None, Some(answered));
        }
        self.hops_outstanding += needs.len();
        let committing = Committing { answered, due: needs.len(), undurable };
        (Some(self.operations.add(self.core.id, Operation::Committing(Box::new(committing)))), None)
    }

    /// Returns the durability token if the operation is logged. Otherwise drops it: an operation that changed nothing must not
    /// keep others waiting.
    pub(super) fn if_logged(&mut self, undurable: Option<Undurable>, logged: bool) -> Option<Undurable> {
        if !logged && undurable.as_ref().is_some_and(Undurable::is_awaited) {
            drop(undurable);
            self.tell_durable();
            return None;
        }
        undurable.filter(|_| logged)
    }

    /// Handles one shard's confirmation of an operation's release. After the last one, replies to the clients.
    pub(super) fn confirmed(&mut self, id: OperationId) {
        self.hops_outstanding = self.hops_outstanding.saturating_sub(1);
        let Some(Operation::Committing(committing)) = self.operations.get(id) else { return };
        committing.due -= 1;
        if committing.due > 0 {
            return;
        }
        let Some(Operation::Committing(committing)) = self.operations.remove(id) else { return };
        if committing.undurable.is_some_and(|undurable| undurable.is_awaited()) {
            self.tell_durable();
        }
        self.answer_all(committing.answered);
    }

    /// Sends an operation's replies to its caller and to the blocked clients that it served.
    pub(super) fn answer_all(&mut self, answered: Answered) {
        match answered.reply {
            Some(reply) if answered.is_deferred => self.answer_when_in_force(answered.caller, reply),
            Some(reply) => self.answer_caller(answered.caller, answered.was_blocked, reply),
            None => {}
        }
        answered.served.into_iter().for_each(|(to, answer)| self.send_answer(to, answer));
    }

    pub(super) fn answer_caller(&mut self, caller: Caller, was_blocked: bool, reply: Vec<u8>) {
        if let Some(origin) = caller.origin {
            let item = ReplyItem::of_script(origin, &reply, reply.len());
            let replies = Replies { bytes: reply, items: vec![item], ..Replies::default() };
            return self.send_replies(usize::from(origin.core), Box::new(replies));
        }
        if !self.is_alive(caller) {
            return;
        }
        if was_blocked {
            return self.unblock(caller.index, Some(&reply));
        }
        self.core.connections[caller.index].stall = Stall::None;
        self.core.to_resume.push(caller.index);
        // Earlier replies may have been held for this one, even if this one is suppressed.
        self.core.want_flush(caller.index);
        self.take_reply(caller.index, reply);
    }
}
