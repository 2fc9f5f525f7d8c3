//! What the state machine asks of its caller, and in which order: nodes.conf, then the slot map, then all else.

use crate::node::NodeId;
use crate::slot_map::SlotMap;
use crate::slots::SlotSet;
use kvmachine::{Action, Address, Level};
use kvshard::ShardId;
use kvshard::keyspace::ClientId;
use kvshard::keyspace::slot::SlotId;
use std::sync::Arc;

/// What the caller is to do.
#[derive(Debug)]
pub enum Output {
    /// Write [`Cluster::stored`](crate::Cluster::stored) to nodes.conf before carrying out the next output. `syncs`: also fsync the file, because other
    /// nodes are about to learn of an epoch or of slots that this node has taken over.
    Save {
        syncs: bool,
    },
    /// Install this slot map on all cores.
    Map(Arc<SlotMap>),
    Connection(Action),
    /// Replicate from this node; `None`: be a primary.
    Follow(Option<Address>),
    /// Pause (`true`) or resume client writes. Call [`Cluster::writes_are_paused`](crate::Cluster::writes_are_paused) once the pause is in effect.
    PauseWrites(bool),
    /// Deliver a message that was published on another node.
    Publish {
        is_shard: bool,
        channel: Vec<u8>,
        message: Vec<u8>,
    },
    /// Delete the keys of these slots, which belong to another node.
    DropKeys(Vec<SlotId>),
    /// Close a client's connection.
    CloseClient(ClientId),
    /// All keys are to be removed.
    DropAllKeys,
    /// Ask a core (`None`: all cores) for keys to migrate to another node. Pass the result to [`Cluster::exported`](crate::Cluster::exported).
    Export(Option<ShardId>, Export),
    /// Find out whether the requester may have this node's data, and tell
    /// [`Cluster::answer_slot_request`](crate::Cluster::answer_slot_request). A request is repeated until its migration begins.
    CheckRequester(Box<SlotRequest>),
    /// For the list of the last events.
    Event(EventKind, String),
    Log(Level, String),
}

/// Another node's CLUSTER MIGRATION IMPORT, which has come over the bus.
#[derive(Debug)]
pub struct SlotRequest {
    pub requester: NodeId,
    pub(crate) name: NodeId,
    pub(crate) slots: SlotSet,
}

/// What an [`Output::Event`] means to an operator.
#[derive(Clone, Copy, Debug)]
pub enum EventKind {
    Change,
    Trouble,
    /// The end of a trouble.
    Success,
}

/// What a core is to do.
#[derive(Clone, Debug)]
pub enum Export {
    /// Start exporting the core's share of these slots, and return the first batch of keys.
    Begin(Arc<[SlotId]>),
    /// Return the next batch of keys. `is_last`: client writes are paused.
    Next {
        is_last: bool,
    },
    End,
}

/// The outputs that the caller has not taken yet.
#[derive(Default)]
pub(crate) struct Outbox {
    queue: Vec<Output>,
    /// nodes.conf is out of date.
    is_unsaved: bool,
    /// The next save of nodes.conf must be fsynced.
    must_sync: bool,
    /// The last save of nodes.conf was not fsynced.
    is_unsynced: bool,
    /// The current, last-vote and own config epochs in the last fsynced nodes.conf.
    synced_epochs: [u64; 3],
    is_map_old: bool,
}

impl Outbox {
    pub(crate) fn push(&mut self, output: Output) {
        self.queue.push(output);
    }

    pub(crate) fn extend(&mut self, outputs: impl IntoIterator<Item = Output>) {
        self.queue.extend(outputs);
    }

    pub(crate) fn log(&mut self, level: Level, text: String) {
        self.push(Output::Log(level, text));
    }

    pub(crate) fn renew_map(&mut self) {
        self.is_map_old = true;
    }

    pub(crate) fn save(&mut self) {
        self.is_unsaved = true;
    }

    pub(crate) fn sync_next_save(&mut self) {
        self.must_sync = true;
    }

    /// Saves again, if the last save has failed or was not fsynced.
    pub(crate) fn sync_last_save(&mut self) {
        self.is_unsaved |= self.is_unsynced;
        self.must_sync |= self.is_unsynced;
    }

    pub(crate) fn save_failed(&mut self) {
        self.is_unsynced = true;
    }

    /// `epochs`: those that a save would write. A change of one is always fsynced.
    pub(crate) fn take(&mut self, epochs: [u64; 3], new_map: impl FnOnce() -> Arc<SlotMap>) -> Vec<Output> {
        let mut outputs = Vec::new();
        if std::mem::take(&mut self.is_unsaved) {
            let syncs = std::mem::take(&mut self.must_sync) | (std::mem::replace(&mut self.synced_epochs, epochs) != epochs);
            self.is_unsynced = !syncs;
            outputs.push(Output::Save { syncs });
        }
        if std::mem::take(&mut self.is_map_old) {
            outputs.push(Output::Map(new_map()));
        }
        outputs.append(&mut self.queue);
        outputs
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first(out: &mut Outbox, epochs: [u64; 3]) -> Option<Output> {
        out.take(epochs, || unreachable!("no map is due")).into_iter().next()
    }

    #[test]
    fn a_new_epoch_is_on_disk_before_any_other_output() {
        let mut out = Outbox::default();
        out.push(Output::Follow(None));
        out.save();
        assert!(matches!(first(&mut out, [1, 0, 0]), Some(Output::Save { syncs: true })));
    }

    #[test]
    fn other_changes_are_synced_later_and_once() {
        let mut out = Outbox::default();
        out.save();
        assert!(matches!(first(&mut out, [0; 3]), Some(Output::Save { syncs: false })));
        out.sync_last_save();
        assert!(matches!(first(&mut out, [0; 3]), Some(Output::Save { syncs: true })));
        out.sync_last_save();
        assert!(first(&mut out, [0; 3]).is_none());
    }
}
