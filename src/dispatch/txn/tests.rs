//! What a shard's own work does about keys and shards that transactions hold.

use super::commit::Ending;
use super::effects::BlockLog;
use super::participant::{Work, backoff_nanos};
use super::{Acquire, Lent, Release, Returned, Scope};
use crate::dispatch::Engine;
use crate::dispatch::mesh::message::{Answer, OperationId};
use crate::dispatch::request::blocking::tests::blpop;
use crate::exchange::durability::Segment;
use crate::exchange::peers::ToPeers;
use crate::exchange::replication::Mode;
use crate::persistence::segment::testing::groups;
use crate::persistence::spanning::SegmentSeq;
use crate::simulation::node::{lone_engine, run_on};
use kvshard::keyspace::ClientId;
use kvshard::{Shard, ShardId};
use std::sync::atomic::Ordering;
use std::time::Duration;

fn shard(engine: &mut Engine) -> &mut Shard {
    engine.core.shard.as_mut().expect("the shard is in place")
}

#[test]
fn the_expiry_cycle_spares_a_locked_key() {
    let (mut engine, _to_peers) = lone_engine();
    ["SET a 1 PXAT 5", "SET b 1 PXAT 5"].into_iter().for_each(|line| run_on(shard(&mut engine), line));
    engine.locks.lock_now(b"a");
    engine.core.now = 1000;
    (0..100).for_each(|_| engine.cron());
    let shard = shard(&mut engine);
    assert_eq!([b"a", b"b"].map(|key| shard.dbs[0].contains(&shard.hasher.key(key))), [true, false]);
}

#[test]
fn nobody_is_served_from_a_locked_key() {
    let ((mut engine, _to_peers), (waiter, _)) = (lone_engine(), blpop(1, 0));
    waiter.remote.store(false, Ordering::Relaxed);
    shard(&mut engine).waiters.add(waiter.clone(), [&b"a"[..]].into_iter());
    run_on(shard(&mut engine), "RPUSH a 1");
    engine.locks.lock_now(b"a");
    engine.serve_left();
    assert!(!waiter.is_claimed() && shard(&mut engine).waiters.has_ready());
}

#[test]
fn a_shard_that_has_missed_the_cron_is_tended_before_it_is_lent_again() {
    let (mut engine, _to_peers) = lone_engine();
    run_on(shard(&mut engine), "SET a 1 PXAT 5");
    engine.core.now = 1000;
    let from = OperationId::nobody(engine.core.id);
    for _ in 0..2 {
        let acquire = Acquire { from, scope: Scope::Shard, check_watch: None, may_be_refused: false, attempt: 0 };
        engine.queue_work(Work::Acquire(Box::new(acquire)));
    }
    for keys in [1, 0] {
        let Some(Answer::Granted(grant)) = engine.operations.own_answers.pop_front() else { panic!("the shard is free") };
        assert!(matches!(&grant.lent, Lent::Shard(shard) if shard.key_count() == keys));
        engine.cron();
        engine.release(Release::untouched(grant.ticket, grant.lent));
    }
}

#[test]
fn a_mode_switch_that_was_refused_is_not_overtaken_by_the_next() {
    let (mut engine, _to_peers) = lone_engine();
    let node = engine.core.node.clone();
    node.persistence.open();
    let switch = |engine: &mut Engine, feeds, is_over: fn(&Engine) -> bool| {
        node.replication.wish(|wishes| wishes.mode = Some(Mode { feeds, is_replica: false }));
        engine.look_at_replication();
        while !is_over(engine) {
            engine.tend_locks();
            engine.finish_work();
        }
    };
    let ticket = engine.locks.lock_now(b"a");
    switch(&mut engine, false, |engine| engine.operations.has_held_back());
    engine.release(Release::new(ticket, Returned::Nothing));
    switch(&mut engine, true, |engine| engine.operations.is_at_rest());
    assert!(node.replication.mode().feeds);
}

#[test]
fn the_expiry_cycle_breaks_a_watch() {
    let (mut engine, _to_peers) = lone_engine();
    run_on(shard(&mut engine), "SET a 1 PXAT 5");
    shard(&mut engine).watch_key(ClientId(1), 0, b"a", 0);
    engine.core.now = 1000;
    engine.cron();
    assert!(shard(&mut engine).key_count() == 0 && shard(&mut engine).watch_is_broken(ClientId(1), 1000));
}

#[test]
fn writing_and_deleting_a_lent_key_breaks_a_watch_from_after_its_expiry() {
    let (mut engine, _to_peers) = lone_engine();
    let (mut scratch, shard) = (engine.core.new_scratch(), shard(&mut engine));
    run_on(shard, "SET a 1 PXAT 5");
    shard.watch_key(ClientId(1), 0, b"a", 1000);
    let _lent = shard.dbs[0].take(&shard.hasher.key(b"a"));
    scratch.begin_recording();
    ["SET a 2", "DEL a"].into_iter().for_each(|line| run_on(&mut scratch, line));
    scratch.end_recording().iter().for_each(|change| shard.changed_elsewhere(change));
    assert!(shard.watch_is_broken(ClientId(1), 1000));
}

#[test]
fn a_write_that_has_left_the_queue_stays_out_during_a_pause() {
    let (mut engine, _to_peers) = lone_engine();
    engine.core.node.persistence.open();
    run_on(shard(&mut engine), "SET a 1");
    let (ticket, (index, _)) = (engine.locks.lock_now(b"a"), engine.inner_client(ClientId(1)));
    engine.core.connections[index].client.session.is_loader = false;
    engine.look_at_node();
    engine.receive(index, b"FLUSHDB\r\n");
    while !engine.participant.has_work() {
        engine.tend_locks();
    }
    engine.release(Release::new(ticket, Returned::Nothing));
    for (is_paused, keys) in [(true, 1), (false, 0)] {
        engine.core.node.replication.pauses_writes.store(is_paused, Ordering::Release);
        engine.look_at_node();
        std::thread::sleep(Duration::from_nanos(backoff_nanos(0)));
        engine.tend_locks();
        assert_eq!(shard(&mut engine).key_count(), keys);
    }
}

/// The borrower may make a cut for replicas, which would get these effects both in the snapshot and in the stream.
#[test]
fn a_shard_s_effects_are_in_the_stream_before_it_is_lent_whole() {
    let (mut engine, to_peers) = lone_engine();
    engine.core.node.replication.feeding.store(true, Ordering::Release);
    shard(&mut engine).effects = groups(&[&[(0, "INCR a")]]);
    let from = OperationId::nobody(engine.core.id);
    let acquire = Acquire { from, scope: Scope::Shard, check_watch: None, may_be_refused: false, attempt: 0 };
    engine.queue_work(Work::Acquire(Box::new(acquire)));
    assert!(engine.core.shard.is_none() && to_peers.try_iter().any(|message| matches!(message, ToPeers::Feed { .. })));
}

#[test]
fn another_shard_is_released_only_once_the_anchor_is_written() {
    let (mut engine, _to_peers) = lone_engine();
    let file = tempfile::tempfile().expect("a temporary file");
    engine.core.log.switch(Some(Segment { file: file.into(), seq: SegmentSeq(1), bytes: Default::default() }), false);
    engine.core.node.persistence.logging.store(true, Ordering::Release);
    engine.core.node.persistence.set_segments([SegmentSeq(1), SegmentSeq(2)].into());
    let mut log = BlockLog::with_whole(None);
    log.add_part(ShardId(1), 70, groups(&[&[(0, "SET a 1")]]));
    let releases = vec![(ShardId(1), Release::new(engine.locks.lock_now(b"a"), Returned::Nothing))];
    engine.commit(Ending { log: Some(log), releases, ..Ending::default() });
    assert!(engine.core.log.waiting_bytes() > 0 && engine.durability.holding.has_releases());
}
