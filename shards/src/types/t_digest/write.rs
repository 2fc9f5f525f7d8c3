//! TDIGEST.CREATE, ADD, MERGE and RESET.

use super::value::{Centroid, TDigest};
use super::{IDENTITY, NO_KEY};
use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::keyspace::Expiry;
use crate::number::{parse_f64, parse_i64};
use crate::reply::Reply;
use crate::types::sketch::{KEY, MERGED_KEYS, check_limit, looked_up, several, writing};
use smallvec::SmallVec;

const COMPRESSION_DEFAULT: u32 = 100;
/// A write passes over all centroids, of which there are fewer than the compression. This keeps it near a millisecond.
const COMPRESSION_MAX: u64 = 1_000_000;

const WRITING: Spec = Spec { since: "2.4.0", ..writing(&IDENTITY) };
const COMPRESSION: Arg = Arg::new("compression", ArgKind::Integer).token("COMPRESSION").flags(ArgFlags::OPTIONAL);
const WRONG_KEYWORD: Error = Error::Text("ERR T-Digest: wrong keyword");

pub(crate) static CREATE: ShardCommand = Command {
    spec: Spec {
        name: "tdigest.create",
        summary: "Creates an empty t-digest.",
        arity: -2,
        acl: AclCategory::FAST,
        args: &[KEY, COMPRESSION],
        ..WRITING
    },
    run: create,
};

fn create(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    if a.len() != 2 && a.len() != 4 {
        return Err(Error::wrong_arity(x.spec.name));
    }
    let key = x.key(a.at(1));
    if x.extension_mut::<TDigest>(&key)?.is_some() {
        return Err(Error::Text("ERR T-Digest: key already exists"));
    }
    let compression = match a.get(3) {
        None => COMPRESSION_DEFAULT,
        Some(word) if a.is(2, "compression") || a.is(3, "compression") => parse_compression(x, word)?,
        Some(_) => return Err(WRONG_KEYWORD),
    };
    x.store_extension(&key, TDigest::new(compression), Expiry::Clear);
    x.changed(&key);
    r.ok();
    Ok(())
}

pub(crate) static ADD: ShardCommand = Command {
    spec: Spec {
        name: "tdigest.add",
        summary: "Adds observations to a t-digest.",
        complexity: "O(compression + N log N) for N values",
        arity: -3,
        args: &[KEY, several("value", ArgKind::Double)],
        ..WRITING
    },
    run: add,
};

fn add(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(1));
    let digest = x.extension_mut::<TDigest>(&key)?.ok_or(NO_KEY)?;
    let observation = |word| match parse_f64(word) {
        Some(mean) if mean.is_finite() => Ok(Centroid { mean, weight: 1.0 }),
        Some(_) => Err(Error::Text("ERR T-Digest: val parameter needs to be a finite number")),
        None => Err(Error::Text("ERR T-Digest: error parsing val parameter")),
    };
    digest.add(&a.from(2).iter().map(observation).collect::<Result<SmallVec<_, 4>, _>>()?)?;
    x.changed(&key);
    r.ok();
    Ok(())
}

pub(crate) static MERGE: ShardCommand = Command {
    spec: Spec {
        name: "tdigest.merge",
        summary: "Merges t-digests into one.",
        complexity: "O(compression) for each source",
        arity: -4,
        keys: MERGED_KEYS,
        args: &[
            Arg::new("destination-key", ArgKind::Key(0)),
            Arg::new("numkeys", ArgKind::Integer),
            several("source-key", ArgKind::Key(1)),
            COMPRESSION,
            Arg::new("override", ArgKind::PureToken).token("OVERRIDE").flags(ArgFlags::OPTIONAL),
        ],
        ..WRITING
    },
    run: merge,
};

fn merge(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (sources, options) = match parse_i64(a.at(2)).ok_or(Error::Text("ERR T-Digest: error parsing numkeys"))? {
        ..=0 => return Err(Error::Text("ERR T-Digest: numkeys needs to be a positive integer")),
        count if count as usize > a.len() - 3 => return Err(Error::wrong_arity(x.spec.name)),
        count => (a.slice(3, 3 + count as usize), a.from(3 + count as usize)),
    };
    let key = x.key(a.at(1));
    let old = x.extension::<TDigest>(&key)?.cloned();
    // Redis skips unknown words if it finds a known one.
    let find = |token| (0..options.len()).find(|at| options.is(*at, token));
    let overrides = find("override").is_some();
    let compression = match find("compression") {
        Some(at) => Some(parse_compression(x, options.get(at + 1).ok_or_else(|| Error::wrong_arity(x.spec.name))?)?),
        None if overrides || options.is_empty() => None,
        None => return Err(WRONG_KEYWORD),
    };
    for source in sources.iter() {
        x.extension::<TDigest>(&x.key(source))?.ok_or(NO_KEY)?;
    }
    let old = old.as_ref().filter(|_| !overrides);
    let sources = sources.iter().filter_map(|source| looked_up::<TDigest>(x, source));
    let greatest = sources.clone().map(|source| source.compression).fold(1, u32::max);
    let mut merged = TDigest::new(compression.or(old.map(|old| old.compression)).unwrap_or(greatest));
    for source in old.into_iter().chain(sources) {
        merged.add(&source.centroids)?;
    }
    x.store_extension(&key, merged, Expiry::Clear);
    x.changed(&key);
    r.ok();
    Ok(())
}

pub(crate) static RESET: ShardCommand = Command {
    spec: Spec { name: "tdigest.reset", summary: "Empties a t-digest.", acl: AclCategory::FAST, ..WRITING },
    run: reset,
};

fn reset(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(1));
    let digest = x.extension_mut::<TDigest>(&key)?.ok_or(NO_KEY)?;
    *digest = TDigest::new(digest.compression);
    x.changed(&key);
    r.ok();
    Ok(())
}

fn parse_compression(x: &Exec<'_>, word: &[u8]) -> Result<u32, Error> {
    let compression = parse_i64(word).ok_or(Error::Text("ERR T-Digest: error parsing compression parameter"))?;
    if compression <= 0 {
        return Err(Error::Text("ERR T-Digest: compression parameter needs to be a positive integer"));
    }
    check_limit("compression", compression as u64, if x.is_replayed() { u32::MAX.into() } else { COMPRESSION_MAX })?;
    if !x.is_replayed() {
        x.admit(TDigest::new(compression as u32).reserved_bytes())?;
    }
    Ok(compression as u32)
}
