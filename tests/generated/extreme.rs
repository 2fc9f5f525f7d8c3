//! Generators: commands with arguments at the edges of what can be said: numbers at the limits of their types, empty and binary strings,
//! options twice or in odd places, counts of keys that do not fit.
//!
//! Any generated command is taken and changed. Left out is what would take a server very long, or much memory, for a reply of no
//! interest.

use super::any;
use super::generate::{Gen, Kind, command, depends_on_time, join};
use super::step::{Check, Step};

const INTEGERS: &[&str] = &[
    "0",
    "-0",
    "00",
    "+1",
    "-1",
    " 1",
    "1 ",
    "1.0",
    "1e2",
    "0x10",
    "127",
    "128",
    "-129",
    "255",
    "256",
    "32768",
    "65536",
    "2147483647",
    "2147483648",
    "-2147483648",
    "-2147483649",
    "4294967295",
    "4294967296",
    "9007199254740993",
    "4611686018427387904",
    "-4611686018427387904",
    "9223372036854775806",
    "9223372036854775807",
    "9223372036854775808",
    "-9223372036854775807",
    "-9223372036854775808",
    "-9223372036854775809",
    "18446744073709551615",
    "18446744073709551616",
    "99999999999999999999999",
    "#0",
    "#1152921504606846976",
];

const FLOATS: &[&str] = &[
    "-0.0",
    "0.1",
    ".5",
    "5.",
    "(5",
    "((5",
    "1e-4",
    "1e16",
    "1e17",
    "123456789012345678901234567890",
    "1.7976931348623157e308",
    "-1.7976931348623157e308",
    "1.8e308",
    "1e309",
    "-1e309",
    "1e4932",
    "1e4933",
    "2.2250738585072014e-308",
    "5e-324",
    "1e-324",
    "1e-400",
    "-1e-400",
    "1e-5000",
    "(1e-400",
    "(1e309",
    "0x1p-1074",
    "0x1.8p1",
    "1e",
    "1d5",
    "1,5",
    "inf",
    "-inf",
    "+inf",
    "(inf",
    "(-inf",
    "infinity",
    "infinit",
    "nan",
    "-nan",
    "nan(1)",
    "9223372036854775",
    "9223372036854775.9",
    "0.00000000000000001",
    "179.99999999999999999",
    "85.05112878",
    "-180.0000000000001",
];

const STRINGS: &[&[u8]] = &[
    b"",
    b"\0",
    b"1\0",
    b"\x00001",
    b"a\0b",
    b" ",
    b"\r\n",
    b"\xff\xfe",
    b"*",
    b"*->*",
    b"->",
    b"%s%n",
    b"{",
    b"{}",
    b"{}x",
    b"}{",
    b"-",
    b"+",
    b"[",
    b"(",
    b"[a",
    b"(\xff",
];

const WORDS: &[&str] = &[
    "STORE",
    "STOREDIST",
    "BY",
    "GET",
    "LIMIT",
    "ASC",
    "DESC",
    "ALPHA",
    "COUNT",
    "ANY",
    "WITHSCORES",
    "WITHVALUES",
    "WITHDIST",
    "WITHCOORD",
    "WITHHASH",
    "NX",
    "XX",
    "GT",
    "LT",
    "CH",
    "INCR",
    "EX",
    "PX",
    "EXAT",
    "PXAT",
    "KEEPTTL",
    "PERSIST",
    "MATCH",
    "TYPE",
    "WEIGHTS",
    "AGGREGATE",
    "SUM",
    "MIN",
    "MAX",
    "RANK",
    "MAXLEN",
    "LEFT",
    "RIGHT",
    "BEFORE",
    "REPLACE",
    "DB",
    "ABSTTL",
    "IDLETIME",
    "FREQ",
    "REV",
    "BYSCORE",
    "LEN",
    "IDX",
    "MINMATCHLEN",
    "WITHMATCHLEN",
    "OVERFLOW",
    "SAT",
    "FAIL",
    "SET",
    "FROMMEMBER",
    "FROMLONLAT",
    "BYRADIUS",
    "BYBOX",
    "m",
    "BIT",
    "BYTE",
];

/// A number, string or word at some edge.
pub(crate) fn argument(g: &mut Gen) -> Vec<u8> {
    match g.below(10) {
        0..=3 => g.random.pick(INTEGERS).as_bytes().to_vec(),
        4..=6 => g.random.pick(FLOATS).as_bytes().to_vec(),
        7 => g.random.pick(STRINGS).to_vec(),
        8 => vec![b'x'; *g.random.pick(&[64usize, 65, 129, 300, 5119, 5120])],
        _ => g.random.pick(WORDS).as_bytes().to_vec(),
    }
}

/// Any command, with one or two of its arguments at an edge, or options given again.
pub(crate) fn extreme(g: &mut Gen) -> Step {
    g.quiet = true;
    loop {
        let mut step = any(g);
        for _ in 0..1 + g.below(2) {
            change(g, &mut step.args);
        }
        let has_defined_answer = matches!(step.check, Check::Exact | Check::Unordered | Check::UnorderedPairs);
        // Their error repeats an unknown word up to its first NUL.
        let cuts_words = ["EXPIRE", "PFDEBUG"].iter().any(|name| step.name().contains(name)) && step.args.concat().contains(&0);
        // Elements that compare equal, or are not compared, come in any order. ALPHA compares up to the first NUL.
        let has = |option: &[u8]| step.args.iter().any(|arg| arg.eq_ignore_ascii_case(option));
        let compares_part = step.name().starts_with("SORT") && has(b"alpha") && !has(b"store");
        let has_any_order = step.name().starts_with("SORT") && has(b"by") || compares_part && has(b"limit");
        if compares_part && step.check == Check::Exact {
            step.check = Check::Unordered;
        }
        if has_defined_answer
            && !cuts_words
            && !has_any_order
            && is_bounded(&step.args)
            && !depends_on_time(&step.args)
            && !is_newer_here(&step.args)
            && !spoils_equal_scores(&step.args)
        {
            return step;
        }
    }
}

fn change(g: &mut Gen, args: &mut Vec<Vec<u8>>) {
    let at = 1 + g.below(args.len());
    match g.below(8) {
        0 => args.insert(at.min(args.len()), argument(g)),
        // Everything from some place on a second time: options, or half of a pair.
        1 => args.extend_from_within(at.min(args.len() - 1).max(1)..),
        2 if at < args.len() => drop(args.remove(at)),
        3 => args.extend([g.random.pick(WORDS).as_bytes().to_vec(), argument(g)]),
        _ if at < args.len() => args[at] = argument(g),
        _ => args.push(argument(g)),
    }
}

/// Commands whose keys stand where a word, a count or an option says, with these said twice or wrongly.
pub(crate) fn keys_by_words(g: &mut Gen) -> Step {
    let stores = |g: &mut Gen, words: &[&'static str], kind| {
        let stores = (0..1 + g.below(3)).map(|_| command![g.one_of(words), g.key(kind)]).collect();
        join(stores)
    };
    let count = |g: &mut Gen, keys: usize| match g.below(8) {
        0 => (keys + 1).to_string(),
        1 => keys.saturating_sub(1).to_string(),
        2 => g.random.pick(INTEGERS).to_string(),
        _ => keys.to_string(),
    };
    match g.below(9) {
        0 => Step::exact(join(vec![
            command!["GEOADD", g.key(Kind::Geo), "13.361389", "38.115556", "Palermo"],
            command!["15.087269", "37.502669", "Catania"],
        ])),
        1 | 2 => {
            let args = command!["GEORADIUS", g.key(Kind::Geo), "15", "37", g.one_of(&["200", "100"]), "km"];
            Step::exact(join(vec![args, stores(g, &["STORE", "STOREDIST", "store"], Kind::Geo)]))
        }
        3 => {
            let args = command!["GEORADIUSBYMEMBER", g.key(Kind::Geo), "Palermo", "200", "km"];
            Step::exact(join(vec![args, stores(g, &["STORE", "STOREDIST", "COUNT"], Kind::Geo)]))
        }
        4 => {
            let args = command!["SORT", g.key(Kind::List), "ALPHA"];
            Step::exact(join(vec![args, stores(g, &["STORE", "STORE", "GET"], Kind::List)]))
        }
        5 => {
            let (name, keys) = (g.one_of(&["ZUNIONSTORE", "ZINTERSTORE", "ZDIFFSTORE"]), g.keys(Kind::Scored, 3));
            Step::exact(join(vec![command![name, g.key(Kind::Scored), count(g, keys.len())], keys]))
        }
        6 => {
            let (name, keys) = (g.one_of(&["ZUNION", "ZINTER", "ZDIFF", "ZINTERCARD"]), g.keys(Kind::Scored, 3));
            Step::exact(join(vec![command![name, count(g, keys.len())], keys]))
        }
        7 => {
            let (kind, name, end) = *g.random.pick(&[(Kind::List, "LMPOP", "LEFT"), (Kind::Scored, "ZMPOP", "MIN")]);
            let keys = g.keys(kind, 3);
            Step::exact(join(vec![command![name, count(g, keys.len())], keys, command![end, "COUNT", "2"]]))
        }
        _ => {
            let keys = g.keys(Kind::Set, 3);
            Step::exact(join(vec![command!["SINTERCARD", count(g, keys.len())], keys, command!["LIMIT", "3"]]))
        }
    }
}

/// A command that could wait, with any timeout. To be used in transactions, where none waits.
pub(crate) fn waiting(g: &mut Gen) -> Step {
    let timeouts = if g.chance(50) { INTEGERS } else { FLOATS };
    let timeout = g.random.pick(timeouts);
    let list = g.key(Kind::List);
    Step::exact(match g.below(7) {
        0 => join(vec![command![g.one_of(&["BLPOP", "BRPOP"])], g.keys(Kind::List, 3), command![*timeout]]),
        1 => join(vec![command![g.one_of(&["BZPOPMIN", "BZPOPMAX"])], g.keys(Kind::Scored, 3), command![*timeout]]),
        2 => command!["BRPOPLPUSH", list, g.key(Kind::List), *timeout],
        3 => command!["BLMOVE", list, g.key(Kind::List), "LEFT", g.one_of(&["RIGHT", "up"]), *timeout],
        4 => command!["BLMPOP", *timeout, g.one_of(&["1", "0", "2"]), list, "LEFT"],
        5 => command!["BZMPOP", *timeout, g.one_of(&["1", "0", "2"]), g.key(Kind::Scored), "MIN"],
        _ => command!["WAIT", *g.random.pick(INTEGERS), *timeout],
    })
}

/// Numbers with which a string becomes larger than is useful here, and that are no errors yet.
const LARGE: std::ops::Range<i64> = 1_000_000..(1 << 33);

/// Whether the command takes little time and memory, and replies shortly.
fn is_bounded(args: &[Vec<u8>]) -> bool {
    let name = String::from_utf8_lossy(&args[0]).to_uppercase();
    let number = |arg: &Vec<u8>| String::from_utf8_lossy(arg).trim_start_matches('#').parse::<i64>().ok();
    let mut numbers = args[1..].iter().filter_map(number);
    match name.as_str() {
        "SETRANGE" | "SETBIT" | "BITFIELD" => !numbers.any(|number| LARGE.contains(&number)),
        // So many random elements are answered, one by one.
        "SRANDMEMBER" | "HRANDFIELD" | "ZRANDMEMBER" => !numbers.any(|number| number < -1000),
        _ => true,
    }
}

/// The BYLEX commands have no defined answer for members of several scores.
fn spoils_equal_scores(args: &[Vec<u8>]) -> bool {
    let is_lexical = args.iter().any(|arg| arg.starts_with(b"lex") || arg.starts_with(b"{a}lex"));
    let number = |arg: &Vec<u8>| std::str::from_utf8(arg).ok()?.parse::<f64>().ok();
    let adds = [&b"ZADD"[..], b"ZINCRBY", b"GEOADD"].iter().any(|name| args[0].eq_ignore_ascii_case(name));
    is_lexical && adds && args.iter().filter_map(number).any(|number| number != 0.0)
}

/// ZRANK and ZREVRANK take one more argument here, as of Redis 7.2, and XREAD knows the id `+`, as of 7.4. BITCOUNT
/// needs no end, and MOVE has an option, as in Valkey.
fn is_newer_here(args: &[Vec<u8>]) -> bool {
    let is = |name: &[u8]| args[0].eq_ignore_ascii_case(name);
    (is(b"BITCOUNT") && args.len() == 3)
        || (is(b"MOVE") && args.len() > 3)
        || is(b"ZRANK")
        || is(b"ZREVRANK")
        || (is(b"XREAD") || is(b"XREADGROUP")) && args.iter().any(|arg| arg == b"+")
}
