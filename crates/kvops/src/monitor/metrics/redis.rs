//! A node's `redis_*` metrics. Names, types and labels are redis_exporter's, also where Prometheus's conventions differ.

use super::families::{Distribution, Families, SERIES_MAX, Sample};
use super::names;
use crate::client::Value;
use crate::info::{Fields, number};

/// The directives that are shown, and their gauges. A scrape reads only these and [`OTHER_DIRECTIVES`], and so no password.
pub(crate) const DIRECTIVES: &[(&str, &str)] = &[
    ("io-threads", "redis_config_io_threads"),
    ("maxclients", "redis_config_maxclients"),
    ("maxmemory", "redis_config_maxmemory"),
    ("repl-backlog-size", "redis_config_repl_backlog_size"),
    ("commandlog-execution-slower-than", "redis_commandlog_execution_slower_than"),
    ("commandlog-slow-execution-max-len", "redis_commandlog_slow_execution_max_len"),
    ("commandlog-request-larger-than", "redis_commandlog_request_larger_than"),
    ("commandlog-large-request-max-len", "redis_commandlog_large_request_max_len"),
    ("commandlog-reply-larger-than", "redis_commandlog_reply_larger_than"),
    ("commandlog-large-reply-max-len", "redis_commandlog_large_reply_max_len"),
];
pub(crate) const OTHER_DIRECTIVES: [&str; 2] = ["databases", "client-output-buffer-limit"];

/// Most of `latency-tracking-info-percentiles` that are shown.
const PERCENTILES_MAX: usize = 16;
/// Assumed if CONFIG is refused.
const DATABASES_DEFAULT: usize = 16;

/// All that follows from INFO alone.
pub(crate) fn info(out: &mut Families, info: &Fields<'_>) {
    for (field, name) in names::GAUGES.iter().map(|field| (*field, *field)).chain(names::RENAMED_GAUGES.iter().copied()) {
        out.gauge(&format!("redis_{name}"), &format!("INFO's {field}."), &[], info.number(field));
    }
    for (field, name) in names::COUNTERS {
        out.counter(&format!("redis_{name}"), &format!("INFO's {field}."), &[], info.number(field));
    }
    out.gauge("redis_latest_fork_seconds", "Always 0: kvcore does not fork.", &[], info.divided("latest_fork_usec", 1e6));
    let started = info.divided("server_time_usec", 1e6).zip(info.number("uptime_in_seconds")).map(|(now, up)| now.floor() - up);
    out.gauge("redis_start_time_seconds", "When the process started, in seconds since 1970.", &[], started);
    let identity = [
        "maxmemory_policy",
        "master_replid",
        "os",
        "process_id",
        "redis_build_id",
        "redis_mode",
        "redis_version",
        "role",
        "run_id",
        "tcp_port",
    ];
    out.gauge("redis_instance_info", "Describes the node by labels.", &identity.map(|field| (field, info.text(field))), 1.0);
    for (code, counts) in info.prefixed("errorstat_") {
        let count = Fields::of_list(counts).number("count");
        out.counter("redis_errors_total", "Error replies, by their first word.", &[("err", code)], count);
    }
    replication(out, info);
    commands(out, info);
}

fn replication(out: &mut Families, info: &Fields<'_>) {
    if info.text("role") == "slave" {
        let primary = ["master_host", "master_port"].map(|field| (field, info.text(field)));
        for field in ["master_last_io_seconds_ago", "master_sync_in_progress", "slave_repl_offset"] {
            out.gauge(&format!("redis_{field}"), &format!("INFO's {field}."), &primary, info.number(field));
        }
        out.gauge("redis_master_link_up", "Whether the link to the primary is up.", &primary, info.number("master_link_status"));
        let labels = [primary[0], primary[1], ("read_only", info.text("slave_read_only"))];
        out.gauge("redis_slave_info", "Describes the replica by labels.", &labels, 1.0);
    }
    for (_, replica) in info.lists("slave") {
        let labels = [("slave_ip", "ip"), ("slave_port", "port"), ("slave_state", "state")];
        let labels = labels.map(|(label, field)| (label, replica.text(field)));
        out.gauge("redis_connected_slave_offset_bytes", "A replica's acknowledged offset.", &labels, replica.number("offset"));
        out.gauge("redis_connected_slave_lag_seconds", "Age of a replica's acknowledgement.", &labels, replica.number("lag"));
    }
}

fn commands(out: &mut Families, info: &Fields<'_>) {
    for (command, counts) in info.prefixed("cmdstat_") {
        let (labels, counts) = ([("cmd", command)], Fields::of_list(counts));
        for (name, help, value) in [
            ("redis_commands_total", "Calls of a command.", counts.number("calls")),
            ("redis_commands_duration_seconds_total", "Time spent in a command.", counts.divided("usec", 1e6)),
            ("redis_commands_rejected_calls_total", "Calls refused before they ran.", counts.number("rejected_calls")),
            ("redis_commands_failed_calls_total", "Calls that ran and failed.", counts.number("failed_calls")),
        ] {
            out.counter(name, help, &labels, value);
        }
        let percentiles = info.list(&format!("latency_percentiles_usec_{command}"));
        let points = percentiles.prefixed("p").filter_map(|(percent, micros)| number(percent).zip(number(micros)));
        let mut points: Vec<_> = points.collect();
        points.dedup_by_key(|(percent, _)| *percent);
        points.truncate(PERCENTILES_MAX);
        if let Some((count, sum)) = counts.number("calls").zip(counts.number("usec")).filter(|_| !points.is_empty()) {
            let sample = Sample::Summary(Distribution { count, sum, points });
            out.add("redis_latency_percentiles_usec", "A command's duration. The quantiles are percents.", &labels, sample);
        }
    }
}

/// The databases with keys, and then the empty ones, as far as there is room.
pub(crate) fn databases(out: &mut Families, info: &Fields<'_>, config: &Fields<'_>) {
    let configured = config.number("databases").map_or(DATABASES_DEFAULT, |count| count as usize);
    let count = if info.text("cluster_enabled") == "1" { 1 } else { configured };
    let used: Vec<_> = info.numbered("db").into_iter().map(|(number, facts)| (format!("db{number}"), facts)).collect();
    let room = SERIES_MAX.saturating_sub(used.len());
    let empty = (0..count).map(|number| format!("db{number}")).filter(|db| !info.has(db)).take(room);
    for (db, facts) in used.into_iter().chain(empty.map(|db| (db, "keys=0,expires=0"))) {
        let (labels, facts) = ([("db", &*db)], Fields::of_list(facts));
        out.gauge("redis_db_keys", "Keys of a database.", &labels, facts.number("keys"));
        out.gauge("redis_db_keys_expiring", "Keys with an expiry.", &labels, facts.number("expires"));
        out.gauge(
            "redis_db_avg_ttl_seconds",
            "Average time to live of keys that expire.",
            &labels,
            facts.divided("avg_ttl", 1e3),
        );
        // The exporter takes the fourth figure for KeyDB's count of cached keys.
        out.gauge(
            "redis_db_keys_cached",
            "Hashes with fields, and sets with members, that expire.",
            &labels,
            facts.number("subexpiry"),
        );
    }
}

pub(crate) fn config(out: &mut Families, config: &Fields<'_>) {
    for (directive, name) in DIRECTIVES {
        out.gauge(name, &format!("The directive {directive}."), &[], config.number(directive));
    }
    let words: Vec<_> = config.text("client-output-buffer-limit").split(' ').collect();
    for &[class, hard, soft, seconds] in words.as_chunks().0 {
        for (limit, bytes) in [("hard", hard), ("soft", soft)] {
            let (labels, help) = ([("class", class), ("limit", limit)], "Limit on the output that waits for a client.");
            out.gauge("redis_config_client_output_buffer_limit_bytes", help, &labels, number(bytes));
        }
        let (labels, help) = ([("class", class), ("limit", "soft")], "How long a client may exceed the soft limit.");
        out.gauge("redis_config_client_output_buffer_limit_overcome_seconds", help, &labels, number(seconds));
    }
}

/// From CLUSTER INFO.
pub(crate) fn cluster(out: &mut Families, reply: &Value) {
    for (field, value) in Fields::of_lines(&reply.text()).prefixed("cluster_") {
        let name = match field {
            "stats_messages_sent" => "messages_sent_total".to_owned(),
            "stats_messages_received" => "messages_received_total".to_owned(),
            _ => field.replace(|letter: char| !letter.is_ascii_alphanumeric(), "_"),
        };
        out.gauge(&format!("redis_cluster_{name}"), &format!("CLUSTER INFO's cluster_{field}."), &[], number(value));
    }
}

/// From SLOWLOG GET 1.
pub(crate) fn last_slow_command(out: &mut Families, reply: &Value) {
    let Value::Array(entries) = reply else { return };
    let part = |index| entries.first().and_then(|entry| item(entry, index)).unwrap_or_default();
    out.gauge("redis_slowlog_last_id", "Id of the slow log's newest entry.", &[], part(0));
    out.gauge("redis_last_slow_execution_duration_seconds", "Duration of the slow log's newest entry.", &[], part(2) / 1e6);
}

/// From LATENCY LATEST.
pub(crate) fn latency_spikes(out: &mut Families, reply: &Value) {
    for event in reply.items() {
        let name = event.items().first().map(Value::text).unwrap_or_default();
        let (labels, seconds) = ([("event_name", &*name)], item(event, 2).map(|ms| ms / 1e3));
        out.gauge("redis_latency_spike_last", "When an event was last slow, in seconds since 1970.", &labels, item(event, 1));
        out.gauge("redis_latency_spike_duration_seconds", "How long the event then took.", &labels, seconds);
    }
}

/// From LATENCY HISTOGRAM.
pub(crate) fn latency_histograms(out: &mut Families, info: &Fields<'_>, reply: &Value) {
    for (command, details) in reply.pairs() {
        let command = command.text();
        let (Some(count), Some(buckets)) = (details.field("calls").and_then(integer), details.field("histogram_usec")) else {
            continue;
        };
        let sum = info.list(&format!("cmdstat_{command}")).amount("usec");
        let points = buckets.pairs().filter_map(|(micros, calls)| integer(micros).zip(integer(calls))).collect();
        let sample = Sample::Histogram(Distribution { count, sum, points });
        out.add("redis_commands_latencies_usec", "Calls of a command by their duration.", &[("cmd", &command)], sample);
    }
}

pub(crate) fn integer(reply: &Value) -> Option<f64> {
    if let Value::Integer(value) = reply { Some(*value as f64) } else { None }
}

fn item(array: &Value, index: usize) -> Option<f64> {
    array.items().get(index).and_then(integer)
}
