//! Rolling back the changes that commands have made to a shard.
//!
//! A script may turn out to need a key of another shard after it has already changed keys. So before each of its commands, the
//! keys that the command may change are copied; [`Undo::take_back`] restores them. Cost: one copy of each key's value per script
//! run. Values too large to copy cheaply are refused.

use crate::command::{Args, Flags, KeyAccess, KeyUse, Spec};
use crate::keyspace::OwnedEntry;
use crate::keyspace::entry::Entry;
use crate::keyspace::waiters::{DbKey, Sought};
use crate::keyspace::watch::Mark;
use crate::shard::Shard;
use hashbrown::{HashMap, HashSet};
use kvheap::Account;

/// The largest value that is copied, by [`Value::copy_weight`](crate::keyspace::Value::copy_weight): a few microseconds.
const COPIED_WEIGHT_MAX: usize = 512;

struct Kept {
    /// `None`: the key did not exist.
    entry: Option<OwnedEntry>,
    watchers: Vec<Mark>,
}

/// The original state of the changed keys.
#[derive(Default)]
pub struct Undo {
    kept: HashMap<DbKey, Kept>,
}

impl Undo {
    /// Copies the key of a command in database `db` if the command may change it. False: the value is too large, and the command must not run.
    pub fn keep(&mut self, shard: &Shard, db: usize, (spec, args): (&Spec, Args<'_>), used: KeyUse, now: i64) -> bool {
        let _account = Account::Scripts.enter();
        let name = args.at(used.index);
        let key = shard.hasher.key(name);
        // A command that reads an expired key removes it.
        if (only_reads(spec, used) && !shard.is_overdue(db, &key, now)) || self.kept.contains_key(&Sought(db, name)) {
            return true;
        }
        let entry = shard.dbs[db].find(&key);
        if entry.is_some_and(|entry| entry.value().copy_weight() > COPIED_WEIGHT_MAX) {
            return false;
        }
        let copy = entry.map(copy_of);
        self.kept.insert((db, name.into()), Kept { entry: copy, watchers: shard.watch.marks_of(db, name) });
        true
    }

    /// Makes the pending invalidations of the changed keys reach the writer too, despite NOLOOP. After a rollback it would otherwise
    /// keep a value that the shard no longer tracks.
    pub fn disown_changes(&self, shard: &mut Shard) {
        if shard.tracking.is_used() || shard.tracking.has_news() {
            let names: HashSet<&[u8]> = self.kept.keys().map(|(_, name)| &**name).collect();
            shard.tracking.disown_changes(|key| names.contains(key));
        }
    }

    /// Restores all keys. For WATCH they count as unchanged.
    pub fn take_back(self, shard: &mut Shard) {
        let _account = Account::Data.enter();
        self.disown_changes(shard);
        let mut kept: Vec<_> = self.kept.into_iter().collect();
        if shard.feed.is_some() {
            // The order of the events must not depend on that of a hash map.
            kept.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
        }
        for ((db, name), before) in kept {
            let key = shard.hasher.key(&name);
            shard.watch.restore(db, &name, before.watchers);
            shard.journals.changed(db, &name);
            let now = match before.entry {
                // Copied once more, as the kept blocks are in the scripts' account.
                Some(before) => shard.dbs[db].put(&key, copy_of(before.entry())),
                None => shard.dbs[db].take(&key),
            };
            now.into_iter().for_each(|entry| shard.trash.discard(entry));
            shard.feed_key(db, &name);
        }
    }
}

fn copy_of(entry: Entry<'_>) -> OwnedEntry {
    let mut copy = entry.value().to_entry(entry.key(), entry.expiry());
    copy.set_access(entry.access());
    copy.set_expires_here(entry.expires_here());
    copy
}

/// The key specs of XREADGROUP say "read only", as in Redis, though it changes its group.
fn only_reads(spec: &Spec, used: KeyUse) -> bool {
    let writes_another = || spec.keys.iter().any(|key| !key.access.has(KeyAccess::RO));
    used.access.has(KeyAccess::RO) && (!spec.flags.has(Flags::WRITE) || writes_another())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::key_uses;
    use crate::family::testing::{Session, lookup, words};
    use crate::keyspace::ClientId;
    use crate::keyspace::tracking::{News, Reader};
    use crate::settings::Replica;

    /// Runs a command unless it is refused.
    fn run(s: &mut Session, undo: &mut Undo, line: &str) -> Option<String> {
        let args = words(line);
        let command = lookup(args.args()).expect("exists");
        let mut uses = Vec::new();
        assert!(key_uses(&command.spec, args.args(), &mut uses).is_ok());
        uses.iter().all(|used| undo.keep(&s.shard, s.db, (&command.spec, args.args()), *used, s.now)).then(|| s.run(line))
    }

    #[test]
    fn keys_are_as_before() {
        let mut s = Session::new();
        for line in [
            "SET a 1",
            "SET e x PX 50",
            "RPUSH l 1 2",
            "SADD s 1 x",
            "HSET h f v",
            "HSETEX t PX 50 FIELDS 2 f v g w",
            "ZADD z 1 m",
        ] {
            s.run(line);
        }
        s.now += 10;
        let state = |s: &mut Session| {
            [
                "GET a",
                "PTTL e",
                "LRANGE l 0 -1",
                "SMEMBERS s",
                "HGETALL h",
                "HPTTL t FIELDS 2 f g",
                "ZRANGE z 0 -1 WITHSCORES",
                "EXISTS new l2",
            ]
            .map(|line| s.run(line))
        };
        let (before, mut undo) = (state(&mut s), Undo::default());
        for line in [
            "INCR a",
            "APPEND a x",
            "PERSIST e",
            "LMOVE l l2 LEFT LEFT",
            "DEL s",
            "HSET h f w g 1",
            "HSET t f w",
            "HPEXPIRE t 5 FIELDS 1 g",
            "ZINCRBY z 5 m",
            "SET new 1",
            "RENAME new a",
        ] {
            assert!(run(&mut s, &mut undo, line).is_some_and(|reply| !reply.starts_with('-')), "{line}");
        }
        assert_ne!(state(&mut s), before);
        undo.take_back(&mut s.shard);
        assert_eq!(state(&mut s), before);
        let mut undo = Undo::default();
        s.now += 50;
        assert_eq!(run(&mut s, &mut undo, "GET e").as_deref(), Some("$-1"));
        assert_eq!(run(&mut s, &mut undo, "HMGET t f g").as_deref(), Some("*2 $-1 $-1"));
        undo.take_back(&mut s.shard);
        assert_eq!(s.shard.key_count(), 7, "the expired keys are there again");
        s.shard.dbs[0].check_invariants();
    }

    /// Regression: EXEC was refused because a script had changed the key, although the script was rolled back and did something
    /// else on its retry.
    #[test]
    fn who_watches_a_key_does_not_hear_of_it() {
        let mut s = Session::new();
        s.run("MSET a 1 b 1");
        let [one, both] = [ClientId(7), ClientId(8)];
        for (client, key) in [(one, "a"), (both, "a"), (both, "b")] {
            s.shard.watch_key(client, 0, key.as_bytes(), s.now);
        }
        s.run("SET b 2");
        let mut undo = Undo::default();
        ["SET a 2", "SET b 3"].into_iter().for_each(|line| assert!(run(&mut s, &mut undo, line).is_some()));
        let is_broken = |s: &Session| [one, both].map(|client| s.shard.watch_is_broken(client, s.now));
        assert_eq!(is_broken(&s), [true, true]);
        undo.take_back(&mut s.shard);
        assert_eq!(is_broken(&s), [false, true]);
    }

    #[test]
    fn a_replica_still_removes_what_its_client_has_timed() {
        let (mut s, mut undo) = (Session::new(), Undo::default());
        s.shard.settings.replica = Replica::Writable;
        s.run("SET a 1 PX 50");
        run(&mut s, &mut undo, "INCR a");
        undo.take_back(&mut s.shard);
        assert!(s.shard.dbs[0].find(&s.shard.hasher.key(b"a")).is_some_and(|entry| entry.expires_here()));
    }

    #[test]
    fn a_client_that_caches_is_told_of_its_own_change_that_is_taken_back() {
        let (mut s, mut undo) = (Session::new(), Undo::default());
        let reader = Reader { client: s.client, core: Default::default() };
        [b"a", b"b"].into_iter().for_each(|key| s.shard.was_read(key, reader));
        s.run("SET a 1");
        run(&mut s, &mut undo, "SET b 1");
        undo.take_back(&mut s.shard);
        let news = |key: &[u8], by| News::Read { reader, key: key.into(), by };
        assert_eq!(s.shard.tracking.take_news(), [news(b"a", Some(s.client)), news(b"b", None)]);
    }

    #[test]
    fn large_values_are_refused() {
        let mut s = Session::new();
        (0..=COPIED_WEIGHT_MAX).for_each(|member| _ = s.run(&format!("SADD s {member}")));
        assert_eq!(run(&mut s, &mut Undo::default(), "SADD s x"), None);
        assert!(run(&mut s, &mut Undo::default(), "SCARD s").is_some());
    }
}
