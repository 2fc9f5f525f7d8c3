//! Brings stored values back for the commands that need them.
//!
//! The caller [fetches](stored_for) the values of a command, and runs the command when the reads have ended. [`Shard::execute`] then
//! decodes them into their entries, so no handler meets a stored value that it would read. After a command that only reads, a value that
//! is not hot stays in the tier: one pass over all keys displaces nothing, and writes nothing. While the memory is full, a changed value
//! goes back too, before the next command: the caller may still look at it. So a transaction or a replica needs room for one command's
//! values only.

use super::{ClientId, Key, KeyName, OwnedEntry, Value, ValueMut};
use crate::command::{Args, Flags, KeyAccess, Spec, used_keys};
use crate::error::Error;
use crate::exec::Outcome;
use crate::settings::Replica;
use crate::shard::Shard;
use crate::tier::{Fetches, Intent, Loan, Promotion, Reads, Room, Stored, record};
use ahash::AHashSet;
use kvheap::Account;
use smallvec::SmallVec;
use std::sync::Arc;

/// The entries that stood for a command's values, with their databases.
pub(crate) struct Replaced {
    entries: Vec<(usize, OwnedEntry)>,
    /// `None`: the command has no stored values.
    loan: Option<Arc<Loan>>,
}

/// Records of more bytes are freed as they are decoded.
const LARGE_BYTES: usize = 1 << 20;

pub const TOO_MUCH: Error = Error::Text("OOM The command needs more values from tiering-dir at once than fit into memory");

/// The bytes of the records that a command needs at once. `None`: they are too many. The primary and the log are never refused.
pub fn needed_bytes(values: &[&Stored], client: ClientId) -> Option<usize> {
    // Any two values may meet, as in LMOVE.
    let [first, _, _, ..] = values else { return Some(0) };
    let mut distinct = values.to_vec();
    distinct.sort_unstable_by_key(|stored| std::ptr::from_ref(*stored));
    distinct.dedup_by_key(|stored| std::ptr::from_ref(*stored));
    let bytes = distinct.iter().map(|stored| stored.record_bytes()).sum();
    (bytes <= first.tier().command_bytes_max() || distinct.len() <= 2 || client.is_loader()).then_some(bytes)
}

/// Whether [`stored_for`] can find anything for a command.
pub fn reads_values(spec: &Spec, args: Args<'_>) -> bool {
    !spec.ignores_values && used_keys(spec, args).iter().any(|used| !is_blind(spec, used.access))
}

/// Visits the stored values that a command in database `db` reads. `shard_of` finds the shard that has a key now.
///
/// The keys that SORT's patterns name depend on its first value, and are visited only if `sees_all`: that value must be fetched then.
pub fn stored_for<'s>(
    shard_of: &dyn Fn(&[u8]) -> &'s Shard,
    (spec, args): (&Spec, Args<'_>),
    db: usize,
    sees_all: bool,
    visit: &mut dyn FnMut(&[u8], &'s Stored),
) {
    let find = |name: &[u8]| {
        let shard = shard_of(name);
        shard.dbs[db].find(&shard.hasher.key(name))
    };
    let mut look = |name: &[u8]| {
        if let Some(Value::Stored(stored)) = find(name).map(|entry| entry.value()) {
            visit(name, stored);
        }
    };
    if !spec.ignores_values {
        used_keys(spec, args).into_iter().filter(|used| !is_blind(spec, used.access)).for_each(|used| look(args.at(used.index)));
    }
    if let Some(dynamic) = spec.dynamic_keys.filter(|dynamic| sees_all && (dynamic.possible)(args))
        && let Some(entry) = find(args.at(1))
    {
        let shard = shard_of(args.at(1));
        let names = shard.with_value(entry.key(), entry.value(), |value| {
            (dynamic.find)(spec, &shard.settings, value, args, &|name| find(name).is_some())
        });
        names.into_iter().flatten().for_each(|name| look(&name));
    }
}

/// Whether a command replaces or removes a key, whatever it holds. Those of modules check the type of what they replace.
fn is_blind(spec: &Spec, access: KeyAccess) -> bool {
    let may_look = access.has(KeyAccess::ACCESS) || spec.inspects_old_value || spec.flags.has(Flags::MODULE);
    (access.has(KeyAccess::OW) || access.has(KeyAccess::RM)) && !may_look
}

impl Shard {
    /// Whether a command in database `db` needs a value of this shard that is in the tier.
    #[inline]
    pub fn needs_stored(&self, command: (&Spec, Args<'_>), db: usize) -> bool {
        self.settings.is_tiered
            && (self.has_stored(command, db, false) || (command.0.dynamic_keys.is_some() && self.has_stored(command, db, true)))
    }

    #[inline(never)]
    fn has_stored(&self, command: (&Spec, Args<'_>), db: usize, sees_all: bool) -> bool {
        let mut has_any = false;
        stored_for(&|_| self, command, db, sees_all, &mut |_, _| has_any = true);
        has_any
    }

    /// Decodes the stored values of a command into their entries.
    ///
    /// # Errors
    /// A value is unreadable, or there are too many. Nothing has changed then.
    #[inline(never)]
    pub(crate) fn bring_in(&mut self, command: (&Spec, Args<'_>), db: usize, client: ClientId) -> Result<Replaced, Error> {
        if !self.fetcher.leaving.is_empty() && command.0.dynamic_keys.is_none() {
            let needed = AHashSet::from_iter(used_keys(command.0, command.1).iter().map(|used| command.1.at(used.index)));
            self.write_back_but(|name| needed.contains(name));
        }
        let mut names = SmallVec::<KeyName, 2>::new();
        let mut values = SmallVec::<&Stored, 2>::new();
        stored_for(&|_| self, command, db, true, &mut |name, stored| {
            names.push(KeyName::from(name));
            values.push(stored);
        });
        let bytes = needed_bytes(&values, client);
        // Many values, or a large one that gets a new record, must not be in memory both as records and decoded.
        let changes_large = command.0.flags.has(Flags::WRITE) && values.iter().any(|stored| stored.record_bytes() > LARGE_BYTES);
        let frees = bytes.ok_or(TOO_MUCH)? > LARGE_BYTES || changes_large;
        let loan = Account::Other.within(|| Loan::of(&values));
        drop(values);
        let stats = &mut self.stats.tier;
        stats.commands_in_memory += u64::from(names.is_empty() && !command.0.keys.is_empty());
        stats.commands_from_tier += u64::from(!names.is_empty());
        let mut replaced = Vec::new();
        for name in names {
            match self.decode_into_entry(db, &name, frees) {
                Ok(stored) => replaced.extend(stored.map(|stored| (db, stored))),
                Err(error) => {
                    replaced.into_iter().for_each(|(db, stored)| self.demote(db, stored));
                    return Err(error);
                }
            }
        }
        Ok(Replaced { entries: replaced, loan })
    }

    /// After a command: returns its values to the tier, unless they are worth their memory.
    #[inline(never)]
    pub(crate) fn put_back(&mut self, replaced: Replaced, (spec, args): (&Spec, Args<'_>), outcome: &Outcome, now: i64) {
        let Replaced { entries, loan: Some(loan) } = replaced else { return };
        let _account = Account::Data.enter();
        let only_reads = spec.flags.has(Flags::READONLY) && outcome.dirty == 0 && outcome.wait.is_none();
        let promotion = loan.tier().promotion();
        // Readers are served from the stream that was filled first only if that is in memory.
        let may_leave = |shard: &Shard, db, key: &[u8]| {
            promotion == Promotion::None && (outcome.dirty == 0 || !shard.waiters.has_readers(db, key))
        };
        let command_db = entries.first().map(|(db, _)| *db);
        for (db, mut entry) in entries {
            let ValueMut::Stored(stored) = entry.value_mut() else { unreachable!("only stored values are replaced") };
            let is_hot = stored.note_use();
            let stays = promotion == Promotion::All || (is_hot && promotion == Promotion::Hot);
            // SORT_RO converts a sorted set to its large form, and any command may remove expired fields.
            let is_unchanged = |plain: Value<'_>| match plain {
                Value::SortedSet(_) => spec.dynamic_keys.is_none(),
                _ => entry.entry().listed_ms().is_none_or(|at_ms| at_ms > now),
            };
            if only_reads && !stays && self.dbs[db].value(&self.hasher.key(entry.key())).is_some_and(is_unchanged) {
                self.demote(db, entry);
            } else if may_leave(self, db, entry.key()) {
                self.fetcher.note_leaving(&loan, db, entry.key());
            } else {
                self.stats.tier.promotions += 1;
            }
        }
        // What COPY or SUNIONSTORE has made of cold values is as large as these.
        if let Some(db) = command_db.filter(|_| !only_reads) {
            for used in used_keys(spec, args).into_iter().filter(|used| used.access.has(KeyAccess::OW)) {
                if may_leave(self, db, args.at(used.index)) {
                    self.fetcher.note_leaving(&loan, db, args.at(used.index));
                }
            }
        }
    }

    /// Stores the values that earlier commands have changed while the memory was full. Call this before entries leave a scratch shard.
    #[inline]
    pub fn write_back_changed(&mut self) {
        self.write_back_but(|_| false);
    }

    /// Like [`Shard::write_back_changed`], except for the keys that work is about to use.
    #[inline]
    pub fn write_back_but(&mut self, is_needed: impl Fn(&[u8]) -> bool) {
        if self.fetcher.leaving.is_empty() {
            return;
        }
        let _account = Account::Data.enter();
        for ((db, name), loan) in std::mem::take(&mut self.fetcher.leaving) {
            if is_needed(&name) {
                self.fetcher.note_leaving(&loan, db, &name);
            } else if loan.tier().promotion() != Promotion::None || !self.write_back(db, &name, loan.tier()) {
                self.stats.tier.promotions += 1;
            }
        }
    }

    /// Decodes a key's value into its entry, if it is stored. Returns the entry that stood for it.
    pub fn promote(&mut self, db: usize, name: &[u8]) -> Result<Option<OwnedEntry>, Error> {
        self.decode_into_entry(db, name, false)
    }

    fn decode_into_entry(&mut self, db: usize, name: &[u8], frees: bool) -> Result<Option<OwnedEntry>, Error> {
        let _account = Account::Data.enter();
        let key = self.hasher.key(name);
        let Some(entry) = self.dbs[db].find(&key) else { return Ok(None) };
        let Value::Stored(stored) = entry.value() else { return Ok(None) };
        let mut plain = stored.read_with(frees, |payload| {
            let mut plain = record::decode(payload, name, entry.expiry(), &self.settings, self.hasher.state())?;
            if record::may_share_names(payload) {
                self.schemas.fit_entry(&mut plain, &self.settings, self.hasher.state());
            }
            Some(plain)
        })?;
        plain.extension_mut().into_iter().for_each(|value| value.bind(name, self.hasher.links()));
        plain.list_fields();
        Ok(Some(self.dbs[db].exchange(&key, plain)))
    }

    fn demote(&mut self, db: usize, stored: OwnedEntry) {
        let _account = Account::Data.enter();
        let name = KeyName::from(stored.key());
        // Not in the trash, which is not emptied amid a transaction. Freeing it takes less time than decoding has.
        drop(self.dbs[db].exchange(&self.hasher.key(&name), stored));
    }

    pub fn is_stored(&self, db: usize, key: &Key<'_>) -> bool {
        self.settings.is_tiered && matches!(self.dbs[db].value(key), Some(Value::Stored(_)))
    }

    /// Calls `look` with a value or, if it is stored, with a decoded copy. See [`Stored::read`].
    pub fn with_value<R>(&self, key: &[u8], value: Value<'_>, look: impl FnOnce(Value<'_>) -> R) -> Result<R, Error> {
        let Value::Stored(stored) = value else { return Ok(look(value)) };
        stored.read(key, None, &self.settings, self.hasher.state()).map(|plain| look(plain.value()))
    }

    /// Runs a slice of a follower's work, which asks [`Shard::is_at_hand`] before it reads a value. If the answer was no, the slice has
    /// ended early, and the fetches are returned: the next slice is due when they are done, and needs them held.
    pub fn without_blocking<R>(&mut self, reads: &mut Reads, slice: impl FnOnce(&mut Shard) -> R) -> (R, Option<Fetches>) {
        *self.fetcher.begun.get_mut() = Some((std::mem::take(reads), Fetches::default()));
        let result = slice(self);
        let (begun, fetches) = self.fetcher.begun.take().expect("slices do not nest");
        *reads = begun;
        (result, self.fetcher.is_waiting.take().then_some(fetches))
    }

    /// False if [`Shard::readable`] would block for this key's value, in a slice that can end early. Its read has then begun.
    #[inline]
    pub fn is_at_hand(&self, db: usize, key: &[u8], now: i64) -> bool {
        !self.settings.is_tiered || self.begin_read(db, key, now)
    }

    /// Whether a slice that has to wait may begin the reads of further values.
    pub fn may_read_ahead(&self) -> bool {
        self.fetcher.begun.borrow().as_ref().is_some_and(|(reads, _)| reads.has_room())
    }

    #[inline(never)]
    fn begin_read(&self, db: usize, key: &[u8], now: i64) -> bool {
        if let Some((reads, fetches)) = &mut *self.fetcher.begun.borrow_mut()
            && let Some((Value::Stored(stored), _)) = self.living(db, key, now)
            && stored.may_be_indexed()
        {
            let mut own = Fetches::default();
            stored.fetch(Intent::Read, reads, &mut own);
            let is_done = own.are_done();
            fetches.append(own);
            self.fetcher.is_waiting.update(|is_waiting| is_waiting || !is_done);
            return is_done;
        }
        true
    }

    /// For a follower: a key's value or, if an index may cover a stored one, a copy that lives until [`Shard::with_follower`] returns.
    /// `None`: see [`take_failure`](super::fetcher::Fetcher::take_failure).
    #[inline]
    pub fn readable<'a>(&'a self, key: &[u8], value: Value<'a>) -> Option<Value<'a>> {
        match value {
            Value::Stored(stored) if stored.may_be_indexed() => self.borrow(key, stored),
            value => Some(value),
        }
    }

    #[cold]
    fn borrow(&self, key: &[u8], stored: &Stored) -> Option<Value<'_>> {
        let _account = Account::Queries.enter();
        let fetcher = &self.fetcher;
        fetcher.borrowed_count.set(fetcher.borrowed_count.get() + 1);
        let plain = stored.read(key, None, &self.settings, self.hasher.state()).inspect_err(|_| fetcher.has_failed.set(true));
        Some(fetcher.borrowed.get_or_init(Box::default).alloc(plain.ok()?).value())
    }

    /// Fetches some of the stored values that the expiry cycle has passed. Call [`Shard::expire_overdue`] when the reads have ended.
    pub fn fetch_overdue(&self, reads: &mut Reads) -> Fetches {
        let mut fetches = Fetches::default();
        for (db, name) in &self.fetcher.overdue {
            if let Some(Value::Stored(stored)) = self.dbs[*db].value(&self.hasher.key(name))
                && (fetches.is_empty() || reads.has_room())
            {
                stored.fetch(Intent::Change, reads, &mut fetches);
            }
        }
        fetches
    }

    /// Removes the expired fields of those values that are at hand. The others keep waiting.
    pub fn expire_overdue(&mut self, now: i64, is_locked: super::IsLocked<'_>) {
        let _account = Account::Data.enter();
        for (db, name) in std::mem::take(&mut self.fetcher.overdue) {
            let key = self.hasher.key(&name);
            let Some(Value::Stored(stored)) = self.dbs[db].value(&key) else { continue };
            let tier = stored.tier().clone();
            let is_full = tier.promotion() == Promotion::None;
            // The cycle comes by again.
            if self.settings.replica != Replica::No || is_locked(&name) || (is_full && tier.room_for_changes() == Room::None) {
                continue;
            }
            let held = stored.at_hand();
            if held.is_none() {
                self.fetcher.note_overdue(db, &name);
            } else if self.promote(db, &name).is_ok() && !self.owes_large(&name) {
                let most = if is_full { usize::MAX } else { crate::exec::EXPIRED_AT_ONCE };
                self.stats.expired_fields_active += self.expire_fields(db, &key, now, most) as u64;
                if is_full {
                    self.write_back(db, &name, &tier);
                }
            }
        }
    }
}
