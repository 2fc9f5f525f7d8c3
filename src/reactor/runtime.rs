//! The loop of one core: takes completions, runs the engine, sends output and wakes, and enters the ring once a turn.
//!
//! Owns the ring and the accepts on the listening sockets; the engine owns everything else. A turn takes completions, exchanges
//! messages with other cores, writes the log, sends answers and output, then submits and sleeps until something happens.
//! A long turn is cut into slices ([`mail`]).

mod awaiting_majority;
mod links;
mod mail;
mod shutdown;
mod tiering;
mod tls;

use super::coalesce::Coalescer;
use super::idle::IdleHosts;
use super::idle::Purpose;
use super::listener::{self, Listener};
use super::listening::Listening;
use super::{Completion, Errno, Kernel, Output, Token, syscalls};
use crate::core::connection::{Connection, Stall};
use crate::core::io_queue::Io;
use crate::core::log::{How, LogOperation};
use crate::dispatch::Engine;
use crate::dispatch::clients::{self, TOO_MANY_CLIENTS, balance};
use crate::dispatch::engine::pipeline::READS_MAX;
use crate::dispatch::host::Host;
use crate::dispatch::mesh::message::Adopted;
use crate::dispatch::outlook::Outlook;
use crate::exchange::ConnectionId;
use crate::observe::clock::SteadyMs;
use crate::observe::watchdog::{self, Importance};
use crate::observe::{clock, log};
use awaiting_majority::Uncommitted;
use kvheap::Account;
use slab::Slab;
use std::collections::VecDeque;
use std::os::fd::{OwnedFd, RawFd};
use std::sync::Arc;
use std::time::Duration;

/// What a completion belongs to.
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

/// The errors of a socket whose client has closed it without reading all replies.
const RESET: Errno = Errno(libc::ECONNRESET);
const BROKEN_PIPE: Errno = Errno(libc::EPIPE);

/// Most connections whose output is sent with one system call.
const OUTPUTS_MAX: usize = 32;
/// Unprocessed input from which a connection is read once a turn. A fast sender of a huge value would otherwise take all of the
/// ring's buffers, turn after turn, before the other connections get one.
const LONG_INPUT_BYTES: usize = 256 << 10;
/// The size of such a read, and of one that is to bring only the beginning of a long argument, bytes.
const LONG_READ_BYTES: u32 = 64 << 10;
const HEAD_READ_BYTES: u32 = 2 << 10;
/// Bytes of a long argument that are read straight into its buffer in one turn.
const IN_PLACE_BYTES_MAX: usize = 1 << 20;
/// Pieces of a connection's queued output that are sent with one system call.
const PIECES_MAX: usize = 64;
/// Bytes of queued output that are copied for the ring, which waits for room in the socket.
const WAITING_BYTES_MAX: usize = 4 << 10;
/// Bytes of queued output that are copied for one send: to be encrypted, or to wait for a majority.
const ENCRYPTED_BYTES_MAX: usize = 128 << 10;
const COMMITTED_BYTES_MAX: usize = 1 << 20;
/// Clients with TLS beyond `maxclients` that may be in their handshake, to be told why they are refused.
const SURPLUS_MAX: usize = 128;
/// In a cluster, connections beyond `maxclients` that may wait for their first command, as they may be other nodes'.
const POSSIBLE_PEERS_MAX: usize = 1024;
/// How long an accept that met the limit on descriptors pauses, milliseconds.
const ACCEPT_PAUSE_MS: i64 = 100;

pub(crate) struct Runtime<K> {
    ring: K,
    engine: Engine,
    entrances: Vec<Entrance>,
    /// The sockets whose accepts are armed.
    listeners: Slab<Accepting>,
    next_listener: u32,
    paused_listeners: Vec<usize>,
    accept_again_ms: SteadyMs,
    /// The completions that are being handled; memory reused from turn to turn.
    completions: Vec<Completion>,
    /// The outputs that are about to be sent together.
    outputs: Vec<Output>,
    /// In the order of their tickets.
    uncommitted: VecDeque<Uncommitted>,
    coalescer: Coalescer,
    idle: IdleHosts,
    last_cron_ms: SteadyMs,
    secured: tls::Secured,
    transfers: tiering::Transfers,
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
            uncommitted: VecDeque::new(),
            coalescer: Coalescer::new(),
            idle,
            last_cron_ms: SteadyMs::default(),
            secured: Default::default(),
            transfers: Default::default(),
            links: None,
        }
    }

    /// Runs the core's loop until shutdown is requested.
    pub(crate) fn run(mut self) -> std::io::Result<()> {
        let watch = watchdog::watch_loop(Importance::Vital, &self.engine.host.core.view.own_state().heartbeat);
        let _account = Account::Clients.enter();
        crate::observe::slabs::enable_cache();
        loop {
            self.follow_listening();
            let mut busy = self.engine.turn();
            self.complete_all();
            busy |= self.secured.shake_hands(&mut self.engine);
            self.take_links();
            busy |= self.engine.read_inbox();
            self.send_committed();
            busy |= self.engine.apply_stream();
            self.engine.begin_saves();
            busy |= self.exchange();
            self.arm_receives();
            self.end_turn();
            if self.engine.host.core.view.node().shutdown.is_requested() {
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

    /// Flushes the log, mail to other cores and connections' output.
    fn end_turn(&mut self) {
        self.transfers.begin(&mut self.ring, &mut self.engine.host.core);
        self.post(self.engine.has_turns_due_at_once());
        self.flush_output();
        self.close_connections();
        if self.engine.host.core.connections.io.has(Io::Move) {
            let core = &mut self.engine.host.core;
            balance::move_connections(&core.view, &mut core.connections, &mut self.engine.host.mesh);
        }
        if self.engine.host.has_outgoing() {
            self.engine.host.post_all();
        }
        self.engine.note_posted();
        self.rouse_sleepers(false);
    }

    /// Performs the log's pending writes and syncs, directly or through the ring.
    fn serve_log(&mut self, flush: bool) {
        while let Some(operation) = self.engine.host.next_log_operation(flush) {
            perform(&mut self.ring, &mut self.engine.host, operation);
        }
    }

    fn logged(&mut self, completion: Completion) {
        let result = completion.result.map_err(|errno| errno.0);
        if completion.token == LOG_SYNC {
            self.engine.host.log_synced(result);
        } else {
            self.engine.host.log_written(result, completion.bytes.unwrap_or_default().into());
        }
    }

    fn sleep(&mut self, busy: bool) -> std::io::Result<()> {
        let outlook = if busy { Outlook::DUE_NOW } else { self.engine.outlook() };
        if !outlook.sleep().is_zero() {
            self.help_late_cores();
        }
        let host = &self.engine.host;
        if outlook.sleep().is_zero() || !host.mesh.sleep() || !host.log.may_sleep(&host.core.view) {
            host.mesh.awake();
            return self.ring.submit_and_wait(Some(Duration::ZERO));
        }
        let began = self.engine.host.core.view.time.nanos();
        let wanted = self.coalescer.wanted(began, clock::thread_cpu_nanos);
        // Clients are waiting for a commit, so do not delay it.
        let host = &self.engine.host;
        let wanted = if host.core.journal.log.has_windows() || !host.log.is_at_rest() || !self.uncommitted.is_empty() {
            1
        } else {
            wanted
        };
        let mut sleep = || self.ring.submit_and_coalesce(Some(outlook.sleep()), wanted, self.coalescer.within());
        let slept =
            if outlook.allows_stealing() { self.idle.offer(&mut self.engine.host, Purpose::Stealing, sleep) } else { sleep() };
        self.engine.host.mesh.awake();
        self.engine.note_sleep(self.engine.host.core.view.time.nanos() - began);
        slept
    }

    fn run_cron(&mut self) {
        let now = self.engine.host.core.view.steady();
        let period = 1000 / i64::from(self.engine.host.core.view.config().hz.max(1));
        if now - self.last_cron_ms >= period {
            self.last_cron_ms = now;
            self.engine.cron();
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
            // These clients may have seen a part of a transaction on another shard. Its part for this shard is in the mailbox.
            // Or they have written on the primary, whose stream has just come.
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
                if nth > 0 && self.engine.host.is_slice_over() {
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
            kind::TIER => self.transfers.complete(&mut self.engine.host.core, completion),
            kind::LINKS => self.links_readable(&completion),
            other => debug_assert!(false, "a completion of unknown kind {other}"),
        }
    }

    // ---- connections ----

    /// Arms accepts for sockets that are new, and forgets those that are gone: their accepts have ended by themselves.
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
            return completion.result.into_iter().for_each(|fd| self.ring.close(fd as RawFd));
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
                self.accept_again_ms = self.engine.host.core.view.steady() + ACCEPT_PAUSE_MS;
            }
        }
    }

    /// Gives a new connection to a core.
    fn welcome(&mut self, fd: RawFd, listener: &Listener, access: Access) {
        let _account = Account::Other.enter();
        let core = &mut self.engine.host.core;
        let is_direct = access == Access::Direct;
        let has_tls = access == Access::Tls;
        let maxclients = core.view.config().maxclients_for(|| listener::peer_ip(fd, listener));
        let surplus = core.view.node().connections().checked_sub(maxclients as usize);
        let may_be_peer = core.view.slots().is_some() && core.view.node().clients.surplus.get() < POSSIBLE_PEERS_MAX;
        let surplus_max = if core.view.slots().is_some() { 0 } else { SURPLUS_MAX };
        let may_shake_hands = has_tls && (may_be_peer || surplus.is_none_or(|surplus| surplus < surplus_max));
        let tls = may_shake_hands.then(|| core.view.node().tls.get()).flatten().map(|context| context.accept_client());
        if tls.is_none() && (has_tls || (surplus.is_some() && !may_be_peer)) {
            core.counters.rejected_connections += 1;
            syscalls::send_now(fd, if has_tls { b"" } else { TOO_MANY_CLIENTS.as_bytes() });
            return self.ring.close(fd);
        }
        if let Err(error) = self.ring.set_up_accepted(fd, core.view.config().tcp_keepalive) {
            log::verbose(&format!("Setting up a client's socket: {error}"));
        }
        let endpoints = listener::endpoints(fd, listener);
        let is_unix = listener.path().is_some();
        let id = core.view.node().clients.new_id();
        let to = if is_direct { core.view.id() } else { balance::core_for_new(&core.view) };
        let peer = endpoints.peer;
        let local = endpoints.local;
        let is_surplus = surplus.is_some();
        clients::hand_over(
            &core.view,
            &mut core.connections,
            &mut core.counters,
            &mut self.engine.host.mesh,
            to,
            Adopted { id, fd, peer, local, is_unix, is_direct, tls, is_surplus },
        );
    }

    /// Cancels the receives of connections that have sent too much, and arms receives for new connections and those that may read
    /// again. A cancelled receive counts as armed until its last completion, which re-arms it if the connection wants input by
    /// then.
    fn arm_receives(&mut self) {
        let core = &mut self.engine.host.core;
        for index in core.connections.io.take(Io::CancelReceive) {
            let Some(connection) = core.connections.get(index) else { continue };
            if connection.link.input.is_receiving() && !connection.wants_input() {
                self.ring.cancel(Token::new(kind::RECEIVE, connection.generation, index.0));
            }
        }
        for index in core.connections.io.take(Io::Receive) {
            let Some(connection) = core.connections.get_mut(index) else { continue };
            if !connection.link.input.is_receiving() && connection.wants_input() {
                connection.link.input.set_receiving(true);
                let fd = connection.link.socket.fd();
                let token = Token::new(kind::RECEIVE, connection.generation, index.0);
                match connection.link.input.pending() {
                    _ if connection.link.input.sends_long()
                        && connection.stall == Stall::None
                        && connection.link.tls.is_none() =>
                    {
                        self.ring.recv_once(fd, HEAD_READ_BYTES, token)
                    }
                    ..LONG_INPUT_BYTES => self.ring.recv(fd, token),
                    _ => self.ring.recv_once(fd, LONG_READ_BYTES, token),
                }
            }
        }
    }

    fn received(&mut self, completion: Completion) {
        let Completion { token, result, more, received, bytes } = completion;
        let index = ConnectionId(token.index());
        let connection = self.engine.host.core.connections.get(index).filter(|c| is_of(token, c.generation));
        let current = connection.is_some();
        let has_tls = connection.is_some_and(|c| c.link.tls.is_some());
        if has_tls {
            self.received_encrypted(token, more, received, bytes);
        } else if let Some(received) = received {
            if current {
                let link = &mut self.engine.host.core.connections[index].link;
                link.active_in = self.coalescer.note(link.active_in);
                let bytes = self.ring.bytes(&received);
                let pending = link.input.pending();
                let becomes_long = (pending + 1..=pending + bytes.len()).contains(&LONG_INPUT_BYTES);
                let sent_long = link.input.sends_long();
                self.engine.receive(index, bytes);
                let sends_long =
                    self.engine.host.core.connections.get(index).is_some_and(|connection| connection.link.input.sends_long());
                if more && (becomes_long || (sends_long && !sent_long)) {
                    self.ring.cancel(token);
                }
            }
            self.ring.recycle(received);
        } else if let Some(bytes) = bytes.filter(|bytes| current && !bytes.is_empty()) {
            self.engine.receive(index, &bytes);
        }
        let Some(connection) = self.engine.host.core.connections.get_mut(index).filter(|c| is_of(token, c.generation)) else {
            return;
        };
        if more {
            return;
        }
        connection.link.input.set_receiving(false);
        match result {
            Ok(0) | Err(RESET | BROKEN_PIPE) if has_tls => drop(self.secured.receive(&mut self.engine, index, &[])),
            Ok(0) | Err(RESET | BROKEN_PIPE) => self.engine.end_input(index),
            Ok(_) | Err(Errno::NOBUFS | Errno::CANCELED) => {
                let link = &mut connection.link;
                if link.input.lacks_long() && !link.closing.has_begun() && !has_tls {
                    let len = self.ring.recv_now(link.socket.fd(), link.input.buffer_to_fill(), IN_PLACE_BYTES_MAX);
                    // The client may have sent these bytes after the mail was read.
                    self.read_mail();
                    self.engine.receive_in_place(index, len);
                }
                self.engine.host.core.connections.io.push(Io::Receive, index);
            }
            Err(errno) => {
                log::verbose(&format!("Reading from client: {errno}"));
                self.engine.host.core.connections.close(index, false);
            }
        }
        if self.engine.host.core.connections.get(index).is_some_and(|connection| connection.link.closing.hands_over()) {
            self.engine.host.core.connections.io.push(Io::Close, index);
        }
    }

    /// Sends the connections' pending output, with at most one send in flight per connection.
    fn flush_output(&mut self) {
        // Those who wait for a reply come first. Their next requests then arrive while messages go to many subscribers, and share
        // the next turn's sends.
        self.flush_replies();
        let hold = self.engine.host.core.view.node().order.uncommitted();
        // A connection that could send only part of its output is queued again, so that it starts waiting for whatever holds back
        // the rest.
        while self.engine.host.core.connections.io.has(Io::Flush) {
            for indices in self.engine.host.core.connections.io.take(Io::Flush).chunks(OUTPUTS_MAX) {
                indices.iter().for_each(|&index| self.flush_connection(index, hold));
                self.send_outputs();
            }
        }
        self.engine.host.core.journal.tickets.expire();
    }

    fn flush_connection(&mut self, index: ConnectionId, hold: Option<u64>) {
        let Some(connection) = self.engine.host.core.connections.get_mut(index) else { return };
        connection.link.output.begin_flush();
        if connection.link.closing.has_begun() {
            // The connection's last pending reply may have arrived without producing output, so check again whether it can close.
            self.engine.host.core.connections.io.push(Io::Close, index);
        }
        if self.engine.host.core.connections.check_output(&self.engine.host.core.view, &mut self.engine.host.core.counters, index)
        {
            return;
        }
        let Host { core, log, .. } = &mut self.engine.host;
        let connection = &mut core.connections[index];
        let awaits_replies =
            !connection.link.output.is_sending() && connection.link.output.sendable() > 0 && connection.holds_output();
        if connection.link.output.is_backed_up() {
            connection.link.output.queue_buffer();
        }
        if !awaits_replies {
            log.hold(&core.view, &mut core.connections, index, hold);
        }
        let connection = &mut core.connections[index];
        let queued = connection.link.output.released_from_queue();
        match &connection.link.tls {
            _ if connection.link.output.is_sending() => {}
            _ if queued > 0 && connection.link.obligations.tenure().is_some() => self.add_queued(index, COMMITTED_BYTES_MAX),
            None if queued > 0 && !awaits_replies => self.send_queued(index),
            Some(tls) if queued > 0 || tls.session.has_output() => self.add_queued(index, ENCRYPTED_BYTES_MAX),
            _ => {}
        }
        let connection = &mut self.engine.host.core.connections[index];
        connection.link.output.mark_unsent();
        let output = &mut connection.link.output;
        if output.released() > 0 && output.queued_bytes() == 0 && !output.is_sending() && !awaits_replies {
            let out = output.take_front(output.released());
            self.add_output(index, out);
        }
    }

    /// Adds the beginning of a connection's queued output to the next sends.
    fn add_queued(&mut self, index: ConnectionId, bytes_max: usize) {
        let link = &mut self.engine.host.core.connections[index].link;
        let mut bytes = Vec::new();
        for piece in link.output.queued_slices() {
            bytes.extend_from_slice(&piece[..piece.len().min(bytes_max - bytes.len())]);
            if bytes.len() == bytes_max {
                break;
            }
        }
        link.output.dequeue(bytes.len());
        self.add_output(index, bytes);
    }

    /// Adds a connection's output to the next [`Runtime::send_outputs`].
    fn add_output(&mut self, index: ConnectionId, mut bytes: Vec<u8>) {
        let core = &mut self.engine.host.core;
        let obligations = &core.connections[index].link.obligations;
        let owed =
            obligations.tenure().filter(|tenure| !core.journal.is_under_lease(&core.view, &mut core.store, obligations, *tenure));
        core.connections[index].note_sending(core.view.steady());
        let Connection { link, generation, client, .. } = &mut core.connections[index];
        core.counters.users.of(client.session.user).bytes_out += link.output.count_sent(bytes.len() as u64);
        core.counters.net_output_bytes += bytes.len() as u64;
        core.counters.writes_processed += 1;
        if let Some(tls) = &mut link.tls {
            let plain = std::mem::replace(&mut bytes, core.spare_output.take());
            tls.session.encrypt(&plain, &mut bytes);
            core.spare_output.give_back(plain);
        }
        link.output.begin_send(bytes.len());
        let output = Output { fd: link.socket.fd(), bytes, done: 0, token: Token::new(kind::SEND, *generation, index.0) };
        match owed {
            Some(tenure) => self.uncommitted.push_back(Uncommitted {
                ticket: core.journal.ticket(&core.view, &mut core.store),
                tenure,
                output,
            }),
            None => self.outputs.push(output),
        }
    }

    /// Sends a connection's queued output as far as its socket takes it at once. The ring then waits with the next few bytes.
    fn send_queued(&mut self, index: ConnectionId) {
        let core = &mut self.engine.host.core;
        let Connection { link, generation, client, .. } = &mut core.connections[index];
        let before = link.output.queued_bytes();
        while link.output.released_from_queue() > 0 && !link.output.is_sending() {
            let pieces: Vec<_> = link.output.queued_slices().take(PIECES_MAX).collect();
            let sent = self.ring.send_vectored_now(link.socket.fd(), &pieces);
            let all = pieces.iter().map(|piece| piece.len()).sum();
            link.output.dequeue(sent);
            let next = link
                .output
                .queued_slices()
                .next()
                .filter(|_| sent < all)
                .map(|piece| piece[..piece.len().min(WAITING_BYTES_MAX)].to_vec());
            if let Some(bytes) = next {
                link.output.dequeue(bytes.len());
                link.output.begin_send(bytes.len());
                self.ring.send(link.socket.fd(), bytes, 0, Token::new(kind::SEND, *generation, index.0));
            }
        }
        let sent = (before - link.output.queued_bytes()) as u64;
        core.counters.users.of(client.session.user).bytes_out += link.output.count_sent(sent);
        if link.output.buffered().is_empty() {
            core.spare_output.give_back(link.output.take_buffer());
        }
        core.connections[index].note_sending(core.view.steady());
        core.counters.net_output_bytes += sent;
        core.counters.writes_processed += 1;
    }

    /// Sends the outputs as far as the sockets take them at once; the ring sends the rest later.
    fn send_outputs(&mut self) {
        if self.outputs.is_empty() {
            return;
        }
        let mut outputs = std::mem::take(&mut self.outputs);
        self.ring.send_all_now(&mut outputs);
        for Output { fd, bytes, done, token } in outputs.drain(..) {
            if done < bytes.len() {
                self.ring.send(fd, bytes, done, token);
            } else {
                self.engine.host.core.spare_output.give_back(bytes);
                self.continue_output(ConnectionId(token.index()));
            }
        }
        self.outputs = outputs;
    }

    fn sent(&mut self, completion: Completion) {
        let Completion { token, result, more, bytes, .. } = completion;
        let core = &mut self.engine.host.core;
        if let Some(bytes) = bytes {
            core.spare_output.give_back(bytes);
        }
        let index = ConnectionId(token.index());
        let Some(connection) = core.connections.get_mut(index).filter(|c| is_of(token, c.generation)) else {
            return;
        };
        connection.link.note_interaction(core.view.steady());
        if more {
            return;
        }
        connection.link.output.end_send();
        match result {
            Ok(_) => {}
            // What the client has sent still runs. The end of its input then closes the connection.
            Err(RESET | BROKEN_PIPE) => connection.link.output.dequeue(connection.link.output.queued_bytes()),
            Err(errno) => {
                if errno != Errno::CANCELED {
                    log::verbose(&format!("Error writing to client: {errno}"));
                }
                drop(connection.link.output.take_buffer());
                return core.connections.close(index, false);
            }
        }
        self.continue_output(index);
    }

    /// Called when a connection's socket has taken all bytes of a send.
    fn continue_output(&mut self, index: ConnectionId) {
        let core = &mut self.engine.host.core;
        let connection = &mut core.connections[index];
        connection.link.output.end_send();
        let has_own_output = connection.link.tls.as_ref().is_some_and(|tls| tls.session.has_output());
        if connection.link.output.buffered().is_empty() && connection.link.output.queued_bytes() == 0 && !has_own_output {
            let unused = connection.link.output.take_buffer();
            core.spare_output.give_back(unused);
            if connection.link.closing.has_begun() {
                core.connections.io.push(Io::Close, index);
            }
        } else {
            core.connections.want_flush(index);
        }
    }

    fn close_connections(&mut self) {
        for index in self.engine.host.core.connections.io.take(Io::Close) {
            let Some(connection) = self.engine.host.core.connections.get_mut(index) else { continue };
            if !connection.link.closing.has_begun() || connection.client.in_transaction {
                continue;
            }
            let output_due = connection.link.output.awaits_replies() || connection.stall == Stall::Pending;
            let output_left = connection.link.output.pending() > 0 || output_due;
            if connection.link.closing.is_draining() && output_left {
                continue;
            }
            let fd = connection.link.socket.fd();
            if connection.link.closing.hands_over() {
                if !connection.link.input.is_receiving() && !output_left {
                    self.engine.end_connection(index, Some(self.ring.give_away(fd)));
                }
                continue;
            }
            if let Some(tls) = connection.link.tls.as_mut().filter(|_| !connection.link.output.is_sending()) {
                self.ring.send_now(fd, &tls.session.farewell());
            }
            self.engine.end_connection(index, None);
            if fd >= 0 {
                self.ring.close(fd);
            }
        }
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
