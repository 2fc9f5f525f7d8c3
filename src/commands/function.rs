//! FCALL, and FUNCTION: libraries of functions, which are a part of the data set.

use super::help;
use super::script::{FLUSH_MODE, KEYS, NUMKEYS, READS, REST, RUNS, check_key_count};
use crate::core::audit::scope::DESTRUCTIVE;
use crate::core::command::{Action, Call, NodeCommand, ScriptCommand};
use crate::core::scripts::{KEYS_AT, NO_FUNCTION, Program, ScriptCall, Scripts};
use crate::core::shared::Node;
use crate::core::shared::busy_error;
use crate::exchange::functions::{Functions, Library};
use kvshard::codec::rdb::{PayloadError, libraries_payload, read_payload};
use kvshard::command::{AclCategory, Arg, ArgFlags, ArgKind, Command};
use kvshard::glob;
use kvshard::number::parse_i64;
use kvshard::{Args, Error, Flags, Group, Reply, Route, Spec};
use std::sync::Arc;

pub(crate) static COMMANDS: &[&NodeCommand] = &[
    &FUNCTION,
    &FUNCTION_DELETE,
    &FUNCTION_DUMP,
    &FUNCTION_FLUSH,
    &FUNCTION_HELP,
    &FUNCTION_KILL,
    &FUNCTION_LIST,
    &FUNCTION_LOAD,
    &FUNCTION_RESTORE,
    &FUNCTION_STATS,
];

/// How long a client's library may take to register its functions, milliseconds.
const LOAD_MS_MAX: u128 = 500;

const CALLED: &[Arg] = &[Arg::new("function", ArgKind::String), NUMKEYS, KEYS, REST];
const COMPLEXITY: &str = "Depends on the function that is executed.";

pub(crate) static FCALL: ScriptCommand = Command {
    spec: Spec { name: "fcall", since: "7.0.0", summary: "Calls a function.", complexity: COMPLEXITY, args: CALLED, ..RUNS },
    run: |n, _, s, a| wanted(n, s, a, false),
};

pub(crate) static FCALL_RO: ScriptCommand = Command {
    spec: Spec {
        name: "fcall_ro",
        summary: "Calls a function that may not write.",
        complexity: COMPLEXITY,
        args: CALLED,
        ..READS
    },
    run: |n, _, s, a| wanted(n, s, a, true),
};

fn wanted(node: &Node, scripts: &mut Scripts, args: Args<'_>, is_read_only: bool) -> Result<ScriptCall, Error> {
    let (library, at) = scripts.function(&node.functions, args.at(1)).ok_or(NO_FUNCTION)?;
    let keys = parse_i64(args.at(KEYS_AT - 1)).ok_or(Error::Text("ERR Bad number of keys provided"))?;
    Ok(ScriptCall { program: Program::Function { library, at }, keys: check_key_count(args, keys)?, is_read_only })
}

/// For `..SPEC` in an item; name, summary, arity and flags are always written out.
const SPEC: Spec =
    Spec { group: Group::Scripting, since: "7.0.0", acl: AclCategory::SCRIPTING, route: Route::Node, ..Spec::DEFAULT };
const CHANGES: Flags = Flags::WRITE.with(Flags::NOSCRIPT);
const EVERYWHERE: &[&str] = &["request_policy:all_shards", "response_policy:all_succeeded"];

pub(crate) static FUNCTION: NodeCommand = Command {
    spec: Spec {
        name: "function",
        summary: "Commands for libraries of functions.",
        complexity: "Depends on subcommand.",
        arity: -2,
        acl: AclCategory::NONE,
        ..SPEC
    },
    run: help::container,
};

/// Changes the libraries atomically on all cores.
fn change(c: &mut Call<'_>, change: impl FnOnce(&mut Functions) -> Result<(), Error>) -> Result<(), Error> {
    let mut functions = Functions::clone(&c.core.view.node().functions.get());
    change(&mut functions)?;
    replace(c, functions);
    Ok(())
}

fn replace(c: &mut Call<'_>, functions: Functions) {
    c.core.view.node().functions.set(functions);
    c.record(c.args);
    #[cfg(test)]
    if !c.client().session.is_loader {
        crate::core::trace::tell(crate::core::trace::Event::Libraries { session: c.client().session, args: c.args });
    }
}

fn load_library(c: &mut Call<'_>, code: &[u8]) -> Result<Arc<Library>, Error> {
    let most_ms = if c.client().session.is_loader { u128::MAX } else { LOAD_MS_MAX };
    if !c.client().session.is_loader && kvheap::budget::is_tight(kvheap::Account::Scripts) {
        crate::core::scripts::check_room(
            c.core.view.node().functions.get().libraries().map(|library| library.source().len()).sum(),
        )?;
    }
    let seed = c.core.store.random.next();
    c.scripts.load_library(&c.core.view.node().functions, code, seed, most_ms).map(Arc::new)
}

pub(crate) static FUNCTION_LOAD: NodeCommand = Command {
    spec: Spec {
        name: "function|load",
        summary: "Adds a library.",
        complexity: "O(1) (considering compilation time is redundant)",
        arity: -3,
        flags: CHANGES.with(Flags::DENYOOM),
        args: &[
            Arg::new("replace", ArgKind::PureToken).token("REPLACE").flags(ArgFlags::OPTIONAL),
            Arg::new("function-code", ArgKind::String),
        ],
        tips: EVERYWHERE,
        ..SPEC
    },
    run: load,
};

fn load(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    let (options, code) = (c.args.slice(2, c.args.len() - 1), c.args.at(c.args.len() - 1));
    if let Some(unknown) = options.iter().find(|option| !option.eq_ignore_ascii_case(b"replace")) {
        return Err(Error::repeating("ERR Unknown option given: ", unknown, ""));
    }
    // Compile first, so that the whole node does not wait for the compilation.
    let library = load_library(c, code)?;
    if !c.in_exec {
        return Ok(Action::HoldAll);
    }
    let name = library.name.clone();
    change(c, |functions| functions.add(library, !options.is_empty()))?;
    r.bulk(name.as_bytes());
    Ok(Action::Done)
}

pub(crate) static FUNCTION_DELETE: NodeCommand = Command {
    spec: Spec {
        name: "function|delete",
        summary: "Removes a library.",
        arity: 3,
        flags: CHANGES,
        args: &[Arg::new("library-name", ArgKind::String)],
        tips: EVERYWHERE,
        ..SPEC
    },
    run: |c, r| {
        if !c.in_exec {
            return Ok(Action::HoldAll);
        }
        let name = String::from_utf8_lossy(c.args.at(2)).into_owned();
        let found = |functions: &mut Functions| functions.remove(&name).then_some(()).ok_or(Error::Text("ERR Library not found"));
        change(c, found)?;
        r.ok();
        Ok(Action::Done)
    },
};

pub(crate) static FUNCTION_FLUSH: NodeCommand = Command {
    spec: Spec {
        name: "function|flush",
        summary: "Removes all libraries.",
        complexity: "O(N) where N is the number of functions deleted",
        arity: -2,
        flags: CHANGES,
        args: &[FLUSH_MODE],
        tips: EVERYWHERE,
        ..SPEC
    },
    run: |c, r| {
        if c.args.len() > 3 {
            return Err(help::wrong_form(c.args));
        }
        if c.args.len() == 3 && !c.args.is(2, "sync") && !c.args.is(2, "async") {
            return Err(Error::Text("ERR FUNCTION FLUSH only supports SYNC|ASYNC option"));
        }
        if !c.in_exec {
            return Ok(Action::HoldAll);
        }
        replace(c, Functions::default());
        r.ok();
        Ok(Action::Done)
    },
};

pub(crate) static FUNCTION_DUMP: NodeCommand = Command {
    spec: Spec {
        name: "function|dump",
        summary: "All libraries, for FUNCTION RESTORE.",
        complexity: "O(N) where N is the number of functions",
        arity: 2,
        flags: Flags::NOSCRIPT,
        ..SPEC
    },
    run: |c, r| {
        let functions = c.core.view.node().functions.get();
        r.bulk(&libraries_payload(functions.libraries().map(|library| &*library.code)));
        Ok(Action::Done)
    },
};

pub(crate) static FUNCTION_RESTORE: NodeCommand = Command {
    spec: Spec {
        name: "function|restore",
        summary: "Adds the libraries of FUNCTION DUMP.",
        complexity: "O(N) where N is the number of functions on the payload",
        arity: -3,
        flags: CHANGES.with(Flags::DENYOOM),
        args: &[
            Arg::new("serialized-value", ArgKind::String),
            Arg::new(
                "policy",
                ArgKind::OneOf(&[
                    Arg::new("flush", ArgKind::PureToken).token("FLUSH"),
                    Arg::new("append", ArgKind::PureToken).token("APPEND"),
                    Arg::new("replace", ArgKind::PureToken).token("REPLACE"),
                ]),
            )
            .flags(ArgFlags::OPTIONAL),
        ],
        tips: EVERYWHERE,
        ..SPEC
    },
    run: restore,
};

fn restore(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    if c.args.len() > 4 {
        return Err(help::wrong_form(c.args));
    }
    let (flushes, replaces) = (c.args.is(3, "flush"), c.args.is(3, "replace"));
    if c.args.len() == 4 && !flushes && !replaces && !c.args.is(3, "append") {
        return Err(Error::Text("ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE."));
    }
    let codes = read_payload(c.args.at(2)).map_err(|error| {
        Error::Text(match error {
            PayloadError::Footer => "ERR DUMP payload version or checksum are wrong",
            PayloadError::NoFunction => "ERR given type is not a function",
            PayloadError::Damaged => "ERR Failed loading library code",
        })
    })?;
    let libraries = codes.iter().map(|code| load_library(c, code)).collect::<Result<Vec<_>, _>>()?;
    if !c.in_exec {
        return Ok(Action::HoldAll);
    }
    change(c, |functions| {
        if flushes {
            *functions = Functions::default();
        }
        if let Some(taken) = libraries.iter().find(|library| !replaces && functions.has_library(&library.name)) {
            return Err(Error::Owned(format!("ERR Library {} already exists", taken.name)));
        }
        libraries.into_iter().try_for_each(|library| functions.add(library, replaces))
    })?;
    r.ok();
    Ok(Action::Done)
}

pub(crate) static FUNCTION_LIST: NodeCommand = Command {
    spec: Spec {
        name: "function|list",
        summary: "The libraries and their functions.",
        complexity: "O(N) where N is the number of functions",
        arity: -2,
        flags: Flags::NOSCRIPT,
        args: &[
            Arg::new("library-name-pattern", ArgKind::String).token("LIBRARYNAME").flags(ArgFlags::OPTIONAL),
            Arg::new("withcode", ArgKind::PureToken).token("WITHCODE").flags(ArgFlags::OPTIONAL),
        ],
        tips: &["nondeterministic_output_order"],
        ..SPEC
    },
    run: list,
};

fn list(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    let (mut with_code, mut pattern, mut at) = (false, None, 2);
    while at < c.args.len() {
        if !with_code && c.args.is(at, "withcode") {
            with_code = true;
        } else if pattern.is_none() && c.args.is(at, "libraryname") {
            at += 1;
            pattern = Some(c.args.get(at).ok_or(Error::Text("ERR library name argument was not given"))?);
        } else {
            return Err(Error::repeating("ERR Unknown argument ", c.args.at(at), ""));
        }
        at += 1;
    }
    let functions = c.core.view.node().functions.get();
    let shown = |library: &&Arc<Library>| pattern.is_none_or(|pattern| glob::matches(pattern, library.name.as_bytes(), true));
    let libraries: Vec<&Arc<Library>> = functions.libraries().filter(shown).collect();
    r.array(libraries.len());
    for library in libraries {
        r.map(if with_code { 4 } else { 3 });
        r.text_entry("library_name", &library.name);
        r.text_entry("engine", "LUA");
        r.bulk(b"functions");
        r.array(library.functions.len());
        for function in &library.functions {
            r.map(3);
            r.text_entry("name", &function.name);
            r.bulk(b"description");
            match &function.description {
                Some(description) => r.bulk(description.as_bytes()),
                None => r.null(),
            }
            r.bulk(b"flags");
            r.set(function.flags.names().count());
            function.flags.names().for_each(|name| r.simple(name));
        }
        if with_code {
            r.bulk(b"library_code");
            r.bulk(&library.code);
        }
    }
    Ok(Action::Done)
}

pub(crate) static FUNCTION_STATS: NodeCommand = Command {
    spec: Spec {
        name: "function|stats",
        summary: "The function that is running, and how many there are.",
        arity: 2,
        flags: Flags::NOSCRIPT.with(Flags::ALLOW_BUSY),
        tips: &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
        ..SPEC
    },
    run: |c, r| {
        let running = c.core.view.node().per_core.iter().find_map(|core| core.script());
        if running.as_ref().is_some_and(|facts| !facts.is_function) {
            return Err(busy_error(false));
        }
        r.map(2);
        r.bulk(b"running_script");
        match running {
            None => r.null(),
            Some(facts) => {
                r.map(3);
                r.text_entry("name", &facts.name);
                r.bulk(b"command");
                r.array(facts.command.args().len());
                facts.command.args().iter().for_each(|word| r.bulk(word));
                r.integer_entry("duration_ms", c.core.view.steady() - facts.began_ms);
            }
        }
        let functions = c.core.view.node().functions.get();
        r.bulk(b"engines");
        r.map(1);
        r.bulk(b"LUA");
        r.map(2);
        r.integer_entry("libraries_count", functions.libraries().len() as i64);
        r.integer_entry("functions_count", functions.count() as i64);
        Ok(Action::Done)
    },
};

pub(crate) static FUNCTION_KILL: NodeCommand = Command {
    spec: Spec {
        name: "function|kill",
        summary: "Ends the function that is running, unless it has written.",
        arity: 2,
        flags: Flags::NOSCRIPT.with(Flags::ALLOW_BUSY),
        tips: &["request_policy:all_shards", "response_policy:one_succeeded"],
        acl: SPEC.acl.with(DESTRUCTIVE),
        ..SPEC
    },
    run: |c, r| {
        c.core.view.node().kill_script(true)?;
        r.ok();
        Ok(Action::Done)
    },
};

pub(crate) static FUNCTION_HELP: NodeCommand = Command {
    spec: Spec {
        name: "function|help",
        summary: "Lists the subcommands.",
        arity: 2,
        flags: Flags::LOADING.with(Flags::STALE),
        ..SPEC
    },
    run: |_c, r| {
        help::write_help(
            r,
            "FUNCTION",
            &[
                "LOAD [REPLACE] <FUNCTION CODE>",
                "    Add a library with the name and the functions that its code gives.",
                "DELETE <LIBRARY NAME>",
                "    Remove a library.",
                "LIST [LIBRARYNAME PATTERN] [WITHCODE]",
                "    The libraries, those matching PATTERN if given: names, functions, and their code if wanted.",
                "STATS",
                "    The function that is running, with its command and since when; how many libraries and functions there are.",
                "KILL",
                "    End the function that is running.",
                "FLUSH [ASYNC|SYNC]",
                "    Remove all libraries.",
                "DUMP",
                "    All libraries as one value.",
                "RESTORE <PAYLOAD> [FLUSH|APPEND|REPLACE]",
                "    Add the libraries of such a value: in the place of all that there are (FLUSH), beside them (APPEND, the default), or in the place of those",
                "    with the same names (REPLACE).",
            ],
        );
        Ok(Action::Done)
    },
};
