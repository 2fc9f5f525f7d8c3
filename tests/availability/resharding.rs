//! Slots of a cluster move: with redis-cli one by one, and as a whole; nodes come and go.

use crate::harness::clusters::{Clustered, address, field, id, lone, redis_cli};
use crate::harness::{Client, Program, Random, Server, Value, encode, kvcore_path, ok, seed, wait_until};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

const REDIS: Program = Program::Redis;
const KVCORE: Program = Program::Kvcore { cores: 2 };

/// Slots move with redis-cli between all kinds of servers while clients write, and no key is lost.
#[test]
fn slots_move_under_load() {
    let clustered = Clustered::start(&[KVCORE, REDIS, Program::Kvcore { cores: 3 }], 0);
    let ends = AtomicBool::new(false);
    let written = thread::scope(|scope| {
        let writers: Vec<_> = (0..3)
            .map(|writer| {
                scope.spawn({
                    let (clustered, ends) = (&clustered, &ends);
                    move || {
                        let (mut client, mut number) = (clustered.client(), 0);
                        while !ends.load(Ordering::Relaxed) {
                            let reply = client.run(&format!("SET {writer}:{number} {number}"));
                            assert_eq!(reply.text(), "OK");
                            // Written by then: it is in one place or in the other at every moment.
                            let earlier = number / 2;
                            assert_eq!(client.run(&format!("GET {writer}:{earlier}")).text(), earlier.to_string());
                            number += 1;
                        }
                        number
                    }
                })
            })
            .collect();
        for (from, to) in [(0, 1), (1, 2), (2, 0)] {
            let [from, to] = [from, to].map(|node: usize| id(&clustered.nodes[node]));
            let moved = redis_cli(&[
                "--cluster",
                "reshard",
                &address(&clustered.nodes[0]),
                "--cluster-from",
                &from,
                "--cluster-to",
                &to,
                "--cluster-slots",
                "60",
                "--cluster-yes",
            ]);
            assert!(!moved.contains("[ERR]"), "{moved}");
        }
        ends.store(true, Ordering::Relaxed);
        writers.into_iter().map(|writer| writer.join().expect("no client failed")).collect::<Vec<i32>>()
    });
    let check = redis_cli(&["--cluster", "check", &address(&clustered.nodes[2])]);
    assert!(
        check.contains("[OK] All 16384 slots covered.") && !check.contains("[WARNING]") && !check.contains("[ERR]"),
        "{check}"
    );
    let mut client = clustered.client();
    for (writer, count) in written.into_iter().enumerate() {
        assert!(count > 0);
        for number in 0..count {
            assert_eq!(client.run(&format!("GET {writer}:{number}")).text(), number.to_string(), "{writer}:{number}");
        }
    }
}

/// Has the first `slots` slots move, and waits until they have. Says how that has ended.
fn migrate(from: &Server, to: &Server, last_slot: u16) -> String {
    let mut client = from.client3();
    ok(&mut client, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 {last_slot} NODE {}", id(to)));
    let field = |client: &mut Client, name| {
        let jobs = client.run("CLUSTER GETSLOTMIGRATIONS").items();
        let leaves = |job: &&Value| job.field("operation").is_some_and(|operation| operation.text() == "EXPORT");
        jobs.iter().rfind(leaves).and_then(|job| job.field(name)).expect("a migration").text()
    };
    wait_until("the migration ends", || ["success", "failed"].contains(&&*field(&mut client, "state")));
    field(&mut client, "state") + &field(&mut client, "message")
}

/// The same, asked for as in Redis 8.4: at the node that is to have the slots.
fn import(to: &Server, last_slot: u16) -> String {
    let mut client = to.client3();
    let name = client.run(&format!("CLUSTER MIGRATION IMPORT 0 {last_slot}")).text();
    let mut state =
        || client.run(&format!("CLUSTER MIGRATION STATUS ID {name}")).items()[0].field("state").expect("a state").text();
    wait_until("the migration ends", || ["completed", "failed"].contains(&&*state()));
    state()
}

/// Keys of slot 0 of each type: the group of its commands, and how they are made.
const OF_ALL_TYPES: [(&str, &str); 24] = [
    ("stream", "XADD {la2}stream 1-1 field value"),
    ("string", "SET {la2}s value EX 1000"),
    ("bitmap", "SETBIT {la2}bits 70000 1"),
    ("bitmap", "BITCONVERT {la2}roaring"),
    ("hyperloglog", "PFADD {la2}hll a b c"),
    ("list", "RPUSH {la2}l 1 two 3"),
    ("set", "SADD {la2}set 1 2 three"),
    ("set", "SADD {la2}integers 1 2 3"),
    ("hash", "HSET {la2}h field value other 7"),
    ("hash", "HSETEX {la2}timed EX 1000 FIELDS 2 field value other 7"),
    ("sorted_set", "ZADD {la2}z 1 one 2.5 two"),
    ("geo", "GEOADD {la2}geo 13.361389 38.115556 Palermo"),
    ("module", "JSON.SET {la2}json $ [1,2.5,null,{}]"),
    ("bf", "BF.INSERT {la2}bloom CAPACITY 1000000 ITEMS a b c"),
    ("cf", "CF.INSERT {la2}cuckoo CAPACITY 1000000 ITEMS a b c"),
    ("module", "CMS.INITBYDIM {la2}counts 100000 3"),
    ("module", "TOPK.RESERVE {la2}top 3"),
    ("module", "TDIGEST.CREATE {la2}digest"),
    ("module", "TS.ADD {la2}series 1 2.5 LABELS l v"),
    ("module", "VADD {la2}vectors REDUCE 2 VALUES 3 1 2 3 a SETATTR {}"),
    ("string", "CL.THROTTLE {la2}limit 5 1 1000"),
    ("pathhash", "PHSET {la2}paths /a FIELDS 1 field value"),
    ("search", "FT.SUGADD {la2}words one 1.5 PAYLOAD p"),
    ("array", "ARMSET {la2}array 0 one 1 2 100000 2.5"),
];

/// CLUSTER MIGRATESLOTS: keys of all types move while clients write, also to several keys at once, and these hear of nothing but the new place.
#[test]
fn slots_move_as_a_whole() {
    let nodes = [KVCORE, Program::Kvcore { cores: 1 }, Program::Kvcore { cores: 3 }];
    // A node that waits for a busy disk to take its nodes.conf is not to count as failed here.
    let options = ["--cluster-allow-cross-slot", "yes", "--enable-debug-command", "yes", "--cluster-node-timeout", "15000"];
    let clustered = Clustered::with(&nodes, 0, &options);
    let mut client = clustered.client();
    OF_ALL_TYPES.iter().for_each(|(_, line)| assert!(!client.run(line).is_error(), "{line}"));
    // Whoever adds a type adds it here.
    let docs = clustered.nodes[0].client3().run("COMMAND DOCS").pairs();
    let groups: BTreeSet<String> = docs.iter().map(|(_, doc)| doc.field("group").expect("a group").text()).collect();
    let other = ["cluster", "connection", "generic", "pubsub", "scripting", "server", "transactions"].map(str::to_owned);
    let types: BTreeSet<String> = OF_ALL_TYPES.iter().map(|(group, _)| group.replace('_', "-")).collect();
    assert_eq!(groups.difference(&BTreeSet::from(other)).cloned().collect::<BTreeSet<_>>(), types);
    let mut keys: Vec<&str> = OF_ALL_TYPES.iter().map(|(_, line)| line.split(' ').nth(1).expect("a key")).collect();
    // Large ones are copied in parts.
    let numbers = (0..5000).map(|number| number.to_string()).collect::<Vec<_>>();
    for (command, key) in
        [("SET", "{la2}long"), ("RPUSH", "{la2}ll"), ("SADD", "{la2}ls"), ("HSET", "{la2}lh"), ("ZADD", "{la2}lz")]
    {
        let values = numbers.join(if command == "SET" { "," } else { " " });
        assert!(!client.run(&format!("{command} {key} {values}")).is_error(), "{command}");
        assert_eq!(client.run(&format!("PEXPIREAT {key} 4000000000000")), Value::Integer(1));
        keys.push(key);
    }
    let document = format!("[[{0}],[{0},{0},{0}]]", numbers.join(".5,"));
    assert!(!client.run(&format!("JSON.SET {{la2}}lj $ {document}")).is_error());
    keys.push("{la2}lj");
    let timed = client.run("HPEXPIREAT {la2}lh 4000000000000 FIELDS 3 0 2 4998");
    assert_eq!(timed, Value::Array(vec![Value::Integer(1); 3]));
    let digests = |node: &Server| node.client().run(&format!("DEBUG DIGEST-VALUE {}", keys.join(" ")));
    let before = digests(&clustered.nodes[0]);
    let ends = AtomicBool::new(false);
    let heard = thread::scope(|scope| {
        let writers: Vec<_> = (0..4)
            .map(|writer| {
                let (clustered, ends) = (&clustered, &ends);
                scope.spawn(move || {
                    let (mut client, mut count) = (clustered.client(), 0);
                    while !ends.load(Ordering::Relaxed) {
                        count += 1;
                        let tag = format!("{{{writer}:{}}}", count % 100);
                        // One writes to slots 0 and 100 at once, which move together.
                        let [first, second] = if writer == 0 { ["{la2}", "{tg2}"] } else { [&*tag; 2] };
                        assert_eq!(client.run(&format!("MSET {first}a {count} {second}b {count}")).text(), "OK");
                        assert_eq!(
                            client.run(&format!("MGET {first}a {second}b")),
                            Value::Array(vec![Value::bulk(count.to_string()); 2])
                        );
                    }
                    (client.heard, count)
                })
            })
            .collect();
        let moved = [(0, 1, false), (1, 2, false), (2, 0, false), (0, 1, true)].map(|(from, to, is_import)| {
            let end = match is_import {
                true => import(&clustered.nodes[to], 5000),
                false => migrate(&clustered.nodes[from], &clustered.nodes[to], 5000),
            };
            let digests = digests(&clustered.nodes[to]);
            wait_until("they are gone", || clustered.nodes[from].client().run("CLUSTER COUNTKEYSINSLOT 0") == Value::Integer(0));
            (end, digests)
        });
        ends.store(true, Ordering::Relaxed);
        let ends = moved.map(|(end, digests)| {
            assert_eq!(digests, before);
            end
        });
        assert_eq!(ends, ["success", "success", "success", "completed"]);
        let ended = writers.into_iter().map(|writer| writer.join().expect("no client failed"));
        ended.flat_map(|(heard, count)| if count > 0 { heard } else { panic!("it has written") }).collect::<BTreeSet<String>>()
    });
    assert_eq!(heard, BTreeSet::from(["MOVED".to_owned()]));
    let ttl = client.run("TTL {la2}s").integer();
    assert!((1..=1000).contains(&ttl), "{ttl}");
    assert_eq!(client.run("HPEXPIRETIME {la2}lh FIELDS 1 4998"), Value::Array(vec![Value::Integer(4_000_000_000_000)]));
}

/// Makes a value of each type with so many elements.
const MAKES_LARGE: &str = "for i = 1, ARGV[1] do
    redis.call('rpush', KEYS[1], i) redis.call('sadd', KEYS[2], i) redis.call('hset', KEYS[3], i, i) redis.call('zadd', KEYS[4], i, i)
    redis.call('xadd', KEYS[5], i, 'f', i) redis.call('append', KEYS[6], 'thirty-two bytes, or a few more of them')
end";
const LARGE: [&str; 6] = ["{la2}l", "{la2}s", "{la2}h", "{la2}z", "{la2}x", "{la2}b"];

/// Commands that change the large values, by every way on which a command reaches a shard.
fn changes(round: usize, elements: usize) -> Vec<String> {
    let lines = "LPOP {la2}l; RPUSH {la2}small a#; LMOVE {la2}small {la2}l LEFT RIGHT; PEXPIREAT {la2}l 4000000000#; SREM {la2}s #; HINCRBY {la2}h # 1;
        ZPOPMIN {la2}z; ZADD {la2}z # n#; XADD {la2}x @ f v; XREADGROUP GROUP g me COUNT 1 STREAMS {la2}x >; XDEL {la2}x #; SETBIT {la2}b # 1;
        SMOVE {la2}s {tg2}other 1#; EVAL return(redis.call('hincrby',KEYS[1],'all',1)) 1 {la2}h";
    let lines = lines.replace('#', &(100 + round).to_string()).replace('@', &(elements + 1 + round).to_string());
    lines.split(';').map(|line| line.trim().to_owned()).collect()
}

/// Values that take many batches, and change between any two: the other node gets each about once, and ends with what a node has that moves nothing.
#[test]
fn large_values_move_while_they_change() {
    const ELEMENTS: usize = 30_000;
    let options = ["--cluster-allow-cross-slot", "yes", "--enable-debug-command", "yes", "--spread-connections", "yes"];
    let clustered = Clustered::with(&[Program::Kvcore { cores: 3 }, KVCORE, KVCORE], 0, &options);
    let alone = Server::start(REDIS, &options[2..4]);
    for mut client in [clustered.nodes[0].client(), alone.client()] {
        assert!(!client.command(&[&["EVAL", MAKES_LARGE, "6"][..], &LARGE, &[&ELEMENTS.to_string()]].concat()).is_error());
        ok(&mut client, "XGROUP CREATE {la2}x g 99");
    }
    let (mut client, mut reference) = (clustered.client(), alone.client());
    let mut change =
        |round| changes(round, ELEMENTS).iter().for_each(|line| assert_eq!(client.run(line), reference.run(line), "{line}"));
    (0..10).for_each(&mut change);
    thread::scope(|scope| {
        let migration = scope.spawn(|| migrate(&clustered.nodes[0], &clustered.nodes[1], 5000));
        (10..).take_while(|_| !migration.is_finished()).for_each(change);
        assert_eq!(migration.join().expect("it has ended"), "success");
    });
    let mut target = clustered.nodes[1].client();
    for line in [&format!("DEBUG DIGEST-VALUE {}", LARGE.join(" ")), "PEXPIRETIME {la2}l", "XPENDING {la2}x g"] {
        assert_eq!(target.run(line), reference.run(line), "{line}");
    }
    // The parts of the hash: at most once from the shard, and once from its snapshot.
    let statistics = target.run("INFO commandstats").text();
    let calls = statistics.split("cmdstat_hmset:calls=").nth(1).and_then(|rest| rest.split(',').next()?.parse::<usize>().ok());
    assert!(calls.is_some_and(|calls| calls <= 2 * (ELEMENTS / 256 + 2)), "{statistics}");
}

/// Effects on streams have forms that are refused if a client sends them.
#[test]
fn a_large_stream_moves_while_it_is_trimmed_and_producers_add_to_it() {
    let clustered = Clustered::with(&[KVCORE; 3], 0, &[]);
    let fill = "for i = 1, 50000 do redis.call('xadd', KEYS[1], i, 'f', i) end";
    clustered.nodes[0].client().command(&["EVAL", fill, "1", "{la2}x"]);
    let mut client = clustered.client();
    let mut add = |number: usize| client.run(&format!("XADD {{la2}}x IDMP me {number} MINID ~ {number} LIMIT 200 * f v")).text();
    let ids: Vec<String> = thread::scope(|scope| {
        let migration = scope.spawn(|| migrate(&clustered.nodes[0], &clustered.nodes[1], 5000));
        let ids = (0..).take_while(|number| *number == 0 || !migration.is_finished()).map(&mut add).collect();
        assert_eq!(migration.join().expect("it has ended"), "success");
        ids
    });
    assert_eq!(Some(&add(ids.len() - 1)), ids.last());
    let added = clustered.nodes[1].client().run("XRANGE {la2}x 50001 +").items();
    assert_eq!(added.iter().map(|entry| entry.items()[0].text()).collect::<Vec<_>>(), ids);
}

/// Such a command begins only when it has its connection's buffer. What stands before and behind it holds all the same.
#[test]
fn a_long_value_is_restored_behind_asking() {
    let clustered = Clustered::with(&[KVCORE; 3], 0, &[]);
    let (mut source, mut target, mut random) = (clustered.nodes[0].client(), clustered.nodes[1].client(), Random::new(1));
    let value: Vec<u8> = (0..300_000).map(|_| random.below(256) as u8).collect();
    source.command(&[&b"SET"[..], b"{la2}", &value]);
    let Value::Bulk(payload) = source.run("DUMP {la2}") else { panic!("it is there") };
    ok(&mut target, &format!("CLUSTER SETSLOT 0 IMPORTING {}", id(&clustered.nodes[0])));
    let asking = vec![&b"ASKING"[..]];
    let replies = target.pipeline(&[asking.clone(), vec![b"RESTORE", b"{la2}", b"0", &payload], asking, vec![b"GET", b"{la2}"]]);
    assert!(replies == [Value::ok(), Value::ok(), Value::ok(), Value::bulk(value)], "{}", replies[1]);
    assert_eq!(source.info("stats", "migrate_cached_sockets"), "0");
    ok(&mut source, &format!("MIGRATE 127.0.0.1 {} {{la2}} 0 9000 REPLACE", clustered.nodes[1].port));
    assert_eq!(source.info("stats", "migrate_cached_sockets"), "1");
}

/// Regression: the source did not send the flushed keys again, and deleted its own.
#[test]
fn a_flush_on_the_target_fails_a_migration() {
    let clustered = Clustered::with(&[KVCORE; 3], 0, &["--enable-debug-command", "yes", "--cluster-node-timeout", "15000"]);
    let (source, target) = (&clustered.nodes[0], &clustered.nodes[1]);
    ok(&mut source.client(), "DEBUG POPULATE 100000 {la2}");
    thread::scope(|scope| {
        let migration = scope.spawn(|| migrate(source, target, 0));
        let mut client = target.client();
        wait_until("keys arrive", || client.run("DBSIZE").integer() > 0);
        ok(&mut client, "FLUSHDB");
        assert!(migration.join().expect("it ends").starts_with("failed"));
    });
    assert_eq!(source.client().run("DBSIZE").integer(), 100_000);
}

/// Regression: the target evicted a list between two of its parts, and then served the later parts alone.
#[test]
fn a_value_is_not_evicted_while_it_arrives() {
    let clustered = Clustered::with(&[KVCORE; 3], 0, &["--cluster-node-timeout", "15000"]);
    let (source, target) = (&clustered.nodes[0], &clustered.nodes[1]);
    let fill = "for i = 1, 20000 do redis.call('rpush', KEYS[1], i .. string.rep('x', 500) .. i) end";
    source.client().command(&["EVAL", fill, "1", "{la2}list"]);
    let limit = target.info_number("used_memory") + (3 << 20);
    ok(&mut target.client(), &format!("CONFIG SET maxmemory {limit} maxmemory-policy allkeys-lru compress-when-full no"));
    assert!(migrate(source, target, 0).starts_with("failed"));
    target.logs("do not fit into maxmemory");
    assert_eq!(source.client().run("LLEN {la2}list").integer(), 20_000);
}

/// Either node dies at any moment of a migration: the slots have one owner, which has all that was acknowledged.
#[test]
fn a_migration_that_is_cut_off_loses_nothing() {
    let mut random = Random::new(seed());
    let mut clustered = Clustered::with(&[KVCORE; 3], 0, &["--appendonly", "yes"]);
    let mut client = clustered.client();
    for number in 0..300 {
        let values: Vec<String> = (0..20).map(|field| format!("f{field} {number}")).collect();
        client.run(&format!("HSET h{number} {}", values.join(" ")));
    }
    for round in 0..6 {
        let from = clustered.nodes.iter().position(|node| node.client().run("GET {la2}").is_null());
        let from = from.expect("one has slot 0");
        let dies_source = random.chance(50);
        let ends = AtomicBool::new(false);
        let other = (from + 1) % 3;
        let to = id(&clustered.nodes[other]);
        let ports: Vec<u16> = clustered.nodes.iter().map(|node| node.port).collect();
        let acknowledged = thread::scope(|scope| {
            let writer = scope.spawn(|| write_until(&ends, &ports, round));
            ok(&mut clustered.nodes[from].client(), &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 3000 NODE {to}"));
            thread::sleep(Duration::from_micros(random.below(60_000) as u64));
            clustered.nodes[if dies_source { from } else { other }].kill();
            clustered.nodes[if dies_source { from } else { other }].start_again();
            clustered.settle();
            ends.store(true, Ordering::Relaxed);
            writer.join().expect("it goes on")
        });
        wait_until("nothing is under way", || {
            clustered.nodes.iter().all(|node| {
                let jobs = node.client3().run("CLUSTER GETSLOTMIGRATIONS").items();
                let state = |job: &Value| job.field("state").expect("a state").text();
                jobs.iter().all(|job| {
                    ["success", "failed"].contains(&&*state(job)) || job.field("operation") == Some(Value::bulk("IMPORT"))
                })
            })
        });
        if !dies_source {
            // What had come goes.
            let nodes = clustered.nodes[other].client().run("CLUSTER NODES").text();
            assert!(!nodes.contains("-<-"), "{nodes}");
        }
        let mut client = clustered.client();
        for (key, value) in acknowledged {
            assert_eq!(
                client.run(&format!("GET {key}")).text(),
                value.to_string(),
                "{key} in round {round}, source dies: {dies_source}"
            );
        }
        for number in 0..300 {
            assert_eq!(
                client.run(&format!("HGET h{number} f7")).text(),
                number.to_string(),
                "round {round}, source dies: {dies_source}"
            );
        }
    }
}

/// Source and target are two of five primaries, and have not noticed yet that the others, all redis-server, are silent.
#[test]
fn slots_change_hands_only_with_a_majority() {
    let clustered = Clustered::with(&[KVCORE, KVCORE, REDIS, REDIS, REDIS], 0, &["--cluster-node-timeout", "60000"]);
    let (mut source, others) = (clustered.nodes[0].client(), &clustered.nodes[2..]);
    ok(&mut source, "SET {la2} 1");
    others.iter().for_each(|node| node.signal("STOP"));
    ok(&mut source, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 10 NODE {}", id(&clustered.nodes[1])));
    wait_until("the key is copied", || clustered.nodes[1].client().run("DBSIZE").integer() == 1);
    thread::sleep(Duration::from_millis(500));
    ok(&mut source, "SET {la2} 2");

    others[0].signal("CONT");
    wait_until("the slots have left", || source.run("CLUSTER GETSLOTMIGRATIONS").to_string().contains("success"));
    assert_eq!(clustered.nodes[1].client().run("GET {la2}").text(), "2");
    let epoch = |node: &Server, name| field(&node.client().run("CLUSTER INFO").text(), name).parse::<u64>().expect("an epoch");
    assert!(epoch(&clustered.nodes[1], "cluster_my_epoch") < epoch(&others[0], "cluster_current_epoch"));
}

/// Marks slot 0 as importing, once its old keys are deleted.
fn begin_import(node: &Server, from: &str) {
    let mut client = node.client();
    wait_until("the slot is importing", || {
        let reply = client.run(&format!("CLUSTER SETSLOT 0 IMPORTING {from}"));
        assert!(reply == Value::ok() || reply.text().starts_with("TRYAGAIN"), "{reply}");
        reply == Value::ok()
    });
}

/// Regression: the deletion of the keys stopped, and those that were left came back with their old values.
#[test]
fn a_slot_is_imported_again_only_without_its_old_keys() {
    let clustered = Clustered::with(&[KVCORE; 3], 0, &["--enable-debug-command", "yes", "--cluster-node-timeout", "15000"]);
    let (source, target) = (&clustered.nodes[0], &clustered.nodes[1]);
    let from = id(target);
    ok(&mut source.client(), "DEBUG POPULATE 200000 {la2}");
    assert_eq!(migrate(source, target, 0), "success");
    begin_import(source, &from);
    assert_eq!(source.client().run("DBSIZE").integer(), 0);
}

/// Regression: a source whose files still had the keys kept them, and took their slots for ones that it imports.
#[test]
fn a_start_drops_keys_that_had_left_unless_their_slot_comes_back() {
    for comes_back in [false, true] {
        let mut clustered = Clustered::with(&[KVCORE; 3], 0, &[]);
        let (to, source) = (id(&clustered.nodes[1]), &mut clustered.nodes[0]);
        for line in ["SET {la2} 1", "SAVE", &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 10 NODE {to}")] {
            ok(&mut source.client(), line);
        }
        wait_until("the slots have left", || source.client().run("CLUSTER GETSLOTMIGRATIONS").to_string().contains("success"));
        if comes_back {
            begin_import(source, &to);
        }
        source.kill();
        source.start_again();
        wait_until("it serves", || source.client().run("CLUSTER INFO").text().contains("cluster_state:ok"));
        assert_eq!(source.client().run("CLUSTER NODES").text().contains("-<-"), comes_back);
        wait_until("it has what it needs", || source.client().run("DBSIZE").integer() == i64::from(comes_back));
    }
}

fn try_set(clients: &mut BTreeMap<u16, Client>, port: u16, key: &str, value: u64) -> std::io::Result<Value> {
    let client = match clients.entry(port) {
        Entry::Occupied(entry) => entry.into_mut(),
        Entry::Vacant(entry) => entry.insert(Client::connect(port)?),
    };
    client.try_send_raw(&encode(&["SET", key, &value.to_string()]))?;
    client.try_message()
}

/// Sets keys at nodes that may die. Returns what the last acknowledged values are.
fn write_until(ends: &AtomicBool, ports: &[u16], round: u64) -> BTreeMap<String, u64> {
    let (mut acknowledged, mut clients, mut port, mut value) = (BTreeMap::new(), BTreeMap::new(), ports[0], 0);
    while !ends.load(Ordering::Relaxed) {
        value += 1;
        let key = format!("{round}:{}", value % 500);
        // One that is not acknowledged is tried until it is: so it is known what the key has.
        loop {
            match try_set(&mut clients, port, &key, value) {
                Ok(reply) if reply == Value::ok() => break,
                Ok(reply) => match reply
                    .text()
                    .rsplit(':')
                    .next()
                    .and_then(|port| port.parse().ok())
                    .filter(|_| reply.text().starts_with("MOVED"))
                {
                    Some(other) => port = other,
                    None => thread::sleep(Duration::from_millis(5)),
                },
                Err(_) => {
                    clients.remove(&port);
                    thread::sleep(Duration::from_millis(5));
                }
            }
        }
        acknowledged.insert(key, value);
    }
    acknowledged
}

/// The other subcommands of `redis-cli --cluster`, in the order in which an administrator comes to need them.
#[test]
fn redis_cli_manages_nodes() {
    let mut clustered = Clustered::start(&[KVCORE, REDIS, KVCORE], 0);
    let first = address(&clustered.nodes[0]);
    let cluster = |args: &[&str]| {
        let printed = redis_cli(&[&["--cluster"], args].concat());
        assert!(!printed.contains("[ERR]"), "{args:?}: {printed}");
        printed
    };
    // Keys of a server without a cluster come in.
    let source = Server::start(REDIS, &[]);
    (0..200).for_each(|key| ok(&mut source.client(), &format!("SET {key} {key}")));
    cluster(&["import", &first, "--cluster-from", &address(&source), "--cluster-copy"]);
    // A new primary gets its share, and a replica.
    clustered.nodes.push(lone(KVCORE, &[]));
    let primary = &clustered.nodes[3];
    assert!(cluster(&["add-node", &address(primary), &first]).contains("[OK] New node added correctly."));
    clustered.settle();
    cluster(&["rebalance", &first, "--cluster-use-empty-masters", "--cluster-weight", &format!("{}=0.2", id(primary))]);
    wait_until("it has a sixteenth", || slots(primary) >= 1020);
    clustered.nodes.push(lone(KVCORE, &[]));
    let [primary, replica] = [3, 4].map(|node| &clustered.nodes[node]);
    // As it was typed before Redis 5.
    let mut trib = Command::new(kvcore_path());
    trib.arg0("redis-trib.rb").args(["add-node", "--slave", "--master-id", &id(primary), &address(replica), &first]);
    let said = String::from_utf8(trib.output().expect("it runs").stderr).expect("text");
    let line = said.lines().last().and_then(|line| line.strip_prefix("redis-cli --cluster ")).expect("what to type instead");
    cluster(&line.split(' ').collect::<Vec<_>>());
    clustered.settle();
    assert!(replica.client().run("INFO replication").text().contains("role:slave"));
    // A slot was left open.
    ok(&mut primary.client(), &format!("CLUSTER SETSLOT {} MIGRATING {}", first_slot(primary), id(&clustered.nodes[0])));
    cluster(&["fix", &first]);
    assert!(cluster(&["check", &first]).contains("[OK] All 16384 slots covered."));
    assert!(cluster(&["info", &first]).contains("[OK] 200 keys in 4 masters."));
    assert_eq!(cluster(&["call", &first, "PING"]).matches("PONG").count(), 5);
    cluster(&["set-timeout", &first, "3000"]);
    let timeout = |node: &Server| node.client().run("CONFIG GET cluster-node-timeout").items()[1].text();
    assert!(clustered.nodes.iter().all(|node| timeout(node) == "3000"));
    let backup = tempfile::tempdir().expect("a directory");
    cluster(&["backup", &first, &backup.path().to_string_lossy()]);
    assert_eq!(std::fs::read_dir(backup.path()).expect("the directory").count(), 5, "four data sets and a description");
    // Both leave again.
    let (primary_id, replica_id) = (id(primary), id(replica));
    cluster(&["del-node", &first, &replica_id]);
    cluster(&["rebalance", &first, "--cluster-weight", &format!("{primary_id}=0")]);
    wait_until("it has none", || slots(&clustered.nodes[3]) == 0);
    cluster(&["del-node", &first, &primary_id]);
    clustered.nodes.truncate(3);
    clustered.settle();
    let mut client = clustered.client();
    (0..200).for_each(|key| assert_eq!(client.run(&format!("GET {key}")).text(), key.to_string()));
}

/// The runs of slots in a node's own line.
fn ranges(node: &Server) -> Vec<(i64, i64)> {
    let lines = node.client().run("CLUSTER NODES").text();
    let own = lines.lines().find(|line| line.contains("myself")).expect("a line of its own");
    let runs = own.split(' ').skip(8).filter(|run| !run.starts_with('['));
    let number = |text: &str| text.parse().expect("a slot");
    runs.map(|run| run.split_once('-').unwrap_or((run, run))).map(|(first, last)| (number(first), number(last))).collect()
}

fn slots(node: &Server) -> i64 {
    ranges(node).into_iter().map(|(first, last)| last - first + 1).sum()
}

fn first_slot(node: &Server) -> i64 {
    ranges(node)[0].0
}
