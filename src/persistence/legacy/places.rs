//! How the segments of formats 12 and 13 note the places of the order, and which prefix of it they hold after a crash.
//!
//! ```text
//! #KV{                        commands of a place follow; absent if this core has none
//! SET a 1
//! #KV}<number>[/<parts>][+]   the trailer: all commands so far belong to places up to this one
//! ```
//!
//! Trailers are numbered without gaps across all segments. `parts` is the number of segments that have the trailer, if there are
//! several. `+`: the core is open, so the order cannot end here, nor anywhere before this core's next trailer without `+`.
//!
//! **The rule:** keep the longest prefix of places in which no trailer is missing, and at whose end no core is open.
//!
//! A crash takes only the ends of files. So a trailer that is missing although every core has a later one was removed by hand, and is
//! no reason to cut. Nor is one before commands that stand outside all places: whoever has appended those had loaded everything.

use crate::persistence::recovery::Contents;
use crate::persistence::segment::{Line, SegmentSeq, number};
use std::collections::{BTreeMap, BTreeSet};

const OPENING: &[u8] = b"#KV{\r\n";
const TRAILER: &[u8] = b"#KV}";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Trailer {
    number: u64,
    parts: u32,
    is_open: bool,
}

impl Trailer {
    /// Reads what follows [`TRAILER`]. A number must leave room for the later ones.
    fn parse(text: &[u8]) -> Option<Trailer> {
        let closed = text.strip_suffix(b"+");
        let mut words = closed.unwrap_or(text).splitn(2, |&byte| byte == b'/');
        let first = number(words.next()?).filter(|first| (1..1 << 62).contains(first))?;
        let parts = words.next().map_or(Some(1), |parts| number(parts)?.try_into().ok())?;
        Some(Trailer { number: first, parts, is_open: closed.is_some() })
    }

    fn stands_alone(self) -> bool {
        self.parts == 1 && !self.is_open
    }
}

/// What one segment says about places.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(crate) struct Brackets {
    closed: Vec<Bracket>,
    /// The offset of an opening line that has no trailer in this segment.
    unclosed: Option<u64>,
    /// A command stands outside all places, as one does that redis-server or a later format has written.
    has_foreign_commands: bool,
    /// The next trailer begins a bracket of its own, as a start may cut the segment here.
    is_at_boundary: bool,
}

/// A part of a place, or consecutive places that this segment has alone. The others cannot make a start cut between those.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Bracket {
    start: u64,
    /// The offset behind the last trailer.
    end: u64,
    first: u64,
    last: Trailer,
}

impl Brackets {
    /// Notes an annotation outside a transaction. False: it is a damaged trailer.
    pub(crate) fn note_line(&mut self, line: &[u8], offset: u64, end: u64) -> bool {
        if line == OPENING.trim_ascii_end() {
            self.unclosed.get_or_insert(offset);
        } else if let Some(text) = line.strip_prefix(TRAILER) {
            let Some(trailer) = Trailer::parse(text) else { return false };
            let start = self.unclosed.take().unwrap_or(offset);
            let may_join = trailer.stands_alone() && !std::mem::take(&mut self.is_at_boundary);
            match self
                .closed
                .last_mut()
                .filter(|before| may_join && before.last.stands_alone() && before.last.number + 1 == trailer.number)
            {
                Some(before) => *before = Bracket { end, last: trailer, ..*before },
                None => self.closed.push(Bracket { start, end, first: trailer.number, last: trailer }),
            }
        } else {
            self.is_at_boundary |= self.unclosed.is_none();
        }
        true
    }

    pub(crate) fn note_command(&mut self) {
        self.has_foreign_commands |= self.unclosed.is_none();
    }

    fn up_to(&self, bytes: u64) -> &[Bracket] {
        &self.closed[..self.closed.partition_point(|bracket| bracket.end <= bytes)]
    }
}

/// The number of the last trailer that is left after `cuts`; 0: none is.
fn last_trailer(contents: &[Contents], cuts: &BTreeMap<SegmentSeq, u64>) -> u64 {
    let last = |own: &Contents| {
        own.legacy.brackets.up_to(*cuts.get(&own.segment).unwrap_or(&own.bytes)).last().map(|last| last.last.number)
    };
    contents.iter().filter_map(last).max().unwrap_or(0)
}

/// Adds the cuts that leave a prefix of the order. `cuts` has those that are due for other reasons.
pub(crate) fn cut_to_prefix(contents: &[Contents], cuts: &mut BTreeMap<SegmentSeq, u64>) {
    let foreign =
        contents.iter().rposition(|own| own.legacy.brackets.has_foreign_commands || (own.line.is_none() && !own.is_empty()));
    // Such commands are appended to the last segment of a set.
    let (accepted, own) = contents.split_at(foreign.map_or(0, |at| at + 1));
    let Some(Line { cores, .. }) = own.iter().rfind(|own| !own.is_empty()).and_then(|own| own.line) else { return };
    // A repair may have taken even the first line.
    let emptied = own.iter().filter(|own| own.line.is_none()).count();
    // A start with another number of cores has repaired what came before it.
    let other = own.iter().rposition(|own| !own.is_empty() && own.line.is_some_and(|line| line.cores != cores));
    let own: Vec<(usize, &Contents)> = own[other.map_or(0, |at| at + 1)..]
        .iter()
        .filter_map(|own| Some((own.line.filter(|line| line.cores == cores)?.core, own)))
        .collect();
    if own.iter().map(|(core, _)| core).collect::<BTreeSet<_>>().len() + emptied < cores {
        return;
    }
    let length = |own: &Contents, cuts: &BTreeMap<SegmentSeq, u64>| *cuts.get(&own.segment).unwrap_or(&own.bytes);
    let mut all: Vec<(usize, Bracket)> = Vec::new();
    let mut last_of_core = vec![0; cores];
    // A repair takes the end of a segment like a crash, also if that segment has successors.
    let mut intact = if contents.iter().any(|own| own.is_to_be_cut && own.line.is_none()) { 0 } else { u64::MAX };
    for (core, own) in &own {
        for bracket in own.legacy.brackets.up_to(length(own, cuts)) {
            all.push((*core, *bracket));
            last_of_core[*core] = bracket.last.number;
        }
        if own.is_to_be_cut {
            intact = intact.min(last_of_core[*core]);
        }
    }
    let intact = last_of_core.into_iter().fold(intact, u64::min);
    all.sort_by_key(|(_, bracket)| bracket.first);
    let first = all.first().map_or(u64::MAX, |(_, bracket)| bracket.first);
    let earlier = contents.iter().flat_map(|own| own.legacy.brackets.up_to(length(own, cuts))).map(|bracket| bracket.last.number);
    let before = earlier.filter(|number| *number < first).max().unwrap_or(0).max(last_trailer(accepted, cuts));
    let kept = last_of_prefix(&all, intact, before);
    for core in 0..cores {
        let segments = own.iter().filter(|(of, _)| *of == core).map(|(_, own)| *own);
        // A core's commands at the end of one segment may have their trailer in the next.
        let mut cut = None;
        for own in segments.clone() {
            let brackets = own.legacy.brackets.up_to(length(own, cuts));
            let (staying, going) = brackets.split_at(brackets.partition_point(|bracket| bracket.last.number <= kept));
            let next = own.legacy.brackets.closed.get(brackets.len()).map(|torn| torn.start).or(own.legacy.brackets.unclosed);
            let start = going.first().map(|bracket| bracket.start).or(next).filter(|start| *start < length(own, cuts));
            cut = cut.filter(|_| staying.is_empty()).or(start.map(|start| (own.segment, start)));
        }
        let Some((segment, offset)) = cut else { continue };
        cuts.insert(segment, offset);
        cuts.extend(
            segments.filter(|later| later.segment > segment && !later.is_empty()).map(|later| (later.segment, later.head_bytes)),
        );
    }
}

/// The last trailer of the prefix. `all`: each with its core, by number. `before`: the last trailer before these. No crash has
/// taken any up to `intact`.
fn last_of_prefix(all: &[(usize, Bracket)], intact: u64, before: u64) -> u64 {
    let mut open = BTreeSet::new();
    let mut previous = before;
    let mut kept = before;
    for parts in all.chunk_by(|(_, one), (_, next)| one.first == next.first) {
        let Bracket { first, last, .. } = parts[0].1;
        if first > intact && (first > previous + 1 || parts.len() < last.parts as usize) {
            break;
        }
        for (core, bracket) in parts {
            _ = if bracket.last.is_open { open.insert(*core) } else { open.remove(core) };
        }
        previous = last.number;
        if open.is_empty() {
            kept = kept.max(previous);
        }
    }
    kept
}

#[cfg(test)]
mod tests;
