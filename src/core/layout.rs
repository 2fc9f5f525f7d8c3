//! Whether the node's shards are merged, and the measurements from which [`dispatch::layout`](crate::dispatch) decides that.

use crate::wait;
use kvshard::ShardId;
use kvshard::keyspace::slot::Partition;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};

pub(crate) struct Layout {
    partition: Mutex<Partition>,
    /// How many cores can have a CPU at once.
    cpus: usize,
    /// A switch is about to happen, so no further command begins.
    is_draining: AtomicBool,
    switches: AtomicU64,
    /// By core.
    workloads: Mutex<Vec<Workload>>,
    /// The simulation asks for the other layout.
    #[cfg(test)]
    pub is_to_switch: AtomicBool,
}

/// The work that cores have done: in total, or per second.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Workload {
    pub commands: f64,
    /// The batches that the commands of a turn make for split shards, at most one for each home.
    pub visits: f64,
    /// The batches among `visits` that are a script outside a pipeline. Such a script wakes its core, because no other thread can
    /// run Lua for that core.
    pub wakes: f64,
    /// See [`Counters::entangled`](super::counters::Counters::entangled) and the fields that follow it; `exclusive` is in seconds.
    pub entangled: f64,
    pub participants: f64,
    pub exclusive: f64,
    /// Seconds spent in commands.
    pub executing: f64,
    /// Seconds of CPU time.
    pub cpu: f64,
}

impl Layout {
    pub(crate) fn new(partition: Partition) -> Layout {
        Layout {
            partition: Mutex::new(partition),
            cpus: wait::threads().min(partition.homes().into()),
            is_draining: AtomicBool::new(false),
            switches: AtomicU64::new(0),
            workloads: Mutex::new(vec![Workload::default(); partition.homes().into()]),
            #[cfg(test)]
            is_to_switch: AtomicBool::new(false),
        }
    }

    /// The partition in force. The layout does not switch while this lock is held, or while a core has an unread message. So a
    /// thread holds the lock while it sends all cores messages that must be handled under one layout.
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

    pub(crate) fn cpus(&self) -> usize {
        self.cpus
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

    /// The sum of the workloads that the cores have last published.
    pub(crate) fn workload(&self) -> Workload {
        wait::lock(&self.workloads).iter().fold(Workload::default(), |sum, own| sum.combined(own, |sum, own| sum + own))
    }
}

impl Workload {
    pub(crate) fn combined(&self, other: &Workload, combine: impl Fn(f64, f64) -> f64) -> Workload {
        Workload {
            commands: combine(self.commands, other.commands),
            visits: combine(self.visits, other.visits),
            wakes: combine(self.wakes, other.wakes),
            entangled: combine(self.entangled, other.entangled),
            executing: combine(self.executing, other.executing),
            cpu: combine(self.cpu, other.cpu),
            participants: combine(self.participants, other.participants),
            exclusive: combine(self.exclusive, other.exclusive),
        }
    }
}
