//! Replies in RESP2 and RESP3, exactly as a server has sent them.
//!
//! [`crate::client`] gives up the types of RESP3, and builds every reply. A replay must compare the types, and must be cheap: it only
//! finds where a reply ends, and builds the few that it has to look into.

use crate::terminal::printable;
use crate::traffic::command::number;
use bytes::{Bytes, BytesMut};
use std::io::{self, ErrorKind};

/// Most aggregates inside each other that are built. A deeper reply is taken as one string.
const DEPTH_MAX: usize = 64;
const READ_BYTES: usize = 4 << 10;

/// Divides a server's bytes into replies. Each byte is looked at once.
#[derive(Default)]
pub(super) struct Framer {
    buffer: BytesMut,
    /// The bytes of the first reply that have been looked at, and how many elements it still lacks.
    scanned: usize,
    missing: usize,
}

/// The beginning of an element.
struct Head<'a> {
    kind: u8,
    /// What a simple element or a string holds.
    content: &'a [u8],
    /// `Some` for an aggregate.
    children: Option<usize>,
    length: usize,
}

/// A reply, with the byte that gives its type.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Reply {
    Leaf(u8, Vec<u8>),
    /// A map has its names and values in turn.
    Nested(u8, Vec<Reply>),
}

impl Framer {
    /// The buffer to which arriving bytes are appended.
    pub(super) fn room(&mut self) -> &mut BytesMut {
        self.buffer.reserve(READ_BYTES);
        &mut self.buffer
    }

    /// The next reply, if it is whole.
    pub(super) fn next_frame(&mut self) -> io::Result<Option<Bytes>> {
        self.missing = self.missing.max(1);
        while self.missing > 0 {
            let Some(head) = head(&self.buffer[self.scanned..])? else { return Ok(None) };
            self.scanned += head.length;
            self.missing = (self.missing - 1).saturating_add(head.children.unwrap_or(0));
        }
        Ok(Some(self.buffer.split_to(std::mem::take(&mut self.scanned)).freeze()))
    }
}

/// `None`: more bytes are needed.
fn head(bytes: &[u8]) -> io::Result<Option<Head<'_>>> {
    let malformed = || io::Error::new(ErrorKind::InvalidData, "the reply is not in Redis's protocol");
    let Some(end) = memchr::memchr(b'\n', bytes) else { return Ok(None) };
    let [kind, ref content @ .., b'\r'] = bytes[..end] else { return Err(malformed()) };
    let mut head = Head { kind, content, children: None, length: end + 1 };
    let count = || number::<u32>(content).map(|count| count as usize).ok_or_else(malformed);
    match kind {
        b'$' | b'*' if content == b"-1" => head.kind = b'_',
        b'+' | b'-' | b':' | b'_' | b',' | b'#' | b'(' => {}
        b'$' | b'=' | b'!' => {
            let Some([string @ .., _, _]) = bytes.get(head.length..head.length + count()? + 2) else { return Ok(None) };
            head.content = string;
            head.length += string.len() + 2;
        }
        b'*' | b'~' | b'>' => head.children = Some(count()?),
        b'%' => head.children = Some(2 * count()?),
        // Attributes, and the element that they describe.
        b'|' => head.children = Some(2 * count()? + 1),
        _ => return Err(malformed()),
    }
    Ok(Some(head))
}

/// The first element of an aggregate, if that is a string.
pub(super) fn first_string(frame: &[u8]) -> Option<&[u8]> {
    let outer = head(frame).ok()?.filter(|outer| outer.children.is_some())?;
    head(&frame[outer.length..]).ok()?.filter(|first| first.kind == b'$').map(|first| first.content)
}

pub(super) fn is_error(frame: &[u8]) -> bool {
    matches!(frame.first(), Some(b'-' | b'!'))
}

impl Reply {
    pub(super) fn of(frame: &[u8]) -> Reply {
        Reply::take(&mut &frame[..], 0).unwrap_or_else(|| Reply::Leaf(b'$', frame.to_vec()))
    }

    fn take(rest: &mut &[u8], depth: usize) -> Option<Reply> {
        let head = head(rest).ok()?.filter(|_| depth < DEPTH_MAX)?;
        *rest = &rest[head.length..];
        let Some(children) = head.children else { return Some(Reply::Leaf(head.kind, head.content.to_vec())) };
        let items = (0..children).map(|_| Reply::take(rest, depth + 1)).collect::<Option<_>>()?;
        Some(Reply::Nested(head.kind, items))
    }

    /// What a leaf holds; nothing for an aggregate.
    pub(super) fn bytes(&self) -> &[u8] {
        if let Reply::Leaf(_, bytes) = self { bytes } else { &[] }
    }

    /// An aggregate's elements; none for a leaf.
    pub(super) fn items(&self) -> &[Reply] {
        if let Reply::Nested(_, items) = self { items } else { &[] }
    }

    pub(super) fn error(&self) -> Option<&[u8]> {
        matches!(self, Reply::Leaf(b'-' | b'!', _)).then(|| self.bytes())
    }

    /// One line of ASCII. It ends soon after `room` characters.
    pub(super) fn shown(&self, room: usize) -> String {
        match self {
            Reply::Leaf(b'_', _) => "nil".to_owned(),
            Reply::Leaf(b'$' | b'=', text) => format!("\"{}\"", printable(text)),
            Reply::Leaf(b'-' | b'!', text) => format!("(error) {}", printable(text)),
            Reply::Leaf(b',', text) => format!("(double) {}", printable(text)),
            Reply::Leaf(_, text) => printable(text),
            Reply::Nested(kind, items) => {
                let mut line = String::new();
                for item in items {
                    if line.len() > room {
                        break;
                    }
                    line += if line.is_empty() { "" } else { ", " };
                    line += &item.shown(room);
                }
                let name = match kind {
                    b'%' => "map ",
                    b'~' => "set ",
                    _ => "",
                };
                format!("{name}[{line}]")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_found_wherever_the_bytes_are_cut() {
        let frames = ["%1\r\n+a\r\n*2\r\n$3\r\n\r\nx\r\n$-1\r\n", "*0\r\n", "-ERR no\r\n", ">2\r\n$7\r\nmessage\r\n,1.5\r\n"];
        let mut framer = Framer::default();
        let mut found = Vec::new();
        for byte in frames.concat().bytes() {
            framer.room().extend_from_slice(&[byte]);
            found.extend(framer.next_frame().unwrap());
        }
        assert_eq!(found, frames);
        assert_eq!(Reply::of(&found[0]).shown(80), r#"map [a, ["\r\nx", nil]]"#);
        assert_eq!(first_string(&found[3]), Some(&b"message"[..]));
        framer.room().extend_from_slice(b"HTTP/1.1 400\r\n");
        assert!(framer.next_frame().is_err());
    }
}
