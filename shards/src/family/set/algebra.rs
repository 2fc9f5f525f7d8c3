//! Intersection, union and difference: SINTER, SUNION, SDIFF, and their STORE and CARD forms.
//!
//! A stored member keeps its expiry. Of several, an intersection takes the earliest and a union the latest; a set in which the
//! member has none does not count.

use super::{READ, limits};
use crate::Change;
use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Flags, Group, KeyAccess, KeySpec, Revision, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::family::elements::bulk_item;
use crate::keyspace::{Expiry, NewValue, Value};
use crate::number::parse_i64;
use crate::reply::{Aggregate, Reply};
use crate::settings::NotifyFlags;
use crate::undo::reported;
use crate::value::Object;
use crate::value::item::Item;
use crate::value::set::{LiveSet, Set, difference, difference_len, difference_set, intersect, union, union_len};

pub(crate) static SINTER: ShardCommand = Command {
    spec: Spec {
        name: "sinter",
        group: Group::Set,
        summary: "Tells the members that all of the sets have.",
        complexity: "O(N*M) by the size of the smallest set and the number of sets",
        arity: -2,
        flags: Flags::READONLY,
        acl: AclCategory::SET,
        keys: &[KeySpec::range(1, -1, 1, READ)],
        tips: &["nondeterministic_output_order"],
        args: &[Arg::new("key", ArgKind::Key(0)).flags(ArgFlags::MULTIPLE)],
        ..Spec::DEFAULT
    },
    run: sinter,
};

fn sinter(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let sets = read_sets(x, a.from(1))?;
    let (at, mut count) = (r.deferred(), 0);
    intersect_all(&sets, &mut |member| {
        bulk_item(r, member);
        count += 1;
        true
    });
    r.finish(at, Aggregate::Set, count);
    Ok(())
}

pub(crate) static SINTERSTORE: ShardCommand = Command {
    spec: Spec {
        name: "sinterstore",
        group: Group::Set,
        summary: "Stores the members that all of the sets have.",
        complexity: "O(N*M) by the size of the smallest set and the number of sets",
        arity: -3,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        acl: AclCategory::SET,
        keys: &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::UPDATE)), KeySpec::range(2, -1, 1, READ)],
        args: &[Arg::new("destination", ArgKind::Key(0)), Arg::new("key", ArgKind::Key(1)).flags(ArgFlags::MULTIPLE)],
        revisions: &[(
            Change::IntersectionOverwrites,
            Revision::Keys(&[KeySpec::one(1, KeyAccess::OW.with(KeyAccess::UPDATE)), KeySpec::range(2, -1, 1, READ)]),
        )],
        before_image: Some(reported),
        ..Spec::DEFAULT
    },
    run: sinterstore,
};

fn sinterstore(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (limits, mut result) = (limits(x), Vec::new());
    let sets = read_sources(x, a.from(2))?;
    intersect_all(&sets, &mut |member| {
        result.push(member);
        true
    });
    let mut result = Set::of(&result, &limits);
    sets.iter().flatten().for_each(|source| result.inherit_times(source.set(), i64::min, &limits.hasher));
    store(x, a.at(1), result, "sinterstore", r);
    Ok(())
}

pub(crate) static SINTERCARD: ShardCommand = Command {
    spec: Spec {
        name: "sintercard",
        group: Group::Set,
        since: "7.0.0",
        summary: "Counts the members that all of the sets have, up to a limit.",
        complexity: "O(N*M) by the size of the smallest set and the number of sets",
        arity: -3,
        flags: Flags::READONLY,
        acl: AclCategory::SET,
        keys: &[KeySpec::count(1, READ)],
        args: &[
            Arg::new("numkeys", ArgKind::Integer),
            Arg::new("key", ArgKind::Key(0)).flags(ArgFlags::MULTIPLE),
            Arg::new("limit", ArgKind::Integer).token("LIMIT").flags(ArgFlags::OPTIONAL),
        ],
        ..Spec::DEFAULT
    },
    run: sintercard,
};

fn sintercard(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (keys, most) = parse_counting(a, None)?;
    let mut count = 0;
    intersect_all(&read_sets(x, keys)?, &mut |_| {
        count += 1;
        count != most
    });
    r.integer(count as i64);
    Ok(())
}

/// Parses `numkeys key… [LIMIT limit]`, where `flag` may stand among the options. Returns the keys, and where counting stops.
fn parse_counting<'a>(a: Args<'a>, flag: Option<&str>) -> Result<(Args<'a>, usize), Error> {
    let keys = parse_i64(a.at(1)).filter(|&keys| keys > 0).and_then(|keys| usize::try_from(keys).ok());
    let keys = keys.ok_or(Error::Text("ERR numkeys should be greater than 0"))?;
    if keys > a.len() - 2 {
        return Err(Error::Text("ERR Number of keys can't be greater than number of args"));
    }
    let mut limit = 0;
    let mut at = 2 + keys;
    while at < a.len() {
        if a.is(at, "limit") && at + 1 < a.len() {
            at += 1;
            let number = parse_i64(a.at(at)).and_then(|limit| usize::try_from(limit).ok());
            limit = number.ok_or(Error::Text("ERR LIMIT can't be negative"))?;
        } else if !flag.is_some_and(|flag| a.is(at, flag)) {
            return Err(Error::Syntax);
        }
        at += 1;
    }
    Ok((a.slice(2, 2 + keys), if limit == 0 { usize::MAX } else { limit }))
}

/// Visits the common members of sets of which some may be missing, until `visit` returns false.
fn intersect_all<'a>(sets: &[Option<LiveSet<'a>>], visit: &mut dyn FnMut(Item<'a>) -> bool) {
    if let Some(mut sets) = sets.iter().copied().collect::<Option<Vec<_>>>() {
        intersect(&mut sets, visit);
    }
}

pub(crate) static SUNION: ShardCommand = Command {
    spec: Spec {
        name: "sunion",
        group: Group::Set,
        summary: "Tells the members that any of the sets has.",
        complexity: "O(N) by the members of all sets",
        arity: -2,
        flags: Flags::READONLY,
        acl: AclCategory::SET,
        keys: &[KeySpec::range(1, -1, 1, READ)],
        tips: &["nondeterministic_output_order"],
        args: &[Arg::new("key", ArgKind::Key(0)).flags(ArgFlags::MULTIPLE)],
        ..Spec::DEFAULT
    },
    run: sunion,
};

fn sunion(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let limits = limits(x);
    let members = union(&existing(&read_sets(x, a.from(1))?), &limits);
    r.set(members.len());
    if Set::needs_table(&members, &limits) {
        members.into_iter().for_each(|member| bulk_item(r, member));
    } else {
        // The reply has the order of the small forms: integers ascend.
        Set::of(&members, &limits).for_each(&mut |member| bulk_item(r, member));
    }
    Ok(())
}

pub(crate) static SUNIONSTORE: ShardCommand = Command {
    spec: Spec {
        name: "sunionstore",
        group: Group::Set,
        summary: "Stores the members that any of the sets has.",
        complexity: "O(N) by the members of all sets",
        arity: -3,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        acl: AclCategory::SET,
        keys: &[KeySpec::one(1, KeyAccess::OW.with(KeyAccess::UPDATE)), KeySpec::range(2, -1, 1, READ)],
        args: &[Arg::new("destination", ArgKind::Key(0)), Arg::new("key", ArgKind::Key(1)).flags(ArgFlags::MULTIPLE)],
        before_image: Some(reported),
        ..Spec::DEFAULT
    },
    run: sunionstore,
};

fn sunionstore(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let limits = limits(x);
    let sets = existing(&read_sources(x, a.from(2))?);
    let mut result = Set::of(&union(&sets, &limits), &limits);
    sets.iter().for_each(|source| result.inherit_times(source.set(), i64::max, &limits.hasher));
    store(x, a.at(1), result, "sunionstore", r);
    Ok(())
}

pub(crate) static SUNIONCARD: ShardCommand = Command {
    spec: Spec {
        name: "sunioncard",
        group: Group::Set,
        since: "8.10.0",
        summary: "Counts the members that any of the sets has, up to a limit.",
        complexity: "O(N) by the members of all sets",
        arity: -3,
        flags: Flags::READONLY,
        acl: AclCategory::SET,
        keys: &[KeySpec::count(1, READ)],
        args: &[
            Arg::new("numkeys", ArgKind::Integer),
            Arg::new("key", ArgKind::Key(0)).flags(ArgFlags::MULTIPLE),
            Arg::new("approx", ArgKind::PureToken).token("APPROX").flags(ArgFlags::OPTIONAL),
            Arg::new("limit", ArgKind::Integer).token("LIMIT").flags(ArgFlags::OPTIONAL),
        ],
        ..Spec::DEFAULT
    },
    run: sunioncard,
};

/// The count is exact also with APPROX.
fn sunioncard(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (keys, most) = parse_counting(a, Some("approx"))?;
    let limits = limits(x);
    r.integer(union_len(&mut existing(&read_sets(x, keys)?), most, &limits) as i64);
    Ok(())
}

pub(crate) static SDIFF: ShardCommand = Command {
    spec: Spec {
        name: "sdiff",
        group: Group::Set,
        summary: "Tells the members of the first set that none of the others has.",
        complexity: "O(N) by the members of all sets",
        arity: -2,
        flags: Flags::READONLY,
        acl: AclCategory::SET,
        keys: &[KeySpec::range(1, -1, 1, READ)],
        tips: &["nondeterministic_output_order"],
        args: &[Arg::new("key", ArgKind::Key(0)).flags(ArgFlags::MULTIPLE)],
        ..Spec::DEFAULT
    },
    run: sdiff,
};

fn sdiff(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (at, mut count) = (r.deferred(), 0);
    subtract_all(x, a.from(1), &mut |member| {
        bulk_item(r, member);
        count += 1;
    })?;
    r.finish(at, Aggregate::Set, count);
    Ok(())
}

pub(crate) static SDIFFSTORE: ShardCommand = Command {
    spec: Spec {
        name: "sdiffstore",
        group: Group::Set,
        summary: "Stores the members of the first set that none of the others has.",
        complexity: "O(N) by the members of all sets",
        arity: -3,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        acl: AclCategory::SET,
        keys: &[KeySpec::one(1, KeyAccess::OW.with(KeyAccess::UPDATE)), KeySpec::range(2, -1, 1, READ)],
        args: &[Arg::new("destination", ArgKind::Key(0)), Arg::new("key", ArgKind::Key(1)).flags(ArgFlags::MULTIPLE)],
        before_image: Some(reported),
        ..Spec::DEFAULT
    },
    run: sdiffstore,
};

fn sdiffstore(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let limits = limits(x);
    let sets = read_sources(x, a.from(2))?;
    let mut result = Set::new();
    if let Some(first) = sets[0] {
        result = difference_set(first, &mut existing(&sets[1..]), &limits);
        result.inherit_times(first.set(), i64::min, &limits.hasher);
    }
    store(x, a.at(1), result, "sdiffstore", r);
    Ok(())
}

pub(crate) static SDIFFCARD: ShardCommand = Command {
    spec: Spec {
        name: "sdiffcard",
        group: Group::Set,
        since: "8.10.0",
        summary: "Counts the members of the first set that none of the others has, up to a limit.",
        complexity: "O(N) by the members of all sets",
        arity: -3,
        flags: Flags::READONLY,
        acl: AclCategory::SET,
        keys: &[KeySpec::count(1, READ)],
        args: &[
            Arg::new("numkeys", ArgKind::Integer),
            Arg::new("key", ArgKind::Key(0)).flags(ArgFlags::MULTIPLE),
            Arg::new("limit", ArgKind::Integer).token("LIMIT").flags(ArgFlags::OPTIONAL),
        ],
        ..Spec::DEFAULT
    },
    run: sdiffcard,
};

fn sdiffcard(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (keys, most) = parse_counting(a, None)?;
    let limits = limits(x);
    let sets = read_sets(x, keys)?;
    r.integer(sets[0].map_or(0, |first| difference_len(first, &mut existing(&sets[1..]), most, &limits)) as i64);
    Ok(())
}

/// Visits the members of the set at the first key that no other key's set has.
fn subtract_all(x: &mut Exec<'_>, keys: Args<'_>, visit: &mut dyn FnMut(Item<'_>)) -> CommandResult {
    let limits = limits(x);
    let mut sets = read_sets(x, keys)?.into_iter();
    if let Some(Some(first)) = sets.next() {
        difference(first, &mut sets.flatten().collect::<Vec<_>>(), &limits, visit);
    }
    Ok(())
}

/// The sets at `keys`, in their order, `None` where there is no key.
fn read_sets<'x>(x: &'x mut Exec<'_>, keys: Args<'_>) -> Result<Vec<Option<LiveSet<'x>>>, Error> {
    look_up(x, keys)?;
    Ok(looked_up(x, keys))
}

/// As [`read_sets`], for a result that is stored.
fn read_sources<'x>(x: &'x mut Exec<'_>, keys: Args<'_>) -> Result<Vec<Option<LiveSet<'x>>>, Error> {
    if look_up(x, keys)? {
        keys.iter().for_each(|key| x.expire_source_members(&x.key(key)));
    }
    Ok(looked_up(x, keys))
}

/// Looks every key up as a read does, and refuses other types. True if a set has expired members.
fn look_up(x: &mut Exec<'_>, keys: Args<'_>) -> Result<bool, Error> {
    keys.iter().try_fold(false, |any, key| Ok(x.set(&x.key(key))?.is_some_and(LiveSet::is_overdue) || any))
}

fn looked_up<'x>(x: &'x Exec<'_>, keys: Args<'_>) -> Vec<Option<LiveSet<'x>>> {
    let now = x.fields_now();
    let set_at = |key| match x.looked_up(&x.key(key)) {
        Some(Value::Set(set)) => Some(LiveSet::new(set, now)),
        _ => None,
    };
    keys.iter().map(set_at).collect()
}

fn existing<'a>(sets: &[Option<LiveSet<'a>>]) -> Vec<LiveSet<'a>> {
    sets.iter().copied().flatten().collect()
}

/// Stores a result at `destination`, replacing any old value. If the result is empty the key is removed.
fn store(x: &mut Exec<'_>, destination: &[u8], result: Set, event: &'static str, r: &mut Reply<'_>) {
    let key = x.key(destination);
    r.integer(result.len() as i64);
    if !result.is_empty() {
        x.overwrite(&key, NewValue::Object(Object::Set(result)), Expiry::Clear);
        x.changed(&key);
        x.event(NotifyFlags::SET, event, &key);
    } else if x.delete_even_expired(&key) {
        x.changed(&key);
        x.event(NotifyFlags::GENERIC, "del", &key);
    }
}
