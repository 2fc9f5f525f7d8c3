//! One life of a simulated node, from its start to its end: what `node::serve` does, with coroutines for threads and the simulated kernel.

use super::kernel::{SimulatedKernel, World};
use super::network::{Event, Way};
use super::oracle::command_of;
use super::random::Random;
use crate::commands;
use crate::core::Core;
use crate::core::registry::Registry;
use crate::core::session::Session;
use crate::core::shared::Node;
use crate::core::tiering::Tiering;
use crate::core::trace;
use crate::coroutines::node::{Started, Surroundings, listen, start};
use crate::coroutines::{self, Thread, Wait, pause};
use crate::dispatch::Engine;
use crate::dispatch::mesh::{Mailbox, Mesh};
use crate::exchange::coordinator::{Order, ToCore, ToCores};
use crate::exchange::peers::ToPeers;
use crate::exchange::replication::Replication;
use crate::exchange::slots::NewestSlots;
use crate::node::new_node;
use crate::observe::clock::SteadyMs;
use crate::observe::clock::simulated::{WORKED, now};
use crate::observe::story;
use crate::peers::Peers;
use crate::peers::member::Member;
use crate::peers::relay::SharedPeers;
use crate::peers::transport::Owner;
use crate::persistence::disk::FileLayer;
use crate::reactor::Wake;
use crate::reactor::runtime::{Access, Entrance};
use crate::wait;
use crossbeam_channel::{Receiver, TryRecvError};
use kvconfig::{Config, Mode};
use kvreplication::history::ReplId;
use kvshard::command::ArgsBuf;
use kvshard::keyspace::{ClientId, KeyHasher};
use kvshard::{Shard, ShardId};
use send_wrapper::SendWrapper;
use std::cell::RefCell;
use std::fs::File;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

/// Interval between ticks of `Peers`.
const TICK: Duration = Duration::from_millis(100);
/// In stories, each node's thread numbers start at a multiple of this.
const ACTORS: usize = 10;

/// The command registry. It is built only once, because building it takes longer than the rest of a simulated start.
pub(crate) static REGISTRY: LazyLock<Registry> = LazyLock::new(|| commands::registry(Mode::Standalone));
static CLUSTER_REGISTRY: LazyLock<Registry> = LazyLock::new(|| commands::registry(Mode::Cluster));

pub(crate) struct Life {
    pub node: Arc<Node>,
    /// The cores' threads first, then those of the whole node.
    threads: Vec<Thread>,
    /// The CPU time of each core, and whether it is busy now.
    worked: Vec<(Duration, bool)>,
    wakes: Vec<Wake>,
    /// For each core: it has a script of another core's client under way, as of its last turn.
    pub has_sent_scripts: Vec<bool>,
    cores: usize,
    /// Whether clients talk to this node. If so, its shards report what they do to the oracle.
    pub is_traced: bool,
    /// No core ever counts as busy, so connections stay on the first.
    pub has_no_load: bool,
    /// The offset added to this node's thread numbers in stories.
    first_actor: usize,
    /// A thread that is not scheduled while any other is runnable.
    starved: Option<usize>,
    /// The process's working directory.
    folder: Rc<File>,
    /// The error with which the coordinator stopped the node, if any.
    failure: Rc<RefCell<Option<String>>>,
}

impl Life {
    /// Starts a node from the files on the world's disk.
    pub(crate) fn begin(world: &Rc<RefCell<World>>, mut config: Config, cores: usize) -> Life {
        let (folder, first_actor) = (world.borrow().disk.root(), ACTORS * usize::from(world.borrow().port - 1));
        let folder = Rc::new(File::open(folder).expect("a folder"));
        coroutines::enter(&folder);
        world.borrow_mut().begin(cores);
        let seeds = [(); 4].map(|()| world.borrow_mut().random.next());
        let mut member = config.cluster_enabled.then(|| join(&mut world.borrow_mut(), &config, cores));
        config.replicaof = config.replicaof.or_else(|| member.as_ref()?.primary());
        let (to_coordinator, orders) = crossbeam_channel::unbounded();
        let (replication, to_peers) = Replication::new(new_id(&mut world.borrow_mut().random), &config);
        let (mode, registry) = if member.is_some() { (Mode::Cluster, &CLUSTER_REGISTRY) } else { (Mode::Standalone, &REGISTRY) };
        let mut node = new_node(mode, config, None, cores, Registry::clone(registry), to_coordinator, replication);
        node.slots = member.as_mut().map(|member| NewestSlots::new(member.map()));
        node.tls = world.borrow().tls.clone();
        node.tiering = Tiering::open(&node.current_config(), cores, 0).expect("the tier's file");
        // A Sentinel chooses among equal replicas by their run ids.
        node.process = crate::core::shared::Process::new(format!("{:040x}", seeds[0]));
        node.search = crate::core::search::NodeSearch::new([seeds[0]; 4]);
        let (node, entrances, outside) = (Arc::new(node), entrances(&mut world.borrow_mut()), world.clone());
        let surroundings = Surroundings {
            kernel: |core: ShardId| SimulatedKernel::new(core.index(), world.clone()),
            disk: SlowDisk { world: SendWrapper::new(world.clone()) },
            peers: move |node, to_cores| run_peers(node, &to_peers, to_cores, member.map(|member| *member), &outside),
            entrances,
            seeds,
        };
        let Started { threads, wakes, failure } = start(&node, orders, surroundings);
        let (worked, has_sent_scripts) = (vec![(Duration::ZERO, false); cores], vec![false; cores]);
        Life {
            node,
            threads,
            worked,
            wakes,
            has_sent_scripts,
            cores,
            is_traced: false,
            has_no_load: false,
            first_actor,
            starved: None,
            folder,
            failure,
        }
    }

    /// Collects the runnable threads.
    pub(crate) fn ready(&self, world: &World, ready: &mut Vec<usize>) {
        let is_ready = |&thread: &usize| {
            let is_due = |until: Option<_>| until.is_some_and(|until| until <= now());
            !self.threads[thread].has_ended()
                && match self.threads[thread].wait {
                    Wait::Turn => true,
                    Wait::Change(_) if thread == self.cores && world.network.has_events() => true,
                    Wait::Change(until) => is_due(until),
                    Wait::Kernel(until) => is_due(until) || world.has_completions(thread) || self.wakes[thread].is_rung(),
                }
        };
        ready.extend((0..self.threads.len()).filter(is_ready));
        if ready.len() > 1 {
            ready.retain(|&thread| self.starved != Some(thread));
        }
    }

    /// Collects the threads that poll for a change. The scheduler cannot tell whether they are runnable.
    pub(crate) fn looking(&self, looking: &mut Vec<usize>) {
        let looks = |&thread: &usize| !self.threads[thread].has_ended() && matches!(self.threads[thread].wait, Wait::Change(_));
        looking.extend((0..self.threads.len()).filter(looks));
    }

    /// The number of the peers thread.
    pub(crate) fn peers_thread(&self) -> usize {
        self.cores
    }

    /// The earliest time at which a thread's wait times out.
    pub(crate) fn next_deadline(&self) -> Option<Duration> {
        let running = self.threads.iter().filter(|thread| !thread.has_ended());
        let deadlines = running.filter_map(|thread| match thread.wait {
            Wait::Turn => None,
            Wait::Change(until) | Wait::Kernel(until) => until,
        });
        deadlines.min()
    }

    /// Adds `passed` to the CPU time of the busy cores, which makes them move connections. Occasionally changes which cores are
    /// busy and which thread is starved.
    pub(crate) fn work(&mut self, random: &mut Random, passed: Duration) {
        super::layout::perhaps_switch(&self.node, random);
        if random.chance(10) {
            self.starved = random.chance(30).then(|| random.below(self.threads.len()));
        }
        for (worked, is_busy) in &mut self.worked {
            *is_busy ^= random.chance(1);
            *worked += if *is_busy && !self.has_no_load { passed } else { Duration::ZERO };
        }
    }

    pub(crate) fn run(&mut self, thread: usize) {
        if thread < self.cores {
            self.wakes[thread].take_rung();
            WORKED.set(self.worked[thread].0);
        }
        // A core too may write nodes.conf, when it takes a step of the peers thread.
        coroutines::enter(&self.folder);
        let oracle = if self.is_traced { None } else { trace::set(None) };
        story::acts(Some(self.first_actor + thread));
        self.threads[thread].run();
        story::acts(None);
        if let Some(has) = trace::HAS_SENT_SCRIPTS.take() {
            self.has_sent_scripts[thread] = has;
        }
        if !self.is_traced {
            trace::set(oracle);
        }
        if thread < self.cores && self.threads[..self.cores].iter().all(Thread::has_ended) {
            self.node.persistence.give_up.store(true, Ordering::Relaxed);
            let _ended = self.node.to_coordinator.send(Order::Exit);
            self.node.replication.tell(ToPeers::Exit);
            self.node.worker.end();
        }
    }

    /// Whether the data set is loaded and, with `appendonly`, logging has begun. Before that a disk fault aborts the start, as in
    /// redis-server.
    pub(crate) fn has_begun(&self) -> bool {
        let persistence = &self.node.persistence;
        let is_logged = persistence.logging.load(Ordering::Relaxed) || !self.node.current_config().appendonly;
        is_logged && !persistence.phase().is_loading()
    }

    /// Describes what each thread waits for.
    pub(crate) fn shown(&self) -> String {
        let running = self.threads.iter().enumerate().filter(|(_, thread)| !thread.has_ended());
        running.map(|(number, thread)| format!("thread {number}: {:?}", thread.wait)).collect::<Vec<_>>().join("\n")
    }

    /// Whether the last save has failed, and no change makes another one due. As in Redis, the node then answers -MISCONF until a client saves.
    pub(crate) fn needs_a_save(&self) -> bool {
        self.node.persistence.rdb_failed.load(Ordering::Relaxed) && self.node.unsaved_changes() == 0
    }

    /// `None` while the node runs. Afterwards its result, with the reason if it failed.
    pub(crate) fn end(&self) -> Option<Result<(), String>> {
        let has_ended = self.threads.iter().all(Thread::has_ended);
        has_ended.then(|| self.failure.borrow().clone().map_or(Ok(()), Err))
    }
}

/// Loads nodes.conf from the current folder, and opens the cluster bus. A coroutine can capture only small values, hence the box.
fn join(world: &mut World, config: &Config, cores: usize) -> Box<Member> {
    world.network.has_bus = true;
    let member = Member::configured(SteadyMs::now().0, world.random.next(), config, cores, None);
    Box::new(member.expect("a node can read its own nodes.conf"))
}

/// Opens the node's listening sockets in the current folder. A second Unix socket stands for `tls-port`.
fn entrances(world: &mut World) -> Vec<Entrance> {
    // A socket's path shows in CLIENT LIST, so it must be the same in every run.
    let secure = world.tls.get().map(|_| listen("tls-socket"));
    world.tls_listener = secure.as_ref().map(|secure| secure.listeners()[0].fd());
    let secure = secure.map(|secure| Entrance::new(secure, Access::Tls));
    [Entrance::new(listen("socket"), Access::Common)].into_iter().chain(secure).collect()
}

/// Runs a command on a shard, at the time 0.
pub(crate) fn run_on(shard: &mut Shard, line: &str) {
    let args = ArgsBuf::from_line(line);
    shard.execute(Session::NOBODY.request(command_of(args.args().at(0)), args.args(), 0), &mut Vec::new());
}

/// The shared state of a node without threads, and the receiver of its messages to `Peers`.
pub(crate) fn bare_node(config: Config, cores: usize) -> (Arc<Node>, Receiver<ToPeers>) {
    let (replication, to_peers) = Replication::new(new_id(&mut Random::new(1)), &config);
    let node = new_node(Mode::Standalone, config, None, cores, REGISTRY.clone(), crossbeam_channel::unbounded().0, replication);
    (Arc::new(node), to_peers)
}

/// The mesh of a node's only core.
pub(crate) fn lone_mesh() -> Mesh {
    Mesh::new(ShardId::FIRST, Arc::new([Mailbox::new(Wake::simulated())]))
}

/// Builds the engine of a one-core node for tests of single steps, and the receiver of its messages to `Peers`.
pub(crate) fn lone_engine() -> (Engine, Receiver<ToPeers>) {
    let ([engine], to_peers) = engines();
    (engine, to_peers)
}

/// Like [`lone_engine`], for a node with several cores.
pub(crate) fn engines<const CORES: usize>() -> ([Engine; CORES], Receiver<ToPeers>) {
    let (node, to_peers) = bare_node(Config::default(), CORES);
    let mailboxes: Arc<[Mailbox]> = ShardId::all(CORES).map(|_| Mailbox::new(Wake::simulated())).collect();
    let hasher = KeyHasher::new([1, 2, 3, 4], node.partition);
    let engine = |id| {
        Engine::new(Core::new(id, &node, hasher.clone(), 1, crossbeam_channel::unbounded().1), Mesh::new(id, mailboxes.clone()))
    };
    (std::array::from_fn(ShardId::at).map(engine), to_peers)
}

impl Drop for Life {
    /// Simulates killing the process.
    fn drop(&mut self) {
        coroutines::enter(&self.folder);
        let oracle = trace::set(None);
        self.threads.clear();
        trace::set(oracle);
    }
}

/// The simulated counterpart of `peers::executor`.
fn run_peers(
    node: Arc<Node>,
    messages: &Receiver<ToPeers>,
    to_cores: ToCores,
    member: Option<Member>,
    world: &Rc<RefCell<World>>,
) {
    let mut ids = Random::new(world.borrow_mut().random.next());
    let mut random = Random::new(world.borrow_mut().random.next());
    let disk = Box::new(SlowDisk { world: SendWrapper::new(world.clone()) });
    let way = Way(SendWrapper::new(world.clone()));
    let peers = Peers::new(SteadyMs::now().0, node.clone(), to_cores.clone(), move || new_id(&mut ids), way, disk, member);
    let shared = SharedPeers::offer(peers, messages.clone());
    let mailbox = node.replication.mailbox();
    let mut tick = now() + TICK;
    loop {
        let left = shared.take_left();
        let mut peers = shared.lock();
        if left.is_none() {
            let event = world.borrow_mut().network.next_event(|connection| peers.wants_bytes(connection));
            if let Some((connection, event)) = event {
                peers.read_lent();
                match event {
                    Event::Received(bytes) if peers.is_in_step(connection) && random.chance(50) => {
                        world.borrow_mut().network.lent = Some((connection, bytes));
                        to_cores.tell(ShardId::FIRST, ToCore::ReadLinks(None));
                    }
                    event => tell(&mut peers, connection, event),
                }
                continue;
            }
        }
        match left.map_or_else(|| messages.try_recv(), Ok) {
            Ok(ToPeers::Exit) | Err(TryRecvError::Disconnected) => return peers.close(),
            Ok(ToPeers::Sleep(pause)) => wait::sleep(pause),
            Ok(message) => peers.take(SteadyMs::now().0, message),
            Err(TryRecvError::Empty) if now() >= tick => {
                peers.tick(SteadyMs::now().0);
                tick = now() + TICK;
            }
            Err(TryRecvError::Empty) => {
                if let Some(place) = peers.end_round() {
                    peers.note_sent(place);
                }
                drop(peers);
                mailbox.sleep(false);
                pause(Wait::Change(Some(tick)));
                mailbox.awake();
            }
        }
    }
}

fn tell(peers: &mut Peers<Way>, connection: ClientId, event: Event) {
    let now = SteadyMs::now().0;
    match event {
        Event::Connected(ends) => peers.connected(now, connection, Ok(ends)),
        Event::Accepted(ends) => peers.accepted(now, connection, &ends),
        Event::Refused => peers.connected(now, connection, Err("Connection refused".to_owned())),
        Event::Received(bytes) => peers.received(now, connection, &bytes),
        Event::Sent(bytes) => peers.sent(now, connection, bytes),
        Event::Closed => peers.closed(now, connection, "Connection reset by peer"),
    }
}

fn new_id(random: &mut Random) -> ReplId {
    let mut bytes = [0; 20];
    bytes.chunks_mut(8).for_each(|part| part.copy_from_slice(&random.next().to_le_bytes()[..part.len()]));
    ReplId::from_random(bytes)
}

/// The disk of the coordinator and of `Peers`. Each operation may yield to other threads first.
struct SlowDisk {
    world: SendWrapper<Rc<RefCell<World>>>,
}

impl SlowDisk {
    fn work<T>(&self, operation: impl FnOnce(&mut World) -> io::Result<T>) -> io::Result<T> {
        if std::thread::panicking() {
            // The thread is unwinding because its process was killed, so destructors must not clean up files.
            return Err(io::Error::from_raw_os_error(libc::EIO));
        }
        let turns = self.world.borrow_mut().random.below(4);
        (0..turns).for_each(|_| pause(Wait::Turn));
        operation(&mut self.world.borrow_mut())
    }
}

impl FileLayer for SlowDisk {
    fn create(&mut self, path: &Path) -> io::Result<File> {
        self.work(|world| world.disk.create(path))
    }

    fn write(&mut self, file: &File, bytes: Vec<u8>, offset: u64) -> (Vec<u8>, io::Result<()>) {
        let written = self.work(|World { disk, random, .. }| disk.write(random, file, &bytes, offset));
        (bytes, written)
    }

    fn sync(&mut self, file: &File) -> io::Result<()> {
        self.work(|world| world.disk.sync(file, None))
    }

    fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        self.work(|world| world.disk.rename(from, to))
    }

    fn remove(&mut self, path: &Path) -> io::Result<()> {
        self.work(|world| world.disk.remove(path))
    }

    fn sync_directory(&mut self, directory: &Path) -> io::Result<()> {
        self.work(|world| world.disk.sync_directory(directory))
    }
}
