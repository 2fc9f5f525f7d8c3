//! Records the commands that change a large value after it was copied to another node, so that the copy can be updated rather
//! than sent again.
//!
//! A journal holds only effects on its own key. It omits the key's expiry, as the other node must not remove its copy while
//! commands are in flight. A change that cannot be expressed this way *breaks* the journal. When a key is granted, its journal moves
//! with it; if the journal stays behind, any change to the key breaks it too.

use super::waiters::{DbKey, Sought};
use super::{Db, KeyHasher, Value};
use crate::command::{Divide, Group, KeyAccess, Spec, key_uses};
use crate::effects::{Effect, Effects};
use hashbrown::HashMap;
use kvheap::Account;

/// A journal breaks if its pending commands exceed this size.
const BYTES_MAX: usize = 64 << 20;

#[derive(Default)]
pub struct Journal {
    /// Commands not yet sent to the other node. `None`: the journal is broken, and the value must be copied again.
    pub commands: Option<Effects>,
    /// Number of times that copying the value has started.
    pub copies: u32,
}

/// The journals of a shard.
#[derive(Default)]
pub struct Journals {
    by_key: HashMap<DbKey, Journal>,
    /// Set while a command runs whose effects will go to [`Journals::add`], so that its changes do not break journals.
    pub(crate) awaits_effects: bool,
}

impl Journals {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    /// Starts an empty journal, as copying of the key's current value begins.
    pub fn begin(&mut self, key: &DbKey) {
        let journal = self.by_key.entry(key.clone()).or_default();
        *journal = Journal { commands: Some(Effects::default()), copies: journal.copies + 1 };
    }

    pub fn get(&mut self, db: usize, key: &[u8]) -> Option<&mut Journal> {
        self.by_key.get_mut(&Sought(db, key))
    }

    pub fn take(&mut self, db: usize, key: &[u8]) -> Option<(DbKey, Journal)> {
        if self.is_empty() { None } else { self.by_key.remove_entry(&Sought(db, key)) }
    }

    /// Inserts journals that were [taken](Journals::take).
    pub fn install(&mut self, journals: Vec<(DbKey, Journal)>) {
        self.by_key.extend(journals);
    }

    pub fn into_keys(self) -> impl Iterator<Item = DbKey> {
        self.by_key.into_keys()
    }

    #[inline]
    pub(crate) fn changed(&mut self, db: usize, key: &[u8]) {
        if !self.is_empty() && !self.awaits_effects {
            self.break_off(db, key);
        }
    }

    pub(crate) fn break_off(&mut self, db: usize, key: &[u8]) {
        self.get(db, key).into_iter().for_each(|journal| journal.commands = None);
    }

    /// Whether the command only reads values or changes them in place.
    pub(crate) fn can_follow(spec: &Spec) -> bool {
        let is_in_place = |access: KeyAccess| access.has(KeyAccess::RW) || access.has(KeyAccess::RO);
        !spec.spans_databases && !spec.keys.is_empty() && spec.keys.iter().all(|key| is_in_place(key.access))
    }

    /// Adds an effect of the command `by`, which has just run on `db`.
    pub(crate) fn add(&mut self, by: &Spec, effect: Effect<'_>, db: &Db, hasher: &KeyHasher) {
        let _account = Account::Saves.enter();
        let (mut ranges, mut uses) = (Vec::new(), Vec::new());
        let args = effect.args(&mut ranges);
        let mut writer = Writer { journals: self, group: by.group, number: effect.db, db, hasher };
        match effect.spec.filter(|spec| key_uses(spec, args, &mut uses).is_ok() && uses.len() > 1) {
            None => writer.write(args.at(uses.first().map_or(1, |used| used.index)), &args.iter().collect::<Vec<_>>()),
            Some(Spec { divide: Some(divide), .. }) => divide(&mut writer, args),
            Some(_) => {
                for used in uses.iter().filter(|used| !used.access.has(KeyAccess::RO)) {
                    self.break_off(effect.db, args.at(used.index));
                }
            }
        }
    }
}

/// Writes one command's effects to the journals of its keys.
struct Writer<'a> {
    journals: &'a mut Journals,
    group: Group,
    /// The index of `db`.
    number: usize,
    db: &'a Db,
    hasher: &'a KeyHasher,
}

impl Writer<'_> {
    fn write(&mut self, key: &[u8], command: &[&[u8]]) {
        let Some(Journal { commands: Some(commands), .. }) = self.journals.get(self.number, key) else { return };
        let entry = self.db.find(&self.hasher.key(key));
        // SET, HSETEX and SADDEX carry a value and its expiry in one command.
        let may_have_times = entry.is_some_and(|entry| match entry.value() {
            value @ (Value::Hash(_) | Value::Set(_)) => value.timed().is_some(),
            _ => self.group == Group::String && entry.has_expiry(),
        });
        if may_have_times || commands.bytes_len() > BYTES_MAX {
            return self.journals.break_off(self.number, key);
        }
        // A generic (any-type) command that keeps the key can only have changed its expiry.
        if self.group != Group::Generic || entry.is_none() {
            commands.push(self.number, None, command.iter().copied());
        }
    }
}

impl Divide for Writer<'_> {
    fn held(&self, name: &[u8]) -> Option<Value<'_>> {
        self.db.value(&self.hasher.key(name))
    }

    fn push(&mut self, args: &[&[u8]]) {
        self.write(args[1], args);
    }
}

#[cfg(test)]
mod tests {
    use crate::family::testing::{Session, shown_effects};

    /// The journal of the key "k" after `change`; `None` if it is broken.
    fn journal(before: &[&str], change: &str) -> Option<String> {
        let mut s = Session::new();
        before.iter().for_each(|line| _ = s.run(line));
        s.shard.begin_recording();
        s.shard.journals.begin(&(0, b"k"[..].into()));
        assert!(!s.run(change).starts_with('-'), "{change}");
        Some(shown_effects(s.shard.journals.get(0, b"k")?.commands.as_ref()?).join("; "))
    }

    #[test]
    fn changes_in_place_are_followed() {
        let lists = &["RPUSH k a b", "RPUSH other c"][..];
        for (before, change, wanted) in [
            (lists, "BLPOP none k 0", "LPOP k"),
            (lists, "LMOVE other k LEFT RIGHT", "RPUSH k c"),
            (lists, "RPOPLPUSH k other", "RPOP k"),
            (lists, "SORT k ALPHA STORE other", ""),
            (&["SADD k 1"], "SINTERSTORE other k", ""),
            (&["PFADD k 1"], "PFMERGE other k", ""),
            (lists, "EXPIRE k 100", ""),
            (lists, "EXPIRE k -1", "DEL k"),
            (&["SADD k 1"], "SPOP k", "SREM k 1"),
            (&["SET k v EX 100"], "SETBIT k 100 1", "SETBIT k 100 1"),
            (&["XADD k 1 f v", "XGROUP CREATE k g 0"], "XGROUP DESTROY k g", "XGROUP DESTROY k g"),
        ] {
            assert_eq!(journal(before, change).as_deref(), Some(wanted), "{change}");
        }
        let read = journal(&["XADD k 1 f v", "XGROUP CREATE k g 0"], "XREADGROUP GROUP g me NOACK STREAMS k >");
        assert!(read.is_some_and(|read| read.contains("XGROUP SETID k g 1-0")));
    }

    #[test]
    fn other_changes_break_the_journal() {
        for change in ["RENAME other k", "RENAME k other", "MOVE k 1", "DEL k", "SET k v EX 9", "HEXPIRE k 9 FIELDS 1 f"] {
            assert_eq!(journal(&["HSET k f v", "SET other 1"], change), None, "{change}");
        }
    }
}
