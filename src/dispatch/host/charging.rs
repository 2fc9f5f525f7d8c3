//! Tells the core's [ledger](crate::core::usage) whose commands run, and by how much they make the data grow.
//!
//! The allocator's count is read before and after a run of commands. That count is per thread, so a run has to end before the
//! host can move to another thread. What eviction frees meanwhile is no part of the growth.

use super::Host;
use crate::acl::UserId;
use crate::core::counters::Ending;
use crate::core::usage::Usage;
use crate::observe::memory;
use kvshard::keyspace::ClientId;

/// For this long after the core has last found the memory full, new data counts as displacing other data.
const FULL_NANOS: u64 = 1_000_000_000;
/// After a run that has added this many bytes, the core checks whether the run itself has filled the memory.
const LARGE_GROWTH_BYTES: u64 = 256 << 10;

#[derive(Default)]
pub(super) struct GrowthMeter {
    /// The user of the current run, and the thread's count of data bytes when it began. `None`: no run is under way.
    run: Option<(UserId, i64)>,
    /// Until this time on the core's clock, the memory counts as full.
    full_until_nanos: u64,
}

impl GrowthMeter {
    pub(super) fn note_full(&mut self, now_nanos: u64) {
        self.full_until_nanos = now_nanos + FULL_NANOS;
    }
}

impl Host {
    /// A run of commands of `user` begins, which ends the run before it.
    #[inline(always)]
    pub(crate) fn begin_charging(&mut self, user: UserId) {
        self.end_charging();
        self.core.counters.charge(user);
        self.growth.run = Some((user, self.read_meter()));
    }

    /// Like [`Host::begin_charging`], but continues the current run if it has the same user. Used for a client's input; the run
    /// ends with that input.
    #[inline(always)]
    pub(crate) fn keep_charging(&mut self, user: UserId) {
        if !matches!(self.growth.run, Some((running, _)) if running == user) {
            self.begin_charging(user);
        }
    }

    #[inline(always)]
    pub(crate) fn end_charging(&mut self) {
        if let Some((user, before)) = self.growth.run.take() {
            let growth = self.read_meter() - before;
            if growth != 0 {
                self.charge_growth(user, growth);
            }
        }
    }

    /// Charges the user of a blocked client of this core, which the shard of its keys has served with `reply`.
    pub(crate) fn charge_served(&mut self, client: ClientId, nanos: u32, reply: &[u8]) {
        let core = &mut self.core;
        let Some(index) = core.connections.of_client(client) else { return };
        let usage = core.counters.users.of(core.connections[index].client.session.user);
        usage.add(&Usage {
            commands: core.counters.counts_ended_waits.into(),
            nanos: nanos.into(),
            errors: (Ending::of_reply(reply) == Ending::Failed).into(),
            ..Usage::default()
        });
    }

    #[inline(always)]
    fn read_meter(&self) -> i64 {
        memory::data_of_this_thread() + self.core.profiler.evicted_bytes as i64
    }

    fn charge_growth(&mut self, user: UserId, growth: i64) {
        let usage = self.core.counters.users.of(user);
        let bytes = growth.unsigned_abs();
        if growth < 0 {
            usage.freed_bytes += bytes;
            return;
        }
        usage.added_bytes += bytes;
        let view = &self.core.view;
        let has_filled = || view.conditions().memory_limited && memory::counted() > view.config().maxmemory;
        if view.time.last_stamp() < self.growth.full_until_nanos || (bytes >= LARGE_GROWTH_BYTES && has_filled()) {
            usage.displacing_bytes += bytes;
        }
    }
}
