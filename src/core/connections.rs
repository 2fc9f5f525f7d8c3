//! The connections of one core, by their ids, and the queues in which they wait for the reactor or for the end of a stall.

use super::client::{Blocked, Special};
use super::connection::{Connection, Stall};
use super::counters::Counters;
use super::io_queue::{Io, IoQueue};
use super::stalled::{Stalled, WaitsFor};
use super::view::CoreView;
use crate::exchange::ConnectionId;
use crate::observe::clock::SteadyMs;
use hashbrown::HashMap;
use kvheap::Account;
use kvshard::keyspace::ClientId;
use kvshard::{Reply, ShardId};
use slab::Slab;
use std::ops::{Index, IndexMut};

#[derive(Default)]
pub(crate) struct Connections {
    slab: Slab<Connection>,
    by_client: HashMap<ClientId, ConnectionId>,
    /// The generation of the latest connection.
    generation: u32,
    /// Connections whose next command waits.
    pub stalled: Stalled,
    pub io: IoQueue,
    /// Short replies are written here before they go to their connection.
    reply_buffer: Vec<u8>,
    /// Blocked clients, already claimed, to be released (CLIENT UNBLOCK): with an error or as if timed out.
    claimed: Vec<(ClientId, Option<&'static str>)>,
}

impl Connections {
    fn insert(&mut self, connection: Connection) -> ConnectionId {
        ConnectionId(self.slab.insert(connection) as u32)
    }

    #[inline]
    pub(crate) fn get(&self, id: ConnectionId) -> Option<&Connection> {
        self.slab.get(id.0 as usize)
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, id: ConnectionId) -> Option<&mut Connection> {
        self.slab.get_mut(id.0 as usize)
    }

    /// All ids are below this number.
    pub(crate) fn capacity(&self) -> usize {
        self.slab.capacity()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (ConnectionId, &Connection)> {
        self.slab.iter().map(|(at, connection)| (ConnectionId(at as u32), connection))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (ConnectionId, &mut Connection)> {
        self.slab.iter_mut().map(|(at, connection)| (ConnectionId(at as u32), connection))
    }

    pub(crate) fn want_flush(&mut self, index: ConnectionId) {
        if self[index].link.output.want_flush() {
            self.io.push(Io::Flush, index);
        }
    }

    /// Closes a connection at the end of this turn. With `after_output`, its pending output is sent first.
    pub(crate) fn close(&mut self, index: ConnectionId, after_output: bool) {
        if let Some(connection) = self.get_mut(index) {
            connection.link.closing.begin(after_output);
            self.io.push(Io::Close, index);
        }
    }

    /// Stops a connection's commands and input, so that it can go to core `to`.
    pub(crate) fn begin_move(&mut self, index: ConnectionId, to: ShardId) {
        self[index].stall = Stall::Moving(to);
        self.io.push(Io::CancelReceive, index);
        self.io.push(Io::Move, index);
    }

    /// The generation for a connection that is about to be added.
    pub(crate) fn new_generation(&mut self) -> u32 {
        self.generation = self.generation.wrapping_add(1);
        self.generation
    }

    /// Creates a client without a socket, whose replies are not read. Returns its index and generation.
    pub(crate) fn add_internal_client(&mut self, id: ClientId, now: SteadyMs) -> (ConnectionId, u32) {
        let generation = self.new_generation();
        let mut connection = Connection::new(id, -1, generation, String::new(), String::new(), true, now);
        connection.client.become_loader();
        // There is no socket whose receive could be armed.
        connection.link.input.set_receiving(true);
        (self.insert(connection), generation)
    }

    pub(crate) fn add(&mut self, connection: Connection) -> ConnectionId {
        let _account = Account::Other.enter();
        let client = connection.client.id();
        let index = self.insert(connection);
        self.by_client.insert(client, index);
        index
    }

    /// Panics if there is no such connection.
    pub(crate) fn remove(&mut self, index: ConnectionId) -> Connection {
        let connection = self.slab.remove(index.0 as usize);
        self.by_client.remove(&connection.client.id());
        connection
    }

    /// The connections of clients.
    pub(crate) fn clients(&self) -> impl Iterator<Item = (ConnectionId, &Connection)> {
        self.iter().filter(|(_, connection)| !connection.client.special.has(Special::LOADER))
    }

    pub(crate) fn of_client(&self, client: ClientId) -> Option<ConnectionId> {
        self.by_client.get(&client).copied()
    }

    /// Appends an out-of-band message to a connection's output. A closing connection gets none, or its output might never drain.
    pub(crate) fn push_to(&mut self, index: ConnectionId, write: impl FnOnce(&mut Vec<u8>)) {
        if let Some(connection) = self.get_mut(index).filter(|connection| !connection.link.closing.has_begun()) {
            connection.push(write);
            self.want_flush(index);
        }
    }

    /// Resumes the connections for whose wait `is_over` returns true.
    pub(crate) fn end_stalls(&mut self, is_over: impl Fn(&Connection, WaitsFor) -> bool) {
        self.stalled.end(&mut self.slab, is_over);
    }

    /// Stalls a connection until its wait is over.
    pub(crate) fn stall(&mut self, index: ConnectionId, what: WaitsFor) {
        self.stalled.add(index, &mut self.slab[index.0 as usize], what);
    }

    /// Ends a connection's stall. The connection goes on with its input later in this turn, or in the next.
    pub(crate) fn resume(&mut self, index: ConnectionId) {
        self[index].stall = Stall::None;
        self.stalled.resume(index);
    }

    /// Claims the blocked clients for which `is_meant` returns true, so that they are released with `error`.
    pub(super) fn claim_blocked(&mut self, is_meant: impl Fn(&Blocked) -> bool, error: &'static str) {
        let clients = self.slab.iter().map(|(_, connection)| &connection.client);
        let claimed =
            clients.filter(|client| client.blocked.as_ref().is_some_and(|blocked| is_meant(blocked) && blocked.claim()));
        self.claimed.extend(claimed.map(|client| (client.id(), Some(error))));
    }

    /// Has a blocked client released that the caller has claimed.
    pub(crate) fn add_claimed(&mut self, client: ClientId, error: Option<&'static str>) {
        self.claimed.push((client, error));
    }

    #[inline]
    pub(crate) fn has_claimed(&self) -> bool {
        !self.claimed.is_empty()
    }

    pub(crate) fn take_claimed(&mut self) -> Vec<(ClientId, Option<&'static str>)> {
        std::mem::take(&mut self.claimed)
    }

    /// Writes an immediate reply, queued behind any replies that are still outstanding.
    pub(crate) fn reply_with(
        &mut self,
        view: &CoreView,
        counters: &mut Counters,
        index: ConnectionId,
        write: impl FnOnce(&mut Reply<'_>),
    ) {
        let resp3 = self[index].client.session.resp3;
        let mut bytes = std::mem::take(&mut self.reply_buffer);
        bytes.clear();
        write(&mut Reply::new(&mut bytes, resp3));
        counters.replied(&bytes);
        self.append_reply(view, index, &bytes);
        self.reply_buffer = bytes;
    }
}

impl Index<ConnectionId> for Connections {
    type Output = Connection;

    #[inline]
    fn index(&self, id: ConnectionId) -> &Connection {
        &self.slab[id.0 as usize]
    }
}

impl IndexMut<ConnectionId> for Connections {
    #[inline]
    fn index_mut(&mut self, id: ConnectionId) -> &mut Connection {
        &mut self.slab[id.0 as usize]
    }
}
