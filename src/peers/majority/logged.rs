//! How much of a leader's stream is in its own log, and to which position a start would return.
//!
//! A leader sends a window while its cores write it, so a crash can leave the log short of the stream. The [position
//! file](crate::persistence::position) therefore gets a record only when the segments have all data of the previous record. So
//! the segments always reach the record in at least one of its two slots. With `appendfsync always` the record is synced beside
//! the segments, and a window counts when both are on disk.

use crate::exchange::durability::Until;
use crate::peers::Peers;
use crate::peers::transport::Transport;
use crate::persistence::position::LogEnd;
use kvreplication::history::{History, Offset, Position, ReplId};
use kvreplication::majority::storage::Data;
use std::collections::VecDeque;

#[derive(Default)]
pub(super) struct Logged {
    /// Where the logs end after the commands that are fed and not yet in the stream, and the token that says when the logs have
    /// those commands.
    fed: Option<(Vec<LogEnd>, Until)>,
    /// The windows that are not in the log yet, each with the offset before it.
    unwritten: VecDeque<(Offset, Until)>,
    /// The stream's end after the last window; `None`: the node has not been looked at as a primary yet.
    last_write: Option<Offset>,
    unrecorded: Option<(Position, Vec<LogEnd>, Until)>,
    /// The last record of the position file, until the segments have its window; with its position if the record was synced.
    unmet: Option<(Option<Position>, Until)>,
    durable: Option<(ReplId, Offset)>,
}

impl Logged {
    /// Resets the state, because the node is a replica now.
    pub(super) fn end_lead(&mut self) {
        *self = Logged { unmet: self.unmet.take().map(|(_, until)| (None, until)), ..Logged::default() };
    }

    /// Reports how far a leader's data has come. `checkpoint`: the last checkpoint that is on disk.
    pub(super) fn data(&mut self, history: &History, syncs: bool, checkpoint: Option<(ReplId, Offset)>) -> Data {
        self.note_written();
        let end = history.offset();
        if !syncs {
            self.durable = None;
        }
        Data {
            end: Some((history.id(), end)),
            last_write: *self.last_write.get_or_insert(end),
            logged: self.unwritten.front().map_or(end, |(before, _)| *before),
            syncs,
            durable: self.durable.into_iter().chain(checkpoint).filter(|(id, _)| *id == history.id()).max(),
        }
    }

    fn note_written(&mut self) {
        let written = self.unwritten.iter().take_while(|(_, until)| until.is_over()).count();
        self.unwritten.drain(..written);
        if let Some((Some(position), _)) = self.unmet.take_if(|(_, until)| until.is_over()) {
            self.durable = Some((position.id, position.offset));
        }
    }
}

impl<T: Transport> Peers<T> {
    /// Notes commands that go to the others while this node's own disk writes them.
    pub(in crate::peers) fn note_fed_to_group(&mut self, ends: Vec<LogEnd>, until: Until) {
        self.majority.logged.fed = Some((ends, until));
    }

    /// The fed commands have joined the stream, behind the offset `before`.
    pub(in crate::peers) fn note_window(&mut self, before: Offset) {
        let logged = &mut self.majority.logged;
        logged.last_write = Some(self.machine.written());
        let Some((ends, until)) = logged.fed.take() else { return };
        logged.unwritten.extend((!until.is_over()).then(|| (before, until.clone())));
        logged.unrecorded = self.machine.position().filter(|_| !ends.is_empty()).map(|position| (position, ends, until));
    }

    /// Whether a leader has no position on disk yet, so that only a checkpoint can give it one.
    pub(in crate::peers) fn lacks_record(&self) -> bool {
        self.majority.logged.durable.is_none()
    }

    /// Writes the next record, if one is due. Call this when the members have been sent its window. True if it was synced.
    pub(in crate::peers) fn record_window(&mut self) -> bool {
        let logged = &mut self.majority.logged;
        logged.note_written();
        let is_due = logged.unmet.is_none() && self.context.node.persistence.is_appended();
        let Some((position, ends, until)) = logged.unrecorded.take_if(|_| is_due) else { return false };
        let syncs = self.context.config.syncs_always();
        match self.position_file.record_for_group(&self.context, self.disk.as_mut(), position, ends.clone(), syncs) {
            Ok(()) => logged.unmet = Some((syncs.then_some(position), until)),
            Err(_) => logged.unrecorded = Some((position, ends, until)),
        }
        syncs && logged.unmet.is_some()
    }
}
