//! TLS between simulated clients and the node's `tls-port`, in the histories with [`Plan::has_tls`](super::runs::Plan::has_tls).
//!
//! A [`Tunnel`] is a real client session on a simulated socket, so the kernel cuts handshakes and records like any other bytes.
//!
//! The library's randomness does not come from the seed. A seed still repeats its history, because only the lengths of encrypted
//! bytes influence the simulation or appear in a story, and these are fixed: Ed25519 signatures have one length, unlike those of
//! ECDSA, and the clients resume no sessions. The other histories draw no random number for TLS.

use super::kernel::{ClientEnd, World};
use super::random::Random;
use super::session::{Command, Does};
use crate::observe::story;
use crate::tls::{Current, Session};
use kvconfig::Config;
use kvconfig::values::{Text, TlsAuthClients};

/// The certificate and key of both sides. The certificate is its own authority.
const IDENTITY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/simulation/tls.pem");
/// Percent of the connections that use TLS.
const CONNECTIONS_PERCENT: usize = 60;
/// The least length of [`long_echo`], bytes: more than the loop's `LONG_INPUT_BYTES`, and than it encrypts for one send.
const LONG_BYTES: usize = 260 << 10;

/// Draws the TLS settings of one history, for all its nodes and clients.
pub(crate) fn settings(random: &mut Random) -> Current {
    let config = Config {
        tls_port: 1,
        tls_cert_file: Text::new(IDENTITY),
        tls_key_file: Text::new(IDENTITY),
        tls_ca_cert_file: Text::new(IDENTITY),
        tls_protocols: Text::new(*random.pick(&["TLSv1.2", "TLSv1.3", "TLSv1.3"])),
        tls_auth_clients: *random.pick(&[TlsAuthClients::No, TlsAuthClients::Yes]),
        tls_session_caching: random.chance(50),
        ..Config::default()
    };
    Current::configured(&config).expect("a certificate and its key")
}

/// A command whose request and reply take many records.
pub(crate) fn long_echo(random: &mut Random) -> Command {
    // The period is a prime, so a part that is out of place changes the text.
    let period: Vec<u8> = (0..251).map(|_| b'a' + random.below(26) as u8).collect();
    let text = period.repeat((LONG_BYTES + random.below(LONG_BYTES / 2)).div_ceil(period.len()));
    Command { words: vec![b"ECHO".to_vec(), text], does: Does::Echoes }
}

/// The client's end of a connection with TLS.
pub(crate) struct Tunnel {
    socket: usize,
    session: Box<Session>,
    /// The client has closed its sending side.
    has_ended: bool,
}

impl Tunnel {
    /// Connects to `tls-port`. `None`: this connection is not to use TLS, or nobody listens.
    pub(crate) fn connect(world: &mut World) -> Option<(usize, Tunnel)> {
        let context = world.tls.get().filter(|_| world.random.chance(CONNECTIONS_PERCENT))?;
        let socket = world.connect_encrypted()?;
        story::note(|| format!("a client connects with TLS: {socket}"));
        Some((socket, Tunnel { socket, session: context.connect("node").expect("a session"), has_ended: false }))
    }

    pub(crate) fn is_handshaking(&self) -> bool {
        self.session.is_handshaking()
    }

    /// Sends what the handshake has due, and `plain` as soon as the handshake allows.
    pub(crate) fn send(&mut self, world: &mut World, plain: &[u8]) {
        if !self.has_ended {
            let mut encrypted = Vec::new();
            self.session.encrypt(plain, &mut encrypted);
            world.client_sends(self.socket, &encrypted);
        }
    }

    /// Replaces the bytes that were read from the socket by the plain text that they complete, and continues the handshake.
    pub(crate) fn decrypt(&mut self, world: &mut World, bytes: &mut Vec<u8>) -> Result<(), String> {
        let (encrypted, socket) = (std::mem::take(bytes), self.socket);
        if self.has_ended && self.is_handshaking() {
            return Ok(());
        }
        self.session.decrypt(&encrypted, bytes).map_err(|why| format!("the client of {socket} cannot decrypt: {why}"))?;
        if !bytes.is_empty() {
            story::note(|| format!("the client of {socket} decrypts: {}", String::from_utf8_lossy(bytes).replace("\r\n", " ")));
        }
        self.send(world, &[]);
        Ok(())
    }

    /// Closes the sending side: with the alert `close_notify`, by closing the socket, or with both.
    pub(crate) fn finish(&mut self, world: &mut World) {
        let (notifies, closes) = *world.random.pick(&[(true, false), (false, true), (true, true)]);
        if notifies {
            world.client_sends(self.socket, &self.session.farewell());
        }
        // Before the keys are agreed, the node need not accept an alert.
        if closes || self.is_handshaking() {
            world.client_ends(self.socket, ClientEnd::Finished);
        }
        self.has_ended = true;
    }
}
