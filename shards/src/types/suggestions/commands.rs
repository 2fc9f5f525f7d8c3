//! FT.SUGADD, FT.SUGDEL, FT.SUGGET and FT.SUGLEN. As in Redis, they publish no keyspace events of their own.

use super::IDENTITY;
use super::complete::PrefixQuery;
use super::value::{CHARACTERS_MAX, Suggestion, Suggestions};
use crate::command::{AclCategory, Arg, ArgKind, Args, Command, Flags, Group, KeyAccess, KeySpec, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::number::{parse_f64, parse_i64};
use crate::reply::Reply;
use crate::undo::{Image, Recorder, reported};
use kvguard::{Work, contain};

const READING: Spec = Spec {
    group: Group::Extension(&IDENTITY),
    flags: Flags::READONLY.with(Flags::MODULE),
    acl: AclCategory::SEARCH,
    keys: &[KeySpec::one(1, KeyAccess::RO.with(KeyAccess::ACCESS))],
    ..Spec::DEFAULT
};
const WRITING: Spec =
    Spec { flags: Flags::WRITE.with(Flags::MODULE), keys: &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::UPDATE))], ..READING };

const KEY: Arg = Arg::new("key", ArgKind::Key(0));
const STRING: Arg = Arg::new("string", ArgKind::String);
const INVALID_SCORE: Error = Error::Text("ERR invalid score");

pub(crate) static SUGADD: ShardCommand = Command {
    spec: Spec {
        name: "ft.sugadd",
        summary: "Adds a suggestion to a dictionary, or changes its score.",
        arity: -4,
        flags: WRITING.flags.with(Flags::DENYOOM),
        args: &[
            KEY,
            STRING,
            Arg::new("score", ArgKind::Double),
            Arg::option("incr", "INCR", ArgKind::PureToken),
            Arg::option("payload", "PAYLOAD", ArgKind::String),
        ],
        before_image: Some(image_of_suggestion),
        ..WRITING
    },
    run: sugadd,
};

fn image_of_suggestion(before: &mut Recorder<'_>, a: Args<'_>) -> Option<Image> {
    let all = before.extension::<Suggestions>()?;
    let Some(wanted) = Suggestion::new(a.at(2), 0.0, b"") else { return reported(before, a) };
    let old = all.find(&wanted).ok().and_then(|position| all.get(position));
    before.spend(2 * a.at(2).len() + old.map_or(0, |old| old.payload().len()))?;
    let old = old.cloned();
    Some(Image::of_extension(0, move |all: &mut Suggestions| {
        all.find(&wanted).into_iter().for_each(|position| all.remove(position));
        old.iter().for_each(|old| all.set(old.clone()));
    }))
}

fn sugadd(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (mut options, mut increments, mut payload) = (a.from(4).iter(), false, &b""[..]);
    while let Some(word) = options.next() {
        match &*word.to_ascii_uppercase() {
            b"INCR" => increments = true,
            b"PAYLOAD" => {
                payload = options.next().ok_or(Error::Text("Invalid payload: Expected an argument, but none provided"))?
            }
            _ => return Err(Error::repeating("Unknown argument `", word, "`")),
        }
    }
    let (key, score) = (x.key(a.at(1)), parse_f64(a.at(3)).ok_or(INVALID_SCORE)? as f32);
    // Redis ignores an empty or overlong string and the score 0, and still sends the command to its replicas.
    let Some(mut new) = Suggestion::new(a.at(2), score, payload).filter(|_| score != 0.0) else { return suglen(x, a, r) };
    let all = x.extension_or_create(&key, Suggestions::default)?;
    if increments && let Some(old) = all.find(&new).ok().and_then(|position| all.get(position)) {
        new.score = Some(old.score + score).filter(|sum| !sum.is_nan()).ok_or(INVALID_SCORE)?;
    }
    all.set(new);
    r.integer(all.count() as i64);
    x.changed(&key);
    Ok(())
}

pub(crate) static SUGDEL: ShardCommand = Command {
    spec: Spec {
        name: "ft.sugdel",
        summary: "Removes a suggestion.",
        arity: 3,
        args: &[KEY, STRING],
        before_image: Some(image_of_suggestion),
        ..WRITING
    },
    run: sugdel,
};

fn sugdel(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (key, wanted) = (x.key(a.at(1)), Suggestion::new(a.at(2), 0.0, b""));
    let found = x.extension_mut::<Suggestions>(&key)?.and_then(|all| Some((all.find(&wanted?).ok()?, all)));
    r.integer(found.is_some().into());
    if let Some((position, all)) = found {
        all.remove(position);
        if all.count() == 0 {
            x.delete_emptied(&key);
        }
        x.changed(&key);
    }
    Ok(())
}

pub(crate) static SUGGET: ShardCommand = Command {
    spec: Spec {
        name: "ft.sugget",
        summary: "Returns the best suggestions that complete a prefix.",
        arity: -3,
        args: &[
            KEY,
            Arg::new("prefix", ArgKind::String),
            Arg::option("fuzzy", "FUZZY", ArgKind::PureToken),
            Arg::option("withscores", "WITHSCORES", ArgKind::PureToken),
            Arg::option("withpayloads", "WITHPAYLOADS", ArgKind::PureToken),
            Arg::option("max", "MAX", ArgKind::Integer),
        ],
        ..READING
    },
    run: sugget,
};

fn sugget(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let prefix = String::from_utf8_lossy(a.at(2));
    if prefix.chars().count() > CHARACTERS_MAX {
        return Err(Error::Text("Invalid query length"));
    }
    let (mut options, mut query, mut has_scores, mut has_payloads) = (a.from(3).iter(), PrefixQuery::new(&prefix), false, false);
    while let Some(word) = options.next() {
        match &*word.to_ascii_uppercase() {
            b"FUZZY" => query.is_fuzzy = true,
            b"WITHSCORES" => has_scores = true,
            b"WITHPAYLOADS" => has_payloads = true,
            b"MAX" => query.most = parse_most(options.next())?,
            _ => return Err(Error::repeating("Unrecognized argument: ", word, "")),
        }
    }
    let all = x.extension::<Suggestions>(&x.key(a.at(1)))?;
    let found = contain(Work::Query, || all.map(|all| query.run(all)))?.unwrap_or_default();
    r.array(found.len() * (1 + usize::from(has_scores) + usize::from(has_payloads)));
    for (entry, score) in found {
        r.bulk(entry.text());
        if has_scores {
            r.double(score.into());
        }
        match entry.payload() {
            _ if !has_payloads => {}
            [] => r.null(),
            payload => r.bulk(payload),
        }
    }
    Ok(())
}

fn parse_most(word: Option<&[u8]>) -> Result<usize, Error> {
    match word.map(parse_i64) {
        None => Err(Error::Text("MAX: Expected an argument, but none provided")),
        Some(None) => Err(Error::Text("MAX: Could not convert argument to expected type")),
        Some(Some(..=0)) => Err(Error::Text("MAX: Value is outside acceptable bounds")),
        Some(Some(most)) => Ok(most as usize),
    }
}

pub(crate) static SUGLEN: ShardCommand = Command {
    spec: Spec { name: "ft.suglen", summary: "Counts the suggestions of a dictionary.", arity: 2, args: &[KEY], ..READING },
    run: suglen,
};

fn suglen(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    r.integer(x.extension::<Suggestions>(&x.key(a.at(1)))?.map_or(0, Suggestions::count) as i64);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::CHARACTERS_MAX;
    use crate::family::testing::Session;

    #[test]
    fn scores_and_payloads_are_those_of_redis() {
        Session::new().check(&[
            ("FT.SUGADD s Hello 1 PAYLOAD p", ":1"),
            ("FT.SUGADD s Hello 1 INCR", ":1"),
            ("FT.SUGADD s hell 3", ":2"),
            ("FT.SUGADD s help 0", ":2"),
            ("FT.SUGGET s hell WITHSCORES WITHPAYLOADS", "*6 $4 hell $10 2147483648 $-1 $5 Hello $18 1.4142135381698608 $1 p"),
            ("FT.SUGDEL s hello", ":0"),
            ("FT.SUGDEL s hell", ":1"),
            ("FT.SUGGET s helo FUZZY WITHSCORES", "*2 $5 Hello $19 0.19139298796653748"),
            ("FT.SUGDEL s Hello", ":1"),
            ("EXISTS s", ":0"),
        ]);
    }

    #[test]
    fn arguments_have_limits() {
        let longest = "a".repeat(CHARACTERS_MAX);
        Session::new().check(&[
            (&format!("FT.SUGADD s {longest}a 1"), ":0"),
            (&format!("FT.SUGADD s {longest} inf"), ":1"),
            (&format!("FT.SUGADD s {longest} -inf INCR"), "-ERR invalid score"),
            (&format!("FT.SUGGET s {longest}a"), "-Invalid query length"),
            ("FT.SUGGET s a MAX 0", "-MAX: Value is outside acceptable bounds"),
            ("FT.SUGGET s a TRIM", "-Unrecognized argument: TRIM"),
        ]);
    }
}
