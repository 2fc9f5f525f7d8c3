//! The commands that read a cuckoo filter.

use super::IDENTITY;
use super::table::Probe;
use super::value::{Cuckoo, Shape};
use crate::command::{AclCategory, Args, Command, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::number::parse_i64;
use crate::reply::Reply;
use crate::types::filter::Filter;
use crate::types::filter::commands::{ITEMS, ITERATOR, KEY, existing, exists, mexists, reading, write_chunk};

const READING: Spec = reading(&IDENTITY);
const DESCRIBING: Spec = Spec { complexity: "O(N) in the number of sub-filters", arity: 2, args: &[KEY], ..READING };

/// What Redis adds to the slots in the size of CF.INFO: once, and for each sub-filter.
const CHAIN_BYTES: usize = 40;
const TABLE_BYTES: usize = 16;

pub(crate) static EXISTS: ShardCommand = Command {
    spec: Spec { name: "cf.exists", summary: "Tells whether a cuckoo filter may have an item.", ..READING },
    run: exists::<Cuckoo>,
};

pub(crate) static MEXISTS: ShardCommand = Command {
    spec: Spec {
        name: "cf.mexists",
        summary: "Tells for each item whether a cuckoo filter may have it.",
        arity: -3,
        args: &[KEY, ITEMS],
        ..READING
    },
    run: mexists::<Cuckoo>,
};

pub(crate) static COUNT: ShardCommand = Command {
    spec: Spec { name: "cf.count", summary: "Estimates how often a cuckoo filter has an item.", ..READING },
    run: count,
};

fn count(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let probe = Probe::of(a.at(2));
    r.integer(existing::<Cuckoo>(x, a).map_or(0, |filter| filter.tables.iter().map(|table| table.count(probe) as i64).sum()));
    Ok(())
}

pub(crate) static INFO: ShardCommand = Command {
    spec: Spec { name: "cf.info", summary: "Describes a cuckoo filter.", acl: AclCategory::FAST, ..DESCRIBING },
    run: info,
};

fn info(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let filter: &Cuckoo = existing(x, a)?;
    let figures = [
        ("Size", (CHAIN_BYTES + TABLE_BYTES * filter.tables.len() + filter.array_bytes()) as u64),
        ("Number of buckets", filter.shape.buckets),
        ("Number of filters", filter.tables.len() as u64),
        ("Number of items inserted", filter.items),
        ("Number of items deleted", filter.deleted),
        ("Bucket size", filter.shape.bucket_size),
        ("Expansion rate", filter.shape.expansion),
        ("Max iterations", filter.shape.kicks),
    ];
    r.map(figures.len());
    for (name, figure) in figures {
        r.simple(name);
        r.integer(figure as i64);
    }
    Ok(())
}

pub(crate) static DEBUG: ShardCommand =
    Command { spec: Spec { name: "cf.debug", summary: "Describes a cuckoo filter in one line.", ..DESCRIBING }, run: debug };

fn debug(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let Cuckoo { shape: Shape { buckets, bucket_size, kicks, expansion }, items, deleted, tables } = existing(x, a)?;
    let counts = format!("buckets:{buckets} items:{items} deletes:{deleted} filters:{}", tables.len());
    r.bulk(format!("bktsize:{bucket_size} {counts} max_iterations:{kicks} expansion:{expansion}").as_bytes());
    Ok(())
}

pub(crate) static SCANDUMP: ShardCommand = Command {
    spec: Spec {
        name: "cf.scandump",
        summary: "Returns the next chunk of a cuckoo filter.",
        complexity: "O(N) in the size of the chunk",
        args: &[KEY, ITERATOR],
        ..READING
    },
    run: scandump,
};

fn scandump(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let iterator = parse_i64(a.at(2)).filter(|iterator| *iterator >= 0).ok_or(Error::Text("Invalid position"))?;
    let filter: &Cuckoo = existing(x, a)?;
    // As in Redis, a filter without items has not even a header.
    if filter.items == 0 || !write_chunk(filter, iterator, r)? {
        r.array(2);
        r.integer(0);
        r.null();
    }
    Ok(())
}
