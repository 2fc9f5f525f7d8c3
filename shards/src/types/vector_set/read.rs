//! The reading commands other than VSIM.

use super::syntax::{ELEMENT, KEY, READING, bulk_or_null, score, wrong_arity};
use super::value::VectorSet;
use crate::command::{Arg, ArgFlags, ArgKind, Args, Command, Flags, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::family::elements::check_draws;
use crate::number::parse_i64;
use crate::random::Random;
use crate::reply::Reply;
use kvvector::set::{Projection, Quantization};
use std::collections::BTreeMap;

const FAST: Spec = Spec { flags: READING.flags.with(Flags::FAST), ..READING };
const COUNT: Arg = Arg::new("count", ArgKind::Integer).flags(ArgFlags::OPTIONAL);

pub(crate) static VCARD: ShardCommand = Command {
    spec: Spec { name: "vcard", summary: "Counts the elements of a vector set.", arity: 2, args: &[KEY], ..FAST },
    run: vcard,
};

fn vcard(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    r.integer(find_set(x, a)?.map_or(0, |set| set.vectors.count()) as i64);
    Ok(())
}

pub(crate) static VDIM: ShardCommand = Command {
    spec: Spec { name: "vdim", summary: "Returns the dimension of a vector set.", arity: 2, args: &[KEY], ..FAST },
    run: vdim,
};

fn vdim(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    r.integer(find_set(x, a)?.ok_or(Error::Text("ERR key does not exist"))?.vectors.shape().dim as i64);
    Ok(())
}

pub(crate) static VISMEMBER: ShardCommand = Command {
    spec: Spec {
        name: "vismember",
        summary: "Tells whether a vector set has an element.",
        arity: 3,
        args: &[KEY, ELEMENT],
        since: "8.2.0",
        ..READING
    },
    run: vismember,
};

fn vismember(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    r.boolean(find_element(x, a)?.is_some());
    Ok(())
}

pub(crate) static VGETATTR: ShardCommand = Command {
    spec: Spec { name: "vgetattr", summary: "Returns an element's attributes.", arity: 3, args: &[KEY, ELEMENT], ..FAST },
    run: vgetattr,
};

fn vgetattr(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    bulk_or_null(r, find_element(x, a)?.and_then(|(set, node)| set.elements.attributes(node)));
    Ok(())
}

pub(crate) static VEMB: ShardCommand = Command {
    spec: Spec {
        name: "vemb",
        summary: "Returns an element's vector.",
        arity: -3,
        args: &[KEY, ELEMENT, Arg::option("raw", "RAW", ArgKind::PureToken)],
        ..FAST
    },
    run: vemb,
};

fn vemb(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    if !(3..a.len()).all(|at| a.is(at, "raw")) {
        return Err(Error::Text("ERR invalid option"));
    }
    match find_element(x, a)?.map(|(set, node)| (set.vectors.shape(), set.vectors.vector(node))) {
        None => r.null(),
        Some((shape, vector)) if a.len() == 3 => {
            r.array(shape.dim);
            shape.dequantize(&vector).into_iter().for_each(|component| r.double(component.into()));
        }
        Some((shape, vector)) => {
            let has_range = shape.quantization == Quantization::Int8;
            r.array(3 + usize::from(has_range));
            r.simple(name_of(shape.quantization));
            r.bulk(&vector.bytes);
            r.double(vector.norm.into());
            if has_range {
                r.double(vector.range.into());
            }
        }
    }
    Ok(())
}

pub(crate) static VLINKS: ShardCommand = Command {
    spec: Spec {
        name: "vlinks",
        summary: "Returns an element's neighbours on each level of the graph.",
        arity: -3,
        args: &[KEY, ELEMENT, Arg::option("withscores", "WITHSCORES", ArgKind::PureToken)],
        ..FAST
    },
    run: vlinks,
};

fn vlinks(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let has_scores = a.is(3, "withscores");
    if a.len() != 3 + usize::from(has_scores) {
        return Err(wrong_arity(a));
    }
    let Some((set, node)) = find_element(x, a)? else {
        r.null();
        return Ok(());
    };
    r.array(set.vectors.links(node).len());
    for links in set.vectors.links(node).rev() {
        if has_scores {
            r.map(links.len())
        } else {
            r.array(links.len())
        }
        for &link in links {
            r.bulk(set.elements.name(link));
            if has_scores {
                r.double((score(set.vectors.distance(node, link)) as f32).into());
            }
        }
    }
    Ok(())
}

pub(crate) static VINFO: ShardCommand =
    Command { spec: Spec { name: "vinfo", summary: "Describes a vector set.", arity: 2, args: &[KEY], ..FAST }, run: vinfo };

fn vinfo(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let Some(VectorSet { elements, vectors, projection }) = find_set(x, a)? else {
        r.null_array();
        return Ok(());
    };
    let figures = [
        ("hnsw-m", vectors.m()),
        ("vector-dim", vectors.shape().dim),
        ("projection-input-dim", projection.as_ref().map_or(0, Projection::input_dim)),
        ("size", vectors.count()),
        ("max-level", vectors.highest_level().into()),
        ("attributes-count", elements.with_attributes()),
        // Redis numbers the sets of a process, and no file holds that number.
        ("vset-uid", 0),
        ("hnsw-max-node-uid", vectors.count()),
    ];
    r.map(1 + figures.len());
    r.simple("quant-type");
    r.simple(name_of(vectors.shape().quantization));
    for (name, figure) in figures {
        r.simple(name);
        r.integer(figure as i64);
    }
    Ok(())
}

pub(crate) static VRANDMEMBER: ShardCommand = Command {
    spec: Spec {
        name: "vrandmember",
        summary: "Returns random elements of a vector set.",
        arity: -2,
        args: &[KEY, COUNT],
        ..READING
    },
    run: vrandmember,
};

fn vrandmember(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let mut repeats = x.repeats();
    if a.len() > 3 {
        return Err(wrong_arity(a));
    }
    let count = a.get(2).map(|word| parse_i64(word).ok_or(Error::Text("ERR COUNT value is not an integer"))).transpose()?;
    let mut random = Random::new(x.shard.random.next());
    let Some(set) = (if count == Some(0) { None } else { find_set(x, a)? }) else {
        if count.is_some() {
            r.array(0)
        } else {
            r.null()
        }
        return Ok(());
    };
    let (size, name) = (set.vectors.count() as u64, |node: u64| set.elements.name(node as u32));
    match count {
        None => r.bulk(name(random.below(size))),
        Some(count @ ..0) => {
            let count = count.checked_neg().ok_or(Error::OutOfRange)?;
            check_draws(count as u64, r)?;
            r.array(count as usize);
            for _ in 0..count {
                r.bulk(name(random.below(size)));
                repeats.note((), r)?;
                if r.is_dropped() {
                    break;
                }
            }
        }
        Some(count) if count as u64 >= size => {
            r.array(size as usize);
            (0..size).for_each(|node| r.bulk(name(node)));
        }
        Some(count) => {
            r.array(count as usize);
            shuffled(size, random).take(count as usize).for_each(|node| r.bulk(name(node)));
        }
    }
    Ok(())
}

/// The numbers below `size` by the shuffle of Fisher and Yates. Only displaced numbers are stored.
fn shuffled(size: u64, mut random: Random) -> impl Iterator<Item = u64> {
    let mut displaced = BTreeMap::new();
    (0..size).map(move |at| {
        let (drawn, first) = (at + random.below(size - at), displaced.get(&at).copied().unwrap_or(at));
        displaced.insert(drawn, first).unwrap_or(drawn)
    })
}

pub(crate) static VRANGE: ShardCommand = Command {
    spec: Spec {
        name: "vrange",
        summary: "Returns the elements of a vector set in a lexicographical range.",
        arity: -4,
        args: &[KEY, Arg::new("start", ArgKind::String), Arg::new("end", ArgKind::String), COUNT],
        since: "8.4.0",
        ..READING
    },
    run: vrange,
};

fn vrange(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    if a.len() > 5 {
        return Err(wrong_arity(a));
    }
    let count = a.get(4).map_or(Some(-1), parse_i64).ok_or(Error::Text("ERR invalid COUNT value"))?;
    let bound = |at, error| match a.at(at) {
        word @ ([b'-' | b'+'] | [b'[' | b'(', _, ..]) => Ok((word[0], &word[1..])),
        _ => Err(Error::Text(error)),
    };
    let (start_mark, start) = bound(2, "ERR invalid start range format")?;
    let (end_mark, end) = bound(3, "ERR invalid end range format")?;
    if start_mark == b'+' || end_mark == b'-' {
        return Err(Error::Text("ERR '-' can only be used as first argument, '+' only as second"));
    }
    let Some(VectorSet { elements, .. }) = find_set(x, a)? else {
        r.array(0);
        return Ok(());
    };
    let first = elements.rank(|name| name < start || (start_mark == b'(' && name == start));
    let beyond = elements.rank(|name| end_mark == b'+' || name < end || (end_mark == b'[' && name == end));
    let count = beyond.saturating_sub(first).min(usize::try_from(count).unwrap_or(usize::MAX));
    r.array(count);
    elements.names(first..first + count).for_each(|name| r.bulk(name));
    Ok(())
}

fn find_set<'x>(x: &'x mut Exec<'_>, a: Args<'_>) -> Result<Option<&'x VectorSet>, Error> {
    x.extension(&x.key(a.at(1)))
}

fn find_element<'x>(x: &'x mut Exec<'_>, a: Args<'_>) -> Result<Option<(&'x VectorSet, u32)>, Error> {
    Ok(find_set(x, a)?.and_then(|set| Some((set, set.elements.find(a.at(2))?))))
}

fn name_of(quantization: Quantization) -> &'static str {
    match quantization {
        Quantization::Float => "f32",
        Quantization::Int8 => "int8",
        Quantization::Binary => "bin",
    }
}
