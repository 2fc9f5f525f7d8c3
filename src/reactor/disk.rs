//! The coordinator's file writes and syncs, done through a ring if there is one.

use super::backend::Backend;
use super::ring::Limits;
use super::{Completion, Ring, Token};
use crate::persistence::disk::{Disk, FileLayer};
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;

/// Carries one file operation at a time.
pub(crate) struct RingDisk {
    /// `None`: the calling thread makes the system calls.
    ring: Option<Ring>,
}

/// The token of the only operation in flight.
const TOKEN: Token = Token::new(1, 0, 0);

impl RingDisk {
    /// For the calling thread, which must be free to block on the disk indefinitely.
    pub(crate) fn new(backend: &Backend) -> Result<Self, String> {
        let limits = Limits { submissions: 8, completions: 16, buffers: 1, buffer_bytes: 4096 };
        Ok(RingDisk { ring: backend.try_io_uring(|features| Ring::with_limits(features, limits))? })
    }
}

/// Waits for the operation that was queued.
fn outcome(ring: &mut Ring) -> io::Result<Completion> {
    loop {
        if let Some(completion) = ring.next_completion() {
            debug_assert_eq!(completion.token, TOKEN);
            return Ok(completion);
        }
        ring.submit_and_wait(None)?;
    }
}

impl FileLayer for RingDisk {
    fn create(&mut self, path: &Path) -> io::Result<File> {
        File::create(path)
    }

    fn write(&mut self, file: &File, bytes: Vec<u8>, offset: u64) -> (Vec<u8>, io::Result<()>) {
        let Some(ring) = self.ring.as_mut().filter(|_| !bytes.is_empty()) else { return Disk.write(file, bytes, offset) };
        ring.write(file.as_raw_fd(), bytes, offset, TOKEN);
        match outcome(ring) {
            Ok(completion) => (completion.bytes.unwrap_or_default(), completion.result.map(drop).map_err(io::Error::from)),
            Err(error) => (Vec::new(), Err(error)),
        }
    }

    fn sync(&mut self, file: &File) -> io::Result<()> {
        let Some(ring) = &mut self.ring else { return Disk.sync(file) };
        ring.sync(file.as_raw_fd(), TOKEN);
        outcome(ring)?.result.map(drop).map_err(io::Error::from)
    }
}
