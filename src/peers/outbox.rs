//! A [`Transport`] that any thread can use. It writes to the sockets of replication as far as they take bytes at once, reads those that are
//! [lent](super::lending), and keeps all other calls for the executor's [`Sockets`](super::sockets::Sockets).

use super::transport::{Post, Purpose, Transport};
use super::wire::Wire;
use crate::observe::clock::Moment;
use crate::tls::Session;
use kvmachine::Address;
use kvreplication::backlog::Chunk;
use kvshard::keyspace::ClientId;
use rustix::event::{Timespec, epoll};
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, IoSlice};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

/// Chunks that are sent with one system call.
const GATHERED_MAX: usize = 256;
/// A lent connection that has this many bytes at once is recalled: the thread then reads it while the core does other work.
const LENT_BYTES_MAX: usize = 16 << 10;
/// How long a connection is not lent again after a recall.
const RECALL_PAUSE: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Outbox {
    calls: Vec<(ClientId, Call)>,
    /// The connections of replication.
    direct: BTreeMap<ClientId, DirectSocket>,
    /// An epoll instance with the connections that are lent. `None` until one is needed.
    lent: Option<Arc<OwnedFd>>,
    buffer: Vec<u8>,
}

enum Call {
    Connect(Address, Purpose),
    Adopt(OwnedFd, Option<Box<Session>>),
    Post(Post),
    ShutDown,
    Reset,
    Recall,
}

#[derive(Default)]
struct DirectSocket {
    /// The socket; `None` until the executor has opened or adopted it.
    wire: Option<Arc<Wire>>,
    is_lent: bool,
    recalled_at: Option<Moment>,
    /// Bytes to be sent, which follow this connection's entries in [`Outbox::calls`].
    chunks: VecDeque<Chunk>,
    /// Bytes that were left to the executor, and that it has not sent yet. No chunk may overtake them.
    passed_bytes: u64,
}

impl Outbox {
    /// Makes the calls on `sockets`. Returns the connections that could not be adopted.
    pub(super) fn pass_on(&mut self, sockets: &mut impl Transport) -> Vec<ClientId> {
        for (connection, direct) in &mut self.direct {
            direct.pass_chunks(*connection, &mut self.calls);
        }
        let mut failed = Vec::new();
        for (connection, call) in self.calls.drain(..) {
            match call {
                Call::Connect(to, purpose) => sockets.connect(connection, &to, purpose),
                Call::Adopt(socket, tls) => failed.extend(sockets.adopt(connection, socket, tls).err().map(|_| connection)),
                Call::Post(post) => sockets.post(connection, post),
                Call::ShutDown => sockets.shut_down(connection),
                Call::Reset => sockets.reset(connection),
                Call::Recall => sockets.recall(connection),
            }
        }
        failed
    }

    pub(super) fn note_opened(&mut self, connection: ClientId, wire: &Arc<Wire>) {
        if let Some(direct) = self.direct.get_mut(&connection) {
            direct.wire = Some(wire.clone());
        }
    }

    /// A descriptor that becomes readable when a lent connection does. `None`: the process has none left.
    pub(super) fn readiness(&mut self) -> Option<Arc<OwnedFd>> {
        if self.lent.is_none() {
            self.lent = epoll::create(epoll::CreateFlags::CLOEXEC).ok().map(Arc::new);
        }
        self.lent.clone()
    }

    /// Takes the reading of a connection from the executor. Returns false if the executor keeps reading it.
    pub(super) fn lend(&mut self, connection: ClientId) -> bool {
        let Some((lent, direct)) = self.lent.as_ref().zip(self.direct.get_mut(&connection)) else { return false };
        let add =
            |wire: &Arc<Wire>| epoll::add(lent, &wire.socket, epoll::EventData::new_u64(connection.0), epoll::EventFlags::IN);
        direct.is_lent = direct.recalled_at.is_none_or(|at| at.elapsed() >= RECALL_PAUSE)
            && direct.wire.as_ref().is_some_and(|wire| add(wire).is_ok());
        direct.is_lent
    }

    /// Reads a lent connection without waiting; `None`: it has no bytes. At the connection's end, or if the read fills the
    /// buffer, recalls it to the executor.
    fn receive(&mut self, connection: ClientId) -> Option<Result<Vec<u8>, String>> {
        let direct = self.direct.get_mut(&connection)?;
        let wire = direct.wire.as_ref()?;
        self.buffer.resize(LENT_BYTES_MAX, 0);
        let len = match wire.receive_now(&mut self.buffer) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return None,
            read => read.unwrap_or(0),
        };
        let received = wire.decrypt(&self.buffer[..len]).map(Vec::from);
        direct.chunks.extend(wire.has_output().then(|| Vec::new().into()));
        if len == 0 || len == LENT_BYTES_MAX {
            self.recall(connection);
        }
        Some(received).filter(|received| !received.as_ref().is_ok_and(Vec::is_empty))
    }

    /// Notes that the executor has sent `bytes`.
    pub(super) fn note_sent(&mut self, connection: ClientId, bytes: u64) {
        if let Some(direct) = self.direct.get_mut(&connection) {
            direct.passed_bytes -= bytes;
        }
    }

    /// Leaves a connection to the executor, with what was posted to it.
    pub(super) fn give_up(&mut self, connection: ClientId) {
        self.recall(connection);
        if let Some(mut direct) = self.direct.remove(&connection) {
            direct.pass_chunks(connection, &mut self.calls);
        }
    }
}

impl Transport for Outbox {
    fn connect(&mut self, connection: ClientId, to: &Address, purpose: Purpose) {
        if matches!(purpose, Purpose::Replication) {
            self.direct.insert(connection, DirectSocket::default());
        }
        self.calls.push((connection, Call::Connect(to.clone(), purpose)));
    }

    fn adopt(&mut self, connection: ClientId, socket: OwnedFd, tls: Option<Box<Session>>) -> io::Result<()> {
        self.direct.insert(connection, DirectSocket::default());
        self.calls.push((connection, Call::Adopt(socket, tls)));
        Ok(())
    }

    fn post(&mut self, connection: ClientId, post: Post) {
        match (self.direct.get_mut(&connection), &post) {
            (Some(direct), Post::Bytes(chunk)) => return direct.chunks.push_back(chunk.clone()),
            (Some(direct), Post::File { range, .. }) => {
                direct.pass_chunks(connection, &mut self.calls);
                direct.passed_bytes += range.end - range.start;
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
        let sent = self.direct.iter_mut().map(|(connection, direct)| (*connection, direct.send()));
        sent.filter(|(_, bytes)| *bytes > 0).collect()
    }

    fn is_flushed(&self) -> bool {
        self.calls.is_empty() && self.direct.values().all(|direct| direct.chunks.is_empty())
    }

    fn receive_lent(&mut self) -> Vec<(ClientId, Result<Vec<u8>, String>)> {
        let mut ready = Vec::with_capacity(self.direct.len());
        if let Some(lent) = self.lent.as_ref().filter(|_| self.direct.values().any(|direct| direct.is_lent)) {
            let _then_at_next_tick = epoll::wait(lent, rustix::buffer::spare_capacity(&mut ready), Some(&Timespec::default()));
        }
        let connections = ready.into_iter().map(|event| ClientId(event.data.u64()));
        connections.filter_map(|connection| Some((connection, self.receive(connection)?))).collect()
    }

    fn is_lent(&self, connection: ClientId) -> bool {
        self.direct.get(&connection).is_some_and(|direct| direct.is_lent)
    }

    fn recall(&mut self, connection: ClientId) {
        if let Some(direct) = self.direct.get_mut(&connection).filter(|direct| direct.is_lent)
            && let Some((lent, wire)) = self.lent.as_ref().zip(direct.wire.as_ref())
        {
            let _it_was_added = epoll::delete(lent, &wire.socket);
            direct.is_lent = false;
            direct.recalled_at = Some(Moment::now());
            self.calls.push((connection, Call::Recall));
        }
    }
}

impl DirectSocket {
    /// Returns how many bytes the socket has taken. An error is left to the executor's next write.
    fn send(&mut self) -> u64 {
        let Some(wire) = self.wire.as_ref().filter(|_| self.passed_bytes == 0 && !self.chunks.is_empty()) else { return 0 };
        let slices: Vec<_> = self.chunks.iter().take(GATHERED_MAX).map(|chunk| IoSlice::new(chunk)).collect();
        let sent = wire.send_now(&slices);
        let mut left = sent;
        while let Some(whole) = self.chunks.front().filter(|chunk| chunk.len() <= left) {
            left -= whole.len();
            self.chunks.pop_front();
        }
        if let Some(begun) = self.chunks.front_mut() {
            begun.advance(left);
        }
        // If TLS has output left, an empty chunk makes the executor send it.
        self.chunks.extend(wire.has_output().then(|| Vec::new().into()));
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
        let socket = OwnedFd::from(near);
        let wire = Wire::new(socket.try_clone().expect("a descriptor").into(), None);
        outbox.adopt(replica, socket, None).expect("adopted");
        outbox.note_opened(replica, &Arc::new(wire));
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
