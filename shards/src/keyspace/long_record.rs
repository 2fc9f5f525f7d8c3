//! The record of a large value, which leaves a [`cut`](super::cut) in parts while it is encoded.

use super::entry::Entry;
use crate::codec::commands::write_expiry;
use crate::codec::rdb::file::{Access, begin_record, select_db};
use crate::codec::rdb::{Encoding, Sliced, value_type};
use crate::codec::sink::{Drain, Sink};
use crate::codec::sliced_commands::SlicedCommands;
use crate::effects::select;
use crate::settings::EvictionPolicy;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// How a cut writes its records.
#[derive(Clone, Copy, Debug)]
pub struct CutForm {
    pub encoding: Encoding,
    /// The eviction policy. It decides whether the idle time, the frequency or neither is written.
    pub policy: EvictionPolicy,
    /// The instant of the cut, in milliseconds since 1970. Idle times are counted up to it.
    pub now: i64,
    /// The [`encoding_weight`](super::Value::encoding_weight) of a slice. A value of more than two slices is large.
    pub slice_weight: usize,
    /// The file is to have commands. Large values are written as such; the caller converts the other records.
    pub is_for_commands: bool,
    /// Records beyond this many bytes in a database go to the [`Outlet`] at once. That bounds changes which the caller cannot delay.
    pub waiting_bytes_max: usize,
}

/// Consecutive bytes of a long record. Parts of several records may alternate; the file must have each record in one piece.
pub struct Part {
    /// See [`Outlet::number_record`].
    pub record: u64,
    pub bytes: Vec<u8>,
    pub is_last: bool,
}

/// While this lives, a save keeps memory that counts as data, although its keys may have given it up.
pub struct Hold(Holds);

/// Counts a node's [`Hold`]s.
#[derive(Clone, Debug, Default)]
pub struct Holds(Arc<AtomicUsize>);

impl Drop for Hold {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::Release);
    }
}

impl Holds {
    pub fn add(&self) -> Hold {
        self.0.fetch_add(1, Ordering::Relaxed);
        Hold(self.clone())
    }

    #[inline]
    pub fn any(&self) -> bool {
        self.0.load(Ordering::Acquire) > 0
    }
}

/// Takes the bytes that a cut must not keep in the shard. Called on whichever thread has the shard.
pub trait Outlet: Send + Sync {
    /// A number that no other long record of the snapshot has.
    fn number_record(&self) -> u64;

    fn send_part(&self, part: Part);

    /// Takes whole records with their SELECTDB in front; see [`CutForm::waiting_bytes_max`].
    fn send_records(&self, records: Vec<u8>);

    /// Returns when more bytes may be sent. Only called where the cut cannot stop and go on later.
    fn wait_for_room(&self);

    /// How many bytes of values may still be shared with copies, which may come to take as much. `None`: any number.
    fn shareable_bytes(&self) -> Option<usize>;

    /// Lowers that number.
    fn note_shared(&self, bytes: usize);

    fn hold(&self) -> Hold;
}

/// A record in progress. It selects its database itself. Every call must be given the same, unchanged entry.
pub(super) struct LongRecord {
    /// All that precedes the value, until the value's first bytes follow.
    head: Vec<u8>,
    body: Body,
}

enum Body {
    Rdb(Sliced),
    Commands(SlicedCommands),
}

impl LongRecord {
    pub(crate) fn new(db: usize, entry: Entry<'_>, access: Option<Access>, form: CutForm) -> Self {
        let CutForm { encoding, slice_weight, .. } = form;
        let value = entry.value();
        let mut head = Vec::new();
        let body = if form.is_for_commands {
            select(db, &mut None, &mut head);
            Body::Commands(SlicedCommands::new(value, slice_weight))
        } else {
            select_db(db as u64, &mut head);
            begin_record(
                entry.key(),
                value_type(value, encoding.dialect),
                entry.expiry(),
                access,
                encoding.compression,
                &mut head,
            );
            Body::Rdb(Sliced::new(value, encoding, slice_weight))
        };
        LongRecord { head, body }
    }

    /// Encodes the next slice. Returns its bytes, less those that `drain` has taken, and whether more slices follow.
    pub(crate) fn advance(&mut self, entry: Entry<'_>, drain: Drain<'_>) -> (Vec<u8>, bool) {
        let mut bytes = std::mem::take(&mut self.head);
        let head_len = bytes.len();
        let out = &mut Sink::new(&mut bytes, drain);
        let has_more = match &mut self.body {
            Body::Rdb(sliced) => sliced.advance(entry.value(), out),
            Body::Commands(commands) => {
                let has_more = commands.advance(entry.key(), entry.value(), out);
                if let Some(at_ms) = entry.expiry().filter(|_| !has_more) {
                    write_expiry(entry.key(), at_ms, out.buffer());
                }
                has_more
            }
        };
        // A record that has begun in the file keeps all others waiting, so it does not begin while its value is measured.
        if has_more && bytes.len() == head_len {
            self.head = std::mem::take(&mut bytes);
        }
        (bytes, has_more)
    }
}

#[cfg(test)]
pub(crate) mod testing {
    use super::*;
    use std::sync::Mutex;

    /// An outlet that keeps everything.
    #[derive(Default)]
    pub(crate) struct Collector {
        pub shareable_bytes: Option<usize>,
        begun: Mutex<Vec<Vec<u8>>>,
        whole: Mutex<Vec<u8>>,
    }

    impl Collector {
        /// Takes the records that are complete.
        pub(crate) fn take(&self) -> Vec<u8> {
            std::mem::take(&mut self.whole.lock().expect("no holder has panicked"))
        }
    }

    impl Outlet for Collector {
        fn number_record(&self) -> u64 {
            let mut begun = self.begun.lock().expect("no holder has panicked");
            begun.push(Vec::new());
            begun.len() as u64 - 1
        }

        fn send_part(&self, part: Part) {
            let record = &mut self.begun.lock().expect("no holder has panicked")[part.record as usize];
            record.extend(part.bytes);
            if part.is_last {
                self.send_records(std::mem::take(record));
            }
        }

        fn send_records(&self, records: Vec<u8>) {
            self.whole.lock().expect("no holder has panicked").extend(records);
        }

        fn wait_for_room(&self) {}

        fn shareable_bytes(&self) -> Option<usize> {
            self.shareable_bytes
        }

        fn note_shared(&self, _: usize) {}

        fn hold(&self) -> super::Hold {
            super::Holds::default().add()
        }
    }
}
