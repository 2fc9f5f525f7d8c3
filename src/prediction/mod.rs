//! Predicts the throughput of a node with more cores than the machine has, by running the node in virtual time. `perf/predict`
//! is the program around it.
//!
//! The node's threads are [coroutines] on one CPU. Each has a clock of its own, which advances by the real time
//! that the thread's code takes, and by the measured [`Costs`] of what is left out: the [`kernel`], and cache lines that come from
//! another core. The thread whose clock is earliest runs next. It yields before it sleeps, sends or touches a mailbox, so no thread
//! sees another one's future.
//!
//! Left out: memory bandwidth, several sockets, the network card, and contention inside the kernel. All cores' data passes through
//! the caches of one CPU, which makes many cores look slower than they are.

mod costs;
mod kernel;
mod replica;

pub use costs::Costs;

use crate::commands;
use crate::coroutines::node::{self, Started, Surroundings};
use crate::coroutines::{self, Wait, pause};
use crate::exchange::replication::Replication;
use crate::node::new_node;
use crate::observe::clock::simulated as clock;
use crate::observe::log;
use crate::peers::executor::new_id;
use crate::persistence::disk::Disk;
use crate::reactor::runtime::{Access, Entrance};
use crate::wait::simulated::{self as wait, Transfer};
use kernel::{Batches, Network, TimedKernel};
use kvconfig::{Config, Mode};
use std::cell::{Cell, RefCell};
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// How far a thread may be ahead of another one when it touches a mailbox. Each switch of threads cools the CPU's caches.
const LEAD_MAX: Duration = Duration::from_micros(20);
/// How often a core looks whether a visit is over, and another thread whether it has a message.
const CORE_POLL: Duration = Duration::from_micros(1);
const POLL: Duration = Duration::from_micros(500);
/// How long the node may take to start and to get its data.
const SETUP_MAX: Duration = Duration::from_secs(60);

/// A node and its load.
pub struct Experiment {
    pub cores: usize,
    /// An empty folder for the node's files.
    pub folder: PathBuf,
    pub has_file: bool,
    pub has_replica: bool,
    /// Connections begin on all cores in turn, instead of being spread by their load.
    pub is_spread: bool,
    /// Commands that run before the load begins.
    pub data: Vec<u8>,
    /// The requests that a connection sends at once; several end with PING. Connections take them in turn.
    pub batches: Vec<Vec<u8>>,
    pub connections: usize,
    /// How many windows are measured one after the other, and how long each is.
    pub windows: usize,
    pub window: Duration,
}

/// What the node has done in a window of virtual time.
#[derive(Debug)]
pub struct Window {
    pub batches_a_second: f64,
    /// The share of the time that each core has worked, and last that of the peers thread.
    pub loads: Vec<f64>,
    /// Messages between cores for each batch.
    pub messages: f64,
    /// The share of all threads' work that stands for the kernel and for cache lines of other cores. The rest is their code.
    pub charged: f64,
}

thread_local! {
    /// The costs, and the time up to which the running thread is the earliest.
    static COSTS: Cell<Costs> = Cell::new(Costs::default());
    /// The nanoseconds that were charged so far, and the messages that were read.
    static TOTALS: Cell<(f64, u64)> = const { Cell::new((0.0, 0)) };
    static HORIZON: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Runs an experiment on the calling thread, which gets a working directory of its own.
///
/// # Errors
/// The folder cannot be opened, or the node does not start or does not answer.
pub fn run(experiment: Experiment, costs: Costs) -> io::Result<Vec<Window>> {
    coroutines::have_own_folder();
    coroutines::enter(&Rc::new(File::open(&experiment.folder)?));
    log::set_least(log::Level::Warning);
    COSTS.set(costs);
    clock::calibrate();
    clock::set(Some(clock::BEGINNING));
    wait::set(Some(|until| pause(Wait::Change(until))));
    wait::set_transfer(Some(transfer));
    let mut machine = Machine::start(&experiment);
    let windows = machine.measure(experiment);
    drop(machine);
    wait::set_transfer(None);
    wait::set(None);
    clock::set(None);
    windows
}

/// Adds to the running thread's clock.
fn charge(nanos: f64) {
    TOTALS.set((TOTALS.get().0 + nanos, TOTALS.get().1));
    clock::set(Some(clock::now() + Duration::from_nanos(nanos as u64)));
    clock::run();
}

/// Does the work of the model itself, which takes no virtual time.
fn untimed<T>(work: impl FnOnce() -> T) -> T {
    clock::set(Some(clock::now()));
    let result = work();
    clock::run();
    result
}

/// Lets the threads run whose clocks are behind.
fn yield_if_ahead() {
    if clock::now() > HORIZON.get() + LEAD_MAX {
        pause(Wait::Turn);
    }
}

fn transfer(Transfer { messages, lines, streamed_bytes }: Transfer) {
    if lines > 0 {
        TOTALS.set((TOTALS.get().0, TOTALS.get().1 + messages));
        let costs = COSTS.get();
        charge(lines as f64 * costs.line + streamed_bytes as f64 * costs.streamed_byte);
    }
    yield_if_ahead();
}

/// The clock of a thread.
#[derive(Clone, Copy)]
struct Timeline {
    /// When the thread last ran, and when it runs next.
    ran_until: Duration,
    runs_at: Duration,
    worked: Duration,
}

/// A running node, with the clocks of its threads.
struct Machine {
    node: Started,
    timelines: Vec<Timeline>,
    network: Rc<RefCell<Network>>,
    now: Duration,
}

impl Machine {
    fn start(experiment: &Experiment) -> Machine {
        let mut config = Config { port: 0, spread_connections: experiment.is_spread, ..Config::default() };
        (config.appendonly, config.auto_aof_rewrite_percentage, config.repl_diskless_sync) = (experiment.has_file, 0, false);
        config.save = Default::default();
        let (to_coordinator, orders) = crossbeam_channel::unbounded();
        let (replication, to_peers) = Replication::new(new_id(), &config);
        let registry = commands::registry(Mode::Standalone);
        let node = Arc::new(new_node(Mode::Standalone, config, None, experiment.cores, registry, to_coordinator, replication));
        let network = Rc::new(RefCell::new(Network::new(experiment.cores)));
        let surroundings = Surroundings {
            kernel: |core: kvshard::ShardId| TimedKernel::new(core.index(), network.clone()),
            disk: Disk,
            peers: move |node, to_cores| replica::run_peers(node, &to_peers, to_cores),
            entrances: vec![Entrance::new(node::listen("socket"), Access::Common)],
            seeds: [1, 2, 3, 4],
        };
        let (node, now) = (node::start(&node, orders, surroundings), clock::BEGINNING);
        let timelines = vec![Timeline { ran_until: now, runs_at: now, worked: Duration::ZERO }; node.threads.len()];
        Machine { node, timelines, network, now }
    }

    fn measure(&mut self, experiment: Experiment) -> io::Result<Vec<Window>> {
        self.run_until(Network::is_listening)?;
        let data = [&experiment.data[..], b"PING\r\n"].concat();
        self.connect(Batches::once(data), 1);
        self.run_until(|network| network.answered > 0)?;
        if experiment.has_replica {
            self.connect(Batches::once(b"SYNC\r\n".to_vec()), 1);
            self.run_until(|_| replica::is_online())?;
        }
        // The cores measure their load, and find that the work so far is over.
        self.run_for(Duration::from_millis(250));
        self.connect(Batches::in_turn(experiment.batches), experiment.connections);
        let windows = (0..experiment.windows).map(|_| self.window(experiment.window)).collect();
        let errors = self.network.borrow().errors;
        if errors > 0 { Err(io::Error::other(format!("{errors} batches were answered with an error"))) } else { Ok(windows) }
    }

    fn connect(&mut self, batches: Batches, connections: usize) {
        self.network.borrow_mut().connect(self.now, batches, connections);
        self.timelines[0].runs_at = self.timelines[0].runs_at.min(self.now.max(self.timelines[0].ran_until));
    }

    fn window(&mut self, length: Duration) -> Window {
        let (before, answered, (charged, messages)) = (self.timelines.clone(), self.network.borrow().answered, TOTALS.get());
        self.run_for(length);
        let batches = (self.network.borrow().answered - answered) as f64;
        let threads = self.timelines.iter().zip(before).take(self.node.wakes.len() + 1);
        let loads: Vec<f64> = threads.map(|(after, before)| (after.worked - before.worked).div_duration_f64(length)).collect();
        Window {
            batches_a_second: batches / length.as_secs_f64(),
            messages: (TOTALS.get().1 - messages) as f64 / batches,
            charged: (TOTALS.get().0 - charged) / (loads.iter().sum::<f64>() * length.as_nanos() as f64),
            loads,
        }
    }

    fn run_for(&mut self, length: Duration) {
        let until = self.now + length;
        while self.step(until) {}
        self.now = until;
    }

    fn run_until(&mut self, is_done: impl Fn(&Network) -> bool) -> io::Result<()> {
        let until = self.now + SETUP_MAX;
        while !is_done(&self.network.borrow()) {
            if !self.step(until) {
                return Err(io::Error::other(self.node.failure.take().unwrap_or_else(|| "the node does not answer".to_owned())));
            }
        }
        Ok(())
    }

    /// Runs the earliest thread until it yields. False: none is due before `until`.
    fn step(&mut self, until: Duration) -> bool {
        let due = self.timelines.iter().map(|timeline| timeline.runs_at).zip(0..);
        let Some((at, next)) = due.clone().min().filter(|(at, _)| *at < until) else { return false };
        HORIZON.set(due.filter(|(_, other)| *other != next).min().map_or(Duration::MAX, |(at, _)| at).min(until));
        let (thread, timeline, cores) = (&mut self.node.threads[next], &mut self.timelines[next], self.node.wakes.len());
        if matches!(thread.wait, Wait::Kernel(_)) {
            self.node.wakes[next].take_rung();
        }
        clock::WORKED.set(timeline.worked);
        clock::set(Some(at));
        clock::run();
        thread.run();
        let now = clock::now();
        clock::set(Some(now));
        let runs_at = match thread.wait {
            _ if thread.has_ended() => Duration::MAX,
            Wait::Turn => now,
            Wait::Change(until) => {
                (now + if next < cores { CORE_POLL } else { POLL }).min(until.unwrap_or(Duration::MAX)).max(now)
            }
            Wait::Kernel(until) => until.unwrap_or(Duration::MAX).max(now),
        };
        (*timeline, self.now) = (Timeline { ran_until: now, runs_at, worked: timeline.worked + (now - at) }, self.now.max(at));
        self.deliver_wakes(now + Duration::from_nanos(COSTS.get().wake_delay as u64));
        true
    }

    /// Ends the sleep of the cores that were woken, at `at`.
    fn deliver_wakes(&mut self, at: Duration) {
        for ((wake, thread), timeline) in self.node.wakes.iter().zip(&self.node.threads).zip(&mut self.timelines) {
            if matches!(thread.wait, Wait::Kernel(_)) && wake.is_rung() {
                timeline.runs_at = timeline.runs_at.min(at.max(timeline.ran_until));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn experiment(folder: &tempfile::TempDir, batches: impl Iterator<Item = String>) -> Experiment {
        Experiment {
            cores: 3,
            folder: folder.path().to_owned(),
            has_file: true,
            has_replica: true,
            is_spread: true,
            data: b"SET text a\r\n".to_vec(),
            batches: batches.map(|batch| format!("{batch}\r\nPING\r\n").into_bytes()).collect(),
            connections: 6,
            windows: 1,
            window: Duration::from_millis(300),
        }
    }

    #[test]
    fn all_threads_work_and_the_costs_bound_the_rate() {
        let folder = tempfile::tempdir().unwrap();
        let experiment = experiment(&folder, (0..50).map(|key| format!("INCR key:{key}")));
        let window = run(experiment, Costs { send: 1e6, ..Costs::default() }).unwrap().remove(0);
        // Three cores, each of which takes a millisecond to send a reply.
        assert!(window.batches_a_second > 0.0 && window.batches_a_second <= 3_030.0, "{window:?}");
        assert!(window.loads.len() == 4 && window.loads.iter().all(|load| *load > 0.0), "{window:?}");
    }

    #[test]
    fn a_load_of_errors_is_no_result() {
        let folder = tempfile::tempdir().unwrap();
        let experiment = experiment(&folder, ["INCR text".to_owned()].into_iter());
        assert!(run(experiment, Costs { send: 1e6, ..Costs::default() }).is_err());
    }
}
