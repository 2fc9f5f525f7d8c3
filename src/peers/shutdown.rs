//! A shutdown waits until the replicas have the whole stream, and the log has a checkpoint.

use super::checkpoints::Checkpoints;
use super::context::Context;
use crate::observe::clock::SteadyMs;
use crate::observe::log;
use kvreplication::history::Offset;
use kvreplication::replicator;
use kvreplication::replicator::Replicator;
use kvshard::ShardId;

#[derive(Default)]
pub(super) struct ShutdownWait {
    /// `None`: no SHUTDOWN waits for replicas.
    ending: Option<Ending>,
}

/// A SHUTDOWN that waits for the replicas.
struct Ending {
    /// Deadline after which the node shuts down anyway.
    until_ms: SteadyMs,
    /// Writes are paused, so `offset` is final.
    is_paused: bool,
    /// The offset that the replicas are to acknowledge.
    offset: Offset,
    /// The `offset` for which the replicas were last asked to acknowledge; `None`: not asked yet.
    asked: Option<Offset>,
}

impl ShutdownWait {
    /// Moves the offset that a pending SHUTDOWN waits for, after the cores have written more.
    pub(crate) fn move_ending(&mut self, offset: Offset) {
        if let Some(ending) = &mut self.ending {
            ending.offset = offset;
        }
    }

    pub(super) fn begin(&mut self, until_ms: SteadyMs, is_paused: bool, offset: Offset) {
        let known = self.ending.take().filter(|ending| ending.until_ms == until_ms);
        let asked = known.and_then(|ending| ending.asked);
        self.ending = Some(Ending { until_ms, is_paused, offset, asked });
    }

    /// Lets SHUTDOWN go on when all replicas have acknowledged the whole stream, or the time is up.
    pub(super) fn advance(
        &mut self,
        context: &Context,
        machine: &mut Replicator,
        outputs: &mut Vec<replicator::Output>,
        checkpoints: &mut Checkpoints,
    ) {
        let Some(ending) = &mut self.ending else { return };
        if context.node.shutdown.until_ms().is_none() {
            self.ending = None;
            return;
        }
        let now = context.now;
        let offset = ending.offset;
        let is_over = SteadyMs(now) >= ending.until_ms;
        if !ending.is_paused && !is_over {
            return;
        }
        let (all, lagging) = machine.endpoint().primary().lagging(offset, now);
        if lagging.is_empty() || is_over {
            machine.endpoint_mut().primary_mut().is_ending = true;
            machine.stop_stream();
            let is_draining = machine.endpoint().link().is_up() && !machine.is_data_settled();
            if !is_over && (is_draining || !checkpoints.place(context, machine)) {
                return;
            }
            lagging.iter().for_each(|line| log::warning(line));
            if all > 0 {
                log::notice(&format!("{} of {all} replicas are in sync when shutting down.", all - lagging.len()));
            }
            self.ending = None;
            context.node.shutdown.replicas_are_done();
            context.to_cores.wake(ShardId::FIRST);
        } else if ending.asked != Some(offset) {
            if ending.asked.replace(offset).is_none() {
                log::notice("Waiting for replicas before shutting down.");
            }
            machine.request_acks(now, outputs);
        }
    }
}
