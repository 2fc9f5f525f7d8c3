//! The part of the configuration that a shard needs, as plain values; the node keeps it up to date.

use crate::Version;
use crate::codec::rdb::Dialect;
use crate::series_settings::SeriesSettings;

/// Encoding thresholds, eviction and expiry settings. Field names are Redis's directives.
#[derive(Clone, Debug)]
pub struct Settings {
    pub hash_max_listpack_entries: usize,
    pub hash_max_listpack_value: usize,
    pub set_max_intset_entries: usize,
    /// These two only decide what OBJECT ENCODING says.
    pub set_max_listpack_entries: usize,
    pub set_max_listpack_value: usize,
    pub zset_max_listpack_entries: usize,
    pub zset_max_listpack_value: usize,
    /// Negative: size classes -1..-5 (4 to 64 KiB); positive: elements per chunk.
    pub list_max_listpack_size: i32,
    /// Chunks at each end of a list that are not compressed. 0: none is compressed.
    pub list_compress_depth: usize,
    pub hll_sparse_max_bytes: usize,
    pub stream_node_max_bytes: usize,
    pub stream_node_max_entries: usize,
    pub stream_idmp_duration: u32,
    pub stream_idmp_maxsize: u32,
    pub filters: FilterSettings,
    pub series: SeriesSettings,
    /// `redis-version`.
    pub version: Version,
    /// The format of DUMP payloads.
    pub dialect: Dialect,
    /// A tool copies another server's data set here: keys that have expired are kept until the tool deletes them (Valkey 8.1).
    pub import_mode: bool,
    /// Longest string value and longest bulk argument, bytes.
    pub proto_max_bulk_len: u64,
    /// The node has a [tier](crate::tier), so values may be stored.
    pub is_tiered: bool,
    /// The bitmap commands write Roaring bitmaps instead of strings.
    pub bitmap_default_roaring: bool,
    /// The limit of the whole node, bytes; 0: none. A shard only refuses reservations beyond it.
    pub maxmemory: u64,
    pub maxmemory_policy: EvictionPolicy,
    pub maxmemory_samples: usize,
    pub lfu_log_factor: u32,
    /// Minutes until an unused LFU counter is decremented.
    pub lfu_decay_time: u32,
    pub notify: NotifyFlags,
    pub active_expire_effort: u32,
    /// DEBUG SET-ACTIVE-EXPIRE.
    pub active_expire: bool,
    /// The data set is being loaded. Keys do not expire meanwhile, and an expiry in the past is kept like any other.
    pub loading: bool,
    /// Whether the node is a replica. A replica hides expired keys from clients, and removes them when its primary deletes them.
    /// A writable replica removes those keys itself whose expiry its own clients have set. See also
    /// [`ClientId::PRIMARY`](crate::keyspace::ClientId::PRIMARY).
    pub replica: Replica,
    /// Expired keys are hidden, but not removed: writes are paused, or would have to wait for a disk that has failed.
    pub keeps_expired: bool,
    pub sanitize_dump_payload: bool,
    /// Large values are always freed in slices. These settings only choose whether replicas and the append-only file get DEL or
    /// UNLINK.
    pub lazyfree_lazy_expire: bool,
    pub lazyfree_lazy_eviction: bool,
    pub lazyfree_lazy_user_del: bool,
    /// Cluster mode is on: SORT refuses patterns in BY and GET that may name keys of other slots.
    pub cluster_enabled: bool,
    /// For the indexes that follow the shard: if not set, they stay empty.
    pub search_build_indexes: bool,
    /// Test hook: DUMP keeps the links of a value, so that the simulation can compare them.
    pub dumps_links: bool,
    /// Test hook, called with the database index for each key that a shard removes by itself.
    pub removed: fn(Removal, usize, &[u8]),
    /// The same hook for expired hash fields. The hash is deleted with its last field.
    pub fields_removed: fn(usize, &[u8], Names<'_, '_>),
}

/// The parameters of Bloom and cuckoo filters that a command does not give.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct FilterSettings {
    pub bf_error_rate: f64,
    pub bf_initial_size: u64,
    pub bf_expansion_factor: u64,
    pub cf_bucket_size: u64,
    pub cf_initial_size: u64,
    pub cf_max_iterations: u64,
    pub cf_expansion_factor: u64,
    pub cf_max_expansions: u64,
}

impl FilterSettings {
    pub const DEFAULT: Self = FilterSettings {
        bf_error_rate: 0.01,
        bf_initial_size: 100,
        bf_expansion_factor: 2,
        cf_bucket_size: 2,
        cf_initial_size: 1024,
        cf_max_iterations: 20,
        cf_expansion_factor: 1,
        cf_max_expansions: 32,
    };
}

/// Names of fields.
pub type Names<'a, 'b> = &'a mut dyn Iterator<Item = &'b [u8]>;

/// Why a shard removes a key by itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Removal {
    Expired,
    Evicted,
    /// The key was in a file, but had already expired when the file was loaded.
    NotLoaded,
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            is_tiered: false,
            hash_max_listpack_entries: 512,
            hash_max_listpack_value: 64,
            set_max_intset_entries: 512,
            set_max_listpack_entries: 128,
            set_max_listpack_value: 64,
            zset_max_listpack_entries: 128,
            zset_max_listpack_value: 64,
            list_max_listpack_size: -2,
            list_compress_depth: 0,
            hll_sparse_max_bytes: 3000,
            stream_node_max_bytes: 4096,
            stream_node_max_entries: 100,
            stream_idmp_duration: 100,
            stream_idmp_maxsize: 100,
            filters: FilterSettings::DEFAULT,
            series: SeriesSettings::default(),
            version: Version::BASE,
            dialect: Dialect::Redis,
            import_mode: false,
            proto_max_bulk_len: 512 << 20,
            bitmap_default_roaring: false,
            maxmemory: 0,
            maxmemory_policy: EvictionPolicy::NoEviction,
            maxmemory_samples: 5,
            lfu_log_factor: 10,
            lfu_decay_time: 1,
            notify: NotifyFlags(0),
            active_expire_effort: 1,
            active_expire: true,
            loading: false,
            replica: Replica::No,
            keeps_expired: false,
            sanitize_dump_payload: false,
            lazyfree_lazy_expire: false,
            lazyfree_lazy_eviction: false,
            lazyfree_lazy_user_del: false,
            cluster_enabled: false,
            search_build_indexes: true,
            dumps_links: false,
            removed: |_, _, _| {},
            fields_removed: |_, _, _| {},
        }
    }
}

impl Settings {
    /// Whether a key with this expiry (milliseconds since 1970) has expired at `now`. Always false while a data set is loaded.
    #[inline]
    pub fn is_expired(&self, expiry: Option<i64>, now: i64) -> bool {
        expiry.is_some_and(|at_ms| now > at_ms) && !self.loading
    }

    /// Whether a full node can always make room by evicting.
    pub fn evicts_any_key(&self) -> bool {
        !(self.maxmemory_policy == EvictionPolicy::NoEviction || self.maxmemory_policy.volatile_only())
    }
}

/// Whether a node is a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Replica {
    No,
    /// Only commands of the primary change the data set.
    ReadOnly,
    /// Clients may write too (`replica-read-only no`). Keys whose expiry they have set expire here.
    Writable,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EvictionPolicy {
    VolatileLru,
    VolatileLfu,
    VolatileRandom,
    VolatileTtl,
    AllkeysLru,
    AllkeysLfu,
    AllkeysRandom,
    /// As LRU, but only changes count as use.
    VolatileLrm,
    AllkeysLrm,
    NoEviction,
}

impl EvictionPolicy {
    pub fn is_lfu(self) -> bool {
        matches!(self, EvictionPolicy::VolatileLfu | EvictionPolicy::AllkeysLfu)
    }

    pub fn is_lru(self) -> bool {
        matches!(self, EvictionPolicy::VolatileLru | EvictionPolicy::AllkeysLru) || self.is_lrm()
    }

    #[inline]
    pub fn is_lrm(self) -> bool {
        matches!(self, EvictionPolicy::VolatileLrm | EvictionPolicy::AllkeysLrm)
    }

    pub fn is_random(self) -> bool {
        matches!(self, EvictionPolicy::VolatileRandom | EvictionPolicy::AllkeysRandom)
    }

    pub fn volatile_only(self) -> bool {
        use EvictionPolicy::*;
        matches!(self, VolatileLru | VolatileLfu | VolatileRandom | VolatileTtl | VolatileLrm)
    }
}

/// The classes of keyspace events that are published (`notify-keyspace-events`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct NotifyFlags(pub u32);

impl NotifyFlags {
    /// The classes of events that commands cause by writing.
    pub const OF_WRITES: Self = Self(!(Self::CHANNELS.0 | Self::EXPIRED.0 | Self::EVICTED.0 | Self::KEY_MISS.0));
    pub const KEYSPACE: Self = Self(1); // K
    pub const KEYEVENT: Self = Self(1 << 1); // E
    pub const GENERIC: Self = Self(1 << 2); // g
    pub const STRING: Self = Self(1 << 3); // $
    pub const LIST: Self = Self(1 << 4); // l
    pub const SET: Self = Self(1 << 5); // s
    pub const HASH: Self = Self(1 << 6); // h
    pub const ZSET: Self = Self(1 << 7); // z
    pub const EXPIRED: Self = Self(1 << 8); // x
    pub const EVICTED: Self = Self(1 << 9); // e
    pub const STREAM: Self = Self(1 << 10); // t
    pub const KEY_MISS: Self = Self(1 << 11); // m (excluded from A)
    pub const MODULE: Self = Self(1 << 13); // d
    pub const NEW: Self = Self(1 << 14); // n (excluded from A)
    pub const OVERWRITTEN: Self = Self(1 << 15); // o (excluded from A)
    pub const TYPE_CHANGED: Self = Self(1 << 16); // c (excluded from A)
    pub const ARRAY: Self = Self(1 << 17); // a
    pub const SUBKEYSPACE: Self = Self(1 << 18); // S
    pub const SUBKEYEVENT: Self = Self(1 << 19); // T
    pub const SUBKEYSPACE_ITEM: Self = Self(1 << 20); // I
    pub const SUBKEYSPACE_EVENT: Self = Self(1 << 21); // V
    pub const PATH_HASH: Self = Self(1 << 24); // p
    /// The channels that name a hash's fields.
    pub const SUBKEY_CHANNELS: Self =
        Self(Self::SUBKEYSPACE.0 | Self::SUBKEYEVENT.0 | Self::SUBKEYSPACE_ITEM.0 | Self::SUBKEYSPACE_EVENT.0);
    pub const CHANNELS: Self = Self(Self::KEYSPACE.0 | Self::KEYEVENT.0 | Self::SUBKEY_CHANNELS.0);

    pub fn any(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }
}
