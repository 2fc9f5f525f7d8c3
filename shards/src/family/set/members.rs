//! Commands on the members of one set: SADD, SREM, SMOVE, SCARD, SISMEMBER, SMISMEMBER, SMEMBERS, SSCAN.

use super::{READ, edit};
use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Divide, Flags, Group, KeyAccess, KeySpec, Spec};
use crate::error::CommandResult;
use crate::exec::{Exec, ShardCommand};
use crate::family::elements::bulk_item;
use crate::family::scan::{ScanOptions, ScanReply, Scanned, parse_cursor};
use crate::reply::Reply;
use crate::settings::NotifyFlags;
use crate::table::Cursor;
use crate::value::item::Item;
use crate::value::set::{LiveSet, Set};
use crate::value::timed::is_past;

pub(crate) static SADD: ShardCommand = Command {
    spec: Spec {
        name: "sadd",
        group: Group::Set,
        summary: "Adds members to a set, making it if there is none.",
        complexity: "O(N) by the number of members added",
        arity: -3,
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::FAST),
        acl: AclCategory::SET,
        keys: &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::INSERT))],
        member_at: 2,
        args: &[Arg::new("key", ArgKind::Key(0)), Arg::new("member", ArgKind::String).flags(ArgFlags::MULTIPLE)],
        history: &[("2.4.0", "Takes several members.")],
        before_image: Some(|before, a| before.members(a.from(2))),
        ..Spec::DEFAULT
    },
    run: sadd,
};

fn sadd(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(1));
    let added = edit(x, &key, a.from(2), |set, limits| a.from(2).iter().filter(|member| set.add(member, limits)).count())?;
    if added > 0 {
        x.changed_by(&key, added as u64);
        x.event(NotifyFlags::SET, "sadd", &key);
    }
    r.integer(added as i64);
    Ok(())
}

pub(crate) static SREM: ShardCommand = Command {
    spec: Spec {
        name: "srem",
        group: Group::Set,
        summary: "Removes members, and the set with its last one.",
        complexity: "O(N) by the number of members removed",
        arity: -3,
        flags: Flags::WRITE.with(Flags::FAST),
        acl: AclCategory::SET,
        keys: &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::DELETE))],
        member_at: 2,
        args: &[Arg::new("key", ArgKind::Key(0)), Arg::new("member", ArgKind::String).flags(ArgFlags::MULTIPLE)],
        history: &[("2.4.0", "Takes several members.")],
        before_image: Some(|before, a| before.members(a.from(2))),
        ..Spec::DEFAULT
    },
    run: srem,
};

fn srem(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(1));
    let mut found = x.set_mut(&key)?;
    let has_times = found.as_ref().is_some_and(|set| set.has_times());
    if has_times {
        x.expire_fields(&key, a.from(2).iter());
        found = x.set_mut(&key)?;
    }
    let Some(set) = found else {
        r.integer(0);
        return Ok(());
    };
    let removed = a.from(2).iter().filter(|member| set.remove(member)).count();
    let is_empty = set.is_empty();
    if removed > 0 {
        x.changed_by(&key, removed as u64);
        x.event(NotifyFlags::SET, "srem", &key);
    }
    if is_empty {
        x.delete_emptied(&key);
    } else if has_times {
        x.database().list_fields(&key);
    }
    r.integer(removed as i64);
    Ok(())
}

pub(crate) static SMOVE: ShardCommand = Command {
    spec: Spec {
        name: "smove",
        group: Group::Set,
        summary: "Moves a member from one set to another.",
        arity: 4,
        flags: Flags::WRITE.with(Flags::FAST),
        acl: AclCategory::SET,
        keys: &[
            KeySpec::one(1, KeyAccess::RW.with(KeyAccess::ACCESS).with(KeyAccess::DELETE)),
            KeySpec::one(2, KeyAccess::RW.with(KeyAccess::INSERT)),
        ],
        args: &[
            Arg::new("source", ArgKind::Key(0)),
            Arg::new("destination", ArgKind::Key(1)),
            Arg::new("member", ArgKind::String),
        ],
        divide: Some(divide_smove),
        before_image: Some(|before, a| before.members(a.from(3))),
        ..Spec::DEFAULT
    },
    run: smove,
};

/// Divides an SMOVE that involves no times.
fn divide_smove(division: &mut dyn Divide, a: Args<'_>) {
    division.push(&[b"SREM", a.at(1), a.at(3)]);
    division.push(&[b"SADD", a.at(2), a.at(3)]);
}

/// The member takes its time along, or its lack of one, as in Redis 8.12.
fn smove(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (source, destination, member) = (x.key(a.at(1)), x.key(a.at(2)), a.at(3));
    let now = x.fields_now();
    let live_time = |set: &mut Set| set.time_of(member).filter(|at_ms| !is_past(*at_ms, now));
    let time = x.set_mut(&source).map(|set| set.map(live_time));
    // As in Redis, the destination is looked up first: it may have expired.
    let there = x.exists(&destination);
    let Some(time) = time? else {
        r.integer(0);
        return Ok(());
    };
    if there {
        x.set_mut(&destination)?;
    }
    let Some(at_ms) = time.filter(|_| source.bytes != destination.bytes) else {
        r.integer(i64::from(time.is_some()));
        return Ok(());
    };
    let emptied = x.set_mut(&source)?.is_some_and(|set| set.remove(member) && set.is_empty());
    x.event(NotifyFlags::SET, "srem", &source);
    if emptied {
        x.delete_emptied(&source);
    } else if at_ms.is_some() {
        x.database().list_fields(&source);
    }
    x.changed(&source);
    let (is_added, had_time) = edit(x, &destination, a.from(3), |set, limits| {
        let is_added = set.add(member, limits);
        let had_time = set.expiry_of(Item::Bytes(member)).is_some();
        if had_time || at_ms.is_some() {
            set.set_time(member, at_ms, &limits.hasher);
        }
        (is_added, had_time)
    })?;
    let is_timed = had_time || at_ms.is_some();
    if is_added || is_timed {
        x.changed(&destination);
    }
    if is_added {
        x.event(NotifyFlags::SET, "sadd", &destination);
    }
    if is_timed {
        x.event(NotifyFlags::SET, if at_ms.is_some() { "sexpire" } else { "spersist" }, &destination);
        x.effect(&[b"SREM", source.bytes, member]);
        match at_ms {
            Some(at_ms) => {
                let mut time = itoa::Buffer::new();
                x.effect(&[b"SADDEX", destination.bytes, b"PXAT", time.format(at_ms).as_bytes(), b"MEMBERS", b"1", member]);
            }
            None => x.effect(&[b"SPERSIST", destination.bytes, b"MEMBERS", b"1", member]),
        }
    }
    r.integer(1);
    Ok(())
}

pub(crate) static SCARD: ShardCommand = Command {
    spec: Spec {
        name: "scard",
        group: Group::Set,
        summary: "Counts the members of a set.",
        arity: 2,
        flags: Flags::READONLY.with(Flags::FAST),
        acl: AclCategory::SET,
        keys: &[KeySpec::one(1, KeyAccess::RO)],
        args: &[Arg::new("key", ArgKind::Key(0))],
        ..Spec::DEFAULT
    },
    run: scard,
};

fn scard(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    // As in Redis, expired members count until they are removed.
    r.integer(x.set(&x.key(a.at(1)))?.map_or(0, |live| live.set().len()) as i64);
    Ok(())
}

pub(crate) static SISMEMBER: ShardCommand = Command {
    spec: Spec {
        name: "sismember",
        group: Group::Set,
        summary: "Tells whether a set has a member.",
        arity: 3,
        flags: Flags::READONLY.with(Flags::FAST),
        acl: AclCategory::SET,
        keys: &[KeySpec::one(1, KeyAccess::RO)],
        member_at: 2,
        args: &[Arg::new("key", ArgKind::Key(0)), Arg::new("member", ArgKind::String)],
        ..Spec::DEFAULT
    },
    run: sismember,
};

fn sismember(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(1));
    let set = x.set(&key)?;
    r.integer(i64::from(set.is_some_and(|set| set.contains(a.at(2)))));
    if set.is_some_and(LiveSet::is_overdue) {
        x.expire_fields(&key, a.from(2).iter());
    }
    Ok(())
}

pub(crate) static SMISMEMBER: ShardCommand = Command {
    spec: Spec {
        name: "smismember",
        group: Group::Set,
        since: "6.2.0",
        summary: "Tells of each of several strings whether a set has it.",
        complexity: "O(N) by the number of members asked for",
        arity: -3,
        flags: Flags::READONLY.with(Flags::FAST),
        acl: AclCategory::SET,
        keys: &[KeySpec::one(1, READ)],
        member_at: 2,
        args: &[Arg::new("key", ArgKind::Key(0)), Arg::new("member", ArgKind::String).flags(ArgFlags::MULTIPLE)],
        ..Spec::DEFAULT
    },
    run: smismember,
};

fn smismember(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(1));
    let set = x.set(&key)?;
    r.array(a.len() - 2);
    a.from(2).iter().for_each(|member| r.integer(i64::from(set.is_some_and(|set| set.contains(member)))));
    if set.is_some_and(LiveSet::is_overdue) {
        x.expire_fields(&key, a.from(2).iter());
    }
    Ok(())
}

pub(crate) static SMEMBERS: ShardCommand = Command {
    spec: Spec {
        name: "smembers",
        group: Group::Set,
        summary: "Reads all members of a set.",
        complexity: "O(N) by the size of the set",
        arity: 2,
        flags: Flags::READONLY,
        acl: AclCategory::SET,
        keys: &[KeySpec::one(1, READ)],
        tips: &["nondeterministic_output_order"],
        args: &[Arg::new("key", ArgKind::Key(0))],
        ..Spec::DEFAULT
    },
    run: smembers,
};

fn smembers(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let set = x.set(&x.key(a.at(1)))?;
    r.set(set.map_or(0, LiveSet::len));
    if let Some(set) = set {
        set.for_each(&mut |member| bulk_item(r, member));
    }
    Ok(())
}

pub(crate) static SSCAN: ShardCommand = Command {
    spec: Spec {
        name: "sscan",
        group: Group::Set,
        since: "2.8.0",
        summary: "Walks over a set a piece at a time.",
        complexity: "O(1) a call, O(N) for the whole walk",
        arity: -3,
        flags: Flags::READONLY,
        acl: AclCategory::SET,
        keys: &[KeySpec::one(1, READ)],
        tips: &["nondeterministic_output"],
        args: &[
            Arg::new("key", ArgKind::Key(0)),
            Arg::new("cursor", ArgKind::Integer),
            Arg::new("pattern", ArgKind::Pattern).token("MATCH").flags(ArgFlags::OPTIONAL),
            Arg::new("count", ArgKind::Integer).token("COUNT").flags(ArgFlags::OPTIONAL),
        ],
        ..Spec::DEFAULT
    },
    run: sscan,
};

fn sscan(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let cursor = Cursor::from_number(parse_cursor(a.at(2))?, Cursor::BITS);
    let Some(set) = x.set(&x.key(a.at(1)))? else {
        ScanReply::empty(r);
        return Ok(());
    };
    let options = ScanOptions::parse(a, 3, Scanned::Members)?;
    let mut reply = ScanReply::new(options, r);
    let next = set.scan(cursor, options.count, &mut |member| member.with_bytes(|member| reply.offer(member)));
    reply.finish(next.map_or(0, |next| next.to_number(Cursor::BITS)), r);
    Ok(())
}
