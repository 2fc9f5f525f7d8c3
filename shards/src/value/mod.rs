//! The values a key can hold, each with its small (packed) and its large encoding.

pub mod bptree;
pub mod chunk;
pub mod compressed;
pub mod fields;
pub mod fitting;
mod front;
pub mod hash;
pub mod intset;
pub mod item;
pub mod list;
mod list_entry;
mod member;
pub mod packed;
mod packed_box;
pub mod schema;
mod scored;
pub mod set;
pub mod sorted_set;
pub mod stream;
mod string;
pub mod subkeys;
pub mod thin;
pub mod timed;

pub use compressed::Compressed;
pub use fields::Fields;
pub use hash::Hash;
pub use list::List;
pub use set::{LiveSet, Set};
pub use sorted_set::SortedSet;
pub use stream::Stream;
pub use string::{LongString, shareable};

use crate::tier::Stored;
use crate::types::DataType;

/// A value with an allocation of its own: everything but integers and short strings, which live in the entry.
pub enum Object {
    /// A string longer than an entry holds, or one that has been modified in place.
    String(Box<LongString>),
    /// A cold string.
    Compressed(Compressed),
    List(List),
    Hash(Hash),
    Set(Set),
    SortedSet(SortedSet),
    Stream(Box<Stream>),
    /// A value of one of the [`TYPES`](crate::types::TYPES).
    Extension(Box<dyn DataType>),
    Stored(Stored),
}

impl Object {
    /// How many elements must be freed one by one.
    pub fn elements(&self) -> usize {
        match self {
            Object::String(_) | Object::Compressed(_) | Object::Stored(_) => 1,
            Object::List(list) => list.len(),
            Object::Hash(hash) => hash.len(),
            Object::Set(set) => set.len(),
            Object::SortedSet(zset) => zset.len(),
            Object::Stream(stream) => stream.elements(),
            Object::Extension(value) => value.weight(),
        }
    }

    /// Frees about `budget` elements; true when nothing is left. The value must not be used otherwise afterwards.
    pub fn free_some(&mut self, budget: usize) -> bool {
        match self {
            Object::String(_) | Object::Compressed(_) | Object::Stored(_) => true,
            Object::List(list) => list.free_some(budget),
            Object::Hash(hash) => hash.free_some(budget),
            Object::Set(set) => set.free_some(budget),
            Object::SortedSet(zset) => zset.free_some(budget),
            Object::Stream(stream) => stream.free_some(budget),
            Object::Extension(value) => value.free_some(budget),
        }
    }
}
