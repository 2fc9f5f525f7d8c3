//! One request on its way to several primaries.
//!
//! A request for keys counts only if the nodes' coverages show that each key was on one of them. While slots move, it runs under holds:
//!
//! ```text
//! Due ─▶ Holding ─▶ Listing ─▶ Asking ─▶ Releasing ─▶ Done
//!  ▲ └────────────────────────────▲          │
//!  └─────────────────────────────────────────┘ the keys were not in place
//! ```
//!
//! Holds are taken one by one in the order of the nodes' ids, so two requests never wait for each other.

use super::links::{Call, Links, Outcome, Target, command, unreachable};
use crate::exchange::search::{Inquiry, MOVING, PEER, PEER_WRITE};
use kvcluster::Cluster;
use kvcluster::node::NodeId;
use kvcluster::search::{Coverage, Primary};
use kvconfig::Config;
use kvmachine::Address;
use kvreplication::backlog::Chunk;
use kvsearch::cluster::{Answers, Audience};
use kvshard::keyspace::slot::SLOTS;
use std::collections::BTreeSet;
use std::ops::Range;

/// How long a node that may be left out has for its answer, and any node for a release after the time limit.
const PATIENCE_MS: i64 = 1000;
/// Further attempts wait for a tick each, and so the last comes after about ten seconds.
const PROMPT_ATTEMPTS: u32 = 6;
const ATTEMPTS_MAX: u32 = 100;

pub(super) struct Fanout {
    number: u64,
    inquiry: Inquiry,
    stage: Stage,
    attempts: u32,
    /// `None`: it runs without holds.
    token: Option<Vec<u8>>,
    targets: Vec<Target>,
    /// The nodes that import a slot, and may own none yet.
    importers: BTreeSet<NodeId>,
    /// How many of the targets were asked for a hold, and how many calls are under way.
    held: usize,
    calls: usize,
    answers: Answers,
    coverages: Vec<Coverage>,
    /// The first error of this attempt.
    failure: Option<String>,
}

#[derive(Clone, Copy, PartialEq)]
enum Stage {
    Due,
    Holding,
    Listing,
    Asking,
    Releasing,
    Done,
}

/// What a fan-out uses for one event.
pub(super) struct Surroundings<'a> {
    pub now: i64,
    pub cluster: &'a Cluster,
    pub config: &'a Config,
    pub links: &'a mut Links,
}

impl Fanout {
    /// `expects_moves`: the first attempt takes holds too.
    pub(super) fn new(number: u64, inquiry: Inquiry, expects_moves: bool) -> Fanout {
        Fanout {
            number,
            inquiry,
            stage: Stage::Due,
            attempts: expects_moves.into(),
            token: None,
            targets: Vec::new(),
            importers: BTreeSet::new(),
            held: 0,
            calls: 0,
            answers: Vec::new(),
            coverages: Vec::new(),
            failure: None,
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.stage == Stage::Done
    }

    pub(super) fn has_seen_moves(&self) -> bool {
        !self.coverages.iter().all(Coverage::is_stable)
    }

    /// An error is known before the other calls have ended.
    pub(super) fn take_outcome(&mut self) -> Option<Result<Answers, String>> {
        match &self.failure {
            Some(failure) => (self.is_done() || failure != MOVING).then(|| Err(failure.clone())),
            None => self.is_done().then(|| Ok(std::mem::take(&mut self.answers))),
        }
    }

    /// Begins an attempt, if one is due.
    pub(super) fn attempt(&mut self, around: &mut Surroundings<'_>) {
        if self.stage != Stage::Due {
            return;
        }
        let is_held = self.attempts > 0 && matches!(self.inquiry.request.audience, Audience::Owners(_));
        self.attempts += 1;
        self.token = is_held.then(|| format!("{}:{}:{}", around.cluster.own_id(), around.now, self.number).into_bytes());
        self.held = 0;
        self.answers.clear();
        self.coverages.clear();
        self.failure = self.choose_targets(around).map(|targets| self.targets = targets).err();
        self.stage = if is_held { Stage::Holding } else { Stage::Listing };
        self.advance(around);
    }

    pub(super) fn take(&mut self, node: NodeId, outcome: Outcome, around: &mut Surroundings<'_>) {
        self.calls -= 1;
        match outcome {
            Ok(mut strings) if matches!(self.stage, Stage::Listing | Stage::Asking) => {
                self.answers.extend(strings.pop().map(|answer| (node.as_bytes()[..].into(), answer)));
                self.coverages.extend(strings.pop().map(|bytes| Coverage::of_bytes(&bytes)));
            }
            Err(why) if !self.may_skip(node, around) => _ = self.failure.get_or_insert(why),
            _ => {}
        }
        self.advance(around);
    }

    /// Sends the next calls once the last have ended.
    fn advance(&mut self, around: &mut Surroundings<'_>) {
        while self.calls == 0 {
            let left_ms = self.inquiry.limit_ms.saturating_sub(around.now).max(1).to_string();
            let token = self.token.clone().unwrap_or_default();
            match self.stage {
                Stage::Due | Stage::Done => return,
                Stage::Releasing => return self.end_attempt(around),
                Stage::Holding if self.failure.is_none() && self.held < self.targets.len() => {
                    self.held += 1;
                    self.call(
                        self.held - 1..self.held,
                        &command(&[PEER.as_bytes(), b"HOLD", &token, left_ms.as_bytes()]),
                        around,
                    );
                }
                Stage::Holding if self.failure.is_none() => {
                    self.stage = Stage::Listing;
                    self.call(0..self.held, &command(&[PEER.as_bytes(), b"LIST"]), around);
                }
                Stage::Listing if self.failure.is_none() => {
                    self.stage = Stage::Asking;
                    let request = self.request(&left_ms);
                    self.call(0..self.targets.len(), &request, around);
                }
                Stage::Holding | Stage::Listing | Stage::Asking => {
                    self.stage = Stage::Releasing;
                    self.call(0..self.held, &command(&[PEER.as_bytes(), b"RELEASE", &token]), around);
                }
            }
        }
    }

    fn end_attempt(&mut self, around: &mut Surroundings<'_>) {
        if let Audience::Owners(slot) = self.inquiry.request.audience {
            self.importers = self.coverages.iter().flat_map(|coverage| &coverage.targets).copied().collect();
            let has_importers = self.importers.iter().all(|id| self.targets.iter().any(|target| target.id == *id));
            if !has_importers || !Coverage::is_complete(&self.coverages, slot) {
                self.failure.get_or_insert_with(|| MOVING.into());
            }
        }
        let tries_again =
            self.failure.as_deref() == Some(MOVING) && self.attempts < ATTEMPTS_MAX && around.now < self.inquiry.deadline_ms;
        self.stage = if tries_again { Stage::Due } else { Stage::Done };
        if self.attempts < PROMPT_ATTEMPTS {
            self.attempt(around);
        }
    }

    /// Takes the lists, which are the answers so far.
    fn request(&mut self, left_ms: &str) -> Chunk {
        let Inquiry { request, user, command: name, .. } = &self.inquiry;
        let kind = match (&request.audience, &self.token) {
            (Audience::Owners(_), None) => "SHARE",
            (Audience::Owners(_), Some(_)) => "HELD",
            _ => "ASK",
        };
        let lists = self.answers.drain(..).map(|(_, list)| list).collect::<Vec<_>>().concat();
        let peer = if request.writes { PEER_WRITE } else { PEER };
        command(&[peer.as_bytes(), kind.as_bytes(), user, name.as_bytes(), left_ms.as_bytes(), &request.bytes, &lists])
    }

    fn call(&mut self, targets: Range<usize>, bytes: &Chunk, around: &mut Surroundings<'_>) {
        self.calls += targets.len();
        for target in &self.targets[targets] {
            let deadline_ms = match self.stage {
                _ if self.may_skip(target.id, around) => around.now + PATIENCE_MS,
                Stage::Releasing if self.failure.as_deref().is_some_and(|failure| failure != MOVING) => around.now + PATIENCE_MS,
                _ => self.inquiry.deadline_ms,
            };
            let is_idempotent = !matches!(self.inquiry.request.audience, Audience::One(_));
            around.links.call(target, Call { owner: self.number, bytes: bytes.clone(), deadline_ms, is_idempotent });
        }
    }

    fn may_skip(&self, node: NodeId, around: &Surroundings<'_>) -> bool {
        matches!(self.inquiry.request.audience, Audience::Reachable(_)) && node != around.cluster.own_id()
    }

    fn choose_targets(&self, around: &Surroundings<'_>) -> Result<Vec<Target>, String> {
        let audience = &self.inquiry.request.audience;
        let is_wanted = |primary: &Primary<'_>| match audience {
            Audience::Owners(slot) => {
                self.importers.contains(&primary.id)
                    || slot.map_or(!primary.slots.is_empty(), |slot| primary.slots.contains(slot))
            }
            Audience::Reachable(names) => {
                names.as_ref().is_none_or(|names| names.iter().any(|name| **name == *primary.id.as_bytes()))
            }
            Audience::One(name) => **name == *primary.id.as_bytes(),
            Audience::Own => primary.is_own,
        };
        let wanted: Vec<_> = around.cluster.primaries().filter(is_wanted).collect();
        let slots: usize = wanted.iter().map(|primary| primary.slots.len()).sum();
        let targets = wanted.iter().map(|primary| target_of(primary, around.config));
        match audience {
            Audience::Reachable(_) => Ok(targets.flatten().collect()),
            // A slot has no owner for a moment when its source gives it up before its target is heard.
            Audience::Owners(slot) if wanted.is_empty() || (slot.is_none() && slots < SLOTS.into()) => {
                Err(if self.attempts < 2 * PROMPT_ATTEMPTS { MOVING } else { "CLUSTERDOWN Hash slot not served" }.into())
            }
            Audience::One(_) if wanted.is_empty() => Err("TRYAGAIN A primary has been replaced while the command ran".into()),
            Audience::Owners(_) | Audience::One(_) | Audience::Own => targets.collect(),
        }
    }
}

pub(super) fn target_of(primary: &Primary<'_>, config: &Config) -> Result<Target, String> {
    let address = if primary.is_own { own_address(config) } else { primary.address.clone() };
    match primary.advert {
        _ if primary.is_failing => Err(unreachable(&address, "it has failed")),
        None => Err(unreachable(&address, "it is not known to search across a cluster")),
        Some(advert) => Ok(Target { id: primary.id, address, secret: advert.secret }),
    }
}

/// Where the node reaches itself. Its announced address may work only from outside.
fn own_address(config: &Config) -> Address {
    let host = match config.bind.0.iter().min_by_key(|bound| bound.starts_with('-')).map(|bound| bound.trim_start_matches('-')) {
        None | Some("*" | "0.0.0.0") => "127.0.0.1",
        Some("::*" | "::") => "::1",
        Some(host) => host,
    };
    Address { host: host.into(), port: config.cluster_client_port() }
}
