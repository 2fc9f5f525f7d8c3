//! The way of places through the order, with the test in the role of the cores and the peers thread.

use super::*;
use crate::core::shared::Node;
use crate::persistence::segment::testing::groups;
use crate::simulation::node::bare_node;
use crossbeam_channel::Receiver;
use kvconfig::Config;
use std::sync::Arc;

const FIRST: ShardId = ShardId::FIRST;
const SECOND: ShardId = ShardId(1);

struct Scene {
    node: Arc<Node>,
    to_peers: Receiver<ToPeers>,
}

impl Scene {
    /// Two cores, and a place for each number of participants.
    fn new(participants: &[usize]) -> Scene {
        let (node, to_peers) = bare_node(Config::default(), 2);
        for &count in participants {
            node.order.take_place(FIRST, count, PlaceNeed::Writes, true);
        }
        Scene { node, to_peers }
    }

    /// Returns the cores to wake.
    fn deliver(&self, core: ShardId, part: Option<(u64, PlacePart)>, written: Option<u64>) -> Vec<ShardId> {
        let outlets = Outlets { replication: &self.node.replication, coordinator: &self.node.to_coordinator };
        let mut woken = Vec::new();
        self.node.order.deliver(core, part.into_iter(), written.into_iter(), outlets, &mut woken);
        woken
    }

    /// For each new window, its number of parts with effects.
    fn fed(&self) -> Vec<usize> {
        let parts = |message| if let ToPeers::Feed { effects, .. } = message { Some(effects.len()) } else { None };
        self.to_peers.try_iter().filter_map(parts).collect()
    }
}

fn part(is_open: bool) -> PlacePart {
    let effects = RankedEffects { core: FIRST, effects: groups(&[&[(0, "SET a 1")]]), runs: Vec::new() };
    PlacePart { effects: vec![effects], is_open, ..PlacePart::default() }
}

#[test]
fn a_place_waits_for_all_its_parts_and_for_all_earlier_places() {
    let scene = Scene::new(&[2, 1]);
    scene.deliver(FIRST, Some((1, part(false))), Some(1));
    scene.deliver(FIRST, Some((2, part(false))), Some(2));
    assert!(scene.fed().is_empty() && scene.node.order.wake_at(FIRST, 2));

    assert_eq!(scene.deliver(SECOND, Some((1, part(false))), None), []);
    let Ok(ToPeers::Feed { effects, until, .. }) = scene.to_peers.try_recv() else { panic!("the places are fed") };
    assert!(effects.len() == 3 && !until.is_over() && scene.node.order.uncommitted() == Some(2));

    assert_eq!(scene.deliver(SECOND, None, Some(1)), [FIRST]);
    assert!(until.is_over() && scene.node.order.uncommitted().is_none());
}

#[test]
fn the_order_does_not_end_while_a_core_is_open() {
    let scene = Scene::new(&[1, 1, 1]);
    scene.deliver(SECOND, Some((1, part(true))), Some(1));
    scene.deliver(FIRST, Some((2, part(false))), Some(2));
    assert!(scene.fed().is_empty() && scene.node.order.committed() == 0);
    scene.deliver(SECOND, Some((3, part(false))), Some(3));
    assert!(scene.fed() == [3] && scene.node.order.committed() == 3);
}

/// A snapshot waits for its position in the stream, and the commands behind its cut may wait for the snapshot.
#[test]
fn a_barrier_is_fed_past_an_open_core_but_not_committed() {
    let scene = Scene::new(&[1, 1]);
    scene.deliver(SECOND, Some((1, part(true))), Some(1));
    scene.deliver(FIRST, Some((2, PlacePart { is_barrier: true, ..part(false) })), Some(2));
    assert!(scene.fed() == [2] && scene.node.order.committed() == 0);
}

#[test]
fn cores_stop_posting_while_many_places_wait_for_an_open_one() {
    let scene = Scene::new(&[1; OPEN_PLACES_MAX as usize + 2]);
    for place in 1..=OPEN_PLACES_MAX + 2 {
        scene.deliver(FIRST, Some((place, part(place <= OPEN_PLACES_MAX + 1))), Some(place));
        assert_eq!(scene.node.order.is_lagging(), place == OPEN_PLACES_MAX + 1);
    }
}
