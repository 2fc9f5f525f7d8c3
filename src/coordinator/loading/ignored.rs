//! The files in `dir` that a start does not load.

use super::aof::AofLocation;
use super::{LoadError, fatal};
use crate::observe::log;
use crate::persistence::disk::FileLayer;
use crate::persistence::guard::GuardedDisk;
use crate::persistence::manifest::Manifest;
use crate::persistence::rdb_input::{BESIDE_LOG, header_fields};
use kvconfig::Config;
use std::fs;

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

/// Decides about the snapshot of a node that has started from its append-only files. One that was saved beside these has no other data.
/// Any other is kept at once, because the next start could not tell that it was here before the log.
pub(super) fn settle_snapshot(disk: &mut GuardedDisk<'_, impl FileLayer>, config: &Config, manifest: &Manifest) {
    let path = config.dbfilename.path();
    if manifest.load_order().next().is_some() && header_fields(path).iter().any(|(name, _)| name == BESIDE_LOG) {
        disk.adopt(path);
    } else {
        let _tried_again_by_a_save = disk.keep(path);
    }
}

/// Refuses to start empty beside a base and segments that have lost their manifest. An empty primary would empty its replicas too.
///
/// A crash before the first manifest leaves only one of the two kinds, and these are no data set.
pub(super) fn refuse_unlisted(location: &AofLocation) -> Result<(), LoadError> {
    let files = fs::read_dir(&location.directory).into_iter().flatten().flatten();
    let names: Vec<String> = files.map(|file| file.file_name().display().to_string()).collect();
    let has = |kind: &str| {
        let seq_of =
            |name: &String| name.strip_prefix(&location.stem)?.strip_prefix('.')?.strip_suffix(kind)?.parse::<i64>().ok();
        names.iter().any(|name| seq_of(name).is_some())
    };
    if (has(".base.rdb") || has(".base.aof")) && has(".incr.aof") {
        return fatal(format!(
            "Fatal error: {} has append only files, but no manifest {} lists them. Restore the manifest, or move the files away to \
             start without them",
            location.directory.display(),
            location.manifest.display()
        ));
    }
    Ok(())
}
