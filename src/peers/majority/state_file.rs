//! Writes `majority.conf` and `majority.progress`.

use crate::observe::log;
use crate::peers::Peers;
use crate::peers::context::Context;
use crate::peers::transport::Transport;
use crate::persistence::disk::FileLayer;
use crate::persistence::membership;
use kvconfig::Config;
use kvreplication::history::Offset;
use kvreplication::majority::progress;
use kvreplication::majority::saved::{FILE_NAME, Saved, acked_line};
use kvreplication::majority::storage::Write;
use std::fs::File;
use std::io;
use std::path::Path;

#[derive(Default)]
pub(super) struct StateFile {
    /// `majority.conf` as this process has written it last, with the name of the data files that it describes.
    written: Option<(File, String)>,
    /// `majority.progress`, once this process has written it.
    progress: Option<File>,
}

impl StateFile {
    pub(super) fn names_other_files(&self, config: &Config) -> bool {
        self.written.as_ref().is_some_and(|(_, files)| *files != membership::data_files(config))
    }

    fn replace(&mut self, context: &Context, disk: &mut dyn FileLayer, saved: Saved, syncs: bool) -> io::Result<()> {
        self.written = None;
        let file = put_in_place(context, disk, FILE_NAME, saved.text(), syncs)?;
        self.written = Some((file, saved.files));
        if syncs { disk.sync_directory(Path::new(".")) } else { Ok(()) }
    }

    fn write_progress(&mut self, context: &Context, disk: &mut dyn FileLayer, write: progress::Write) -> io::Result<()> {
        match write {
            progress::Write::Whole(text) => {
                self.progress = Some(put_in_place(context, disk, progress::FILE_NAME, text, true)?);
                disk.sync_directory(Path::new("."))
            }
            progress::Write::At(offset, text) => {
                disk.write(self.progress.as_ref().expect("the file is written whole first"), text.into(), offset).1
            }
        }
    }

    fn note_acked(&self, disk: &mut dyn FileLayer, offset: Offset) -> io::Result<()> {
        let (file, _) = self.written.as_ref().expect("the file is written whole first");
        disk.write(file, acked_line(offset).into(), 0).1
    }

    pub(super) fn remove(&mut self, context: &Context, disk: &mut dyn FileLayer) {
        self.written = None;
        if context.node.replication.dir_lock.take() {
            membership::remove(disk);
        }
    }
}

/// Replaces the file `name`. `syncs`: its text is on disk first.
fn put_in_place(context: &Context, disk: &mut dyn FileLayer, name: &str, text: String, syncs: bool) -> io::Result<File> {
    if !context.node.replication.dir_lock.take() {
        return Err(io::Error::other("another member runs in this directory"));
    }
    let temporary = format!("temp-{name}");
    let file = disk.create(Path::new(&temporary))?;
    disk.write(&file, text.into(), 0).1?;
    if syncs {
        disk.sync(&file)?;
    }
    disk.rename(Path::new(&temporary), Path::new(name))?;
    Ok(file)
}

impl<T: Transport> Peers<T> {
    pub(super) fn store_progress(&mut self, write: progress::Write) {
        let result = self.majority.state_file.write_progress(&self.context, self.disk.as_mut(), write);
        let is_first_failure = self.majority.consensus.progress_stored(self.context.node.steady_ms(), result.is_ok());
        if let Some(error) = result.err().filter(|_| is_first_failure) {
            log::warning(&format!("Can't write {}: {error}. Trying again each second.", progress::FILE_NAME));
        }
    }

    pub(super) fn store(&mut self, write: Write) {
        let majority = &mut self.majority;
        let result = match write {
            Write::Acked(offset) => majority.state_file.note_acked(self.disk.as_mut(), offset),
            Write::Whole { syncs } => {
                let saved = majority.consensus.saved(membership::data_files(&self.context.config)).expect("a member stores");
                majority.state_file.replace(&self.context, self.disk.as_mut(), saved, syncs)
            }
        };
        let is_first_failure = majority.consensus.stored(self.context.node.steady_ms(), result.is_ok());
        if let Some(error) = result.err().filter(|_| is_first_failure) {
            log::warning(&format!("Can't write {FILE_NAME}: {error}. Trying again each second."));
        }
    }

    /// To be called last, when the cores have ended. The next start checks that the data files are complete.
    pub(crate) fn close(&mut self) {
        let end = if self.machine.endpoint().is_replica() { self.machine.offset_of_shards() } else { self.machine.written() };
        if let Some(write) = self.majority.consensus.close(end) {
            self.store(write);
        }
    }
}
