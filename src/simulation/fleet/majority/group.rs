//! Histories of one group of three or five members, sometimes with a spare, whose operator nominates any node at any time.
//! Some have real Sentinels too.
//!
//! Random faults rarely build the state in which one rule of the protocol is all that protects a write. So most rounds begin with
//! a [`Scenario`] that is aimed at such a rule. Random faults and orders may follow before anything has healed.

use super::clients::Job;
use super::faults::{Faults, Harm, UNTIL_HEALED};
use super::status;
use super::{BURST, Progress, Scene, Settings, add_member};
use crate::observe::clock::simulated::now;
use crate::observe::story;
use crate::simulation::fleet::{Fleet, port_of};
use crate::simulation::watch::Watch;
use crate::simulation::workload;
use std::time::Duration;

const ROUNDS: usize = 5;
const NOMINATE: &str = "REPLICAOF NO ONE";
/// Enough for an election and a synchronization.
const ELECTION: Duration = Duration::from_secs(2);
/// Enough for a spare to get a silent member's seat, and for a nomination to be answered.
const SILENCE: Duration = Duration::from_secs(4);
/// A group whose faults have ended serves within this time, without an order.
const RETURN: Duration = Duration::from_secs(8);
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
    /// A leader whose log has lost its end has no vote.
    RepairedLeader,
    /// FAILOVER RECOVER names the node with the newest data.
    Recovery,
    /// A leader whose disk fails steps down.
    FullDisk,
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
    settings: Settings,
    nodes: Vec<usize>,
    /// The nodes that had the seats when the group was last whole, the leader first.
    members: Vec<usize>,
    /// The nodes that have led or were nominated, the latest last.
    primaries: Vec<usize>,
}

pub(crate) fn history(fleet: &mut Fleet) -> Result<(), String> {
    use Scenario::*;
    let mut group = Group::start(fleet);
    group.await_whole(fleet)?;
    for _ in 0..*fleet.random.pick(&[0, 0, 1, 2]) {
        let lines = ["down-after-milliseconds m 2000", "failover-timeout m 4000"];
        group.scene.sentinels.push(Watch::monitor(port_of(group.members[0]), fleet.random.next(), &lines));
    }
    let mut scenarios = vec![SplitBrain, IdleLeader, LoneCandidate, LaggingCandidate, LongStaleLog, ForgetfulVoter, Chaos, Chaos];
    scenarios.extend([SharedVoter, Rivals]);
    scenarios.extend([if group.scene.faults.is_durable { Blackout } else { ForgetfulVoter }; 2]);
    if group.settings.has_logs {
        scenarios.extend([FullDisk, if group.settings.is_durable { RepairedLeader } else { Recovery }]);
    }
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
        let settings = Settings::draw(fleet, size);
        let nodes: Vec<usize> = (0..size + usize::from(fleet.random.chance(35))).collect();

        for &node in &nodes {
            add_member(fleet, settings, (node > 0).then_some(("replicaof", "127.0.0.1 1")).as_slice());
        }
        let scene =
            Scene::new(&["x", "y"], &nodes, &[Job::Write, Job::Write, Job::ReadInGroup], Faults::new(size, settings.is_durable));
        Group { scene, settings, nodes, members: Vec::new(), primaries: Vec::new() }
    }

    fn has_spare(&self) -> bool {
        self.nodes.len() > self.settings.size
    }

    fn choose_sides(&self, fleet: &mut Fleet) -> Sides {
        let mut followers = self.members[1..].to_vec();
        let mut draw = || followers.swap_remove(fleet.random.below(followers.len()));
        let pivot = draw();
        let far: Vec<usize> = (0..self.settings.size / 2).map(|_| draw()).collect();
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
                let lesser = if self.scene.faults.is_durable { Harm::CutLog } else { Harm::PowerCut };
                let harm = *fleet.random.pick(&[Harm::EmptyRestart, lesser, lesser]);
                self.scene.faults.split(fleet, &sides.near, &sides.far_majority());
                self.scene.faults.strike(fleet, sides.pivot, harm, Duration::ZERO);
                self.elect_far(fleet, sides)?;
            }
            Scenario::Blackout => self.black_out(fleet, sides)?,
            Scenario::RepairedLeader => {
                self.leave_behind(fleet, sides)?;
                self.scene.faults.split(fleet, &[&[sides.leader], &sides.far[..]].concat(), &[sides.pivot]);
                self.scene.faults.strike(fleet, sides.leader, Harm::CutLog, Duration::ZERO);
                self.scene.await_writes(fleet, &self.nodes, SILENCE)?;
            }
            Scenario::Recovery => return self.recover(fleet, sides),
            Scenario::FullDisk => {
                self.scene.faults.strike(fleet, sides.leader, Harm::FailingDisk, UNTIL_HEALED);
                let others: Vec<usize> = self.nodes.iter().copied().filter(|node| *node != sides.leader).collect();
                self.expect_service(fleet, &others)?;
            }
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
        match fleet.random.below(4) {
            0 => returning[0] = sides.leader,
            1 => returning = self.nodes.clone(),
            // Only the leader has the last writes.
            2 => {
                self.leave_behind(fleet, sides)?;
                returning = [&sides.far[..], &[sides.leader]].concat();
            }
            _ => {}
        }
        if fleet.random.chance(75) {
            returning.iter().for_each(|node| self.scene.faults.strike(fleet, *node, Harm::StalledDisk, UNTIL_HEALED));
        }
        self.scene.await_writes(fleet, &self.nodes, 4 * MOMENT)?;
        let absent: Vec<usize> = self.nodes.iter().copied().filter(|node| !returning.contains(node)).collect();
        absent.iter().for_each(|node| self.scene.faults.strike(fleet, *node, Harm::PowerCut, UNTIL_HEALED));
        returning.iter().for_each(|node| self.scene.faults.strike(fleet, *node, Harm::PowerCut, MOMENT));
        self.scene.faults.split(fleet, &[], &[]);
        self.expect_service(fleet, &returning)
    }

    /// Checks that one of these nodes soon acknowledges writes, without an order.
    fn expect_service(&mut self, fleet: &mut Fleet, nodes: &[usize]) -> Result<(), String> {
        let until = now() + RETURN;
        while !self.scene.await_writes(fleet, nodes, ELECTION / 2)? {
            if now() > until {
                return Err(format!("a majority is there, and does not serve: {:#?}", self.scene.statuses(fleet, nodes)?));
            }
        }
        Ok(())
    }

    /// Kills all nodes amid writes, some of them earlier. The operator then asks each in turn to recover, as long as it names another.
    fn recover(&mut self, fleet: &mut Fleet, sides: &Sides) -> Result<(), String> {
        let has_base = |fleet: &Fleet, _: &Scene| {
            fleet.hosts.iter().all(|host| host.life().is_some_and(|life| life.node.persistence.is_appended()))
        };
        fleet.wait_for(&mut self.scene, "a log has no base", has_base)?;
        self.leave_behind(fleet, sides)?;
        for node in &self.nodes {
            self.scene.faults.crash(fleet, *node, Harm::Kill, MOMENT);
        }
        self.scene.faults.split(fleet, &[], &[]);
        fleet.run_for(&mut self.scene, ELECTION)?;
        for node in sides.far_majority().into_iter().chain(sides.near.iter().copied()) {
            if fleet.ask(&mut self.scene, node, &["FAILOVER RECOVER".to_owned()])?[0].starts_with(b"+") {
                return self.expect_service(fleet, &self.nodes.clone());
            }
        }
        let reply = fleet.ask(&mut self.scene, sides.leader, &["FAILOVER RECOVER".to_owned()])?;
        Err(format!("no node recovers: {}", workload::text(&reply[0])))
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
                    point(&mut self.scene, fleet, node, stale);
                }
            }
            8 => self.scene.tell(fleet, node, "BGREWRITEAOF"),
            9 => self.pad(fleet, primary),
            _ => {
                let passing = [Isolation, Partition, Partition, BrokenConnections, Pause, Crawl, HaltedCores, StalledDisk];
                let harms =
                    if fleet.random.chance(55) { &passing[..] } else { &[FailingDisk, Kill, PowerCut, EmptyRestart, CutLog] };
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
        self.scene.poll(fleet, |scene, fleet| {
            let leader = status::leader(&scene.statuses(fleet, &self.nodes)?).map(|leader| port_of(leader.node));
            Ok(match scene.sentinels.iter().find(|sentinel| Some(sentinel.primary) != leader) {
                Some(sentinel) => Progress::Pending(format!("a Sentinel names node {}, and {leader:?} leads", sentinel.primary)),
                None => Progress::Done(()),
            })
        })?;
        (0..self.scene.ledgers.len()).try_for_each(|ledger| self.scene.compare(fleet, ledger, &self.nodes))?;
        self.scene.faults.restore_votes();
        Ok(())
    }

    /// Waits until the group is whole and serves. The operator only points nodes without a seat at the leader.
    fn await_whole(&mut self, fleet: &mut Fleet) -> Result<(), String> {
        self.members = self.scene.poll(fleet, |scene, fleet| {
            let statuses = scene.statuses(fleet, &self.nodes)?;
            if let Some(leader) = status::leader(&statuses) {
                for stray in statuses.iter().filter(|status| status.node != leader.node && !status.follows(leader.node)) {
                    if !leader.seats(stray.node) || stray.term().is_none_or(|term| term == 0) {
                        point(scene, fleet, stray.node, leader.node);
                    }
                }
            }
            let Some(members) = status::whole(&statuses, self.settings.size) else {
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

fn point(scene: &mut Scene, fleet: &Fleet, node: usize, primary: usize) {
    scene.tell(fleet, node, &format!("REPLICAOF 127.0.0.1 {}", port_of(primary)));
}
