//! Pauses: CLIENT PAUSE, FAILOVER, and a shutdown that waits for replicas.
//!
//! The requester of a pause acts on its reply: it compares offsets or promotes a replica. So the reply guarantees that no paused
//! command is still running. Closing the gates is not enough, as a command may have passed a gate and be in flight. Therefore two
//! steps precede the reply:
//!
//! 1. Each core refreshes its node state, which closes its gate, and then notifies every other core. Its earlier requests arrive
//!    before that notification.
//! 2. Once every core has been notified by all others, an empty transaction asks for all shards. It gets
//!    them only when no keys are held, so all commands that were running or waiting for a key have finished.
//!
//! A transaction that has not got its locks when the pause begins runs after it: see `txn/recheck.rs`.

use super::mesh::message::{Answer, Event, MeshRequest, PauseId};
use super::txn::Transactions;
use super::txn::task::NodeTask;
use crate::core::Core;
use crate::core::shared::Node;
use crate::core::view::CoreView;
use crate::dispatch::mesh::Mesh;
use crate::dispatch::outlook::Outlook;
use hashbrown::HashMap;
use kvshard::ShardId;

#[derive(Default)]
pub(crate) struct Pauses {
    next_number: u32,
    /// Pauses requested by this core: what to do when the pause is in effect, and how many cores have yet to hear from all others.
    asked: HashMap<u32, (NodeTask, usize)>,
    /// How many cores have said that their gates are closed.
    closed: HashMap<PauseId, usize>,
}

impl Pauses {
    /// Calls `then` once a pause that has begun is in effect, that is, no paused command is still running.
    pub(crate) fn when_paused(
        &mut self,
        core: &mut Core,
        mesh: &mut Mesh,
        txns: &mut Transactions,
        then: impl FnOnce(&mut Core) + 'static,
    ) {
        self.begin(core, mesh, txns, NodeTask::Call(Box::new(move |core, _, _| then(core))));
    }

    /// Does `task` once every core has refreshed its gate, and a pause, if there is one, is in effect.
    pub(crate) fn begin(&mut self, core: &mut Core, mesh: &mut Mesh, txns: &mut Transactions, task: NodeTask) {
        let pause = PauseId { core: core.view.id(), number: self.next_number };
        let cores = core.view.node().cores;
        core.refresh_conditions();
        if cores == 1 {
            return wait_for_running_commands(&core.view, mesh, txns, task);
        }
        self.next_number = pause.number.wrapping_add(1);
        self.asked.insert(pause.number, (task, cores));
        ShardId::all(cores).for_each(|core| mesh.request(core, MeshRequest::CloseGate(pause)));
    }

    /// Handles another core's notice that its gate is closed; all its earlier requests have arrived.
    pub(crate) fn gate_closed(&mut self, node: &Node, mesh: &mut Mesh, pause: PauseId) {
        let closed = self.closed.entry(pause).or_default();
        *closed += 1;
        if *closed == node.cores - 1 {
            self.closed.remove(&pause);
            mesh.answer(pause.core, Answer::GatesClosed(pause));
        }
    }

    /// One more core has heard from all others.
    pub(crate) fn gates_closed(&mut self, core: &mut Core, mesh: &mut Mesh, txns: &mut Transactions, pause: PauseId) {
        let Some((_, due)) = self.asked.get_mut(&pause.number) else { return };
        *due -= 1;
        if *due == 0
            && let Some((task, _)) = self.asked.remove(&pause.number)
        {
            core.refresh_conditions();
            wait_for_running_commands(&core.view, mesh, txns, task);
        }
    }

    #[inline]
    pub(crate) fn outlook(&self) -> Outlook {
        Outlook::UNDER_WAY.when(!self.asked.is_empty() || !self.closed.is_empty())
    }
}

/// The second step. A client skips it only if nothing is paused. The node's phase is no reason: commands that were admitted before
/// a load may still run, and SHUTDOWN ABORT lets the writes run that the last save has parked.
fn wait_for_running_commands(view: &CoreView, mesh: &mut Mesh, txns: &mut Transactions, task: NodeTask) {
    match task {
        NodeTask::Reply(caller, reply) if view.conditions().paused.is_none() => mesh.emit(Event::Replied { caller, reply }),
        task => txns.begin_for_node(view, mesh, task),
    }
}
