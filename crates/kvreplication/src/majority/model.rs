//! Explores the interleavings of real [`Member`]s with stateright. A log is the list of the terms of its writes.
//!
//! A node hears another's present status or, once, one that has been delayed for any time.

use super::member::{Ack, Member, Phase, Status};
use super::roster::{Change, MemberId};
use crate::history::{Offset, ReplId};
use kvmachine::Address;
use stateright::{Checker, Model, Property};
use std::collections::{BTreeMap, BTreeSet};

const NODES: usize = 3;

/// How often each kind of event may still happen.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, Debug)]
struct Budget {
    campaigns: u8,
    writes: u8,
    restarts: u8,
    losses: u8,
    changes: u8,
    delays: u8,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct Node {
    member: Member,
    history: ReplId,
    log: Vec<u64>,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct World {
    nodes: Vec<Node>,
    budget: Budget,
    delayed: Option<(Status, Option<Ack>)>,
    /// Each leader with its term and the log with which it began.
    leaders: BTreeSet<(u64, MemberId, Vec<u64>)>,
    /// What each term has committed.
    committed: BTreeMap<u64, Vec<u64>>,
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Event {
    Hear(usize),
    Delay,
    HearDelayed,
    Campaign,
    Lead,
    Write,
    Copy,
    Restart,
    LoseAll,
    Seat(usize),
    Unseat(MemberId),
}

fn address() -> Address {
    Address { host: String::new(), port: 0 }
}

fn spend(left: &mut u8) -> Option<()> {
    *left = left.checked_sub(1)?;
    Some(())
}

impl Node {
    fn new(id: u8) -> Node {
        Node {
            member: Member::new(Status::new(MemberId(id.into()))),
            history: ReplId::from_random([100 + id; 20]),
            log: Vec::new(),
        }
    }

    fn observe(&mut self) {
        let end = Offset(self.log.len() as u64);
        self.member.observe(Some((self.history, end)), Some(end));
    }

    fn says(&self) -> (Status, Option<Ack>) {
        (self.member.status().clone(), self.member.ack())
    }

    fn hear(&mut self, (status, ack): (Status, Option<Ack>)) {
        ack.into_iter().for_each(|ack| self.member.take_ack(ack));
        self.member.hear(&status);
    }
}

impl World {
    fn after(&self, at: usize, event: Event) -> Option<World> {
        let mut next = self.clone();
        let node = &mut next.nodes[at];
        let status = self.nodes[at].member.status();
        match event {
            Event::Hear(other) => node.hear(self.nodes[other].says()),
            Event::Delay => {
                spend(&mut next.budget.delays)?;
                next.delayed = Some(node.says());
            }
            Event::HearDelayed => node.hear(next.delayed.take().filter(|(sender, _)| sender.id != status.id)?),
            Event::Campaign => {
                spend(&mut next.budget.campaigns)?;
                node.member.campaign();
            }
            Event::Lead => {
                node.history = ReplId::from_random([status.term as u8; 20]);
                node.observe();
                node.member.lead();
                next.leaders.insert((status.term, status.id, node.log.clone()));
            }
            Event::Write => {
                spend(&mut next.budget.writes)?;
                node.log.push(status.term);
            }
            Event::Copy => {
                let source = node.member.source()?;
                let from =
                    self.nodes.iter().find(|other| other.member.status().id == source.id && other.history == source.history)?;
                // A partial synchronization brings one write at a time.
                let len = if from.log.starts_with(&node.log) { from.log.len().min(node.log.len() + 1) } else { from.log.len() };
                node.log = from.log[..len].to_vec();
                node.history = from.history;
            }
            Event::Restart => {
                spend(&mut next.budget.restarts)?;
                node.member = Member::new(status.clone());
            }
            Event::LoseAll => {
                spend(&mut next.budget.losses)?;
                *node = Node::new(10 + next.budget.losses);
            }
            Event::Seat(other) => node.member.change_roster(Change::Seat(self.nodes[other].member.status().id, address())),
            Event::Unseat(id) => node.member.change_roster(Change::Unseat(id)),
        }
        if matches!(event, Event::Seat(_) | Event::Unseat(_)) {
            spend(&mut next.budget.changes).filter(|()| node.member.status().roster.seats != status.roster.seats)?;
        }
        node.observe();
        node.member.count_votes(true);
        if let Some(commit) = node.member.commit() {
            next.committed.insert(status.term, node.log[..commit.0 as usize].to_vec());
        }
        Some(next)
    }
}

impl Model for Budget {
    type State = World;
    type Action = (usize, Event);

    fn init_states(&self) -> Vec<World> {
        let mut nodes: Vec<Node> = (1..=NODES as u8).map(Node::new).collect();
        let seats = nodes.iter().map(|node| (node.member.status().id, address())).collect();
        nodes[0].member.found(NODES, seats);
        let world = World { nodes, budget: *self, delayed: None, leaders: BTreeSet::new(), committed: BTreeMap::new() };
        let mut joining = (1..NODES).flat_map(|at| [(at, Event::Hear(0)), (at, Event::Copy), (0, Event::Hear(at))]);
        let founded = world.after(0, Event::Lead).expect("the founder can lead");
        vec![joining.try_fold(founded, |world, (at, event)| world.after(at, event)).expect("the others can join")]
    }

    fn actions(&self, world: &World, actions: &mut Vec<(usize, Event)>) {
        let left = world.budget;
        for (at, node) in world.nodes.iter().enumerate() {
            let status = node.member.status();
            let events = [
                (Event::Delay, left.delays > 0),
                (Event::HearDelayed, world.delayed.is_some()),
                (Event::Campaign, left.campaigns > 0 && status.has_group() && !status.leads()),
                (Event::Lead, status.phase == Phase::Elected),
                (Event::Write, left.writes > 0 && status.leads()),
                (Event::Copy, node.member.source().is_some()),
                (Event::Restart, left.restarts > 0),
                (Event::LoseAll, left.losses > 0),
            ];
            actions.extend(events.into_iter().filter(|(_, is_possible)| *is_possible).map(|(event, _)| (at, event)));
            actions.extend((0..NODES).filter(|other| *other != at).map(|other| (at, Event::Hear(other))));
            if left.changes > 0 && status.leads() {
                let changes = (0..NODES).map(Event::Seat).chain(status.roster.seats.keys().copied().map(Event::Unseat));
                actions.extend(changes.map(|event| (at, event)));
            }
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
            Property::sometimes("a later leader commits an earlier one's write", |_, world: &World| {
                world.committed.range(2..).any(|(_, writes)| writes.contains(&1))
            }),
        ]
    }
}

fn check(budget: Budget) {
    let checker = budget.checker().spawn_dfs().join();
    println!("{budget:?}: {} states", checker.unique_state_count());
    checker.assert_properties();
}

#[test]
fn rival_candidates_lose_no_committed_write() {
    check(Budget { campaigns: 2, writes: 2, ..Budget::default() });
}

#[test]
fn late_messages_and_restarts_lose_no_committed_write() {
    check(Budget { campaigns: 1, writes: 1, delays: 1, ..Budget::default() });
    check(Budget { campaigns: 1, writes: 2, restarts: 1, ..Budget::default() });
}

#[test]
fn replacing_a_member_loses_no_committed_write() {
    check(Budget { campaigns: 1, writes: 1, changes: 2, ..Budget::default() });
    check(Budget { campaigns: 1, writes: 1, losses: 1, ..Budget::default() });
}
