//! An open segment, and the values that are added to it.

use super::segment::{HEADER_BYTES, Segment};
use super::{Room, Stored, StoredType, Tier, record};
use crate::keyspace::{Value, sizes};
use crate::types::TYPES;
use kvheap::Account;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

/// A segment is at most so long, unless it has one longer record.
pub(super) const SEGMENT_BYTES: usize = 256 << 10;

#[derive(Default)]
pub struct Appender {
    /// Its values keep it alive.
    open: Weak<Segment>,
    record: Vec<u8>,
}

impl Appender {
    /// Stores a value for which [`record::fits`] holds. Asks `room` before it begins a segment.
    ///
    /// # Errors
    /// What the tier has room for. [`Room::Enough`]: only for shorter values.
    pub(crate) fn append(&mut self, tier: &Arc<Tier>, value: Value<'_>, room: impl Fn() -> Room) -> Result<Stored, Room> {
        let bytes = record::estimated_bytes(value);
        let mut has_asked = false;
        let mut ask = || match if std::mem::replace(&mut has_asked, true) { Room::Enough } else { room() } {
            Room::Enough => Ok(()),
            room => Err(room),
        };
        if bytes >= SEGMENT_BYTES || self.open.strong_count() == 0 {
            ask()?;
        }
        if bytes as u64 > tier.capacity_bytes.load(Relaxed) / 2 {
            return Err(Room::Enough);
        }
        self.record.clear();
        Account::Other.within(|| {
            self.record.reserve(HEADER_BYTES + bytes + bytes / 64);
            self.record.resize(HEADER_BYTES, 0);
            record::encode(value, &mut self.record);
        });
        let deadline_ms = value.timed().and_then(|timed| timed.next());
        let stored =
            |segment, number| Stored::new(segment, number, type_of(value), sizes::class_of(value), deadline_ms.is_some());
        if self.record.len() >= SEGMENT_BYTES {
            ask()?;
            return Ok(stored(Segment::of_one(tier, std::mem::take(&mut self.record), deadline_ms), 0));
        }
        if let Some(segment) = self.open.upgrade()
            && let Some(number) = segment.append(&mut self.record, deadline_ms)
        {
            return Ok(stored(segment, number));
        }
        self.seal();
        ask()?;
        let segment = Segment::open(tier);
        self.open = Arc::downgrade(&segment);
        let number = segment.append(&mut self.record, deadline_ms).expect("an empty segment has room");
        Ok(stored(segment, number))
    }

    fn seal(&mut self) {
        if let Some(segment) = std::mem::take(&mut self.open).upgrade() {
            segment.seal();
        }
    }

    /// Has the open segment written, and frees the buffers.
    pub fn flush(&mut self) {
        self.seal();
        self.record = Vec::new();
    }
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
