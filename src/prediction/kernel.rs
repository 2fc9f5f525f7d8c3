//! The kernel and the clients of a node in virtual time. Nothing is sent or written: each call takes its measured time.
//!
//! A client sends a batch, waits for the reply to the PING at its end, or without one for any reply, and sends the next one a round trip later.

use super::{COSTS, charge, untimed, yield_if_ahead};
use crate::core::tiering::file::{DirectIo, TierFile};
use crate::coroutines::{Wait, pause};
use crate::observe::clock::simulated::now;
use crate::reactor::ring::Limits;
use crate::reactor::{Completion, Errno, Kernel, Received, Token, Wake};
use kvshard::rope::Rope;
use slab::Slab;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, IoSlice};
use std::os::fd::{OwnedFd, RawFd};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// Descriptors of sockets begin here: no real one is that high.
const FIRST_FD: RawFd = 1 << 24;
/// From a reply until the next request arrives.
const ROUND_TRIP: Duration = Duration::from_micros(50);
const LAST_REPLY: &[u8; 7] = b"+PONG\r\n";

/// What some connections send.
pub(crate) struct Batches {
    all: Vec<Rc<[u8]>>,
    taken: usize,
    repeats: bool,
}

impl Batches {
    pub(crate) fn once(batch: Vec<u8>) -> Batches {
        Batches { all: vec![batch.into()], taken: 0, repeats: false }
    }

    pub(crate) fn in_turn(batches: Vec<Vec<u8>>) -> Batches {
        Batches { all: batches.into_iter().map(Rc::from).collect(), taken: 0, repeats: true }
    }

    fn take(&mut self) -> Rc<[u8]> {
        self.taken += 1;
        let at = if self.repeats { (self.taken - 1) % self.all.len() } else { self.taken - 1 };
        self.all.get(at).cloned().unwrap_or_default()
    }
}

struct Socket {
    batches: Rc<RefCell<Batches>>,
    /// The latest batch, how much of it the node has received, and when it arrives.
    input: Rc<[u8]>,
    received: usize,
    arrives_at: Duration,
    /// The armed receive: its core and token.
    receive: Option<(usize, Token)>,
    /// The last bytes of the replies to that batch.
    tail: [u8; LAST_REPLY.len()],
}

pub(crate) struct Network {
    sockets: Vec<Socket>,
    accept: Option<Token>,
    /// Sockets that the first core has yet to accept.
    unaccepted: std::ops::Range<usize>,
    /// For each core, the sockets that may have input for it, in the order of arrival.
    arrivals: Vec<VecDeque<usize>>,
    /// Batches that were answered, and those whose first reply was an error.
    pub answered: u64,
    pub errors: u64,
}

impl Network {
    pub(crate) fn new(cores: usize) -> Network {
        Network {
            sockets: Vec::new(),
            accept: None,
            unaccepted: 0..0,
            arrivals: vec![VecDeque::new(); cores],
            answered: 0,
            errors: 0,
        }
    }

    pub(crate) fn is_listening(&self) -> bool {
        self.accept.is_some()
    }

    pub(crate) fn connect(&mut self, now: Duration, batches: Batches, connections: usize) {
        let batches = Rc::new(RefCell::new(batches));
        self.sockets.extend((0..connections).map(|_| {
            let input = batches.borrow_mut().take();
            Socket { batches: batches.clone(), input, received: 0, arrives_at: now, receive: None, tail: Default::default() }
        }));
        self.unaccepted.end = self.sockets.len();
    }

    /// Lets the core of a socket know that input is on its way.
    fn announce(&mut self, index: usize) {
        let socket = &self.sockets[index];
        if let Some((core, _)) = socket.receive.filter(|_| socket.received < socket.input.len()) {
            let at = self.arrivals[core].partition_point(|other| self.sockets[*other].arrives_at <= socket.arrives_at);
            self.arrivals[core].insert(at, index);
        }
    }

    fn take_output(&mut self, index: usize, bytes: &[u8]) {
        let socket = &mut self.sockets[index];
        self.errors += u64::from(socket.tail == [0; LAST_REPLY.len()] && bytes.starts_with(b"-"));
        let last = &bytes[bytes.len().saturating_sub(LAST_REPLY.len())..];
        socket.tail.rotate_left(last.len());
        socket.tail[LAST_REPLY.len() - last.len()..].copy_from_slice(last);
        if socket.tail == *LAST_REPLY || !socket.input.ends_with(b"PING\r\n") {
            socket.tail = Default::default();
            (socket.input, socket.received, socket.arrives_at) = (socket.batches.borrow_mut().take(), 0, now() + ROUND_TRIP);
            self.answered += 1;
            self.announce(index);
        }
    }
}

/// One core's [`Kernel`].
pub(crate) struct TimedKernel {
    core: usize,
    network: Rc<RefCell<Network>>,
    completions: VecDeque<Completion>,
    buffers: Slab<Vec<u8>>,
    spare: Vec<Vec<u8>>,
    /// The cores that the next submission wakes.
    wakes: Vec<Wake>,
}

fn index_of(fd: RawFd) -> usize {
    (fd - FIRST_FD) as usize
}

impl TimedKernel {
    pub(crate) fn new(core: usize, network: Rc<RefCell<Network>>) -> TimedKernel {
        TimedKernel { core, network, completions: VecDeque::new(), buffers: Slab::new(), spare: Vec::new(), wakes: Vec::new() }
    }

    fn complete(&mut self, token: Token, result: Result<usize, Errno>, bytes: Option<Vec<u8>>) {
        self.completions.push_back(Completion { token, result, more: false, received: None, bytes });
    }

    /// When a wait for so many `completions` ends, going by the input that is on its way.
    fn end_of_wait(&self, timeout: Option<Duration>, completions: u32, within: Duration) -> Duration {
        let (network, now) = (self.network.borrow(), now());
        if !self.completions.is_empty() || (self.core == 0 && !network.unaccepted.is_empty()) {
            return now;
        }
        let arrival =
            |nth: usize| network.arrivals[self.core].get(nth).map_or(Duration::MAX, |at| network.sockets[*at].arrives_at);
        let enough = arrival(completions.max(1) as usize - 1).min(arrival(0).max(now + within));
        enough.min(timeout.map_or(Duration::MAX, |timeout| now + timeout))
    }

    /// Turns what has arrived into completions. Returns what that costs, nanoseconds.
    fn take_arrivals(&mut self) -> f64 {
        let (network, costs, limits, mut nanos) = (&mut *self.network.borrow_mut(), COSTS.get(), Limits::default(), 0.0);
        let more = |token, result, received| Completion { token, result: Ok(result), more: true, received, bytes: None };
        if let Some(token) = network.accept.filter(|_| self.core == 0) {
            self.completions.extend(network.unaccepted.by_ref().map(|index| more(token, FIRST_FD as usize + index, None)));
        }
        while let Some(&index) = network.arrivals[self.core].front()
            && let socket = &mut network.sockets[index]
            && socket.arrives_at <= now()
            && self.buffers.len() < usize::from(limits.buffers)
        {
            let rest = &socket.input[socket.received..];
            let Some((_, token)) = socket.receive.filter(|(core, _)| *core == self.core && !rest.is_empty()) else {
                network.arrivals[self.core].pop_front();
                continue;
            };
            let (mut buffer, len) = (self.spare.pop().unwrap_or_default(), rest.len().min(limits.buffer_bytes as usize));
            buffer.clear();
            buffer.extend_from_slice(&rest[..len]);
            socket.received += len;
            nanos += costs.receive + len as f64 * costs.receive_byte;
            let received = Received::simulated(self.buffers.insert(buffer) as u16, len as u32);
            self.completions.push_back(more(token, len, Some(received)));
        }
        nanos
    }

    fn charge_write(bytes: usize) {
        charge(COSTS.get().write + bytes as f64 * COSTS.get().write_byte);
    }
}

impl Kernel for TimedKernel {
    fn accept(&mut self, _: RawFd, token: Token) {
        self.network.borrow_mut().accept = Some(token);
    }

    fn set_up_accepted(&mut self, _: RawFd, _: u32) -> io::Result<()> {
        Ok(())
    }

    fn recv(&mut self, fd: RawFd, token: Token) {
        let network = &mut *self.network.borrow_mut();
        network.sockets[index_of(fd)].receive = Some((self.core, token));
        network.announce(index_of(fd));
    }

    fn send_now(&mut self, fd: RawFd, bytes: &[u8]) -> usize {
        self.send_vectored_now(fd, &[IoSlice::new(bytes)])
    }

    fn send_vectored_now(&mut self, fd: RawFd, pieces: &[IoSlice<'_>]) -> usize {
        let bytes: usize = pieces.iter().map(|piece| piece.len()).sum();
        charge(COSTS.get().send + bytes as f64 * COSTS.get().send_byte);
        untimed(|| pieces.iter().for_each(|piece| self.network.borrow_mut().take_output(index_of(fd), piece)));
        bytes
    }

    fn send(&mut self, fd: RawFd, bytes: Vec<u8>, done: usize, token: Token) {
        self.send_now(fd, &bytes[done..]);
        self.complete(token, Ok(bytes.len()), Some(bytes));
    }

    fn write_now(&mut self, _: &File, bytes: &Rope, _: u64) -> io::Result<()> {
        Self::charge_write(bytes.len());
        Ok(())
    }

    fn write(&mut self, _: &Arc<File>, bytes: Vec<u8>, _: u64, token: Token) {
        Self::charge_write(bytes.len());
        self.complete(token, Ok(bytes.len()), Some(bytes));
    }

    fn transfer(&mut self, _: &Arc<TierFile>, _: DirectIo, _: Token) {
        unreachable!("no experiment has a tier")
    }

    fn write_through(&mut self, file: &Arc<File>, bytes: Vec<u8>, offset: u64, token: Token) {
        self.write(file, bytes, offset, token);
    }

    fn sync(&mut self, _: &Arc<File>, token: Token) {
        self.complete(token, Ok(0), None);
    }

    fn cancel(&mut self, token: Token) {
        let (network, armed) = (self.network.clone(), (self.core, token));
        let is_it = |socket: &mut Socket| socket.receive.take_if(|receive| *receive == armed).is_some();
        if untimed(|| network.borrow_mut().sockets.iter_mut().any(is_it)) {
            self.complete(token, Err(Errno::CANCELED), None);
        }
    }

    fn close(&mut self, fd: RawFd) {
        self.network.borrow_mut().sockets[index_of(fd)].receive = None;
    }

    fn give_away(&mut self, _: RawFd) -> OwnedFd {
        File::open("/dev/null").expect("a descriptor").into()
    }

    fn wake(&mut self, target: &Wake) {
        self.wakes.push(target.clone());
    }

    fn submit(&mut self) {
        if !self.wakes.is_empty() {
            charge(self.wakes.len() as f64 * COSTS.get().wake);
            untimed(|| self.wakes.drain(..).for_each(|wake| wake.wake_from_outside()));
            pause(Wait::Turn);
        }
    }

    fn submit_and_coalesce(&mut self, timeout: Option<Duration>, completions: u32, within: Duration) -> io::Result<()> {
        self.submit();
        let until = untimed(|| self.end_of_wait(timeout, completions, within));
        if until > now() {
            pause(Wait::Kernel(Some(until)));
            charge(COSTS.get().sleep);
        }
        yield_if_ahead();
        charge(untimed(|| self.take_arrivals()));
        Ok(())
    }

    fn next_completion(&mut self) -> Option<Completion> {
        self.completions.pop_front()
    }

    fn bytes(&self, received: &Received) -> &[u8] {
        &self.buffers[usize::from(received.id())]
    }

    fn recycle(&mut self, received: Received) {
        self.spare.push(self.buffers.remove(usize::from(received.id())));
    }
}
