//! [`Transport`]: the network as [`Peers`](super::Peers) uses it. In the node it is real sockets, in tests and simulations a model.

use super::wire::Wire;
use crate::tls::Session;
use kvmachine::Address;
use kvreplication::backlog::Chunk;
use kvshard::keyspace::ClientId;
use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;

/// Connections to other nodes. Each is named by its client id (`id=` in CLIENT LIST), which no other connection ever has.
///
/// None of the methods blocks. Connection events are reported to the [`Owner`].
pub(crate) trait Transport {
    /// Begins to connect to another node. `connected` follows, unless the connection is shut down before.
    fn connect(&mut self, connection: ClientId, to: &Address, purpose: Purpose);
    /// Takes over the socket of a client that has sent PSYNC or SYNC. An error: the process has no descriptor left.
    fn adopt(&mut self, connection: ClientId, socket: OwnedFd, tls: Option<Box<Session>>) -> io::Result<()>;
    /// Sends `post` after everything that was posted to this connection before. `sent` follows when bytes have left.
    fn post(&mut self, connection: ClientId, post: Post);
    /// Closes a connection at once, if there is one with this id. `Peers` ignores whatever it is told of the connection afterwards.
    fn shut_down(&mut self, connection: ClientId);

    /// Like [`Transport::shut_down`], and drops the bytes that the kernel has yet to deliver.
    fn reset(&mut self, connection: ClientId) {
        self.shut_down(connection);
    }

    /// Sends what the sockets of replication take at once. Returns how many bytes each has taken, for which no `sent` follows.
    fn flush(&mut self) -> Vec<(ClientId, u64)> {
        Vec::new()
    }

    /// Whether no call so far waits for the peers thread.
    fn is_flushed(&self) -> bool {
        true
    }

    /// Reads the connections that are [lent](super::lending). An error is a fault of TLS.
    fn receive_lent(&mut self) -> Vec<(ClientId, Result<Vec<u8>, String>)> {
        Vec::new()
    }

    fn is_lent(&self, _connection: ClientId) -> bool {
        false
    }

    /// Has the peers thread read a connection again, if it is lent.
    fn recall(&mut self, _connection: ClientId) {}
}

/// What a connection is for, which decides whether it is encrypted.
#[derive(Clone, Copy)]
pub(crate) enum Purpose {
    /// It goes to a primary, or from or to a Sentinel: `tls-replication`.
    Replication,
    /// It is of the bus, or moves keys: `tls-cluster`.
    Cluster,
}

/// The user of a [`Transport`], which receives callbacks for connection events. Times are milliseconds on the steady clock.
pub(crate) trait Owner {
    /// Reports the result of [`Transport::connect`]: the connection's addresses, or the system's error text.
    fn connected(&mut self, now: i64, connection: ClientId, connected: Result<Ends, String>);
    /// Another node has connected to a port of the executor's own: the bus of a cluster.
    fn accepted(&mut self, _now: i64, _connection: ClientId, _ends: &Ends) {}
    /// A connection is about to be read and written.
    fn opened(&mut self, _connection: ClientId, _wire: &Arc<Wire>) {}
    /// Offers the reading of a connection whose last bytes were few. True: it is taken, until [`Transport::recall`].
    fn take_reading(&mut self, _connection: ClientId) -> bool {
        false
    }
    fn received(&mut self, now: i64, connection: ClientId, bytes: &[u8]);
    /// `bytes` more of the posted bytes were written.
    fn sent(&mut self, now: i64, connection: ClientId, bytes: u64);
    /// A connection has ended. `why`: the system's text for it.
    fn closed(&mut self, now: i64, connection: ClientId, why: &str);
    /// Whether more may be read from a connection.
    fn wants_bytes(&self, connection: ClientId) -> bool;
}

/// One thing to be sent on a connection.
pub(crate) enum Post {
    Bytes(Chunk),
    /// A part of a file.
    File {
        file: Arc<File>,
        range: std::ops::Range<u64>,
    },
    /// The connection is to be closed when everything before has been sent. `closed` follows.
    End,
}

/// The addresses of a connection's two ends, as CLIENT LIST shows them.
#[derive(Default)]
pub(crate) struct Ends {
    pub peer: String,
    pub local: String,
}

/// The IP address of an end; empty: it is a Unix socket.
pub(crate) fn ip_of(end: &str) -> String {
    end.parse::<SocketAddr>().map_or_else(|_| String::new(), |address| address.ip().to_canonical().to_string())
}
