//! A connection's socket and addresses, which never change.

use crate::observe::clock::SteadyMs;
use std::os::fd::RawFd;

pub(crate) struct Socket {
    /// -1: there is no socket (see [`Special::LOADER`](crate::core::client::Special::LOADER)).
    fd: RawFd,
    /// The two ends' addresses, as `CLIENT LIST` shows them.
    peer: Box<str>,
    local: Box<str>,
    is_unix: bool,
    /// Milliseconds since 1970.
    created_ms: SteadyMs,
}

impl Socket {
    pub(super) fn new(fd: RawFd, peer: String, local: String, is_unix: bool, now: SteadyMs) -> Self {
        Socket { fd, peer: peer.into(), local: local.into(), is_unix, created_ms: now }
    }

    #[inline]
    pub(crate) fn fd(&self) -> RawFd {
        self.fd
    }

    #[inline]
    pub(crate) fn peer(&self) -> &str {
        &self.peer
    }

    #[inline]
    pub(crate) fn local(&self) -> &str {
        &self.local
    }

    #[inline]
    pub(crate) fn is_unix(&self) -> bool {
        self.is_unix
    }

    #[inline]
    pub(crate) fn created_ms(&self) -> SteadyMs {
        self.created_ms
    }

    /// This end's address without its port; empty for a Unix socket.
    pub(crate) fn local_ip(&self) -> String {
        self.local.parse::<std::net::SocketAddr>().map(|address| address.ip().to_canonical().to_string()).unwrap_or_default()
    }

    /// The peer's address without its port.
    pub(crate) fn peer_ip(&self) -> &str {
        self.peer.rsplit_once(':').map_or(&*self.peer, |(ip, _port)| ip).trim_start_matches('[').trim_end_matches(']')
    }

    /// Whether the peer is on this machine (for `protected-mode`).
    pub(crate) fn is_local(&self) -> bool {
        self.is_unix || self.peer.starts_with("127.") || self.peer.starts_with("[::1]")
    }
}
