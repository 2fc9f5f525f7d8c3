//! The end of a transaction that holds locks: its effects are logged and replicated, its keys released, its clients answered.
//!
//! | step | when |
//! |---|---|
//! | the effects join the replication stream, and the origin core appends the anchor | at once, before any key is released |
//! | another shard that has to log gets its release | once the anchor is written; with `appendfsync always`, synced |
//! | the clients get their replies | with the origin core's other output; with `always` once the anchor is synced |
//!
//! The replies wait for all shards to confirm their releases only if there is no anchor that makes the transaction durable, or if
//! the client's own cache may need invalidations.

use super::{Transaction, Transactions};
use crate::config::values::AppendFsync;
use crate::dispatch::host::Host;
use crate::dispatch::log::effects::{self, TxnLog};
use crate::dispatch::mesh::batch::Replies;
use crate::dispatch::mesh::message::{Answer, Event, MeshRequest};
use crate::dispatch::mesh::pending::{Caller, PendingId};
use crate::dispatch::mesh::transfer::{LogRecord, Release, Returned};
use crate::dispatch::publish;
use crate::exchange::durability::Undurable;
use kvshard::ShardId;
use kvshard::event::Event as KeyspaceEvent;
use kvshard::keyspace::ClientId;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Everything that a transaction, or a group, leaves to be done.
#[derive(Default)]
pub struct Commit {
    pub log: Option<TxnLog>,
    /// Token that keeps replicas and subscribers from hearing of the effects before they are on disk.
    pub undurable: Option<Undurable>,
    pub events: Vec<KeyspaceEvent>,
    /// With their shards.
    pub releases: Vec<(ShardId, Release)>,
    pub answered: Answered,
    /// The replies must wait for the shards' invalidations: see [`invalidate`](crate::dispatch::invalidate).
    pub awaits_invalidations: bool,
}

/// The replies to the clients of a finished transaction.
#[derive(Default)]
pub struct Answered {
    /// For the transactions of a group, whose replies have their places.
    pub replies: Replies,
    /// For the caller of a lone transaction. `None`: it has disconnected, stays blocked, or its script starts again.
    pub last: Option<LastReply>,
    /// Answers for the blocked clients that were served, each with the client's core.
    pub served: Vec<(ShardId, Answer)>,
}

pub enum LastReply {
    Complete(Caller, Vec<u8>),
    /// It must wait until a command's effect is in force: see [`gather`](crate::dispatch::node::gather).
    Deferred(Caller, Vec<u8>),
    /// The client was blocked in the command.
    Served(ClientId, Vec<u8>),
}

impl Transactions {
    pub fn commit(&mut self, host: &mut Host, commit: Commit) {
        let Commit { log, undurable, events, mut releases, answered, awaits_invalidations } = commit;
        log.iter().for_each(|log| host.core.feed_transaction(undurable.as_ref(), || log.encoded()));
        let logged = log.and_then(|log| effects::logged(&host.core, log)).map(Arc::new);
        let is_always = host.core.config.appendfsync == AppendFsync::Always;
        let switches =
            matches!(releases.first(), Some((_, Release { returned: Returned::Shard { log_switch: Some(_), .. }, .. })));
        let mut anchor = None;
        // After a switch of segments this core logs its part as the others do, when its shard is back.
        if let Some(logged) = logged.clone().filter(|_| !switches) {
            let has_anchor = logged.has_anchor && host.core.log.is_prompt(is_always);
            effects::log_record(&mut host.core, &LogRecord { logged, anchor: None });
            anchor = host.core.log.segment().filter(|_| has_anchor).map(|segment| (segment, host.core.log.bytes()));
        }
        let undurable = if_logged(host, undurable, logged.is_some());
        publish::events(&mut host.core, &mut host.mesh, events, undurable.as_ref().map(Undurable::until));

        let awaits_disk = logged.as_ref().is_some_and(|logged| is_always || logged.is_only_copy);
        let all_confirm = awaits_invalidations || (awaits_disk && anchor.is_none());
        let awaits_own_log = awaits_disk && !switches;
        let due = usize::from(awaits_own_log) + if all_confirm { releases.len() } else { 0 };
        let (committing, answered) = match due {
            0 => (None, Some(answered)),
            _ => {
                (Some(self.all.add(host.core.id, Transaction::Committing { answered: Box::new(answered), due, undurable })), None)
            }
        };
        host.mesh.expect_answers(due);
        if let Some(id) = committing.filter(|_| awaits_own_log) {
            host.log.answer_when_durable(&mut host.core, &mut host.mesh, id.core, Answer::Confirmed { id });
        }
        // This core's shard comes last: its release runs the work that has waited.
        releases.sort_by_key(|(shard, _)| *shard == host.core.id);
        for (shard, release) in releases {
            let logs = logged.as_ref().filter(|logged| logged.concerns(shard) && (switches || shard != host.core.id));
            let record = logs.map(|logged| LogRecord { logged: logged.clone(), anchor });
            host.send_release(shard, Release { record, confirm: committing.filter(|_| all_confirm), ..release });
        }
        answered.into_iter().for_each(|answered| answer_all(host, answered));
    }

    /// Handles one confirmation for a finished transaction. After the last one, replies to the clients.
    pub fn confirmed(&mut self, host: &mut Host, id: PendingId) {
        host.mesh.count_answer();
        let Some(Transaction::Committing { due, .. }) = self.all.get(id) else { unreachable!("it awaits this") };
        *due -= 1;
        if *due == 0
            && let Some(Transaction::Committing { answered, undurable, .. }) = self.all.remove(id)
        {
            if undurable.is_some_and(|undurable| undurable.is_awaited()) {
                publish::announce_durable(&mut host.core, &mut host.mesh);
            }
            hold_remote_writers(host, &answered);
            answer_all(host, *answered);
        }
    }
}

/// Returns the durability token if the transaction is logged. Otherwise drops it: one that changed nothing must not keep
/// others waiting.
fn if_logged(host: &mut Host, undurable: Option<Undurable>, logged: bool) -> Option<Undurable> {
    if !logged && undurable.as_ref().is_some_and(Undurable::is_awaited) {
        drop(undurable);
        publish::announce_durable(&mut host.core, &mut host.mesh);
        return None;
    }
    undurable.filter(|_| logged)
}

/// While the disk fails, confirmations come without waiting for it and hold only this core's clients. Passes that on to the other
/// cores whose clients are about to be answered.
fn hold_remote_writers(host: &mut Host, Answered { last, served, .. }: &Answered) {
    let caller = match last {
        Some(LastReply::Complete(caller, _) | LastReply::Deferred(caller, _)) => caller.origin.map(|origin| origin.core),
        Some(LastReply::Served(..)) | None => None,
    };
    let own = host.core.id;
    let mut cores = served.iter().map(|(to, _)| *to).chain(caller).filter(|&to| to != own).peekable();
    let Some(position) = cores.peek().and_then(|_| host.core.blocked_position()) else { return };
    for to in cores.collect::<BTreeSet<_>>() {
        host.mesh.request(to, MeshRequest::HoldWriters(position.clone()));
    }
}

fn answer_all(host: &mut Host, Answered { mut replies, last, served }: Answered) {
    host.take_replies(host.core.id, &mut replies);
    match last {
        Some(LastReply::Complete(caller, reply)) => host.answer_caller(caller, reply),
        Some(LastReply::Deferred(caller, reply)) => host.mesh.emit(Event::Deferred { caller, reply }),
        Some(LastReply::Served(client, reply)) => host.mesh.answer(host.core.id, Answer::Served { client, reply, slow: None }),
        None => {}
    }
    served.into_iter().for_each(|(to, answer)| host.mesh.answer(to, answer));
}
