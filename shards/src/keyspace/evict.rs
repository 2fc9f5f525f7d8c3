//! Eviction: which key to remove when memory is full.
//!
//! Exact LRU or LFU would need all keys in one order, updated at every access. As in Redis, an eviction instead draws a few
//! random keys and keeps the best of them in a small pool, from which it evicts the best. The pool remains for the next
//! evictions. It makes a sample of five keys nearly as good as the exact order, as good candidates of earlier samples are not
//! lost.
//!
//! A candidate is checked again before it is evicted: if its key was used, changed or given a later expiry since, it leaves the
//! pool instead. This file does not know how much memory is used. The caller evicts until it is enough, and must let
//! [`crate::shard::Trash`] free the evicted values.
//!
//! Scores mean the same on every shard, so that a node can compare the best candidates of its shards and evict the best of all
//! ([`Shard::best_score`]). A shard that evicts nothing must draw keys now and then all the same, to find its good candidates:
//! [`Shard::draw_candidates`].

use super::entry::Entry;
use super::{Db, IsLocked, Key, Value, access};
use crate::random::Random;
use crate::settings::{EvictionPolicy, NotifyFlags, Removal, Settings};
use crate::shard::{Shard, deletion};
use kvheap::Account;

/// Added to LRU scores to keep them positive: more than any time in seconds since 1970.
const LRU_BASE: u64 = 1 << 40;
/// The score of all keys under policies that evict random keys.
const RANDOM_SCORE: u64 = 1;
/// Keys of a sample whose entries are fetched at once.
const DRAWN_TOGETHER: usize = 16;

/// The score of a shard that has keys to evict but no candidates yet: better than that of any key.
pub const NOT_LOOKED: u64 = u64::MAX;

impl Shard {
    /// Keys that the policy may evict.
    pub fn evictable(&self) -> usize {
        let policy = self.settings.maxmemory_policy;
        let count = |db: &Db| if policy.volatile_only() { db.volatile() } else { db.len() };
        if policy == EvictionPolicy::NoEviction { 0 } else { self.dbs.iter().map(count).sum() }
    }

    /// The score of the best candidate, without checking it: its key may have been used or removed since. [`NOT_LOOKED`] without
    /// candidates. Only for shards that have keys to evict.
    pub fn last_score(&self) -> u64 {
        let policy = self.settings.maxmemory_policy;
        let best = self.pool.candidates.last().filter(|_| self.pool.policy == Some(policy));
        if policy.is_random() { RANDOM_SCORE } else { best.map_or(NOT_LOOKED, |best| best.score) }
    }

    /// The score of the best candidate, after checking it; 0: there is no key to evict.
    pub fn best_score(&mut self, now: i64) -> u64 {
        let policy = self.settings.maxmemory_policy;
        if policy.is_random() {
            return if self.evictable() > 0 { RANDOM_SCORE } else { 0 };
        }
        if self.pool_score(policy, now).is_none() {
            self.draw_candidates(now);
        }
        self.pool_score(policy, now).unwrap_or(0)
    }

    /// Whether a candidate is about as good as another shard's `best`: it has three quarters of its idle time, or expires at most a
    /// third later. The best samples of two equal shards differ by that much.
    pub fn is_about_as_good(&self, score: u64, best: u64, now: i64) -> bool {
        let tolerance = match self.settings.maxmemory_policy {
            _ if best == NOT_LOOKED => 0,
            EvictionPolicy::VolatileTtl => (u64::MAX - best).saturating_sub(now as u64) / 3,
            policy if policy.is_lfu() || policy.is_random() => 0,
            _ => best.saturating_add_signed(now / 1000).saturating_sub(LRU_BASE) / 4,
        };
        score >= best.saturating_sub(tolerance)
    }

    /// Draws some keys of each database, and keeps the best of them as candidates.
    pub fn draw_candidates(&mut self, now: i64) {
        let policy = self.settings.maxmemory_policy;
        if policy.is_random() || policy == EvictionPolicy::NoEviction {
            return;
        }
        let Shard { dbs, settings, random, pool, .. } = self;
        pool.use_for(policy);
        for (number, db) in dbs.iter().enumerate() {
            sample(db, random, policy, settings.maxmemory_samples.max(1), &mut |entry| {
                pool.offer(score(settings, entry, now), number, entry.key());
            });
        }
    }

    /// The score of the best candidate in the pool. Candidates whose keys were used or removed since leave the pool. `None`: the
    /// pool is empty.
    fn pool_score(&mut self, policy: EvictionPolicy, now: i64) -> Option<u64> {
        self.pool.use_for(policy);
        loop {
            let best = self.pool.candidates.last()?;
            let key = self.hasher.key(&best.key);
            let entry = self.dbs.get(best.db).and_then(|db| db.find(&key));
            let may_go = |entry: Entry<'_>| !policy.volatile_only() || entry.has_expiry();
            if entry.is_some_and(|entry| may_go(entry) && score(&self.settings, entry, now) >= best.score) {
                return Some(best.score);
            }
            self.pool.candidates.pop();
        }
    }

    /// Evicts the best candidate that is not locked; false if no key can be evicted.
    pub fn evict_one(&mut self, now: i64, is_locked: IsLocked<'_>) -> bool {
        let policy = self.settings.maxmemory_policy;
        match policy {
            EvictionPolicy::NoEviction => false,
            _ if policy.is_random() => self.evict_random(policy, is_locked),
            _ => self.evict_best(now, is_locked),
        }
    }

    fn evict_random(&mut self, policy: EvictionPolicy, is_locked: IsLocked<'_>) -> bool {
        for _ in 0..self.dbs.len() {
            let db = self.pool.next_db % self.dbs.len();
            self.pool.next_db = db + 1;
            let mut drawn = None;
            sample(&self.dbs[db], &mut self.random, policy, 1, &mut |entry| drawn = Some(entry.key().to_vec()));
            if let Some(key) = drawn.filter(|key| !is_locked(key)) {
                self.evict(db, &key);
                return true;
            }
        }
        false
    }

    fn evict_best(&mut self, now: i64, is_locked: IsLocked<'_>) -> bool {
        self.draw_candidates(now);
        while self.pool_score(self.settings.maxmemory_policy, now).is_some() {
            let best = self.pool.candidates.pop().expect("a pool with a score has a candidate");
            if !is_locked(&best.key) {
                self.evict(best.db, &best.key);
                return true;
            }
        }
        false
    }

    /// Removes a key to make room.
    pub fn evict(&mut self, db: usize, key: &[u8]) {
        let _account = Account::Data.enter();
        let key: Key<'_> = self.hasher.key(key);
        let Some(entry) = self.dbs[db].take(&key) else { return };
        if let Value::Stored(stored) = entry.value() {
            stored.tier().note_eviction(stored.record_bytes());
        }
        (self.settings.removed)(Removal::Evicted, db, key.bytes);
        self.trash.discard(entry);
        self.stats.evicted_keys += 1;
        self.signal_changed(db, key.bytes, None);
        if self.notifies(NotifyFlags::EVICTED) {
            self.push_event(NotifyFlags::EVICTED, "evicted", db, key.bytes);
        }
        if self.effects.enabled {
            let command = deletion(self.settings.lazyfree_lazy_eviction);
            self.effects.push(db, None, [command, key.bytes].into_iter());
        }
    }
}

/// The score of a key, above 0: the higher, the better to evict. It grows with the idle time, with the rarity of use, or with the
/// nearness of the expiry, depending on the policy.
fn score(settings: &Settings, entry: Entry<'_>, now: i64) -> u64 {
    match settings.maxmemory_policy {
        // It would free next to no memory.
        _ if settings.is_tiered && matches!(entry.value(), Value::Stored(stored) if stored.tier().is_broken()) => 1,
        EvictionPolicy::VolatileTtl => u64::MAX - entry.expiry().unwrap_or(i64::MAX).max(1) as u64,
        policy if policy.is_lfu() => u64::from(256 - access::lfu_counter(settings, entry.access(), now)),
        // The present time is subtracted so that the score does not change while the key is not used, and remains comparable.
        _ => LRU_BASE + u64::from(access::lru_idle_seconds(entry.access(), now)) - (now / 1000).clamp(0, LRU_BASE as i64) as u64,
    }
}

/// Visits about `wanted` random keys of a database that the policy may evict; at least one if there is any. Where only keys with
/// an expiry may be evicted, they are neighbours in the table. These are as good as random, as it is in the order of hashes.
fn sample(db: &Db, random: &mut Random, policy: EvictionPolicy, wanted: usize, visit: &mut dyn FnMut(Entry<'_>)) {
    if db.is_empty() {
        return;
    }
    if policy.volatile_only() {
        return db.sample_volatile(random, wanted, visit);
    }
    // The entries are drawn first and read together, so that their cache misses overlap.
    let mut drawn = [None; DRAWN_TOGETHER];
    for first in (0..wanted).step_by(DRAWN_TOGETHER) {
        let drawn = &mut drawn[..DRAWN_TOGETHER.min(wanted - first)];
        drawn.fill_with(|| db.random(random));
        std::hint::black_box(drawn.iter().flatten().fold(0, |sum, entry| sum ^ entry.access()));
        drawn.iter().flatten().for_each(|entry| visit(*entry));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::family::testing::shown_effects;
    use crate::keyspace::{Expiry, KeyHasher, NewValue, unlocked};
    use crate::random::Random;
    use crate::settings::Settings;

    fn shard(policy: EvictionPolicy) -> Shard {
        let settings = Settings { maxmemory_policy: policy, notify: NotifyFlags::EVICTED, ..Settings::default() };
        Shard::new(KeyHasher::new([1, 2, 3, 4], 1), 4, settings, 7)
    }

    fn name(i: usize) -> Vec<u8> {
        format!("key:{i}").into_bytes()
    }

    fn add(shard: &mut Shard, db: usize, i: usize, expiry: Option<i64>, now: i64) {
        let name = name(i);
        let key = shard.hasher.key(&name);
        let access = shard.fresh_access(now);
        shard.dbs[db].set(&key, NewValue::Integer(1), expiry.map_or(Expiry::Clear, Expiry::At), access);
    }

    fn present(shard: &Shard, db: usize, i: usize) -> bool {
        shard.dbs[db].contains(&shard.hasher.key(&name(i)))
    }

    #[test]
    fn nothing_to_evict() {
        for policy in [EvictionPolicy::NoEviction, EvictionPolicy::VolatileLru, EvictionPolicy::VolatileRandom] {
            let mut shard = shard(policy);
            add(&mut shard, 0, 1, None, 0);
            assert!(!shard.evict_one(1000, &unlocked), "{policy:?}");
        }
        assert!(!shard(EvictionPolicy::AllkeysLru).evict_one(1000, &unlocked));
    }

    /// A node with several shards relies on this.
    #[test]
    fn scores_tell_which_shard_has_the_best_key() {
        use EvictionPolicy::*;
        for policy in [AllkeysLru, AllkeysLfu, AllkeysLrm, VolatileLru, VolatileLfu, VolatileLrm, VolatileTtl] {
            let (mut worse, mut better) = (shard(policy), shard(policy));
            assert_eq!(better.best_score(0), 0, "{policy:?}: nothing to evict");
            for i in 0..1000 {
                add(&mut worse, 0, i, Some(90_000_000), 60_000_000);
                add(&mut better, 0, i, Some(80_000_000), 0);
            }
            assert_eq!(better.last_score(), NOT_LOOKED);
            let scores = [&mut worse, &mut better].map(|shard| shard.best_score(60_001_000));
            assert!(0 < scores[0] && scores[0] < scores[1] && scores[1] < NOT_LOOKED, "{policy:?}: {scores:?}");
            assert_eq!(better.last_score(), scores[1]);
        }
    }

    #[test]
    fn volatile_policies_take_volatile_keys_only_and_all_of_them() {
        use EvictionPolicy::*;
        for policy in [VolatileLru, VolatileLfu, VolatileLrm, VolatileRandom, VolatileTtl] {
            let mut shard = shard(policy);
            shard.effects.enabled = true;
            for i in 0..30_000 {
                add(&mut shard, i % 2, i, (i % 1000 < 2).then_some(1_000_000 + i as i64), 0);
            }
            for left in (0..60).rev() {
                assert!(shard.evict_one(500_000, &unlocked), "{policy:?}");
                assert_eq!(shard.dbs[0].volatile() + shard.dbs[1].volatile(), left);
            }
            assert!(!shard.evict_one(500_000, &unlocked));
            assert_eq!(shard.dbs[0].len() + shard.dbs[1].len(), 29_940);
            assert_eq!((shard.stats.evicted_keys, shard.effects.take().len(), shard.take_events().len()), (60, 60, 60));
            shard.dbs.iter().for_each(|db| db.check_invariants());
        }
    }

    #[test]
    fn ttl_takes_the_nearest_end_first() {
        let mut shard = shard(EvictionPolicy::VolatileTtl);
        for i in 0..10_000 {
            add(&mut shard, 0, i, Some(1_000_000 + i as i64 * 10), 0);
        }
        for _ in 0..5_000 {
            assert!(shard.evict_one(0, &unlocked));
        }
        let early_left = (0..4_000).filter(|&i| present(&shard, 0, i)).count();
        assert!(early_left < 250, "{early_left} of the 4000 that end first survived 5000 evictions");
    }

    /// The experiment by which Redis's documentation shows its LRU: fill, read the first half again, then add as many new
    /// keys as half of what fits. Ideally the untouched half goes, and nothing else.
    #[test]
    fn lru_keeps_what_was_used() {
        let mut shard = shard(EvictionPolicy::AllkeysLru);
        const FIT: usize = 10_000;
        let mut now = 0;
        for i in 0..FIT {
            now += 100;
            add(&mut shard, 0, i, None, now);
        }
        for i in 0..FIT / 2 {
            now += 100;
            add(&mut shard, 0, i, None, now);
        }
        for i in FIT..FIT + FIT / 2 {
            now += 100;
            assert!(shard.evict_one(now, &unlocked));
            add(&mut shard, 0, i, None, now);
        }
        let kept = |range: std::ops::Range<usize>| range.filter(|&i| present(&shard, 0, i)).count();
        let (used, unused, new) = (kept(0..FIT / 2), kept(FIT / 2..FIT), kept(FIT..FIT + FIT / 2));
        let reference = plain_pool_keeps(FIT);
        assert!(used + FIT / 200 >= reference, "used {used} (reference {reference}), unused {unused}, new {new}");
        assert!(new * 100 >= FIT / 2 * 99, "used {used}, unused {unused}, new {new}");
    }

    /// The same experiment on plain numbers, by the published description: five random keys a time, a pool of sixteen.
    /// Returns how many of the used half are left.
    fn plain_pool_keeps(fit: usize) -> usize {
        let mut random = Random::new(11);
        let mut last_use: Vec<(usize, usize)> = (0..fit).map(|i| (i, if i < fit / 2 { fit + i } else { i })).collect();
        let mut pool: Vec<(usize, usize)> = Vec::new();
        for i in fit..fit + fit / 2 {
            for _ in 0..5 {
                let (key, used) = last_use[random.below(fit as u64) as usize];
                if !pool.contains(&(used, key)) {
                    pool.push((used, key));
                }
            }
            pool.sort_unstable();
            pool.truncate(16);
            let (_, evicted) = pool.remove(0);
            let at = last_use.iter().position(|&(key, _)| key == evicted).unwrap();
            last_use[at] = (i, fit + i);
        }
        last_use.iter().filter(|&&(key, _)| key < fit / 2).count()
    }

    #[test]
    fn lfu_keeps_what_is_used_often() {
        let mut shard = shard(EvictionPolicy::AllkeysLfu);
        let mut random = Random::new(3);
        for i in 0..10_000 {
            add(&mut shard, 0, i, None, 0);
        }
        for _ in 0..200_000 {
            let name = name(random.below(1_000) as usize);
            let entry = shard.dbs[0].find(&shard.hasher.key(&name)).unwrap();
            entry.set_access(access::next(&shard.settings, &mut shard.random, entry.access(), 1000));
        }
        for i in 10_000..18_000 {
            assert!(shard.evict_one(1000, &unlocked));
            add(&mut shard, 0, i, None, 1000);
        }
        let hot = (0..1_000).filter(|&i| present(&shard, 0, i)).count();
        assert!(hot >= 995, "{hot} of 1000 hot keys survived");
    }

    #[test]
    fn an_eviction_is_logged_by_the_lazyfree_setting_as_an_effect_of_its_own() {
        for (lazy, wanted) in [(false, "DEL"), (true, "UNLINK")] {
            let mut shard = shard(EvictionPolicy::AllkeysRandom);
            shard.settings.lazyfree_lazy_eviction = lazy;
            shard.effects.enabled = true;
            add(&mut shard, 0, 1, None, 0);
            add(&mut shard, 3, 2, None, 0);
            while shard.evict_one(0, &unlocked) {}
            assert_eq!(shown_effects(&shard.effects), [format!("{wanted} key:1"), format!("{wanted} key:2")]);
            assert!(shard.effects.iter().all(|effect| effect.opens_group));
        }
    }

    #[test]
    fn random_takes_from_all_databases() {
        let mut shard = shard(EvictionPolicy::AllkeysRandom);
        for i in 0..400 {
            add(&mut shard, i % 4, i, None, 0);
        }
        for _ in 0..200 {
            assert!(shard.evict_one(0, &unlocked));
        }
        assert!(shard.dbs.iter().all(|db| db.len() == 50));
    }
}
