//! The commands that read a Bloom filter.

use super::IDENTITY;
use super::value::{Bloom, Shape, option};
use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::number::parse_i64;
use crate::reply::Reply;
use crate::types::filter::Filter;
use crate::types::filter::commands::{ITEMS, ITERATOR, KEY, existing, exists, mexists, reading, write_chunk};

const READING: Spec = reading(&IDENTITY);
const DESCRIBING: Spec = Spec { complexity: "O(N) in the number of sub-filters", arity: 2, args: &[KEY], ..READING };

/// What Redis adds to the arrays in the size of BF.INFO: once, and for each sub-filter.
const CHAIN_BYTES: usize = 32;
const SUB_FILTER_BYTES: usize = 64;

pub(crate) static EXISTS: ShardCommand = Command {
    spec: Spec { name: "bf.exists", member_at: 2, summary: "Tells whether a Bloom filter may have an item.", ..READING },
    run: exists::<Bloom>,
};

pub(crate) static MEXISTS: ShardCommand = Command {
    spec: Spec {
        name: "bf.mexists",
        summary: "Tells for each item whether a Bloom filter may have it.",
        arity: -3,
        args: &[KEY, ITEMS],
        ..READING
    },
    run: mexists::<Bloom>,
};

pub(crate) static CARD: ShardCommand = Command {
    spec: Spec {
        name: "bf.card",
        summary: "Counts the items that were added to a Bloom filter.",
        since: "2.4.4",
        acl: AclCategory::FAST,
        ..DESCRIBING
    },
    run: card,
};

fn card(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    r.integer(x.extension(&x.key(a.at(1)))?.map_or(0, Bloom::items) as i64);
    Ok(())
}

const FIGURES: &[Arg] = &[
    Arg::new("capacity", ArgKind::PureToken).token("CAPACITY"),
    Arg::new("size", ArgKind::PureToken).token("SIZE"),
    Arg::new("filters", ArgKind::PureToken).token("FILTERS"),
    Arg::new("items", ArgKind::PureToken).token("ITEMS"),
    Arg::new("expansion", ArgKind::PureToken).token("EXPANSION"),
];

pub(crate) static INFO: ShardCommand = Command {
    spec: Spec {
        name: "bf.info",
        summary: "Describes a Bloom filter.",
        arity: -2,
        acl: AclCategory::FAST,
        args: &[KEY, Arg::new("figure", ArgKind::OneOf(FIGURES)).flags(ArgFlags::OPTIONAL)],
        ..DESCRIBING
    },
    run: info,
};

fn info(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    if a.len() > 3 {
        return Err(Error::wrong_arity(x.spec.name));
    }
    let filter: &Bloom = existing(x, a)?;
    let mut figures: &[(&str, Option<u64>)] = &[
        ("Capacity", Some(filter.chain.iter().fold(0, |sum, sub| sub.shape.capacity.wrapping_add(sum)))),
        ("Size", Some((CHAIN_BYTES + SUB_FILTER_BYTES * filter.chain.len() + filter.array_bytes()) as u64)),
        ("Number of filters", Some(filter.chain.len() as u64)),
        ("Number of items inserted", Some(filter.items())),
        ("Expansion rate", filter.scales().then_some(filter.expansion.into())),
    ];
    if a.len() == 3 {
        let at = FIGURES.iter().position(|figure| a.is(2, figure.name)).ok_or(Error::Text("Invalid information value"))?;
        figures = &figures[at..=at];
    }
    let has_names = r.resp3 || figures.len() > 1;
    if has_names {
        r.map(figures.len())
    } else {
        r.array(1)
    }
    for (name, figure) in figures {
        if has_names {
            r.simple(name);
        }
        match figure {
            Some(figure) => r.integer(*figure as i64),
            None => r.null(),
        }
    }
    Ok(())
}

pub(crate) static DEBUG: ShardCommand = Command {
    spec: Spec { name: "bf.debug", summary: "Describes the sub-filters of a Bloom filter.", ..DESCRIBING },
    run: debug,
};

fn debug(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let filter: &Bloom = existing(x, a)?;
    let width = if filter.options & option::WIDE_HASH == 0 { 32 } else { 64 };
    r.array(1 + filter.chain.len());
    r.bulk(format!("size:{}", filter.items()).as_bytes());
    for sub in &filter.chain {
        let Shape { capacity, error_rate, hashes, bits, .. } = sub.shape;
        let (bytes, items, rate) = (sub.array.len(), sub.items, rate_text(error_rate));
        let line =
            format!("bytes:{bytes} bits:{bits} hashes:{hashes} hashwidth:{width} capacity:{capacity} size:{items} ratio:{rate}");
        r.bulk(line.as_bytes());
    }
    Ok(())
}

/// A number between 0 and 1 as C's `%g` writes it.
fn rate_text(rate: f64) -> String {
    let trimmed = |digits: &str| digits.trim_end_matches('0').trim_end_matches('.').to_owned();
    let scientific = format!("{rate:.5e}");
    let (digits, exponent) = scientific.split_once("e-").unwrap_or_default();
    match exponent.parse::<usize>().unwrap_or(0) {
        exponent @ ..=4 => trimmed(&format!("{rate:.*}", 5 + exponent)),
        exponent => format!("{}e-{exponent:02}", trimmed(digits)),
    }
}

pub(crate) static SCANDUMP: ShardCommand = Command {
    spec: Spec {
        name: "bf.scandump",
        summary: "Returns the next chunk of a Bloom filter.",
        complexity: "O(N) in the size of the chunk",
        args: &[KEY, ITERATOR],
        ..READING
    },
    run: scandump,
};

fn scandump(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let filter: &Bloom = existing(x, a)?;
    if !write_chunk(filter, parse_i64(a.at(2)).ok_or(Error::Text("Second argument must be numeric"))?, r)? {
        r.array(2);
        r.integer(0);
        r.bulk(b"");
    }
    Ok(())
}
