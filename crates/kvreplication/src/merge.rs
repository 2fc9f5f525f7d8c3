//! Merges the effects of several shards into the one order of the stream.
//!
//! Shards run their work side by side, and work that waits is overtaken by work on other keys. So each run of effects carries the
//! [`Rank`] that its work got when it was posted, and the stream has the runs by rank: a pipeline's commands stand as they were sent.
//!
//! A command can also change keys that it has not locked, by evicting them or by serving a blocked client. Its rank says nothing about
//! those. So where the ranks differ from the order of execution, the merge looks at the keys, and keeps each key's changes in the order in
//! which they were made. A replica thus gets the primary's data, whatever the ranks are.
//!
//! The cost is a merge or sort of runs that are nearly in order, and one copy of the effects.

use crate::encoded::Encoded;
use ahash::AHashMap;
use kvshard::ShardId;
use kvshard::effects::{Effect, Effects, KeyFinder};
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::ops::Range;

/// How often the keys are looked at. Each pass moves the rest of a transaction behind what one of its fragments has to follow.
const PASSES_MAX: usize = 8;

/// Where work stands in the order of all commands.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Rank {
    /// The number of the post that has brought the work, among all posts of the node.
    pub post: u64,
    /// The transaction within the post, and the command within the transaction.
    pub txn: u32,
    pub command: u32,
}

impl Rank {
    /// Behind the transaction's commands, and before the next transaction.
    pub fn end(self) -> Rank {
        Rank { command: u32::MAX, ..self }
    }
}

/// What a run of effects belongs to.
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
    /// They cover all effects.
    pub runs: Vec<EffectRun>,
}

/// A group of effects, or a fragment.
struct Unit {
    position: SortKey,
    rank: Rank,
    kind: RunKind,
    effects: Range<usize>,
}

/// A rank without its command, and the length of the chain of changes that a unit had to follow there.
type SortKey = (u64, u32, bool, u32);

impl Unit {
    fn is_part(&self) -> bool {
        matches!(self.kind, RunKind::Fragment | RunKind::Undivided)
    }

    fn has_transaction_of(&self, other: &Unit) -> bool {
        self.is_part() && other.is_part() && (self.rank.post, self.rank.txn) == (other.rank.post, other.rank.txn)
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
        for _ in 0..PASSES_MAX {
            if !follow_keys(&mut units, &flat) || !join_fragments(&mut units) {
                break;
            }
        }
    }
    units.sort_by_key(|unit| (unit.position, unit.rank));
    let mut merged = Vec::with_capacity(flat.len());
    for group in units.chunk_by(Unit::has_transaction_of) {
        let first = merged.len();
        for command in group.chunk_by(|one, next| one.rank == next.rank) {
            add_command(command, &flat, &mut merged);
        }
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
                    None => {
                        let position = (rank.post, rank.txn, rank == rank.end(), 0);
                        units.push(Unit { position, rank, kind, effects: at..at + 1 });
                    }
                }
            }
            start = first + end;
        }
        first += ranked.effects.len();
    }
    units
}

/// Moves each unit behind the earlier changes of its keys. An effect without keys counts as a change of all. True if any has moved.
///
/// The commands of a core's own clients share a rank, which says nothing about their order. Each therefore follows the one before it.
fn follow_keys(units: &mut [Unit], flat: &[Effect<'_>]) -> bool {
    let mut last_change: AHashMap<&[u8], usize> = AHashMap::with_capacity(flat.len());
    let mut finder = KeyFinder::default();
    let mut earlier = Vec::new();
    let mut last_keyless = None;
    let mut last_of_rank: AHashMap<(u64, u32), usize> = AHashMap::new();
    let mut has_moved = false;
    for at in 0..units.len() {
        if units[at].kind == RunKind::Undivided {
            continue;
        }
        earlier.extend(last_keyless);
        let rank = units[at].rank;
        if rank == rank.end() {
            earlier.extend(last_of_rank.insert((rank.post, rank.txn), at));
        }
        for effect in &flat[units[at].effects.clone()] {
            earlier.extend(finder.keys_of(effect).filter_map(|key| last_change.insert(key, at)));
            if effect.is_keyless() {
                earlier.extend(last_change.drain().map(|(_, unit)| unit));
                last_keyless = Some(at);
            }
        }
        let latest = earlier.drain(..).map(|before| (units[before].position, units[before].rank)).max();
        if let Some(((post, txn, is_end, chain), rank)) = latest.filter(|latest| *latest > (units[at].position, units[at].rank)) {
            // Units that follow the same change keep the order of their ranks.
            units[at].position = (post, txn, is_end, chain + u32::from(rank >= units[at].rank));
            has_moved = true;
        }
    }
    has_moved
}

/// Gives all parts of a transaction the position of the last one. True if any has moved.
fn join_fragments(units: &mut [Unit]) -> bool {
    let mut positions: AHashMap<(u64, u32), SortKey> = AHashMap::new();
    for unit in units.iter().filter(|unit| unit.is_part()) {
        let last = positions.entry((unit.rank.post, unit.rank.txn)).or_default();
        *last = unit.position.max(*last);
    }
    let mut has_moved = false;
    for unit in units.iter_mut().filter(|unit| unit.is_part()) {
        let last = positions[&(unit.rank.post, unit.rank.txn)];
        has_moved |= std::mem::replace(&mut unit.position, last) != last;
    }
    has_moved
}

/// Adds the effects of one command's units.
fn add_command<'a>(units: &[Unit], flat: &[Effect<'a>], merged: &mut Vec<Effect<'a>>) {
    let of_fragments =
        || units.iter().filter(|unit| unit.kind != RunKind::Undivided).flat_map(|unit| &flat[unit.effects.clone()]);
    let name = |effect: &Effect<'_>| effect.spec.map(|spec| spec.name);
    let undivided = units.iter().find(|unit| unit.kind == RunKind::Undivided).map(|unit| flat[unit.effects.start]);
    match undivided.filter(|whole| units.len() > 1 && of_fragments().all(|effect| name(effect) == name(whole))) {
        Some(whole) => merged.push(whole),
        None => merged.extend(of_fragments()),
    }
}

#[cfg(test)]
mod tests {
    use super::RunKind::{Fragment, Locked, OnShard, Undivided};
    use super::*;
    use kvshard::command::ArgsBuf;
    use kvshard::effects::write_command;

    /// Each run is one command: its post, transaction and command, its kind and its text.
    fn of_core(core: usize, runs: &[((u64, u32, u32), RunKind, &str)]) -> RankedEffects {
        let mut ranked = RankedEffects { core: ShardId::at(core), effects: Effects::default(), runs: Vec::new() };
        for &((post, txn, command), kind, line) in runs {
            let args = ArgsBuf::from_line(line);
            let is_named = |spec: &&'static kvshard::Spec| args.args().is(0, spec.name);
            let spec = kvshard::family::commands().map(|command| &command.spec).find(is_named);
            ranked.effects.push(0, spec, args.args().iter());
            ranked.runs.push(EffectRun { end: ranked.effects.len(), rank: Rank { post, txn, command }, kind });
        }
        ranked
    }

    #[track_caller]
    fn check(all: &[RankedEffects], expected: &[&str]) {
        let [_, stream] = merge(all).remove(0).into_stream(&mut Some(0));
        let mut right = Vec::new();
        for line in expected {
            write_command(&mut right, ArgsBuf::from_line(line).args().iter());
        }
        assert_eq!(String::from_utf8_lossy(&stream.into_vec()), String::from_utf8_lossy(&right));
    }

    #[test]
    fn a_pipeline_stands_as_it_was_sent() {
        let first = of_core(0, &[((7, 0, 0), OnShard, "SET a 1"), ((7, 2, 0), OnShard, "SET a 3")]);
        let second = of_core(1, &[((7, 1, 0), OnShard, "SET b 2")]);
        check(&[first, second], &["SET a 1", "SET b 2", "SET a 3"]);
    }

    #[test]
    fn a_command_that_has_waited_follows_the_holder_and_precedes_its_successor() {
        let successor = of_core(1, &[((7, 1, 0), OnShard, "SET c 3")]);
        let holder = of_core(0, &[((5, 0, 0), Locked, "RENAME a b"), ((7, 0, 0), OnShard, "SET a 2")]);
        check(&[successor, holder], &["RENAME a b", "SET a 2", "SET c 3"]);
    }

    #[test]
    fn a_key_that_a_late_command_evicts_is_deleted_after_its_last_write() {
        let runs = [((9, 0, 0), OnShard, "SET b 1"), ((7, 0, 0), OnShard, "DEL b"), ((7, 0, 0), OnShard, "SET a 1")];
        check(&[of_core(0, &runs)], &["SET a 1", "SET b 1", "DEL b"]);
    }

    #[test]
    fn commands_that_follow_the_same_later_rank_keep_their_order() {
        let late = [((7, 0, 0), OnShard, "SET a 1"), ((7, 1, 0), OnShard, "SET a 2"), ((7, 2, 0), OnShard, "SET b 3")];
        let runs = [&[((9, 0, 0), OnShard, "DEL a b")], &late[..]].concat();
        check(&[of_core(0, &runs)], &["DEL a b", "SET a 1", "SET a 2", "SET b 3"]);
    }

    /// A command that had waited pushed back the pipeline's first write, and the second then overtook that.
    #[test]
    fn a_core_s_own_pipeline_keeps_its_order_behind_a_late_command() {
        let own = |line| ((9, 0, u32::MAX), OnShard, line);
        let runs = [own("SET a 1"), ((7, 0, u32::MAX), OnShard, "DEL a"), own("SET a 2"), own("SET b 3")];
        check(&[of_core(0, &runs)], &["SET a 1", "DEL a", "SET a 2", "SET b 3"]);
    }

    #[test]
    fn fragments_are_joined() {
        let first = of_core(
            0,
            &[((7, 0, 0), Undivided, "MSET b 2 a 1"), ((7, 0, 0), Fragment, "MSET a 1"), ((7, 1, 1), Fragment, "INCR a")],
        );
        let second = of_core(1, &[((7, 0, 0), Fragment, "MSET b 2"), ((7, 1, 0), Fragment, "INCR b")]);
        check(&[first, second], &["MSET b 2 a 1", "MULTI", "INCR b", "INCR a", "EXEC"]);
    }

    #[test]
    fn a_command_whose_fragments_change_nothing_is_left_out() {
        check(&[of_core(0, &[((7, 0, 0), Undivided, "DEL a b"), ((7, 1, 0), OnShard, "SET a 1")])], &["SET a 1"]);
    }

    #[test]
    fn a_transaction_stays_whole_when_one_fragment_has_to_follow_a_later_rank() {
        let first = of_core(0, &[((9, 0, 0), OnShard, "DEL a"), ((7, 0, 0), Fragment, "INCR a")]);
        let second = of_core(1, &[((7, 0, 1), Fragment, "INCR b"), ((8, 0, 0), OnShard, "SET b 5")]);
        check(&[first, second], &["DEL a", "MULTI", "INCR a", "INCR b", "EXEC", "SET b 5"]);
    }
}
