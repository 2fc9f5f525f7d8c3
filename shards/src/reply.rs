//! The reply writer: RESP2 or RESP3 straight into the connection's output.
//!
//! A handler calls the method for what it answers (a map, a double, a null array); this file encodes it for the client's
//! protocol.
//!
//! A client may have a limit on its output. A reply that exceeds the limit is discarded while it is written: the handler goes on,
//! what it writes is ignored, and the caller closes the connection. The limit is checked for every element except status replies
//! and errors, of which a reply never has many.

use crate::Version;
use crate::bytewise::{SHORT_MAX, copy_short};
use crate::error::Error;
use crate::number;

/// The capacity of a new buffer.
const FIRST_BYTES: usize = 32;

/// Appends replies to `out` in the protocol version of the client.
pub struct Reply<'a> {
    pub out: &'a mut Vec<u8>,
    pub resp3: bool,
    /// Decides the form of doubles.
    pub version: Version,
    /// Position in `out` at which the reply begins.
    start: usize,
    /// The length of `out` at which the reply exceeds its limit. 0: the reply has exceeded it and is discarded.
    ceiling: usize,
}

/// A place in the output where a length is still to be written (see [`Reply::deferred`]).
#[derive(Clone, Copy, Debug)]
pub struct Deferred(usize);

/// What the elements of an aggregate are.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Aggregate {
    Array,
    Set,
    Map,
    Push,
}

impl<'a> Reply<'a> {
    pub fn new(out: &'a mut Vec<u8>, resp3: bool) -> Self {
        Self::bounded(out, resp3, usize::MAX)
    }

    /// A writer for a reply of at most about `most` bytes; `usize::MAX`: no limit.
    #[inline]
    pub fn bounded(out: &'a mut Vec<u8>, resp3: bool, most: usize) -> Self {
        // A block keeps its account, so a buffer that exists before the handler runs never counts as data.
        if out.capacity() == 0 {
            out.reserve(FIRST_BYTES);
        }
        let start = out.len();
        Reply { out, resp3, version: Version::BASE, start, ceiling: start.saturating_add(most).saturating_add(1) }
    }

    /// Whether the reply has a limit.
    pub fn is_bounded(&self) -> bool {
        self.ceiling < usize::MAX
    }

    /// Bytes that may still be written.
    pub fn room(&self) -> usize {
        self.ceiling.saturating_sub(self.out.len() + 1)
    }

    /// Bytes of the reply so far.
    #[inline]
    pub fn written(&self) -> usize {
        self.out.len() - self.start
    }

    /// Removes a long reply and frees its memory, so that the handler can still fail.
    #[cold]
    pub fn take_back(&mut self) {
        self.out.truncate(self.start);
        self.out.shrink_to(FIRST_BYTES);
    }

    /// Whether the reply has exceeded its limit and was discarded. A handler may then stop.
    #[inline]
    pub fn is_dropped(&self) -> bool {
        self.ceiling == 0
    }

    /// Whether `bytes` more bytes are within the limit; if not, the reply is discarded.
    #[inline]
    fn admits(&mut self, bytes: usize) -> bool {
        let fits = self.out.len() + bytes < self.ceiling;
        if !fits {
            self.drop_all();
        }
        fits
    }

    #[cold]
    fn drop_all(&mut self) {
        self.out.truncate(self.start);
        self.ceiling = 0;
    }

    #[inline]
    pub fn ok(&mut self) {
        self.out.extend_from_slice(b"+OK\r\n");
    }

    pub fn simple(&mut self, text: &str) {
        self.out.push(b'+');
        self.out.extend_from_slice(text.as_bytes());
        self.out.extend_from_slice(b"\r\n");
    }

    /// A simple string of a number's digits.
    #[inline]
    pub(crate) fn simple_integer(&mut self, value: i64) {
        self.header(b'+', value);
    }

    pub fn error(&mut self, error: &Error) {
        match error {
            Error::Bytes(text) => self.error_bytes(text),
            error => self.error_text(&error.text()),
        }
    }

    /// Writes an error; `text` begins with the code. CR and LF within the text become spaces, at its end they are left out.
    pub fn error_text(&mut self, text: &str) {
        self.error_bytes(text.as_bytes());
    }

    fn error_bytes(&mut self, text: &[u8]) {
        let end = text.iter().rposition(|byte| !matches!(byte, b'\r' | b'\n')).map_or(0, |last| last + 1);
        let text = &text[..end];
        self.out.push(b'-');
        self.out.extend(text.iter().map(|&byte| if byte == b'\r' || byte == b'\n' { b' ' } else { byte }));
        self.out.extend_from_slice(b"\r\n");
    }

    #[inline]
    pub fn integer(&mut self, value: i64) {
        self.element(b':', value);
    }

    #[inline]
    pub fn bulk(&mut self, bytes: &[u8]) {
        if bytes.len() <= SHORT_MAX {
            if self.admits(bytes.len()) {
                self.short_bulk(bytes);
            }
        } else if self.bulk_header(bytes.len()) {
            self.out.extend_from_slice(bytes);
            self.out.extend_from_slice(b"\r\n");
        }
    }

    /// A bulk string that `write` appends to the buffer. If that fails, nothing is written.
    #[inline]
    pub fn bulk_with<E>(&mut self, write: impl FnOnce(&mut Vec<u8>) -> Result<(), E>) -> Result<(), E> {
        let start = self.out.len();
        write(self.out).inspect_err(|_| self.out.truncate(start))?;
        let (end, mut digits) = (self.out.len(), itoa::Buffer::new());
        if self.admits(0) {
            let digits = digits.format(end - start).as_bytes();
            let text = start + digits.len() + 3;
            self.out.resize(text + end - start, 0);
            self.out.copy_within(start..end, text);
            self.out[start] = b'$';
            self.out[start + 1..text - 2].copy_from_slice(digits);
            self.out[text - 2..text].copy_from_slice(b"\r\n");
            self.out.extend_from_slice(b"\r\n");
        }
        Ok(())
    }

    /// Most elements of collections are short. Here they cost one check of the capacity and no call.
    #[inline(always)]
    fn short_bulk(&mut self, bytes: &[u8]) {
        const ROOM: usize = SHORT_MAX + "$32\r\n\r\n".len() + 1;
        let (start, len) = (self.out.len(), bytes.len());
        self.out.extend_from_slice(&[b'$'; ROOM]);
        let room = &mut self.out[start..][..ROOM];
        // With one digit, the second overwrites the first.
        let text = 4 + usize::from(len >= 10);
        room[1] = b'0' + len as u8 / 10;
        room[text - 3..text].copy_from_slice(&[b'0' + len as u8 % 10, b'\r', b'\n']);
        copy_short(bytes, &mut room[text..]);
        room[text + len..][..2].copy_from_slice(b"\r\n");
        self.out.truncate(start + text + len + 2);
    }

    /// Begins a bulk string of `len` bytes. False: it exceeds the limit.
    #[inline]
    pub(crate) fn bulk_header(&mut self, len: usize) -> bool {
        let fits = self.admits(len);
        if fits {
            self.header(b'$', len as i64);
        }
        fits
    }

    /// An integer as a bulk string.
    pub fn bulk_integer(&mut self, value: i64) {
        self.bulk(itoa::Buffer::new().format(value).as_bytes());
    }

    /// An entry of a map: its name, and a text.
    pub fn text_entry(&mut self, name: &str, value: &str) {
        self.bulk(name.as_bytes());
        self.bulk(value.as_bytes());
    }

    /// An entry of a map: its name, and a number.
    pub fn integer_entry(&mut self, name: &str, value: i64) {
        self.bulk(name.as_bytes());
        self.integer(value);
    }

    /// A single null: `$-1` or `_`.
    #[inline]
    pub fn null(&mut self) {
        if self.admits(0) {
            self.out.extend_from_slice(if self.resp3 { b"_\r\n" } else { b"$-1\r\n" });
        }
    }

    /// The null of a command that otherwise answers an array: `*-1` or `_`.
    pub fn null_array(&mut self) {
        self.out.extend_from_slice(if self.resp3 { b"_\r\n" } else { b"*-1\r\n" });
    }

    pub fn array(&mut self, len: usize) {
        self.element(b'*', len as i64);
    }

    /// A map of `pairs` pairs; in RESP2 an array of twice as many elements.
    pub fn map(&mut self, pairs: usize) {
        if self.resp3 { self.element(b'%', pairs as i64) } else { self.element(b'*', 2 * pairs as i64) }
    }

    pub fn set(&mut self, len: usize) {
        self.element(if self.resp3 { b'~' } else { b'*' }, len as i64);
    }

    /// An out-of-band message; in RESP2 an array.
    pub fn push(&mut self, len: usize) {
        self.element(if self.resp3 { b'>' } else { b'*' }, len as i64);
    }

    /// A double: `,` in RESP3, a bulk string in RESP2.
    pub fn double(&mut self, value: f64) {
        self.double_text(&number::double_text(value, self.version));
    }

    /// A double that is formatted already.
    pub fn double_text(&mut self, text: &[u8]) {
        if self.resp3 && self.admits(text.len()) {
            self.out.push(b',');
            self.out.extend_from_slice(text);
            self.out.extend_from_slice(b"\r\n");
        } else if !self.resp3 {
            self.bulk(text);
        }
    }

    /// A boolean; in RESP2 the integer 1 or 0.
    pub fn boolean(&mut self, value: bool) {
        match (self.resp3, value) {
            (true, _) if !self.admits(0) => {}
            (true, true) => self.out.extend_from_slice(b"#t\r\n"),
            (true, false) => self.out.extend_from_slice(b"#f\r\n"),
            (false, value) => self.integer(i64::from(value)),
        }
    }

    /// Text with a three-letter format (`txt`, `mkd`); in RESP2 a bulk string.
    pub fn verbatim(&mut self, format: &str, text: &[u8]) {
        debug_assert_eq!(format.len(), 3);
        if self.resp3 && self.admits(text.len()) {
            self.header(b'=', text.len() as i64 + 4);
            self.out.extend_from_slice(format.as_bytes());
            self.out.push(b':');
            self.out.extend_from_slice(text);
            self.out.extend_from_slice(b"\r\n");
        } else if !self.resp3 {
            self.bulk(text);
        }
    }

    /// Appends elements that are encoded already, for the aggregate whose header was written last.
    pub fn encoded(&mut self, elements: &[u8]) {
        if self.admits(elements.len()) {
            self.out.extend_from_slice(elements);
        }
    }

    /// Begins an aggregate whose length is known only when its elements are written; end it with [`Reply::finish`].
    pub fn deferred(&mut self) -> Deferred {
        Deferred(self.out.len())
    }

    /// Writes the header of a deferred aggregate of `len` elements (pairs for a map) in front of them.
    pub fn finish(&mut self, at: Deferred, kind: Aggregate, len: usize) {
        if self.is_dropped() {
            return;
        }
        let end = self.out.len();
        match (kind, self.resp3) {
            (Aggregate::Map, true) => self.header(b'%', len as i64),
            (Aggregate::Map, false) => self.header(b'*', 2 * len as i64),
            (Aggregate::Set, true) => self.header(b'~', len as i64),
            (Aggregate::Push, true) => self.header(b'>', len as i64),
            _ => self.header(b'*', len as i64),
        }
        let header = self.out.len() - end;
        self.out[at.0..].rotate_right(header);
    }

    /// An element that is a number, or an aggregate's length.
    #[inline]
    fn element(&mut self, kind: u8, value: i64) {
        if self.admits(0) {
            self.header(kind, value);
        }
    }

    /// The kind, a number and CR LF. One to three digits, by far the most common, are written without a loop.
    #[inline]
    fn header(&mut self, kind: u8, value: i64) {
        let digit = |value: i64| b'0' + (value % 10) as u8;
        match value {
            0..=9 => self.out.extend_from_slice(&[kind, digit(value), b'\r', b'\n']),
            10..=99 => self.out.extend_from_slice(&[kind, digit(value / 10), digit(value), b'\r', b'\n']),
            100..=999 => {
                self.out.extend_from_slice(&[kind, digit(value / 100), digit(value / 10), digit(value), b'\r', b'\n']);
            }
            _ => {
                let mut digits = itoa::Buffer::new();
                self.out.push(kind);
                self.out.extend_from_slice(digits.format(value).as_bytes());
                self.out.extend_from_slice(b"\r\n");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_is_kept_up_to_its_limit_and_then_dropped() {
        for (most, kept) in [(usize::MAX, true), (14, true), (13, false), (0, false)] {
            let mut out = b"+before\r\n".to_vec();
            let mut reply = Reply::bounded(&mut out, false, most);
            reply.bulk(b"12");
            let at = reply.deferred();
            reply.bulk(b"123456");
            reply.finish(at, Aggregate::Array, 1);
            assert_eq!((reply.is_dropped(), reply.is_bounded()), (!kept, most < usize::MAX), "{most}");
            let expected: &[u8] = if kept { b"+before\r\n$2\r\n12\r\n*1\r\n$6\r\n123456\r\n" } else { b"+before\r\n" };
            assert_eq!(out, expected, "{most}");
        }
    }

    /// Regression: the limit was checked for bulk strings only.
    #[test]
    fn every_kind_of_element_is_looked_at() {
        type Write = fn(&mut Reply<'_>);
        let kinds: [Write; 6] =
            [|r| r.integer(1), |r| r.null(), |r| r.double(1.5), |r| r.array(0), |r| r.map(0), |r| r.boolean(true)];
        for (kind, write) in kinds.iter().enumerate() {
            for resp3 in [false, true] {
                let mut out = Vec::new();
                let mut reply = Reply::bounded(&mut out, resp3, 100);
                (0..1000).for_each(|_| write(&mut reply));
                assert!(reply.is_dropped() && reply.out.is_empty(), "{kind} {resp3}");
            }
        }
    }

    #[test]
    fn bulk_strings_of_every_short_length() {
        let text = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
        for len in 0..text.len() {
            let mut out = b"+".to_vec();
            Reply::new(&mut out, false).bulk(&text.as_bytes()[..len]);
            assert_eq!(out, format!("+${len}\r\n{}\r\n", &text[..len]).as_bytes());
        }
    }
}
