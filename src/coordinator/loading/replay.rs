//! Replaying the files of an append-only directory.
//!
//! The cores' segments of one set have no key in common, so any interleaving gives the same data. The memory on the way differs: one
//! after the other, a core would grow before another has deleted what made room for that. So the segment with the earliest
//! [time mark](crate::persistence::segment::TimeMarks) goes next. Without marks that is the manifest's order.

use super::aof::{AofLocation, Subject};
use super::fatal;
use super::repair::cut_tail;
use super::source::Source;
use super::{LoadError, Session};
use crate::exchange::coordinator::Load;
use crate::exchange::pieces::buffer_budget;
use crate::observe::clock::Moment;
use crate::observe::{log, memory};
use crate::persistence::aof_reader::{AofItem, AofReader, Command};
use crate::persistence::disk::FileLayer;
use crate::persistence::manifest::{Entry, Kind, Manifest};
use crate::persistence::rdb_input::begins_with_rdb;
use crate::persistence::segment::{Line, TimeMarks};
use crate::persistence::staged::Joiner;
use kvconfig::Config;
use kvshard::command::{Databases, KeyUse, Split, key_uses};
use kvshard::effects::{select, write_command};
use kvshard::keyspace::slot::{Partition, SLOTS, SlotId};
use kvshard::split::by_owner;
use kvshard::{Args, Flags, Group, ShardId, Spec};

/// Bytes of commands per message: one turn's work for the first core.
const COMMANDS_BYTES: usize = 64 << 10;
/// A command with so long an argument is read into an allocation of its own, as a client's is.
const LONG_BYTES: usize = 1 << 20;
/// Room in that allocation for the arguments that follow, such as an expiry.
const LONG_TAIL_BYTES: usize = 64;
/// The time of the commands before a file's first time mark.
const UNMARKED: Option<i64> = Some(i64::MIN);

impl Session<'_> {
    pub(super) fn load_files(
        &mut self,
        disk: &mut impl FileLayer,
        config: &Config,
        place: &AofLocation,
        manifest: &Manifest,
    ) -> Result<(), LoadError> {
        let files: Vec<_> = manifest.load_order().map(|entry| (entry, Line::of_file(&entry.path(&place.directory)))).collect();
        let mut left = files.len();
        for set in files.chunk_by(|(_, one), (_, next)| one.is_some_and(|one| *next == Some(Line { core: one.core + 1, ..one })))
        {
            let began = Moment::now();
            let open = |(entry, line): &(&Entry, Option<Line>)| Reading::open(Subject::of(place, entry), *line, config);
            let mut readings = set.iter().map(open).collect::<Result<Vec<_>, _>>()?;
            self.tell_first(Load::File);
            self.read_set(&mut readings)?;
            for ((entry, _), Reading { subject, source, reader, .. }) in set.iter().zip(readings) {
                left -= 1;
                let end = reader.finish().or_else(|corrupt| subject.corrupt(corrupt))?;
                cut_tail(disk, config, &subject, source.len, end, left == 0)?;
                let kind = if entry.kind == Kind::Base { "base" } else { "incr" };
                log::notice(&format!(
                    "DB loaded from {kind} file {}: {:.3} seconds",
                    subject.name,
                    began.elapsed().as_secs_f64()
                ));
            }
        }
        self.compress()
    }

    /// Reads the rest of a file, or of consecutive segments of one set.
    fn read_set(&mut self, set: &mut [Reading<'_>]) -> Result<(), LoadError> {
        while let Some((_, at)) = set.iter().enumerate().filter_map(|(at, reading)| Some((reading.time_ms?, at))).min() {
            let (earlier, rest) = set.split_at_mut(at);
            let reading = &mut rest[0];
            self.before -= reading.source.offset();
            reading.time_ms = self.read_run(reading, earlier)?;
            self.send_commands(&mut reading.commands)?;
            self.before += reading.source.offset();
        }
        Ok(())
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

    /// Reads up to the next time mark, and returns its time; `None` at the file's end. `earlier`: the set's segments before this one.
    fn read_run(&mut self, reading: &mut Reading<'_>, earlier: &mut [Reading<'_>]) -> Result<Option<i64>, LoadError> {
        if reading.source.offset() == 0 && begins_with_rdb(reading.source.beginning()?) {
            reading.reader = AofReader::at(self.read_preamble(reading)?);
        }
        reading.commands.select_again();
        loop {
            if let Some(time_ms) = self.take_commands(reading, earlier)? {
                return Ok(Some(time_ms));
            }
            self.read(reading.source.offset())?;
            if self.is_compression_due() {
                self.compress()?;
            }
            if reading.reader.missing_bytes() >= LONG_BYTES && self.read_long_argument(reading)? {
                continue;
            }
            match reading.source.next()? {
                [] => return Ok(None),
                chunk => reading.reader.feed(chunk),
            }
        }
    }

    /// Reads the rest of a long argument, once the earlier commands have freed what they replace. False if the file has none of it.
    fn read_long_argument(&mut self, reading: &mut Reading<'_>) -> Result<bool, LoadError> {
        let Reading { source, reader, commands, .. } = reading;
        self.send_commands(commands)?;
        self.flush()?;
        let start = source.used_to();
        let mut left = (reader.missing_bytes() + LONG_TAIL_BYTES).min((source.len - start) as usize);
        reader.isolate_command(left);
        while let chunk @ [_, ..] = source.next_up_to(left)? {
            left -= chunk.len();
            reader.feed(chunk);
            self.read(source.used_to())?;
        }
        Ok(source.used_to() > start)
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

    /// Consumes the complete commands that the reader has buffered. Stops at a time mark, and returns its time.
    fn take_commands(&mut self, reading: &mut Reading<'_>, earlier: &mut [Reading<'_>]) -> Result<Option<i64>, LoadError> {
        let Reading { subject, reader, commands, writer, time_ms, .. } = reading;
        let mut is_ahead = earlier.iter().any(|other| other.time_ms.is_some());
        loop {
            let command = match reader.next().or_else(|corrupt| subject.corrupt(corrupt))? {
                AofItem::Command(command) => command,
                AofItem::Annotation(annotation) => {
                    match TimeMarks::parse(annotation.line).filter(|_| annotation.transaction.is_none()) {
                        Some(time_ms) => return Ok(Some(time_ms)),
                        None => continue,
                    }
                }
                AofItem::Preamble | AofItem::NeedMore => return Ok(None),
            };
            let end = command.end;
            let spec = self.check(&command, subject)?;
            // redis-server, or a user, appends commands on any key to the last file. They mean the manifest's order.
            if is_ahead && !writer.as_mut().is_some_and(|writer| writer.has_written(spec, command.args, *time_ms)) {
                self.send_commands(commands)?;
                self.read_set(earlier)?;
                commands.select_again();
                is_ahead = false;
            }
            let len = command.raw.len();
            if !commands.take(&command, spec, self.node.partition) {
                self.send_commands(commands)?;
                self.send(ShardId::FIRST, Load::LongCommand(reader.take_command(len)), len)?;
            }
            if commands.out.len() >= COMMANDS_BYTES {
                self.send_commands(commands)?;
            }
            self.delay(end)?;
        }
    }

    fn send_commands(&mut self, commands: &mut Commands) -> Result<(), LoadError> {
        if commands.out.is_empty() {
            return Ok(());
        }
        let len = commands.out.len();
        let bytes = std::mem::replace(&mut commands.out, Vec::with_capacity(len.min(COMMANDS_BYTES) / 8 * 9));
        self.send(ShardId::FIRST, Load::Commands(bytes), len)
    }

    /// Checks that a command is allowed in a file. Commands that act on the node or on the connection never are.
    fn check(&self, command: &Command<'_>, subject: &Subject<'_>) -> Result<&'static Spec, LoadError> {
        let Command { args, offset, .. } = *command;
        let file = &subject.name;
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

/// The state of the file being read.
struct Reading<'p> {
    subject: Subject<'p>,
    source: Source,
    reader: AofReader,
    commands: Commands,
    /// `None`: the file is no segment.
    writer: Option<Writer>,
    /// The time of the next commands, milliseconds since 1970. `None` at the file's end.
    time_ms: Option<i64>,
}

/// The core that has written a segment.
struct Writer {
    shard: ShardId,
    partition: Partition,
    uses: Vec<KeyUse>,
}

/// A file's commands on their way to the first core.
#[derive(Default)]
struct Commands {
    /// The last SELECT before `block`, and the last within it. Empty: there is none.
    select: Vec<u8>,
    select_in_block: Vec<u8>,
    /// Commands to be sent.
    out: Vec<u8>,
    /// Commands of a transaction whose EXEC has not been read yet.
    block: Vec<u8>,
    staged: Joiner,
}

impl<'p> Reading<'p> {
    fn open(subject: Subject<'p>, line: Option<Line>, config: &Config) -> Result<Self, LoadError> {
        let writer = line.and_then(|Line { core, cores }| {
            let partition = config.partition(u16::try_from(cores).ok().filter(|cores| *cores <= SLOTS)?);
            Some(Writer { shard: ShardId::at(core), partition, uses: Vec::new() })
        });
        let reader = AofReader::new().with_annotations();
        let mut commands = Commands::default();
        if line.is_some() {
            select(0, &mut None, &mut commands.select);
        }
        Ok(Reading { source: subject.open()?, subject, reader, commands, writer, time_ms: UNMARKED })
    }
}

impl Writer {
    /// Whether the command concerns no keys but this core's. `time_ms`: that of the last time mark. A core puts a mark before its first
    /// key. Without one it may have had no keys, because the shards were merged.
    fn has_written(&mut self, spec: &Spec, args: Args<'_>, time_ms: Option<i64>) -> bool {
        self.uses.clear();
        if spec.group == Group::Scripting || spec.dynamic_keys.is_some() || key_uses(spec, args, &mut self.uses).is_err() {
            return false;
        }
        let is_own = |used: &KeyUse| self.partition.shard_of(SlotId::of_key(args.at(used.index))) == self.shard;
        if self.uses.is_empty() { !spec.flags.has(Flags::WRITE) } else { time_ms != UNMARKED && self.uses.iter().all(is_own) }
    }
}

impl Commands {
    /// Returns to the file's database, after commands of another file.
    fn select_again(&mut self) {
        self.out.extend_from_slice(&self.select);
    }

    /// Queues a command for sending. No client can observe the load, so a complete transaction is sent as its individual
    /// commands, and a command that treats each key alike is split into one per core. Each then runs on its shard without waiting
    /// for other shards. False if the command is too long to be copied: the caller has to send it.
    fn take(&mut self, command: &Command<'_>, spec: &Spec, partition: Partition) -> bool {
        if spec.databases == Databases::Selects {
            command.raw.clone_into(if command.transaction.is_some() { &mut self.select_in_block } else { &mut self.select });
        }
        let out = match command.transaction {
            None => &mut self.out,
            Some(_) if command.args.is(0, "exec") => {
                // The block may be huge, and `out` is short.
                if self.block.len() >= LONG_BYTES {
                    self.block.splice(..0, self.out.drain(..));
                    self.out = std::mem::take(&mut self.block);
                }
                self.out.append(&mut self.block);
                if !self.select_in_block.is_empty() {
                    self.select = std::mem::take(&mut self.select_in_block);
                }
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
        while let Ok(AofItem::Command(command)) = reader.next() {
            assert!(command.args.is(0, "mset") && command.args.len() % 2 == 1);
            let owner = |at: usize| partition.shard_of(SlotId::of_key(command.args.at(at)));
            assert!((1..command.args.len()).step_by(2).all(|at| owner(at) == owner(1)));
            keys.extend((1..command.args.len()).step_by(2).map(|at| command.args.at(at).to_vec()));
        }
        keys.sort();
        assert_eq!(keys, words.iter().step_by(2).cloned().collect::<Vec<_>>());
    }
}
