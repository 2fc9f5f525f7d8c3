//! Commands on their way to another core's shard, and their replies on the way back.

use crate::core::registry::Registered;
use crate::core::reorder::ReplyPlace;
use crate::core::session::Session;
use crate::core::tracking::Invalidation;
use crate::dispatch::keys::KeyHint;
use crate::dispatch::keys::MAY_WRITE;
use crate::exchange::ConnectionId;
use crate::exchange::commit::PlaceNeed;
use crate::observe::slowlog::SlowEntry;
use bytes::Bytes;
use kvheap::{Account, budget};
use kvreplication::merge::Rank;
use kvshard::command::ArgsBuf;
use kvshard::keyspace::waiters::{Wait, Waiter};
use kvshard::{Args, ShardId};
use std::sync::Arc;

/// The destination of a reply: a connection of core `core`, and the position in its reply order.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Origin {
    pub core: ShardId,
    pub index: ConnectionId,
    pub generation: u32,
    pub place: ReplyPlace,
}

/// The arguments of many commands in two allocations.
#[derive(Default)]
pub(crate) struct Arena {
    bytes: Vec<u8>,
    ranges: Vec<(u32, u32)>,
    /// The commands that have stayed in their own buffers, and the bytes of those.
    long: Vec<ArgsBuf>,
    long_bytes: usize,
}

/// One command's place in an [`Arena`]. Without ranges, `base` is its position among the long commands.
#[derive(Clone, Copy, Default)]
pub(crate) struct Span {
    base: usize,
    ranges: (u32, u32),
}

impl Arena {
    /// Begins a command without arguments.
    #[inline]
    fn begin(&self) -> Span {
        Span { base: self.bytes.len(), ranges: (self.ranges.len() as u32, self.ranges.len() as u32) }
    }

    /// Adds an argument to the latest command.
    #[inline]
    pub(crate) fn extend(&mut self, span: &mut Span, arg: &[u8]) {
        let _account = Account::Mesh.enter();
        // A command is shorter than 4 GiB (`REQUEST_BYTES_MAX`); the arena need not be.
        let start = (self.bytes.len() - span.base) as u32;
        self.bytes.extend_from_slice(arg);
        self.ranges.push((start, (self.bytes.len() - span.base) as u32));
        span.ranges.1 += 1;
    }

    #[inline]
    pub(crate) fn push(&mut self, args: Args<'_>) -> Span {
        let _account = Account::Mesh.enter();
        if let Some(owner) = args.owner() {
            self.long.push(args.to_buf());
            self.long_bytes += owner.len();
            return Span { base: self.long.len() - 1, ranges: (0, 0) };
        }
        let mut span = self.begin();
        let (bytes, ranges) = args.packed();
        self.bytes.extend_from_slice(bytes);
        self.ranges.extend_from_slice(ranges);
        span.ranges.1 += ranges.len() as u32;
        span
    }

    #[inline]
    pub(crate) fn args(&self, span: Span) -> Args<'_> {
        if span.ranges.1 == 0 {
            return self.long[span.base].args();
        }
        Args::new(&self.bytes[span.base..], &self.ranges[span.ranges.0 as usize..span.ranges.1 as usize])
    }

    /// Bytes allocated.
    pub(crate) fn capacity(&self) -> usize {
        allocated(&self.bytes) + allocated(&self.ranges) + self.long_bytes
    }

    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.ranges.clear();
        self.long.clear();
        self.long_bytes = 0;
    }
}

/// One command for a shard, without its arguments.
#[derive(Clone, Copy)]
pub(crate) struct Item {
    pub origin: Origin,
    pub session: Session,
    pub command: &'static Registered,
    pub may_block: bool,
    /// The command is a script, and its client's later commands wait for it.
    pub may_restart: bool,
    /// The command is a script that waits until no key of the shard is locked.
    pub is_barrier: bool,
    /// The first key's argument index and table position, if the sender has computed them.
    pub key: Option<KeyHint>,
    /// Later commands of its client may run on other shards before it does.
    pub is_followed: bool,
    /// The shard fills in the post.
    pub rank: Rank,
}

impl Item {
    /// Whether the command may write, if it is followed.
    #[inline]
    pub(crate) fn followed_write(&self) -> Option<bool> {
        self.is_followed.then(|| self.command.flags().any(MAY_WRITE))
    }

    #[inline]
    pub(crate) fn need(&self) -> PlaceNeed {
        PlaceNeed::of(self.followed_write())
    }
}

/// The commands that one core sends another in one slice. The batch returns to its sender with the replies.
#[derive(Default)]
pub(crate) struct Batch {
    pub args: Arena,
    pub items: Vec<(Item, Span)>,
    /// How many of the items have been run or queued, and how long that has taken, nanoseconds.
    pub done: usize,
    pub nanos: u64,
    /// Replies to the commands that did not have to wait.
    pub replies: Replies,
    /// What the batch counts against the sender's [`Mesh::is_full`](super::Mesh::is_full), bytes.
    pub weight: usize,
    /// A script needs the interpreter of the shard's own thread.
    pub has_scripts: bool,
}

/// A buffer that travels between cores, and is reused.
pub(crate) trait Reusable: Default {
    /// Bytes allocated.
    fn capacity(&self) -> usize;

    fn clear(&mut self);
}

/// The bytes of a buffer's capacity.
#[inline]
pub(crate) fn allocated<T>(buffer: &Vec<T>) -> usize {
    buffer.capacity() * size_of::<T>()
}

impl Batch {
    #[inline]
    pub(crate) fn push(&mut self, item: Item, args: Args<'_>) {
        let _account = Account::Mesh.enter();
        // The shard writes its replies into a buffer of this account.
        self.replies.bytes.reserve(1);
        self.has_scripts |= item.command.is_script();
        self.items.push((item, self.args.push(args)));
    }
}

impl Reusable for Batch {
    #[inline]
    fn capacity(&self) -> usize {
        self.args.capacity() + allocated(&self.items) + allocated(&self.replies.bytes) + allocated(&self.replies.items)
    }

    fn clear(&mut self) {
        self.args.clear();
        self.items.clear();
        self.replies.clear();
        self.weight = 0;
        self.has_scripts = false;
        self.done = 0;
        self.nanos = 0;
    }
}

/// Bytes of buffers that one [`Pool`] keeps.
const POOL_BYTES_MAX: usize = 2 << 20;

/// A core's unused buffers of one kind.
#[derive(Default)]
pub(crate) struct Pool<T> {
    spare: Vec<Box<T>>,
    bytes: usize,
    is_used: bool,
}

impl<T: Reusable> Pool<T> {
    pub(crate) fn take(&mut self) -> Box<T> {
        let _account = Account::Mesh.enter();
        self.is_used = true;
        self.spare.pop().inspect(|buffer| self.bytes -= buffer.capacity()).unwrap_or_default()
    }

    pub(crate) fn give_back(&mut self, mut buffer: Box<T>) {
        buffer.clear();
        if self.bytes + buffer.capacity() <= POOL_BYTES_MAX.min(budget::share(Account::Mesh) as usize / 2) {
            self.bytes += buffer.capacity();
            self.spare.push(buffer);
        }
    }

    /// Frees the buffers if none was taken since the last call.
    pub(crate) fn trim(&mut self) {
        if !std::mem::take(&mut self.is_used) {
            *self = Pool::default();
        }
    }
}

/// Short in tests, so that the simulated node has such replies.
const MOVED_BYTES_MIN: usize = if cfg!(test) { 48 } else { 1 << 20 };

/// Replies for connections of one core.
#[derive(Default)]
pub(crate) struct Replies {
    pub bytes: Vec<u8>,
    pub items: Vec<ReplyItem>,
    /// Bytes of the long replies that travel in buffers of their own.
    moved_bytes: usize,
    /// Invalidations for the receiving core's clients, to be delivered after the replies: see
    /// [`invalidate`](crate::dispatch::invalidate).
    pub invalidations: Vec<Invalidation>,
}

impl Replies {
    /// Bytes that the replies take.
    pub(crate) fn len(&self) -> usize {
        self.bytes.len() + self.moved_bytes
    }

    /// Ends a reply that was appended to `bytes`. A very long one takes the buffer with it, so that it is never copied.
    #[inline]
    pub(crate) fn end(&mut self, origin: Origin, mut news: Option<Box<ReplyExtras>>) {
        let start = self.items.last().map_or(0, |item| item.end);
        if self.bytes.len() >= MOVED_BYTES_MIN + 8 * start && news.as_ref().is_none_or(|news| news.shared.is_empty()) {
            let earlier = Account::Mesh.within(|| self.bytes[..start].to_vec());
            let reply = Bytes::from(Account::Clients.adopt(std::mem::replace(&mut self.bytes, earlier))).slice(start..);
            self.moved_bytes += reply.len();
            news.get_or_insert_default().shared.push((0, reply));
        }
        self.items.push(ReplyItem { origin, end: self.bytes.len(), news });
    }

    /// Adds the reply of a script or a transaction, and leaves `reply` empty. An empty one has exceeded the client's output limit.
    pub(crate) fn push(&mut self, origin: Origin, reply: &mut Vec<u8>) {
        let mut news = reply.is_empty().then(|| Box::new(ReplyExtras { overflowed: true, ..ReplyExtras::default() }));
        if reply.len() >= MOVED_BYTES_MIN {
            self.moved_bytes += reply.len();
            news.get_or_insert_default().shared.push((0, Account::Clients.adopt(std::mem::take(reply)).into()));
        }
        self.bytes.append(reply);
        self.end(origin, news);
    }

    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.items.clear();
        self.moved_bytes = 0;
    }
}

pub(crate) struct ReplyItem {
    pub origin: Origin,
    /// End of the reply in `bytes`; it begins where the one before ends.
    pub end: usize,
    pub news: Option<Box<ReplyExtras>>,
}

/// Extra information that accompanies the replies of a few commands.
#[derive(Default)]
pub(crate) struct ReplyExtras {
    /// The client has blocked; there is no reply yet.
    pub waits: Option<(Wait, Arc<Waiter>)>,
    /// The reply exceeded the client's output limit and was dropped; the client must be disconnected.
    pub overflowed: bool,
    /// The command was slow: its entry for the slow log of the client's core.
    pub slow: Option<Box<SlowEntry>>,
    /// Long parts that were not copied into the reply, each with its position there.
    pub shared: Vec<(usize, Bytes)>,
}
