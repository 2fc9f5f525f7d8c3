//! A crash under pipelines leaves a prefix of what each connection has sent, in the files and on a replica.

use crate::harness::following::{THREE, TWO, check_same};
use crate::harness::layout::SPLIT;
use crate::harness::{Client, Program, Random, Server, depth, encode, ok, seed, wait_until, words};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

const ROUNDS: u64 = 34;
const WRITERS: usize = 3;
const PIPELINE: usize = 40;
/// The shared keys make other writers' commands wait.
const SCRIPT: &str = "for _, key in ipairs(KEYS) do redis.call('SET', key, 1) end";

/// A write that creates keys of its own.
struct Step {
    request: Vec<u8>,
    replies: usize,
    keys: Vec<String>,
}

fn step(writer: usize, number: usize) -> Step {
    let mut keys = Vec::from_iter((0..3).map(|part| format!("{writer}:{number}:{part}")));
    let [a, b, c] = &keys[..] else { unreachable!() };
    let (lines, count) = match Random::new((number * WRITERS + writer) as u64).below(16) {
        0 | 1 => (vec![format!("MSET {a} 1 {b} 1 {c} 1")], 3),
        2 => (vec!["MULTI".into(), format!("INCR {a}"), "INCR shared:1".into(), format!("INCR {b}"), "EXEC".into()], 2),
        3 => (vec![format!("COPY shared:2 {a}")], 1),
        4 if writer == 0 => {
            let request = encode(&["EVAL", SCRIPT, "4", a, b, "shared:1", "shared:2"]);
            keys.truncate(2);
            return Step { request, replies: 1, keys };
        }
        _ => (vec![format!("SET {a} 1")], 1),
    };
    keys.truncate(count);
    Step { request: lines.iter().flat_map(|line| encode(&words(line))).collect(), replies: lines.len(), keys }
}

/// Writes until the server dies, and counts the steps that were answered.
fn write(mut client: Client, writer: usize, answered: &AtomicUsize) -> std::io::Result<()> {
    for first in (0..).step_by(PIPELINE) {
        let steps = Vec::from_iter((first..first + PIPELINE).map(|number| step(writer, number)));
        client.try_send_raw(&steps.iter().flat_map(|step| step.request.clone()).collect::<Vec<_>>())?;
        for step in steps {
            for _ in 0..step.replies {
                let reply = client.try_message()?;
                assert!(!reply.is_error(), "{reply}");
            }
            answered.fetch_add(1, Ordering::Relaxed);
        }
    }
    Ok(())
}

/// Kills the server under load. Returns how many steps each writer had got an answer for.
fn crash(server: &mut Server, random: &mut Random) -> [usize; WRITERS] {
    ok(&mut server.client(), "FLUSHALL");
    ok(&mut server.client(), "MSET shared:1 0 shared:2 0");
    let answered = [(); WRITERS].map(|()| AtomicUsize::new(0));
    thread::scope(|scope| {
        for (writer, answered) in answered.iter().enumerate() {
            let client = server.client();
            scope.spawn(move || write(client, writer, answered));
        }
        wait_until("all have written", || answered.iter().all(|count| count.load(Ordering::Relaxed) > 0));
        thread::sleep(Duration::from_micros(random.below(20_000) as u64));
        server.kill();
    });
    answered.map(AtomicUsize::into_inner)
}

/// How many steps of each writer the server has. It must have nothing else.
#[track_caller]
fn prefixes(server: &Server) -> [usize; WRITERS] {
    let mut keys: BTreeSet<String> = server.client().run("KEYS [0-9]*").items().iter().map(|key| key.text()).collect();
    let lengths = std::array::from_fn(|writer| {
        let mut length = 0;
        loop {
            let own = step(writer, length).keys;
            if !own.iter().all(|key| keys.contains(key)) {
                return length;
            }
            for key in &own {
                keys.remove(key);
            }
            length += 1;
        }
    });
    assert!(keys.is_empty(), "behind the prefixes {lengths:?} there are {keys:?}\n{}", server.log());
    lengths
}

#[track_caller]
fn check_has(server: &Server, answered: [usize; WRITERS]) {
    let kept = prefixes(server);
    assert!(kept.iter().zip(answered).all(|(kept, answered)| *kept >= answered), "{kept:?} of {answered:?}\n{}", server.log());
}

fn logging(program: Program, policy: &str, extra: &[&str]) -> Server {
    Server::following(program, &[&["--appendonly", "yes", "--appendfsync", policy], &SPLIT[..], extra].concat())
}

#[test]
fn the_files_hold_a_prefix_after_each_crash() {
    let mut server = logging(THREE, "everysec", &[]);
    let mut random = Random::new(seed());
    for _ in 0..ROUNDS * depth() {
        crash(&mut server, &mut random);
        server.start_again();
        prefixes(&server);
    }
}

#[test]
fn with_always_the_prefix_has_all_that_was_answered() {
    let mut server = logging(Program::Kvcore { cores: 4 }, "always", &["--spread-connections", "yes"]);
    let mut random = Random::new(seed());
    for _ in 0..ROUNDS * depth() {
        let answered = crash(&mut server, &mut random);
        server.start_again();
        check_has(&server, answered);
    }
}

#[test]
fn a_replica_has_all_that_was_answered_and_resumes_after_the_crash() {
    // A rewrite that ends between a write and the crash would take the position's segments with it.
    let mut primary = logging(THREE, "no", &["--auto-aof-rewrite-percentage", "0"]);
    let replica = Server::following(TWO, &[]);
    let mut random = Random::new(seed());
    replica.follow(primary.port);
    check_same(&primary, &[&replica]);
    for round in 0..ROUNDS * depth() {
        let answered = crash(&mut primary, &mut random);
        wait_until("the link is down", || replica.info("master_link_status") == "down");
        check_has(&replica, answered);
        primary.start_again();
        check_has(&primary, answered);
        check_same(&primary, &[&replica]);
        assert_eq!(primary.info_number("sync_full"), 0, "in round {round}:\n{}", primary.log());
    }
}

#[test]
fn a_pipeline_reaches_a_replica_in_its_order() {
    let primary = Server::following(THREE, &SPLIT);
    let replica = Server::following(THREE, &SPLIT);
    replica.follow(primary.port);
    check_same(&primary, &[&replica]);
    ok(&mut primary.client(), "MSET shared:1 0 shared:2 0");
    let answered = AtomicUsize::new(0);
    let client = primary.client();
    thread::scope(|scope| {
        scope.spawn(|| write(client, 0, &answered));
        wait_until("many pipelines were seen", || prefixes(&replica)[0] > 100 * PIPELINE);
        primary.signal("KILL");
    });
}
