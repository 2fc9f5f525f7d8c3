//! Before-images: the part of a collection that one command may change, as it was.
//!
//! An image restores its value whether the command has succeeded or not. There is none if the command may remove the key.

use crate::command::Args;
use crate::keyspace::{Value, ValueMut};
use crate::settings::Settings;
use crate::value::chunk::End;
use crate::value::hash::HashLimits;
use crate::value::item::Item;
use crate::value::list::ListLimit;
use crate::value::set::SetLimits;
use crate::value::sorted_set::{Direction, Limits};
use crate::value::stream::Log;
use crate::value::stream::block::Block;
use crate::value::stream::log::LogImage;
use crate::value::{List, SortedSet};
use ahash::RandomState;
use std::ops::Range;

/// What an image, and each element in it, counts beside its contents, bytes.
const OVERHEAD_BYTES: usize = 128;

/// Makes the image for a command with these arguments, of which only the number is checked. `None`: the value has to be copied.
pub type ImageOf = fn(&mut Recorder<'_>, Args<'_>) -> Option<Image>;

pub struct Image(Excerpt);

enum Excerpt {
    Nothing,
    Fields(Vec<Field>),
    /// Each with whether the set has it.
    Members(Vec<(Vec<u8>, bool)>),
    Scores(Vec<(Vec<u8>, Option<f64>)>),
    /// The elements at one end of a list, from the outside in, and how many others there are.
    Elements {
        end: End,
        outer: Vec<Vec<u8>>,
        others: usize,
    },
    Blocks(LogImage),
}

struct Field {
    name: Vec<u8>,
    value: Option<Vec<u8>>,
    expiry: Option<i64>,
}

/// Makes an image of one key's value. Each method returns `None` for another type, or when the room is used up.
///
/// Hashes, sets and sorted sets must be tables: an image would not restore the order or the encoding of a smaller form.
pub struct Recorder<'a> {
    value: Value<'a>,
    key_index: usize,
    now: i64,
    room_bytes: &'a mut usize,
}

impl<'a> Recorder<'a> {
    pub(super) fn new(value: Value<'a>, key_index: usize, now: i64, room_bytes: &'a mut usize) -> Self {
        Recorder { value, key_index, now, room_bytes }
    }

    /// The key's position among the arguments.
    pub fn key_index(&self) -> usize {
        self.key_index
    }

    /// The command's time, milliseconds since 1970.
    pub fn now(&self) -> i64 {
        self.now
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

    /// For a command that changes only the key's expiry, which is restored with any image.
    pub fn nothing(&mut self) -> Option<Image> {
        self.image(Excerpt::Nothing)
    }

    pub fn fields<'n>(&mut self, names: impl Iterator<Item = &'n [u8]>) -> Option<Image> {
        let Value::Hash(hash) = self.value else { return None };
        hash.table()?;
        let mut fields = Vec::new();
        for name in names {
            let value = hash.get(name);
            self.spend(name.len() + value.map_or(0, Item::len))?;
            fields.push(Field { name: name.to_vec(), value: value.map(Item::to_vec), expiry: hash.time_of(name).flatten() });
        }
        let present = fields.iter().filter(|field| field.value.is_some()).count();
        self.image(Excerpt::Fields(fields)).filter(|_| present < hash.len())
    }

    pub fn members(&mut self, names: Args<'_>) -> Option<Image> {
        let Value::Set(set) = self.value else { return None };
        set.table()?;
        let members = names.iter().map(|name| Some((self.copy(Item::Bytes(name))?, set.contains(name))));
        let members = members.collect::<Option<Vec<_>>>()?;
        let present = members.iter().filter(|(_, is_member)| *is_member).count();
        self.image(Excerpt::Members(members)).filter(|_| present < set.len())
    }

    /// `names` may also have words that are no members.
    pub fn scores(&mut self, names: Args<'_>) -> Option<Image> {
        let set = self.sorted_set()?;
        let scores = names.iter().map(|name| Some((self.copy(Item::Bytes(name))?, set.score(name))));
        let scores = scores.collect::<Option<Vec<_>>>()?;
        let present = scores.iter().filter(|(_, score)| score.is_some()).count();
        self.image(Excerpt::Scores(scores)).filter(|_| present < set.len())
    }

    pub fn ranks(&mut self, ranks: Range<usize>) -> Option<Image> {
        let set = self.sorted_set().filter(|set| ranks.len() < set.len())?;
        let scores = set.range(ranks, Direction::Ascending).map(|(name, score)| Some((self.copy(name)?, Some(score))));
        let scores = scores.collect::<Option<_>>()?;
        self.image(Excerpt::Scores(scores))
    }

    /// For a command that replaces at most `count` elements at one end of a list, by any number of others.
    pub fn list_end(&mut self, end: End, count: usize) -> Option<Image> {
        let list = self.list().filter(|list| count < list.len())?;
        let mut outer = Vec::new();
        let mut walk = if end == End::Front { list.range(0, count) } else { list.range_rev(0, count) };
        while let Some(element) = walk.next() {
            outer.push(self.copy(element)?);
        }
        self.image(Excerpt::Elements { end, outer, others: list.len() - count })
    }

    /// Like [`Recorder::list_end`], for the elements at these positions.
    pub fn elements(&mut self, positions: Range<usize>) -> Option<Image> {
        let from_back = self.list()?.len().checked_sub(positions.start)?;
        if positions.end <= from_back { self.list_end(End::Front, positions.end) } else { self.list_end(End::Back, from_back) }
    }

    /// For a command that adds entries to a stream, or removes some from these blocks.
    pub fn blocks(&mut self, blocks: impl Iterator<Item = &'a Block>) -> Option<Image> {
        let log = self.log()?;
        let copies = blocks.chain(log.last_block()).map(|block| self.spend(block.bytes()).map(|()| block.clone()));
        let copies = copies.collect::<Option<_>>()?;
        self.image(Excerpt::Blocks(log.image(copies)))
    }

    fn image(&mut self, excerpt: Excerpt) -> Option<Image> {
        self.spend(0).map(|()| Image(excerpt))
    }

    fn copy(&mut self, item: Item<'_>) -> Option<Vec<u8>> {
        self.spend(item.len()).map(|()| item.to_vec())
    }

    fn spend(&mut self, bytes: usize) -> Option<()> {
        *self.room_bytes = self.room_bytes.checked_sub(bytes + OVERHEAD_BYTES)?;
        Some(())
    }
}

impl Image {
    /// `value` is as the image's command has left it.
    pub(super) fn restore(&self, value: ValueMut<'_>, settings: &Settings, hasher: &RandomState) {
        match (&self.0, value) {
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
                for (name, is_member) in members {
                    match is_member {
                        true => set.add(name, &limits),
                        false => set.remove(name),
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
                let limit = ListLimit::from_config(settings.list_max_listpack_size.into());
                while list.len() > *others {
                    list.pop(*end, |_| ());
                }
                for element in outer.iter().rev() {
                    list.push(*end, element, limit);
                }
            }
            (Excerpt::Blocks(image), ValueMut::Stream(stream)) => stream.log.restore(image),
            _ => debug_assert!(false, "a command with an image leaves its key's type"),
        }
    }
}
