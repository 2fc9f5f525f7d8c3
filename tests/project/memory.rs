//! A node gives memory back, and compresses cold values, and nobody sees a difference in the data.

use crate::harness::following::{ONE, TWO, check_same};
use crate::harness::layout::SPLIT;
use crate::harness::{Client, Program, Random, Server, Value, data, free_port, http, ok, wait_for_bgsave, wait_until, words};
use std::time::Duration;

const MB: i64 = 1 << 20;

fn send(client: &mut Client, lines: impl Iterator<Item = String>) {
    let requests: Vec<Vec<Vec<u8>>> = lines.map(|line| line.split(' ').map(Vec::from).collect()).collect();
    for part in requests.chunks(200) {
        assert_eq!(client.pipeline(part).into_iter().find(Value::is_error), None);
    }
}

/// Adds about 24 MB in elements of `bytes` bytes, and removes seven of eight. `#` is an element's number, and `@` its text.
fn thin_out(client: &mut Client, (add, remove, bytes): (&str, &str, usize)) {
    let (text, numbers) = ("x".repeat(bytes), 0..24_000_000 / (bytes + 300));
    let line = |template: &str, number: usize| template.replace('#', &number.to_string()).replace('@', &text);
    send(client, numbers.clone().flat_map(|number| add.split('|').map(move |template| line(template, number))));
    send(client, numbers.filter(|number| number % 8 > 0).map(|number| line(remove, number)));
}

const STRINGS: (&str, &str, usize) = ("SET k# @", "DEL k#", 1000);

#[test]
fn values_of_every_type_leave_sparse_slabs() {
    let histories = [
        STRINGS,
        ("SET k# @", "DEL k#", 10_000),
        ("APPEND k# @", "DEL k#", 1000),
        ("HSET k# a @ b @ c @ d @", "DEL k#", 60),
        ("HSET k# f @", "DEL k#", 500),
        ("HSET k # @", "HDEL k #", 1000),
        ("HSETEX k EX 999 FIELDS 1 # @", "HDEL k #", 1000),
        ("SADD k #@", "SREM k #@", 1000),
        ("ZADD k 1 #@", "ZREM k #@", 1000),
        ("ZADD k# 1 @", "DEL k#", 1000),
        ("RPUSH k# @", "DEL k#", 1000),
        ("XADD k# * f @|XGROUP CREATE k# g 0|XREADGROUP GROUP g c STREAMS k# >", "DEL k#", 1500),
        ("ARSET k# 5 @", "DEL k#", 1000),
    ];
    for (number, history) in histories.into_iter().enumerate() {
        let server = Server::kvcore(1 + number % 3, &["--activedefrag", "no", "--enable-debug-command", "yes"]);
        let mut client = server.client();
        thin_out(&mut client, history);
        ok(&mut client, "MEMORY PURGE");
        let (digest, gain, resident) =
            (server.digest(), server.info_number("allocator_frag_bytes"), server.info_number("used_memory_rss"));
        assert!(gain > 10 * MB && server.info_number("active_defrag_hits") == 0, "{history:?}: {gain}");
        ok(&mut client, "CONFIG SET activedefrag yes active-defrag-threshold-lower 1 active-defrag-cycle-min 25");
        wait_until(&format!("{history:?} shrinks"), || {
            server.info_number("allocator_frag_bytes") < 2 * MB && server.info_number("used_memory_rss") < resident - gain / 2
        });
        assert_eq!(server.digest(), digest, "{history:?}");
    }
}

#[test]
fn defragmentation_is_on_by_default_and_ends() {
    let server = Server::kvcore(2, &[]);
    let mut client = server.client();
    thin_out(&mut client, STRINGS);
    wait_until("a cycle has begun", || server.info_number("total_active_defrag_time") > 0);
    wait_until("it is done", || {
        server.info_number("allocator_frag_bytes") < 2 * MB && server.info("active_defrag_running") == "0"
    });
    let counters = ["active_defrag_hits", "active_defrag_misses", "active_defrag_key_hits", "total_active_defrag_time"];
    assert!(counters.iter().all(|name| server.info_number(name) > 0));
    ok(&mut client, "CONFIG SET activedefrag no");
    wait_until("no cycle runs", || server.info("active_defrag_running") == "0");
    ok(&mut client, "CONFIG RESETSTAT");
    assert_eq!(counters.map(|name| server.info_number(name)), [0; 4]);
}

fn order(number: usize) -> String {
    let mut random = Random::new(number as u64);
    let item = |_| format!(r#"{{"sku":"SKU-{}","quantity":{},"currency":"EUR"}}"#, random.next() % 9999, random.next() % 5);
    let items = (0..4).map(item).collect::<Vec<_>>().join(",");
    format!(
        r#"{{"id":{number},"status":"waiting-for-payment","customer":{{"locale":"en_GB","verified":true}},"items":[{items}]}}"#
    )
}

const ORDERS: usize = 10_000;

/// Stores orders as strings and in a list, and waits until they are compressed.
fn compress_orders(server: &Server) {
    let lines = |number| [format!("SET order:{number} {}", order(number)), format!("RPUSH jobs {}", order(number))];
    send(&mut server.client(), (0..ORDERS).flat_map(lines));
    let bytes: usize = (0..ORDERS).map(|number| 2 * order(number).len()).sum();
    wait_until("they are compressed", || server.info_number("kvcore_compressed_plain_bytes") >= bytes as i64);
}

#[test]
fn cold_values_shrink_and_hot_ones_become_plain() {
    let port = free_port();
    let server = Server::kvcore(2, &["--compress-idle-ms", "20", "--metrics-port", &port.to_string()]);
    compress_orders(&server);
    assert!(server.info_number("kvcore_compressed_stored_bytes") * 3 < server.info_number("kvcore_compressed_plain_bytes"));
    wait_until("the metric shows it", || http::get(port, "/metrics", &[]).body.contains("\nkvcore_compressed_values 10"));
    assert!(http::get(port, "/", &[]).body.contains("Saved by compression"));
    let mut client = server.client();
    let is_plain = |client: &mut Client| client.run("MEMORY USAGE order:7").integer() > order(7).len() as i64;
    wait_until("it is compressed", || !is_plain(&mut client));
    ok(&mut client, "CONFIG SET compress-idle-ms 3600000");
    let gets: Vec<_> = (0..ORDERS).map(|number| words(&format!("GET order:{number}"))).collect();
    assert!(gets.chunks(200).flat_map(|part| client.pipeline(part)).map(|reply| reply.text()).eq((0..ORDERS).map(order)));
    wait_until("the reads are counted", || server.info_number("kvcore_decompressions") > ORDERS as i64 / 2);
    assert!(!is_plain(&mut client), "one read makes nothing hot");
    wait_until("it is plain", || client.run("GET order:7").text() == order(7) && is_plain(&mut client));
    ok(&mut client, "CONFIG SET compress-idle-ms 0");
    wait_until("all is plain", || server.info_number("kvcore_compression_dictionaries") == 0);
    assert_eq!(client.run("LINDEX jobs 5000").text(), order(5000));
}

#[test]
fn files_replicas_and_other_cores_get_the_plain_bytes() {
    let mut server = Server::following(TWO, &["--compress-idle-ms", "1", "--appendonly", "yes", "--aof-use-rdb-preamble", "no"]);
    data::fill(&server);
    compress_orders(&server);
    let (mut client, redis) = (server.client(), Server::following(Program::Redis, &[]));
    redis.follow(server.port);
    redis.linked();
    let lines = [
        "RENAME order:1# moved:#",
        "COPY order:2# copy:#",
        "APPEND order:3# !",
        "LSET jobs 5#0 x",
        "LMOVE jobs done:# LEFT LEFT",
    ];
    send(&mut client, (0..20).flat_map(|number| lines.map(|line| line.replace('#', &number.to_string()))));
    check_same(&server, &[&redis]);
    wait_for_bgsave(&mut client);
    assert!(!client.run("BGREWRITEAOF").is_error());
    wait_until("it is rewritten", || {
        server.info("aof_rewrite_scheduled") == "0" && server.info("aof_rewrite_in_progress") == "0"
    });
    redis.stand_alone();
    server.kill();
    server.start_again();
    wait_until("it is loaded", || server.info("loading") == "0");
    assert_eq!(server.digest(), redis.digest());
}

/// Bytes of the server's anonymous memory: all, and those on huge pages.
fn anonymous_and_huge(server: &Server) -> [i64; 2] {
    let text = std::fs::read_to_string(format!("/proc/{}/smaps_rollup", server.process_id())).unwrap();
    ["Anonymous:", "AnonHugePages:"].map(|name| {
        let line = text.lines().find_map(|line| line.strip_prefix(name)).unwrap();
        line.trim_end_matches("kB").trim().parse::<i64>().unwrap() << 10
    })
}

/// Regression: the allocator kept 4 kB for each block that was too large for its stock.
#[test]
fn large_blocks_that_come_and_go_leave_nothing_behind() {
    let server = Server::kvcore(1, &["--maxmemory", "32mb"]);
    let mut client = server.client();
    let mut churn = |count| {
        send(
            &mut client,
            (0..count).flat_map(|number| [format!("SETRANGE long {} x", 2_500_000 + number), "DEL long".to_owned()]),
        );
        ok(&mut client, "MEMORY PURGE");
    };
    churn(50);
    let [before, _] = anonymous_and_huge(&server);
    churn(2000);
    wait_until("the memory is back", || anonymous_and_huge(&server)[0] < before + 4 * MB);
}

/// Regression: each size kept up to a slab of free blocks resident on each core, and the kernel killed the node in its container.
#[test]
fn a_full_cache_of_many_sizes_keeps_few_free_blocks_resident() {
    const CACHE: i64 = 96 * MB;
    let limit = ["--maxmemory", &CACHE.to_string(), "--maxmemory-policy", "allkeys-lru", "--compress-when-full", "no"];
    let server = Server::kvcore(6, &[&limit[..], &SPLIT].concat());
    let mut client = server.client();
    let mut random = Random::new(1);
    let [empty, _] = anonymous_and_huge(&server);
    for (longest, bytes) in [(8000, CACHE), (60_000, CACHE / 2), (1000, CACHE / 4)] {
        let lines = (0..2 * bytes as usize / longest)
            .map(|number| format!("SET key:{longest}:{number} {}", "x".repeat(1 + random.below(longest))));
        send(&mut client, lines);
        wait_until(&format!("values of up to {longest} bytes fit"), || anonymous_and_huge(&server)[0] < empty + CACHE * 8 / 7);
    }
}

/// Fragmentation has taken the room of the accounts. The wait for a replica that does not read must end too.
#[test]
fn writers_wait_for_their_buffers_when_the_process_has_no_room() {
    let server = Server::following(ONE, &["--maxmemory", "64mb", "--activedefrag", "no", "--compress-when-full", "no"]);
    let replica = Server::following(ONE, &[]);
    let mut client = server.client();
    thin_out(&mut client, STRINGS);
    thin_out(&mut client, ("SET other:# @", "DEL other:#", 1500));
    let mut sets = (0..).map(|number| format!("SET page:{} {}", number % 7500, "x".repeat(7000)));
    send(&mut client, sets.by_ref().take(7500));
    replica.follow(server.port);
    replica.linked();
    replica.signal("STOP");
    let mut has_waited = false;
    while client.info("replication", "connected_slaves") == "1" {
        client.send(&words(&sets.next().unwrap()));
        let reply = client.message_within(Duration::from_millis(100));
        has_waited |= reply.is_none();
        assert_eq!(reply.unwrap_or_else(|| client.reply()), Value::ok());
    }
    assert!(has_waited && !server.log().contains("timedout"), "{}", server.log());
}

#[test]
fn large_data_lies_on_huge_pages_and_gives_them_back() {
    for cores in [1, 3] {
        let [server, plain] = [&[][..], &["--disable-thp", "yes"]]
            .map(|options| Server::kvcore(cores, &[options, &["--enable-debug-command", "yes"]].concat()));
        let [empty, _] = anonymous_and_huge(&server);
        let mut client = server.client();
        client.run("SETRANGE long 5000000 x");
        assert_eq!(anonymous_and_huge(&server)[1], 0, "a small node, and a block that is not a slab's");
        client.run("DEL long");
        for server in [&server, &plain] {
            ok(&mut server.client(), "DEBUG POPULATE 800000 key 200");
            ok(&mut server.client(), "MEMORY PURGE");
        }
        wait_until("most data is on huge pages", || anonymous_and_huge(&server)[1] > 120 * MB);
        let [without, huge] = anonymous_and_huge(&plain);
        assert!(huge == 0 && anonymous_and_huge(&server)[0] < without * 102 / 100 + MB, "{without}, {huge}");
        assert_eq!(server.digest(), plain.digest());
        send(&mut client, (0..800_000).filter(|number| number % 8 > 0).map(|number| format!("DEL key:{number}")));
        wait_until("defragmentation has freed most", || anonymous_and_huge(&server)[0] < empty + without / 4);
        ok(&mut client, "FLUSHALL");
        wait_until("the rest is back", || matches!(anonymous_and_huge(&server), [all, 0] if all < empty + 8 * MB));
    }
}

/// Pages that take twice [`LIMIT`] in their plain form.
const PAGES: usize = 40_000;
const LIMIT: &str = "24mb";

fn page(number: usize) -> String {
    (4 * number..4 * number + 4).map(order).collect()
}

fn store_pages(server: &Server, line: &str, count: usize) {
    send(&mut server.client(), (0..count).map(|number| line.replace('#', &number.to_string()).replace('@', &page(number))));
}

#[track_caller]
fn check_within_limit(server: &Server) {
    let counted = || server.info_number("used_memory") - server.info_number("mem_not_counted_for_evict");
    wait_until("it fits", || counted() <= server.info_number("maxmemory"));
    assert!(server.info_number("kvcore_compression_saved_bytes") > 15 * MB);
    assert_eq!(server.info_number("evicted_keys"), 0);
    assert!(server.info_number("used_memory_peak") < 34 * MB, "{}", server.info("used_memory_peak"));
}

#[test]
fn a_node_compresses_before_it_evicts_or_refuses() {
    let cases = [
        ("allkeys-lru", "SET page:# @"),
        ("allkeys-lfu", "SET {one}:# @"),
        ("noeviction", "SET page:# @"),
        ("noeviction", "RPUSH jobs @"),
    ];
    for cores in [1, 3] {
        for (policy, line) in cases {
            let server = Server::kvcore(cores, &["--maxmemory", LIMIT, "--maxmemory-policy", policy]);
            store_pages(&server, line, PAGES / 4);
            assert_eq!(server.info_number("kvcore_compression_dictionaries"), 0, "the limit is far");
            server.client().run("FLUSHALL");
            store_pages(&server, line, PAGES);
            check_within_limit(&server);
        }
    }
}

/// Regression: each training took 10 MB that were in no account, which a small container does not have.
#[test]
fn training_a_dictionary_takes_little_memory() {
    let server = Server::kvcore(1, &[]);
    store_pages(&server, "SET page:# @", 2000);
    let before = peak_beyond_files(&server);
    ok(&mut server.client(), "CONFIG SET compress-idle-ms 1");
    wait_until("they are compressed", || server.info_number("kvcore_compressions") >= 2000);
    let growth = peak_beyond_files(&server) - before;
    assert!(growth < 4 * MB, "{growth} bytes");
}

/// The most resident bytes so far, less the program's pages that are resident now.
fn peak_beyond_files(server: &Server) -> i64 {
    server.status_bytes("VmHWM") - server.status_bytes("RssFile")
}

#[test]
fn short_values_are_compressed_only_instead_of_refusing_writes() {
    for (policy, compresses) in [("allkeys-lru", false), ("noeviction", true)] {
        let server = Server::kvcore(2, &["--maxmemory", LIMIT, "--maxmemory-policy", policy]);
        send(&mut server.client(), (0..120_000).map(|number| format!("SET key:{number} {}", format!("{number:08}").repeat(30))));
        assert_eq!(server.info_number("kvcore_compressions") > 0, compresses);
        assert_eq!(server.info_number("evicted_keys") == 0, compresses);
    }
}

#[test]
fn a_replica_and_a_restart_hold_all_that_was_compressed() {
    for (line, appendonly) in [("SET page:# @", "no"), ("SET page:# @", "yes"), ("RPUSH jobs @", "no")] {
        let limit = ["--maxmemory", LIMIT, "--maxmemory-policy", "allkeys-lru", "--auto-aof-rewrite-percentage", "0"];
        let mut server = Server::following(TWO, &[&limit[..], &["--appendonly", appendonly]].concat());
        let early = Server::following(ONE, &limit);
        early.follow(server.port);
        early.linked();
        for part in 0..40 {
            // A replica that is further behind than the headroom would be dropped.
            store_pages(&server, &line.replace('#', &format!("{part}:#")), PAGES / 40);
            wait_until("it has caught up", || early.info("master_repl_offset") == server.info("master_repl_offset"));
        }
        let late = Server::following(TWO, &limit);
        late.follow(server.port);
        check_same(&server, &[&early, &late]);
        check_within_limit(&early);
        check_within_limit(&late);
        let digest = server.digest();
        wait_until("it is saved", || server.client().run("SAVE") == Value::ok());
        server.kill();
        server.start_again();
        wait_until("it is loaded", || server.info("loading") == "0");
        check_within_limit(&server);
        assert_eq!(server.digest(), digest);
    }
}

#[test]
fn a_cache_evicts_if_its_data_does_not_shrink_or_compression_is_off() {
    let server = Server::kvcore(2, &["--maxmemory", LIMIT, "--maxmemory-policy", "allkeys-lru", "--compress-when-full", "no"]);
    let mut client = server.client();
    store_pages(&server, "SET page:# @", PAGES);
    assert!(server.info_number("evicted_keys") > 0 && server.info_number("kvcore_compressions") == 0);
    client.run("FLUSHALL");
    ok(&mut client, "CONFIG SET compress-when-full yes");
    let mut random = Random::new(1);
    for part in 0..2 * PAGES / 200 {
        let request = |number| {
            let noise = Vec::from_iter((0..128).flat_map(|_| random.next().to_le_bytes()));
            vec![b"SET".to_vec(), format!("noise:{part}:{number}").into_bytes(), noise]
        };
        assert_eq!(client.pipeline(&Vec::from_iter((0..200).map(request))).into_iter().find(Value::is_error), None);
    }
    let attempts = server.info_number("kvcore_compressions");
    assert!((1..PAGES as i64 / 5).contains(&attempts), "{attempts}");
    wait_until("samples find the pages", || {
        store_pages(&server, "SET page:# @", PAGES);
        server.info_number("kvcore_compression_saved_bytes") > 15 * MB
    });
}
