//! Ties `majority.conf` to its node. The file describes the data files of one node, so a member locks its directory against other
//! members.

use super::disk::FileLayer;
use crate::observe::log;
use kvconfig::Config;
use kvreplication::majority::saved::FILE_NAME;
use std::fs::{File, TryLockError};
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::OnceLock;

/// A lock on the working directory, until the node ends.
#[derive(Default)]
pub(crate) struct DirLock(OnceLock<Option<File>>);

impl DirLock {
    /// Takes the lock. Returns false if another node holds it. On a file system without locks this always succeeds.
    pub(crate) fn take(&self) -> bool {
        if self.0.get().is_some() {
            return true;
        }
        let directory = File::open(".").ok();
        let is_taken = directory.as_ref().is_some_and(|directory| matches!(directory.try_lock(), Err(TryLockError::WouldBlock)));
        !is_taken && self.0.set(directory).is_ok()
    }
}

/// The name of the files from which a start would load, as one line.
pub(crate) fn data_files(config: &Config) -> String {
    let path = match config.appendonly {
        true => config.appenddirname.path().join(config.appendfilename.path()),
        false => config.dbfilename.path().to_owned(),
    };
    path.as_os_str().as_bytes().escape_ascii().to_string()
}

/// Whether these are the node's [`data_files`], with `appendonly` on or off.
pub(crate) fn are_own_files(config: &Config, files: &str) -> bool {
    files.is_empty() || [true, false].into_iter().any(|appendonly| data_files(&Config { appendonly, ..config.clone() }) == files)
}

pub(crate) fn remove(disk: &mut dyn FileLayer) {
    let removed = disk.remove(Path::new(FILE_NAME)).and_then(|()| disk.sync_directory(Path::new(".")));
    if let Some(error) = removed.err().filter(|error| error.kind() != ErrorKind::NotFound) {
        log::warning(&format!("Can't remove the outdated {FILE_NAME}: {error}"));
    }
}
