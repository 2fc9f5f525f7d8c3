//! HIMPORT's subcommands that change the connection's [fieldsets](crate::core::fieldsets). SET runs on the key's shard: see
//! [`kvshard::family::import`].

use super::help::{container, write_help};
use crate::core::command::{Action, Call, NodeCommand};
use kvshard::command::{AclCategory, Arg, ArgFlags, ArgKind, Command, FieldsetUse};
use kvshard::{Error, Flags, Group, Reply, Route, Spec};

pub(crate) static COMMANDS: &[&NodeCommand] = &[&HIMPORT, &PREPARE, &DISCARD, &DISCARD_ALL, &HELP];

const COMMON: Spec = Spec { group: Group::Hash, since: "8.10.0", acl: AclCategory::HASH, route: Route::Node, ..Spec::DEFAULT };
/// A script has no connection of its own.
const CHANGING: Spec = Spec { flags: Flags::NOSCRIPT, tips: &["request_policy:all_shards"], ..COMMON };
const NAME: Arg = Arg::new("fieldset-name", ArgKind::String);

static HIMPORT: NodeCommand = Command {
    spec: Spec {
        name: "himport",
        summary: "Container of the commands that create many hashes with the same field names.",
        complexity: "Depends on the subcommand",
        arity: -2,
        ..COMMON
    },
    run: container,
};

static PREPARE: NodeCommand = Command {
    spec: Spec {
        name: "himport|prepare",
        summary: "Stores a list of field names for this connection.",
        complexity: "O(N*log(N)) by the number of fields",
        arity: -4,
        flags: CHANGING.flags.with(Flags::DENYOOM),
        args: &[NAME, Arg::new("field", ArgKind::String).flags(ArgFlags::MULTIPLE)],
        fieldset: Some(FieldsetUse::Prepares),
        ..CHANGING
    },
    run: prepare,
};

fn prepare(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    change(c)?;
    r.ok();
    Ok(Action::Done)
}

static DISCARD: NodeCommand = Command {
    spec: Spec {
        name: "himport|discard",
        summary: "Removes one of the connection's fieldsets.",
        complexity: "O(log(N)) by the number of fieldsets",
        arity: 3,
        args: &[NAME],
        fieldset: Some(FieldsetUse::Discards),
        ..CHANGING
    },
    run: discard,
};

static DISCARD_ALL: NodeCommand = Command {
    spec: Spec {
        name: "himport|discardall",
        summary: "Removes all of the connection's fieldsets.",
        complexity: "O(N) by the number of fieldsets",
        arity: 2,
        fieldset: Some(FieldsetUse::DiscardsAll),
        ..CHANGING
    },
    run: discard,
};

fn discard(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    r.integer(change(c)? as i64);
    Ok(Action::Done)
}

/// Returns how many fieldsets the command has removed.
fn change(c: &mut Call<'_>) -> Result<usize, Error> {
    let usage = c.command.spec.fieldset.expect("these commands say how they change the fieldsets");
    let args = c.args;
    c.client().change_fieldsets(usage, args)
}

static HELP: NodeCommand = Command {
    spec: Spec {
        name: "himport|help",
        summary: "Describes the subcommands.",
        arity: 2,
        flags: Flags::LOADING.with(Flags::STALE),
        ..COMMON
    },
    run: help,
};

fn help(_: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    let lines = [
        "PREPARE <fieldset-name> <field> [<field> ...]",
        "    Stores a list of field names for this connection.",
        "SET <key> <fieldset-name> <value> [<value> ...]",
        "    Replaces the hash at <key> by one value for each of these fields.",
        "DISCARD <fieldset-name>",
        "    Removes a fieldset.",
        "DISCARDALL",
        "    Removes all fieldsets of this connection.",
    ];
    write_help(r, "HIMPORT", &lines);
    Ok(Action::Done)
}
