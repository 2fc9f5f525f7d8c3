//! CLIENT: what a connection says about itself, and what may be done to other connections.

mod filter;
pub(crate) mod kill;
pub(crate) mod list;
pub(crate) mod settings;
pub(crate) mod tracking;
pub(crate) mod waiting;

use super::help;
use crate::core::command::{Action, Call, NodeCommand};
use kvshard::command::{AclCategory, Command};
use kvshard::{Error, Flags, Group, Reply, Route, Spec};

pub(crate) static COMMANDS: &[&NodeCommand] = &[
    &CLIENT,
    &HELP,
    &ID,
    &settings::GETNAME,
    &settings::SETNAME,
    &settings::SETINFO,
    &settings::REPLY,
    &settings::NO_EVICT,
    &settings::NO_TOUCH,
    &settings::IMPORT_SOURCE,
    &settings::CAPA,
    &list::INFO,
    &list::LIST,
    &kill::KILL,
    &waiting::UNBLOCK,
    &waiting::PAUSE,
    &waiting::UNPAUSE,
    &tracking::TRACKING,
    &tracking::CACHING,
    &tracking::GETREDIR,
    &tracking::TRACKINGINFO,
];

/// Flags of subcommands about the caller's own connection, and of those about other connections.
const OWN: Flags = Flags::NOSCRIPT.with(Flags::LOADING).with(Flags::STALE).with(Flags::SENTINEL);
const ADMIN: Flags = Flags::ADMIN.with(OWN);

/// For `..SPEC` in an item; name, summary, arity and flags are always written out.
const SPEC: Spec = Spec { group: Group::Connection, acl: AclCategory::CONNECTION, route: Route::Node, ..Spec::DEFAULT };

static CLIENT: NodeCommand = Command {
    spec: Spec {
        name: "client",
        since: "2.4.0",
        summary: "Commands about connections.",
        complexity: "Depends on subcommand.",
        arity: -2,
        flags: Flags::SENTINEL,
        acl: AclCategory::NONE,
        ..SPEC
    },
    run: container,
};

/// Never runs: the gate refuses unknown subcommands and a missing one.
fn container(c: &mut Call<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    Err(Error::wrong_arity(c.command.spec.name))
}

static HELP: NodeCommand = Command {
    spec: Spec {
        name: "client|help",
        since: "5.0.0",
        summary: "Lists the subcommands.",
        arity: 2,
        flags: Flags::LOADING.with(Flags::STALE).with(Flags::SENTINEL),
        ..SPEC
    },
    run: client_help,
};

fn client_help(_c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    help::write_help(
        r,
        "CLIENT",
        &[
            "CACHING (YES|NO)",
            "    Whether this connection caches what its next command reads.",
            "CAPA <capability> [<capability> ...]",
            "    Says what the client can do. REDIRECT: a replica sends it to the primary by an error.",
            "GETREDIR",
            "    The client that gets this connection's invalidation messages; -1: there is no tracking.",
            "GETNAME",
            "    This connection's name.",
            "ID",
            "    This connection's number.",
            "INFO",
            "    This connection's line of CLIENT LIST.",
            "KILL <ip:port>",
            "    Closes the connection from <ip:port>.",
            "KILL <option> <value> [<option> <value> [...]]",
            "    Closes all connections that fit every option:",
            "    * ADDR (<ip:port>|<unixsocket>:0), LADDR (<ip:port>|<unixsocket>:0)",
            "      The peer's address; the address it connected to.",
            "    * ID <client-id> [<client-id> ...]",
            "    * TYPE (NORMAL|MASTER|REPLICA|PUBSUB)",
            "    * USER <username>",
            "    * MAXAGE <seconds>, IDLE <seconds>",
            "      Made, or last used, so long ago.",
            "    * FLAGS <letters>, NAME <name>, DB <number>, LIB-NAME <name>, LIB-VER <version>,",
            "      CAPA <letters>, IP <address>",
            "      As CLIENT LIST shows them. NOT- before an option, except for the times: all others.",
            "    * SKIPME (YES|NO)",
            "      Whether this connection stays open in any case (default: yes).",
            "LIST [<option> <value> [<option> <value> [...]]]",
            "    One line about each connection that fits every option of KILL (SKIPME: default no).",
            "NO-EVICT (ON|OFF)",
            "    Keeps this connection open when clients use too much memory.",
            "IMPORT-SOURCE (ON|OFF)",
            "    With import-mode: let this connection find keys that have expired.",
            "NO-TOUCH (ON|OFF)",
            "    Keeps this connection's commands from counting as use of keys.",
            "PAUSE <timeout> [WRITE|ALL]",
            "    Lets all commands, or those that write, wait for <timeout> milliseconds.",
            "REPLY (ON|OFF|SKIP)",
            "    Whether this connection gets replies.",
            "SETINFO (LIB-NAME|LIB-VER) <value>",
            "    Says which library the client uses.",
            "SETNAME <name>",
            "    Names this connection.",
            "TRACKING (ON|OFF) [REDIRECT <id>] [BCAST] [PREFIX <prefix> [...]]",
            "         [OPTIN] [OPTOUT] [NOLOOP]",
            "    Tells this connection when keys change that it has read, or that begin with a prefix.",
            "TRACKINGINFO",
            "    What this connection has chosen with TRACKING.",
            "UNBLOCK <client-id> [TIMEOUT|ERROR]",
            "    Ends another connection's wait in a blocking command.",
            "UNPAUSE",
            "    Ends CLIENT PAUSE.",
        ],
    );
    Ok(Action::Done)
}

static ID: NodeCommand = Command {
    spec: Spec { name: "client|id", since: "5.0.0", summary: "This connection's number.", arity: 2, flags: OWN, ..SPEC },
    run: id,
};

fn id(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    r.integer(c.client().id().0 as i64);
    Ok(Action::Done)
}
