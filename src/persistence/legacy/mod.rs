//! Reads and repairs the segments of formats up to 13. Each of these has the changes of its own core's keys, so a set's segments may be
//! loaded in any interleaving. Only a start and the tools use this module.

mod operations;
mod places;
pub(crate) mod spanning;
pub(crate) mod staged;

pub(crate) use operations::{Completion, Disagreement, recover};

use super::aof_reader::Annotation;
use super::segment::{Damage, SegmentSeq, number};
use places::Brackets;
use spanning::{Decoder, END_MARK, OperationId, Record};
use std::collections::BTreeSet;

/// What a segment says in the lines of these formats.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(crate) struct Notes {
    /// The operations whose whole block is here, each with the offset of its block.
    records: Vec<(u64, Record)>,
    /// The operations of which only the line behind the block is left.
    removed: BTreeSet<OperationId>,
    brackets: Brackets,
}

/// Collects a segment's [`Notes`] while it is read. A record counts when its block has ended.
#[derive(Default, Debug)]
pub(crate) struct Survey {
    /// `None`: the records may be of any segment.
    segment: Option<SegmentSeq>,
    decoder: Decoder,
    /// Records of the block in progress.
    pending: Vec<(u64, Record)>,
    notes: Notes,
}

impl Survey {
    pub(crate) fn of(segment: SegmentSeq) -> Survey {
        Survey { segment: Some(segment), ..Survey::default() }
    }

    pub(crate) fn annotation(&mut self, &Annotation { line, offset, end, transaction }: &Annotation<'_>) -> Result<(), Damage> {
        if transaction.is_none() && !self.notes.brackets.note_line(line, offset, end) {
            return Err(Damage::Form);
        }
        if let Some(id) = line.strip_prefix(END_MARK) {
            let id = OperationId(number(id).ok_or(Damage::Form)?);
            if self.notes.records.last().is_none_or(|(_, record)| record.id != id) {
                self.notes.removed.insert(id);
            }
        }
        if let Some(record) = self.decoder.line(line)? {
            if self.segment.is_some_and(|segment| record.own != segment) {
                return Err(Damage::Elsewhere(record.own));
            }
            self.pending.push((transaction.unwrap_or(offset), record));
        }
        if transaction.is_none() { self.end_block() } else { Ok(()) }
    }

    pub(crate) fn note_write(&mut self) {
        self.notes.brackets.note_command();
    }

    pub(crate) fn end_block(&mut self) -> Result<(), Damage> {
        if !self.decoder.is_idle() {
            return Err(Damage::Sequence);
        }
        self.notes.records.append(&mut self.pending);
        Ok(())
    }

    pub(crate) fn finish(self) -> Notes {
        self.notes
    }
}

/// The time of a line `#KVAT:<milliseconds since 1970>`. Such lines let a load keep the cores' segments in step, and so within the
/// memory that the node had. The loaded data does not depend on them.
pub(crate) fn time_mark(annotation: &[u8]) -> Option<i64> {
    kvshard::number::parse_i64(annotation.strip_prefix(b"#KVAT:")?)
}
