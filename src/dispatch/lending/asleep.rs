//! Handles requests in place of a sleeping core, so that an operation on its keys need not wake it twice.
//!
//! The requesting core takes the entries out of the shard that the sleeper has [left](crate::dispatch::lend), and leaves the shard
//! [`Reserved`]: no other core can borrow it, and if the owner wakes, it enters the lock into its own [`Locks`](super::locks::Locks)
//! and gets the release as a message. If it is still asleep when the operation ends, it never learns of the operation.
//!
//! Nothing is handled this way while an earlier request to that core is unread, so requests keep their order.

use super::lender::{install_returned, lend_entries};
use super::locks::Decision;
use super::{Grant, LockRequest, Release, Returned, Scope};
#[cfg(test)]
use crate::core::witness::{Event, tell};
use crate::dispatch::Engine;
use crate::dispatch::mesh::{Answer, Request};
use kvshard::Shard;
use kvshard::keyspace::ClientId;
use std::sync::Arc;

/// A sleeping core's shard that other cores must not use.
pub struct Reserved {
    pub shard: Box<Shard>,
    /// The request to which keys are lent. `None`: no keys are lent.
    pub lock: Option<LockRequest>,
}

impl Engine {
    /// Asks another core for what an operation needs. `is_next`: all earlier commands of the operation's client have run.
    pub(super) fn lock_elsewhere(&mut self, owner: usize, request: LockRequest, is_next: bool) {
        let LockRequest { from: operation, scope: Scope::Keys { ref keys, db }, lends: true, check_watch, .. } = request else {
            return self.mesh.request(owner, Request::Lock(Box::new(request)));
        };
        let Some(mut shard) = self.borrow_if(owner, |shard| is_next && self.leaves_nothing_but_waiters(shard)) else {
            return self.mesh.request(owner, Request::Lock(Box::new(request)));
        };
        let watch_holds_until = check_watch.map_or(i64::MAX, |client| shard.watch_holds_until(client));
        let lent = lend_entries(&mut shard, keys, db);
        #[cfg(test)]
        if let super::Lent::Entries { entries, .. } = &lent {
            tell(Event::Lent { core: owner, ticket: request.ticket, entries: entries.len() });
        }
        self.mesh.reserve(owner, Reserved { shard, lock: Some(request) });
        self.core.counters.on_sleeping_cores += 1;
        let grant = Grant { operation, shard_id: owner, lent, watch_holds_until, log_bytes: 0 };
        self.send_answer(self.core.id, Answer::Granted(Box::new(grant)));
    }

    /// Returns to another core what it has lent.
    pub(super) fn release_elsewhere(&mut self, owner: usize, release: Release) {
        let is_plain = matches!(&release.returned, Returned::Entries { notes, .. } if notes.is_empty())
            && release.logged.is_none()
            && release.confirm.is_none();
        let reserved = (is_plain && self.mesh.has_read_all(owner)).then(|| self.mesh.take_reserved(owner)).flatten();
        let Some(Reserved { mut shard, lock }) = reserved else {
            return self.mesh.request(owner, Request::Release(Box::new(release)));
        };
        assert_eq!(lock.map(|lock| lock.ticket), Some(release.ticket), "a core with locked keys does not leave its shard");
        install_returned(&mut shard, release.returned);
        #[cfg(test)]
        tell(Event::Lent { core: owner, ticket: release.ticket, entries: 0 });
        release.unwatch.into_iter().for_each(|client| shard.watch.unwatch(client));
        self.put_back_or_wake(owner, shard);
    }

    /// Removes a client of this core from the waiters of another core's shard.
    pub(in crate::dispatch) fn end_wait_elsewhere(&mut self, owner: usize, client: ClientId) {
        // The client's blocking command may be in a batch that the owner has read but not finished.
        let Some(mut shard) = self.borrow_if(owner, |_| self.hops_outstanding == 0) else {
            return self.mesh.request(owner, Request::Unwait(client));
        };
        shard.waiters.remove(client);
        self.put_back_or_wake(owner, shard);
    }

    /// Takes the shard back after the core has slept.
    pub fn take_shard_back(&mut self) {
        let Reserved { shard, lock } = self.mesh.take_back();
        self.core.shard = Some(shard);
        if let Some(request) = lock {
            let decision = self.locks.request(request);
            assert!(matches!(decision, Decision::Granted(_)), "the locks were quiet when the shard was left");
        }
    }

    /// The shard of a sleeping core that has read all requests of this one, if it `fits`.
    fn borrow_if(&self, owner: usize, fits: impl FnOnce(&Shard) -> bool) -> Option<Box<Shard>> {
        let shard = self.mesh.borrow(owner)?;
        if self.mesh.has_read_all(owner) && fits(&shard) {
            return Some(shard);
        }
        self.mesh.put_back(owner, shard);
        None
    }

    /// Gives a shard back. If blocked clients can be served, only its owner may use it next.
    fn put_back_or_wake(&mut self, owner: usize, shard: Box<Shard>) {
        if !shard.waiters.has_ready() {
            return self.mesh.put_back(owner, shard);
        }
        self.mesh.reserve(owner, Reserved { shard, lock: None });
        self.mesh.request(owner, Request::Tell(Arc::new(|_| Box::new(()))));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dispatch::block::tests::blpop;
    use crate::dispatch::lending::{Keys, Lent};
    use crate::dispatch::mesh::{Doorbell, OperationId, meshes};
    use crate::reactor::Wake;
    use crate::simulation::node::{lone_engine, run_on};
    use kvshard::shard::{Change, ChangeKind};

    /// Core 0, and core 1, which has the list "a" and sleeps.
    fn pair(change: impl FnOnce(&mut Shard)) -> (Engine, Engine) {
        let ((mut engine, _), (mut owner, _)) = (lone_engine(), lone_engine());
        let mut meshes = meshes(2, Arc::new([(); 2].map(|()| Doorbell::new(Wake::simulated())).into()));
        (owner.mesh, engine.mesh) = (meshes.remove(1), meshes.remove(0));
        let shard = owner.core.shard.as_mut().expect("nothing is lent");
        run_on(shard, "RPUSH a 1");
        change(shard);
        assert!(owner.mesh.sleep() && owner.leave_shard());
        (engine, owner)
    }

    /// Asks for "a". If it is granted at once, returns a release that reports a write.
    fn lock(engine: &mut Engine) -> Option<Release> {
        let keys = Keys::from([b"a"[..].into()]);
        let scope = Scope::Keys { keys: keys.clone(), db: Some(0) };
        engine.lock_elsewhere(
            1,
            LockRequest { from: OperationId::nobody(0), ticket: 9, scope, lends: true, check_watch: None },
            true,
        );
        let Answer::Granted(grant) = engine.operations.own_answers.pop_front()? else { panic!("nothing else is asked") };
        let Lent::Entries { entries, journals, .. } = grant.lent else { panic!("entries were asked for") };
        let changed = vec![Change { db: 0, key: keys[0].clone(), kind: ChangeKind::Written }];
        Some(Release::new(9, Returned::Entries { keys, entries, journals, changed, notes: Vec::new(), wait: None }))
    }

    #[test]
    fn a_core_sleeps_through_an_operation() {
        let (mut engine, _owner) = pair(|_| {});
        let release = lock(&mut engine).expect("it sleeps");
        assert!(engine.mesh.borrow(1).is_none(), "a key is missing from the shard");
        engine.release_elsewhere(1, release);
        assert!(engine.mesh.has_read_all(1) && engine.mesh.borrow(1).is_some_and(|shard| shard.key_count() == 1));
    }

    #[test]
    fn a_core_that_wakes_meanwhile_finds_the_key_locked() {
        let (mut engine, mut owner) = pair(|_| {});
        let release = lock(&mut engine).expect("it sleeps");
        owner.take_shard_back();
        assert!(owner.locks.holds(b"a") && !owner.leave_shard());
        engine.release_elsewhere(1, release);
        engine.mesh.flush();
        assert!(owner.read_mail() && owner.locks.is_quiet() && owner.core.shard.is_some_and(|shard| shard.key_count() == 1));
    }

    #[test]
    fn a_filled_key_is_kept_for_its_blocked_client() {
        let (mut engine, _owner) = pair(|shard| shard.waiters.add(blpop(1, 0).0, [&b"a"[..]].into_iter()));
        let release = lock(&mut engine).expect("it sleeps");
        engine.release_elsewhere(1, release);
        assert!(engine.mesh.borrow(1).is_none() && !engine.mesh.has_read_all(1), "the owner is woken");
    }

    #[test]
    fn a_message_is_sent_if_the_shard_has_a_log_or_an_earlier_request_is_unread() {
        assert!(lock(&mut pair(|shard| shard.effects.enabled = true).0).is_none());
        let (mut engine, _owner) = pair(|_| {});
        engine.mesh.request(1, Request::Unwatch(ClientId(1)));
        assert!(lock(&mut engine).is_none());
    }
}
