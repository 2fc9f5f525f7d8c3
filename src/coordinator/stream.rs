//! Sending a snapshot to replicas without a file (`repl-diskless-sync`).
//!
//! The replicas set the pace only as long as nobody else waits for them. Once writers would, or a replica has stopped reading, the
//! rest of the snapshot is *spooled*: it goes to a nameless file at the disk's pace, and each replica reads that at its own. Without
//! room for that file, whatever writers wait for is queued in memory, up to the replicas' output buffer limit.

use super::Coordinator;
use super::body::Body;
use super::snapshot::{SaveError, collect, temporary_name, written};
use crate::config::structures::os_reason;
use crate::exchange::coordinator::Snapshot;
use crate::exchange::peers::{SnapshotStep, ToPeers};
use crate::observe::clock::Moment;
use crate::observe::log;
use crate::persistence::disk::FileLayer;
use crate::wait;
use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Bytes for each message to the peers thread: as they are, and in the spool.
const PIECE_BYTES: usize = 64 << 10;
const SPOOLED_BYTES: usize = 256 << 10;
/// Bytes that may wait in the peers thread until the replicas have room.
const WINDOW_BYTES: usize = 1 << 20;
/// How often the window is looked at while it is full, and for how long at most.
const LOOK: Duration = Duration::from_millis(1);
const PATIENCE: Duration = Duration::from_secs(1);

/// Where bytes go for which the replicas have no room.
enum Overflow {
    /// There have been none.
    Unused,
    Spool(Spool),
    Memory,
}

struct Spool {
    writer: File,
    reader: Arc<File>,
    bytes: u64,
    /// Half of the space that was free at first. The rest is left to the append-only file.
    bytes_max: u64,
}

impl Spool {
    /// The file has the name `path` only for a moment, and is gone when the last replica has read it.
    fn create(disk: &mut impl FileLayer, path: &Path) -> io::Result<Spool> {
        let writer = disk.create(path)?;
        let reader = File::open(path);
        disk.remove(path)?;
        let space = rustix::fs::fstatvfs(&writer)?;
        Ok(Spool { writer, reader: Arc::new(reader?), bytes: 0, bytes_max: space.f_bavail.saturating_mul(space.f_frsize) / 2 })
    }

    /// Moves `buffer` into the file. After an error it is unchanged.
    fn append(&mut self, disk: &mut impl FileLayer, buffer: &mut Vec<u8>) -> io::Result<SnapshotStep> {
        let range = self.bytes..self.bytes + buffer.len() as u64;
        if range.end > self.bytes_max {
            return Err(io::Error::from_raw_os_error(libc::ENOSPC));
        }
        let result;
        (*buffer, result) = disk.write(&self.writer, std::mem::take(buffer), range.start);
        result?;
        buffer.clear();
        self.bytes = range.end;
        Ok(SnapshotStep::Spooled { file: self.reader.clone(), range })
    }
}

fn without_spool(error: &io::Error) -> Overflow {
    log::warning(&format!(
        "Can't spool the snapshot for slow replicas to disk: {}. It is buffered in memory, up to client-output-buffer-limit replica.",
        os_reason(error)
    ));
    Overflow::Memory
}

impl Coordinator {
    pub(super) fn stream(&mut self, disk: &mut impl FileLayer, snapshot: &Snapshot) -> Result<(), SaveError> {
        let (node, path) = (self.node.clone(), temporary_name(&snapshot.path));
        let (mut buffer, mut overflow) = (Vec::new(), Overflow::Unused);
        let mut body = Body::rdb(self.checksum(), false, snapshot, &mut buffer);
        collect(snapshot, &mut body, &mut buffer, written(&node), |buffer| {
            self.attend(disk)?;
            let least = if matches!(overflow, Overflow::Spool(_)) { SPOOLED_BYTES } else { PIECE_BYTES };
            if buffer.len() < least { Ok(()) } else { self.pass_on(disk, &path, &mut overflow, buffer) }
        })?;
        body.end(&mut buffer);
        self.pass_on(disk, &path, &mut overflow, &mut buffer)
    }

    /// Hands `buffer` to the peers thread. `path`: the name for a spool.
    fn pass_on(
        &mut self,
        disk: &mut impl FileLayer,
        path: &Path,
        overflow: &mut Overflow,
        buffer: &mut Vec<u8>,
    ) -> Result<(), SaveError> {
        let (node, began) = (self.node.clone(), Moment::now());
        let step = loop {
            let has_room = node.replication.snapshot_bytes.load(Ordering::Relaxed) <= WINDOW_BYTES;
            let writers_wait = node.persistence.full_shards.load(Ordering::Relaxed) > 0;
            match overflow {
                Overflow::Spool(spool) => match spool.append(disk, buffer) {
                    Ok(step) => break step,
                    Err(error) => *overflow = without_spool(&error),
                },
                _ if has_room => {
                    node.replication.snapshot_bytes.fetch_add(buffer.len(), Ordering::Relaxed);
                    break SnapshotStep::Bytes(std::mem::take(buffer));
                }
                Overflow::Unused if writers_wait || began.elapsed() > PATIENCE => {
                    log::notice("A replica is slow to read its snapshot: spooling the rest to disk");
                    *overflow = Spool::create(disk, path).map_or_else(|error| without_spool(&error), Overflow::Spool);
                }
                Overflow::Memory if writers_wait => break SnapshotStep::Buffered(std::mem::take(buffer)),
                _ if node.shutdown.is_requested() => return Err(SaveError::GivenUp),
                _ => {
                    self.attend(disk)?;
                    wait::sleep(LOOK);
                }
            }
        };
        node.replication.tell(ToPeers::Snapshot(step));
        Ok(())
    }
}
