//! Rechecks commands that have waited, just before they run.
//!
//! A command passes the gate once, when it is read. Then it may wait: in a message to another core, behind a lock, for a
//! transaction's keys. Meanwhile its client may disconnect, or the node may become a replica, pause, run out
//! of memory, or hit a disk error. So every command that has waited is rechecked once nothing can intervene: a transaction
//! when all its keys are locked, a single-shard command when that shard is about to run it.
//!
//! If the client has disconnected, a transaction that does not hold all its keys yet is cancelled, and one that does runs to
//! completion. Commands that were sent to their shards run, as do those in a group that keeps its place in the order. So a
//! prefix of the client's commands is executed, each completely or not at all.

use super::task::{Body, Form, Task};
use super::{Plan, Transaction, Transactions};
use crate::core::Core;
use crate::core::connection::GroupKind;
use crate::core::connections::Connections;
use crate::core::counters::Counters;
use crate::core::view::CoreView;
use crate::core::view::conditions::Conditions;
use crate::dispatch::admission::{gate, slots};
use crate::dispatch::host::Host;
use crate::dispatch::keys;
use crate::dispatch::mesh::pending::Caller;
use crate::dispatch::mesh::replies::exec_abort;
use crate::dispatch::mesh::transfer::{Grant, Granted};
use crate::dispatch::script::ScriptRunner;
use crate::exchange::phase::Phase;
use kvcluster::slot_map::NOT_YET;
use kvshard::keyspace::Value;
use kvshard::{Error, Reply};

/// The result of rechecking commands that have waited.
#[derive(Debug, PartialEq)]
pub(crate) enum Recheck {
    Run,
    /// The node has paused these commands, another node is taking over their slots, or an earlier transaction has to run first:
    /// the transaction keeps waiting, and holds nothing meanwhile.
    Paused,
    /// The node does not admit the commands any more.
    Refused(Error),
    /// Another node owns the keys. The client gets this error unchanged, even for EXEC.
    Failed(Error),
    /// The client has disconnected or was answered meanwhile: nothing must run.
    Void,
}

impl Transactions {
    /// Rechecks whether a transaction that has all its grants may run at this moment.
    pub(super) fn recheck(&self, host: &mut Host, scripts: &mut ScriptRunner, plan: &Plan, grants: &[Grant]) -> Recheck {
        let core = &mut host.core;
        core.refresh_conditions();
        let body = match &plan.task {
            Task::Client(body, Some(group)) => return in_group(host, group.kind, body),
            Task::Client(body, None) if is_void(&core.connections, body) => return Recheck::Void,
            Task::Client(body, None) => body,
            Task::Node(_) => return if self.is_out_of_turn(plan) { Recheck::Paused } else { Recheck::Run },
        };
        let only_reads = only_reads(core, scripts, &plan.task);
        let is_paused = holds_back(core.view.conditions(), &plan.task, only_reads);
        let Caller { index, session, .. } = body.caller;
        if matches!(body.form, Form::Retry(_)) {
            // Of the node's states, only a pause or a load keeps a blocked client from being served.
            return match core.connections[index].client.denied_wait(core.view.config()) {
                _ if is_paused => Recheck::Paused,
                Some((denied, waiter)) => {
                    let waiter = waiter.clone();
                    Recheck::Refused(gate::deny(
                        &core.view,
                        &mut core.connections,
                        index,
                        body.commands[0].0,
                        waiter.args.args(),
                        denied,
                    ))
                }
                None => Recheck::Run,
            };
        }
        match slots::refusal_of_slots(&core.view, session, body.commands(), |db, key| value_in(grants, db, key).is_some()) {
            Some(NOT_YET) => Recheck::Paused,
            Some(error) => Recheck::Failed(error),
            None if !core.view.has_conditions() || session.is_loader => Recheck::Run,
            None if is_paused => Recheck::Paused,
            None => host.refusal_of_demands(body.demands()).map_or(Recheck::Run, Recheck::Refused),
        }
    }

    /// Whether a transaction has to wait before it asks for its locks. `only_reads`: see [`only_reads`].
    pub(super) fn is_held_back(&self, view: &CoreView, connections: &Connections, plan: &Plan, only_reads: bool) -> bool {
        let Task::Client(body, _) = &plan.task else { return self.is_out_of_turn(plan) };
        let awaits_slot = || slots::refusal_of_slots(view, body.caller.session, body.commands(), |_, _| true) == Some(NOT_YET);
        !is_void(connections, body)
            && !body.caller.session.is_loader
            && (holds_back(view.conditions(), &plan.task, only_reads) || awaits_slot())
    }

    /// Whether this transaction has no client, and an earlier one without a client on this core has not run yet. Such
    /// transactions keep their order even if the earlier one is refused its locks: the newest mode switch must be the last, and a
    /// snapshot for replicas must follow the switch that starts their stream.
    fn is_out_of_turn(&self, plan: &Plan) -> bool {
        let is_earlier = |other: &Plan| other.task.is_for_nobody() && other.sequence < plan.sequence;
        plan.task.is_for_nobody() && self.all.iter().filter_map(Transaction::plan).any(is_earlier)
    }
}

/// Rechecks a group's transaction that is about to run. Pauses are not checked, because a pause takes effect only after the group
/// has run.
pub(crate) fn in_group(host: &mut Host, kind: GroupKind, body: &Body) -> Recheck {
    // Only the connection knows what the user of a script may do.
    if kind.may_retry() && !body.caller.is_alive(&host.core.connections) {
        return Recheck::Void;
    }
    let is_checked = host.core.view.has_conditions() && !body.caller.session.is_loader;
    is_checked.then(|| host.refusal_of_demands(body.demands())).flatten().map_or(Recheck::Run, Recheck::Refused)
}

/// Whether writes are paused, and a lone transaction has scripts flagged `no-writes` and nothing else that may write.
pub(crate) fn only_reads(core: &mut Core, scripts: &mut ScriptRunner, task: &Task) -> bool {
    core.view.conditions().paused == Some(true)
        && matches!(task, Task::Client(body, None) if scripts.only_read(&core.view, &mut core.store, body.commands()))
}

/// The value of a key among a transaction's grants.
pub(crate) fn value_in<'a>(grants: &'a [Grant], db: usize, key: &[u8]) -> Option<Value<'a>> {
    grants.iter().find_map(|grant| match &grant.granted {
        Granted::Entries { entries, .. } => {
            entries.list.iter().find(|(of, entry)| *of == db && entry.key() == key).map(|(_, entry)| entry.value())
        }
        Granted::Shard(shard) => shard.dbs()[db].value(&shard.hasher.key(key)),
    })
}

/// Whether a client that waits for the reply has disconnected or, if it is blocked, was answered in another way.
pub(super) fn is_void(connections: &Connections, body: &Body) -> bool {
    match (body.caller.connection(connections), &body.form) {
        _ if body.caller.origin.is_some() => false,
        (None, _) => true,
        (Some(connection), Form::Retry(claimed)) => {
            !connection.client.blocked.as_ref().is_some_and(|blocked| blocked.is_unclaimed(claimed))
        }
        (Some(_), _) => false,
    }
}

/// Whether a transaction must wait: a pause applies to its commands, it is a script and room is being made for one, or it would serve
/// a blocked client from data that a load is replacing.
fn holds_back(node: Conditions, task: &Task, only_reads: bool) -> bool {
    let (Task::Client(body, group), true) = (task, node.any()) else { return false };
    if node.scripts_await_room && body.commands.first().is_some_and(|(command, _)| command.is_script()) {
        return true;
    }
    let any = body.demands().any;
    let may_write = (any.any(keys::MAY_WRITE) && !only_reads) || group.as_ref().is_some_and(|group| group.may_write);
    let is_paused = node.paused.is_some_and(|writes_only| may_write || (!writes_only && any.any(keys::ON_DATA)));
    is_paused || (matches!(body.form, Form::Retry(_)) && node.phase == Phase::Loading)
}

impl Body {
    /// Cancels the commands unless `recheck` lets them run. Returns the error reply, if there is one.
    pub(super) fn cancel(&mut self, counters: &mut Counters, recheck: &Recheck) -> Vec<u8> {
        counters.charge(self.caller.session.user);
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, self.caller.session.resp3);
        match recheck {
            Recheck::Run | Recheck::Paused => return out,
            Recheck::Void => {}
            Recheck::Refused(error) if self.is_exec() => reply.error(&exec_abort(error)),
            Recheck::Refused(error) | Recheck::Failed(error) => {
                reply.error(error);
                self.commands.iter().take(1).for_each(|(command, _)| counters.commands[command.index].rejected += 1);
            }
        }
        if let Form::Exec { shown, .. } = &mut self.form {
            *shown = None;
        }
        self.commands.clear();
        counters.replied(&out);
        out
    }
}
