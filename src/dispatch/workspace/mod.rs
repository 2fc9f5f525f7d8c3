//! Where the commands of a transaction or a script find their keys, and what they leave there: effects, events, filled keys.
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
use crate::dispatch::log::effects::TxnLog;
use crate::dispatch::mesh::transfer::{Grant, Granted, LockSet, LogSwitch, Returned};
use crate::exchange::coordinator::Order;
use crate::exchange::durability::{Segment, Undurable};
use kvreplication::merge::Rank;
use kvshard::effects::Hidden;
use kvshard::event::Event as KeyspaceEvent;
use kvshard::keyspace::Value;
use kvshard::keyspace::slot::SlotId;
use kvshard::keyspace::waiters::DbKey;
use kvshard::tier::Fetches;
use kvshard::{Effects, Flags, Outcome, Settings, Shard, ShardId};
use std::sync::atomic::Ordering;

pub(crate) use scratch::SpareShards;

#[derive(Default)]
pub(crate) struct Workspace {
    pub place: Workplace,
    /// The effects so far. `None`: none are kept, or they stay in this core's own shard.
    pub log: Option<TxnLog>,
    /// The rank at which the transaction has asked for its locks.
    pub rank: Rank,
    /// Token that keeps subscribers from getting the transaction's messages before its effects have their place.
    pub undurable: Option<Undurable>,
    /// The time for all commands of the present transaction, milliseconds since 1970: no key expires amid a transaction or a script.
    /// `None`: none has run yet.
    pub now: Option<i64>,
    /// What TIME has told in the present transaction, microseconds since 1970.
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
pub(crate) enum Workplace {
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
    /// New log segments, one per shard, which the shards use from now on. An empty list turns logging off.
    segments: Option<Vec<Segment>>,
}

impl Workspace {
    /// Brings a transaction's grants together, which are in the order of their shards, and opens its log. `has_new_segments`:
    /// [`Workspace::begin_segments`] follows.
    pub(crate) fn open(
        view: &CoreView,
        store: &Store,
        spare: &mut SpareShards,
        grants: Vec<Grant>,
        has_new_segments: bool,
    ) -> Workspace {
        // New segments are made only for commands that affect all shards, and for cuts, which change nothing.
        let is_divided = view.has_segments() && !has_new_segments;
        let rank = grants[0].rank;
        let log = view.keeps_effects().then(|| TxnLog::new(view.is_feeding(), is_divided));
        let mut place = match grants[0].granted {
            Granted::Shard(_) => {
                Workplace::All(AllShards { shards: Vec::with_capacity(grants.len()), filled: Vec::new(), segments: None })
            }
            Granted::Entries { .. } => Workplace::Scratch(spare.open(view, store)),
        };
        for grant in grants {
            match (grant.granted, &mut place) {
                (Granted::Shard(shard), Workplace::All(all)) => all.shards.push(shard),
                (Granted::Entries { entries, waiters }, Workplace::Scratch(scratch)) => {
                    entries.install(scratch, &[]);
                    waiters.into_iter().for_each(|waiters| scratch.waiters.add_granted(waiters));
                }
                _ => unreachable!("all shards or none are granted whole"),
            }
        }
        Workspace { place, log, rank, undurable: view.undurable_transaction(), ..Workspace::default() }
    }

    /// Makes new segments the node's. The workspace must have all shards.
    pub(crate) fn begin_segments(&mut self, view: &CoreView, segments: Vec<Segment>) {
        let Workplace::All(all) = &mut self.place else { unreachable!("segments change while one core holds all shards") };
        let persistence = &view.node().persistence;
        let records = view.is_feeding() || !segments.is_empty();
        persistence.set_segments(segments.iter().map(|segment| segment.seq).collect());
        if segments.is_empty() {
            // First, so that these orders precede those for the next log.
            view.node().break_off_backup("The append-only log was switched off");
            if std::mem::take(&mut persistence.aof().is_temporary) {
                let _gone = view.node().to_coordinator.send(Order::RemoveTemporaryLog);
            }
        }
        persistence.logging.store(!segments.is_empty(), Ordering::Release);
        if segments.is_empty() {
            persistence.aof().begins_anew = false;
        }
        all.shards.iter_mut().for_each(|shard| shard.effects.enabled = records);
        self.log.take_if(|_| !records);
        all.segments = Some(segments);
    }

    /// Whether the workspace has all shards, and would log a command in their present segments.
    pub(crate) fn lacks_new_segments(&self, view: &CoreView) -> bool {
        matches!(&self.place, Workplace::All(all) if all.segments.is_none()) && view.has_segments()
    }

    /// What goes back to each shard of `locks`. `freeze`: see [`Returned::Shard`].
    pub(crate) fn close(
        &mut self,
        store: &mut Store,
        spare: &mut SpareShards,
        locks: &LockSet,
        freeze: Option<u32>,
    ) -> Vec<Returned> {
        match std::mem::take(&mut self.place) {
            Workplace::Scratch(scratch) => spare.close(store, scratch, locks).into_iter().map(Returned::Entries).collect(),
            Workplace::All(AllShards { shards, segments, .. }) => {
                // An empty list of segments switches all logs off.
                let mut segments = segments.map(Vec::into_iter);
                let mut switch =
                    || segments.as_mut().map(|rest| rest.next().map_or(LogSwitch::Off, |to| LogSwitch::To(Box::new(to))));
                shards.into_iter().map(|shard| Returned::Shard { shard, freeze, log_switch: switch() }).collect()
            }
            Workplace::Own | Workplace::Taken(_) => unreachable!("the workspace was opened with grants"),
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

    /// Like [`Workspace::shard_of`], to look.
    pub(crate) fn shard_with<'a>(&'a self, own: Option<&'a Shard>, key: &[u8]) -> &'a Shard {
        match &self.place {
            Workplace::Own => own.expect("local commands run with the shard in place"),
            Workplace::Taken(shard) | Workplace::Scratch(shard) => shard,
            Workplace::All(AllShards { shards, .. }) => &shards[shards[0].hasher.shard_of(SlotId::of_key(key))],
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
        let Workspace { place, log, events, now, .. } = self;
        run.run(*now.get_or_insert(view.now()), counters, out, |request, out| match place {
            Workplace::Own => {
                let shard = store.shard_mut().expect("local commands run with the shard in place");
                on_one(view.id(), shard, run.command, request, out)
            }
            Workplace::Taken(shard) => on_one(view.id(), shard, run.command, request, out),
            Workplace::Scratch(scratch) => {
                let outcome = scratch.execute(request, out);
                log.iter_mut().for_each(|log| log.take_from_scratch(scratch));
                outcome
            }
            Workplace::All(AllShards { shards, filled, .. }) => {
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
        } else if let (Workplace::Own, Some(shard), Some(now)) = (&self.place, store.shard_mut(), self.now) {
            // The way of nearly all commands of scripts.
            return run.run_on(view.id(), shard, now, counters, out);
        }
        let outcome = self.execute(view, store, counters, run, out);
        if hides {
            self.hide_effects(store, Hidden::default());
        }
        outcome
    }

    pub(crate) fn hide_effects(&mut self, store: &mut Store, hidden: Hidden) {
        match self.place {
            Workplace::Own | Workplace::Taken(_) => self.only_shard(store.shard_mut()).effects.hidden = hidden,
            Workplace::Scratch(_) | Workplace::All(_) => self.log.iter_mut().for_each(|log| log.hide(hidden)),
        }
    }

    /// What a node command gets: the whole shards that are away from their cores, and the effects unless these are in a shard.
    pub(crate) fn for_node_command(&mut self) -> (&mut [Box<Shard>], Option<&mut Effects>) {
        match &mut self.place {
            Workplace::Own => (&mut [], None),
            Workplace::Taken(shard) => (std::slice::from_mut(shard), None),
            Workplace::Scratch(_) => (&mut [], self.log.as_mut().and_then(TxnLog::whole)),
            Workplace::All(all) => (&mut all.shards, self.log.as_mut().and_then(TxnLog::whole)),
        }
    }

    /// Takes the effects and events that a node command has left in the shards.
    pub(crate) fn collect_from_shards(&mut self) {
        let Workplace::All(all) = &mut self.place else { return };
        for (id, shard) in ShardId::all(all.shards.len()).zip(&mut all.shards) {
            self.log.iter_mut().for_each(|log| log.take_from_shard(id, shard));
            self.events.append(&mut shard.take_events());
        }
    }

    /// Gives the shards the core's settings, which CONFIG SET may have changed amid a transaction. The role and the pause stay as
    /// they were when the transaction was admitted.
    pub(crate) fn follow_settings(&mut self, newest: &Settings) {
        let shards = match &mut self.place {
            Workplace::Own => return,
            Workplace::Taken(shard) | Workplace::Scratch(shard) => std::slice::from_mut(shard),
            Workplace::All(all) => &mut all.shards,
        };
        for shard in shards {
            let Settings { active_expire, replica, keeps_expired, .. } = shard.settings;
            shard.settings = Settings { active_expire, replica, keeps_expired, ..newest.clone() };
        }
    }

    /// The shard in which a key is. `own`: that of this core.
    pub(crate) fn shard_of<'a>(&'a mut self, own: Option<&'a mut Shard>, key: &[u8]) -> &'a mut Shard {
        match &mut self.place {
            Workplace::Own => own.expect("local commands run with the shard in place"),
            Workplace::Taken(shard) | Workplace::Scratch(shard) => shard,
            Workplace::All(AllShards { shards, .. }) => {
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

    /// The value of a key, if the workspace has all shards.
    pub(crate) fn value_in_shards(&self, db: usize, key: &[u8]) -> Option<Value<'_>> {
        let Workplace::All(AllShards { shards, .. }) = &self.place else { return None };
        let key = shards[0].hasher.key(key);
        shards[shards[0].hasher.shard_of(key.slot)].dbs()[db].value(&key)
    }

    pub(crate) fn has_all_shards(&self) -> bool {
        matches!(self.place, Workplace::All(_))
    }

    pub(crate) fn is_scratch(&self) -> bool {
        matches!(self.place, Workplace::Scratch(_))
    }
}
