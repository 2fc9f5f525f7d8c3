//! The nameless file that has the stream for replicas that are far behind. The tier's threads write it.

use super::context::Context;
use crate::exchange::peers::ToPeers;
use kvconfig::structures::os_reason;
use kvreplication::backlog::Chunk;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::{Arc, OnceLock};

#[derive(Default)]
pub(super) struct SpillFile {
    number: u64,
    /// Set by the first write.
    opened: Arc<OnceLock<Opened>>,
}

struct Opened {
    file: Arc<File>,
    /// Half of the space that was free at first. The rest is left to snapshots and the append-only file.
    bytes_max: u64,
}

impl SpillFile {
    /// See [`Output::Spill`](kvreplication::primary::Output::Spill).
    pub(super) fn write(&mut self, context: &Context, number: u64, at: u64, chunks: Vec<Chunk>) {
        if number != self.number {
            *self = SpillFile { number, opened: Arc::default() };
        }
        let node = context.node.clone();
        let opened = self.opened.clone();
        let path = node.current_config().dir.resolve(Path::new(&format!("temp-stream-{number}.{}", std::process::id())));
        context.node.tiering.as_ref().expect("only a node with a tier spills").file.spawn(move || {
            let result = write(&opened, &path, at, chunks).map_err(|error| os_reason(&error));
            node.replication.tell(ToPeers::Spilled { number, result });
        });
    }

    pub(super) fn file(&self) -> Arc<File> {
        self.opened.get().expect("only what was written is sent").file.clone()
    }

    /// Drops the file. Its disk space is freed when the last send from it has ended.
    pub(super) fn close(&mut self, context: &Context) {
        if self.opened.get().is_some() {
            context.node.worker.discard(std::mem::take(&mut self.opened));
        }
    }
}

fn write(opened: &OnceLock<Opened>, path: &Path, mut at: u64, chunks: Vec<Chunk>) -> io::Result<()> {
    let Opened { file, bytes_max } = match opened.get() {
        Some(opened) => opened,
        None => {
            let file = File::options().read(true).write(true).create(true).truncate(true).mode(0o600).open(path)?;
            fs::remove_file(path)?;
            let space = rustix::fs::fstatvfs(&file)?;
            opened.get_or_init(|| Opened { file: Arc::new(file), bytes_max: space.f_bavail.saturating_mul(space.f_frsize) / 2 })
        }
    };
    for chunk in chunks {
        if at + chunk.len() as u64 > *bytes_max {
            return Err(io::Error::from_raw_os_error(libc::ENOSPC));
        }
        file.write_all_at(&chunk, at)?;
        at += chunk.len() as u64;
    }
    Ok(())
}
