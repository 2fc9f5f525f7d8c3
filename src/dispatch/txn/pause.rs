//! Pauses: CLIENT PAUSE, FAILOVER, and a shutdown that waits for replicas.
//!
//! The requester of a pause acts on its reply: it compares offsets or promotes a replica. So the reply guarantees that no paused
//! command is still running. Closing the gates is not enough, as a command may have passed a gate and be in flight. Therefore two
//! steps precede the reply:
//!
//! 1. Each core refreshes its node state, which closes its gate, and then notifies every other core. Its earlier requests arrive
//!    before that notification.
//! 2. Once every core has been notified by all others, all cores lend their shards to an empty operation. That operation gets
//!    them only when no keys are held, so all commands that were running or waiting for a key have finished.
//!
//! An operation that has not got its locks when the pause begins runs after it: see [`resume`](crate::dispatch::request::resume).

use super::block::Block;
use super::operations::Caller;
use crate::core::Core;
use crate::core::connection::GroupKind;
use crate::dispatch::Engine;
use crate::dispatch::mesh::message::{Answer, Request};
use hashbrown::HashMap;
use kvshard::ShardId;

/// Identifies a pending pause: the requesting core, and a sequence number of that core.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct PauseId {
    core: ShardId,
    number: u32,
}

#[derive(Default)]
pub struct Pauses {
    next_number: u32,
    /// Pauses requested by this core: the caller, the block to run when the pause is in effect, and how many cores have yet to
    /// hear from all others.
    asked: HashMap<u32, (Caller, Block, usize)>,
    /// How many cores have said that their gates are closed.
    closed: HashMap<PauseId, usize>,
}

#[cfg(test)]
impl Pauses {
    pub fn is_at_rest(&self) -> bool {
        self.asked.is_empty() && self.closed.is_empty()
    }
}

impl Engine {
    /// Calls `then` once a pause that has begun is in effect, that is, no paused command is still running.
    pub fn when_paused(&mut self, then: impl FnOnce(&mut Core) + 'static) {
        let mut block = Block::new(Vec::new(), false);
        block.on_all_shards = Some(Box::new(move |core, _| {
            then(core);
            None
        }));
        self.wait_for_pause(Caller::NOBODY, block);
    }

    /// Sends `reply` to a client once every core has refreshed its gate, and a pause, if there is one, is in effect.
    pub fn answer_behind_gates(&mut self, caller: Caller, reply: Vec<u8>) {
        let mut block = Block::new(Vec::new(), false);
        block.out = reply;
        self.wait_for_pause(caller, block);
    }

    fn wait_for_pause(&mut self, caller: Caller, block: Block) {
        let (own, cores, number) = (self.core.id, self.core.node.cores, self.pauses.next_number);
        if cores == 1 {
            return self.wait_for_running_commands(caller, block);
        }
        self.pauses.next_number = number.wrapping_add(1);
        self.pauses.asked.insert(number, (caller, block, cores));
        let pause = PauseId { core: own, number };
        ShardId::all(cores).filter(|&core| core != own).for_each(|core| self.mesh.request(core, Request::CloseGate(pause)));
        self.close_gate(pause);
    }

    /// Closes this core's gate to the commands that a new pause covers, and notifies the other cores.
    pub fn close_gate(&mut self, pause: PauseId) {
        self.look_at_node();
        GroupKind::ALL.into_iter().for_each(|kind| self.close_group(kind));
        let others = ShardId::all(self.core.node.cores).filter(|&core| core != self.core.id);
        others.for_each(|core| self.mesh.request(core, Request::GateClosed(pause)));
    }

    /// Handles another core's notice that its gate is closed; all its earlier requests have arrived.
    pub fn gate_closed(&mut self, pause: PauseId) {
        let closed = self.pauses.closed.entry(pause).or_default();
        *closed += 1;
        if *closed == self.core.node.cores - 1 {
            self.pauses.closed.remove(&pause);
            self.send_answer(pause.core, Answer::GatesClosed(pause));
        }
    }

    /// One more core has heard from all others.
    pub fn gates_closed(&mut self, pause: PauseId) {
        let Some((_, _, due)) = self.pauses.asked.get_mut(&pause.number) else { return };
        *due -= 1;
        if *due == 0
            && let Some((caller, block, _)) = self.pauses.asked.remove(&pause.number)
        {
            self.wait_for_running_commands(caller, block);
        }
    }

    /// The second step. A client skips it if nothing is paused, and during a load, when no command runs that a pause covers.
    /// During the last save it has to wait: SHUTDOWN ABORT lets the parked writes run.
    fn wait_for_running_commands(&mut self, caller: Caller, block: Block) {
        self.look_at_node();
        if caller.is_nobody() || (self.special.paused.is_some() && !self.special.phase.is_loading()) {
            self.begin_for(caller, self.whole_shards(), block, None, None);
        } else {
            self.answer_caller(caller, false, block.out);
        }
    }
}
