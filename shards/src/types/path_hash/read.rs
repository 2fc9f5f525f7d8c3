//! The commands that read paths exactly, count them, or find the prefixes of a query.

use super::syntax::{COUNT, FIELDS, KEY, NUMFIELDS, PATH, PREFIX, READING, at_least, counted_fields, groups};
use super::value::{PathHash, StoredPath};
use crate::command::{Arg, ArgFlags, ArgKind, Args, Command, Flags, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::reply::Reply;

const FAST: Spec = Spec { flags: Flags::READONLY.with(Flags::FAST), complexity: "O(log N) for each field", ..READING };

pub(super) static PHGET: ShardCommand = Command {
    spec: Spec {
        name: "phget",
        summary: "Reads fields of a path in a path hash.",
        arity: -4,
        args: &[KEY, PATH, FIELDS],
        ..FAST
    },
    run: |x, a, r| get(x, a, &[(a.at(2), a.from(3))], r),
};

pub(super) static PHMGET: ShardCommand = Command {
    spec: Spec {
        name: "phmget",
        summary: "Reads fields of several paths in a path hash.",
        arity: -6,
        args: &[KEY, Arg::new("group", ArgKind::Block(&[PATH, NUMFIELDS, FIELDS])).flags(ArgFlags::MULTIPLE)],
        ..FAST
    },
    run: |x, a, r| get(x, a, &groups(a, 1)?, r),
};

fn get(x: &mut Exec<'_>, a: Args<'_>, groups: &[(&[u8], Args<'_>)], r: &mut Reply<'_>) -> CommandResult {
    let mut repeats = x.repeats();
    let value = x.extension::<PathHash>(&x.key(a.at(1)))?;
    r.array(groups.iter().map(|(_, names)| names.len()).sum());
    for (path, names) in groups {
        let path = value.and_then(|value| value.get(path));
        for name in names.iter() {
            repeats.note(write_field(path, name, r), r)?;
        }
    }
    Ok(())
}

/// Returns the address of the value, by which [`Repeats`](crate::expansion::Repeats) can know it; `None` if it is missing.
fn write_field(path: Option<&StoredPath>, name: &[u8], r: &mut Reply<'_>) -> Option<usize> {
    let value = path.and_then(|path| path.get(name));
    match value {
        Some(value) => r.bulk(value),
        None => r.null(),
    }
    value.map(|value| value.as_ptr().addr())
}

pub(super) static PHGETALL: ShardCommand = Command {
    spec: Spec {
        name: "phgetall",
        summary: "Reads all fields of a path in a path hash.",
        complexity: "O(N) in the number of the path's fields",
        arity: 3,
        args: &[KEY, PATH],
        ..READING
    },
    run: |x, a, r| {
        match x.extension::<PathHash>(&x.key(a.at(1)))?.and_then(|value| value.get(a.at(2))) {
            Some(path) => write_all_fields(path, r),
            None => r.map(0),
        }
        Ok(())
    },
};

fn write_all_fields(path: &StoredPath, r: &mut Reply<'_>) {
    r.map(path.fields().len());
    for field in path.fields().iter_from((0, 0)) {
        r.bulk(field.name());
        r.bulk(field.value());
    }
}

pub(super) static PHPATHEXISTS: ShardCommand = Command {
    spec: Spec {
        name: "phpathexists",
        summary: "Tells whether a path hash has a path.",
        complexity: "O(log N)",
        arity: 3,
        args: &[KEY, PATH],
        ..FAST
    },
    run: |x, a, r| {
        let exists = x.extension::<PathHash>(&x.key(a.at(1)))?.is_some_and(|value| value.get(a.at(2)).is_some());
        r.integer(exists.into());
        Ok(())
    },
};

pub(super) static PHPATHCOUNT: ShardCommand = Command {
    spec: Spec {
        name: "phpathcount",
        summary: "Counts the paths of a path hash, or those with a prefix.",
        complexity: "O(1); with a prefix O(N) in the number of such paths",
        arity: -2,
        args: &[KEY, PREFIX],
        ..READING
    },
    run: phpathcount,
};

fn phpathcount(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    if a.len() != 2 && !(a.len() == 4 && a.is(2, "prefix")) {
        return Err(Error::Syntax);
    }
    let count = |value: &PathHash| match a.get(3).map(|prefix| value.range(prefix)) {
        Some((from, to)) => value.paths().distance(from, to),
        None => value.paths().len(),
    };
    r.integer(x.extension::<PathHash>(&x.key(a.at(1)))?.map_or(0, count) as i64);
    Ok(())
}

pub(super) static PHPREFIXES: ShardCommand = Command {
    spec: Spec {
        name: "phprefixes",
        summary: "Returns the paths of a path hash that are prefixes of a query, the longest first.",
        complexity: "O(log N) for each byte of the query, at most",
        arity: -3,
        args: &[
            KEY,
            Arg::new("query", ArgKind::String),
            Arg::option("lengths", "LENGTHS", ArgKind::PureToken),
            Arg::new(
                "values",
                ArgKind::OneOf(&[
                    Arg::new("withvalues", ArgKind::PureToken).token("WITHVALUES"),
                    Arg::new("fields", ArgKind::Block(&[NUMFIELDS, FIELDS])),
                ]),
            )
            .flags(ArgFlags::OPTIONAL),
            COUNT,
            Arg::option("maxpathlen", "MAXPATHLEN", ArgKind::Integer),
            Arg::option("excludeself", "EXCLUDESELF", ArgKind::PureToken),
        ],
        ..READING
    },
    run: phprefixes,
};

#[derive(Default)]
struct PrefixOptions<'a> {
    has_lengths: bool,
    /// The fields that the reply has for each path; the inner `None`: all.
    fields: Option<Option<Args<'a>>>,
    count: Option<usize>,
    len_max: Option<usize>,
    excludes_self: bool,
}

impl<'a> PrefixOptions<'a> {
    fn parse(a: Args<'a>) -> Result<Self, Error> {
        let mut options = PrefixOptions::default();
        let mut at = 3;
        while let Some(word) = a.get(at) {
            match &*word.to_ascii_lowercase() {
                b"lengths" if !options.has_lengths => options.has_lengths = true,
                b"excludeself" if !options.excludes_self => options.excludes_self = true,
                b"withvalues" if options.fields.is_none() => options.fields = Some(None),
                b"fields" if options.fields.is_none() => {
                    let names = counted_fields(a, at, 1)?;
                    options.fields = Some(Some(names));
                    at += 1 + names.len();
                }
                b"count" if options.count.is_none() => {
                    at += 1;
                    options.count = Some(at_least(a, at, 1)?);
                }
                b"maxpathlen" if options.len_max.is_none() => {
                    at += 1;
                    options.len_max = Some(at_least(a, at, 0)?);
                }
                _ => return Err(Error::Syntax),
            }
            at += 1;
        }
        Ok(options)
    }
}

fn phprefixes(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let options = PrefixOptions::parse(a)?;
    let len = a.at(2).len().checked_sub(options.excludes_self.into());
    let query = len.map(|len| &a.at(2)[..len.min(options.len_max.unwrap_or(len))]);
    let mut repeats = x.repeats();
    let value = x.extension::<PathHash>(&x.key(a.at(1)))?;
    let found = value.zip(query).into_iter().flat_map(|(value, query)| value.prefixes(query));
    let found: Vec<_> = found.take(options.count.unwrap_or(usize::MAX)).collect();
    r.array(found.len());
    for path in found {
        if options.fields.is_some() {
            r.array(2);
        }
        match options.has_lengths {
            true => r.integer(path.name().len() as i64),
            false => r.bulk(path.name()),
        }
        match options.fields {
            None => {}
            Some(None) => write_all_fields(path, r),
            Some(Some(names)) => {
                r.array(names.len());
                repeats.note(path.name(), r)?;
                names.iter().try_for_each(|name| repeats.note(write_field(Some(path), name, r), r))?;
            }
        }
    }
    Ok(())
}
