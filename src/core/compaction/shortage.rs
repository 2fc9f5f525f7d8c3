//! `compress-when-full`: whether a core's walk for cold values is worth its time near `maxmemory`, and worth the writers' wait.
//!
//! The walk goes in the order of hashes, so any *stretch* of it is a random sample of the shard. After a stretch that has freed
//! enough, the next one follows at once. Meanwhile the node neither evicts nor refuses: beyond the limit its writers wait, as they do
//! for a tier. After a poor stretch the core rests, and eviction is free to go on. The rest ends with time, with evictions, or when the
//! data has grown; it doubles while stretches find nothing. So data that does not shrink costs next to nothing, and a writer waits
//! for one poor stretch at most.

use crate::core::view::CoreView;
use crate::observe::memory;
use kvconfig::Config;
use kvshard::Shard;
use kvshard::keyspace::compression::Survey;
use std::sync::atomic::Ordering::Relaxed;

/// With a lower `maxmemory`, dictionaries and their training take more than they can save.
const MAXMEMORY_MIN: u64 = 4 << 20;
/// Compression begins when this part of `maxmemory` is left.
const NEAR_PART: u64 = 8;
/// The node is full when this part is left. Growth by as much ends a rest.
const FULL_PART: u64 = 64;
const LOOK_NANOS: u64 = 1_000_000;

/// Compressing a shorter value takes several times as long as writing it, and saves little beside its key.
const WORTHWHILE_BYTES_MIN: usize = 256;

const STRETCH_KEYS: usize = 8192;
/// A stretch is good if it frees this part of its keys' memory, and barren if it frees less than the second.
const GOOD_PART: u64 = 32;
const BARREN_PART: u64 = 512;
/// Values in use may take this part of the memory in their plain form.
const WARM_PART: u64 = 8;
/// A rest lasts until one key has been evicted for every this many keys of the stretch.
const KEYS_PER_EVICTION: u64 = 64;
const REST_NANOS_MIN: u64 = 20_000_000;
const DOUBLINGS_MAX: u32 = 7;

/// Whether the node compresses near its limit. A tier makes room by itself.
#[inline]
pub(super) fn applies(config: &Config) -> bool {
    config.maxmemory >= MAXMEMORY_MIN && config.compress_when_full && config.tiering_dir.is_empty()
}

/// Bytes by which the data may grow before compression begins.
pub(super) fn room(config: &Config) -> u64 {
    (config.maxmemory - config.maxmemory / NEAR_PART).saturating_sub(memory::counted())
}

/// Whether a node beyond its limit can expect room from compression.
pub(crate) fn can_make_room(view: &CoreView) -> bool {
    let limit = view.config().maxmemory;
    let mut cores = view.node().per_core.iter().take(view.hasher().shards().into());
    applies(view.config())
        && !view.is_loading()
        && cores.any(|core| core.compresses_above.load(Relaxed) < limit && !core.is_busy())
}

/// One core's part.
#[derive(Default)]
pub(super) struct Shortage {
    /// The findings of the present stretch.
    pub survey: Survey,
    next_look_nanos: u64,
    /// The bytes that counted at the last look, up to the limit.
    level: u64,
    is_near: bool,
    is_full: bool,
    /// The last stretch has met more values in use than [`WARM_PART`] allows.
    is_crowded: bool,
    /// The present stretch has left such values plain.
    spared_warm: bool,
    /// The `level` above which a stretch is expected to be good; 0 after a good one.
    good_above: u64,
    /// The end of the rest, on the core's clock and in evictions since `evicted`.
    rest_ends_nanos: u64,
    rest_evictions: u64,
    evicted: u64,
    /// Barren stretches in a row.
    barren: u32,
}

impl Shortage {
    /// Follows the memory in use. `wake_all` makes all cores take a turn.
    #[inline]
    pub(super) fn follow(&mut self, view: &CoreView, shard: &Shard, wake_all: impl Fn()) {
        if !applies(view.config()) {
            self.is_near = false;
            self.is_full = false;
        } else if view.time.last_stamp() >= self.next_look_nanos {
            self.look(view, shard, &wake_all);
        }
    }

    #[cold]
    fn look(&mut self, view: &CoreView, shard: &Shard, wake_all: &dyn Fn()) {
        let limit = view.config().maxmemory;
        let counted = memory::counted();
        let was_thorough = self.is_thorough(shard);
        self.next_look_nanos = view.time.last_stamp() + LOOK_NANOS;
        self.level = counted.min(limit);
        self.is_near = counted >= limit - limit / NEAR_PART;
        self.is_full = counted >= limit - limit / FULL_PART;
        self.good_above = self.good_above.min(self.level + limit / FULL_PART);
        if self.is_thorough(shard) && !was_thorough {
            self.survey = Survey::default();
        }
        if counted > limit && can_make_room(view) {
            wake_all();
        }
    }

    /// Tells the other cores above which memory use this core expects to free memory by compression.
    #[inline]
    pub(super) fn publish(&self, view: &CoreView, shard: &Shard) {
        let above = if shard.may_compress() { self.good_above } else { u64::MAX };
        let published = &view.own_state().compresses_above;
        // A store would take the cache line from the other cores.
        if published.load(Relaxed) != above {
            published.store(above, Relaxed);
        }
    }

    #[inline]
    pub(super) fn wants_walk(&self, view: &CoreView, shard: &Shard) -> bool {
        self.is_near
            && (self.level > self.good_above
                || view.time.last_stamp() >= self.rest_ends_nanos
                || shard.stats.evicted_keys.abs_diff(self.evicted) > self.rest_evictions)
    }

    /// Whether writers wait for the walk, or are about to.
    pub(super) fn is_urgent(&self) -> bool {
        self.is_full && self.level > self.good_above
    }

    /// Whether the walk is to compress values in use too.
    pub(super) fn takes_warm(&self, shard: &Shard) -> bool {
        self.is_thorough(shard) || self.is_full && self.is_crowded
    }

    /// The length from which values are compressed. Any saving counts before a write is refused.
    pub(super) fn len_min(&self, shard: &Shard) -> usize {
        if self.is_thorough(shard) { 0 } else { WORTHWHILE_BYTES_MIN }
    }

    /// A sample may miss a few long lists. That is too little to refuse a write, so the stretch then covers the whole shard.
    fn is_thorough(&self, shard: &Shard) -> bool {
        self.is_full && shard.evictable() == 0
    }

    /// Call this after each step of the walk. Judges the stretch if it is complete.
    pub(super) fn note_step(&mut self, view: &CoreView, shard: &Shard) {
        let keys = shard.key_count();
        self.spared_warm |= !self.takes_warm(shard);
        if self.survey.keys < if self.is_thorough(shard) { keys } else { keys.min(STRETCH_KEYS) } {
            return;
        }
        let survey = std::mem::take(&mut self.survey);
        let spared_warm = std::mem::take(&mut self.spared_warm);
        let stretch_keys = survey.keys as u64;
        let stretch_bytes = self.level / u64::from(view.hasher().shards()) / keys.max(1) as u64 * stretch_keys;
        self.is_crowded = survey.warm_bytes > stretch_bytes / WARM_PART;
        self.barren = if survey.freed_bytes > stretch_bytes / BARREN_PART { 0 } else { (self.barren + 1).min(DOUBLINGS_MAX) };
        let is_good = survey.freed_bytes > stretch_bytes / GOOD_PART || self.is_crowded && spared_warm;
        self.good_above = if is_good { 0 } else { self.level + view.config().maxmemory / FULL_PART };
        let rest_nanos = (stretch_keys * super::cold::REST_NANOS_PER_KEY).max(REST_NANOS_MIN);
        self.rest_ends_nanos = view.time.last_stamp() + (rest_nanos << self.barren);
        self.rest_evictions = (stretch_keys << self.barren) / KEYS_PER_EVICTION;
        self.evicted = shard.stats.evicted_keys;
    }
}
