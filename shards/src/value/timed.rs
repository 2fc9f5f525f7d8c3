//! The form of a hash that has, or had, fields that expire. A [set](super::set) keeps the times of its members in one too.
//!
//! A field's expiry time is stored with the field: in a small hash as a third element after the value, in a large one in the
//! field's own allocation. A large hash also keeps a sorted index of its times, each with the hash of the field's name, so that
//! expired fields can be counted and found without reading the others. Hashes in other forms store no times and pay nothing for
//! them.
//!
//! Does not know the current time. [`Fields`](super::fields::Fields) hides expired fields from readers, and the shard removes
//! them.
//!
//! Cost of an expiry time: in a small hash 8 bytes (1 for a field that does not expire), in a large one 7 bytes in the field's
//! allocation and 17 to 20 in the index.

use super::bptree::BPlusTree;
use super::item::Item;
use super::member::{Members, TimedField};
use super::packed::{Packed, Pos};
use crate::defrag::{Mover, Progress};
use crate::random::Random;
use crate::table::{Cursor, Table};
use ahash::RandomState;

/// Marks a field without expiry in a small hash.
const NEVER: i64 = 0;

pub struct Timed {
    form: Form,
    /// The time under which the database indexes this hash. `None`: not indexed, as no field expires.
    listed_ms: Option<i64>,
}

enum Form {
    /// Field, value, time, field, value, time…
    Packed(Packed),
    Table(Box<Members>, Box<Order>),
}

/// The times of a large hash, each with the hash of its field's name.
type Order = BPlusTree<(i64, u64)>;

/// A field, its value, and when it expires, if it does (milliseconds since 1970).
pub type Field<'a> = (Item<'a>, Item<'a>, Option<i64>);

/// Elements of a small hash for each field.
const STEP: usize = 3;

impl Timed {
    /// A small hash of fields and values that do not expire yet.
    pub fn of_pairs<'a>(pairs: impl Iterator<Item = (Item<'a>, Item<'a>)>) -> Self {
        let mut packed = Packed::new();
        for (field, value) in pairs {
            let pushed = [field, value, Item::Int(NEVER)].into_iter().all(|item| match item {
                Item::Int(int) => packed.push_int(int),
                Item::Bytes(bytes) => packed.push(bytes),
            });
            assert!(pushed, "a small hash is far smaller than 4 GiB");
        }
        Timed { form: Form::Packed(packed), listed_ms: None }
    }

    /// A large hash, whose fields do not expire yet.
    pub fn of_members(fields: Box<Members>) -> Self {
        Timed { form: Form::Table(fields, Box::default()), listed_ms: None }
    }

    pub fn len(&self) -> usize {
        match &self.form {
            Form::Packed(packed) => packed.len() / STEP,
            Form::Table(fields, _) => fields.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The table of a large one, for prefetching.
    pub fn table(&self) -> Option<&Table> {
        if let Form::Table(fields, _) = &self.form { Some(fields.table()) } else { None }
    }

    /// Bytes of a small one's elements; `None` for a large one.
    pub fn packed_bytes(&self) -> Option<usize> {
        if let Form::Packed(packed) = &self.form { Some(packed.encoded_bytes()) } else { None }
    }

    pub fn is_small(&self) -> bool {
        self.packed_bytes().is_some()
    }

    /// Heap bytes, with this struct itself.
    pub fn bytes(&self) -> usize {
        size_of::<Self>()
            + match &self.form {
                Form::Packed(packed) => packed.bytes(),
                Form::Table(fields, order) => size_of::<Members>() + fields.bytes() + size_of::<Order>() + order.bytes(),
            }
    }

    /// A field's value, and when the field expires.
    pub fn get(&self, field: &[u8]) -> Option<(Item<'_>, Option<i64>)> {
        match &self.form {
            Form::Packed(packed) => {
                let value = packed.next(packed.find(field, STEP)?)?;
                Some((packed.at(value)?, time_behind(packed, value)))
            }
            Form::Table(fields, _) => fields.get_timed(field).map(|(value, at_ms)| (Item::Bytes(value), at_ms)),
        }
    }

    /// Sets a field, new or not, which expires at `at_ms`. True if it is new.
    pub fn put(&mut self, field: &[u8], value: &[u8], at_ms: Option<i64>) -> bool {
        let at_ms = at_ms.map(storable);
        match &mut self.form {
            Form::Packed(packed) => {
                let found = packed.find(field, STEP).and_then(|at| packed.next(at));
                let written = match found {
                    Some(at) => packed.replace(at, value) && set_time_behind(packed, at, at_ms),
                    None => packed.push(field) && packed.push(value) && packed.push_int(at_ms.unwrap_or(NEVER)),
                };
                assert!(written, "the size has been checked");
                found.is_none()
            }
            Form::Table(fields, order) => {
                let before = fields.get_timed(field).and_then(|(_, before)| before);
                let is_new = fields.put_until(field, value, at_ms);
                reorder(order, fields.hash_of(field), before, at_ms);
                is_new
            }
        }
    }

    /// Sets when a field expires; `None`: never. False if there is no such field.
    pub fn set_time(&mut self, field: &[u8], at_ms: Option<i64>) -> bool {
        let at_ms = at_ms.map(storable);
        match &mut self.form {
            Form::Packed(packed) => {
                let value = packed.find(field, STEP).and_then(|at| packed.next(at));
                value.is_some_and(|value| set_time_behind(packed, value, at_ms))
            }
            Form::Table(fields, order) => {
                let Some((_, before)) = fields.get_timed(field) else { return false };
                reorder(order, fields.hash_of(field), before, at_ms);
                fields.set_time(field, at_ms)
            }
        }
    }

    /// True if the field was there.
    pub fn remove(&mut self, field: &[u8]) -> bool {
        match &mut self.form {
            Form::Packed(packed) => packed.find(field, STEP).is_some_and(|at| packed.remove(at, STEP)),
            Form::Table(fields, order) => {
                let before = fields.get_timed(field).and_then(|(_, before)| before);
                reorder(order, fields.hash_of(field), before, None);
                fields.remove(field)
            }
        }
    }

    /// Makes a small hash a large one.
    pub fn enlarge(&mut self, hasher: &RandomState) {
        if self.is_small() {
            let mut large = Timed::of_members(Box::new(Members::new(hasher.clone())));
            for (field, value, at_ms) in self.iter() {
                field.with_bytes(|field| value.with_bytes(|value| large.put(field, value, at_ms)));
            }
            self.form = large.form;
        }
    }

    // ---- times ----

    /// The time under which the hash's database lists the hash.
    pub fn listed_ms(&self) -> Option<i64> {
        self.listed_ms
    }

    /// Sets `listed_ms` to the earliest field expiry. Returns its old and new values.
    pub fn list(&mut self) -> (Option<i64>, Option<i64>) {
        let next = self.next();
        (std::mem::replace(&mut self.listed_ms, next), next)
    }

    /// When the next field expires.
    pub fn next(&self) -> Option<i64> {
        match &self.form {
            Form::Packed(_) => self.iter().filter_map(|(.., at_ms)| at_ms).min(),
            Form::Table(_, order) => order.first().map(|(at_ms, _)| at_ms),
        }
    }

    /// Whether any field has expired at `now`.
    pub fn is_overdue(&self, now: i64) -> bool {
        is_past(self.next(), now)
    }

    /// How many fields have expired at `now`.
    pub fn overdue(&self, now: i64) -> usize {
        match &self.form {
            Form::Packed(_) => self.iter().filter(|(.., at_ms)| is_past(*at_ms, now)).count(),
            Form::Table(_, order) => order.partition_point(|(at_ms, _)| *at_ms < now),
        }
    }

    /// Visits the names of up to `most` fields that have expired at `now`.
    pub fn for_each_overdue(&self, now: i64, most: usize, visit: &mut dyn FnMut(&[u8])) {
        match &self.form {
            Form::Packed(_) => {
                let overdue = self.iter().filter(|(.., at_ms)| is_past(*at_ms, now));
                overdue.take(most).for_each(|(field, ..)| field.with_bytes(&mut *visit));
            }
            Form::Table(fields, order) => {
                let overdue = order.iter().take_while(|(at_ms, _)| *at_ms < now).take(most);
                overdue.filter_map(|(at_ms, hash)| fields.find_timed(hash, at_ms)).for_each(visit);
            }
        }
    }

    /// The field number `rank` among those that expire, and when it does. Those of a large hash come in the order of their times.
    pub fn timed_field(&self, rank: usize) -> Option<(Item<'_>, i64)> {
        match &self.form {
            Form::Packed(_) => self.iter().filter_map(|(field, _, at_ms)| Some((field, at_ms?))).nth(rank),
            Form::Table(fields, order) => {
                let (at_ms, hash) = order.get(rank)?;
                Some((Item::Bytes(fields.find_timed(hash, at_ms)?), at_ms))
            }
        }
    }

    // ---- all fields, expired or not ----

    /// Every field; those of a small hash in the order of insertion.
    pub fn iter(&self) -> impl Iterator<Item = Field<'_>> + '_ {
        let (mut small, large) = match &self.form {
            Form::Packed(packed) => (Some(packed.iter()), None),
            Form::Table(fields, _) => (None, Some(fields.iter_timed())),
        };
        let of_small = std::iter::from_fn(move || {
            let items = small.as_mut()?;
            Some((items.next()?, items.next()?, time_of(items.next()?)))
        });
        of_small.chain(large.into_iter().flatten().map(as_items))
    }

    /// A random field; each is equally likely.
    pub fn random(&self, random: &mut Random) -> Option<Field<'_>> {
        match &self.form {
            Form::Packed(packed) => {
                let field = packed.seek(STEP * random.below(self.len() as u64) as usize)?;
                let value = packed.next(field)?;
                Some((packed.at(field)?, packed.at(value)?, time_behind(packed, value)))
            }
            Form::Table(fields, _) => fields.random_timed(random).map(as_items),
        }
    }

    /// Visits about `want` fields from `cursor` on (a small hash: all of them). `None`: the end was reached.
    pub fn scan(&self, cursor: Cursor, want: usize, visit: &mut dyn FnMut(Field<'_>)) -> Option<Cursor> {
        match &self.form {
            Form::Packed(_) => {
                self.iter().for_each(visit);
                None
            }
            Form::Table(fields, _) => fields.scan_timed(cursor, want, &mut |field| visit(as_items(field))),
        }
    }

    /// Moves some of the blocks. Returns where to go on; `None` at the end.
    pub fn defragment(&mut self, from: Progress, mover: &mut Mover) -> Option<Progress> {
        match &mut self.form {
            Form::Packed(packed) => {
                packed.defragment(mover);
                None
            }
            Form::Table(fields, _) if from.stage == 0 => mover.boxed(fields).defragment(from, mover).or(Some(from.next_stage())),
            Form::Table(_, order) => mover.boxed(order).defragment(from, mover),
        }
    }

    /// Frees about `budget` fields; true when none is left.
    pub fn free_some(&mut self, budget: usize) -> bool {
        match &mut self.form {
            Form::Packed(packed) => {
                packed.clear();
                true
            }
            Form::Table(fields, order) => order.free_some(budget / LEAF + 1) && fields.free_some(budget),
        }
    }

    /// Panics unless all times are in order. For tests.
    pub fn check_invariants(&self) {
        match &self.form {
            Form::Packed(packed) => {
                packed.check_invariants();
                assert!(packed.len().is_multiple_of(STEP));
                for (index, (field, ..)) in self.iter().enumerate() {
                    assert_eq!(field.with_bytes(|field| packed.find(field, STEP)), packed.seek(STEP * index), "a field twice");
                }
            }
            Form::Table(fields, order) => {
                fields.check_invariants();
                order.check_invariants(|a, b| a.cmp(b));
                let timed = |(field, _, at_ms): (&[u8], _, Option<i64>)| Some((at_ms?, fields.hash_of(field)));
                let mut times: Vec<_> = fields.iter_timed().filter_map(timed).collect();
                times.sort_unstable();
                assert!(order.iter().eq(times));
            }
        }
    }
}

/// Items in a leaf of [`Order`].
const LEAF: usize = 63;

impl Clone for Timed {
    fn clone(&self) -> Self {
        let form = match &self.form {
            Form::Packed(packed) => Form::Packed(packed.clone()),
            Form::Table(fields, order) => Form::Table(fields.clone(), Box::new(BPlusTree::from_sorted(order.iter()))),
        };
        Timed { form, listed_ms: None }
    }
}

/// Whether a field with this time has expired at `now`.
pub fn is_past(at_ms: Option<i64>, now: i64) -> bool {
    at_ms.is_some_and(|at_ms| at_ms < now)
}

/// Clamps a time to the storable range. Only files and primaries can supply past times, and all past times are equivalent.
fn storable(at_ms: i64) -> i64 {
    at_ms.max(NEVER + 1)
}

fn time_of(item: Item<'_>) -> Option<i64> {
    if let Item::Int(at_ms) = item { Some(at_ms).filter(|&at_ms| at_ms != NEVER) } else { None }
}

/// The expiry time of the field whose value is at `value`.
fn time_behind(packed: &Packed, value: Pos) -> Option<i64> {
    time_of(packed.at(packed.next(value)?)?)
}

/// Sets the expiry time of the field whose value is at `value`. False if the time element is missing, which cannot happen.
fn set_time_behind(packed: &mut Packed, value: Pos, at_ms: Option<i64>) -> bool {
    packed.next(value).is_some_and(|time| packed.replace(time, itoa::Buffer::new().format(at_ms.unwrap_or(NEVER)).as_bytes()))
}

fn as_items((field, value, at_ms): TimedField<'_>) -> Field<'_> {
    (Item::Bytes(field), Item::Bytes(value), at_ms)
}

/// Moves a field's entry in the index from its old time to its new one.
fn reorder(order: &mut Order, hash: u64, before: Option<i64>, after: Option<i64>) {
    if before != after {
        before.into_iter().for_each(|at_ms| _ = order.remove_by(|item| item.cmp(&(at_ms, hash))));
        after.into_iter().for_each(|at_ms| _ = order.insert((at_ms, hash), |a, b| a.cmp(b)));
    }
}
