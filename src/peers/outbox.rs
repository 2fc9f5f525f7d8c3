//! A [`Transport`] that any thread can use. It writes to replicas' sockets as far as they take bytes at once, and keeps all other calls
//! for the executor's [`Sockets`](super::sockets::Sockets).

use super::transport::{Post, Purpose, Transport};
use crate::tls::Session;
use kvmachine::Address;
use kvreplication::backlog::Chunk;
use kvshard::keyspace::ClientId;
use socket2::Socket;
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, IoSlice};
use std::os::fd::OwnedFd;

/// Chunks that are sent with one system call.
const GATHERED_MAX: usize = 256;

#[derive(Default)]
pub(super) struct Outbox {
    calls: Vec<(ClientId, Call)>,
    /// The adopted connections without TLS.
    plain: BTreeMap<ClientId, PlainSocket>,
}

enum Call {
    Connect(Address, Purpose),
    Adopt(OwnedFd, Option<Box<Session>>),
    Post(Post),
    ShutDown,
    Reset,
}

struct PlainSocket {
    socket: Socket,
    /// They follow this connection's `calls`.
    chunks: VecDeque<Chunk>,
    /// Bytes that were left to the executor, and that it has not sent yet. No chunk may overtake them.
    passed_bytes: u64,
}

impl Outbox {
    /// Makes the calls on `sockets`. Returns the connections that could not be adopted.
    pub(super) fn pass_on(&mut self, sockets: &mut impl Transport) -> Vec<ClientId> {
        for (connection, plain) in &mut self.plain {
            plain.pass_chunks(*connection, &mut self.calls);
        }
        let mut failed = Vec::new();
        for (connection, call) in self.calls.drain(..) {
            match call {
                Call::Connect(to, purpose) => sockets.connect(connection, &to, purpose),
                Call::Adopt(socket, tls) => failed.extend(sockets.adopt(connection, socket, tls).err().map(|_| connection)),
                Call::Post(post) => sockets.post(connection, post),
                Call::ShutDown => sockets.shut_down(connection),
                Call::Reset => sockets.reset(connection),
            }
        }
        failed
    }

    /// Notes that the executor has sent `bytes`.
    pub(super) fn note_sent(&mut self, connection: ClientId, bytes: u64) {
        if let Some(plain) = self.plain.get_mut(&connection) {
            plain.passed_bytes -= bytes;
        }
    }

    /// Leaves a connection to the executor, with what was posted to it.
    pub(super) fn give_up(&mut self, connection: ClientId) {
        if let Some(mut plain) = self.plain.remove(&connection) {
            plain.pass_chunks(connection, &mut self.calls);
        }
    }
}

impl Transport for Outbox {
    fn connect(&mut self, connection: ClientId, to: &Address, purpose: Purpose) {
        self.calls.push((connection, Call::Connect(to.clone(), purpose)));
    }

    fn adopt(&mut self, connection: ClientId, socket: OwnedFd, tls: Option<Box<Session>>) -> io::Result<()> {
        if tls.is_none() {
            let plain = PlainSocket { socket: socket.try_clone()?.into(), chunks: VecDeque::new(), passed_bytes: 0 };
            self.plain.insert(connection, plain);
        }
        self.calls.push((connection, Call::Adopt(socket, tls)));
        Ok(())
    }

    fn post(&mut self, connection: ClientId, post: Post) {
        match (self.plain.get_mut(&connection), &post) {
            (Some(plain), Post::Bytes(chunk)) => return plain.chunks.push_back(chunk.clone()),
            (Some(plain), Post::File { range, .. }) => {
                plain.pass_chunks(connection, &mut self.calls);
                plain.passed_bytes += range.end - range.start;
            }
            (Some(_), Post::End) => self.give_up(connection),
            (None, _) => {}
        }
        self.calls.push((connection, Call::Post(post)));
    }

    fn shut_down(&mut self, connection: ClientId) {
        self.give_up(connection);
        self.calls.push((connection, Call::ShutDown));
    }

    fn reset(&mut self, connection: ClientId) {
        self.give_up(connection);
        self.calls.push((connection, Call::Reset));
    }

    fn flush(&mut self) -> Vec<(ClientId, u64)> {
        let sent = self.plain.iter_mut().map(|(connection, plain)| (*connection, plain.send()));
        sent.filter(|(_, bytes)| *bytes > 0).collect()
    }

    fn is_flushed(&self) -> bool {
        self.calls.is_empty() && self.plain.values().all(|plain| plain.chunks.is_empty())
    }
}

impl PlainSocket {
    /// Returns how many bytes the socket has taken. An error is left to the executor's next write.
    fn send(&mut self) -> u64 {
        if self.passed_bytes > 0 || self.chunks.is_empty() {
            return 0;
        }
        let slices: Vec<_> = self.chunks.iter().take(GATHERED_MAX).map(|chunk| IoSlice::new(chunk)).collect();
        let sent = self.socket.send_vectored_with_flags(&slices, libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL).unwrap_or(0);
        let mut left = sent;
        while let Some(whole) = self.chunks.front().filter(|chunk| chunk.len() <= left) {
            left -= whole.len();
            self.chunks.pop_front();
        }
        if let Some(begun) = self.chunks.front_mut() {
            begun.advance(left);
        }
        sent as u64
    }

    fn pass_chunks(&mut self, connection: ClientId, calls: &mut Vec<(ClientId, Call)>) {
        for chunk in self.chunks.drain(..) {
            self.passed_bytes += chunk.len() as u64;
            calls.push((connection, Call::Post(Post::Bytes(chunk))));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::tests::Asked;
    use std::io::Read;
    use std::os::unix::net::UnixStream;

    #[test]
    fn what_a_full_socket_has_refused_is_not_overtaken() {
        let replica = ClientId(7);
        let (near, mut far) = UnixStream::pair().expect("a pair of sockets");
        let mut outbox = Outbox::default();
        let mut executor = Asked::default();
        outbox.adopt(replica, near.into(), None).expect("a descriptor");
        let stream = Vec::from_iter((0..8 << 20).map(|at| (at % 251) as u8));
        for part in stream.chunks(100_000) {
            outbox.post(replica, Post::Bytes(part.to_vec().into()));
        }
        let sent = outbox.flush()[0].1 as usize;
        assert!(!outbox.is_flushed());
        outbox.pass_on(&mut executor);
        let mut received = vec![0; sent];
        far.read_exact(&mut received).expect("the bytes that were sent");
        assert!([&received[..], &executor.posted[&replica]].concat() == stream);

        outbox.post(replica, Post::Bytes(b"next".to_vec().into()));
        assert_eq!(outbox.flush(), []);
        outbox.note_sent(replica, (stream.len() - sent) as u64);
        assert_eq!(outbox.flush(), [(replica, 4)]);
        assert!(outbox.is_flushed());
    }
}
