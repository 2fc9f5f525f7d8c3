//! Decides where and when a command, or the transaction that EXEC starts, runs. `docs/design/transactions.md` has the table.

use super::group::{DividedRun, Groups};
use super::host::Host;
use super::keys::{self, KeyHint, Target};
use super::locks::LockId;
use crate::core::Core;
use crate::core::client::{Client, Special, Transaction};
use crate::core::connection::{Connection, GroupKind, Joined};
use crate::core::registry::{Plan, Registered, Run};
use crate::core::scripts::ScriptCall;
use crate::core::stalled::WaitsFor;
use crate::exchange::ConnectionId;
use kvshard::command::{AclCategory, KeyUse};
use kvshard::keyspace::ClientId;
use kvshard::keyspace::slot::SlotId;
use kvshard::settings::NotifyFlags;
use kvshard::{Args, Flags, ShardId};
use std::sync::atomic::Ordering;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Route {
    /// At once, on this core's shard.
    Local,
    /// In the batch for this shard. For this core's own shard: in the queue of its locks.
    Remote(ShardId),
    /// In this core's open group of a kind.
    Group(GroupKind),
    /// As a transaction of its own that locks these shards or its keys on them, while the connection waits.
    Solo(Target),
    /// On no shard.
    Node,
    /// The command is routed again when the wait is over.
    Wait(WaitsFor),
}

/// What the route of work on data depends on, apart from its client and the node.
#[derive(Clone, Copy)]
struct Shape {
    target: Target,
    /// The first kind of group that can run it. `None`: no group can.
    kind: Option<GroupKind>,
    writes: bool,
}

/// The types whose keys clients can wait for, and commands that move keys of any type.
const FILLS: AclCategory =
    AclCategory::LIST.with(AclCategory::SORTEDSET).with(AclCategory::GEO).with(AclCategory::STREAM).with(AclCategory::KEYSPACE);

/// What the routes of a core's commands depend on.
pub(crate) struct Router<'a> {
    pub host: &'a mut Host,
    pub groups: &'a Groups,
}

impl Router<'_> {
    /// The route of a command other than a script. `key`: its only key.
    #[inline]
    pub(crate) fn route(
        &mut self,
        index: ConnectionId,
        command: &'static Registered,
        args: Args<'_>,
        key: Option<KeyHint>,
        uses: &mut Vec<KeyUse>,
    ) -> Route {
        let hasher = &self.host.core.hasher;
        let own = self.host.core.id;
        let target =
            key.map_or_else(|| keys::target(command, args, hasher, own, uses), |key| Target::One(hasher.shard_of(key.slot)));
        let joined = self.unanswered(index);
        let client = &self.host.core.connections[index].client;
        let route = match target {
            Target::One(shard) if shard == own && joined.is_none() => {
                match self.host.queue.has_to_queue(&self.host.core, client.id(), command, args) {
                    true => Route::Remote(own),
                    false => return Route::Local,
                }
            }
            Target::Node if command.flags().has(Flags::RUNS_QUEUE) && client.in_multi() => self.route_exec(index, joined, uses),
            Target::Node if keys::is_harmless(command) => Route::Node,
            // SCRIPT FLUSH must not overtake a script that is on its way.
            Target::Node if joined.is_none() && !self.host.core.connections[index].link.awaits_sent_script() => Route::Node,
            Target::Node => Route::Wait(WaitsFor::Replies),
            Target::One(shard)
                if joined.is_none() && !keeps_order(&self.host.core, client, command.flags().has(Flags::WRITE)) =>
            {
                Route::Remote(shard)
            }
            _ => {
                let shape = self.shape_of(command, args, target);
                let kind = self.kind_for(client, shape);
                match target {
                    Target::One(shard) if joined.is_none() && kind.is_none() => Route::Remote(shard),
                    _ => self.behind(joined, shape, kind),
                }
            }
        };
        self.within_limits(index, route)
    }

    /// The route of a script.
    pub(crate) fn route_script(
        &mut self,
        index: ConnectionId,
        (command, args): (&'static Registered, Args<'_>),
        call: &ScriptCall,
        uses: &mut Vec<KeyUse>,
    ) -> Route {
        let joined = self.unanswered(index);
        let core = &self.host.core;
        let connection = &core.connections[index];
        let target = match keys::target(command, args, &core.hasher, core.id, uses) {
            target @ Target::One(_) if call.program.is_confined() || core.hasher.shards() == 1 => target,
            _ if call.program.needs_all() => Target::AllShards,
            target => target,
        };
        let route = match target {
            Target::One(_) if joined.is_some() => Route::Wait(WaitsFor::Replies),
            Target::One(shard) if shard == core.id => {
                match self.host.queue.has_to_queue(core, connection.client.id(), command, args) {
                    true => Route::Remote(shard),
                    false => Route::Local,
                }
            }
            Target::One(shard) if connection.link.reorder.is_empty() || keeps_its_place(core, &connection.client, call) => {
                Route::Remote(shard)
            }
            // If the shard's core ran it again with all shards, it could overtake commands that this core has for a third one.
            Target::One(_) => Route::Wait(WaitsFor::Replies),
            _ => {
                let kind = if target == Target::AllShards { GroupKind::AllShards } else { GroupKind::Scripts };
                let shape = Shape { target, kind: Some(kind), writes: !call.is_read_only };
                self.behind(joined, shape, self.kind_for(&connection.client, shape))
            }
        };
        self.within_limits(index, route)
    }

    /// Whether the primary's commands would take the route for which another core has prepared them.
    pub(crate) fn admits_divided(&mut self, index: ConnectionId, run: &DividedRun) -> bool {
        let joined = self.unanswered(index);
        let core = &self.host.core;
        let Connection { client, link, .. } = &core.connections[index];
        let kind = Some(GroupKind::Fragments);
        run.continues(client)
            && self.kind_for(client, Shape { target: Target::Several, kind, writes: true }) == kind
            && joined.is_none_or(|joined| !joined.kind.may_retry())
            && !(core.conditions.monitored || core.conditions.is_draining || link.closing)
            && core.node.spanning_waiters.load(Ordering::Relaxed) == 0
    }

    fn route_exec(&self, index: ConnectionId, joined: Option<Joined>, uses: &mut Vec<KeyUse>) -> Route {
        let client = &self.host.core.connections[index].client;
        let transaction = client.transaction.as_deref().expect("the client is in MULTI");
        if transaction.failed {
            return Route::Local;
        }
        let shape = self.shape_of_queue(client, transaction, uses);
        if shape.target == Target::One(self.host.core.id) && joined.is_none() && self.are_free(client, transaction) {
            return Route::Local;
        }
        self.behind(joined, shape, self.kind_for(client, shape))
    }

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
            Target::One(_) | Target::Several | Target::Node => Some(GroupKind::Fragments),
        };
        Shape { target, kind, writes }
    }

    fn shape_of_queue(&self, client: &Client, transaction: &Transaction, uses: &mut Vec<KeyUse>) -> Shape {
        let hasher = &self.host.core.hasher;
        let own = self.host.core.id;
        let mut kind = GroupKind::Fragments;
        let mut writes = false;
        let mut fills = 0;
        let mut is_own = transaction.watched.iter().all(|(_, key)| hasher.shard_of(SlotId::of_key(key)) == own);
        let mut is_solo = !transaction.watched.is_empty() || transaction.queue.is_empty() || self.host.core.conditions.monitored;
        for (command, args) in &transaction.queue {
            let args = args.args();
            let flags = command.flags();
            let target = keys::target(command, args, hasher, own, uses);
            // A script may use any key, and the commands before it cannot be taken back.
            let needs_all = command.is_script() || flags.has(Flags::SHOWS_KEYSPACE) || keys::is_about_all(command, args);
            let is_denied =
                client.special.has(Special::RESTRICTED) && command.is_allowed(&client.user, args, client.session.db).is_err();
            let may_flush = matches!(command.plan, Plan::AllShards(_)) && flags.has(Flags::WRITE);
            is_solo |= matches!(command.run, Run::Node(_)) || is_denied || may_flush || keys::has_long_value(command.spec, args);
            is_own &= target == Target::One(own) && !needs_all;
            writes |= flags.has(Flags::WRITE) || command.is_script();
            fills += usize::from(flags.has(Flags::WRITE) && command.spec.acl.any(FILLS));
            kind = kind.max(match target {
                _ if needs_all => GroupKind::AllShards,
                Target::Several if !command.spec.fragments.is_some_and(|per_key| per_key.fits(args)) => {
                    self.kind_that_locks(command)
                }
                _ => GroupKind::Fragments,
            });
        }
        // A client that waits for keys of several shards gets the one that is filled first.
        if fills > 1 && self.host.core.node.spanning_waiters.load(Ordering::Relaxed) > 0 {
            kind = kind.max(GroupKind::Keys);
        }
        let several = if kind == GroupKind::AllShards { Target::AllShards } else { Target::Several };
        Shape { target: if is_own { Target::One(own) } else { several }, kind: (!is_solo).then_some(kind), writes }
    }

    /// The kind of group for a command that needs keys of several shards together. One that may turn out to
    /// [move a large value](super::log::large_move) has to be able to ask again.
    fn kind_that_locks(&self, command: &Registered) -> GroupKind {
        if keys::may_move(command) && self.host.core.has_segments() { GroupKind::Scripts } else { GroupKind::Keys }
    }

    /// Whether a transaction on this core's shard need not wait for a lock or for a save.
    fn are_free(&self, client: &Client, transaction: &Transaction) -> bool {
        let watched =
            transaction.watched.iter().map(|(_, key)| self.host.queue.locks().id(key)).chain([LockId::of_client(client.id())]);
        self.host.queue.locks().are_free(watched)
            && !transaction
                .queue
                .iter()
                .any(|(command, args)| self.host.queue.has_to_queue(&self.host.core, client.id(), command, args.args()))
    }

    /// The kind of group that a client's work joins. `None`: it needs checks that are made for one transaction at a time.
    fn kind_for(&self, client: &Client, shape: Shape) -> Option<GroupKind> {
        let node = &self.host.core.node;
        let kind = shape.kind?;
        let kind = if orders_events(&self.host.core, shape.writes) { kind.max(GroupKind::Keys) } else { kind };
        let is_solo = self.host.core.has_all_keys()
            || (self.host.core.slots().is_some() && !self.may_group_in_cluster(client, kind))
            // It has to get BUSY without failing or delaying others.
            || node.long_scripts.load(Ordering::Relaxed) > 0
            // Its reply has to wait for its client's own invalidations.
            || (shape.writes && client.tracking.is_some())
            // Monitors are shown a script when it starts, and a pause lets those pass that do not write.
            || ((self.host.core.conditions.monitored || self.host.core.conditions.paused.is_some()) && kind >= GroupKind::Scripts);
        (!is_solo).then_some(kind)
    }

    /// Slots may move while a group waits. A transaction in one slot has all its fragments on one shard, which checks the slot again.
    fn may_group_in_cluster(&self, client: &Client, kind: GroupKind) -> bool {
        let is_in_one_slot = !self.host.core.config.cluster_allow_cross_slot && !client.session.imports;
        kind == GroupKind::ScatterRead || (kind == GroupKind::Fragments && is_in_one_slot) || client.id() == ClientId::PRIMARY
    }

    /// The route of work that must not overtake its connection's unanswered transaction, if there is one.
    fn behind(&self, joined: Option<Joined>, shape: Shape, kind: Option<GroupKind>) -> Route {
        match (joined, kind) {
            (None, None) => Route::Solo(shape.target),
            (None, Some(kind)) => Route::Group(kind),
            (Some(joined), Some(kind)) if joined.kind.includes(kind) && self.groups.is_open(joined) => Route::Group(joined.kind),
            (Some(joined), Some(kind)) if !joined.kind.may_retry() && !orders_events(&self.host.core, shape.writes) => {
                Route::Group(kind)
            }
            (Some(_), _) => Route::Wait(WaitsFor::Replies),
        }
    }

    /// The connection's latest transaction in a group, unless that has been answered.
    #[inline]
    fn unanswered(&mut self, index: ConnectionId) -> Option<Joined> {
        let connection = &mut self.host.core.connections[index];
        connection.joined.take_if(|joined| connection.link.reorder.has_passed(joined.place));
        connection.joined
    }

    #[inline]
    fn within_limits(&self, index: ConnectionId, route: Route) -> Route {
        let is_full = || self.host.mesh.is_full() || self.host.core.connections[index].link.awaits_enough();
        if matches!(route, Route::Remote(_) | Route::Group(_)) && is_full() { Route::Wait(WaitsFor::Credit) } else { route }
    }
}

/// Whether a script travels to its shard in its client's pipeline, like a command. Otherwise the client waits for it.
pub(crate) fn keeps_its_place(core: &Core, client: &Client, call: &ScriptCall) -> bool {
    // The pause before a slot's handover lets a script pass that only reads. It then has to wait at the shard.
    let may_await_slot = call.is_read_only && core.slots().is_some();
    call.program.is_confined() && !may_await_slot && !keeps_order(core, client, !call.is_read_only)
}

/// Whether a command on one other shard needs a place in the order of transactions. The primary's commands do: a reader must
/// not see one of them without the earlier ones, whatever their keys are.
pub(crate) fn keeps_order(core: &Core, client: &Client, writes: bool) -> bool {
    client.id() == ClientId::PRIMARY || orders_events(core, writes)
}

/// Whether work causes keyspace events. These have to come in the order of the commands and of their keys, which only the
/// origin core knows.
fn orders_events(core: &Core, writes: bool) -> bool {
    let notify = core.settings.notify;
    writes && !core.hasher.is_merged() && notify.any(NotifyFlags::OF_WRITES) && notify.any(NotifyFlags::CHANNELS)
}
