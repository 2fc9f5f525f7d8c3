//! A shard: the databases of one core, and everything that belongs to them.

use crate::effects::Effects;
use crate::error::Error;
use crate::event::Event;
use crate::keyspace::dictionaries::Dictionaries;
use crate::keyspace::export::SlotExport;
use crate::keyspace::feed::{Feed, FeedEvent, Follower};
use crate::keyspace::fetcher::Fetcher;
use crate::keyspace::journal::Journals;
use crate::keyspace::pool::Pool;
use crate::keyspace::slot::SlotId;
use crate::keyspace::tracking::Tracking;
use crate::keyspace::waiters::{Awaited, Waiters};
use crate::keyspace::watch::Watch;
use crate::keyspace::{ClientId, Db, Expiry, Key, KeyHasher, KeyName, NewValue, NewerForm, OwnedEntry, Value, access};
use crate::random::Random;
use crate::settings::{EvictionPolicy, NotifyFlags, Removal, Settings};
use crate::undo::inverses::Inverses;
use crate::value::Object;
use crate::value::fitting::Schemas;
use kvheap::Account;
use std::any::Any;
use std::sync::Arc;

/// One core's part of the keyspace. `Send`, because a core grants its shard to another core for commands on the whole keyspace.
pub struct Shard {
    /// Private to this crate, so that every change of a key reaches the feed.
    pub(crate) dbs: Vec<Db>,
    pub hasher: KeyHasher,
    pub settings: Settings,
    pub stats: Stats,
    pub watch: Watch,
    pub tracking: Tracking,
    pub waiters: Waiters,
    pub effects: Effects,
    /// See [`Outcome::is_shared`](crate::Outcome::is_shared). The caller takes it.
    pub shared_reply: Option<bytes::Bytes>,
    pub trash: Trash,
    pub(crate) inverses: Inverses,
    pub random: Random,
    pub dictionaries: Dictionaries,
    pub fetcher: Fetcher,
    /// Candidates for eviction.
    pub(crate) pool: Pool,
    /// The sequences of field names that this shard's small hashes share.
    pub(crate) schemas: Schemas,
    /// Database in which the next active expiry cycle begins.
    pub(crate) expire_db: usize,
    events: Vec<Event>,
    /// Keys changed since [`Shard::begin_recording`], with their databases. `None` while the shard does not record.
    pub(crate) recorded: Option<Vec<Change>>,
    pub(crate) cutting: Option<Cutting>,
    /// Set while slots of this shard are being copied to another node.
    pub export: Option<Box<SlotExport>>,
    /// Journals of the exported large values that the other node has received or is receiving.
    pub journals: Journals,
    /// The databases of a second data set that is being loaded and then replaces `dbs`. Clients do not see it before. `None`: no
    /// such load is under way.
    pub(crate) beside: Option<Vec<Db>>,
    /// `None`: nobody follows the changes.
    pub(crate) feed: Option<Box<Feed>>,
    /// `None`: the shard is not part of a node, and there are no indexes.
    pub index_definitions: Option<Arc<dyn IndexDefinitions>>,
}

/// The definitions of the node's search indexes, which a shard does not hold itself.
pub trait IndexDefinitions: Send + Sync {
    /// Whether the key and its value are a document of the index with this name or alias. `None`: there is no such index.
    fn has_document(&self, index: &[u8], key: &[u8], value: Option<Value<'_>>, now: i64) -> Option<bool>;
}

/// Counters since the start or the last CONFIG RESETSTAT.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stats {
    pub keyspace_hits: u64,
    pub keyspace_misses: u64,
    pub expired_keys: u64,
    /// Fields of hashes and members of sets that have expired (INFO's expired_subkeys).
    pub expired_fields: u64,
    /// Expired keys and fields found by the active expiry cycle, and the time spent in that cycle.
    pub expired_keys_active: u64,
    pub expired_fields_active: u64,
    pub expire_cycle_nanos: u64,
    pub evicted_keys: u64,
    pub expired_time_cap_reached: u64,
    /// Running average of the share of expired keys among the keys that the active expiry cycle examines, 0 to 1 (INFO's
    /// expired_stale_perc).
    pub expired_stale_share: f64,
    /// Payloads that RESTORE has checked (INFO's dump_payload_sanitizations).
    pub checked_payloads: u64,
    /// Blocks that defragmentation has moved and left, and the same for keys.
    pub defrag_hits: u64,
    pub defrag_misses: u64,
    pub defrag_key_hits: u64,
    pub defrag_key_misses: u64,
    /// Attempts to compress a cold value, and those of them that gained too little.
    pub compressions: u64,
    pub incompressible: u64,
    pub decompressions: u64,
    /// Time spent on the walks for cold values, and on training.
    pub compression_nanos: u64,
    pub tier: TierStats,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct TierStats {
    /// Values that went to the tier.
    pub spills: u64,
    /// Values that have come back to stay.
    pub promotions: u64,
    /// Commands that have found their values in memory, and those that have not.
    pub commands_in_memory: u64,
    pub commands_from_tier: u64,
}

impl Stats {
    /// Adds the counters of another shard. `expired_stale_share` is left as it is.
    pub fn add(&mut self, other: &Stats) {
        self.keyspace_hits += other.keyspace_hits;
        self.keyspace_misses += other.keyspace_misses;
        self.expired_keys += other.expired_keys;
        self.expired_fields += other.expired_fields;
        self.expired_keys_active += other.expired_keys_active;
        self.expired_fields_active += other.expired_fields_active;
        self.expire_cycle_nanos += other.expire_cycle_nanos;
        self.evicted_keys += other.evicted_keys;
        self.expired_time_cap_reached += other.expired_time_cap_reached;
        self.checked_payloads += other.checked_payloads;
        self.defrag_hits += other.defrag_hits;
        self.defrag_misses += other.defrag_misses;
        self.defrag_key_hits += other.defrag_key_hits;
        self.defrag_key_misses += other.defrag_key_misses;
        self.compressions += other.compressions;
        self.incompressible += other.incompressible;
        self.decompressions += other.decompressions;
        self.compression_nanos += other.compression_nanos;
        self.tier.spills += other.tier.spills;
        self.tier.promotions += other.tier.promotions;
        self.tier.commands_in_memory += other.tier.commands_in_memory;
        self.tier.commands_from_tier += other.tier.commands_from_tier;
    }
}

/// A key that was changed while it was granted.
#[derive(Clone, Debug)]
pub struct Change {
    pub db: usize,
    pub key: KeyName,
    pub kind: ChangeKind,
}

/// What a change means to the clients that watch the key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChangeKind {
    /// The key exists after the change.
    Written,
    /// The key is gone after the change. That does not count for a client that began to watch it when it had already expired.
    Removed,
    /// The change does not count: it affects only a stream's consumer groups.
    Quiet,
}

/// The state of a shard's cut (see [`keyspace::cut`](crate::keyspace::cut)).
#[derive(Default)]
pub(crate) struct Cutting {
    pub(crate) given_up: bool,
    /// Databases that were flushed since the cut and have entries that are not written yet.
    pub(crate) flushed: Vec<Db>,
}

/// The error for clients that write to a read-only replica.
pub const READ_ONLY: Error = Error::Text("READONLY You can't write against a read only replica.");

impl Shard {
    pub fn new(hasher: KeyHasher, databases: usize, settings: Settings, seed: u64) -> Self {
        Shard {
            dbs: (0..databases).map(|_| Db::new(hasher.clone())).collect(),
            hasher,
            settings,
            stats: Stats::default(),
            watch: Watch::default(),
            tracking: Tracking::default(),
            waiters: Waiters::default(),
            effects: Effects::default(),
            shared_reply: None,
            trash: Trash::default(),
            inverses: Inverses::default(),
            random: Random::new(seed),
            dictionaries: Dictionaries::default(),
            fetcher: Fetcher::default(),
            pool: Pool::default(),
            schemas: Schemas::default(),
            expire_db: 0,
            events: Vec::new(),
            recorded: None,
            cutting: None,
            export: None,
            journals: Journals::default(),
            beside: None,
            feed: None,
            index_definitions: None,
        }
    }

    /// The databases, by number.
    #[inline]
    pub fn dbs(&self) -> &[Db] {
        &self.dbs
    }

    /// Removes and returns the forms that keys have taken since the last call, at most one for each database: the database, the
    /// form and the key.
    pub fn take_newer_forms(&mut self) -> Vec<(usize, NewerForm, Box<[u8]>)> {
        let dbs = self.dbs.iter_mut().enumerate();
        dbs.filter_map(|(number, db)| db.first_newer.take().map(|(form, key)| (number, form, key))).collect()
    }

    /// Adds a string unless the key exists, for DEBUG POPULATE. Signals the change, but has no effect and no keyspace event.
    pub fn populate(&mut self, db: usize, name: &[u8], value: &[u8], now: i64) {
        let _account = Account::Data.enter();
        let (key, access) = (self.hasher.key(name), self.fresh_access(now));
        if !self.dbs[db].contains(&key) {
            let replaced = self.dbs[db].set(&key, NewValue::Bytes(value), Expiry::Clear, access);
            debug_assert!(replaced.is_none(), "the key is new");
            self.signal_changed(db, name, None);
        }
    }

    /// Sends all further changes to `follower`, instead of an earlier one; see [`feed`](crate::keyspace::feed). `None` ends the feed.
    pub fn set_follower(&mut self, follower: Option<Box<dyn Follower>>) {
        self.feed = follower.map(|follower| Box::new(Feed::new(follower)));
    }

    /// The follower; `None` if there is none of this type.
    pub fn follower<T: Follower>(&self) -> Option<&T> {
        (&*self.feed.as_ref()?.follower as &dyn Any).downcast_ref()
    }

    /// Lets the follower read the shard; `None` if there is none of this type.
    pub fn with_follower<T: Follower, R>(&mut self, work: impl FnOnce(&mut T, &Shard) -> R) -> Option<R> {
        let mut feed = self.feed.take()?;
        let result = (&mut *feed.follower as &mut dyn Any).downcast_mut().map(|follower| work(follower, self));
        self.feed = Some(feed);
        self.fetcher.end_borrowing();
        result
    }

    /// Reports a changed key to the feed alone. [`Shard::record`] includes this.
    #[inline]
    pub(crate) fn feed_key(&mut self, db: usize, key: &[u8]) {
        if let Some(feed) = &mut self.feed {
            feed.key_changed(db, &self.dbs[db], key);
        }
    }

    /// Reports to the feed that whole databases are about to change.
    pub(crate) fn feed_databases(&mut self, event: FeedEvent<'_>) {
        if let Some(feed) = &mut self.feed {
            feed.before_databases_change(&self.dbs, event);
        }
    }

    #[inline]
    pub(crate) fn notifies(&self, class: NotifyFlags) -> bool {
        self.settings.notify.any(class)
    }

    pub(crate) fn push_event(&mut self, class: NotifyFlags, name: &'static str, db: usize, key: &[u8]) {
        let _account = Account::Clients.enter();
        self.events.push(Event { class, name, db, key: key.into(), fields: Box::default() });
    }

    #[inline(never)]
    pub(crate) fn push_subkey_event(
        &mut self,
        class: NotifyFlags,
        name: &'static str,
        db: usize,
        key: &[u8],
        fields: &mut dyn Iterator<Item = &[u8]>,
    ) {
        let _account = Account::Clients.enter();
        let fields = if self.notifies(NotifyFlags::SUBKEY_CHANNELS) { fields.map(Box::from).collect() } else { Box::default() };
        self.events.push(Event { class, name, db, key: key.into(), fields });
    }

    pub fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    /// Removes and returns the keyspace events to publish, in order.
    pub fn take_events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.events)
    }

    /// `by`: the client whose command has changed the key; `None`: the shard itself has removed it.
    #[inline]
    pub(crate) fn signal_changed(&mut self, db: usize, key: &[u8], by: Option<ClientId>) {
        self.tracking.changed(&self.hasher, key, by);
        // Journals exist only where keys are exported or recorded.
        let is_recorded = self.export.is_some() || self.recorded.is_some() || self.feed.is_some();
        if !self.watch.is_empty() || !self.waiters.is_empty() || is_recorded {
            self.tell_watchers(db, key);
        }
    }

    #[inline(never)]
    fn tell_watchers(&mut self, db: usize, key: &[u8]) {
        // Only WATCH, here or on the shard that has granted the key, needs the lookup.
        let may_be_watched = !self.watch.is_empty() || self.recorded.is_some();
        let is_gone = may_be_watched && !self.dbs[db].contains(&self.hasher.key(key));
        self.signal(db, key, if is_gone { ChangeKind::Removed } else { ChangeKind::Written });
    }

    fn signal(&mut self, db: usize, key: &[u8], kind: ChangeKind) {
        let _account = Account::Clients.enter();
        match kind {
            _ if self.watch.is_empty() => {}
            ChangeKind::Written => self.watch.changed(db, key),
            ChangeKind::Removed => self.watch.expired(db, key),
            ChangeKind::Quiet => {}
        }
        // After a quiet change too: a blocked consumer's group may have been destroyed.
        self.waiters.changed(db, key);
        self.record(db, key, kind);
    }

    /// Passes a changed key to all that keep track of changes: the feed, journals, slot export, and the recording.
    pub(crate) fn record(&mut self, db: usize, key: &[u8], kind: ChangeKind) {
        let _account = Account::Clients.enter();
        self.feed_key(db, key);
        self.journals.changed(db, key);
        if let Some(export) = &mut self.export {
            export.note(db, key);
        }
        // A second removal is kept, because WATCH may ignore the first.
        let is_repeated = |last: &Change| (last.db, &*last.key, last.kind) == (db, key, kind) && kind != ChangeKind::Removed;
        if let Some(recorded) = &mut self.recorded
            && !recorded.last().is_some_and(is_repeated)
        {
            recorded.push(Change { db, key: KeyName::from(key), kind });
        }
    }

    // ---- work that spans shards: entries are granted to a scratch shard and come back ----

    /// Starts to record which keys are changed.
    pub fn begin_recording(&mut self) {
        self.recorded = Some(Vec::new());
    }

    /// The number of changes recorded so far.
    pub fn recorded_len(&self) -> usize {
        self.recorded.as_ref().map_or(0, Vec::len)
    }

    /// Forgets all but the first `len` recorded changes, after the others were rolled back.
    pub fn truncate_recording(&mut self, len: usize) {
        self.recorded.iter_mut().for_each(|recorded| recorded.truncate(len));
    }

    /// Stops recording. Returns the keys changed since [`Shard::begin_recording`], with their databases, in the order of the
    /// changes. A key may occur several times.
    pub fn end_recording(&mut self) -> Vec<Change> {
        self.recorded.take().unwrap_or_default()
    }

    /// Moves the counters, and the values that wait to be freed, from a scratch shard to this one.
    pub fn take_over(&mut self, worked_in: &mut Shard) {
        self.stats.add(&std::mem::take(&mut worked_in.stats));
        self.trash.take_over(&mut worked_in.trash);
    }

    /// Takes an entry out of its database for an entry transfer, without signalling a change. The caller brings it back with
    /// [`Shard::install`], and reports what has happened to it with [`Shard::changed_elsewhere`].
    #[inline]
    pub fn take_entry(&mut self, db: usize, key: &Key<'_>) -> Option<OwnedEntry> {
        let _account = Account::Data.enter();
        self.dbs[db].take(key)
    }

    /// Puts an entry that was granted into its database, without signalling a change.
    pub fn install(&mut self, db: usize, entry: OwnedEntry) {
        let _account = Account::Data.enter();
        // The entry moves, so its key is copied: to the stack, unless it is long.
        let mut short = [0; 64];
        let key = match short.get_mut(..entry.key().len()) {
            Some(short) => short,
            None => &mut vec![0; entry.key().len()][..],
        };
        key.copy_from_slice(entry.key());
        let replaced = self.dbs[db].put(&self.hasher.key(key), entry);
        assert!(replaced.is_none(), "a granted key is nowhere else");
    }

    /// Signals that a key of this shard was changed while it was granted, to clients that watch the key and to clients that are
    /// blocked on it. Caching clients are notified through [`Tracking::repeat`].
    pub fn changed_elsewhere(&mut self, &Change { db, ref key, kind }: &Change) {
        if let Some(feed) = &mut self.feed {
            feed.forget_if_stored(db, &self.dbs[db], key);
        }
        self.signal(db, key, kind);
        if kind == ChangeKind::Quiet || self.waiters.is_empty() {
            return;
        }
        // Clients blocked on a stream were already signalled above.
        if let Some(awaited) = self.dbs[db].value(&self.hasher.key(key)).and_then(Awaited::popped_from) {
            self.waiters.filled(db, key, awaited);
        }
    }

    /// Whether a key that the client watches on this shard has changed or expired since WATCH.
    pub fn watch_is_broken(&self, client: ClientId, now: i64) -> bool {
        now > self.watch_holds_until(client)
    }

    /// The last time (milliseconds since 1970) at which the client's WATCH on this shard still holds if no key changes: the
    /// earliest expiry among its watched keys. `i64::MIN`: a key has already changed.
    pub fn watch_holds_until(&self, client: ClientId) -> i64 {
        if self.watch.is_dirty(client) {
            return i64::MIN;
        }
        let living = self.watch.keys_of(client).filter(|(.., was_expired)| !was_expired && !self.settings.loading);
        living.filter_map(|(db, key, _)| self.dbs[db].expiry(&self.hasher.key(key)).flatten()).min().unwrap_or(i64::MAX)
    }

    /// WATCH of one key.
    pub fn watch_key(&mut self, client: ClientId, db: usize, key: &[u8], now: i64) {
        let expiry = self.dbs[db].expiry(&self.hasher.key(key)).flatten();
        let expired = self.is_expired(expiry, now);
        self.watch.watch(client, db, key, expired);
    }

    /// Whether a key with this expiry (milliseconds since 1970) has expired at `now`. Always false while a data set is loaded.
    #[inline]
    pub fn is_expired(&self, expiry: Option<i64>, now: i64) -> bool {
        self.settings.is_expired(expiry, now)
    }

    /// Whether the key, or one of its fields or members, has expired, so that even a read may remove data.
    pub fn is_overdue(&self, db: usize, key: &Key<'_>, now: i64) -> bool {
        let Some(entry) = self.dbs[db].find(key) else { return false };
        let has_overdue_fields = || match entry.value() {
            Value::Stored(stored) => stored.deadline_ms().is_some_and(|at_ms| at_ms < now),
            value => value.timed().is_some_and(|timed| timed.is_overdue(now)),
        };
        self.is_expired(entry.expiry(), now) || (!self.settings.loading && has_overdue_fields())
    }

    /// The value of a key that has not expired at `now`, and when it expires (milliseconds since 1970).
    pub fn living(&self, db: usize, key: &[u8], now: i64) -> Option<(Value<'_>, Option<i64>)> {
        let entry = self.dbs[db].find(&self.hasher.key(key))?;
        Some((entry.value(), entry.expiry())).filter(|(_, expiry)| !self.is_expired(*expiry, now))
    }

    /// Frees an entry that a command has removed or replaced, unless a rollback may need it.
    #[inline]
    pub(crate) fn discard(&mut self, db: usize, entry: OwnedEntry) {
        self.inverses.removed(db, entry).into_iter().for_each(|entry| self.trash.discard(entry));
    }

    /// Removes an expired key.
    pub fn expire(&mut self, db: usize, key: &Key<'_>) {
        let _account = Account::Data.enter();
        let Some(entry) = self.dbs[db].take(key) else { return };
        (self.settings.removed)(Removal::Expired, db, key.bytes);
        self.discard(db, entry);
        self.stats.expired_keys += 1;
        if self.effects.enabled {
            let command = deletion(self.settings.lazyfree_lazy_expire);
            self.effects.push(db, None, [command, key.bytes].into_iter());
        }
        if self.notifies(NotifyFlags::EXPIRED) {
            self.push_event(NotifyFlags::EXPIRED, "expired", db, key.bytes);
        }
        self.signal_changed(db, key.bytes, None);
    }

    /// Number of keys in all databases.
    pub fn key_count(&self) -> usize {
        self.dbs.iter().map(Db::len).sum()
    }

    /// Number of keys in each of `slots`, in all databases. All must be slots of this shard.
    pub fn count_in_slots(&self, slots: &[SlotId]) -> Vec<usize> {
        let mut counts = vec![0; slots.len()];
        self.dbs.iter().for_each(|db| db.count_in_slots(slots, &mut counts));
        counts
    }

    /// Removes up to `most` keys of a slot that has moved to another node. Returns their number; fewer than `most` means that the
    /// slot is empty.
    pub fn drop_slot(&mut self, slot: SlotId, most: usize) -> usize {
        let mut keys: Vec<(usize, KeyName)> = Vec::new();
        for (number, db) in self.dbs.iter().enumerate() {
            keys.extend(db.keys_in_slot(slot, most - keys.len()).into_iter().map(|key| (number, key)));
        }
        keys.iter().for_each(|(db, key)| self.drop_key(*db, key));
        keys.len()
    }

    /// Removes a key as DEL does, but for the node itself.
    pub fn drop_key(&mut self, db: usize, key: &[u8]) {
        let _account = Account::Data.enter();
        let Some(entry) = self.dbs[db].take(&self.hasher.key(key)) else { return };
        self.trash.discard(entry);
        if self.effects.enabled {
            let command = deletion(self.settings.lazyfree_lazy_user_del);
            self.effects.push(db, None, [command, key].into_iter());
        }
        if self.notifies(NotifyFlags::GENERIC) {
            self.push_event(NotifyFlags::GENERIC, "del", db, key);
        }
        self.signal_changed(db, key, None);
    }

    /// The access clock of a new entry.
    pub fn fresh_access(&self, now: i64) -> u32 {
        access::fresh(&self.settings, now)
    }

    pub fn policy(&self) -> EvictionPolicy {
        self.settings.maxmemory_policy
    }
}

/// The command that tells replicas and the append-only file that the server has removed a key. `lazy` is the `lazyfree-lazy-*`
/// setting for the reason of the removal.
pub(crate) fn deletion(lazy: bool) -> &'static [u8] {
    if lazy { b"UNLINK" } else { b"DEL" }
}

/// Deleted values that are not freed yet. Large values are freed in slices, so that a deletion never stalls the core.
#[derive(Default)]
pub struct Trash {
    objects: Vec<Object>,
    dbs: Vec<Db>,
    /// Objects freed in slices since the start (INFO's lazyfreed_objects).
    pub freed: u64,
}

/// A value with more elements than this is freed in slices.
const FREE_AT_ONCE: usize = 64;

impl Trash {
    /// Frees the entry; the value later, in slices, if it is large.
    pub fn discard(&mut self, entry: OwnedEntry) {
        entry.into_object().into_iter().for_each(|object| self.discard_object(object));
    }

    /// Frees a value, or a part of one; later, in slices, if it is large.
    pub fn discard_object(&mut self, object: Object) {
        if object.elements() > FREE_AT_ONCE {
            self.objects.push(object);
        }
    }

    /// Moves everything that another shard has to free to this one.
    fn take_over(&mut self, other: &mut Trash) {
        self.objects.append(&mut other.objects);
        self.dbs.append(&mut other.dbs);
        self.freed += std::mem::take(&mut other.freed);
    }

    /// Takes a whole database, to free it in slices.
    pub fn discard_db(&mut self, db: Db) {
        if !db.is_empty() {
            self.dbs.push(db);
        }
    }

    /// Objects waiting to be freed (INFO's lazyfree_pending_objects).
    pub fn pending(&self) -> usize {
        self.objects.len() + self.dbs.iter().map(Db::len).sum::<usize>()
    }

    pub fn is_empty(&self) -> bool {
        self.objects.is_empty() && self.dbs.is_empty()
    }

    /// Frees about `budget` elements.
    pub fn free_some(&mut self, budget: usize) {
        let _account = Account::Data.enter();
        if let Some(object) = self.objects.last_mut() {
            if object.free_some(budget) {
                self.objects.pop();
                self.freed += 1;
            }
        } else if let Some(db) = self.dbs.last_mut() {
            let (objects, freed) = (&mut self.objects, &mut self.freed);
            let emptied = db.drain_some(budget, &mut |entry| match entry.into_object() {
                Some(object) if object.elements() > FREE_AT_ONCE => objects.push(object),
                _ => *freed += 1,
            });
            if emptied {
                self.dbs.pop();
            }
        }
    }
}
