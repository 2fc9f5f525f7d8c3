//! The files in `dir` that a start does not load.

use super::{LoadError, fatal};
use crate::observe::log;
use crate::persistence::disk::FileLayer;
use crate::persistence::manifest::Manifest;
use crate::persistence::rdb_input::{BESIDE_LOG, header_fields};
use kvconfig::Config;
use kvconfig::structures::os_reason;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Names the files in `dir` that `appendonly` keeps from being loaded. Somebody may have put them there to restore a backup.
pub(super) fn warn(config: &Config, manifest: &Manifest) {
    let (snapshot, directory) = (config.dbfilename.path().display(), config.appenddirname.path().display());
    let remedy = "To load it, start with appendonly no, then run CONFIG SET appendonly yes.";
    log::warning(&match (config.appendonly, config.dbfilename.path().exists(), manifest.load_order().next().is_some()) {
        (true, true, false) => format!("{snapshot} is ignored, because appendonly is yes: the node starts empty. {remedy}"),
        (true, true, true) => format!("{snapshot} is ignored, because appendonly is yes: the data comes from {directory}."),
        (false, false, true) => format!("{directory} is ignored, because appendonly is no: the node starts empty."),
        _ => return,
    });
}

/// Gives an ignored snapshot a second name, as the next save replaces it. One that was saved beside the append-only files needs none.
pub(super) fn keep_snapshot(disk: &mut impl FileLayer, config: &Config, manifest: &Manifest) -> Result<(), LoadError> {
    let path = config.dbfilename.path();
    let Some(snapshot) = fs::metadata(path).ok().filter(fs::Metadata::is_file) else { return Ok(()) };
    if manifest.load_order().next().is_some() && header_fields(path).iter().any(|(name, _)| name == BESIDE_LOG) {
        return Ok(());
    }
    let name = |attempt: u64| PathBuf::from(format!("{}.ignored-{attempt}", path.display()));
    let is_other_file = |name: &PathBuf| name.symlink_metadata().is_ok_and(|other| other.ino() != snapshot.ino());
    let kept = (1..).map(name).find(|name| !is_other_file(name)).expect("a directory has fewer names");
    if !kept.exists() {
        let linked =
            fs::hard_link(path, &kept).or_else(|_| disk.rename(path, &kept)).and_then(|()| disk.sync_directory(Path::new(".")));
        linked.or_else(|error| {
            fatal(format!("Can't keep the ignored {} as {}: {}", path.display(), kept.display(), os_reason(&error)))
        })?;
    }
    log::warning(&format!(
        "The next save replaces {}. It is kept as {}; delete that if you do not need it.",
        path.display(),
        kept.display()
    ));
    Ok(())
}
