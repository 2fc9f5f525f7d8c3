//! Runs simulations from many seeds, and shrinks a failing one to a short history.

use super::kernel::World;
use super::random::Random;
use super::{End, Simulation};
use crate::observe::{clock, story};
use kvconfig::values::MergeShards;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;
use std::time::{Duration, Instant};

/// Number of steps per seed.
const STEPS: u64 = 20_000;

/// Percentage of histories in which clients send long pipelines and the node is rarely ended. `KVCORE_SIMULATE_LOADED` overrides
/// it.
const LOADED_PERCENT: u64 = 50;

/// Percentage of histories with [`Plan::disk_fails`]. `KVCORE_SIMULATE_DISK_FAULTS` overrides it.
const DISK_FAULTS_PERCENT: u64 = 25;

/// Percentage of histories with [`Plan::has_extras`]. `KVCORE_SIMULATE_EXTRAS` overrides it.
const EXTRAS_PERCENT: u64 = 50;

/// Percentage of the histories with extras that have [`Plan::has_tls`]. `KVCORE_SIMULATE_TLS` overrides it.
const TLS_PERCENT: u64 = 20;

/// The same for [`Plan::compacts`] and `KVCORE_SIMULATE_COMPACTION`.
const COMPACTION_PERCENT: u64 = 25;

/// Percentage of histories with [`Plan::is_tiered`], and of such nodes in a fleet. `KVCORE_SIMULATE_TIERING` overrides it.
const TIERING_PERCENT: u64 = 25;

/// Time limits for shrinking: the search among other seeds, per history length (`LOOKING`), and the reduction of the best history
/// found (`REDUCING`).
const LOOKING: Duration = Duration::from_secs(8);
const REDUCING: Duration = Duration::from_secs(15);

/// Number of lines printed from the end of a history.
pub(crate) const LINES: usize = 300;

/// The parameters of one simulation.
#[derive(Clone)]
pub(crate) struct Plan {
    pub seed: u64,
    /// The seed of the clients' grammar.
    pub grammar: u64,
    steps: u64,
    pub clients: usize,
    /// Commands that a client sends at once, at most.
    pub pipeline: usize,
    /// Percent of a client's sends that are pipelines.
    pub pipelining: usize,
    /// Mean number of steps between two node-wide events of the same kind, such as power cuts.
    calm: u64,
    /// Whether the disk fails occasionally.
    pub disk_fails: bool,
    /// Another node follows the one that clients talk to.
    pub has_replica: bool,
    /// Clients also do what [`extras`](super::extras) lists, threads lose their CPU so that scripts run long, and replicas are
    /// checked after a crash.
    pub has_extras: bool,
    /// Some connections use [`tls`](super::tls).
    pub has_tls: bool,
    /// With extras: all nodes run [`compaction`](super::compaction).
    pub compacts: bool,
    /// All nodes send every value to their [`tier`](super::tiering).
    pub is_tiered: bool,
    /// Of all nodes. With `auto` they [switch at random](super::layout).
    pub merge_shards: MergeShards,
    /// Steps in which the chosen client does not act. Used to shrink a failing history.
    pub skipped: BTreeSet<u64>,
}

impl Plan {
    fn new(seed: u64) -> Plan {
        let mut random = Random::new(seed);
        let mut plan = Plan {
            seed,
            grammar: seed,
            steps: STEPS,
            clients: 2 + random.below(6),
            pipeline: 1 + random.below(12),
            pipelining: 40,
            calm: 4000,
            disk_fails: random.chance(number("KVCORE_SIMULATE_DISK_FAULTS").unwrap_or(DISK_FAULTS_PERCENT) as usize),
            has_replica: random.chance(30),
            has_extras: false,
            has_tls: false,
            compacts: false,
            is_tiered: false,
            merge_shards: MergeShards::No,
            skipped: BTreeSet::new(),
        };
        // Under load queues fill, values outgrow their compact forms, and the log and the backlog reach their limits.
        let is_loaded = random.chance(number("KVCORE_SIMULATE_LOADED").unwrap_or(LOADED_PERCENT) as usize);
        plan.has_extras = random.chance(number("KVCORE_SIMULATE_EXTRAS").unwrap_or(EXTRAS_PERCENT) as usize);
        plan.has_tls = plan.has_extras && random.chance(number("KVCORE_SIMULATE_TLS").unwrap_or(TLS_PERCENT) as usize);
        plan.compacts = random.chance(number("KVCORE_SIMULATE_COMPACTION").unwrap_or(COMPACTION_PERCENT) as usize);
        plan.merge_shards = super::layout::some_choice(&mut random);
        if is_loaded { Plan { pipeline: 8 * plan.pipeline, pipelining: 90, calm: STEPS, ..plan } } else { plan }
    }

    /// For scripted histories: split shards, and no replicas, extras or random disk faults.
    pub(super) fn plain(seed: u64, clients: usize, pipeline: usize) -> Plan {
        Plan {
            clients,
            pipeline,
            disk_fails: false,
            has_replica: false,
            has_extras: false,
            has_tls: false,
            merge_shards: MergeShards::No,
            ..Plan::new(seed)
        }
    }
}

/// Event counts, by name.
#[derive(Default)]
pub(crate) struct Tally(BTreeMap<String, u64>);

impl Tally {
    pub(crate) fn add(&mut self, name: &str, count: u64) {
        *self.0.entry(name.to_owned()).or_default() += count;
    }

    pub(crate) fn add_all(&mut self, other: &Tally) {
        other.0.iter().for_each(|(name, count)| self.add(name, *count));
    }

    /// `tests/tools/simulate` adds these lines up.
    pub(crate) fn print(&self) {
        self.0.iter().for_each(|(name, count)| println!("{count}\t{name}"));
    }
}

/// The outcome of one simulation.
struct Run {
    commands: u64,
    tally: Tally,
    /// The numbers of the steps in which a client acted.
    acted: Vec<u64>,
    failure: Option<String>,
}

thread_local! {
    /// The message and backtrace of the last panic in a simulation.
    pub static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Installs a panic hook that records panics inside a simulation, so that they are reported as failures at the end.
pub(crate) fn keep_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |report| {
            if clock::simulated::is_on() {
                PANIC.set(Some(format!("{report}\n{}", own_calls(&std::backtrace::Backtrace::force_capture().to_string()))));
            } else {
                print(report);
            }
        }));
    });
}

/// Filters a backtrace down to the locations in this project's code.
fn own_calls(calls: &str) -> String {
    // A backtrace's paths are relative to the current directory, or absolute.
    let is_own = |line: &&str| line.starts_with("at ./s") || line.contains(env!("CARGO_MANIFEST_DIR"));
    let places = calls.lines().map(str::trim).filter(is_own);
    places.take_while(|line| !line.contains("src/simulation/threads")).collect::<Vec<_>>().join("\n")
}

/// Draws the node-wide event that follows a step; most values mean none. The odds scale so that even a short history can expect
/// each event.
fn choose(world: &mut World, plan: &Plan) -> usize {
    // A crash does most harm while directory changes are not durable yet.
    if world.disk.has_unsafe_names() && world.random.below(200) == 0 {
        return 1 + world.random.below(2);
    }
    world.random.below(plan.steps.min(plan.calm) as usize)
}

fn run(plan: &Plan) -> Run {
    let mut simulation = Simulation::new(plan.clone());
    let outcome = panic::catch_unwind(AssertUnwindSafe(|| {
        simulation.begin();
        simulation.begin_others();
        let result = (|| {
            while simulation.steps < plan.steps {
                simulation.step(false)?;
                let chosen = choose(&mut simulation.world.borrow_mut(), plan);
                match chosen {
                    0 => simulation.end(End::Shutdown)?,
                    1 => simulation.end(End::Killed)?,
                    2 => simulation.end(End::PowerCut)?,
                    3 | 4 => simulation.rest()?,
                    5 | 6 => simulation.hand_over()?,
                    7 | 8 => simulation.depose()?,
                    9 | 10 if plan.has_extras => simulation.restart_replica(End::Killed)?,
                    11 if plan.has_extras => simulation.restart_replica(End::PowerCut)?,
                    _ => {}
                }
            }
            simulation.rest()
        })();
        // Also report whether the data set differs, which helps to find the cause.
        result.map_err(|why| {
            simulation.clients.iter_mut().for_each(|client| client.forget(&mut simulation.world.borrow_mut()));
            let calmed = (0..2000).try_for_each(|_| simulation.step(true));
            format!("{why}\nThe data set then: {:?}", calmed.and_then(|()| simulation.compare()))
        })
    }));
    let (commands, answered) = (simulation.oracle.borrow().commands, simulation.oracle.borrow().answered);
    let (acted, mut tally) = (std::mem::take(&mut simulation.acted), std::mem::take(&mut simulation.tally));
    [("seeds", 1), ("steps", simulation.steps), ("commands", commands), ("commands answered", answered)]
        .into_iter()
        .for_each(|(name, count)| tally.add(name, count));
    let outcome = outcome.and_then(|result| panic::catch_unwind(AssertUnwindSafe(|| drop(simulation))).map(|()| result));
    let failure = match outcome {
        Ok(result) => result.err(),
        Err(_) => Some(PANIC.take().unwrap_or_default()),
    };
    super::leave();
    Run { commands, tally, acted, failure }
}

/// Classifies a failure by its text without the numbers. All wrong replies are of one kind.
fn kind(failure: &str) -> String {
    let failure = failure.split("The data set then").next().unwrap_or_default();
    if failure.contains("instead of") {
        return "instead of".to_owned();
    }
    failure.lines().next().unwrap_or_default().chars().filter(|letter| !letter.is_ascii_digit()).take(60).collect()
}

/// Searches for a shorter history that fails in the same way: first among small histories from other seeds, then by skipping
/// client actions.
fn shorten(first: &Plan, failure: &str) -> Plan {
    if is_as_is() {
        return first.clone();
    }
    let is_it = |run: &Run| run.failure.as_deref().map(kind) == Some(kind(failure));
    let small = [(60, 2, 2), (120, 2, 3), (250, 3, 4), (500, 3, 6), (1000, 4, 6), (3000, 5, 8)].into_iter().find_map(
        |(steps, clients, pipeline)| {
            let began = Instant::now();
            let plans = (first.seed..).map(|seed| Plan { seed, steps, clients, pipeline, ..first.clone() });
            plans.take_while(|_| began.elapsed() < LOOKING).find(|plan| is_it(&run(plan)))
        },
    );
    let (mut best, began) = (small.unwrap_or_else(|| first.clone()), Instant::now());
    let mut left = run(&best).acted;
    let mut size = left.len().div_ceil(2);
    while size > 0 && began.elapsed() < REDUCING {
        let mut at = 0;
        while at < left.len() && began.elapsed() < REDUCING {
            let part = &left[at..(at + size).min(left.len())];
            let shorter = Plan { skipped: best.skipped.iter().chain(part).copied().collect(), ..best.clone() };
            let tried = run(&shorter);
            if is_it(&tried) {
                (left, best) = (tried.acted, shorter);
            } else {
                at += size;
            }
        }
        size /= 2;
    }
    best
}

fn tell(plan: &Plan, failure: &str) -> String {
    println!("seed {}: {failure}\nLooking for a shorter history", plan.seed);
    let shortest = shorten(plan, failure);
    story::begin();
    let (last, mut story) = (run(&shortest), story::end());
    if !is_as_is() {
        story.drain(..story.len().saturating_sub(LINES));
    }
    let (story, why, acts, seed) = (story.join("\n"), last.failure.unwrap_or_default(), last.acted.len(), plan.seed);
    format!(
        "{story}\n{why}\n\nThis is the shortest history that was found, with {acts} acts of {} clients. The first was, from seed {seed}:\n{failure}\n\
         Replay it: KVCORE_SIMULATE_SEED={seed} cargo test --lib simulation::runs",
        shortest.clients
    )
}

/// Whether to print a failure's whole history instead of shrinking it.
pub(crate) fn is_as_is() -> bool {
    std::env::var_os("KVCORE_AS_IS").is_some()
}

pub(crate) fn tiering_percent() -> usize {
    number("KVCORE_SIMULATE_TIERING").unwrap_or(TIERING_PERCENT) as usize
}

pub(crate) fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|value| value.parse().ok())
}

/// `KVCORE_SIMULATE_SEED` replays one seed. `KVCORE_SIMULATE` sets for how many seconds new seeds are tried, or `KVCORE_SIMULATE_SEEDS`
/// how many of them; they start at the given seed, if there is one. `KVCORE_AS_IS=1` prints a failure's whole history instead of shrinking it.
#[test]
fn whatever_happens_the_node_is_what_one_shard_would_be() {
    keep_panics();
    let (began, given) = (Instant::now(), number("KVCORE_SIMULATE_SEED"));
    let (seconds, count) = (number("KVCORE_SIMULATE"), number("KVCORE_SIMULATE_SEEDS"));
    let length = Duration::from_secs(seconds.unwrap_or(10));
    let first = given.unwrap_or_else(|| {
        std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).map_or(0, |now| now.as_millis() as u64)
    });
    let (mut commands, mut seeds, mut tally, mut failed) = (0, 0, Tally::default(), None);
    for seed in first.. {
        let is_tiered = Random::new(!seed).chance(tiering_percent());
        let plan = Plan { is_tiered, ..Plan::new(seed) };
        let run = run(&plan);
        (commands, seeds) = (commands + run.commands, seeds + 1);
        tally.add_all(&run.tally);
        failed = run.failure.map(|failure| (plan, failure));
        let is_enough = match (seconds, count, given) {
            (None, Some(count), _) => seeds >= count,
            (None, None, Some(_)) => true,
            _ => began.elapsed() > length,
        };
        if failed.is_some() || is_enough {
            break;
        }
    }
    let cpu = Duration::from_nanos(clock::thread_cpu_nanos());
    println!("{seeds} seeds from {first}, {commands} commands, {:.0} a second of CPU", commands as f64 / cpu.as_secs_f64());
    tally.add("CPU seconds", cpu.as_secs());
    tally.print();
    if let Some((plan, failure)) = failed {
        panic!("{}\nFound after {seeds} seeds, {commands} commands", tell(&plan, &failure));
    }
}

#[test]
fn a_seed_repeats_everything() {
    keep_panics();
    for seed in 1..9 {
        let told = || {
            story::begin();
            let run = run(&Plan { steps: 2000, has_extras: seed % 2 == 0, has_tls: seed > 4, ..Plan::new(seed) });
            // The folder has another name each time.
            let told = story::end().into_iter().filter(|line| !line.contains("/.tmp"));
            (told.collect::<Vec<_>>(), run.commands, run.failure)
        };
        let (first, second) = (told(), told());
        let differs = first.0.iter().zip(&second.0).find(|(first, second)| first != second);
        assert!(first == second, "seed {seed}: {differs:?}, {:?}, {:?}", first.2, second.2);
        assert_eq!(first.0.iter().any(|line| line.contains(" decrypts: ")), seed > 4, "seed {seed}");
    }
}
