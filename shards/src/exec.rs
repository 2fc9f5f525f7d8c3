//! What a command's handler can do: read and change keys, and report what it changed.
//!
//! Every access to a key goes through [`Exec`]. It takes care of expiry, access clocks, hit counts, WATCH, blocked clients,
//! keyspace events and effects, so that a handler only contains what is particular to its command. Handlers get the reply writer
//! separately, so that they can write while they hold a borrowed value.
//!
//! A handler that fails returns its error before it has written or changed anything.

mod report;

use crate::codec::rdb::STRING_BYTES_MAX;
use crate::command::{Args, ArgsBuf, Command, Flags, SHARED_SLACK, Spec};
use crate::effects::encoding_in;
use crate::error::{CommandResult, Error};
use crate::keyspace::db::EntryMut;
use crate::keyspace::entry::Entry;
use crate::keyspace::journal::Journals;
use crate::keyspace::links::KnownLinks;
use crate::keyspace::waiters::{Awaited, Wait};
use crate::keyspace::{ClientId, Db, Expiry, Key, NewValue, OwnedEntry, Value, ValueMut, access};
use crate::random::Random;
use crate::reborrow::{Borrowed, part_or_whole};
use crate::reply::Reply;
use crate::routed::RoutedKeys;
use crate::settings::{NotifyFlags, Replica, Settings};
use crate::shard::{Shard, Stats};
use crate::value::LongString;
use crate::value::fitting::Schemas;
use crate::value::timed::is_past;
use crate::value::{Fields, Hash, List, LiveSet, Object, Set, SortedSet, Stream};
use crate::version::Change;
use bytes::Bytes;
use kvheap::Account;

/// Bytes from which an effect gets an allocation of its own, and what RESP adds to an argument at most.
const LONG_EFFECT: usize = 8 << 10;
const ARGUMENT_OVERHEAD: usize = 15;

/// A shard command's handler. `args[0]` is the command's name (for a subcommand, `args[1]` the subcommand's).
pub type ShardHandler = fn(&mut Exec<'_>, Args<'_>, &mut Reply<'_>) -> CommandResult;

/// A command that runs on a shard.
pub type ShardCommand = Command<ShardHandler>;

/// One execution of one command.
pub struct Exec<'s> {
    pub shard: &'s mut Shard,
    /// Index of the selected database.
    pub db: usize,
    /// Milliseconds since 1970; the same for a whole MULTI block or script.
    pub now: i64,
    pub client: ClientId,
    pub spec: &'static Spec,
    /// Whether the command may block its client. False inside MULTI and scripts: BLPOP on an empty list then answers at once what
    /// it answers after a timeout.
    pub may_block: bool,
    /// Reads leave the access clocks of keys as they are (CLIENT NO-TOUCH).
    pub no_touch: bool,
    /// CLIENT IMPORT-SOURCE: with `import-mode`, expired keys remain visible to this client.
    pub imports: bool,
    /// The client may read every key: SORT may use those that its patterns name.
    pub reads_all_keys: bool,
    pub known_links: KnownLinks,
    /// See [`Request::may_share`](crate::Request::may_share).
    pub may_share: bool,
    /// See [`Request::prefetched`](crate::Request::prefetched).
    pub(crate) prefetched: &'s [Key<'static>],
    /// See [`Args::owner`].
    pub(crate) owner: Option<&'s Bytes>,
    /// See [`Request::first_key`](crate::Request::first_key).
    pub(crate) hint: Option<Key<'s>>,
    /// While a blocked client is served: those of its keys that have received elements, sorted. Otherwise `None`.
    filled: Option<&'s [Box<[u8]>]>,
    routed: RoutedKeys,
    pub(crate) outcome: Outcome,
    effect: EffectText,
}

/// What is written to the append-only file, and sent to replicas, for a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum EffectText {
    /// The command as the client sent it, if it is a writing command and has changed something.
    OwnIfChanged,
    /// The command as the client sent it, in any case.
    Own,
    /// The commands that the handler has given to [`Exec::effect`].
    Given,
}

/// The result of one execution, without its reply.
#[derive(Clone, Copy, Debug, Default)]
pub struct Outcome {
    /// Number of changes, as `rdb_changes_since_last_save` counts them.
    pub dirty: u64,
    /// The command blocks its client, and no reply was written. `None` for all other commands.
    pub wait: Option<Wait>,
    /// An error was replied.
    pub failed: bool,
    /// The reply was longer than [`Request::reply_max`](crate::Request::reply_max) and has been discarded.
    pub overflowed: bool,
    /// The reply is a bulk string of which only the header was written; [`Shard::shared_reply`] has the string.
    pub is_shared: bool,
    /// Length of the reply.
    pub reply_bytes: usize,
    /// Any flush fails the imports of slots; FLUSHALL also stops a save that is under way.
    pub flushed: Flushed,
}

/// What a command has emptied, whether or not there were keys.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Flushed {
    #[default]
    Nothing,
    /// A database or a slot.
    Part,
    /// The whole data set (FLUSHALL).
    All,
}

impl Outcome {
    /// Whether the command has changed or flushed anything.
    #[inline]
    pub fn has_changed(&self) -> bool {
        self.dirty > 0 || self.flushed != Flushed::Nothing
    }
}

/// The entry of a key that has not expired, and the parts of the shard that callers need while the entry is borrowed.
struct Live<'a> {
    entry: EntryMut<'a>,
    settings: &'a Settings,
    stats: &'a mut Stats,
    random: &'a mut Random,
    schemas: &'a mut Schemas,
}

impl Borrowed for Live<'_> {
    type Of<'a> = Live<'a>;
}

impl Live<'_> {
    /// Records an access to the key in the entry's access clock.
    #[inline]
    fn touch(&mut self, now: i64) {
        let entry = self.entry.get();
        let access = access::next(self.settings, self.random, entry.access(), now);
        if access != entry.access() {
            entry.set_access(access);
        }
    }
}

/// Why [`Exec::find`] returns no entry.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Absent {
    Missing,
    Expired,
}

/// Fields that [`Exec::expire_before_draw`] removes at least: some hundred microseconds of work.
pub(crate) const EXPIRED_AT_ONCE: usize = 1000;

/// Whether a lookup counts in `keyspace_hits` and `keyspace_misses`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Counted {
    Yes,
    No,
}

impl<'s> Exec<'s> {
    #[inline]
    pub(crate) fn new(shard: &'s mut Shard, spec: &'static Spec, db: usize, now: i64, client: ClientId) -> Self {
        Exec {
            shard,
            db,
            now,
            client,
            spec,
            may_block: false,
            no_touch: false,
            imports: false,
            reads_all_keys: true,
            known_links: KnownLinks::All,
            may_share: false,
            owner: None,
            prefetched: &[],
            hint: None,
            filled: None,
            routed: RoutedKeys::default(),
            outcome: Outcome::default(),
            effect: EffectText::OwnIfChanged,
        }
    }

    /// An argument without a copy, if it fills nearly all of a buffer that can be shared.
    #[inline]
    pub fn share(&self, arg: &[u8]) -> Option<LongString> {
        let is_tight = |owner: &&Bytes| owner.as_ptr_range().contains(&arg.as_ptr()) && owner.len() - arg.len() <= SHARED_SLACK;
        self.owner.filter(is_tight).map(|owner| LongString::within(owner, arg))
    }

    /// Makes `string` the whole reply, without a copy. Only if [`Exec::may_share`].
    pub fn reply_shared(&mut self, string: Bytes, reply: &mut Reply<'_>) {
        if reply.bulk_header(string.len()) {
            (self.outcome.is_shared, self.outcome.reply_bytes) = (true, string.len() + 2);
            self.shard.shared_reply = Some(string);
        }
    }

    /// Records an effect. A long one is passed on by reference, and is not copied at all if it is the request itself.
    #[inline]
    fn push_effect<'a>(&mut self, spec: Option<&'static Spec>, args: impl ExactSizeIterator<Item = &'a [u8]> + Clone) {
        let (effects, bytes) = (&mut self.shard.effects, args.clone().map(|arg| arg.len() + ARGUMENT_OVERHEAD).sum());
        match self.owner.and_then(|owner| encoding_in(owner, args.clone())) {
            Some(request) => effects.push_shared(self.db, spec, request),
            None if bytes >= LONG_EFFECT => effects.push_long(self.db, spec, args, bytes),
            None => effects.push(self.db, spec, args),
        }
    }

    /// Says that the command of a blocked client runs because the keys `filled`, which are sorted, have received elements.
    pub(crate) fn serving(mut self, filled: &'s [Box<[u8]>]) -> Self {
        self.filled = Some(filled);
        self
    }

    /// Runs the handler, writes its error if it fails, and records its effect.
    #[inline]
    pub(crate) fn run(&mut self, handler: ShardHandler, args: Args<'_>, reply: &mut Reply<'_>) {
        let _account = Account::Data.enter();
        self.routed = RoutedKeys::of(self.spec, args);
        reply.version = self.shard.settings.version;
        if let Some(feed) = &mut self.shard.feed {
            feed.begin_command();
        }
        if !self.shard.journals.is_empty() && Journals::can_follow(self.spec) {
            self.run_with_journals(handler, args, reply);
        } else if self.shard.effects.enabled {
            self.run_with_effects(handler, args, reply);
        } else {
            self.handle(handler, args, reply);
        }
        if let Some(feed) = &mut self.shard.feed {
            feed.end_command(&self.shard.dbs);
        }
    }

    #[inline]
    fn handle(&mut self, handler: ShardHandler, args: Args<'_>, reply: &mut Reply<'_>) {
        let start = reply.out.len();
        if let Err(error) = self.admit_growth(args).and_then(|()| handler(self, args, reply)) {
            debug_assert_eq!(reply.out.len(), start, "a handler that fails has written nothing");
            reply.error(&error);
            self.outcome.failed = true;
        }
    }

    /// Deletions of expired keys that the command meets form one group with the command's own effect. SCAN and the like are an
    /// exception: the expired keys that they pass have nothing to do with each other.
    fn run_with_effects(&mut self, handler: ShardHandler, args: Args<'_>, reply: &mut Reply<'_>) {
        let grouped = !self.spec.flags.has(Flags::TOUCHES_ARBITRARY_KEYS);
        if grouped {
            self.shard.effects.begin();
        }
        self.handle(handler, args, reply);
        let own_text = match self.effect {
            EffectText::OwnIfChanged => self.outcome.dirty > 0 && self.spec.flags.has(Flags::WRITE),
            EffectText::Own => true,
            EffectText::Given => false,
        };
        if own_text {
            self.push_effect(Some(self.spec), args.iter());
        }
        if grouped {
            self.shard.effects.end();
        }
    }

    /// The command's effects also go to the journals of its keys.
    #[cold]
    fn run_with_journals(&mut self, handler: ShardHandler, args: Args<'_>, reply: &mut Reply<'_>) {
        let earlier = std::mem::take(&mut self.shard.effects);
        (self.shard.effects.enabled, self.shard.journals.awaits_effects) = (true, true);
        self.run_with_effects(handler, args, reply);
        let Shard { effects, journals, dbs, hasher, .. } = &mut *self.shard;
        let mut own = std::mem::replace(effects, earlier);
        journals.awaits_effects = false;
        own.iter().for_each(|effect| journals.add(self.spec, effect, &dbs[effect.db], hasher));
        if effects.enabled {
            effects.append(&mut own);
        }
    }

    pub fn settings(&self) -> &Settings {
        &self.shard.settings
    }

    /// Whether the reported version has this change.
    #[inline]
    pub fn has(&self, change: Change) -> bool {
        self.shard.settings.version.has(change)
    }

    // ---- keys ----

    /// A key with its hash. The command's first key is not hashed again if the caller has given its hash.
    #[inline]
    pub fn key<'k>(&self, bytes: &'k [u8]) -> Key<'k> {
        self.routed.check(self.spec, bytes);
        match self.hint {
            Some(hint) if std::ptr::eq(hint.bytes, bytes) => Key { bytes, ..hint },
            _ => self.shard.hasher.key(bytes),
        }
    }

    /// Like [`Exec::key`], for a key whose hash is known.
    #[inline]
    pub(crate) fn hashed_key<'k>(&self, bytes: &'k [u8], hashed: Key<'_>) -> Key<'k> {
        debug_assert!(self.key(bytes).slot == hashed.slot, "the hash of another key");
        Key { bytes, ..hashed }
    }

    pub(crate) fn database(&mut self) -> &mut Db {
        &mut self.shard.dbs[self.db]
    }

    /// The value of a key for reading: counts a hit or a miss and records the access.
    #[inline]
    pub fn get(&mut self, key: &Key<'_>) -> Option<Value<'_>> {
        let (now, no_touch) = (self.now, self.no_touch);
        let mut live = self.live(key, Counted::Yes)?;
        if !no_touch {
            live.entry.note_use(key);
            if !live.settings.maxmemory_policy.is_lrm() {
                live.touch(now);
            }
        }
        Some(live.entry.into_value())
    }

    /// As [`Exec::get`], without recording an access (EXISTS, TYPE, TTL).
    pub fn look(&mut self, key: &Key<'_>) -> Option<Value<'_>> {
        self.live(key, Counted::Yes).map(|live| live.entry.into_value())
    }

    /// As [`Exec::get`], without counting a hit or miss and without recording an access (OBJECT, DEBUG …).
    pub fn peek(&mut self, key: &Key<'_>) -> Option<Value<'_>> {
        self.live(key, Counted::No).map(|live| live.entry.into_value())
    }

    /// The value of a key that was already looked up, for commands that read several keys at once. An expired key may still be
    /// stored (on a replica, or while writes are paused); it is hidden, as in a lookup.
    pub fn looked_up(&self, key: &Key<'_>) -> Option<Value<'_>> {
        let entry = self.shard.dbs[self.db].find(key)?;
        let is_hidden = self.shard.is_expired(entry.expiry(), self.now) && !self.uses_expired();
        (!is_hidden).then(|| entry.value())
    }

    /// Whether the command comes from a primary, a file or an import source, and so must reproduce its original effect.
    pub fn is_replayed(&self) -> bool {
        self.client == ClientId::PRIMARY || self.settings().loading || self.imports
    }

    /// The longest string that the command may make, in bytes. A replayed command was admitted under another limit.
    pub fn string_bytes_max(&self) -> u64 {
        if self.is_replayed() { STRING_BYTES_MAX } else { self.settings().proto_max_bulk_len }
    }

    /// Whether expired keys are visible to this client. True for the primary's commands on a replica, and for an import source in
    /// `import-mode`.
    fn uses_expired(&self) -> bool {
        match self.settings().replica {
            Replica::No => self.imports && self.settings().import_mode,
            _ => self.client == ClientId::PRIMARY,
        }
    }

    /// The value of a key for changing it. Call [`Exec::changed`] after a change.
    pub fn get_mut(&mut self, key: &Key<'_>) -> Option<ValueMut<'_>> {
        self.value_to_change(key).map(|(value, _)| value)
    }

    /// The value of a key for changing it, and the shard's schemas: a hash whose fields have changed is to be passed to
    /// [`Schemas::fit`].
    fn value_to_change(&mut self, key: &Key<'_>) -> Option<(ValueMut<'_>, &mut Schemas)> {
        let (now, no_touch) = (self.now, self.no_touch);
        let mut live = self.live(key, Counted::No)?;
        live.entry.note_use(key);
        if !no_touch {
            live.touch(now);
        }
        Some((live.entry.into_value_mut(), live.schemas))
    }

    pub fn exists(&mut self, key: &Key<'_>) -> bool {
        self.live(key, Counted::No).is_some()
    }

    pub fn list(&mut self, key: &Key<'_>) -> Result<Option<&List>, Error> {
        match self.get(key) {
            None => Ok(None),
            Some(Value::List(list)) => Ok(Some(list)),
            Some(_) => Err(Error::WrongType),
        }
    }

    pub fn hash(&mut self, key: &Key<'_>) -> Result<Option<Fields<'_>>, Error> {
        let now = self.fields_now();
        match self.get(key) {
            None => Ok(None),
            Some(Value::Hash(hash)) => Ok(Some(Fields::new(hash, now))),
            Some(_) => Err(Error::WrongType),
        }
    }

    pub fn set(&mut self, key: &Key<'_>) -> Result<Option<LiveSet<'_>>, Error> {
        let now = self.fields_now();
        match self.get(key) {
            None => Ok(None),
            Some(Value::Set(set)) => Ok(Some(LiveSet::new(set, now))),
            Some(_) => Err(Error::WrongType),
        }
    }

    pub fn sorted_set(&mut self, key: &Key<'_>) -> Result<Option<&SortedSet>, Error> {
        match self.get(key) {
            None => Ok(None),
            Some(Value::SortedSet(zset)) => Ok(Some(zset)),
            Some(_) => Err(Error::WrongType),
        }
    }

    /// Counts a hit or a miss and records the access, for a command that then changes the value. Before
    /// [`Change::BlockedRunsAgain`] only the first attempt of a blocked client counts.
    pub fn count_reading(&mut self, key: &Key<'_>) {
        if !self.is_served() || self.has(Change::BlockedRunsAgain) {
            self.get(key);
        }
    }

    pub fn stream(&mut self, key: &Key<'_>) -> Result<Option<&Stream>, Error> {
        self.count_reading(key);
        match self.peek(key) {
            None => Ok(None),
            Some(Value::Stream(stream)) => Ok(Some(stream)),
            Some(_) => Err(Error::WrongType),
        }
    }

    pub fn stream_mut(&mut self, key: &Key<'_>) -> Result<Option<&mut Stream>, Error> {
        match self.get_mut(key) {
            None => Ok(None),
            Some(ValueMut::Stream(stream)) => Ok(Some(stream)),
            Some(_) => Err(Error::WrongType),
        }
    }

    pub fn list_mut(&mut self, key: &Key<'_>) -> Result<Option<&mut List>, Error> {
        match self.get_mut(key) {
            None => Ok(None),
            Some(ValueMut::List(list)) => Ok(Some(list)),
            Some(_) => Err(Error::WrongType),
        }
    }

    /// The hash of a key for changing it, and the shard's schemas: if its fields have changed, the hash is to be passed to
    /// [`Schemas::fit`].
    pub fn hash_mut(&mut self, key: &Key<'_>) -> Result<Option<(&mut Hash, &mut Schemas)>, Error> {
        match self.value_to_change(key) {
            None => Ok(None),
            Some((ValueMut::Hash(hash), schemas)) => Ok(Some((hash, schemas))),
            Some(_) => Err(Error::WrongType),
        }
    }

    pub fn set_mut(&mut self, key: &Key<'_>) -> Result<Option<&mut Set>, Error> {
        match self.get_mut(key) {
            None => Ok(None),
            Some(ValueMut::Set(set)) => Ok(Some(set)),
            Some(_) => Err(Error::WrongType),
        }
    }

    pub fn sorted_set_mut(&mut self, key: &Key<'_>) -> Result<Option<&mut SortedSet>, Error> {
        match self.get_mut(key) {
            None => Ok(None),
            Some(ValueMut::SortedSet(zset)) => Ok(Some(zset)),
            Some(_) => Err(Error::WrongType),
        }
    }

    /// The string value of a key for changing it in place. A key that does not exist is created with an empty string. The
    /// encoding becomes `raw`.
    pub fn string_mut(&mut self, key: &Key<'_>) -> Result<&mut Vec<u8>, Error> {
        let long = match self.get(key) {
            Some(Value::Long(_)) => None,
            Some(Value::Integer(number)) => Some(itoa::Buffer::new().format(number).as_bytes().to_vec()),
            Some(Value::Short(bytes)) => Some(bytes.to_vec()),
            Some(Value::Compressed(string)) => Some(string.to_vec()),
            None => Some(Vec::new()),
            Some(_) => return Err(Error::WrongType),
        };
        if let Some(bytes) = long {
            self.store(key, NewValue::Object(Object::String(bytes.into())), Expiry::Keep);
        }
        match self.get_mut(key) {
            Some(ValueMut::Long(bytes)) => Ok(bytes.to_mut()),
            _ => Err(Error::WrongType),
        }
    }

    /// Sets the value of a key, of whatever type the old value was. Call [`Exec::changed`] afterwards.
    pub fn store(&mut self, key: &Key<'_>, value: NewValue<'_>, expiry: Expiry) {
        let awaited = match &value {
            NewValue::Object(Object::List(_)) => Some(Awaited::List),
            NewValue::Object(Object::SortedSet(_)) => Some(Awaited::SortedSet),
            _ => None,
        };
        let access = self.shard.fresh_access(self.now);
        let is_own_time = match expiry {
            Expiry::Keep => self.expires_here(key),
            Expiry::Clear | Expiry::At(_) => self.client != ClientId::PRIMARY,
        };
        let expired = !self.exists(key) && self.shard.notifies(NotifyFlags::NEW);
        if expired {
            self.event(NotifyFlags::NEW, "new", key);
        }
        if let Some(old) = self.shard.dbs[self.db].set(key, value, expiry, access) {
            self.shard.discard(self.db, old);
        }
        self.note_time(key, is_own_time);
        self.filled(key, awaited);
    }

    /// As [`Exec::store`], for a value that is not made from the old one.
    #[inline]
    pub fn overwrite(&mut self, key: &Key<'_>, value: NewValue<'_>, expiry: Expiry) {
        let old_type = self.type_to_overwrite(key);
        self.store(key, value, expiry);
        self.overwritten(key, old_type);
    }

    /// The type of a value that is about to be replaced, for [`Exec::overwritten`]. `None`: the key does not exist, or those events are off.
    #[inline]
    pub fn type_to_overwrite(&self, key: &Key<'_>) -> Option<&'static str> {
        let is_told = self.settings().notify.any(NotifyFlags(NotifyFlags::OVERWRITTEN.0 | NotifyFlags::TYPE_CHANGED.0));
        if is_told { self.looked_up(key).map(Value::type_name) } else { None }
    }

    /// Publishes the events of Redis 8.2 for a key whose value has been replaced.
    #[inline]
    pub fn overwritten(&mut self, key: &Key<'_>, old_type: Option<&'static str>) {
        if old_type.is_some() {
            self.event(NotifyFlags::OVERWRITTEN, "overwritten", key);
            if self.shard.dbs[self.db].value(key).map(Value::type_name) != old_type {
                self.event(NotifyFlags::TYPE_CHANGED, "type_changed", key);
            }
        }
    }

    /// Puts an entry (taken elsewhere, restored, renamed) under `key`, which must be its own key.
    pub fn put(&mut self, key: &Key<'_>, entry: OwnedEntry) {
        let awaited = match entry.value() {
            Value::List(_) => Some(Awaited::List),
            Value::SortedSet(_) => Some(Awaited::SortedSet),
            _ => None,
        };
        if self.shard.notifies(NotifyFlags::NEW) && !self.exists(key) {
            self.event(NotifyFlags::NEW, "new", key);
        }
        if let Some(old) = self.shard.dbs[self.db].put(key, entry) {
            self.shard.discard(self.db, old);
        }
        self.note_time(key, self.client != ClientId::PRIMARY);
        self.filled(key, awaited);
    }

    fn filled(&mut self, key: &Key<'_>, awaited: Option<Awaited>) {
        if let Some(awaited) = awaited
            && !self.shard.waiters.is_empty()
        {
            self.shard.waiters.filled(self.db, key.bytes, awaited);
        }
    }

    /// Removes a key; a large value is freed later, in slices. True if the key existed. Call [`Exec::changed`] afterwards.
    pub fn delete(&mut self, key: &Key<'_>) -> bool {
        match self.take(key) {
            Some(entry) => {
                self.shard.discard(self.db, entry);
                true
            }
            None => false,
        }
    }

    /// As [`Exec::delete`], but an expired key that has not been removed yet counts as deleted, not as expired, as in Redis.
    pub fn delete_even_expired(&mut self, key: &Key<'_>) -> bool {
        let entry = self.shard.dbs[self.db].take(key);
        let existed = entry.is_some();
        entry.into_iter().for_each(|entry| self.shard.discard(self.db, entry));
        existed
    }

    /// Removes a key and returns its entry.
    pub fn take(&mut self, key: &Key<'_>) -> Option<OwnedEntry> {
        if self.exists(key) { self.shard.dbs[self.db].take(key) } else { None }
    }

    /// Removes a collection that has become empty, with its `del` event.
    pub fn delete_emptied(&mut self, key: &Key<'_>) {
        self.delete(key);
        self.event(NotifyFlags::GENERIC, "del", key);
    }

    /// When the key expires, in milliseconds since 1970. `None`: the key does not exist; `Some(None)`: the key does not expire.
    pub fn expiry(&mut self, key: &Key<'_>) -> Option<Option<i64>> {
        self.live(key, Counted::No).map(|live| live.entry.get().expiry())
    }

    /// Sets or removes the expiry; false when the key does not exist.
    pub fn set_expiry(&mut self, key: &Key<'_>, expiry: Option<i64>) -> bool {
        let is_there = self.exists(key);
        if is_there {
            self.shard.dbs[self.db].set_expiry(key, expiry);
            self.note_time(key, self.client != ClientId::PRIMARY);
        }
        is_there
    }

    fn expires_here(&self, key: &Key<'_>) -> bool {
        self.settings().replica == Replica::Writable && self.shard.dbs[self.db].find(key).is_some_and(Entry::expires_here)
    }

    /// Records whether a local client has set the key's expiry. Only on a writable replica, which removes such keys itself when
    /// they expire; it leaves keys with an expiry from the primary to the primary.
    #[inline]
    fn note_time(&mut self, key: &Key<'_>, is_own: bool) {
        if self.settings().replica == Replica::Writable
            && let Some(entry) = self.shard.dbs[self.db].find(key)
        {
            entry.set_expires_here(is_own);
        }
    }

    /// Whether a key that gets the expiry `at_ms` is to be removed at once. Never while a data set is loaded: later commands of
    /// the file may need the key.
    pub fn is_past(&self, at_ms: i64) -> bool {
        at_ms <= self.now && !self.settings().loading && !self.settings().import_mode && self.settings().replica == Replica::No
    }

    /// The access clock of a key, as [`access`] describes it.
    pub fn access(&mut self, key: &Key<'_>) -> Option<u32> {
        self.live(key, Counted::No).map(|live| live.entry.get().access())
    }

    /// The entry of a key that has not expired. An expired key is removed.
    #[inline]
    fn live(&mut self, key: &Key<'_>, counted: Counted) -> Option<Live<'_>> {
        match part_or_whole::<Live<'_>, _, _>(self, |exec| exec.find(key)) {
            Ok(live) => {
                live.stats.keyspace_hits += u64::from(counted == Counted::Yes);
                Some(live)
            }
            Err((exec, Absent::Expired)) => exec.expired(key, counted),
            Err((exec, Absent::Missing)) => exec.missed(key, counted),
        }
    }

    #[inline]
    fn find(&mut self, key: &Key<'_>) -> Result<Live<'_>, Absent> {
        let now = self.now;
        let live = self.entry(key).ok_or(Absent::Missing)?;
        let entry = live.entry.get();
        if entry.has_expiry() && live.settings.is_expired(entry.expiry(), now) { Err(Absent::Expired) } else { Ok(live) }
    }

    /// The entry of a key, expired or not.
    #[inline]
    fn entry(&mut self, key: &Key<'_>) -> Option<Live<'_>> {
        let Shard { dbs, settings, stats, random, schemas, .. } = &mut *self.shard;
        let entry = dbs[self.db].find_mut(key)?;
        Some(Live { entry, settings, stats, random, schemas })
    }

    #[inline]
    fn missed(&mut self, key: &Key<'_>, counted: Counted) -> Option<Live<'_>> {
        if counted == Counted::Yes {
            self.shard.stats.keyspace_misses += 1;
            self.event(NotifyFlags::KEY_MISS, "keymiss", key);
        }
        None
    }

    /// Handles an expired key.
    #[cold]
    fn expired(&mut self, key: &Key<'_>, counted: Counted) -> Option<Live<'_>> {
        if self.uses_expired() {
            self.shard.stats.keyspace_hits += u64::from(counted == Counted::Yes);
            return self.entry(key);
        }
        if self.removes_expired() {
            self.shard.expire(self.db, key);
        }
        self.missed(key, counted)
    }

    /// Whether this command removes the expired keys that it finds. A primary does. A replica keeps a key until its primary
    /// deletes it: commands of the primary still find the key, commands of clients do not. While CLIENT PAUSE stops writes, a
    /// primary keeps the key too, and hides it. The same holds for hash fields and set members.
    fn removes_expired(&self) -> bool {
        let writes = self.spec.flags.has(Flags::WRITE);
        match self.settings().replica {
            _ if self.uses_expired() => false,
            Replica::ReadOnly => false,
            Replica::Writable => writes,
            // A writing command runs during the pause only if it began before the pause.
            Replica::No => writes || !(self.settings().keeps_expired || self.settings().import_mode),
        }
    }

    /// The time against which this command checks the expiry of hash [`Fields`] and of the members of a [`LiveSet`].
    #[inline]
    pub fn fields_now(&self) -> i64 {
        if self.settings().loading || self.uses_expired() { i64::MIN } else { self.now }
    }

    /// Removes the expired ones among `fields`, of a hash or set, if this command is allowed to remove expired data.
    #[cold]
    pub fn expire_fields<'f>(&mut self, key: &Key<'_>, fields: impl Iterator<Item = &'f [u8]>) {
        let now = self.fields_now();
        if self.removes_expired()
            && let Some(timed) = self.shard.dbs[self.db].value(key).and_then(Value::timed)
        {
            let mut expired = ArgsBuf::default();
            fields
                .filter(|field| timed.get(field).is_some_and(|(_, at_ms)| is_past(at_ms, now)))
                .for_each(|field| expired.push(field));
            self.shard.remove_expired_fields(self.db, key, expired.args());
        }
    }

    /// Removes expired fields of a hash or members of a set, if this command is allowed to: as many as a random draw is expected
    /// to meet. All draws together then cost about as much as removing them once.
    #[cold]
    pub fn expire_before_draw(&mut self, key: &Key<'_>) {
        let now = self.fields_now();
        let (all, left) = match self.looked_up(key) {
            Some(Value::Set(set)) => (set.len(), LiveSet::new(set, now).len()),
            Some(Value::Hash(hash)) => (hash.len(), Fields::new(hash, now).len()),
            _ => return,
        };
        if self.removes_expired() {
            self.shard.expire_fields(self.db, key, now, all.checked_div(left).unwrap_or(0).max(EXPIRED_AT_ONCE));
        }
    }

    /// Removes all expired members, if the key is a set from which the command computes a value to store. Replicas and the
    /// append-only file repeat such a command, and would count these members in.
    pub fn expire_source_members(&mut self, key: &Key<'_>) {
        let now = self.fields_now();
        if matches!(self.looked_up(key), Some(Value::Set(set)) if LiveSet::new(set, now).is_overdue()) && self.removes_expired() {
            while self.shard.expire_fields(self.db, key, now, EXPIRED_AT_ONCE) > 0 {}
        }
    }
}
