//! Messages between cores.
//!
//! Each ordered pair of cores has two bounded single-producer queues, one for requests and one for answers, so that an answer
//! never waits behind a request. Messages are collected during a turn and flushed at its end. Those that do not fit stay with the
//! sender, which then accepts no new work for that target. A core is woken only if it has announced that it sleeps.

use super::lending::asleep::Reserved;
use super::lending::{Grant, LockRequest, Release};
use super::pause::PauseId;
use super::route::KeyHint;
use crate::core::Core;
use crate::core::command::{Needs, Part};
use crate::core::connection::Connection;
use crate::core::registry::Registered;
use crate::core::reorder::Place as ReplyPlace;
use crate::core::session::Session;
use crate::core::tracking::Invalidation;
use crate::observe::slowlog::SlowEntry;
use crate::persistence::staged::Slices;
use crate::reactor::Wake;
use crossbeam_utils::Backoff;
use crossbeam_utils::atomic::AtomicCell;
use kvshard::keyspace::waiters::{Wait, Waiter};
use kvshard::keyspace::{ClientId, Key};
use kvshard::{Args, Shard};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering, fence};

/// Messages in flight from one core to another.
const QUEUE: usize = 256;
/// Requests in the backlog of a full queue at which the sender's connections stall.
const BACKLOG_MAX: usize = 16;

/// The destination of a reply: a connection of core `core`, and the position in its reply order.
#[derive(Clone, Copy, Debug)]
pub struct Origin {
    pub core: u16,
    pub index: u32,
    pub generation: u32,
    pub place: ReplyPlace,
}

/// An operation in a core's table of operations.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OperationId {
    pub core: u16,
    pub index: u32,
    pub generation: u32,
}

impl OperationId {
    /// A placeholder id for work on `core` that no operation waits for.
    pub fn nobody(core: usize) -> OperationId {
        OperationId { core: core as u16, index: u32::MAX, generation: u32::MAX }
    }

    /// Whether this is a placeholder from [`OperationId::nobody`].
    pub fn is_nobody(self) -> bool {
        self.index == u32::MAX
    }
}

/// One command for another core's shard; its arguments are ranges of the batch.
#[derive(Clone, Copy)]
pub struct Item {
    pub origin: Origin,
    pub session: Session,
    pub command: &'static Registered,
    pub may_block: bool,
    /// The first key's argument index and table position, if the sender has computed them.
    pub key: Option<KeyHint>,
    base: usize,
    ranges: (u32, u32),
}

impl Item {
    /// A command with arguments of its own, outside any batch.
    pub fn alone(new: NewItem) -> Self {
        let NewItem { origin, session, command, may_block, key } = new;
        Item { origin, session, command, may_block, key, base: 0, ranges: (0, 0) }
    }

    pub fn first_key<'a>(&self, args: Args<'a>) -> Option<Key<'a>> {
        self.key.map(|key| key.key(args))
    }
}

/// The commands one core sends another in one turn.
#[derive(Default)]
pub struct Batch {
    bytes: Vec<u8>,
    ranges: Vec<(u32, u32)>,
    pub items: Vec<Item>,
    /// The buffers of earlier replies, returned to the executing core for reuse.
    pub spent: Option<Box<Replies>>,
}

/// The metadata that a sender supplies with a command; see [`Item`].
pub struct NewItem {
    pub origin: Origin,
    pub session: Session,
    pub command: &'static Registered,
    pub may_block: bool,
    pub key: Option<KeyHint>,
}

impl Batch {
    pub fn push(&mut self, new: NewItem, args: Args<'_>) {
        let (base, first) = (self.bytes.len(), self.ranges.len() as u32);
        for arg in args.iter() {
            // A command is shorter than 4 GiB (`REQUEST_BYTES_MAX`); the batch need not be.
            let start = (self.bytes.len() - base) as u32;
            self.bytes.extend_from_slice(arg);
            self.ranges.push((start, (self.bytes.len() - base) as u32));
        }
        let ranges = (first, self.ranges.len() as u32);
        self.items.push(Item { base, ranges, ..Item::alone(new) });
    }

    pub fn args(&self, item: &Item) -> Args<'_> {
        Args::new(&self.bytes[item.base..], &self.ranges[item.ranges.0 as usize..item.ranges.1 as usize])
    }

    pub fn bytes_len(&self) -> usize {
        self.bytes.len()
    }

    fn clear(&mut self) {
        self.bytes.clear();
        self.ranges.clear();
        self.items.clear();
        if self.bytes.capacity() > SPARE_BYTES_MAX {
            *self = Batch::default();
        }
    }
}

/// Capacity above which the buffers of a batch or its replies are not reused.
const SPARE_BYTES_MAX: usize = 1 << 20;

/// Replies to commands of one batch.
#[derive(Default)]
pub struct Replies {
    pub bytes: Vec<u8>,
    pub items: Vec<ReplyItem>,
    /// Invalidations for the receiving core's clients, to be delivered after the replies: see [`invalidate`](super::invalidate).
    pub invalidations: Vec<Invalidation>,
    /// The batch's memory, back to its sender for reuse.
    pub spent: Option<Box<Batch>>,
    /// Dropped once the receiver has consumed the replies; the executing core then continues with the rest of the batch. `None`:
    /// it does not wait for that.
    pub receipt: Option<Arc<()>>,
}

impl Replies {
    fn clear(&mut self) {
        self.bytes.clear();
        self.items.clear();
        self.receipt = None;
        if self.bytes.capacity() > SPARE_BYTES_MAX {
            *self = Replies::default();
        }
    }
}

pub struct ReplyItem {
    pub origin: Origin,
    /// End of the reply in `bytes`; it begins where the one before ends.
    pub end: usize,
    pub news: Option<Box<News>>,
}

impl ReplyItem {
    /// The item for a script's `reply`. An empty `reply` means that it exceeded the client's output limit.
    pub fn of_script(origin: Origin, reply: &[u8], end: usize) -> ReplyItem {
        ReplyItem { origin, end, news: reply.is_empty().then(|| Box::new(News { overflowed: true, ..News::default() })) }
    }
}

/// Extra information that accompanies the replies of a few commands.
#[derive(Default)]
pub struct News {
    /// The client has blocked; there is no reply yet.
    pub waits: Option<(Wait, Arc<Waiter>)>,
    /// The reply exceeded the client's output limit and was dropped; the client must be disconnected.
    pub overflowed: bool,
    /// The command was slow: its entry for the slow log of the client's core.
    pub slow: Option<Box<SlowEntry>>,
    /// The length of a long reply. It counts against the client's output limit on the sending core until this is dropped.
    pub in_transit: Option<Arc<usize>>,
}

pub type Job = Arc<dyn Fn(&mut Core) -> Part + Send + Sync>;

pub enum Request {
    Batch(Box<Batch>),
    Lock(Box<LockRequest>),
    Release(Box<Release>),
    /// The core is to log these slices for an operation that holds their key: see [`aside`](super::aside).
    Stage(OperationId, Box<Slices>),
    Job {
        operation: OperationId,
        position: usize,
        needs: Needs,
        job: Job,
    },
    /// A job nobody waits for.
    Tell(Job),
    Unwait(ClientId),
    Unwatch(ClientId),
    /// The core is to free memory, as its keys are the best to evict; see [`evict`](super::evict).
    MakeRoom,
    /// A pause has begun: see [`pause`](super::pause).
    CloseGate(PauseId),
    /// The sender has closed its gate: it sends no more paused commands after this message.
    GateClosed(PauseId),
    /// A connection accepted elsewhere.
    Adopt(Box<Adopted>),
    /// A connection that moves here from another core; `None`: the move was cancelled. See [`balance`](super::balance).
    Arrive(Option<Box<Connection>>),
}

/// An accepted connection on its way to its core.
pub struct Adopted {
    /// Assigned on accept, so that ids increase in connection order.
    pub id: ClientId,
    pub fd: i32,
    pub peer: String,
    pub local: String,
    pub is_unix: bool,
    /// See [`Link::is_direct`](crate::core::link::Link::is_direct).
    pub is_direct: bool,
}

pub enum Answer {
    Replies(Box<Replies>),
    Granted(Box<Grant>),
    Refused {
        operation: OperationId,
    },
    /// Everything that the operation wrote or read on this shard is durable, and the shard's invalidations have been sent.
    Confirmed {
        operation: OperationId,
    },
    /// The slices of [`Request::Stage`] are in the first `log_bytes` of the sender's segment.
    Staged {
        operation: OperationId,
        log_bytes: u64,
    },
    /// All cores have told the sender that their gates are closed.
    GatesClosed(PauseId),
    /// `nanos`: the job's duration.
    JobDone {
        operation: OperationId,
        position: usize,
        part: Part,
        nanos: u64,
    },
    /// A blocked client has been served.
    Served {
        client: ClientId,
        reply: Vec<u8>,
        /// Its entry for the slow log, if it was slow enough.
        slow: Option<Box<SlowEntry>>,
    },
    /// A blocked client's key is ready; its own core is to run the command.
    Ready {
        waiter: Arc<Waiter>,
    },
    /// For clients that cache: see [`invalidate`](super::invalidate).
    Invalidated(Vec<Invalidation>),
}

/// Whether a core sleeps, and how to wake it. Other cores read it, so each doorbell has its own cache lines.
#[repr(align(128))]
pub struct Doorbell {
    asleep: AtomicBool,
    wake: Wake,
    /// The core's shard while it sleeps; see [`lend`](super::lend).
    shard: AtomicCell<Option<Box<Shard>>>,
    /// The shard's place instead, while it is reserved.
    reserved: AtomicCell<Option<Box<Reserved>>>,
}

impl Doorbell {
    pub fn new(wake: Wake) -> Self {
        Doorbell { asleep: AtomicBool::new(false), wake, shard: AtomicCell::new(None), reserved: AtomicCell::new(None) }
    }

    /// Wakes the core from a thread that has no ring.
    pub fn ring_from_outside(&self) {
        self.wake.wake_from_outside();
    }
}

/// One core's ends of all queues.
pub struct Mesh {
    own: usize,
    bells: Arc<Vec<Doorbell>>,
    peers: Vec<Peer>,
    /// Cores to be woken at the end of the turn.
    to_wake: Vec<usize>,
}

/// The queues to and from one other core. This core's own entry has no queues.
struct Peer {
    requests: Lane<Request>,
    answers: Lane<Answer>,
    requests_in: Option<rtrb::Consumer<Request>>,
    answers_in: Option<rtrb::Consumer<Answer>>,
    batch: Box<Batch>,
    spare: Option<Box<Batch>>,
    /// Buffers of that core's replies, to be returned with the next batch.
    spent: Option<Box<Replies>>,
}

/// A bounded queue's sending end, with a backlog of the messages not yet in the queue.
struct Lane<T> {
    queue: Option<rtrb::Producer<T>>,
    backlog: VecDeque<T>,
}

impl<T> Lane<T> {
    fn push(&mut self, message: T) {
        self.backlog.push_back(message);
    }

    /// Moves as much as fits into the queue; true if anything was moved.
    fn flush(&mut self) -> bool {
        let Some(queue) = &mut self.queue else { return false };
        let mut moved = false;
        while let Some(message) = self.backlog.pop_front() {
            match queue.push(message) {
                Ok(()) => moved = true,
                Err(rtrb::PushError::Full(message)) => {
                    self.backlog.push_front(message);
                    break;
                }
            }
        }
        moved
    }
}

/// The queues of a node of `cores` cores, one mesh a core.
pub fn meshes(cores: usize, bells: Arc<Vec<Doorbell>>) -> Vec<Mesh> {
    let mut meshes: Vec<Mesh> = (0..cores)
        .map(|own| Mesh {
            own,
            bells: bells.clone(),
            to_wake: Vec::new(),
            peers: (0..cores).map(|_| Peer::unconnected()).collect(),
        })
        .collect();
    for from in 0..cores {
        for to in (0..cores).filter(|&to| to != from) {
            let (producer, consumer) = rtrb::RingBuffer::new(QUEUE);
            meshes[from].peers[to].requests.queue = Some(producer);
            meshes[to].peers[from].requests_in = Some(consumer);
            let (producer, consumer) = rtrb::RingBuffer::new(QUEUE);
            meshes[from].peers[to].answers.queue = Some(producer);
            meshes[to].peers[from].answers_in = Some(consumer);
        }
    }
    meshes
}

impl Peer {
    fn unconnected() -> Self {
        Peer {
            requests: Lane { queue: None, backlog: VecDeque::new() },
            answers: Lane { queue: None, backlog: VecDeque::new() },
            requests_in: None,
            answers_in: None,
            batch: Box::default(),
            spare: None,
            spent: None,
        }
    }
}

impl Mesh {
    pub fn cores(&self) -> usize {
        self.peers.len()
    }

    /// The batch that goes to `target` at the end of this turn.
    #[inline]
    pub fn batch(&mut self, target: usize) -> &mut Batch {
        &mut self.peers[target].batch
    }

    /// Queues a request, after the commands already batched for `target` in this turn.
    pub fn request(&mut self, target: usize, request: Request) {
        self.end_batch(target);
        self.peers[target].requests.push(request);
    }

    pub fn answer(&mut self, target: usize, answer: Answer) {
        self.peers[target].answers.push(answer);
    }

    /// Whether connections that send to `target` have to wait.
    #[inline]
    pub fn is_congested(&self, target: usize) -> bool {
        let peer = &self.peers[target];
        peer.requests.backlog.len() >= BACKLOG_MAX
            || peer.batch.items.len() >= BATCH_ITEMS_MAX
            || peer.batch.bytes_len() >= BATCH_BYTES_MAX
    }

    /// Keeps the buffers of an answered batch for the next batch to `target`.
    pub fn reuse(&mut self, target: usize, mut batch: Box<Batch>) {
        batch.clear();
        self.peers[target].spare = Some(batch);
    }

    /// Returns the buffers of consumed replies to core `from` for reuse.
    pub fn give_back(&mut self, from: usize, mut replies: Box<Replies>) {
        replies.clear();
        self.peers[from].spent = Some(replies);
    }

    fn end_batch(&mut self, target: usize) {
        let peer = &mut self.peers[target];
        if !peer.batch.items.is_empty() {
            let next = peer.spare.take().unwrap_or_default();
            let mut batch = std::mem::replace(&mut peer.batch, next);
            batch.spent = peer.spent.take();
            peer.requests.push(Request::Batch(batch));
        }
    }

    /// Moves the collected messages into the queues. Afterwards [`Mesh::take_wakes`] yields the cores to wake.
    pub fn flush(&mut self) {
        for target in 0..self.peers.len() {
            if target == self.own {
                continue;
            }
            self.end_batch(target);
            let peer = &mut self.peers[target];
            let answered = peer.answers.flush();
            let requested = peer.requests.flush();
            if answered || requested {
                // Pairs with the fence in `sleep`: either the sleeper sees the message, or this sees that it sleeps.
                fence(Ordering::SeqCst);
                let bell = &self.bells[target];
                if bell.asleep.load(Ordering::Relaxed) && bell.asleep.swap(false, Ordering::Relaxed) {
                    self.to_wake.push(target);
                }
            }
        }
    }

    /// Messages that did not fit are waiting.
    pub fn has_backlog(&self) -> bool {
        self.peers.iter().any(|peer| !peer.requests.backlog.is_empty() || !peer.answers.backlog.is_empty())
    }

    /// As [`Mesh::flush`], waking sleepers at once instead of at the end of the turn.
    pub fn flush_now(&mut self) {
        self.flush();
        self.to_wake.drain(..).for_each(|target| self.bells[target].ring_from_outside());
    }

    /// Wakes every core.
    pub fn ring_all(&self) {
        self.bells.iter().for_each(Doorbell::ring_from_outside);
    }

    pub fn take_wakes(&mut self) -> impl Iterator<Item = &Wake> {
        self.to_wake.drain(..).map(|target| &self.bells[target].wake)
    }

    /// The next answer from any core.
    pub fn next_answer(&mut self) -> Option<(usize, Answer)> {
        self.peers.iter_mut().enumerate().find_map(|(from, peer)| Some((from, peer.answers_in.as_mut()?.pop().ok()?)))
    }

    /// The next request from core `from`.
    pub fn next_request(&mut self, from: usize) -> Option<Request> {
        self.peers[from].requests_in.as_mut()?.pop().ok()
    }

    fn inbox_is_empty(&self) -> bool {
        self.peers.iter().all(|peer| {
            peer.answers_in.as_ref().is_none_or(|queue| queue.is_empty())
                && peer.requests_in.as_ref().is_none_or(|queue| queue.is_empty())
        })
    }

    /// Whether any incoming message is waiting.
    #[inline]
    pub fn has_mail(&self) -> bool {
        !self.inbox_is_empty()
    }

    /// Announces that this core is about to sleep. False if a message has arrived meanwhile, so the core must stay awake.
    pub fn sleep(&self) -> bool {
        if self.peers.len() == 1 {
            return true;
        }
        let bell = &self.bells[self.own];
        bell.asleep.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        if self.inbox_is_empty() {
            return true;
        }
        bell.asleep.store(false, Ordering::Relaxed);
        false
    }

    pub fn awake(&self) {
        if self.peers.len() > 1 {
            self.bells[self.own].asleep.store(false, Ordering::Relaxed);
        }
    }

    /// Makes this core's shard available to other cores until [`Mesh::take_back`].
    pub fn leave(&self, shard: Box<Shard>) {
        self.bells[self.own].shard.store(Some(shard));
    }

    /// Takes this core's shard back. If another core is using it, waits, for at most one command.
    pub fn take_back(&self) -> Reserved {
        let backoff = Backoff::new();
        loop {
            if let Some(shard) = self.bells[self.own].shard.take() {
                return Reserved { shard, lock: None };
            }
            if let Some(reserved) = self.take_reserved(self.own) {
                return reserved;
            }
            // Spin first, then yield: the borrower may have been preempted on this CPU.
            backoff.snooze();
        }
    }

    /// The shard of a core that sleeps, to be given back with [`Mesh::put_back`].
    #[inline]
    pub fn borrow(&self, owner: usize) -> Option<Box<Shard>> {
        let bell = &self.bells[owner];
        if bell.asleep.load(Ordering::Relaxed) { bell.shard.take() } else { None }
    }

    pub fn put_back(&self, owner: usize, shard: Box<Shard>) {
        self.bells[owner].shard.store(Some(shard));
    }

    /// Like [`Mesh::put_back`], but the shard cannot be borrowed again.
    pub fn reserve(&self, owner: usize, reserved: Reserved) {
        self.bells[owner].reserved.store(Some(Box::new(reserved)));
    }

    /// Takes what [`Mesh::reserve`] has left. `None`: the shard is not reserved, or another core has taken it.
    pub fn take_reserved(&self, owner: usize) -> Option<Reserved> {
        self.bells[owner].reserved.take().map(|reserved| *reserved)
    }

    /// Whether `target` has taken all of this core's requests from the queue.
    pub fn has_read_all(&self, target: usize) -> bool {
        let Peer { batch, requests: Lane { queue, backlog }, .. } = &self.peers[target];
        batch.items.is_empty() && backlog.is_empty() && queue.as_ref().is_none_or(|queue| queue.slots() == QUEUE)
    }
}

/// Commands and bytes of one batch, above which the connections that fill it wait for the next turn.
const BATCH_ITEMS_MAX: usize = 8192;
const BATCH_BYTES_MAX: usize = 4 << 20;
