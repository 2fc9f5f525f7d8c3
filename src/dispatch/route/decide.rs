//! The rules of routing, as a pure function of facts about the work, its core and its client.

use crate::core::connection::GroupKind;
use crate::core::stalled::WaitsFor;
use crate::dispatch::keys::Target;
use kvshard::ShardId;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Route {
    /// At once, on this core's shard.
    Local,
    /// In this core's open round: whole on one shard, or in fragments. A core with all keys puts it into the queue of its locks.
    Round(Target),
    /// In this core's open group of a kind.
    Group(GroupKind),
    /// As a transaction of its own that locks these shards or its keys on them, while the connection waits.
    Solo(Target),
    /// On no shard.
    Node,
    /// The command is routed again when the wait is over.
    Wait(WaitsFor),
}

/// What a client wants to run.
#[derive(Clone, Copy, Debug)]
pub(super) enum Task {
    Command(Shape),
    Script(Shape),
    Exec(Shape),
    /// An EXEC whose client watches keys.
    WatchedExec(Shape),
    /// A command of the node. `may_overlap`: it need not wait for its client's earlier commands.
    Node {
        may_overlap: bool,
    },
}

/// How work uses the data.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    pub target: Target,
    /// The lowest kind of group that can run the work. `None`: no group can.
    pub kind: Option<GroupKind>,
    pub writes: bool,
    /// All its keys are on the client's core, and it need not wait for a lock, a save or the client's earlier commands.
    pub is_free: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct CoreFacts {
    pub id: ShardId,
    pub has_all_keys: bool,
    pub is_in_cluster: bool,
    /// Writes cause keyspace events on several shards, and a client subscribes to them. The events have to come in the order of
    /// the commands and of their keys, which only the origin core knows.
    pub orders_events: bool,
    /// A script of any core has exceeded `busy-reply-threshold`.
    pub has_busy_script: bool,
    /// Each script has to be admitted by itself, because monitors are shown a script when it starts, or because a pause lets only
    /// scripts pass that do not write.
    pub admits_scripts_singly: bool,
    pub is_monitored: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ClientFacts {
    /// The client applies the stream of this node's primary.
    pub is_primary: bool,
    pub is_tracking: bool,
    /// In a cluster, its transactions may have keys of several slots.
    pub may_cross_slots: bool,
    /// The kind of group in which the client has an unanswered transaction (`None`: it has none), and whether that group is still
    /// open.
    pub joined: Option<GroupKind>,
    pub is_group_open: bool,
    pub awaits_replies: bool,
    /// The client has sent nothing after this command so far. Commands that it sends later wait for the reply.
    pub is_last_input: bool,
    /// The client, or its core, has reached its limit of commands under way to other cores.
    pub lacks_credit: bool,
}

#[inline]
pub(super) fn route(task: Task, core: CoreFacts, client: ClientFacts) -> Route {
    let is_first = client.joined.is_none();
    let route = match task {
        Task::Node { may_overlap } if may_overlap || !client.awaits_replies => Route::Node,
        Task::Node { .. } => Route::Wait(WaitsFor::Replies),
        Task::Command(shape) | Task::Script(shape) | Task::Exec(shape) | Task::WatchedExec(shape) if shape.is_free => {
            Route::Local
        }
        Task::Command(shape @ Shape { target: Target::One(shard), .. }) if is_first => {
            let has_events =
                shape.writes && core.orders_events && (client.awaits_replies || (shard != core.id && !client.is_last_input));
            kind_for(shape, core, client).filter(|_| has_events).map_or(Route::Round(shape.target), Route::Group)
        }
        Task::Script(Shape { target: target @ Target::One(_), writes, .. }) => {
            let follows_events = writes && core.orders_events && client.awaits_replies;
            if is_first && !follows_events { Route::Round(target) } else { Route::Wait(WaitsFor::Replies) }
        }
        Task::Command(shape) | Task::Script(shape) | Task::Exec(shape) => behind(shape, core, client),
        Task::WatchedExec(shape) => match behind(shape, core, client) {
            // Only fragments check watched keys for each transaction.
            Route::Group(_) => behind(Shape { kind: None, ..shape }, core, client),
            route => route,
        },
    };
    if client.lacks_credit && matches!(route, Route::Round(_) | Route::Group(_)) { Route::Wait(WaitsFor::Credit) } else { route }
}

/// The route of a transaction, which must not overtake its client's unanswered one.
fn behind(shape: Shape, core: CoreFacts, client: ClientFacts) -> Route {
    let has_events = shape.writes && core.orders_events;
    let route_of = |kind| if kind == GroupKind::Fragments { Route::Round(shape.target) } else { Route::Group(kind) };
    match (client.joined, kind_for(shape, core, client)) {
        (None, None) => Route::Solo(shape.target),
        (None, Some(kind)) => route_of(kind),
        (Some(joined), Some(kind)) if joined.includes(kind) && client.is_group_open => Route::Group(joined),
        (Some(joined), Some(kind)) if may_follow(joined, client) && !has_events => route_of(kind),
        (Some(_), _) => Route::Wait(WaitsFor::Replies),
    }
}

/// Whether a client's later commands may take other routes while such a group is unanswered. Most groups may lose their position
/// in the order. A group that locks keys gets its place only when it commits, so its shards stay open if later commands follow
/// it. That cost is accepted only for the primary's stream, which has no other connection to run meanwhile.
pub(super) fn may_follow(kind: GroupKind, client: ClientFacts) -> bool {
    kind == GroupKind::Keys && client.is_primary
}

/// The kind of group that a client's work joins. `None`: it needs checks that are made for one transaction at a time.
pub(super) fn kind_for(shape: Shape, core: CoreFacts, client: ClientFacts) -> Option<GroupKind> {
    let kind = shape.kind?;
    let kind = if shape.writes && core.orders_events { kind.max(GroupKind::Keys) } else { kind };
    let is_solo = core.has_all_keys
            || (core.is_in_cluster && !may_group_in_cluster(kind, client))
            // The transaction has to get BUSY without failing or delaying others.
            || core.has_busy_script
            // Its reply has to wait for its client's own invalidations.
            || (shape.writes && client.is_tracking)
            || (core.admits_scripts_singly && kind >= GroupKind::Scripts);
    (!is_solo).then_some(kind)
}

/// Slots may move while a group waits. A transaction in one slot has all its fragments on one shard, which checks the slot again.
fn may_group_in_cluster(kind: GroupKind, client: ClientFacts) -> bool {
    kind == GroupKind::ScatterRead || (kind == GroupKind::Fragments && !client.may_cross_slots) || client.is_primary
}

/// Whether a script travels to its shard in its client's pipeline, like a command. Otherwise the client waits for it.
pub(super) fn keeps_its_place(is_confined: bool, writes: bool, core: CoreFacts) -> bool {
    // The pause before a slot's handover lets a script pass that only reads. It then has to wait at the shard.
    let may_await_slot = !writes && core.is_in_cluster;
    // Monitors see a script's commands when they run, and the client's later ones when they are read.
    is_confined && !may_await_slot && !(writes && core.orders_events) && !core.is_monitored
}

#[cfg(test)]
mod tests {
    use super::GroupKind::{AllShards, Fragments, Keys, ScatterRead, Scripts};
    use super::Route::{Group, Local, Node, Round, Solo, Wait};
    use super::*;

    #[test]
    fn each_case_has_its_route() {
        let own = ShardId::FIRST;
        let other = ShardId::at(1);
        let write = |target, kind| Shape { target, kind: Some(kind), writes: true, is_free: false };
        let here = write(Target::One(own), Fragments);
        let there = write(Target::One(other), Fragments);
        let set_free = Task::Command(Shape { is_free: true, ..here });
        let set_locked = Task::Command(here);
        let set_there = Task::Command(there);
        let get_there = Task::Command(Shape { writes: false, ..there });
        let blpop_there = Task::Command(Shape { kind: None, ..there });
        let mset = Task::Command(write(Target::Several, Fragments));
        let lmove = Task::Command(write(Target::Several, Keys));
        let dbsize = Task::Command(Shape { writes: false, ..write(Target::AllShards, ScatterRead) });
        let script = |target| Task::Script(write(target, Scripts));
        let ping = Task::Node { may_overlap: true };
        let script_flush = Task::Node { may_overlap: false };

        let split = CoreFacts {
            id: own,
            has_all_keys: false,
            is_in_cluster: false,
            orders_events: false,
            has_busy_script: false,
            admits_scripts_singly: false,
            is_monitored: false,
        };
        let events = CoreFacts { orders_events: true, ..split };
        let cluster = CoreFacts { is_in_cluster: true, ..split };
        let monitored = CoreFacts { admits_scripts_singly: true, ..split };

        let idle = ClientFacts::default();
        let pipelining = ClientFacts { awaits_replies: true, ..idle };
        let primary = ClientFacts { is_primary: true, ..idle };
        let tracking = ClientFacts { is_tracking: true, ..idle };
        let full = ClientFacts { lacks_credit: true, ..pipelining };
        let in_closed = |kind| ClientFacts { joined: Some(kind), ..pipelining };
        let in_open = |kind| ClientFacts { is_group_open: true, ..in_closed(kind) };

        let waits = Wait(WaitsFor::Replies);
        let solo = Solo(Target::Several);
        let cases = [
            (set_free, split, idle, Local),
            (set_free, events, idle, Local),
            (set_locked, split, pipelining, Round(here.target)),
            (set_locked, events, primary, Round(here.target)),
            (set_there, split, pipelining, Round(there.target)),
            (set_there, split, full, Wait(WaitsFor::Credit)),
            (set_there, split, primary, Round(there.target)),
            (set_there, events, idle, Group(Keys)),
            (set_there, events, ClientFacts { is_last_input: true, ..idle }, Round(there.target)),
            (set_there, events, ClientFacts { is_last_input: true, ..pipelining }, Group(Keys)),
            (get_there, events, idle, Round(there.target)),
            (blpop_there, events, idle, Round(there.target)),
            (mset, split, idle, Round(Target::Several)),
            (mset, split, full, Wait(WaitsFor::Credit)),
            (mset, split, tracking, solo),
            (mset, CoreFacts { has_busy_script: true, ..split }, idle, solo),
            (dbsize, split, tracking, Group(ScatterRead)),
            (Task::Exec(there), split, idle, Round(there.target)),
            (Task::WatchedExec(there), split, idle, Round(there.target)),
            (Task::WatchedExec(there), events, idle, Solo(there.target)),
            (Task::WatchedExec(there), split, in_open(Keys), waits),
            (Task::Exec(here), CoreFacts { has_all_keys: true, ..split }, idle, Solo(here.target)),
            // In a cluster.
            (mset, cluster, idle, Round(Target::Several)),
            (mset, cluster, ClientFacts { may_cross_slots: true, ..idle }, solo),
            (lmove, cluster, idle, solo),
            (lmove, cluster, primary, Group(Keys)),
            (dbsize, cluster, idle, Group(ScatterRead)),
            // Behind the client's own transaction.
            (set_locked, split, in_open(AllShards), Group(AllShards)),
            (set_locked, split, in_closed(Keys), waits),
            (set_locked, split, ClientFacts { is_primary: true, ..in_closed(Keys) }, Round(here.target)),
            (set_locked, split, ClientFacts { is_primary: true, ..in_closed(Scripts) }, waits),
            (set_locked, split, in_closed(Scripts), waits),
            (set_locked, events, pipelining, Group(Keys)),
            (lmove, split, pipelining, Group(Keys)),
            (blpop_there, split, in_open(Keys), waits),
            // Scripts.
            (script(there.target), split, pipelining, Round(there.target)),
            (script(here.target), split, pipelining, Round(here.target)),
            (script(there.target), events, pipelining, waits),
            (script(there.target), split, in_open(Scripts), waits),
            (script(Target::Several), split, idle, Group(Scripts)),
            (script(Target::Several), monitored, idle, solo),
            (lmove, monitored, idle, Group(Keys)),
            // Commands of the node.
            (ping, split, in_open(Keys), Node),
            (script_flush, split, idle, Node),
            (script_flush, split, pipelining, waits),
        ];
        for (task, core, client, expected) in cases {
            assert_eq!(route(task, core, client), expected, "{task:?}\n{core:?}\n{client:?}");
        }
    }
}
