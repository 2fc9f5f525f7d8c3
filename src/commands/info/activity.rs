//! The sections about what the node has done and holds: threads, stats, hot keys, commands, errors, latencies, keyspace, cores.

use super::figures::Figures;
use super::lines;
use crate::acl::Reason;
use crate::core::connection::GroupKind;
use crate::core::counters::{CommandCounters, percentile};
use crate::core::facts::DatabaseFacts;
use kvshard::Change;
use std::fmt::Write;
use std::sync::atomic::Ordering;

/// Each core does its own I/O, so it stands for one of Redis's I/O threads.
pub(crate) fn threads(f: &Figures, text: &mut String) {
    text.push_str("# Threads\r\n");
    for core in &f.cores {
        let id = core.id;
        let (clients, reads, writes) = (core.clients.connected, core.counters.reads_processed, core.counters.writes_processed);
        text.push_str(&format!("io_thread_{id}:clients={clients},reads={reads},writes={writes}\r\n"));
    }
}

/// Empty unless HOTKEYS has something to show.
pub(crate) fn hot_keys(f: &Figures, text: &mut String) {
    text.push_str("# Hotkeys\r\n");
    if let Some(is_counting) = f.counts_hot_keys {
        let counting_ms = f.cores.iter().map(|core| core.hot_keys_nanos).sum::<u64>() / 1_000_000;
        lines!(text, "hotkeys-tracking-active" => u8::from(is_counting), "hotkeys-cmd-cpu-time" => counting_ms,);
    }
}

pub(crate) fn stats(f: &Figures, text: &mut String) {
    let (counters, stats) = (&f.counters, &f.stats);
    let [commands_per_second, input_per_second, output_per_second, ..] = f.rates;
    let kilobytes = |bytes: u64| format!("{:.2}", bytes as f64 / 1024.0);
    let [repl_input, repl_output] = f.node.replication.traffic.bytes();
    let [repl_input_per_second, repl_output_per_second] = f.node.replication.traffic.bytes_per_second();
    let syncs = f.node.replication.facts().counts;
    let (exceeded_micros, exceeded_now_micros) = f.node.evictions.exceeded.lengths(f.node.uptime_micros());
    let (defrag_micros, defrag_now_micros) = f.node.defrag.running.lengths(f.node.uptime_micros());
    text.push_str("# Stats\r\n");
    lines!(text,
        "total_connections_received" => counters.connections_received,
        "total_commands_processed" => counters.commands_processed,
        "instantaneous_ops_per_sec" => commands_per_second,
        "total_net_input_bytes" => counters.net_input_bytes + repl_input,
        "total_net_output_bytes" => counters.net_output_bytes + repl_output,
        "total_net_repl_input_bytes" => repl_input,
        "total_net_repl_output_bytes" => repl_output,
        "instantaneous_input_kbps" => kilobytes(input_per_second + repl_input_per_second),
        "instantaneous_output_kbps" => kilobytes(output_per_second + repl_output_per_second),
        "instantaneous_input_repl_kbps" => kilobytes(repl_input_per_second),
        "instantaneous_output_repl_kbps" => kilobytes(repl_output_per_second),
        "rejected_connections" => counters.rejected_connections,
        "sync_full" => syncs.sync_full,
        "sync_partial_ok" => syncs.sync_partial_ok,
        "sync_partial_err" => syncs.sync_partial_err,
        "expired_subkeys" => stats.expired_fields,
        "expired_subkeys_active" => stats.expired_fields_active,
        "expired_fields" => stats.expired_fields,
        "expired_keys" => stats.expired_keys,
        "expired_keys_active" => stats.expired_keys_active,
        "expired_stale_perc" => format!("{:.2}", 100.0 * f.stale_share()),
        "expired_time_cap_reached_count" => stats.expired_time_cap_reached,
        "expire_cycle_cpu_milliseconds" => stats.expire_cycle_nanos / 1_000_000,
        "evicted_keys" => stats.evicted_keys,
        "evicted_clients" => counters.evicted_clients,
        "evicted_scripts" => f.node.scripts.evicted.load(Ordering::Relaxed),
        "total_eviction_exceeded_time" => exceeded_micros / 1000,
        "current_eviction_exceeded_time" => exceeded_now_micros / 1000,
        "keyspace_hits" => stats.keyspace_hits,
        "keyspace_misses" => stats.keyspace_misses,
        "pubsub_channels" => f.channels,
        "pubsub_patterns" => f.patterns,
        "pubsubshard_channels" => f.shard_channels,
        "latest_fork_usec" => 0,
        "total_forks" => 0,
        "migrate_cached_sockets" => f.node.process.migrate_sockets.get(),
        "slave_expires_tracked_keys" => 0,
        "active_defrag_hits" => stats.defrag_hits,
        "active_defrag_misses" => stats.defrag_misses,
        "active_defrag_key_hits" => stats.defrag_key_hits,
        "active_defrag_key_misses" => stats.defrag_key_misses,
        "total_active_defrag_time" => defrag_micros / 1000,
        "current_active_defrag_time" => defrag_now_micros / 1000,
        "tracking_total_keys" => f.cores.iter().map(|core| core.keyspace.tracked.0).sum::<usize>(),
        "tracking_total_items" => f.cores.iter().map(|core| core.keyspace.tracked.1).sum::<usize>(),
        "tracking_total_prefixes" => f.tracked_prefixes,
        "unexpected_error_replies" => counters.unexpected_error_replies,
        "total_error_replies" => counters.error_replies,
        "dump_payload_sanitizations" => stats.checked_payloads,
        "total_reads_processed" => counters.reads_processed,
        "total_writes_processed" => counters.writes_processed,
        "io_threaded_reads_processed" => 0,
        "io_threaded_writes_processed" => 0,
        "client_query_buffer_limit_disconnections" => counters.query_buffer_limit_disconnections,
        "client_output_buffer_limit_disconnections" => counters.output_buffer_limit_disconnections,
        "reply_buffer_shrinks" => 0,
        "reply_buffer_expands" => 0,
    );
    later_stats(f, text);
    stats_of_kvcore(f, text);
}

fn stats_of_kvcore(f: &Figures, text: &mut String) {
    let counters = &f.counters;
    let transactions = |kind: GroupKind| counters.mesh.transactions[kind as usize];
    lines!(text,
        "kvcore_contained_panics" => crate::observe::panics::contained(),
        "kvcore_shards_merged" => u8::from(f.node.layout.lock().is_merged()),
        "kvcore_layout_switches" => f.node.layout.switches(),
        "kvcore_entangled_requests" => counters.entangled,
        "kvcore_stalled_usec" => counters.stalled_nanos / 1000,
        "kvcore_remote_commands" => counters.hops,
        "kvcore_transactions_in_pieces" => transactions(GroupKind::Fragments) + transactions(GroupKind::ScatterRead),
        "kvcore_transactions_on_lent_keys" => transactions(GroupKind::Keys) + transactions(GroupKind::Scripts),
        "kvcore_transactions_on_all_shards" => transactions(GroupKind::AllShards),
        "kvcore_transactions_alone" => counters.mesh.solos,
        "kvcore_transaction_groups" => counters.mesh.groups,
        "kvcore_mesh_messages" => counters.mesh.messages,
        "kvcore_mesh_bytes" => counters.mesh.bytes,
        "kvcore_mesh_wakes" => counters.mesh.wakes,
        "kvcore_mesh_visits" => counters.mesh.visits,
        "kvcore_lock_waits" => counters.mesh.lock_waits,
        "kvcore_compressions" => f.stats.compressions,
        "kvcore_compressions_without_gain" => f.stats.incompressible,
        "kvcore_decompressions" => f.stats.decompressions,
        "kvcore_compression_cpu_milliseconds" => f.stats.compression_nanos / 1_000_000,
        "kvcore_started_empty" => u8::from(f.node.replication.started_empty.load(Ordering::Acquire)),
    );
    let (audit_lines, audit_dropped) = f.node.audit.counts();
    lines!(text, "kvcore_audit_lines" => audit_lines, "kvcore_audit_dropped_lines" => audit_dropped,);
    if let Some(duration_ms) = f.node.replication.facts().upstream.as_ref().and_then(|upstream| upstream.last_sync_ms) {
        lines!(text, "kvcore_master_last_sync_ms" => duration_ms,);
    }
}

fn later_stats(f: &Figures, text: &mut String) {
    let ([.., turns_per_second, nanos_per_second], denied) = (f.rates, f.node.access.log().counts);
    lines!(text,
        "io_threaded_total_prefetch_batches" => 0,
        "io_threaded_total_prefetch_entries" => 0,
        "eventloop_cycles" => f.counters.turns,
        "eventloop_duration_sum" => f.counters.turns_nanos / 1000,
        "eventloop_duration_cmd_sum" => f.cores.iter().map(|core| core.commands_nanos).sum::<u64>() / 1000,
        "instantaneous_eventloop_cycles_per_sec" => turns_per_second,
        "instantaneous_eventloop_duration_usec" => nanos_per_second / turns_per_second.max(1) / 1000,
        "acl_access_denied_auth" => denied[Reason::Auth as usize],
        "acl_access_denied_cmd" => denied[Reason::Command as usize],
        "acl_access_denied_key" => denied[Reason::Key as usize],
        "acl_access_denied_channel" => denied[Reason::Channel as usize],
        "acl_access_denied_db" => denied[Reason::Database as usize],
        "acl_access_denied_tls_cert" => denied[Reason::Certificate as usize],
        "slowlog_commands_count" => f.counters.slow.count,
        "slowlog_commands_time_ms_max" => milliseconds(f.counters.slow.micros_max),
        "slowlog_commands_time_ms_sum" => milliseconds(f.counters.slow.micros),
    );
}

fn milliseconds(micros: u64) -> String {
    format!("{:.2}", micros as f64 / 1000.0)
}

/// Commands with their counters, by full name.
fn commands(f: &Figures) -> impl Iterator<Item = (&'static str, &CommandCounters)> {
    f.node.registry.all().iter().map(|command| command.spec.name).zip(&f.counters.commands)
}

pub(crate) fn command_stats(f: &Figures, text: &mut String) {
    text.push_str("# Commandstats\r\n");
    for (name, counters) in commands(f) {
        let CommandCounters { calls, nanos, rejected, failed, slow, .. } = *counters;
        if calls == 0 && rejected == 0 && failed == 0 {
            continue;
        }
        let micros = nanos / 1000;
        let per_call = if calls == 0 { 0.0 } else { nanos as f64 / 1000.0 / calls as f64 };
        // Writing to a string cannot fail, here and below.
        let _infallible = write!(
            text,
            "cmdstat_{name}:calls={calls},usec={micros},usec_per_call={per_call:.2},rejected_calls={rejected},failed_calls={failed}"
        );
        if slow.count > 0 && f.config.has(Change::SlowCallsByCommand) {
            let (count, sum, max) = (slow.count, milliseconds(slow.micros), milliseconds(slow.micros_max));
            let _infallible = write!(text, ",slowlog_count={count},slowlog_time_ms_sum={sum},slowlog_time_ms_max={max}");
        }
        text.push_str("\r\n");
    }
}

pub(crate) fn error_stats(f: &Figures, text: &mut String) {
    text.push_str("# Errorstats\r\n");
    let mut errors: Vec<_> = f.counters.errors.iter().collect();
    errors.sort_unstable();
    for (kind, count) in errors {
        let _infallible = write!(text, "errorstat_{}:count={count}\r\n", safe(kind));
    }
}

/// A word with all characters replaced that would break the format of INFO.
fn safe(word: &[u8]) -> String {
    String::from_utf8_lossy(word).replace(['#', ':', '\n', '\r'], "_")
}

pub(crate) fn latency_stats(f: &Figures, text: &mut String) {
    text.push_str("# Latencystats\r\n");
    if !f.config.latency_tracking {
        return;
    }
    let percentiles = &f.config.latency_tracking_info_percentiles.0;
    for (name, counters) in commands(f) {
        let Some(histogram) = &counters.histogram else { continue };
        let shown: Vec<String> = percentiles
            .iter()
            .map(|&percent| format!("p{percent}={:.3}", percentile(histogram, percent) as f64 / 1000.0))
            .collect();
        let _infallible = write!(text, "latency_percentiles_usec_{name}:{}\r\n", shown.join(","));
    }
}

pub(crate) fn keyspace(f: &Figures, text: &mut String) {
    text.push_str("# Keyspace\r\n");
    for (db, facts) in f.databases.iter().enumerate().filter(|(_, facts)| facts.keys > 0) {
        let DatabaseFacts { keys, expires, average_ttl_ms, timed_keys, .. } = facts;
        let _infallible =
            write!(text, "db{db}:keys={keys},expires={expires},avg_ttl={average_ttl_ms},subexpiry={timed_keys}\r\n");
    }
}

pub(crate) fn cores(f: &Figures, text: &mut String) {
    text.push_str("# Cores\r\n");
    for core in &f.cores {
        let id = core.id;
        let counters = &core.counters;
        let _infallible = write!(
            text,
            "core{id}:keys={},connections={},blocked={},commands={},ops_per_sec={},hops={},net_in={},net_out={},\
             table_bytes={},clients_bytes={},cpu_sys_usec={},cpu_user_usec={},wakes={},visits={},lock_waits={},\
             fsyncs={},fsync_ms={},busy_percent={}\r\n",
            core.keys(),
            core.clients.connected,
            core.clients.blocked,
            counters.commands_processed,
            core.rates[0],
            counters.hops,
            counters.net_input_bytes,
            counters.net_output_bytes,
            core.table_bytes,
            core.clients.memory,
            core.cpu.system,
            core.cpu.user,
            counters.mesh.wakes,
            counters.mesh.visits,
            counters.mesh.lock_waits,
            core.sync_times.count,
            core.sync_times.total_ms,
            f.node.per_core[id].load_percent.load(Ordering::Relaxed),
        );
    }
}
