//! FT.HYBRID on vectors of one byte, which are letters.

use crate::budget::Budget;
use crate::testing::Node;

fn shop(shards: usize) -> Node {
    let mut node = Node::new(shards);
    node.check(&[
        ("FT.CREATE i SCHEMA t TEXT n NUMERIC g TAG v VECTOR HNSW 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2", "OK"),
        ("HSET a t dress n 1 v a", "3"),
        ("HSET b t shoe n 2 v b", "3"),
        ("HSET c t hat n 1 v c", "3"),
        ("HSET d t 'shoe shoe' n 2 v d", "3"),
    ]);
    node
}

#[test]
fn rankings_are_fused_alike_on_any_number_of_shards() {
    for shards in [1, 2, 5] {
        let mut node = shop(shards);
        node.budget = Budget(100);
        for (arguments, total, rows) in [
            ("VSIM @v a LIMIT 0 1", 4, "[__key b __score 0.0322580645161]"),
            ("VSIM @v $q KNN 2 K 1 COMBINE RRF 2 CONSTANT 0 PARAMS 2 q b", 2, "[__key b __score 1.5] [__key d __score 1]"),
            ("VSIM @v a COMBINE RRF 6 CONSTANT 1 WINDOW 1 YIELD_SCORE_AS s", 2, "[__key a s 0.5] [__key d s 0.5]"),
            (
                "YIELD_SCORE_AS x VSIM @v a RANGE 2 RADIUS 1 YIELD_SCORE_AS y COMBINE LINEAR 4 ALPHA 10 BETA 1 LOAD 3 @__score AS s",
                3,
                "[x 2 s 20] [x 1 y 0.5 s 10.5] [y 1 s 1]",
            ),
            ("VSIM @v d KNN 2 K 1 FILTER '@n:[1 1]' LOAD 2 @__key @n", 3, "[__key c n 1] [__key d n 2] [__key b n 2]"),
            ("VSIM @v d KNN 2 K 1 FILTER 3 dress POLICY ADHOC LOAD 1 @v", 3, "[v a] [v d] [v b]"),
            ("VSIM @v a RANGE 2 RADIUS 4 FILTER 1 hat LOAD 1 @v SORTBY 1 @v", 3, "[v b] [v c] [v d]"),
            ("VSIM @v d LOAD 1 @v SORTBY 2 @n DESC LIMIT 0 2", 4, "[v d n 2] [v b n 2]"),
            ("VSIM @v a LOAD * FILTER '@n == 1' LIMIT 1 5", 2, "[n 1 t hat v c]"),
            ("VSIM @v a KNN 2 K 2 GROUPBY 1 @n REDUCE COUNT 0 AS c", 2, "[n 1 c 1] [n 2 c 2]"),
        ] {
            let reply = node.run(&format!("FT.HYBRID i SEARCH shoe SCORER DISMAX {arguments}"));
            assert!(reply.starts_with(&format!("[total_results {total} results [{rows}] warnings [] ")), "{arguments}: {reply}");
        }
    }
}

#[test]
fn a_tag_adds_nothing_to_the_score() {
    let mut node = shop(2);
    node.run("HSET a g red");
    let reply = node.run("FT.HYBRID i SEARCH @g:{red} YIELD_SCORE_AS x VSIM @v a KNN 2 K 1 LOAD 1 @g");
    assert!(reply.starts_with("[total_results 1 results [[x 0 g red]]"), "{reply}");
}

#[test]
fn the_window_and_the_limit_bound_the_rows() {
    let mut node = shop(3);
    (0..1500).for_each(|number| drop(node.run(&format!("HSET k{number} t sock"))));
    for (arguments, rows) in [("", 10), ("NOSORT", 24), ("LIMIT 0 9999", 24), ("COMBINE RRF 2 WINDOW 9999 LIMIT 0 9999", 1504)] {
        assert_eq!(node.ask(format!("FT.HYBRID i SEARCH sock VSIM @v a {arguments}").trim()).get("results").items().len(), rows);
    }
}

#[test]
fn an_error_names_its_cause() {
    let mut node = shop(1);
    for (arguments, cause) in [
        ("@t a", "VECTOR field `t`"),
        ("@v ab", "blob size (2)"),
        ("@v $q", "No such parameter `q`"),
        ("@v a KNN 4 K 1 K 2", "Duplicate K"),
        ("@v a KNN 4 K 1 EPSILON 2", "`EPSILON` in KNN"),
        ("@v a KNN 4 K 1 EF_RUNTIME 0", "Invalid value"),
        ("@v a RANGE 2 RADIUS -1", "negative radius"),
        ("@v a FILTER hat POLICY ADHOC_BF BATCH_SIZE 5", "'batch size' is irrelevant"),
        ("@v a FILTER '*=>[KNN 1 @v $q]' PARAMS 2 q a", "not allowed in FT.HYBRID FILTER"),
        ("@v a COMBINE FUNCTION 0", "`FUNCTION` in COMBINE"),
        ("@v a COMBINE LINEAR 2 ALPHA 1", "BETA"),
    ] {
        let reply = node.run(&format!("FT.HYBRID i SEARCH shoe VSIM {arguments}"));
        assert!(reply.starts_with('-') && reply.contains(cause), "{arguments}: {reply}");
    }
}

#[test]
fn damaged_commands_get_a_reply() {
    let mut node = shop(2);
    let line = "FT.HYBRID i SEARCH shoe YIELD_SCORE_AS x VSIM @v $q KNN 4 K 2 EF_RUNTIME 9 FILTER 3 hat BATCH_SIZE 2 \
                COMBINE RRF 4 WINDOW 3 CONSTANT 1 LOAD 3 @x AS y LIMIT 1 2 PARAMS 2 q a";
    assert!(node.run(line).starts_with("[total_results 3"));
    let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    for at in 1..words.len() {
        node.call(&words[..at]);
        for other in ["", "0", "-1", "inf", "9223372036854775807", "__key", "*"] {
            node.call(&[&words[..at], &[other.as_bytes()], &words[at + 1..]].concat());
        }
    }
}

#[test]
fn each_query_gets_a_cursor() {
    let mut node = Node::new(2);
    node.run("FT.CREATE c SCHEMA t TEXT v VECTOR FLAT 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2");
    for write in ["HSET a t red v 1", "HSET b t blue v 2"] {
        node.run(write);
    }
    let line = "FT.HYBRID c SEARCH red SCORER DOCSCORE VSIM @v 2 WITHCURSOR COUNT 1";
    node.settings.index_cursor_limit = 3;
    let reply = node.ask(line);
    assert!(node.run(line).contains("INDEX_CURSOR_LIMIT") && node.cursors.len() == 2);
    let [text, vector] = ["SEARCH", "VSIM"].map(|clause| format!("FT.CURSOR READ c {}", reply.get(clause)));
    node.check(&[
        (&text, "[[1 [__key a __score 1]] 0]"),
        (&vector, &format!("[[2 [__key b __score 1]] {}]", reply.get("VSIM"))),
        (&vector, "[[2 [__key a __score 0.5]] 0]"),
    ]);
}
