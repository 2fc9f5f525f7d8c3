//! The keyspace of a node as a whole: going over all of its keys, and evicting from it.

use crate::harness::following::{ONE, REDIS, TWO, caught_up};
use crate::harness::{self, Client, Program, Server, Value, wait_until};
use kvshard::keyspace::slot::SlotId;
use std::collections::BTreeSet;
use std::time::Duration;

/// Keys that a scan finds.
fn scanned(client: &mut Client, options: &str) -> BTreeSet<String> {
    let (mut found, mut cursor) = (BTreeSet::new(), 0u64);
    loop {
        let reply = client.run(&format!("SCAN {cursor} {options}")).items();
        found.extend(reply[1].items().iter().map(Value::text));
        cursor = reply[0].text().parse().expect("a number");
        if cursor == 0 {
            return found;
        }
    }
}

/// Applications and their tests often ignore the cursor if they know that there are few keys.
#[test]
fn one_scan_returns_all_keys_of_a_small_database() {
    for program in [REDIS, ONE, TWO, Program::Kvcore { cores: 5 }] {
        let server = Server::start(program, &[]);
        let mut client = server.client();
        for (keys, options) in [(0, ""), (1, ""), (9, ""), (9, "MATCH k* TYPE string"), (900, "COUNT 1000")] {
            (0..keys).for_each(|number| _ = client.run(&format!("SET k{number} v")));
            let reply = client.run(&format!("SCAN 0 {options}")).items();
            assert_eq!((reply[0].text(), reply[1].items().len()), ("0".into(), keys), "{program:?}: {options}");
        }
        let reply = client.run("SCAN 0 COUNT 300").items();
        assert!(reply[0].text() != "0" && reply[1].items().len() < 700, "{program:?}: COUNT still limits a call");
        assert_eq!(scanned(&mut client, "COUNT 300").len(), 900, "{program:?}");
    }
}

/// All keys have expired and stay: on a replica whose primary has stopped, and while clients are paused. Commands that go over
/// all keys must still end.
#[test]
fn going_over_expired_keys_ends() {
    for program in [ONE, TWO, REDIS] {
        let (primary, replica) = (Server::following(program, &[]), Server::following(program, &[]));
        replica.follow(primary.port);
        let mut writer = primary.client();
        writer.run("DEBUG SET-ACTIVE-EXPIRE 0");
        (0..200).for_each(|number| _ = writer.run(&format!("SET key:{number} v PX 100")));
        caught_up(&primary, &[&replica]);
        primary.signal("STOP");
        check_all_expired(&replica, program == REDIS);
        primary.signal("CONT");
    }
    for program in [ONE, TWO] {
        let server = Server::following(program, &[]);
        let mut client = server.client();
        client.run("DEBUG SET-ACTIVE-EXPIRE 0");
        (0..200).for_each(|number| _ = client.run(&format!("SET key:{number} v PX 100")));
        client.run("CLIENT PAUSE 100000 WRITE");
        check_all_expired(&server, false);
        client.run("CLIENT UNPAUSE");
        client.run("DEBUG SET-ACTIVE-EXPIRE 1");
        wait_until("they go", || client.run("DBSIZE") == Value::Integer(0));
        assert_eq!(client.run("RANDOMKEY"), Value::Null);
    }
}

#[test]
fn nothing_expires_by_itself_while_the_cron_is_paused() {
    for program in [ONE, TWO, REDIS] {
        let server = Server::following(program, &["--hz", "500"]);
        let mut client = server.client();
        client.run("DEBUG PAUSE-CRON 1");
        (0..20).for_each(|number| _ = client.run(&format!("SET key:{number} v PX 1")));
        client.run("BLPOP none 0.2");
        assert_eq!(client.run("DBSIZE"), Value::Integer(20), "{program:?}");
        client.run("DEBUG PAUSE-CRON 0");
        wait_until("they go", || client.run("DBSIZE") == Value::Integer(0));
    }
}

fn check_all_expired(server: &Server, is_redis: bool) {
    let mut client = server.client();
    wait_until("all have expired", || client.run("KEYS *") == Value::Array(Vec::new()));
    let size = client.run("DBSIZE").integer();
    assert!(size > 0, "{:?}: expired keys stay", server.program);
    for _ in 0..20 {
        assert!(client.run("RANDOMKEY").text().starts_with("key:"));
    }
    assert_eq!(scanned(&mut client, "COUNT 7 TYPE string MATCH k*"), BTreeSet::new());
    // In redis-server 7.0 the number may change.
    if !is_redis {
        assert_eq!(client.run("DBSIZE"), Value::Integer(size), "{:?}", server.program);
    }
}

/// Cursors must fit into a double, as some clients keep them in one. A scan finds every key that exists all the time, whatever is
/// added and deleted meanwhile.
#[test]
fn a_scan_finds_what_stays_with_cursors_that_doubles_hold() {
    for cores in [1, 2, 9] {
        let server = Server::kvcore(cores, &[]);
        let mut client = server.client();
        let add = |client: &mut Client, from: usize, to: usize| {
            let keys: Vec<_> = (from..to).map(|number| vec!["SET".to_owned(), format!("key:{number}"), "v".to_owned()]).collect();
            client.pipeline(&keys);
        };
        add(&mut client, 0, 20_000);
        let (mut found, mut cursor, mut calls) = (BTreeSet::new(), 0u64, 0);
        loop {
            let reply = client.run(&format!("SCAN {cursor} COUNT 100")).items();
            found.extend(reply[1].items().iter().map(Value::text));
            cursor = reply[0].text().parse().expect("a number");
            assert!(cursor < 10u64.pow(14), "{cores} cores: {cursor}");
            if cursor == 0 {
                break;
            }
            calls += 1;
            // The tables grow, then shrink to a fraction.
            match calls {
                ..50 => add(&mut client, 20_000 + 1000 * calls, 21_000 + 1000 * calls),
                50..120 => {
                    let gone = |number: usize| vec!["DEL".to_owned(), format!("key:{number}")];
                    client.pipeline(&(1000 * (calls - 49)..1000 * (calls - 48)).map(gone).collect::<Vec<_>>());
                }
                _ => {}
            }
        }
        let missed = (0..1000).filter(|number| !found.contains(&format!("key:{number}"))).count();
        assert_eq!(missed, 0, "{cores} cores, after {calls} calls");
    }
}

// ---- eviction ----

/// A hash tag of keys that this core of two owns.
fn tag_of(core: u16) -> String {
    (0..).map(|number| number.to_string()).find(|tag| SlotId::of_key(tag.as_bytes()).0 % 2 == core).expect("half of all tags")
}

/// The memory that counts against the limit.
fn counted(client: &mut Client) -> u64 {
    let text = client.run("INFO memory").text();
    let number = |name| harness::clusters::field(&text, name).parse::<u64>().expect("a number");
    number("used_memory") - number("mem_not_counted_for_evict")
}

/// Sets the limit to the memory that counts against it now.
fn limit_to_now(client: &mut Client) {
    wait_until("what was deleted is freed", || client.info("memory", "lazyfree_pending_objects") == "0");
    let mut read = || counted(client);
    // Buffers of what was sent before come free a moment later.
    let mut used = read();
    loop {
        std::thread::sleep(Duration::from_millis(30));
        let now = read();
        if now >= used {
            break;
        }
        used = now;
    }
    limit_by_eviction(client, used);
}

/// Sets a limit that only eviction can keep.
fn limit_by_eviction(client: &mut Client, bytes: u64) {
    // Redis lacks the directive.
    client.run("CONFIG SET compress-when-full no");
    assert_eq!(client.run(&format!("CONFIG SET maxmemory {bytes}")), Value::ok());
}

/// Sends commands a few at a time, so that the memory in use is that of the keys.
fn run_all(client: &mut Client, count: usize, command: impl Fn(usize) -> Vec<Vec<u8>>) {
    for first in (0..count).step_by(100) {
        let replies = client.pipeline(&(first..first + 100).map(&command).collect::<Vec<_>>());
        assert!(replies.iter().all(|reply| !reply.is_error()), "{replies:?}");
    }
}

/// How many of the keys `<prefix>0` to `<prefix><count>` there are. Asks a few at a time: the buffers of a deep pipeline count as
/// used memory, and would evict the keys that are being counted.
fn present(client: &mut Client, prefix: &str, count: usize) -> usize {
    let asked: Vec<_> = (0..count).map(|number| vec!["EXISTS".to_owned(), format!("{prefix}{number}")]).collect();
    asked.chunks(100).flat_map(|few| client.pipeline(few)).filter(|reply| *reply == Value::Integer(1)).count()
}

const OLD: usize = 6000;
const NEW: usize = 3000;

/// All cores have old keys; then half as many new ones are written on one core. Old keys are evicted, on whichever core they are.
#[test]
fn the_worst_keys_go_first_whichever_core_writes() {
    // (policy, how old keys differ, time to live of the new ones)
    let policies = [
        ("allkeys-lru", "0 IDLETIME 1000", ""),
        ("allkeys-lfu", "0 FREQ 0", ""),
        ("volatile-lru", "5000000 IDLETIME 1000", " EX 5000"),
        ("volatile-lfu", "5000000 FREQ 0", " EX 5000"),
        ("volatile-ttl", "1000000", " EX 5000"),
    ];
    for (program, writer) in [(REDIS, 0), (ONE, 0), (TWO, 0), (TWO, 1)] {
        let server = Server::start(program, &[]);
        let mut client = server.client();
        client.run(&format!("SET value {}", "x".repeat(100)));
        let value = client.run("DUMP value").bytes().to_vec();
        let new = format!("{{{}}}new:", tag_of(writer));
        for (policy, difference, time) in policies {
            client.run("CONFIG SET maxmemory 0");
            client.run("FLUSHALL");
            client.run(&format!("CONFIG SET maxmemory-policy {policy}"));
            let (ttl, options) = difference.split_once(' ').unwrap_or((difference, ""));
            let restore = |number: usize| {
                let mut words = vec![b"RESTORE".to_vec(), format!("old:{number}").into_bytes(), ttl.into(), value.clone()];
                words.extend(options.split_whitespace().map(|word| word.as_bytes().to_vec()));
                words
            };
            run_all(&mut client, OLD, restore);
            limit_to_now(&mut client);
            let line = |number: usize| harness::words(&format!("SET {new}{number} {}{time}", "x".repeat(100)));
            run_all(&mut client, NEW, line);
            let (old_left, new_left) = (present(&mut client, "old:", OLD), present(&mut client, &new, NEW));
            let story =
                format!("{program:?}, {policy}, written on core {writer}: {old_left} old and {new_left} new keys are left");
            assert!(new_left >= NEW * 99 / 100 && old_left < OLD - NEW / 4, "{story}");
        }
    }
}

/// Random eviction takes the same share of each core's keys, whichever core writes.
#[test]
fn random_eviction_takes_from_all_cores_alike() {
    for (policy, time) in [("allkeys-random", ""), ("volatile-random", " EX 5000")] {
        let server = Server::start(TWO, &["--maxmemory-policy", policy]);
        let mut client = server.client();
        let prefixes = [0, 1].map(|core| format!("{{{}}}", tag_of(core)));
        let set = |prefix: &str, number: usize| harness::words(&format!("SET {prefix}{number} {}{time}", "x".repeat(100)));
        for prefix in &prefixes {
            run_all(&mut client, OLD, |number| set(prefix, number));
        }
        limit_to_now(&mut client);
        let new = format!("{}new:", prefixes[0]);
        run_all(&mut client, NEW, |number| set(&new, number));
        let left = [0, 1].map(|core| present(&mut client, &prefixes[core], OLD));
        assert!(left[0] < OLD - NEW / 4 && left[0].abs_diff(left[1]) < OLD / 4, "{policy}: {left:?}");
    }
}

/// Only one core has keys that may go, and clients write on the other one.
#[test]
fn a_write_is_refused_only_when_no_core_has_anything_to_evict() {
    for policy in ["volatile-lru", "volatile-random", "volatile-ttl"] {
        let server = Server::start(TWO, &["--maxmemory-policy", policy]);
        let mut client = server.client();
        let [may_go, written] = [0, 1].map(|core| format!("{{{}}}", tag_of(core)));
        let value = "x".repeat(100);
        run_all(&mut client, 500, |number| harness::words(&format!("SET {may_go}{number} {value} EX 5000")));
        limit_to_now(&mut client);
        let refused =
            (0..).map(|number| client.run(&format!("SET {written}{number} {value}"))).position(|reply| reply != Value::ok());
        assert!(refused.expect("endless") >= 400, "{policy}: {refused:?}");
        assert_eq!(present(&mut client, &may_go, 500), 0, "{policy}: refused although there was something to evict");
        assert_eq!(client.info("stats", "evicted_keys"), "500");
        let oom = Value::Error("OOM command not allowed when used memory > 'maxmemory'.".into());
        // A few bytes may still come free elsewhere.
        assert!((0..100).any(|number| client.run(&format!("SET more:{number} 1")) == oom), "{policy}");
        // Memory that is on its way to be freed counts as freed.
        client.run("CONFIG SET maxmemory 0");
        let member = |number: usize| harness::words(&format!("SADD {may_go}set member-number-{number}"));
        run_all(&mut client, 50_000, member);
        limit_to_now(&mut client);
        client.run(&format!("DEL {may_go}set"));
        assert_eq!(client.run(&format!("SET {written}a {value}")), Value::ok(), "{policy}");
    }
}

/// When the limit is lowered, keys are evicted without any command.
#[test]
fn a_lower_limit_is_reached_without_commands() {
    for program in [ONE, TWO, REDIS] {
        let server = Server::start(program, &["--maxmemory-policy", "allkeys-lru", "--maxmemory", "100mb"]);
        let mut client = server.client();
        let set = |number: usize| harness::words(&format!("SET {number} {}", "x".repeat(200)));
        let before = counted(&mut client);
        run_all(&mut client, 20_000, set);
        let full = counted(&mut client);
        let limit = (before + full) / 2;
        limit_by_eviction(&mut client, limit);
        wait_until("keys go", || counted(&mut client) < limit + 4096);
        let left = client.run("DBSIZE").integer();
        assert!((5000..15_000).contains(&left), "{program:?}: {left}");
    }
}

/// INFO shows how long more memory has been in use than `maxmemory` allows: in all, and since it last rose above.
#[test]
fn the_time_above_the_limit_is_measured() {
    for program in [ONE, TWO, REDIS] {
        let server = Server::start(program, &["--maxmemory-policy", "noeviction"]);
        let mut client = server.client();
        let mut times = || {
            let text = client.run("INFO stats").text();
            ["total", "current"].map(|which| {
                let name = format!("{which}_eviction_exceeded_time:");
                let value = text.lines().find_map(|line| line.strip_prefix(&name[..])).expect("a field");
                value.trim().parse::<u64>().expect("a number")
            })
        };
        assert_eq!(times(), [0, 0], "{program:?}");
        let mut other = server.client();
        run_all(&mut other, 1000, |number| harness::words(&format!("SET {number} {}", "x".repeat(5000))));
        limit_to_now(&mut other);
        other.run("CONFIG SET maxmemory 3mb");
        wait_until("an excess", || times()[1] >= 20);
        let [total, current] = times();
        assert!(total >= current && current >= 20, "{program:?}: {total} {current}");
        other.run("FLUSHALL");
        wait_until("its end", || times()[1] == 0);
        let [ended, _] = times();
        assert!(ended >= total, "{program:?}: {ended} {total}");
        other.run("CONFIG SET maxmemory 1");
        wait_until("another excess", || times()[1] > 0);
        assert!(times()[0] > ended, "{program:?}");
        other.run("CONFIG SET maxmemory 100mb");
        wait_until("its end", || times()[1] == 0);
        other.run("CONFIG RESETSTAT");
        assert_eq!(times(), [0, 0], "{program:?}");
    }
}
