//! What the keyspace, the codecs and the node need from a value of an extension type.

use super::Identity;
use crate::codec::rdb::ValueWriter;
use crate::command::ArgsBuf;
use crate::defrag::{Mover, Progress};
use crate::keyspace::links::LinkDirectory;
use std::any::Any;
use std::sync::Arc;

/// The most bytes that a command may reserve in one piece. A string in a file, and a RESTORE with it, must stay below 4 GiB.
pub const RESERVED_BYTES_MAX: u64 = 4_000_000_000;

/// A value of an extension type. It is `Send` because entries move between cores, and to the worker.
///
/// [`DataType::encode`] and [`DataType::rewrite`] work in slices. The first call gets [`Position::START`], and each further call
/// the position that the call before has returned. The value does not change in between.
pub trait DataType: Any + Send + Rebox {
    fn identity(&self) -> &'static Identity;

    /// What OBJECT ENCODING returns.
    fn encoding(&self) -> &'static str;

    /// The value's size in elements of a collection; a value without elements counts one for each 32 bytes. O(1).
    ///
    /// It decides whether the value is freed, saved and moved in slices.
    fn weight(&self) -> usize;

    /// Heap bytes that the value owns, without `size_of::<Self>()`. May visit each of the value's pages, but not each element.
    fn bytes(&self) -> usize;

    /// An equal value that later changes of this one do not affect.
    fn copy(&self) -> Box<dyn DataType>;

    /// What [`DataType::copy`] costs, in the unit of the weight: less than that if copies share their pages. It decides whether a
    /// script may copy the value for a rollback.
    fn copy_weight(&self) -> usize {
        self.weight()
    }

    /// Gives a copy blocks of its own. Two keys must share nothing: they would take more memory after a load than they count now.
    fn unshare(&mut self) {}

    /// Tells the value its new key.
    fn rename(&mut self, _key: &[u8]) {}

    /// Tells a decoded value its key, and lists its [links](crate::keyspace::links).
    fn bind(&mut self, _key: &[u8], _directory: &Arc<LinkDirectory>) {}

    /// Removes the value's link with a key that is gone.
    fn unlink(&mut self, _other: &[u8]) {}

    /// A copy for DUMP, which leaves links out. `None`: the value has none.
    fn without_links(&self) -> Option<Box<dyn DataType>> {
        None
    }

    /// Says that a command of a pipeline will soon use this argument (see [`Spec::member_at`](crate::Spec::member_at)).
    fn prefetch_member(&self, _member: &[u8]) {}

    /// Frees about `budget` of the value's weight, and at least something. Returns true when dropping the rest is cheap. After the
    /// first call the value is only freed further, or dropped.
    fn free_some(&mut self, budget: usize) -> bool;

    /// Moves a few of the value's blocks with the mover's functions, and changes nothing else. Returns where the next step begins;
    /// `None` after the last.
    fn defragment(&mut self, from: Progress, mover: &mut Mover) -> Option<Progress>;

    /// Writes the next slice of the value's RDB encoding: about `want` of its weight, and at least something. `want` may be
    /// `usize::MAX`. Returns where the next slice begins; `None` after the last.
    ///
    /// The slices are joined as they are, so the first one begins with the value's header. The value type, and a module type's id
    /// and final 0, are not part of them. Equal values give equal bytes, whatever their history and the size of the slices.
    fn encode(&self, from: Position, want: usize, out: &mut ValueWriter<'_>) -> Option<Position>;

    /// Whether this is a module's value whose only field is a string. [`DataType::encode`] then writes just the string's bytes; the
    /// codec compresses them, and adds the tag and the length.
    fn is_one_string(&self) -> bool {
        false
    }

    /// Puts the next of the commands that create the value under `key` into `command`, which is empty and may stay so. Returns
    /// where the next command begins; `None` after the last.
    ///
    /// The key does not exist before the first command. Each command has `key` as its first argument and only key, and at most
    /// about [`ITEMS_PER_COMMAND`](crate::codec::commands::ITEMS_PER_COMMAND) elements.
    ///
    /// If no commands create exactly this value, the first call gives no command and returns `None`. The codec then writes a RESTORE.
    fn rewrite(&self, _key: &[u8], _from: Position, _command: &mut ArgsBuf) -> Option<Position> {
        None
    }

    /// Zeroes the counters that the encoding holds beside the contents, and that Redis keeps differently. For `--compare`.
    fn clear_statistics(&mut self) {}

    /// Adds the value's contents to a digest of DEBUG DIGEST, as redis-server does.
    fn digest(&self, digest: &mut dyn Digest);
}

/// Moves a value to a new box. Every [`DataType`] has this.
pub trait Rebox {
    fn rebox(self: Box<Self>) -> Box<dyn DataType>;
}

impl<T: DataType> Rebox for T {
    fn rebox(self: Box<Self>) -> Box<dyn DataType> {
        Box::new(*self)
    }
}

/// Where a slice of a value begins. Only the value's type gives the fields a meaning.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Position {
    /// For example 0 for the header, 1 for the elements, 2 for what follows them.
    pub stage: u32,
    pub index: u64,
}

impl Position {
    pub const START: Position = Position { stage: 0, index: 0 };
}

/// The steps of which DEBUG DIGEST is made. The node implements them with SHA-1.
pub trait Digest {
    /// Adds bytes whose order among the steps matters.
    fn mix(&mut self, bytes: &[u8]);

    /// Adds bytes whose order among the steps does not matter.
    fn xor(&mut self, bytes: &[u8]);

    /// Mixes `parts` into a new digest, and adds that with [`Digest::xor`]: for a field and its value.
    fn xor_mixed(&mut self, parts: &[&[u8]]);
}

impl dyn DataType {
    /// The value as a `T`; `None` if it has another type.
    pub fn downcast<T: DataType>(&self) -> Option<&T> {
        (self as &dyn Any).downcast_ref()
    }

    /// As `downcast`, for changing the value.
    pub fn downcast_mut<T: DataType>(&mut self) -> Option<&mut T> {
        (self as &mut dyn Any).downcast_mut()
    }
}
