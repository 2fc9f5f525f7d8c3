//! Every directive has an effect that can be seen from outside the process, or the node says at the start that it has none.
//!
//! [`SHOWN`] names a test for each directive of the table that is honoured; the test fails if one is missing, and if an entry is
//! no longer needed. `directives/` has the tests that are about directives only.

mod append_only;
mod later;
mod process;
mod service;

use crate::harness::{Server, Value};
use std::collections::BTreeSet;
use std::path::Path;

const APPEND_ONLY: &str = "tests/project/directives/append_only.rs";
const PROCESS: &str = "tests/project/directives/process.rs";
const SERVICE: &str = "tests/project/directives/service.rs";
const LATER: &str = "tests/project/directives/later.rs";
const TLS: &str = "tests/availability/tls.rs";
const SAVING: &str = "tests/durability/saving.rs";
const BACKUPS: &str = "tests/durability/backups.rs";
const FAULTS: &str = "tests/durability/saving_faults.rs";
const LOADING: &str = "tests/durability/loading.rs";
const ROLES: &str = "tests/availability/roles.rs";
const CLUSTER: &str = "tests/availability/cluster.rs";
const CLUSTER_EXTRAS: &str = "tests/availability/cluster_extras.rs";
const OPERATIONS: &str = "tests/availability/cluster_operations.rs";
const BAD_INPUT: &str = "tests/commands/bad_input.rs";
const NEWER: &str = "tests/commands/newer.rs";

/// (directives, the file and the name of a test that shows what they do). The file mentions each of them.
const SHOWN: &[(&[&str], &str, &str)] = &[
    // The process.
    (&["cores", "coordinator-cpu"], PROCESS, "threads_run_where_they_are_told"),
    (&["server_cpulist", "bio_cpulist"], PROCESS, "threads_keep_to_their_lists_of_cpus"),
    (&["spread-connections"], "tests/commands/interleavings.rs", "clients_move_to_cores_with_time"),
    (&["merge-shards"], "tests/commands/layout.rs", "clients_follow_their_keys"),
    (&["pin-cores"], PROCESS, "a_node_in_a_container_is_pinned_only_on_request"),
    (&["io-backend"], "tests/project/resources.rs", "a_filter_that_forbids_io_uring_leads_to_epoll"),
    (&["io-uring-features"], PROCESS, "features_of_the_kernel_are_switched_off"),
    (
        &["metrics-port", "metrics-bind"],
        "tests/project/metrics_port.rs",
        "the_port_is_on_loopback_unless_metrics_bind_says_otherwise",
    ),
    (&["sentinel-port"], "tests/availability/sentinel_embedded.rs", "the_process_of_the_primary_dies"),
    (&["sentinel-fencing"], "tests/availability/sentinel_safety.rs", "writes_need_enough_sentinels"),
    (&["sentinel-fencing-auth"], "tests/availability/sentinel_safety.rs", "sentinels_may_have_a_password"),
    (&["replication-commit"], "tests/availability/majority_members.rs", "the_mode_goes_on_and_off_without_an_error"),
    (
        &["replication-members"],
        "tests/availability/majority_members.rs",
        "a_group_grows_to_five_and_shrinks_to_three_under_writes",
    ),
    (&["replication-group"], "tests/availability/group_names.rs", "a_replica_keeps_its_data_from_another_group_s_primary"),
    (&["replication-reads"], "tests/availability/majority_leases.rs", "a_read_waits_only_for_writes_to_its_keys"),
    (&["replica-refuse-empty-master"], "tests/availability/sentinel_safety.rs", "an_empty_data_set_is_taken_where_it_is_meant"),
    (&["daemonize", "pidfile", "logfile", "unixsocket", "unixsocketperm"], PROCESS, "a_daemon_has_its_files_where_dir_says"),
    (&["supervised"], PROCESS, "a_service_manager_hears_what_redis_tells_it"),
    (&["dir"], SAVING, "every_type_and_encoding_reaches_redis"),
    (&["activedefrag"], "tests/project/memory.rs", "values_of_every_type_leave_sparse_slabs"),
    (&["bf-error-rate", "bf-initial-size", "bf-expansion-factor"], "tests/commands/sketches.rs", "directives_shape_new_filters"),
    (
        &["ts-retention-policy", "ts-duplicate-policy", "ts-compaction-policy", "ts-encoding"],
        "tests/availability/time_series.rs",
        "directives_shape_new_series",
    ),
    (
        &["ts-chunk-size-bytes", "ts-ignore-max-time-diff", "ts-ignore-max-val-diff"],
        "tests/availability/time_series.rs",
        "directives_shape_new_series",
    ),
    (&["cf-initial-size", "cf-bucket-size", "cf-max-iterations"], "tests/commands/sketches.rs", "directives_shape_new_filters"),
    (&["cf-expansion-factor", "cf-max-expansions"], "tests/commands/sketches.rs", "directives_shape_new_filters"),
    (&["search-build-indexes"], "tests/commands/search.rs", "a_node_starts_without_building_its_indexes"),
    (&["search-timeout", "search-default-dialect", "search-min-prefix"], "tests/commands/search.rs", "settings_limit_queries"),
    (&["search-max-search-results", "search-max-aggregate-results"], "tests/commands/search.rs", "settings_limit_queries"),
    (&["search-max-prefix-expansions", "search-on-timeout"], "tests/commands/search.rs", "settings_limit_queries"),
    (&["search-cursor-max-idle", "search-index-cursor-limit"], "tests/commands/search.rs", "settings_limit_queries"),
    (&["compress-when-full"], "tests/project/memory.rs", "a_cache_evicts_if_its_data_does_not_shrink_or_compression_is_off"),
    (&["compress-idle-ms"], "tests/project/memory.rs", "cold_values_shrink_and_hot_ones_become_plain"),
    (&["tiering-dir", "tiering-max-bytes"], "tests/durability/tiering.rs", "a_full_or_failing_tier_leaves_it_to_the_policy"),
    (&["tiering-eager"], "src/simulation/tiering.rs", "commands_transactions_and_scripts_wait_for_slow_reads"),
    (
        &[
            "active-defrag-ignore-bytes",
            "active-defrag-threshold-lower",
            "active-defrag-threshold-upper",
            "active-defrag-cycle-min",
            "active-defrag-cycle-max",
        ],
        "src/core/compaction/defrag.rs",
        "the_effort_follows_the_thresholds",
    ),
    (&["disable-thp"], PROCESS, "huge_pages_can_be_turned_off"),
    (&["oom-score-adj", "oom-score-adj-values"], PROCESS, "the_kernel_knows_whom_to_kill_first"),
    (&["always-show-logo", "port"], PROCESS, "the_log_begins_with_what_scripts_wait_for"),
    (&["crash-log-enabled"], PROCESS, "a_signal_that_ends_the_process_is_in_the_log"),
    (&["shutdown-timeout"], "tests/availability/waiting.rs", "the_end_waits_for_replicas_as_in_redis"),
    (&["shutdown-on-sigint", "shutdown-on-sigterm"], SAVING, "ends_are_redis_s_ends"),
    (&["hz", "loglevel"], SERVICE, "values_are_seen_in_replies"),
    (&["audit-log"], "tests/commands/audit.rs", "switching_the_lines_off_and_on_is_audited"),
    (&["audit-log-max-lines"], "tests/commands/audit.rs", "floods_are_counted_and_hide_no_flush"),
    (&["syslog-enabled", "syslog-ident", "syslog-facility"], PROCESS, "the_system_s_log_has_the_lines_too"),
    (&["unixsocketgroup"], LATER, "the_socket_belongs_to_its_group"),
    (&["log-format", "log-timestamp-format"], LATER, "the_log_has_the_formats_of_valkey"),
    (&["hide-user-data-from-log"], LATER, "user_data_can_be_kept_out_of_the_log"),
    // Observation.
    (&["slowlog-entry-max-argc", "slowlog-entry-max-string-len"], LATER, "the_slow_log_cuts_commands_where_it_is_told"),
    (&["slowlog-log-slower-than"], "tests/commands/observation.rs", "slow_log_names_the_clients_of_all_commands"),
    (&["slowlog-max-len", "latency-tracking", "latency-tracking-info-percentiles"], SERVICE, "values_are_seen_in_replies"),
    (&["redis-version"], NEWER, "clients_are_told_the_version_that_was_chosen"),
    (
        &["commandlog-request-larger-than", "commandlog-reply-larger-than"],
        NEWER,
        "large_commands_and_hot_keys_of_all_cores_are_found",
    ),
    (
        &["commandlog-large-request-max-len", "commandlog-large-reply-max-len"],
        NEWER,
        "large_commands_and_hot_keys_of_all_cores_are_found",
    ),
    (&["latency-monitor-threshold"], "tests/commands/observation.rs", "debug_sleep_stops_all_cores_and_is_measured"),
    (&["notify-keyspace-events"], "tests/commands/observation.rs", "what_the_shards_run_apart_is_one_command"),
    // Connections.
    (&["bind", "tcp-backlog", "tcp-keepalive", "socket-mark-id"], SERVICE, "sockets_are_as_the_kernel_was_told"),
    (&["bind-source-addr"], SERVICE, "a_replica_calls_from_its_address"),
    (&["timeout", "maxclients"], SERVICE, "clients_that_are_idle_or_too_many_go"),
    (&["maxclients-reserved", "priority-subnets"], SERVICE, "the_last_places_are_kept_for_some_addresses"),
    (&["protected-mode"], "tests/availability/partition.rs", "strangers_are_refused_in_protected_mode"),
    (&["proto-max-bulk-len"], BAD_INPUT, "limits_of_the_configuration"),
    (&["client-query-buffer-limit"], BAD_INPUT, "query_buffer_limit"),
    (&["client-output-buffer-limit"], "tests/availability/replication.rs", "a_replica_that_does_not_read_is_cut_off"),
    (&["maxmemory-clients"], BAD_INPUT, "clients_that_hold_too_much_together"),
    (&["tracking-table-max-keys"], "tests/commands/tracking.rs", "keys_beyond_the_limit_are_given_up"),
    // Who may do what.
    (&["requirepass"], BAD_INPUT, "before_authentication"),
    (&["enable-protected-configs"], FAULTS, "a_file_that_cannot_be_replaced"),
    (&["enable-debug-command"], "tests/commands/observation.rs", "debug_sleep_stops_all_cores_and_is_measured"),
    (&["enable-module-command"], SERVICE, "who_may_not_load_modules_hears_why"),
    (&["aclfile"], "tests/commands/acl.rs", "a_file_has_the_users"),
    (&["acllog-max-len", "acl-pubsub-default"], "tests/scripts/acl.script", "*"),
    (&["tls-port", "tls-ca-cert-dir", "tls-ca-cert-file"], TLS, "a_self_signed_certificate_and_a_directory_of_authorities_do"),
    (
        &["tls-cert-file", "tls-key-file", "tls-key-file-pass", "tls-auto-reload-interval"],
        TLS,
        "files_are_changed_all_or_nothing_and_a_wrong_one_is_named",
    ),
    (&["tls-auth-clients"], TLS, "clients_are_let_in_by_their_certificates_as_in_redis"),
    (&["tls-auth-clients-user"], TLS, "a_certificate_names_its_user"),
    (
        &["tls-protocols", "tls-ciphers", "tls-ciphersuites", "tls-prefer-server-ciphers"],
        TLS,
        "versions_suites_and_resumption_are_as_configured",
    ),
    (
        &["tls-session-caching", "tls-session-cache-size", "tls-session-cache-timeout"],
        TLS,
        "versions_suites_and_resumption_are_as_configured",
    ),
    (&["max-new-tls-connections-per-cycle"], TLS, "plain_text_and_half_a_handshake_are_closed_without_a_flood"),
    (
        &["tls-replication", "tls-client-cert-file", "tls-client-key-file", "tls-client-key-file-pass"],
        TLS,
        "replication_is_encrypted",
    ),
    (&["tls-cluster"], TLS, "a_cluster_is_encrypted"),
    (&["tls-groups"], TLS, "keys_are_exchanged_only_on_the_listed_groups"),
    (&["cluster-announce-tls-port"], TLS, "a_node_announces_the_port_that_it_is_told"),
    (&["cluster-bus-port-protected-mode"], LATER, "files_of_the_newest_servers_start_and_survive_a_rewrite"),
    (
        &["rdma-port", "tls-expected-peer-name", "tls-groups-mode"],
        LATER,
        "a_setting_without_effect_is_logged_and_a_typing_error_is_refused",
    ),
    (&["lua-enable-deprecated-api"], LATER, "setfenv_lasts_for_one_call_unless_the_directive_is_set"),
    // Keys and values.
    (&["databases"], LOADING, "a_file_that_is_not_as_it_should_be_ends_the_start"),
    (&["maxmemory-headroom"], "tests/project/accounts.rs", "scripts_and_transactions_fail_at_their_budgets"),
    (&["maxmemory", "replica-ignore-maxmemory"], SERVICE, "memory_is_limited_but_on_replicas"),
    (&["maxmemory-policy"], SAVING, "access_clocks_are_saved_under_a_policy_that_needs_them"),
    (&["maxmemory-eviction-tenacity"], "src/dispatch/upkeep/evict.rs", "*"),
    (&["lfu-log-factor"], SERVICE, "values_are_seen_in_replies"),
    (
        &["lazyfree-lazy-expire", "lazyfree-lazy-user-del"],
        "tests/durability/effects.rs",
        "a_shard_logs_what_redis_logs_with_lazy_freeing",
    ),
    (&["lazyfree-lazy-eviction"], "shards/src/keyspace/evict.rs", "*"),
    (&["hash-max-listpack-entries", "hash-max-listpack-value"], SERVICE, "encodings_change_at_their_limits"),
    (&["list-max-listpack-size", "set-max-intset-entries"], SERVICE, "encodings_change_at_their_limits"),
    (&["list-compress-depth"], SERVICE, "lists_are_compressed_as_they_are_filled_or_loaded"),
    (&["zset-max-listpack-entries", "zset-max-listpack-value"], SERVICE, "encodings_change_at_their_limits"),
    (&["set-max-listpack-entries", "set-max-listpack-value"], LATER, "sets_are_called_listpack_up_to_their_limits"),
    (&["bitmap-default-roaring"], "tests/commands/hash_import.rs", "new_bitmaps_are_roaring_on_request"),
    (&["hll-sparse-max-bytes"], SERVICE, "encodings_change_at_their_limits"),
    (&["stream-node-max-entries", "stream-node-max-bytes"], SERVICE, "encodings_change_at_their_limits"),
    (&["stream-idmp-duration", "stream-idmp-maxsize"], NEWER, "a_message_is_added_once_on_replicas_and_after_restarts"),
    (&["availability-zone"], NEWER, "a_node_tells_where_it_is_and_how_much_it_works"),
    (&["import-mode"], NEWER, "nothing_expires_while_a_data_set_is_imported"),
    (&["busy-reply-threshold"], "tests/commands/eval.rs", "a_script_without_end_can_be_ended"),
    // The cluster.
    (&["cluster-enabled", "cluster-config-file", "cluster-port"], CLUSTER, "a_state_file_that_is_used_or_damaged_is_refused"),
    (&["cluster-node-timeout"], "tests/harness/clusters.rs", "*"),
    (&["cluster-announce-ip", "cluster-announce-port"], CLUSTER, "others_hear_what_a_node_announces"),
    (&["cluster-announce-hostname", "cluster-announce-bus-port"], CLUSTER, "others_hear_what_a_node_announces"),
    (&["cluster-announce-human-nodename"], "crates/kvcluster/src/tests/mod.rs", "*"),
    (&["cluster-announce-client-ipv4", "cluster-announce-client-ipv6"], OPERATIONS, "clients_get_the_address_of_their_protocol"),
    (&["cluster-announce-client-port"], OPERATIONS, "clients_get_the_address_of_their_protocol"),
    (
        &["cluster-announce-client-tls-port"],
        "tests/availability/later_cluster.rs",
        "addresses_for_clients_are_exchanged_with_valkey_only",
    ),
    (&["cluster-blacklist-ttl", "cluster-manual-failover-timeout"], "crates/kvcluster/src/tests/valkey.rs", "*"),
    (&["cluster-config-save-behavior"], OPERATIONS, "a_node_may_outlive_a_failed_save_of_its_file"),
    (&["cluster-preferred-endpoint-type"], CLUSTER, "others_hear_what_a_node_announces"),
    (&["cluster-require-full-coverage", "cluster-allow-reads-when-down"], CLUSTER, "what_is_served_while_the_cluster_is_down"),
    (&["cluster-allow-pubsubshard-when-down"], CLUSTER, "what_is_served_while_the_cluster_is_down"),
    (&["core-ports", "core-port-base", "cluster-single-node"], CLUSTER, "each_core_can_be_asked_directly"),
    (&["cluster-allow-cross-slot"], CLUSTER, "commands_may_span_slots_if_wanted"),
    (&["cluster-databases"], CLUSTER_EXTRAS, "slots_have_several_databases"),
    (&["cluster-slot-stats-enabled"], CLUSTER_EXTRAS, "the_use_of_each_slot_is_counted"),
    (&["cluster-allow-replica-migration", "cluster-migration-barrier"], "crates/kvcluster/src/tests/mod.rs", "*"),
    (&["cluster-replica-no-failover", "cluster-replica-validity-factor"], "crates/kvcluster/src/tests/mod.rs", "*"),
    (&["cluster-link-sendbuf-limit"], "crates/kvcluster/src/tests/mod.rs", "*"),
    // Snapshots.
    (&["propagation-error-behavior"], "tests/availability/skipped_writes.rs", "*"),
    (&["rdb-dialect"], "tests/availability/later_data.rs", "*"),
    (&["save"], SAVING, "save_points_save_and_say_so"),
    (&["repl-compression"], "tests/availability/valkey_compression.rs", "a_replica_follows_a_compressed_primary"),
    (&["dbfilename", "rdbcompression"], SAVING, "every_type_and_encoding_reaches_redis"),
    (&["rdbchecksum"], SAVING, "without_rdbchecksum_the_last_eight_bytes_are_zero"),
    (&["rdb-del-sync-files"], "tests/availability/diskless.rs", "files_that_were_only_there_for_replication_go"),
    (&["stop-writes-on-bgsave-error"], FAULTS, "a_full_disk"),
    (&["rdb-key-save-delay"], SAVING, "others_are_served_during_save"),
    (&["key-load-delay"], LOADING, "clients_are_told_that_the_node_loads_and_a_signal_ends_it_at_once"),
    // The append-only file.
    (&["appendonly", "appendfilename", "appenddirname", "aof-disable-auto-gc"], SERVICE, "append_only_files_have_their_names"),
    (&["appendfsync"], "tests/availability/waiting.rs", "waitaof_waits_for_this_nodes_disk"),
    (&["auto-aof-rewrite-percentage"], LOADING, "a_directory_of_redis_is_the_same_in_kvcore"),
    (&["auto-aof-rewrite-min-size"], "tests/durability/append_only.rs", "generated_commands_survive_at_one_core"),
    (&["aof-load-truncated"], LOADING, "what_is_wrong_with_append_only_files_ends_the_start"),
    (&["aof-load-corrupt-tail-max-size"], APPEND_ONLY, "a_short_corrupt_tail_is_cut_off_on_request"),
    (&["no-appendfsync-on-rewrite"], APPEND_ONLY, "everysec_may_rest_during_a_save_but_always_does_not"),
    (&["backupdirname", "backup-sealed-ttl"], BACKUPS, "each_subcommand_has_its_states"),
    (&["preload-file"], BACKUPS, "a_preloaded_file_takes_the_place_of_the_nodes_own"),
    (&["aof-use-rdb-preamble", "aof-timestamp-enabled"], LOADING, "a_directory_of_redis_is_the_same_in_kvcore"),
    // Replication.
    (&["replicaof"], "tests/availability/replication.rs", "a_restarted_replica_continues"),
    (&["masterauth", "masteruser"], ROLES, "users_of_redis_can_be_replicas"),
    (&["replica-serve-stale-data"], ROLES, "stale_data_is_not_shown_where_that_is_forbidden"),
    (&["replica-read-only"], ROLES, "a_writable_replica_keeps_its_writes_for_itself"),
    (&["replica-priority", "replica-announced"], ROLES, "directives_of_a_replica_are_shown_on_both_sides"),
    (&["replica-announce-ip", "replica-announce-port"], ROLES, "directives_of_a_replica_are_shown_on_both_sides"),
    (&["repl-backlog-size"], "tests/availability/replication.rs", "a_gap_larger_than_the_backlog_takes_everything_again"),
    (&["repl-backlog-ttl"], "tests/availability/replication.rs", "a_restarted_primary_is_continued_with"),
    (&["repl-timeout", "repl-ping-replica-period"], ROLES, "a_primary_that_hangs_is_noticed"),
    (&["repl-disable-tcp-nodelay"], "tests/availability/diskless.rs", "files_that_were_only_there_for_replication_go"),
    (&["repl-diskless-sync", "repl-diskless-sync-delay"], ROLES, "replicas_share_one_full_synchronization"),
    (&["repl-diskless-sync-max-replicas"], "crates/kvreplication/src/primary/tests.rs", "*"),
    (&["repl-diskless-load"], "tests/availability/diskless.rs", "data_sets_are_loaded_while_they_come"),
    (&["min-replicas-to-write", "min-replicas-max-lag"], ROLES, "writes_are_refused_while_too_few_replicas_follow"),
];

/// Honoured directives whose effect depends on chance or on timing, or takes minutes: the test only looks for code that reads them.
const ONLY_READ: &[&str] =
    &["maxmemory-samples", "lfu-decay-time", "active-expire-effort", "active-defrag-cycle-us", "active-defrag-max-scan-fields"];

/// A row of `crates/kvconfig/src/table.rs`.
struct Row {
    name: String,
    alias: Option<String>,
    field: String,
    /// The directive is accepted without effect.
    is_accepted: bool,
}

fn read(path: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn table() -> Vec<Row> {
    let text = read("crates/kvconfig/src/table.rs");
    let (_, rows) = text.split_once("directives! {").expect("the table");
    let (rows, _) = rows.split_once("\n}\n").expect("its end");
    let code: Vec<&str> = rows.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
    let rows: Vec<Row> = code.join("\n").split(";\n").filter_map(row).collect();
    assert!(rows.len() > 150, "only {} rows were understood", rows.len());
    rows
}

fn row(text: &str) -> Option<Row> {
    let (field, rest) = text.trim().split_once(": ")?;
    // The name is the literal that the field is named after.
    let name = rest.split('"').find(|literal| literal.replace('-', "_").replace("__", "_") == field).expect("a name");
    let alias = rest.split_once(".alias(\"").and_then(|(_, rest)| rest.split('"').next());
    let (name, field, alias) = (name.to_owned(), field.to_owned(), alias.map(str::to_owned));
    Some(Row { name, alias, field, is_accepted: rest.contains(".accepted(") })
}

/// Whether a text has this word, as an option perhaps.
fn mentions(text: &str, word: &str) -> bool {
    let is_part = |letter: char| letter.is_ascii_alphanumeric() || letter == '-' || letter == '_';
    text.split(|letter| !is_part(letter)).any(|found| found.trim_start_matches("--") == word)
}

#[test]
fn every_directive_has_an_effect_or_says_that_it_has_none() {
    let rows = table();
    let listed: Vec<&str> = SHOWN.iter().flat_map(|(names, ..)| *names).chain(ONLY_READ).copied().collect();
    let mut wrong = Vec::new();
    for row in &rows {
        match (row.is_accepted, listed.iter().filter(|name| **name == row.name).count()) {
            (false, 0) => wrong.push(format!("{}: no test shows what it does", row.name)),
            (false, 1) | (true, 0) => {}
            (false, _) => wrong.push(format!("{}: stands twice", row.name)),
            (true, _) => wrong.push(format!("{}: has no effect, so there is nothing to show", row.name)),
        }
    }
    let names: BTreeSet<&str> = rows.iter().map(|row| row.name.as_str()).collect();
    wrong.extend(listed.iter().filter(|name| !names.contains(*name)).map(|name| format!("{name}: there is no such directive")));
    for (directives, file, test) in SHOWN {
        let text = read(file);
        if *test != "*" && !text.contains(&format!("fn {test}()")) {
            wrong.push(format!("{file}: has no test {test}"));
        }
        for row in rows.iter().filter(|row| directives.contains(&row.name.as_str())) {
            let mut names = [Some(&row.name), Some(&row.field), row.alias.as_ref()].into_iter().flatten();
            if !names.any(|name| mentions(&text, name)) {
                wrong.push(format!("{file}: does not mention {}", row.name));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// The node's code without its tests and without the configuration's own, in which every directive is a field.
fn code() -> String {
    fn gather(folder: &Path, all: &mut String) {
        for entry in std::fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry").path()) {
            let name = entry.file_name().expect("a name").to_string_lossy().into_owned();
            if entry.is_dir() && name != "tests" {
                gather(&entry, all);
            } else if name.ends_with(".rs") && !["table.rs", "tests.rs"].contains(&name.as_str()) {
                let text = std::fs::read_to_string(&entry).expect("a source file");
                all.push_str(text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default());
            }
        }
    }
    let mut all = String::new();
    for folder in ["src", "crates/kvcluster", "crates/kvconfig", "crates/kvreplication", "crates/kvsentinel"] {
        gather(&Path::new(env!("CARGO_MANIFEST_DIR")).join(folder), &mut all);
    }
    all
}

#[test]
fn directives_with_an_effect_are_read_and_others_are_not() {
    let code = code();
    let is_read = |field: &str| {
        let reading = format!(".{field}");
        code.match_indices(&reading).any(|(at, found)| {
            let next = code[at + found.len()..].chars().next();
            !next.is_some_and(|letter| letter.is_ascii_alphanumeric() || letter == '_' || letter == '(')
        })
    };
    let wrong: Vec<String> = table()
        .iter()
        .filter(|row| is_read(&row.field) == row.is_accepted)
        .map(|row| match row.is_accepted {
            true => format!("{}: is said to have no effect, but something reads it", row.name),
            false => format!("{}: nothing reads it", row.name),
        })
        .collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// A value other than a directive's default; `None` if it takes no other.
fn other_value(name: &str, default: &str) -> Option<String> {
    let chosen = match name {
        "acl-pubsub-default" => "allchannels",
        "cluster-preferred-endpoint-type" => "hostname",
        "proc-title-template" => "{title}",
        "rdb-version-check" => "relaxed",
        "forkless-policy" => "prefer-forkless",
        "ts-libmr-protocol" => "GEARS",
        "search-on-timeout" | "search-on-oom" => "return",
        "rdma-completion-vector" => "0",
        "sanitize-dump-payload" if default == "no" => "yes",
        _ => match (default, default.parse::<u64>()) {
            ("yes", _) => "no",
            ("no", _) => "yes",
            (_, Ok(number)) => return Some((number + 1).to_string()),
            _ => "other",
        },
    };
    Some(chosen.to_owned())
}

#[test]
fn what_has_no_effect_is_said_once_at_the_start() {
    let quiet = Server::kvcore(1, &[]);
    assert!(!quiet.log().contains("has no effect"), "defaults ask for nothing:\n{}", quiet.log());
    let mut client = quiet.client();
    let mut options = Vec::new();
    for row in table().iter().filter(|row| row.is_accepted) {
        let default = client.run(&format!("CONFIG GET {}", row.name)).items()[1].text();
        if let Some(value) = other_value(&row.name, &default) {
            options.push((row.name.clone(), value));
        }
    }
    let arguments: Vec<String> = options.iter().flat_map(|(name, value)| [format!("--{name}"), value.clone()]).collect();
    let server = Server::kvcore(1, &arguments.iter().map(String::as_str).collect::<Vec<_>>());
    let log = server.log();
    let silent: Vec<_> = options
        .iter()
        .filter(|(name, _)| log.matches(&format!("'{name}' is accepted but has no effect: ")).count() != 1)
        .collect();
    assert!(silent.is_empty(), "no line, or several, about {silent:?}:\n{log}");
}

/// Tools restore all values that CONFIG GET has shown, but for those that redis-server is known to refuse.
#[test]
fn values_can_be_set_back_where_redis_allows_it() {
    let (redis, kvcore) = (Server::redis(&[]), Server::kvcore(2, &["--coordinator-cpu", "0"]));
    let (mut redis, mut kvcore) = (redis.client(), kvcore.client());
    for pair in kvcore.run("CONFIG GET *").items().as_chunks::<2>().0 {
        let (name, value) = (pair[0].text(), pair[1].text());
        let line = [b"CONFIG".to_vec(), b"SET".to_vec(), name.clone().into_bytes(), value.into_bytes()];
        let wanted = match redis.run(&format!("CONFIG GET {name}")).items().get(1) {
            Some(own) => redis.command(&[&b"CONFIG"[..], b"SET", name.as_bytes(), own.bytes()]),
            None => Value::ok(),
        };
        assert_eq!(kvcore.command(&line), wanted, "{name}");
    }
    let refused = "ERR CONFIG SET failed (possibly related to argument 'cores') - can't set immutable config";
    assert_eq!(kvcore.run("CONFIG SET cores 3"), Value::Error(refused.to_owned()));
}
