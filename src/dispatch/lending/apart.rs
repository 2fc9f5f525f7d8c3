//! Commands over several shards of which each shard runs its own share.
//!
//! Nothing has to be gathered if a command's effect on a key depends neither on other keys nor on the old value, and its reply is
//! known in advance ([`Spec::blind`](kvshard::Spec::blind)). The shards lock its keys as for any operation (see
//! [`operation`](super::operation)), but lend nothing. When all locks are held, each shard gets one message that tells it to run
//! its share and unlock.
//!
//! Strict serializability: the serialization point is, as always, the moment when all locks are held. Each key then stays locked
//! until its share has run, so no client can observe that the shares run at different times. Nothing can stop a share after that
//! point, as such a command cannot fail.
//!
//! Logging: the shares' effects are known in advance, so they form one logged operation with one id, sent to every shard with its
//! share. An expired key that a share finds is overwritten, so its expiry need not be logged.
//!
//! Measured with MSET of 10 keys on two cores, where lending moves each entry twice and touches five tables: a third less CPU.

use super::borrower::Borrower;
use super::operation::Spanning;
use super::program::Block;
use super::{Release, Returned, Scope};
use crate::core::counters::Ending;
use crate::core::registry::Registered;
use crate::core::session::Session;
use crate::core::slot_use::{SlotUse, request_bytes};
use crate::dispatch::Engine;
use crate::dispatch::answer::Answered;
use crate::dispatch::execute::{Counted, Execution};
use crate::dispatch::log::BlockLog;
use crate::dispatch::mesh::OperationId;
use crate::dispatch::operations::Operation;
use crate::dispatch::resume::Standing;
use crate::observe::slowlog::SlowEntry;
use crate::replication::encoded::Encoded;
use kvshard::command::{ArgsBuf, Split};
use kvshard::keyspace::KeyName;
use kvshard::keyspace::slot::SlotId;
use kvshard::settings::Replica;
use kvshard::split::by_owner;
use kvshard::{Args, Reply};
use std::sync::Arc;

/// Length of the reply `+OK`, including CRLF.
const OK_BYTES: u64 = 5;

/// One shard's part of a command: the same command with only that shard's keys.
pub struct Share {
    pub command: &'static Registered,
    pub args: ArgsBuf,
    session: Session,
}

impl Engine {
    /// Begins a multi-shard command whose shares the shards can run independently. False: it is not such a command.
    pub(super) fn begin_apart(&mut self, index: usize, command: &'static Registered, args: Args<'_>) -> bool {
        let Split::PerKey { name, step, .. } = command.spec.split else { return false };
        let connection = &self.core.connections[index];
        // If the argument count is not a multiple of `step`, the command's handler reports the error.
        let fits = (args.len() - 1).is_multiple_of(step);
        if !command.spec.blind || !fits || self.core.loading {
            return false;
        }
        let (session, cores) = (connection.client.session, self.core.node.cores);
        let hasher = &self.core.scratch.hasher;
        let owner = |key: &[u8]| Some(hasher.shard_of(SlotId::of_key(key)));
        let (mut needs, mut shares) = (Vec::with_capacity(cores), Vec::with_capacity(cores));
        for (shard, own) in by_owner(args, name, step, cores, owner) {
            let mut keys: Vec<KeyName> = own[1..].iter().step_by(step).map(|key| KeyName::from_slice(key)).collect();
            keys.sort_unstable();
            keys.dedup();
            needs.push((shard, Scope::Keys { keys: keys.into(), db: Some(session.db as usize) }));
            shares.push(Share { command, args: ArgsBuf::from_slices(&own), session });
        }
        let mut block = Block::new(vec![(command, args.to_buf())], false);
        block.apart = Some(shares);
        self.begin(index, needs, block, None);
        true
    }

    /// Called when all locks are held: sends each shard its share, and answers the client. If the command may no longer run, the
    /// shards only unlock its keys.
    pub(super) fn end_apart(&mut self, id: OperationId, standing: Standing) {
        let Some(Operation::Spanning(spanning)) = self.operations.remove(id) else { return };
        if standing != Standing::Run {
            return self.call_off_apart(*spanning, standing);
        }
        let Spanning { caller, borrower: Borrower { ticket, needs, .. }, block, .. } = *spanning;
        let awaits_invalidations = self.may_invalidate_caller(caller, &block, &needs);
        let shares = block.apart.expect("called for such operations");
        #[cfg(test)]
        if let crate::core::registry::Run::Shard(command) = block.commands[0].0.run {
            crate::core::witness::runs(caller.session, command, block.commands[0].1.args(), self.core.now, false);
        }
        let log = self.is_logging().then(|| {
            let mut log = BlockLog::new(vec![0; self.core.node.cores], false);
            needs
                .iter()
                .zip(&shares)
                .for_each(|((shard, _), share)| log.push(*shard, share.session.db as usize, share.args.args()));
            log
        });
        let (db, whole) = (shares[0].session.db as usize, block.commands[0].1.args());
        let undurable = self.undurable_operation();
        self.feed_operation(undurable.as_ref(), || Encoded::command(db, whole));
        let logged = log.and_then(|log| self.logged(log)).map(Arc::new);
        // Log before this core's share runs, because the share's keyspace events wait for the log.
        logged.iter().for_each(|logged| self.log_operation(logged));
        let mut out = Vec::new();
        Reply::new(&mut out, false).ok();
        let alive = self.is_alive(caller);
        let (reply, served) = (alive.then_some(out), Vec::new());
        let answered = Answered { caller, was_blocked: false, reply, served, awaits_invalidations, is_deferred: false };
        let undurable = self.if_logged(undurable, logged.is_some());
        let (confirm, answered) = self.commit(answered, &needs, logged.as_deref(), undurable);
        let mut own = None;
        for ((shard, scope), share) in needs.into_iter().zip(shares) {
            let keys = scope.into_keys();
            let release =
                |share, logged| Release { ticket, returned: Returned::Locks { keys, share }, logged, confirm, unwatch: None };
            if shard == self.core.id {
                own = Some((share, release(None, None)));
            } else {
                self.send_release(shard, release(Some(share), logged.clone()));
            }
        }
        let (command, args) = &block.commands[0];
        match &own {
            Some((share, _)) => {
                let slow = self.run_share(share, args.args(), Counted::Divided);
                slow.into_iter().for_each(|entry| self.keep_slow(*entry, alive.then_some(caller.index)));
            }
            None => {
                self.core.counters.called(command.index, 0, Ending::Done);
                if self.core.is_notable(0, args.args().extent()) {
                    let used = SlotUse { nanos: 0, bytes_in: request_bytes(args.args()), bytes_out: OK_BYTES };
                    self.log_slow(command, args.args(), &used, alive.then_some(caller.index));
                }
            }
        }
        if let Some((_, release)) = own {
            self.release(release);
        }
        if let Some(answered) = answered {
            self.answer_all(answered);
        }
    }

    fn call_off_apart(&mut self, spanning: Spanning, standing: Standing) {
        let Borrower { ticket, needs, .. } = spanning.borrower;
        for (shard, scope) in needs {
            self.send_release(shard, Release::new(ticket, Returned::Locks { keys: scope.into_keys(), share: None }));
        }
        if let Standing::Refused(error) | Standing::Elsewhere(error) = standing {
            let mut out = Vec::new();
            Reply::new(&mut out, spanning.caller.session.resp3).error(&error);
            self.core.counters.commands[spanning.block.commands[0].0.index].rejected += 1;
            self.core.counters.replied(&out);
            self.answer_caller(spanning.caller, false, out);
        }
    }

    /// Runs this shard's share, under its locks. Its effects are not recorded, as the whole command is logged. `shown`: the
    /// arguments for the slow log. Returns the slow log entry, if any.
    pub(super) fn run_share(&mut self, share: &Share, shown: Args<'_>, counted: Counted) -> Option<Box<SlowEntry>> {
        let Share { command, session, .. } = *share;
        self.last_stamp = self.clock.nanos();
        let args = share.args.args();
        let run = Execution { command, args, session, may_block: false, key: None, reply_max: usize::MAX, counted };
        self.reply.clear();
        let core = &mut self.core;
        let shard = core.shard.as_mut().expect("a shard with locked keys is in place");
        let follows = std::mem::replace(&mut shard.effects.enabled, false);
        // `replica-read-only` may have been set since the command was admitted.
        let role = shard.settings.replica;
        if role == Replica::ReadOnly && !session.is_loader {
            shard.settings.replica = Replica::Writable;
        }
        let outcome = run.run_on(core.id, shard, core.now, &mut core.counters, &mut self.reply);
        (shard.effects.enabled, shard.settings.replica) = (follows, role);
        assert!(!outcome.failed && outcome.wait.is_none(), "a command that can be divided does not fail");
        let slow = self.account(&run, shown, &outcome);
        self.publish_events();
        slow
    }
}
