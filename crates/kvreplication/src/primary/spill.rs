//! The part of the stream that has gone to a file, because replicas that are far behind would keep too much of it in memory.
//!
//! ```text
//!   start            written      given        the history's offset
//!     ▼                 ▼           ▼            ▼
//!     ├─── the file ────┼─ a write ─┤            │
//!                       ├────────── backlog ─────┤
//! ```
//!
//! The snapshot of a node with a tier takes as long as its disk needs, so the stream of that time can be many times its memory.

use super::{Level, Output, Primary, log};
use crate::history::Offset;
use std::ops::Range;

/// A write to the file begins when the stream in memory exceeds the replicas' limit divided by this. From twice that amount on,
/// clients' writes wait for the file.
const BEGIN_PART: u64 = 4;
const WRITE_BYTES_MAX: u64 = 4 << 20;
/// The pause after a failed write.
const RETRY_MS: i64 = 1000;

#[derive(Default)]
pub(super) struct Spill {
    file: Option<Offsets>,
    /// Counts the files, so that the end of a write to a former one is ignored.
    number: u64,
    retry_ms: i64,
    holds_writers: bool,
}

struct Offsets {
    start: Offset,
    written: Offset,
    given: Offset,
}

impl Spill {
    /// The part of the file that has the stream from `offset` on.
    pub(super) fn range_from(&self, offset: Offset) -> Option<Range<u64>> {
        let file = self.file.as_ref().filter(|file| (file.start..file.written).contains(&offset))?;
        Some(offset.since(file.start)..file.written.since(file.start))
    }

    /// The offset from which a replica at `offset` needs the backlog.
    pub(super) fn skip(&self, offset: Offset) -> Offset {
        self.range_from(offset).map_or(offset, |range| offset.plus(range.end - range.start))
    }
}

impl Primary {
    /// Whether clients' writes have to wait until the file has caught up with the stream.
    pub fn awaits_spill(&self) -> bool {
        self.spill.holds_writers
    }

    /// Begins a write if one is due. `bytes_max`: how much of the stream the memory has room for.
    pub(super) fn spill_stream(&mut self, now: i64, bytes_max: u64, out: &mut Vec<Output>) {
        // Clients' writes may have to wait for the file, so an archiver alone gets none.
        let spills = self.config.spills && self.replica_count() > 0;
        let (Some(backlog), Some(needed), true) = (&self.backlog, self.needed(), spills) else { return };
        let limits = [self.config.hard_bytes, self.config.soft_bytes].into_iter().filter(|bytes| *bytes > 0);
        let begin_bytes = limits.fold(bytes_max, u64::min) / BEGIN_PART;
        let spill = &mut self.spill;
        let from = spill.file.as_ref().map_or(needed, |file| file.written);
        let kept_bytes = backlog.end().since(from);
        let is_due = kept_bytes > begin_bytes && now >= spill.retry_ms;
        spill.holds_writers = is_due && kept_bytes > 2 * begin_bytes;
        if !is_due || spill.file.as_ref().is_some_and(|file| file.given > file.written) {
            return;
        }
        if spill.file.is_none() {
            spill.number += 1;
        }
        let file = spill.file.get_or_insert(Offsets { start: from, written: from, given: from });
        let mut chunks = Vec::new();
        while file.given.since(from) < WRITE_BYTES_MAX
            && let Some(chunk) = backlog.chunk(file.given, usize::MAX)
        {
            file.given = file.given.plus(chunk.len() as u64);
            chunks.push(chunk);
        }
        out.push(Output::Spill { number: spill.number, at: from.since(file.start), chunks });
    }

    pub(super) fn spilled(&mut self, now: i64, number: u64, result: Result<(), &str>, out: &mut Vec<Output>) {
        let spill = &mut self.spill;
        let Some(file) = spill.file.as_mut().filter(|_| number == spill.number) else { return };
        spill.holds_writers = false;
        match result {
            Ok(()) => file.written = file.given,
            Err(reason) => {
                file.given = file.written;
                spill.retry_ms = now + RETRY_MS;
                log(out, Level::Warning, format!("Cannot keep the stream for a replica in a file: {reason}"));
            }
        }
        self.trim();
    }

    /// Whether a file has a part of the stream, or is about to get one.
    pub fn has_spill(&self) -> bool {
        self.spill.file.is_some()
    }

    pub(super) fn end_unneeded_spill(&mut self) {
        let mut offsets = self.replicas.iter().filter(|(_, replica)| replica.needs_stream()).map(|(_, replica)| replica.emitted);
        if self.spill.file.take_if(|file| !offsets.any(|offset| (file.start..file.given).contains(&offset))).is_some() {
            self.spill.holds_writers = false;
        }
    }
}
