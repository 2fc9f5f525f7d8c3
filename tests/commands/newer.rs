//! What Redis 7.4 to 8.6 and Valkey 8 to 9 have brought, where it spans cores, restarts and replicas. The redis-server of the tests knows none of these
//! commands: it has to understand what is sent to it and written for it all the same.

use crate::harness::following::{FOLLOWING, ONE, REDIS, TWO, caught_up, check_same};
use crate::harness::{self, Client, Program, Server, Value, ok, wait_until};
use std::time::{Duration, Instant};

#[track_caller]
fn check(client: &mut Client, cases: &[(&str, &str)]) {
    for (line, wanted) in cases {
        assert_eq!(client.run(line).to_string(), *wanted, "{line}");
    }
}

const WRITES: &[&str] = &[
    "MSETEX 4 a 1 b 2 c 3 d 4",
    "MSETEX 3 a 5 e 6 f 7 PX 5000000",
    "MSETEX 2 a 8 none 9 XX",
    "MSETEX 2 a 9 b 9 XX KEEPTTL",
    "SET a 10 IFEQ 9 KEEPTTL",
    "SET b 11 IFNE 8",
    "DELEX c IFEQ 3",
    "DELIFEQ d 4",
    "MULTI",
    "MSETEX 3 g 1 h 2 i 3 NX",
    "DELEX g IFNE 2",
    "EXEC",
    "EVAL \"redis.call('msetex', 2, KEYS[1], 'x', KEYS[2], 'y', 'EX', 5000) return redis.call('delex', KEYS[3], 'IFEQ', '2')\" 3 j k h",
    "XADD s 1-1 n 1",
    "XADD s 1-2 n 2",
    "XADD s 1-3 n 3",
    "XGROUP CREATE s group 0",
    "XREADGROUP GROUP group first STREAMS s >",
    "XREADGROUP GROUP group second COUNT 2 CLAIM 0 STREAMS s >",
    "XACKDEL s group IDS 1 1-1",
    "XADD s DELREF MAXLEN 2 1-4 n 4",
    "XDELEX s DELREF IDS 1 1-3",
    "XTRIM s ACKED MAXLEN 0",
    "GEOADD places 13.36 38.11 Palermo 15.08 37.50 Catania 12.5 41.9 Roma",
    "GEOSEARCHSTORE f places BYPOLYGON 4 12 36 16 36 16 39 12 39 STOREDIST",
];

/// A redis-server 7.0 follows, and starts from the files.
#[test]
fn older_servers_understand_what_newer_commands_have_done() {
    for program in [ONE, TWO] {
        let primary = Server::start(program, &[FOLLOWING, &["--appendonly", "yes"]].concat());
        let replicas = [REDIS, TWO].map(|program| Server::following(program, &[]));
        replicas.iter().for_each(|replica| replica.follow(primary.port));
        replicas.iter().for_each(Server::linked);
        let mut client = primary.client();
        for line in WRITES {
            let reply = client.run(line);
            assert!(!reply.is_error(), "{line}: {reply}");
        }
        check(
            &mut client,
            &[
                ("MGET a b c d e", r#"["10", "11", null, null, "6"]"#),
                ("MGET g h i j k", r#"[null, null, "3", "x", "y"]"#),
                ("XLEN s", ":1"),
            ],
        );
        assert!(client.run("PTTL a").integer() > 4_000_000);
        check_same(&primary, &replicas.each_ref());
        let digest = primary.digest();
        assert_eq!(client.run("CONFIG SET appendfsync always"), Value::ok());
        let dir = harness::merged(primary.dir.path());
        let dir = dir.path().to_string_lossy().into_owned();
        for reader in [REDIS, ONE] {
            let server = Server::start(reader, &[FOLLOWING, &["--appendonly", "yes", "--dir", &dir]].concat());
            assert_eq!(server.digest(), digest, "{reader:?} reads what {program:?} has written");
        }
    }
}

/// Nobody sees a part of what MSETEX does, or does something between the look of DELEX and its deletion.
#[test]
fn newer_commands_on_keys_of_several_cores_are_atomic() {
    let server = Server::kvcore(2, &[]);
    let until = Instant::now() + Duration::from_millis(700);
    let keys = "a b c d e f";
    std::thread::scope(|scope| {
        for writer in 0..3 {
            let mut client = server.client();
            scope.spawn(move || {
                for round in 0.. {
                    if Instant::now() > until {
                        break;
                    }
                    let pairs: Vec<String> = keys.split(' ').map(|key| format!("{key} {writer}:{round}")).collect();
                    let end = ["", " EX 1000", " XX KEEPTTL"][round % 3];
                    assert!(!client.run(&format!("MSETEX 6 {}{end}", pairs.join(" "))).is_error());
                }
            });
        }
        let mut reader = server.client();
        scope.spawn(move || {
            while Instant::now() < until {
                let seen = reader.run(&format!("MGET {keys}")).items();
                assert!(seen.iter().all(|value| *value == seen[0]), "{seen:?}");
            }
        });
        // A lock that is released only by its owner: nobody else's is ever deleted.
        for owner in 0..3 {
            let mut client = server.client();
            scope.spawn(move || {
                while Instant::now() < until {
                    if client.run(&format!("SET lock {owner} NX")) == Value::ok() {
                        assert_eq!(client.run(&format!("DELEX lock IFEQ {}", owner + 1)), Value::Integer(0));
                        assert_eq!(client.run(&format!("DELIFEQ lock {owner}")), Value::Integer(1));
                    }
                }
            });
        }
    });
}

/// A client that waits gets entries that another consumer has left lying, when they are old enough.
#[test]
fn waiting_consumers_claim_what_has_become_old() {
    for cores in [1, 2] {
        let server = Server::kvcore(cores, &[]);
        let (mut client, mut waiting) = (server.client(), server.client());
        // On two cores one of these is the other core's.
        for key in ["a", "b"] {
            client.run(&format!("XADD {key} 1-1 n 1"));
            client.run(&format!("XGROUP CREATE {key} g 0"));
            client.run(&format!("XREADGROUP GROUP g lost STREAMS {key} >"));
        }
        for keys in ["a >", "b >", "a b > >"] {
            let began = Instant::now();
            let reply = waiting.run(&format!("XREADGROUP GROUP g c COUNT 1 CLAIM 200 BLOCK 10000 STREAMS {keys}"));
            let entry = reply.items()[0].items()[1].items()[0].items();
            assert_eq!((entry.len(), entry[0].text()), (4, "1-1".to_owned()), "{reply}");
            assert!(entry[2].integer() >= 200 && began.elapsed() < Duration::from_secs(5), "{reply}");
        }
    }
}

#[test]
fn clients_are_told_the_version_that_was_chosen() {
    for (options, version, number) in [(&["--redis-version", "7.4.0"][..], "7.4.0", 0x70400), (&[], "7.0.15", 0x7000f)] {
        let server = Server::kvcore(2, options);
        let mut client = server.client();
        assert_eq!(client.info("server", "redis_version"), version);
        assert!(client.run("LOLWUT").text().contains(&format!("Redis ver. {version}")));
        assert!(client.run("HELLO").items().contains(&Value::bulk(version)));
        let seen = client.run("EVAL \"return {redis.REDIS_VERSION, redis.REDIS_VERSION_NUM}\" 0").items();
        assert_eq!(seen, [Value::bulk(version), Value::Integer(number)]);
        assert!(client.run("CONFIG SET redis-version 8.0.0").is_error(), "clients have asked before");
    }
}

#[test]
fn replicas_send_clients_that_can_follow_to_the_primary() {
    for program in [ONE, TWO] {
        let (primary, replica) = (Server::following(program, &[]), Server::following(program, &[]));
        replica.follow(primary.port);
        replica.linked();
        let (mut client, mut other) = (replica.client(), replica.client());
        check(&mut client, &[("GET k", "null"), ("CLIENT CAPA nosuch redirect", "+OK")]);
        let redirect = &*format!("-REDIRECT 127.0.0.1:{}", primary.port);
        check(
            &mut client,
            &[
                ("GET k", redirect),
                ("SET k v", redirect),
                ("PING", "+PONG"),
                ("READONLY", "+OK"),
                ("GET k", "null"),
                ("SET k v", redirect),
                ("READWRITE", "+OK"),
                ("MULTI", "+OK"),
                ("GET k", redirect),
            ],
        );
        assert!(client.run("EXEC").is_error());
        assert_eq!(other.run("GET k"), Value::Null);
        replica.stand_alone();
        wait_until("the node takes writes", || client.run("SET k v") == Value::ok());
    }
}

/// Regression: a core retried a waiting command without a pause, and so took a whole CPU for as long as the wait lasted.
#[test]
fn a_core_sleeps_while_a_redirection_waits_for_a_failover() {
    let (primary, replica) = (Server::following(ONE, &[]), Server::following(ONE, &[]));
    replica.follow(primary.port);
    replica.linked();
    replica.signal("STOP");
    let mut client = primary.client();
    ok(&mut client, "CLIENT CAPA redirect");
    ok(&mut client, "SET k v");
    ok(&mut client, &format!("FAILOVER TO 127.0.0.1 {} FORCE TIMEOUT 1", replica.port));
    wait_until("the primary has stepped down", || primary.client().run("HELLO").items().contains(&Value::bulk("replica")));

    let (began, before) = (Instant::now(), primary.info_number("eventloop_cycles"));
    client.send(&["GET", "k"]);
    assert_eq!(client.message_within(Duration::from_millis(300)), None, "the new primary is not known yet");
    let turns = primary.info_number("eventloop_cycles") - before;
    assert!(turns < 5 * began.elapsed().as_millis() as i64, "{turns} turns; one a millisecond is enough");

    replica.signal("CONT");
    assert_eq!(client.reply().to_string(), format!("-REDIRECT 127.0.0.1:{}", replica.port));
}

#[test]
fn connections_of_all_cores_are_chosen_by_what_they_are() {
    let server = Server::kvcore(2, &[]);
    let mut clients: Vec<Client> = (0..6).map(|_| server.client()).collect();
    for (number, client) in clients.iter_mut().enumerate() {
        client.run(&format!("CLIENT SETNAME {}", if number < 3 { "worker" } else { "other" }));
        client.run(&format!("SELECT {number}"));
    }
    let mut admin = server.client();
    let mut count = |filter: &str| admin.run(&format!("CLIENT LIST {filter}")).text().lines().count();
    let cases = [
        ("NAME worker", 3),
        ("NOT-NAME worker SKIPME yes", 3),
        ("NAME worker DB 2", 1),
        ("IP 127.0.0.1 NOT-DB 0", 5),
        ("MAXAGE 9", 0),
    ];
    for (filter, wanted) in cases {
        assert_eq!(count(filter), wanted, "{filter}");
    }
    assert_eq!(admin.run("CLIENT KILL NAME worker NOT-DB 1"), Value::Integer(2));
    assert_eq!(clients[1].run("PING"), Value::Simple("PONG".into()));
}

#[test]
fn large_commands_and_hot_keys_of_all_cores_are_found() {
    for cores in [1, 2] {
        let server =
            Server::kvcore(cores, &["--commandlog-request-larger-than", "2000", "--commandlog-reply-larger-than", "2000"]);
        let mut client = server.client();
        check(&mut client, &[("HOTKEYS GET", "null"), ("HOTKEYS START METRICS 2 CPU NET COUNT 2", "+OK")]);
        let large = "x".repeat(3000);
        for round in 0..50 {
            client.run(&format!("SET key:{round} small"));
            client.run(&format!("SET {} {large}", ["hot", "warm"][usize::from(round % 3 == 0)]));
        }
        client.run("GET hot");
        assert_eq!(client.run("HOTKEYS STOP"), Value::ok());
        let found = client.run("HOTKEYS GET").items()[0].pairs();
        let value = |name: &str| found.iter().find(|(field, _)| field.text() == name).expect("a field").1.clone();
        let by_bytes = value("by-net-bytes").items();
        assert_eq!((by_bytes[0].text(), by_bytes[2].text(), by_bytes.len()), ("hot".to_owned(), "warm".to_owned(), 4));
        assert!(by_bytes[1].integer() > 33 * 3000 && value("total-net-bytes").integer() > 51 * 3000, "{by_bytes:?}");
        assert_eq!((value("tracking-active"), value("by-cpu-time-us").items().len()), (Value::Integer(0), 4));
        check(
            &mut client,
            &[
                ("HOTKEYS RESET", "+OK"),
                ("HOTKEYS GET", "null"),
                ("COMMANDLOG LEN large-request", ":50"),
                ("COMMANDLOG LEN large-reply", ":1"),
            ],
        );
        let entry = client.run("COMMANDLOG GET 1 large-reply").items()[0].items();
        assert_eq!((entry[2].integer(), entry[3].items()[1].text()), (3000 + 9, "hot".to_owned()));
        assert!(entry[4].text().starts_with("127.0.0.1:"));
        client.run("CONFIG SET commandlog-large-request-max-len 7 commandlog-large-reply-max-len 0");
        wait_until("the logs are as short as they are to be", || {
            ["request", "reply"].map(|log| client.run(&format!("COMMANDLOG LEN large-{log}")).integer()) == [7, 0]
        });
        check(&mut client, &[("COMMANDLOG RESET large-request", "+OK"), ("COMMANDLOG LEN large-request", ":0")]);
    }
}

/// With LRM a key that is only read is evicted before one that was changed lately.
#[test]
fn lrm_evicts_what_was_not_changed() {
    for program in [Program::Kvcore { cores: 1 }, Program::Kvcore { cores: 2 }] {
        let server = Server::start(program, &["--maxmemory-policy", "allkeys-lrm"]);
        let mut client = server.client();
        client.run("SET k v");
        wait_until("two seconds have passed for the key", || {
            client.run("GET k");
            client.run("OBJECT IDLETIME k").integer() >= 2
        });
        client.run("APPEND k w");
        assert!(client.run("OBJECT IDLETIME k").integer() < 2);
    }
}

/// Messages of producers; the second one is trimmed away by the third.
const MESSAGES: [&str; 3] =
    ["XADD s IDMP shop order-1 * n 1", "XADD s IDMPAUTO till * n 2 m 3", "XADD s IDMP shop order-2 MAXLEN 1 * n 4"];

fn send_messages(server: &Server) -> [String; 3] {
    MESSAGES.map(|line| server.client().run(line).text())
}

fn wait_for_rewrite(server: &Server) {
    wait_until("the file is rewritten", || {
        server.info("aof_rewrite_in_progress") == "0" && server.info("aof_rewrite_scheduled") == "0"
    });
}

#[test]
fn a_message_is_added_once_on_replicas_and_after_restarts() {
    a_message_is_added_once(&[|options| Server::start(TWO, options)]);
}

#[test]
fn a_message_is_added_once_beside_redis_8() {
    a_message_is_added_once(&[|options| Server::start(TWO, options), Server::later_redis]);
}

/// Each of these servers is once the primary, and each of them follows it.
fn a_message_is_added_once(starts: &[fn(&[&str]) -> Server]) {
    let window = ["--stream-idmp-duration", "900", "--stream-idmp-maxsize", "7"];
    let options = [FOLLOWING, &window, &["--appendonly", "yes", "--appendfsync", "always"]].concat();
    let both = || starts.iter().map(|start| start(&options));
    for mut primary in both() {
        let [early, late]: [Vec<Server>; 2] = [both().collect(), both().collect()];
        early.iter().for_each(|replica| replica.follow(primary.port));
        early.iter().for_each(Server::linked);
        let ids = send_messages(&primary);
        assert_eq!(send_messages(&primary), ids);
        late.iter().for_each(|replica| replica.follow(primary.port));
        for replica in early.iter().chain(&late) {
            caught_up(&primary, &[replica]);
            replica.stand_alone();
            assert_eq!(send_messages(replica), ids, "{:?} behind {:?}", replica.program, primary.program);
        }
        let told = primary.client().run("XINFO STREAM s").to_string();
        assert!(told.contains(r#""idmp-duration", :900, "idmp-maxsize", :7, "pids-tracked", :2, "iids-tracked", :3"#), "{told}");
        if primary.program != TWO {
            continue;
        }
        for preamble in [None, Some("yes"), Some("no")] {
            if let Some(preamble) = preamble {
                ok(&mut primary.client(), &format!("CONFIG SET aof-use-rdb-preamble {preamble}"));
                assert!(!primary.client().run("BGREWRITEAOF").is_error());
                wait_for_rewrite(&primary);
            }
            primary.kill();
            primary.start_again();
            assert_eq!(send_messages(&primary), ids, "preamble: {preamble:?}");
        }
    }
}

#[test]
fn the_log_names_a_key_that_older_servers_cannot_read() {
    let server = Server::start(TWO, &["--appendonly", "yes"]);
    let mut client = server.client();
    let steps = [
        ("HSETEX cart EX 1000 FIELDS 1 f v", "REDIS0012", Some("key 'cart' of DB 0 is a hash with fields that expire")),
        (MESSAGES[0], "REDIS0013", Some("key 's' of DB 0 is a stream with idempotent producers")),
        ("DEL cart s", "REDIS0010", None),
    ];
    for (line, version, why) in steps {
        assert!(!client.run(line).is_error());
        ok(&mut client, "SAVE");
        assert!(
            std::fs::read(server.dir.path().join("dump.rdb")).expect("it is saved").starts_with(version.as_bytes()),
            "{line}"
        );
        if let Some(why) = why {
            server.logs(&format!("cannot load this snapshot: {why}"));
            server.logs(&format!("or load its append-only file: {why}"));
        }
    }
}

/// The coordinator writes such a stream from a copy that shares its memory.
#[test]
fn a_large_stream_is_saved_as_it_was_while_it_changes() {
    for preamble in ["yes", "no"] {
        let options = ["--appendonly", "yes", "--appendfsync", "always", "--aof-use-rdb-preamble", preamble];
        let server = Server::following(TWO, &[&options[..], &["--rdb-key-save-delay", "300000"]].concat());
        let mut client = server.client();
        let fill = "for i = 1, 120000 do redis.call('xadd', KEYS[1], i, 'n', 'value ' .. i) end";
        ok(&mut client, "SELECT 3");
        client.command(&["EVAL", fill, "1", "s"]);
        for line in ["XGROUP CREATE s g 115000", "XREADGROUP GROUP g c COUNT 500 STREAMS s >", "EXPIRE s 9999", "BGREWRITEAOF"] {
            assert!(!client.run(line).is_error(), "{line}");
        }
        server.logs("on background rewrite");
        std::thread::sleep(Duration::from_millis(50));
        check(&mut client, &[("XDEL s 110000", ":1"), ("XACK s g 115007 115300", ":2"), ("XTRIM s MAXLEN 20000", ":99999")]);
        check(&mut client, &[("XADD s 120001 n x", r#""120001-0""#), ("XLEN s", ":20001")]);
        wait_for_rewrite(&server);
        let dir = harness::merged(server.dir.path());
        let reader = Server::following(REDIS, &["--appendonly", "yes", "--dir", &dir.path().to_string_lossy()]);
        assert_eq!(reader.digest(), server.digest());
        let mut other = reader.client();
        ok(&mut other, "SELECT 3");
        assert_eq!(other.run("XPENDING s g"), client.run("XPENDING s g"));
        assert!(!reader.log().contains("CRITICAL"), "an entry was in the base and behind it: {}", reader.log());
    }
}

#[test]
fn nothing_expires_while_a_data_set_is_imported() {
    let server = Server::start(TWO, &[]);
    let [mut tool, mut other] = [(); 2].map(|()| server.client());
    check(&mut tool, &[("CLIENT IMPORT-SOURCE ON", "-ERR Server is not in import mode")]);
    ["CONFIG SET import-mode yes", "CLIENT IMPORT-SOURCE ON", "SET n 1 PX 1"].into_iter().for_each(|line| ok(&mut tool, line));
    std::thread::sleep(Duration::from_millis(300));
    check(&mut other, &[("GET n", "null"), ("DBSIZE", ":1")]);
    check(&mut tool, &[("INCR n", ":2")]);
    ok(&mut tool, "CONFIG SET import-mode no");
    wait_until("the key is removed", || other.run("DBSIZE").integer() == 0);
}

#[test]
fn a_slot_can_be_emptied() {
    for program in [ONE, TWO] {
        let mut server = harness::clusters::lone(program, &["--cluster-single-node", "yes", "--appendonly", "yes"]);
        let mut client = server.client();
        wait_until("the cluster is up", || !client.run("MSET a 1 {a}b 2").is_error());
        ["SET b 1", "CLUSTER FLUSHSLOT 15495 ASYNC", "SET {a}c 3"].into_iter().for_each(|line| ok(&mut client, line));
        check(&mut client, &[("DBSIZE", ":2"), ("CLUSTER FLUSHSLOT 16384", "-ERR Invalid or out of range slot")]);
        client.send(&["SHUTDOWN"]);
        server.wait_for_exit();
        server.start_again();
        assert_eq!(server.client().run("KEYS *").sorted().to_string(), r#"["b", "{a}c"]"#);
    }
}

#[test]
fn a_replica_drops_the_slots_that_redis_8_has_given_away() {
    let start = || {
        Server::later_redis(&[
            "--cluster-enabled",
            "yes",
            "--repl-diskless-sync-delay",
            "0",
            "--cluster-port",
            &harness::free_port().to_string(),
        ])
    };
    let (source, target) = (start(), start());
    let replica = harness::clusters::lone(TWO, &[]);
    let mut client = source.client();
    ok(&mut client, "CLUSTER ADDSLOTSRANGE 0 16383");
    let bus_port = client.run("CONFIG GET cluster-port").items()[1].text();
    [&target, &replica]
        .into_iter()
        .for_each(|node| ok(&mut node.client(), &format!("CLUSTER MEET 127.0.0.1 {} {bus_port}", source.port)));
    let accepted = |node: &Server, line: &str| wait_until(line, || !node.client().run(line).is_error());
    accepted(&replica, &format!("CLUSTER REPLICATE {}", harness::clusters::id(&source)));
    accepted(&source, "SET 0 v");
    (1..1000).for_each(|number| ok(&mut client, &format!("SET {number} v")));
    let keys = |node: &Server| node.client().run("KEYS *").sorted();
    wait_until("the replica has all keys", || keys(&replica) == keys(&source));
    accepted(&target, "CLUSTER MIGRATION IMPORT 0 5000 9000 9999");
    wait_until("both have dropped them", || client.run("DBSIZE").integer() < 700 && keys(&replica) == keys(&source));
    assert_eq!(source.info("sync_full"), "1");
    assert!(!replica.log().contains("CRITICAL"), "{}", replica.log());
    assert!(Server::start(TWO, &[]).client().run("TRIMSLOTS RANGES 1 0 1").text().contains("from a primary only"));
}

#[test]
fn key_sizes_are_those_of_redis_8() {
    let fill = "for n = 1, 9000 do redis.call('set', n, ('x'):rep(n % 1100)) redis.call('incrby', 'i' .. n % 7, -n) end redis.call('select', 3)
        for n = 1, 3000 do local k = math.floor(math.log(n))
        redis.call('rpush', 'l' .. k, n) redis.call('sadd', 's' .. k, n) redis.call('zadd', 'z' .. k, n, n) redis.call('hset', 'h' .. k, n, n) end
        redis.call('xadd', 'x', '*', 1, 1) return redis.call('setrange', 'long', 3000000, 'x')";
    let servers = [ONE, TWO].map(|program| Server::start(program, &[])).into_iter().chain([Server::later_redis(&[])]);
    let sizes = servers.map(|server| {
        let mut client = server.client();
        assert_eq!(client.command(&["EVAL", fill, "0"]).integer(), 3_000_001);
        client.run("INFO keysizes").text()
    });
    let sizes: Vec<String> = sizes.collect();
    assert!(sizes[0].contains("db3_distrib_strings_sizes:2M=1\r\n") && sizes.iter().all(|text| *text == sizes[0]), "{sizes:#?}");
}

#[test]
fn overwriting_has_the_events_of_redis_8() {
    let writes = "SET k v; SET k v NX; SET k v EX 99; GETSET k v; SETEX k 99 v; MSET k 1 k 2; MSETEX 1 k v EX 99; APPEND k v; INCR k; INCRBYFLOAT k 0.5;
        SETRANGE k 1 v; SETBIT k 1 1; SPOP k 1; BITOP NOT k text; SORT set STORE k; SUNIONSTORE k set; SINTERSTORE k set none; ZUNIONSTORE k 1 set;
        ZRANGESTORE k geo 0 -1; GEOSEARCHSTORE k geo FROMMEMBER a BYRADIUS 1 km; RENAME text k; COPY set k REPLACE; COPY set k; PFMERGE k;
        EVAL \"redis.call('restore', 'k', 0, redis.call('dump', 'set'), 'replace')\" 2 k set";
    let options = ["--notify-keyspace-events", "KAoc"];
    let servers = [ONE, TWO].map(|program| Server::start(program, &options)).into_iter().chain([Server::later_redis(&options)]);
    let servers: Vec<Server> = servers.collect();
    for (before, write) in
        writes.split(';').flat_map(|write| ["PING", "SET k 1", "SADD k 1 2"].map(|before| (before, write.trim())))
    {
        let events = servers.iter().map(|server| {
            let [mut client, mut listener] = [(); 2].map(|()| server.client());
            listener.run("SUBSCRIBE __keyspace@0__:k");
            for line in ["FLUSHALL", "SET text v", "SADD set 1", "GEOADD geo 1 1 a", before, write, "DEL k", "HSET k last 1"] {
                client.run(line);
            }
            std::iter::repeat_with(|| listener.message().items()[2].text()).take_while(|event| event != "hset").collect()
        });
        let events: Vec<Vec<String>> = events.collect();
        assert!(events.iter().all(|seen| *seen == events[0]), "{before}; {write}: {events:?}");
        if (before, write) == ("SADD k 1 2", "SET k v") {
            assert_eq!(events[0], ["sadd", "overwritten", "type_changed", "set", "del"]);
        }
    }
}

#[test]
fn the_active_cycle_and_the_peak_are_told_as_in_redis_8() {
    let server = Server::start(TWO, &[]);
    check(&mut server.client(), &[("SET a 1 PX 20", "+OK"), ("HSETEX h PX 20 FIELDS 2 a 1 b 2", ":1")]);
    wait_until("all has expired", || {
        ["expired_keys_active", "expired_subkeys_active"].map(|name| server.info(name)) == ["1", "2"]
    });
    let [peak, now] =
        ["used_memory_peak_time", "server_time_usec"].map(|name| server.info(name).parse::<i64>().expect("a number"));
    assert!((0..300).contains(&(now / 1_000_000 - peak)));
}

#[test]
fn refusals_and_awaited_keys_are_counted_as_in_redis_7_2() {
    let server = Server::start(TWO, &["--redis-version", "7.4.0"]);
    let [mut client, mut pops, mut reads] = [(); 3].map(|()| server.client());
    assert!(client.run("AUTH nobody x").is_error() && client.run("AUTH other x").is_error());
    assert_eq!(server.info("acl_access_denied_auth"), "2");
    assert!(client.run("ACL LOG 1").to_string().contains(r#""entry-id", :1, "timestamp-created""#));
    ok(&mut client, "XGROUP CREATE s g $ MKSTREAM");
    pops.send(&["BLPOP", "a", "b", "0"]);
    reads.send(&["XREADGROUP", "GROUP", "g", "c", "BLOCK", "0", "STREAMS", "s", ">"]);
    wait_until("both wait", || server.info("total_blocking_keys") == "3");
    assert_eq!(server.info("total_blocking_keys_on_nokey"), "1");
    assert_eq!(client.run("XINFO CONSUMERS s g").items().len(), 1, "a consumer is there once it has asked");
    client.run("DEL s");
    assert!(reads.reply().text().starts_with("NOGROUP "));
}

#[test]
fn a_node_tells_where_it_is_and_how_much_it_works() {
    let server = Server::start(TWO, &["--availability-zone", "north", "--primaryauth", "secret"]);
    let mut client = server.client();
    assert_eq!(client.run("CONFIG GET masterauth").items()[1].text(), "secret");
    assert_eq!(server.info("availability_zone"), "north");
    assert_eq!(client.run("HELLO 2").items()[14..].iter().map(Value::text).collect::<Vec<_>>(), ["availability_zone", "north"]);
    assert!(server.info("listener0").ends_with(&format!(",port={}", server.port)));
    for field in ["eventloop_cycles", "eventloop_duration_sum", "eventloop_duration_cmd_sum"] {
        let figure = || server.info(field).parse::<u64>().expect("a number");
        let before = figure();
        wait_until(field, || figure() > before);
    }
}

/// Regression: on several cores it did, if the stream was lent for that.
#[test]
fn a_change_of_groups_does_not_concern_who_watches_the_stream() {
    for program in [REDIS, ONE, TWO] {
        let server = Server::start(program, &[]);
        let [mut watches, mut reads] = [(); 2].map(|()| server.client());
        reads.run("XADD s 1-1 a b");
        ok(&mut watches, "WATCH s");
        for line in ["MULTI", "MGET a b c d e f", "XGROUP CREATE s g 0", "XREADGROUP GROUP g c STREAMS s >", "EXEC"] {
            assert!(!reads.run(line).is_error(), "{line}");
        }
        ok(&mut watches, "MULTI");
        check(&mut watches, &[("EXEC", "[]")]);
    }
}

#[test]
fn a_pause_is_shown_as_in_valkey() {
    let server = Server::start(TWO, &[]);
    let shown = || ["paused_reason", "paused_actions", "paused_timeout_milliseconds"].map(|field| server.info(field));
    assert_eq!(shown(), ["none", "none", "0"]);
    ok(&mut server.client(), "CLIENT PAUSE 99000 WRITE");
    let [reason, actions, left_ms] = shown();
    assert_eq!((&*reason, &*actions, left_ms.len()), ("client_pause", "write", 5));
}

/// All cores decode parts of such a stream while it is read.
#[test]
fn huge_streams_are_loaded_whole_or_refused() {
    let source = Server::following(REDIS, &[]);
    let fill = "for i = 1, 100000 do redis.call('xadd', KEYS[1], i, 'n', redis.sha1hex(i)) end";
    let mut client = source.client();
    ["a", "b"].into_iter().for_each(|key| _ = client.command(&["EVAL", fill, "1", key]));
    for line in
        ["XGROUP CREATE a g 500", "XREADGROUP GROUP g c COUNT 9 STREAMS a >", "XDEL a 502", "EXPIRE a 9999", "SET c 1", "SAVE"]
    {
        assert!(!client.run(line).is_error(), "{line}");
    }
    let dir = &source.dir;
    for program in [ONE, Program::Kvcore { cores: 3 }] {
        let loaded = Server::following(program, &["--dir", &dir.path().to_string_lossy()]);
        assert_eq!(loaded.digest(), source.digest());
        for line in ["XLEN a", "XINFO GROUPS a", "XPENDING a g", "XREVRANGE b 70000 - COUNT 30000", "PEXPIRETIME a"] {
            assert_eq!(loaded.client().run(line), client.run(line), "{line}");
        }
    }
    // Without the checksum: the ids of one node are moved before all others, or the file ends amid a stream.
    let whole = std::fs::read(dir.path().join("dump.rdb")).expect("it was saved");
    let node = (2 << 20..).find(|at| whole[*at..].starts_with(&[16, 0, 0, 0, 0, 0])).expect("a node's id");
    let mut disordered = whole.clone();
    disordered[node + 6..node + 8].fill(0);
    for (file, said) in [(&disordered[..], "a damaged stream"), (&whole[..3 << 20], "Short read")] {
        std::fs::write(dir.path().join("dump.rdb"), file).expect("written");
        let (code, log) = Server::kvcore_to_its_end(dir.path(), 2, &["--rdbchecksum", "no"]);
        assert!(code == Some(1) && log.contains(said), "{log}");
    }
}

/// Regression: the removal was not logged, so that after a restart the old value stood in the way of the new one.
#[test]
fn a_key_that_expires_under_a_reader_while_a_script_begins_anew_is_logged() {
    let server = Server::following(TWO, &["--appendonly", "yes"]);
    let [mut client, mut reader] = [(); 2].map(|()| server.client());
    check(&mut client, &[("DEBUG SET-ACTIVE-EXPIRE 0", "+OK"), ("XADD s 1 f v", r#""1-0""#)]);
    reader.send(&["XREAD", "BLOCK", "0", "STREAMS", "s", "$"]);
    wait_until("the reader waits", || server.info("blocked_clients") == "1");
    client.run("PEXPIRE s 50");
    std::thread::sleep(Duration::from_millis(60));
    let script = "return(redis.call('exists',KEYS[1])+redis.call('exists','undeclared'))";
    check(
        &mut client,
        &[(&format!("EVAL {script} 5 s a b c d"), ":0"), ("RPUSH s new", ":1"), ("DEBUG LOADAOF", "+OK"), ("LLEN s", ":1")],
    );
}

/// Regression: the removal of the expired key was logged behind its new value.
#[test]
fn what_is_stored_over_an_expired_key_survives() {
    let server = Server::following(ONE, &["--appendonly", "yes"]);
    let mut client = server.client();
    for line in ["DEBUG SET-ACTIVE-EXPIRE 0", "SET bits a", "GEOADD places 1 1 here", "MSETEX 2 a 1 b 1 PX 1"] {
        assert!(!client.run(line).is_error(), "{line}");
    }
    std::thread::sleep(Duration::from_millis(5));
    check(&mut client, &[("BITOP ONE a bits", ":1"), ("GEOSEARCHSTORE b places BYPOLYGON 3 0 0 9 0 0 9", ":1")]);
    check(&mut client, &[("DEBUG LOADAOF", "+OK"), ("EXISTS a b", ":2")]);
}
