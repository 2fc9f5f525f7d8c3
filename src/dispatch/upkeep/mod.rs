//! Work on the shard that no command asks for: [`evict`]ion, expiry, freeing memory ([`reclaim`]), and the slices of a [`snapshot`].

pub(crate) mod evict;
pub(crate) mod reclaim;
pub(crate) mod snapshot;

use crate::core::Core;
use crate::dispatch::mesh::Mesh;
use crate::dispatch::publish;
use crate::dispatch::queue::ShardLocks;
use crate::observe::log;
use kvshard::keyspace::expire::CycleBudget;

/// Share of a core's time that expiry may take at effort 1, percent; each further effort adds 2.
const EXPIRE_SHARE_PERCENT: u64 = 25;

/// Removes expired keys in slices: continues while a slice finds many, within this turn's time budget.
pub(crate) fn expire_cycle(core: &mut Core, mesh: &mut Mesh, locks: &ShardLocks) {
    let began = core.time.nanos();
    let Some(shard) = &mut core.shard else { return };
    // Logging may not have started when loading has just finished: a key removed then would reappear at the next start.
    let is_loading = core.conditions.phase.hides_data();
    if !shard.settings.active_expire || shard.settings.import_mode || core.settings.keeps_expired || is_loading {
        return;
    }
    let effort = shard.settings.active_expire_effort;
    let share = EXPIRE_SHARE_PERCENT + 2 * (u64::from(effort) - 1);
    let budget_nanos = 10_000_000 * share / u64::from(core.config.hz.max(1));
    let is_locked = |key: &[u8]| locks.is_wanted(key);
    let before = shard.stats;
    while shard.expire_cycle(core.time.now(), CycleBudget::of_effort(effort), &is_locked).more {
        if core.time.nanos() - began > budget_nanos {
            shard.stats.expired_time_cap_reached += 1;
            break;
        }
    }
    let nanos = core.time.nanos() - began;
    shard.stats.expired_keys_active += shard.stats.expired_keys - before.expired_keys;
    shard.stats.expired_fields_active += shard.stats.expired_fields - before.expired_fields;
    shard.stats.expire_cycle_nanos += nanos;
    core.profiler.note_latency("expire-cycle", core.time.now(), nanos);
    publish::pending_events(core, mesh);
}

/// Logs a warning, once per value form, if replicas or the append-only file have received commands that Redis 7.0 does not
/// know. Replicas do not report their versions.
pub(crate) fn warn_of_newer_forms(core: &mut Core) {
    let Some(shard) = &mut core.shard else { return };
    for (number, form, key) in shard.take_newer_forms() {
        if shard.effects.enabled && core.node.persistence.is_untold(form) {
            let why = form.describe(number, Some(&key));
            log::warning(&format!(
                "Older servers cannot follow this node, or load its append-only file: {}.",
                log::user_data(&why)
            ));
        }
    }
}
