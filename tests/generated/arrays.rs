//! Generators: the arrays of Redis 8.8. They have keys of their own, as no older server knows the type.

use super::generate::{Gen, Kind, command, join};
use super::step::{Check, Step};

const ODD_INDEXES: &[&str] = &[
    "4095",
    "4096",
    "8388608",
    "4294967296",
    "9223372036854775807",
    "9223372036854775808",
    "18446744073709551613",
    "18446744073709551614",
    "18446744073709551615",
    "18446744073709551616",
    "-1",
    "-02",
    "+1",
    " 1",
    "1 ",
    "x",
    "",
];

const ODD_NUMBERS: &[&str] = &[
    "3.141592653589793",
    "1.0",
    "1.50",
    "0.0009765625",
    "2305843009213693951",
    "2305843009213693952",
    "-9223372036854775808",
    "9223372036854775807.5",
    "9223372036854776000.0",
    "1.1e4932",
    "-1e-4940",
];

/// The parts of which regular expressions are made, valid or not. None repeats an anchor, which Redis gets wrong.
const REGEX_PARTS: &[&str] = &[
    "a",
    "b",
    "A",
    "1",
    "value",
    ".",
    "*",
    "+",
    "?",
    "|",
    "(",
    ")",
    "(a|b)",
    "(?:",
    "[",
    "]",
    "[^",
    "a-c",
    "[:digit:]",
    "{2}",
    "{1,}",
    "{3,2}",
    "^a",
    r"\d",
    r"\w",
    r"\.",
];

/// A command on an array, or a general one with an array's key.
pub(crate) fn array(g: &mut Gen) -> Step {
    let key = key(g);
    let mut args = match g.below(20) {
        0..=8 => writing(g, key),
        9..=17 => reading(g, key),
        18 => return Step::new(command!["DUMP", key], Check::Transfer),
        _ if g.chance(50) => command![g.one_of(&["TYPE", "EXISTS", "DEL", "GET", "SORT"]), key],
        _ => command![g.one_of(&["COPY", "RENAME"]), key, self::key(g)],
    };
    match g.below(50) {
        0 => drop(args.pop()),
        1 => args.push(b"more".to_vec()),
        _ => {}
    }
    // The figures of Redis's layout depend on the history of an array.
    if args[0] == b"ARINFO" { Step::new(args, Check::Shape) } else { Step::exact(args) }
}

fn writing(g: &mut Gen, key: Vec<u8>) -> Vec<Vec<u8>> {
    let count = if g.chance(3) { 200 } else { 1 + g.below(5) };
    let values: Vec<_> = (0..count).map(|_| value(g)).collect();
    join(match g.below(12) {
        0 | 1 => vec![command!["ARSET", key, index(g)], values],
        2 => vec![command!["ARMSET", key], values.into_iter().take(5).flat_map(|value| command![index(g), value]).collect()],
        3 | 4 => vec![command!["ARINSERT", key], values],
        5..=7 => vec![command!["ARRING", key, if g.chance(50) { "7".to_owned() } else { g.integer() }], values],
        8 => vec![command!["ARSEEK", key, index(g)]],
        9 | 10 => vec![command!["ARDEL", key, index(g), index(g)]],
        _ => vec![command!["ARDELRANGE", key], (0..=g.below(2)).flat_map(|_| range(g)).collect()],
    })
}

fn reading(g: &mut Gen, key: Vec<u8>) -> Vec<Vec<u8>> {
    let perhaps = |g: &mut Gen, words: Vec<Vec<u8>>| if g.chance(40) { words } else { command![] };
    let limit = command!["LIMIT", g.count()];
    join(match g.below(14) {
        0 => vec![command!["ARGET", key, index(g)]],
        1 => vec![command!["ARMGET", key, index(g), index(g)]],
        2 => vec![command!["ARGETRANGE", key, index(g), index(g)]],
        3 => vec![command!["ARSCAN", key], range(g), perhaps(g, limit)],
        4 => vec![command![g.one_of(&["ARLEN", "ARCOUNT", "ARNEXT"]), key]],
        5 => vec![command!["ARINFO", key], perhaps(g, command!["FULL"])],
        6 | 7 => vec![command!["ARLASTITEMS", key, g.integer()], perhaps(g, command!["REV"])],
        8 => vec![command!["AROP", key], range(g), command!["MATCH", g.integer()]],
        9 | 10 => {
            vec![command!["AROP", key], range(g), command![g.one_of(&["SUM", "SUM", "MIN", "MAX", "AND", "OR", "XOR", "USED"])]]
        }
        _ => {
            let ends = [(); 2].map(|()| if g.chance(70) { g.one_of(&["-", "+"]).to_owned() } else { index(g) });
            let mut parts = vec![command!["ARGREP", key, ends[0].as_str(), ends[1].as_str()], predicate(g)];
            let options = [predicate(g), command![g.one_of(&["AND", "OR"])], command!["NOCASE"], command!["WITHVALUES"], limit];
            parts.extend(options.map(|option| perhaps(g, option)));
            parts
        }
    })
}

fn predicate(g: &mut Gen) -> Vec<Vec<u8>> {
    match g.below(6) {
        0 => command!["EXACT", g.one_of(&["", "1", "aB", "VALUE1"])],
        1 => command!["MATCH", g.one_of(&["", "1", "ab", "LUE"])],
        2 => command!["GLOB", g.one_of(&["*", "?", "[a-b]*", "*E1*", "-*"])],
        _ => {
            let parts: String = (0..g.below(6)).map(|_| g.one_of(REGEX_PARTS)).collect();
            command!["RE", format!("{}{parts}{}", g.one_of(&["", "", "(?i)"]), g.one_of(&["", "", "$"]))]
        }
    }
}

fn key(g: &mut Gen) -> Vec<u8> {
    if g.chance(3) { g.key(Kind::Text) } else { format!("{}array{}", g.one_of(&["", "{a}"]), g.below(3)).into_bytes() }
}

fn index(g: &mut Gen) -> String {
    match g.below(20) {
        0 => g.one_of(ODD_INDEXES).to_owned(),
        1 | 2 => g.below(400).to_string(),
        _ => g.below(14).to_string(),
    }
}

fn range(g: &mut Gen) -> Vec<Vec<u8>> {
    let mut ends = command![index(g), if g.chance(30) { "18446744073709551614".to_owned() } else { index(g) }];
    ends.rotate_left(g.below(2));
    ends
}

fn value(g: &mut Gen) -> Vec<u8> {
    match g.below(10) {
        0 => g.one_of(ODD_NUMBERS).into(),
        1 => g.float().into(),
        2 => g.one_of(&["a", "aa", "aB", "b a", "a\nb", "abc)"]).into(),
        // Redis's regular expressions take a NUL for the end of the value in some places.
        _ => g.value().into_iter().filter(|&byte| byte != 0).collect(),
    }
}
