//! The statistics of a shard's keyspace, for INFO and MEMORY.

use super::search;
use kvshard::Shard;
use kvshard::keyspace::Db;
use kvshard::keyspace::dictionaries::CompressedFacts;
use kvshard::shard::Stats;

/// Facts for INFO and MEMORY about one core's part of the keyspace.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeyspaceFacts {
    pub databases: Vec<DatabaseFacts>,
    /// Excludes commands that ran over several shards.
    pub stats: Stats,
    /// Bytes of the tables themselves, without the entries.
    pub table_bytes: usize,
    /// Objects waiting to be freed incrementally, and objects freed that way since startup.
    pub trash_pending: usize,
    pub trash_freed: u64,
    pub compressed: CompressedFacts,
    /// Number of keys tracked for client-side caching, and number of (key, client) pairs.
    pub tracked: (usize, usize),
    pub indexes: Vec<search::IndexFacts>,
}

/// One database, on one core or on all.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct DatabaseFacts {
    pub keys: usize,
    /// Keys with an expiry, and their average time to live, milliseconds.
    pub expires: usize,
    pub average_ttl_ms: i64,
    /// Hashes that have fields with an expiry.
    pub timed_keys: usize,
    /// Bytes of the table itself, without the entries.
    pub table_bytes: usize,
}

impl DatabaseFacts {
    fn of(db: &Db) -> Self {
        DatabaseFacts {
            keys: db.len(),
            expires: db.volatile(),
            average_ttl_ms: db.avg_ttl_ms,
            timed_keys: db.timed_keys(),
            table_bytes: db.table_bytes(),
        }
    }

    /// The facts of two cores; the average time to live is weighted by the number of keys that expire.
    pub(crate) fn joined(self, other: Self) -> Self {
        let expires = self.expires + other.expires;
        let ttl_sum = |facts: Self| i128::from(facts.average_ttl_ms) * facts.expires as i128;
        DatabaseFacts {
            keys: self.keys + other.keys,
            expires,
            average_ttl_ms: if expires == 0 { 0 } else { ((ttl_sum(self) + ttl_sum(other)) / expires as i128) as i64 },
            timed_keys: self.timed_keys + other.timed_keys,
            table_bytes: self.table_bytes + other.table_bytes,
        }
    }
}

impl KeyspaceFacts {
    pub(crate) fn of(shard: &Shard) -> Self {
        KeyspaceFacts {
            databases: shard.dbs().iter().map(DatabaseFacts::of).collect(),
            stats: shard.stats,
            table_bytes: shard.dbs().iter().map(|db| db.table_bytes()).sum(),
            trash_pending: shard.trash.pending(),
            trash_freed: shard.trash.freed,
            compressed: shard.dictionaries.facts(),
            tracked: (shard.tracking.keys(), shard.tracking.items()),
            indexes: search::facts(shard),
        }
    }
}
