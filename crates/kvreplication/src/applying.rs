//! The primary's stream on its way to the shards: commands that the link has read are gathered into [`StreamPart`]s, which the
//! first core executes.
//!
//! ```text
//!  executed │ part │ part │ part │ part │ part │ part… │ not read
//!           └── given to the shards ────┴─── waiting ──┘
//! ```
//!
//! Parts leave out the commands that only the link needs (PING, REPLCONF) and SELECTs of the database that is selected already. A part may end
//! between MULTI and EXEC; its [`StreamPart::end`] is then the offset before MULTI, from which the link continues after a lost
//! connection.

use super::history::Offset;
use super::link::stream::{Fetched, Kind};
use kvshard::effects::write_command;
use std::collections::VecDeque;
use std::ops::Range;

/// A part that has reached this size is not extended.
const PART_BYTES: usize = 64 << 10;
/// Maximum number of parts in flight to the shards.
pub const GIVEN_MAX: usize = 8;
/// When this many parts are queued for the shards, no more commands are read from the stream, and soon no more bytes from the
/// connection.
const WAITING_MAX: usize = 12;

/// An offset in the stream that is not between MULTI and EXEC.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct StreamPosition {
    pub offset: Offset,
    /// The database that is selected there.
    pub db: u32,
}

/// Consecutive commands of the stream, ready for the shards to execute.
#[derive(PartialEq, Eq, Debug)]
pub struct StreamPart {
    pub bytes: Vec<u8>,
    /// The database that is selected before them.
    pub db: u32,
    /// The offset in the stream that the shards have reached when they have executed the part.
    pub end: StreamPosition,
}

#[derive(Default)]
pub(super) struct Applying {
    /// Parts that were not given to the shards yet. Commands are added to the last one.
    waiting: VecDeque<StreamPart>,
    /// The commands in the link's buffer that belong to the last part, and are copied to it in one piece.
    uncopied: Range<usize>,
    /// For each part in flight to the shards: its end.
    given: VecDeque<StreamPosition>,
    /// The position up to which commands have been read from the stream.
    fetched: StreamPosition,
    /// The database that is selected at the offset the shards have reached.
    applied_db: u32,
    /// MULTI was added, and its EXEC was not yet.
    in_block: bool,
    /// The database selected after the last added command, as seen by the client that executes the parts; and the one selected
    /// before the last MULTI.
    selected: u32,
    selected_before_block: u32,
}

impl Applying {
    /// Whether more commands may be added.
    pub(crate) fn has_room(&self) -> bool {
        self.waiting.len() < WAITING_MAX
    }

    /// Whether the shards have executed every command that was added.
    pub(crate) fn is_done(&self) -> bool {
        self.given.is_empty() && self.waiting.is_empty()
    }

    /// The end of the parts in flight to the shards.
    pub(crate) fn given_end(&self) -> Option<StreamPosition> {
        self.given.back().copied()
    }

    pub(crate) fn applied_db(&self) -> u32 {
        self.applied_db
    }

    /// Adds the command at `range` of the link's buffer. Call [`Applying::copy_from`] before the buffer changes.
    pub(crate) fn add(&mut self, fetched: Fetched, range: Range<usize>, buffer: &[u8]) {
        let is_full = self.waiting.back().is_none_or(|part| part.bytes.len() + self.uncopied.len() >= PART_BYTES);
        if is_full || self.uncopied.end != range.start || self.selected != fetched.db || fetched.kind == Kind::Discard {
            self.copy_from(buffer);
            self.uncopied = range.start..range.start;
        }
        if fetched.kind == Kind::Discard {
            self.drop_block();
        } else if fetched.kind != Kind::Own {
            if fetched.kind == Kind::Multi {
                self.selected_before_block = fetched.db;
            }
            let selects = self.selected != fetched.db;
            let part = self.growing();
            if selects {
                let db = itoa::Buffer::new().format(fetched.db).to_owned();
                write_command(&mut part.bytes, [&b"SELECT"[..], db.as_bytes()].into_iter());
            }
            self.selected = fetched.db;
            self.uncopied.end = range.end;
            self.in_block = fetched.kind == Kind::Multi || self.in_block && fetched.kind != Kind::Exec;
        }
        if !self.in_block {
            self.fetched = StreamPosition { offset: fetched.end, db: fetched.db };
            if let Some(part) = self.waiting.back_mut() {
                part.end = self.fetched;
            }
        }
    }

    pub(crate) fn copy_from(&mut self, buffer: &[u8]) {
        let uncopied = std::mem::take(&mut self.uncopied);
        if let Some(part) = self.waiting.back_mut() {
            part.bytes.extend_from_slice(&buffer[uncopied]);
        }
    }

    /// Discards the commands since the last MULTI, because their EXEC will not arrive.
    pub(crate) fn drop_block(&mut self) {
        if std::mem::take(&mut self.in_block) {
            self.selected = self.selected_before_block;
            let end = self.fetched;
            let part = self.growing();
            write_command(&mut part.bytes, [&b"DISCARD"[..]].into_iter());
            part.end = end;
        }
    }

    /// The part to which the next command is added.
    fn growing(&mut self) -> &mut StreamPart {
        if self.waiting.back().is_none_or(|part| part.bytes.len() >= PART_BYTES) {
            self.waiting.push_back(StreamPart { bytes: Vec::new(), db: self.selected, end: self.fetched });
        }
        self.waiting.back_mut().expect("pushed above")
    }

    /// The next part for the shards, if there is one and they have room for it.
    pub(crate) fn give(&mut self) -> Option<StreamPart> {
        let part = if self.given.len() < GIVEN_MAX { self.waiting.pop_front() } else { None };
        self.given.extend(part.as_ref().map(|part| part.end));
        part
    }

    /// The shards have executed `parts` more parts.
    pub(crate) fn take_applied(&mut self, parts: usize) {
        for _ in 0..parts {
            self.applied_db = self.given.pop_front().map_or(self.applied_db, |end| end.db);
        }
    }

    /// Skips trailing PINGs and the like once the shards have reached `applied` and have nothing left to execute. Returns the
    /// offset after the skipped commands, which counts as applied; `None`: nothing changes.
    pub(crate) fn catch_up(&mut self, applied: Offset) -> Option<Offset> {
        let moves = self.is_done() && applied < self.fetched.offset;
        moves.then(|| {
            self.applied_db = self.fetched.db;
            self.fetched.offset
        })
    }

    /// Sets the selected database when the shards' data corresponds to a position in another stream.
    pub(crate) fn stand_in(&mut self, db: u32) {
        (self.applied_db, self.fetched.db) = (db, db);
    }
}
