//! Where the parts of a base wait for a slow store: a few in memory, and the others in a file without a name in `TMPDIR`.

use crate::report;
use std::cell::{Cell, OnceCell};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// A snapshot may be held up for this long in all, so that a store that keeps pace needs no file.
const DELAY_MAX: Duration = Duration::from_secs(1);

pub(crate) struct Spill {
    memory: Semaphore,
    delay: Cell<Duration>,
    file: OnceCell<Arc<File>>,
    file_bytes: Cell<u64>,
    is_full: Cell<bool>,
}

pub(crate) enum Waiting<'a> {
    InMemory(Vec<u8>, Option<SemaphorePermit<'a>>),
    InFile { file: Arc<File>, offset: u64, bytes: usize },
}

impl Spill {
    pub(crate) fn new(parts_in_memory: usize) -> Spill {
        Spill {
            memory: Semaphore::new(parts_in_memory),
            delay: Cell::default(),
            file: OnceCell::new(),
            file_bytes: Cell::new(0),
            is_full: Cell::new(false),
        }
    }

    /// Waits long for the store only if the file can take no more.
    pub(crate) async fn hold(&self, frame: Vec<u8>) -> Waiting<'_> {
        let begun = Instant::now();
        let room = timeout(DELAY_MAX.saturating_sub(self.delay.get()), self.memory.acquire()).await;
        self.delay.update(|delay| delay + begun.elapsed());
        if let Ok(room) = room {
            return Waiting::InMemory(frame, room.ok());
        }
        let frame = Arc::new(frame);
        if !self.is_full.get() {
            match self.write(frame.clone()).await {
                Ok(waiting) => return waiting,
                Err(error) => report::log(&format!(
                    "A snapshot cannot wait in TMPDIR: {error}. It goes on at the store's pace, and new replicas wait for it."
                )),
            }
            self.is_full.set(true);
        }
        Waiting::InMemory(Arc::unwrap_or_clone(frame), self.memory.acquire().await.ok())
    }

    /// The part, and its room in memory, which is free again when that is dropped.
    pub(crate) async fn take<'a>(&self, waiting: Waiting<'a>) -> io::Result<(Vec<u8>, Option<SemaphorePermit<'a>>)> {
        match waiting {
            Waiting::InMemory(frame, room) => Ok((frame, room)),
            Waiting::InFile { file, offset, bytes } => {
                let mut frame = vec![0; bytes];
                spawn_blocking(move || file.read_exact_at(&mut frame, offset).map(|()| (frame, None))).await?
            }
        }
    }

    async fn write(&self, frame: Arc<Vec<u8>>) -> io::Result<Waiting<'static>> {
        let file = match self.file.get() {
            Some(file) => file.clone(),
            None => tempfile::tempfile().map(|file| self.file.get_or_init(|| Arc::new(file)).clone())?,
        };
        let bytes = frame.len();
        let offset = self.file_bytes.replace(self.file_bytes.get() + bytes as u64);
        spawn_blocking(move || {
            // The primary's own files may be on this disk.
            let disk = rustix::fs::fstatvfs(&*file)?;
            if disk.f_bavail.saturating_mul(disk.f_frsize) < offset + 2 * bytes as u64 {
                return Err(io::Error::other("it would take more than half of the free space"));
            }
            file.write_all_at(&frame, offset)?;
            Ok(Waiting::InFile { file, offset, bytes })
        })
        .await?
    }
}
