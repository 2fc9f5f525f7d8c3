//! In a shard that commits by majority: the keys that an interrupted MIGRATE may have left on both nodes.
//!
//! If a client deleted such a key here, it would be sent to the target and find it again. So the shard commits which keys it is
//! about to send. After a failure or an election these are read-only until they have moved.

use super::View;
use crate::output::Outbox;
use kvshard::codec::crc64::crc64;
use kvshard::keyspace::slot::SlotId;
use std::collections::BTreeSet;

/// Keeps the shard's [record](crate::Cluster::slot_record) small.
const KEYS_MAX: usize = 50_000;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct KeyId {
    pub slot: SlotId,
    pub hash: u64,
}

impl KeyId {
    pub fn of(key: &[u8]) -> KeyId {
        KeyId { slot: SlotId::of_key(key), hash: crc64(0, key) }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CopyState {
    Sending,
    /// Stays in the record until the slot's next MIGRATE, by when its deletion is in the stream.
    Moved,
    Doubtful,
}

impl View {
    pub(crate) fn begin_copies(&mut self, out: &mut Outbox, keys: &[KeyId]) -> bool {
        let slot = keys.first().map(|key| key.slot);
        self.copies.retain(|key, state| *state != CopyState::Moved || Some(key.slot) != slot);
        out.renew_map();
        let new: Vec<KeyId> = keys
            .iter()
            .copied()
            .filter(|key| self.topology.migrating.contains_key(&key.slot) && !self.copies.contains_key(key))
            .collect();
        let fits = self.copies.len() + new.len() <= KEYS_MAX;
        self.copies.extend(new.into_iter().filter(|_| fits).map(|key| (key, CopyState::Sending)));
        fits
    }

    pub(crate) fn end_copies(&mut self, out: &mut Outbox, keys: &[KeyId], have_moved: bool) {
        for key in keys {
            self.copies.entry(*key).and_modify(|state| *state = if have_moved { CopyState::Moved } else { CopyState::Doubtful });
        }
        if !have_moved {
            out.renew_map();
        }
    }

    pub(crate) fn doubtful_copies(&self) -> BTreeSet<KeyId> {
        self.copies.iter().filter(|(_, state)| **state == CopyState::Doubtful).map(|(key, _)| *key).collect()
    }

    pub(crate) fn copied_keys(&self) -> impl Iterator<Item = &KeyId> {
        self.copies.keys()
    }

    /// After an election nobody knows which of these keys have moved.
    pub(crate) fn doubt_copies(&mut self, keys: Vec<KeyId>) {
        self.copies = keys.into_iter().map(|key| (key, CopyState::Doubtful)).collect();
    }
}
