//! Putting the records of an RDB file into a shard.
//!
//! Decides for each key as redis-server does: whether it has expired, what its access clock becomes, and what happens if the key
//! exists already. Does not know where the records come from.

use crate::codec::rdb::file::{Access, Cause, FileError, Record};
use crate::codec::rdb::{CodecError, ValueLimits};
use crate::keyspace::compression::ColdValues;
use crate::keyspace::dictionaries::{Dictionaries, Train};
use crate::keyspace::feed::FeedEvent;
use crate::keyspace::{Db, OwnedEntry};
use crate::settings::Removal;
use crate::shard::{Shard, Stats};
use crate::value::stream::Log;
use kvheap::Account;
use std::borrow::Cow;

/// How records are loaded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LoadRules {
    /// Expired keys are loaded too: commands follow in the file that may need them.
    pub keeps_expired: bool,
    /// Whether a record may replace an existing key. If not, that is an error.
    pub replaces: bool,
}

/// The result for one record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Taken {
    Loaded,
    /// The key had expired and was not loaded.
    Expired,
    /// The value was a collection without elements, which older versions of Redis could write. It was not loaded.
    Empty,
}

/// Why a record cannot be loaded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LoadFault {
    Record(FileError),
    Duplicate { db: usize, key: Vec<u8> },
    TierFull,
}

impl std::fmt::Display for LoadFault {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            LoadFault::Record(error) => write!(f, "{error}"),
            LoadFault::Duplicate { db, key } => write!(f, "RDB has duplicated key '{}' in DB {db}", key.escape_ascii()),
            LoadFault::TierFull => write!(f, "neither tiering-dir nor maxmemory has room for the primary's data"),
        }
    }
}

/// Turns records into entries, on any thread.
pub struct RecordDecoder {
    pub limits: ValueLimits,
    /// `None`: values stay plain.
    pub train: Option<Train>,
    /// Bytes for which the memory has room. Unless this is 0, strings and shorter lists stay plain.
    pub plain_room: u64,
}

impl RecordDecoder {
    /// The record's entry, as compressed as a cold one. `None`: see [`Taken::Empty`]. `earlier`: as for [`Record::entry_behind`].
    pub fn decode(
        &self,
        record: &Record<'_>,
        earlier: Vec<Log>,
        dictionaries: &mut Dictionaries,
        stats: &mut Stats,
    ) -> Result<Option<OwnedEntry>, FileError> {
        let _account = Account::Data.enter();
        let mut cold = self.train.map(|train| ColdValues::loading(dictionaries, stats, train));
        let mut room = self.plain_room;
        let mut first_plain = 0;
        match record.entry_behind(earlier, &self.limits, &mut |list, index| {
            let Some(cold) = &mut cold else { return };
            room = room.saturating_sub(list.stored_chunk(index).map_or(0, |chunk| chunk.heap_bytes() as u64));
            if room == 0 {
                for plain in std::mem::replace(&mut first_plain, index + 1)..=index {
                    cold.loaded_chunk(list, plain);
                }
            }
        }) {
            Ok(mut entry) => {
                if let Some(cold) = cold.as_mut().filter(|_| self.plain_room == 0) {
                    cold.loaded_string(&mut entry);
                }
                Ok(Some(entry))
            }
            Err(FileError { cause: Cause::Value(CodecError::Empty), .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// A key whose record has been decoded.
pub struct DecodedKey<'a> {
    pub key: Cow<'a, [u8]>,
    pub access: Option<Access>,
    /// As [`RecordDecoder::decode`] returns it.
    pub entry: Option<OwnedEntry>,
}

impl Shard {
    /// Begins to load a second data set. Clients see the present one until [`Shard::take_beside`].
    pub fn begin_beside(&mut self) {
        self.discard_beside();
        self.beside = Some(self.dbs.iter().map(Db::empty_like).collect());
    }

    /// Replaces the databases by the second data set, as if SWAPDB had exchanged each.
    pub fn take_beside(&mut self, now: i64) {
        let count = self.dbs.len();
        self.dbs.extend(self.beside.take().into_iter().flatten());
        (count..self.dbs.len()).for_each(|other| self.swap_dbs(other - count, other, now));
        (count..self.dbs.len()).for_each(|db| self.feed_databases(FeedEvent::Flushed { db }));
        self.dbs.split_off(count).into_iter().for_each(|db| self.discard_db(db));
    }

    pub fn discard_beside(&mut self) {
        for (number, db) in self.beside.take().into_iter().flatten().enumerate() {
            self.feed_databases(FeedEvent::Flushed { db: self.dbs.len() + number });
            self.trash.discard_db(db);
        }
    }

    /// The database into which a key of database number `db` is loaded: that of the second data set, if one is being loaded.
    fn load_target(&mut self, db: usize) -> &mut Db {
        &mut self.beside.as_mut().unwrap_or(&mut self.dbs)[db]
    }

    /// Prefetches the memory that [`Shard::load`] needs for the record's key.
    pub fn prefetch_load(&mut self, db: usize, record: &Record<'_>) {
        let key = self.hasher.key(&record.key);
        self.load_target(db).prefetch(&key);
    }

    /// Loads one key into database `db`, or into the second data set if one is being loaded. There are no signals to clients that
    /// watch the key or are blocked on it, no keyspace events and no effects; only the feed reports the key.
    pub fn load(
        &mut self,
        db: usize,
        record: &Record<'_>,
        decoder: &RecordDecoder,
        rules: LoadRules,
        now: i64,
    ) -> Result<Taken, LoadFault> {
        let entry = decoder.decode(record, Vec::new(), &mut self.dictionaries, &mut self.stats).map_err(LoadFault::Record)?;
        self.load_decoded(db, DecodedKey { key: Cow::Borrowed(&record.key), access: record.access, entry }, rules, now)
    }

    /// As [`Shard::load`], for a record that was decoded elsewhere.
    #[inline]
    pub fn load_decoded(&mut self, db: usize, record: DecodedKey<'_>, rules: LoadRules, now: i64) -> Result<Taken, LoadFault> {
        let _account = Account::Data.enter();
        let Some(mut entry) = record.entry else { return Ok(Taken::Empty) };
        if !rules.keeps_expired && entry.expiry().is_some_and(|at_ms| at_ms < now) {
            (self.settings.removed)(Removal::NotLoaded, db, &record.key);
            return Ok(Taken::Expired);
        }
        entry.set_access(self.loaded_access(record.access, now));
        self.schemas.fit_entry(&mut entry, &self.settings, self.hasher.state());
        entry.extension_mut().into_iter().for_each(|value| value.bind(&record.key, self.hasher.links()));
        let key = self.hasher.key(&record.key);
        let replaced = self.load_target(db).put(&key, entry);
        match (&mut self.feed, &self.beside) {
            (Some(feed), Some(beside)) => feed.key_changed(self.dbs.len() + db, &beside[db], key.bytes),
            _ => self.feed_key(db, key.bytes),
        }
        match replaced {
            Some(_) if !rules.replaces => Err(LoadFault::Duplicate { db, key: record.key.to_vec() }),
            replaced => {
                replaced.into_iter().for_each(|old| self.trash.discard(old));
                Ok(Taken::Loaded)
            }
        }
    }

    /// The access clock of a loaded entry: from the file, if the file has what the eviction policy uses.
    fn loaded_access(&self, access: Option<Access>, now: i64) -> u32 {
        let fresh = self.fresh_access(now);
        match (self.settings.maxmemory_policy.is_lfu(), access) {
            (true, Some(Access::Frequency(frequency))) => fresh & !0xFF | u32::from(frequency),
            (false, Some(Access::IdleSeconds(idle))) => fresh.wrapping_sub(idle as u32) & 0xFF_FFFF,
            _ => fresh,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::rdb::Compression;
    use crate::codec::rdb::file::{Records, encode_record};
    use crate::keyspace::access::lru_idle_seconds;
    use crate::keyspace::{KeyHasher, Value};
    use crate::settings::{EvictionPolicy, Settings};

    const NOW: i64 = 1_700_000_000_000;

    /// A batch with one key `k`.
    fn batch(value: Value<'_>, expiry: Option<i64>, access: Option<Access>) -> Vec<u8> {
        // An offset and a dialect.
        let mut batch = vec![0; 9];
        encode_record(b"k", value, expiry, access, Compression::None, &mut batch);
        batch
    }

    fn load(shard: &mut Shard, batch: &[u8], rules: LoadRules) -> Result<Taken, LoadFault> {
        let limits = ValueLimits::new(&shard.settings, shard.hasher.state());
        let record = Records::new(batch).next().expect("a record").expect("a sound one");
        shard.load(1, &record, &RecordDecoder { limits, train: None, plain_room: 0 }, rules, NOW)
    }

    fn shard(policy: EvictionPolicy) -> Shard {
        let settings = Settings { maxmemory_policy: policy, ..Settings::default() };
        Shard::new(KeyHasher::new([1, 2, 3, 4], 1), 2, settings, 1)
    }

    #[test]
    fn expired_keys_are_left_out_unless_commands_follow() {
        let mut shard = shard(EvictionPolicy::NoEviction);
        let batch = batch(Value::Integer(1), Some(NOW - 1), None);
        assert_eq!(load(&mut shard, &batch, LoadRules::default()), Ok(Taken::Expired));
        assert!(shard.dbs[1].is_empty());
        assert_eq!(load(&mut shard, &batch, LoadRules { keeps_expired: true, ..LoadRules::default() }), Ok(Taken::Loaded));
        assert_eq!(shard.dbs[1].len(), 1);
    }

    #[test]
    fn a_key_that_is_there_is_an_error_or_replaced() {
        let mut shard = shard(EvictionPolicy::NoEviction);
        let [first, second] = [1, 2].map(|number| batch(Value::Integer(number), None, None));
        assert_eq!(load(&mut shard, &first, LoadRules::default()), Ok(Taken::Loaded));
        let fault = load(&mut shard, &second, LoadRules::default()).expect_err("it is there");
        assert_eq!(fault.to_string(), "RDB has duplicated key 'k' in DB 1");
        assert_eq!(load(&mut shard, &first, LoadRules { replaces: true, ..LoadRules::default() }), Ok(Taken::Loaded));
        assert_eq!(shard.dbs[1].len(), 1);
    }

    #[test]
    fn access_clocks_are_taken_over_where_the_policy_keeps_them() {
        let key = |shard: &Shard| shard.dbs[1].access(&shard.hasher.key(b"k")).expect("loaded");
        let mut lru = shard(EvictionPolicy::AllkeysLru);
        let idle = batch(Value::Integer(1), None, Some(Access::IdleSeconds(77)));
        load(&mut lru, &idle, LoadRules::default()).expect("loaded");
        assert_eq!(lru_idle_seconds(key(&lru), NOW), 77);
        let mut lfu = shard(EvictionPolicy::AllkeysLfu);
        load(&mut lfu, &batch(Value::Integer(1), None, Some(Access::Frequency(99))), LoadRules::default()).expect("loaded");
        assert_eq!(key(&lfu) & 0xFF, 99);
        load(&mut lfu, &idle, LoadRules { replaces: true, ..LoadRules::default() }).expect("loaded");
        assert_eq!(key(&lfu), lfu.fresh_access(NOW));
    }
}
