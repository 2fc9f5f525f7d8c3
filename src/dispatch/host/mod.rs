//! The host of a shard: runs commands, fragments and jobs on it, and grants its keys to transactions.
//!
//! The host owns all state for this work but no Lua interpreter, so it is `Send`, and another core may [`steal`] its work. It
//! returns scripts to its caller, and emits an `Event` for anything that concerns this core's waiting clients and transactions.

mod audit;
mod batches;
mod charging;
mod commands;
pub(crate) mod execute;
mod fragments;
mod grants;
mod jobs;
mod order;
mod serve;
pub(crate) mod steal;

use super::publish;
use super::queue::ShardLocks;
use crate::core::compaction::Compaction;
use crate::core::log::LogOperation;
use crate::core::stalled::WaitsFor;
use crate::core::store::Store;
use crate::core::view::CoreView;
use crate::core::{Core, search};
use crate::dispatch::log::LogWriter;
use crate::dispatch::mesh::Mesh;
use crate::dispatch::mesh::message::{MeshRequest, Message};
use crate::dispatch::mesh::slice::Slice;
use crate::dispatch::offload::Offloads;
use crate::dispatch::outlook::{Outlook, POLL, SHORT_SLEEP};
use crate::dispatch::queue::{Work, WorkQueue};
use crate::dispatch::upkeep::evict::{self, Evictor};
use crate::dispatch::upkeep::reclaim::Reclaimer;
use crate::dispatch::upkeep::snapshot::CutStream;
use crate::dispatch::upkeep::spill::Spiller;
use crate::dispatch::{invalidate, upkeep};
use crate::exchange::order::Notice;
use crate::observe::clock::SteadyMs;
use kvshard::rope::Rope;
use kvshard::{Error, Shard, ShardId};
use std::sync::atomic::Ordering;

pub(crate) use commands::{Demands, add_waiter, new_waiter, refuse_item};
pub(crate) use serve::{answer_of, release_waiter};

pub(crate) struct Host {
    pub core: Core,
    pub mesh: Mesh,
    pub slice: Slice,
    pub queue: WorkQueue,
    pub log: LogWriter,
    pub evictor: Evictor,
    pub spiller: Spiller,
    pub compaction: Compaction,
    pub offloads: Offloads,
    cut: CutStream,
    reclaimer: Reclaimer,
    jobs: jobs::WaitingJobs,
    ranking: order::Ranking,
    growth: charging::GrowthMeter,
    /// Granted work is running. It may release locks, and must not start further work from within.
    is_granting: bool,
    /// See [`Host::runs_late`].
    runs_late: bool,
    /// The shard was away when the cron last ran, and (`is_slice_due`) when the last turn began.
    is_maintenance_due: bool,
    is_slice_due: bool,
}

impl Host {
    pub(crate) fn new(core: Core, mesh: Mesh) -> Host {
        let slice = Slice::new(core.view.has_all_keys());
        let queue = WorkQueue::new(core.view.hasher().clone());
        Host {
            core,
            mesh,
            slice,
            queue,
            log: LogWriter::default(),
            evictor: Evictor::default(),
            spiller: Spiller::default(),
            offloads: Offloads::default(),

            cut: CutStream::default(),
            reclaimer: Reclaimer::default(),
            compaction: Compaction::default(),
            jobs: jobs::WaitingJobs::default(),
            ranking: order::Ranking::default(),
            growth: charging::GrowthMeter::default(),
            is_granting: false,
            runs_late: false,
            is_maintenance_due: false,
            is_slice_due: false,
        }
    }

    /// Begins a [slice](super::mesh::slice), and reads the clock for its commands.
    #[inline]
    pub(crate) fn begin_slice(&mut self) {
        self.core.view.time.refresh();
        self.core.view.time.stamp();
        self.slice.begin(self.core.view.time.last_stamp());
    }

    /// Whether the slice was over when the last command ended.
    #[inline]
    pub(crate) fn is_slice_over(&self) -> bool {
        self.slice.is_over(self.core.view.time.last_stamp())
    }

    /// The next message up to `end`, if it `fits`.
    #[inline]
    pub(crate) fn next_message(&mut self, end: u64, fits: impl FnOnce(&Message) -> bool) -> Option<(ShardId, Message)> {
        let (from, message) = (!self.mesh.has_handled(end)).then(|| self.mesh.next_if(fits))??;
        self.core.requests.is_turn_due |= !message.is_routine();
        if matches!(message, Message::Answer(_)) {
            // The client's next command must rank after every change that the answer may show.
            self.arrive(u32::MAX);
            self.end_run();
        }
        Some((from, message))
    }

    /// Handles a request of core `from` that concerns the shard, the log or a job. A batch must have no scripts.
    pub(crate) fn handle(&mut self, from: ShardId, request: MeshRequest) {
        match request {
            MeshRequest::Batch(batch) if batch.terms.is_barrier => self.receive_barrier(batch),
            MeshRequest::Batch(mut batch) => {
                let began = self.begin_batch(&mut batch);
                assert!(self.run_batch(from, &mut batch, began).is_none(), "the engine runs batches with scripts");
                self.end_batch(from, batch, began);
            }
            MeshRequest::Acquire(mut acquire) => {
                acquire.rank = self.arrive(acquire.rank.txn);
                self.queue_work(Work::Acquire(acquire));
            }
            MeshRequest::Release(release) => self.release(*release),
            MeshRequest::Consumed(bytes) => {
                self.mesh.was_consumed(from, bytes);
                self.queue.retry_postponed();
                self.grant_locks();
            }
            MeshRequest::Job { target, needs, job } => self.run_job_or_queue(target, needs, job),
            MeshRequest::Tell(job) => self.run_job(None, &job),
            MeshRequest::Record(rank, effects, written) => {
                self.core.journal.add_transaction(&self.core.view, &mut self.core.store, rank, &effects);
                drop(written);
            }
            MeshRequest::Mark(mark, checkpoint) => {
                self.core.journal.add_notice(Notice::Mark(mark, checkpoint.map(|checkpoint| *checkpoint)));
                self.core.journal.note_barrier();
            }
            MeshRequest::Marker(marker) => self.end_part(marker),
            MeshRequest::Errand(errand) => {
                errand(&mut self.core, &mut self.mesh);
                self.core.view.time.stamp();
            }
            MeshRequest::Unwait(client) => self.remove_waiter(client),
            MeshRequest::Unwatch(client) => self.unwatch_on(self.core.view.id(), client),
            MeshRequest::Evict => _ = self.evict(Evictor::continue_eviction),
            MeshRequest::CloseGate(_) | MeshRequest::GateClosed(_) | MeshRequest::Adopt(_) | MeshRequest::Arrive(_) => {
                unreachable!("the engine handles pauses and connections")
            }
        }
    }

    /// The next write or fsync for the log, if any.
    pub(crate) fn next_log_operation(&mut self, flush: bool) -> Option<LogOperation> {
        self.log.next_operation(&mut self.core, &mut self.mesh, flush)
    }

    /// Handles the completion of a log write.
    pub(crate) fn log_written(&mut self, result: Result<usize, i32>, bytes: Rope) {
        // A write without the ring ends in the turn in which it began, so the turn's time would hide its duration.
        self.log.advance(&mut self.core, &mut self.mesh, |log, _| log.written(SteadyMs::now(), result, bytes));
    }

    /// Handles the completion of a log fsync.
    pub(crate) fn log_synced(&mut self, result: Result<usize, i32>) {
        self.log.advance(&mut self.core, &mut self.mesh, |log, now| log.synced(now, result));
    }

    /// See [`invalidate::send_invalidations`].
    #[inline]
    pub(crate) fn send_invalidations(&mut self) {
        invalidate::send_invalidations(&mut self.core, &mut self.mesh);
    }

    /// Runs a step of the evictor, and tells the latency monitor and the subscribers what it has evicted.
    #[inline]
    pub(crate) fn evict<T>(&mut self, step: impl FnOnce(&mut Evictor, &CoreView, &mut Store, &mut Mesh, &ShardLocks) -> T) -> T {
        let core = &mut self.core;
        let outcome = step(&mut self.evictor, &core.view, &mut core.store, &mut self.mesh, self.queue.locks());
        if let Some(nanos) = self.evictor.take_cycle() {
            core.profiler.note_latency("eviction-cycle", core.view.now(), nanos);
            core.profiler.evicted_bytes += self.evictor.take_freed();
            self.growth.note_full(core.view.time.last_stamp());
            publish::pending_events(core, &mut self.mesh);
        }
        outcome
    }

    /// Frees memory for a command that `needs` some. Returns the command's error if there is none to free.
    #[inline]
    pub(crate) fn lack_of_memory(&mut self, needs: bool) -> Option<Error> {
        let freed = (self.core.view.conditions().memory_limited && needs).then(|| self.evict(Evictor::free_memory))?;
        evict::refusal_for(self.core.view.node(), freed)
    }

    /// Does a turn's slice of indexing, saving, evicting and freeing; true if there is more to do at once. If the shard is away, the slice
    /// is done when it returns: transactions on all shards that follow each other closely would starve this work otherwise.
    pub(crate) fn work_on_shard(&mut self) -> bool {
        self.is_slice_due = self.core.store.shard().is_none();
        self.compaction.advance(&mut self.core.view, &mut self.core.store, &mut self.core.profiler, || self.mesh.ring_all());
        let has_more = jobs::keep_up_indexes(self)
            | self.cut.advance(&mut self.core)
            | self.spill()
            | self.evict(Evictor::continue_eviction)
            | self.reclaimer.free_trash(&self.core.view, &mut self.core.store);
        has_more | self.core.store.shard_mut().is_some_and(|shard| shard.tracking.free_some())
    }

    /// See [`Spiller::advance`].
    #[inline]
    pub(crate) fn spill(&mut self) -> bool {
        let has_more = self.spiller.advance(&mut self.core, &self.mesh, self.queue.locks());
        if self.core.view.settings().is_tiered && self.core.store.shard().is_some_and(Shard::has_events) {
            publish::pending_events(&mut self.core, &mut self.mesh);
        }
        has_more
    }

    /// Does the work that the shard has missed while it was away.
    fn catch_up_with_shard(&mut self) {
        if self.is_maintenance_due {
            self.maintain_shard();
        }
        if self.is_slice_due {
            let _later_turns_go_on = self.work_on_shard();
        }
    }

    /// Does the periodic work that needs the shard. If the shard is away, the work is done when it returns: a core that only
    /// transactions on all shards wake is without its shard whenever its cron runs.
    pub(crate) fn maintain_shard(&mut self) {
        let core = &mut self.core;
        self.is_maintenance_due = core.store.shard().is_none();
        if let Some(nanos) = upkeep::expire_cycle(&core.view, &mut core.store, self.queue.locks()) {
            core.profiler.note_latency("expire-cycle", core.view.now(), nanos);
            publish::pending_events(core, &mut self.mesh);
        }
        self.compaction.maintain(&core.view, &mut core.store);
        self.spiller.maintain(&core.view);
        search::maintain(&core.view, &mut core.store);
        let Some(shard) = core.store.shard_mut() else { return };
        shard.waiters.look_for_claims();
        core.view.own_state().keys.store(shard.key_count(), Ordering::Relaxed);
        upkeep::warn_of_newer_forms(&core.view, &mut core.store);
    }

    /// Frees the buffers that an idle core does not need, and returns free memory to the system. Call this several times a second.
    pub(crate) fn trim(&mut self) {
        self.mesh.trim();
        self.queue.trim();
        self.core.spare_output.trim();
        self.reclaimer.purge(&self.core.counters);
    }

    /// Whether the host has left work for the engine to do at once.
    #[inline]
    pub(crate) fn has_left_work(&self) -> bool {
        self.mesh.has_events() | self.queue.has_scripts() | self.core.connections.has_claimed()
    }

    /// Combines the reports of the host's rooms. The pattern lists every field, so that a new room cannot be forgotten.
    #[inline]
    pub(crate) fn outlook(&self) -> Outlook {
        let Host {
            core,
            mesh,
            queue,
            log,
            evictor,
            spiller,
            compaction,
            cut,
            jobs,
            slice: _,
            offloads: _,
            reclaimer: _,
            ranking: _,
            growth: _,
            is_granting: _,
            runs_late: _,
            is_maintenance_due: _,
            is_slice_due: _,
        } = self;
        outlook_of_core(core)
            | (Outlook::DUE_NOW | Outlook::UNDER_WAY).when(self.has_outgoing() || self.has_left_work())
            | mesh.outlook()
            | queue.outlook()
            | log.outlook(&core.journal.log)
            | evictor.outlook(core.view.node(), &core.connections.stalled)
            | spiller.outlook()
            | Outlook::due_in_if_any(compaction.rest(&core.view, &core.store))
            | cut.outlook(&core.view, &core.store)
            | jobs.outlook()
    }
}

/// The report for the parts of the core that no room drives.
#[inline]
fn outlook_of_core(Core { view, store, connections, requests, journal, .. }: &Core) -> Outlook {
    let stalled = &connections.stalled;
    let has_news = requests.has_messages() || requests.links_to_read.is_some() || journal.tickets.has_returned();
    let has_input = stalled.has(WaitsFor::NextTurn) || stalled.has_resumed();
    let has_slices = store.has_trash() || search::has_upkeep(store);
    Outlook::DUE_NOW.when(has_input || store.reads.has_news() || requests.is_turn_due || has_news)
        | (Outlook::due_in(SHORT_SLEEP) | Outlook::OWN_THREAD).when(has_slices)
        | Outlook::due_in(POLL).when(view.conditions().is_throttled || stalled.has_polling() || store.reads.awaits_writes())
        | Outlook::due_in_if_any(stalled.has_paused().then(|| view.until_pause_ends()))
        | Outlook::OWN_THREAD.when(view.node().cores == 1)
        | Outlook::UNDER_WAY.when(requests.has_messages() || !store.shard().is_some_and(Shard::is_at_rest))
}
