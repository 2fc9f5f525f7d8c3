//! Encodes what one core appends to its segment: windows of effects, as commands.
//!
//! The encoder adds what the effects lack: `#TS:<seconds>`, at most once a second and if enabled, SELECT, and the ends of a
//! block:
//!
//! ```text
//! #TS:1700000000\r\n                 ┐ never inside a block: redis-check-aof --truncate-to-timestamp cuts here
//! SELECT 0                           │
//! SET a 1                            ┘ a group of one effect needs no block
//! MULTI
//!   SET a 2
//!   SET b 2
//! EXEC
//! ```
//!
//! Does not write to files: bytes are appended to a buffer of the caller.

use std::fmt;
use std::fs::File;
use std::io::{Read, Write};
use std::path::Path;

use kvreplication::encoded::Encoded;
use kvshard::rope::Rope;

const HEAD: &[u8] = b"#KVSEGMENT:";
/// The prefix of the line that [`Line::after`] builds.
pub(crate) const AFTER: &[u8] = b"#KVAFTER:";
/// Appended to a segment that begins with an [`AFTER`] line, once the core's earlier segments are on disk.
pub(crate) const SETTLED: &[u8] = b"#KVSETTLED\r\n";

/// The sequence number that the manifest gives a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SegmentSeq(pub i64);

/// Why annotation lines were refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Damage {
    /// Not in the form of a line or record.
    Form,
    /// A line of a record is missing, or at the wrong position.
    Sequence,
    Checksum,
    /// Commands stand outside any window, although a window follows them.
    Unordered,
    /// The record was written for another segment.
    Elsewhere(SegmentSeq),
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Damage::Form => f.write_str("malformed #KV annotation"),
            Damage::Sequence => f.write_str("a line of a #KV annotation is missing or at the wrong place"),
            Damage::Unordered => {
                f.write_str("the commands before this line stand outside #KV[ and #KV], so their order is unknown")
            }
            Damage::Checksum => f.write_str("wrong checksum of a #KV annotation"),
            Damage::Elsewhere(segment) => write!(f, "#KV annotation of the segment with sequence number {}", segment.0),
        }
    }
}

/// Decimal digits without sign or leading zeros.
pub(super) fn number(digits: &[u8]) -> Option<u64> {
    if digits.is_empty() || (digits[0] == b'0' && digits.len() > 1) {
        return None;
    }
    digits.iter().try_fold(0u64, |value, digit| {
        let digit = digit.wrapping_sub(b'0');
        if digit > 9 { None } else { value.checked_mul(10)?.checked_add(u64::from(digit)) }
    })
}

/// The core that a segment belongs to, and the number of cores. A core's segments continue one another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Line {
    pub core: usize,
    pub cores: usize,
}

impl Line {
    /// The first line of a segment; redis-server skips it.
    pub(crate) fn head(self) -> Vec<u8> {
        format!("#KVSEGMENT:{}/{}\r\n", self.core + 1, self.cores).into_bytes()
    }

    /// The second line of a segment that was started before the core's previous `segment`, `bytes` long, was fully synced.
    pub(crate) fn after(segment: SegmentSeq, bytes: u64) -> Vec<u8> {
        [AFTER, format!("@{}^{bytes}\r\n", segment.0).as_bytes()].concat()
    }

    /// Whether a file begins as a segment does.
    pub(crate) fn begins(path: &Path) -> bool {
        let mut start = [0; HEAD.len()];
        File::open(path).and_then(|mut file| file.read_exact(&mut start)).is_ok() && start == HEAD
    }

    /// `None`: the file is no segment, or cannot be read.
    pub(crate) fn of_file(path: &Path) -> Option<Line> {
        let mut start = Vec::new();
        File::open(path).ok()?.take(64).read_to_end(&mut start).ok()?;
        Line::parse(start.split(u8::is_ascii_whitespace).next()?)
    }

    /// Reads the first line of a segment, without its line end. `None`: the annotation is of another kind.
    pub(crate) fn parse(annotation: &[u8]) -> Option<Line> {
        let text = std::str::from_utf8(annotation.strip_prefix(HEAD)?).ok()?;
        let (core, cores) = text.split_once('/')?;
        let line = Line { core: core.parse::<usize>().ok()?.checked_sub(1)?, cores: cores.parse().ok()? };
        (line.core < line.cores).then_some(line)
    }
}

/// Divides a manifest's files into *sets*: the segments that the cores had at one time. Any other file is a set of its own.
/// `head_of` gives a file's first line and its length. A repair may have emptied a segment.
pub(crate) fn sets<T>(files: &[T], head_of: impl Fn(&T) -> (Option<Line>, u64)) -> impl Iterator<Item = &[T]> {
    let mut latest = None;
    files.chunk_by(move |one, next| {
        if let (line, 1..) = head_of(one) {
            latest = line;
        }
        latest.is_some_and(|Line { core, cores }| match head_of(next) {
            (Some(next), _) => next.cores == cores && next.core > core,
            (None, bytes) => bytes == 0 && core + 1 < cores,
        })
    })
}

/// Writes the text of one segment.
#[derive(Clone, Default, Debug)]
pub(crate) struct SegmentEncoder {
    /// The database that the text so far has selected.
    selected: Option<usize>,
    timestamps: bool,
    /// Seconds since 1970.
    last_timestamp: i64,
}

impl SegmentEncoder {
    /// For an empty segment, or one with unknown contents. `timestamps` is aof-timestamp-enabled.
    pub(crate) fn new(timestamps: bool) -> SegmentEncoder {
        SegmentEncoder { selected: None, timestamps, last_timestamp: 0 }
    }

    pub(crate) fn set_timestamps(&mut self, enabled: bool) {
        self.timestamps = enabled;
    }

    /// The database that the next command would run in, if it selected none.
    pub(crate) fn database(&self) -> usize {
        self.selected.unwrap_or(0)
    }

    pub(crate) fn commands(&mut self, commands: &Encoded, out: &mut Rope) {
        commands.write_to(&mut self.selected, out);
    }

    /// Appends the time, if it is due.
    pub(crate) fn timestamp(&mut self, now: i64, out: &mut Vec<u8>) {
        if self.timestamps && self.last_timestamp < now {
            self.last_timestamp = now;
            let _infallible = write!(out, "#TS:{now}\r\n");
        }
    }
}

#[cfg(test)]
pub(crate) mod testing {
    use super::*;
    use crate::persistence::legacy::spanning::{END_MARK, Operation, Redundancy, annotate};
    use kvshard::Effects;
    use kvshard::effects::{EXEC, MULTI, Sink};

    impl SegmentEncoder {
        /// Appends effects, group by group. `now` is in seconds since 1970.
        pub(crate) fn effects(&mut self, now: i64, effects: &Effects, out: &mut impl Sink) {
            if !effects.is_empty() {
                self.timestamp(now, out.tail());
                effects.write_log(&mut self.selected, out);
            }
        }

        /// Appends to the segment `own`, as formats up to 11 did, its part of an operation: its effects as one block, with its record as
        /// an annotation. If the operation has a part in this segment only, the effects are written group by group, without
        /// annotation. If it has none here, nothing is written.
        pub(crate) fn operation(&mut self, now: i64, operation: &Operation<'_>, own: SegmentSeq, out: &mut impl Sink) {
            let Some(effects) = operation.effects_of(own) else { return };
            if !operation.spans_segments() {
                return self.effects(now, effects, out);
            }
            self.timestamp(now, out.tail());
            out.tail().extend_from_slice(MULTI);
            annotate(operation, own, out.tail());
            effects.write_block(&mut self.selected, out);
            out.tail().extend_from_slice(EXEC);
            if operation.redundancy == Redundancy::None {
                out.tail().extend_from_slice(END_MARK);
                let _infallible = write!(out.tail(), "{}\r\n", operation.id.0);
            }
        }
    }

    /// Groups of (database, command in words).
    pub(crate) fn groups(groups: &[&[(usize, &str)]]) -> Effects {
        let mut effects = Effects::default();
        for group in groups {
            effects.begin();
            for (db, text) in *group {
                let words: Vec<&[u8]> = text.split(' ').map(str::as_bytes).collect();
                effects.push(*db, None, words.into_iter());
            }
            effects.end();
        }
        effects
    }
}

#[cfg(test)]
mod tests {
    use super::super::legacy::spanning::{Operation, OperationId, Redundancy, SegmentPart};
    use super::testing::groups;
    use super::*;
    use kvshard::Effects;

    /// Commands in words; annotations as they are.
    fn words(text: &[u8]) -> Vec<String> {
        use super::super::aof_reader::{AofItem, AofReader};
        let mut reader = AofReader::new().with_annotations();
        reader.feed(text);
        let mut lines = Vec::new();
        loop {
            match reader.next().expect("good text") {
                AofItem::Command(command) => {
                    let args: Vec<String> = command.args.iter().map(|arg| arg.escape_ascii().to_string()).collect();
                    lines.push(args.join(" "));
                }
                AofItem::Annotation(annotation) => lines.push(annotation.line.escape_ascii().to_string()),
                _ => break,
            }
        }
        assert!(matches!(reader.finish(), Ok(super::super::aof_reader::End::Whole { .. })));
        lines
    }

    #[test]
    fn a_head_tells_whose_segment_it_is() {
        let line = Line { core: 1, cores: 12 };
        assert_eq!(line.head(), b"#KVSEGMENT:2/12\r\n");
        assert_eq!(Line::parse(b"#KVSEGMENT:2/12"), Some(line));
        for other in ["#KVSEGMENT:0/1", "#KVSEGMENT:2/1", "#KVSEGMENT:1", "#KVSEGMENT:a/b", "#KV:1:1/1:x", "#TS:1"] {
            assert_eq!(Line::parse(other.as_bytes()), None, "{other}");
        }
    }

    #[test]
    fn databases_are_selected_where_they_change() {
        let mut encoder = SegmentEncoder::new(false);
        let mut out = Vec::new();
        encoder.effects(1, &groups(&[&[(0, "SET a 1")]]), &mut out);
        encoder.effects(1, &Effects::default(), &mut out);
        encoder.effects(1, &groups(&[&[(0, "DEL b"), (3, "INCR c")], &[(3, "INCR d")]]), &mut out);
        encoder.effects(1, &groups(&[&[(3, "INCR c")]]), &mut out);
        encoder = SegmentEncoder::new(false);
        encoder.effects(1, &groups(&[&[(3, "INCR c"), (3, "INCR d")]]), &mut out);
        let before = ["SELECT 0", "SET a 1", "MULTI", "DEL b", "SELECT 3", "INCR c", "EXEC", "INCR d", "INCR c"];
        let after = ["SELECT 3", "MULTI", "INCR c", "INCR d", "EXEC"];
        assert_eq!(words(&out), [&before[..], &after].concat());
        assert!(out.starts_with(b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\n1\r\n"));
    }

    #[test]
    fn timestamps_come_once_a_second_and_outside_of_blocks() {
        let effects = groups(&[&[(0, "SET a 1"), (0, "SET a 1")]]);
        let mut out = Vec::new();
        let mut encoder = SegmentEncoder::new(true);
        for now in [100, 100, 99, 101] {
            encoder.effects(now, &effects, &mut out);
            encoder.effects(now + 10, &Effects::default(), &mut out);
        }
        encoder.set_timestamps(false);
        encoder.effects(200, &groups(&[&[(0, "SET a 1")]]), &mut out);
        let block = ["MULTI", "SET a 1", "SET a 1", "EXEC"];
        let expected: Vec<&str> =
            [&["#TS:100", "SELECT 0"], &block[..], &block, &block, &["#TS:101"], &block, &["SET a 1"]].concat();
        assert_eq!(words(&out), expected);
    }

    #[test]
    fn an_operation_is_a_block_with_the_parts_of_the_others() {
        let (a, b) = (groups(&[&[(0, "SET a 1")], &[(0, "DEL c"), (0, "DEL d")]]), groups(&[&[(0, "SET b 1")]]));
        let none = Effects::default();
        let part = |seq, seen_bytes, effects| SegmentPart { segment: SegmentSeq(seq), seen_bytes, effects };
        // The last part is only a dependency; the one before it gets only the annotation.
        let parts = [part(3, 9, &a), part(4, 0, &b), part(5, 0, &none), part(2, 7, &none)];
        let operation = Operation { id: OperationId(17), parts: &parts, redundancy: Redundancy::Full };
        let encode = |operation, own| {
            let mut out = Vec::new();
            SegmentEncoder::new(true).operation(1, operation, SegmentSeq(own), &mut out);
            words(&out)
        };
        let mut lines = encode(&operation, 3);
        let annotation = lines.remove(2);
        assert_eq!(lines, ["#TS:1", "MULTI", "SELECT 0", "SET a 1", "DEL c", "DEL d", "EXEC"]);
        assert!(
            annotation.starts_with("#KV:17:1/1:") && annotation.ends_with(" @3 @4 *2 SELECT 0 *3 SET b 1 @2^7"),
            "{annotation}"
        );
        let told = encode(&operation, 5);
        assert_eq!([&told[..2], &told[3..]].concat(), ["#TS:1", "MULTI", "EXEC"]);
        assert!(
            told[2].ends_with(" @5 @3^9 *2 SELECT 0 *3 SET a 1 *2 DEL c *2 DEL d @4 *2 SELECT 0 *3 SET b 1 @2^7"),
            "{}",
            told[2]
        );
        assert!(encode(&operation, 6).is_empty());
        assert_eq!(
            encode(&Operation { id: OperationId(18), parts: &parts[1..2], redundancy: Redundancy::Full }, 4),
            ["#TS:1", "SELECT 0", "SET b 1"]
        );
    }
}
