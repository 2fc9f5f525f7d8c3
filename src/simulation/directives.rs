//! The CONFIG SET commands of simulated clients. They cover every modifiable directive in the table, so a new directive is
//! included automatically.

use super::random::Random;
use super::session::{Command, Does};
use kvconfig::directive::RunTime;
use kvconfig::{Config, DIRECTIVES, Directive};
use std::sync::LazyLock;

/// Candidate values. Each directive is set to those that it accepts, and to its default.
const VALUES: &[&str] = &["yes", "no", "0", "1", "2", "8", "2mb", "swapdb", "on-empty-db"];
/// The largest size in `VALUES`.
pub(crate) const BYTES_MAX: u64 = 2 << 20;

/// Directives that are not drawn here; `*` stands for any ending.
const LEFT_OUT: &[&str] = &[
    // The grammar has its own lines for these, because the oracle must know about them.
    "appendonly appendfsync maxmemory maxmemory-policy save",
    // It has a line beside the commands that make long values.
    "compress-idle-ms",
    // Simulated limits are too low for it.
    "compress-when-full",
    // The plan chooses them.
    "merge-shards tiering-*",
    // Simulated clients have no IP address.
    "priority-subnets",
    // Only fleets have indexes.
    "search-*",
    // They act on the real process, which all simulated nodes and other tests share.
    "port bind maxclients oom-score-adj* loglevel log-* crash-log-enabled tls-* rdb-key-save-delay key-load-delay",
    // They would permanently lock clients, replicas or the Sentinel out of a node.
    "requirepass masterauth masteruser replica-announce* replica-priority replica-refuse-empty-master sentinel-fencing* repl-timeout",
    "replication-group replication-commit replication-members replication-reads",
    // They change replies or data, and the oracle is not told when each core takes them over.
    "notify-keyspace-events stream-* hll-sparse-max-bytes import-mode replica-read-only replica-ignore-maxmemory replica-serve-stale-data",
    "bf-* cf-* ts-* bitmap-default-roaring",
];

/// Directives with side effects that the checks must allow for.
const CONSEQUENCES: &[(&str, Does)] = &[
    ("timeout", Does::LimitsClients),
    ("maxmemory-clients", Does::LimitsClients),
    ("no-appendfsync-on-rewrite", Does::ChangesSyncs),
];

fn matches(pattern: &str, directive: &Directive) -> bool {
    pattern.strip_suffix('*').map_or(directive.name == pattern, |start| directive.name.starts_with(start))
}

fn left_out() -> impl Iterator<Item = &'static str> {
    LEFT_OUT.iter().flat_map(|line| line.split(' '))
}

/// CONFIG SET commands for one directive, one for each value that it accepts.
fn commands(directive: &Directive) -> Vec<Command> {
    let (name, mut config) = (directive.name.as_bytes(), Config::default());
    let does = CONSEQUENCES.iter().find(|(name, _)| *name == directive.name).map_or(Does::Nothing, |(_, does)| *does);
    let values = VALUES.iter().map(|value| value.as_bytes().to_vec()).chain([directive.text(&config)]);
    let accepted = values.filter(|value| config.set(&[(name, value)], Default::default()).is_ok());
    accepted.map(|value| Command { words: vec![b"CONFIG".to_vec(), b"SET".to_vec(), name.to_vec(), value], does }).collect()
}

/// CONFIG SET commands for `count` random directives.
pub(crate) fn some(random: &mut Random, count: usize) -> Vec<&'static Command> {
    static ALL: LazyLock<Vec<Vec<Command>>> = LazyLock::new(|| {
        let drawn = DIRECTIVES.iter().filter(|directive| directive.spec.run_time == RunTime::Modifiable);
        drawn.filter(|directive| !left_out().any(|pattern| matches(pattern, directive))).map(commands).collect()
    });
    (0..count).flat_map(|_| random.pick(&ALL)).collect()
}

#[test]
fn the_exceptions_name_directives() {
    for pattern in left_out().chain(CONSEQUENCES.iter().map(|(name, _)| *name)) {
        assert!(DIRECTIVES.iter().any(|directive| matches(pattern, directive)), "{pattern}");
    }
}
