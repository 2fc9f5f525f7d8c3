//! The link to the node's primary: the replica's side of replication.
//!
//! It connects, does the handshake, continues the stream where the node was or receives a whole data set, and then the stream; it reconnects after
//! any failure. It knows no sockets, files or shards: [`Input`] is an event, [`Output`] an order to the caller, and [`Link::fetch`] gives the
//! stream's commands.
//!
//! ```text
//! none ◀─▶ connect ─▶ connecting ─▶ PING, AUTH, REPLCONF, PSYNC ─┬─ +CONTINUE ─────────────────────────────▶ connected
//!            ▲                                                   └─ +FULLRESYNC ─▶ transfer ─▶ loading ────────┘ │
//!            └───────────────────────────────── anything fails ──────────────────────────────────────────────────┘
//! ```
//!
//! The node's position in its primary's history is its [`Position`]. It is kept when a connection is lost and when the node gets
//! another primary. It is given up only when the node's data is about to be replaced, or when the stream turns out to be corrupt.
//!
//! Log lines are those of redis-server 7.0.15. Time is in milliseconds of any clock that does not go back.

mod compressed;
mod contract;
pub mod facts;
mod handshake;
mod membership;
pub mod stream;
#[cfg(test)]
mod tests;
mod transfer;

pub use contract::{Config, HistoryChange, Input, LoadTo, Output};
pub use membership::Trust;
pub use stream::Fetched;

use super::history::{Offset, Position};
use handshake::HandshakeStage;
use kvmachine::{Address, Level};
use membership::Membership;
use stream::Stream;
use transfer::Transfer;

/// Interval between two [`Input::Tick`]s that have an effect, unless the stream falls quiet.
const CRON_MS: i64 = 1000;
/// When the primary has sent nothing for this long, the next tick acknowledges the applied offset. FAILOVER on a redis-server
/// pauses writes until then.
const QUIET_MS: i64 = 50;
/// Longest pause before the next full synchronization, after data sets could not be loaded.
pub const BACKOFF_MAX_MS: i64 = 30_000;

pub const EMPTY_MASTER: &str = "The master has begun a new history without data: it seems to have lost its data set. This replica keeps \
    what it has (replica-refuse-empty-master) until it is told REPLICAOF again";

/// When the target of a FAILOVER is asked to become the primary.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HandOver {
    /// Unless it reports that it lacks a part of the stream.
    IfCaughtUp,
    Forced,
}

#[derive(Debug)]
enum State {
    /// The node is a primary.
    None,
    /// There is no connection; the next tick tries again.
    Connect,
    Connecting,
    Handshake(HandshakeStage),
    /// A data set is being received.
    Transfer(Transfer),
    /// The data set was fully received and is being loaded.
    Loading(Transfer),
    /// The stream is being received.
    Connected,
}

/// The state of the back-off after data sets of the primary could not be loaded.
struct Refused {
    /// Why the last load failed.
    reason: String,
    /// The length of the pause before the next attempt, and the time at which it ends.
    pause_ms: i64,
    until_ms: i64,
}

pub struct Link {
    pub config: Config,
    /// `None`: the node is a primary itself.
    primary: Option<Address>,
    state: State,
    /// The position in the primary's history up to which commands were fetched; `None`: no partial resync is possible.
    position: Option<Position>,
    /// Bytes received that were not used yet.
    stream: Stream,
    /// The offset up to which the shards have executed the stream.
    applied: Offset,
    /// See [`Link::skipped_writes`].
    skipped_writes: u64,
    /// The offset of the last ACK.
    acknowledged: Offset,
    /// REPLCONF GETACK has come: an ACK is sent as soon as the shards have reached this offset.
    ack_wanted: Option<Offset>,
    /// Set by REPLCONF GETACK too: an ACK is sent as soon as the stream is on disk up to this offset.
    disk_ack_wanted: Option<Offset>,
    /// The offset up to which the stream is known to be on this node's disk; `None`: there is no append-only file.
    on_disk: Option<Offset>,
    /// If set, the next PSYNC asks the other node to become the primary (FAILOVER).
    pub hand_over: Option<HandOver>,
    /// The primary knows only SYNC, and expects no ACKs.
    is_old: bool,
    /// The primary is kvcore up to 0.3.0: see [`history`](crate::history).
    may_misorder: bool,
    /// The line to log if the stream could not be parsed as commands; `None` otherwise.
    corruption: Option<String>,
    /// When bytes were last received.
    last_io_ms: i64,
    /// When the stream was lost; `None`: it is up, or never was.
    down_since_ms: Option<i64>,
    refused: Option<Refused>,
    /// See [`Link::failure`].
    failure: Option<String>,
    /// How long the last successful full synchronization took; `None`: there was none.
    last_sync_ms: Option<i64>,
    next_cron_ms: i64,
    /// When the last newline was sent, which shows the primary that this node is alive while it loads.
    newline_ms: i64,
    membership: Membership,
}

impl Link {
    pub fn new(config: Config) -> Link {
        Link {
            config,
            primary: None,
            state: State::None,
            position: None,
            stream: Stream::default(),
            applied: Offset(0),
            skipped_writes: 0,
            acknowledged: Offset(0),
            ack_wanted: None,
            disk_ack_wanted: None,
            on_disk: None,
            hand_over: None,
            is_old: false,
            may_misorder: false,
            corruption: None,
            last_io_ms: 0,
            down_since_ms: None,
            refused: None,
            failure: None,
            last_sync_ms: None,
            next_cron_ms: i64::MIN,
            newline_ms: i64::MIN,
            membership: Membership::default(),
        }
    }

    pub fn step(&mut self, now: i64, input: Input<'_>, out: &mut Vec<Output>) {
        match input {
            Input::ReplicaOf { primary, position } => self.follow(now, primary, position, out),
            Input::NoOne => self.stand_alone(HistoryChange::Promote, out),
            Input::FailoverAborted => self.stand_alone(HistoryChange::Resume, out),
            Input::Connected => self.connected(now, out),
            Input::ConnectFailed(reason) => self.connect_failed(&reason, out),
            Input::Closed(reason) => self.closed(now, &reason, out),
            Input::Received(bytes) => self.received(now, bytes, out),
            Input::LoadFinished { db } => self.load_finished(now, db, out),
            Input::LoadFailed(reason) => self.load_failed(now, &reason, out),
            Input::Applied(offset) => self.has_applied(offset, out),
            Input::Skipped(count) => self.has_skipped(count, out),
            Input::OnDisk(offset) => self.has_on_disk(offset, out),
            Input::Restrict(trust) => self.restrict(now, trust, out),
            Input::Vouch(ack) => self.vouch(ack, out),
            Input::Tick => self.tick(now, out),
        }
    }

    // ---- the role ----

    fn follow(&mut self, now: i64, primary: Address, own: Option<Position>, out: &mut Vec<Output>) {
        self.hang_up(out);
        if self.primary.is_none() {
            self.position = own;
            if let Some(own) = own {
                self.applied = own.offset;
                notice(
                    out,
                    "Before turning into a replica, using my own master parameters to synthesize a cached master: \
                     I may be able to synchronize with the new master with just a partial transfer.",
                );
            }
        }
        (self.primary, self.refused) = (Some(primary), None);
        self.failure = None;
        self.connect(now, "Connecting to MASTER", "", out);
    }

    fn stand_alone(&mut self, change: HistoryChange, out: &mut Vec<Output>) {
        if self.primary.take().is_none() {
            return;
        }
        self.hang_up(out);
        self.discard_position(out);
        self.state = State::None;
        self.down_since_ms = None;
        self.skipped_writes = 0;
        out.push(Output::History(change));
    }

    /// Forgets the node's position, so that no partial resync is attempted from it.
    fn discard_position(&mut self, out: &mut Vec<Output>) {
        if self.position.take().is_some() {
            notice(out, "Discarding previously cached master state.");
        }
    }

    /// Closes the connection, if any, and aborts any transfer or unfinished command on it.
    fn hang_up(&mut self, out: &mut Vec<Output>) {
        let had_connection = !matches!(self.state, State::None | State::Connect);
        if let State::Transfer(transfer) | State::Loading(transfer) = &self.state
            && transfer.has_begun()
        {
            out.push(Output::LoadAborted);
        }
        if matches!(self.state, State::Connected) {
            warning(out, "Connection with master lost.".to_owned());
            if self.is_old {
                self.position = None;
            }
            if self.position.is_some() {
                notice(out, "Caching the disconnected master state.");
            }
            out.push(Output::History(HistoryChange::LinkDown));
        }
        if self.stream.drop_unfinished() {
            out.push(Output::DropBlock);
        }
        if had_connection {
            out.push(Output::Close);
        }
        self.state = State::Connect;
    }

    fn connect(&mut self, now: i64, why: &str, after: &str, out: &mut Vec<Output>) {
        let Some(primary) = self.primary.clone().filter(|_| self.trust() != Trust::Nobody) else { return };
        self.membership = Membership { trust: self.trust(), ..Membership::default() };
        notice(out, &format!("{why} {primary}{after}"));
        notice(out, "MASTER <-> REPLICA sync started");
        self.state = State::Connecting;
        self.last_io_ms = now;
        self.stream.clear();
        self.is_old = false;
        self.corruption = None;
        (self.ack_wanted, self.disk_ack_wanted, self.on_disk) = (None, None, None);
        out.push(Output::Connect(primary));
    }

    // ---- the connection ----

    /// Logs why the link is down, and keeps the line for INFO. It must name no key or password.
    fn note_failure(&mut self, out: &mut Vec<Output>, line: String) {
        self.failure = Some(line.clone());
        warning(out, line);
    }

    fn connect_failed(&mut self, reason: &str, out: &mut Vec<Output>) {
        if matches!(self.state, State::Connecting) {
            self.note_failure(out, format!("Error condition on socket for SYNC: {reason}"));
            self.state = State::Connect;
        }
    }

    fn closed(&mut self, now: i64, reason: &str, out: &mut Vec<Output>) {
        match &mut self.state {
            State::None | State::Connect => {}
            State::Connecting => self.connect_failed(reason, out),
            State::Handshake(step) => {
                let line = step.no_response();
                warning(out, format!("Failed to read response from the server: {reason}"));
                self.note_failure(out, line.to_owned());
                self.hang_up(out);
            }
            State::Transfer(transfer) => {
                let line = transfer.broken_line(reason);
                self.note_failure(out, line);
                self.retry(now, out);
            }
            // The data set was fully received. The link reconnects for the stream after the load.
            State::Loading(transfer) => transfer.is_cut_off = true,
            State::Connected => self.lost(now, out),
        }
    }

    /// A full synchronization has failed: connects again at once.
    fn retry(&mut self, now: i64, out: &mut Vec<Output>) {
        self.hang_up(out);
        self.connect(now, "Reconnecting to MASTER", " after failure", out);
    }

    /// A data set could not be loaded. The next one will most likely fail too, and each costs the primary a snapshot, so the pauses
    /// between them double.
    fn back_off(&mut self, now: i64, reason: &str, out: &mut Vec<Output>) {
        let pause_ms = self.refused.as_ref().map_or(0, |refused| (2 * refused.pause_ms).clamp(CRON_MS, BACKOFF_MAX_MS));
        self.refused = Some(Refused { reason: reason.to_owned(), pause_ms, until_ms: now + pause_ms });
        if pause_ms == 0 {
            return self.retry(now, out);
        }
        self.hang_up(out);
        notice(out, &format!("The next full synchronization is tried in {} seconds.", pause_ms / 1000));
    }

    /// Reconnects to resume the stream after the connection was lost.
    fn lost(&mut self, now: i64, out: &mut Vec<Output>) {
        self.hang_up(out);
        self.down_since_ms = Some(now);
        self.connect(now, "Reconnecting to MASTER", "", out);
    }

    /// If the stream was found to be corrupt: disconnects, and gives up the node's position in it. To be called after
    /// [`Link::take_stream`].
    pub fn give_up_if_corrupt(&mut self, now: i64, out: &mut Vec<Output>) {
        if let Some(line) = self.corruption.take() {
            warning(out, line);
            self.position = None;
            self.lost(now, out);
        }
    }

    fn received(&mut self, now: i64, bytes: &[u8], out: &mut Vec<Output>) {
        if matches!(self.state, State::None | State::Connect | State::Connecting) {
            return;
        }
        self.last_io_ms = now;
        self.stream.receive(bytes);
        self.go_on(now, out);
    }

    /// Handles the bytes received, as far as possible.
    fn go_on(&mut self, now: i64, out: &mut Vec<Output>) {
        loop {
            let goes_on = match &self.state {
                State::Handshake(_) => self.handshake_line(now, out),
                State::Transfer(transfer) if !transfer.has_begun() => self.header_line(now, out),
                State::Transfer(_) => return self.transfer_bytes(now, out),
                State::Loading(_) | State::Connected => return,
                State::None | State::Connect | State::Connecting => return self.stream.clear(),
            };
            if !goes_on {
                return;
            }
        }
    }

    // ---- time ----

    fn tick(&mut self, now: i64, out: &mut Vec<Output>) {
        let is_quiet = matches!(self.state, State::Connected) && now.saturating_sub(self.last_io_ms) >= QUIET_MS;
        // Clients may be waiting for this member.
        let is_awaited = self.is_idle() && self.trust() != Trust::Any;
        if now < self.next_cron_ms && !is_awaited && !(is_quiet && self.applied != self.acknowledged) {
            return;
        }
        self.next_cron_ms = now + CRON_MS;
        let is_late = now.saturating_sub(self.last_io_ms) > i64::from(self.config.repl_timeout_s) * 1000;
        match &self.state {
            State::Connecting | State::Handshake(_) if is_late => {
                self.note_failure(out, "Timeout connecting to the MASTER...".to_owned());
                self.retry(now, out);
            }
            State::Transfer(_) if is_late => {
                let hint = "If the problem persists try to set the 'repl-timeout' parameter in redis.conf to a larger value.";
                self.note_failure(out, format!("Timeout receiving bulk data from MASTER... {hint}"));
                self.retry(now, out);
            }
            State::Connected if is_late => {
                self.note_failure(out, "MASTER timeout: no data nor PING received...".to_owned());
                self.lost(now, out);
            }
            State::Connect if self.refused.as_ref().is_some_and(|refused| now < refused.until_ms) => {}
            State::Connect => self.connect(now, "Connecting to MASTER", "", out),
            State::Connected => self.ack(out),
            // No ACKs are sent while loading, so newlines show the primary that the node is alive.
            State::Loading(_) => self.newline(now, out),
            State::Transfer(transfer) if transfer.is_loading() => self.newline(now, out),
            _ => {}
        }
    }

    fn newline(&mut self, now: i64, out: &mut Vec<Output>) {
        if now.saturating_sub(self.newline_ms) >= CRON_MS {
            self.newline_ms = now;
            out.push(Output::Send(b"\n".to_vec()));
        }
    }

    // ---- acknowledging ----

    fn has_applied(&mut self, offset: Offset, out: &mut Vec<Output>) {
        self.applied = self.applied.max(offset);
        if self.ack_wanted.is_some_and(|wanted| wanted <= self.applied) {
            self.ack(out);
        }
    }

    fn has_skipped(&mut self, count: u64, out: &mut Vec<Output>) {
        if self.skipped_writes == 0 {
            let line =
                "This replica has skipped a write. Until a full synchronization it is not ready, and the last to be promoted.";
            warning(out, line.to_owned());
            out.push(Output::History(HistoryChange::Diverge));
        }
        self.skipped_writes += count;
    }

    fn has_on_disk(&mut self, offset: Option<Offset>, out: &mut Vec<Output>) {
        self.on_disk = offset;
        if self.disk_ack_wanted.is_some_and(|wanted| offset >= Some(wanted)) {
            self.disk_ack_wanted = None;
            self.ack(out);
        }
    }

    /// Sends REPLCONF ACK, with FACK and the offset on disk at its end, which primaries before Redis 7.2 ignore.
    /// SKIPPED and its count may follow, which only kvcore reads.
    fn ack(&mut self, out: &mut Vec<Output>) {
        if matches!(self.state, State::Connected) && !self.is_old {
            self.ack_wanted = self.ack_wanted.filter(|wanted| *wanted > self.applied);
            self.acknowledged = self.applied;
            let (applied, on_disk) = (self.applied.to_string(), self.on_disk.map(|offset| offset.to_string()));
            let mut words = vec![&b"REPLCONF"[..], b"ACK", applied.as_bytes()];
            words.extend(on_disk.iter().flat_map(|offset| [&b"FACK"[..], offset.as_bytes()]));
            let skipped = (self.skipped_writes > 0).then(|| self.skipped_writes.to_string());
            words.extend(skipped.iter().flat_map(|count| [&b"SKIPPED"[..], count.as_bytes()]));
            out.push(Output::Send(handshake::command(&words)));
        }
    }
}

fn notice(out: &mut Vec<Output>, line: &str) {
    out.push(Output::Log(Level::Notice, line.to_owned()));
}

fn warning(out: &mut Vec<Output>, line: String) {
    out.push(Output::Log(Level::Warning, line));
}
