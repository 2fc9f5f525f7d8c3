//! XGROUP: making, changing and removing consumer groups.

use super::{container, integer, no_group, parse_id, parse_id_or_end};
use crate::Change;
use crate::command::{
    AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Flags, Group as CommandGroup, KeyAccess, KeySpec, Spec,
};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::help::{write_help, wrong_form};
use crate::keyspace::waiters::Awaited;
use crate::keyspace::{Expiry, Key, NewValue};
use crate::reply::Reply;
use crate::settings::NotifyFlags;
use crate::value::stream::{Group, StreamId};
use crate::value::{Object, Stream};

pub(crate) static XGROUP: ShardCommand = Command {
    spec: Spec {
        name: "xgroup",
        group: CommandGroup::Stream,
        since: "5.0.0",
        summary: "Container of the commands on consumer groups.",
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
    arity: 5,
    flags: Flags::WRITE,
    acl: AclCategory::STREAM,
    args: &[
        Arg::new("key", ArgKind::Key(0)),
        Arg::new("groupname", ArgKind::String).renamed("group"),
        Arg::new("consumername", ArgKind::String).renamed("consumer"),
    ],
    ..Spec::DEFAULT
};

const ID: ArgKind =
    ArgKind::OneOf(&[Arg::new("id", ArgKind::String), Arg::new("new_id", ArgKind::PureToken).renamed("new-id").token("$")]);

pub(crate) static XGROUP_CREATE: ShardCommand = Command {
    spec: Spec {
        name: "xgroup|create",
        summary: "Makes a consumer group.",
        arity: -5,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        keys: &[KeySpec::one(2, KeyAccess::RW.with(KeyAccess::INSERT))],
        args: &[
            Arg::new("key", ArgKind::Key(0)),
            Arg::new("groupname", ArgKind::String).renamed("group"),
            Arg::new("id", ID).renamed("id-selector"),
            Arg::new("mkstream", ArgKind::PureToken).token("MKSTREAM").flags(ArgFlags::OPTIONAL),
            Arg::new("entries_read", ArgKind::Integer)
                .renamed("entries-read")
                .qualified("entriesread")
                .token("ENTRIESREAD")
                .flags(ArgFlags::OPTIONAL),
        ],
        history: &[("7.0.0", "Option `ENTRIESREAD`.")],
        ..SUBCOMMAND
    },
    run: create,
};

fn create(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (makes_stream, entries_read) = options(a, true)?;
    let key = x.key(a.at(2));
    let (last_id, added) = x.stream_mut(&key)?.map(|stream| (stream.log.last_id, stream.log.added)).unzip();
    let entries_read = entries_read.map(|read| if x.has(Change::StreamLag) { read.min(added.unwrap_or(0)) } else { read });
    if last_id.is_none() && !makes_stream {
        return Err(NO_KEY);
    }
    check_repeats(a, 8)?;
    let id = if a.at(4) == b"$" { last_id.unwrap_or_default() } else { parse_id(a.at(4), 0)? };
    let group = Group::new(id, entries_read);
    match x.stream_mut(&key)? {
        Some(stream) if stream.groups.contains_key(a.at(3)) => {
            return Err(Error::Text("BUSYGROUP Consumer Group name already exists"));
        }
        Some(stream) => {
            stream.groups.insert(a.at(3).into(), group);
            x.changed_quietly(&key, 1);
        }
        None => {
            let mut stream = Box::<Stream>::default();
            stream.groups.insert(a.at(3).into(), group);
            x.store(&key, NewValue::Object(Object::Stream(stream)), Expiry::Clear);
            x.changed(&key);
        }
    }
    x.event(NotifyFlags::STREAM, "xgroup-create", &key);
    r.ok();
    Ok(())
}

const NO_KEY: Error = Error::Text(
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option to create an \
     empty stream automatically.",
);

/// MKSTREAM and ENTRIESREAD, from argument 5 on.
fn options(a: Args<'_>, may_make: bool) -> Result<(bool, Option<u64>), Error> {
    let (mut at, mut makes_stream, mut entries_read) = (5, false, None);
    while at < a.len() {
        if may_make && a.is(at, "mkstream") {
            makes_stream = true;
            at += 1;
        } else if a.is(at, "entriesread") && at + 1 < a.len() {
            entries_read = match integer(a.at(at + 1))? {
                -1 => None,
                ..-1 => return Err(Error::Text("ERR value for ENTRIESREAD must be positive or -1")),
                read => Some(read as u64),
            };
            at += 2;
        } else {
            return Err(wrong_form(a));
        }
    }
    Ok((makes_stream, entries_read))
}

/// More than `most` arguments mean that an option was repeated. redis-server checks this after the key and the group.
fn check_repeats(a: Args<'_>, most: usize) -> CommandResult {
    if a.len() > most { Err(wrong_form(a)) } else { Ok(()) }
}

/// The stream and the group that a subcommand names.
fn find<'x>(x: &'x mut Exec<'_>, key: &Key<'_>, name: &[u8]) -> Result<(&'x mut Stream, StreamId), Error> {
    let stream = x.stream_mut(key)?.ok_or(NO_KEY)?;
    if !stream.groups.contains_key(name) {
        return Err(no_group("NOGROUP No such consumer group '", name, "' for key name '", key.bytes, "'"));
    }
    let last_id = stream.log.last_id;
    Ok((stream, last_id))
}

pub(crate) static XGROUP_SETID: ShardCommand = Command {
    spec: Spec {
        name: "xgroup|setid",
        summary: "Sets the last entry that a group has read.",
        arity: -5,
        keys: &[KeySpec::one(2, KeyAccess::RW.with(KeyAccess::UPDATE))],
        args: &[
            Arg::new("key", ArgKind::Key(0)),
            Arg::new("groupname", ArgKind::String).renamed("group"),
            Arg::new("id", ID).renamed("id-selector"),
            Arg::new("entries_read", ArgKind::Integer)
                .renamed("entries-read")
                .qualified("entriesread")
                .token("ENTRIESREAD")
                .flags(ArgFlags::OPTIONAL),
        ],
        history: &[("7.0.0", "Option `ENTRIESREAD`.")],
        ..SUBCOMMAND
    },
    run: set_id,
};

fn set_id(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (_, entries_read) = options(a, false)?;
    let (key, is_bounded) = (x.key(a.at(2)), x.has(Change::StreamLag));
    let (stream, last_id) = find(x, &key, a.at(3))?;
    let entries_read = entries_read.map(|read| if is_bounded { read.min(stream.log.added) } else { read });
    check_repeats(a, 7)?;
    let id = if a.at(4) == b"$" { last_id } else { parse_id_or_end(a.at(4), 0)? };
    if let Some(group) = stream.groups.get_mut(a.at(3)) {
        (group.last_id, group.entries_read) = (id, entries_read);
    }
    x.event(NotifyFlags::STREAM, "xgroup-setid", &key);
    x.changed_quietly(&key, 1);
    r.ok();
    Ok(())
}

pub(crate) static XGROUP_DESTROY: ShardCommand = Command {
    spec: Spec {
        name: "xgroup|destroy",
        summary: "Removes a consumer group.",
        complexity: "O(N) for N pending entries",
        arity: 4,
        keys: &[KeySpec::one(2, KeyAccess::RW.with(KeyAccess::DELETE))],
        args: &[Arg::new("key", ArgKind::Key(0)), Arg::new("groupname", ArgKind::String).renamed("group")],
        ..SUBCOMMAND
    },
    run: destroy,
};

fn destroy(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(2));
    let group = x.stream_mut(&key)?.ok_or(NO_KEY)?.groups.remove_entry(a.at(3));
    let is_gone = group.is_some();
    if is_gone {
        x.shard
            .trash
            .discard_object(Object::Stream(Box::new(Stream { groups: group.into_iter().collect(), ..Stream::default() })));
        x.event(NotifyFlags::STREAM, "xgroup-destroy", &key);
        x.changed_quietly(&key, 1);
        // Wake the group's blocked consumers.
        x.shard.waiters.filled(x.db, key.bytes, Awaited::Stream);
    }
    r.integer(i64::from(is_gone));
    Ok(())
}

pub(crate) static XGROUP_CREATECONSUMER: ShardCommand = Command {
    spec: Spec {
        name: "xgroup|createconsumer",
        since: "6.2.0",
        summary: "Adds a consumer to a group.",
        flags: Flags::WRITE.with(Flags::DENYOOM),
        keys: &[KeySpec::one(2, KeyAccess::RW.with(KeyAccess::INSERT))],
        ..SUBCOMMAND
    },
    run: create_consumer,
};

fn create_consumer(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (key, now) = (x.key(a.at(2)), x.now);
    let (stream, _) = find(x, &key, a.at(3))?;
    let is_new = stream.groups.get_mut(a.at(3)).is_some_and(|group| group.add_consumer(a.at(4), now).is_some());
    if is_new {
        x.event(NotifyFlags::STREAM, "xgroup-createconsumer", &key);
        x.changed_quietly(&key, 1);
    }
    r.integer(i64::from(is_new));
    Ok(())
}

pub(crate) static XGROUP_DELCONSUMER: ShardCommand = Command {
    spec: Spec {
        name: "xgroup|delconsumer",
        summary: "Removes a consumer from a group, with its pending entries.",
        complexity: "O(N) for N pending entries of the consumer",
        keys: &[KeySpec::one(2, KeyAccess::RW.with(KeyAccess::DELETE))],
        ..SUBCOMMAND
    },
    run: delete_consumer,
};

fn delete_consumer(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(2));
    let (stream, _) = find(x, &key, a.at(3))?;
    let pending = stream.groups.get_mut(a.at(3)).and_then(|group| group.remove_consumer(a.at(4)));
    if pending.is_some() {
        x.event(NotifyFlags::STREAM, "xgroup-delconsumer", &key);
        x.changed_quietly(&key, 1);
    }
    r.integer(pending.unwrap_or(0) as i64);
    Ok(())
}

pub(crate) static XGROUP_HELP: ShardCommand = Command {
    spec: Spec {
        name: "xgroup|help",
        group: CommandGroup::Stream,
        since: "5.0.0",
        summary: "Shows the subcommands.",
        arity: 2,
        flags: Flags::LOADING.with(Flags::STALE),
        acl: AclCategory::STREAM,
        ..Spec::DEFAULT
    },
    run: help,
};

fn help(_: &mut Exec<'_>, _: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    const LINES: &[&str] = &[
        "CREATE <key> <groupname> <id|$> [option]",
        "    Create a new consumer group. Options are:",
        "    * MKSTREAM",
        "      Create the empty stream if it does not exist.",
        "    * ENTRIESREAD entries_read",
        "      Set the group's entries_read counter (internal use).",
        "CREATECONSUMER <key> <groupname> <consumer>",
        "    Create a new consumer in the specified group.",
        "DELCONSUMER <key> <groupname> <consumer>",
        "    Remove the specified consumer.",
        "DESTROY <key> <groupname>",
        "    Remove the specified group.",
        "SETID <key> <groupname> <id|$> [ENTRIESREAD entries_read]",
        "    Set the current group ID and entries_read counter.",
    ];
    write_help(r, "XGROUP", LINES);
    Ok(())
}
