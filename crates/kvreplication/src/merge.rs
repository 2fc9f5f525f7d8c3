//! Merges the effects of several shards into the one order of the log and the stream.
//!
//! Shards run their work side by side, and work that waits is overtaken by work on other keys. So each run of effects carries the
//! [`Rank`] that its work got when it was posted, and the stream has the runs by rank: a pipeline's commands stand as they were sent.
//!
//! A command can also change keys that it has not locked, by evicting them or by serving a blocked client. Its rank says nothing about
//! those, so the ranks may reverse two changes of a key. Moving one of them would reverse others, or a pipeline. Instead the two, and
//! everything that ranks between them, become one transaction, whose effects stand in the order of their execution:
//!
//! ```text
//! executed   SET b (9)   DEL b (7)   SET a (8)   SET c (10)
//! stream     MULTI   SET b   DEL b   SET a   EXEC   SET c
//! ```
//!
//! So each key's changes keep their order whatever the ranks are, and a reader of the stream sees only prefixes of the order of ranks.
//!
//! The cost is a merge or sort of runs that are nearly in order, one pass over the keys if any run is out of order, and one copy of
//! the effects.

use crate::encoded::Encoded;
use ahash::AHashMap;
use kvshard::ShardId;
use kvshard::effects::{Effect, Effects, Hidden, KeyFinder};
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::ops::Range;

/// The position of a command in the order of all commands.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Rank {
    /// The number of the post that has brought the work, among all posts of the node.
    pub post: u64,
    /// The transaction within the post, and the command within the transaction.
    pub txn: u32,
    pub command: u32,
}

impl Rank {
    /// The rank after all commands of this transaction, and before the next transaction.
    #[inline]
    pub fn end(self) -> Rank {
        Rank { command: u32::MAX, ..self }
    }

    /// Raises this rank, which is a transaction's [end](Rank::end), to the end of the transaction of `other`. Never lowers it.
    #[inline]
    pub fn advance_past(&mut self, other: Rank) {
        if (other.post, other.txn) >= (self.post, self.txn) {
            *self = other.end();
        }
    }
}

/// The kind of work that has produced a run of effects.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub enum RunKind {
    /// Commands and transactions that have run on one shard.
    #[default]
    OnShard,
    /// Transactions that have locked their keys, and run on their origin core.
    Locked,
    /// One shard's fragment of a command. The fragments of a transaction become one group.
    Fragment,
    /// A command as its client has sent it. It replaces its fragments if their effects are only the fragments themselves.
    Undivided,
}

/// Consecutive effects of one rank.
#[derive(Clone, Copy, Debug)]
pub struct EffectRun {
    /// The number of effects up to the run's end.
    pub end: usize,
    pub rank: Rank,
    pub kind: RunKind,
}

/// Effects of one core, in the order in which it has made them.
pub struct RankedEffects {
    pub core: ShardId,
    pub effects: Effects,
    /// The runs into which `effects` is divided; each effect is in one.
    pub runs: Vec<EffectRun>,
}

impl RankedEffects {
    fn without(&self, is_hidden: impl Fn(Hidden) -> bool) -> RankedEffects {
        let mut hidden = self.effects.hidden();
        let mut runs = self.runs.clone();
        let mut start = 0;
        let mut shown = 0;
        for run in &mut runs {
            shown += hidden.by_ref().take(run.end - start).filter(|hidden| !is_hidden(*hidden)).count();
            start = std::mem::replace(&mut run.end, shown);
        }
        let effects = self.effects.without(is_hidden).unwrap_or_else(|| self.effects.copy(Hidden::default()));
        RankedEffects { core: self.core, effects, runs }
    }
}

/// A group of effects, or a fragment.
struct Unit {
    rank: Rank,
    kind: RunKind,
    /// The unit's range in the list of all effects. That list has each key's changes in the order of their execution.
    effects: Range<usize>,
    /// The highest rank among the changes to this unit's keys that were executed before the unit.
    follows: Rank,
}

impl Unit {
    /// Whether sorting by rank would put this unit ahead of an earlier change of one of its keys.
    fn is_reversed(&self) -> bool {
        self.follows > self.rank
    }

    fn is_part(&self) -> bool {
        matches!(self.kind, RunKind::Fragment | RunKind::Undivided)
    }

    fn has_transaction_of(&self, other: &Unit) -> bool {
        self.is_part() && other.is_part() && (self.rank.post, self.rank.txn) == (other.rank.post, other.rank.txn)
    }
}

/// Like [`merge`], but leaves out the effects for which `is_hidden` holds.
pub fn merge_without(all: &[RankedEffects], is_hidden: impl Fn(Hidden) -> bool + Copy) -> Vec<Encoded> {
    let hidden = || all.iter().flat_map(|ranked| ranked.effects.hidden());
    if hidden().all(is_hidden) {
        Vec::new()
    } else if hidden().any(is_hidden) {
        merge(&Vec::from_iter(all.iter().map(|ranked| ranked.without(is_hidden))))
    } else {
        merge(all)
    }
}

/// The stream's bytes for `all`, in which each key's changes are in the order of their execution.
pub fn merge(all: &[RankedEffects]) -> Vec<Encoded> {
    let bytes = all.iter().map(|ranked| ranked.effects.logged_len()).sum();
    let is_in_order = is_in_order(all);
    if is_in_order && all.iter().flat_map(|ranked| &ranked.runs).all(|run| run.kind == RunKind::OnShard) {
        return Encoded::batches(by_rank(all), bytes);
    }
    let mut flat = Vec::with_capacity(all.iter().map(|ranked| ranked.effects.len()).sum());
    flat.extend(all.iter().flat_map(|ranked| ranked.effects.iter()));
    let mut units = units(all, &flat);
    if !is_in_order {
        note_earlier_changes(&mut units, &flat);
    }
    units.sort_by_key(|unit| unit.rank);
    let mut merged = Vec::with_capacity(flat.len());
    let mut rest = &mut units[..];
    while let Some(group) = rest.split_off_mut(..group_len(rest)).filter(|group| !group.is_empty()) {
        let first = merged.len();
        add_group(group, &flat, &mut merged);
        for (nth, effect) in merged[first..].iter_mut().enumerate() {
            effect.opens_group = nth == 0;
        }
    }
    Encoded::batches(merged.into_iter(), bytes)
}

/// Interleaves effects that are in order on each core. Runs of one rank keep the order of `all`.
fn by_rank(all: &[RankedEffects]) -> impl Iterator<Item = Effect<'_>> {
    let mut effects = Vec::from_iter(all.iter().map(|ranked| ranked.effects.iter()));
    let first_run = |(source, ranked): (usize, &RankedEffects)| Some(Reverse((ranked.runs.first()?.rank, source, 0)));
    let mut next_runs = BinaryHeap::from_iter(all.iter().enumerate().filter_map(first_run));
    let sources = std::iter::from_fn(move || {
        let mut first = next_runs.peek_mut()?;
        let Reverse((_, source, at)) = *first;
        let runs = &all[source].runs;
        match runs.get(at + 1) {
            Some(next) => *first = Reverse((next.rank, source, at + 1)),
            None => _ = PeekMut::pop(first),
        }
        Some(std::iter::repeat_n(source, runs[at].end - runs[..at].last().map_or(0, |before| before.end)))
    });
    sources.flatten().map_while(move |source| effects[source].next())
}

/// Whether every core has made its effects in the order of their ranks, and none has changed another's keys.
fn is_in_order(all: &[RankedEffects]) -> bool {
    let mut latest: Vec<Rank> = Vec::new();
    for RankedEffects { core, runs, .. } in all {
        latest.resize(latest.len().max(core.index() + 1), Rank::default());
        for run in runs.iter().filter(|run| run.kind != RunKind::Undivided) {
            if run.kind == RunKind::Locked || std::mem::replace(&mut latest[core.index()], run.rank) > run.rank {
                return false;
            }
        }
    }
    true
}

fn units(all: &[RankedEffects], flat: &[Effect<'_>]) -> Vec<Unit> {
    let mut units: Vec<Unit> = Vec::with_capacity(flat.len());
    let mut first = 0;
    for ranked in all {
        let mut start = first;
        for &EffectRun { end, rank, kind } in &ranked.runs {
            for (at, effect) in (start..).zip(&flat[start..first + end]) {
                match units.last_mut().filter(|_| at > start && (kind == RunKind::Fragment || !effect.opens_group)) {
                    Some(unit) => unit.effects.end += 1,
                    None => units.push(Unit { rank, kind, effects: at..at + 1, follows: Rank::default() }),
                }
            }
            start = first + end;
        }
        first += ranked.effects.len();
    }
    units
}

/// Sets [`Unit::follows`]. An effect without keys counts as a change of all.
fn note_earlier_changes(units: &mut [Unit], flat: &[Effect<'_>]) {
    let mut finder = KeyFinder::default();
    // The highest ranks so far: for each key, among the effects without keys, and among all.
    let mut of_key: AHashMap<&[u8], Rank> = AHashMap::with_capacity(flat.len());
    let mut of_keyless = Rank::default();
    let mut of_all = Rank::default();
    for unit in units.iter_mut().filter(|unit| unit.kind != RunKind::Undivided) {
        unit.follows = of_keyless;
        of_all = of_all.max(unit.rank);
        for effect in &flat[unit.effects.clone()] {
            for key in finder.keys_of(effect) {
                let highest = of_key.entry(key).or_default();
                *highest = unit.rank.max(*highest);
                unit.follows = unit.follows.max(*highest);
            }
            if effect.is_keyless() {
                of_keyless = of_keyless.max(unit.rank);
                unit.follows = of_all;
            }
        }
    }
}

/// How many of the first units, which are sorted by rank, have to be one transaction in the stream.
fn group_len(units: &[Unit]) -> usize {
    // The highest `follows` among the reversed units so far. The transaction must include all units up to that rank.
    let mut awaited = None;
    let is_inside = |[unit, next]: &[Unit; 2]| {
        awaited = awaited.max(unit.is_reversed().then_some(unit.follows));
        unit.has_transaction_of(next) || Some(next.rank) <= awaited
    };
    units.len().min(1 + units.array_windows().map(is_inside).take_while(|is_inside| *is_inside).count())
}

/// Adds the effects of one transaction of the stream.
fn add_group<'a>(units: &mut [Unit], flat: &[Effect<'a>], merged: &mut Vec<Effect<'a>>) {
    if units.iter().any(Unit::is_reversed) {
        units.sort_by_key(|unit| unit.effects.start);
        merged.extend(effects_as_executed(units, flat));
    } else {
        for command in units.chunk_by(|one, next| one.rank == next.rank) {
            add_command(command, flat, merged);
        }
    }
}

fn effects_as_executed<'a>(units: &[Unit], flat: &[Effect<'a>]) -> impl Iterator<Item = Effect<'a>> {
    units.iter().filter(|unit| unit.kind != RunKind::Undivided).flat_map(|unit| &flat[unit.effects.clone()]).copied()
}

/// Adds the effects of one command's units.
fn add_command<'a>(units: &[Unit], flat: &[Effect<'a>], merged: &mut Vec<Effect<'a>>) {
    let name = |effect: &Effect<'_>| effect.spec.map(|spec| spec.name);
    let undivided = units.iter().find(|unit| unit.kind == RunKind::Undivided).map(|unit| flat[unit.effects.start]);
    match undivided.filter(|whole| units.len() > 1 && effects_as_executed(units, flat).all(|effect| name(&effect) == name(whole)))
    {
        Some(whole) => merged.push(whole),
        None => merged.extend(effects_as_executed(units, flat)),
    }
}

#[cfg(test)]
mod tests;
