//! The bytes of an RDB file, which may be under [Valkey's streaming compression](kvshard::codec::envelope).

use kvshard::codec::envelope::{self, Decompressor, EnvelopeError, Payload};
use kvshard::codec::rdb::file::{Checksum, Event, FileReader};
use std::fs::File;
use std::io::BufReader;
use std::io::{self, BufRead};
use std::path::Path;

/// The name of the field by which a snapshot says that its node has had an append-only file too.
pub(crate) const BESIDE_LOG: &[u8] = b"kvcore-beside-aof";

/// The names and values of the fields before a file's first key. Errors are ignored here; loading reports them.
pub(crate) fn header_fields(path: &Path) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut fields = Vec::new();
    let Ok(file) = File::open(path) else { return fields };
    let mut reader = FileReader::new(Checksum::Off);
    let mut input = RdbInput::new(BufReader::new(file));
    let chunk = &mut input.next().unwrap_or_default();
    while let Ok(Some(Event::Aux { name, value })) = reader.next(chunk) {
        fields.push((name.to_vec(), value.to_vec()));
    }
    fields
}

/// Whether a file that begins with these bytes, at least six, is an RDB or begins with one.
pub(crate) fn begins_with_rdb(start: &[u8]) -> bool {
    [&b"REDIS"[..], b"VALKEY", envelope::MAGIC].iter().any(|magic| start.starts_with(magic))
}

pub(crate) struct RdbInput<R> {
    file: R,
    /// `None`: the file is not compressed.
    decompressor: Option<Decompressor>,
    chunk: Vec<u8>,
    /// Bytes taken from the file.
    taken: u64,
}

impl<R: BufRead> RdbInput<R> {
    pub(crate) fn new(mut file: R) -> Self {
        let is_compressed = buffered(&mut file).starts_with(envelope::MAGIC);
        RdbInput { file, decompressor: is_compressed.then(|| Decompressor::new(Payload::Rdb)), chunk: Vec::new(), taken: 0 }
    }

    /// How many bytes of a compressed file have been read; `None` for any other file.
    pub(crate) fn compressed_bytes(&self) -> Option<u64> {
        self.decompressor.as_ref().map(|_| self.taken)
    }

    /// The next bytes; empty at the end of the file, or of its envelope.
    pub(crate) fn next(&mut self) -> Result<&[u8], EnvelopeError> {
        self.chunk.clear();
        loop {
            let offered = buffered(&mut self.file);
            let mut rest = offered;
            match &mut self.decompressor {
                Some(decompressor) => decompressor.advance(&mut rest, &mut self.chunk)?,
                None => self.chunk.extend_from_slice(std::mem::take(&mut rest)),
            }
            let len = offered.len() - rest.len();
            self.file.consume(len);
            self.taken += len as u64;
            if !self.chunk.is_empty() || self.decompressor.as_ref().is_none_or(Decompressor::has_ended) {
                return Ok(&self.chunk);
            }
            if len == 0 {
                return Err(EnvelopeError::Truncated);
            }
        }
    }
}

/// A read error counts as the end of the file, as in Redis.
fn buffered(file: &mut impl BufRead) -> &[u8] {
    while file.fill_buf().is_err_and(|error| error.kind() == io::ErrorKind::Interrupted) {}
    file.fill_buf().unwrap_or_default()
}
