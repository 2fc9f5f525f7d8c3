//! Each command that can multiply its input is refused under `maxmemory`, changes nothing then, and runs without it.

use crate::codec::rdb::{Dialect, dump_payload};
use crate::command::ArgsBuf;
use crate::family::testing::Session;
use crate::keyspace::ClientId;

const MAXMEMORY: u64 = 6 << 20;

/// `?` becomes 100 kB, and a text between `<` and `>` is repeated 80 times.
fn expand(line: &str) -> String {
    let parts = line.split(['<', '>']).enumerate().map(|(at, part)| part.repeat(if at % 2 == 1 { 80 } else { 1 }));
    parts.collect::<String>().replace('?', &"x".repeat(100_000))
}

/// The beginning of the reply.
fn run(s: &mut Session, line: &str) -> String {
    let line = expand(line);
    let args = ArgsBuf::from_slices(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
    s.run_args(args.args()).chars().take(100).collect()
}

fn prepared(lines: &str) -> Session {
    let mut s = Session::new();
    s.resp3 = true;
    lines.split(';').for_each(|line| assert!(!run(&mut s, line).starts_with('-'), "{line}"));
    s.shard.settings.maxmemory = MAXMEMORY;
    s
}

fn payload(s: &Session, key: &str) -> Option<Vec<u8>> {
    s.shard.dbs[0].value(&s.shard.hasher.key(key.as_bytes())).map(|value| dump_payload(value, Dialect::Redis))
}

fn check_refused(setup: &str, line: &str) {
    let mut s = prepared(setup);
    let before = [payload(&s, "k"), payload(&s, "new")];
    let reply = run(&mut s, line);
    assert!(reply.starts_with('-') && reply.contains("memory"), "{line}: {reply}");
    assert!([payload(&s, "k"), payload(&s, "new")] == before, "{line}");
    s.client = ClientId::PRIMARY;
    assert!(!run(&mut s, line).starts_with('-'), "replayed: {line}");
    let mut s = prepared(setup);
    s.shard.settings.maxmemory = 0;
    assert!(!run(&mut s, line).starts_with('-'), "without a limit: {line}");
}

#[test]
fn values_do_not_outgrow_maxmemory() {
    for command in
        ["SET k $[*]", "MSET new $ 1 k $[*]", "MERGE k $[*]", "ARRAPPEND k $[*]", "ARRINSERT k $[*] 0", "STRAPPEND k $..*"]
    {
        check_refused(r#"JSON.SET k $ [<[""],>0]"#, &format!(r#"JSON.{command} "?""#));
    }
    check_refused("JSON.SET k $ [[]]", r#"JSON.ARRAPPEND k $[<0,>0] "?""#);
    check_refused("JSON.SET k $ [0]", r#"JSON.MSET k $ [<0,>0] k $[*] "?""#);
    check_refused("JSON.SET k $ [<0,>0];COPY k new", r#"JSON.MSET k $[:40] "?" new $[:40] "?""#);
    for line in
        ["SETRANGE k 8000000 x", "SETRANGE new 8000000 x", "SETBIT new 64000000 1", "BITFIELD k SET u8 0 1 SET u8 #8000000 1"]
    {
        check_refused("SET k v", line);
    }
    check_refused("RPUSH k ?", "SORT k ALPHA< GET #> STORE new");
    check_refused("RPUSH k< 1>;SET v1 ?", "SORT k GET v* STORE k");
}

#[test]
fn replies_do_not_repeat_without_limit() {
    let pending = "XADD k 1 f ?;XGROUP CREATE k g 0;XCLAIM k g c 0 1 FORCE";
    let document = r#"JSON.SET k $ [{"?":1}]"#;
    for (setup, line) in [
        ("SET k ?", "MGET< k>"),
        ("HSET k f ?", "HMGET k< f>"),
        ("HSET k f ?", "HGETEX k EX 9 FIELDS 80< f>"),
        ("HSET k f ?", "HRANDFIELD k -80 WITHVALUES"),
        ("SADD k ?", "SRANDMEMBER k -80"),
        ("ZADD k 1 ?", "ZRANDMEMBER k -80"),
        ("VADD k VALUES 1 1 ?", "VRANDMEMBER k -80"),
        ("ARSET k 0 ?", "ARMGET k< 0>"),
        ("RPUSH k ?", "SORT_RO k ALPHA< GET #>"),
        ("RPUSH k< 1>;SET v1 ?", "SORT k GET v*"),
        ("RPUSH k< 1>;SET v1 ?", "SORT k BY v* ALPHA"),
        ("SET k ??????;SET new x", "LCS k new"),
        (pending, "XREAD STREAMS< k>< 0>"),
        (pending, "XREADGROUP GROUP g c STREAMS< k>< 0>"),
        (pending, "XCLAIM k g other 0< 1>"),
        (document, "JSON.MGET< k> $"),
        (document, "JSON.GET k $[<0,>0]"),
        (document, "JSON.GET k FORMAT EXPAND< $>"),
        (document, "JSON.RESP k $[<0,>0]"),
        (document, "JSON.OBJKEYS k $[<0,>0]"),
        ("JSON.SET k $ [<0,>0]", "JSON.GET k INDENT ?"),
        (r#"JSON.SET k $ [<{"a":0},>0]"#, "JSON.GET k SPACE ?"),
        (r#"JSON.SET k $ [[[<0,>0]],"??"]"#, "JSON.ARRLEN k $[<0,>0][<0,>0][*]"),
    ] {
        check_refused(setup, line);
    }
}

#[test]
fn a_payload_is_measured_before_it_is_decoded() {
    for setup in
        ["SETRANGE k 8000000 x", "RPUSH k< ?>", r#"JSON.SET k $ "<?>""#, "BF.RESERVE k 0.01 8000000", "<XADD k * ? 1;>XLEN k"]
    {
        let mut source = Session::new();
        source.shard.settings.stream_node_max_bytes = 0;
        expand(setup).split(';').for_each(|line| drop(run(&mut source, line)));
        let restore = ArgsBuf::from_slices(&[b"RESTORE", b"k", b"0", &payload(&source, "k").unwrap(), b"REPLACE"]);
        let mut s = prepared("SET k old");
        assert!(s.run_args(restore.args()).starts_with("-OOM"), "{setup}");
        assert_eq!(s.run("GET k"), "$3 old");
        s.client = ClientId::PRIMARY;
        assert_eq!(s.run_args(restore.args()), "+OK");
    }
}

#[test]
fn plain_reads_and_small_expansions_work_under_any_limit() {
    let mut s = prepared(r#"SET a <?>;COPY a b;HSET h f <?>;SADD s <?>;RPUSH l< ?>;JSON.SET j $ [<"?",>0,0]"#);
    s.shard.settings.maxmemory = 1;
    let reads = "MGET a b;HMGET h f g;HGETEX h FIELDS 2 f g;SRANDMEMBER s -1;SORT l BY no GET #;JSON.GET j INDENT _ $[*];JSON.RESP j $[*]";
    let writes = "SETBIT a 7 1;SETRANGE a 8001000 x;SETRANGE c 0 <?>;JSON.NUMINCRBY j $[*] 1;JSON.SET j $[*] 1";
    for line in reads.split(';').chain(writes.split(';')) {
        assert!(!run(&mut s, line).starts_with('-'), "{line}");
    }
}
