//! A node's `kvcore_*` metrics: the figures of INFO that redis_exporter does not know. `docs/monitoring.md` lists them.

use super::families::{Families, flag};
use crate::info::Fields;

/// A field, its metric, and the metric's help. A name that ends in `_total` is a counter's.
type Row = (&'static str, &'static str, &'static str);

const OF_CORES: &[Row] = &[
    ("keys", "kvcore_core_keys", "Keys that a core owns."),
    ("connections", "kvcore_core_clients", "Clients that a core serves."),
    ("blocked", "kvcore_core_blocked_clients", "A core's clients that are blocked."),
    ("commands", "kvcore_core_commands_total", "Commands that a core has run."),
    ("hops", "kvcore_core_hops_total", "Commands that a core has sent to the owner of their keys."),
    ("wakes", "kvcore_core_wakes_total", "How often a core has woken another."),
    ("visits", "kvcore_core_visits_total", "How often a core has done the work of a sleeping one."),
    ("lock_waits", "kvcore_core_lock_waits_total", "How often work has waited for a lock of a core's shard."),
    ("net_in", "kvcore_core_net_input_bytes_total", "Bytes that a core has received."),
    ("net_out", "kvcore_core_net_output_bytes_total", "Bytes that a core has sent."),
    ("table_bytes", "kvcore_core_table_bytes", "Memory of a core's tables of keys."),
    ("clients_bytes", "kvcore_core_clients_bytes", "Memory of a core's clients."),
    ("fsyncs", "kvcore_core_fsyncs_total", "Syncs of a core's append-only file."),
];

const OF_USERS: &[Row] = &[
    ("commands", "kvcore_user_commands_total", "Commands that a user has run."),
    ("errors", "kvcore_user_errors_total", "Errors that a user has got."),
    ("net_in", "kvcore_user_net_input_bytes_total", "Bytes of a user's requests."),
    ("net_out", "kvcore_user_net_output_bytes_total", "Bytes of a user's replies and messages."),
    ("connections", "kvcore_user_clients", "Clients that are logged in as a user."),
    ("logins", "kvcore_user_logins_total", "How often a client has logged in as a user."),
    ("data_added", "kvcore_user_data_added_bytes_total", "Bytes by which a user's commands have made the data grow."),
    ("data_freed", "kvcore_user_data_freed_bytes_total", "Bytes by which a user's commands have made the data shrink."),
    (
        "data_added_when_full",
        "kvcore_user_data_added_when_full_bytes_total",
        "Bytes that a user has added while the memory was full.",
    ),
];

const OF_INDEXES: &[Row] = &[
    ("documents", "kvcore_index_documents", "Documents in a search index."),
    ("bytes", "kvcore_index_bytes", "Memory of a search index."),
    ("indexed", "kvcore_index_built_ratio", "Progress of a search index's backfill."),
    ("failures", "kvcore_index_failures_total", "How often a search index has refused a document."),
];

const OF_ACCOUNTS: &[Row] = &[
    ("used", "kvcore_memory_used_bytes", "Memory of an account. All accounts add up to the memory in use."),
    ("budget", "kvcore_memory_budget_bytes", "What an account may hold now; 0: there is no limit."),
];

const OF_NODE: &[Row] = &[
    ("kvcore_cores", "kvcore_cores", "Number of cores."),
    ("kvcore_contained_panics", "kvcore_contained_panics_total", "Panics that have failed only a command or a document."),
    ("kvcore_transaction_groups", "kvcore_transaction_groups_total", "Groups in which transactions have travelled."),
    ("kvcore_mesh_messages", "kvcore_mesh_messages_total", "Messages between cores."),
    ("kvcore_mesh_bytes", "kvcore_mesh_bytes_total", "Bytes of commands and replies between cores."),
    ("kvcore_compressed_values", "kvcore_compressed_values", "Strings and list chunks that are compressed."),
    ("kvcore_compressed_plain_bytes", "kvcore_compressed_plain_bytes", "Length of the compressed values."),
    ("kvcore_compressed_stored_bytes", "kvcore_compressed_stored_bytes", "Memory of the compressed values."),
    ("kvcore_compressions", "kvcore_compressions_total", "Attempts to compress a value."),
    ("kvcore_compressions_without_gain", "kvcore_compressions_without_gain_total", "Attempts that have gained too little."),
    ("kvcore_decompressions", "kvcore_decompressions_total", "Reads of compressed values."),
    ("kvcore_audit_lines", "kvcore_audit_lines_total", "Audit lines that were written."),
    ("kvcore_audit_dropped_lines", "kvcore_audit_dropped_lines_total", "Audit lines that were dropped, as there were too many."),
    ("userstats_left_out", "kvcore_users_left_out", "Users that have no metrics, as others have taken more CPU time."),
    ("master_sync_read_bytes", "kvcore_full_sync_received_bytes", "Bytes received of the full synchronization under way."),
    ("fencing_sentinels", "kvcore_fencing_sentinels", "Sentinels that confirm this primary."),
];

const OF_TIER: &[Row] = &[
    ("tiering_values", "kvcore_tiering_values", "Values in tiering-dir."),
    ("tiering_live_bytes", "kvcore_tiering_live_bytes", "Bytes of these values."),
    ("tiering_file_bytes", "kvcore_tiering_file_bytes", "Size of the file in tiering-dir."),
    ("tiering_max_bytes", "kvcore_tiering_max_bytes", "The size up to which that file may grow."),
    ("tiering_hits", "kvcore_tiering_hits_total", "Commands with keys that have needed no value from tiering-dir."),
    ("tiering_misses", "kvcore_tiering_misses_total", "Commands that have needed one."),
    ("tiering_reads", "kvcore_tiering_reads_total", "Reads of values."),
    ("tiering_written_bytes", "kvcore_tiering_written_bytes_total", "Bytes written to tiering-dir."),
    ("tiering_read_errors", "kvcore_tiering_read_errors_total", "Reads that have failed or had a wrong checksum."),
    ("tiering_write_errors", "kvcore_tiering_write_errors_total", "Writes that have failed."),
];

const OF_GROUP: &[Row] = &[
    ("kvcore_majority_term", "kvcore_majority_term", "The group's term, which each election raises."),
    ("kvcore_majority_size", "kvcore_majority_members", "Seats of the group."),
    ("kvcore_majority_online", "kvcore_majority_members_online", "Voters that this node has heard lately, itself included."),
    ("kvcore_majority_voter", "kvcore_majority_voter", "Whether this node has a seat."),
    ("kvcore_commit_offset", "kvcore_commit_offset_bytes", "The offset up to which the stream is committed."),
    ("kvcore_commit_lag_bytes", "kvcore_commit_lag_bytes", "Bytes of this node's stream that are not committed."),
];

const OF_MEMBERS: &[Row] = &[
    ("offset", "kvcore_member_offset_bytes", "A member's last known offset."),
    ("lag_bytes", "kvcore_member_lag_bytes", "Bytes of the stream by which a member is behind."),
];

pub(crate) fn info(out: &mut Families, info: &Fields<'_>) {
    let labels = [("version", info.text("kvcore_version")), ("io_backend", info.text("multiplexing_api"))];
    out.gauge("kvcore_build_info", "Describes the program by labels.", &labels, 1.0);
    rows(out, OF_NODE, &[], info);
    rows(out, OF_TIER, &[], info);
    out.counter("kvcore_tiering_read_seconds_total", "Time of the reads of values.", &[], info.divided("tiering_read_usec", 1e6));
    for (name, parts) in info.prefixed("kvcore_memory_") {
        rows(out, OF_ACCOUNTS, &[("account", name)], &Fields::of_list(parts));
    }
    for (core, figures) in info.lists("core") {
        let core = &*core.to_string();
        rows(out, OF_CORES, &[("core", core)], &figures);
        for (mode, field) in [("system", "cpu_sys_usec"), ("user", "cpu_user_usec")] {
            let labels = [("core", core), ("mode", mode)];
            out.counter("kvcore_core_cpu_seconds_total", "CPU time of a core's thread.", &labels, figures.divided(field, 1e6));
        }
        let help = "Time that the syncs of a core's append-only file have taken.";
        out.counter("kvcore_core_fsync_seconds_total", help, &[("core", core)], figures.divided("fsync_ms", 1e3));
    }
    for (user, figures) in info.users() {
        rows(out, OF_USERS, &[("user", &user)], &figures);
        let help = "Time for which a user's commands have run.";
        out.counter("kvcore_user_cpu_seconds_total", help, &[("user", &user)], figures.divided("usec", 1e6));
    }
    info.lists("search_index").for_each(|(_, index)| rows(out, OF_INDEXES, &[("index", index.text("name"))], &index));
    for (route, field) in
        [("pieces", "in_pieces"), ("lent_keys", "on_lent_keys"), ("all_shards", "on_all_shards"), ("alone", "alone")]
    {
        let count = info.number(&format!("kvcore_transactions_{field}"));
        out.counter("kvcore_transactions_total", "Transactions over several cores, by route.", &[("route", route)], count);
    }
    for certificate in ["server", "client", "ca"] {
        let seconds = info.number(&format!("tls_{certificate}_cert_expires_in_seconds"));
        let (labels, help) = ([("certificate", certificate)], "Time until a certificate expires; 0 once it has.");
        out.gauge("kvcore_tls_certificate_expires_in_seconds", help, &labels, seconds);
    }
    out.gauge("kvcore_loaded_ratio", "Progress of the load under way.", &[], info.divided("loading_loaded_perc", 100.0));
    let seconds = info.divided("kvcore_compression_cpu_milliseconds", 1e3);
    out.counter("kvcore_compression_cpu_seconds_total", "Time spent on compressing and on training dictionaries.", &[], seconds);
    replication(out, info);
    majority(out, info);
}

pub(crate) fn stuck_threads(out: &mut Families, info: &Fields<'_>) {
    out.gauge("kvcore_stuck_threads", "Threads that have work and make no progress.", &[], info.number("kvcore_stuck_threads"));
    for (_, thread) in info.lists("kvcore_stuck_thread") {
        let help = "How long a stuck thread has made no progress.";
        out.gauge("kvcore_stuck_thread_seconds", help, &[("thread", thread.text("name"))], thread.number("seconds"));
    }
}

fn rows(out: &mut Families, rows: &[Row], labels: &[(&'static str, &str)], fields: &Fields<'_>) {
    for (field, name, help) in rows {
        match name.ends_with("_total") {
            true => out.counter(name, help, labels, fields.number(field)),
            false => out.gauge(name, help, labels, fields.number(field)),
        }
    }
}

fn replication(out: &mut Families, info: &Fields<'_>) {
    let behind = |ahead: Option<f64>, offset: Option<f64>| ahead.zip(offset).map(|(ahead, offset)| (ahead - offset).max(0.0));
    // The offset of a replica that still waits for the data set is 0.
    let replicas = info.lists("slave").map(|(_, replica)| replica);
    for replica in replicas.filter(|replica| replica.text("state") == "online") {
        let labels = [("slave_ip", replica.text("ip")), ("slave_port", replica.text("port"))];
        let bytes = behind(info.number("master_repl_offset"), replica.number("offset"));
        out.gauge("kvcore_replica_lag_bytes", "Bytes of the stream that a replica has not acknowledged.", &labels, bytes);
    }
    let is_replica = info.text("role") == "slave";
    if is_replica {
        let bytes = behind(info.number("slave_read_repl_offset"), info.number("slave_repl_offset"));
        out.gauge("kvcore_replication_unapplied_bytes", "Bytes of the stream that are received but not applied.", &[], bytes);
        let help = "Commands of the primary that have failed since the last full synchronization.";
        out.gauge("kvcore_replication_skipped_writes", help, &[], info.amount("kvcore_skipped_writes"));
        let is_failing = flag(info.has("kvcore_master_sync_error"));
        out.gauge("kvcore_full_sync_failing", "Whether the primary's last data set could not be loaded.", &[], is_failing);
        let seconds = info.divided("kvcore_master_last_sync_ms", 1e3);
        out.gauge("kvcore_full_sync_last_duration_seconds", "Duration of the last full synchronization.", &[], seconds);
    }
    if let Some(lease) = info.divided("fencing_lease_ms", 1e3) {
        out.gauge("kvcore_fencing_lease_seconds", "How long this primary may write without a confirmation.", &[], lease);
        out.gauge("kvcore_fenced", "Whether this primary is fenced, and refuses writes.", &[], flag(!is_replica && lease == 0.0));
    }
}

fn majority(out: &mut Families, info: &Fields<'_>) {
    if !info.has("kvcore_majority_state") {
        return;
    }
    rows(out, OF_GROUP, &[], info);
    for state in ["forming", "leader", "no-majority", "candidate", "follower"] {
        let is_current = flag(info.text("kvcore_majority_state") == state);
        out.gauge("kvcore_majority_state", "Whether this is the node's state in its group.", &[("state", state)], is_current);
    }
    for (seat, member) in info.lists("kvcore_member") {
        // The address alone is not unique: a member may have been given that of an offline one.
        let seat = &*seat.to_string();
        let labels = [("seat", seat), ("member_ip", member.text("ip")), ("member_port", member.text("port"))];
        let is_online = flag(member.text("state") == "online");
        out.gauge("kvcore_member_online", "Whether a member has been heard lately.", &labels, is_online);
        rows(out, OF_MEMBERS, &labels, &member);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scrape(lines: &str) -> String {
        let mut out = Families::default();
        info(&mut out, &Fields::of_lines(lines));
        out.into_text().unwrap()
    }

    #[test]
    fn a_member_shows_its_group() {
        let text = scrape(
            "kvcore_majority_state:leader\nkvcore_majority_size:3\nkvcore_majority_online:2\nkvcore_commit_offset:90\n\
             kvcore_commit_lag_bytes:10\nkvcore_member2:ip=::1,port=7,state=offline,offset=40,lag_bytes=60\n",
        );
        for line in [
            r#"kvcore_majority_state{state="leader"} 1"#,
            r#"kvcore_majority_state{state="no-majority"} 0"#,
            "kvcore_majority_members 3",
            "kvcore_majority_members_online 2",
            "kvcore_commit_offset_bytes 90",
            "kvcore_commit_lag_bytes 10",
            r#"kvcore_member_online{seat="2",member_ip="::1",member_port="7"} 0"#,
            r#"kvcore_member_lag_bytes{seat="2",member_ip="::1",member_port="7"} 60"#,
        ] {
            assert!(text.lines().any(|found| found == line), "{line} in {text}");
        }
    }

    #[test]
    fn an_asynchronous_node_shows_no_group() {
        assert!(!scrape("role:master\n").contains("majority"));
    }
}
