//! A core's part in a cluster: it [`redirect`]s clients, and sends keys ([`migrate`]) and slots ([`departure`]) to other nodes.

pub mod departure;
pub mod migrate;
pub mod redirect;

use hashbrown::HashSet;
use kvshard::keyspace::slot::SlotId;

/// A core's slots that are changing their node.
#[derive(Default)]
pub struct MovingSlots {
    /// Slots whose keys must be deleted because another node owns them.
    slots_to_drop: Vec<SlotId>,
    /// Keys of importing slots that must not be evicted; see [`Engine::note_import`](super::Engine::note_import).
    arriving_keys: HashSet<Box<[u8]>>,
    /// Progress of copying slots to another node; `None` if no slots are being exported.
    exporting: Option<departure::Exporting>,
    snapshotting: Option<departure::Snapshotting>,
}

impl MovingSlots {
    pub fn has_keys_to_drop(&self) -> bool {
        !self.slots_to_drop.is_empty()
    }

    pub fn is_exporting(&self) -> bool {
        self.exporting.is_some()
    }

    pub fn arriving_keys(&self) -> &HashSet<Box<[u8]>> {
        &self.arriving_keys
    }
}
