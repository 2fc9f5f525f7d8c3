//! A transaction's effects on their way to the log and the replication stream.
//!
//! Replicas get the effects undivided, in the order of the commands. Each segment of the log gets the effects on its own keys.
//! The origin core's segment also *anchors* the transaction: it records the effects on all other segments, from which a start
//! completes them after a crash. The other segments only refer to the anchor, so the effects are written twice at most, however many
//! shards there are. A reference must never be on disk without its anchor; where the origin core cannot make sure of that, each
//! segment gets the full record.

use crate::core::Core;
use crate::dispatch::mesh::transfer::{LogRecord, Logged};
use crate::persistence::spanning::{self, SegmentPart, SegmentSeq};
use crate::replication::encoded::Encoded;
use kvshard::effects::Hidden;
use kvshard::split::Parts;
use kvshard::{Effects, Shard, ShardId};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Effects on a single other shard that are longer than this get no anchor; the reply waits for that shard's log instead. Short in
/// tests, so that the simulated node has such effects.
pub const ANCHORED_BYTES_MAX: usize = if cfg!(test) { 40 } else { 512 << 10 };
/// The effects of a transaction, or of a group.
#[derive(Default)]
pub struct TxnLog {
    /// All effects. `None`: there are no replicas, and the log has `parts`.
    whole: Option<Effects>,
    /// The effects by shard. `None`: `whole` goes to the first segment, if anything is logged. That is the only segment, or a new
    /// one and thus loaded after all older ones, as effects without keys (FLUSHALL) require.
    parts: Option<Divided>,
    /// Shards with the length in bytes of their segments at the time that the transaction read their data.
    seen_bytes: Vec<(ShardId, u64)>,
    /// If the transaction starts new segments and depends on the data that it read (SWAPDB): the old segments, to which
    /// `seen_bytes` refers. Otherwise empty.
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
pub struct Savepoint(usize, Vec<(ShardId, usize)>);

impl TxnLog {
    /// `is_divided`: each effect is logged in the segment of its key's shard.
    pub fn new(seen_bytes: Vec<(ShardId, u64)>, is_feeding: bool, is_divided: bool) -> Self {
        let (whole, parts) = ((is_feeding || !is_divided).then(Effects::default), is_divided.then(Divided::default));
        TxnLog { whole, parts, seen_bytes, ..TxnLog::default() }
    }

    /// For effects that the shards have divided themselves: see [`TxnLog::add_part`].
    pub fn with_whole(whole: Option<Effects>) -> Self {
        TxnLog { whole, parts: Some(Divided::default()), ..TxnLog::default() }
    }

    pub fn add_part(&mut self, shard: ShardId, seen_bytes: u64, mut effects: Effects) {
        self.seen_bytes.push((shard, seen_bytes));
        effects.begin();
        *self.parts.get_or_insert_default().of(shard) = effects;
    }

    /// Records that the transaction starts new segments and depends on the final contents of the segments `before`.
    pub fn begins_after(&mut self, before: Arc<[SegmentSeq]>) {
        self.before = Some(before);
    }

    /// Encodes the effects for the replication stream.
    pub fn encoded(&self) -> Option<Encoded> {
        Encoded::groups(self.whole.as_ref()?)
    }

    /// Starts a group of the undivided effects, which lasts until [`TxnLog::end`].
    pub fn begin(&mut self) {
        self.open_groups += 1;
        self.whole.iter_mut().for_each(Effects::begin);
    }

    pub fn end(&mut self) {
        self.open_groups = self.open_groups.saturating_sub(1);
        self.whole.iter_mut().for_each(Effects::end);
    }

    /// Stops dividing the effects, because the transaction has got new segments on its way.
    pub fn join_parts(&mut self) {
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

    pub fn savepoint(&self) -> Savepoint {
        let parts = self.parts.iter().flat_map(|divided| &divided.parts).map(|(shard, part)| (*shard, part.len()));
        Savepoint(self.whole.as_ref().map_or(0, Effects::len), parts.collect())
    }

    pub fn roll_back(&mut self, Savepoint(whole, parts): &Savepoint) {
        self.whole.iter_mut().for_each(|effects| effects.truncate(*whole));
        for (shard, part) in self.parts.iter_mut().flat_map(|divided| &mut divided.parts) {
            part.truncate(parts.iter().find(|(known, _)| known == shard).map_or(0, |(_, len)| *len));
        }
    }

    /// Sets which destinations must not receive the effects that follow.
    pub fn hide(&mut self, hidden: Hidden) {
        self.whole.iter_mut().for_each(|whole| whole.hidden = hidden);
        self.parts.iter_mut().for_each(|divided| divided.hidden = hidden);
    }

    /// The effects to which commands without keys are added. These are for replicas, or the transaction has new segments.
    pub fn whole(&mut self) -> Option<&mut Effects> {
        self.whole.as_mut()
    }

    /// Takes the effects of the command that has just run in a scratch shard.
    pub fn take_from_scratch(&mut self, scratch: &mut Shard) {
        self.whole.iter_mut().for_each(|whole| whole.extend(&scratch.effects));
        match &mut self.parts {
            Some(divided) => scratch.split_effects(divided),
            None => scratch.effects.clear(),
        }
    }

    /// Takes the effects of the command that has just run on shard `id`, which the transaction holds whole.
    pub fn take_from_shard(&mut self, id: ShardId, shard: &mut Shard) {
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
pub fn logged(core: &Core, TxnLog { whole, parts, seen_bytes, before, .. }: TxnLog) -> Option<Logged> {
    if !core.is_logging() {
        return None;
    }
    let (own, is_divided) = (core.id, parts.is_some());
    let mut parts =
        parts.map_or_else(|| whole.map(|whole| (ShardId::FIRST, whole)).into_iter().collect(), |divided| divided.parts);
    parts.retain_mut(|(_, effects)| {
        if is_divided {
            effects.end();
        }
        effects.keep_for_files();
        !effects.is_empty()
    });
    let is_long = |effects: &Effects| effects.iter().map(|effect| effect.resp.len()).sum::<usize>() > ANCHORED_BYTES_MAX;
    let is_merged = core.hasher.is_merged();
    let is_only_copy = match &parts[..] {
        [] => return None,
        [(shard, effects)] => *shard != own && (is_merged || (is_divided && is_long(effects))),
        _ => false,
    };
    let persistence = &core.node.persistence;
    let segments = persistence.segments();
    // New segments all record that the transaction exists, so that no later write is durable without it.
    let recording =
        if is_divided { own.index()..own.index() + usize::from(!is_only_copy) } else { 1..core.hasher.shards().into() };
    for shard in recording.map(ShardId::at) {
        if let Err(at) = parts.binary_search_by_key(&shard, |(shard, _)| *shard) {
            parts.insert(at, (shard, Effects::default()));
        }
    }
    let seen = |shard: ShardId| seen_bytes.iter().find(|(of, _)| *of == shard).map_or(0, |(_, bytes)| *bytes);
    let shards = parts.iter().map(|(shard, _)| *shard).collect();
    let parts = parts
        .into_iter()
        .map(|(shard, effects)| (segments[shard], if is_divided && !effects.is_empty() { seen(shard) } else { 0 }, effects));
    let before = before.iter().flat_map(|before| before.iter().enumerate());
    let before = before.map(|(shard, &segment)| (segment, seen(ShardId::at(shard)), Effects::default()));
    // This core's shard may not be back yet from a transaction that started new segments; until it is, this core writes to its
    // old segment.
    let is_anchored = is_divided && !is_only_copy;
    let outgoing = core.log.segment().filter(|&segment| is_anchored && segment != segments[own]);
    let has_anchor = is_anchored && core.log.segment() == Some(segments[own]);
    let parts = parts.chain(before).chain(outgoing.map(|segment| (segment, 0, Effects::default()))).collect();
    let id = spanning::OperationId(persistence.next_operation.fetch_add(1, Ordering::Relaxed));
    Some(Logged { id, parts, shards, is_only_copy, has_anchor })
}

/// Appends this shard's part of a transaction to the log, after the shard's earlier effects.
pub fn log_record(core: &mut Core, LogRecord { logged, anchor }: &LogRecord) {
    core.seal();
    let (own, nothing) = (core.log.segment(), Effects::default());
    let parts = logged.parts.iter().filter(|(segment, ..)| anchor.is_none() || Some(*segment) == own);
    let parts = parts.map(|(segment, seen_bytes, effects)| SegmentPart { segment: *segment, seen_bytes: *seen_bytes, effects });
    let anchor = anchor.map(|(segment, seen_bytes)| SegmentPart { segment, seen_bytes, effects: &nothing });
    let parts: Vec<SegmentPart<'_>> = parts.chain(anchor).collect();
    core.log.append_operation(core.now, &spanning::Operation { id: logged.id, parts: &parts });
}
