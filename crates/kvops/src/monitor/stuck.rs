//! The threads of the node that have work and make no progress, and the words for that.

/// What it means for the node if a thread is stuck.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Importance {
    /// Clients or other nodes are not served, and a restart mends that. The probes fail.
    Vital,
    /// The node goes on serving. Such a thread mostly waits for a disk or a name server, which no restart mends.
    Auxiliary,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StuckThread {
    pub importance: Importance,
    /// The name that tools like top show.
    pub name: String,
    /// How long it has made no progress.
    pub seconds: u64,
}

impl StuckThread {
    pub fn is_vital(&self) -> bool {
        self.importance == Importance::Vital
    }

    /// For the log and the probes.
    pub fn sentence(&self) -> String {
        format!("The thread {} is stuck: it has made no progress for {} seconds.", self.name, self.seconds)
    }
}
