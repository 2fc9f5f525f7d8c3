//! The steps of MIGRATE within its transaction: the keys are locked, sent to the target node, and deleted once the target has them.

use super::Workspace;
use crate::core::command::{Action, Gather};
use crate::core::session::Session;
use crate::core::store::Store;
use crate::core::view::CoreView;
use crate::dispatch::fetch;
use crate::dispatch::host::Host;
use crate::dispatch::host::execute::{Counted, Execution};
use crate::dispatch::offload::Completion;
use crate::exchange::peers::{Moved, MovedKeys, ToPeers, Transfer};
use crossbeam_channel::{Receiver, bounded};
use kvheap::Account;
use kvshard::Reply;
use kvshard::command::ArgsBuf;
use kvshard::effects::Hidden;
use kvshard::family::generic::DEL;
use kvshard::keyspace::fetch::TOO_MUCH;
use kvshard::keyspace::{NewValue, OwnedEntry, Value, ValueMut};
use kvshard::settings::Replica;
use kvshard::shard::READ_ONLY;

/// Keys in transit to another node. Meanwhile they are absent from the workspace.
pub(crate) struct InTransit {
    /// The keys are also kept on this node (COPY).
    copies: bool,
    /// The session in which MIGRATE was called. A script may have another database than its client.
    session: Session,
    /// Where the deletion is not to be recorded (`redis.set_repl`).
    hidden: Hidden,
    outcome: Receiver<Moved>,
}

/// Total [`Value::encoding_weight`] (about a millisecond of work) from which values are encoded off this core, so that its other
/// clients do not wait.
const WEIGHT_MAX: usize = 4000;

impl Workspace {
    /// Takes MIGRATE's keys out of the workspace, and returns the job that sends them; the transaction must wait for that job.
    /// If none of the keys exists, replies at once.
    pub(crate) fn take_keys(
        &mut self,
        view: &CoreView,
        store: &mut Store,

        wanted: MovedKeys,
        session: Session,
        hidden: Hidden,
        r: &mut Reply<'_>,
    ) -> Action {
        let now = *self.now.get_or_insert(view.now());
        let db = session.db as usize;
        // The shards may have a new role before this core's gate has it.
        if self.shard_of(store.shard_mut(), b"").settings.replica == Replica::ReadOnly && !session.is_loader {
            r.error(&READ_ONLY);
            return Action::Done;
        }
        if fetch::is_too_much(&|key| self.shard_with(store.shard(), key), wanted.keys.args(), &session) {
            r.error(&TOO_MUCH);
            return Action::Done;
        }
        let mut promote = |key| self.shard_of(store.shard_mut(), key).promote(db, key).map(drop);
        if let Err(error) = wanted.keys.args().iter().try_for_each(&mut promote) {
            r.error(&error);
            return Action::Done;
        }
        let mut entries = Vec::with_capacity(wanted.keys.args().len());
        for key in wanted.keys.args().iter() {
            let shard = self.shard_of(store.shard_mut(), key);
            match shard.take_entry(db, &shard.hasher.key(key)) {
                Some(entry) if shard.is_expired(entry.expiry(), now) => shard.install(db, entry),
                living => entries.extend(living),
            }
        }
        if entries.is_empty() {
            r.simple("NOKEY");
            return Action::Done;
        }
        if !wanted.copies && !view.hasher().links().is_empty() {
            for entry in &mut entries {
                drop_ended_links(view, entry);
            }
        }
        let (told, outcome) = bounded(1);
        let MovedKeys { to, db, auth, timeout_ms, copies, replaces, .. } = wanted;
        let restore: &[u8] = if view.slots().is_some() { b"RESTORE-ASKING" } else { b"RESTORE" };
        let dialect = view.config().dialect();
        let transfer = Transfer { to, db, auth, entries, commands: None, restore, dialect, replaces, timeout_ms, outcome: told };
        self.in_transit = Some(Box::new(InTransit { copies, session, hidden, outcome }));
        Action::Gather(Gather::of_transfer(transfer))
    }

    /// Whether keys are on their way to another node. That may take as long as MIGRATE's timeout.
    pub(crate) fn is_migrating(&self) -> bool {
        self.in_transit.is_some()
    }

    /// Completes MIGRATE after the target has answered or the transfer has failed, if keys are in transit. Its reply goes to `out`.
    pub(crate) fn end_migration(&mut self, host: &mut Host, out: &mut Vec<u8>) {
        let Some(InTransit { copies, session, hidden, outcome }) = self.in_transit.take().map(|keys| *keys) else { return };
        let Moved { entries, has_it, error } = outcome.try_recv().expect("the transaction goes on when the outcome is there");
        let mut words = Vec::with_capacity(1 + entries.len());
        words.push(&b"DEL"[..]);
        words.extend(entries.iter().zip(&has_it).filter(|(_, has_it)| **has_it).map(|(entry, _)| entry.key()));
        let args = ArgsBuf::from_slices(&words);
        for (at, mut entry) in entries.into_iter().enumerate() {
            let is_deleted = !copies && has_it.get(at) == Some(&true);
            if is_deleted && matches!(entry.value(), Value::Long(_)) && entry.value().outweighs(WEIGHT_MAX) {
                // A shard cannot free a string in slices, so it gets a short one to delete.
                let short = OwnedEntry::new(entry.key(), NewValue::Integer(0), entry.expiry());
                host.core.view.node().worker.discard(std::mem::replace(&mut entry, short));
            }
            self.shard_of(host.core.store.shard_mut(), entry.key()).install(session.db as usize, entry);
        }
        let end = out.len();
        if !copies && args.args().len() > 1 {
            let command = host.core.view.node().registry.defined_by(&DEL.spec).expect("DEL is a command of every node with data");
            let args = args.args();
            host.core.view.time.stamp();
            let run = Execution {
                command,
                args,
                session,
                may_block: false,
                key: None,
                reply_max: usize::MAX,
                counted: Counted::Elsewhere,
            };
            let outcome = self.execute_hidden(
                &host.core.view,
                &mut host.core.store,
                &mut host.core.counters,
                &run,
                hidden,
                &mut Vec::new(),
            );
            let _not_slow = host.account(&run, &outcome);
        }
        let mut reply = Reply::new(out, session.resp3);
        match error {
            None => reply.ok(),
            Some(error) => reply.error_text(&error),
        }
        host.core.counters.replied(&out[end..]);
    }
}

fn drop_ended_links(view: &CoreView, entry: &mut OwnedEntry) {
    let ended = view.hasher().links().note_migrated(entry.key());
    if matches!(entry.value(), Value::Extension(_))
        && let ValueMut::Extension(value) = entry.value_mut()
    {
        for other in ended {
            Account::Data.within(|| value.unlink(&other));
        }
    }
}

/// Encodes the keys of a transfer, on the worker if they are large, and has the peers executor send them.
pub(crate) fn send(host: &mut Host, mut transfer: Box<Transfer>, gathering_id: (u32, u32)) {
    let now = host.core.view.now();
    let core = host.core.view.id();
    let values = || transfer.entries.iter().map(OwnedEntry::value);
    if !values().any(|value| value.outweighs(WEIGHT_MAX)) && values().map(Value::encoding_weight).sum::<usize>() < WEIGHT_MAX {
        transfer.encode(now);
        return host.core.view.node().replication.tell_now(ToPeers::Migrate { transfer, core, gathering_id });
    }
    host.offloads.start(&host.core.view, move || {
        transfer.encode(now);
        Completion::Transfer(gathering_id, transfer)
    });
}
