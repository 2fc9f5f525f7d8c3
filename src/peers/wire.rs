//! A connection's socket and its TLS session, which the executor's tasks and a [relaying](super::relay) core use in turn.

use crate::tls::Session;
use socket2::Socket;
use std::borrow::Cow;
use std::io::{self, IoSlice};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// More than this is left to the executor, which encrypts it piece by piece.
const ENCRYPTED_BYTES_MAX: usize = 128 << 10;

pub(crate) struct Wire {
    pub socket: Socket,
    tls: Option<Mutex<Tls>>,
}

struct Tls {
    session: Box<Session>,
    /// Records that the socket has not taken. They precede all others.
    unsent: Vec<u8>,
    /// The executor has records that it has not sent yet.
    is_writing: bool,
}

impl Wire {
    pub(super) fn new(socket: Socket, session: Option<Box<Session>>) -> Wire {
        Wire { socket, tls: session.map(|session| Mutex::new(Tls { session, unsent: Vec::new(), is_writing: false })) }
    }

    fn tls(&self) -> Option<MutexGuard<'_, Tls>> {
        self.tls.as_ref().map(|tls| tls.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(super) fn is_encrypted(&self) -> bool {
        self.tls.is_some()
    }

    /// The protocol's bytes that `received` completes. An error is a fault of TLS.
    pub(super) fn decrypt<'a>(&self, received: &'a [u8]) -> Result<Cow<'a, [u8]>, String> {
        let Some(mut tls) = self.tls() else { return Ok(received.into()) };
        let mut plain = Vec::new();
        tls.session.decrypt(received, &mut plain)?;
        Ok(plain.into())
    }

    /// Whether something is to be sent even without further bytes of the protocol.
    pub(super) fn has_output(&self) -> bool {
        self.tls().is_some_and(|tls| !tls.unsent.is_empty() || tls.session.has_output())
    }

    /// What the executor has to send for `plain`. [`Wire::send_now`] sends nothing until [`Wire::end_write`].
    pub(super) fn begin_write<'a>(&self, plain: &'a [u8]) -> Cow<'a, [u8]> {
        let Some(mut tls) = self.tls() else { return plain.into() };
        tls.is_writing = true;
        let mut records = std::mem::take(&mut tls.unsent);
        tls.session.encrypt(plain, &mut records);
        records.into()
    }

    pub(super) fn end_write(&self) {
        if let Some(mut tls) = self.tls() {
            tls.is_writing = false;
        }
    }

    /// The last bytes, which tell the other side of an encrypted connection that it has got everything.
    pub(super) fn farewell(&self) -> Vec<u8> {
        self.tls().map(|mut tls| [std::mem::take(&mut tls.unsent), tls.session.farewell()].concat()).unwrap_or_default()
    }

    /// Sends what the socket takes at once, and returns how many bytes of `parts` that is. An encrypted connection takes all or none,
    /// and may then have [output](Wire::has_output) left. An error is left to the executor's next write.
    pub(super) fn send_now(&self, parts: &[IoSlice<'_>]) -> usize {
        let send = |parts: &[IoSlice<'_>]| {
            self.socket.send_vectored_with_flags(parts, libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL).unwrap_or(0)
        };
        let Some(mut tls) = self.tls() else { return send(parts) };
        let len = parts.iter().map(|part| part.len()).sum();
        if tls.is_writing || !tls.unsent.is_empty() || len > ENCRYPTED_BYTES_MAX {
            return 0;
        }
        let mut records = Vec::new();
        tls.session.encrypt(&Vec::from_iter(parts.iter().map(|part| &**part)).concat(), &mut records);
        tls.unsent = records.split_off(send(&[IoSlice::new(&records)]));
        len
    }

    /// Reads what has arrived, and returns its length; 0 at the connection's end.
    pub(super) fn receive_now(&self, buffer: &mut [u8]) -> io::Result<usize> {
        Ok(rustix::net::recv(&self.socket, buffer, rustix::net::RecvFlags::DONTWAIT)?.0)
    }
}
