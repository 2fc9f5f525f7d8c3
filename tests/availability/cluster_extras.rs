//! What clusters of later servers have, too: several databases, the use of each slot, a scan through all nodes. No installed server knows these, so that
//! expected replies are written out.

use crate::harness::clusters::{Clustered, address, id, lone, state};
use crate::harness::{self, Client, Program, Server, Value, ok, wait_until};
use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::time::{Duration, Instant};

const KVCORE: Program = Program::Kvcore { cores: 2 };
const SINGLE: [&str; 2] = ["--cluster-single-node", "yes"];

fn select(client: &mut Client, db: usize) -> &mut Client {
    ok(client, &format!("SELECT {db}"));
    client
}

/// The values that these keys have in databases 0 to 3.
fn in_all(node: &Server, key: &str) -> Vec<String> {
    let mut client = node.client();
    client.run("READONLY");
    (0..4).map(|db| select(&mut client, db).run(&format!("GET {key}")).to_string()).collect()
}

/// The missing destination was taken for a key on the other node, and samples got TRYAGAIN until the slot had moved.
#[test]
fn only_rules_that_hold_delay_samples_while_their_slot_moves() {
    let nodes = &Clustered::with(&[KVCORE; 3], 0, &[]).nodes;
    let [mut source, mut target] = [0, 1].map(|at| nodes[at].client());
    for key in ["raw", "expired", "deleted", "kept"] {
        ok(&mut source, &format!("TS.CREATE {{la2}}{key}"));
    }
    for key in ["expired", "deleted", "kept"] {
        ok(&mut source, &format!("TS.CREATERULE {{la2}}raw {{la2}}{key} AGGREGATION sum 10"));
    }
    source.run("PEXPIRE {la2}expired 1");
    source.run("DEL {la2}deleted");
    wait_until("it has expired", || source.run("EXISTS {la2}expired").integer() == 0);
    let open = format!("CLUSTER SETSLOT 0 MIGRATING {}", id(&nodes[1]));
    let migrate = |key: &str| format!("MIGRATE 127.0.0.1 {} {{la2}}{key} 0 5000", nodes[1].port);
    ok(&mut target, &format!("CLUSTER SETSLOT 0 IMPORTING {}", id(&nodes[0])));
    ok(&mut source, &open);
    assert_eq!(source.run("TS.ADD {la2}raw 1 5"), Value::Integer(1));
    // A move that is called off and begun again does not end the rule whose destination has left.
    for line in [&migrate("kept"), "CLUSTER SETSLOT 0 STABLE", &open] {
        ok(&mut source, line);
    }
    assert!(source.run("TS.ADD {la2}raw 2 5").text().starts_with("TRYAGAIN"));
    ok(&mut source, &migrate("raw"));
    let mut asking = |line: &str| {
        ok(&mut target, "ASKING");
        target.run(line)
    };
    assert_eq!(asking("TS.ADD {la2}raw 11 1"), Value::Integer(11));
    assert_eq!(asking("TS.GET {la2}kept").items()[1].text(), "5");
}

/// redis-cli moves only database 0, and the source deleted the others' keys when the target took the slot.
#[test]
fn a_slot_stays_open_until_all_databases_have_moved() {
    let nodes = &Clustered::with(&[KVCORE; 3], 0, &["--cluster-databases", "4"]).nodes;
    let [from, to] = [&nodes[0], &nodes[1]];
    let mut source = from.client();
    for db in [0, 2] {
        ok(select(&mut source, db), "SET {la2}k kept");
    }
    let reshard = format!("reshard {} --cluster-from {} --cluster-to {} --cluster-slots 1", address(from), id(from), id(to));
    for words in [reshard, format!("fix {}", address(from))] {
        let output = Command::new("redis-cli").args(["--cluster-yes", "--cluster"]).args(words.split(' ')).output().unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(!output.status.success() && printed.contains("in databases other than 0"), "{words}: {printed}");
        assert!(select(&mut source, 0).run("GET {la2}k").text().starts_with("ASK 0 "), "{words}");
        assert_eq!(select(&mut source, 2).run("GET {la2}k").text(), "kept", "{words}");
    }
    ok(&mut source, &format!("MIGRATE 127.0.0.1 {} {{la2}}k 2 5000", to.port));
    assert!(to.client().run("CLUSTER SETSLOT 0 STABLE").text().starts_with("ERR This node still has keys"));
    for node in [to, from] {
        ok(&mut node.client(), &format!("CLUSTER SETSLOT 0 NODE {}", id(to)));
    }
    let kept = Value::bulk("kept").to_string();
    assert_eq!(in_all(to, "{la2}k"), [&kept, "null", &kept, "null"]);
}

/// `cluster-databases`: {la2} is slot 0, which moves as a whole and key by key, with a replica behind it, and survives kill -9.
#[test]
fn slots_have_several_databases() {
    let extra = ["--cluster-databases", "4", "--appendonly", "yes", "--appendfsync", "always"];
    let nodes = [KVCORE, KVCORE, Program::Kvcore { cores: 1 }, KVCORE, KVCORE, KVCORE];
    let mut clustered = Clustered::with(&nodes, 1, &extra);
    let (from, to) = (&clustered.nodes[0], &clustered.nodes[1]);
    let mut client = from.client();
    for db in 0..4 {
        ok(select(&mut client, db), &format!("SET {{la2}}k {db}"));
        (0..db).for_each(|key| ok(&mut client, &format!("SET {{la2}}{key} {db}")));
    }
    assert_eq!(client.run("SELECT 4").text(), "ERR DB index is out of range");
    assert_eq!(client.run("SWAPDB 0 1").text(), "ERR SWAPDB is not allowed in cluster mode");
    assert_eq!(client.run("CLUSTER COUNTKEYSINSLOT 0"), Value::Integer(4));
    assert_eq!(client.run("MOVE {la2}0 0"), Value::Integer(1));
    assert_eq!(client.run("COPY {la2}1 {la2}c DB 2"), Value::Integer(1));
    assert_eq!(client.run("CLUSTER GETKEYSINSLOT 0 9").items().len(), 3);
    assert_eq!(client.run("CLUSTER SLOT-STATS SLOTSRANGE 0 0").items()[0].items()[1].items()[1], Value::Integer(11));
    ok(&mut client, "FLUSHDB");
    ok(select(&mut client, 0), "FLUSHDB");
    assert!(client.run("CLUSTER FLUSHSLOTS").text().starts_with("ERR DB must be empty"));
    let held = client.run(&format!("CLUSTER SETSLOT 0 NODE {}", id(to)));
    assert!(held.text().contains("while I still hold keys"), "{held}");

    // As a whole, while a client writes.
    ok(&mut client, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 100 NODE {}", id(to)));
    let (mut count, mut last) = (0, select(&mut client, 3).run("INCR {la2}n"));
    while !last.is_error() {
        count = last.integer();
        last = client.run("INCR {la2}n");
    }
    assert!(last.text().starts_with("MOVED 0 "), "{last}");
    assert_eq!(in_all(to, "{la2}n"), ["null", "null", "null", &Value::bulk(count.to_string()).to_string()]);
    let expected = in_all(to, "{la2}k");
    assert_eq!(expected[1..3], [Value::bulk("1").to_string(), Value::bulk("2").to_string()]);
    wait_until("they are gone", || {
        (0..4).all(|db| select(&mut from.client(), db).run("CLUSTER COUNTKEYSINSLOT 0") == Value::Integer(0))
    });

    // Back, key by key.
    let (to, from, mut client) = (from, to, to.client());
    ok(&mut to.client(), &format!("CLUSTER SETSLOT 0 IMPORTING {}", id(from)));
    ok(&mut client, &format!("CLUSTER SETSLOT 0 MIGRATING {}", id(to)));
    let migrate = |client: &mut Client, key: &str, db| {
        ok(select(client, db), &format!("MIGRATE 127.0.0.1 {} {{la2}}{key} {db} 5000", to.port));
    };
    migrate(&mut client, "k", 1);
    assert!(client.run("GET {la2}k").text().starts_with("ASK 0 "));
    assert_eq!(client.run("MOVE {la2}0 2").text(), "TRYAGAIN Multiple keys request during rehashing of slot");
    assert_eq!(select(&mut client, 2).run("GET {la2}k").text(), "2");
    for db in [1, 2, 3] {
        let keys = select(&mut client, db).run("CLUSTER GETKEYSINSLOT 0 99").items();
        keys.iter().for_each(|key| migrate(&mut client, key.text().trim_start_matches("{la2}"), db));
    }
    for node in [to, from] {
        ok(&mut node.client(), &format!("CLUSTER SETSLOT 0 NODE {}", id(to)));
    }
    assert_eq!(in_all(to, "{la2}k"), expected);
    let replica = clustered.nodes.iter().skip(3).find(|node| {
        let info = node.client().run("INFO replication").text();
        info.contains(&format!("master_port:{}\r\n", to.port))
    });
    let replica = replica.expect("it has a replica");
    harness::following::caught_up(to, &[replica]);
    assert_eq!(in_all(replica, "{la2}k"), expected);
    clustered.nodes[0].kill();
    clustered.nodes[0].start_again();
    clustered.settle();
    assert_eq!(in_all(&clustered.nodes[0], "{la2}k"), expected);
}

/// The figures of a slot, without those that are 0, and without the time, which is only seen to be there.
fn used(client: &mut Client, slot: u16) -> BTreeMap<String, i64> {
    let reply = client.run(&format!("CLUSTER SLOT-STATS SLOTSRANGE {slot} {slot}")).items();
    let pairs = reply[0].items()[1].items();
    let figures = pairs.chunks(2).map(|pair| (pair[0].text(), pair[1].integer())).filter(|(_, figure)| *figure > 0);
    figures.filter(|(name, _)| name != "cpu-usec").collect()
}

/// `cluster-slot-stats-enabled`: bytes are those that Valkey counts for the same commands.
#[test]
fn the_use_of_each_slot_is_counted() {
    for cores in [1, 3] {
        let node = lone(Program::Kvcore { cores }, &SINGLE);
        wait_until("it works", || state(&node) == "ok");
        let mut client = node.client();
        let figures = |figures: &[(&str, i64)]| figures.iter().map(|(name, figure)| ((*name).to_owned(), *figure)).collect();
        // Slot 12539.
        ok(&mut client, "SET key value");
        assert_eq!(used(&mut client, 12539), figures(&[("key-count", 1)]));
        assert!(client.run("CLUSTER SLOT-STATS ORDERBY cpu-usec").text().contains("Unrecognized sort metric"));
        ok(&mut client, "CONFIG SET cluster-slot-stats-enabled yes");
        ok(&mut client, "SET key value");
        let set = [("key-count", 1), ("network-bytes-in", 33), ("network-bytes-out", 5)];
        assert_eq!(used(&mut client, 12539), figures(&set), "{cores} cores");
        client.run("GET key");
        ok(&mut client, "MULTI");
        client.run("DEL key");
        client.run("EXEC");
        let both = [("network-bytes-in", 33 + 22 + 22), ("network-bytes-out", 5 + 11 + 4)];
        assert_eq!(used(&mut client, 12539), figures(&both), "{cores} cores");
        // A client that waits, and a subscriber: slots 13907 and 10328.
        let (mut waiting, mut subscriber) = (node.client(), node.client());
        waiting.send(&["BLPOP", "0", "0"]);
        wait_until("it waits", || node.client().info("clients", "blocked_clients") == "1");
        client.run("RPUSH 0 x");
        waiting.reply();
        assert_eq!(used(&mut client, 13907), figures(&[("network-bytes-in", 29 + 29), ("network-bytes-out", 4 + 18)]));
        subscriber.run("SSUBSCRIBE channel");
        client.run("SPUBLISH channel hello");
        subscriber.message();
        assert_eq!(used(&mut client, 10328)["network-bytes-out"], 38 + 4 + 42);
        // The slots that are used most come first, then those with the smaller number.
        let shown = |client: &mut Client, rest: &str| {
            let reply = client.run(&format!("CLUSTER SLOT-STATS ORDERBY {rest}")).items();
            reply.iter().map(|slot| slot.items()[0].integer()).collect::<Vec<_>>()
        };
        assert_eq!(shown(&mut client, "network-bytes-in LIMIT 3"), [12539, 10328, 13907]);
        assert_eq!(shown(&mut client, "network-bytes-in ASC LIMIT 3"), [0, 1, 2]);
        ok(&mut client, "CONFIG RESETSTAT");
        assert_eq!(shown(&mut client, "network-bytes-out LIMIT 2"), [0, 1]);
        assert_eq!(shown(&mut client, "key-count").len(), 16384);
        for wrong in ["x", "key-count LIMIT 0", "key-count LIMIT 1 LIMIT 1", "key-count ASC DESC", "key-count x", "memory-bytes"]
        {
            assert!(client.run(&format!("CLUSTER SLOT-STATS ORDERBY {wrong}")).is_error(), "{wrong}");
        }
        assert!(client.run("CLUSTER SLOT-STATS SLOTSRANGE 2 1").text().contains("is greater than end slot number"));
    }
}

/// CLUSTERSCAN goes through all nodes, also when a slot moves meanwhile.
#[test]
fn a_scan_goes_through_the_whole_cluster() {
    let clustered =
        Clustered::with(&[KVCORE, Program::Kvcore { cores: 1 }, Program::Kvcore { cores: 3 }], 0, &["--cluster-databases", "2"]);
    let mut client = clustered.client();
    let keys: BTreeSet<String> =
        (0..1000).map(|key| if key % 4 == 0 { format!("{{la2}}{key}") } else { format!("k{key}") }).collect();
    keys.iter().for_each(|key| assert_eq!(client.run(&format!("SET {key} v")), Value::ok()));
    client.run("RPUSH {la2}list x");
    let mut scan = |options: &str, each: &mut dyn FnMut(usize)| {
        let (mut cursor, mut found, mut calls) = ("0".to_owned(), Vec::new(), 0);
        loop {
            let reply = client.run(&format!("CLUSTERSCAN {cursor} {options}")).items();
            cursor = reply[0].text();
            found.extend(reply[1].items().iter().map(Value::text));
            calls += 1;
            if cursor == "0" {
                return (found, calls);
            }
            each(calls);
        }
    };
    for (options, calls_max) in [("", 500), ("COUNT 1", 5000), ("COUNT 100000", 4)] {
        let (found, calls) = scan(&format!("TYPE string {options}"), &mut |_| {});
        assert_eq!((found.len(), found.into_iter().collect()), (keys.len(), keys.clone()), "{options}");
        assert!(calls <= calls_max, "{options}: {calls} calls");
    }
    let of_slot_0 = keys.iter().filter(|key| key.starts_with("{la2}")).count();
    for options in ["SLOT 0 TYPE string", "MATCH {la2}* TYPE string", "SLOT 0 MATCH {la2}* TYPE STRING COUNT 7"] {
        assert_eq!(scan(options, &mut |_| {}).0.len(), of_slot_0, "{options}");
    }
    assert_eq!(scan("MATCH *list", &mut |_| {}).0, ["{la2}list"]);
    assert_eq!(scan("SLOT 1 MATCH {la2}*", &mut |_| {}), (vec![], 1));
    // In the midst of slot 0 it goes to another node.
    let (from, to) = (&clustered.nodes[0], &clustered.nodes[1]);
    let (found, _) = scan("COUNT 20", &mut |call| {
        if call == 5 {
            ok(&mut from.client(), &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 0 NODE {}", id(to)));
            wait_until("it has moved", || from.client().run("GET {la2}").is_error());
        }
    });
    assert!(found.into_iter().collect::<BTreeSet<_>>().is_superset(&keys));

    let node = lone(KVCORE, &SINGLE);
    wait_until("it works", || state(&node) == "ok");
    for (line, error) in [
        ("x", "ERR Invalid cursor"),
        ("0-{06S}", "ERR Invalid cursor"),
        ("0 x", "ERR syntax error"),
        ("0 COUNT 0", "ERR syntax error"),
        ("0 TYPE x", "ERR unknown type name 'x'"),
        ("0 SLOT 20000", "ERR Invalid or out of range slot"),
        ("0 SLOT 1 SLOT 1", "ERR SLOT option can only be specified once"),
        ("0-{06S}-0 SLOT 1", "ERR Cursor slot mismatch with SLOT argument"),
    ] {
        assert_eq!(node.client().run(&format!("CLUSTERSCAN {line}")).text(), error, "{line}");
    }
    let outside = Server::kvcore(1, &[]);
    assert_eq!(outside.client().run("CLUSTERSCAN 0").text(), "ERR This instance has cluster support disabled");
}

#[test]
fn a_replica_sends_scripts_that_declare_writes_to_its_primary() {
    let clustered = Clustered::with(&[KVCORE; 6], 1, &[]);
    let replies = clustered.nodes[3..].iter().map(|replica| {
        let mut client = replica.client();
        client.run("READONLY");
        ["#!lua flags=no-writes\nreturn 1", "#!lua\nreturn 1"]
            .map(|script| client.command(&["EVAL", script, "1", "{la2}"]).to_string())
    });
    let served: Vec<_> = replies.filter(|[reads, _]| reads == ":1").collect();
    assert!(matches!(&served[..], [[_, writes]] if writes.starts_with("-MOVED 0 ")), "{served:?}");
}

/// Regression: the slot was closed for counting its keys, and only the command's second step opened it again.
#[test]
fn a_slot_opens_again_if_the_client_of_setslot_has_gone() {
    let node = lone(KVCORE, &SINGLE);
    let [mut holds, mut gives, mut client] = [(); 3].map(|()| node.client());
    wait_until("the cluster is up", || !client.run("SET {la2} 1").is_error());
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    holds.send(&["MIGRATE", "127.0.0.1", &silent.local_addr().expect("bound").port().to_string(), "{la2}", "0", "100000"]);
    let migration = silent.accept().expect("MIGRATE holds the key");
    let giver = gives.run("CLIENT ID").integer();
    gives.send(&["CLUSTER", "SETSLOT", "0", "NODE", &id(&node)]);
    wait_until("it waits", || client.run("CLIENT LIST").text().contains("cmd=cluster|setslot"));
    assert_eq!(client.run(&format!("CLIENT KILL ID {giver}")).integer(), 1);
    wait_until("it has gone", || !client.run("CLIENT LIST").text().contains("cmd=cluster|setslot"));
    drop((migration, silent));
    assert!(holds.reply().is_error());
    wait_until("the slot is open", || client.run("GET {la2}") == Value::bulk("1"));
}

/// Regression: the keys were removed slot by slot, and not from slots that the node had been given meanwhile.
#[test]
fn a_replica_that_is_reset_keeps_no_key() {
    let options = ["--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0"];
    let (primary, node) = (lone(KVCORE, &[&options[..], &SINGLE].concat()), lone(KVCORE, &options));
    let mut client = node.client();
    ok(&mut primary.client(), "DEBUG POPULATE 100000");
    let bus_port = primary.client().run("CONFIG GET cluster-port").items()[1].text();
    ok(&mut client, &format!("CLUSTER MEET 127.0.0.1 {} {bus_port}", primary.port));
    wait_until("it knows the primary", || !client.run(&format!("CLUSTER REPLICATE {}", id(&primary))).is_error());
    node.linked();
    ok(&mut client, "CLUSTER RESET");
    ok(&mut client, "CLUSTER ADDSLOTSRANGE 0 16383");
    wait_until("it serves", || !client.run("SET new 1").is_error());
    assert_eq!(client.run("DBSIZE").integer(), 1);
}

/// Regression: keys that the transaction had borrowed were not counted, so a node with keys could give up its slots.
#[test]
fn a_transaction_does_not_hide_its_keys_from_the_cluster() {
    let node = lone(KVCORE, &SINGLE);
    let mut client = node.client();
    wait_until("the cluster is up", || !client.run("SET {la2} 1").is_error());
    for (first, second) in ["GET {la2}", "DBSIZE"].into_iter().flat_map(|it| [(it, "RESET"), (it, "COUNTKEYSINSLOT 0")]) {
        ["MULTI", first, &format!("CLUSTER {second}")].into_iter().for_each(|line| _ = client.run(line));
        assert!(client.run("EXEC").items()[1].is_error(), "{first}, {second}");
    }
}

/// Sends `command` and, `delay_us` later, a write of `key` on another connection. Exactly one of the two may succeed.
#[track_caller]
fn race(clients: &mut [Client; 2], command: &[&str], key: &str, delay_us: u64) {
    clients[0].send(command);
    let until = Instant::now() + Duration::from_micros(delay_us);
    while Instant::now() < until {}
    let (written, decided) = (clients[1].command(&["SET", key, "1"]), clients[0].reply());
    assert_ne!(written.is_error(), decided.is_error(), "{command:?}: {decided}; SET: {written}");
}

/// Regression: any new slot map reopened a slot whose keys had been counted, and only SETSLOT closed one.
#[test]
fn no_write_slips_into_a_slot_that_is_given_up_as_empty() {
    for cores in [1, 3] {
        let clustered = Clustered::with(&[Program::Kvcore { cores }; 3], 0, &[]);
        let (from, to) = (&clustered.nodes[0], id(&clustered.nodes[1]));
        let (mut clients, mut other) = ([from.client(), from.client()], from.client());
        let slots: BTreeMap<i64, u64> =
            (0..900).map(|key| (other.run(&format!("CLUSTER KEYSLOT {key}")).integer(), key)).collect();
        for (slot, key) in slots.range(..5000) {
            other.send(&["CLUSTER", "SETSLOT", "5000", "STABLE"]);
            race(&mut clients, &["CLUSTER", "SETSLOT", &slot.to_string(), "NODE", &to], &key.to_string(), *key);
            assert!(!other.reply().is_error());
        }
        for command in ["FLUSHSLOTS", "RESET"] {
            let node = lone(Program::Kvcore { cores }, &SINGLE);
            wait_until("the node serves", || !node.client().run("GET k").is_error());
            race(&mut [node.client(), node.client()], &["CLUSTER", command], "k", 100);
        }
    }
}

/// Transactions of a pipeline travel together, so their slot can change hands while they are under way.
#[test]
fn a_pipelined_transaction_runs_whole_or_is_redirected_whole() {
    let clustered = Clustered::with(&[Program::Kvcore { cores: 3 }; 3], 0, &[]);
    let (from, to) = (&clustered.nodes[0], id(&clustered.nodes[1]));
    let (mut client, mut admin) = (from.client(), from.client());
    let slots: BTreeMap<i64, u64> = (0..90).map(|tag| (admin.run(&format!("CLUSTER KEYSLOT {tag}")).integer(), tag)).collect();
    for (slot, tag) in slots.range(..5000) {
        let transaction = format!("MULTI\r\nINCR {{{tag}}}a\r\nDEL {{{tag}}}a {{{tag}}}b\r\nEXEC\r\n");
        client.send_raw(transaction.repeat(100).as_bytes());
        ok(&mut admin, &format!("CLUSTER SETSLOT {slot} MIGRATING {to}"));
        for _ in 0..100 {
            match [(); 4].map(|()| client.reply()) {
                [.., Value::Array(replies)] => assert_eq!(replies, [Value::Integer(1), Value::Integer(1)]),
                [.., refusal] => assert!(["ASK", "EXECABORT"].iter().any(|code| refusal.text().starts_with(code)), "{refusal}"),
            }
        }
        assert_eq!(admin.run(&format!("CLUSTER COUNTKEYSINSLOT {slot}")).integer(), 0);
    }
}

#[test]
fn slots_reopen_after_a_refusal_in_a_transaction_and_without_a_client() {
    let node = lone(KVCORE, &SINGLE);
    let mut client = node.client();
    wait_until("the node serves", || !client.run("SET k 1").is_error());
    for _ in 0..50 {
        let mut leaving = node.client();
        leaving.send(&["CLUSTER", "FLUSHSLOTS"]);
        leaving.reset();
    }
    let replies = client.pipeline(&[vec!["MULTI"], vec!["CLUSTER", "FLUSHSLOTS"], vec!["ECHO", "next"], vec!["EXEC"]]);
    assert!(replies[3].items()[0].text().starts_with("ERR DB must be empty") && replies[3].items()[1].text() == "next");
    for key in ["a", "b", "c", "d"] {
        wait_until("the slot is open", || !client.command(&["SET", key, "2"]).is_error());
    }
}

/// Regression: a shard that was lent at that moment counted as not empty.
#[test]
fn a_transaction_without_keys_waits_for_lent_shards() {
    let node = lone(KVCORE, &[]);
    let (mut client, mut other) = (node.client(), node.client());
    for _ in 0..30 {
        other.send_raw("DBSIZE\r\n".repeat(50).as_bytes());
        let replies = client.pipeline(&[vec!["MULTI"], vec!["CLUSTER", "RESET"], vec!["EXEC"]]);
        assert_eq!(replies[2].items(), [Value::ok()]);
        (0..50).for_each(|_| assert_eq!(other.reply(), Value::Integer(0)));
    }
}
