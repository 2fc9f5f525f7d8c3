//! Replies and payloads recorded from Redis 8.8.0, and what a recording cannot show.

use super::value::VectorSet;
use crate::command::ArgsBuf;
use crate::family::testing::Session;
use crate::keyspace::Value;
use crate::types::Position;
use std::collections::BTreeSet;

/// Each line has a command, a tab, and the reply.
#[test]
fn replies_are_those_of_redis() {
    let mut s = Session::new();
    s.shard.settings.version = crate::Version(8, 8, 0);
    let mut differences = Vec::new();
    for (line, expected) in include_str!("replies.txt").lines().map(|row| row.split_once('\t').unwrap()) {
        if let Some(protocol) = line.strip_prefix("HELLO ") {
            s.resp3 = protocol == "3";
            continue;
        }
        let reply: String =
            s.run(line).chars().map(|char| if char.is_ascii() && !char.is_control() { char } else { '?' }).collect();
        if reply.trim_end() != expected {
            differences.push(format!("{line}\n  Redis  {expected}\n  kvcore {reply}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn effects_leave_out_the_option_cas_and_nothing_else() {
    let mut s = Session::new();
    s.shard.effects.enabled = true;
    s.check(&[("VADD CAS VALUES 1 1 CAS cas SETATTR CAS CAS", ":1"), ("VADD k REDUCE 1 VALUES 2 1 2 a CAS EF 9", ":1")]);
    assert_eq!(s.effects(), ["VADD CAS VALUES 1 1 CAS SETATTR CAS", "VADD k REDUCE 1 VALUES 2 1 2 a EF 9"]);
}

#[test]
fn dimensions_and_the_matrix_have_limits() {
    let mut s = Session::new();
    s.shard.settings.maxmemory = 1 << 20;
    for (dim, input_dim, reply) in [
        ("1", 65_537, "-ERR invalid vector specification"),
        ("1025", 65_536, "-ERR the matrix of REDUCE would have more than 67108864 cells"),
        ("1024", 65_536, "-OOM the value would be larger than 'maxmemory'"),
        ("1", 65_536, ":1"),
    ] {
        let args = ArgsBuf::from_slices(&[b"VADD", b"k", b"REDUCE", dim.as_bytes(), b"FP32", &b"abc?".repeat(input_dim), b"a"]);
        assert_eq!(s.run_args(args.args()), reply);
    }
}

#[test]
fn filters_and_attributes_may_be_nested_deeply() {
    let nested = |open: &str, inner: &str, close: &str| [&open.repeat(100_000), inner, &close.repeat(100_000)].concat();
    let list = nested("[", "1", "]");
    Session::new().check(&[
        (&format!(r#"VADD k VALUES 1 1 a SETATTR "{{\"a\":{list},\"b\":{list}}}""#), ":1"),
        (&format!("VSIM k ELE a FILTER {}", nested("(1*", "!.b+1", ")")), "*1 $1 a"),
    ]);
}

#[test]
fn random_elements_differ_and_all_are_drawn() {
    let (mut s, mut all) = (Session::new(), BTreeSet::new());
    (0..10).for_each(|name| _ = s.run(&format!("VADD k VALUES 1 1 {name}")));
    for _ in 0..30 {
        let drawn: BTreeSet<_> = s.run("VRANDMEMBER k 4").split(" $1 ").skip(1).map(str::to_owned).collect();
        assert_eq!(drawn.len(), 4);
        all.extend(drawn);
    }
    assert_eq!((all.len(), s.run("VRANDMEMBER k -25").matches('$').count()), (10, 25));
    assert!(
        ["-9223372036854775808", "-99999999"].iter().all(|count| s.run(&format!("VRANDMEMBER k {count}")).starts_with("-ERR"))
    );
}

#[test]
fn filter_ef_bounds_a_search() {
    let mut s = Session::new();
    (0..300).for_each(|name| _ = s.run(&format!("VADD k VALUES 2 100 {name} {name}")));
    s.check(&[
        ("VSETATTR k 299 {}", ":1"),
        ("VSIM k ELE 0 FILTER 1 FILTER-EF 1", "*0"),
        ("VSIM k ELE 0 FILTER 1 FILTER-EF 1 TRUTH", "*1 $3 299"),
        ("VSIM k ELE 0 FILTER 1 EF 1", "*1 $3 299"),
    ]);
}

#[test]
fn the_rewrite_for_huge_sets_keeps_vectors_attributes_and_matrix() {
    let (mut s, mut copy, mut command, mut next) = (Session::new(), Session::new(), ArgsBuf::default(), Some(Position::START));
    (0..30).for_each(|at| _ = s.run(&format!("VADD k REDUCE 3 VALUES 4 {at} 7 -3 0.1 {at} M 5 SETATTR {at}")));
    let Some(Value::Extension(set)) = s.shard.dbs[0].value(&s.shard.hasher.key(b"k")) else { panic!("no set") };
    copy.shard.settings.loading = true;
    while let Some(from) = next {
        next = set.downcast::<VectorSet>().unwrap().rewrite_element(b"k", from, &mut command);
        assert!(!copy.run_args(command.args()).starts_with('-'));
    }
    assert_eq!(copy.run("DUMP k"), s.run("DUMP k"));
    let refusals = [s.run_args(command.args()), copy.run("VADD k STORED abc abcd"), copy.run("VADD k STORED ab abcd abcd e a")];
    assert_eq!(refusals, ["-ERR invalid vector specification"; 3]);
}
