//! When a core moves cold values to the tier ([`kvshard::keyspace::spill`]), and when writers wait for that.
//!
//! ```text
//! ──── spare ────┬────────┬─ low ─┬─ high ─┬─ maxmemory ─▶  data
//!   reads promote │        │ sweeps that   │ all cores   │ writers wait
//!                          │ lag catch up  │ sweep       │
//! ```
//!
//! What the other accounts take beyond the headroom counts as data here, as reads and replies of long values cannot keep to their
//! budgets. That stores more values, but neither holds writers nor evicts.
//!
//! The sweeps of all cores keep pace with the foremost, so a value stays as long on an idle core as on a busy one.
//!
//! A core whose last revolution has found next to nothing rests. While all cores do, cold values return to the tier right after their
//! commands, and writers wait only a margin beyond `maxmemory`. Keys are evicted only if the tier has no room, or an
//! [audit](crate::core::tiering::audit) has found it exhausted.

use super::absent::Absent;
use crate::core::tiering::audit::Usage;
use crate::core::tiering::{self, Tiering};
use crate::core::view::CoreView;
use crate::core::{Core, compaction};
use crate::dispatch::locks::Ticket;
use crate::dispatch::mesh::Mesh;
use crate::dispatch::mesh::transfer::ReturnedEntries;
use crate::dispatch::outlook::Outlook;
use crate::dispatch::queue::ShardLocks;
use crate::observe::memory;
use kvheap::budget::{self, Balances};
use kvshard::keyspace::KeyName;
use kvshard::keyspace::spill::{Sweep, Taking};
use kvshard::tier::{Fetches, Limits, Promotion, Room, margin_of};
use kvshard::{Error, Shard, ShardId};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Below `maxmemory` less this part, every value that is read stays in memory.
const SPARE_PART: u64 = 8;
/// The reads of all cores together may hold this part of `maxmemory`.
const READ_PART: u64 = 16;
/// The data gives up at most this part of `maxmemory` for the other accounts.
const EXCESS_PART: u64 = 4;
/// A revolution of a sweep, and the lag from which a core catches up, in the unit of [`Tiering::hand`].
const REVOLUTION: u64 = 1 << 32;
const LAG_MAX: u64 = REVOLUTION / 8;
/// A core rests after so many revolutions in a row in which all its values were hot or in use.
const FRUITLESS_MAX: u8 = 2;
const SLICE_NANOS: u64 = 200_000;
/// A core without values to store rests ten times as long as its revolution took, and at least so long.
const REST_FACTOR: u64 = 10;
const REST_NANOS_MIN: u64 = 1_000_000;
/// For how long a look at the node's memory holds.
const LOOK_NANOS: u64 = 50_000;
/// While writers wait, a core takes a turn this often, and wakes the others.
const POLL_NANOS: u64 = 1_000_000;
const RETRY_NANOS: u64 = 1_000_000_000;

/// A core's part in keeping the data below `maxmemory`. Times are those of the core's clock.
#[derive(Default)]
pub(crate) struct Spiller {
    sweep: Sweep,
    has_appended: bool,
    /// In the unit of [`Tiering::hand`].
    progress: u64,
    /// The work of this revolution.
    revolution_nanos: u64,
    /// When the next revolution may begin, after one that has found nothing.
    pause_ends_nanos: u64,
    is_resting: bool,
    /// What this revolution has stored, and how many in a row have met values and stored none.
    stored_bytes: usize,
    fruitless: u8,
    /// The latest audit that the core has joined, and until it reports, the bytes of the values that it has met.
    audit: u64,
    met_bytes: Option<u64>,
    absent: Absent,
    /// The last answer of [`Spiller::holds_writers`], for which `maxmemory`, and until when it holds.
    holds_writers: bool,
    looked_limit: u64,
    next_look_nanos: u64,
    /// See [`Spiller::excess_bytes`], and until when it holds.
    excess_bytes: u64,
    next_balance_nanos: u64,
    rung_nanos: u64,
    retried_nanos: u64,
    /// What the first core has last told the tier.
    limits: Option<Limits>,
    /// With `tiering-eager`: the core's count of commands when the last revolution began, and whether that has ended.
    swept_commands: u64,
    is_swept: bool,
    /// Those of values with expired fields.
    overdue: Option<Fetches>,
}

/// The error for a writer that the tier holds, if it may be waiting for the end of a busy script: no shard sweeps while one has it.
#[cold]
pub(crate) fn refusal_of_held_writer(view: &CoreView) -> Option<Error> {
    let node = view.node();
    let (first, _) = node.each_core().find(|(_, core)| core.is_busy())?;
    let awaited = node.tiering.as_ref()?.audit.awaited_cores();
    (!awaited.is_empty() && awaited.iter().all(|core| node.per_core[*core].is_busy())).then(|| node.busy_error_of(first))
}

/// Whether the node cannot refuse its data.
fn must_keep_all(view: &CoreView) -> bool {
    view.is_loading() || view.ignores_maxmemory()
}

impl Spiller {
    /// Whether the data is beyond `maxmemory`, and the tier or compression will change that.
    #[inline]
    pub(crate) fn holds_writers(&mut self, view: &CoreView) -> bool {
        let limit = view.config().maxmemory;
        if limit != self.looked_limit || limit > 0 && view.time.last_stamp() >= self.next_look_nanos {
            self.look(view, limit);
        }
        self.holds_writers
    }

    #[cold]
    fn look(&mut self, view: &CoreView, limit: u64) {
        self.holds_writers = match &view.node().tiering {
            Some(tiering) => {
                let makes_room = limit > 0 && tiering.can_make_room();
                budget::note_tier(makes_room);
                // Otherwise each value that comes in would cost the writers an audit.
                let tolerance = if tiering.audit.all_rest() { margin_of(limit) } else { 0 };
                makes_room && memory::counted() > limit + tolerance
            }
            None => compaction::can_make_room(view) && memory::counted() > limit,
        };
        self.looked_limit = limit;
        self.next_look_nanos = view.time.last_stamp() + LOOK_NANOS;
    }

    /// Does a slice of the sweep if one is due. True if the next one is to follow at once.
    #[inline]
    pub(crate) fn advance(&mut self, core: &mut Core, mesh: &Mesh, locks: &ShardLocks) -> bool {
        // Otherwise the core would go on polling after its last writer has left.
        self.holds_writers = self.holds_writers && self.holds_writers(&core.view);
        core.view.node().tiering.is_some() && self.advance_tiered(core, mesh, locks)
    }

    #[inline(never)]
    fn advance_tiered(&mut self, core: &mut Core, mesh: &Mesh, locks: &ShardLocks) -> bool {
        self.expire_fields(core, locks);
        let Core { view, store, counters, .. } = core;
        let tiering = view.node().tiering.as_ref().expect("the caller has looked");
        if let Some(shard) = store.shard_mut() {
            shard.write_back_but(|key| locks.is_wanted(key));
        }
        let usage @ Usage { limit, .. } = tiering.usage(view.config());
        let excess = self.excess_bytes(view);
        let used = usage.used + excess;
        if tiering.audit.observe(usage) {
            mesh.ring_all();
        }
        let margin = margin_of(limit);
        let low = limit - 2 * margin;
        let is_eager = view.config().tiering_eager;
        if view.id() == ShardId::FIRST {
            self.follow(view, tiering);
        }
        let promotion = match used {
            // The simulated node takes this path for every change.
            _ if is_eager && cfg!(test) => Promotion::None,
            _ if used > limit || (used > low && tiering.audit.all_rest()) => Promotion::None,
            _ if used > limit - limit / SPARE_PART || is_eager => Promotion::Hot,
            _ => Promotion::All,
        };
        tiering.tier.set_promotion(promotion);
        store.reads.set_budget((limit / READ_PART) as usize / view.node().cores);
        // A shutdown has to wait for the primary's commands.
        let is_following = view.node().replication.is_replica() && !view.is_loading() && view.node().shutdown.wanted().is_none();
        store.reads.set_stalled(is_following && tiering.stalls_changes(view.config()));
        let hand = tiering.hand.load(Relaxed);
        self.progress = self.progress.max(hand.saturating_sub(if used > low { REVOLUTION } else { LAG_MAX }));
        if self.is_resting && used <= low {
            self.begin_revolution();
            self.set_rest(view, tiering, false);
        }
        self.follow_audit(view, tiering);
        // Values that wait to be freed would count as data that cannot go to the tier.
        if let Some(met_bytes) = self.met_bytes.take_if(|_| self.absent.are_all_met() && !store.has_trash())
            && tiering.audit.report(view.id(), self.audit, met_bytes, usage, must_keep_all(view))
        {
            mesh.ring_all();
        }
        let now = view.time.nanos();
        if usage.used > limit {
            self.next_look_nanos = 0;
        }
        if self.holds_writers(view) && now >= self.rung_nanos + POLL_NANOS {
            self.rung_nanos = now;
            mesh.ring_all();
        }
        if is_eager {
            tiering.tier.flush();
        }
        if is_eager && self.is_swept && self.swept_commands != counters.commands_processed {
            self.swept_commands = counters.commands_processed;
            self.is_swept = false;
        }
        let is_due = |spiller: &Spiller| {
            let mark = if spiller.progress + LAG_MAX < hand { low } else { limit - margin };
            let is_awake = now >= spiller.pause_ends_nanos;
            let is_audited = spiller.met_bytes.is_some() && !spiller.absent.has_gone_round();
            is_audited || (is_eager && !spiller.is_swept) || (is_awake && memory::counted() + excess > mark)
        };
        let Some(shard) = store.shard_mut().filter(|_| is_due(self) && tiering.tier.room() == Room::Enough) else { return false };
        let has_more = loop {
            let has_room = self.step(view, tiering, shard, locks);
            if !has_room || !is_due(self) || view.time.nanos() - now > SLICE_NANOS {
                break has_room && is_due(self);
            }
        };
        tiering.hand.fetch_max(self.progress, Relaxed);
        if is_eager {
            self.sweep.flush();
        }
        // The next command must not be charged for this time.
        self.revolution_nanos += view.time.stamp() - now;
        self.next_look_nanos = 0;
        has_more || (self.met_bytes.is_some() && self.absent.are_all_met())
    }

    /// The bytes by which the accounts other than the data exceed the headroom.
    fn excess_bytes(&mut self, view: &CoreView) -> u64 {
        if view.time.last_stamp() >= self.next_balance_nanos {
            let balances = Balances::read();
            let excess = balances.total().saturating_sub(balances.counted() + budget::headroom() + budget::lent());
            self.excess_bytes = excess.min(view.config().maxmemory / EXCESS_PART);
            self.next_balance_nanos = view.time.last_stamp() + POLL_NANOS;
        }
        self.excess_bytes
    }

    fn follow(&mut self, view: &CoreView, tiering: &Tiering) {
        let limits = tiering::limits(view.config(), must_keep_all(view));
        if self.limits.replace(limits) != Some(limits) {
            tiering.tier.set_limits(limits);
        }
    }

    /// Joins an audit that has begun, or leaves one that has made room before its end.
    fn follow_audit(&mut self, view: &CoreView, tiering: &Tiering) {
        match tiering.audit.under_way() {
            Some(number) if number != self.audit => {
                self.audit = number;
                self.met_bytes = Some(0);
                self.absent.begin_audit();
                self.begin_revolution();
            }
            None if self.met_bytes.is_some() => {
                self.met_bytes = None;
                self.set_rest(view, tiering, false);
            }
            _ => {}
        }
    }

    /// False if the tier has no room now.
    fn step(&mut self, view: &CoreView, tiering: &Tiering, shard: &mut Shard, locks: &ShardLocks) -> bool {
        let taking = match self.met_bytes {
            _ if view.config().tiering_eager => Taking::Eagerly,
            Some(_) => Taking::All,
            None => Taking::Cold,
        };
        let step = shard.spill_step(&mut self.sweep, &tiering.tier, taking, &|key| locks.is_wanted(key));
        self.has_appended = true;
        self.progress += REVOLUTION * step.visited as u64 / shard.key_count().max(step.visited).max(1) as u64;
        self.stored_bytes += step.stored_bytes;
        self.met_bytes = self.met_bytes.map(|bytes| bytes + (step.stored_bytes + step.kept_bytes) as u64);
        if let Some(was_worthwhile) = step.was_worthwhile {
            self.end_revolution(view, tiering, was_worthwhile);
            self.absent.end_revolution();
        }
        step.room == Room::Enough
    }

    fn begin_revolution(&mut self) {
        self.sweep.begin_anew();
        self.pause_ends_nanos = 0;
    }

    fn end_revolution(&mut self, view: &CoreView, tiering: &Tiering, was_worthwhile: bool) {
        let rest_nanos = (REST_FACTOR * std::mem::take(&mut self.revolution_nanos)).max(REST_NANOS_MIN);
        self.pause_ends_nanos = if was_worthwhile { 0 } else { view.time.nanos() + rest_nanos };
        let is_fruitless = std::mem::take(&mut self.stored_bytes) == 0 && was_worthwhile;
        self.fruitless = if is_fruitless { self.fruitless.saturating_add(1) } else { 0 };
        self.set_rest(view, tiering, !was_worthwhile || self.fruitless >= FRUITLESS_MAX);
        self.is_swept = true;
    }

    fn set_rest(&mut self, view: &CoreView, tiering: &Tiering, is_resting: bool) {
        self.is_resting = is_resting;
        tiering.audit.set_rest(view.id(), is_resting);
    }

    pub(crate) fn note_grant(&mut self, view: &CoreView, ticket: Ticket) {
        if view.settings().is_tiered {
            self.absent.note_grant(ticket);
        }
    }

    #[inline]
    pub(crate) fn note_release(&mut self, ticket: Ticket) {
        self.absent.note_release(ticket);
    }

    /// Puts a transaction's entries back. An audit stores their values at once, as the next transaction may take them again.
    #[inline]
    pub(crate) fn install(&mut self, view: &CoreView, shard: &mut Shard, returned: ReturnedEntries) {
        let (Some(met_bytes), Some(tiering)) = (&mut self.met_bytes, &view.node().tiering) else {
            return returned.install(shard);
        };
        let keys = Vec::from_iter(returned.entries.list.iter().map(|(db, entry)| (*db, KeyName::from(entry.key()))));
        returned.install(shard);
        for (db, name) in keys {
            *met_bytes += shard.spill_returned(&mut self.sweep, &tiering.tier, db, &name) as u64;
        }
    }

    /// Reads the stored values whose fields have expired, and removes these fields.
    fn expire_fields(&mut self, core: &mut Core, locks: &ShardLocks) {
        let Some((shard, reads)) = core.store.shard_and_reads().filter(|(shard, _)| shard.fetcher.has_overdue()) else { return };
        if self.overdue.get_or_insert_with(|| shard.fetch_overdue(reads)).are_done() {
            let may_expire = super::may_expire(&core.view, shard);
            shard.expire_overdue(core.view.now(), &|key| !may_expire || locks.is_wanted(key));
            self.overdue = shard.fetcher.has_overdue().then(|| shard.fetch_overdue(reads));
        }
    }

    /// Call this several times a second.
    pub(crate) fn maintain(&mut self, view: &CoreView) {
        let Some(tiering) = &view.node().tiering else { return };
        if !std::mem::take(&mut self.has_appended) {
            self.sweep.flush();
        }
        self.is_swept = false;
        if view.id() == ShardId::FIRST {
            tiering.tier.maintain();
            if tiering.tier.is_failing() && view.time.nanos() >= self.retried_nanos + RETRY_NANOS {
                self.retried_nanos = view.time.nanos();
                tiering.tier.retry_writes();
            }
        }
    }

    #[inline]
    pub(crate) fn outlook(&self) -> Outlook {
        Outlook::due_in(Duration::from_nanos(POLL_NANOS)).when(self.holds_writers)
    }
}
