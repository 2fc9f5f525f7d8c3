//! A core's exchange with the [order](crate::exchange::order). The core delivers its parts of places, and encodes and logs the
//! windows that those parts complete.

use super::Journal;
use crate::core::view::CoreView;
use crate::exchange::order::{Appended, LogTask, Outlets};
use crate::persistence::checkpoint::PROMOTED;
use crate::persistence::windows::Opening;
use kvreplication::encoded::Encoded;
use kvreplication::merge::{RankedEffects, merge_without};
use kvshard::ShardId;
use std::sync::atomic::Ordering;

impl Journal {
    /// Whether this core has parts or windows to deliver to the order, or the order has a task for this core.
    #[inline]
    pub(crate) fn has_news(&self, view: &CoreView) -> bool {
        !self.parts.is_empty()
            || !self.appended.is_empty()
            || self.log.has_written_windows()
            || view.node().order.has_tasks(view.id())
    }

    /// Gives the order this core's parts and windows, and does its tasks. Their results go with the next call, so that the log can
    /// be written in between. Returns the cores to wake.
    #[inline]
    pub(crate) fn deliver(&mut self, view: &CoreView) -> Vec<ShardId> {
        if !self.has_news(view) {
            return Vec::new();
        }
        let node = view.node();
        let outlets = Outlets { replication: &node.replication, coordinator: &node.to_coordinator };
        let mut tasks = std::mem::take(&mut self.tasks);
        let written = self.log.take_written_windows();
        let woken = node.order.deliver(view.id(), self.parts.drain(..), self.appended.drain(..), written, outlets, &mut tasks);
        for task in tasks.drain(..) {
            self.perform(view, task);
        }
        self.tasks = tasks;
        woken
    }

    fn perform(&mut self, view: &CoreView, task: LogTask) {
        let (id, for_replicas) = match task {
            LogTask::Window { id, effects, opening, is_promoted } => {
                if is_promoted {
                    self.log.annotate(PROMOTED);
                }
                (id, self.append(view, &effects, opening))
            }
            LogTask::Switch { id, segment } => {
                self.log.switch(segment, view.config().aof_timestamp_enabled);
                (id, Vec::new())
            }
            LogTask::Mark(mark, checkpoint) => return self.mark_log(view, &mark, checkpoint),
        };
        self.log.end_window(id);
        self.appended.push(Appended { id, for_replicas, log_end: self.log.end() });
    }

    /// Logs a window, and returns its bytes for the replicas. The log and the replicas get the same bytes, unless some effect is
    /// hidden from only one of them.
    fn append(&mut self, view: &CoreView, all: &[RankedEffects], opening: Option<Opening>) -> Vec<Encoded> {
        let for_replicas = merge_without(all, |hidden| hidden.from_replicas);
        if let Some(opening) = opening {
            let differs =
                all.iter().flat_map(|ranked| ranked.effects.hidden()).any(|hidden| hidden.from_files != hidden.from_replicas);
            let for_files = differs.then(|| merge_without(all, |hidden| hidden.from_files));
            let opening = (view.node().cores > 1).then_some(opening);
            self.log.append(view.now(), opening, for_files.as_ref().unwrap_or(&for_replicas));
        }
        let encoded: usize = for_replicas.iter().map(Encoded::bytes_len).sum();
        let taken: usize = all.iter().map(|ranked| ranked.effects.total_bytes()).sum();
        view.node().replication.queued_bytes.fetch_add(encoded.wrapping_sub(taken), Ordering::Relaxed);
        for_replicas
    }

    /// At shutdown: notes in the segment that none of this core's windows is missing.
    pub(crate) fn close_log(&mut self, view: &CoreView) {
        if let Some(number) = view.node().order.last_number(view.id()).filter(|_| view.node().cores > 1) {
            self.log.note_whole_to(number);
        }
    }
}
