//! MODULE: lists the built-in ones. No other can be loaded, as modules are built for redis-server's own data structures.

use super::help::{check_protected, container, write_help};
use crate::core::audit::scope::ROUTINE;
use crate::core::command::{Action, Call, NodeCommand};
use crate::observe::log;
use kvconfig::modules;
use kvshard::command::{Arg, ArgFlags, ArgKind, Command};
use kvshard::{Error, Flags, Group, Reply, Route, Spec};

pub(crate) static COMMANDS: &[&NodeCommand] =
    &[&MODULE, &MODULE_LIST, &MODULE_LOAD, &MODULE_LOADEX, &MODULE_UNLOAD, &MODULE_HELP];

const CHANGES: Flags = Flags::ADMIN.with(Flags::NOSCRIPT).with(Flags::NO_ASYNC_LOADING).with(Flags::PROTECTED);

/// What the subcommands have in common.
const SPEC: Spec = Spec { group: Group::Server, since: "4.0.0", complexity: "O(1)", route: Route::Node, ..Spec::DEFAULT };

pub(crate) static MODULE: NodeCommand = Command {
    spec: Spec {
        name: "module",
        summary: "A container for module commands.",
        complexity: "Depends on subcommand.",
        arity: -2,
        ..SPEC
    },
    run: container,
};

pub(crate) static MODULE_LIST: NodeCommand = Command {
    spec: Spec {
        name: "module|list",
        summary: "Lists the built-in modules.",
        arity: 2,
        flags: Flags::ADMIN.with(Flags::NOSCRIPT),
        tips: &["nondeterministic_output_order"],
        acl: ROUTINE,
        ..SPEC
    },
    run: |_, r| {
        write_list(r);
        Ok(Action::Done)
    },
};

pub(super) fn write_list(r: &mut Reply<'_>) {
    r.array(modules::BUILT_IN.len());
    for module in modules::BUILT_IN {
        r.map(4);
        r.text_entry("name", module.name);
        r.integer_entry("ver", module.version);
        r.text_entry("path", "");
        r.bulk(b"args");
        r.array(0);
    }
}

pub(crate) static MODULE_LOAD: NodeCommand = Command {
    spec: Spec {
        name: "module|load",
        summary: "Is refused: the node loads no modules.",
        arity: -3,
        flags: CHANGES,
        args: &[
            Arg::new("path", ArgKind::String),
            Arg::new("arg", ArgKind::String).flags(ArgFlags::OPTIONAL.with(ArgFlags::MULTIPLE)),
        ],
        ..SPEC
    },
    run: load,
};

pub(crate) static MODULE_LOADEX: NodeCommand = Command {
    spec: Spec {
        name: "module|loadex",
        since: "7.0.0",
        summary: "Is refused: the node loads no modules.",
        arity: -3,
        flags: CHANGES,
        args: &[
            Arg::new("path", ArgKind::String),
            Arg::new("configs", ArgKind::Block(&[Arg::new("name", ArgKind::String), Arg::new("value", ArgKind::String)]))
                .token("CONFIG")
                .flags(ArgFlags::OPTIONAL.with(ArgFlags::MULTIPLE).with(ArgFlags::MULTIPLE_TOKEN)),
            Arg::new("args", ArgKind::Block(&[Arg::new("arg", ArgKind::String)]))
                .token("ARGS")
                .flags(ArgFlags::OPTIONAL.with(ArgFlags::MULTIPLE))
                .old_form(),
            Arg::new("args", ArgKind::String).token("ARGS").flags(ArgFlags::OPTIONAL.with(ArgFlags::MULTIPLE)).new_form(),
        ],
        ..SPEC
    },
    run: load,
};

fn load(c: &mut Call<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    check_protected(c, "MODULE", "enable-module-command", c.core.view.config().enable_module_command)?;
    log::warning(&format!("Module {} is not loaded: kvcore loads no modules", String::from_utf8_lossy(c.args.at(2))));
    Err(Error::Text("ERR Error loading the extension. Please check the server logs."))
}

pub(crate) static MODULE_UNLOAD: NodeCommand = Command {
    spec: Spec {
        name: "module|unload",
        summary: "Is refused: the modules are built in.",
        arity: 3,
        flags: CHANGES,
        args: &[Arg::new("name", ArgKind::String)],
        ..SPEC
    },
    run: |c, _| {
        check_protected(c, "MODULE", "enable-module-command", c.core.view.config().enable_module_command)?;
        Err(Error::Text(match modules::by_name(c.args.at(2)) {
            Some(_) => "ERR Error unloading module: the module exports one or more module-side data types, can't unload",
            None => "ERR Error unloading module: no such module with that name",
        }))
    },
};

pub(crate) static MODULE_HELP: NodeCommand = Command {
    spec: Spec {
        name: "module|help",
        since: "5.0.0",
        summary: "Explains the subcommands.",
        arity: 2,
        flags: Flags::LOADING.with(Flags::STALE),
        ..SPEC
    },
    run: |_, r| {
        write_help(r, "MODULE", &["LIST", "    Lists the built-in modules. No other can be loaded."]);
        Ok(Action::Done)
    },
};
