//! The part of the configuration that a shard keeps.

use kvconfig::Config;
use kvconfig::structures::KeyspaceEvents;
use kvconfig::values::{MaxmemoryPolicy, SampleEncoding};
use kvshard::Settings;
use kvshard::codec::rdb::STRING_BYTES_MAX;
use kvshard::series_settings::{DuplicatePolicy, SeriesOptions, SeriesSettings};
use kvshard::settings::{EvictionPolicy, FilterSettings, NotifyFlags, Replica};

pub(crate) fn shard_settings(config: &Config) -> Settings {
    Settings {
        is_tiered: !config.tiering_dir.is_empty(),
        hash_max_listpack_entries: config.hash_max_listpack_entries,
        hash_max_listpack_value: config.hash_max_listpack_value,
        set_max_intset_entries: config.set_max_intset_entries,
        zset_max_listpack_entries: config.zset_max_listpack_entries,
        zset_max_listpack_value: config.zset_max_listpack_value,
        list_max_listpack_size: config.list_max_listpack_size,
        list_compress_depth: config.list_compress_depth as usize,
        hll_sparse_max_bytes: config.hll_sparse_max_bytes,
        stream_node_max_bytes: config.stream_node_max_bytes,
        stream_node_max_entries: config.stream_node_max_entries,
        stream_idmp_duration: config.stream_idmp_duration,
        stream_idmp_maxsize: config.stream_idmp_maxsize,
        version: config.redis_version,
        dialect: config.dialect(),
        set_max_listpack_entries: config.set_max_listpack_entries,
        set_max_listpack_value: config.set_max_listpack_value,
        import_mode: config.import_mode,
        #[cfg(test)]
        maxmemory: crate::observe::memory::simulated::VALUE_BYTES_MAX,
        #[cfg(not(test))]
        maxmemory: config.maxmemory,
        filters: filter_settings(config),
        series: series_settings(config),
        dumps_links: cfg!(test),
        bitmap_default_roaring: config.bitmap_default_roaring,
        proto_max_bulk_len: config.proto_max_bulk_len.min(STRING_BYTES_MAX),
        maxmemory_policy: eviction_policy(config.maxmemory_policy),
        maxmemory_samples: config.maxmemory_samples as usize,
        lfu_log_factor: config.lfu_log_factor,
        lfu_decay_time: config.lfu_decay_time,
        notify: notify_flags(config.notify_keyspace_events),
        active_expire_effort: config.active_expire_effort,
        active_expire: true,
        loading: false,
        replica: Replica::No,
        keeps_expired: false,
        sanitize_dump_payload: true,
        lazyfree_lazy_expire: config.lazyfree_lazy_expire,
        lazyfree_lazy_eviction: config.lazyfree_lazy_eviction,
        lazyfree_lazy_user_del: config.lazyfree_lazy_user_del,
        cluster_enabled: config.cluster_enabled,
        search_build_indexes: config.search_build_indexes,
        #[cfg(test)]
        removed: super::trace::removed,
        #[cfg(not(test))]
        removed: |_, _, _| {},
        #[cfg(test)]
        fields_removed: super::trace::fields_removed,
        #[cfg(not(test))]
        fields_removed: |_, _, _| {},
    }
}

fn series_settings(config: &Config) -> SeriesSettings {
    let options = SeriesOptions {
        retention_ms: config.ts_retention_policy,
        chunk_bytes: config.ts_chunk_size_bytes.0,
        is_compressed: config.ts_encoding == SampleEncoding::Compressed,
        duplicates: DuplicatePolicy::named(config.ts_duplicate_policy.name().as_bytes())
            .expect("the directive has the same names"),
        ignored_ms: config.ts_ignore_max_time_diff,
        ignored_difference: config.ts_ignore_max_val_diff.0,
    };
    SeriesSettings { options, policy: config.ts_compaction_policy.clone() }
}

fn filter_settings(config: &Config) -> FilterSettings {
    FilterSettings {
        bf_error_rate: config.bf_error_rate.0,
        bf_initial_size: config.bf_initial_size,
        bf_expansion_factor: config.bf_expansion_factor,
        cf_bucket_size: config.cf_bucket_size,
        cf_initial_size: config.cf_initial_size,
        cf_max_iterations: config.cf_max_iterations,
        cf_expansion_factor: config.cf_expansion_factor,
        cf_max_expansions: config.cf_max_expansions,
    }
}

fn eviction_policy(policy: MaxmemoryPolicy) -> EvictionPolicy {
    match policy {
        MaxmemoryPolicy::VolatileLru => EvictionPolicy::VolatileLru,
        MaxmemoryPolicy::VolatileLfu => EvictionPolicy::VolatileLfu,
        MaxmemoryPolicy::VolatileRandom => EvictionPolicy::VolatileRandom,
        MaxmemoryPolicy::VolatileTtl => EvictionPolicy::VolatileTtl,
        MaxmemoryPolicy::AllkeysLru => EvictionPolicy::AllkeysLru,
        MaxmemoryPolicy::AllkeysLfu => EvictionPolicy::AllkeysLfu,
        MaxmemoryPolicy::AllkeysRandom => EvictionPolicy::AllkeysRandom,
        MaxmemoryPolicy::VolatileLrm => EvictionPolicy::VolatileLrm,
        MaxmemoryPolicy::AllkeysLrm => EvictionPolicy::AllkeysLrm,
        MaxmemoryPolicy::NoEviction => EvictionPolicy::NoEviction,
    }
}

fn notify_flags(events: KeyspaceEvents) -> NotifyFlags {
    const PAIRS: [(u32, NotifyFlags); 22] = [
        (KeyspaceEvents::GENERIC, NotifyFlags::GENERIC),
        (KeyspaceEvents::STRING, NotifyFlags::STRING),
        (KeyspaceEvents::LIST, NotifyFlags::LIST),
        (KeyspaceEvents::SET, NotifyFlags::SET),
        (KeyspaceEvents::HASH, NotifyFlags::HASH),
        (KeyspaceEvents::SORTED_SET, NotifyFlags::ZSET),
        (KeyspaceEvents::EXPIRED, NotifyFlags::EXPIRED),
        (KeyspaceEvents::EVICTED, NotifyFlags::EVICTED),
        (KeyspaceEvents::STREAM, NotifyFlags::STREAM),
        (KeyspaceEvents::MODULE, NotifyFlags::MODULE),
        (KeyspaceEvents::ARRAY, NotifyFlags::ARRAY),
        (KeyspaceEvents::PATH_HASH, NotifyFlags::PATH_HASH),
        (KeyspaceEvents::KEYSPACE, NotifyFlags::KEYSPACE),
        (KeyspaceEvents::KEYEVENT, NotifyFlags::KEYEVENT),
        (KeyspaceEvents::KEY_MISS, NotifyFlags::KEY_MISS),
        (KeyspaceEvents::NEW_KEY, NotifyFlags::NEW),
        (KeyspaceEvents::OVERWRITTEN, NotifyFlags::OVERWRITTEN),
        (KeyspaceEvents::TYPE_CHANGED, NotifyFlags::TYPE_CHANGED),
        (KeyspaceEvents::SUBKEYSPACE, NotifyFlags::SUBKEYSPACE),
        (KeyspaceEvents::SUBKEYEVENT, NotifyFlags::SUBKEYEVENT),
        (KeyspaceEvents::SUBKEYSPACE_ITEM, NotifyFlags::SUBKEYSPACE_ITEM),
        (KeyspaceEvents::SUBKEYSPACE_EVENT, NotifyFlags::SUBKEYSPACE_EVENT),
    ];
    NotifyFlags(PAIRS.iter().filter(|(from, _)| events.any(*from)).fold(0, |bits, (_, to)| bits | to.0))
}
