//! A replica has its primary's data: under deep pipelines of mixed transactions, and after an upgrade from 0.3.0.

use crate::harness::following::{REDIS, TWO, caught_up, check_same};
use crate::harness::layout::SPLIT;
use crate::harness::{Program, Random, Server, depth, ok, seed, words};
use std::thread;

const CLIENTS: u64 = 12;
const ROUNDS: u64 = 4;
const PIPELINES: usize = 12;

/// The lines of one transaction. Its writes only add to lists or move elements, so no later write hides a wrong order.
type Transaction = fn(&mut Random) -> Vec<String>;

fn list(random: &mut Random) -> String {
    format!("feed:{}", random.below(60))
}

fn push(random: &mut Random) -> String {
    format!("RPUSH {} {}", list(random), random.next())
}

const PUSHES: Transaction = |random| vec!["MULTI".into(), push(random), push(random), "EXEC".into()];
const PUBLISHES: Transaction = |random| vec!["MULTI".into(), push(random), push(random), "PUBLISH news 1".into(), "EXEC".into()];
const MOVES: Transaction = |random| vec![format!("LMOVE {} {} LEFT RIGHT", list(random), list(random)), push(random)];
const FILLS: Transaction = |random| vec![format!("SET filler:{} {}", random.below(5000), "x".repeat(1000)), push(random)];
const QUEUES: Transaction = |random| vec![format!("RPUSH jobs:{} {}", random.below(8), random.next()), push(random)];
const BLOCKS: Transaction = |random| vec![format!("BLMOVE jobs:{} {} LEFT RIGHT 0.001", random.below(8), list(random))];

/// Each client pipelines one of the `kinds`. Returns the primary.
fn check_agreement(kinds: &[Transaction], options: &[&str]) -> Server {
    let primary = Server::following(Program::Kvcore { cores: 4 }, &[&SPLIT[..], options].concat());
    let replicas = [TWO, REDIS].map(|program| Server::following(program, &[]));
    for replica in &replicas {
        replica.follow(primary.port);
        replica.linked();
    }
    let mut seeds = Random::new(seed());
    for _ in 0..ROUNDS * depth() {
        thread::scope(|scope| {
            for (_, kind) in (0..CLIENTS).zip(kinds.iter().cycle()) {
                let mut random = Random::new(seeds.next());
                let mut client = primary.client();
                scope.spawn(move || {
                    for _ in 0..PIPELINES {
                        let lines = (0..=random.below(100)).flat_map(|_| kind(&mut random));
                        let replies = client.pipeline(&Vec::from_iter(lines.map(|line| words(&line))));
                        assert_eq!(replies.iter().find(|reply| reply.is_error()), None);
                    }
                });
            }
        });
        check_same(&primary, &replicas.each_ref());
    }
    assert_eq!(primary.info_number("sync_full"), 2, "a further synchronization would hide a difference");
    primary
}

/// The merge took the channel for a key, and gave up on the chain of transactions that this made.
#[test]
fn transactions_that_publish() {
    check_agreement(&[PUSHES, PUBLISHES], &[]);
}

#[test]
fn transactions_beside_blocked_clients() {
    check_agreement(&[PUSHES, PUBLISHES, MOVES, QUEUES, BLOCKS, BLOCKS], &[]);
}

#[test]
fn transactions_beside_evictions() {
    let full = ["--maxmemory", "2mb", "--maxmemory-headroom", "0", "--maxmemory-policy", "allkeys-random"];
    let primary = check_agreement(&[PUSHES, PUBLISHES, MOVES, FILLS], &full);
    assert!(primary.info_number("evicted_keys") > 0);
}

/// Snapshots of 0.3.0 look like those of Redis. So two Redis servers stand in for nodes that differ at the same offset.
#[test]
fn nodes_that_differ_under_an_untagged_id_synchronize_in_full() {
    let mut old = [REDIS, REDIS].map(|program| Server::following(program, &["--replica-read-only", "no"]));
    old[1].follow(old[0].port);
    old[1].linked();
    ok(&mut old[0].client(), "SET key right");
    caught_up(&old[0], &[&old[1]]);
    ok(&mut old[1].client(), "SET key wrong");
    for server in &mut old {
        server.client().send(&["SHUTDOWN", "SAVE"]);
        server.wait_for_exit();
    }
    let [first, second] = old.each_ref().map(|server| server.dir.path().to_str().expect("a path"));
    let primary = Server::following(TWO, &["--dir", first]);
    let replica = Server::following(TWO, &["--dir", second, "--replicaof", "127.0.0.1", &primary.port.to_string()]);
    check_same(&primary, &[&replica]);
    assert_eq!(replica.client().run("GET key").text(), "right");
    assert_eq!(primary.info_number("sync_partial_err"), 1, "the replica has named its position");
}
