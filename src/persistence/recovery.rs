//! Surveys the segments before anything is loaded, and decides what a crash has made invalid. [`windows`](super::windows) has the rule
//! between cores, and [`legacy`] those of earlier formats.

use super::aof_reader::{Annotation, Command};
use super::checkpoint::Trail;
use super::legacy::spanning::OperationId;
use super::legacy::{self, Completion, Disagreement, Notes};
use super::segment::{AFTER, Damage, Line, SETTLED, SegmentSeq, number};
use super::windows::Windows;
use std::collections::{BTreeMap, BTreeSet};

/// What a start needs to know of one segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Contents {
    pub segment: SegmentSeq,
    /// The core that has written the segment, and the length of the line that says so. `None` and 0: kvcore has not written it.
    pub line: Option<Line>,
    pub head_bytes: u64,
    /// The core's previous segment and its length, if that segment may not have been fully synced when the core switched to this
    /// one. `None`: it was synced, or there was none.
    pub after: Option<(SegmentSeq, u64)>,
    /// The segment's length up to the end of its last whole block.
    pub bytes: u64,
    /// `--check-aof` is about to cut the segment at `bytes`. A block that is missing after that cut counts as lost, not as
    /// removed by a user.
    pub is_to_be_cut: bool,
    pub trail: Trail,
    pub windows: Windows,
    pub legacy: Notes,
}

impl Contents {
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes <= self.head_bytes
    }

    /// Whether one of the `later` segments shows that this one was on disk as a whole.
    fn is_settled(&self, later: &[Contents]) -> bool {
        self.line.is_some() && later.iter().any(|other| other.line == self.line && other.after.is_none() && !other.is_empty())
    }

    /// Whether a crash may have left the segment with a torn tail, given the `later` segments. A segment followed by another of
    /// the same core was fully synced, unless that one's `after` says otherwise.
    pub(crate) fn may_be_cut(&self, later: &[Contents]) -> bool {
        let fits = |other: &Contents| match (self.line, other.line) {
            (Some(own), Some(line)) => own.cores == line.cores && (own.core != line.core || other.after.is_some()),
            _ => false,
        };
        later.iter().all(|other| other.is_empty() || fits(other))
    }
}

/// Collects a segment's [`Contents`] while it is read.
#[derive(Debug)]
pub(crate) struct Survey {
    contents: Contents,
    legacy: legacy::Survey,
}

impl Survey {
    pub(crate) fn new(segment: SegmentSeq) -> Survey {
        let contents = Contents {
            segment,
            line: None,
            head_bytes: 0,
            after: None,
            bytes: 0,
            is_to_be_cut: false,
            trail: Trail::default(),
            windows: Windows::default(),
            legacy: Notes::default(),
        };
        Survey { contents, legacy: legacy::Survey::of(segment) }
    }

    /// For a file without its manifest, whose records may be of any segment.
    pub(crate) fn of_unknown_segment() -> Survey {
        Survey { legacy: legacy::Survey::default(), ..Survey::new(SegmentSeq(0)) }
    }

    pub(crate) fn annotation(&mut self, annotation: &Annotation<'_>) -> Result<(), Damage> {
        if annotation.offset == 0 {
            self.contents.line = Line::parse(annotation.line);
            self.contents.head_bytes = self.contents.line.map_or(0, |line| line.head().len() as u64);
        }
        self.contents.windows.note_line(annotation)?;
        self.contents.trail.note_line(annotation.line, annotation.offset, annotation.end);
        if let Some(before) = annotation.line.strip_prefix(AFTER) {
            self.contents.after = Some(before_this(before).ok_or(Damage::Form)?);
        } else if annotation.line == SETTLED.trim_ascii_end() {
            self.contents.after = None;
        }
        self.legacy.annotation(annotation)
    }

    pub(crate) fn command(&mut self, command: &Command<'_>) -> Result<(), Damage> {
        if !["multi", "exec", "select"].iter().any(|name| command.args.is(0, name)) {
            self.contents.trail.note_write(command.end);
            self.legacy.note_write();
        }
        self.contents.windows.note_command();
        let ends_block = command.transaction.is_none() || command.args.is(0, "exec");
        self.contents.trail.note_command(command.raw, ends_block);
        if ends_block { self.legacy.end_block() } else { Ok(()) }
    }

    /// What the segment holds up to its end, or to the offset where its tail is cut.
    pub(crate) fn finish(self, bytes: u64) -> Contents {
        Contents { bytes, legacy: self.legacy.finish(), ..self.contents }
    }
}

/// Parses the output of [`Line::after`]: a segment and its length.
fn before_this(text: &[u8]) -> Option<(SegmentSeq, u64)> {
    let text = text.strip_prefix(b"@")?;
    let (segment, bytes) = text.split_at(text.iter().position(|&byte| byte == b'^')?);
    Some((SegmentSeq(i64::try_from(number(segment)?).ok()?), number(&bytes[1..])?))
}

/// The repairs that startup must apply to the segments before loading them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Recovery {
    /// Where to cut segments: what follows that offset depends on something that another segment has lost.
    pub cuts: BTreeMap<SegmentSeq, u64>,
    /// A cut is due to bytes that had been written. Otherwise the process may just have died between the writes of two cores.
    pub has_lost_bytes: bool,
    /// Appended after the cuts; by segment, and within one in their order.
    pub completions: Vec<Completion>,
    /// Parts that cannot be completed, as somebody has removed their segment from the manifest, or has shortened it.
    pub incomplete: Vec<(OperationId, SegmentSeq)>,
}

impl Recovery {
    pub(crate) fn completions_of(&self, segment: SegmentSeq) -> Vec<&Completion> {
        self.completions.iter().filter(|completion| completion.segment == segment).collect()
    }
}

/// Cuts the segments whose core's previous segment has lost its end, and applies the rules of earlier formats. `contents` lists
/// each segment that was read, once, in manifest order.
pub(crate) fn recover(contents: &[Contents]) -> Result<Recovery, Disagreement> {
    let mut bytes: BTreeMap<SegmentSeq, u64> = contents.iter().map(|contents| (contents.segment, contents.bytes)).collect();
    let mut cuts = BTreeMap::new();
    let is_settled = |(at, segment): &(usize, &Contents)| segment.is_settled(&contents[at + 1..]);
    let settled: BTreeSet<SegmentSeq> = contents.iter().enumerate().filter(is_settled).map(|(_, own)| own.segment).collect();
    for later in contents.iter().filter(|later| !later.is_empty()) {
        let is_short = |(before, due): (SegmentSeq, u64)| bytes.get(&before).is_some_and(|&bytes| bytes < due);
        let has_lost = |after: (SegmentSeq, u64)| is_short(after) && !settled.contains(&after.0);
        if later.after.is_some_and(has_lost) {
            // This segment depends on bytes that the core's previous segment lost in a machine failure.
            bytes.insert(later.segment, later.head_bytes);
            cuts.insert(later.segment, later.head_bytes);
        }
    }
    legacy::recover(contents, cuts, settled)
}
