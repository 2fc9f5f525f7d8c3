//! From requests to replies: admission, routing to shards, work that spans shards, replies in order.
//!
//! [`Engine`] is all of one core's logic, without kernel I/O: the reactor feeds it bytes, completions and time, and performs the
//! work that it queues in its lists (output to send, connections to close, cores to wake).

pub mod apply;
mod aside;
pub mod balance;
pub mod batch;
pub mod block;
mod deferred;
mod departure;
pub mod evict;
mod exec;
mod execute;
pub mod gate;
pub mod gather;
mod holding;
pub mod input;
mod invalidate;
pub mod keys;
pub mod lifecycle;
pub mod loading;
pub mod log;
pub mod mesh;
pub mod message;
mod migrate;
pub mod node;
mod node_command;
mod offload;
pub mod operations;
pub mod pause;
pub mod prefetch;
mod publish;
mod redirect;
pub mod remote;
pub mod resume;
pub mod route;
mod scan;
pub mod script;
pub mod serve;
pub mod snapshot;
mod stalled;
mod start;
pub mod txn;
#[cfg(test)]
mod under_way;
pub mod visit;

use crate::core::Core;
use crate::core::command::Needs;
use crate::observe::clock::Clock;
use crate::protocol;
use departure::Exporting;
use hashbrown::HashSet;
use kvshard::keyspace::slot::SlotId;
use mesh::Mesh;
use message::{Job, OperationId};
use operations::Operations;
use std::collections::VecDeque;
use txn::group::Groups;
use txn::locks::Locks;
use txn::participant::{Participant, Queued};

pub struct Engine {
    pub core: Core,
    pub mesh: Mesh,
    pub clock: Clock,
    locks: Locks<Queued>,
    participant: Participant,
    groups: Groups,
    operations: Operations,
    long_script: script::LongScript,
    blocked: block::BlockedClients,
    parse_args: protocol::Args,
    pipeline: input::Pipeline,
    /// Node-level replies are written here before they go to their connection.
    reply: Vec<u8>,
    /// Node-wide states that force every command through the gate's full checks; see [`gate::NodeSpecial`].
    special: gate::NodeSpecial,
    /// When this core last saw loading begin or end; milliseconds since 1970.
    loads_since_ms: i64,
    /// Caches `special.any()`.
    is_special: bool,
    stalled: stalled::Stalled,
    pauses: pause::Pauses,
    /// End of the last measured command, nanoseconds.
    last_stamp: u64,
    /// Once `last_stamp` reaches this value, [`Engine::begin_commands`] reads the wall clock again.
    now_is_old_at: u64,
    /// Requests to other cores that await an answer.
    hops_outstanding: usize,
    /// Something has happened that may have left work for [`Engine::turn`].
    is_turn_due: bool,
    next_generation: u32,
    pub load: balance::Load,
    /// Multi-core jobs deferred until the connections that are moving to this core have arrived.
    awaiting_arrivals: Vec<(OperationId, usize, Needs, Job)>,
    /// Jobs that this core has deferred to its next turn.
    later_jobs: Vec<(OperationId, usize, Needs, Job)>,
    /// When the warning about an HTTP client was last logged, milliseconds since 1970.
    http_warned_ms: i64,
    /// Index of the connection that the periodic client check visited last.
    checked_to: usize,
    /// The node's eviction count up to which this core has sampled candidates; and (`admitted_at`) the count when a command was
    /// last admitted while other cores still had memory to free.
    evictions_seen: u64,
    admitted_at: u64,
    allowance: evict::Allowance,
    snapshot: snapshot::CutStream,
    /// Output and answers held back until the log is durable.
    holding: holding::Holding,
    awaiting_segments: VecDeque<log::AwaitingSegments>,
    /// Logging is being switched off.
    turning_off: bool,
    loader: loading::Loader,
    applier: apply::Applier,
    /// Slots whose keys must be deleted because another node owns them.
    slots_to_drop: Vec<SlotId>,
    /// Keys of importing slots that must not be evicted; see [`Engine::note_import`].
    arriving_keys: HashSet<Box<[u8]>>,
    /// Progress of copying slots to another node; `None` if no slots are being exported.
    exporting: Option<Exporting>,
    snapshotting: Option<departure::Snapshotting>,
    completions: offload::Completions,
    rest: Rest,
    /// The shard was lent when the cron last ran; see [`Engine::tend_shard`].
    is_tending_due: bool,
    /// The shard was lent when the last turn began; see [`Engine::work_on_shard`].
    is_slice_due: bool,
}

/// Whether the core is idle, as of the last cron run.
struct Rest {
    /// Commands and reads so far.
    processed: u64,
    /// Memory has been tidied since the last command or read.
    tidied: bool,
    /// The most bytes that the process had in use since memory was last tidied.
    used_most: u64,
    /// Bytes freed since the trash was last empty.
    trash_freed: i64,
    /// Time spent on trash without a pause.
    trash_nanos: u64,
}

impl Engine {
    pub fn new(core: Core, mesh: Mesh) -> Self {
        Engine {
            locks: Locks::new(core.scratch.hasher.clone()),
            core,
            mesh,
            clock: Clock::new(),
            participant: Participant::default(),
            groups: Groups::default(),
            operations: Operations::default(),
            long_script: script::LongScript::default(),
            blocked: block::BlockedClients::default(),
            parse_args: protocol::Args::new(),
            pipeline: input::Pipeline::default(),
            reply: Vec::new(),
            special: gate::NodeSpecial::default(),
            loads_since_ms: 0,
            is_special: false,
            stalled: stalled::Stalled::default(),
            pauses: pause::Pauses::default(),
            last_stamp: 0,
            now_is_old_at: 0,
            hops_outstanding: 0,
            is_turn_due: false,
            next_generation: 0,
            load: balance::Load::default(),
            awaiting_arrivals: Vec::new(),
            later_jobs: Vec::new(),
            http_warned_ms: 0,
            checked_to: 0,
            evictions_seen: 0,
            admitted_at: 0,
            allowance: evict::Allowance::default(),
            snapshot: snapshot::CutStream::default(),
            holding: holding::Holding::default(),
            awaiting_segments: VecDeque::new(),
            turning_off: false,
            rest: Rest { processed: 0, tidied: true, used_most: 0, trash_freed: 0, trash_nanos: 0 },
            is_tending_due: false,
            is_slice_due: false,
            loader: loading::Loader::default(),
            applier: apply::Applier::default(),
            slots_to_drop: Vec::new(),
            arriving_keys: HashSet::new(),
            exporting: None,
            snapshotting: None,
            completions: offload::Completions::default(),
        }
    }
}
