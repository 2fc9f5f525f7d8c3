//! The format of a recording, which `docs/replay-reference.md` describes for users.
//!
//! ```text
//! file    "kvcore-traffic 1\n", block…
//! block   u32 length, a Zstandard frame of that length with its size and checksum; it holds whole entries
//! entry   1 words                  the source
//!         2 words                  a command that prepares a server
//!         3 u64 at_us, u64 unix_us, u16 client, u32 database, u8 flags, words, u32 count, words…
//!         4 u16 client             the number is free for another connection
//!         5                        the end
//! words   u32 count, and for each word u32 length, bytes
//! ```
//!
//! Numbers are little-endian. Writer and reader hold one block at a time. A file that is cut short is read up to its last whole block.

use super::command::{Command, Words};
use crate::Trouble;
use bytes::{Buf, BufMut, Bytes};
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use zstd_safe::{CCtx, CParameter, DCtx};

const MAGIC: &str = "kvcore-traffic ";
const VERSION: &str = "1";
/// A block ends with the entry that fills it. It is small, as a replay reads it between the replies that it times.
const BLOCK_BYTES: usize = 64 << 10;
/// No block is longer, compressed or not. It has room for the longest value of Redis.
const BLOCK_BYTES_MAX: usize = 1 << 30;

const SOURCE: u8 = 1;
const SETUP: u8 = 2;
const COMMAND: u8 = 3;
const CLOSE: u8 = 4;
const END: u8 = 5;
const PIPELINED: u8 = 1;
const RESP3: u8 = 2;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Entry {
    /// The server's make and version, then names and values of its settings.
    Source(Words),
    /// A command that loads a script or a library which the server had before the recording.
    Setup(Words),
    Command(Command),
    Close(u16),
    End,
}

pub(super) struct Writer {
    file: File,
    block: Vec<u8>,
    compressor: CCtx<'static>,
    written_bytes: u64,
}

impl Writer {
    pub(super) fn new(mut file: File) -> io::Result<Writer> {
        let head = format!("{MAGIC}{VERSION}\n");
        write_to(&mut file, head.as_bytes())?;
        let mut compressor = CCtx::create();
        for parameter in [CParameter::CompressionLevel(1), CParameter::ChecksumFlag(true)] {
            compressor.set_parameter(parameter).expect("the parameter is valid");
        }
        Ok(Writer { file, block: Vec::new(), compressor, written_bytes: head.len() as u64 })
    }

    pub(super) fn write(&mut self, entry: &Entry) -> io::Result<()> {
        let before = self.block.len();
        encode(entry, &mut self.block);
        if zstd_safe::compress_bound(self.block.len()) > BLOCK_BYTES_MAX {
            self.block.truncate(before);
            return Err(io::Error::other("a command is longer than 1 GiB"));
        }
        if self.block.len() >= BLOCK_BYTES { self.flush() } else { Ok(()) }
    }

    /// Ends the block.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        let block = std::mem::take(&mut self.block);
        if block.is_empty() {
            return Ok(());
        }
        let mut frame = Vec::with_capacity(zstd_safe::compress_bound(block.len()));
        self.compressor.compress2(&mut frame, &block).expect("the frame has room for any input");
        write_to(&mut self.file, &(frame.len() as u32).to_le_bytes())?;
        write_to(&mut self.file, &frame)?;
        self.written_bytes += 4 + frame.len() as u64;
        Ok(())
    }

    pub(super) fn written_bytes(&self) -> u64 {
        self.written_bytes
    }
}

fn write_to(file: &mut File, bytes: &[u8]) -> io::Result<()> {
    file.write_all(bytes).map_err(|error| io::Error::new(error.kind(), format!("the file cannot be written: {error}")))
}

pub(super) struct Reader {
    path: PathBuf,
    file: BufReader<File>,
    decompressor: DCtx<'static>,
    /// The entries of the current block that have not been read.
    block: Bytes,
    /// Where that block begins in the file, and where the next one does.
    offset: u64,
    next_offset: u64,
}

impl Reader {
    pub(super) fn open(path: &Path) -> Result<Reader, Trouble> {
        let fault = |error: io::Error| format!("{}: {error}", path.display());
        if !path.metadata().map_err(fault)?.is_file() {
            return Err(format!("{} is no regular file", path.display()));
        }
        let mut file = BufReader::new(File::open(path).map_err(fault)?);
        let mut head = Vec::new();
        (&mut file).take(32).read_until(b'\n', &mut head).map_err(fault)?;
        let why = match head.strip_prefix(MAGIC.as_bytes()).and_then(|rest| rest.strip_suffix(b"\n")) {
            Some(version) if version == VERSION.as_bytes() => {
                let offset = head.len() as u64;
                let decompressor = DCtx::create();
                return Ok(Reader {
                    path: path.to_owned(),
                    file,
                    decompressor,
                    block: Bytes::new(),
                    offset,
                    next_offset: offset,
                });
            }
            Some(version) => format!("has format {}, and this release reads only format {VERSION}", version.escape_ascii()),
            None if head.is_empty() => "is empty".to_owned(),
            None if head.starts_with(b"REDIS") || head.starts_with(b"VALKEY") => {
                "is a snapshot, which belongs after --data".to_owned()
            }
            None => "is no recording of kvcore --record".to_owned(),
        };
        Err(format!("{} {why}", path.display()))
    }

    /// `None`: the file has no further whole block.
    pub(super) fn next_entry(&mut self) -> Result<Option<Entry>, Trouble> {
        while self.block.is_empty() {
            if !self.read_block()? {
                return Ok(None);
            }
        }
        decode(&mut self.block).map(Some).ok_or_else(|| self.damage("an entry is malformed"))
    }

    fn read_block(&mut self) -> Result<bool, Trouble> {
        self.offset = self.next_offset;
        let Ok(length) = self.read(4)?.as_slice().try_get_u32_le() else { return Ok(false) };
        let length = length as usize;
        if length > BLOCK_BYTES_MAX {
            return Err(self.damage("its length is impossible"));
        }
        let frame = self.read(length)?;
        if frame.len() < length {
            let is_whole = zstd_safe::find_frame_compressed_size(&frame).is_ok();
            return if is_whole { Err(self.damage("its length is wrong")) } else { Ok(false) };
        }
        let size = zstd_safe::get_frame_content_size(&frame).ok().flatten().filter(|size| *size <= BLOCK_BYTES_MAX as u64);
        let mut block = Vec::with_capacity(size.ok_or_else(|| self.damage("it is no Zstandard frame"))? as usize);
        let decompressed = self.decompressor.decompress(&mut block, &frame);
        decompressed.map_err(|code| self.damage(zstd_safe::get_error_name(code)))?;
        self.block = block.into();
        self.next_offset += 4 + length as u64;
        Ok(true)
    }

    /// Fewer bytes at the end of the file.
    fn read(&mut self, length: usize) -> Result<Vec<u8>, Trouble> {
        let mut bytes = Vec::new();
        let read = (&mut self.file).take(length as u64).read_to_end(&mut bytes);
        read.map(|_| bytes).map_err(|error| format!("{}: {error}", self.path.display()))
    }

    fn damage(&self, why: &str) -> Trouble {
        format!("{} is damaged in the block at byte {}: {why}", self.path.display(), self.offset)
    }
}

fn encode(entry: &Entry, out: &mut Vec<u8>) {
    match entry {
        Entry::Source(words) => {
            out.push(SOURCE);
            put_words(words, out);
        }
        Entry::Setup(words) => {
            out.push(SETUP);
            put_words(words, out);
        }
        Entry::Command(command) => {
            out.push(COMMAND);
            out.put_u64_le(command.at_us);
            out.put_u64_le(command.unix_us);
            out.put_u16_le(command.client);
            out.put_u32_le(command.database);
            out.push((u8::from(command.is_pipelined) * PIPELINED) | (u8::from(command.is_resp3) * RESP3));
            put_words(&command.words, out);
            out.put_u32_le(command.inner.len() as u32);
            for words in &command.inner {
                put_words(words, out);
            }
        }
        Entry::Close(client) => {
            out.push(CLOSE);
            out.put_u16_le(*client);
        }
        Entry::End => out.push(END),
    }
}

fn put_words(words: &Words, out: &mut Vec<u8>) {
    out.put_u32_le(words.len() as u32);
    for word in words {
        out.put_u32_le(word.len() as u32);
        out.extend_from_slice(word);
    }
}

fn decode(block: &mut Bytes) -> Option<Entry> {
    match block.try_get_u8().ok()? {
        SOURCE => take_words(block).map(Entry::Source),
        SETUP => take_words(block).map(Entry::Setup),
        COMMAND => {
            let at_us = block.try_get_u64_le().ok()?;
            let unix_us = block.try_get_u64_le().ok()?;
            let client = block.try_get_u16_le().ok()?;
            let database = block.try_get_u32_le().ok()?;
            let flags = block.try_get_u8().ok()?;
            let words = take_words(block)?;
            let inner = (0..block.try_get_u32_le().ok()?).map(|_| take_words(block)).collect::<Option<_>>()?;
            let is_pipelined = flags & PIPELINED != 0;
            let is_resp3 = flags & RESP3 != 0;
            Some(Entry::Command(Command { at_us, unix_us, client, database, is_pipelined, is_resp3, words, inner }))
        }
        CLOSE => block.try_get_u16_le().ok().map(Entry::Close),
        END => Some(Entry::End),
        _ => None,
    }
}

fn take_words(block: &mut Bytes) -> Option<Words> {
    let mut words = Vec::new();
    for _ in 0..block.try_get_u32_le().ok()? {
        let length = block.try_get_u32_le().ok()? as usize;
        words.push(block.get(..length)?.to_vec());
        block.advance(length);
    }
    (!words.is_empty()).then_some(words)
}

#[cfg(test)]
mod tests {
    use super::super::command::words_of;
    use super::*;

    fn read_all(path: &Path) -> Result<Vec<Entry>, Trouble> {
        let mut reader = Reader::open(path)?;
        std::iter::from_fn(|| reader.next_entry().transpose()).collect()
    }

    #[test]
    fn a_cut_or_a_changed_byte_never_gives_other_entries() {
        let words = vec![b"SET".to_vec(), (0..=255).collect(), Vec::new()];
        let inner = vec![words_of(&["GET", "a"])];
        let command = Command { at_us: 1, unix_us: 2, client: 3, database: 4, is_pipelined: true, is_resp3: false, words, inner };
        let source = Entry::Source(words_of(&["Redis 8.8.0"]));
        let entries = [source, Entry::Setup(words_of(&["a"])), Entry::Command(command), Entry::Close(3), Entry::End];
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut writer = Writer::new(file.reopen().unwrap()).unwrap();
        for entry in &entries {
            writer.write(entry).unwrap();
            writer.flush().unwrap();
        }
        assert_eq!(read_all(file.path()).unwrap(), entries);
        let whole = std::fs::read(file.path()).unwrap();
        for at in MAGIC.len() + 2..whole.len() {
            std::fs::write(file.path(), &whole[..at]).unwrap();
            assert!(entries[..4].starts_with(&read_all(file.path()).unwrap()), "cut at {at}");
            let mut changed = whole.clone();
            changed[at] ^= 0x21;
            std::fs::write(file.path(), changed).unwrap();
            assert!(read_all(file.path()).is_err_and(|why| why.contains("damaged")), "change at {at}");
        }
    }
}
