//! Removes fields of hashes that have expired: those that a command names, and, in the active expiry cycle, all others.
//!
//! Each database indexes its hashes by their earliest field expiry, so the cycle visits only hashes that have something to
//! remove. Work is limited by the number of fields.
//!
//! Replicas and the append-only file get an HDEL for each field, as from redis-server. A hash is deleted with its last field.

use super::{IsLocked, Key, ValueMut};
use crate::command::{Args, ArgsBuf};
use crate::settings::{NotifyFlags, Replica};
use crate::shard::Shard;
use crate::undo::Image;
use crate::value::Hash;

impl Shard {
    /// Removes up to about `most` expired fields of all databases, skipping locked keys and large ones that a cut has yet to
    /// write. Returns the number removed, plus one for each skipped hash.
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
                if is_locked(&name) || self.owes_large(&name) {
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

    /// Removes up to `most` expired fields of a hash, the longest expired first if the hash is large. Returns their number.
    pub(crate) fn expire_fields(&mut self, db: usize, key: &Key<'_>, now: i64, most: usize) -> usize {
        let mut names = ArgsBuf::default();
        if let Some(ValueMut::Hash(Hash::Timed(timed))) = self.dbs[db].value_mut(key) {
            timed.for_each_overdue(now, most, &mut |name| names.push(name));
        }
        self.remove_expired_fields(db, key, names.args())
    }

    /// Removes these fields of a hash, which have expired. Returns how many were there.
    pub fn remove_expired_fields(&mut self, db: usize, key: &Key<'_>, fields: Args<'_>) -> usize {
        // A cut writes the hash before it lets anybody change it.
        if fields.is_empty() {
            return 0;
        }
        let Some(ValueMut::Hash(hash)) = self.dbs[db].value_mut(key) else { return 0 };
        self.inverses.changed(db, key.bytes, || Image::of_fields(hash, fields));
        let mut removed = Vec::new();
        for field in fields.iter().filter(|field| hash.remove(field)) {
            removed.push(field);
            if self.effects.enabled {
                self.effects.push(db, None, [b"HDEL", key.bytes, field].into_iter());
            }
        }
        let is_empty = hash.is_empty();
        if removed.is_empty() {
            return 0;
        }
        (self.settings.fields_removed)(db, key.bytes, &mut fields.iter());
        self.dbs[db].list_fields(key);
        self.stats.expired_fields += removed.len() as u64;
        if self.notifies(NotifyFlags::HASH) {
            self.push_hash_event("hexpired", db, key.bytes, &mut removed.iter().copied());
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
