//! Loading an append-only directory: its files are checked and [replayed](super::replay) here, and run by the first core.
//!
//! A file may begin with an RDB, followed by commands. This thread validates the commands (form, name, number of arguments) and
//! sends them in chunks of whole commands to the first core. A client without a socket runs them there, so routing and operations
//! over several shards work as for any client.
//!
//! The incremental files are repaired first (see [`repair`](super::repair)), so that they hold whole commands, and a prefix of
//! the node's order. As in Redis, a base that ends unexpectedly may be truncated
//! if no file follows it.

use super::repair::Repaired;
use super::repair::repair;
use super::source::Source;
use super::{LoadError, Loaded, Session, fatal, ignored, leftovers, resumption};
use crate::coordinator::Coordinator;
use crate::exchange::coordinator::LoadTo;
use crate::observe::clock::Moment;
use crate::observe::log;
use crate::persistence::aof_reader::Corrupt;
use crate::persistence::disk::{FileLayer, create_directory};
use crate::persistence::manifest::{Entry, Manifest, store};
use crate::persistence::segment::Line;
use kvconfig::Config;
use kvconfig::structures::os_reason;
use kvreplication::majority::saved::Saved;
use kvshard::keyspace::load::LoadRules;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// Where the append-only files are.
pub(super) struct AofLocation {
    pub directory: PathBuf,
    /// `appendfilename`: the prefix of the file names.
    pub stem: String,
    pub manifest: PathBuf,
    /// The files are not the node's own, and must not be repaired.
    pub is_read_only: bool,
}

impl AofLocation {
    pub(super) fn of(config: &Config) -> Self {
        let directory = config.appenddirname.path().to_owned();
        let stem = config.appendfilename.path().display().to_string();
        let manifest = directory.join(format!("{stem}.manifest"));
        AofLocation { directory, stem, manifest, is_read_only: false }
    }

    fn manifest_name(&self) -> String {
        format!("{}.manifest", self.stem)
    }
}

/// Reads the manifest, if there is one. Also needed when the AOF is not loaded, as it may be enabled later.
pub(super) fn manifest(config: &Config) -> Result<Manifest, LoadError> {
    manifest_at(&AofLocation::of(config).manifest)
}

pub(super) fn manifest_at(path: &Path) -> Result<Manifest, LoadError> {
    let text = match std::fs::read(path) {
        Ok(text) => text,
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            return Ok(Manifest::default());
        }
        Err(error) => {
            let (path, reason) = (path.display(), os_reason(&error));
            return fatal(format!("Fatal error: can't open the AOF manifest file {path} for reading: {reason}"));
        }
    };
    Manifest::parse(&text).or_else(|error| {
        error.messages().iter().for_each(|message| log::warning(message));
        fatal(format!("The AOF manifest file {} is damaged. Put it right by hand, or restore it", path.display()))
    })
}

impl Coordinator {
    /// Loads the files in the manifest, or a plain append-only file from before Redis 7.
    pub(super) fn load_append_only(
        &self,
        disk: &mut impl FileLayer,
        to: LoadTo,
        saved: Option<Saved>,
    ) -> Result<Loaded, LoadError> {
        let config = self.node.current_config();
        let location = AofLocation::of(&config);
        let manifest = upgraded(disk, &location, manifest(&config)?)?;
        if location.directory.is_dir() {
            leftovers::remove(disk, &location.directory);
            let temporary = location.directory.join(format!("temp-{}", location.manifest_name()));
            if temporary.exists() {
                leftovers::remove_file(disk, &temporary);
            }
        }
        let has_files = manifest.load_order().next().is_some();
        if !has_files {
            ignored::refuse_unlisted(&location)?;
        }
        let member = resumption::membership(disk, &self.node, saved, has_files);
        if !has_files && to == LoadTo::Shards {
            return Ok(Loaded { manifest, ..Loaded::default() });
        }
        let began = Moment::now();
        let rules = LoadRules { keeps_expired: true, replaces: false };
        let bytes = total_bytes(&location, &manifest)?;
        // Only startup needs to repair files; those of a running node are intact.
        let Repaired { segments, found, may_be_edited, resumption } = match to {
            LoadTo::Shards => repair(disk, &self.node, &config, &location, &manifest, member.as_ref())?,
            LoadTo::EmptiedShards | LoadTo::Beside => Default::default(),
        };
        resumption::restore_stream(&self.node, resumption);
        let mut session = Session::begin(self, bytes, rules, to);
        // Commands reach the other cores through the first core and could overtake the message that begins the load, so wait
        // until all cores have handled it. By then their pending log writes are in the files, too.
        let read = session.flush().and_then(|()| session.load_files(disk, &config, &location, &manifest));
        session.finish(read, true)?;
        log::notice(&format!("DB loaded from append only file: {:.3} seconds", began.elapsed().as_secs_f64()));
        Ok(Loaded { manifest, segments, found, may_be_edited, member })
    }
}

/// Redis 7 moves a plain append-only file into the directory, as the base of a new manifest.
fn upgraded(disk: &mut impl FileLayer, location: &AofLocation, manifest: Manifest) -> Result<Manifest, LoadError> {
    let AofLocation { directory, stem, .. } = location;
    let plain = Path::new(stem);
    let moved = directory.join(stem);
    let is_empty = manifest.base().is_none() && manifest.incremental().is_empty();
    // The manifest was written by an upgrade that was interrupted.
    let half_done = manifest.incremental().is_empty()
        && manifest.base().is_some_and(|base| base.name == plain.as_os_str().as_bytes())
        && !moved.exists();
    if !plain.is_file() || !(is_empty || half_done) {
        return Ok(manifest);
    }
    let upgraded = if half_done { manifest } else { Manifest::of_plain_file(plain.as_os_str().as_bytes()) };
    let shown = directory.display();
    if let Err(error) = create_directory(directory)
        && error.kind() != io::ErrorKind::AlreadyExists
    {
        return fatal(format!("Can't open or create append-only dir {shown}: {}", os_reason(&error)));
    }
    if !half_done {
        store(disk, directory, &location.manifest_name(), &upgraded).or_else(|error| fatal(error.to_string()))?;
    }
    let moving = disk
        .rename(plain, &moved)
        .and_then(|()| disk.sync_directory(directory))
        .and_then(|()| disk.sync_directory(Path::new(".")));
    moving.or_else(|error| {
        fatal(format!("Error trying to move the old AOF file {stem} into dir {shown}: {}", os_reason(&error)))
    })?;
    log::notice(&format!("Successfully migrated an old-style AOF configuration ({stem}) into the AOF directory ({shown})."));
    Ok(upgraded)
}

/// Total size of all files in bytes. A missing file is fatal, as its contents are unknown.
pub(super) fn total_bytes(location: &AofLocation, manifest: &Manifest) -> Result<u64, LoadError> {
    manifest.load_order().try_fold(0, |sum, entry| {
        let path = entry.path(&location.directory);
        match std::fs::metadata(&path) {
            Ok(facts) => Ok(sum + facts.len()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => fatal(format!(
                "Fatal error: the append only file {} is missing, but the manifest {} names it. Restore the file; without it a part of the \
                 data set is lost",
                path.display(),
                location.manifest.display()
            )),
            Err(error) => fatal(format!("Unable to obtain the AOF file {} length. stat: {}", path.display(), os_reason(&error))),
        }
    })
}

/// An append-only file, with its name for error messages.
pub(super) struct Subject<'p> {
    pub name: String,
    pub path: PathBuf,
    pub location: &'p AofLocation,
}

impl<'p> Subject<'p> {
    pub(crate) fn of(location: &'p AofLocation, entry: &Entry) -> Self {
        Subject { name: String::from_utf8_lossy(&entry.name).into_owned(), path: entry.path(&location.directory), location }
    }

    pub(crate) fn open(&self) -> Result<Source, LoadError> {
        Source::open(&self.path).or_else(|error| {
            let (path, reason) = (self.path.display(), os_reason(&error));
            fatal(format!("Fatal error: can't open the append log file {path} for reading: {reason}"))
        })
    }

    pub(crate) fn corrupt<T>(&self, corrupt: Corrupt) -> Result<T, LoadError> {
        log::warning(&corrupt.message(&self.name));
        self.damaged(&corrupt.fault, corrupt.offset)
    }

    pub(crate) fn damaged<T>(&self, damage: &impl std::fmt::Display, offset: u64) -> Result<T, LoadError> {
        let (path, remedy) = (self.path.display(), self.remedy());
        fatal(format!("The append only file {path} is corrupt at offset {offset}: {damage}. {remedy}"))
    }

    pub(crate) fn unreadable<T>(&self, error: &io::Error) -> Result<T, LoadError> {
        fatal(format!("Unrecoverable error reading the append only file {}: {}", self.name, os_reason(error)))
    }

    pub(crate) fn remedy(&self) -> String {
        format!("Make a backup of the directory, then run kvcore --check-aof --fix {}", self.to_fix().display())
    }

    /// What `--check-aof --fix` is to be given. Through the manifest it cuts segments, but of other files only the last.
    pub(crate) fn to_fix(&self) -> &Path {
        let manifest = std::fs::read(&self.location.manifest).ok().and_then(|text| Manifest::parse(&text).ok());
        let paths =
            |manifest: &Manifest| manifest.incremental().iter().map(|entry| entry.path(&self.location.directory)).collect();
        let incremental: Vec<_> = manifest.as_ref().map_or_else(Vec::new, paths);
        // This file's own first line may be what is damaged.
        let is_segment = incremental.contains(&self.path) && incremental.iter().any(|path| Line::begins(path));
        let last = manifest.and_then(|manifest| Some(manifest.load_order().last()?.path(&self.location.directory)));
        if is_segment || last.as_ref() == Some(&self.path) { &self.location.manifest } else { &self.path }
    }
}
