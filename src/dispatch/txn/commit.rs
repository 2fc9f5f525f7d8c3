//! The end of a transaction that holds locks: its effects are logged and replicated, its keys released, its clients answered.
//!
//! | step | when |
//! |---|---|
//! | the effects join the replication stream | at once, before any key is released |
//! | each shard gets its release, appends its effects to its log, and unlocks the keys | at once, before anything is written |
//! | the clients get their replies | once the shards confirm that what the transaction has written and seen is durable |
//!
//! Without a log the replies wait only if the client's own cache may need invalidations.

use super::{Transaction, Transactions};
use crate::core::connections::Connections;
use crate::core::journal::Journal;
use crate::core::subscribers::Subscribers;
use crate::core::view::CoreView;
use crate::dispatch::host::Host;
use crate::dispatch::log::LogWriter;
use crate::dispatch::log::effects::{self, TxnLog};
use crate::dispatch::mesh::Mesh;
use crate::dispatch::mesh::batch::Replies;
use crate::dispatch::mesh::message::{Answer, Event, MeshRequest};
use crate::dispatch::mesh::pending::{Caller, PendingId};
use crate::dispatch::mesh::transfer::{Logged, Release};
use crate::dispatch::publish;
use crate::exchange::durability::Undurable;
use kvshard::ShardId;
use kvshard::event::Event as KeyspaceEvent;
use kvshard::keyspace::ClientId;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Everything that a transaction, or a group, leaves to be done.
#[derive(Default)]
pub(crate) struct Commit {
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
pub(crate) struct Answered {
    /// For the transactions of a group, whose replies have their places.
    pub replies: Replies,
    /// For the caller of a lone transaction. `None`: it has disconnected, stays blocked, or its script starts again.
    pub last: Option<LastReply>,
    /// Answers for the blocked clients that were served, each with the client's core.
    pub served: Vec<(ShardId, Answer)>,
}

pub(crate) enum LastReply {
    Complete(Caller, Vec<u8>),
    /// It must wait until a command's effect is in force: see [`gather`](crate::dispatch::node::gather).
    Deferred(Caller, Vec<u8>),
    /// The client was blocked in the command.
    Served(ClientId, Vec<u8>),
}

impl Transactions {
    pub(crate) fn commit(&mut self, host: &mut Host, commit: Commit) {
        let Commit { log, undurable, events, mut releases, answered, awaits_invalidations } = commit;
        let core = &mut host.core;
        log.iter()
            .for_each(|log| core.journal.feed_transaction(&core.view, &mut core.store, undurable.as_ref(), || log.encoded()));
        let pending = log.as_ref().map(TxnLog::pending_shards).unwrap_or_default();
        let logged = log.and_then(|log| effects::logged(&core.view, log)).map(Arc::new);
        let awaited = awaited_logs(&core.view, &core.journal, logged.as_deref(), pending);
        let undurable =
            if_awaited(&core.view, &mut core.connections, &mut core.subscribers, &mut host.mesh, undurable, !awaited.is_empty());
        publish::events(core, &mut host.mesh, events, undurable.as_ref().map(Undurable::until));

        let confirms = |shard: ShardId| awaits_invalidations || awaited.contains(&shard);
        let due = releases.iter().filter(|(shard, _)| confirms(*shard)).count();
        let (committing, answered) = match due {
            0 => (None, Some(answered)),
            _ => (
                Some(self.all.add(core.view.id(), Transaction::Committing { answered: Box::new(answered), due, undurable })),
                None,
            ),
        };
        host.mesh.expect_answers(due);
        // This core's shard comes last: its release runs the work that has waited.
        releases.sort_by_key(|(shard, _)| *shard == core.view.id());
        for (shard, release) in releases {
            let record = logged.as_ref().filter(|logged| logged.concerns(shard)).cloned();
            host.send_release(shard, Release { record, confirm: committing.filter(|_| confirms(shard)), ..release });
        }
        answered.into_iter().for_each(|answered| answer_all(host, answered));
    }

    /// Handles one confirmation for a finished transaction. After the last one, replies to the clients.
    pub(crate) fn confirmed(&mut self, host: &mut Host, id: PendingId) {
        host.mesh.count_answer();
        let Some(Transaction::Committing { due, .. }) = self.all.get(id) else { unreachable!("it awaits this") };
        *due -= 1;
        if *due == 0
            && let Some(Transaction::Committing { answered, undurable, .. }) = self.all.remove(id)
        {
            if undurable.is_some_and(|undurable| undurable.is_awaited()) {
                publish::announce_durable(
                    &host.core.view,
                    &mut host.core.connections,
                    &mut host.core.subscribers,
                    &mut host.mesh,
                );
            }
            hold_remote_writers(&host.core.view, &mut host.core.journal, &mut host.mesh, &host.log, &answered);
            answer_all(host, *answered);
        }
    }
}

/// The shards that have to confirm that their logs are durable. `pending`: see [`TxnLog::pending_shards`].
fn awaited_logs(view: &CoreView, journal: &Journal, logged: Option<&Logged>, mut pending: Vec<ShardId>) -> Vec<ShardId> {
    match logged {
        // One is enough, as each waits for all others.
        Some(logged) if !logged.concerns(view.id()) => vec![logged.shards[0]],
        Some(logged) if logged.latch.is_some() || journal.holds_replies(view) => vec![view.id()],
        Some(_) => Vec::new(),
        None => {
            pending.retain(|&shard| shard != view.id());
            pending
        }
    }
}

/// Returns the durability token if the transaction waits for a log. Otherwise drops it, so that it keeps nobody waiting.
fn if_awaited(
    view: &CoreView,
    connections: &mut Connections,
    subscribers: &mut Subscribers,
    mesh: &mut Mesh,
    undurable: Option<Undurable>,
    awaits_log: bool,
) -> Option<Undurable> {
    if !awaits_log && undurable.as_ref().is_some_and(Undurable::is_awaited) {
        drop(undurable);
        publish::announce_durable(view, connections, subscribers, mesh);
        return None;
    }
    undurable.filter(|_| awaits_log)
}

/// While the disk fails, confirmations come without waiting for it and hold only this core's clients. Passes that on to the other
/// cores whose clients are about to be answered.
fn hold_remote_writers(
    view: &CoreView,
    journal: &mut Journal,
    mesh: &mut Mesh,
    log: &LogWriter,
    Answered { last, served, .. }: &Answered,
) {
    let caller = match last {
        Some(LastReply::Complete(caller, _) | LastReply::Deferred(caller, _)) => caller.origin.map(|origin| origin.core),
        Some(LastReply::Served(..)) | None => None,
    };
    let own = view.id();
    let mut cores = served.iter().map(|(to, _)| *to).chain(caller).filter(|&to| to != own).peekable();
    let Some(position) = cores.peek().and_then(|_| log.owed_position(view, journal)) else { return };
    for to in cores.collect::<BTreeSet<_>>() {
        mesh.request(to, MeshRequest::HoldWriters(position.clone()));
    }
}

fn answer_all(host: &mut Host, Answered { mut replies, last, served }: Answered) {
    host.take_replies(host.core.view.id(), &mut replies);
    match last {
        Some(LastReply::Complete(caller, reply)) => host.answer_caller(caller, reply),
        Some(LastReply::Deferred(caller, reply)) => host.mesh.emit(Event::Deferred { caller, reply }),
        Some(LastReply::Served(client, reply)) => {
            host.mesh.answer(host.core.view.id(), Answer::Served { client, reply, slow: None })
        }
        None => {}
    }
    served.into_iter().for_each(|(to, answer)| host.mesh.answer(to, answer));
}
