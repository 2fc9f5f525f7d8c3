//! Time series on real nodes: Redis's replies, rules between cores, waiting readers, and queries of a cluster.

use crate::harness::clusters::{Clustered, gather, id, lone};
use crate::harness::following::{ONE, THREE, TWO, caught_up};
use crate::harness::{Client, EAGER_TIER, Exceptions, Server, Value, ok, wait_until, words};
use crate::later_data::of_redis;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Sends the commands in one pipeline. None may fail.
fn run(client: &mut Client, lines: &str) -> Vec<String> {
    let replies = client.pipeline(&Vec::from_iter(lines.split(';').map(|line| words(line.trim()))));
    assert!(!replies.iter().any(Value::is_error), "{lines}: {replies:?}");
    replies.iter().map(Value::to_string).collect()
}

fn times(reply: &Value) -> Vec<i64> {
    reply.items().iter().map(|row| row.items()[0].integer()).collect()
}

/// The requests whose replies differ, as the manual says.
const DIFFERENT: &[&str] = &["TS.MRANGE - + FILTER_BY_VALUE 2 3 FILTER of=src EXCLUDEEMPTY"];
/// Redis takes this label for an option, and refuses the request.
const ONLY_FOR_REDIS: &str = "TS.INCRBY gaps 1 LABELS timestamp x";

/// The series of a reply but the one named `twa`. Redis leaves its buckets beside a late sample stale.
fn without_twa(reply: &str) -> Vec<&str> {
    reply.split("*3|$").filter(|series| !series.starts_with("3|twa|")).collect()
}

/// Each line is a request, and the reply of RedisTimeSeries 8.10 with a bar for each line end.
#[test]
fn replies_are_those_of_redis() {
    use std::io::{BufRead, BufReader, Write};
    let different = Exceptions::new(DIFFERENT);
    for cores in [1, 3] {
        let server = Server::kvcore(cores, &["--redis-version", "8.8.0"]);
        let mut socket = std::net::TcpStream::connect(("127.0.0.1", server.port)).unwrap();
        let mut lines = BufReader::new(socket.try_clone().unwrap()).lines().map(Result::unwrap);
        let mut has_late_samples = false;
        for line in
            String::from_utf8(of_redis("time-series.txt")).unwrap().lines().filter(|line| !line.starts_with(ONLY_FOR_REDIS))
        {
            let (request, expected) = line.split_once(" => ").map_or((line, None), |(request, reply)| (request, Some(reply)));
            socket.write_all(format!("{request}\r\nPING\r\n").as_bytes()).unwrap();
            let reply = Vec::from_iter(lines.by_ref().take_while(|line| line != "+PONG")).join("|");
            let expected = expected.unwrap_or(&reply);
            has_late_samples |= request.starts_with("TS.MADD src 18 ");
            let is_equal = reply == expected || (has_late_samples && without_twa(&reply) == without_twa(expected));
            assert!(is_equal || different.excuse(request), "{request}: {reply} instead of {expected}");
        }
    }
}

#[test]
fn rules_give_the_same_on_replicas_and_after_a_crash() {
    let mut results = Vec::new();
    for (program, preamble) in [(ONE, "yes"), (THREE, "yes"), (THREE, "no")] {
        let mut primary =
            Server::following(program, &["--appendonly", "yes", "--aof-use-rdb-preamble", preamble, "--merge-shards", "no"]);
        let replica = Server::following(TWO, &["--merge-shards", "no"]);
        let mut client = primary.client();
        let policy = ["CONFIG", "SET", "ts-compaction-policy", "avg:7m:0m;twa:50m:0m:3m", "ts-duplicate-policy", "sum"];
        assert_eq!(client.command(&policy), Value::ok());
        for n in 0..12 {
            run(
                &mut client,
                &format!(
                    "MULTI; TS.ADD s{n} 0 0 LABELS l v; TS.CREATE d; TS.CREATERULE s{n} d AGGREGATION max 10; TS.MADD s{n} 1 1 s{n} 15 2; RENAME d d{n}; EXEC"
                ),
            );
            run(
                &mut client,
                &Vec::from_iter((0..300).map(|at| format!("TS.ADD s{} {} 0.{at}", at % (n + 1), 300 * n + at + at % 7 * 9)))
                    .join(";"),
            );
            run(&mut client, &format!("TS.DEL s0 {n} 1{n}5; RENAME s{n} moved; TS.ADD moved 3 1; RENAME moved s{n}"));
            run(&mut client, &format!("EVAL \"return redis.call('TS.ADD', KEYS[1], 2, 99)\" 1 s{n}"));
            if n == 4 {
                replica.follow(primary.port);
                replica.linked();
                run(&mut client, "BGREWRITEAOF");
            }
        }
        wait_until("no rewrite runs", || {
            ["scheduled", "in_progress"].iter().all(|is| primary.info(&format!("aof_rewrite_{is}")) == "0")
        });
        caught_up(&primary, &[&replica]);
        let shown =
            |server: &Server| run(&mut server.client(), "DEBUG DIGEST; TS.MRANGE - + LATEST FILTER l=v; TS.RANGE d11 0 0");
        results.extend([shown(&primary), shown(&replica)]);
        primary.kill();
        primary.start_again();
        results.push(shown(&primary));
    }
    assert!(results[0][2].contains("99") && results[0][1].contains("s11_TWA_50_3"));
    assert_eq!(results.iter().position(|result| *result != results[0]), None);
}

#[test]
fn no_sample_fails_or_is_missed_while_a_destination_is_renamed() {
    let server = Server::kvcore(3, &["--merge-shards", "no"]);
    let mut client = server.client();
    run(&mut client, "TS.CREATE s; TS.CREATE d0; TS.CREATERULE s d0 AGGREGATION count 1");
    let mut writer = server.client();
    let adds = |batch: u32| Vec::from_iter((0..50).map(|at| format!("TS.ADD s {} 1", batch * 50 + at))).join(";");
    let writing = std::thread::spawn(move || (0..200).for_each(|batch| _ = run(&mut writer, &adds(batch))));
    let renames =
        (0..).take_while(|_| !writing.is_finished()).inspect(|n| ok(&mut client, &format!("RENAME d{n} d{}", n + 1))).count();
    writing.join().unwrap();
    assert_eq!(times(&client.run(&format!("TS.RANGE d{renames} - + LATEST"))), Vec::from_iter(0..10_000));
}

#[test]
fn latest_counts_only_in_the_first_database_as_in_redis() {
    let server = Server::kvcore(3, &[]);
    let mut client = server.client();
    for (db, expected) in [(0, 10), (2, 0)] {
        run(&mut client, &format!("SELECT {db}; TS.CREATE s; TS.CREATE d LABELS l v; TS.CREATERULE s d AGGREGATION sum 10"));
        run(&mut client, "TS.MADD s 1 1 s 11 1");
        assert_eq!(client.run("TS.GET d LATEST").items()[0].integer(), expected);
        assert_eq!(client.run("TS.MGET LATEST FILTER l=v").items()[0].items()[2].items()[0].integer(), expected);
    }
}

#[test]
fn a_reader_waits_for_enough_samples_a_timeout_or_a_deletion() {
    let server = Server::kvcore(3, &[]);
    let mut writer = server.client();
    let mut reader = server.client();
    for key in ["a", "b", "c", "d"] {
        for (read, write, expected) in [
            ("$ BLOCK 0 2", "TS.ADD @ 1 1; TS.ADD @ 2 1", &[1, 2][..]),
            ("$ BLOCK 0 1", "TS.CREATE s@; TS.CREATERULE s@ @ AGGREGATION sum 10; TS.MADD s@ 11 1 s@ 25 1", &[10]),
            ("2 BLOCK 20 9", "", &[2, 10]),
            ("$ BLOCK 20 1", "", &[]),
            ("- BLOCK 0 9", "DEL @ s@", &[]),
        ] {
            reader.send_raw(format!("TS.READ {key} {read}\r\nECHO next\r\n").as_bytes());
            if !write.is_empty() {
                wait_until("the reader waits", || server.info_number("blocked_clients") == 1);
                run(&mut writer, &write.replace('@', key));
            }
            assert_eq!(times(&reader.reply()), expected, "{read}");
            assert_eq!(reader.reply().text(), "next");
        }
    }
}

#[test]
fn the_index_follows_every_change_and_respects_key_patterns() {
    let server = Server::kvcore(3, &["--enable-debug-command", "yes"]);
    let mut client = server.client();
    for (lines, expected) in [
        ("TS.CREATE a LABELS l v; TS.CREATE b", "a"),
        ("TS.ALTER b LABELS l v; COPY a c; RENAME a d", "bcd"),
        ("SET b 1; MOVE c 1", "d"),
        ("SWAPDB 0 1", "c"),
        ("SELECT 1; DEBUG RELOAD", "d"),
        ("CONFIG SET merge-shards yes; COPY d e; PEXPIREAT d 1", "e"),
        ("FLUSHALL; TS.ADD own 1 1 LABELS l v; TS.ADD x 1 1 LABELS l v secret 1", "ownx"),
        ("ACL SETUSER u on nopass ~own +@timeseries +@transaction; AUTH u any", "own"),
    ] {
        run(&mut client, lines);
        let found = client.run("TS.QUERYINDEX l=v");
        assert_eq!(String::from_iter(found.items().iter().map(Value::text)), expected);
        assert_eq!(run(&mut client, "MULTI; TS.QUERYINDEX l=v; EXEC")[2], format!("[{found}]"));
    }
    assert!(client.run("TS.MGET FILTER l=v").text().starts_with("NOPERM"));
    assert_eq!(["TS.MGET FILTER l=v secret=", "TS.QUERYLABELS LABELS"].map(|line| client.run(line).items().len()), [1, 1]);
}

#[test]
fn a_cluster_is_queried_as_one_and_rules_move_with_their_slot() {
    let mut cluster = Clustered::with(&[TWO, ONE, TWO], 0, &[]);
    let single = Server::kvcore(1, &[]);
    let nodes = &cluster.nodes;
    let queries =
        "TS.MGET LATEST WITHLABELS FILTER l=v; TS.MREVRANGE - + FILTER l=v GROUPBY g REDUCE avg; TS.QUERYLABELS VALUES g";
    let check = |lines: &str| {
        let mut client = cluster.client();
        lines.split("; ").for_each(|line| assert_eq!(client.run(line), single.client().run(line), "{line}"));
        nodes.iter().for_each(|node| assert_eq!(run(&mut node.client(), queries), run(&mut single.client(), queries)));
    };
    check(&Vec::from_iter((0..40).map(|n| format!("TS.ADD k{n} {} 0.{n} LABELS l v g {}", n % 5, n % 3))).join("; "));
    check("TS.CREATE {la2}s; TS.CREATE {la2}d LABELS l v g 0; TS.CREATERULE {la2}s {la2}d AGGREGATION sum 10; TS.ADD {la2}s 1 5");
    let mut source = nodes[0].client();
    ok(&mut nodes[1].client(), &format!("CLUSTER SETSLOT 0 IMPORTING {}", id(&nodes[0])));
    ok(&mut source, &format!("CLUSTER SETSLOT 0 MIGRATING {}", id(&nodes[1])));
    ok(&mut source, &format!("MIGRATE 127.0.0.1 {} {{la2}}d 0 5000", nodes[1].port));
    assert!(source.run("TS.ADD {la2}s 11 1").text().starts_with("TRYAGAIN"));
    ok(&mut source, &format!("MIGRATE 127.0.0.1 {} {{la2}}s 0 5000", nodes[1].port));
    check("TS.ADD {la2}s 11 2");
    [1, 0, 2].iter().for_each(|&at| ok(&mut nodes[at].client(), &format!("CLUSTER SETSLOT 0 NODE {}", id(&nodes[1]))));
    ok(&mut nodes[1].client(), &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 0 NODE {}", id(&nodes[2])));
    wait_until("the slot has moved", || !nodes[2].client().run("TS.GET {la2}s").is_error());
    check("TS.ADD {la2}s 21 3");
    cluster.nodes[2].kill();
    assert!(source.run("TS.QUERYINDEX l=v").is_error());
}

#[test]
fn directives_shape_new_series() {
    let server = Server::kvcore(2, &["--loadmodule", "/usr/lib/redis/modules/redistimeseries.so"]);
    let mut client = server.client();
    ok(&mut client, "CONFIG SET ts-retention-policy 70 ts-duplicate-policy max ts-encoding uncompressed ts-chunk-size-bytes 64");
    ok(&mut client, "CONFIG SET ts-ignore-max-time-diff 3 ts-ignore-max-val-diff 0.5 ts-compaction-policy max:60s:1h");
    let by_default = run(&mut client, "TS.CREATE a; TS.INFO a");
    let explicit = "TS.CREATE a RETENTION 70 DUPLICATE_POLICY MAX UNCOMPRESSED CHUNK_SIZE 64 IGNORE 3 0.5; TS.INFO a";
    assert_eq!(by_default, run(&mut Server::kvcore(1, &[]).client(), explicit));
    assert!(run(&mut client, "TS.ADD b 1 1; TS.INFO b_MAX_60000")[1].contains("3600000"));
    for bad in ["compaction-policy max:0s:1h", "compaction-policy max:1s", "chunk-size-bytes 49", "ignore-max-val-diff -1"] {
        assert!(client.run(&format!("CONFIG SET ts-{bad}")).is_error(), "{bad}");
    }
}

#[test]
fn labels_are_no_options_unless_they_are_in_capitals() {
    let mut server = Server::following(TWO, &["--appendonly", "yes", "--appendfsync", "always"]);
    let labels = "LABELS retention 5 encoding utf8 on_duplicate never timestamp soon";
    run(
        &mut server.client(),
        &format!("TS.CREATE a {labels}; TS.ADD b 1 1 {labels}; TS.INCRBY c 1 {labels}; TS.CREATE d; TS.ALTER d {labels}"),
    );
    // As redis-py sends it.
    run(&mut server.client(), "TS.ADD e 1 1 LABELS l v RETENTION 7; TS.ADD e 1 2 LABELS l v ON_DUPLICATE sum");
    for _ in 0..2 {
        let mut client = server.client();
        let retentions =
            ["a", "b", "c", "d", "e"].map(|key| client.run(&format!("TS.INFO {key}")).field("retentionTime").unwrap().integer());
        assert_eq!(retentions, [0, 0, 0, 0, 7]);
        assert_eq!(client.run("TS.QUERYINDEX retention=5 encoding=utf8").items().len(), 4);
        assert_eq!(client.run("TS.GET e").items()[1].text(), "3");
        server.kill();
        server.start_again();
    }
}

#[test]
fn no_sample_fails_or_is_missed_while_scripts_make_rules() {
    const SERIES: usize = 150;
    let rule = "redis.call('TS.CREATE',KEYS[2]);redis.call('TS.CREATERULE',KEYS[1],KEYS[2],'AGGREGATION','sum',1000)";
    let rename = "redis.call('RENAME',KEYS[1],KEYS[2])";
    for merges in ["no", "yes"] {
        let server = Server::kvcore(3, &["--merge-shards", merges, "--spread-connections", "yes"]);
        let mut client = server.client();
        for key in 0..SERIES {
            run(&mut client, &format!("TS.ADD raw{key} 5000 1 DUPLICATE_POLICY sum"));
        }
        let current = AtomicUsize::new(0);
        let write = || {
            let mut client = server.client();
            while let key @ ..SERIES = current.load(Ordering::Relaxed) {
                run(&mut client, &vec![format!("TS.ADD raw{key} 1 1"); 20].join(";"));
            }
        };
        std::thread::scope(|scope| {
            for _ in 0..3 {
                scope.spawn(write);
            }
            for key in 0..SERIES {
                let scripts = [format!("EVAL {rule} 2 raw{key} new{key}"), format!("EVAL {rename} 2 new{key} sum{key}")];
                let lines = if key % 2 == 0 {
                    scripts.to_vec()
                } else {
                    [&["MULTI".to_owned()], &scripts[..], &["EXEC".to_owned()]].concat()
                };
                client.pipeline(&Vec::from_iter(lines.iter().map(|line| words(line))));
                current.store(key + 1, Ordering::Relaxed);
            }
        });
        for key in 0..SERIES {
            let replies = run(
                &mut client,
                &format!("TS.ADD raw{key} 1 1; TS.RANGE sum{key} - +; TS.RANGE raw{key} 0 999 AGGREGATION sum 1000"),
            );
            assert_eq!(replies[1], replies[2]);
        }
    }
}

#[test]
fn a_busy_script_that_may_make_rules_gives_busy() {
    let server = Server::kvcore(2, &["--busy-reply-threshold", "20"]);
    let mut scripted = server.client();
    let mut client = server.client();
    scripted.send(&["EVAL", "while redis.call('EXISTS', KEYS[1]) == 0 do end redis.call('TS.CREATERULE')", "1", "s"]);
    wait_until("it is busy", || client.run("EXISTS s").is_error());
    assert!(client.run("TS.ADD s 1 1").text().starts_with("BUSY"));
    ok(&mut client, "SCRIPT KILL");
    assert!(scripted.reply().is_error());
    run(&mut client, "TS.ADD s 1 1");
}

#[test]
fn a_rule_never_spans_slots() {
    let node = lone(TWO, &["--cluster-allow-cross-slot", "yes"]);
    gather(&[&node]);
    let mut client = node.client();
    run(
        &mut client,
        "TS.CREATE {a}s; TS.CREATE {a}d; TS.CREATE {b}d; TS.CREATERULE {a}s {a}d AGGREGATION sum 9; RENAME {a}d {a}e",
    );
    for line in ["TS.CREATERULE {a}s {b}d AGGREGATION sum 9", "RENAME {a}e {b}e", "RENAME {a}s {b}s"] {
        assert!(client.run(line).text().starts_with("CROSSSLOT"), "{line}");
    }
    run(&mut client, "DEL {a}e; RENAME {a}s {b}s");
}

#[test]
fn a_query_by_label_takes_no_node_beyond_its_limit() {
    const SERIES: usize = 40_000;
    // The eager tier has taken all values before the limit is set, and can free nothing for the index.
    for (policy, tier) in [("noeviction", &[][..]), ("allkeys-lru", &[]), ("noeviction", EAGER_TIER)] {
        let server = Server::kvcore(2, &[&["--maxmemory-policy", policy, "--search-timeout", "0"], tier].concat());
        let mut client = server.client();
        let add =
            |n: usize| words(&format!("TS.ADD m{n} 1 1 LABELS group {} a {n} b {n} c {n} d {n} e {n} f {n} g {n}", n % 1000));
        for first in (0..SERIES).step_by(1000) {
            client.pipeline(&Vec::from_iter((first..first + 1000).map(add)));
        }
        let counted = || server.info_number("used_memory") - server.info_number("mem_not_counted_for_evict");
        let limit = counted() + (2 << 20);
        ok(&mut client, &format!("CONFIG SET maxmemory {limit}"));
        for _ in 0..3 {
            let found = client.run("TS.MGET FILTER group=7").items().len();
            assert!(counted() < limit + (6 << 20), "{policy}: {} of {limit}", counted());
            assert!(found == SERIES / 1000 || (found > 0 && server.info_number("evicted_keys") > 0), "{policy}: {found}");
            run(&mut client, "TS.ADD m1 2 1 ON_DUPLICATE last");
        }
    }
}
