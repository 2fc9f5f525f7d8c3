//! How a transaction gets its locks: asking the shards, being refused, and asking again.

use super::recheck::Recheck;
use super::run::Run;
use super::task::{Body, Form, Group, NodeTask, Task};
use super::{Plan, Transaction, Transactions, Wake, recheck, segments};
use crate::core::Core;
use crate::core::connection::GroupKind;
use crate::core::connections::Connections;
use crate::core::registry::Registered;
use crate::core::shared::Node;
use crate::core::view::CoreView;
use crate::dispatch::host::Host;
use crate::dispatch::keys;
use crate::dispatch::mesh::Mesh;
use crate::dispatch::mesh::message::MeshRequest;
use crate::dispatch::mesh::pending::{Caller, PendingId};
use crate::dispatch::mesh::transfer::{Acquire, Grant, LockSet, Release, Scope, lock_set};
use crate::dispatch::queue::backoff_nanos;
use crate::dispatch::script::ScriptRunner;
use crate::dispatch::workspace::Workspace;
use crate::exchange::ConnectionId;
use crate::exchange::order::PlaceNeed;
use kvreplication::merge::Rank;
use kvshard::keyspace::KeyHasher;
use kvshard::keyspace::links::LinkedKey;
use kvshard::keyspace::waiters::Waiter;
use kvshard::{Shard, ShardId};
use std::sync::Arc;

impl Transactions {
    /// Begins a client's commands on their keys, and on the keys that it watches.
    pub(crate) fn begin_on_keys(
        &mut self,
        view: &CoreView,
        connections: &Connections,
        mesh: &mut Mesh,
        body: Body,
        watched: &[(usize, Box<[u8]>)],
    ) {
        let locks = locks_of(view, [&body].into_iter(), watched);
        self.begin(view, connections, mesh, Task::Client(body, None), locks);
    }

    /// Begins a client's commands on all shards.
    pub(crate) fn begin_on_all(&mut self, view: &CoreView, connections: &Connections, mesh: &mut Mesh, body: Body) {
        self.begin_on_shards(view, connections, mesh, Task::Client(body, None));
    }

    pub(crate) fn begin_for_node(&mut self, view: &CoreView, mesh: &mut Mesh, task: NodeTask) {
        let (id, plan) = self.plan(view, mesh, Task::Node(task), whole_shards(view.node().cores));
        self.ask(mesh, id, plan);
    }

    /// Calls `work` once this core holds all shards.
    pub(crate) fn with_all_shards(
        &mut self,
        view: &CoreView,
        mesh: &mut Mesh,
        work: impl FnOnce(&mut Core, &mut Mesh, &mut [Box<Shard>]) + 'static,
    ) {
        self.begin_for_node(view, mesh, NodeTask::Call(Box::new(work)));
    }

    /// Tries a blocked client's command again; it stays blocked meanwhile.
    pub(crate) fn retry_blocked(
        &mut self,
        view: &CoreView,
        connections: &Connections,
        mesh: &mut Mesh,
        index: ConnectionId,
        command: &'static Registered,
        waiter: &Waiter,
    ) {
        let mut caller = Caller::of(connections, index);
        caller.session.db = waiter.db as u32;
        caller.session.resp3 = waiter.resp3;
        let body = Body::of_command(caller, command, waiter.args.clone(), None);
        self.begin_on_keys(view, connections, mesh, Body { form: Form::Retry(waiter.claimed.clone()), ..body }, &[]);
    }

    /// Asks the shards for everything that a group's transactions need, if any are left.
    pub(crate) fn begin_group(&mut self, view: &CoreView, connections: &Connections, mesh: &mut Mesh, mut group: Box<Group>) {
        let Some(first) = group.queue.pop_front() else { return mesh.settle(group.weight) };
        let mut task = Task::Client(first, Some(group));
        task.renew_links(view.hasher());
        if task.kind() == Some(GroupKind::AllShards) {
            return self.begin_on_shards(view, connections, mesh, task);
        }
        let locks = locks_of(view, task.bodies(), &[]);
        self.begin(view, connections, mesh, task, locks);
    }

    /// Begins a client's task on the shards that have keys.
    fn begin_on_shards(&mut self, view: &CoreView, connections: &Connections, mesh: &mut Mesh, task: Task) {
        self.begin(view, connections, mesh, task, whole_shards(view.hasher().shards().into()));
    }

    fn begin(&mut self, view: &CoreView, connections: &Connections, mesh: &mut Mesh, task: Task, locks: LockSet) {
        let (id, plan) = self.plan(view, mesh, task, locks);
        // A group is not checked for a pause again after it has asked for its locks, so it must not ask during a pause.
        match plan.task.kind().is_some_and(GroupKind::may_retry) && self.is_held_back(view, connections, &plan, false) {
            true => self.wait(id, plan, 0),
            false => self.ask(mesh, id, plan),
        }
    }

    fn plan(&mut self, view: &CoreView, mesh: &mut Mesh, task: Task, locks: LockSet) -> (PendingId, Box<Plan>) {
        mesh.counters_mut().solos += u64::from(task.kind().is_none());
        let plan = Box::new(Plan { task, locks, sequence: self.begun, attempt: 0 });
        self.begun += 1;
        (self.all.reserve(view.id()), plan)
    }

    fn wait(&mut self, id: PendingId, plan: Box<Plan>, until_nanos: u64) {
        self.all.put(id, Transaction::Waiting { plan, until_nanos });
        self.waiting.push(id);
    }

    /// Asks every shard for what the transaction needs of it.
    fn ask(&mut self, mesh: &mut Mesh, id: PendingId, plan: Box<Plan>) {
        let due = plan.locks.len();
        let attempt = plan.attempt;
        let check_watch = plan.task.bodies().next().and_then(Body::watcher);
        let may_be_refused = plan.task.may_fail() || plan.task.kind() != Some(GroupKind::Keys);
        let is_followed = plan.task.is_followed();
        mesh.need_place(PlaceNeed::of(is_followed));
        let rank = Rank { txn: mesh.number_txns(1), ..Rank::default() };
        for (shard, scope) in &plan.locks {
            let acquire = Acquire { from: id, scope: scope.clone(), check_watch, may_be_refused, is_followed, attempt, rank };
            mesh.request(*shard, MeshRequest::Acquire(Box::new(acquire)));
        }
        mesh.expect_answers(due);
        self.all.put(id, Transaction::Acquiring { plan, due, grants: Some(Vec::with_capacity(due)) });
    }

    /// Handles a shard's answer; `None`: it has refused.
    pub(crate) fn shard_has_answered(&mut self, host: &mut Host, id: PendingId, grant: Option<Grant>) {
        host.mesh.count_answers(1);
        let Some(Transaction::Acquiring { plan, due, mut grants }) = self.all.take(id) else {
            unreachable!("a transaction waits until all shards have answered")
        };
        match (grant, &mut grants) {
            (Some(grant), Some(grants)) => grants.push(grant),
            (grant, grants) => return_grants(host, grants.take().into_iter().flatten().chain(grant)),
        }
        let holds_shards = matches!(plan.locks[0].1, Scope::Shard);
        match grants {
            _ if due > 1 => self.all.put(id, Transaction::Acquiring { plan, due: due - 1, grants }),
            Some(grants) => {
                self.all.put(id, Transaction::Granted { plan, grants });
                // Every other core waits for a transaction that holds all shards.
                if holds_shards { self.wake(id, Wake::Turn) } else { self.granted.push_back(id) }
            }
            // Later commands of the group's clients may have run by now, so the group cannot ask again and has to fail.
            None if plan.task.kind() == Some(GroupKind::Keys) => {
                let shard = busy_shard(host.core.view.node(), &plan).unwrap_or(plan.locks[0].0);
                self.fail_as_busy(host, id, *plan, shard);
            }
            None if holds_shards => {
                let until_nanos = host.core.view.time.nanos() + backoff_nanos(plan.attempt);
                self.wait(id, Box::new(Plan { attempt: plan.attempt + 1, ..*plan }), until_nanos);
            }
            None => self.wait(id, plan, 0),
        }
    }

    /// Goes on with the transactions that were refused, paused or have yielded. Call this once a turn. True if any has gone on.
    pub(crate) fn retry(&mut self, host: &mut Host, scripts: &mut ScriptRunner) -> bool {
        let mut any = !self.yielded.is_empty();
        self.ready.extend(self.yielded.drain(..).map(|id| (id, Wake::Turn)));
        if self.waiting.is_empty() || host.queue.is_frozen() {
            return any;
        }
        for id in std::mem::take(&mut self.waiting) {
            let Some(Transaction::Waiting { mut plan, until_nanos }) = self.all.take(id) else {
                unreachable!("it lives until it has run")
            };
            let only_reads = recheck::only_reads(&mut host.core, scripts, &plan.task);
            match busy_shard(host.core.view.node(), &plan) {
                Some(shard) if plan.task.may_fail() => self.fail_as_busy(host, id, *plan, shard),
                None if host.core.view.time.nanos() >= until_nanos
                    && !self.is_held_back(&host.core.view, &host.core.connections, &plan, only_reads) =>
                {
                    add_new_links(host.core.view.hasher(), &mut plan);
                    self.ask(&mut host.mesh, id, plan)
                }
                _ => {
                    self.wait(id, plan, until_nanos);
                    continue;
                }
            }
            any = true;
        }
        any
    }

    /// Rechecks a transaction that has got all its grants. Returns its run, if a client's commands are to run now.
    pub(super) fn start(
        &mut self,
        host: &mut Host,
        scripts: &mut ScriptRunner,
        id: PendingId,
        plan: Box<Plan>,
        mut grants: Vec<Grant>,
    ) -> Option<Box<Run>> {
        let recheck = self.recheck(host, scripts, &plan, &grants);
        if recheck == Recheck::Paused {
            return_grants(host, grants);
            self.wait(id, plan, 0);
            return None;
        }
        if segments::is_outdated(&host.core.view, &plan.task) {
            return_grants(host, grants);
            self.all.remove(id);
            self.begin_rewrite(&host.core.view, &mut host.mesh, "rewrite");
            return None;
        }
        grants.sort_unstable_by_key(|grant| grant.shard_id);
        let Plan { task, locks, .. } = *plan;
        let tickets = grants.iter().map(|grant| grant.ticket).collect();
        host.core.view.time.begin_commands();
        let is_watch_broken = grants.iter().any(|grant| host.core.view.now() > grant.watch_holds_until);
        let space = Workspace::open(&host.core.view, &host.core.store, &mut self.spare, grants);
        match task {
            Task::Client(body, group) => {
                let mut run = Box::new(Run::new(body, group, space, locks, tickets));
                #[cfg(test)]
                run.trace_watch(host.core.view.now(), &recheck, is_watch_broken);
                run.admit(host, recheck, is_watch_broken);
                Some(run)
            }
            Task::Node(task) => {
                self.all.remove(id);
                self.run_for_node(host, task, space, (locks, tickets));
                None
            }
        }
    }

    fn fail_as_busy(&mut self, host: &mut Host, id: PendingId, plan: Plan, shard: ShardId) {
        self.all.remove(id);
        fail(host, plan.task, &Recheck::Refused(host.core.view.node().busy_error_of(shard)));
    }
}

/// Answers a task that holds nothing, and the rest of its group, with an error.
pub(super) fn fail(host: &mut Host, task: Task, refusal: &Recheck) {
    let Task::Client(first, group) = task else { unreachable!("only a client's commands fail") };
    if let Some(client) = first.watcher() {
        #[cfg(test)]
        crate::core::trace::tell(crate::core::trace::Event::Unwatched { client });
        ShardId::all(host.core.view.node().cores).for_each(|shard| host.unwatch_on(shard, client));
    }
    group.iter().for_each(|group| host.mesh.settle(group.weight));
    for mut body in [first].into_iter().chain(group.into_iter().flat_map(|group| group.queue)) {
        let reply = body.cancel(&mut host.core.counters, refusal);
        host.answer_caller(body.caller, reply);
    }
}

/// Adds to a plan's locks the keys that were linked while the transaction had no place in the order.
fn add_new_links(hasher: &KeyHasher, plan: &mut Plan) {
    if let Scope::Keys { db, .. } = plan.locks[0].1
        && plan.task.renew_links(hasher)
    {
        let linked = linked_keys(hasher, plan.task.bodies());
        let held = plan.locks.iter().flat_map(|(_, scope)| scope.keys());
        if !linked.is_empty() {
            plan.locks = lock_set(hasher, held.map(|key| &**key).chain(linked.iter().map(|key| &**key)).collect(), db);
        }
    }
}

fn linked_keys<'a>(hasher: &KeyHasher, bodies: impl Iterator<Item = &'a Body>) -> Vec<LinkedKey> {
    keys::linked(bodies.flat_map(Body::commands).map(|(command, args)| (command as &Registered, args)), hasher)
}

fn whole_shards(count: usize) -> LockSet {
    ShardId::all(count).map(|shard| (shard, Scope::Shard)).collect()
}

fn return_grants(host: &mut Host, grants: impl IntoIterator<Item = Grant>) {
    grants.into_iter().for_each(|grant| host.send_release(grant.shard_id, Release::untouched(grant.ticket, grant.granted)));
}

fn busy_shard(node: &Node, plan: &Plan) -> Option<ShardId> {
    plan.locks.iter().map(|(shard, _)| *shard).find(|shard| node.per_core[*shard].is_busy())
}

/// The keys that commands and a client's watches need. Without keys: an empty set on this core's shard, as a transaction runs when
/// its last grant arrives.
fn locks_of<'a>(view: &CoreView, bodies: impl Iterator<Item = &'a Body> + Clone, watched: &'a [(usize, Box<[u8]>)]) -> LockSet {
    let linked = linked_keys(view.hasher(), bodies.clone());
    let mut keys = Vec::new();
    let mut uses = Vec::new();
    let mut only_db = None;
    let mut spans_databases = false;
    for body in bodies {
        let db = body.caller.session.db as usize;
        for (command, args) in body.commands() {
            spans_databases |= *only_db.get_or_insert(db) != db || command.spec.spans_databases;
            keys.extend(command.keys_in(args, &mut uses));
        }
    }
    keys.extend(linked.iter().map(|key| &**key));
    for (db, key) in watched {
        spans_databases |= *only_db.get_or_insert(*db) != *db;
        keys.push(key);
    }
    let db = only_db.filter(|_| !spans_databases);
    if keys.is_empty() { vec![(view.id(), Scope::Keys { keys: Arc::default(), db })] } else { lock_set(view.hasher(), keys, db) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing;
    use crate::simulation::node::lone_mesh;

    #[test]
    fn tasks_for_the_node_keep_their_order() {
        let view = testing::view(Default::default());
        let mut mesh = lone_mesh();
        let mut txns = Transactions::default();
        txns.with_all_shards(&view, &mut mesh, |_, _, _| {});
        txns.begin_for_node(&view, &mut mesh, NodeTask::StopAppending(None));
        let plans = txns.all.iter().filter_map(Transaction::plan);
        let held_back: Vec<bool> = plans.map(|plan| txns.is_held_back(&view, &Connections::default(), plan, false)).collect();
        assert_eq!(held_back, [false, true]);
        assert!(txns.is_stopping_to_append() && mesh.awaits_answers());
    }
}
