//! Logging a RENAME or COPY of a large value between shards without writing the value.
//!
//! Segments are replayed one after the other, so a command in one segment cannot name a key of another, and such a command is
//! logged as the commands that build the new key. For a large value that would take as long as building it did. The transaction
//! then begins new segments instead, as SWAPDB does: at their beginning every earlier write is loaded, and the command can stand as
//! it was sent. That costs a few syncs and a moment with all shards, whatever the size.

use super::block::Block;
use super::lending::Lending;
use super::operations::Operation;
use crate::core::connection::GroupKind;
use crate::core::registry::Registered;
use crate::dispatch::Engine;
use crate::dispatch::mesh::message::OperationId;
use kvshard::command::{ArgsBuf, Split};
use kvshard::keyspace::Value;
use kvshard::keyspace::slot::SlotId;
use kvshard::{Args, ShardId};

/// The [`Value::weight`] from which writing a value takes longer than creating segments. Light in tests, so that the simulated node
/// has such values.
const WEIGHT_MIN: usize = if cfg!(test) { 4 } else { 16 << 10 };
/// With so many sets of segments, values are written again. The log then grows, until a rewrite replaces the files.
const SETS_MAX: usize = 64;

/// Whether a command gives the value of its first key to its second key.
pub fn may_move(command: &Registered) -> bool {
    matches!(command.spec.split, Split::Moves)
}

impl Engine {
    /// Whether a command is about to move a large value to another shard's segment. `value_of` finds a key's value.
    fn moves_large<'v>(&self, command: &Registered, args: Args<'_>, value_of: impl FnOnce(&[u8]) -> Option<Value<'v>>) -> bool {
        let shard_of = |at| -> ShardId { self.core.scratch.hasher.shard_of(SlotId::of_key(args.at(at))) };
        may_move(command)
            && self.has_segments()
            && shard_of(1) != shard_of(2)
            && value_of(args.at(1)).is_some_and(|value| value.weight() >= WEIGHT_MIN)
            // The coordinator creates no segments until the save has ended.
            && self.core.node.persistence.may_save().is_ok()
            && self.core.node.persistence.aof().settled.files < SETS_MAX * self.core.node.cores
    }

    /// Like [`Engine::moves_large`], for the next command of a script that holds all shards.
    pub fn script_moves_large(&self, block: &Block, db: usize, command: &Registered, args: Args<'_>) -> bool {
        self.moves_large(command, args, |key| block.value_in_shards(db, key))
    }

    /// Makes an operation that has just got its grants ask again, with new segments, if it moves a large value. True if it does.
    pub(super) fn restarts_for_large_move(&mut self, id: OperationId) -> bool {
        let Some(lending) = self.operations.lending_ref(id).filter(|lending| self.has_large_move(lending)) else { return false };
        debug_assert!(lending.blocked_claim.is_none(), "such a command does not block");
        self.return_grants(id);
        let Some(Operation::Lending(lending)) = self.operations.remove(id) else { return true };
        let Lending { caller, mut block, check_watch, .. } = *lending;
        block.flushes = true;
        block.members.iter_mut().for_each(|members| members.kind = GroupKind::AllShards);
        self.begin_block_on_all(caller, block, check_watch);
        true
    }

    fn has_large_move(&self, lending: &Lending) -> bool {
        let block = &lending.block;
        // A group of that kind cannot ask again: its clients' later commands may have run.
        if !self.has_segments() || block.flushes || lending.kind() == Some(GroupKind::Keys) {
            return false;
        }
        let has_one = |db: u32, commands: &[(&'static Registered, ArgsBuf)]| {
            commands.iter().any(|(command, args)| self.moves_large(command, args.args(), |key| lending.value(db as usize, key)))
        };
        let mut others = block.members.iter().flat_map(|members| &members.queue);
        has_one(lending.caller.session.db, &block.commands)
            || others.any(|member| has_one(member.caller.session.db, &member.commands))
    }
}
