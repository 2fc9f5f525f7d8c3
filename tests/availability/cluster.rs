//! Redis Cluster: kvcore alone and among redis-servers, made and changed with redis-cli as administrators do.

use crate::harness::applications::{node, python};
use crate::harness::clusters::{Clustered, address, field, id, lone, redis_cli, state};
use crate::harness::{self, Client, Ends, Program, Server, Value, free_ports, ok, wait_until};
use std::collections::BTreeSet;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::thread;

const REDIS: Program = Program::Redis;
const KVCORE: Program = Program::Kvcore { cores: 2 };

/// Three primaries without replicas: one dies, its slots go to another one.
#[test]
fn a_cluster_is_made_and_mended_by_hand() {
    let mut clustered = Clustered::start(&[KVCORE, Program::Kvcore { cores: 1 }, KVCORE], 0);
    let lines = clustered.nodes[0].client().run("CLUSTER NODES").text();
    for (node, slots) in clustered.nodes.iter().zip(["0-5460", "5461-10922", "10923-16383"]) {
        let line = lines.lines().find(|line| line.contains(&id(node))).expect("a line for each node");
        let fields: Vec<&str> = line.split(' ').collect();
        assert!(fields[1].starts_with(&format!("127.0.0.1:{}@", node.port)), "{line}");
        assert_eq!((fields[3], fields[7], fields[8]), ("-", "connected", slots), "{line}");
    }
    let dead = id(&clustered.nodes[2]);
    clustered.nodes[2].kill();
    let survivors = &clustered.nodes[..2];
    for node in survivors {
        wait_until("the survivors notice", || state(node) == "fail");
        assert_eq!(node.client().run("GET foo").text(), "CLUSTERDOWN The cluster is down");
        let info = node.client().run("CLUSTER INFO").text();
        assert_eq!((&*field(&info, "cluster_slots_ok"), &*field(&info, "cluster_slots_fail")), ("10923", "5461"));
    }
    survivors.iter().for_each(|node| ok(&mut node.client(), &format!("CLUSTER FORGET {dead}")));
    let slots: Vec<String> = (10923..16384).map(|slot| slot.to_string()).collect();
    ok(&mut survivors[0].client(), &format!("CLUSTER ADDSLOTS {}", slots.join(" ")));
    clustered.settle();
    let nodes = survivors[1].client().run("CLUSTER NODES").text();
    assert!(nodes.contains("0-5460 10923-16383") && nodes.lines().count() == 2, "{nodes}");
}

/// Whichever server is the primary and whichever the replica: the replica takes over, and the old primary follows it when it returns.
#[test]
fn a_replica_takes_over() {
    for (primary, replica) in [(KVCORE, KVCORE), (KVCORE, REDIS), (REDIS, KVCORE)] {
        let others = [KVCORE, REDIS];
        let mut clustered = Clustered::start(&[primary, others[0], others[1], replica, replica, replica], 1);
        let mut client = clustered.client();
        (0..100).for_each(|key| assert_eq!(client.run(&format!("SET k{key} {key}")).text(), "OK"));
        let old = id(&clustered.nodes[0]);
        let lines = clustered.nodes[1].client().run("CLUSTER NODES").text();
        let new = clustered.nodes.iter().position(|node| {
            let own = id(node);
            lines.lines().any(|line| line.starts_with(&own) && line.split(' ').nth(3) == Some(&old))
        });
        let new = new.expect("it has a replica");
        harness::following::caught_up(&clustered.nodes[0], &[&clustered.nodes[new]]);
        clustered.nodes[0].kill();
        let is_new = |clustered: &Clustered| clustered.nodes[new].client().run("INFO replication").text().contains("role:master");
        wait_until("the replica takes over", || is_new(&clustered));
        clustered.settle();
        let mut client = clustered.client();
        (0..100).for_each(|key| assert_eq!(client.run(&format!("GET k{key}")).text(), key.to_string()));
        assert!(clustered.nodes[new].log().contains("Failover election won: I'm the new master."));
        clustered.nodes[0].start_again();
        wait_until("the old primary follows", || {
            clustered.nodes[0].client().run("INFO replication").text().contains("master_link_status:up")
        });
        assert!(clustered.nodes[0].log().contains("Reconfiguring myself as a replica of"));
    }
}

/// CLUSTER FAILOVER under load: what was acknowledged before is there afterwards.
#[test]
fn a_manual_failover_loses_nothing() {
    let clustered = Clustered::start(&[KVCORE, KVCORE, KVCORE, KVCORE, KVCORE, REDIS], 1);
    let replicas = clustered.nodes.iter().filter(|node| node.client().run("INFO replication").text().contains("role:slave"));
    let (ends, written, replicas) = (AtomicBool::new(false), AtomicI64::new(0), replicas.collect::<Vec<_>>());
    thread::scope(|scope| {
        let _stops_the_writer = Ends(&ends);
        scope.spawn(|| {
            let mut client = clustered.client();
            while !ends.load(Ordering::Relaxed) {
                let count = written.load(Ordering::Relaxed);
                let reply = client.run(&format!("INCR {{{}}}n", count % 16));
                assert_eq!(reply.integer(), count / 16 + 1, "after {count}");
                written.store(count + 1, Ordering::Relaxed);
            }
        });
        for replica in &replicas {
            ok(&mut replica.client(), "CLUSTER FAILOVER");
            wait_until("it is the primary", || replica.client().run("INFO replication").text().contains("role:master"));
            let before = written.load(Ordering::Relaxed);
            wait_until("clients write on", || written.load(Ordering::Relaxed) > before + 500);
        }
    });
}

/// The same slots on both servers: every redirect and every error is the same, on one core and on several.
#[test]
fn redirects_are_those_of_redis() {
    let mut wrong = Vec::new();
    for cores in [1, 2] {
        let pair = [lone(REDIS, &[]), lone(Program::Kvcore { cores }, &[])];
        let others = [lone(REDIS, &[]), lone(REDIS, &[])];
        for (node, other) in pair.iter().zip(&others) {
            ok(&mut node.client(), "CLUSTER SET-CONFIG-EPOCH 1");
            let bus = other.client().run("CONFIG GET cluster-port").items()[1].text();
            ok(&mut node.client(), &format!("CLUSTER MEET 127.0.0.1 {} {bus}", other.port));
            ok(&mut node.client(), "CLUSTER ADDSLOTSRANGE 0 5999 6001 12000");
            ok(&mut other.client(), "CLUSTER ADDSLOTSRANGE 12001 16383");
            ok(&mut node.client(), "CONFIG SET cluster-require-full-coverage no");
            wait_until("the nodes know each other", || {
                state(node) == "ok" && field(&node.client().run("CLUSTER INFO").text(), "cluster_slots_assigned") == "16383"
            });
            // 5000 is on its way to the other node, and 15000 on its way here.
            ok(&mut node.client(), &format!("CLUSTER SETSLOT 5000 MIGRATING {}", id(other)));
            ok(&mut node.client(), &format!("CLUSTER SETSLOT 15000 IMPORTING {}", id(other)));
        }
        for protocol in ["HELLO 2", "HELLO 3"] {
            let mut clients = pair.each_ref().map(Server::client);
            clients.iter_mut().for_each(|client| drop(client.run(protocol)));
            for line in LINES {
                let line = keyed(line);
                let [redis, kvcore] = [0, 1].map(|at| {
                    let reply = format!("{:?}", clients[at].run(&line));
                    reply.replace(&others[at].port.to_string(), "OTHER").replace(&id(&others[at]), "ID")
                });
                if kvcore != redis {
                    wrong.push(format!("{cores} cores, {protocol}: {line}\n  redis-server {redis}\n  kvcore       {kvcore}"));
                }
            }
            // Only the core of a key knows that it has left. A client of another core hears it from EXEC: see docs/cluster.md.
            let [redis, kvcore] = clients.map(|mut client| {
                ["MULTI", "SET {5000}a 2", "EXEC"]
                    .map(|line| format!("{:?}", client.run(&keyed(line))).split(' ').take(1).collect::<String>())
            });
            assert_eq!(redis, ["+OK", "-ASK", "-EXECABORT"]);
            assert!(kvcore == redis || (cores > 1 && kvcore == ["+OK", "+QUEUED", "-ASK"]), "{cores} cores: {kvcore:?}");
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// `{N}` becomes a key of slot N, `{N:x}` another one.
fn keyed(line: &str) -> String {
    const TAGS: [(&str, &str); 6] = [
        ("{0}", "{la2}"),
        ("{5000}", "{i37}"),
        ("{15000}", "{lh2}"),
        ("{6000}", "{rd5}"),
        ("{100}", "{tg2}"),
        ("{16000}", "{o94}"),
    ];
    TAGS.iter().fold(line.to_owned(), |line, (slot, tag)| line.replace(slot, tag))
}

const LINES: &[&str] = &[
    "SET {100}a 1",
    "GET {100}a",
    "MGET {100}a {100}b",
    "MGET {100}a {5000}a",
    "MSET {100}a 1 {16000}a 1",
    "GET {16000}a",
    "GET {6000}a",
    "MGET {6000}a {100}a",
    "GET {5000}a",
    "MGET {5000}a {5000}b",
    "GET {15000}a",
    "MGET {15000}a {15000}b",
    "ASKING",
    "GET {15000}a",
    "GET {15000}a",
    "ASKING",
    "MGET {15000}a {15000}b",
    "ASKING",
    "MGET {15000}a {15000}a",
    "RESTORE-ASKING {15000}a 0 x",
    "MULTI",
    "SET {100}a 2",
    "GET {16000}a",
    "EXEC",
    "MULTI",
    "SET {100}a 2",
    "SET {0}a 2",
    "EXEC",
    "MULTI",
    "SET {100}a 3",
    "GET {100}a",
    "EXEC",
    "MULTI",
    "GET {100}a",
    "GET {100}b",
    "DISCARD",
    "WATCH {16000}a",
    "WATCH {100}a",
    "UNWATCH",
    "SELECT 0",
    "SELECT 1",
    "SWAPDB 0 1",
    "MOVE {100}a 1",
    "COPY {100}a {100}c DB 1",
    "REPLICAOF 127.0.0.1 1",
    "FAILOVER",
    "BLPOP {16000}a 0.01",
    "BLPOP {100}l {16000}a 0.01",
    "SSUBSCRIBE {16000}c",
    "SSUBSCRIBE {100}c {6000}c",
    "SPUBLISH {16000}c x",
    "SPUBLISH {5000}c x",
    "READONLY",
    "GET {16000}a",
    "READWRITE",
    "CLUSTER KEYSLOT {100}a",
    "CLUSTER COUNTKEYSINSLOT 99999",
    "CLUSTER COUNTKEYSINSLOT x",
    "CLUSTER GETKEYSINSLOT 5000 -1",
    "CLUSTER GETKEYSINSLOT 5000 1",
    "CLUSTER ADDSLOTS 100",
    "CLUSTER ADDSLOTS 6000 6000",
    "CLUSTER ADDSLOTS 99999",
    "CLUSTER DELSLOTS 6000",
    "CLUSTER ADDSLOTSRANGE 1",
    "CLUSTER ADDSLOTSRANGE 1 2 3",
    "CLUSTER ADDSLOTSRANGE 3 2",
    "CLUSTER SETSLOT 100 IMPORTING 0000000000000000000000000000000000000000",
    "CLUSTER SETSLOT 16000 MIGRATING 0000000000000000000000000000000000000000",
    "CLUSTER SETSLOT 100 MIGRATING 0000000000000000000000000000000000000000",
    "CLUSTER SETSLOT 100 NODE 0000000000000000000000000000000000000000",
    "CLUSTER SETSLOT 100 NOSUCH",
    "CLUSTER SETSLOT x STABLE",
    "CLUSTER FORGET x",
    "CLUSTER REPLICATE x",
    "CLUSTER REPLICAS x",
    "CLUSTER COUNT-FAILURE-REPORTS x",
    "CLUSTER SET-CONFIG-EPOCH 5",
    "CLUSTER SET-CONFIG-EPOCH x",
    "CLUSTER FAILOVER",
    "CLUSTER FAILOVER NOSUCH",
    "CLUSTER RESET NOSUCH",
    "CLUSTER RESET",
    "CLUSTER FLUSHSLOTS",
    "CLUSTER MEET x 1",
    "CLUSTER MEET 127.0.0.1 x",
    "CLUSTER MEET 127.0.0.1 99999",
    "CLUSTER NOSUCH",
    "CLUSTER",
    "MIGRATE 127.0.0.1 1 {100}nothing 0 10",
    "MIGRATE 127.0.0.1 1 {16000}nothing 0 10",
    "MIGRATE 127.0.0.1 1 \"\" 0 10 KEYS {100}a {16000}a",
    "MIGRATE 127.0.0.1 1 {100}a 0 10 KEYS {100}a",
    "MIGRATE 127.0.0.1 1 {100}a 0 10 NOSUCH",
    "MIGRATE 127.0.0.1 1 {100}a x 10",
    "INFO cluster",
];

/// MIGRATE between nodes without a cluster, in all directions: one key and several, with their expiry, refused and forced.
#[test]
fn keys_move_between_nodes() {
    for (from, to) in [(KVCORE, KVCORE), (KVCORE, REDIS), (REDIS, KVCORE)] {
        let (from, to) = (Server::start(from, &[]), Server::start(to, &["--requirepass", "pw"]));
        let (mut source, mut target) = (from.client(), to.client());
        ok(&mut target, "AUTH pw");
        ["SET a 1", "SET b 2 PX 100000", "SET c 3"].into_iter().for_each(|line| ok(&mut source, line));
        source.run("RPUSH l 1 2 3");
        let migrate = |source: &mut Client, key: &str, rest: &str| {
            source.run(&format!("MIGRATE 127.0.0.1 {} {key} 5 1000 {rest}", to.port)).text()
        };
        assert!(migrate(&mut source, "a", "").contains("NOAUTH"));
        assert_eq!(migrate(&mut source, "a", "COPY AUTH pw"), "OK");
        assert!(migrate(&mut source, "a", "AUTH pw").contains("BUSYKEY"));
        assert_eq!(source.run("EXISTS a").integer(), 1);
        assert_eq!(migrate(&mut source, "\"\"", "REPLACE AUTH pw KEYS a b c l nothing"), "OK");
        assert_eq!(source.run("DBSIZE").integer(), 0);
        assert_eq!(migrate(&mut source, "a", "AUTH pw"), "NOKEY");
        ok(&mut target, "SELECT 5");
        assert_eq!(target.run("MGET a b c").items().iter().map(Value::text).collect::<Vec<_>>(), ["1", "2", "3"]);
        assert!(target.run("PTTL b").integer() > 50_000 && target.run("LLEN l").integer() == 3);
    }
}

/// Values that take long to encode and to decode: other threads do it. What comes is in the log.
#[test]
fn huge_values_move_between_nodes() {
    let numbers = (0..10_000).map(|number| format!("{number:020}")).collect::<Vec<_>>().join(" ");
    for (from, to) in [(KVCORE, KVCORE), (KVCORE, REDIS), (REDIS, KVCORE)] {
        let debug = ["--enable-debug-command", "yes"];
        let (from, to) = (Server::start(from, &debug), Server::start(to, &[&debug[..], &["--appendonly", "yes"]].concat()));
        let (mut source, mut target) = (from.client(), to.client());
        for line in ["RPUSH l", "SADD s", "HSET h", "ZADD z"] {
            assert!(!source.run(&format!("{line} {numbers}")).is_error(), "{line}");
        }
        let digests = |client: &mut Client| client.run("DEBUG DIGEST-VALUE l s h z");
        let before = digests(&mut source);
        let migrate = |rest: &str| format!("MIGRATE 127.0.0.1 {} \"\" 0 20000 {rest} KEYS l s h z", to.port);
        ok(&mut source, &migrate("COPY"));
        assert!(source.run(&migrate("")).text().contains("BUSYKEY"));
        assert_eq!((digests(&mut source), digests(&mut target)), (before.clone(), before.clone()));
        ["MULTI", &migrate("REPLACE"), "EXEC"].into_iter().for_each(|line| assert!(!source.run(line).is_error(), "{line}"));
        assert_eq!(source.run("DBSIZE").integer(), 0);
        ok(&mut target, "DEBUG LOADAOF");
        assert_eq!(digests(&mut target), before);
        let mut payload = target.run("DUMP h").bytes().to_vec();
        *payload.last_mut().expect("a payload") ^= 1;
        let refused = target.command(&[&b"RESTORE"[..], b"h", b"0", &payload, b"REPLACE"]).text();
        assert_eq!(refused, "ERR DUMP payload version or checksum are wrong");
        assert_eq!(digests(&mut target), before);
    }
}

/// Messages reach subscribers of all nodes, those of shard channels the shard's; a channel whose slot goes says goodbye.
#[test]
fn messages_cross_the_cluster() {
    let clustered = Clustered::start(&[KVCORE, REDIS, KVCORE], 0);
    let mut subscribers: Vec<Client> = clustered.nodes.iter().map(Server::client).collect();
    for subscriber in &mut subscribers {
        subscriber.run("SUBSCRIBE news");
    }
    for node in &clustered.nodes {
        node.client().run("PUBLISH news hello");
        for subscriber in &mut subscribers {
            assert_eq!(subscriber.message().items()[2].text(), "hello");
        }
    }
    // Slot 0 is the first node's.
    let mut listener = clustered.nodes[0].client();
    assert_eq!(listener.run("SSUBSCRIBE {la2}c").items()[2].integer(), 1);
    assert!(clustered.nodes[1].client().run("SPUBLISH {la2}c x").text().starts_with("MOVED 0 "));
    assert_eq!(clustered.nodes[0].client().run("SPUBLISH {la2}c x").integer(), 1);
    assert_eq!(listener.message().items()[2].text(), "x");
    let to = id(&clustered.nodes[1]);
    for node in [1, 0] {
        ok(&mut clustered.nodes[node].client(), &format!("CLUSTER SETSLOT 0 NODE {to}"));
    }
    let goodbye = listener.message().items();
    assert_eq!((goodbye[0].text(), goodbye[2].integer()), ("sunsubscribe".to_owned(), 0));
}

/// A client that waits for a key hears where its slot has gone.
#[test]
fn who_waits_is_sent_away_with_the_slot() {
    let clustered = Clustered::start(&[KVCORE, KVCORE, KVCORE], 0);
    let mut waiting: Vec<Client> = (0..4).map(|_| clustered.nodes[0].client()).collect();
    waiting.iter_mut().for_each(|client| client.send(&["BLPOP", "{la2}l", "0"]));
    wait_until("they wait", || clustered.nodes[0].client().info("clients", "blocked_clients") == "4");
    let to = id(&clustered.nodes[1]);
    for node in [1, 0] {
        ok(&mut clustered.nodes[node].client(), &format!("CLUSTER SETSLOT 0 NODE {to}"));
    }
    for client in &mut waiting {
        assert_eq!(client.reply().text(), format!("MOVED 0 127.0.0.1:{}", clustered.nodes[1].port));
    }
}

/// What a node says of itself is what clients hear of it, at itself and at others, from kvcore as from redis-server.
#[test]
fn others_hear_what_a_node_announces() {
    let clustered = Clustered::with(&[KVCORE, REDIS, KVCORE], 0, &["--bind", "127.0.0.1 127.0.0.2 127.0.0.3"]);
    let names = clustered.nodes.iter().map(id).collect::<Vec<_>>();
    for (number, node) in clustered.nodes.iter().enumerate() {
        let mut client = node.client();
        for line in [
            format!("cluster-announce-hostname host-{number}.example"),
            format!("cluster-announce-port {}", 7000 + number),
            format!("cluster-announce-ip 127.0.0.{}", number + 1),
        ] {
            ok(&mut client, &format!("CONFIG SET {line}"));
        }
        // The bus listens where it did.
        let bus = client.run("CONFIG GET cluster-port").items()[1].text();
        ok(&mut client, &format!("CONFIG SET cluster-announce-bus-port {bus}"));
    }
    let shown = |node: &Server| {
        let reply = node.client().run("CLUSTER SLOTS").items();
        reply.iter().map(|range| format!("{:?}", range.items()[2])).collect::<Vec<_>>()
    };
    for (kind, host) in [("ip", "127.0.0.2"), ("hostname", "host-1.example"), ("unknown-endpoint", "")] {
        for node in &clustered.nodes {
            ok(&mut node.client(), &format!("CONFIG SET cluster-preferred-endpoint-type {kind}"));
            wait_until("it has heard of all", || {
                let lines = node.client().run("CLUSTER NODES").text();
                (0..3).all(|other| lines.contains(&format!("{} 127.0.0.{}:{}@", names[other], other + 1, 7000 + other)))
                    && lines.matches("example").count() == 3
            });
        }
        let [first, second, third] = [0, 1, 2].map(|node| shown(&clustered.nodes[node]));
        assert!(first == second && third == second, "{kind}: {first:?}\n{second:?}\n{third:?}");
        // This key is the second node's.
        let redirects = clustered.nodes.iter().step_by(2).map(|node| node.client().run("GET hello2").text());
        for redirect in redirects {
            assert!(redirect.starts_with("MOVED ") && redirect.ends_with(&format!(" {host}:7001")), "{redirect}");
        }
    }
    let [redis, kvcore] = [1, 0].map(|node| {
        let shards = clustered.nodes[node].client3().run("CLUSTER SHARDS").items();
        let members = shards.iter().flat_map(|shard| shard.field("nodes").expect("nodes").items());
        let mut members: Vec<String> = members
            .map(|member| {
                let fields = member.pairs().into_iter().filter(|(name, _)| name.text() != "replication-offset");
                format!("{:?}", fields.collect::<Vec<_>>())
            })
            .collect();
        members.sort();
        members
    });
    assert_eq!(kvcore, redis);
}

/// A slot is nobody's: what is served then is decided by directives, as in redis-server.
#[test]
fn what_is_served_while_the_cluster_is_down() {
    let nodes = [lone(REDIS, &[]), lone(KVCORE, &[])];
    for node in &nodes {
        ok(&mut node.client(), "CLUSTER ADDSLOTSRANGE 0 16382");
        ok(&mut node.client(), "CONFIG SET cluster-require-full-coverage no");
        wait_until("it works without the last slot", || state(node) == "ok");
        ok(&mut node.client(), "SET key value");
        ok(&mut node.client(), "CONFIG SET cluster-require-full-coverage yes");
        ok(&mut node.client(), "CLUSTER SAVECONFIG");
        ok(&mut node.client(), "CLUSTER DELSLOTS 16382");
        wait_until("it does not any more", || state(node) == "fail");
    }
    for setting in [
        "cluster-allow-reads-when-down no",
        "cluster-allow-reads-when-down yes",
        "cluster-allow-pubsubshard-when-down no",
        "cluster-allow-pubsubshard-when-down yes",
    ] {
        for line in ["GET key", "SET key other", "SPUBLISH channel x", "PUBLISH channel x"] {
            let [redis, kvcore] = nodes.each_ref().map(|node| {
                ok(&mut node.client(), &format!("CONFIG SET {setting}"));
                node.client().run(line)
            });
            assert_eq!(kvcore, redis, "{setting}: {line}");
        }
    }
}

/// Replicas share the name of their primary's shard, which stays over restarts. redis-server 7.0 has none, hears nothing of it, and starts from the file.
#[test]
fn shards_have_names() {
    let mut clustered = Clustered::start(&[KVCORE, KVCORE, REDIS, KVCORE, KVCORE, KVCORE], 1);
    let shard = |node: &Server| node.client().run("CLUSTER MYSHARDID").text();
    let (primaries, replicas) = clustered.nodes.split_at(3);
    for replica in replicas {
        let lines = replica.client().run("CLUSTER NODES").text();
        let own = lines.lines().find(|line| line.contains("myself")).expect("a line of its own");
        let primary = primaries.iter().find(|primary| own.contains(&format!(" {} ", id(primary)))).expect("one of them");
        let name = if primary.program == REDIS { id(primary) } else { shard(primary) };
        wait_until("it has the same", || shard(replica) == name);
    }
    let names: BTreeSet<String> = [0, 1, 3, 4, 5].map(|node| shard(&clustered.nodes[node])).into();
    assert!(names.len() == 3 && names.iter().all(|name| name.len() == 40), "{names:?}");
    let name = shard(&clustered.nodes[0]);
    clustered.nodes[0].kill();
    let file = std::fs::read_to_string(clustered.nodes[0].dir.path().join("nodes.conf")).expect("it is there");
    assert_eq!(file.matches(&format!(",,shard-id={name} myself,")).count(), 1, "{file}");
    clustered.nodes[0].start_again();
    assert_eq!(shard(&clustered.nodes[0]), name);
    let copy = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(copy.path(), &file).expect("written");
    let redis = lone(REDIS, &["--cluster-config-file", &copy.path().to_string_lossy()]);
    let lines = redis.client().run("CLUSTER NODES").text();
    assert!(lines.lines().count() == 6 && !lines.contains("shard-id"), "{lines}");
    assert!(!clustered.nodes[2].log().contains("unknown extension"), "{}", clustered.nodes[2].log());
}

/// `cluster-allow-cross-slot`: as long as this node has all of them.
#[test]
fn commands_may_span_slots_if_wanted() {
    let clustered = Clustered::start(&[KVCORE, KVCORE, KVCORE], 0);
    let mut client = clustered.nodes[0].client();
    // Slots 0, 100 and 5000; 6000 is the second node's.
    let keys = ["{0}a", "{100}a", "{5000}a", "{6000}a"].map(keyed);
    let [first, second, third, foreign] = &keys;
    assert!(client.run(&format!("MSET {first} 1 {second} 2")).text().starts_with("CROSSSLOT"));
    ok(&mut client, "CONFIG SET cluster-allow-cross-slot yes");
    ok(&mut client, &format!("MSET {first} 1 {second} 2 {third} 3"));
    assert_eq!(client.run(&format!("MGET {third} {first}")).items().iter().map(Value::text).collect::<Vec<_>>(), ["3", "1"]);
    ok(&mut client, "MULTI");
    client.run(&format!("INCR {first}"));
    client.run(&format!("INCR {third}"));
    assert_eq!(client.run("EXEC").items().iter().map(Value::integer).collect::<Vec<_>>(), [2, 4]);
    assert!(client.run(&format!("MGET {first} {foreign}")).text().starts_with("MOVED 6000 "));
}

/// nodes.conf belongs to one node, and a damaged one is not guessed at.
#[test]
fn a_state_file_that_is_used_or_damaged_is_refused() {
    let node = lone(KVCORE, &[]);
    let file = node.dir.path().join("nodes.conf");
    let copy = tempfile::tempdir().expect("a directory");
    let run = |file: &std::path::Path| {
        let (code, text) = Server::kvcore_to_its_end(
            copy.path(),
            1,
            &["--cluster-enabled", "yes", "--cluster-config-file", &file.to_string_lossy(), "--port", "0", "--cluster-port", "1"],
        );
        assert_eq!(code, Some(1), "{text}");
        text
    };
    assert!(run(&file).contains("is already used by a different Redis Cluster node"));
    let damaged = copy.path().join("damaged.conf");
    std::fs::write(&damaged, "0123 127.0.0.1:1@2 myself,master - 0 0 0 connected\n").expect("written");
    assert!(run(&damaged).contains("line 1: '0123' is no node's name"));
}

/// redis-py, ioredis and node-redis, which ask a node for the map of the cluster and then go to the right ones by themselves.
fn use_with_clients(port: u16) {
    python(port, "cluster.py", &["key"]);
    node(port, "cluster.js", &["key"]);
}

fn benchmark(port: u16, args: &[&str]) {
    let output = Command::new("redis-benchmark")
        .args(["-p", &port.to_string(), "-t", "set,get", "-n", "20000", "-r", "1000", "-P", "4", "-q"])
        .args(args)
        .output()
        .expect("redis-benchmark is installed");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && text.matches(" requests per second").count() == 2, "{text}");
}

#[test]
fn real_clients_of_clusters_find_their_way() {
    let clustered = Clustered::start(&[KVCORE, REDIS, KVCORE], 0);
    for node in &clustered.nodes {
        use_with_clients(node.port);
        benchmark(node.port, &["--cluster"]);
    }
}

/// `core-ports`, in a cluster of one node that nobody had to create: clients send each command to the core that has the key.
#[test]
fn each_core_can_be_asked_directly() {
    let ports = free_ports(2);
    let base = ports.to_string();
    let node = lone(KVCORE, &["--cluster-single-node", "yes", "--core-ports", "yes", "--core-port-base", &base]);
    wait_until("it works", || state(&node) == "ok");
    for port in [node.port, ports, ports + 1] {
        use_with_clients(port);
    }
    benchmark(ports, &["--cluster"]);
    let mut client = node.client();
    assert_eq!(client.info("stats", "kvcore_remote_commands"), "0");
    // Tools that manage nodes see one, as always.
    assert_eq!(client.run("CLUSTER NODES").text().lines().count(), 1);
    assert!(redis_cli(&["--cluster", "check", &address(&node)]).contains("[OK] All 16384 slots covered."));
    // Whoever asks the wrong core is served all the same.
    benchmark(ports, &[]);
    assert_ne!(client.info("stats", "kvcore_remote_commands"), "0");
}

/// Nodes tell each other of their cores' ports; redis-server is not told, and names the common ones.
#[test]
fn the_ports_of_cores_are_known_to_other_nodes() {
    let (nodes, ports): (Vec<Server>, Vec<u16>) = (0..2)
        .map(|_| {
            let ports = free_ports(2);
            (lone(KVCORE, &["--core-ports", "yes", "--core-port-base", &ports.to_string()]), ports)
        })
        .unzip();
    let clustered = Clustered::of(nodes.into_iter().chain([lone(REDIS, &[])]).collect(), 0);
    let named = |node: &Server| {
        let ranges = node.client().run("CLUSTER SLOTS").items();
        ranges.iter().map(|range| range.items()[2].items()[1].integer() as u16).collect::<BTreeSet<u16>>()
    };
    let [first, second, redis] = [0, 1, 2].map(|node| clustered.nodes[node].port);
    let all = BTreeSet::from([ports[0], ports[0] + 1, ports[1], ports[1] + 1, redis]);
    clustered.nodes[..2].iter().for_each(|node| wait_until("it knows them", || named(node) == all));
    assert_eq!(named(&clustered.nodes[2]), BTreeSet::from([first, second, redis]));
    clustered.nodes.iter().for_each(|node| use_with_clients(node.port));
}
