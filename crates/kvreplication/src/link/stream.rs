//! The buffer for bytes from the primary, and how lines, data sets and the stream's commands are read from it.
//!
//! ```text
//!       fetched, and in the node's own stream  fetched      not fetched
//!      ├──────────────────────────────────┼──────────────┼──────────────┤
//!    start                              taken           at
//!                                           ▲ boundary: the last offset that is not between MULTI and EXEC
//! ```

use super::compressed::CompressedStream;
use super::{Link, Output, State};
use crate::history::Offset;
use kvprotocol::{Args, Limits, Parsed, Parser};
use kvshard::codec::envelope::{self, EnvelopeError};
use std::ops::Range;

/// Minimum number of consumed bytes at the buffer's start before the buffer is compacted.
const MOVED_BYTES: usize = 64 << 10;
/// Maximum capacity that an empty buffer keeps.
const KEPT_BYTES_MAX: usize = 1 << 20;
/// Decompression pauses while this many fetched bytes have not been appended to the node's own stream.
const UNTAKEN_BYTES_MAX: usize = 1 << 20;
const ROUND_BYTES_MAX: usize = 24;

#[derive(Debug, Default)]
pub(super) struct Stream {
    bytes: Vec<u8>,
    /// Index in `bytes` up to which commands were fetched.
    at: usize,
    /// Index up to which `bytes` were appended to the node's own stream.
    taken: usize,
    /// The end of the last command that was fetched, or of the last MULTI … EXEC.
    boundary: usize,
    /// MULTI was fetched, and its EXEC was not.
    in_block: bool,
    /// The database selected so far inside the open MULTI. It becomes the stream's database only at EXEC, because after a lost
    /// connection the link resumes before the MULTI.
    block_db: u32,
    parser: Parser,
    form: StreamForm,
}

/// How the primary sends its commands on this connection.
#[derive(Debug, Default)]
enum StreamForm {
    /// The stream's first byte has not come yet.
    #[default]
    Unknown,
    Plain,
    /// `Stream::bytes` has what was decompressed so far.
    Compressed(CompressedStream),
}

/// A line is longer than allowed.
#[derive(Debug)]
pub(super) struct NoLine;

impl Stream {
    pub(crate) fn clear(&mut self) {
        *self = Stream { bytes: std::mem::take(&mut self.bytes), ..Stream::default() };
        self.bytes.clear();
        self.bytes.shrink_to(KEPT_BYTES_MAX);
    }

    pub(crate) fn receive(&mut self, bytes: &[u8]) {
        match &mut self.form {
            StreamForm::Compressed(compressed) => compressed.receive(bytes),
            StreamForm::Unknown | StreamForm::Plain => self.bytes.extend_from_slice(bytes),
        }
    }

    /// Whether more can be decompressed from the bytes that were received.
    pub(crate) fn has_compressed_bytes(&self) -> bool {
        matches!(&self.form, StreamForm::Compressed(compressed) if !compressed.is_drained())
    }

    /// Finds out from the stream's first byte whether it is compressed. No command begins with the first byte of a compression
    /// envelope.
    #[cold]
    fn find_form(&mut self) {
        self.form = match self.waiting().first() {
            None => StreamForm::Unknown,
            Some(&first) if first == envelope::MAGIC[0] => {
                StreamForm::Compressed(CompressedStream::new(self.bytes.split_off(self.at)))
            }
            Some(_) => StreamForm::Plain,
        };
    }

    /// Adds a block of a compressed stream to the waiting bytes. False: there is none now.
    fn decompress(&mut self) -> Result<bool, EnvelopeError> {
        match &mut self.form {
            StreamForm::Compressed(compressed) if self.boundary - self.taken < UNTAKEN_BYTES_MAX => {
                compressed.advance(&mut self.bytes)
            }
            _ => Ok(false),
        }
    }

    pub(crate) fn waiting(&self) -> &[u8] {
        self.bytes.get(self.at..).unwrap_or_default()
    }

    /// The next line without its end; `None`: its end was not received yet.
    pub(crate) fn line(&mut self, bytes_max: usize) -> Result<Option<Vec<u8>>, NoLine> {
        let waiting = self.waiting();
        match memchr::memchr(b'\n', waiting) {
            Some(end) if end <= bytes_max => {
                let line = waiting[..end].strip_suffix(b"\r").unwrap_or(&waiting[..end]).to_vec();
                self.use_up(end + 1);
                Ok(Some(line))
            }
            None if waiting.len() <= bytes_max => Ok(None),
            _ => Err(NoLine),
        }
    }

    /// Removes `:<round>`, which a leader sends between two commands. It is no part of the stream, so reads do not move the offset.
    fn take_round(&mut self) -> Result<Option<u64>, NoLine> {
        let waiting = self.waiting();
        let Some(end) = memchr::memchr(b'\n', waiting) else {
            return if waiting.len() < ROUND_BYTES_MAX { Ok(None) } else { Err(NoLine) };
        };
        let round = kvshard::number::parse_u64(waiting[1..end].trim_ascii_end()).ok_or(NoLine)?;
        self.bytes.drain(self.at..=self.at + end);
        Ok(Some(round))
    }

    /// The next bytes, at most `bytes_max`.
    pub(crate) fn take(&mut self, bytes_max: usize) -> Vec<u8> {
        let waiting = self.waiting();
        let taken = waiting[..waiting.len().min(bytes_max)].to_vec();
        self.use_up(taken.len());
        taken
    }

    /// Consumes bytes that are not part of the replication stream.
    fn use_up(&mut self, bytes: usize) {
        self.at += bytes;
        (self.taken, self.boundary) = (self.at, self.at);
        self.compact();
    }

    /// Frees the memory of used bytes, now and then.
    fn compact(&mut self) {
        if self.taken == self.bytes.len() {
            self.bytes.clear();
            self.bytes.shrink_to(KEPT_BYTES_MAX);
        } else if self.taken >= MOVED_BYTES.max(self.bytes.len() / 2) {
            self.bytes.drain(..self.taken);
        } else {
            return;
        }
        self.at -= self.taken;
        self.boundary -= self.taken;
        self.taken = 0;
    }

    /// Drops an incomplete command or MULTI at the end, when the connection is lost. True: commands of a MULTI were fetched already.
    pub(crate) fn drop_unfinished(&mut self) -> bool {
        let in_block = self.in_block;
        self.bytes.truncate(self.boundary);
        self.at = self.boundary;
        self.in_block = false;
        self.parser.reset();
        in_block
    }
}

/// A command of the stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fetched {
    pub kind: Kind,
    /// The database that is selected after this command.
    pub db: u32,
    /// The stream offset after this command.
    pub end: Offset,
}

/// How the shards treat a command of the stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// To be executed, or queued if MULTI precedes it.
    Command,
    Multi,
    Exec,
    Discard,
    /// The link has dealt with it (PING, REPLCONF, SELECT): nothing to be executed.
    Own,
}

impl Link {
    /// Fetches the next command of the stream, if it was fully received. `args` then holds the positions of its arguments in the
    /// returned range of [`Link::buffer`]. After `None`, call [`Link::take_stream`].
    pub fn fetch(&mut self, args: &mut Args, out: &mut Vec<Output>) -> Option<(Fetched, Range<usize>)> {
        if !matches!(self.state, State::Connected) || self.corruption.is_some() {
            return None;
        }
        if matches!(self.stream.form, StreamForm::Unknown) {
            self.stream.find_form();
        }
        loop {
            if let Some(fetched) = self.fetch_waiting(args, out) {
                return Some(fetched);
            }
            match self.stream.decompress() {
                Ok(true) if self.corruption.is_none() => {}
                Ok(_) => return None,
                Err(error) => {
                    self.corruption = Some(format!("Protocol error ({error}) from master"));
                    return None;
                }
            }
        }
    }

    #[inline]
    fn fetch_waiting(&mut self, args: &mut Args, out: &mut Vec<Output>) -> Option<(Fetched, Range<usize>)> {
        let mut position = self.position?;
        while self.membership.sent.is_some() && self.stream.waiting().first() == Some(&b':') {
            match self.stream.take_round() {
                Ok(round) => self.membership.round = round?,
                Err(NoLine) => {
                    self.corruption = Some("Protocol error (invalid round) from master".to_owned());
                    return None;
                }
            }
        }
        let (from, before) = (self.stream.at, position.offset.plus((self.stream.at - self.stream.boundary) as u64));
        let input = self.stream.bytes.get(from..).unwrap_or_default();
        let consumed = match self.stream.parser.parse(input, &Limits::new(u64::MAX, u64::MAX, true), args) {
            Parsed::Incomplete { .. } => return None,
            Parsed::Command { .. } if args.is_inline() => {
                let what = "Receiving inline protocol from master, master stream corruption?";
                let done = "Closing the master connection and discarding the cached master.";
                self.corruption = Some(format!("WARNING: {what} {done}"));
                return None;
            }
            Parsed::Fatal(error) => {
                self.corruption = Some(format!("Protocol error ({}) from master", error.text()));
                return None;
            }
            Parsed::Empty { consumed } => {
                // The parser may have left arguments of an earlier command there.
                *args = Args::new();
                consumed
            }
            Parsed::Command { consumed } => consumed,
        };
        let mut db = if self.stream.in_block { self.stream.block_db } else { position.db };
        let (kind, end) = (self.understand(&mut db, before, args, from, out), before.plus(consumed as u64));
        self.stream.at = from + consumed;
        if self.stream.in_block {
            self.stream.block_db = db;
        } else {
            (position.offset, position.db) = (end, db);
            self.stream.boundary = self.stream.at;
        }
        self.position = Some(position);
        Some((Fetched { kind, db, end }, from..from + consumed))
    }

    /// The received bytes. They stay in place until [`Link::take_stream`].
    pub fn buffer(&self) -> &[u8] {
        &self.stream.bytes
    }

    /// Applies a command's effect on the link itself and returns its kind. `db`: the database selected so far, which SELECT
    /// changes.
    fn understand(&mut self, db: &mut u32, before: Offset, args: &Args, from: usize, out: &mut Vec<Output>) -> Kind {
        let input = self.stream.bytes.get(from..).unwrap_or_default();
        let Some(name) = (!args.is_empty()).then(|| args.get(input, 0)) else { return Kind::Own };
        let is = |known: &str| name.eq_ignore_ascii_case(known.as_bytes());
        // Looking at the first letter saves the comparisons for most commands.
        match name.first().map(u8::to_ascii_lowercase) {
            Some(b'm') if is("multi") => {
                self.stream.in_block = true;
                Kind::Multi
            }
            Some(b'e') if is("exec") => {
                self.stream.in_block = false;
                Kind::Exec
            }
            Some(b'd') if is("discard") => {
                self.stream.in_block = false;
                *db = self.position.map_or(0, |position| position.db);
                Kind::Discard
            }
            Some(b'p') if is("ping") => Kind::Own,
            Some(b's') if is("select") && args.len() == 2 => {
                let selected = std::str::from_utf8(args.get(input, 1)).ok().and_then(|text| text.parse().ok());
                *db = selected.unwrap_or(*db);
                Kind::Own
            }
            Some(b'r') if is("replconf") => {
                if args.len() >= 2 && args.get(input, 1).eq_ignore_ascii_case(b"getack") {
                    // As in Redis, the offset acknowledged is that before GETACK itself.
                    (self.ack_wanted, self.disk_ack_wanted) = (Some(before), Some(before));
                    if self.applied >= before {
                        self.ack(out);
                    }
                }
                Kind::Own
            }
            _ => Kind::Command,
        }
    }

    /// Gives `take` the bytes of the commands fetched since the last call, exactly as received, for the node's own stream. A MULTI is held back
    /// until its EXEC is fetched.
    pub fn take_stream(&mut self, take: impl FnOnce(&[u8])) {
        let stream = &mut self.stream;
        if stream.boundary > stream.taken {
            take(stream.bytes.get(stream.taken..stream.boundary).unwrap_or_default());
            stream.taken = stream.boundary;
            stream.compact();
        }
    }

    /// The offset up to which bytes were received (`slave_read_repl_offset`).
    pub(super) fn read_offset(&self) -> Option<Offset> {
        let read = if matches!(self.state, State::Connected) { self.stream.bytes.len() - self.stream.boundary } else { 0 };
        self.position.map(|position| position.offset.plus(read as u64))
    }
}
