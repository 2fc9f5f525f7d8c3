//! `preload-file`: a start from a backup instead of the node's own files.
//!
//! The files are only read. Those that would need a repair are refused, and their position in the replication stream is ignored:
//! replicas may have gone beyond it.

use super::aof::{AofLocation, manifest_at, total_bytes};
use super::repair::verify;
use super::{LoadError, Session, fatal};
use crate::coordinator::Coordinator;
use crate::exchange::coordinator::LoadTo;
use crate::observe::log;
use crate::persistence::disk::FileLayer;
use crate::persistence::manifest::Manifest;
use kvconfig::Config;
use kvconfig::preload::Preload;
use kvshard::keyspace::load::LoadRules;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

impl Coordinator {
    pub(super) fn preload(&self, disk: &mut impl FileLayer, config: &Config, preload: Preload<'_>) -> Result<(), LoadError> {
        let (Preload::Rdb(path) | Preload::Aof(path)) = preload;
        if !path.is_file() {
            return fatal(format!("Fatal error: preload-file names {}, which is no file", path.display()));
        }
        match preload {
            Preload::Rdb(_) => {
                let rules = LoadRules { keeps_expired: self.node.replication.is_replica(), ..LoadRules::default() };
                self.load_rdb(path, rules, LoadTo::Shards)?;
            }
            Preload::Aof(_) => self.preload_append_only(disk, config, path)?,
        }
        log::warning(&format!(
            "DB loaded from {}. Remove preload-file before the next start, or that will go back to the same data.",
            path.display()
        ));
        Ok(())
    }

    /// `path` is a manifest or a single file.
    fn preload_append_only(&self, disk: &mut impl FileLayer, config: &Config, path: &Path) -> Result<(), LoadError> {
        let name = path.file_name().unwrap_or_default();
        let is_manifest = name.as_bytes().ends_with(b".manifest");
        let manifest = if is_manifest { manifest_at(path)? } else { Manifest::of_plain_file(name.as_bytes()) };
        let location = AofLocation {
            directory: path.parent().unwrap_or(Path::new("")).to_owned(),
            stem: name.to_string_lossy().into_owned(),
            manifest: path.to_owned(),
            is_read_only: true,
        };
        let bytes = total_bytes(&location, &manifest)?;
        verify(&self.node, &location, &manifest)?;
        let mut session = Session::begin(self, bytes, LoadRules { keeps_expired: true, replaces: false }, LoadTo::Shards);
        let read = session.flush().and_then(|()| session.load_files(disk, config, &location, &manifest));
        session.finish(read, true)
    }
}
