//! What a node serves at `metrics-port`: metrics, probes and the status page.
//!
//! One thread serves all of it. For metrics and the page it connects to the node as a client, with the credentials of the request.
//! So it needs no access to the node's state, and shows a user only what that user's commands would.

mod access;
mod page;
mod probes;
mod response;
mod routes;
mod server;

pub use server::{DESCRIPTORS_MAX, Monitor};

use futures_rustls::rustls::ServerConfig;
use std::io;
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

/// What the monitor needs of its node.
pub struct Node {
    pub connect: Connect,
    /// `None`: the node has no embedded Sentinel.
    pub connect_sentinel: Option<Connect>,
    /// Asks all cores for a sign of life. The future ends when all have given it.
    pub ping_cores: Box<dyn Fn() -> futures_lite::future::BoxedLocal<()>>,
    pub status: Box<dyn Fn() -> Status>,
    /// For a new connection. `None`: it is not encrypted.
    pub tls: Box<dyn Fn() -> Option<Tls>>,
    /// What `--check-system` prints, and whether the machine fits.
    pub check_system: Box<dyn Fn() -> (String, bool)>,
    /// Writes a warning to the node's log.
    pub warn: fn(&str),
}

/// Makes a client's connection, which the node takes for one between these addresses.
pub type Connect = Box<dyn Fn(Addresses) -> io::Result<UnixStream>>;

/// The two ends of an HTTP connection.
#[derive(Clone, Copy, Debug)]
pub struct Addresses {
    pub peer: SocketAddr,
    pub local: SocketAddr,
}

pub struct Tls {
    /// Must accept clients without a certificate, because probes have none.
    pub config: Arc<ServerConfig>,
    /// All but the probes need a client certificate.
    pub needs_certificate: bool,
}

/// What the probes tell anybody.
#[derive(Clone, Copy, Debug)]
pub struct Status {
    pub role: Role,
    pub is_loading: bool,
    pub is_ending: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// `is_fenced`: it refuses writes, because too few Sentinels confirm it.
    Primary {
        is_fenced: bool,
    },
    Replica {
        is_link_up: bool,
    },
    Sentinel,
}
