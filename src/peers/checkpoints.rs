//! When the logs get a [checkpoint](crate::persistence::checkpoint), and how much of the stream is on this node's disk.
//!
//! A replica adds a checkpoint between two parts of the stream: at each tick, and whenever its primary waits for the disk. A
//! primary's cores write at their own pace, so a primary adds one only when no core has written for a while.

use super::context::Context;
use crate::exchange::coordinator::ToCore;
use crate::exchange::durability::Mark;
use crate::exchange::phase::Phase;
use crate::persistence::checkpoint::Checkpoint;
use crate::persistence::digests::BaseDigest;
use crate::persistence::segment::SegmentSeq;
use kvreplication::history::{Offset, Position, ReplId};
use kvreplication::replicator::Replicator;
use kvshard::ShardId;
use std::collections::VecDeque;
use std::sync::Arc;

/// The most checkpoints whose syncs are awaited. With `appendfsync no` these may never come.
const AWAITED_MAX: usize = 32;
/// Ticks without a write after which a primary places a checkpoint.
const QUIET_TICKS: u32 = 3;

/// The first of the present segments, and the base.
type Files = (Option<SegmentSeq>, BaseDigest);

#[derive(Default)]
pub(super) struct Checkpoints {
    /// The last checkpoint, with the files that were current then.
    last: Option<(Position, Files, Arc<Mark>)>,
    awaited: VecDeque<(Position, Arc<Mark>)>,
    on_disk: Option<Position>,
    /// Whether the node was a replica, and synced every write, when the checkpoints above were added.
    regime: (bool, bool),
    /// The number of [`ToPeers::Feed`](crate::exchange::peers::ToPeers::Feed) messages so far, and the number of ticks since the
    /// last one.
    feeds: u64,
    quiet_ticks: u32,
}

impl Checkpoints {
    /// The stream offset of the newest synced checkpoint. `None`: nothing has been synced since the data set, the role or the
    /// policy has changed.
    pub(crate) fn on_disk(&self) -> Option<Offset> {
        self.on_disk.map(|position| position.offset)
    }

    /// Like [`Checkpoints::on_disk`], with the replication id.
    pub(crate) fn durable(&self) -> Option<(ReplId, Offset)> {
        self.on_disk.map(|position| (position.id, position.offset))
    }

    pub(crate) fn count_feed(&mut self) {
        self.feeds += 1;
        self.quiet_ticks = 0;
    }

    pub(crate) fn reset(&mut self) {
        self.last = None;
        self.awaited.clear();
        self.on_disk = None;
    }

    pub(super) fn tick(&mut self, context: &Context, machine: &Replicator) {
        self.quiet_ticks = self.quiet_ticks.saturating_add(1);
        if machine.endpoint().is_replica() || self.quiet_ticks >= QUIET_TICKS {
            self.place(context, machine);
        }
    }

    /// Notes how much of the stream is on disk. Returns true if a further checkpoint is due. `is_needed`: the node is a member of
    /// a group, and its acknowledgements depend on checkpoints.
    pub(super) fn count_synced(&mut self, context: &Context, machine: &Replicator, is_needed: bool) -> bool {
        let is_replica = machine.endpoint().is_replica();
        let syncs = context.config.syncs_always();

        if std::mem::replace(&mut self.regime, (is_replica, syncs)) != (is_replica, syncs) || !context.config.appendonly {
            self.reset();
        }
        while self.awaited.front().is_some_and(|(_, mark)| mark.is_synced() && context.node.persistence.is_appended()) {
            let exact = self.awaited.pop_front().filter(|(_, mark)| !mark.is_inexact());
            self.on_disk = exact.map(|(position, _)| position).or(self.on_disk);
        }
        let link = machine.endpoint().link();
        let is_asked = link.awaited_on_disk() > self.last.as_ref().map(|(position, ..)| position.offset);
        let is_due = syncs && self.awaited.is_empty() && (is_replica || self.on_disk.is_none());
        is_asked || (is_due && is_needed)
    }

    /// Asks the cores to add a checkpoint for the present position to their logs. Returns true if the logs have it already, or if
    /// none can be made now.
    pub(super) fn place(&mut self, context: &Context, machine: &Replicator) -> bool {
        if !context.config.appendonly || context.node.persistence.phase() != Phase::Serving {
            return true;
        }
        let Some(position) = machine.next_position() else { return true };
        let base = context.node.persistence.aof().base;
        let files = (context.node.persistence.segments().first().copied(), base);

        if let Some((last, last_files, mark)) = &self.last
            && (!mark.is_placed() || (*last == position && *last_files == files && !mark.is_inexact()))
        {
            return mark.is_placed();
        }
        let mark = Mark::new(context.node.cores);
        self.last = Some((position, files, mark.clone()));
        self.awaited.truncate(AWAITED_MAX - 1);
        self.awaited.push_back((position, mark.clone()));
        let checkpoint = Checkpoint { position, is_of_replica: machine.endpoint().is_replica(), base };
        if checkpoint.is_of_replica {
            context.to_cores.tell(ShardId::FIRST, ToCore::Mark(mark, (position.id != ReplId::NONE).then_some(checkpoint)));
        } else {
            for core in ShardId::all(context.node.cores) {
                context.to_cores.tell(core, ToCore::MarkIfQuiet { mark: mark.clone(), checkpoint, feeds: self.feeds });
            }
        }
        false
    }
}
