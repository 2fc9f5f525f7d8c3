//! The commands of a cluster: CLUSTER, READONLY, READWRITE, ASKING.
//!
//! The executor for other nodes owns the cluster state. A request is sent there with its handler function and with the key
//! counts, which only the cores know.

use super::help::{container, write_help, wrong_form};
use super::{slot_migrations, slot_moves};
use crate::core::Core;
use crate::core::audit::scope::ROUTINE;
use crate::core::client::Special;
use crate::core::command::{Action, Call, Gather, NodeCommand, NodeHandler};
use crate::exchange::ConnectionId;
use crate::exchange::peers::{ClusterQuestion, Question};
use crate::peers::transport::ip_of;
use kvcluster::Cluster;
use kvcluster::node::NodeId;
use kvcluster::requests::{ClusterHandler, Known, slot};
use kvcluster::slot_map::Closed;
use kvshard::command::{AclCategory, Arg, ArgFlags, ArgKind, Command, Revision};
use kvshard::keyspace::slot::SlotId;
use kvshard::keyspace::{ClientId, KeyName};
use kvshard::number::parse_i64;
use kvshard::{Change, Error, Flags, Group, Reply, Route, ShardId, Spec};

pub(crate) static COMMANDS: &[&NodeCommand] = &[
    &ASKING,
    &READONLY,
    &READWRITE,
    &super::cluster_scan::CLUSTERSCAN,
    &CLUSTER,
    &ADDSLOTS,
    &ADDSLOTSRANGE,
    &BUMPEPOCH,
    &slot_migrations::CANCELSLOTMIGRATIONS,
    &COUNT_FAILURE_REPORTS,
    &COUNTKEYSINSLOT,
    &DELSLOTS,
    &DELSLOTSRANGE,
    &FAILOVER,
    &FLUSHSLOTS,
    &FORGET,
    &GETKEYSINSLOT,
    &slot_migrations::GETSLOTMIGRATIONS,
    &HELP,
    &INFO,
    &KEYSLOT,
    &LINKS,
    &MEET,
    &slot_migrations::MIGRATESLOTS,
    &slot_migrations::MIGRATION,
    &MYID,
    &MYSHARDID,
    &NODES,
    &REPLICAS,
    &REPLICATE,
    &RESET,
    &SAVECONFIG,
    &SET_CONFIG_EPOCH,
    &SETSLOT,
    &SHARDS,
    &SLAVES,
    &super::slot_stats::SLOT_STATS,
    &SLOTS,
    &slot_migrations::SYNCSLOTS,
];

const DISABLED: Error = Error::Text("ERR This instance has cluster support disabled");

/// For `..SPEC` in an item.
pub(super) const SPEC: Spec = Spec { group: Group::Cluster, since: "3.0.0", route: Route::Node, ..Spec::DEFAULT };

pub(super) fn of_cluster(c: &Call<'_>) -> Result<(), Error> {
    if c.core.view.slots().is_some() { Ok(()) } else { Err(DISABLED) }
}

// ---- connection state ----

static ASKING: NodeCommand = Command {
    spec: Spec {
        name: "asking",
        summary: "Has the next command served although its slot is still on its way to this node.",
        arity: 1,
        flags: Flags::FAST,
        acl: AclCategory::CONNECTION,
        ..SPEC
    },
    run: |c, r| {
        of_cluster(c)?;
        c.client().special.set(Special::ASKS, true);
        r.ok();
        Ok(Action::Done)
    },
};

static READONLY: NodeCommand = Command {
    spec: Spec {
        name: "readonly",
        summary: "Lets a replica answer reads of this connection.",
        arity: 1,
        flags: Flags::LOADING.with(Flags::STALE).with(Flags::FAST),
        acl: AclCategory::CONNECTION,
        ..SPEC
    },
    run: |c, r| set_reads_replica(c, r, true),
};

static READWRITE: NodeCommand = Command {
    spec: Spec {
        name: "readwrite",
        summary: "Sends reads of this connection to the primary again.",
        arity: 1,
        flags: Flags::LOADING.with(Flags::STALE).with(Flags::FAST),
        acl: AclCategory::CONNECTION,
        ..SPEC
    },
    run: |c, r| set_reads_replica(c, r, false),
};

/// Also allowed outside a cluster, for clients that a replica would otherwise redirect to its primary. Other clients get
/// Redis's error there, but their choice is kept: some send it before CLIENT CAPA, and ignore the reply.
fn set_reads_replica(c: &mut Call<'_>, r: &mut Reply<'_>, reads: bool) -> Result<Action, Error> {
    c.client().session.reads_replica = reads;
    if !c.client().follows_redirects {
        of_cluster(c)?;
    }
    r.ok();
    Ok(Action::Done)
}

// ---- CLUSTER ----

static CLUSTER: NodeCommand = Command {
    spec: Spec {
        name: "cluster",
        summary: "A container for commands about the cluster.",
        complexity: "Depends on subcommand.",
        arity: -2,
        ..SPEC
    },
    run: container,
};

/// Flags of read-only subcommands, and of those that change state.
const SHOWING: Flags = Flags::STALE;
pub(super) const CHANGING: Flags = Flags::ADMIN.with(Flags::STALE).with(Flags::NO_ASYNC_LOADING);

const fn subcommand(name: &'static str, arity: i16, flags: Flags, summary: &'static str, run: NodeHandler) -> NodeCommand {
    Command { spec: Spec { name, arity, flags, summary, ..SPEC }, run }
}

const WHILE_LOADING: &[(Change, Revision)] = &[(Change::NodesWhileLoading, Revision::Gains(Flags::LOADING))];

/// Base spec of a subcommand without arguments whose reply differs between nodes.
const VIEW: Spec = Spec { arity: 2, flags: SHOWING, tips: VARYING, revisions: WHILE_LOADING, ..SPEC };

const fn view(name: &'static str, summary: &'static str, run: NodeHandler) -> NodeCommand {
    Command { spec: Spec { name, summary, ..VIEW }, run }
}

/// Base spec of a subcommand that reports on another node.
const ABOUT_NODE: Spec = Spec {
    arity: 3,
    flags: Flags::ADMIN.with(Flags::STALE),
    acl: ROUTINE,
    tips: VARYING,
    args: NODE,
    revisions: WHILE_LOADING,
    ..SPEC
};

pub(super) fn question(c: &mut Call<'_>, request: ClusterHandler) -> Result<ClusterQuestion, Error> {
    of_cluster(c)?;
    let asked_core = c.connection().link.placement.is_direct().then_some(c.core.view.id());
    let (own_ip, reach) = (ip_of(c.connection().link.socket.local()), c.client().session.reach);
    let known =
        Known { asked_core: asked_core.map(ShardId::index), own_ip, reach, client: Some(c.client().id()), ..Known::default() };
    Ok(ClusterQuestion { request, args: c.args.to_buf(), resp3: c.client().session.resp3, known })
}

/// Passes a command that does not depend on keys to the state machine.
pub(super) fn tell(c: &mut Call<'_>, request: ClusterHandler) -> Result<Action, Error> {
    Ok(Action::Gather(Gather::of_peers(Question::Cluster(question(c, request)?))))
}

/// Handles a command that is not a client's. From the primary's stream it goes to the state machine; in an append-only file it
/// is out of date.
pub(super) fn tell_if_of_primary(c: &mut Call<'_>, request: ClusterHandler, r: &mut Reply<'_>) -> Result<Action, Error> {
    if c.client().id() == ClientId::PRIMARY && c.core.view.slots().is_some() {
        return tell(c, request);
    }
    r.ok();
    Ok(Action::Done)
}

/// Like `tell`, for a command that is refused if there are keys in `slot` or, without one, in the node. Slots of this node are
/// closed from before the count until after the decision. All cores close them before any counts, as a core may write to
/// another's shard.
fn ask_with_keys(c: &mut Call<'_>, request: ClusterHandler, slot: Option<SlotId>) -> Result<Gather, Error> {
    let asking = count_and_ask(question(c, request)?, slot);
    // An importing slot is not this node's to give up.
    if slot.zip(c.core.view.slots()).is_some_and(|(slot, map)| map.is_importing(slot)) {
        return Ok(asking);
    }
    let closed = slot.map_or(Closed::All, Closed::Slot);
    let next = move |_| asking.finally(move |core| core.view.open_slots(&mut core.profiler, closed));
    let closing = Gather::all_then(move |core| core.view.close_slots(&mut core.profiler, closed), next);
    Ok(Gather { outlives_client: true, ..closing.awaiting_all_keys() })
}

/// Adds the key counts to a question, and asks it. A shard whose keys are away counts as not empty.
fn count_and_ask(mut question: ClusterQuestion, slot: Option<SlotId>) -> Gather {
    let count = move |core: &mut Core| {
        (core.store.whole_shard().map_or(1, |shard| shard.key_count()), core.store.count_in_slots(&core.view, slot.into_iter()))
    };
    let next = move |counts: Vec<(usize, usize)>| {
        let (keys, in_slot): (Vec<usize>, Vec<usize>) = counts.into_iter().unzip();
        (question.known.keys, question.known.count_in_slot) = (keys.iter().sum(), in_slot.iter().sum());
        Gather::of_peers(Question::Cluster(question))
    };
    Gather { outlives_client: true, ..Gather::all_then(count, next).awaiting_all_keys() }
}

// ---- showing ----

static INFO: NodeCommand = view("cluster|info", "Shows whether the cluster works.", |c, _| tell(c, Cluster::info));

static NODES: NodeCommand = view("cluster|nodes", "Shows the nodes as this one sees them.", |c, _| tell(c, Cluster::nodes));

static MYID: NodeCommand = Command {
    spec: Spec { name: "cluster|myid", summary: "Tells the name of this node.", tips: &[], ..VIEW },
    run: |c, _| tell(c, Cluster::my_id),
};

static MYSHARDID: NodeCommand = Command {
    spec: Spec {
        name: "cluster|myshardid",
        since: "7.2.0",
        summary: "Tells the name that this node's shard has: its primary and all replicas.",
        ..VIEW
    },
    run: |c, _| tell(c, Cluster::my_shard_id),
};

static SLOTS: NodeCommand = Command {
    spec: Spec {
        name: "cluster|slots",
        summary: "Tells which nodes serve which slots.",
        complexity: "O(N) where N is the total number of Cluster nodes",
        history: &[("4.0.0", "Nodes' names."), ("7.0.0", "What else is known of a node's host.")],
        deprecated: Some(("7.0.0", "`CLUSTER SHARDS`")),
        revisions: &[(Change::SlotsWhileLoading, Revision::Gains(Flags::LOADING))],
        ..VIEW
    },
    run: |c, _| tell(c, Cluster::slots),
};

static SHARDS: NodeCommand = Command {
    spec: Spec {
        name: "cluster|shards",
        since: "7.0.0",
        summary: "Tells which nodes have the same data, and which slots that is.",
        complexity: "O(N) where N is the total number of cluster nodes",
        revisions: &[(Change::SlotsWhileLoading, Revision::Gains(Flags::LOADING))],
        ..VIEW
    },
    run: |c, _| tell(c, Cluster::shards),
};

static LINKS: NodeCommand = Command {
    spec: Spec {
        name: "cluster|links",
        since: "7.0.0",
        summary: "Shows the connections to other nodes.",
        complexity: "O(N) where N is the total number of Cluster nodes",
        ..VIEW
    },
    run: |c, _| tell(c, Cluster::links),
};

static REPLICAS: NodeCommand = Command {
    spec: Spec { name: "cluster|replicas", since: "5.0.0", summary: "Shows the replicas of a node.", ..ABOUT_NODE },
    run: |c, _| tell(c, Cluster::replicas),
};

static SLAVES: NodeCommand = Command {
    spec: Spec {
        name: "cluster|slaves",
        summary: "Shows the replicas of a node.",
        deprecated: Some(("5.0.0", "`CLUSTER REPLICAS`")),
        ..ABOUT_NODE
    },
    run: |c, _| tell(c, Cluster::replicas),
};

static COUNT_FAILURE_REPORTS: NodeCommand = Command {
    spec: Spec {
        name: "cluster|count-failure-reports",
        summary: "Tells how many primaries find that a node does not answer.",
        complexity: "O(N) where N is the number of failure reports",
        ..ABOUT_NODE
    },
    run: |c, _| tell(c, Cluster::count_reports),
};

// ---- keys ----

static KEYSLOT: NodeCommand = Command {
    spec: Spec {
        name: "cluster|keyslot",
        summary: "Tells the slot of a key.",
        complexity: "O(N) where N is the number of bytes in the key",
        arity: 3,
        flags: SHOWING,
        args: &[Arg::new("key", ArgKind::String)],
        revisions: WHILE_LOADING,
        ..SPEC
    },
    run: |c, r| {
        of_cluster(c)?;
        r.integer(SlotId::of_key(c.args.at(2)).0.into());
        Ok(Action::Done)
    },
};

static COUNTKEYSINSLOT: NodeCommand = Command {
    spec: Spec {
        name: "cluster|countkeysinslot",
        summary: "Counts this node's keys in a slot, in the connection's database.",
        arity: 3,
        flags: SHOWING,
        args: &[Arg::new("slot", ArgKind::Integer)],
        ..SPEC
    },
    run: |c, _| {
        of_cluster(c)?;
        parse_i64(c.args.at(2)).ok_or(Error::NotInteger)?;
        let slot = slot(c.args.at(2)).map_err(|_| Error::Text("ERR Invalid slot"))?;
        let finish = |_: &mut Core, _: ConnectionId, counts: Vec<usize>, r: &mut Reply<'_>| {
            r.integer(counts.iter().sum::<usize>() as i64);
            Ok(())
        };
        let db = c.client().db();
        let count = move |core: &mut Core| core.store.shard().map_or(0, |shard| shard.dbs()[db].count_in_slot(slot));
        let owner = c.core.view.hasher().shard_of(slot);
        Ok(Action::Gather(Gather::all(count, finish).on(vec![owner]).requiring_whole_shard()))
    },
};

static GETKEYSINSLOT: NodeCommand = Command {
    spec: Spec {
        name: "cluster|getkeysinslot",
        summary: "Shows some of this node's keys in a slot, of the connection's database.",
        complexity: "O(N) where N is the number of requested keys",
        arity: 4,
        flags: SHOWING,
        tips: VARYING,
        args: &[Arg::new("slot", ArgKind::Integer), Arg::new("count", ArgKind::Integer)],
        ..SPEC
    },
    run: keys_in_slot,
};

fn keys_in_slot(c: &mut Call<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    of_cluster(c)?;
    let [Some(_), Some(most)] = [2, 3].map(|at| parse_i64(c.args.at(at))) else { return Err(Error::NotInteger) };
    let (Ok(slot), Ok(most)) = (slot(c.args.at(2)), usize::try_from(most)) else {
        return Err(Error::Text("ERR Invalid slot or number of keys"));
    };
    let db = c.client().db();
    let find = move |core: &mut Core| core.store.shard().map_or_else(Vec::new, |shard| shard.dbs()[db].keys_in_slot(slot, most));
    let finish = |_: &mut Core, _: ConnectionId, keys: Vec<Vec<KeyName>>, r: &mut Reply<'_>| {
        r.array(keys.iter().map(Vec::len).sum());
        keys.iter().flatten().for_each(|key| r.bulk(key));
        Ok(())
    };
    let owner = c.core.view.hasher().shard_of(slot);
    Ok(Action::Gather(Gather::all(find, finish).on(vec![owner]).requiring_whole_shard()))
}

// ---- changing ----

pub(super) const VARYING: &[&str] = &["nondeterministic_output"];
const NODE: &[Arg] = &[Arg::new("node-id", ArgKind::String)];
const SLOT_ARGS: &[Arg] = &[Arg::new("slot", ArgKind::Integer).flags(ArgFlags::MULTIPLE)];
const RANGE_ARGS: &[Arg] = &[Arg::new(
    "start-slot_end-slot",
    ArgKind::Block(&[Arg::new("start-slot", ArgKind::Integer), Arg::new("end-slot", ArgKind::Integer)]),
)
.renamed("range")
.flags(ArgFlags::MULTIPLE)];

const fn slots(
    name: &'static str,
    since: &'static str,
    arity: i16,
    args: &'static [Arg],
    summary: &'static str,
    run: NodeHandler,
) -> NodeCommand {
    let complexity = "O(N) where N is the total number of hash slot arguments";
    Command { spec: Spec { name, since, arity, args, summary, complexity, flags: CHANGING, ..SPEC }, run }
}

static ADDSLOTS: NodeCommand =
    slots("cluster|addslots", "3.0.0", -3, SLOT_ARGS, "Gives slots to this node.", |c, _| tell(c, Cluster::add_slots));

static DELSLOTS: NodeCommand = slots("cluster|delslots", "3.0.0", -3, SLOT_ARGS, "Takes slots from whoever has them.", |c, _| {
    tell(c, Cluster::delete_slots)
});

static ADDSLOTSRANGE: NodeCommand =
    slots("cluster|addslotsrange", "7.0.0", -4, RANGE_ARGS, "Gives ranges of slots to this node.", |c, _| {
        tell(c, Cluster::add_ranges)
    });

static DELSLOTSRANGE: NodeCommand =
    slots("cluster|delslotsrange", "7.0.0", -4, RANGE_ARGS, "Takes ranges of slots from whoever has them.", |c, _| {
        tell(c, Cluster::delete_ranges)
    });

static FLUSHSLOTS: NodeCommand = subcommand("cluster|flushslots", 2, CHANGING, "Takes all slots from this node.", |c, _| {
    ask_with_keys(c, Cluster::flush_slots, None).map(Action::Gather)
});

static SETSLOT: NodeCommand = Command {
    spec: Spec {
        name: "cluster|setslot",
        summary: "Moves a slot, in several steps.",
        arity: -4,
        flags: CHANGING,
        args: &[
            Arg::new("slot", ArgKind::Integer),
            Arg::new(
                "subcommand",
                ArgKind::OneOf(&[
                    Arg::new("node-id", ArgKind::String).qualified("importing").token("IMPORTING"),
                    Arg::new("node-id", ArgKind::String).qualified("migrating").token("MIGRATING"),
                    Arg::new("node-id", ArgKind::String).qualified("node").token("NODE"),
                    Arg::new("stable", ArgKind::PureToken).token("STABLE"),
                ]),
            ),
            Arg::new("timeout", ArgKind::Integer).token("TIMEOUT").flags(ArgFlags::OPTIONAL).since("8.0.0"),
        ],
        ..SPEC
    },
    run: set_slot,
};

fn set_slot(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    if c.client().session.is_loader {
        return tell_if_of_primary(c, Cluster::note_set_slot, r);
    }
    let map = c.core.view.slots().cloned().ok_or(DISABLED)?;
    let Ok(slot) = slot(c.args.at(2)) else { return tell(c, Cluster::set_slot) };
    let setting = match c.args.is(3, "node") || c.args.is(3, "importing") {
        true => ask_with_keys(c, Cluster::set_slot, Some(slot))?,
        false => Gather::of_peers(Question::Cluster(question(c, Cluster::set_slot)?)),
    };
    let imports_databases = map.is_importing(slot) && c.core.view.config().database_count() > 1;
    let names_this_node = c.args.get(4).and_then(NodeId::parse) == Some(map.own_id());
    Ok(Action::Gather(if imports_databases && c.args.is(3, "node") && names_this_node {
        slot_moves::unless_source_has_keys(slot, setting)
    } else if imports_databases && c.args.is(3, "stable") {
        slot_moves::unless_keys_are_divided(c.core, slot, setting)
    } else if c.args.is(3, "migrating") && map.is_plain(slot) && !c.core.view.hasher().links().is_empty() {
        slot_moves::after_noting_ended_links(c.core, slot, setting)
    } else {
        setting
    }))
}

// ---- nodes ----

static MEET: NodeCommand = Command {
    spec: Spec {
        name: "cluster|meet",
        summary: "Makes this node and another one a cluster.",
        arity: -4,
        flags: CHANGING,
        args: &[
            Arg::new("ip", ArgKind::String),
            Arg::new("port", ArgKind::Integer),
            Arg::new("cluster_bus_port", ArgKind::Integer).renamed("cluster-bus-port").flags(ArgFlags::OPTIONAL).since("4.0.0"),
        ],
        history: &[("4.0.0", "Argument `cluster_bus_port`.")],
        ..SPEC
    },
    run: |c, _| if c.args.len() > 5 { Err(wrong_form(c.args)) } else { tell(c, Cluster::meet) },
};

static FORGET: NodeCommand = Command {
    spec: Spec {
        name: "cluster|forget",
        summary: "Removes a node from the cluster.",
        arity: 3,
        flags: CHANGING,
        args: NODE,
        ..SPEC
    },
    run: |c, _| tell(c, Cluster::forget_node),
};

const NO_ONE: &[Arg] = &[Arg::new("no", ArgKind::PureToken).token("NO"), Arg::new("one", ArgKind::PureToken).token("ONE")];

static REPLICATE: NodeCommand = Command {
    spec: Spec {
        name: "cluster|replicate",
        summary: "Makes this node a replica of another one, or an empty primary.",
        arity: -3,
        flags: CHANGING,
        args: &[Arg::new(
            "primary",
            ArgKind::OneOf(&[Arg::new("node-id", ArgKind::String), Arg::new("no-one", ArgKind::Block(NO_ONE)).since("9.0.0")]),
        )],
        ..SPEC
    },
    run: |c, _| match c.args.len() {
        3 => ask_with_keys(c, Cluster::replicate, None).map(Action::Gather).map(Action::deferred),
        4 if c.args.is(2, "no") && c.args.is(3, "one") => tell(c, Cluster::stop_replicating).map(Action::deferred),
        _ => Err(Error::wrong_arity("cluster|replicate")),
    },
};

static FAILOVER: NodeCommand = Command {
    spec: Spec {
        name: "cluster|failover",
        summary: "Makes this replica the primary.",
        arity: -2,
        flags: CHANGING,
        args: &[Arg::new(
            "options",
            ArgKind::OneOf(&[
                Arg::new("force", ArgKind::PureToken).token("FORCE"),
                Arg::new("takeover", ArgKind::PureToken).token("TAKEOVER"),
            ]),
        )
        .flags(ArgFlags::OPTIONAL)],
        ..SPEC
    },
    run: |c, r| match c.args.len() {
        // Not deferred: the role changes only after the stream has been applied, including this command.
        _ if c.client().session.is_loader => tell_if_of_primary(c, Cluster::succeed_if_named, r),
        ..=3 => tell(c, Cluster::fail_over).map(Action::deferred),
        _ => Err(wrong_form(c.args)),
    },
};

static RESET: NodeCommand = Command {
    spec: Spec {
        name: "cluster|reset",
        summary: "Makes this node a cluster of its own.",
        complexity: "O(N) where N is the number of known nodes. The command may execute a FLUSHALL as a side effect.",
        arity: -2,
        flags: Flags::ADMIN.with(Flags::STALE).with(Flags::NOSCRIPT),
        args: &[Arg::new(
            "hard_soft",
            ArgKind::OneOf(&[
                Arg::new("hard", ArgKind::PureToken).token("HARD"),
                Arg::new("soft", ArgKind::PureToken).token("SOFT"),
            ]),
        )
        .renamed("reset-type")
        .flags(ArgFlags::OPTIONAL)],
        ..SPEC
    },
    run: |c, _| {
        if c.args.len() > 3 {
            Err(wrong_form(c.args))
        } else {
            ask_with_keys(c, Cluster::reset, None).map(Action::Gather).map(Action::deferred)
        }
    },
};

static BUMPEPOCH: NodeCommand = Command {
    spec: Spec {
        name: "cluster|bumpepoch",
        summary: "Gives this node the highest epoch.",
        flags: CHANGING,
        revisions: &[],
        ..VIEW
    },
    run: |c, _| tell(c, Cluster::bump),
};

static SET_CONFIG_EPOCH: NodeCommand = Command {
    spec: Spec {
        name: "cluster|set-config-epoch",
        summary: "Sets the epoch of a new node.",
        arity: 3,
        flags: CHANGING,
        args: &[Arg::new("config-epoch", ArgKind::Integer)],
        ..SPEC
    },
    run: |c, _| tell(c, Cluster::set_epoch),
};

static SAVECONFIG: NodeCommand =
    subcommand("cluster|saveconfig", 2, CHANGING, "Writes nodes.conf anew.", |c, _| tell(c, Cluster::save_config));

static HELP: NodeCommand = Command {
    spec: Spec {
        name: "cluster|help",
        since: "5.0.0",
        summary: "Describes the subcommands.",
        arity: 2,
        flags: Flags::LOADING.with(Flags::STALE),
        ..SPEC
    },
    run: help,
};

const HELP_LINES: &[&str] = &[
    "ADDSLOTS <slot> [<slot> ...]",
    "    Give slots to this node.",
    "ADDSLOTSRANGE <start slot> <end slot> [<start slot> <end slot> ...]",
    "    Give ranges of slots to this node.",
    "BUMPEPOCH",
    "    Give this node the highest epoch.",
    "CANCELSLOTMIGRATIONS",
    "    Have the slots stay that are on their way to other nodes.",
    "COUNT-FAILURE-REPORTS <node-id>",
    "    How many primaries find that a node does not answer.",
    "COUNTKEYSINSLOT <slot>",
    "    Number of this node's keys in a slot.",
    "DELSLOTS <slot> [<slot> ...]",
    "    Take slots from whoever has them, as this node sees it.",
    "DELSLOTSRANGE <start slot> <end slot> [<start slot> <end slot> ...]",
    "    The same for ranges of slots.",
    "FAILOVER [FORCE|TAKEOVER]",
    "    Make this replica the primary.",
    "FLUSHSLOT <slot> [SYNC|ASYNC]",
    "    Delete the keys of a slot.",
    "FLUSHSLOTS",
    "    Take all slots from this node.",
    "FORGET <node-id>",
    "    Remove a node from the cluster.",
    "GETKEYSINSLOT <slot> <count>",
    "    Some of this node's keys in a slot.",
    "GETSLOTMIGRATIONS",
    "    Migrations of slots, under way and ended.",
    "INFO",
    "    Whether the cluster works.",
    "KEYSLOT <key>",
    "    The slot of a key.",
    "LINKS",
    "    Connections to other nodes.",
    "MEET <ip> <port> [<bus-port>]",
    "    Make this node and another one a cluster.",
    "MIGRATESLOTS SLOTSRANGE <start slot> <end slot> [...] NODE <node-id> [SLOTSRANGE ...]",
    "    Move slots as a whole.",
    "MIGRATION IMPORT <start slot> <end slot> [...]",
    "    Move slots to this node as a whole.",
    "MIGRATION (STATUS|CANCEL) (ID <task-id>|ALL)",
    "    Show such migrations, or call them off.",
    "MYID",
    "    The name of this node.",
    "MYSHARDID",
    "    The name that a primary and its replicas share.",
    "NODES",
    "    The nodes, a line each: <id> <ip:port> <flags> <master> <pings> <pongs> <epoch> <link> <slot> ...",
    "REPLICAS <node-id>",
    "    The replicas of a node.",
    "REPLICATE (<node-id>|NO ONE)",
    "    Make this node a replica of another one, or an empty primary.",
    "RESET [HARD|SOFT]",
    "    Make this node a cluster of its own; HARD: with a new name.",
    "SAVECONFIG",
    "    Write nodes.conf anew.",
    "SET-CONFIG-EPOCH <epoch>",
    "    Set the epoch of a new node.",
    "SETSLOT <slot> (IMPORTING <node-id>|MIGRATING <node-id>|STABLE|NODE <node-id>) [TIMEOUT <milliseconds>]",
    "    Move a slot, in several steps.",
    "SHARDS",
    "    Which nodes have the same slots.",
    "SLOT-STATS (SLOTSRANGE <start slot> <end slot>|ORDERBY <metric> [LIMIT <limit>] [ASC|DESC])",
    "    Keys of this node's slots, and what commands on them have used.",
    "SLOTS",
    "    Ranges of slots with the nodes that serve them.",
];

fn help(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    of_cluster(c)?;
    write_help(r, "CLUSTER", HELP_LINES);
    Ok(Action::Done)
}
