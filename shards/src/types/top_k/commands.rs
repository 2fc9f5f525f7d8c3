//! The commands TOPK.*. As in Redis, most of their errors have no code.

use super::IDENTITY;
use super::heap::{Entry, Heap};
use super::value::TopK;
use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::keyspace::Expiry;
use crate::number::{parse_f64, parse_i64};
use crate::reply::Reply;
use crate::types::paged::Paged;
use crate::types::sketch::{DEPTH_MAX, INCREMENTS, ITEMS, KEY, check_limit, reading, writing};
use std::cmp::Reverse;

/// TOPK.RESERVE, TOPK.LIST and COPY visit all k positions in one step.
const K_MAX: u64 = 1_000_000;
/// Redis's limit.
const INCREMENT_MAX: i64 = 100_000;
/// Width, depth and decay.
const DEFAULTS: (u32, u32, f64) = (8, 7, 0.9);

const ADDING: Spec = Spec { complexity: "O(depth + log k) for each item", ..writing(&IDENTITY) };
const ASKING: Spec = Spec { arity: -3, args: &[KEY, ITEMS], ..reading(&IDENTITY) };

const NO_KEY: Error = Error::Text("TopK: key does not exist");
const INVALID_DECAY: Error = Error::Text("TopK: invalid decay value. must be '<= 1' & '> 0'");
const INVALID_INCREMENT: Error = Error::Text(
    "TopK: increment must be an integer greater or equal to 0                            and smaller or equal to 100,000",
);

const PARAMETERS: &[Arg] =
    &[Arg::new("width", ArgKind::Integer), Arg::new("depth", ArgKind::Integer), Arg::new("decay", ArgKind::Double)];

pub(crate) static RESERVE: ShardCommand = Command {
    spec: Spec {
        name: "topk.reserve",
        summary: "Creates an empty Top-K list.",
        complexity: "O(k)",
        arity: -3,
        acl: AclCategory::FAST,
        args: &[
            KEY,
            Arg::new("topk", ArgKind::Integer),
            Arg::new("params", ArgKind::Block(PARAMETERS)).flags(ArgFlags::OPTIONAL),
        ],
        ..writing(&IDENTITY)
    },
    run: reserve,
};

fn reserve(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    if a.len() != 3 && a.len() != 6 {
        return Err(Error::wrong_arity(x.spec.name));
    }
    let key = x.key(a.at(1));
    if x.exists(&key) {
        return Err(Error::Text("TopK: key already exists"));
    }
    let positive = |at, error| match parse_i64(a.at(at)).map(u32::try_from) {
        Some(Ok(number @ 1..)) => Ok(number),
        _ => Err(Error::Text(error)),
    };
    let k = positive(2, "TopK: invalid k")?;
    let (width, depth, decay) = match a.get(5) {
        None => DEFAULTS,
        Some(decay) => (
            positive(3, "TopK: invalid width")?,
            positive(4, "TopK: invalid depth")?,
            parse_f64(decay).filter(|decay| TopK::is_decay(*decay)).ok_or(INVALID_DECAY)?,
        ),
    };
    let bytes = TopK::bytes_for(width.into(), depth.into());
    let bytes = bytes.ok_or(Error::Text("ERR Insufficient memory to create topk data structure"))?;
    if !x.is_replayed() {
        check_limit("k", k.into(), K_MAX)?;
        check_limit("depth", depth.into(), DEPTH_MAX)?;
    }
    x.admit(bytes.saturating_add(u64::from(k) * Heap::ENTRY_BYTES as u64))?;
    let heap = Heap::new((0..k).map(|_| Entry::default()), x.shard.hasher.state().clone());
    x.store_extension(&key, TopK { width, depth, decay, buckets: Paged::new(bytes as usize), heap, additions: 0 }, Expiry::Clear);
    x.changed(&key);
    r.ok();
    Ok(())
}

pub(crate) static ADD: ShardCommand = Command {
    spec: Spec {
        name: "topk.add",
        summary: "Counts items, and returns those that they expel from a Top-K list.",
        arity: -3,
        args: &[KEY, ITEMS],
        ..ADDING
    },
    run: add,
};

fn add(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(1));
    let list = x.extension_mut::<TopK>(&key)?.ok_or(NO_KEY)?;
    r.array(a.len() - 2);
    a.from(2).iter().for_each(|item| write_expelled(list.add(item, 1).as_deref(), r));
    x.changed(&key);
    Ok(())
}

pub(crate) static INCRBY: ShardCommand = Command {
    spec: Spec {
        name: "topk.incrby",
        summary: "Adds to the counts of items, and returns those that they expel from a Top-K list.",
        arity: -4,
        args: &[KEY, INCREMENTS],
        ..ADDING
    },
    run: incrby,
};

/// Stops at an invalid increment, as Redis does. Redis then leaves its reply incomplete; here each remaining item gets the error.
fn incrby(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    if !a.len().is_multiple_of(2) {
        return Err(Error::wrong_arity(x.spec.name));
    }
    let (key, mut has_failed) = (x.key(a.at(1)), false);
    let list = x.extension_mut::<TopK>(&key)?.ok_or(NO_KEY)?;
    r.array(a.len() / 2 - 1);
    for at in (2..a.len()).step_by(2) {
        if !has_failed && let Some(increment @ 0..=INCREMENT_MAX) = parse_i64(a.at(at + 1)) {
            write_expelled(list.add(a.at(at), increment as u32).as_deref(), r);
        } else {
            has_failed = true;
            r.error(&INVALID_INCREMENT);
        }
    }
    x.changed(&key);
    Ok(())
}

fn write_expelled(item: Option<&[u8]>, r: &mut Reply<'_>) {
    match item {
        Some(item) => r.bulk(item),
        None => r.null(),
    }
}

pub(crate) static QUERY: ShardCommand = Command {
    spec: Spec {
        name: "topk.query",
        summary: "Tells whether items are in a Top-K list.",
        complexity: "O(1) for each item",
        ..ASKING
    },
    run: query,
};

fn query(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let list = find(x, a)?;
    r.array(a.len() - 2);
    a.from(2).iter().for_each(|item| r.boolean(list.is_listed(item)));
    Ok(())
}

pub(crate) static COUNT: ShardCommand = Command {
    spec: Spec { name: "topk.count", summary: "Estimates the counts of items.", complexity: "O(depth) for each item", ..ASKING },
    run: count,
};

fn count(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let list = find(x, a)?;
    r.array(a.len() - 2);
    a.from(2).iter().for_each(|item| r.integer(list.estimate(item).into()));
    Ok(())
}

pub(crate) static LIST: ShardCommand = Command {
    spec: Spec {
        name: "topk.list",
        summary: "Returns the items of a Top-K list, the most frequent first.",
        complexity: "O(k log k)",
        arity: -2,
        args: &[KEY, Arg::new("withcount", ArgKind::PureToken).token("WITHCOUNT").flags(ArgFlags::OPTIONAL)],
        ..reading(&IDENTITY)
    },
    run: list,
};

fn list(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let has_counts = match a.len() {
        2 => false,
        // Redis takes any prefix of the word.
        3 if b"withcount".starts_with(&a.at(2).to_ascii_lowercase()) => true,
        3 => return Err(Error::Text("WITHCOUNT keyword expected")),
        _ => return Err(Error::wrong_arity(x.spec.name)),
    };
    let mut entries: Vec<&Entry> = find(x, a)?.heap.entries().filter(|entry| entry.count > 0).collect();
    entries.sort_by_key(|entry| Reverse(entry.count));
    r.array(entries.len() * if has_counts { 2 } else { 1 });
    for entry in entries {
        r.bulk(&entry.item);
        if has_counts {
            r.integer(entry.count.into());
        }
    }
    Ok(())
}

pub(crate) static INFO: ShardCommand = Command {
    spec: Spec { name: "topk.info", summary: "Describes a Top-K list.", acl: AclCategory::FAST, ..reading(&IDENTITY) },
    run: info,
};

fn info(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let list = find(x, a)?;
    r.map(4);
    for (name, number) in [("k", list.heap.k() as i64), ("width", list.width.into()), ("depth", list.depth.into())] {
        r.simple(name);
        r.integer(number);
    }
    r.simple("decay");
    r.double(list.decay);
    Ok(())
}

fn find<'x>(x: &'x mut Exec<'_>, a: Args<'_>) -> Result<&'x TopK, Error> {
    x.extension(&x.key(a.at(1)))?.ok_or(NO_KEY)
}
