//! The loop of one core: takes completions, runs the engine, sends output and wakes, and enters the ring once a turn.
//!
//! Owns the ring and the accepts on the listening sockets. The engine owns all other state: the loop feeds it the kernel's
//! results, and polls it for the next operations. A turn takes completions, exchanges messages with other cores, writes the log,
//! sends answers and output, then submits and sleeps until something happens. A long turn is cut into slices ([`mail`]).

mod links;
mod mail;
mod shutdown;
mod sockets;

use super::coalesce::Coalescer;
use super::idle::{IdleHosts, Purpose};
use super::listener::{self, Endpoints, Listener};
use super::listening::Listening;
use super::{Completion, Errno, Kernel, Output, Token, syscalls};
use crate::core::log::{How, LogOperation};
use crate::dispatch::Engine;
use crate::dispatch::engine::pipeline::READS_MAX;
use crate::dispatch::engine::sockets::Accepted;
use crate::dispatch::host::Host;
use crate::dispatch::outlook::Outlook;
use crate::exchange::ConnectionId;
use crate::observe::clock::SteadyMs;
use crate::observe::{clock, log};
use kvheap::Account;
use slab::Slab;
use std::os::fd::{OwnedFd, RawFd};
use std::sync::Arc;
use std::time::Duration;

/// The kinds of operation, as a [`Token`] names them.
mod kind {
    pub(crate) const ACCEPT: u8 = 1;
    pub(crate) const RECEIVE: u8 = 2;
    pub(crate) const SEND: u8 = 3;
    pub(crate) const LOG: u8 = 4;
    pub(crate) const TIER: u8 = 5;
    pub(crate) const LINKS: u8 = 6;
}

const LOG_WRITE: Token = Token::new(kind::LOG, 0, 0);
const LOG_SYNC: Token = Token::new(kind::LOG, 0, 1);

/// How long a listener pauses after a failed accept, such as at the limit on descriptors, milliseconds.
const ACCEPT_PAUSE_MS: i64 = 100;

pub(crate) struct Runtime<K> {
    ring: K,
    engine: Engine,
    entrances: Vec<Entrance>,
    /// The sockets whose accepts are armed.
    listeners: Slab<Accepting>,
    /// The generation of the latest listener.
    next_listener: u32,
    /// The listeners whose accept has failed, and when their accepts are armed again.
    paused_listeners: Vec<usize>,
    accept_again_ms: SteadyMs,
    /// The completions that are being handled; memory reused from turn to turn.
    completions: Vec<Completion>,
    /// The outputs that are about to be sent together.
    outputs: Vec<Output>,
    coalescer: Coalescer,
    idle: IdleHosts,
    /// The descriptor that is watched for the [`links`].
    links: Option<Arc<OwnedFd>>,
}

/// Sockets at which a core accepts connections.
pub(crate) struct Entrance {
    listening: Arc<Listening>,
    /// The [`Listening::version`] of the sockets whose accepts are armed; 0: none are armed.
    version: u32,
    access: Access,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// The node's `port` and Unix socket. Only one core accepts there, and gives connections to a core with spare time.
    Common,
    /// The same for `tls-port`.
    Tls,
    /// A core's own port (`core-ports`), whose connections stay on that core.
    Direct,
}

impl Entrance {
    pub(crate) fn new(listening: Arc<Listening>, access: Access) -> Entrance {
        Entrance { listening, version: 0, access }
    }
}

struct Accepting {
    listener: Arc<Listener>,
    /// Index into [`Runtime::entrances`].
    entrance: usize,
    /// Distinguishes this listener from earlier ones in the same slab slot.
    generation: u32,
}

impl<K: Kernel> Runtime<K> {
    pub(crate) fn new(ring: K, engine: Engine, idle: IdleHosts, entrances: Vec<Entrance>) -> Self {
        Runtime {
            ring,
            engine,
            entrances,
            listeners: Slab::new(),
            next_listener: 0,
            paused_listeners: Vec::new(),
            accept_again_ms: SteadyMs::default(),
            completions: Vec::new(),
            outputs: Vec::new(),
            coalescer: Coalescer::new(),
            idle,
            links: None,
        }
    }

    /// Runs the core's loop until shutdown is requested.
    pub(crate) fn run(mut self) -> std::io::Result<()> {
        let watch = self.engine.begin_watch();
        let _account = Account::Clients.enter();
        crate::observe::slabs::enable_cache();
        loop {
            self.follow_listening();
            let mut busy = self.engine.turn();
            self.complete_all();
            busy |= self.engine.shake_hands();
            self.take_links();
            busy |= self.engine.read_inbox();
            self.send_committed();
            busy |= self.engine.apply_stream();
            self.engine.begin_saves();
            busy |= self.exchange();
            self.arm_receives();
            self.end_turn();
            if self.engine.must_shut_down() {
                drop(watch);
                return self.finish();
            }
            self.run_cron();
            if self.engine.is_drained() {
                self.await_switch();
            }
            self.sleep(busy)?;
        }
    }

    /// Writes the log, posts the mail to other cores, and sends the connections' output.
    fn end_turn(&mut self) {
        self.begin_transfers();
        self.post(self.engine.has_turns_due_at_once());
        self.flush_output();
        self.close_connections();
        self.engine.end_turn();
        self.rouse_sleepers(false);
    }

    #[inline]
    fn begin_transfers(&mut self) {
        self.engine.begin_transfers(|file, io, id| self.ring.transfer(file, io, Token::new(kind::TIER, 0, id)));
    }

    fn transferred(&mut self, Completion { token, result, bytes, .. }: Completion) {
        self.engine.complete_transfer(token.index(), result.map_err(Into::into), bytes.unwrap_or_default());
    }

    fn logged(&mut self, completion: Completion) {
        let result = completion.result.map_err(|errno| errno.0);
        if completion.token == LOG_SYNC {
            self.engine.host().log_synced(result);
        } else {
            self.engine.host().log_written(result, completion.bytes.unwrap_or_default().into());
        }
    }

    fn sleep(&mut self, busy: bool) -> std::io::Result<()> {
        let outlook = if busy { Outlook::DUE_NOW } else { self.engine.outlook() };
        if !outlook.sleep().is_zero() {
            self.help_late_cores();
        }
        let Some(began_nanos) = self.engine.begin_sleep(outlook) else { return self.ring.submit_and_wait(Some(Duration::ZERO)) };
        let wanted = self.coalescer.wanted(began_nanos, clock::thread_cpu_nanos);
        // Collecting more completions would delay a commit that clients are waiting for.
        let wanted = if self.engine.awaits_commit() { 1 } else { wanted };
        let mut sleep = || self.ring.submit_and_coalesce(Some(outlook.sleep()), wanted, self.coalescer.within());
        let slept =
            if outlook.allows_stealing() { self.idle.offer(self.engine.host(), Purpose::Stealing, sleep) } else { sleep() };
        self.engine.end_sleep(began_nanos);
        slept
    }

    fn run_cron(&mut self) {
        let now = self.engine.steady();
        if self.engine.cron_if_due() {
            // Replicas, subscribers and the log hear of expired keys before the core sleeps.
            self.end_turn();
        }
        if !self.paused_listeners.is_empty() && now >= self.accept_again_ms {
            for index in std::mem::take(&mut self.paused_listeners) {
                self.arm_accept(index);
            }
        }
    }

    /// Handles all completions in their order, after prefetching the keys that the received commands name.
    fn complete_all(&mut self) {
        let mut completions = std::mem::take(&mut self.completions);
        loop {
            completions.extend(std::iter::from_fn(|| self.ring.next_completion()).take(READS_MAX));
            // Read the mail first: these clients may have seen a transaction on another shard, while its part for this shard is
            // still in the mailbox. On a replica, they may also have written on the primary, whose stream has just come.
            if !completions.is_empty() {
                self.read_mail();
                self.engine.follow_primary();
            }
            match completions.len() {
                0 => break,
                1 => {}
                _ => self.engine.prefetch_reads(completions.iter().filter_map(|Completion { token, received, .. }| {
                    let received = received.as_ref().filter(|_| token.kind() == kind::RECEIVE)?;
                    Some((ConnectionId(token.index()), self.ring.bytes(received)))
                })),
            }
            for (nth, completion) in completions.drain(..).enumerate() {
                if nth > 0 && self.engine.host().is_slice_over() {
                    self.serve_others();
                }
                self.complete(completion);
            }
        }
        self.completions = completions;
    }

    fn complete(&mut self, completion: Completion) {
        match completion.token.kind() {
            kind::ACCEPT => self.accepted(completion),
            kind::RECEIVE => self.received(completion),
            kind::SEND => self.sent(completion),
            kind::LOG => self.logged(completion),
            kind::TIER => self.transferred(completion),
            kind::LINKS => self.links_readable(&completion),
            other => debug_assert!(false, "a completion of unknown kind {other}"),
        }
    }

    // ---- new connections ----

    /// Arms accepts on new listening sockets, and forgets the sockets that are gone, whose accepts have ended by themselves.
    #[inline]
    fn follow_listening(&mut self) {
        for entrance in 0..self.entrances.len() {
            let Entrance { listening, version, .. } = &mut self.entrances[entrance];
            let newest = listening.version();
            if newest != *version {
                *version = newest;
                let current = listening.listeners();
                self.arm_accepts(entrance, current);
            }
        }
    }

    #[cold]
    fn arm_accepts(&mut self, entrance: usize, current: Vec<Arc<Listener>>) {
        let is_current = |armed: &Accepting| current.iter().any(|listener| Arc::ptr_eq(listener, &armed.listener));
        self.listeners.retain(|_, armed| armed.entrance != entrance || is_current(armed));
        for listener in current {
            if !self.listeners.iter().any(|(_, armed)| Arc::ptr_eq(&listener, &armed.listener)) {
                self.next_listener = self.next_listener.wrapping_add(1);
                let index = self.listeners.insert(Accepting { listener, entrance, generation: self.next_listener });
                self.arm_accept(index);
            }
        }
    }

    fn arm_accept(&mut self, index: usize) {
        if let Some(accepting) = self.listeners.get(index) {
            self.ring.accept(accepting.listener.fd(), Token::new(kind::ACCEPT, accepting.generation, index as u32));
        }
    }

    fn accepted(&mut self, completion: Completion) {
        let index = completion.token.index() as usize;
        let current = self.listeners.get(index).filter(|accepting| is_of(completion.token, accepting.generation));
        let Some((listener, entrance)) = current.map(|accepting| (accepting.listener.clone(), accepting.entrance)) else {
            // The listener was replaced: close the connection, if one was accepted.
            if let Ok(fd) = completion.result {
                self.ring.close(fd as RawFd);
            }
            return;
        };
        match completion.result {
            Ok(fd) => {
                self.welcome(fd as RawFd, &listener, self.entrances[entrance].access);
                if !completion.more {
                    self.arm_accept(index);
                }
            }
            Err(Errno::CANCELED) => {}
            Err(errno) => {
                // EINVAL means that the socket was shut down. It is about to be replaced or to listen again, so do not log it.
                if errno != Errno(libc::EINVAL) {
                    log::warning(&format!("Error accepting a client connection: {errno}"));
                }
                self.paused_listeners.push(index);
                self.accept_again_ms = self.engine.steady() + ACCEPT_PAUSE_MS;
            }
        }
    }

    /// Hands a new connection to the engine, or closes it if the engine refuses it.
    fn welcome(&mut self, fd: RawFd, listener: &Listener, access: Access) {
        let _account = Account::Other.enter();
        let admitted = match self.engine.admit_socket(access == Access::Tls, || listener::peer_ip(fd, listener)) {
            Ok(admitted) => admitted,
            Err(refusal) => {
                syscalls::send_now(fd, refusal.as_bytes());
                return self.ring.close(fd);
            }
        };
        if let Err(error) = self.ring.set_up_accepted(fd, admitted.keepalive_seconds) {
            log::verbose(&format!("Setting up a client's socket: {error}"));
        }
        let Endpoints { peer, local } = listener::endpoints(fd, listener);
        let accepted = Accepted { fd, peer, local, is_unix: listener.path().is_some(), is_direct: access == Access::Direct };
        self.engine.begin_connection(admitted, accepted);
    }
}

/// Performs the pending writes and syncs of a host's log, directly or through the ring. `flush`: the node shuts down.
fn serve_log(ring: &mut impl Kernel, host: &mut Host, flush: bool) {
    while let Some(operation) = host.next_log_operation(flush) {
        perform(ring, host, operation);
    }
}

/// Starts an operation of a host's log.
fn perform(ring: &mut impl Kernel, host: &mut Host, operation: LogOperation) {
    match operation {
        LogOperation::Write { segment, bytes, offset, how: How::AtOnce } => {
            let written = ring.write_now(&segment.file, &bytes, offset);
            let errno = |error: std::io::Error| error.raw_os_error().unwrap_or(libc::EIO);
            host.log_written(written.map(|()| bytes.len()).map_err(errno), bytes);
        }
        LogOperation::Write { segment, bytes, offset, how: How::Through } => {
            ring.write_through(&segment.file, Account::Log.within(|| bytes.into_vec()), offset, LOG_WRITE)
        }
        LogOperation::Write { segment, bytes, offset, how: How::Beside } => {
            ring.write(&segment.file, Account::Log.within(|| bytes.into_vec()), offset, LOG_WRITE)
        }
        LogOperation::Sync { segment } => ring.sync(&segment.file, LOG_SYNC),
    }
}

/// Whether `token` belongs to this generation of a connection or listener. A token holds only 24 bits of the generation.
fn is_of(token: Token, generation: u32) -> bool {
    token.generation() == generation & Token::GENERATION_MAX
}
