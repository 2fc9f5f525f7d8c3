//! What the rooms do together, step by step, on the engine of a node with one core.

mod rounds;
mod two_cores;

use super::Engine;
use crate::core::Core;
use crate::core::client::Blocked;
use crate::core::connection::{Connection, Stall};
use crate::core::session::Session;
use crate::core::stalled::WaitsFor;
use crate::core::testing;
use crate::dispatch::clients::blocked::tests::blpop;
use crate::dispatch::control;
use crate::dispatch::mesh::batch::Item;
use crate::dispatch::mesh::message::{Answer, Event};
use crate::dispatch::mesh::pending::{Caller, PendingId};
use crate::dispatch::mesh::replies::Origin;
use crate::dispatch::mesh::transfer::{Acquire, Granted, Release, Returned};
use crate::dispatch::queue::{Work, backoff_nanos};
use crate::dispatch::replay::apply::ReceivedPart;
use crate::dispatch::txn::task::{Body, NodeTask};
use crate::dispatch::upkeep::evict;
use crate::exchange::coordinator::{BeginLoad, Fault, Load, LoadReport, LoadTo};
use crate::exchange::peers::ToPeers;
use crate::exchange::persistence::Saving;
use crate::exchange::phase::Phase;
use crate::exchange::replication::Mode;
use crate::observe::clock::SteadyMs;
use crate::persistence::segment::testing::groups;
use crate::simulation::node::{REGISTRY, lone_engine, run_on};
use kvcluster::Cluster;
use kvcluster::slot_map::Closed;
use kvconfig::Config;
use kvconfig::values::MaxmemoryPolicy;
use kvreplication::encoded::Encoded;
use kvshard::command::ArgsBuf;
use kvshard::effects::{Sink, write_command};
use kvshard::keyspace::ClientId;
use kvshard::keyspace::load::LoadRules;
use kvshard::rope::Rope;
use kvshard::{Shard, ShardId};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The sender of requests whose answers the test takes itself.
const FROM: PendingId = PendingId { core: ShardId::FIRST, index: 0, generation: 0 };

impl Engine {
    /// Does what the loop of a core does, until nothing more happens.
    fn finish_work(&mut self) {
        loop {
            self.resume_stalled(|what| what == WaitsFor::NextTurn);
            let has_retried = self.txns.retry(&mut self.host, &mut self.scripts);
            self.close_groups();
            self.host.post_all();
            self.host.begin_slice();
            let has_mail = self.collect_mail().map(|end| self.read_mail(end)).is_some();
            if !(has_retried
                | has_mail
                | self.host.core.journal.has_news(&self.host.core.view)
                | self.run_granted_transactions()
                | self.resume_connections())
            {
                return;
            }
        }
    }
}

fn shard(engine: &mut Engine) -> &mut Shard {
    engine.host.core.store.shard_mut().expect("the shard is in place")
}

fn connection() -> Connection {
    Connection::new(ClientId(9), 0, 1, String::new(), String::new(), false, SteadyMs(0))
}

#[test]
fn the_expiry_cycle_spares_a_locked_key() {
    let (mut engine, _to_peers) = lone_engine();
    ["SET a 1 PXAT 5", "SET b 1 PXAT 5"].into_iter().for_each(|line| run_on(shard(&mut engine), line));
    engine.host.queue.lock_now(b"a");
    engine.host.core.view.time.set_now(1000);
    (0..100).for_each(|_| engine.cron());
    let shard = shard(&mut engine);
    assert_eq!([b"a", b"b"].map(|key| shard.dbs()[0].contains(&shard.hasher.key(key))), [true, false]);
}

/// WATCH is such a job: it notes whether its keys have expired.
#[test]
fn a_job_does_not_go_by_the_time_of_its_turn() {
    let (mut engine, _to_peers) = lone_engine();
    engine.host.core.view.time.set_now(1000);
    let job: crate::dispatch::mesh::message::Job = Arc::new(|core| {
        assert!(core.view.now() > 1000);
        Box::new(())
    });
    engine.host.run_job(None, &job);
}

#[test]
fn nobody_is_served_from_a_locked_key() {
    let (mut engine, _to_peers) = lone_engine();
    let (waiter, _) = blpop(1, 0);
    waiter.remote.store(false, Ordering::Relaxed);
    shard(&mut engine).waiters.add(waiter.clone(), [&b"a"[..]].into_iter());
    run_on(shard(&mut engine), "RPUSH a 1");
    engine.host.queue.lock_now(b"a");
    engine.host.serve_left();
    assert!(!waiter.is_claimed() && shard(&mut engine).waiters.has_ready());
}

#[test]
fn a_shard_that_has_missed_the_cron_is_tended_before_it_is_granted_again() {
    let (mut engine, _to_peers) = lone_engine();
    run_on(shard(&mut engine), "SET a 1 PXAT 5");
    engine.host.core.view.time.set_now(1000);
    let from = FROM;
    for _ in 0..2 {
        let acquire = Acquire::of_shard(from);
        engine.host.queue_work(Work::Acquire(Box::new(acquire)));
    }
    for keys in [1, 0] {
        let Some(Event::Answer(Answer::Granted(grant))) = engine.host.mesh.next_event() else { panic!("the shard is free") };
        assert!(matches!(&grant.granted, Granted::Shard(shard) if shard.key_count() == keys));
        engine.cron();
        engine.host.release(Release::untouched(grant.ticket, grant.granted));
    }
}

#[test]
fn a_mode_switch_that_was_refused_is_not_overtaken_by_the_next() {
    let (mut engine, _to_peers) = lone_engine();
    let node = engine.host.core.view.node().clone();
    node.persistence.open();
    let switch = |engine: &mut Engine, feeds, is_over: fn(&Engine) -> bool| {
        node.replication.request(|pending| pending.mode = Some(Mode { feeds, is_replica: false }));
        control::check_replication(&mut engine.host.core, &mut engine.host.mesh, &mut engine.txns, &mut engine.pauses);
        while !is_over(engine) {
            engine.host.poll_locks();
            engine.finish_work();
        }
    };
    let ticket = engine.host.queue.lock_now(b"a");
    switch(&mut engine, false, |engine| engine.txns.outlook(&engine.host.core.view).sleep() < std::time::Duration::MAX);
    engine.host.release(Release::new(ticket, Returned::Entries(Default::default())));
    switch(&mut engine, true, |engine| engine.txns.outlook(&engine.host.core.view).is_at_rest());
    assert!(node.replication.mode().feeds);
}

#[test]
fn the_expiry_cycle_breaks_a_watch() {
    let (mut engine, _to_peers) = lone_engine();
    run_on(shard(&mut engine), "SET a 1 PXAT 5");
    shard(&mut engine).watch_key(ClientId(1), 0, b"a", 0);
    engine.host.core.view.time.set_now(1000);
    engine.cron();
    assert!(shard(&mut engine).key_count() == 0 && shard(&mut engine).watch_is_broken(ClientId(1), 1000));
}

#[test]
fn writing_and_deleting_a_granted_key_breaks_a_watch_from_after_its_expiry() {
    let (mut engine, _to_peers) = lone_engine();
    let mut scratch = engine.host.core.store.new_scratch(&engine.host.core.view);
    let shard = shard(&mut engine);
    run_on(shard, "SET a 1 PXAT 5");
    shard.watch_key(ClientId(1), 0, b"a", 1000);
    let _granted = shard.take_entry(0, &shard.hasher.key(b"a"));
    scratch.begin_recording();
    ["SET a 2", "DEL a"].into_iter().for_each(|line| run_on(&mut scratch, line));
    scratch.end_recording().iter().for_each(|change| shard.changed_elsewhere(change));
    assert!(shard.watch_is_broken(ClientId(1), 1000));
}

#[test]
fn a_write_that_has_left_the_queue_stays_out_during_a_pause() {
    let (mut engine, _to_peers) = lone_engine();
    engine.host.core.view.node().persistence.open();
    run_on(shard(&mut engine), "SET a 1");
    let ticket = engine.host.queue.lock_now(b"a");
    let (index, _) = engine.host.core.connections.add_internal_client(ClientId(1), engine.host.core.view.steady());
    engine.host.core.connections[index].client.session.is_loader = false;
    engine.host.core.refresh_conditions();
    engine.receive(index, b"FLUSHDB\r\n");
    while !engine.host.queue.has_work() {
        engine.host.poll_locks();
    }
    engine.host.release(Release::new(ticket, Returned::Entries(Default::default())));
    for (is_paused, keys) in [(true, 1), (false, 0)] {
        engine.host.core.view.node().replication.pauses_writes.store(is_paused, Ordering::Release);
        engine.host.core.refresh_conditions();
        std::thread::sleep(Duration::from_nanos(backoff_nanos(0)));
        engine.host.poll_locks();
        assert_eq!(shard(&mut engine).key_count(), keys);
    }
}

/// Otherwise replicas would get these effects both in the snapshot and in the stream.
#[test]
fn a_shard_s_effects_are_in_the_stream_before_a_cut() {
    let (mut engine, to_peers) = lone_engine();
    engine.host.core.view.node().replication.feeding.store(true, Ordering::Release);
    engine.txns.begin_for_node(&engine.host.core.view, &mut engine.host.mesh, NodeTask::Cut(Saving::Background));
    engine.host.post_all();
    shard(&mut engine).effects = groups(&[&[(0, "INCR a")]]);
    engine.collect_mail().map(|end| engine.read_mail(end));
    engine.finish_work();
    assert!(matches!(Vec::from_iter(to_peers.try_iter())[..], [ToPeers::Feed { .. }, ToPeers::Cut { .. }]));
}

/// Regression: its client got TRYAGAIN.
#[test]
fn a_script_that_is_under_way_when_its_slot_closes_waits() {
    let (mut engine, _to_peers) = lone_engine();
    engine.host.core.view.node().persistence.open();
    let config = Config { cluster_enabled: true, cluster_single_node: true, ..Config::default() };
    let mut cluster = Cluster::new(1 << 40, 1, Arc::new(config), None);
    cluster.open(1 << 40, &[]);
    cluster.tick(2 << 40);
    let (index, _) = engine.host.core.connections.add_internal_client(ClientId(1), engine.host.core.view.steady());
    engine.host.core.connections[index].client.session.is_loader = false;
    let args = ArgsBuf::from_line("EVAL_RO return(7) 1 a");
    let command = REGISTRY.find(args.args()).expect("a command");
    engine.host.core.view.set_slots(cluster.new_map().closing(&[Closed::All]));
    let origin = engine.host.mesh.reserve_reply(index, &mut engine.host.core.connections[index]);
    engine.host.send_item(
        ShardId::FIRST,
        Item {
            origin,
            session: engine.host.core.connections[index].client.session,
            command,
            may_restart: true,
            is_barrier: false,
            is_followed: false,
            rank: Default::default(),
            key: None,
        },
        args.args(),
    );
    let is_answered = |engine: &mut Engine| {
        engine.finish_work();
        !engine.host.core.connections[index].link.output.awaits_replies()
    };
    assert!(!is_answered(&mut engine));
    engine.host.core.view.set_slots(cluster.new_map());
    assert!(is_answered(&mut engine) && engine.host.core.counters.commands[command.index].rejected == 0);
}

/// Regression: a client got OK for DEBUG RELOAD, and then -LOADING from the core that owns its key.
#[test]
fn a_command_from_another_core_is_not_refused_for_a_load_that_has_ended() {
    let (mut engine, _to_peers) = lone_engine();
    let node = engine.host.core.view.node().clone();
    let command = node.registry.find(ArgsBuf::from_line("GET key").args()).expect("exists");
    let mut connection = connection();
    let origin = Origin {
        core: engine.host.core.view.id(),
        index: crate::exchange::ConnectionId(0),
        generation: 1,
        seq: connection.link.output.reorder.await_reply(),
    };
    let session = connection.client.session;
    let item = Item {
        origin,
        session,
        command,
        may_restart: false,
        is_barrier: false,
        is_followed: false,
        rank: Default::default(),
        key: None,
    };
    node.persistence.close_for_another(Phase::Loading);
    engine.host.core.refresh_conditions();
    assert_eq!(
        engine.host.refusal_of_sent(&item.session, (item.command, ArgsBuf::from_line("GET key").args(), item.key)),
        Some(crate::commands::persistence::LOADING)
    );
    node.persistence.open();
    assert_eq!(engine.host.refusal_of_sent(&item.session, (item.command, ArgsBuf::from_line("GET key").args(), item.key)), None);
}

#[test]
fn a_write_is_not_refused_for_a_failed_save_that_has_been_made_up_for() {
    let (mut engine, _to_peers) = lone_engine();
    let node = engine.host.core.view.node().clone();
    let index = engine.host.core.connections.add(connection());
    node.persistence.open();
    node.persistence.rdb_failed.store(true, Ordering::Relaxed);
    engine.host.core.refresh_conditions();
    engine.receive(index, b"SET key value\r\n");
    assert!(engine.host.core.connections[index].link.output.take_buffer().starts_with(b"-MISCONF"));
    node.persistence.rdb_failed.store(false, Ordering::Relaxed);
    engine.receive(index, b"SET key value\r\n");
    assert_eq!(engine.host.core.connections[index].link.output.buffered(), b"+OK\r\n");
}

/// The bytes are unchecked: the client may be unauthenticated, or gone.
#[test]
fn no_input_has_an_effect() {
    let (mut engine, _to_peers) = lone_engine();
    let (index, _) = engine.host.core.connections.add_internal_client(ClientId(1), engine.host.core.view.steady());
    let requests = [
        "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n",
        "*1\r\n$3\r\nGET\r\n",
        "EVAL x 1\r\n",
        "OBJECT ENCODING\r\n",
        "*2147483647\r\n$4294967295\r\nx",
        "*1\r\n$9223372036854775807\r\nx",
        "*0\r\n",
        "SET \"k\r\n",
    ];
    for request in requests.map(str::as_bytes) {
        let prefixes = (0..=request.len()).map(|len| &request[..len]);
        prefixes.for_each(|bytes| {
            engine.prefetch_reads([(index, bytes), (crate::exchange::ConnectionId(index.0 + 1), bytes)].into_iter())
        });
    }
    let link = &engine.host.core.connections[index].link;
    assert!(
        link.output.buffered().is_empty()
            && link.input.pending() == 0
            && link.input.parser.heap_bytes() == 0
            && !link.closing.has_begun()
    );
    assert!(engine.host.core.store.shard().is_some_and(|shard| shard.dbs()[0].is_empty()));
}

#[test]
fn a_transaction_follows_what_its_core_did_in_the_replication_stream() {
    let (mut engine, to_peers) = lone_engine();
    engine.host.core.view.node().replication.feeding.store(true, Ordering::Release);
    engine.host.core.store.shard_mut().expect("nothing is away").effects = groups(&[&[(0, "SET a before")]]);
    let Core { view, store, journal, .. } = &mut engine.host.core;
    journal.add_transaction(view, store, Default::default(), &groups(&[&[(0, "SET a after")]]));
    engine.finish_work();
    let mut stream = Rope::default();
    for message in to_peers.try_iter() {
        let ToPeers::Feed { commands, .. } = message else { continue };
        commands[0].write_to(&mut Some(0), &mut stream);
    }
    let text = String::from_utf8_lossy(stream.tail());
    let values: Vec<&str> = text.lines().filter(|line| ["before", "after"].contains(line)).collect();
    assert_eq!(values, ["before", "after"]);
}

/// Without grouping, a crash could leave part of the transaction in the file.
#[test]
fn what_a_transaction_does_is_one_group() {
    let (mut engine, _to_peers) = lone_engine();
    engine.host.core.store.shard_mut().expect("nothing is away").effects.enabled = true;
    let (client, _) = engine.host.core.connections.add_internal_client(ClientId(9), engine.host.core.view.steady());
    let mut query = Vec::new();
    for line in ["MULTI", "SET a 1", "SET b 1", "EXEC"] {
        write_command(&mut query, ArgsBuf::from_line(line).args().iter());
    }
    engine.host.core.connections[client].link.input.replace(query);
    engine.continue_input(client);
    let mut stream = Rope::default();
    let effects = &engine.host.core.store.shard().expect("nothing is away").effects;
    Encoded::groups(effects).expect("the transaction has changed keys").write_to(&mut Some(0), &mut stream);
    let text = String::from_utf8_lossy(stream.tail());
    let words: Vec<&str> = text.lines().filter(|line| line.bytes().all(|byte| byte.is_ascii_uppercase())).collect();
    assert_eq!(words, ["MULTI", "SET", "SET", "EXEC"]);
}

#[test]
fn a_failed_select_fails_the_load_only_if_it_is_in_the_file() {
    let (mut engine, _to_peers) = lone_engine();
    let (reports, reported) = crossbeam_channel::unbounded();
    [Load::Begin(BeginLoad { rules: LoadRules::default(), to: LoadTo::Beside, reports }), Load::File]
        .into_iter()
        .for_each(|step| engine.loader.push(step));
    engine.read_inbox();
    let select = b"*2\r\n$6\r\nSELECT\r\n$2\r\n99\r\n";

    let (stream, _) = engine.host.core.connections.add_internal_client(ClientId::PRIMARY, engine.host.core.view.steady());
    engine.host.core.connections[stream].link.input.replace(select.to_vec());
    engine.continue_input(stream);
    assert_eq!(engine.host.core.connections[stream].link.input.pending(), 0);
    assert!(reported.is_empty());

    engine.loader.push(Load::Commands(select.to_vec()));
    engine.read_inbox();
    assert!(matches!(reported.try_recv(), Ok(LoadReport::Fault(Fault::Command(what))) if what == "'select' can't be run"));
}

/// Regression: until its next turn a core replied BUSY, although the script on another core had ended.
#[test]
fn no_command_gets_busy_after_the_script_has_ended() {
    let (mut engine, _to_peers) = lone_engine();
    let session = Session { is_loader: false, ..Session::NOBODY };
    engine.host.core.view.own_state().begin_busy(ShardId(1));
    engine.host.refuse_if_busy();
    assert!(engine.host.core.view.is_refused_as_busy(session));
    engine.host.core.view.own_state().end_busy(ShardId(1));
    assert!(!engine.host.core.view.is_refused_as_busy(session));
}

/// Regression: only work that was waiting when the core first saw the busy script was refused.
#[test]
fn a_transaction_that_comes_late_does_not_wait_for_a_busy_script() {
    let (mut engine, _to_peers) = lone_engine();
    engine.host.queue.claim_for_script();
    engine.host.core.view.own_state().begin_busy(ShardId(1));
    engine.host.refuse_if_busy();
    let from = FROM;
    engine.host.queue_work(Work::Acquire(Box::new(Acquire { may_be_refused: true, ..Acquire::of_shard(from) })));
    engine.host.refuse_if_busy();
    assert!(!engine.host.queue.locks().has_backlog());
}

/// Regression: the request stayed, and killed the core's next long script.
#[test]
fn a_kill_that_comes_just_after_its_script_has_ended_is_dropped() {
    let (engine, _to_peers) = lone_engine();
    assert!(!engine.host.core.view.own_state().request_kill());
    assert!(!engine.host.core.view.own_state().take_kill());
}

#[test]
fn a_client_that_is_served_before_its_wait_is_known_leaves_the_queue() {
    let (mut engine, _to_peers) = lone_engine();
    let mut connection = connection();
    connection.stall = Stall::AwaitingBlock(connection.link.output.reorder.await_reply());
    let index = engine.host.core.connections.add(connection);
    engine.host.core.store.shard_mut().expect("nothing is away").waiters.add(blpop(9, 0).0, [&b"key"[..]].into_iter());
    engine.handle_answer(ShardId::FIRST, Answer::Ready { waiter: blpop(9, 0).0 });
    engine.blocked.served(&mut engine.host.core, &mut engine.host.mesh, ClientId(9), b"reply", None);
    engine.do_left_work();
    assert_eq!(engine.host.core.connections[index].link.output.buffered(), b"reply");
    assert!(engine.blocked.is_at_rest());
    assert!(engine.host.core.store.shard().expect("nothing is away").waiters.is_empty());
}

/// Regression: the client got the element, and the load put it back.
#[test]
fn a_blocked_client_is_served_only_after_a_load() {
    for is_remote in [false, true] {
        let (mut engine, _to_peers) = lone_engine();
        let node = engine.host.core.view.node().clone();
        let (waiter, blocked) = blpop(9, 0);
        waiter.remote.store(is_remote, Ordering::Relaxed);
        let index = engine.host.core.connections.add(connection());
        engine.blocked.set_blocked(
            &engine.host.core.view,
            &mut engine.host.core.connections,
            &mut engine.host.core.caches,
            &mut engine.host.mesh,
            index,
            Blocked { shards: vec![ShardId::FIRST], ..blocked },
        );
        let shard = engine.host.core.store.shard_mut().expect("nothing is away");
        shard.waiters.add(waiter.clone(), [&b"key"[..]].into_iter());
        run_on(shard, "RPUSH key element");
        node.persistence.close_for_another(Phase::Loading);
        if is_remote {
            engine.handle_answer(ShardId::FIRST, Answer::Ready { waiter: waiter.clone() });
        }
        let is_served = |engine: &mut Engine| {
            engine.host.core.refresh_conditions();
            engine.host.serve_left();
            engine.finish_work();
            !engine.host.core.connections[index].link.output.buffered().is_empty()
        };
        assert!(!is_served(&mut engine), "remote: {is_remote}");
        node.persistence.open();
        assert!(is_served(&mut engine), "remote: {is_remote}");
    }
}

/// Regression: DEBUG RELOAD had closed the node, so the pause was confirmed while a RESTORE still ran on the worker.
#[test]
fn a_pause_waits_for_running_commands_when_a_load_begins() {
    for phase in [Phase::Loading, Phase::LoadingBeside { shows_old: true }] {
        let (mut engine, _to_peers) = lone_engine();
        let ticket = engine.host.queue.lock_now(b"a");
        let index = engine.host.core.connections.add(connection());
        engine.host.core.view.node().persistence.close_for_another(phase);
        engine.receive(index, b"CLIENT PAUSE 100000 WRITE\r\n");
        engine.finish_work();
        assert!(engine.host.core.connections[index].link.output.buffered().is_empty(), "{phase:?}");
        engine.host.release(Release::new(ticket, Returned::Entries(Default::default())));
        engine.finish_work();
        assert!(!engine.host.core.connections[index].link.output.buffered().is_empty(), "{phase:?}");
    }
}

/// Regression: CLIENT PAUSE was confirmed at once during the last save. SHUTDOWN ABORT then let a parked write run during the pause.
#[test]
fn a_pause_during_the_last_save_waits_for_parked_writes() {
    let (mut engine, _to_peers) = lone_engine();
    let node = engine.host.core.view.node().clone();
    node.persistence.open();
    engine.host.core.refresh_conditions();
    let [writer, pauser] = [1, 2].map(|client| testing::connect(&mut engine.host.core.connections, client));
    // This lock parks the write, as the save's claim on the shard would.
    let ticket = engine.host.queue.lock_now(b"a");
    engine.receive(writer, b"SET a 1\r\n");
    engine.finish_work();
    assert!(node.persistence.begin_save(Saving::Shutdown).is_ok());
    engine.host.core.refresh_conditions();
    engine.receive(pauser, b"CLIENT PAUSE 100000 WRITE\r\n");
    engine.finish_work();
    assert_eq!(engine.host.core.connections[pauser].link.output.buffered(), b"");

    // The shutdown is aborted.
    node.persistence.release_data();
    engine.host.core.refresh_conditions();
    engine.host.release(Release::new(ticket, Returned::Entries(Default::default())));
    engine.finish_work();
    for client in [writer, pauser] {
        assert_eq!(engine.host.core.connections[client].link.output.buffered(), b"+OK\r\n");
    }
}

/// A cut that was begun before the node became a replica has not paused the stream.
#[test]
fn a_cut_within_a_part_gets_no_offset() {
    for is_reported in [false, true] {
        let (mut engine, to_peers) = lone_engine();
        engine.host.core.view.node().replication.set_mode(Mode { feeds: false, is_replica: true });
        engine.applier.push(
            &engine.host.core.view,
            &mut engine.host.core.connections,
            &mut engine.host.mesh,
            ReceivedPart { bytes: b"*2\r\n$4\r\nINCR\r\n$1\r\na\r\n".to_vec(), db: 0, end: 21 },
        );
        engine.apply_stretch();
        if is_reported {
            engine.apply_stretch();
        }
        engine.txns.begin_for_node(&engine.host.core.view, &mut engine.host.mesh, NodeTask::Cut(Saving::Background));
        engine.finish_work();
        assert!(engine.host.core.store.shard().is_some_and(|shard| shard.is_cutting() && shard.key_count() == 1));
        assert_eq!(to_peers.try_iter().any(|message| matches!(message, ToPeers::Cut { .. })), is_reported);
    }
}

#[test]
fn the_stream_before_a_new_data_set_is_forgotten() {
    let (mut engine, _to_peers) = lone_engine();
    let part = |end| ReceivedPart { bytes: b"*2\r\n$4\r\nINCR\r\n$1\r\na\r\n".to_vec(), db: 0, end };
    [24, 48].map(part).into_iter().for_each(|part| {
        engine.applier.push(&engine.host.core.view, &mut engine.host.core.connections, &mut engine.host.mesh, part)
    });
    assert!(engine.apply_stretch(), "the first part is begun, the second one waits");
    engine.applier.forget(&mut engine.host.core, &mut engine.host.mesh, &mut engine.blocked);
    assert!(!engine.apply_stretch(), "the second part is gone");
}

/// A core with the key "a", above its memory limit.
fn full(maxmemory_policy: MaxmemoryPolicy) -> Engine {
    let (mut engine, _to_peers) = lone_engine();
    run_on(shard(&mut engine), "SET a 1");
    exceed_memory(&mut engine, maxmemory_policy);
    engine
}

fn exceed_memory(engine: &mut Engine, maxmemory_policy: MaxmemoryPolicy) {
    engine.host.core.apply_config(Arc::new(Config { maxmemory: 1, maxmemory_policy, ..Config::default() }));
    engine.host.core.refresh_conditions();
    evict::publish_candidate(&engine.host.core.view, &engine.host.core.store);
}

/// Memory may run out after the gate has admitted the transaction.
#[test]
fn a_transaction_that_needs_memory_is_refused_when_it_has_its_keys() {
    for (line, keys) in [("SET b 1", 1), ("DEL a", 0)] {
        let mut engine = full(MaxmemoryPolicy::NoEviction);
        let args = ArgsBuf::from_line(line);
        let (index, _) = engine.host.core.connections.add_internal_client(ClientId(1), engine.host.core.view.steady());
        engine.host.core.connections[index].client.session.is_loader = false;
        let body = Body::of_command(
            Caller::of(&engine.host.core.connections, index),
            REGISTRY.find(args.args()).expect("a command"),
            args,
            None,
        );
        engine.txns.begin_on_all(&engine.host.core.view, &engine.host.core.connections, &mut engine.host.mesh, body);
        engine.finish_work();
        assert_eq!(shard(&mut engine).key_count(), keys, "{line}");
    }
}

/// Regression: while a busy script held the only shard with keys, writes got OOM instead of BUSY. After the script they got OOM until
/// the shard was back.
#[test]
fn the_keys_of_a_busy_script_are_evictable_as_soon_as_it_ends() {
    let ([mut writer, mut holder], _to_peers) = crate::simulation::node::engines::<2>();
    run_on(shard(&mut holder), "SET a 1");
    for engine in [&mut writer, &mut holder] {
        exceed_memory(engine, MaxmemoryPolicy::AllkeysRandom);
    }
    let _away = holder.host.take_shard();
    holder.host.core.view.own_state().begin_busy(ShardId(1));
    holder.host.refuse_if_busy();
    holder.host.work_on_shard();
    assert_eq!(writer.host.lack_of_memory(true), Some(holder.host.core.view.busy_error()));
    holder.host.core.view.own_state().end_busy(ShardId(1));
    assert_eq!(writer.host.lack_of_memory(true), None);
}
