//! Valkey's directives, and the commands that its primaries send to their replicas.

use super::world::{Files, Host, PORT, World};
use crate::{Cluster, Output};
use kvshard::keyspace::slot::SlotId;

/// Hosts 0 to 2 are primaries; this one is the replica of host 0.
const REPLICA: Host = 3;
const OF_HOST_1: u16 = 6000;

fn take_over(world: &mut World) {
    world.ok(REPLICA, Cluster::succeed_if_named, &format!("failover force replicaid {}", world.id(REPLICA)));
    world.run_until(3000, |world| !world.machine(REPLICA).is_replica());
}

#[test]
fn a_ban_lasts_as_long_as_configured() {
    let mut world = World::with_cluster(5, 3, 1);
    (0..6).for_each(|host| world.configure(host, |config| config.cluster_blacklist_ttl = 200));
    let gone = world.id(5);
    world.run(1000);
    world.ok(0, Cluster::forget_node, &format!("forget {gone}"));
    world.run(10_000);
    world.ok(0, Cluster::meet, &format!("meet 10.0.0.5 {PORT}"));
    world.run(150_000);
    assert_eq!(world.machine(1).view.topology.len(), 5);
    world.run_until(70_000, |world| world.machine(1).view.topology.len() == 6);
}

#[test]
fn a_manual_failover_ends_at_the_configured_time() {
    let mut world = World::with_cluster(1, 3, 1);
    world.configure(REPLICA, |config| config.cluster_manual_failover_timeout = 700);
    world.cut_off(&[REPLICA]);
    world.ok(REPLICA, Cluster::fail_over, "failover force");
    let took_ms = world.run_until(5000, |world| !world.machine(REPLICA).failover.is_manual());
    assert!((700..=1000).contains(&took_ms), "{took_ms}");
}

#[test]
fn only_the_named_replica_takes_over_even_if_it_has_just_started() {
    let mut world = World::with_cluster(1, 3, 1);
    world.ok(REPLICA, Cluster::succeed_if_named, &format!("failover force replicaid {}", world.id(4)));
    assert!(!world.machine(REPLICA).failover.is_manual());
    // A forced failover of a primary that still works may lose writes.
    world.stop(0);
    world.stop(REPLICA);
    world.start(REPLICA, Files::All);
    world.run(1);
    let machine = world.members[REPLICA].machine.as_mut().expect("it runs");
    machine
        .view
        .topology
        .others()
        .into_iter()
        .for_each(|key| machine.bus.drop_links_of(&mut machine.view, &mut machine.out, key));
    take_over(&mut world);
}

#[test]
fn a_successor_claims_a_slot_that_its_primary_had_just_imported() {
    let mut world = World::with_cluster(1, 3, 1);
    let source = world.id(1);
    let primary = world.id(0);
    for action in [format!("importing {source}"), format!("node {primary} timeout 10")] {
        world.ok(REPLICA, Cluster::note_set_slot, &format!("setslot {OF_HOST_1} {action}"));
    }
    world.ok(REPLICA, Cluster::note_set_slot, &format!("setslot 5 migrating {source}"));
    world.ok(REPLICA, Cluster::note_set_slot, "setslot 5 stable");
    world.run(1000);
    assert_eq!(world.owner(REPLICA, OF_HOST_1), Some(source));
    world.stop(0);
    take_over(&mut world);
    assert_eq!(world.owner(REPLICA, OF_HOST_1), Some(world.id(REPLICA)));
    assert!(world.machine(REPLICA).view.topology.migrating.is_empty());
}

#[test]
fn a_successor_deletes_the_keys_of_an_unfinished_import() {
    let mut world = World::with_cluster(1, 3, 1);
    let source = world.id(1);
    for (job, slot, state) in [("a", 6000, None), ("b", 6001, Some("SUCCESS")), ("c", 6002, Some("FAILED"))] {
        let job = job.repeat(40);
        world.ok(
            REPLICA,
            Cluster::note_sync_slots,
            &format!("syncslots ESTABLISH SOURCE {source} NAME {job} SLOTSRANGE {slot} {slot}"),
        );
        world.ok(REPLICA, Cluster::note_sync_slots, "syncslots ACK");
        state
            .iter()
            .for_each(|state| world.ok(REPLICA, Cluster::note_sync_slots, &format!("syncslots FINISH STATE {state} NAME {job}")));
    }
    let machine = world.members[REPLICA].machine.as_mut().expect("it runs");
    machine.failover.replace_primary(&mut machine.view, &mut machine.bus, &mut machine.transits, &mut machine.out);
    let dropped = |output: &Output| matches!(output, Output::DropKeys(slots) if *slots == [SlotId(6000)]);
    assert!(machine.take_outputs().iter().any(dropped));
    let owners = [6000, 6001, 6002].map(|slot| world.owner(REPLICA, slot));
    assert_eq!(owners, [source.clone(), world.id(REPLICA), source].map(Some));
}
