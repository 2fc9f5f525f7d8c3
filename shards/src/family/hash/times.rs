//! Commands on the expiry of hash fields: HEXPIRE, HTTL, their variants, and HPERSIST.
//!
//! Replicas and the append-only file get HPEXPIREAT for the fields whose expiry was set, and HDEL for those that were removed.

use super::READ;
use crate::Change;
use crate::command::ArgsBuf;
use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Flags, Group, KeyAccess, KeySpec, Revision, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::family::generic::{Condition, Unit};
use crate::keyspace::Key;
use crate::number::parse_i64;
use crate::reply::Reply;

/// Replies for a field.
const NO_FIELD: i64 = -2;
const NO_TIME: i64 = -1;
const NOT_ALLOWED: i64 = 0;
const DONE: i64 = 1;
const REMOVED: i64 = 2;

/// The latest time that Redis lets a client set, milliseconds since 1970. Valkey has no such limit.
const LATEST_MS: i64 = (1 << 46) - 1;

pub(super) const FIELDS: Arg = Arg::new(
    "fields",
    ArgKind::Block(&[Arg::new("numfields", ArgKind::Integer), Arg::new("field", ArgKind::String).flags(ArgFlags::MULTIPLE)]),
)
.token("FIELDS");

const CONDITION: Arg = Arg::new(
    "condition",
    ArgKind::OneOf(&[
        Arg::new("nx", ArgKind::PureToken).token("NX"),
        Arg::new("xx", ArgKind::PureToken).token("XX"),
        Arg::new("gt", ArgKind::PureToken).token("GT"),
        Arg::new("lt", ArgKind::PureToken).token("LT"),
    ]),
)
.flags(ArgFlags::OPTIONAL);

/// The common part of the specs of commands that set a field's expiry.
const SETTING: Spec = Spec {
    group: Group::Hash,
    since: "7.4.0",
    complexity: "O(N) by the number of fields named",
    arity: -6,
    flags: Flags::WRITE.with(Flags::FAST),
    acl: AclCategory::HASH,
    keys: &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::UPDATE))],
    ..Spec::DEFAULT
};

/// The common part of the specs of commands that return a field's expiry.
const TELLING: Spec = Spec {
    group: Group::Hash,
    since: "7.4.0",
    complexity: "O(N) by the number of fields named",
    arity: -5,
    flags: Flags::READONLY.with(Flags::FAST),
    acl: AclCategory::HASH,
    keys: &[KeySpec::one(1, READ)],
    args: &[Arg::new("key", ArgKind::Key(0)), FIELDS],
    ..Spec::DEFAULT
};

pub(crate) static HEXPIRE: ShardCommand = Command {
    spec: Spec {
        name: "hexpire",
        summary: "Sets how many seconds fields of a hash have left to live.",
        args: &[Arg::new("key", ArgKind::Key(0)), Arg::new("seconds", ArgKind::Integer), CONDITION, FIELDS],
        before_image: Some(|before, a| before.fields(a.from(4).iter())),
        ..SETTING
    },
    run: hexpire,
};

fn hexpire(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    set_times(x, a, r, Unit::Seconds, x.now)
}

pub(crate) static HPEXPIRE: ShardCommand = Command {
    spec: Spec {
        name: "hpexpire",
        summary: "Sets how many milliseconds fields of a hash have left to live.",
        args: &[Arg::new("key", ArgKind::Key(0)), Arg::new("milliseconds", ArgKind::Integer), CONDITION, FIELDS],
        before_image: Some(|before, a| before.fields(a.from(4).iter())),
        ..SETTING
    },
    run: hpexpire,
};

fn hpexpire(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    set_times(x, a, r, Unit::Milliseconds, x.now)
}

pub(crate) static HEXPIREAT: ShardCommand = Command {
    spec: Spec {
        name: "hexpireat",
        summary: "Sets the time, in seconds since 1970, at which fields of a hash expire.",
        args: &[Arg::new("key", ArgKind::Key(0)), Arg::new("unix-time-seconds", ArgKind::UnixTime), CONDITION, FIELDS],
        before_image: Some(|before, a| before.fields(a.from(4).iter())),
        ..SETTING
    },
    run: hexpireat,
};

fn hexpireat(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    set_times(x, a, r, Unit::Seconds, 0)
}

pub(crate) static HPEXPIREAT: ShardCommand = Command {
    spec: Spec {
        name: "hpexpireat",
        summary: "Sets the time, in milliseconds since 1970, at which fields of a hash expire.",
        args: &[Arg::new("key", ArgKind::Key(0)), Arg::new("unix-time-milliseconds", ArgKind::UnixTime), CONDITION, FIELDS],
        before_image: Some(|before, a| before.fields(a.from(4).iter())),
        ..SETTING
    },
    run: hpexpireat,
};

fn hpexpireat(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    set_times(x, a, r, Unit::Milliseconds, 0)
}

fn set_times(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>, unit: Unit, base_ms: i64) -> CommandResult {
    let key = x.key(a.at(1));
    x.hash_mut(&key)?;
    let reordered = options_first(a, 3, 1, &["nx", "xx", "gt", "lt"]);
    let a = reordered.as_ref().map_or(a, ArgsBuf::args);
    let at_ms = parse_time(x, a.at(2), unit, base_ms)?;
    let options = usize::from(["nx", "xx", "gt", "lt"].iter().any(|option| a.is(3, option)));
    let condition = Condition::parse(a.slice(3, 3 + options))?;
    let fields = named_fields(a, 3 + options, "ERR Parameter `numFields` should be greater than 0")?;
    x.expire_fields(&key, fields.iter());
    r.array(fields.len());
    let is_past = x.is_past(at_ms);
    let (mut updated, mut removed) = (Vec::new(), Vec::new());
    let mut hash = x.hash_mut(&key)?.map(|(hash, _)| hash);
    for field in fields.iter() {
        let present = hash.as_deref().and_then(|hash| hash.time_of(field));
        r.integer(match (&mut hash, present) {
            (Some(_), Some(present)) if !condition.allows(present, at_ms) => NOT_ALLOWED,
            (Some(hash), Some(_)) if is_past => {
                hash.remove(field);
                removed.push(field);
                REMOVED
            }
            (Some(hash), Some(_)) => {
                hash.set_time(field, Some(at_ms));
                updated.push(field);
                DONE
            }
            _ => NO_FIELD,
        });
    }
    tell_removed(x, &key, &removed);
    if !updated.is_empty() {
        tell_times(x, &key, at_ms, a.slice(3, 3 + options), &updated);
    }
    settle(x, &key)
}

/// Reports fields that were removed because their new expiry is in the past.
pub(super) fn tell_removed(x: &mut Exec<'_>, key: &Key<'_>, fields: &[&[u8]]) {
    if fields.is_empty() {
        return;
    }
    x.shard.stats.expired_fields += fields.len() as u64;
    x.changed_by(key, fields.len() as u64);
    fields.iter().for_each(|field| x.effect(&[b"HDEL", key.bytes, field]));
    x.hash_event("hdel", key, fields.iter().copied());
}

/// Reports fields that have got a new time. `options` are those of the command.
pub(super) fn tell_times(x: &mut Exec<'_>, key: &Key<'_>, at_ms: i64, options: Args<'_>, fields: &[&[u8]]) {
    x.changed_by(key, fields.len() as u64);
    let (mut time, mut count) = (itoa::Buffer::new(), itoa::Buffer::new());
    let mut effect = vec![&b"HPEXPIREAT"[..], key.bytes, time.format(at_ms).as_bytes()];
    effect.extend(options.iter());
    effect.extend([b"FIELDS", count.format(fields.len()).as_bytes()]);
    effect.extend(fields);
    x.effect(&effect);
    x.hash_event("hexpire", key, fields.iter().copied());
}

/// Call it after changing field expiries or removing fields. Deletes the hash if no field is left.
pub(super) fn settle(x: &mut Exec<'_>, key: &Key<'_>) -> CommandResult {
    match x.hash_mut(key)? {
        Some((hash, _)) if hash.is_empty() => x.delete_emptied(key),
        _ => x.database().list_fields(key),
    }
    Ok(())
}

/// The time, in milliseconds since 1970, that an argument gives.
pub(super) fn parse_time(x: &Exec<'_>, text: &[u8], unit: Unit, base_ms: i64) -> Result<i64, Error> {
    let number = parse_i64(text).ok_or(Error::NotInteger)?;
    if number < 0 {
        return Err(Error::Text("ERR invalid expire time, must be >= 0"));
    }
    let in_ms = if unit == Unit::Seconds { number.checked_mul(1000) } else { Some(number) };
    // A replica of Redis would refuse a later time. What another server has accepted is never refused.
    let is_unlimited = x.is_replayed() || x.settings().dialect.is_valkey();
    let at_ms = in_ms.and_then(|ms| ms.checked_add(base_ms)).filter(|at_ms| *at_ms <= LATEST_MS || is_unlimited);
    at_ms.ok_or(Error::InvalidExpire(x.spec.name))
}

/// If one of `options` follows the fields: the same command with the fields at its end. `from`: where options may begin. `width`:
/// arguments for each field.
pub(super) fn options_first(a: Args<'_>, from: usize, width: usize, options: &[&str]) -> Option<ArgsBuf> {
    let start = (from..a.len()).find(|at| a.is(*at, "fields"))?;
    let count = usize::try_from(parse_i64(a.get(start + 1)?)?).ok()?;
    let end = count.checked_mul(width)?.checked_add(start + 2).filter(|end| *end < a.len())?;
    let parts = [a.slice(0, start), a.from(end), a.slice(start, end)];
    let words = || parts.iter().flat_map(|part| part.iter()).collect::<Vec<_>>();
    options.iter().any(|option| a.is(end, option)).then(|| ArgsBuf::from_slices(&words()))
}

/// Parses the trailing arguments `FIELDS numfields field…`, which begin at position `at`, and returns the fields. `no_number` is
/// the error for an invalid count.
pub(super) fn named_fields<'a>(a: Args<'a>, at: usize, no_number: &'static str) -> Result<Args<'a>, Error> {
    if !a.is(at, "fields") {
        return Err(Error::Text("ERR Mandatory argument FIELDS is missing or not at the right position"));
    }
    let count = parse_i64(a.at(at + 1)).filter(|count| *count > 0).ok_or(Error::Text(no_number))?;
    let fields = a.from(at + 2);
    if fields.len() as i64 != count {
        return Err(Error::Text("ERR The `numfields` parameter must match the number of arguments"));
    }
    Ok(fields)
}

pub(super) const NO_NUMBER: &str = "ERR Number of fields must be a positive integer";

const VARYING: &[(Change, Revision)] = &[(Change::FieldTtlTips, Revision::Tips(&["nondeterministic_output"]))];

pub(crate) static HTTL: ShardCommand = Command {
    spec: Spec {
        name: "httl",
        summary: "Tells how many seconds fields of a hash have left to live.",
        revisions: VARYING,
        ..TELLING
    },
    run: httl,
};

fn httl(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    times(x, a, r, Unit::Seconds, x.now)
}

pub(crate) static HPTTL: ShardCommand = Command {
    spec: Spec {
        name: "hpttl",
        summary: "Tells how many milliseconds fields of a hash have left to live.",
        revisions: VARYING,
        ..TELLING
    },
    run: hpttl,
};

fn hpttl(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    times(x, a, r, Unit::Milliseconds, x.now)
}

pub(crate) static HEXPIRETIME: ShardCommand = Command {
    spec: Spec { name: "hexpiretime", summary: "Tells when fields of a hash expire, in seconds since 1970.", ..TELLING },
    run: hexpiretime,
};

fn hexpiretime(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    times(x, a, r, Unit::Seconds, 0)
}

pub(crate) static HPEXPIRETIME: ShardCommand = Command {
    spec: Spec { name: "hpexpiretime", summary: "Tells when fields of a hash expire, in milliseconds since 1970.", ..TELLING },
    run: hpexpiretime,
};

fn hpexpiretime(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    times(x, a, r, Unit::Milliseconds, 0)
}

/// Replies with the time from `base_ms` to the expiry of each field. Seconds are rounded up.
fn times(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>, unit: Unit, base_ms: i64) -> CommandResult {
    let hash = x.hash(&x.key(a.at(1)))?;
    let fields = named_fields(a, 2, NO_NUMBER)?;
    r.array(fields.len());
    for field in fields.iter() {
        r.integer(match hash.and_then(|hash| hash.time_of(field)) {
            None => NO_FIELD,
            Some(None) => NO_TIME,
            Some(Some(at_ms)) if unit == Unit::Seconds => (at_ms - base_ms - 1).div_euclid(1000) + 1,
            Some(Some(at_ms)) => at_ms - base_ms,
        });
    }
    Ok(())
}

pub(crate) static HPERSIST: ShardCommand = Command {
    spec: Spec {
        name: "hpersist",
        summary: "Makes fields of a hash stay that would expire.",
        arity: -5,
        args: &[Arg::new("key", ArgKind::Key(0)), FIELDS],
        before_image: Some(|before, a| before.fields(a.from(4).iter())),
        ..SETTING
    },
    run: hpersist,
};

fn hpersist(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(1));
    x.hash_mut(&key)?;
    let fields = named_fields(a, 2, NO_NUMBER)?;
    x.expire_fields(&key, fields.iter());
    r.array(fields.len());
    let (mut hash, mut changed) = (x.hash_mut(&key)?.map(|(hash, _)| hash), Vec::new());
    for field in fields.iter() {
        let present = hash.as_deref().and_then(|hash| hash.time_of(field));
        r.integer(match (&mut hash, present) {
            (Some(hash), Some(Some(_))) => {
                hash.set_time(field, None);
                changed.push(field);
                DONE
            }
            (_, Some(_)) => NO_TIME,
            (_, None) => NO_FIELD,
        });
    }
    if !changed.is_empty() {
        x.database().list_fields(&key);
        x.changed(&key);
        x.hash_event("hpersist", &key, changed);
    }
    Ok(())
}
