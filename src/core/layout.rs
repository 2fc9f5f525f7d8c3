//! Whether the node's shards are merged, and what the cores measure for that choice. [`dispatch::layout`](crate::dispatch) makes it.

use crate::wait;
use kvshard::ShardId;
use kvshard::keyspace::slot::Partition;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};

/// Commands fall into so many buckets, by their place in the registry.
pub(crate) const BUCKETS: usize = 32;
/// Bytes of requests in a second from which a core has busy clients.
const BUSY_INPUT_BYTES: f64 = 100_000.0;

pub(crate) struct Layout {
    partition: Mutex<Partition>,
    /// A switch is about to happen, so no further command begins.
    is_draining: AtomicBool,
    switches: AtomicU64,
    /// By core.
    workloads: Mutex<Vec<Workload>>,
    /// The simulation asks for the other layout.
    #[cfg(test)]
    pub is_to_switch: AtomicBool,
}

/// What cores have done: in total, or per second.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Workload {
    pub commands: [f64; BUCKETS],
    /// Requests that have cost more than a place in a batch.
    pub entangled: f64,
    /// Seconds spent in commands, also while other threads had the CPU.
    pub executing: f64,
    /// Seconds of CPU time.
    pub cpu: f64,
    /// Seconds asleep while commands were under way on other cores.
    pub stalled: f64,
    pub input_bytes: f64,
}

impl Layout {
    pub(crate) fn new(partition: Partition) -> Layout {
        Layout {
            partition: Mutex::new(partition),
            is_draining: AtomicBool::new(false),
            switches: AtomicU64::new(0),
            workloads: Mutex::new(vec![Workload::default(); partition.homes().into()]),
            #[cfg(test)]
            is_to_switch: AtomicBool::new(false),
        }
    }

    /// The partition in force. No switch happens while it is locked, or while a core has an unread message. So another thread
    /// locks it to send all cores messages that have to meet the same layout.
    pub(crate) fn lock(&self) -> MutexGuard<'_, Partition> {
        wait::lock(&self.partition)
    }

    #[inline]
    pub(crate) fn is_draining(&self) -> bool {
        self.is_draining.load(Ordering::Acquire)
    }

    pub(crate) fn set_draining(&self, is_draining: bool) {
        self.is_draining.store(is_draining, Ordering::Release);
    }

    /// Merges and splits since the start.
    pub(crate) fn switches(&self) -> u64 {
        self.switches.load(Ordering::Relaxed)
    }

    pub(crate) fn count_switch(&self) {
        self.switches.fetch_add(1, Ordering::Relaxed);
    }

    /// Replaces a core's last measurement, which is per second.
    pub(crate) fn publish(&self, core: ShardId, workload: Workload) {
        wait::lock(&self.workloads)[core] = workload;
    }

    /// Whether several cores have busy clients, by what they have last published.
    pub(crate) fn are_clients_spread(&self) -> bool {
        wait::lock(&self.workloads).iter().filter(|own| own.input_bytes >= BUSY_INPUT_BYTES).count() > 1
    }

    /// The sum of what the cores have last published.
    pub(crate) fn workload(&self) -> Workload {
        wait::lock(&self.workloads).iter().fold(Workload::default(), |sum, own| sum.combined(own, |sum, own| sum + own))
    }
}

impl Workload {
    pub(crate) fn combined(&self, other: &Workload, combine: impl Fn(f64, f64) -> f64) -> Workload {
        Workload {
            commands: std::array::from_fn(|at| combine(self.commands[at], other.commands[at])),
            entangled: combine(self.entangled, other.entangled),
            executing: combine(self.executing, other.executing),
            cpu: combine(self.cpu, other.cpu),
            stalled: combine(self.stalled, other.stalled),
            input_bytes: combine(self.input_bytes, other.input_bytes),
        }
    }

    pub(crate) fn all_commands(&self) -> f64 {
        self.commands.iter().sum()
    }
}
