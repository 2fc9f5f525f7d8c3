//! `kvcore --check-rdb FILE`, also under the name redis-check-rdb: reads a file to its end and says what is wrong with it.
//!
//! Prints what redis-check-rdb 7.0.15 prints, for good files, for files that end early and for files that are no RDB. Errors
//! inside values have kvcore's own messages, as Redis's messages cite its source lines. Keys that kvcore cannot hold are
//! listed, and make the check fail. Memory is needed for the largest key only. In a compressed file, offsets count the
//! decompressed bytes.

use super::rdb_input::RdbInput;
use crate::observe::clock::wall_ms;
use ahash::RandomState;
use kvsearch::Catalog;
use kvsearch::indexes::graphs;
use kvshard::Settings;
use kvshard::codec::ValueLimits;
use kvshard::codec::envelope::EnvelopeError;
use kvshard::codec::rdb::file::{Cause, Checksum, End, Event, FileError, FileReader, Reading, Record, lost_protection};
use kvshard::codec::rdb::module::ModuleAux;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::os::unix::ffi::OsStrExt;

/// Bytes read from the file at once.
const CHUNK_BYTES: usize = 1 << 20;
/// Longest message, as in Redis.
const MESSAGE_BYTES_MAX: usize = 1023;

/// The names of the value types; Redis has none for newer ones.
const TYPE_NAMES: [&str; 19] = [
    "string",
    "list-linked",
    "set-hashtable",
    "zset-v1",
    "hash-hashtable",
    "zset-v2",
    "module-value",
    "",
    "",
    "hash-zipmap",
    "list-ziplist",
    "set-intset",
    "zset-ziplist",
    "hash-ziplist",
    "quicklist",
    "stream",
    "hash-listpack",
    "zset-listpack",
    "quicklist-v2",
];

/// Checks the file at `path` and reports to `out`; `Ok(true)` if all of it is good. Keys that expire before `now_ms` are counted
/// as expired.
pub(crate) fn check_rdb(path: &OsStr, now_ms: i64, out: &mut impl Write) -> io::Result<bool> {
    let mut check = Check { out, now_ms, keys: 0, expires: 0, expired: 0, end: 0, db: 0, unsupported: 0 };
    check.line(0, &[b"Checking RDB file ", path.as_bytes()])?;
    let is_good = match File::open(path) {
        Ok(file) => check.run(file)?,
        Err(_) => false,
    };
    check.out.flush()?;
    Ok(is_good)
}

/// Checks the RDB that the append-only file `name` begins with, in the same words. Returns where it ends if it is good.
pub(crate) fn check_preamble(name: &str, file: &mut File, mut out: &mut dyn Write) -> Option<u64> {
    let mut check = Check { out: &mut out, now_ms: wall_ms(), keys: 0, expires: 0, expired: 0, end: 0, db: 0, unsupported: 0 };
    let is_good = check.line(0, &[b"Checking RDB file ", name.as_bytes()]).and_then(|()| check.run(file));
    is_good.unwrap_or(false).then_some(check.end)
}

/// The state of a check, and the counts to report.
struct Check<'a, W: Write> {
    out: &'a mut W,
    now_ms: i64,
    keys: u64,
    expires: u64,
    expired: u64,
    /// Offset of the RDB's end, once it is reached.
    end: u64,
    db: u64,
    /// Keys and data of modules that kvcore cannot hold.
    unsupported: u64,
}

impl<W: Write> Check<'_, W> {
    fn run(&mut self, file: impl Read) -> io::Result<bool> {
        let limits = ValueLimits::new(&Settings::default(), &RandomState::new());
        let mut reader = FileReader::new(Checksum::On);
        let mut input = RdbInput::new(BufReader::with_capacity(CHUNK_BYTES, file));
        let (end, has_rest) = loop {
            let chunk = match input.next() {
                Ok([]) => return reader.finish().map_or_else(|error| self.failed(&error), |()| Ok(true)),
                Ok(chunk) => chunk,
                Err(error) => return self.envelope_failed(reader.offset(), &error),
            };
            match self.chunk(&mut reader, chunk, &limits)? {
                Ok(Some(end)) => break (end, !reader.rest(chunk).is_empty()),
                Ok(None) => {}
                Err(error) => return self.failed(&error),
            }
        };
        if reader.protected_keys() > 0 {
            self.line(reader.offset(), &[lost_protection(reader.protected_keys()).as_bytes()])?;
        }
        if input.compressed_bytes().is_none() {
            self.end = reader.offset();
            return self.ended(end, reader.offset());
        }
        match input.next() {
            Ok([]) if !has_rest => self.line(reader.offset(), &[b"Compressed stream OK"])?,
            Ok(_) => return self.envelope_failed(reader.offset(), &EnvelopeError::Damaged("bytes follow the RDB".to_owned())),
            Err(error) => return self.envelope_failed(reader.offset(), &error),
        }
        self.end = input.compressed_bytes().unwrap_or_default();
        self.ended(if end == End::ChecksumDisabled { End::ChecksumUnknown } else { end }, reader.offset())
    }

    fn envelope_failed(&mut self, offset: u64, error: &EnvelopeError) -> io::Result<bool> {
        self.report(offset, error.to_string().as_bytes(), Reading::Checksum, None, None).map(|()| false)
    }

    /// Reads events from `chunk`. Returns the RDB's end if the chunk has it.
    fn chunk(
        &mut self,
        reader: &mut FileReader,
        chunk: &[u8],
        limits: &ValueLimits,
    ) -> io::Result<Result<Option<End>, FileError>> {
        loop {
            let event = match reader.next(chunk) {
                Ok(Some(event)) => event,
                Ok(None) => return Ok(Ok(None)),
                Err(error) => return Ok(Err(error)),
            };
            // A copy: the event borrows the reader, whose offset is needed below.
            let told = match event {
                Event::Aux { name, .. } if *name == *graphs::AUX_NAME => continue,
                Event::Aux { name, value } => Told::Line(joined(&[b"AUX FIELD ", text(&name), b" = '", text(&value), b"'"])),
                Event::SelectDb(db) => {
                    self.db = db;
                    Told::Line(format!("Selecting DB ID {db}").into_bytes())
                }
                Event::ModuleAux { module, aux } => Told::Line(self.module_aux(&module, &aux).into_bytes()),
                Event::ResizeDb { .. } | Event::Function(_) => Told::Nothing,
                Event::Key(record) => match self.key(&record, limits) {
                    Ok(told) => told,
                    Err(error) => return Ok(Err(error)),
                },
                Event::End(end) => return Ok(Ok(Some(end))),
            };
            match told {
                Told::Nothing => {}
                Told::Line(line) => self.line(reader.offset(), &[&line])?,
            }
        }
    }

    fn module_aux(&mut self, module: &str, aux: &ModuleAux<'_>) -> String {
        let (mut catalog, line) = (Catalog::default(), format!("MODULE AUX for: {module}"));
        let loaded = Catalog::reads_aux(module).then(|| catalog.load_aux(aux));
        self.unsupported += u64::from(!matches!(loaded, Some(Ok(()))));
        match loaded {
            Some(Err(error)) => format!("UNSUPPORTED: {error}"),
            _ => catalog.indexes().fold(line, |line, index| format!("{line}, index '{}'", index.name.escape_ascii())),
        }
    }

    fn key(&mut self, record: &Record<'_>, limits: &ValueLimits) -> Result<Told, FileError> {
        let told = match record.unsupported() {
            Some(what) => {
                self.unsupported += 1;
                Told::Line(format!("UNSUPPORTED: {what}: key '{}' of DB {}", record.key.escape_ascii(), self.db).into_bytes())
            }
            None => record.entry(limits).map(|_| Told::Nothing)?,
        };
        self.keys += 1;
        if let Some(at_ms) = record.expiry_ms {
            self.expires += 1;
            self.expired += u64::from(at_ms < self.now_ms);
        }
        Ok(told)
    }

    fn ended(&mut self, end: End, offset: u64) -> io::Result<bool> {
        match end {
            End::ChecksumRight => self.line(offset, &[b"Checksum OK"])?,
            End::ChecksumDisabled => {
                self.line(offset, &[b"RDB file was saved with checksum disabled: no check performed."])?;
            }
            End::ChecksumUnknown => {}
            End::ChecksumWrong { .. } => {
                let value_type = (self.keys == 0).then_some(0);
                self.report(offset, b"RDB CRC error", Reading::Checksum, None, value_type)?;
                return Ok(false);
            }
        }
        let verdict = match self.unsupported {
            0 => "\\o/ RDB looks OK! \\o/".to_owned(),
            count => format!(
                "The file is whole, but kvcore cannot hold {count} of its items. Remove them on the server that wrote it."
            ),
        };
        self.line(offset, &[verdict.as_bytes()])?;
        self.counts()?;
        Ok(self.unsupported == 0)
    }

    fn failed(&mut self, error: &FileError) -> io::Result<bool> {
        // Redis begins with type 0, before it has seen any.
        let value_type = error.value_type.or((self.keys == 0).then_some(0));
        // A key counts as read before its value is.
        self.keys += u64::from(error.reading == Reading::Value);
        let message = match (error.reading, &error.cause) {
            (Reading::Function, Cause::Incomplete) => "Failed loading library, Failed loading library payload".to_owned(),
            (_, cause) => cause.to_string(),
        };
        self.report(error.offset, message.as_bytes(), error.reading, error.key.as_deref(), value_type)?;
        Ok(false)
    }

    fn report(
        &mut self,
        offset: u64,
        message: &[u8],
        reading: Reading,
        key: Option<&[u8]>,
        value_type: Option<u8>,
    ) -> io::Result<()> {
        writeln!(self.out, "--- RDB ERROR DETECTED ---")?;
        self.line(offset, &[message])?;
        writeln!(self.out, "[additional info] While doing: {}", doing(reading))?;
        if let Some(key) = key {
            self.out.write_all(&joined(&[b"[additional info] Reading key '", text(key), b"'\n"]))?;
        }
        if let Some(value_type) = value_type {
            let name = TYPE_NAMES.get(usize::from(value_type)).unwrap_or(&"unknown");
            writeln!(self.out, "[additional info] Reading type {value_type} ({name})")?;
        }
        self.counts()
    }

    fn counts(&mut self) -> io::Result<()> {
        writeln!(self.out, "[info] {} keys read", self.keys)?;
        writeln!(self.out, "[info] {} expires", self.expires)?;
        writeln!(self.out, "[info] {} already expired", self.expired)
    }

    fn line(&mut self, offset: u64, parts: &[&[u8]]) -> io::Result<()> {
        let line = joined(parts);
        write!(self.out, "[offset {offset}] ")?;
        self.out.write_all(&line[..line.len().min(MESSAGE_BYTES_MAX)])?;
        self.out.write_all(b"\n")
    }
}

/// What an event makes the check print.
enum Told {
    Nothing,
    Line(Vec<u8>),
}

fn joined(parts: &[&[u8]]) -> Vec<u8> {
    parts.concat()
}

/// Bytes as C prints them: up to the first zero.
fn text(bytes: &[u8]) -> &[u8] {
    bytes.split(|byte| *byte == 0).next().unwrap_or_default()
}

/// Redis's word for what is being read.
fn doing(reading: Reading) -> &'static str {
    match reading {
        Reading::Header => "start",
        Reading::Type => "read-type",
        Reading::Expiry => "read-expire",
        Reading::Key => "read-key",
        Reading::Value => "read-object-value",
        Reading::Checksum => "check-sum",
        Reading::Length => "read-len",
        Reading::Aux => "read-aux",
        Reading::ModuleAux => "read-module-aux",
        Reading::Function => "read-functions",
        Reading::Template => "read-hash-template",
    }
}
