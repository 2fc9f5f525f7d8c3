//! Messages to subscribers and monitors on all cores.
//!
//! Their output waits for the [commit](crate::exchange::order) like any other. A message is posted together with the place of the change
//! that it tells of. Only what a running transaction publishes leaves earlier, and waits for a token.

use super::mesh::Mesh;
use super::mesh::message::{Job, MeshRequest};
use crate::core::Core;
use crate::core::connection::Stall;
use crate::core::connections::Connections;
use crate::core::registry::Registered;
use crate::core::stalled::WaitsFor;
use crate::core::subscribers::{Message, Subscribers};
use crate::core::view::CoreView;
use crate::exchange::ConnectionId;
use crate::exchange::durability::Undurable;
use crate::exchange::durability::Until;
use kvshard::command::ArgsBuf;
use kvshard::event::Event;
use kvshard::{Args, Flags, ShardId};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Publishes the keyspace events of this core's shard, if it has any.
#[inline]
pub(crate) fn pending_events(core: &mut Core, mesh: &mut Mesh) {
    if core.store.shard().is_some_and(|shard| shard.has_events()) {
        shard_events(core, mesh);
    }
}

/// Publishes the keyspace events of this core's shard.
#[cold]
pub(crate) fn shard_events(core: &mut Core, mesh: &mut Mesh) {
    let Some(shard) = core.store.shard_mut() else { return };
    let taken = shard.take_events();
    events(core, mesh, taken, Until::default());
}

/// Publishes keyspace events. `until`: when subscribers may receive them.
pub(crate) fn events(core: &mut Core, mesh: &mut Mesh, events: Vec<Event>, until: Until) {
    if events.is_empty() || !core.view.node().channels.has_event_listeners() {
        return;
    }
    let notify = core.view.settings().notify;
    let events = Arc::new(events);
    for to in ShardId::all(core.view.node().cores) {
        let receiver = &core.view.node().per_core[to];
        if receiver.event_subscriptions.load(Ordering::SeqCst) == 0 {
            continue;
        }
        let number = receiver.events_sent.fetch_add(1, Ordering::SeqCst);
        let events = events.clone();
        let until = until.clone();
        if to == core.view.id() {
            core.subscribers.show_in_order(
                &core.view,
                &mut core.connections,
                number,
                until,
                Message::Events { number, events, notify },
            );
        } else {
            let job: Job = Arc::new(move |core| {
                core.subscribers.show_in_order(
                    &core.view,
                    &mut core.connections,
                    number,
                    until.clone(),
                    Message::Events { number, events: events.clone(), notify },
                );
                Box::new(())
            });
            mesh.request(to, MeshRequest::Tell(job));
        }
    }
}

/// Lets the messages of a transaction that has just ended go out after this core's next post.
pub(crate) fn show_when_placed(view: &CoreView, mesh: &mut Mesh, token: Option<Undurable>) {
    if let Some(token) = token.filter(Undurable::is_awaited) {
        let show = |core: &mut Core, mesh: &mut Mesh| {
            drop(token);
            show_held(&core.view, &mut core.connections, &mut core.subscribers, mesh);
        };
        mesh.request(view.id(), MeshRequest::Errand(Box::new(show)));
    }
}

/// Has the cores with subscribers or monitors look at the messages that they hold back.
pub(crate) fn show_held(view: &CoreView, connections: &mut Connections, subscribers: &mut Subscribers, mesh: &mut Mesh) {
    let node = view.node();
    subscribers.show_later_messages(view, connections);
    let is_monitored = node.clients.monitors.any();
    let job: Job = Arc::new(|core| {
        core.subscribers.show_later_messages(&core.view, &mut core.connections);
        Box::new(())
    });
    for to in ShardId::all(node.cores).filter(|&to| to != view.id()) {
        if is_monitored || node.per_core[to].subscriptions.load(Ordering::SeqCst) > 0 {
            mesh.request(to, MeshRequest::Tell(job.clone()));
        }
    }
}

/// Sends an executed command to the MONITOR clients on all cores.
#[cold]
pub(crate) fn feed_monitors(core: &mut Core, mesh: &mut Mesh, index: ConnectionId, command: &'static Registered, args: Args<'_>) {
    let connection = &core.connections[index];
    if command.flags().any(Flags::SKIP_MONITOR | Flags::ADMIN)
        || connection.client.special.has(crate::core::client::Special::LOADER)
    {
        return;
    }
    show_to_monitors(core, mesh, index, command, args);
}

/// Like `feed_monitors`, for commands that choose when they are shown: a script appears before the commands that it runs.
#[cold]
pub(crate) fn show_to_monitors(
    core: &mut Core,
    mesh: &mut Mesh,
    index: ConnectionId,
    command: &'static Registered,
    args: Args<'_>,
) {
    let connection = &core.connections[index];
    let micros = crate::observe::clock::wall_micros();
    let path = connection.link.socket.peer().strip_suffix(":0").filter(|_| connection.link.socket.is_unix());
    let from = path.map_or_else(|| connection.link.socket.peer().to_string(), |path| format!("unix:{path}"));
    let line = format!("+{}.{:06} [{} {from}]", micros / 1_000_000, micros % 1_000_000, connection.client.db());
    tell_monitors(core, mesh, line, command, args);
    let connection = &mut core.connections[index];
    if mesh.is_full() && connection.stall == Stall::None {
        core.connections.stall(index, WaitsFor::Retry);
    }
}

/// Shows a command that a script has run.
#[cold]
pub(crate) fn show_of_script(core: &mut Core, mesh: &mut Mesh, db: u32, command: &'static Registered, args: Args<'_>) {
    let micros = crate::observe::clock::wall_micros();
    tell_monitors(core, mesh, format!("+{}.{:06} [{db} lua]", micros / 1_000_000, micros % 1_000_000), command, args);
}

fn tell_monitors(core: &mut Core, mesh: &mut Mesh, line: String, command: &'static Registered, args: Args<'_>) {
    let mut line = line.into_bytes();
    let redacted = command.redacted(args, core.view.config().redis_version);
    for arg in redacted.as_ref().map_or(args, ArgsBuf::args).iter() {
        line.push(b' ');
        kvprotocol::quote(arg, &mut line);
    }
    line.extend_from_slice(b"\r\n");
    let line = Arc::new(line);
    let job: Job = Arc::new(move |core: &mut Core| {
        core.subscribers.show(&core.view, &mut core.connections, &Until::default(), Message::MonitorLine(line.clone()));
        Box::new(())
    });
    mesh.tell_others(&job);
    let _nothing = job(core);
}
