//! What a node serves at `metrics-port`: metrics, probes and the status page.
//!
//! One thread serves all of it. For metrics and the page it connects to the node as a client, with the credentials of the request.
//! So it shows a user only what that user's commands would. What no command tells comes through [`Node`]: whether the cores admit
//! commands, the stuck threads, and the last events.

mod access;
mod admission;
mod metrics;
mod page;
mod probes;
mod response;
mod routes;
mod server;
mod stuck;

pub use admission::{Admission, BUSY_SCRIPT, Outcome, Wait};
pub use server::{DESCRIPTORS_MAX, Monitor};
pub use stuck::{Importance, StuckThread};

use std::io;
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use tokio_rustls::rustls::ServerConfig;

/// What the monitor needs of its node.
pub struct Node {
    pub connect: Connect,
    /// `None`: the node has no embedded Sentinel.
    pub connect_sentinel: Option<Connect>,
    /// Asks all cores what they would do with a command now. The future ends when all have answered.
    pub ask_cores: Box<dyn Fn() -> futures_lite::future::BoxedLocal<Admission>>,
    pub status: Box<dyn Fn() -> Status>,
    /// Whether this name conflicts with the node's `replication-group`.
    pub is_other_group: GroupCheck,
    /// The newest is first.
    pub events: fn() -> Vec<Event>,
    /// The vital ones are first.
    pub stuck_threads: fn() -> Vec<StuckThread>,
    /// Called once a second, to show that the monitor's own thread makes progress.
    pub beat: Box<dyn Fn()>,
    /// For a new connection. `None`: it is not encrypted.
    pub tls: Box<dyn Fn() -> Option<Tls>>,
    /// What `--check-system` prints, and whether the machine fits.
    pub check_system: Box<dyn Fn() -> (String, bool)>,
    /// Writes a warning to the node's log.
    pub warn: fn(&str),
}

pub type GroupCheck = Box<dyn Fn(&[u8]) -> bool>;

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

/// What kind of node this is, and where it stands in its life.
#[derive(Clone, Copy, Debug)]
pub struct Status {
    pub role: Role,
    pub is_clustered: bool,
    pub is_loading: bool,
    pub is_ending: bool,
    /// The node is a replica that has failed to apply commands of its primary.
    pub has_skipped_writes: bool,
    /// The node's group of `replication-commit majority` has formed, and the node is no voter in it. False while the group forms:
    /// a rolling update that turns the mode on has to reach all nodes first.
    pub lacks_seat: bool,
    /// `repl-ping-replica-period`. A replica takes its own for that of its primary.
    pub ping_period_s: u32,
    pub encryption: Encryption,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    Primary,
    Replica { is_link_up: bool },
    Sentinel,
}

/// Which connections use TLS. A port is 0 if the node has none of that kind.
#[derive(Clone, Copy, Debug, Default)]
pub struct Encryption {
    pub tls_port: u16,
    pub plain_port: u16,
    /// Whether clients show a certificate, in a word or two.
    pub client_certificates: &'static str,
    pub for_replication: bool,
    pub for_cluster: bool,
}

/// Something that has happened to the node, for people to read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    pub kind: EventKind,
    pub text: String,
    /// When it last happened, milliseconds since 1970.
    pub at_ms: i64,
    /// How often it has happened.
    pub count: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EventKind {
    Change,
    Trouble,
    /// The end of a trouble, or of a long job.
    Success,
}
