//! Puts a snapshot's pieces into an order in which each record is contiguous.
//!
//! One long record at a time is *open*, and its parts pass. Whatever else arrives is held back until that record ends: in memory up
//! to a limit, and beyond that in a spool. The sequencer never refuses a piece, because a core may be unable to finish the open record
//! before it has got rid of another one. Its [`Restraint`] stops the other cores' scans in time, so only writes fill the spool.

use super::spool::Spool;
use crate::exchange::pieces::Restraint;
use crate::observe::log;
use crate::persistence::disk::FileLayer;
use kvconfig::structures::os_reason;
use kvshard::ShardId;
use kvshard::keyspace::cut::Part;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

/// The next bytes of the file.
pub(crate) enum Run {
    Records(Vec<u8>),
    Part(Vec<u8>),
}

/// After each piece that it adds, the caller takes runs until there is none.
pub(crate) struct Sequencer {
    open: Option<(u64, Long)>,
    /// The long records that are held back, with their numbers.
    unfinished: BTreeMap<u64, Long>,
    finished: Vec<(u64, Long)>,
    records: VecDeque<Held>,
    store: Store,
}

/// The parts of a long record that have arrived and were not passed on.
struct Long {
    shard: ShardId,
    parts: VecDeque<Held>,
    is_finished: bool,
}

enum Held {
    Memory(Vec<u8>),
    Spooled(Range<u64>),
}

/// Where bytes are held.
struct Store {
    memory_bytes: usize,
    memory_bytes_max: usize,
    spooled_bytes: usize,
    /// `None` while nothing is spooled.
    spool: Option<Spool>,
    /// The name for a spool; `None` once spooling has failed.
    path: Option<PathBuf>,
}

impl Sequencer {
    pub(crate) fn new(memory_bytes_max: usize, spool_path: PathBuf) -> Self {
        let store = Store { memory_bytes: 0, memory_bytes_max, spooled_bytes: 0, spool: None, path: Some(spool_path) };
        Sequencer { open: None, unfinished: BTreeMap::new(), finished: Vec::new(), records: VecDeque::new(), store }
    }

    pub(crate) fn add_records(&mut self, disk: &mut impl FileLayer, records: Vec<u8>) {
        if !records.is_empty() {
            let held = if self.open.is_none() { self.store.keep(records) } else { self.store.hold(disk, records) };
            self.records.push_back(held);
        }
    }

    pub(crate) fn add_part(&mut self, disk: &mut impl FileLayer, shard: ShardId, part: Part) {
        let Part { record, bytes, is_last } = part;
        let new = || Long { shard, parts: VecDeque::new(), is_finished: false };
        let (number, open) = self.open.get_or_insert_with(|| (record, new()));
        if *number == record {
            open.parts.push_back(self.store.keep(bytes));
            open.is_finished = is_last;
            return;
        }
        let long = self.unfinished.entry(record).or_insert_with(new);
        long.parts.push_back(self.store.hold(disk, bytes));
        long.is_finished = is_last;
        if is_last {
            self.finished.extend(self.unfinished.remove_entry(&record));
        }
    }

    pub(crate) fn take(&mut self) -> io::Result<Option<Run>> {
        loop {
            if let Some((_, open)) = &mut self.open {
                match open.parts.pop_front() {
                    Some(part) => return Ok(Some(Run::Part(self.store.release(part)?))),
                    None if open.is_finished => self.open = None,
                    None => return Ok(None),
                }
            }
            if let Some(records) = self.records.pop_front() {
                return Ok(Some(Run::Records(self.store.release(records)?)));
            }
            self.open = self.finished.pop().or_else(|| self.unfinished.pop_first());
            if self.open.is_none() {
                return Ok(None);
            }
        }
    }

    /// Whether all that has arrived was passed on, as whole records.
    pub(crate) fn is_between_records(&self) -> bool {
        self.open.is_none()
    }

    pub(crate) fn restraint(&self) -> Restraint {
        let Store { memory_bytes, memory_bytes_max, spooled_bytes, .. } = self.store;
        match self.open {
            Some((_, Long { shard, .. })) if memory_bytes > memory_bytes_max => Restraint::OnlyRecord { shard },
            Some((_, Long { shard, .. })) if memory_bytes + spooled_bytes > memory_bytes_max / 4 => Restraint::NoScans { shard },
            _ => Restraint::None,
        }
    }
}

impl Store {
    fn keep(&mut self, bytes: Vec<u8>) -> Held {
        self.memory_bytes += bytes.capacity();
        Held::Memory(bytes)
    }

    /// Spools bytes for which the memory has no room, if that is possible.
    fn hold(&mut self, disk: &mut impl FileLayer, mut bytes: Vec<u8>) -> Held {
        bytes.shrink_to_fit();
        let len = bytes.len();
        let is_too_long = len > self.memory_bytes_max.saturating_sub(self.memory_bytes);
        let Some(path) = self.path.as_ref().filter(|_| is_too_long) else { return self.keep(bytes) };
        let spool = self.spool.take().map_or_else(|| Spool::create(disk, path), Ok);
        match spool.and_then(|spool| self.spool.insert(spool).append(disk, &mut bytes)) {
            Ok(range) => {
                self.spooled_bytes += len;
                Held::Spooled(range)
            }
            Err(error) => {
                let reason = os_reason(&error);
                log::warning(&format!("Can't spool the snapshot to disk: {reason}. Writers wait while a huge value is saved."));
                self.path = None;
                self.keep(bytes)
            }
        }
    }

    fn release(&mut self, held: Held) -> io::Result<Vec<u8>> {
        match held {
            Held::Memory(bytes) => {
                self.memory_bytes -= bytes.capacity();
                Ok(bytes)
            }
            Held::Spooled(range) => {
                let mut bytes = vec![0; (range.end - range.start) as usize];
                self.spool.as_ref().expect("a spool stays while it has bytes").reader().read_exact_at(&mut bytes, range.start)?;
                self.spooled_bytes -= bytes.len();
                self.spool.take_if(|_| self.spooled_bytes == 0);
                Ok(bytes)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::persistence::disk::Disk;

    #[test]
    fn records_are_contiguous_and_only_a_missing_spool_holds_up_writers() {
        let directory = tempfile::tempdir().unwrap();
        let shard = ShardId::FIRST;
        for (name, restraint) in [("spool", Restraint::NoScans { shard }), ("missing/spool", Restraint::OnlyRecord { shard })] {
            let mut sequencer = Sequencer::new(3, directory.path().join(name));
            let mut file = Vec::new();
            // A letter is a long record, and a full stop its end.
            for piece in ["-0", "a1", "b1", "-1", "c1", "a2", "c.", "b2", "a.", "-2", "b.", "d."] {
                assert!(piece != "a." || sequencer.restraint() == restraint);
                let part = Part { record: piece.as_bytes()[0].into(), bytes: piece.into(), is_last: piece.ends_with('.') };
                match piece.starts_with('-') {
                    true => sequencer.add_records(&mut Disk, part.bytes),
                    false => sequencer.add_part(&mut Disk, shard, part),
                }
                while let Some(Run::Records(bytes) | Run::Part(bytes)) = sequencer.take().unwrap() {
                    file.extend(bytes);
                }
            }
            assert_eq!(String::from_utf8(file).unwrap(), "-0a1a2a.-1c1c.b1b2b.-2d.");
            assert!(sequencer.is_between_records() && sequencer.restraint() == Restraint::None);
            assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);
        }
    }
}
