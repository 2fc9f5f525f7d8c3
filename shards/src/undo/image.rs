//! Before-images: the part of a collection that one command may change, as it was.
//!
//! An image restores its value whether the command has succeeded or not. If the command has removed the key, the entry is put
//! back first.

use crate::command::Args;
use crate::keyspace::{Value, ValueMut};
use crate::settings::Settings;
use crate::types::DataType;
use crate::value::chunk::End;
use crate::value::hash::HashLimits;
use crate::value::item::Item;
use crate::value::list::ListLimit;
use crate::value::set::SetLimits;
use crate::value::sorted_set::{Direction, Limits};
use crate::value::stream::Log;
use crate::value::stream::block::Block;
use crate::value::stream::log::LogImage;
use crate::value::{Hash, List, Set, SortedSet};
use ahash::RandomState;
use std::ops::Range;

/// What an image, and each element in it, counts beside its contents, bytes.
const OVERHEAD_BYTES: usize = 128;

/// Makes the image for a command with these arguments, of which only the number is checked. `None`: the value has to be copied.
pub type ImageOf = fn(&mut Recorder<'_>, Args<'_>) -> Option<Image>;

/// The [`ImageOf`] a command that changes a value in place only as it [reports](super::inverses), if at all. It may remove, replace
/// or rename the key, and change its expiry.
pub fn reported(before: &mut Recorder<'_>, _: Args<'_>) -> Option<Image> {
    match before.value {
        // These are overwritten in place.
        Value::Integer(_) | Value::Short(_) => None,
        _ => before.image(Excerpt::Nothing),
    }
}

pub struct Image {
    excerpt: Excerpt,
    /// A list's encoding before the command, which its elements do not determine. `None`: it is left as it is.
    was_listpack: Option<bool>,
}

type Restore = Box<dyn FnOnce(ValueMut<'_>, &Settings) + Send>;

enum Excerpt {
    Nothing,
    Fields(Vec<Field>),
    /// Each with its [`Set::time_of`].
    Members(Vec<(Vec<u8>, Option<Option<i64>>)>),
    Scores(Vec<(Vec<u8>, Option<f64>)>),
    /// The elements at one end of a list, from the outside in, and how many others there are.
    Elements {
        end: End,
        outer: Vec<Vec<u8>>,
        others: usize,
    },
    Blocks(LogImage),
    /// A string's length, and some of its bytes with their offsets.
    Bytes(usize, Vec<(usize, Vec<u8>)>),
    /// A step that a command or a type defines, and the bytes that it holds.
    Step(Restore, usize),
}

struct Field {
    name: Vec<u8>,
    value: Option<Vec<u8>>,
    expiry: Option<i64>,
}

impl Field {
    fn of(hash: &Hash, name: &[u8]) -> Field {
        Field { name: name.to_vec(), value: hash.get(name).map(Item::to_vec), expiry: hash.time_of(name).flatten() }
    }
}

/// Makes an image of one key's value. Each method returns `None` for another type, or when the room is used up.
///
/// Hashes, sets and sorted sets must be tables: an image would not restore the order or the encoding of a smaller form.
pub struct Recorder<'a> {
    value: Value<'a>,
    key_index: usize,

    room_bytes: &'a mut usize,
}

impl<'a> Recorder<'a> {
    pub(super) fn new(value: Value<'a>, key_index: usize, room_bytes: &'a mut usize) -> Self {
        Recorder { value, key_index, room_bytes }
    }

    /// The key's position among the arguments.
    pub fn key_index(&self) -> usize {
        self.key_index
    }

    pub fn list(&self) -> Option<&'a List> {
        if let Value::List(list) = self.value { Some(list) } else { None }
    }

    pub fn sorted_set(&self) -> Option<&'a SortedSet> {
        if let Value::SortedSet(set) = self.value { set.is_large().then_some(set) } else { None }
    }

    pub fn log(&self) -> Option<&'a Log> {
        if let Value::Stream(stream) = self.value { Some(&stream.log) } else { None }
    }

    pub fn extension<T: DataType>(&self) -> Option<&'a T> {
        if let Value::Extension(value) = self.value { value.downcast() } else { None }
    }

    /// For a command that lengthens a string, or changes these of its bytes.
    pub fn bytes(&mut self, ranges: impl IntoIterator<Item = Range<usize>>) -> Option<Image> {
        let Value::Long(string) = self.value else { return None };
        let parts =
            ranges.into_iter().filter_map(|range| Some((range.start, string.get(range.start..range.end.min(string.len()))?)));
        let parts = parts.map(|(at, part)| Some((at, self.copy(Item::Bytes(part))?))).collect::<Option<_>>()?;
        self.image(Excerpt::Bytes(string.len(), parts))
    }

    pub fn fields<'n>(&mut self, names: impl Iterator<Item = &'n [u8]>) -> Option<Image> {
        let Value::Hash(hash) = self.value else { return None };
        hash.table()?;
        let mut fields = Vec::new();
        for name in names {
            self.spend(name.len() + hash.get(name).map_or(0, Item::len))?;
            fields.push(Field::of(hash, name));
        }
        self.image(Excerpt::Fields(fields))
    }

    pub fn members(&mut self, names: Args<'_>) -> Option<Image> {
        let Value::Set(set) = self.value else { return None };
        set.table()?;
        let members = names.iter().map(|name| Some((self.copy(Item::Bytes(name))?, set.time_of(name))));
        let members = members.collect::<Option<Vec<_>>>()?;
        self.image(Excerpt::Members(members))
    }

    /// `names` may also have words that are no members.
    pub fn scores(&mut self, names: Args<'_>) -> Option<Image> {
        let set = self.sorted_set()?;
        let scores = names.iter().map(|name| Some((self.copy(Item::Bytes(name))?, set.score(name))));
        let scores = scores.collect::<Option<Vec<_>>>()?;
        self.image(Excerpt::Scores(scores))
    }

    pub fn ranks(&mut self, ranks: Range<usize>) -> Option<Image> {
        let set = self.sorted_set()?;
        let ranks = ranks.start..ranks.end.min(set.len());
        let scores = set.range(ranks, Direction::Ascending).map(|(name, score)| Some((self.copy(name)?, Some(score))));
        let scores = scores.collect::<Option<_>>()?;
        self.image(Excerpt::Scores(scores))
    }

    /// For a command that replaces at most `count` elements at one end of a list, by any number of others.
    pub fn list_end(&mut self, end: End, count: usize) -> Option<Image> {
        let outer = self.outer_elements(end, count)?;
        let others = self.list()?.len() - outer.len();
        self.image(Excerpt::Elements { end, outer, others })
    }

    /// Copies up to `count` elements at one end of a list, from the outside in.
    pub fn outer_elements(&mut self, end: End, count: usize) -> Option<Vec<Vec<u8>>> {
        let list = self.list()?;
        let count = count.min(list.len());
        let mut outer = Vec::new();
        let mut walk = if end == End::Front { list.range(0, count) } else { list.range_rev(0, count) };
        while let Some(element) = walk.next() {
            outer.push(self.copy(element)?);
        }
        Some(outer)
    }

    /// For a command that adds entries to a stream, or removes some from these blocks.
    pub fn blocks(&mut self, blocks: impl Iterator<Item = &'a Block>) -> Option<Image> {
        let log = self.log()?;
        let copies = blocks.chain(log.last_block()).map(|block| self.spend(block.bytes()).map(|()| block.clone()));
        let copies = copies.collect::<Option<_>>()?;
        self.image(Excerpt::Blocks(log.image(copies)))
    }

    fn image(&mut self, excerpt: Excerpt) -> Option<Image> {
        self.spend(0).map(|()| Image::new(excerpt))
    }

    pub fn copy(&mut self, item: Item<'_>) -> Option<Vec<u8>> {
        self.spend(item.len()).map(|()| item.to_vec())
    }

    /// Takes the room for an element that the caller keeps.
    pub fn spend(&mut self, bytes: usize) -> Option<()> {
        *self.room_bytes = self.room_bytes.checked_sub(bytes + OVERHEAD_BYTES)?;
        Some(())
    }
}

impl Image {
    fn new(excerpt: Excerpt) -> Image {
        Image { excerpt, was_listpack: None }
    }

    /// Makes the image restore the encoding that `value` has now, if that is a list.
    pub(super) fn with_encoding_of(self, value: Value<'_>) -> Image {
        let was_listpack = if let Value::List(list) = value { Some(list.is_listpack()) } else { None };
        Image { was_listpack, ..self }
    }

    pub fn of_fields(hash: &Hash, names: Args<'_>) -> Image {
        Image::new(Excerpt::Fields(names.iter().map(|name| Field::of(hash, name)).collect()))
    }

    pub fn of_members<'n>(set: &Set, names: impl Iterator<Item = &'n [u8]>) -> Image {
        Image::new(Excerpt::Members(names.map(|name| (name.to_vec(), set.time_of(name))).collect()))
    }

    /// For members that had no expiry.
    pub fn of_removed_members(names: Vec<Vec<u8>>) -> Image {
        Image::new(Excerpt::Members(names.into_iter().map(|name| (name, Some(None))).collect()))
    }

    /// `scores`: members with the scores that they had, if any.
    pub fn of_scores(scores: Vec<(Vec<u8>, Option<f64>)>) -> Image {
        Image::new(Excerpt::Scores(scores))
    }

    pub fn of_list(restore: impl FnOnce(&mut List, ListLimit) + Send + 'static) -> Image {
        let step: Restore = Box::new(|value, settings| {
            if let ValueMut::List(list) = value {
                restore(list, ListLimit::new(settings));
            }
        });
        Image::new(Excerpt::Step(step, 0))
    }

    /// `bytes`: what `restore` holds, unless a [`Recorder`] has counted that.
    pub fn of_extension<T: DataType>(bytes: usize, restore: impl FnOnce(&mut T) + Send + 'static) -> Image {
        let step: Restore = Box::new(|value, _| {
            if let ValueMut::Extension(value) = value
                && let Some(value) = value.downcast_mut()
            {
                restore(value);
            }
        });
        Image::new(Excerpt::Step(step, bytes))
    }

    /// The room for an image that a handler has made.
    pub(super) fn reported_bytes(&self) -> usize {
        OVERHEAD_BYTES
            + match &self.excerpt {
                Excerpt::Step(_, bytes) => *bytes,
                Excerpt::Members(members) => members.iter().map(|(name, _)| name.len() + OVERHEAD_BYTES).sum(),
                Excerpt::Scores(scores) => scores.iter().map(|(name, _)| name.len() + OVERHEAD_BYTES).sum(),
                Excerpt::Fields(fields) => fields.len() * OVERHEAD_BYTES,
                _ => 0,
            }
    }

    /// `value` is as the image's command has left it.
    pub(super) fn restore(self, value: ValueMut<'_>, settings: &Settings, hasher: &RandomState) {
        match (self.was_listpack, value) {
            (Some(was_listpack), ValueMut::List(list)) => {
                self.restore_excerpt(ValueMut::List(list), settings, hasher);
                list.set_listpack(was_listpack);
            }
            (_, value) => self.restore_excerpt(value, settings, hasher),
        }
    }

    fn restore_excerpt(self, value: ValueMut<'_>, settings: &Settings, hasher: &RandomState) {
        if let Excerpt::Step(restore, _) = self.excerpt {
            return restore(value, settings);
        }
        match (&self.excerpt, value) {
            (Excerpt::Nothing, _) => {}
            (Excerpt::Fields(fields), ValueMut::Hash(hash)) => {
                let limits = HashLimits::new(settings, hasher);
                for Field { name, value, expiry } in fields {
                    match value {
                        Some(value) => hash.set_until(name, value, *expiry, &limits),
                        None => hash.remove(name),
                    };
                }
            }
            (Excerpt::Members(members), ValueMut::Set(set)) => {
                let limits = SetLimits::new(settings, hasher);
                for (name, time) in members {
                    match time {
                        Some(at_ms) => {
                            set.add(name, &limits);
                            set.set_time(name, *at_ms, hasher)
                        }
                        None => set.remove(name),
                    };
                }
            }
            (Excerpt::Scores(scores), ValueMut::SortedSet(set)) => {
                let limits = Limits::new(settings, hasher);
                for (name, score) in scores {
                    match score {
                        Some(score) => set.insert(name, *score, &limits),
                        None => set.remove(name).is_some(),
                    };
                }
            }
            (Excerpt::Elements { end, outer, others }, ValueMut::List(list)) => {
                let limit = ListLimit::new(settings);
                while list.len() > *others {
                    list.pop(*end, |_| ());
                }
                for element in outer.iter().rev() {
                    list.push(*end, element, limit);
                }
            }
            (Excerpt::Bytes(len, parts), ValueMut::Long(string)) => {
                let string = string.to_mut();
                string.truncate(*len);
                string.shrink_to(2 * len);
                parts.iter().for_each(|(at, part)| string[*at..at + part.len()].copy_from_slice(part));
            }
            (Excerpt::Blocks(image), ValueMut::Stream(stream)) => stream.log.restore(image),
            _ => debug_assert!(false, "a command with an image leaves its key's type"),
        }
    }
}
