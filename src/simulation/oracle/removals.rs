//! Keys and fields that the node removes by itself: the oracle checks that they may go, and removes them too.

use super::{Oracle, REMOVED_HERE};
use crate::core::trace::ExpiredFields;
use crate::observe::{clock, story};
use crate::simulation::history::Effect;
use crate::simulation::state::State;
use crate::simulation::workload::{self};
use kvshard::command::ArgsBuf;
use kvshard::keyspace::Value;
use kvshard::settings::Removal;
use kvshard::value::timed::is_past;

impl Oracle {
    /// Checks and applies the removal of a key that the node has expired, evicted or not loaded.
    pub(super) fn is_removed(&mut self, why: Removal, db: usize, key: &[u8]) {
        if self.learns {
            return self.expired.push((db, key.into()));
        }
        if let Some(known) = self.expired.iter().position(|(of, known)| *of == db && **known == *key) {
            self.expired.swap_remove(known);
            story::note(|| format!("{} in database {db} is removed, as was known", String::from_utf8_lossy(key)));
            return;
        }
        let (of_key, shown) = (self.shard.hasher.key(key), String::from_utf8_lossy(key));
        if self.is_still() && why != Removal::NotLoaded {
            self.faults.push(format!("{shown} in database {db} is removed during a pause"));
        }
        story::note(|| format!("{shown} in database {db} is removed: {why:?}"));
        let expiry = self.shard.dbs()[db].expiry(&of_key);
        let objection = match (why, expiry) {
            // It has expired since the file was written.
            (Removal::NotLoaded, None) => return,
            (_, None) => Some("it is not there"),
            (Removal::Evicted, Some(expiry)) => self.memory.objection(expiry.is_some()),
            (_, Some(expiry)) => expiry.is_none_or(|at| at >= clock::wall_ms()).then_some("its time has not come"),
        };
        if let Some(objection) = objection {
            self.faults.push(format!("{shown} in database {db} is removed: {why:?}, but {objection}; expiry: {expiry:?}"));
        }
        match why {
            Removal::NotLoaded => _ = self.shard.take_entry(db, &of_key),
            Removal::Expired => self.shard.expire(db, &of_key),
            Removal::Evicted => self.shard.evict(db, key),
        }
        let events = self.shard.take_events();
        self.publish(events);
        self.note_removal(db, key, State::default());
    }

    /// Checks and applies the node's removal of expired hash fields.
    pub(super) fn fields_are_removed(&mut self, fields: ExpiredFields) {
        if self.learns {
            return self.expired_fields.push(fields);
        }
        if self.expired_fields.extract_if(.., |known| *known == fields).next().is_some() {
            return;
        }
        let (db, key) = (fields.db, self.shard.hasher.key(&fields.key));
        let shown = format!("{} in database {db} loses the fields {}", workload::text(key.bytes), workload::shown(&fields.names));
        story::note(|| shown.clone());
        let has_expired = |name: &Vec<u8>| {
            let value = self.shard.dbs()[db].value(&key).and_then(Value::subkeys);
            is_past(value.and_then(|value| value.time_of(name)).flatten(), clock::wall_ms())
        };
        if self.is_still() || !fields.names.iter().all(has_expired) {
            self.faults.push(format!("{shown} during a pause, or before their time"));
        }
        self.remove_fields(&fields);
        let events = self.shard.take_events();
        self.publish(events);
        self.note_removal(db, key.bytes, self.state(db, &workload::text(key.bytes)));
    }

    pub(super) fn remove_fields(&mut self, ExpiredFields { db, key, names }: &ExpiredFields) {
        let names = ArgsBuf::from_slices(&names.iter().map(Vec::as_slice).collect::<Vec<_>>());
        self.shard.remove_expired_fields(*db, &self.shard.hasher.key(key), names.args());
        REMOVED_HERE.take();
    }

    /// Records in the history that a key, or a part of it, was removed. `left` is the key's remaining state.
    pub(super) fn note_removal(&mut self, db: usize, key: &[u8], left: State) {
        let at = workload::index_of(db, key).expect("a key of the simulation");
        self.groups += 1;
        let what = format!("{} is removed", String::from_utf8_lossy(key));
        let effect = Effect { group: self.groups, keys: 1 << at, is_answered: false, is_blind: false, what };
        self.history.push(effect, vec![(at, left)]);
    }
}
