//! Faults that overlap, and the bound on lost votes that keeps a history within the mode's promise.

use crate::observe::clock::simulated::now;
use crate::observe::story;
use crate::persistence::segment::SegmentSeq;
use crate::simulation::fleet::{Fleet, port_of};
use crate::simulation::{End, network};
use std::collections::BTreeSet;
use std::time::Duration;

/// The length of a fault that only ends by [`Faults::heal`].
pub(crate) const UNTIL_HEALED: Duration = Duration::from_secs(3600);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Harm {
    Isolation,
    /// The node cannot reach some of the others.
    Partition,
    BrokenConnections,
    Pause,
    Crawl,
    HaltedCores,
    StalledDisk,
    FailingDisk,
    Kill,
    PowerCut,
    EmptyRestart,
    /// The process is killed, and a repair takes the end of one of its segments.
    CutLog,
}

pub(crate) struct Faults {
    /// Members keep their votes over a crash: they have `appendfsync always`.
    pub is_durable: bool,
    /// The nodes that may have lost their votes since the group was last whole, and how many may do so.
    voteless: BTreeSet<usize>,
    minority: usize,
    /// Pairs of nodes that cannot reach each other, and until when.
    cuts: Vec<(usize, usize, Duration)>,
    /// The faults that have struck, with their victims and ends.
    active: Vec<(usize, Harm, Duration)>,
    /// The nodes whose disks have failed since the last healing.
    failed_disks: BTreeSet<usize>,
}

impl Faults {
    pub(crate) fn new(size: usize, is_durable: bool) -> Faults {
        Faults {
            is_durable,
            voteless: BTreeSet::new(),
            minority: size / 2,
            cuts: Vec::new(),
            active: Vec::new(),
            failed_disks: BTreeSet::new(),
        }
    }

    pub(crate) fn are_over(&self) -> bool {
        self.active.is_empty()
    }

    /// Records that the group is whole, so that other nodes may lose their votes.
    pub(crate) fn restore_votes(&mut self) {
        self.voteless.clear();
    }

    /// Harms a node for some `time`, unless it is down or would lose one vote too many.
    pub(crate) fn strike(&mut self, fleet: &mut Fleet, victim: usize, harm: Harm, time: Duration) {
        let Some(life) = fleet.hosts[victim].life() else { return };
        // A disk that fails during the start ends the process.
        if harm == Harm::FailingDisk && !life.has_begun() {
            return;
        }
        if matches!(harm, Harm::EmptyRestart | Harm::CutLog) || !self.is_durable && matches!(harm, Harm::Kill | Harm::PowerCut) {
            if self.voteless.len() == self.minority && !self.voteless.contains(&victim) {
                return;
            }
            self.voteless.insert(victim);
        }
        story::note(|| format!("node {}: {harm:?} for {time:?}", port_of(victim)));
        fleet.tally.add(&format!("majority: faults: {harm:?}"), 1);
        self.active.push((victim, harm, now() + time));
        match harm {
            Harm::Isolation | Harm::Partition => {
                let is_cut = |other: &usize| *other != victim && (harm == Harm::Isolation || fleet.random.chance(50));
                self.cuts.extend((0..fleet.hosts.len()).filter(is_cut).map(|other| (victim, other, now() + time)));
                self.apply_cuts(fleet);
            }
            Harm::BrokenConnections => network::cut(&fleet.worlds, port_of(victim), &mut fleet.random),
            Harm::Pause => fleet.hosts[victim].slow_down(time, time),
            Harm::Crawl => fleet.hosts[victim].slow_down(time, time / 200),
            Harm::HaltedCores => fleet.hosts[victim].has_halted_cores = true,
            Harm::StalledDisk => fleet.hosts[victim].has_stalled_disk = true,
            Harm::FailingDisk => {
                fleet.worlds[victim].borrow_mut().disk.change_fault(&mut fleet.random);
                self.failed_disks.insert(victim);
            }
            Harm::Kill | Harm::PowerCut | Harm::EmptyRestart => self.crash(fleet, victim, harm, time),
            Harm::CutLog => {
                let segments = fleet.hosts[victim].life().map(|life| life.node.persistence.segments()).unwrap_or_default();
                self.crash(fleet, victim, harm, time);
                cut_log(fleet, victim, &segments);
            }
        }
    }

    pub(crate) fn crash(&self, fleet: &mut Fleet, victim: usize, harm: Harm, time: Duration) {
        let world = &fleet.worlds[victim];
        let end = match harm {
            Harm::EmptyRestart => {
                world.borrow_mut().disk.forget_all();
                End::PowerCut
            }
            // After a failed sync a power cut leaves holes in a file, which an operator has to repair.
            Harm::PowerCut if !world.borrow().disk.has_dropped() => End::PowerCut,
            _ => End::Killed,
        };
        fleet.hosts[victim].crash(&fleet.worlds, end, time);
        world.borrow_mut().disk.fault = None;
        // A world forgets its partitions when its process ends.
        self.apply_cuts(fleet);
    }

    /// Replaces all partitions by one between two sides. A node on neither side reaches both.
    pub(crate) fn split(&mut self, fleet: &Fleet, side: &[usize], others: &[usize]) {
        self.cuts = side.iter().flat_map(|one| others.iter().map(|other| (*one, *other, now() + UNTIL_HEALED))).collect();
        self.apply_cuts(fleet);
    }

    fn apply_cuts(&self, fleet: &Fleet) {
        story::note(|| format!("{} partitions from now on", self.cuts.len()));
        network::heal(&fleet.worlds);
        self.cuts.iter().for_each(|(one, other, _)| network::partition(&fleet.worlds, port_of(*one), port_of(*other)));
    }

    /// Ends the faults that are `due` by then.
    pub(crate) fn expire(&mut self, fleet: &mut Fleet, due: Duration) {
        if self.cuts.extract_if(.., |(.., until)| *until <= due).count() > 0 {
            self.apply_cuts(fleet);
        }
        for (victim, harm, _) in self.active.extract_if(.., |(.., until)| *until <= due) {
            story::note(|| format!("node {}: {harm:?} is over", port_of(victim)));
            match harm {
                Harm::HaltedCores => fleet.hosts[victim].has_halted_cores = false,
                Harm::StalledDisk => fleet.hosts[victim].has_stalled_disk = false,
                Harm::FailingDisk => fleet.worlds[victim].borrow_mut().disk.fault = None,
                _ => {}
            }
        }
    }

    /// Ends all faults. Returns the nodes whose disks have failed.
    pub(crate) fn heal(&mut self, fleet: &mut Fleet) -> BTreeSet<usize> {
        self.expire(fleet, Duration::MAX);
        fleet.hosts.iter_mut().for_each(|host| host.resume());
        std::mem::take(&mut self.failed_disks)
    }
}

/// Cuts the longest of these segments before one of its commands, as `--check-aof --fix` does.
fn cut_log(fleet: &mut Fleet, victim: usize, segments: &[SegmentSeq]) {
    let folder = fleet.worlds[victim].borrow().disk.root().join("appendonlydir");
    let paths = segments.iter().map(|segment| folder.join(format!("appendonly.aof.{}.incr.aof", segment.0)));
    let files = paths.filter_map(|path| Some((std::fs::read(&path).ok()?, path)));
    let Some((text, path)) = files.max_by_key(|(text, _)| text.len()) else { return };
    let starts: Vec<usize> = memchr::memmem::find_iter(&text, b"\r\n*").map(|at| at + 2).collect();
    if !starts.is_empty() {
        let len = *fleet.random.pick(&starts[starts.len().saturating_sub(12)..]);
        story::note(|| format!("node {}: a segment of {} bytes is cut to {len}", port_of(victim), text.len()));
        std::fs::File::options().write(true).open(path).and_then(|file| file.set_len(len as u64)).expect("the file is cut");
    }
}
