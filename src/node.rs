//! Starting a node, and ending it.

mod cpus;
mod embedded;
mod users;

use crate::acl::{Unknown, Users};
use crate::cluster;
use crate::cluster::node::CorePorts;
use crate::commands;
use crate::config::command_line::Launch;
use crate::config::load::{Declaration, LoadError};
use crate::config::structures::os_reason;
use crate::config::{Config, Mode};
use crate::coordinator::Coordinator;
use crate::core::counters::Counters;
use crate::core::durability::{AwaitedElsewhere, LaterMessages};
use crate::core::feed::Feed;
use crate::core::log::Log;
use crate::core::pubsub::{EventOrder, PubSub};
use crate::core::registry::{Registry, RenameError};
use crate::core::scripts::{ScriptCache, Scripts};
use crate::core::shared::{Evictions, Node, Pause, PerCore, Relisten, Shutdown, log_level, log_role, shard_settings};
use crate::core::slot_use::SlotUses;
use crate::core::spare::SpareBuffers;
use crate::core::{Core, KeyspaceFacts};
use crate::dispatch::Engine;
use crate::dispatch::mesh::{Doorbell, Mesh, meshes};
use crate::exchange::coordinator::{Order, ToCore, ToCores};
use crate::exchange::functions::NewestFunctions;
use crate::exchange::peers::ToPeers;
use crate::exchange::persistence::Persistence;
use crate::exchange::replication::Replication;
use crate::exchange::slots::NewestSlots;
use crate::observe::clock::Moment;
use crate::observe::latency::LatencyMonitor;
use crate::observe::rates::Rates;
use crate::observe::{clock, crash, greeting, log, memory};
use crate::peers;
use crate::peers::cluster::Member;
use crate::peers::executor::Bus;
use crate::reactor::disk::RingDisk;
use crate::reactor::listener::{self, ListenError, ListenOptions, Listener};
use crate::reactor::listening::Listening;
use crate::reactor::runtime::{Entrance, Runtime};
use crate::reactor::{Features, Ring, Wake};
use crate::sentinel::Sentinel;
use crate::system::{oom_score, output, process, scheduling};
use core_affinity::CoreId;
use cpus::Cpus;
use crossbeam_channel::{Receiver, Sender};
use embedded::Embedded;
use kvshard::Shard;
use kvshard::keyspace::KeyHasher;
use kvshard::keyspace::slot::Partition;
use slab::Slab;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// Number of attempts to listen on a port that is in use, and the pause between attempts.
const LISTEN_ATTEMPTS: u32 = 10;
const LISTEN_PAUSE: Duration = Duration::from_millis(50);

/// Runs a node until it is told to end.
pub fn serve(mut launch: Launch) -> ExitCode {
    match prepare(&mut launch) {
        Ok(prepared) => match run(launch, prepared) {
            Ok(()) => ExitCode::SUCCESS,
            Err(message) => {
                log::warning(&message);
                ExitCode::FAILURE
            }
        },
        // There is no log yet, but there may be a terminal.
        Err(message) => {
            output::print_error(&message);
            ExitCode::FAILURE
        }
    }
}

/// The state that is built before the log is opened.
struct Prepared {
    registry: Registry,
    users: Users,
    /// The Sentinel to run: the node itself in Sentinel mode, or one embedded in a data node. `None`: there is neither.
    sentinel: Option<Sentinel>,
}

/// Does the setup that may fail before there is a log, then opens the log. An error is a message for the user.
fn prepare(launch: &mut Launch) -> Result<Prepared, String> {
    let config = &mut launch.config;
    std::env::set_current_dir(&config.dir.0).map_err(|error| format!("Can't chdir to '{}': {error}", config.dir.0.display()))?;
    let registry = named_commands(launch.mode, &launch.declared.renamed_commands).map_err(|error| error.to_string())?;
    let users =
        users::declared(&registry, config, &launch.declared.users, Unknown::Refused).map_err(|error| error.to_string())?;
    let of_sentinel = match launch.mode {
        Mode::Standalone | Mode::Cluster => config.embeds_sentinel().then(|| config.of_embedded_sentinel()),
        Mode::Sentinel => Some(config.clone()),
    };
    let sentinel = of_sentinel.map(|own| peers::sentinel::configured(clock::wall_ms(), &own, &launch.declared.sentinel));
    let sentinel = sentinel.transpose().map_err(|error| error.to_string())?;
    log::set_least(log_level(config));
    log::open(config.logfile.path()).map_err(|error| format!("Can't open the log file: {}", os_reason(&error)))?;
    log::report_panics();
    crash::set_enabled(config.crash_log_enabled);
    crash::report_signals(config.logfile.path()).map_err(|error| format!("Can't handle signals: {}", os_reason(&error)))?;
    log::set_role(log_role(launch.mode, config));
    if config.syslog_enabled {
        log::open_system_log(&config.syslog_ident, config.syslog_facility.number());
    }
    let is_supervised = process::meet_supervisor(&mut config.supervised);
    // Under a service manager the process is already a daemon.
    if config.daemonize && !is_supervised {
        process::daemonize().map_err(|error| format!("Can't become a daemon: {}", os_reason(&error)))?;
    }
    Ok(Prepared { registry, users, sentinel })
}

/// Builds the command registry and applies the `rename-command` lines.
fn named_commands(mode: Mode, renamed: &[Declaration]) -> Result<Registry, LoadError> {
    let mut registry = commands::registry(mode);
    for line in renamed {
        let [from, to] = &line.words[..] else { return Err(LoadError::at(&line.place, "wrong number of arguments")) };
        registry.rename(from, to).map_err(|error| match error {
            RenameError::NoSuchCommand => LoadError::at(&line.place, "No such command in rename-command"),
            RenameError::NameTaken => LoadError::at(&line.place, "Target command name already exists"),
        })?;
    }
    Ok(registry)
}

fn run(launch: Launch, Prepared { registry, users, sentinel }: Prepared) -> Result<(), String> {
    let Launch { mode, config, config_file, cores, coordinator_cpu, notices, declared, .. } = launch;
    greeting::begin(cores);
    kvscript::tell_version(&config.told_version());
    notices.iter().for_each(|notice| log::warning(notice));
    users::tell_disabled(&users);
    let users = users::or_of_file(users, &config, &declared.users)?;
    let mut config = process::fit_limits(config, cores)?;
    if config.disable_thp {
        process::disable_huge_pages();
    }
    process::block_signals();
    let features = Features::probe(config.io_uring_features.names()).map_err(|error| error.to_string())?;
    for (feature, cost) in features.missing() {
        log::notice(&format!("The kernel has no {feature}: {cost}"));
    }
    if let Some(warning) = listener::backlog_warning(config.tcp_backlog) {
        log::warning(&warning);
    }
    let core_ports = CorePorts::configured(&config, cores)?;
    let entrances = Entrances::open(&config, core_ports)?;
    let mut bus = (mode == Mode::Cluster).then(|| open_bus(&config, cores, core_ports)).transpose()?;
    config.replicaof = config.replicaof.or_else(|| bus.as_ref()?.member.primary());
    // A Sentinel is mostly idle, and takes no CPU away from the nodes beside it.
    let cpus = Cpus::choose(if mode.has_data() { cores } else { 0 }, coordinator_cpu);
    let (own, beside) = if mode.has_data() { (None, sentinel) } else { (sentinel, None) };
    let embedded = beside
        .map(|sentinel| Embedded::start(sentinel, &config, &declared.users, config_file.clone(), features, &cpus))
        .transpose()?;
    let files = [write_pidfile(&config), socket_file(&config)];
    greeting::show_place(mode, &config);
    // A failure to set the OOM score is logged, and is not fatal.
    let _refused = oom_score::adjust(&config);
    let (to_coordinator, orders) = crossbeam_channel::unbounded();
    let (replication, to_peers) = Replication::new(peers::executor::new_id(), &config);
    let mut node = new_node(mode, config, config_file, cores, registry, to_coordinator, replication);
    node.users = Mutex::new(Arc::new(users));
    node.slots = bus.as_mut().map(|bus| NewestSlots::new(bus.member.map()));
    let node = Arc::new(node);
    let first = node.relisten.set(relisten(entrances.clone()));
    assert!(first.is_ok(), "nobody else sets it");
    let started = |wake| process::watch_signals(node.clone(), wake);
    let ran =
        run_cores(&node, features, entrances, orders, PeersThread { messages: to_peers, sentinel: own, bus }, cpus, started);
    embedded.into_iter().for_each(Embedded::end);
    ran?;
    for (path, what) in files.into_iter().flatten() {
        log::notice(&format!("Removing the {what} file."));
        let _gone_already = std::fs::remove_file(path);
    }
    let program = if mode.has_data() { "Redis" } else { "Sentinel" };
    log::warning(&format!("{program} is now ready to exit, bye bye..."));
    Ok(())
}

fn listen_options(config: &Config) -> ListenOptions<'_> {
    ListenOptions {
        bind: &config.bind.0,
        port: config.port,
        backlog: config.tcp_backlog,
        mark: config.socket_mark_id,
        unix_socket: (!config.unixsocket.is_empty()).then(|| config.unixsocket.path()),
        unix_socket_mode: config.unixsocketperm,
    }
}

/// Loads the node's cluster state from nodes.conf and opens the listening sockets of the cluster bus.
fn open_bus(config: &Config, cores: usize, core_ports: Option<CorePorts>) -> Result<Bus, String> {
    let member = Member::configured(clock::wall_ms(), config, cores, core_ports)?;
    let port = cluster::bus_port(config);
    let options = ListenOptions { port, unix_socket: None, ..listen_options(config) };
    let listeners = listen(&options).map_err(|_| format!("Failed listening on port {port} (cluster), aborting."))?;
    Ok(Bus { member, listeners: listeners.into_iter().map(Listener::into_socket).collect() })
}

fn listen(options: &ListenOptions<'_>) -> Result<Vec<Listener>, ListenError> {
    // The kernel closes a killed process's sockets only after it has torn down its rings, so an immediate restart can find the
    // port still in use.
    let mut attempts = LISTEN_ATTEMPTS;
    loop {
        let mut warnings = Vec::new();
        let listening = listener::listen(options, &mut |warning| warnings.push(warning.to_owned()));
        attempts -= 1;
        if attempts > 0 && matches!(listening, Err(ListenError::Tcp(_))) {
            thread::sleep(LISTEN_PAUSE);
            continue;
        }
        warnings.iter().for_each(|warning| log::warning(warning));
        return listening;
    }
}

/// The sockets on which a node accepts clients.
#[derive(Clone)]
struct Entrances {
    common: Arc<Listening>,
    /// Each core's own port and sockets, indexed by core. Empty unless `core-ports` is on.
    direct: Vec<(u16, Arc<Listening>)>,
}

impl Entrances {
    fn open(config: &Config, core_ports: Option<CorePorts>) -> Result<Entrances, String> {
        let common = listen(&listen_options(config)).map_err(|error| error.to_string())?;
        let ports = core_ports.into_iter().flat_map(CorePorts::all);
        let direct = ports.map(|port| {
            let options = ListenOptions { port, unix_socket: None, ..listen_options(config) };
            let taken = |_| {
                format!("Failed listening on port {port} (of a core), aborting. core-port-base sets the first of these ports.")
            };
            Ok((port, Arc::new(Listening::new(port, listen(&options).map_err(taken)?))))
        });
        let common = Arc::new(Listening::new(config.port, common));
        Ok(Entrances { common, direct: direct.collect::<Result<_, String>>()? })
    }

    /// The entrances at which `core` accepts. Core 0 also has the common one.
    fn of_core(&self, core: usize) -> Vec<Entrance> {
        let common = (core == 0).then(|| Entrance::common(self.common.clone()));
        common.into_iter().chain(self.direct.get(core).map(|(_, listening)| Entrance::direct(listening.clone()))).collect()
    }
}

/// Builds the callback that reopens the sockets for CONFIG SET of `port` or `bind`. The cores' port numbers do not change.
fn relisten(entrances: Entrances) -> Relisten {
    Box::new(move |config| {
        let of_cores = entrances.direct.iter().map(|(port, listening)| (*port, listening));
        of_cores.chain([(config.port, &entrances.common)]).all(|(port, listening)| {
            let options = ListenOptions { port, ..listen_options(config) };
            listening.replace_tcp(&options, &mut |warning| log::warning(warning)).is_ok()
        })
    })
}

/// A file to remove at shutdown: its path, resolved so that CONFIG SET of `dir` does not affect it, and its name in log messages.
type OwnFile = (PathBuf, &'static str);

fn write_pidfile(config: &Config) -> Option<OwnFile> {
    let path = match (config.pidfile.is_empty(), config.daemonize) {
        (false, _) => config.pidfile.path(),
        (true, true) => Path::new("/var/run/redis.pid"),
        (true, false) => return None,
    };
    // As Redis: a pid file that cannot be written is no reason not to run.
    match std::fs::write(path, format!("{}\n", std::process::id())) {
        Ok(()) => Some((config.dir.resolve(path), "pid")),
        Err(error) => {
            log::warning(&format!("Failed to write PID file: {}", os_reason(&error)));
            None
        }
    }
}

fn socket_file(config: &Config) -> Option<OwnFile> {
    (!config.unixsocket.is_empty()).then(|| (config.dir.resolve(config.unixsocket.path()), "unix socket"))
}

pub fn new_node(
    mode: Mode,
    config: Config,
    config_file: Option<PathBuf>,
    cores: usize,
    registry: Registry,
    to_coordinator: Sender<Order>,
    replication: Replication,
) -> Node {
    let now = clock::wall_ms() / 1000;
    let users = Users::new(registry.for_rules(), &config.requirepass, Unknown::Refused);
    let partition = if config.core_ports { Partition::runs(cores as u16) } else { Partition::single(cores as u16) };
    Node {
        mode,
        cores,
        partition,
        registry,
        config: Mutex::new(Arc::new(config)),
        config_file,
        users: Mutex::new(Arc::new(users)),
        acl_log: Mutex::default(),
        run_id: process::random_hex(40),
        started: Moment::now(),
        next_client_id: AtomicU64::new(1),
        next_ticket: AtomicU64::new(1),
        next_log_ids: Default::default(),
        hot_keys_cpu: Mutex::default(),
        per_core: (0..cores).map(|_| PerCore::default()).collect(),
        monitors: AtomicUsize::new(0),
        tracking_clients: AtomicUsize::new(0),
        migrate_sockets: AtomicUsize::new(0),
        gatherings: AtomicUsize::new(0),
        pause: Pause::default(),
        shutdown: Shutdown::default(),
        persistence: Persistence::new(now),
        replication,
        scripts: ScriptCache::default(),
        functions: NewestFunctions::default(),
        slots: None,
        sentinel_info: Mutex::default(),
        to_coordinator,
        peak_memory: memory::Peak::default(),
        evictions: Evictions::default(),
        startup_memory: AtomicU64::new(0),
        relisten: OnceLock::new(),
    }
}

/// The resources that a core's thread receives after it has created its ring.
struct Assignment {
    mesh: Mesh,
    entrances: Vec<Entrance>,
}

/// The arguments of a core's thread.
struct CoreThread {
    id: usize,
    node: Arc<Node>,
    features: Features,
    hasher: KeyHasher,
    seed: u64,
    inbox: Receiver<ToCore>,
    /// The thread sends its core number here, with its ring's wake handle or the error from creating the ring.
    made: mpsc::Sender<(usize, Result<Wake, String>)>,
    assigned: mpsc::Receiver<Assignment>,
}

impl CoreThread {
    fn run(self) -> Result<(), String> {
        let CoreThread { id, node, features, hasher, seed, inbox, made, assigned } = self;
        let ring = match Ring::new(&features) {
            Ok(ring) => ring,
            Err(error) => {
                let _starter_gone = made.send((id, Err(error.to_string())));
                return Ok(());
            }
        };
        let _starter_gone = made.send((id, Ok(ring.wake_handle())));
        drop(made);
        let Ok(Assignment { mesh, entrances }) = assigned.recv() else { return Ok(()) };
        let engine = Engine::new(new_core(id, &node, hasher, seed, inbox), mesh);
        let ran = Runtime::new(ring, engine, entrances).run();
        node.shutdown.request();
        ran.map_err(|error| format!("core {id}: {error}"))
    }
}

/// The arguments of the thread that serves connections to other nodes.
struct PeersThread {
    messages: Receiver<ToPeers>,
    /// `None`: this is a data node.
    sentinel: Option<Sentinel>,
    /// `None`: the node is not in a cluster.
    bus: Option<Bus>,
}

impl PeersThread {
    fn start(self, node: Arc<Node>, to_cores: ToCores, cpu: Option<CoreId>) -> Result<Thread, String> {
        start(thread_name(&node, "peers"), cpu, move || match self.sentinel {
            Some(sentinel) => {
                let ran = peers::executor::run_sentinel(node.clone(), self.messages, to_cores, sentinel);
                // A Sentinel node is useless without this thread, so shut down if it fails.
                ran.inspect_err(|_| node.shutdown.request())
            }
            None => {
                // If the peers' executor fails, a data node keeps serving its clients.
                peers::executor::run(node, self.messages, to_cores, self.bus).unwrap_or_else(|message| log::warning(&message));
                Ok(())
            }
        })
    }
}

type Thread = JoinHandle<Result<(), String>>;

/// The thread name that tools like top show.
fn thread_name(node: &Node, part: impl Display) -> String {
    let program = if node.is_embedded() { "sentinel" } else { "kvcore" };
    format!("{program}-{part}")
}

/// Starts a thread, pinned to `cpu` if that is given.
fn start(
    name: String,
    cpu: Option<CoreId>,
    body: impl FnOnce() -> Result<(), String> + Send + 'static,
) -> Result<Thread, String> {
    let pinned = move || {
        if let Some(cpu) = cpu {
            core_affinity::set_for_current(cpu);
        }
        body()
    };
    thread::Builder::new().name(name).spawn(pinned).map_err(|error| error.to_string())
}

/// Wakes all cores of a node, so that they notice a shutdown request.
type WakeCores = Box<dyn Fn() + Send>;

/// Runs a node's threads until it ends. `started` is called once they run.
fn run_cores(
    node: &Arc<Node>,
    features: Features,
    entrances: Entrances,
    orders: Receiver<Order>,
    peers: PeersThread,
    cpus: Cpus,
    started: impl FnOnce(WakeCores),
) -> Result<(), String> {
    let seeds = process::random_words();
    let hasher = KeyHasher::new(seeds, node.partition);
    let (made, wakes) = mpsc::channel();
    let (mut threads, mut assignments, mut inboxes) = (Vec::new(), Vec::new(), Vec::new());
    for id in 0..node.cores {
        let (assign, assigned) = mpsc::channel::<Assignment>();
        let (to_core, inbox) = crossbeam_channel::unbounded();
        assignments.push(assign);
        inboxes.push(to_core);
        let (node, hasher, made) = (node.clone(), hasher.clone(), made.clone());
        let core = CoreThread { id, node, features, hasher, seed: seeds[0], inbox, made, assigned };
        threads.push(start(thread_name(&core.node, id), cpus.cores.get(id).copied(), move || core.run())?);
    }
    drop(made);
    let mut all: Vec<(usize, Wake)> = Vec::new();
    for (id, wake) in wakes.iter().take(node.cores) {
        all.push((id, wake?));
    }
    all.sort_by_key(|&(id, _)| id);
    let bells = Arc::new(all.into_iter().map(|(_, wake)| Doorbell::new(wake)).collect::<Vec<_>>());
    node.startup_memory.store(memory::used(), Ordering::Relaxed);
    if let Some(sentinel) = &peers.sentinel {
        // A client may ask before the Sentinel's thread has published anything.
        *node.sentinel_info.lock().unwrap_or_else(PoisonError::into_inner) = sentinel.info(clock::wall_ms());
    }
    if !node.is_embedded() {
        log::notice(&format!("Server initialized: {} cores, {} commands", node.cores, node.registry.len()));
    }
    let to_cores = |inboxes| {
        let to_ring = bells.clone();
        ToCores::new(inboxes, Box::new(move |core: usize| to_ring[core].ring_from_outside()))
    };
    let coordinator = Coordinator { node: node.clone(), orders, to_cores: to_cores(inboxes.clone()), aof: None };
    let coordinator = start_coordinator(coordinator, features, cpus.own)?;
    for (core, mesh) in meshes(node.cores, bells.clone()).into_iter().enumerate() {
        let assignment = Assignment { mesh, entrances: entrances.of_core(core) };
        assignments[core].send(assignment).map_err(|_| "a core ended before it began".to_owned())?;
    }
    let peers = peers.start(node.clone(), to_cores(inboxes), cpus.own)?;
    let to_wake = bells.clone();
    started(Box::new(move || to_wake.iter().for_each(Doorbell::ring_from_outside)));
    let mut result = Ok(());
    for thread in threads {
        let ended = thread.join().unwrap_or_else(|_| Err("a core's thread panicked".to_owned()));
        bells.iter().for_each(Doorbell::ring_from_outside);
        result = result.and(ended);
    }
    node.persistence.give_up.store(true, Ordering::Relaxed);
    let _ended = node.to_coordinator.send(Order::Exit);
    node.replication.tell(ToPeers::Exit);
    result = result.and(peers.join().unwrap_or_else(|_| Err("the thread for other nodes' connections panicked".to_owned())));
    result.and(coordinator.join().unwrap_or_else(|_| Err("the coordinator panicked".to_owned())))
}

/// Starts the coordinator's thread and blocks until it allows the other threads to begin.
fn start_coordinator(coordinator: Coordinator, features: Features, cpu: Option<CoreId>) -> Result<Thread, String> {
    let (barrier, passed) = crossbeam_channel::bounded(0);
    let thread = start(thread_name(&coordinator.node, "coord"), cpu, move || {
        let mut disk = RingDisk::new(&features).map_err(|error| format!("coordinator: {error}"))?;
        // No client is served during the initial load. After it, the coordinator must not delay the cores.
        coordinator.run(&mut disk, barrier, scheduling::yield_to_others)
    })?;
    let _dropped = passed.recv();
    Ok(thread)
}

pub fn new_core(id: usize, node: &Arc<Node>, hasher: KeyHasher, seed: u64, inbox: Receiver<ToCore>) -> Core {
    let config = node.current_config();
    let settings = shard_settings(&config);
    let databases = config.database_count() as usize;
    let new_shard = |salt: u64| Box::new(Shard::new(hasher.clone(), databases, settings.clone(), seed.wrapping_add(salt)));
    let mut core = Core {
        id,
        node: node.clone(),
        config: config.clone(),
        users: node.current_users(),
        connections: Slab::new(),
        by_client: hashbrown::HashMap::new(),
        shard: Some(new_shard(2 * id as u64)),
        scratch: new_shard(2 * id as u64 + 1),
        pubsub: PubSub::default(),
        scripts: Scripts::default(),
        events: EventOrder::default(),
        caches: Default::default(),
        monitors: Vec::new(),
        counters: Counters::new(node.registry.all().len()),
        logs: Default::default(),
        noted_bytes: u64::MAX,
        hot_keys: None,
        noted_nanos: 0,
        slot_uses: SlotUses::default(),
        latency: LatencyMonitor::default(),
        now: clock::wall_ms(),
        spare_output: SpareBuffers::default(),
        to_flush: Vec::new(),
        to_close: Vec::new(),
        to_receive: Vec::new(),
        to_hush: Vec::new(),
        to_move: Vec::new(),
        to_resume: Vec::new(),
        to_unblock: Vec::new(),
        released: Vec::new(),
        lent_facts: KeyspaceFacts::default(),
        lends_keys: false,
        shard_was_busy: false,
        reset_on_return: false,
        rates: Rates::new(clock::wall_ms()),
        log: Log::default(),
        flush_sleep: Duration::ZERO,
        is_cron_paused: false,
        flush_due_ms: None,
        feed: Feed::default(),
        awaited_elsewhere: AwaitedElsewhere::default(),
        later_messages: LaterMessages::default(),
        block_until: None,
        inbox,
        slots_are_new: false,
        closed_slots: Vec::new(),
        to_save: Vec::new(),
        to_rewrite: false,
        loading: false,
        is_replica: false,
        slots: node.slots.as_ref().map(NewestSlots::map),
    };
    core.apply_config(config);
    core
}
