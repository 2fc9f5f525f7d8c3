//! WATCH: which clients watch which keys of this shard, and whose keys have changed.
//!
//! The shard marks a client as dirty at the first change of a key that the client watches. Before EXEC runs it asks each shard on
//! which the client watches keys.

use hashbrown::{HashMap, HashSet};

/// A key with the index of its database.
pub type DbKey = (usize, Box<[u8]>);

/// The number of a client connection, unique during the life of the process.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, PartialOrd, Ord)]
pub struct ClientId(pub u64);

impl ClientId {
    /// The client that runs the commands of the primary, on a replica.
    pub const PRIMARY: ClientId = ClientId(u64::MAX - 1);
    /// The client that runs the commands of a file, and other work that no client waits for.
    pub const NOBODY: ClientId = ClientId(u64::MAX);

    /// Whether the commands have run before, here or on the primary.
    pub(crate) fn is_loader(self) -> bool {
        self == ClientId::PRIMARY || self == ClientId::NOBODY
    }
}

#[derive(Default)]
pub struct Watch {
    keys: HashMap<DbKey, Vec<Watching>>,
    dirty: HashSet<ClientId>,
    by_client: HashMap<ClientId, Vec<DbKey>>,
}

struct Watching {
    client: ClientId,
    /// The key had expired at WATCH, but was not removed yet. Its removal then does not count as a change.
    was_expired: bool,
}

/// Saved WATCH state of one client for one key.
pub struct Mark {
    client: ClientId,
    is_dirty: bool,
    was_expired: bool,
}

impl Watch {
    /// Saves the WATCH state of a key's watchers, for [`Watch::restore`].
    pub fn marks_of(&self, db: usize, key: &[u8]) -> Vec<Mark> {
        if self.is_empty() {
            return Vec::new();
        }
        let mark = |of: &Watching| Mark { client: of.client, is_dirty: self.is_dirty(of.client), was_expired: of.was_expired };
        self.keys.get(&(db, Box::from(key))).into_iter().flatten().map(mark).collect()
    }

    /// Restores the WATCH state saved in `marks`, after the changes to the key were rolled back.
    pub fn restore(&mut self, db: usize, key: &[u8], marks: Vec<Mark>) {
        if marks.is_empty() {
            return;
        }
        for watching in self.keys.get_mut(&(db, Box::from(key))).into_iter().flatten() {
            let Some(mark) = marks.iter().find(|mark| mark.client == watching.client) else { continue };
            watching.was_expired = mark.was_expired;
            if !mark.is_dirty {
                self.dirty.remove(&mark.client);
            }
        }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Number of watched keys.
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    pub fn watch(&mut self, client: ClientId, db: usize, key: &[u8], was_expired: bool) {
        let watchers = self.keys.entry((db, key.into())).or_default();
        if watchers.iter().all(|w| w.client != client) {
            watchers.push(Watching { client, was_expired });
            self.by_client.entry(client).or_default().push((db, key.into()));
        }
    }

    /// Passes each watched key to the [`Watch`] at the index that `owner` gives.
    pub(super) fn distribute(self, to: &mut [Watch], owner: impl Fn(&[u8]) -> usize) {
        for ((db, key), watchers) in self.keys {
            let to = &mut to[owner(&key)];
            for Watching { client, was_expired } in watchers {
                to.watch(client, db, &key, was_expired);
                to.dirty.extend(self.dirty.get(&client));
            }
        }
    }

    /// UNWATCH: removes all of a client's keys, and its dirty mark.
    pub fn unwatch(&mut self, client: ClientId) {
        self.dirty.remove(&client);
        for key in self.by_client.remove(&client).unwrap_or_default() {
            if let Some(watchers) = self.keys.get_mut(&key) {
                watchers.retain(|w| w.client != client);
                if watchers.is_empty() {
                    self.keys.remove(&key);
                }
            }
        }
    }

    /// Marks the clients that watch a changed key as dirty.
    pub fn changed(&mut self, db: usize, key: &[u8]) {
        if let Some(watchers) = self.keys.get(&(db, Box::from(key))) {
            self.dirty.extend(watchers.iter().map(|w| w.client));
        }
    }

    /// Marks the clients that watch an expired key as dirty when the key is removed, except those for which it had expired at
    /// WATCH.
    pub fn expired(&mut self, db: usize, key: &[u8]) {
        if let Some(watchers) = self.keys.get_mut(&(db, Box::from(key))) {
            for watching in watchers {
                if !std::mem::take(&mut watching.was_expired) {
                    self.dirty.insert(watching.client);
                }
            }
        }
    }

    /// To be called when any key of a database may have changed (SWAPDB). Asks `has_changed(key, was_expired)` for each watched
    /// key, and marks the clients of those that have. `has_changed` may also update `was_expired`.
    pub fn changed_in(&mut self, db: usize, mut has_changed: impl FnMut(&[u8], &mut bool) -> bool) {
        for ((_, key), watchers) in self.keys.iter_mut().filter(|((in_db, _), _)| *in_db == db) {
            for watching in watchers {
                if has_changed(key, &mut watching.was_expired) {
                    self.dirty.insert(watching.client);
                }
            }
        }
    }

    pub fn is_dirty(&self, client: ClientId) -> bool {
        self.dirty.contains(&client)
    }

    /// The keys that a client watches: database, name, and whether the key had expired at WATCH.
    pub fn keys_of(&self, client: ClientId) -> impl Iterator<Item = (usize, &[u8], bool)> {
        self.by_client.get(&client).into_iter().flatten().map(move |key| {
            let expired = self.keys.get(key).is_some_and(|ws| ws.iter().any(|w| w.client == client && w.was_expired));
            (key.0, &*key.1, expired)
        })
    }
}
