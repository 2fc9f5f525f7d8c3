//! Computations that a core hands to the [worker](crate::exchange::worker), and their results.

use crate::dispatch::Engine;
use crate::dispatch::mesh::message::OperationId;
use crate::dispatch::txn::long_value::RunAside;
use crate::exchange::coordinator::ToCore;
use crate::exchange::peers::{ToPeers, Transfer};
use crossbeam_channel::{Receiver, Sender, unbounded};
use kvshard::keyspace::OwnedEntry;

/// The result of an offloaded computation.
pub enum Completion {
    /// The operation's command with a huge argument has run.
    Command(OperationId, Box<RunAside>),
    /// The keys of a MIGRATE are encoded. The operation is given by its index and generation.
    Transfer((u32, u32), Box<Transfer>),
    /// A value of a slot that is being exported has been copied.
    Snapshot { entry: OwnedEntry, copy: OwnedEntry },
}

/// The queue of one core's completions.
pub struct Completions(Sender<Completion>, Receiver<Completion>);

impl Default for Completions {
    fn default() -> Completions {
        let (sender, receiver) = unbounded();
        Completions(sender, receiver)
    }
}

impl Engine {
    /// Runs `work` on the worker. Its result arrives in [`Engine::take_completion`].
    pub fn offload(&self, work: impl FnOnce() -> Completion + Send + 'static) {
        let (core, completions) = (self.core.id, self.background.completions.0.clone());
        self.core.node.worker.add(move |to_cores| {
            // The receiver is gone only if the node is shutting down.
            let _gone = completions.send(work());
            to_cores.tell(core, ToCore::Offloaded);
        });
    }

    /// Handles the result that a [`ToCore::Offloaded`] announces.
    pub(super) fn take_completion(&mut self) {
        match self.background.completions.1.try_recv().expect("the result is sent before its announcement") {
            Completion::Command(operation, run) => self.has_run_aside(operation, run),
            Completion::Transfer(operation, transfer) => {
                self.core.tell_peers(ToPeers::Migrate { transfer, core: self.core.id, operation });
            }
            Completion::Snapshot { entry, copy } => self.take_snapshot_over(entry, copy),
        }
    }
}
