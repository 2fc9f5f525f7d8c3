//! Clients in blocking commands, from blocking until they are served, time out or disconnect.
//!
//! Several parties can end a client's wait: the shard that serves it, its own core (timeout or CLIENT UNBLOCK), or its
//! disconnection. The first to set the client's `claimed` flag answers it; the others do nothing. For a client that waits for
//! other nodes (WAIT), the peers executor takes the role of the shard.

use crate::core::Core;
use crate::core::audit::Answered;
use crate::core::client::Blocked;
use crate::core::connection::{Connection, Stall};
use crate::core::connections::Connections;
use crate::core::counters::{Counters, Ending};
use crate::core::io_queue::Io;
use crate::core::registry::Registered;
use crate::core::slot_use::SlotUse;
use crate::core::time::CoreTime;
use crate::core::tracking::Caches;
use crate::core::view::CoreView;
use crate::dispatch::admission::gate;
use crate::dispatch::host::add_waiter;
use crate::dispatch::mesh::Mesh;
use crate::dispatch::mesh::message::Answer;
use crate::dispatch::mesh::replies::Origin;
use crate::dispatch::outlook::Outlook;
use crate::exchange::peers::ToPeers;
use crate::exchange::{Asker, ConnectionId};
use crate::observe::clock::SteadyMs;
use crate::observe::slowlog::SlowEntry;
use kvshard::command::ArgsBuf;
use kvshard::keyspace::ClientId;
use kvshard::keyspace::slot::SlotId;
use kvshard::keyspace::waiters::{TimeoutReply, Wait, Waiter};
use kvshard::{Args, ShardId};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

/// A core's blocked clients. Each client's wait is described by its [`Client::blocked`](crate::core::client::Client::blocked),
/// which is set and cleared here.
#[derive(Default)]
pub(crate) struct BlockedClients {
    /// The clients that have a timeout.
    deadlines: BTreeSet<(SteadyMs, ConnectionId)>,
    /// Waiters whose key became ready before this core learned that their client is blocked.
    ready_early: Vec<Arc<Waiter>>,
}

impl BlockedClients {
    /// Marks a client as blocked. If its key is ready already, returns its waiter, which has to be reported as ready again.
    fn begin(&mut self, index: ConnectionId, connection: &mut Connection, blocked: Blocked) -> Option<Arc<Waiter>> {
        self.deadlines.extend(blocked.deadline_ms.map(|deadline| (deadline, index)));
        let client = connection.client.id();
        let early = self.ready_early.extract_if(.., |early| early.client == client);
        let early = early.filter(|early| Arc::ptr_eq(&early.claimed, &blocked.claimed)).last();
        connection.stall = Stall::Blocked;
        connection.client.blocked = Some(Box::new(blocked));
        early
    }

    /// Ends a client's wait. `None` if the client was not blocked.
    fn end(&mut self, index: ConnectionId, connection: &mut Connection) -> Option<Box<Blocked>> {
        let blocked = connection.client.blocked.take()?;
        if let Some(deadline) = blocked.deadline_ms {
            self.deadlines.remove(&(deadline, index));
        }
        connection.stall = Stall::None;
        Some(blocked)
    }

    /// Drops the early notifications of a client that has disconnected, or was served before this core learned that it was
    /// blocked.
    pub(crate) fn forget(&mut self, client: ClientId) {
        self.ready_early.retain(|early| early.client != client);
    }

    /// Pops the next connection whose timeout has expired.
    fn next_timed_out(&mut self, now: SteadyMs) -> Option<ConnectionId> {
        self.deadlines.first().filter(|(deadline, _)| *deadline <= now)?;
        self.deadlines.pop_first().map(|(_, index)| index)
    }

    /// The earliest deadline.
    pub(crate) fn next_deadline(&self) -> Option<SteadyMs> {
        self.deadlines.first().map(|&(deadline, _)| deadline)
    }

    #[inline]
    pub(crate) fn outlook(&self, now: SteadyMs) -> Outlook {
        let left_ms = self.next_deadline().map(|deadline| (deadline - now).max(0) as u64);
        Outlook::due_in_if_any(left_ms.map(|left_ms| Duration::from_millis(left_ms + u64::from(left_ms > 0))))
    }

    /// Handles a blocked client's key becoming ready. Returns the client's command if it should be retried at once.
    fn note_ready(&mut self, connection: &mut Connection, waiter: &Arc<Waiter>) -> Option<&'static Registered> {
        if matches!(connection.stall, Stall::AwaitingBlock(_)) {
            // The notice that the client blocked is still in flight: the key was filled within the same batch, or the notice
            // waits for the disk. A claimed waiter belongs to a wait that has ended, so no notice will arrive for it.
            self.ready_early.extend((!waiter.is_claimed()).then(|| waiter.clone()));
            return None;
        }
        let blocked = connection.client.blocked.as_mut()?;
        // The client may be in a different wait by now. A retry that is already in progress will see the new data.
        if !Arc::ptr_eq(&blocked.claimed, &waiter.claimed) || blocked.tries_again {
            return None;
        }
        blocked.tries_again = true;
        Some(blocked.command)
    }

    #[cfg(test)]
    pub(crate) fn is_at_rest(&self) -> bool {
        self.deadlines.is_empty() && self.ready_early.is_empty()
    }

    /// Blocks a client of this core on keys of this core's shard.
    pub(crate) fn block(
        &mut self,
        core: &mut Core,
        mesh: &mut Mesh,
        index: ConnectionId,
        (command, args): (&'static Registered, Args<'_>),
        wait: Wait,
    ) {
        let own = core.view.id();
        let session = core.connections[index].client.session;
        let waiter = add_waiter(&mut core.store, own, session, (command, args), wait);
        let blocked = on_keys(&core.view.time, command, wait, waiter, vec![own]);
        self.set_blocked(&core.view, &mut core.connections, &mut core.caches, mesh, index, blocked);
    }

    /// Handles the notice from core `from` that a command of one of this core's clients has blocked there.
    pub(crate) fn waits_elsewhere(
        &mut self,
        core: &mut Core,
        mesh: &mut Mesh,
        from: ShardId,
        origin: Origin,
        wait: Wait,
        waiter: &Arc<Waiter>,
    ) {
        let index = origin.index;
        let seq = origin.seq;
        let connection = core.connections.get(index).filter(|connection| connection.generation == origin.generation);
        let Some(connection) = connection.filter(|connection| connection.stall == Stall::AwaitingBlock(seq)) else {
            // The client was served meanwhile, or has disconnected; in that case nobody else would remove its waiter.
            if waiter.claim() {
                mesh.end_wait_on(from, waiter.client);
            }
            return;
        };
        let command = connection.client.last_command.expect("a command was sent");
        let blocked = Blocked { seq: Some(seq), ..on_keys(&core.view.time, command, wait, waiter.clone(), vec![from]) };
        self.set_blocked(&core.view, &mut core.connections, &mut core.caches, mesh, index, blocked);
    }

    /// Blocks a client that waits for other nodes; the peers executor tracks the wait.
    pub(crate) fn block_elsewhere(
        &mut self,
        core: &mut Core,
        mesh: &mut Mesh,
        index: ConnectionId,
        timeout_ms: i64,
        claimed: Arc<AtomicBool>,
        needs_log: bool,
    ) {
        let command = core.connections[index].client.last_command.expect("it runs");
        let deadline_ms = deadline_after(&core.view.time, timeout_ms);
        let shards = Vec::new();
        self.set_blocked(
            &core.view,
            &mut core.connections,
            &mut core.caches,
            mesh,
            index,
            Blocked {
                deadline_ms,
                on_timeout: None,
                claimed,
                seq: None,
                shards,
                command,
                waiter: None,
                links: Vec::new(),
                needs_log,
                tries_again: false,
            },
        );
    }

    /// Begins a client's wait.
    pub(crate) fn set_blocked(
        &mut self,
        view: &CoreView,
        connections: &mut Connections,
        caches: &mut Caches,
        mesh: &mut Mesh,
        index: ConnectionId,
        mut blocked: Blocked,
    ) {
        link_keys(view, &mut blocked);
        let connection = &mut connections[index];
        let ready_early = self.begin(index, connection, blocked);
        caches.tell_held(view, connections, index);
        let connection = &connections[index];
        // The permission may have been revoked since the command passed the gate.
        connection.client.guard_wait(view.config());
        if connection.link.closing.has_begun() {
            connections.close(index, false);
        } else if connection.link.input.has_ended() {
            self.abandon_wait(view, connections, mesh, index);
        } else if !connection.link.input.is_receiving() {
            connections.io.push(Io::Receive, index);
        }
        if let Some(waiter) = ready_early {
            mesh.answer(view.id(), Answer::Ready { waiter });
        }
    }

    /// Handles end of input from a waiting client. As in redis-server, neither the waiting command nor those after it get a
    /// reply; earlier commands still do. If another party has just claimed the client, proceeds as if that reply had arrived
    /// before the end of input.
    pub(crate) fn abandon_wait(&mut self, view: &CoreView, connections: &mut Connections, mesh: &mut Mesh, index: ConnectionId) {
        let connection = &mut connections[index];
        let may_end = connection.client.blocked.as_ref().map(|blocked| blocked.claim());
        if may_end == Some(false) {
            return;
        }
        connection.link.input.discard();
        if may_end == Some(true) {
            self.unblock(view, connections, mesh, index, Some(b""));
        }
        connections.close(index, true);
    }

    /// Delivers the reply to a client that waits for the coordinator or for other nodes.
    pub(crate) fn answered_elsewhere(
        &mut self,
        view: &CoreView,
        connections: &mut Connections,
        counters: &mut Counters,
        to: Asker,
        reply: &[u8],
    ) {
        let Some(connection) = connections.get_mut(to.index).filter(|c| c.generation == to.generation) else { return };
        let blocked = self.end(to.index, connection).filter(|_| counters.counts_ended_waits);
        let command = connection.client.last_command;
        counters.charge(connection.client.session.user);
        if let Some(record) =
            connection.client.awaited_audit.take().filter(|record| command.is_some_and(|last| record.is_about(last)))
        {
            record.write(&view.node().audit, view.config(), &Answered::of_reply(reply));
        }
        connections.resume(to.index);
        if let Some(blocked) = blocked {
            counters.gave_up(blocked.command.index, reply);
        } else if let Some(command) = command.filter(|_| Ending::of_reply(reply) == Ending::Failed) {
            counters.commands[command.index].failed += 1;
        }
        counters.replied(reply);
        connections.append_reply(view, to.index, reply);
    }

    /// Delivers the reply to a blocked client; the sender has claimed the client.
    pub(crate) fn served(
        &mut self,
        core: &mut Core,
        mesh: &mut Mesh,
        client: ClientId,
        reply: &[u8],
        slow: Option<Box<SlowEntry>>,
    ) {
        let Some(index) = core.connections.of_client(client) else { return };
        if let Some(entry) = slow {
            core.profiler.keep_slow(&core.connections, *entry, Some(index));
        }
        let connection = &mut core.connections[index];
        match connection.stall {
            // Served within the batch in which it blocked: the notice that it blocked is still in flight, and will be ignored.
            Stall::AwaitingBlock(seq) if connection.client.blocked.is_none() => {
                connection.link.output.fill(seq, reply);
                connection.stall = Stall::None;
                self.forget(client);
                core.connections.stalled.resume(index);
                core.connections.want_flush(index);
                // If a transaction served the client, its shard still has the waiter. Only the notice would name that shard, so
                // tell them all.
                ShardId::all(core.view.node().cores).for_each(|shard| mesh.end_wait_on(shard, client));
            }
            _ => self.unblock(&core.view, &mut core.connections, mesh, index, Some(reply)),
        }
    }

    /// Ends a client's wait and notifies the shards or the peers executor that track it. `reply` is `None` when the client is
    /// disconnecting.
    pub(crate) fn unblock(
        &mut self,
        view: &CoreView,
        connections: &mut Connections,
        mesh: &mut Mesh,
        index: ConnectionId,
        reply: Option<&[u8]>,
    ) {
        let Some(connection) = connections.get_mut(index) else { return };
        let Some(blocked) = self.end(index, connection) else { return };
        let client = connection.client.id();
        connections.stalled.resume(index);
        if let Some(reply) = reply {
            match blocked.seq {
                Some(seq) => {
                    connections[index].link.output.fill(seq, reply);
                    connections.want_flush(index);
                }
                None => connections.append_reply(view, index, reply),
            }
        }
        if blocked.on_timeout.is_none() {
            view.node().replication.tell(ToPeers::EndWait { claimed: blocked.claimed, answers: false });
        }
        for shard in blocked.shards {
            mesh.end_wait_on(shard, client);
        }
    }

    /// Answers the clients whose timeout has expired, unless their replies are in flight. Stops at one whose reply is that of another
    /// command, which the caller has to start.
    pub(crate) fn time_out(&mut self, core: &mut Core, mesh: &mut Mesh) -> Option<(ConnectionId, &'static Registered, ArgsBuf)> {
        loop {
            let index = self.next_timed_out(core.view.steady())?;
            let blocked = core.connections.get(index).and_then(|connection| connection.client.blocked.as_deref());
            let Some(&Blocked { command, ref waiter, .. }) = blocked.filter(|blocked| blocked.claim()) else { continue };
            let Some(args) = command.spec.tailing.and_then(|tailing| (tailing.args_at_timeout)(waiter.as_ref()?.args.args()))
            else {
                self.end_claimed_wait(core, mesh, index, None);
                continue;
            };
            if let Some((denied, _)) = core.connections[index].client.denied_wait(core.view.config()) {
                let error = gate::deny(&core.view, &mut core.connections, index, command, args.args(), denied);
                self.end_claimed_wait(core, mesh, index, Some(&error.text()));
                continue;
            }
            self.unblock(&core.view, &mut core.connections, mesh, index, Some(b""));
            return Some((index, command, args));
        }
    }

    /// Answers a blocked client that this core has claimed, with `error` or the timeout reply. If the wait has no fixed timeout
    /// reply, the peers executor answers.
    pub(crate) fn end_claimed_wait(&mut self, core: &mut Core, mesh: &mut Mesh, index: ConnectionId, error: Option<&str>) {
        let Some(connection) = core.connections.get(index) else { return };
        let Some(blocked) = &connection.client.blocked else { return };
        let mut reply = Vec::new();
        let mut writer = kvshard::Reply::new(&mut reply, connection.client.session.resp3);
        match (error, blocked.on_timeout) {
            (Some(error), _) => writer.error_text(error),
            (None, Some(TimeoutReply::Null)) => writer.null(),
            (None, Some(TimeoutReply::NullArray)) => writer.null_array(),
            (None, Some(TimeoutReply::EmptyArray)) => writer.array(0),
            (None, None) => {
                let claimed = blocked.claimed.clone();
                return core.tell_peers(ToPeers::EndWait { claimed, answers: true });
            }
        }
        core.counters.charge(connection.client.session.user);
        core.counters.replied(&reply);
        core.counters.gave_up(blocked.command.index, &reply);
        let is_logged = core.counters.counts_ended_waits && core.profiler.is_notable(0, reply.len());
        if let Some(waiter) = blocked.waiter.clone().filter(|_| is_logged) {
            let used = SlotUse { bytes_out: reply.len() as u64, ..SlotUse::default() };
            core.log_slow(blocked.command, waiter.args.args(), &used, Some(index));
        }
        self.unblock(&core.view, &mut core.connections, mesh, index, Some(&reply));
    }

    /// Answers the clients that a job or a change of role has claimed.
    pub(crate) fn release_claimed(&mut self, core: &mut Core, mesh: &mut Mesh) {
        for (client, error) in core.connections.take_claimed() {
            core.connections.of_client(client).into_iter().for_each(|index| self.end_claimed_wait(core, mesh, index, error));
        }
    }

    /// Handles a ready key on another shard, when serving the blocked client takes several shards. Returns the client's connection
    /// and command if that is to be retried as a transaction. If it blocks again, the client keeps its positions in the wait queues.
    pub(crate) fn ready(
        &mut self,
        connections: &mut Connections,
        waiter: &Arc<Waiter>,
    ) -> Option<(ConnectionId, &'static Registered)> {
        let index = connections.of_client(waiter.client)?;
        Some((index, self.note_ready(&mut connections[index], waiter)?))
    }
}

/// The wait of a client whose command has blocked on keys of `shards`.
pub(crate) fn on_keys(
    time: &CoreTime,
    command: &'static Registered,
    wait: Wait,
    waiter: Arc<Waiter>,
    shards: Vec<ShardId>,
) -> Blocked {
    let deadline_ms = deadline_after(time, wait.timeout_ms);
    let on_timeout = Some(wait.on_timeout);
    let claimed = waiter.claimed.clone();
    let waiter = Some(waiter);
    Blocked {
        deadline_ms,
        on_timeout,
        claimed,
        seq: None,
        shards,
        command,
        waiter,
        links: Vec::new(),
        needs_log: false,
        tries_again: false,
    }
}

/// Updates the waits of this core's clients after the shards were merged or split.
pub(crate) fn follow_layout(view: &CoreView, connections: &mut Connections) {
    for blocked in connections.iter_mut().filter_map(|(_, connection)| connection.client.blocked.as_mut()) {
        let Some(waiter) = &blocked.waiter else { continue };
        let keys = blocked.command.keys(waiter.args.args());
        let shards: BTreeSet<ShardId> = keys.into_iter().map(|key| view.hasher().shard_of(SlotId::of_key(key))).collect();
        blocked.shards = shards.into_iter().collect();
        link_keys(view, blocked);
    }
}

/// Sets [`Blocked::links`]. That is needed on one shard too, because a transaction has only the keys that it has locked.
fn link_keys(view: &CoreView, blocked: &mut Blocked) {
    let Some(waiter) = &blocked.waiter else { return };
    let hasher = view.hasher();
    let mut keys = waiter.keys_needed_together(hasher);
    // A chain gives each key two neighbours at most, and clients with the same keys share it.
    keys.sort_unstable();
    keys.dedup();
    blocked.links = keys.array_windows().map(|[one, next]| hasher.awaited().link(one, next)).collect();
    #[cfg(test)]
    crate::core::trace::tell(crate::core::trace::Event::Blocked(waiter));
}

/// As in [`Blocked::deadline_ms`]; `timeout_ms` is 0 if there is none.
fn deadline_after(time: &CoreTime, timeout_ms: i64) -> Option<SteadyMs> {
    (timeout_ms != 0).then(|| time.steady() + timeout_ms)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::commands;
    use crate::core::registry::Run;
    use kvconfig::Mode;

    use kvshard::command::ArgsBuf;
    use kvshard::keyspace::waiters::Awaited;

    fn connection(client: u64, stall: Stall) -> Connection {
        let mut connection = Connection::new(ClientId(client), -1, 1, String::new(), String::new(), false, SteadyMs(0));
        connection.stall = stall;
        connection
    }

    /// A client in BLPOP, as its shard and its core know it.
    pub(crate) fn blpop(client: u64, deadline_ms: i64) -> (Arc<Waiter>, Blocked) {
        let args = ArgsBuf::from_slices(&[b"blpop", b"key", b"0"]);
        let command = commands::registry(Mode::Standalone).find(args.args()).expect("exists");
        let wait = Wait { awaited: Awaited::List, timeout_ms: 0, on_timeout: TimeoutReply::NullArray };
        let Run::Shard(definition) = command.run else { panic!("BLPOP runs on a shard") };
        let claimed = Arc::default();
        let client = ClientId(client);
        let spec = &definition.spec;
        let waiter = Arc::new(Waiter {
            client,
            core: ShardId::FIRST,
            spec,
            args,
            db: 0,
            resp3: false,
            awaited: wait.awaited,
            claimed: Arc::clone(&claimed),
            remote: true.into(),
        });
        let on_timeout = Some(wait.on_timeout);
        let shards = vec![ShardId(1)];
        (
            waiter.clone(),
            Blocked {
                deadline_ms: (deadline_ms > 0).then_some(SteadyMs(deadline_ms)),
                on_timeout,
                claimed,
                seq: None,
                shards,
                command,
                waiter: Some(waiter),
                links: Vec::new(),
                needs_log: false,
                tries_again: false,
            },
        )
    }

    #[test]
    fn the_end_of_a_wait_answers_the_client_and_tells_its_shard() {
        let view = crate::core::testing::view(Default::default());
        let mut mesh = crate::simulation::node::lone_mesh();
        let mut connections = Connections::default();
        let mut clients = BlockedClients::default();
        let index = connections.add(connection(1, Stall::None));
        clients.begin(index, &mut connections[index], Blocked { shards: vec![ShardId::FIRST], ..blpop(1, 10).1 });
        clients.unblock(&view, &mut connections, &mut mesh, index, Some(b"reply"));
        assert_eq!(connections[index].link.output.buffered(), b"reply");
        assert!(matches!(mesh.next_event(), Some(crate::dispatch::mesh::message::Event::WaitEnded(ClientId(1)))));
        assert!(clients.is_at_rest() && connections.stalled.has_resumed());
    }

    #[test]
    fn time_is_up_once_and_in_order() {
        let mut clients = BlockedClients::default();
        let mut connections: Vec<_> = (0..4).map(|client| connection(client, Stall::None)).collect();
        for (index, deadline_ms) in [30, 0, 10, 20].into_iter().enumerate() {
            clients.begin(ConnectionId(index as u32), &mut connections[index], blpop(index as u64, deadline_ms).1);
        }
        assert!(
            clients.end(ConnectionId(3), &mut connections[3]).is_some()
                && clients.end(ConnectionId(3), &mut connections[3]).is_none()
        );
        assert_eq!((clients.next_deadline(), clients.next_timed_out(SteadyMs(9))), (Some(SteadyMs(10)), None));
        assert_eq!([30, 30, 30].map(|now| clients.next_timed_out(SteadyMs(now)).map(|id| id.0)), [Some(2), Some(0), None]);
        assert_eq!((connections[1].stall, connections[3].stall), (Stall::Blocked, Stall::None));
    }

    #[test]
    fn a_command_is_tried_once_for_all_that_has_been_filled_meanwhile() {
        let mut clients = BlockedClients::default();
        let mut connection = connection(1, Stall::None);
        let (waiter, blocked) = blpop(1, 0);
        let (earlier, _) = blpop(1, 0);
        assert!(clients.begin(ConnectionId(0), &mut connection, blocked).is_none());
        assert!(clients.note_ready(&mut connection, &earlier).is_none(), "that wait is over");
        assert!(clients.note_ready(&mut connection, &waiter).is_some_and(|command| command.spec.name == "blpop"));
        assert!(clients.note_ready(&mut connection, &waiter).is_none(), "it is being tried");
    }

    #[test]
    fn a_key_may_be_filled_before_the_wait_is_known() {
        let mut clients = BlockedClients::default();
        let mut connection = connection(1, Stall::AwaitingBlock(0));
        let (waiter, blocked) = blpop(1, 0);
        let (earlier, _) = blpop(1, 0);
        let (other, _) = blpop(2, 0);
        for ready in [&waiter, &waiter, &earlier, &other] {
            assert!(clients.note_ready(&mut connection, ready).is_none());
        }
        assert!(clients.begin(ConnectionId(0), &mut connection, blocked).is_some_and(|ready| Arc::ptr_eq(&ready, &waiter)));
        assert!(clients.note_ready(&mut connection, &waiter).is_some());
        clients.forget(ClientId(2));
        assert!(clients.is_at_rest());
    }

    #[test]
    fn late_news_of_an_earlier_wait_is_not_kept() {
        let mut clients = BlockedClients::default();
        let mut connection = connection(1, Stall::AwaitingBlock(0));
        let (earlier, _) = blpop(1, 0);
        assert!(earlier.claim() && clients.note_ready(&mut connection, &earlier).is_none());
        assert!(clients.is_at_rest());
    }
}
