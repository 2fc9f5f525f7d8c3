//! Work that spans shards: locking keys everywhere, running in one place, giving everything back.
//!
//! An operation asks every shard it needs, in parallel, to lend the entries of its keys (or the whole shard). When all have, it
//! runs on its own core as if there were one shard: the lent entries are put into a scratch shard and the ordinary handlers run
//! on that. Then every entry goes back to its owner with a record of the changes. Ownership of the entries moves with the
//! messages, so no core ever accesses memory that another is using. See `locks` for why this neither deadlocks nor starves.
//! Commands that treat each key independently need no such gathering: see [`apart`](super::apart).
//!
//! Strict serializability: every key is locked from before the first read to after the last write of the operation (two-phase
//! locking), and a reply is written only after the locks were held together. So the moment when all are held is the operation's
//! serialization point.
//!
//! Jobs on several cores that need no keys (INFO, CLIENT LIST, PUBLISH …) are operations too: see [`gather`](crate::dispatch::gather).

use super::borrower::{Borrower, Progress};
use super::program::{Block, Workplace};
use super::{Grant, Lent, LogSwitch, Release, Returned, Scope};
use crate::core::Core;
use crate::core::connection::Stall;
use crate::core::registry::{Registered, Run};
use crate::dispatch::answer::Answered;
use crate::dispatch::block::new_waiter;
use crate::dispatch::execute::{Counted, Execution};
use crate::dispatch::log::BlockLog;
use crate::dispatch::mesh::OperationId;
use crate::dispatch::operations::{Caller, Operation};
use crate::dispatch::resume::Standing;
use crate::dispatch::{Engine, route};
use crate::exchange::durability::Undurable;
use kvshard::command::ArgsBuf;
use kvshard::keyspace::slot::SlotId;
use kvshard::keyspace::tracking::Note;
use kvshard::keyspace::waiters::{Wait, Waiter, Waiters};
use kvshard::keyspace::{ClientId, KeyName};
use kvshard::shard::Change;
use kvshard::{Args, Outcome, Reply, Shard};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Work on keys of several shards.
pub struct Spanning {
    pub(in crate::dispatch) caller: Caller,
    /// Tracks the operation's lock requests and grants.
    pub(super) borrower: Borrower<Grant>,
    pub(in crate::dispatch) check_watch: Option<ClientId>,
    pub(in crate::dispatch) block: Block,
    /// Set when the operation retries a blocked client's command: the flag that is claimed to answer that client.
    pub(in crate::dispatch) blocked_claim: Option<Arc<AtomicBool>>,
    /// `running`: the block's commands are executing right now. `answered`: a node command among them got its answer during that
    /// time.
    pub(in crate::dispatch) running: bool,
    pub(in crate::dispatch) answered: bool,
}

impl Spanning {
    pub(in crate::dispatch) fn new(caller: Caller, ticket: u64, needs: Vec<(usize, Scope)>, block: Block) -> Spanning {
        let borrower = Borrower::new(ticket, needs);
        Spanning { caller, borrower, check_watch: None, block, blocked_claim: None, running: false, answered: false }
    }

    /// The operation's age for wait-die: a smaller ticket is older. It stays the same through retries.
    pub(in crate::dispatch) fn ticket(&self) -> u64 {
        self.borrower.ticket
    }

    /// The shards that the operation needs.
    pub(in crate::dispatch) fn needs(&self) -> impl Iterator<Item = &(usize, Scope)> {
        self.borrower.needs.iter()
    }

    /// Whether the operation is a transaction without keys, for which no other can be waiting.
    pub(in crate::dispatch) fn holds_nothing(&self) -> bool {
        matches!(&self.borrower.needs[..], [(_, Scope::Keys { keys, .. })] if keys.is_empty())
    }

    /// Whether a key exists; the operation must hold its keys. Always true if keys are only locked, as existence does not matter
    /// then.
    pub(in crate::dispatch) fn has_entry(&self, db: usize, key: &[u8]) -> bool {
        self.borrower.grants().any(|grant| match &grant.lent {
            Lent::Entries { entries, .. } => entries.iter().any(|(of, entry)| *of == db && entry.key() == key),
            Lent::Shard(shard) => shard.dbs[db].contains(&shard.hasher.key(key)),
            Lent::Locks => true,
        })
    }
}

impl Engine {
    /// Begins one command whose keys are on several shards, or that needs all of them.
    pub(in crate::dispatch) fn begin_spanning(&mut self, index: usize, command: &'static Registered, args: Args<'_>, all: bool) {
        if !all && self.begin_apart(index, command, args) {
            return;
        }
        self.core.connections[index].stall = Stall::Operation;
        let caller = self.caller(index);
        if all {
            self.begin_on_all(caller, command, args);
        } else if !self.wants_input_buffer(caller, command, args) {
            self.begin_on_keys(caller, command, args.to_buf());
        }
    }

    /// Begins one command to which its keys are lent.
    pub(in crate::dispatch) fn begin_on_keys(&mut self, caller: Caller, command: &'static Registered, args: ArgsBuf) {
        let needs = self.needs_of([(command, args.args())].into_iter(), caller.session.db as usize, &[]);
        self.begin_for(caller, needs, Block::new(vec![(command, args)], false), None, None);
    }

    /// Begins one command that needs all shards, with new log segments if it requires them.
    pub(in crate::dispatch) fn begin_on_all(&mut self, caller: Caller, command: &'static Registered, args: Args<'_>) {
        let mut block = Block::new(vec![(command, args.to_buf())], false);
        block.flushes = self.flushes(command, args);
        self.begin_block_on_all(caller, block, None);
    }

    /// Tries a blocked client's command again; it stays blocked meanwhile.
    pub(in crate::dispatch) fn retry_blocked(&mut self, index: usize, command: &'static Registered, waiter: &Waiter) {
        let needs = self.needs_of([(command, waiter.args.args())].into_iter(), waiter.db, &[]);
        let mut block = Block::new(vec![(command, waiter.args.clone())], false);
        block.has_waited = true;
        let mut caller = self.caller(index);
        (caller.session.db, caller.session.resp3) = (waiter.db as u32, waiter.resp3);
        self.begin_for(caller, needs, block, None, Some(waiter.claimed.clone()));
    }

    pub(in crate::dispatch) fn whole_shards(&self) -> Vec<(usize, Scope)> {
        (0..self.core.node.cores).map(|shard| (shard, Scope::Shard)).collect()
    }

    /// The keys that commands (and a transaction's watches) need, by shard. Without keys: an empty set on this core's shard, as an
    /// operation runs when its last grant arrives.
    pub(in crate::dispatch) fn needs_of<'a>(
        &self,
        commands: impl Iterator<Item = (&'static Registered, Args<'a>)>,
        db: usize,
        watched: &[(usize, Box<[u8]>)],
    ) -> Vec<(usize, Scope)> {
        let mut one_db = watched.iter().all(|&(watched_db, _)| watched_db == db);
        let mut by_shard: Vec<Vec<KeyName>> = vec![Vec::new(); self.core.node.cores];
        let hasher = &self.core.scratch.hasher;
        let mut add = |key: &[u8]| by_shard[hasher.shard_of(SlotId::of_key(key))].push(KeyName::from_slice(key));
        for (command, args) in commands {
            one_db &= !command.spec.spans_databases;
            route::keys(command, args).into_iter().for_each(&mut add);
        }
        watched.iter().for_each(|(_, key)| add(key));
        let db = one_db.then_some(db);
        for keys in &mut by_shard {
            keys.sort_unstable();
            keys.dedup();
        }
        let needs = by_shard.into_iter().enumerate().filter(|(_, keys)| !keys.is_empty());
        let needs: Vec<_> = needs.map(|(shard, keys)| (shard, Scope::Keys { keys: keys.into(), db })).collect();
        if needs.is_empty() { vec![(self.core.id, Scope::Keys { keys: [].into(), db })] } else { needs }
    }

    /// Starts an operation for a connection, which waits for it.
    pub(in crate::dispatch) fn begin(
        &mut self,
        index: usize,
        needs: Vec<(usize, Scope)>,
        block: Block,
        check_watch: Option<ClientId>,
    ) {
        let caller = self.caller(index);
        self.core.connections[index].stall = Stall::Operation;
        self.begin_for(caller, needs, block, check_watch, None);
    }

    /// Starts an operation that no client waits for. A core runs these in the order in which it has begun them.
    pub(in crate::dispatch) fn begin_for_nobody(&mut self, needs: Vec<(usize, Scope)>, block: Block) {
        self.begin_for(Caller::NOBODY, needs, block, None, None);
    }

    /// Starts an operation for nobody that runs `work` once it holds all shards. For its result see
    /// [`OnAllShards`](crate::dispatch::snapshot::OnAllShards).
    pub(in crate::dispatch) fn with_all_shards(
        &mut self,
        work: impl FnOnce(&mut Core, &mut [Box<Shard>]) -> Option<u32> + 'static,
    ) {
        let mut block = Block::new(Vec::new(), false);
        block.on_all_shards = Some(Box::new(work));
        self.begin_for_nobody(self.whole_shards(), block);
    }

    pub(in crate::dispatch) fn begin_for(
        &mut self,
        caller: Caller,
        needs: Vec<(usize, Scope)>,
        block: Block,
        check_watch: Option<ClientId>,
        blocked_claim: Option<Arc<AtomicBool>>,
    ) {
        let ticket = self.core.node.take_ticket();
        let spanning = Spanning { check_watch, blocked_claim, ..Spanning::new(caller, ticket, needs, block) };
        let id = self.operations.add(self.core.id, Operation::Spanning(Box::new(spanning)));
        self.ask(id);
    }

    /// Asks every shard for what the operation needs of it.
    fn ask(&mut self, id: OperationId) {
        let Some(spanning) = self.operations.spanning(id) else { return };
        let lends = spanning.block.apart.is_none();
        let requests = spanning.borrower.ask(id, lends, spanning.check_watch);
        self.hops_outstanding += requests.len();
        let caller = spanning.caller;
        let is_next = self.is_alive(caller) && self.core.connections[caller.index].link.reorder.is_empty();
        // Remote shards first: their answers travel while this core's own shard is asked.
        let (own, others): (Vec<_>, Vec<_>) = requests.into_iter().partition(|(shard, _)| *shard == self.core.id);
        others.into_iter().for_each(|(shard, request)| self.lock_elsewhere(shard, request, is_next));
        own.into_iter().for_each(|(_, request)| self.lock(request));
    }

    pub(in crate::dispatch) fn granted(&mut self, grant: Grant) {
        let id = grant.operation;
        let spanning = self.operations.spanning(id).expect("an operation lives until it has released its locks");
        let progress = spanning.borrower.granted(grant.shard_id, grant);
        self.shard_has_answered(id, progress);
    }

    pub(in crate::dispatch) fn refused(&mut self, id: OperationId) {
        let spanning = self.operations.spanning(id).expect("an operation lives until all have answered");
        let progress = spanning.borrower.refused();
        self.shard_has_answered(id, progress);
    }

    fn shard_has_answered(&mut self, id: OperationId, progress: Progress) {
        self.hops_outstanding = self.hops_outstanding.saturating_sub(1);
        match progress {
            Progress::Waits => {}
            Progress::Holds => self.all_granted(id),
            Progress::Refused => self.give_back(id),
        }
    }

    /// The operation holds all that it needs.
    fn all_granted(&mut self, id: OperationId) {
        let standing = self.standing_of(id);
        if standing == Standing::Paused {
            return self.give_back(id);
        }
        let spanning = self.operations.spanning(id).expect("called for a live operation");
        if spanning.block.apart.is_some() {
            return self.end_apart(id, standing);
        }
        if self.has_its_segments(id) {
            self.run_spanning(id, standing);
        }
    }

    /// Returns the grants of an operation that cannot run now, and queues it for a retry.
    fn give_back(&mut self, id: OperationId) {
        self.return_grants(id);
        self.operations.retries.push(id);
    }

    /// Returns what an operation was granted.
    pub(in crate::dispatch) fn return_grants(&mut self, id: OperationId) {
        let spanning = self.operations.spanning(id).expect("called for a live operation");
        let (ticket, grants) = (spanning.borrower.ticket, spanning.borrower.take());
        let scopes: Vec<_> = grants.iter().map(|(shard, _)| spanning.borrower.scope(*shard).clone()).collect();
        for ((shard, grant), scope) in grants.into_iter().zip(scopes) {
            let returned = match grant.lent {
                Lent::Shard(shard) => Returned::Shard { shard, freeze: None, log_switch: None },
                Lent::Entries { entries, journals, .. } => Returned::untouched(scope.into_keys(), entries, journals),
                Lent::Locks => Returned::Locks { keys: scope.into_keys(), share: None },
            };
            self.send_release(shard, Release::new(ticket, returned));
        }
    }

    /// Retries refused operations. Runs once a turn, so that other work makes progress in between. True if any was retried or
    /// cancelled.
    pub(in crate::dispatch) fn retry_refused(&mut self) -> bool {
        if self.locks.is_frozen() {
            return false;
        }
        let (mut any, retries) = (false, std::mem::take(&mut self.operations.retries));
        for id in retries {
            if self.is_called_off_as_busy(id) {
                any = true;
            } else if self.is_held_back(id) {
                self.operations.retries.push(id);
            } else {
                any = true;
                self.ask(id);
            }
        }
        any
    }

    /// All keys are here: brings them together and runs the block.
    fn run_spanning(&mut self, id: OperationId, standing: Standing) {
        let spanning = self.operations.spanning(id).expect("called for a live operation");
        let grants = spanning.borrower.take();
        let broken = grants.iter().any(|(_, grant)| self.core.now > grant.watch_holds_until);
        #[cfg(test)]
        if let Some(client) = spanning.check_watch {
            use crate::core::witness::{Event, tell};
            // An EXEC that is not run forgets what was watched, too.
            let runs = standing == Standing::Run;
            tell(if runs { Event::Exec { client, broken, now: self.core.now } } else { Event::Unwatched { client } });
        }
        let mut seen_bytes = vec![0; self.core.node.cores];
        grants.iter().for_each(|(shard, grant)| seen_bytes[*shard] = grant.log_bytes);
        let place = self.workplace(grants);
        let (is_logging, keeps_effects, is_feeding) = (self.is_logging(), self.keeps_effects(), self.core.is_feeding());
        let undurable = self.undurable_operation();
        let spanning = self.operations.spanning(id).expect("called for a live operation");
        let (session, block) = (spanning.caller.session, &mut spanning.block);
        block.place = place;
        // New segments are made only for commands that affect all shards, and for cuts, which change nothing. Without segments
        // there is one stream.
        block.log = keeps_effects.then(|| BlockLog::new(seen_bytes, block.segments.is_some() || !is_logging));
        block.undurable = undurable;
        if let Workplace::Shards(shards) = &mut block.place {
            if let Some(segments) = &block.segments {
                let persistence = &self.core.node.persistence;
                if !block.commands.iter().all(|(command, _)| command.spec.blind) {
                    block.log.iter_mut().for_each(|log| log.begins_after(persistence.segments()));
                }
                persistence.set_segments(segments.iter().map(|segment| segment.seq).collect());
                persistence.logging.store(!segments.is_empty(), Ordering::Release);
                if segments.is_empty() {
                    persistence.aof().begins_anew = false;
                    // Clear the flag now, not at the next check of `logging`: a rewrite may have turned logging on again by then.
                    self.turning_off &= !block.commands.is_empty();
                }
                shards.iter_mut().for_each(|shard| shard.effects.enabled = is_feeding || !segments.is_empty());
                block.log.take_if(|_| segments.is_empty() && !is_feeding);
            }
            if let Some(act) = block.on_all_shards.take() {
                block.freeze = act(&mut self.core, shards);
            }
        }
        if !self.core.released.is_empty() {
            self.answer_released();
        }
        let block = &mut self.operations.spanning(id).expect("called for a live operation").block;
        // A block without commands may bring a reply that was counted when it was written.
        let is_counted = !block.out.is_empty();
        let refused = match standing {
            Standing::Run if broken => {
                block.break_off(session.resp3);
                None
            }
            Standing::Run | Standing::Paused => None,
            Standing::Void => block.call_off(None, session.resp3),
            Standing::Refused(error) => block.call_off(Some(&error), session.resp3),
            Standing::Elsewhere(error) => {
                block.is_exec = false;
                block.call_off(Some(&error), session.resp3)
            }
        };
        refused.into_iter().for_each(|refused| self.core.counters.commands[refused].rejected += 1);
        if !is_counted {
            let block = &self.operations.spanning(id).expect("called for a live operation").block;
            self.core.counters.replied(&block.out);
        }
        self.continue_block(id);
    }

    /// Builds the workplace from the grants, which are sorted by shard.
    fn workplace(&mut self, grants: Vec<(usize, Grant)>) -> Workplace {
        if matches!(grants.first(), Some((_, Grant { lent: Lent::Shard(_), .. }))) {
            let shards = grants.into_iter().map(|(_, grant)| match grant.lent {
                Lent::Shard(shard) => shard,
                Lent::Entries { .. } | Lent::Locks => unreachable!("all shards or none are lent whole"),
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
        for (_, grant) in grants {
            let Lent::Entries { entries, waiters, journals } = grant.lent else {
                unreachable!("all shards or none are lent whole")
            };
            entries.into_iter().for_each(|(db, entry)| scratch.install(db, entry));
            waiters.into_iter().for_each(|waiters| scratch.waiters.borrow(waiters));
            scratch.journals.install(journals);
        }
        Workplace::Scratch(scratch)
    }

    /// Runs the commands of an operation's block until it ends or has to wait for other cores.
    pub(in crate::dispatch) fn continue_block(&mut self, id: OperationId) {
        loop {
            let Some(spanning) = self.operations.spanning(id) else { return };
            let mut caller = spanning.caller;
            (spanning.running, spanning.answered) = (true, false);
            let mut block = std::mem::replace(&mut spanning.block, Block::new(Vec::new(), false));
            let ended = self.run_block(&mut caller, &mut block, Some(id));
            let spanning = self.operations.spanning(id).expect("it is not removed while it runs");
            (spanning.running, spanning.caller) = (false, caller);
            // A command that involved only this core has already been answered, into the placeholder block.
            let stand_in = std::mem::replace(&mut spanning.block, block);
            spanning.block.out.extend_from_slice(&stand_in.out);
            let waits = !ended && !spanning.answered;
            if let Some(connection) = self.core.connections.get_mut(caller.index).filter(|c| c.generation == caller.generation) {
                connection.client.in_block = waits;
                // If the client disconnected meanwhile, closing its connection was deferred until now.
                if !waits && connection.link.closing {
                    self.core.to_close.push(caller.index);
                }
            }
            if ended {
                return self.end_spanning(id);
            }
            if waits {
                return;
            }
        }
    }

    /// Runs a block's commands in its workplace. False: a command waits for other cores, and the block resumes when they have
    /// answered.
    pub(in crate::dispatch) fn run_block(&mut self, caller: &mut Caller, block: &mut Block, parent: Option<OperationId>) -> bool {
        #[cfg(test)]
        let _turn = crate::core::witness::TurnGuard::block(caller.session.client);
        if let Some((exec, args)) = block.unshown.take().filter(|_| self.is_alive(*caller)) {
            block.commands.iter().for_each(|(command, args)| self.feed_monitors(caller.index, command, args.args()));
            self.feed_monitors(caller.index, exec, args.args());
        }
        if block.is_exec && block.next == 0 && block.out.is_empty() && !block.commands.is_empty() {
            let len = block.commands.len();
            Reply::new(&mut block.out, false).array(len);
            block.log.iter_mut().for_each(BlockLog::begin);
            #[cfg(test)]
            crate::core::witness::tell(crate::core::witness::Event::Block { client: caller.session.client, ends: false });
        }
        if parent.is_some_and(|id| !self.take_from_aside(*caller, block, id)) {
            return false;
        }
        if block.is_exec && block.next > 0 && self.is_alive(*caller) {
            // The command that has waited for other cores may have changed the session or the configuration.
            *caller = self.caller(caller.index);
            block.follow_settings(&self.core.scratch.settings);
        }
        if let Some(moving) = block.moving.take() {
            self.keys_have_moved(block, moving);
        }
        if block.script.is_some() && !self.go_on_with_script_in_block(*caller, block, parent) {
            return false;
        }
        while block.next < block.commands.len() || self.take_next_script(*caller, block) {
            let at = block.next;
            block.next += 1;
            if block.is_exec && self.is_denied_in_exec(*caller, &block.commands[at], &mut block.out) {
                continue;
            }
            if parent.is_some_and(|id| self.runs_aside(*caller, block, id)) {
                return false;
            }
            // Not a copy: a value may be huge.
            let (command, args) = (block.commands[at].0, std::mem::take(&mut block.commands[at].1));
            let has_ended = match command.run {
                Run::Shard(_) => {
                    self.run_in_block(*caller, block, command, args.args());
                    true
                }
                Run::Node(_) => {
                    let has_ended = self.run_node_in_block(*caller, block, command, args.args(), parent);
                    if self.is_alive(*caller) {
                        // The command may have changed the database or the protocol for the following commands.
                        *caller = self.caller(caller.index);
                    }
                    has_ended
                }
                Run::Script(_) => self.run_script_in_block(*caller, block, (command, args.args()), parent),
            };
            block.commands[at].1 = args;
            if !has_ended {
                return false;
            }
        }
        if block.is_exec && !block.commands.is_empty() {
            block.log.iter_mut().for_each(BlockLog::end);
            #[cfg(test)]
            crate::core::witness::tell(crate::core::witness::Event::Block { client: caller.session.client, ends: true });
        }
        true
    }

    fn run_in_block(&mut self, caller: Caller, block: &mut Block, command: &'static Registered, args: Args<'_>) {
        let session = caller.session;
        self.last_stamp = self.clock.nanos();
        let may_block = !block.is_exec && !session.is_loader;
        // A dropped reply does not count against the limit for the rest of the block: the client gets none of these replies.
        let reply_max = match session.output_max(&self.core.config.client_output_buffer_limit) {
            usize::MAX => usize::MAX,
            most => most.saturating_sub(block.out.len()),
        };
        let counted = if block.has_waited { Counted::Retry } else { Counted::Call };
        let run = Execution { command, args, session, may_block, key: None, reply_max, counted };
        let outcome = block.execute(&mut self.core, &run);
        if outcome.overflowed && self.is_alive(caller) && self.core.connections[caller.index].client.shows_reply() {
            self.close_for_output(caller.index);
        }
        self.account_in_block(caller, &run, &outcome);
    }

    pub(in crate::dispatch) fn account_in_block(&mut self, caller: Caller, run: &Execution<'_>, outcome: &Outcome) {
        if let Some(entry) = self.account(run, run.args, outcome) {
            let alive = self.is_alive(caller);
            self.keep_slow(*entry, alive.then_some(caller.index));
        }
    }

    /// Ends an operation: returns everything that was lent, and answers the client.
    fn end_spanning(&mut self, id: OperationId) {
        let Some(Operation::Spanning(spanning)) = self.operations.remove(id) else { return };
        let Spanning { caller, borrower: Borrower { ticket, needs, .. }, check_watch, mut block, blocked_claim, .. } = *spanning;
        if matches!(block.place, Workplace::Taken(_)) {
            return self.end_taken(caller, ticket, block);
        }
        let alive = caller.origin.is_some() || self.is_alive(caller);
        let begins_anew = self.take_back_script(caller, &mut block);
        // Block the client before any release: a shard may serve the client as soon as it has the waiter.
        let waiter = block.wait.filter(|_| alive).map(|wait| self.block_caller(caller, &mut block, wait, blocked_claim.as_ref()));
        let waits = waiter.is_some();
        if let Some(claimed) = blocked_claim.as_ref().filter(|_| !waits && !block.out.is_empty()) {
            let was_claimed = claimed.swap(true, Ordering::AcqRel);
            assert!(!was_claimed, "a client that is served on its own core is answered by nobody else");
        }
        let served = self.serve_in_block(&mut block);
        let (log, undurable) = (block.log.take(), block.undurable.take());
        log.iter().for_each(|log| self.feed_operation(undurable.as_ref(), || log.whole()));
        let logged = log.and_then(|log| self.logged(log)).map(Arc::new);
        self.log_for_others(logged.as_ref(), &needs);
        let undurable = self.if_logged(undurable, logged.is_some());
        let until = undurable.as_ref().map(Undurable::until);
        let answers = alive && !waits && begins_anew.is_none() && (blocked_claim.is_none() || !block.out.is_empty());
        let reply = answers.then(|| std::mem::take(&mut block.out));
        let awaits_invalidations = answers && self.may_invalidate_caller(caller, &block, &needs);
        let (was_blocked, is_deferred) = (blocked_claim.is_some(), block.is_deferred);
        let answered = Answered { caller, was_blocked, reply, served, awaits_invalidations, is_deferred };
        let (confirm, answered) = self.commit(answered, &needs, logged.as_deref(), undurable);
        match std::mem::replace(&mut block.place, Workplace::Own) {
            Workplace::Shards(shards) => {
                // An empty list of segments switches all logs off.
                let mut segments = block.segments.map(Vec::into_iter);
                let mut next_segment =
                    || segments.as_mut().map(|rest| rest.next().map_or(LogSwitch::Off, |s| LogSwitch::To(Box::new(s))));
                self.publish_all(block.events, until);
                for (shard_id, shard) in shards.into_iter().enumerate() {
                    let returned = Returned::Shard { shard, freeze: block.freeze, log_switch: next_segment() };
                    let release = Release { ticket, returned, logged: logged.clone(), confirm, unwatch: check_watch };
                    self.send_release(shard_id, release);
                }
            }
            Workplace::Scratch(mut scratch) => {
                let (mut changed, mut notes) = (scratch.end_recording(), scratch.tracking.end_notes());
                let waiter = waiter.as_ref().filter(|_| blocked_claim.is_none());
                // Build all releases before sending the first, as a release may start the next operation.
                let releases: Vec<_> = needs
                    .into_iter()
                    .map(|(shard_id, scope)| {
                        let returned = Self::entries_of(&mut scratch, scope, &mut changed, &mut notes, waiter);
                        (shard_id, Release { ticket, returned, logged: logged.clone(), confirm, unwatch: check_watch })
                    })
                    .collect();
                self.publish_all(scratch.take_events(), until);
                self.keep_scratch(scratch);
                // Release this core's shard last: it may serve the client at once, and that message must not overtake the other
                // releases.
                let (own, others): (Vec<_>, Vec<_>) = releases.into_iter().partition(|(shard_id, _)| *shard_id == self.core.id);
                for (shard_id, release) in others.into_iter().chain(own) {
                    self.send_release(shard_id, release);
                }
            }
            Workplace::Own | Workplace::Taken(_) => unreachable!("an operation has a workplace of its own once it runs"),
        }
        if let Some(answered) = answered {
            self.answer_all(answered);
        }
        if let Some(block) = begins_anew {
            self.begin_block_on_all(caller, block, None);
        }
    }

    /// Keeps the emptied shard of an operation for the next one.
    fn keep_scratch(&mut self, mut scratch: Box<Shard>) {
        assert!(scratch.dbs.iter().all(|db| db.is_empty()), "an operation keeps to its keys");
        debug_assert!(scratch.effects.is_empty(), "all that an operation has done is in its log");
        scratch.waiters = Waiters::default();
        self.core.scratch.take_over(&mut scratch);
        self.operations.spare.push(scratch);
    }

    /// Marks the caller as blocked, and returns the waiter to register with the shards.
    fn block_caller(
        &mut self,
        caller: Caller,
        block: &mut Block,
        wait: Wait,
        blocked_claim: Option<&Arc<AtomicBool>>,
    ) -> Arc<Waiter> {
        let waiter = self.spanning_waiter(caller, block, wait, blocked_claim);
        if blocked_claim.is_some() {
            // On a retry the client keeps its positions in the wait queues.
            self.goes_on_waiting(caller.index);
        } else {
            let (command, _) = block.commands.pop().expect("the block of a blocking command is that command");
            let shards = (0..self.core.node.cores).collect();
            self.mark_blocked(caller.index, command, wait, waiter.claimed.clone(), None, shards);
        }
        waiter
    }

    /// Creates the waiter for a command that blocks on keys of several shards. `blocked_claim`: the claim flag, if the client is
    /// already blocked.
    fn spanning_waiter(&self, caller: Caller, block: &Block, wait: Wait, blocked_claim: Option<&Arc<AtomicBool>>) -> Arc<Waiter> {
        let (command, args) = block.commands.last().expect("the block of a blocking command is that command");
        // Serving a command that only takes elements needs one shard at a time; one that also puts them elsewhere needs both.
        let hasher = &self.core.scratch.hasher;
        let awaited = route::awaited_keys(command.spec, args.args()).len();
        let remote = awaited < route::keys(command, args.args()).len() && hasher.shards() > 1;
        let claimed = blocked_claim.cloned().unwrap_or_default();
        let repeated = match &block.place {
            Workplace::Scratch(scratch) => scratch.args_to_repeat(caller.session.db as usize, wait.awaited, args.args()),
            // No command blocks in these workplaces.
            Workplace::Shards(_) | Workplace::Own | Workplace::Taken(_) => args.clone(),
        };
        Arc::new(new_waiter(self.core.id, caller.session, command, repeated, wait, claimed, remote))
    }

    /// Extracts one shard's entries and changes from the scratch shard after the operation has run.
    fn entries_of(
        scratch: &mut Shard,
        scope: Scope,
        changed: &mut Vec<Change>,
        notes: &mut Vec<Note>,
        waiter: Option<&Arc<Waiter>>,
    ) -> Returned {
        let Scope::Keys { keys, db } = scope else { unreachable!("whole shards are not in a scratch shard") };
        let dbs = db.map_or(0..scratch.dbs.len(), |db| db..db + 1);
        let (mut entries, mut journals) = (Vec::with_capacity(keys.len()), Vec::new());
        for key in keys.iter() {
            let placed = scratch.hasher.key(key);
            for db in dbs.clone() {
                entries.extend(scratch.dbs[db].take(&placed).map(|entry| (db, entry)));
                journals.extend(scratch.journals.take(db, key));
            }
        }
        let changed = changed.extract_if(.., |change| keys.binary_search(&change.key).is_ok()).collect();
        let is_own = |note: &mut Note| keys.binary_search_by(|key| (**key).cmp(note.key())).is_ok();
        let notes = notes.extract_if(.., is_own).collect();
        let wait = waiter.map(|waiter| {
            let awaited = route::awaited_keys(waiter.spec, waiter.args.args());
            let here = keys.iter().filter(|key| awaited.contains(&&***key)).cloned().collect();
            (waiter.clone(), here)
        });
        Returned::Entries { keys, entries, journals, changed, notes, wait }
    }

    pub(super) fn send_release(&mut self, shard_id: usize, release: Release) {
        if shard_id == self.core.id {
            self.release(release);
        } else {
            self.release_elsewhere(shard_id, release);
        }
    }
}
