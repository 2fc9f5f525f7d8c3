//! Loading an append-only directory: its files in the manifest's order, each checked here and run by the first core.
//!
//! A file may begin with an RDB, followed by commands. This thread validates the commands (form, name, number of arguments) and
//! sends them in chunks of whole commands to the first core. A client without a socket runs them there, so routing and operations
//! over several shards work as for any client.
//!
//! The incremental files are repaired first (see [`repair`](super::repair)), so that any program would load the same data from them:
//! complete commands, and operations that are complete in all files. As in Redis, a base that ends unexpectedly may be truncated
//! if no file follows it.

use super::repair::{cut_tail, repair};
use super::source::Source;
use super::{LoadError, Loaded, Session, leftovers};
use crate::config::Config;
use crate::config::structures::os_reason;
use crate::coordinator::Coordinator;
use crate::exchange::coordinator::{Load, LoadTo};
use crate::exchange::pieces::buffer_budget;
use crate::observe::clock::Moment;
use crate::observe::{log, memory};
use crate::persistence::aof_reader::{AofReader, Command, Corrupt, End, Step};
use crate::persistence::disk::{FileLayer, create_directory};
use crate::persistence::manifest::{Entry, Kind, Manifest, store};
use crate::persistence::segment::Line;
use crate::persistence::spanning::OperationId;
use crate::persistence::staged::Joiner;
use kvshard::command::Split;
use kvshard::effects::write_command;
use kvshard::keyspace::load::LoadRules;
use kvshard::keyspace::slot::{Partition, SlotId};
use kvshard::split::by_owner;
use kvshard::{Args, Flags, ShardId, Spec};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// Bytes of commands per message: one turn's work for the first core.
const COMMANDS_BYTES: usize = 64 << 10;
/// A command with so long an argument is read into an allocation of its own, as a client's is.
const LONG_BYTES: usize = 1 << 20;
/// Room in that allocation for the arguments that follow, such as an expiry.
const LONG_TAIL_BYTES: usize = 64;
const RDB_MAGIC: &[u8] = b"REDIS";
/// The magic of RDB files from Valkey 9.0 and later.
const VALKEY_MAGIC: &[u8] = b"VALKEY";

/// Where the append-only files are.
pub(super) struct AofLocation {
    pub directory: PathBuf,
    /// `appendfilename`: the prefix of the file names.
    pub stem: String,
    pub manifest: PathBuf,
}

impl AofLocation {
    fn of(config: &Config) -> Self {
        let directory = config.appenddirname.path().to_owned();
        let stem = config.appendfilename.path().display().to_string();
        let manifest = directory.join(format!("{stem}.manifest"));
        AofLocation { directory, stem, manifest }
    }

    fn manifest_name(&self) -> String {
        format!("{}.manifest", self.stem)
    }
}

/// Reads the manifest, if there is one. Also needed when the AOF is not loaded, as it may be enabled later.
pub(super) fn manifest(config: &Config) -> Result<Manifest, LoadError> {
    let AofLocation { manifest: path, .. } = AofLocation::of(config);
    let text = match std::fs::read(&path) {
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
    pub(super) fn load_append_only(&self, disk: &mut impl FileLayer, to: LoadTo) -> Result<Loaded, LoadError> {
        let config = self.node.current_config();
        let place = AofLocation::of(&config);
        let manifest = upgraded(disk, &place, manifest(&config)?)?;
        if place.directory.is_dir() {
            leftovers::remove(disk, &place.directory);
            let temporary = place.directory.join(format!("temp-{}", place.manifest_name()));
            if temporary.exists() {
                leftovers::remove_file(disk, &temporary);
            }
        }
        if manifest.load_order().next().is_none() && to == LoadTo::Shards {
            return Ok(Loaded { manifest, ..Loaded::default() });
        }
        let began = Moment::now();
        let rules = LoadRules { keeps_expired: true, replaces: false };
        let bytes = total_bytes(&place, &manifest)?;
        // Only startup needs to repair files; those of a running node are intact.
        let next_operation = match to {
            LoadTo::Shards => repair(disk, &self.node, &config, &place, &manifest)?,
            LoadTo::EmptiedShards | LoadTo::Beside => OperationId::default(),
        };
        let mut session = Session::begin(self, bytes, rules, to);
        // Commands reach the other cores through the first core and could overtake the message that begins the load, so wait
        // until all cores have handled it. By then their pending log writes are in the files, too.
        let read = session.flush().and_then(|()| session.load_files(disk, &config, &place, &manifest));
        session.finish(read, true)?;
        log::notice(&format!("DB loaded from append only file: {:.3} seconds", began.elapsed().as_secs_f64()));
        Ok(Loaded { manifest, next_operation, stored: None })
    }
}

/// Redis 7 moves a plain append-only file into the directory, as the base of a new manifest.
fn upgraded(disk: &mut impl FileLayer, place: &AofLocation, manifest: Manifest) -> Result<Manifest, LoadError> {
    let AofLocation { directory, stem, .. } = place;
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
    let upgraded = Manifest::of_plain_file(plain.as_os_str().as_bytes());
    let shown = directory.display();
    if let Err(error) = create_directory(directory)
        && error.kind() != io::ErrorKind::AlreadyExists
    {
        return fatal(format!("Can't open or create append-only dir {shown}: {}", os_reason(&error)));
    }
    store(disk, directory, &place.manifest_name(), &upgraded).or_else(|error| fatal(error.to_string()))?;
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
fn total_bytes(place: &AofLocation, manifest: &Manifest) -> Result<u64, LoadError> {
    manifest.load_order().try_fold(0, |sum, entry| {
        let path = entry.path(&place.directory);
        match std::fs::metadata(&path) {
            Ok(facts) => Ok(sum + facts.len()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => fatal(format!(
                "Fatal error: the append only file {} is missing, but the manifest {} names it. Restore the file; without it a part of the \
                 data set is lost",
                path.display(),
                place.manifest.display()
            )),
            Err(error) => fatal(format!("Unable to obtain the AOF file {} length. stat: {}", path.display(), os_reason(&error))),
        }
    })
}

impl Session<'_> {
    fn load_files(
        &mut self,
        disk: &mut impl FileLayer,
        config: &Config,
        place: &AofLocation,
        manifest: &Manifest,
    ) -> Result<(), LoadError> {
        let files = manifest.load_order().count();
        for (at, entry) in manifest.load_order().enumerate() {
            let began = Moment::now();
            let is_base = entry.kind == Kind::Base;
            let subject = Subject::of(place, entry);
            let source = subject.open()?;
            let bytes = source.len;
            let mut reading = Reading { subject, source, out: Vec::new(), block: Vec::new(), staged: Joiner::default() };
            self.tell_first(Load::File);
            let end = self.read_file(&mut reading)?;
            cut_tail(disk, config, &reading.subject, bytes, end, at + 1 == files)?;
            self.before += bytes;
            let (kind, name) = (if is_base { "base" } else { "incr" }, &reading.subject.name);
            log::notice(&format!("DB loaded from {kind} file {name}: {:.3} seconds", began.elapsed().as_secs_f64()));
        }
        self.compress()
    }

    /// Waits until the commands so far have run and, if compression is on, the cores have compressed their values.
    fn compress(&mut self) -> Result<(), LoadError> {
        self.flush()?;
        if self.node.current_config().compress_idle_ms > 0 {
            self.all_answer(|| Load::Compress(Box::default()))?;
            self.compressed_at_bytes = memory::counted();
        }
        Ok(())
    }

    /// Compressing visits every key. It is due when the memory has grown by a quarter, and more often near `maxmemory`.
    fn is_compression_due(&self) -> bool {
        let config = self.node.current_config();
        let before = self.compressed_at_bytes;
        let budget = buffer_budget() as u64;
        let room = config.maxmemory.saturating_add(budget).checked_sub(before).map(|room| room.saturating_sub(budget));
        config.compress_idle_ms > 0 && memory::counted() > before + (before / 4).min(room.unwrap_or(u64::MAX)).max(budget / 2)
    }

    /// Reads one file up to its end.
    fn read_file(&mut self, reading: &mut Reading<'_>) -> Result<End, LoadError> {
        let mut reader = AofReader::new();
        if reading.source.begins_with(RDB_MAGIC)? || reading.source.begins_with(VALKEY_MAGIC)? {
            reader = AofReader::at(self.read_preamble(reading)?);
        }
        loop {
            let chunk = reading.source.next()?;
            if chunk.is_empty() {
                break;
            }
            reader.feed(chunk);
            self.take_commands(&mut reader, reading)?;
            if reader.missing_bytes() >= LONG_BYTES {
                self.read_long_argument(&mut reader, reading)?;
            }
            let offset = reading.source.offset();
            self.read(offset)?;
            if self.is_compression_due() {
                self.compress()?;
            }
        }
        self.send_commands(reading)?;
        reader.finish().or_else(|corrupt| reading.subject.corrupt(corrupt))
    }

    /// Reads the rest of a long argument, once the earlier commands have freed what they replace.
    fn read_long_argument(&mut self, reader: &mut AofReader, reading: &mut Reading<'_>) -> Result<(), LoadError> {
        self.send_commands(reading)?;
        self.flush()?;
        let in_file = reading.source.len - reading.source.used_to();
        let mut left = (reader.missing_bytes() + LONG_TAIL_BYTES).min(in_file as usize);
        reader.isolate_command(left);
        while let chunk @ [_, ..] = reading.source.next_up_to(left)? {
            left -= chunk.len();
            reader.feed(chunk);
            self.read(reading.source.used_to())?;
        }
        self.take_commands(reader, reading)
    }

    /// Loads the file's RDB preamble, and returns the offset of its end.
    fn read_preamble(&mut self, reading: &mut Reading<'_>) -> Result<u64, LoadError> {
        let is_plain = reading.subject.name == reading.subject.place.stem;
        let (what, of) = if is_plain {
            ("preamble from AOF file", "preamble of the AOF file")
        } else {
            ("base file on AOF loading", "base file")
        };
        log::notice(&format!("Reading RDB {what}..."));
        let read = self.read_rdb(&mut reading.source);
        read.inspect_err(|_| log::warning(&format!("Error reading the RDB {of} {}, AOF loading aborted", reading.subject.name)))?;
        if is_plain {
            log::notice("Reading the remaining AOF tail...");
        }
        Ok(reading.source.used_to())
    }

    /// Consumes the complete commands that the reader has buffered.
    fn take_commands(&mut self, reader: &mut AofReader, reading: &mut Reading<'_>) -> Result<(), LoadError> {
        loop {
            let step = reader.next().or_else(|corrupt| reading.subject.corrupt(corrupt))?;
            let Step::Command(command) = step else { return Ok(()) };
            let end = command.end;
            let spec = self.check(&command, reading)?;
            let len = command.raw.len();
            if !reading.take(&command, spec, self.node.partition) {
                self.send_commands(reading)?;
                self.send(ShardId::FIRST, Load::LongCommand(reader.take_command(len)), len)?;
            }
            if reading.out.len() >= COMMANDS_BYTES {
                self.send_commands(reading)?;
            }
            self.delay(end)?;
        }
    }

    fn send_commands(&mut self, reading: &mut Reading<'_>) -> Result<(), LoadError> {
        if reading.out.is_empty() {
            return Ok(());
        }
        let bytes = std::mem::replace(&mut reading.out, Vec::with_capacity(COMMANDS_BYTES + COMMANDS_BYTES / 8));
        let len = bytes.len();
        self.send(ShardId::FIRST, Load::Commands(bytes), len)
    }

    /// Checks that a command is allowed in a file. Commands that act on the node or on the connection never are.
    fn check(&self, command: &Command<'_>, reading: &Reading<'_>) -> Result<&'static Spec, LoadError> {
        let (args, offset, file) = (command.args, command.offset, &reading.subject.name);
        let name = String::from_utf8_lossy(args.at(0));
        let found = self.node.registry.find_written(args).filter(|found| found.subcommands.is_empty() || args.len() < 2);
        let Some(found) = found else {
            return fatal(format!("Unknown command '{name}' reading the append only file {file} (at offset {offset})"));
        };
        if !found.spec.arity_matches(args.len()) {
            return fatal(format!(
                "Wrong number of arguments for '{name}' reading the append only file {file} (at offset {offset})"
            ));
        }
        if found.flags().any(Flags::ADMIN | Flags::NO_AUTH) {
            return fatal(format!("Command '{name}' can't stand in the append only file {file} (at offset {offset})"));
        }
        Ok(found.spec)
    }
}

/// An append-only file, with its name for error messages.
pub(super) struct Subject<'p> {
    pub name: String,
    pub path: PathBuf,
    pub place: &'p AofLocation,
}

impl<'p> Subject<'p> {
    pub fn of(place: &'p AofLocation, entry: &Entry) -> Self {
        Subject { name: String::from_utf8_lossy(&entry.name).into_owned(), path: entry.path(&place.directory), place }
    }

    pub fn open(&self) -> Result<Source, LoadError> {
        Source::open(&self.path).or_else(|error| {
            let (path, reason) = (self.path.display(), os_reason(&error));
            fatal(format!("Fatal error: can't open the append log file {path} for reading: {reason}"))
        })
    }

    pub fn corrupt<T>(&self, corrupt: Corrupt) -> Result<T, LoadError> {
        log::warning(&corrupt.message(&self.name));
        self.damaged(&corrupt.fault, corrupt.offset)
    }

    pub fn damaged<T>(&self, damage: &impl std::fmt::Display, offset: u64) -> Result<T, LoadError> {
        let (path, remedy) = (self.path.display(), self.remedy());
        fatal(format!("The append only file {path} is corrupt at offset {offset}: {damage}. {remedy}"))
    }

    pub fn unreadable<T>(&self, error: &io::Error) -> Result<T, LoadError> {
        fatal(format!("Unrecoverable error reading the append only file {}: {}", self.name, os_reason(error)))
    }

    pub fn remedy(&self) -> String {
        format!("Make a backup of the directory, then run kvcore --check-aof --fix {}", self.to_fix().display())
    }

    /// What `--check-aof --fix` is to be given. Through the manifest it cuts segments, but of other files only the last.
    pub fn to_fix(&self) -> &Path {
        let manifest = std::fs::read(&self.place.manifest).ok().and_then(|text| Manifest::parse(&text).ok());
        let paths = |manifest: &Manifest| manifest.incremental().iter().map(|entry| entry.path(&self.place.directory)).collect();
        let incremental: Vec<_> = manifest.as_ref().map_or_else(Vec::new, paths);
        // This file's own first line may be what is damaged.
        let is_segment = incremental.contains(&self.path) && incremental.iter().any(|path| Line::begins(path));
        let last = manifest.and_then(|manifest| Some(manifest.load_order().last()?.path(&self.place.directory)));
        if is_segment || last.as_ref() == Some(&self.path) { &self.place.manifest } else { &self.path }
    }
}

/// The state of the file being read.
struct Reading<'p> {
    subject: Subject<'p>,
    source: Source,
    /// Commands to be sent.
    out: Vec<u8>,
    /// Commands of a transaction whose EXEC has not been read yet.
    block: Vec<u8>,
    staged: Joiner,
}

impl Reading<'_> {
    /// Queues a command for sending. No client can observe the load, so a complete transaction is sent as its individual
    /// commands, and a command that treats each key alike is split into one per core. Each then runs on its shard without waiting
    /// for other shards. False if the command is too long to be copied: the caller has to send it.
    fn take(&mut self, command: &Command<'_>, spec: &Spec, partition: Partition) -> bool {
        let out = match command.transaction {
            None => &mut self.out,
            Some(_) if command.args.is(0, "exec") => {
                // The block may be huge, and `out` is short.
                if self.block.len() >= LONG_BYTES {
                    self.block.splice(..0, self.out.drain(..));
                    self.out = std::mem::take(&mut self.block);
                }
                self.out.append(&mut self.block);
                return true;
            }
            Some(_) if command.args.is(0, "multi") => return true,
            Some(_) => &mut self.block,
        };
        if self.staged.takes(command.args, out) {
            return true;
        }
        match spec.split {
            Split::PerKey { name, step, .. } if partition.shards() > 1 && command.args.len() > 1 + step => {
                divide(command.args, name, step, partition, out);
            }
            _ if command.transaction.is_none() && command.raw.len() >= LONG_BYTES => return false,
            _ => out.extend_from_slice(command.raw),
        }
        true
    }
}

/// Writes one `name` command for each core that owns any of the keys in `args`.
fn divide(args: Args<'_>, name: &[u8], step: usize, partition: Partition, out: &mut Vec<u8>) {
    let owner = |key: &[u8]| Some(partition.shard_of(SlotId::of_key(key)));
    for (_, command) in by_owner(args, name, step, usize::from(partition.shards()), owner) {
        write_command(out, command.into_iter());
    }
}

pub(super) fn fatal<T>(message: String) -> Result<T, LoadError> {
    Err(LoadError::Fatal(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_for_many_keys_becomes_one_for_each_core() {
        let words: Vec<Vec<u8>> = (0..6).flat_map(|key| [format!("key:{key}").into_bytes(), b"v".to_vec()]).collect();
        let args: Vec<&[u8]> = std::iter::once(&b"mset"[..]).chain(words.iter().map(Vec::as_slice)).collect();
        let args = kvshard::command::ArgsBuf::from_slices(&args);
        let mut out = Vec::new();
        let partition = Partition::single(2);
        divide(args.args(), b"MSET", 2, partition, &mut out);
        let mut reader = AofReader::new();
        reader.feed(&out);
        let mut keys = Vec::new();
        while let Ok(Step::Command(command)) = reader.next() {
            assert!(command.args.is(0, "mset") && command.args.len() % 2 == 1);
            let owner = |at: usize| partition.shard_of(SlotId::of_key(command.args.at(at)));
            assert!((1..command.args.len()).step_by(2).all(|at| owner(at) == owner(1)));
            keys.extend((1..command.args.len()).step_by(2).map(|at| command.args.at(at).to_vec()));
        }
        keys.sort();
        assert_eq!(keys, words.iter().step_by(2).cloned().collect::<Vec<_>>());
    }
}
