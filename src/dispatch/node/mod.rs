//! Node commands: calling their handlers, wherever they run, and the jobs that they send to several cores ([`gather`]).

pub(crate) mod gather;

use super::mesh::Mesh;
use crate::acl::{Context, UserId};
use crate::core::Core;
use crate::core::audit::{Answered, Record};
use crate::core::client::Special;
use crate::core::command::{Action, Call, Continuation, Gather};
use crate::core::counters::Ending;
use crate::core::facts::KeyspaceFacts;
use crate::core::registry::{Registered, Run};
use crate::core::scripts::Scripts;
use crate::core::slot_use::{SlotUse, request_bytes};
use crate::dispatch::host::Host;
use crate::dispatch::mesh::message::{Event, Job};
use crate::dispatch::workspace::{Backing, Workspace};
use crate::dispatch::{keys, publish};
use crate::exchange::ConnectionId;
use crate::exchange::durability::{Undurable, Until};
use kvheap::Account;
use kvshard::{Args, Flags, Reply};
use std::sync::Arc;

/// Calls a node command's handler, or its continuation, for connection `index`; an error replaces the reply. `space`: that of the
/// transaction or script that contains the command, if any.
pub(crate) fn call(
    host: &mut Host,
    scripts: &mut Scripts,
    index: ConnectionId,
    (command, args, continuation): (&'static Registered, Args<'_>, Option<Continuation>),
    mut space: Option<&mut Workspace>,
    context: Context,
    reply: &mut Reply<'_>,
) -> Action {
    let Run::Node(node_command) = command.run else { unreachable!("a command with the node's route runs on the node") };
    let until = space.as_ref().and_then(|space| space.undurable.as_ref()).map(Undurable::until);
    match space.as_deref_mut() {
        Some(space) => reveal(host, command, space, &until),
        None => host.core.connections.queue_held_messages(index),
    }
    let Core { view, connections, .. } = &host.core;
    let record =
        command.is_audited.then(|| Record::new(view, connections, connections[index].client.session, (command, args), context));
    let in_exec = space.is_some();
    let told_micros = space.as_ref().and_then(|space| space.told_micros);
    let (shards, effects) = space.as_deref_mut().map(Workspace::for_node_command).unwrap_or_default();
    let mut call =
        Call { core: &mut host.core, scripts, connection: index, args, command, in_exec, effects, shards, until, told_micros };
    reply.version = call.core.view.config().redis_version;
    let account = if command.flags().has(Flags::ADMIN) { Account::Other } else { Account::Clients };
    let result = account.within(|| match continuation {
        Some(continuation) => continuation(&mut call, reply),
        None => (node_command.run)(&mut call, reply),
    });
    let told_micros = call.told_micros;
    if !keys::is_harmless(command) {
        host.core.refresh_conditions();
    }
    let mut action = result.unwrap_or_else(|error| {
        reply.out.clear();
        reply.error(&error);
        Action::Done
    });
    if let Some(record) = record.flatten() {
        audit(host, index, record, &mut action, reply.out);
    }
    if let Some(space) = space {
        space.collect_from_shards();
        space.told_micros = told_micros;
        space.is_deferred |= matches!(action, Action::Deferred | Action::Gather(Gather { is_deferred: true, .. }));
    }
    action
}

/// Writes a command's audit line, or leaves that to whoever completes its reply.
#[cold]
fn audit(host: &mut Host, index: ConnectionId, record: Box<Record>, action: &mut Action, reply: &[u8]) {
    match action {
        // The handler is called again.
        Action::NotYet | Action::HoldKeys | Action::HoldAll | Action::Fetch(..) => {}
        Action::Gather(gather) => gather.audit = Some(record),
        Action::Done | Action::Deferred | Action::Unwatch | Action::Close => host.write_audit(record, Answered::of_reply(reply)),
        // The reply may never come, as after SHUTDOWN.
        Action::Await | Action::Reload(_) | Action::Block { .. } | Action::Move(_) | Action::Leave(_) => {
            let Core { view, connections, .. } = &mut host.core;
            record.write(&view.node().audit, view.config(), &Answered::Started);
            connections[index].client.awaited_audit = Some(record);
        }
    }
}

/// Lets a node command see, or come behind, what its transaction has done so far.
fn reveal(host: &mut Host, command: &Registered, space: &mut Workspace, until: &Option<Until>) {
    if command.flags().has(Flags::PUBSUB) {
        let events = space.take_events(host.core.store.shard_mut());
        publish::events(&mut host.core, &mut host.mesh, events, until.clone().unwrap_or_default());
    }
    match &space.backing {
        _ if !command.flags().has(Flags::SHOWS_KEYSPACE) => {}
        Backing::Own | Backing::Scratch(_) => {}
        Backing::Taken(shard) => host.core.store.shard_leaves(shard),
        Backing::All(all) => {
            let facts: Vec<_> = all.shards.iter().map(|shard| KeyspaceFacts::of(shard)).collect();
            let job: Job = Arc::new(move |core| {
                facts.get(core.view.id().index()).into_iter().for_each(|facts| core.store.remember_facts(facts.clone()));
                Box::new(())
            });
            host.mesh.tell_others(&job);
            host.run_job(None, &job);
        }
    }
}

/// Records the statistics of a finished node command. `index`: its connection, if still open.
pub(crate) fn count(
    core: &mut Core,
    mesh: &mut Mesh,
    index: Option<ConnectionId>,
    command: &'static Registered,
    args: Args<'_>,
    nanos: u64,
    reply: &[u8],
) {
    let ending = Ending::of_reply(reply);
    let client = index.and_then(|index| core.connections.get(index)).map(|connection| &connection.client);
    // The client that runs node commands for scripts has no socket either, but has the session of the script's client.
    let is_for_script = client.is_some_and(|client| client.special.has(Special::LOADER));
    if let Some(index) = index.filter(|_| client.is_some_and(|client| client.session.is_loader)) {
        if ending == Ending::Failed {
            // For example a failed SELECT: the commands that follow would go to the wrong database.
            mesh.emit(Event::ReplayFailed { index, command, reply: reply.to_vec() });
        }
        return;
    }
    core.counters.charge(client.map_or(UserId::NOBODY, |client| client.session.user));
    match command.flags().has(Flags::RUNS_QUEUE) && reply.is_empty() {
        true => core.counters.transaction_begins(command.index),
        false => core.counters.called(command.index, nanos, ending),
    }
    core.counters.replied(reply);
    if !is_for_script && core.profiler.is_notable(nanos, reply.len().max(args.extent())) {
        let used = SlotUse { nanos, bytes_in: request_bytes(args), bytes_out: reply.len() as u64 };
        core.profiler.count_use(&core.view, command, args, None, &used);
        core.log_slow(command, args, &used, index);
    }
}
