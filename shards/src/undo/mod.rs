//! Rolling back the changes that commands have made to a shard.
//!
//! A script may turn out to need a key of another shard after it has already changed keys. So each change adds an [`Inverse`] to a
//! log, which [`Undo::take_back`] applies in reverse order. Most are an [`Image`], made before the command of the part that its
//! definition names. Handlers report the others through [`inverses`]. A command without an image has its value copied, once per run,
//! and is refused if that would cost much more than the command.

mod image;
pub(crate) mod inverses;

pub use image::{Image, ImageOf, Recorder, reported};

use crate::command::{Args, Flags, KeyAccess, KeyUse, Spec};
use crate::keyspace::entry::Entry;
use crate::keyspace::waiters::{DbKey, Sought};
use crate::keyspace::watch::Mark;
use crate::keyspace::{Db, Key, KeyName, OwnedEntry, Value};
use crate::shard::Shard;
use hashbrown::{HashMap, HashSet};
use inverses::Inverse;
use kvheap::Account;

/// A value up to this [`Value::copy_weight`] is copied in a few microseconds, and takes no room.
const SMALL_WEIGHT_MAX: usize = 512;
/// The room that a larger copy takes for each unit of its weight.
const WEIGHT_BYTES: usize = 32;
/// The inverses of one run, bytes. A script may loop for ever.
const LOG_BYTES_MAX: usize = 4 << 20;

struct Kept {
    watchers: Vec<Mark>,
    /// `None`: the key did not exist.
    header: Option<Header>,
    /// The key's latest inverse replaces all of it, so later changes need none.
    is_covered: bool,
}

/// What an entry has beside key and value.
struct Header {
    expiry: Option<i64>,
    expires_here: bool,
    access: u32,
}

/// The undo log of one run on one shard. It must end with [`Undo::commit`] or [`Undo::take_back`].
pub struct Undo {
    kept: HashMap<DbKey, Kept>,
    /// Each with its database and key.
    log: Vec<(usize, KeyName, Inverse)>,
    room_bytes: usize,
}

impl Default for Undo {
    fn default() -> Self {
        Undo { kept: HashMap::default(), log: Vec::new(), room_bytes: LOG_BYTES_MAX }
    }
}

impl Undo {
    /// Keeps what a command in database `db` may change of one of its keys. False: that is too much, and the command must not run.
    pub fn keep(&mut self, shard: &mut Shard, db: usize, (spec, args): (&Spec, Args<'_>), used: KeyUse, now: i64) -> bool {
        self.collect(shard);
        let _account = Account::Scripts.enter();
        let name = args.at(used.index);
        let key = shard.hasher.key(name);
        // Any command may remove what has expired.
        let is_overdue = shard.is_overdue(db, &key, now);
        let only_reads = only_reads(spec, used);
        if (only_reads && !is_overdue) || self.kept.get(&Sought(db, name)).is_some_and(|kept| kept.is_covered) {
            return true;
        }
        let entry = shard.dbs[db].find(&key);
        let image_of = if only_reads { Some(reported as ImageOf) } else { spec.before_image };
        let image = entry
            .filter(|entry| !matches!(entry.value(), Value::Stored(_)))
            .filter(|entry| !is_overdue || entry.value().copy_weight() > SMALL_WEIGHT_MAX)
            .and_then(|entry| {
                let image = image_of?(&mut Recorder::new(entry.value(), used.index, &mut self.room_bytes), args)?;
                Some(image.with_encoding_of(entry.value()))
            });
        if image.is_none() && entry.is_some_and(|entry| !self.admit_copy(entry.value())) {
            return false;
        }
        let kept = self.kept.entry((db, name.into())).or_insert_with(|| Kept {
            watchers: shard.watch.marks_of(db, name),
            header: entry.map(|entry| Header {
                expiry: entry.expiry(),
                expires_here: entry.expires_here(),
                access: entry.access(),
            }),
            is_covered: false,
        });
        kept.is_covered = image.is_none();
        if image.is_some() {
            shard.inverses.begin();
        }
        self.log.push((db, name.into(), image.map_or_else(|| Inverse::Copy(entry.map(copy_of)), Inverse::Part)));
        true
    }

    fn admit_copy(&mut self, value: Value<'_>) -> bool {
        let weight = value.copy_weight();
        if weight <= SMALL_WEIGHT_MAX {
            return true;
        }
        // A stream's copy shares its entries. A command on a compact form takes about as long as a copy.
        let is_cheap = match value {
            Value::Integer(_) | Value::Short(_) | Value::Compressed(_) | Value::Stream(_) | Value::Stored(_) => true,
            Value::Hash(hash) => hash.table().is_none(),
            Value::Set(set) => set.table().is_none(),
            Value::SortedSet(set) => !set.is_large(),
            Value::Long(_) | Value::List(_) | Value::Extension(_) => false,
        };
        let left = self.room_bytes.checked_sub(weight * WEIGHT_BYTES).filter(|_| is_cheap);
        left.inspect(|left| self.room_bytes = *left).is_some()
    }

    /// Logs the inverses that handlers have reported, as far as they are needed.
    fn collect(&mut self, shard: &mut Shard) {
        for (db, name, inverse) in shard.inverses.drain() {
            let Some(kept) = self.kept.get_mut(&Sought(db, &name)).filter(|kept| !kept.is_covered) else {
                if let Inverse::Removed(entry) = inverse {
                    Account::Data.within(|| shard.trash.discard(entry));
                }
                continue;
            };
            kept.is_covered = !matches!(inverse, Inverse::Part(_));
            match &inverse {
                Inverse::Part(image) => self.room_bytes = self.room_bytes.saturating_sub(image.reported_bytes()),
                Inverse::Renamed(to) => {
                    self.kept.get_mut(&Sought(db, to)).expect("all keys of a command are kept").is_covered = false
                }
                Inverse::Copy(_) | Inverse::Removed(_) => {}
            }
            Account::Scripts.within(|| self.log.push((db, name, inverse)));
        }
    }

    /// Makes the pending invalidations of the changed keys reach the writer too, despite NOLOOP. After a rollback it would otherwise
    /// keep a value that the shard no longer tracks.
    pub fn disown_changes(&self, shard: &mut Shard) {
        if shard.tracking.is_used() || shard.tracking.has_news() {
            let names: HashSet<&[u8]> = self.kept.keys().map(|(_, name)| &**name).collect();
            shard.tracking.disown_changes(|key| names.contains(key));
        }
    }

    /// Lets the changes stand, and frees what they have removed.
    pub fn commit(mut self, shard: &mut Shard) {
        let _account = Account::Data.enter();
        self.collect(shard);
        shard.inverses.end();
        for (db, name, inverse) in self.log {
            // A copy that shares its parts may now be the only owner of many.
            let outweighs = |copy: &OwnedEntry| {
                let surplus = copy.value().weight().saturating_sub(SMALL_WEIGHT_MAX);
                surplus > 0 && surplus > shard.dbs[db].value(&shard.hasher.key(&name)).map_or(0, Value::weight)
            };
            match inverse {
                Inverse::Removed(entry) => shard.trash.discard(entry),
                Inverse::Copy(Some(copy)) if outweighs(&copy) => shard.trash.discard(copy),
                Inverse::Copy(_) | Inverse::Part(_) | Inverse::Renamed(_) => {}
            }
        }
    }

    /// Restores all keys. For WATCH they count as unchanged.
    pub fn take_back(mut self, shard: &mut Shard) {
        let _account = Account::Data.enter();
        self.collect(shard);
        shard.inverses.end();
        self.disown_changes(shard);
        for (db, name, inverse) in self.log.into_iter().rev() {
            inverse.apply(shard, db, &name);
        }
        let mut kept: Vec<_> = self.kept.into_iter().collect();
        if shard.feed.is_some() {
            // The order of the events must not depend on that of a hash map.
            kept.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
        }
        for ((db, name), before) in kept {
            let key = shard.hasher.key(&name);
            shard.watch.restore(db, &name, before.watchers);
            shard.journals.changed(db, &name);
            before.header.into_iter().for_each(|header| header.restore(&mut shard.dbs[db], &key));
            shard.feed.iter_mut().for_each(|feed| feed.key_restored(db, &shard.dbs[db], &name));
        }
    }
}

impl Inverse {
    fn apply(self, shard: &mut Shard, db: usize, name: &[u8]) {
        // The value may have gone back to the tier since. An unreadable value stays as it is.
        if matches!(self, Inverse::Part(_)) && shard.promote(db, name).is_err() {
            return;
        }
        let key = shard.hasher.key(name);
        let database = &mut shard.dbs[db];
        let entry = match self {
            Inverse::Part(image) => {
                if let Some(value) = database.value_mut(&key) {
                    image.restore(value, &shard.settings, shard.hasher.state());
                }
                return;
            }
            // Copied once more, as the kept blocks are in the scripts' account.
            Inverse::Copy(copy) => copy.map(|copy| copy_of(copy.entry())),
            Inverse::Removed(entry) => Some(entry),
            Inverse::Renamed(to) => database.take(&shard.hasher.key(&to)).map(|entry| entry.renamed(name)),
        };
        let replaced = match entry {
            Some(entry) => database.put(&key, entry),
            None => database.take(&key),
        };
        replaced.into_iter().for_each(|entry| shard.trash.discard(entry));
    }
}

impl Header {
    fn restore(self, database: &mut Db, key: &Key<'_>) {
        database.list_fields(key);
        database.set_expiry(key, self.expiry);
        if let Some(entry) = database.find(key) {
            entry.set_access(self.access);
            entry.set_expires_here(self.expires_here);
        }
    }
}

fn copy_of(entry: Entry<'_>) -> OwnedEntry {
    entry.value().to_entry(entry.key(), entry.expiry())
}

/// The key specs of XREADGROUP say "read only", as in Redis, though it changes its group.
fn only_reads(spec: &Spec, used: KeyUse) -> bool {
    let writes_another = || spec.keys.iter().any(|key| !key.access.has(KeyAccess::RO));
    used.access.has(KeyAccess::RO) && (!spec.flags.has(Flags::WRITE) || writes_another())
}

#[cfg(test)]
mod tests;
