//! Steps between the engines of a node with two cores. Key "b" belongs to the first core, and key "a" to the second.

use super::{connection, shard};
use crate::core::log::LogOperation;
use crate::dispatch::Engine;
use crate::dispatch::mesh::transfer::{Release, Returned};
use crate::dispatch::replay::apply::ReceivedPart;
use crate::exchange::ConnectionId;
use crate::exchange::durability::Segment;
use crate::observe::clock::simulated;
use crate::persistence::segment::SegmentSeq;
use crate::simulation::node::{engines, run_on};
use kvshard::command::ArgsBuf;
use kvshard::effects::write_command;
use std::time::Duration;

/// Two cores that serve, and a client of the first.
fn two_cores() -> ([Engine; 2], ConnectionId) {
    let (mut cores, _to_peers) = engines::<2>();
    cores[0].host.core.view.node().persistence.open();
    cores.iter_mut().for_each(|engine| engine.host.core.refresh_conditions());
    let client = cores[0].host.core.connections.add(connection());
    (cores, client)
}

/// Lets both cores work until neither has anything left to do, and takes the client's replies.
fn replies(cores: &mut [Engine; 2], client: ConnectionId) -> String {
    loop {
        cores.iter_mut().for_each(Engine::finish_work);
        if cores.iter().all(|engine| !engine.host.mesh.has_mail()) {
            let out = cores[0].host.core.connections[client].link.output.take_buffer();
            return String::from_utf8_lossy(&out).replace("\r\n", " ");
        }
    }
}

fn begin_logs(cores: &mut [Engine; 2]) {
    let persistence = &cores[0].host.core.view.node().persistence;
    persistence.logging.store(true, std::sync::atomic::Ordering::Release);
    persistence.set_segments([SegmentSeq(1), SegmentSeq(2)].into());
    for (engine, seq) in cores.iter_mut().zip(1..) {
        let file = tempfile::tempfile().expect("a temporary file");
        engine.host.core.journal.log.switch(Some(Segment::new(file, SegmentSeq(seq), 0)), false);
        let core = &engine.host.core;
        core.view.node().order.begin_log(core.view.id(), core.journal.log.end(), 0);
        shard(engine).effects.enabled = true;
    }
}

/// Writes what a core has appended, and returns its text.
fn write_log(engine: &mut Engine) -> String {
    let Some(LogOperation::Write { bytes, .. }) = engine.host.next_log_operation(false) else { panic!("a write") };
    let text = String::from_utf8_lossy(&bytes.clone().into_vec()).into_owned();
    engine.host.log_written(Ok(bytes.len()), bytes);
    engine.host.post_all();
    text
}

fn is_committed(engine: &Engine) -> bool {
    engine.host.core.view.node().order.uncommitted().is_none()
}

#[test]
fn a_stolen_write_is_committed_only_once_it_is_logged() {
    let (mut cores, client) = two_cores();
    begin_logs(&mut cores);
    let [thief, sleeper] = &mut cores;
    thief.receive(client, b"SET a 1\r\n");
    thief.finish_work();

    let host = &mut sleeper.host;
    host.steal_mail();
    let Some(LogOperation::Write { bytes, .. }) = host.log.next_direct_write(&mut host.core, &mut host.mesh) else {
        panic!("the thief has run the write")
    };
    assert!(!host.end_stealing(), "the sleeper has to wake for its log");
    assert!(thief.host.mesh.has_mail() && !is_committed(thief));

    host.log.advance(&mut host.core, &mut host.mesh, |log, now| log.written(now, Ok(bytes.len()), bytes));
    assert!(host.end_stealing() && is_committed(thief));
}

#[test]
fn a_thief_leaves_a_slow_command_to_the_sleeper() {
    let (mut cores, client) = two_cores();
    cores[0].receive(client, b"RPUSH a 9 8 7 6 5 4 3 2 1\r\n");
    replies(&mut cores, client);
    for (line, is_stolen) in [("LLEN a", true), ("SORT {a}short", true), ("SORT a LIMIT 0 1", false)] {
        let [thief, sleeper] = &mut cores;
        thief.receive(client, format!("{line}\r\n").as_bytes());
        thief.finish_work();
        sleeper.host.steal_mail();
        assert_eq!((sleeper.host.end_stealing(), thief.host.mesh.has_mail()), (is_stolen, is_stolen), "{line}");
        assert!(replies(&mut cores, client).starts_with([':', '*']), "{line}");
    }
}

#[test]
fn readers_make_way_while_a_replica_is_behind_its_stream() {
    for (is_behind, under_way) in [(false, 5), (true, 2)] {
        let (mut cores, client) = two_cores();
        cores[0].host.core.view.node().replication.set_stream_behind(is_behind);
        cores[0].receive(client, &b"*2\r\n$3\r\nGET\r\n$1\r\na\r\n".repeat(5));
        assert_eq!(cores[0].host.mesh.unanswered(), under_way);
        assert_eq!(replies(&mut cores, client), "$-1 ".repeat(5));
    }
}

#[test]
fn a_pipeline_whose_first_write_waits_is_not_committed_before_it() {
    let (mut cores, client) = two_cores();
    begin_logs(&mut cores);
    let ticket = cores[1].host.queue.lock_now(b"a");
    cores[0].receive(client, b"SET a 1\r\nSET b 2\r\n");
    assert_eq!(replies(&mut cores, client), "");
    assert!(cores.iter().all(|engine| !engine.host.core.journal.log.is_pending()) && !is_committed(&cores[0]));

    cores[1].host.release(Release::new(ticket, Returned::Entries(Default::default())));
    assert_eq!(replies(&mut cores, client), "+OK +OK ");
    assert!(
        write_log(&mut cores[1]).ends_with("a\r\n$1\r\n1\r\n*3\r\n$3\r\nSET\r\n$1\r\nb\r\n$1\r\n2\r\n#KV]\r\n")
            && is_committed(&cores[0])
    );
}

#[test]
fn a_pipeline_whose_first_read_waits_holds_up_nobody() {
    let (mut cores, client) = two_cores();
    begin_logs(&mut cores);
    cores[1].host.queue.lock_now(b"a");
    cores[0].receive(client, b"GET a\r\nSET b 2\r\n");
    assert_eq!(replies(&mut cores, client), "");
    let logged: String = cores.iter_mut().filter(|engine| engine.host.core.journal.log.is_pending()).map(write_log).collect();
    assert!(logged.contains("SET") && is_committed(&cores[0]), "{logged}");
}

#[test]
fn a_lone_write_that_waits_holds_up_nobody() {
    let (mut cores, client) = two_cores();
    begin_logs(&mut cores);
    cores[1].host.queue.lock_now(b"a");
    cores[0].receive(client, b"SET a 1\r\n");
    let other = crate::core::testing::connect(&mut cores[0].host.core.connections, 10);
    cores[0].receive(other, b"SET b 2\r\n");
    assert_eq!(replies(&mut cores, other), "+OK ");
    write_log(&mut cores[0]);
    assert!(is_committed(&cores[0]));
}

#[test]
fn a_transaction_is_logged_once_and_unlocks_before_the_write_but_is_committed_after_it() {
    for request in ["MSET a alpha b beta\r\n", "MSETNX a alpha b beta\r\n"] {
        let (mut cores, client) = two_cores();
        begin_logs(&mut cores);
        cores[0].receive(client, request.as_bytes());
        assert!(["+OK ", ":1 "].contains(&&*replies(&mut cores, client)));
        assert!(cores.iter().all(|engine| engine.host.queue.locks().is_quiet() && !is_committed(engine)));
        let logged: String = cores.iter_mut().filter(|engine| engine.host.core.journal.log.is_pending()).map(write_log).collect();
        assert!(is_committed(&cores[0]));
        assert_eq!(["alpha", "beta"].map(|value| logged.matches(value).count()), [1, 1]);
    }
}

#[test]
fn a_client_s_transactions_in_groups_of_two_kinds_keep_their_order() {
    let (mut cores, client) = two_cores();
    run_on(shard(&mut cores[1]), "SADD a member");
    cores[0].receive(client, b"SUNIONSTORE b a\r\nDBSIZE\r\n");
    assert_eq!(replies(&mut cores, client), ":1 :2 ");
    cores[0].receive(client, b"DEL a b\r\nRENAME a b\r\n");
    // A group that is full is closed before the slice ends.
    let Engine { groups, host, txns, .. } = &mut cores[0];
    groups.close(&host.core.view, &host.core.connections, &mut host.mesh, txns, crate::core::connection::GroupKind::Keys);
    assert_eq!(replies(&mut cores, client), ":2 -ERR no such key ");
}

#[test]
fn a_watched_key_that_expires_after_its_grant_breaks_the_transaction() {
    let expires = simulated::BEGINNING + Duration::from_secs(1);
    for (now, expected) in [(expires, "*1 +OK "), (expires + Duration::from_millis(1), "*-1 ")] {
        simulated::set(Some(simulated::BEGINNING));
        let (mut cores, client) = two_cores();
        run_on(shard(&mut cores[1]), &format!("SET a 1 PXAT {}", expires.as_millis()));
        cores[0].receive(client, b"WATCH a\r\nMULTI\r\nSET b 1\r\n");
        assert_eq!(replies(&mut cores, client), "+OK +OK +QUEUED ");

        cores[0].receive(client, b"EXEC\r\n");
        cores.iter_mut().for_each(Engine::finish_work);
        let end = cores[0].collect_mail().expect("the second core has granted its key");
        cores[0].read_mail(end);
        // The thread loses its CPU within a turn of the loop.
        simulated::set(Some(now));
        cores[0].run_granted_transactions();
        assert_eq!(replies(&mut cores, client), expected);
    }
    simulated::set(None);
}

/// Regression: EXEC overtook an UNWATCH that waited on another core, and failed for the change of a key that was watched no more.
#[test]
fn exec_follows_an_earlier_unwatch() {
    let (mut cores, client) = two_cores();
    cores[0].receive(client, b"WATCH a\r\nSET a changed\r\n");
    assert_eq!(replies(&mut cores, client), "+OK +OK ");

    // On the second core the UNWATCH waits behind its client's GET, which waits for this lock.
    let ticket = cores[1].host.queue.lock_now(b"{a}locked");
    cores[0].receive(client, b"GET {a}locked\r\nUNWATCH\r\nWATCH b\r\nMULTI\r\nSET {a}free 1\r\nEXEC\r\n");
    assert_eq!(replies(&mut cores, client), "");
    cores[1].host.release(Release::new(ticket, Returned::Entries(Default::default())));
    assert_eq!(replies(&mut cores, client), "$-1 +OK +OK +OK +QUEUED *1 +OK ");
}

#[test]
fn the_primary_s_stream_gives_the_same_data_wherever_its_parts_end() {
    let lines = [
        "RPUSH a 1",
        "RPUSH b 2",
        "MULTI",
        "RPUSH a 3",
        "RPUSH b 4",
        "MSET c 1 d 1",
        "EXEC",
        "INCR c",
        "LMOVE a b LEFT RIGHT",
        "INCR d",
        "SELECT 1",
        "SET a 1",
        "SET b 1",
        "DEL a b",
        "SELECT 0",
        "MULTI",
        "INCR c",
        "INCR c",
        "INCR c",
        "DISCARD",
        "INCR d",
    ];
    for cut in 1..lines.len() {
        let (mut cores, client) = two_cores();
        for part in [&lines[..cut], &lines[cut..]] {
            let mut bytes = Vec::new();
            part.iter().for_each(|line| write_command(&mut bytes, ArgsBuf::from_line(line).args().iter()));
            let Engine { applier, host, .. } = &mut cores[0];
            applier.push(&host.core.view, &mut host.core.connections, &mut host.mesh, ReceivedPart { bytes, db: 0, end: 0 });
        }
        while {
            replies(&mut cores, client);
            cores[0].apply_stream()
        } {}
        assert!(cores[1].host.core.counters.commands_processed > 0, "the second core has done none of the first one's work");
        cores[0].receive(client, b"LRANGE a 0 -1\r\nLRANGE b 0 -1\r\nMGET c d\r\n");
        assert_eq!(replies(&mut cores, client), "*1 $1 3 *3 $1 2 $1 4 $1 1 *2 $1 2 $1 3 ", "{cut}");
    }
}
