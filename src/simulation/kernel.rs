//! The kernel as the cores of a simulated node see it: sockets, files and wakes.
//!
//! A core's request only records an operation. The simulation decides when it runs, how much of it at a time, and with which
//! result.

use super::disk::{Disk, Inode, inode};
use super::network::Network;
use super::random::Random;
use super::tiering::TierDevice;
use crate::core::tiering::file::{DirectIo, TierFile};
use crate::coroutines::{Wait, pause};
use crate::observe::clock::simulated::now;
use crate::observe::story;
use crate::reactor::{Completion, Errno, Kernel, Received, Token, Wake};
use slab::Slab;
use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::rc::Rc;
use std::time::Duration;

/// Descriptors of simulated sockets begin here: no real one is that high.
const FIRST_FD: RawFd = 1 << 24;
/// The most bytes that one receive delivers.
const RECEIVED_MAX: usize = 8 << 10;
/// The most bytes that a socket buffers for a client that does not read.
pub(crate) const UNREAD_MAX: usize = 64 << 10;

/// Everything outside the node's threads.
pub(crate) struct World {
    /// The port by which other nodes address this one.
    pub port: u16,
    pub random: Random,
    pub disk: Disk,
    pub sockets: Slab<Socket>,
    /// The armed accept: its core and its token.
    accept: Option<(usize, Token)>,
    /// The same for `tls-port`, and the socket that listens there.
    tls_accept: Option<(usize, Token)>,
    pub tls_listener: Option<RawFd>,
    /// The TLS settings of the node and its clients. Empty in a history without TLS.
    pub tls: crate::tls::Current,
    /// Each core's queue of pending completions.
    completions: Vec<VecDeque<Event>>,
    /// File operations in flight.
    operations: Vec<Operation>,
    pub tier: TierDevice,
    /// Replies that clients have read so far, as the history counts them.
    pub answers: usize,
    logs: Vec<CoreLog>,
    /// Connections of the node's [`Peers`](crate::peers::Peers).
    pub network: Network,
}

/// The durability of one core's log.
#[derive(Default)]
struct CoreLog {
    /// The files that the core has written. A history can have thousands, so they are not kept open.
    files: BTreeSet<Inode>,
    /// Number of acknowledged writes that the last completed sync made safe from a power cut.
    safe_answers: usize,
    /// While a ring write is in flight (beside a sync or linked to one), the core buffers later log data. Holds the number of
    /// replies read when that began; `None` otherwise.
    writes_beside: Option<usize>,
}

/// A connection, as both of its ends see it.
#[derive(Default)]
pub(crate) struct Socket {
    /// Bytes that the client has sent and the node has not received.
    pub to_node: VecDeque<u8>,
    /// How the client closed its side: gracefully or with a reset. `None`: it is still open.
    pub client_end: Option<ClientEnd>,
    receive: Option<(usize, Token)>,
    send: Option<Sending>,
    /// What the node has sent and the client has not read.
    pub to_client: Vec<u8>,
    /// The capacity of `to_client`, in bytes.
    pub room: usize,
    /// The node has closed it.
    pub is_closed: bool,
    /// The client has abandoned the socket.
    is_left: bool,
    /// Whether this socket's traffic is left out of the story.
    pub is_quiet: bool,
    /// The client has connected to `tls-port`.
    is_encrypted: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ClientEnd {
    /// The client has closed its sending side.
    Finished,
    /// The client has closed the socket without reading its replies. The node can read what was sent, and then gets the reset.
    Closed,
    /// Like `Closed`, but what the node has not received yet is lost.
    Reset,
}

/// A send in flight, for bytes that did not fit into the socket at once.
struct Sending {
    core: usize,
    token: Token,
    bytes: Vec<u8>,
    done: usize,
}

struct Event {
    token: Token,
    result: Result<usize, Errno>,
    more: bool,
    received: Option<Vec<u8>>,
    bytes: Option<Vec<u8>>,
}

impl Event {
    fn ended(token: Token, result: Result<usize, Errno>) -> Event {
        Event { token, result, more: false, received: None, bytes: None }
    }
}

impl Socket {
    /// Whether a core waits for its input, or it is closed.
    pub(crate) fn is_read(&self) -> bool {
        self.receive.is_some() || self.is_closed
    }

    fn is_reset(&self) -> bool {
        matches!(self.client_end, Some(ClientEnd::Closed | ClientEnd::Reset))
    }

    /// Its bytes as a story shows them. Encrypted bytes differ from run to run, so only their number is shown.
    fn shown(&self, bytes: &[u8]) -> String {
        match self.is_encrypted {
            true => format!("({} encrypted bytes)", bytes.len()),
            false => String::from_utf8_lossy(bytes).replace("\r\n", " "),
        }
    }
}

struct Operation {
    core: usize,
    token: Token,
    /// A descriptor of its own, as the operation may outlive the core's.
    file: File,
    task: Task,
}

enum Task {
    Write {
        bytes: Vec<u8>,
        offset: u64,
        through: bool,
    },
    /// Makes the file's first `bytes` durable, and with them `answers` replies. Data written during the sync may not be covered.
    Sync {
        bytes: u64,
        answers: usize,
    },
}

/// An action that the simulated kernel can take next.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Act {
    Deliver(usize),
    Send(usize),
    Operate(usize),
    Transfer(usize),
}

impl World {
    pub(crate) fn new(seed: u64, port: u16) -> World {
        World {
            port,
            random: Random::new(seed),
            disk: Disk::new(),
            sockets: Slab::new(),
            accept: None,
            tls_accept: None,
            tls_listener: None,
            tls: Default::default(),
            completions: Vec::new(),
            operations: Vec::new(),
            tier: TierDevice::default(),
            answers: 0,
            logs: Vec::new(),
            network: Network::default(),
        }
    }

    /// Resets the per-core state for a node that starts with `cores` cores.
    pub(crate) fn begin(&mut self, cores: usize) {
        self.completions = (0..cores).map(|_| VecDeque::new()).collect();
        (self.logs, self.answers) = ((0..cores).map(|_| CoreLog::default()).collect(), 0);
    }

    /// Number of acknowledged writes that must survive a power cut, without `appendfsync always`.
    pub(crate) fn safe_answers(&self) -> usize {
        let of_core = |(core, log): (usize, &CoreLog)| {
            let is_safe = !self.is_writing(core) && log.files.iter().all(|&file| self.disk.is_safe(file));
            if is_safe { log.writes_beside.unwrap_or(self.answers) } else { log.safe_answers }
        };
        self.logs.iter().enumerate().map(of_core).min().unwrap_or_default()
    }

    /// Restarts the count of replies at zero.
    pub(crate) fn forget_answers(&mut self) {
        self.answers = 0;
        self.logs.iter_mut().for_each(|log| log.safe_answers = 0);
        for operation in &mut self.operations {
            if let Task::Sync { answers, .. } = &mut operation.task {
                *answers = 0;
            }
        }
    }

    /// Number of acknowledged writes that must survive killing the process, without `appendfsync always`.
    pub(crate) fn written_answers(&self) -> usize {
        self.logs.iter().filter_map(|log| log.writes_beside).min().unwrap_or(self.answers)
    }

    fn ring_writes(&mut self, core: usize) {
        self.logs[core].writes_beside.get_or_insert(self.answers);
    }

    fn is_writing(&self, core: usize) -> bool {
        self.operations.iter().any(|operation| operation.core == core && matches!(operation.task, Task::Write { .. }))
    }

    /// Notes that a core writes to a file.
    fn writes(&mut self, core: usize, file: &File) {
        self.logs[core].files.insert(inode(file).expect("an open file"));
    }

    /// Ends the node's process and closes its connections. File writes in flight still complete.
    pub(crate) fn end(&mut self) {
        (self.accept, self.tls_accept) = (None, None);
        self.network = Network::default();
        self.completions.clear();
        self.tier.end();
        for Operation { file, task, .. } in std::mem::take(&mut self.operations) {
            if let Task::Write { bytes, offset, .. } = task {
                let _failed = self.disk.write(&mut self.random, &file, &bytes, offset);
            }
        }
        self.sockets.retain(|_, socket| {
            (socket.is_closed, socket.receive, socket.send) = (true, None, None);
            !socket.is_left
        });
    }

    pub(crate) fn cut_power(&mut self) {
        self.disk.cut_power(&mut self.random);
    }

    pub(crate) fn has_completions(&self, core: usize) -> bool {
        !self.completions[core].is_empty()
    }

    // ---- clients ----

    /// A client connects; `None`: nobody listens.
    pub(crate) fn connect(&mut self) -> Option<usize> {
        Some(self.accepted(self.accept?, Socket::default()))
    }

    /// The same at `tls-port`.
    pub(crate) fn connect_encrypted(&mut self) -> Option<usize> {
        Some(self.accepted(self.tls_accept?, Socket { is_encrypted: true, ..Socket::default() }))
    }

    fn accepted(&mut self, (core, token): (usize, Token), socket: Socket) -> usize {
        let index = self.sockets.insert(Socket { room: UNREAD_MAX, ..socket });
        let fd = (FIRST_FD + index as RawFd) as usize;
        self.completions[core].push_back(Event { more: true, ..Event::ended(token, Ok(fd)) });
        index
    }

    pub(crate) fn client_sends(&mut self, index: usize, bytes: &[u8]) {
        self.sockets[index].to_node.extend(bytes);
    }

    /// The client closes its sending side, or resets the connection.
    pub(crate) fn client_ends(&mut self, index: usize, end: ClientEnd) {
        let socket = &mut self.sockets[index];
        socket.client_end = Some(end);
        if end == ClientEnd::Reset {
            socket.to_node.clear();
        }
    }

    /// Resets the abandoned sockets whose clients had only closed their sending side.
    pub(crate) fn reset_abandoned(&mut self) {
        let abandoned: Vec<usize> = self.sockets.iter().filter(|(_, socket)| socket.is_left).map(|(index, _)| index).collect();
        abandoned.into_iter().for_each(|index| self.client_ends(index, ClientEnd::Reset));
    }

    /// The client abandons the socket, and resets it unless its side is already closed.
    pub(crate) fn client_leaves(&mut self, index: usize) {
        self.sockets[index].is_left = true;
        self.sockets[index].to_client = Vec::new();
        if self.sockets[index].client_end.is_none() {
            self.client_ends(index, ClientEnd::Reset);
        }
        self.forget_socket(index);
    }

    /// The node closes a connection.
    pub(crate) fn node_closes(&mut self, index: usize) {
        self.sockets[index].is_closed = true;
        self.forget_socket(index);
    }

    fn forget_socket(&mut self, index: usize) {
        if self.sockets[index].is_left && self.sockets[index].is_closed {
            self.sockets.remove(index);
        }
    }

    // ---- what may happen next ----

    pub(crate) fn acts(&self, acts: &mut Vec<Act>) {
        for (index, socket) in &self.sockets {
            let has_news = !socket.to_node.is_empty() || socket.client_end.is_some();
            if socket.receive.is_some() && has_news {
                acts.push(Act::Deliver(index));
            }
            let has_room = socket.to_client.len() < socket.room || socket.is_reset();
            if socket.send.is_some() && has_room {
                acts.push(Act::Send(index));
            }
        }
        acts.extend((0..self.operations.len()).map(Act::Operate));
        acts.extend((0..self.tier.len()).map(Act::Transfer));
    }

    pub(crate) fn act(&mut self, act: Act) {
        match act {
            Act::Deliver(index) => self.deliver(index),
            Act::Send(index) => self.go_on_sending(index),
            Act::Operate(index) => self.operate(index),
            Act::Transfer(index) => {
                if let Some((core, token, result, bytes)) = self.tier.carry_out(index, &mut self.random) {
                    self.completions[core].push_back(Event { bytes: Some(bytes), ..Event::ended(token, result) });
                }
            }
        }
    }

    /// Delivers a random prefix of the client's pending bytes or, if none are left, the end of the connection.
    fn deliver(&mut self, index: usize) {
        let socket = &mut self.sockets[index];
        let Some((core, token)) = socket.receive else { return };
        let most = socket.to_node.len().min(RECEIVED_MAX);
        if most == 0 {
            socket.receive = None;
            let result = if socket.is_reset() { Err(Errno(libc::ECONNRESET)) } else { Ok(0) };
            return self.completions[core].push_back(Event::ended(token, result));
        }
        let len = if self.random.chance(70) { most } else { 1 + self.random.below(most) };
        let received: Vec<u8> = socket.to_node.drain(..len).collect();
        let more = !self.random.chance(5);
        if !socket.is_quiet {
            story::note(|| format!("core {core} gets of {index}: {}", socket.shown(&received)));
        }
        if !more {
            socket.receive = None;
        }
        let event = Event { more, received: Some(received), ..Event::ended(token, Ok(len)) };
        self.completions[core].push_back(event);
    }

    fn go_on_sending(&mut self, index: usize) {
        let socket = &mut self.sockets[index];
        let Some(mut sending) = socket.send.take() else { return };
        let (core, token, len) = (sending.core, sending.token, sending.bytes.len());
        if socket.is_reset() {
            let event = Event { bytes: Some(sending.bytes), ..Event::ended(token, Err(Errno(libc::EPIPE))) };
            return self.completions[core].push_back(event);
        }
        let part = (len - sending.done).min(1 + self.random.below(socket.room));
        socket.to_client.extend_from_slice(&sending.bytes[sending.done..sending.done + part]);
        sending.done += part;
        if sending.done < len {
            socket.send = Some(sending);
        } else {
            self.completions[core].push_back(Event { bytes: Some(sending.bytes), ..Event::ended(token, Ok(len)) });
        }
    }

    /// Completes a file operation.
    fn operate(&mut self, index: usize) {
        let Operation { core, token, file, task } = self.operations.swap_remove(index);
        let errno = |error: io::Error| Errno(error.raw_os_error().unwrap_or(libc::EIO));
        let event = match task {
            Task::Sync { bytes, answers } => {
                let synced = self.disk.sync(&file, Some(bytes));
                let log = &mut self.logs[core];
                let own = inode(&file).expect("an open file");
                if synced.is_ok() && log.files.iter().all(|&other| other == own || self.disk.is_safe(other)) {
                    log.safe_answers = answers;
                }
                Event::ended(token, synced.map(|()| 0).map_err(errno))
            }
            Task::Write { bytes, offset, through } => {
                let written = self.disk.write(&mut self.random, &file, &bytes, offset);
                let result = written.and_then(|()| if through { self.disk.sync(&file, None) } else { Ok(()) });
                let result = result.map(|()| bytes.len()).map_err(errno);
                Event { bytes: Some(bytes), ..Event::ended(token, result) }
            }
        };
        self.completions[core].push_back(event);
    }
}

/// One core's simulated [`Kernel`].
pub(crate) struct SimulatedKernel {
    core: usize,
    world: Rc<RefCell<World>>,
    buffers: Slab<Vec<u8>>,
}

impl SimulatedKernel {
    pub(crate) fn new(core: usize, world: Rc<RefCell<World>>) -> Self {
        SimulatedKernel { core, world, buffers: Slab::new() }
    }

    fn begin(&mut self, file: &File, token: Token, task: Task) {
        self.world.borrow_mut().writes(self.core, file);
        let file = file.try_clone().expect("a descriptor");
        self.world.borrow_mut().operations.push(Operation { core: self.core, token, file, task });
    }
}

fn index_of(fd: RawFd) -> usize {
    (fd - FIRST_FD) as usize
}

impl Kernel for SimulatedKernel {
    fn accept(&mut self, listener: RawFd, token: Token) {
        let world = &mut *self.world.borrow_mut();
        let accept = if world.tls_listener == Some(listener) { &mut world.tls_accept } else { &mut world.accept };
        *accept = Some((self.core, token));
    }

    fn set_up_accepted(&mut self, _: RawFd, _: u32) -> io::Result<()> {
        Ok(())
    }

    fn recv(&mut self, fd: RawFd, token: Token) {
        let armed = self.world.borrow_mut().sockets[index_of(fd)].receive.replace((self.core, token));
        assert!(armed.is_none(), "one receive for each connection at a time");
    }

    fn send_now(&mut self, fd: RawFd, bytes: &[u8]) -> usize {
        let World { sockets, random, .. } = &mut *self.world.borrow_mut();
        let socket = &mut sockets[index_of(fd)];
        assert!(socket.send.is_none(), "what is being sent is not overtaken");
        if socket.is_reset() {
            return 0;
        }
        let room = bytes.len().min(socket.room.saturating_sub(socket.to_client.len()));
        let taken = if random.chance(95) { room } else { random.up_to(room) };
        socket.to_client.extend_from_slice(&bytes[..taken]);
        if !socket.is_quiet {
            story::note(|| format!("answers {}: {}", index_of(fd), socket.shown(&bytes[..taken])));
        }
        taken
    }

    fn send(&mut self, fd: RawFd, bytes: Vec<u8>, done: usize, token: Token) {
        let sending = Sending { core: self.core, token, bytes, done };
        self.world.borrow_mut().sockets[index_of(fd)].send = Some(sending);
    }

    fn write_now(&mut self, file: &File, bytes: &kvshard::rope::Rope, offset: u64) -> io::Result<()> {
        let mut world = self.world.borrow_mut();
        world.writes(self.core, file);
        let World { disk, random, .. } = &mut *world;
        disk.write(random, file, &bytes.clone().into_vec(), offset)
    }

    fn write(&mut self, file: &std::sync::Arc<File>, bytes: Vec<u8>, offset: u64, token: Token) {
        self.world.borrow_mut().ring_writes(self.core);
        self.begin(file, token, Task::Write { bytes, offset, through: false });
    }

    fn transfer(&mut self, file: &std::sync::Arc<TierFile>, io: DirectIo, token: Token) {
        self.world.borrow_mut().tier.begin(self.core, token, file.clone(), io);
    }

    fn write_through(&mut self, file: &std::sync::Arc<File>, bytes: Vec<u8>, offset: u64, token: Token) {
        self.world.borrow_mut().ring_writes(self.core);
        self.begin(file, token, Task::Write { bytes, offset, through: true });
    }

    fn sync(&mut self, file: &std::sync::Arc<File>, token: Token) {
        let bytes = file.metadata().expect("an open file").len();
        let answers = self.world.borrow().answers;
        self.begin(file, token, Task::Sync { bytes, answers });
    }

    fn cancel(&mut self, token: Token) {
        let World { sockets, completions, .. } = &mut *self.world.borrow_mut();
        for (_, socket) in sockets {
            if socket.receive.take_if(|receive| *receive == (self.core, token)).is_some() {
                completions[self.core].push_back(Event::ended(token, Err(Errno::CANCELED)));
            }
        }
    }

    fn close(&mut self, fd: RawFd) {
        let mut world = self.world.borrow_mut();
        let World { sockets, completions, .. } = &mut *world;
        let socket = &mut sockets[index_of(fd)];
        assert!(!std::mem::replace(&mut socket.is_closed, true), "a connection is closed once");
        if let Some((core, token)) = socket.receive.take() {
            completions[core].push_back(Event::ended(token, Err(Errno::CANCELED)));
        }
        if let Some(Sending { core, token, bytes, .. }) = socket.send.take() {
            completions[core].push_back(Event { bytes: Some(bytes), ..Event::ended(token, Err(Errno::CANCELED)) });
        }
        world.forget_socket(index_of(fd));
    }

    fn give_away(&mut self, fd: RawFd) -> OwnedFd {
        let socket = OwnedFd::from(File::open("/dev/null").expect("a descriptor"));
        self.world.borrow_mut().network.given_away.push((socket.as_raw_fd(), index_of(fd)));
        socket
    }

    fn wake(&mut self, target: &Wake) {
        target.wake_from_outside();
    }

    fn submit(&mut self) {
        pause(Wait::Turn);
    }

    fn submit_and_coalesce(&mut self, timeout: Option<Duration>, _completions: u32, _within: Duration) -> io::Result<()> {
        let is_writing = self.world.borrow().is_writing(self.core) || self.world.borrow().has_completions(self.core);
        if !is_writing {
            self.world.borrow_mut().logs[self.core].writes_beside = None;
        }
        let sleeps = timeout != Some(Duration::ZERO) && !self.world.borrow().has_completions(self.core);
        pause(if sleeps { Wait::Kernel(timeout.map(|timeout| now() + timeout)) } else { Wait::Turn });
        Ok(())
    }

    fn next_completion(&mut self) -> Option<Completion> {
        let event = self.world.borrow_mut().completions[self.core].pop_front()?;
        let Event { token, result, more, received, bytes } = event;
        let received = received.map(|received| {
            let len = received.len() as u32;
            Received::simulated(self.buffers.insert(received) as u16, len)
        });
        Some(Completion { token, result, more, received, bytes })
    }

    fn bytes(&self, received: &Received) -> &[u8] {
        &self.buffers[usize::from(received.id())]
    }

    fn recycle(&mut self, received: Received) {
        self.buffers.remove(usize::from(received.id()));
    }
}
