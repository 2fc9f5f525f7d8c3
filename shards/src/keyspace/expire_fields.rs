//! Removes fields of hashes and members of sets that have expired: those that a command names, and, in the active expiry cycle, all
//! others. Here a set's members count as fields.
//!
//! Each database indexes its hashes and sets by their earliest field expiry, so the cycle visits only values that have something
//! to remove. Work is limited by the number of fields.
//!
//! Replicas and the append-only file get an HDEL or SREM for each field, as from redis-server. A key is deleted with its last field.

use super::{IsLocked, Key, Value, ValueMut};
use crate::command::{Args, ArgsBuf};
use crate::settings::{NotifyFlags, Replica};
use crate::shard::Shard;
use crate::undo::Image;
use crate::value::subkeys::Subkeys;

impl Shard {
    /// Removes up to about `most` expired fields of all databases, skipping locked keys, stored values, and large ones that a cut has yet to
    /// write. Returns the number removed, plus one for each skipped key.
    pub(super) fn expire_fields_cycle(&mut self, now: i64, most: usize, is_locked: IsLocked<'_>) -> usize {
        let mut done = 0;
        if self.settings.replica != Replica::No {
            return done;
        }
        for step in 0..self.dbs.len() {
            let (db, mut after) = ((self.expire_db + step) % self.dbs.len(), None);
            while done < most
                && let Some((listed, name)) = self.dbs[db].next_overdue(after, now)
            {
                let name = name.to_vec();
                let is_stored = self.is_stored(db, &self.hasher.key(&name));
                if is_stored {
                    self.fetcher.note_overdue(db, &name);
                }
                if is_stored || is_locked(&name) || self.owes_large(&name) {
                    after = Some(listed);
                    done += 1;
                } else {
                    let key = self.hasher.key(&name);
                    done += self.expire_fields(db, &key, now, most - done).max(1);
                }
            }
        }
        done
    }

    /// Removes up to `most` expired fields of a key, the longest expired first if many expire. Returns their number.
    pub(crate) fn expire_fields(&mut self, db: usize, key: &Key<'_>, now: i64, most: usize) -> usize {
        let mut names = ArgsBuf::default();
        if let Some(timed) = self.dbs[db].value(key).and_then(Value::timed) {
            timed.for_each_overdue(now, most, &mut |name| names.push(name));
        }
        self.remove_expired_fields(db, key, names.args())
    }

    /// Removes these fields of a key, which have expired. Returns how many were there.
    pub fn remove_expired_fields(&mut self, db: usize, key: &Key<'_>, fields: Args<'_>) -> usize {
        // A cut writes the value before it lets anybody change it.
        if fields.is_empty() {
            return 0;
        }
        let value: &mut dyn Subkeys = match self.dbs[db].value_mut(key) {
            Some(ValueMut::Hash(hash)) => {
                self.inverses.changed(db, key.bytes, || Image::of_fields(hash, fields));
                hash
            }
            Some(ValueMut::Set(set)) => {
                self.inverses.changed(db, key.bytes, || Image::of_members(set, fields.iter()));
                set
            }
            _ => return 0,
        };
        let words = value.vocabulary();
        let mut removed = Vec::new();
        for field in fields.iter().filter(|field| value.remove(field)) {
            removed.push(field);
            if self.effects.enabled {
                self.effects.push(db, None, [words.remove_command, key.bytes, field].into_iter());
            }
        }
        let is_empty = value.is_empty();
        if removed.is_empty() {
            return 0;
        }
        (self.settings.fields_removed)(db, key.bytes, &mut fields.iter());
        self.dbs[db].list_fields(key);
        self.stats.expired_fields += removed.len() as u64;
        if self.notifies(words.class) {
            self.push_subkey_event(words.class, words.expired_event, db, key.bytes, &mut removed.iter().copied());
        }
        if is_empty && let Some(entry) = self.dbs[db].take(key) {
            self.discard(db, entry);
            if self.notifies(NotifyFlags::GENERIC) {
                self.push_event(NotifyFlags::GENERIC, "del", db, key.bytes);
            }
        }
        self.signal_changed(db, key.bytes, None);
        removed.len()
    }
}
