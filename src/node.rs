//! Starting a node, and ending it.

mod cpus;
mod embedded;
mod monitor;
mod progress;
mod threads;
mod users;

use crate::acl::{Unknown, Users};
use crate::cli::Launch;
use crate::commands;
use crate::coordinator::Coordinator;
use crate::core::Core;
use crate::core::registry::{Registry, RenameError};
use crate::core::scripts::ScriptCache;
use crate::core::shared::{AccessControl, Configuration, Process};
use crate::core::shared::{Evictions, Node, Pause, PerCore, Relisten, Shutdown, log_level, log_role};
use crate::core::tiering::{self, Tiering};
use crate::dispatch::Engine;
use crate::dispatch::mesh::{Mailbox, Mesh};
use crate::exchange::coordinator::{Order, ToCore, ToCores};
use crate::exchange::functions::NewestFunctions;
use crate::exchange::peers::ToPeers;
use crate::exchange::persistence::Persistence;
use crate::exchange::replication::Replication;
use crate::exchange::slots::NewestSlots;
use crate::exchange::worker::Worker;
use crate::observe::clock::SteadyMs;
use crate::observe::large_blocks;
use crate::observe::{clock, crash, greeting, log, memory, supervisor, watchdog};
use crate::peers;
use crate::peers::executor::{Bus, Executor};
use crate::peers::member::Member;
use crate::reactor::backend::Backend;
use crate::reactor::disk::RingDisk;
use crate::reactor::idle::IdleHosts;
use crate::reactor::listener::{self, ListenError, ListenOptions, Listener};
use crate::reactor::listening::Listening;
use crate::reactor::runtime::{Access, Entrance, Runtime};
use crate::reactor::{Epoll, Kernel, Ring, Wake};
use crate::resolver;
use crate::system::cpu_set::CpuSet;
use crate::system::{container, huge_pages, limits, oom_score, output, process, scheduling};
use cpus::Cpus;
use crossbeam_channel::{Receiver, Sender};
use embedded::Embedded;
use kvcluster::node::CorePorts;
use kvconfig::load::LoadError;
use kvconfig::structures::os_reason;
use kvconfig::{Config, Mode};
use kvsentinel::Sentinel;
use kvshard::ShardId;
use kvshard::keyspace::KeyHasher;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;
use threads::{Ready, Thread, exit_on_error};

/// Number of attempts to listen on a port that is in use, and the pause between attempts.
const LISTEN_ATTEMPTS: u32 = 10;
const LISTEN_PAUSE: Duration = Duration::from_millis(50);

/// Runs a node until it is told to end.
pub(crate) fn serve(mut launch: Launch) -> ExitCode {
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
    let dir = &launch.config.dir.0;
    std::env::set_current_dir(dir).map_err(|error| format!("Can't chdir to '{}': {error}", dir.display()))?;
    let registry = named_commands(launch).map_err(|error| error.to_string())?;
    let config = &mut launch.config;
    let users = users::declared(&registry, config, &launch.declared, Unknown::Refused).map_err(|error| error.to_string())?;
    let of_sentinel = match launch.mode {
        Mode::Standalone | Mode::Cluster => config.embeds_sentinel().then(|| config.of_embedded_sentinel()),
        Mode::Sentinel => Some(config.clone()),
    };
    let sentinel = of_sentinel.map(|own| peers::sentinel::configured(SteadyMs::now().0, &own, &launch.declared.sentinel));
    let sentinel = sentinel.transpose().map_err(|error| error.to_string())?;
    log::set_least(log_level(config));
    log::set_formats(config.log_format, config.log_timestamp_format);
    log::hide_user_data(config.hide_user_data_from_log);
    log::open(config.logfile.path()).map_err(|error| format!("Can't open the log file: {}", os_reason(&error)))?;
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
fn named_commands(launch: &Launch) -> Result<Registry, LoadError> {
    let mut registry = commands::registry_in(launch.mode, launch.config.redis_version);
    for line in &launch.declared.renamed_commands {
        let [from, to] = &line.words[..] else { return Err(LoadError::at(&line.location, "wrong number of arguments")) };
        registry.rename(from, to).map_err(|error| match error {
            RenameError::NoSuchCommand => LoadError::at(&line.location, "No such command in rename-command"),
            RenameError::NameTaken => LoadError::at(&line.location, "Target command name already exists"),
        })?;
    }
    Ok(registry)
}

fn run(launch: Launch, Prepared { registry, users, sentinel }: Prepared) -> Result<(), String> {
    let Launch { mode, config, config_file, cores, coordinator_cpu, notices, declared, .. } = launch;
    greeting::begin(cores, config.redis_version);
    notices.iter().for_each(|notice| log::warning(notice));
    users::tell_disabled(&users);
    let users = users::or_of_file(users, &config, &declared)?;
    users::check_default(&users, &config, &declared)?;
    let mut config = limits::fit_clients(config, cores)?;
    limits::raise_soft_limits();
    let has_huge_pages = huge_pages::prepare(config.disable_thp || !mode.has_data());
    process::block_signals();
    if supervisor::is_service() {
        Thread::start_plain("supervisor".to_owned(), None, || supervisor::send_queued())?;
    }
    Thread::start_plain("watchdog".to_owned(), None, || watchdog::run())?;
    if has_huge_pages {
        Thread::start_plain("huge-pages".to_owned(), None, || huge_pages::run())?;
    }
    let backend = Backend::choose(&config)?;
    let of_memory = container::memory_warning(config.maxmemory).filter(|_| mode.has_data());
    listener::backlog_warning(config.tcp_backlog).into_iter().chain(of_memory).for_each(|warning| log::warning(&warning));
    let core_ports = CorePorts::configured(&config, cores)?;
    let tls = crate::tls::Current::configured(&config)?;
    let entrances = Entrances::open(&config, core_ports)?;
    let for_metrics = monitor::open(&config)?;
    let mut bus = (mode == Mode::Cluster).then(|| open_bus(&config, cores, core_ports)).transpose()?;
    config.replicaof = config.replicaof.or_else(|| bus.as_ref()?.member.primary());
    // A Sentinel is mostly idle, and takes no CPU away from the nodes beside it.
    let cpus = Cpus::choose(if mode.has_data() { cores } else { 0 }, coordinator_cpu, &config);
    start_resolver(cpus.own)?;
    let (own, beside) = if mode.has_data() { (None, sentinel) } else { (sentinel, None) };
    let embedded = beside
        .map(|sentinel| Embedded::start(sentinel, &config, &users, config_file.clone(), backend.clone(), tls.clone(), &cpus))
        .transpose()?;
    let tiering = if mode.has_data() { Tiering::open(&config, cores, tiering::file::THREADS)? } else { None };
    let tier_file = tiering.as_ref().map(|tiering| (tiering.file.path().to_owned(), "tier's"));
    let files = [write_pidfile(&config), socket_file(&config), tier_file];
    greeting::show_endpoint(mode, &config);
    // A failure to set the OOM score is logged, and is not fatal.
    let _refused = oom_score::adjust(&config);
    let (to_coordinator, orders) = crossbeam_channel::unbounded();
    let (mut replication, to_peers) = Replication::new(peers::executor::new_id(), &config);
    if mode == Mode::Standalone {
        peers::confirmation::recall(&mut replication, &config);
    }
    let mut node = new_node(mode, config, config_file, cores, registry, to_coordinator, replication);
    node.access = AccessControl::new(users);
    node.tls = tls;
    node.tiering = tiering;
    node.slots = bus.as_mut().map(|bus| NewestSlots::new(bus.member.map()));
    let node = Arc::new(node);
    node.configuration.set_relisten(relisten(entrances.clone()));
    if let Some(embedded) = &embedded {
        embedded.follow(&node);
    }
    let (to_sentinel, own_cpu) = (embedded.as_ref().map(Embedded::to_core), cpus.own);
    let started = |to_cores: ToCores| {
        if let Some(listeners) = for_metrics {
            monitor::start(listeners, node.clone(), to_cores.clone(), to_sentinel, own_cpu)?;
        }
        progress::start(&node, own_cpu)?;
        let (node, wake) = (node.clone(), move || to_cores.wake_all());
        Thread::start_plain("signals".to_owned(), None, move || process::watch_signals(&node, wake)).map(drop)
    };
    let ran = run_cores(&node, backend, entrances, orders, PeersThread { messages: to_peers, sentinel: own, bus }, cpus, started);
    embedded.into_iter().for_each(Embedded::end);
    node.audit.report_dropped(crate::observe::clock::SteadyMs::MAX);
    ran?;
    for (path, what) in files.into_iter().flatten() {
        log::notice(&format!("Removing the {what} file."));
        let _gone_already = std::fs::remove_file(path);
    }
    let program = if mode.has_data() { "Redis" } else { "Sentinel" };
    log::warning(&format!("{program} is now ready to exit, bye bye..."));
    Ok(())
}

fn start_resolver(cpu: Option<CpuSet>) -> Result<(), String> {
    resolver::open();
    (0..resolver::THREADS).try_for_each(|_| {
        let serve = || {
            resolver::serve();
            Ok(())
        };
        Thread::start_plain("resolver".to_owned(), cpu, serve).map(drop)
    })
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
    let member = Member::configured(SteadyMs::now().0, process::random_words()[0], config, cores, core_ports)?;
    let port = kvcluster::bus_port(config);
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
    /// Those of `tls-port`.
    secure: Arc<Listening>,
    /// Each core's own port and sockets, indexed by core. Empty unless `core-ports` is on.
    direct: Vec<(u16, Arc<Listening>)>,
}

impl Entrances {
    fn open(config: &Config, core_ports: Option<CorePorts>) -> Result<Entrances, String> {
        let open = |options: &ListenOptions<'_>| match listen(options) {
            Err(ListenError::Nowhere) => Ok(Vec::new()),
            opened => opened.map_err(|error| error.to_string()),
        };
        let common = open(&listen_options(config))?;
        let secure = open(&ListenOptions { port: config.tls_port, unix_socket: None, ..listen_options(config) })?;
        if common.is_empty() && secure.is_empty() {
            return Err(ListenError::Nowhere.to_string());
        }
        if !config.unixsocket.is_empty() && !config.unixsocketgroup.is_empty() {
            let given = listener::give_to_group(config.unixsocket.path(), &config.unixsocketgroup);
            given.map_err(|error| {
                format!(
                    "Failed to give the Unix socket to the group '{}': {}",
                    config.unixsocketgroup.escape_ascii(),
                    os_reason(&error)
                )
            })?;
        }
        let ports = core_ports.into_iter().flat_map(CorePorts::all);
        let direct = ports.map(|port| {
            let options = ListenOptions { port, unix_socket: None, ..listen_options(config) };
            let taken = |_| {
                format!("Failed listening on port {port} (of a core), aborting. core-port-base sets the first of these ports.")
            };
            Ok((port, Arc::new(Listening::new(port, listen(&options).map_err(taken)?))))
        });
        let (common, secure) = (Arc::new(Listening::new(config.port, common)), Arc::new(Listening::new(config.tls_port, secure)));
        Ok(Entrances { common, secure, direct: direct.collect::<Result<_, String>>()? })
    }

    /// The entrances at which `core` accepts. Core 0 also has those of the whole node.
    fn of_core(&self, core: ShardId) -> Vec<Entrance> {
        let of_node =
            [(&self.common, Access::Common), (&self.secure, Access::Tls)].into_iter().filter(|_| core == ShardId::FIRST);
        let own = self.direct.get(core.index()).map(|(_, listening)| (listening, Access::Direct));
        of_node.chain(own).map(|(listening, access)| Entrance::new(listening.clone(), access)).collect()
    }
}

/// Builds the callback that reopens the sockets for CONFIG SET of `port`, `tls-port` or `bind`. The cores' port numbers do not change.
fn relisten(entrances: Entrances) -> Relisten {
    Box::new(move |config| {
        let of_cores = entrances.direct.iter().map(|(port, listening)| (*port, listening));
        of_cores.chain([(config.port, &entrances.common), (config.tls_port, &entrances.secure)]).all(|(port, listening)| {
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

pub(crate) fn new_node(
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
    let partition = config.partition(cores as u16);
    Node {
        mode,
        cores,
        partition,
        layout: crate::core::layout::Layout::new(partition),
        registry,
        configuration: Configuration::new(config, config_file),
        access: AccessControl::new(users),
        tls: Default::default(),
        process: Process::new(process::random_hex(40)),
        audit: Default::default(),
        diagnostics: Default::default(),
        long_scripts: Default::default(),
        per_core: (0..cores).map(|_| PerCore::default()).collect(),
        channels: Default::default(),
        clients: Default::default(),
        pause: Pause::default(),
        shutdown: Shutdown::default(),
        persistence: Persistence::new(now),
        replication,
        scripts: ScriptCache::default(),
        functions: NewestFunctions::default(),
        search: crate::core::search::NodeSearch::new(process::random_words()),
        slots: None,
        to_coordinator,
        worker: Worker::default(),
        evictions: Evictions::default(),
        defrag: Default::default(),
        tiering: None,
        full_logs: Default::default(),
        order: crate::exchange::order::CommitOrder::new(cores),
    }
}

/// The resources that a core's thread receives after it has created its ring.
struct Assignment {
    mesh: Mesh,
    idle: IdleHosts,
    entrances: Vec<Entrance>,
}

/// The arguments of a core's thread.
struct CoreThread {
    id: ShardId,
    node: Arc<Node>,
    backend: Backend,
    hasher: KeyHasher,
    seed: u64,
    inbox: Receiver<ToCore>,
    assigned: mpsc::Receiver<Assignment>,
}

impl CoreThread {
    fn run(self, ready: Ready<'_, Wake>) -> Result<(), String> {
        if let Some(ring) = self.backend.try_io_uring(Ring::new)? {
            ready.tell(ring.wake_handle());
            return self.run_on(ring);
        }
        let epoll = Epoll::new().map_err(|error| limits::explain(&error))?;
        self.node.process.cores_on_epoll.add(1);
        ready.tell(epoll.wake_handle());
        self.run_on(epoll)
    }

    fn run_on(self, kernel: impl Kernel) -> Result<(), String> {
        let CoreThread { id, node, hasher, seed, inbox, assigned, .. } = self;
        let Ok(Assignment { mesh, idle, entrances }) = assigned.recv() else { return Ok(()) };
        let engine = Engine::new(Core::new(id, &node, hasher, seed, inbox), mesh);
        let ran = Runtime::new(kernel, engine, idle, entrances).run();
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
    /// Starts the thread. It begins its work when `begin` gets a message, and ends if `begin` is dropped instead.
    fn start(
        self,
        node: Arc<Node>,
        backend: Backend,
        to_cores: ToCores,
        cpu: Option<CpuSet>,
        begin: Receiver<()>,
    ) -> Result<Thread, String> {
        let started = Thread::start(thread_name(&node, "peers"), cpu, move |ready| {
            let executor = Executor::new(&node, &backend)?;
            ready.tell(());
            exit_on_error(match (begin.recv(), self.sentinel) {
                (Err(_), _) => Ok(()),
                (Ok(()), Some(sentinel)) => peers::executor::run_sentinel(executor, node, self.messages, to_cores, sentinel),
                (Ok(()), None) => peers::executor::run(executor, node, self.messages, to_cores, self.bus),
            })
        });
        started.map(|(thread, ())| thread)
    }
}

/// The thread name that tools like top show.
fn thread_name(node: &Node, part: impl Display) -> String {
    let program = if node.is_embedded() { "sentinel" } else { "kvcore" };
    format!("{program}-{part}")
}

/// Runs a node's threads until it ends. `started` is called once all have what they need, before any begins its work.
fn run_cores(
    node: &Arc<Node>,
    backend: Backend,
    entrances: Entrances,
    orders: Receiver<Order>,
    peers: PeersThread,
    cpus: Cpus,
    started: impl FnOnce(ToCores) -> Result<(), String>,
) -> Result<(), String> {
    let seeds = process::random_words();
    let hasher = KeyHasher::new(seeds, node.partition);
    let (mut threads, mut assignments, mut inboxes, mut mailboxes) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for id in ShardId::all(node.cores) {
        let (assign, assigned) = mpsc::channel::<Assignment>();
        let (to_core, inbox) = crossbeam_channel::unbounded();
        let core = CoreThread {
            id,
            node: node.clone(),
            backend: backend.clone(),
            hasher: hasher.clone(),
            seed: seeds[0],
            inbox,
            assigned,
        };
        let (thread, wake) = Thread::start(thread_name(node, id), cpus.of_core(id.index()), |ready| core.run(ready))?;
        threads.push(thread);
        assignments.push(assign);
        inboxes.push(to_core);
        mailboxes.push(Mailbox::new(wake));
    }
    let (mailboxes, idle): (Arc<[Mailbox]>, _) = (mailboxes.into(), IdleHosts::new(node.cores));
    open_accounts(node);
    if let Some(sentinel) = &peers.sentinel {
        // A client may ask before the Sentinel's thread has published anything.
        node.process.set_sentinel_info(sentinel.info(SteadyMs::now().0));
    }
    let to_ring = mailboxes.clone();
    let to_cores = ToCores::new(inboxes, Arc::new(move |core: ShardId| to_ring[core].ring_from_outside()));
    let [(begin_peers, peers_begin), (begin_coordinator, coordinator_begins)] = [(); 2].map(|()| crossbeam_channel::bounded(1));
    let peers = peers.start(node.clone(), backend.clone(), to_cores.clone(), cpus.own, peers_begin)?;
    start_worker(node.clone(), to_cores.clone(), cpus.own)?;
    let coordinator = Coordinator::new(node.clone(), orders, to_cores.clone());
    let (coordinator, barrier) = start_coordinator(coordinator, backend, cpus.own, coordinator_begins)?;
    started(to_cores)?;
    if !node.is_embedded() {
        threads::check_spare(node.cores + 2)?;
        log::notice(&format!("Server initialized: {} cores, {} commands", node.cores, node.registry.len()));
    }
    let (_waits, _dropped) = (begin_coordinator.send(()), barrier.recv());
    for (core, assign) in ShardId::all(node.cores).zip(&assignments) {
        let (mesh, idle) = (Mesh::new(core, mailboxes.clone()), idle.clone());
        assign
            .send(Assignment { mesh, idle, entrances: entrances.of_core(core) })
            .map_err(|_| "a core ended before it began".to_owned())?;
    }
    let _waits = begin_peers.send(());
    let mut result = Ok(());
    for thread in threads {
        result = result.and(thread.join());
        mailboxes.iter().for_each(Mailbox::ring_from_outside);
    }
    node.persistence.give_up.store(true, Ordering::Relaxed);
    let _ended = node.to_coordinator.send(Order::Exit);
    node.replication.tell(ToPeers::Exit);
    node.worker.end();
    result.and(peers.join()).and(coordinator.join())
}

/// Records the memory of the empty node, and sets the budgets for the first load. An embedded Sentinel shares those of its node.
fn open_accounts(node: &Node) {
    if !node.is_embedded() {
        let config = node.current_config();
        kvheap::budget::note_startup();
        memory::set_limits(config.maxmemory, config.headroom_bytes());
    }
}

/// Starts the worker's thread. Nobody waits for its end: its results are of no use by then.
fn start_worker(node: Arc<Node>, to_cores: ToCores, cpu: Option<CpuSet>) -> Result<(), String> {
    let started = Thread::start_plain(thread_name(&node, "worker"), cpu, move || {
        large_blocks::free_in_slices();
        node.worker.run(&to_cores);
        Ok(())
    });
    started.map(drop)
}

/// Starts the coordinator's thread, which waits for a message in `begin`. The returned channel is disconnected when the other
/// threads may begin.
fn start_coordinator(
    coordinator: Coordinator,
    backend: Backend,
    cpu: Option<CpuSet>,
    begin: Receiver<()>,
) -> Result<(Thread, Receiver<()>), String> {
    Thread::start(thread_name(&coordinator.node, "coord"), cpu, move |ready| {
        let mut disk = RingDisk::new(&backend)?;
        let (barrier, passed) = crossbeam_channel::bounded(0);
        ready.tell(passed);
        // No client is served during the initial load. After it, the coordinator must not delay the cores.
        begin.recv().map_or(Ok(()), |()| coordinator.run(&mut disk, barrier, scheduling::yield_to_others))
    })
}
