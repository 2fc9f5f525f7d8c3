//! SLOWLOG: the slow commands of all cores as one log.
//!
//! Each core keeps the slow commands of its own connections; ids are drawn from one counter of the node, so the merged log is
//! the entries of all cores by descending id.

use super::help::{container, write_help, wrong_form};
use crate::core::Core;
use crate::core::audit::scope::ROUTINE;
use crate::core::command::{Action, Call, Gather, NodeCommand};
use crate::observe::slowlog::{Reason, SlowEntry};
use kvshard::command::{Arg, ArgFlags, ArgKind, Command};
use kvshard::{Change, Error, Flags, Group, Reply, Route, Spec, Version};

pub(crate) static COMMANDS: &[&NodeCommand] = &[&SLOWLOG, &SLOWLOG_GET, &SLOWLOG_LEN, &SLOWLOG_RESET, &SLOWLOG_HELP];

pub(super) const FLAGS: Flags = Flags::ADMIN.with(Flags::LOADING).with(Flags::STALE);
/// Number of entries that SLOWLOG GET returns if the client gives no count.
const GET_DEFAULT: i64 = 10;

pub(crate) static SLOWLOG: NodeCommand = Command {
    spec: Spec {
        name: "slowlog",
        group: Group::Server,
        since: "2.2.12",
        summary: "A container for slow log commands.",
        complexity: "Depends on subcommand.",
        arity: -2,
        flags: Flags::NONE,
        route: Route::Node,
        ..Spec::DEFAULT
    },
    run: container,
};

pub(crate) static SLOWLOG_GET: NodeCommand = Command {
    spec: Spec {
        name: "slowlog|get",
        group: Group::Server,
        since: "2.2.12",
        summary: "Answers the newest entries of the slow log.",
        complexity: "O(N) in the number of entries answered",
        arity: -2,
        flags: FLAGS,
        tips: &["request_policy:all_nodes", "nondeterministic_output"],
        args: &[Arg::new("count", ArgKind::Integer).flags(ArgFlags::OPTIONAL)],
        history: &[("4.0.0", "An entry tells the client's address and name.")],
        route: Route::Node,
        acl: ROUTINE,
        ..Spec::DEFAULT
    },
    run: get,
};

fn get(c: &mut Call<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    if c.args.len() > 3 {
        return Err(wrong_form(c.args));
    }
    let count = match c.args.get(2) {
        None => GET_DEFAULT,
        Some(word) => self::count(word)?,
    };
    Ok(newest_of(c.core, Reason::Slow, count, c.core.view.config().redis_version))
}

/// How many entries are wanted; -1: all.
pub(super) fn count(word: &[u8]) -> Result<i64, Error> {
    let count = kvshard::number::parse_i64(word).filter(|&count| count >= -1);
    count.ok_or(Error::Text("ERR count should be greater than or equal to -1"))
}

/// How many entries a log may have, over all cores.
fn max_len(core: &Core, reason: Reason) -> usize {
    let config = core.view.config();
    (match reason {
        Reason::Slow => config.slowlog_max_len,
        Reason::LargeRequest => config.commandlog_large_request_max_len,
        Reason::LargeReply => config.commandlog_large_reply_max_len,
    }) as usize
}

/// Answers the newest entries of a log, with the fields that `version` has.
pub(super) fn newest_of(core: &Core, reason: Reason, count: i64, version: Version) -> Action {
    let wanted = usize::try_from(count).unwrap_or(usize::MAX).min(max_len(core, reason));
    let job = move |core: &mut Core| core.profiler.logs[reason as usize].entries().take(wanted).cloned().collect::<Vec<_>>();
    Action::Gather(Gather::all(job, move |_, _, parts, r| {
        let entries = newest(parts, wanted);
        r.array(entries.len());
        entries.iter().for_each(|entry| write_entry(r, entry, version));
        Ok(())
    }))
}

/// The newest `wanted` entries of all cores, newest first.
fn newest(parts: Vec<Vec<SlowEntry>>, wanted: usize) -> Vec<SlowEntry> {
    let mut entries: Vec<SlowEntry> = parts.into_iter().flatten().collect();
    entries.sort_unstable_by_key(|entry| std::cmp::Reverse(entry.id));
    entries.truncate(wanted);
    entries
}

fn write_entry(r: &mut Reply<'_>, entry: &SlowEntry, version: Version) {
    // CPU time is not measured, for which Redis answers 0 too.
    let later = [(Change::SlowLogArgumentCount, entry.arg_count as i64), (Change::SlowLogCpuTime, 0)];
    let later = later.iter().filter(|(change, _)| version.has(*change));
    r.array(6 + later.clone().count());
    r.integer(entry.id as i64);
    r.integer(entry.at);
    r.integer(entry.amount as i64);
    r.array(entry.args.len());
    entry.args.iter().for_each(|arg| r.bulk(arg));
    r.bulk(entry.address.as_bytes());
    r.bulk(&entry.client_name);
    later.for_each(|(_, field)| r.integer(*field));
}

pub(crate) static SLOWLOG_LEN: NodeCommand = Command {
    spec: Spec {
        name: "slowlog|len",
        group: Group::Server,
        since: "2.2.12",
        summary: "Counts the entries of the slow log.",
        arity: 2,
        flags: FLAGS,
        tips: &["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"],
        route: Route::Node,
        acl: ROUTINE,
        ..Spec::DEFAULT
    },
    run: |_, _| Ok(len_of(Reason::Slow)),
};

/// Answers how many entries a log has.
pub(super) fn len_of(reason: Reason) -> Action {
    Action::Gather(Gather::all(
        move |core| core.profiler.logs[reason as usize].len(),
        move |core, _, parts, r| {
            // Each core keeps as many entries as the log may have. The merged log has no more than that.
            r.integer(parts.into_iter().sum::<usize>().min(max_len(core, reason)) as i64);
            Ok(())
        },
    ))
}

pub(crate) static SLOWLOG_RESET: NodeCommand = Command {
    spec: Spec {
        name: "slowlog|reset",
        group: Group::Server,
        since: "2.2.12",
        summary: "Empties the slow log.",
        complexity: "O(N) in the number of entries",
        arity: 2,
        flags: FLAGS,
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        route: Route::Node,
        ..Spec::DEFAULT
    },
    run: |_, _| Ok(empty(Reason::Slow)),
};

pub(super) fn empty(reason: Reason) -> Action {
    Action::Gather(Gather::all_ok(move |core| core.profiler.logs[reason as usize].clear()))
}

pub(crate) static SLOWLOG_HELP: NodeCommand = Command {
    spec: Spec {
        name: "slowlog|help",
        group: Group::Server,
        since: "6.2.0",
        summary: "Describes the subcommands.",
        arity: 2,
        flags: Flags::LOADING.with(Flags::STALE),
        route: Route::Node,
        ..Spec::DEFAULT
    },
    run: help,
};

fn help(_c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    const LINES: &[&str] = &[
        "GET [<count>]",
        "    Answer the newest <count> entries (default: 10, -1 for all of them). An entry is",
        "    its id, the time, the microseconds it took, the arguments, the client's address and name.",
        "LEN",
        "    Count the entries.",
        "RESET",
        "    Empty the slow log.",
    ];
    write_help(r, "SLOWLOG", LINES);
    Ok(Action::Done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cores_logs_become_one() {
        let parts = [vec![7, 3], vec![], vec![8, 5, 1]];
        let entries = |ids: Vec<u64>| ids.into_iter().map(|id| SlowEntry::of(Reason::Slow, id)).collect();
        let parts = parts.map(entries).into();
        let ids: Vec<u64> = newest(parts, 4).iter().map(|entry| entry.id).collect();
        assert_eq!(ids, [8, 7, 5, 3]);
    }
}
