//! The mailboxes of the cores, and one core's outbox.
//!
//! Each core has one mailbox, which it reads in order. A sender collects its messages and posts them together, taking each
//! mailbox's lock once. So memory and the cost of a turn do not depend on the number of cores.
//!
//! **The order of all work** comes from posting. A post locks all its mailboxes, in the order of the cores, before it unlocks the
//! first. Two posts thus have the same order in all mailboxes that they share, and no core can read its part of a post before all
//! other parts are in place. Under these locks a post takes its number and, if it needs one, its [place](crate::exchange::order).
//!
//! **Limits.** A core has at most [`IN_FLIGHT_BYTES_MAX`] of commands under way, and [`UNCONSUMED_BYTES_MAX`] of replies towards
//! each other core, plus one command or reply.

pub(crate) mod batch;
pub(crate) mod buffers;
pub(crate) mod message;
pub(crate) mod pending;
pub(crate) mod replies;
pub(crate) mod round;
mod rounds;
pub(crate) mod slice;
pub(crate) mod transfer;

use crate::core::Core;
use crate::core::client::Special;
use crate::core::connection::Connection;
use crate::core::counters::MeshCounters;
use crate::dispatch::outlook::Outlook;
use crate::exchange::ConnectionId;
use crate::exchange::order::{CommitOrder, Marker, PlaceNeed};
use crate::reactor::Wake;
use kvheap::{Account, budget};
use kvshard::ShardId;
use kvshard::keyspace::ClientId;
use message::{Answer, Event, Job, MeshRequest, Message};
use replies::Origin;
use rounds::Rounds;
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering, fence};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A core's connections stall when its unanswered commands reach its part of the mesh's budget. These are the bounds for that
/// limit, in bytes.
const IN_FLIGHT_BYTES_MIN: usize = 256 << 10;
const IN_FLIGHT_BYTES_MAX: usize = 2 << 20;
/// When another core has not consumed this many bytes of replies, its further commands wait here. That core reports its progress
/// after each quarter of this amount.
const UNCONSUMED_BYTES_MAX: usize = 1 << 20;
/// When a target's mailbox has this many unread messages, the sender's connections stall before they send more.
const QUEUED_MAX: usize = 1024;

type Queue = VecDeque<Envelope>;

struct Envelope {
    from: ShardId,
    /// The number of the post.
    post: u64,
    message: Message,
}

/// What a post needs to know to take a place.
#[derive(Clone, Copy)]
pub(crate) struct Placing<'a> {
    pub order: &'a CommitOrder,
    /// The place that the posting core needs for its own changes.
    pub own: PlaceNeed,
    /// The node keeps effects, so work for other shards needs places.
    pub is_kept: bool,
}

/// A core's incoming messages, and the means to wake it. Each mailbox has its own cache lines.
#[repr(align(128))]
pub(crate) struct Mailbox {
    queue: Mutex<Queue>,
    /// The length of `queue`.
    queued: AtomicUsize,
    /// The core sleeps, or is about to: a sender has to wake it, or handle its messages by work stealing.
    asleep: AtomicBool,
    wake: Wake,
}

impl Mailbox {
    pub(crate) fn new(wake: Wake) -> Self {
        Mailbox { queue: Mutex::default(), queued: AtomicUsize::new(0), asleep: AtomicBool::new(false), wake }
    }

    /// Wakes the core from a thread that has no ring.
    pub(crate) fn ring_from_outside(&self) {
        self.wake.wake_from_outside();
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A core that was asleep when it got messages.
#[derive(Clone, Copy)]
pub(crate) struct Sleeper {
    pub core: ShardId,
    /// Another thread can handle all of the messages.
    pub may_steal: bool,
    /// The number of commands in them.
    pub commands: usize,
}

/// One core's access to the mailboxes.
pub(crate) struct Mesh {
    own: ShardId,
    mailboxes: Arc<[Mailbox]>,
    /// Messages that were taken from the mailbox and are not handled yet.
    received: Queue,
    /// How many messages were ever taken from the mailbox.
    taken: u64,
    /// The post of the message that was last handed out.
    handled_post: u64,
    /// Messages to be posted, with their targets.
    requests: Vec<(ShardId, Message)>,
    answers: Vec<(ShardId, Message)>,
    /// The events that this core has yet to handle, in order.
    events: VecDeque<Event>,
    /// The number of requests to other cores that await an answer.
    unanswered: usize,
    /// The place that the next post's requests need, and the number of its transactions.
    need: PlaceNeed,
    txns: u32,
    /// The next post takes a place even if the node keeps no effects.
    is_place_required: bool,
    peers: Vec<Peer>,
    rounds: Rounds,
    in_flight_bytes: usize,
    in_flight_bytes_max: usize,
    /// The number of commands that were added to rounds since the last post.
    unposted_commands: usize,
    /// How often another core's mailbox was locked for a post, since [`Mesh::take_posts`].
    posts: usize,
    /// Targets whose mailboxes had [`QUEUED_MAX`] messages when they were last looked at.
    congested: Vec<ShardId>,
    sleepers: Vec<Sleeper>,
    /// The cores that have got clients' commands from this one since it last slept.
    busied: Vec<ShardId>,
    counters: MeshCounters,
}

#[derive(Default)]
struct Peer {
    /// Bytes of replies for that core that it has not reported as consumed.
    unconsumed_bytes: usize,
    /// Bytes of its replies that this core has consumed and not reported.
    consumed_bytes: usize,
    /// That core is in [`Mesh::busied`].
    is_busied: bool,
}

impl Mesh {
    pub(crate) fn new(own: ShardId, mailboxes: Arc<[Mailbox]>) -> Mesh {
        Mesh {
            own,
            peers: mailboxes.iter().map(|_| Peer::default()).collect(),
            mailboxes,
            received: Queue::new(),
            taken: 0,
            requests: Vec::new(),
            answers: Vec::new(),
            handled_post: 0,
            events: VecDeque::new(),
            unanswered: 0,
            need: PlaceNeed::None,
            txns: 0,
            is_place_required: false,
            rounds: Rounds::default(),
            in_flight_bytes: 0,
            in_flight_bytes_max: IN_FLIGHT_BYTES_MAX,
            unposted_commands: 0,
            posts: 0,
            congested: Vec::new(),
            sleepers: Vec::new(),
            busied: Vec::new(),
            counters: MeshCounters::default(),
        }
    }

    // ---- sending ----

    /// Queues a request, after the open round. `target` may be this core.
    pub(crate) fn request(&mut self, target: ShardId, request: MeshRequest) {
        self.close_round();
        self.requests.push((target, Message::Request(request)));
    }

    /// Returns the first of `count` numbers for transactions of the next post. They follow the steps of the open round.
    #[inline]
    pub(crate) fn number_txns(&mut self, count: usize) -> u32 {
        self.close_round();
        self.txns += count as u32;
        self.txns - count as u32
    }

    /// Has the next post take a place, if the node keeps effects.
    #[inline]
    pub(crate) fn need_place(&mut self, need: PlaceNeed) {
        self.need = self.need.max(need);
    }

    pub(crate) fn require_place(&mut self) {
        self.need = PlaceNeed::Writes;
        self.is_place_required = true;
    }

    #[inline]
    pub(crate) fn unposted_commands(&self) -> usize {
        self.unposted_commands
    }

    /// Sends an answer to any core. One for this core is an [`Event`].
    pub(crate) fn answer(&mut self, target: ShardId, answer: Answer) {
        match target == self.own {
            true => self.emit(Event::Answer(answer)),
            false => self.answers.push((target, Message::Answer(answer))),
        }
    }

    /// Sends a grant. Its keys stay locked meanwhile, so unlike other answers it leaves with the requests, before the log is
    /// written.
    pub(crate) fn grant(&mut self, target: ShardId, answer: Answer) {
        match target == self.own {
            true => self.emit(Event::Answer(answer)),
            false => self.requests.push((target, Message::Answer(answer))),
        }
    }

    /// Sends this core an answer that it gets when its next post is out.
    pub(crate) fn answer_after_post(&mut self, answer: Answer) {
        self.requests.push((self.own, Message::Answer(answer)));
    }

    /// Has every other core run `job`, without waiting for that.
    pub(crate) fn tell_others(&mut self, job: &Job) {
        let own = self.own;
        ShardId::all(self.peers.len())
            .filter(|&core| core != own)
            .for_each(|core| self.request(core, MeshRequest::Tell(job.clone())));
    }

    /// Sends an errand to the next core in round-robin order, which may be this core. `turn` holds the last core that was chosen.
    pub(crate) fn delegate(&mut self, turn: &mut usize, errand: impl FnOnce(&mut Core, &mut Mesh) + Send + 'static) {
        *turn = (*turn + 1) % self.peers.len();
        self.request(ShardId::at(*turn), MeshRequest::Errand(Box::new(errand)));
    }

    /// Makes a core take a turn.
    pub(crate) fn nudge(&mut self, core: ShardId) {
        self.request(core, MeshRequest::Errand(Box::new(|_, _| {})));
    }

    pub(crate) fn nudge_others(&mut self) {
        let own = self.own;
        ShardId::all(self.peers.len()).filter(|&core| core != own).for_each(|core| self.nudge(core));
    }

    /// Has a client removed from the waiters of `shard`, which may be this core's.
    pub(crate) fn end_wait_on(&mut self, shard: ShardId, client: ClientId) {
        if shard == self.own { self.emit(Event::WaitEnded(client)) } else { self.request(shard, MeshRequest::Unwait(client)) }
    }

    /// Leaves work to a later room of this core. The engine hands it over before it takes the next command or message.
    pub(crate) fn emit(&mut self, event: Event) {
        self.events.push_back(event);
    }

    #[inline]
    pub(crate) fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    pub(crate) fn next_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// Reserves the sequence number of a connection's reply that comes later.
    #[inline]
    pub(crate) fn reserve_reply(&mut self, index: ConnectionId, connection: &mut Connection) -> Origin {
        self.reserve_replies(index, connection, 1)
    }

    /// Like [`Mesh::reserve_reply`], for several replies, which are all shown or all dropped. Returns the first.
    #[inline]
    pub(crate) fn reserve_replies(&mut self, index: ConnectionId, connection: &mut Connection, count: usize) -> Origin {
        let origin = self.next_origin(index, connection);
        let is_dropped = connection.client.special.has(Special::REPLY_MODE) && connection.reply_mode_passed();
        connection.link.output.reorder.await_replies(count, is_dropped);
        self.expect_answers(count);
        origin
    }

    #[inline]
    fn next_origin(&self, index: ConnectionId, connection: &Connection) -> Origin {
        Origin { core: self.own, index, generation: connection.generation, seq: connection.link.output.reorder.next_seq() }
    }

    #[inline]
    pub(crate) fn expect_answers(&mut self, count: usize) {
        self.unanswered += count;
    }

    #[inline]
    pub(crate) fn count_answers(&mut self, count: usize) {
        self.unanswered = self.unanswered.saturating_sub(count);
    }

    #[inline]
    pub(crate) fn unanswered(&self) -> usize {
        self.unanswered
    }

    pub(crate) fn awaits_answers(&self) -> bool {
        self.unanswered > 0 || self.rounds.has_posted()
    }

    /// Lets the answers leave with the next post.
    pub(crate) fn release_answers(&mut self) {
        self.requests.append(&mut self.answers);
        self.congested.retain(|&target| self.mailboxes[target].queued.load(Ordering::Relaxed) >= QUEUED_MAX);
    }

    /// Has a core woken if it sleeps, although it gets no message.
    pub(crate) fn rouse(&mut self, core: ShardId) {
        fence(Ordering::SeqCst);
        if core != self.own && self.mailboxes[core].asleep.load(Ordering::Relaxed) {
            self.sleepers.push(Sleeper { core, may_steal: false, commands: 0 });
        }
    }

    pub(crate) fn has_requests(&self) -> bool {
        !self.requests.is_empty() || self.rounds.has_open()
    }

    /// Posts all messages but the answers. Afterwards [`Mesh::next_sleeper`] yields the targets that were asleep. Returns this
    /// core's marker if the caller has to handle it at once: no earlier marker and no work of this post is in its mailbox.
    #[must_use]
    pub(crate) fn post_requests(&mut self, placing: Placing<'_>) -> Option<Marker> {
        let _account = Account::Mesh.enter();
        self.close_round();
        self.unposted_commands = 0;
        self.txns = 0;
        let of_requests = std::mem::take(&mut self.need);
        let of_requests =
            if std::mem::take(&mut self.is_place_required) || placing.is_kept { of_requests } else { PlaceNeed::None };
        if self.requests.is_empty() && placing.own == PlaceNeed::None {
            return None;
        }
        self.requests.sort_by_key(|(target, _)| *target);
        self.counters.messages += self.requests.iter().filter(|(target, _)| *target != self.own).count() as u64;

        let mut targets = SmallVec::<Target<'_>, 8>::new();
        let own = (placing.own != PlaceNeed::None).then_some(self.own);
        let split = self.requests.partition_point(|(target, _)| *target < self.own);
        let (before, after) = self.requests.split_at(split);
        for core in before.iter().map(|(core, _)| *core).chain(own).chain(after.iter().map(|(core, _)| *core)) {
            if targets.last().is_none_or(|last| last.sleeper.core != core) {
                let sleeper = Sleeper { core, may_steal: true, commands: 0 };
                targets.push(Target { sleeper, queue: self.mailboxes[core].lock(), has_work: false });
            }
        }
        let post = if self.requests.is_empty() { 0 } else { placing.order.number_post() };
        let mut messages = self.requests.drain(..).peekable();
        for Target { sleeper, queue, has_work } in &mut targets {
            while let Some((_, message)) = messages.next_if(|(core, _)| *core == sleeper.core) {
                sleeper.may_steal &= message.is_stealable();
                sleeper.commands += message.commands();
                if message.is_awaited_by_client()
                    && sleeper.core != self.own
                    && !std::mem::replace(&mut self.peers[sleeper.core].is_busied, true)
                {
                    self.busied.push(sleeper.core);
                }
                *has_work |= of_requests != PlaceNeed::None && message.is_part_of_place();
                queue.push_back(Envelope { from: self.own, post, message });
            }
        }
        drop(messages);
        let own_marker = place(self.own, post, &self.received, &mut targets, of_requests, placing);
        let first = self.sleepers.len();
        for Target { sleeper, queue, .. } in &targets {
            let core = sleeper.core;
            self.mailboxes[core].queued.store(queue.len(), Ordering::Release);
            if queue.len() >= QUEUED_MAX && !self.congested.contains(&core) {
                self.congested.push(core);
            }
            self.sleepers.extend((core != self.own).then_some(*sleeper));
        }
        drop(targets);
        self.posts += self.sleepers.len() - first;
        // Pairs with the fence in `sleep`: either the sleeper sees the message, or this sees that it sleeps.
        fence(Ordering::SeqCst);
        let is_awake = |sleeper: &mut Sleeper| !self.mailboxes[sleeper.core].asleep.load(Ordering::Relaxed);
        self.sleepers.extract_if(first.., is_awake).for_each(drop);
        own_marker
    }

    /// To how many other cores this one has posted since the last call. An estimate: posts are counted, up to the number of
    /// other cores. Further posts to the same cores must not lengthen the slice, as a longer slice would have even more of them.
    pub(crate) fn take_posts(&mut self) -> usize {
        std::mem::take(&mut self.posts).min(self.peers.len() - 1)
    }

    /// The next core that has got commands from this one, and has unread messages.
    pub(crate) fn next_with_unread_mail(&mut self) -> Option<ShardId> {
        while let Some(core) = self.busied.pop() {
            self.peers[core].is_busied = false;
            if self.mailboxes[core].queued.load(Ordering::Relaxed) > 0 {
                return Some(core);
            }
        }
        None
    }

    /// The number of commands that this core has posted to the cores in `sleepers`.
    pub(crate) fn sleeping_commands(&self) -> usize {
        self.sleepers.iter().map(|sleeper| sleeper.commands).sum()
    }

    pub(crate) fn next_sleeper(&mut self) -> Option<Sleeper> {
        self.sleepers.pop()
    }

    /// Like [`Mesh::next_sleeper`], for a sleeper that `fits`. The second argument of `fits` says whether there are other
    /// sleepers.
    pub(crate) fn next_sleeper_if(&mut self, fits: impl Fn(Sleeper, bool) -> bool) -> Option<Sleeper> {
        let at = self.sleepers.iter().rposition(|sleeper| fits(*sleeper, self.sleepers.len() > 1))?;
        Some(self.sleepers.swap_remove(at))
    }

    /// The handle that wakes a sleeping core; `None` if it is awake, or another thread is waking it.
    pub(crate) fn wake_of(&mut self, core: ShardId) -> Option<&Wake> {
        let mailbox = &self.mailboxes[core];
        let wakes = mailbox.asleep.swap(false, Ordering::Relaxed);
        self.counters.wakes += u64::from(wakes);
        wakes.then_some(&mailbox.wake)
    }

    /// Wakes the sleepers at once, without the ring.
    pub(crate) fn wake_sleepers(&mut self) {
        while let Some(sleeper) = self.next_sleeper() {
            self.wake_of(sleeper.core).into_iter().for_each(Wake::wake_from_outside);
        }
    }

    /// Wakes every core.
    pub(crate) fn ring_all(&self) {
        self.mailboxes.iter().for_each(Mailbox::ring_from_outside);
    }

    /// Whether messages are waiting to be posted.
    pub(crate) fn has_outgoing(&self) -> bool {
        self.has_requests() || !self.answers.is_empty()
    }

    /// The mesh's report. It names no deadline, because [`Mesh::sleep`] checks for new mail.
    #[inline]
    pub(crate) fn outlook(&self) -> Outlook {
        Outlook::UNDER_WAY.when(self.has_mail() || self.awaits_answers())
    }

    // ---- limits ----

    /// Counts commands as under way, until [`Mesh::settle`].
    #[inline]
    pub(crate) fn reserve(&mut self, weight: usize) {
        self.in_flight_bytes += weight;
        self.counters.bytes += weight as u64;
    }

    pub(crate) fn settle(&mut self, weight: usize) {
        self.in_flight_bytes -= weight;
    }

    /// Whether connections have to wait before they send more to other cores.
    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.in_flight_bytes >= self.in_flight_bytes_max || !self.congested.is_empty() || self.requests.len() >= QUEUED_MAX
    }

    pub(crate) fn has_commands_in_flight(&self) -> bool {
        self.in_flight_bytes > 0
    }

    /// Counts replies that are on their way to core `to`.
    #[inline]
    pub(crate) fn produced(&mut self, to: ShardId, bytes: usize) {
        if to != self.own {
            self.peers[to].unconsumed_bytes += bytes;
            self.counters.bytes += bytes as u64;
        }
    }

    /// Whether core `to` has to consume replies before this core makes more for it.
    #[inline]
    pub(crate) fn is_ahead_of(&self, to: ShardId) -> bool {
        self.peers[to].unconsumed_bytes >= UNCONSUMED_BYTES_MAX
    }

    /// Counts replies of core `from` as consumed, and reports that from time to time.
    pub(crate) fn consumed(&mut self, from: ShardId, bytes: usize) {
        let consumed = &mut self.peers[from].consumed_bytes;
        *consumed += if from == self.own { 0 } else { bytes };
        if *consumed >= UNCONSUMED_BYTES_MAX / 4 {
            let bytes = std::mem::take(consumed);
            self.request(from, MeshRequest::Consumed(bytes));
        }
    }

    /// Handles [`MeshRequest::Consumed`].
    pub(crate) fn was_consumed(&mut self, by: ShardId, bytes: usize) {
        self.peers[by].unconsumed_bytes -= bytes;
    }

    /// Frees the buffers that an idle core does not need, and follows the budget. Call this several times a second.
    pub(crate) fn trim(&mut self) {
        self.in_flight_bytes_max =
            (budget::share(Account::Mesh) as usize / self.peers.len()).clamp(IN_FLIGHT_BYTES_MIN, IN_FLIGHT_BYTES_MAX);
        self.rounds.trim();
        self.received.shrink_to(QUEUED_MAX / 16);
    }

    /// For the rooms that count their transactions and groups.
    #[inline]
    pub(crate) fn counters_mut(&mut self) -> &mut MeshCounters {
        &mut self.counters
    }

    /// What this core has sent since the last call.
    pub(crate) fn take_counters(&mut self) -> MeshCounters {
        std::mem::take(&mut self.counters)
    }

    // ---- receiving ----

    /// Takes all messages that are in the mailbox now, for [`Mesh::next_if`]. Returns their end, for [`Mesh::has_handled`].
    #[inline]
    pub(crate) fn receive(&mut self) -> u64 {
        let mailbox = &self.mailboxes[self.own];
        if mailbox.queued.load(Ordering::Acquire) > 0 {
            let mut queue = mailbox.lock();
            self.taken += queue.len() as u64;
            self.received.append(&mut queue);
            queue.shrink_to(QUEUED_MAX / 16);
            mailbox.queued.store(0, Ordering::Relaxed);
        }
        self.taken
    }

    /// Whether all messages up to an end that [`Mesh::receive`] has returned are handled.
    #[inline]
    pub(crate) fn has_handled(&self, end: u64) -> bool {
        self.taken - self.received.len() as u64 >= end
    }

    /// Puts a partly handled message back at the front of the received messages.
    pub(crate) fn put_back(&mut self, from: ShardId, message: Message) {
        self.received.push_front(Envelope { from, post: self.handled_post, message });
    }

    pub(crate) fn peek(&self) -> Option<&Message> {
        self.received.front().map(|next| &next.message)
    }

    /// The next received message with its sender, if it `fits`.
    #[inline]
    pub(crate) fn next_if(&mut self, fits: impl FnOnce(&Message) -> bool) -> Option<(ShardId, Message)> {
        self.received.front().filter(|next| fits(&next.message))?;
        let Envelope { from, post, message } = self.received.pop_front()?;
        self.handled_post = post;
        Some((from, message))
    }

    /// The number of the post that has brought the message that is being handled.
    #[inline]
    pub(crate) fn handled_post(&self) -> u64 {
        self.handled_post
    }

    /// Whether received messages are not handled yet.
    pub(crate) fn has_received(&self) -> bool {
        !self.received.is_empty()
    }

    /// Whether any incoming message is waiting.
    #[inline]
    pub(crate) fn has_mail(&self) -> bool {
        self.has_received() || self.mailboxes[self.own].queued.load(Ordering::Acquire) > 0
    }

    /// A function that tells whether new messages are in this core's mailbox.
    pub(crate) fn watch_mailbox(&self) -> impl Fn() -> bool + use<> {
        let mailboxes = self.mailboxes.clone();
        let own = self.own;
        move || mailboxes[own].queued.load(Ordering::Acquire) > 0
    }

    /// Announces that this core is about to sleep. False if a message has arrived meanwhile, so the core must stay awake.
    pub(crate) fn sleep(&self) -> bool {
        if self.peers.len() > 1 {
            self.mailboxes[self.own].asleep.store(true, Ordering::Relaxed);
            fence(Ordering::SeqCst);
        }
        let has_mail = self.has_mail();
        if has_mail {
            self.awake();
        }
        !has_mail
    }

    pub(crate) fn awake(&self) {
        self.mailboxes[self.own].asleep.store(false, Ordering::Relaxed);
    }
}

/// A mailbox that a post has locked.
struct Target<'a> {
    sleeper: Sleeper,
    queue: MutexGuard<'a, Queue>,
    /// The core takes part in the post's place.
    has_work: bool,
}

/// Gives a post of core `own` the next place if it needs one, and adds the markers to the mailboxes. See [`Mesh::post_requests`]
/// for the result.
fn place(
    own: ShardId,
    post: u64,
    received: &Queue,
    targets: &mut [Target<'_>],
    of_requests: PlaceNeed,
    placing: Placing<'_>,
) -> Option<Marker> {
    let mut need = of_requests;
    let mut is_at_once = false;
    if let Some(target) = targets.iter_mut().find(|target| target.sleeper.core == own).filter(|_| placing.own != PlaceNeed::None)
    {
        // This core's own changes join the first marker that it handles. They need a new place only if no waiting marker has a
        // sufficient need.
        let waiting =
            received.iter().chain(target.queue.iter()).filter_map(|next| next.message.marker()).map(|marker| marker.need).max();
        if waiting < Some(placing.own) {
            need = need.max(placing.own);
            is_at_once = waiting.is_none() && !target.has_work;
            target.has_work = true;
        }
    }
    let participants = targets.iter().filter(|target| target.has_work).count();
    if participants == 0 {
        return None;
    }
    let marker = placing.order.take_place(own, participants, need);
    for target in targets.iter_mut().filter(|target| target.has_work && !(is_at_once && target.sleeper.core == own)) {
        target.queue.push_back(Envelope { from: own, post, message: Message::Request(MeshRequest::Marker(marker)) });
    }
    is_at_once.then_some(marker)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dispatch::mesh::pending::PendingId;
    use crate::dispatch::mesh::transfer::Acquire;

    fn mailboxes(cores: usize) -> Arc<[Mailbox]> {
        ShardId::all(cores).map(|_| Mailbox::new(Wake::simulated())).collect()
    }

    fn post(mesh: &mut Mesh, order: &CommitOrder) {
        assert!(mesh.post_requests(Placing { order, own: PlaceNeed::None, is_kept: false }).is_none());
    }

    /// Real threads post transactions to all mailboxes at once.
    #[test]
    fn transactions_have_one_order_in_all_mailboxes() {
        const CORES: usize = 4;
        let mailboxes = mailboxes(CORES);
        let order = CommitOrder::new(CORES);
        let run = |own: ShardId| {
            let mut mesh = Mesh::new(own, mailboxes.clone());
            for index in 0..20_000 {
                let from = PendingId { core: own, index, generation: 0 };
                let acquire = || Acquire::of_shard(from);
                (0..CORES).for_each(|step| {
                    mesh.request(ShardId::at((own.index() + step) % CORES), MeshRequest::Acquire(Box::new(acquire())))
                });
                post(&mut mesh, &order);
            }
        };
        std::thread::scope(|scope| ShardId::all(CORES).for_each(|own| drop(scope.spawn(move || run(own)))));
        let senders = |mailbox: &Mailbox| mailbox.lock().iter().map(|next| (next.from, next.post)).collect::<Vec<_>>();
        assert!(senders(&mailboxes[0]).is_sorted_by_key(|(_, post)| post));
        assert!(mailboxes.iter().all(|mailbox| senders(mailbox) == senders(&mailboxes[0])));
    }

    #[test]
    fn replies_wait_until_earlier_ones_are_consumed() {
        let mailboxes = mailboxes(2);
        let [mut producer, mut consumer] = [0, 1].map(|own| Mesh::new(ShardId(own), mailboxes.clone()));
        producer.produced(ShardId(1), UNCONSUMED_BYTES_MAX - 1);
        assert!(!producer.is_ahead_of(ShardId(1)));
        producer.produced(ShardId(1), 1);
        assert!(producer.is_ahead_of(ShardId(1)));
        consumer.consumed(ShardId(0), UNCONSUMED_BYTES_MAX);
        post(&mut consumer, &CommitOrder::new(2));
        producer.receive();
        let Some((ShardId(1), Message::Request(MeshRequest::Consumed(bytes)))) = producer.next_if(|_| true) else {
            panic!("no report")
        };
        producer.was_consumed(ShardId(1), bytes);
        assert!(!producer.is_ahead_of(ShardId(1)));
    }
}
