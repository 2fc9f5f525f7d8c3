//! What the cores of a node with `tiering-dir` share: the [tier](kvshard::tier), its [`mod@file`], and the state of their sweeps.

pub(crate) mod file;

use crate::observe::log;
use file::TierFile;
use kvconfig::Config;
use kvconfig::structures::os_reason;
use kvshard::tier::{Room, Tier};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

/// Segments that wait for the disk may take this part of `maxmemory`, within these bounds.
const BUFFER_PART: u64 = 32;
const BUFFER_BYTES: std::ops::RangeInclusive<u64> = 512 << 10..=32 << 20;

pub(crate) struct Tiering {
    pub tier: Arc<Tier>,
    pub file: Arc<TierFile>,
    /// How far the foremost sweep has come; see [`crate::dispatch::upkeep::spill`].
    pub hand: AtomicU64,
    /// Cores that may have values to store.
    pub cores_with_values: AtomicUsize,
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
        let tier = Tier::new(Box::new(file::BlockingReads(file.clone())), config.tiering_max_bytes);
        let tiering = Tiering { tier, file, hand: 0.into(), cores_with_values: cores.into() };
        tiering.follow(config);
        Ok(Some(tiering))
    }

    pub(crate) fn follow(&self, config: &Config) {
        let buffered_bytes = (config.maxmemory / BUFFER_PART).clamp(*BUFFER_BYTES.start(), *BUFFER_BYTES.end());
        self.tier.set_limits(config.tiering_max_bytes, buffered_bytes as usize);
    }

    /// Whether memory will be freed without an eviction.
    pub(crate) fn can_make_room(&self) -> bool {
        self.cores_with_values.load(Relaxed) > 0 && self.tier.room() != Room::None
    }
}
