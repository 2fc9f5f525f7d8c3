//! The active expiry cycle: removes expired keys that no client asks for.
//!
//! A command that uses an expired key removes it. The cycle keeps the other expired keys from filling the memory. Each database
//! has a cursor that walks through its entries in the order of their hashes, so that the next few entries are a random sample. A
//! step examines a few entries and updates a running average of the share of expired keys. The next step follows at once as long
//! as that average is more than tolerated. (The result of a single step would be too often low by chance.) In contrast to random
//! sampling the cursor reaches every key.
//!
//! Work is limited by a number of entries, not by time: the caller repeats the cycle as long as it reports more work and the
//! caller's time slice lasts. The table leads from one key with an expiry to the next, so other keys cost nothing.
//!
//! The cycle skips keys that the caller reports as locked: an operation that is about to overwrite them already has its position
//! in the log and the replication stream, so a deletion would be ordered after it.
//!
//! Hash fields and set members are removed in order of expiry (see [`expire_fields`](super::expire_fields)), using up to half of the budget.
//!
//! A replica does not remove keys that its primary will delete. A writable replica removes keys whose expiry its own clients have
//! set, as the primary does not know of them; a bit in the entry says so.

use super::IsLocked;
use crate::settings::Replica;
use crate::shard::Shard;
use kvheap::Account;

/// The limit of one call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CycleBudget {
    /// How many keys with an expiry are examined, over all databases.
    pub looks: usize,
}

impl CycleBudget {
    /// The budget for an `active-expire-effort` of 1 to 10: tens to hundreds of microseconds of work.
    pub fn of_effort(effort: u32) -> Self {
        CycleBudget { looks: 400 + 200 * effort.clamp(1, EFFORT_MAX) as usize }
    }
}

/// The result of one call.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CycleReport {
    pub looked_at: usize,
    pub expired: usize,
    /// The budget was used up while the share of expired keys was still more than tolerated: call again if there is time.
    pub more: bool,
}

const EFFORT_MAX: u32 = 10;
/// Keys with an expiry that a step examines at effort 1.
const STEP_LOOKS: usize = 64;
/// Passing this many of a primary's keys counts as examining one key.
const PASSED_PER_LOOK: usize = 32;

/// Weight of one step in the running estimate of the share of expired keys.
const STEP_WEIGHT: f64 = 0.125;

/// The tolerated share of expired keys: 3 % at effort 1, 1 % at effort 10.
fn tolerated_share(effort: u32) -> f64 {
    0.03 - 0.02 * f64::from(effort - 1) / f64::from(EFFORT_MAX - 1)
}

/// What one step has found in one database.
#[derive(Default)]
struct ExpirySample {
    looked_at: usize,
    /// On a replica: the keys that its primary will delete.
    passed: usize,
    expired: usize,
    ttl_sum_ms: i64,
}

impl ExpirySample {
    fn cost(&self) -> usize {
        self.looked_at + self.passed / PASSED_PER_LOOK
    }
}

impl Shard {
    /// Removes expired keys of all databases within `budget`, beginning where the last call ended. Locked keys stay.
    pub fn expire_cycle(&mut self, now: i64, budget: CycleBudget, is_locked: IsLocked<'_>) -> CycleReport {
        let _account = Account::Data.enter();
        let mut report = CycleReport::default();
        if !self.settings.active_expire || self.settings.loading || self.settings.replica == Replica::ReadOnly {
            return report;
        }
        let effort = self.settings.active_expire_effort.clamp(1, EFFORT_MAX);
        let wanted = STEP_LOOKS + STEP_LOOKS / 8 * (effort as usize - 1);
        let fields = self.expire_fields_cycle(now, budget.looks / 2, is_locked);
        report.more = fields >= budget.looks / 2;
        let mut left = budget.looks - fields.min(budget.looks / 2);
        for _ in 0..self.dbs.len() {
            let db = self.expire_db % self.dbs.len();
            while self.dbs[db].volatile() > 0 {
                if left == 0 {
                    self.stats.expired_time_cap_reached += 1;
                    report.more = true;
                    return report;
                }
                let step = self.expire_step(db, now, wanted.min(left), is_locked);
                left = left.saturating_sub(step.cost().max(1));
                report.looked_at += step.looked_at;
                report.expired += step.expired;
                self.settle_averages(db, &step);
                if self.dbs[db].stale_share <= tolerated_share(effort) {
                    break;
                }
            }
            self.expire_db = (db + 1) % self.dbs.len();
        }
        report
    }

    /// Examines `wanted` keys with an expiry from the database's cursor on, or passes as many of a primary's keys as cost the
    /// same, and removes the expired keys.
    fn expire_step(&mut self, db: usize, now: i64, wanted: usize, is_locked: IsLocked<'_>) -> ExpirySample {
        let mut step = ExpirySample::default();
        let only_own = self.settings.replica != Replica::No;
        // The names of the expired keys, one after another, and the position in `names` where each ends.
        let (mut names, mut ends) = (Vec::new(), Vec::new());
        while step.cost() < wanted && step.looked_at + step.passed < self.dbs[db].volatile() {
            let count = (wanted - step.cost()).min(self.dbs[db].volatile() - step.looked_at - step.passed);
            self.dbs[db].expire_cursor = self.dbs[db].visit_volatile(self.dbs[db].expire_cursor, count, &mut |entry| {
                if only_own && !entry.expires_here() {
                    step.passed += 1;
                    return;
                }
                step.looked_at += 1;
                match entry.expiry() {
                    // The core would have to wait until the cut has written a large value.
                    Some(at_ms) if now > at_ms && (is_locked(entry.key()) || self.owes_large(entry.key())) => {}
                    Some(at_ms) if now > at_ms => {
                        names.extend_from_slice(entry.key());
                        ends.push(names.len());
                    }
                    Some(at_ms) => step.ttl_sum_ms = step.ttl_sum_ms.saturating_add(at_ms - now),
                    None => debug_assert!(false, "a volatile entry has an expiry"),
                }
            });
        }
        step.expired = ends.len();
        let mut start = 0;
        for end in ends {
            self.expire(db, &self.hasher.key(&names[start..end]));
            start = end;
        }
        step
    }

    fn settle_averages(&mut self, db: usize, step: &ExpirySample) {
        let alive = (step.looked_at - step.expired) as i64;
        if alive > 0 {
            let ttl_ms = step.ttl_sum_ms / alive;
            let average = &mut self.dbs[db].avg_ttl_ms;
            *average = if *average == 0 { ttl_ms } else { *average / 50 * 49 + ttl_ms / 50 };
        }
        // A replica's step that met none of its own keys counts as a share of 0: where these are rare, a search gains little.
        let share = step.expired as f64 / step.looked_at.max(1) as f64;
        let estimate = &mut self.dbs[db].stale_share;
        *estimate = share * STEP_WEIGHT + *estimate * (1.0 - STEP_WEIGHT);
        if step.looked_at > 0 {
            self.stats.expired_stale_share = share * 0.05 + self.stats.expired_stale_share * 0.95;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::family::testing::Session;
    use crate::keyspace::{ClientId, Expiry, KeyHasher, NewValue, unlocked};
    use crate::settings::Settings;

    fn shard(dbs: usize) -> Shard {
        Shard::new(KeyHasher::new([1, 2, 3, 4], 1), dbs, Settings::default(), 1)
    }

    fn add(shard: &mut Shard, db: usize, name: &str, expiry: Option<i64>) {
        let key = shard.hasher.key(name.as_bytes());
        let expiry = expiry.map_or(Expiry::Clear, Expiry::At);
        shard.dbs[db].set(&key, NewValue::Integer(1), expiry, 0);
    }

    #[test]
    fn everything_expired_goes_and_nothing_else() {
        let mut shard = shard(3);
        shard.effects.enabled = true;
        for i in 0..20_000 {
            add(&mut shard, i % 3, &format!("k{i}"), (i % 2 == 0).then_some(if i % 4 == 0 { 100 } else { 10_000 }));
        }
        let mut calls = 0;
        while shard.expire_cycle(101, CycleBudget::of_effort(1), &unlocked).more {
            calls += 1;
            assert!(calls < 1000, "the cycle ends");
        }
        for _ in 0..1000 {
            shard.expire_cycle(101, CycleBudget::of_effort(1), &unlocked);
        }
        assert_eq!(shard.dbs.iter().map(|db| db.len()).sum::<usize>(), 15_000);
        assert_eq!(shard.dbs.iter().map(|db| db.volatile()).sum::<usize>(), 5_000);
        assert_eq!((shard.stats.expired_keys, shard.effects.take().len()), (5_000, 5_000));
        assert!(shard.dbs.iter().all(|db| (9_000..10_000).contains(&db.avg_ttl_ms)));
        shard.dbs.iter().for_each(|db| db.check_invariants());
    }

    #[test]
    fn a_call_keeps_to_its_budget() {
        let mut shard = shard(1);
        for i in 0..50_000 {
            add(&mut shard, 0, &format!("k{i}"), Some(5));
        }
        let report = shard.expire_cycle(6, CycleBudget { looks: 300 }, &unlocked);
        assert!(report.more && report.looked_at <= 300, "{report:?}");
        assert_eq!(shard.stats.expired_time_cap_reached, 1);
    }

    /// Regression: the cycle walked the keys without an expiry too, and beside a million of them came 20 s late.
    #[test]
    fn a_few_volatile_keys_among_many_are_found_by_one_call() {
        let mut shard = shard(1);
        for i in 0..50_000 {
            add(&mut shard, 0, &format!("k{i}"), (i % 5000 == 0).then_some(5 + i / 5000));
        }
        for now in 6..16 {
            assert_eq!(shard.expire_cycle(now, CycleBudget::of_effort(1), &unlocked).expired, 1);
        }
        assert_eq!((shard.dbs[0].len(), shard.dbs[0].volatile()), (49_990, 0));
    }

    /// A stream of keys that live for ten seconds and are never read: at ten cycles a second few dead ones may be there.
    #[test]
    fn the_share_of_dead_keys_stays_low() {
        let mut shard = shard(1);
        let (mut now, mut worst, mut sum) = (0, 0.0f64, 0.0);
        for tick in 0..600 {
            now += 100;
            for i in 0..200 {
                add(&mut shard, 0, &format!("{tick}:{i}"), Some(now + 10_000));
            }
            for _ in 0..20 {
                if !shard.expire_cycle(now, CycleBudget::of_effort(1), &unlocked).more {
                    break;
                }
            }
            let mut dead = 0;
            shard.dbs[0].for_each(|_, _, expiry| dead += usize::from(expiry.is_some_and(|at| now > at)));
            let share = dead as f64 / shard.dbs[0].len() as f64;
            worst = worst.max(share);
            sum += share;
        }
        assert!(worst < 0.1 && sum / 500.0 < 0.04, "worst {worst}, mean {}", sum / 500.0);
    }

    #[test]
    fn a_writable_replica_removes_what_its_own_clients_have_timed() {
        let mut session = Session::new();
        session.shard.settings.replica = Replica::Writable;
        let mut run = |client, lines: &[&str]| {
            session.client = client;
            lines.iter().for_each(|line| assert!(!session.run(line).starts_with('-'), "{line}"));
        };
        let (own, primary) = (ClientId(1), ClientId::PRIMARY);
        run(primary, &["SET theirs 1 PX 10", "SET counted 1 PX 10", "SET timed 1", "SET taken 1 PX 10"]);
        run(own, &["SET given-back 1 PX 10", "SET mine 1 PX 10", "APPEND mine text", "INCR counted", "PEXPIRE timed 10"]);
        run(own, &["RENAME taken renamed", "COPY theirs copied", "SET persists 1 PX 10", "PERSIST persists"]);
        run(primary, &["SET given-back 2 PX 10", "APPEND timed 2"]);
        let (shard, later) = (&mut session.shard, session.now + 11);
        shard.settings.replica = Replica::ReadOnly;
        assert_eq!(shard.expire_cycle(later, CycleBudget::of_effort(1), &unlocked), CycleReport::default());
        shard.settings.replica = Replica::Writable;
        assert_eq!(shard.expire_cycle(later, CycleBudget::of_effort(1), &unlocked).expired, 4);
        let mut left = Vec::new();
        shard.dbs[0].for_each(|key, _, _| left.push(String::from_utf8_lossy(key).into_owned()));
        left.sort();
        assert_eq!(left, ["counted", "given-back", "persists", "theirs"]);
    }

    /// Regression, found by simulation: members of an expired set were returned while writes were paused. Multi-key commands look
    /// up each key, which only hides an expired one, and then read all the values together.
    #[test]
    fn an_expired_key_that_is_still_there_is_not_read() {
        const READS: &[(&str, &str)] = &[
            ("SADD", "SINTER k k;SUNION k k;SDIFF k;SINTERCARD 1 k;SMEMBERS k;SRANDMEMBER k 2;SORT_RO k;SCARD k;SSCAN k 0"),
            ("ZADD", "ZINTER 1 k;ZUNION 1 k;ZDIFF 1 k;ZINTERCARD 1 k;ZRANDMEMBER k;ZRANDMEMBER k 2;ZRANGE k 0 -1;ZSCAN k 0"),
            ("HSET", "HGETALL k;HRANDFIELD k;HRANDFIELD k 2;HSCAN k 0;HMGET k 1"),
            ("RPUSH", "LRANGE k 0 -1;LPOS k 1;SORT_RO k;LINDEX k 0"),
            ("PFADD", "PFCOUNT k k;GET k;MGET k;STRLEN k;BITCOUNT k;LCS k k;SORT_RO other BY nosort GET k"),
        ];
        for (replica, paused) in [(Replica::ReadOnly, false), (Replica::Writable, false), (Replica::No, true)] {
            for (make, reads) in READS {
                let mut session = Session::new();
                assert!(!session.run(&format!("{make} k 1 2")).starts_with('-'));
                session.run("RPUSH other 1");
                session.run("PEXPIRE k 10");
                session.now += 11;
                (session.shard.settings.replica, session.shard.settings.keeps_expired) = (replica, paused);
                for read in reads.split(';') {
                    let missing = read.replace(" k", " missing");
                    assert_eq!(session.run(read), session.run(&missing), "{read}, {replica:?}");
                    assert!(session.shard.dbs[0].contains(&session.shard.hasher.key(b"k")), "{read} removes it");
                }
            }
        }
    }

    #[test]
    fn switched_off_it_does_nothing() {
        let mut shard = shard(1);
        shard.settings.active_expire = false;
        add(&mut shard, 0, "k", Some(5));
        assert_eq!(shard.expire_cycle(6, CycleBudget::of_effort(10), &unlocked), CycleReport::default());
    }
}
