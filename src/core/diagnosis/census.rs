//! A core's census of its keys. Each request takes the walk further, so the census costs nothing between requests.

use crate::observe::clock::SteadyMs;
use kvheap::Account;
use kvshard::Shard;
use kvshard::keyspace::census::{Census, CensusWalk};

/// Keys that a core counts in one turn: about 0.2 ms.
const KEYS_A_TURN: usize = 1024;
/// After so long without a request, all is forgotten.
const KEPT_MS: i64 = 60_000;

#[derive(Default)]
pub(crate) struct RollingCensus {
    walk: Option<CensusWalk>,
    /// The result of the last complete walk, which is reported until the next walk ends.
    complete: Option<Census>,
    /// The node's switches of layout, which give the shard other keys, and its keys when the latest walk began.
    switches: u64,
    keys: u64,
    asked_ms: SteadyMs,
}

impl RollingCensus {
    /// Counts a turn's keys. True: the walk has ended, and the next call begins another.
    pub(crate) fn advance(&mut self, shard: &Shard, switches: u64, now: SteadyMs) -> bool {
        let _account = Account::Other.enter();
        let keys = shard.dbs().iter().map(|db| db.len() as u64).sum();
        if switches != self.switches || !(self.keys / 2..=self.keys * 2).contains(&keys) {
            *self = RollingCensus { switches, ..RollingCensus::default() };
        }
        self.asked_ms = now;
        let walk = self.walk.get_or_insert_with(|| {
            self.keys = keys;
            CensusWalk::begin(shard)
        });
        walk.advance(shard, KEYS_A_TURN);
        if let Some(walk) = self.walk.take_if(|walk| walk.has_ended()) {
            self.complete = Some(walk.census(keys));
        }
        self.walk.is_none()
    }

    pub(crate) fn latest(&self) -> Census {
        self.complete.clone().or_else(|| Some(self.walk.as_ref()?.census(self.keys))).unwrap_or_default()
    }

    pub(crate) fn forget_if_old(&mut self, now: SteadyMs) {
        if now - self.asked_ms > KEPT_MS {
            *self = RollingCensus::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing;

    #[test]
    fn a_part_of_the_keys_gives_an_estimate_and_all_give_the_truth() {
        let lines = (0..4000).flat_map(|id| [format!("SET page:{id} x EX 9999"), format!("SADD user:{id}:tags a")]);
        let lines: Vec<_> = lines.chain([format!("SET blob {}", "x".repeat(3_000_000))]).collect();
        let store = testing::store(&testing::view(Default::default()), &lines.iter().map(String::as_str).collect::<Vec<_>>());
        let shard = store.shard().unwrap();
        let mut rolling = RollingCensus::default();
        while !rolling.advance(shard, 0, SteadyMs(0)) {
            let estimate = rolling.latest();
            assert!(estimate.total().keys.abs_diff(8001) <= 2 && estimate.types["set"].keys.abs_diff(4000) < 600);
            assert!(estimate.total().bytes < 2 * estimate.largest[0].tally.bytes.max(1 << 20), "one key stands for many");
        }
        assert!(!rolling.advance(shard, 0, SteadyMs(0)));
        let census = rolling.latest();
        assert_eq!((census.seen_keys, census.types["set"].keys, census.largest[0].name.bytes()), (8001, 4000, &b"blob"[..]));
        assert_eq!(census.types["string"].persistent_bytes, census.largest[0].tally.bytes);

        rolling.advance(shard, 1, SteadyMs(0));
        assert!(rolling.latest().seen_keys < 4000, "the census of another layout stands");
        rolling.forget_if_old(SteadyMs(KEPT_MS + 1));
        assert_eq!(rolling.latest().seen_keys, 0);
    }
}
