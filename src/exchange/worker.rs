//! The worker: one thread for computations that would stall a core, such as encoding, decoding and freeing huge values.
//!
//! It runs jobs in the order of their arrival, and does nothing else: no job waits for the network, a name server or another thread.

use super::coordinator::ToCores;
use crate::observe::watchdog::{Importance, WatchedQueue};
use crossbeam_channel::{Receiver, Sender, unbounded};

/// A computation. It gets the means to tell a core of its result.
type Job = Box<dyn FnOnce(&ToCores) + Send>;

/// The worker's queue. `None` in it ends the thread.
pub(crate) struct Worker {
    jobs: Sender<Option<Job>>,
    queue: Receiver<Option<Job>>,
}

impl Default for Worker {
    fn default() -> Worker {
        let (jobs, queue) = unbounded();
        Worker { jobs, queue }
    }
}

impl Worker {
    pub(crate) fn add(&self, job: impl FnOnce(&ToCores) + Send + 'static) {
        self.send(Some(Box::new(job)));
    }

    /// Drops a value that takes long to free.
    pub(crate) fn discard(&self, value: impl Send + 'static) {
        self.add(move |_| drop(value));
    }

    /// Makes [`Worker::run`] return after the jobs added so far.
    pub(crate) fn end(&self) {
        self.send(None);
    }

    /// The thread's body.
    pub(crate) fn run(&self, to_cores: &ToCores) {
        let mut jobs = WatchedQueue::new(Importance::Vital, self.queue.clone());
        while let Some(Some(job)) = jobs.next() {
            job(to_cores);
        }
    }

    fn send(&self, job: Option<Job>) {
        self.jobs.send(job).expect("the receiver lives as long as the sender");
    }
}
