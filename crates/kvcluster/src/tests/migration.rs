//! Slots that move between shards, by hand or as a whole, and what a failover or a lost message does to a move.

use super::elections::win_manual_failover;
use super::recover;
use super::world::{Files, World, slots_of};
use crate::Cluster;
use crate::migration::job::{Outcome, reclaim_delay_ms};
use crate::node::{Flags, NodeAddress};
use crate::slot_map::{ByKeys, SlotAccess, Verdict};
use kvshard::keyspace::slot::SlotId;

#[test]
fn slots_move_by_hand() {
    let mut world = World::with_cluster(7, 2, 0);
    let from = world.id(0);
    let to = world.id(1);
    world.ok(1, Cluster::set_slot, &format!("setslot 5 importing {from}"));
    world.ok(0, Cluster::set_slot, &format!("setslot 5 migrating {to}"));

    let wanted = SlotAccess { asks: true, ..SlotAccess::default() };
    let ask = "ASK 5 10.0.0.1:7000".to_owned();
    assert_eq!(world.map(0).verdict(SlotId(5), SlotAccess::default()), Verdict::ByKeys(ByKeys::Leaving(ask.clone())));
    assert_eq!(ByKeys::Leaving(ask.clone()).refusal(0, 1).map(|error| error.text().into_owned()), Some(ask));
    assert_eq!(world.map(1).verdict(SlotId(5), wanted), Verdict::Serve);
    assert!(matches!(world.map(1).verdict(SlotId(5), SlotAccess::default()), Verdict::Refuse(_)));
    for host in [1, 0] {
        world.ok(host, Cluster::set_slot, &format!("setslot 5 node {to}"));
    }
    world.run_until(5000, |world| world.disagreement().is_none());
    assert_eq!(world.map(1).verdict(SlotId(5), SlotAccess::default()), Verdict::Serve);
    assert_eq!(world.owner(0, 5), Some(to));
}

#[test]
fn clients_stop_waiting_as_soon_as_the_bus_names_the_new_owner() {
    let mut heard_first = 0;
    for seed in 0..10 {
        let mut world = World::with_cluster(seed, 3, 0);
        assert_eq!(world.move_slots(0, 1), Ok("+OK\r\n".to_owned()));
        let target = Some(world.id(1));
        world.run_finely_until(5000, |world| world.owner(0, 0) == target);
        heard_first += usize::from(world.machine(0).view.closed_slots().is_some());
        let moved = Verdict::Refuse(kvshard::Error::Owned("MOVED 0 10.0.0.1:7000".to_owned()));
        assert_eq!(world.map(0).verdict(SlotId(0), SlotAccess::default()), moved, "seed {seed}");
    }
    assert!(heard_first > 0, "the target's reply always came first");
}

#[test]
fn slots_move_as_a_whole() {
    let mut world = World::with_cluster(7, 3, 0);
    for (from, to) in [(0, 1), (1, 2), (2, 0)] {
        assert_eq!(world.move_slots(from, to), Ok("+OK\r\n".to_owned()));
        let id = world.id(to);
        world.run_until(5000, |world| world.owner(from, 5) == Some(id.clone()) && world.disagreement().is_none());
        assert!(!world.members[from].is_paused);
    }
    // A migration to an unreachable target leaves no trace.
    world.cut = [(0, 1), (1, 0)].into();
    assert_eq!(world.move_slots(0, 1), Ok("+OK\r\n".to_owned()));
    world.run(60_000);
    world.cut.clear();
    world.run_until(60_000, |world| world.disagreement().is_none());
    assert_eq!(world.owner(1, 5), Some(world.id(0)));
}

/// The target takes the slots and dies before any node hears of it, so the source reclaims them and acknowledges writes.
#[test]
fn a_target_that_returns_does_not_win_reclaimed_slots() {
    for (from, to) in [(0, 1), (1, 0), (1, 2), (2, 1), (2, 0), (0, 2)] {
        let mut world = World::with_cluster(7, 3, 0);
        (0..3).for_each(|host| world.configure(host, |config| config.cluster_require_full_coverage = false));
        let slot = slots_of(from, 3).0 as u16;
        let source = Some(world.id(from));
        assert_eq!(world.move_slots(from, to), Ok("+OK\r\n".to_owned()));
        let end_is_sent = (0..5000).any(|_| {
            world.run(1);
            world.machine(from).exports.has_sent_end()
        });
        assert!(end_is_sent);
        world.cut = [(to, from), (to, 3 - from - to)].into();
        world.run_until(1000, |world| world.owner(to, slot) != source);
        world.stop(to);
        world.run_until(60_000, |world| !world.machine(from).exports.is_any());
        assert_eq!(world.owner(from, slot), source);
        world.run(1000);
        world.cut.clear();
        world.start(to, Files::All);
        world.run_until(60_000, |world| world.disagreement().is_none());
        assert_eq!(world.owner(to, slot), source, "from {from} to {to}");
    }
}

/// Two of five primaries are cut off together, before or during their migration, and have not noticed yet.
#[test]
fn slots_that_move_in_a_minority_do_not_outrank_the_elections() {
    for (from, to, has_begun) in [(0, 1, false), (1, 0, false), (0, 1, true), (1, 0, true)] {
        let mut world = World::with_cluster(7, 5, 1);
        let slot = |host| slots_of(host, 5).0 as u16;
        assert_eq!(world.move_slots(from, to), Ok("+OK\r\n".to_owned()));
        if has_begun {
            world.run_finely_until(1000, |world| world.members[from].is_paused);
        }
        world.cut_off(&[from, to]);
        world.run_until(20_000, |world| !world.machine(5).is_replica() && !world.machine(6).is_replica());
        assert_eq!(world.owner(to, slot(from)), Some(world.id(if has_begun { to } else { from })));
        recover(&mut world);
        assert_eq!([0, 1].map(|host| world.owner(2, slot(host))), [5, 6].map(|host| Some(world.id(host))), "from {from}");
    }
}

/// END hangs in the network, and the source is cut off at once, or just before it would reclaim the slots. Its replica is elected,
/// and must keep the slots against the source and, when END arrives, against the target.
#[test]
fn a_source_that_is_replaced_at_the_end_neither_reclaims_nor_hands_over() {
    for after_ms in [0, 3800] {
        let mut world = World::with_cluster(7, 3, 1);
        // Otherwise the target would refuse END because the slots of the failed source are not covered.
        world.configure(1, |config| config.cluster_require_full_coverage = false);
        hold_back_end(&mut world);
        world.run(after_ms);
        world.cut_off(&[0]);
        world.run_until(20_000, |world| !world.machine(3).is_replica());
        world.run(200);
        recover(&mut world);
        assert_eq!([0, 5000].map(|slot| world.owner(2, slot)), [3, 3].map(|host| Some(world.id(host))));
        assert_eq!(world.machine(1).imports.jobs()[0].outcome, Some(Outcome::Failed), "{}", world.story(20));
    }
}

/// Moves slots from node 0 to node 1, and separates the two while END is on its way.
fn hold_back_end(world: &mut World) {
    assert_eq!(world.move_slots(0, 1), Ok("+OK\r\n".to_owned()));
    world.run_finely_until(1000, |world| world.machine(0).exports.has_sent_end());
    world.cut = [(0, 1), (1, 0)].into();
}

/// END arrives after the source has reclaimed the slots and acknowledged writes. `data` checks that the target does not serve them.
#[test]
fn a_late_end_does_not_take_reclaimed_slots() {
    let mut world = World::with_cluster(7, 3, 1);
    hold_back_end(&mut world);
    world.run_until(10_000, |world| !world.machine(0).exports.is_any());
    world.run(2000);
    recover(&mut world);
    assert_eq!(world.owner(2, 0), Some(world.id(0)));
    assert_eq!(world.machine(1).imports.jobs()[0].outcome, Some(Outcome::Failed), "{}", world.story(20));
}

/// END arrives just before the source reclaims the slots. No epoch tells the target of that yet, only the time that END has taken.
#[test]
fn an_end_that_may_cross_the_reclaim_is_refused() {
    for (eighths, outcome, owner) in [(1, Outcome::Success, 1), (7, Outcome::Failed, 0)] {
        let mut world = World::with_cluster(7, 3, 1);
        hold_back_end(&mut world);
        let delay_ms = reclaim_delay_ms(&world.machine(0).view) / 8 * eighths;
        world.run(delay_ms);
        recover(&mut world);
        assert_eq!(world.machine(1).imports.jobs()[0].outcome, Some(outcome), "{}", world.story(20));
        assert_eq!(world.owner(2, 0), Some(world.id(owner)));
    }
}

/// Node 1 takes slot 0 from node 0, and no node hears of it.
fn with_an_unheard_claim() -> World {
    let mut world = World::with_cluster(7, 3, 0);
    (0..3).for_each(|host| world.configure(host, |config| config.cluster_require_full_coverage = false));
    hold_back_end(&mut world);
    world.cut = [(1, 0), (1, 2)].into();
    world.run_finely_until(1000, |world| world.owner(1, 0) == Some(world.id(1)));
    world
}

fn serves_slot_0(world: &World, host: usize) -> bool {
    world.members[host].data.map.as_ref().is_some_and(|map| map.is_plain(SlotId(0)))
}

#[test]
fn a_target_never_serves_slots_that_are_reclaimed() {
    for stalls in [false, true] {
        let mut world = with_an_unheard_claim();
        world.members[1].is_frozen = stalls;
        for ms in 0..20_000 {
            assert!(!serves_slot_0(&world, 1), "after {ms} ms: {}", world.story(20));
            if ms == 10_000 {
                world.calm();
            }
            world.run(1);
        }
        assert!(serves_slot_0(&world, 0));
    }
}

#[test]
fn a_target_serves_its_slots_without_an_answer_from_the_source() {
    for source_stops in [false, true] {
        let mut world = with_an_unheard_claim();
        world.cut = [(0, 1), (1, 0)].into();
        if source_stops {
            world.stop(0);
        }
        world.run_until(10_000, |world| serves_slot_0(world, 1));
        assert_eq!(world.owner(2, 0), Some(world.id(1)));
    }
}

/// The target has taken the slots, but no node has heard of that yet.
#[test]
fn a_manual_failover_of_the_source_waits_for_the_handover() {
    let mut world = World::with_cluster(7, 3, 1);
    hold_back_end(&mut world);
    world.cut = (0..6).map(|other| (1, other)).collect();
    world.ok(3, Cluster::fail_over, "failover");
    world.run(500);
    assert!(world.machine(3).is_replica());
    recover(&mut world);
    assert_eq!([0, 5000].map(|slot| world.owner(2, slot)), [1, 3].map(|host| Some(world.id(host))), "{}", world.story(30));
}

/// Lets END reach node 1, whose replica has replaced it, and checks that the slots stay with their source.
fn check_end_is_refused(world: &mut World) {
    world.cut.remove(&(0, 1));
    world.run(200);
    assert_eq!(world.machine(1).imports.jobs()[0].outcome, Some(Outcome::Failed), "{}", world.story(20));
    recover(world);
    assert_eq!([0, 6000].map(|slot| world.owner(2, slot)), [0, 4].map(|host| Some(world.id(host))), "{}", world.story(20));
}

/// Regression: END came to a target whose replica had just won a manual failover. The target had not heard of that, and took the slots
/// in a new epoch. That epoch also took its own slots back from the replica, whose writes were lost.
#[test]
fn a_target_that_hands_over_to_its_replica_takes_no_slots() {
    let mut world = World::with_cluster(7, 3, 1);
    hold_back_end(&mut world);
    win_manual_failover(&mut world, 4);
    world.cut_off(&[0, 1]);
    assert!(world.machine(1).failover.is_handing_over());
    check_end_is_refused(&mut world);
}

/// Regression: END came to a target that had just become a replica, and the replica claimed the slots.
#[test]
fn a_target_that_has_become_a_replica_takes_no_slots() {
    let mut world = World::with_cluster(7, 3, 1);
    hold_back_end(&mut world);
    win_manual_failover(&mut world, 4);
    world.run_finely_until(1000, |world| world.machine(1).is_replica());
    check_end_is_refused(&mut world);
}

/// Regression: a target lost its address because another node answered there, and the source then connected to the empty address. The
/// simulated network fails on such a connection.
#[test]
fn a_source_does_not_call_a_target_that_has_lost_its_address() {
    for (has_sent_end, reason) in [(false, "are not what they were"), (true, "has gone at the end")] {
        let mut world = World::with_cluster(7, 3, 0);
        for host in 0..3 {
            world.configure(host, |config| config.cluster_require_full_coverage = false);
        }
        let target = world.machine(1).view.own_id();
        let lose_address = |world: &mut World| {
            world.stop(1);
            let topology = &mut world.members[0].machine.as_mut().expect("it runs").view.topology;
            let node = topology.get_mut(topology.find(target).expect("a known node"));
            node.flags.set(Flags::NO_ADDRESS, true);
            node.address = NodeAddress::default();
        };
        if has_sent_end {
            hold_back_end(&mut world);
            lose_address(&mut world);
        } else {
            lose_address(&mut world);
            world.ok(0, Cluster::migrate_slots, &format!("migrateslots slotsrange 0 200 node {target}"));
        }
        world.run_until(20_000, |world| !world.machine(0).exports.is_any());
        assert!(world.told.iter().any(|(.., line)| line.contains(reason)), "{}", world.story(20));
        assert_eq!(world.owner(2, 0), Some(world.id(0)));
    }
}

/// Each node is the source of one migration and the target of another. `data` checks that nothing is lost.
#[test]
fn migrations_that_cross_end_soon() {
    for seed in 0..40 {
        let mut world = World::with_cluster(seed, 3, 0);
        let ring = 2 + seed as usize % 2;
        (0..ring).for_each(|from| assert_eq!(world.move_slots(from, (from + 1) % ring), Ok("+OK\r\n".to_owned())));
        world.run_until(1500, |world| (0..ring).all(|host| !world.machine(host).exports.is_any()));
        recover(&mut world);
    }
}

#[test]
fn slots_come_that_were_asked_for() {
    let mut world = World::with_cluster(7, 3, 0);
    let refused = |world: &mut World, host, words: &str| world.ask(host, Cluster::migration, &format!("migration {words}")).err();
    for (words, error) in [
        ("import 5000 6000", "ERR slots belong to different source nodes"),
        ("import 0 10", "ERR this node is already the owner of the slot range"),
        ("import 0", "ERR wrong number of arguments for 'cluster|migration' command"),
        ("import 6000 6001 6000 6000", "ERR Slot 6000 specified multiple times"),
        ("cancel id", "ERR wrong number of arguments for 'cluster|migration' command"),
        ("status some", "ERR unknown argument"),
    ] {
        assert_eq!(refused(&mut world, 0, words).as_deref(), Some(error), "{words}");
    }
    let first = world.id(0);
    let second = world.id(1);
    let name = world.ask(1, Cluster::migration, "migration import 0 10 20 20").expect("a name");
    assert!(refused(&mut world, 1, "import 30 40").is_some_and(|error| error.contains("already in progress")));
    world.run_until(5000, |world| world.owner(0, 20) == Some(second.clone()) && world.disagreement().is_none());
    assert_eq!(world.owner(0, 11), Some(first));
    let name = name.lines().nth(1).expect("a bulk string").to_owned();
    for (host, operation) in [(0, "migrate"), (1, "import")] {
        let status = world.ask(host, Cluster::migration, &format!("migration status id {name}")).expect("an answer");
        assert!(["0-10 20-20", operation, "completed"].iter().all(|word| status.contains(&format!("\n{word}\r"))), "{status}");
    }
    // A cancelled import does not start later, when the request reaches the source.
    world.cut = [(1, 2), (2, 1)].into();
    world.ask(1, Cluster::migration, "migration import 16000 16010").expect("a name");
    world.run(500);
    assert_eq!(world.ask(1, Cluster::migration, "migration cancel all"), Ok(":1\r\n".to_owned()));
    world.cut.clear();
    world.run(20_000);
    assert!(world.machine(2).exports.jobs().iter().all(|job| job.outcome.is_some()), "{}", world.story(20));
    assert_eq!((world.owner(1, 16000), world.disagreement()), (Some(world.id(2)), None));
}
