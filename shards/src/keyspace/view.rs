//! An entry's value as the rest of the shard sees it: borrowed, borrowed to be changed, or new.

use crate::tier::Stored;
use crate::types::DataType;
use crate::value::subkeys::Subkeys;
use crate::value::timed::Timed;
use crate::value::{Compressed, Hash, List, LongString, Object, Set, SortedSet, Stream};

/// The integers that fit into an entry's header.
pub(super) const NARROW_INTS: std::ops::Range<i64> = -(1 << 23)..1 << 23;

/// A value, borrowed.
#[derive(Clone, Copy)]
pub enum Value<'a> {
    Integer(i64),
    /// A string as it was set: `embstr` up to 44 bytes, else `raw`.
    Short(&'a [u8]),
    /// A long or modified string (`raw`).
    Long(&'a LongString),
    /// A cold string (`raw`). Never an integer or a HyperLogLog.
    Compressed(&'a Compressed),
    List(&'a List),
    Hash(&'a Hash),
    Set(&'a Set),
    SortedSet(&'a SortedSet),
    Stream(&'a Stream),
    /// A value of one of the [`TYPES`](crate::types::TYPES).
    Extension(&'a dyn DataType),
    /// A value of any type that is in the tier. A handler meets one only if it [reads no value](super::fetch).
    Stored(&'a Stored),
}

impl Value<'_> {
    /// The type name that TYPE returns.
    pub fn type_name(self) -> &'static str {
        match self {
            Value::Integer(_) | Value::Short(_) | Value::Long(_) | Value::Compressed(_) => "string",
            Value::List(_) => "list",
            Value::Hash(_) => "hash",
            Value::Set(_) => "set",
            Value::SortedSet(_) => "zset",
            Value::Stream(_) => "stream",
            Value::Extension(value) => value.identity().name,
            Value::Stored(stored) => stored.type_name(),
        }
    }

    /// The value's size in elements of a collection. O(1).
    pub fn weight(self) -> usize {
        match self {
            Value::Integer(_) | Value::Stored(_) => 1,
            Value::Short(bytes) => bytes.len() / BYTES_PER_ELEMENT,
            Value::Long(bytes) => bytes.len() / BYTES_PER_ELEMENT,
            Value::Compressed(string) => string.plain_len() / BYTES_PER_ELEMENT,
            Value::List(list) => list.len(),
            Value::Hash(hash) => hash.len(),
            Value::Set(set) => set.len(),
            Value::SortedSet(zset) => zset.len(),
            Value::Stream(stream) => stream.elements(),
            Value::Extension(value) => value.weight(),
        }
    }

    /// How long [`Value::to_entry`] takes, in the unit of [`Value::weight`].
    pub fn copy_weight(self) -> usize {
        match self {
            Value::Stream(stream) => stream.copy_weight(),
            Value::Extension(value) => value.copy_weight(),
            _ => self.weight(),
        }
    }

    /// How long it takes to encode the value: as [`Value::weight`], but a long element counts several times. Visits each of the
    /// value's pages.
    pub fn encoding_weight(self) -> usize {
        let heap_bytes = match self {
            Value::Integer(_) | Value::Short(_) | Value::Long(_) | Value::Compressed(_) | Value::Stored(_) => 0,
            Value::List(list) => list.uncompressed_bytes(),
            Value::Hash(hash) => hash.bytes(),
            Value::Set(set) => set.bytes(),
            Value::SortedSet(zset) => zset.bytes(),
            Value::Stream(stream) => stream.bytes(),
            Value::Extension(value) => value.bytes(),
        };
        // Twice as many bytes, so that the overhead of short elements does not count.
        self.weight().max(heap_bytes / (2 * BYTES_PER_ELEMENT))
    }

    /// What the value owns beside its entry.
    pub fn heap_bytes(self) -> usize {
        match self {
            Value::Integer(_) | Value::Short(_) | Value::Stored(_) => 0,
            Value::Long(bytes) => size_of_val(bytes) + bytes.capacity(),
            Value::Compressed(string) => string.heap_bytes(),
            Value::List(list) => list.bytes(),
            Value::Hash(hash) => hash.bytes(),
            Value::Set(set) => set.bytes(),
            Value::SortedSet(zset) => zset.bytes(),
            Value::Stream(stream) => size_of_val(stream) + stream.bytes(),
            Value::Extension(value) => size_of_val(value) + value.bytes(),
        }
    }

    /// Whether [`Value::encoding_weight`] is above `limit`. O(`limit`).
    pub fn outweighs(self, limit: usize) -> bool {
        self.weight() > limit || self.encoding_weight() > limit
    }
}

impl<'a> Value<'a> {
    /// The times of a hash or set that has, or had, fields or members that expire.
    #[inline]
    pub fn timed(self) -> Option<&'a Timed> {
        match self {
            Value::Hash(Hash::Timed(timed)) => Some(timed),
            Value::Set(set) => set.times(),
            _ => None,
        }
    }

    /// The value, if it is a hash or a set.
    pub fn subkeys(self) -> Option<&'a dyn Subkeys> {
        match self {
            Value::Hash(hash) => Some(hash),
            Value::Set(set) => Some(set),
            _ => None,
        }
    }
}

/// Number of string bytes that take as long to encode as one element.
const BYTES_PER_ELEMENT: usize = 32;

/// A value, borrowed to be changed. Short and compressed strings cannot change their length: set the key's value instead.
pub enum ValueMut<'a> {
    Integer(IntegerMut<'a>),
    Short(&'a mut [u8]),
    Long(&'a mut LongString),
    Compressed(&'a mut Compressed),
    List(&'a mut List),
    Hash(&'a mut Hash),
    Set(&'a mut Set),
    SortedSet(&'a mut SortedSet),
    Stream(&'a mut Stream),
    Extension(&'a mut dyn DataType),
    Stored(&'a mut Stored),
}

impl<'a> ValueMut<'a> {
    /// As [`Value::timed`].
    pub(super) fn timed(self) -> Option<&'a mut Timed> {
        match self {
            ValueMut::Hash(Hash::Timed(timed)) => Some(timed),
            ValueMut::Set(set) => set.times_mut(),
            _ => None,
        }
    }

    /// As [`Value::subkeys`].
    pub fn subkeys(self) -> Option<&'a mut dyn Subkeys> {
        match self {
            ValueMut::Hash(hash) => Some(hash),
            ValueMut::Set(set) => Some(set),
            _ => None,
        }
    }
}

/// An entry's integer, borrowed to be changed.
pub struct IntegerMut<'a>(pub(super) Width<'a>);

pub(super) enum Width<'a> {
    /// The header's word of lengths.
    Narrow(&'a mut i32),
    Wide(&'a mut i64),
}

impl IntegerMut<'_> {
    #[inline]
    pub fn get(&self) -> i64 {
        match &self.0 {
            Width::Narrow(word) => (**word >> 8).into(),
            Width::Wide(number) => **number,
        }
    }

    /// False, and nothing is changed, if the number needs a larger entry.
    #[inline]
    #[must_use]
    pub fn set(&mut self, new: i64) -> bool {
        match &mut self.0 {
            Width::Narrow(_) if !NARROW_INTS.contains(&new) => return false,
            Width::Narrow(word) => **word = **word & 0xFF | (new as i32) << 8,
            Width::Wide(number) => **number = new,
        }
        true
    }
}

/// The value of a new entry.
pub enum NewValue<'a> {
    Integer(i64),
    Bytes(&'a [u8]),
    Object(Object),
}
