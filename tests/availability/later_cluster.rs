//! A cluster with Redis 7.4, Redis 8.8 or Valkey 9.1: kvcore joins, takes over, exchanges slots, and names the addresses that the
//! others announce.

use crate::cluster_operations::patient;
use crate::harness::clusters::{gather, id, line_about, replicate, wait_for_primary, wait_for_replica};
use crate::harness::following::{ONE, TWO};
use crate::harness::{Later, Program, Server, Value, data, ok, wait_until};
use std::collections::{BTreeMap, BTreeSet};

const VALKEY: Program = Program::Later(Later::Valkey91);

fn with_each(test: impl Fn(Later) + Sync) {
    let test = &test;
    std::thread::scope(|scope| Later::ALL.into_iter().for_each(|later| _ = scope.spawn(move || test(later))));
}

/// A kvcore whose payloads this server can read.
fn kvcore_beside(later: Later) -> Server {
    patient(TWO, &["--rdb-dialect", if later == Later::Valkey91 { "valkey" } else { "redis" }])
}

/// Puts values of all types into a node that has all slots.
fn fill(node: &Server) {
    let mut client = node.client();
    data().iter().for_each(|command| assert!(!client.command(command).is_error()));
    for key in ["expires", "12345", "hash:600", "list:5"] {
        assert_eq!(client.run(&format!("PEXPIREAT {key} 4102446600000")).integer(), 1);
    }
    client.run("HSET fields a 1 b 2");
    for line in ["HPEXPIREAT fields 4102444800000 FIELDS 1 a", "HPEXPIREAT hash:3000 4102444800001 FIELDS 1 element:0"] {
        assert_eq!(client.run(line).items(), [Value::Integer(1)]);
    }
}

/// Each key with its value and expiry, in a form that is the same for all servers.
fn contents(node: &Server) -> BTreeMap<Vec<u8>, Vec<Value>> {
    let mut client = node.client();
    let keys = client.run("KEYS *").items();
    let read = |key: &Value| {
        let mut ask = |command: &str, rest: &[&[u8]]| {
            let words: Vec<&[u8]> =
                command.split(' ').map(str::as_bytes).chain([key.bytes()]).chain(rest.iter().copied()).collect();
            client.command(&words)
        };
        let mut parts = match ask("TYPE", &[]).text().as_str() {
            "string" => vec![ask("GET", &[])],
            "list" => vec![ask("LRANGE", &[b"0", b"-1"])],
            "set" => vec![ask("SMEMBERS", &[]).sorted()],
            "zset" => vec![ask("ZRANGE", &[b"0", b"-1"]), ask("ZCOUNT", &[b"0.1", b"17"])],
            "hash" => vec![ask("HGETALL", &[]).sorted_pairs(), ask("HPEXPIRETIME", &[b"FIELDS", b"3", b"a", b"b", b"element:0"])],
            _ => vec![ask("XRANGE", &[b"-", b"+"]), ask("XPENDING", &[b"g"])],
        };
        // In hours: MIGRATE sends the time that is left, so the expiry shifts a little.
        parts.push(Value::Integer(ask("PEXPIRETIME", &[]).integer() / 3_600_000));
        assert!(!parts.iter().any(Value::is_error), "{key}: {parts:?}");
        (key.bytes().to_vec(), parts)
    };
    keys.iter().map(read).collect()
}

#[track_caller]
fn check_contents(node: &Server, expected: &BTreeMap<Vec<u8>, Vec<Value>>) {
    let found = contents(node);
    let differing = expected.keys().chain(found.keys()).filter(|key| found.get(*key) != expected.get(*key));
    let differing: Vec<String> = differing.map(|key| key.escape_ascii().to_string()).collect();
    assert!(differing.is_empty(), "{:?}: {differing:?}", node.program);
}

/// A replica logs this for each command of its primary that fails.
#[track_caller]
fn check_no_command_failed(node: &Server) {
    assert!(!node.log().contains("CRITICAL"), "{}", node.log());
}

fn fail_over(replica: &Server, primary: &Server) {
    ok(&mut replica.client(), "CLUSTER FAILOVER");
    wait_for_primary(replica);
    wait_for_replica(primary, replica);
}

#[test]
fn kvcore_takes_over_a_primary_and_gives_it_back() {
    with_each(|later| {
        let (theirs, kvcore) = (patient(Program::Later(later), &[]), kvcore_beside(later));
        gather(&[&theirs, &kvcore]);
        fill(&theirs);
        let expected = contents(&theirs);
        replicate(&kvcore, &theirs);
        fail_over(&kvcore, &theirs);
        check_contents(&kvcore, &expected);
        assert_eq!(kvcore.client().run("HINCRBY fields a 1").integer(), 2);
        let expected = contents(&kvcore);
        fail_over(&theirs, &kvcore);
        check_contents(&theirs, &expected);
        [&theirs, &kvcore].into_iter().for_each(check_no_command_failed);
    });
}

fn open_slot(slot: i64, from: &Server, to: &Server) {
    ok(&mut to.client(), &format!("CLUSTER SETSLOT {slot} IMPORTING {}", id(from)));
    ok(&mut from.client(), &format!("CLUSTER SETSLOT {slot} MIGRATING {}", id(to)));
}

/// Moves the keys of an open slot, and closes it.
fn finish_slot(slot: i64, from: &Server, to: &Server) {
    let (mut source, port) = (from.client(), to.port.to_string());
    let keys = source.run(&format!("CLUSTER GETKEYSINSLOT {slot} 1000")).items();
    let words = ["MIGRATE", "127.0.0.1", &port, "", "0", "20000", "KEYS"].map(str::as_bytes);
    let words: Vec<&[u8]> = words.into_iter().chain(keys.iter().map(Value::bytes)).collect();
    assert_eq!(source.command(&words), Value::ok(), "{:?} to {:?}: {keys:?}", from.program, to.program);
    [to, from].iter().for_each(|node| ok(&mut node.client(), &format!("CLUSTER SETSLOT {slot} NODE {}", id(to))));
}

#[test]
fn slots_move_both_ways() {
    with_each(|later| {
        let (theirs, kvcore) = (patient(Program::Later(later), &[]), kvcore_beside(later));
        // A node that gives away its last slot is to stay a primary.
        ok(&mut kvcore.client(), "CONFIG SET cluster-allow-replica-migration no");
        gather(&[&theirs, &kvcore]);
        fill(&theirs);
        let (expected, mut client) = (contents(&theirs), theirs.client());
        let slots: BTreeSet<i64> =
            expected.keys().map(|key| client.command(&[&b"CLUSTER"[..], b"KEYSLOT", key]).integer()).collect();
        for (from, to) in [(&theirs, &kvcore), (&kvcore, &theirs)] {
            for slot in &slots {
                open_slot(*slot, from, to);
                finish_slot(*slot, from, to);
            }
            check_contents(to, &expected);
            assert_eq!(from.client().run("DBSIZE").integer(), 0);
            wait_until("both agree", || {
                [from, to].iter().all(|node| line_about(from, &id(node))[6] == line_about(to, &id(node))[6])
            });
        }
    });
}

/// What a node tells clients about the owner of all slots: in a redirect, and in CLUSTER SLOTS, SHARDS and NODES.
fn addresses(viewer: &Server, owner: &str) -> Vec<String> {
    let mut client = viewer.client();
    let entry = client.run("CLUSTER SLOTS").items()[0].items()[2].items();
    let shards = client.run("CLUSTER SHARDS").items();
    let mut members = shards.iter().flat_map(|shard| shard.field("nodes").expect("its nodes").items());
    let member = members.find(|member| member.field("id") == Some(Value::bulk(owner))).expect("the owner");
    let field = |name| member.field(name).expect("a field");
    let place = line_about(viewer, owner)[1].split('@').next().expect("an address").to_owned();
    let redirect = client.run("GET a").text().replace("MOVED 15495 ", "");
    let of_shards = format!("{}:{}", field("endpoint").text(), field("port").integer());
    vec![redirect, format!("{}:{}", entry[0].text(), entry[1].integer()), of_shards, place]
}

#[test]
fn host_names_and_ports_are_named_as_announced() {
    with_each(|later| {
        for [owner, viewer] in [[Program::Later(later), ONE], [ONE, Program::Later(later)]] {
            let owner = patient(owner, &["--cluster-announce-hostname", "localhost", "--cluster-announce-port", "7"]);
            let viewer = patient(viewer, &["--cluster-preferred-endpoint-type", "hostname"]);
            gather(&[&owner, &viewer]);
            let expected = ["localhost:7", "localhost:7", "localhost:7", "127.0.0.1:7"];
            wait_until("the address is known", || addresses(&viewer, &id(&owner)) == expected);
        }
    });
}

#[test]
fn addresses_for_clients_are_exchanged_with_valkey_only() {
    let options = ["--cluster-announce-client-ipv4", "127.0.0.4", "--cluster-announce-client-ipv6", "::1"];
    let options =
        [&options[..], &["--cluster-announce-client-port", "4660", "--cluster-announce-client-tls-port", "258"]].concat();
    // Redis 8.8 never joins Valkey here, which would take one of Redis's extensions for an address.
    let later_redis = Some(Program::Later(Later::Redis88));
    for (owner, viewer, redis) in [(VALKEY, ONE, None), (ONE, VALKEY, None), (ONE, ONE, later_redis)] {
        let (owner, viewer, redis) = (patient(owner, &options), patient(viewer, &[]), redis.map(|redis| patient(redis, &[])));
        gather(&[&owner, &viewer].into_iter().chain(&redis).collect::<Vec<_>>());
        wait_until("the address is known", || addresses(&viewer, &id(&owner)) == ["127.0.0.4:4660"; 4]);
        ok(&mut viewer.client(), "CLUSTER SAVECONFIG");
        let file = std::fs::read_to_string(viewer.dir.path().join("nodes.conf")).expect("its file");
        assert!(file.contains("client-ipv6=::1") && file.contains("client-tls-port=258"), "{file}");
        if let Some(log) = redis.map(|redis| redis.log()) {
            assert!(!log.contains("unknown extension"), "{log}");
        }
    }
}

#[test]
fn a_node_s_file_goes_to_kvcore_and_back() {
    with_each(|later| {
        let announced: &[&str] = if later == Later::Valkey91 { &["--cluster-announce-client-port", "7"] } else { &[] };
        let owner = patient(Program::Later(later), &[announced, &["--cluster-announce-human-nodename", "owner"]].concat());
        let mut node = patient(Program::Later(later), &[]);
        gather(&[&owner, &node]);
        let port = if announced.is_empty() { owner.port } else { 7 };
        let redirect = |node: &Server| node.client().run("GET a").text() == format!("MOVED 15495 127.0.0.1:{port}");
        wait_until("the address is known", || redirect(&node));
        let (node_id, files) = (id(&node), tempfile::tempdir().expect("a directory"));
        let mut file = node.dir.path().join("nodes.conf");
        // Only the file can tell the next node of the owner.
        owner.signal("STOP");
        for (number, program) in [ONE, Program::Later(later)].into_iter().enumerate() {
            ok(&mut node.client(), "CLUSTER SAVECONFIG");
            let copy = files.path().join(format!("{number}.conf"));
            std::fs::copy(std::mem::replace(&mut file, copy.clone()), &copy).expect("copied");
            node = patient(program, &["--cluster-config-file", &copy.to_string_lossy()]);
            assert_eq!(id(&node), node_id);
            wait_until("it redirects", || redirect(&node));
        }
    });
}

#[test]
fn a_replica_of_valkey_continues_its_migrations() {
    let [valkey, other] = [(); 2].map(|()| patient(VALKEY, &[]));
    let kvcore = kvcore_beside(Later::Valkey91);
    gather(&[&valkey, &other, &kvcore]);
    replicate(&kvcore, &valkey);
    // The slots of `a`, `b` and `c`.
    let (leaving, arriving, staying) = (15495, 3300, 7365);
    ["SET a 1", "SET b 2", "SET c 3"].iter().for_each(|line| ok(&mut valkey.client(), line));
    for slot in [arriving, staying] {
        open_slot(slot, &valkey, &other);
        finish_slot(slot, &valkey, &other);
    }
    let other_id = id(&other);
    wait_until("the replica knows", || line_about(&kvcore, &other_id).len() == 10);
    wait_until("the other voter knows the replica", || line_about(&other, &id(&kvcore))[3] == id(&valkey));
    open_slot(leaving, &valkey, &other);
    open_slot(arriving, &other, &valkey);
    fail_over(&kvcore, &valkey);
    assert_eq!(kvcore.client().run("GET {a}missing").text(), format!("ASK {leaving} 127.0.0.1:{}", other.port));
    assert!(line_about(&kvcore, &id(&kvcore)).contains(&format!("[{arriving}-<-{other_id}]")));
    wait_until("the other shard knows", || line_about(&other, &id(&kvcore)).len() > 8);
    finish_slot(arriving, &other, &kvcore);
    finish_slot(leaving, &kvcore, &other);
    assert_eq!([kvcore.client().run("GET b"), other.client().run("GET a")], ["2", "1"].map(Value::bulk));
    check_no_command_failed(&kvcore);
}

#[test]
fn replicas_follow_an_atomic_migration() {
    let test = |later: Later| {
        let [source, target] = [(); 2].map(|()| patient(Program::Later(later), &[]));
        let replicas = [(); 2].map(|()| patient(TWO, &[]));
        gather(&[&source, &target, &replicas[0], &replicas[1]]);
        replicate(&replicas[0], &source);
        replicate(&replicas[1], &target);
        ["SET a 1", "SET b 2"].iter().for_each(|line| ok(&mut source.client(), line));
        let reply = match later {
            Later::Valkey91 => source.client().run(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE 15000 16000 NODE {}", id(&target))),
            _ => target.client().run("CLUSTER MIGRATION IMPORT 15000 16000"),
        };
        assert!(!reply.is_error(), "{reply}");
        wait_until("the slots have moved", || target.client().run("GET a") == Value::bulk("1"));
        for (replica, key) in replicas.iter().zip(["b", "a"]) {
            wait_until("the replica has its shard's key", || replica.client().run("KEYS *").items() == [Value::bulk(key)]);
        }
        wait_for_replica(&replicas[0], &source);
        wait_for_replica(&replicas[1], &target);
        replicas.iter().for_each(check_no_command_failed);
    };
    with_each(|later| Some(later).filter(|later| *later != Later::Redis74).into_iter().for_each(test));
}

#[test]
fn valkey_and_kvcore_hand_over_at_shutdown() {
    let mut nodes = [patient(VALKEY, &[]), kvcore_beside(Later::Valkey91), patient(VALKEY, &[]), patient(VALKEY, &[])];
    gather(&nodes.each_ref());
    // Two more shards vote, as Valkey does not stay for the election.
    for (voter, slot, key) in [(2, 3300, "b"), (3, 7365, "c")] {
        ok(&mut nodes[0].client(), &format!("SET {key} 1"));
        open_slot(slot, &nodes[0], &nodes[voter]);
        finish_slot(slot, &nodes[0], &nodes[voter]);
        let voter = id(&nodes[voter]);
        wait_until("all know the voter", || nodes.iter().all(|node| line_about(node, &voter).len() == 9));
    }
    replicate(&nodes[1], &nodes[0]);
    for (count, old, new) in [(1, 0, 1), (2, 1, 0)] {
        let (old_id, new_id) = (id(&nodes[old]), id(&nodes[new]));
        wait_until("the voters know the replica", || nodes[2..].iter().all(|node| line_about(node, &new_id)[3] == old_id));
        let mut client = nodes[old].client();
        assert_eq!(client.run("INCR a").integer(), count);
        client.send(&["SHUTDOWN", "FAILOVER"]);
        assert_eq!(nodes[old].wait_for_exit(), Some(0));
        wait_for_primary(&nodes[new]);
        assert_eq!(nodes[new].client().run("GET a").text(), count.to_string());
        nodes[old].start_again();
        wait_for_replica(&nodes[old], &nodes[new]);
    }
}

#[test]
fn setslot_takes_a_timeout_as_in_valkey() {
    let nodes = [VALKEY, ONE].map(|program| patient(program, &[]));
    for action in [
        "STABLE TIMEOUT 100",
        "STABLE TIMEOUT",
        "STABLE TIMEOUT x",
        "STABLE TIMEOUT -1",
        "NODE @ TIMEOUT 0",
        "IMPORTING @ TIMEOUT 1",
    ] {
        let [expected, found] =
            nodes.each_ref().map(|node| node.client().run(&format!("CLUSTER SETSLOT 5 {}", action.replace('@', &id(node)))));
        assert_eq!(found, expected, "{action}");
    }
}
