//! Rounds between the engines of a node: what one costs, and who waits for whom.

use crate::core::testing::connect;
use crate::dispatch::Engine;
use crate::dispatch::mesh::slice::Slice;
use crate::dispatch::mesh::transfer::{Release, Returned};
use crate::exchange::ConnectionId;
use crate::observe::allocator::ALLOCATIONS;
use crate::observe::clock::simulated;
use crate::simulation::node::engines;
use kvheap::Account;
use kvshard::effects::write_command;
use kvshard::keyspace::slot::SlotId;

/// Cores that serve, and two clients of the first. The slices are long, so that none cuts a round.
fn serving<const CORES: usize>() -> (Vec<Engine>, [ConnectionId; 2]) {
    simulated::set(Some(simulated::BEGINNING));
    let mut cores = Vec::from(engines::<CORES>().0);
    cores[0].host.core.view.node().persistence.open();
    for engine in &mut cores {
        engine.host.core.refresh_conditions();
        engine.host.slice = Slice::new(true);
    }
    let clients = [1, 2].map(|id| connect(&mut cores[0].host.core.connections, id));
    (cores, clients)
}

/// A key of five bytes on that core. `letter` tells several apart.
fn key_on(cores: &[Engine], core: usize, letter: char) -> String {
    let is_there = |key: &String| cores[0].host.core.view.hasher().shard_of(SlotId::of_key(key.as_bytes())).index() == core;
    (0..).map(|number| format!("{letter}{number:04}")).find(is_there).expect("the keys reach every core")
}

fn send(cores: &mut [Engine], client: ConnectionId, lines: &[String]) {
    let mut bytes = Vec::new();
    for line in lines {
        write_command(&mut bytes, line.split(' ').map(str::as_bytes).collect::<Vec<_>>().into_iter());
    }
    cores[0].receive(client, &bytes);
}

/// Lets these cores work until none has anything left to do.
fn work(cores: &mut [Engine]) {
    loop {
        for engine in cores.iter_mut() {
            engine.finish_work();
        }
        if cores.iter().all(|engine| !engine.host.mesh.has_mail()) {
            return;
        }
    }
}

fn replies(cores: &mut [Engine], client: ConnectionId) -> String {
    String::from_utf8_lossy(&cores[0].host.core.connections[client].link.output.take_buffer()).replace("\r\n", " ")
}

/// The messages, the blocks allocated for the mesh, and the bytes of traffic for a round in which each of two clients sends these
/// lines, with each `?` for a key of the next core.
fn cost<const CORES: usize>(line: &str, count: usize) -> [u64; 3] {
    let (mut cores, clients) = serving::<CORES>();
    let keys = Vec::from_iter((0..CORES).map(|core| key_on(&cores, core, 'k')));
    let mut next_key = keys.iter().cycle().skip(1);
    let mut with_keys =
        || Vec::from_iter(line.split(' ').map(|word| if word == "?" { &**next_key.next().unwrap() } else { word })).join(" ");
    let lines = Vec::from_iter((0..count).map(|_| with_keys()));
    let totals = |cores: &[Engine]| {
        let counters = || cores.iter().map(|engine| &engine.host.core.counters.mesh);
        let allocations = ALLOCATIONS.with(|counts| counts[Account::Mesh as usize].get());
        [counters().map(|mesh| mesh.messages).sum(), allocations, counters().map(|mesh| mesh.bytes).sum()]
    };
    let mut before = [0; 3];
    // The first rounds grow the buffers.
    for _ in 0..4 {
        before = totals(&cores);
        for client in clients {
            send(&mut cores, client, &lines);
        }
        work(&mut cores);
        for client in clients {
            assert!(!cores[0].host.core.connections[client].link.output.awaits_replies());
            replies(&mut cores, client);
        }
    }
    let after = totals(&cores);
    simulated::set(None);
    [0, 1, 2].map(|at| after[at] - before[at])
}

#[test]
fn a_round_takes_two_messages_for_each_other_shard_and_reuses_its_buffers() {
    // A command counts 128 bytes, and those from its name to its last argument. A reply counts if it comes from another core.
    for (line, extent) in [("GET ?", 14), ("SET ? value", 25)] {
        let bytes = |cores: u64| 128 * (128 + extent) + 5 * (128 - 128 / cores);
        // A post to more than eight mailboxes allocates the list of them.
        let expected = [[2, 0, bytes(2)], [14, 0, bytes(8)], [62, 2, bytes(32)]];
        assert_eq!([cost::<2>(line, 64), cost::<8>(line, 64), cost::<32>(line, 64)], expected, "{line}");
    }
    assert_eq!([cost::<2>, cost::<8>, cost::<32>].map(|cost| cost("EXISTS ? ?", 64)[0]), [2, 14, 62]);
}

#[test]
fn scripts_that_make_keys_with_their_hash_tag_share_a_round() {
    let messages = |key: &str| {
        let (mut cores, [client, _]) = serving::<2>();
        let tag = format!("{{{}}}", key_on(&cores, 1, 'q'));
        send(&mut cores, client, &vec![format!("EVAL return(redis.call('incr',{key})) 1 {tag} {tag}:job:"); 4]);
        work(&mut cores);
        assert_eq!(replies(&mut cores, client), ":1 :2 :3 :4 ");
        simulated::set(None);
        cores.iter().map(|engine| engine.host.core.counters.mesh.messages).sum::<u64>()
    };
    assert_eq!(["KEYS[1]", "ARGV[1]..7", "unpack(ARGV)"].map(messages), [2, 2, 8]);
}

#[test]
fn a_run_waits_only_for_its_own_shards() {
    let (mut cores, [first, second]) = serving::<3>();
    let [near, far] = [1, 2].map(|core| key_on(&cores, core, 'k'));
    send(&mut cores, first, &[format!("INCR {near}"), format!("INCR {far}"), format!("INCR {near}")]);
    send(&mut cores, second, &[format!("INCR {near}"), format!("GET {near}")]);
    work(&mut cores[..2]);
    assert_eq!([first, second].map(|client| replies(&mut cores, client)), ["", ":3 $1 3 "]);
    work(&mut cores);
    assert_eq!(replies(&mut cores, first), ":1 :1 :2 ");
    simulated::set(None);
}

#[test]
fn a_step_that_waits_for_a_key_holds_up_only_the_later_replies_of_its_client() {
    for waiting in ["EXISTS ?", "EXISTS ? !"] {
        let (mut cores, [first, second]) = serving::<3>();
        let [locked, free, other] = [(1, 'l'), (1, 'f'), (2, 'o')].map(|(core, letter)| key_on(&cores, core, letter));
        let ticket = cores[1].host.queue.lock_now(locked.as_bytes());
        send(
            &mut cores,
            first,
            &[format!("INCR {free}"), waiting.replace('?', &locked).replace('!', &other), format!("INCR {other}")],
        );
        send(&mut cores, second, &[format!("MGET {free} {other}"), format!("INCR {free}")]);
        work(&mut cores);
        assert_eq!([first, second].map(|client| replies(&mut cores, client)), [":1 ", "*2 $1 1 $1 1 :2 "], "{waiting}");
        cores[1].host.release(Release::new(ticket, Returned::Entries(Default::default())));
        work(&mut cores);
        assert_eq!(replies(&mut cores, first), ":0 :1 ", "{waiting}");
        assert!(!cores[0].host.mesh.awaits_answers() && !cores[0].host.mesh.has_commands_in_flight());
        simulated::set(None);
    }
}
