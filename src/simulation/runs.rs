//! Runs simulations from many seeds, and shrinks a failing one to a short history.

use super::disk::Fault;
use super::kernel::World;
use super::random::Random;
use super::workload::Grammar;
use super::{End, Simulation};
use crate::observe::{clock, story};
use kvconfig::values::AppendFsync;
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

    /// For histories that are about several shards.
    fn split(seed: u64) -> Plan {
        Plan { merge_shards: MergeShards::No, ..Plan::new(seed) }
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

/// A change of the simulation gives a seed another history.
#[test]
fn seeds_that_have_found_faults_pass() {
    keep_panics();
    for (seed, fault) in [
        (361_594_687_384_764, "a streamed data set, a REPLICAOF and a mode switch wait for each other"),
        (447_233_557_354_934, "SHUTDOWN ABORT lets a parked write run during an acknowledged pause"),
        (862_588_054_161_807, "a key never expires on a core that lends its shard at every cron"),
        (318_445_796_569_340, "false alarm: a paused script of a client that has left outlasts its node's time as a replica"),
        (995_156_522_834_677, "the reply after a parked write with CLIENT REPLY OFF does not wait for a failing disk"),
        (247_580_175_514_331, "after an aborted full sync the node serves clients before all shards are emptied"),
        (324_540_234_265_410, "false alarm: FAILOVER waits for a replica that refuses PING after a failed save"),
        (457_404_217_583_575, "false alarm: KEYS on a demoted node lacks an expired hash that its new primary has removed"),
        (79_847_813_300_161, "false alarm: a replica is promoted before it has caught up with its primary's own promotion"),
        (906_420_134_464_906, "a mode switch that was refused its locks runs after the next one"),
        (305_337_013_073_092, "a watched key that had expired is written and deleted while it is lent"),
        (587_894_298_131_339, "false alarm: a replica is promoted after its primary has freed the backlog"),
        (11_938_123_488_811, "a blocked BLMOVE over two cores is served while DEBUG LOADAOF begins"),
        (3_183_485_059_311, "a flush stores its segments in the old manifest after the first base has failed"),
    ] {
        assert_eq!(run(&Plan { has_extras: false, has_tls: false, ..Plan::split(seed) }).failure, None, "{fault}");
    }
}

#[test]
fn seeds_with_a_tier_that_have_found_faults_pass() {
    keep_panics();
    for (seed, fault) in [
        (333_558_024_143_671, "a field that a read has removed comes back with the stored value"),
        (376_367_641_310_178, "a blocked client is answered while its value is read, and served all the same"),
        (818_930_846_928_255, "a killed script runs the command for whose value it has waited"),
    ] {
        assert_eq!(run(&Plan { is_tiered: true, ..Plan::new(seed) }).failure, None, "{fault}");
    }
}

#[test]
fn seeds_with_extras_that_have_found_faults_pass() {
    keep_panics();
    for (seed, fault) in [
        (34_558_976_741_331, "a pause is confirmed while DEBUG RELOAD waits for a running RESTORE"),
        (281_920_447_978_926, "false alarm: a client subscribes after a long script has sent its first events"),
        (166_344_952_619_865, "false alarm: a cuckoo filter outgrows a `maxmemory` that a client has set"),
        (273_408_324_303_265, "false alarm: the stream beyond a shrunken backlog does not count towards `maxmemory`"),
        (816_842_974_450_153, "false alarm: a replica with a full disk has reached its longest backoff"),
        (804_342_278_010_034, "a message that was held for the disk reaches a later subscription"),
        (508_579_686_920_201, "false alarm: an administrator promotes a demoted node that still has a client's pipeline"),
    ] {
        assert_eq!(run(&Plan::split(seed)).failure, None, "{fault}");
    }
}

/// Regression: WATCH failed with "A transaction or script holds the keys" just after another core's busy script had ended.
#[test]
fn watch_waits_for_the_shard_of_a_script_that_has_just_ended() {
    keep_panics();
    for seed in [10, 26, 93] {
        assert_eq!(run(&Plan { has_extras: true, has_tls: false, ..Plan::split(seed) }).failure, None, "seed {seed}");
    }
}

/// Regression: EXEC overtook an UNWATCH that waited on another core, and saw the change of a key that was watched no more.
#[test]
fn exec_follows_an_earlier_unwatch() {
    keep_panics();
    assert_eq!(run(&Plan::split(711_464_863_452_157)).failure, None);
}

/// Regression: a blocked client that was killed, and whose input ended in the same turn, stayed connected for ever.
#[test]
fn a_killed_client_is_closed_also_if_its_input_ends() {
    keep_panics();
    assert_eq!(run(&Plan { compacts: false, ..Plan::split(907_908_353_916_500) }).failure, None);
}

/// Regression: with the disk full, a transaction that ran for a client of another core was acknowledged before it was written.
#[test]
fn a_caller_on_another_core_waits_for_a_full_disk() {
    keep_panics();
    assert_eq!(run(&Plan::split(485_381_927_883_730)).failure, None);
}

/// Regression: clients connected to a promoted replica between the REPLICAOF and the CLIENT KILL of its Sentinel.
#[test]
fn clients_move_after_the_sentinel_s_transaction() {
    keep_panics();
    assert_eq!(run(&Plan::split(670_261_244_202_576)).failure, None);
}

/// Regression: a write got OOM while a busy script held the only shard with keys.
#[test]
fn a_busy_script_causes_no_oom() {
    keep_panics();
    assert_eq!(run(&Plan { has_extras: true, has_tls: false, ..Plan::split(30_679_919_949_192) }).failure, None);
}

/// Regression: a cut came while only some shards had begun a second data set, and left them with different marks.
#[test]
fn shards_merge_after_a_load_beside_a_cut() {
    keep_panics();
    assert_eq!(run(&Plan::new(288_745_901_960_449)).failure, None);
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

/// Runs `history` for the first `seeds` seeds, without replicas or random disk faults. `history` must start the node itself.
pub(super) fn scripted(seeds: u64, clients: usize, pipeline: usize, history: impl Fn(&mut Simulation) -> Result<(), String>) {
    for seed in 1..=seeds {
        let mut simulation = Simulation::new(Plan {
            clients,
            pipeline,
            disk_fails: false,
            has_replica: false,
            has_extras: false,
            has_tls: false,
            ..Plan::split(seed)
        });
        let outcome = history(&mut simulation);
        drop(simulation);
        super::leave();
        assert_eq!(outcome, Ok(()), "seed {seed}");
    }
}

/// Starts a node, then shuts it down and restarts it `times` times while clients write.
fn shut_down_under_writes(simulation: &mut Simulation, appendonly: bool, times: usize) -> Result<(), String> {
    simulation.grammar = Grammar::of(&["SET k u", "SET k u", "MSET k u k u"], 0);
    let config = &mut simulation.config;
    (config.appendonly, config.appendfsync, config.maxmemory) = (appendonly, AppendFsync::No, 0);
    simulation.begin();
    for _ in 0..times {
        (0..100).try_for_each(|_| simulation.step(false))?;
        simulation.end(End::Shutdown)?;
    }
    simulation.rest()
}

/// Random histories rarely have a client write in a node's last milliseconds.
#[test]
fn what_is_answered_until_the_end_is_logged() {
    scripted(60, 10, 1, |simulation| shut_down_under_writes(simulation, true, 3));
}

/// Writes acknowledged during shutdown, without an append-only file. Sometimes SHUTDOWN ABORT arrives just as the shutdown is
/// decided.
#[test]
fn what_is_answered_until_the_end_is_in_the_last_save() {
    scripted(100, 10, 4, |simulation| shut_down_under_writes(simulation, false, 8));
}

/// Other histories rarely end a node while its start writes the first base.
#[test]
fn a_node_can_be_shut_down_at_any_step_of_its_first_start() {
    scripted(100, 0, 1, |simulation| {
        simulation.config.appendonly = true;
        simulation.begin();
        (0..simulation.plan.seed).try_for_each(|_| simulation.step(true))?;
        // As when all cores have ended before the coordinator's next step.
        let node = &simulation.life().node;
        node.shutdown.request();
        node.persistence.give_up.store(true, std::sync::atomic::Ordering::Relaxed);
        simulation.wait_for(|simulation| simulation.life().end().is_some(), |_| "the node does not end".to_owned())?;
        simulation.life().end().unwrap_or(Ok(()))
    });
}

/// Regression: a log whose sync had failed, and that had nothing left to write, stayed failing after `appendonly no`.
#[test]
fn a_failed_sync_is_forgotten_when_appending_stops() {
    scripted(10, 0, 1, |simulation| {
        let config = &mut simulation.config;
        (config.appendonly, config.appendfsync, config.maxmemory) = (true, AppendFsync::EverySec, 0);
        simulation.begin();
        simulation.wait_for_log()?;
        let (world, node) = (simulation.world.clone(), simulation.life().node.clone());
        // The second write comes just after a sync, so its own sync is a second away.
        for line in ["SET a 1", "WAITAOF 1 0 0", "SET a 2"] {
            simulation.ask_until_heard(&world, &[line.to_owned()])?;
        }
        world.borrow_mut().disk.fault = Some(Fault::Broken);
        simulation.wait_for(|_| node.persistence.aof().consecutive_failures > 0, |_| "no rewrite fails".to_owned())?;
        world.borrow_mut().disk.fault = None;
        // The sync is repeated after a second, and the rewrite after five.
        let until_ms = clock::wall_ms() + 2000;
        simulation.wait_for(|_| clock::wall_ms() > until_ms, |_| "no time passes".to_owned())?;
        assert!(node.persistence.aof_error().is_some());
        simulation.ask_until_heard(&world, &["CONFIG SET appendonly no".to_owned()])?;
        simulation.wait_for(|_| node.persistence.aof_error().is_none(), |_| "the error stays".to_owned())
    });
}

/// Regression: the headers of new segments counted as growth, so a small log was rewritten for ever, and no save had its turn.
#[test]
fn a_log_without_writes_is_not_rewritten_again() {
    scripted(10, 0, 1, |simulation| {
        let config = &mut simulation.config;
        (config.appendonly, config.auto_aof_rewrite_percentage, config.auto_aof_rewrite_min_size) = (true, 1, 1);
        simulation.begin();
        simulation.wait_for_log()?;
        simulation.ask_until_heard(&simulation.world.clone(), &["SET a 1".to_owned()])?;
        let until_ms = clock::wall_ms() + 5000;
        simulation.wait_for(|_| clock::wall_ms() > until_ms, |_| "no time passes".to_owned())?;
        let rewrites = simulation.life().node.persistence.aof().rewrites;
        if (1..=3).contains(&rewrites) { Ok(()) } else { Err(format!("{rewrites} rewrites")) }
    });
}

/// If the first base is in place but its directory cannot be synced, the node must retry. Otherwise a power cut could lose the
/// whole log.
#[test]
fn a_first_base_is_written_again_wherever_the_disk_fails() {
    scripted(40, 0, 1, |simulation| {
        simulation.config.appendonly = false;
        simulation.begin();
        simulation.ask_until_heard(&simulation.world.clone(), &["CONFIG SET appendonly yes".to_owned()])?;
        let manifest = simulation.world.borrow().disk.root().join("appendonlydir/appendonly.aof.manifest");
        let fails_at = simulation.steps + simulation.plan.seed.pow(3);
        let is_time = |simulation: &mut Simulation| simulation.steps >= fails_at || manifest.exists();
        simulation.wait_for(is_time, |_| "there is no manifest".to_owned())?;
        simulation.world.borrow_mut().disk.fault = Some(Fault::Broken);
        (0..200).try_for_each(|_| simulation.step(true))?;
        simulation.world.borrow_mut().disk.fault = None;
        simulation.wait_for_log()
    });
}

/// Random histories rarely restart a script on one core while an earlier command of its client is in flight to a third core.
#[test]
fn no_script_overtakes_its_client_s_commands() {
    scripted(80, 4, 8, |simulation| {
        simulation.grammar = Grammar::of(&["GETSET k u"], 10);
        (simulation.config.spread_connections, simulation.config.appendonly) = (true, true);
        simulation.begin();
        (0..STEPS).try_for_each(|_| simulation.step(false))
    });
}

/// Random histories rarely grow a filter to its limit, where a command adds only some of its items.
#[test]
fn a_filter_at_its_limit_is_the_same_after_a_restart() {
    const LINES: &[&str] = &[
        "DEL k",
        "CF.RESERVE k 4 EXPANSION 256",
        "CF.INSERT k NOCREATE ITEMS v A A A A A v",
        "CF.ADD k A",
        "BF.INSERT k CAPACITY 2 EXPANSION 32768 ERROR 0.0001 ITEMS v v v",
        "BF.ADD k v",
    ];
    scripted(12, 4, 4, |simulation| {
        simulation.grammar = Grammar::of(LINES, 20);
        (simulation.config.appendonly, simulation.config.maxmemory) = (true, 0);
        simulation.begin();
        (0..5000).try_for_each(|_| simulation.step(false))?;
        simulation.rest()?;
        let errors = simulation.ask_until_heard(&simulation.world.clone(), &["INFO errorstats".to_owned()])?;
        assert!(String::from_utf8_lossy(&errors[0]).contains("errorstat_OOM"), "no filter has reached its limit");
        simulation.end(End::Shutdown)?;
        simulation.rest()
    });
}
