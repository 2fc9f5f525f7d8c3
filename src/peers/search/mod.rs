//! Search across the cluster: sends the cores' requests to the primaries, grants holds to others, and notices when catalogs differ.
//!
//! Its links also check the nodes that ask for slots, and count the keys that the source of a slot still has.

mod fanout;
mod holds;
mod links;

use super::Asking;
use super::context::Context;
use super::transport::{Purpose, Transport};
use crate::core::shared::Node;
use crate::exchange::search::{Inquiry, MOVING, PEER, SearchQuestion, TIMED_OUT, encode_outcome};
use fanout::{Fanout, Surroundings, target_of};
use holds::{Holds, Moves};
use kvcluster::search::Advert;
use kvcluster::{Cluster, SlotRequest};
use kvshard::keyspace::ClientId;
use kvshard::keyspace::slot::SlotId;
use links::{Call, Links};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Further requests wait. This also bounds the connections to each primary.
const RUNNING_MAX: usize = 64;
/// For so long after a request has met moving slots, others take holds at once.
const MOVES_EXPECTED_MS: i64 = 1000;
/// A flush drops the definitions of one node. For so long that causes no repair, as the other nodes may be flushed next.
const FLUSH_GRACE_MS: i64 = 3000;
/// Catalogs differ for a moment during each change. A repair comes after so many ticks with a difference, and then in this period.
const REPAIR_DELAY_TICKS: u64 = 2;
const REPAIR_PERIOD_TICKS: u64 = 10;
/// The owner of the call for a repair.
const REPAIR: u64 = 0;
/// The owner of the call to a node that asks for slots.
const REQUESTER: u64 = u64::MAX;
/// How long a node has to answer a call that is not a search.
const PATIENCE_MS: i64 = 5000;

pub(super) struct ClusterSearch {
    links: Links,
    holds: Holds<Asking>,
    queued: VecDeque<(Inquiry, Asking)>,
    /// By their numbers. A failed one has been answered while its calls are still ending.
    running: BTreeMap<u64, (Fanout, Option<Asking>)>,
    /// The questions [`SearchQuestion::CountAtOwner`] that are still to be sent, and by their numbers those that have been.
    queued_counts: Vec<(SlotId, Asking)>,
    running_counts: BTreeMap<u64, Asking>,
    last_number: u64,
    expects_moves_until_ms: i64,
    catalog: CatalogWatch,
    /// The request for slots whose node is being called, and the one whose call has ended, with its error.
    unchecked_request: Option<SlotRequest>,
    checked_request: Option<(SlotRequest, Option<String>)>,
}

#[derive(Default)]
struct CatalogWatch {
    /// The advertised digest, and the version of the node's catalog that it is of.
    digest: u64,
    version: u64,
    /// When the catalog was found empty, while the digest is still the former one.
    flushed_ms: Option<i64>,
    differing_ticks: u64,
    is_repairing: bool,
}

impl ClusterSearch {
    pub(super) fn new(node: Arc<Node>) -> ClusterSearch {
        ClusterSearch {
            links: Links::new(node),
            holds: Holds::new(),
            queued: VecDeque::new(),
            running: BTreeMap::new(),
            queued_counts: Vec::new(),
            running_counts: BTreeMap::new(),
            last_number: REPAIR,
            expects_moves_until_ms: 0,
            catalog: CatalogWatch::default(),
            unchecked_request: None,
            checked_request: None,
        }
    }

    pub(super) fn has(&self, connection: ClientId) -> bool {
        self.links.has(connection)
    }

    pub(super) fn delays_moves(&self) -> bool {
        self.holds.delays_moves()
    }

    pub(super) fn received(&mut self, now: i64, connection: ClientId, bytes: &[u8]) {
        self.links.received(now, connection, bytes);
    }

    pub(super) fn closed(&mut self, connection: ClientId, why: &str) {
        self.links.closed(connection, why);
    }

    pub(super) fn ask(&mut self, context: &Context, question: SearchQuestion, asking: Asking) {
        match question {
            SearchQuestion::Ask(inquiry) => self.queued.push_back((inquiry, asking)),
            SearchQuestion::CountAtOwner(slot) => self.queued_counts.push((slot, asking)),
            SearchQuestion::Hold { token, for_ms } => self.holds.request(context.now, token, for_ms, asking),
            SearchQuestion::Release { token } if self.holds.release(&token) => confirm(context, asking),
            SearchQuestion::Release { .. } => context.reply(asking, format!("-{MOVING}\r\n").into_bytes()),
        }
    }

    /// Finds out whether a node that asks for slots knows this node's password. Does nothing if that is not possible at the moment.
    pub(super) fn check_requester(&mut self, context: &Context, cluster: &Cluster, request: SlotRequest) {
        if self.unchecked_request.is_none()
            && let Some(requester) = cluster.primaries().find(|primary| primary.id == request.requester)
            && let Ok(target) = target_of(&requester, &context.config)
        {
            self.unchecked_request = Some(request);
            // Any call will do, as a link carries none to a stranger.
            let bytes = target.greeting(&context.node);
            self.links
                .call(&target, Call { owner: REQUESTER, bytes, deadline_ms: context.now + PATIENCE_MS, is_idempotent: true });
        }
    }

    /// The request, and why its node gets no data.
    pub(super) fn take_checked_request(&mut self) -> Option<(SlotRequest, Option<String>)> {
        self.checked_request.take()
    }

    /// Returns what the node is to tell the others.
    pub(super) fn tick(&mut self, context: &Context, cluster: &Cluster) -> Advert {
        let failing: Vec<_> = cluster.primaries().filter(|primary| primary.is_failing).map(|primary| primary.id).collect();
        self.links.tick(context.now, |node| failing.contains(&node));
        let late: VecDeque<_>;
        (late, self.queued) = self.queued.drain(..).partition(|(inquiry, _)| inquiry.deadline_ms <= context.now);
        late.into_iter().for_each(|(_, asking)| context.reply(asking, encode_outcome(&Err(TIMED_OUT.into()))));
        for number in Vec::from_iter(self.running.keys().copied()) {
            self.step(context, cluster, number, Fanout::attempt);
        }
        if self.catalog.needs_repair(context, cluster)
            && let Some(Ok(own)) = cluster.primaries().find(|primary| primary.is_own).map(|own| target_of(&own, &context.config))
        {
            self.catalog.is_repairing = true;
            self.links.call(
                &own,
                Call {
                    owner: REPAIR,
                    bytes: links::command(&[PEER.as_bytes(), b"REPAIR"]),
                    deadline_ms: i64::MAX,
                    is_idempotent: true,
                },
            );
        }
        Advert { secret: *context.node.search.secret(), digest: self.catalog.digest }
    }

    /// Call this after every event of its own, and whenever keys begin or cease to move. `sends_keys`: a MIGRATE is under way.
    pub(super) fn advance(&mut self, context: &Context, cluster: &Cluster, transport: &mut impl Transport, sends_keys: bool) {
        let gate = &context.node.search.moves;
        let moves = if sends_keys || cluster.is_handing_over_slots() {
            Moves::Running
        } else if gate.is_awaited() || cluster.is_exporting() {
            Moves::Waiting
        } else {
            Moves::None
        };
        let granted = self.holds.advance(context.now, moves);
        gate.set_closed(self.holds.delays_moves());
        granted.into_iter().for_each(|asking| confirm(context, asking));
        while let Some((number, node, outcome)) = self.links.next_outcome() {
            if number == REPAIR {
                self.catalog.is_repairing = false;
            } else if number == REQUESTER {
                self.checked_request = self.unchecked_request.take().map(|request| (request, outcome.err()));
            } else if let Some(asking) = self.running_counts.remove(&number) {
                let answers = outcome.map(|count| vec![(node.as_bytes()[..].into(), count.concat())]);
                context.reply(asking, encode_outcome(&answers));
            } else {
                self.step(context, cluster, number, |fanout, around| fanout.take(node, outcome, around));
            }
        }
        for (slot, asking) in std::mem::take(&mut self.queued_counts) {
            self.count_at_owner(context, cluster, slot, asking);
        }
        while self.running.len() < RUNNING_MAX
            && let Some((inquiry, asking)) = self.queued.pop_front()
        {
            self.last_number += 1;
            let fanout = Fanout::new(self.last_number, inquiry, context.now < self.expects_moves_until_ms);
            self.running.insert(self.last_number, (fanout, Some(asking)));
            self.step(context, cluster, self.last_number, Fanout::attempt);
        }
        self.links.take_actions().into_iter().for_each(|action| super::sentinel::act(transport, action, Purpose::Cluster));
    }

    fn count_at_owner(&mut self, context: &Context, cluster: &Cluster, slot: SlotId, asking: Asking) {
        let owner = cluster.primaries().find(|primary| !primary.is_own && primary.slots.contains(slot));
        let Some(Ok(target)) = owner.map(|owner| target_of(&owner, &context.config)) else {
            return context.reply(asking, encode_outcome(&Ok(Vec::new())));
        };
        self.last_number += 1;
        self.running_counts.insert(self.last_number, asking);
        let bytes = links::command(&[PEER.as_bytes(), b"COUNT", slot.0.to_string().as_bytes()]);
        let call = Call { owner: self.last_number, bytes, deadline_ms: context.now + PATIENCE_MS, is_idempotent: true };
        self.links.call(&target, call);
    }

    fn step(&mut self, context: &Context, cluster: &Cluster, number: u64, act: impl FnOnce(&mut Fanout, &mut Surroundings<'_>)) {
        let Some((fanout, asking)) = self.running.get_mut(&number) else { return };
        act(fanout, &mut Surroundings { now: context.now, cluster, config: &context.config, links: &mut self.links });
        if let Some(outcome) = fanout.take_outcome()
            && let Some(asking) = asking.take()
        {
            context.reply(asking, encode_outcome(&outcome));
        }
        if fanout.has_seen_moves() {
            self.expects_moves_until_ms = context.now + MOVES_EXPECTED_MS;
        }
        if fanout.is_done() {
            self.running.remove(&number);
        }
    }
}

impl CatalogWatch {
    /// Call this once a tick.
    fn needs_repair(&mut self, context: &Context, cluster: &Cluster) -> bool {
        let version = context.node.search.catalog.version();
        if version != self.version {
            let digest = context.node.search.catalog.get().digest();
            if digest == 0 && context.now < *self.flushed_ms.get_or_insert(context.now) + FLUSH_GRACE_MS {
                return false;
            }
            *self = CatalogWatch { digest, version, flushed_ms: None, differing_ticks: 0, ..*self };
        }
        let differs = cluster.primaries().any(|primary| {
            !primary.is_own && !primary.is_failing && primary.advert.is_some_and(|advert| advert.digest != self.digest)
        });
        self.differing_ticks = if differs { self.differing_ticks + 1 } else { 0 };
        self.differing_ticks % REPAIR_PERIOD_TICKS == REPAIR_DELAY_TICKS && !self.is_repairing
    }
}

fn confirm(context: &Context, asking: Asking) {
    context.reply(asking, b"$0\r\n\r\n".to_vec());
}
