//! Lets the first core read the connections to the primary and to replicas while they are in step, instead of the peers thread.
//!
//! Otherwise each short write would wake the peers thread on the replica, and again on the primary for its acknowledgement. The
//! executor's task stops reading such a connection, and the core waits for it in its own ring. The core then [relays](super::relay) the
//! bytes to the same state machines.
//!
//! A lent socket is only read under the lock of [`Peers`], and without waiting. So the thread can read it too, and can recall it from a
//! core that a long command has stopped.

use super::Peers;
use super::outbox::Outbox;
use super::transport::{Owner, Transport};
use crate::exchange::coordinator::ToCore;
use crate::observe::log;
use kvshard::ShardId;
use kvshard::keyspace::ClientId;

/// The state of the first core as the reader of lent links.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Reader {
    /// The core has not been asked yet, or it has left bytes unread for a tick.
    #[default]
    Absent,
    /// The core has yet to answer [`ToCore::ReadLinks`].
    Asked,
    /// The core has reported bytes since the last tick.
    Active,
    Idle,
}

impl Peers<Outbox> {
    /// Lends a connection to the first core, if it is in step and that core is ready.
    pub(super) fn lend(&mut self, connection: ClientId) -> bool {
        if !self.is_in_step(connection) {
            return false;
        }
        if self.reader == Reader::Absent
            && let Some(readiness) = self.transport.readiness()
        {
            self.reader = Reader::Asked;
            self.context.to_cores.tell(ShardId::FIRST, ToCore::ReadLinks(Some(readiness)));
        }
        matches!(self.reader, Reader::Active | Reader::Idle) && self.transport.lend(connection)
    }
}

impl<T: Transport> Peers<T> {
    /// Whether a core may handle what comes next on a connection.
    pub(crate) fn is_in_step(&self, connection: ClientId) -> bool {
        self.connections.contains_key(&connection)
            && (!self.following.is_primary(connection) || self.machine.endpoint().link().is_up())
            && self.may_run_on_core()
            && self.wants_bytes(connection)
    }

    /// Reads the lent connections if the first core has reported bytes.
    pub(super) fn read_reported(&mut self) {
        if self.context.node.replication.mailbox().take_link_input() {
            self.reader = Reader::Active;
            self.read_lent();
        }
    }

    /// Reads the lent connections. Returns true if any had bytes.
    pub(crate) fn read_lent(&mut self) -> bool {
        let all = self.transport.receive_lent();
        let has_any = !all.is_empty();
        for (connection, received) in all {
            match received {
                Ok(bytes) => self.received(self.context.now, connection, &bytes),
                Err(why) => {
                    log::warning(&format!("Error on a TLS connection with another node: {why}"));
                    self.transport.shut_down(connection);
                    self.closed(self.context.now, connection, &why);
                }
            }
            if !self.is_in_step(connection) {
                self.transport.recall(connection);
            }
        }
        has_any
    }

    /// At each tick: reads the bytes that the first core has left unread, and recalls all links if that core has reported nothing
    /// since the last tick.
    pub(super) fn look_at_reader(&mut self) {
        self.read_reported();
        match (self.read_lent(), self.reader) {
            (true, Reader::Idle) => {
                self.reader = Reader::Absent;
                for connection in self.connections.keys() {
                    self.transport.recall(*connection);
                }
            }
            (_, Reader::Active) => self.reader = Reader::Idle,
            _ => {}
        }
    }
}
