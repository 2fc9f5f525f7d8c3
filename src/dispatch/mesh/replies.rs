//! Replies on their way to the connections of one core.

use super::buffers::{Reusable, allocated};
use crate::core::reorder::ReplySeq;
use crate::core::tracking::Invalidation;
use crate::exchange::ConnectionId;
use crate::observe::slowlog::SlowEntry;
use bytes::Bytes;
use kvheap::Account;
use kvshard::keyspace::waiters::{Wait, Waiter};
use kvshard::{Error, ShardId};
use std::sync::Arc;

/// The destination of a reply: a connection of core `core`, and the position in its reply order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Origin {
    pub core: ShardId,
    pub index: ConnectionId,
    pub generation: u32,
    pub seq: ReplySeq,
}

impl Origin {
    /// The origin of the reply that comes `count` replies later on the same connection.
    #[inline]
    pub(crate) fn later(self, count: u32) -> Origin {
        Origin { seq: self.seq.wrapping_add(count), ..self }
    }
}

/// A reply of this many bytes travels in a buffer of its own instead of being copied. Low in tests, so that the simulated node
/// has such replies.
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
        self.items.push(ReplyItem { origin, count: 1, end: self.bytes.len(), news });
    }

    /// Ends the short replies to `count` consecutive commands of one connection, if there are any. They reach up to `end` in `bytes`.
    #[inline]
    pub(crate) fn end_several(&mut self, origin: Origin, count: u32, end: usize) {
        if count > 0 {
            self.items.push(ReplyItem { origin, count, end, news: None });
        }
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
}

impl Reusable for Replies {
    #[inline]
    fn capacity(&self) -> usize {
        allocated(&self.bytes) + allocated(&self.items)
    }

    fn clear(&mut self) {
        self.bytes.clear();
        self.items.clear();
        self.moved_bytes = 0;
    }
}

pub(crate) struct ReplyItem {
    pub origin: Origin,
    /// How many consecutive commands it answers.
    pub count: u32,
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
    /// The command has not run, and its reply is empty: see [`tail`](crate::core::link::tail).
    pub is_withheld: bool,
}

impl ReplyExtras {
    pub(crate) fn withheld() -> Option<Box<ReplyExtras>> {
        Some(Box::new(ReplyExtras { is_withheld: true, ..ReplyExtras::default() }))
    }

    pub(crate) fn shared_bytes(&self) -> usize {
        self.shared.iter().map(|(_, part)| part.len()).sum()
    }
}

/// What EXEC answers if its commands are not admitted.
pub(crate) fn exec_abort(error: &Error) -> Error {
    let why = error.text();
    let why = why.strip_prefix("ERR ").unwrap_or(&why);
    Error::Owned(format!("EXECABORT Transaction discarded because of: {why}"))
}
