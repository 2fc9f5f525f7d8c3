//! One io_uring, owned by the thread of one core.
//!
//! Owns: the queues shared with the kernel, all memory that the kernel reads or writes for an operation, and the choice between
//! an operation's variants according to [`Features`]. Refuses to know: what a completion means to a connection.
//!
//! Invariants:
//! - Memory lent to the kernel (buffers, output, the wake counter) is owned by the ring until the operation has ended;
//!   dropping the ring ends the operations first, and leaks the memory if the kernel does not let go of it.
//! - No operation is lost: a full submission queue is submitted, a full completion queue is emptied into `spilled`.
//! - A descriptor given to [`Ring::close`] is not used by the ring afterwards, so its number may be used anew.
//!
//! User data of completions: a caller's [`Token`], or, with a kind above [`Token::KIND_MAX`], one of the ring's own.
//!
//! Costs: an operation is one 64-byte entry. A turn enters the ring once to send replies, and once more unless there is nothing to
//! submit and nothing to wait for.

use std::collections::VecDeque;
use std::io;
use std::marker::PhantomData;
use std::mem::ManuallyDrop;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::time::Duration;

use crate::core::tiering::file::{DirectIo, window};
use io_uring::types::{CancelBuilder, Fd, FsyncFlags};
use io_uring::{EnterFlags, IoUring, cqueue, opcode, squeue};
use slab::Slab;

use super::buffers::{BufferPool, Received};
use super::enter::{Patience, RegisteredFd, demand_exact_timers, enter, passes};
use super::features::{Features, SetupError};
use super::syscalls::{SEND_NOW, receive_now, send_now};
use super::wake::Wake;
use super::{Completion, Errno, Output, Token};

/// The sizes of a ring; all but `buffer_bytes` are powers of two.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// Operations queued between two system calls.
    pub submissions: u32,
    /// Size of the shared completion queue. The kernel keeps any overflow internally, which is slower.
    pub completions: u32,
    pub buffers: u16,
    pub buffer_bytes: u32,
}

impl Default for Limits {
    fn default() -> Self {
        Self { submissions: 1024, completions: 4096, buffers: 128, buffer_bytes: 8 << 10 }
    }
}

/// The one group of receive buffers.
pub(super) const BUFFER_GROUP: u16 = 0;
/// The largest piece of output one operation carries; more is sent in several.
const SEND_BYTES_MAX: usize = 1 << 30;
/// How many times dropping the ring waits for operations to end, and how long each time.
const DRAIN_TURNS: u32 = 50;
const DRAIN_WAIT: Duration = Duration::from_millis(10);

/// Kinds of user data above [`Token::KIND_MAX`].
mod kind {
    /// An operation whose completion is discarded.
    pub(crate) const IGNORED: u8 = 0xF0;
    /// The low half is an index into `flights`.
    pub(crate) const FLIGHT: u8 = 0xF1;
    /// Another ring has woken this one.
    pub(crate) const WOKEN: u8 = 0xF2;
    /// Someone has written to this ring's eventfd.
    pub(crate) const EVENTFD: u8 = 0xF3;
    /// The result of waking another ring; the low half is an index into `peers`.
    pub(crate) const PEER: u8 = 0xF4;
    /// A send that does not wait; the low half is an index into the outputs of [`Ring::send_all_now`](super::Ring::send_all_now).
    pub(crate) const SENT_NOW: u8 = 0xF5;
}

const fn user_data(kind: u8, index: u32) -> u64 {
    (kind as u64) << 56 | index as u64
}

/// An operation in flight for which the ring keeps more state than a token.
struct Flight {
    token: Token,
    fd: RawFd,
    /// The operation was cancelled or its descriptor closed, so it must not be resubmitted.
    ending: bool,
    task: Task,
}

enum Task {
    /// Writes `bytes` to `sink`. The first `done` bytes are already written.
    Out { bytes: Vec<u8>, done: usize, sink: Sink },
    /// Receives into this buffer.
    In(Vec<u8>),
    /// Reads or writes a part of this buffer, in one step.
    Direct(Vec<u8>),
    /// Waits until the socket is readable.
    Readable,
}

/// The destination of output: a socket, or a file in which the first byte goes to `offset`.
#[derive(Clone, Copy)]
enum Sink {
    Socket,
    File {
        offset: u64,
    },
    /// A file, with a sync linked to each write. `written` holds the write's result while its sync is in flight.
    Disk {
        offset: u64,
        written: Option<Result<usize, Errno>>,
    },
}

pub(crate) struct Ring {
    // `drop` first waits for all operations and frees their memory. The fields are dropped afterwards: the registration, then the
    // ring.
    registered: Option<RegisteredFd>,
    uring: IoUring,
    features: Features,
    pool: ManuallyDrop<BufferPool>,
    flights: ManuallyDrop<Slab<Flight>>,
    /// The token of the last [`Ring::recv`] on each open socket, which may still be armed.
    receives: hashbrown::HashMap<RawFd, Token>,
    /// The buffer into which the kernel reads the eventfd's counter.
    wake_counter: ManuallyDrop<Box<[u8; 8]>>,
    /// Operations whose last completion is still to come.
    armed: usize,
    /// Sends and writes queued since the last wait. They usually complete during submission, so a wait for new events must not
    /// count their completions.
    sends_queued: u32,
    /// Completions taken out of the shared queue to make room, or to reach later ones.
    spilled: VecDeque<cqueue::Entry>,
    wake: Wake,
    woken: bool,
    /// The rings this one has woken.
    peers: Vec<Wake>,
    /// The ring belongs to its thread: the kernel enforces it with `single_issuer`.
    _not_send: PhantomData<*const ()>,
}

impl Ring {
    /// A ring for the calling thread.
    pub(crate) fn new(features: &Features) -> Result<Self, SetupError> {
        Self::with_limits(features, Limits::default())
    }

    pub(crate) fn with_limits(features: &Features, limits: Limits) -> Result<Self, SetupError> {
        assert!(features.consistent(), "features come from a probe");
        demand_exact_timers();
        let uring = features
            .builder()
            .setup_cqsize(limits.completions)
            .dontfork()
            .build(limits.submissions)
            .map_err(SetupError::from_setup)?;
        let pool = BufferPool::new(limits.buffers, limits.buffer_bytes, features.buffer_ring).map_err(SetupError::from_setup)?;
        if let Some((address, entries)) = pool.shared_ring() {
            // SAFETY: the mapping at `address` holds `entries` entries. `drop` frees the pool only when no receive is armed,
            // after unregistering it.
            unsafe { uring.submitter().register_buf_ring_with_flags(address, entries, BUFFER_GROUP, 0) }
                .map_err(SetupError::from_setup)?;
        }
        // A thread's table of registered rings may be full; the ring works without.
        let registered = features.registered_ring_fd.then(|| RegisteredFd::new(uring.as_raw_fd()).ok()).flatten();
        let wake = Wake::new(Some(uring.as_raw_fd())).map_err(SetupError::Other)?;
        let mut ring = Self {
            uring,
            registered,
            features: *features,
            pool: ManuallyDrop::new(pool),
            flights: ManuallyDrop::new(Slab::new()),
            receives: Default::default(),
            wake_counter: ManuallyDrop::new(Box::new([0; 8])),
            armed: 0,
            sends_queued: 0,
            spilled: VecDeque::new(),
            wake,
            woken: false,
            peers: Vec::new(),
            _not_send: PhantomData,
        };
        ring.arm_eventfd();
        Ok(ring)
    }

    /// Accepts connections on a listening socket, which must be in blocking mode. Completes with a descriptor (close
    /// on exec, blocking mode), and goes on as long as `more`.
    pub(crate) fn accept(&mut self, fd: RawFd, token: Token) {
        let flags = libc::SOCK_CLOEXEC;
        let entry = if self.features.multishot_accept {
            opcode::AcceptMulti::new(Fd(fd)).flags(flags).build()
        } else {
            opcode::Accept::new(Fd(fd), std::ptr::null_mut(), std::ptr::null_mut()).flags(flags).build()
        };
        self.arm(entry.user_data(token.0));
    }

    /// See [`Kernel::watch`](super::Kernel::watch). Every kernel with multishot accepts has multishot polls.
    pub(crate) fn watch(&mut self, fd: RawFd, token: Token) -> bool {
        if self.features.multishot_accept {
            self.arm(opcode::PollAdd::new(Fd(fd), libc::POLLIN as u32).multi(true).build().user_data(token.0));
        }
        self.features.multishot_accept
    }

    /// Receives into the ring's buffers, from a socket in blocking mode. Completes with [`Completion::received`], goes
    /// on as long as `more`, and ends with [`Errno::NOBUFS`] if all buffers are out.
    pub(crate) fn recv(&mut self, fd: RawFd, token: Token) {
        self.receives.insert(fd, token);
        if self.features.multishot_recv {
            self.arm(opcode::RecvMulti::new(Fd(fd), BUFFER_GROUP).build().user_data(token.0));
        } else if self.features.buffer_ring {
            let entry = opcode::Recv::new(Fd(fd), std::ptr::null_mut(), self.pool.buffer_bytes())
                .buf_group(BUFFER_GROUP)
                .build()
                .flags(squeue::Flags::BUFFER_SELECT);
            self.arm(entry.user_data(token.0));
        } else {
            let index = self.fly(fd, token, Task::Readable);
            self.arm_readable(index, fd);
        }
    }

    /// Receives once, at most `bytes_max`, and takes none of the ring's buffers. Completes with [`Completion::bytes`].
    pub(crate) fn recv_once(&mut self, fd: RawFd, bytes_max: u32, token: Token) {
        let mut bytes = vec![0; bytes_max as usize];
        let entry = opcode::Recv::new(Fd(fd), bytes.as_mut_ptr(), bytes_max).build();
        let index = self.fly(fd, token, Task::In(bytes));
        self.arm(entry.user_data(user_data(kind::FLIGHT, index as u32)));
    }

    /// Sends all of `bytes` but the first `done`, in as many steps as the socket needs. Each step completes with `more`, and the
    /// last gives `bytes` back. One send per socket at a time, since a second could overtake the rest of the first.
    pub(crate) fn send(&mut self, fd: RawFd, bytes: Vec<u8>, done: usize, token: Token) {
        debug_assert!(done < bytes.len());
        let index = self.fly(fd, token, Task::Out { bytes, done, sink: Sink::Socket });
        self.arm_out(index);
    }

    /// Does [`send_now`] for several sockets with one system call, and sets each [`Output::done`].
    pub(crate) fn send_all_now(&mut self, outputs: &mut [Output]) {
        if let [only] = outputs {
            only.done = send_now(only.fd, &only.bytes);
            return;
        }
        for (index, Output { fd, bytes, .. }) in outputs.iter().enumerate() {
            let entry = opcode::Send::new(Fd(*fd), bytes.as_ptr(), bytes.len().min(SEND_BYTES_MAX) as u32);
            self.push(&entry.flags(SEND_NOW).build().user_data(user_data(kind::SENT_NOW, index as u32)));
        }
        self.submit();
        // The bytes are only borrowed, so every send must have ended on return. They normally end while they are submitted.
        let mut due = outputs.len();
        loop {
            self.spilled.extend(self.uring.completion());
            self.spilled.retain(|entry| {
                let is_other = (entry.user_data() >> 56) as u8 != kind::SENT_NOW;
                if !is_other {
                    outputs[entry.user_data() as u32 as usize].done = outcome(entry.result()).unwrap_or(0);
                    due -= 1;
                }
                is_other
            });
            if due == 0 {
                return;
            }
            self.free_memory();
            let _ = self.enter(0, 0, EnterFlags::GETEVENTS, Patience::default());
        }
    }

    /// Writes all of `bytes` to a file at `offset`, in as many steps as needed. The completion returns `bytes`, with the number
    /// of bytes written or the error that stopped the write.
    pub(crate) fn write(&mut self, fd: RawFd, bytes: Vec<u8>, offset: u64, token: Token) {
        debug_assert!(!bytes.is_empty());
        let index = self.fly(fd, token, Task::Out { bytes, done: 0, sink: Sink::File { offset } });
        self.arm_out(index);
    }

    /// Like [`Ring::write`], but also syncs the bytes to disk. The sync is linked to the write, which saves a turn over
    /// submitting them in sequence.
    pub(crate) fn write_through(&mut self, fd: RawFd, bytes: Vec<u8>, offset: u64, token: Token) {
        debug_assert!(!bytes.is_empty());
        let index = self.fly(fd, token, Task::Out { bytes, done: 0, sink: Sink::Disk { offset, written: None } });
        self.arm_out(index);
    }

    /// Carries out a transfer of the tier. The completion returns its buffer.
    pub(crate) fn transfer(&mut self, fd: RawFd, DirectIo { mut buffer, offset, is_write }: DirectIo, token: Token) {
        let window = window(&buffer);
        let len = window.len() as u32;
        let start = buffer.as_mut_ptr().wrapping_add(window.start);
        let index = self.fly(fd, token, Task::Direct(buffer));
        let entry = match is_write {
            true => opcode::Write::new(Fd(fd), start, len).offset(offset).build(),
            false => opcode::Read::new(Fd(fd), start, len).offset(offset).build(),
        };
        self.arm(entry.user_data(user_data(kind::FLIGHT, index as u32)));
    }

    /// Syncs a file's data, and the metadata needed to read it back (fdatasync).
    pub(crate) fn sync(&mut self, fd: RawFd, token: Token) {
        let entry = opcode::Fsync::new(Fd(fd)).flags(FsyncFlags::DATASYNC).build();
        self.arm(entry.user_data(token.0));
    }

    /// Waits, once, for one of `events` (`libc::POLLIN` …) on any descriptor; completes with the events.
    #[cfg(test)]
    pub(crate) fn poll(&mut self, fd: RawFd, events: i16, token: Token) {
        let entry = opcode::PollAdd::new(Fd(fd), events as u16 as u32).build();
        self.arm(entry.user_data(token.0));
    }

    /// Cancels the operation with this `token`. It completes with [`Errno::CANCELED`], unless it was about to complete anyway.
    pub(crate) fn cancel(&mut self, token: Token) {
        let flight = self.flights.iter_mut().find(|(_, flight)| flight.token == token);
        let target = flight.map_or(token.0, |(index, flight)| {
            flight.ending = true;
            user_data(kind::FLIGHT, index as u32)
        });
        self.forget_about(opcode::AsyncCancel::new(target).build());
    }

    /// Closes `fd`, after submitting all that was queued for it. Receives and sends still armed on it end, each with a last
    /// completion, and their unsent bytes are lost. The ring does not use this number again on behalf of the closed socket.
    pub(crate) fn close(&mut self, fd: RawFd) {
        // To cancel by descriptor, the kernel would look at the operations of all connections.
        let flights = self.flights.iter_mut().filter(|(_, flight)| flight.fd == fd).map(|(index, flight)| {
            flight.ending = true;
            user_data(kind::FLIGHT, index as u32)
        });
        for target in flights.chain(self.receives.remove(&fd).map(|token| token.0)).collect::<Vec<_>>() {
            self.forget_about(opcode::AsyncCancel::new(target).build());
        }
        self.forget_about(opcode::Close::new(Fd(fd)).build());
    }

    /// Transfers ownership of a connection's socket to the caller. No operation may be armed on it.
    pub(crate) fn give_away(&mut self, fd: RawFd) -> OwnedFd {
        self.receives.remove(&fd);
        // SAFETY: connections own their descriptors, and the ring does not use this one any more.
        unsafe { OwnedFd::from_raw_fd(fd) }
    }

    /// Returns a handle with which other threads wake this ring.
    pub(crate) fn wake_handle(&self) -> Wake {
        self.wake.clone()
    }

    /// Wakes another ring, at the next submit.
    pub(crate) fn wake(&mut self, target: &Wake) {
        let Some(ring_fd) = target.ring_fd().filter(|_| self.features.msg_ring) else { return target.wake_from_outside() };
        let peer = self.peers.iter().position(|peer| peer.same_target(target)).unwrap_or_else(|| {
            self.peers.push(target.clone());
            self.peers.len() - 1
        });
        let entry = opcode::MsgRingData::new(Fd(ring_fd), 0, user_data(kind::WOKEN, 0), None).build();
        self.push(&self.quiet(entry).user_data(user_data(kind::PEER, peer as u32)));
    }

    /// Whether a wake has come since the last call.
    #[cfg(test)]
    pub(crate) fn take_woken(&mut self) -> bool {
        std::mem::take(&mut self.woken)
    }

    /// Submits all queued operations without waiting. Errors are ignored here; [`Ring::submit_and_wait`] reports them.
    pub(crate) fn submit(&mut self) {
        self.pool.publish();
        loop {
            let queued = self.queued();
            if queued == 0 || !matches!(self.enter(queued, 0, EnterFlags::empty(), Patience::default()), Ok(1..)) {
                break;
            }
        }
    }

    /// Hands everything queued to the kernel and sleeps until there is a completion, or for `timeout`. With a zero
    /// timeout, or with completions still to be taken, it does not sleep. Coming back early is no error; take
    /// completions until there are none, then call again.
    pub(crate) fn submit_and_wait(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        self.submit_and_coalesce(timeout, 1, Duration::ZERO)
    }

    /// Like [`Ring::submit_and_wait`], but sleeps until there are `completions` completions (not counting those of queued sends),
    /// or at least one once `within` has passed. Without the feature `min_wait`, it sleeps only until the first.
    pub(crate) fn submit_and_coalesce(
        &mut self,
        timeout: Option<Duration>,
        completions: u32,
        within: Duration,
    ) -> io::Result<()> {
        self.pool.publish();
        let nothing_to_take = self.spilled.is_empty() && self.uring.completion().is_empty();
        let sleep = nothing_to_take && timeout != Some(Duration::ZERO);
        let queue = self.uring.submission();
        let queued = queue.len() as u32;
        let due = queue.taskrun() || queue.cq_overflow();
        drop(queue);
        if queued == 0 && !sleep && !due {
            return Ok(());
        }
        let mut flags = EnterFlags::GETEVENTS;
        if sleep && self.features.no_iowait {
            flags |= EnterFlags::NO_IOWAIT;
        }
        let sends = std::mem::take(&mut self.sends_queued);
        // Waiting for a single completion needs no second timer. Under a hypervisor that timer costs as much as the rest of the
        // turn.
        let coalesces = self.features.min_wait && !within.is_zero() && sends + completions > 1;
        let (wait_for, patience) = match (sleep, coalesces) {
            (false, _) => (0, Patience::default()),
            (true, false) => (1, Patience { timeout, min_wait: Duration::ZERO }),
            (true, true) => (sends + completions, Patience { timeout, min_wait: within }),
        };
        match self.enter(queued, wait_for, flags, patience) {
            Ok(_) => Ok(()),
            Err(error) if passes(&error) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Returns the next completion, in the kernel's order. `None`: there are no more until the next turn.
    pub(crate) fn next_completion(&mut self) -> Option<Completion> {
        loop {
            let entry = self.next_entry()?;
            if let Some(completion) = self.interpret(&entry) {
                return Some(completion);
            }
        }
    }

    /// The bytes in a receive buffer.
    pub(crate) fn bytes(&self, received: &Received) -> &[u8] {
        self.pool.bytes(received)
    }

    /// Gives a buffer back. The next submit returns all buffers of this turn to the kernel together.
    pub(crate) fn recycle(&mut self, received: Received) {
        self.pool.recycle(received);
    }

    /// Buffers not held by the caller.
    #[cfg(test)]
    pub(crate) fn buffers_available(&self) -> usize {
        self.pool.available()
    }

    fn interpret(&mut self, entry: &cqueue::Entry) -> Option<Completion> {
        let user_data = entry.user_data();
        let result = entry.result();
        let flags = entry.flags();
        let index = user_data as u32 as usize;
        let more = cqueue::more(flags);
        match (user_data >> 56) as u8 {
            kind::IGNORED => None,
            kind::WOKEN => {
                self.woken = true;
                None
            }
            kind::EVENTFD => {
                self.armed -= 1;
                self.woken = true;
                self.arm_eventfd();
                None
            }
            kind::PEER => {
                if result < 0 {
                    self.peers[index].wake_from_outside();
                }
                None
            }
            kind::FLIGHT => {
                self.armed -= 1;
                self.land(index, outcome(result))
            }
            _ => {
                self.armed -= usize::from(!more);
                // Some kernels name a buffer in a failed receive without having taken it.
                let received = match cqueue::buffer_select(flags) {
                    Some(id) if result >= 0 => Some(self.pool.filled(id, result as u32)),
                    _ => None,
                };
                let received = received.and_then(|received| {
                    if received.is_empty() {
                        self.pool.recycle(received);
                        return None;
                    }
                    Some(received)
                });
                Some(Completion { token: Token(user_data), result: outcome(result), more, received, bytes: None })
            }
        }
    }

    fn fly(&mut self, fd: RawFd, token: Token, task: Task) -> usize {
        self.flights.insert(Flight { token, fd, ending: false, task })
    }

    /// Handles a completion of a flight: continues the flight, or ends it and returns the caller's completion.
    fn land(&mut self, index: usize, result: Result<usize, Errno>) -> Option<Completion> {
        let moved = *result.as_ref().unwrap_or(&0);
        let Flight { fd, ending, task, .. } = &mut self.flights[index];
        let fd = *fd;
        let ending = *ending;
        match task {
            Task::Out { sink: Sink::Disk { written: written @ None, .. }, done, .. } => {
                *done += moved;
                *written = Some(result);
                None
            }
            Task::Out { bytes, done, sink: Sink::Disk { written, .. } } => {
                let (done, unfinished) = (*done, *done < bytes.len());
                let ended = match written.take().expect("looked at above") {
                    Ok(0) => Err(Errno(libc::ENOSPC)),
                    Ok(_) if unfinished && ending => Err(Errno::CANCELED),
                    Ok(_) if unfinished => {
                        // The short write has cancelled its sync.
                        self.arm_out(index);
                        return None;
                    }
                    Ok(_) => result.map(|_| done),
                    Err(errno) => Err(errno),
                };
                self.end_flight(index, ended, None)
            }
            Task::Out { bytes, done, sink } => {
                *done += moved;
                let (done, unfinished) = (*done, *done < bytes.len());
                let ended = match (result, *sink) {
                    (Ok(0), Sink::File { .. }) => Err(Errno(libc::ENOSPC)),
                    (Ok(1..), _) if unfinished && ending => Err(Errno::CANCELED),
                    (Ok(1..), sink) if unfinished => {
                        self.arm_out(index);
                        return matches!(sink, Sink::Socket).then(|| Completion::step(self.flights[index].token, done));
                    }
                    (result, _) => result.map(|_| done),
                };
                self.end_flight(index, ended, None)
            }
            Task::In(bytes) => {
                bytes.truncate(moved);
                self.end_flight(index, result, None)
            }
            Task::Direct(_) => self.end_flight(index, result, None),
            Task::Readable if ending => self.end_flight(index, Err(Errno::CANCELED), None),
            Task::Readable => match result.map(|_| self.pool.fill(|buffer| receive_now(fd, buffer))) {
                Ok(Some(Ok((len, received)))) => self.end_flight(index, Ok(len), received),
                Ok(Some(Err(Errno(libc::EAGAIN)))) => {
                    self.arm_readable(index, fd);
                    None
                }
                Ok(None) => self.end_flight(index, Err(Errno::NOBUFS), None),
                Ok(Some(Err(errno))) | Err(errno) => self.end_flight(index, Err(errno), None),
            },
        }
    }

    fn end_flight(&mut self, index: usize, result: Result<usize, Errno>, received: Option<Received>) -> Option<Completion> {
        let Flight { token, task, .. } = self.flights.remove(index);
        let bytes = match task {
            Task::Out { bytes, .. } | Task::In(bytes) | Task::Direct(bytes) => Some(bytes),
            Task::Readable => None,
        };
        Some(Completion { token, result, more: false, received, bytes })
    }

    fn arm_out(&mut self, index: usize) {
        let Flight { fd, task: Task::Out { bytes, done, sink }, .. } = &self.flights[index] else {
            unreachable!("only output is armed here")
        };
        let rest = &bytes[*done..];
        let len = rest.len().min(SEND_BYTES_MAX) as u32;
        self.sends_queued += 1;
        let entry = match sink {
            Sink::Socket => opcode::Send::new(Fd(*fd), rest.as_ptr(), len).flags(libc::MSG_NOSIGNAL).build(),
            Sink::File { offset } | Sink::Disk { offset, .. } => {
                opcode::Write::new(Fd(*fd), rest.as_ptr(), len).offset(offset + *done as u64).build()
            }
        };
        let entry = entry.user_data(user_data(kind::FLIGHT, index as u32));
        if !matches!(sink, Sink::Disk { .. }) {
            return self.arm(entry);
        }
        let sync = opcode::Fsync::new(Fd(*fd)).flags(FsyncFlags::DATASYNC).build();
        let sync = sync.user_data(user_data(kind::FLIGHT, index as u32));
        self.armed += 2;
        self.push_all(&[entry.flags(squeue::Flags::IO_LINK), sync]);
    }

    fn arm_readable(&mut self, index: usize, fd: RawFd) {
        let entry = opcode::PollAdd::new(Fd(fd), libc::POLLIN as u32).build();
        self.arm(entry.user_data(user_data(kind::FLIGHT, index as u32)));
    }

    fn arm_eventfd(&mut self) {
        let counter = self.wake_counter.as_mut_ptr();
        let entry = opcode::Read::new(Fd(self.wake.eventfd()), counter, size_of::<u64>() as u32).build();
        self.arm(entry.user_data(user_data(kind::EVENTFD, 0)));
    }

    /// Queues an operation that will end with a completion.
    fn arm(&mut self, entry: squeue::Entry) {
        self.armed += 1;
        self.push(&entry);
    }

    /// Queues an operation whose completion is discarded.
    fn forget_about(&mut self, entry: squeue::Entry) {
        self.push(&self.quiet(entry).user_data(user_data(kind::IGNORED, 0)));
    }

    /// Suppresses the entry's completion on success, if the kernel supports that.
    fn quiet(&self, entry: squeue::Entry) -> squeue::Entry {
        if self.features.skip_success { entry.flags(squeue::Flags::SKIP_SUCCESS) } else { entry }
    }

    fn push(&mut self, entry: &squeue::Entry) {
        self.push_all(std::slice::from_ref(entry));
    }

    /// Queues entries that are to be submitted together.
    fn push_all(&mut self, entries: &[squeue::Entry]) {
        // SAFETY: an entry names descriptors, and memory of `pool`, `flights` (on the heap, so moving the flight does
        // not move it) or `wake_counter`, all of which live until the operation's last completion, or for ever.
        // `send_all_now` names borrowed memory, and takes these completions before it returns.
        while unsafe { self.uring.submission().push_multiple(entries) }.is_err() {
            self.free_memory();
        }
    }

    /// Submits the full submission queue to make room in it.
    #[cold]
    fn free_memory(&mut self) {
        // Publish recycled buffers first, or queued receives would starve until the caller next waits.
        self.pool.publish();
        let queued = self.queued();
        self.sends_queued = 0;
        match self.enter(queued, 0, EnterFlags::empty(), Patience::default()) {
            Ok(_) => {}
            Err(error) if passes(&error) => {
                // The kernel accepts no more entries until it has room for completions (Linux 5.15), or memory.
                let ready: Vec<_> = self.uring.completion().collect();
                self.spilled.extend(ready);
                let _ = self.enter(0, 0, EnterFlags::GETEVENTS, Patience::default());
                std::thread::yield_now();
            }
            Err(error) => panic!("io_uring_enter refuses a ring that it has set up: {error}"),
        }
    }

    fn queued(&mut self) -> u32 {
        self.uring.submission().len() as u32
    }

    fn next_entry(&mut self) -> Option<cqueue::Entry> {
        if let Some(entry) = self.spilled.pop_front() {
            return Some(entry);
        }
        if let Some(entry) = self.uring.completion().next() {
            return Some(entry);
        }
        if self.uring.submission().cq_overflow() {
            // The kernel keeps completions the queue had no room for; entering moves them there.
            let _ = self.enter(0, 0, EnterFlags::GETEVENTS, Patience::default());
            return self.uring.completion().next();
        }
        None
    }

    fn enter(&self, submit: u32, wait_for: u32, flags: EnterFlags, patience: Patience) -> io::Result<usize> {
        // SAFETY: the descriptor is this ring's, and what its entries refer to lives long enough, by `push`.
        unsafe { enter(self.uring.as_raw_fd(), self.registered.as_ref(), submit, wait_for, flags, patience) }
    }

    /// Cancels all receives and sends, each by its token. Asked to cancel everything, the kernel would search all operations again
    /// for each of them, which takes minutes with 20,000 connections.
    fn end_connections(&mut self) {
        let flights = self.flights.iter().map(|(index, _)| user_data(kind::FLIGHT, index as u32));
        for target in flights.chain(self.receives.drain().map(|(_, token)| token.0)).collect::<Vec<_>>() {
            self.forget_about(opcode::AsyncCancel::new(target).build());
        }
        let mut idle_turns = 0;
        while self.armed > 0 && idle_turns < DRAIN_TURNS {
            idle_turns = if self.discard_completions(Duration::ZERO) { 0 } else { idle_turns + 1 };
        }
    }

    /// Takes a turn and drops its completions. True if an operation has ended.
    fn discard_completions(&mut self, wait: Duration) -> bool {
        let before = self.armed;
        if self.submit_and_wait(Some(wait)).is_ok() {
            while let Some(entry) = self.next_entry() {
                let own = matches!((entry.user_data() >> 56) as u8, kind::IGNORED | kind::WOKEN | kind::PEER);
                self.armed -= usize::from(!own && !cqueue::more(entry.flags()));
            }
        }
        self.armed < before
    }
}

impl Drop for Ring {
    fn drop(&mut self) {
        self.wake.retire();
        self.end_connections();
        if self.features.cancel_fd {
            for _ in 0..DRAIN_TURNS {
                if self.armed == 0 {
                    break;
                }
                self.forget_about(opcode::AsyncCancel2::new(CancelBuilder::any()).build());
                self.discard_completions(DRAIN_WAIT);
            }
        }
        if self.armed > 0 {
            return; // the kernel may still write to the memory: it is leaked
        }
        // SAFETY: no operation is armed, so the kernel refers to none of this; nothing uses the fields after this.
        unsafe {
            ManuallyDrop::drop(&mut self.flights);
            ManuallyDrop::drop(&mut self.wake_counter);
        }
        let _ = self.uring.submitter().unregister_buf_ring(BUFFER_GROUP);
        // SAFETY: as above, and the kernel no longer looks for free buffers.
        unsafe { ManuallyDrop::drop(&mut self.pool) };
    }
}

fn outcome(result: i32) -> Result<usize, Errno> {
    usize::try_from(result).map_err(|_| Errno(-result))
}

#[cfg(test)]
#[path = "ring_tests.rs"]
mod tests;
