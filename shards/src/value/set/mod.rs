//! Sets of byte strings.
//!
//! There are three forms: a sorted array if all members are integers; one allocation with all members for a few others; for
//! anything larger a [`table`]. Once a member gets a time to live, the set also keeps [`times`]. An expired member stays until the
//! shard removes it. Reads on behalf of a client use a [`LiveSet`], which hides it.
//!
//! The first two have Redis's thresholds, as a scan returns them whole. A set never goes back to a smaller form.
//!
//! Cost: integers, a binary search; few members, a walk; otherwise one table lookup.

mod algebra;
mod live;
mod table;
mod times;

use super::intset::IntSet;
use super::item::Item;
use super::member::Chooser;
use super::packed::Packed;
use super::packed_box::PackedBox;
use crate::defrag::{Mover, Progress};
use crate::number::parse_i64;
use crate::random::Random;
use crate::settings::Settings;
use crate::table::{Cursor, Table};
use ahash::RandomState;
pub use algebra::{difference, difference_len, difference_set, intersect, union, union_len};
pub use live::LiveSet;
use table::SetTable;
use times::TimedSet;

#[derive(Clone)]
pub enum Set {
    Ints(IntSet),
    Packed(Packed),
    Table(PackedBox<SetTable>),
    /// Members may expire.
    Timed(PackedBox<TimedSet>),
}

const _: () = assert!(size_of::<Set>() == 9);

/// The thresholds up to which a set keeps a small form, and the hash function for the members of a large set.
pub struct SetLimits {
    pub intset_entries: usize,
    pub packed_entries: usize,
    /// Bytes of a packed set's longest member.
    pub packed_member: usize,
    pub hasher: RandomState,
}

impl SetLimits {
    pub fn new(settings: &Settings, hasher: &RandomState) -> Self {
        SetLimits {
            intset_entries: settings.set_max_intset_entries.min(INTSET_ENTRIES_MAX),
            packed_entries: settings.set_max_listpack_entries.min(PACKED_ENTRIES_MAX),
            packed_member: settings.set_max_listpack_value.min(PACKED_MEMBER_MAX),
            hasher: hasher.clone(),
        }
    }
}

/// Maximum number of members of an intset, whatever the configured threshold.
const INTSET_ENTRIES_MAX: usize = 1 << 28;
/// The same for a packed set's members and the bytes of each, so that it stays far below 4 GiB.
const PACKED_ENTRIES_MAX: usize = 1 << 14;
const PACKED_MEMBER_MAX: usize = 1 << 14;

impl Default for Set {
    fn default() -> Self {
        Self::new()
    }
}

impl Set {
    /// An empty set, in the form for integers.
    pub const fn new() -> Self {
        Set::Ints(IntSet::new())
    }

    /// The set that adding these distinct members in their order would give.
    pub fn of(members: &[Item<'_>], limits: &SetLimits) -> Self {
        let mut set = match Set::needs_table(members, limits) {
            true => Set::Table(PackedBox::new(SetTable::with_capacity(members.len(), limits.hasher.clone()))),
            false => Set::new(),
        };
        members.iter().for_each(|&member| _ = set.add_item(member, limits));
        set
    }

    /// Whether these distinct members are too many for the other forms, which unlike a table have an order.
    pub fn needs_table(members: &[Item<'_>], limits: &SetLimits) -> bool {
        let is_text = |member: &Item<'_>| matches!(member.canonical(), Item::Bytes(_));
        members.len() > limits.packed_entries && (members.len() > limits.intset_entries || members.iter().any(is_text))
    }

    pub fn len(&self) -> usize {
        match self {
            Set::Ints(ints) => ints.len(),
            Set::Packed(packed) => packed.len(),
            Set::Table(members) => members.len(),
            Set::Timed(timed) => timed.members.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The table of a large one, for prefetching.
    #[inline]
    pub fn table(&self) -> Option<&Table> {
        if let Set::Table(members) = self.plain() { Some(members.table()) } else { None }
    }

    /// The name that OBJECT ENCODING returns.
    pub fn encoding(&self) -> &'static str {
        match self {
            Set::Ints(_) => "intset",
            Set::Timed(timed) if !self.has_times() => timed.members.encoding(),
            Set::Packed(_) | Set::Table(_) | Set::Timed(_) => "hashtable",
        }
    }

    /// Heap bytes, with the allocator's rounding where it is known.
    pub fn bytes(&self) -> usize {
        match self {
            Set::Ints(ints) => ints.bytes(),
            Set::Packed(packed) => packed.bytes(),
            Set::Table(members) => size_of::<SetTable>() + members.bytes(),
            Set::Timed(timed) => timed.bytes(),
        }
    }

    #[inline]
    pub fn contains(&self, member: &[u8]) -> bool {
        match self {
            Set::Ints(ints) => parse_i64(member).is_some_and(|int| ints.contains(int)),
            Set::Packed(packed) => packed.find(member, 1).is_some(),
            Set::Table(members) => members.contains(member),
            Set::Timed(timed) => timed.members.contains(member),
        }
    }

    /// As [`Set::contains`], for a member of another set.
    pub fn contains_item(&self, member: Item<'_>) -> bool {
        match (self, member) {
            (Set::Ints(ints), Item::Int(int)) => ints.contains(int),
            _ => member.with_bytes(|member| self.contains(member)),
        }
    }

    /// Keeps those of at most [`BATCH`](table::BATCH) candidates whose presence in this set equals `is_present`.
    fn sieve(&self, candidates: &mut Vec<Item<'_>>, is_present: bool) {
        match self {
            Set::Table(members) => members.sieve(candidates, is_present),
            Set::Timed(timed) => timed.members.sieve(candidates, is_present),
            Set::Ints(_) | Set::Packed(_) => candidates.retain(|&member| self.contains_item(member) == is_present),
        }
    }

    /// True if the member is new. One that is there keeps its time.
    #[inline]
    pub fn add(&mut self, member: &[u8], limits: &SetLimits) -> bool {
        if let Set::Ints(ints) = self {
            let Some(int) = parse_i64(member) else {
                self.leave_ints(member.len(), limits);
                return self.add(member, limits);
            };
            let is_new = ints.insert(int);
            if ints.len() > limits.intset_entries {
                self.leave_ints(0, limits);
            }
            return is_new;
        }
        if let Set::Packed(packed) = self {
            if packed.find(member, 1).is_some() {
                return false;
            }
            if packed.len() < limits.packed_entries && member.len() <= limits.packed_member {
                assert!(packed.push(member), "a packed set is small");
                return true;
            }
            self.convert_to_table(limits);
        }
        match self {
            Set::Table(members) => members.add(Item::Bytes(member)),
            Set::Timed(timed) => timed.members.add(member, limits),
            Set::Ints(_) | Set::Packed(_) => unreachable!("made a table above"),
        }
    }

    /// As [`Set::add`], for a member of another set.
    pub fn add_item(&mut self, member: Item<'_>, limits: &SetLimits) -> bool {
        match self {
            Set::Table(members) => members.add(member),
            Set::Ints(_) | Set::Packed(_) | Set::Timed(_) => member.with_bytes(|member| self.add(member, limits)),
        }
    }

    /// True if the member was there.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        match self {
            Set::Ints(ints) => parse_i64(member).is_some_and(|int| ints.remove(int)),
            Set::Packed(packed) => packed.find(member, 1).is_some_and(|at| packed.remove(at, 1)),
            Set::Table(members) => members.remove(member),
            Set::Timed(timed) => timed.remove(member),
        }
    }

    /// Visits every member; integers ascend.
    #[inline]
    pub fn for_each<'a>(&'a self, visit: &mut dyn FnMut(Item<'a>)) {
        match self {
            Set::Ints(ints) => ints.iter().for_each(|int| visit(Item::Int(int))),
            Set::Packed(packed) => packed.iter().for_each(visit),
            Set::Table(members) => members.for_each(visit),
            Set::Timed(timed) => timed.members.for_each(visit),
        }
    }

    /// Every member; integers ascend.
    pub fn iter(&self) -> impl Iterator<Item = Item<'_>> + '_ {
        let (ints, packed, members) = match self.plain() {
            Set::Ints(ints) => (Some(ints.iter().map(Item::Int)), None, None),
            Set::Packed(packed) => (None, Some(packed.iter()), None),
            Set::Table(members) => (None, None, Some(members.iter())),
            Set::Timed(_) => unreachable!("the plain form has no times"),
        };
        ints.into_iter().flatten().chain(packed.into_iter().flatten()).chain(members.into_iter().flatten())
    }

    /// A random member; each is equally likely.
    pub fn random(&self, random: &mut Random) -> Option<Item<'_>> {
        match self {
            Set::Ints(ints) => ints.get(random.below(ints.len() as u64) as usize).map(Item::Int),
            Set::Packed(packed) => packed.get(random.below(packed.len() as u64) as usize),
            Set::Table(members) => members.random(random),
            Set::Timed(timed) => timed.members.random(random),
        }
    }

    /// Calls `visit` with a random member, each being equally likely, and then removes the member; false when there is none.
    pub fn pop(&mut self, random: &mut Random, visit: &mut dyn FnMut(Item<'_>)) -> bool {
        match self {
            Set::Ints(ints) => {
                let Some(int) = ints.get(random.below(ints.len() as u64) as usize) else { return false };
                visit(Item::Int(int));
                ints.remove(int)
            }
            Set::Packed(packed) => {
                let Some(at) = packed.seek(random.below(packed.len() as u64) as usize) else { return false };
                packed.at(at).into_iter().for_each(visit);
                packed.remove(at, 1)
            }
            Set::Table(members) => members.pop(random, visit),
            Set::Timed(timed) => timed.pop(random, visit),
        }
    }

    /// Visits `count` different random members, or all if there are fewer. Every choice is equally likely.
    pub fn sample(&self, count: usize, random: &mut Random, visit: &mut dyn FnMut(Item<'_>)) {
        let mut chooser = Chooser::new(count, self.len());
        match self {
            Set::Ints(ints) => ints.iter().filter(|_| chooser.takes_next(random)).for_each(|int| visit(Item::Int(int))),
            Set::Packed(packed) => packed.iter().filter(|_| chooser.takes_next(random)).for_each(visit),
            Set::Table(members) => members.sample(count, random, visit),
            Set::Timed(timed) => timed.members.sample(count, random, visit),
        }
    }

    /// Visits about `want` members from `cursor` on (all of them, unless there is a table). `None`: the end was reached.
    pub fn scan(&self, cursor: Cursor, want: usize, visit: &mut dyn FnMut(Item<'_>)) -> Option<Cursor> {
        match self {
            Set::Table(members) => members.scan(cursor, want, visit),
            Set::Timed(timed) => timed.members.scan(cursor, want, visit),
            Set::Ints(_) | Set::Packed(_) => {
                self.for_each(visit);
                None
            }
        }
    }

    /// Moves some of the blocks. Returns where to go on; `None` at the end.
    pub fn defragment(&mut self, from: Progress, mover: &mut Mover) -> Option<Progress> {
        match self {
            Set::Ints(ints) => ints.defragment(mover),
            Set::Packed(packed) => packed.defragment(mover),
            Set::Table(members) => return members.moved(mover).defragment(from, mover),
            Set::Timed(timed) => return timed.moved(mover).defragment(from, mover),
        }
        None
    }

    /// Frees about `budget` members; true when none is left.
    pub fn free_some(&mut self, budget: usize) -> bool {
        match self {
            Set::Table(members) => members.free_some(budget),
            Set::Timed(timed) => timed.free_some(budget),
            Set::Ints(_) | Set::Packed(_) => {
                *self = Set::new();
                true
            }
        }
    }

    /// Panics unless the members are distinct and where they belong. For tests.
    pub fn check_invariants(&self) {
        match self {
            Set::Ints(ints) => ints.check_invariants(),
            Set::Packed(packed) => {
                packed.check_invariants();
                assert!(packed.len() <= PACKED_ENTRIES_MAX && packed.max_item_len() <= PACKED_MEMBER_MAX);
                for (index, item) in packed.iter().enumerate() {
                    assert_eq!(item.with_bytes(|member| packed.find(member, 1)), packed.seek(index), "a member twice");
                }
            }
            Set::Table(members) => members.check_invariants(),
            Set::Timed(timed) => timed.check_invariants(),
        }
    }

    /// Converts a set of integers to a form that can hold a member of `member_len` bytes.
    fn leave_ints(&mut self, member_len: usize, limits: &SetLimits) {
        let Set::Ints(ints) = self else { return };
        if ints.len() >= limits.packed_entries || member_len > limits.packed_member {
            return self.convert_to_table(limits);
        }
        let mut packed = Packed::new();
        ints.iter().for_each(|int| assert!(packed.push_int(int), "a packed set is small"));
        *self = Set::Packed(packed);
    }

    fn convert_to_table(&mut self, limits: &SetLimits) {
        let mut members = SetTable::with_capacity(self.len(), limits.hasher.clone());
        self.for_each(&mut |item| _ = members.add(item));
        *self = Set::Table(PackedBox::new(members));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    fn limits(intset_entries: usize) -> SetLimits {
        SetLimits { intset_entries, packed_entries: 64, packed_member: 64, hasher: RandomState::with_seeds(1, 2, 3, 4) }
    }

    fn form(set: &Set) -> &'static str {
        match set {
            Set::Ints(_) => "ints",
            Set::Packed(_) => "packed",
            Set::Table(_) => "table",
            Set::Timed(_) => "timed",
        }
    }

    #[test]
    fn forms_and_encodings() {
        let limits = limits(100);
        let mut set = Set::new();
        (0..100i64).for_each(|i| assert!(set.add_item(Item::Int(i), &limits) && !set.add_item(Item::Int(i), &limits)));
        assert_eq!((form(&set), set.encoding()), ("ints", "intset"));
        let mut more = set.clone();
        assert!(more.add(b"100", &limits) && more.contains(b"0") && !more.contains(b"00"));
        assert_eq!((form(&more), more.encoding(), more.len()), ("table", "hashtable", 101));
        let mut few = Set::new();
        assert!(few.add(b"7", &limits) && few.add(b"007", &limits) && !few.add(b"7", &limits));
        assert_eq!((form(&few), few.encoding()), ("packed", "hashtable"));
        for i in 0..limits.packed_entries as i64 - 2 {
            assert!(few.add_item(Item::Int(100 + i), &limits));
        }
        assert_eq!(form(&few), "packed");
        let mut long = few.clone();
        assert!(long.remove(b"7") && long.add(&vec![b'x'; limits.packed_member + 1], &limits));
        assert!(few.add(b"one more", &limits));
        assert_eq!((form(&few), form(&long)), ("table", "table"));
        assert!(few.contains_item(Item::Int(100)) && few.contains(b"007") && few.contains_item(Item::Bytes(b"7")));
    }

    #[test]
    fn memory_per_member() {
        let limits = limits(512);
        let mut set = Set::new();
        let count = 100_000;
        (0..count).for_each(|i| assert!(set.add(format!("m{i:010}").as_bytes(), &limits)));
        let per_member = set.bytes() as f64 / f64::from(count);
        assert!(per_member < 24.5, "{per_member}");
    }

    proptest! {
        #[test]
        fn all_forms_behave_as_a_set(
            intset_entries in 0usize..80,
            steps in prop::collection::vec(("[0-9]{1,2}|[0-9]{1,3}|[0-9]{1,2}|[a-c]{1,2}|-?[0-9]{1,2}|x{60,70}", 0u8..6), 0..200),
        ) {
            let limits = limits(intset_entries);
            let (mut set, mut model) = (Set::new(), BTreeSet::new());
            let mut random = Random::new(9);
            for (member, action) in steps {
                match action {
                    0 => prop_assert_eq!(set.remove(member.as_bytes()), model.remove(&member)),
                    1 => {
                        let full = !set.is_empty();
                        let popped = set.pop(&mut random, &mut |item| assert!(model.remove(&text(item))));
                        prop_assert_eq!(popped, full);
                    }
                    _ => prop_assert_eq!(set.add(member.as_bytes(), &limits), model.insert(member.clone())),
                }
                set.check_invariants();
                prop_assert_eq!(set.len(), model.len());
                prop_assert_eq!(set.contains(member.as_bytes()), model.contains(&member));
            }
            prop_assert!(set.random(&mut random).is_none_or(|item| model.contains(&text(item))));
            prop_assert_eq!(set.iter().map(text).collect::<BTreeSet<_>>(), model.clone());
            for count in [0, 1, 10, 100] {
                let mut sampled = BTreeSet::new();
                set.sample(count, &mut random, &mut |item| assert!(sampled.insert(text(item))));
                prop_assert!(sampled.len() == count.min(model.len()) && sampled.is_subset(&model));
            }
        }
    }

    fn text(item: Item<'_>) -> String {
        String::from_utf8(item.to_vec()).unwrap()
    }
}
