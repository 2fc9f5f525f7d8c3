//! Where a key is: its shard, and its position in a database's table.
//!
//! ```text
//! position   home shard │ the slot's number within that │ the key's hash
//! ```

use super::links::LinkDirectory;
use super::shard_id::ShardId;
use super::slot::{Partition, SlotId};
use crate::table::{Cursor, TableHash};
use ahash::RandomState;
use kvheap::Account;
use std::sync::Arc;

/// A key with its slot and its hash for the table. Computed once for each command.
#[derive(Clone, Copy)]
pub struct Key<'a> {
    pub bytes: &'a [u8],
    pub slot: SlotId,
    pub hash: TableHash,
}

/// Computes the hashes of keys. All shards of a node have the same seeds, so that a [`Key`] computed on one core is valid on
/// another.
#[derive(Clone)]
pub struct KeyHasher {
    state: RandomState,
    partition: Partition,
    /// How many of a position's top bits hold the slot's home, and how many hold that and the slot's number within it.
    home_bits: u32,
    slot_bits: u32,
    links: Arc<LinkDirectory>,
    awaited: Arc<LinkDirectory>,
}

impl KeyHasher {
    /// `partition` may be a plain number of shards; slots are then assigned round-robin, one at a time.
    pub fn new(seeds: [u64; 4], partition: impl Into<Partition>) -> Self {
        let partition = partition.into();
        let home_bits = partition.homes().next_power_of_two().trailing_zeros();
        let state = RandomState::with_seeds(seeds[0], seeds[1], seeds[2], seeds[3]);
        KeyHasher {
            links: LinkDirectory::new(state.clone(), Account::Data),
            awaited: LinkDirectory::new(state.clone(), Account::Clients),
            state,
            partition,
            home_bits,
            slot_bits: home_bits + partition.numbers().next_power_of_two().trailing_zeros(),
        }
    }

    #[inline(always)]
    pub fn key<'a>(&self, bytes: &'a [u8]) -> Key<'a> {
        self.key_in_slot(bytes, SlotId::of_key(bytes))
    }

    #[inline(always)]
    pub fn key_in_slot<'a>(&self, bytes: &'a [u8], slot: SlotId) -> Key<'a> {
        Key { bytes, slot, hash: TableHash::of_key(self.slot_position(slot), self.slot_bits, self.state.hash_one(bytes)) }
    }

    /// Shared by all clones.
    #[inline]
    pub fn links(&self) -> &Arc<LinkDirectory> {
        &self.links
    }

    /// The keys that a blocked client needs together. Shared by all clones.
    #[inline]
    pub fn awaited(&self) -> &Arc<LinkDirectory> {
        &self.awaited
    }

    pub(super) fn home_bits(&self) -> u32 {
        self.home_bits
    }

    pub(super) fn slot_bits(&self) -> u32 {
        self.slot_bits
    }

    /// The top `slot_bits` bits of the positions of a slot's keys.
    #[inline]
    pub(super) fn slot_prefix(&self, slot: SlotId) -> u64 {
        u64::from(self.home_of(slot).0) << (self.slot_bits - self.home_bits) | self.partition.number_in_shard(slot)
    }

    #[inline]
    fn slot_position(&self, slot: SlotId) -> u64 {
        self.slot_prefix(slot) << (64 - self.slot_bits)
    }

    /// The first and the last position of the keys whose home is this shard.
    pub(super) fn home_positions(&self, home: ShardId) -> (u64, u64) {
        let first = u64::from(home.0).unbounded_shl(64 - self.home_bits);
        (first, first | u64::MAX >> self.home_bits)
    }

    /// The index of a position's home. No key has a position for which that is [`KeyHasher::homes`] or more.
    #[inline]
    pub fn home_at(&self, position: u64) -> usize {
        position.unbounded_shr(64 - self.home_bits) as usize
    }

    /// The first and the last position of a slot's keys.
    pub fn slot_positions(&self, slot: SlotId) -> (u64, u64) {
        let first = self.slot_position(slot);
        (first, first | u64::MAX >> self.slot_bits)
    }

    /// How many low bits of a SCAN cursor are a position within a home. The bits above are the home's number.
    pub fn cursor_bits(&self) -> u32 {
        Cursor::BITS - self.home_bits
    }

    #[inline]
    pub fn shard_of(&self, slot: SlotId) -> ShardId {
        self.partition.shard_of(slot)
    }

    /// Identifies this hasher's table layout. A table position is only meaningful to a hasher with the same value.
    pub fn layout(&self) -> u64 {
        self.state.hash_one((self.homes(), self.slot_position(SlotId(1)), "layout")) | 1
    }

    /// How many shards have keys: one while they are merged.
    #[inline]
    pub fn shards(&self) -> u16 {
        self.partition.shards()
    }

    /// How many shards have keys while they are split.
    pub fn homes(&self) -> u16 {
        self.partition.homes()
    }

    /// The homes whose keys a shard has.
    pub fn homes_in(&self, shard: ShardId) -> impl Iterator<Item = ShardId> + use<> {
        let count = if shard.0 < self.shards() { self.homes() / self.shards() } else { 0 };
        (shard.0..shard.0 + count).map(ShardId)
    }

    #[inline]
    pub fn home_of(&self, slot: SlotId) -> ShardId {
        self.partition.home_of(slot)
    }

    #[inline]
    pub fn is_merged(&self) -> bool {
        self.partition.is_merged()
    }

    /// Changes the shards of keys. Their hashes stay.
    pub fn set_merged(&mut self, is_merged: bool) {
        self.partition = self.partition.merged(is_merged);
    }

    /// The hash of a member or field inside a value's own table.
    #[inline]
    pub fn member(&self, bytes: &[u8]) -> TableHash {
        TableHash::of_hash(self.state.hash_one(bytes))
    }

    /// The hash function for members and fields. The tables of large values keep a copy.
    pub fn state(&self) -> &RandomState {
        &self.state
    }
}
