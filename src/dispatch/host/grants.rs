//! A shard's side of transactions: it runs the work that its [queue](crate::dispatch::queue) grants, hands keys or itself over, and
//! takes them back.

use super::{Host, refuse_item};
#[cfg(test)]
use crate::core::trace::{Event as Trace, tell};
use crate::dispatch::locks::Ticket;
use crate::dispatch::mesh::batch::{FragmentEnd, Item};
use crate::dispatch::mesh::message::{Answer, MeshRequest};
use crate::dispatch::mesh::replies::Replies;
use crate::dispatch::mesh::transfer::{Acquire, Entries, Grant, Granted, Release, Returned, Scope};
use crate::dispatch::queue::Work;
use crate::dispatch::upkeep::evict;
use crate::dispatch::{invalidate, publish};
use kvreplication::merge::RunKind;
use kvshard::command::ArgsBuf;
use kvshard::{Error, Shard, ShardId};

impl Host {
    /// Queues work, and runs it if it need not wait.
    pub(crate) fn queue_work(&mut self, work: Work) {
        self.begin_wait(work.is_followed_write());
        self.queue.push(&mut self.core.store, &mut self.core.counters, &self.core.view.time, work);
        self.grant_locks();
    }

    /// Runs all work whose locks have become free, except scripts: see [`Host::begin_granted_script`].
    pub(crate) fn grant_locks(&mut self) {
        if std::mem::replace(&mut self.is_granting, true) {
            return;
        }
        while let Some((ticket, work)) = self.queue.next_granted(&mut self.core.store, &self.mesh) {
            self.end_wait(work.is_followed_write());
            match work {
                Work::Command { item, args } => {
                    let mut replies = self.begin_granted(ticket, &item);
                    self.begin_charging(item.session.user);
                    let news =
                        self.run_sent(item.origin.core, &item.session, (item.command, args.args(), item.key), &mut replies.bytes);
                    self.end_charging();
                    replies.end(item.origin, news);
                    self.send_replies(item.origin.core, replies);
                }
                Work::Job { target, job, .. } => {
                    self.queue.release(ticket);
                    self.run_job(target, &job);
                }
                Work::Fragments(batch) => self.run_fragments(ticket, batch),
                Work::Acquire(acquire) => self.grant(ticket, *acquire),
            }
            self.end_run();
        }
        self.is_granting = false;
    }

    /// Unlocks the keys of a command that is about to run: it runs at once, and others are granted only afterwards.
    fn begin_granted(&mut self, ticket: Ticket, item: &Item) -> Box<Replies> {
        self.begin_run(item.rank, RunKind::OnShard);
        self.queue.release(ticket);
        self.core.view.time.begin_commands();
        Box::default()
    }

    /// The next script whose locks have become free. The caller runs it, and then calls [`Host::end_granted_script`].
    pub(crate) fn begin_granted_script(&mut self) -> Option<(Item, ArgsBuf, Box<Replies>)> {
        let (ticket, item, args) = self.queue.next_script(&mut self.core.store, &self.mesh)?;
        self.end_wait(item.is_followed_write());
        let replies = self.begin_granted(ticket, &item);
        self.is_granting = true;
        self.runs_late = !item.is_barrier && !self.queue.locks().is_quiet();
        Some((item, args, replies))
    }

    pub(crate) fn end_granted_script(&mut self, item: &Item, replies: Box<Replies>) {
        self.is_granting = false;
        self.runs_late = false;
        self.end_run();
        self.send_replies(item.origin.core, replies);
        self.grant_locks();
    }

    /// Whether the running script has waited, and others still wait behind it. It may then touch only the keys that it has
    /// locked: on other keys, transactions that follow it in the order may have run already.
    pub(crate) fn runs_late(&self) -> bool {
        self.runs_late
    }

    /// Retries postponed work, and withdraws or retries the barriers whose deadline has passed. Call this once a turn.
    #[inline]
    pub(crate) fn poll_locks(&mut self) {
        if self.queue.collect_fetched() || self.queue.has_work() || self.queue.locks().has_backlog() || self.queue.is_frozen() {
            self.retry_waiting();
        }
    }

    fn retry_waiting(&mut self) {
        self.queue.thaw(&self.core.view.conditions());
        self.queue.encode_unsaved(&self.core.view, &mut self.core.store);
        self.queue.retry_postponed();
        self.grant_locks();
        let now = self.core.view.time.nanos();
        self.queue.withdraw_barriers(now).into_iter().for_each(|work| self.reject(work, None));
        if self.core.store.reads.is_stalled() {
            // The primary's commands hold their keys until the tier has room, and INFO has to tell why.
            for work in self.queue.withdraw(|work| matches!(work, Work::Job { is_impatient: true, .. })) {
                self.reject(work, None);
            }
        }
        self.queue.retry_barriers(&self.core.view, &mut self.core.counters, now);
        self.grant_locks();
    }

    /// If a busy script holds this core's shard, answers the work that waits for it. Work that cannot fail keeps waiting. Call this
    /// on every turn: work may have begun to wait between two busy scripts, or come late.
    pub(crate) fn refuse_if_busy(&mut self) {
        if self.core.view.refresh_busy() {
            let error = self.core.view.busy_error();
            self.queue.withdraw_fallible().into_iter().for_each(|work| self.reject(work, Some(&error)));
        }
    }

    /// Answers work that was withdrawn from the queue without getting its locks. A job runs without them. `error` is `None` for a
    /// barrier that its origin core may send again.
    #[cold]
    fn reject(&mut self, work: Work, error: Option<&Error>) {
        self.end_wait(work.is_followed_write());
        match work {
            Work::Command { item, .. } => {
                let mut replies = Box::new(Replies::default());
                refuse_item(&mut self.core.counters, &item, error.expect("a command is refused with an error"), &mut replies);
                self.send_replies(item.origin.core, replies);
            }
            Work::Job { target, job, .. } => self.run_job(target, &job),
            Work::Fragments(mut batch) => {
                for watch in &batch.watches {
                    self.forget_watched(watch.client, &watch.keys);
                }
                batch.is_withdrawn = error.is_none();
                batch.refusal = error.cloned();
                batch.skip_to(batch.fragments.len(), FragmentEnd::Refused);
                self.return_batch(batch);
            }
            Work::Acquire(acquire) => self.mesh.answer(acquire.from.core, Answer::Refused { id: acquire.from }),
        }
    }

    /// Sends a transaction the entries or the shard that it has asked for. They are locked for it already.
    fn grant(&mut self, ticket: Ticket, Acquire { from: id, scope, check_watch, is_followed, rank, .. }: Acquire) {
        if is_followed {
            self.await_release(ticket);
        }
        self.begin_run(rank, RunKind::OnShard);
        let shard = self.core.store.shard_mut().expect("an unclaimed shard is in place");
        let watch_holds_until = check_watch.map_or(i64::MAX, |client| shard.watch_holds_until(client));
        let granted = match scope {
            Scope::Shard => Granted::Shard(self.grant_shard()),
            Scope::Keys { keys, db } => {
                let entries = Entries::take(shard, &keys, db);
                self.spiller.note_grant(&self.core.view, ticket);
                let mut waiters = Vec::new();
                for key in keys.iter().filter(|_| !shard.waiters.is_empty()) {
                    let dbs = db.map_or(0..shard.dbs().len(), |db| db..db + 1);
                    waiters.extend(dbs.filter_map(|db| shard.waiters.grant(db, key, |_| true)));
                }
                #[cfg(test)]
                tell(Trace::Granted { core: self.core.view.id(), ticket: ticket.number(), entries: entries.list.len() });
                Granted::Entries { entries, waiters }
            }
        };
        let grant = Grant { id, shard_id: self.core.view.id(), ticket, granted, watch_holds_until, rank };
        self.mesh.grant(id.core, Answer::Granted(Box::new(grant)));
    }

    /// Takes the shard out of the core. First passes on its invalidations, its eviction candidate and its effects, which cannot
    /// be read while it is away. Panics if it is away already.
    pub(crate) fn take_shard(&mut self) -> Box<Shard> {
        let core = &mut self.core;
        invalidate::collect(core, &mut self.mesh);
        evict::publish_candidate(&core.view, &core.store);
        core.seal();
        core.store.take_shard()
    }

    fn grant_shard(&mut self) -> Box<Shard> {
        let mut shard = self.take_shard();
        let core = &mut self.core;
        // The shard may be requested for a pause, so refresh the pause state: see `pause`.
        core.refresh_conditions();
        shard.settings.keeps_expired = core.view.settings().keeps_expired;
        shard
    }

    /// Sends a transaction's release to a shard, which may be this core's.
    pub(crate) fn send_release(&mut self, shard: ShardId, release: Release) {
        if shard == self.core.view.id() {
            return self.release(release);
        }
        self.mesh.request(shard, MeshRequest::Release(Box::new(release)));
    }

    /// Takes back the keys or the shard from a transaction, and runs the work that waited for them.
    pub(crate) fn release(&mut self, release: Release) {
        let is_shard_back = matches!(release.returned, Returned::Shard { freeze: None, .. });
        for Release { ticket, returned, confirm, .. } in self.queue.due_releases(release) {
            self.put_back(ticket, returned);
            self.spiller.note_release(ticket);
            let Some(id) = confirm else { continue };
            self.send_invalidations();
            self.mesh.answer(id.core, Answer::Confirmed { id });
        }
        if is_shard_back {
            self.catch_up_with_shard();
        }
        evict::publish_candidate(&self.core.view, &self.core.store);
        self.serve_left();
        self.grant_locks();
    }

    /// Puts back the entries or the shard that a transaction has returned, and releases its locks.
    fn put_back(&mut self, ticket: Ticket, returned: Returned) {
        match returned {
            Returned::Shard { shard, freeze } => {
                self.core.shard_returned(shard);
                self.end_script();
                self.end_run();
                publish::shard_events(&mut self.core, &mut self.mesh);
                self.core.requests.is_turn_due |= self.core.store.is_cutting();
                if let Some(save) = freeze {
                    return self.queue.freeze(save, ticket).into_iter().for_each(|job| self.reject(job, None));
                }
            }
            // A transaction without keys here has not kept others from claiming the shard, and returns nothing.
            Returned::Entries(returned) => {
                match self.core.store.shard_mut() {
                    Some(shard) => self.spiller.install(&self.core.view, shard, returned),
                    None => assert!(returned.entries.list.is_empty(), "a shard with locked keys is in place"),
                }
                #[cfg(test)]
                tell(Trace::Granted { core: self.core.view.id(), ticket: ticket.number(), entries: 0 });
                self.end_await_release(ticket);
            }
        }
        self.queue.release(ticket);
    }
}
