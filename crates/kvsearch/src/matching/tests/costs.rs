//! The work of queries, counted in slices.

use super::upkeep::slices;
use crate::budget::Budget;
use crate::testing::Node;

/// A visit of all documents takes at least 20 slices.
fn filled() -> Node {
    let mut node = Node::new(1);
    node.run("FT.CREATE i SCHEMA t TEXT g TAG n NUMERIC s GEOSHAPE FLAT v VECTOR HNSW 8 TYPE UINT8 DIM 4 DISTANCE_METRIC L2 EF_CONSTRUCTION 8");
    for key in 0..10_000 {
        node.run(&format!("HSET {key} t w{key} g all,g{key} n {key} s 'POINT({} {})' v {key:04} late x", key / 100, key % 100));
    }
    node.settle();
    node.budget = Budget(20_000);
    node
}

#[test]
fn a_short_answer_takes_little_work() {
    let mut node = filled();
    for line in [
        "FT.AGGREGATE i * LOAD * WITHCURSOR COUNT 10",
        "FT.AGGREGATE i @g:{all} LOAD 1 t APPLY upper(@t) AS u LIMIT 0 10",
        "FT.AGGREGATE i * FILTER @n%2 LIMIT 0 10 WITHOUTCOUNT",
        "FT.AGGREGATE i * SORTBY 2 @n DESC",
        "FT.SEARCH i * SORTBY n DESC DIALECT 4",
        "FT.SEARCH i '@n:[5000 inf]' SORTBY n",
        "FT.SEARCH i '@n:[1 inf]' LIMIT 0 0",
        "FT.SEARCH i '@s:[WITHIN $p]' PARAMS 2 p 'POLYGON((50 50,53 50,53 53,50 50))' DIALECT 3",
    ] {
        let count = slices(&mut node, line);
        assert!(count <= 2, "{line} takes {count} slices");
    }
    node.check(&[("FT.SEARCH i '@n:[5000 inf]' SORTBY n NOCONTENT LIMIT 0 2", "[5000 5000 5001]")]);
}

#[test]
fn a_wide_group_costs_its_clauses_and_its_matches_and_not_their_product() {
    let mut node = filled();
    for (clause, joint) in [("w#", "|"), ("@g:{g#}", "|"), ("@n:[# #]", "|"), ("(w# @g:{g#})", "|"), ("~w#", " "), ("-w#0", " ")]
    {
        let [narrow, wide] = [200, 2000].map(|count| {
            let clauses: Vec<_> = (0..count).map(|at| clause.replace('#', &at.to_string())).collect();
            slices(&mut node, &format!("FT.SEARCH i '@n:[0 {count}] ({})' WITHSCORES DIALECT 2", clauses.join(joint)))
        });
        assert!(wide < 25 * narrow, "{clause}: {narrow} and {wide} slices");
    }
}

#[test]
fn a_query_waits_neither_for_expired_keys_nor_for_fields_that_it_does_not_read() {
    let mut node = filled();
    (0..9000).for_each(|key| _ = node.run(&format!("PEXPIRE {key} 1")));
    node.now += 2;
    node.run("FT.ALTER i SCHEMA ADD late TEXT");
    assert_eq!(slices(&mut node, "FT.SEARCH i @g:{g9999}"), 1);
    node.check(&[
        ("FT.SEARCH i @g:{g8999|g9999} NOCONTENT", "[1 9999]"),
        ("FT.SEARCH i '@n:[0 inf]' SORTBY n NOCONTENT LIMIT 0 1", "[1000 9000]"),
        ("FT.SEARCH i '*=>[KNN 1 @v $v]' PARAMS 2 v 8999 NOCONTENT DIALECT 2", "[1 9999]"),
        ("FT.SEARCH i x LIMIT 0 0", "[1000]"),
    ]);
}

#[test]
fn a_stopped_query_has_its_matches_so_far_and_a_warning() {
    let mut node = filled();
    node.resp3 = true;
    for line in ["FT.SEARCH i * SORTBY t LIMIT 0 50", "FT.AGGREGATE i * GROUPBY 1 @t LIMIT 0 50"] {
        node.slices_in_time = 5;
        let reply = node.ask(line);
        assert_eq!(reply.get("warning").to_string(), "[Timeout limit was reached]");
        assert!(reply.get("results").items().len() == 50 && reply.get("total_results").to_string() != "10000", "{reply}");
    }
}
