//! Commands that a Sentinel answers in its own way: SENTINEL, ROLE and PUBLISH.
//!
//! The state machine [`Sentinel`] belongs to the executor for other nodes. A request goes there with the function that handles it, and the client waits
//! for the answer.

use super::help::{container, write_help};
use super::{pubsub, replication};
use crate::core::audit::scope::{ROUTINE, ROUTINE_IF_READING};
use crate::core::client::Special;
use crate::core::command::{Action, Call, NodeCommand, NodeHandler};
use crate::exchange::peers::ToPeers;
use kvsentinel::{Sentinel, SentinelHandler};
use kvshard::command::{ArgsBuf, Command};
use kvshard::{Args, Error, Flags, Group, Reply, Route, Spec};

pub(crate) static COMMANDS: &[&NodeCommand] = &[
    &ROLE,
    &PUBLISH,
    &SENTINEL,
    &CKQUORUM,
    &CONFIG,
    &DEBUG,
    &FAILOVER,
    &FLUSHCONFIG,
    &GET_MASTER_ADDR_BY_NAME,
    &GET_PRIMARY_ADDR_BY_NAME,
    &HELP,
    &INFO_CACHE,
    &IS_MASTER_DOWN_BY_ADDR,
    &IS_PRIMARY_DOWN_BY_ADDR,
    &MASTER,
    &MASTERS,
    &MONITOR,
    &MYID,
    &PENDING_SCRIPTS,
    &PRIMARIES,
    &PRIMARY,
    &REMOVE,
    &REPLICAS,
    &RESET,
    &SENTINELS,
    &SET,
    &SIMULATE_FAILURE,
    &SLAVES,
];

const ONLY_HERE: Flags = Flags::SENTINEL.with(Flags::ONLY_SENTINEL);

/// Tells a node with data what one of its Sentinels has done. Only a client that may change the node's role counts as a Sentinel.
pub(super) fn tell_node(c: &mut Call<'_>, message: ToPeers) {
    let order = ArgsBuf::from_slices(&[b"slaveof", b"no", b"one"]);
    let Some(command) = c.core.view.node().registry.find_written(order.args()) else { return };
    if !c.client().special.has(Special::LOADER) && c.client().may_send(command, order.args()).is_ok() {
        c.core.tell_peers(message);
    }
}

/// Whether a connection has the name that a Sentinel gives to its own for commands.
pub(super) fn is_name_of_sentinel(name: &[u8]) -> bool {
    name.starts_with(b"sentinel-") && name.ends_with(b"-cmd")
}

/// Has the Sentinel handle the command.
fn ask(c: &mut Call<'_>, request: SentinelHandler) -> Result<Action, Error> {
    let (args, resp3, asker) = (c.args.to_buf(), c.client().session.resp3, c.asker());
    c.core.view.node().replication.tell(ToPeers::AskSentinel { request, args, resp3, asker });
    Ok(Action::Await)
}

static ROLE: NodeCommand = Command {
    spec: Spec {
        summary: "Shows that this is a Sentinel, and the names of the primaries that it monitors.",
        flags: replication::ROLE.spec.flags.with(ONLY_HERE),
        ..replication::ROLE.spec
    },
    run: |c, _| ask(c, Sentinel::role),
};

static PUBLISH: NodeCommand = Command {
    spec: Spec {
        summary: "Takes what other Sentinels say of the primaries that they monitor.",
        flags: pubsub::PUBLISH.spec.flags.with(ONLY_HERE),
        ..pubsub::PUBLISH.spec
    },
    run: |c, _| ask(c, Sentinel::publish),
};

/// For `..SPEC` in an item.
const SPEC: Spec = Spec { group: Group::Sentinel, since: "2.8.4", route: Route::Node, ..Spec::DEFAULT };

static SENTINEL: NodeCommand = Command {
    spec: Spec {
        name: "sentinel",
        summary: "A container for commands about monitored primaries.",
        complexity: "Depends on subcommand.",
        arity: -2,
        flags: Flags::ADMIN.with(ONLY_HERE),
        ..SPEC
    },
    run: container,
};

const fn subcommand(name: &'static str, since: &'static str, arity: i16, summary: &'static str, run: NodeHandler) -> NodeCommand {
    let flags = Flags::ADMIN.with(ONLY_HERE);
    Command { spec: Spec { name, since, arity, summary, flags, is_secret: Some(is_password), ..SPEC }, run }
}

/// A subcommand that only reports, or that Sentinels send each other.
const fn routine(name: &'static str, since: &'static str, arity: i16, summary: &'static str, run: NodeHandler) -> NodeCommand {
    Command { spec: Spec { acl: ROUTINE, ..subcommand(name, since, arity, summary, run).spec }, run }
}

const fn routine_if_reading(command: &NodeCommand) -> NodeCommand {
    Command { spec: Spec { acl: ROUTINE_IF_READING, ..command.spec }, run: command.run }
}

/// SENTINEL SET and SENTINEL CONFIG SET have passwords among their arguments.
fn is_password(args: Args<'_>, index: usize) -> bool {
    index > 0 && ["auth-pass", "sentinel-pass"].iter().any(|name| args.is(index - 1, name))
}

// ---- showing ----

static MASTERS: NodeCommand =
    routine("sentinel|masters", "2.8.4", 2, "Shows all monitored primaries.", |c, _| ask(c, Sentinel::masters));

static MASTER: NodeCommand =
    routine("sentinel|master", "2.8.4", 3, "Shows a monitored primary.", |c, _| ask(c, Sentinel::master));

static REPLICAS: NodeCommand =
    routine("sentinel|replicas", "5.0.0", 3, "Shows the replicas of a primary.", |c, _| ask(c, Sentinel::replicas));

static SLAVES: NodeCommand = Command {
    spec: Spec {
        name: "sentinel|slaves",
        since: "2.8.0",
        summary: "Shows the replicas of a primary.",
        arity: 3,
        flags: Flags::ADMIN.with(ONLY_HERE),
        deprecated: Some(("5.0.0", "`SENTINEL REPLICAS`")),
        acl: ROUTINE,
        ..SPEC
    },
    run: |c, _| ask(c, Sentinel::replicas),
};

static SENTINELS: NodeCommand =
    routine("sentinel|sentinels", "2.8.4", 3, "Shows the other Sentinels that monitor a primary.", |c, _| {
        ask(c, Sentinel::sentinels)
    });

static GET_MASTER_ADDR_BY_NAME: NodeCommand =
    routine("sentinel|get-master-addr-by-name", "2.8.4", 3, "Tells where a primary listens.", |c, _| {
        ask(c, Sentinel::primary_address)
    });

static MYID: NodeCommand = routine("sentinel|myid", "6.2.0", 2, "Tells this Sentinel's run id.", |c, _| ask(c, Sentinel::my_id));

static CKQUORUM: NodeCommand =
    routine("sentinel|ckquorum", "2.8.4", 3, "Checks whether enough Sentinels can be reached to replace a primary.", |c, _| {
        ask(c, Sentinel::check_quorum)
    });

static INFO_CACHE: NodeCommand =
    routine("sentinel|info-cache", "3.2.0", -3, "Shows the last INFO of primaries and their replicas.", |c, _| {
        ask(c, Sentinel::info_cache)
    });

static PENDING_SCRIPTS: NodeCommand =
    routine("sentinel|pending-scripts", "2.8.4", 2, "Shows scripts that run or wait.", |c, _| ask(c, Sentinel::pending_scripts));

// ---- other Sentinels ----

static IS_MASTER_DOWN_BY_ADDR: NodeCommand = routine(
    "sentinel|is-master-down-by-addr",
    "2.8.4",
    6,
    "Tells another Sentinel whether a primary is down, and votes.",
    |c, _| ask(c, Sentinel::is_primary_down),
);

// ---- Valkey's names ----

const fn renamed(command: &NodeCommand, name: &'static str) -> NodeCommand {
    Command { spec: Spec { name, since: "8.0.0", ..command.spec }, run: command.run }
}

static PRIMARIES: NodeCommand = renamed(&MASTERS, "sentinel|primaries");
static PRIMARY: NodeCommand = renamed(&MASTER, "sentinel|primary");
static GET_PRIMARY_ADDR_BY_NAME: NodeCommand = renamed(&GET_MASTER_ADDR_BY_NAME, "sentinel|get-primary-addr-by-name");
static IS_PRIMARY_DOWN_BY_ADDR: NodeCommand = renamed(&IS_MASTER_DOWN_BY_ADDR, "sentinel|is-primary-down-by-addr");

// ---- orders ----

static MONITOR: NodeCommand =
    subcommand("sentinel|monitor", "2.8.4", 6, "Begins to monitor a primary.", |c, _| ask(c, Sentinel::monitor_new));

static REMOVE: NodeCommand =
    subcommand("sentinel|remove", "2.8.4", 3, "Stops monitoring a primary.", |c, _| ask(c, Sentinel::remove));

static RESET: NodeCommand = subcommand("sentinel|reset", "2.8.4", 3, "Forgets what was found out of some primaries.", |c, _| {
    ask(c, Sentinel::reset_matching)
});

static FAILOVER: NodeCommand =
    subcommand("sentinel|failover", "2.8.4", -3, "Replaces a primary, by force or with its help.", |c, _| {
        ask(c, Sentinel::force_failover)
    });

static FLUSHCONFIG: NodeCommand =
    subcommand("sentinel|flushconfig", "2.8.4", 2, "Writes the configuration file anew.", |c, _| ask(c, Sentinel::flush_config));

static SET: NodeCommand =
    subcommand("sentinel|set", "2.8.4", -5, "Changes directives of a primary.", |c, _| ask(c, Sentinel::set));

static CONFIG: NodeCommand = routine_if_reading(&subcommand(
    "sentinel|config",
    "6.2.0",
    -3,
    "Shows or changes directives that concern all primaries.",
    |c, _| ask(c, Sentinel::config),
));

static DEBUG: NodeCommand =
    subcommand("sentinel|debug", "7.0.0", -2, "Shows or changes periods and limits.", |c, _| ask(c, Sentinel::debug));

static SIMULATE_FAILURE: NodeCommand =
    subcommand("sentinel|simulate-failure", "3.2.0", -3, "Has this Sentinel end during the next failover.", |c, _| {
        ask(c, Sentinel::simulate_failure)
    });

static HELP: NodeCommand = Command {
    spec: Spec {
        name: "sentinel|help",
        since: "6.2.0",
        summary: "Describes the subcommands.",
        arity: 2,
        flags: Flags::LOADING.with(Flags::STALE).with(ONLY_HERE),
        ..SPEC
    },
    run: help,
};

fn help(_c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    const LINES: &[&str] = &[
        "CKQUORUM <master-name>",
        "    Check whether enough Sentinels can be reached to agree on a failure and to elect a leader.",
        "CONFIG GET <pattern> [<pattern> ...]",
        "    Show directives that concern all primaries.",
        "CONFIG SET <directive> <value> [<directive> <value> ...]",
        "    Change them; either all of them change or none.",
        "DEBUG [<name> <milliseconds> ...]",
        "    Show or change periods and limits.",
        "FAILOVER <master-name> [COORDINATED]",
        "    Replace a primary without asking other Sentinels. COORDINATED: after an election, and without losing a write.",
        "FLUSHCONFIG",
        "    Write the configuration file anew, with the present state.",
        "GET-MASTER-ADDR-BY-NAME <master-name>",
        "    Tell the address and port of a primary.",
        "INFO-CACHE <master-name> [<master-name> ...]",
        "    Show the last INFO of primaries and their replicas.",
        "IS-MASTER-DOWN-BY-ADDR <ip> <port> <current-epoch> <run id or *>",
        "    For other Sentinels: whether a primary is down, and a vote.",
        "MASTER <master-name>",
        "    Show a primary.",
        "MASTERS",
        "    Show all primaries.",
        "MONITOR <master-name> <ip> <port> <quorum>",
        "    Begin to monitor a primary.",
        "MYID",
        "    Tell this Sentinel's run id.",
        "PENDING-SCRIPTS",
        "    Show scripts that run or wait.",
        "PRIMARY, PRIMARIES, GET-PRIMARY-ADDR-BY-NAME, IS-PRIMARY-DOWN-BY-ADDR",
        "    Other names of the subcommands with MASTER.",
        "REMOVE <master-name>",
        "    Stop monitoring a primary.",
        "REPLICAS <master-name>",
        "    Show the replicas of a primary.",
        "RESET <pattern>",
        "    Forget what was found out of the primaries whose names match.",
        "SENTINELS <master-name>",
        "    Show the other Sentinels that monitor a primary.",
        "SET <master-name> <directive> <value> [<directive> <value> ...]",
        "    Change directives of a primary.",
        "SIMULATE-FAILURE [CRASH-AFTER-ELECTION] [CRASH-AFTER-PROMOTION] [HELP]",
        "    Have this Sentinel end during the next failover.",
    ];
    write_help(r, "SENTINEL", LINES);
    Ok(Action::Done)
}
