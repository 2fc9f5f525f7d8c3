//! Scratch shards. An entry is taken from its shard, commands run on it together with entries of other shards, and it returns
//! with a record of its changes.

use crate::core::store::Store;
use crate::core::view::CoreView;
use crate::dispatch::mesh::transfer::{Entries, LockSet, ReturnedEntries, Scope};
use kvshard::keyspace::slot::SlotId;
use kvshard::keyspace::waiters::Waiters;
use kvshard::{Settings, Shard, ShardId};

/// Unused scratch shards that a core keeps from one cron run to the next.
const SPARE_MAX: usize = 4;

/// Empty shards for transactions to work in.
#[derive(Default)]
#[expect(clippy::vec_box, reason = "a shard is large, and moves as its box")]
pub(crate) struct SpareShards(Vec<Box<Shard>>);

impl SpareShards {
    pub(super) fn open(&mut self, view: &CoreView, store: &Store) -> Box<Shard> {
        let mut scratch = self.0.pop().unwrap_or_else(|| store.new_scratch(view));
        scratch.hasher.set_merged(view.hasher().is_merged());
        begin(&mut scratch, view.settings(), view.node().clients.tracking.any(), view.keeps_effects());
        // This core may not have noticed yet a role change that was made while all shards were on one core.
        scratch.settings.replica = view.role(view.config());
        scratch
    }

    pub(super) fn close(&mut self, store: &mut Store, mut scratch: Box<Shard>, locks: &LockSet) -> Vec<ReturnedEntries> {
        let returned = end(&mut scratch, locks);
        scratch.waiters = Waiters::default();
        store.scratch_mut().take_over(&mut scratch);
        self.0.push(scratch);
        returned
    }

    pub(crate) fn trim(&mut self) {
        self.0.truncate(SPARE_MAX);
    }
}

/// Prepares an empty shard for the entries of other shards. `is_tracked`: some client caches keys.
pub(crate) fn begin(scratch: &mut Shard, settings: &Settings, is_tracked: bool, keeps_effects: bool) {
    scratch.settings.clone_from(settings);
    scratch.begin_recording();
    if is_tracked {
        scratch.tracking.begin_notes();
    }
    scratch.effects.enabled = keeps_effects;
}

/// Like [`begin`], for a core that holds all shards.
pub(super) fn begin_among(shards: &[Box<Shard>], scratch: &mut Shard, keeps_effects: bool) {
    begin(scratch, &shards[0].settings, shards.iter().any(|shard| shard.tracking.is_used()), keeps_effects);
}

/// Moves the entries of `locks` from the shards that this core holds into the scratch shard. A key that is there already is not
/// found again.
pub(super) fn gather(shards: &mut [Box<Shard>], scratch: &mut Shard, locks: &LockSet) {
    for (shard, scope) in locks {
        if let Scope::Keys { keys, db } = scope {
            Entries::take(&mut shards[*shard], keys, *db).install(scratch, &[]);
        }
    }
}

/// Moves the entries that [`gather`] has taken back to their shards.
pub(super) fn scatter(shards: &mut [Box<Shard>], scratch: &mut Shard, locks: &LockSet) {
    for ((shard, _), returned) in locks.iter().zip(end(scratch, locks)) {
        returned.install(&mut shards[*shard]);
    }
}

/// Empties a scratch shard. Returns what goes back to each shard of `locks`.
pub(crate) fn end(scratch: &mut Shard, locks: &LockSet) -> Vec<ReturnedEntries> {
    scratch.write_back_changed();
    let take = |(_, scope): &(ShardId, Scope)| match scope {
        Scope::Keys { keys, db } => ReturnedEntries { entries: Entries::take(scratch, keys, *db), ..ReturnedEntries::default() },
        Scope::Shard => unreachable!("whole shards are not in a scratch shard"),
    };
    let mut returned: Vec<ReturnedEntries> = locks.iter().map(take).collect();
    let changes = scratch.end_recording();
    let notes = scratch.tracking.end_notes();
    let owner = |key: &[u8]| {
        let shard = scratch.hasher.shard_of(SlotId::of_key(key));
        locks.binary_search_by_key(&shard, |(shard, _)| *shard).expect("a transaction keeps to its keys")
    };
    changes.into_iter().for_each(|change| returned[owner(&change.key)].changed.push(change));
    notes.into_iter().for_each(|note| returned[owner(note.key())].notes.push(note));
    assert!(scratch.dbs().iter().all(|db| db.is_empty()), "a transaction keeps to its keys");
    assert!(scratch.effects.is_empty(), "all that a transaction has done is in its log");
    returned
}
