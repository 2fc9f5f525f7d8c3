//! The coordinator's side of lending: it borrows the keys of a block from their shards, and gives them back after the block has run.
//!
//! Each shard locks the keys and sends their entries, or itself as a whole. The entries are put into a scratch shard, where the
//! ordinary handlers run ([`run`](super::run)). Ownership moves with the messages, so no core accesses memory that another is using.
//!
//! Keys are always granted in the end, unless a busy script holds their shard. A request for whole shards may be refused; the
//! operation then releases everything, and asks again later.

use super::block::{Block, Workplace};
use super::commit::{Answered, Ending, LastReply};
use super::effects::BlockLog;
use super::locks::Ticket;
use super::operations::{Caller, Operation};
use super::participant::backoff_nanos;
use super::{Acquire, Grant, Lent, LogSwitch, Release, Returned, ReturnedEntries, Scope};
use crate::core::Core;
use crate::core::connection::{GroupKind, Stall};
use crate::core::registry::Registered;
use crate::dispatch::Engine;
use crate::dispatch::mesh::message::{OperationId, Request};
use crate::dispatch::request::blocking::new_waiter;
use crate::dispatch::request::keys;
use crate::dispatch::request::resume::Standing;
use crate::exchange::ConnectionId;
use hashbrown::HashSet;
use kvshard::command::ArgsBuf;
use kvshard::keyspace::slot::SlotId;
use kvshard::keyspace::waiters::{Wait, Waiter, Waiters};
use kvshard::keyspace::{ClientId, KeyName, Value};
use kvshard::{Args, Error, Shard, ShardId};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// What an operation borrows, by shard, in the order of the shards.
pub type Needs = Vec<(ShardId, Scope)>;

/// An operation that borrows keys or shards.
pub struct Lending {
    pub caller: Caller,
    pub needs: Needs,
    /// The grants that have arrived, until the block runs; from then on their `tickets`, in the order of `needs`.
    grants: Vec<Grant>,
    tickets: Vec<Ticket>,
    /// Shards that have not answered.
    due: usize,
    is_refused: bool,
    /// How often a request for whole shards was refused, and when it is repeated: nanoseconds on the core's clock.
    attempt: u32,
    retry_at_nanos: u64,
    /// See [`Operations::sequence`](super::operations::Operations::sequence).
    pub sequence: u64,
    pub check_watch: Option<ClientId>,
    pub block: Block,
    /// Set when the operation retries a blocked client's command: the flag that is claimed to answer that client.
    pub blocked_claim: Option<Arc<AtomicBool>>,
    /// `running`: the block's commands are executing right now. `answered`: a node command among them got its answer during that
    /// time.
    pub running: bool,
    pub answered: bool,
}

impl Lending {
    /// `tickets`: the locks that it has already, if any.
    pub fn new(caller: Caller, sequence: u64, needs: Needs, tickets: Vec<Ticket>, block: Block) -> Lending {
        let (grants, due, is_refused, attempt, retry_at_nanos, check_watch, blocked_claim, running, answered) =
            Default::default();
        Lending {
            caller,
            needs,
            grants,
            tickets,
            due,
            is_refused,
            attempt,
            retry_at_nanos,
            sequence,
            check_watch,
            block,
            blocked_claim,
            running,
            answered,
        }
    }

    /// Whether the operation is a transaction without keys, for which no other can be waiting.
    pub fn holds_nothing(&self) -> bool {
        matches!(&self.needs[..], [(_, Scope::Keys { keys, .. })] if keys.is_empty())
    }

    /// The value of a key. The operation must have all its grants, and not have begun to run.
    pub fn value(&self, db: usize, key: &[u8]) -> Option<Value<'_>> {
        self.grants.iter().find_map(|grant| match &grant.lent {
            Lent::Entries { entries, .. } => {
                entries.iter().find(|(of, entry)| *of == db && entry.key() == key).map(|(_, entry)| entry.value())
            }
            Lent::Shard(shard) => shard.dbs[db].value(&shard.hasher.key(key)),
        })
    }

    pub(super) fn awaits_answers(&self) -> bool {
        self.due > 0
    }

    pub(super) fn kind(&self) -> Option<GroupKind> {
        self.block.members.as_ref().map(|members| members.kind)
    }

    /// Whether the operation answers BUSY if a busy script holds one of its shards. A block without commands (CLIENT PAUSE, an
    /// empty transaction) has its reply already.
    fn may_fail(&self) -> bool {
        let has_loader = self.caller.session.is_loader || self.block.members.as_ref().is_some_and(|members| members.has_loader);
        !(has_loader || self.caller.is_nobody() || self.blocked_claim.is_some() || self.block.commands.is_empty())
    }
}

impl Engine {
    // ---- beginning ----

    /// Begins one command to which its keys are lent.
    pub fn begin_on_keys(&mut self, caller: Caller, command: &'static Registered, args: ArgsBuf) {
        let needs = self.needs_of([(caller.session.db as usize, command, args.args())].into_iter(), &[]);
        self.begin_for(caller, needs, Block::new(vec![(command, args)], false), None, None);
    }

    /// Begins one command that needs all shards, with new log segments if it requires them.
    pub fn begin_on_all(&mut self, caller: Caller, command: &'static Registered, args: Args<'_>) {
        let mut block = Block::new(vec![(command, args.to_buf())], false);
        block.flushes = self.flushes(command, args);
        self.begin_block_on_all(caller, block, None);
    }

    /// Tries a blocked client's command again; it stays blocked meanwhile.
    pub fn retry_blocked(&mut self, index: ConnectionId, command: &'static Registered, waiter: &Waiter) {
        let needs = self.needs_of([(waiter.db, command, waiter.args.args())].into_iter(), &[]);
        let mut block = Block::new(vec![(command, waiter.args.clone())], false);
        block.has_waited = true;
        let mut caller = self.caller(index);
        (caller.session.db, caller.session.resp3) = (waiter.db as u32, waiter.resp3);
        self.begin_for(caller, needs, block, None, Some(waiter.claimed.clone()));
    }

    pub fn whole_shards(&self) -> Needs {
        ShardId::all(self.core.node.cores).map(|shard| (shard, Scope::Shard)).collect()
    }

    /// The keys that commands, each in its database, and a transaction's watches need. Without keys: an empty set on this core's
    /// shard, as an operation runs when its last grant arrives.
    pub fn needs_of<'a>(
        &self,
        commands: impl Iterator<Item = (usize, &'static Registered, Args<'a>)>,
        watched: &'a [(usize, Box<[u8]>)],
    ) -> Needs {
        let (hasher, mut uses) = (&self.core.scratch.hasher, Vec::new());
        let (mut keys, mut only_db, mut spans_databases) = (Vec::new(), None, false);
        for (db, command, args) in commands {
            spans_databases |= *only_db.get_or_insert(db) != db || command.spec.spans_databases;
            keys.extend(keys::keys_in(command, args, &mut uses));
        }
        for (db, key) in watched {
            spans_databases |= *only_db.get_or_insert(*db) != *db;
            keys.push(key);
        }
        let mut seen = HashSet::with_capacity_and_hasher(keys.len(), hasher.state().clone());
        keys.retain(|key| seen.insert(*key));
        let mut keys: Vec<(ShardId, &[u8])> = keys.into_iter().map(|key| (hasher.shard_of(SlotId::of_key(key)), key)).collect();
        keys.sort_unstable_by_key(|(shard, _)| *shard);
        let db = only_db.filter(|_| !spans_databases);
        let scope =
            |own: &[(ShardId, &[u8])]| Scope::Keys { keys: own.iter().map(|(_, key)| KeyName::from_slice(key)).collect(), db };
        let needs: Needs = keys.chunk_by(|one, next| one.0 == next.0).map(|own| (own[0].0, scope(own))).collect();
        if needs.is_empty() { vec![(self.core.id, scope(&[]))] } else { needs }
    }

    /// Starts an operation that no client waits for. A core runs these in the order in which it has begun them.
    pub fn begin_for_nobody(&mut self, needs: Needs, block: Block) {
        self.begin_for(Caller::NOBODY, needs, block, None, None);
    }

    /// Starts an operation for nobody that runs `work` once it holds all shards. For its result see
    /// [`OnAllShards`](crate::dispatch::durability::snapshot::OnAllShards).
    pub fn with_all_shards(&mut self, work: impl FnOnce(&mut Core, &mut [Box<Shard>]) -> Option<u32> + 'static) {
        let mut block = Block::new(Vec::new(), false);
        block.on_all_shards = Some(Box::new(work));
        self.begin_for_nobody(self.whole_shards(), block);
    }

    pub fn begin_for(
        &mut self,
        caller: Caller,
        needs: Needs,
        block: Block,
        check_watch: Option<ClientId>,
        blocked_claim: Option<Arc<AtomicBool>>,
    ) {
        let lending =
            Lending { check_watch, blocked_claim, ..Lending::new(caller, self.operations.sequence(), needs, Vec::new(), block) };
        let kind = lending.kind();
        self.core.counters.mesh.solos += u64::from(kind.is_none());
        let id = self.operations.add(self.core.id, Operation::Lending(Box::new(lending)));
        self.note_harmless_scripts(id);
        // A group runs once it has asked, so it must not ask behind the back of a pause.
        match kind.is_some_and(GroupKind::may_retry) && self.is_held_back(id) {
            true => self.operations.retries.push(id),
            false => self.ask(id),
        }
    }

    // ---- borrowing ----

    /// Asks every shard for what the operation needs of it.
    fn ask(&mut self, id: OperationId) {
        let lending = self.operations.lending(id).expect("called for a live operation");
        (lending.due, lending.is_refused) = (lending.needs.len(), false);
        self.hops_outstanding += lending.due;
        let may_be_refused = lending.may_fail() || lending.kind() != Some(GroupKind::Keys);
        for (shard, scope) in &lending.needs {
            let (scope, check_watch, attempt) = (scope.clone(), lending.check_watch, lending.attempt);
            self.mesh
                .request(*shard, Request::Acquire(Box::new(Acquire { from: id, scope, check_watch, may_be_refused, attempt })));
        }
    }

    /// Handles a shard's answer; `None`: it has refused.
    pub fn shard_has_answered(&mut self, id: OperationId, grant: Option<Grant>) {
        self.hops_outstanding -= 1;
        let lending = self.operations.lending(id).expect("an operation lives until all have answered");
        lending.due -= 1;
        lending.is_refused |= grant.is_none();
        lending.grants.extend(grant);
        let (is_complete, is_refused) = (lending.due == 0, lending.is_refused);
        let holds_shards = matches!(lending.needs[0].1, Scope::Shard);
        if is_refused {
            self.return_grants(id);
        }
        match (is_complete, is_refused) {
            (false, _) => {}
            // Every other core waits for an operation that holds all shards.
            (true, false) if holds_shards => self.all_granted(id),
            (true, false) => self.operations.granted.push_back(id),
            (true, true) => self.all_returned(id),
        }
    }

    fn all_returned(&mut self, id: OperationId) {
        let lending = self.operations.lending(id).expect("called for a live operation");
        if lending.kind() == Some(GroupKind::Keys) {
            // Later commands of its clients may have run by now.
            let mut shards = lending.needs.iter().map(|(shard, _)| *shard);
            let (first, busy) = (lending.needs[0].0, shards.find(|shard| self.core.node.per_core[*shard].is_busy()));
            return self.fail_as_busy(id, busy.unwrap_or(first));
        }
        if matches!(lending.needs[0].1, Scope::Shard) {
            lending.retry_at_nanos = self.clock.nanos() + backoff_nanos(lending.attempt);
            lending.attempt += 1;
        }
        self.operations.retries.push(id);
    }

    /// Runs operations that have their keys, while the slice lasts. True if there were any. They do not run as their grants arrive,
    /// because other cores' requests for this shard's keys would wait behind all of them.
    pub fn run_granted_operations(&mut self) -> bool {
        let has_granted = self.operations.has_granted();
        while let Some(id) = self.operations.granted.pop_front() {
            self.all_granted(id);
            if self.is_slice_over() {
                break;
            }
        }
        has_granted
    }

    /// The operation holds all that it needs.
    fn all_granted(&mut self, id: OperationId) {
        let standing = self.standing_of(id);
        if standing == Standing::Paused {
            self.return_grants(id);
            self.operations.retries.push(id);
        } else if !(standing == Standing::Run && self.restarts_for_large_move(id)) && self.has_its_segments(id) {
            self.prepare_block(id);
            self.admit_block(id, standing);
            self.continue_block(id);
        }
    }

    /// Returns what an operation was granted.
    pub fn return_grants(&mut self, id: OperationId) {
        let grants = std::mem::take(&mut self.operations.lending(id).expect("called for a live operation").grants);
        grants.into_iter().for_each(|grant| self.send_release(grant.shard_id, Release::untouched(grant.ticket, grant.lent)));
    }

    /// Goes on with the operations that were refused, paused or have yielded. Call this once a turn. True if any has gone on.
    pub fn retry_operations(&mut self) -> bool {
        let yielded = std::mem::take(&mut self.operations.yielded);
        let mut any = !yielded.is_empty();
        yielded.into_iter().for_each(|id| self.continue_block(id));
        if self.operations.retries.is_empty() || self.participant.is_frozen() {
            return any;
        }
        for id in std::mem::take(&mut self.operations.retries) {
            let lending = self.operations.lending_ref(id).expect("it lives until it has run");
            let busy = lending.needs.iter().map(|(shard, _)| *shard).find(|shard| self.core.node.per_core[*shard].is_busy());
            match busy {
                Some(shard) if lending.may_fail() => self.fail_as_busy(id, shard),
                _ if busy.is_some() || self.clock.nanos() < lending.retry_at_nanos || self.is_held_back(id) => {
                    self.operations.retries.push(id);
                    continue;
                }
                _ => self.ask(id),
            }
            any = true;
        }
        any
    }

    fn fail_as_busy(&mut self, id: OperationId, shard: ShardId) {
        let Some(Operation::Lending(lending)) = self.operations.remove(id) else { return };
        self.fail_block(lending.caller, lending.block, lending.check_watch, &self.core.node.busy_error_of(shard));
    }

    /// Answers a block that holds nothing, and the rest of its group, with an error.
    pub fn fail_block(&mut self, mut caller: Caller, mut block: Block, check_watch: Option<ClientId>, error: &Error) {
        if let Some(client) = check_watch {
            #[cfg(test)]
            crate::core::witness::tell(crate::core::witness::Event::Unwatched { client });
            ShardId::all(self.core.node.cores).for_each(|shard| self.unwatch_on(shard, client));
        }
        block.members.iter().for_each(|members| self.mesh.settle(members.weight));
        loop {
            self.call_off(caller, &mut block, Standing::Refused(error.clone()));
            self.answer_caller(caller, false, std::mem::take(&mut block.out));
            let Some(next) = block.members.as_mut().and_then(|members| members.queue.pop_front()) else { return };
            caller = block.load(next);
        }
    }

    /// Brings the grants together as the block's workplace, and opens its log.
    fn prepare_block(&mut self, id: OperationId) {
        let lending = self.operations.lending(id).expect("called for a live operation");
        let mut grants = std::mem::take(&mut lending.grants);
        grants.sort_unstable_by_key(|grant| grant.shard_id);
        lending.tickets = grants.iter().map(|grant| grant.ticket).collect();
        lending.block.is_watch_broken = grants.iter().any(|grant| self.core.now > grant.watch_holds_until);
        let seen_bytes = grants.iter().map(|grant| (grant.shard_id, grant.log_bytes)).collect();
        let place = self.workplace(grants);
        let (has_segments, keeps_effects, is_feeding) = (self.has_segments(), self.keeps_effects(), self.core.is_feeding());
        let undurable = self.undurable_operation();
        let block = &mut self.operations.lending(id).expect("called for a live operation").block;
        // New segments are made only for commands that affect all shards, and for cuts, which change nothing.
        let log = keeps_effects.then(|| BlockLog::new(seen_bytes, is_feeding, has_segments && block.segments.is_none()));
        (block.place, block.log, block.undurable) = (place, log, undurable);
        let Workplace::Shards(shards) = &mut block.place else { return };
        if let Some(segments) = &block.segments {
            let persistence = &self.core.node.persistence;
            if block.members.is_some() || !block.commands.iter().all(|(command, _)| command.spec.blind) {
                block.log.iter_mut().for_each(|log| log.begins_after(persistence.segments()));
            }
            persistence.set_segments(segments.iter().map(|segment| segment.seq).collect());
            persistence.logging.store(!segments.is_empty(), Ordering::Release);
            if segments.is_empty() {
                persistence.aof().begins_anew = false;
                // Clear the flag now, not at the next check of `logging`: a rewrite may have turned logging on again by then.
                if block.commands.is_empty() {
                    self.durability.has_turned_off();
                }
            }
            shards.iter_mut().for_each(|shard| shard.effects.enabled = is_feeding || !segments.is_empty());
            block.log.take_if(|_| segments.is_empty() && !is_feeding);
        }
        if let Some(act) = block.on_all_shards.take() {
            (block.freeze, self.is_turn_due) = (act(&mut self.core, shards), true);
            self.answer_released();
        }
    }

    fn workplace(&mut self, grants: Vec<Grant>) -> Workplace {
        if matches!(grants[0].lent, Lent::Shard(_)) {
            let shards = grants.into_iter().map(|grant| match grant.lent {
                Lent::Shard(shard) => shard,
                Lent::Entries { .. } => unreachable!("all shards or none are lent whole"),
            });
            return Workplace::Shards(shards.collect());
        }
        let mut scratch = self.operations.spare.pop().unwrap_or_else(|| self.core.new_scratch());
        scratch.settings.clone_from(&self.core.scratch.settings);
        // This core may not have noticed yet a role change that was made while all shards were in one place.
        scratch.settings.replica = self.core.role(&self.core.config);
        scratch.begin_recording();
        if self.core.node.tracking_clients.load(Ordering::SeqCst) > 0 {
            scratch.tracking.begin_notes();
        }
        scratch.effects.enabled = self.keeps_effects();
        for grant in grants {
            let Lent::Entries { entries, waiters, journals } = grant.lent else {
                unreachable!("all shards or none are lent whole")
            };
            entries.into_iter().for_each(|(db, entry)| scratch.install(db, entry));
            waiters.into_iter().for_each(|waiters| scratch.waiters.borrow(waiters));
            scratch.journals.install(journals);
        }
        Workplace::Scratch(scratch)
    }

    // ---- giving back ----

    /// Ends an operation: returns everything that was lent, and answers the clients.
    pub(super) fn end_lending(&mut self, id: OperationId) {
        let Some(Operation::Lending(lending)) = self.operations.remove(id) else { return };
        let Lending { caller, needs, tickets, check_watch, mut block, blocked_claim, .. } = *lending;
        if matches!(block.place, Workplace::Taken(_)) {
            return self.end_taken(caller, tickets[0], block);
        }
        let restart = self.take_back_script(&mut block);
        let alive = caller.origin.is_some() || self.is_alive(caller);
        // Block the client before any release: a shard may serve the client as soon as it has the waiter.
        let waiter =
            block.wait.filter(|_| alive).map(|wait| self.block_caller(caller, &block, &needs, wait, blocked_claim.as_ref()));
        if let Some(claimed) = blocked_claim.as_ref().filter(|_| waiter.is_none() && !block.out.is_empty()) {
            let was_claimed = claimed.swap(true, Ordering::AcqRel);
            assert!(!was_claimed, "a client that is served on its own core is answered by nobody else");
        }
        let (was_blocked, is_deferred) = (blocked_claim.is_some(), block.is_deferred);
        let mut answered = Answered { served: self.serve_in_block(&mut block), ..Answered::default() };
        if let Some(members) = &mut block.members {
            (answered.replies, members.client_began) = (std::mem::take(&mut members.replies), 0);
            answered.served.splice(..0, members.served.drain(..));
        } else if alive && waiter.is_none() && restart.is_none() && !(was_blocked && block.out.is_empty()) {
            answered.last = Some(LastReply { caller, bytes: std::mem::take(&mut block.out), was_blocked, is_deferred });
        }
        let awaits_invalidations = answered.last.is_some() && self.may_invalidate_caller(caller, &block, &needs);
        let events = block.take_events(&mut self.core.shard);
        let returned = self.empty_workplace(&mut block, &needs, waiter.as_ref().filter(|_| !was_blocked));
        let releases = needs
            .iter()
            .zip(tickets)
            .zip(returned)
            .map(|(((shard, _), ticket), returned)| (*shard, Release::new(ticket, returned)));
        let (log, undurable, releases) = (block.log.take(), block.undurable.take(), releases.collect());
        self.commit(Ending { log, undurable, events, releases, answered, awaits_invalidations });
        check_watch.into_iter().for_each(|client| needs.iter().for_each(|(shard, _)| self.unwatch_on(*shard, client)));
        match (restart, block.members.take()) {
            (Some(restart), members) => self.restart_script(caller, restart, members),
            (None, Some(members)) => self.begin_group(members),
            (None, None) => {}
        }
    }

    /// What goes back to each shard of `needs`. `waiter`: a client that is blocked from now on.
    fn empty_workplace(&mut self, block: &mut Block, needs: &Needs, waiter: Option<&Arc<Waiter>>) -> Vec<Returned> {
        let mut scratch = match std::mem::replace(&mut block.place, Workplace::Own) {
            Workplace::Scratch(scratch) => scratch,
            Workplace::Shards(shards) => {
                // An empty list of segments switches all logs off.
                let mut segments = block.segments.take().map(Vec::into_iter);
                let mut switch =
                    || segments.as_mut().map(|rest| rest.next().map_or(LogSwitch::Off, |to| LogSwitch::To(Box::new(to))));
                return shards
                    .into_iter()
                    .map(|shard| Returned::Shard { shard, freeze: block.freeze, log_switch: switch() })
                    .collect();
            }
            Workplace::Own | Workplace::Taken(_) => unreachable!("an operation has a workplace of its own once it runs"),
        };
        let mut returned: Vec<ReturnedEntries> =
            needs.iter().map(|(_, scope)| take_entries(&mut scratch, scope, waiter)).collect();
        let hasher = &self.core.scratch.hasher;
        let owner = |key: &[u8]| {
            let shard = hasher.shard_of(SlotId::of_key(key));
            needs.binary_search_by_key(&shard, |(shard, _)| *shard).expect("an operation keeps to its keys")
        };
        scratch.end_recording().into_iter().for_each(|change| returned[owner(&change.key)].changed.push(change));
        scratch.tracking.end_notes().into_iter().for_each(|note| returned[owner(note.key())].notes.push(note));
        assert!(scratch.dbs.iter().all(|db| db.is_empty()), "an operation keeps to its keys");
        assert!(scratch.effects.is_empty(), "all that an operation has done is in its log");
        scratch.waiters = Waiters::default();
        self.core.scratch.take_over(&mut scratch);
        self.operations.spare.push(scratch);
        returned.into_iter().map(Returned::Entries).collect()
    }

    /// Marks the caller as blocked, and returns the waiter to register with the shards. `blocked_claim`: the claim flag, if the
    /// client is blocked already; it then keeps its positions in the wait queues.
    fn block_caller(
        &mut self,
        caller: Caller,
        block: &Block,
        needs: &Needs,
        wait: Wait,
        blocked_claim: Option<&Arc<AtomicBool>>,
    ) -> Arc<Waiter> {
        let (command, args) = block.commands.last().expect("the block of a blocking command is that command");
        let Workplace::Scratch(scratch) = &block.place else { unreachable!("a blocking command borrows only its keys") };
        // Serving a command that only takes elements needs one shard at a time; one that also puts them elsewhere needs both.
        let awaited = keys::awaited_keys(command.spec, args.args()).len();
        let remote = awaited < keys::keys(command, args.args()).len() && self.core.node.cores > 1;
        let repeated = scratch.args_to_repeat(caller.session.db as usize, wait.awaited, args.args());
        let claimed = blocked_claim.cloned().unwrap_or_default();
        let waiter = Arc::new(new_waiter(self.core.id, caller.session, command, repeated, wait, claimed, remote));
        match blocked_claim {
            Some(_) => self.goes_on_waiting(caller.index),
            None => self.mark_blocked(
                caller.index,
                command,
                wait,
                waiter.clone(),
                None,
                needs.iter().map(|(shard, _)| *shard).collect(),
            ),
        }
        waiter
    }

    /// Stalls a connection until the operation that is begun for the returned caller has answered.
    pub fn wait_for_operation(&mut self, index: ConnectionId) -> Caller {
        self.core.connections[index].stall = Stall::Operation;
        self.caller(index)
    }
}

/// Takes one shard's entries out of the scratch shard after the operation has run.
fn take_entries(scratch: &mut Shard, scope: &Scope, waiter: Option<&Arc<Waiter>>) -> ReturnedEntries {
    let Scope::Keys { keys, db } = scope else { unreachable!("whole shards are not in a scratch shard") };
    let mut returned = ReturnedEntries { entries: Vec::with_capacity(keys.len()), ..ReturnedEntries::default() };
    for key in keys.iter() {
        let placed = scratch.hasher.key(key);
        for db in db.map_or(0..scratch.dbs.len(), |db| db..db + 1) {
            returned.entries.extend(scratch.dbs[db].take(&placed).map(|entry| (db, entry)));
            returned.journals.extend(scratch.journals.take(db, key));
        }
    }
    returned.wait = waiter.map(|waiter| {
        let mut awaited = keys::awaited_keys(waiter.spec, waiter.args.args());
        awaited.sort_unstable();
        (waiter.clone(), keys.iter().filter(|key| awaited.binary_search(&&key[..]).is_ok()).cloned().collect())
    });
    returned
}
