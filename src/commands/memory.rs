//! MEMORY about the node: STATS, DOCTOR, PURGE, MALLOC-STATS. (MEMORY USAGE is about a key and belongs to the shards.)

use super::diagnosis::memory::{MEMORY_REPORT, doctor};
use super::help::{container, write_help};
use crate::core::Core;
use crate::core::command::{Action, Call, Gather, NodeCommand};
use crate::observe::{memory, slabs};
use kvheap::Account;
use kvheap::budget::{self, Balances};
use kvshard::command::Command;
use kvshard::{Error, Flags, Group, Reply, Route, Spec};
use std::sync::atomic::Ordering;

pub(crate) static COMMANDS: &[&NodeCommand] =
    &[&MEMORY, &MEMORY_STATS, &MEMORY_DOCTOR, &MEMORY_REPORT, &MEMORY_PURGE, &MEMORY_MALLOC_STATS, &MEMORY_HELP];

/// Fields that most of these commands share.
const SPEC: Spec = Spec {
    group: Group::Server,
    since: "4.0.0",
    arity: 2,
    flags: Flags::NONE,
    tips: &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
    route: Route::Node,
    ..Spec::DEFAULT
};

pub(crate) static MEMORY: NodeCommand = Command {
    spec: Spec {
        name: "memory",
        summary: "A container for memory diagnostics commands.",
        complexity: "Depends on subcommand.",
        arity: -2,
        tips: &[],
        ..SPEC
    },
    run: container,
};

/// One core's part of the figures.
struct CoreFigures {
    /// Heap bytes of connections.
    clients: usize,
    /// Per database: keys, and heap bytes of its table.
    databases: Vec<(usize, usize)>,
}

fn part(core: &mut Core) -> CoreFigures {
    CoreFigures {
        clients: core.connections.clients().map(|(_, connection)| connection.memory()).sum(),
        databases: core.store.keyspace_facts().databases.iter().map(|db| (db.keys, db.table_bytes)).collect(),
    }
}

/// What the node's memory is used for, in bytes.
#[derive(Default)]
struct Usage {
    accounts: Balances,
    used: u64,
    peak: u64,
    startup: u64,
    resident: u64,
    clients: u64,
    /// The replication stream in memory.
    stream: u64,
    /// The part of `stream` that only lagging replicas keep.
    replicas: u64,
    /// The part of `resident` that is not a file's.
    anonymous: u64,
    cluster_links: u64,
    scripts: u64,
    functions: u64,
    /// Keys, and bytes of the tables, of each database over all cores.
    databases: Vec<(u64, u64)>,
}

impl Usage {
    fn new(core: &Core, parts: &[CoreFigures]) -> Usage {
        let accounts = memory::balances();
        let used = accounts.total();
        let peak = core.view.node().diagnostics.peak_memory.note(used, core.view.now());
        let mut databases = vec![(0, 0); core.view.config().database_count() as usize];
        for (all, one) in parts.iter().flat_map(|part| databases_with(&part.databases)) {
            let (keys, bytes): &mut (u64, u64) = &mut databases[all];
            *keys += one.0 as u64;
            *bytes += one.1 as u64;
        }
        let node = core.view.node();
        let stream = node.replication.stream_bytes();
        Usage {
            used,
            peak,
            accounts,
            startup: budget::startup(),
            resident: memory::resident().unwrap_or(0),
            clients: parts.iter().map(|part| part.clients as u64).sum(),
            stream,
            replicas: stream.saturating_sub(core.view.config().repl_backlog_size),
            anonymous: memory::anonymous().unwrap_or(0),
            cluster_links: node.slots.as_ref().map_or(0, |slots| slots.link_bytes.load(Ordering::Relaxed)),
            scripts: node.scripts.size().1 as u64,
            functions: node.functions.get().bytes() as u64,
            databases,
        }
    }

    fn keys(&self) -> u64 {
        self.databases.iter().map(|&(keys, _)| keys).sum()
    }

    /// Memory for anything but keys and values.
    fn overhead(&self) -> u64 {
        let tables = self.databases.iter().map(|&(_, bytes)| bytes).sum();
        self.used - self.accounts.of(Account::Data).saturating_sub(tables)
    }

    /// Bytes in use beyond the usage at startup; at least 1, as it is a divisor.
    fn net(&self) -> u64 {
        self.used.saturating_sub(self.startup).max(1)
    }
}

fn databases_with(databases: &[(usize, usize)]) -> impl Iterator<Item = (usize, (usize, usize))> {
    databases.iter().copied().enumerate()
}

/// Collects the memory use of all cores, from which `answer` writes the reply.
fn from_usage(c: &Call<'_>, answer: impl FnOnce(&Usage, &mut Reply<'_>) + 'static) -> Result<Action, Error> {
    let gather = Gather::all(part, move |core, _, parts, r| {
        answer(&Usage::new(core, &parts), r);
        Ok(())
    });
    // Inside EXEC the shard may be granted to this very transaction, so nothing waits for it.
    Ok(Action::Gather(if c.in_exec { gather } else { gather.awaiting_all_keys() }))
}

fn ratio(part: u64, whole: u64) -> f64 {
    if whole == 0 { 0.0 } else { part as f64 / whole as f64 }
}

pub(crate) static MEMORY_STATS: NodeCommand = Command {
    spec: Spec {
        name: "memory|stats",
        summary: "Shows what the node's memory is used for.",
        flags: SPEC.flags.with(Flags::SHOWS_KEYSPACE),
        ..SPEC
    },
    run: stats,
};

/// Number of fields that [`write_stats`] writes, without the one for each database with keys.
const STATS_FIELDS: usize = 27 + Account::SHOWN.len();

fn stats(c: &mut Call<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    from_usage(c, write_stats)
}

fn write_stats(usage: &Usage, r: &mut Reply<'_>) {
    let Usage { used, peak, startup, resident, clients, .. } = *usage;
    let with_keys = || usage.databases.iter().enumerate().filter(|(_, (keys, _))| *keys > 0);
    let (keys, overhead) = (usage.keys(), usage.overhead());
    let dataset = used.saturating_sub(overhead);
    r.map(STATS_FIELDS + with_keys().count());
    let share = |r: &mut Reply<'_>, name: &str, value: f64| {
        r.bulk(name.as_bytes());
        r.double(value);
    };
    let beyond = |more: u64, less: u64| more as i64 - less as i64;
    r.integer_entry("peak.allocated", peak as i64);
    r.integer_entry("total.allocated", used as i64);
    r.integer_entry("startup.allocated", startup as i64);
    r.integer_entry("replication.backlog", (usage.stream - usage.replicas) as i64);
    r.integer_entry("clients.slaves", usage.replicas as i64);
    r.integer_entry("clients.normal", clients as i64);
    r.integer_entry("cluster.links", usage.cluster_links as i64);
    r.integer_entry("aof.buffer", usage.accounts.of(Account::Log) as i64);
    r.integer_entry("lua.caches", usage.scripts as i64);
    r.integer_entry("functions.caches", usage.functions as i64);
    for (db, &(_, table_bytes)) in with_keys() {
        r.bulk(format!("db.{db}").as_bytes());
        r.map(3);
        r.integer_entry("overhead.hashtable.main", table_bytes as i64);
        // Expiries are part of the entries, and the main table is ordered by slot: there is no table for either.
        r.integer_entry("overhead.hashtable.expires", 0);
        r.integer_entry("overhead.hashtable.slot-to-keys", 0);
    }
    r.integer_entry("overhead.total", overhead as i64);
    r.integer_entry("keys.count", keys as i64);
    r.integer_entry("keys.bytes-per-key", usage.net().checked_div(keys).unwrap_or(0) as i64);
    r.integer_entry("dataset.bytes", dataset as i64);
    share(r, "dataset.percentage", 100.0 * ratio(dataset, usage.net()));
    share(r, "peak.percentage", 100.0 * ratio(used, peak));
    r.integer_entry("allocator.allocated", used as i64);
    let active = used + slabs::usage().reclaimable as u64;
    r.integer_entry("allocator.active", active as i64);
    r.integer_entry("allocator.resident", usage.anonymous as i64);
    share(r, "allocator-fragmentation.ratio", ratio(active, used));
    r.integer_entry("allocator-fragmentation.bytes", beyond(active, used));
    share(r, "allocator-rss.ratio", ratio(usage.anonymous, active));
    r.integer_entry("allocator-rss.bytes", beyond(usage.anonymous, active));
    share(r, "rss-overhead.ratio", ratio(resident, usage.anonymous));
    r.integer_entry("rss-overhead.bytes", beyond(resident, usage.anonymous));
    share(r, "fragmentation", ratio(resident, used));
    r.integer_entry("fragmentation.bytes", beyond(resident, used));
    for account in Account::SHOWN {
        r.integer_entry(&format!("kvcore.{}", account.name()), usage.accounts.of(account) as i64);
    }
}

pub(crate) static MEMORY_DOCTOR: NodeCommand = Command {
    spec: Spec { name: "memory|doctor", summary: "Explains in words what is unusual about memory.", ..SPEC },
    run: doctor,
};

pub(crate) static MEMORY_PURGE: NodeCommand = Command {
    spec: Spec {
        name: "memory|purge",
        summary: "Gives unused memory back to the system.",
        complexity: "Depends on how much memory is allocated, could be slow",
        tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
        ..SPEC
    },
    run: purge,
};

fn purge(_c: &mut Call<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    Ok(Action::Gather(Gather::all_ok(|_| {
        slabs::release_all();
        memory::purge();
    })))
}

pub(crate) static MEMORY_MALLOC_STATS: NodeCommand = Command {
    spec: Spec {
        name: "memory|malloc-stats",
        summary: "Shows the allocator's report on itself.",
        complexity: "Depends on how much memory is allocated, could be slow",
        ..SPEC
    },
    run: malloc_stats,
};

fn malloc_stats(_c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    r.verbatim("txt", memory::allocator_report().as_bytes());
    Ok(Action::Done)
}

pub(crate) static MEMORY_HELP: NodeCommand = Command {
    spec: Spec {
        name: "memory|help",
        summary: "Describes the subcommands.",
        flags: Flags::LOADING.with(Flags::STALE),
        tips: &[],
        ..SPEC
    },
    run: help,
};

fn help(_c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    const LINES: &[&str] = &[
        "DOCTOR",
        "    Explain in words what is unusual.",
        "MALLOC-STATS",
        "    Show the allocator's report on itself.",
        "PURGE",
        "    Give unused memory back to the system.",
        "REPORT",
        "    Show the memory by prefix and by type, the largest keys, and the findings of DOCTOR.",
        "STATS",
        "    Show what the memory is used for.",
        "USAGE <key> [SAMPLES <count>]",
        "    Show the bytes of a key with its value. The size is exact: SAMPLES has no effect.",
    ];
    write_help(r, "MEMORY", LINES);
    Ok(Action::Done)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage() -> Usage {
        let databases = vec![(10, 1000), (0, 64)];
        Usage { used: 100 << 20, peak: 100 << 20, resident: 110 << 20, startup: 1 << 20, databases, ..Usage::default() }
    }

    #[test]
    fn stats_has_as_many_fields_as_it_says() {
        let mut out = Vec::new();
        write_stats(&usage(), &mut Reply::new(&mut out, true));
        let text = String::from_utf8(out).unwrap();
        // The only bulk strings are names. One field, `db.0`, is a map with three names of its own.
        assert!(text.starts_with(&format!("%{}\r\n", STATS_FIELDS + 1)));
        assert_eq!(text.lines().filter(|line| line.starts_with('$')).count(), STATS_FIELDS + 1 + 3);
        assert!(text.contains("db.0") && !text.contains("db.1"));
    }
}
