//! The first core reads the links that are in step, so that a short write wakes no other thread.

use crate::harness::busy::{Busy, key_of};
use crate::harness::certificates::Certificates;
use crate::harness::following::{FOLLOWING, ONE, TWO, check_same};
use crate::harness::layout::SPLIT;
use crate::harness::{Client, Server, Value, names, ok, wait_until, words};
use crate::majority_group::{Group, MAJORITY};
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

const WRITES: u64 = 200;

/// How often the peers thread has gone to sleep.
fn sleeps(server: &Server) -> u64 {
    let tasks = PathBuf::from(format!("/proc/{}/task", server.process_id()));
    let mut threads = names(&tasks).into_iter().filter_map(|task| fs::read_to_string(tasks.join(task).join("status")).ok());
    let status = threads.find(|status| status.contains("kvcore-peers")).expect("the peers thread");
    status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:")?.trim().parse().ok()).expect("a count")
}

fn write_and_wait(client: &mut Client, line: &str) {
    assert_eq!(client.pipeline(&[line, "WAIT 1 0"].map(words))[0], Value::ok());
}

/// A loaded host may have the links recalled for a while, so one series of writes without wakes is enough.
fn await_writes_without_wakes(nodes: &[&Server], mut write: impl FnMut()) {
    wait_until("writes leave the peers threads asleep", || {
        let before = Vec::from_iter(nodes.iter().map(|node| sleeps(node)));
        (0..WRITES).for_each(|_| write());
        nodes.iter().zip(before).all(|(node, before)| sleeps(node) - before < WRITES / 4)
    });
}

#[test]
fn a_write_and_its_wait_wake_no_peers_thread_also_under_tls_and_between_long_writes() {
    let made = Certificates::new();
    for has_tls in ["no", "yes"] {
        let options = [FOLLOWING, &["--tls-replication", has_tls, "--appendonly", "yes"]].concat();
        let [(primary, tls_port), (replica, _)] = [TWO, ONE].map(|program| made.server(program, &options));
        replica.follow(if has_tls == "yes" { tls_port } else { primary.port });
        replica.linked();
        let mut client = primary.client();
        for bytes in [10, 3000, 20_000, 60_000, 3 << 20] {
            await_writes_without_wakes(&[&primary, &replica], || write_and_wait(&mut client, "SET short 1"));
            write_and_wait(&mut client, &format!("SET long:{bytes} {}", "v".repeat(bytes)));
        }
        check_same(&primary, &[&replica]);
        assert_eq!(primary.info_number("sync_full") + primary.info_number("sync_partial_ok"), 1);
    }
}

#[test]
fn a_commit_by_majority_wakes_no_peers_thread() {
    let group = Group::of(&[ONE, ONE, ONE], MAJORITY);
    assert_eq!(group.whole(&[0, 1, 2]), 0);
    let mut client = group[0].client();
    await_writes_without_wakes(&[&group[0], &group[1], &group[2]], || ok(&mut client, "SET a 1"));
}

/// The replica stops reading, so the records of a short window fill the socket.
#[test]
fn an_encrypted_stream_stays_whole_behind_a_full_socket() {
    let made = Certificates::new();
    let options = [FOLLOWING, &["--tls-replication", "yes"]].concat();
    let [(primary, port), (replica, _)] = [ONE, ONE].map(|program| made.server(program, &options));
    replica.follow(port);
    replica.linked();
    let mut client = primary.client();
    replica.signal("STOP");
    for number in 0..500 {
        ok(&mut client, &format!("SET key:{number} {}", "v".repeat(30_000)));
    }
    replica.signal("CONT");
    check_same(&primary, &[&replica]);
    assert_eq!(primary.info_number("sync_full") + primary.info_number("sync_partial_ok"), 1);
}

/// The writer and the slow pipeline are on the second core. The pipeline's key is on the first, which reads no socket until the end.
#[test]
fn acknowledgements_are_read_while_the_first_core_is_busy() {
    let primary = Server::following(TWO, &[&SPLIT[..], &["--spread-connections", "yes"]].concat());
    let mut watcher = primary.client();
    wait_until("it is the only client", || watcher.info("clients", "connected_clients") == "1");
    // A connection goes to the core that has fewer, or else to the first. So from the second of these on, the cores take turns.
    let [_beside_watcher, mut on_first, mut client, _also_on_first] = [(); 4].map(|()| primary.client());
    let mut busy = Busy::prepared(&primary, (0, 2));
    let replica = Server::following(ONE, &[]);
    replica.follow(primary.port);
    replica.linked();
    let line = format!("SET {} 1", key_of(1, 2, "key"));
    await_writes_without_wakes(&[&primary], || write_and_wait(&mut client, &line));
    busy.begin(200);
    for _ in 0..3 {
        assert_eq!(client.pipeline(&[&line, "WAIT 1 0"].map(words)), [Value::ok(), Value::Integer(1)]);
    }
    on_first.send(&words("PING"));
    assert_eq!(on_first.message_within(Duration::from_millis(100)), None, "the first core is still busy");
}
