//! Generators: streams.
//!
//! The ids that a server makes up would differ from those of another, so all are given. Most entries are added behind the last one, in a millisecond of
//! their own.

use super::generate::{Gen, Kind, command, join};
use super::step::{Check, Step};

/// New entries mostly have this time, earlier ones a smaller one.
const LATEST: i64 = 40;

fn id(g: &mut Gen) -> String {
    match g.below(16) {
        0 => g.integer(),
        1 => g
            .one_of(&["-", "+", "5-", "-5", "0-0", "5-*", "18446744073709551615-18446744073709551615", "(", " 7", "007-+1"])
            .to_string(),
        2..=8 => g.random.between(0, LATEST).to_string(),
        _ => format!("{LATEST}-{}", g.below(12)),
    }
}

fn end(g: &mut Gen) -> String {
    match g.below(6) {
        0 => format!("({}", id(g)),
        1..=3 => id(g),
        _ => g.one_of(&["-", "+"]).to_string(),
    }
}

pub(crate) fn ids(g: &mut Gen, most: usize) -> Vec<Vec<u8>> {
    (0..1 + g.below(most)).map(|_| id(g).into_bytes()).collect()
}

pub(crate) fn group(g: &mut Gen) -> &'static str {
    g.one_of(&["g", "g", "h", "streams"])
}

fn consumer(g: &mut Gen) -> &'static str {
    g.one_of(&["a", "b", "c", "streams", ""])
}

fn trim(g: &mut Gen) -> Vec<Vec<u8>> {
    let threshold = if g.chance(60) { command!["MAXLEN", g.count()] } else { command!["MINID", id(g)] };
    // With `~` redis-server also looks at deleted entries at the end of a node.
    let operators = if threshold[0] == b"MINID" { &["=", "="] } else { &["=", "~"] };
    let operator = if g.chance(70) { command![g.one_of(operators)] } else { command![] };
    let limit = if g.chance(20) { command!["LIMIT", g.count()] } else { command![] };
    join(vec![threshold[..1].to_vec(), operator, threshold[1..].to_vec(), limit])
}

fn add(g: &mut Gen, key: Vec<u8>) -> Vec<Vec<u8>> {
    let mut args = command!["XADD", key];
    if g.chance(10) {
        args.extend(command!["NOMKSTREAM"]);
    }
    if g.chance(20) {
        args.extend(trim(g));
    }
    args.extend(command![if g.chance(85) { format!("{LATEST}-*") } else { id(g) }]);
    for field in 0..1 + g.below(3) {
        let name = if g.chance(80) { format!("field{field}").into_bytes() } else { g.member() };
        args.extend([name, g.value()]);
    }
    args
}

fn read(g: &mut Gen) -> Vec<Vec<u8>> {
    let of_group = g.chance(60);
    let mut args = if of_group { command!["XREADGROUP", "GROUP", group(g), consumer(g)] } else { command!["XREAD"] };
    if g.chance(50) {
        args.extend(command!["COUNT", g.count()]);
    }
    if !g.quiet && g.chance(20) {
        args.extend(command!["BLOCK", "10"]);
    }
    if of_group && g.chance(20) {
        args.extend(command!["NOACK"]);
    }
    let keys = g.keys(Kind::Stream, 3);
    let id = |_: &Vec<u8>| match id(g) {
        _ if of_group && g.chance(75) => b">".to_vec(),
        // Redis 7.4 has given it a meaning.
        last if last == "+" => b"$".to_vec(),
        id => id.into_bytes(),
    };
    let ids = keys.iter().map(id).collect();
    join(vec![args, command!["STREAMS"], keys, ids])
}

fn change_group(g: &mut Gen, key: Vec<u8>) -> Vec<Vec<u8>> {
    let (group, consumer) = (group(g), consumer(g));
    let from = if g.chance(50) { "0".to_string() } else { id(g) };
    match g.below(12) {
        0..=4 => command!["XGROUP", "CREATE", key, group, from, "MKSTREAM"],
        5 => command!["XGROUP", "CREATE", key, group, "$", "ENTRIESREAD", g.count()],
        6 | 7 => command!["XGROUP", "SETID", key, group, from],
        8 => command!["XGROUP", "SETID", key, group, from, "ENTRIESREAD", g.count()],
        9 => command!["XGROUP", "CREATECONSUMER", key, group, consumer],
        10 => command!["XGROUP", "DELCONSUMER", key, group, consumer],
        _ => command!["XGROUP", "DESTROY", key, group],
    }
}

fn claim(g: &mut Gen, key: Vec<u8>) -> Vec<Vec<u8>> {
    let idle = g.one_of(&["0", "0", "-1", "1000000", "x"]);
    if g.chance(40) {
        let mut args = command!["XAUTOCLAIM", key, group(g), consumer(g), idle, end(g)];
        if g.chance(50) {
            args.extend(command!["COUNT", g.count()]);
        }
        if g.chance(40) {
            args.extend(command!["justid"]);
        }
        return args;
    }
    let mut args = join(vec![command!["XCLAIM", key, group(g), consumer(g), idle], ids(g, 5)]);
    for _ in 0..g.below(3) {
        args.extend(match g.below(7) {
            0 | 1 => command!["FORCE"],
            2 => command!["JUSTID"],
            3 => command!["RETRYCOUNT", g.count()],
            4 => command!["LASTID", id(g)],
            5 => command!["TIME", g.one_of(&["0", "-1", "9999999999999"])],
            _ => command!["IDLE", "10000000"],
        });
    }
    args
}

pub(crate) fn stream(g: &mut Gen) -> Step {
    let key = g.key(Kind::Stream);
    Step::exact(match g.below(40) {
        0..=11 => add(g, key),
        12 => join(vec![command!["XTRIM", key], trim(g)]),
        13 | 14 => join(vec![command!["XDEL", key], ids(g, 4)]),
        15 => command!["XLEN", key],
        16..=18 => {
            let mut args = command![g.one_of(&["XRANGE", "XREVRANGE"]), key, end(g), end(g)];
            if g.chance(30) {
                args.extend(command!["COUNT", g.count()]);
            }
            args
        }
        19..=24 => read(g),
        25..=28 => change_group(g, key),
        29 | 30 => join(vec![command!["XACK", key, group(g)], ids(g, 6)]),
        31 | 32 => claim(g, key),
        33 => command!["XPENDING", key, group(g)],
        34 | 35 => {
            let mut args = command!["XPENDING", key, group(g), "-", end(g), g.count()];
            if g.chance(40) {
                args.extend(command![consumer(g)]);
            }
            return Step::new(args, Check::Shape);
        }
        36 | 37 => command!["XINFO", "GROUPS", key],
        _ => {
            let mut args = command!["XSETID", key, id(g)];
            if g.chance(50) {
                args.extend(command!["ENTRIESADDED", g.count(), "MAXDELETEDID", id(g)]);
            }
            args
        }
    })
}
