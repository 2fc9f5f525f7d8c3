//! The replicas of this node: their connections, their snapshots, and clients that wait until replicas have acknowledged something (WAIT, WAITAOF,
//! SHUTDOWN).

use super::Peers;
use super::transport::{Post, Transport};
use crate::exchange::peers::{Disks, ReplicaConnection, SnapshotStep, Wait};
use crate::exchange::persistence::Saving;
use crate::observe::log;
use crossbeam_channel::Sender;
use kvconfig::Config;
use kvheap::Account;
use kvheap::budget::{self, Balances};
use kvreplication::history::{Offset, Position};
use kvreplication::primary::{self, Close, Input, OtherSave, Output, ReplicaId};
use kvshard::ShardId;
use kvshard::keyspace::ClientId;
use std::collections::VecDeque;
use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

#[derive(Default)]
pub(super) struct Replicas {
    /// WAIT and WAITAOF commands, each with the offset that replicas are to acknowledge.
    waits: Vec<(Wait, Offset)>,
    /// `None`: no SHUTDOWN waits for replicas.
    ending: Option<Ending>,
    /// Pieces of a streamed snapshot that replicas have no room for yet.
    pieces: VecDeque<Vec<u8>>,
    /// The last piece of the streamed snapshot has come.
    is_whole: bool,
    /// The file of the [`SnapshotStep`] that is being handled.
    file: Option<Arc<File>>,
}

/// A SHUTDOWN that waits for the replicas.
struct Ending {
    /// Deadline after which the node shuts down anyway, milliseconds since 1970.
    until_ms: i64,
    /// Writes are paused, so `place` is final.
    is_paused: bool,
    /// The offset that the replicas are to acknowledge.
    place: Offset,
    /// The `place` for which the replicas were last asked to acknowledge; `None`: not asked yet.
    asked: Option<Offset>,
}

impl Replicas {
    /// Moves the offset that a pending SHUTDOWN waits for, after the cores have written more.
    pub(crate) fn move_ending(&mut self, place: Offset) {
        if let Some(ending) = &mut self.ending {
            ending.place = place;
        }
    }
}

impl<T: Transport> Peers<T> {
    fn step(&mut self, input: Input<'_>) {
        self.machine.step_replicas(self.now, input, &mut self.outputs);
        self.settle();
    }

    pub(super) fn perform_for_replicas(&mut self, output: Output) {
        match output {
            Output::Send { to, bytes } => self.post(to, Post::Bytes(bytes)),
            Output::SendFile { to, range } => {
                let file = self.replicas.file.clone().expect("a file is sent while its step is handled");
                self.post(to, Post::File { file, range });
            }
            Output::Refuse { to, reply } => {
                self.post(to, Post::Bytes(reply.into_bytes().into()));
                self.post(to, Post::End);
            }
            Output::Close { replica, how: Close::AfterOutput } => self.post(replica, Post::End),
            Output::Close { replica, how: how @ (Close::Now | Close::OverLimit) } => {
                let connection = ClientId(replica.0);
                if let Some(about) = self.connections.remove(&connection) {
                    if how == Close::OverLimit {
                        let client = about.line(self.now);
                        log::warning(&format!(
                            "Client {client} scheduled to be closed ASAP for overcoming of output buffer limits."
                        ));
                    }
                    self.transport.shut_down(connection);
                }
            }
            Output::BeginSnapshot { target, contents } => {
                self.node.replication.request(|pending| pending.snapshot = Some((target, contents)));
                self.to_cores.wake(ShardId::FIRST);
            }
            Output::GiveUpSnapshot => self.give_up_snapshot(),
            // Never emitted by `Replicator`, which requests a mode switch instead.
            Output::Feed(_) => {}
            Output::Log(level, message) => log::write(level, &message),
        }
    }

    /// Holds the stream to its budget. Call this when the stream or the data has grown.
    pub(super) fn fit_memory(&mut self) {
        if self.node.is_embedded() {
            return;
        }
        budget::note_stream(self.machine.endpoint().primary().backlog().map_or(0, |backlog| backlog.shared_bytes()));
        let balances = budget::is_limited().then(Balances::read);
        let room = balances.map_or(i64::MAX, |all| all.budget(Account::Replication) as i64 - all.of(Account::Replication) as i64);
        let bytes_min = budget::share(Account::Replication) / 2;
        self.machine.step_replicas(self.now, Input::Memory { room, bytes_min }, &mut self.outputs);
    }

    fn post(&mut self, to: ReplicaId, post: Post) {
        self.transport.post(ClientId(to.0), post);
    }

    // ---- snapshots ----

    /// The kind of the running save, unless that save is for replicas.
    pub(super) fn other_save(&self) -> OtherSave {
        match self.node.persistence.rdb().running.map(|running| running.saving) {
            None | Some(Saving::Replicas { .. }) => OtherSave::None,
            Some(Saving::Rewrite { .. }) => OtherSave::Rewrite,
            Some(_) => OtherSave::Rdb,
        }
    }

    /// The shards have fixed the contents of a snapshot; see [`ToPeers::Cut`](crate::exchange::peers::ToPeers::Cut).
    pub(super) fn cut(&mut self, for_replicas: bool, position: &Sender<Position>) {
        self.stream_on();
        if let Some(at) = self.machine.position() {
            // The receiver is gone if the snapshot has been aborted.
            let _gone = position.send(at);
        }
        if for_replicas {
            self.replicas.pieces = VecDeque::new();
            self.replicas.is_whole = false;
            self.machine.snapshot_begun(self.now, &mut self.outputs);
            self.settle();
            self.announce_disposable(true);
        }
    }

    pub(super) fn snapshot(&mut self, step: SnapshotStep) {
        match step {
            SnapshotStep::Bytes(bytes) => self.replicas.pieces.push_back(bytes),
            SnapshotStep::Spooled { file, range } => {
                self.pass_pieces(|_| true);
                self.replicas.file = Some(file);
                self.step(Input::SnapshotSpooled(range));
            }
            SnapshotStep::Buffered(bytes) => {
                // The pieces that have waited for room count against the limit too.
                let earlier = self.replicas.pieces.make_contiguous().concat();
                self.drop_pieces();
                self.step(Input::SnapshotBuffered([earlier, bytes].concat()));
            }
            SnapshotStep::Whole => self.replicas.is_whole = true,
            SnapshotStep::File { file, bytes: file_bytes } => {
                self.replicas.file = Some(Arc::new(file));
                self.step(Input::SnapshotDone { file_bytes });
            }
            SnapshotStep::Failed => {
                self.drop_pieces();
                self.step(Input::SnapshotFailed);
            }
        }
        self.replicas.file = None;
        self.pump_snapshot();
    }

    /// Drops the pieces of a streamed snapshot that nobody waits for any more.
    fn drop_pieces(&mut self) {
        self.replicas.pieces.drain(..).for_each(|piece| self.node.replication.took_snapshot_bytes(piece.len()));
    }

    /// Passes on as much of a streamed snapshot as the replicas have room for.
    pub(super) fn pump_snapshot(&mut self) {
        if !self.machine.endpoint().primary().is_streaming() {
            self.drop_pieces();
        }
        self.pass_pieces(primary::Primary::wants_chunk);
        if self.replicas.is_whole && self.replicas.pieces.is_empty() {
            self.replicas.is_whole = false;
            self.step(Input::SnapshotDone { file_bytes: 0 });
        }
    }

    fn pass_pieces(&mut self, goes_on: impl Fn(&primary::Primary) -> bool) {
        while goes_on(self.machine.endpoint().primary())
            && let Some(piece) = self.replicas.pieces.pop_front()
        {
            self.node.replication.took_snapshot_bytes(piece.len());
            self.machine.step_replicas(self.now, Input::SnapshotChunk(piece), &mut self.outputs);
            self.perform();
        }
    }

    fn give_up_snapshot(&mut self) {
        if self.node.replication.cancel_snapshot_request() {
            return self.machine.step_replicas(self.now, Input::SnapshotFailed, &mut self.outputs);
        }
        let persistence = &self.node.persistence;
        if persistence.rdb().running.is_some_and(|running| matches!(running.saving, Saving::Replicas { .. })) {
            persistence.give_up.store(true, Ordering::Relaxed);
        }
    }

    // ---- connections ----

    /// Takes over the connection of a client that has sent PSYNC or SYNC.
    pub(super) fn adopt(&mut self, replica: ReplicaConnection) {
        let ReplicaConnection { socket, tls, client, about, request, input } = replica;
        let connection = ClientId(client.id);
        if self.transport.adopt(connection, socket, tls).is_err() {
            return log::warning("No descriptor is left for a replica's connection");
        }
        self.connections.insert(connection, Arc::new(client));
        self.stream_on();
        self.step(Input::Sync { replica: ReplicaId(connection.0), about, request });
        self.announce_disposable(true);
        if !input.is_empty() {
            self.replica_said(connection, &input);
        }
    }

    pub(super) fn replica_said(&mut self, connection: ClientId, bytes: &[u8]) {
        self.step(Input::Received { replica: ReplicaId(connection.0), bytes });
    }

    pub(super) fn sent_to_replica(&mut self, connection: ClientId, bytes: u64) {
        self.machine.step_replicas(self.now, Input::Sent { replica: ReplicaId(connection.0), bytes }, &mut self.outputs);
        self.perform();
        self.pump_snapshot();
    }

    pub(super) fn replica_closed(&mut self, connection: ClientId) {
        self.step(Input::Closed { replica: ReplicaId(connection.0) });
        self.pump_snapshot();
    }

    // ---- WAIT and WAITAOF ----

    pub(super) fn wait(&mut self, wait: Wait) {
        self.stream_on();
        let place = self.machine.written();
        if self.answered(&wait, place) {
            return;
        }
        self.replicas.waits.push((wait, place));
        self.machine.request_acks(self.now, &mut self.outputs);
        self.perform();
        self.node.replication.publish_offset(&self.machine);
    }

    /// Whether enough has been acknowledged; if so, answers the client, unless its core has ended the wait at the same moment.
    fn answered(&self, wait: &Wait, place: Offset) -> bool {
        let is_placed = |disks: &Disks| disks.mark.as_ref().is_none_or(|mark| mark.is_placed());
        let is_own_reached = |disks: &Disks| is_placed(disks) && (!disks.needs_own || self.is_on_disk(disks));
        let is_reached = self.replicas_at(wait, place) as u64 >= wait.replicas && wait.disks.as_ref().is_none_or(is_own_reached);
        let answers = is_reached && !wait.claimed.swap(true, Ordering::AcqRel);
        if answers {
            self.say_how_far(wait, place);
        }
        answers
    }

    /// Replies with the number of replicas that have acknowledged `place` and, for WAITAOF, whether the writes are on this node's
    /// disk.
    fn say_how_far(&self, wait: &Wait, place: Offset) {
        let replicas = self.replicas_at(wait, place);
        let reply = match &wait.disks {
            None => format!(":{replicas}\r\n"),
            Some(disks) => format!("*2\r\n:{}\r\n:{replicas}\r\n", u8::from(self.is_on_disk(disks))),
        };
        self.answer(Some(wait.asker), reply.as_bytes());
    }

    fn replicas_at(&self, wait: &Wait, place: Offset) -> usize {
        let primary = self.machine.endpoint().primary();
        if wait.disks.is_none() { primary.acked_by(place) } else { primary.on_disk_of(place) }
    }

    fn is_on_disk(&self, disks: &Disks) -> bool {
        self.node.persistence.is_appended() && disks.mark.as_ref().is_some_and(|mark| mark.is_synced())
    }

    /// Answers the clients whose wait is over.
    pub(super) fn answer_waits(&mut self) {
        if !self.replicas.waits.is_empty() {
            let mut waits = std::mem::take(&mut self.replicas.waits);
            waits.retain(|(wait, place)| !self.answered(wait, *place));
            self.replicas.waits = waits;
        }
    }

    /// See [`ToPeers::EndWait`](crate::exchange::peers::ToPeers::EndWait).
    pub(super) fn end_wait(&mut self, claimed: &Arc<AtomicBool>, answers: bool) {
        let at = self.replicas.waits.iter().position(|(wait, _)| Arc::ptr_eq(&wait.claimed, claimed));
        if let Some((wait, place)) = at.map(|at| self.replicas.waits.swap_remove(at))
            && answers
        {
            self.say_how_far(&wait, place);
        }
    }

    // ---- SHUTDOWN ----

    /// See [`ToPeers::Ending`](crate::exchange::peers::ToPeers::Ending).
    pub(super) fn ending(&mut self, until_ms: i64, is_paused: bool) {
        if self.node.shutdown.until_ms() != until_ms || self.node.shutdown.has_waited() {
            // That SHUTDOWN was aborted, or its wait is over.
            return;
        }
        self.stream_on();
        let place = self.machine.endpoint().offset();
        let known = self.replicas.ending.take().filter(|ending| ending.until_ms == until_ms);
        let asked = known.and_then(|ending| ending.asked);
        self.replicas.ending = Some(Ending { until_ms, is_paused, place, asked });
        self.settle();
    }

    /// Lets SHUTDOWN go on when all replicas have acknowledged the whole stream, or the time is up.
    pub(super) fn look_at_ending(&mut self) {
        let Some(ending) = &mut self.replicas.ending else { return };
        if self.node.shutdown.until_ms() == 0 {
            self.replicas.ending = None;
            return;
        }
        let now = self.now;
        let place = ending.place;
        let is_over = now >= ending.until_ms;
        if !ending.is_paused && !is_over {
            return;
        }
        let (all, lagging) = self.machine.endpoint().primary().lagging(place, now);
        if lagging.is_empty() || is_over {
            self.machine.endpoint_mut().primary_mut().is_ending = true;
            self.machine.stop_stream();
            let is_draining = self.machine.endpoint().link().is_up() && !self.machine.is_data_settled();
            if !is_over && (is_draining || !self.checkpoint()) {
                return;
            }
            lagging.iter().for_each(|line| log::warning(line));
            if all > 0 {
                log::notice(&format!("{} of {all} replicas are in sync when shutting down.", all - lagging.len()));
            }
            self.replicas.ending = None;
            self.node.shutdown.replicas_are_done();
            self.to_cores.wake(ShardId::FIRST);
        } else if ending.asked != Some(place) {
            if ending.asked.replace(place).is_none() {
                log::notice("Waiting for replicas before shutting down.");
            }
            self.machine.request_acks(now, &mut self.outputs);
        }
    }
}

/// The directives for the replicas.
pub(super) fn directives(config: &Config) -> primary::Config {
    let limit = &config.client_output_buffer_limit.replica;
    primary::Config {
        repl_diskless_sync: config.repl_diskless_sync,
        repl_diskless_sync_delay_s: config.repl_diskless_sync_delay,
        repl_diskless_sync_max_replicas: config.repl_diskless_sync_max_replicas,
        repl_backlog_size: config.repl_backlog_size,
        repl_backlog_ttl_s: if config.commits_by_majority() { 0 } else { config.repl_backlog_ttl },
        repl_timeout_s: config.repl_timeout,
        repl_ping_replica_period_s: config.repl_ping_replica_period,
        hard_bytes: limit.hard_bytes,
        soft_bytes: limit.soft_bytes,
        soft_s: limit.soft_seconds,
        dialect: config.dialect(),
        names_redis_dialect: config.names_redis_dialect(),
        has_save_points: !config.save.is_empty(),
    }
}
