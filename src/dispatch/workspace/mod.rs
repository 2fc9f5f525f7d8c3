//! A workspace holds the keys on which a transaction or a script runs, and collects its effects, its events and the keys that it
//! fills.
//!
//! Granted entries are put into a scratch shard, where the ordinary handlers run ([`scratch`]); granted shards are used as they
//! are ([`whole`]). A workspace knows nothing of whose commands it runs, or of how it got its locks.

pub(crate) mod migrate;
mod scratch;
mod serve;
mod whole;

use crate::core::counters::Counters;
use crate::core::store::Store;
use crate::core::view::CoreView;
use crate::dispatch::fetch::{self, Wanted};
use crate::dispatch::host::execute::{Execution, on_one};
use crate::dispatch::mesh::transfer::{Grant, Granted, LockSet, Returned};
use crate::exchange::durability::Undurable;
use kvreplication::merge::Rank;
use kvshard::effects::Hidden;
use kvshard::event::Event as KeyspaceEvent;
use kvshard::keyspace::slot::SlotId;
use kvshard::keyspace::waiters::DbKey;
use kvshard::tier::Fetches;
use kvshard::{Effects, Flags, Outcome, Settings, Shard, ShardId};

pub(crate) use scratch::SpareShards;

#[derive(Default)]
pub(crate) struct Workspace {
    pub backing: Backing,
    /// The effects so far. `None`: none are kept, or they stay in this core's own shard.
    pub log: Option<Effects>,
    /// The rank at which the transaction has asked for its locks.
    pub rank: Rank,
    /// Token that keeps subscribers from getting the transaction's messages before its effects have their place.
    pub undurable: Option<Undurable>,
    /// The time for all commands of the present transaction, milliseconds since 1970: no key expires amid a transaction or a script.
    /// `None`: none has run yet.
    pub now: Option<i64>,
    /// The time that TIME has returned in the present transaction, microseconds since 1970. `None`: the next TIME reads the
    /// clock.
    pub told_micros: Option<i64>,
    /// A node command has begun a change that other threads complete: see [`gather`](super::node::gather).
    pub is_deferred: bool,
    /// Keyspace events that were taken from the shards, in their order.
    events: Vec<KeyspaceEvent>,
    /// Keys that MIGRATE has sent to another node, which has not answered yet.
    in_transit: Option<Box<migrate::InTransit>>,
}

/// The shards of a workspace.
#[derive(Default)]
pub(crate) enum Backing {
    /// This core's own shard.
    #[default]
    Own,
    /// This core's own shard, taken out of the core, which serves others meanwhile.
    Taken(Box<Shard>),
    /// A shard that holds the granted entries and nothing else.
    Scratch(Box<Shard>),
    All(AllShards),
}

pub(crate) struct AllShards {
    #[expect(clippy::vec_box, reason = "a shard is large, and moves as its box")]
    pub shards: Vec<Box<Shard>>,
    /// Keys that the commands have filled and that blocked clients wait for, in the order they were filled.
    filled: Vec<DbKey>,
}

impl Workspace {
    /// Builds a workspace from a transaction's grants, which are in the order of their shards.
    pub(crate) fn open(view: &CoreView, store: &Store, spare: &mut SpareShards, grants: Vec<Grant>) -> Workspace {
        let rank = grants[0].rank;
        let log = view.keeps_effects().then(Effects::default);
        let mut backing = match grants[0].granted {
            Granted::Shard(_) => Backing::All(AllShards { shards: Vec::with_capacity(grants.len()), filled: Vec::new() }),
            Granted::Entries { .. } => Backing::Scratch(spare.open(view, store)),
        };
        for grant in grants {
            match (grant.granted, &mut backing) {
                (Granted::Shard(shard), Backing::All(all)) => all.shards.push(shard),
                (Granted::Entries { entries, waiters }, Backing::Scratch(scratch)) => {
                    entries.install(scratch, &[]);
                    waiters.into_iter().for_each(|waiters| scratch.waiters.add_granted(waiters));
                }
                _ => unreachable!("all shards or none are granted whole"),
            }
        }
        Workspace { backing, log, rank, undurable: view.undurable_transaction(), ..Workspace::default() }
    }

    /// Ends the workspace, and returns the data that goes back to each shard of `locks`. `freeze`: see [`Returned::Shard`].
    pub(crate) fn close(
        &mut self,
        store: &mut Store,
        spare: &mut SpareShards,
        locks: &LockSet,
        freeze: Option<u32>,
    ) -> Vec<Returned> {
        match std::mem::take(&mut self.backing) {
            Backing::Scratch(scratch) => spare.close(store, scratch, locks).into_iter().map(Returned::Entries).collect(),
            Backing::All(all) => all.shards.into_iter().map(|shard| Returned::Shard { shard, freeze }).collect(),
            Backing::Own | Backing::Taken(_) => unreachable!("the workspace was opened with grants"),
        }
    }

    /// Keeps the keyspace events so far apart from those of a script that may be rolled back. `own`: the shard of this core.
    pub(crate) fn collect_events(&mut self, own: Option<&mut Shard>) {
        if !self.has_all_shards() {
            let mut newest = self.only_shard(own).take_events();
            self.events.append(&mut newest);
        }
    }

    pub(crate) fn take_events(&mut self, own: Option<&mut Shard>) -> Vec<KeyspaceEvent> {
        self.collect_events(own);
        std::mem::take(&mut self.events)
    }

    /// Begins the reads of the stored values that a command needs here.
    #[inline]
    pub(crate) fn fetch(&self, view: &CoreView, store: &mut Store, wanted: Wanted<'_>) -> Fetches {
        if !view.settings().is_tiered {
            return Fetches::default();
        }
        let (own, reads) = store.split_reads();
        fetch::fetch(&|key| self.shard_with(own, key), wanted, reads)
    }

    /// Like [`Workspace::shard_of`], but read-only.
    pub(crate) fn shard_with<'a>(&'a self, own: Option<&'a Shard>, key: &[u8]) -> &'a Shard {
        match &self.backing {
            Backing::Own => own.expect("local commands run with the shard in place"),
            Backing::Taken(shard) | Backing::Scratch(shard) => shard,
            Backing::All(AllShards { shards, .. }) => &shards[shards[0].hasher.shard_of(SlotId::of_key(key))],
        }
    }

    /// Runs a command where its keys are. Its reply is appended to `out`, and its effects go to the log.
    pub(crate) fn execute(
        &mut self,
        view: &CoreView,
        store: &mut Store,
        counters: &mut Counters,
        run: &Execution<'_>,
        out: &mut Vec<u8>,
    ) -> Outcome {
        let Workspace { backing, log, events, now, .. } = self;
        run.run(*now.get_or_insert(view.now()), counters, out, |request, out| match backing {
            Backing::Own => {
                let shard = store.shard_mut().expect("local commands run with the shard in place");
                on_one(view.id(), shard, run.command, request, out)
            }
            Backing::Taken(shard) => on_one(view.id(), shard, run.command, request, out),
            Backing::Scratch(scratch) => {
                let outcome = scratch.execute(request, out);
                log.iter_mut().for_each(|log| log.append(&mut scratch.effects));
                outcome
            }
            Backing::All(AllShards { shards, filled, .. }) => {
                let (outcome, used) = whole::run_on_all(shards, store.scratch_mut(), run.command, request, log, out);
                events.append(&mut store.scratch_mut().take_events());
                for shard in &mut shards[used] {
                    events.append(&mut shard.take_events());
                    filled.append(&mut shard.waiters.take_ready());
                }
                outcome
            }
        })
    }

    /// Like [`Workspace::execute`], but the effects may be hidden from the log or from replicas (`redis.set_repl`).
    #[inline(always)]
    pub(crate) fn execute_hidden(
        &mut self,
        view: &CoreView,
        store: &mut Store,
        counters: &mut Counters,
        run: &Execution<'_>,
        hidden: Hidden,
        out: &mut Vec<u8>,
    ) -> Outcome {
        // Only writes are hidden: the log and replicas must always see the expired keys that a read removes.
        let hides = hidden != Hidden::default() && run.command.flags().has(Flags::WRITE);
        if hides {
            self.hide_effects(store, hidden);
        } else if let (Backing::Own, Some(shard), Some(now)) = (&self.backing, store.shard_mut(), self.now) {
            // The fast path, which nearly all commands of scripts take.
            return run.run_on(view.id(), shard, now, counters, out);
        }
        let outcome = self.execute(view, store, counters, run, out);
        if hides {
            self.hide_effects(store, Hidden::default());
        }
        outcome
    }

    pub(crate) fn hide_effects(&mut self, store: &mut Store, hidden: Hidden) {
        match self.backing {
            Backing::Own | Backing::Taken(_) => self.only_shard(store.shard_mut()).effects.hidden = hidden,
            Backing::Scratch(_) | Backing::All(_) => self.log.iter_mut().for_each(|log| log.hidden = hidden),
        }
    }

    /// What a node command gets: the whole shards that are away from their cores, and the effects unless these are in a shard.
    pub(crate) fn for_node_command(&mut self) -> (&mut [Box<Shard>], Option<&mut Effects>) {
        match &mut self.backing {
            Backing::Own => (&mut [], None),
            Backing::Taken(shard) => (std::slice::from_mut(shard), None),
            Backing::Scratch(_) => (&mut [], self.log.as_mut()),
            Backing::All(all) => (&mut all.shards, self.log.as_mut()),
        }
    }

    /// Takes the effects and events that a node command has left in the shards.
    pub(crate) fn collect_from_shards(&mut self) {
        let Backing::All(all) = &mut self.backing else { return };
        for (id, shard) in ShardId::all(all.shards.len()).zip(&mut all.shards) {
            self.log.iter_mut().for_each(|log| whole::take_from_shard(log, id, shard));
            self.events.append(&mut shard.take_events());
        }
    }

    /// Gives the shards the core's settings, which CONFIG SET may have changed amid a transaction. The role and the pause stay as
    /// they were when the transaction was admitted.
    pub(crate) fn follow_settings(&mut self, newest: &Settings) {
        let shards = match &mut self.backing {
            Backing::Own => return,
            Backing::Taken(shard) | Backing::Scratch(shard) => std::slice::from_mut(shard),
            Backing::All(all) => &mut all.shards,
        };
        for shard in shards {
            let Settings { active_expire, replica, keeps_expired, .. } = shard.settings;
            shard.settings = Settings { active_expire, replica, keeps_expired, ..newest.clone() };
        }
    }

    /// The shard in which a key is. `own`: that of this core.
    pub(crate) fn shard_of<'a>(&'a mut self, own: Option<&'a mut Shard>, key: &[u8]) -> &'a mut Shard {
        match &mut self.backing {
            Backing::Own => own.expect("local commands run with the shard in place"),
            Backing::Taken(shard) | Backing::Scratch(shard) => shard,
            Backing::All(AllShards { shards, .. }) => {
                let owner = shards[0].hasher.shard_of(SlotId::of_key(key));
                &mut shards[owner]
            }
        }
    }

    /// The shard of a workspace that does not have all shards.
    pub(crate) fn only_shard<'a>(&'a mut self, own: Option<&'a mut Shard>) -> &'a mut Shard {
        debug_assert!(!self.has_all_shards());
        self.shard_of(own, b"")
    }

    pub(crate) fn has_all_shards(&self) -> bool {
        matches!(self.backing, Backing::All(_))
    }

    pub(crate) fn is_scratch(&self) -> bool {
        matches!(self.backing, Backing::Scratch(_))
    }
}
