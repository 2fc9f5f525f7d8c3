//! Removing members from either end: ZPOPMIN, ZPOPMAX, ZMPOP, and their blocking forms.

use super::write_member;
use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Flags, Group, KeyAccess, KeySpec, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::family::blocking::timeout_ms;
use crate::keyspace::Key;
use crate::keyspace::waiters::{Awaited, TimeoutReply, Wait};
use crate::number::parse_i64;
use crate::reply::Reply;
use crate::settings::NotifyFlags;
use crate::undo::{Image, Recorder};
use crate::value::SortedSet;
use crate::value::item::Item;
use crate::value::sorted_set::Direction;

/// Which end of a set.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum End {
    Min,
    Max,
}

/// The form of the reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Form {
    /// member, score, member, score …
    Flat,
    /// [member, score], [member, score] …
    Pairs,
    /// key, member, score
    KeyFlat,
    /// key, [[member, score] …]
    KeyPairs,
}

pub(crate) static ZPOPMIN: ShardCommand = Command {
    spec: Spec {
        name: "zpopmin",
        group: Group::SortedSet,
        since: "5.0.0",
        summary: "Removes and returns the members with the lowest scores.",
        complexity: "O(M*log(N)), M being the number of members removed.",
        arity: -2,
        flags: Flags::WRITE.with(Flags::FAST),
        acl: AclCategory::SORTEDSET,
        keys: &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::ACCESS).with(KeyAccess::DELETE))],
        args: &[Arg::new("key", ArgKind::Key(0)), Arg::new("count", ArgKind::Integer).flags(ArgFlags::OPTIONAL)],
        before_image: Some(|before, a| image_of_pop(before, End::Min, pop_count(a).ok()?)),
        ..Spec::DEFAULT
    },
    run: zpopmin,
};

fn zpopmin(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    pop_command(x, a, End::Min, r)
}

pub(crate) static ZPOPMAX: ShardCommand = Command {
    spec: Spec {
        name: "zpopmax",
        group: Group::SortedSet,
        since: "5.0.0",
        summary: "Removes and returns the members with the highest scores.",
        complexity: "O(M*log(N)), M being the number of members removed.",
        arity: -2,
        flags: Flags::WRITE.with(Flags::FAST),
        acl: AclCategory::SORTEDSET,
        keys: &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::ACCESS).with(KeyAccess::DELETE))],
        args: &[Arg::new("key", ArgKind::Key(0)), Arg::new("count", ArgKind::Integer).flags(ArgFlags::OPTIONAL)],
        before_image: Some(|before, a| image_of_pop(before, End::Max, pop_count(a).ok()?)),
        ..Spec::DEFAULT
    },
    run: zpopmax,
};

fn zpopmax(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    pop_command(x, a, End::Max, r)
}

fn pop_count(a: Args<'_>) -> Result<usize, Error> {
    a.get(2).map_or(Ok(1), |text| count_from(text, 0, "ERR value is out of range, must be positive"))
}

fn image_of_pop(before: &mut Recorder<'_>, end: End, count: usize) -> Option<Image> {
    let len = before.sorted_set()?.len();
    before.ranks(if end == End::Min { 0..count } else { len.saturating_sub(count)..len })
}

fn pop_command(x: &mut Exec<'_>, a: Args<'_>, end: End, r: &mut Reply<'_>) -> CommandResult {
    if a.len() > 3 {
        return Err(Error::Syntax);
    }
    let count = pop_count(a)?;
    let form = if r.resp3 && a.len() == 3 { Form::Pairs } else { Form::Flat };
    let key = x.key(a.at(1));
    if x.sorted_set_mut(&key)?.is_none() || count == 0 {
        r.array(0);
    } else {
        pop(x, &key, end, count, form, r)?;
    }
    Ok(())
}

pub(crate) static ZMPOP: ShardCommand = Command {
    spec: Spec {
        name: "zmpop",
        group: Group::SortedSet,
        since: "7.0.0",
        summary: "Removes and returns members of the first sorted set that has any.",
        complexity: "O(K+M*log(N)), K being the number of keys and M the number of members removed.",
        arity: -4,
        flags: Flags::WRITE,
        acl: AclCategory::SORTEDSET,
        keys: &[KeySpec::count(1, KeyAccess::RW.with(KeyAccess::ACCESS).with(KeyAccess::DELETE))],
        args: &[
            Arg::new("numkeys", ArgKind::Integer),
            Arg::new("key", ArgKind::Key(0)).flags(ArgFlags::MULTIPLE),
            Arg::new(
                "where",
                ArgKind::OneOf(&[
                    Arg::new("min", ArgKind::PureToken).token("MIN"),
                    Arg::new("max", ArgKind::PureToken).token("MAX"),
                ]),
            ),
            Arg::new("count", ArgKind::Integer).token("COUNT").flags(ArgFlags::OPTIONAL),
        ],
        before_image: Some(|before, a| MultiPop::parse(a, 1).ok().and_then(|pop| image_of_pop(before, pop.end, pop.count))),
        ..Spec::DEFAULT
    },
    run: zmpop,
};

fn zmpop(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let request = MultiPop::parse(a, 1)?;
    if !pop_first_of(x, request.keys, request.end, Some(request.count), Form::KeyPairs, r)? {
        r.null_array();
    }
    Ok(())
}

pub(crate) static BZPOPMIN: ShardCommand = Command {
    spec: Spec {
        name: "bzpopmin",
        group: Group::SortedSet,
        since: "5.0.0",
        summary: "Removes and returns the member with the lowest score, waiting for one if there is none.",
        complexity: "O(log(N))",
        arity: -3,
        flags: Flags::WRITE.with(Flags::NOSCRIPT).with(Flags::BLOCKING).with(Flags::FAST),
        acl: AclCategory::SORTEDSET,
        keys: &[KeySpec::range(1, -2, 1, KeyAccess::RW.with(KeyAccess::ACCESS).with(KeyAccess::DELETE))],
        args: &[Arg::new("key", ArgKind::Key(0)).flags(ArgFlags::MULTIPLE), Arg::new("timeout", ArgKind::Double)],
        history: &[("6.0.0", "The timeout may have a fraction.")],
        before_image: Some(|before, _| image_of_pop(before, End::Min, 1)),
        ..Spec::DEFAULT
    },
    run: bzpopmin,
};

fn bzpopmin(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    blocking_pop(x, a, End::Min, r)
}

pub(crate) static BZPOPMAX: ShardCommand = Command {
    spec: Spec {
        name: "bzpopmax",
        group: Group::SortedSet,
        since: "5.0.0",
        summary: "Removes and returns the member with the highest score, waiting for one if there is none.",
        complexity: "O(log(N))",
        arity: -3,
        flags: Flags::WRITE.with(Flags::NOSCRIPT).with(Flags::BLOCKING).with(Flags::FAST),
        acl: AclCategory::SORTEDSET,
        keys: &[KeySpec::range(1, -2, 1, KeyAccess::RW.with(KeyAccess::ACCESS).with(KeyAccess::DELETE))],
        args: &[Arg::new("key", ArgKind::Key(0)).flags(ArgFlags::MULTIPLE), Arg::new("timeout", ArgKind::Double)],
        history: &[("6.0.0", "The timeout may have a fraction.")],
        before_image: Some(|before, _| image_of_pop(before, End::Max, 1)),
        ..Spec::DEFAULT
    },
    run: bzpopmax,
};

fn bzpopmax(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    blocking_pop(x, a, End::Max, r)
}

fn blocking_pop(x: &mut Exec<'_>, a: Args<'_>, end: End, r: &mut Reply<'_>) -> CommandResult {
    let timeout_ms = timeout_ms(x, a.at(a.len() - 1))?;
    if !pop_first_of(x, a.slice(1, a.len() - 1), end, None, Form::KeyFlat, r)? {
        wait(x, timeout_ms, r);
    }
    Ok(())
}

pub(crate) static BZMPOP: ShardCommand = Command {
    spec: Spec {
        name: "bzmpop",
        group: Group::SortedSet,
        since: "7.0.0",
        summary: "Removes and returns members of the first sorted set that has any, waiting if there is none.",
        complexity: "O(K+M*log(N)), K being the number of keys and M the number of members removed.",
        arity: -5,
        flags: Flags::WRITE.with(Flags::BLOCKING),
        acl: AclCategory::SORTEDSET,
        keys: &[KeySpec::count(2, KeyAccess::RW.with(KeyAccess::ACCESS).with(KeyAccess::DELETE))],
        args: &[
            Arg::new("timeout", ArgKind::Double),
            Arg::new("numkeys", ArgKind::Integer),
            Arg::new("key", ArgKind::Key(0)).flags(ArgFlags::MULTIPLE),
            Arg::new(
                "where",
                ArgKind::OneOf(&[
                    Arg::new("min", ArgKind::PureToken).token("MIN"),
                    Arg::new("max", ArgKind::PureToken).token("MAX"),
                ]),
            ),
            Arg::new("count", ArgKind::Integer).token("COUNT").flags(ArgFlags::OPTIONAL),
        ],
        before_image: Some(|before, a| MultiPop::parse(a, 2).ok().and_then(|pop| image_of_pop(before, pop.end, pop.count))),
        ..Spec::DEFAULT
    },
    run: bzmpop,
};

fn bzmpop(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let request = MultiPop::parse(a, 2)?;
    let timeout_ms = timeout_ms(x, a.at(1))?;
    if !pop_first_of(x, request.keys, request.end, Some(request.count), Form::KeyPairs, r)? {
        wait(x, timeout_ms, r);
    }
    Ok(())
}

pub(super) fn wait(x: &mut Exec<'_>, timeout_ms: i64, r: &mut Reply<'_>) {
    x.wait(Wait { awaited: Awaited::SortedSet, timeout_ms, on_timeout: TimeoutReply::NullArray }, r);
}

/// The arguments of ZMPOP and BZMPOP.
struct MultiPop<'a> {
    keys: Args<'a>,
    end: End,
    count: usize,
}

impl<'a> MultiPop<'a> {
    /// The number of keys stands at `at`.
    fn parse(a: Args<'a>, at: usize) -> Result<Self, Error> {
        let keys = count_from(a.at(at), 1, "ERR numkeys should be greater than 0")?;
        let end_at = keys.checked_add(at + 1).filter(|&end_at| end_at < a.len()).ok_or(Error::Syntax)?;
        let end = if a.is(end_at, "min") {
            End::Min
        } else if a.is(end_at, "max") {
            End::Max
        } else {
            return Err(Error::Syntax);
        };
        let count = match a.len() - end_at - 1 {
            0 => 1,
            // A second COUNT is an error, but an error in the first one's number comes first, as in Redis.
            more if more >= 2 && a.is(end_at + 1, "count") => {
                let count = count_from(a.at(end_at + 2), 1, "ERR count should be greater than 0")?;
                if more > 2 {
                    return Err(Error::Syntax);
                }
                count
            }
            _ => return Err(Error::Syntax),
        };
        Ok(MultiPop { keys: a.slice(at + 1, end_at), end, count })
    }
}

/// Reads a number of at least `least`. For anything else the reply is the error `message`.
pub(super) fn count_from(text: &[u8], least: i64, message: &'static str) -> Result<usize, Error> {
    parse_i64(text).filter(|&number| number >= least).map(|number| number as usize).ok_or(Error::Text(message))
}

/// Removes members from the first key that has a sorted set; false if no key has one. The effect is a ZPOPMIN or ZPOPMAX. Without
/// a count one member is removed.
fn pop_first_of(
    x: &mut Exec<'_>,
    keys: Args<'_>,
    end: End,
    count: Option<usize>,
    form: Form,
    r: &mut Reply<'_>,
) -> Result<bool, Error> {
    for name in keys.iter() {
        if !x.may_serve(name) {
            continue;
        }
        let key = x.key(name);
        if x.sorted_set_mut(&key)?.is_none() {
            continue;
        }
        let popped = pop(x, &key, end, count.unwrap_or(1), form, r)?;
        let command: &[u8] = if end == End::Min { b"ZPOPMIN" } else { b"ZPOPMAX" };
        match count {
            None => x.effect(&[command, key.bytes]),
            Some(_) => x.effect(&[command, key.bytes, itoa::Buffer::new().format(popped).as_bytes()]),
        }
        return Ok(true);
    }
    Ok(false)
}

/// Removes up to `count` members of an existing set; returns how many.
fn pop(x: &mut Exec<'_>, key: &Key<'_>, end: End, count: usize, form: Form, r: &mut Reply<'_>) -> Result<usize, Error> {
    let Some(set) = x.sorted_set_mut(key)? else { return Ok(0) };
    let count = count.min(set.len());
    match form {
        Form::Flat => r.array(2 * count),
        Form::Pairs => r.array(count),
        Form::KeyFlat => {
            r.array(1 + 2 * count);
            r.bulk(key.bytes);
        }
        Form::KeyPairs => {
            r.array(2);
            r.bulk(key.bytes);
            r.array(count);
        }
    }
    let in_pairs = matches!(form, Form::Pairs | Form::KeyPairs);
    let emptied = take(set, end, count, &mut |member, score| {
        if in_pairs {
            r.array(2);
        }
        write_member(r, Item::Bytes(member));
        r.double(score);
    });
    x.changed_by(key, count as u64);
    x.event(NotifyFlags::ZSET, if end == End::Min { "zpopmin" } else { "zpopmax" }, key);
    if emptied {
        x.delete_emptied(key);
    }
    Ok(count)
}

/// Visits `count` members from one end and removes them; true when the set is empty.
fn take(set: &mut SortedSet, end: End, count: usize, visit: &mut dyn FnMut(&[u8], f64)) -> bool {
    let (ranks, direction) = match end {
        End::Min => (0..count, Direction::Ascending),
        End::Max => (set.len().saturating_sub(count)..set.len(), Direction::Descending),
    };
    set.range(ranks.clone(), direction).for_each(|(member, score)| member.with_bytes(|member| visit(member, score)));
    set.remove_ranks(ranks);
    set.is_empty()
}
