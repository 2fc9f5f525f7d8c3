//! The sections about the node: server, clients, memory, persistence, replication, cpu, modules, cluster, sentinel.

use super::figures::Figures;
use super::{human, lines, ratio, yes};
use crate::core::shared::PerCore;
use crate::exchange::functions::Functions;
use crate::exchange::lost_replicas::LostReplica;
use crate::exchange::persistence::{LoadProgress, Saving};
use crate::exchange::phase::Phase;
use crate::exchange::replication::Upstream;
use crate::observe::clock::SteadyMs;
use crate::observe::cpu::CpuTime;
use crate::observe::slabs;
use crate::observe::{clock, memory, watchdog};
use kvconfig::Directive;
use kvheap::{Account, budget};
use kvreplication::link::facts::TransferFacts;
use kvreplication::primary::facts::ReplicaFacts;
use kvshard::ShardId;
use kvshard::keyspace::dictionaries::CompressedFacts;
use std::ffi::CStr;
use std::fmt::Write;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};

const SECONDS_PER_DAY: u64 = 24 * 3600;
/// Redis's LRU clock counts seconds in 24 bits.
const LRU_CLOCK_MASK: i64 = (1 << 24) - 1;

static EXECUTABLE: LazyLock<String> =
    LazyLock::new(|| std::env::current_exe().map(|path| path.display().to_string()).unwrap_or_default());
static OPERATING_SYSTEM: LazyLock<String> = LazyLock::new(operating_system);

pub(crate) fn server(f: &Figures, text: &mut String) {
    let config = &f.config;
    let uptime = f.node.process.uptime().as_secs();
    let config_file = f.node.configuration.file().map(|path| path.display().to_string()).unwrap_or_default();
    text.push_str("# Server\r\n");
    lines!(text,
        "redis_version" => config.redis_version,
        "redis_git_sha1" => "00000000",
        "redis_git_dirty" => 0,
        "redis_build_id" => "0000000000000000",
        "redis_mode" => f.node.mode.name(),
        "os" => *OPERATING_SYSTEM,
        "arch_bits" => usize::BITS,
        "monotonic_clock" => clock::source(),
        "multiplexing_api" => match f.node.process.cores_on_epoll.get() {
            0 => "io_uring",
            cores if cores == f.node.cores => "epoll",
            _ => "io_uring+epoll",
        },
        "atomicvar_api" => "rust-core",
        "gcc_version" => "0.0.0",
        "process_id" => std::process::id(),
        "process_supervised" => directive(f, "supervised"),
        "run_id" => f.node.process.run_id(),
        "tcp_port" => config.shown_port(),
        "server_time_usec" => clock::wall_micros(),
        "uptime_in_seconds" => uptime,
        "uptime_in_days" => uptime / SECONDS_PER_DAY,
        "hz" => config.hz,
        "configured_hz" => config.hz,
        "lru_clock" => (f.now / 1000) & LRU_CLOCK_MASK,
        "executable" => *EXECUTABLE,
        "config_file" => config_file,
        "io_threads_active" => 0,
        "availability_zone" => directive(f, "availability-zone").replace(['\r', '\n'], " "),
    );
    let addresses: String = directive(f, "bind").split_whitespace().map(|address| format!(",bind={address}")).collect();
    if config.port != 0 {
        lines!(text, "listener0" => format!("name=tcp{addresses},port={}", config.port),);
    }
    if !config.unixsocket.is_empty() {
        lines!(text, "listener1" => format!("name=unix,bind={}", directive(f, "unixsocket")),);
    }
    if config.tls_port != 0 {
        lines!(text, "listener2" => format!("name=tls{addresses},port={}", config.tls_port),);
    }
    for (name, expiry) in f.node.tls.get().iter().flat_map(|context| &context.expiries) {
        text.push_str(&format!("tls_{name}_cert_expires_in_seconds:{}\r\n", expiry.saturating_sub(f.now as u64 / 1000)));
    }
    let shutdown = &f.node.shutdown;
    if let Some(until) = shutdown.until_ms().filter(|&until| until > f.steady && !shutdown.has_waited()) {
        lines!(text, "shutdown_in_milliseconds" => until - f.steady,);
    }
    let stuck = watchdog::stuck_threads();
    lines!(text,
        "kvcore_version" => env!("CARGO_PKG_VERSION"),
        "kvcore_cores" => f.node.cores,
        "kvcore_stuck_threads" => stuck.len(),
    );
    for (number, thread) in stuck.iter().enumerate() {
        let _infallible = write!(text, "kvcore_stuck_thread{number}:name={},seconds={}\r\n", thread.name, thread.seconds);
    }
}

/// A directive's value as CONFIG GET shows it.
fn directive(f: &Figures, name: &str) -> String {
    let value = Directive::find(name.as_bytes()).map(|directive| directive.text(&f.config));
    String::from_utf8_lossy(&value.unwrap_or_default()).into_owned()
}

/// Memory usage and counts of scripts and functions.
struct ScriptFigures {
    scripts: usize,
    scripts_bytes: usize,
    functions: Arc<Functions>,
    functions_bytes: usize,
    interpreters: u64,
    all_scripts: u64,
}

impl ScriptFigures {
    fn of(f: &Figures) -> ScriptFigures {
        let (scripts, scripts_bytes) = f.node.scripts.size();
        let functions = f.node.functions.get();
        let functions_bytes = functions.bytes();
        let interpreters = f.node.per_core.iter().map(|core| core.scripts_bytes.load(Ordering::Relaxed)).sum();
        let all_scripts = interpreters + (scripts_bytes + functions_bytes) as u64;
        ScriptFigures { scripts, scripts_bytes, functions, functions_bytes, interpreters, all_scripts }
    }
}

/// System, release and machine, as `uname` tells.
fn operating_system() -> String {
    // SAFETY: all zeros is a valid `utsname`, which is arrays of characters.
    let mut names: libc::utsname = unsafe { std::mem::zeroed() };
    // SAFETY: `names` is a live value of the type the call fills.
    if unsafe { libc::uname(&mut names) } != 0 {
        return "Linux".to_owned();
    }
    let word = |name: &[libc::c_char]| {
        // SAFETY: the arrays were zeroed and the kernel ends each name with a zero within it.
        unsafe { CStr::from_ptr(name.as_ptr()) }.to_string_lossy().into_owned()
    };
    format!("{} {} {}", word(&names.sysname), word(&names.release), word(&names.machine))
}

pub(crate) fn clients(f: &Figures, text: &mut String) {
    let (paused_reason, paused_actions, paused_until_ms) = pause(f);
    text.push_str("# Clients\r\n");
    lines!(text,
        "connected_clients" => f.clients.connected,
        "cluster_connections" => f.node.slots.as_ref().map_or(0, |slots| slots.connections.load(Ordering::Relaxed)) + f.node.clients.peers.get() as u64,
        "maxclients" => f.config.maxclients,
        "client_recent_max_input_buffer" => f.clients.input_max,
        "client_recent_max_output_buffer" => f.clients.output_max,
        "blocked_clients" => f.clients.blocked + f.node.shutdown.askers(),
        "tracking_clients" => f.node.clients.tracking.get(),
        "pubsub_clients" => f.clients.subscribed,
        "watching_clients" => f.clients.watching,
        "clients_in_timeout_table" => f.clients.with_timeout,
        "active_clients" => f.clients.active,
        "total_watched_keys" => f.clients.watched_keys,
        "total_blocking_keys" => f.cores.iter().map(|core| core.awaited_keys.0).sum::<usize>(),
        "total_blocking_keys_on_nokey" => f.cores.iter().map(|core| core.awaited_keys.1).sum::<usize>(),
        "paused_reason" => paused_reason,
        "paused_actions" => paused_actions,
        "paused_timeout_milliseconds" => paused_until_ms.map_or(0, |until| (until - f.steady).max(0)),
    );
}

/// The pause's reason and scope, as Valkey 8.1 names them, and its deadline if that is known.
fn pause(f: &Figures) -> (&'static str, &'static str, Option<SteadyMs>) {
    let node = &f.node;
    match node.pause.active(f.steady) {
        Some(writes_only) => {
            ("client_pause", if writes_only { "write" } else { "all" }, Some(node.pause.until_ms.load(Ordering::Relaxed)))
        }
        None if node.shutdown.until_ms().is_some() => ("shutdown_in_progress", "write", node.shutdown.until_ms()),
        None if node.replication.pauses_writes.load(Ordering::Relaxed) => ("failover_in_progress", "write", None),
        None => ("none", "none", None),
    }
}

pub(crate) fn memory(f: &Figures, text: &mut String) {
    let used = f.memory.total();
    let peak = f.memory_peak;
    let (active, resident) = (used + slabs::usage().reclaimable as u64, memory::resident().unwrap_or(used));
    let anonymous = memory::anonymous().unwrap_or(resident).min(resident);
    let startup = budget::startup();
    let stream_bytes = f.node.replication.stream_bytes();
    let dataset = f.memory.of(Account::Data).saturating_sub(f.table_bytes as u64);
    let overhead = used - dataset;
    let percent = |part: u64, whole: u64| format!("{:.2}%", if whole == 0 { 0.0 } else { part as f64 * 100.0 / whole as f64 });
    let beyond = |a: u64, b: u64| a as i64 - b as i64;
    let total_system = memory::of_the_machine();
    let ScriptFigures { scripts, scripts_bytes, functions, functions_bytes, interpreters, all_scripts } = ScriptFigures::of(f);
    text.push_str("# Memory\r\n");
    lines!(text,
        "used_memory" => used,
        "used_memory_human" => human(used),
        "used_memory_rss" => resident,
        "used_memory_rss_human" => human(resident),
        "used_memory_peak" => peak,
        "used_memory_peak_human" => human(peak),
        "used_memory_peak_time" => f.node.diagnostics.peak_memory.at_seconds(),
        "used_memory_peak_perc" => percent(used, peak),
        "used_memory_overhead" => overhead,
        "used_memory_startup" => startup,
        "used_memory_dataset" => dataset,
        "used_memory_dataset_perc" => percent(dataset, used.saturating_sub(startup)),
        "allocator_allocated" => used,
        "allocator_active" => active,
        "allocator_resident" => anonymous,
        "allocator_muzzy" => 0,
        "total_system_memory" => total_system,
        "total_system_memory_human" => human(total_system),
        "used_memory_lua" => interpreters,
        "used_memory_vm_eval" => interpreters,
        "used_memory_lua_human" => human(interpreters),
        "used_memory_scripts_eval" => scripts_bytes,
        "number_of_cached_scripts" => scripts,
        "number_of_functions" => functions.count(),
        "number_of_libraries" => functions.libraries().len(),
        "used_memory_vm_functions" => 0,
        "used_memory_vm_total" => interpreters,
        "used_memory_vm_total_human" => human(interpreters),
        "used_memory_functions" => functions_bytes,
        "used_memory_scripts" => all_scripts,
        "used_memory_scripts_human" => human(all_scripts),
        "maxmemory" => f.config.maxmemory,
        "maxmemory_human" => human(f.config.maxmemory),
        "maxmemory_policy" => directive(f, "maxmemory-policy"),
        "allocator_frag_ratio" => ratio(active, used),
        "allocator_frag_bytes" => beyond(active, used),
        "allocator_rss_ratio" => ratio(anonymous, active),
        "allocator_rss_bytes" => beyond(anonymous, active),
        "rss_overhead_ratio" => ratio(resident, anonymous),
        "rss_overhead_bytes" => beyond(resident, anonymous),
        "mem_fragmentation_ratio" => ratio(resident, used),
        "mem_fragmentation_bytes" => beyond(resident, used),
        "mem_not_counted_for_evict" => used.saturating_sub(f.memory.counted()),
        "mem_replication_backlog" => stream_bytes.min(f.config.repl_backlog_size),
        "mem_total_replication_buffers" => stream_bytes,
    );
    memory_by_use(f, stream_bytes, text);
}

fn memory_by_use(f: &Figures, stream_bytes: u64, text: &mut String) {
    let compressed =
        |figure: fn(CompressedFacts) -> u64| f.cores.iter().map(|core| figure(core.keyspace.compressed)).sum::<u64>();
    lines!(text,
        "mem_replica_full_sync_buffer" => 0,
        "mem_clients_slaves" => stream_bytes.saturating_sub(f.config.repl_backlog_size),
        "mem_clients_normal" => f.clients.memory,
        "mem_clients_normal_shared" => f.clients.shared,
        "mem_clients_normal_unshared" => f.clients.unshared,
        "mem_cluster_slot_migration_output_buffer" => f.node.slots.as_ref().map_or(0, |slots| slots.export_bytes.load(Ordering::Relaxed)),
        "mem_cluster_slot_migration_input_buffer" => 0,
        "mem_cluster_slot_migration_input_buffer_peak" => 0,
        "mem_cluster_links" => f.node.slots.as_ref().map_or(0, |slots| slots.link_bytes.load(Ordering::Relaxed)),
        "mem_aof_buffer" => f.memory.of(Account::Log),
        "mem_allocator" => "mimalloc",
        "mem_overhead_db_hashtable_rehashing" => 0,
        "active_defrag_running" => f.node.defrag.effort.load(Ordering::Relaxed),
        "lazyfree_pending_objects" => f.trash_pending,
        "lazyfreed_objects" => f.trash_freed,
        "kvcore_compressed_values" => compressed(|facts| facts.values),
        "kvcore_compressed_plain_bytes" => compressed(|facts| facts.plain_bytes),
        "kvcore_compressed_stored_bytes" => compressed(|facts| facts.stored_bytes),
        "kvcore_compression_saved_bytes" => compressed(|facts| facts.plain_bytes.saturating_sub(facts.stored_bytes)),
        "kvcore_compression_dictionaries" => compressed(|facts| facts.dictionaries),
    );
    for account in Account::SHOWN {
        let budget = Some(f.memory.budget(account)).filter(|budget| *budget < budget::UNLIMITED).unwrap_or(0);
        text.push_str(&format!("kvcore_memory_{}:used={},budget={budget}\r\n", account.name(), f.memory.of(account)));
    }
}

pub(crate) fn persistence(f: &Figures, text: &mut String) {
    let persistence = &f.node.persistence;
    let rdb = persistence.rdb();
    let running = rdb.running.filter(|running| matches!(running.saving, Saving::Background | Saving::Replicas { .. }));
    let rewriting = rdb.running.filter(|running| matches!(running.saving, Saving::Rewrite { .. }));
    // Include a pending initial rewrite, so that a client polling for its end does not stop too early.
    let is_rewriting = rewriting.is_some() || persistence.is_to_begin_appending(f.config.appendonly);
    let aof = persistence.aof();
    let written = persistence.keys_written.load(Ordering::Relaxed) as f64;
    let perc = running.map_or(0.0, |running| 100.0 * written / running.keys.max(1) as f64);
    text.push_str("# Persistence\r\n");
    lines!(text,
        "loading" => u8::from(persistence.phase().hides_data()),
        "async_loading" => u8::from(persistence.phase() == Phase::LoadingBeside { shows_old: true }),
        "current_cow_peak" => 0,
        "current_cow_size" => 0,
        "current_cow_size_age" => 0,
        "current_fork_perc" => format!("{:.2}", perc),
        "current_save_keys_processed" => running.map_or(0, |_| persistence.keys_written.load(Ordering::Relaxed)),
        "current_save_keys_total" => running.map_or(0, |running| running.keys),
        "rdb_changes_since_last_save" => f.dirty,
        "rdb_bgsave_in_progress" => u8::from(running.is_some()),
        "rdb_last_save_time" => persistence.last_save.load(Ordering::Relaxed),
        "rdb_last_bgsave_status" => if persistence.rdb_failed.load(Ordering::Relaxed) { "err" } else { "ok" },
        "rdb_last_bgsave_time_sec" => rdb.last_duration_s,
        "rdb_current_bgsave_time_sec" => running.map_or(-1, |running| running.began.elapsed().as_secs() as i64),
        "rdb_saves" => rdb.saves,
        "rdb_saves_consecutive_failures" => rdb.consecutive_failures,
        "rdb_last_cow_size" => 0,
        "rdb_last_load_keys_expired" => persistence.load.keys_expired.load(Ordering::Relaxed),
        "rdb_last_load_keys_loaded" => persistence.load.keys_loaded.load(Ordering::Relaxed),
        "aof_enabled" => u8::from(f.config.appendonly),
        "aof_rewrite_in_progress" => u8::from(is_rewriting),
        "aof_rewrite_scheduled" => u8::from(aof.scheduled),
        "aof_last_rewrite_time_sec" => aof.last_duration_s,
        "aof_current_rewrite_time_sec" => rewriting.map_or(-1, |running| running.began.elapsed().as_secs() as i64),
        "aof_last_bgrewrite_status" => if aof.last_failed { "err" } else { "ok" },
        "aof_rewrites" => aof.rewrites,
        "aof_rewrites_consecutive_failures" => aof.consecutive_failures,
        "aof_last_write_status" => if persistence.aof_error().is_some() { "err" } else { "ok" },
        "aof_last_cow_size" => 0,
        "module_fork_in_progress" => 0,
        "module_fork_last_cow_size" => 0,
        "backup_in_progress" => u8::from(persistence.backup().state.is_in_progress()),
        "kvcore_snapshot_time" => persistence.snapshot_s.load(Ordering::Relaxed),
    );
    let (settled, base) = (aof.settled.bytes, aof.base_bytes);
    let is_scheduled = aof.scheduled;
    drop(aof);
    if f.config.appendonly {
        let sum = |figure: fn(&PerCore) -> &AtomicU64| -> u64 {
            f.node.per_core.iter().map(|core| figure(core).load(Ordering::Relaxed)).sum()
        };
        lines!(text,
            "aof_current_size" => settled + sum(|core| &core.log_bytes),
            "aof_base_size" => base,
            "aof_pending_rewrite" => u8::from(is_scheduled),
            "aof_buffer_length" => sum(|core| &core.log_waiting),
            "aof_pending_bio_fsync" => sum(|core| &core.log_syncs),
            "aof_delayed_fsync" => sum(|core| &core.log_delays),
        );
    }
    if persistence.phase().is_loading() {
        loading(&persistence.load, text);
    }
}

/// Writes the loading progress.
fn loading(progress: &LoadProgress, text: &mut String) {
    let [total, read, used_memory] =
        [&progress.total_bytes, &progress.read_bytes, &progress.rdb_used_memory].map(|figure| figure.load(Ordering::Relaxed));
    let began_s = progress.began_s.load(Ordering::Relaxed);
    let elapsed_s = clock::wall_ms() / 1000 - began_s;
    let left = total.saturating_sub(read);
    // As in Redis: one second, until loading has taken longer than that.
    let eta_s = if elapsed_s <= 0 { 1 } else { elapsed_s as u64 * left / (read + 1) };
    lines!(text,
        "loading_start_time" => began_s,
        "loading_total_bytes" => total,
        "loading_rdb_used_mem" => used_memory,
        "loading_loaded_bytes" => read,
        "loading_loaded_perc" => format!("{:.2}", 100.0 * read as f64 / total.max(1) as f64),
        "loading_eta_seconds" => eta_s,
    );
}

pub(crate) fn replication(f: &Figures, text: &mut String) {
    let (replication, facts) = (&f.node.replication, f.node.replication.facts());
    text.push_str("# Replication\r\n");
    lines!(text,
        "role" => if facts.upstream.is_some() { "slave" } else { "master" },
    );
    match (&facts.upstream, replication.heartbeat.stuck_seconds()) {
        (Some(upstream), Some(seconds)) => following(f, &upstream.clone().unserved_for(seconds), text),
        (Some(upstream), None) => following(f, upstream, text),
        (None, _) => {}
    }
    lines!(text,
        "connected_slaves" => facts.replicas.len(),
    );
    if let Some(good) = replication.good_replicas(&f.config) {
        lines!(text, "min_slaves_good_slaves" => good,);
    }
    if !f.config.replication_group.is_empty() {
        lines!(text, "kvcore_replication_group" => f.config.replication_group.escape_ascii(),);
    }
    if f.config.sentinel_fencing {
        let lease = replication.lease();
        lines!(text,
            "fencing_sentinels" => lease.sentinels,
            "fencing_lease_ms" => lease.until_ms.saturating_sub(f.node.steady_ms()).max(0),
        );
    }
    for (number, replica) in facts.replicas.iter().enumerate() {
        let ReplicaFacts { ip, port, state, offset, lag_s, skipped_writes, .. } = replica;
        let _infallible = write!(text, "slave{number}:ip={ip},port={port},state={state},offset={offset},lag={lag_s}");
        if *skipped_writes > 0 {
            let _infallible = write!(text, ",skipped_writes={skipped_writes}");
        }
        text.push_str("\r\n");
    }
    for (number, LostReplica { ip, port, since_ms }) in facts.lost_replicas.iter().enumerate() {
        let seconds = (f.steady - *since_ms).max(0) / 1000;
        let _infallible = write!(text, "kvcore_lost_replica{number}:ip={ip},port={port},seconds={seconds}\r\n");
    }
    let (offset, backlog) = replication.offset_and_backlog();
    let (first_byte, len) = backlog.unwrap_or_default();
    lines!(text,
        "master_failover_state" => facts.failover,
        "master_replid" => facts.id,
        "master_replid2" => facts.second_id,
        "master_repl_offset" => offset,
        "second_repl_offset" => facts.second_offset,
        "repl_backlog_active" => u8::from(backlog.is_some() && !replication.may_be_replaced()),
        "repl_backlog_size" => f.config.repl_backlog_size,
        "repl_backlog_first_byte_offset" => first_byte,
        "repl_backlog_histlen" => len,
    );
    text.push_str(&f.node.replication.group_info());
}

/// The fields that only a replica has: its primary, the link to it, and its own settings.
fn following(f: &Figures, upstream: &Upstream, text: &mut String) {
    lines!(text,
        "master_host" => upstream.host,
        "master_port" => upstream.port,
        "master_link_status" => if upstream.is_up { "up" } else { "down" },
        "master_last_io_seconds_ago" => upstream.last_io_s,
        "master_sync_in_progress" => u8::from(upstream.transfer.is_some()),
        "slave_read_repl_offset" => upstream.read_offset,
        "slave_repl_offset" => upstream.applied_offset,
    );
    if let Some(TransferFacts { total_bytes, read_bytes, last_io_s }) = upstream.transfer {
        let total = total_bytes.max(0) as u64;
        let percent = if total > 0 { 100.0 * read_bytes as f64 / total as f64 } else { 0.0 };
        lines!(text,
            "master_sync_total_bytes" => total_bytes,
            "master_sync_read_bytes" => read_bytes,
            "master_sync_left_bytes" => if total > 0 { total as i64 - read_bytes as i64 } else { -1 },
            "master_sync_perc" => format!("{percent:.2}"),
            "master_sync_last_io_seconds_ago" => last_io_s,
        );
    }
    if let Some(seconds) = upstream.down_since_s {
        lines!(text, "master_link_down_since_seconds" => seconds,);
    }
    if let Some(error) = &upstream.link_error {
        lines!(text, "kvcore_master_link_error" => error.replace(char::is_control, " "),);
    }
    if let Some(error) = &upstream.sync_error {
        lines!(text, "kvcore_master_sync_error" => error.replace(char::is_control, " "),);
    }
    if upstream.skipped_writes > 0 {
        lines!(text, "kvcore_skipped_writes" => upstream.skipped_writes,);
    }
    lines!(text,
        "slave_priority" => upstream.priority(&f.config),
        "slave_read_only" => u8::from(f.config.replica_read_only),
        "replica_announced" => u8::from(f.config.replica_announced),
    );
}

pub(crate) fn cpu(f: &Figures, text: &mut String) {
    let seconds = |micros: u64| format!("{}.{:06}", micros / 1_000_000, micros % 1_000_000);
    let (all, children) = (CpuTime::of(libc::RUSAGE_SELF), CpuTime::of(libc::RUSAGE_CHILDREN));
    // The first core stands for Redis's main thread; section `cores` shows every core.
    let first = f.cores.iter().find(|core| core.id == ShardId::FIRST).map(|core| core.cpu).unwrap_or_default();
    text.push_str("# CPU\r\n");
    lines!(text,
        "used_cpu_sys" => seconds(all.system),
        "used_cpu_user" => seconds(all.user),
        "used_cpu_sys_children" => seconds(children.system),
        "used_cpu_user_children" => seconds(children.user),
        "used_cpu_sys_main_thread" => seconds(first.system),
        "used_cpu_user_main_thread" => seconds(first.user),
    );
}

pub(crate) fn cluster(f: &Figures, text: &mut String) {
    text.push_str("# Cluster\r\n");
    lines!(text, "cluster_enabled" => yes(f.config.cluster_enabled),);
}

pub(crate) fn sentinel(f: &Figures, text: &mut String) {
    text.push_str("# Sentinel\r\n");
    text.push_str(&f.node.process.sentinel_info());
}
