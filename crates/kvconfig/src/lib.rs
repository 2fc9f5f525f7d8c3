//! The configuration of a node: the table of directives, reading it from files and the command line, CONFIG GET and SET,
//! and CONFIG REWRITE.
//!
//! This module knows names, bounds, spellings and Redis's texts for every refusal, but not what a directive does: the node reads
//! the fields of [`Config`], and the module that owns a port, a limit or a thread applies a change after [`Config::set`] has
//! reported it. No input from a file or a client can cause a panic here.
//!
//! - `table` all directives; `directive` what a row of the table is; `values`, `structures`, `checks` the kinds of values
//! - `load` files and overrides; `availability` missing features
//! - `change` CONFIG GET and SET; `rewrite` CONFIG REWRITE
//! - `reference` the tables of `docs/configuration.md`, made from `table` and `meanings.txt`, and the chart's list of directives

mod availability;
mod change;
mod checks;
pub mod directive;
pub mod load;
pub mod modules;
pub mod preload;
mod priority;
#[cfg(test)]
mod reference;
pub mod rewrite;
#[cfg(test)]
mod samples;
pub mod series;
pub mod structures;
mod table;
pub mod values;

use kvshard::Change;
use kvshard::codec::rdb::Dialect;
use kvshard::keyspace::slot::Partition;
use values::MemoryOrPercent;
use values::RdbDialect;

pub use availability::{notices, refusal, without_effect};
pub use change::{SetContext, SetError};
pub use checks::group_name;
pub use kvshard::words;
pub use table::{CORES_MAX, Config, DIRECTIVES, Directive};

/// The Redis version whose files and reports of faults kvcore matches. Clients and `--version` show [`Config::redis_version`] instead.
pub const REDIS_VERSION: &str = "7.0.15";

/// Least effective value of `maxmemory-headroom`, bytes: what ordinary traffic needs, however small the data is.
const HEADROOM_BYTES_MIN: u64 = 8 << 20;
/// Least effective value of `maxmemory-clients`, bytes: with less no client could connect to correct it.
const CLIENT_BYTES_MIN: u64 = 128 << 10;

/// Directives that a Sentinel leaves unchanged in its file, as its own values differ from the file's.
const ABOUT_DATA: &[&str] = &["cores", "databases", "appendonly", "replicaof", "save", "sentinel-port"];

/// What kind of process this is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Mode {
    /// A node with data.
    #[default]
    Standalone,
    /// A node that has a part of a cluster's data.
    Cluster,
    /// Holds no data; monitors nodes that do.
    Sentinel,
}

impl Mode {
    /// The mode's name in INFO, HELLO and the log.
    pub fn name(self) -> &'static str {
        match self {
            Mode::Standalone => "standalone",
            Mode::Cluster => "cluster",
            Mode::Sentinel => "sentinel",
        }
    }

    /// Whether the process has data to load, to save and to replicate.
    pub fn has_data(self) -> bool {
        self != Mode::Sentinel
    }
}

impl Config {
    /// The default configuration for `mode`.
    fn default_of(mode: Mode) -> Config {
        match mode {
            Mode::Standalone | Mode::Cluster => Config::default(),
            // Clients and other Sentinels are on other machines.
            Mode::Sentinel => Config { port: 26379, protected_mode: false, ..Config::default() },
        }
    }

    /// Overrides the directives that a Sentinel cannot honour, so that it also starts from a data node's file. One core remains,
    /// whose shard stays empty. [`ABOUT_DATA`] lists these directives.
    fn leave_out_data(&mut self) {
        (self.cores, self.databases) = (1, 1);
        (self.appendonly, self.replicaof) = (false, None);
        self.save.clear();
        self.sentinel_port = 0;
    }

    /// Whether a Sentinel runs in the process of this node with data.
    pub fn embeds_sentinel(&self) -> bool {
        self.sentinel_port > 0
    }

    /// The embedded Sentinel's configuration. It listens on the same addresses, and admits the same clients.
    pub fn of_embedded_sentinel(&self) -> Config {
        let own = Config::default_of(Mode::Sentinel);
        let mut config = Config {
            port: if self.tls_replication { 0 } else { self.sentinel_port },
            tls_port: if self.tls_replication { self.sentinel_port } else { 0 },
            // The Unix socket and the memory limit apply to the data node only.
            unixsocket: own.unixsocket,
            maxmemory: own.maxmemory,
            aclfile: own.aclfile,
            ..self.clone()
        };
        config.leave_out_data();
        config
    }

    /// The port at which primaries and Sentinels are told to find this node.
    pub fn replication_port(&self) -> u16 {
        if self.tls_replication && self.tls_port > 0 { self.tls_port } else { self.port }
    }

    /// The port from which that of the cluster bus is derived.
    pub fn cluster_client_port(&self) -> u16 {
        if self.tls_cluster { self.tls_port } else { self.port }
    }

    /// The port that the log and INFO name.
    pub fn shown_port(&self) -> u16 {
        if self.port > 0 { self.port } else { self.tls_port }
    }

    /// Whether the reported version has this change.
    #[inline]
    pub fn has(&self, change: Change) -> bool {
        self.redis_version.has(change)
    }

    pub fn dialect(&self) -> Dialect {
        match self.rdb_dialect {
            RdbDialect::Redis if self.has(Change::ShortestBacklen) => Dialect::Redis88,
            RdbDialect::Redis => Dialect::Redis,
            RdbDialect::Redis86 => Dialect::Redis86,
            RdbDialect::Redis88 => Dialect::Redis88,
            RdbDialect::Valkey => Dialect::Valkey,
            RdbDialect::Valkey90 => Dialect::Valkey90,
        }
    }

    /// Whether `rdb-dialect` names a version of Redis.
    pub fn names_redis_dialect(&self) -> bool {
        matches!(self.rdb_dialect, RdbDialect::Redis86 | RdbDialect::Redis88)
    }

    /// Which of so many cores has which slots.
    pub fn partition(&self, cores: u16) -> Partition {
        if self.core_ports { Partition::runs(cores) } else { Partition::single(cores) }
    }

    /// How many databases the node has.
    pub fn database_count(&self) -> u32 {
        if self.cluster_enabled { self.cluster_databases } else { self.databases }
    }

    /// Whether the node persists its data. If not, `rdb-del-sync-files` lets it delete the RDB files that replication has
    /// written.
    pub fn keeps_data(&self) -> bool {
        self.appendonly || !self.save.is_empty()
    }

    pub fn syncs_always(&self) -> bool {
        self.appendonly && self.appendfsync == values::AppendFsync::Always
    }

    pub fn commits_by_majority(&self) -> bool {
        self.replication_commit == values::ReplicationCommit::Majority
    }

    pub fn reads_under_lease(&self) -> bool {
        self.commits_by_majority() && self.replication_reads == values::ReplicationReads::Lease
    }

    /// `replication-members`.
    pub fn members(&self) -> usize {
        if self.replication_members == values::ReplicationMembers::Five { 5 } else { 3 }
    }

    /// Refuses what would let a member's data differ from its leader's.
    fn check_majority(&self) -> Result<(), &'static str> {
        match self.commits_by_majority() {
            true if !self.replica_read_only => Err("replication-commit majority needs replica-read-only yes"),
            true if !self.replica_ignore_maxmemory => Err("replication-commit majority needs replica-ignore-maxmemory yes"),
            _ => Ok(()),
        }
    }

    /// `maxmemory-clients`: bytes that all clients together may hold. None: no limit.
    pub fn client_bytes_max(&self) -> Option<u64> {
        let most = self.bytes_of(self.maxmemory_clients);
        (most > 0).then_some(most.max(CLIENT_BYTES_MIN))
    }

    /// `maxmemory-headroom`, bytes. `None`: only the data has a limit, if anything.
    pub fn headroom_bytes(&self) -> Option<u64> {
        let is_limited = self.maxmemory > 0 && self.maxmemory_headroom != MemoryOrPercent::Bytes(0);
        is_limited.then(|| self.bytes_of(self.maxmemory_headroom).max(HEADROOM_BYTES_MIN))
    }

    fn bytes_of(&self, limit: MemoryOrPercent) -> u64 {
        match limit {
            MemoryOrPercent::Bytes(bytes) => bytes,
            MemoryOrPercent::Percent(percent) => (self.maxmemory as f64 * f64::from(percent) / 100.0) as u64,
        }
    }
}

/// A file's text without what editors add: a byte order mark, UTF-16, or carriage returns in place of all line feeds. With those
/// a file that begins with a comment would be nothing else, and its passwords would be ignored.
pub fn plain_text(file: &[u8]) -> Vec<u8> {
    let of_utf16 = |rest: &[u8], unit: fn([u8; 2]) -> u16| {
        String::from_utf16_lossy(&rest.as_chunks().0.iter().copied().map(unit).collect::<Vec<_>>()).into_bytes()
    };
    let mut text = match file {
        [0xFF, 0xFE, rest @ ..] => of_utf16(rest, u16::from_le_bytes),
        [0xFE, 0xFF, rest @ ..] => of_utf16(rest, u16::from_be_bytes),
        [0xEF, 0xBB, 0xBF, rest @ ..] | rest => rest.to_vec(),
    };
    if !text.contains(&b'\n') {
        text.iter_mut().filter(|byte| **byte == b'\r').for_each(|byte| *byte = b'\n');
    }
    text
}

/// The value in a file that holds just one, such as a password: its [text](plain_text) without the line ends after it.
pub fn plain_value(file: &[u8]) -> Vec<u8> {
    let mut value = plain_text(file);
    while value.pop_if(|byte| matches!(byte, b'\r' | b'\n')).is_some() {}
    value
}

impl Directive {
    /// The words that the value may be. Empty: the value is not one out of a list.
    pub fn choices(&self, config: &Config) -> Vec<&'static str> {
        (self.read)(config).choices()
    }

    /// The directive with this name or alias, in any case.
    pub fn find(name: &[u8]) -> Option<&'static Directive> {
        DIRECTIVES.iter().find(|directive| directive.is_called(name))
    }
}
