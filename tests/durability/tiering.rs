//! Nodes that hold ten times their `maxmemory`, with the cold values in `tiering-dir`.

use crate::harness::clusters::{gather, id, lone};
use crate::harness::following::{FOLLOWING, ONE, THREE, TWO, caught_up};
use crate::harness::{Client, EAGER_TIER, Program, Server, Value, http, names, ok, wait_for_bgsave, wait_until};
use crate::log_faults::limit_files;
use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::PathBuf;

const MAXMEMORY: i64 = 6 << 20;
const VALUE_BYTES: usize = 8000;
const SLOTS: usize = 16;
const KEYS: Range<usize> = 0..10 * MAXMEMORY as usize / VALUE_BYTES;
const TIERED: &[&str] = &["--maxmemory", "6mb", "--tiering-dir", "tier", "--tiering-max-bytes", "1gb", "--rdbcompression", "no"];

fn tiered(program: Program, extra: &[&str]) -> Server {
    Server::following(program, &[TIERED, extra].concat())
}

/// The keys are in [`SLOTS`] slots.
fn name(key: usize) -> String {
    format!("{{{}}}{key}", key % SLOTS)
}

fn value(key: usize, version: usize) -> Vec<u8> {
    format!("{key:07}{version}").into_bytes().repeat(VALUE_BYTES / 8)
}

/// Returns the errors.
fn write(client: &mut Client, keys: impl Iterator<Item = usize>, version: usize) -> Vec<String> {
    let requests: Vec<_> = keys.map(|key| vec![b"SET".to_vec(), name(key).into_bytes(), value(key, version)]).collect();
    requests.chunks(200).flat_map(|chunk| client.pipeline(chunk)).filter(Value::is_error).map(|reply| reply.text()).collect()
}

fn fill(server: &Server) {
    assert_eq!(write(&mut server.client(), KEYS, 0), [""; 0]);
}

#[track_caller]
fn check(server: &Server, version: usize) {
    let mut client = server.client();
    for keys in Vec::from_iter(KEYS).chunks(200) {
        let replies = client.pipeline(&Vec::from_iter(keys.iter().map(|key| vec!["GET".to_owned(), name(*key)])));
        keys.iter().zip(replies).for_each(|(key, reply)| assert!(reply == Value::bulk(value(*key, version)), "{key}"));
    }
    assert_eq!(server.info_number("evicted_keys"), 0);
    let peak = server.info_number("used_memory_peak");
    assert!(peak < 3 * MAXMEMORY, "{peak}");
}

fn file_of(server: &Server) -> PathBuf {
    server.dir.path().join("tier/kvcore-0.tier")
}

fn damage(server: &Server) {
    let file = File::options().write(true).open(file_of(server)).unwrap();
    file.write_all_at(&vec![b'7'; file.metadata().unwrap().len() as usize], 0).unwrap();
    file.sync_all().unwrap();
}

fn await_disk(server: &Server) {
    wait_until("all values are written", || {
        let keys = server.client().run("DBSIZE").integer();
        server.info_number("tiering_values") == keys && server.info_number("tiering_buffered_bytes") == 0
    });
}

#[test]
fn ten_times_maxmemory_is_saved_loaded_and_replicated() {
    let mut primary = tiered(TWO, &["--merge-shards", "no"]);
    fill(&primary);
    check(&primary, 0);
    assert_eq!(primary.info_number("tiering_blocking_reads"), 0);
    assert_eq!(fs::metadata(file_of(&primary)).unwrap().permissions().mode() & 0o777, 0o600);

    // The snapshot has the values of its instant, whatever becomes of their records.
    let mut client = primary.client();
    assert!(!client.run("BGSAVE").is_error());
    assert_eq!(write(&mut client, KEYS, 1), [""; 0]);
    wait_for_bgsave(&mut client);
    assert_eq!(primary.info_number("tiering_blocking_reads"), 0);
    primary.kill();
    primary.start_again();
    check(&primary, 0);
    assert_eq!(names(&primary.dir.path().join("tier")), ["kvcore-0.tier"]);

    let replica = tiered(THREE, &["--merge-shards", "no"]);
    replica.follow(primary.port);
    replica.linked();
    assert_eq!(write(&mut primary.client(), KEYS, 2), [""; 0]);
    caught_up(&primary, &[&replica]);
    check(&replica, 2);

    primary.client().send(&["SHUTDOWN", "NOSAVE"]);
    assert_eq!(primary.wait_for_exit(), Some(0));
    assert_eq!(names(&primary.dir.path().join("tier")), [""; 0]);
}

#[test]
fn a_log_of_ten_times_maxmemory_is_rewritten_and_replayed_also_on_epoll() {
    let mut server = tiered(ONE, &["--appendonly", "yes", "--aof-use-rdb-preamble", "no", "--io-backend", "epoll"]);
    fill(&server);
    wait_until("a rewrite begins", || server.client().run("BGREWRITEAOF").text().ends_with("started"));
    wait_until("it ends", || server.info("aof_rewrite_in_progress") == "0");
    assert_eq!(server.info("aof_last_bgrewrite_status"), "ok");
    server.kill();
    server.start_again();
    check(&server, 0);
}

#[test]
fn slots_move_while_cold_values_are_read() {
    let nodes = [TWO, ONE].map(|program| lone(program, &[FOLLOWING, TIERED].concat()));
    let [source, target] = &nodes;
    gather(&[source, target]);
    fill(source);
    let mut client = source.client();
    let slots = (0..SLOTS).map(|key| client.run(&format!("CLUSTER KEYSLOT {}", name(key))).integer());
    let ranges = Vec::from_iter(slots.map(|slot| format!("{slot} {slot}"))).join(" ");
    ok(&mut client, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {ranges} NODE {}", id(target)));
    let reads = Vec::from_iter(KEYS.step_by(101).map(|key| vec!["STRLEN".to_owned(), name(key)]));
    wait_until("the slots have moved", || client.pipeline(&reads).iter().all(Value::is_error));
    wait_until("the target has them", || !target.client().run("STRLEN {0}0").is_error());
    check(target, 0);
}

#[test]
fn only_commands_that_need_a_value_read_it_and_none_blocks_its_core() {
    for cores in [1, 3] {
        let server = Server::kvcore(cores, &[EAGER_TIER, &["--merge-shards", "no"]].concat());
        let mut client = server.client();
        let mut reads_of = |lines: &str| {
            ok(&mut client, "MSET a x b x c x d x w1 z w2 y");
            client.run("DEL list other");
            client.run("RPUSH list 1 2");
            await_disk(&server);
            let before = server.info_number("tiering_reads");
            let replies: Vec<Value> = lines.split("; ").map(|line| client.run(line)).collect();
            assert!(!replies.iter().any(Value::is_error), "{lines}: {replies:?}");
            (server.info_number("tiering_reads") - before, replies[replies.len() - 1].to_string())
        };
        for lines in [
            "EXISTS a b; TTL a; TYPE list; SCAN 0 TYPE list; EXPIRE a 99; PERSIST a; TOUCH b; RANDOMKEY; INFO keysizes",
            "SET a y; SETEX b 9 y; MSET c y list y",
            "DEL a b; UNLINK list",
            "MULTI; DEL a; SET b y; EXISTS c d; EXEC",
        ] {
            assert_eq!(reads_of(lines).0, 0, "{lines}");
        }
        assert_eq!(reads_of("RENAME a b"), (1, "+OK".to_owned()));
        assert_eq!(reads_of("MGET a b c"), (3, r#"["x", "x", "x"]"#.to_owned()));
        assert_eq!(reads_of("SORT list BY w* ALPHA"), (3, r#"["2", "1"]"#.to_owned()));
        assert_eq!(reads_of("BLMOVE list other LEFT LEFT 0"), (1, r#""1""#.to_owned()));
        assert_eq!(reads_of("MULTI; GET a; APPEND b y; EXEC"), (2, r#"["x", :2]"#.to_owned()));
        assert_eq!(reads_of(r#"EVAL "return redis.call('GET', 'a') .. redis.call('GET', 'w1')" 0"#).1, r#""xz""#);
        assert_eq!(server.info_number("tiering_blocking_reads"), 0);
    }
}

#[test]
fn fields_expire_on_disk() {
    let server = Server::kvcore(2, EAGER_TIER);
    let mut client = server.client();
    client.run("HSET h long 1 short 1");
    client.run("HPEXPIRE h 300 FIELDS 1 short");
    wait_until("the field is removed", || server.info_number("expired_subkeys") == 1);
    assert_eq!(client.run("HKEYS h").to_string(), r#"["long"]"#);
}

#[test]
fn queries_find_the_same_on_disk_and_block_no_core() {
    const QUERIES: &[&str] = &[
        "FT.SEARCH hashes red LIMIT 0 70",
        "FT.SEARCH hashes * SORTBY name DESC LIMIT 5 50",
        "FT.SEARCH hashes * SORTBY number LIMIT 0 40",
        "FT.SEARCH hashes * SCORER HAMMING PAYLOAD a WITHSCORES WITHPAYLOADS",
        "FT.SEARCH hashes \"*=>[KNN 40 @vector $v]\" PARAMS 2 v aaaa LIMIT 0 40 DIALECT 2",
        "FT.AGGREGATE hashes * LOAD 1 @name GROUPBY 1 @name REDUCE COUNT 0 SORTBY 1 @name MAX 200",
        "FT.AGGREGATE hashes * LOAD 1 @name SORTBY 1 @number MAX 45",
        "FT.AGGREGATE hashes \"*=>[KNN 40 @vector $v]\" LOAD 1 @name PARAMS 2 v aaaa DIALECT 2",
        "FT.HYBRID hashes SEARCH red VSIM @vector $v LOAD 1 @name PARAMS 2 v aaaa LIMIT 0 1",
        "FT.MGET hashes hash:1 hash:2 none hash:3",
        "FT.SEARCH documents red LIMIT 0 100",
        "TS.MGET LATEST FILTER l=v",
        "TS.MRANGE - + FILTER l=v",
    ];
    let servers = [&[], EAGER_TIER].map(|tier| Server::kvcore(2, &[tier, &["--merge-shards", "no"]].concat()));
    let replies = servers.each_ref().map(|server| {
        let mut client = server.client();
        for n in 0..150 {
            let letters = format!("{}{}", char::from(b'a' + n % 26), char::from(b'a' + n / 26));
            for line in [
                format!("HSET hash:{n} text red name n{} number {n} vector {letters}aa load {}", n % 60, &letters[..1]),
                format!(r#"JSON.SET json:{n} $ {{"text":"red","n":{n}}}"#),
                format!("TS.ADD series:{n} 1 {n} LABELS l v"),
            ] {
                assert!(!client.run(&line).is_error(), "{line}");
            }
        }
        server.info("tiering_enabled").eq("1").then(|| await_disk(server));
        let vector = "vector VECTOR FLAT 6 TYPE INT8 DIM 4 DISTANCE_METRIC L2";
        ok(
            &mut client,
            &format!("FT.CREATE hashes PAYLOAD_FIELD load SCHEMA text TEXT name TAG number NUMERIC SORTABLE {vector}"),
        );
        ok(&mut client, "FT.CREATE documents ON JSON SCHEMA $.text AS text TEXT");
        let in_transaction =
            |client: &mut Client, query| ["MULTI", query, "EXEC"].map(|line| client.run(line))[2].items()[0].clone();
        let mut replies = Vec::from_iter(QUERIES.iter().map(|query| in_transaction(&mut client, query)));
        replies.extend(QUERIES.iter().map(|query| client.run(&format!("EVAL \"return redis.call(unpack(ARGV))\" 0 {query}"))));
        replies.extend(QUERIES.iter().map(|query| client.run(query)));
        replies
    });
    for ((query, expected), found) in QUERIES.iter().cycle().zip(&replies[0]).zip(&replies[1]) {
        assert!(!expected.is_error(), "{query}: {expected}");
        let [expected, found] =
            [expected, found].map(|reply| reply.to_string().split("execution_time").next().map(str::to_owned));
        assert_eq!(found, expected, "{query}");
    }
    assert!(servers[1].info_number("tiering_reads") > 1000);
    assert_eq!(servers[1].info_number("tiering_blocking_reads"), 0);
}

#[test]
fn indexes_follow_expiries_and_rollbacks_without_blocking() {
    let server = Server::kvcore(3, &[EAGER_TIER, &["--merge-shards", "no", "--enable-debug-command", "yes"]].concat());
    let mut client = server.client();
    ok(&mut client, "FT.CREATE hashes SCHEMA text TEXT");
    for n in 0..9 {
        client.run(&format!("HSET {{{n}}}hash text red"));
        client.run(&format!("TS.ADD {{{n}}}series 1 1 LABELS l v"));
    }
    let counts = |client: &mut Client| {
        [client.run("FT.SEARCH hashes red LIMIT 0 0").items()[0].integer(), client.run("TS.QUERYINDEX l=v").items().len() as i64]
    };
    assert_eq!(counts(&mut client), [9, 9]);
    await_disk(&server);
    ok(&mut client, "DEBUG SET-ACTIVE-EXPIRE 0");
    let reads = server.info_number("tiering_reads");
    let lines = "PEXPIRE {0}hash 50; MULTI; PEXPIRE {1}hash 50; PEXPIRE {2}hash 50; PEXPIRE {3}hash 50; PERSIST {3}hash; \
                 EXPIRE {4}series 999; EXEC";
    lines.split("; ").for_each(|line| assert!(!client.run(line).is_error(), "{line}"));
    assert_eq!(server.info_number("tiering_reads"), reads);
    wait_until("three documents have expired", || counts(&mut client) == [6, 9]);

    // The script meets another core's key, so it is rolled back and runs again.
    let script = "redis.call('DEL', KEYS[1], KEYS[2]) for n = 0, 8 do redis.call('EXISTS', n) end";
    assert!(!client.run(&format!("EVAL \"{script}\" 2 {{5}}hash {{5}}series")).is_error());
    assert_eq!(counts(&mut client), [5, 8]);
    assert_eq!(server.info_number("tiering_blocking_reads"), 0);
}

#[test]
fn debug_sees_the_same_on_disk_and_blocks_no_core() {
    const LINES: &[&str] =
        &["DEBUG DIGEST", "DEBUG DIGEST-VALUE set key:1 none hash set", "DEBUG HTSTATS-KEY set", "DEBUG LISTPACK hash"];
    for cores in [1, 3] {
        let options = ["--merge-shards", "no", "--enable-debug-command", "yes", "--set-max-listpack-entries", "1"];
        let servers = [&[], EAGER_TIER].map(|tier| Server::kvcore(cores, &[tier, &options].concat()));
        let replies = servers.each_ref().map(|server| {
            let mut client = server.client();
            for line in ["DEBUG POPULATE 2000 key 900", "SADD set a b", "HSET hash f v", "EXPIRE hash 999", "JSON.SET json $ [1]"]
            {
                assert!(!client.run(line).is_error(), "{line}");
            }
            let mut on_disk = |line| {
                server.info("tiering_enabled").eq("1").then(|| await_disk(server));
                client.run(line)
            };
            assert!(on_disk("DEBUG OBJECT key:7").text().contains("encoding:raw"));
            Vec::from_iter(LINES.iter().map(|line| on_disk(line)))
        });
        assert!(!replies[0].iter().any(Value::is_error), "{:?}", replies[0]);
        assert_eq!(replies[1], replies[0]);
        assert!(servers[1].info_number("tiering_reads") > 0);
        assert_eq!(servers[1].info_number("tiering_blocking_reads"), 0);
    }
}

#[test]
fn an_index_is_dropped_with_documents_that_its_backfill_has_not_read() {
    let create = "FT.CREATE hashes FILTER @n<300 SCHEMA n NUMERIC";
    let script = format!("EVAL \"redis.call(unpack(ARGV)) return redis.call('FT.DROP', 'hashes')\" 0 {create}");
    for cores in [1, 3] {
        let mut server = Server::kvcore(cores, &[EAGER_TIER, &["--merge-shards", "no", "--appendonly", "yes"]].concat());
        for (lines, expected) in [
            (vec![create, "FT.DROPINDEX hashes DD"], "+OK"),
            (vec!["MULTI", create, "FT.DROPINDEX hashes DD", "DBSIZE", "EXEC"], "[+OK, +OK, :100]"),
            (vec![&script], "+OK"),
        ] {
            let mut client = server.client();
            client.pipeline(&Vec::from_iter(
                (0..400).map(|n| ["HSET", &format!("hash:{n}"), "n", &n.to_string()].map(str::to_owned).to_vec()),
            ));
            await_disk(&server);
            assert_eq!(lines.iter().map(|line| client.run(line)).last().unwrap().to_string(), expected);
            assert_eq!(server.info_number("tiering_blocking_reads"), 0);
            server.kill();
            server.start_again();
            assert_eq!(["DBSIZE", "FT._LIST"].map(|line| server.client().run(line).to_string()), [":100", "[]"]);
        }
    }
}

#[test]
fn a_query_fails_as_long_as_its_index_lacks_an_unreadable_key() {
    let server = Server::kvcore(2, EAGER_TIER);
    let mut client = server.client();
    client.run("HSET hash text red");
    client.run("TS.ADD series 1 1 LABELS l v");
    await_disk(&server);
    let whole = fs::read(file_of(&server)).unwrap();
    damage(&server);
    ok(&mut client, "FT.CREATE hashes PREFIX 1 hash SCHEMA text TEXT");
    wait_until("the backfill has failed to read", || server.info_number("tiering_read_errors") > 0);
    let queries = ["FT.SEARCH hashes red NOCONTENT", "TS.QUERYINDEX l=v"];
    for query in queries.iter().cycle().take(4) {
        assert!(client.run(query).text().starts_with("IOERR"), "{query}");
    }
    assert!(client.run("FT.DROPINDEX hashes DD").text().starts_with("IOERR"));
    fs::write(file_of(&server), whole).unwrap();
    assert_eq!(queries.map(|query| client.run(query).to_string()), [r#"[:1, "hash"]"#, r#"["series"]"#]);
}

#[test]
fn a_failover_keeps_ten_times_maxmemory() {
    let nodes = [tiered(TWO, &[]), tiered(THREE, &["--merge-shards", "no"])];
    let [first, second] = &nodes;
    second.follow(first.port);
    second.linked();
    fill(first);
    ok(&mut first.client(), "FAILOVER");
    wait_until("the roles are swapped", || first.info("role") == "slave" && second.info("role") == "master");
    check(second, 0);
    assert_eq!(write(&mut second.client(), KEYS, 1), [""; 0]);
    caught_up(second, &[first]);
    check(first, 1);
}

#[test]
fn a_damaged_file_gives_errors_and_never_replaces_a_good_snapshot() {
    let port = crate::harness::free_port();
    let server =
        Server::kvcore(2, &[EAGER_TIER, &["--metrics-port", &port.to_string(), "--enable-debug-command", "yes"]].concat());
    let mut client = server.client();
    ok(&mut client, "MSET k0 a k1 b k2 c k3 d");
    await_disk(&server);
    ok(&mut client, "SAVE");
    let snapshot = fs::read(server.dir.path().join("dump.rdb")).unwrap();
    damage(&server);

    for line in ["GET k0", "APPEND k1 x", "MGET k0 k1 k2 k3", "RENAME k2 k9", "MIGRATE 127.0.0.1 1 k3 0 100"] {
        assert!(client.run(line).text().starts_with("IOERR The value"), "{line}");
    }
    for line in ["DEBUG DIGEST", "DEBUG DIGEST-VALUE k0", "DEBUG OBJECT k0"] {
        assert!(client.run(line).text().starts_with("IOERR The value"), "{line}");
    }
    assert!(client.run("SAVE").is_error());
    assert!(fs::read(server.dir.path().join("dump.rdb")).unwrap() == snapshot);
    assert!(http::get(port, "/", &[]).body.contains("Values on disk are unreadable"));
    assert!(http::get(port, "/metrics", &[]).body.contains("kvcore_tiering_values 4"));

    ok(&mut client, "SET k0 new");
    assert_eq!(client.run("DEL k1 k2 k3").integer(), 3);
    await_disk(&server);
    assert_eq!(client.run("GET k0").text(), "new");
    ok(&mut client, "SAVE");
}

#[test]
fn a_replica_ends_rather_than_skip_a_write_to_an_unreadable_value() {
    let primary = Server::following(ONE, &[]);
    let mut replica = Server::following(TWO, EAGER_TIER);
    ok(&mut primary.client(), "SET k a");
    replica.follow(primary.port);
    caught_up(&primary, &[&replica]);
    await_disk(&replica);
    damage(&replica);
    primary.client().run("APPEND k b");
    assert_eq!(replica.wait_for_exit(), Some(1));
}

#[test]
fn a_full_or_failing_tier_leaves_it_to_the_policy() {
    let server = tiered(TWO, &["--tiering-max-bytes", "8mb", "--merge-shards", "no"]);
    let mut client = server.client();
    let errors = write(&mut client, 0..2500, 0);
    assert!(errors.iter().all(|error| error.starts_with("OOM")) && (500..1500).contains(&errors.len()), "{}", errors.len());
    assert_eq!(server.info("tiering_status"), "full");
    assert!(fs::metadata(file_of(&server)).unwrap().len() <= 8 << 20);

    limit_files(&server, "9000000");
    ok(&mut client, "CONFIG SET tiering-max-bytes 1gb");
    wait_until("a write fails", || !write(&mut client, 2500..2900, 0).is_empty() && server.info("tiering_status") == "failing");
    ok(&mut client, "CONFIG SET maxmemory-policy allkeys-lru");
    assert_eq!(write(&mut client, 3000..3500, 0), [""; 0]);
    assert!(server.info_number("evicted_keys") > 0);

    limit_files(&server, "unlimited");
    wait_until("it works again", || server.info("tiering_status") == "ok");
    ok(&mut client, "CONFIG RESETSTAT");
    assert_eq!(write(&mut client, KEYS, 1), [""; 0]);
    check(&server, 1);
}

#[test]
fn a_tier_needs_a_limit_and_a_directory_that_it_can_use() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("file"), "").unwrap();
    for (options, expected) in [
        (&["--tiering-dir", "tier"][..], "needs a tiering-max-bytes"),
        (&["--tiering-dir", "file/tier", "--tiering-max-bytes", "1gb"], "file/tier: Not a directory"),
    ] {
        let (code, log) = Server::kvcore_to_its_end(dir.path(), 1, options);
        assert!(code == Some(1) && log.contains(expected), "{log}");
    }
    let shared = dir.path().join("shared");
    let options = ["--tiering-dir", &shared.to_string_lossy(), "--tiering-max-bytes", "1gb"];
    let _nodes = [Server::kvcore(1, &options), Server::kvcore(1, &options)];
    assert_eq!(names(&shared), ["kvcore-0.tier", "kvcore-1.tier"]);
}
