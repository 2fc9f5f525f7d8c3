//! One core's open segment.

use super::segment::{Segment, record_bytes};
use super::{SPARSE_MAX, Stored, StoredType, Tier, lock, record};
use crate::keyspace::{Value, sizes};
use crate::types::TYPES;
use kvheap::Account;
use std::sync::Arc;

/// A segment is so long, unless it has one longer record or fills a shorter hole.
pub(super) const SEGMENT_BYTES: usize = 256 << 10;
pub(super) const SEGMENT_BYTES_MIN: usize = SEGMENT_BYTES / 8;

/// Whether the tier takes values.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Room {
    Enough,
    /// It will when the transfers under way have ended.
    Later,
    /// The file is full, or cannot be written.
    None,
}

pub struct Appender {
    tier: Arc<Tier>,
    open: Option<Arc<Segment>>,
    payload: Vec<u8>,
}

impl Appender {
    pub fn new(tier: Arc<Tier>) -> Appender {
        Appender { tier, open: None, payload: Vec::new() }
    }

    /// Stores a value for which [`record::fits`] holds.
    ///
    /// # Errors
    /// What the tier has room for. [`Room::Enough`]: only for shorter values.
    pub(crate) fn append(&mut self, value: Value<'_>) -> Result<Stored, Room> {
        self.payload.clear();
        Account::Other.within(|| record::encode(value, &mut self.payload));
        let deadline_ms = value.timed().and_then(|timed| timed.next());
        loop {
            if let Some(segment) = &self.open
                && let Some(number) = segment.append(&self.payload, deadline_ms)
            {
                return Ok(Stored::new(segment.clone(), number, type_of(value), sizes::class_of(value), deadline_ms.is_some()));
            }
            self.open.take().iter().for_each(Segment::seal);
            let room = self.tier.room();
            if room != Room::Enough {
                return Err(room);
            }
            let bytes = record_bytes(self.payload.len());
            let may_grow = lock(&self.tier.queues).sparse.len() <= SPARSE_MAX;
            let extent = self.tier.space.allocate(bytes.max(SEGMENT_BYTES_MIN), bytes.max(SEGMENT_BYTES), may_grow);
            self.open = Some(Segment::open(&self.tier, extent.ok_or(if may_grow { Room::Enough } else { Room::Later })?));
        }
    }

    /// Has the open segment written, and frees the buffers.
    pub fn flush(&mut self) {
        self.open.take().iter().for_each(Segment::seal);
        self.payload = Vec::new();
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
