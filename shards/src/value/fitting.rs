//! Fitting hashes to schemas: a hash whose field names are those of a [`schema`](super::schema) keeps its values only.
//!
//! Each shard counts which sequences of field names it sees, and makes a schema of one that it has seen often. Hashes whose fields no
//! other hash has stay whole. Values play no part in it.
//!
//! A hash that a long value makes large has no order, so its names are sorted. It is fitted only when it is created or loaded:
//! otherwise each new field of a collection would cost a walk over its table.

use super::hash::{Hash, HashLimits, RECORD_BYTES_MAX};
use super::packed::Packed;
use super::schema::{NAMES_BYTES_MAX, SchemaId};
use crate::keyspace::{OwnedEntry, ValueMut};
use crate::settings::Settings;
use ahash::{AHasher, RandomState};
use hashbrown::HashMap;
use smallvec::SmallVec;
use std::hash::{BuildHasher, Hasher};

/// How many fields a hash must have. With fewer there is little to share; with more the hash is probably a collection with fields
/// of its own.
const FIELDS: std::ops::RangeInclusive<usize> = 2..=64;
/// Longest value, in bytes, for which [`Schemas::make`] creates a hash.
const MADE_VALUE_MAX: usize = 1 << 16;
/// How often a shard must have seen a sequence to make a schema of it. Seeing the same hash again after a change counts too. Few
/// times suffice in debug builds, so that tests with generated commands reach it.
const OFTEN: u32 = if cfg!(debug_assertions) { 2 } else { 16 };
/// How many sequences a shard counts at the same time.
const COUNTED: usize = 256;
/// The bit of a sequence's hash that tells the schemas of large hashes from those of small ones.
const LARGE: u64 = 1 << 63;

/// The schemas that a shard uses, and its counts of sequences that are not schemas yet.
#[derive(Default)]
pub struct Schemas(Option<Box<Known>>);

struct Known {
    hasher: RandomState,
    by_hash: HashMap<u64, SchemaId>,
    counts: [Count; COUNTED],
}

/// How often a sequence was seen, minus how often other sequences with the same position in the table were seen. So the most
/// frequent ones stay.
#[derive(Clone, Copy, Default)]
struct Count {
    hash: u64,
    times: u32,
}

impl Count {
    /// Counts one more occurrence of a sequence; true if it has occurred [`OFTEN`] times.
    fn add(&mut self, hash: u64) -> bool {
        if self.hash == hash {
            self.times += 1;
        } else if self.times == 0 {
            *self = Count { hash, times: 1 };
        } else {
            self.times -= 1;
        }
        self.hash == hash && self.times >= OFTEN
    }
}

impl Schemas {
    /// Replaces the field names of a small hash by a schema, if there is one for them or the shard has now seen them often
    /// enough. Reads every name.
    pub fn fit(&mut self, hash: &mut Hash) {
        if let Hash::Packed(packed) = hash
            && FIELDS.contains(&(packed.len() / 2))
            && let Some(schema) = self.0.get_or_insert_with(Known::new).schema_of(packed)
        {
            *hash = Hash::Shared(schema, packed.every_second(1));
        }
    }

    /// Counts a hash's fields as often seen. For tests.
    #[cfg(test)]
    pub fn learn(&mut self, hash: &Hash) {
        (0..OFTEN).for_each(|_| self.fit(&mut hash.clone()));
    }

    /// Creates a hash of these fields and values if a schema has exactly these fields; otherwise `None`. Faster than setting one
    /// field after another.
    pub fn make<'a>(&mut self, fields: impl Iterator<Item = (&'a [u8], &'a [u8])> + Clone, limits: &HashLimits) -> Option<Hash> {
        let count = fields.clone().count();
        if !FIELDS.contains(&count) || count > limits.entries {
            return None;
        }
        let longest = fields.clone().map(|(name, value)| name.len().max(value.len())).max()?;
        if longest > limits.value {
            return self.make_large(fields, limits);
        }
        let known = self.0.as_ref().filter(|_| longest <= MADE_VALUE_MAX)?;
        let names = fields.clone().map(|(name, _)| name);
        let hash = names.clone().fold(known.hasher.build_hasher(), added).finish() & !LARGE;
        let schema = *known.by_hash.get(&hash)?;
        schema.are_names(names).then(|| Hash::Shared(schema, Packed::of(fields.map(|(_, value)| value))))
    }

    fn make_large<'a>(&mut self, fields: impl Iterator<Item = (&'a [u8], &'a [u8])>, limits: &HashLimits) -> Option<Hash> {
        let mut fields = SmallVec::<_, 16>::from_iter(fields);
        if fields.iter().map(|(_, value)| value.len()).sum::<usize>() > RECORD_BYTES_MAX {
            return None;
        }
        // Most names differ in length, which is cheaper to compare.
        fields.sort_unstable_by_key(|(name, _)| (name.len(), *name));
        if fields.windows(2).any(|pair| pair[0].0 == pair[1].0) {
            return None;
        }
        let schema = self.0.get_or_insert_with(Known::new).large_schema_of(fields.iter().map(|(name, _)| *name), limits)?;
        Some(Hash::Shared(schema, Packed::of(fields.iter().map(|(_, value)| *value))))
    }

    /// As [`Schemas::fit`], for a new entry that may hold a hash of any size.
    #[inline]
    pub fn fit_entry(&mut self, entry: &mut OwnedEntry, settings: &Settings, hasher: &RandomState) {
        let ValueMut::Hash(hash) = entry.value_mut() else { return };
        let Hash::Table(fields) = hash else { return self.fit(hash) };
        let limits = HashLimits::new(settings, hasher);
        if FIELDS.contains(&fields.len())
            && fields.len() <= limits.entries
            && let Some(record) = self.make_large(fields.iter(), &limits)
        {
            *hash = record;
        }
    }
}

impl Known {
    fn new() -> Box<Known> {
        // The seeds need not be secret: a client that causes collisions only prevents its own fields from being shared.
        Box::new(Known {
            hasher: RandomState::with_seeds(1, 2, 3, 4),
            by_hash: HashMap::new(),
            counts: [Count::default(); COUNTED],
        })
    }

    fn schema_of(&mut self, fields_and_values: &Packed) -> Option<SchemaId> {
        let (mut hasher, mut bytes, mut items) = (self.hasher.build_hasher(), 0, fields_and_values.iter());
        while let (Some(name), Some(_value)) = (items.next(), items.next()) {
            hasher = name.with_bytes(|name| added(hasher, name));
            bytes += name.len();
        }
        if bytes > NAMES_BYTES_MAX {
            return None;
        }
        let hash = hasher.finish() & !LARGE;
        if let Some(&known) = self.by_hash.get(&hash) {
            return fields_and_values.encoded(2).eq(known.names().encoded(1)).then_some(known);
        }
        self.count(hash, || SchemaId::keep(fields_and_values.every_second(0), None))
    }

    fn large_schema_of<'a>(&mut self, names: impl Iterator<Item = &'a [u8]> + Clone, limits: &HashLimits) -> Option<SchemaId> {
        if names.clone().map(<[u8]>::len).sum::<usize>() > NAMES_BYTES_MAX {
            return None;
        }
        let hash = names.clone().fold(self.hasher.build_hasher(), added).finish() | LARGE;
        match self.by_hash.get(&hash) {
            Some(&known) => known.are_names(names).then_some(known),
            None => self.count(hash, || SchemaId::keep(Packed::of(names), Some(&limits.hasher))),
        }
    }

    /// Counts a sequence without a schema. Returns the one that `keep` makes, once it was seen often enough.
    fn count(&mut self, hash: u64, keep: impl FnOnce() -> Option<SchemaId>) -> Option<SchemaId> {
        let count = &mut self.counts[hash as usize % COUNTED];
        if !count.add(hash) {
            return None;
        }
        *count = Count::default();
        let schema = keep()?;
        self.by_hash.insert(hash, schema);
        Some(schema)
    }
}

/// Adds a name to the hash of a sequence.
fn added(mut hasher: AHasher, name: &[u8]) -> AHasher {
    hasher.write(name);
    hasher
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::value::item::Item;

    fn hash(fields: &[&str]) -> Hash {
        let limits = HashLimits::new(&Settings::default(), &RandomState::with_seeds(1, 2, 3, 4));
        let mut hash = Hash::new();
        fields.iter().for_each(|field| assert!(hash.set(field.as_bytes(), b"value", &limits)));
        hash
    }

    fn is_shared(hash: &Hash) -> bool {
        matches!(hash, Hash::Shared(..))
    }

    #[test]
    fn what_comes_often_is_shared() {
        let mut schemas = Schemas::default();
        let mut fit = |fields: &[&str]| {
            let mut hash = hash(fields);
            schemas.fit(&mut hash);
            hash.check_invariants();
            hash
        };
        (1..OFTEN).for_each(|_| assert!(!is_shared(&fit(&["name", "age"]))));
        assert!(!is_shared(&fit(&["age", "name"])), "another order");
        let shared = fit(&["name", "age"]);
        assert!(is_shared(&shared));
        assert_eq!(shared.get(b"age"), Some(Item::Bytes(b"value")));
        assert!(!is_shared(&fit(&["nam", "eage"])) && !is_shared(&fit(&["nam", "eag"])));
        let many: Vec<String> = (0..65).map(|number| number.to_string()).collect();
        let many: Vec<&str> = many.iter().map(String::as_str).collect();
        let long = "x".repeat(NAMES_BYTES_MAX);
        for fields in [&["one"][..], &many, &["a", &long]] {
            (0..2 * OFTEN).for_each(|_| assert!(!is_shared(&fit(fields)), "too few, too many, too long"));
        }
    }

    #[test]
    fn what_comes_most_is_found_amid_others() {
        let mut schemas = Schemas::default();
        let found = (0..20_000).find(|number| {
            (0..20).for_each(|other| schemas.fit(&mut hash(&["id", &format!("item:{number}:{other}")])));
            let mut record = hash(&["name", "age"]);
            schemas.fit(&mut record);
            is_shared(&record)
        });
        assert!(found.is_some_and(|number| number < 200), "{found:?}");
    }

    #[test]
    fn what_is_made_at_once_is_what_is_set_one_by_one() {
        let (mut schemas, limits) =
            (Schemas::default(), HashLimits::new(&Settings::default(), &RandomState::with_seeds(1, 2, 3, 4)));
        let names = ["name", "17", "", "-3", "nam", "age"];
        schemas.learn(&hash(&names));
        let long = "v".repeat(65);
        for values in [["", "1", "-99999", "x", "y", "z"], ["v"; 6], [long.as_str(); 6]] {
            let fields = names.iter().zip(values).map(|(name, value)| (name.as_bytes(), value.as_bytes()));
            let made = schemas.make(fields.clone(), &limits);
            assert_eq!(made.is_some(), values[0].len() <= limits.value);
            let mut set = Hash::new();
            fields.for_each(|(name, value)| _ = set.set(name, value, &limits));
            let Some(made) = made else { continue };
            made.check_invariants();
            assert!(made.iter().eq(set.iter()));
        }
        let fewer = names[..5].iter().map(|name| (name.as_bytes(), &b""[..]));
        assert!(schemas.make(fewer.clone(), &limits).is_none());
        assert!(schemas.make(fewer.clone().chain(fewer), &limits).is_none());
    }

    #[test]
    fn a_record_with_a_long_value_shares_its_names_in_any_order_and_stays_large() {
        let limits = HashLimits::new(&Settings::default(), &RandomState::with_seeds(1, 2, 3, 4));
        let long = [b'v'; 65];
        let mut fields: [(&[u8], &[u8]); 3] = [(b"name", b"x"), (b"17", b"-3"), (b"bio", &long)];
        let mut schemas = Schemas::default();
        for _ in 1..OFTEN {
            assert!(schemas.make(fields.into_iter(), &limits).is_none());
            fields.rotate_left(1);
        }
        let record = schemas.make(fields.into_iter(), &limits).unwrap();
        assert!((0..2 * OFTEN).all(|_| schemas.make(fields.into_iter().chain(fields), &limits).is_none()));
        type Edit<'a> = &'a dyn Fn(&mut Hash) -> bool;
        let edits: [(Edit<'_>, bool); 7] = [
            (&|hash| hash.set(b"name", &[b'w'; 900], &limits), true),
            (&|hash| hash.set(b"bio", b"", &limits), true),
            (&|hash| hash.set(b"name", &[b'w'; RECORD_BYTES_MAX], &limits), false),
            (&|hash| hash.set(b"new", b"", &limits), false),
            (&|hash| hash.update(b"new", &limits, |old| Ok::<_, ()>((old.is_none(), b"1"))).unwrap(), false),
            (&|hash| hash.remove(b"bio"), false),
            (&|hash| hash.set_time(b"17", Some(5)), false),
        ];
        let content =
            |hash: &Hash| std::collections::BTreeSet::from_iter(hash.iter().map(|(name, value)| [name, value].map(Item::to_vec)));
        for (edit, stays_shared) in edits {
            let mut shared = record.clone();
            let mut table = Hash::new();
            fields.iter().for_each(|(name, value)| _ = table.set(name, value, &limits));
            assert_eq!(edit(&mut shared), edit(&mut table));
            shared.check_invariants();
            assert_eq!((is_shared(&shared), shared.encoding()), (stays_shared, "hashtable"));
            assert_eq!(content(&shared), content(&table));
        }
    }

    #[test]
    fn fields_that_are_nobody_else_s_are_not_kept() {
        let mut schemas = Schemas::default();
        for number in 0..20_000 {
            schemas.fit(&mut hash(&["id", &format!("item:{number}")]));
        }
        assert!(schemas.0.is_some_and(|known| known.by_hash.is_empty()));
    }
}
