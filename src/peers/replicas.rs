//! The replicas of this node: their connections, and the steps of their snapshots.

use super::Peers;
use super::context::Context;
use super::transport::{Post, Transport};
use crate::exchange::coordinator::ToCore;
use crate::exchange::peers::{ReplicaConnection, SnapshotStep, Wait};
use crate::exchange::persistence::Saving;
use crate::observe::clock::SteadyMs;
use crate::observe::log;
use crossbeam_channel::Sender;
use kvconfig::Config;
use kvheap::budget::Balances;
use kvheap::{Account, budget};
use kvreplication::history::Position;
use kvreplication::primary::{Close, Input, OtherSave, Output, ReplicaId};
use kvreplication::replicator::Replicator;
use kvreplication::{primary, replicator};
use kvshard::ShardId;
use kvshard::keyspace::ClientId;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl<T: Transport> Peers<T> {
    fn step(&mut self, input: Input<'_>) {
        self.machine.step_replicas(self.context.now, input, &mut self.outputs);
        self.settle();
    }

    pub(super) fn perform_for_replicas(&mut self, output: Output) {
        match output {
            Output::Send { to, bytes } => post(&mut self.transport, to, Post::Bytes(bytes)),
            Output::SendFile { to, range } => {
                let file = self.snapshot.file();
                post(&mut self.transport, to, Post::File { file, range });
            }
            Output::Spill { number, at, chunks } => self.spill.write(&self.context, number, at, chunks),
            Output::SendSpilled { to, range } => post(&mut self.transport, to, Post::File { file: self.spill.file(), range }),
            Output::Refuse { to, reply } => {
                post(&mut self.transport, to, Post::Bytes(reply.into_bytes().into()));
                post(&mut self.transport, to, Post::End);
            }
            Output::Close { replica, how: Close::AfterOutput } => post(&mut self.transport, replica, Post::End),
            Output::Close { replica, how: how @ (Close::Now | Close::OverLimit) } => {
                let connection = ClientId(replica.0);
                if let Some(about) = self.connections.remove(&connection) {
                    if how == Close::OverLimit {
                        let client = about.line(SteadyMs(self.context.now));
                        log::warning(&format!(
                            "Client {client} scheduled to be closed ASAP for overcoming of output buffer limits."
                        ));
                    }
                    self.transport.shut_down(connection);
                }
            }
            Output::BeginSnapshot { target, contents } => {
                self.context.node.replication.request(|pending| pending.snapshot = Some((target, contents)));
                self.context.to_cores.wake(ShardId::FIRST);
            }
            Output::GiveUpSnapshot => give_up_snapshot(&self.context, &mut self.machine, &mut self.outputs),
            // Never emitted by `Replicator`, which requests a mode switch instead.
            Output::Feed(_) => {}
            Output::Log(level, message) => log::write(level, &message),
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
            #[cfg(test)]
            crate::core::trace::tell(crate::core::trace::Event::StreamIsRead(true));
            self.snapshot.begin();
            self.machine.snapshot_begun(self.context.now, &mut self.outputs);
            self.settle();
            self.announce_moves(true);
        }
    }

    pub(super) fn snapshot(&mut self, step: SnapshotStep) {
        if matches!(step, SnapshotStep::Spooled { .. }) {
            self.pass_pieces(|_| true);
        }
        if let Some(input) = self.snapshot.take(&self.context.node, step) {
            self.step(input);
        }
        self.snapshot.end_step();
        self.pump_snapshot();
    }

    /// Passes on as much of a streamed snapshot as the replicas have room for.
    pub(super) fn pump_snapshot(&mut self) {
        if !self.machine.endpoint().primary().is_streaming() {
            self.snapshot.drop_pieces(&self.context.node);
        }
        self.pass_pieces(primary::Primary::wants_chunk);
        if self.snapshot.take_end() {
            self.step(Input::SnapshotDone { file_bytes: 0 });
        }
    }

    fn pass_pieces(&mut self, goes_on: impl Fn(&primary::Primary) -> bool) {
        while goes_on(self.machine.endpoint().primary())
            && let Some(piece) = self.snapshot.next_piece(&self.context.node)
        {
            self.machine.step_replicas(self.context.now, Input::SnapshotChunk(piece), &mut self.outputs);
            self.perform();
        }
    }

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
        self.announce_moves(true);
        if !input.is_empty() {
            self.replica_said(connection, &input);
        }
    }

    pub(super) fn replica_said(&mut self, connection: ClientId, bytes: &[u8]) {
        self.step(Input::Received { replica: ReplicaId(connection.0), bytes });
    }

    pub(super) fn sent_to_replica(&mut self, connection: ClientId, bytes: u64) {
        self.machine.step_replicas(self.context.now, Input::Sent { replica: ReplicaId(connection.0), bytes }, &mut self.outputs);
        self.perform();
    }

    pub(super) fn spilled(&mut self, number: u64, result: Result<(), &str>) {
        self.machine.step_replicas(self.context.now, Input::Spilled { number, result }, &mut self.outputs);
        fit_memory(&self.context, &mut self.machine, &mut self.outputs);
        self.perform();
    }

    pub(super) fn replica_closed(&mut self, connection: ClientId) {
        self.step(Input::Closed { replica: ReplicaId(connection.0) });
        self.pump_snapshot();
    }

    pub(super) fn wait(&mut self, wait: Wait) {
        self.stream_on();
        if let Some(mark) = wait.disks.as_ref().and_then(|disks| disks.mark.as_ref()) {
            for core in ShardId::all(self.context.node.cores) {
                self.context.to_cores.tell(core, ToCore::MarkEnd(mark.clone()));
            }
        }
        if !self.waits.begin(&self.context, &self.machine, wait) {
            return;
        }
        self.machine.request_acks(self.context.now, &mut self.outputs);
        self.perform();
        self.context.node.replication.publish_offset(&self.machine);
    }

    /// See [`ToPeers::Ending`](crate::exchange::peers::ToPeers::Ending).
    pub(super) fn ending(&mut self, until_ms: SteadyMs, is_paused: bool) {
        if self.context.node.shutdown.until_ms() != Some(until_ms) || self.context.node.shutdown.has_waited() {
            // That SHUTDOWN was aborted, or its wait is over.
            return;
        }
        self.stream_on();
        self.shutdown.begin(until_ms, is_paused, self.machine.endpoint().offset());
        self.settle();
    }
}

/// Keeps the stream within its memory budget. Call this when the stream or the data has grown.
pub(super) fn fit_memory(context: &Context, machine: &mut Replicator, outputs: &mut Vec<replicator::Output>) {
    if context.node.is_embedded() {
        return;
    }
    budget::note_stream(machine.endpoint().primary().backlog().map_or(0, |backlog| backlog.shared_bytes()));
    let balances = budget::is_limited().then(Balances::read);
    let room = balances.map_or(i64::MAX, |all| all.budget(Account::Replication) as i64 - all.of(Account::Replication) as i64);
    let bytes_min = budget::share(Account::Replication) / 2;
    machine.step_replicas(context.now, Input::Memory { room, bytes_min }, outputs);
    context.node.replication.set_awaits_spill(machine.endpoint().primary().awaits_spill());
}

fn post(transport: &mut impl Transport, to: ReplicaId, post: Post) {
    transport.post(ClientId(to.0), post);
}

/// The kind of the running save, unless that save is for replicas.
pub(super) fn other_save(context: &Context) -> OtherSave {
    match context.node.persistence.rdb().running.map(|running| running.saving) {
        None | Some(Saving::Replicas { .. }) => OtherSave::None,
        Some(Saving::Rewrite { .. }) => OtherSave::Rewrite,
        Some(_) => OtherSave::Rdb,
    }
}

fn give_up_snapshot(context: &Context, machine: &mut Replicator, outputs: &mut Vec<replicator::Output>) {
    if context.node.replication.cancel_snapshot_request() {
        return machine.step_replicas(context.now, Input::SnapshotFailed, outputs);
    }
    let persistence = &context.node.persistence;
    if persistence.rdb().running.is_some_and(|running| matches!(running.saving, Saving::Replicas { .. })) {
        persistence.give_up.store(true, Ordering::Relaxed);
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
        spills: !config.tiering_dir.is_empty(),
        dialect: config.dialect(),
        names_redis_dialect: config.names_redis_dialect(),
        has_save_points: !config.save.is_empty(),
    }
}
