//! The objects of an archive: their names, which say all that a plan needs, and their contents.
//!
//! ```text
//! SHARD/ID/log-FROM-TO-FIRST-LAST               the stream between two offsets, and its positions at the moments FIRST to LAST
//! SHARD/ID/base-OFFSET-SECOND-TAG-INDEX[-last]  a part of the snapshot at OFFSET, which was begun no later than in SECOND
//! SHARD/ID/fork-PARENT-OFFSET                   up to OFFSET, the stream is that of the id PARENT
//! SHARD/ID/turn-NUMBER-TAG                      an archiver has turned to this id; a higher NUMBER is later, whatever the clocks say
//! ```
//!
//! Each is one Zstandard frame with a checksum. It holds the line `kvcore-archive 1 NAME`, the lines of a [`Header`], an empty line,
//! and the payload. A reader skips lines that it does not know.

use crate::Trouble;
use std::fmt::{self, Write};
use std::ops::Range;
use zstd_safe::{CCtx, CParameter};

const MAGIC: &str = "kvcore-archive 1";
/// The payload at which a log object or a part of a base ends.
pub(crate) const PAYLOAD_BYTES: usize = 4 << 20;
/// No object is longer, compressed or not.
pub(crate) const OBJECT_BYTES_MAX: u64 = 64 << 20;
/// The shard of a server that is no cluster.
pub(crate) const MAIN_SHARD: &str = "main";

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct Name {
    pub shard: String,
    /// The replication id.
    pub id: String,
    pub kind: Kind,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) enum Kind {
    Log(Span),
    Base {
        start: Start,
        index: u64,
        is_last: bool,
    },
    Fork {
        offset: u64,
        parent: String,
    },
    /// `tag`: see [`crate::owner::tag`].
    Turn {
        number: u32,
        tag: u32,
    },
}

/// What a log object covers. Moments are Unix seconds; both are 0 if it has none.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct Span {
    pub from: u64,
    pub to: u64,
    pub first: i64,
    pub last: i64,
}

impl Span {
    pub(crate) fn has(&self, moment: i64) -> bool {
        self.first > 0 && (self.first..=self.last).contains(&moment)
    }
}

/// Where a base is in the stream. It serves the moments after `second`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct Start {
    pub offset: u64,
    pub second: i64,
    /// Tells apart snapshots of one offset, whose bytes may differ.
    pub tag: u64,
}

impl Name {
    /// `None`: it is no object of an archive.
    pub(crate) fn parse(path: &str) -> Option<Name> {
        let [shard, id, file] = path.split('/').collect::<Vec<_>>()[..] else { return None };
        let kind = match file.split('-').collect::<Vec<_>>()[..] {
            ["log", from, to, first, last] => {
                let span = Span { from: from.parse().ok()?, to: to.parse().ok()?, first: second(first)?, last: second(last)? };
                (span.from <= span.to && span.first <= span.last).then_some(Kind::Log(span))?
            }
            ["base", offset, begun, tag, index, ref rest @ ..] => {
                let start = Start { offset: offset.parse().ok()?, second: second(begun)?, tag: tag.parse().ok()? };
                Kind::Base { start, index: index.parse().ok()?, is_last: !rest.is_empty() }
            }
            ["fork", parent, offset] if is_id(parent) => Kind::Fork { offset: offset.parse().ok()?, parent: parent.to_owned() },
            ["turn", number, tag] => Kind::Turn { number: number.parse().ok()?, tag: tag.parse().ok()? },
            _ => return None,
        };
        let name = Name { shard: shard.to_owned(), id: id.to_owned(), kind };
        (is_id(id) && (is_id(shard) || shard == MAIN_SHARD) && name.to_string() == path).then_some(name)
    }
}

fn second(text: &str) -> Option<i64> {
    text.parse().ok().filter(|second| *second < 1 << 48)
}

/// Whether this is an id of a history, a node or a shard.
pub(crate) fn is_id(text: &str) -> bool {
    text.len() == 40 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

impl fmt::Display for Name {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}/", self.shard, self.id)?;
        match &self.kind {
            Kind::Log(Span { from, to, first, last }) => write!(out, "log-{from:020}-{to:020}-{first}-{last}"),
            Kind::Base { start: Start { offset, second, tag }, index, is_last } => {
                write!(out, "base-{offset:020}-{second}-{tag}-{index:06}{}", if *is_last { "-last" } else { "" })
            }
            Kind::Fork { offset, parent } => write!(out, "fork-{parent}-{offset:020}"),
            Kind::Turn { number, tag } => write!(out, "turn-{number:06}-{tag}"),
        }
    }
}

/// The writes of `second` end at the offset `end`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Mark {
    pub second: i64,
    pub end: u64,
}

/// What a log or a turn says besides its name.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(crate) struct Header {
    /// The position at the first moment.
    pub floor: u64,
    /// The seconds with writes, from the first moment on. Their bytes may be in earlier objects.
    pub marks: Vec<Mark>,
    /// The stream up to here will not be taken back: all of it, or with majority commit the committed part.
    pub settled: u64,
    /// A command begins at this offset.
    pub boundary: Option<u64>,
    /// One ends where the log does.
    pub ends_whole: bool,
    /// In a cluster: this shard's slots, and all shards that have some.
    pub slots: Vec<Range<usize>>,
    pub shards: Vec<String>,
    /// Of a turn: the addresses that the archiver was given, and that of the primary.
    pub from: Vec<String>,
    pub primary: Option<String>,
}

impl Header {
    /// The position at a moment of the object.
    pub(crate) fn offset_at(&self, moment: i64) -> u64 {
        self.marks.iter().rfind(|mark| mark.second < moment).map_or(self.floor, |mark| mark.end)
    }

    fn text(&self) -> Result<String, fmt::Error> {
        let mut text = format!("floor {}\nsettled {}\n", self.floor, self.settled);
        if let Some(boundary) = self.boundary {
            writeln!(text, "boundary {boundary}")?;
        }
        if self.ends_whole {
            writeln!(text, "whole")?;
        }
        for mark in &self.marks {
            writeln!(text, "mark {} {}", mark.second, mark.end)?;
        }
        for slots in &self.slots {
            writeln!(text, "slots {} {}", slots.start, slots.end - 1)?;
        }
        for shard in &self.shards {
            writeln!(text, "shard {shard}")?;
        }
        for address in &self.from {
            writeln!(text, "from {address}")?;
        }
        if let Some(address) = &self.primary {
            writeln!(text, "primary {address}")?;
        }
        Ok(text)
    }

    fn parse<'a>(lines: impl Iterator<Item = &'a str>) -> Option<Header> {
        let mut header = Header::default();
        for line in lines {
            match line.split(' ').collect::<Vec<_>>()[..] {
                ["floor", offset] => header.floor = offset.parse().ok()?,
                ["settled", offset] => header.settled = offset.parse().ok()?,
                ["boundary", offset] => header.boundary = Some(offset.parse().ok()?),
                ["whole"] => header.ends_whole = true,
                ["mark", when, end] => header.marks.push(Mark { second: second(when)?, end: end.parse().ok()? }),
                ["slots", first, last] => header.slots.push(first.parse().ok()?..usize::from(last.parse::<u16>().ok()?) + 1),
                ["shard", shard] if is_id(shard) => header.shards.push(shard.to_owned()),
                ["from", ref address @ ..] => header.from.push(address.join(" ")),
                ["primary", ref address @ ..] => header.primary = Some(address.join(" ")),
                _ => {}
            }
        }
        Some(header)
    }
}

pub(crate) struct Content {
    pub header: Header,
    bytes: Vec<u8>,
    payload_start: usize,
}

impl Content {
    pub(crate) fn payload(&self) -> &[u8] {
        &self.bytes[self.payload_start..]
    }
}

pub(crate) fn encode(name: &Name, header: Option<&Header>, payload: &[u8]) -> Vec<u8> {
    let lines = header.map_or(Ok(String::new()), Header::text).expect("writing to memory does not fail");
    let plain = [format!("{MAGIC} {name}\n{lines}\n").as_bytes(), payload].concat();
    let mut context = CCtx::create();
    for parameter in [CParameter::CompressionLevel(1), CParameter::ChecksumFlag(true)] {
        context.set_parameter(parameter).expect("the parameter is valid");
    }
    let mut frame = Vec::with_capacity(zstd_safe::compress_bound(plain.len()));
    context.compress2(&mut frame, &plain).expect("the frame has room for any input");
    frame.shrink_to_fit();
    frame
}

pub(crate) fn decode(name: &Name, frame: &[u8]) -> Result<Content, Trouble> {
    let damaged = |why: &str| format!("The object {name} is damaged: {why}.");
    let len = zstd_safe::get_frame_content_size(frame).ok().flatten().filter(|len| *len <= OBJECT_BYTES_MAX);
    let mut bytes = Vec::with_capacity(len.ok_or_else(|| damaged("it is no Zstandard frame of an archive"))? as usize);
    zstd_safe::decompress(&mut bytes, frame).map_err(|code| damaged(zstd_safe::get_error_name(code)))?;
    let end = bytes.windows(2).position(|pair| pair == b"\n\n").ok_or_else(|| damaged("it has no header"))?;
    let mut lines = std::str::from_utf8(&bytes[..end]).unwrap_or_default().lines();
    if lines.next() != Some(&format!("{MAGIC} {name}")) {
        return Err(damaged("it was written under another name, or by a later release"));
    }
    let header = Header::parse(lines).ok_or_else(|| damaged("its header is malformed"))?;
    let content = Content { header, bytes, payload_start: end + 2 };
    match name.kind {
        Kind::Log(span) if content.payload().len() as u64 != span.to - span.from => Err(damaged("its length is wrong")),
        _ => Ok(content),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(from: u64, to: u64) -> Name {
        Name { shard: MAIN_SHARD.to_owned(), id: "a".repeat(40), kind: Kind::Log(Span { from, to, first: 5, last: 9 }) }
    }

    #[test]
    fn only_names_as_they_are_written_are_read() {
        let base = Kind::Base { start: Start { offset: 1, second: 2, tag: 3 }, index: 4, is_last: true };
        for kind in [log(1, 2).kind, base, Kind::Fork { offset: 7, parent: "b".repeat(40) }, Kind::Turn { number: 1, tag: 2 }] {
            let name = Name { kind, ..log(0, 0) };
            assert_eq!(Name::parse(&name.to_string()), Some(name.clone()));
            assert_eq!(Name::parse(&format!("{name}#1")), None);
        }
        assert_eq!(Name::parse(&log(2, 1).to_string()), None);
    }

    #[test]
    fn damage_never_gives_other_content() {
        let marks = vec![Mark { second: 6, end: 3 }];
        let header = Header {
            floor: 1,
            marks,
            settled: 4,
            boundary: Some(1),
            ends_whole: true,
            slots: vec![0..1, 9..16384],
            shards: vec!["c".repeat(40)],
            from: vec!["/a b on c".to_owned()],
            primary: Some("d:1".to_owned()),
        };
        let frame = encode(&log(1, 5), Some(&header), b"\n\nab");
        assert_eq!([5, 6, 7].map(|moment| decode(&log(1, 5), &frame).unwrap().header.offset_at(moment)), [1, 1, 3]);
        assert!(decode(&log(2, 6), &frame).is_err());
        for at in 0..frame.len() {
            assert!(decode(&log(1, 5), &frame[..at]).is_err());
            for bit in 0..8 {
                let mut damaged = frame.clone();
                damaged[at] ^= 1 << bit;
                if let Ok(content) = decode(&log(1, 5), &damaged) {
                    assert_eq!((&content.header, content.payload()), (&header, &b"\n\nab"[..]));
                }
            }
        }
    }
}
