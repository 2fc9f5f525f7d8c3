//! Sending a snapshot to replicas without a file (`repl-diskless-sync`).
//!
//! The replicas set the pace only as long as nobody else waits for them. Once writers would, or a replica has stopped reading, the
//! rest of the snapshot is *spooled*: it goes to a nameless file at the disk's pace, and each replica reads that at its own. Without
//! room for that file, whatever writers wait for is queued in memory, up to the replicas' output buffer limit.

use super::Coordinator;
use super::body::Body;
use super::snapshot::{Destination, SaveError, collect, temporary_name, written};
use super::spool::Spool;
use crate::exchange::coordinator::Snapshot;
use crate::exchange::peers::{SnapshotStep, ToPeers};
use crate::observe::clock::Moment;
use crate::observe::log;
use crate::persistence::disk::FileLayer;
use crate::wait;
use kvconfig::structures::os_reason;
use std::io;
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

fn without_spool(error: &io::Error) -> Overflow {
    log::warning(&format!(
        "Can't spool the snapshot for slow replicas to disk: {}. It is buffered in memory, up to client-output-buffer-limit replica.",
        os_reason(error)
    ));
    Overflow::Memory
}

impl Coordinator {
    pub(super) fn stream(&mut self, disk: &mut impl FileLayer, snapshot: &Snapshot) -> Result<(), SaveError> {
        let node = self.node.clone();
        let mut buffer = Vec::new();
        let mut body = Body::rdb(self.checksum(), false, snapshot, &mut buffer);
        let mut replicas = Replicas { coordinator: self, disk, snapshot, overflow: Overflow::Unused };
        collect(snapshot, &mut body, &mut buffer, written(&node), &mut replicas)?;
        body.end(&mut buffer);
        replicas.pass_on(&mut buffer)
    }
}

struct Replicas<'a, D> {
    coordinator: &'a mut Coordinator,
    disk: &'a mut D,
    snapshot: &'a Snapshot,
    overflow: Overflow,
}

impl<D: FileLayer> Destination for Replicas<'_, D> {
    fn disk(&mut self) -> &mut impl FileLayer {
        self.disk
    }

    fn offer(&mut self, buffer: &mut Vec<u8>) -> Result<(), SaveError> {
        self.coordinator.attend(self.disk)?;
        let least = if matches!(self.overflow, Overflow::Spool(_)) { SPOOLED_BYTES } else { PIECE_BYTES };
        if buffer.len() < least { Ok(()) } else { self.pass_on(buffer) }
    }
}

impl<D: FileLayer> Replicas<'_, D> {
    /// Hands `buffer` to the peers thread.
    fn pass_on(&mut self, buffer: &mut Vec<u8>) -> Result<(), SaveError> {
        let node = self.coordinator.node.clone();
        let disk = &mut *self.disk;
        let overflow = &mut self.overflow;
        let path = &temporary_name(&self.snapshot.path);
        let began = Moment::now();
        let step = loop {
            let has_room = node.replication.snapshot_bytes.load(Ordering::Relaxed) <= WINDOW_BYTES;
            let writers_wait = node.persistence.full_shards.load(Ordering::Relaxed) > 0 || self.snapshot.flow.is_awaited();
            match overflow {
                Overflow::Spool(spool) => match spool.append(disk, buffer) {
                    Ok(range) => break SnapshotStep::Spooled { file: spool.reader().clone(), range },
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
                    self.coordinator.attend(disk)?;
                    wait::sleep(LOOK);
                }
            }
        };
        node.replication.tell(ToPeers::Snapshot(step));
        Ok(())
    }
}
