//! What follows a transaction's last command: its client is answered or blocked, or its script starts again.

use super::Transactions;
use super::commit::{Answered, Commit, LastReply};
use super::run::{End, Run};
use super::segments::switch_logs;
use super::task::{Body, Form, Group, NodeTask};
use crate::core::Core;
use crate::core::connection::GroupKind;
use crate::core::connections::Connections;
use crate::core::store::Store;
use crate::core::tracking::Caches;
use crate::core::view::CoreView;
use crate::dispatch::host::{Host, new_waiter};
use crate::dispatch::keys;
use crate::dispatch::locks::Ticket;
use crate::dispatch::mesh::Mesh;
use crate::dispatch::mesh::message::Event;
use crate::dispatch::mesh::transfer::{LockSet, Release, Returned, Scope};
use crate::dispatch::publish;
use crate::dispatch::upkeep::snapshot;
use crate::dispatch::workspace::{AllShards, Backing, Workspace};
use crate::exchange::ConnectionId;
use crate::exchange::persistence::Saving;
use kvshard::Flags;
use kvshard::keyspace::waiters::{Wait, Waiter};
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Transactions {
    /// Ends a run: returns everything that was granted, and answers the clients.
    pub(super) fn end(&mut self, host: &mut Host, mut run: Run, end: End) {
        if matches!(run.space.backing, Backing::Taken(_)) {
            return self.end_taken(host, run, end);
        }
        let caller = run.body.caller;
        let mut answered = Answered::default();
        let mut waiter = None;
        let bytes = std::mem::take(&mut run.out);
        match (&end, &run.body.form, &mut run.group) {
            (_, _, Some(group)) => {
                answered.replies = std::mem::take(&mut group.replies);
                answered.served = std::mem::take(&mut group.served);
                group.client_began = 0;
            }
            _ if caller.origin.is_none() && !caller.is_alive(&host.core.connections) => {}
            (End::RolledBack, ..) => {}
            (End::Blocked(_), Form::Retry(_), _) => {
                keep_waiting(&host.core.view, &mut host.core.connections, &mut host.core.caches, caller.index)
            }
            (End::Blocked(wait), ..) => waiter = Some(block(&host.core.view, &mut host.mesh, &run, *wait)),
            // The blocked client was answered in another way, or its reply has exceeded the output limit.
            (End::Replied, Form::Retry(_), _) if bytes.is_empty() => {}
            (End::Replied, Form::Retry(claimed), _) => {
                assert!(
                    !claimed.swap(true, Ordering::AcqRel),
                    "a client that is served on its own core is answered by nobody else"
                );
                answered.last = Some(LastReply::Served(caller.session.client, bytes));
            }
            (End::Replied, ..) if run.space.is_deferred => answered.last = Some(LastReply::Deferred(caller, bytes)),
            (End::Replied, ..) => answered.last = Some(LastReply::Complete(caller, bytes)),
        }
        answered.served.extend(run.space.serve_blocked(&mut host.core, &run.locks));
        let awaits_invalidations =
            answered.last.is_some() && may_invalidate_caller(&host.core.view, &host.core.connections, &run);
        let Run { body, group, space, locks, tickets, .. } = run;
        let mut commit =
            Commit { answered, awaits_invalidations, ..self.close(&mut host.core.store, space, (&locks, tickets), None) };
        if let Some(waiter) = waiter {
            let mut awaited = keys::awaited_keys(waiter.spec, waiter.args.args());
            awaited.sort_unstable();
            for ((_, scope), (_, release)) in locks.iter().zip(&mut commit.releases) {
                let (Scope::Keys { keys, .. }, Returned::Entries(returned)) = (scope, &mut release.returned) else { continue };
                let keys = keys.iter().filter(|key| awaited.binary_search(&&key[..]).is_ok());
                returned.wait = Some((waiter.clone(), keys.cloned().collect()));
            }
        }
        self.commit(host, commit);
        body.watcher().into_iter().for_each(|client| locks.iter().for_each(|(shard, _)| host.unwatch_on(*shard, client)));
        match (end, group) {
            (End::RolledBack, group) => self.restart_script(&mut host.core, &mut host.mesh, body, group),
            (_, Some(group)) => self.begin_group(&host.core.view, &host.core.connections, &mut host.mesh, group),
            (_, None) => {}
        }
    }

    /// Runs a task for the node, and returns the shards.
    pub(super) fn run_for_node(
        &mut self,
        host: &mut Host,
        task: NodeTask,
        mut space: Workspace,
        (locks, tickets): (LockSet, Vec<Ticket>),
    ) {
        let Backing::All(AllShards { shards, .. }) = &mut space.backing else { unreachable!("such a task has all shards") };
        let mut freeze = None;
        let mut answered = Answered::default();
        let core = &mut host.core;
        match task {
            NodeTask::Call(work) => work(core, &mut host.mesh, shards),
            NodeTask::Cut(saving) => freeze = snapshot::cut(core, shards, saving),
            NodeTask::Rewrite { segments, .. } => {
                let first_kept = segments[0].seq.0;
                switch_logs(core, shards, segments);
                freeze = snapshot::cut(core, shards, Saving::Rewrite { first_kept });
            }
            NodeTask::StopAppending(_done) => switch_logs(core, shards, Vec::new()),
            NodeTask::Reply(caller, bytes) => answered.last = Some(LastReply::Complete(caller, bytes)),
        }
        core.requests.is_turn_due = true;
        if core.journal.note_barrier() {
            host.post_requests();
        }
        let commit = Commit { answered, ..self.close(&mut host.core.store, space, (&locks, tickets), freeze) };
        self.commit(host, commit);
    }

    /// Turns a workspace into the releases of its shards, in the order of `locks`.
    fn close(
        &mut self,
        store: &mut Store,
        mut space: Workspace,
        (locks, tickets): (&LockSet, Vec<Ticket>),
        freeze: Option<u32>,
    ) -> Commit {
        let events = space.take_events(store.shard_mut());
        let returned = tickets.into_iter().zip(space.close(store, &mut self.spare, locks, freeze));
        let releases =
            locks.iter().zip(returned).map(|((shard, _), (ticket, returned))| (*shard, Release::new(ticket, returned)));
        Commit {
            log: space.log,
            rank: space.rank,
            undurable: space.undurable,
            events,
            releases: releases.collect(),
            ..Commit::default()
        }
    }

    /// Ends a script that has taken this core's shard: returns the shard, then either answers the client or restarts the script.
    fn end_taken(&mut self, host: &mut Host, Run { body, out, space, tickets, .. }: Run, end: End) {
        let Backing::Taken(mut shard) = space.backing else { return };
        if !matches!(end, End::RolledBack) {
            shard.effects.end();
        }
        host.release(Release::new(tickets[0], Returned::Shard { shard, freeze: None }));
        publish::show_when_placed(&host.core.view, &mut host.mesh, space.undurable);
        match end {
            End::RolledBack => self.restart_script(&mut host.core, &mut host.mesh, body, None),
            _ if space.is_deferred => host.mesh.emit(Event::Deferred { caller: body.caller, reply: out }),
            _ => host.answer_caller(body.caller, out),
        }
    }

    /// Runs a script again with all shards, and after it the rest of its group.
    fn restart_script(&mut self, core: &mut Core, mesh: &mut Mesh, body: Body, group: Option<Box<Group>>) {
        let Some(mut group) = group else { return self.begin_on_all(&core.view, &core.connections, mesh, body) };
        core.refresh_conditions();
        group.kind = GroupKind::AllShards;
        group.queue.push_front(body);
        self.begin_group(&core.view, &core.connections, mesh, group);
    }
}

/// Emits the event that marks the caller as blocked, and returns the waiter to register with the shards. The event comes before
/// any release: a shard may serve the client as soon as it has the waiter.
fn block(view: &CoreView, mesh: &mut Mesh, Run { body, space, locks, .. }: &Run, wait: Wait) -> Arc<Waiter> {
    let (command, args) = body.commands().last().expect("a blocking command is its transaction's only one");
    let Backing::Scratch(scratch) = &space.backing else { unreachable!("a blocking command locks only its keys") };
    let waiter = Arc::new(new_waiter(scratch, view.id(), body.caller.session, (command, args), wait));
    let shards = locks.iter().map(|(shard, _)| *shard).collect();
    mesh.emit(Event::Blocked { index: body.caller.index, command, wait, waiter: waiter.clone(), shards });
    waiter
}

/// Records that the retry of a blocked client's command found nothing; the client stays blocked, and keeps its positions in the wait
/// queues.
fn keep_waiting(view: &CoreView, connections: &mut Connections, caches: &mut Caches, index: ConnectionId) {
    let client = &mut connections[index].client;
    if let Some(blocked) = &mut client.blocked {
        blocked.tries_again = false;
        if let Some(waiter) = &blocked.waiter {
            waiter.remote.store(false, Ordering::Relaxed);
        }
    }
    client.guard_wait(view.config());
    caches.tell_held(view, connections, index);
}

/// Whether a transaction may change keys of other cores that its own client caches.
fn may_invalidate_caller(view: &CoreView, connections: &Connections, Run { body, locks, .. }: &Run) -> bool {
    // Only a client's own core knows whether it tracks.
    let may_track = || body.caller.connection(connections).is_none_or(|connection| connection.client.tracking.is_some());
    let may_write = || body.commands.iter().any(|(command, _)| command.is_script() || command.flags().has(Flags::WRITE));
    view.node().clients.tracking.any() && may_track() && may_write() && locks.iter().any(|(shard, _)| *shard != view.id())
}
