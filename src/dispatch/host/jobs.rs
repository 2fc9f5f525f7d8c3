//! Jobs: closures that a node command, or this core itself, runs on a core once their [`Needs`] are met there.

use super::Host;
use crate::core::command::{Needs, Sliced};
use crate::core::search;
use crate::dispatch::locks::LockId;
use crate::dispatch::mesh::message::{Answer, Job, JobTarget, MeshRequest};
use crate::dispatch::outlook::Outlook;
use crate::dispatch::queue::Work;
use kvshard::keyspace::ClientId;
use kvshard::tier::Fetches;
use kvshard::{Shard, ShardId};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// A job with the target of its result.
type WaitingJob = (JobTarget, Needs, Job);

/// The jobs that wait for something other than locks.
#[derive(Default)]
pub(crate) struct WaitingJobs {
    /// Jobs that wait until the connections that are moving to this core have arrived.
    for_arrivals: Vec<WaitingJob>,
    for_next_turn: Vec<WaitingJob>,
    /// Jobs that wait for the turn after the next, which reads the sockets.
    for_input: Vec<WaitingJob>,
    /// Jobs that run in slices and wait for their next one.
    unfinished: VecDeque<(JobTarget, Job)>,
    /// Jobs that wait for reads from the tier.
    fetching: Vec<(JobTarget, Job, Arc<Fetches>)>,
    /// The job that does a slice of the search indexes' upkeep. `None` until it is first needed.
    index_upkeep: Option<Job>,
}

impl WaitingJobs {
    #[inline]
    pub(super) fn outlook(&self) -> Outlook {
        Outlook::DUE_NOW.when(self.are_due())
    }

    fn are_due(&self) -> bool {
        let has_fetched = self.fetching.iter().any(|(.., fetches)| fetches.are_done());
        has_fetched || !self.for_next_turn.is_empty() || !self.for_input.is_empty() || !self.unfinished.is_empty()
    }
}

impl Host {
    pub(crate) fn run_job_or_queue(&mut self, target: JobTarget, needs: Needs, job: Job) {
        if needs.pins_connections() && self.core.view.own_state().arriving.load(Ordering::SeqCst) > 0 {
            return self.jobs.for_arrivals.push((target, needs, job));
        }
        let may_wait = !self.queue.locks().is_quiet() && !self.queue.is_frozen() && !self.core.view.shard_is_busy();
        match needs {
            Needs::Input => self.jobs.for_input.push((target, Needs::Subscribers, job)),
            Needs::AllKeys | Needs::Shard if may_wait => self.queue_work(Work::Job {
                target: Some(target),
                job,
                locks: None,
                is_impatient: matches!(needs, Needs::AllKeys),
            }),
            Needs::Keys(needed) if may_wait => {
                let (client, keys) = &*needed;
                let locks = keys.iter().map(|key| self.queue.locks().id(key)).chain([LockId::of_client(*client)]);
                self.queue_work(Work::Job { target: Some(target), job, locks: Some(locks.collect()), is_impatient: false });
            }
            _ => self.run_job(Some(target), &job),
        }
    }

    pub(crate) fn run_job_next_turn(&mut self, target: JobTarget, needs: Needs, job: Job) {
        self.jobs.for_next_turn.push((target, needs, job));
    }

    /// Runs the jobs that have waited for this turn.
    #[inline]
    pub(crate) fn run_due_jobs(&mut self) {
        if self.jobs.are_due() {
            let fetched = self.jobs.fetching.extract_if(.., |(.., fetches)| fetches.are_done());
            self.jobs.unfinished.extend(fetched.map(|(target, job, _)| (target, job)));
            self.jobs.for_next_turn.extend(self.jobs.unfinished.pop_front().map(|(target, job)| (target, Needs::Shard, job)));
            let next = std::mem::take(&mut self.jobs.for_input);
            for (target, needs, job) in std::mem::replace(&mut self.jobs.for_next_turn, next) {
                self.run_job_or_queue(target, needs, job);
            }
        }
    }

    /// Runs the jobs that have waited for the connections that were moving to this core.
    pub(crate) fn run_jobs_after_arrivals(&mut self) {
        for (target, needs, job) in std::mem::take(&mut self.jobs.for_arrivals) {
            self.run_job_or_queue(target, needs, job);
        }
    }

    #[cfg(test)]
    pub(crate) fn awaits_arrivals(&self) -> bool {
        !self.jobs.for_arrivals.is_empty()
    }

    /// Runs a job at once, and sends its result to `target`, if there is one.
    pub(crate) fn run_job(&mut self, target: Option<JobTarget>, job: &Job) {
        let core = &mut self.core;
        core.view.time.begin_commands();
        let began = core.view.time.last_stamp();
        core.store.note_locked_keys(self.queue.locks().has_keys());
        let result = job(core);
        core.refresh_conditions();
        let Some(target @ (id, _)) = target else { return };
        core.view.time.stamp();
        match result.downcast().map_or_else(|result| Sliced::Finished { result, earlier_nanos: 0 }, |sliced| *sliced) {
            Sliced::Unfinished => self.jobs.unfinished.push_back((target, job.clone())),
            Sliced::Fetching(fetches) => self.jobs.fetching.push((target, job.clone(), fetches)),
            Sliced::Finished { result, earlier_nanos } => {
                let nanos = earlier_nanos + (core.view.time.last_stamp() - began);
                self.mesh.answer(id.core, Answer::JobDone { target, result, nanos });
            }
        }
    }

    /// Acts on this core's shard now or, while it is away or a barrier waits for it, afterwards.
    pub(crate) fn with_shard_or_later(&mut self, act: impl Fn(&mut Shard) + Send + Sync + 'static) {
        self.with_shard_after(None, act);
    }

    /// Like [`Host::with_shard_or_later`], and after the work that holds or awaits `lock`.
    fn with_shard_after(&mut self, lock: Option<LockId>, act: impl Fn(&mut Shard) + Send + Sync + 'static) {
        let locks = self.queue.locks();
        let is_free = lock.map_or(!locks.has_backlog(), |lock| locks.are_free([lock].into_iter())) || self.queue.is_frozen();
        if let Some(shard) = self.core.store.shard_mut().filter(|_| is_free) {
            return act(shard);
        }
        let job: Job = Arc::new(move |core| {
            core.store.shard_mut().into_iter().for_each(&act);
            Box::new(())
        });
        self.queue_work(Work::Job { target: None, job, locks: Some(Vec::from_iter(lock)), is_impatient: false });
    }

    /// Removes a client's watches from the shards of these keys.
    pub(crate) fn forget_watched(&mut self, client: ClientId, watched: &[(usize, Box<[u8]>)]) {
        if watched.is_empty() {
            return;
        }
        #[cfg(test)]
        crate::core::trace::tell(crate::core::trace::Event::Unwatched { client });
        let mut shards: Vec<ShardId> = watched
            .iter()
            .map(|(_, key)| self.core.view.hasher().shard_of(kvshard::keyspace::slot::SlotId::of_key(key)))
            .collect();
        shards.sort_unstable();
        shards.dedup();
        shards.into_iter().for_each(|shard| self.unwatch_on(shard, client));
    }

    /// Removes a client's watches from a shard, after a WATCH of that client that still waits for its keys.
    pub(crate) fn unwatch_on(&mut self, shard: ShardId, client: ClientId) {
        match shard == self.core.view.id() {
            true => self.with_shard_after(Some(LockId::of_client(client)), move |shard| shard.watch.unwatch(client)),
            false => self.mesh.request(shard, MeshRequest::Unwatch(client)),
        }
    }
}

/// Does a slice of the indexes' upkeep, once no key is away. True if the next one can follow at once.
#[inline]
pub(super) fn keep_up_indexes(host: &mut Host) -> bool {
    if search::may_need_memory(&host.core.store) {
        let is_out_of_memory = host.lack_of_memory(true).is_some();
        search::set_out_of_memory(&mut host.core.store, is_out_of_memory);
    }
    // A second reference to the job means that it is still in the queue.
    if !search::has_upkeep(&host.core.store) || host.jobs.index_upkeep.as_ref().is_some_and(|job| Arc::strong_count(job) > 1) {
        return false;
    }
    let job = host
        .jobs
        .index_upkeep
        .get_or_insert_with(|| {
            Arc::new(|core| {
                search::upkeep(&core.view, &mut core.store);
                Box::new(())
            })
        })
        .clone();
    host.queue_work(Work::Job { target: None, job, locks: None, is_impatient: false });
    true
}
