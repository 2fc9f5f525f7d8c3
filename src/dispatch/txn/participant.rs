//! A shard's side of transactions: it queues work behind its [`locks`](super::locks), runs or lends what is granted, and takes it
//! back.
//!
//! Work that is granted may still be *postponed*, with its locks held: while a save encodes a large value that the work would
//! change, and while the client's core has too many unread replies.
//!
//! A barrier stops all later work of the shard, so it must not wait long for a holder such as a huge MIGRATE. After
//! [`patience_nanos`] it leaves the queue, and is tried again later with more patience.

use super::locks::{LockId, Ticket, Wanted};
use super::pieces::Pieces;
use super::{Acquire, Grant, Lent, LogSwitch, MovedEntry, Release, Returned, ReturnedEntries, Scope};
use crate::core::registry::{Plan, Registered};
#[cfg(test)]
use crate::core::witness::{Event, tell};
use crate::dispatch::Engine;
use crate::dispatch::mesh::batch::{Item, Replies};
use crate::dispatch::mesh::message::{Answer, Job, OperationId};
use crate::dispatch::request::{gate, keys};
use crate::exchange::phase::Phase;
use kvshard::command::ArgsBuf;
use kvshard::keyspace::{ClientId, Key, KeyName};
use kvshard::{Args, Flags, Shard};
use std::collections::VecDeque;

/// How long a barrier waits at its first attempt.
const PATIENCE_NANOS: u64 = 2_000_000;
/// The longest pause between two attempts.
const BACKOFF_NANOS_MAX: u64 = 1_000_000_000;

/// How long a barrier that was refused `attempt` times waits for earlier holders. It doubles, so no barrier starves.
pub fn patience_nanos(attempt: u32) -> u64 {
    PATIENCE_NANOS << attempt.min(32)
}

/// The pause after that attempt, in which the shard serves others.
pub fn backoff_nanos(attempt: u32) -> u64 {
    (4 * patience_nanos(attempt)).min(BACKOFF_NANOS_MAX)
}

/// What a shard does once it has the locks.
pub enum Work {
    Command {
        item: Item,
        args: ArgsBuf,
    },
    /// `locks`: `None` for the whole shard.
    Job {
        operation: OperationId,
        position: usize,
        job: Job,
        locks: Option<Vec<LockId>>,
    },
    Pieces(Box<Pieces>),
    Acquire(Box<Acquire>),
}

/// Work in the queue of the locks.
pub struct Queued {
    work: Work,
    /// When a barrier gives up, nanoseconds on the core's clock. `u64::MAX` for other work.
    gives_up_nanos: u64,
    attempt: u32,
}

/// The work of a shard that is neither running nor in the queue of the locks.
#[derive(Default)]
pub struct Participant {
    postponed: VecDeque<(Ticket, Work)>,
    /// Commands and jobs that have given up as barriers: when they try again, and their number of attempts.
    withdrawn: Vec<(u64, u32, Work)>,
    /// The last save (before shutdown) during which the shard stays claimed although it is back in place, and the claim.
    frozen: Option<(u32, Ticket)>,
    /// Set while a script has the shard although others hold some of its keys: what those have released meanwhile.
    returned_early: Option<Vec<EarlyRelease>>,
    /// [`Engine::grant_locks`] is running. Work that it starts may release locks, and must not start it again.
    is_granting: bool,
    runs_late: bool,
}

/// A [`Release`] that is logged, and waits for the shard.
struct EarlyRelease {
    ticket: Ticket,
    returned: Returned,
    confirm: Option<OperationId>,
    is_only_copy: bool,
}

impl Participant {
    /// Whether the running command has waited, and others still wait behind it. It may then touch only the keys that it has
    /// locked: on other keys, transactions that follow it in the order may have run already.
    pub fn runs_late(&self) -> bool {
        self.runs_late
    }

    pub fn is_frozen(&self) -> bool {
        self.frozen.is_some()
    }

    /// Whether work is waiting for [`Engine::tend_locks`].
    pub fn has_work(&self) -> bool {
        !self.postponed.is_empty() || !self.withdrawn.is_empty()
    }
}

impl Queued {
    /// Whether the work may run Lua, or a closure that expects the core's own thread.
    pub fn needs_own_thread(&self) -> bool {
        match &self.work {
            Work::Command { item, .. } => item.command.is_script(),
            Work::Job { .. } => true,
            Work::Pieces(_) | Work::Acquire(_) => false,
        }
    }
}

impl Engine {
    /// Whether a command for this core's shard has to go through the queue.
    #[inline]
    pub fn has_to_queue(&self, client: ClientId, command: &'static Registered, args: Args<'_>) -> bool {
        (!self.locks.is_quiet() && self.meets_lock(client, command, args)) || self.unsaved_key_of(command, args).is_some()
    }

    #[inline(never)]
    fn meets_lock(&self, client: ClientId, command: &'static Registered, args: Args<'_>) -> bool {
        let are_free =
            |keys: &[&[u8]]| self.locks.are_free(keys.iter().map(|key| self.locks.id(key)).chain([LockId::of_client(client)]));
        match command.plan {
            Plan::OneKey(at) => !are_free(args.get(at).as_slice()),
            _ => keys::is_about_all(command, args) || !are_free(&keys::keys(command, args)),
        }
    }

    /// A large value that a command may change and that the running save has not encoded yet. The shard would do that in one
    /// step, while all its clients wait.
    #[inline]
    pub(super) fn unsaved_key_of<'a>(&self, command: &'static Registered, args: Args<'a>) -> Option<&'a [u8]> {
        let shard = self.core.shard.as_deref().filter(|shard| shard.is_cutting() && !command.flags().has(Flags::READONLY))?;
        match command.spec.only_key_at() {
            Some(at) => args.get(at).filter(|key| shard.owes_large(key)),
            None => keys::keys(command, args).into_iter().find(|key| shard.owes_large(key)),
        }
    }

    /// Queues work, and runs it if it need not wait.
    pub fn queue_work(&mut self, work: Work) {
        let wanted = match &work {
            Work::Command { item, args } if keys::is_about_all(item.command, args.args()) => Wanted::Shard,
            Work::Command { item, args } => {
                let keys = keys::keys(item.command, args.args()).into_iter().map(|key| self.locks.id(key));
                Wanted::Keys(keys.chain([LockId::of_client(item.session.client)]).collect())
            }
            Work::Job { locks, .. } => locks.clone().map_or(Wanted::Shard, Wanted::Keys),
            Work::Pieces(pieces) => pieces.wanted(&self.locks),
            Work::Acquire(acquire) => match &acquire.scope {
                Scope::Keys { keys, .. } => Wanted::Keys(keys.iter().map(|key| self.locks.id(key)).collect()),
                Scope::Shard => Wanted::Shard,
            },
        };
        let attempt = if let Work::Acquire(acquire) = &work { acquire.attempt } else { 0 };
        self.queue_attempt(wanted, work, attempt);
    }

    fn queue_attempt(&mut self, wanted: Wanted, work: Work, attempt: u32) {
        let gives_up_nanos = match wanted {
            Wanted::Shard => self.clock.nanos() + patience_nanos(attempt),
            Wanted::Keys(_) => u64::MAX,
        };
        let must_wait = match &wanted {
            Wanted::Keys(ids) => !self.locks.is_quiet() && !self.locks.are_free(ids.iter().copied()),
            Wanted::Shard => !self.locks.is_quiet(),
        };
        self.core.counters.mesh.lock_waits += u64::from(must_wait);
        self.locks.request(wanted, Queued { work, gives_up_nanos, attempt });
        self.grant_locks();
    }

    /// Runs all work whose locks have become free.
    pub fn grant_locks(&mut self) {
        if std::mem::replace(&mut self.participant.is_granting, true) {
            return;
        }
        while let Some((ticket, queued)) = self.locks.grant_next() {
            self.run_granted(ticket, queued.work);
        }
        self.participant.is_granting = false;
    }

    /// Calls `queue`. The work that it queues waits for the next [`Engine::grant_locks`], and so does all later work.
    pub fn without_granting(&mut self, queue: impl FnOnce(&mut Engine)) {
        let is_granting = std::mem::replace(&mut self.participant.is_granting, true);
        queue(self);
        self.participant.is_granting = is_granting;
    }

    fn run_granted(&mut self, ticket: Ticket, work: Work) {
        let is_throttled = matches!(&work, Work::Command { item, .. } if self.is_ahead_of(item.origin.core));
        if is_throttled || self.unsaved_key(&work).is_some() {
            return self.participant.postponed.push_back((ticket, work));
        }
        match work {
            Work::Command { item, args } => {
                // What runs at once needs no lock, and others are granted only afterwards.
                self.locks.release(ticket);
                let mut replies = Box::new(Replies::default());
                self.begin_commands();
                self.participant.runs_late = !self.locks.is_quiet();
                self.run_item(&item, args.args(), &mut replies);
                self.participant.runs_late = false;
                self.send_replies(item.origin.core, replies);
            }
            Work::Job { operation, position, job, .. } => {
                self.locks.release(ticket);
                self.run_job(operation, position, &job);
            }
            Work::Pieces(pieces) => self.run_pieces(Some(ticket), pieces),
            Work::Acquire(acquire) => self.lend(ticket, *acquire),
        }
    }

    /// Like [`Engine::unsaved_key_of`]. Lending an entry counts as a change.
    fn unsaved_key<'a>(&self, work: &'a Work) -> Option<&'a [u8]> {
        let shard = self.core.shard.as_deref().filter(|shard| shard.is_cutting())?;
        match work {
            Work::Command { item, args } => self.unsaved_key_of(item.command, args.args()),
            Work::Pieces(pieces) => pieces.commands().find_map(|(command, args)| self.unsaved_key_of(command, args)),
            Work::Acquire(acquire) => match &acquire.scope {
                Scope::Keys { keys, .. } => keys.iter().map(|key| &**key).find(|key| shard.owes_large(key)),
                Scope::Shard => None,
            },
            Work::Job { .. } => None,
        }
    }

    /// Goes on with postponed work, and with barriers whose time has come. Call this once a turn.
    #[inline]
    pub fn tend_locks(&mut self) {
        if self.participant.has_work() || self.locks.has_backlog() || self.participant.is_frozen() {
            self.thaw();
            self.encode_unsaved();
            self.retry_postponed();
            self.time_barriers();
        }
    }

    /// Frees the shard if the last save for which it was frozen is over.
    fn thaw(&mut self) {
        let phase = self.special.phase;
        if let Some((_, ticket)) = self.participant.frozen.take_if(|(save, _)| phase != Phase::LastSave(*save)) {
            self.locks.release(ticket);
        }
    }

    /// Encodes a slice of the first value that work waits for. This does not wait for the disk, so the work goes on whatever
    /// becomes of the save.
    fn encode_unsaved(&mut self) {
        let key = self.participant.postponed.iter().find_map(|(_, work)| self.unsaved_key(work)).map(KeyName::from_slice);
        if let Some((key, shard)) = key.zip(self.core.shard.as_mut()) {
            let _has_more = shard.cut_ahead(&key);
        }
    }

    pub fn retry_postponed(&mut self) {
        if self.participant.returned_early.is_some() {
            return;
        }
        let is_granting = std::mem::replace(&mut self.participant.is_granting, true);
        for (ticket, work) in std::mem::take(&mut self.participant.postponed) {
            self.run_granted(ticket, work);
        }
        self.participant.is_granting = is_granting;
        self.grant_locks();
    }

    fn time_barriers(&mut self) {
        let now = self.clock.nanos();
        // Behind a claim everything waits anyway, but a transaction also holds other shards.
        let is_claimed = self.locks.is_claimed();
        let gives_up = |queued: &Queued| now > queued.gives_up_nanos && (!is_claimed || matches!(queued.work, Work::Acquire(_)));
        for (_, Queued { work, attempt, .. }) in self.locks.withdraw(gives_up) {
            match work {
                Work::Acquire(acquire) => self.refuse_acquire(&acquire),
                Work::Pieces(pieces) => self.withdraw_pieces(pieces),
                work => self.participant.withdrawn.push((now + backoff_nanos(attempt), attempt + 1, work)),
            }
        }
        self.grant_locks();
        // A pause has not waited for the commands that had left the queue.
        let is_paused = |work: &Work| match (work, self.special.paused) {
            (Work::Command { item, .. }, Some(writes_only)) if !item.session.is_loader => {
                !writes_only || item.command.flags().any(gate::MAY_WRITE)
            }
            _ => false,
        };
        let due: Vec<_> = self.participant.withdrawn.extract_if(.., |(at, _, work)| *at <= now && !is_paused(work)).collect();
        due.into_iter().for_each(|(_, attempt, work)| self.queue_attempt(Wanted::Shard, work, attempt));
    }

    fn refuse_acquire(&mut self, acquire: &Acquire) {
        self.send_answer(acquire.from.core, Answer::Refused { operation: acquire.from });
    }

    /// Answers the work that waits for this core's shard, which a busy script holds. Work that cannot fail keeps waiting.
    #[cold]
    pub fn refuse_waiting(&mut self) {
        let error = self.busy_error();
        let may_fail = |queued: &Queued| match &queued.work {
            Work::Command { item, .. } => !item.session.is_loader,
            Work::Job { operation, .. } => !operation.is_nobody(),
            Work::Pieces(pieces) => pieces.may_fail(),
            Work::Acquire(acquire) => acquire.may_be_refused,
        };
        for (_, queued) in self.locks.withdraw(may_fail) {
            match queued.work {
                Work::Command { item, .. } => {
                    let mut replies = Box::new(Replies::default());
                    self.refuse_item(&item, &error, &mut replies);
                    self.send_replies(item.origin.core, replies);
                }
                Work::Job { operation, position, job, .. } => self.run_job(operation, position, &job),
                Work::Pieces(pieces) => self.refuse_pieces(pieces, error.clone()),
                Work::Acquire(acquire) => self.refuse_acquire(&acquire),
            }
        }
    }

    /// Hands over what a transaction needs; it is locked for that transaction already.
    fn lend(&mut self, ticket: Ticket, Acquire { from: operation, scope, check_watch, .. }: Acquire) {
        let shard = self.core.shard.as_mut().expect("an unclaimed shard is in place");
        let watch_holds_until = check_watch.map_or(i64::MAX, |client| shard.watch_holds_until(client));
        let lent = match scope {
            Scope::Shard => self.lend_shard(),
            Scope::Keys { keys, db } => lend_entries(shard, &keys, db),
        };
        #[cfg(test)]
        if let Lent::Entries { entries, .. } = &lent {
            tell(Event::Lent { core: self.core.id, ticket: ticket.number(), entries: entries.len() });
        }
        self.core.seal();
        let grant =
            Grant { operation, shard_id: self.core.id, ticket, lent, watch_holds_until, log_bytes: self.core.log.bytes() };
        self.answer_coordinator(operation, Answer::Granted(Box::new(grant)));
    }

    /// Answers a transaction, whose effects must not become durable before the changes that it has read here. This core's own log
    /// keeps that order by itself.
    pub(super) fn answer_coordinator(&mut self, operation: OperationId, answer: Answer) {
        match operation.core {
            own if own == self.core.id => self.send_answer(own, answer),
            other => {
                self.pass_on_refusal(other);
                self.answer_when_durable(other, answer);
            }
        }
    }

    /// Takes the shard from the core, after passing on what others must know of it while it is away. Panics if it is away already.
    pub fn take_shard(&mut self) -> Box<Shard> {
        self.collect_invalidations();
        self.publish_candidate();
        let mut shard = self.core.shard.take().expect("an unclaimed shard is in place");
        self.core.take_effects(&mut shard);
        self.core.shard_lent(&shard);
        shard
    }

    /// Claims the shard for a script that has begun on it. The script must not use keys that others hold.
    pub fn claim_for_script(&mut self) -> Ticket {
        self.participant.returned_early = self.locks.has_keys().then(Vec::new);
        self.locks.claim()
    }

    fn lend_shard(&mut self) -> Lent {
        let mut shard = self.take_shard();
        // The borrower may be this core, and may fix a place in the stream before the turn ends.
        self.core.send_feed();
        // The shard may be requested for a pause, so refresh the pause state: see `pause`.
        self.look_at_node();
        shard.settings.paused = self.core.scratch.settings.paused;
        Lent::Shard(shard)
    }

    /// Takes back the keys or the shard from a transaction, and runs the work that waited for them.
    pub fn release(&mut self, Release { ticket, mut returned, record, confirm }: Release) {
        if let Returned::Shard { log_switch, .. } = &mut returned
            && let Some(log_switch) = log_switch.take()
        {
            let segment = match log_switch {
                LogSwitch::To(segment) => Some(*segment),
                LogSwitch::Off => None,
            };
            self.core.log.switch(segment, self.core.config.aof_timestamp_enabled);
        }
        record.iter().for_each(|record| self.log_record(record));
        let (may_tend, is_only_copy) =
            (matches!(returned, Returned::Shard { freeze: None, .. }), record.is_some_and(|record| record.is_only_copy()));
        let release = EarlyRelease { ticket, returned, confirm, is_only_copy };
        if let Some(waiting) = self.participant.returned_early.as_mut().filter(|_| !may_tend) {
            return waiting.push(release);
        }
        for EarlyRelease { ticket, returned, confirm, is_only_copy } in
            [release].into_iter().chain(self.participant.returned_early.take().into_iter().flatten())
        {
            self.put_back(ticket, returned);
            let Some(operation) = confirm else { continue };
            self.tell_caches();
            let (to, answer) = (operation.core, Answer::Confirmed { operation });
            match is_only_copy {
                true => self.answer_when_written(to, answer),
                false => self.answer_when_durable(to, answer),
            }
        }
        if may_tend {
            self.catch_up_with_shard();
        }
        self.publish_candidate();
        self.serve_left();
        self.grant_locks();
    }

    /// Puts back what a transaction has returned, and unlocks it.
    fn put_back(&mut self, ticket: Ticket, returned: Returned) {
        match returned {
            Returned::Shard { shard, freeze, .. } => {
                self.core.shard_returned(shard);
                self.publish_events();
                self.is_turn_due |= self.is_cutting();
                if let Some(save) = freeze {
                    return self.freeze(save, ticket);
                }
            }
            // A transaction without keys here has not kept others from claiming the shard, and returns nothing.
            Returned::Entries(returned) => {
                match &mut self.core.shard {
                    Some(shard) => install_returned(shard, returned),
                    None => assert!(returned.entries.is_empty(), "a shard with locked keys is in place"),
                }
                #[cfg(test)]
                tell(Event::Lent { core: self.core.id, ticket: ticket.number(), entries: 0 });
            }
            Returned::Nothing => {}
        }
        self.locks.release(ticket);
    }

    /// Leaves the shard claimed during the last save. Jobs only look at it, so they run.
    fn freeze(&mut self, save: u32, ticket: Ticket) {
        self.participant.frozen = Some((save, ticket));
        let queued =
            self.locks.withdraw(|queued| matches!(queued.work, Work::Job { .. })).into_iter().map(|(_, queued)| queued.work);
        let withdrawn = self.participant.withdrawn.extract_if(.., |(.., work)| matches!(work, Work::Job { .. }));
        for work in queued.chain(withdrawn.map(|(.., work)| work)).collect::<Vec<_>>() {
            if let Work::Job { operation, position, job, .. } = work {
                self.run_job(operation, position, &job);
            }
        }
    }
}

/// Takes the entries of `keys`, and the clients that wait for them, out of a shard. `db`: `None` for all databases.
fn lend_entries(shard: &mut Shard, keys: &[KeyName], db: Option<usize>) -> Lent {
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

/// Puts entries that were lent back into their shard.
fn install_returned(shard: &mut Shard, ReturnedEntries { entries, journals, changed, notes, wait }: ReturnedEntries) {
    entries.into_iter().for_each(|(db, entry)| shard.install(db, entry));
    changed.iter().for_each(|change| shard.changed_elsewhere(change));
    // Install the journals after reporting the changes: the journals already contain them.
    shard.journals.install(journals);
    notes.iter().for_each(|note| shard.tracking.repeat(&shard.hasher, note));
    if let Some((waiter, keys)) = wait.filter(|(waiter, _)| !waiter.is_claimed()) {
        shard.waiters.add(waiter, keys.iter().map(|key| &**key));
    }
}
