//! `kvcore --check-aof`, also under the name redis-check-aof: checks an append-only file, or all files of a manifest, and cuts
//! off an invalid end if asked to.
//!
//! Prints the same lines, asks the same questions and has the same exit codes as redis-check-aof 7.0.15, also for invalid input:
//! it stops at the first error, and counts the lines of all files together. It is stricter than the server about line ends, and
//! looser about counts (`*0` is a command without arguments). Files are cut only after a `y`, or at a timestamp, and what is
//! cut off is [kept](super::cut). Of Redis's files only the last is cut; [`repair`] has what kvcore's segments need.
//!
//! An RDB at the beginning of a file is checked by the caller's [`PreambleCheck`].

mod repair;

use std::ffi::{OsStr, OsString};
use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use kvshard::number::leading_integer;

use super::manifest::{LINE_BYTES_MAX as MANIFEST_LINE_BYTES_MAX, Manifest};
use super::rdb_input;
use super::segment::Line;
use super::segment::SegmentSeq;
use crate::observe::log;
use kvconfig::structures::os_reason;
pub(super) use repair::read_as_start;
use repair::{Checked, Reading};

/// Longest header line of a command. A longer one counts as a line without CR LF.
const HEADER_BYTES_MAX: usize = 127;
/// Longest path, as in limits.h.
const PATH_BYTES_MAX: usize = 4096;
/// Longest message of Redis's log, and longest text of an error.
const MESSAGE_BYTES_MAX: usize = 1023;

/// Checks the RDB at the beginning of `file`, and prints on `out` what redis-check-rdb prints, with `name` as the file's name.
/// Returns where the RDB ends, or `None` if it is damaged.
pub(crate) type PreambleCheck = fn(name: &str, file: &mut File, out: &mut dyn Write) -> Option<u64>;

/// Checks the file that `arguments` (without the program's name) name. `program` is the name shown in the usage line. Returns the
/// exit code.
pub(crate) fn run(
    program: &OsStr,
    arguments: &[OsString],
    input: &mut dyn BufRead,
    out: &mut dyn Write,
    preamble_check: PreambleCheck,
) -> u8 {
    let options = match Options::read(arguments) {
        Ok(options) => options,
        Err(Refusal::Usage) => return usage(program, out),
        Err(Refusal::Timestamp) => return ended(out, "Invalid timestamp, aborting...\n"),
    };
    if options.path.as_os_str().len() > PATH_BYTES_MAX {
        ended(out, "Error: filepath is too long (exceeds PATH_MAX)\n");
        return usage(program, out);
    }
    let mut check = Check {
        fix: options.fix,
        to_timestamp: options.to_timestamp,
        has_earlier_timestamp: false,
        line: 1,
        error: String::new(),
        looked_at: 0,
        stale: [0; HEADER_BYTES_MAX + 1],
        input,
        out,
        preamble_check,
    };
    let verdict = check.named_file(&options.path);
    let _unwritable = check.out.flush();
    u8::from(verdict.is_err())
}

fn usage(program: &OsStr, out: &mut dyn Write) -> u8 {
    let program = program.to_string_lossy();
    ended(out, &format!("Usage: {program} [--fix|--truncate-to-timestamp $timestamp] <file.manifest|file.aof>\n"))
}

fn ended(out: &mut dyn Write, text: &str) -> u8 {
    let _unwritable = out.write_all(text.as_bytes()).and_then(|()| out.flush());
    1
}

struct Options {
    path: PathBuf,
    fix: bool,
    /// Seconds since 1970; 0 for none.
    to_timestamp: i64,
}

enum Refusal {
    Usage,
    Timestamp,
}

impl Options {
    fn read(arguments: &[OsString]) -> Result<Options, Refusal> {
        let options = |path: &OsString, fix, to_timestamp| Options { path: PathBuf::from(path), fix, to_timestamp };
        match arguments {
            [path] => Ok(options(path, false, 0)),
            [switch, path] if switch == "--fix" => Ok(options(path, true, 0)),
            [switch, timestamp, path] if switch == "--truncate-to-timestamp" => {
                let (seconds, used) = leading_integer(timestamp.as_bytes());
                match seconds {
                    Ok(seconds) if used == timestamp.len() => Ok(options(path, false, seconds)),
                    _ => Err(Refusal::Timestamp),
                }
            }
            _ => Err(Refusal::Usage),
        }
    }
}

/// The check ends with exit code 1; the reason has been printed.
struct Stop;

/// A file to check: the one named, or one of a manifest's.
struct Subject<'a> {
    /// As printed.
    name: &'a str,
    style: &'static str,
    path: &'a Path,
    /// It is the last file, or an incremental one among kvcore's segments.
    may_be_cut: bool,
    begins_with_rdb: bool,
    /// Its number, if it is an incremental file of a manifest.
    segment: Option<SegmentSeq>,
}

struct Check<'a> {
    fix: bool,
    to_timestamp: i64,
    /// A timestamp up to `to_timestamp` was read.
    has_earlier_timestamp: bool,
    /// Lines of commands read so far in all files, counted from 1.
    line: u64,
    /// The error found inside a command; empty: none.
    error: String,
    /// Offset of the line or argument examined last.
    looked_at: u64,
    /// The buffer for count lines. A short line leaves the end of a longer one in place: redis-check-aof prints two bytes at a
    /// wrong line end even where it has read only one.
    stale: [u8; HEADER_BYTES_MAX + 1],
    input: &'a mut dyn BufRead,
    out: &'a mut dyn Write,
    preamble_check: PreambleCheck,
}

impl Check<'_> {
    fn named_file(&mut self, path: &Path) -> Result<(), Stop> {
        if self.is_manifest(path)? {
            return self.multi_part(path);
        }
        let begins_with_rdb = self.begins_with_rdb(path)?;
        self.say("Start checking Old-Style AOF\n");
        let name = path.to_string_lossy();
        let file = self.file(&Subject { name: &name, style: "AOF", path, may_be_cut: true, begins_with_rdb, segment: None })?;
        self.cut_all(&[file])
    }

    fn multi_part(&mut self, path: &Path) -> Result<(), Stop> {
        self.say("Start checking Multi Part AOF\n");
        let manifest = self.manifest(path)?;
        let directory = directory_of(path);
        let count = manifest.load_order().count();
        let locate = |name: &[u8]| {
            let path = [directory.as_bytes(), b"/", name].concat();
            (String::from_utf8_lossy(name).into_owned(), PathBuf::from(OsString::from_vec(path)))
        };
        let mut files = Vec::new();
        if let Some(base) = manifest.base() {
            let (name, path) = locate(&base.name);
            let begins_with_rdb = self.begins_with_rdb(&path)?;
            let format = if begins_with_rdb { "RDB" } else { "RESP" };
            self.say(&format!("Start to check BASE AOF ({format} format).\n"));
            let (style, may_be_cut) = ("BASE AOF", count == 1);
            files.push(self.file(&Subject { name: &name, style, path: &path, may_be_cut, begins_with_rdb, segment: None })?);
        }
        if !manifest.incremental().is_empty() {
            self.say("Start to check INCR files.\n");
        }
        let has_segments = manifest.incremental().iter().any(|entry| Line::begins(&locate(&entry.name).1));
        for (index, entry) in manifest.incremental().iter().enumerate() {
            let ((name, path), style, segment) = (locate(&entry.name), "INCR AOF", Some(SegmentSeq(entry.seq)));
            let may_be_cut = has_segments || index + 1 == manifest.incremental().len();
            files.push(self.file(&Subject { name: &name, style, path: &path, may_be_cut, begins_with_rdb: false, segment })?);
        }
        if has_segments && self.to_timestamp != 0 {
            self.check_coverage(manifest.base().map(|base| locate(&base.name).1), &files)?;
        }
        self.cut_dependents(&mut files)?;
        self.cut_all(&files)?;
        self.say("All AOF files and manifest are valid\n");
        Ok(())
    }

    /// A manifest's error is printed as the server logs it.
    fn manifest(&mut self, path: &Path) -> Result<Manifest, Stop> {
        let read = std::fs::read(path).map_err(|error| {
            let (path, error) = (path.display(), os_reason(&error));
            vec![format!("Fatal error: can't open the AOF manifest file {path} for reading: {error}")]
        });
        let parsed = read.and_then(|text| Manifest::parse(&text).map_err(|error| error.messages()));
        parsed.map_err(|messages| {
            for message in messages {
                let now = std::time::SystemTime::now();
                let message = cut(&message, MESSAGE_BYTES_MAX);
                self.say(&log::format_line(std::process::id(), 'C', now, log::Level::Warning, message));
            }
            Stop
        })
    }

    /// Whether the file is a manifest: a line begins with `file` before any command or RDB does, whose data may have such a line.
    fn is_manifest(&mut self, path: &Path) -> Result<bool, Stop> {
        let mut text = Text::new(self.open_to_look(path)?);
        let mut line = Vec::new();
        loop {
            match text.line(MANIFEST_LINE_BYTES_MAX, &mut line) {
                Ok(_) if line.starts_with(b"#") => {}
                Ok(0) => return Ok(false),
                Ok(_) if line.starts_with(b"*") => return Ok(false),
                Ok(_) if rdb_input::begins_with_rdb(&line) => return Ok(false),
                Ok(_) if line.starts_with(b"file") => return Ok(true),
                Ok(_) => {}
                Err(_) => return self.stop(&format!("Cannot read file: {}\n", path.display())),
            }
        }
    }

    fn begins_with_rdb(&mut self, path: &Path) -> Result<bool, Stop> {
        let mut start = Vec::new();
        // An RDB's header has eight bytes. Read errors are reported later, when the file is checked.
        let _unreadable = self.open_to_look(path)?.take(8).read_to_end(&mut start);
        Ok(start.len() == 8 && rdb_input::begins_with_rdb(&start))
    }

    fn open_to_look(&mut self, path: &Path) -> Result<File, Stop> {
        File::open(path).or_else(|error| self.stop(&format!("Cannot open file {}: {}\n", path.display(), os_reason(&error))))
    }

    /// Checks a file, and says so if it is to stay as it is.
    fn file(&mut self, subject: &Subject<'_>) -> Result<Checked, Stop> {
        let Subject { name, style, path, may_be_cut, .. } = *subject;
        let opened = OpenOptions::new().read(true).write(true).open(path);
        let file = opened
            .or_else(|error| self.stop(&format!("Cannot open file {}: {}, aborting...\n", path.display(), os_reason(&error))))?;
        let size = match file.metadata() {
            Ok(metadata) => metadata.len(),
            Err(_) => return self.stop(&format!("Cannot stat file: {name}, aborting...\n")),
        };
        let mut text = self.text_of(file, subject)?;
        let start = text.position;
        let Ending { end, is_at_timestamp } = self.commands(&mut text, subject)?;
        let mut checked = Checked { name: name.to_owned(), path: path.to_owned(), size, end, contents: None };
        // A repair must leave nothing that a start refuses.
        if self.fix || Line::begins(path) {
            self.apply_rules_of_start(&mut checked, start, subject)?;
        }
        if is_at_timestamp && checked.end == end {
            return Ok(checked);
        }
        if !self.error.is_empty() {
            let error = format!("{}\n", std::mem::take(&mut self.error));
            self.say(&error);
        }
        let (end, diff, line) = (checked.end, size.saturating_sub(checked.end), self.line);
        match self.to_timestamp {
            _ if size == 0 => {}
            to if diff == 0 && to != 0 => self.say(&format!("Truncate nothing in AOF {name} to timestamp {to}\n")),
            _ => self
                .say(&format!("AOF analyzed: filename={name}, size={size}, ok_up_to={end}, ok_up_to_line={line}, diff={diff}\n")),
        }
        if diff == 0 {
            self.say(&format!("{style} {name} is {}\n", if size == 0 { "empty" } else { "valid" }));
        } else if !self.fix {
            return self.stop(&format!("AOF {name} is not valid. Use the --fix option to try fixing it.\n"));
        } else if !may_be_cut {
            return self.stop(&format!("Failed to truncate AOF {name} because it is not the last file\n"));
        }
        Ok(checked)
    }

    /// A file's commands, which may follow an RDB.
    fn text_of(&mut self, mut file: File, subject: &Subject<'_>) -> Result<Text, Stop> {
        let mut start = 0;
        if subject.begins_with_rdb {
            match (self.preamble_check)(subject.name, &mut file, self.out) {
                Some(end) => {
                    self.say("RDB preamble is OK, proceeding with AOF tail...\n");
                    start = end;
                }
                None => return self.stop("RDB preamble of AOF file is not sane, aborting.\n"),
            }
        }
        match file.seek(SeekFrom::Start(start)) {
            Ok(_) => Ok(Text { reader: BufReader::new(file), position: start }),
            Err(_) => self.stop(&format!("Failed to read from AOF {}, aborting...\n", subject.name)),
        }
    }

    /// Moves `checked.end` back to the first command or annotation that a node's start would refuse. The file's commands begin at
    /// `start`.
    fn apply_rules_of_start(&mut self, checked: &mut Checked, start: u64, subject: &Subject<'_>) -> Result<(), Stop> {
        let read = read_as_start(subject.path, start..checked.end, subject.segment);
        let Reading { contents, damage, .. } =
            read.or_else(|_| self.stop(&format!("Failed to read from AOF {}, aborting...\n", subject.name)))?;
        if let Some(damage) = damage {
            (checked.end, self.error) = (contents.bytes, format!("0x{:16x}: {damage}", contents.bytes));
        }
        checked.contents = subject.segment.map(|_| contents);
        Ok(())
    }

    /// Reads commands and annotations up to the end, to the first error, or to a timestamp that is too late.
    fn commands(&mut self, text: &mut Text, subject: &Subject<'_>) -> Result<Ending, Stop> {
        let mut depth = 0;
        let mut good_end = text.position;
        let at_end = loop {
            if depth == 0 {
                good_end = text.position;
            }
            match text.peek() {
                Err(_) => return self.stop(&format!("Failed to read from AOF {}, aborting...\n", subject.name)),
                Ok(None) => break true,
                Ok(Some(b'#')) => {
                    if self.annotation(text, subject)? {
                        return Ok(Ending { end: good_end, is_at_timestamp: true });
                    }
                }
                Ok(Some(b'*')) => match self.command(text, subject, &mut depth) {
                    Ok(()) => {}
                    Err(CommandEnd::Wrong(what)) => {
                        self.error = format!("0x{:16x}: {}", self.looked_at, cut(&what, MESSAGE_BYTES_MAX));
                        break false;
                    }
                    // The file ends where a header would begin.
                    Err(CommandEnd::Missing) => break true,
                },
                Ok(Some(_)) => {
                    self.say(&format!("AOF {} format error\n", subject.name));
                    break false;
                }
            }
        };
        if at_end && depth != 0 {
            self.error = format!("0x{:16x}: Reached EOF before reading EXEC for MULTI", self.looked_at);
        }
        Ok(Ending { end: good_end, is_at_timestamp: false })
    }

    /// Returns whether the file is to be cut at this annotation.
    fn annotation(&mut self, text: &mut Text, subject: &Subject<'_>) -> Result<bool, Stop> {
        let (offset, path, to) = (text.position, subject.path.display(), self.to_timestamp);
        self.looked_at = offset;
        let mut line = Vec::new();
        if text.line(super::aof_reader::LINE_BYTES_MAX, &mut line).is_err() {
            return self.stop(&format!("Failed to read annotations from AOF {path}, aborting...\n"));
        }
        let Some(timestamp) = line.strip_prefix(b"#TS:").filter(|_| to != 0) else { return Ok(false) };
        let (seconds, used) = leading_integer(timestamp);
        let seconds = match seconds {
            Ok(seconds) if timestamp.get(used) == Some(&b'\r') => seconds,
            _ => return self.stop("Invalid timestamp annotation\n"),
        };
        if seconds <= to {
            self.has_earlier_timestamp = true;
            return Ok(false);
        }
        if offset == 0 {
            return self.stop(&format!("AOF {path} has nothing before timestamp {to}, aborting...\n"));
        }
        if !subject.may_be_cut {
            return self.stop(&format!(
                "Failed to truncate AOF {path} to timestamp {to} to offset {offset} because it is not the last file.\n\
                 If you insist, please delete all files after this file according to the manifest file and delete the \
                 corresponding records in manifest file manually. Then re-run redis-check-aof.\n"
            ));
        }
        Ok(true)
    }

    fn command(&mut self, text: &mut Text, subject: &Subject<'_>, depth: &mut i32) -> Result<(), CommandEnd> {
        let mut stale = self.stale;
        let count = self.header(text, b'*', &mut stale);
        self.stale = stale;
        for index in 0..count? {
            // In redis-check-aof reading the argument overwrites this buffer, so nothing of it is kept.
            let len = self.header(text, b'$', &mut [0; HEADER_BYTES_MAX + 1])?;
            if !(0..=i64::MAX - 2).contains(&len) {
                let what = format!("Expected to read string of {len} bytes, which is not in the suitable range");
                return Err(CommandEnd::Wrong(what));
            }
            self.looked_at = text.position;
            let bytes = text.argument(len as u64 + 2);
            if bytes.read < len as u64 + 2 {
                let what = format!("Expected to read {} bytes, got {} bytes", len + 2, bytes.read);
                return Err(CommandEnd::Wrong(what));
            }
            self.line_end(bytes.last)?;
            let path = subject.path.display();
            let name = bytes.name(len as u64);
            if index == 0 && name.eq_ignore_ascii_case(b"multi") {
                *depth += 1;
                if *depth != 1 {
                    return Err(CommandEnd::Wrong(format!("Unexpected MULTI in AOF {path}")));
                }
            } else if index == 0 && name.eq_ignore_ascii_case(b"exec") {
                *depth -= 1;
                if *depth != 0 {
                    return Err(CommandEnd::Wrong(format!("Unexpected EXEC in AOF {path}")));
                }
            }
        }
        Ok(())
    }

    /// Reads a header line into `buffer` and returns its number.
    fn header(&mut self, text: &mut Text, prefix: u8, buffer: &mut [u8; HEADER_BYTES_MAX + 1]) -> Result<i64, CommandEnd> {
        self.looked_at = text.position;
        let mut line = Vec::new();
        let len = text.line(HEADER_BYTES_MAX, &mut line).unwrap_or(0);
        if len == 0 {
            return Err(CommandEnd::Missing);
        }
        buffer[..len].copy_from_slice(&line);
        buffer[len] = 0;
        if buffer[0] != prefix {
            // Printed as a character, which ends the text if it is a NUL.
            let got = if buffer[0] == 0 { String::new() } else { format!("{}'", char::from(buffer[0])) };
            return Err(CommandEnd::Wrong(format!("Expected prefix '{}', got: '{got}", char::from(prefix))));
        }
        let (Ok(number) | Err(number), used) = leading_integer(&buffer[1..len]);
        let at = |index: usize| buffer.get(1 + used + index).copied().unwrap_or(0);
        self.line_end([at(0), at(1)])?;
        Ok(number)
    }

    fn line_end(&mut self, bytes: [u8; 2]) -> Result<(), CommandEnd> {
        if bytes != *b"\r\n" {
            // Bytes are printed as signed integers.
            let [first, second] = bytes.map(|byte| i32::from(byte as i8));
            return Err(CommandEnd::Wrong(format!("Expected \\r\\n, got: {first:02x}{second:02x}")));
        }
        self.line += 1;
        Ok(())
    }

    fn confirmed(&mut self) -> bool {
        self.say("Continue? [y/N]: ");
        let _unwritable = self.out.flush();
        let mut answer = [0];
        matches!(self.input.read(&mut answer), Ok(1)) && answer[0].eq_ignore_ascii_case(&b'y')
    }

    fn say(&mut self, text: &str) {
        let _unwritable = self.out.write_all(text.as_bytes());
    }

    fn stop<T>(&mut self, text: &str) -> Result<T, Stop> {
        self.say(text);
        Err(Stop)
    }
}

/// The end of the part of a file that is to be kept.
struct Ending {
    end: u64,
    is_at_timestamp: bool,
}

/// Why a command was not read to its end.
enum CommandEnd {
    /// The error in the line or argument at `looked_at`.
    Wrong(String),
    /// The file ends where a header should begin.
    Missing,
}

/// A file's text, read line by line or skipped.
struct Text {
    reader: BufReader<File>,
    /// Offset of the next byte in the file.
    position: u64,
}

/// What is kept of an argument that was skipped.
struct Argument {
    read: u64,
    first: [u8; 6],
    last: [u8; 2],
}

impl Argument {
    /// The argument as a command's name, up to a NUL; cut to six bytes, enough to recognize MULTI and EXEC.
    fn name(&self, len: u64) -> &[u8] {
        let name = &self.first[..self.first.len().min(len as usize)];
        name.split(|byte| *byte == 0).next().unwrap_or_default()
    }
}

impl Text {
    fn new(file: File) -> Text {
        Text { reader: BufReader::new(file), position: 0 }
    }

    fn peek(&mut self) -> io::Result<Option<u8>> {
        Ok(self.reader.fill_buf()?.first().copied())
    }

    /// Reads up to and including the next line feed, but at most `max` bytes. Returns how many; 0 at the end of the file.
    fn line(&mut self, max: usize, line: &mut Vec<u8>) -> io::Result<usize> {
        line.clear();
        let len = self.reader.by_ref().take(max as u64).read_until(b'\n', line)?;
        self.position += len as u64;
        Ok(len)
    }

    /// Skips `len` bytes, or as many as there are.
    fn argument(&mut self, len: u64) -> Argument {
        let mut argument = Argument { read: 0, first: [0; 6], last: [0; 2] };
        while argument.read < len {
            let Ok(available) = self.reader.fill_buf() else { break };
            let window = &available[..available.len().min(usize::try_from(len - argument.read).unwrap_or(usize::MAX))];
            if window.is_empty() {
                break;
            }
            for (target, byte) in argument.first.iter_mut().skip(argument.read as usize).zip(window) {
                *target = *byte;
            }
            for &byte in &window[window.len().saturating_sub(2)..] {
                argument.last = [argument.last[1], byte];
            }
            let taken = window.len();
            argument.read += taken as u64;
            self.reader.consume(taken);
        }
        self.position += argument.read;
        argument
    }
}

/// The directory of a path, as dirname(3) gives it.
fn directory_of(path: &Path) -> OsString {
    let trimmed = |mut bytes: &[u8]| {
        while let [rest @ .., b'/'] = bytes {
            bytes = rest;
        }
        bytes.len()
    };
    let bytes = path.as_os_str().as_bytes();
    let bytes = &bytes[..trimmed(bytes)];
    match bytes.iter().rposition(|byte| *byte == b'/') {
        None if bytes.is_empty() && path.has_root() => OsString::from("/"),
        None => OsString::from("."),
        Some(slash) => match trimmed(&bytes[..slash]) {
            0 => OsString::from("/"),
            len => OsStr::from_bytes(&bytes[..len]).to_owned(),
        },
    }
}

fn cut(text: &str, max: usize) -> &str {
    &text[..text.floor_char_boundary(max)]
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    struct TestFolder {
        directory: tempfile::TempDir,
    }

    impl TestFolder {
        fn new() -> TestFolder {
            TestFolder { directory: tempfile::tempdir().expect("a temporary directory") }
        }

        fn path(&self, name: &str) -> String {
            self.directory.path().join(name).to_str().expect("text").to_owned()
        }

        fn write(&self, name: &str, bytes: &[u8]) -> String {
            std::fs::write(self.path(name), bytes).expect("written");
            self.path(name)
        }

        /// The exit code and the output, without the directory.
        fn check(&self, arguments: &[&str], answer: &str, preamble_check: PreambleCheck) -> (u8, String) {
            let arguments: Vec<OsString> = arguments.iter().map(OsString::from).collect();
            let mut out = Vec::new();
            let code = run(OsStr::new("check"), &arguments, &mut answer.as_bytes(), &mut out, preamble_check);
            let directory = format!("{}/", self.directory.path().display());
            (code, String::from_utf8_lossy(&out).replace(&directory, ""))
        }
    }

    fn sane_after_nine(_: &str, _: &mut File, out: &mut dyn Write) -> Option<u64> {
        out.write_all(b"[rdb]\n").expect("written");
        Some(9)
    }

    fn damaged(_: &str, _: &mut File, _: &mut dyn Write) -> Option<u64> {
        None
    }

    const PING: &[u8] = b"*1\r\n$4\r\nPING\r\n";

    #[test]
    fn a_tail_is_cut_after_a_yes() {
        let folder = TestFolder::new();
        let path = folder.write("a", &[PING, b"*1\r\n$4\r\nPI"].concat());
        let analysis = "Start checking Old-Style AOF\n0x              16: Expected to read 6 bytes, got 2 bytes\n\
                        AOF analyzed: filename=a, size=24, ok_up_to=14, ok_up_to_line=6, diff=10\n";
        let question =
            format!("{analysis}This will shrink the AOF a from 24 bytes, with 10 bytes, to 14 bytes\nContinue? [y/N]: ");
        let (code, out) = folder.check(&[&path], "", damaged);
        assert_eq!((code, out), (1, format!("{analysis}AOF a is not valid. Use the --fix option to try fixing it.\n")));
        for answer in ["", "\n", "n\n", "z"] {
            assert_eq!(folder.check(&["--fix", &path], answer, damaged), (1, format!("{question}Aborting...\n")));
        }
        let fixed = folder.check(&["--fix", &path], "Y", damaged);
        assert_eq!(fixed, (0, format!("{question}Successfully truncated AOF a\n")));
        assert_eq!(std::fs::read(&path).expect("read"), PING);
    }

    #[test]
    fn the_rdb_part_is_another_s() {
        let folder = TestFolder::new();
        let base = folder.write("b", b"REDIS0011");
        let tail = folder.write("t", &[b"REDIS0011", PING].concat());
        let manifest = folder.write("m", b"file b seq 1 type b\nfile i seq 1 type i\n");
        folder.write("i", PING);
        let (code, out) = folder.check(&[&tail], "", sane_after_nine);
        let expected = "Start checking Old-Style AOF\n[rdb]\nRDB preamble is OK, proceeding with AOF tail...\n\
                        AOF analyzed: filename=t, size=23, ok_up_to=23, ok_up_to_line=4, diff=0\nAOF t is valid\n";
        assert_eq!((code, out.as_str()), (0, expected));
        let (code, out) = folder.check(&[&base], "", damaged);
        assert_eq!((code, out.as_str()), (1, "Start checking Old-Style AOF\nRDB preamble of AOF file is not sane, aborting.\n"));
        assert_eq!(folder.check(&[&manifest], "", damaged).0, 1);
        assert_eq!(folder.check(&[&manifest], "", sane_after_nine).0, 0);
    }

    #[test]
    fn directories_are_those_of_dirname() {
        let cases = [
            ("m", "."),
            ("a/m", "a"),
            ("a//m", "a"),
            ("/m", "/"),
            ("//m", "/"),
            ("a/m//", "a"),
            ("//", "/"),
            ("", "."),
            ("./m", "."),
        ];
        for (path, expected) in cases {
            assert_eq!(directory_of(Path::new(path)), expected, "{path}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn any_file_gets_a_verdict(pieces in proptest::collection::vec(proptest::sample::select(&[
            "*1\r\n", "*2\r\n", "$4\r\n", "PING\r\n", "*1\r\n$5\r\nMULTI\r\n", "*1\r\n$4\r\nexec\r\n", "#TS:5\r\n", "#TS:", "$-1\r\n", "\0",
            "file a seq 1 type i\n", "REDIS", "\u{ff}", "$9223372036854775807\r\n", "*9999999999\r\n",
        ][..]), 0..20), switch in 0usize..3) {
            let folder = TestFolder::new();
            let path = folder.write("a", pieces.concat().as_bytes());
            let arguments = [vec!["--fix", &path], vec![&path], vec!["--truncate-to-timestamp", "4", &path]];
            let (code, out) = folder.check(&arguments[switch], "y", sane_after_nine);
            prop_assert!(code <= 1 && out.starts_with("Start checking"));
        }
    }
}
