//! A transaction's effects on their way to the log and the replication stream.
//!
//! Replicas get the effects undivided, in the order of the commands. Each segment of the log gets the effects on its own keys. All
//! have the place of the post that releases the keys, so a crash leaves all or none.

use crate::core::view::CoreView;
use kvshard::effects::Hidden;
use kvshard::split::Parts;
use kvshard::{Effects, Shard, ShardId};
use std::sync::Arc;

/// The effects of a transaction, or of a group.
#[derive(Default)]
pub(crate) struct TxnLog {
    /// All effects. `None`: there are no replicas, and the log has `parts`.
    whole: Option<Effects>,
    /// The effects by shard. `None`: `whole` goes to the first segment, if anything is logged. That is the only segment, or a new
    /// one and thus loaded after all older ones, as effects without keys (FLUSHALL) require.
    parts: Option<Divided>,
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
    pub(crate) fn new(is_feeding: bool, is_divided: bool) -> Self {
        let whole = (is_feeding || !is_divided).then(Effects::default);
        let parts = is_divided.then(Divided::default);
        TxnLog { whole, parts, ..TxnLog::default() }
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

/// What a finished transaction leaves.
#[derive(Default)]
pub(crate) struct Recorded {
    /// For the replication stream.
    pub whole: Option<Arc<Effects>>,
    /// For the segments, by shard.
    pub parts: Vec<(ShardId, Arc<Effects>)>,
}

impl TxnLog {
    pub(crate) fn finish(self, view: &CoreView) -> Recorded {
        let whole = self.whole.filter(|whole| !whole.is_empty()).map(Arc::new);
        let mut parts = match self.parts {
            _ if !view.is_logging() => Vec::new(),
            Some(divided) => divided.parts.into_iter().map(|(shard, part)| (shard, for_file(part))).collect(),
            None => {
                let for_file =
                    |whole: &Arc<Effects>| whole.without(|hidden| hidden.from_files).map_or_else(|| whole.clone(), Arc::new);
                whole.iter().map(|whole| (ShardId::FIRST, for_file(whole))).collect()
            }
        };
        parts.retain(|(_, part)| !part.is_empty());
        Recorded { whole: whole.filter(|_| view.is_feeding()), parts }
    }
}

fn for_file(mut part: Effects) -> Arc<Effects> {
    part.end();
    part.keep_for_files();
    Arc::new(part)
}
