//! The queue of a shard's work: commands, jobs and parts of transactions that wait for their [`locks`](super::locks).
//!
//! Work that is granted may still be *postponed*, with its locks held: while a save encodes a large value that the work would
//! change, and while the client's core has too many unread replies. It also waits for its values in the tier. Their reads begin when the
//! work is queued, as far as the core may read ahead, so those of a pipeline are in flight together.
//!
//! A *barrier* is work that needs the whole shard. It stops all later work of the shard, so it must not wait long for a lock's
//! holder, such as a huge MIGRATE. After [`patience_nanos`] it leaves the queue, and is tried again later with more patience. The
//! exception is a script whose client has sent later commands without waiting: it stays in the queue.
//!
//! The queue runs nothing: the [host](super::host) takes the granted work and runs it.

use super::fetch::{self, Wanted};
use super::keys;
use super::locks::{LockId, LockRequest, Locks, Ticket};
use super::mesh::Mesh;
use super::mesh::batch::{Batch, Item};
use super::mesh::message::{Job, JobTarget};
use super::mesh::transfer::{Acquire, Release, Returned, Scope};
use crate::core::counters::Counters;
use crate::core::registry::{Plan, Registered};
use crate::core::session::Session;
use crate::core::store::Store;
use crate::core::time::CoreTime;
use crate::core::view::CoreView;
use crate::core::view::conditions::Conditions;
use crate::dispatch::outlook::{Outlook, POLL, SHORT_SLEEP};
use crate::exchange::phase::Phase;
use kvshard::command::ArgsBuf;
use kvshard::keyspace::{ClientId, KeyHasher, KeyName};
use kvshard::tier::Fetches;
use kvshard::{Args, Flags};
use std::collections::VecDeque;

/// How long a barrier waits at its first attempt.
const PATIENCE_NANOS: u64 = 2_000_000;
/// The longest pause between two attempts.
const BACKOFF_NANOS_MAX: u64 = 1_000_000_000;

/// How long a barrier that was refused `attempt` times waits for earlier holders. It doubles, so no barrier starves.
pub(crate) fn patience_nanos(attempt: u32) -> u64 {
    PATIENCE_NANOS << attempt.min(32)
}

/// The pause after a barrier's failed `attempt`, in which the shard serves others.
pub(crate) fn backoff_nanos(attempt: u32) -> u64 {
    (4 * patience_nanos(attempt)).min(BACKOFF_NANOS_MAX)
}

/// What a shard does once it has the locks.
pub(crate) enum Work {
    Command {
        item: Item,
        args: ArgsBuf,
    },
    /// `target`: `None` if nobody waits for the result. `locks`: `None` for the whole shard.
    Job {
        target: Option<JobTarget>,
        job: Job,
        locks: Option<Vec<LockId>>,
        /// The job reports figures that are useful even while keys are away, so it stops waiting for its locks when the tier
        /// stalls.
        is_impatient: bool,
    },
    /// A batch without ops: one transaction, or reads of whole databases.
    Fragments(Box<Batch>),
    Acquire(Box<Acquire>),
}

/// Work in the queue of the locks.
pub(crate) struct Queued {
    work: Work,
    /// When a barrier gives up, nanoseconds on the core's clock. `u64::MAX` for other work.
    gives_up_nanos: u64,
    attempt: u32,
    read_ahead: Fetches,
}

pub(crate) type ShardLocks = Locks<Queued>;

pub(crate) struct WorkQueue {
    locks: ShardLocks,
    postponed: VecDeque<(Ticket, Work)>,
    /// Granted work whose reads have not ended.
    fetching: Vec<(Ticket, Work, Fetches)>,
    /// Granted work whose reads have ended.
    fetched: VecDeque<(Ticket, Work, Fetches)>,
    /// The reads from the tier for the work that was last handed out, which are kept while it runs.
    in_use: Fetches,
    /// How many of `postponed`, from the front, are to be tried again.
    retries: usize,
    /// Scripts that are granted. Only the core's own thread can run them.
    scripts: VecDeque<(Ticket, Work, Fetches)>,
    /// Commands and jobs that have given up as barriers: when they try again, and their number of attempts.
    withdrawn: Vec<(u64, u32, Work)>,
    /// The number of the last save before shutdown, and the ticket of its claim. The shard stays claimed during that save
    /// although it is back in its core. `None`: the shard is not frozen.
    frozen: Option<(u32, Ticket)>,
    /// Set while a script has the shard although others hold some of its keys: the releases that have come meanwhile.
    returned_early: Option<Vec<Release>>,
}

impl Work {
    /// Whether the work may write, and has a successor that could overtake it on another shard.
    pub(crate) fn is_followed_write(&self) -> bool {
        match self {
            Work::Command { item, .. } => item.is_followed_write(),
            Work::Fragments(batch) => batch.is_followed_write(),
            Work::Acquire(acquire) => acquire.is_followed,
            Work::Job { .. } => false,
        }
    }

    /// Whether the work must not leave the queue, although it is a barrier.
    fn keeps_its_place(&self) -> bool {
        matches!(self, Work::Command { item, .. } if item.is_confined_to_slot())
    }

    fn is_script(&self) -> bool {
        matches!(self, Work::Command { item, .. } if item.command.is_script())
    }

    /// Begins to read the work's stored values from the tier. A transaction does that itself for the entries that it is granted.
    #[inline]
    fn fetch(&self, store: &mut Store) -> Fetches {
        let mut fetches = Fetches::default();
        let Some((shard, reads)) = store.shard_and_reads().filter(|(shard, _)| shard.settings.is_tiered) else { return fetches };
        let shard = &*shard;
        match self {
            Work::Command { item, args } => {
                let wanted = Wanted { command: item.command, args: args.args(), session: &item.session };
                fetches = fetch::fetch(&|_| shard, wanted, reads);
            }
            Work::Fragments(batch) => {
                for (op, session) in batch.commands() {
                    let wanted = Wanted { command: op.command, args: batch.args_of(op), session };
                    fetches.append(fetch::fetch(&|_| shard, wanted, reads));
                }
            }
            Work::Job { .. } | Work::Acquire(_) => {}
        }
        fetches
    }
}

impl WorkQueue {
    pub(crate) fn new(hasher: KeyHasher) -> WorkQueue {
        WorkQueue {
            locks: Locks::new(hasher),
            postponed: VecDeque::default(),
            fetching: Vec::new(),
            fetched: VecDeque::new(),
            in_use: Fetches::default(),
            retries: 0,
            scripts: VecDeque::default(),
            withdrawn: Vec::new(),
            frozen: None,
            returned_early: None,
        }
    }

    #[inline]
    pub(crate) fn locks(&self) -> &ShardLocks {
        &self.locks
    }

    pub(crate) fn is_frozen(&self) -> bool {
        self.frozen.is_some()
    }

    /// Whether work is neither running nor in the queue of the locks, and needs looking after once a turn.
    pub(crate) fn has_work(&self) -> bool {
        !self.postponed.is_empty() || !self.withdrawn.is_empty()
    }

    /// Whether no key is away or about to change: nothing is locked, except for work that waits for the tier.
    pub(crate) fn has_all_entries(&self) -> bool {
        self.locks.is_quiet() || (!self.fetching.is_empty() && self.locks.has_only_granted(self.fetching.len()))
    }

    /// Moves the work whose reads have ended to `fetched`. True if there is any.
    #[inline]
    pub(crate) fn collect_fetched(&mut self) -> bool {
        if !self.fetching.is_empty() {
            self.fetched.extend(self.fetching.extract_if(.., |(.., fetches)| fetches.are_done()));
        }
        !self.fetched.is_empty()
    }

    #[inline]
    pub(crate) fn has_scripts(&self) -> bool {
        !self.scripts.is_empty()
    }

    #[inline]
    pub(crate) fn outlook(&self) -> Outlook {
        if self.locks.is_quiet() && !self.has_work() {
            return Outlook::IDLE;
        }
        // Lua, and closures that expect it, need the core's own thread.
        let needs = |queued: &Queued| queued.work.is_script() || matches!(queued.work, Work::Job { .. });
        let needs_own_thread = self.locks.waiting().any(needs) || self.fetching.iter().any(|(_, work, _)| work.is_script());
        Outlook::UNDER_WAY
            | Outlook::OWN_THREAD.when(needs_own_thread)
            | Outlook::due_in(POLL).when(self.locks.has_backlog())
            | (Outlook::due_in(SHORT_SLEEP) | Outlook::OWN_THREAD).when(self.has_work())
    }

    /// Whether a command for this core's shard has to go through the queue.
    #[inline(always)]
    pub(crate) fn has_to_queue(&self, store: &Store, session: &Session, command: &'static Registered, args: Args<'_>) -> bool {
        (!self.locks.is_quiet() && self.meets_lock(session.client, command, args))
            || (store.is_cutting() && unsaved_key_of(store, command, args).is_some())
            || fetch::needs_stored(store, Wanted { command, args, session })
    }

    #[inline(never)]
    fn meets_lock(&self, client: ClientId, command: &'static Registered, args: Args<'_>) -> bool {
        let are_free =
            |keys: &[&[u8]]| self.locks.are_free(keys.iter().map(|key| self.locks.id(key)).chain([LockId::of_client(client)]));
        match command.plan {
            _ if !self.locks.are_free(self.locks.linked_ids(command, args)) => true,
            Plan::OneKey(at) => !are_free(args.get(at).as_slice()),
            _ => keys::is_about_all(command, args) || !are_free(&command.keys(args)),
        }
    }

    /// Queues work. It runs when the host next takes the granted work.
    pub(crate) fn push(&mut self, store: &mut Store, counters: &mut Counters, time: &CoreTime, work: Work) {
        let request = match &work {
            Work::Command { item, args } if item.is_barrier || keys::is_about_all(item.command, args.args()) => {
                LockRequest::Shard
            }
            Work::Command { item, args } => {
                let keys = item.command.keys(args.args()).into_iter().map(|key| self.locks.id(key));
                let keys = keys.chain(self.locks.linked_ids(item.command, args.args()));
                LockRequest::Keys(keys.chain([LockId::of_client(item.session.client)]).collect())
            }
            Work::Job { locks, .. } => locks.clone().map_or(LockRequest::Shard, LockRequest::Keys),
            Work::Fragments(batch) => batch.lock_request(&self.locks),
            Work::Acquire(acquire) => match &acquire.scope {
                // The client's lock keeps EXEC behind an earlier UNWATCH that still waits.
                Scope::Keys { keys, .. } => {
                    let keys = keys.iter().map(|key| self.locks.id(key));
                    LockRequest::Keys(keys.chain(acquire.check_watch.map(LockId::of_client)).collect())
                }
                Scope::Shard => LockRequest::Shard,
            },
        };
        let attempt = if let Work::Acquire(acquire) = &work { acquire.attempt } else { 0 };
        let read_ahead = if store.reads.has_room() { work.fetch(store) } else { Fetches::default() };
        self.push_attempt(counters, time, request, Queued { work, gives_up_nanos: u64::MAX, attempt, read_ahead });
    }

    fn push_attempt(&mut self, counters: &mut Counters, time: &CoreTime, request: LockRequest, queued: Queued) {
        let (gives_up_nanos, must_wait) = match &request {
            LockRequest::Keys(ids) => (u64::MAX, !self.locks.are_free(ids.iter().copied())),
            LockRequest::Shard if queued.work.keeps_its_place() => (u64::MAX, !self.locks.is_quiet()),
            LockRequest::Shard => (time.nanos() + patience_nanos(queued.attempt), !self.locks.is_quiet()),
        };
        counters.mesh.lock_waits += u64::from(must_wait);
        self.locks.request(request, Queued { gives_up_nanos, ..queued });
    }

    fn next_with_locks(&mut self) -> Option<(Ticket, Work, Fetches)> {
        if let Some((ticket, work)) = (self.retries > 0).then(|| self.postponed.pop_front()).flatten() {
            self.retries -= 1;
            return Some((ticket, work, Fetches::default()));
        }
        self.fetched.pop_front().or_else(|| {
            let (ticket, queued) = self.locks.grant_next()?;
            Some((ticket, queued.work, queued.read_ahead))
        })
    }

    /// The next work that has its locks and may run now, other than a script.
    pub(crate) fn next_granted(&mut self, store: &mut Store, mesh: &Mesh) -> Option<(Ticket, Work)> {
        self.in_use = Fetches::default();
        loop {
            let (ticket, work, fetches) = self.next_with_locks()?;
            if work.is_script() {
                self.scripts.push_back((ticket, work, fetches));
            } else if let Some(work) = self.admit(store, mesh, ticket, work) {
                return Some((ticket, work));
            }
        }
    }

    /// The next script that has its locks and may run now.
    pub(crate) fn next_script(&mut self, store: &mut Store, mesh: &Mesh) -> Option<(Ticket, Item, ArgsBuf)> {
        loop {
            let (ticket, work, _fetches) = self.scripts.pop_front()?;
            match self.admit(store, mesh, ticket, work) {
                None => {}
                Some(Work::Command { item, args }) => return Some((ticket, item, args)),
                Some(_) => unreachable!("a script is a command"),
            }
        }
    }

    /// Returns the granted work if it may run now. Otherwise postpones it, or lets it wait for its reads. The caller still holds
    /// the work's earlier fetches.
    fn admit(&mut self, store: &mut Store, mesh: &Mesh, ticket: Ticket, work: Work) -> Option<Work> {
        let is_throttled = matches!(&work, Work::Command { item, .. } if mesh.is_ahead_of(item.origin.core));
        // An earlier script may just have taken the shard.
        if is_throttled || self.returned_early.is_some() || unsaved_key(store, &work).is_some() {
            self.postponed.push_back((ticket, work));
            return None;
        }
        let fetches = work.fetch(store);
        if !fetches.are_done() {
            self.fetching.push((ticket, work, fetches));
            return None;
        }
        self.in_use = fetches;
        Some(work)
    }

    /// Unlocks what granted work holds.
    pub(crate) fn release(&mut self, ticket: Ticket) {
        self.locks.release(ticket);
    }

    /// See [`Locks::lock_now`].
    pub(crate) fn lock_now(&mut self, key: &[u8]) -> Ticket {
        self.locks.lock_now(key)
    }

    /// Marks the postponed work to be checked again.
    pub(crate) fn retry_postponed(&mut self) {
        self.retries = if self.returned_early.is_none() { self.postponed.len() } else { 0 };
    }

    /// Frees the shard if the last save for which it was frozen is over.
    pub(crate) fn thaw(&mut self, conditions: &Conditions) {
        let phase = conditions.phase;
        if let Some((_, ticket)) = self.frozen.take_if(|(save, _)| phase != Phase::LastSave(*save)) {
            self.locks.release(ticket);
        }
    }

    /// Encodes a slice of the first value that work waits for, if the save has room for it.
    pub(crate) fn encode_unsaved(&self, view: &CoreView, store: &mut Store) {
        let key = self.postponed.iter().find_map(|(_, work)| unsaved_key(store, work)).map(KeyName::from);
        let key = key.filter(|_| view.node().persistence.admits_slice());
        if let Some((key, shard)) = key.zip(store.shard_mut()) {
            let _has_more = shard.cut_ahead(&key);
        }
    }

    /// Takes the barriers that have waited for too long out of the queue. Returns the parts of transactions among them, which their
    /// origin cores have to hear of; the others try again later.
    pub(crate) fn withdraw_barriers(&mut self, now: u64) -> Vec<Work> {
        // While the shard is claimed, all work waits anyway, so a barrier delays nothing and stays. Only a transaction's request
        // gives up then, because the transaction also holds other shards.
        let is_claimed = self.locks.is_claimed();
        let gives_up = |queued: &Queued| now > queued.gives_up_nanos && (!is_claimed || matches!(queued.work, Work::Acquire(_)));
        let mut of_transactions = Vec::new();
        for (_, Queued { work, attempt, .. }) in self.locks.withdraw(gives_up) {
            match work {
                Work::Acquire(_) | Work::Fragments(_) => of_transactions.push(work),
                Work::Command { .. } | Work::Job { .. } => self.withdrawn.push((now + backoff_nanos(attempt), attempt + 1, work)),
            }
        }
        of_transactions
    }

    /// Queues the withdrawn barriers whose time has come.
    pub(crate) fn retry_barriers(&mut self, view: &CoreView, counters: &mut Counters, now: u64) {
        // A pause that began while a command was withdrawn has not waited for it, so the command must not return during the
        // pause.
        let is_paused = |work: &Work| match (work, view.conditions().paused) {
            (Work::Command { item, .. }, Some(writes_only)) if !item.session.is_loader => {
                !writes_only || item.command.flags().any(keys::MAY_WRITE)
            }
            _ => false,
        };
        let due: Vec<_> = self.withdrawn.extract_if(.., |(at, _, work)| *at <= now && !is_paused(work)).collect();
        for (_, attempt, work) in due {
            let queued = Queued { work, gives_up_nanos: u64::MAX, attempt, read_ahead: Fetches::default() };
            self.push_attempt(counters, &view.time, LockRequest::Shard, queued);
        }
    }

    /// Takes out the work that waits for the whole shard, or behind such work, and that may fail.
    pub(crate) fn withdraw_fallible(&mut self) -> Vec<Work> {
        let may_fail = |queued: &Queued| match &queued.work {
            Work::Command { item, .. } => !item.session.is_loader,
            Work::Job { target, .. } => target.is_some(),
            Work::Fragments(batch) => batch.may_fail(),
            Work::Acquire(acquire) => acquire.may_be_refused,
        };
        self.locks.withdraw(may_fail).into_iter().map(|(_, queued)| queued.work).collect()
    }

    /// Claims the shard for a script that has begun on it. The script must not use keys that others hold.
    pub(crate) fn claim_for_script(&mut self) -> Ticket {
        self.returned_early = self.locks.has_keys().then(Vec::new);
        self.locks.claim()
    }

    /// The releases that take effect now: none while a script has the shard, and all that have waited when it returns the shard.
    pub(crate) fn due_releases(&mut self, release: Release) -> impl Iterator<Item = Release> + use<> {
        let is_shard = matches!(release.returned, Returned::Shard { freeze: None, .. });
        let (first, rest) = match self.returned_early.as_mut().filter(|_| !is_shard) {
            Some(waiting) => {
                waiting.push(release);
                (None, None)
            }
            None => (Some(release), self.returned_early.take()),
        };
        first.into_iter().chain(rest.into_iter().flatten())
    }

    /// Leaves the shard claimed during the last save. Returns the waiting jobs, which may run because they only read the shard.
    pub(crate) fn freeze(&mut self, save: u32, ticket: Ticket) -> Vec<Work> {
        self.frozen = Some((save, ticket));
        self.withdraw(|work| matches!(work, Work::Job { .. }))
    }

    /// Takes out the waiting work that `fits`.
    pub(crate) fn withdraw(&mut self, fits: impl Fn(&Work) -> bool) -> Vec<Work> {
        let queued = self.locks.withdraw(|queued| fits(&queued.work));
        let withdrawn = self.withdrawn.extract_if(.., |(.., work)| fits(work));
        queued.into_iter().map(|(_, queued)| queued.work).chain(withdrawn.map(|(.., work)| work)).collect()
    }

    /// Frees the tables that a burst has enlarged.
    pub(crate) fn trim(&mut self) {
        self.locks.trim();
    }
}

/// A large value that a command may change and that the running save has not encoded yet. The shard would do that in one
/// step, while all its clients wait.
#[inline]
fn unsaved_key_of<'a>(store: &Store, command: &'static Registered, args: Args<'a>) -> Option<&'a [u8]> {
    let shard = store.shard().filter(|shard| shard.is_cutting() && !command.flags().has(Flags::READONLY))?;
    match command.spec.only_key_at() {
        Some(at) => args.get(at).filter(|key| shard.owes_large(key)),
        None => command.keys(args).into_iter().find(|key| shard.owes_large(key)),
    }
}

/// Like [`unsaved_key_of`]. Granting an entry counts as a change.
fn unsaved_key<'a>(store: &Store, work: &'a Work) -> Option<&'a [u8]> {
    let shard = store.shard().filter(|shard| shard.is_cutting())?;
    match work {
        Work::Command { item, args } => unsaved_key_of(store, item.command, args.args()),
        Work::Fragments(batch) => batch.commands().find_map(|(op, _)| unsaved_key_of(store, op.command, batch.args_of(op))),
        Work::Acquire(acquire) => match &acquire.scope {
            Scope::Keys { keys, .. } => keys.iter().map(|key| &**key).find(|key| shard.owes_large(key)),
            Scope::Shard => None,
        },
        Work::Job { .. } => None,
    }
}
