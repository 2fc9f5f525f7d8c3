//! Clients in blocking commands, from blocking until they are served, time out or disconnect.
//!
//! Several parties can end a client's wait: the shard that serves it, its own core (timeout or CLIENT UNBLOCK), or its
//! disconnection. The first to set the client's `claimed` flag answers it; the others do nothing. For a client that waits for
//! other nodes (WAIT), the peers executor takes the role of the shard.

use super::keys;
use crate::core::client::Blocked;
use crate::core::connection::{Connection, Stall};
use crate::core::counters::Ending;
use crate::core::io_queue::Io;
use crate::core::registry::{Registered, Run};
use crate::core::reorder::Place;
use crate::core::session::Session;
use crate::core::slot_use::SlotUse;
use crate::dispatch::Engine;
use crate::dispatch::mesh::batch::Origin;
use crate::dispatch::mesh::message::Request;
use crate::exchange::Asker;
use crate::exchange::ConnectionId;
use crate::exchange::peers::ToPeers;
use crate::observe::slowlog::SlowEntry;
use kvshard::command::ArgsBuf;
use kvshard::keyspace::ClientId;
use kvshard::keyspace::waiters::{TimeoutReply, Wait, Waiter};
use kvshard::{Args, Change, ShardId};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A core's blocked clients. Each client's wait is described by its [`Client::blocked`](crate::core::client::Client::blocked),
/// which is set and cleared here.
#[derive(Default)]
pub struct BlockedClients {
    /// (ms since 1970, connection) of the clients that have a timeout.
    deadlines: BTreeSet<(i64, ConnectionId)>,
    /// Waiters whose key became ready before this core learned that their client is blocked.
    ready_early: Vec<Arc<Waiter>>,
}

impl BlockedClients {
    /// Marks a client as blocked. If its key is ready already, returns its waiter, which the caller must pass to
    /// [`BlockedClients::ready`] again.
    fn begin(&mut self, index: ConnectionId, connection: &mut Connection, blocked: Blocked) -> Option<Arc<Waiter>> {
        if blocked.deadline_ms != 0 {
            self.deadlines.insert((blocked.deadline_ms, index));
        }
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
        self.deadlines.remove(&(blocked.deadline_ms, index));
        connection.stall = Stall::None;
        Some(blocked)
    }

    /// Drops the early notifications of a client that has disconnected, or was served before this core learned that it was
    /// blocked.
    pub fn forget(&mut self, client: ClientId) {
        self.ready_early.retain(|early| early.client != client);
    }

    /// Pops the next connection whose timeout has expired.
    fn next_timed_out(&mut self, now: i64) -> Option<ConnectionId> {
        self.deadlines.first().filter(|(deadline, _)| *deadline <= now)?;
        self.deadlines.pop_first().map(|(_, index)| index)
    }

    /// The earliest deadline, ms since 1970.
    pub fn next_deadline(&self) -> Option<i64> {
        self.deadlines.first().map(|&(deadline, _)| deadline)
    }

    /// Handles a blocked client's key becoming ready. Returns the client's command if it should be retried at once.
    fn ready(&mut self, connection: &mut Connection, waiter: &Arc<Waiter>) -> Option<&'static Registered> {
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
}

#[cfg(test)]
impl BlockedClients {
    pub fn is_at_rest(&self) -> bool {
        self.deadlines.is_empty() && self.ready_early.is_empty()
    }
}

impl Engine {
    /// Blocks a client of this core on keys of this core's shard.
    pub fn block(&mut self, index: ConnectionId, command: &'static Registered, args: Args<'_>, wait: Wait) {
        let claimed = Arc::new(AtomicBool::new(false));
        let session = self.core.connections[index].client.session;
        let keys = keys::awaited_keys(command.spec, args);
        let shard = self.core.shard.as_mut().expect("the command has just run on it");
        let repeated = shard.args_to_repeat(session.db as usize, wait.awaited, args);
        let waiter = Arc::new(new_waiter(self.core.id, session, command, repeated, wait, claimed, false));
        shard.waiters.add(waiter.clone(), keys.into_iter());
        let own = self.core.id;
        self.mark_blocked(index, command, wait, waiter, None, vec![own]);
    }

    /// Handles the notice from core `from` that a command of one of this core's clients has blocked there.
    pub fn waits_elsewhere(&mut self, from: ShardId, origin: Origin, wait: Wait, waiter: &Arc<Waiter>) {
        let (index, place) = (origin.index, origin.place);
        let connection = self.core.connections.get(index).filter(|connection| connection.generation == origin.generation);
        let Some(connection) = connection.filter(|connection| connection.stall == Stall::AwaitingBlock(place)) else {
            // The client was served meanwhile, or has disconnected; in that case nobody else would remove its waiter.
            if waiter.claim() {
                self.end_wait_on(from, waiter.client);
            }
            return;
        };
        let command = connection.client.last_command.expect("a command was sent");
        self.mark_blocked(index, command, wait, waiter.clone(), Some(place), vec![from]);
    }

    /// Removes a client of this core from the waiters of `shard`.
    pub fn end_wait_on(&mut self, shard: ShardId, client: ClientId) {
        if shard == self.core.id {
            self.with_shard_or_later(move |shard| shard.waiters.remove(client));
        } else {
            self.mesh.request(shard, Request::Unwait(client));
        }
    }

    pub fn mark_blocked(
        &mut self,
        index: ConnectionId,
        command: &'static Registered,
        wait: Wait,
        waiter: Arc<Waiter>,
        place: Option<Place>,
        shards: Vec<ShardId>,
    ) {
        let (deadline_ms, on_timeout) = (self.deadline_after(wait.timeout_ms), Some(wait.on_timeout));
        let (claimed, waiter) = (waiter.claimed.clone(), Some(waiter));
        self.set_blocked(
            index,
            Blocked { deadline_ms, on_timeout, claimed, place, shards, command, waiter, needs_log: false, tries_again: false },
        );
    }

    /// Blocks a client that waits for other nodes; the peers executor tracks the wait.
    pub(super) fn block_elsewhere(&mut self, index: ConnectionId, timeout_ms: i64, claimed: Arc<AtomicBool>, needs_log: bool) {
        let command = self.core.connections[index].client.last_command.expect("it runs");
        let (deadline_ms, shards) = (self.deadline_after(timeout_ms), Vec::new());
        self.set_blocked(
            index,
            Blocked {
                deadline_ms,
                on_timeout: None,
                claimed,
                place: None,
                shards,
                command,
                waiter: None,
                needs_log,
                tries_again: false,
            },
        );
    }

    /// As in [`Blocked::deadline_ms`]; `timeout_ms` is 0 if there is none.
    fn deadline_after(&self, timeout_ms: i64) -> i64 {
        if timeout_ms == 0 { 0 } else { self.core.now.saturating_add(timeout_ms) }
    }

    fn set_blocked(&mut self, index: ConnectionId, blocked: Blocked) {
        if blocked.shards.len() > 1 {
            self.core.node.spanning_waiters.fetch_add(1, Ordering::Relaxed);
        }
        let connection = &mut self.core.connections[index];
        let ready_early = self.blocked.begin(index, connection, blocked);
        self.core.tell_held(index);
        let connection = &self.core.connections[index];
        if self.core.config.has(Change::BlockedRunsAgain) {
            // The permission may have been revoked since the command passed the gate.
            connection.client.guard_wait();
        }
        if connection.link.closing {
            self.core.close(index, false);
        } else if connection.link.input_ended {
            self.give_up_waiting(index);
        } else if !connection.link.receiving {
            self.core.io.push(Io::Receive, index);
        }
        if let Some(waiter) = ready_early {
            self.ready(&waiter);
        }
    }

    /// Handles end of input from a waiting client. As in redis-server, neither the waiting command nor those after it get a
    /// reply; earlier commands still do. If another party has just claimed the client, proceeds as if that reply had arrived
    /// before the end of input.
    pub(super) fn give_up_waiting(&mut self, index: ConnectionId) {
        let connection = &mut self.core.connections[index];
        let may_end = connection.client.blocked.as_ref().map(|blocked| blocked.claim());
        if may_end == Some(false) {
            return;
        }
        connection.link.query.clear();
        (connection.link.query_at, connection.link.long_end) = (0, 0);
        if may_end == Some(true) {
            self.unblock(index, Some(b""));
        }
        self.core.close(index, true);
    }

    /// Delivers the reply to a client that waits for the coordinator or for other nodes.
    pub fn answered_elsewhere(&mut self, to: Asker, reply: &[u8]) {
        let Some(connection) = self.core.connections.get_mut(to.index).filter(|c| c.generation == to.generation) else { return };
        let blocked = self.blocked.end(to.index, connection).filter(|_| self.core.counters.counts_ended_waits);
        connection.stall = Stall::None;
        self.stalled.resume(to.index);
        let command = connection.client.last_command;
        if let Some(blocked) = blocked {
            self.core.counters.gave_up(blocked.command.index, reply);
        } else if let Some(command) = command.filter(|_| Ending::of_reply(reply) == Ending::Failed) {
            self.core.counters.commands[command.index].failed += 1;
        }
        self.core.counters.replied(reply);
        self.append_reply(to.index, reply);
    }

    /// Delivers the reply to a blocked client; the sender has claimed the client.
    pub fn served(&mut self, client: ClientId, reply: &[u8], slow: Option<Box<SlowEntry>>) {
        let Some(index) = self.core.connection_of(client) else { return };
        if let Some(entry) = slow {
            self.keep_slow(*entry, Some(index));
        }
        let connection = &mut self.core.connections[index];
        match connection.stall {
            // Served within the batch in which it blocked: the notice that it blocked is still in flight, and will be ignored.
            Stall::AwaitingBlock(place) if connection.client.blocked.is_none() => {
                connection.link.fill(place, reply);
                connection.stall = Stall::None;
                self.blocked.forget(client);
                self.stalled.resume(index);
                self.core.want_flush(index);
                // If an operation served the client, its shard still has the waiter. Only the notice would name that shard, so
                // tell them all.
                ShardId::all(self.core.node.cores).for_each(|shard| self.end_wait_on(shard, client));
            }
            _ => self.unblock(index, Some(reply)),
        }
    }

    /// Ends a client's wait and notifies the shards or the peers executor that track it. `reply` is `None` when the client is
    /// disconnecting.
    pub fn unblock(&mut self, index: ConnectionId, reply: Option<&[u8]>) {
        let Some(connection) = self.core.connections.get_mut(index) else { return };
        let Some(blocked) = self.blocked.end(index, connection) else { return };
        let client = connection.client.id();
        self.stalled.resume(index);
        if let Some(reply) = reply {
            match blocked.place {
                Some(place) => {
                    connection.link.fill(place, reply);
                    self.core.want_flush(index);
                }
                None => self.append_reply(index, reply),
            }
        }
        if blocked.on_timeout.is_none() {
            self.core.node.replication.tell(ToPeers::EndWait { claimed: blocked.claimed, answers: false });
        }
        if blocked.shards.len() > 1 {
            self.core.node.spanning_waiters.fetch_sub(1, Ordering::Relaxed);
        }
        for shard in blocked.shards {
            self.end_wait_on(shard, client);
        }
    }

    /// Answers the clients whose timeout has expired.
    pub fn time_out_blocked(&mut self) {
        while let Some(index) = self.blocked.next_timed_out(self.core.now) {
            self.end_wait(index);
        }
    }

    /// Times out a blocked client, unless its reply is already in flight.
    fn end_wait(&mut self, index: ConnectionId) {
        if self
            .core
            .connections
            .get(index)
            .and_then(|connection| connection.client.blocked.as_ref())
            .is_some_and(|blocked| blocked.claim())
        {
            self.end_claimed_wait(index, None);
        }
    }

    /// Answers a blocked client that this core has claimed, with `error` or the timeout reply. If the wait has no fixed timeout
    /// reply, the peers executor answers.
    pub fn end_claimed_wait(&mut self, index: ConnectionId, error: Option<&str>) {
        let Some(connection) = self.core.connections.get(index) else { return };
        let Some(blocked) = &connection.client.blocked else { return };
        let mut reply = Vec::new();
        let mut writer = kvshard::Reply::new(&mut reply, connection.client.session.resp3);
        match (error, blocked.on_timeout) {
            (Some(error), _) => writer.error_text(error),
            (None, Some(TimeoutReply::Null)) => writer.null(),
            (None, Some(TimeoutReply::NullArray)) => writer.null_array(),
            (None, None) => {
                let claimed = blocked.claimed.clone();
                return self.core.node.replication.tell(ToPeers::EndWait { claimed, answers: true });
            }
        }
        self.core.counters.replied(&reply);
        self.core.counters.gave_up(blocked.command.index, &reply);
        let is_logged = self.core.counters.counts_ended_waits && self.core.is_notable(0, reply.len());
        if let Some(waiter) = blocked.waiter.clone().filter(|_| is_logged) {
            let used = SlotUse { bytes_out: reply.len() as u64, ..SlotUse::default() };
            self.log_slow(blocked.command, waiter.args.args(), &used, Some(index));
        }
        self.unblock(index, Some(&reply));
    }

    /// Records that the retry of a blocked client's command found nothing; the client stays blocked.
    pub fn goes_on_waiting(&mut self, index: ConnectionId) {
        if let Some(blocked) = &mut self.core.connections[index].client.blocked {
            blocked.tries_again = false;
        }
        self.core.tell_held(index);
    }

    /// Handles a ready key on another shard when serving the blocked client takes several shards: the command is retried as an
    /// operation. If it blocks again, the client keeps its positions in the wait queues.
    pub fn ready(&mut self, waiter: &Arc<Waiter>) {
        let Some(index) = self.core.connection_of(waiter.client) else { return };
        if let Some(command) = self.blocked.ready(&mut self.core.connections[index], waiter) {
            self.retry_blocked(index, command, waiter);
        }
    }
}

/// Creates the waiter for a client of core `core` whose command blocks on keys.
pub fn new_waiter(
    core: ShardId,
    session: Session,
    command: &Registered,
    args: ArgsBuf,
    wait: Wait,
    claimed: Arc<AtomicBool>,
    remote: bool,
) -> Waiter {
    let Run::Shard(command) = command.run else { unreachable!("only shard commands wait") };
    let Session { client, db, resp3, .. } = session;
    let (core, db, awaited, remote) = (core, db as usize, wait.awaited, AtomicBool::new(remote));
    Waiter { client, core, spec: &command.spec, args, db, resp3, awaited, claimed, remote }
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use crate::commands;
    use crate::config::Mode;
    use crate::exchange::phase::Phase;
    use crate::simulation::node::{lone_engine, run_on};
    use kvshard::keyspace::waiters::Awaited;

    fn connection(client: u64, stall: Stall) -> Connection {
        let mut connection = Connection::new(ClientId(client), -1, 1, String::new(), String::new(), false, 0);
        connection.stall = stall;
        connection
    }

    /// A client in BLPOP, as its shard and its core know it.
    pub fn blpop(client: u64, deadline_ms: i64) -> (Arc<Waiter>, Blocked) {
        let args = ArgsBuf::from_slices(&[b"blpop", b"key", b"0"]);
        let command = commands::registry(Mode::Standalone).find(args.args()).expect("exists");
        let wait = Wait { awaited: Awaited::List, timeout_ms: 0, on_timeout: TimeoutReply::NullArray };
        let (claimed, session) = (Arc::default(), Session { client: ClientId(client), ..Session::NOBODY });
        let waiter = Arc::new(new_waiter(ShardId::FIRST, session, command, args, wait, Arc::clone(&claimed), true));
        let (on_timeout, shards) = (Some(wait.on_timeout), vec![ShardId(1)]);
        (
            waiter.clone(),
            Blocked {
                deadline_ms,
                on_timeout,
                claimed,
                place: None,
                shards,
                command,
                waiter: Some(waiter),
                needs_log: false,
                tries_again: false,
            },
        )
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
        assert_eq!((clients.next_deadline(), clients.next_timed_out(9)), (Some(10), None));
        assert_eq!([30, 30, 30].map(|now| clients.next_timed_out(now).map(|id| id.0)), [Some(2), Some(0), None]);
        assert_eq!((connections[1].stall, connections[3].stall), (Stall::Blocked, Stall::None));
    }

    #[test]
    fn a_command_is_tried_once_for_all_that_has_been_filled_meanwhile() {
        let (mut clients, mut connection) = (BlockedClients::default(), connection(1, Stall::None));
        let ((waiter, blocked), (earlier, _)) = (blpop(1, 0), blpop(1, 0));
        assert!(clients.begin(ConnectionId(0), &mut connection, blocked).is_none());
        assert!(clients.ready(&mut connection, &earlier).is_none(), "that wait is over");
        assert!(clients.ready(&mut connection, &waiter).is_some_and(|command| command.spec.name == "blpop"));
        assert!(clients.ready(&mut connection, &waiter).is_none(), "it is being tried");
    }

    #[test]
    fn a_key_may_be_filled_before_the_wait_is_known() {
        let (mut clients, mut connection) = (BlockedClients::default(), connection(1, Stall::AwaitingBlock(0)));
        let ((waiter, blocked), (earlier, _), (other, _)) = (blpop(1, 0), blpop(1, 0), blpop(2, 0));
        for ready in [&waiter, &waiter, &earlier, &other] {
            assert!(clients.ready(&mut connection, ready).is_none());
        }
        assert!(clients.begin(ConnectionId(0), &mut connection, blocked).is_some_and(|ready| Arc::ptr_eq(&ready, &waiter)));
        assert!(clients.ready(&mut connection, &waiter).is_some());
        clients.forget(ClientId(2));
        assert!(clients.is_at_rest());
    }

    #[test]
    fn late_news_of_an_earlier_wait_is_not_kept() {
        let (mut clients, mut connection) = (BlockedClients::default(), connection(1, Stall::AwaitingBlock(0)));
        let (earlier, _) = blpop(1, 0);
        assert!(earlier.claim() && clients.ready(&mut connection, &earlier).is_none());
        assert!(clients.is_at_rest());
    }

    #[test]
    fn a_client_that_is_served_before_its_wait_is_known_leaves_the_queue() {
        let (mut engine, _to_peers) = lone_engine();
        let mut connection = connection(9, Stall::None);
        connection.stall = Stall::AwaitingBlock(connection.link.reorder.await_reply());
        let index = engine.core.add_connection(connection);
        engine.core.shard.as_mut().expect("nothing is lent").waiters.add(blpop(9, 0).0, [&b"key"[..]].into_iter());
        engine.ready(&blpop(9, 0).0);
        engine.served(ClientId(9), b"reply", None);
        assert_eq!(engine.core.connections[index].link.out, b"reply");
        assert!(engine.blocked.is_at_rest());
        assert!(engine.core.shard.expect("nothing is lent").waiters.is_empty());
    }

    /// Regression: the client got the element, and the load put it back.
    #[test]
    fn a_blocked_client_is_served_only_after_a_load() {
        for is_remote in [false, true] {
            let (mut engine, _to_peers) = lone_engine();
            let (node, (waiter, blocked)) = (engine.core.node.clone(), blpop(9, 0));
            waiter.remote.store(is_remote, Ordering::Relaxed);
            let index = engine.core.add_connection(connection(9, Stall::None));
            engine.blocked.begin(index, &mut engine.core.connections[index], Blocked { shards: vec![ShardId::FIRST], ..blocked });
            let shard = engine.core.shard.as_mut().expect("nothing is lent");
            shard.waiters.add(waiter.clone(), [&b"key"[..]].into_iter());
            run_on(shard, "RPUSH key element");
            node.persistence.close_for_another(Phase::Loading);
            if is_remote {
                engine.ready(&waiter);
            }
            let is_served = |engine: &mut Engine| {
                engine.look_at_node();
                engine.serve_left();
                engine.finish_work();
                !engine.core.connections[index].link.out.is_empty()
            };
            assert!(!is_served(&mut engine), "remote: {is_remote}");
            node.persistence.open();
            assert!(is_served(&mut engine), "remote: {is_remote}");
        }
    }
}
