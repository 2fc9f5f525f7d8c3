//! Keeps the [position file](crate::persistence::position) ahead of what the replicas get.

use super::context::Context;
use crate::persistence::disk::FileLayer;
use crate::persistence::position::{self, LogEnd, PositionRecord, RECENT_BYTES_MAX};
use kvreplication::history::Position;
use kvreplication::replicator::Replicator;
use std::fs::File;
use std::io;

#[derive(Default)]
pub(super) struct PositionFile {
    /// Where each core's log ends after the windows that were fed (`None`: no window since the last append to the stream), and
    /// after those that are in the stream (empty: not known).
    fed: Option<Vec<LogEnd>>,
    streamed: Vec<LogEnd>,
    /// `None`: no record was written since the log was last off.
    file: Option<File>,
    /// The file's name is on disk.
    is_named: bool,
    last: Option<Position>,
    count: u64,
    buffer: Vec<u8>,
}

impl PositionFile {
    pub(super) fn is_open(&self) -> bool {
        self.file.is_some()
    }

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
            self.file.take_if(|_| !node.persistence.is_appended());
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
        let Some(backlog) = machine.endpoint().primary().backlog() else { return };
        let from = before
            .map(|before| before.offset)
            .filter(|from| backlog.covers(*from) && position.offset.0 - from.0 <= RECENT_BYTES_MAX);
        let recent = from.into_iter().flat_map(|from| backlog.since(from));
        let _only_for_speed = self.write(context, disk, position, self.streamed.clone(), recent);
    }

    /// Records a window of a group's leader. `syncs`: wait until that is on disk.
    pub(super) fn record_for_group(
        &mut self,
        context: &Context,
        disk: &mut dyn FileLayer,
        position: Position,
        ends: Vec<LogEnd>,
        syncs: bool,
    ) -> io::Result<()> {
        self.write(context, disk, position, ends, std::iter::empty())?;
        if let Some(file) = self.file.as_ref().filter(|_| syncs) {
            // After a failure the count is taken back, so that the next attempt overwrites the same slot.
            disk.sync(file).inspect_err(|_| self.count -= 1)?;
            if !self.is_named {
                disk.sync_directory(context.config.appenddirname.path()).inspect_err(|_| self.count -= 1)?;
                self.is_named = true;
            }
        }
        Ok(())
    }

    fn write<'a>(
        &mut self,
        context: &Context,
        disk: &mut dyn FileLayer,
        position: Position,
        ends: Vec<LogEnd>,
        recent: impl Iterator<Item = &'a [u8]>,
    ) -> io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            none => {
                let directory = context.config.appenddirname.path();
                let file =
                    disk.create(&position::path_in(directory, &context.config.appendfilename.path().display().to_string()))?;
                self.is_named = false;
                none.insert(file)
            }
        };
        let record = PositionRecord {
            count: self.count + 1,
            position,
            base: context.node.persistence.aof().base,
            ends,
            recent: Vec::new(),
        };
        let offset = record.encode(recent, &mut self.buffer);
        let (buffer, written) = disk.write(file, std::mem::take(&mut self.buffer), offset);
        self.buffer = buffer;
        self.count += u64::from(written.is_ok());
        written
    }
}
