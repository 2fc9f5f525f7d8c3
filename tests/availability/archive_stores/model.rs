//! Restores and an undo under traffic, while clocks are stepped, primaries change, the store fails and the archiver is killed.

use super::bucket::{Answer, Bucket};
use crate::archive::{BASE, write_on};
use crate::archive_undo::{PARTIAL, expect};
use crate::harness::archive::{Archive, next_moment, patiently};
use crate::harness::clusters::address;
use crate::harness::following::{FOLLOWING, TWO};
use crate::harness::stepped_clock::SteppedClock;
use crate::harness::{Ends, Random, Server, ok, seed, words};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::thread;

const DAY: i64 = 86400;

/// The list of [`write_on`], which must agree with its counters.
fn numbers(server: &Server) -> Vec<i64> {
    let mut client = server.client();
    let numbers = Vec::from_iter(client.run("LRANGE numbers 0 -1").items().iter().map(|item| item.text().parse().unwrap()));
    let count = numbers.len() as i64;
    assert_eq!(["INCRBY a 0", "INCRBY b 0"].map(|line| client.run(line).integer()), [count, -count]);
    numbers
}

/// It fails one request in five, and all while `is_down`.
fn make_unreliable(bucket: &Bucket, is_down: Arc<AtomicBool>) {
    let random = Mutex::new(Random::new(seed()));
    bucket.answer(move |_, _| match random.lock().unwrap().below(10) {
        _ if is_down.load(SeqCst) => Answer::Error(503, "SlowDown"),
        0 => Answer::Error(500, "InternalError"),
        1 => Answer::Lost,
        _ => Answer::Usual,
    });
}

#[test]
fn each_moment_is_right_and_an_undo_returns_every_write() {
    let mut random = Random::new(seed());
    let clocks = [(); 2].map(|()| SteppedClock::new());
    let nodes = clocks.each_ref().map(|clock| Server::with_environment(TWO, FOLLOWING, &[("LD_PRELOAD", &clock.preload())]));
    let ports = nodes.each_ref().map(|node| node.port);
    nodes[1].follow(ports[0]);
    nodes[1].linked();
    let mut archive = Archive::new();
    let is_down = Arc::new(AtomicBool::new(false));
    make_unreliable(&Bucket::serve(&mut archive), is_down.clone());
    archive.follow(&ports, &["--keep", "1h"]);
    archive.logs(BASE, 1);

    let writes = Mutex::new(Vec::new());
    let ends = AtomicBool::new(false);
    // Each moment, how many elements the flush had removed by then, and how many it may have.
    let mut moments: Vec<(i64, usize, RangeInclusive<usize>)> = Vec::new();
    let mut primary = 0;
    let undo = thread::scope(|scope| {
        let _ends = Ends(&ends);
        scope.spawn(|| write_on(&ports, &writes, &ends));
        patiently("the writer has begun", || writes.lock().unwrap().len() > 10);
        let mut flushed = 0;
        let flush_round = random.below(3);
        for round in 0..3 {
            let mut client = nodes[primary].client();
            let ahead = (round as i64 + 1) * [-DAY, DAY, 30 * DAY][random.below(3)];
            clocks[primary].set(ahead);
            is_down.store(true, SeqCst);
            if round == flush_round {
                let replies = client.pipeline(&["MULTI", "LLEN numbers", "FLUSHALL", "EXEC"].map(words));
                flushed = replies[3].items()[0].integer();
            }
            // The store is down for some seconds.
            for _ in 0..3 {
                next_moment(&[&nodes[primary]]);
            }
            let least = client.run("LLEN numbers").integer() as usize;
            let moment = next_moment(&[&nodes[primary]]) + ahead;
            moments.push((moment, flushed as usize, least..=client.run("LLEN numbers").integer() as usize));
            is_down.store(false, SeqCst);
            archive.reaches(moment, 1);
            // A later base can reach the store before the log with the flush, which a killed archiver would leave as a gap.
            patiently("the store has the flush", || {
                round != flush_round || expect(&archive, &["--deletions"], 0).contains("FLUSHALL")
            });
            if random.below(2) == 0 {
                archive.kill();
                archive.follow(&ports, &["--keep", "1h"]);
            }
            ok(&mut client, "FAILOVER");
            primary = 1 - primary;
            patiently("the other node is the primary", || nodes[primary].info("role") == "master");
            nodes[1 - primary].linked();
        }
        clocks[primary].set(0);
        patiently("the archive has the present", || {
            let moment = next_moment(&[&nodes[primary]]);
            archive.windows().last().is_some_and(|[_, last]| last.abs_diff(moment) < 60)
        });
        let found = expect(&archive, &["--deletions"], 0);
        let point = found.lines().find(|line| line.contains("FLUSHALL")).and_then(|line| line.split(' ').next()).expect(&found);
        let undo = ["--without", point, "--into", &address(&nodes[primary])].map(str::to_owned);
        // The counters change all the time, so they are conflicts until the writer has ended.
        expect(&archive, &undo.each_ref().map(String::as_str), PARTIAL);
        undo
    });
    expect(&archive, &undo.each_ref().map(String::as_str), 0);

    let order = numbers(&nodes[primary]);
    assert!(order.is_sorted_by(|a, b| a < b), "{order:?}");
    for write in writes.into_inner().unwrap().iter().filter(|write| write.acknowledged.is_some()) {
        assert!(order.binary_search(&write.number).is_ok(), "{} is lost", write.number);
    }
    for (moment, flushed, lengths) in moments {
        let had = numbers(&archive.restore(moment).server);
        assert!(lengths.contains(&had.len()), "{} elements at {moment}, and not {lengths:?}", had.len());
        assert_eq!(had, order[flushed..][..had.len()]);
    }
}
