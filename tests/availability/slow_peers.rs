//! A replica or the target of a slot migration that hangs or dies: the healthy node's clients go on, and no key is left behind.

use crate::harness::clusters::{gather, id, lone, replicate, state, wait_for_primary};
use crate::harness::following::{TWO, caught_up};
use crate::harness::{Client, Program, Random, Server, Value, ok, wait_until};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

const KEYS: usize = 30_000;

/// Sets all keys to values that do not compress: much more than sockets and queues take.
fn write_all(client: &mut Client, prefix: &str, random: &mut Random) {
    for first in (0..KEYS).step_by(500) {
        let mut value = || (0..63).map(|_| format!("{:016x}", random.next())).collect::<String>();
        let sets: Vec<_> = (first..first + 500).map(|key| vec!["SET".to_owned(), format!("{prefix}{key}"), value()]).collect();
        assert!(client.pipeline(&sets).iter().all(|reply| *reply == Value::ok()));
    }
}

/// A replica that asks for a snapshot and reads nothing.
fn deaf_replica(primary: &Server) -> TcpStream {
    let mut socket = TcpStream::connect(("127.0.0.1", primary.port)).unwrap();
    socket.write_all(b"REPLCONF capa eof\r\n").unwrap();
    socket.read_exact(&mut [0; 5]).unwrap();
    socket.write_all(b"PSYNC ? -1\r\n").unwrap();
    socket
}

#[test]
fn a_hanging_replica_stops_neither_writers_nor_other_replicas() {
    for program in [TWO, Program::Redis] {
        let options = ["--repl-timeout", "600", "--repl-diskless-sync-max-replicas", "3", "--repl-diskless-sync-delay", "60"];
        let (primary, mut random) = (Server::following(TWO, &options), Random::new(1));
        let (mut client, [healthy, hanging]) = (primary.client(), [TWO, program].map(|program| Server::following(program, &[])));
        write_all(&mut client, "key", &mut random);
        [&healthy, &hanging].iter().for_each(|replica| replica.follow(primary.port));
        wait_until("both wait", || primary.info("connected_slaves") == "2");
        hanging.signal("STOP");
        let _deaf = deaf_replica(&primary);
        primary.logs("Background RDB transfer started");
        write_all(&mut client, "key", &mut random);
        caught_up(&primary, &[&healthy]);
        assert_eq!(primary.info("connected_slaves"), "3");
        assert_eq!(client.run("SAVE"), Value::ok());
        hanging.signal("CONT");
        caught_up(&primary, &[&hanging]);
        assert!([&healthy, &hanging].iter().all(|replica| replica.digest() == primary.digest()));
        assert_eq!(primary.info("sync_full"), "3");
    }
}

/// The socket fills up amid a send of several batches.
#[test]
fn a_replica_that_pauses_gets_every_byte_of_the_stream() {
    let primary = Server::following(TWO, &["--repl-timeout", "600"]);
    let replica = Server::following(Program::Redis, &["--repl-timeout", "600"]);
    replica.follow(primary.port);
    replica.linked();
    for round in 1..=2 {
        replica.signal("STOP");
        write_all(&mut primary.client(), &format!("round{round}:"), &mut Random::new(round));
        replica.signal("CONT");
        caught_up(&primary, &[&replica]);
    }
    assert_eq!(replica.digest(), primary.digest());
    assert_eq!([primary.info("sync_full"), primary.info("sync_partial_ok")], ["1", "0"]);
}

#[test]
fn without_a_spool_a_hanging_replica_is_dropped_at_its_limit() {
    let (primary, mut random) = (Server::following(TWO, &["--repl-timeout", "600"]), Random::new(1));
    let mut client = primary.client();
    write_all(&mut client, "key", &mut random);
    std::fs::create_dir(primary.dir.path().join(format!("temp-{}.rdb", primary.process_id()))).unwrap();
    assert_eq!(client.command(&["CONFIG", "SET", "client-output-buffer-limit", "replica 4mb 0 0"]), Value::ok());
    let _deaf = deaf_replica(&primary);
    primary.logs("Can't spool the snapshot");
    // These are short in the stream, so only the snapshot can reach the limit.
    let deletions: Vec<_> = (0..KEYS).map(|key| vec!["DEL".to_owned(), format!("key{key}")]).collect();
    assert!(deletions.chunks(500).flat_map(|part| client.pipeline(part)).all(|reply| reply == Value::Integer(1)));
    primary.logs("overcoming of output buffer limits");
}

/// A source with many keys in the slot of `{cart}`, a target, and a node that is neither. The target has one slot.
fn three_nodes(extra: &[&str]) -> [Server; 3] {
    let options = [&["--cluster-allow-replica-migration", "no", "--repl-diskless-sync-delay", "0"], extra].concat();
    let nodes = [(); 3].map(|()| lone(TWO, &options));
    gather(&nodes.each_ref());
    write_all(&mut nodes[0].client(), "{cart}", &mut Random::new(1));
    migrate(&nodes[0], &nodes[1], 0);
    wait_until("the first slot has moved", || last_migration(&nodes[0]) == "success");
    nodes
}

fn slot_of_cart(node: &Server) -> i64 {
    node.client().run("CLUSTER KEYSLOT {cart}").integer()
}

fn migrate(source: &Server, target: &Server, slot: i64) {
    ok(&mut source.client(), &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {}", id(target)));
}

fn last_migration(node: &Server) -> String {
    node.client()
        .run("CLUSTER GETSLOTMIGRATIONS")
        .items()
        .last()
        .map_or_else(String::new, |job| job.field("state").unwrap().text())
}

fn keys(node: &Server) -> i64 {
    node.client().run("DBSIZE").integer()
}

/// Begins a migration, and stops the source once the target has some keys.
fn begin_and_stop(source: &Server, target: &Server) {
    let mut counter = target.client();
    migrate(source, target, slot_of_cart(source));
    let deadline = std::time::Instant::now() + crate::harness::PATIENCE;
    while counter.run("DBSIZE").integer() == 0 && std::time::Instant::now() < deadline {}
    source.signal("STOP");
    assert_eq!(last_migration(target), "snapshotting");
}

#[test]
fn the_heir_of_a_target_drops_an_unfinished_import() {
    for joins_late in [false, true] {
        let [source, mut target, mut heir] = three_nodes(&["--appendonly", "yes", "--cluster-node-timeout", "60000"]);
        if !joins_late {
            replicate(&heir, &target);
        }
        begin_and_stop(&source, &target);
        if joins_late {
            replicate(&heir, &target);
        }
        wait_until("the replica has keys of the import", || keys(&heir) > 0);
        caught_up(&target, &[&heir]);
        target.kill();
        if !joins_late {
            heir.kill();
            heir.start_again();
        }
        source.signal("CONT");
        ok(&mut heir.client(), "CLUSTER FAILOVER TAKEOVER");
        wait_for_primary(&heir);
        wait_until("the keys are gone", || keys(&heir) == 0);
        assert_eq!(keys(&source), KEYS as i64);
    }
}

/// The target may die after any command of its stream. An heir without the claim must still know that the keys are disposable.
#[test]
fn imported_slots_stay_disposable_until_the_stream_has_their_claim() {
    let [source, target] = [(); 2].map(|()| lone(TWO, &["--repl-diskless-sync-delay", "0"]));
    gather(&[&source, &target]);
    let mut replica = TcpStream::connect(("127.0.0.1", target.port)).unwrap();
    replica.set_read_timeout(Some(crate::harness::PATIENCE)).unwrap();
    replica.write_all(b"REPLCONF capa any-dialect\r\n").unwrap();
    replica.read_exact(&mut [0; 5]).unwrap();
    replica.write_all(b"PSYNC ? -1\r\n").unwrap();
    wait_until("the replica is online", || target.info("slave0").contains("state=online"));
    migrate(&source, &target, 0);
    let lines = BufReader::new(replica).split(b'\n').map(Result::unwrap);
    let orders = lines.filter(|line| line == b"DISPOSABLE\r" || line == b"CLAIM\r").map(|line| String::from_utf8(line).unwrap());
    assert_eq!(String::from_iter(orders.take(3)), "DISPOSABLE\rCLAIM\rDISPOSABLE\r");
}

#[test]
fn the_heir_of_a_source_drops_the_keys_that_have_moved() {
    let [mut source, target, heir] = three_nodes(&[]);
    replicate(&heir, &source);
    migrate(&source, &target, slot_of_cart(&source));
    let mut watcher = source.client();
    while watcher.run("CLUSTER GETSLOTMIGRATIONS").items()[1].field("state").unwrap().text() != "success" {}
    source.kill();
    wait_until("the replica knows the owner", || heir.client().run("GET {cart}1").text().ends_with(&format!(":{}", target.port)));
    ok(&mut heir.client(), "CLUSTER FAILOVER TAKEOVER");
    wait_for_primary(&heir);
    wait_until("the keys are gone", || keys(&heir) == 0);
    assert_eq!(keys(&target), KEYS as i64);
}

#[test]
fn an_import_ends_with_its_source_and_the_next_one_succeeds() {
    let [mut source, target, _] = three_nodes(&["--appendonly", "yes", "--appendfsync", "always"]);
    begin_and_stop(&source, &target);
    source.kill();
    wait_until("the import has failed", || last_migration(&target) == "failed");
    source.start_again();
    wait_until("the source is up", || state(&source) == "ok");
    migrate(&source, &target, slot_of_cart(&source));
    wait_until("the slot has moved", || last_migration(&source) == "success");
    assert_eq!(keys(&target), KEYS as i64);
}

/// As after a power failure of the source, whose connection does not end.
#[test]
fn a_new_import_replaces_one_that_its_source_has_forgotten() {
    let [source, target, _] = three_nodes(&[]);
    let (mut old, slot) = (target.client(), slot_of_cart(&source));
    ok(&mut old, &format!("CLUSTER SYNCSLOTS BEGIN {} {} {slot} {slot}", id(&source), "a".repeat(40)));
    ["ASKING", "SET {cart}deleted 1"].iter().for_each(|line| ok(&mut old, line));
    migrate(&source, &target, slot);
    wait_until("the slot has moved", || last_migration(&source) == "success");
    assert_eq!(keys(&target), KEYS as i64);
    assert!(old.try_message().is_err());
}
