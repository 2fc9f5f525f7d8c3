//! The moments after an election, in which not every node knows the winner yet.

use super::world::{Host, World};
use super::{deliver, recover};
use crate::Cluster;
use crate::packet::{Body, Head, Kind, Packet};

/// Has a replica replace its primary by a manual failover. Returns in the millisecond of its victory, before any node has heard of it.
pub(super) fn win_manual_failover(world: &mut World, replica: Host) {
    world.ok(replica, Cluster::fail_over, "failover");
    world.run_finely_until(1000, |world| !world.machine(replica).is_replica());
}

/// Regression: the winner voted for another replica in the epoch of its own election, as its former primary had voted for the winner.
/// The shard's vote counted twice, and two nodes won one epoch.
#[test]
fn the_winner_of_an_election_does_not_vote_in_its_epoch() {
    let mut world = World::with_cluster(3, 3, 1);
    win_manual_failover(&mut world, 3);
    let won = world.head(3).config_epoch;
    for (current_epoch, votes) in [(won, false), (won + 1, true)] {
        let head = Head { current_epoch, is_forced: true, ..world.head(4) };
        let request = Packet { kind: Some(Kind::VoteRequest), head, body: Body::Nothing };
        let primary = deliver(&mut world, 3, request).primary.expect("node 4 is a replica");
        assert_eq!(world.machine(3).view.topology.get(primary).voted_for.is_some(), votes, "epoch {current_epoch}");
    }
}

/// Regression: a heartbeat that a candidate had sent during its election arrived after the news of its victory. Its former primary
/// took it for a replica again, and stayed the replica of a replica.
#[test]
fn a_candidate_s_heartbeat_does_not_demote_it_after_its_victory() {
    let mut world = World::with_cluster(3, 3, 1);
    let as_replica = world.head(3);
    win_manual_failover(&mut world, 3);
    let head = Head { current_epoch: world.head(3).config_epoch, ..as_replica };
    world.run_until(1000, |world| world.machine(0).is_replica());
    let body = Body::Beat { gossip: Vec::new(), extensions: Default::default() };
    assert!(deliver(&mut world, 0, Packet { kind: Some(Kind::Ping), head, body }).is_voter());
}

/// Regression: a primary resumed writes as soon as a manual failover had timed out. Its replica had won at the last moment, or while
/// the primary's process stood still, so these writes were lost.
#[test]
fn a_primary_keeps_its_pause_after_the_timeout_to_hear_of_a_winner() {
    for stands_still in [false, true] {
        let mut world = World::with_cluster(3, 3, 1);
        let timeout_ms = i64::from(world.machine(0).view.config().cluster_manual_failover_timeout);
        win_manual_failover(&mut world, 3);
        // The news reaches the primary only after it has noticed the timeout.
        world.cut_off(&[0]);
        world.members[0].is_frozen = stands_still;
        world.run(if stands_still { 2 * timeout_ms } else { timeout_ms });
        world.members[0].is_frozen = false;
        world.run(300);
        assert!(world.members[0].is_paused, "stands still: {stands_still}\n{}", world.story(20));
        recover(&mut world);
        assert_eq!(world.owner(0, 0), Some(world.id(3)));
    }
}
