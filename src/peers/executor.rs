//! The thread that runs [`Peers`] in the node, or a Sentinel's [`Driver`]: an executor, which hands it the messages of the queue, the time, and
//! what its sockets read.
//!
//! The executor, its rings and its descriptors are obtained when the node starts. In a node with data it runs from the first message
//! on, so a node without replication spends no time on it.

use super::Peers;
use super::driver::PeersDriver;
use super::member::Member;
use super::outbox::Outbox;
use super::relay::SharedPeers;
use super::sentinel::Driver;
use super::sockets::Sockets;
use super::tasks::{self, Scheduler};
use super::transport::Transport;
use crate::core::shared::Node;
use crate::exchange::coordinator::ToCores;
use crate::exchange::peers::ToPeers;
use crate::observe::clock::SteadyMs;
use crate::observe::watchdog::{self, Importance};
use crate::observe::{clock, large_blocks};
use crate::persistence::disk::Disk;
use crate::reactor::backend::Backend;
use crate::system::{limits, process};
use crossbeam_channel::Receiver;
use futures_lite::{AsyncReadExt, future};
use kvheap::Account;
use kvreplication::history::ReplId;
use kvsentinel::Sentinel;
use kvshard::random::Random;
use std::cell::RefCell;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

/// How often [`Peers::tick`] is called.
const TICK: Duration = Duration::from_millis(kvcluster::TICK_MS);
/// Maximum interval between a Sentinel's ticks. Each interval is random, so that Sentinels do not ask for votes at the same
/// moment.
const SENTINEL_TICK_MS: u64 = 100;
/// A busy stream is sent in batches: after a round the thread rests this many times as long as the round has taken, up to
/// [`REST_MAX`]. Only an urgent message ends the rest early.
const REST_PER_WORK: u64 = 16;
pub(crate) const REST_MAX: Duration = Duration::from_millis(1);
/// How long the node stays on the bus after SHUTDOWN FAILOVER, to vote for its successor and to store the result; and how often
/// it checks whether that is done.
const SUCCESSION: Duration = Duration::from_secs(2);
const SUCCESSION_LOOK: Duration = Duration::from_millis(2);

/// A random replication id.
pub(crate) fn new_id() -> ReplId {
    let words = process::random_words();
    let mut bytes = [0; 20];
    for (pair, word) in bytes.chunks_mut(8).zip(words) {
        pair.copy_from_slice(&word.to_ne_bytes()[..pair.len()]);
    }
    ReplId::from_random(bytes)
}

/// The system resources of the peers thread. They must be created on that thread.
pub(crate) struct Executor {
    executor: Scheduler,
    /// The socket by which other threads wake this one.
    bell: UnixStream,
}

impl Executor {
    /// An error gives the cause and the remedy.
    pub(crate) fn new(node: &Node, backend: &Backend) -> Result<Executor, String> {
        let executor = Scheduler::new(backend)?;
        let pair = UnixStream::pair().and_then(|(rings, hears)| rings.set_nonblocking(true).map(|()| (rings, hears)));
        let (rings, bell) = pair.map_err(|error| limits::explain(&error))?;
        node.replication.mailbox().set_bell(rings);
        Ok(Executor { executor, bell })
    }
}

/// The additional state of a node in a cluster.
pub(crate) struct Bus {
    pub member: Member,
    /// The sockets on which its bus listens.
    pub listeners: Vec<OwnedFd>,
}

/// Runs until [`ToPeers::Exit`] arrives at shutdown. `bus`: `None` unless the node is in a cluster.
pub(crate) fn run(
    Executor { executor, bell }: Executor,
    node: Arc<Node>,
    messages: Receiver<ToPeers>,
    to_cores: ToCores,
    bus: Option<Bus>,
) -> Result<(), String> {
    let _watch = watchdog::watch_loop_behind(Importance::Vital, &node.replication.heartbeat, messages.clone());
    // A node of a cluster has others to talk to from the start.
    let mut first = match &bus {
        Some(_) => None,
        None => match messages.recv() {
            Ok(ToPeers::Exit) | Err(_) => return Ok(()),
            Ok(first) => Some(first),
        },
    };
    node.replication.heartbeat.beat();
    let (member, listeners) = bus.map(|bus| (bus.member, bus.listeners)).unzip();
    let shared = executor.run(async move {
        let listeners = listeners.into_iter().flatten().map(tasks::Listener::new).collect::<Result<Vec<_>, _>>();
        let listeners = listeners.map_err(|error| format!("the cluster's bus: {}", limits::explain(&error)))?;
        let peers = Peers::new(SteadyMs::now().0, node.clone(), to_cores, new_id, Outbox::default(), Box::new(Disk), member);
        let shared = SharedPeers::offer(peers, messages.clone());
        let driver = Rc::new_cyclic(|driver: &Weak<RefCell<PeersDriver>>| {
            let sockets = Sockets::new(node.clone(), driver.clone());
            listeners.into_iter().for_each(|listener| sockets.accept(listener));
            RefCell::new(PeersDriver { shared: shared.clone(), sockets })
        });
        let ticked = driver.clone();
        let tick = move |now| ticked.borrow_mut().step(|peers| peers.tick(now));
        tasks::spawn(keep_ticking(node.clone(), messages.clone(), || TICK, tick));
        let take = |message| driver.borrow_mut().step(|peers| peers.take(SteadyMs::now().0, message));
        let end_round = async || {
            let (awaited, is_flushed) = driver.borrow_mut().step(|peers| (peers.end_round(), peers.transport.is_flushed()));
            if let Some(place) = awaited {
                if !is_flushed {
                    // The tasks that write run first, each until its socket is full.
                    future::yield_now().await;
                }
                shared.lock().note_sent(place);
            }
        };
        serve(&node, bell, || first.take().or_else(|| shared.take_left()), &messages, take, end_round).await?;
        let began = clock::Moment::now();
        let has_successor = driver.borrow_mut().step(|peers| peers.name_successor(SteadyMs::now().0));
        while has_successor && shared.lock().leads_shard() && began.elapsed() < SUCCESSION {
            tasks::sleep(SUCCESSION_LOOK).await;
        }
        Ok::<_, String>(shared)
    })?;
    // No task runs any more. A later step would overwrite the final state that this writes to `majority.conf`.
    shared.lock().close();
    Ok(())
}

/// Like [`run`], for a Sentinel.
pub(crate) fn run_sentinel(
    Executor { executor, bell }: Executor,
    node: Arc<Node>,
    messages: Receiver<ToPeers>,
    to_cores: ToCores,
    machine: Sentinel,
) -> Result<(), String> {
    let _watch = watchdog::watch_loop(Importance::Vital, &node.replication.heartbeat);
    executor.run(async move {
        let driver = Rc::new_cyclic(|driver: &Weak<RefCell<Driver<Sockets>>>| {
            let sockets = Sockets::new(node.clone(), driver.clone());
            RefCell::new(Driver::new(SteadyMs::now().0, node.clone(), to_cores, machine, sockets))
        });
        let ticked = driver.clone();
        let mut random = Random::new(process::random_words()[0]);
        let pause = move || Duration::from_millis(SENTINEL_TICK_MS / 2 + random.below(SENTINEL_TICK_MS / 2));
        tasks::spawn(keep_ticking(node.clone(), messages.clone(), pause, move |now| ticked.borrow_mut().tick(now)));
        let take = |message| driver.borrow_mut().take(SteadyMs::now().0, message);
        serve(&node, bell, || None, &messages, take, async || {}).await
    })
}

/// Calls `tick` with the time, after each `pause`.
async fn keep_ticking(node: Arc<Node>, messages: Receiver<ToPeers>, mut pause: impl FnMut() -> Duration, tick: impl Fn(i64)) {
    loop {
        tasks::sleep(pause()).await;
        tick(SteadyMs::now().0);
        // While messages wait, only taking them is progress.
        if messages.is_empty() {
            node.replication.heartbeat.beat();
        }
    }
}

/// Passes each queued message to `take`, and calls `is_empty` whenever the queue is drained. `first` has a message that was taken from
/// the queue before. Only here may the thread block, for DEBUG SLEEP.
async fn serve(
    node: &Arc<Node>,
    bell: UnixStream,
    mut first: impl FnMut() -> Option<ToPeers>,
    messages: &Receiver<ToPeers>,
    take: impl Fn(ToPeers),
    is_empty: impl AsyncFn(),
) -> Result<(), String> {
    large_blocks::free_in_slices();
    // For all tasks of this thread, until it ends.
    let _account = Account::Replication.enter();
    let mailbox = node.replication.mailbox();
    let failed = |error| format!("the bell of the queue: {error}");
    let mut bell = tasks::stream_of(bell.into()).map_err(failed)?;
    let mut last_round = clock::Moment::now();
    let mut cpu_nanos = clock::thread_cpu_nanos();
    loop {
        let mut has_stream = false;
        for message in first().into_iter().chain(messages.try_iter()) {
            node.replication.heartbeat.beat();
            has_stream |= !message.is_urgent();
            match message {
                ToPeers::Exit => return Ok(()),
                ToPeers::Sleep(pause) => node.replication.heartbeat.sleep(pause),
                message => take(message),
            }
        }
        is_empty().await;
        let before = std::mem::replace(&mut cpu_nanos, clock::thread_cpu_nanos());
        let rest = Duration::from_nanos(REST_PER_WORK * (cpu_nanos - before)).min(REST_MAX);
        // After a longer pause the stream is not busy, and a timer would only be one more wake.
        let rests = has_stream && std::mem::replace(&mut last_round, clock::Moment::now()).elapsed() < 2 * rest;
        if mailbox.sleep(rests) && (rests || messages.is_empty()) {
            let rung = async { bell.read(&mut [0; 64]).await.map(drop) };
            let rested = async {
                if rests {
                    tasks::sleep(rest).await
                } else {
                    future::pending().await
                }
                Ok(())
            };
            future::or(rung, rested).await.map_err(failed)?;
        }
        mailbox.awake();
    }
}
