//! Reading a range of members, and storing one.

use super::bounds::{Bounds, RangeKind, as_indexes};
use super::{limits, write_entry, write_header};
use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Flags, Group, KeyAccess, KeySpec, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::keyspace::{Expiry, Key, NewValue};
use crate::number::parse_i64;
use crate::reply::Reply;
use crate::settings::NotifyFlags;
use crate::undo::reported;
use crate::value::sorted_set::{Direction, Limits, small_score};
use crate::value::{Object, SortedSet};
use std::ops::Range;

pub(crate) static ZRANGE: ShardCommand = Command {
    spec: Spec {
        name: "zrange",
        group: Group::SortedSet,
        since: "1.2.0",
        summary: "Reads members by rank, score or lexicographical order.",
        complexity: "O(log(N)+M), M being the number of members returned.",
        arity: -4,
        flags: Flags::READONLY,
        acl: AclCategory::SORTEDSET,
        keys: &[KeySpec::one(1, KeyAccess::RO.with(KeyAccess::ACCESS))],
        args: &[
            Arg::new("key", ArgKind::Key(0)),
            Arg::new("start", ArgKind::String),
            Arg::new("stop", ArgKind::String),
            Arg::new(
                "sortby",
                ArgKind::OneOf(&[
                    Arg::new("byscore", ArgKind::PureToken).token("BYSCORE"),
                    Arg::new("bylex", ArgKind::PureToken).token("BYLEX"),
                ]),
            )
            .flags(ArgFlags::OPTIONAL)
            .since("6.2.0"),
            Arg::new("rev", ArgKind::PureToken).token("REV").flags(ArgFlags::OPTIONAL).since("6.2.0"),
            Arg::new(
                "offset_count",
                ArgKind::Block(&[Arg::new("offset", ArgKind::Integer), Arg::new("count", ArgKind::Integer)]),
            )
            .renamed("limit")
            .token("LIMIT")
            .flags(ArgFlags::OPTIONAL)
            .since("6.2.0"),
            Arg::new("withscores", ArgKind::PureToken).token("WITHSCORES").flags(ArgFlags::OPTIONAL),
        ],
        history: &[("6.2.0", "Options `REV`, `BYSCORE`, `BYLEX` and `LIMIT`.")],
        ..Spec::DEFAULT
    },
    run: zrange,
};

fn zrange(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    read_range(x, a, None, None, r)
}

pub(crate) static ZREVRANGE: ShardCommand = Command {
    spec: Spec {
        name: "zrevrange",
        group: Group::SortedSet,
        since: "1.2.0",
        summary: "Reads members by rank in descending order.",
        complexity: "O(log(N)+M), M being the number of members returned.",
        arity: -4,
        flags: Flags::READONLY,
        acl: AclCategory::SORTEDSET,
        keys: &[KeySpec::one(1, KeyAccess::RO.with(KeyAccess::ACCESS))],
        args: &[
            Arg::new("key", ArgKind::Key(0)),
            Arg::new("start", ArgKind::Integer),
            Arg::new("stop", ArgKind::Integer),
            Arg::new("withscores", ArgKind::PureToken).token("WITHSCORES").flags(ArgFlags::OPTIONAL),
        ],
        deprecated: Some(("6.2.0", "`ZRANGE` with the `REV` argument")),
        ..Spec::DEFAULT
    },
    run: zrevrange,
};

fn zrevrange(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    read_range(x, a, Some(RangeKind::Rank), Some(Direction::Descending), r)
}

pub(crate) static ZRANGEBYSCORE: ShardCommand = Command {
    spec: Spec {
        name: "zrangebyscore",
        group: Group::SortedSet,
        since: "1.0.5",
        summary: "Reads the members whose scores lie in a range.",
        complexity: "O(log(N)+M), M being the number of members returned.",
        arity: -4,
        flags: Flags::READONLY,
        acl: AclCategory::SORTEDSET,
        keys: &[KeySpec::one(1, KeyAccess::RO.with(KeyAccess::ACCESS))],
        args: &[
            Arg::new("key", ArgKind::Key(0)),
            Arg::new("min", ArgKind::Double),
            Arg::new("max", ArgKind::Double),
            Arg::new("withscores", ArgKind::PureToken).token("WITHSCORES").flags(ArgFlags::OPTIONAL).since("2.0.0"),
            Arg::new(
                "offset_count",
                ArgKind::Block(&[Arg::new("offset", ArgKind::Integer), Arg::new("count", ArgKind::Integer)]),
            )
            .renamed("limit")
            .token("LIMIT")
            .flags(ArgFlags::OPTIONAL),
        ],
        deprecated: Some(("6.2.0", "`ZRANGE` with the `BYSCORE` argument")),
        history: &[("2.0.0", "Option `WITHSCORES`.")],
        ..Spec::DEFAULT
    },
    run: zrangebyscore,
};

fn zrangebyscore(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    read_range(x, a, Some(RangeKind::Score), Some(Direction::Ascending), r)
}

pub(crate) static ZREVRANGEBYSCORE: ShardCommand = Command {
    spec: Spec {
        name: "zrevrangebyscore",
        group: Group::SortedSet,
        since: "2.2.0",
        summary: "Reads the members whose scores lie in a range in descending order.",
        complexity: "O(log(N)+M), M being the number of members returned.",
        arity: -4,
        flags: Flags::READONLY,
        acl: AclCategory::SORTEDSET,
        keys: &[KeySpec::one(1, KeyAccess::RO.with(KeyAccess::ACCESS))],
        args: &[
            Arg::new("key", ArgKind::Key(0)),
            Arg::new("max", ArgKind::Double),
            Arg::new("min", ArgKind::Double),
            Arg::new("withscores", ArgKind::PureToken).token("WITHSCORES").flags(ArgFlags::OPTIONAL),
            Arg::new(
                "offset_count",
                ArgKind::Block(&[Arg::new("offset", ArgKind::Integer), Arg::new("count", ArgKind::Integer)]),
            )
            .renamed("limit")
            .token("LIMIT")
            .flags(ArgFlags::OPTIONAL),
        ],
        deprecated: Some(("6.2.0", "`ZRANGE` with the `REV` and `BYSCORE` arguments")),
        history: &[("2.1.6", "Bounds can be exclusive.")],
        ..Spec::DEFAULT
    },
    run: zrevrangebyscore,
};

fn zrevrangebyscore(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    read_range(x, a, Some(RangeKind::Score), Some(Direction::Descending), r)
}

pub(crate) static ZRANGEBYLEX: ShardCommand = Command {
    spec: Spec {
        name: "zrangebylex",
        group: Group::SortedSet,
        since: "2.8.9",
        summary: "Reads the members that lie in a lexicographical range.",
        complexity: "O(log(N)+M), M being the number of members returned.",
        arity: -4,
        flags: Flags::READONLY,
        acl: AclCategory::SORTEDSET,
        keys: &[KeySpec::one(1, KeyAccess::RO.with(KeyAccess::ACCESS))],
        args: &[
            Arg::new("key", ArgKind::Key(0)),
            Arg::new("min", ArgKind::String),
            Arg::new("max", ArgKind::String),
            Arg::new(
                "offset_count",
                ArgKind::Block(&[Arg::new("offset", ArgKind::Integer), Arg::new("count", ArgKind::Integer)]),
            )
            .renamed("limit")
            .token("LIMIT")
            .flags(ArgFlags::OPTIONAL),
        ],
        deprecated: Some(("6.2.0", "`ZRANGE` with the `BYLEX` argument")),
        ..Spec::DEFAULT
    },
    run: zrangebylex,
};

fn zrangebylex(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    read_range(x, a, Some(RangeKind::Lex), Some(Direction::Ascending), r)
}

pub(crate) static ZREVRANGEBYLEX: ShardCommand = Command {
    spec: Spec {
        name: "zrevrangebylex",
        group: Group::SortedSet,
        since: "2.8.9",
        summary: "Reads the members that lie in a lexicographical range in descending order.",
        complexity: "O(log(N)+M), M being the number of members returned.",
        arity: -4,
        flags: Flags::READONLY,
        acl: AclCategory::SORTEDSET,
        keys: &[KeySpec::one(1, KeyAccess::RO.with(KeyAccess::ACCESS))],
        args: &[
            Arg::new("key", ArgKind::Key(0)),
            Arg::new("max", ArgKind::String),
            Arg::new("min", ArgKind::String),
            Arg::new(
                "offset_count",
                ArgKind::Block(&[Arg::new("offset", ArgKind::Integer), Arg::new("count", ArgKind::Integer)]),
            )
            .renamed("limit")
            .token("LIMIT")
            .flags(ArgFlags::OPTIONAL),
        ],
        deprecated: Some(("6.2.0", "`ZRANGE` with the `REV` and `BYLEX` arguments")),
        ..Spec::DEFAULT
    },
    run: zrevrangebylex,
};

fn zrevrangebylex(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    read_range(x, a, Some(RangeKind::Lex), Some(Direction::Descending), r)
}

fn read_range(
    x: &mut Exec<'_>,
    a: Args<'_>,
    kind: Option<RangeKind>,
    direction: Option<Direction>,
    r: &mut Reply<'_>,
) -> CommandResult {
    let query = Query::parse(a.from(1), kind, direction, false)?;
    match x.sorted_set(&x.key(a.at(1)))? {
        None => r.array(0),
        Some(set) => {
            let ranks = query.ranks(set);
            write_header(r, ranks.len(), query.with_scores);
            set.range(ranks, query.direction).for_each(|(member, score)| write_entry(r, member, score, query.with_scores));
        }
    }
    Ok(())
}

pub(crate) static ZRANGESTORE: ShardCommand = Command {
    spec: Spec {
        name: "zrangestore",
        group: Group::SortedSet,
        since: "6.2.0",
        summary: "Stores a range of members in another key.",
        complexity: "O(log(N)+M), M being the number of members stored.",
        arity: -5,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        acl: AclCategory::SORTEDSET,
        keys: &[KeySpec::one(1, KeyAccess::OW.with(KeyAccess::UPDATE)), KeySpec::one(2, KeyAccess::RO.with(KeyAccess::ACCESS))],
        args: &[
            Arg::new("dst", ArgKind::Key(0)),
            Arg::new("src", ArgKind::Key(1)),
            Arg::new("min", ArgKind::String),
            Arg::new("max", ArgKind::String),
            Arg::new(
                "sortby",
                ArgKind::OneOf(&[
                    Arg::new("byscore", ArgKind::PureToken).token("BYSCORE"),
                    Arg::new("bylex", ArgKind::PureToken).token("BYLEX"),
                ]),
            )
            .flags(ArgFlags::OPTIONAL),
            Arg::new("rev", ArgKind::PureToken).token("REV").flags(ArgFlags::OPTIONAL),
            Arg::new(
                "offset_count",
                ArgKind::Block(&[Arg::new("offset", ArgKind::Integer), Arg::new("count", ArgKind::Integer)]),
            )
            .renamed("limit")
            .token("LIMIT")
            .flags(ArgFlags::OPTIONAL),
        ],
        before_image: Some(reported),
        ..Spec::DEFAULT
    },
    run: zrangestore,
};

fn zrangestore(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let query = Query::parse(a.from(2), None, None, true)?;
    let (target, limits) = (x.key(a.at(1)), limits(x));
    let (mut result, mut indexes) = (SortedSet::new(), None);
    if let Some(set) = x.sorted_set(&x.key(a.at(2)))? {
        let ranks = query.ranks(set);
        indexes = (!query.bounds.is_reproducible(set)).then(|| as_indexes(&ranks));
        // Replicas get indexes as an ascending range of ranks, and must store the same scores.
        let direction = if indexes.is_some() { Direction::Ascending } else { query.direction };
        let is_counted = indexes.is_some() || matches!(query.bounds, Bounds::Rank(..));
        let small_max = if is_counted && ranks.len() > limits.entries { 0 } else { limits.entries };
        result = copy_range(set, ranks, direction, small_max, &limits);
    }
    store_result(x, &target, result, "zrangestore", r);
    if let Some([first, last]) = indexes.filter(|_| x.changes() > 0) {
        x.effect_of(&ZRANGESTORE.spec, &[a.at(0), a.at(1), a.at(2), first.as_bytes(), last.as_bytes()]);
    }
    Ok(())
}

/// The members of these ranks as a new set. redis-server adds them in the query's direction, and at most `small_max` of them to the
/// small form, where a score of -0 loses its sign. It begins with the large form only if it knows their number from indexes.
fn copy_range(set: &SortedSet, ranks: Range<usize>, direction: Direction, small_max: usize, limits: &Limits) -> SortedSet {
    let first = set.range(ranks.clone(), direction).take(small_max);
    let small_count = first.take_while(|(member, _)| member.len() <= limits.value).count();
    let small_ranks = match direction {
        Direction::Ascending => ranks.start..ranks.start + small_count,
        Direction::Descending => ranks.end - small_count..ranks.end,
    };
    let mut copy = SortedSet::sized(ranks.len(), 0, limits);
    if small_count < ranks.len() {
        copy.make_large(&limits.hasher);
    }
    // Appending is fastest.
    for (rank, (member, score)) in ranks.clone().zip(set.range(ranks, Direction::Ascending)) {
        let score = if small_ranks.contains(&rank) { small_score(score) } else { score };
        member.with_bytes(|member| copy.push_last(member, score, limits));
    }
    copy
}

/// Stores a command's result at `target`, or deletes that key if the result is empty, and replies the result's size.
pub(in crate::family) fn store_result(
    x: &mut Exec<'_>,
    target: &Key<'_>,
    result: SortedSet,
    event: &'static str,
    r: &mut Reply<'_>,
) {
    r.integer(result.len() as i64);
    if !result.is_empty() {
        x.overwrite(target, NewValue::Object(Object::SortedSet(result)), Expiry::Clear);
        x.changed(target);
        x.event(NotifyFlags::ZSET, event, target);
    } else if x.delete_even_expired(target) {
        x.changed(target);
        x.event(NotifyFlags::GENERIC, "del", target);
    }
}

/// A range with its options.
struct Query<'a> {
    bounds: Bounds<'a>,
    direction: Direction,
    with_scores: bool,
    offset: i64,
    /// Negative: no limit.
    limit: i64,
}

impl<'a> Query<'a> {
    /// `a` is key, minimum, maximum and options. A kind or direction that follows from the command's name is not accepted as an
    /// option.
    fn parse(a: Args<'a>, mut kind: Option<RangeKind>, mut direction: Option<Direction>, store: bool) -> Result<Self, Error> {
        let (fixed_kind, fixed_direction) = (kind.is_some(), direction.is_some());
        let (mut with_scores, mut offset, mut limit) = (false, 0, -1);
        let mut at = 3;
        while at < a.len() {
            if !store && a.is(at, "withscores") {
                with_scores = true;
            } else if a.is(at, "limit") && at + 2 < a.len() {
                offset = parse_i64(a.at(at + 1)).ok_or(Error::NotInteger)?;
                limit = parse_i64(a.at(at + 2)).ok_or(Error::NotInteger)?;
                at += 2;
            } else if !fixed_direction && direction.is_none() && a.is(at, "rev") {
                direction = Some(Direction::Descending);
            } else if !fixed_kind && kind.is_none() && a.is(at, "bylex") {
                kind = Some(RangeKind::Lex);
            } else if !fixed_kind && kind.is_none() && a.is(at, "byscore") {
                kind = Some(RangeKind::Score);
            } else {
                return Err(Error::Syntax);
            }
            at += 1;
        }
        let kind = kind.unwrap_or(RangeKind::Rank);
        let direction = direction.unwrap_or(Direction::Ascending);
        if limit != -1 && kind == RangeKind::Rank {
            let text = "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX";
            return Err(Error::Text(text));
        }
        if with_scores && kind == RangeKind::Lex {
            return Err(Error::Text("ERR syntax error, WITHSCORES not supported in combination with BYLEX"));
        }
        // A descending range of scores or members is given from its upper end; indexes are counted from the upper end anyway.
        let swapped = direction == Direction::Descending && kind != RangeKind::Rank;
        let (min, max) = if swapped { (a.at(2), a.at(1)) } else { (a.at(1), a.at(2)) };
        if kind == RangeKind::Rank {
            (offset, limit) = (0, -1);
        }
        Ok(Query { bounds: Bounds::parse(kind, min, max)?, direction, with_scores, offset, limit })
    }

    /// The ascending ranks of the members that the query finds.
    fn ranks(&self, set: &SortedSet) -> Range<usize> {
        let reverse = self.direction == Direction::Descending;
        let found = self.bounds.ranks(set, reverse);
        // With a negative offset the result is empty, as in Redis.
        let skipped = usize::try_from(self.offset).unwrap_or(usize::MAX).min(found.len());
        let count = usize::try_from(self.limit).unwrap_or(usize::MAX).min(found.len() - skipped);
        if reverse {
            let end = found.end - skipped;
            end - count..end
        } else {
            let start = found.start + skipped;
            start..start + count
        }
    }
}
