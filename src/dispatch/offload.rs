//! Computations that a core hands to the [worker](crate::exchange::worker), and their results.

use super::mesh::pending::PendingId;
use crate::core::view::CoreView;
use crate::exchange::coordinator::ToCore;
use crate::exchange::peers::Transfer;
use crossbeam_channel::{Receiver, Sender, unbounded};
use kvshard::command::ArgsBuf;
use kvshard::keyspace::OwnedEntry;
use kvshard::{Outcome, Shard};

/// The result of an offloaded computation.
pub(crate) enum Completion {
    /// The transaction's command with a huge argument has run.
    Command(PendingId, Box<Offloaded>),
    /// The keys of a MIGRATE are encoded. The gathering is given by its index and generation.
    Transfer((u32, u32), Box<Transfer>),
    /// A value of a slot that is being exported has been copied.
    Snapshot { entry: OwnedEntry, copy: OwnedEntry },
}

/// A command that the worker has run, with the scratch shard that has its keys.
pub(crate) struct Offloaded {
    pub scratch: Box<Shard>,
    pub args: ArgsBuf,
    pub reply: Vec<u8>,
    pub outcome: Outcome,
}

/// The queue of one core's completions.
pub(crate) struct Offloads(Sender<Completion>, Receiver<Completion>);

impl Default for Offloads {
    fn default() -> Offloads {
        let (sender, receiver) = unbounded();
        Offloads(sender, receiver)
    }
}

impl Offloads {
    /// Runs `work` on the worker. A [`ToCore::Offloaded`] announces its result.
    pub(crate) fn start(&self, view: &CoreView, work: impl FnOnce() -> Completion + Send + 'static) {
        let id = view.id();
        let completions = self.0.clone();
        view.node().worker.add(move |to_cores| {
            // The receiver is gone only if the node is shutting down.
            let _gone = completions.send(work());
            to_cores.tell(id, ToCore::Offloaded);
        });
    }

    pub(crate) fn take(&self) -> Completion {
        self.1.try_recv().expect("the result is sent before its announcement")
    }
}
