//! The way of places through the order, with the test in the role of the cores and the peers thread.

use super::*;
use crate::core::shared::Node;
use crate::persistence::segment::testing::groups;
use crate::simulation::node::bare_node;
use crossbeam_channel::Receiver;
use kvconfig::Config;

const FIRST: ShardId = ShardId::FIRST;
const SECOND: ShardId = ShardId(1);

const END: LogEnd = LogEnd { segment: SegmentSeq(1), bytes: 0, digest: 0, db: 0 };

struct Scene {
    node: Arc<Node>,
    to_peers: Receiver<ToPeers>,
}

impl Scene {
    /// Two cores, and a place for each number of participants.
    fn new(participants: &[usize]) -> Scene {
        let (node, to_peers) = bare_node(Config::default(), 2);
        for &count in participants {
            node.order.take_place(FIRST, count, PlaceNeed::Writes);
        }
        for core in [FIRST, SECOND] {
            node.order.begin_log(core, Some(END), 10);
        }
        Scene { node, to_peers }
    }

    /// Returns the core's tasks, and the cores to wake.
    fn deliver(
        &self,
        core: ShardId,
        part: Option<(u64, PlacePart)>,
        appended: Option<u64>,
        written: Option<u64>,
    ) -> (Vec<LogTask>, Vec<ShardId>) {
        let outlets = Outlets { replication: &self.node.replication, coordinator: &self.node.to_coordinator };
        let appended = appended.map(|id| {
            let for_replicas = vec![Encoded::groups(&groups(&[&[(0, "SET a 1")]])).expect("an effect"); id as usize + 1];
            Appended { id, for_replicas, log_end: Some(END) }
        });
        let mut tasks = Vec::new();
        let woken =
            self.node.order.deliver(core, part.into_iter(), appended.into_iter(), written.into_iter(), outlets, &mut tasks);
        (tasks, woken)
    }

    /// For each window that the core gets, its number of parts with effects and its opening.
    fn cut(&self, core: ShardId, place: u64, part: PlacePart) -> Vec<(usize, Option<Opening>)> {
        let window =
            |task| if let LogTask::Window { effects, opening, .. } = task { Some((effects.len(), opening)) } else { None };
        self.deliver(core, Some((place, part)), None, None).0.into_iter().filter_map(window).collect()
    }

    /// The ids of the windows that have been fed since the last call.
    fn fed(&self) -> Vec<usize> {
        let id = |message| if let ToPeers::Feed { commands, .. } = message { Some(commands.len() - 1) } else { None };
        self.to_peers.try_iter().filter_map(id).collect()
    }
}

fn part(is_open: bool) -> PlacePart {
    let effects = RankedEffects { core: FIRST, effects: groups(&[&[(0, "SET a 1")]]), runs: Vec::new() };
    PlacePart { effects: vec![effects], is_for_files: true, is_open, ..PlacePart::default() }
}

fn opening(number: u64, after: u64) -> Option<Opening> {
    Some(Opening { number, after, earlier: None })
}

#[test]
fn a_place_waits_for_all_its_parts_and_for_all_earlier_places() {
    let scene = Scene::new(&[2, 1]);
    assert_eq!([1, 2].map(|place| scene.cut(FIRST, place, part(false))), [[], []]);
    assert!(scene.node.order.wake_at(FIRST, 2));
    assert_eq!(scene.cut(SECOND, 1, part(false)), [(3, opening(11, 10))]);
    assert!(!scene.node.order.is_fed());

    assert_eq!(scene.deliver(SECOND, None, Some(0), None).1, []);
    let Ok(ToPeers::Feed { until, .. }) = scene.to_peers.try_recv() else { panic!("the places are fed") };
    assert!(!until.is_over() && scene.node.order.uncommitted() == Some(2));

    assert_eq!(scene.deliver(SECOND, None, None, Some(0)).1, [FIRST]);
    assert!(until.is_over() && scene.node.order.uncommitted().is_none());
}

#[test]
fn windows_of_several_cores_pass_in_their_order() {
    let scene = Scene::new(&[1, 1, 1, 1]);
    assert_eq!(scene.cut(FIRST, 1, part(false)), [(1, opening(11, 10))]);
    assert_eq!(scene.cut(SECOND, 2, part(false)), [(1, opening(12, 10))]);
    assert_eq!(scene.cut(FIRST, 3, PlacePart { is_for_files: false, ..part(false) }), [(1, None)]);
    assert_eq!(scene.cut(FIRST, 4, part(false)), [(1, opening(13, 11))]);
    scene.deliver(SECOND, None, Some(1), Some(1));
    assert!(scene.fed().is_empty() && scene.node.order.committed() == 0);
    scene.deliver(FIRST, None, Some(0), Some(0));
    assert!(scene.fed() == [0, 1] && scene.node.order.committed() == 2);
}

#[test]
fn the_order_does_not_end_while_a_core_is_open() {
    let scene = Scene::new(&[1, 1, 1]);
    assert_eq!([scene.cut(SECOND, 1, part(true)), scene.cut(FIRST, 2, part(false))], [[], []]);
    assert_eq!(scene.cut(SECOND, 3, part(false)), [(3, opening(11, 10))]);
    scene.deliver(SECOND, None, Some(0), Some(0));
    assert_eq!(scene.node.order.committed(), 3);
}

/// A snapshot waits for its position in the stream, and the commands behind its cut may wait for the snapshot.
#[test]
fn a_barrier_is_fed_past_an_open_core_but_not_committed() {
    let scene = Scene::new(&[1, 1]);
    scene.cut(SECOND, 1, part(true));
    assert_eq!(scene.cut(FIRST, 2, PlacePart { is_barrier: true, ..part(false) }), [(2, opening(11, 10))]);
    scene.deliver(FIRST, None, Some(0), Some(0));
    assert!(scene.fed() == [0] && scene.node.order.committed() == 0);
}

#[test]
fn every_core_ends_its_log_behind_the_last_window_that_is_logged() {
    let scene = Scene::new(&[1, 1]);
    let last = PlacePart { notices: vec![Notice::Segments(Vec::new())], is_barrier: true, ..part(false) };
    let (tasks, woken) = scene.deliver(FIRST, Some((1, last)), None, None);
    assert!(matches!(tasks[..], [LogTask::Window { opening: Some(_), .. }, LogTask::Switch { segment: None, .. }]));
    assert!(woken == [SECOND] && scene.node.order.has_tasks(SECOND));
    let (tasks, _) = scene.deliver(SECOND, Some((2, part(false))), None, None);
    assert!(matches!(tasks[..], [LogTask::Switch { segment: None, .. }, LogTask::Window { opening: None, .. }]));
}

#[test]
fn cores_stop_posting_while_many_places_wait_for_an_open_one() {
    let scene = Scene::new(&[1; OPEN_PLACES_MAX as usize + 2]);
    for place in 1..=OPEN_PLACES_MAX + 2 {
        scene.cut(FIRST, place, part(place <= OPEN_PLACES_MAX + 1));
        assert_eq!(scene.node.order.is_lagging(), place == OPEN_PLACES_MAX + 1);
    }
}
