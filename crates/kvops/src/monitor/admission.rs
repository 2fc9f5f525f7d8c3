//! What the node's gate would do with a read and with a write, and the words for that.
//!
//! The probes and the page's verdict both rest on this answer. Neither infers it from INFO, so a reason for refusal that is not
//! known here still shows, with its error code.

/// For a client that is logged in and may run everything. In a cluster it has sent READONLY, and its key is in this node's shard.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Admission {
    pub read: Outcome,
    pub write: Outcome,
}

/// From the best to the worst.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Outcome {
    #[default]
    Runs,
    Waits(Wait),
    /// With the error that the client gets.
    Refused(String),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Wait {
    /// A save or the replication stream has to catch up.
    Throttle,
    /// CLIENT PAUSE, a failover or a shutdown.
    Pause,
}

/// A refusal in words. It names no address or key, because anybody may ask the probes.
pub(super) struct Reason<'a> {
    /// The error's first word.
    pub code: &'a str,
    pub title: &'static str,
    pub advice: &'static str,
}

pub(super) const LOADING: &str = "The node is loading its data";
pub(super) const SKIPPED: &str = "This replica has skipped writes";
pub(super) const LINK_DOWN: &str = "The link to the primary is down";
pub(super) const CLUSTER_DOWN: &str = "The cluster is down";
pub(super) const NO_MAJORITY: &str = "The node has no majority";
pub(super) const NO_SEAT: &str = "The node has no seat in its group";
pub(super) const ENDING: &str = "The node is shutting down";
/// The node's own finding on a running script has this title too, so the page shows the two as one.
pub const BUSY_SCRIPT: &str = "The node is busy with a script";

/// The beginning of an error, a title, and advice. The first row that fits counts.
const REASONS: [(&str, &str, &str); 10] = [
    ("OOM", "Memory is full", "The node is above maxmemory, and has no key that it may evict."),
    ("MISCONF", "The node cannot write its files", "The node's log says why."),
    ("NOREPLICAS Writes are fenced", "The primary is fenced", "Too few Sentinels confirm it."),
    ("NOREPLICAS Not enough good replicas", "Too few replicas are up to date", "See min-replicas-to-write."),
    ("NOREPLICAS", NO_MAJORITY, "See replication-commit."),
    ("CLUSTERDOWN", CLUSTER_DOWN, "Slots lack a primary, or this node reaches too few primaries."),
    ("MOVED", "The node has no slots", "Clients are sent to other nodes."),
    ("MASTERDOWN", LINK_DOWN, "The reason is replica-serve-stale-data no."),
    ("LOADING", LOADING, "That ends with the load."),
    ("BUSY", BUSY_SCRIPT, "SCRIPT KILL or FUNCTION KILL ends it. Once it has written, only SHUTDOWN NOSAVE does."),
];

impl Admission {
    /// The answer for two cores together.
    pub fn worse(self, other: Admission) -> Admission {
        Admission { read: self.read.max(other.read), write: self.write.max(other.write) }
    }
}

impl Outcome {
    /// `None`: the command runs, now or later.
    pub(super) fn refusal(&self) -> Option<Reason<'_>> {
        let Outcome::Refused(error) = self else { return None };
        let known = REASONS.iter().find(|(beginning, ..)| error.starts_with(beginning));
        let (title, advice) = known.map_or(("The node refuses commands", ""), |&(_, title, advice)| (title, advice));
        Some(Reason { code: error.split(' ').next().unwrap_or_default(), title, advice })
    }
}
