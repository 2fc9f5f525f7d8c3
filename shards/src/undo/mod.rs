//! Rolling back the changes that commands have made to a shard.
//!
//! A script may turn out to need a key of another shard after it has already changed keys. So before each of its commands, the
//! part of a value that the command may change is kept as an [`Image`]; [`Undo::take_back`] restores these in reverse order.
//! Where there is no image the value is copied, once per run, or refused if it is too large for that.

mod image;

pub use image::{Image, ImageOf, Recorder};

use crate::command::{Args, Flags, KeyAccess, KeyUse, Spec};
use crate::keyspace::entry::Entry;
use crate::keyspace::waiters::{DbKey, Sought};
use crate::keyspace::watch::Mark;
use crate::keyspace::{Db, Key, OwnedEntry};
use crate::shard::Shard;
use hashbrown::{HashMap, HashSet};
use kvheap::Account;

/// The largest value that is copied, by [`Value::copy_weight`](crate::keyspace::Value::copy_weight): a few microseconds.
const COPIED_WEIGHT_MAX: usize = 512;
/// The images of one run, bytes. A script may loop for ever.
const IMAGES_BYTES_MAX: usize = 4 << 20;

struct Kept {
    watchers: Vec<Mark>,
    /// `None`: the key did not exist.
    header: Option<Header>,
    /// For the key's first changes, in order.
    images: Vec<Image>,
    /// The entry after those changes, if any, once a command has had no image.
    copy: Option<Option<OwnedEntry>>,
}

/// What an entry has beside key and value.
struct Header {
    expiry: Option<i64>,
    expires_here: bool,
    access: u32,
}

/// The original state of the changed keys.
pub struct Undo {
    kept: HashMap<DbKey, Kept>,
    room_bytes: usize,
}

impl Default for Undo {
    fn default() -> Self {
        Undo { kept: HashMap::default(), room_bytes: IMAGES_BYTES_MAX }
    }
}

impl Undo {
    /// Keeps what a command in database `db` may change of one of its keys. False: that is too much, and the command must not run.
    pub fn keep(&mut self, shard: &Shard, db: usize, (spec, args): (&Spec, Args<'_>), used: KeyUse, now: i64) -> bool {
        let _account = Account::Scripts.enter();
        let name = args.at(used.index);
        let key = shard.hasher.key(name);
        // Any command may remove what has expired.
        let is_overdue = shard.is_overdue(db, &key, now);
        if (only_reads(spec, used) && !is_overdue) || self.kept.get(&Sought(db, name)).is_some_and(|kept| kept.copy.is_some()) {
            return true;
        }
        let entry = shard.dbs[db].find(&key);
        let recorder =
            entry.filter(|_| !is_overdue).map(|entry| Recorder::new(entry.value(), used.index, now, &mut self.room_bytes));
        let image = recorder.and_then(|mut recorder| spec.before_image?(&mut recorder, args));
        if image.is_none() && entry.is_some_and(|entry| entry.value().copy_weight() > COPIED_WEIGHT_MAX) {
            return false;
        }
        let kept = self.kept.entry((db, name.into())).or_insert_with(|| Kept {
            watchers: shard.watch.marks_of(db, name),
            header: entry.map(|entry| Header {
                expiry: entry.expiry(),
                expires_here: entry.expires_here(),
                access: entry.access(),
            }),
            images: Vec::new(),
            copy: None,
        });
        match image {
            Some(image) => kept.images.push(image),
            None => kept.copy = Some(entry.map(copy_of)),
        }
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
            let database = &mut shard.dbs[db];
            let replaced = before.copy.and_then(|copy| match copy {
                // Copied once more, as the kept blocks are in the scripts' account.
                Some(copy) => database.put(&key, copy_of(copy.entry())),
                None => database.take(&key),
            });
            replaced.into_iter().for_each(|entry| shard.trash.discard(entry));
            for image in before.images.iter().rev() {
                database
                    .value_mut(&key)
                    .into_iter()
                    .for_each(|value| image.restore(value, &shard.settings, shard.hasher.state()));
            }
            before.header.into_iter().for_each(|header| header.restore(database, &key));
            shard.feed_key(db, &name);
        }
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
mod tests {
    use super::*;
    use crate::command::key_uses;
    use crate::family::testing::{Session, lookup, words};
    use crate::keyspace::tracking::{News, Reader};
    use crate::keyspace::{ClientId, Value};
    use crate::random::Random;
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
    fn a_large_value_is_refused_only_without_an_image() {
        let mut s = collections(2 * COPIED_WEIGHT_MAX);
        for line in WITH_IMAGES {
            assert!(run(&mut s, &mut Undo::default(), &line.replace('?', "3")).is_some(), "{line}");
        }
        for line in ["DEL s", "EXPIRE h 0", "LMOVE l l LEFT RIGHT"] {
            assert_eq!(run(&mut collections(2 * COPIED_WEIGHT_MAX), &mut Undo::default(), line), None, "{line}");
        }
    }

    #[test]
    fn the_images_of_a_loop_are_bounded() {
        for (len, goes_on) in [(10, true), (2 * COPIED_WEIGHT_MAX, false)] {
            let mut s = collections(len);
            let mut undo = Undo::default();
            assert_eq!((0..50_000).all(|_| run(&mut s, &mut undo, "HINCRBY h 1 1").is_some()), goes_on);
            undo.take_back(&mut s.shard);
            assert_eq!(s.run("HINCRBY h 1 0"), ":1");
        }
    }

    /// Each `?` becomes a number.
    const WITH_IMAGES: &[&str] = &[
        "HSET h ? a ? b",
        "HMSET h ? a",
        "HSETNX h ? a",
        "HINCRBY h ? ?",
        "HINCRBYFLOAT h ? 0.5",
        "HDEL h ? ? ?",
        "SADD s m? m?",
        "SREM s m? m? m?",
        "SMOVE s t m?",
        "SMOVE t s m?",
        "ZADD z GT CH ? ? ? ?",
        "ZINCRBY z ? ?",
        "ZREM z ? ? ?",
        "ZPOPMIN z",
        "ZPOPMAX z ?",
        "ZREMRANGEBYRANK z ? ?",
        "ZREMRANGEBYSCORE z (? ?",
        "ZREMRANGEBYLEX z [? [?",
        "LPUSH l ? ?",
        "RPUSH l ?",
        "LPUSHX l ?",
        "RPUSHX l ?",
        "LPOP l ?",
        "RPOP l",
        "LMOVE l m LEFT RIGHT",
        "RPOPLPUSH m l",
        "LREM l ? ?",
        "LTRIM l ? -1",
        "LTRIM l 0 ?",
        "XADD x * f ?",
        "XDEL x ? ?",
        "XTRIM x MINID ?",
        "XADD x MAXLEN ~ ? * g ?",
        "XADD x MAXLEN ? ? f v",
        "EXPIRE h ?",
        "PEXPIRE l ?",
        "PERSIST z",
        "EXPIREAT s ?000000000",
        "PEXPIREAT x ?000000000000",
    ];
    const OTHERS: &[&str] =
        &["DEL l", "SET s 1", "HPEXPIRE h ? FIELDS 1 ?", "LMOVE l l LEFT RIGHT", "LTRIM l ? ?", "RENAME z x", "HSET l ? ?"];

    /// A table, or a value of several chunks, of each type.
    fn collections(len: usize) -> Session {
        let mut s = Session::new();
        let long = "x".repeat(300);
        s.shard.settings.list_max_listpack_size = 4;
        s.shard.settings.stream_node_max_entries = 3;
        for word in (1..=len).map(|number| number.to_string()).chain([long]) {
            for line in ["HSET h ? ?", "SADD s m?", "ZADD z 1 ?", "ZADD z ? ?", "RPUSH l ? ?", "XADD x ? f ?"] {
                s.run(&line.replace('?', &word));
            }
        }
        s.run("EXPIRE z 100");
        s
    }

    fn contents(s: &mut Session) -> Vec<String> {
        let keys = ["h", "s", "t", "z", "l", "m", "x"]
            .into_iter()
            .flat_map(|key| [format!("PTTL {key}"), format!("OBJECT ENCODING {key}")]);
        let fields = (-3..15).flat_map(|field| [format!("HGET h {field}"), format!("HPTTL h FIELDS 1 {field}")]);
        let values =
            ["HLEN h", "SORT s ALPHA", "ZRANGE z 0 -1 WITHSCORES", "LRANGE l 0 -1", "XRANGE x - +", "DUMP x"].map(str::to_owned);
        keys.chain(fields).chain(values).map(|line| s.run(&line)).collect()
    }

    #[test]
    fn images_restore_the_keys_after_any_commands() {
        let lines = [WITH_IMAGES, OTHERS].concat();
        let mut random = Random::new(1);
        let mut next_line = || {
            let line = lines[random.below(lines.len() as u64) as usize];
            line.split_inclusive('?')
                .map(|part| part.replace('?', &(random.below(18) as i64 - 3).to_string()))
                .collect::<String>()
        };
        for round in 0..3000 {
            let mut s = collections(1 + round % 13);
            (0..10).for_each(|_| _ = s.run(&next_line()));
            let before = contents(&mut s);
            let mut undo = Undo::default();
            let script: Vec<_> = (0..20).map(|_| next_line()).collect();
            assert!(script.iter().all(|line| run(&mut s, &mut undo, line).is_some()));
            undo.take_back(&mut s.shard);
            assert_eq!(contents(&mut s), before, "{script:?}");
            s.shard.dbs[0].check_invariants();
            if let Some(Value::Stream(stream)) = s.shard.dbs[0].value(&s.shard.hasher.key(b"x")) {
                stream.check_invariants();
            }
        }
    }

    #[test]
    fn each_command_with_an_image_is_tried() {
        for command in crate::family::commands().filter(|command| command.spec.before_image.is_some()) {
            let name = format!("{} ", command.spec.name.to_uppercase());
            assert!(WITH_IMAGES.iter().any(|line| line.starts_with(&name)), "{name}");
        }
    }
}
