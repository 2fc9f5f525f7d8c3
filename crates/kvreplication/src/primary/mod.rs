//! The primary's side of replication: the replicas of this node.
//!
//! [`Primary`] owns the node's history, the backlog and the attached replicas. A node that is itself a replica has one too; its
//! stream then comes from [`link`](super::link). `Primary` knows no sockets, shards or files: [`Input`] is an event, [`Output`]
//! an order to the caller.
//!
//! ```text
//! PSYNC ─┬─ the backlog has what follows ─────────────────── +CONTINUE ──▶ online
//!        └─ it has not ─▶ waits for a cut ─ +FULLRESYNC ─▶ waits for the end of the snapshot ─┬─ streamed: online, silent until ACK
//!                                                                                             └─ a file: is sent it ─▶ online
//! ```
//!
//! From the snapshot's cut on, each replica has an offset in the stream. It is sent [`Chunk`](super::backlog::Chunk)s of the
//! backlog, with at most [`WINDOW_BYTES`] in flight. Bytes that a slow connection has not accepted stay in the backlog, in one
//! copy for all replicas; `client-output-buffer-limit replica` limits their amount.
//!
//! Time is in milliseconds of any clock that does not go back.

mod contract;
pub mod facts;
mod full_sync;
mod replica;
pub mod request;
mod spill;
#[cfg(test)]
mod tests;
pub mod timeline;

pub use contract::{Close, Config, Counts, Input, OtherSave, Output, Target, Upstream};
pub use replica::ReplicaId;

use super::backlog::Backlog;
use super::history::{History, Mismatch, Offset, Position, ReplId, signed};
use full_sync::Snapshot;
use kvmachine::Level;
use kvshard::rope::Rope;
use replica::{Replica, State};
use request::{About, SyncRequest};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

/// Maximum bytes of the stream, or of a streamed snapshot, in flight to one replica: emitted but not yet written to its
/// connection.
pub const WINDOW_BYTES: u64 = 256 << 10;
/// Minimum interval between two [`Input::Tick`]s that have an effect.
const CRON_MS: i64 = 1000;
/// How many of its earlier ids a node remembers. It takes a new one whenever its backlog has expired.
const SERVED_IDS_MAX: usize = 64;

const PING: &[u8] = b"*1\r\n$4\r\nping\r\n";
const GETACK: &[u8] = b"*3\r\n$8\r\nREPLCONF\r\n$6\r\nGETACK\r\n$1\r\n*\r\n";

/// Makes replication ids that no node has had before.
pub type NewId = Box<dyn FnMut() -> ReplId + Send>;

pub struct Primary {
    pub config: Config,
    pub counts: Counts,
    /// No PINGs are sent: FAILOVER waits until a replica has the whole stream, and a PING would make it longer.
    pub holds_pings: bool,
    /// No PINGs are sent: the node is shutting down, and its last RDB file records the current offset. A PING would put the
    /// replicas ahead of the file, so they could not resync partially after the restart.
    pub is_ending: bool,
    /// Added to `now`, which is steady, this gives milliseconds since 1970 for the [`timeline`].
    pub wall_offset_ms: i64,
    /// All of the node's data was written by clients of this process.
    pub started_empty: bool,
    history: History,
    /// The ids under which replicas have followed this process, the newest first.
    served_ids: VecDeque<ReplId>,
    /// `None`: there has been no replica yet, or not for `repl-backlog-ttl`. The shards' commands are not counted then.
    backlog: Option<Backlog>,
    /// The times of the stream's writes. `None`: the backlog is new, or there is none.
    timeline: Option<timeline::Timeline>,
    spill: spill::Spill,
    /// In the order of their arrival.
    replicas: Vec<(ReplicaId, Replica)>,
    upstream: Upstream,
    snapshot: Snapshot,
    other_save: OtherSave,
    /// The offset up to which another node is known to have the history.
    acknowledged: Offset,
    /// When the last replica left. Meaningful only while there are no replicas.
    no_replicas_since: i64,
    next_cron_ms: i64,
    /// Counts ticks that had an effect, to send PINGs at their period.
    cron_loops: u64,
    new_id: NewId,

    /// The offsets of the longest single append that some replica has not been sent yet. Replicas may be this much further behind
    /// than the memory budget allows, because none could have kept up with that append.
    burst: Range<Offset>,
    /// See [`Primary::begin_round`].
    round: u64,
}

impl Primary {
    /// A node that begins as a primary, without any history but its own.
    pub fn new(config: Config, mut new_id: NewId, now: i64) -> Primary {
        Primary {
            config,
            counts: Counts::default(),
            holds_pings: false,
            is_ending: false,
            wall_offset_ms: 0,
            started_empty: false,
            history: History::new(new_id()),
            served_ids: VecDeque::new(),
            backlog: None,
            timeline: None,
            spill: spill::Spill::default(),
            replicas: Vec::new(),
            upstream: Upstream::None,
            snapshot: Snapshot::None,
            other_save: OtherSave::None,
            acknowledged: Offset(0),
            no_replicas_since: now,
            next_cron_ms: now,
            cron_loops: 1,
            new_id,
            burst: Offset(0)..Offset(0),
            round: 0,
        }
    }

    pub fn history(&self) -> &History {
        &self.history
    }

    pub fn backlog(&self) -> Option<&Backlog> {
        self.backlog.as_ref()
    }

    /// The offset up to which another node is known to have the history: a replica has acknowledged it, or it came from another node.
    pub fn acknowledged(&self) -> Offset {
        self.acknowledged
    }

    /// Whether the shards' commands are fed into the stream.
    pub fn is_fed(&self) -> bool {
        self.backlog.is_some()
    }

    pub fn step(&mut self, now: i64, input: Input<'_>, out: &mut Vec<Output>) {
        match input {
            Input::Sync { replica, about, request } => self.sync(now, replica, about, request, out),
            Input::Received { replica, bytes } => self.received(now, replica, bytes, out),
            Input::Sent { replica, bytes } => self.sent(now, replica, bytes, out),
            Input::Closed { replica } => self.remove(now, replica, out),
            Input::OtherSave(save) => {
                self.other_save = save;
                self.begin_pending(now, out);
            }
            Input::SnapshotBegun { at } => self.snapshot_begun(now, at, out),
            Input::SnapshotChunk(bytes) => self.snapshot_chunk(now, bytes, out),
            Input::SnapshotSpooled(range) => self.snapshot_spooled(now, range, out),
            Input::SnapshotBuffered(bytes) => self.snapshot_buffered(now, bytes, out),
            Input::SnapshotDone { file_bytes } => self.snapshot_done(now, file_bytes, out),
            Input::SnapshotFailed => self.snapshot_failed(now, out),
            Input::Memory { room, bytes_min } => self.fit_memory(now, room, bytes_min, out),
            Input::Spilled { number, result } => self.spilled(now, number, result, out),
            Input::Tick => self.tick(now, out),
        }
    }

    /// Appends bytes to the stream: whole commands. After MULTI, its EXEC follows before any other event. Ignored while there is no
    /// backlog.
    pub fn append(&mut self, now: i64, bytes: &[u8], out: &mut Vec<Output>) {
        self.extend_stream(now, bytes.len(), |backlog| backlog.append(bytes), out);
        if self.upstream != Upstream::None && bytes != PING {
            self.note_writes(now);
        }
    }

    /// Like [`Primary::append`], for batches that are sent together.
    pub fn append_all(&mut self, now: i64, batches: Vec<Rope>, out: &mut Vec<Output>) {
        let len = batches.iter().map(Rope::len).sum();
        self.extend_stream(now, len, |backlog| batches.into_iter().for_each(|batch| backlog.append_batch(batch)), out);
        self.note_writes(now);
    }

    fn note_writes(&mut self, now: i64) {
        let end = self.history.offset();
        let wall_ms = now + self.wall_offset_ms;
        if let Some(timeline) = self.timeline(now) {
            timeline.note(wall_ms, end);
        }
    }

    fn extend_stream(&mut self, now: i64, len: usize, append: impl FnOnce(&mut Backlog), out: &mut Vec<Output>) {
        let Some(backlog) = &mut self.backlog else { return };
        let start = backlog.end();
        append(backlog);
        self.history.advance(len as u64);
        assert_eq!(backlog.end(), self.history.offset(), "a replica's offset names the same byte in backlog and history");
        let end = backlog.end();
        let is_sent = self.burst.end > end || self.needed().is_none_or(|needed| needed >= self.burst.end);
        if is_sent || end.since(start) >= self.burst.end.since(self.burst.start) {
            self.burst = start..end;
        }
        self.pump_all(now, out);
        self.close_over_limit(now, out);
        self.trim();
    }

    /// Keeps the stream within its budget: shortens the backlog, and disconnects replicas that are too far behind.
    fn fit_memory(&mut self, now: i64, room: i64, bytes_min: u64, out: &mut Vec<Output>) {
        let Some(backlog) = &mut self.backlog else { return };
        let buffered = self.replicas.iter().map(|(_, replica)| replica.buffered).max().unwrap_or(0);
        let bytes_max = (backlog.len() + buffered).saturating_add_signed(room).max(bytes_min);
        // A replica that continues from the backlog's beginning needs some time to catch up.
        backlog.resize(self.config.repl_backlog_size.min(bytes_max / 4 * 3));
        let allowed = bytes_max.saturating_add(self.burst.end.since(self.burst.start));
        let end = backlog.end();
        let behind = self.replicas.iter().filter(|(_, replica)| waiting_bytes(replica, &self.spill, end) > allowed);
        for (id, name) in behind.map(|(id, replica)| (*id, replica.name())).collect::<Vec<_>>() {
            log(
                out,
                Level::Warning,
                format!("Replica {name} is more than {allowed} bytes behind, which is all that 'maxmemory-headroom' leaves."),
            );
            self.close(now, id, Close::OverLimit, out);
        }
        self.trim();
        self.spill_stream(now, bytes_max, out);
    }

    /// Asks the replicas to acknowledge their offsets, because a client is waiting for that.
    pub fn request_acks(&mut self, now: i64, out: &mut Vec<Output>) {
        if self.upstream == Upstream::None && !self.replicas.is_empty() {
            self.append(now, GETACK, out);
        }
    }

    /// Asks the members whether they still follow this node. Returns the round's number, which their acknowledgements will carry.
    pub fn begin_round(&mut self, now: i64, out: &mut Vec<Output>) -> u64 {
        self.round += 1;
        self.pump_all(now, out);
        self.round
    }

    pub fn new_id(&mut self) -> ReplId {
        (self.new_id)()
    }

    // ---- the node's own role ----

    /// Applies a configuration change.
    pub fn configure(&mut self, config: Config) {
        if let Some(backlog) = &mut self.backlog {
            backlog.resize(config.repl_backlog_size);
        }
        self.config = config;
        self.trim();
    }

    /// The node starts as a primary with a data set whose RDB file names this position.
    pub fn restore(&mut self, now: i64, stored: Position, out: &mut Vec<Output>) {
        self.history.restore_as_primary(stored);
        self.backlog = None;
        self.acknowledged = stored.offset;
        self.no_replicas_since = now;
        self.need_backlog(out);
    }

    /// Fills the backlog with the stream's last bytes, for replicas that have missed them. Call this after [`Primary::restore`].
    pub fn restore_backlog(&mut self, recent: &[u8]) {
        let mut backlog = Backlog::new(self.config.repl_backlog_size, Offset(self.history.offset().0 - recent.len() as u64));
        backlog.append(recent);
        self.backlog = Some(backlog);
    }

    pub fn set_upstream(&mut self, upstream: Upstream) {
        self.upstream = upstream;
    }

    /// See [`History::trust_primary`].
    pub fn trust_primary(&mut self, is_trusted: bool) {
        self.history.trust_primary(is_trusted);
    }

    /// The node becomes a primary: it takes a new id, and disconnects its replicas, which learn of the id when they connect again.
    pub fn promote(&mut self, now: i64, out: &mut Vec<Output>) {
        let id = (self.new_id)();
        let line = self.history.shift(id);
        self.acknowledged = self.history.offset();
        log(out, Level::Warning, line);
        self.upstream = Upstream::None;
        self.disconnect_all(now, out);
        self.no_replicas_since = now;
    }

    /// The node has skipped a write of its own primary. The stream that it passes on is still whole, but its snapshots are not.
    /// Replicas have to ask again, so that those which wait for a snapshot are refused.
    pub fn diverge(&mut self, now: i64, out: &mut Vec<Output>) {
        self.history.diverge();
        if self.replicas.iter().any(|(_, replica)| replica.state == State::WaitsForCut) {
            self.disconnect_all(now, out);
        }
    }

    /// Continues the history under the new id that the node's primary has taken.
    pub fn continue_as(&mut self, now: i64, id: ReplId, out: &mut Vec<Output>) {
        self.history.continue_as(id);
        self.disconnect_all(now, out);
    }

    /// The node's data is about to be replaced: drops the replicas and the backlog.
    pub fn drop_history(&mut self, now: i64, out: &mut Vec<Output>) {
        self.disconnect_all(now, out);
        self.give_up_ordered_snapshot(out);
        if self.backlog.take().is_some() {
            out.push(Output::Feed(false));
        }
    }

    /// Adopts the id and offset of the primary's data set, which the node has loaded.
    pub fn adopt(&mut self, id: ReplId, offset: Offset, out: &mut Vec<Output>) {
        self.history.adopt(id, offset);
        self.acknowledged = offset;
        self.backlog = None;
        self.need_backlog(out);
    }

    /// The node has loaded a data set whose primary has named no id and offset.
    pub fn adopt_unnamed(&mut self, out: &mut Vec<Output>) {
        let id = (self.new_id)();
        self.adopt(id, Offset(0), out);
    }

    /// The node starts as a replica with a data set whose RDB file names this position.
    pub fn restore_as_replica(&mut self, stored: Position) {
        self.history.restore_as_replica(stored);
        self.timeline = None;
        self.backlog.iter_mut().for_each(|backlog| *backlog = Backlog::new(self.config.repl_backlog_size, stored.offset));
    }

    /// Creates the backlog, if there is none. It begins at the present offset.
    pub fn need_backlog(&mut self, out: &mut Vec<Output>) {
        if self.backlog.is_none() {
            self.timeline = None;
            self.backlog = Some(Backlog::new(self.config.repl_backlog_size, self.history.offset()));
            out.push(Output::Feed(true));
        }
    }

    /// DEBUG CHANGE-REPL-ID.
    pub fn change_id(&mut self) {
        let id = (self.new_id)();
        self.history.begin_anew(id);
    }

    // ---- attaching ----

    fn sync(&mut self, now: i64, id: ReplicaId, about: About, request: SyncRequest, out: &mut Vec<Output>) {
        if self.find(id).is_some() {
            return;
        }
        let refused = match self.upstream {
            Upstream::Down if !(about.is_member && self.is_fed()) => {
                Some("-NOMASTERLINK Can't SYNC while not connected with my master\r\n")
            }
            // A member declines a snapshot that is older than its own data.
            Upstream::Down | Upstream::Connected if about.is_member && self.is_behind(&request) => {
                Some("-NOMASTERLINK Can't SYNC from a replica that has less of the stream\r\n")
            }
            _ if about.is_archiver && !self.is_fed() => Some("-NOMASTERLINK Ask for REPLCONF TIMELINE first\r\n"),
            _ if about.contents.is_filtered() && !about.eof => Some("-ERR Filtered replica requires EOF capability\r\n"),
            _ => None,
        };
        if let Some(reply) = refused {
            return out.push(Output::Refuse { to: id, reply: reply.to_owned() });
        }
        log(out, Level::Notice, format!("Replica {} asks for synchronization", about.name()));
        let is_old = request == SyncRequest::Sync;
        if let SyncRequest::Psync { id: history, offset, .. } = request {
            match self.may_continue(&history, offset, &about, out) {
                Some(from) => return self.continue_from(now, id, about, from, out),
                None if about.is_archiver && !about.rdb_only => {
                    return self.continue_from(now, id, about, self.history.offset(), out);
                }
                None => self.counts.sync_partial_err += u64::from(history.first() != Some(&b'?')),
            }
            if about.keeps_data && self.has_lost(ReplId::parse(&history)) {
                return out.push(Output::Refuse { to: id, reply: format!("{}\r\n", request::NO_HISTORY) });
            }
        }
        if self.history.has_diverged() && !about.rdb_only {
            let reply = "-NOMASTERLINK Can't SYNC from a replica that has skipped writes\r\n".to_owned();
            return out.push(Output::Refuse { to: id, reply });
        }
        self.counts.sync_full += 1;
        let will_follow = !about.rdb_only;
        self.replicas.push((id, Replica::new(about, is_old, State::WaitsForCut, now)));
        if self.replicas.len() == 1 && self.backlog.is_none() {
            // Without a backlog the shards' commands were not counted, so the old id and offset do not describe the data any more.
            let fresh = (self.new_id)();
            self.history.begin_anew(fresh);
            self.need_backlog(out);
            let ids = format!("'{}' and '{}'", self.history.id(), self.history.second_id());
            log(out, Level::Notice, format!("Replication backlog created, my new replication IDs are {ids}"));
        }
        if will_follow {
            self.note_served();
        }
        self.wait_for_snapshot(now, id, out);
    }

    /// Whether the replica has more of this node's history than this node.
    fn is_behind(&self, request: &SyncRequest) -> bool {
        let SyncRequest::Psync { id, offset, .. } = request else { return false };
        self.history.id().is(id) && *offset > signed(self.history.offset().next_byte())
    }

    /// Whether a replica's data is from before this node's empty start. A replica that was restarted from an append-only file cannot
    /// name its history.
    fn has_lost(&self, history: Option<ReplId>) -> bool {
        self.started_empty && history.map_or(self.served_ids.is_empty(), |id| !self.served_ids.contains(&id))
    }

    fn note_served(&mut self) {
        if self.served_ids.front() != Some(&self.history.id()) {
            self.served_ids.push_front(self.history.id());
            self.served_ids.truncate(SERVED_IDS_MAX);
        }
    }

    /// The offset from which a replica can continue; `None`: it needs a full synchronization, and the log says why.
    fn may_continue(&self, id: &[u8], requested: i64, about: &About, out: &mut Vec<Output>) -> Option<Offset> {
        let (name, asked) = (about.name(), request::printable(id));
        if let Err(mismatch) = self.history.may_continue(id, requested) {
            let (first, second) = (self.history.id(), self.history.second_id());
            let why = match mismatch {
                Mismatch::NotAsked => format!("Full resync requested by replica {name}"),
                Mismatch::UnknownId => format!(
                    "Partial resynchronization not accepted: Replication ID mismatch \
                     (Replica asked for '{asked}', my replication IDs are '{first}' and '{second}')"
                ),
                Mismatch::BeyondSecondId => format!(
                    "Partial resynchronization not accepted: Requested offset for second ID was {requested}, \
                     but I can reply up to {}",
                    self.history.second_repl_offset()
                ),
            };
            log(out, Level::Notice, why);
            return None;
        }
        let offset = requested.checked_sub(1).and_then(|offset| u64::try_from(offset).ok()).map(Offset);
        let offset = offset.filter(|offset| self.backlog.as_ref().is_some_and(|backlog| backlog.covers(*offset)));
        if offset.is_none() {
            let what = format!("Unable to partial resync with replica {name} for lack of backlog");
            log(out, Level::Notice, format!("{what} (Replica request was: {requested})."));
            if requested > signed(self.history.offset().0) {
                let what = "tried to PSYNC with an offset that is greater than the master replication offset.";
                log(out, Level::Warning, format!("Warning: replica {name} {what}"));
            }
        }
        offset
    }

    fn continue_from(&mut self, now: i64, id: ReplicaId, about: About, offset: Offset, out: &mut Vec<Output>) {
        let reply = match self.history.id() {
            id if about.is_archiver => format!("+CONTINUE {id} {offset}\r\n"),
            id if about.psync2 => format!("+CONTINUE {id}\r\n"),
            _ => "+CONTINUE\r\n".to_owned(),
        };
        let bytes = self.history.offset().since(offset);
        let accepted = format!("Partial resynchronization request from {} accepted.", about.name());
        let is_replica = !about.is_archiver;
        let mut replica = Replica::new(about, false, State::Online { until_ack: false }, now);
        replica.emitted = offset;
        self.replicas.push((id, replica));
        self.counts.sync_partial_ok += 1;
        if is_replica {
            self.note_served();
        }
        self.send(now, id, reply.into_bytes(), out);
        let from = offset.next_byte();
        log(out, Level::Notice, format!("{accepted} Sending {bytes} bytes of backlog starting from offset {from}."));
        self.pump_all(now, out);
    }

    // ---- attached ----

    fn received(&mut self, now: i64, id: ReplicaId, bytes: &[u8], out: &mut Vec<Output>) {
        let end = self.history.offset();
        let Some((_, replica)) = self.replicas.iter_mut().find(|(found, _)| *found == id) else { return };
        // A replica that loads its data set sends only newlines.
        replica.heard_ms = now;
        let mut input = std::mem::take(&mut replica.input);
        let good = input.acks(bytes, |ack| {
            replica.acked = replica.acked.max(Offset(ack.offset));
            self.acknowledged = self.acknowledged.max(replica.acked.min(end));
            replica.skipped_writes = ack.skipped_writes;
            replica.vouched = ack.vouched.or(replica.vouched);
            let on_disk = ack.on_disk.map(Offset);
            replica.acked_on_disk = replica.acked_on_disk.max(on_disk);
            if let State::Online { until_ack } = &mut replica.state {
                *until_ack = false;
            }
        });
        replica.input = input;
        match good {
            Ok(()) => self.pump_all(now, out),
            Err(replica::Nonsense) => self.close(now, id, Close::Now, out),
        }
    }

    fn sent(&mut self, now: i64, id: ReplicaId, bytes: u64, out: &mut Vec<Output>) {
        let Some(replica) = self.find(id) else { return };
        replica.sent(bytes, now);
        match replica.state {
            State::File { is_streamed } if replica.in_flight == 0 => self.put_online(now, id, is_streamed, out),
            State::Leaving if replica.in_flight == 0 => return self.close(now, id, Close::Now, out),
            _ => {}
        }
        self.pump_all(now, out);
        self.trim();
    }

    /// Emits more of the stream for each replica that has less than [`WINDOW_BYTES`] in flight.
    fn pump_all(&mut self, now: i64, out: &mut Vec<Output>) {
        let Some(backlog) = &self.backlog else { return };
        for (id, replica) in &mut self.replicas {
            if !matches!(replica.state, State::Online { until_ack: false }) {
                continue;
            }
            assert!(backlog.covers(self.spill.skip(replica.emitted)), "what a replica has to be sent is kept");
            if replica.in_flight < WINDOW_BYTES
                && !backlog.covers(replica.emitted)
                && let Some(spilled) = self.spill.range_from(replica.emitted)
            {
                let bytes = (spilled.end - spilled.start).min(WINDOW_BYTES - replica.in_flight);
                replica.emitted = replica.emitted.plus(bytes);
                replica.gave_out(bytes, now);
                out.push(Output::SendSpilled { to: *id, range: spilled.start..spilled.start + bytes });
            }
            while replica.in_flight < WINDOW_BYTES
                && let Some(bytes) = backlog.chunk(replica.emitted, (WINDOW_BYTES - replica.in_flight) as usize)
            {
                replica.emitted = replica.emitted.plus(bytes.len() as u64);
                replica.gave_out(bytes.len() as u64, now);
                out.push(Output::Send { to: *id, bytes });
            }
            if replica.vouched.is_some()
                && replica.round < self.round
                && replica.emitted == backlog.end()
                && replica.in_flight < WINDOW_BYTES
            {
                let bytes = format!(":{}\r\n", self.round).into_bytes();
                replica.round = self.round;
                replica.gave_out(bytes.len() as u64, now);
                out.push(Output::Send { to: *id, bytes: bytes.into() });
            }
        }
    }

    fn send(&mut self, now: i64, id: ReplicaId, bytes: Vec<u8>, out: &mut Vec<Output>) {
        if let Some(replica) = self.find(id) {
            replica.gave_out(bytes.len() as u64, now);
            out.push(Output::Send { to: id, bytes: bytes.into() });
        }
    }

    /// Trims the backlog to its configured size, keeping the bytes that replicas still need.
    fn trim(&mut self) {
        self.end_unneeded_spill();
        let needed = self.needed();
        if let Some(backlog) = &mut self.backlog {
            backlog.trim(needed);
        }
    }

    /// The lowest offset that a replica has yet to be sent from the backlog.
    fn needed(&self) -> Option<Offset> {
        self.replicas
            .iter()
            .filter(|(_, replica)| replica.needs_stream())
            .map(|(_, replica)| self.spill.skip(replica.emitted))
            .min()
    }

    fn close_over_limit(&mut self, now: i64, out: &mut Vec<Output>) {
        let (config, end) = (&self.config, self.history.offset());
        // A limit below the backlog's size would disconnect a replica right after its partial resync.
        let hard_bytes = config.hard_bytes.max(config.repl_backlog_size);
        let mut over = Vec::new();
        for (id, replica) in &mut self.replicas {
            let waiting = waiting_bytes(replica, &self.spill, end);
            let is_hard = config.hard_bytes > 0 && waiting >= hard_bytes;
            let is_soft = config.soft_bytes > 0 && waiting >= config.soft_bytes;
            let since = is_soft.then(|| *replica.soft_since.get_or_insert(now));
            replica.soft_since = since;
            let soft_ms = i64::try_from(config.soft_s.saturating_mul(1000)).unwrap_or(i64::MAX);
            if is_hard || since.is_some_and(|since| now.saturating_sub(since) > soft_ms) {
                over.push(*id);
            }
        }
        over.into_iter().for_each(|id| self.close(now, id, Close::OverLimit, out));
    }

    // ---- leaving ----

    fn close(&mut self, now: i64, id: ReplicaId, how: Close, out: &mut Vec<Output>) {
        out.push(Output::Close { replica: id, how });
        self.remove(now, id, out);
    }

    /// Forgets a replica whose connection has ended.
    fn remove(&mut self, now: i64, id: ReplicaId, out: &mut Vec<Output>) {
        let Some(at) = self.replicas.iter().position(|(found, _)| *found == id) else { return };
        let (_, replica) = self.replicas.remove(at);
        log(out, Level::Warning, format!("Connection with replica {} lost.", replica.name()));
        if self.replicas.is_empty() {
            self.no_replicas_since = now;
        }
        if replica.state == State::WaitsForEnd {
            self.give_up_unwanted_snapshot(out);
        }
        self.trim();
    }

    fn disconnect_all(&mut self, now: i64, out: &mut Vec<Output>) {
        let ids: Vec<ReplicaId> = self.replicas.iter().map(|(id, _)| *id).collect();
        ids.into_iter().for_each(|id| self.close(now, id, Close::Now, out));
    }

    // ---- time ----

    fn tick(&mut self, now: i64, out: &mut Vec<Output>) {
        if now < self.next_cron_ms {
            return;
        }
        self.next_cron_ms = now + CRON_MS;
        let period = u64::from(self.config.repl_ping_replica_period_s.max(1));
        let is_primary = self.upstream == Upstream::None;
        let pings = is_primary && !self.holds_pings && !self.is_ending;
        if self.cron_loops.is_multiple_of(period) && pings && !self.replicas.is_empty() {
            self.append(now, PING, out);
        }
        self.cron_loops += 1;
        self.timeline(now);
        self.keep_waiting_alive(now, out);
        self.close_timed_out(now, out);
        self.close_over_limit(now, out);
        self.free_backlog(now, out);
        self.begin_pending(now, out);
    }

    fn close_timed_out(&mut self, now: i64, out: &mut Vec<Output>) {
        let timeout_ms = i64::from(self.config.repl_timeout_s) * 1000;
        let streams = self.snapshot.is_streamed();
        let mut timed_out = BTreeMap::new();
        for (id, replica) in &self.replicas {
            let is_stuck = replica.stuck_since.is_some_and(|since| now.saturating_sub(since) > timeout_ms);
            let phase = match replica.state {
                State::Online { .. } if !replica.is_old && now.saturating_sub(replica.heard_ms) > timeout_ms => "streaming",
                State::WaitsForEnd if streams && is_stuck => "full",
                State::File { .. } | State::Leaving if is_stuck => "full",
                _ => continue,
            };
            timed_out.insert(*id, format!("Disconnecting timedout replica ({phase} sync): {}", replica.name()));
        }
        for (id, line) in timed_out {
            log(out, Level::Warning, line);
            self.close(now, id, Close::Now, out);
        }
    }

    /// Drops the backlog after `repl-backlog-ttl` without replicas, and takes a new id: later commands are not counted, so no replica may continue
    /// by the old id.
    fn free_backlog(&mut self, now: i64, out: &mut Vec<Output>) {
        let ttl_s = self.config.repl_backlog_ttl_s;
        let idle_s = now.saturating_sub(self.no_replicas_since).max(0) as u64 / 1000;
        let is_idle = self.replicas.is_empty() && self.upstream == Upstream::None;
        if ttl_s > 0 && is_idle && idle_s > ttl_s && self.backlog.take().is_some() {
            self.change_id();
            self.give_up_ordered_snapshot(out);
            out.push(Output::Feed(false));
            log(out, Level::Notice, format!("Replication backlog freed after {ttl_s} seconds without connected replicas."));
        }
    }

    fn find(&mut self, id: ReplicaId) -> Option<&mut Replica> {
        self.replicas.iter_mut().find(|(found, _)| *found == id).map(|(_, replica)| replica)
    }
}

/// The bytes that are kept in memory because this replica's connection has not accepted them yet. `end`: the end of the stream.
fn waiting_bytes(replica: &Replica, spill: &spill::Spill, end: Offset) -> u64 {
    replica.buffered
        + if replica.needs_stream() { end.since(spill.skip(replica.emitted)) + replica.stream_in_flight() } else { 0 }
}

fn log(out: &mut Vec<Output>, level: Level, message: String) {
    out.push(Output::Log(level, message));
}
