//! A transaction's effects on their way to the log and the replication stream.
//!
//! Replicas get the effects undivided, in the order of the commands. Each segment of the log gets the effects on its own keys.
//! If several segments get a block, the first names all others, and each of these names the first: a start can thus tell whether all
//! have survived.

use crate::core::journal::Journal;
use crate::core::store::Store;
use crate::core::view::CoreView;
use crate::dispatch::mesh::transfer::Logged;
use crate::exchange::commit::CommitLatch;
use crate::exchange::durability::LogEnd;
use crate::persistence::spanning::{self, Redundancy, SegmentPart, SegmentSeq};
use kvreplication::encoded::Encoded;
use kvshard::effects::Hidden;
use kvshard::split::Parts;
use kvshard::{Effects, Shard, ShardId};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The effects of a transaction, or of a group.
#[derive(Default)]
pub(crate) struct TxnLog {
    /// All effects. `None`: there are no replicas, and the log has `parts`.
    whole: Option<Effects>,
    /// The effects by shard. `None`: `whole` goes to the first segment, if anything is logged. That is the only segment, or a new
    /// one and thus loaded after all older ones, as effects without keys (FLUSHALL) require.
    parts: Option<Divided>,
    /// The shards' logs at the time that the transaction read their data.
    seen: Vec<(ShardId, LogEnd)>,
    /// If the transaction starts new segments and depends on the data that it read (SWAPDB): the old segments, to which
    /// `seen` refers. Otherwise empty.
    before: Option<Arc<[SegmentSeq]>>,
    /// Groups that have begun and not ended.
    open_groups: usize,
}

/// The effects of the shards that have any. Each part is one open group.
#[derive(Default)]
struct Divided {
    parts: Vec<(ShardId, Effects)>,
    hidden: Hidden,
}

impl Parts for Divided {
    fn of(&mut self, shard: ShardId) -> &mut Effects {
        let at = self.parts.binary_search_by_key(&shard, |(shard, _)| *shard).unwrap_or_else(|at| {
            self.parts.insert(at, (shard, Effects::default()));
            self.parts[at].1.begin();
            at
        });
        let part = &mut self.parts[at].1;
        part.hidden = self.hidden;
        part
    }
}

/// The state of a [`TxnLog`] to which a script can be rolled back: the number of effects, undivided and by shard.
#[derive(Default)]
pub(crate) struct Savepoint(usize, Vec<(ShardId, usize)>);

impl TxnLog {
    /// `is_divided`: each effect is logged in the segment of its key's shard.
    pub(crate) fn new(seen: Vec<(ShardId, LogEnd)>, is_feeding: bool, is_divided: bool) -> Self {
        let whole = (is_feeding || !is_divided).then(Effects::default);
        let parts = is_divided.then(Divided::default);
        TxnLog { whole, parts, seen, ..TxnLog::default() }
    }

    /// For effects that the shards have divided themselves: see [`TxnLog::add_part`].
    pub(crate) fn with_whole(whole: Option<Effects>) -> Self {
        TxnLog { whole, parts: Some(Divided::default()), ..TxnLog::default() }
    }

    pub(crate) fn add_part(&mut self, shard: ShardId, seen: LogEnd, mut effects: Effects) {
        self.seen.push((shard, seen));
        effects.begin();
        *self.parts.get_or_insert_default().of(shard) = effects;
    }

    /// Records that the transaction starts new segments and depends on the final contents of the segments `before`.
    pub(crate) fn begins_after(&mut self, before: Arc<[SegmentSeq]>) {
        self.before = Some(before);
    }

    /// The shards on which the transaction may have seen changes that were not durable.
    pub(crate) fn pending_shards(&self) -> Vec<ShardId> {
        self.seen.iter().filter(|(_, end)| end.is_pending).map(|(shard, _)| *shard).collect()
    }

    /// The segment of each of the transaction's shards, and its length in bytes when the shard was granted.
    pub(crate) fn ends(&self, view: &CoreView) -> Vec<(SegmentSeq, u64)> {
        let segments = view.node().persistence.segments();
        self.seen.iter().map(|(shard, end)| (segments[*shard], end.bytes)).collect()
    }

    /// Encodes the effects for the replication stream.
    pub(crate) fn encoded(&self) -> Option<Encoded> {
        Encoded::groups(self.whole.as_ref()?)
    }

    /// Starts a group of the undivided effects, which lasts until [`TxnLog::end`].
    pub(crate) fn begin(&mut self) {
        self.open_groups += 1;
        self.whole.iter_mut().for_each(Effects::begin);
    }

    pub(crate) fn end(&mut self) {
        self.open_groups = self.open_groups.saturating_sub(1);
        self.whole.iter_mut().for_each(Effects::end);
    }

    /// Stops dividing the effects, because the transaction has got new segments on its way.
    pub(crate) fn join_parts(&mut self) {
        let Some(Divided { parts, .. }) = self.parts.take().filter(|_| self.whole.is_none()) else { return };
        // No two parts have a key in common, so their order does not matter.
        let whole = self.whole.insert(Effects::default());
        (0..self.open_groups).for_each(|_| whole.begin());
        for (_, mut part) in parts {
            part.end();
            part.keep_for_files();
            whole.extend(&part);
        }
    }

    pub(crate) fn savepoint(&self) -> Savepoint {
        let parts = self.parts.iter().flat_map(|divided| &divided.parts).map(|(shard, part)| (*shard, part.len()));
        Savepoint(self.whole.as_ref().map_or(0, Effects::len), parts.collect())
    }

    pub(crate) fn roll_back(&mut self, Savepoint(whole, parts): &Savepoint) {
        self.whole.iter_mut().for_each(|effects| effects.truncate(*whole));
        for (shard, part) in self.parts.iter_mut().flat_map(|divided| &mut divided.parts) {
            part.truncate(parts.iter().find(|(known, _)| known == shard).map_or(0, |(_, len)| *len));
        }
    }

    /// Sets which destinations must not receive the effects that follow.
    pub(crate) fn hide(&mut self, hidden: Hidden) {
        self.whole.iter_mut().for_each(|whole| whole.hidden = hidden);
        self.parts.iter_mut().for_each(|divided| divided.hidden = hidden);
    }

    /// The effects to which commands without keys are added. These are for replicas, or the transaction has new segments.
    pub(crate) fn whole(&mut self) -> Option<&mut Effects> {
        self.whole.as_mut()
    }

    /// Takes the effects of the command that has just run in a scratch shard.
    pub(crate) fn take_from_scratch(&mut self, scratch: &mut Shard) {
        self.whole.iter_mut().for_each(|whole| whole.extend(&scratch.effects));
        match &mut self.parts {
            Some(divided) => scratch.split_effects(divided),
            None => scratch.effects.clear(),
        }
        scratch.effects_by_key = None;
    }

    /// Takes the effects of the command that has just run on shard `id`, which the transaction holds whole.
    pub(crate) fn take_from_shard(&mut self, id: ShardId, shard: &mut Shard) {
        if shard.effects.is_empty() {
            return;
        }
        let has_keyless = || shard.effects.iter().any(|effect| effect.is_keyless());
        debug_assert!(self.parts.is_none() || !has_keyless(), "a change without keys is logged in new segments");
        match &mut self.whole {
            // Every shard records the same effect without keys; it is kept once.
            Some(whole) if id > ShardId::FIRST && has_keyless() => {
                shard.effects.iter().filter(|effect| !effect.is_keyless()).for_each(|effect| whole.push_effect(effect));
            }
            Some(whole) => whole.extend(&shard.effects),
            None => {}
        }
        self.parts.iter_mut().for_each(|divided| divided.of(id).extend(&shard.effects));
        shard.effects.clear();
    }
}

/// Converts a transaction's effects into the form in which its shards log them; `None` if there is nothing to log. Call this
/// while its locks are held, so that transactions that share a key get increasing ids in execution order.
pub(crate) fn logged(view: &CoreView, log: TxnLog) -> Option<Logged> {
    if !view.is_logging() {
        return None;
    }
    let is_divided = log.parts.is_some();
    // These shards get a block even without effects. The transaction must not outlive the changes that it has seen, and no write in
    // new segments must outlive the transaction that has begun them.
    let witnesses = if is_divided { log.pending_shards() } else { ShardId::all(view.hasher().shards().into()).collect() };
    let TxnLog { whole, parts, seen, before, .. } = log;
    let mut parts =
        parts.map_or_else(|| whole.map(|whole| (ShardId::FIRST, whole)).into_iter().collect(), |divided| divided.parts);
    parts.retain_mut(|(_, effects)| {
        if is_divided {
            effects.end();
        }
        effects.keep_for_files();
        !effects.is_empty()
    });
    if parts.is_empty() {
        return None;
    }
    for shard in witnesses {
        if let Err(at) = parts.binary_search_by_key(&shard, |(shard, _)| *shard) {
            parts.insert(at, (shard, Effects::default()));
        }
    }
    let persistence = &view.node().persistence;
    let segments = persistence.segments();
    let seen = |shard: ShardId| seen.iter().find(|(of, _)| *of == shard).map(|(_, end)| *end).unwrap_or_default();
    let written_bytes = |end: LogEnd| if is_divided && !end.is_pending { end.bytes } else { 0 };
    let shards: Vec<_> = parts.iter().map(|(shard, _)| *shard).collect();
    let parts = parts.into_iter().map(|(shard, effects)| (segments[shard], written_bytes(seen(shard)), effects));
    let before = before.iter().flat_map(|before| before.iter().enumerate());
    let before = before.map(|(shard, &segment)| (segment, seen(ShardId::at(shard)).bytes, Effects::default()));
    Some(Logged {
        id: spanning::OperationId(persistence.next_operation.fetch_add(1, Ordering::Relaxed)),
        parts: parts.chain(before).collect(),
        latch: (shards.len() > 1).then(|| CommitLatch::new(shards.len())),
        shards,
        redundancy: if is_divided { Redundancy::None } else { Redundancy::Full },
    })
}

/// Appends this shard's part of a transaction to the log, after the shard's earlier effects.
pub(crate) fn log_record(view: &CoreView, store: &mut Store, journal: &mut Journal, logged: &Logged) {
    journal.seal(view, store);
    let parts = logged.parts.iter().map(|(segment, seen_bytes, effects)| SegmentPart {
        segment: *segment,
        seen_bytes: *seen_bytes,
        effects,
    });
    let parts: Vec<SegmentPart<'_>> = parts.collect();
    journal
        .log
        .append_operation(view.now(), &spanning::Operation { id: logged.id, parts: &parts, redundancy: logged.redundancy });
    logged.latch.iter().for_each(|latch| journal.log.await_commit(latch.clone()));
}
