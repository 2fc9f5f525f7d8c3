//! A core's part of the next [place](crate::exchange::commit): its effects with their ranks, on their way to the log and the order.

use super::Journal;
use super::commit::count_uncommitted;
use crate::core::store::Store;
use crate::core::view::CoreView;
use crate::exchange::Asker;
use crate::exchange::commit::{Marker, Notice, Outlets, PlaceNeed, PlacePart};
use crate::exchange::durability::Mark;
use crate::exchange::peers::ToPeers;
use crate::persistence::checkpoint::Checkpoint;
use crate::persistence::places::Trailer;
use kvheap::Account;
use kvreplication::merge::{EffectRun, Rank, RankedEffects, RunKind};
use kvshard::effects::Effects;
use kvshard::{Args, Shard, ShardId, Spec};
use std::sync::Arc;
use std::sync::atomic::Ordering;

#[derive(Default)]
pub(crate) struct Feed {
    /// The runs of the shard's effects that have ended, and what its further effects belong to.
    runs: Vec<EffectRun>,
    rank: Rank,
    kind: RunKind,
    /// The rank that the core's further effects have, also while the shard is away.
    own_rank: Rank,
    part: PlacePart,
    /// The core has changed data since its last place with writes.
    has_writes: bool,
    /// It goes into the log behind the next trailer.
    mark: Option<(Arc<Mark>, Option<Checkpoint>)>,
    marks_taken: u64,
    /// Whether the core was open at its last marker, and at its last trailer.
    was_open: bool,
    was_open_in_log: bool,
    /// The parts that the order has yet to get, with their places.
    ended: Vec<(u64, PlacePart)>,
}

/// How many commands wait on a core whose successors may have run elsewhere, and how many of them may write.
#[derive(Clone, Copy, Default)]
pub(crate) struct Overtaken {
    pub all: usize,
    pub writes: usize,
}

impl Journal {
    /// Gives the shard's further effects a rank. A shard that is away keeps the rank of the work that has it.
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

    /// Moves the shard's effects so far to the log and into the core's part. The open group of a running script or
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
        shard.effects.keep_for_files();
        self.feed.has_writes |= !shard.effects.is_empty();
        self.log.append(view.now(), &mut shard.effects);
        if let Some(open) = open {
            shard.effects = open;
        }
    }

    /// Adds effects for the stream, behind those that are sealed.
    pub(crate) fn add_effects(&mut self, view: &CoreView, effects: &Effects, runs: &[EffectRun]) {
        if !view.is_feeding() {
            return;
        }
        let _account = Account::Replication.enter();
        let mut ranked = RankedEffects { core: view.id(), effects: effects.for_replicas(), runs: runs.to_vec() };
        if ranked.effects.len() < effects.len() {
            for run in &mut ranked.runs {
                run.end = effects.count_for_replicas(run.end);
            }
        }
        if !ranked.effects.is_empty() {
            view.node().replication.queued_bytes.fetch_add(ranked.effects.total_bytes(), Ordering::Relaxed);
            self.feed.part.written.extend(count_uncommitted(view, &ranked.effects));
            self.feed.part.effects.push(ranked);
        }
    }

    /// Adds a transaction's undivided effects for the stream.
    pub(crate) fn add_transaction(&mut self, view: &CoreView, store: &mut Store, rank: Rank, effects: &Effects) {
        self.seal(view, store);
        self.add_effects(view, effects, &[EffectRun { end: effects.len(), rank, kind: RunKind::Locked }]);
        self.feed.has_writes = true;
    }

    /// Logs what a transaction has done to this core's keys.
    pub(crate) fn log_transaction(&mut self, view: &CoreView, store: &mut Store, effects: &Effects) {
        self.seal(view, store);
        self.log.append_transaction(view.now(), effects);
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
            effects.push(db, Some(spec), args.iter());
            self.add_effects(view, &effects, &[EffectRun { end: 1, rank: self.feed.own_rank, kind: RunKind::OnShard }]);
        }
    }

    /// Sends a message to the peers thread, behind all changes that this core has seen. Whoever holds keys must not wait for an
    /// answer to it: those changes may wait for the keys.
    pub(crate) fn tell_peers(&mut self, view: &CoreView, store: &mut Store, message: ToPeers) {
        self.seal(view, store);
        view.node().replication.begin_to_serve();
        let PlacePart { effects, notices, .. } = &mut self.feed.part;
        if effects.is_empty() && notices.is_empty() && !self.feed.has_writes && view.node().order.is_fed() {
            let mailbox = view.node().replication.mailbox();
            if mailbox.queue(message) {
                mailbox.relay(view.id());
            }
        } else {
            notices.push(Notice::ToPeers(message));
        }
    }

    pub(crate) fn seal_backup(&mut self, asker: Asker) {
        self.feed.part.notices.push(Notice::SealBackup(asker));
    }

    /// Makes the next replies wait for a commit, although there may be no effects.
    pub(crate) fn note_write(&mut self) {
        self.feed.has_writes = true;
    }

    /// Lets the messages so far pass open cores. The caller holds all shards, and has to post before it releases them. False:
    /// there are no messages.
    pub(crate) fn note_barrier(&mut self) -> bool {
        self.feed.part.is_barrier |= !self.feed.part.notices.is_empty();
        self.feed.part.is_barrier
    }

    /// Whether such messages still wait for their marker.
    pub(crate) fn has_barrier(&self) -> bool {
        self.feed.part.is_barrier
    }

    /// Places a mark behind this core's part of the place that is being handled.
    pub(crate) fn mark_at_marker(&mut self, mark: Arc<Mark>, checkpoint: Option<Checkpoint>) {
        self.feed.mark = Some((mark, checkpoint));
    }

    /// How many such marks are in the log.
    pub(crate) fn marks_taken(&self) -> u64 {
        self.feed.marks_taken
    }

    /// The place that this core needs for what it has done since its last marker.
    #[inline]
    pub(crate) fn need(&self, store: &Store, overtaken: Overtaken) -> PlaceNeed {
        let Feed { part, has_writes, was_open, was_open_in_log, .. } = &self.feed;
        let is_unsealed = store.shard().is_some_and(|shard| !shard.effects.is_empty() && !shard.effects.is_in_group());
        if *has_writes || is_unsealed || (*was_open_in_log && overtaken.writes == 0) {
            PlaceNeed::Writes
        } else if !part.effects.is_empty() || !part.notices.is_empty() || (*was_open && overtaken.all == 0) {
            PlaceNeed::Reads
        } else {
            PlaceNeed::None
        }
    }

    /// Ends this core's part of a place.
    pub(crate) fn end_part(&mut self, view: &CoreView, store: &mut Store, marker: Marker, overtaken: Overtaken) {
        self.seal(view, store);
        let feed = &mut self.feed;
        if marker.need == PlaceNeed::Writes {
            feed.has_writes = false;
            feed.was_open_in_log = overtaken.writes > 0;
        }
        feed.was_open = overtaken.all > 0 || feed.has_writes || feed.was_open_in_log;
        self.log.end_part(marker.place, marker.trailer.map(|trailer| Trailer { is_open: feed.was_open_in_log, ..trailer }));
        let log_end = self.log.end().filter(|_| !feed.has_writes);
        let part = PlacePart { is_open: feed.was_open, log_end, ..std::mem::take(&mut feed.part) };
        feed.ended.push((marker.place, part));
        if let Some((mark, checkpoint)) = feed.mark.take() {
            feed.marks_taken += 1;
            self.mark_log(view, store, &mark, checkpoint);
        }
    }

    /// Whether the order has yet to hear of parts, or of writes.
    #[inline]
    pub(crate) fn has_news(&self) -> bool {
        !self.feed.ended.is_empty() || self.log.has_written_parts()
    }

    /// Gives the order this core's parts, and tells it which are written. Returns the cores to wake.
    #[inline]
    pub(crate) fn deliver(&mut self, view: &CoreView) -> Vec<ShardId> {
        let mut woken = Vec::new();
        if self.has_news() {
            let node = view.node();
            let outlets = Outlets { replication: &node.replication, coordinator: &node.to_coordinator };
            node.order.deliver(view.id(), self.feed.ended.drain(..), self.log.take_written_parts(), outlets, &mut woken);
        }
        woken
    }
}
