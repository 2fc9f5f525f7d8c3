//! One database of a shard: a table of entries by key.
//!
//! A database does not know the time. Whether an entry has expired is decided in [`exec`](crate::exec), so that every use of the
//! clock is in one place. A lookup reads one chunk of the table and one entry.

use super::KeyName;
use super::entry::{Entry, OwnedEntry};
use super::form::NewerForm;
pub use super::hasher::{Key, KeyHasher};
use super::long_record::{CutForm, Outlet};
use super::owed::{Cut, CutState, CutStep};
use super::slot::SlotId;
use super::view::{NewValue, Value, ValueMut};
use crate::ShardId;
use crate::codec::rdb::Dialect;
use crate::random::Random;
use crate::table::{Cursor, PointerTable, Table, TableHash};
use crate::types::Identity;
use crate::value::compressed::HOT_READS;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

/// What happens to a key's expiry when its value is set.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Expiry {
    Keep,
    Clear,
    /// Milliseconds since 1970.
    At(i64),
}

/// Entries that a cut examines between two checks of its budget.
const CUT_STEP: usize = 32;
/// Further hot strings wait for the next walk.
const HOT_MAX: usize = 1024;

/// Index entry of a hash or set with expiring subkeys: their earliest expiry (milliseconds since 1970), and the hash of its key.
pub(crate) type Listed = (i64, TableHash);

/// A database's values of one extension type. Their keys are not listed, as that would double the memory of the names.
#[derive(Default)]
struct Census {
    keys: usize,
    /// The hash of a key that the log can name. `None` from that key's removal until another one is added.
    example: Option<TableHash>,
}

/// What a database knows of its entries beside the table.
#[derive(Default)]
struct Listing {
    /// Hashes with expiring fields and sets with expiring members, ordered by their earliest such expiry.
    timed: BTreeSet<Listed>,
    /// The hashes of the sets among them.
    timed_sets: BTreeSet<TableHash>,
    /// The keys of streams that have producers.
    produced: BTreeSet<Box<[u8]>>,
    /// The streams that may need RDB version 14.
    version_14: BTreeSet<Box<[u8]>>,
    /// The extension types of which there are values.
    extensions: BTreeMap<&'static Identity, Census>,
}

pub struct Db {
    table: PointerTable<OwnedEntry>,
    hasher: KeyHasher,
    /// One, or one for each home while the shards are merged.
    listings: Vec<Listing>,
    /// A key that took a form Redis 7.0 cannot read since the node last took this field to log it.
    pub(crate) first_newer: Option<(NewerForm, Box<[u8]>)>,
    /// Where the next step of the active expiry cycle begins.
    pub(crate) expire_cursor: Cursor,
    /// Running average of the share of expired keys among the keys with an expiry, 0 to 1.
    pub(crate) stale_share: f64,
    /// Running average of the remaining time of keys with an expiry, in milliseconds (INFO's avg_ttl).
    pub avg_ttl_ms: i64,
    /// The hashes of compressed strings that have become hot.
    pub(super) hot: Vec<TableHash>,
    cut: CutState,
}

/// An entry of a database that is borrowed mutably. The value can be changed only through [`EntryMut::into_value_mut`], which
/// informs the cut.
pub(crate) struct EntryMut<'a> {
    /// Nothing else is borrowed from the entry.
    entry: Entry<'a>,
    cut: &'a mut CutState,
    hot: &'a mut Vec<TableHash>,
}

impl<'a> EntryMut<'a> {
    #[inline]
    pub(crate) fn get(&self) -> Entry<'_> {
        self.entry
    }

    #[inline]
    pub(crate) fn into_value(self) -> Value<'a> {
        self.entry.value()
    }

    /// Records that a command uses the value, which is therefore not cold.
    #[inline]
    pub(crate) fn note_use(&mut self, key: &Key<'_>) {
        if self.entry.is_idle() {
            EntryMut { entry: self.entry, cut: self.cut, hot: self.hot }.note_use_of_idle(key.hash);
        }
    }

    #[cold]
    fn note_use_of_idle(self, hash: TableHash) {
        // SAFETY: as in `into_value_mut`; the borrow ends with this call.
        let ValueMut::Compressed(string) = (unsafe { self.entry.value_mut() }) else { return self.entry.set_idle(false) };
        string.set_reads(string.reads().saturating_add(1));
        if string.reads() == HOT_READS && self.hot.len() < HOT_MAX {
            self.hot.push(hash);
        }
    }

    /// The value, to be changed. If a cut still has to write the value, it does so first.
    pub(crate) fn into_value_mut(self) -> ValueMut<'a> {
        self.cut.before_change(self.entry);
        self.entry.clear_incompressible();
        // SAFETY: `Db::find_mut` has borrowed the database mutably for 'a, and `get` gives handles only while `self` is borrowed.
        unsafe { self.entry.value_mut() }
    }
}

impl Db {
    pub fn new(hasher: KeyHasher) -> Self {
        let _account = kvheap::Account::Data.enter();
        Db::of(PointerTable::part(hasher.home_bits() as u8), vec![Listing::default()], hasher)
    }

    fn of(table: PointerTable<OwnedEntry>, listings: Vec<Listing>, hasher: KeyHasher) -> Self {
        Db {
            table,
            hasher,
            listings,
            first_newer: None,
            expire_cursor: Cursor::START,
            stale_share: 0.0,
            avg_ttl_ms: 0,
            hot: Vec::new(),
            cut: CutState::default(),
        }
    }

    /// One database of those that all shards have under one number. No cut may be under way.
    pub(super) fn merge(parts: Vec<Db>) -> Db {
        let _account = kvheap::Account::Data.enter();
        let mut whole = Db::of(PointerTable::default(), Vec::new(), parts[0].hasher.clone());
        whole.cut.mark = parts[0].cut.mark;
        let mut tables = Vec::new();
        for part in parts {
            assert!(!part.is_cutting());
            debug_assert!(part.cut.mark == whole.cut.mark, "all shards have had the same cuts");
            if part.cut.mark != whole.cut.mark {
                // The next cut would take these entries for written.
                part.table.for_each(&mut |entry| entry.set_mark(whole.cut.mark));
            }
            tables.push(part.table);
            whole.listings.extend(part.listings);
            whole.first_newer = whole.first_newer.max(part.first_newer);
            whole.avg_ttl_ms = whole.avg_ttl_ms.max(part.avg_ttl_ms);
        }
        Db { table: PointerTable::join(tables), ..whole }
    }

    /// Undoes [`Db::merge`].
    pub(super) fn split(mut self) -> Vec<Db> {
        let _account = kvheap::Account::Data.enter();
        assert!(!self.is_cutting());
        let part = |(table, listing)| {
            let mut part = Db::of(table, vec![listing], self.hasher.clone());
            part.cut.mark = self.cut.mark;
            Db { first_newer: self.first_newer.take(), avg_ttl_ms: self.avg_ttl_ms, ..part }
        };
        self.table.into_parts().into_iter().zip(self.listings).map(part).collect()
    }

    /// An empty database for the same homes. It has the first mark, whatever cuts this one has had.
    pub(super) fn empty_like(&self) -> Db {
        let new = || Db::new(self.hasher.clone());
        if self.listings.len() == 1 { new() } else { Db::merge(self.listings.iter().map(|_| new()).collect()) }
    }

    #[inline]
    fn listing(&mut self, key: &Key<'_>) -> &mut Listing {
        let at = self.hasher.home_at(key.hash.position).min(self.listings.len() - 1);
        &mut self.listings[at]
    }

    pub fn len(&self) -> usize {
        self.table.len()
    }

    pub fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    /// Keys with an expiry.
    pub fn volatile(&self) -> usize {
        self.table.words().flagged()
    }

    /// Number of hashes with expiring fields and of sets with expiring members.
    pub fn timed_keys(&self) -> usize {
        self.listings.iter().map(|listing| listing.timed.len()).sum()
    }

    /// Heap bytes of the table, without entries.
    pub fn table_bytes(&self) -> usize {
        self.table.bytes()
    }

    #[inline]
    pub fn prefetch(&self, key: &Key<'_>) {
        self.table.words().prefetch(key.hash);
    }

    /// Prefetches the key's entry. Call it some time after [`Db::prefetch`], when the table's memory has arrived.
    #[inline]
    pub fn prefetch_entry(&self, key: &Key<'_>) {
        self.table.words().prefetch_payload(key.hash);
    }

    /// Prefetches the entries of several keys, so that their cache misses overlap.
    #[inline]
    pub fn prefetch_all<'k>(&self, keys: impl Iterator<Item = &'k Key<'k>> + Clone) {
        keys.clone().for_each(|key| self.prefetch(key));
        keys.for_each(|key| self.prefetch_entry(key));
    }

    /// Prefetches the table memory for a field or member of a large value, and returns the member's hash. `None`: the key has no
    /// such value. Call it when the entry has arrived.
    #[inline]
    pub fn prefetch_member(&self, key: &Key<'_>, member: &[u8]) -> Option<TableHash> {
        let value = self.value(key)?;
        if let Value::Extension(value) = value {
            value.prefetch_member(member);
        }
        let table = Self::members(value)?;
        let hash = self.hasher.member(member);
        table.prefetch(hash);
        Some(hash)
    }

    /// Prefetches the field or member itself. Call it some time after [`Db::prefetch_member`], with the hash that it returned.
    #[inline]
    pub fn prefetch_member_block(&self, key: &Key<'_>, hash: TableHash) {
        if let Some(table) = self.value(key).and_then(Self::members) {
            table.prefetch_payload(hash);
        }
    }

    /// The table of a large hash, set or sorted set; `None` for other values.
    #[inline]
    fn members(value: Value<'_>) -> Option<&Table> {
        match value {
            Value::Hash(hash) => hash.table(),
            Value::Set(set) => set.table(),
            Value::SortedSet(sorted_set) => sorted_set.table(),
            _ => None,
        }
    }

    #[inline]
    pub(crate) fn find(&self, key: &Key<'_>) -> Option<Entry<'_>> {
        self.table.get(key.hash, |entry| entry.key() == key.bytes)
    }

    #[inline]
    pub(crate) fn find_mut(&mut self, key: &Key<'_>) -> Option<EntryMut<'_>> {
        let entry = self.table.get(key.hash, |entry| entry.key() == key.bytes)?;
        Some(EntryMut { entry, cut: &mut self.cut, hot: &mut self.hot })
    }

    #[inline]
    pub fn value(&self, key: &Key<'_>) -> Option<Value<'_>> {
        self.find(key).map(Entry::value)
    }

    pub fn value_mut(&mut self, key: &Key<'_>) -> Option<ValueMut<'_>> {
        self.find_mut(key).map(EntryMut::into_value_mut)
    }

    pub fn contains(&self, key: &Key<'_>) -> bool {
        self.find(key).is_some()
    }

    /// When the key expires, in milliseconds since 1970. `None`: the key does not exist; `Some(None)`: the key does not expire.
    pub fn expiry(&self, key: &Key<'_>) -> Option<Option<i64>> {
        self.find(key).map(Entry::expiry)
    }

    /// The access clock of a key (see [`access`](super::access)).
    pub fn access(&self, key: &Key<'_>) -> Option<u32> {
        self.find(key).map(Entry::access)
    }

    /// Heap bytes of a key: its entry, what its value owns beside it, and its share of the table.
    pub fn memory_of_key(&self, key: &Key<'_>) -> Option<usize> {
        let entry = self.find(key)?;
        Some(entry.bytes() + entry.value().heap_bytes() + self.table_bytes().div_ceil(self.len().max(1)))
    }

    /// An address within the key's entry, for DEBUG OBJECT. Changing the value in place does not change it.
    pub fn address(&self, key: &Key<'_>) -> Option<usize> {
        self.find(key).map(|entry| entry.key().as_ptr().addr())
    }

    /// Sets the value of a key, which need not exist. Returns the old entry, unless it was overwritten in place. `access` becomes
    /// the access clock.
    pub fn set(&mut self, key: &Key<'_>, value: NewValue<'_>, expiry: Expiry, access: u32) -> Option<OwnedEntry> {
        let old = self.find_mut(key);
        let at_ms = match expiry {
            Expiry::Keep => old.as_ref().and_then(|old| old.get().expiry()),
            Expiry::Clear => None,
            Expiry::At(at_ms) => Some(at_ms),
        };
        if let Some(EntryMut { entry, cut, .. }) = old {
            cut.before_change(entry);
            // SAFETY: the database is borrowed mutably, so nothing is borrowed from the entry, and `value` cannot be.
            if unsafe { entry.overwrite(&value, at_ms.is_some()) } {
                if let Some(at_ms) = at_ms {
                    entry.set_expiry(at_ms);
                }
                entry.set_access(access);
                return None;
            }
        }
        let mut new = OwnedEntry::new(key.bytes, value, at_ms);
        new.set_access(access);
        self.put(key, new)
    }

    /// Stores a number that [`IntegerMut::set`](super::IntegerMut::set) has refused, as if it were changed in place.
    #[cold]
    pub(crate) fn widen(&mut self, key: &Key<'_>, number: i64) {
        self.table.update(key.hash, |entry| entry.key() == key.bytes, |entry| entry.replace_value(NewValue::Integer(number)));
    }

    /// Adds an entry. Returns the entry that had the same key, if there was one.
    pub fn put(&mut self, key: &Key<'_>, mut new: OwnedEntry) -> Option<OwnedEntry> {
        debug_assert_eq!(new.key(), key.bytes);
        new.entry().set_mark(self.cut.mark);
        let (listed_ms, has_producers) = (new.list_fields(), new.entry().has_producers());
        let may_need_version_14 = new.entry().may_need_version_14();
        let extension_type = new.entry().extension_type();
        let listed = listed_ms.map(|at_ms| (at_ms, new.entry().is_set()));
        let old = match self.table.replace(key.hash, |entry| entry.key() == key.bytes, new) {
            Ok(old) => {
                self.has_left(key, old.entry());
                Some(old)
            }
            Err(new) => {
                let hasher = &self.hasher;
                self.table.insert(key.hash, new, |entry| hasher.key(entry.key()).hash.position);
                None
            }
        };
        listed.into_iter().for_each(|(at_ms, is_set)| self.list_timed(at_ms, key, is_set));
        if has_producers {
            self.list_producers(key);
        }
        if may_need_version_14 {
            self.list_version_14(key);
        }
        if let Some(identity) = extension_type {
            self.count_extension(identity, key);
        }
        old
    }

    /// Removes a key and returns its entry.
    pub fn take(&mut self, key: &Key<'_>) -> Option<OwnedEntry> {
        let old = self.table.remove(key.hash, |entry| entry.key() == key.bytes)?;
        self.has_left(key, old.entry());
        Some(old)
    }

    fn has_left(&mut self, key: &Key<'_>, old: Entry<'_>) {
        self.cut.before_change(old);
        if let Some(at_ms) = old.listed_ms() {
            self.unlist_timed(at_ms, key);
        }
        if old.has_producers() {
            self.listing(key).produced.remove(key.bytes);
        }
        if old.may_need_version_14() {
            self.listing(key).version_14.remove(key.bytes);
        }
        if let Some(identity) = old.extension_type() {
            self.uncount_extension(identity, key);
        }
    }

    #[inline(never)]
    fn count_extension(&mut self, identity: &'static Identity, key: &Key<'_>) {
        let census = self.listing(key).extensions.entry(identity).or_default();
        census.keys += 1;
        census.example.get_or_insert(key.hash);
        self.note_form(NewerForm::Extension(identity), key);
    }

    #[inline(never)]
    fn uncount_extension(&mut self, identity: &'static Identity, key: &Key<'_>) {
        let census = self.listing(key).extensions.get_mut(identity).expect("the value was counted when it was added");
        census.keys -= 1;
        census.example.take_if(|hash| *hash == key.hash);
        if census.keys == 0 {
            self.listing(key).extensions.remove(identity);
        }
    }

    fn list_timed(&mut self, at_ms: i64, key: &Key<'_>, is_set: bool) {
        self.listing(key).timed.insert((at_ms, key.hash));
        self.listing(key).timed_sets.extend(is_set.then_some(key.hash));
        self.note_form(if is_set { NewerForm::TimedSet } else { NewerForm::TimedHash }, key);
    }

    fn unlist_timed(&mut self, at_ms: i64, key: &Key<'_>) {
        self.listing(key).timed.remove(&(at_ms, key.hash));
        self.listing(key).timed_sets.remove(&key.hash);
    }

    /// To be called when a stream has got its first producer.
    #[cold]
    pub fn list_producers(&mut self, key: &Key<'_>) {
        self.listing(key).produced.insert(key.bytes.into());
        self.note_form(NewerForm::ProducedStream, key);
    }

    /// To be called when a stream has got its first released entry, or an entry with a disputed string.
    #[cold]
    pub fn list_version_14(&mut self, key: &Key<'_>) {
        self.listing(key).version_14.insert(key.bytes.into());
        if matches!(self.value(key), Some(Value::Stream(stream)) if stream.may_have_released) {
            self.note_form(NewerForm::ReleasedEntries, key);
        }
    }

    fn note_form(&mut self, form: NewerForm, key: &Key<'_>) {
        if self.first_newer.as_ref().is_none_or(|(known, _)| *known < form) {
            self.first_newer = Some((form, key.bytes.into()));
        }
    }

    /// The newest form among the current values, with an example key if one is known. `None`: Redis 7.0 can read all values.
    pub fn newest_form(&self) -> Option<(NewerForm, Option<&[u8]>)> {
        self.listings.iter().filter_map(|listing| self.newest_form_in(listing)).max()
    }

    /// As [`Db::newest_form`], for a snapshot in this dialect.
    pub fn newest_form_for(&self, dialect: Dialect) -> Option<(NewerForm, Option<&[u8]>)> {
        let mut streams = self.listings.iter().flat_map(|listing| &listing.version_14);
        let disputed = streams.find(|key| {
            matches!(self.value(&self.hasher.key(key)), Some(Value::Stream(stream)) if dialect.needs_shortest_backlen(stream))
        });
        disputed.map(|key| (NewerForm::ShortestBacklen, Some(&**key))).max(self.newest_form())
    }

    fn newest_form_in<'a>(&'a self, listing: &'a Listing) -> Option<(NewerForm, Option<&'a [u8]>)> {
        let timed = || Some((NewerForm::TimedHash, self.key_at(listing.timed.first()?.1)?));
        let produced = || listing.produced.first().map(|key| (NewerForm::ProducedStream, &**key));
        let has_released =
            |key: &&[u8]| matches!(self.value(&self.hasher.key(key)), Some(Value::Stream(stream)) if stream.has_released());
        let released = listing.version_14.iter().map(|key| &**key).find(has_released);
        let timed_set = listing.timed_sets.first().and_then(|hash| Some((NewerForm::TimedSet, self.key_at(*hash)?)));
        let classic = timed_set.or(released.map(|key| (NewerForm::ReleasedEntries, key))).or_else(produced).or_else(timed);
        let example = |census: &Census| self.key_at(census.example?);
        let extensions = listing.extensions.iter().map(|(identity, census)| (NewerForm::Extension(identity), example(census)));
        extensions.chain(classic.map(|(form, key)| (form, Some(key)))).max()
    }

    /// Re-indexes a hash or set under the earliest expiry of its subkeys. Call it after changing one whose subkeys may expire.
    pub fn list_fields(&mut self, key: &Key<'_>) {
        let Some(value) = self.value_mut(key) else { return };
        let is_set = matches!(value, ValueMut::Set(_));
        let Some(timed) = value.timed() else { return };
        let (before, now) = timed.list();
        if before != now {
            before.into_iter().for_each(|at_ms| self.unlist_timed(at_ms, key));
            now.into_iter().for_each(|at_ms| self.list_timed(at_ms, key, is_set));
        }
    }

    /// The first value after `after` in `timed` that has an expired subkey at `now`: its index entry and its key.
    pub(crate) fn next_overdue(&self, after: Option<Listed>, now: i64) -> Option<(Listed, &[u8])> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let firsts = self.listings.iter().filter_map(|listing| listing.timed.range((from, Bound::Unbounded)).next());
        let &listed = firsts.min().filter(|(at_ms, _)| *at_ms < now)?;
        Some((listed, self.key_at(listed.1)?))
    }

    fn key_at(&self, hash: TableHash) -> Option<&[u8]> {
        self.table.get(hash, |entry| self.hasher.key(entry.key()).hash == hash).map(|entry| entry.key())
    }

    /// The table, for changing how entries are stored. Their keys, expiries, marks and contents must stay.
    pub(super) fn storage(&mut self) -> (&mut PointerTable<OwnedEntry>, &KeyHasher) {
        (&mut self.table, &self.hasher)
    }

    /// As [`Db::storage`], for the entry with this hash.
    pub(super) fn update_at<R>(&mut self, hash: TableHash, update: impl FnOnce(&mut OwnedEntry) -> R) -> Option<R> {
        self.table.update(hash, |entry| self.hasher.key(entry.key()).hash == hash, update)
    }

    /// Gives a key that exists another form of its value: see [`OwnedEntry::exchange`].
    pub(super) fn exchange(&mut self, key: &Key<'_>, new: OwnedEntry) -> OwnedEntry {
        self.table.update(key.hash, |entry| entry.key() == key.bytes, |entry| entry.exchange(new)).expect("the key exists")
    }

    /// Sets or removes the expiry of a key; false when the key does not exist.
    pub fn set_expiry(&mut self, key: &Key<'_>, expiry: Option<i64>) -> bool {
        let Some(EntryMut { entry, cut, .. }) = self.find_mut(key) else { return false };
        cut.before_change(entry);
        match (entry.has_expiry(), expiry) {
            (true, Some(at_ms)) => entry.set_expiry(at_ms),
            (false, None) => {}
            _ => {
                let entry = self.take(key).expect("the key has just been found");
                self.put(key, entry.with_expiry(expiry));
            }
        }
        true
    }

    // ---- the cut ----

    /// Begins a cut of what the database holds now. `number` is the database's number, which the records will have.
    pub fn begin_cut(&mut self, number: usize, form: CutForm, outlet: &Arc<dyn Outlet>) {
        assert!(!self.is_cutting(), "one cut at a time");
        // Also without entries, so that all shards have the same mark.
        self.cut.mark = !self.cut.mark;
        if !self.is_empty() {
            self.cut.cut = Some(Box::new(Cut::new(number, form, outlet.clone())));
        }
    }

    /// Whether a cut is under way, or an aborted one still has marks to change.
    pub fn is_cutting(&self) -> bool {
        self.cut.cut.is_some()
    }

    /// Writes a slice of a value that the cut has begun; false if there is none.
    pub(super) fn continue_value(&mut self) -> bool {
        let Some(key) = self.cut.cut.as_ref().and_then(|cut| cut.unfinished()) else { return false };
        let entry = self.table.get(self.hasher.key(key).hash, |entry| entry.key() == key);
        self.cut.write_slice(entry.expect("an entry is written before it is removed"));
        true
    }

    /// Continues the cut with about `want` entries, until there are about `bytes` bytes of records. Appends the records to `out`
    /// and adds the rest to `done`. Without a cut it does nothing.
    pub fn continue_cut(&mut self, mut want: usize, bytes: usize, out: &mut Vec<u8>, done: &mut CutStep) {
        let CutState { mark, cut: Some(cut), .. } = &mut self.cut else { return };
        while let Some(cursor) = cut.cursor
            && cut.unfinished().is_none()
            && want > 0
            && cut.waiting_bytes() < bytes
        {
            let step = want.min(CUT_STEP);
            cut.cursor = self.table.scan(cursor, step, &mut |entry| {
                if entry.mark() != *mark && cut.visit(entry) {
                    entry.set_mark(*mark);
                }
            });
            want -= step;
        }
        cut.take(out, done);
        self.cut.cut.take_if(|cut| cut.cursor.is_none() && cut.unfinished().is_none());
    }

    /// Whether the key has a large value that the cut has yet to write.
    pub(super) fn owes_large(&self, key: &Key<'_>) -> bool {
        self.is_cutting() && self.find(key).is_some_and(|entry| self.cut.owes_large(entry))
    }

    /// Writes a slice of the key's value, if the cut has yet to write it; true if more follow.
    pub(super) fn cut_ahead(&mut self, key: &Key<'_>) -> bool {
        self.find_mut(key).is_some_and(|EntryMut { entry, cut, .. }| cut.write_slice(entry))
    }

    /// Bytes of records that wait to be taken.
    pub(super) fn cut_waiting_bytes(&self) -> usize {
        self.cut.cut.as_ref().map_or(0, |cut| cut.waiting_bytes())
    }

    /// Aborts the cut. Call [`Db::continue_cut`] all the same until [`Db::is_cutting`] is false, so that all entries have the
    /// same mark again.
    pub fn give_up_cut(&mut self) {
        if let Some(cut) = &mut self.cut.cut {
            cut.give_up();
        }
    }

    /// Visits at least `want` entries from `cursor` on; see [`Table::scan`].
    pub fn scan<'a>(&'a self, cursor: Cursor, want: usize, visit: &mut impl FnMut(Entry<'a>)) -> Option<Cursor> {
        self.table.scan(cursor, want, visit)
    }

    /// As [`Db::scan`], for the entries whose home is `home`.
    pub fn scan_home<'a>(
        &'a self,
        home: ShardId,
        cursor: Cursor,
        want: usize,
        visit: &mut impl FnMut(Entry<'a>),
    ) -> Option<Cursor> {
        let (first, last) = self.hasher.home_positions(home);
        self.table.scan_below(Cursor { position: cursor.position | first, ..cursor }, want, last, visit)
    }

    /// Visits the next `count` entries with an expiry; see [`Table::visit_flagged`].
    pub(super) fn visit_volatile<'a>(&'a self, cursor: Cursor, count: usize, visit: &mut dyn FnMut(Entry<'a>)) -> Cursor {
        self.table.visit_flagged(cursor, count, visit)
    }

    /// Visits `count` neighbours among the entries with an expiry, from a random one on.
    pub(super) fn sample_volatile(&self, random: &mut Random, count: usize, visit: &mut dyn FnMut(Entry<'_>)) {
        if let Some(cursor) = self.table.words().random_flagged(random) {
            self.table.visit_flagged(cursor, count, visit);
        }
    }

    /// Adds the number of keys in each of `slots` to its count. All slots must belong to this shard, as slots of other shards map
    /// to the same positions. The keys of large slots are counted without being read.
    pub fn count_in_slots(&self, slots: &[SlotId], counts: &mut [usize]) {
        let hasher = &self.hasher;
        let number = |slot: SlotId| hasher.slot_prefix(slot);
        let Some(first) = slots.iter().filter(|_| !self.is_empty()).min_by_key(|slot| number(**slot)) else { return };
        let last = slots.iter().max_by_key(|slot| number(**slot)).unwrap_or(first);
        let mut by_number = vec![0; (number(*last) - number(*first)) as usize + 1];
        let positions = (hasher.slot_positions(*first).0, hasher.slot_positions(*last).1);
        let number_of = |entry: Entry<'_>| number(SlotId::of_key(entry.key()));
        self.table.count_by_prefix(hasher.slot_bits(), positions, number_of, &mut |found, keys| {
            let at = found.checked_sub(number(*first)).and_then(|at| by_number.get_mut(at as usize));
            at.into_iter().for_each(|count| *count += keys);
        });
        slots.iter().zip(counts).for_each(|(slot, count)| *count += by_number[(number(*slot) - number(*first)) as usize]);
    }

    /// Number of keys in a slot.
    pub fn count_in_slot(&self, slot: SlotId) -> usize {
        let mut count = [0];
        self.count_in_slots(&[slot], &mut count);
        count[0]
    }

    /// Visits at least `want` keys of one home in slot order, from the given slot and cursor up to slot `end` (exclusive). Returns where to
    /// resume, or `None` at the end. A key present throughout a full scan is visited at least once.
    pub(crate) fn scan_slots<'a>(
        &'a self,
        (mut slot, mut cursor): (SlotId, Cursor),
        end: u16,
        want: usize,
        visit: &mut dyn FnMut(SlotId, Entry<'a>),
    ) -> Option<(SlotId, Cursor)> {
        let mut visited = 0;
        while visited < want {
            let next = self.scan_slot(slot, cursor, want - visited, &mut |entry| {
                visited += 1;
                visit(slot, entry);
            });
            match next {
                Some(next) => cursor = next,
                None => {
                    slot = self.next_slot(slot).filter(|slot| slot.0 < end)?;
                    cursor = Cursor::at(self.hasher.slot_positions(slot).0);
                }
            }
        }
        Some((slot, cursor))
    }

    /// The first non-empty slot behind `after` that has the same home.
    fn next_slot(&self, after: SlotId) -> Option<SlotId> {
        let hasher = &self.hasher;
        let home = hasher.home_of(after);
        let start = hasher.slot_positions(after).1.checked_add(1).filter(|start| hasher.home_at(*start) == home.index());
        let start = Cursor::at(start?);
        let (found, mut cursor) = (Cell::new(None), Some(start));
        let mut look = |entry: Entry<'_>| {
            let slot = SlotId::of_key(entry.key());
            if slot > after && found.get().is_none_or(|found| slot < found) {
                found.set(Some(slot));
            }
        };
        while let (None, Some(at)) = (found.get(), cursor) {
            cursor = self.scan_home(home, at, 64, &mut look);
        }
        // An earlier slot may have keys later in the same page.
        let last = hasher.slot_positions(found.get()?).1;
        let _rest = self.table.scan_below(start, usize::MAX, last, &mut look);
        found.get()
    }

    /// Reads about `want` entries from `cursor` on, and visits those of `slot`. A cursor outside the slot, such as
    /// [`Cursor::START`], means the slot's beginning. Returns where to resume, or `None` at the slot's end. A key present
    /// throughout a full scan is visited at least once.
    pub fn scan_slot<'a>(
        &'a self,
        slot: SlotId,
        cursor: Cursor,
        want: usize,
        visit: &mut dyn FnMut(Entry<'a>),
    ) -> Option<Cursor> {
        let (first, last) = self.hasher.slot_positions(slot);
        let next = self.table.scan_below(cursor.within((first, last)), want, last, &mut |entry| {
            if SlotId::of_key(entry.key()) == slot {
                visit(entry);
            }
        });
        next.filter(|next| next.position <= last)
    }

    /// Up to `most` keys of a slot.
    pub fn keys_in_slot(&self, slot: SlotId, most: usize) -> Vec<KeyName> {
        let (mut keys, mut cursor) = (Vec::with_capacity(most.min(64)), Some(Cursor::START));
        while let Some(from) = cursor.filter(|_| keys.len() < most) {
            cursor = self.scan_slot(slot, from, most - keys.len(), &mut |entry| keys.push(entry.key()));
        }
        keys.into_iter().take(most).map(KeyName::from).collect()
    }

    /// Visits every key.
    pub fn for_each(&self, mut visit: impl FnMut(&[u8], Value<'_>, Option<i64>)) {
        self.table.for_each(&mut |entry| visit(entry.key(), entry.value(), entry.expiry()));
    }

    /// A random entry; each is equally likely.
    pub(crate) fn random(&self, random: &mut Random) -> Option<Entry<'_>> {
        self.table.random(random)
    }

    /// Moves entries to `take`, at least `budget` of them if there are as many; true when the database is empty. For freeing it
    /// in slices.
    pub fn drain_some(&mut self, budget: usize, take: &mut dyn FnMut(OwnedEntry)) -> bool {
        self.listings.fill_with(Listing::default);
        self.table.drain_some(budget, take)
    }

    /// Empties the database. Returns a database with the old entries, to be freed in slices by
    /// [`Shard::discard_db`](crate::Shard::discard_db).
    pub fn replace_by_empty(&mut self) -> Db {
        let mut empty = self.empty_like();
        empty.cut.mark = self.cut.mark;
        self.cut.note_flush();
        std::mem::replace(self, empty)
    }

    pub fn hasher(&self) -> &KeyHasher {
        &self.hasher
    }

    pub fn check_invariants(&self) {
        self.table.check_invariants(&|entry| self.hasher.key(entry.key()).hash.position);
        let volatile = self.table.iter().filter(|entry| entry.has_expiry()).count();
        let mut flagged = 0;
        self.visit_volatile(Cursor::START, usize::MAX, &mut |entry| flagged += usize::from(entry.has_expiry()));
        assert_eq!((volatile, flagged), (self.volatile(), self.volatile()));
        let listed = |entry: Entry<'_>| {
            assert!(entry.timed().is_none_or(|timed| timed.listed_ms() == timed.next()));
            Some((entry.listed_ms()?, self.hasher.key(entry.key()).hash))
        };
        assert!(
            self.table.iter().filter_map(listed).collect::<BTreeSet<_>>()
                == self.listings.iter().flat_map(|listing| listing.timed.clone()).collect()
        );
        let sets = self.table.iter().filter(|entry| entry.is_set()).filter_map(listed);
        let listed_sets = self.listings.iter().flat_map(|listing| listing.timed_sets.clone());
        assert!(sets.map(|(_, hash)| hash).collect::<BTreeSet<_>>() == listed_sets.collect());
        let produced = self.table.iter().filter(|entry| entry.has_producers()).map(|entry| entry.key().into());
        assert!(
            produced.collect::<BTreeSet<Box<[u8]>>>()
                == self.listings.iter().flat_map(|listing| listing.produced.clone()).collect()
        );
        let mut counted = BTreeMap::<_, usize>::new();
        self.table.iter().filter_map(Entry::extension_type).for_each(|identity| *counted.entry(identity).or_default() += 1);
        let mut known = BTreeMap::new();
        for (identity, census) in self.listings.iter().flat_map(|listing| &listing.extensions) {
            *known.entry(*identity).or_default() += census.keys;
        }
        assert!(counted == known);
    }
}

#[cfg(test)]
mod tests;
