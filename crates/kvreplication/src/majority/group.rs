//! A node's conduct in its group: when it campaigns, whom it follows, and whom it seats as a leader.
//!
//! The group does not detect failures for itself. Sentinel, the cluster or an operator *nominates* a node by making it the primary.
//! The nominee campaigns until it leads, or learns that another node does. Time is in milliseconds of a steady clock.

mod info;
mod seating;

use super::member::{Ack, Member, Phase, Source, Status};
use super::roster::MemberId;
use super::wire::Message;
use crate::history::{Offset, ReplId};
use kvmachine::Address;
use kvshard::random::Random;
use std::collections::BTreeMap;

/// A node counts as online for so long after its last message, and is remembered for so long.
const ONLINE_MS: i64 = 1500;
const REMEMBERED_MS: i64 = 10_000;
/// For so long a new nominee campaigns even against a leader.
pub const CHALLENGE_MS: i64 = 3000;
/// The time that a candidate has. The next one waits up to half as long more.
const ELECTION_MS: i64 = 800;
/// A candidate waits so long for exact logs. An estimated one costs all others a full synchronization.
const EXACT_LOGS_MS: i64 = 400;
/// The most other nodes that are remembered.
const PEERS_MAX: usize = 64;
/// [`Message::shard`] outside a cluster.
pub const NO_SHARD: &str = "-";

struct Peer {
    message: Message,
    heard_ms: i64,
}

/// What the rest of the node says at a step.
#[derive(Clone, Copy)]
pub struct Local {
    /// `replication-members`; `None`: `replication-commit` is `async`.
    pub size: Option<usize>,
    /// See [`Member::observe`].
    pub end: Option<(ReplId, Offset)>,
    pub kept: Option<Offset>,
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
    /// The member that has answered at that address.
    primary_id: Option<MemberId>,
    successor: Option<MemberId>,
    now: i64,
    challenges_until: i64,
    term_began: i64,
    next_campaign: i64,
    /// When the group last had a leader, or this node could not have replaced it.
    led_ms: i64,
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
            challenges_until: now,
            term_began: now,
            next_campaign: now,
            led_ms: now,
        }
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

    /// REPLICAOF, or the cluster's decision.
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

    /// What to tell the others; `None` while the node does not know its address.
    pub fn message(&self) -> Option<Message> {
        Some(Message {
            shard: self.shard.clone(),
            address: self.address.clone()?,
            has_leader: self.has_leader(),
            successor: self.successor,
            commit: self.member.commit().unwrap_or_default(),
            status: self.status().clone(),
        })
    }

    /// Differs whenever the others should get a message at once.
    pub fn news(&self) -> News {
        let Status { id, term, vote, phase, log, roster } = self.status();
        News(*id, *term, *vote, *phase, (log.term, log.history), roster.rank(), self.successor, self.has_leader())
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
                let status = own.clone();
                self.member = Member::new(Status { id: MemberId(self.random.below(1 << 60)), ..status });
            }
            return Ok(());
        }
        let term = own.term;
        self.forget_peers(|other, peer| other != id && peer.message.address == message.address);
        if self.peers.len() >= PEERS_MAX && !self.peers.contains_key(&id) && !self.status().roster.seats.contains_key(&id) {
            return Err("the group has too many nodes");
        }
        self.member.hear(&message.status);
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
        Ok(())
    }

    /// Nothing listens at this address.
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
        if !self.is_leaderless() {
            self.led_ms = now;
        }
        let may_lead = self.primary.is_none() && local.is_primary && local.end.is_some();
        if !self.status().has_group() {
            local.size.filter(|_| may_lead).into_iter().for_each(|size| self.found_if_complete(size));
        }
        if !self.status().has_group() {
            return;
        }
        let is_nominated = self.primary.is_none() || local.challenges;
        if self.status().phase == Phase::Follower {
            let challenges = local.challenges || now < self.challenges_until;
            if !challenges && self.shard == NO_SHARD {
                self.follow_leader();
            }
            if (self.primary.is_none() || local.challenges) && self.may_campaign(challenges) {
                self.member.campaign();
                self.begin_term();
            }
        }
        self.member.count_votes(now - self.term_began >= EXACT_LOGS_MS);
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
        let is_busy = |peer: &Message| match peer.status.phase {
            Phase::Fetching => peer.has_leader,
            Phase::Candidate | Phase::Elected => !challenges && self.now - self.term_began < ELECTION_MS,
            Phase::Follower | Phase::Leader { .. } => peer.has_leader && !challenges,
        };
        let mut current =
            self.peers.keys().filter_map(|id| self.online(*id)).filter(|peer| peer.status.term == self.status().term);
        self.now >= self.next_campaign && self.reaches_quorum() && !current.any(is_busy)
    }

    /// For how long this node has reached a majority in which nobody has a leader.
    pub fn leaderless_ms(&self) -> i64 {
        self.now - self.led_ms
    }

    fn is_leaderless(&self) -> bool {
        let mut online = self.peers.keys().filter_map(|id| self.online(*id));
        !self.status().leads() && !online.any(|peer| peer.has_leader) && self.status().has_group() && self.reaches_quorum()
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

    fn online(&self, id: MemberId) -> Option<&Message> {
        self.peers.get(&id).filter(|peer| self.now - peer.heard_ms < ONLINE_MS).map(|peer| &peer.message)
    }

    fn forget_peers(&mut self, is_gone: impl Fn(MemberId, &Peer) -> bool) {
        self.peers.retain(|id, peer| {
            let stays = !is_gone(*id, peer);
            if !stays {
                self.member.forget(*id);
            }
            stays
        });
    }
}

/// See [`Group::news`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct News(MemberId, u64, Option<MemberId>, Phase, (u64, Option<ReplId>), (u64, u64), Option<MemberId>, bool);
