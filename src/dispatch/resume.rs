//! Rechecks commands that have waited, just before they run.
//!
//! A command passes the gate once, when it is read. Then it may wait: in a message to another core, behind a lock, for an
//! operation's keys, or for new segments. Meanwhile its client may disconnect, or the node may become a replica, pause, run out
//! of memory, or hit a disk error. So every command that has waited is rechecked here once nothing can intervene: an operation
//! when all its keys are locked, a single-shard command when that shard is about to run it.
//!
//! If the client has disconnected, an operation that does not hold all its keys yet is cancelled, and one that does runs to
//! completion. A command or script already sent to its shard runs, even if the script becomes an operation there. So a prefix of
//! the client's commands is executed, each completely or not at all.

use super::Engine;
use super::gate::{self, NodeSpecial};
use super::lending::operation::Spanning;
use super::mesh::{Item, OperationId};
use crate::cluster::slot_map::NOT_YET;
use crate::exchange::phase::Phase;
use kvshard::{Error, Flags};

/// The result of rechecking commands that have waited.
#[derive(Debug, PartialEq)]
pub(super) enum Standing {
    Run,
    /// The node has paused these commands, another node is taking over their slots, or an earlier operation has to run first:
    /// the operation keeps waiting, and holds nothing meanwhile.
    Paused,
    /// The node does not admit the commands any more.
    Refused(Error),
    /// Another node owns the keys. The client gets this error unchanged, even for a transaction.
    Elsewhere(Error),
    /// The client has disconnected or was answered meanwhile: nothing must run.
    Void,
}

impl Engine {
    /// Rechecks whether an operation may run at this moment.
    pub(super) fn standing_of(&mut self, id: OperationId) -> Standing {
        self.look_at_node();
        let Some(spanning) = self.operations.spanning_ref(id) else { return Standing::Void };
        if self.is_void(spanning) {
            return Standing::Void;
        }
        if self.operations.is_out_of_turn(spanning) {
            return Standing::Paused;
        }
        let commands = &spanning.block.commands;
        if self.core.slots.is_some() && spanning.blocked_claim.is_none() {
            let commands = commands.iter().map(|(command, args)| (*command, args.args()));
            match self.refusal_of_slots(spanning.caller.session, commands, |db, key| spanning.has_entry(db, key)) {
                Some(NOT_YET) => return Standing::Paused,
                Some(error) => return Standing::Elsewhere(error),
                None => {}
            }
        }
        let any = |flags: Flags| commands.iter().any(|(command, _)| command.flags().any(flags));
        if !self.special.any() || spanning.caller.session.is_loader {
            return Standing::Run;
        }
        if holds_back(self.special, spanning) {
            return Standing::Paused;
        }
        // Nothing but a pause or a load keeps a blocked client from being served, as in Redis.
        if spanning.blocked_claim.is_some() {
            return Standing::Run;
        }
        let all = |flag: Flags| commands.iter().all(|(command, _)| command.flags().has(flag));
        if let Some(error) = gate::refusal(self.special, any, all) {
            return Standing::Refused(error);
        }
        self.lack_of_memory(any(Flags::DENYOOM)).map_or(Standing::Run, Standing::Refused)
    }

    /// Whether an operation that was refused its locks has to wait before it asks for them again.
    pub(super) fn is_held_back(&self, id: OperationId) -> bool {
        let Some(spanning) = self.operations.spanning_ref(id) else { return false };
        if self.is_void(spanning) || spanning.caller.session.is_loader {
            return false;
        }
        let commands = spanning.block.commands.iter().map(|(command, args)| (*command, args.args()));
        holds_back(self.special, spanning)
            || self.operations.is_out_of_turn(spanning)
            || self.refusal_of_slots(spanning.caller.session, commands, |_, _| true) == Some(NOT_YET)
    }

    fn is_void(&self, spanning: &Spanning) -> bool {
        let caller = spanning.caller;
        if caller.is_nobody() || caller.origin.is_some() {
            return false;
        }
        let connection = self.core.connections.get(caller.index).filter(|connection| connection.generation == caller.generation);
        let Some(connection) = connection else { return true };
        let still_waits = |claimed| connection.client.blocked.as_ref().is_some_and(|blocked| blocked.is_unclaimed(claimed));
        spanning.blocked_claim.as_ref().is_some_and(|claimed| !still_waits(claimed))
    }

    /// The error, if any, that keeps a command from running on this shard after it came from another core or waited for a key.
    #[cold]
    pub(super) fn refusal_of(&mut self, item: &Item) -> Option<Error> {
        if item.session.is_loader {
            return None;
        }
        self.look_before_refusing();
        let flags = item.command.flags();
        if let Some(error) = gate::refusal(self.special, |any| flags.any(any), |all| flags.has(all)) {
            return Some(error);
        }
        self.lack_of_memory(flags.has(Flags::DENYOOM))
    }
}

/// Whether an operation must wait: a pause applies to its commands, or it would serve a blocked client from data that a load is
/// replacing.
fn holds_back(node: NodeSpecial, spanning: &Spanning) -> bool {
    let any = |flags: Flags| spanning.block.commands.iter().any(|(command, _)| command.flags().any(flags));
    let is_paused = node.paused.is_some_and(|writes_only| any(gate::MAY_WRITE) || (!writes_only && any(gate::ON_DATA)));
    is_paused || (spanning.blocked_claim.is_some() && node.phase == Phase::Loading)
}

#[cfg(test)]
mod tests {
    use super::super::mesh::{NewItem, Origin};
    use super::*;
    use crate::core::connection::Connection;
    use crate::simulation::node::lone_engine;
    use kvshard::command::ArgsBuf;
    use kvshard::keyspace::ClientId;
    use std::sync::atomic::Ordering;

    fn connection() -> Connection {
        Connection::new(ClientId(9), 0, 1, String::new(), String::new(), false, 0)
    }

    /// Regression: a client got OK for DEBUG RELOAD, and then -LOADING from the core that owns its key.
    #[test]
    fn a_command_from_another_core_is_not_refused_for_a_load_that_has_ended() {
        let (mut engine, _to_peers) = lone_engine();
        let node = engine.core.node.clone();
        let command = node.registry.find(ArgsBuf::from_line("GET key").args()).expect("exists");
        let mut connection = connection();
        let origin = Origin { core: 0, index: 0, generation: 1, place: connection.link.reorder.await_reply() };
        let session = connection.client.session;
        let item = Item::alone(NewItem { origin, session, command, may_block: false, key: None });
        node.persistence.close_for_another(Phase::Loading);
        engine.look_at_node();
        assert_eq!(engine.refusal_of(&item), Some(crate::commands::persistence::LOADING));
        node.persistence.open();
        assert_eq!(engine.refusal_of(&item), None);
    }

    #[test]
    fn a_write_is_not_refused_for_a_failed_save_that_has_been_made_up_for() {
        let (mut engine, _to_peers) = lone_engine();
        let (node, index) = (engine.core.node.clone(), engine.core.connections.insert(connection()));
        node.persistence.open();
        node.persistence.rdb_failed.store(true, Ordering::Relaxed);
        engine.look_at_node();
        engine.receive(index, b"SET key value\r\n");
        assert!(std::mem::take(&mut engine.core.connections[index].link.out).starts_with(b"-MISCONF"));
        node.persistence.rdb_failed.store(false, Ordering::Relaxed);
        engine.receive(index, b"SET key value\r\n");
        assert_eq!(engine.core.connections[index].link.out, b"+OK\r\n");
    }
}
