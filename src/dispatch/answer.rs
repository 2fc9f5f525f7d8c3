//! The end of an operation as its clients see it: the reply, once every shard has said that it is durable where that is promised.

use super::Engine;
use super::lending::Scope;
use super::mesh::{Answer, OperationId, Replies, ReplyItem};
use super::operations::{Caller, Operation};
use crate::config::values::AppendFsync;
use crate::core::connection::Stall;
use crate::exchange::durability::Undurable;

/// A spanning operation that has ended, and whose shards have yet to say that it is in their logs.
pub struct Committing {
    answered: Answered,
    /// Shards that have not confirmed.
    due: usize,
    /// What replicas and subscribers wait for: dropped with this.
    undurable: Option<Undurable>,
}

/// What the clients of an operation that has ended are to hear.
pub struct Answered {
    pub caller: Caller,
    /// The caller was blocked in the command.
    pub was_blocked: bool,
    /// For the caller; `None`: it has gone, or goes on waiting.
    pub reply: Option<Vec<u8>>,
    /// For the cores of blocked clients that the operation has served.
    pub served: Vec<(usize, Answer)>,
}

impl Engine {
    /// An operation over these shards has ended. If its clients have to wait until shards have confirmed that it is in their logs, says
    /// as what the shards know it; otherwise gives back what the clients are to hear now.
    ///
    /// What an operation has seen was in the logs before: one that has changed nothing (`logged`) has nothing to wait for. With `always`
    /// each of its shards is to have its part on disk; replicas and subscribers wait likewise (`undurable`). Without, nobody waits: this core's
    /// own log has the operation, says what the others are to do, and is written before anything leaves the core.
    pub(super) fn commit(
        &mut self,
        answered: Answered,
        needs: &[(usize, Scope)],
        logged: bool,
        undurable: Option<Undurable>,
    ) -> (Option<OperationId>, Option<Answered>) {
        let nobody_hears = answered.reply.is_none() && answered.served.is_empty();
        let waits_for_disk = self.core.config.appendfsync == AppendFsync::Always;
        if (nobody_hears && undurable.is_none()) || !logged || !waits_for_disk {
            return (None, Some(answered));
        }
        self.hops_outstanding += needs.len();
        let committing = Committing { answered, due: needs.len(), undurable };
        (Some(self.operations.add(self.core.id, Operation::Committing(Box::new(committing)))), None)
    }

    /// Gives back what others wait for if an operation is to be logged. One that has changed nothing keeps nobody waiting.
    pub(super) fn if_logged(&mut self, undurable: Option<Undurable>, logged: bool) -> Option<Undurable> {
        if !logged && undurable.as_ref().is_some_and(Undurable::is_awaited) {
            drop(undurable);
            self.tell_durable();
            return None;
        }
        undurable.filter(|_| logged)
    }

    /// One of its shards says that an operation is in its log; when all have, its clients are answered.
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

    /// The clients of an operation hear what came of it.
    pub(super) fn answer_all(&mut self, answered: Answered) {
        if let Some(reply) = answered.reply {
            self.answer_caller(answered.caller, answered.was_blocked, reply);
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
        // Earlier replies may have waited for this one, even if it is not shown.
        self.core.want_flush(caller.index);
        self.take_reply(caller.index, reply);
    }
}
