//! When the logs get a [checkpoint](crate::persistence::checkpoint), and how much of the stream is on this node's disk.
//!
//! A replica places one between two parts of the stream: at each tick, and whenever its primary waits for the disk. A primary's
//! cores write at their own pace, so it places one only when none has written for a while.

use super::Peers;
use super::transport::Transport;
use crate::exchange::coordinator::ToCore;
use crate::exchange::durability::Mark;
use crate::exchange::phase::Phase;
use crate::persistence::checkpoint::Checkpoint;
use crate::persistence::spanning::SegmentSeq;
use kvreplication::history::{Offset, Position, ReplId};
use kvreplication::link::Input;
use kvshard::ShardId;
use std::collections::VecDeque;
use std::sync::Arc;

/// The most checkpoints whose syncs are awaited. With `appendfsync no` these may never come.
const AWAITED_MAX: usize = 32;
/// Ticks without a write after which a primary places a checkpoint.
const QUIET_TICKS: u32 = 3;

#[derive(Default)]
pub(super) struct Checkpoints {
    /// The last checkpoint, with the first of the segments that were current then.
    last: Option<(Position, Option<SegmentSeq>, Arc<Mark>)>,
    awaited: VecDeque<(Offset, Arc<Mark>)>,
    on_disk: Option<Offset>,
    /// Whether the node was a replica, and synced every write, when these were placed.
    regime: (bool, bool),
    /// The [`ToPeers::Feed`](crate::exchange::peers::ToPeers::Feed)s so far, and the ticks since the last one.
    feeds: u64,
    quiet_ticks: u32,
}

impl Checkpoints {
    /// `None`: nothing has been synced since the data set, the role or the policy has changed.
    pub(crate) fn on_disk(&self) -> Option<Offset> {
        self.on_disk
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
}

impl<T: Transport> Peers<T> {
    pub(super) fn tick_checkpoints(&mut self) {
        self.checkpoints.quiet_ticks = self.checkpoints.quiet_ticks.saturating_add(1);
        if self.machine.endpoint().is_replica() || self.checkpoints.quiet_ticks >= QUIET_TICKS {
            self.checkpoint();
        }
    }

    /// Counts the checkpoints that are synced, and tells the primary. Call this when no output is left.
    pub(super) fn look_at_disk(&mut self) {
        let is_replica = self.machine.endpoint().is_replica();
        let syncs = self.config.syncs_always();
        let checkpoints = &mut self.checkpoints;
        if std::mem::replace(&mut checkpoints.regime, (is_replica, syncs)) != (is_replica, syncs) || !self.config.appendonly {
            checkpoints.reset();
        }
        while checkpoints.awaited.front().is_some_and(|(_, mark)| mark.is_synced() && self.node.persistence.is_appended()) {
            checkpoints.on_disk = checkpoints.awaited.pop_front().map(|(offset, _)| offset);
        }
        let link = self.machine.endpoint().link();
        let is_asked = link.awaited_on_disk() > checkpoints.last.as_ref().map(|(position, ..)| position.offset);
        let is_due = syncs && checkpoints.awaited.is_empty() && (is_replica || checkpoints.on_disk.is_none());
        if link.is_up() && link.on_disk() != checkpoints.on_disk {
            self.machine.step_link(self.now, Input::OnDisk(checkpoints.on_disk), &mut self.outputs);
            self.perform();
        }
        if is_asked || (is_due && self.is_in_group()) {
            self.checkpoint();
        }
    }

    /// Has the logs record the present position. True: they have it, or there is none.
    pub(super) fn checkpoint(&mut self) -> bool {
        if !self.config.appendonly || self.node.persistence.phase() != Phase::Serving {
            return true;
        }
        let Some(position) = self.machine.next_position() else { return true };
        let segment = self.node.persistence.segments().first().copied();
        let checkpoints = &mut self.checkpoints;
        if let Some((last, last_segment, mark)) = &checkpoints.last
            && (!mark.is_placed() || (*last == position && *last_segment == segment && !mark.is_inexact()))
        {
            return mark.is_placed();
        }
        let mark = Mark::new(self.node.cores);
        checkpoints.last = Some((position, segment, mark.clone()));
        checkpoints.awaited.truncate(AWAITED_MAX - 1);
        checkpoints.awaited.push_back((position.offset, mark.clone()));
        let checkpoint = Checkpoint { position, is_of_replica: self.machine.endpoint().is_replica() };
        if checkpoint.is_of_replica {
            self.to_cores.tell(ShardId::FIRST, ToCore::Mark(mark, (position.id != ReplId::NONE).then_some(checkpoint)));
        } else {
            for core in ShardId::all(self.node.cores) {
                self.to_cores.tell(core, ToCore::MarkIfQuiet { mark: mark.clone(), checkpoint, feeds: checkpoints.feeds });
            }
        }
        false
    }
}
