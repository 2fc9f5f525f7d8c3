//! CLIENT TRACKING: which clients may have cached keys of this shard, and the invalidations to send them.
//!
//! A key is tracked when a caching client reads it, in the same call that returns the value, so no change can come in between.
//! The next change adds the key's readers to the [`News`], and the key is untracked until it is read again. As in Redis, keys are
//! tracked by name alone: a change in one database also notifies clients that read the key in another.
//!
//! A key granted to a transaction is read and changed in a scratch shard. The scratch shard only takes [notes](Note), which the
//! owning shard replays when the key returns.

use super::{ClientId, KeyHasher};
use crate::ShardId;
use crate::random::Random;
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use kvheap::Account;
use rpds::RedBlackTreeMapSync;
use std::ops::Bound;
use std::sync::Arc;

/// Number of tables over which tracked keys are spread. Each stays small enough (a thousand keys out of a million) to be resized
/// or freed without a stall.
const PARTS: usize = 1024;

/// A client that caches what it reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Reader {
    pub client: ClientId,
    /// The core that serves the client.
    pub core: ShardId,
}

/// Prefixes of keys, each with the number of clients that want it. Copies share what has not changed.
#[derive(Clone, Default)]
pub struct Prefixes(RedBlackTreeMapSync<Box<[u8]>, usize>);

impl Prefixes {
    pub fn add(&mut self, prefix: &[u8]) {
        self.0.insert_mut(prefix.into(), self.0.get(prefix).map_or(1, |clients| clients + 1));
    }

    /// Undoes one [`Prefixes::add`].
    pub fn remove(&mut self, prefix: &[u8]) {
        match self.0.get(prefix) {
            Some(&clients @ 2..) => self.0.insert_mut(prefix.into(), clients - 1),
            _ => _ = self.0.remove_mut(prefix),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.0.keys().map(|prefix| &**prefix)
    }

    /// Whether the key begins with any of the prefixes.
    fn cover(&self, mut key: &[u8]) -> bool {
        // A prefix of the key is also a prefix of everything that sorts between the two.
        while let Some((before, _)) = self.0.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back() {
            if key.starts_with(before) {
                return true;
            }
            key = &key[..key.iter().zip(before).take_while(|(one, other)| one == other).count()];
        }
        false
    }
}

/// An invalidation that the shard's core must forward to caching clients.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum News {
    /// A key that the client has read has changed or is no longer tracked. `by`: the client that changed it.
    Read { reader: Reader, key: Arc<[u8]>, by: Option<ClientId> },
    /// A changed key matches a BCAST prefix of clients on this core.
    Broadcast { core: ShardId, key: Arc<[u8]>, by: Option<ClientId> },
    /// Whole databases have changed. Holds the number of such flushes so far.
    Flushed(u64),
}

/// A read or change of a key while it was granted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Note {
    Read(Arc<[u8]>, Reader),
    Changed(Arc<[u8]>, Option<ClientId>),
}

impl Note {
    pub fn key(&self) -> &[u8] {
        match self {
            Note::Read(key, _) | Note::Changed(key, _) => key,
        }
    }
}

struct Tracked {
    key: Arc<[u8]>,
    first: Reader,
    others: Vec<Reader>,
}

impl Tracked {
    fn readers(&self) -> impl Iterator<Item = Reader> {
        std::iter::once(self.first).chain(self.others.iter().copied())
    }
}

#[derive(Default)]
pub struct Tracking {
    /// The tables of tracked keys. Empty until a caching client reads a key.
    parts: Vec<HashTable<Tracked>>,
    keys: usize,
    items: usize,
    /// For each core, the BCAST prefixes of its clients.
    broadcasts: Arc<[(ShardId, Prefixes)]>,
    /// In a scratch shard: the notes for the owning shards to replay. `None`: this shard owns its keys.
    notes: Option<Vec<Note>>,
    news: Vec<News>,
    /// Number of times that all keys of a database have changed at once.
    flushes: u64,
    /// Discarded tables, freed one at a time.
    garbage: Vec<HashTable<Tracked>>,
    /// Whether there are tracked keys, BCAST prefixes or notes, so that changes must be reported.
    is_used: bool,
}

impl Tracking {
    /// Whether changes of this shard's keys may concern a client that caches.
    #[inline]
    pub fn is_used(&self) -> bool {
        self.is_used
    }

    fn note_use(&mut self) {
        self.is_used = self.keys > 0 || !self.broadcasts.is_empty() || self.notes.is_some();
    }

    /// Number of tracked keys.
    pub fn keys(&self) -> usize {
        self.keys
    }

    /// Number of tracked (key, client) pairs.
    pub fn items(&self) -> usize {
        self.items
    }

    /// Records that a client has read a key and may cache it.
    pub fn read(&mut self, hasher: &KeyHasher, key: &[u8], reader: Reader) {
        if let Some(notes) = &mut self.notes {
            return notes.push(Note::Read(key.into(), reader));
        }
        if self.parts.is_empty() {
            self.parts.resize_with(PARTS, HashTable::new);
            self.is_used = true;
        }
        let hash = hasher.state().hash_one(key);
        let hash_of = |tracked: &Tracked| hasher.state().hash_one(&*tracked.key);
        match self.parts[part_of(hash)].entry(hash, |tracked| *tracked.key == *key, hash_of) {
            Entry::Occupied(tracked) => {
                let tracked = tracked.into_mut();
                if tracked.readers().any(|known| known == reader) {
                    return;
                }
                tracked.others.push(reader);
            }
            Entry::Vacant(vacant) => {
                vacant.insert(Tracked { key: key.into(), first: reader, others: Vec::new() });
                self.keys += 1;
                self.is_used = true;
            }
        }
        self.items += 1;
    }

    /// Reports that a key was changed or removed. `by`: the client whose command did it; `None`: the shard itself.
    #[inline]
    pub fn changed(&mut self, hasher: &KeyHasher, key: &[u8], by: Option<ClientId>) {
        if self.is_used {
            self.tell_changed(hasher, key, by);
        }
    }

    fn tell_changed(&mut self, hasher: &KeyHasher, key: &[u8], by: Option<ClientId>) {
        let _account = Account::Clients.enter();
        if let Some(notes) = &mut self.notes {
            return notes.push(Note::Changed(key.into(), by));
        }
        for (core, prefixes) in self.broadcasts.iter() {
            if prefixes.cover(key) {
                self.news.push(News::Broadcast { core: *core, key: key.into(), by });
            }
        }
        if self.keys > 0 {
            let hash = hasher.state().hash_one(key);
            let found = self.parts[part_of(hash)].find_entry(hash, |tracked| *tracked.key == *key);
            if let Ok(found) = found {
                let tracked = found.remove().0;
                self.forget(&tracked, by);
            }
        }
    }

    /// Queues invalidations for the readers of a key that was removed from its table.
    fn forget(&mut self, tracked: &Tracked, by: Option<ClientId>) {
        self.keys -= 1;
        self.items -= 1 + tracked.others.len();
        self.news.extend(tracked.readers().map(|reader| News::Read { reader, key: tracked.key.clone(), by }));
        self.note_use();
    }

    /// Makes the pending changes of these keys count as nobody's, because they are rolled back. A client with NOLOOP would
    /// otherwise keep a value that the shard no longer tracks.
    pub fn disown_changes(&mut self, is_rolled_back: impl Fn(&[u8]) -> bool) {
        for news in &mut self.news {
            if let News::Read { key, by, .. } = news {
                by.take_if(|_| is_rolled_back(key));
            }
        }
        for note in self.notes.iter_mut().flatten() {
            if let Note::Changed(key, by) = note {
                by.take_if(|_| is_rolled_back(key));
            }
        }
    }

    /// Untracks random keys when there are too many. Their readers get invalidations, as for a change.
    pub fn forget_some(&mut self, count: usize, random: &mut Random) {
        for _ in 0..count.min(self.keys) {
            let from = random.below(PARTS as u64) as usize;
            let with_keys = (0..PARTS).map(|step| (from + step) % PARTS).find(|part| !self.parts[*part].is_empty());
            let part = &mut self.parts[with_keys.expect("there are keys")];
            let mut drawn = random.below(part.len() as u64);
            let is_drawn = |_: &mut Tracked| {
                drawn = drawn.wrapping_sub(1);
                drawn == u64::MAX
            };
            let tracked = part.extract_if(is_drawn).next().expect("the number drawn is below the table's length");
            self.forget(&tracked, None);
        }
    }

    /// Reports that all keys of a database have changed at once. All caching clients must drop their caches.
    pub fn flushed(&mut self) {
        let _account = Account::Clients.enter();
        self.flushes += 1;
        match self.news.last_mut() {
            Some(News::Flushed(flushes)) => *flushes = self.flushes,
            _ => self.news.push(News::Flushed(self.flushes)),
        }
        self.forget_all();
    }

    /// Passes each tracked key of several shards to the one at the index that `owner` gives.
    pub(super) fn redistribute(all: &mut [&mut Tracking], hasher: &KeyHasher, owner: impl Fn(&[u8]) -> usize) {
        let mut parts = Vec::new();
        let flushes = all[0].flushes;
        for tracking in all.iter_mut() {
            parts.append(&mut tracking.parts);
            tracking.forget_all();
            tracking.flushes = flushes;
        }
        let hash_of = |tracked: &Tracked| hasher.state().hash_one(&*tracked.key);
        for tracked in parts.into_iter().flatten() {
            let to = &mut *all[owner(&tracked.key)];
            let hash = hash_of(&tracked);
            to.keys += 1;
            to.items += tracked.readers().count();
            to.note_use();
            to.parts.resize_with(PARTS, HashTable::new);
            to.parts[part_of(hash)].insert_unique(hash, tracked, hash_of);
        }
    }

    /// Untracks all keys, for when no client caches any of them.
    pub fn forget_all(&mut self) {
        self.garbage.append(&mut self.parts);
        (self.keys, self.items) = (0, 0);
        self.note_use();
    }

    /// Frees one table discarded by [`Tracking::forget_all`]; true if more remain.
    pub fn free_some(&mut self) -> bool {
        self.garbage.pop();
        !self.garbage.is_empty()
    }

    /// Sets the BCAST prefixes of each core.
    pub fn set_broadcasts(&mut self, broadcasts: Arc<[(ShardId, Prefixes)]>) {
        self.broadcasts = broadcasts;
        self.note_use();
    }

    #[inline]
    pub fn has_news(&self) -> bool {
        !self.news.is_empty()
    }

    /// Removes and returns the pending invalidations, in order.
    pub fn take_news(&mut self) -> Vec<News> {
        std::mem::take(&mut self.news)
    }

    // ---- keys that are granted ----

    /// Makes this shard take notes for the owners of its keys. Idempotent.
    pub fn begin_notes(&mut self) {
        self.notes.get_or_insert_default();
        self.is_used = true;
    }

    /// Stops taking notes and returns them.
    pub fn end_notes(&mut self) -> Vec<Note> {
        let notes = self.notes.take().unwrap_or_default();
        self.note_use();
        notes
    }

    /// Replays a read or change of a key of this shard that happened while the key was granted.
    pub fn repeat(&mut self, hasher: &KeyHasher, note: &Note) {
        match note {
            Note::Read(key, reader) => self.read(hasher, key, *reader),
            Note::Changed(key, by) => self.changed(hasher, key, *by),
        }
    }
}

/// Uses the middle bits, as the tables themselves use the lowest and highest bits of a hash.
fn part_of(hash: u64) -> usize {
    (hash >> 32) as usize % PARTS
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn reader(client: u64) -> Reader {
        Reader { client: ClientId(client), core: ShardId::FIRST }
    }

    fn told(tracking: &mut Tracking) -> Vec<(u64, String)> {
        let news = tracking.take_news().into_iter().map(|news| match news {
            News::Read { reader, key, .. } => (reader.client.0, String::from_utf8_lossy(&key).into_owned()),
            News::Broadcast { core, key, .. } => (1000 + u64::from(core.0), String::from_utf8_lossy(&key).into_owned()),
            News::Flushed(flushes) => (flushes, "all".into()),
        });
        news.collect()
    }

    #[test]
    fn readers_hear_of_the_next_change_once() {
        let (hasher, mut tracking) = (KeyHasher::new([1, 2, 3, 4], 1), Tracking::default());
        for (key, client) in [("a", 1), ("a", 2), ("a", 1), ("b", 1)] {
            tracking.read(&hasher, key.as_bytes(), reader(client));
        }
        assert_eq!((tracking.keys(), tracking.items()), (2, 3));
        ["a", "a", "c"].iter().for_each(|key| tracking.changed(&hasher, key.as_bytes(), None));
        assert_eq!(told(&mut tracking), [(1, "a".into()), (2, "a".into())]);
        tracking.flushed();
        tracking.flushed();
        assert_eq!(told(&mut tracking), [(2, "all".into())]);
        assert!(!tracking.is_used() && tracking.items() == 0);
        while tracking.free_some() {}
    }

    fn prefixes(words: &[&str]) -> Prefixes {
        let mut prefixes = Prefixes::default();
        words.iter().for_each(|word| prefixes.add(word.as_bytes()));
        prefixes
    }

    #[test]
    fn nested_prefixes_cover_their_keys_until_the_last_client_leaves() {
        let mut wanted = prefixes(&["a", "a", "aab", "abb", "ba", "bab"]);
        let covered =
            |wanted: &Prefixes| ["", "a", "aac", "abba", "b", "bac", "bb"].map(|key| u8::from(wanted.cover(key.as_bytes())));
        wanted.remove(b"a");
        assert_eq!(covered(&wanted), [0, 1, 1, 1, 0, 1, 0]);
        wanted.remove(b"a");
        assert_eq!(covered(&wanted), [0, 0, 0, 1, 0, 1, 0]);
    }

    #[test]
    fn broadcasts_go_to_the_cores_that_want_them() {
        let (hasher, mut tracking) = (KeyHasher::new([1, 2, 3, 4], 1), Tracking::default());
        tracking.set_broadcasts([(ShardId(0), prefixes(&["a:", "b:"])), (ShardId(2), prefixes(&[""]))].into());
        ["a:1", "c:1"].iter().for_each(|key| tracking.changed(&hasher, key.as_bytes(), None));
        assert_eq!(told(&mut tracking), [(1000, "a:1".into()), (1002, "a:1".into()), (1002, "c:1".into())]);
    }

    #[test]
    fn any_key_may_be_forgotten() {
        let (hasher, mut random) = (KeyHasher::new([1, 2, 3, 4], 1), Random::new(5));
        let mut first = std::collections::BTreeSet::new();
        for _ in 0..100 {
            let mut tracking = Tracking::default();
            (0..5u8).for_each(|key| tracking.read(&hasher, &[b'0' + key], reader(1)));
            tracking.forget_some(4, &mut random);
            let forgotten = told(&mut tracking);
            assert_eq!((tracking.keys(), forgotten.len()), (1, 4));
            first.extend(forgotten);
            tracking.forget_some(9, &mut random);
            assert_eq!((tracking.keys(), told(&mut tracking).len()), (0, 1));
        }
        assert_eq!(first.len(), 5);
    }

    #[test]
    fn what_happens_to_granted_keys_is_repeated_in_order() {
        let hasher = KeyHasher::new([1, 2, 3, 4], 1);
        let (mut own, mut scratch) = (Tracking::default(), Tracking::default());
        own.read(&hasher, b"k", reader(7));
        scratch.begin_notes();
        scratch.changed(&hasher, b"k", Some(ClientId(1)));
        scratch.read(&hasher, b"k", reader(1));
        scratch.read(&hasher, b"l", reader(1));
        scratch.changed(&hasher, b"l", None);
        scratch.end_notes().iter().for_each(|note| own.repeat(&hasher, note));
        assert_eq!(told(&mut own), [(7, "k".into()), (1, "l".into())]);
        assert!(own.keys() == 1 && !scratch.is_used() && !scratch.has_news());
    }
}
