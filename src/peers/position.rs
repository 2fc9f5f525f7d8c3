//! Keeps the [position file](crate::persistence::position) ahead of what the replicas get.

use super::context::Context;
use crate::persistence::disk::FileLayer;
use crate::persistence::position::{self, LogEnd, PositionRecord, RECENT_BYTES_MAX};
use kvreplication::history::Position;
use kvreplication::replicator::Replicator;
use std::fs::File;

#[derive(Default)]
pub(super) struct PositionFile {
    /// Where the logs end with the windows that were fed, and with those that are in the stream. Empty: that is not known.
    fed: Option<Vec<LogEnd>>,
    streamed: Vec<LogEnd>,
    /// `None`: no record was written since the log was last off.
    file: Option<File>,
    last: Option<Position>,
    count: u64,
    buffer: Vec<u8>,
}

impl PositionFile {
    pub(super) fn note_fed(&mut self, ends: Vec<LogEnd>) {
        self.fed = Some(ends);
    }

    pub(super) fn note_streamed(&mut self) {
        if let Some(ends) = self.fed.take() {
            self.streamed = ends;
        }
    }

    /// Records the stream's position if it has moved. Call this before anything is sent. A failure costs only a full synchronization.
    pub(super) fn record(&mut self, context: &Context, machine: &Replicator, disk: &mut dyn FileLayer) {
        let node = &context.node;
        if machine.endpoint().is_replica() || !node.persistence.is_appended() || context.config.commits_by_majority() {
            self.file = None;
            self.streamed.clear();
            return;
        }
        let Some(position) = machine.position().filter(|_| !self.streamed.is_empty() && node.replication.has_online_replicas())
        else {
            return;
        };
        let before = self.last.replace(position);
        if before == Some(position) {
            return;
        }
        if self.file.is_none() {
            let stem = context.config.appendfilename.path().display().to_string();
            self.file = disk.create(&position::path_in(context.config.appenddirname.path(), &stem)).ok();
        }
        let (Some(file), Some(backlog)) = (&self.file, machine.endpoint().primary().backlog()) else { return };
        let from = before
            .map(|before| before.offset)
            .filter(|from| backlog.covers(*from) && position.offset.0 - from.0 <= RECENT_BYTES_MAX);
        self.count += 1;
        let base = node.persistence.aof().base;
        let record = PositionRecord { count: self.count, position, base, ends: self.streamed.clone(), recent: Vec::new() };
        let offset = record.encode(from.into_iter().flat_map(|from| backlog.since(from)), &mut self.buffer);
        self.buffer = disk.write(file, std::mem::take(&mut self.buffer), offset).0;
    }
}
