//! Histories of concurrent clients are linearizable under eight faults: with Sentinels, with leases too, and in a cluster.
//!
//! Node 0 is the first primary, and nodes 1 and 2 are its replicas. The judges are three Sentinels, or two more primaries of the
//! cluster. All listen on 127.0.0.1 but connect from other addresses, so that iptables can part them while clients reach them all.
//! Sleeps only shape the faults: no verdict depends on them.

use crate::harness::busy::key_of;
use crate::harness::delay::Delay;
use crate::harness::following::{ONE, THREE, TWO};
use crate::harness::sentinels::{Watched, primary_port};
use crate::harness::{Ends, PATIENCE, Random, Server, seed};
use crate::majority_cluster::owner;
use crate::majority_group::*;
use crate::majority_history::{Call, History, READS, WRITES, connect_to_primary};
use porcupine_rs::CheckResult;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

/// In a cut, the number that stands for all judges.
const JUDGES: usize = 3;
/// The addresses from which the three nodes and the judges connect.
const SOURCES: [&str; 4] = ["127.0.0.11", "127.0.0.12", "127.0.0.13", "127.0.0.21"];
const MOMENT: Duration = Duration::from_millis(300);
const CLIENT_PAUSE: Duration = Duration::from_millis(15);
/// The variable in which a test that runs in its own network namespace finds the name of the machine's.
const OUTER_NETWORK: &str = "KVCORE_OUTER_NETWORK";

macro_rules! fault {
    ($name:ident, $place:ident, $steps:expr) => {
        mod $name {
            use super::*;

            #[test]
            fn with_sentinels() {
                $place(|| survive(Deployment::watched(MAJORITY), $steps));
            }

            #[test]
            fn with_leases() {
                $place(|| survive(Deployment::watched(&[MAJORITY, LEASES].concat()), $steps));
            }

            #[test]
            fn in_a_cluster() {
                $place(|| survive(Deployment::clustered(), $steps));
            }
        }
    };
}

fault!(kill, on_loopback, |run| {
    run.group[0].kill();
    run.served_by(&[1, 2]);
});

fault!(kill_replicas_lag, in_own_network, |run| {
    run.cut(&[0], &[1, 2]);
    thread::sleep(MOMENT);
    run.group[0].kill();
    run.served_by(&[1, 2]);
});

fault!(kill_replicas_stopped, on_loopback, |run| {
    run.group.nodes[1..].iter().for_each(|node| node.signal("STOP"));
    thread::sleep(MOMENT);
    run.group[0].kill();
    run.group.nodes[1..].iter().for_each(|node| node.signal("CONT"));
    run.served_by(&[1, 2]);
});

fault!(kill_best_replica_stopped, in_own_network, |run| {
    run.cut(&[0], &[2]);
    run.served_by(&[0]);
    run.group[1].signal("STOP");
    run.group[0].kill();
    run.allow_nomination(2);
    run.group[1].signal("CONT");
    run.served_by(&[1, 2]);
});

fault!(stall, on_loopback, |run| {
    run.replace_living_primary(|| run.group[0].signal("STOP"), || run.group[0].signal("CONT"));
});

fault!(partition, in_own_network, |run| {
    run.replace_living_primary(|| run.cut(&[0], &[1, 2, JUDGES]), heal);
});

fault!(partition_with_replica, in_own_network, |run| {
    run.cut(&[0, 1], &[2, JUDGES]);
    run.allow_nomination(2);
    heal();
});

fault!(restart_empty, on_loopback, |run| {
    run.group[0].kill();
    wipe(&run.group[0]);
    run.group[0].start_again();
});

#[test]
fn sentinels_replace_a_primary_that_only_they_can_reach() {
    in_own_network(|| {
        survive(Deployment::watched(MAJORITY), |run| {
            run.replace_living_primary(|| run.cut(&[0], &[1, 2]), heal);
        })
    });
}

/// The leader's peers thread stands still, so only their own look at the clock can keep its cores from answering.
#[test]
fn a_paused_leader_has_lost_its_lease() {
    let Deployment { group, judges: _judges, history } = Deployment::watched(&[MAJORITY, LEASES].concat());
    assert_eq!(group.whole(ALL), 0);
    let port = group[0].port;
    let mut idle = connect_to_primary(port, PATIENCE).expect("it leads");
    assert!(history.perform(&mut idle, port, Call::Set, PATIENCE));
    let _pause = Delay::endless(&group[0], "kvcore-peers");
    let writes =
        |port| connect_to_primary(port, MOMENT).is_some_and(|mut client| history.perform(&mut client, port, Call::Set, PATIENCE));
    until("a successor acknowledges a write", || group.nodes[1..].iter().any(|node| writes(node.port)));
    history.perform(&mut idle, port, Call::Get, MOMENT);
    history.check(CheckResult::Ok);
}

/// Both sides of a partition acknowledge writes in turns, and neither sees those of the other.
#[test]
fn a_history_of_the_default_mode_is_rejected() {
    in_own_network(|| {
        let mut deployment = Deployment::watched(&[]);
        deployment.record(|run| {
            run.cut(&[0], &[1, 2, JUDGES]);
            for _ in 0..2 {
                run.served_by(&[1, 2]);
                run.served_by(&[0]);
            }
        });
        deployment.history.check(CheckResult::Illegal);
    });
}

fn survive(mut deployment: Deployment, fault: fn(&mut Run<'_>)) {
    assert_eq!(deployment.group.whole(ALL), 0);
    deployment.record(|run| {
        fault(run);
        let living: Vec<usize> = (0..3).filter(|node| !run.group[*node].has_ended()).collect();
        until("the judges name the leader", || run.judges.primary() == Some(run.group[run.group.leader(&living)].port));
        run.served_by(&living);
    });
    deployment.history.check(CheckResult::Ok);
}

struct Deployment {
    group: Group,
    judges: Judges,
    history: History,
}

impl Deployment {
    fn watched(mode: &[&str]) -> Deployment {
        let mut group = Group::of(&[THREE], &[mode, &addresses(0)].concat());
        (1..3).for_each(|node| group.add(TWO, 0, &[mode, &addresses(node)].concat()));
        let mut watched = group.watch(&format!("bind-source-addr {}\nsentinel announce-ip 127.0.0.1\n", SOURCES[JUDGES]));
        let judges = Judges { servers: Group { nodes: std::mem::take(&mut watched.sentinels) }, watched: Some(watched) };
        // These keys are on all cores of a node with two, and of one with three.
        Deployment { group, judges, history: History::new([0, 1, 2].map(|core| key_of(core, 6, "register"))) }
    }

    /// A cluster allows only one slot in a transaction, so here the registers share a core.
    fn clustered() -> Deployment {
        let options = ["--cluster-node-timeout", "1000", "--cluster-announce-ip", "127.0.0.1"];
        let mut group = Group::default();
        (0..3).for_each(|node| group.add_lone(TWO, &[MAJORITY, &options, &addresses(node)].concat()));
        (0..2).for_each(|_| group.add_lone(ONE, &[&options[..], &addresses(JUDGES)].concat()));
        group.form_cluster(&[ALL, &[3], &[4]]);
        let judges = Judges { servers: Group { nodes: group.nodes.split_off(3) }, watched: None };
        Deployment { group, judges, history: History::new(["{b}0", "{b}1", "{b}2"].map(str::to_owned)) }
    }

    /// Runs `steps` beside four writers and two readers.
    fn record(&mut self, steps: impl FnOnce(&mut Run<'_>)) {
        let judges = &self.judges;
        let history = &self.history;
        let ends = &AtomicBool::new(false);
        let mut seeds = Random::new(seed());
        thread::scope(|scope| {
            let _ends = Ends(ends);
            for calls in [WRITES, WRITES, READS] {
                for keeps_connection in [true, false] {
                    let workload = Workload { calls, keeps_connection, random: Random::new(seeds.next()) };
                    scope.spawn(move || workload.run(judges, history, ends));
                }
            }
            let mut run = Run { group: &mut self.group, judges, history };
            run.served_by(&[0]);
            steps(&mut run);
        });
    }
}

fn addresses(party: usize) -> [&'static str; 6] {
    ["--bind-source-addr", SOURCES[party], "--replica-announce-ip", "127.0.0.1", "--protected-mode", "no"]
}

struct Judges {
    servers: Group,
    /// Holds the Sentinels' files. `None` in a cluster.
    watched: Option<Watched>,
}

impl Judges {
    fn primary(&self) -> Option<u16> {
        match self.watched {
            Some(_) => Some(primary_port(&mut self.servers[0].client())),
            None => owner(&self.servers[0], 3300),
        }
    }
}

struct Workload {
    calls: &'static [Call],
    /// Whether the client stays until its connection fails, as most libraries do. Otherwise it soon asks the judges again.
    keeps_connection: bool,
    random: Random,
}

impl Workload {
    fn run(mut self, judges: &Judges, history: &History, ends: &AtomicBool) {
        let wait = if self.keeps_connection { PATIENCE } else { MOMENT };
        let calls_max = if self.keeps_connection { usize::MAX } else { 15 };
        while !ends.load(SeqCst) {
            if let Some(port) = judges.primary()
                && let Some(mut client) = connect_to_primary(port, MOMENT)
            {
                for _ in 0..calls_max {
                    if ends.load(SeqCst) || !history.perform(&mut client, port, *self.random.pick(self.calls), wait) {
                        break;
                    }
                    thread::sleep(CLIENT_PAUSE);
                }
            }
            thread::sleep(4 * CLIENT_PAUSE);
        }
    }
}

/// A deployment while its clients work.
struct Run<'a> {
    group: &'a mut Group,
    judges: &'a Judges,
    history: &'a History,
}

impl Run<'_> {
    fn served_by(&self, nodes: &[usize]) {
        let since = self.history.now();
        let ports: Vec<u16> = nodes.iter().map(|node| self.group[*node].port).collect();
        until(&format!("one of {nodes:?} acknowledges writes"), || self.history.acknowledged(since, &ports) >= 30);
    }

    /// Gives the judges time to nominate a node that has no majority. They may also decline to.
    fn allow_nomination(&self, node: usize) {
        let deadline = Instant::now() + Duration::from_secs(4);
        until("the judges have had their time", || field(&self.group[node], STATE) != "follower" || Instant::now() > deadline);
        thread::sleep(MOMENT);
    }

    /// Idle clients of the old primary read and write after its successor has acknowledged writes, and before it can know that.
    fn replace_living_primary(&self, isolate: impl FnOnce(), release: impl FnOnce()) {
        let port = self.group[0].port;
        let history = self.history;
        let idle =
            [Call::Get, Call::GetAll, Call::Swap].map(|call| (call, connect_to_primary(port, PATIENCE).expect("it leads")));
        isolate();
        self.served_by(&[1, 2]);
        thread::scope(|scope| {
            for (call, mut client) in idle {
                scope.spawn(move || history.perform(&mut client, port, call, PATIENCE));
            }
            thread::sleep(MOMENT);
            release();
        });
    }

    /// Drops all packets between the two sides.
    fn cut(&self, side: &[usize], other_side: &[usize]) {
        let ports = |server: &Server| match self.judges.watched {
            Some(_) => vec![server.port.to_string()],
            None => vec![server.port.to_string(), server.client().run("CONFIG GET cluster-port").items()[1].text()],
        };
        let servers = |party: &usize| self.group.nodes.get(*party..=*party).unwrap_or(&self.judges.servers.nodes);
        let mut rules = Vec::new();
        for (from, to) in [(side, other_side), (other_side, side)] {
            let sources = from.iter().map(|party| SOURCES[*party]).collect::<Vec<_>>().join(",");
            for port in to.iter().flat_map(servers).flat_map(ports) {
                rules.push(format!("-A INPUT -p tcp -s {sources} --dport {port} -j DROP"));
                rules.push(format!("-A INPUT -p tcp -d {sources} --sport {port} -j DROP"));
            }
        }
        rules.iter().for_each(|rule| change_network("iptables", &format!("-w {rule}")));
    }
}

fn heal() {
    change_network("iptables", "-w -F INPUT");
}

fn on_loopback(test: fn()) {
    test();
}

/// Runs the current test again, in a process with a new network namespace. The test must stand in `tests/needs`.
fn in_own_network(test: fn()) {
    if env::var_os(OUTER_NETWORK).is_some() {
        change_network("ip", "link set lo up");
        return test();
    }
    let output = Command::new("unshare")
        .arg("--net")
        .arg(env::current_exe().expect("the test program"))
        .args(["--exact", thread::current().name().expect("the test's name")])
        .env(OUTER_NETWORK, current_network())
        .output()
        .expect("unshare is installed");
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success() && printed.contains(" 1 passed"), "in a network namespace:\n{printed}");
}

fn current_network() -> std::ffi::OsString {
    fs::read_link("/proc/self/ns/net").expect("a network namespace").into()
}

fn change_network(program: &str, words: &str) {
    assert!(env::var_os(OUTER_NETWORK).is_some_and(|outer| outer != current_network()), "this is the machine's own network");
    let output = Command::new(program).args(words.split(' ')).output().expect("tests/run installs it");
    assert!(output.status.success(), "{program} {words}: {}", String::from_utf8_lossy(&output.stderr));
}
