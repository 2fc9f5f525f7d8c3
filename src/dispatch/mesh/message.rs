//! What cores tell each other.

use super::batch::{Batch, Replies};
use crate::core::Core;
use crate::core::command::{Needs, Part};
use crate::core::connection::Connection;
use crate::core::tracking::Invalidation;
use crate::dispatch::txn::pause::PauseId;
use crate::dispatch::txn::pieces::Pieces;
use crate::dispatch::txn::{Acquire, Grant, Release};
use crate::observe::slowlog::SlowEntry;
#[cfg(any(test, feature = "predict"))]
use crate::wait::simulated::Transfer;
use kvshard::ShardId;
use kvshard::keyspace::ClientId;
use kvshard::keyspace::waiters::Waiter;
use std::sync::Arc;

/// An operation in a core's table of operations.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OperationId {
    pub core: ShardId,
    pub index: u32,
    pub generation: u32,
}

impl OperationId {
    /// A placeholder id for work on `core` that no operation waits for.
    pub fn nobody(core: ShardId) -> OperationId {
        OperationId { core, index: u32::MAX, generation: u32::MAX }
    }

    /// A number that no other operation of the node has at the same time.
    #[cfg(test)]
    pub fn number(self) -> u64 {
        u64::from(self.core.0) << 32 | u64::from(self.generation)
    }

    /// Whether this is a placeholder from [`OperationId::nobody`].
    pub fn is_nobody(self) -> bool {
        self.index == u32::MAX
    }
}

pub type Job = Arc<dyn Fn(&mut Core) -> Part + Send + Sync>;

pub enum Message {
    Request(Request),
    Answer(Answer),
}

/// Work for a core. Requests of one sender arrive in their order.
pub enum Request {
    Batch(Box<Batch>),
    Pieces(Box<Pieces>),
    Acquire(Box<Acquire>),
    Release(Box<Release>),
    /// The sender has consumed so many more bytes of this core's replies.
    Consumed(usize),
    Unwait(ClientId),
    Unwatch(ClientId),
    /// The core is to free memory, as its keys are the best to evict; see [`evict`](crate::dispatch::background::evict).
    MakeRoom,
    Job {
        operation: OperationId,
        position: usize,
        needs: Needs,
        job: Job,
    },
    /// A job nobody waits for.
    Tell(Job),
    /// A pause has begun: see [`pause`](crate::dispatch::txn::pause).
    CloseGate(PauseId),
    /// The sender has closed its gate: it sends no more paused commands after this message.
    GateClosed(PauseId),
    /// A connection accepted elsewhere.
    Adopt(Box<Adopted>),
    /// A connection that moves here from another core; `None`: the move was cancelled. See [`balance`](crate::dispatch::background::balance).
    Arrive(Option<Box<Connection>>),
}

impl Request {
    /// Whether the request concerns only the target's shard: not its connections, and nothing that the sender has changed.
    pub fn is_for_shard(&self) -> bool {
        use Request::*;
        matches!(self, Batch(_) | Pieces(_) | Acquire(_) | Release(_) | Consumed(_) | Unwait(_) | Unwatch(_) | MakeRoom)
            || matches!(self, Job { needs: Needs::Keys(_), .. })
    }
}

impl Message {
    /// Whether another thread can handle the message while its target sleeps: see [`visit`](super::visit).
    pub fn suits_visitor(&self) -> bool {
        match self {
            Message::Request(Request::Batch(batch)) => !batch.has_scripts,
            // The sleeper still has to send the message, but the publisher gets its reply without waiting for that.
            Message::Request(Request::Job { needs: Needs::Subscribers, .. }) => true,
            Message::Request(request) => request.is_for_shard(),
            Message::Answer(_) => false,
        }
    }

    /// Whether the message carries commands or their results, and nothing else.
    pub fn is_routine(&self) -> bool {
        use Answer::*;
        match self {
            Message::Request(request) => request.is_for_shard() && !matches!(request, Request::MakeRoom),
            Message::Answer(answer) => matches!(answer, Batch(_) | Replies(_) | Pieces(_) | Granted(_) | Served { .. }),
        }
    }

    /// Whether the message takes little time, whatever the commands are that it is about.
    pub fn is_light(&self) -> bool {
        self.is_routine() && self.commands() == 0
    }

    /// About how much memory comes with the message from its sender's caches, including its share of the mailbox.
    #[cfg(any(test, feature = "predict"))]
    pub fn transfer(&self) -> Transfer {
        use crate::dispatch::txn::{Lent, Returned, Scope};
        let of_replies = |replies: &Replies| replies.bytes.len() + size_of_val(&replies.items[..]);
        let (lines, streamed_bytes) = match self {
            Message::Request(Request::Batch(batch)) => (3, batch.weight),
            Message::Answer(Answer::Batch(batch)) => (2, of_replies(&batch.replies)),
            Message::Answer(Answer::Replies(replies)) => (2, of_replies(replies)),
            Message::Request(Request::Pieces(pieces)) => (3, size_of_val(&pieces.list[..]) + pieces.args.len()),
            Message::Answer(Answer::Pieces(pieces)) => (2, size_of_val(&pieces.list[..]) + pieces.replies.len()),
            Message::Request(Request::Acquire(acquire)) => match &acquire.scope {
                Scope::Keys { keys, .. } => (1, size_of_val(&keys[..])),
                Scope::Shard => (0, 0),
            },
            Message::Answer(Answer::Granted(grant)) => match &grant.lent {
                Lent::Entries { entries, .. } => (1 + entries.len(), 0),
                Lent::Shard(_) => (0, size_of::<kvshard::Shard>()),
            },
            Message::Request(Request::Release(release)) => match &release.returned {
                Returned::Entries(returned) => (1 + returned.entries.len(), size_of_val(&returned.changed[..])),
                Returned::Shard { .. } | Returned::Nothing => (0, 0),
            },
            _ => (0, 0),
        };
        Transfer { messages: 1, lines: 2 + lines, streamed_bytes }
    }

    /// The number of commands that the message brings to a shard.
    pub fn commands(&self) -> usize {
        match self {
            Message::Request(Request::Batch(batch)) => batch.items.len(),
            Message::Request(Request::Pieces(pieces)) => pieces.len(),
            _ => 0,
        }
    }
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
    pub tls: Option<Box<crate::tls::Session>>,
    /// The client is beyond `maxclients`. It is told so after its handshake.
    pub is_surplus: bool,
}

/// The result of work. Answers may show what their sender has changed, so they leave only after it has written its log.
pub enum Answer {
    /// A batch that has run.
    Batch(Box<Batch>),
    /// Replies to commands that had to wait.
    Replies(Box<Replies>),
    /// Pieces that have run, or were refused.
    Pieces(Box<Pieces>),
    Granted(Box<Grant>),
    Refused {
        operation: OperationId,
    },
    /// Everything that the transaction wrote or read on this shard is durable, and the shard's invalidations have been sent.
    Confirmed {
        operation: OperationId,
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
    /// For clients that cache: see [`invalidate`](crate::dispatch::notify::invalidate).
    Invalidated(Vec<Invalidation>),
}
