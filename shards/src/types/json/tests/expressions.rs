//! What Redis 8.10 has added to paths. The results follow its documentation; they are not recorded.

use super::{bulk, with_document};
use crate::command::ArgsBuf;
use crate::family::testing::Session;

const SHOP: &str = r#"{"n":7,"f":-2.5,"s":"héé","big":9223372036854775807,"a":[4,1,7,4],"none":[],"o":{"x":1,"yy":[2]},"one":{"key":0},
    "l":[{"id":1,"t":["a","b"],"w":"tea"},{"id":2,"t":[],"w":"steak"},{"id":3,"t":["c"],"size":5},{"id":4}]}"#;
const REFUSED: &str = "-ERR computed/projection expressions are only supported by JSON.GET/JSON.MGET/JSON.RESP";

fn run(s: &mut Session, words: &[&str]) -> String {
    s.run_args(ArgsBuf::from_slices(&words.iter().map(|word| word.as_bytes()).collect::<Vec<_>>()).args()).trim_end().into()
}

fn holding(document: &str) -> Session {
    let mut s = with_document("0");
    assert_eq!(run(&mut s, &["JSON.SET", "k", "$", document]), "+OK");
    s.effects();
    s
}

fn check(document: &str, cases: &[(&str, &str)]) {
    let mut s = holding(document);
    for (path, expected) in cases {
        assert_eq!(run(&mut s, &["JSON.GET", "k", path]), bulk(expected), "{path}");
    }
}

#[test]
fn filters_negate_compute_and_relate() {
    let mut s = holding(SHOP);
    for (filter, ids) in [
        ("!@.w", "3,4"),
        ("(!@)", ""),
        ("!!@.w", "1,2"),
        ("!@.w && @.t", "3"),
        ("!(@.id == 1 || @.size)", "2,4"),
        (r#"@.t == ["c"]"#, "3"),
        ("['a', 'b'] != @.t", "2,3,4"),
        (r#"{"id":4} == @"#, "4"),
        (r#"@.t > ["]\""]"#, ""),
        ("@.id + 1 * 2 == 5", "3"),
        ("((@.id + 1)) * 2 == 6 || (@.id) % 4 == 0", "2,4"),
        ("10 - @.id - 1 < 7", "3,4"),
        ("-@.id >= -1", "1"),
        ("3 < @.id + 1", "3,4"),
        ("@.id * 2 == $.a[*]", "2"),
        ("@.id / 0 != 1", ""),
        ("@.size + 1", "3"),
        ("@.id < avg($.a) - @.id", "1"),
        ("@.id in [2.0, 4, 'x']", "2,4"),
        ("@.id nin $.a", "2,3"),
        ("@.id in $.a[1:]", "1,4"),
        ("@.id in $.n", ""),
        ("@.id nin $.n", "1,2,3,4"),
        ("'c' in @.t", "3"),
        ("'w' in @~", "1,2"),
        ("'size' in @.keys()", "3"),
        ("@.t subsetof ['a', 'c']", "2,3"),
        ("@.t anyof ['b', 'c']", "1,3"),
        ("['b', 'c'] noneof @.t", "2"),
        ("@.t[*] subsetof ['c', 'b']", "3"),
        ("@.t size 1", "3"),
        ("@ sizeof 1.9", "4"),
        ("@.* size 5", "2"),
        ("@.t size '1'", ""),
        ("@.t empty true", "2"),
        ("@.t empty false", "1,3"),
        ("length(@.w) == 3", "1"),
        ("@.t.length() > 0", "1,3"),
        ("count(@.t[*]) == 0", "2,4"),
        ("value(@.t[*]) == 'c'", "3"),
        ("match(@.w, 'te|tea')", "1"),
        ("search(@.w, 'tea') && !match(@.w, 't.*')", "2"),
        ("match(@.w, $.l[0].w)", "1"),
        ("match(@.w, 't)(ea')", ""),
        ("concat(@.w, '-', first(@.t)) =~ 'a-a$'", "1"),
        ("length(@.w, 1) == 3", ""),
    ] {
        assert_eq!(run(&mut s, &["JSON.GET", "k", &format!("$.l[?{filter}].id")]), bulk(&format!("[{ids}]")), "{filter}");
    }
    check(SHOP, &[("$.a[?@ * 2 == 8]", "[4,4]"), ("$.a[?@ - 1 == 0]", "[1]"), ("$.a[?@ in [1,7]]", "[1,7]")]);
}

#[test]
fn projections_compute_values() {
    check(
        SHOP,
        &[
            ("$.n + $.f * 2", "[2.0]"),
            ("($.n + 1) / 2", "[4.0]"),
            ("($.n) - ($.o.x)", "[6]"),
            ("-$.n % 4", "[-3]"),
            ("-$.n", "[-7]"),
            ("$.big + 1", "[9.223372036854776e18]"),
            ("abs(-$.big - 1)", "[]"),
            ("$.n % 0", "[]"),
            ("$.s + 1", "[]"),
            ("$.a[*] + 1", "[]"),
            ("(($.o.x))", "[1]"),
            ("$.s.length()", "[3]"),
            ("$.a.length()", "[4]"),
            ("$.a.length", "[]"),
            ("$.n.length()", "[]"),
            ("length() + $.n", "[]"),
            ("count($..id)", "[4]"),
            ("$.missing.count()", "[0]"),
            ("$.f.abs().ceiling()", "[3.0]"),
            ("floor($.f)", "[-3.0]"),
            ("floor($.n)", "[7]"),
            ("$.a.min().append($.a.max(), $.a.sum(), $.a.avg())", "[1.0,7.0,16.0,4.0]"),
            ("$.o.yy.append(6).stddev()", "[2.0]"),
            ("$.none.sum()", "[]"),
            ("$.a.append('5').sum()", "[]"),
            ("$.l.last()", r#"[{"id":4}]"#),
            ("index($.a, -2.9)", "[7]"),
            ("$.a.index(4)", "[]"),
            ("$.a.index(-5)", "[]"),
            ("concat($.s, '!')", r#"["héé!"]"#),
            ("concat($.s, 1)", "[]"),
            ("match($.s, 'h.')", "[false]"),
            ("$.o~", r#"["x","yy"]"#),
            ("$['o','one','a']~", r#"["x","yy","key"]"#),
            ("$.o.keys().last()", r#"["yy"]"#),
            ("$.one.keys().length()", "[1]"),
            ("$.missing.append(1)", "[1]"),
            ("$.a.append($.missing)", "[]"),
            ("$.none.append($..id, $.one.keys())", r#"[[1,2,3,4],["key"]]"#),
            ("$.none.append($..id).last().last()", "[4]"),
        ],
    );
    check(r#"{"b":1,"a":2}"#, &[("$~", r#"["b","a"]"#)]);
    let mut s = holding(SHOP);
    for path in ["$.o.keys()~", "$.o~.length()", "$.a.unknown()", "$..length()", "$.n +", "@.n + $.n", "1 + 1", "(a)", "($.n"] {
        assert!(run(&mut s, &["JSON.GET", "k", path]).starts_with("-Error occurred at position"), "{path}");
    }
}

#[test]
fn names_that_look_like_operators_stay_names() {
    let document = r#"{"a":{"x":0},"a~":1,"a~b":2,"a+1":3,"-$":{"a":4},"$~":5,"l":[{"size":6,"in":[7],"b~":8,"-1":9}]}"#;
    check(
        document,
        &[
            ("$.a~", "[1]"),
            ("$['a']~", r#"["x"]"#),
            ("$.a~b", "[2]"),
            ("$.a+1", "[3]"),
            ("-$.a", "4"),
            ("$~", "5"),
            ("$.l[?@ size > 5 && @in[0] == 7 && @.b~ == 8 && @ -1 == 9].size", "[6]"),
        ],
    );
    holding("{}").check(&[("JSON.SET k $.a~ 1", "+OK"), ("JSON.GET k", &bulk(r#"{"a~":1}"#))]);
}

#[test]
fn three_commands_take_a_projection() {
    let mut s = holding(r#"{"a":[1,2]}"#);
    s.check(&[
        ("JSON.GET k a length($.a)", &bulk(r#"{"a":[[1,2]],"length($.a)":[2]}"#)),
        ("JSON.GET k NEWLINE / $.a.append(3)", &bulk("[/1,/2,/3/]")),
        ("JSON.MGET k missing $.a.length()", "*2 $3 [2] $-1"),
        ("JSON.RESP k $.a.append(3)", "*3 :1 :2 :3"),
    ]);
    let others = "SET # 1,MSET # 1,MERGE # 1,DEL #,CLEAR #,TOGGLE #,NUMINCRBY # 1,STRAPPEND # '\"a\"',ARRAPPEND # 1,ARRINSERT # 0 1,ARRPOP #,\
                  ARRTRIM # 0 0,ARRINDEX # 1,ARRLEN #,STRLEN #,OBJLEN #,OBJKEYS #,TYPE #,DEBUG MEMORY #";
    for command in others.split(',') {
        for path in ["k $.a.first()", "k first($.a)", "k $.*~"] {
            assert_eq!(s.run(&format!("JSON.{}", command.replace('#', path))), REFUSED, "{command}");
        }
    }
    assert!(s.effects().is_empty());
    s.resp3 = true;
    s.check(&[("JSON.GET k FORMAT EXPAND $.a.length() $.a[0]", "*2 *1 :2 *1 :1")]);
}

#[test]
fn writes_take_the_new_filters_and_paths_in_parentheses() {
    let mut s = holding("[1,2,3,4]");
    assert_eq!(run(&mut s, &["JSON.DEL", "k", "$[?@ % 2 == 0]"]), ":2");
    s.check(&[("JSON.NUMINCRBY k ($[0]) 1", "$3 [2]"), ("JSON.GET k ($)", "$7 [[2,3]]"), ("JSON.DEL k (($))", ":1")]);
}

#[test]
fn a_projection_beyond_a_limit_fails_get_and_is_null_in_mget() {
    let path = format!("concat({}$)", "$,".repeat(200));
    holding(&format!("\"{}\"", "x".repeat(100_000))).check(&[
        (&format!("JSON.GET k {path}"), "-ERR the path visits the document's values too many times"),
        (&format!("JSON.MGET k {path}"), "*1 $-1"),
    ]);
}
