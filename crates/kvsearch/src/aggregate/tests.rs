//! FT.AGGREGATE and FT.CURSOR through the test node.

use super::clauses::{GROUPINGS_MAX, ITEMS_MAX};
use super::partial::HELD_BYTES_MAX;
use crate::budget::Budget;
use crate::testing::{Node, Resp};
use proptest::prelude::*;
use std::cell::Cell;
use std::rc::Rc;

/// Document `i` has the number `i`, the tag `g(i mod 3)`, and a fraction of any magnitude.
fn filled(shards: usize, documents: usize) -> Node {
    let mut node = Node::new(shards);
    node.check(&[("FT.CREATE i PREFIX 1 d SCHEMA n NUMERIC g TAG x NUMERIC SORTABLE t TEXT", "OK")]);
    for i in 0..documents {
        let x = format!("{}0.{}e{}", ["", "-"][i % 2], i / 2 + 1, i / 2 % 30);
        node.run(&format!("HSET d{i} n {i} g g{} x {x} t 'word{},word{}'", i % 3, i % 5, i % 7));
    }
    node
}

#[test]
fn replies_are_those_of_redis() {
    for shards in [1, 3] {
        let mut node = Node::new(shards);
        node.settings.version = kvshard::Version(8, 0, 2);
        node.replay(include_str!("recorded.txt"));
    }
}

#[test]
fn a_cursor_gives_the_same_rows_in_any_memory() {
    let rows = |node: &mut Node, clauses: &str| {
        let mut rows = Vec::new();
        let mut line = format!("FT.AGGREGATE i * {clauses} WITHCURSOR COUNT 7");
        while !line.ends_with(" 0") {
            let Resp::Array(reply) = node.ask(&line) else { panic!("{line}") };
            let Resp::Array(page) = &reply[0] else { panic!("{line}") };
            rows.extend(page[1..].iter().map(Resp::to_string));
            line = format!("FT.CURSOR READ i {}", reply[1]);
            assert!(page.len() == 8 || line.ends_with(" 0"), "{clauses}: a short page");
        }
        rows
    };
    for clauses in ["LOAD *", "LOAD 1 n SORTBY 2 @g DESC LIMIT 33 150", "LOAD 1 n LIMIT 0 190 FILTER @n%20==3", "GROUPBY 1 @n"] {
        let expected = rows(&mut filled(1, 200), clauses);
        assert!(expected.len() >= 10);
        for (shards, batch_bytes) in [(1, (|| 0) as fn() -> usize), (3, || 0), (3, || 25_000)] {
            let mut node = filled(shards, 200);
            node.batch_bytes = batch_bytes;
            assert_eq!(rows(&mut node, clauses), expected, "{clauses}");
            assert!(node.cursors.is_empty());
        }
    }
}

#[test]
fn results_do_not_depend_on_shards_or_slices() {
    let mut nodes = [filled(1, 1500), filled(2, 1500), filled(7, 1500)];
    nodes[2].budget = Budget(2000);
    for steps in [
        "LOAD * LIMIT 700 20",
        "LOAD 1 __key SORTBY 2 @g DESC LIMIT 490 20",
        "GROUPBY 1 @g REDUCE SUM 1 x REDUCE AVG 1 x REDUCE STDDEV 1 x REDUCE QUANTILE 2 x 0.3 REDUCE MIN 1 x REDUCE MAX 1 x",
        "GROUPBY 0 REDUCE COUNT_DISTINCTISH 1 n REDUCE COUNT_DISTINCT 1 n REDUCE TOLIST 1 x REDUCE RANDOM_SAMPLE 2 n 9",
        "APPLY split(@t) AS w GROUPBY 2 @w @g REDUCE FIRST_VALUE 1 n AS f GROUPBY 1 @w REDUCE COLLECT 2 FIELDS * AS c",
        "GROUPBY 1 @n REDUCE COUNT 0 AS c SORTBY 1 @c MAX 30 FILTER @n%2",
    ] {
        let [one, two, seven] = nodes.each_mut().map(|node| node.ask(&format!("FT.AGGREGATE i * {steps}")));
        assert!(one.items().len() > 1 && one == two && one == seven, "{steps}");
    }
    // The fractions cancel in pairs.
    nodes[2].check(&[("FT.AGGREGATE i * GROUPBY 0 REDUCE SUM 1 x AS s REDUCE COUNT_DISTINCT 1 n AS d", "[1 [s 0 d 1500]]")]);
    let estimate = nodes[2].ask("FT.AGGREGATE i * GROUPBY 0 REDUCE COUNT_DISTINCTISH 1 n AS e");
    assert!((1400..1600).contains(&estimate.items()[1].get("e").to_string().parse::<usize>().unwrap()), "{estimate}");
}

#[test]
fn the_total_counts_the_rows_before_the_limit() {
    filled(3, 30).check(&[
        ("FT.AGGREGATE i * LOAD 1 n LIMIT 9 2", "[30 [n 9] [n 10]]"),
        ("FT.AGGREGATE i @g:{g1} GROUPBY 0 REDUCE COUNT 0 AS c", "[1 [c 10]]"),
        ("FT.AGGREGATE i @g:{g9} GROUPBY 0 REDUCE COUNT 0 AS c", "[0]"),
        ("FT.AGGREGATE i * FILTER @n>27 LIMIT 0 0", "[2]"),
        ("FT.AGGREGATE i * FILTER @n>27", "[2 [n 28] [n 29]]"),
        ("FT.AGGREGATE i * LIMIT 0 1 APPLY -@n AS m SORTBY 1 @m", "[30 [n 29 m -29]]"),
        ("FT.AGGREGATE i * SORTBY 1 @n GROUPBY 0 REDUCE COUNT 0 AS c", "[1 [c 10]]"),
    ]);
}

#[test]
fn a_loaded_field_is_shown_as_the_hash_has_it() {
    Node::new(1).check(&[
        ("FT.CREATE i SCHEMA s TAG SORTABLE n NUMERIC", "OK"),
        ("HSET k s Ab n 0.1234567890123456", "2"),
        ("FT.AGGREGATE i * SORTBY 2 @s @n", "[1 [s ab n 0.123456789012]]"),
        ("FT.AGGREGATE i * SORTBY 1 @s LOAD 1 s", "[1 [s Ab]]"),
        ("FT.AGGREGATE i * LOAD * SORTBY 2 @s @n", "[1 [s Ab n 0.1234567890123456]]"),
        ("FT.AGGREGATE i * LOAD * APPLY ceil(@n) AS n", "[1 [n 1 s Ab]]"),
    ]);
}

#[test]
fn collect_sorts_and_limits_the_rows_of_a_group() {
    filled(3, 30).check(&[
        (
            "FT.AGGREGATE i * GROUPBY 1 @g REDUCE COLLECT 10 FIELDS 1 @__key SORTBY 2 @n DESC LIMIT 1 2 AS c LIMIT 0 1",
            "[3 [g g0 c [[__key d24] [__key d21]]]]",
        ),
        ("FT.AGGREGATE i * GROUPBY 0 REDUCE COLLECT 7 FIELDS 1 @g DISTINCT LIMIT 1 9 AS c", "[1 [c [[g g1] [g g2]]]]"),
    ]);
}

#[test]
fn a_long_merge_pauses() {
    let (mut node, turns) = (filled(1, 2000), Rc::new(Cell::new(0)));
    let counter = turns.clone();
    node.budget = Budget(usize::MAX);
    node.between = Some(Box::new(move |_| counter.set(counter.get() + 1)));
    let [few, many] = ["g", "n"].map(|field| {
        node.run(&format!("FT.AGGREGATE i * GROUPBY 1 @{field} SORTBY 2 @{field} DESC"));
        turns.take()
    });
    assert!(many > few + 2, "{many} turns against {few}");
}

fn cursor_of(node: &mut Node, line: &str) -> String {
    node.ask(line).items()[1].to_string()
}

#[test]
fn a_cursor_gives_each_row_once() {
    let mut node = filled(2, 5);
    let id = cursor_of(&mut node, "FT.AGGREGATE i * LOAD 1 n WITHCURSOR COUNT 1");
    let (read, gone) = (format!("FT.CURSOR READ i {id}"), format!("-Cursor not found, id: {id}"));
    node.check(&[
        ("FT.CREATE other SCHEMA n TAG", "OK"),
        (&format!("FT.CURSOR READ other {id}"), &gone),
        (&read, &format!("[[5 [n 1]] {id}]")),
        (&format!("{read} COUNT 2"), &format!("[[5 [n 2] [n 3]] {id}]")),
        (&read, "[[5 [n 4]] 0]"),
        (&read, &gone),
    ]);
}

#[test]
fn cursors_are_limited_in_number_and_idle_time() {
    let mut node = filled(2, 5);
    (node.settings.index_cursor_limit, node.settings.cursor_max_idle_ms) = (3, 1000);
    let open = "FT.AGGREGATE i * WITHCURSOR COUNT 1";
    let [_short, long, deleted] = [10, 5000, 10].map(|idle| cursor_of(&mut node, &format!("{open} MAXIDLE {idle}")));
    node.check(&[
        (open, "-INDEX_CURSOR_LIMIT of 3 has been reached for an index"),
        (&format!("FT.CURSOR DEL i {deleted}"), "OK"),
    ]);
    assert_eq!([10, 11].map(|ms| node.cursors.expire(node.now + ms)), [0, 1]);
    node.now += 1000;
    assert_eq!(cursor_of(&mut node, &format!("FT.CURSOR READ i {long}")), long);
    assert_eq!([1000, 1001].map(|ms| node.cursors.expire(node.now + ms)), [0, 1]);
    assert!(node.cursors.is_empty());
}

#[test]
fn pipelines_are_limited() {
    let mut node = filled(1, 1);
    let mut check = |max: usize, steps: &dyn Fn(usize) -> String| {
        let [at, beyond] = [max, max + 1].map(|count| node.run(&format!("FT.AGGREGATE i * {}", steps(count))));
        assert!(at.starts_with("[1 ") && beyond.contains(&format!("is limited to {max} ")), "{beyond}");
    };
    check(GROUPINGS_MAX, &|count| "GROUPBY 0 REDUCE TOLIST 1 n AS n ".repeat(count));
    check(ITEMS_MAX, &|count| "FILTER 1 ".repeat(count));
    check(ITEMS_MAX, &|count| format!("SORTBY {count} {}", "@n ".repeat(count)));
    check(ITEMS_MAX, &|count| (0..count).fold(format!("LOAD {count}"), |line, at| format!("{line} f{at}")));
}

#[test]
fn memory_and_the_work_for_a_row_are_limited() {
    let mut node = filled(1, 8);
    for key in 0..8 {
        node.call(&[b"HSET", format!("d{key}").as_bytes(), b"big", &vec![b'x'; HELD_BYTES_MAX / 8]]);
    }
    assert_eq!(node.ask("FT.AGGREGATE i * LOAD 1 big LIMIT 0 7").items().len(), 8);
    let long_name = format!("APPLY 1 AS {}", "x".repeat(HELD_BYTES_MAX / 8));
    let lists: String = (0..70).map(|at| format!("APPLY split(@t) AS l{at} ")).collect();
    for steps in [
        "LOAD 1 big".to_owned(),
        long_name.clone(),
        (0..70).fold(format!("{long_name} FILTER 0 GROUPBY 0"), |line, at| format!("{line} REDUCE COLLECT 2 FIELDS * AS c{at}")),
        "LOAD 1 big GROUPBY 0 REDUCE RANDOM_SAMPLE 2 big 8".to_owned(),
        r#"APPLY 'format("%s%s", @t, @t)' AS t "#.repeat(60),
        (0..70).fold(format!("FILTER @n==6 {lists} GROUPBY 70"), |line, at| format!("{line} @l{at}")),
    ] {
        assert!(node.run(&format!("FT.AGGREGATE i * {steps}")).contains(" limited to "), "{steps:.80}");
    }
}

const CLAUSE: &str = "LOAD (\\*|1 [ngxu]|3 [nt] AS [gu]|1 __key)|APPLY (@[ngxu]|split\\(@t\\)|NULL|0/0|matched_terms\\(\\)) AS [ngu]\
    |FILTER (@n>3|exists\\(@[gu]\\))|SORTBY (0|1 @[ngu]|3 @g DESC @[xu])( MAX [03])?|LIMIT [02] (0|4)|ADDSCORES\
    |GROUPBY (0|1 @[ngu]|2 @g @[nu])( REDUCE ((SUM|MIN|STDDEV|TOLIST|FIRST_VALUE|COUNT_DISTINCT) 1 [ngu]\
    |(QUANTILE|RANDOM_SAMPLE) 2 [nu] [01]|COLLECT 2 FIELDS \\*) AS [nxu]){0,2}";

proptest! {
    #[test]
    fn any_pipeline_has_one_result(clauses in prop::collection::vec(CLAUSE, 0..6), dropped in 3..80usize) {
        let line = format!("FT.AGGREGATE i word1|word2 {}", clauses.join(" "));
        let words: Vec<&[u8]> = line.split_whitespace().enumerate().filter(|(at, _)| *at != dropped).map(|(_, word)| word.as_bytes()).collect();
        let [one, three] = [1, 3].map(|shards| filled(shards, 10).call(&words));
        prop_assert!(one == three || matches!((&one, &three), (Resp::Error(_), Resp::Error(_))), "{one} and {three}");
    }
}
