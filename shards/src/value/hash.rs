//! Hashes: fields to values.
//!
//! A small hash is one allocation with alternating fields and values, which is searched from the beginning. If other hashes have
//! the same fields it holds its values only (see [`schema`](super::schema)). A large hash is a table with one allocation for each
//! field and its value. As in Redis, thresholds decide when a hash becomes large, and it stays large. A record that is large only by
//! a long value may have a schema too, until it gains or loses a field. Once a field gets a time to live, the hash permanently
//! switches to another form (see [`timed`](super::timed)).
//!
//! An expired field stays until the shard removes it. Reads on behalf of a client use [`Fields`](super::fields::Fields), which
//! hides it.
//!
//! Cost: small, a walk over at most `hash-max-listpack-entries` fields; large, one table lookup.

use super::item::Item;
use super::member::{Chooser, Members};
use super::packed::{self, Packed, Pos};
use super::packed_box::PackedBox;
use super::schema::SchemaId;
use super::timed::Timed;
use crate::defrag::{Mover, Progress};
use crate::random::Random;
use crate::settings::Settings;
use crate::table::{Cursor, Table};
use ahash::RandomState;

#[derive(Clone)]
pub enum Hash {
    /// Field, value, field, value…
    Packed(Packed),
    /// The values of the schema's fields, in their order. When a field is added or removed the hash gets its own names again.
    Shared(SchemaId, Packed),
    Table(PackedBox<Members>),
    /// Fields may expire.
    Timed(PackedBox<Timed>),
}

const _: () = assert!(size_of::<Hash>() == 11);

/// The thresholds up to which a hash stays small, and the hash function for the fields of a large one.
pub struct HashLimits {
    pub entries: usize,
    /// Bytes of the longest field or value.
    pub value: usize,
    pub hasher: RandomState,
}

impl HashLimits {
    pub fn new(settings: &Settings, hasher: &RandomState) -> Self {
        HashLimits {
            entries: settings.hash_max_listpack_entries,
            value: settings.hash_max_listpack_value,
            hasher: hasher.clone(),
        }
    }
}

/// Bytes that a small hash never exceeds, however the thresholds are set.
const PACKED_BYTES_MAX: usize = 1 << 30;
/// Bytes of values up to which a large hash may have a schema. A write moves the values behind its own.
pub(super) const RECORD_BYTES_MAX: usize = 4096;

impl Default for Hash {
    fn default() -> Self {
        Self::new()
    }
}

impl Hash {
    pub const fn new() -> Self {
        Hash::Packed(Packed::new())
    }

    /// Number of fields.
    pub fn len(&self) -> usize {
        match self {
            Hash::Packed(packed) => packed.len() / 2,
            Hash::Shared(_, values) => values.len(),
            Hash::Table(fields) => fields.len(),
            Hash::Timed(timed) => timed.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The table of a large one, for prefetching.
    #[inline]
    pub fn table(&self) -> Option<&Table> {
        match self {
            Hash::Table(fields) => Some(fields.table()),
            Hash::Timed(timed) => timed.table(),
            Hash::Packed(_) | Hash::Shared(..) => None,
        }
    }

    pub fn is_small(&self) -> bool {
        match self {
            Hash::Packed(_) => true,
            Hash::Shared(schema, _) => schema.table_hasher().is_none(),
            Hash::Table(_) => false,
            Hash::Timed(timed) => timed.is_small(),
        }
    }

    /// The name that OBJECT ENCODING returns.
    pub fn encoding(&self) -> &'static str {
        match self {
            _ if !self.is_small() => "hashtable",
            Hash::Timed(_) => "listpackex",
            _ => "listpack",
        }
    }

    /// Heap bytes, with the allocator's rounding where it is known.
    pub fn bytes(&self) -> usize {
        match self {
            Hash::Packed(packed) | Hash::Shared(_, packed) => packed.bytes(),
            Hash::Table(fields) => size_of::<Members>() + fields.bytes(),
            Hash::Timed(timed) => timed.bytes(),
        }
    }

    #[inline]
    pub fn get(&self, field: &[u8]) -> Option<Item<'_>> {
        match self {
            Hash::Packed(packed) => packed.at(value_pos(packed, field)?),
            Hash::Shared(schema, values) => values.get(schema.index_of(field)?),
            Hash::Table(fields) => fields.get(field).map(Item::Bytes),
            Hash::Timed(timed) => timed.get(field).map(|(value, _)| value),
        }
    }

    pub fn contains(&self, field: &[u8]) -> bool {
        match self {
            Hash::Packed(packed) => packed.find(field, 2).is_some(),
            Hash::Shared(schema, _) => schema.index_of(field).is_some(),
            Hash::Table(fields) => fields.contains(field),
            Hash::Timed(timed) => timed.get(field).is_some(),
        }
    }

    /// Sets a field, new or not, which does not expire from then on. True if it is new.
    #[inline]
    pub fn set(&mut self, field: &[u8], value: &[u8], limits: &HashLimits) -> bool {
        self.make_room(field.len(), value.len(), limits);
        match self {
            Hash::Table(fields) => fields.put(field, value),
            Hash::Timed(_) => self.set_until(field, value, None, limits),
            Hash::Packed(_) | Hash::Shared(..) => {
                let at = self.find(field);
                self.write_small(at, field, value, limits);
                at.is_none()
            }
        }
    }

    /// As [`Hash::set`], for a field that expires at `at_ms`, milliseconds since 1970.
    pub fn set_until(&mut self, field: &[u8], value: &[u8], at_ms: Option<i64>, limits: &HashLimits) -> bool {
        if at_ms.is_none() && !self.is_timed() {
            return self.set(field, value, limits);
        }
        let timed = self.make_timed();
        if timed.packed_bytes().is_some_and(|bytes| is_too_large(bytes, field.len(), value.len(), limits)) {
            timed.enlarge(&limits.hasher);
        }
        let is_new = timed.put(field, value, at_ms);
        if timed.len() > limits.entries {
            timed.enlarge(&limits.hasher);
        }
        is_new
    }

    /// Sets when a field expires; `None`: never. False if there is no such field.
    pub fn set_time(&mut self, field: &[u8], at_ms: Option<i64>) -> bool {
        match self {
            Hash::Timed(timed) => timed.set_time(field, at_ms),
            _ => self.contains(field) && (at_ms.is_none() || self.make_timed().set_time(field, at_ms)),
        }
    }

    /// When a field expires, milliseconds since 1970. `None`: there is no such field; `Some(None)`: it does not expire.
    pub fn time_of(&self, field: &[u8]) -> Option<Option<i64>> {
        match self {
            Hash::Timed(timed) => timed.get(field).map(|(_, at_ms)| at_ms),
            _ => self.contains(field).then_some(None),
        }
    }

    pub fn is_timed(&self) -> bool {
        matches!(self, Hash::Timed(_))
    }

    /// Gives the hash the form in which fields may expire. A large one is not copied.
    fn make_timed(&mut self) -> &mut Timed {
        if !self.is_timed() {
            self.make_whole();
            let timed = match std::mem::take(self) {
                Hash::Table(fields) => Timed::of_members(fields.into_box()),
                small => Timed::of_pairs(small.pairs().into_iter().flatten()),
            };
            *self = Hash::Timed(PackedBox::new(timed));
        }
        let Hash::Timed(timed) = self else { unreachable!("it has just got this form") };
        timed
    }

    /// Sets a field to the value that `make` returns for the present one, and returns the first part of `make`'s result. If
    /// `make` fails nothing is changed. The field expires when it did before. A small hash is searched only once.
    pub fn update<'v, R, E>(
        &mut self,
        field: &[u8],
        limits: &HashLimits,
        make: impl FnOnce(Option<Item<'_>>) -> Result<(R, &'v [u8]), E>,
    ) -> Result<R, E> {
        if let Hash::Table(_) | Hash::Timed(_) = self {
            let (result, value) = make(self.get(field))?;
            self.set_until(field, value, self.time_of(field).flatten(), limits);
            return Ok(result);
        }
        let at = self.find(field);
        let (result, value) = make(at.and_then(|at| self.small()?.at(at)))?;
        if self.make_room(field.len(), value.len(), limits) {
            self.set(field, value, limits);
        } else {
            self.write_small(at, field, value, limits);
        }
        Ok(result)
    }

    /// Converts a small hash to a large one if a field or value of this length is too long for the small form. True if the hash
    /// was converted.
    #[inline]
    fn make_room(&mut self, field_len: usize, value_len: usize, limits: &HashLimits) -> bool {
        let (Hash::Packed(packed) | Hash::Shared(_, packed)) = self else { return false };
        let bytes = packed.encoded_bytes();
        if is_too_large(bytes, field_len, value_len, limits) && (self.is_small() || bytes + value_len > RECORD_BYTES_MAX) {
            self.convert(limits);
            return true;
        }
        false
    }

    /// The allocation of a small hash; `None` for a large one.
    fn small(&self) -> Option<&Packed> {
        if let Hash::Packed(packed) | Hash::Shared(_, packed) = self { Some(packed) } else { None }
    }

    /// Where the value of a field of a small hash is.
    #[inline]
    fn find(&self, field: &[u8]) -> Option<Pos> {
        match self {
            Hash::Packed(packed) => value_pos(packed, field),
            Hash::Shared(schema, values) => values.seek(schema.index_of(field)?),
            Hash::Table(_) | Hash::Timed(_) => None,
        }
    }

    /// Writes a value at `at`, or adds a new field if `at` is `None`. Converts the hash to the large form if it then has too many
    /// fields.
    #[inline]
    fn write_small(&mut self, at: Option<Pos>, field: &[u8], value: &[u8], limits: &HashLimits) {
        if at.is_none() {
            self.make_whole();
        }
        let (Hash::Packed(packed) | Hash::Shared(_, packed)) = self else {
            self.set(field, value, limits);
            return;
        };
        let written = match at {
            Some(at) => packed.replace(at, value),
            None => packed.push(field) && packed.push(value),
        };
        assert!(written, "the size has been checked");
        if self.len() > limits.entries {
            self.convert(limits);
        }
    }

    /// Gives a hash that uses a schema its own copy of the field names.
    fn make_whole(&mut self) {
        let Hash::Shared(schema, values) = self else { return };
        match schema.table_hasher() {
            Some(hasher) => self.make_table(hasher),
            None => *self = Hash::Packed(Packed::in_turns(schema.names(), values)),
        }
    }

    /// True if the field was there.
    pub fn remove(&mut self, field: &[u8]) -> bool {
        match self {
            Hash::Packed(packed) => packed.find(field, 2).is_some_and(|at| packed.remove(at, 2)),
            Hash::Shared(..) if !self.contains(field) => false,
            Hash::Shared(..) => {
                self.make_whole();
                self.remove(field)
            }
            Hash::Table(fields) => fields.remove(field),
            Hash::Timed(timed) => timed.remove(field),
        }
    }

    /// Makes a small hash a large one.
    pub fn convert(&mut self, limits: &HashLimits) {
        if let Hash::Timed(timed) = self {
            timed.enlarge(&limits.hasher);
        }
        self.make_table(&limits.hasher);
    }

    fn make_table(&mut self, hasher: &RandomState) {
        if let Some(pairs) = self.pairs() {
            let mut fields = Members::new(hasher.clone());
            for (field, value) in pairs {
                field.with_bytes(|field| value.with_bytes(|value| fields.put(field, value)));
            }
            *self = Hash::Table(PackedBox::new(fields));
        }
    }

    /// Visits every field with its value; a small hash in the order of insertion.
    #[inline]
    pub fn for_each(&self, visit: &mut dyn FnMut(Item<'_>, Item<'_>)) {
        match self {
            Hash::Packed(_) | Hash::Shared(..) => {
                self.pairs().into_iter().flatten().for_each(|(field, value)| visit(field, value))
            }
            Hash::Table(fields) => fields.for_each(&mut |field, value| visit(Item::Bytes(field), Item::Bytes(value))),
            Hash::Timed(timed) => timed.iter().for_each(|(field, value, _)| visit(field, value)),
        }
    }

    /// Every field with its value.
    pub fn iter(&self) -> impl Iterator<Item = (Item<'_>, Item<'_>)> + '_ {
        let fields = if let Hash::Table(fields) = self { Some(fields.iter()) } else { None };
        let of_table = fields.into_iter().flatten().map(|(field, value)| (Item::Bytes(field), Item::Bytes(value)));
        let timed = if let Hash::Timed(timed) = self { Some(timed.iter()) } else { None };
        let of_timed = timed.into_iter().flatten().map(|(field, value, _)| (field, value));
        self.pairs().into_iter().flatten().chain(of_table).chain(of_timed)
    }

    /// The fields of a small hash with their values.
    #[inline]
    fn pairs(&self) -> Option<Pairs<'_>> {
        match self {
            Hash::Packed(packed) => Some(Pairs { fields: packed.iter(), values: None }),
            Hash::Shared(schema, values) => Some(Pairs { fields: schema.names().iter(), values: Some(values.iter()) }),
            Hash::Table(_) | Hash::Timed(_) => None,
        }
    }

    /// A field with its value, each with the same chance.
    pub fn random(&self, random: &mut Random) -> Option<(Item<'_>, Item<'_>)> {
        match self {
            Hash::Packed(packed) => {
                let field = packed.seek(2 * random.below(self.len() as u64) as usize)?;
                Some((packed.at(field)?, packed.at(packed.next(field)?)?))
            }
            Hash::Shared(schema, values) => {
                let index = random.below(self.len() as u64) as usize;
                Some((schema.names().get(index)?, values.get(index)?))
            }
            Hash::Table(fields) => fields.random(random).map(|(field, value)| (Item::Bytes(field), Item::Bytes(value))),
            Hash::Timed(timed) => timed.random(random).map(|(field, value, _)| (field, value)),
        }
    }

    /// Visits `count` distinct fields chosen uniformly at random, or all fields if there are no more than that.
    pub fn sample(&self, count: usize, random: &mut Random, visit: &mut dyn FnMut(Item<'_>, Item<'_>)) {
        match self {
            Hash::Packed(_) | Hash::Shared(..) | Hash::Timed(_) => {
                let mut chooser = Chooser::new(count, self.len());
                self.iter().filter(|_| chooser.takes_next(random)).for_each(|(field, value)| visit(field, value));
            }
            Hash::Table(fields) => {
                fields.sample(count, random, &mut |field, value| visit(Item::Bytes(field), Item::Bytes(value)));
            }
        }
    }

    /// Visits about `want` fields from `cursor` on (a small hash: all of them). `None`: the end was reached.
    pub fn scan(&self, cursor: Cursor, want: usize, visit: &mut dyn FnMut(Item<'_>, Item<'_>)) -> Option<Cursor> {
        match self {
            Hash::Packed(_) | Hash::Shared(..) => {
                self.for_each(visit);
                None
            }
            Hash::Table(fields) => fields.scan(cursor, want, &mut |field, value| visit(Item::Bytes(field), Item::Bytes(value))),
            Hash::Timed(timed) => timed.scan(cursor, want, &mut |(field, value, _)| visit(field, value)),
        }
    }

    /// Moves some of the blocks. Returns where to go on; `None` at the end.
    pub fn defragment(&mut self, from: Progress, mover: &mut Mover) -> Option<Progress> {
        match self {
            Hash::Packed(packed) | Hash::Shared(_, packed) => packed.defragment(mover),
            Hash::Table(fields) => return fields.moved(mover).defragment(from, mover),
            Hash::Timed(timed) => return timed.moved(mover).defragment(from, mover),
        }
        None
    }

    /// Frees about `budget` fields; true when none is left.
    pub fn free_some(&mut self, budget: usize) -> bool {
        match self {
            Hash::Packed(_) | Hash::Shared(..) => {
                *self = Hash::new();
                true
            }
            Hash::Table(fields) => fields.free_some(budget),
            Hash::Timed(timed) => timed.free_some(budget),
        }
    }

    /// Panics unless fields are paired with values and distinct. For tests.
    pub fn check_invariants(&self) {
        match self {
            Hash::Packed(packed) => {
                packed.check_invariants();
                assert!(packed.len() % 2 == 0);
                for (index, (field, _)) in self.iter().enumerate() {
                    assert_eq!(field.with_bytes(|field| packed.find(field, 2)), packed.seek(2 * index), "a field twice");
                }
            }
            Hash::Shared(schema, values) => {
                values.check_invariants();
                assert_eq!(values.len(), schema.names().len());
                let mut whole = self.clone();
                whole.make_whole();
                whole.check_invariants();
            }
            Hash::Table(fields) => fields.check_invariants(),
            Hash::Timed(timed) => timed.check_invariants(),
        }
    }
}

/// Whether a small hash with elements of `bytes` bytes has no room for a field and value of these lengths.
#[inline]
fn is_too_large(bytes: usize, field_len: usize, value_len: usize, limits: &HashLimits) -> bool {
    field_len.max(value_len) > limits.value || bytes + field_len + value_len > PACKED_BYTES_MAX
}

/// The position of a field's value.
#[inline]
fn value_pos(packed: &Packed, field: &[u8]) -> Option<Pos> {
    packed.next(packed.find(field, 2)?)
}

/// Fields with their values: both from one sequence, or from one each.
struct Pairs<'a> {
    fields: packed::Iter<'a>,
    values: Option<packed::Iter<'a>>,
}

impl<'a> Iterator for Pairs<'a> {
    type Item = (Item<'a>, Item<'a>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let field = self.fields.next()?;
        Some((field, self.values.as_mut().unwrap_or(&mut self.fields).next()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::value::fitting::Schemas;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    fn limits(entries: usize, value: usize) -> HashLimits {
        HashLimits { entries, value, hasher: RandomState::with_seeds(1, 2, 3, 4) }
    }

    #[test]
    fn it_becomes_large_at_the_thresholds_and_stays_so() {
        let limits = limits(2, 4);
        let mut hash = Hash::new();
        assert!(hash.set(b"a", b"1234", &limits) && hash.set(b"b", b"", &limits) && !hash.set(b"a", b"x", &limits));
        assert_eq!((hash.encoding(), hash.len()), ("listpack", 2));
        let mut more = hash.clone();
        assert!(more.set(b"c", b"", &limits));
        assert_eq!((more.encoding(), more.len()), ("hashtable", 3));
        assert!(more.remove(b"c") && more.remove(b"b"));
        assert_eq!((more.encoding(), more.get(b"a")), ("hashtable", Some(Item::Bytes(b"x"))));
        for (field, value) in [(&b"a"[..], &b"12345"[..]), (b"12345", b"")] {
            let mut longer = hash.clone();
            longer.set(field, value, &limits);
            longer.check_invariants();
            assert_eq!((longer.encoding(), longer.get(field).map(Item::len)), ("hashtable", Some(value.len())));
        }
    }

    #[test]
    fn memory_per_field() {
        let limits = limits(512, 64);
        let mut small = Hash::new();
        (10..20).for_each(|i| assert!(small.set(format!("fld:{i}").as_bytes(), b"val:xx", &limits)));
        assert_eq!(small.bytes(), 144);
        let mut schemas = Schemas::default();
        schemas.learn(&small);
        schemas.fit(&mut small);
        assert_eq!(small.bytes(), 72);
        let mut large = Hash::new();
        let count = 100_000;
        (0..count).for_each(|i| assert!(large.set(format!("f{i:010}").as_bytes(), b"value", &limits)));
        let per_field = large.bytes() as f64 / f64::from(count);
        assert!(per_field < 30.5, "{per_field}");
    }

    proptest! {
        #[test]
        fn all_forms_behave_as_a_map(
            entries in 0usize..12,
            steps in prop::collection::vec(("[a-c0-9]{0,2}", "[a-z0-9]{0,6}", any::<bool>()), 0..60),
        ) {
            let limits = limits(entries, 4);
            let (mut hash, mut model, mut schemas) = (Hash::new(), BTreeMap::new(), Schemas::default());
            let mut random = Random::new(9);
            for (field, value, remove) in steps {
                if remove && value.len() % 2 == 0 {
                    let old = model.get(&field).cloned();
                    let seen = hash.update(field.as_bytes(), &limits, |old| match old.map(Item::to_vec) {
                        Some(old) if old.is_empty() => Err(()),
                        old => Ok((old, value.as_bytes())),
                    });
                    match seen {
                        Ok(seen) => {
                            prop_assert_eq!(seen, old.map(String::into_bytes));
                            model.insert(field.clone(), value);
                        }
                        Err(()) => prop_assert_eq!(old.as_deref(), Some("")),
                    }
                } else if remove {
                    prop_assert_eq!(hash.remove(field.as_bytes()), model.remove(&field).is_some());
                } else {
                    let is_new = hash.set(field.as_bytes(), value.as_bytes(), &limits);
                    prop_assert_eq!(is_new, model.insert(field.clone(), value).is_none());
                }
                schemas.learn(&hash);
                schemas.fit(&mut hash);
                hash.check_invariants();
                prop_assert_eq!(hash.len(), model.len());
                prop_assert_eq!(hash.contains(field.as_bytes()), model.contains_key(&field));
                prop_assert_eq!(hash.get(field.as_bytes()).map(Item::to_vec), model.get(&field).map(|v| v.clone().into_bytes()));
                let text = |item: Item<'_>| String::from_utf8(item.to_vec()).unwrap();
                let all: BTreeMap<_, _> = hash.iter().map(|(field, value)| (text(field), text(value))).collect();
                prop_assert_eq!(&all, &model);
                let mut sampled = BTreeMap::new();
                hash.sample(3, &mut random, &mut |field, value| assert!(sampled.insert(text(field), text(value)).is_none()));
                prop_assert_eq!(sampled.len(), model.len().min(3));
                let drawn = hash.random(&mut random).map(|(field, value)| (text(field), text(value)));
                prop_assert!(sampled.into_iter().chain(drawn).all(|(field, value)| model[&field] == value));
                let mut scanned = BTreeMap::new();
                prop_assert!(hash.scan(Cursor::START, 1000, &mut |f, v| _ = scanned.insert(text(f), text(v))).is_none());
                prop_assert_eq!(&scanned, &model);
            }
        }
    }
}
