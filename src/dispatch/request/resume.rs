//! Rechecks commands that have waited, just before they run.
//!
//! A command passes the gate once, when it is read. Then it may wait: in a message to another core, behind a lock, for an
//! operation's keys, or for new segments. Meanwhile its client may disconnect, or the node may become a replica, pause, run out
//! of memory, or hit a disk error. So every command that has waited is rechecked here once nothing can intervene: an operation
//! when all its keys are locked, a single-shard command when that shard is about to run it.
//!
//! If the client has disconnected, an operation that does not hold all its keys yet is cancelled, and one that does runs to
//! completion. Commands that were sent to their shards run, as do those in a group that keeps its place in the order. So a
//! prefix of the client's commands is executed, each completely or not at all.

use super::gate::{self, NodeSpecial};
use crate::cluster::slot_map::NOT_YET;
use crate::core::connection::GroupKind;
use crate::dispatch::Engine;
use crate::dispatch::mesh::batch::Item;
use crate::dispatch::mesh::message::OperationId;
use crate::dispatch::txn::block::Block;
use crate::dispatch::txn::lending::Lending;
use crate::dispatch::txn::operations::Caller;
use crate::exchange::phase::Phase;
use kvshard::{Change, Error, Flags};

/// The result of rechecking commands that have waited.
#[derive(Debug, PartialEq)]
pub enum Standing {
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

/// The flags that any, and that all, of a block's commands have.
#[derive(Clone, Copy)]
struct Demands {
    any: Flags,
    all: Flags,
}

impl Demands {
    fn of(block: &Block) -> Demands {
        let add = |sum: Demands, flags: Flags| Demands { any: sum.any | flags, all: Flags(sum.all.0 & flags.0) };
        block.commands.iter().map(|(command, _)| command.flags()).fold(Demands { any: Flags::NONE, all: Flags(u32::MAX) }, add)
    }
}

impl Engine {
    /// Rechecks whether an operation may run at this moment.
    pub fn standing_of(&mut self, id: OperationId) -> Standing {
        self.look_at_node();
        self.note_harmless_scripts(id);
        let Some(lending) = self.operations.lending_ref(id) else { return Standing::Void };
        if let Some(members) = &lending.block.members {
            let demands = Demands::of(&lending.block);
            return self.standing_in_group(lending.caller, members.kind, demands);
        }
        if self.is_void(lending) {
            return Standing::Void;
        }
        if self.operations.is_out_of_turn(lending) {
            return Standing::Paused;
        }
        if lending.blocked_claim.is_some() && !holds_back(self.special, lending) && self.core.config.has(Change::BlockedRunsAgain)
        {
            let index = lending.caller.index;
            if let Some((denied, waiter)) = self.core.connections[index].client.denied_wait() {
                let (command, waiter) = (lending.block.commands[0].0, waiter.clone());
                return Standing::Refused(self.deny(index, command, waiter.args.args(), denied));
            }
        }
        let commands = &lending.block.commands;
        if self.core.slots().is_some() && lending.blocked_claim.is_none() {
            let commands = commands.iter().map(|(command, args)| (*command, args.args()));
            match self.refusal_of_slots(lending.caller.session, commands, |db, key| lending.value(db, key).is_some()) {
                Some(NOT_YET) => return Standing::Paused,
                Some(error) => return Standing::Elsewhere(error),
                None => {}
            }
        }
        if !self.special.any() || lending.caller.session.is_loader {
            return Standing::Run;
        }
        if holds_back(self.special, lending) {
            return Standing::Paused;
        }
        // Of the node's states, only a pause or a load keeps a blocked client from being served.
        if lending.blocked_claim.is_some() {
            return Standing::Run;
        }
        self.refusal_of_demands(Demands::of(&lending.block)).map_or(Standing::Run, Standing::Refused)
    }

    /// Sets [`Block::only_reads`] while writes are paused.
    #[inline]
    pub fn note_harmless_scripts(&mut self, id: OperationId) {
        if self.special.paused != Some(true) {
            return;
        }
        let Some(lending) = self.operations.lending(id) else { return };
        let commands = std::mem::take(&mut lending.block.commands);
        let only_reads = self.are_harmless_scripts(commands.iter().map(|(command, args)| (*command, args.args())));
        let block = &mut self.operations.lending(id).expect("looked at above").block;
        (block.commands, block.only_reads) = (commands, only_reads);
    }

    /// Rechecks the member of a group that is about to run. A pause has waited for the group, so it does not matter.
    pub fn standing_of_member(&mut self, caller: Caller, block: &Block) -> Standing {
        self.standing_in_group(caller, block.members.as_ref().expect("called for a group").kind, Demands::of(block))
    }

    fn standing_in_group(&mut self, caller: Caller, kind: GroupKind, demands: Demands) -> Standing {
        // Only the connection knows what the user of a script may do.
        if kind.may_retry() && !self.is_alive(caller) {
            return Standing::Void;
        }
        let is_checked = self.is_special && !caller.session.is_loader;
        is_checked.then(|| self.refusal_of_demands(demands)).flatten().map_or(Standing::Run, Standing::Refused)
    }

    fn refusal_of_demands(&mut self, Demands { any, all }: Demands) -> Option<Error> {
        let refusal = gate::refusal(self.special, |flags| any.any(flags), |flag| all.has(flag));
        refusal.or_else(|| self.lack_of_memory(any.has(Flags::DENYOOM)))
    }

    /// Whether an operation that was refused its locks has to wait before it asks for them again.
    pub fn is_held_back(&self, id: OperationId) -> bool {
        let Some(lending) = self.operations.lending_ref(id) else { return false };
        if self.is_void(lending) || lending.caller.session.is_loader {
            return false;
        }
        let commands = lending.block.commands.iter().map(|(command, args)| (*command, args.args()));
        holds_back(self.special, lending)
            || self.operations.is_out_of_turn(lending)
            || self.refusal_of_slots(lending.caller.session, commands, |_, _| true) == Some(NOT_YET)
    }

    fn is_void(&self, lending: &Lending) -> bool {
        let caller = lending.caller;
        if caller.is_nobody() || caller.origin.is_some() {
            return false;
        }
        let connection = self.core.connections.get(caller.index).filter(|connection| connection.generation == caller.generation);
        let Some(connection) = connection else { return true };
        let still_waits = |claimed| connection.client.blocked.as_ref().is_some_and(|blocked| blocked.is_unclaimed(claimed));
        lending.blocked_claim.as_ref().is_some_and(|claimed| !still_waits(claimed))
    }

    /// The error, if any, that keeps a command from running on this shard after it came from another core or waited for a key.
    #[cold]
    pub fn refusal_of(&mut self, item: &Item) -> Option<Error> {
        if item.session.is_loader {
            return None;
        }
        self.look_before_refusing();
        self.refusal_of_demands(Demands { any: item.command.flags(), all: item.command.flags() })
    }
}

/// Whether an operation must wait: a pause applies to its commands, or it would serve a blocked client from data that a load is
/// replacing.
fn holds_back(node: NodeSpecial, lending: &Lending) -> bool {
    let Demands { any, .. } = Demands::of(&lending.block);
    let may_write = (any.any(gate::MAY_WRITE) && !lending.block.only_reads)
        || lending.block.members.as_ref().is_some_and(|members| members.may_write);
    let is_paused = node.paused.is_some_and(|writes_only| may_write || (!writes_only && any.any(gate::ON_DATA)));
    is_paused || (lending.blocked_claim.is_some() && node.phase == Phase::Loading)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::connection::Connection;
    use crate::dispatch::mesh::batch::Origin;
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
        let origin = Origin {
            core: engine.core.id,
            index: crate::exchange::ConnectionId(0),
            generation: 1,
            place: connection.link.reorder.await_reply(),
        };
        let session = connection.client.session;
        let item = Item { origin, session, command, may_block: false, may_restart: false, key: None };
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
