//! Moving members with their scores to another sorted set: ZMOVE, BZMOVE, ZMOVEMEMBER.
//!
//! Effects are those of a ZREM and a ZADD. Every server knows these, and each has one key, so it needs no
//! dividing among shards.

use super::bounds::parse_scores;
use super::pop::{count_from, wait};
use super::{limits, reserved};
use crate::Version;
use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Flags, Group, KeyAccess, KeySpec, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::family::blocking::timeout_ms;
use crate::keyspace::{Expiry, Key, NewValue, Value};
use crate::number::double_text;
use crate::reply::Reply;
use crate::settings::NotifyFlags;
use crate::undo::{Image, reported};
use crate::value::sorted_set::{Direction, ScoreRange};
use crate::value::{Object, SortedSet};
use hashbrown::HashSet;

/// Most members in one command of an effect.
const EFFECT_MEMBERS_MAX: usize = 512;

const WRONG_COUNT: Error = Error::Text("ERR The `num-members` parameter must match the number of arguments");

const MOVE: Spec = Spec {
    group: Group::SortedSet,
    since: "8.12.0",
    complexity: "O(K*(log(N)+log(M))) for K members, and sets of N and M members",
    flags: Flags::WRITE.with(Flags::DENYOOM),
    acl: AclCategory::SORTEDSET,
    keys: &[
        KeySpec::one(1, KeyAccess::RW.with(KeyAccess::ACCESS).with(KeyAccess::DELETE)),
        KeySpec::one(2, KeyAccess::RW.with(KeyAccess::UPDATE)),
    ],
    before_image: Some(|before, a| before.sorted_set().and_then(|_| reported(before, a))),
    ..Spec::DEFAULT
};

const SOURCE: Arg = Arg::new("source", ArgKind::Key(0));
const DESTINATION: Arg = Arg::new("destination", ArgKind::Key(1));
const MIN: Arg = Arg::new("min", ArgKind::PureToken).token("MIN");
const MAX: Arg = Arg::new("max", ArgKind::PureToken).token("MAX");
const COUNT: Arg = Arg::new("count", ArgKind::Integer).token("COUNT").flags(ArgFlags::OPTIONAL);
const SCORE_RANGE: ArgKind = ArgKind::Block(&[
    Arg::new("byscore", ArgKind::PureToken).token("BYSCORE"),
    Arg::new("score-min", ArgKind::Double),
    Arg::new("score-max", ArgKind::Double),
]);

pub(crate) static ZMOVE: ShardCommand = Command {
    spec: Spec {
        name: "zmove",
        summary: "Moves the lowest or highest members of a sorted set, or those in a range of scores, to another.",
        arity: -4,
        args: &[
            SOURCE,
            DESTINATION,
            Arg::new("selection", ArgKind::OneOf(&[MIN, MAX, Arg::new("score-range", SCORE_RANGE)])),
            COUNT,
        ],
        ..MOVE
    },
    run: zmove,
};

fn zmove(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let selection = match a.is(3, "byscore") {
        true if a.len() < 6 => return Err(Error::wrong_arity("zmove")),
        true => Selection::Scores(parse_scores(a.at(4), a.at(5))?, count(a.from(6))?.unwrap_or(usize::MAX)),
        false => Selection::End(direction(a)?, count(a.from(4))?.unwrap_or(1)),
    };
    if !shift(x, a, &selection, r)? {
        r.null_array();
    }
    Ok(())
}

pub(crate) static BZMOVE: ShardCommand = Command {
    spec: Spec {
        name: "bzmove",
        summary: "Moves the lowest or highest members of a sorted set to another, waiting for one if there is none.",
        arity: -5,
        flags: MOVE.flags.with(Flags::BLOCKING),
        args: &[SOURCE, DESTINATION, Arg::new("where", ArgKind::OneOf(&[MIN, MAX])), Arg::new("timeout", ArgKind::Double), COUNT],
        ..MOVE
    },
    run: bzmove,
};

fn bzmove(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let direction = direction(a)?;
    let timeout_ms = timeout_ms(x, a.at(4))?;
    let count = count(a.from(5))?.unwrap_or(1);
    match shift(x, a, &Selection::End(direction, count), r)? {
        true => {}
        false if a.at(1) == a.at(2) => r.null_array(),
        false => wait(x, timeout_ms, r),
    }
    Ok(())
}

pub(crate) static ZMOVEMEMBER: ShardCommand = Command {
    spec: Spec {
        name: "zmovemember",
        summary: "Moves the named members of a sorted set to another.",
        arity: -6,
        args: &[
            SOURCE,
            DESTINATION,
            Arg::new(
                "condition",
                ArgKind::OneOf(&[Arg::new("nx", ArgKind::PureToken).token("NX"), Arg::new("xx", ArgKind::PureToken).token("XX")]),
            )
            .flags(ArgFlags::OPTIONAL),
            Arg::new(
                "members",
                ArgKind::Block(&[
                    Arg::new("num-members", ArgKind::Integer),
                    Arg::new("member", ArgKind::String).flags(ArgFlags::MULTIPLE),
                ]),
            )
            .token("MEMBERS"),
        ],
        ..MOVE
    },
    run: zmovemember,
};

fn zmovemember(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let mut names = None;
    let mut is_in_destination = None;
    let mut rest = a.from(3);
    while !rest.is_empty() {
        let mut used = 1;
        if rest.is(0, "nx") || rest.is(0, "xx") {
            match is_in_destination.replace(rest.is(0, "xx")) {
                Some(earlier) if earlier == rest.is(0, "xx") => return Err(Error::Syntax),
                Some(_) => return Err(Error::Text("ERR XX and NX options at the same time are not compatible")),
                None => {}
            }
        } else if rest.len() > 1 && rest.is(0, "members") && names.is_none() {
            used = count_from(rest.at(1), 1, "ERR Number of members must be a positive integer")?.saturating_add(2);
            names = Some((used <= rest.len()).then(|| rest.slice(2, used)).ok_or(WRONG_COUNT)?);
        } else {
            return Err(Error::Syntax);
        }
        rest = rest.from(used);
    }
    let names = names.ok_or(Error::Text("ERR Mandatory argument MEMBERS is missing"))?;
    if !shift(x, a, &Selection::Names { names, is_in_destination }, r)? {
        r.null_array();
    }
    Ok(())
}

fn direction(a: Args<'_>) -> Result<Direction, Error> {
    if a.is(3, "min") {
        Ok(Direction::Ascending)
    } else if a.is(3, "max") {
        Ok(Direction::Descending)
    } else {
        Err(Error::Syntax)
    }
}

/// Reads `[COUNT count]`.
fn count(options: Args<'_>) -> Result<Option<usize>, Error> {
    match options.len() {
        0 => Ok(None),
        2 if options.is(0, "count") => count_from(options.at(1), 1, "ERR count should be greater than 0").map(Some),
        _ => Err(Error::Syntax),
    }
}

/// Members with their scores.
type Members = Vec<(Vec<u8>, f64)>;

/// Which members move. A number is their maximum.
enum Selection<'a> {
    /// The first ones in this direction.
    End(Direction, usize),
    Scores(ScoreRange, usize),
    /// `is_in_destination`: what XX or NX requires of each member.
    Names {
        names: Args<'a>,
        is_in_destination: Option<bool>,
    },
}

impl Selection<'_> {
    /// The keyspace event of the source.
    fn event(&self) -> &'static str {
        match self {
            Selection::End(Direction::Ascending, _) => "zpopmin",
            Selection::End(Direction::Descending, _) => "zpopmax",
            Selection::Scores(..) | Selection::Names { .. } => "zrem",
        }
    }

    /// The members in the order of the reply.
    fn members(&self, source: &SortedSet, destination: Option<&SortedSet>) -> Members {
        let first_of = |ranks, direction, count| {
            source.range(ranks, direction).take(count).map(|(member, score)| (member.to_vec(), score)).collect()
        };
        match *self {
            Selection::End(direction, count) => first_of(0..source.len(), direction, count),
            Selection::Scores(ref range, count) => first_of(source.score_ranks(range), Direction::Ascending, count),
            Selection::Names { names, is_in_destination } => {
                let mut seen = HashSet::new();
                let is_there = |name: &[u8]| destination.is_some_and(|set| set.score(name).is_some());
                let names = names.iter().filter(|name| is_in_destination.is_none_or(|required| is_there(name) == required));
                let found = names.filter_map(|name| Some((name, source.score(name)?)));
                found.filter(|(name, _)| seen.insert(*name)).map(|(name, score)| (name.to_vec(), score)).collect()
            }
        }
    }
}

/// Moves members from the set at `a[1]` to the one at `a[2]` and answers them; false if there are none to move.
fn shift(x: &mut Exec<'_>, a: Args<'_>, selection: &Selection<'_>, r: &mut Reply<'_>) -> Result<bool, Error> {
    let source = x.key(a.at(1));
    let destination = x.key(a.at(2));
    if x.sorted_set_mut(&source)?.is_none() || source.bytes == destination.bytes {
        return Ok(false);
    }
    x.sorted_set_mut(&destination)?;
    let set_at = |key| if let Some(Value::SortedSet(set)) = x.looked_up(key) { Some(set) } else { None };
    let members = set_at(&source).map(|set| selection.members(set, set_at(&destination))).unwrap_or_default();
    if members.is_empty() {
        return Ok(false);
    }
    let is_new = |(member, score): &(Vec<u8>, f64)| set_at(&destination).and_then(|set| set.score(member)) != Some(*score);
    let changes_destination = members.iter().any(is_new);
    remove(x, &source, &members, selection.event())?;
    if changes_destination {
        add(x, &destination, &members)?;
    }
    r.array(members.len());
    for (member, score) in &members {
        r.array(2);
        r.bulk(member);
        r.double(*score);
    }
    Ok(true)
}

fn remove(x: &mut Exec<'_>, key: &Key<'_>, members: &Members, event: &'static str) -> CommandResult {
    let Some(set) = x.sorted_set_mut(key)? else { return Ok(()) };
    members.iter().for_each(|(member, _)| _ = set.remove(member));
    let is_emptied = set.is_empty();
    let image = || Image::of_scores(members.iter().map(|(member, score)| (member.clone(), Some(*score))).collect());
    x.shard.inverses.changed(x.db, key.bytes, image);
    x.changed_by(key, members.len() as u64);
    x.event(NotifyFlags::ZSET, event, key);
    if is_emptied {
        x.delete_emptied(key);
    }
    if x.wants_effects() {
        for chunk in members.chunks(EFFECT_MEMBERS_MAX) {
            let names = chunk.iter().map(|(member, _)| &member[..]);
            x.effect(&[&b"ZREM"[..], key.bytes].into_iter().chain(names).collect::<Vec<_>>());
        }
    }
    Ok(())
}

fn add(x: &mut Exec<'_>, key: &Key<'_>, members: &Members) -> CommandResult {
    let limits = limits(x);
    let may_roll_back = x.shard.inverses.are_wanted();
    // The set must become large at the same member as on a replica, which gets these chunks as ZADDs.
    let reserved = reserved(x, members.len().min(EFFECT_MEMBERS_MAX));
    let insert_all = |set: &mut SortedSet| {
        set.reserve(reserved, &limits);
        for (member, score) in members {
            set.insert(member, *score, &limits);
        }
    };
    if let Some(set) = x.sorted_set_mut(key)? {
        let before = may_roll_back.then(|| members.iter().map(|(member, _)| (member.clone(), set.score(member))).collect());
        insert_all(set);
        x.shard.inverses.changed(x.db, key.bytes, || Image::of_scores(before.unwrap_or_default()));
    } else {
        let mut set = SortedSet::new();
        insert_all(&mut set);
        x.store(key, NewValue::Object(Object::SortedSet(set)), Expiry::Clear);
    }
    x.changed_by(key, 0);
    x.event(NotifyFlags::ZSET, "zadd", key);
    if x.wants_effects() {
        for chunk in members.chunks(EFFECT_MEMBERS_MAX) {
            let scores: Vec<_> = chunk.iter().map(|(_, score)| double_text(*score, Version::BASE)).collect();
            let pairs = scores.iter().zip(chunk).flat_map(|(score, (member, _))| [&score[..], &member[..]]);
            x.effect(&[&b"ZADD"[..], key.bytes].into_iter().chain(pairs).collect::<Vec<_>>());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::family::testing::Session;

    const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";

    #[test]
    fn members_move_from_an_end_or_by_score() {
        Session::new().check(&[
            ("ZADD z 1 a 2 b 3 c 4 d 5 e 5 f", ":6"),
            ("ZADD y 9 a 9 kept", ":2"),
            ("EXPIRE y 7", ":1"),
            ("ZMOVE z y MIN", "*1 *2 $1 a $1 1"),
            ("ZMOVE z y MAX COUNT 2", "*2 *2 $1 f $1 5 *2 $1 e $1 5"),
            ("ZMOVE z y BYSCORE (2 +inf COUNT 1", "*1 *2 $1 c $1 3"),
            ("ZRANGE y 0 -1", "*5 $1 a $1 c $1 e $1 f $4 kept"),
            ("TTL y", ":7"),
            ("ZMOVE z new BYSCORE -inf +inf", "*2 *2 $1 b $1 2 *2 $1 d $1 4"),
            ("EXISTS z", ":0"),
        ]);
    }

    #[test]
    fn named_members_move_once_and_on_their_condition() {
        Session::new().check(&[
            ("ZADD z 1 a 2 b 3 NX 4 d", ":4"),
            ("ZADD y 9 a", ":1"),
            ("ZMOVEMEMBER z y NX MEMBERS 5 NX none a b b", "*2 *2 $2 NX $1 3 *2 $1 b $1 2"),
            ("ZMOVEMEMBER z y MEMBERS 2 d a XX", "*1 *2 $1 a $1 1"),
            ("ZMOVEMEMBER z new XX MEMBERS 1 d", "*-1"),
            ("EXISTS new", ":0"),
            ("ZRANGE y 0 -1", "*3 $1 a $1 b $2 NX"),
        ]);
    }

    #[test]
    fn a_refused_or_empty_move_changes_nothing() {
        Session::new().check(&[
            ("ZADD z 1 a", ":1"),
            ("SET s 1", "+OK"),
            ("ZMOVE none s MIN", "*-1"),
            ("ZMOVE z z MIN", "*-1"),
            ("ZMOVE z y MIN COUNT 0", "-ERR count should be greater than 0"),
            ("ZMOVE z y BYSCORE 3 2", "*-1"),
            ("BZMOVE none none MIN 0", "*-1"),
            ("BZMOVE none y MIN 0 COUNT 0", "-ERR count should be greater than 0"),
            ("ZMOVE z s MIN", WRONG_TYPE),
            ("BZMOVE s z MIN 0", WRONG_TYPE),
            ("ZMOVE z y BYSCORE 1", "-ERR wrong number of arguments for 'zmove' command"),
            ("ZMOVE z y BYSCORE x 1", "-ERR min or max is not a float"),
            ("ZMOVE z y MIN COUNT -1", "-ERR count should be greater than 0"),
            ("BZMOVE z y BYSCORE 0", "-ERR syntax error"),
            ("ZMOVEMEMBER z y NX MEMBERS 1 a XX", "-ERR XX and NX options at the same time are not compatible"),
            ("ZMOVEMEMBER z y MEMBERS 0 a", "-ERR Number of members must be a positive integer"),
            (
                "ZMOVEMEMBER z y MEMBERS 9223372036854775807 a",
                "-ERR The `num-members` parameter must match the number of arguments",
            ),
            ("ZMOVEMEMBER z y MEMBERS 1 a b", "-ERR syntax error"),
            ("ZMOVEMEMBER z y NX NX NX", "-ERR syntax error"),
            ("ZCARD z", ":1"),
            ("EXISTS y", ":0"),
        ]);
    }

    #[test]
    fn a_blocked_client_gets_what_there_is_unless_its_destination_has_another_type() {
        let mut s = Session::new();
        s.run("SET s 1");
        s.block(2, "BZMOVE z s MIN 0");
        s.block(3, "BZMOVE z y MAX 0 COUNT 9");
        s.block(4, "BZPOPMIN y 0");
        s.run("ZADD z 1 a 2 b");
        assert_eq!(s.serve(), [&format!("2: {WRONG_TYPE}"), "3: *2 *2 $1 b $1 2 *2 $1 a $1 1", "4: *3 $1 y $1 a $1 1"]);
    }
}
