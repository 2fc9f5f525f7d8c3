//! Generators: what Redis 7.4 to 8.8 have added. Only a later redis-server can say what is right.

use super::generate::{Gen, Kind, command, join};
use super::step::{Check, Step};
use super::streams;

/// `FIELDS n field …`, with a value behind each field if `has_values`.
fn fields(g: &mut Gen, has_values: bool) -> Vec<Vec<u8>> {
    let mut names = g.members(4);
    if has_values {
        // redis-server 8.6.2 may fail an assertion if HSETEX names a field twice.
        names.sort();
        names.dedup();
    }
    let head = command!["FIELDS", names.len() as i64];
    join(
        [head]
            .into_iter()
            .chain(names.into_iter().map(|name| if has_values { vec![name, g.value()] } else { vec![name] }))
            .collect(),
    )
}

/// An option that gives a time, `other`, or nothing. The time is absolute, so that both servers have the same.
fn expiry(g: &mut Gen, other: &str) -> Vec<Vec<u8>> {
    match g.below(6) {
        0 | 1 => command!["EXAT", g.unix_seconds()],
        2 | 3 => command!["PXAT", g.unix_milliseconds()],
        4 => command![other],
        _ => command![],
    }
}

fn perhaps(g: &mut Gen, words: &[&'static str]) -> Vec<Vec<u8>> {
    if g.chance(50) { command![g.one_of(words)] } else { command![] }
}

/// Fields of hashes that expire.
pub(crate) fn timed_fields(g: &mut Gen) -> Step {
    const CONDITIONS: &[&str] = &["NX", "XX", "GT", "LT"];
    let key = g.key(Kind::Hash);
    Step::exact(join(match g.below(12) {
        0 | 1 => vec![command!["HEXPIREAT", key, g.unix_seconds()], perhaps(g, CONDITIONS), fields(g, false)],
        2 => vec![command!["HPEXPIREAT", key, g.unix_milliseconds()], perhaps(g, CONDITIONS), fields(g, false)],
        3..=5 => vec![command!["HSETEX", key], perhaps(g, &["FNX", "FXX"]), expiry(g, "KEEPTTL"), fields(g, true)],
        6 | 7 => vec![command!["HGETEX", key], expiry(g, "PERSIST"), fields(g, false)],
        8 => return Step::new(command!["DUMP", key], Check::Transfer),
        _ => vec![command![g.one_of(&["HEXPIRETIME", "HPEXPIRETIME", "HPERSIST", "HGETDEL"]), key], fields(g, false)],
    }))
}

/// Strings that are set or deleted on conditions.
pub(crate) fn conditions(g: &mut Gen) -> Step {
    let key = g.key(Kind::Text);
    let [value, other] = [(); 2].map(|()| g.one_of(&["a", "b", "7"]));
    // The first digest is that of "a".
    let digest = g.one_of(&["e6c632b61e964e1f", "0123456789abcdef"]);
    let condition =
        if g.chance(60) { command![g.one_of(&["IFEQ", "IFNE"]), other] } else { command![g.one_of(&["IFDEQ", "IFDNE"]), digest] };
    Step::exact(join(match g.below(12) {
        8.. => bounded_increment(g, key),
        0..=3 => vec![command!["SET", key, value], condition, perhaps(g, &["GET"]), expiry(g, "KEEPTTL")],
        4 => vec![command!["DELEX", key], condition],
        5 => vec![command!["DIGEST", key]],
        _ => vec![command!["MSETEX", "2", key, value, g.key(Kind::Text), other], perhaps(g, &["NX", "XX"]), expiry(g, "KEEPTTL")],
    }))
}

fn bounded_increment(g: &mut Gen, key: Vec<u8>) -> Vec<Vec<Vec<u8>>> {
    let number = |g: &mut Gen, name: &'static str| {
        if g.chance(50) { command![name, g.one_of(&["1", "-3", "10", "0", "2.5", "9223372036854775807"])] } else { command![] }
    };
    let by = g.one_of(&["BYINT", "BYFLOAT"]);
    let amounts = [by, "LBOUND", "UBOUND"].map(|name| number(g, name)).concat();
    vec![command!["INCREX", key], amounts, perhaps(g, &["SATURATE"]), expiry(g, "PERSIST"), perhaps(g, &["ENX"])]
}

/// Streams, also with entries that are released, or deleted with regard to groups.
pub(crate) fn stream(g: &mut Gen) -> Step {
    let older = streams::stream(g);
    if g.chance(85) {
        return older;
    }
    let (key, ids, references) = (g.key(Kind::Stream), streams::ids(g, 3), perhaps(g, &["KEEPREF", "DELREF", "ACKED"]));
    let count = command!["IDS", ids.len() as i64];
    Step::exact(match g.below(9) {
        6.. => {
            let head = command!["XNACK", key, streams::group(g), g.one_of(&["SILENT", "FAIL", "FATAL"])];
            let retries = if g.chance(30) { command!["RETRYCOUNT", g.below(5) as i64] } else { command![] };
            join(vec![head, count, ids, retries, perhaps(g, &["FORCE"])])
        }
        0 | 1 => join(vec![command!["XDELEX", key], references, count, ids]),
        2 | 3 => join(vec![command!["XACKDEL", key, streams::group(g)], references, count, ids]),
        4 => command!["XCFGSET", key, g.one_of(&["IDMP-DURATION", "IDMP-MAXSIZE"]), g.count()],
        _ => return Step::new(command!["DUMP", key], Check::Transfer),
    })
}
