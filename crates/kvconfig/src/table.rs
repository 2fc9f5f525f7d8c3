//! The table of directives: every one that Redis up to 8.12 or Valkey up to 9.2 knows, and kvcore's own. A directive exists here and nowhere
//! else; `directive.rs` explains a row. The order is that of the families below. An honoured directive also needs a line in
//! `meanings.txt`, from which `reference.rs` makes the manual's page.

use super::checks;
use super::directive::{Refusal, Setting, Spec, Unit, directives, memory, number, optional_text, value, words};
use super::preload;
use super::series::{ChunkSize, Tolerance};
use super::structures::*;
use super::values::*;
use kvshard::Version;
use kvshard::series_settings::CompactionPolicy;
use std::fmt;

const I32_MAX: i128 = i32::MAX as i128;
const U32_MAX: i128 = u32::MAX as i128;
const I64_MAX: i128 = i64::MAX as i128;
const U64_MAX: i128 = u64::MAX as i128;
const MIB: i128 = 1 << 20;
/// More cores than any machine has; bounds the meshes between cores.
pub const CORES_MAX: usize = 1024;
pub(crate) const HZ_MIN: u32 = 1;
pub(crate) const HZ_MAX: u32 = 500;

const NO_FORK: &str = "kvcore never forks a child";
const LIKE_A_SEARCH: &str = "a query by label covers a cluster as a search does";
const HOT_KEYS_ON_DEMAND: &str = "HOTKEYS START begins the search for hot keys";
const ONE_CERTIFICATE: &str = "all clients get the certificate in tls-cert-file";
const NO_JEMALLOC: &str = "kvcore does not use jemalloc";
const CORES_INSTEAD: &str = "the number of threads is set by cores";
const ALWAYS_LAZY: &str = "large values are always freed in slices";
const FOR_TESTS: &str = "it serves the test-suite of redis-server";
const NO_REHASH: &str = "tables grow a page at a time and are never rehashed as a whole";
const STEADY_SYNC: &str = "files are always written and synced in small steps";
const ALL_ACCEPTED: &str = "the kernel accepts connections as they come";
const GOES_ON: &str = "a replica logs the error and continues";
const ONE_LINK: &str = "a replica has one connection to its primary";
const PREFETCHES: &str = "the keys of up to 64 commands are always prefetched";
const SHARES_NAMES: &str = "hashes share their field names without being told to";
const ARRAYS_IN_PAGES: &str = "arrays are stored in pages, not in slices";
const OTHER_INDEX: &str = "it tunes a mechanism that kvcore's indexes do not have";
const NO_PARTS: &str = "a query that runs out of memory always fails";
const NO_RDMA: &str = "there is no RDMA";
const PLAIN_TCP: &str = "connections use plain TCP";
const SHARES_LONG: &str = "long values are always sent without a copy";
const SCRIPTS_SHARE: &str = "scripts have a fixed share of maxmemory";
const OWN_LOG_FORMAT: &str = "kvcore does not write Valkey's headers into append-only files";
const OWN_LOG_WRITES: &str = "the append-only files are always written in the background";
const OWN_MIGRATION: &str = "slots move in small parts, without a buffer of writes";

directives! {
    // The process and its place on the machine.
    cores: usize = 0, "cores", number(0, CORES_MAX as i128).own().immutable();
    coordinator_cpu: i32 = -1, "coordinator-cpu", number(-1, I32_MAX).own().immutable();
    spread_connections: bool = false, "spread-connections", value().own().immutable();
    merge_shards: MergeShards = MergeShards::Auto, "merge-shards", value().own();
    pin_cores: Pinning = Pinning::Auto, "pin-cores", value().own().immutable();
    io_backend: IoBackend = IoBackend::Auto, "io-backend", value().own().immutable();
    io_uring_features: SwitchedOff = SwitchedOff::default(), "io-uring-features", words().own().immutable();
    metrics_port: u16 = 0, "metrics-port", number(0, 65535).own().immutable();
    metrics_bind: Addresses = Addresses(vec!["127.0.0.1".into(), "-::1".into()]), "metrics-bind", words().own().immutable();
    sentinel_port: u16 = 0, "sentinel-port", number(0, 65535).own().immutable();
    redis_version: Version = Version::DEFAULT, "redis-version", value().own().immutable();
    daemonize: bool = false, "daemonize", value().immutable();
    supervised: Supervision = Supervision::No, "supervised", value().immutable();
    pidfile: Text = Text::default(), "pidfile", optional_text().immutable();
    dir: Directory = Directory::current(), "dir", value().protected().refused_while_loading();
    disable_thp: bool = false, "disable-thp", value().immutable();
    oom_score_adj: OomScoreAdj = OomScoreAdj::No, "oom-score-adj", value();
    oom_score_adj_values: [i32; 3] = [0, 200, 800], "oom-score-adj-values", words();
    set_proc_title: bool = true, "set-proc-title", value().immutable().accepted("the process keeps its own title");
    proc_title_template: Text = Text::new("{title} {listen-addr} {server-mode}"), "proc-title-template",
        value().check(checks::title_template).accepted("the process keeps its own title");
    always_show_logo: bool = false, "always-show-logo", value().immutable();
    io_threads: u32 = 1, "io-threads", number(1, 256).immutable().accepted(CORES_INSTEAD);
    io_threads_do_reads: bool = false, "io-threads-do-reads", value().immutable().accepted(CORES_INSTEAD);
    server_cpulist: Text = Text::default(), "server_cpulist", optional_text().later_name("server-cpulist").immutable();
    bio_cpulist: Text = Text::default(), "bio_cpulist", optional_text().later_name("bio-cpulist").immutable();
    aof_rewrite_cpulist: Text = Text::default(), "aof_rewrite_cpulist", optional_text().later_name("aof-rewrite-cpulist").immutable().accepted(NO_FORK);
    bgsave_cpulist: Text = Text::default(), "bgsave_cpulist", optional_text().later_name("bgsave-cpulist").immutable().accepted(NO_FORK);
    ignore_warnings: Text = Text::default(), "ignore-warnings", value().accepted(NO_FORK);
    crash_log_enabled: bool = true, "crash-log-enabled", value();
    crash_memcheck_enabled: bool = true, "crash-memcheck-enabled", value().accepted("kvcore tests no memory after a crash");
    shutdown_timeout: u32 = 10, "shutdown-timeout", number(0, I32_MAX);
    shutdown_on_sigint: ShutdownBySignal = ShutdownBySignal::default(), "shutdown-on-sigint", words();
    shutdown_on_sigterm: ShutdownBySignal = ShutdownBySignal::default(), "shutdown-on-sigterm", words();
    hz: u32 = 10, "hz", number(0, I32_MAX);
    dynamic_hz: bool = true, "dynamic-hz", value().accepted("background work adapts by itself");
    use_exit_on_panic: bool = false, "use-exit-on-panic", value().hidden().accepted(FOR_TESTS);
    watchdog_period: u32 = 0, "watchdog-period", number(0, I32_MAX).hidden().accepted(FOR_TESTS);

    // The log.
    loglevel: LogLevel = LogLevel::Notice, "loglevel", value();
    logfile: Text = Text::default(), "logfile", value().immutable();
    syslog_enabled: bool = false, "syslog-enabled", value().immutable();
    syslog_ident: Text = Text::new("redis"), "syslog-ident", value().immutable();
    syslog_facility: SyslogFacility = SyslogFacility::Local0, "syslog-facility", value().immutable();
    slowlog_log_slower_than: i64 = 10_000, "slowlog-log-slower-than",
        number(-1, I64_MAX).alias("commandlog-execution-slower-than");
    slowlog_max_len: u64 = 128, "slowlog-max-len",
        number(0, I64_MAX).alias("commandlog-slow-execution-max-len");
    slowlog_entry_max_argc: u32 = 32, "slowlog-entry-max-argc", number(2, I32_MAX).own();
    slowlog_entry_max_string_len: u64 = 128, "slowlog-entry-max-string-len", number(1, I64_MAX).own();
    hide_user_data_from_log: bool = false, "hide-user-data-from-log", value().own();
    audit_log: AuditLog = AuditLog::Yes, "audit-log", value().own();
    audit_log_max_lines: u32 = 1000, "audit-log-max-lines", number(10, 1_000_000).own();
    log_format: LogFormat = LogFormat::Legacy, "log-format", value().own();
    log_timestamp_format: TimestampFormat = TimestampFormat::Legacy, "log-timestamp-format", value().own();
    // From Valkey 8.1.
    commandlog_request_larger_than: i64 = 1 << 20, "commandlog-request-larger-than", number(-1, I64_MAX).own();
    commandlog_large_request_max_len: u64 = 128, "commandlog-large-request-max-len", number(0, I64_MAX).own();
    commandlog_reply_larger_than: i64 = 1 << 20, "commandlog-reply-larger-than", number(-1, I64_MAX).own();
    commandlog_large_reply_max_len: u64 = 128, "commandlog-large-reply-max-len", number(0, I64_MAX).own();
    latency_monitor_threshold: u64 = 0, "latency-monitor-threshold", number(0, I64_MAX);
    latency_tracking: bool = true, "latency-tracking", value();
    latency_tracking_info_percentiles: Percentiles = Percentiles(vec![50.0, 99.0, 99.9]),
        "latency-tracking-info-percentiles", words();

    // Connections and the protocol.
    bind: Addresses = Addresses(vec!["*".into(), "-::*".into()]), "bind", words();
    bind_source_addr: Text = Text::default(), "bind-source-addr", optional_text();
    port: u16 = 6379, "port", number(0, 65535);
    unixsocket: Text = Text::default(), "unixsocket", optional_text().immutable();
    unixsocketperm: u32 = 0, "unixsocketperm", number(0, 0o777).unit(Unit::Octal).immutable();
    unixsocketgroup: Text = Text::default(), "unixsocketgroup", optional_text().own().immutable();
    tcp_backlog: u32 = 511, "tcp-backlog", number(0, I32_MAX).immutable();
    tcp_keepalive: u32 = 300, "tcp-keepalive", number(0, I32_MAX);
    socket_mark_id: u32 = 0, "socket-mark-id", number(0, U32_MAX).immutable();
    timeout: u32 = 0, "timeout", number(0, I32_MAX);
    maxclients: u32 = 10_000, "maxclients", number(1, U32_MAX);
    protected_mode: bool = true, "protected-mode", value();
    proto_max_bulk_len: u64 = 512 << 20, "proto-max-bulk-len", memory(MIB, I64_MAX);
    client_query_buffer_limit: u64 = 1 << 30, "client-query-buffer-limit", memory(MIB, I64_MAX);
    client_output_buffer_limit: OutputLimits = OutputLimits::DEFAULT, "client-output-buffer-limit", words();
    maxmemory_clients: MemoryOrPercent = MemoryOrPercent::Bytes(0), "maxmemory-clients",
        memory(0, I64_MAX).unit(Unit::MemoryOrPercent);
    tracking_table_max_keys: u64 = 1_000_000, "tracking-table-max-keys", number(0, I64_MAX);
    notify_keyspace_events: KeyspaceEvents = KeyspaceEvents::default(), "notify-keyspace-events", value();

    // Who may do what.
    requirepass: Text = Text::default(), "requirepass", optional_text().sensitive();
    aclfile: Text = Text::default(), "aclfile", value().immutable();
    acllog_max_len: u64 = 128, "acllog-max-len", number(0, I64_MAX);
    acl_pubsub_default: AclPubsubDefault = AclPubsubDefault::ResetChannels, "acl-pubsub-default", value();
    enable_protected_configs: ProtectedAction = ProtectedAction::No, "enable-protected-configs", value().immutable();
    enable_debug_command: ProtectedAction = ProtectedAction::No, "enable-debug-command", value().immutable();
    enable_module_command: ProtectedAction = ProtectedAction::No, "enable-module-command", value().immutable();

    // Databases, memory and the encodings of values.
    databases: u32 = 16, "databases", number(1, I32_MAX).immutable();
    maxmemory: u64 = 0, "maxmemory", memory(0, U64_MAX);
    maxmemory_headroom: MemoryOrPercent = MemoryOrPercent::Percent(12), "maxmemory-headroom",
        memory(0, I64_MAX).unit(Unit::MemoryOrPercent).own();
    maxmemory_policy: MaxmemoryPolicy = MaxmemoryPolicy::NoEviction, "maxmemory-policy", value();
    maxmemory_samples: u32 = 5, "maxmemory-samples", number(1, I32_MAX);
    maxmemory_eviction_tenacity: u32 = 10, "maxmemory-eviction-tenacity",
        number(0, 100);
    lfu_log_factor: u32 = 10, "lfu-log-factor", number(0, I32_MAX);
    lfu_decay_time: u32 = 1, "lfu-decay-time", number(0, I32_MAX);
    active_expire_effort: u32 = 1, "active-expire-effort", number(1, 10);
    lazyfree_lazy_eviction: bool = false, "lazyfree-lazy-eviction", value();
    lazyfree_lazy_expire: bool = false, "lazyfree-lazy-expire", value();
    lazyfree_lazy_server_del: bool = false, "lazyfree-lazy-server-del", value().accepted(ALWAYS_LAZY);
    lazyfree_lazy_user_del: bool = false, "lazyfree-lazy-user-del", value();
    lazyfree_lazy_user_flush: bool = false, "lazyfree-lazy-user-flush", value().accepted(ALWAYS_LAZY);
    hash_max_listpack_entries: usize = 512, "hash-max-listpack-entries",
        number(0, I64_MAX).alias("hash-max-ziplist-entries");
    hash_max_listpack_value: usize = 64, "hash-max-listpack-value", memory(0, I64_MAX).alias("hash-max-ziplist-value");
    list_max_listpack_size: i32 = -2, "list-max-listpack-size",
        number(i32::MIN as i128, I32_MAX).alias("list-max-ziplist-size");
    list_compress_depth: u32 = 0, "list-compress-depth", number(0, I32_MAX);
    set_max_intset_entries: usize = 512, "set-max-intset-entries", number(0, I64_MAX);
    zset_max_listpack_entries: usize = 128, "zset-max-listpack-entries",
        number(0, I64_MAX).alias("zset-max-ziplist-entries");
    zset_max_listpack_value: usize = 64, "zset-max-listpack-value", memory(0, I64_MAX).alias("zset-max-ziplist-value");
    hll_sparse_max_bytes: usize = 3000, "hll-sparse-max-bytes", memory(0, I64_MAX);
    bitmap_default_roaring: bool = false, "bitmap-default-roaring", value().own();
    stream_node_max_bytes: usize = 4096, "stream-node-max-bytes", memory(0, I64_MAX);
    stream_node_max_entries: usize = 100, "stream-node-max-entries", number(0, I64_MAX);
    stream_idmp_duration: u32 = 100, "stream-idmp-duration", number(1, 86_400).own();
    stream_idmp_maxsize: u32 = 100, "stream-idmp-maxsize", number(1, 10_000).own();
    import_mode: bool = false, "import-mode", value().own();
    availability_zone: Text = Text::default(), "availability-zone", value().own();
    max_new_connections_per_cycle: u32 = 10, "max-new-connections-per-cycle", number(1, 1000).own().accepted(ALL_ACCEPTED);
    max_new_tls_connections_per_cycle: u32 = 1, "max-new-tls-connections-per-cycle", number(1, 1000).own();
    set_max_listpack_entries: usize = 128, "set-max-listpack-entries", number(0, I64_MAX).own();
    set_max_listpack_value: usize = 64, "set-max-listpack-value", memory(0, I64_MAX).own();
    locale_collate: Text = Text::default(), "locale-collate", value().own().accepted("texts are compared byte by byte");
    activerehashing: bool = true, "activerehashing", value().accepted(NO_REHASH);
    activedefrag: bool = true, "activedefrag", value();
    active_defrag_ignore_bytes: u64 = 1 << 20, "active-defrag-ignore-bytes", memory(1, I64_MAX);
    active_defrag_threshold_lower: u32 = 2, "active-defrag-threshold-lower", number(0, 1000);
    active_defrag_threshold_upper: u32 = 100, "active-defrag-threshold-upper", number(0, 1000);
    active_defrag_cycle_min: u32 = 1, "active-defrag-cycle-min", number(1, 99);
    active_defrag_cycle_max: u32 = 25, "active-defrag-cycle-max", number(1, 99);
    active_defrag_max_scan_fields: u64 = 1000, "active-defrag-max-scan-fields", number(1, I64_MAX);
    compress_idle_ms: u32 = 0, "compress-idle-ms", number(0, I32_MAX).own();
    compress_when_full: bool = true, "compress-when-full", value().own();
    tiering_dir: Text = Text::default(), "tiering-dir", optional_text().own().immutable();
    tiering_max_bytes: u64 = 0, "tiering-max-bytes", memory(0, U64_MAX).own();
    tiering_eager: bool = false, "tiering-eager", value().own();
    jemalloc_bg_thread: bool = true, "jemalloc-bg-thread", value().accepted(NO_JEMALLOC);

    // Bloom and cuckoo filters.
    bf_error_rate: ErrorRate = ErrorRate(0.01), "bf-error-rate", value().own();
    bf_initial_size: u64 = 100, "bf-initial-size", number(1, 1 << 30).own();
    bf_expansion_factor: u64 = 2, "bf-expansion-factor", number(0, 32_768).own();
    cf_initial_size: u64 = 1024, "cf-initial-size", number(4, 1 << 30).own();
    cf_bucket_size: u64 = 2, "cf-bucket-size", number(1, 255).own();
    cf_max_iterations: u64 = 20, "cf-max-iterations", number(1, 65_535).own();
    cf_expansion_factor: u64 = 1, "cf-expansion-factor", number(0, 32_768).own();
    cf_max_expansions: u64 = 32, "cf-max-expansions", number(1, 65_536).own();

    // Time series.
    ts_retention_policy: u64 = 0, "ts-retention-policy", number(0, I64_MAX).own();
    ts_duplicate_policy: Duplicates = Duplicates::Block, "ts-duplicate-policy", value().own();
    ts_compaction_policy: CompactionPolicy = CompactionPolicy::default(), "ts-compaction-policy", value().own();
    ts_ignore_max_time_diff: u64 = 0, "ts-ignore-max-time-diff", number(0, I64_MAX).own();
    ts_ignore_max_val_diff: Tolerance = Tolerance(0.0), "ts-ignore-max-val-diff", value().own();
    ts_encoding: SampleEncoding = SampleEncoding::Compressed, "ts-encoding", value().own();
    ts_chunk_size_bytes: ChunkSize = ChunkSize(4096), "ts-chunk-size-bytes", value().own();
    ts_num_threads: u64 = 3, "ts-num-threads", number(1, 16).own().accepted(CORES_INSTEAD);
    ts_libmr_protocol: Text = Text::new("INTERNAL"), "ts-libmr-protocol", value().own().accepted(LIKE_A_SEARCH);
    ts_topology_events: bool = true, "ts-topology-events", value().own().accepted(LIKE_A_SEARCH);

    // Search.
    search_build_indexes: bool = true, "search-build-indexes", value().own();
    search_timeout: u64 = 10_000, "search-timeout", number(0, I64_MAX).own();
    search_default_dialect: u32 = 1, "search-default-dialect", number(1, 4).own();
    search_max_search_results: i64 = 1_000_000, "search-max-search-results", number(-1, 1 << 31).own();
    search_max_aggregate_results: i64 = 1 << 31, "search-max-aggregate-results", number(-1, 1 << 31).own();
    search_max_prefix_expansions: usize = 200, "search-max-prefix-expansions", number(1, U32_MAX).own();
    search_min_prefix: usize = 2, "search-min-prefix", number(1, U32_MAX).own();
    search_cursor_max_idle: u64 = 300_000, "search-cursor-max-idle", number(1, U32_MAX).own();
    search_index_cursor_limit: usize = 128, "search-index-cursor-limit", number(0, U32_MAX).own();
    search_on_timeout: QueryFailure = QueryFailure::Fail, "search-on-timeout", value().own();
    search_on_oom: QueryFailure = QueryFailure::Fail, "search-on-oom", value().own().accepted(NO_PARTS);
    search_workers: u64 = 0, "search-workers", number(0, I64_MAX).own().accepted(CORES_INSTEAD);
    search_min_operation_workers: u64 = 4, "search-min-operation-workers", number(0, I64_MAX).own().accepted(CORES_INSTEAD);
    search_workers_priority_bias_threshold: u64 = 1, "search-workers-priority-bias-threshold", number(0, I64_MAX).own().accepted(CORES_INSTEAD);
    search_threads: u64 = 20, "search-threads", number(0, I64_MAX).own().accepted(CORES_INSTEAD);
    search_io_threads: u64 = 1, "search-io-threads", number(0, I64_MAX).own().accepted(CORES_INSTEAD);
    search_fork_gc_clean_threshold: u64 = 100, "search-fork-gc-clean-threshold", number(0, I64_MAX).own().accepted(NO_FORK);
    search_fork_gc_retry_interval: u64 = 5, "search-fork-gc-retry-interval", number(0, I64_MAX).own().accepted(NO_FORK);
    search_fork_gc_run_interval: u64 = 30, "search-fork-gc-run-interval", number(0, I64_MAX).own().accepted(NO_FORK);
    search_fork_gc_sleep_before_exit: u64 = 0, "search-fork-gc-sleep-before-exit", number(0, I64_MAX).own().accepted(NO_FORK);
    search_gc_scan_size: u64 = 100, "search-gc-scan-size", number(0, I64_MAX).own().accepted(OTHER_INDEX);
    search_bg_index_sleep_gap: u64 = 100, "search-bg-index-sleep-gap", number(0, I64_MAX).own().accepted(OTHER_INDEX);
    search_bg_index_sleep_duration_us: u64 = 1, "search-bg-index-sleep-duration-us", number(1, 999_999).own().accepted(OTHER_INDEX);
    search_max_foreground_timeout_limit: u64 = 60_000, "search-_max-foreground-timeout-limit", number(0, I64_MAX).own().accepted("queries run in slices");
    search_enable_unstable_features: bool = false, "search-enable-unstable-features", value().own().accepted("all features of search are always on");
    search_max_doctablesize: u64 = 1_000_000, "search-max-doctablesize", number(0, I64_MAX).own().accepted(OTHER_INDEX);
    search_tiered_hnsw_buffer_limit: u64 = 1024, "search-tiered-hnsw-buffer-limit", number(0, I64_MAX).own().accepted(OTHER_INDEX);
    search_union_iterator_heap: u64 = 20, "search-union-iterator-heap", number(0, I64_MAX).own().accepted(OTHER_INDEX);
    search_vss_max_resize: u64 = 0, "search-vss-max-resize", number(0, I64_MAX).own().accepted(OTHER_INDEX);
    search_conn_per_shard: u64 = 0, "search-conn-per-shard", number(0, I64_MAX).own().accepted(OTHER_INDEX);
    search_cursor_reply_threshold: u64 = 1, "search-cursor-reply-threshold", number(0, I64_MAX).own().accepted(OTHER_INDEX);
    search_topology_validation_timeout: u64 = 30_000, "search-topology-validation-timeout", number(0, I64_MAX).own().accepted(OTHER_INDEX);
    search_no_gc: bool = false, "search-no-gc", value().own().accepted(OTHER_INDEX);

    // Scripts and propagation.
    busy_reply_threshold: u64 = 5000, "busy-reply-threshold", number(0, I64_MAX).alias("lua-time-limit");
    lua_enable_deprecated_api: bool = false, "lua-enable-deprecated-api", value().later_name("lua-enable-insecure-api").own().hidden().immutable();
    propagation_error_behavior: PropagationErrorBehavior = PropagationErrorBehavior::Ignore,
        "propagation-error-behavior", value();

    // Snapshots.
    save: Vec<SavePoint> = vec![
        SavePoint { seconds: 3600, changes: 1 },
        SavePoint { seconds: 300, changes: 100 },
        SavePoint { seconds: 60, changes: 10_000 },
    ], "save", words();
    dbfilename: Text = Text::new("dump.rdb"), "dbfilename", value().protected().check(checks::db_filename);
    rdbcompression: RdbCompression = RdbCompression::Yes, "rdbcompression", value();
    rdb_dialect: RdbDialect = RdbDialect::Redis, "rdb-dialect", value().own();
    rdbchecksum: bool = true, "rdbchecksum", value().immutable();
    rdb_del_sync_files: bool = false, "rdb-del-sync-files", value();
    rdb_save_incremental_fsync: bool = true, "rdb-save-incremental-fsync", value().accepted(STEADY_SYNC);
    stop_writes_on_bgsave_error: bool = true, "stop-writes-on-bgsave-error", value();
    sanitize_dump_payload: SanitizeDumpPayload = SanitizeDumpPayload::No, "sanitize-dump-payload",
        value().accepted("every payload is always checked");
    rdb_key_save_delay: i32 = 0, "rdb-key-save-delay", number(i32::MIN as i128, I32_MAX).hidden();
    key_load_delay: i32 = 0, "key-load-delay", number(i32::MIN as i128, I32_MAX).hidden();
    loading_process_events_interval_bytes: u32 = 2 << 20, "loading-process-events-interval-bytes",
        number(1024, I32_MAX).hidden().accepted(FOR_TESTS);

    // The append-only file.
    appendonly: bool = false, "appendonly", value().refused_while_loading();
    appendfilename: Text = Text::new("appendonly.aof"), "appendfilename", value().immutable().check(checks::append_filename);
    appenddirname: Text = Text::new("appendonlydir"), "appenddirname", value().immutable().check(checks::append_dirname);
    appendfsync: AppendFsync = AppendFsync::EverySec, "appendfsync", value();
    no_appendfsync_on_rewrite: bool = false, "no-appendfsync-on-rewrite", value();
    auto_aof_rewrite_percentage: u32 = 100, "auto-aof-rewrite-percentage", number(0, I32_MAX);
    auto_aof_rewrite_min_size: u64 = 64 << 20, "auto-aof-rewrite-min-size", memory(0, I64_MAX);
    aof_load_truncated: bool = true, "aof-load-truncated", value();
    aof_use_rdb_preamble: bool = true, "aof-use-rdb-preamble", value();
    aof_timestamp_enabled: bool = false, "aof-timestamp-enabled", value();
    aof_rewrite_incremental_fsync: bool = true, "aof-rewrite-incremental-fsync", value().accepted(STEADY_SYNC);
    aof_disable_auto_gc: bool = false, "aof-disable-auto-gc", value();
    backupdirname: Text = Text::new("backupdir"), "backupdirname", value().own().immutable().check(checks::backup_dirname);
    backup_sealed_ttl: u32 = 0, "backup-sealed-ttl", number(0, I32_MAX).own();
    preload_file: Text = Text::default(), "preload-file", optional_text().own().immutable().check(preload::check);

    // Replication.
    replicaof: Option<PrimaryAddress> = None, "replicaof", words().alias("slaveof").immutable();
    masterauth: Text = Text::default(), "masterauth", optional_text().later_name("primaryauth").sensitive();
    masteruser: Text = Text::default(), "masteruser", optional_text().later_name("primaryuser").sensitive();
    replica_serve_stale_data: bool = true, "replica-serve-stale-data", value().alias("slave-serve-stale-data");
    replica_read_only: bool = true, "replica-read-only", value().alias("slave-read-only");
    replica_priority: u32 = 100, "replica-priority", number(0, I32_MAX).alias("slave-priority");
    replica_announced: bool = true, "replica-announced", value();
    replica_announce_ip: Text = Text::default(), "replica-announce-ip", optional_text().alias("slave-announce-ip");
    replica_announce_port: u16 = 0, "replica-announce-port", number(0, 65535).alias("slave-announce-port");
    replica_ignore_maxmemory: bool = true, "replica-ignore-maxmemory", value().alias("slave-ignore-maxmemory");
    replica_lazy_flush: bool = false, "replica-lazy-flush", value().alias("slave-lazy-flush").accepted(ALWAYS_LAZY);
    replica_ignore_disk_write_errors: bool = false, "replica-ignore-disk-write-errors", value().accepted(GOES_ON);
    repl_backlog_size: u64 = 1 << 20, "repl-backlog-size", memory(1, I64_MAX);
    repl_backlog_ttl: u64 = 3600, "repl-backlog-ttl", number(0, I64_MAX);
    repl_timeout: u32 = 60, "repl-timeout", number(1, I32_MAX);
    repl_ping_replica_period: u32 = 10, "repl-ping-replica-period", number(1, I32_MAX).alias("repl-ping-slave-period");
    repl_disable_tcp_nodelay: bool = false, "repl-disable-tcp-nodelay", value();
    repl_compression: ReplCompression = ReplCompression::Codec(ReplCodec::No), "repl-compression", value().own();
    repl_diskless_sync: bool = true, "repl-diskless-sync", value();
    repl_diskless_sync_delay: u32 = 5, "repl-diskless-sync-delay", number(0, I32_MAX);
    repl_diskless_sync_max_replicas: u32 = 0, "repl-diskless-sync-max-replicas", number(0, I32_MAX);
    repl_diskless_load: DisklessLoad = DisklessLoad::Disabled, "repl-diskless-load", value().refused_while_loading();
    min_replicas_to_write: u32 = 0, "min-replicas-to-write", number(0, I32_MAX).alias("min-slaves-to-write");
    min_replicas_max_lag: u32 = 10, "min-replicas-max-lag", number(0, I32_MAX).alias("min-slaves-max-lag");
    replica_refuse_empty_master: bool = false, "replica-refuse-empty-master", value().own();
    replication_group: Text = Text::default(), "replication-group", optional_text().check(checks::group_name).own();
    replication_commit: ReplicationCommit = ReplicationCommit::Async, "replication-commit", value().own();
    replication_members: ReplicationMembers = ReplicationMembers::Three, "replication-members", value().own();
    replication_reads: ReplicationReads = ReplicationReads::Quorum, "replication-reads", value().own();
    sentinel_fencing: bool = false, "sentinel-fencing", value().own();
    sentinel_fencing_auth: Text = Text::default(), "sentinel-fencing-auth", optional_text().sensitive().own();

    // Cluster.
    cluster_enabled: bool = false, "cluster-enabled", value().immutable();
    cluster_single_node: bool = false, "cluster-single-node", value().own().immutable();
    cluster_databases: u32 = 1, "cluster-databases", number(1, I32_MAX).own().immutable();
    cluster_slot_stats_enabled: SlotStats = SlotStats::default(), "cluster-slot-stats-enabled", words().own();
    core_ports: bool = false, "core-ports", value().own().immutable();
    core_port_base: u16 = 0, "core-port-base", number(0, 65535).own().immutable();
    cluster_config_file: Text = Text::new("nodes.conf"), "cluster-config-file", value().immutable();
    cluster_node_timeout: u64 = 15_000, "cluster-node-timeout", number(0, I64_MAX);
    cluster_port: u16 = 0, "cluster-port", number(0, 65535).immutable();
    cluster_bus_port_protected_mode: bool = false, "cluster-bus-port-protected-mode", value().own();
    cluster_announce_ip: Text = Text::default(), "cluster-announce-ip", optional_text();
    cluster_announce_hostname: Text = Text::default(), "cluster-announce-hostname",
        optional_text().check(checks::host_name);
    // From Redis 7.2.
    cluster_announce_human_nodename: Text = Text::default(), "cluster-announce-human-nodename",
        optional_text().check(checks::human_name).own();
    cluster_announce_port: u16 = 0, "cluster-announce-port", number(0, 65535);
    cluster_announce_tls_port: u16 = 0, "cluster-announce-tls-port", number(0, 65535);
    cluster_announce_bus_port: u16 = 0, "cluster-announce-bus-port", number(0, 65535);
    cluster_announce_client_ipv4: Text = Text::default(), "cluster-announce-client-ipv4", optional_text().check(checks::ipv4).own();
    cluster_announce_client_ipv6: Text = Text::default(), "cluster-announce-client-ipv6", optional_text().check(checks::ipv6).own();
    cluster_announce_client_port: u16 = 0, "cluster-announce-client-port", number(0, 65535).own();
    cluster_announce_client_tls_port: u16 = 0, "cluster-announce-client-tls-port", number(0, 65535).own();
    cluster_blacklist_ttl: u64 = 60, "cluster-blacklist-ttl", number(0, I64_MAX).own();
    cluster_manual_failover_timeout: u32 = 5000, "cluster-manual-failover-timeout", number(1, I32_MAX).own();
    cluster_config_save_behavior: ClusterSaving = ClusterSaving::Sync, "cluster-config-save-behavior", value().own();
    cluster_preferred_endpoint_type: EndpointType = EndpointType::Ip, "cluster-preferred-endpoint-type",
        value();
    cluster_allow_cross_slot: bool = false, "cluster-allow-cross-slot", value().own();
    cluster_require_full_coverage: bool = true, "cluster-require-full-coverage", value();
    cluster_allow_reads_when_down: bool = false, "cluster-allow-reads-when-down", value();
    cluster_allow_pubsubshard_when_down: bool = true, "cluster-allow-pubsubshard-when-down", value();
    cluster_allow_replica_migration: bool = true, "cluster-allow-replica-migration", value();
    cluster_migration_barrier: u32 = 1, "cluster-migration-barrier", number(0, I32_MAX);
    cluster_replica_no_failover: NoFailover = NoFailover::No, "cluster-replica-no-failover",
        value().alias("cluster-slave-no-failover");
    cluster_replica_validity_factor: u32 = 10, "cluster-replica-validity-factor",
        number(0, I32_MAX).alias("cluster-slave-validity-factor");
    cluster_link_sendbuf_limit: u64 = 0, "cluster-link-sendbuf-limit", memory(0, U64_MAX);

    // TLS.
    tls_port: u16 = 0, "tls-port", number(0, 65535);
    tls_cert_file: Text = Text::default(), "tls-cert-file", optional_text();
    tls_key_file: Text = Text::default(), "tls-key-file", optional_text();
    tls_key_file_pass: Text = Text::default(), "tls-key-file-pass", optional_text().sensitive();
    tls_client_cert_file: Text = Text::default(), "tls-client-cert-file", optional_text();
    tls_client_key_file: Text = Text::default(), "tls-client-key-file", optional_text();
    tls_client_key_file_pass: Text = Text::default(), "tls-client-key-file-pass", optional_text().sensitive();
    tls_dh_params_file: Text = Text::default(), "tls-dh-params-file", optional_text().accepted("keys are exchanged on elliptic curves only");
    tls_ca_cert_file: Text = Text::default(), "tls-ca-cert-file", optional_text();
    tls_ca_cert_dir: Text = Text::default(), "tls-ca-cert-dir", optional_text();
    tls_auth_clients: TlsAuthClients = TlsAuthClients::Yes, "tls-auth-clients", value();
    tls_replication: bool = false, "tls-replication", value();
    tls_cluster: bool = false, "tls-cluster", value();
    tls_protocols: Text = Text::default(), "tls-protocols", optional_text();
    tls_ciphers: Text = Text::default(), "tls-ciphers", optional_text();
    tls_ciphersuites: Text = Text::default(), "tls-ciphersuites", optional_text();
    tls_prefer_server_ciphers: bool = false, "tls-prefer-server-ciphers", value();
    tls_session_caching: bool = true, "tls-session-caching", value();
    tls_session_cache_size: u32 = 20_480, "tls-session-cache-size", number(0, I32_MAX);
    tls_session_cache_timeout: u32 = 300, "tls-session-cache-timeout", number(0, I32_MAX);
    tls_auth_clients_user: CertificateField = CertificateField::Off, "tls-auth-clients-user", value().own();
    tls_auto_reload_interval: u32 = 0, "tls-auto-reload-interval", number(0, I32_MAX).own();
    tls_groups: Text = Text::default(), "tls-groups", optional_text().own();
    tls_groups_mode: GroupsMode = GroupsMode::Permissive, "tls-groups-mode", value().own().immutable();
    tls_expected_peer_name: Text = Text::default(), "tls-expected-peer-name", optional_text().own().immutable();

    // Other directives of later servers.
    dual_channel_replication_enabled: bool = false, "dual-channel-replication-enabled", value().own().accepted(ONE_LINK);
    replica_full_sync_buffer_limit: u64 = 0, "replica-full-sync-buffer-limit", memory(0, I64_MAX).own().accepted(ONE_LINK);
    extended_redis_compatibility: bool = false, "extended-redis-compatibility", value().own().accepted("kvcore always answers as Redis");
    lookahead: u32 = 16, "lookahead", number(1, I32_MAX).own().accepted(PREFETCHES);
    prefetch_batch_max_size: u32 = 16, "prefetch-batch-max-size", number(0, 128).own().accepted(PREFETCHES);
    rdb_version_check: VersionCheck = VersionCheck::Strict, "rdb-version-check", value().own().accepted("a file of any version is read if it holds only known types");
    forkless_infrastructure_enabled: bool = false, "forkless-infrastructure-enabled", value().own().immutable().accepted(NO_FORK);
    forkless_policy: ForklessPolicy = ForklessPolicy::RequireFork, "forkless-policy", value().own().accepted(NO_FORK);
    repl_throttling_enabled: bool = false, "repl-throttling-enabled", value().own().accepted("a slow replica never slows the writers");
    priority_subnets: Addresses = Addresses(Vec::new()), "priority-subnets", words().own();
    priority_preemptive_poll_interval_us: u32 = 2000, "priority-preemptive-poll-interval-us", number(0, I32_MAX).own().accepted("other nodes are served by a thread of their own");
    maxclients_reserved: u32 = 0, "maxclients-reserved", number(0, U32_MAX).own();
    maxmemory_scripts: MemoryOrPercent = MemoryOrPercent::Bytes(0), "maxmemory-scripts", memory(0, I64_MAX).unit(Unit::MemoryOrPercent).own().accepted(SCRIPTS_SHARE);
    maxmemory_eval_scripts: u64 = 0, "maxmemory-eval-scripts", memory(0, U64_MAX).own().accepted(SCRIPTS_SHARE);
    enable_script_debug: ProtectedAction = ProtectedAction::No, "enable-script-debug", value().own().immutable().accepted("there is no debugger for scripts");
    io_threads_client_types: Words = Words(vec!["all".into()]), "io-threads-client-types", words().own().immutable().accepted(CORES_INSTEAD);
    repl_compression_max_latency: u32 = 100, "repl-compression-max-latency", number(0, I32_MAX).own().accepted("a primary sends its stream uncompressed");
    config_rewrite_source_aware: bool = false, "config-rewrite-source-aware", value().own().hidden().immutable().accepted("CONFIG REWRITE has only one mode");
    aof_integrity_check: bool = false, "aof-integrity-check", value().own().accepted(OWN_LOG_FORMAT);
    aof_replication_offset: bool = false, "aof-replication-offset", value().own().accepted(OWN_LOG_FORMAT);
    bio_aof_offload_enabled: bool = false, "bio-aof-offload-enabled", value().own().accepted(OWN_LOG_WRITES);
    aof_offload_write_timeout: Words = Words(vec!["2000".into(), "15000".into()]), "aof-offload-write-timeout", words().own().accepted(OWN_LOG_WRITES);
    hotkeys_top_k: u32 = 0, "hotkeys-top-k", number(0, 1000).own().accepted(HOT_KEYS_ON_DEMAND);
    hotkeys_sampling_percentage: u32 = 1, "hotkeys-sampling-percentage", number(1, 100).own().accepted(HOT_KEYS_ON_DEMAND);
    hotkeys_window_seconds: u32 = 1, "hotkeys-window-seconds", number(1, 300).own().accepted(HOT_KEYS_ON_DEMAND);
    tls_alt_cert_file: Text = Text::default(), "tls-alt-cert-file", optional_text().own().accepted(ONE_CERTIFICATE);
    tls_alt_key_file: Text = Text::default(), "tls-alt-key-file", optional_text().own().accepted(ONE_CERTIFICATE);
    tls_alt_key_file_pass: Text = Text::default(), "tls-alt-key-file-pass", optional_text().own().sensitive().accepted(ONE_CERTIFICATE);
    cluster_replica_priority: u32 = 0, "cluster-replica-priority", number(0, U32_MAX).own().accepted("replicas are ranked by their offsets and ids");
    active_defrag_cycle_us: u32 = 500, "active-defrag-cycle-us", number(0, 100_000).own();
    aof_load_corrupt_tail_max_size: u64 = 0, "aof-load-corrupt-tail-max-size", memory(0, I64_MAX).own();
    hash_min_template_entries: u64 = 0, "hash-min-template-entries", number(0, I64_MAX).own().accepted(SHARES_NAMES);
    hash_max_template_entries: u64 = 0, "hash-max-template-entries", number(0, I64_MAX).own().accepted(SHARES_NAMES);
    hash_rdb_load_min_template_entries: u64 = 0, "hash-rdb-load-min-template-entries", number(0, I64_MAX).own().accepted(SHARES_NAMES);
    hash_rdb_load_max_template_entries: u64 = 0, "hash-rdb-load-max-template-entries", number(0, I64_MAX).own().accepted(SHARES_NAMES);
    hash_rdb_load_template_disassembly_threshold: u64 = 0, "hash-rdb-load-template-disassembly-threshold", number(0, I64_MAX).own().accepted(SHARES_NAMES);
    array_slice_size: u32 = 4096, "array-slice-size", number(256, 65_536).own().accepted(ARRAYS_IN_PAGES);
    array_sparse_kmax: u32 = 10, "array-sparse-kmax", number(0, 256).own().accepted(ARRAYS_IN_PAGES);
    array_sparse_kmin: u32 = 5, "array-sparse-kmin", number(0, 256).own().accepted(ARRAYS_IN_PAGES);
    vset_force_single_threaded_execution: bool = false, "vset-force-single-threaded-execution", value().own().accepted("a vector set is served by the core of its key");
    key_memory_histograms: bool = false, "key-memory-histograms", value().own().accepted("INFO keysizes counts elements, not bytes");
    stream_stats: bool = false, "stream-stats", value().own().accepted("INFO has no histograms of streams");
    off_cpu_tracking: bool = true, "off-cpu-tracking", value().own().accepted("the slow log does not measure CPU time");
    hash_seed: Text = Text::default(), "hash-seed", optional_text().own().immutable().accepted("each process has a random seed");
    mptcp: bool = false, "mptcp", value().own().immutable().accepted(PLAIN_TCP);
    repl_mptcp: bool = false, "repl-mptcp", value().own().immutable().accepted(PLAIN_TCP);
    rdma_port: u16 = 0, "rdma-port", number(0, 65535).own().immutable();
    rdma_bind: Addresses = Addresses(Vec::new()), "rdma-bind", words().own().accepted(NO_RDMA);
    rdma_rx_size: u32 = 1 << 20, "rdma-rx-size", number(64 << 10, 16 << 20).own().immutable().accepted(NO_RDMA);
    rdma_completion_vector: i32 = -1, "rdma-completion-vector", number(-1, 1024).own().immutable().accepted(NO_RDMA);
    repl_rdb_channel: bool = true, "repl-rdb-channel", value().own().hidden().accepted(ONE_LINK);
    lazyexpire_nested_arbitrary_keys: bool = true, "lazyexpire-nested-arbitrary-keys", value().own().hidden().accepted("commands remove the expired keys that they meet");
    events_per_io_thread: u32 = 2, "events-per-io-thread", number(0, I32_MAX).own().hidden().accepted(CORES_INSTEAD);
    io_threads_always_active: bool = false, "io-threads-always-active", value().own().hidden().accepted(CORES_INSTEAD);
    min_io_threads_avoid_copy_reply: u32 = 7, "min-io-threads-avoid-copy-reply", number(0, I32_MAX).own().hidden().accepted(SHARES_LONG);
    min_string_size_avoid_copy_reply: u32 = 16_384, "min-string-size-avoid-copy-reply", number(0, I32_MAX).own().hidden().accepted(SHARES_LONG);
    min_string_size_avoid_copy_reply_threaded: u32 = 65_536, "min-string-size-avoid-copy-reply-threaded", number(0, I32_MAX).own().hidden().accepted(SHARES_LONG);
    debug_context: Text = Text::default(), "debug-context", value().own().hidden().accepted(FOR_TESTS);
    enable_debug_assert: bool = false, "enable-debug-assert", value().own().hidden().immutable().accepted(FOR_TESTS);
    cluster_ping_interval: u64 = 0, "cluster-ping-interval", number(0, I64_MAX).own().hidden().accepted(FOR_TESTS);
    cluster_message_gossip_perc: u32 = 10, "cluster-message-gossip-perc", number(1, 100).own().hidden().accepted("a message tells of a tenth of the nodes");
    cluster_compatibility_sample_ratio: u32 = 0, "cluster-compatibility-sample-ratio", number(0, 100).own().accepted("commands are not sampled");
    cluster_slot_migration_handoff_max_lag_bytes: u64 = 1 << 20, "cluster-slot-migration-handoff-max-lag-bytes", memory(0, I64_MAX).own().accepted(OWN_MIGRATION);
    cluster_slot_migration_write_pause_timeout: u64 = 10_000, "cluster-slot-migration-write-pause-timeout", number(0, I64_MAX).own().accepted(OWN_MIGRATION);
    cluster_slot_migration_sync_buffer_drain_timeout: u64 = 60_000, "cluster-slot-migration-sync-buffer-drain-timeout", number(0, I64_MAX).own().hidden().accepted(OWN_MIGRATION);
    slot_migration_max_failover_repl_bytes: i64 = 0, "slot-migration-max-failover-repl-bytes", number(-1, I64_MAX).own().accepted(OWN_MIGRATION);
    cluster_slot_migration_max_archived_tasks: u32 = 32, "cluster-slot-migration-max-archived-tasks", number(1, I32_MAX).own().hidden().accepted("a fixed number of ended migrations is kept");
    cluster_slot_migration_log_max_len: u64 = 1000, "cluster-slot-migration-log-max-len", number(0, I64_MAX).own().accepted("a fixed number of ended migrations is kept");
}

/// One row of the table.
pub struct Directive {
    pub name: &'static str,
    pub spec: Spec,
    pub(super) read: fn(&Config) -> &dyn Setting,
    pub(super) write: fn(&mut Config) -> &mut dyn Setting,
}

impl fmt::Debug for Directive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Directive({})", self.name)
    }
}

impl Directive {
    /// Whether `name` is this directive's name or its alias, in any case.
    pub fn is_called(&self, name: &[u8]) -> bool {
        self.all_names().any(|own| own.as_bytes().eq_ignore_ascii_case(name))
    }

    /// The name, the alias and the name in later servers.
    pub fn all_names(&self) -> impl Iterator<Item = &'static str> {
        self.names().chain(self.spec.later_name)
    }

    /// The name and, where there is one, the alias.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        [Some(self.name), self.spec.alias].into_iter().flatten()
    }

    /// The value in the form CONFIG GET prints.
    pub fn text(&self, config: &Config) -> Vec<u8> {
        (self.read)(config).text(&self.spec)
    }

    pub(super) fn assign(&self, config: &mut Config, words: &[Vec<u8>]) -> Result<(), Refusal> {
        (self.write)(config).assign(words, &self.spec)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn names_are_unique_and_fields_are_named_after_them() {
        let mut seen = BTreeSet::new();
        for name in DIRECTIVES.iter().flat_map(Directive::names) {
            assert!(seen.insert(name.to_ascii_lowercase()), "{name} stands twice");
        }
        let fields = format!("{:#?}", Config::default());
        for directive in DIRECTIVES {
            let field = format!("\n    {}: ", directive.name.replace('-', "_").replace("__", "_"));
            assert!(fields.contains(&field), "{}", directive.name);
        }
    }

    #[test]
    fn bounds_fit_the_type_of_the_field() {
        for directive in DIRECTIVES.iter().filter(|directive| directive.spec.max != 0) {
            let mut config = Config::default();
            for bound in [directive.spec.min, directive.spec.max] {
                let word = match directive.spec.unit {
                    Unit::Octal => format!("{bound:o}"),
                    _ => bound.to_string(),
                };
                let assigned = directive.assign(&mut config, &[word.clone().into_bytes()]);
                assert_eq!(assigned, Ok(()), "{} {word}", directive.name);
                assert_eq!(directive.text(&config), word.into_bytes(), "{}", directive.name);
            }
        }
    }

    #[test]
    fn every_default_reads_back() {
        let config = Config::default();
        for directive in DIRECTIVES.iter().filter(|directive| directive.name != "replicaof") {
            let mut copy = config.clone();
            let text = directive.text(&config);
            let words: Vec<Vec<u8>> = match directive.spec.several_words {
                true => text.split(|byte| *byte == b' ').map(<[u8]>::to_vec).collect(),
                false => vec![text],
            };
            assert_eq!(directive.assign(&mut copy, &words), Ok(()), "{}", directive.name);
            assert_eq!(copy, config, "{}", directive.name);
        }
    }
}
