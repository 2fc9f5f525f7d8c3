//! Every account of memory has a budget, and its own answer at it. Only data, messages, transactions and scripts evict data.

use crate::harness::following::{ONE, TWO, check_same};
use crate::harness::{
    Client, Program, Random, Server, Value, clusters, encode, free_port, http, ok, wait_for_bgsave, wait_until, words,
};

const MB: i64 = 1 << 20;
const ACCOUNTS: [&str; 9] = ["data", "saves", "replication", "log", "clients", "queries", "scripts", "mesh", "other"];
/// The least `maxmemory-headroom`, which all nodes here have.
const HEADROOM: i64 = 8 * MB;

fn part_of(info: &str, account: &str) -> i64 {
    let field = clusters::field(info, &format!("kvcore_memory_{account}"));
    field.split(['=', ',']).nth(1).unwrap().parse().unwrap()
}

fn used(server: &Server, account: &str) -> i64 {
    part_of(&server.client().run("INFO memory").text(), account)
}

/// Text that does not compress much.
fn noise(bytes: usize) -> String {
    let mut random = Random::new(bytes as u64);
    let part: String = (0..bytes.min(10_000)).map(|_| char::from(b'a' + (random.next() % 26) as u8)).collect();
    part.repeat(bytes / 10_000 + 1)[..bytes].to_owned()
}

/// Runs a line `count` times. `#` is the number, and `@` a text of `bytes`.
fn repeat(client: &mut Client, count: usize, line: &str, bytes: usize) {
    let text = noise(bytes);
    let word = |word: &str, number: usize| if word == "@" { text.clone() } else { word.replace('#', &number.to_string()) };
    for numbers in (0..count).collect::<Vec<_>>().chunks(200_000 / (bytes + 1000) + 1) {
        let requests: Vec<Vec<_>> =
            numbers.iter().map(|number| line.split(' ').map(|one| word(one, *number)).collect()).collect();
        assert_eq!(client.pipeline(&requests).into_iter().find(Value::is_error), None, "{line}");
    }
}

fn cache(program: Program, options: &[&str]) -> Server {
    let plain = ["--maxmemory-policy", "allkeys-lru", "--rdbcompression", "no", "--compress-when-full", "no"];
    let server = Server::following(program, &[&plain, options].concat());
    repeat(&mut server.client(), 1000, "SET key:# @", 1000);
    server
}

fn leave_room(server: &Server, bytes: i64) {
    let limit = used(server, "data") + server.info_number("used_memory_startup") + bytes;
    ok(&mut server.client(), &format!("CONFIG SET maxmemory {limit}"));
}

#[track_caller]
fn check_untouched(server: &Server) {
    repeat(&mut server.client(), 8, "SET key:# @", 1000);
    assert_eq!(server.info_number("evicted_keys"), 0, "{:?}", server.program);
}

#[test]
fn the_accounts_add_up_wherever_they_are_shown() {
    let port = free_port();
    let server = cache(TWO, &["--metrics-port", &port.to_string(), "--maxmemory", "100mb"]);
    let info = server.client().run("INFO memory").text();
    assert_eq!(ACCOUNTS.iter().map(|name| part_of(&info, name)).sum::<i64>().to_string(), clusters::field(&info, "used_memory"));
    assert!((1_000_000..1_200_000).contains(&part_of(&info, "data")), "{info}");
    let stats = server.client().run("MEMORY STATS");
    let sum = ACCOUNTS.iter().map(|name| stats.field(&format!("kvcore.{name}")).unwrap().integer()).sum();
    assert_eq!(stats.field("total.allocated"), Some(Value::Integer(sum)));
    let metrics = http::get(port, "/metrics", &[]).body;
    assert!(ACCOUNTS.iter().all(|name| metrics.contains(&format!("kvcore_memory_used_bytes{{account=\"{name}\"}}"))));
    assert!(http::get(port, "/", &[]).body.contains("Data and indexes"));
}

/// A value counts in full, in a copy, on a replica and after a restart. Nothing else stays in the account.
#[test]
fn the_account_of_the_data_follows_the_values() {
    let values = [
        (1, "SET k @", 2_000_000),
        (20, "APPEND k @", 100_000),
        (2000, "HSET k # @", 1000),
        (2000, "XADD k * f @", 1000),
        (1, "BF.RESERVE k 0.01 1500000", 0),
        (1, "CMS.INITBYDIM k 100000 5", 0),
        (1, "TOPK.RESERVE k 5 50000 5 0.9", 0),
    ];
    let server = Server::following(TWO, &["--appendonly", "yes", "--rdbcompression", "no", "--notify-keyspace-events", "KEA"]);
    let replica = Server::following(ONE, &[]);
    replica.follow(server.port);
    replica.linked();
    let mut client = server.client();
    for (count, line, bytes) in values {
        repeat(&mut client, count, line, bytes);
        repeat(&mut client, 3, "COPY k copy:#", 0);
        check_same(&server, &[&replica]);
        let before = used(&server, "data");
        assert!((8_000_000..11_000_000).contains(&before), "{line}: {before}");
        wait_until("no rewrite runs", || client.run("DEBUG RELOAD") == Value::ok());
        for node in [&server, &replica] {
            wait_until(line, || (8_000_000..before + before / 50).contains(&used(node, "data")));
        }
        client.run("DEL k copy:0 copy:1 copy:2");
        // The empty databases of each shard and spare shard stay, at about 3 KiB.
        wait_until(line, || used(&server, "data") + used(&replica, "data") < 40 << 10);
    }
}

#[test]
fn saves_evict_nothing() {
    for program in [ONE, TWO] {
        let server = cache(program, &["--rdb-key-save-delay", "200"]);
        let mut client = server.client();
        repeat(&mut client, 5000, "HSET hash # @", 1000);
        repeat(&mut client, 5000, "XADD stream MAXLEN 5000 * f @", 1000);
        repeat(&mut client, 1, "SET string @", 3_000_000);
        ok(&mut client, "CMS.INITBYDIM sketch 200000 5");
        repeat(&mut client, 1000, "CMS.INCRBY sketch # 1", 0);
        leave_room(&server, MB / 4);
        let writes = [
            (1000, "CMS.INCRBY sketch # 1", 0),
            (2000, "XADD stream MAXLEN 5000 * f @", 1000),
            (2000, "HSET hash # @", 1000),
            (2, "SET string @", 3_000_000),
            (1000, "SET key:# @", 1000),
        ];
        for (count, line, bytes) in writes {
            client.run("BGSAVE");
            repeat(&mut client, count, line, bytes);
            wait_for_bgsave(&mut client);
            assert_eq!(server.info_number("evicted_keys"), 0, "{program:?}: {line}");
        }
        for removal in ["DEL hash", "FLUSHDB ASYNC"] {
            client.run("BGSAVE");
            client.run(removal);
            repeat(&mut client, 4000, "SET key:# @", 1000);
            wait_for_bgsave(&mut client);
            assert_eq!(server.info_number("evicted_keys"), 0, "{program:?}: {removal}");
        }
    }
}

#[test]
fn a_stalled_replica_is_dropped_and_one_long_value_drops_none() {
    for (program, bytes) in [(ONE, 70_000), (TWO, 70_000), (TWO, 5000)] {
        let server = cache(program, &["--repl-backlog-size", "100mb"]);
        let replica = Server::following(ONE, &[]);
        replica.follow(server.port);
        let mut client = server.client();
        repeat(&mut client, 1, "SET long @", 12_000_000);
        check_same(&server, &[&replica]);
        leave_room(&server, MB / 4);
        repeat(&mut client, 1, "SET long @ EX 1000", 12_000_000);
        check_same(&server, &[&replica]);
        assert_eq!(server.info("sync_full"), "1");
        replica.signal("STOP");
        repeat(&mut client, 60_000_000 / bytes, "SET page @", bytes);
        server.logs("'maxmemory-headroom'");
        wait_until("the backlog fits", || (HEADROOM / 8..HEADROOM).contains(&used(&server, "replication")));
        check_untouched(&server);
        replica.signal("CONT");
        check_same(&server, &[&replica]);
    }
}

#[test]
fn a_query_fails_at_its_budget_and_a_cursor_reads_any_result() {
    for program in [ONE, TWO] {
        let server = cache(program, &["--search-timeout", "0"]);
        let mut client = server.client();
        ok(&mut client, "FT.CREATE i PREFIX 1 d SCHEMA n NUMERIC");
        repeat(&mut client, 3000, "HSET d# n # text @", 5000);
        leave_room(&server, MB / 4);
        let aliases: String = (0..2000).map(|number| format!(" text AS t{number}")).collect();
        for query in ["FT.AGGREGATE i * LOAD *", "FT.SEARCH i * LIMIT 0 3000", &format!("FT.SEARCH i * RETURN 6000{aliases}")] {
            assert!(matches!(client.run(query), Value::Error(text) if text.starts_with("OOM the query")), "{query:.40}");
        }
        let mut line = "FT.AGGREGATE i * LOAD * WITHCURSOR COUNT 100".to_owned();
        let mut numbers = Vec::new();
        while !line.ends_with(" 0") {
            let reply = client.run(&line).items();
            numbers.extend(reply[0].items()[1..].iter().map(|row| row.field("n").unwrap().text().parse::<usize>().unwrap()));
            line = format!("FT.CURSOR READ i {}", reply[1].integer());
            check_untouched(&server);
        }
        assert!(numbers.into_iter().eq(0..3000));
        leave_room(&server, 400 * MB);
        client.run("FT.AGGREGATE i * LOAD * WITHCURSOR COUNT 1");
        assert!(used(&server, "queries") < MB, "rows are computed as they are read");
        client.run("FT.AGGREGATE i * LOAD * SORTBY 1 @text MAX 3000 WITHCURSOR COUNT 1");
        assert!(used(&server, "queries") > HEADROOM);
        leave_room(&server, MB / 4);
        wait_until("the cursor gives its room back", || used(&server, "queries") < MB);
        check_untouched(&server);
    }
}

#[test]
fn scripts_and_transactions_fail_at_their_budgets() {
    // No key may be evicted, so there is nothing to borrow.
    let server = cache(TWO, &["--maxmemory-policy", "volatile-lru"]);
    let mut client = server.client();
    leave_room(&server, MB / 4);
    let script = "local t = {} for i = 1, ARGV[1] do t[i] = string.rep('x', 10000) .. i end return #t";
    assert!(client.command(&["EVAL", script, "0", "5000"]).to_string().contains("not enough memory"));
    assert_eq!(client.command(&["EVAL", script, "0", "200"]), Value::Integer(200));
    let long = |number: usize| format!("return #'{number}{}'", "x".repeat(100_000));
    assert!((0..300).all(|number| !client.command(&["EVAL", &long(number), "0"]).is_error()));
    assert!((0..300).any(|number| client.command(&["SCRIPT", "LOAD", &long(number)]).to_string().contains("OOM")));
    assert!(used(&server, "scripts") < HEADROOM);
    ok(&mut client, "MULTI");
    assert!((0..300).any(|_| client.command(&["ECHO", &long(0)]).to_string().contains("OOM")));
    check_untouched(&server);
    assert!(client.run("EXEC").is_error());
    for headroom in ["200mb", "0"] {
        ok(&mut client, &format!("CONFIG SET maxmemory-headroom {headroom}"));
        assert_eq!(client.command(&["EVAL", script, "0", "5000"]), Value::Integer(5000));
    }
}

const CACHE_BYTES: i64 = 64 * MB;

fn full_cache(program: Program, options: &[&str]) -> Server {
    let limit = CACHE_BYTES.to_string();
    let server = cache(program, &[&["--maxmemory", &limit, "--client-output-buffer-limit", "pubsub 0 0 0"], options].concat());
    repeat(&mut server.client(), 70_000, "SET page:# @", 1000);
    assert!(server.info_number("evicted_keys") > 0);
    server
}

/// Work that takes so many times 10 kB. False if the node has ended it.
type Work = fn(&Server, usize) -> bool;

fn messages(server: &Server, count: usize) -> bool {
    let mut subscriber = server.client();
    subscriber.run("SUBSCRIBE c");
    repeat(&mut server.client(), count, "PUBLISH c @", 10_000);
    server.info_number("evicted_clients") == 0 && (0..count).all(|_| subscriber.reply().items()[2].bytes().len() == 10_000)
}

fn transaction(server: &Server, count: usize) -> bool {
    let mut client = server.client();
    let text = noise(1000);
    ok(&mut client, "MULTI");
    let requests =
        Vec::from_iter((0..10 * count).map(|number| ["SET".to_owned(), format!("new:{number}"), text.clone()].to_vec()));
    for part in requests.chunks(200) {
        client.pipeline(part);
    }
    !client.run("EXEC").is_error()
}

/// The script may start again, and still writes once.
fn script(server: &Server, count: usize) -> bool {
    let script = "local t = {} for i = 1, ARGV[1] do t[i] = string.rep('x', 10000) .. i end return redis.call('INCR', 'runs')";
    let reply = server.client().command(&["EVAL", script, "0", &count.to_string()]);
    assert!(reply == Value::Integer(1) || reply.to_string().contains("not enough memory"), "{reply}");
    !reply.is_error()
}

/// Regression: each of these worked while a cache had room, and failed once it was full.
#[test]
fn a_full_cache_lends_up_to_half_of_its_room_and_gets_it_back() {
    let works: [(&str, Work, usize); 3] =
        [("messages", messages, 2500), ("transaction", transaction, 1400), ("script", script, 2500)];
    for program in [ONE, TWO] {
        for (name, work, count) in works {
            let server = full_cache(program, &[]);
            let keys = || server.client().run("DBSIZE").integer();
            let data_line = || clusters::field(&server.client().run("INFO memory").text(), "kvcore_memory_data").to_owned();
            let whole_budget = format!("budget={}", CACHE_BYTES - server.info_number("used_memory_startup"));
            let full_keys = keys();
            let full_bytes = server.status_bytes("VmHWM");
            assert!(work(&server, count), "{name} on {program:?}");
            assert!(!work(&server, 8000), "{name} on {program:?}");
            assert!(keys() > full_keys * 45 / 100, "{name} on {program:?}: {} of {full_keys}", keys());
            let growth = server.status_bytes("VmHWM") - full_bytes;
            assert!(growth < CACHE_BYTES / 3, "{name} on {program:?}: {growth} bytes");
            wait_until("the loan ends", || data_line().ends_with(&whole_budget));
            repeat(&mut server.client(), 40_000, "SET later:# @", 1000);
            assert!(keys() > full_keys * 95 / 100, "{name} on {program:?}: {} of {full_keys}", keys());
        }
    }
}

#[test]
fn a_script_that_has_started_again_leaves_a_whole_log() {
    for program in [ONE, TWO] {
        let mut server = full_cache(program, &["--appendonly", "yes", "--appendfsync", "always"]);
        assert!(script(&server, 2000));
        ok(&mut server.client(), "CONFIG SET maxmemory 0");
        ok(&mut server.client(), "SET last 1");
        server.kill();
        server.start_again();
        wait_until("it is loaded", || server.info("loading") == "0");
        assert_eq!(server.client().run("MGET runs last").items(), [Value::bulk("1"), Value::bulk("1")]);
    }
}

#[test]
fn no_write_is_refused_for_a_loan_that_eviction_cannot_cover() {
    let server = cache(TWO, &["--maxmemory-policy", "volatile-lru", "--client-output-buffer-limit", "pubsub 0 0 0"]);
    let mut client = server.client();
    repeat(&mut client, 20_000, "SET lasting:# @", 1000);
    repeat(&mut client, 1000, "SET page:# @ EX 1000", 1000);
    leave_room(&server, MB / 4);
    let mut subscriber = server.client();
    subscriber.run("SUBSCRIBE c");
    wait_until("it is dropped", || {
        repeat(&mut client, 50, "PUBLISH c @", 10_000);
        repeat(&mut client, 8, "SET key:# @", 1000);
        server.info_number("evicted_clients") > 0
    });
}

#[test]
fn clients_that_do_not_read_or_finish_are_dropped() {
    for program in [ONE, TWO] {
        let server = cache(program, &["--client-output-buffer-limit", "pubsub 0 0 0"]);
        let mut client = server.client();
        repeat(&mut client, 800, "RPUSH list @", 10_000);
        leave_room(&server, MB / 4);
        let unfinished = encode(&["SET", "k", &noise(3_000_000)])[..20_000].to_vec();
        let range = encode(&words("LRANGE list 0 -1"));
        let subscription = encode(&words("SUBSCRIBE c"));
        for (request, policy) in [(range, "allkeys-lru"), (unfinished, "allkeys-lru"), (subscription, "noeviction")] {
            ok(&mut client, &format!("CONFIG SET maxmemory-policy {policy}"));
            ok(&mut client, "CONFIG RESETSTAT");
            let mut others: Vec<_> = (0..6).map(|_| server.client()).collect();
            others.iter_mut().for_each(|other| other.send_raw(&request));
            wait_until("some are dropped", || {
                repeat(&mut client, 50, "PUBLISH c @", 10_000);
                server.info_number("evicted_clients") > 0 && used(&server, "clients") < HEADROOM
            });
            check_untouched(&server);
        }
    }
}

#[test]
fn unread_pipelines_stay_near_the_budget_on_either_core() {
    // Behind a command for the other core, the replies are held back.
    let cases = [("PING", "{a}"), ("PING", "{b}"), ("SET {b}x 1", "{a}"), ("SET {a}x 1", "{b}")];
    for (appendonly, (first, key)) in ["no", "yes"].into_iter().flat_map(|appendonly| cases.map(|case| (appendonly, case))) {
        let server = cache(TWO, &["--appendonly", appendonly]);
        repeat(&mut server.client(), 100, &format!("RPUSH {key} @"), 10_000);
        leave_room(&server, MB / 4);
        let before = server.status_bytes("VmHWM");
        let pipeline = [encode(&words(first)), encode(&["LRANGE", key, "0", "-1"]).repeat(20)].concat();
        let mut others: Vec<_> = (0..50).map(|_| server.client()).collect();
        others.iter_mut().for_each(|other| other.send_raw(&pipeline));
        wait_until("most are dropped", || server.info_number("evicted_clients") > 35);
        let growth = server.status_bytes("VmHWM") - before;
        assert!(growth < 5 * HEADROOM, "appendonly {appendonly}, {first}, {key}: {growth} bytes");
        check_untouched(&server);
    }
}

#[test]
fn long_replies_that_are_held_back_arrive_whole_and_in_order() {
    for (key, other) in [("{a}", "{b}"), ("{b}", "{a}")] {
        let server = cache(TWO, &["--appendonly", "yes"]);
        let mut client = server.client();
        repeat(&mut client, 100, &format!("RPUSH {key} @"), 10_000);
        let range = |last: usize| ["LRANGE", key, "0", &last.to_string()].map(String::from).to_vec();
        let requests = (0..30).flat_map(|number| [vec!["INCR".into(), other.into()], range(99 - number), range(number % 3)]);
        let replies = client.pipeline(&requests.collect::<Vec<_>>());
        let text = noise(10_000);
        for (number, replies) in replies.chunks(3).enumerate() {
            assert_eq!(replies[0], Value::Integer(number as i64 + 1));
            assert_eq!((replies[1].items().len(), replies[2].items().len()), (100 - number, number % 3 + 1));
            assert!(replies[1].items().iter().all(|item| item.bytes() == text.as_bytes()));
        }
    }
}

/// Regression: all replies of a pipeline were made at once on the other cores, and its client was closed.
#[test]
fn a_pipeline_of_large_reads_waits_for_its_client() {
    let server = cache(TWO, &[]);
    let text = noise(10_000);
    repeat(&mut server.client(), 20, "SET text:# @", text.len());
    for list in 0..8 {
        repeat(&mut server.client(), 20 + list, &format!("RPUSH list:{list} @"), text.len());
    }
    leave_room(&server, MB / 4);
    let all_texts = Vec::from_iter((0..20).map(|number| format!("text:{number}"))).join(" ");
    for (is_used, other) in [(false, "INCR count"), (true, "STRLEN text:0"), (true, &format!("MGET {all_texts}"))] {
        let mut client = server.client();
        // Short replies let more commands go at once.
        repeat(&mut client, if is_used { 5000 } else { 0 }, "EXISTS key:#", 0);
        let requests = (0..300).flat_map(|number| [words(&format!("LRANGE list:{} 0 -1", number % 8)), words(other)]);
        client.send_raw(&Vec::from_iter(requests.flat_map(|request| encode(&request))));
        for number in 0..300 {
            assert_eq!(client.reply().items(), vec![Value::bulk(&text); 20 + number % 8], "{other}");
            assert!(!client.reply().is_error());
        }
    }
    assert_eq!(server.info_number("evicted_clients"), 0);
    check_untouched(&server);
}

#[test]
fn clients_with_more_than_the_budget_to_move_take_turns() {
    for program in [ONE, TWO] {
        let server = cache(program, &[]);
        let value = noise(1_000_000);
        repeat(&mut server.client(), 4, "SET long:# @", value.len());
        repeat(&mut server.client(), 2000, "RPUSH list @", 10_000);
        leave_room(&server, MB / 4);
        std::thread::scope(|scope| {
            for key in (0..30).map(|number| format!("long:{}", number % 4)) {
                let mut client = server.client();
                let value = &value;
                scope.spawn(move || {
                    assert_eq!(client.command(&["SET", &key, value]), Value::ok());
                    assert!(client.command(&["GET", &key]).text() == *value);
                });
            }
        });
        let gets: Vec<_> = (0..60).map(|number| words(&format!("GET long:{}", number % 4))).collect();
        assert!(server.client().pipeline(&gets).iter().all(|reply| reply.bytes() == value.as_bytes()));
        assert_eq!(server.client().run("LRANGE list 0 -1").items().len(), 2000);
        check_untouched(&server);
    }
}

#[test]
fn tracked_keys_are_forgotten_at_the_budget() {
    let server = cache(TWO, &[]);
    leave_room(&server, MB / 4);
    let mut client = server.client();
    ok(&mut client, "CLIENT TRACKING ON");
    repeat(&mut client, 60_000, &format!("GET #{}", "x".repeat(200)), 0);
    wait_until("they fit", || used(&server, "clients") < HEADROOM);
    check_untouched(&server);
}

/// The worker decodes these values, and the cores free them.
#[test]
fn blocks_that_another_thread_frees_leave_the_resident_memory() {
    let server = cache(TWO, &[]);
    let mut client = server.client();
    repeat(&mut client, 1, "SET long @", 2_000_000);
    let payload = client.run("DUMP long").bytes().to_vec();
    let before = server.status_bytes("RssAnon");
    for key in (0..30).map(|number| format!("long:{number}")) {
        assert_eq!(client.command(&[b"RESTORE", key.as_bytes(), b"0", &payload]), Value::ok());
    }
    repeat(&mut client, 30, "DEL long:#", 0);
    wait_until("they are returned", || server.status_bytes("RssAnon") < before + 5 * MB);
}

/// `ulimit -v` limits the first figure, and strict overcommit the second.
#[test]
fn a_small_node_maps_little() {
    let server = cache(TWO, &[]);
    assert!(server.status_bytes("VmSize") < 2000 * MB);
    assert!(server.status_bytes("VmData") < 400 * MB);
}

#[test]
fn keys_with_equal_counters_go_from_all_cores_alike() {
    for tag in ["a", "b"] {
        let server = cache(TWO, &["--maxmemory-policy", "allkeys-lfu", "--lfu-decay-time", "0"]);
        let mut client = server.client();
        client.run("FLUSHALL");
        wait_until("it is empty", || used(&server, "data") < 32 << 10);
        repeat(&mut client, 600, &format!("SET {{{tag}}}old:# @"), 10_000);
        leave_room(&server, 0);
        repeat(&mut client, 600, &format!("SET {{{}}}new:# @", if tag == "a" { "b" } else { "a" }), 10_000);
        let left = client.run("KEYS *new*").items().len();
        assert!(left > 300, "{left}; chance leaves 380");
    }
}
