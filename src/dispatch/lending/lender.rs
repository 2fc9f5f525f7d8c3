//! The shards' side of lending: a core locks keys of its shard for operations, hands over what they need, and takes it back.
//!
//! [`locks`](super::locks) decides which operation is granted and which waits; this module moves the entries.

use super::locks::Decision;
use super::{Grant, Keys, Lent, LockRequest, LogSwitch, MovedEntry, Release, Returned, Scope};
#[cfg(test)]
use crate::core::witness::{Event, tell};
use crate::dispatch::Engine;
use crate::dispatch::execute::Counted;
use crate::dispatch::mesh::Answer;
use kvshard::Shard;
use kvshard::keyspace::{Key, KeyName};

impl Engine {
    /// An operation of some core asks for keys of this core's shard.
    pub(in crate::dispatch) fn lock(&mut self, request: LockRequest) {
        self.lock_unsaved_of(&request.scope);
        let decision = self.locks.request(request);
        let is_refused = matches!(decision, Decision::Refused(_));
        self.answer_operation(decision);
        if !is_refused {
            self.reconsider_waiting();
        }
    }

    /// After the locks have changed, answers the waiting operations that can now be granted or must be refused.
    pub(in crate::dispatch) fn reconsider_waiting(&mut self) {
        let decisions = self.locks.reconsider();
        decisions.into_iter().for_each(|decision| self.answer_operation(decision));
    }

    fn answer_operation(&mut self, decision: Decision) {
        match decision {
            Decision::Granted(request) => self.lend(request),
            Decision::Waits => {}
            Decision::Refused(operation) => self.send_answer(usize::from(operation.core), Answer::Refused { operation }),
        }
    }

    /// Hands over what an operation needs; it is locked for that operation already.
    fn lend(&mut self, request: LockRequest) {
        let LockRequest { from: operation, scope, lends, check_watch, .. } = request;
        let shard = self.core.shard.as_mut().expect("an unclaimed shard is in place");
        let watch_holds_until = check_watch.map_or(i64::MAX, |client| shard.watch_holds_until(client));
        let lent = match scope {
            Scope::Shard => self.lend_shard(),
            Scope::Keys { keys, db } if lends => lend_entries(shard, &keys, db),
            Scope::Keys { .. } => Lent::Locks,
        };
        #[cfg(test)]
        if let Lent::Entries { entries, .. } = &lent {
            tell(Event::Lent { core: self.core.id, ticket: request.ticket, entries: entries.len() });
        }
        self.send_feed();
        let (to, shows) = (usize::from(operation.core), !matches!(lent, Lent::Locks));
        let mut grant = Grant { operation, shard_id: self.core.id, lent, watch_holds_until, log_bytes: 0 };
        if !shows {
            return self.send_answer(to, Answer::Granted(Box::new(grant)));
        }
        self.core.seal();
        grant.log_bytes = self.core.log.bytes();
        // The operation's effects must not become durable before the changes that it reads here.
        self.answer_when_durable(to, Answer::Granted(Box::new(grant)));
    }

    /// Takes the shard from the core, after passing on what others must know of it while it is away. Panics if it is away already.
    pub(in crate::dispatch) fn take_shard(&mut self) -> Box<Shard> {
        self.collect_invalidations();
        self.publish_candidate();
        self.core.shard.take().expect("an unclaimed shard is in place")
    }

    fn lend_shard(&mut self) -> Lent {
        let mut shard = self.take_shard();
        // The shard may be requested for a pause, so refresh the pause state: see `pause`.
        self.look_at_node();
        shard.settings.paused = self.core.scratch.settings.paused;
        self.core.shard_lent(&shard);
        self.core.take_effects(&mut shard);
        Lent::Shard(shard)
    }

    /// Takes back the keys or the shard from an operation, and runs the commands that waited for them.
    pub(in crate::dispatch) fn release(&mut self, release: Release) {
        let Release { ticket, mut returned, logged, confirm, unwatch } = release;
        if let Returned::Shard { log_switch, .. } = &mut returned
            && let Some(log_switch) = log_switch.take()
        {
            let segment = match log_switch {
                LogSwitch::To(segment) => Some(*segment),
                LogSwitch::Off => None,
            };
            self.core.log.switch(segment, self.core.config.aof_timestamp_enabled);
        }
        if let Some(logged) = &logged {
            self.log_operation(logged);
        }
        let may_tend = matches!(returned, Returned::Shard { freeze: None, .. });
        self.put_back(ticket, returned);
        if let Some(operation) = confirm {
            self.tell_caches();
            let (to, answer) = (usize::from(operation.core), Answer::Confirmed { operation });
            match logged.is_some_and(|logged| logged.is_long) {
                true => self.answer_when_written(to, answer),
                false => self.answer_when_durable(to, answer),
            }
        }
        if may_tend {
            self.catch_up_with_shard();
        }
        self.publish_candidate();
        if let Some(client) = unwatch {
            self.with_shard_or_later(move |shard| shard.watch.unwatch(client));
        }
        self.serve_left();
        self.run_unlocked();
    }

    /// Puts back what an operation has returned, and unlocks it.
    fn put_back(&mut self, ticket: u64, returned: Returned) {
        match returned {
            Returned::Shard { shard, freeze, .. } => {
                self.core.shard_returned(shard);
                self.publish_events();
                self.locks.release_shard(ticket, freeze);
                self.lock_unsaved_of_parked();
            }
            // An operation that needs no key here has not kept others from claiming the shard.
            Returned::Entries { keys, .. } if keys.is_empty() => {}
            Returned::Entries { .. } => {
                let keys = install_returned(self.core.shard.as_mut().expect("a shard with locked keys is in place"), returned);
                #[cfg(test)]
                tell(Event::Lent { core: self.core.id, ticket, entries: 0 });
                self.locks.release_keys(ticket, &keys);
            }
            Returned::Locks { keys, share } => {
                if let Some(share) = share {
                    let _counted_elsewhere = self.run_share(&share, share.args.args(), Counted::Share);
                }
                self.locks.release_keys(ticket, &keys);
            }
        }
    }
}

/// Takes the entries of `keys`, and the clients that wait for them, out of a shard. `db`: `None` for all databases.
pub(super) fn lend_entries(shard: &mut Shard, keys: &[KeyName], db: Option<usize>) -> Lent {
    let dbs = db.map_or(0..shard.dbs.len(), |db| db..db + 1);
    let (mut entries, mut waiters): (Vec<MovedEntry>, _) = (Vec::with_capacity(keys.len()), Vec::new());
    let mut journals = Vec::new();
    let placed: Vec<Key<'_>> = keys.iter().map(|key| shard.hasher.key(key)).collect();
    dbs.clone().for_each(|db| shard.dbs[db].prefetch_all(placed.iter()));
    for key in &placed {
        for db in dbs.clone() {
            entries.extend(shard.dbs[db].take(key).map(|entry| (db, entry)));
            journals.extend(shard.journals.take(db, key.bytes));
            if !shard.waiters.is_empty() {
                shard.waiters.lend(db, key.bytes, &mut waiters);
            }
        }
    }
    Lent::Entries { entries, waiters, journals }
}

/// Puts entries that were lent back into their shard, and returns their keys.
pub(super) fn install_returned(shard: &mut Shard, returned: Returned) -> Keys {
    let Returned::Entries { keys, entries, journals, changed, notes, wait } = returned else { unreachable!("entries were lent") };
    entries.into_iter().for_each(|(db, entry)| shard.install(db, entry));
    changed.iter().for_each(|change| shard.changed_elsewhere(change));
    // Install the journals after reporting the changes: the journals already contain them.
    shard.journals.install(journals);
    notes.iter().for_each(|note| shard.tracking.repeat(&shard.hasher, note));
    if let Some((waiter, keys)) = wait.filter(|(waiter, _)| !waiter.is_claimed()) {
        shard.waiters.add(waiter, keys.iter().map(|key| &**key));
    }
    keys
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::config::values::{AppendFsync, MaxmemoryPolicy};
    use crate::dispatch::mesh::OperationId;
    use crate::exchange::durability::Segment;
    use crate::exchange::replication::Mode;
    use crate::persistence::segment::testing::groups;
    use crate::persistence::spanning::SegmentSeq;
    use crate::simulation::node::{lone_engine, run_on};
    use kvshard::command::ArgsBuf;
    use kvshard::family;
    use kvshard::keyspace::ClientId;
    use kvshard::keyspace::waiters::{Awaited, Waiter};
    use std::cell::Cell;
    use std::sync::Arc;

    /// A core that has just changed something and is then asked for the key "a".
    fn asked(appendfsync: AppendFsync) -> Engine {
        let (mut engine, _to_peers) = lone_engine();
        engine.core.config = Arc::new(Config { appendfsync, ..Config::default() });
        let file = tempfile::tempfile().expect("a temporary file");
        engine.core.log.switch(Some(Segment { file, seq: SegmentSeq(1), bytes: Cell::new(0) }), false);
        let shard = engine.core.shard.as_mut().expect("nothing is lent");
        shard.effects = groups(&[&[(0, "SET a 1")]]);
        let blpop = family::commands().find(|command| command.spec.name == "blpop").expect("exists");
        let waiter = Waiter {
            client: ClientId(1),
            core: 0,
            spec: &blpop.spec,
            args: ArgsBuf::from_slices(&[b"BLPOP", b"a", b"0"]),
            db: 0,
            resp3: false,
            awaited: Awaited::List,
            claimed: Arc::default(),
            remote: false.into(),
        };
        shard.waiters.add(Arc::new(waiter), [&b"a"[..]].into_iter());
        engine.lock(wants_a(9));
        engine
    }

    fn wants_a(ticket: u64) -> LockRequest {
        let from = OperationId { core: 0, index: ticket as u32, generation: 0 };
        let scope = Scope::Keys { keys: [b"a"[..].into()].into(), db: Some(0) };
        LockRequest { from, ticket, scope, lends: true, check_watch: None }
    }

    #[test]
    fn clients_that_wait_for_a_key_go_with_it_and_so_does_the_length_of_the_log() {
        let mut engine = asked(AppendFsync::EverySec);
        let Some(Answer::Granted(grant)) = engine.operations.own_answers.pop_front() else { panic!("the key is free") };
        assert!(grant.log_bytes > 0 && grant.log_bytes == engine.core.log.bytes(), "with the last change");
        assert!(matches!(grant.lent, Lent::Entries { waiters, .. } if waiters.len() == 1));
    }

    /// An operation never waits for an older one.
    #[test]
    fn who_waits_is_refused_when_an_older_operation_lines_up() {
        let mut engine = asked(AppendFsync::EverySec);
        let _granted = engine.operations.own_answers.pop_front();
        engine.lock(wants_a(5));
        assert!(engine.operations.own_answers.is_empty(), "it waits");
        engine.lock(wants_a(3));
        let refused = engine.operations.own_answers.pop_front();
        assert!(matches!(refused, Some(Answer::Refused { operation }) if operation.index == 5));
    }

    /// A key that was filled during a pause is still ready when an MSET locks it. Replicas may have that MSET already.
    #[test]
    fn nobody_is_served_from_a_locked_key() {
        let (mut engine, _to_peers) = lone_engine();
        let (waiter, _) = crate::dispatch::block::tests::blpop(1, 0);
        waiter.remote.store(false, std::sync::atomic::Ordering::Relaxed);
        let shard = engine.core.shard.as_mut().expect("nothing is lent");
        shard.waiters.add(waiter.clone(), [&b"a"[..]].into_iter());
        run_on(shard, "RPUSH a 1");
        engine.lock(LockRequest { lends: false, ..wants_a(9) });
        engine.serve_left();
        assert!(!waiter.is_claimed());
        assert!(engine.core.shard.as_ref().is_some_and(|shard| shard.waiters.has_ready()), "it is looked at again");
    }

    /// Replicas may have the MSET that has locked the key already, and would get the deletion after the new value.
    #[test]
    fn the_expiry_cycle_spares_a_locked_key() {
        let (mut engine, _to_peers) = lone_engine();
        let shard = engine.core.shard.as_mut().expect("nothing is lent");
        ["SET a 1 PXAT 5", "SET b 1 PXAT 5"].into_iter().for_each(|line| run_on(shard, line));
        engine.lock(LockRequest { lends: false, ..wants_a(9) });
        engine.core.now = 1000;
        (0..100).for_each(|_| engine.cron());
        let shard = engine.core.shard.as_ref().expect("only a key is locked");
        assert_eq!([b"a", b"b"].map(|key| shard.dbs[0].contains(&shard.hasher.key(key))), [true, false]);
    }

    #[test]
    fn the_expiry_cycle_breaks_a_watch() {
        let (mut engine, _to_peers) = lone_engine();
        let shard = engine.core.shard.as_mut().expect("nothing is lent");
        run_on(shard, "SET a 1 PXAT 5");
        shard.watch_key(ClientId(1), 0, b"a", 0);
        engine.core.now = 1000;
        engine.cron();
        let shard = engine.core.shard.as_ref().expect("nothing is lent");
        assert!(shard.key_count() == 0 && shard.watch_is_broken(ClientId(1), 1000));
    }

    /// The key is missing both before and after the operation.
    #[test]
    fn writing_and_deleting_a_lent_key_breaks_a_watch_from_after_its_expiry() {
        let (mut engine, _to_peers) = lone_engine();
        let mut scratch = engine.core.new_scratch();
        let shard = engine.core.shard.as_mut().expect("nothing is lent");
        run_on(shard, "SET a 1 PXAT 5");
        shard.watch_key(ClientId(1), 0, b"a", 1000);
        drop(lend_entries(shard, &wants_a(9).scope.into_keys(), Some(0)));
        scratch.begin_recording();
        ["SET a 2", "DEL a"].into_iter().for_each(|line| run_on(&mut scratch, line));
        scratch.end_recording().iter().for_each(|change| shard.changed_elsewhere(change));
        assert!(shard.watch_is_broken(ClientId(1), 1000));
    }

    /// Regression: nothing expired on a core that lent its shard more often than its cron ran.
    #[test]
    fn a_shard_that_has_missed_the_cron_is_tended_before_it_is_lent_again() {
        let (mut engine, _to_peers) = lone_engine();
        run_on(engine.core.shard.as_mut().expect("nothing is lent"), "SET a 1 PXAT 5");
        engine.core.now = 1000;
        let wants_shard = |ticket| LockRequest { scope: Scope::Shard, ..wants_a(ticket) };
        let lent = |engine: &mut Engine| match engine.operations.own_answers.pop_front() {
            Some(Answer::Granted(grant)) => match grant.lent {
                Lent::Shard(shard) => shard,
                _ => panic!("the shard was asked for"),
            },
            _ => panic!("the shard is free"),
        };
        engine.lock(wants_shard(9));
        let shard = lent(&mut engine);
        engine.cron();
        engine.lock(wants_shard(5));
        assert_eq!(shard.key_count(), 1);
        engine.release(Release::new(9, Returned::Shard { shard, freeze: None, log_switch: None }));
        assert_eq!(lent(&mut engine).key_count(), 0);
    }

    /// Regression: the score 0 dated from a moment at which all keys were lent, and a write got OOM.
    #[test]
    fn a_shard_that_is_lent_has_published_that_it_can_evict() {
        let (mut engine, _to_peers) = lone_engine();
        engine.core.apply_config(Arc::new(Config {
            maxmemory: 1,
            maxmemory_policy: MaxmemoryPolicy::AllkeysLru,
            ..Config::default()
        }));
        engine.publish_candidate();
        let score = |engine: &Engine| engine.core.node.per_core[0].candidate_score.load(std::sync::atomic::Ordering::Relaxed);
        assert_eq!(score(&engine), 0);
        run_on(engine.core.shard.as_mut().expect("nothing is lent"), "SET a 1");
        engine.lock(LockRequest { scope: Scope::Shard, ..wants_a(9) });
        assert!(engine.core.shard.is_none() && score(&engine) > 0);
    }

    /// Regression: the older mode was the last to be set, so the node wrote no replication stream.
    #[test]
    fn a_mode_switch_that_was_refused_is_not_overtaken_by_the_next() {
        let (mut engine, _to_peers) = lone_engine();
        let node = engine.core.node.clone();
        node.persistence.open();
        let order = |engine: &mut Engine, feeds| {
            node.replication.wish(|wishes| wishes.mode = Some(Mode { feeds, is_replica: false }));
            engine.look_at_replication();
            while engine.take_own_answers() {}
        };
        let older = node.take_ticket();
        engine.lock(LockRequest { lends: false, ..wants_a(older) });
        let _granted = engine.operations.own_answers.pop_front();
        order(&mut engine, false);
        assert!(engine.operations.has_held_back(), "it is refused");
        engine.release(Release::new(older, Returned::Locks { keys: wants_a(older).scope.into_keys(), share: None }));
        order(&mut engine, true);
        while engine.retry_refused() | engine.take_own_answers() {}
        assert!(engine.operations.is_at_rest() && node.replication.mode().feeds);
    }

    #[test]
    fn with_always_a_key_leaves_when_its_changes_are_on_disk() {
        assert!(asked(AppendFsync::Always).operations.own_answers.is_empty());
    }
}
