//! When a core walks its shard for cold values ([`kvshard::keyspace::compression`]), and has dictionaries trained on the worker.

use super::pace::{Pace, run_slice};
use super::zstd;
use crate::core::store::Store;
use crate::core::view::CoreView;
use crate::observe::clock::thread_cpu_nanos;
use crate::observe::memory;
use crossbeam_channel::{Receiver, bounded};
use kvconfig::Config;
use kvconfig::values::MaxmemoryPolicy;
use kvshard::Shard;
use kvshard::keyspace::compression::CompressionRules;
use kvshard::keyspace::dictionaries::{Codec, Sample};
use kvshard::keyspace::walk::Walk;
use std::time::Duration;

/// Walks are this far apart for each key, so that those that find nothing take about 1 % of a core.
const REST_NANOS_PER_KEY: u64 = 3000;
/// The time between the walks that make values plain after compression was switched off.
const UNDO_REST_MS: u64 = 1000;

#[derive(Default)]
pub(crate) struct ColdWalk {
    /// Compression is on, or may have left values.
    is_active: bool,
    walk: Option<Walk>,
    /// The walk has been making all values plain since its beginning.
    is_undoing: bool,
    /// When the last walk ended, on the core's clock, and the number of keys then.
    ended_nanos: u64,
    keys: u64,
    /// The shard's list of hot strings is to be looked at.
    has_hot: bool,
    /// The walk waits for a dictionary, which comes with the CPU time of its training.
    training: Option<Receiver<(Codec, u64)>>,
    pace: Pace,
}

impl ColdWalk {
    #[inline]
    pub(crate) fn advance(&mut self, view: &mut CoreView, store: &mut Store) {
        self.is_active |= view.config().compress_idle_ms > 0;
        if self.is_active && self.pace.is_due(view.time.last_stamp()) {
            self.slice(view, store);
        }
    }

    pub(crate) fn maintain(&mut self, view: &CoreView, store: &mut Store) {
        let Some(shard) = store.shard_mut() else { return };
        if view.config().compress_idle_ms == 0 {
            shard.dictionaries.stop();
        }
        shard.stats.decompressions += shard.dictionaries.tidy();
        self.has_hot = self.is_active;
    }

    pub(crate) fn rest(&self, view: &CoreView, store: &Store) -> Option<Duration> {
        let can_go_on = self.has_work() && store.shard().is_some_and(Shard::may_compress);
        can_go_on.then(|| self.pace.rest(view.time.nanos()))
    }

    fn has_work(&self) -> bool {
        self.has_hot || self.walk.is_some() && self.training.as_ref().is_none_or(|training| !training.is_empty())
    }

    #[inline(never)]
    fn slice(&mut self, view: &mut CoreView, store: &mut Store) {
        let (Some(shard), config) = (store.shard_mut(), view.config()) else { return };
        if let Some((codec, nanos)) = self.training.as_ref().and_then(|training| training.try_recv().ok()) {
            shard.dictionaries.install(codec);
            shard.stats.compression_nanos += nanos;
            self.training = None;
        }
        let rest_ms = if config.compress_idle_ms > 0 { config.compress_idle_ms.into() } else { UNDO_REST_MS };
        if self.walk.is_none()
            && view.time.last_stamp() >= self.ended_nanos + (rest_ms * 1_000_000).max(self.keys * REST_NANOS_PER_KEY)
        {
            self.walk = Some(Walk::default());
            self.is_undoing = true;
        }
        if !self.has_work() || !shard.may_compress() {
            return;
        }
        let share = config.active_defrag_cycle_max;
        let was_walking = self.walk.is_some();
        let mut sample = None;
        let (_, nanos) = run_slice(&view.time, config.active_defrag_cycle_us, || self.step(shard, config, &mut sample));
        shard.stats.compression_nanos += nanos;
        // The next command must not be charged for this time.
        view.time.stamp();
        self.pace.set_share(share);
        self.pace.charge(view.time.last_stamp(), nanos);
        if was_walking && self.walk.is_none() {
            self.ended_nanos = view.time.last_stamp();
            self.keys = shard.key_count() as u64;
            self.is_active = !self.is_undoing;
        }
        sample.into_iter().for_each(|sample| self.train(view, sample));
    }

    /// True if more can be done at once.
    fn step(&mut self, shard: &mut Shard, config: &Config, sample: &mut Option<Sample>) -> bool {
        let rules = CompressionRules { is_on: config.compress_idle_ms > 0, has_room: has_room(config) };
        if self.has_hot {
            self.has_hot = rules.has_room && shard.expand_hot();
            return true;
        }
        if self.walk.is_none() || self.training.is_some() {
            return false;
        }
        self.is_undoing &= !rules.is_on && rules.has_room;
        self.walk.take_if(|walk| !shard.compress_cold(walk, rules));
        *sample = shard.dictionaries.take_sample(self.walk.is_none());
        sample.is_none()
    }

    fn train(&mut self, view: &CoreView, sample: Sample) {
        let id = view.id();
        let (sender, receiver) = bounded(1);
        self.training = Some(receiver);
        view.node().worker.add(move |to_cores| {
            memory::map_large_c_blocks();
            let began = thread_cpu_nanos();
            // The receiver is gone only if the node is shutting down.
            let _gone = sender.send((zstd::train(&sample), thread_cpu_nanos() - began));
            to_cores.wake(id);
        });
    }
}

/// Whether values may become plain. A cache is always about full, and its next write evicts the excess; other nodes would refuse it.
fn has_room(config: &Config) -> bool {
    let limit = config.maxmemory;
    let margin = config.maxmemory / 100;
    let evicts = config.maxmemory_policy != MaxmemoryPolicy::NoEviction;
    limit == 0 || memory::counted() < if evicts { limit.saturating_add(margin) } else { limit - margin }
}
