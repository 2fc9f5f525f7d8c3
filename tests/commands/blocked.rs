//! Blocked clients are served at the place of the write that frees them, as in Redis, wherever their keys are.

use crate::harness::busy::key_of;
use crate::harness::following::{REDIS, THREE};
use crate::harness::{Random, Server, Value, seed, wait_until, words};

const LISTS: usize = 5;

/// Each `?` is one of a round's lists, and each `#` a new element.
const WAITS: &[&str] =
    &["BRPOPLPUSH ? ? 0", "BLMOVE ? ? LEFT RIGHT 0", "BRPOP ? ? ? 0", "BLMPOP 0 2 ? ? LEFT COUNT 2", "BLPOP ? 0"];
const LINES: &[&str] = &[
    "LPUSH ? #",
    "RPUSH ? # #",
    "RPOP ?",
    "LTRIM ? 1 0",
    "LLEN ?",
    "LMOVE ? ? LEFT LEFT",
    "MULTI;LPUSH ? #;LPUSH ? #;EXEC",
    "MULTI;LPUSH ? #;EVAL return(1) 0;LPUSH ? #;EXEC",
    "MULTI;LPUSH ? #;PUBLISH news #;EXEC",
    "EVAL return(redis.call('lpush',KEYS[1],ARGV[1])) 1 ? #",
    "EVAL return(redis.call('lpush',ARGV[1],ARGV[2])) 0 ? #",
    "RPUSH new #;RENAME new ?",
];

fn filled_in(random: &mut Random, lines: &[&str], round: usize) -> String {
    let line = random.pick(lines);
    let fill = |letter: char| match letter {
        '?' => format!("list:{round}:{}", random.below(LISTS)),
        '#' => random.below(1_000_000).to_string(),
        other => other.to_string(),
    };
    line.chars().map(fill).collect()
}

/// The replies to a pipeline, the lists after it, and what each waiting client has got.
fn outcome(server: &Server, waits: &[String], pipeline: &[String]) -> Vec<Value> {
    let mut client = server.client();
    let mut workers = Vec::new();
    for wait in waits {
        let mut worker = server.client();
        let id = worker.run("CLIENT ID").integer();
        worker.send(&words(wait));
        workers.push((id, worker));
        wait_until("it waits", || server.info_number("blocked_clients") == workers.len() as i64);
    }
    let mut replies = client.pipeline(&Vec::from_iter(pipeline.iter().flat_map(|line| line.split(';')).map(words)));
    for (id, worker) in &mut workers {
        client.run(&format!("CLIENT UNBLOCK {id} ERROR"));
        replies.push(worker.reply());
    }
    replies
}

#[test]
fn no_command_of_a_pipeline_overtakes_a_blocked_client() {
    let reference = Server::redis(&[]);
    let mut random = Random::new(seed());
    for cores in [1, 2, 5] {
        let server = Server::kvcore(cores, &["--spread-connections", "yes", "--appendonly", "yes"]);
        reference.client().run("FLUSHALL");
        for round in 0..60 {
            let waits = Vec::from_iter((0..4).map(|_| filled_in(&mut random, WAITS, round)));
            let mut pipeline = Vec::from_iter((0..8).map(|_| filled_in(&mut random, LINES, round)));
            pipeline.extend((0..LISTS).map(|list| format!("LRANGE list:{round}:{list} 0 -1")));
            let [ours, theirs] = [&server, &reference].map(|server| outcome(server, &waits, &pipeline));
            assert_eq!(ours, theirs, "at --cores {cores}: {waits:?}, then {pipeline:?}");
        }
    }
}

/// So many keys are not locked one by one. One client also names a key again and again, which must not list it as often.
#[test]
fn workers_with_a_list_each_get_the_jobs_before_a_trim() {
    let server = Server::kvcore(4, &[]);
    let mut waits = Vec::from_iter((0..100).map(|worker| format!("BRPOPLPUSH jobs worker:{worker} 0")));
    waits.push(format!("BLPOP {} 0", Vec::from_iter((0..50_000).map(|key| format!("jobs key:{key}"))).join(" ")));
    let pipeline = Vec::from_iter((0..101).map(|job| format!("LPUSH jobs {job};LTRIM jobs 1 0")));
    let got = outcome(&server, &waits, &pipeline).split_off(202);
    assert_eq!(got[..100], Vec::from_iter((0..100).map(|job| Value::bulk(job.to_string()))));
    assert_eq!(got[100].items(), ["jobs", "100"].map(Value::bulk));
}

/// The clients at the head of the queue of `jobs` take from other keys, so its element is for one that is far behind them.
#[test]
fn a_job_passes_the_workers_that_got_another() {
    let server = Server::kvcore(4, &[]);
    let mut waits = Vec::from_iter((0..50).map(|worker| format!("BLPOP own:{worker} jobs 0")));
    waits.push(format!("BLPOP jobs {} 0", Vec::from_iter((0..500).map(|key| format!("key:{key}"))).join(" ")));
    let pushes = String::from_iter((0..50).map(|worker| format!("LPUSH own:{worker} {worker};")));
    let got = outcome(&server, &waits, &[format!("MULTI;{pushes}LPUSH jobs last;EXEC;DEL jobs")]).split_off(53);
    assert_eq!(got[0], Value::Integer(0));
    assert_eq!(got[51].items(), ["jobs", "last"].map(Value::bulk));
}

/// PUBLISH makes a transaction lock its keys, even where one shard has them all.
#[test]
fn a_transaction_that_publishes_serves_its_workers_on_one_core() {
    for workers in [1, 50] {
        let server = Server::kvcore(1, &[]);
        let waits = Vec::from_iter((0..workers).map(|worker| format!("BRPOPLPUSH jobs worker:{worker} 0")));
        let pipeline = Vec::from_iter((0..workers).map(|job| format!("MULTI;PUBLISH news new;LPUSH jobs {job};EXEC;DEL jobs")));
        let got = outcome(&server, &waits, &pipeline).split_off(5 * workers);
        assert_eq!(got, Vec::from_iter((0..workers).map(|job| Value::bulk(job.to_string()))));
    }
}

/// Once a push has been answered, its element belongs to the blocked client, also if that client began to wait at the same moment.
#[test]
fn a_wait_cannot_be_ended_after_its_key_has_been_filled() {
    for program in [THREE, REDIS] {
        let server = Server::start(program, &[]);
        let race = |thread: usize| {
            let mut clients = [(); 4].map(|()| server.client());
            for round in 0..600 {
                clients.rotate_left(1);
                let [waits, fills, ends, _] = &mut clients;
                let id = waits.run("CLIENT ID").integer();
                let from = key_of(round % 3, 3, &format!("from:{thread}:{round}:"));
                let to = key_of(round / 3 % 3, 3, &format!("to:{thread}:{round}:"));
                waits.send(&["BLMOVE", &from, &to, "LEFT", "LEFT", "0"]);
                fills.pipeline(&["MULTI", &format!("RPUSH {from} element"), "PUBLISH news 1", "EXEC"].map(words));
                assert_eq!(ends.run(&format!("CLIENT UNBLOCK {id}")).integer(), 0, "{program:?}, round {round}");
                assert_eq!(waits.reply(), Value::bulk("element"));
            }
        };
        std::thread::scope(|scope| {
            for thread in 0..4 {
                scope.spawn(move || race(thread));
            }
        });
    }
}
