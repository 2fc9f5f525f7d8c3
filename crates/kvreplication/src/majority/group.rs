//! A node's policy in its group: when it campaigns, which node it follows, and, as the leader, which nodes it gives a seat.
//!
//! Sentinel, the cluster or an operator *nominates* a node by making it the primary. Outside a cluster, members that are left without a
//! leader nominate themselves. The nominee campaigns until it leads, or learns that another node does. Time is in milliseconds of a steady
//! clock.

mod fitness;
mod info;
mod seating;

use super::lease::PROMISE_MS;
use super::member::{Ack, Member, Phase, Source, Status};
use super::progress::Tracker;
use super::roster::MemberId;
use super::wire::Message;
use crate::history::{Offset, ReplId};
use fitness::Fitness;
use kvmachine::Address;
use kvshard::random::Random;
use std::collections::BTreeMap;

/// How long after its last message a node counts as online, and how long it is remembered.
const ONLINE_MS: i64 = 1500;
const REMEMBERED_MS: i64 = 10_000;
/// How long a new nominee campaigns even if the group has a leader.
pub const CHALLENGE_MS: i64 = 3000;
/// The election timeout. The next campaign waits for this time plus a random part of up to half of it.
const ELECTION_MS: i64 = 800;
/// How long members without a leader wait for the Sentinels to choose one. Then they nominate themselves, `TURN_MS` apart.
const NOMINATION_MS: i64 = 2500;
const TURN_MS: i64 = 500;
/// The most other nodes that are remembered.
const PEERS_MAX: usize = 64;
/// [`Message::shard`] outside a cluster.
pub const NO_SHARD: &str = "-";

struct Peer {
    message: Message,
    heard_ms: i64,
}

/// The configuration and state of the node, as input to [`Group::step`].
#[derive(Clone, Copy)]
pub struct Local {
    /// `replication-members`; `None`: `replication-commit` is `async`.
    pub size: Option<usize>,
    /// See [`Member::observe`].
    pub end: Option<(ReplId, Offset)>,
    pub kept: Option<Offset>,
    /// The node refuses writes because of its disk.
    pub has_disk_error: bool,
    /// The link to the primary is up.
    pub is_linked: bool,
    /// The configuration lets the node become the primary without an operator.
    pub may_stand: bool,
    /// The shards act as a primary's, and feed the stream.
    pub is_primary: bool,
    /// The node is a cluster's replica that wants to replace its primary.
    pub challenges: bool,
    /// See [`Message::successor`].
    pub successor: Option<MemberId>,
}

pub struct Group {
    member: Member,
    shard: String,
    /// Where others reach this node; `None` before its first connection.
    address: Option<Address>,
    peers: BTreeMap<MemberId, Peer>,
    /// The node that this one was told to follow; `None`: it is nominated.
    primary: Option<Address>,
    /// The id of the member at the address `primary`; `None`: not known yet.
    primary_id: Option<MemberId>,
    successor: Option<MemberId>,
    now: i64,
    began_ms: i64,
    challenges_until: i64,
    term_began: i64,
    next_campaign: i64,
    /// The last time at which the group had a leader, or this node reached no majority.
    led_ms: i64,
    promised_until: i64,
    fitness: Fitness,
    tracker: Tracker,
    /// As a follower: since its link came up, the node has had all that the leader had committed.
    is_current: bool,
    /// Since this process started, `is_current` has been true once, or the node has led, or it has seen that there is no leader
    /// to catch up with.
    has_arrived: bool,
    /// See [`Group::take_setback`].
    was_set_back: bool,
    random: Random,
}

impl Group {
    pub fn new(now: i64, status: Status, shard: String, primary: Option<Address>) -> Group {
        Group {
            random: Random::new(status.id.0),
            member: Member::new(status),
            shard,
            address: None,
            peers: BTreeMap::new(),
            primary,
            primary_id: None,
            successor: None,
            now,
            began_ms: now,
            challenges_until: now,
            term_began: now,
            next_campaign: now,
            led_ms: now,
            promised_until: now,
            fitness: Fitness::new(now),
            tracker: Tracker::default(),
            is_current: false,
            has_arrived: false,
            was_set_back: false,
        }
    }

    /// Creates the group of a restarted member. The clock has begun at 0 with the process. `seed` differs at each start, so that
    /// a new id is one that no node has had.
    pub fn restarted(now: i64, status: Status, shard: String, primary: Option<Address>, tracker: Tracker, seed: u64) -> Group {
        Group {
            member: Member::restarted(status.clone()),
            promised_until: PROMISE_MS,
            tracker,
            random: Random::new(seed),
            ..Group::new(now, status, shard, primary)
        }
    }

    pub(super) fn tracker_mut(&mut self) -> &mut Tracker {
        &mut self.tracker
    }

    /// Whether the member leads, or has caught up with a leader.
    pub(super) fn is_in_step(&self) -> bool {
        self.status().leads() || self.member.ack().is_some()
    }

    pub(super) fn member_mut(&mut self) -> &mut Member {
        &mut self.member
    }

    /// See [`Member::promise`].
    pub(super) fn promise(&mut self, now: i64) {
        self.member.promise();
        self.promised_until = now + PROMISE_MS;
    }

    /// The primary that a member shows while it has none.
    pub fn stand_in(&self) -> &Address {
        let Status { id, vote, roster, .. } = self.status();
        let seat =
            roster.seats.iter().max_by_key(|(other, at)| (*other != id, Some(*at) != self.address(), Some(**other) == *vote));
        self.primary().unwrap_or_else(|| seat.expect("a group has a seat").1)
    }

    pub fn member(&self) -> &Member {
        &self.member
    }

    pub fn status(&self) -> &Status {
        self.member.status()
    }

    pub fn shard(&self) -> &str {
        &self.shard
    }

    /// The value of `replicaof`.
    pub fn primary(&self) -> Option<&Address> {
        self.primary.as_ref()
    }

    pub fn address(&self) -> Option<&Address> {
        self.address.as_ref()
    }

    pub fn set_address(&mut self, address: Address) {
        self.address = Some(address);
    }

    /// Names the primary to follow, after REPLICAOF or a decision of the cluster; `None` nominates this node.
    pub fn designate(&mut self, now: i64, primary: Option<Address>) {
        let is_running = self.status().phase != Phase::Follower;
        let challenges = primary.is_none() && self.status().has_group() && !self.status().leads();
        self.challenges_until = if challenges { now + CHALLENGE_MS } else { now };
        if challenges && !is_running {
            self.next_campaign = now;
        }
        if self.primary != primary {
            self.primary = primary;
            self.primary_id = None;
        }
    }

    /// The message for the other members; `None` while the node does not know its address.
    pub fn message(&self) -> Option<Message> {
        Some(Message {
            shard: self.shard.clone(),
            address: self.address.clone()?,
            has_leader: self.has_leader(),
            successor: self.successor,
            commit: self.member.commit().unwrap_or_default(),
            status: self.status().clone(),
            progress: self.tracker.report(self.status()),
        })
    }

    /// A summary of the member's state. When it changes, the other members should get a message at once.
    pub fn news(&self) -> News {
        let Status { id, term, vote, phase, log, roster } = self.status();
        // A member whose promise has ended gets the candidate's request again in the reply.
        let flags = [self.has_leader(), self.member.has_promised(), log.is_unfit];
        News(*id, *term, *vote, *phase, (log.term, log.history), roster.rank(), self.successor, flags)
    }

    /// The nodes to which this one sends its messages.
    pub fn contacts(&self) -> Vec<Address> {
        let status = self.status();
        let learners = self.peers.keys().filter(|_| status.phase != Phase::Follower);
        let others = status.roster.seats.keys().chain(learners).filter(|id| **id != status.id);
        let addresses = others.filter_map(|id| self.address_of(*id)).chain(&self.primary);
        addresses.filter(|address| Some(*address) != self.address()).cloned().collect()
    }

    pub fn address_of(&self, id: MemberId) -> Option<&Address> {
        let as_told = self.primary().filter(|_| self.primary_id == Some(id));
        as_told.or_else(|| self.peers.get(&id).map(|peer| &peer.message.address)).or_else(|| self.status().roster.seats.get(&id))
    }

    /// Takes a message. `dialed`: the address to which the request went, if this is a reply. An error says why it is ignored.
    pub fn hear(&mut self, now: i64, message: Message, dialed: Option<&Address>) -> Result<(), &'static str> {
        self.now = now;
        let id = message.status.id;
        let own = self.status();
        if message.shard != self.shard {
            return Err("the nodes are in different shards");
        }
        if own.has_group() && message.status.has_group() && own.roster.group != message.status.roster.group {
            return Err("the nodes are in different groups");
        }
        if id == own.id || self.online(id).is_some_and(|known| known.address != message.address) {
            // A node that was started from a copy of a member's directory gives way.
            if id == own.id && self.address() != Some(&message.address) && own.roster.seats.get(&id) == Some(&message.address) {
                self.give_up_id();
            }
            return Ok(());
        }
        let term = own.term;
        self.forget_peers(|other, peer| other != id && peer.message.address == message.address);
        if self.peers.len() >= PEERS_MAX && !self.peers.contains_key(&id) && !self.status().roster.seats.contains_key(&id) {
            return Err("the group has too many nodes");
        }
        let is_of_group = self.status().has_group() && message.status.has_group();
        if is_of_group && self.tracker.is_set_back(self.status(), &message.progress) {
            self.give_up_id();
            self.was_set_back = true;
        }
        self.member.hear(&message.status);
        self.tracker.merge(self.member.status().id, &self.member.status().roster, &message.progress);
        if self.status().term != term {
            self.begin_term();
        }
        if dialed.is_some() && dialed == self.primary() {
            self.primary_id = Some(id);
        }
        if message.successor == Some(self.status().id) && message.status.term == self.status().term {
            self.designate(now, None);
        }
        self.peers.insert(id, Peer { message, heard_ms: now });
        for Peer { message, .. } in self.peers.values() {
            if self.tracker.is_behind(&message.status, &message.progress) {
                self.member.discard_vote(message.status.id);
            }
        }
        Ok(())
    }

    /// Goes on as a new node, which has no seat.
    fn give_up_id(&mut self) {
        self.member = Member::new(Status { id: MemberId(self.random.below(1 << 60)), ..self.status().clone() });
    }

    /// Whether the node has learned since the last call that its directory was set back.
    pub(super) fn take_setback(&mut self) -> bool {
        std::mem::take(&mut self.was_set_back)
    }

    /// Reports that a connection to this address was refused. The node there counts as offline at once.
    pub fn note_refused(&mut self, address: &Address) {
        for peer in self.peers.values_mut().filter(|peer| peer.message.address == *address) {
            peer.heard_ms = peer.heard_ms.min(self.now - ONLINE_MS);
        }
    }

    pub fn take_ack(&mut self, ack: Ack) {
        if self.peers.contains_key(&ack.id) || self.status().roster.seats.contains_key(&ack.id) {
            self.member.take_ack(ack);
        }
    }

    /// Call this after every event.
    pub fn step(&mut self, now: i64, local: Local) {
        self.now = now;
        self.successor = local.successor.filter(|_| self.status().leads());
        self.forget_peers(|_, peer| now - peer.heard_ms > REMEMBERED_MS);
        self.member.observe(local.end, local.kept);
        if now >= self.promised_until {
            self.member.end_promise();
        }
        self.fitness.watch(now, &local);
        self.member.note_unfit(self.fitness.has_failed(now) || !local.may_stand);
        self.watch_leader(local.is_linked);
        let may_lead = self.primary.is_none() && local.is_primary && local.end.is_some();
        if !self.status().has_group() {
            local.size.filter(|_| may_lead).into_iter().for_each(|size| self.found_if_complete(size));
        }
        if !self.status().has_group() {
            return;
        }
        if self.shard == NO_SHARD && local.may_stand && local.size.is_some() && self.is_turn_to_stand() {
            self.primary = None;
            self.primary_id = None;
        }
        let is_nominated = (self.primary.is_none() || local.challenges) && !self.gives_way();
        if self.status().phase == Phase::Follower {
            let challenges = local.challenges || now < self.challenges_until;
            if !challenges && self.shard == NO_SHARD {
                self.follow_leader();
            }
            if (self.primary.is_none() || local.challenges) && !self.gives_way() && self.may_campaign(challenges) {
                self.member.campaign();
                self.begin_term();
            }
        }
        self.member.count_votes();
        match self.status().phase {
            Phase::Follower => {}
            _ if !is_nominated => self.member.resign(),
            Phase::Candidate if now - self.term_began >= ELECTION_MS => self.member.resign(),
            Phase::Fetching if !self.has_leader() => self.member.resign(),
            Phase::Elected if local.end.is_none() => self.member.resign(),
            Phase::Elected if may_lead => {
                self.challenges_until = now;
                self.member.lead();
            }
            Phase::Leader { .. } if !may_lead => self.member.resign(),
            Phase::Leader { .. } => match local.size {
                Some(size) => self.fill_seats(size),
                None => self.member.dissolve(),
            },
            Phase::Candidate | Phase::Fetching | Phase::Elected => {}
        }
    }

    fn watch_leader(&mut self, is_linked: bool) {
        if !self.is_leaderless() {
            self.led_ms = self.now;
        }
        let leader = self.member.source().and_then(|leader| self.online(leader.id));
        let has_commit = |ack: Ack| self.is_current || leader.is_some_and(|leader| ack.offset >= leader.commit);
        self.is_current = is_linked && self.member.ack().is_some_and(has_commit);
        self.has_arrived |= self.is_current || self.status().leads() || self.is_leaderless();
    }

    pub(super) fn is_current(&self) -> bool {
        self.is_current
    }

    /// Whether the node is a voter that has nothing to catch up with. `is_hiding`: it shows no data yet.
    pub(super) fn is_ready(&self, is_hiding: bool) -> bool {
        let is_in_step = match self.status().phase {
            Phase::Follower if self.peers_online().any(|peer| peer.has_leader) => self.is_current && !is_hiding,
            _ => self.has_arrived,
        };
        self.status().is_voter() && is_in_step
    }

    /// Whether this member should nominate itself now. The members with the newest logs go first, which spares the winner a
    /// fetch.
    fn is_turn_to_stand(&self) -> bool {
        let own = self.status();
        let goes_first =
            |other: &Status| other.is_voter() && !other.log.is_unfit && (other.log.rank(), other.id) > (own.log.rank(), own.id);
        let turn = || self.peers_online().filter(|peer| goes_first(&peer.status)).count() as i64;
        own.is_voter() && own.phase == Phase::Follower && self.leaderless_ms() >= NOMINATION_MS + turn() * TURN_MS
    }

    /// Whether the node's disk fails, and the others can do without it.
    fn gives_way(&self) -> bool {
        self.fitness.has_failed(self.now)
            && self.status().roster.has_quorum(|id| self.online(id).is_some())
            && self.peers_online().any(|peer| peer.status.is_voter() && !peer.status.log.is_unfit)
    }

    fn begin_term(&mut self) {
        self.term_began = self.now;
        let status = self.status();
        let has_voted_for_another = status.vote.is_some_and(|vote| vote != status.id);
        if status.vote.is_some() {
            self.next_campaign = self.now + ELECTION_MS + self.random.below(ELECTION_MS as u64 / 2) as i64;
        }
        if has_voted_for_another {
            self.challenges_until = self.now;
        }
    }

    fn follow_leader(&mut self) {
        if let Some(Source { id, .. }) =
            self.member.source().filter(|leader| self.primary_id != Some(leader.id) && self.has_leader())
        {
            self.primary = self.address_of(id).cloned();
            self.primary_id = Some(id);
        }
    }

    /// Raft's pre-vote: a campaign that cannot succeed would only depose the leader.
    fn may_campaign(&self, challenges: bool) -> bool {
        let awaits_election = !challenges && self.now - self.term_began < ELECTION_MS;
        // A voter's message can arrive before its candidate's.
        let has_candidate = |voter: &Status| voter.vote.is_some_and(|vote| vote != voter.id && vote != self.status().id);
        let is_busy = |peer: &Message| match peer.status.phase {
            Phase::Fetching => peer.has_leader,
            Phase::Candidate | Phase::Elected => awaits_election,
            Phase::Follower if awaits_election && has_candidate(&peer.status) => true,
            Phase::Follower | Phase::Leader { .. } => peer.has_leader && !challenges,
        };
        let mut current = self.peers_online().filter(|peer| peer.status.term == self.status().term);
        let is_due = self.now >= self.next_campaign && (challenges || !self.member.has_promised());
        is_due && self.reaches_quorum() && !current.any(is_busy)
    }

    /// Milliseconds for which this node has been reaching a majority in which no member has a leader.
    pub fn leaderless_ms(&self) -> i64 {
        self.now - self.led_ms
    }

    pub(super) fn is_leaderless(&self) -> bool {
        let status = self.status();
        !status.leads()
            && status.has_group()
            && !self.has_leader()
            && !self.peers_online().any(|peer| peer.has_leader)
            && self.reaches_quorum()
    }

    pub fn reaches_quorum(&self) -> bool {
        self.status().roster.has_quorum(|id| self.is_online(id))
    }

    /// See [`Message::has_leader`].
    fn has_leader(&self) -> bool {
        let own = self.status();
        match (own.phase, self.member.source()) {
            (Phase::Leader { .. }, _) => self.reaches_quorum(),
            (Phase::Follower, Some(leader)) => self.online(leader.id).is_some_and(|peer| peer.status.leads() && peer.has_leader),
            // The member waits only for its own disk, which may have failed.
            (Phase::Fetching, Some(source)) if source.id == own.id => self.now - self.term_began < CHALLENGE_MS,
            (Phase::Fetching, Some(source)) => {
                self.online(source.id).is_some_and(|peer| peer.status.log.history == Some(source.history))
            }
            _ => false,
        }
    }

    pub fn is_online(&self, id: MemberId) -> bool {
        id == self.status().id || self.online(id).is_some()
    }

    fn peers_online(&self) -> impl Iterator<Item = &Message> {
        self.peers.keys().filter_map(|id| self.online(*id))
    }

    fn online(&self, id: MemberId) -> Option<&Message> {
        self.peers.get(&id).filter(|peer| self.now - peer.heard_ms < ONLINE_MS).map(|peer| &peer.message)
    }

    fn forget_peers(&mut self, is_gone: impl Fn(MemberId, &Peer) -> bool) {
        self.peers.retain(|id, peer| {
            let stays = !is_gone(*id, peer);
            if !stays {
                self.member.forget(*id);
                self.member.discard_vote(*id);
            }
            stays
        });
    }
}

/// See [`Group::news`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct News(MemberId, u64, Option<MemberId>, Phase, (u64, Option<ReplId>), (u64, u64), Option<MemberId>, [bool; 3]);

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER: usize = 0;
    const VOTER: usize = 1;
    const NOMINEE: usize = 2;

    fn address(at: usize) -> Address {
        Address { host: "127.0.0.1".to_owned(), port: 7000 + at as u16 }
    }

    fn step(node: &mut Group, now: i64) {
        let local = Local {
            size: Some(3),
            end: Some((ReplId::from_random([1; 20]), Offset(0))),
            kept: Some(Offset(0)),
            has_disk_error: false,
            is_linked: true,
            may_stand: true,
            is_primary: node.primary().is_none(),
            challenges: false,
            successor: None,
        };
        node.step(now, local);
    }

    fn tell(nodes: &mut [Group], from: usize, to: usize, now: i64) {
        let message = nodes[from].message().expect("it has an address");
        nodes[to].hear(now, message, None).expect("it is of the group");
        step(&mut nodes[to], now);
    }

    fn founded() -> [Group; 3] {
        let mut nodes = [LEADER, VOTER, NOMINEE].map(|at| {
            let status = Status::new(MemberId(1 + at as u64));
            let mut node = Group::new(0, status, NO_SHARD.to_owned(), (at != LEADER).then(|| address(LEADER)));
            node.set_address(address(at));
            node
        });
        for now in [0, 1, 2 * ELECTION_MS, 2 * ELECTION_MS + 1] {
            for follower in [VOTER, NOMINEE] {
                tell(&mut nodes, follower, LEADER, now);
                tell(&mut nodes, LEADER, follower, now);
            }
        }
        assert!(nodes[LEADER].status().leads());
        nodes
    }

    #[test]
    fn a_leader_that_hears_of_a_nominee_from_its_voter_waits_for_the_election() {
        let mut nodes = founded();
        let now = 2 * ELECTION_MS + 2;
        nodes[NOMINEE].designate(now, None);
        step(&mut nodes[NOMINEE], now);
        let term = nodes[NOMINEE].status().term;
        tell(&mut nodes, NOMINEE, VOTER, now);
        tell(&mut nodes, VOTER, LEADER, now);
        assert_eq!((nodes[LEADER].status().term, nodes[LEADER].status().phase), (term, Phase::Follower));

        // The nominee is never heard.
        step(&mut nodes[LEADER], now + ELECTION_MS);
        assert_eq!((nodes[LEADER].status().term, nodes[LEADER].status().phase), (term + 1, Phase::Candidate));
    }
}
