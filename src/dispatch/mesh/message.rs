//! The messages between cores, and the events by which one room of a core passes work to a later room.

use super::Mesh;
use super::batch::Batch;
use super::pending::{Caller, PendingId};
use super::replies::{Origin, Replies};
use super::transfer::{Acquire, Grant, Release};
use crate::core::Core;
use crate::core::command::{JobResult, Needs};
use crate::core::connection::Connection;
use crate::core::registry::Registered;
use crate::core::tracking::Invalidation;
use crate::exchange::ConnectionId;
use crate::exchange::durability::Mark;
use crate::exchange::order::Marker;
use crate::exchange::uncommitted::WrittenKeys;
use crate::observe::slowlog::SlowEntry;
use crate::persistence::checkpoint::Checkpoint;
use kvreplication::merge::Rank;
use kvshard::ShardId;
use kvshard::command::ArgsBuf;
use kvshard::effects::Effects;
use kvshard::keyspace::ClientId;
use kvshard::keyspace::waiters::{Wait, Waiter};
use std::hash::Hash;
use std::sync::Arc;

/// Where the result of a job goes: a gathering, and the position among its results.
pub(crate) type JobTarget = (PendingId, usize);

/// Identifies a pause that is not in effect yet: the requesting core, and a sequence number of that core.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct PauseId {
    pub core: ShardId,
    pub number: u32,
}

pub(crate) type Job = Arc<dyn Fn(&mut Core) -> JobResult + Send + Sync>;

pub(crate) type Errand = Box<dyn FnOnce(&mut Core, &mut Mesh) + Send>;

pub(crate) enum Message {
    Request(MeshRequest),
    Answer(Answer),
}

/// Work for a core. Requests of one sender arrive in their order.
pub(crate) enum MeshRequest {
    Batch(Box<Batch>),
    Acquire(Box<Acquire>),
    Release(Box<Release>),
    /// The sender has consumed this many more bytes of this core's replies.
    Consumed(usize),
    /// A core's message to itself, ahead of a transaction's releases: the transaction's effects for the replication stream.
    Record(Rank, Box<Effects>, Option<Box<WrittenKeys>>),
    /// The log is to get a mark at the end of this place.
    Mark(Arc<Mark>, Option<Box<Checkpoint>>),
    /// Ends the work of a place.
    Marker(Marker),
    Unwait(ClientId),
    Unwatch(ClientId),
    /// The core is to free memory, as its keys are the best to evict; see [`evict`](crate::dispatch::upkeep::evict).
    Evict,
    Job {
        target: JobTarget,
        needs: Needs,
        job: Job,
    },
    /// A job nobody waits for.
    Tell(Job),
    /// Work that does not depend on a particular core, which the sender has passed on.
    Errand(Errand),
    /// A pause has begun: see [`pause`](crate::dispatch::pause).
    CloseGate(PauseId),
    /// The sender has closed its gate: it sends no more paused commands after this message.
    GateClosed(PauseId),
    /// A connection accepted elsewhere.
    Adopt(Box<Adopted>),
    /// A connection that moves here from another core; `None`: the move was cancelled. See
    /// [`balance`](crate::dispatch::clients::balance).
    Arrive(Option<Box<Connection>>),
}

impl MeshRequest {
    /// Whether the request concerns only the target's shard, and not its connections.
    pub(crate) fn is_for_shard(&self) -> bool {
        use MeshRequest::*;
        matches!(self, Batch(_) | Acquire(_) | Release(_) | Consumed(_) | Marker(_) | Errand(_) | Unwait(_) | Unwatch(_) | Evict)
            || matches!(self, Job { needs: Needs::Keys(_) | Needs::Shard, .. })
    }
}

impl Message {
    /// Whether another thread can handle the message while its target sleeps: see [`steal`](crate::dispatch::host::steal).
    pub(crate) fn is_stealable(&self) -> bool {
        match self {
            Message::Request(MeshRequest::Batch(batch)) => !batch.has_scripts,
            Message::Request(MeshRequest::Errand(_)) => false,
            // The sleeper still has to send the message, but the publisher gets its reply without waiting for that.
            Message::Request(MeshRequest::Job { needs: Needs::Subscribers, .. }) => true,
            Message::Request(request) => request.is_for_shard(),
            Message::Answer(_) => false,
        }
    }

    /// Whether the message has commands that another thread can run, and for whose replies a client waits.
    pub(crate) fn is_awaited_by_client(&self) -> bool {
        let Message::Request(MeshRequest::Batch(batch)) = self else { return false };
        !batch.has_scripts && batch.shares.iter().any(|share| !share.run.session.is_loader)
    }

    /// Whether the message makes its target a participant, if its post takes a place.
    pub(crate) fn is_part_of_place(&self) -> bool {
        use MeshRequest::*;
        matches!(self, Message::Request(Batch(_) | Release(_) | Record(..) | Mark(..)))
    }

    pub(crate) fn marker(&self) -> Option<&Marker> {
        if let Message::Request(MeshRequest::Marker(marker)) = self { Some(marker) } else { None }
    }

    /// Whether the message carries commands or their results, and nothing else.
    pub(crate) fn is_routine(&self) -> bool {
        use Answer::*;
        match self {
            Message::Request(request) => {
                request.is_for_shard() && !matches!(request, MeshRequest::Evict | MeshRequest::Errand(_))
            }
            Message::Answer(answer) => matches!(answer, Batch(_) | Replies(_) | Granted(_) | Served { .. }),
        }
    }

    /// Whether the message is quick to handle: it is routine, and brings no commands to run.
    pub(crate) fn is_light(&self) -> bool {
        self.is_routine() && self.commands() == 0
    }

    /// The number of commands that the message brings to a shard.
    pub(crate) fn commands(&self) -> usize {
        match self {
            Message::Request(MeshRequest::Batch(batch)) => batch.len(),
            Message::Request(MeshRequest::Job { needs: Needs::Shard, .. }) => 1,
            _ => 0,
        }
    }
}

/// An accepted connection on its way to its core.
pub(crate) struct Adopted {
    /// Assigned on accept, so that ids increase in connection order.
    pub id: ClientId,
    pub fd: i32,
    pub peer: String,
    pub local: String,
    pub is_unix: bool,
    /// See [`Placement::is_direct`](crate::core::link::Placement::is_direct).
    pub is_direct: bool,
    pub tls: Option<Box<crate::tls::Session>>,
    /// The client is beyond `maxclients`. It is told so after its handshake; in a cluster, at its first command.
    pub is_surplus: bool,
}

/// The result of work. Answers leave after their sender has written its log, so that their receiver seldom waits for a commit.
pub(crate) enum Answer {
    /// A batch that has run.
    Batch(Box<Batch>),
    /// Replies to commands that had to wait.
    Replies(Box<Replies>),
    Granted(Box<Grant>),
    Refused {
        id: PendingId,
    },
    /// The shard has got the transaction's release, and has sent its invalidations.
    Confirmed {
        id: PendingId,
    },
    /// All cores have told the sender that their gates are closed.
    GatesClosed(PauseId),
    /// `nanos`: the job's duration.
    JobDone {
        target: JobTarget,
        result: JobResult,
        nanos: u64,
    },
    /// A blocked client has been served.
    Served {
        client: ClientId,
        reply: Vec<u8>,
        /// Its entry for the slow log, if it was slow enough.
        slow: Option<Box<SlowEntry>>,
        /// The time of serving, if the call has been counted on a core that does not know the client's user.
        uncharged_nanos: Option<u32>,
    },
    /// A blocked client's key is ready; its own core is to run the command.
    Ready {
        waiter: Arc<Waiter>,
    },
    /// For clients that cache: see [`invalidate`](crate::dispatch::invalidate).
    Invalidated(Vec<Invalidation>),
}
/// Work that a room leaves to a later one. It stays on its core, and is handled in order.
pub(crate) enum Event {
    /// The core's answer to itself.
    Answer(Answer),
    /// A command that was sent to shard `from` has blocked there.
    BlockedOn { from: ShardId, origin: Origin, wait: Wait, waiter: Arc<Waiter> },
    /// A transaction's command has blocked on keys of these shards.
    Blocked { index: ConnectionId, command: &'static Registered, wait: Wait, waiter: Arc<Waiter>, shards: Vec<ShardId> },
    /// These commands read whole databases, and a shard has withdrawn them because they could not get its locks. They still count
    /// against the mesh's limit, with this weight.
    Withdrawn { commands: Vec<(Caller, &'static Registered, ArgsBuf)>, weight: usize },
    /// A client no longer waits for keys of this core's shard.
    WaitEnded(ClientId),
    /// A node command of a transaction has its reply.
    Gathered { txn: PendingId, reply: Vec<u8> },
    /// A complete reply has to wait until its command's effect is in force: see [`gather`](crate::dispatch::node::gather).
    Deferred { caller: Caller, reply: Vec<u8> },
    /// A deferred reply now waits only for the cores' gates: see [`pause`](crate::dispatch::pause).
    Settled { caller: Caller, reply: Vec<u8> },
    /// The gates are refreshed, and nothing is paused: the reply may leave.
    Replied { caller: Caller, reply: Vec<u8> },
    /// A connection has ended, whose client has watched these keys.
    Disconnected { client: ClientId, watched: Vec<(usize, Box<[u8]>)> },
    /// A node command from a file or from the primary has failed.
    ReplayFailed { index: ConnectionId, command: &'static Registered, reply: Vec<u8> },
}
