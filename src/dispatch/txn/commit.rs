//! The end of a transaction that holds locks: its effects are logged and replicated, its keys released, its clients answered.
//!
//! The releases leave in one post, whose [place](crate::exchange::order) the effects take. Each shard unlocks the keys at once.
//! The post also has a message for the origin core itself, which answers the clients when it reads that message. Their next
//! commands are then ordered after the transaction, and the replies wait for its place.

use super::{Transaction, Transactions};
use crate::core::journal::majority::count_uncommitted;
use crate::dispatch::host::Host;
use crate::dispatch::mesh::message::{Answer, Event, MeshRequest};
use crate::dispatch::mesh::pending::{Caller, PendingId};
use crate::dispatch::mesh::replies::Replies;
use crate::dispatch::mesh::transfer::Release;
use crate::dispatch::publish;
use crate::exchange::durability::Undurable;
use kvreplication::merge::Rank;
use kvshard::event::Event as KeyspaceEvent;
use kvshard::keyspace::ClientId;
use kvshard::{Effects, ShardId};

/// The results of a finished transaction or group, which [`Transactions::commit`] logs, publishes and sends.
#[derive(Default)]
pub(crate) struct Commit {
    pub log: Option<Effects>,
    pub rank: Rank,
    /// See [`Workspace::undurable`](crate::dispatch::workspace::Workspace::undurable).
    pub undurable: Option<Undurable>,
    pub events: Vec<KeyspaceEvent>,
    /// The releases, each with the shard to send it to.
    pub releases: Vec<(ShardId, Release)>,
    pub answered: Answered,
    /// The replies must wait for the shards' invalidations: see [`invalidate`](crate::dispatch::invalidate).
    pub awaits_invalidations: bool,
}

/// The replies to the clients of a finished transaction.
#[derive(Default)]
pub(crate) struct Answered {
    /// The replies of a group's transactions, each addressed by its sequence number.
    pub replies: Replies,
    /// The reply of a transaction outside a group. `None`: the client has disconnected, stays blocked, or its script starts
    /// again.
    pub last: Option<LastReply>,
    /// Answers for the blocked clients that were served, each with the client's core.
    pub served: Vec<(ShardId, Answer)>,
}

pub(crate) enum LastReply {
    Complete(Caller, Vec<u8>),
    /// The reply must wait until a command's effect is in force: see [`gather`](crate::dispatch::node::gather).
    Deferred(Caller, Vec<u8>),
    /// The client was blocked in the command.
    Served(ClientId, Vec<u8>),
}

impl Transactions {
    pub(crate) fn commit(&mut self, host: &mut Host, commit: Commit) {
        let Commit { log, rank, undurable, events, mut releases, answered, awaits_invalidations } = commit;
        let own = host.core.view.id();
        let whole = log.filter(|log| !log.is_empty());
        // After a cut, even this core's own release is posted, so that its shard's later changes follow the marker that ends the
        // cut's part.
        let is_posted = host.core.journal.has_barrier() || (whole.is_some() && releases.iter().any(|(shard, _)| *shard != own));
        match whole {
            Some(whole) if is_posted => {
                // Other shards may show the changes before this core has read its message.
                let written = count_uncommitted(&host.core.view, &whole).map(Box::new);
                host.mesh.request(own, MeshRequest::Record(rank, Box::new(whole), written));
            }
            Some(whole) => host.core.journal.add_transaction(&host.core.view, &mut host.core.store, rank, &whole),
            None => {}
        }
        publish::events(&mut host.core, &mut host.mesh, events, Default::default());
        publish::show_when_placed(&host.core.view, &mut host.mesh, undurable);

        let due = usize::from(is_posted) + if awaits_invalidations { releases.len() } else { 0 };
        let (committing, answered) = match due {
            0 => (None, Some(answered)),
            _ => (Some(self.all.add(own, Transaction::Committing { answered: Box::new(answered), due })), None),
        };
        host.mesh.expect_answers(due);
        // This core's shard comes last: its release runs the work that has waited.
        releases.sort_by_key(|(shard, _)| *shard == own);
        for (shard, release) in releases {
            let release = Release { confirm: committing.filter(|_| awaits_invalidations), ..release };
            match is_posted {
                true => host.mesh.request(shard, MeshRequest::Release(Box::new(release))),
                false => host.send_release(shard, release),
            }
        }
        if let Some(id) = committing.filter(|_| is_posted) {
            host.mesh.require_place();
            host.mesh.answer_after_post(Answer::Confirmed { id });
        }
        if let Some(answered) = answered {
            answer_all(host, answered);
        }
    }

    /// Handles one confirmation for a finished transaction. After the last one, replies to the clients.
    pub(crate) fn confirmed(&mut self, host: &mut Host, id: PendingId) {
        host.mesh.count_answers(1);
        let Some(Transaction::Committing { due, .. }) = self.all.get(id) else { unreachable!("it awaits this") };
        *due -= 1;
        if *due == 0
            && let Some(Transaction::Committing { answered, .. }) = self.all.remove(id)
        {
            answer_all(host, *answered);
        }
    }
}

fn answer_all(host: &mut Host, Answered { mut replies, last, served }: Answered) {
    host.take_replies(host.core.view.id(), &mut replies);
    match last {
        Some(LastReply::Complete(caller, reply)) => host.answer_caller(caller, reply),
        Some(LastReply::Deferred(caller, reply)) => host.mesh.emit(Event::Deferred { caller, reply }),
        Some(LastReply::Served(client, reply)) => {
            host.mesh.answer(host.core.view.id(), Answer::Served { client, reply, slow: None, uncharged_nanos: None })
        }
        None => {}
    }
    served.into_iter().for_each(|(to, answer)| host.mesh.answer(to, answer));
}
