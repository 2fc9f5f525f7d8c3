//! Histories of one group of three or five members, sometimes with a spare, whose Sentinel nominates any node at any time.
//!
//! Random faults rarely build the state in which one rule of the protocol is all that protects a write. So most rounds begin with
//! a [`Scenario`] that is aimed at such a rule. Random faults and orders may follow before anything has healed.

use super::clients::Job;
use super::faults::{Faults, Harm, UNTIL_HEALED};
use super::status::{self, Status};
use super::{BURST, Progress, Scene, add_member};
use crate::observe::clock::simulated::now;
use crate::observe::story;
use crate::simulation::fleet::{Fleet, port_of};
use std::collections::BTreeSet;
use std::time::Duration;

const ROUNDS: usize = 5;
const NOMINATE: &str = "REPLICAOF NO ONE";
/// Enough for an election and a synchronization.
const ELECTION: Duration = Duration::from_secs(2);
/// Enough for a spare to get a silent member's seat, and for a nomination to be answered.
const SILENCE: Duration = Duration::from_secs(4);
/// Enough for a few commands.
const MOMENT: Duration = Duration::from_millis(50);
/// More than the clients write in a scenario, and more than a small backlog holds.
const PADDING_BYTES: usize = 40_000;

/// Each is described by the rule that it tests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Scenario {
    /// A leader without a majority commits nothing, and cannot make one by seating a spare.
    SplitBrain,
    /// A leader that has nothing to commit still confirms its reads.
    IdleLeader,
    /// A minority elects nobody.
    LoneCandidate,
    /// The winner fetches the newest log.
    LaggingCandidate,
    /// A member votes once in a term.
    Rivals,
    /// A log of a later term beats a longer one.
    LongStaleLog,
    /// A voter no longer acknowledges the old leader.
    SharedVoter,
    /// A member that has lost data has no vote.
    ForgetfulVoter,
    /// A member acknowledges only what it has synced.
    Blackout,
    /// No rule in particular.
    Chaos,
}

/// Two minorities, each of which is a majority together with the `pivot`.
struct Sides {
    leader: usize,
    /// The leader's minority, and the spare.
    near: Vec<usize>,
    pivot: usize,
    far: Vec<usize>,
}

impl Sides {
    fn near_majority(&self) -> Vec<usize> {
        [&self.near[..], &[self.pivot]].concat()
    }

    fn far_majority(&self) -> Vec<usize> {
        [&self.far[..], &[self.pivot]].concat()
    }
}

struct Group {
    scene: Scene,
    size: usize,
    nodes: Vec<usize>,
    /// The nodes that had the seats when the group was last whole, the leader first.
    members: Vec<usize>,
    /// The nodes that have led or were nominated, the latest last.
    primaries: Vec<usize>,
    /// The nodes that were pointed at one of those in this round.
    misled: BTreeSet<usize>,
}

pub(crate) fn history(fleet: &mut Fleet) -> Result<(), String> {
    use Scenario::*;
    let mut group = Group::start(fleet);
    group.await_whole(fleet)?;
    let mut scenarios = vec![SplitBrain, IdleLeader, LoneCandidate, LaggingCandidate, LongStaleLog, ForgetfulVoter, Chaos, Chaos];
    scenarios.extend([SharedVoter, Rivals]);
    scenarios.extend([if group.scene.faults.is_durable { Blackout } else { ForgetfulVoter }; 2]);
    scenarios.extend(group.has_spare().then_some(SplitBrain));
    for _ in 0..ROUNDS {
        let scenario = scenarios.swap_remove(fleet.random.below(scenarios.len()));
        group.scene.rest(fleet, |_| false)?;
        group.scene.await_writes(fleet, &group.nodes, ELECTION)?;
        fleet.tally.add(&format!("majority: scenarios: {scenario:?}"), 1);
        group.play(fleet, scenario).and_then(|()| group.settle(fleet)).map_err(|why| format!("{scenario:?}: {why}"))?;
    }
    Ok(())
}

impl Group {
    fn start(fleet: &mut Fleet) -> Group {
        let size = *fleet.random.pick(&[3, 3, 5]);
        let is_durable = fleet.random.chance(55);
        let nodes: Vec<usize> = (0..size + usize::from(fleet.random.chance(35))).collect();
        story::note(|| format!("{} nodes for {size} seats; appendfsync always: {is_durable}", nodes.len()));
        for &node in &nodes {
            add_member(fleet, size, is_durable, (node > 0).then_some(("replicaof", "127.0.0.1 1")).as_slice());
        }
        let scene = Scene::new(&["x", "y"], &nodes, &[Job::Write, Job::Write, Job::ReadInGroup], Faults::new(size, is_durable));
        Group { scene, size, nodes, members: Vec::new(), primaries: Vec::new(), misled: BTreeSet::new() }
    }

    fn has_spare(&self) -> bool {
        self.nodes.len() > self.size
    }

    fn choose_sides(&self, fleet: &mut Fleet) -> Sides {
        let mut followers = self.members[1..].to_vec();
        let mut draw = || followers.swap_remove(fleet.random.below(followers.len()));
        let pivot = draw();
        let far: Vec<usize> = (0..self.size / 2).map(|_| draw()).collect();
        let near = self.nodes.iter().copied().filter(|node| *node != pivot && !far.contains(node)).collect();
        Sides { leader: self.members[0], near, pivot, far }
    }

    fn play(&mut self, fleet: &mut Fleet, scenario: Scenario) -> Result<(), String> {
        let sides = &self.choose_sides(fleet);
        story::note(|| format!("{scenario:?}: node {} leads, node {} is the pivot", port_of(sides.leader), port_of(sides.pivot)));
        match scenario {
            Scenario::SplitBrain => {
                self.elect_far(fleet, sides)?;
                if self.has_spare() {
                    fleet.run_for(&mut self.scene, SILENCE)?;
                }
            }
            Scenario::IdleLeader => {
                self.scene.rest(fleet, |client| client.job == Job::Write && client.home == sides.leader)?;
                fleet.run_for(&mut self.scene, MOMENT)?;
                self.elect_far(fleet, sides)?;
            }
            Scenario::LoneCandidate => {
                self.leave_behind(fleet, sides)?;
                self.nominate(fleet, sides.far[0]);
                fleet.run_for(&mut self.scene, ELECTION / 2)?;
                self.elect_far(fleet, sides)?;
            }
            Scenario::LaggingCandidate => {
                self.leave_behind(fleet, sides)?;
                self.elect_far(fleet, sides)?;
            }
            Scenario::Rivals => self.nominate_rivals(fleet, sides)?,
            Scenario::LongStaleLog => self.offer_stale_log(fleet, sides)?,
            Scenario::SharedVoter => {
                self.scene.faults.split(fleet, &sides.near, &sides.far);
                // A slow candidate leaves time between the pivot's vote and its change of primaries.
                let time = MOMENT + fleet.some_time(10 * MOMENT);
                self.scene.faults.strike(fleet, sides.far[0], Harm::Crawl, time);
                self.nominate(fleet, sides.far[0]);
                self.scene.hurry(10 * BURST);
                fleet.run_for(&mut self.scene, time)?;
                self.scene.await_writes(fleet, &sides.far, ELECTION)?;
            }
            Scenario::ForgetfulVoter => {
                self.leave_behind(fleet, sides)?;
                let harm =
                    if self.scene.faults.is_durable || fleet.random.chance(20) { Harm::EmptyRestart } else { Harm::PowerCut };
                self.scene.faults.split(fleet, &sides.near, &sides.far_majority());
                self.scene.faults.strike(fleet, sides.pivot, harm, Duration::ZERO);
                self.elect_far(fleet, sides)?;
            }
            Scenario::Blackout => self.black_out(fleet, sides)?,
            Scenario::Chaos => {}
        }
        self.scene.hurry(BURST);
        fleet.run_for(&mut self.scene, MOMENT)?;
        let events = if scenario == Scenario::Chaos { 16 } else { *fleet.random.pick(&[0, 0, 5]) };
        (0..events).try_for_each(|_| self.disturb(fleet))
    }

    fn nominate(&mut self, fleet: &Fleet, node: usize) {
        self.primaries.push(node);
        self.scene.tell(fleet, node, NOMINATE);
    }

    /// Lengthens the log of `node`, if it takes writes.
    fn pad(&mut self, fleet: &Fleet, node: usize) {
        self.scene.tell(fleet, node, &format!("SET padding {}", "x".repeat(PADDING_BYTES)));
    }

    /// Commits writes that the far side does not get.
    fn leave_behind(&mut self, fleet: &mut Fleet, sides: &Sides) -> Result<(), String> {
        self.scene.faults.split(fleet, &sides.near_majority(), &sides.far);
        if fleet.random.chance(30) {
            self.pad(fleet, sides.leader);
        }
        self.scene.await_writes(fleet, &sides.near, ELECTION).map(drop)
    }

    /// Gives the pivot to the far side, nominates a node there, and leaves it time to commit writes.
    fn elect_far(&mut self, fleet: &mut Fleet, sides: &Sides) -> Result<(), String> {
        self.scene.faults.split(fleet, &sides.near, &sides.far_majority());
        self.nominate(fleet, sides.far[0]);
        let serves = self.scene.await_writes(fleet, &sides.far_majority(), ELECTION)?;
        fleet.tally.add("majority: leaders replaced behind a partition", serves.into());
        Ok(())
    }

    /// Nominates two nodes at once that do not hear each other. The old leader votes, and then joins each side in turn.
    fn nominate_rivals(&mut self, fleet: &mut Fleet, sides: &Sides) -> Result<(), String> {
        let near: Vec<usize> = sides.near_majority().into_iter().filter(|node| *node != sides.leader).collect();
        self.scene.rest(fleet, |_| true)?;
        self.scene.faults.split(fleet, &near, &sides.far);
        self.nominate(fleet, sides.pivot);
        self.nominate(fleet, sides.far[0]);
        fleet.run_for(&mut self.scene, 4 * MOMENT)?;
        self.scene.rest(fleet, |_| false)?;
        for (side, others) in [(&near, &sides.far), (&sides.far, &near)] {
            self.scene.faults.split(fleet, &[&side[..], &[sides.leader]].concat(), others);
            self.scene.await_writes(fleet, side, ELECTION)?;
        }
        Ok(())
    }

    /// Holds an election between the old leader's long uncommitted log and the pivot's short one of a later term.
    fn offer_stale_log(&mut self, fleet: &mut Fleet, sides: &Sides) -> Result<(), String> {
        // The padding must not wait for the locks of a transaction that cannot commit.
        self.scene.rest(fleet, |_| true)?;
        self.scene.faults.split(fleet, &sides.near, &sides.far_majority());
        self.pad(fleet, sides.leader);
        fleet.run_for(&mut self.scene, MOMENT)?;
        self.scene.rest(fleet, |_| false)?;
        self.elect_far(fleet, sides)?;
        self.scene.faults.split(fleet, &sides.near_majority(), &sides.far);
        // The old leader hears of the later term.
        fleet.run_for(&mut self.scene, 6 * MOMENT)?;
        let candidate = *fleet.random.pick(&[sides.leader, sides.pivot]);
        self.nominate(fleet, candidate);
        self.scene.await_writes(fleet, &sides.near_majority(), ELECTION).map(drop)
    }

    /// Cuts the power of all nodes amid writes. A majority returns, whose disks were usually slow before, and must serve.
    fn black_out(&mut self, fleet: &mut Fleet, sides: &Sides) -> Result<(), String> {
        let mut returning = sides.far_majority();
        if fleet.random.chance(35) {
            returning[0] = sides.leader;
        }
        if fleet.random.chance(75) {
            returning.iter().for_each(|node| self.scene.faults.strike(fleet, *node, Harm::StalledDisk, UNTIL_HEALED));
        }
        self.scene.await_writes(fleet, &self.nodes, 4 * MOMENT)?;
        let absent: Vec<usize> = self.nodes.iter().copied().filter(|node| !returning.contains(node)).collect();
        absent.iter().for_each(|node| self.scene.faults.strike(fleet, *node, Harm::PowerCut, UNTIL_HEALED));
        returning.iter().for_each(|node| self.scene.faults.strike(fleet, *node, Harm::PowerCut, MOMENT));
        let mut nominates_at = now();
        self.scene.poll(fleet, |scene, fleet| {
            let statuses = scene.statuses(fleet, &returning)?;
            let leads = find_leader(scene, fleet, &statuses, &mut nominates_at).is_some();
            Ok(match leads && scene.await_writes(fleet, &returning, ELECTION)? {
                true => Progress::Done(()),
                false => Progress::Pending(format!("a majority is back, and does not serve: {statuses:#?}")),
            })
        })
    }

    /// Begins a random fault or gives a random order, amid writes, and lets some time pass.
    fn disturb(&mut self, fleet: &mut Fleet) -> Result<(), String> {
        use Harm::*;
        self.scene.hurry(BURST / 2);
        (0..fleet.random.below(256)).try_for_each(|_| fleet.step(&mut self.scene))?;
        let node = *fleet.random.pick(&self.nodes);
        let primary = *fleet.random.pick(&self.primaries[self.primaries.len().saturating_sub(2)..]);
        match fleet.random.below(16) {
            0..3 => self.nominate(fleet, node),
            3 => {
                let rival = (node + 1 + fleet.random.below(self.nodes.len() - 1)) % self.nodes.len();
                self.nominate(fleet, node);
                self.nominate(fleet, rival);
            }
            4 => self.scene.tell(fleet, primary, "FAILOVER TIMEOUT 500"),
            5 => {
                let force = *fleet.random.pick(&["", " FORCE"]);
                self.scene.tell(fleet, primary, &format!("FAILOVER TO 127.0.0.1 {} TIMEOUT 200{force}", port_of(node)));
            }
            6 | 7 => {
                let stale = *fleet.random.pick(&self.primaries);
                if stale != node {
                    self.misled.insert(node);
                    point(&mut self.scene, fleet, node, stale);
                }
            }
            8 => self.scene.tell(fleet, node, "BGREWRITEAOF"),
            9 => self.pad(fleet, primary),
            _ => {
                let passing = [Isolation, Partition, Partition, BrokenConnections, Pause, Crawl, HaltedCores, StalledDisk];
                let harms = if fleet.random.chance(55) { &passing[..] } else { &[FailingDisk, Kill, PowerCut, EmptyRestart] };
                let harm = *fleet.random.pick(harms);
                let victim = *fleet.random.pick(&[node, node, primary]);
                let time = fleet.some_time(2 * SILENCE);
                self.scene.faults.strike(fleet, victim, harm, time);
            }
        }
        let pause = if fleet.random.chance(3) { SILENCE } else { fleet.some_time(ELECTION / 2) };
        fleet.run_for(&mut self.scene, pause)
    }

    /// Ends the faults, and checks that the group recovers with all data.
    fn settle(&mut self, fleet: &mut Fleet) -> Result<(), String> {
        self.scene.heal(fleet)?;
        self.await_whole(fleet)?;
        fleet.wait_for(&mut self.scene, "an order gets no answer", |_, scene| scene.orders.is_empty())?;
        self.scene.rest(fleet, |_| true)?;
        // One of those orders may have begun another election.
        self.await_whole(fleet)?;
        (0..self.scene.ledgers.len()).try_for_each(|ledger| self.scene.compare(fleet, ledger, &self.nodes))?;
        self.scene.faults.restore_votes();
        self.misled.clear();
        Ok(())
    }

    /// Acts as a careful Sentinel until the group is whole and serves. Voters that were not misled must find the leader unaided.
    fn await_whole(&mut self, fleet: &mut Fleet) -> Result<(), String> {
        // A new group forms without a nomination.
        let mut nominates_at = if self.members.is_empty() { Duration::MAX } else { now() + MOMENT };
        self.members = self.scene.poll(fleet, |scene, fleet| {
            let statuses = scene.statuses(fleet, &self.nodes)?;
            if let Some(leader) = find_leader(scene, fleet, &statuses, &mut nominates_at) {
                for stray in statuses.iter().filter(|status| status.node != leader.node && !status.follows(leader.node)) {
                    if !stray.is_voter() || !leader.seats(stray.node) || self.misled.contains(&stray.node) {
                        point(scene, fleet, stray.node, leader.node);
                    }
                }
            }
            let Some(members) = status::whole(&statuses, self.size) else {
                return Ok(Progress::Pending(format!("the group does not become whole: {statuses:#?}")));
            };
            for ledger in 0..scene.ledgers.len() {
                if let Some(why) = scene.probe(fleet, ledger, members[0])? {
                    return Ok(Progress::Pending(why));
                }
            }
            Ok(Progress::Done(members))
        })?;
        self.primaries.push(self.members[0]);
        Ok(())
    }
}

/// Returns the leader. If there is none, nominates a voter, though not before `nominates_at`.
fn find_leader<'a>(
    scene: &mut Scene,
    fleet: &mut Fleet,
    statuses: &'a [Status],
    nominates_at: &mut Duration,
) -> Option<&'a Status> {
    let leader = status::leader(statuses);
    let voters: Vec<usize> = statuses.iter().filter(|status| status.is_voter()).map(|status| status.node).collect();
    if leader.is_none() && !voters.is_empty() && now() >= *nominates_at {
        let candidate = *fleet.random.pick(&voters);
        scene.tell(fleet, candidate, NOMINATE);
        *nominates_at = now() + SILENCE;
    }
    leader
}

fn point(scene: &mut Scene, fleet: &Fleet, node: usize, primary: usize) {
    scene.tell(fleet, node, &format!("REPLICAOF 127.0.0.1 {}", port_of(primary)));
}
