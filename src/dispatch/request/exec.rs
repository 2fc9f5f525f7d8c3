//! EXEC, and the keys that it watches.

use super::gate;
use super::keys::Target;
use super::route::Route;
use crate::acl::{Context, Denied, Entry};
use crate::core::client::{Special, Transaction};
use crate::core::connection::GroupKind;
use crate::core::registry::Registered;
use crate::dispatch::Engine;
use crate::dispatch::mesh::message::{Job, OperationId, Request};
use crate::dispatch::txn::block::Block;
use crate::dispatch::txn::group::Member;
use crate::dispatch::txn::locks::LockId;
use crate::dispatch::txn::operations::Caller;
use crate::dispatch::txn::participant::Work;
use crate::exchange::ConnectionId;
use kvshard::command::ArgsBuf;
use kvshard::keyspace::ClientId;
use kvshard::{Args, Error, Reply, ShardId};
use std::sync::Arc;

impl Engine {
    /// Takes the connection out of MULTI, and returns its queue and watches.
    fn take_transaction(&mut self, index: ConnectionId) -> Transaction {
        let client = &mut self.core.connections[index].client;
        client.special.set(Special::TRANSACTION, false);
        client.transaction.take().map_or_else(Transaction::default, |transaction| *transaction)
    }

    /// Starts the queued commands on their route. `command` and `args` are EXEC itself.
    pub fn exec(&mut self, index: ConnectionId, route: Route, command: &'static Registered, args: Args<'_>) {
        let Transaction { queue, watched, failed, .. } = self.take_transaction(index);
        let session = self.core.connections[index].client.session;
        self.count_node_command(Some(index), command, args, 0, b"");
        if failed {
            self.forget_watched(session.client, &watched);
            self.core.counters.commands[command.index].failed += 1;
            if self.special.monitored {
                self.feed_monitors(index, command, args);
            }
            let error = Error::Text("EXECABORT Transaction discarded because of previous errors.");
            return self.reply_with(index, |reply| reply.error(&error));
        }
        let target = match route {
            Route::Group(kind @ GroupKind::Pieces) => {
                return self.join_split(index, kind, true, queue.iter().map(|(command, args)| (*command, args.args(), None)));
            }
            Route::Group(kind) => {
                let flushes =
                    kind == GroupKind::AllShards && queue.iter().any(|(command, args)| self.flushes(command, args.args()));
                return self.join_members(
                    index,
                    kind,
                    Member { caller: Caller::NOBODY, commands: queue, is_exec: true, script: None, flushes },
                );
            }
            Route::Local => None,
            Route::Solo(target) => Some(target),
            Route::Remote(_) | Route::Node | Route::Wait(_) => unreachable!("a transaction has no such route"),
        };
        let mut block = Block::new(queue, true);
        block.unshown = self.special.monitored.then(|| (command, args.to_buf()));
        if block.commands.is_empty() {
            Reply::new(&mut block.out, false).array(0);
        }
        let check_watch = (!watched.is_empty()).then_some(session.client);
        let Some(target) = target else { return self.exec_here(index, block, check_watch) };
        let caller = self.wait_for_operation(index);
        if target == Target::AllShards {
            block.flushes = block.commands.iter().any(|(command, args)| self.flushes(command, args.args()));
            return self.begin_block_on_all(caller, block, check_watch);
        }
        let needs =
            self.needs_of(block.commands.iter().map(|(command, args)| (session.db as usize, *command, args.args())), &watched);
        self.begin_for(caller, needs, block, check_watch, None);
    }

    /// Runs a transaction whose keys are all on this core's shard, and free.
    fn exec_here(&mut self, index: ConnectionId, mut block: Block, check_watch: Option<ClientId>) {
        let mut caller = self.caller(index);
        let shard = self.core.shard.as_mut().expect("free keys are in place");
        if let Some(client) = check_watch {
            let broken = shard.watch_is_broken(client, self.core.now);
            #[cfg(test)]
            crate::core::witness::tell(crate::core::witness::Event::Exec { client, broken, now: self.core.now });
            shard.watch.unwatch(client);
            if broken {
                block.break_off(caller.session.resp3);
            }
        }
        shard.effects.begin();
        let has_ended = self.run_block(&mut caller, &mut block, None);
        assert!(has_ended, "a block without node commands and scripts runs through");
        self.core.shard.iter_mut().for_each(|shard| shard.effects.end());
        self.take_reply(index, block.out);
        self.after_command();
    }

    /// Removes the connection's watches on every shard.
    pub fn unwatch(&mut self, index: ConnectionId) {
        let connection = &mut self.core.connections[index];
        let client = connection.client.id();
        let Some(transaction) = &mut connection.client.transaction else { return };
        let watched = std::mem::take(&mut transaction.watched);
        if !transaction.open {
            connection.client.transaction = None;
        }
        self.forget_watched(client, &watched);
    }

    pub fn forget_watched(&mut self, client: ClientId, watched: &[(usize, Box<[u8]>)]) {
        #[cfg(test)]
        crate::core::witness::tell(crate::core::witness::Event::Unwatched { client });
        let mut shards: Vec<ShardId> = watched
            .iter()
            .map(|(_, key)| self.core.scratch.hasher.shard_of(kvshard::keyspace::slot::SlotId::of_key(key)))
            .collect();
        shards.sort_unstable();
        shards.dedup();
        shards.into_iter().for_each(|shard| self.unwatch_on(shard, client));
    }

    pub fn unwatch_on(&mut self, shard: ShardId, client: ClientId) {
        if shard == self.core.id {
            self.unwatch_here(client);
        } else {
            self.mesh.request(shard, Request::Unwatch(client));
        }
    }

    /// Removes a client's watches from this core's shard, after a WATCH of that client that still waits for its keys.
    pub fn unwatch_here(&mut self, client: ClientId) {
        let lock = LockId::of_client(client);
        let is_free = self.locks.are_free([lock].into_iter()) || self.participant.is_frozen();
        if let Some(shard) = self.core.shard.as_mut().filter(|_| is_free) {
            return shard.watch.unwatch(client);
        }
        let job: Job = Arc::new(move |core| {
            core.shard.iter_mut().for_each(|shard| shard.watch.unwatch(client));
            Box::new(())
        });
        self.queue_work(Work::Job { operation: OperationId::nobody(self.core.id), position: 0, job, locks: Some(vec![lock]) });
    }

    /// Refuses EXEC itself and discards the queued commands.
    pub(super) fn abort_exec(&mut self, index: ConnectionId, error: &Error) {
        let watched = self.take_transaction(index).watched;
        self.forget_watched(self.core.connections[index].client.id(), &watched);
        let error = gate::exec_abort(error);
        self.reply_with(index, |reply| reply.error(&error));
    }

    /// Checks a queued command just before it runs: the user or its rules may have changed since, even within the transaction.
    /// True: it may not run, and its error was appended to `out`.
    pub fn is_denied_in_exec(
        &mut self,
        caller: Caller,
        (command, args): &(&'static Registered, ArgsBuf),
        out: &mut Vec<u8>,
    ) -> bool {
        // The members of a group were checked when they joined it.
        let client = (caller.origin.is_none() && self.is_alive(caller)).then(|| &self.core.connections[caller.index].client);
        let restricted = client.filter(|client| client.special.has(Special::RESTRICTED));
        let Some(Err(denied)) = restricted.map(|client| client.may_send(command, args.args())) else { return false };
        self.log_denied(caller.index, command, args.args(), denied, Context::Multi);
        let start = out.len();
        Reply::new(out, false).error(&denied.error_in_exec());
        self.core.counters.error_reply(&out[start..]);
        true
    }

    /// Records that a client may not run its own command, and returns the error for it.
    #[cold]
    pub fn deny(&mut self, index: ConnectionId, command: &'static Registered, args: Args<'_>, denied: Denied) -> Error {
        self.core.connections[index].client.last_command = Some(command);
        self.log_denied(index, command, args, denied, Context::of(self.core.connections[index].client.in_multi()));
        denied.error(command.spec, &self.core.connections[index].client.user.name, self.core.config.redis_version)
    }

    /// Records a denied command in ACL LOG. `context`: where the command was issued.
    #[cold]
    pub fn log_denied(&mut self, index: ConnectionId, command: &Registered, args: Args<'_>, denied: Denied, context: Context) {
        let object = denied.object(command.spec, args);
        let (user, line) = (&self.core.connections[index].client.user, self.shown(index).into_bytes());
        let entry = Entry::new(denied.into(), context, object, &user.name, self.core.now, line);
        self.core.node.acl_log().add(entry, self.core.config.acllog_max_len as usize);
    }
}
