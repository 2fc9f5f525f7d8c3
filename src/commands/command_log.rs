//! COMMANDLOG, Valkey's name for the logs of slow commands ([`slowlog`]) and of those with large requests and replies.

use super::help::{container, write_help};
use super::slowlog;
use crate::core::audit::scope::ROUTINE;
use crate::core::command::{Action, Call, NodeCommand};
use crate::observe::slowlog::Reason;
use kvshard::command::{Arg, ArgKind, Command};
use kvshard::{Args, Error, Flags, Group, Reply, Route, Spec};

pub(crate) static COMMANDS: &[&NodeCommand] = &[&COMMANDLOG, &GET, &LEN, &RESET, &HELP];

const TYPE: Arg = Arg::new(
    "type",
    ArgKind::OneOf(&[
        Arg::new("slow", ArgKind::PureToken).token("SLOW"),
        Arg::new("large-request", ArgKind::PureToken).token("LARGE-REQUEST"),
        Arg::new("large-reply", ArgKind::PureToken).token("LARGE-REPLY"),
    ]),
);

/// For `..SPEC` in an item; name, summary and arity are always written out.
const SPEC: Spec = Spec { group: Group::Server, since: "8.1.0", flags: slowlog::FLAGS, route: Route::Node, ..Spec::DEFAULT };

static COMMANDLOG: NodeCommand = Command {
    spec: Spec {
        name: "commandlog",
        summary: "A container for the logs of commands.",
        complexity: "Depends on subcommand.",
        arity: -2,
        flags: Flags::NONE,
        ..SPEC
    },
    run: container,
};

fn reason(args: Args<'_>, at: usize) -> Result<Reason, Error> {
    let types = [("slow", Reason::Slow), ("large-request", Reason::LargeRequest), ("large-reply", Reason::LargeReply)];
    let found = types.into_iter().find(|(name, _)| args.is(at, name)).map(|(_, reason)| reason);
    found.ok_or(Error::Text("ERR type should be one of the following: slow, large-request, large-reply"))
}

static GET: NodeCommand = Command {
    spec: Spec {
        name: "commandlog|get",
        summary: "Answers the newest entries of a log.",
        complexity: "O(N) in the number of entries answered",
        arity: 4,
        tips: &["request_policy:all_nodes", "nondeterministic_output"],
        args: &[Arg::new("count", ArgKind::Integer), TYPE],
        acl: ROUTINE,
        ..SPEC
    },
    run: |c, _| {
        let count = slowlog::count(c.args.at(2))?;
        Ok(slowlog::newest_of(c.core, reason(c.args, 3)?, count, kvshard::Version::BASE))
    },
};

static LEN: NodeCommand = Command {
    spec: Spec {
        name: "commandlog|len",
        summary: "Counts the entries of a log.",
        arity: 3,
        tips: &["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"],
        args: &[TYPE],
        acl: ROUTINE,
        ..SPEC
    },
    run: |c, _| Ok(slowlog::len_of(reason(c.args, 2)?)),
};

static RESET: NodeCommand = Command {
    spec: Spec {
        name: "commandlog|reset",
        summary: "Empties a log.",
        complexity: "O(N) in the number of entries",
        arity: 3,
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        args: &[TYPE],
        ..SPEC
    },
    run: |c, _| Ok(slowlog::empty(reason(c.args, 2)?)),
};

static HELP: NodeCommand = Command {
    spec: Spec {
        name: "commandlog|help",
        summary: "Describes the subcommands.",
        arity: 2,
        flags: Flags::LOADING.with(Flags::STALE),
        ..SPEC
    },
    run: help,
};

fn help(_c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    const LINES: &[&str] = &[
        "GET <count> <type>",
        "    Answer the newest <count> entries (-1 for all of them) of a log: SLOW, LARGE-REQUEST or",
        "    LARGE-REPLY. An entry is its id, the time, the microseconds or bytes that it took, the",
        "    arguments, the client's address and name.",
        "LEN <type>",
        "    Count the entries.",
        "RESET <type>",
        "    Empty the log.",
    ];
    write_help(r, "COMMANDLOG", LINES);
    Ok(Action::Done)
}
