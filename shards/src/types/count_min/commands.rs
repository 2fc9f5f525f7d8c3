//! The commands CMS.*. As in Redis, most of their errors have no code.

use super::IDENTITY;
use super::value::CountMin;
use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::keyspace::Expiry;
use crate::number::{parse_f64, parse_i64};
use crate::reply::Reply;
use crate::types::paged::Paged;
use crate::types::sketch::{DEPTH_MAX, INCREMENTS, ITEMS, KEY, MERGED_KEYS, check_limit, looked_up, reading, several, writing};
use smallvec::SmallVec;

const CREATING: Spec = Spec { arity: 4, acl: AclCategory::FAST, ..writing(&IDENTITY) };
const NO_KEY: Error = Error::Text("CMS: key does not exist");

pub(crate) static INITBYDIM: ShardCommand = Command {
    spec: Spec {
        name: "cms.initbydim",
        summary: "Creates a Count-Min sketch with a width and a depth.",
        args: &[KEY, Arg::new("width", ArgKind::Integer), Arg::new("depth", ArgKind::Integer)],
        ..CREATING
    },
    run: |x, a, r| create(x, a, r, given_dimensions(a)),
};

fn given_dimensions(a: Args<'_>) -> Result<(u64, u64), Error> {
    let positive = |at, error| parse_i64(a.at(at)).filter(|number| *number > 0).ok_or(Error::Text(error));
    Ok((positive(2, "CMS: invalid width")? as u64, positive(3, "CMS: invalid depth")? as u64))
}

pub(crate) static INITBYPROB: ShardCommand = Command {
    spec: Spec {
        name: "cms.initbyprob",
        summary: "Creates a Count-Min sketch for an error, and a probability of exceeding it.",
        args: &[KEY, Arg::new("error", ArgKind::Double), Arg::new("probability", ArgKind::Double)],
        ..CREATING
    },
    run: |x, a, r| create(x, a, r, derived_dimensions(a)),
};

fn derived_dimensions(a: Args<'_>) -> Result<(u64, u64), Error> {
    let fraction = |at, error| parse_f64(a.at(at)).filter(|number| *number > 0.0 && *number < 1.0).ok_or(Error::Text(error));
    let (error, probability) = (fraction(2, "CMS: invalid overestimation value")?, fraction(3, "CMS: invalid prob value")?);
    // Single precision and the base 10 give Redis's depth near the powers of two.
    Ok(((2.0 / error).ceil() as u64, ((probability as f32).log10() / -std::f32::consts::LOG10_2).ceil() as u64))
}

/// An existing key is reported before an error in the dimensions.
fn create(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>, dimensions: Result<(u64, u64), Error>) -> CommandResult {
    let key = x.key(a.at(1));
    if x.exists(&key) {
        return Err(Error::Text("CMS: key already exists"));
    }
    let (width, depth) = dimensions?;
    let bytes = x.admit(CountMin::bytes_for(width, depth).ok_or(Error::Text("CMS: invalid init arguments"))?)?;
    if !x.is_replayed() {
        check_limit("depth", depth, DEPTH_MAX)?;
    }
    let sketch = CountMin { width: width as u32, depth: depth as u32, count: 0, counters: Paged::new(bytes) };
    x.store_extension(&key, sketch, Expiry::Clear);
    x.changed(&key);
    // A replica's C library may round the logarithm differently.
    x.effect(&[b"CMS.INITBYDIM", key.bytes, width.to_string().as_bytes(), depth.to_string().as_bytes()]);
    r.ok();
    Ok(())
}

pub(crate) static INCRBY: ShardCommand = Command {
    spec: Spec {
        name: "cms.incrby",
        summary: "Adds to the counts of items in a Count-Min sketch.",
        complexity: "O(depth) for each item",
        arity: -4,
        args: &[KEY, INCREMENTS],
        ..writing(&IDENTITY)
    },
    run: incrby,
};

fn incrby(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    if !a.len().is_multiple_of(2) {
        return Err(Error::wrong_arity(x.spec.name));
    }
    let key = x.key(a.at(1));
    let sketch = x.extension_mut::<CountMin>(&key)?.ok_or(NO_KEY)?;
    let mut increments = SmallVec::<u64, 8>::new();
    for word in a.from(3).iter().step_by(2) {
        let number = parse_i64(word).ok_or(Error::Text("CMS: Cannot parse number"))?;
        increments.push(number.try_into().map_err(|_| Error::Text("CMS: Number cannot be negative"))?);
    }
    r.array(increments.len());
    for (item, increment) in a.from(2).iter().step_by(2).zip(increments) {
        match sketch.add(item, increment) {
            u32::MAX => r.error_text("CMS: INCRBY overflow"),
            estimate => r.integer(estimate.into()),
        }
    }
    x.changed(&key);
    Ok(())
}

pub(crate) static MERGE: ShardCommand = Command {
    spec: Spec {
        name: "cms.merge",
        summary: "Sets a Count-Min sketch to the weighted sum of others.",
        complexity: "O(width * depth) for each source",
        arity: -4,
        keys: MERGED_KEYS,
        args: &[
            KEY,
            Arg::new("numkeys", ArgKind::Integer),
            several("source", ArgKind::Key(1)),
            Arg::new("weight", ArgKind::Integer).token("WEIGHTS").flags(ArgFlags::OPTIONAL.with(ArgFlags::MULTIPLE)),
        ],
        ..writing(&IDENTITY)
    },
    run: merge,
};

fn merge(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (names, weight_words) = sources_and_weights(a)?;
    let (key, mut weights) = (x.key(a.at(1)), Vec::new());
    let dimensions = x.extension_mut::<CountMin>(&key)?.map(|sketch| (sketch.width, sketch.depth)).ok_or(NO_KEY)?;
    for (at, name) in names.iter().enumerate() {
        weights.push(weight_words.get(at).map_or(Some(1), parse_i64).ok_or(Error::Text("CMS: invalid weight value"))?);
        let source = x.extension::<CountMin>(&x.key(name))?.ok_or(NO_KEY)?;
        if (source.width, source.depth) != dimensions {
            return Err(Error::Text("CMS: width/depth is not equal"));
        }
    }
    let sources: Vec<_> = names.iter().filter_map(|name| looked_up(x, name)).zip(weights).collect();
    let sum = CountMin::weighted_sum(&sources).ok_or(Error::Text("CMS: MERGE overflow"))?;
    x.store_extension(&key, sum, Expiry::Keep);
    x.changed(&key);
    r.ok();
    Ok(())
}

/// There is a weight for each source, or none at all.
fn sources_and_weights(a: Args<'_>) -> Result<(Args<'_>, Args<'_>), Error> {
    let count = match parse_i64(a.at(2)).ok_or(Error::Text("CMS: invalid numkeys"))? {
        ..=0 => return Err(Error::Text("CMS: Number of keys must be positive")),
        count => count as usize,
    };
    let rest = a.from(3);
    match (0..rest.len()).find(|at| rest.is(*at, "weights")) {
        None if rest.len() != count => Err(Error::Text("CMS: wrong number of keys")),
        Some(at) if at != count || rest.len() != 2 * count + 1 => Err(Error::Text("CMS: wrong number of keys/weights")),
        _ => Ok((rest.slice(0, count), rest.from(count + 1))),
    }
}

pub(crate) static QUERY: ShardCommand = Command {
    spec: Spec {
        name: "cms.query",
        summary: "Estimates the counts of items in a Count-Min sketch.",
        complexity: "O(depth) for each item",
        arity: -3,
        args: &[KEY, ITEMS],
        ..reading(&IDENTITY)
    },
    run: query,
};

fn query(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let sketch = x.extension::<CountMin>(&x.key(a.at(1)))?.ok_or(NO_KEY)?;
    r.array(a.len() - 2);
    a.from(2).iter().for_each(|item| r.integer(sketch.estimate(item).into()));
    Ok(())
}

pub(crate) static INFO: ShardCommand = Command {
    spec: Spec { name: "cms.info", summary: "Describes a Count-Min sketch.", acl: AclCategory::FAST, ..reading(&IDENTITY) },
    run: info,
};

fn info(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let sketch = x.extension::<CountMin>(&x.key(a.at(1)))?.ok_or(NO_KEY)?;
    r.map(3);
    for (name, number) in [("width", sketch.width.into()), ("depth", sketch.depth.into()), ("count", sketch.count as i64)] {
        r.simple(name);
        r.integer(number);
    }
    Ok(())
}
