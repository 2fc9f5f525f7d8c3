//! The outputs that the state machines of replication, Sentinel and cluster have in common. They do no I/O themselves: they ask
//! their caller for connections and log lines. [`wire`] has the commands and replies on those connections.

pub mod wire;

use kvshard::keyspace::ClientId;

/// Longer periods are capped to this (285,000 years), so that their sums and multiples do not overflow.
pub const LONGEST_MS: i64 = 1 << 53;

/// Where another node listens.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Address {
    pub host: String,
    pub port: u16,
}

impl std::fmt::Display for Address {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

/// What the caller is to do with a connection.
#[derive(Debug)]
pub enum Action<Bytes = Vec<u8>> {
    Connect {
        connection: ClientId,
        to: Address,
    },
    /// May come before the connection is established.
    Send {
        connection: ClientId,
        bytes: Bytes,
    },
    /// Close the connection; the caller reports no further events for it.
    Close(ClientId),
}

/// The severity of a log line, ascending.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub enum Level {
    Debug = 0,
    Verbose = 1,
    Notice = 2,
    Warning = 3,
    /// Only as the least level that is written.
    Nothing = 4,
}
