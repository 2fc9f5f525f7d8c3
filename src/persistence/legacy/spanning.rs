//! The encoding of operations that span segments, in formats up to 11. Formats 12 and 13 have [`places`](super::places).
//!
//! An operation over several shards appends one block to each shard's segment, with that segment's own effects as its commands. The
//! block's record names the other segments that have a block (`+`), or holds their effects: see [`Redundancy`]. It also says how long
//! these segments were when their keys were locked.
//!
//! A record consists of annotation lines, which redis-server skips. A
//! line has at most 1023 bytes including CR LF (one byte more, and redis-server 7.0.15 says "Bad file format"), so a record is
//! split:
//!
//! ```text
//! line    #KV:<operation>:<line>/<lines>:<piece>\r\n      numbers in decimal, lines counted from 1
//! record  <checksum> @<own segment>{ @<segment>[^<bytes>][ +]{ *<arguments>{ <argument>}}}       the pieces joined
//!
//! #KV:17:1/1:7a0c5d2f11b39e64 @3 @4^1205 *2 SELECT 0 *2 DEL b\r\n
//!            └── CRC-64, 16 hexadecimal digits, of the operation's id in decimal followed by the text from ` @` on
//! ```
//!
//! An argument of printable ASCII is written verbatim, so that it can be searched for. Any other argument, including an empty one
//! or one that begins with `~`, is written as `~` and unpadded base64. Segments are identified by their sequence number in the
//! manifest, which is never reused. To edit a segment by hand, change its commands and leave annotations alone. The line
//! `#KVEND:<operation>` behind a block tells one that was removed from one that was lost.
//!
//! An operation's id is drawn from one counter while all its locks are held: of two operations that touch one key the first to run has
//! the smaller id.
//!
//! Knows nothing of files and shards. Damaged annotations are refused, never guessed at.

use std::borrow::Cow;
use std::io::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use kvshard::Effects;
use kvshard::codec::crc64::crc64;
use kvshard::effects::write_command;

use crate::persistence::aof_reader::LINE_BYTES_MAX;
use crate::persistence::segment::{Damage, SegmentSeq, number};

/// What the annotation lines of this module begin with.
pub(crate) const MARK: &[u8] = b"#KV:";
pub(crate) const END_MARK: &[u8] = b"#KVEND:";
/// Longest piece of a record on one line.
const PIECE_BYTES_MAX: usize = 960;
/// Mark, a 64-bit id, two 32-bit numbers of lines, three separators, CR LF.
const AROUND_PIECE_BYTES_MAX: usize = MARK.len() + 20 + 10 + 10 + 3 + 2;
const CHECKSUM_DIGITS: usize = 16;
/// Most lines of a record; more than a block that fits into memory has.
const LINES_MAX: u64 = u32::MAX as u64;

const _: () = assert!(PIECE_BYTES_MAX + AROUND_PIECE_BYTES_MAX <= LINE_BYTES_MAX);

/// Conflicting operations ran in the order of their ids. Ids are unique across the segments of a manifest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OperationId(pub u64);

/// What an operation does, to each segment that it changes.
#[derive(Clone, Copy)]
pub(crate) struct Operation<'a> {
    pub id: OperationId,
    /// At most one per segment. A part without effects means that the segment gets the annotation or, if `seen_bytes` is set,
    /// only that the operation depends on those bytes.
    pub parts: &'a [SegmentPart<'a>],
    pub redundancy: Redundancy,
}

/// What a block says of the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Redundancy {
    /// The first names all others, and these name the first. [Recovery](super::operations) drops the operation if one is lost.
    None,
    /// Each holds all effects, from which recovery restores a lost one.
    Full,
}

/// What an operation does to one segment.
#[derive(Clone, Copy)]
pub(crate) struct SegmentPart<'a> {
    pub segment: SegmentSeq,
    /// Length of the segment when its keys were lent to the operation; 0: the operation read nothing there.
    pub seen_bytes: u64,
    pub effects: &'a Effects,
}

#[cfg(test)]
impl<'a> Operation<'a> {
    /// The operation's effects on `segment`; `None` if the segment has no part in the operation.
    pub(crate) fn effects_of(&self, segment: SegmentSeq) -> Option<&'a Effects> {
        self.parts.iter().find(|part| part.segment == segment).map(|part| part.effects)
    }

    /// Whether more than one segment has a part.
    pub(crate) fn spans_segments(&self) -> bool {
        self.parts.len() > 1
    }
}

/// Appends the annotation lines of `operation` for the block in the segment `own`.
pub(crate) fn annotate(operation: &Operation<'_>, own: SegmentSeq, out: &mut Vec<u8>) {
    let text = record_text(operation, own);
    let lines = text.len().div_ceil(PIECE_BYTES_MAX);
    for (index, piece) in text.chunks(PIECE_BYTES_MAX).enumerate() {
        let line_start = out.len();
        out.extend_from_slice(MARK);
        let _infallible = write!(out, "{}:{}/{lines}:", operation.id.0, index + 1);
        out.extend_from_slice(piece);
        out.extend_from_slice(b"\r\n");
        debug_assert!(out.len() - line_start <= LINE_BYTES_MAX);
    }
}

fn record_text(operation: &Operation<'_>, own: SegmentSeq) -> Vec<u8> {
    let mut text = vec![b'0'; CHECKSUM_DIGITS];
    push_word(" @", own.0, &mut text);
    let mut ranges = Vec::new();
    let is_named = |part: &SegmentPart<'_>| match operation.redundancy {
        Redundancy::None => [own, part.segment].contains(&operation.parts[0].segment),
        Redundancy::Full => !part.effects.is_empty() || part.seen_bytes > 0,
    };
    for part in operation.parts.iter().filter(|part| part.segment != own && is_named(part)) {
        push_word(" @", part.segment.0, &mut text);
        if part.seen_bytes > 0 {
            push_word("^", part.seen_bytes as i64, &mut text);
        }
        if operation.redundancy == Redundancy::None {
            text.extend_from_slice(b" +");
            continue;
        }
        let mut selected = None;
        for effect in part.effects.iter() {
            if selected.replace(effect.db) != Some(effect.db) {
                push_word(" *2 SELECT ", effect.db as i64, &mut text);
            }
            let args = effect.args(&mut ranges);
            push_word(" *", args.len() as i64, &mut text);
            args.iter().for_each(|arg| push_argument(arg, &mut text));
        }
    }
    let sum = checksum(operation.id, &text[CHECKSUM_DIGITS..]);
    text[..CHECKSUM_DIGITS].copy_from_slice(format!("{sum:016x}").as_bytes());
    text
}

fn push_word(mark: &str, number: i64, text: &mut Vec<u8>) {
    text.extend_from_slice(mark.as_bytes());
    text.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
}

fn push_argument(arg: &[u8], text: &mut Vec<u8>) {
    text.push(b' ');
    if !arg.is_empty() && arg[0] != b'~' && arg.iter().all(u8::is_ascii_graphic) {
        text.extend_from_slice(arg);
    } else {
        text.push(b'~');
        text.extend_from_slice(STANDARD_NO_PAD.encode(arg).as_bytes());
    }
}

fn checksum(id: OperationId, text: &[u8]) -> u64 {
    crc64(crc64(0, itoa::Buffer::new().format(id.0).as_bytes()), text)
}

/// One segment's record of one operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub id: OperationId,
    /// The segment whose block contains the record.
    pub own: SegmentSeq,
    pub others: Vec<OtherPart>,
}

/// What an operation does to a segment, as another segment records it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OtherPart {
    pub segment: SegmentSeq,
    /// As in [`SegmentPart`].
    pub seen_bytes: u64,
    /// Encoded as in a segment; begins with SELECT. Empty if the record has no copy of the segment's effects.
    pub commands: Vec<u8>,
    /// The operation counts only if the segment has its block.
    pub is_required: bool,
}

/// Joins the annotation lines of a segment to records.
#[derive(Debug, Default)]
pub(crate) struct Decoder {
    open: Option<OpenRecord>,
}

#[derive(Debug)]
struct OpenRecord {
    id: OperationId,
    lines: u64,
    /// Lines read.
    read: u64,
    text: Vec<u8>,
}

impl Decoder {
    /// Takes a line without its line end, and returns the record that it completes, if any. Annotations of other kinds are
    /// ignored.
    pub(crate) fn line(&mut self, line: &[u8]) -> Result<Option<Record>, Damage> {
        let Some(rest) = line.strip_prefix(MARK) else { return Ok(None) };
        let (id, rest) = take_number(rest, b':', u64::MAX)?;
        let (number, rest) = take_number(rest, b'/', LINES_MAX)?;
        let (lines, piece) = take_number(rest, b':', LINES_MAX)?;
        let id = OperationId(id);
        let mut open = match self.open.take() {
            None => OpenRecord { id, lines, read: 0, text: Vec::new() },
            Some(open) => open,
        };
        if (open.id, open.lines, open.read + 1) != (id, lines, number) || number > lines {
            return Err(Damage::Sequence);
        }
        open.read = number;
        open.text.extend_from_slice(piece);
        if number == lines {
            return record(id, &open.text).map(Some);
        }
        self.open = Some(open);
        Ok(None)
    }

    /// Whether no record is in progress. A record still in progress when its block ends is damaged.
    pub(crate) fn is_idle(&self) -> bool {
        self.open.is_none()
    }
}

fn record(id: OperationId, text: &[u8]) -> Result<Record, Damage> {
    let (sum, text) = text.split_at_checked(CHECKSUM_DIGITS).ok_or(Damage::Form)?;
    if sum != format!("{:016x}", checksum(id, text)).as_bytes() {
        return Err(Damage::Checksum);
    }
    let mut words = text.split(|byte| *byte == b' ');
    if words.next() != Some(b"") {
        return Err(Damage::Form);
    }
    let own = segment(words.next().unwrap_or_default())?;
    let mut others: Vec<OtherPart> = Vec::new();
    while let Some(word) = words.next() {
        if word.first() == Some(&b'@') {
            let (word, seen) = word.split_at(memchr::memchr(b'^', word).unwrap_or(word.len()));
            let segment = segment(word)?;
            let seen_bytes = if seen.is_empty() { 0 } else { number(&seen[1..]).ok_or(Damage::Form)? };
            if segment == own || others.iter().any(|other| other.segment == segment) {
                return Err(Damage::Form);
            }
            others.push(OtherPart { segment, seen_bytes, commands: Vec::new(), is_required: false });
            continue;
        }
        if word == b"+" {
            others.last_mut().ok_or(Damage::Form)?.is_required = true;
            continue;
        }
        let count = word.strip_prefix(b"*").and_then(number).filter(|count| *count > 0).ok_or(Damage::Form)?;
        let commands = &mut others.last_mut().ok_or(Damage::Form)?.commands;
        let args = (0..count).map(|_| words.next().and_then(argument).ok_or(Damage::Form)).collect::<Result<Vec<_>, _>>()?;
        write_command(commands, args.iter().map(|arg| &**arg));
    }
    Ok(Record { id, own, others })
}

fn segment(word: &[u8]) -> Result<SegmentSeq, Damage> {
    let seq = word.strip_prefix(b"@").and_then(number).and_then(|number| i64::try_from(number).ok());
    seq.map(SegmentSeq).ok_or(Damage::Form)
}

/// Reads back what [`push_argument`] wrote, and accepts no other form of base64.
fn argument(word: &[u8]) -> Option<Cow<'_, [u8]>> {
    match word.strip_prefix(b"~") {
        Some(encoded) => STANDARD_NO_PAD.decode(encoded).ok().map(Cow::Owned),
        None => (!word.is_empty()).then_some(Cow::Borrowed(word)),
    }
}

fn take_number(text: &[u8], end: u8, max: u64) -> Result<(u64, &[u8]), Damage> {
    let at = memchr::memchr(end, text).ok_or(Damage::Form)?;
    let value = number(&text[..at]).filter(|value| *value <= max).ok_or(Damage::Form)?;
    Ok((value, &text[at + 1..]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::persistence::testing::Owned;
    use proptest::prelude::*;

    fn decode(lines: &[Vec<u8>]) -> Result<Option<Record>, Damage> {
        let mut decoder = Decoder::default();
        let mut last = None;
        for line in lines {
            assert_eq!(last, None, "a record before its last line");
            last = decoder.line(line.strip_suffix(b"\r\n").expect("a line end"))?;
        }
        Ok(last)
    }

    #[test]
    fn the_text_of_a_record() {
        let mut operation = Owned::new(17, &[(3, "SET a 1"), (4, "DEL b; SET c é"), (12, "SET ~x  1")]);
        operation.seen_bytes = vec![0, 0, 0, 0, 1205];
        let text = operation.lines(3).concat();
        let sum =
            format!("{:016x}", crc64(0, b"17 @3 @4^1205 *2 SELECT 0 *2 DEL b *3 SET c ~w6k @12 *2 SELECT 0 *4 SET ~fng ~ 1"));
        let expected =
            format!("#KV:17:1/1:{sum} @3 @4^1205 *2 SELECT 0 *2 DEL b *3 SET c ~w6k @12 *2 SELECT 0 *4 SET ~fng ~ 1\r\n");
        assert_eq!(text.escape_ascii().to_string(), expected.as_bytes().escape_ascii().to_string());
        let record = decode(&operation.lines(4)).expect("good").expect("whole");
        assert_eq!((record.id, record.own), (OperationId(17), SegmentSeq(4)));
        assert_eq!(record.others, [3, 12].map(|seq| operation.other(seq)));
    }

    #[test]
    fn long_records_are_cut_into_lines_that_redis_skips() {
        let longest = Owned {
            id: u64::MAX,
            parts: vec![(1, vec![(0, vec![b"x".to_vec()])]), (2, vec![(0, vec![vec![7; 100_000]])])],
            ..Owned::new(0, &[])
        };
        let lines = longest.lines(1);
        assert_eq!(lines.len(), 139);
        assert!(lines.iter().all(|line| line.len() <= LINE_BYTES_MAX && line.starts_with(MARK)));
        let record = decode(&lines).expect("good").expect("whole");
        assert_eq!(record.others, [longest.other(2)]);
    }

    #[test]
    fn damage_is_seen() {
        let line = |text: &str| {
            let sum = checksum(OperationId(1), text.as_bytes());
            vec![format!("#KV:1:1/1:{sum:016x}{text}\r\n").into_bytes()]
        };
        assert!(decode(&line(" @1 @2 *1 a")).expect("good").is_some());
        for text in [
            "",
            " ",
            "@1",
            " x",
            " @",
            " @-1",
            " @01",
            " @1 ",
            " @1 *1 a",
            " @1 @1",
            " @1 +",
            " @1 @2^",
            " @1 @2^x *1 a",
            " @1 @2 @2",
            " @1 @2 a",
            " @1 @2 *0",
            " @1 @2 *2 a",
            " @1 @2 *1  ",
            " @1 @2 *1 ~A",
            " @1 @2 *1 ~AB",
            " @1 @2 *1 ~AA==",
            " @1 @2 *1 ~-_8",
            " @1 @2 *1 ~!A",
            " @1 @2 *99999999999999999999 a",
            " @9223372036854775808",
        ] {
            assert_eq!(decode(&line(text)), Err(Damage::Form), "{text}");
        }
        for text in
            ["#KV:", "#KV:1", "#KV:1:1:x", "#KV::1/1:x", "#KV:1:1/:x", "#KV:1:1/4294967296:x", "#KV:1:1/1:", "#KV:x:1/1:x"]
        {
            assert_eq!(Decoder::default().line(text.as_bytes()), Err(Damage::Form), "{text}");
        }
        for text in ["#KV:1:0/1:x", "#KV:1:2/1:x", "#KV:1:2/2:x", "#KV:1:1/0:x"] {
            assert_eq!(Decoder::default().line(text.as_bytes()), Err(Damage::Sequence), "{text}");
        }
        for text in ["#", "#TS:1", "#KW:1:1/1:x", "#kv:"] {
            assert_eq!(Decoder::default().line(text.as_bytes()), Ok(None), "{text}");
        }
    }

    #[test]
    fn a_lost_moved_or_changed_line_is_seen() {
        let operation = Owned::of_several_lines();
        let lines = operation.lines(1);
        assert!(lines.len() > 3);
        for index in 0..lines.len() - 1 {
            let mut lost = lines.clone();
            lost.remove(index);
            assert_eq!(decode(&lost), Err(Damage::Sequence));
            let mut swapped = lines.clone();
            swapped.swap(index, index + 1);
            assert_eq!(decode(&swapped), Err(Damage::Sequence));
        }
        let short = Owned::new(12, &[(1, "SET a 1"), (2, "SET b 2")]).lines(1).concat();
        for index in 0..short.len() - 2 {
            let mut changed = short.clone();
            changed[index] ^= 1;
            let verdict = decode(&[changed]);
            assert!(!matches!(verdict, Ok(Some(_))), "byte {index}: {verdict:?}");
        }
    }

    fn owned() -> impl Strategy<Value = Owned> {
        let arg = prop_oneof![proptest::collection::vec(any::<u8>(), 0..300), "[ -~]{0,10}".prop_map(String::into_bytes)];
        let effect = (0usize..3, proptest::collection::vec(arg, 1..4));
        let effects = proptest::collection::vec(effect, 1..5);
        (any::<u64>(), proptest::collection::btree_map(1i64..9, effects, 2..5)).prop_map(|(id, parts)| Owned {
            id,
            parts: parts.into_iter().collect(),
            seen_bytes: (0..9).map(|seq| seq * seq).collect(),
            redundancy: Redundancy::Full,
        })
    }

    proptest! {
        #[test]
        fn what_is_written_is_read(operation in owned()) {
            for (own, _) in &operation.parts {
                let record = decode(&operation.lines(*own)).expect("good").expect("whole");
                let others = operation.parts.iter().filter(|(seq, _)| seq != own);
                let expected: Vec<_> = others.map(|(seq, _)| operation.other(*seq)).collect();
                prop_assert_eq!(record, Record { id: OperationId(operation.id), own: SegmentSeq(*own), others: expected });
            }
        }

        #[test]
        fn any_line_is_read_or_refused(line: Vec<u8>, id: u64, text in "[ @*~a-z0-9]{0,40}") {
            let _verdict = Decoder::default().line(&[MARK, &line].concat());
            let sum = checksum(OperationId(id), text.as_bytes());
            let _verdict = Decoder::default().line(format!("#KV:{id}:1/1:{sum:016x}{text}").as_bytes());
        }
    }
}
