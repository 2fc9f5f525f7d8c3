//! Commands that read hashes: HGET, HMGET, HGETALL, HKEYS, HVALS, HLEN, HEXISTS, HSTRLEN, HSCAN.

use super::READ;
use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Flags, Group, KeyAccess, KeySpec, Spec};
use crate::error::CommandResult;
use crate::exec::{Exec, ShardCommand};
use crate::family::elements::bulk_item;
use crate::family::scan::{ScanOptions, ScanReply, Scanned, parse_cursor};
use crate::reply::Reply;
use crate::table::Cursor;
use crate::value::Fields;
use crate::value::item::Item;

pub(crate) static HGET: ShardCommand = Command {
    spec: Spec {
        name: "hget",
        group: Group::Hash,
        since: "2.0.0",
        summary: "Reads the value of a field.",
        arity: 3,
        flags: Flags::READONLY.with(Flags::FAST),
        acl: AclCategory::HASH,
        keys: &[KeySpec::one(1, READ)],
        member_at: 2,
        args: &[Arg::new("key", ArgKind::Key(0)), Arg::new("field", ArgKind::String)],
        ..Spec::DEFAULT
    },
    run: hget,
};

fn hget(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(1));
    let hash = x.hash(&key)?;
    write_value(hash, a.at(2), r);
    if is_overdue(hash) {
        x.expire_fields(&key, a.from(2).iter());
    }
    Ok(())
}

pub(crate) static HMGET: ShardCommand = Command {
    spec: Spec {
        name: "hmget",
        group: Group::Hash,
        since: "2.0.0",
        summary: "Reads the values of several fields.",
        complexity: "O(N) by the number of fields asked for",
        arity: -3,
        flags: Flags::READONLY.with(Flags::FAST),
        acl: AclCategory::HASH,
        keys: &[KeySpec::one(1, READ)],
        member_at: 2,
        args: &[Arg::new("key", ArgKind::Key(0)), Arg::new("field", ArgKind::String).flags(ArgFlags::MULTIPLE)],
        ..Spec::DEFAULT
    },
    run: hmget,
};

fn hmget(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(1));
    let mut repeats = x.repeats();
    let hash = x.hash(&key)?;
    r.array(a.len() - 2);
    for field in a.from(2).iter() {
        write_value(hash, field, r);
        repeats.note(field, r)?;
    }
    if is_overdue(hash) {
        x.expire_fields(&key, a.from(2).iter());
    }
    Ok(())
}

/// Whether the hash still holds expired fields. If so, a command removes the expired fields that it names, after reading them.
#[inline]
fn is_overdue(hash: Option<Fields<'_>>) -> bool {
    hash.is_some_and(Fields::is_overdue)
}

/// Writes the value of a field, or null.
#[inline]
fn write_value(hash: Option<Fields<'_>>, field: &[u8], r: &mut Reply<'_>) {
    match hash.and_then(|hash| hash.get(field)) {
        Some(value) => bulk_item(r, value),
        None => r.null(),
    }
}

pub(crate) static HGETALL: ShardCommand = Command {
    spec: Spec {
        name: "hgetall",
        group: Group::Hash,
        since: "2.0.0",
        summary: "Reads all fields with their values.",
        complexity: "O(N) by the size of the hash",
        arity: 2,
        flags: Flags::READONLY,
        acl: AclCategory::HASH,
        keys: &[KeySpec::one(1, READ)],
        tips: &["nondeterministic_output_order"],
        args: &[Arg::new("key", ArgKind::Key(0))],
        ..Spec::DEFAULT
    },
    run: hgetall,
};

fn hgetall(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let hash = x.hash(&x.key(a.at(1)))?;
    r.map(hash.map_or(0, Fields::len));
    if let Some(hash) = hash {
        hash.for_each(&mut |field, value| {
            bulk_item(r, field);
            bulk_item(r, value);
        });
    }
    Ok(())
}

pub(crate) static HKEYS: ShardCommand = Command {
    spec: Spec {
        name: "hkeys",
        group: Group::Hash,
        since: "2.0.0",
        summary: "Reads the names of all fields.",
        complexity: "O(N) by the size of the hash",
        arity: 2,
        flags: Flags::READONLY,
        acl: AclCategory::HASH,
        keys: &[KeySpec::one(1, READ)],
        tips: &["nondeterministic_output_order"],
        args: &[Arg::new("key", ArgKind::Key(0))],
        ..Spec::DEFAULT
    },
    run: hkeys,
};

fn hkeys(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let hash = x.hash(&x.key(a.at(1)))?;
    r.array(hash.map_or(0, Fields::len));
    if let Some(hash) = hash {
        hash.for_each(&mut |field, _| bulk_item(r, field));
    }
    Ok(())
}

pub(crate) static HVALS: ShardCommand = Command {
    spec: Spec {
        name: "hvals",
        group: Group::Hash,
        since: "2.0.0",
        summary: "Reads the values of all fields.",
        complexity: "O(N) by the size of the hash",
        arity: 2,
        flags: Flags::READONLY,
        acl: AclCategory::HASH,
        keys: &[KeySpec::one(1, READ)],
        tips: &["nondeterministic_output_order"],
        args: &[Arg::new("key", ArgKind::Key(0))],
        ..Spec::DEFAULT
    },
    run: hvals,
};

fn hvals(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let hash = x.hash(&x.key(a.at(1)))?;
    r.array(hash.map_or(0, Fields::len));
    if let Some(hash) = hash {
        hash.for_each(&mut |_, value| bulk_item(r, value));
    }
    Ok(())
}

pub(crate) static HLEN: ShardCommand = Command {
    spec: Spec {
        name: "hlen",
        group: Group::Hash,
        since: "2.0.0",
        summary: "Counts the fields of a hash.",
        arity: 2,
        flags: Flags::READONLY.with(Flags::FAST),
        acl: AclCategory::HASH,
        keys: &[KeySpec::one(1, KeyAccess::RO)],
        args: &[Arg::new("key", ArgKind::Key(0))],
        ..Spec::DEFAULT
    },
    run: hlen,
};

/// Counts expired fields that are still there, as Redis does.
fn hlen(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    r.integer(x.hash(&x.key(a.at(1)))?.map_or(0, |hash| hash.hash().len()) as i64);
    Ok(())
}

pub(crate) static HEXISTS: ShardCommand = Command {
    spec: Spec {
        name: "hexists",
        group: Group::Hash,
        since: "2.0.0",
        summary: "Tells whether a hash has a field.",
        arity: 3,
        flags: Flags::READONLY.with(Flags::FAST),
        acl: AclCategory::HASH,
        keys: &[KeySpec::one(1, KeyAccess::RO)],
        member_at: 2,
        args: &[Arg::new("key", ArgKind::Key(0)), Arg::new("field", ArgKind::String)],
        ..Spec::DEFAULT
    },
    run: hexists,
};

fn hexists(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(1));
    let hash = x.hash(&key)?;
    r.integer(i64::from(hash.is_some_and(|hash| hash.get(a.at(2)).is_some())));
    if is_overdue(hash) {
        x.expire_fields(&key, a.from(2).iter());
    }
    Ok(())
}

pub(crate) static HSTRLEN: ShardCommand = Command {
    spec: Spec {
        name: "hstrlen",
        group: Group::Hash,
        since: "3.2.0",
        summary: "Tells the length of a field's value.",
        arity: 3,
        flags: Flags::READONLY.with(Flags::FAST),
        acl: AclCategory::HASH,
        keys: &[KeySpec::one(1, KeyAccess::RO)],
        member_at: 2,
        args: &[Arg::new("key", ArgKind::Key(0)), Arg::new("field", ArgKind::String)],
        ..Spec::DEFAULT
    },
    run: hstrlen,
};

fn hstrlen(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(1));
    let hash = x.hash(&key)?;
    r.integer(hash.and_then(|hash| hash.get(a.at(2))).map_or(0, Item::len) as i64);
    if is_overdue(hash) {
        x.expire_fields(&key, a.from(2).iter());
    }
    Ok(())
}

pub(crate) static HSCAN: ShardCommand = Command {
    spec: Spec {
        name: "hscan",
        group: Group::Hash,
        since: "2.8.0",
        summary: "Walks over a hash a piece at a time.",
        complexity: "O(1) a call, O(N) for the whole walk",
        arity: -3,
        flags: Flags::READONLY,
        acl: AclCategory::HASH,
        keys: &[KeySpec::one(1, READ)],
        tips: &["nondeterministic_output"],
        args: &[
            Arg::new("key", ArgKind::Key(0)),
            Arg::new("cursor", ArgKind::Integer),
            Arg::new("pattern", ArgKind::Pattern).token("MATCH").flags(ArgFlags::OPTIONAL),
            Arg::new("count", ArgKind::Integer).token("COUNT").flags(ArgFlags::OPTIONAL),
            Arg::new("novalues", ArgKind::PureToken).token("NOVALUES").flags(ArgFlags::OPTIONAL).since("7.4.0"),
        ],
        ..Spec::DEFAULT
    },
    run: hscan,
};

fn hscan(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let cursor = Cursor::from_number(parse_cursor(a.at(2))?, Cursor::BITS);
    let Some(hash) = x.hash(&x.key(a.at(1)))? else {
        ScanReply::empty(r);
        return Ok(());
    };
    let options = ScanOptions::parse(a, 3, Scanned::Fields)?;
    let mut reply = ScanReply::new(options, r);
    let next = hash.scan(cursor, options.count, &mut |field, value| {
        field.with_bytes(|field| value.with_bytes(|value| reply.offer_pair(field, value)));
    });
    reply.finish(next.map_or(0, |next| next.to_number(Cursor::BITS)), r);
    Ok(())
}
