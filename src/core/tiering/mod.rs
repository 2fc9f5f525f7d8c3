//! The state that the cores of a node with `tiering-dir` share: the [tier](kvshard::tier), its [`mod@file`], and the state of
//! their sweeps. Each core has its own [`transfers`].

pub(crate) mod audit;
pub(crate) mod file;
pub(crate) mod transfers;

use crate::observe::{log, memory};
use audit::{Audit, Usage};
use file::TierFile;
use kvconfig::Config;
use kvconfig::structures::os_reason;
use kvshard::tier::{Limits, Room, Tier};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

/// Segments that wait for the disk may take this part of `maxmemory`, within these bounds.
const BUFFER_PART: u64 = 32;
const BUFFER_BYTES: std::ops::RangeInclusive<u64> = 512 << 10..=32 << 20;
/// One command may need this part of `maxmemory` in stored values, and at least this many bytes.
const COMMAND_PART: u64 = 8;
const COMMAND_BYTES_MIN: u64 = 32 << 20;
/// While the tier cannot take changed values back, they may exceed `maxmemory` by this part. Consumers can then still drain a queue.
const EXCESS_PART: u64 = 16;
/// Work that has begun, and a primary's stream, may go further: by this part, and at least this many bytes.
const OVERDRAFT_PART: u64 = 8;
const OVERDRAFT_BYTES_MIN: u64 = 4 << 20;

pub(crate) struct Tiering {
    pub tier: Arc<Tier>,
    pub file: Arc<TierFile>,
    /// How far the foremost sweep has come; see [`crate::dispatch::upkeep::spill`].
    pub hand: AtomicU64,
    pub audit: Audit,
}

impl Tiering {
    /// `None` without `tiering-dir`. `threads`: see [`TierFile::create`].
    pub(crate) fn open(config: &Config, cores: usize, threads: usize) -> Result<Option<Tiering>, String> {
        if config.tiering_dir.is_empty() {
            return Ok(None);
        }
        let directory = config.dir.resolve(config.tiering_dir.path());
        let file = TierFile::create(&directory, cores, threads)
            .map_err(|error| format!("tiering-dir {}: {}", directory.display(), os_reason(&error)))?;
        let file = Arc::new(file);
        match config.maxmemory {
            0 => log::warning("No value goes to tiering-dir while maxmemory is 0."),
            _ => log::notice(&format!("Near maxmemory, cold values go to {}.", file.path().display())),
        }
        let tier = Tier::new(Box::new(file::BlockingReads(file.clone())), file.block_bytes(), limits(config, false));
        Ok(Some(Tiering { tier, file, hand: 0.into(), audit: Audit::new(cores) }))
    }

    /// Whether memory will be freed without an eviction.
    pub(crate) fn can_make_room(&self) -> bool {
        !self.audit.is_exhausted(memory::counted()) && self.tier.room() != Room::None
    }

    /// Whether a transaction or script that has begun must change no further stored value.
    pub(crate) fn refuses_changes(&self, config: &Config) -> bool {
        !self.tier.takes_changes() && is_beyond(config, overdraft_bytes(config))
    }

    /// Whether a replica must take no more data from its primary.
    pub(crate) fn refuses_stream(&self, config: &Config) -> bool {
        is_beyond(config, overdraft_bytes(config)) && (self.tier.room() == Room::None || self.tier.is_failing())
    }

    /// Whether the changes of stored values that a replica has taken already must wait. These changes hold locks, so they may go
    /// further.
    pub(crate) fn stalls_changes(&self, config: &Config) -> bool {
        !self.tier.takes_changes() && is_beyond(config, overdraft_bytes(config) * 3 / 2)
    }

    pub(crate) fn usage(&self, config: &Config) -> Usage {
        // A loan may begin or end while the counters are read.
        let lent_bytes = self.tier.lent_bytes();
        let used = memory::counted();
        let settled = used.saturating_sub(lent_bytes.max(self.tier.lent_bytes()));
        Usage { used, settled, limit: if config.maxmemory > 0 { config.maxmemory } else { u64::MAX } }
    }
}

fn overdraft_bytes(config: &Config) -> u64 {
    (config.maxmemory / OVERDRAFT_PART).max(OVERDRAFT_BYTES_MIN)
}

fn is_beyond(config: &Config, bytes: u64) -> bool {
    config.maxmemory > 0 && memory::counted().saturating_sub(config.maxmemory) > bytes
}

/// `must_keep_all`: the node loads its data, or has a primary's.
pub(crate) fn limits(config: &Config, must_keep_all: bool) -> Limits {
    Limits {
        file_bytes: config.tiering_max_bytes,
        buffered_bytes: (config.maxmemory / BUFFER_PART).clamp(*BUFFER_BYTES.start(), *BUFFER_BYTES.end()) as usize,
        command_bytes: (config.maxmemory / COMMAND_PART).max(COMMAND_BYTES_MIN) as usize,
        uses_reserve: must_keep_all,
    }
}

/// Whether `bytes` more bytes of changed values may stay in memory.
pub(crate) fn has_memory_for(config: &Config, bytes: u64) -> bool {
    memory::counted() + bytes <= config.maxmemory + config.maxmemory / EXCESS_PART
}
