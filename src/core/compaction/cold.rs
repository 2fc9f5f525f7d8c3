//! When a core walks its shard for cold values ([`kvshard::keyspace::compression`]), and has dictionaries trained on the worker.
//!
//! `compress-idle-ms` asks for whole walks, with rests in between. A [`Shortage`] asks for stretches of the same walk.

use super::pace::{Pace, run_slice};
use super::shortage::{self, Shortage};
use super::zstd;
use crate::core::store::Store;
use crate::core::view::CoreView;
use crate::observe::clock::thread_cpu_nanos;
use crate::observe::memory;
use crossbeam_channel::{Receiver, bounded};
use kvconfig::Config;
use kvconfig::values::MaxmemoryPolicy;
use kvshard::Shard;
use kvshard::keyspace::compression::{CompressionRules, Survey};
use kvshard::keyspace::dictionaries::{Codec, Sample};
use kvshard::keyspace::walk::Walk;
use std::time::Duration;

/// The pause between two walks, for each key of the shard. Walks that find nothing then take about 1 % of a core.
pub(super) const REST_NANOS_PER_KEY: u64 = 3000;
/// The time between the walks that make values plain after compression was switched off.
const UNDO_REST_MS: u64 = 1000;

#[derive(Default)]
pub(crate) struct ColdWalk {
    /// Compression is on, or may have left values.
    is_active: bool,
    /// `compress-when-full` has applied. Without its limit values stay compressed, as the machine may have no room for them.
    has_had_limit: bool,
    walk: Walk,
    /// The walk is to go on to its end.
    is_walking: bool,
    shortage: Shortage,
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
    pub(crate) fn advance(&mut self, view: &mut CoreView, store: &mut Store, wake_all: impl Fn()) {
        self.has_had_limit |= shortage::applies(view.config());
        self.is_active |= self.is_on(view.config());
        if self.is_active
            && let Some(shard) = store.shard_mut()
        {
            self.shortage.follow(view, shard, wake_all);
            if self.pace.is_due(view.time.last_stamp()) {
                self.slice(view, shard);
            }
            self.shortage.publish(view, shard);
        }
    }

    pub(crate) fn maintain(&mut self, view: &CoreView, store: &mut Store) {
        let Some(shard) = store.shard_mut() else { return };
        if !self.is_on(view.config()) {
            shard.dictionaries.stop();
        }
        shard.stats.decompressions += shard.dictionaries.tidy();
        self.has_hot = self.is_active && shard.dictionaries.facts().values > 0;
    }

    pub(crate) fn rest(&self, view: &CoreView, store: &Store) -> Option<Duration> {
        let can_go_on = store.shard().is_some_and(|shard| self.has_work(view, shard));
        can_go_on.then(|| self.pace.rest(view.time.nanos()))
    }

    #[inline]
    fn is_on(&self, config: &Config) -> bool {
        config.compress_idle_ms > 0 || self.has_had_limit && config.compress_when_full
    }

    #[inline]
    fn has_work(&self, view: &CoreView, shard: &Shard) -> bool {
        let wants_walk = self.is_walking || self.shortage.wants_walk(view, shard);
        (self.has_hot || wants_walk && self.training.as_ref().is_none_or(|training| !training.is_empty())) && shard.may_compress()
    }

    #[inline(never)]
    fn slice(&mut self, view: &mut CoreView, shard: &mut Shard) {
        let config = view.config();
        if let Some((codec, nanos)) = self.training.as_ref().and_then(|training| training.try_recv().ok()) {
            shard.dictionaries.install(codec);
            shard.stats.compression_nanos += nanos;
            self.training = None;
        }
        let rest_ms = if config.compress_idle_ms > 0 { config.compress_idle_ms.into() } else { UNDO_REST_MS };
        if !self.is_walking
            && (config.compress_idle_ms > 0 || !self.is_on(config))
            && view.time.last_stamp() >= self.ended_nanos + (rest_ms * 1_000_000).max(self.keys * REST_NANOS_PER_KEY)
        {
            self.walk = Walk::default();
            self.is_walking = true;
            self.is_undoing = true;
        }
        if !self.has_work(view, shard) {
            return;
        }
        let share = (config.active_defrag_cycle_max * if self.shortage.is_urgent() { 3 } else { 1 }).min(99);
        let was_walking = self.is_walking;
        let mut sample = None;
        let (_, nanos) = run_slice(&view.time, config.active_defrag_cycle_us, || self.step(view, shard, &mut sample));
        shard.stats.compression_nanos += nanos;
        // The next command must not be charged for this time.
        view.time.stamp();
        self.pace.set_share(share);
        self.pace.charge(view.time.last_stamp(), nanos);
        if was_walking && !self.is_walking {
            self.ended_nanos = view.time.last_stamp();
            self.keys = shard.key_count() as u64;
            self.is_active = !self.is_undoing;
        }
        sample.into_iter().for_each(|sample| self.train(view, sample));
    }

    /// True if more can be done at once.
    fn step(&mut self, view: &CoreView, shard: &mut Shard, sample: &mut Option<Sample>) -> bool {
        let config = view.config();
        let is_short = self.shortage.wants_walk(view, shard);
        let takes_warm = is_short && self.shortage.takes_warm(shard);
        let len_min = if config.compress_idle_ms == 0 { self.shortage.len_min(shard) } else { 0 };
        let rules = CompressionRules { is_on: self.is_on(config), has_room: has_room(config), takes_warm, len_min };
        if self.has_hot {
            self.has_hot = rules.has_room && shard.expand_hot();
            return true;
        }
        if !(self.is_walking || is_short) || self.training.is_some() {
            return false;
        }
        self.is_undoing &= !rules.is_on && rules.has_room;
        let survey = if is_short { &mut self.shortage.survey } else { &mut Survey::default() };
        let has_ended = !shard.compress_cold(&mut self.walk, rules, survey);
        if has_ended {
            self.walk = Walk::default();
            self.is_walking = false;
        }
        if is_short {
            self.shortage.note_step(view, shard);
        }
        *sample = shard.dictionaries.take_sample(has_ended);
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
