//! Replies that wait until their command's effect is in force.
//!
//! Some commands only begin a change that other threads complete:
//!
//! | command | in force when |
//! |---|---|
//! | REPLICAOF, FAILOVER ABORT, CLUSTER REPLICATE, CLUSTER FAILOVER TAKEOVER, CLUSTER RESET | all shards have the new role |
//! | CLIENT PAUSE, FAILOVER | no paused command is running: see [`pause`](crate::dispatch::txn::pause) |
//! | DEBUG CHANGE-REPL-ID | the peers executor has the new id |
//!
//! A role change and a pause need all shards, so a transaction or script that holds keys cannot wait for them. Such a command
//! therefore writes its reply at once and marks it as deferred, whether it stands alone or in a transaction. When the whole reply
//! is complete and all keys are released, the connection stays stalled for two more steps: the peers executor reports that it has
//! no change pending, and every core refreshes its gate.

use crate::core::connection::Stall;
use crate::dispatch::Engine;
use crate::dispatch::mesh::message::OperationId;
use crate::dispatch::txn::operations::{Caller, Operation};
use crate::exchange::peers::{Question, ToPeers};

/// A complete reply that waits for the peers executor.
pub struct Deferred {
    caller: Caller,
    reply: Vec<u8>,
}

impl Engine {
    /// Sends `reply` to the caller once all changes that were begun so far are in force.
    pub fn answer_when_in_force(&mut self, caller: Caller, reply: Vec<u8>) {
        if self.is_alive(caller) {
            self.core.connections[caller.index].stall = Stall::Operation;
            // The command may be part of a script that has written to this core's shard.
            self.hold_later_reply(caller.session.client);
        }
        if !self.core.node.replication.is_served() {
            return self.answer_behind_gates(caller, reply);
        }
        let id = self.operations.add(self.core.id, Operation::Deferred(Box::new(Deferred { caller, reply })));
        let (core, operation) = (self.core.id, (id.index, id.generation));
        self.core.tell_peers(ToPeers::Ask { question: Box::new(Question::Settled), core, operation });
    }

    /// The peers executor has answered [`Question::Settled`].
    pub(super) fn peers_have_settled(&mut self, id: OperationId) {
        if let Some(Operation::Deferred(deferred)) = self.operations.remove(id) {
            self.answer_behind_gates(deferred.caller, deferred.reply);
        }
    }
}
