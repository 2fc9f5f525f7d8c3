//! Reading a file that comes in chunks.
//!
//! The caller passes a chunk and takes events until there are none, then passes the next chunk. Events borrow from the chunk.
//! Only a token that continues in the next chunk is copied, once, into a buffer that grows with the data received, not by the
//! length that the file claims. The [`Skipper`] remembers its position in such a token. The caller keeps that buffer short with
//! [`FileReader::finish_record`].

use super::super::decode::{decode_watched, decode_with_template};
use super::super::module::ModuleAux;
use super::super::read::Supply;
use super::super::stream::{StreamNodes, decode_stream};
use super::super::template::Template;
use super::super::{
    CodecError, Decoded, Dialect, ListGrown, Reader, VALKEY_VERSION, ValueLimits, is_named_hash, kind, unsupported,
};
use super::continued::{Continued, MoreBytes};
use super::skip::{Skipper, TokenSize, form, short_record};
use super::writer::{Access, attributes};
use super::{CHECKSUM_BYTES, CHECKSUM_SINCE, Cause, Checksum, FileError, HEADER_BYTES, MAGIC, Reading, VALKEY_MAGIC, opcode};
use crate::codec::crc64::crc64;
use crate::keyspace::OwnedEntry;
use crate::value::Object;
use crate::value::stream::Log;
use kvguard::{Work, contain};
use std::borrow::Cow;
use std::sync::Arc;

/// The checksum is computed in steps of this many bytes, which are still in the cache.
const CHECKSUM_STRIDE: usize = 48 << 10;
/// At least this many bytes are copied for a token that continues in the next chunk. Bytes behind the token are read again from
/// the chunk.
const GATHER_MIN: usize = 4096;
/// A buffer larger than this is freed after its token.
const GATHERED_KEPT_MAX: usize = 1 << 20;
/// Bytes at the beginning of a value that tell its module or its template.
const MODULE_ID_BYTES: usize = 9;

/// An error inside the reader. Boxed, so that results without an error are small.
type Fault = Box<FileError>;

/// A part of a file.
#[derive(Debug)]
pub enum Event<'a> {
    Aux {
        name: Cow<'a, [u8]>,
        value: Cow<'a, [u8]>,
    },
    SelectDb(u64),
    ResizeDb {
        keys: u64,
        expiring: u64,
    },
    Key(Record<'a>),
    /// The code of a function library.
    Function(Cow<'a, [u8]>),
    /// Data of a module.
    ModuleAux {
        module: String,
        aux: ModuleAux<'a>,
    },
    End(End),
}

/// The checksum's result at the end of the file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum End {
    ChecksumRight,
    ChecksumWrong {
        /// The checksum of the bytes read. The other field is the one in the file.
        computed: u64,
        claimed: u64,
    },
    /// The file was written without one.
    ChecksumDisabled,
    /// The file's version has no checksum, or the reader was told not to compute it.
    ChecksumUnknown,
}

/// A key with its value still encoded.
#[derive(Clone, Debug)]
pub struct Record<'a> {
    pub key: Cow<'a, [u8]>,
    pub expiry_ms: Option<i64>,
    pub access: Option<Access>,
    pub value_type: u8,
    dialect: Dialect,
    /// Modules have attached data to the key.
    has_metadata: bool,
    /// The field names of a hash that refers to them.
    template: Option<Arc<Template>>,
    /// The encoded value, without its type.
    pub value: &'a [u8],
    /// Where the value begins in the file.
    pub offset: u64,
    /// The bytes of type, key and value in the file.
    raw: &'a [u8],
    /// All of the value, if `value` is only its beginning. Can be decoded once.
    supply: Option<&'a dyn Supply>,
}

impl Record<'_> {
    /// Decodes the value. The error `Cause::Value(CodecError::Empty)` means that redis-server would skip the key.
    pub fn entry(&self, limits: &ValueLimits) -> Result<OwnedEntry, FileError> {
        self.entry_behind(Vec::new(), limits, &mut |_, _| {})
    }

    /// As [`Record::entry`], for a stream whose `earlier` entries were taken out of the record; see
    /// [`FileReader::take_stream_nodes`].
    pub fn entry_behind(&self, earlier: Vec<Log>, limits: &ValueLimits, grown: ListGrown<'_>) -> Result<OwnedEntry, FileError> {
        if let Some(what) = self.unsupported() {
            return Err(self.error(0, Cause::Unsupported(what)));
        }
        let mut reader = self.supply.map_or_else(|| Reader::new(self.value), Reader::supplied);
        let decoded = match &self.template {
            Some(template) => decode_with_template(self.value_type, template, &mut reader, limits),
            None if earlier.is_empty() => decode_watched(self.value_type, self.dialect, &mut reader, limits, grown),
            None => contain(Work::Decoder, || decode_stream(self.value_type, earlier, &mut reader, &limits.stream))
                .unwrap_or_else(|panicked| Err(panicked.into()))
                .map(|stream| Decoded::Object(Object::Stream(Box::new(stream)))),
        };
        let at = reader.position();
        match decoded {
            Ok(decoded) if at >= self.value.len() => Ok(decoded.into_entry(&self.key, self.expiry_ms)),
            Ok(_) => Err(self.error(at, Cause::Value(CodecError::Damaged("a value ends too early")))),
            Err(CodecError::Truncated) if self.supply.is_some() => Err(self.error(at, Cause::Incomplete)),
            Err(error) => Err(self.error(at, Cause::Value(error))),
        }
    }

    /// What the key is, if kvcore cannot hold it.
    #[inline]
    pub fn unsupported(&self) -> Option<String> {
        unsupported(self.value_type, self.value)
            .or_else(|| self.has_metadata.then(|| "a key with a module's metadata".to_owned()))
    }

    /// Appends the record to a batch for [`Records`].
    pub fn append_to(&self, batch: &mut Vec<u8>) {
        batch.extend_from_slice(&self.offset.to_le_bytes());
        batch.push(u8::from(self.dialect == Dialect::Valkey));
        attributes(self.expiry_ms, self.access, batch);
        match &self.template {
            None => batch.extend_from_slice(self.raw),
            Some(template) => {
                template.write_named(self.value_type, &self.raw[1..self.raw.len() - self.value.len()], self.value, batch)
            }
        }
    }

    /// An error at so many bytes into the value.
    pub fn error(&self, at: usize, cause: Cause) -> FileError {
        // A batch has the names of a template inside the value, so only its beginning is a position in the file.
        let at = if self.template.is_some() || is_named_hash(self.value_type) { 0 } else { at };
        FileError {
            value_type: Some(self.value_type),
            key: Some(self.key.to_vec()),
            ..FileError::new(self.offset + at as u64, Reading::Value, cause)
        }
    }
}

/// The records that [`Record::append_to`] put into a batch, in their order, with their offsets in the file.
pub struct Records<'a> {
    batch: &'a [u8],
    cutter: Cutter,
}

impl<'a> Records<'a> {
    pub fn new(batch: &'a [u8]) -> Self {
        Records { batch, cutter: Cutter::default() }
    }

    /// The records that have not been read, as a batch.
    pub fn rest(&self) -> &'a [u8] {
        self.batch
    }

    fn record(&mut self) -> Result<Record<'a>, FileError> {
        const DAMAGED: CodecError = CodecError::Damaged("damaged batch of records");
        let error = |cause| FileError::new(0, Reading::Type, cause);
        let (&[head @ .., is_valkey], mut rest) = self.batch.split_first_chunk::<9>().ok_or(error(Cause::Incomplete))?;
        self.cutter.dialect = if is_valkey == 0 { Dialect::Redis } else { Dialect::Valkey };
        loop {
            let TokenSize::Done(len) = self.cutter.cut(rest, 0).map_err(|fault| *fault)? else {
                return Err(error(Cause::Incomplete));
            };
            let (token, after) = rest.split_at(len);
            rest = after;
            if self.cutter.attribute(token) {
                continue;
            }
            self.batch = rest;
            return match self.cutter.event(token, 0)? {
                Some(Event::Key(record)) => Ok(Record { offset: u64::from_le_bytes(head), ..record }),
                _ => Err(error(Cause::Value(DAMAGED))),
            };
        }
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Result<Record<'a>, FileError>;

    /// After an error there are no more records.
    fn next(&mut self) -> Option<Self::Item> {
        if self.batch.is_empty() {
            return None;
        }
        let record = self.record();
        if record.is_err() {
            self.batch = &[];
        }
        Some(record)
    }
}

/// Finds the ends of tokens, and remembers expiry and access clock until their key follows.
#[derive(Default)]
struct Cutter {
    skipper: Skipper,
    dialect: Dialect,
    has_metadata: bool,
    /// Keys so far that the file protects from eviction.
    protected_keys: u64,
    /// The first byte of a token whose end was not found yet; `None` between tokens.
    inside: Option<u8>,
    expiry_ms: Option<i64>,
    idle_s: Option<u64>,
    frequency: Option<u8>,
    /// The type of the last key that began.
    value_type: Option<u8>,
}

impl Cutter {
    /// Finds the end of the token with which `input` begins. `offset` is the token's position in the file.
    #[inline]
    fn cut(&mut self, input: &[u8], offset: u64) -> Result<TokenSize, Fault> {
        let Some(&first) = input.first() else { return Ok(TokenSize::Need(1)) };
        if self.inside.is_none() {
            if let Some(len) = short_record(input) {
                self.value_type = Some(first);
                return Ok(TokenSize::Done(len));
            }
            let Some(form) = form(first, self.dialect) else { return Err(self.no_form(first, offset)) };
            self.skipper.begin(form);
            self.inside = Some(first);
            if first < opcode::NO_EVICTION {
                self.value_type = Some(first);
            }
        }
        match self.skipper.advance(input) {
            Ok(TokenSize::Done(len)) => {
                self.inside = None;
                Ok(TokenSize::Done(len))
            }
            Ok(need) => Ok(need),
            Err(what) => Err(Box::new(self.error(input, offset, Cause::Value(CodecError::Damaged(what))))),
        }
    }

    #[cold]
    fn no_form(&self, first: u8, offset: u64) -> Fault {
        let cause = match first {
            opcode::FUNCTION_BEFORE_RELEASE => Cause::FunctionBeforeRelease,
            opcode::INLINE_COMMAND if self.dialect == Dialect::Valkey => Cause::InlineCommand,
            _ => Cause::Value(CodecError::UnknownType(first)),
        };
        Box::new(FileError { value_type: self.value_type, ..FileError::new(offset + 1, Reading::Type, cause) })
    }

    /// An error at the position where the skipper stopped in the token `input`.
    #[cold]
    fn error(&self, input: &[u8], offset: u64, cause: Cause) -> FileError {
        let Some(first) = self.inside else {
            return FileError { value_type: self.value_type, ..FileError::new(offset, Reading::Type, cause) };
        };
        let key_end = self.skipper.key_end();
        let key = input.get(1..key_end).and_then(|raw| Reader::new(raw).string().ok());
        FileError {
            offset: offset + self.skipper.stopped_at() as u64,
            reading: reading(first, key_end > 0),
            cause,
            value_type: self.value_type,
            key: key.map(|key| key.into_bytes().into_owned()),
        }
    }

    /// Remembers a token with the expiry or the access clock of the next key; false for any other token.
    #[inline]
    fn attribute(&mut self, token: &[u8]) -> bool {
        let Some((&first, rest)) = token.split_first() else { return true };
        match first {
            opcode::EXPIRY_MS => self.expiry_ms = rest.first_chunk().map(|&at_ms| i64::from_le_bytes(at_ms)),
            opcode::EXPIRY_S => {
                self.expiry_ms = rest.first_chunk().map(|&at_s| i64::from(i32::from_le_bytes(at_s)) * 1000);
            }
            opcode::IDLE => self.idle_s = Reader::new(rest).length().ok(),
            opcode::FREQUENCY => self.frequency = rest.first().copied(),
            opcode::SLOT_INFO => {}
            opcode::NO_EVICTION => self.protected_keys += 1,
            opcode::KEY_METADATA => self.has_metadata = self.dialect == Dialect::Redis,
            _ => return false,
        }
        true
    }

    /// Remembers the hash template in `token`, which is at `offset` in the file.
    #[cold]
    fn define_template(&mut self, token: &[u8], offset: u64) -> Result<(), Fault> {
        let defined = self.skipper.templates().define(&token[1..]);
        defined.map_err(|error| Box::new(FileError::new(offset, Reading::Template, Cause::Value(error))))
    }

    /// Gives a hash the field names to which it refers.
    #[cold]
    fn resolve_template(&mut self, record: &mut Record<'_>) -> Result<(), FileError> {
        let template = self.skipper.templates().resolve(record.value_type, record.value, record.offset);
        record.template = Some(template.map_err(|error| record.error(0, Cause::Value(error)))?);
        Ok(())
    }

    /// The event for a whole token; `None` for the opcode of the end.
    fn event<'a>(&mut self, token: &'a [u8], offset: u64) -> Result<Option<Event<'a>>, FileError> {
        let Some(&first) = token.first() else { return Ok(None) };
        let mut reader = Reader::new(token);
        let value_type = self.value_type;
        let mut event = self.event_of(first, token, &mut reader, offset);
        if matches!(first, kind::HASH_TEMPLATE_LISTPACK | kind::HASH_TEMPLATE_ARRAY)
            && let Ok(Some(Event::Key(record))) = &mut event
        {
            self.resolve_template(record)?;
        }
        let at = offset + reader.position() as u64;
        event.map_err(|error| FileError { value_type, ..FileError::new(at, reading(first, false), Cause::Value(error)) })
    }

    fn event_of<'a>(
        &mut self,
        first: u8,
        token: &'a [u8],
        reader: &mut Reader<'a>,
        offset: u64,
    ) -> Result<Option<Event<'a>>, CodecError> {
        reader.byte()?;
        Ok(Some(match first {
            opcode::AUX => Event::Aux { name: reader.string()?.into_bytes(), value: reader.string()?.into_bytes() },
            opcode::SELECT_DB => Event::SelectDb(reader.length()?),
            opcode::RESIZE_DB => Event::ResizeDb { keys: reader.length()?, expiring: reader.length()? },
            opcode::FUNCTION => Event::Function(reader.string()?.into_bytes()),
            opcode::MODULE_AUX => {
                let aux = ModuleAux::read(reader)?;
                Event::ModuleAux { module: aux.name(), aux }
            }
            opcode::END => return Ok(None),
            value_type => {
                let key = match token.get(1) {
                    Some(&len @ 0..0x40) => {
                        reader.byte()?;
                        Cow::Borrowed(reader.bytes(len.into())?)
                    }
                    _ => reader.string()?.into_bytes(),
                };
                let value = &token[reader.position()..];
                // As in Redis, -1 stands for no expiry. A file has idle times or frequencies, never both.
                let expiry_ms = self.expiry_ms.take().filter(|at_ms| *at_ms != -1);
                let frequency = self.frequency.take().map(Access::Frequency);
                let access = self.idle_s.take().map(Access::IdleSeconds).or(frequency);
                let offset = offset + reader.position() as u64;
                self.value_type = None;
                let (dialect, has_metadata) = (self.dialect, std::mem::take(&mut self.has_metadata));
                Event::Key(Record {
                    key,
                    expiry_ms,
                    access,
                    value_type,
                    dialect,
                    has_metadata,
                    template: None,
                    value,
                    offset,
                    raw: token,
                    supply: None,
                })
            }
        }))
    }
}

/// What a token contains that begins with `first`, for error messages.
fn reading(first: u8, has_key: bool) -> Reading {
    match first {
        opcode::EXPIRY_MS | opcode::EXPIRY_S => Reading::Expiry,
        opcode::SELECT_DB | opcode::RESIZE_DB | opcode::SLOT_INFO => Reading::Length,
        opcode::AUX => Reading::Aux,
        opcode::MODULE_AUX => Reading::ModuleAux,
        opcode::FUNCTION => Reading::Function,
        opcode::HASH_TEMPLATE => Reading::Template,
        opcode::IDLE | opcode::FREQUENCY | opcode::KEY_METADATA | opcode::END => Reading::Type,
        _ if has_key => Reading::Value,
        _ => Reading::Key,
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Header,
    Body,
    Checksum,
    Done,
}

/// Where the bytes of a whole token are.
#[derive(Clone, Copy)]
enum TokenSource {
    Chunk { from: usize, to: usize },
    Gathered,
}

/// Reads one file.
pub struct FileReader {
    state: State,
    checksum: Checksum,
    crc: u64,
    version: u16,
    /// Position in the file of the next token.
    offset: u64,
    cutter: Cutter,
    /// How many bytes of the chunk have been read.
    at: usize,
    /// How many bytes of the chunk the checksum includes.
    summed: usize,
    /// The beginning of a token whose end was not received yet. With `is_used`: a token that was returned as an event.
    gathered: Vec<u8>,
    is_used: bool,
    /// The least number of bytes that the token in `gathered` has.
    need: usize,
}

impl FileReader {
    pub fn new(checksum: Checksum) -> Self {
        FileReader {
            state: State::Header,
            checksum,
            crc: 0,
            version: 0,
            offset: 0,
            cutter: Cutter::default(),
            at: 0,
            summed: 0,
            gathered: Vec::new(),
            is_used: false,
            need: 0,
        }
    }

    /// Bytes of the file up to the end of the last event.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// The file's version; 0 until the header was read.
    pub fn version(&self) -> u16 {
        self.version
    }

    /// How many keys so far the file protects from eviction (BLESS). Their records do not say so.
    pub fn protected_keys(&self) -> u64 {
        self.cutter.protected_keys
    }

    /// Bytes kept for a token whose end was not received yet.
    pub fn gathered_bytes(&self) -> usize {
        self.gathered.capacity()
    }

    /// The next event. Call it with the same chunk until it returns `None`, then with the bytes that follow; no more after
    /// an error or [`Event::End`].
    pub fn next<'a>(&'a mut self, chunk: &'a [u8]) -> Result<Option<Event<'a>>, FileError> {
        self.forget_used();
        let source = loop {
            let Some(source) = self.token(chunk).map_err(|fault| *fault)? else { return Ok(None) };
            if !self.take_in(source, chunk).map_err(|fault| *fault)? {
                break source;
            }
        };
        self.is_used = matches!(source, TokenSource::Gathered);
        let token = bytes_at(source, chunk, &self.gathered);
        let began = self.offset - token.len() as u64;
        if self.state == State::Done {
            return Ok(Some(Event::End(end_of(token, self.crc, self.checksum))));
        }
        self.cutter.event(token, began)
    }

    /// Call between chunks. If a partly received stream has at least `bytes_min` bytes buffered, removes and returns its complete
    /// nodes. The stream's [`Record`] will lack their entries.
    pub fn take_stream_nodes(&mut self, bytes_min: usize) -> Option<StreamNodes> {
        self.cutter.inside.filter(|_| self.gathered.len() >= bytes_min)?;
        let before = self.gathered.len();
        let nodes = StreamNodes::take(&mut self.gathered)?;
        self.offset += (before - self.gathered.len()) as u64;
        self.cutter.inside = None;
        // Restart the skipper. An error can be ignored here: it recurs with the next chunk.
        (self.need, self.cutter.inside) = match self.cutter.cut(&self.gathered, self.offset) {
            Ok(TokenSize::Need(need)) => (need, self.cutter.inside),
            _ => (0, None),
        };
        Some(nodes)
    }

    /// Call between chunks. Whether at least `bytes_min` bytes of a key's value are buffered, and its end has not come.
    pub fn has_long_record(&self, bytes_min: usize) -> bool {
        let key_end = self.cutter.skipper.key_end();
        // The template of this type is named inside a string, which is decoded at once anyway.
        let can_begin = self.cutter.inside.is_some_and(|first| first != kind::HASH_TEMPLATE_LISTPACK);
        can_begin && key_end > 0 && self.gathered.len() - key_end >= bytes_min.max(MODULE_ID_BYTES)
    }

    /// Passes such a record to `decode`, which must decode it once; that reads the rest of it from `more`. Also returns how many
    /// bytes at the end of the last chunk from `more` follow the record: they are the next chunk for [`FileReader::next`].
    pub fn finish_record<T>(
        &mut self,
        more: MoreBytes<'_>,
        decode: impl FnOnce(&Record<'_>) -> Result<T, FileError>,
    ) -> Result<(T, usize), FileError> {
        assert!(self.has_long_record(0));
        let beginning = std::mem::take(&mut self.gathered);
        self.cutter.inside = None;
        let Some(Event::Key(record)) = self.cutter.event(&beginning, self.offset)? else { unreachable!("the token has a key") };
        let mut received = beginning.len();
        let mut counted = |chunk: &mut Vec<u8>| {
            more(chunk);
            received += chunk.len();
        };
        let supply = Continued::new(record.value, &mut counted, (self.checksum == Checksum::On).then_some(self.crc));
        let decoded = decode(&Record { supply: Some(&supply), ..record })?;
        let (crc, unused) = supply.finish();
        self.crc = crc.unwrap_or(self.crc);
        self.offset += (received - unused) as u64;
        Ok((decoded, unused))
    }

    /// The bytes that follow the end of the RDB file in the same chunk: an append-only file after its preamble. To be called
    /// after [`Event::End`].
    pub fn rest<'c>(&self, chunk: &'c [u8]) -> &'c [u8] {
        chunk.get(self.at..).unwrap_or_default()
    }

    /// To be called when there are no more bytes. An error if the RDB file is not complete.
    pub fn finish(&self) -> Result<(), FileError> {
        let token = if self.is_used { &[] } else { &self.gathered[..] };
        let error = |reading, value_type| FileError { value_type, ..FileError::new(self.offset, reading, Cause::Incomplete) };
        match self.state {
            State::Done => Ok(()),
            State::Header => Err(error(Reading::Header, None)),
            State::Checksum => Err(error(Reading::Checksum, self.cutter.value_type)),
            State::Body => Err(self.cutter.error(token, self.offset, Cause::Incomplete)),
        }
    }

    /// Handles a whole token; false if the token is an event for the caller.
    #[inline]
    fn take_in(&mut self, source: TokenSource, chunk: &[u8]) -> Result<bool, Fault> {
        let token = bytes_at(source, chunk, &self.gathered);
        self.offset += token.len() as u64;
        match self.state {
            State::Header => {
                self.version = version(token)?;
                self.cutter.dialect = Dialect::of_version(self.version);
                self.state = State::Body;
            }
            State::Body if token == [opcode::END] => {
                self.sum(chunk);
                let has_checksum = self.version >= CHECKSUM_SINCE;
                self.state = if has_checksum { State::Checksum } else { State::Done };
                if !has_checksum {
                    return Ok(false);
                }
            }
            State::Body if token[0] == opcode::HASH_TEMPLATE && !self.cutter.dialect.is_valkey() => {
                self.cutter.define_template(token, self.offset - token.len() as u64)?;
            }
            State::Body => {
                if self.at - self.summed >= CHECKSUM_STRIDE {
                    self.sum(chunk);
                }
                if !self.cutter.attribute(bytes_at(source, chunk, &self.gathered)) {
                    return Ok(false);
                }
            }
            State::Checksum => {
                self.state = State::Done;
                return Ok(false);
            }
            State::Done => {}
        }
        self.forget(source);
        Ok(true)
    }

    /// The next whole token; `None` when the chunk is used up.
    #[inline]
    fn token(&mut self, chunk: &[u8]) -> Result<Option<TokenSource>, Fault> {
        if self.state == State::Done {
            return Ok(None);
        }
        if self.gathered.is_empty() {
            let rest = chunk.get(self.at..).unwrap_or_default();
            match self.cut(rest)? {
                TokenSize::Done(len) => {
                    let from = self.at;
                    self.at += len;
                    return Ok(Some(TokenSource::Chunk { from, to: self.at }));
                }
                TokenSize::Need(need) => self.need = need,
            }
            self.gathered.extend_from_slice(rest);
            self.at = chunk.len();
        }
        self.gather(chunk)
    }

    /// Continues a token that began in an earlier chunk.
    fn gather(&mut self, chunk: &[u8]) -> Result<Option<TokenSource>, Fault> {
        while let Some(rest) = chunk.get(self.at..).filter(|rest| !rest.is_empty()) {
            let missing = self.need.saturating_sub(self.gathered.len()).max(GATHER_MIN);
            let more = &rest[..rest.len().min(missing)];
            self.gathered.extend_from_slice(more);
            self.at += more.len();
            if self.gathered.len() < self.need {
                continue;
            }
            let gathered = std::mem::take(&mut self.gathered);
            let step = self.cut(&gathered);
            self.gathered = gathered;
            match step? {
                TokenSize::Need(need) => self.need = need,
                TokenSize::Done(len) => {
                    // Any excess bytes came from the last piece, as the token was incomplete before it.
                    self.at -= self.gathered.len() - len;
                    self.gathered.truncate(len);
                    return Ok(Some(TokenSource::Gathered));
                }
            }
        }
        if !matches!(self.state, State::Checksum | State::Done) {
            self.sum(chunk);
        }
        (self.at, self.summed) = (0, 0);
        Ok(None)
    }

    #[inline]
    fn cut(&mut self, input: &[u8]) -> Result<TokenSize, Fault> {
        let fixed = match self.state {
            State::Header => HEADER_BYTES,
            State::Checksum => CHECKSUM_BYTES,
            State::Body | State::Done => return self.cutter.cut(input, self.offset),
        };
        Ok(if input.len() < fixed { TokenSize::Need(fixed) } else { TokenSize::Done(fixed) })
    }

    /// Adds the bytes that have been read from the chunk to the checksum.
    fn sum(&mut self, chunk: &[u8]) {
        if self.checksum == Checksum::On {
            self.crc = crc64(self.crc, chunk.get(self.summed..self.at).unwrap_or_default());
        }
        self.summed = self.at;
    }

    fn forget(&mut self, source: TokenSource) {
        self.is_used = matches!(source, TokenSource::Gathered);
        self.forget_used();
    }

    fn forget_used(&mut self) {
        if self.is_used {
            self.gathered.clear();
            self.is_used = false;
            if self.gathered.capacity() > GATHERED_KEPT_MAX {
                self.gathered = Vec::new();
            }
        }
    }
}

fn bytes_at<'a>(source: TokenSource, chunk: &'a [u8], gathered: &'a [u8]) -> &'a [u8] {
    match source {
        TokenSource::Chunk { from, to } => chunk.get(from..to).unwrap_or_default(),
        TokenSource::Gathered => gathered,
    }
}

/// The version in a header, read as C's atoi would. Later versions are read as long as they hold only known types.
fn version(header: &[u8]) -> Result<u16, Fault> {
    let error = |cause| Box::new(FileError::new(HEADER_BYTES as u64, Reading::Header, cause));
    let (text, read) = match header.strip_prefix(VALKEY_MAGIC) {
        Some(text) => (text, VALKEY_VERSION..u16::MAX),
        None => (header.strip_prefix(MAGIC).ok_or_else(|| error(Cause::Signature))?, 1..VALKEY_VERSION),
    };
    let text = text.trim_ascii_start();
    let (is_negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] | digits => (false, digits),
    };
    let digits = digits.iter().take_while(|byte| byte.is_ascii_digit());
    let number = digits.fold(0i64, |number, digit| number * 10 + i64::from(digit - b'0'));
    let number = if is_negative { -number } else { number };
    u16::try_from(number).ok().filter(|version| read.contains(version)).ok_or_else(|| error(Cause::Version(number)))
}

fn end_of(token: &[u8], crc: u64, checksum: Checksum) -> End {
    match token.first_chunk().map(|bytes| u64::from_le_bytes(*bytes)) {
        None => End::ChecksumUnknown,
        Some(_) if checksum == Checksum::Off => End::ChecksumUnknown,
        Some(0) => End::ChecksumDisabled,
        Some(claimed) if claimed == crc => End::ChecksumRight,
        Some(claimed) => End::ChecksumWrong { computed: crc, claimed },
    }
}
