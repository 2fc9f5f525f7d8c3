//! Decides where and when a command, or the transaction that EXEC starts, runs. `docs/design/transactions.md` has the table.
//!
//! A [`Router`] collects the facts and changes nothing; [`decide`] has the rules.

mod decide;

use super::fetch;
use super::group::{DividedRun, Groups};
use super::keys::{self, KeyHint, Target};
use super::locks::LockId;
use super::mesh::Mesh;
use super::queue::WorkQueue;
use crate::core::Core;
use crate::core::client::{Client, Special, Transaction};
use crate::core::connection::{Connection, GroupKind};
use crate::core::registry::{Plan, Registered, Run};
use crate::core::scripts::ScriptCall;
use crate::core::view::CoreView;
use decide::{ClientFacts, CoreFacts, Shape, Task};
use kvshard::command::Group;
use kvshard::command::{KeyAccess, KeyUse};
use kvshard::keyspace::ClientId;
use kvshard::keyspace::slot::SlotId;
use kvshard::settings::NotifyFlags;
use kvshard::{Args, Flags};

pub(crate) use decide::Route;

/// While a replica is behind its stream, a core with this many commands under way lets each client have only one. The stream
/// would otherwise wait behind them in the mailboxes. Low in tests, so that the simulated node has this limit.
const BESIDE_STREAM_MAX: usize = if cfg!(test) { 2 } else { 64 };

/// The state on which the routes of a connection's commands depend. Call [`Connection::forget_answered`] before asking for a
/// route.
pub(crate) struct Router<'a> {
    pub core: &'a Core,
    pub connection: &'a Connection,
    pub queue: &'a WorkQueue,
    pub mesh: &'a Mesh,
    pub groups: &'a Groups,
    /// The connection has sent nothing behind the command so far.
    pub is_last_input: bool,
}

impl Router<'_> {
    /// The route of a command other than a script. `key`: its only key.
    #[inline]
    pub(crate) fn route(
        &self,
        command: &'static Registered,
        args: Args<'_>,
        key: Option<KeyHint>,
        uses: &mut Vec<KeyUse>,
    ) -> Route {
        let hasher = self.core.view.hasher();
        let client = &self.connection.client;
        let target = key.map_or_else(
            || keys::target(command, args, hasher, self.core.view.id(), uses),
            |key| Target::One(hasher.shard_of(key.slot)),
        );
        let target = keys::with_linked(target, command, args, hasher);
        let task = match target {
            // Most commands need no further fact.
            _ if self.is_free(command, args, target) => return Route::Local,
            Target::Node if command.flags().has(Flags::RUNS_QUEUE) && client.in_multi() => {
                let transaction = client.transaction.as_deref().expect("the client is in MULTI");
                if transaction.failed {
                    return Route::Local;
                }
                let shape = self.shape_of_queue(client, transaction, uses);
                if transaction.watched.is_empty() { Task::Exec(shape) } else { Task::WatchedExec(shape) }
            }
            Target::Node => Task::Node { may_overlap: self.may_overlap(command) },
            // It travels in the round, so no kind of group has to be found.
            Target::One(_) if self.connection.joined.is_none() && !self.core_facts().orders_events => {
                Task::Command(Shape { target, kind: None, writes: command.flags().has(Flags::WRITE), is_free: false })
            }
            _ => Task::Command(self.shape_of(command, args, target)),
        };
        decide::route(task, self.core_facts(), self.client_facts())
    }

    /// Returns a predicate that says whether a plain command goes into the open round; its second argument is whether the command
    /// has exactly one key. `None`: no command does at the moment.
    #[inline]
    pub(crate) fn route_run(&self) -> Option<impl Fn(&Registered, bool) -> bool + use<>> {
        let core = self.core_facts();
        let client = ClientFacts { awaits_replies: true, ..self.client_facts() };
        let is_in_round = |target, writes| {
            let shape = Shape { target, kind: Some(GroupKind::Fragments), writes, is_free: false };
            decide::route(Task::Command(shape), core, client) == Route::Round(target)
        };
        let view = &self.core.view;
        let may_scatter = view.hasher().shards() > 1 && !view.settings().is_tiered;
        let whole = [false, true].map(|writes| is_in_round(Target::One(core.id), writes));
        let scattered = [false, true].map(|writes| may_scatter && is_in_round(Target::Several, writes));
        let takes = move |command: &Registered, has_one_key: bool| {
            (if has_one_key { whole } else { scattered })[usize::from(command.flags().has(Flags::WRITE))]
        };
        (whole[0] && !view.node().replication.is_stream_behind()).then_some(takes)
    }

    pub(crate) fn route_script(
        &self,
        command: &'static Registered,
        args: Args<'_>,
        call: &ScriptCall,
        uses: &mut Vec<KeyUse>,
    ) -> Route {
        let is_confined = call.program.is_confined() || self.is_confined_to_slot(call, args);
        let hasher = self.core.view.hasher();
        let target =
            match keys::with_linked(keys::target(command, args, hasher, self.core.view.id(), uses), command, args, hasher) {
                target @ Target::One(_) if is_confined || hasher.shards() == 1 => target,
                _ if call.program.needs_all() => Target::AllShards,
                target => target,
            };
        let kind = if target == Target::AllShards { GroupKind::AllShards } else { GroupKind::Scripts };
        let shape = Shape { target, kind: Some(kind), writes: !call.is_read_only, is_free: self.is_free(command, args, target) };
        decide::route(Task::Script(shape), self.core_facts(), self.client_facts())
    }

    /// Whether the primary's commands would take the route for which another core has prepared them.
    pub(crate) fn admits_divided(&self, run: &DividedRun) -> bool {
        let Connection { client, link, joined, .. } = self.connection;
        let conditions = &self.core.view.conditions();
        let shape = Shape { target: Target::Several, kind: Some(GroupKind::Fragments), writes: true, is_free: false };
        run.continues(client, self.core.view.hasher())
            && decide::kind_for(shape, self.core_facts(), self.client_facts()) == shape.kind
            && joined.is_none_or(|joined| decide::may_follow(joined.kind, self.client_facts()))
            && !(conditions.monitored || conditions.is_draining || link.closing.has_begun())
            && self.core.view.hasher().awaited().is_empty()
    }

    /// See [`decide::keeps_its_place`].
    pub(crate) fn keeps_its_place(&self, call: &ScriptCall, args: Args<'_>) -> bool {
        let is_confined = call.program.is_confined() || self.is_confined_to_slot(call, args);
        decide::keeps_its_place(is_confined, !call.is_read_only, self.core_facts())
    }

    /// Whether a script that computes key names provably stays in its slot, and so needs only that slot's shard. Not while a
    /// blocked client needs several shards, as it could wait for such a key. Nor with a tier, as the script would wait for the
    /// reads of all other keys.
    fn is_confined_to_slot(&self, call: &ScriptCall, args: Args<'_>) -> bool {
        let view = &self.core.view;
        let waits_stay_in_slot = view.slots().is_some() && !view.config().cluster_allow_cross_slot;
        view.hasher().shards() > 1
            && (waits_stay_in_slot || view.hasher().awaited().is_empty())
            && !view.settings().is_tiered
            && call.stays_in_slot(args)
    }

    /// Whether a node command may begin before its client's earlier commands are answered. A run of PUBLISH commands, or of
    /// searches, keeps its order in the mailboxes.
    fn may_overlap(&self, command: &Registered) -> bool {
        let output = &self.connection.link.output;
        let is_publish = command.spec.group == Group::PubSub && command.flags().has(Flags::MAY_REPLICATE);
        keys::is_harmless(command)
            || (is_publish && output.awaits_publish())
            || (keys::is_search(command) && output.awaits_only_searches())
    }

    /// Whether the client's next command may run on this core's shard at once. With several shards it may not while earlier
    /// commands are unanswered, as these may not have reached their cores yet. A core with all keys has the earlier commands in
    /// its queue, where the client's lock keeps their order.
    #[inline]
    fn is_next(&self) -> bool {
        !self.connection.link.output.awaits_replies() || self.core.view.has_all_keys()
    }

    #[inline]
    fn core_facts(&self) -> CoreFacts {
        let core = self.core;
        CoreFacts {
            id: core.view.id(),
            has_all_keys: core.view.has_all_keys(),
            is_in_cluster: core.view.slots().is_some(),
            orders_events: orders_events(&core.view),
            has_busy_script: core.view.node().long_scripts.any(),
            admits_scripts_singly: core.view.conditions().monitored || core.view.conditions().paused.is_some(),
            is_monitored: core.view.conditions().monitored,
        }
    }

    #[inline]
    fn client_facts(&self) -> ClientFacts {
        let Connection { client, link, joined, .. } = self.connection;
        ClientFacts {
            is_primary: client.id() == ClientId::PRIMARY,
            is_tracking: client.tracking.is_some(),
            may_cross_slots: self.core.view.config().cluster_allow_cross_slot || client.session.imports,
            joined: joined.map(|joined| joined.kind),
            is_group_open: joined.is_some_and(|joined| self.groups.is_open(joined)),
            awaits_replies: link.output.awaits_replies(),
            is_last_input: self.is_last_input,
            lacks_credit: lacks_credit(&self.core.view, self.mesh, self.connection),
        }
    }

    /// See [`Shape::is_free`].
    #[inline]
    fn is_free(&self, command: &'static Registered, args: Args<'_>, target: Target) -> bool {
        target == Target::One(self.core.view.id())
            && self.is_next()
            && !self.queue.has_to_queue(&self.core.store, &self.connection.client.session, command, args)
    }

    /// The shape of a command that cannot run at once.
    fn shape_of(&self, command: &'static Registered, args: Args<'_>, target: Target) -> Shape {
        let spec = command.spec;
        let writes = command.flags().has(Flags::WRITE);
        let is_global = matches!(command.plan, Plan::AllShards(_) | Plan::Cursor);
        let kind = match target {
            _ if command.flags().has(Flags::BLOCKING) || keys::has_long_value(spec, args) || (is_global && writes) => None,
            Target::AllShards if is_global => Some(GroupKind::ScatterRead),
            Target::AllShards => Some(GroupKind::AllShards),
            Target::One(_) if keys::is_about_all(command, args) => None,
            Target::Several if !spec.fragments.is_some_and(|per_key| per_key.fits(args)) => Some(self.kind_that_locks(command)),
            _ if fetch::may_wait(&self.core.view, command, args) && !fetch::returns_its_values(command) => Some(GroupKind::Keys),
            Target::One(_) | Target::Several | Target::Node => Some(GroupKind::Fragments),
        };
        Shape { target, kind, writes, is_free: false }
    }

    fn shape_of_queue(&self, client: &Client, transaction: &Transaction, uses: &mut Vec<KeyUse>) -> Shape {
        let hasher = self.core.view.hasher();
        let own = self.core.view.id();
        let mut kind = GroupKind::Fragments;
        let mut writes = false;
        let mut watched = transaction.watched.iter().map(|(_, key)| Target::One(hasher.shard_of(SlotId::of_key(key))));
        let first_watched = watched.next();
        // One shard can check the watched keys and run the commands, if it has them all.
        let mut is_with_watched = watched.all(|target| Some(target) == first_watched);
        let mut is_own = is_with_watched && first_watched.is_none_or(|target| target == Target::One(own));
        let mut is_solo = transaction.queue.is_empty() || self.core.view.conditions().monitored;
        for (command, args) in &transaction.queue {
            let args = args.args();
            let flags = command.flags();
            let target = keys::with_linked(keys::target(command, args, hasher, own, uses), command, args, hasher);
            // A script may use any key, and the commands before it cannot be taken back.
            let needs_all = command.is_script() || flags.has(Flags::SHOWS_KEYSPACE) || keys::is_about_all(command, args);
            let is_denied =
                client.special.has(Special::RESTRICTED) && command.is_allowed(&client.user, args, client.session.db).is_err();
            let may_flush = matches!(command.plan, Plan::AllShards(_)) && flags.has(Flags::WRITE);
            is_solo |= matches!(command.run, Run::Node(_)) || is_denied || may_flush || keys::has_long_value(command.spec, args);
            is_own &= target == Target::One(own) && !needs_all;
            is_with_watched &= Some(target) == first_watched;
            writes |= flags.has(Flags::WRITE) || command.is_script();
            kind = kind.max(match target {
                _ if needs_all || target == Target::AllShards => GroupKind::AllShards,
                Target::Several if !command.spec.fragments.is_some_and(|per_key| per_key.fits(args)) => {
                    self.kind_that_locks(command)
                }
                _ if fetch::may_wait(&self.core.view, command, args) => GroupKind::Keys,
                _ => GroupKind::Fragments,
            });
        }
        is_solo |= first_watched.is_some() && !is_with_watched;
        if is_solo && transaction.queue.iter().any(|(command, args)| keys::may_serve_many(command, args.args(), hasher)) {
            kind = GroupKind::AllShards;
        }
        let is_free = is_own && self.is_next() && self.are_free(client, transaction);
        let several = if kind == GroupKind::AllShards { Target::AllShards } else { Target::Several };
        Shape { target: if is_own { Target::One(own) } else { several }, kind: (!is_solo).then_some(kind), writes, is_free }
    }

    /// The kind of group for a command that needs keys of several shards together. A group of [`GroupKind::Keys`] never yields, so
    /// the copies that it makes of cold values could outgrow the memory before the tier takes any.
    fn kind_that_locks(&self, command: &Registered) -> GroupKind {
        let has_key = |access| command.spec.keys.iter().any(|key| key.access.has(access));
        let copies = self.core.view.settings().is_tiered && has_key(KeyAccess::RO) && has_key(KeyAccess::OW);
        if copies { GroupKind::Scripts } else { GroupKind::Keys }
    }

    /// Whether a transaction on this core's shard need not wait for a lock or for a save.
    fn are_free(&self, client: &Client, transaction: &Transaction) -> bool {
        let watched =
            transaction.watched.iter().map(|(_, key)| self.queue.locks().id(key)).chain([LockId::of_client(client.id())]);
        self.queue.locks().are_free(watched)
            && !transaction
                .queue
                .iter()
                .any(|(command, args)| self.queue.has_to_queue(&self.core.store, &client.session, command, args.args()))
    }
}

/// See [`CoreFacts::orders_events`].
#[inline]
pub(crate) fn orders_events(view: &CoreView) -> bool {
    let notify = view.settings().notify;
    notify.any(NotifyFlags::OF_WRITES)
        && notify.any(NotifyFlags::CHANNELS)
        && !view.hasher().is_merged()
        && view.node().channels.has_event_listeners()
}

/// Whether a connection has to wait before it sends more to the shards. Behind a long script it goes on, so that it gets BUSY.
#[inline]
pub(crate) fn lacks_credit(view: &CoreView, mesh: &Mesh, connection: &Connection) -> bool {
    let node = view.node();
    let is_pipelining_client = || connection.link.output.awaits_replies() && !connection.client.session.is_loader;
    mesh.is_full()
        || connection.link.output.awaits_enough()
        || (mesh.unanswered() >= BESIDE_STREAM_MAX && node.replication.is_stream_behind() && is_pipelining_client())
        || (node.order.is_lagging() && node.long_scripts.get() == 0)
}
