//! What a core does besides its clients' commands: the [`lifecycle`] of connections and its periodic work, [`evict`]ion, the
//! [`balance`] between cores, the concerns of the [`node`], and work for other threads ([`offload`]).

pub mod balance;
pub mod evict;
pub mod lifecycle;
pub mod node;
pub mod offload;

#[derive(Default)]
pub struct Background {
    pub load: balance::Load,
    /// See [`evict::Allowance`].
    pub allowance: evict::Allowance,
    /// The node's eviction count up to which this core has sampled candidates; and (`admitted_at`) the count when a command was
    /// last admitted while other cores still had memory to free.
    evictions_seen: u64,
    admitted_at: u64,
    /// This core's evictions that its share of the sampling has not been set against.
    evicted: u64,
    /// When the files of TLS were last looked at; milliseconds since 1970.
    certificates_seen_ms: i64,
    /// When this core last saw loading begin or end; milliseconds since 1970.
    loads_since_ms: i64,
    /// Index of the connection that the periodic client check visited last.
    checked_to: usize,
    completions: offload::Completions,
    rest: Rest,
    /// The shard was lent when the cron last ran, and (`is_slice_due`) when the last turn began.
    is_tending_due: bool,
    is_slice_due: bool,
}

/// Whether the core is idle, as of the last cron run.
#[derive(Default)]
struct Rest {
    /// Commands and reads so far.
    processed: u64,
    /// There have been commands or reads since memory was last tidied.
    is_untidy: bool,
    /// The most bytes that the process had in use since memory was last tidied.
    used_most: u64,
    /// Bytes freed since the trash was last empty.
    trash_freed: i64,
    /// Time spent on trash without a pause.
    trash_nanos: u64,
}
