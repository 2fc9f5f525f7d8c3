//! A core's operations in progress: work that waits for answers from other cores, and the connection that each one serves.

use super::commit::Committing;
use super::lending::Lending;
use super::split::Split;
use crate::core::connection::GroupKind;
use crate::core::session::Session;
use crate::dispatch::Engine;
use crate::dispatch::mesh::batch::Origin;
use crate::dispatch::mesh::message::{Answer, OperationId};
use crate::dispatch::request::deferred::Deferred;
use crate::dispatch::request::gather::Gathering;
use crate::exchange::ConnectionId;
use kvshard::{Shard, ShardId};
use slab::Slab;
use std::collections::VecDeque;

/// A core's operations under way.
#[derive(Default)]
pub struct Operations {
    slots: Slab<(u32, Operation)>,
    /// The number of operations so far; its low bits are the next one's generation.
    begun: u64,
    /// Operations that were refused their locks and will request them again.
    pub(super) retries: Vec<OperationId>,
    /// Operations that have been granted their keys, and wait for this core's time, in the order of their last grants.
    pub(super) granted: VecDeque<OperationId>,
    /// Groups that have used their share of a turn, and go on in the next one.
    pub yielded: Vec<OperationId>,
    /// Empty shards for operations to work in.
    #[expect(clippy::vec_box, reason = "a shard is large, and moves as its box")]
    pub spare: Vec<Box<Shard>>,
    /// This core's answers to itself. They are queued for the main loop, so that one operation's end never starts the next one
    /// recursively.
    pub own_answers: VecDeque<Answer>,
}

pub enum Operation {
    Split(Box<Split>),
    Lending(Box<Lending>),
    Gathering(Box<Gathering>),
    Committing(Box<Committing>),
    Deferred(Box<Deferred>),
}

/// The connection that an operation serves, and the client state that it needs. `session` applies to the block's next command.
#[derive(Clone, Copy)]
pub struct Caller {
    pub index: ConnectionId,
    pub generation: u32,
    pub session: Session,
    /// The place of the reply, for the member of a group and for a script that was sent to its shard. `None`: the connection
    /// waits for the reply.
    pub origin: Option<Origin>,
}

impl Caller {
    pub const NOBODY: Caller =
        Caller { index: ConnectionId(u32::MAX), generation: u32::MAX, session: Session::NOBODY, origin: None };

    /// The client of another core.
    pub fn elsewhere(origin: Origin, session: Session) -> Caller {
        Caller { session, origin: Some(origin), ..Caller::NOBODY }
    }

    /// A client of this core whose transaction is in a group.
    pub fn member(origin: Origin, session: Session) -> Caller {
        Caller { index: origin.index, generation: origin.generation, session, origin: Some(origin) }
    }

    pub fn is_nobody(&self) -> bool {
        self.session.is_nobody()
    }
}

impl Operations {
    pub fn add(&mut self, core: ShardId, operation: Operation) -> OperationId {
        let id = self.next_id(core);
        self.slots.insert((id.generation, operation));
        self.begun += 1;
        id
    }

    /// The id that the next [`Operations::add`] returns.
    pub(super) fn next_id(&self, core: ShardId) -> OperationId {
        OperationId { core, index: self.slots.vacant_key() as u32, generation: self.begun as u32 }
    }

    /// A number that is greater for each later operation.
    pub fn sequence(&self) -> u64 {
        self.begun
    }

    pub fn get(&mut self, id: OperationId) -> Option<&mut Operation> {
        self.slots
            .get_mut(id.index as usize)
            .filter(|(generation, _)| *generation == id.generation)
            .map(|(_, operation)| operation)
    }

    pub fn lending_ref(&self, id: OperationId) -> Option<&Lending> {
        match self.slots.get(id.index as usize) {
            Some((generation, Operation::Lending(lending))) if *generation == id.generation => Some(lending),
            _ => None,
        }
    }

    pub fn lending(&mut self, id: OperationId) -> Option<&mut Lending> {
        match self.get(id) {
            Some(Operation::Lending(lending)) => Some(lending),
            _ => None,
        }
    }

    /// Whether a group of a kind that needs all shards has been posted, and some shard has yet to answer.
    pub fn awaits_shards_for(&self, kind: GroupKind) -> bool {
        self.slots.iter().any(|(_, (_, operation))| match operation {
            Operation::Split(split) => kind == GroupKind::Survey && split.is_survey(),
            Operation::Lending(lending) => lending.kind() == Some(kind) && lending.awaits_answers(),
            _ => false,
        })
    }

    #[inline]
    pub fn has_granted(&self) -> bool {
        !self.granted.is_empty()
    }

    /// Whether any operation is waiting to retry its lock requests.
    pub fn has_held_back(&self) -> bool {
        !self.retries.is_empty()
    }

    /// Whether `spanning` is an operation for no client, and an earlier one of this core has not run yet. These operations keep
    /// their order although the earlier one may be refused its locks: the newest mode switch must be the last, and a snapshot for
    /// replicas must follow the switch that starts their stream.
    pub fn is_out_of_turn(&self, lending: &Lending) -> bool {
        let is_earlier = |other: &Lending| other.caller.is_nobody() && other.sequence < lending.sequence;
        lending.caller.is_nobody()
            && self.slots.iter().any(|(_, (_, operation))| matches!(operation, Operation::Lending(other) if is_earlier(other)))
    }

    pub fn remove(&mut self, id: OperationId) -> Option<Operation> {
        self.get(id)?;
        Some(self.slots.remove(id.index as usize).1)
    }
}

#[cfg(test)]
impl Operations {
    pub fn is_at_rest(&self) -> bool {
        self.slots.is_empty() && self.retries.is_empty() && self.own_answers.is_empty()
    }

    /// Whether a script that a client of another core has sent runs as an operation. It is not cancelled if that client leaves.
    pub fn has_sent_scripts(&self) -> bool {
        let is_sent =
            |caller: Caller| caller.origin.is_some() && caller.index == Caller::NOBODY.index && !caller.session.is_loader;
        self.slots.iter().any(|(_, (_, operation))| matches!(operation, Operation::Lending(it) if is_sent(it.caller)))
    }
}

impl Engine {
    pub fn caller(&self, index: ConnectionId) -> Caller {
        let connection = &self.core.connections[index];
        Caller { index, generation: connection.generation, session: connection.client.session, origin: None }
    }

    /// Whether the caller is a connection of this core that is still there.
    pub fn is_alive(&self, caller: Caller) -> bool {
        self.core.connections.get(caller.index).is_some_and(|connection| connection.generation == caller.generation)
    }
}
