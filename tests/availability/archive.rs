//! Continuous backup, and restores to a moment. `archive_stores.rs` has the stores that fail.

use crate::archive_undo::{PARTIAL, expect};
use crate::harness::archive::{Archive, next_moment, patiently, unix_second};
use crate::harness::clusters::{Clustered, address, id, lone, redis_cli};
use crate::harness::following::{FOLLOWING, ONE, REDIS, TWO};
use crate::harness::{Client, Ends, PATIENCE, Random, Server, Value, fill, free_port, http, ok, seed};
use crate::majority_group::{ALL, ALWAYS, Group, ask, exchange};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

pub(crate) const BASE: &str = "is complete";

pub(crate) fn archived(server: &Server, options: &[&str]) -> Archive {
    let mut archive = Archive::new();
    archive.follow(&[server.port], options);
    archive.logs(BASE, 1);
    archive
}

#[test]
fn a_flush_and_a_mass_deletion_are_found_and_undone() {
    let primary = Server::following(TWO, &[]);
    let mut client = primary.client();
    fill(&primary);
    let mut archive = archived(&primary, &[]);
    client.run("TS.ADD series * 1");
    client.run("JSON.SET document $ [1]");
    ok(&mut client, "SELECT 3");
    let orders: Vec<Vec<String>> =
        (0..1500).map(|n| ["SET", &format!("order:{n}"), "old", "EX", "9000"].map(str::to_owned).to_vec()).collect();
    client.pipeline(&orders);
    client.run("PUBLISH news 1");
    let digest = primary.digest();
    let whole = next_moment(&[&primary]);
    client.command(&["UNLINK".to_owned()].into_iter().chain((0..1200).map(|n| format!("order:{n}"))).collect::<Vec<_>>());
    let thinned = next_moment(&[&primary]);
    ok(&mut client, "FLUSHALL");
    ok(&mut client, "SET order:7 new");
    next_moment(&[&primary]);
    archive.stop();

    let found = archive.ask(&["--deletions"]).unwrap();
    let [deleted, flushed] = found.lines().map(|line| line.split_once("  ").unwrap()).collect::<Vec<_>>()[..] else {
        panic!("{found}")
    };
    assert_eq!([deleted.1, flushed.1], ["1200 keys deleted, such as \"order:0\"", "FLUSHALL"]);
    let restored = archive.restore(deleted.0);
    assert_eq!(restored.server.digest(), digest);
    assert_eq!(restored.server.info("master_replid2"), "0".repeat(40), "it must not continue the history");
    assert_eq!(archive.restore(whole).server.digest(), digest);
    assert_eq!(archive.restore(flushed.0).server.digest(), archive.restore(thinned).server.digest());
    assert_eq!(archive.restore("latest").server.digest(), primary.digest());

    let into = address(&primary);
    let undo = ["--to", deleted.0, "--into", &into, "--keys", "order:*"];
    let said = expect(&archive, &undo, PARTIAL);
    assert!(said.starts_with("Copied 1499 keys") && said.contains("1 more exist now") && said.contains("\"order:7\""), "{said}");
    assert_eq!(client.run("MGET order:7 order:8").items(), [Value::bulk("new"), Value::bulk("old")]);
    assert!((8000..9000).contains(&client.run("TTL order:8").integer()));
    archive.ask(&[&undo[..], &["--replace"]].concat()).unwrap();
    assert_eq!((client.run("GET order:7"), client.run("DBSIZE")), (Value::bulk("old"), Value::Integer(1500)));

    assert!(archive.ask(&["--check"]).unwrap().contains("A node has loaded 1 keys"));
    for (moment, why) in [(whole - 1000, "before the first restore point"), (whole + 1000, "after the last restore point")] {
        assert!(archive.try_restore(moment, &[]).unwrap_err().contains(why));
    }
    let used = archive.try_restore(whole, &[]).unwrap();
    assert!(archive.ask(&["--to", "latest", "--dir", &used.path().to_string_lossy()]).unwrap_err().contains("already"));
}

/// With other names for the append-only files, the node that loads the data began empty, and the undo reported success with no key.
#[test]
fn a_running_nodes_configuration_can_be_given_to_a_restore() {
    let primary = Server::following(ONE, &["--databases", "20"]);
    let mut client = primary.client();
    ok(&mut client, "SELECT 19");
    ok(&mut client, "DEBUG POPULATE 4000 key 1000");
    let mut archive = archived(&primary, &[]);
    let digest = primary.digest();
    let moment = next_moment(&[&primary]).to_string();
    ok(&mut client, "FLUSHALL");
    archive.stop();

    let pidfile = primary.dir.path().join("node.pid");
    let config = primary.dir.path().join("given.conf");
    let into = address(&primary);
    let undo = ["--to", &moment, "--into", &into, "--keys", "*", "--node-config", &config.to_string_lossy()];
    let own =
        format!("pidfile {}\nmetrics-port {}\nrequirepass secret\nrename-command dump \"\"\n", pidfile.display(), primary.port);
    let lines = [
        format!("databases 20\nappendfilename shop.aof\nappenddirname log\nreplicaof 127.0.0.1 {}\n", primary.port),
        "cluster-enabled yes\ncluster-databases 20\nmaxmemory 1mb\nmaxmemory-policy allkeys-lru\nlist-max-ziplist-size -1\n"
            .to_owned(),
        "databases 20\nmaxmemory 3mb\ntiering-dir .\ntiering-max-bytes 64mb\n".to_owned(),
    ];
    std::fs::write(&pidfile, "1").unwrap();
    for lines in lines {
        std::fs::write(&config, lines + &own).unwrap();
        assert!(archive.ask(&undo).unwrap().starts_with("Copied 4000 keys"));
        assert_eq!(primary.digest(), digest);
        assert_eq!(std::fs::read_to_string(&pidfile).unwrap(), "1");
        ok(&mut client, "FLUSHALL");
    }
    std::fs::write(&config, "databases many\n").unwrap();
    assert!(archive.ask(&undo).unwrap_err().contains("databases many"));
    std::fs::write(&config, "").unwrap();
    assert!(archive.ask(&undo).is_err(), "database 19 must not be left out in silence");
}

#[test]
fn the_archiver_is_no_replica_and_needs_few_rights() {
    let metrics = free_port();
    let primary = Server::following(TWO, &["--repl-diskless-sync", "no", "--rdbcompression", "no"]);
    let mut client = primary.client();
    ok(&mut client, "ACL SETUSER archiver on >secret +info +replconf +psync");
    ok(&mut client, "DEBUG POPULATE 9000 key 1000");
    let mut archive = Archive::new();
    let from = format!("redis://archiver:secret@{}", address(&primary));
    archive.follow(&[], &[&from, "--archive-metrics", &format!("127.0.0.1:{metrics}")]);
    archive.logs(BASE, 1);
    assert_eq!(archive.objects("base-").len(), 3);

    ok(&mut client, "SET a 1");
    assert_eq!(client.run("WAIT 1 100"), Value::Integer(0));
    assert_eq!((primary.info("connected_slaves"), client.run("ROLE").items()[2].items()), ("0".to_owned(), vec![]));
    assert!(client.run("FAILOVER").text().contains("requires connected replicas"));
    ok(&mut client, "CONFIG SET min-replicas-to-write 1");
    assert!(client.run("SET a 2").text().starts_with("NOREPLICAS"));
    ok(&mut client, "CONFIG SET min-replicas-to-write 0");

    let moment = next_moment(&[&primary]);
    archive.reaches(moment, 1);
    patiently("the metric has the moment", || {
        let text = http::get(metrics, "/metrics", &[]).body;
        let age = text
            .lines()
            .find_map(|line| line.strip_prefix("kvcore_archive_age_seconds ")?.parse::<i64>().ok())
            .expect("the series");
        unix_second() - age >= moment
    });
    assert_eq!(archive.restore(moment).server.digest(), primary.digest());

    // A stopped archiver holds up neither writes nor a shutdown.
    archive.signal("STOP");
    let value = "v".repeat(1 << 20);
    for _ in 0..20 {
        assert_eq!(client.command(&["SET", "large", &value]), Value::ok());
    }
    ok(&mut client, "CONFIG SET shutdown-timeout 1000");
    let mut primary = primary;
    client.send(&["SHUTDOWN", "NOSAVE"]);
    assert_eq!(primary.wait_for_exit(), Some(0));
}

#[test]
fn servers_that_cannot_be_archived_are_named() {
    let redis = Server::following(REDIS, &[]);
    let stranger = Server::following(ONE, &["--replication-group", "blog"]);
    for (port, why) in [(redis.port, "has no replication-group"), (stranger.port, "WRONGGROUP"), (free_port(), "cannot connect")]
    {
        let mut archive = Archive::new();
        archive.follow(&[port], &["--group", "shop"]);
        archive.logs(why, 1);
        assert!(archive.ask(&["--list"]).unwrap_err().contains("has no archive"));
    }
}

/// The base has a key that expires before the restore. The stream has made it permanent in time.
#[test]
fn an_expiry_in_the_base_does_not_undo_later_writes() {
    let primary = Server::following(ONE, &[]);
    let mut client = primary.client();
    ok(&mut client, "SET kept 1 EX 1000");
    ok(&mut client, "SET soon 1 EX 8");
    let expiry = client.run("EXPIRETIME soon").integer();
    let mut archive = archived(&primary, &[]);
    let is_in_time = client.run("PERSIST soon") == Value::Integer(1);
    archive.stop();
    patiently("the first expiry has passed", || unix_second() > expiry + 1);
    let restored = archive.restore("latest");
    assert_eq!(restored.server.client().run("EXISTS kept soon"), Value::Integer(1 + i64::from(is_in_time)));
}

#[test]
fn a_restart_continues_the_archive_and_an_empty_one_leaves_a_gap() {
    let mut primary = Server::following(TWO, &["--appendonly", "yes"]);
    let mut archive = archived(&primary, &[]);
    ok(&mut primary.client(), "SET life 1");
    let first = next_moment(&[&primary]);
    archive.reaches(first, 1);
    primary.client().send(&["SHUTDOWN"]);
    primary.wait_for_exit();
    primary.start_again();
    archive.logs("archiving the stream", 2);
    next_moment(&[&primary]);
    ok(&mut primary.client(), "SET life 2");
    let second = next_moment(&[&primary]);
    archive.reaches(second, 1);
    assert_eq!(archive.log().matches(BASE).count(), 1);

    primary.kill();
    std::fs::remove_dir_all(primary.dir.path().join("appendonlydir")).unwrap();
    let down = next_moment(&[]) + 1;
    patiently("the gap is two seconds long", || unix_second() > down);
    primary.start_again();
    archive.logs(BASE, 2);
    let third = next_moment(&[&primary]);
    archive.stop();
    let life = |moment| archive.restore(moment).server.client().run("GET life");
    assert_eq!([first, second, third].map(life), [Value::bulk("1"), Value::bulk("2"), Value::Null]);
    assert!(archive.try_restore(down, &[]).unwrap_err().contains("it is in a gap"));
}

/// An archiver that asked before the files were read heard of an empty history, and left a gap. A named pipe holds the start up.
#[test]
fn a_primary_tells_no_history_before_it_has_read_its_files() {
    let mut primary = Server::following(TWO, &["--appendonly", "yes"]);
    primary.kill();
    let port = primary.port;
    let manifest = primary.dir.path().join("appendonlydir/appendonly.aof.manifest");
    let lines = std::fs::read(&manifest).unwrap();
    std::fs::remove_file(&manifest).unwrap();
    assert!(std::process::Command::new("mkfifo").arg(&manifest).status().unwrap().success());
    let early = thread::scope(|scope| {
        let asking = scope.spawn(|| {
            // The kernel closes a killed process's ring, and with it its listener, a moment after the process has ended.
            let ask = |mut client: Client| exchange(&mut client, "REPLCONF TIMELINE 0", Duration::from_secs(3));
            let mut reply = None;
            patiently("the node answers", || {
                reply = Client::connect(port).ok().and_then(ask);
                reply.is_some()
            });
            let mut pipe = std::fs::File::options().write(true).open(&manifest).unwrap();
            std::fs::remove_file(&manifest).and_then(|()| std::fs::write(&manifest, &lines)).unwrap();
            std::io::Write::write_all(&mut pipe, &lines).unwrap();
            reply
        });
        primary.start_again();
        asking.join().unwrap()
    });
    assert!(early.as_ref().is_some_and(|reply| reply.text().starts_with("NOTPRIMARY")), "{early:?}");
    assert!(!primary.client().run("REPLCONF TIMELINE 0").is_error());
}

#[test]
fn writes_that_a_failover_has_lost_are_only_in_the_moments_before_it() {
    let old = Server::following(TWO, &[]);
    let new = Server::following(ONE, &[]);
    new.follow(old.port);
    new.linked();
    let archive = archived(&old, &[]);
    old.client().run("RPUSH list shared");
    crate::harness::following::caught_up(&old, &[&new]);
    new.stand_alone();
    old.client().run("RPUSH list lost");
    let before = next_moment(&[&old]);
    archive.reaches(before, 1);
    old.follow(new.port);
    archive.logs("archiving the stream", 2);
    new.client().run("RPUSH list later");
    let after = next_moment(&[&new]);
    archive.reaches(after, 1);
    let list = |moment| {
        archive.restore(moment).server.client().run("LRANGE list 0 -1").items().iter().map(Value::text).collect::<Vec<_>>()
    };
    assert_eq!([before, after].map(list), [["shared", "lost"], ["shared", "later"]]);
    assert_eq!(archive.log().matches(BASE).count(), 1);
}

/// A write of the model: the seconds in which it was sent and acknowledged.
pub(crate) struct Write {
    pub number: i64,
    sent: i64,
    pub acknowledged: Option<i64>,
}

/// Appends its numbers to a list, and moves a unit between two other keys in the same script, on whichever node takes it.
pub(crate) fn write_on(ports: &[u16], writes: &Mutex<Vec<Write>>, ends: &AtomicBool) {
    let mut client = None;
    for number in (0..).take_while(|_| !ends.load(SeqCst)) {
        thread::sleep(Duration::from_millis(10));
        client = client.or_else(|| Client::connect(ports[number as usize % ports.len()]).ok());
        let Some(connected) = &mut client else { continue };
        let script = "redis.call('INCR', KEYS[2]) redis.call('DECR', KEYS[3]) return redis.call('RPUSH', KEYS[1], ARGV[1])";
        let sent = unix_second();
        let reply = exchange(connected, &format!("EVAL \"{script}\" 3 numbers a b {number}"), PATIENCE);
        let acknowledged = matches!(reply, Some(Value::Integer(_))).then(unix_second);
        writes.lock().unwrap().push(Write { number, sent, acknowledged });
        client = client.filter(|_| acknowledged.is_some());
    }
}

/// Majority commit loses no write, so each moment must be a prefix of the final list. The archiver is killed too.
#[test]
fn each_moment_is_a_prefix_of_the_order_across_failovers() {
    /// A replica that takes over knows only when a write has reached it.
    const LATE_SECONDS: i64 = 5;
    let mut random = Random::new(seed());
    let mut group = Group::start(ALWAYS);
    let watched = group.watch("");
    let sentinels: Vec<u16> = watched.sentinels.iter().map(|sentinel| sentinel.port).collect();
    let ports: Vec<u16> = group.nodes.iter().map(|node| node.port).collect();
    let mut archive = Archive::new();
    archive.follow(&sentinels, &["--base-every", "8s"]);
    archive.logs(BASE, 1);
    let first = next_moment(&[]);
    let writes = Mutex::new(Vec::new());
    let ends = AtomicBool::new(false);
    thread::scope(|scope| {
        let _ends = Ends(&ends);
        scope.spawn(|| write_on(&ports, &writes, &ends));
        for round in 0..3 {
            thread::sleep(Duration::from_millis(1000 + random.below(1500) as u64));
            if round == 1 {
                archive.kill();
            }
            let leader = group.whole(ALL);
            match round {
                2 => assert_eq!(ask(ports[leader], "FAILOVER"), Some(Value::ok())),
                _ => group.nodes[leader].kill(),
            }
            let others: Vec<usize> = ALL.iter().copied().filter(|node| *node != leader).collect();
            group.leader(&others);
            if round != 2 {
                group.nodes[leader].start_again();
            }
            if round == 1 {
                archive.follow(&sentinels, &["--base-every", "8s"]);
            }
            archive.reaches(next_moment(&[]), 1);
        }
    });
    let leader = &group[group.whole(ALL)];
    let last = next_moment(&[leader]);
    archive.reaches(last, 1);
    let numbers = |server: &Server| -> Vec<i64> {
        server.client().run("LRANGE numbers 0 -1").items().iter().map(|item| item.text().parse().unwrap()).collect()
    };
    let order = numbers(leader);
    let writes = writes.into_inner().unwrap();
    assert_eq!(archive.windows().len(), 1, "no moment is missing");
    for moment in (0..8).map(|_| first + random.below((last - first) as usize) as i64).chain([last]) {
        let restored = archive.restore(moment);
        let had = numbers(&restored.server);
        assert_eq!(had, order[..had.len()], "at {moment}");
        let sums = ["INCRBY a 0", "INCRBY b 0"].map(|line| restored.server.client().run(line).integer());
        assert_eq!(sums, [had.len() as i64, -(had.len() as i64)]);
        for write in &writes {
            let is_there = had.binary_search(&write.number).is_ok();
            assert!(!is_there || write.sent < moment, "{} is from after {moment}", write.number);
            let is_due = write.acknowledged.is_some_and(|second| moment == last || second + LATE_SECONDS < moment);
            assert!(is_there || !is_due, "{} is missing at {moment}", write.number);
        }
    }
}

#[test]
fn a_cluster_is_restored_amid_a_slot_move_into_any_number_of_shards() {
    const KEYS: i64 = 600;
    let cluster = Clustered::with(&[TWO, ONE, ONE], 0, FOLLOWING);
    let nodes: Vec<&Server> = cluster.nodes.iter().collect();
    let mut client = cluster.client();
    for n in 0..KEYS / 2 {
        client.run(&format!("SET key:{n} {n}"));
    }
    let mut archive = Archive::new();
    archive.follow(&[nodes[1].port], &[]);
    archive.logs(BASE, 3);
    for n in KEYS / 2..KEYS - 2 {
        client.run(&format!("SET key:{n} {n}"));
    }
    client.run("MSET {b}1 moved {b}2 left");
    let [source, target] = [id(nodes[0]), id(nodes[2])];
    redis_cli(&[
        "--cluster",
        "reshard",
        &address(nodes[0]),
        "--cluster-from",
        &source,
        "--cluster-to",
        &target,
        "--cluster-slots",
        "100",
        "--cluster-yes",
    ]);
    ok(&mut nodes[2].client(), &format!("CLUSTER SETSLOT 3300 IMPORTING {source}"));
    ok(&mut nodes[0].client(), &format!("CLUSTER SETSLOT 3300 MIGRATING {target}"));
    ok(&mut nodes[0].client(), &format!("MIGRATE 127.0.0.1 {} {{b}}1 0 20000", nodes[2].port));
    let moment = next_moment(&nodes);
    for node in &nodes {
        ok(&mut node.client(), "FLUSHALL");
    }
    next_moment(&nodes);
    archive.stop();

    assert_eq!(archive.restore(moment).server.client().run("DBSIZE"), Value::Integer(KEYS));
    assert_eq!(archive.restore("latest").server.client().run("DBSIZE"), Value::Integer(0));
    let directories = ["0/2", "1/2"].map(|shard| archive.try_restore(moment, &["--shard", shard]).unwrap());
    let shards =
        directories.each_ref().map(|directory| lone(ONE, &["--dir", &directory.path().to_string_lossy(), "--appendonly", "yes"]));
    let bus_port = shards[1].client().run("CONFIG GET cluster-port").items()[1].text();
    ok(&mut shards[0].client(), &format!("CLUSTER MEET 127.0.0.1 {} {bus_port}", shards[1].port));
    let smaller = Clustered { nodes: shards.into() };
    smaller.settle();
    assert_eq!(smaller.nodes.iter().map(|node| node.client().run("DBSIZE").integer()).sum::<i64>(), KEYS);
    assert_eq!(smaller.client().run("MGET {b}1 {b}2").items(), [Value::bulk("moved"), Value::bulk("left")]);

    let said = archive.ask(&["--to", &moment.to_string(), "--into", &address(nodes[1]), "--keys", "*"]).unwrap();
    assert!(said.starts_with(&format!("Copied {KEYS} keys")), "{said}");
    for n in 0..KEYS - 2 {
        assert_eq!(client.run(&format!("GET key:{n}")), Value::bulk(n.to_string()));
    }

    std::fs::remove_dir_all(archive.objects("base-")[0].parent().unwrap()).unwrap();
    assert!(archive.try_restore(moment, &[]).unwrap_err().contains("cannot be restored for shard"));
}
