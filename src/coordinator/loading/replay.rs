//! Replaying the files of an append-only directory.
//!
//! The segments of a set are [interleaved](crate::persistence::interleave) by their windows.
//!
//! Those of formats up to 13 have no key in common, so any interleaving gives the same data. The memory on the way differs: one
//! after the other, a core would grow before another has deleted what made room for that. So the segment with the earliest
//! [time mark](crate::persistence::legacy::time_mark) goes next. Without marks that is the manifest's order.

use super::aof::{AofLocation, Subject};
use super::fatal;
use super::repair::cut_tail;
use super::source::Source;
use super::{LoadError, Session};
use crate::core::compaction::plain_room_for_loads;
use crate::exchange::coordinator::Load;
use crate::exchange::pieces::buffer_budget;
use crate::observe::clock::Moment;
use crate::observe::{log, memory};
use crate::persistence::aof_reader::{AofItem, AofReader, Command};
use crate::persistence::disk::FileLayer;
use crate::persistence::interleave::Turn;
use crate::persistence::legacy::staged::Joiner;
use crate::persistence::legacy::time_mark;
use crate::persistence::manifest::{Entry, Kind, Manifest};
use crate::persistence::rdb_input::begins_with_rdb;
use crate::persistence::segment::{Line, sets};
use kvconfig::Config;
use kvshard::command::{Databases, KeyUse, key_uses};
use kvshard::effects::select;
use kvshard::keyspace::slot::{Partition, SLOTS, SlotId};
use kvshard::{Args, Flags, Group, ShardId, Spec};

/// Bytes of commands per message: one turn's work for the first core.
const COMMANDS_BYTES: usize = 64 << 10;
/// A command with so long an argument is read into an allocation of its own, as a client's is.
const LONG_BYTES: usize = 1 << 20;
/// Room in that allocation for the arguments that follow, such as an expiry.
const LONG_TAIL_BYTES: usize = 64;
/// The time of the commands before a file's first time mark.
const UNMARKED: i64 = i64::MIN;

impl Session<'_> {
    pub(super) fn load_files(
        &mut self,
        disk: &mut impl FileLayer,
        config: &Config,
        location: &AofLocation,
        manifest: &Manifest,
    ) -> Result<(), LoadError> {
        let head_of = |entry: &Entry| {
            let path = entry.path(&location.directory);
            (Line::of_file(&path), std::fs::metadata(&path).map_or(0, |facts| facts.len()))
        };
        let files: Vec<_> = manifest.load_order().map(|entry| (entry, head_of(entry))).collect();
        let mut left = files.len();
        for set in sets(&files, |(_, head)| *head) {
            let began = Moment::now();
            let open = |(entry, (line, _)): &(&Entry, _)| Reading::open(Subject::of(location, entry), *line, config);
            let mut readings = set.iter().map(open).collect::<Result<Vec<_>, _>>()?;
            self.tell_first(Load::File);
            let mut commands = Commands::default();
            self.read_set(&mut readings, &mut commands)?;
            self.send_commands(&mut commands)?;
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
    fn read_set(&mut self, set: &mut [Reading<'_>], commands: &mut Commands) -> Result<(), LoadError> {
        while let Some(at) = (0..set.len()).filter(|at| !set[*at].has_ended).min_by_key(|at| (set[*at].turn, set[*at].time_ms)) {
            let (earlier, rest) = set.split_at_mut(at);
            let reading = &mut rest[0];
            self.before -= reading.source.offset();
            reading.has_ended = !self.read_turn(reading, earlier, commands)?;
            self.before += reading.source.offset();
        }
        Ok(())
    }

    /// Waits until the commands so far have run and, if compression is called for, the cores have compressed their values.
    fn compress(&mut self) -> Result<(), LoadError> {
        self.flush()?;
        if plain_room_for_loads(&self.node.current_config()) == 0 {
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
        plain_room_for_loads(&config) == 0
            && memory::counted() > before + (before / 4).min(room.unwrap_or(u64::MAX)).max(budget / 2)
    }

    /// Reads up to the next window or time mark. False at the file's end. `earlier`: the set's segments before this one.
    fn read_turn(
        &mut self,
        reading: &mut Reading<'_>,
        earlier: &mut [Reading<'_>],
        commands: &mut Commands,
    ) -> Result<bool, LoadError> {
        if reading.source.offset() == 0 && begins_with_rdb(reading.source.beginning()?) {
            reading.reader = AofReader::at(self.read_preamble(reading)?);
        }
        commands.select_again(&reading.select);
        while !self.take_commands(reading, earlier, commands)? {
            self.read(reading.source.offset())?;
            if self.is_compression_due() {
                self.compress()?;
            }
            if reading.reader.missing_bytes() >= LONG_BYTES && self.read_long_argument(reading, commands)? {
                continue;
            }
            match reading.source.next()? {
                [] => {
                    commands.forget_block();
                    return Ok(false);
                }
                chunk => reading.reader.feed(chunk),
            }
        }
        Ok(true)
    }

    /// Reads the rest of a long argument, once the earlier commands have freed what they replace. False if the file has none of it.
    fn read_long_argument(&mut self, reading: &mut Reading<'_>, commands: &mut Commands) -> Result<bool, LoadError> {
        let Reading { source, reader, .. } = reading;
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
        let is_plain = reading.subject.name == reading.subject.location.stem;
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

    /// Consumes the complete commands that the reader has buffered. True: it has stopped at the end of its turn.
    fn take_commands(
        &mut self,
        reading: &mut Reading<'_>,
        earlier: &mut [Reading<'_>],
        commands: &mut Commands,
    ) -> Result<bool, LoadError> {
        let Reading { subject, reader, select, writer, turn, time_ms, .. } = reading;
        let mut is_ahead = turn.is_in_tail() && earlier.iter().any(|other| !other.has_ended);
        while !turn.meets_tail(reader) {
            let command = match reader.next().or_else(|corrupt| subject.corrupt(corrupt))? {
                AofItem::Command(command) => command,
                AofItem::Annotation(annotation) if annotation.transaction.is_some() => continue,
                AofItem::Annotation(annotation) if turn.note_line(annotation.line) => break,
                AofItem::Annotation(annotation) => {
                    let Some(mark_ms) = time_mark(annotation.line) else { continue };
                    *time_ms = mark_ms;
                    break;
                }
                AofItem::Preamble | AofItem::NeedMore => return Ok(false),
            };
            let end = command.end;
            let spec = self.check(&command, subject)?;
            // redis-server, or a user, appends commands on any key to the last file. They mean the manifest's order.
            if is_ahead && !writer.as_mut().is_some_and(|writer| writer.has_written(spec, command.args, *time_ms)) {
                let mut others = Commands::default();
                self.send_commands(commands)?;
                self.read_set(earlier, &mut others)?;
                self.send_commands(&mut others)?;
                commands.select.clear();
                commands.select_again(select);
                is_ahead = false;
            }
            let len = command.raw.len();
            if !commands.take(&command, spec, select) {
                self.send_commands(commands)?;
                self.send(ShardId::FIRST, Load::LongCommand(reader.take_command(len)), len)?;
            }
            if commands.out.len() >= COMMANDS_BYTES {
                self.send_commands(commands)?;
            }
            self.delay(end)?;
        }
        Ok(true)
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
    /// The file's last SELECT. Empty: there is none.
    select: Vec<u8>,
    /// `None`: the file is no segment.
    writer: Option<Writer>,
    turn: Turn,
    /// That of the last time mark, milliseconds since 1970.
    time_ms: i64,
    has_ended: bool,
}

/// The core that has written a segment.
struct Writer {
    shard: ShardId,
    partition: Partition,
    uses: Vec<KeyUse>,
}

/// A set's commands on their way to the first core.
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
        let mut first_select = Vec::new();
        if line.is_some() {
            select(0, &mut None, &mut first_select);
        }
        let source = subject.open()?;
        Ok(Reading {
            source,
            subject,
            reader,
            select: first_select,
            writer,
            turn: Turn::default(),
            time_ms: UNMARKED,
            has_ended: false,
        })
    }
}

impl Writer {
    /// Whether the command concerns no keys but this core's. `time_ms`: that of the last time mark. A core puts a mark before its first
    /// key. Without one it may have had no keys, because the shards were merged.
    fn has_written(&mut self, spec: &Spec, args: Args<'_>, time_ms: i64) -> bool {
        self.uses.clear();
        if spec.group == Group::Scripting || spec.dynamic_keys.is_some() || key_uses(spec, args, &mut self.uses).is_err() {
            return false;
        }
        let is_own = |used: &KeyUse| self.partition.shard_of(SlotId::of_key(args.at(used.index))) == self.shard;
        if self.uses.is_empty() { !spec.flags.has(Flags::WRITE) } else { time_ms != UNMARKED && self.uses.iter().all(is_own) }
    }
}

impl Commands {
    /// Returns to a file's database, after commands of another file.
    fn select_again(&mut self, select: &[u8]) {
        if self.select != select {
            self.out.extend_from_slice(select);
            select.clone_into(&mut self.select);
        }
    }

    /// Drops a transaction that its file does not finish.
    fn forget_block(&mut self) {
        self.block.clear();
        self.select_in_block.clear();
    }

    /// Queues a command for sending. No client can observe the load, so a complete transaction is sent as its individual
    /// commands. Most then run on their shards without waiting for other shards. `select`: the file's last SELECT. False if the command
    /// is too long to be copied: the caller has to send it.
    fn take(&mut self, command: &Command<'_>, spec: &Spec, select: &mut Vec<u8>) -> bool {
        if spec.databases == Databases::Selects {
            command.raw.clone_into(if command.transaction.is_some() { &mut self.select_in_block } else { &mut self.select });
            select.clone_from(&self.select);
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
                    select.clone_from(&self.select);
                }
                return true;
            }
            Some(_) if command.args.is(0, "multi") => return true,
            Some(_) => &mut self.block,
        };
        if self.staged.takes(command.args, out) {
            return true;
        }
        let is_copied = command.transaction.is_some() || command.raw.len() < LONG_BYTES;
        if is_copied {
            out.extend_from_slice(command.raw);
        }
        is_copied
    }
}
