//! Explores the interleavings of three nodes with stateright. Each has the real [`Member`], [`Storage`], [`Tenures`] and [`Lease`], and
//! restarts by [`Saved::resume`]. A log is the list of the terms of its writes.
//!
//! A node hears another's present status or, once, one that has been delayed for any time. Time passes only in steps that end all promises.

use super::lease::{Lease, PROMISE_MS};
use super::member::{Ack, Log, Member, Phase, Status};
use super::roster::{Change, MemberId};
use super::saved::{Found, Retention, Saved};
use super::storage::{Data, Storage};
use super::tenure::{self, Tenures};
use crate::history::{Offset, Position, ReplId};
use kvmachine::Address;
use stateright::{Checker, Model, Property};
use std::collections::{BTreeMap, BTreeSet};

const NODES: usize = 3;

/// How often each kind of event may still happen.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, Debug)]
struct Budget {
    campaigns: u8,
    writes: u8,
    reads: u8,
    /// Power cuts, which take what is not synced; and crashes after which the log is shorter, or an old copy.
    restarts: u8,
    damages: u8,
    losses: u8,
    /// A disk stops taking `majority.conf`, or syncs only by [`Event::Sync`].
    full_disks: u8,
    slow_disks: u8,
    changes: u8,
    delays: u8,
    renewals: u8,
    expiries: u8,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct Stream {
    history: ReplId,
    writes: Vec<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Reply {
    /// With the length of the log.
    Write(usize),
    Read {
        is_stale: bool,
    },
}

/// A status, with the last round that its sender has begun, and its acknowledgement with the round that it answers.
type Words = (Status, u64, Option<(Ack, u64)>);

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct Node {
    member: Member,
    storage: Storage,
    tenures: Tenures<Reply>,
    lease: Lease,
    log: Stream,
    synced: Stream,
    file: Option<Saved>,
    has_full_disk: bool,
    has_slow_disk: bool,
    /// As a leader: the last round, and the answers to rounds. As a follower: the last round of this term's leader.
    round: u64,
    answers: Vec<(Ack, u64)>,
    answered: Option<(u64, u64)>,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct World {
    nodes: Vec<Node>,
    budget: Budget,
    now: i64,
    has_leases: bool,
    delayed: Option<Words>,
    /// Each leader with its term and the log with which it began.
    leaders: BTreeSet<(u64, MemberId, Vec<u64>)>,
    /// What each term has committed.
    committed: BTreeMap<u64, Vec<u64>>,
    has_wrong_reply: bool,
    has_read: bool,
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Event {
    Hear(usize),
    Delay,
    HearDelayed,
    Campaign,
    Lead,
    Write,
    Read,
    Renew,
    Expire,
    Copy,
    Sync,
    Restart,
    CutLog,
    RestoreOldLog,
    LoseAll,
    FillDisk,
    SlowDisk,
    Seat(usize),
    Unseat(MemberId),
}

fn address() -> Address {
    Address { host: String::new(), port: 0 }
}

fn history(number: u8) -> ReplId {
    ReplId::from_random([number; 20])
}

impl Stream {
    fn end(&self) -> (ReplId, Offset) {
        (self.history, Offset(self.writes.len() as u64))
    }
}

impl Node {
    fn new(member: Member, log: Stream) -> Node {
        Node {
            member,
            storage: Storage::default(),
            tenures: Tenures::default(),
            lease: Lease::default(),
            synced: log.clone(),
            log,
            file: None,
            has_full_disk: false,
            has_slow_disk: false,
            round: 0,
            answers: Vec::new(),
            answered: None,
        }
    }

    fn empty(id: u8) -> Node {
        Node::new(Member::new(Status::new(MemberId(id.into()))), Stream { history: history(100 + id), writes: Vec::new() })
    }

    fn restarted(&self, log: Stream, random: ReplId) -> Option<Node> {
        let file = self.file.clone()?;
        let (id, offset) = log.end();
        let found = Found { exact: Some(Position { id, offset, db: 0 }), is_append_only: true, ..Found::default() };
        let (resumed, _) = file.clone().resume(found, random);
        Some(Node {
            storage: Storage::resume(&file, &resumed),
            file: Some(file),
            ..Node::new(Member::restarted(resumed.status), log)
        })
    }

    /// The clock-free part of a step. Returns the replies that leave.
    fn step(&mut self) -> Vec<Reply> {
        if !self.has_slow_disk {
            self.synced = self.log.clone();
        }
        let end = self.log.end();
        let data = Data { end: Some(end), last_write: end.1, logged: end.1, syncs: true, durable: Some(self.synced.end()) };
        self.member.observe(data.end, data.kept());
        self.member.count_votes();
        self.storage.update(&self.member, &data);
        let status = self.member.status();
        if status.has_group() && self.storage.next_write(status).is_some() {
            if !self.has_full_disk {
                // A start does not read these parts, and they would only make more states.
                let log = Log { term: status.log.term, ..Log::default() };
                let status = Status { phase: Phase::Follower, log, ..status.clone() };
                self.file = Some(Saved {
                    retention: self.storage.retention().clone(),
                    files: String::new(),
                    shard: String::new(),
                    status,
                });
            }
            self.storage.written(status, !self.has_full_disk);
        }
        let term = tenure::term_of(status);
        if self.tenures.term() != term {
            // Their numbers would only make more states.
            self.tenures = Tenures::default();
            self.lease = Lease::default();
            self.answers.clear();
            if let Some(term) = term {
                self.tenures.begin(term);
            }
        }
        if status.leads() && self.tenures.has_arrivals() {
            self.tenures.place(end.1, 0);
        }
        self.tenures.pass(&self.member, &self.storage, &self.answers).unwrap_or_default()
    }

    fn says(&self, promises: bool) -> Option<Words> {
        let status = self.member.status();
        let round = self.answered.filter(|(term, _)| *term == status.term).map_or(0, |(_, round)| round);
        let ack = self.member.ack().map(|ack| (Ack { promises, ..ack }, round));
        self.storage.covers(status).then(|| (status.clone(), self.round, ack))
    }

    fn hear(&mut self, (status, round, ack): Words, promises: bool) {
        if let Some((ack, round)) = ack {
            self.member.take_ack(ack);
            if round > 0 && self.member.status().leads() && !self.answers.contains(&(ack, round)) {
                self.answers.push((ack, round));
                self.answers.sort_unstable();
            }
        }
        self.member.hear(&status);
        let is_from_leader = status.leads() && self.member.ack().is_some_and(|ack| ack.term == status.term);
        if is_from_leader && round > 0 && self.answered < Some((status.term, round)) {
            self.answered = Some((status.term, round));
            if promises {
                self.member.promise();
            }
        }
    }

    fn has_lease(&self, now: i64) -> bool {
        self.tenures.is_confirmed()
            && self.lease.until_ms(self.member.status(), &self.answers).is_some_and(|until_ms| now < until_ms)
    }
}

impl Budget {
    fn left_for(&mut self, event: Event) -> Option<&mut u8> {
        Some(match event {
            Event::Delay => &mut self.delays,
            Event::Campaign => &mut self.campaigns,
            Event::Write => &mut self.writes,
            Event::Read => &mut self.reads,
            Event::Renew => &mut self.renewals,
            Event::Expire => &mut self.expiries,
            Event::Restart => &mut self.restarts,
            Event::CutLog | Event::RestoreOldLog => &mut self.damages,
            Event::LoseAll => &mut self.losses,
            Event::FillDisk => &mut self.full_disks,
            Event::SlowDisk => &mut self.slow_disks,
            Event::Seat(_) | Event::Unseat(_) => &mut self.changes,
            Event::Hear(_) | Event::HearDelayed | Event::Lead | Event::Copy | Event::Sync => return None,
        })
    }
}

impl World {
    fn after(&self, at: usize, event: Event) -> Option<World> {
        let mut next = self.clone();
        if let Some(left) = next.budget.left_for(event) {
            *left = left.checked_sub(1)?;
        }
        next.act(self, at, event)?;
        let node = &mut next.nodes[at];
        if !self.has_leases {
            node.member.end_promise();
        }
        let replies = node.step();
        let status = node.member.status();
        let is_change = matches!(event, Event::Seat(_) | Event::Unseat(_));
        (!is_change || status.roster.seats != self.nodes[at].member.status().roster.seats).then_some(())?;
        let committed = node.member.commit().map(|commit| &node.log.writes[..commit.0 as usize]);
        next.committed.extend(committed.map(|writes| (status.term, writes.to_vec())));
        for reply in replies {
            next.has_read |= matches!(reply, Reply::Read { .. });
            next.has_wrong_reply |= match reply {
                Reply::Write(len) => committed.is_none_or(|writes| writes.len() < len),
                Reply::Read { is_stale } => is_stale,
            };
        }
        Some(next)
    }

    fn act(&mut self, before: &World, at: usize, event: Event) -> Option<()> {
        let node = &mut self.nodes[at];
        let status = before.nodes[at].member.status();
        let random = history(200 + self.budget.restarts + self.budget.damages);
        match event {
            Event::Hear(other) => node.hear(before.nodes[other].says(self.has_leases)?, self.has_leases),
            Event::Delay => self.delayed = Some(node.says(self.has_leases)?),
            Event::HearDelayed => node.hear(self.delayed.take().filter(|(sender, ..)| sender.id != status.id)?, self.has_leases),
            Event::Campaign => node.member.campaign(),
            Event::Lead => {
                node.log.history = history(status.term as u8);
                node.step();
                node.member.lead();
                self.leaders.insert((status.term, status.id, node.log.writes.clone()));
            }
            Event::Write => {
                node.log.writes.push(status.term);
                node.tenures.add(Some(Reply::Write(node.log.writes.len())));
            }
            Event::Read => {
                let is_stale = self.committed.values().any(|writes| !node.log.writes.starts_with(writes));
                node.round += 1;
                node.tenures.add(Some(Reply::Read { is_stale }));
                node.tenures.place(node.log.end().1, node.round);
            }
            Event::Renew => {
                node.round += 1;
                node.lease.begin_round(node.round, self.now);
            }
            Event::Expire => {
                self.now += PROMISE_MS;
                for node in &mut self.nodes {
                    node.member.end_promise();
                }
            }
            Event::Copy => {
                let source = node.member.source()?;
                let is_source = |other: &&Node| other.member.status().id == source.id && other.log.history == source.history;
                let from = &before.nodes.iter().find(is_source)?.log;
                // A partial synchronization brings one write at a time.
                let len = if from.writes.starts_with(&node.log.writes) { node.log.writes.len() + 1 } else { usize::MAX };
                node.log = Stream { history: from.history, writes: from.writes.iter().copied().take(len).collect() };
            }
            Event::Sync => node.synced = node.log.clone(),
            Event::Restart => *node = node.restarted(node.synced.clone(), random)?,
            Event::CutLog => {
                let writes = node.synced.writes.split_last()?.1.to_vec();
                *node = node.restarted(Stream { history: node.synced.history, writes }, random)?;
            }
            Event::RestoreOldLog => *node = node.restarted(Stream { history: history(1), writes: Vec::new() }, random)?,
            Event::LoseAll => *node = Node::empty(10 + self.budget.losses),
            Event::FillDisk => node.has_full_disk = true,
            Event::SlowDisk => node.has_slow_disk = true,
            Event::Seat(other) => node.member.change_roster(Change::Seat(before.nodes[other].member.status().id, address())),
            Event::Unseat(id) => node.member.change_roster(Change::Unseat(id)),
        }
        Some(())
    }
}

impl Model for Budget {
    type State = World;
    type Action = (usize, Event);

    fn init_states(&self) -> Vec<World> {
        let mut nodes: Vec<Node> = (1..=NODES as u8).map(Node::empty).collect();
        let seats = nodes.iter().map(|node| (node.member.status().id, address())).collect();
        nodes[0].member.found(NODES, seats);
        let world = World {
            nodes,
            budget: *self,
            now: 0,
            has_leases: self.renewals > 0,
            delayed: None,
            leaders: BTreeSet::new(),
            committed: BTreeMap::new(),
            has_wrong_reply: false,
            has_read: false,
        };
        let mut joining = (1..NODES).flat_map(|at| [(at, Event::Hear(0)), (at, Event::Copy), (0, Event::Hear(at))]);
        let founded = world.after(0, Event::Lead).expect("the founder can lead");
        let whole = joining.try_fold(founded, |world, (at, event)| world.after(at, event)).expect("the others can join");
        assert!(whole.nodes.iter().all(|node| *node.storage.retention() != Retention::None));
        vec![whole]
    }

    fn actions(&self, world: &World, actions: &mut Vec<(usize, Event)>) {
        let is_left = |event: &Event| world.budget.clone().left_for(*event).is_none_or(|left| *left > 0);
        for (at, node) in world.nodes.iter().enumerate() {
            let status = node.member.status();
            let events = [
                (Event::HearDelayed, world.delayed.is_some()),
                (Event::Campaign, status.has_group() && !status.leads()),
                (Event::Lead, status.phase == Phase::Elected),
                (Event::Write, status.leads()),
                (Event::Read, status.leads()),
                (Event::Renew, status.leads()),
                (Event::Expire, at == 0),
                (Event::Copy, node.member.source().is_some()),
                (Event::Sync, node.synced != node.log),
            ];
            let faults = [
                Event::Delay,
                Event::Restart,
                Event::CutLog,
                Event::RestoreOldLog,
                Event::LoseAll,
                Event::FillDisk,
                Event::SlowDisk,
            ];
            let hearings = (0..NODES).filter(|other| *other != at).map(Event::Hear);
            let changes = (0..NODES).map(Event::Seat).chain(status.roster.seats.keys().copied().map(Event::Unseat));
            let possible = events.into_iter().filter(|(_, is_possible)| *is_possible).map(|(event, _)| event);
            let all = possible.chain(faults).chain(hearings).chain(changes.filter(|_| status.leads()));
            actions.extend(all.filter(is_left).map(|event| (at, event)));
        }
    }

    fn next_state(&self, world: &World, (at, event): (usize, Event)) -> Option<World> {
        world.after(at, event)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("a term has one leader", |_, world: &World| {
                world.leaders.iter().is_sorted_by(|one, next| one.0 < next.0)
            }),
            Property::always("a leader has what earlier terms have committed", |_, world: &World| {
                world
                    .leaders
                    .iter()
                    .all(|(term, _, log)| world.committed.range(..term).all(|(_, writes)| log.starts_with(writes)))
            }),
            Property::always("no reply is uncommitted or stale", |_, world: &World| !world.has_wrong_reply),
            Property::always("a leader with a lease has no successor", |_, world: &World| {
                let is_last = |node: &Node| world.leaders.last().is_some_and(|(term, ..)| *term == node.member.status().term);
                world.nodes.iter().all(|node| !node.has_lease(world.now) || is_last(node))
            }),
            Property::sometimes("a later leader commits an earlier one's write", |budget: &Budget, world: &World| {
                world.committed.range(2..).any(|(_, writes)| writes.contains(&1) || budget.writes == 0)
            }),
            Property::sometimes("a read is answered", |budget: &Budget, world: &World| world.has_read || budget.reads == 0),
            Property::sometimes("a leader has a lease", |_, world: &World| {
                !world.has_leases || world.nodes.iter().any(|node| node.has_lease(world.now))
            }),
        ]
    }
}

fn check(budget: Budget) {
    let checker = budget.checker().spawn_dfs().join();
    println!("{budget:?}: {} states", checker.unique_state_count());
    checker.assert_properties();
}

/// One election beside one write.
fn election() -> Budget {
    Budget { campaigns: 1, writes: 1, ..Budget::default() }
}

#[test]
fn rival_candidates_lose_no_committed_write() {
    check(Budget { campaigns: 2, writes: 2, ..Budget::default() });
}

#[test]
fn late_messages_and_restarts_lose_no_committed_write() {
    check(Budget { delays: 1, ..election() });
    check(Budget { writes: 2, restarts: 1, ..election() });
}

#[test]
fn a_lost_tail_has_no_committed_write() {
    check(Budget { slow_disks: 1, restarts: 1, ..election() });
}

#[test]
fn old_and_damaged_files_have_no_vote() {
    check(Budget { damages: 1, ..election() });
}

#[test]
fn a_member_says_nothing_that_it_has_not_stored() {
    check(Budget { full_disks: 1, restarts: 1, ..election() });
}

#[test]
fn replacing_a_member_loses_no_committed_write() {
    check(Budget { changes: 2, ..election() });
    check(Budget { losses: 1, ..election() });
}

#[test]
fn a_change_of_members_beside_a_rival_loses_no_committed_write() {
    check(Budget { campaigns: 2, changes: 1, ..election() });
}

#[test]
fn a_deposed_leader_answers_no_read() {
    check(Budget { reads: 1, ..election() });
}

#[test]
fn a_lease_ends_before_a_successor_leads() {
    let lease = Budget { campaigns: 1, renewals: 1, expiries: 1, ..Budget::default() };
    check(Budget { restarts: 1, ..lease });
    check(Budget { delays: 1, ..lease });
    check(Budget { changes: 1, ..lease });
}
