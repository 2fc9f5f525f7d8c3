//! The end of a transaction that holds locks: its effects are logged and replicated, its keys released, its clients answered.
//!
//! | step | when |
//! |---|---|
//! | the effects join the replication stream, and the coordinator appends the anchor | at once, before any key is released |
//! | another shard that has to log gets its release | once the anchor is written; with `appendfsync always`, synced |
//! | the clients get their replies | with the coordinator's other output; with `always` once the anchor is synced |
//!
//! The replies wait for all shards to confirm their releases only if there is no anchor that makes the transaction durable, or if
//! the client's own cache may need invalidations.

use super::effects::{BlockLog, LogRecord};
use super::operations::{Caller, Operation};
use super::{Release, Returned};
use crate::config::values::AppendFsync;
use crate::core::connection::Stall;
use crate::dispatch::Engine;
use crate::dispatch::mesh::batch::Replies;
use crate::dispatch::mesh::message::{Answer, OperationId, Request};
use crate::exchange::durability::Undurable;
use kvshard::ShardId;
use kvshard::shard::Event;
use std::sync::Arc;

/// Everything that a transaction, or a group, leaves to be done.
#[derive(Default)]
pub struct Ending {
    pub log: Option<BlockLog>,
    /// Token that keeps replicas and subscribers from hearing of the effects before they are on disk.
    pub undurable: Option<Undurable>,
    pub events: Vec<Event>,
    /// With their shards.
    pub releases: Vec<(ShardId, Release)>,
    pub answered: Answered,
    /// The replies must wait for the shards' invalidations: see [`invalidate`](crate::dispatch::notify::invalidate).
    pub awaits_invalidations: bool,
}

/// The replies to the clients of a finished transaction.
#[derive(Default)]
pub struct Answered {
    /// For the members of a group, whose replies have their places.
    pub replies: Replies,
    /// For the caller of the last or only block. `None`: it has disconnected, stays blocked, or its script starts again.
    pub last: Option<LastReply>,
    /// Answers for the blocked clients that were served, each with the client's core.
    pub served: Vec<(ShardId, Answer)>,
}

pub struct LastReply {
    pub caller: Caller,
    pub bytes: Vec<u8>,
    /// The caller was blocked in the command.
    pub was_blocked: bool,
    /// The reply must wait until a command's effect is in force: see [`deferred`](crate::dispatch::request::deferred).
    pub is_deferred: bool,
}

/// A finished transaction whose replies wait for confirmations.
pub struct Committing {
    answered: Answered,
    due: usize,
    undurable: Option<Undurable>,
}

impl Engine {
    pub(super) fn commit(&mut self, Ending { log, undurable, events, mut releases, answered, awaits_invalidations }: Ending) {
        log.iter().for_each(|log| self.feed_operation(undurable.as_ref(), || log.encoded()));
        let logged = log.and_then(|log| self.logged(log)).map(Arc::new);
        let is_always = self.core.config.appendfsync == AppendFsync::Always;
        let switches =
            matches!(releases.first(), Some((_, Release { returned: Returned::Shard { log_switch: Some(_), .. }, .. })));
        let mut anchor = None;
        // After a switch of segments this core logs its part as the others do, when its shard is back.
        if let Some(logged) = logged.clone().filter(|_| !switches) {
            let has_anchor = logged.has_anchor && self.core.log.is_prompt(is_always);
            self.log_record(&LogRecord { logged, anchor: None });
            anchor = self.core.log.segment().filter(|_| has_anchor).map(|segment| (segment, self.core.log.bytes()));
        }
        let undurable = self.if_logged(undurable, logged.is_some());
        self.publish_all(events, undurable.as_ref().map(Undurable::until));

        let awaits_disk = logged.as_ref().is_some_and(|logged| is_always || logged.is_only_copy);
        let all_confirm = awaits_invalidations || (awaits_disk && anchor.is_none());
        let awaits_own_log = awaits_disk && !switches;
        let due = usize::from(awaits_own_log) + if all_confirm { releases.len() } else { 0 };
        let (committing, answered) = match due {
            0 => (None, Some(answered)),
            _ => (
                Some(self.operations.add(self.core.id, Operation::Committing(Box::new(Committing { answered, due, undurable })))),
                None,
            ),
        };
        self.hops_outstanding += due;
        if let Some(operation) = committing.filter(|_| awaits_own_log) {
            self.answer_when_durable(self.core.id, Answer::Confirmed { operation });
        }
        // This core's shard comes last: its release runs the work that has waited.
        releases.sort_by_key(|(shard, _)| *shard == self.core.id);
        for (shard, release) in releases {
            let logs = logged.as_ref().filter(|logged| logged.concerns(shard) && (switches || shard != self.core.id));
            let record = logs.map(|logged| LogRecord { logged: logged.clone(), anchor });
            self.send_release(shard, Release { record, confirm: committing.filter(|_| all_confirm), ..release });
        }
        answered.into_iter().for_each(|answered| self.answer_all(answered));
    }

    pub(super) fn send_release(&mut self, shard: ShardId, release: Release) {
        let is_anchored = release.record.as_ref().is_some_and(|record| record.anchor.is_some());
        if release.record.is_some() {
            self.pass_on_refusal(shard);
        }
        match self.core.log.hold_position().filter(|_| is_anchored) {
            _ if shard == self.core.id => self.release(release),
            Some(position) => self.durability.holding.hold_request(position, shard, Request::Release(Box::new(release))),
            None => self.mesh.request(shard, Request::Release(Box::new(release))),
        }
    }

    /// Returns the durability token if the transaction is logged. Otherwise drops it: one that changed nothing must not keep
    /// others waiting.
    fn if_logged(&mut self, undurable: Option<Undurable>, logged: bool) -> Option<Undurable> {
        if !logged && undurable.as_ref().is_some_and(Undurable::is_awaited) {
            drop(undurable);
            self.tell_durable();
            return None;
        }
        undurable.filter(|_| logged)
    }

    /// Handles one confirmation for a finished transaction. After the last one, replies to the clients.
    pub fn confirmed(&mut self, id: OperationId) {
        self.hops_outstanding -= 1;
        let Some(Operation::Committing(committing)) = self.operations.get(id) else { unreachable!("it awaits this") };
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

    fn answer_all(&mut self, Answered { mut replies, last, served }: Answered) {
        self.take_replies(self.core.id, &mut replies);
        match last {
            Some(LastReply { caller, bytes, is_deferred: true, .. }) => self.answer_when_in_force(caller, bytes),
            Some(LastReply { caller, bytes, was_blocked, .. }) => self.answer_caller(caller, was_blocked, bytes),
            None => {}
        }
        served.into_iter().for_each(|(to, answer)| self.send_answer(to, answer));
    }

    pub fn answer_caller(&mut self, caller: Caller, was_blocked: bool, mut reply: Vec<u8>) {
        if let Some(origin) = caller.origin {
            let mut replies = Box::new(Replies::default());
            replies.push(origin, &mut reply);
            return self.send_replies(origin.core, replies);
        }
        if !self.is_alive(caller) {
            return;
        }
        if was_blocked {
            return self.unblock(caller.index, Some(&reply));
        }
        self.core.connections[caller.index].stall = Stall::None;
        self.stalled.resume(caller.index);
        // Earlier replies may have been held for this one, even if this one is suppressed.
        self.core.want_flush(caller.index);
        self.take_reply(caller.index, reply);
    }
}
