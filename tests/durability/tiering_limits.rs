//! A node with a tier keeps its memory limit, and the keys that fit.

use crate::harness::following::{ONE, TWO, caught_up};
use crate::harness::{Client, Program, Server, Value, ok, wait_until, words};
use crate::log_faults::limit_files;

const MAXMEMORY: i64 = 8 << 20;
/// The manual's container, less 20 MB for the program and the allocator. The values of each test have 60 MB.
const USED_BYTES_MAX: i64 = MAXMEMORY * 4 / 3 + ((33 - 20) << 20);
const VALUE_BYTES: usize = 100_000;
const KEYS: usize = 600;

fn tiered(program: Program, extra: &[&str]) -> Server {
    let options = ["--maxmemory", "8mb", "--tiering-dir", "tier", "--tiering-max-bytes", "1gb", "--merge-shards", "no"];
    Server::following(program, &[&options, extra].concat())
}

/// In the line, KEY stands for each key, and VALUE for a long value.
fn for_all_keys(line: &str) -> Vec<Vec<String>> {
    let word =
        |word: &str, key: usize| if word == "VALUE" { "v".repeat(VALUE_BYTES) } else { word.replace("KEY", &key.to_string()) };
    (0..KEYS).map(|key| line.split(' ').map(|each| word(each, key)).collect()).collect()
}

/// Runs the line for one key after the other. Returns the errors.
fn one_by_one(client: &mut Client, line: &str) -> Vec<String> {
    let replies = for_all_keys(line).into_iter().map(|command| client.command(&command));
    replies.filter(Value::is_error).map(|error| error.text()).collect()
}

fn fill(server: &Server, line: &str) {
    assert_eq!(one_by_one(&mut server.client(), line), [""; 0]);
}

fn exec(client: &mut Client, line: &str) -> Value {
    ok(client, "MULTI");
    client.pipeline(&for_all_keys(line));
    client.run("EXEC")
}

#[track_caller]
fn check_memory(server: &Server) {
    let peak = server.info_number("used_memory_peak");
    assert!(peak <= USED_BYTES_MAX, "{peak}");
    assert_eq!([server.info_number("evicted_clients"), server.info_number("tiering_blocking_reads")], [0, 0]);
}

#[test]
fn transactions_work_through_their_values_also_on_a_replica() {
    let primary = tiered(TWO, &[]);
    let replica = tiered(TWO, &[]);
    replica.follow(primary.port);
    replica.linked();
    fill(&primary, "HSET page:KEY body VALUE views 0");
    let mut client = primary.client();
    ok(&mut client, "FT.CREATE pages PREFIX 1 page: SCHEMA views NUMERIC");
    replica.signal("STOP");
    assert_eq!(exec(&mut client, "HINCRBY page:KEY views 1").items(), vec![Value::Integer(1); KEYS]);
    assert_eq!(client.pipeline(&for_all_keys("HINCRBY page:KEY views 1")), vec![Value::Integer(2); KEYS]);
    assert_eq!(exec(&mut client, "HINCRBY page:KEY views 1").items(), vec![Value::Integer(3); KEYS]);
    replica.signal("CONT");
    caught_up(&primary, &[&replica]);
    for server in [&primary, &replica] {
        let mut client = server.client();
        assert_eq!(exec(&mut client, "HGET page:KEY views").items(), vec![Value::bulk("3"); KEYS]);
        let found = client.command(&["FT.SEARCH", "pages", "@views:[3 3]", "LIMIT", "0", "0"]);
        assert_eq!(found.items(), [Value::Integer(KEYS as i64)]);
        check_memory(server);
    }
}

#[test]
fn copies_and_blocked_readers_of_cold_values_keep_the_limit_also_with_a_log() {
    let mut server = tiered(TWO, &["--appendonly", "yes", "--auto-aof-rewrite-percentage", "0"]);
    fill(&server, "XADD KEY 1-1 body VALUE");
    let mut readers = Vec::from_iter((0..KEYS / 2).map(|_| server.client()));
    for (reader, command) in readers.iter_mut().zip(for_all_keys("XREAD BLOCK 0 STREAMS KEY $")) {
        reader.send(&command);
    }
    wait_until("they wait", || server.info_number("blocked_clients") == readers.len() as i64);
    let mut client = server.client();
    assert_eq!(client.pipeline(&for_all_keys("COPY KEY copy:KEY")), vec![Value::Integer(1); KEYS]);
    check_memory(&server);
    let digest = server.digest();
    client.send(&["SHUTDOWN"]);
    assert_eq!(server.wait_for_exit(), Some(0));
    server.start_again();
    assert_eq!(server.digest(), digest);
    // The readers of the files hold about 15 MB of these commands.
    let peak = server.info_number("used_memory_peak");
    assert!(peak <= USED_BYTES_MAX + (8 << 20), "{peak}");
}

#[test]
fn fields_expire_in_many_cold_hashes_at_once() {
    let server = tiered(TWO, &[]);
    let mut client = server.client();
    fill(&server, "HSET KEY body VALUE token 1");
    ok(&mut client, "DEBUG SET-ACTIVE-EXPIRE 0");
    fill(&server, "HPEXPIRE KEY 1 FIELDS 1 token");
    ok(&mut client, "DEBUG SET-ACTIVE-EXPIRE 1");
    wait_until("the fields have expired", || server.info_number("expired_subkeys") == KEYS as i64);
    check_memory(&server);
}

#[test]
fn one_command_gets_many_cold_values_or_a_clear_error() {
    let server = tiered(TWO, &[]);
    let mut client = server.client();
    fill(&server, "HSET page:KEY body VALUE rank KEY");
    fill(&server, "RPUSH pages KEY");
    let error = client.run("SORT pages BY page:*->rank STORE sorted").text();
    assert!(error.starts_with("OOM The command needs more values from tiering-dir"), "{error}");
    assert_eq!(client.run("EXISTS sorted"), Value::Integer(0));
    let pages = for_all_keys("page:KEY").concat();
    let migrate = ["MIGRATE", "127.0.0.1", &server.port.to_string(), "", "0", "1000", "KEYS"].map(str::to_owned);
    assert_eq!(client.command(&[&migrate[..], &pages].concat()).text(), error);
    check_memory(&server);
    ok(&mut client, "LTRIM pages 0 249");
    let ranks = client.run("SORT pages BY page:*->rank GET page:*->rank DESC LIMIT 0 2");
    assert_eq!(ranks.items(), [Value::bulk("249"), Value::bulk("248")]);
}

#[test]
fn values_make_room_for_what_clients_take_beyond_the_headroom() {
    const MB: i64 = 1 << 20;
    let server = tiered(TWO, &["--maxmemory", "48mb", "--maxmemory-headroom", "8mb", "--maxmemory-policy", "allkeys-lru"]);
    fill(&server, "SET KEY VALUE");
    assert!(server.info_number("used_memory") > 45 * MB);
    let mut sender = server.client();
    sender.send_raw(format!("*3\r\n$3\r\nSET\r\n$4\r\nlong\r\n${}\r\n{}", 16 * MB, "v".repeat(15 << 20)).as_bytes());
    wait_until("the request is in memory", || server.info_number("used_memory_peak") > 55 * MB);
    wait_until("values have made room", || server.info_number("used_memory") < 57 * MB);
    sender.send_raw(format!("{}\r\n", "v".repeat(1 << 20)).as_bytes());
    assert_eq!(sender.reply(), Value::ok());
    assert_eq!(server.client().run("DBSIZE").integer(), KEYS as i64 + 1);
}

#[test]
fn queues_are_drained_while_the_tier_is_full() {
    let server = tiered(TWO, &["--tiering-max-bytes", "40mb"]);
    let mut client = server.client();
    let queues = KEYS - one_by_one(&mut client, "RPUSH KEY first VALUE").len();
    assert!((400..500).contains(&queues), "{queues}");
    let popped = client.pipeline(&for_all_keys("LPOP KEY"));
    assert_eq!(popped.iter().filter(|job| **job == Value::bulk("first")).count(), queues);
    check_memory(&server);
}

#[test]
fn a_full_tier_evicts_about_as_much_as_is_written() {
    let server = tiered(TWO, &["--tiering-max-bytes", "30mb", "--maxmemory-policy", "allkeys-lru"]);
    let mut client = server.client();
    let mut most = 0;
    for command in for_all_keys("SET KEY VALUE") {
        assert_eq!(client.command(&command), Value::ok());
        let keys = client.run("DBSIZE").integer();
        most = keys.max(most);
        assert!(keys + 30 > most, "{keys} of {most} keys are left");
    }
    assert!((300..400).contains(&most), "{most}");
}

/// A node with a tier counted as one that can always make room, so expiries took it to twice its limit once the tier was full.
#[test]
fn expiries_are_refused_only_when_the_tier_can_make_no_room() {
    const HASHES: usize = 12_000;
    let fields = || (0..100).map(|field| field.to_string());
    let set = |key| words(&format!("HSET {key} {}", Vec::from_iter(fields().map(|field| field + " 1")).join(" ")));
    let expire = |key| words(&format!("HEXPIRE {key} 9999 FIELDS 100 {}", Vec::from_iter(fields()).join(" ")));
    for (tier_bytes, is_full) in [("1mb", true), ("1gb", false)] {
        let server = tiered(TWO, &["--maxmemory", "6mb", "--tiering-max-bytes", tier_bytes]);
        let mut client = server.client();
        let mut refused = 0;
        for command in [&set as &dyn Fn(usize) -> _, &expire] {
            for first in (0..HASHES).step_by(100) {
                let replies = client.pipeline(&Vec::from_iter((first..first + 100).map(command)));
                refused += replies.iter().filter(|reply| reply.is_error() && reply.text().starts_with("OOM")).count();
            }
        }
        let counted = server.info_number("used_memory") - server.info_number("mem_not_counted_for_evict");
        // Half of the least headroom, and a little more.
        assert!(counted < (6 + 4 + 1) << 20, "{tier_bytes}: {counted}");
        assert_eq!(refused > 0, is_full, "{tier_bytes}: {refused}");
    }
}

/// Eviction left the excess to the tier, and did not look again before the next command.
#[test]
fn a_lower_limit_evicts_without_commands_what_the_tier_cannot_take() {
    // So many that the sweep takes several turns to find that no value can go.
    const COUNTERS: usize = 20_000;
    for program in [ONE, TWO] {
        let server = tiered(program, &["--maxmemory-policy", "allkeys-lru", "--notify-keyspace-events", "Ee"]);
        server.client().pipeline(&Vec::from_iter((0..COUNTERS).map(|key| words(&format!("INCR {key}")))));
        let mut listener = server.client();
        listener.run("SUBSCRIBE __keyevent@0__:evicted");
        let mut client = server.client();
        ok(&mut client, "CONFIG SET maxmemory 1");
        for _ in 0..COUNTERS {
            assert_eq!(listener.message().items()[0].text(), "message");
        }
    }
}

#[test]
fn changes_are_refused_whole_while_the_disk_takes_no_writes() {
    let server = tiered(TWO, &[]);
    let mut client = server.client();
    fill(&server, "RPUSH KEY first VALUE");
    let mut consumer = server.client();
    ok(&mut consumer, "MULTI");
    assert!(!consumer.pipeline(&for_all_keys("LPOP KEY")).iter().any(Value::is_error));
    limit_files(&server, "100000");
    wait_until("a write fails", || {
        client.pipeline(&for_all_keys("SET new:KEY VALUE")[..20]);
        server.info("tiering_status") == "failing"
    });
    let errors = one_by_one(&mut client, "LSET KEY 0 second");
    assert!(errors.len() > KEYS / 2 && errors.iter().all(|error| error.starts_with("OOM")), "{}", errors.len());
    assert!(consumer.run("EXEC").text().starts_with("EXECABORT Transaction discarded because of: OOM"));
    assert_eq!(client.pipeline(&for_all_keys("LLEN KEY")), vec![Value::Integer(2); KEYS]);
    check_memory(&server);

    limit_files(&server, "unlimited");
    wait_until("it works again", || server.info("tiering_status") == "ok" && server.info_number("tiering_buffered_bytes") == 0);
    assert!(!exec(&mut client, "LPOP KEY").is_error());
}

#[test]
fn eviction_spares_cold_keys_while_the_disk_takes_no_writes() {
    let server = tiered(ONE, &["--maxmemory-policy", "allkeys-lru"]);
    let mut client = server.client();
    fill(&server, "SET KEY VALUE");
    limit_files(&server, "100000");
    assert!(!client.pipeline(&for_all_keys("SET new:KEY VALUE")[..100]).iter().any(Value::is_error));
    let keys = client.run("DBSIZE").integer();
    assert!(keys > KEYS as i64 * 2 / 3, "{keys}");
}

#[test]
fn large_values_of_every_kind_leave_memory_and_come_back_the_same() {
    let server = tiered(TWO, &["--maxmemory", "0", "--list-compress-depth", "1"]);
    let mut client = server.client();
    let document = format!(r#"{{"body":"{}"}}"#, "d".repeat(700_000));
    assert_eq!(client.command(&["JSON.SET", "document", "$", &document]), Value::ok());
    for line in ["BF.RESERVE bloom 0.001 1000000", "CF.RESERVE cuckoo 2000000", "CMS.INITBYDIM sketch 100000 5"] {
        ok(&mut client, line);
    }
    for line in ["BF.ADD bloom KEY", "CF.ADD cuckoo KEY", "CMS.INCRBY sketch KEY 1", "RPUSH log VALUE"] {
        fill(&server, line);
    }
    for round in 0..5 {
        fill(&server, &format!("VADD vectors VALUES 3 KEY {round} 7 {round}:KEY"));
    }
    let look = ["DEBUG DIGEST", "BF.INFO bloom", "CF.INFO cuckoo", "VLINKS vectors 0:5", "VSIM vectors ELE 0:5"];
    let before = look.map(|line| client.run(line));
    ok(&mut client, "CONFIG SET tiering-eager yes");
    // The list is short in memory, but has 60 MB.
    wait_until("all others are stored", || server.info_number("tiering_values") == 5);
    assert_eq!(look.map(|line| client.run(line)), before);
    assert!(server.info_number("tiering_live_bytes") < 10 << 20);
}

#[test]
fn the_stream_for_a_stalled_replica_goes_to_a_file() {
    let primary = tiered(TWO, &[]);
    let replica = tiered(ONE, &[]);
    replica.follow(primary.port);
    replica.linked();
    replica.signal("STOP");
    fill(&primary, "SET KEY VALUE");
    replica.signal("CONT");
    fill(&primary, "APPEND KEY KEY");
    caught_up(&primary, &[&replica]);
    assert_eq!([primary.info_number("sync_full"), primary.info_number("sync_partial_ok")], [1, 0]);
    assert_eq!(primary.digest(), replica.digest());
    check_memory(&primary);
}

#[test]
fn a_tier_in_memory_is_warned_of() {
    let dir = tempfile::tempdir_in("/dev/shm").unwrap();
    Server::kvcore(1, &["--tiering-dir", &dir.path().to_string_lossy(), "--tiering-max-bytes", "1gb"]).logs("is on a tmpfs");
}

/// All sweeps had found nothing while a cold value was in use, so the node evicted small keys to make room for it.
#[test]
fn using_cold_values_evicts_nothing_when_small_keys_leave_no_room_for_them() {
    for (program, value_bytes) in [(ONE, 2_000_000), (TWO, 2_000_000), (TWO, 100_000)] {
        let server = tiered(program, &["--maxmemory", "0", "--maxmemory-policy", "allkeys-lru", "--tiering-eager", "yes"]);
        let mut client = server.client();
        let value = "v".repeat(value_bytes);
        client.pipeline(&["0", "1", "2", "3"].map(|key| vec!["SET", key, &value]));
        wait_until("they are stored", || server.info_number("tiering_values") == 4);
        ok(&mut client, "CONFIG SET tiering-eager no");
        client.pipeline(&Vec::from_iter((0..5000).map(|key| words(&format!("INCR counter:{key}")))));
        let counted = server.info_number("used_memory") - server.info_number("mem_not_counted_for_evict");
        ok(&mut client, &format!("CONFIG SET maxmemory {}", counted + 50_000));
        std::thread::scope(|scope| {
            for key in ["0", "1", "2", "3"] {
                let mut client = server.client();
                let round = [
                    vec!["GET", key],
                    vec!["APPEND", key, "x"],
                    vec!["SET", key, &value],
                    vec!["MULTI"],
                    vec!["SETRANGE", key, "0", "x"],
                    vec!["STRLEN", "0"],
                    vec!["EXEC"],
                ];
                scope.spawn(move || {
                    for command in round.iter().cycle().take(5 * round.len()) {
                        let reply = client.command(command);
                        assert!(!reply.is_error(), "{}: {}", command[0], reply.text());
                    }
                });
            }
        });
        assert_eq!(server.info_number("evicted_keys"), 0, "{value_bytes} bytes on {program:?}");
    }
}

/// Waits until a node's data has stopped short of its container, although more is waiting.
fn wait_for_overdraft(server: &Server) {
    wait_until("its memory is full", || server.info_number("used_memory") > MAXMEMORY + (4 << 20));
    std::thread::sleep(std::time::Duration::from_millis(300));
    check_memory(server);
}

/// A replica kept all that its tier did not take, until the kernel killed it.
#[test]
fn a_replica_falls_behind_while_its_tier_has_no_room() {
    let primary = tiered(TWO, &[]);
    let replica = tiered(TWO, &["--tiering-max-bytes", "10mb"]);
    replica.follow(primary.port);
    replica.linked();
    fill(&primary, "SET KEY VALUE");
    wait_for_overdraft(&replica);
    ok(&mut replica.client(), "CONFIG SET tiering-max-bytes 1gb");
    caught_up(&primary, &[&replica]);

    limit_files(&replica, "100000");
    assert!(!exec(&mut primary.client(), "SETRANGE KEY 0 x").is_error());
    wait_for_overdraft(&replica);
    limit_files(&replica, "unlimited");
    caught_up(&primary, &[&replica]);
    check_memory(&replica);
    assert_eq!(primary.digest(), replica.digest());
}

#[test]
fn a_replica_gives_up_a_data_set_that_has_no_room() {
    let primary = tiered(TWO, &[]);
    fill(&primary, "SET KEY VALUE");
    let replica = tiered(TWO, &["--tiering-max-bytes", "10mb"]);
    replica.follow(primary.port);
    replica.logs("neither tiering-dir nor maxmemory has room");
    check_memory(&replica);
    ok(&mut replica.client(), "CONFIG SET tiering-max-bytes 1gb");
    replica.linked();
    assert_eq!(primary.digest(), replica.digest());
}

/// The disk failed after they were admitted, and all values that they changed stayed in memory.
#[test]
fn a_transaction_or_script_that_has_begun_keeps_the_limit_when_the_disk_fails() {
    for is_script in [false, true] {
        let server = tiered(TWO, &[]);
        let mut client = server.client();
        fill(&server, "SET KEY VALUE");
        wait_until("all is written", || server.info_number("tiering_buffered_bytes") == 0);
        limit_files(&server, "100000");
        let script = "local all = {} for key = 1, ARGV[1] do all[key] = redis.pcall('append', key - 1, 'x') end return all";
        let reply =
            if is_script { client.command(&["EVAL", script, "0", &KEYS.to_string()]) } else { exec(&mut client, "APPEND KEY x") };
        // A write of the last values may have shown the fault before.
        let replies = if reply.is_error() { vec![reply; KEYS] } else { reply.items() };
        assert!(replies.iter().any(|reply| reply.is_error() && reply.text().contains("OOM")));
        let lengths = replies.iter().map(|reply| Value::Integer(VALUE_BYTES as i64 + i64::from(!reply.is_error())));
        assert_eq!(client.pipeline(&for_all_keys("STRLEN KEY")), Vec::from_iter(lengths));
        check_memory(&server);
    }
}
