//! Each limit of a query, at its edge.

use crate::testing::Node;

/// `line` makes the query and options of a given size.
#[track_caller]
fn check_limit(limit: usize, error: &str, line: impl Fn(usize) -> String) {
    let mut node = Node::new(1);
    node.check(&[("FT.CREATE i SCHEMA t TEXT g TAG", "OK"), ("HSET k t 'bb cc'", "1")]);
    let mut run =
        |size| node.call(&format!("FT.SEARCH i {}", line(size)).split(' ').map(str::as_bytes).collect::<Vec<_>>()).to_string();
    assert!(run(limit).starts_with("[1 k"));
    assert_eq!(run(limit + 1), error);
}

#[test]
fn nesting_is_limited() {
    let error = "-The query is nested deeper than 256 levels";
    for dialect in [1, 2] {
        check_limit(256, error, |depth| {
            format!("{}bb{} WITHSCORES EXPLAINSCORE SLOP 9 DIALECT {dialect}", "(x|cc*".repeat(depth), ")".repeat(depth))
        });
        check_limit(256, error, |depth| format!("{}bb DIALECT {dialect}", "-".repeat(depth)));
    }
}

#[test]
fn sizes_are_limited() {
    check_limit(1 << 17, "-The query has more than 131072 tokens", |tokens| format!("bb{}", ",a".repeat(tokens - 1)));
    check_limit(8 << 20, "-The query has more than 8388608 bytes, with its parameters", |bytes| {
        format!("bb,a=>{{$x:$p;$y:$p}}{} DIALECT 2 PARAMS 2 p {}", ",".repeat(bytes - 8_388_019), "x".repeat(4_194_000))
    });
    check_limit(512, "-The query has more than 512 patterns, shapes and vector clauses", |count| "bb*,".repeat(count));
    check_limit(256, "-A wildcard or fuzzy pattern has more than 256 bytes", |len| format!("w'{}' DIALECT 2", "*".repeat(len)));
    check_limit(2048, "-RETURN has more than 2048 fields", |count| format!("bb RETURN {count}{}", " t".repeat(count)));
    check_limit(256, "-A tag or separator has more than 256 bytes", |len| format!("bb HIGHLIGHT TAGS a {}", "b".repeat(len)));
    check_limit(10_000, "-BM25STD_TANH_FACTOR must be between 1 and 10000 inclusive", |factor| {
        format!("bb BM25STD_TANH_FACTOR {factor}")
    });
}

#[test]
fn the_work_for_one_document_is_limited() {
    let mut node = Node::new(1);
    let query = |count| format!("FT.SEARCH i '{}' NOCONTENT", format!("%{}%|", "c".repeat(200)).repeat(count) + "bb");
    node.check(&[("FT.CREATE i SCHEMA t TEXT", "OK"), (&format!("HSET k t 'bb {}'", "d".repeat(100_000)), "1")]);
    // A document that changes during the query is tested against each pattern.
    node.between = Some(Box::new(|node| _ = node.run("HINCRBY k n 1")));
    node.check(&[(&query(4), "[1 k]"), (&query(5), "-The query is too complex for the size of a document")]);
    node.between = None;
    node.run(&format!("HSET k t 'bb {} bb'", "d".repeat(100_000)));
    assert_eq!([4, 5].map(|count| node.run(&query(count).replace("NOCONTENT", "HIGHLIGHT")).matches("<b>").count()), [2, 1]);
}

#[test]
fn an_explanation_is_limited() {
    let (mut node, name) = (Node::new(1), "t".repeat(1000));
    node.check(&[(&format!("FT.CREATE i SCHEMA {name} TEXT NOSTEM"), "OK")]);
    let line = |words| format!("FT.EXPLAIN i @{name}:({})", "b,".repeat(words));
    assert!(node.run(&line(16_600)).starts_with('@'));
    node.check(&[(&line(16_700), "-The explanation has more than 16777216 bytes")]);
}

#[test]
fn a_pattern_stands_for_its_first_terms_and_warns() {
    for shards in [1, 4] {
        let mut node = Node::new(shards);
        node.run("FT.CREATE i SCHEMA t TEXT");
        (100..300).for_each(|number| _ = node.run(&format!("HSET {number} t bb{number}")));
        node.resp3 = true;
        node.check(&[("FT.SEARCH i bb* LIMIT 0 0", "{attributes [] format STRING results [] total_results 200 warning []}")]);
        node.run("HSET 0 t bb0");
        let reply = node.ask("FT.SEARCH i bb* NOCONTENT LIMIT 199 9");
        assert_eq!(reply.get("results").to_string(), "[{id 298 values []}]");
        assert_eq!(reply.get("warning").to_string(), "[Max prefix expansions limit was reached]");
    }
}
