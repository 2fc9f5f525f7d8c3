//! Removing elements from an end of a list: LPOP, RPOP, LMPOP, and their blocking forms.

use super::{ENDS, end_of, limit, number_from, taken, write_item};
use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Flags, Group, KeyAccess, KeySpec, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::family::blocking::timeout_ms;
use crate::keyspace::waiters::{Awaited, TimeoutReply, Wait};
use crate::reply::Reply;
use crate::value::List;
use crate::value::chunk::End;
use crate::value::list::ListLimit;

const TAKEN: KeyAccess = KeyAccess::RW.with(KeyAccess::ACCESS).with(KeyAccess::DELETE);

const POP: Spec = Spec {
    group: Group::List,
    complexity: "O(N) in the number of elements taken",
    arity: -2,
    flags: Flags::WRITE.with(Flags::FAST),
    acl: AclCategory::LIST,
    keys: &[KeySpec::one(1, TAKEN)],
    args: &[Arg::new("key", ArgKind::Key(0)), Arg::new("count", ArgKind::Integer).flags(ArgFlags::OPTIONAL).since("6.2.0")],
    history: &[("6.2.0", "Takes `count`.")],
    ..Spec::DEFAULT
};

pub(crate) static LPOP: ShardCommand = Command {
    spec: Spec {
        name: "lpop",
        summary: "Takes the first element of a list, or the first few.",
        before_image: Some(|before, a| before.list_end(End::Front, pop_count(a).ok()?.unwrap_or(1))),
        ..POP
    },
    run: |x, a, r| pop(x, a, r, End::Front),
};

pub(crate) static RPOP: ShardCommand = Command {
    spec: Spec {
        name: "rpop",
        summary: "Takes the last element of a list, or the last few.",
        before_image: Some(|before, a| before.list_end(End::Back, pop_count(a).ok()?.unwrap_or(1))),
        ..POP
    },
    run: |x, a, r| pop(x, a, r, End::Back),
};

#[inline]
fn pop_count(a: Args<'_>) -> Result<Option<usize>, Error> {
    a.get(2).map(|text| number_from(0, text, "ERR value is out of range, must be positive")).transpose()
}

#[inline]
fn pop(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>, end: End) -> CommandResult {
    if a.len() > 3 {
        return Err(Error::wrong_arity(x.spec.name));
    }
    let count = pop_count(a)?;
    let key = x.key(a.at(1));
    let limit = limit(x);
    match x.list_mut(&key)? {
        None if count.is_none() => r.null(),
        None => r.null_array(),
        Some(_) if count == Some(0) => r.array(0),
        Some(list) => {
            let popped = write_popped(list, end, count, limit, r);
            let emptied = list.is_empty();
            taken(x, end, &key, emptied);
            x.changed_by(&key, popped as u64);
        }
    }
    Ok(())
}

/// Removes up to `count` elements and writes them as an array. Without a count it removes one element and writes it alone.
/// Returns how many were removed.
#[inline]
fn write_popped(list: &mut List, end: End, count: Option<usize>, limit: ListLimit, r: &mut Reply<'_>) -> usize {
    let popped = match count {
        None => 1,
        Some(count) => {
            let popped = count.min(list.len());
            r.array(popped);
            popped
        }
    };
    for _ in 0..popped {
        list.pop(end, |item| write_item(r, item));
    }
    list.after_shrinking(limit);
    popped
}

pub(crate) static LMPOP: ShardCommand = Command {
    spec: Spec {
        name: "lmpop",
        group: Group::List,
        since: "7.0.0",
        summary: "Takes elements from the first of several lists that has any.",
        complexity: "O(N+M) for N keys and M elements taken",
        arity: -4,
        flags: Flags::WRITE,
        acl: AclCategory::LIST,
        keys: &[KeySpec::count(1, TAKEN)],
        args: &[
            Arg::new("numkeys", ArgKind::Integer),
            Arg::new("key", ArgKind::Key(0)).flags(ArgFlags::MULTIPLE),
            Arg::new("where", ENDS),
            Arg::new("count", ArgKind::Integer).token("COUNT").flags(ArgFlags::OPTIONAL),
        ],
        before_image: Some(|before, a| mpop_options(a, 1).ok().and_then(|(_, end, count)| before.list_end(end, count))),
        ..Spec::DEFAULT
    },
    run: lmpop,
};

fn lmpop(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (keys, end, count) = mpop_options(a, 1)?;
    if !pop_first(x, keys, end, Some(count), r)? {
        r.null_array();
    }
    Ok(())
}

/// Keys, end and count, of arguments whose number of keys is at `index`.
fn mpop_options(a: Args<'_>, index: usize) -> Result<(Args<'_>, End, usize), Error> {
    let keys = number_from(1, a.at(index), "ERR numkeys should be greater than 0")?;
    let end_index = keys.checked_add(index + 1).filter(|&at| at < a.len()).ok_or(Error::Syntax)?;
    let end = end_of(a, end_index)?;
    let options = a.from(end_index + 1);
    let count = match options.len() {
        0 => 1,
        // A second COUNT is an error, but an error in the first one's number comes first, as in Redis.
        2.. if options.is(0, "count") => {
            let count = number_from(1, options.at(1), "ERR count should be greater than 0")?;
            if options.len() > 2 {
                return Err(Error::Syntax);
            }
            count
        }
        _ => return Err(Error::Syntax),
    };
    Ok((a.slice(index + 1, end_index), end, count))
}

/// Removes elements from the first of the keys that has a list, and replies an array of the key's name and the elements; false if
/// no key has a list. The effect names only that key.
fn pop_first(x: &mut Exec<'_>, keys: Args<'_>, end: End, count: Option<usize>, r: &mut Reply<'_>) -> Result<bool, Error> {
    let limit = limit(x);
    for name in keys.iter() {
        if !x.may_serve(name) {
            continue;
        }
        let key = x.key(name);
        let Some(list) = x.list_mut(&key)? else { continue };
        r.array(2);
        r.bulk(name);
        let popped = write_popped(list, end, count, limit, r);
        let emptied = list.is_empty();
        taken(x, end, &key, emptied);
        // Redis 7.0 does not count a change when a blocked client gets an element.
        let uncounted = x.is_served() && count.is_none() && !x.has(crate::Change::BlockedRunsAgain);
        x.changed_by(&key, if uncounted { 0 } else { popped as u64 });
        let command: &[u8] = if end == End::Front { b"LPOP" } else { b"RPOP" };
        match count {
            None => x.effect(&[command, name]),
            Some(_) => x.effect(&[command, name, itoa::Buffer::new().format(popped).as_bytes()]),
        }
        return Ok(true);
    }
    Ok(false)
}

const BLOCKING_POP: Spec = Spec {
    group: Group::List,
    since: "2.0.0",
    complexity: "O(N) in the number of keys",
    arity: -3,
    flags: Flags::WRITE.with(Flags::NOSCRIPT).with(Flags::BLOCKING),
    acl: AclCategory::LIST,
    keys: &[KeySpec::range(1, -2, 1, TAKEN)],
    args: &[Arg::new("key", ArgKind::Key(0)).flags(ArgFlags::MULTIPLE), Arg::new("timeout", ArgKind::Double)],
    history: &[("6.0.0", "The timeout may be a fraction of a second.")],
    ..Spec::DEFAULT
};

pub(crate) static BLPOP: ShardCommand = Command {
    spec: Spec {
        name: "blpop",
        summary: "Takes the first element of the first of several lists that has any, waiting for one if none has.",
        before_image: Some(|before, _| before.list_end(End::Front, 1)),
        ..BLOCKING_POP
    },
    run: |x, a, r| blocking_pop(x, a, r, End::Front),
};

pub(crate) static BRPOP: ShardCommand = Command {
    spec: Spec {
        name: "brpop",
        summary: "Takes the last element of the first of several lists that has any, waiting for one if none has.",
        before_image: Some(|before, _| before.list_end(End::Back, 1)),
        ..BLOCKING_POP
    },
    run: |x, a, r| blocking_pop(x, a, r, End::Back),
};

fn blocking_pop(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>, end: End) -> CommandResult {
    let last = a.len() - 1;
    let timeout_ms = timeout_ms(x, a.at(last))?;
    pop_or_wait(x, a.slice(1, last), end, None, timeout_ms, r)
}

fn pop_or_wait(
    x: &mut Exec<'_>,
    keys: Args<'_>,
    end: End,
    count: Option<usize>,
    timeout_ms: i64,
    r: &mut Reply<'_>,
) -> CommandResult {
    if !pop_first(x, keys, end, count, r)? {
        x.wait(Wait { awaited: Awaited::List, timeout_ms, on_timeout: TimeoutReply::NullArray }, r);
    }
    Ok(())
}

pub(crate) static BLMPOP: ShardCommand = Command {
    spec: Spec {
        name: "blmpop",
        group: Group::List,
        since: "7.0.0",
        summary: "Takes elements from the first of several lists that has any, waiting for some if none has.",
        complexity: "O(N+M) for N keys and M elements taken",
        arity: -5,
        flags: Flags::WRITE.with(Flags::BLOCKING),
        acl: AclCategory::LIST,
        keys: &[KeySpec::count(2, TAKEN)],
        args: &[
            Arg::new("timeout", ArgKind::Double),
            Arg::new("numkeys", ArgKind::Integer),
            Arg::new("key", ArgKind::Key(0)).flags(ArgFlags::MULTIPLE),
            Arg::new("where", ENDS),
            Arg::new("count", ArgKind::Integer).token("COUNT").flags(ArgFlags::OPTIONAL),
        ],
        before_image: Some(|before, a| mpop_options(a, 2).ok().and_then(|(_, end, count)| before.list_end(end, count))),
        ..Spec::DEFAULT
    },
    run: blmpop,
};

fn blmpop(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (keys, end, count) = mpop_options(a, 2)?;
    let timeout_ms = timeout_ms(x, a.at(1))?;
    pop_or_wait(x, keys, end, Some(count), timeout_ms, r)
}
