//! XINFO: information about a stream, its groups and their consumers.

use super::produce::default_window;
use super::read::READ;
use super::{at_most, container, integer, no_group, write_entry, write_id};
use crate::Change;
use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Flags, Group as CommandGroup, KeySpec, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::help::{write_help, wrong_form};
use crate::reply::Reply;
use crate::value::Stream;
use crate::value::stream::{Consumer, ConsumerId, Group, Log, Pending, Producers, StreamId};

pub(crate) static XINFO: ShardCommand = Command {
    spec: Spec {
        name: "xinfo",
        group: CommandGroup::Stream,
        since: "5.0.0",
        summary: "Container of the commands that look into streams.",
        complexity: "Depends on the subcommand",
        arity: -2,
        flags: Flags::NONE,
        ..Spec::DEFAULT
    },
    run: container,
};

const SUBCOMMAND: Spec = Spec {
    group: CommandGroup::Stream,
    since: "5.0.0",
    flags: Flags::READONLY,
    acl: AclCategory::STREAM,
    keys: &[KeySpec::one(2, READ)],
    args: &[Arg::new("key", ArgKind::Key(0))],
    ..Spec::DEFAULT
};

pub(crate) static XINFO_STREAM: ShardCommand = Command {
    spec: Spec {
        name: "xinfo|stream",
        summary: "Shows what is known of a stream.",
        complexity: "O(1); with FULL O(N) for N entries, consumers and pending entries in the reply",
        arity: -3,
        args: &[
            Arg::new("key", ArgKind::Key(0)),
            Arg::new("full", ArgKind::Block(&[Arg::new("count", ArgKind::Integer).token("COUNT").flags(ArgFlags::OPTIONAL)]))
                .token("FULL")
                .flags(ArgFlags::OPTIONAL)
                .old_form(),
            Arg::new(
                "full-block",
                ArgKind::Block(&[
                    Arg::new("full", ArgKind::PureToken).token("FULL"),
                    Arg::new("count", ArgKind::Integer).token("COUNT").flags(ArgFlags::OPTIONAL),
                ]),
            )
            .flags(ArgFlags::OPTIONAL)
            .new_form(),
        ],
        history: &[
            ("6.0.0", "Option `FULL`."),
            ("7.0.0", "Shows how many entries were added and read, and which were deleted."),
            ("7.2.0", "Field `active-time`."),
            ("8.6.0", "Fields about producers."),
            ("8.8.0", "Field `nacked-count`."),
        ],
        ..SUBCOMMAND
    },
    run: of_stream,
};

/// Entries that XINFO STREAM FULL shows.
const SHOWN: usize = 10;

fn of_stream(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(2));
    let (now, none_yet) = (x.now, x.has(Change::StreamProducerFields).then(|| Producers::new(default_window(x.settings()))));
    let stream = x.stream(&key)?.ok_or(Error::NoSuchKey)?;
    let producers = stream.producers.as_deref().or(none_yet.as_ref());
    let is_full = a.len() > 3;
    let mut most = SHOWN;
    if is_full {
        if !(a.len() == 4 || a.len() == 6 && a.is(4, "count")) || !a.is(3, "full") {
            return Err(wrong_form(a));
        }
        if a.len() == 6 {
            most = usize::try_from(integer(a.at(5))?).unwrap_or(SHOWN);
        }
    }
    let log = &stream.log;
    r.map(if is_full { 9 } else { 10 } + if producers.is_some() { 6 } else { 0 });
    r.integer_entry("length", log.len() as i64);
    r.integer_entry("radix-tree-keys", log.block_count() as i64);
    r.integer_entry("radix-tree-nodes", log.node_count() as i64);
    id_entry(r, "last-generated-id", log.last_id);
    id_entry(r, "max-deleted-entry-id", log.max_deleted_id);
    r.integer_entry("entries-added", log.added as i64);
    id_entry(r, "recorded-first-entry-id", log.first());
    if let Some(producers) = producers {
        let (remembered, messages) = producers.count(now);
        r.integer_entry("idmp-duration", producers.window().seconds.into());
        r.integer_entry("idmp-maxsize", producers.window().messages.into());
        r.integer_entry("pids-tracked", remembered as i64);
        r.integer_entry("iids-tracked", messages as i64);
        r.integer_entry("iids-added", producers.added as i64);
        r.integer_entry("iids-duplicates", producers.repeated as i64);
    }
    if is_full {
        write_full(r, stream, at_most(most));
        return Ok(());
    }
    r.integer_entry("groups", stream.groups.len() as i64);
    for (name, id) in [("first-entry", log.first()), ("last-entry", log.newest())] {
        r.bulk(name.as_bytes());
        match log.get(id) {
            Some(entry) => write_entry(r, &entry),
            None => r.null(),
        }
    }
    Ok(())
}

fn id_entry(r: &mut Reply<'_>, name: &str, id: StreamId) {
    r.bulk(name.as_bytes());
    write_id(r, id);
}

/// Writes a map entry: a number, or null if unknown.
fn known_entry(r: &mut Reply<'_>, name: &str, value: Option<i64>) {
    r.bulk(name.as_bytes());
    match value {
        Some(value) => r.integer(value),
        None => r.null(),
    }
}

/// The entries of the stream and everything about its groups, at most `most` of each kind.
fn write_full(r: &mut Reply<'_>, stream: &Stream, most: usize) {
    r.bulk(b"entries");
    r.array(most.min(stream.log.len()));
    stream.log.range(StreamId::MIN, StreamId::MAX).take(most).for_each(|entry| write_entry(r, &entry));
    r.bulk(b"groups");
    r.array(stream.groups.len());
    for (name, group) in &stream.groups {
        let shows_released = r.version.has(Change::StreamNackedCount) || group.released_count() > 0;
        r.map(7 + usize::from(shows_released));
        r.bulk(b"name");
        r.bulk(name);
        write_progress(r, group, &stream.log);
        r.integer_entry("pel-count", group.pending().len() as i64);
        if shows_released {
            r.integer_entry("nacked-count", group.released_count() as i64);
        }
        r.bulk(b"pending");
        r.array(most.min(group.pending().len()));
        for pending in group.pending().iter().take(most) {
            r.array(4);
            write_id(r, pending.id);
            r.bulk(group.owner(pending));
            write_delivery(r, pending);
        }
        r.bulk(b"consumers");
        r.array(group.consumers().len());
        group.consumers().for_each(|(id, consumer)| write_consumer(r, group, id, consumer, most));
    }
}

/// How far a group has read: three entries of a map.
fn write_progress(r: &mut Reply<'_>, group: &Group, log: &Log) {
    id_entry(r, "last-delivered-id", group.last_id);
    known_entry(r, "entries-read", group.entries_read.map(|read| read as i64));
    known_entry(r, "lag", group.lag(log, r.version));
}

fn write_delivery(r: &mut Reply<'_>, pending: &Pending) {
    r.integer(pending.delivery_time());
    r.integer(pending.delivery_count());
}

fn write_consumer(r: &mut Reply<'_>, group: &Group, id: ConsumerId, consumer: &Consumer, most: usize) {
    r.map(5);
    r.bulk(b"name");
    r.bulk(&consumer.name);
    r.integer_entry("seen-time", consumer.seen_ms);
    r.integer_entry("active-time", consumer.active_ms.unwrap_or(-1));
    r.integer_entry("pel-count", consumer.pending() as i64);
    r.bulk(b"pending");
    r.array(most.min(consumer.pending()));
    for pending in group.pending_from(StreamId::MIN, Some(id)).take(most) {
        r.array(3);
        write_id(r, pending.id);
        write_delivery(r, pending);
    }
}

pub(crate) static XINFO_GROUPS: ShardCommand = Command {
    spec: Spec {
        name: "xinfo|groups",
        summary: "Shows the groups of a stream.",
        arity: 3,
        history: &[("7.0.0", "Shows how many entries were read and are still to be read.")],
        ..SUBCOMMAND
    },
    run: groups,
};

fn groups(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let stream = x.stream(&x.key(a.at(2)))?.ok_or(Error::NoSuchKey)?;
    r.array(stream.groups.len());
    for (name, group) in &stream.groups {
        r.map(6);
        r.bulk(b"name");
        r.bulk(name);
        r.integer_entry("consumers", group.consumers().len() as i64);
        r.integer_entry("pending", group.pending().len() as i64);
        write_progress(r, group, &stream.log);
    }
    Ok(())
}

pub(crate) static XINFO_CONSUMERS: ShardCommand = Command {
    spec: Spec {
        name: "xinfo|consumers",
        summary: "Shows the consumers of a group.",
        arity: 4,
        tips: &["nondeterministic_output"],
        args: &[Arg::new("key", ArgKind::Key(0)), Arg::new("groupname", ArgKind::String).renamed("group")],
        history: &[("7.2.0", "Field `inactive`.")],
        ..SUBCOMMAND
    },
    run: consumers,
};

fn consumers(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (key, now) = (x.key(a.at(2)), x.now);
    let stream = x.stream(&key)?.ok_or(Error::NoSuchKey)?;
    let group = stream.groups.get(a.at(3));
    let group = group.ok_or_else(|| no_group("NOGROUP No such consumer group '", a.at(3), "' for key name '", key.bytes, "'"))?;
    r.array(group.consumers().len());
    for (_, consumer) in group.consumers() {
        r.map(4);
        r.bulk(b"name");
        r.bulk(&consumer.name);
        r.integer_entry("pending", consumer.pending() as i64);
        r.integer_entry("idle", (now - consumer.seen_ms).max(0));
        r.integer_entry("inactive", consumer.active_ms.map_or(-1, |active| now - active));
    }
    Ok(())
}

pub(crate) static XINFO_HELP: ShardCommand = Command {
    spec: Spec {
        name: "xinfo|help",
        summary: "Shows the subcommands.",
        arity: 2,
        flags: Flags::LOADING.with(Flags::STALE),
        keys: &[],
        args: &[],
        ..SUBCOMMAND
    },
    run: help,
};

fn help(_: &mut Exec<'_>, _: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    const LINES: &[&str] = &[
        "CONSUMERS <key> <groupname>",
        "    Show consumers of <groupname>.",
        "GROUPS <key>",
        "    Show the stream consumer groups.",
        "STREAM <key> [FULL [COUNT <count>]",
        "    Show information about the stream.",
    ];
    write_help(r, "XINFO", LINES);
    Ok(())
}
