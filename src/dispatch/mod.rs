//! From requests to replies: admission, routing to shards, work that spans shards, replies in order.
//!
//! [`Engine`] is all of one core's logic, without kernel I/O: the reactor feeds it bytes, completions and time, and performs the
//! work that it queues (output to send, connections to close, cores to wake). Each folder here adds its methods to the
//! engine; those that are not `pub` are its own, as are the private fields of its state.

pub mod background;
mod cluster;
pub mod durability;
pub mod mesh;
mod notify;
pub mod request;
pub mod script;
pub mod txn;
#[cfg(test)]
mod under_way;

use crate::core::Core;
use crate::observe::clock::Clock;
use mesh::Mesh;
use mesh::slice::Slice;
use request::gate::NodeSpecial;
use txn::locks::Locks;
use txn::participant::{Participant, Queued};

pub struct Engine {
    pub core: Core,
    pub mesh: Mesh,
    pub clock: Clock,
    pub background: background::Background,
    pub slice: Slice,
    requests: request::Requests,
    stalled: request::stalled::Stalled,
    blocked: request::blocking::BlockedClients,
    locks: Locks<Queued>,
    participant: Participant,
    groups: txn::group::Groups,
    operations: txn::operations::Operations,
    pauses: txn::pause::Pauses,
    long_script: script::LongScript,
    durability: durability::Durability,
    cluster: cluster::MovingSlots,
    /// Node-wide states that force every command through the gate's full checks, and whether there is any.
    special: NodeSpecial,
    is_special: bool,
    /// The role of the node as this core last saw it; see [`Engine::follow_role`].
    is_replica: bool,
    /// End of the last measured command, nanoseconds.
    last_stamp: u64,
    /// Once `last_stamp` reaches this value, [`Engine::begin_commands`] reads the wall clock again.
    now_is_old_at: u64,
    /// Requests to other cores that await an answer.
    hops_outstanding: usize,
    /// Something has happened that may have left work for [`Engine::turn`].
    is_turn_due: bool,
    next_generation: u32,
}

impl Engine {
    pub fn new(core: Core, mesh: Mesh) -> Self {
        Engine {
            locks: Locks::new(core.scratch.hasher.clone()),
            slice: Slice::new(core.node.cores),
            core,
            mesh,
            clock: Clock::new(),
            background: Default::default(),
            requests: Default::default(),
            stalled: Default::default(),
            blocked: Default::default(),
            participant: Default::default(),
            groups: Default::default(),
            operations: Default::default(),
            pauses: Default::default(),
            long_script: Default::default(),
            durability: Default::default(),
            cluster: Default::default(),
            special: Default::default(),
            is_special: false,
            is_replica: false,
            last_stamp: 0,
            now_is_old_at: 0,
            hops_outstanding: 0,
            is_turn_due: false,
            next_generation: 0,
        }
    }
}
