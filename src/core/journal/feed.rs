//! A core's part of the next [place](crate::exchange::order): its effects with their ranks, on their way to the order.

use super::Journal;
use super::majority::count_uncommitted;
use crate::core::store::Store;
use crate::core::view::CoreView;
use crate::exchange::order::{Marker, Notice, PlaceNeed, PlacePart};
use crate::exchange::peers::ToPeers;
use kvheap::Account;
use kvreplication::merge::{EffectRun, Rank, RankedEffects, RunKind};
use kvshard::effects::{Effects, Hidden};
use kvshard::{Args, Shard, Spec};
use std::sync::atomic::Ordering;

#[derive(Default)]
pub(crate) struct Feed {
    /// The finished runs of the shard's effects, and the rank and kind of the run to which its next effects belong.
    runs: Vec<EffectRun>,
    rank: Rank,
    kind: RunKind,
    /// The rank that the core's further effects have, also while the shard is away.
    own_rank: Rank,
    part: PlacePart,
    /// The core has changed data since its last place with writes.
    has_writes: bool,
    /// The parts that have ended with a mark.
    marks_taken: u64,
    /// At a marker, a write was waiting here while later commands may have overtaken it, and that write has had no place since.
    was_overtaken: bool,
}

impl Journal {
    /// Gives the shard's further effects a rank. A shard that is away keeps the rank of the transaction that holds it.
    #[inline]
    pub(crate) fn begin_run(&mut self, store: &Store, rank: Rank, kind: RunKind) {
        self.feed.own_rank = rank;
        if let Some(shard) = store.shard() {
            self.end_run(shard.effects.len());
            self.feed.rank = rank;
            self.feed.kind = kind;
        }
    }

    #[inline]
    fn end_run(&mut self, end: usize) {
        let Feed { runs, rank, kind, .. } = &mut self.feed;
        if end > runs.last().map_or(0, |run| run.end) {
            Account::Log.within(|| runs.push(EffectRun { end, rank: *rank, kind: *kind }));
        }
    }

    /// Moves the shard's effects so far into the core's part. The open group of a running script or
    /// transaction stays in the shard: it must be written whole, and may still be rolled back.
    #[inline]
    pub(crate) fn seal(&mut self, view: &CoreView, store: &mut Store) {
        if let Some(shard) = store.shard_mut().filter(|shard| !shard.effects.is_empty()) {
            self.take_effects(view, shard);
        }
    }

    fn take_effects(&mut self, view: &CoreView, shard: &mut Shard) {
        let open = shard.effects.split_off_group();
        self.end_run(shard.effects.len());
        let mut runs = std::mem::take(&mut self.feed.runs);
        self.add_effects(view, &shard.effects, &runs);
        runs.clear();
        self.feed.runs = runs;
        shard.effects.clear();
        if let Some(open) = open {
            shard.effects = open;
        }
    }

    /// Adds effects to the core's part, behind the effects that are already sealed.
    pub(crate) fn add_effects(&mut self, view: &CoreView, effects: &Effects, runs: &[EffectRun]) {
        if effects.is_empty() {
            return;
        }
        let is_feeding = view.is_feeding();
        let _account = if is_feeding { Account::Replication } else { Account::Log }.enter();
        let is_change =
            runs.iter().any(|run| run.kind != RunKind::Undivided) && effects.hidden().any(|hidden| !hidden.from_files);
        self.feed.has_writes |= is_change;
        self.feed.part.is_for_files |= is_change;
        view.node().replication.queued_bytes.fetch_add(effects.total_bytes(), Ordering::Relaxed);
        if is_feeding && effects.hidden().any(|hidden| !hidden.from_replicas) {
            self.feed.part.written.extend(count_uncommitted(view, effects));
        }
        let effects = effects.copy(Hidden { from_files: false, from_replicas: !is_feeding });
        self.feed.part.effects.push(RankedEffects { core: view.id(), effects, runs: runs.to_vec() });
    }

    /// Adds the effects of a transaction that has locked its keys.
    pub(crate) fn add_transaction(&mut self, view: &CoreView, store: &mut Store, rank: Rank, effects: &Effects) {
        self.seal(view, store);
        self.add_effects(view, effects, &[EffectRun { end: effects.len(), rank, kind: RunKind::Locked }]);
        self.feed.has_writes = true;
    }

    /// Replicates a command that changes no key. `group`: see [`Call::effects`](crate::core::command::Call::effects).
    pub(crate) fn feed_command(
        &mut self,
        view: &CoreView,
        store: &mut Store,
        db: usize,
        spec: &'static Spec,
        args: Args<'_>,
        group: Option<&mut Effects>,
    ) {
        if !view.is_feeding() {
            return;
        }
        if let Some(effects) = group.or(store.shard_mut().map(|shard| &mut shard.effects)) {
            let from_files = std::mem::replace(&mut effects.hidden.from_files, true);
            effects.push(db, Some(spec), args.iter());
            effects.hidden.from_files = from_files;
        } else {
            let mut effects = Effects::default();
            effects.hidden.from_files = true;
            effects.push(db, Some(spec), args.iter());
            self.add_effects(view, &effects, &[EffectRun { end: 1, rank: self.feed.own_rank, kind: RunKind::OnShard }]);
        }
    }

    /// Sends a message to the peers thread, behind all changes that this core has seen. A caller that holds keys must not wait
    /// for the answer: those changes may wait for the keys.
    pub(crate) fn tell_peers(&mut self, view: &CoreView, store: &mut Store, message: ToPeers) {
        self.seal(view, store);
        view.node().replication.begin_to_serve();
        let PlacePart { effects, notices, .. } = &mut self.feed.part;
        if effects.is_empty() && notices.is_empty() && !self.feed.has_writes && view.node().order.is_fed() {
            view.node().replication.mailbox().tell_on(view.id(), message);
        } else {
            notices.push(Notice::ToPeers(message));
        }
    }

    /// Has the order act on `notice` after all changes that this core has seen.
    pub(crate) fn add_notice(&mut self, notice: Notice) {
        self.feed.part.notices.push(notice);
    }

    /// Makes the next replies wait for a commit, although there may be no effects.
    pub(crate) fn note_write(&mut self) {
        self.feed.has_writes = true;
    }

    /// Lets the notices in the core's part pass cores that are open. The caller holds all shards, and has to post before it
    /// releases them. False: there are no notices.
    pub(crate) fn note_barrier(&mut self) -> bool {
        self.feed.part.is_barrier |= !self.feed.part.notices.is_empty();
        self.feed.part.is_barrier
    }

    /// Whether such messages still wait for their marker.
    pub(crate) fn has_barrier(&self) -> bool {
        self.feed.part.is_barrier
    }

    /// How many parts have ended with a [`Notice::Mark`].
    pub(crate) fn marks_taken(&self) -> u64 {
        self.feed.marks_taken
    }

    /// Call this after [`Journal::seal`].
    pub(super) fn has_unplaced_writes(&self) -> bool {
        self.feed.has_writes
    }

    /// The kind of place that this core needs for its work since its last marker. `is_overtaken`: a write waits on this core
    /// while its client's later commands may have run on other cores.
    #[inline]
    pub(crate) fn need(&self, store: &Store, is_overtaken: bool) -> PlaceNeed {
        let Feed { part, has_writes, was_overtaken, .. } = &self.feed;
        let is_unsealed = store.shard().is_some_and(|shard| !shard.effects.is_empty() && !shard.effects.is_in_group());
        if *has_writes || is_unsealed || (*was_overtaken && !is_overtaken) {
            PlaceNeed::Writes
        } else if !part.effects.is_empty() || !part.notices.is_empty() {
            PlaceNeed::Messages
        } else {
            PlaceNeed::None
        }
    }

    /// Ends this core's part of a place. `is_overtaken`: as for [`Journal::need`].
    pub(crate) fn end_part(&mut self, view: &CoreView, store: &mut Store, marker: Marker, is_overtaken: bool) {
        self.seal(view, store);
        let feed = &mut self.feed;
        if marker.need == PlaceNeed::Writes {
            feed.has_writes = false;
            feed.was_overtaken = false;
        }
        feed.was_overtaken |= is_overtaken;
        let is_open = feed.was_overtaken || feed.has_writes;
        feed.marks_taken += feed.part.notices.iter().filter(|notice| matches!(notice, Notice::Mark(..))).count() as u64;
        self.parts.push((marker.place, PlacePart { is_open, ..std::mem::take(&mut feed.part) }));
    }
}
