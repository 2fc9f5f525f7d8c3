//! Turns values into records of an open segment.

use super::segment::{HEADER_BYTES, OpenSegment};
use super::{Room, Stored, StoredType, Tier, lock, record};
use crate::keyspace::{Value, sizes};
use crate::types::TYPES;
use kvheap::Account;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// One core's open segment.
#[derive(Default)]
pub struct Appender {
    open: OpenSegment,
    record: Vec<u8>,
}

impl Appender {
    /// Stores a value for which [`record::fits`] holds.
    ///
    /// # Errors
    /// What the tier has room for. [`Room::Enough`]: only for shorter values.
    pub(crate) fn append(&mut self, tier: &Arc<Tier>, value: Value<'_>) -> Result<Stored, Room> {
        let bytes = record::estimated_bytes(value);
        if !self.open.has_room(HEADER_BYTES + bytes) {
            match tier.room() {
                Room::Enough if is_short_enough(tier, bytes) => {}
                room => return Err(room),
            }
        }
        encode(value, bytes, &mut self.record);
        Ok(store(tier, &mut self.open, value, &mut self.record))
    }

    /// Has the open segment written, and frees the buffers.
    pub fn flush(&mut self) {
        self.open.seal();
        self.record = Vec::new();
    }
}

/// Stores a value that a command has brought back. `None`: the tier has no room.
///
/// It does not wait for the disk. The reads that bring such values back [do](super::Reads::next_transfer).
pub(crate) fn write_back(tier: &Arc<Tier>, value: Value<'_>) -> Option<Stored> {
    let bytes = record::estimated_bytes(value);
    if tier.room_for_changes() == Room::None || !is_short_enough(tier, bytes) {
        return None;
    }
    let mut record = Vec::new();
    encode(value, bytes, &mut record);
    Some(store(tier, &mut lock(&tier.write_back), value, &mut record))
}

/// A longer record might never find its blocks, and would hold up all behind it.
fn is_short_enough(tier: &Tier, bytes: usize) -> bool {
    bytes as u64 <= tier.capacity_bytes.load(Relaxed) / 2
}

fn encode(value: Value<'_>, estimated_bytes: usize, record: &mut Vec<u8>) {
    let _account = Account::Other.enter();
    record.clear();
    record.reserve(HEADER_BYTES + estimated_bytes + estimated_bytes / 64);
    record.resize(HEADER_BYTES, 0);
    record::encode(value, record);
}

fn store(tier: &Arc<Tier>, open: &mut OpenSegment, value: Value<'_>, record: &mut Vec<u8>) -> Stored {
    let deadline_ms = value.timed().and_then(|timed| timed.next());
    let (segment, number) = open.append(tier, record, deadline_ms);
    Stored::new(segment, number, type_of(value), sizes::class_of(value), deadline_ms.is_some())
}

fn type_of(value: Value<'_>) -> StoredType {
    match value {
        Value::Integer(_) | Value::Short(_) | Value::Long(_) | Value::Compressed(_) => StoredType::String,
        Value::List(_) => StoredType::List,
        Value::Hash(_) => StoredType::Hash,
        Value::Set(_) => StoredType::Set,
        Value::SortedSet(_) => StoredType::SortedSet,
        Value::Stream(_) => StoredType::Stream,
        Value::Extension(value) => {
            let index = TYPES.iter().position(|listed| listed.identity == value.identity());
            StoredType::Extension(index.expect("all extension types are listed") as u8)
        }
        Value::Stored(stored) => stored.of_type(),
    }
}
