//! The pool of candidates for eviction. [`evict`](super::evict) explains how they are drawn and scored.

use crate::settings::EvictionPolicy;

/// Most candidates in the pool.
const POOL_MAX: usize = 16;

/// The candidates in ascending order of their scores. Scores of different policies cannot be compared, so [`Pool::use_for`]
/// empties the pool when the policy has changed.
#[derive(Default)]
pub(crate) struct Pool {
    pub(super) candidates: Vec<Candidate>,
    pub(super) policy: Option<EvictionPolicy>,
    /// Database from which the next random key is evicted.
    pub(super) next_db: usize,
}

pub(super) struct Candidate {
    /// The higher, the better to evict.
    pub(super) score: u64,
    pub(super) db: usize,
    pub(super) key: Box<[u8]>,
}

impl Pool {
    pub(super) fn use_for(&mut self, policy: EvictionPolicy) {
        if self.policy != Some(policy) {
            self.candidates.clear();
            self.policy = Some(policy);
        }
    }

    /// Adds a candidate. If the pool is full it replaces the worst one, unless it is itself the worst.
    pub(super) fn offer(&mut self, score: u64, db: usize, key: &[u8]) {
        let at = self.candidates.partition_point(|c| c.score < score);
        if self.candidates.len() == POOL_MAX && at == 0 {
            return;
        }
        if self.candidates.iter().any(|c| c.db == db && *c.key == *key) {
            return;
        }
        self.candidates.insert(at, Candidate { score, db, key: key.into() });
        if self.candidates.len() > POOL_MAX {
            self.candidates.remove(0);
        }
    }
}
