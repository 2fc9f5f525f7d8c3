//! Work on the shard that no command asks for: [`evict`]ion, expiry, freeing memory ([`reclaim`]), the slices of a [`snapshot`],
//! and the [`spill`] of cold values.

mod absent;
pub(crate) mod evict;
pub(crate) mod reclaim;
pub(crate) mod snapshot;
pub(crate) mod spill;

use crate::core::store::Store;
use crate::core::view::CoreView;
use crate::dispatch::queue::ShardLocks;
use crate::observe::log;
use kvshard::Shard;
use kvshard::keyspace::expire::CycleBudget;

/// Share of a core's time that expiry may take at effort 1, percent; each further effort adds 2.
const EXPIRE_SHARE_PERCENT: u64 = 25;

/// Removes expired keys in slices: continues while a slice finds many, within this turn's time budget.
/// Returns its duration, nanoseconds; `None`: nothing may expire now.
pub(crate) fn expire_cycle(view: &CoreView, store: &mut Store, locks: &ShardLocks) -> Option<u64> {
    let began = view.time.nanos();
    let shard = store.shard_mut().filter(|shard| may_expire(view, shard))?;
    let effort = shard.settings.active_expire_effort;
    let share = EXPIRE_SHARE_PERCENT + 2 * (u64::from(effort) - 1);
    let budget_nanos = 10_000_000 * share / u64::from(view.config().hz.max(1));
    let is_locked = |key: &[u8]| locks.is_wanted(key);
    let before = shard.stats;
    while shard.expire_cycle(view.now(), CycleBudget::of_effort(effort), &is_locked).more {
        if view.time.nanos() - began > budget_nanos {
            shard.stats.expired_time_cap_reached += 1;
            break;
        }
    }
    let nanos = view.time.nanos() - began;
    shard.stats.expired_keys_active += shard.stats.expired_keys - before.expired_keys;
    shard.stats.expired_fields_active += shard.stats.expired_fields - before.expired_fields;
    shard.stats.expire_cycle_nanos += nanos;
    Some(nanos)
}

fn may_expire(view: &CoreView, shard: &Shard) -> bool {
    // Logging may not have started when loading has just finished: a key removed then would reappear at the next start.
    let is_loading = view.conditions().phase.hides_data();
    shard.settings.active_expire && !shard.settings.import_mode && !view.settings().keeps_expired && !is_loading
}

/// Logs a warning, once per value form, if replicas or the append-only file have received commands that Redis 7.0 does not
/// know. Replicas do not report their versions.
pub(crate) fn warn_of_newer_forms(view: &CoreView, store: &mut Store) {
    let Some(shard) = store.shard_mut() else { return };
    for (number, form, key) in shard.take_newer_forms() {
        if shard.effects.enabled && view.node().persistence.is_untold(form) {
            let why = form.describe(number, Some(&key));
            log::warning(&format!(
                "Older servers cannot follow this node, or load its append-only file: {}.",
                log::user_data(&why)
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing;
    use kvconfig::Config;

    #[test]
    fn a_locked_key_expires_after_its_release() {
        let view = testing::view(Config::default());
        let mut store = testing::store(&view, &["SET free 1 PX 1", "SET locked 1 PX 1"]);
        let mut locks = ShardLocks::new(view.hasher().clone());
        let ticket = locks.lock_now(b"locked");
        let mut keys_after_cycle = |locks: &ShardLocks| {
            assert!(expire_cycle(&view, &mut store, locks).is_some());
            store.shard().expect("it is in place").key_count()
        };
        assert_eq!(keys_after_cycle(&locks), 1);
        locks.release(ticket);
        assert_eq!(keys_after_cycle(&locks), 0);
    }
}
