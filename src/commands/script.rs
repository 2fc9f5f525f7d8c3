//! EVAL and its variants, and SCRIPT.
//!
//! These handlers only identify the script; `dispatch::script` runs it.

use super::{function, help};
use crate::core::audit::scope::DESTRUCTIVE;
use crate::core::command::{Action, Call, NodeCommand, ScriptCommand};
use crate::core::scripts::{KEYS_AT, NO_SCRIPT, Program, Script, ScriptCall, Scripts};
use crate::core::shared::Node;
use kvscript::digest_of_hex;
use kvshard::command::{AclCategory, Arg, ArgFlags, ArgKind, Command, KeyAccess};
use kvshard::number::parse_i64;
use kvshard::random::Random;
use kvshard::{Args, Error, Flags, Group, KeySpec, Route, Spec};
use std::sync::Arc;

pub(crate) static SCRIPT_COMMANDS: &[&ScriptCommand] =
    &[&EVAL, &EVALSHA, &EVAL_RO, &EVALSHA_RO, &function::FCALL, &function::FCALL_RO];

pub(crate) static COMMANDS: &[&NodeCommand] =
    &[&SCRIPT, &SCRIPT_DEBUG, &SCRIPT_EXISTS, &SCRIPT_FLUSH, &SCRIPT_HELP, &SCRIPT_KILL, &SCRIPT_LOAD, &SCRIPT_SHOW];

const FLAGS: Flags =
    Flags::NOSCRIPT.with(Flags::STALE).with(Flags::SKIP_MONITOR).with(Flags::NO_MANDATORY_KEYS).with(Flags::MOVABLE_KEYS);

pub(super) const NUMKEYS: Arg = Arg::new("numkeys", ArgKind::Integer);
pub(super) const KEYS: Arg = Arg::new("key", ArgKind::Key(0)).flags(ArgFlags::OPTIONAL.with(ArgFlags::MULTIPLE));
pub(super) const REST: Arg = Arg::new("arg", ArgKind::String).flags(ArgFlags::OPTIONAL.with(ArgFlags::MULTIPLE));

/// How SCRIPT FLUSH and FUNCTION FLUSH free memory.
pub(super) const FLUSH_MODE: Arg = Arg::new(
    "async",
    ArgKind::OneOf(&[Arg::new("async", ArgKind::PureToken).token("ASYNC"), Arg::new("sync", ArgKind::PureToken).token("SYNC")]),
)
.renamed("flush-type")
.flags(ArgFlags::OPTIONAL);

const WRITTEN: KeySpec = KeySpec::count(2, KeyAccess::RW.with(KeyAccess::ACCESS).with(KeyAccess::UPDATE));
const READ: KeySpec = KeySpec::count(2, KeyAccess::RO.with(KeyAccess::ACCESS));

/// For `..RUNS` in an item that may write, and `..READS` in one that may not.
pub(super) const RUNS: Spec = Spec {
    group: Group::Scripting,
    complexity: "Depends on the script that is executed.",
    arity: -3,
    flags: FLAGS.with(Flags::MAY_REPLICATE),
    acl: AclCategory::SCRIPTING,
    keys: &[KeySpec { notes: Some("We cannot tell how the keys will be used so we assume the worst, RW and UPDATE"), ..WRITTEN }],
    route: Route::Keys,
    args: &[Arg::new("script", ArgKind::String), NUMKEYS, KEYS, REST],
    ..Spec::DEFAULT
};
pub(super) const READS: Spec = Spec {
    since: "7.0.0",
    flags: FLAGS.with(Flags::READONLY),
    keys: &[KeySpec { notes: Some("We cannot tell how the keys will be used so we assume the worst, RO and ACCESS"), ..READ }],
    ..RUNS
};
const BY_DIGEST: &[Arg] = &[Arg::new("sha1", ArgKind::String), NUMKEYS, KEYS, REST];

pub(crate) static EVAL: ScriptCommand = Command {
    spec: Spec { name: "eval", since: "2.6.0", summary: "Runs a Lua script.", ..RUNS },
    run: |n, r, s, a| by_text(n, r, s, a, false),
};

pub(crate) static EVALSHA: ScriptCommand = Command {
    spec: Spec {
        name: "evalsha",
        since: "2.6.0",
        summary: "Runs a Lua script that the node has, by its SHA-1.",
        args: BY_DIGEST,
        keys: &[WRITTEN],
        ..RUNS
    },
    run: |n, _, s, a| by_digest(n, s, a, false),
};

pub(crate) static EVAL_RO: ScriptCommand = Command {
    spec: Spec { name: "eval_ro", summary: "Runs a Lua script that may not write.", ..READS },
    run: |n, r, s, a| by_text(n, r, s, a, true),
};

pub(crate) static EVALSHA_RO: ScriptCommand = Command {
    spec: Spec {
        name: "evalsha_ro",
        summary: "Runs a Lua script that the node has, by its SHA-1, and that may not write.",
        args: BY_DIGEST,
        keys: &[READ],
        ..READS
    },
    run: |n, _, s, a| by_digest(n, s, a, true),
};

/// How many of the arguments are keys.
fn count_keys(args: Args<'_>) -> Result<usize, Error> {
    check_key_count(args, parse_i64(args.at(KEYS_AT - 1)).ok_or(Error::NotInteger)?)
}

pub(super) fn check_key_count(args: Args<'_>, keys: i64) -> Result<usize, Error> {
    if keys > (args.len() - KEYS_AT) as i64 {
        return Err(Error::Text("ERR Number of keys can't be greater than number of args"));
    }
    usize::try_from(keys).map_err(|_| Error::Text("ERR Number of keys can't be negative"))
}

/// Finds or adds the script with this text. `stays`: never evict it (SCRIPT LOAD).
fn script_of(node: &Node, random: &mut Random, scripts: &mut Scripts, text: &[u8], stays: bool) -> Result<Arc<Script>, Error> {
    scripts.of_text((&node.scripts, &node.registry), text, stays, random.next())
}

fn by_text(
    node: &Node,
    random: &mut Random,
    scripts: &mut Scripts,
    args: Args<'_>,
    is_read_only: bool,
) -> Result<ScriptCall, Error> {
    let keys = count_keys(args)?;
    Ok(ScriptCall { program: Program::Script(script_of(node, random, scripts, args.at(1), false)?), keys, is_read_only })
}

fn by_digest(node: &Node, scripts: &mut Scripts, args: Args<'_>, is_read_only: bool) -> Result<ScriptCall, Error> {
    let digest = digest_of_hex(args.at(1)).ok_or(NO_SCRIPT)?;
    let keys = count_keys(args)?;
    let script = scripts.find(&node.scripts, &digest).ok_or(NO_SCRIPT)?;
    Ok(ScriptCall { program: Program::Script(script), keys, is_read_only })
}

/// For `..SPEC` in an item; name, summary, arity and flags are always written out.
const SPEC: Spec =
    Spec { group: Group::Scripting, since: "2.6.0", acl: AclCategory::SCRIPTING, route: Route::Node, ..Spec::DEFAULT };

pub(crate) static SCRIPT: NodeCommand = Command {
    spec: Spec {
        name: "script",
        summary: "Commands for the scripts that the node has.",
        complexity: "Depends on subcommand.",
        arity: -2,
        acl: AclCategory::NONE,
        ..SPEC
    },
    run: help::container,
};

pub(crate) static SCRIPT_LOAD: NodeCommand = Command {
    spec: Spec {
        name: "script|load",
        summary: "Keeps a script, for EVALSHA.",
        complexity: "O(N) with N being the length in bytes of the script body.",
        arity: 3,
        flags: Flags::NOSCRIPT.with(Flags::STALE),
        args: &[Arg::new("script", ArgKind::String)],
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        ..SPEC
    },
    run: |c, r| {
        let script = script_of(c.core.view.node(), &mut c.core.store.random, c.scripts, c.args.at(2), true)?;
        r.bulk(script.name.as_bytes());
        Ok(Action::Done)
    },
};

fn named(c: &Call<'_>, digest: &[u8]) -> Option<Arc<Script>> {
    c.core.view.node().scripts.find(&digest_of_hex(digest)?)
}

pub(crate) static SCRIPT_EXISTS: NodeCommand = Command {
    spec: Spec {
        name: "script|exists",
        summary: "Says which scripts the node has.",
        complexity: "O(N) with N being the number of scripts to check (so checking a single script is an O(1) operation).",
        arity: -3,
        flags: Flags::NOSCRIPT,
        args: &[Arg::new("sha1", ArgKind::String).flags(ArgFlags::MULTIPLE)],
        tips: &["request_policy:all_shards", "response_policy:agg_logical_and"],
        ..SPEC
    },
    run: |c, r| {
        r.array(c.args.len() - 2);
        c.args.from(2).iter().for_each(|digest| r.integer(i64::from(named(c, digest).is_some())));
        Ok(Action::Done)
    },
};

pub(crate) static SCRIPT_SHOW: NodeCommand = Command {
    spec: Spec {
        name: "script|show",
        since: "8.0.0",
        summary: "The text of a script that the node has.",
        arity: 3,
        flags: Flags::NOSCRIPT,
        args: &[Arg::new("sha1", ArgKind::String)],
        ..SPEC
    },
    run: |c, r| {
        r.bulk(&named(c, c.args.at(2)).ok_or(NO_SCRIPT)?.text);
        Ok(Action::Done)
    },
};

pub(crate) static SCRIPT_FLUSH: NodeCommand = Command {
    spec: Spec {
        name: "script|flush",
        summary: "Forgets all scripts.",
        complexity: "O(N) with N being the number of scripts in cache",
        arity: -2,
        flags: Flags::NOSCRIPT,
        args: &[FLUSH_MODE.since("6.2.0")],
        history: &[("6.2.0", "Modes `ASYNC` and `SYNC`.")],
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        acl: SPEC.acl.with(DESTRUCTIVE),
        ..SPEC
    },
    run: |c, r| {
        let is_known = c.args.is(2, "sync") || c.args.is(2, "async");
        if c.args.len() > 3 || (c.args.len() == 3 && !is_known) {
            return Err(Error::Text("ERR SCRIPT FLUSH only support SYNC|ASYNC option"));
        }
        c.core.view.node().scripts.flush();
        r.ok();
        Ok(Action::Done)
    },
};

pub(crate) static SCRIPT_KILL: NodeCommand = Command {
    spec: Spec {
        name: "script|kill",
        summary: "Ends the script that is running, unless it has written.",
        arity: 2,
        flags: Flags::NOSCRIPT.with(Flags::ALLOW_BUSY),
        tips: &["request_policy:all_shards", "response_policy:one_succeeded"],
        acl: SPEC.acl.with(DESTRUCTIVE),
        ..SPEC
    },
    run: |c, r| {
        c.core.view.node().kill_script(false)?;
        r.ok();
        Ok(Action::Done)
    },
};

pub(crate) static SCRIPT_DEBUG: NodeCommand = Command {
    spec: Spec {
        name: "script|debug",
        since: "3.2.0",
        summary: "Refused: there is no debugger for scripts.",
        arity: 3,
        flags: Flags::NOSCRIPT,
        args: &[Arg::new(
            "mode",
            ArgKind::OneOf(&[
                Arg::new("yes", ArgKind::PureToken).token("YES"),
                Arg::new("sync", ArgKind::PureToken).token("SYNC"),
                Arg::new("no", ArgKind::PureToken).token("NO"),
            ]),
        )],
        ..SPEC
    },
    run: |c, r| {
        if !c.args.is(2, "no") {
            return Err(Error::Text("ERR SCRIPT DEBUG is not supported: there is no debugger for scripts"));
        }
        r.ok();
        Ok(Action::Done)
    },
};

pub(crate) static SCRIPT_HELP: NodeCommand = Command {
    spec: Spec {
        name: "script|help",
        since: "5.0.0",
        summary: "Lists the subcommands.",
        arity: 2,
        flags: Flags::LOADING.with(Flags::STALE),
        ..SPEC
    },
    run: |_c, r| {
        help::write_help(
            r,
            "SCRIPT",
            &[
                "DEBUG (YES|SYNC|NO)",
                "    Only NO: there is no debugger for scripts.",
                "EXISTS <sha1> [<sha1> ...]",
                "    Which of these scripts the node has.",
                "FLUSH [ASYNC|SYNC]",
                "    Forget all scripts.",
                "KILL",
                "    End the script that is running.",
                "LOAD <script>",
                "    Keep a script without running it.",
                "SHOW <sha1>",
                "    The text of a script.",
            ],
        );
        Ok(Action::Done)
    },
};
