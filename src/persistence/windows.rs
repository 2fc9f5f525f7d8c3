//! How the segments of several cores note the windows of the [order](crate::exchange::order), and which of them a crash has left valid.
//!
//! ```text
//! #KV[<number>[ after <number>[ in <seq>]]    a window begins
//! SET a 1
//! #KV]                                        it is whole
//! #KV=<number>                                the segment has all its windows up to this one
//! ```
//!
//! Windows are numbered without gaps across all segments. `after` names the segment's previous window or, in its first, the last one
//! before its set. It is left out if that is the number before. After a rewrite's cut, `in` names the segment of that last one, so
//! that a start can tell whether the base has replaced it.
//!
//! **The rule:** keep the windows up to the first one that is missing. The whole commands of a torn window stay, and end the log.
//!
//! A crash takes only the ends of files. So a missing window was removed by hand, and is no reason to cut, if an `after` names it
//! or a later one that is missing, or if every segment of its set goes on behind it.

use super::aof_reader::{Annotation, AofItem, GUARD};
use super::interleave::{Span, read_in_order};
use super::recovery::Contents;
use super::segment::{Damage, SegmentSeq, number, sets};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;

const OPENING: &[u8] = b"#KV[";
const AFTER: &[u8] = b" after ";
const IN: &[u8] = b" in ";
pub(crate) const CLOSING: &[u8] = b"#KV]\r\n";
const WHOLE_TO: &[u8] = b"#KV=";

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Opening {
    pub number: u64,
    pub after: u64,
    /// The segment that has window `after`, if it is of an earlier set that may not be on disk.
    pub earlier: Option<SegmentSeq>,
}

impl Opening {
    pub(crate) fn write(self, out: &mut Vec<u8>) {
        out.extend_from_slice(OPENING);
        out.extend_from_slice(itoa::Buffer::new().format(self.number).as_bytes());
        if self.after + 1 < self.number || self.earlier.is_some() {
            out.extend_from_slice(AFTER);
            out.extend_from_slice(itoa::Buffer::new().format(self.after).as_bytes());
        }
        if let Some(SegmentSeq(seq)) = self.earlier {
            out.extend_from_slice(IN);
            out.extend_from_slice(itoa::Buffer::new().format(seq).as_bytes());
        }
        out.extend_from_slice(b"\r\n");
    }

    /// `None`: the annotation is of another kind, or damaged.
    pub(crate) fn parse(line: &[u8]) -> Option<Opening> {
        let (first, rest) = split_word(line.strip_prefix(OPENING)?);
        let own = window_number(first)?;
        if rest.is_empty() {
            return Some(Opening { number: own, after: own - 1, earlier: None });
        }
        let (after, rest) = split_word(rest.strip_prefix(AFTER)?);
        let earlier = if rest.is_empty() { None } else { Some(SegmentSeq(number(rest.strip_prefix(IN)?)?.try_into().ok()?)) };
        Some(Opening { number: own, after: number(after).filter(|after| *after < own)?, earlier })
    }
}

fn split_word(text: &[u8]) -> (&[u8], &[u8]) {
    text.split_at(memchr::memchr(b' ', text).unwrap_or(text.len()))
}

/// Parses a window's number, which must be low enough that later numbers cannot overflow.
fn window_number(text: &[u8]) -> Option<u64> {
    number(text).filter(|number| (1..1 << 62).contains(number))
}

pub(crate) fn whole_to(number: u64) -> Vec<u8> {
    [WHOLE_TO, format!("{number}\r\n").as_bytes()].concat()
}

/// Whether an annotation stands behind the end of a window.
pub(crate) fn ends_window(line: &[u8]) -> bool {
    line == CLOSING.trim_ascii_end() || line.starts_with(WHOLE_TO)
}

/// What one segment says about windows. This summary has a fixed size, however many windows there are.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(crate) struct Windows {
    is_guarded: bool,
    /// The `after` of the segment's first window. `None`: the segment has no window.
    start: Option<u64>,
    /// See [`Opening::earlier`].
    earlier: Option<SegmentSeq>,
    last: u64,
    /// The number of complete windows.
    count: u64,
    /// The last window has begun, and its closing line has not been read.
    is_open: bool,
    /// The segment has all its windows up to this one.
    whole_to: u64,
    /// The highest `after` that names a window which the segment lacks.
    removed_to: u64,
    /// Commands stand outside all windows.
    has_loose_commands: bool,
}

impl Windows {
    pub(crate) fn note_line(&mut self, Annotation { line, transaction, .. }: &Annotation<'_>) -> Result<(), Damage> {
        if *line == GUARD {
            self.is_guarded = true;
        } else if line.starts_with(OPENING) {
            let Opening { number, after, earlier } = Opening::parse(line).ok_or(Damage::Form)?;
            if transaction.is_some() || number <= self.last {
                return Err(Damage::Sequence);
            } else if self.has_loose_commands {
                return Err(Damage::Unordered);
            }
            self.close();
            if self.start.is_some() && after > self.last {
                self.removed_to = after;
            }
            self.start.get_or_insert(after);
            self.earlier = self.earlier.or(earlier);
            self.last = number;
            self.whole_to = self.whole_to.max(number - 1);
            self.is_open = true;
        } else if ends_window(line) {
            if transaction.is_some() {
                return Err(Damage::Sequence);
            } else if let Some(text) = line.strip_prefix(WHOLE_TO) {
                self.whole_to = self.whole_to.max(window_number(text).ok_or(Damage::Form)?);
            } else if self.has_loose_commands {
                return Err(Damage::Unordered);
            }
            self.close();
        }
        Ok(())
    }

    fn close(&mut self) {
        if std::mem::take(&mut self.is_open) {
            self.count += 1;
            self.whole_to = self.whole_to.max(self.last);
        }
    }

    #[inline]
    pub(crate) fn note_command(&mut self) {
        self.has_loose_commands |= !self.is_open;
    }

    /// Whether redis-server refuses the segment, or ought to.
    pub(crate) fn is_guarded(&self) -> bool {
        self.is_guarded || self.any()
    }

    fn any(&self) -> bool {
        self.start.is_some()
    }

    /// Whether the segment has commands that load behind all windows of its set. No further window may follow these.
    pub(crate) fn has_tail(&self) -> bool {
        self.has_loose_commands
    }

    fn highest(&self) -> u64 {
        self.last.max(self.whole_to)
    }
}

/// The highest number that the segments have.
pub(crate) fn last_number(contents: &[Contents]) -> u64 {
    contents.iter().map(|own| own.windows.highest()).max().unwrap_or(0)
}

/// In the last set that has windows, the segments that do not state yet that they have all of their windows.
pub(crate) fn unclosed(contents: &[Contents]) -> impl Iterator<Item = &Contents> {
    let last = last_number(contents);
    let set = sets(contents, |own| (own.line, own.bytes)).filter(|set| set.iter().any(|own| own.windows.any())).last();
    set.into_iter().flatten().filter(move |own| own.line.is_some() && own.windows.whole_to < last)
}

/// Adds the cuts that leave a prefix of the order. `cuts` has the segments that lose all their commands for other reasons.
pub(crate) fn cut_to_prefix(contents: &[Contents], paths: &[&Path], cuts: &mut BTreeMap<SegmentSeq, u64>) -> io::Result<()> {
    let none = Windows::default();
    let windows_of = |own: &'_ Contents| if cuts.contains_key(&own.segment) { none.clone() } else { own.windows.clone() };
    let windows: Vec<Windows> = contents.iter().map(windows_of).collect();
    // A core's later segment is kept only if its earlier ones are whole. A repair takes the end of a segment all the same.
    let whole_to = |at: usize| {
        let of_core = (at..contents.len()).filter(|later| contents[*later].line == contents[at].line);
        let until_cut =
            of_core.scan(false, |is_cut, later| (!std::mem::replace(is_cut, contents[later].is_to_be_cut)).then_some(later));
        until_cut.map(|later| windows[later].whole_to).max().unwrap_or(0)
    };
    let emptied = contents.iter().filter(|own| own.bytes == 0).count();
    // The last window of the sets so far, and the number up to which the sets from that window's on are known to have lost none.
    let mut previous: Option<u64> = None;
    let mut intact_since = u64::MAX;
    let mut end = 0;
    for set in sets(contents, |own| (own.line, own.bytes)) {
        let range = end..end + set.len();
        end = range.end;
        let Some(cores) = set.iter().find_map(|own| own.line).map(|line| line.cores).filter(|cores| *cores > 1) else { continue };
        let intact = match set.iter().filter(|own| own.line.is_some()).count() {
            count if count == cores => range.clone().map(whole_to).min().unwrap_or(0),
            // Somebody has taken a segment out of the manifest.
            count if count + emptied < cores => u64::MAX,
            _ => 0,
        };
        let own = &windows[range.clone()];
        let Some(start) = own.iter().filter_map(|own| own.start).min() else {
            intact_since = intact_since.min(intact);
            previous = previous.or(set.iter().any(|own| own.is_to_be_cut).then_some(0));
            continue;
        };
        let last = own.iter().map(|own| own.last).max().unwrap_or(0);
        let removed_to = own.iter().flat_map(|own| [own.removed_to, own.start.unwrap_or(0)]).fold(intact, u64::max);
        let is_whole = start + own.iter().map(|own| own.count).sum::<u64>() == last || removed_to >= last - 1;
        let follows_listed = own.iter().any(|own| own.earlier >= Some(contents[0].segment));
        let first_cut = if previous.or(follows_listed.then_some(0)).is_some_and(|last| start > last.max(intact_since)) {
            Some(range.start)
        } else {
            (!is_whole && cut_at_gap(set, &paths[range.clone()], removed_to, cuts)?).then_some(range.end)
        };
        if let Some(first) = first_cut {
            cuts.extend(contents[first..].iter().filter(|own| !own.is_empty()).map(|own| (own.segment, own.head_bytes)));
            break;
        }
        let is_torn = own.iter().any(|own| own.is_open && own.last == last);
        previous = Some(last - u64::from(is_torn));
        intact_since = intact;
    }
    Ok(())
}

/// Reads a set again, and cuts it behind the first window after `intact` that is missing or torn. Returns false if there is no
/// such window, or no window follows it.
fn cut_at_gap(set: &[Contents], paths: &[&Path], intact: u64, cuts: &mut BTreeMap<SegmentSeq, u64>) -> io::Result<bool> {
    let span = |(own, path): (&Contents, &&Path)| Span::of(path, *cuts.get(&own.segment).unwrap_or(&own.bytes));
    let spans: Vec<Span> = set.iter().zip(paths).map(span).collect();
    let mut whole = intact;
    let mut is_cut = false;
    read_in_order(&spans, |at, item| {
        if let AofItem::Annotation(Annotation { line, offset, .. }) = item
            && let Some(Opening { number, .. }) = Opening::parse(line)
        {
            let own = &set[at];
            if number > whole + 1 {
                is_cut = true;
                cuts.entry(own.segment).or_insert(*offset);
            } else if !(own.windows.is_open && own.windows.last == number) {
                whole = whole.max(number);
            }
        }
        Ok(())
    })?;
    Ok(is_cut)
}

#[cfg(test)]
mod tests;
