//! The commands that create or change a cuckoo filter.

use super::IDENTITY;
use super::codec::from_header;
use super::table::Probe;
use super::value::{BUCKET_SIZE_MAX, Compaction, Cuckoo, KICKS_MAX, Shape, TOO_MANY_TABLES};
use crate::command::{AclCategory, Arg, ArgKind, Args, Command, Flags, KeyAccess, KeySpec, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::number::parse_i64;
use crate::reply::Reply;
use crate::settings::FilterSettings;
use crate::types::Allowance;
use crate::types::filter::commands::{
    self, BAD_CAPACITY, CAPACITY, DATA, EXPANSION, ITEMS, ITERATOR, Items, KEY, NOCREATE, NOT_FOUND, UNKNOWN_ARGUMENT,
    find_option, within, writing,
};
use crate::types::filter::{Added, CAPACITY_MAX, EXPANSION_MAX, Filter};

const WRITING: Spec = writing(&IDENTITY);
const INSERTING: Spec = Spec {
    arity: -4,
    args: &[KEY, Arg::option("capacity", "CAPACITY", ArgKind::Integer), NOCREATE, ITEMS.token("ITEMS")],
    ..WRITING
};
const SHRINKING: Spec = Spec { flags: Flags::WRITE.with(Flags::MODULE).with(Flags::FAST), ..WRITING };

/// What a command does with an item that the filter may have already.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Duplicates {
    Add,
    Skip,
}

pub(crate) static RESERVE: ShardCommand = Command {
    spec: Spec {
        name: "cf.reserve",
        summary: "Creates an empty cuckoo filter.",
        complexity: "O(1)",
        arity: -3,
        acl: AclCategory::FAST,
        args: &[
            KEY,
            CAPACITY,
            Arg::option("bucketsize", "BUCKETSIZE", ArgKind::Integer),
            Arg::option("maxiterations", "MAXITERATIONS", ArgKind::Integer),
            EXPANSION,
        ],
        ..WRITING
    },
    run: reserve,
};

fn reserve(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    if a.len().is_multiple_of(2) {
        return Err(Error::wrong_arity(x.spec.name));
    }
    let (capacity, mut plan) = (parse_i64(a.at(2)).ok_or(BAD_CAPACITY)?, x.settings().filters);
    for (name, least, most, field) in [
        ("MAXITERATIONS", 1, KICKS_MAX, &mut plan.cf_max_iterations),
        ("BUCKETSIZE", 1, BUCKET_SIZE_MAX, &mut plan.cf_bucket_size),
        ("EXPANSION", 0, EXPANSION_MAX, &mut plan.cf_expansion_factor),
    ] {
        let Some(at) = find_option(a, name) else { continue };
        let number = a.get(at + 1).and_then(parse_i64).ok_or_else(|| Error::Owned(format!("Couldn't parse {name}")))?;
        *field = within(number, least..=most)
            .ok_or_else(|| Error::Owned(format!("{name}: value must be in the range [{least}, {most}]")))?;
    }
    let capacity = within(capacity, 2 * plan.cf_bucket_size..=CAPACITY_MAX)
        .ok_or(Error::Text("Capacity must be in the range [2 * BUCKETSIZE, 1073741824]"))?;
    commands::reserve(x, a, r, |allowance| create(capacity, &plan, allowance))
}

fn create(capacity: u64, plan: &FilterSettings, allowance: Allowance) -> Result<Cuckoo, Error> {
    let shape = Shape {
        buckets: (capacity / plan.cf_bucket_size).next_power_of_two(),
        bucket_size: plan.cf_bucket_size,
        kicks: plan.cf_max_iterations,
        expansion: if plan.cf_expansion_factor == 0 { 0 } else { plan.cf_expansion_factor.next_power_of_two() },
    };
    Cuckoo::new(shape, 1, allowance)
}

pub(crate) static ADD: ShardCommand = Command {
    spec: Spec { name: "cf.add", summary: "Adds an item to a cuckoo filter.", ..WRITING },
    run: |x, a, r| add(x, a, r, Items::One, Duplicates::Add, Some(x.settings().filters.cf_initial_size)),
};

pub(crate) static ADDNX: ShardCommand = Command {
    spec: Spec { name: "cf.addnx", summary: "Adds an item to a cuckoo filter that does not have it.", ..WRITING },
    run: |x, a, r| add(x, a, r, Items::One, Duplicates::Skip, Some(x.settings().filters.cf_initial_size)),
};

pub(crate) static INSERT: ShardCommand = Command {
    spec: Spec { name: "cf.insert", summary: "Adds items to a cuckoo filter.", ..INSERTING },
    run: |x, a, r| insert(x, a, r, Duplicates::Add),
};

pub(crate) static INSERTNX: ShardCommand = Command {
    spec: Spec { name: "cf.insertnx", summary: "Adds those items to a cuckoo filter that it does not have.", ..INSERTING },
    run: |x, a, r| insert(x, a, r, Duplicates::Skip),
};

fn insert(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>, duplicates: Duplicates) -> CommandResult {
    let (mut capacity, mut creates, mut words) = (x.settings().filters.cf_initial_size, true, a.from(2).iter());
    let least = if x.is_replayed() { 2 } else { 2 * x.settings().filters.cf_bucket_size };
    let mut next = || words.next().ok_or_else(|| Error::wrong_arity(x.spec.name));
    loop {
        // Redis knows an option by its first letter.
        match next()? {
            [b'i' | b'I', ..] => break,
            [b'n' | b'N', ..] => creates = false,
            [b'c' | b'C', ..] => {
                capacity = within(parse_i64(next()?).ok_or(BAD_CAPACITY)?, least..=CAPACITY_MAX)
                    .ok_or(Error::Text("Capacity must be in the range [cf-bucket-size * 2, 1073741824]"))?;
            }
            _ => return Err(UNKNOWN_ARGUMENT),
        }
    }
    match words.len() {
        0 => Err(Error::wrong_arity(x.spec.name)),
        count => add(x, a, r, Items::From(a.len() - count), duplicates, creates.then_some(capacity)),
    }
}

/// Without a capacity the filter must exist.
fn add(
    x: &mut Exec<'_>,
    a: Args<'_>,
    r: &mut Reply<'_>,
    items: Items,
    duplicates: Duplicates,
    capacity: Option<u64>,
) -> CommandResult {
    let allowance = x.allowance();
    let new = |x: &Exec<'_>| create(capacity.ok_or(NOT_FOUND)?, &x.settings().filters, allowance);
    // As in Redis, the directive is checked once for each command, even if the items need no new table.
    let tables_max = if x.is_replayed() { usize::MAX } else { x.settings().filters.cf_max_expansions as usize };
    let check = |filter: &Cuckoo| if filter.tables.len() < tables_max { Ok(()) } else { Err(TOO_MANY_TABLES) };
    commands::add_items(x, (a, items), r, new, check, |filter, item, r| {
        let (probe, skips) = (Probe::of(item), duplicates == Duplicates::Skip);
        let added = if skips && filter.has(probe) { Added::Present } else { filter.add(probe, allowance)? };
        match added {
            Added::NoRoom if items == Items::One => return Err(Error::Text("Filter is full")),
            _ if items == Items::One || (r.resp3 && !skips) => r.boolean(added == Added::New),
            Added::New => r.integer(1),
            Added::Present => r.integer(0),
            Added::NoRoom => r.integer(-1),
        }
        Ok(added)
    })
}

pub(crate) static DEL: ShardCommand = Command {
    spec: Spec { name: "cf.del", summary: "Removes one occurrence of an item from a cuckoo filter.", ..SHRINKING },
    run: del,
};

fn del(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(1));
    let Ok(Some(filter)) = x.extension_mut::<Cuckoo>(&key) else { return Err(Error::Text("Not found")) };
    let is_removed = filter.remove(Probe::of(a.at(2)));
    if is_removed {
        x.changed(&key);
    }
    r.boolean(is_removed);
    Ok(())
}

/// Redis flags this command as read-only, which lets a replica's client make it differ from its primary.
pub(crate) static COMPACT: ShardCommand = Command {
    spec: Spec {
        name: "cf.compact",
        summary: "Moves the items of a cuckoo filter to its older sub-filters.",
        complexity: "O(N) in the size of the filter",
        arity: 2,
        keys: &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::ACCESS).with(KeyAccess::UPDATE))],
        args: &[KEY],
        ..SHRINKING
    },
    run: compact,
};

fn compact(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(1));
    let Ok(Some(filter)) = x.extension_mut::<Cuckoo>(&key) else { return Err(Error::Text("Cuckoo filter was not found")) };
    filter.compact(Compaction::AllTables);
    x.changed(&key);
    r.ok();
    Ok(())
}

pub(crate) static LOADCHUNK: ShardCommand = Command {
    spec: Spec {
        name: "cf.loadchunk",
        summary: "Loads a chunk that CF.SCANDUMP has returned.",
        complexity: "O(N) in the size of the chunk",
        arity: 4,
        args: &[KEY, ITERATOR, DATA],
        ..WRITING
    },
    run: loadchunk,
};

fn loadchunk(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (key, data) = (x.key(a.at(1)), a.at(3));
    let iterator = parse_i64(a.at(2)).filter(|iterator| *iterator != 0).ok_or(Error::Text("Invalid position"))?;
    if iterator == 1 {
        return commands::reserve(x, a, r, |allowance| from_header(data, allowance));
    }
    match x.extension_mut::<Cuckoo>(&key)?.ok_or(NOT_FOUND)?.locate_chunk(iterator, data) {
        Some((slots, at)) if !data.is_empty() && at + data.len() <= slots.len() => slots.write(at, data),
        _ => return Err(Error::Text("Couldn't load chunk!")),
    }
    x.changed(&key);
    r.ok();
    Ok(())
}
