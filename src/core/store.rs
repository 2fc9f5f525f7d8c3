//! A core's part of the keyspace: its shard, which may be away with a transaction, and the statistics that stand in for the shard
//! meanwhile.

use super::facts::KeyspaceFacts;
use super::search;
use super::view::CoreView;
use kvheap::Account;
use kvshard::keyspace::slot::SlotId;
use kvshard::random::Random;
use kvshard::shard::Stats;
use kvshard::tier::{Fetches, Reads};
use kvshard::{Settings, Shard};
use std::sync::atomic::Ordering;

pub(crate) struct Store {
    /// `None` while another core works on the whole keyspace.
    shard: Option<Box<Shard>>,
    /// An empty shard in which a command on all shards gathers its keys. It keeps the statistics and the trash of all scratch shards.
    scratch: Box<Shard>,
    /// Keyspace statistics as of the last time the shard left.
    facts_while_away: KeyspaceFacts,
    /// Whether transactions hold some of the shard's keys. Up to date only while a job runs.
    has_locked_keys: bool,
    /// Statistics were reset while the shard was away.
    reset_on_return: bool,
    /// The shard has buffered so many records for a save that writes must wait; counted in `full_shards`.
    is_cut_full: bool,
    pub random: Random,
    /// The reads from the tier that the reactor has yet to begin.
    pub reads: Reads,
    pub catalog: search::CachedCatalog,
}

impl Store {
    pub(crate) fn new(view: &CoreView, seed: u64) -> Store {
        let id = u64::from(view.id().0);
        Store {
            shard: Some(new_shard(view, seed.wrapping_add(2 * id))),
            scratch: new_shard(view, seed.wrapping_add(2 * id + 1)),
            facts_while_away: KeyspaceFacts::default(),
            has_locked_keys: false,
            reset_on_return: false,
            is_cut_full: false,
            random: Random::new(!seed.wrapping_add(id)),
            reads: Reads::of_core(),
            catalog: Default::default(),
        }
    }

    /// `None` while the shard is away.
    #[inline]
    pub(crate) fn shard(&self) -> Option<&Shard> {
        self.shard.as_deref()
    }

    #[inline]
    pub(crate) fn shard_mut(&mut self) -> Option<&mut Shard> {
        self.shard.as_deref_mut()
    }

    pub(crate) fn shard_and_reads(&mut self) -> Option<(&mut Shard, &mut Reads)> {
        Some((self.shard.as_deref_mut()?, &mut self.reads))
    }

    pub(crate) fn split_reads(&mut self) -> (Option<&Shard>, &mut Reads) {
        (self.shard.as_deref(), &mut self.reads)
    }

    /// The shard in the form in which a transaction holds several.
    pub(super) fn as_mut_slice(&mut self) -> &mut [Box<Shard>] {
        self.shard.as_mut_slice()
    }

    pub(crate) fn scratch(&self) -> &Shard {
        &self.scratch
    }

    pub(crate) fn scratch_mut(&mut self) -> &mut Shard {
        &mut self.scratch
    }

    /// Whether deleted values wait to be freed.
    #[inline]
    pub(crate) fn has_trash(&self) -> bool {
        self.shard.iter().chain([&self.scratch]).any(|shard| !shard.trash.is_empty())
    }

    /// The shard and the scratch shard, each only if it has deleted values to free.
    pub(crate) fn with_trash(&mut self) -> impl Iterator<Item = &mut Box<Shard>> {
        self.shard.iter_mut().chain([&mut self.scratch]).filter(|shard| !shard.trash.is_empty())
    }

    /// Takes the shard out, and keeps its statistics. Panics if it is away already.
    pub(crate) fn take_shard(&mut self) -> Box<Shard> {
        let shard = self.shard.take().expect("an unclaimed shard is in place");
        self.shard_leaves(&shard);
        shard
    }

    pub(super) fn put_back(&mut self, mut shard: Box<Shard>) {
        assert!(self.shard.is_none(), "a shard comes back to the core that has granted it");
        if std::mem::take(&mut self.reset_on_return) {
            shard.stats = Stats::default();
        }
        self.shard = Some(shard);
    }

    pub(super) fn configure(&mut self, view: &CoreView) {
        if let Some(shard) = &mut self.shard {
            shard.settings = Settings { active_expire: shard.settings.active_expire, ..view.settings().clone() };
        }
    }

    pub(super) fn reset_statistics(&mut self) {
        self.scratch.stats = Stats::default();
        self.facts_while_away.stats = Stats::default();
        match &mut self.shard {
            Some(shard) => shard.stats = Stats::default(),
            None => self.reset_on_return = true,
        }
    }

    /// Tells [`Store::whole_shard`] whether transactions hold any of the shard's keys. Called before a job runs.
    pub(crate) fn note_locked_keys(&mut self, has_locked_keys: bool) {
        self.has_locked_keys = has_locked_keys;
    }

    /// For jobs: the shard, unless it or any of its keys is away.
    pub(crate) fn whole_shard(&self) -> Option<&Shard> {
        self.shard.as_deref().filter(|_| !self.has_locked_keys)
    }

    pub(crate) fn whole_shard_mut(&mut self) -> Option<&mut Shard> {
        self.shard.as_deref_mut().filter(|_| !self.has_locked_keys)
    }

    /// Runs a slice on the [whole](Store::whole_shard_mut) shard, [without blocking](Shard::without_blocking) for the tier.
    pub(crate) fn run_slice<R>(&mut self, slice: impl FnOnce(&mut Shard) -> R) -> Option<(R, Option<Fetches>)> {
        let shard = self.shard.as_deref_mut().filter(|_| !self.has_locked_keys)?;
        Some(shard.without_blocking(&mut self.reads, slice))
    }

    /// How many keys of these slots this core has, in all databases. While keys are away, each of the core's slots counts as one
    /// key: callers must not take such a slot for empty.
    pub(crate) fn count_in_slots(&self, view: &CoreView, slots: impl Iterator<Item = SlotId>) -> usize {
        let own = view.own_slots(slots);
        self.whole_shard().map_or(own.len(), |shard| shard.count_in_slots(&own).iter().sum())
    }

    /// An empty shard in which keys of several shards can be brought together.
    pub(crate) fn new_scratch(&self, view: &CoreView) -> Box<Shard> {
        let _account = Account::Mesh.enter();
        new_shard(view, self.random.clone().next())
    }

    /// Current keyspace statistics or, while the shard is away, the statistics from when the shard left.
    pub(crate) fn keyspace_facts(&self) -> KeyspaceFacts {
        self.shard.as_deref().map_or_else(|| self.facts_while_away.clone(), KeyspaceFacts::of)
    }

    pub(super) fn evicted_keys(&self) -> u64 {
        self.shard.as_ref().map_or(&self.facts_while_away.stats, |shard| &shard.stats).evicted_keys
    }

    /// Saves the statistics of the shard, which is about to leave.
    pub(crate) fn shard_leaves(&mut self, shard: &Shard) {
        self.remember_facts(KeyspaceFacts::of(shard));
    }

    /// Sets the statistics that this core reports until its shard is back.
    pub(crate) fn remember_facts(&mut self, facts: KeyspaceFacts) {
        self.facts_while_away = facts;
    }

    /// Publishes whether the shard has buffered too many records for a save. True if that has changed.
    #[inline]
    pub(super) fn watch_cut(&mut self, view: &CoreView) -> bool {
        let Some(shard) = self.shard.as_ref().filter(|shard| shard.is_cutting() || self.is_cut_full) else { return false };
        let persistence = &view.node().persistence;
        let most = persistence.waiting_bytes_max.load(Ordering::Relaxed);
        let is_full = shard.cut_waiting_bytes() > if self.is_cut_full { most / 2 } else { most };
        if is_full == self.is_cut_full {
            return false;
        }
        self.is_cut_full = is_full;
        if is_full {
            persistence.full_shards.fetch_add(1, Ordering::Relaxed);
        } else {
            persistence.full_shards.fetch_sub(1, Ordering::Relaxed);
        }
        true
    }

    #[inline]
    pub(crate) fn is_cutting(&self) -> bool {
        self.shard.as_ref().is_some_and(|shard| shard.is_cutting())
    }

    /// Whether writes are paused because this core's shard has buffered too many records for a save.
    pub(crate) fn is_cut_full(&self) -> bool {
        self.is_cut_full
    }
}

fn new_shard(view: &CoreView, seed: u64) -> Box<Shard> {
    let mut shard = Shard::new(view.hasher().clone(), view.config().database_count() as usize, view.settings().clone(), seed);
    shard.index_definitions = Some(view.node().search.catalog.clone());
    Box::new(shard)
}

#[cfg(test)]
mod tests {

    use crate::core::testing;

    #[test]
    fn a_shard_that_is_away_is_reported_and_misses_no_reset() {
        let view = testing::view(Default::default());
        let mut store = testing::store(&view, &["SET a 1"]);
        store.shard_mut().expect("it is in place").stats.expired_keys = 5;
        let shard = store.take_shard();
        assert!(store.whole_shard().is_none());
        assert_eq!((store.keyspace_facts().databases[0].keys, store.keyspace_facts().stats.expired_keys), (1, 5));
        store.reset_statistics();
        store.put_back(shard);
        assert_eq!(store.keyspace_facts().stats.expired_keys, 0);
    }
}
