//! From requests to replies: admission, routing to shards, work that spans shards, replies in order.
//!
//! [`Engine`] is one core's whole life without the kernel: the reactor hands it bytes, completions and time, and performs what
//! it leaves in its lists (output to send, connections to close, cores to wake).

pub mod answer;
pub mod apply;
pub mod balance;
pub mod block;
mod departure;
pub mod evict;
mod execute;
pub mod gate;
pub mod gather;
mod holding;
pub mod input;
mod invalidate;
pub mod lend;
pub mod lending;
pub mod lifecycle;
pub mod loading;
pub mod log;
pub mod mesh;
mod migrate;
pub mod node;
pub mod operations;
pub mod pause;
mod prepare;
mod publish;
mod redirect;
pub mod remote;
pub mod resume;
pub mod route;
pub mod script;
pub mod serve;
pub mod snapshot;
mod stalled;
pub mod transaction;
#[cfg(test)]
mod under_way;
pub mod whole;

use crate::core::Core;
use crate::core::command::Needs;
use crate::observe::clock::Clock;
use crate::peers::migration::Migrations;
use crate::protocol;
use departure::Exporting;
use kvshard::keyspace::slot::SlotId;
use lending::locks::Locks;
use mesh::{Job, Mesh, OperationId};
use operations::Operations;
use remote::Unfinished;
use std::collections::VecDeque;

pub struct Engine {
    pub core: Core,
    pub mesh: Mesh,
    pub clock: Clock,
    locks: Locks,
    operations: Operations,
    long_script: script::LongScript,
    blocked: block::BlockedClients,
    parse_args: protocol::Args,
    pipeline: input::Pipeline,
    /// The last read has brought few commands; see [`lend`].
    pipeline_is_short: bool,
    /// Node-level replies are written here before they go to their connection.
    reply: Vec<u8>,
    /// What makes every command take the long way through the gate, for the whole node; see [`gate::NodeSpecial`].
    special: gate::NodeSpecial,
    /// When the data set began to be loaded, or ended, as this core saw it; milliseconds since 1970.
    loads_since_ms: i64,
    /// Something is set in `special`.
    is_special: bool,
    stalled: stalled::Stalled,
    pauses: pause::Pauses,
    /// End of the last measured command, nanoseconds.
    last_stamp: u64,
    /// From this `last_stamp` on, [`Engine::begin_commands`] reads the wall clock again.
    now_is_old_at: u64,
    /// Requests sent to other cores whose answers are outstanding; with some, the core looks at its inbox before it sleeps.
    pub hops_outstanding: usize,
    next_generation: u32,
    pub load: balance::Load,
    /// Jobs for several cores that wait for a connection which is on its way here.
    awaiting_arrivals: Vec<(OperationId, usize, Needs, Job)>,
    /// Jobs that this core has given itself for its next turn.
    later_jobs: Vec<(OperationId, usize, Needs, Job)>,
    /// When the log last told of a client that talks HTTP, milliseconds since 1970.
    http_warned_ms: i64,
    /// The connection's place that the clients' check has come to.
    checked_to: usize,
    /// The node's count of evictions up to which this core has drawn candidates, and that when a command was last admitted while other
    /// cores owed memory.
    evictions_seen: u64,
    admitted_at: u64,
    snapshot: snapshot::CutStream,
    /// Batches of other cores whose replies are long: what is left of them, with the core.
    unfinished: Vec<(usize, Unfinished)>,
    /// What waits for the log to be durable.
    holding: holding::Holding,
    awaiting_segments: VecDeque<log::AwaitingSegments>,
    /// Logging is being switched off.
    turning_off: bool,
    loader: loading::Loader,
    applier: apply::Applier,
    /// The slot map is new, and clients that wait or listen here have not been told yet.
    slots_are_new: bool,
    /// Slots whose keys are to be removed, as another node has them now.
    slots_to_drop: Vec<SlotId>,
    /// Keys that another node gets.
    exporting: Option<Exporting>,
    snapshotting: Option<departure::Snapshotting>,
    long_request: prepare::LongRequest,
    /// The keys that MIGRATE sends by this core's own connections.
    pub migrations: Migrations,
    /// Until then no script runs on the shard of a core that sleeps, nanoseconds; see [`script`].
    sends_scripts_until: u64,
    rest: Rest,
}

/// Whether the core is at rest, as the last cron saw it.
struct Rest {
    /// Commands and reads so far.
    processed: u64,
    /// Memory has been tidied since the last of them.
    tidied: bool,
    /// The most bytes that the process had in use since memory was last tidied.
    used_most: u64,
    /// Bytes freed since the trash was last empty.
    trash_freed: i64,
}

impl Engine {
    pub fn new(core: Core, mesh: Mesh) -> Self {
        Engine {
            core,
            mesh,
            clock: Clock::new(),
            locks: Locks::default(),
            operations: Operations::default(),
            long_script: script::LongScript::default(),
            blocked: block::BlockedClients::default(),
            parse_args: protocol::Args::new(),
            pipeline: input::Pipeline::default(),
            pipeline_is_short: false,
            reply: Vec::new(),
            special: gate::NodeSpecial::default(),
            loads_since_ms: 0,
            is_special: false,
            stalled: stalled::Stalled::default(),
            pauses: pause::Pauses::default(),
            last_stamp: 0,
            now_is_old_at: 0,
            hops_outstanding: 0,
            next_generation: 0,
            load: balance::Load::default(),
            awaiting_arrivals: Vec::new(),
            later_jobs: Vec::new(),
            http_warned_ms: 0,
            checked_to: 0,
            evictions_seen: 0,
            admitted_at: 0,
            snapshot: snapshot::CutStream::default(),
            unfinished: Vec::new(),
            holding: holding::Holding::default(),
            awaiting_segments: VecDeque::new(),
            turning_off: false,
            rest: Rest { processed: 0, tidied: true, used_most: 0, trash_freed: 0 },
            loader: loading::Loader::default(),
            applier: apply::Applier::default(),
            slots_are_new: false,
            slots_to_drop: Vec::new(),
            exporting: None,
            snapshotting: None,
            long_request: prepare::LongRequest::default(),
            migrations: Migrations::default(),
            sends_scripts_until: 0,
        }
    }
}
