//! MULTI's queue, EXEC, and the keys that a client watches.

use crate::acl::Selected;
use crate::core::client::{Special, Transaction};
use crate::core::client_budget;
use crate::core::counters::Ending;
use crate::core::registry::Registered;
use crate::dispatch::keys::Target;
use crate::dispatch::mesh::pending::Caller;
use crate::dispatch::mesh::replies::exec_abort;
use crate::dispatch::mesh::round::ScatterForm;
use crate::dispatch::route::Route;
use crate::dispatch::txn::exec_on_shard;
use crate::dispatch::txn::task::{Body, Form};
use crate::dispatch::{Engine, node, publish};
use crate::exchange::ConnectionId;
use kvshard::command::Databases;
use kvshard::{Args, Error};

impl Engine {
    #[cold]
    pub(super) fn queue(&mut self, index: ConnectionId, command: &'static Registered, args: Args<'_>) {
        let core = &mut self.host.core;
        let connection = &mut core.connections[index];
        let queued = connection.client.transaction.as_ref().map_or(0, |transaction| {
            transaction.queue_bytes + transaction.queue.len() * size_of::<(&Registered, kvshard::command::ArgsBuf)>()
        });
        if client_budget::queues_too_much(&core.view, connection, queued) {
            return self.refuse(
                index,
                Some(command),
                &Error::Text("OOM the transaction needs more memory than the node can spare"),
            );
        }
        connection.client.last_command = Some(command);
        connection.client.command_count += 1;
        connection.client.foresee_fieldsets(command, args);
        let queued = connection.client.bind(command, args).unwrap_or_else(|| (command, args.to_buf()));
        let transaction = connection.client.transaction.get_or_insert_default();
        transaction.queue_bytes += queued.1.args().iter().map(|arg| arg.len() + 8).sum::<usize>();
        if command.spec.databases == Databases::Selects && !transaction.failed {
            let selected = Selected { db: connection.client.session.db, count: core.view.config().database_count() };
            transaction.db = selected.named(args.at(1)).or(transaction.db);
        }
        transaction.queue.push(queued);
        core.reply_with(index, |reply| reply.simple("QUEUED"));
    }

    /// Takes the connection out of MULTI, and returns its queue and watches.
    fn take_transaction(&mut self, index: ConnectionId) -> Transaction {
        let client = &mut self.host.core.connections[index].client;
        client.special.set(Special::TRANSACTION, false);
        client.transaction.take().map_or_else(Transaction::default, |transaction| *transaction)
    }

    /// Starts the queued commands on their route. `command` and `args` are EXEC itself.
    pub(super) fn exec(&mut self, index: ConnectionId, route: Route, command: &'static Registered, args: Args<'_>) {
        let Transaction { queue, watched, failed, .. } = self.take_transaction(index);
        let session = self.host.core.connections[index].client.session;
        node::count(&mut self.host.core, &mut self.host.mesh, Some(index), command, args, 0, b"");
        if failed {
            self.host.forget_watched(session.client, &watched);
            self.host.core.counters.took(command.index, 0, Ending::Failed);
            if self.host.core.view.conditions().monitored {
                publish::feed_monitors(&mut self.host.core, &mut self.host.mesh, index, command, args);
            }
            let error = Error::Text("EXECABORT Transaction discarded because of previous errors.");
            return self.host.core.reply_with(index, |reply| reply.error(&error));
        }
        if let Route::Round(_) = route {
            let commands = queue.iter().map(|(command, args)| (*command, args.args(), None));
            return self.scatter(index, ScatterForm::Exec { watched }, commands);
        }
        let host = &mut self.host;
        let txns = &mut self.txns;
        let form = Form::Exec {
            is_watching: !watched.is_empty(),
            shown: host.core.view.conditions().monitored.then(|| (command, args.to_buf())),
        };
        let mut body = Body { caller: Caller::of(&host.core.connections, index), commands: queue, form };
        if let Route::Solo(_) = route {
            host.core.bind(index);
            host.core.note_spanning(None, 1);
            body.caller = Caller::waiting(&mut host.core.connections, index);
        }
        match route {
            Route::Local => exec_on_shard(host, &mut self.scripts, body),
            Route::Group(kind) => self.groups.join_locking(&mut host.core, &mut host.mesh, &host.slice, txns, kind, body),
            Route::Solo(Target::AllShards) => txns.begin_on_all(&host.core.view, &host.core.connections, &mut host.mesh, body),
            Route::Solo(_) => txns.begin_on_keys(&host.core.view, &host.core.connections, &mut host.mesh, body, &watched),
            Route::Round(_) | Route::Node | Route::Wait(_) => unreachable!("a transaction has no such route"),
        }
    }

    /// Removes the connection's watches on every shard.
    pub(super) fn unwatch(&mut self, index: ConnectionId) {
        let connection = &mut self.host.core.connections[index];
        let client = connection.client.id();
        let Some(transaction) = &mut connection.client.transaction else { return };
        let watched = std::mem::take(&mut transaction.watched);
        if !transaction.open {
            connection.client.transaction = None;
        }
        self.host.forget_watched(client, &watched);
    }

    /// Refuses EXEC itself and discards the queued commands.
    pub(super) fn abort_exec(&mut self, index: ConnectionId, error: &Error) {
        let watched = self.take_transaction(index).watched;
        self.host.forget_watched(self.host.core.connections[index].client.id(), &watched);
        let error = exec_abort(error);
        self.host.core.reply_with(index, |reply| reply.error(&error));
    }
}
