//! Full synchronization: snapshots for replicas, and the replicas that wait for them.
//!
//! There is one snapshot at a time. When its contents are fixed (the *cut*), all waiting replicas that want the same contents share it. A replica
//! that comes while a snapshot is being written to disk can join it, as the backlog has every command since the cut.

use super::replica::State;
use super::request::{About, Contents};
use super::{Close, OtherSave, Output, Primary, ReplicaId, Target, log};
use crate::backlog::Chunk;
use crate::history::{Offset, ReplId};
use kvmachine::Level;

/// The snapshot for replicas.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Snapshot {
    None,
    /// Requested, but the cut has not been made yet.
    Ordered {
        target: Target,
        contents: Contents,
    },
    /// It is being written to disk.
    Written,
    /// It is being sent to the replicas' connections, and will end with the mark. `is_ahead`: without waiting for them.
    Streamed {
        mark: ReplId,
        is_ahead: bool,
    },
    /// No replica waits for it any more, but the caller has not reported its end yet.
    GivenUp,
}

impl Snapshot {
    pub(crate) fn is_streamed(self) -> bool {
        matches!(self, Snapshot::Streamed { .. })
    }
}

impl Primary {
    /// Requests a snapshot for a new replica, or lets the replica join the running one or wait for the next.
    pub(super) fn wait_for_snapshot(&mut self, now: i64, id: ReplicaId, out: &mut Vec<Output>) {
        let own_dialect = self.config.dialect;
        let names_redis = self.config.names_redis_dialect;
        let Some(about) = self.find(id).map(|replica| &mut replica.about) else { return };
        // `redis-cli --rdb` makes a file, and does not know who will read it.
        if about.reads_any_dialect || about.rdb_only || (names_redis && !about.contents.dialect.is_valkey()) {
            about.contents.dialect = own_dialect;
        }
        let about = about.clone();
        let notice = |out: &mut Vec<Output>, message: &str| log(out, Level::Notice, message.to_owned());
        let delayed =
            self.config.repl_diskless_sync && about.eof && !about.is_member && self.config.repl_diskless_sync_delay_s > 0;
        match (self.snapshot, self.other_save) {
            (Snapshot::Written, _) | (Snapshot::None, OtherSave::Rdb) => match self.joinable(id, &about) {
                Some(cut) => {
                    self.attach(now, id, cut, out);
                    notice(out, "Waiting for end of BGSAVE for SYNC");
                }
                None => notice(out, "Can't attach the replica to the current BGSAVE. Waiting for next BGSAVE for SYNC"),
            },
            (Snapshot::Streamed { .. }, _) => notice(out, "Current BGSAVE has socket target. Waiting for next BGSAVE for SYNC"),
            // The replica will share that snapshot, if it wants the same contents.
            (Snapshot::Ordered { .. }, _) => {}
            (Snapshot::GivenUp, _) | (Snapshot::None, OtherSave::Rewrite) => {
                notice(out, "No BGSAVE in progress, but another BG operation is active. BGSAVE for replication delayed")
            }
            (Snapshot::None, OtherSave::None) if delayed => notice(out, "Delay next BGSAVE for diskless SYNC"),
            (Snapshot::None, OtherSave::None) => self.order(about.contents, about.eof, out),
        }
    }

    /// The offset of the snapshot that is being written for another replica, if this replica can be sent the same file.
    fn joinable(&self, id: ReplicaId, about: &About) -> Option<Offset> {
        let (_, other) = self.replicas.iter().find(|(other_id, other)| {
            let has_stream = !other.about.rdb_only || about.rdb_only;
            *other_id != id && other.state == State::WaitsForEnd && has_stream
        })?;
        let knows_as_much = about.eof >= other.about.eof && about.psync2 >= other.about.psync2;
        (knows_as_much && about.contents == other.contents()).then_some(other.emitted)
    }

    fn order(&mut self, contents: Contents, all_know_eof: bool, out: &mut Vec<Output>) {
        // The node's own file is complete, and in its own dialect.
        let is_unlike_file = contents.is_filtered() || contents.dialect != self.config.dialect;
        let streamed = (self.config.repl_diskless_sync || is_unlike_file) && all_know_eof;
        let target = if streamed { Target::Sockets } else { Target::Disk };
        let name = if streamed { "replicas sockets" } else { "disk" };
        log(out, Level::Notice, format!("Starting BGSAVE for SYNC with target: {name}"));
        self.snapshot = Snapshot::Ordered { target, contents };
        out.push(Output::BeginSnapshot { target, contents });
    }

    /// Requests the snapshot that replicas wait for, once it is due. A streamed one is delayed (`repl-diskless-sync-delay`) so
    /// that more replicas share it.
    pub(super) fn begin_pending(&mut self, now: i64, out: &mut Vec<Output>) {
        if self.snapshot != Snapshot::None || self.other_save != OtherSave::None {
            return;
        }
        let mut waiting = self.replicas.iter().map(|(_, replica)| replica).filter(|replica| replica.state == State::WaitsForCut);
        let Some(first) = waiting.next() else { return };
        let contents = first.contents();
        let (mut all_know_eof, mut count, mut waited_ms) = (first.about.eof, 1, now - first.heard_ms);
        for replica in waiting.filter(|replica| replica.contents() == contents) {
            all_know_eof &= replica.about.eof;
            waited_ms = waited_ms.max(now - replica.heard_ms);
            count += 1;
        }
        let config = &self.config;
        let enough = config.repl_diskless_sync_max_replicas;
        let is_time = !config.repl_diskless_sync
            || self.replicas.iter().any(|(_, replica)| replica.state == State::WaitsForCut && replica.about.is_member)
            || (enough > 0 && count >= enough)
            || waited_ms / 1000 >= i64::from(config.repl_diskless_sync_delay_s);
        if is_time {
            self.order(contents, all_know_eof, out);
        }
    }

    /// The contents of the snapshot are fixed; it has the data of offset `at`.
    pub(super) fn snapshot_begun(&mut self, now: i64, at: Offset, out: &mut Vec<Output>) {
        let Snapshot::Ordered { target, contents } = self.snapshot else { return };
        let streamed = target == Target::Sockets;
        let fits = self.backlog.as_ref().is_some_and(|backlog| backlog.covers(at));
        let joins = |replica: &super::Replica| {
            fits && replica.state == State::WaitsForCut && replica.contents() == contents && (replica.about.eof || !streamed)
        };
        let ids: Vec<ReplicaId> = self.replicas.iter().filter(|(_, replica)| joins(replica)).map(|(id, _)| *id).collect();
        if ids.is_empty() {
            self.snapshot = Snapshot::GivenUp;
            return out.push(Output::GiveUpSnapshot);
        }
        let mark = (self.new_id)();
        self.snapshot = if streamed { Snapshot::Streamed { mark, is_ahead: false } } else { Snapshot::Written };
        for id in ids {
            self.attach(now, id, at, out);
            if streamed {
                self.send(now, id, format!("$EOF:{mark}\r\n").into_bytes(), out);
            }
        }
    }

    /// Tells a replica that it gets the snapshot with the data of offset `cut`.
    fn attach(&mut self, now: i64, id: ReplicaId, cut: Offset, out: &mut Vec<Output>) {
        let reply = format!("+FULLRESYNC {} {cut}\r\n", self.history.id());
        let Some(replica) = self.find(id) else { return };
        replica.state = State::WaitsForEnd;
        replica.emitted = cut;
        if !replica.is_old {
            self.send(now, id, reply.into_bytes(), out);
        }
    }

    /// The replicas that the snapshot is streamed to.
    fn streamed_to(&self) -> impl Iterator<Item = &(ReplicaId, super::Replica)> {
        self.replicas.iter().filter(|(_, replica)| self.snapshot.is_streamed() && replica.state == State::WaitsForEnd)
    }

    /// Whether a snapshot is being streamed that replicas wait for.
    pub fn is_streaming(&self) -> bool {
        self.snapshot.is_streamed()
    }

    /// Whether all replicas of a streamed snapshot have room for its next bytes. The slowest of them decides.
    pub fn wants_chunk(&self) -> bool {
        self.snapshot.is_streamed() && self.streamed_to().all(|(_, replica)| replica.in_flight < super::WINDOW_BYTES)
    }

    pub(super) fn snapshot_chunk(&mut self, now: i64, bytes: Vec<u8>, out: &mut Vec<Output>) {
        let ids: Vec<ReplicaId> = self.streamed_to().map(|(id, _)| *id).collect();
        let bytes = Chunk::from(bytes);
        for id in ids {
            if let Some(replica) = self.find(id) {
                replica.gave_out(bytes.len() as u64, now);
                out.push(Output::Send { to: id, bytes: bytes.clone() });
            }
        }
    }

    /// Notes that the streamed snapshot no longer waits for its replicas, and returns those replicas.
    fn left_behind(&mut self) -> impl Iterator<Item = &mut (ReplicaId, super::Replica)> {
        if let Snapshot::Streamed { is_ahead, .. } = &mut self.snapshot {
            *is_ahead = true;
        }
        let is_streamed = self.snapshot.is_streamed();
        self.replicas.iter_mut().filter(move |(_, replica)| is_streamed && replica.state == State::WaitsForEnd)
    }

    pub(super) fn snapshot_spooled(&mut self, now: i64, range: std::ops::Range<u64>, out: &mut Vec<Output>) {
        for (id, replica) in self.left_behind() {
            replica.gave_out(range.end - range.start, now);
            out.push(Output::SendFile { to: *id, range: range.clone() });
        }
    }

    pub(super) fn snapshot_buffered(&mut self, now: i64, bytes: Vec<u8>, out: &mut Vec<Output>) {
        self.left_behind().for_each(|(_, replica)| replica.buffered += bytes.len() as u64);
        self.snapshot_chunk(now, bytes, out);
        self.close_over_limit(now, out);
    }

    pub(super) fn snapshot_done(&mut self, now: i64, file_bytes: u64, out: &mut Vec<Output>) {
        let waiting: Vec<ReplicaId> =
            self.replicas.iter().filter(|(_, replica)| replica.state == State::WaitsForEnd).map(|(id, _)| *id).collect();
        match std::mem::replace(&mut self.snapshot, Snapshot::None) {
            Snapshot::Streamed { mark, is_ahead } => {
                let up = waiting.len();
                log(out, Level::Warning, format!("Diskless rdb transfer, done reading from pipe, {up} replicas still up."));
                for id in waiting {
                    self.send(now, id, mark.as_str().as_bytes().to_vec(), out);
                    match self.find(id).filter(|_| is_ahead) {
                        Some(replica) => replica.state = State::File { is_streamed: true },
                        None => self.put_online(now, id, true, out),
                    }
                }
            }
            Snapshot::Written => {
                for id in waiting {
                    self.send(now, id, format!("${file_bytes}\r\n").into_bytes(), out);
                    if let Some(replica) = self.find(id) {
                        replica.state = State::File { is_streamed: false };
                        replica.gave_out(file_bytes, now);
                        out.push(Output::SendFile { to: id, range: 0..file_bytes });
                    }
                }
            }
            Snapshot::None | Snapshot::Ordered { .. } | Snapshot::GivenUp => {}
        }
        self.begin_pending(now, out);
    }

    pub(super) fn snapshot_failed(&mut self, now: i64, out: &mut Vec<Output>) {
        let before_the_cut = match std::mem::replace(&mut self.snapshot, Snapshot::None) {
            Snapshot::None => return,
            Snapshot::GivenUp => return self.begin_pending(now, out),
            Snapshot::Ordered { .. } => true,
            Snapshot::Written | Snapshot::Streamed { .. } => false,
        };
        let lost = if before_the_cut { State::WaitsForCut } else { State::WaitsForEnd };
        let ids: Vec<ReplicaId> = self.replicas.iter().filter(|(_, replica)| replica.state == lost).map(|(id, _)| *id).collect();
        if before_the_cut {
            log(out, Level::Warning, "BGSAVE for replication failed".to_owned());
        }
        for id in ids {
            if before_the_cut {
                self.send(now, id, b"-ERR BGSAVE failed, replication can't continue\r\n".to_vec(), out);
                self.close(now, id, Close::AfterOutput, out);
            } else {
                log(out, Level::Warning, "SYNC failed. BGSAVE child returned an error".to_owned());
                self.close(now, id, Close::Now, out);
            }
        }
    }

    /// A replica that waited for the snapshot is gone: gives the snapshot up if no other replica waits for it.
    pub(super) fn give_up_unwanted_snapshot(&mut self, out: &mut Vec<Output>) {
        if self.replicas.iter().any(|(_, replica)| replica.state == State::WaitsForEnd) {
            return;
        }
        match self.snapshot {
            Snapshot::Streamed { .. } => {
                let line = "Diskless rdb transfer, last replica dropped, killing fork child.";
                log(out, Level::Warning, line.to_owned());
            }
            Snapshot::Written if !self.config.has_save_points => {}
            _ => return,
        }
        self.snapshot = Snapshot::GivenUp;
        out.push(Output::GiveUpSnapshot);
    }

    /// Gives up a snapshot whose contents are not fixed yet, because the stream ends. A later replica must not get it: commands
    /// between its cut and the start of the next stream would be in neither.
    pub(super) fn give_up_ordered_snapshot(&mut self, out: &mut Vec<Output>) {
        if matches!(self.snapshot, Snapshot::Ordered { .. }) {
            self.snapshot = Snapshot::GivenUp;
            out.push(Output::GiveUpSnapshot);
        }
    }

    /// Starts sending the stream to a replica whose snapshot has been sent or completely queued. `until_ack`: wait for its first
    /// ACK before sending.
    pub(super) fn put_online(&mut self, now: i64, id: ReplicaId, until_ack: bool, out: &mut Vec<Output>) {
        let Some(replica) = self.find(id) else { return };
        let has_snapshot = matches!(replica.state, State::WaitsForEnd | State::File { .. });
        assert!(has_snapshot, "the stream follows a replica's snapshot");
        let name = replica.name();
        if until_ack {
            let waits = "Waiting for REPLCONF ACK from slave to enable streaming";
            log(out, Level::Notice, format!("Streamed RDB transfer with replica {name} succeeded (socket). {waits}"));
        }
        if !replica.about.rdb_only {
            replica.state = State::Online { until_ack };
            replica.heard_ms = now;
            return log(out, Level::Notice, format!("Synchronization with replica {name} succeeded"));
        }
        replica.state = State::Leaving;
        let is_sent = replica.in_flight == 0;
        let line = format!("RDB transfer completed, rdb only replica ({name}) should be disconnected asap");
        log(out, Level::Notice, line);
        if is_sent {
            self.close(now, id, Close::Now, out);
        }
    }

    /// Sends newlines to replicas that wait for a snapshot, so that they do not take the connection for dead.
    pub(super) fn keep_waiting_alive(&mut self, now: i64, out: &mut Vec<Output>) {
        let streams = self.snapshot.is_streamed();
        let waits = |state| state == State::WaitsForCut || (state == State::WaitsForEnd && !streams);
        let waiting: Vec<ReplicaId> =
            self.replicas.iter().filter(|(_, replica)| waits(replica.state)).map(|(id, _)| *id).collect();
        waiting.into_iter().for_each(|id| self.send(now, id, b"\n".to_vec(), out));
    }
}
