//! What a start repairs in segments of formats up to 11.
//!
//! An operation over several shards appends one block to the segment of each. A crash may leave some of these blocks and lose
//! others, with the tail of their segment. Before anything is loaded the segments are repaired ([`recover`]). If a required block
//! is lost, the other segments are truncated at theirs: no reply has left behind these. If another block holds its effects, it is
//! completed instead, at the end of the segment that has lost it:
//!
//! ```text
//!   segment 3   … MULTI  #KV:17 [4: DEL b]  SET a 1  EXEC …            is whole
//!   segment 4   … MULTI  #KV:17 [3: SET          ▒▒ lost ▒▒            is cut before MULTI, and MULTI … DEL b EXEC appended
//! ```
//!
//! **Dependencies.** A lost part may be appended only if its segment still has all the data that the operation saw there. Each
//! block therefore records how long the other segments were when their keys were lent. If one of them is now shorter (only after
//! a machine failure without `always`), the operation cannot be completed: the segments that still have it are truncated at its
//! block.
//!
//! **Changes to all shards** (FLUSHALL, SWAPDB) start new segments, and are written to the first of these. The other new segments
//! begin with a block that holds only the annotation, so that no later write is durable without the change. SWAPDB depends on the
//! previous segments, which it lists without commands. FLUSHALL does not depend on them.
//!
//! **Edits.** A segment that was on disk when its core went on in the next one has lost nothing. If it is shorter than an operation
//! saw it, somebody has removed a command, and that is no reason to cut.
//!
//! **Order.** An operation's id is drawn from one counter while all its locks are held. Of two operations that touch one key
//! the first to run therefore has the smaller id, and lost parts are appended in the order of their ids, behind all that the
//! segment still has and before the next segment of its core.
//!
//! Knows nothing of files and shards. Damaged annotations are refused, never guessed at.

use super::places;
use super::spanning::{Operation, OperationId, OtherPart, Redundancy, annotate};
use crate::persistence::recovery::{Contents, Recovery};
use crate::persistence::segment::SegmentSeq;
use kvshard::effects::{EXEC, MULTI};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// A part of an operation that its segment has lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Completion {
    pub segment: SegmentSeq,
    pub operation: OperationId,
    /// The segment's length when the operation had locked its keys there; 0: unknown.
    pub seen_bytes: u64,
    /// They begin with SELECT.
    pub commands: Vec<u8>,
}

impl Completion {
    /// Appends the part as a block, behind which the segment's database is unknown.
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(MULTI);
        annotate(&Operation { id: self.operation, parts: &[], redundancy: Redundancy::Full }, self.segment, out);
        out.extend_from_slice(&self.commands);
        out.extend_from_slice(EXEC);
    }
}

/// One of the files is not what was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Disagreement {
    /// Two segments disagree about what an operation does to this one.
    Effects(OperationId, SegmentSeq),
    /// The operation's block was removed from this segment, but not from all.
    Removed(OperationId, SegmentSeq),
}

impl fmt::Display for Disagreement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Disagreement::Effects(OperationId(id), SegmentSeq(seq)) => {
                write!(f, "#KV annotations disagree about what operation {id} does to the segment with sequence number {seq}")
            }
            Disagreement::Removed(OperationId(id), SegmentSeq(seq)) => write!(
                f,
                "The segment with sequence number {seq} lacks its block of operation {id}: it seems to be edited. Put the block \
                 back and remove only commands from it, or remove the blocks with '#KV:{id}:' from the other files too"
            ),
        }
    }
}

/// For each operation with at least one surviving block, finds the completions that restore it or the truncations that remove it
/// from all segments. `cuts`: those that are due already. The `settled` segments have lost nothing to a crash.
pub(crate) fn recover(
    contents: &[Contents],
    mut cuts: BTreeMap<SegmentSeq, u64>,
    mut settled: BTreeSet<SegmentSeq>,
) -> Result<Recovery, Disagreement> {
    let length = |own: &Contents| (own.segment, *cuts.get(&own.segment).unwrap_or(&own.bytes));
    let mut bytes: BTreeMap<SegmentSeq, u64> = contents.iter().map(length).collect();
    let mut found = look(contents, &bytes, &settled)?;
    let has_lost_bytes = !cuts.is_empty() || found.has_lost_bytes;
    // A cut may remove what other operations need, which makes another cut necessary.
    while !found.cuts.is_empty() {
        for (segment, offset) in found.cuts.into_iter().rev() {
            let line = contents.iter().find(|contents| contents.segment == segment).and_then(|contents| contents.line);
            let later = contents.iter().filter(|later| later.segment > segment && later.line == line && !later.is_empty());
            for (segment, offset) in later.map(|later| (later.segment, later.head_bytes)).chain([(segment, offset)]) {
                bytes.insert(segment, offset);
                cuts.insert(segment, offset);
                settled.remove(&segment);
            }
        }
        found = look(contents, &bytes, &settled)?;
    }
    places::cut_to_prefix(contents, &mut cuts);
    let mut recovery = Recovery { cuts, has_lost_bytes, ..Recovery::default() };
    for ((segment, operation), part) in found.missing {
        if bytes.contains_key(&segment) && !part.is_required {
            let (seen_bytes, commands) = (part.seen_bytes, part.commands.clone());
            recovery.completions.push(Completion { segment, operation, seen_bytes, commands });
        } else {
            recovery.incomplete.push((operation, segment));
        }
    }
    Ok(recovery)
}

#[derive(Default)]
struct Gaps<'c> {
    /// Parts that segments have lost, by segment and operation.
    missing: BTreeMap<(SegmentSeq, OperationId), &'c OtherPart>,
    /// In each segment, the first block that depends on something lost.
    cuts: BTreeMap<SegmentSeq, u64>,
    /// See [`Recovery::has_lost_bytes`].
    has_lost_bytes: bool,
}

/// What the segments lack if they have these lengths (`bytes`). The `settled` segments have lost nothing to a crash.
fn look<'c>(
    contents: &'c [Contents],
    bytes: &BTreeMap<SegmentSeq, u64>,
    settled: &BTreeSet<SegmentSeq>,
) -> Result<Gaps<'c>, Disagreement> {
    let records = || {
        contents.iter().flat_map(|contents| {
            let left = contents.legacy.records.iter().take_while(|(offset, _)| *offset < bytes[&contents.segment]);
            left.map(move |(offset, record)| (contents.segment, *offset, record))
        })
    };
    let held: BTreeSet<(SegmentSeq, OperationId)> = records().map(|(segment, _, record)| (segment, record.id)).collect();
    let removed: BTreeSet<_> = contents.iter().flat_map(|own| own.legacy.removed.iter().map(|id| (own.segment, *id))).collect();
    let to_be_cut: BTreeSet<_> = contents.iter().filter(|own| own.is_to_be_cut).map(|own| own.segment).collect();
    let mut gaps = Gaps::default();
    for (own, offset, record) in records() {
        for part in record.others.iter().filter(|part| !held.contains(&(part.segment, record.id))) {
            if removed.contains(&(part.segment, record.id)) {
                return Err(Disagreement::Removed(record.id, part.segment));
            }
            let is_cut_off = part.is_required && to_be_cut.contains(&part.segment);
            let is_edited = part.commands.is_empty() && settled.contains(&part.segment) && !is_cut_off;
            let left = bytes.get(&part.segment).filter(|_| !is_edited);
            let is_short = left.is_some_and(|left| *left < part.seen_bytes);
            if is_short || (part.is_required && left.is_some()) {
                gaps.has_lost_bytes |= is_short;
                gaps.cuts.entry(own).or_insert(offset);
            } else if part.is_required || !part.commands.is_empty() {
                let known = gaps.missing.entry((part.segment, record.id)).or_insert(part);
                if known.commands != part.commands {
                    return Err(Disagreement::Effects(record.id, part.segment));
                }
            }
        }
    }
    Ok(gaps)
}

#[cfg(test)]
mod tests {
    use super::super::Notes;
    use super::super::spanning::{Record, SegmentPart};
    use super::*;
    use crate::persistence::aof_reader::{AofItem, AofReader, End};
    use crate::persistence::recovery::{Survey, recover};
    use crate::persistence::segment::SegmentEncoder;
    use crate::persistence::segment::{Damage, Line};
    use crate::persistence::testing::{Owned, built};
    use kvshard::Effects;
    use proptest::prelude::*;

    /// Segments 1 to 3 of one run: (segment, bytes); operations in the order in which they ran.
    fn segments(operations: &[Owned]) -> Vec<(i64, Vec<u8>)> {
        let ping = built(&[(1, vec![b"PING".to_vec()])]);
        let segment = |seq| {
            let mut encoder = SegmentEncoder::new(true);
            let mut out = Vec::new();
            for (now, operation) in operations.iter().enumerate() {
                encoder.effects(now as i64, &ping, &mut out);
                operation.with(|operation| encoder.operation(now as i64, operation, SegmentSeq(seq), &mut out));
            }
            (seq, out)
        };
        [1, 2, 3].map(segment).into()
    }

    fn survey(seq: i64, bytes: &[u8]) -> Result<Contents, Damage> {
        let mut reader = AofReader::new().with_annotations();
        reader.feed(bytes);
        let mut survey = Survey::new(SegmentSeq(seq));
        loop {
            match reader.next().expect("good text") {
                AofItem::Command(command) => survey.command(&command)?,
                AofItem::Annotation(annotation) => survey.annotation(&annotation)?,
                _ => break,
            }
        }
        let (End::Whole { offset } | End::Truncated { offset, .. }) = reader.finish().expect("good text");
        Ok(survey.finish(offset))
    }

    fn sample() -> Vec<Owned> {
        vec![
            Owned::new(10, &[(1, "SET a 10"), (2, "SET b 10"), (3, "SET c 10")]),
            Owned::new(12, &[(3, "SET c 12"), (1, "SET a 12; DEL z")]),
            Owned::new(11, &[(2, "SET b2 11"), (3, "SET c2 11")]),
            Owned::new(13, &[(2, "SET b 13")]),
        ]
    }

    #[test]
    fn whole_segments_need_nothing() {
        let contents: Vec<Contents> = segments(&sample()).iter().map(|(seq, bytes)| survey(*seq, bytes).expect("good")).collect();
        let ids = |index: usize| contents[index].legacy.records.iter().map(|(_, record)| record.id.0).collect::<Vec<_>>();
        assert_eq!([ids(0), ids(1), ids(2)], [vec![10, 12], vec![10, 11], vec![10, 12, 11]]);
        let expected = Recovery::default();
        assert_eq!(recover(&contents), Ok(expected));
        assert_eq!(recover(&[]), Ok(Recovery::default()));
    }

    #[test]
    fn a_segment_cut_anywhere_is_completed_from_the_others() {
        let operations = sample();
        let segments = segments(&operations);
        let whole: Vec<Contents> = segments.iter().map(|(seq, bytes)| survey(*seq, bytes).expect("good")).collect();
        for (index, (seq, bytes)) in segments.iter().enumerate() {
            for cut in 0..=bytes.len() {
                let mut contents = whole.clone();
                contents[index] = survey(*seq, &bytes[..cut]).expect("good");
                let held: Vec<u64> = contents[index].legacy.records.iter().map(|(_, record)| record.id.0).collect();
                let mut lost: Vec<&Owned> = operations
                    .iter()
                    .filter(|operation| operation.parts.len() > 1 && !held.contains(&operation.id))
                    .filter(|operation| operation.parts.iter().any(|(part, _)| part == seq))
                    .collect();
                lost.sort_by_key(|operation| operation.id);
                let segment = SegmentSeq(*seq);
                let expected: Vec<Completion> = lost
                    .iter()
                    .map(|lost| Completion {
                        segment,
                        operation: OperationId(lost.id),
                        seen_bytes: 0,
                        commands: lost.commands(*seq),
                    })
                    .collect();
                let recovery = recover(&contents).expect("agreement");
                assert_eq!(recovery.completions, expected, "segment {seq} cut at {cut}");
                assert!(cut < bytes.len() || expected.is_empty());
            }
        }
    }

    #[test]
    fn a_completed_segment_needs_nothing_at_the_next_start() {
        let segments = segments(&sample());
        let mut contents: Vec<Contents> = segments.iter().map(|(seq, bytes)| survey(*seq, bytes).expect("good")).collect();
        contents[2].legacy.records.clear();
        let recovery = recover(&contents).expect("agreement");
        assert_eq!(recovery.completions.iter().map(|completion| completion.operation.0).collect::<Vec<_>>(), [10, 11, 12]);
        let mut out = Vec::new();
        for completion in &recovery.completions {
            completion.write(&mut out);
        }
        contents[2] = survey(3, &out).expect("good");
        assert_eq!(recover(&contents).expect("agreement").completions, []);
        let mut commands = Vec::new();
        let mut reader = AofReader::new();
        reader.feed(&out);
        while let Ok(AofItem::Command(command)) = reader.next() {
            commands.push(command.args.iter().map(|arg| String::from_utf8_lossy(arg).into_owned()).collect::<Vec<_>>().join(" "));
        }
        let block = |set| ["MULTI", "SELECT 0", set, "EXEC"];
        assert_eq!(commands, [block("SET c 10"), block("SET c2 11"), block("SET c 12")].concat());
    }

    #[test]
    fn what_goes_on_from_lost_bytes_is_cut_off() {
        let segment = |seq: i64, after: &str| {
            let text = format!("#KVSEGMENT:1/2\r\n{after}*1\r\n$1\r\n{seq}\r\n");
            survey(seq, text.as_bytes()).expect("good")
        };
        let first = segment(1, "");
        let (head, whole) = (first.head_bytes, first.bytes);
        let cuts = |contents: &[Contents]| recover(contents).expect("agreement").cuts.into_iter().collect::<Vec<_>>();
        for (after, is_cut) in [(whole, false), (whole + 1, true)] {
            let second = segment(2, &format!("#KVAFTER:@1^{after}\r\n"));
            let third = segment(3, &format!("#KVAFTER:@2^{}\r\n", second.bytes));
            assert!(first.may_be_cut(&[second.clone(), third.clone()]));
            let expected = [2, 3].map(|seq| (SegmentSeq(seq), head));
            assert_eq!(cuts(&[first.clone(), second, third]), if is_cut { expected.to_vec() } else { Vec::new() });
            let settled = segment(2, &format!("#KVAFTER:@1^{after}\r\n#KVSETTLED\r\n"));
            assert!(!first.may_be_cut(std::slice::from_ref(&settled)));
            assert_eq!(cuts(&[first.clone(), settled]), []);
        }
        // Two concurrent SWAPDBs leave unused segments, which must not be mistaken for the core's previous segment.
        let unused = survey(2, b"#KVSEGMENT:1/2\r\n").expect("good");
        assert_eq!(cuts(&[first, unused, segment(3, &format!("#KVAFTER:@1^{whole}\r\n"))]), []);
    }

    /// SWAPDB must be dropped if a power failure has lost some of the data that it moved, but not if that was removed by hand.
    #[test]
    fn a_change_to_all_shards_goes_with_what_it_had_seen() {
        let head = |core: usize| Line { core, cores: 2 }.head();
        let old = [0, 1].map(|core| [head(core), b"*1\r\n$4\r\nPING\r\n".to_vec()].concat());
        let mut swaps = Owned::new(7, &[(3, "SWAPDB 0 1")]);
        swaps.parts.extend([4, 1, 2].map(|segment| (segment, Vec::new())));
        swaps.seen_bytes = vec![0, old[0].len() as u64, old[1].len() as u64];
        let new = [0, 1].map(|core| {
            let mut text = head(core);
            let own = SegmentSeq(3 + core as i64);
            swaps.with(|operation| SegmentEncoder::new(false).operation(0, operation, own, &mut text));
            text
        });
        let all: Vec<Contents> = old.iter().chain(&new).zip(1..).map(|(text, seq)| survey(seq, text).expect("good")).collect();
        assert_eq!(recover(&all), Ok(Recovery::default()));
        for lost in [0, 1] {
            let mut left = all.clone();
            left[lost].bytes = left[lost].head_bytes;
            assert_eq!(recover(&left).expect("agreement").cuts, [].into());
            left[2 + lost].after = Some((left[lost].segment, all[lost].bytes));
            let recovery = recover(&left).expect("agreement");
            assert_eq!(recovery.cuts, [3, 4].map(|seq| (SegmentSeq(seq), all[0].head_bytes)).into());
            assert_eq!(recovery.completions, []);
        }
    }

    #[test]
    fn what_cannot_be_completed_is_told() {
        let other = |seq, text: &str| OtherPart {
            segment: SegmentSeq(seq),
            seen_bytes: 0,
            commands: text.as_bytes().to_vec(),
            is_required: false,
        };
        let record = |own, others: &[(i64, &str)]| Record {
            id: OperationId(4),
            own: SegmentSeq(own),
            others: others.iter().map(|(seq, text)| other(*seq, text)).collect(),
        };
        let contents = |segment, records: Vec<Record>| Contents {
            segment: SegmentSeq(segment),
            line: None,
            head_bytes: 0,
            after: None,
            bytes: 9,
            is_to_be_cut: false,
            trail: Default::default(),
            windows: Default::default(),
            legacy: Notes { records: records.into_iter().map(|record| (0, record)).collect(), ..Notes::default() },
        };
        let gone = [contents(1, vec![record(1, &[(2, "x")])])];
        assert_eq!(recover(&gone).expect("agreement").incomplete, [(OperationId(4), SegmentSeq(2))]);
        let differing = [
            contents(1, vec![record(1, &[(2, "x"), (3, "x")])]),
            contents(2, vec![record(2, &[(1, "x"), (3, "y")])]),
            contents(3, Vec::new()),
        ];
        assert_eq!(recover(&differing), Err(Disagreement::Effects(OperationId(4), SegmentSeq(3))));
    }

    #[test]
    fn a_record_in_the_wrong_segment_or_without_its_end_is_damage() {
        let operation = Owned::of_several_lines();
        let (_, bytes) = &segments(std::slice::from_ref(&operation))[0];
        assert_eq!(survey(2, bytes), Err(Damage::Elsewhere(SegmentSeq(1))));
        let line = operation.lines(1).remove(0);
        let block = [b"*1\r\n$5\r\nMULTI\r\n", &line[..], b"*1\r\n$4\r\nEXEC\r\n"].concat();
        assert_eq!(survey(1, &block), Err(Damage::Sequence));
        assert_eq!(survey(1, &line), Err(Damage::Sequence));
    }

    /// The writer of each step: an operation on several of three segments (one bit each), or one segment alone.
    type Steps = Vec<usize>;

    /// The segments after these steps; each effect is `SET <segment> <step>`. An operation sees all that is there.
    fn written(steps: &Steps, redundancy: Redundancy) -> Vec<Vec<u8>> {
        let mut encoders = vec![SegmentEncoder::new(false); 3];
        let mut out: Vec<Vec<u8>> = (0..3).map(|core| Line { core, cores: 3 }.head()).collect();
        for (step, who) in steps.iter().enumerate() {
            let changed: Vec<usize> = (0..3).filter(|segment| who >> segment & 1 == 1).collect();
            let effects = |segment: &usize| {
                built(&[(0, vec![b"SET".to_vec(), vec![b'0' + *segment as u8], step.to_string().into_bytes()])])
            };
            let all: Vec<Effects> = changed.iter().map(effects).collect();
            let part = |(&segment, effects): (&usize, _)| SegmentPart {
                segment: SegmentSeq(segment as i64),
                seen_bytes: out[segment].len() as u64,
                effects,
            };
            let parts: Vec<SegmentPart<'_>> = changed.iter().zip(&all).map(part).collect();
            let operation = Operation { id: OperationId(step as u64), parts: &parts, redundancy };
            for segment in changed {
                encoders[segment].operation(0, &operation, SegmentSeq(segment as i64), &mut out[segment]);
            }
        }
        out
    }

    /// The steps whose effects a segment has, in their order.
    fn steps_in(bytes: &[u8]) -> Vec<usize> {
        let mut reader = AofReader::new();
        reader.feed(bytes);
        let mut steps = Vec::new();
        while let Ok(AofItem::Command(command)) = reader.next() {
            if command.args.is(0, "set") {
                steps.push(String::from_utf8_lossy(command.args.at(2)).parse().expect("a step"));
            }
        }
        steps
    }

    /// The segments after startup has repaired the remains of a crash.
    fn repaired(left: &[&[u8]]) -> Vec<Vec<u8>> {
        let contents: Vec<Contents> =
            left.iter().enumerate().map(|(seq, bytes)| survey(seq as i64, bytes).expect("good")).collect();
        let recovery = recover(&contents).expect("agreement");
        let repair = |contents: &Contents| {
            let end = recovery.cuts.get(&contents.segment).unwrap_or(&contents.bytes);
            let mut bytes = left[contents.segment.0 as usize][..*end as usize].to_vec();
            for completion in recovery.completions.iter().filter(|completion| completion.segment == contents.segment) {
                completion.write(&mut bytes);
            }
            bytes
        };
        contents.iter().map(repair).collect()
    }

    #[test]
    fn a_lost_block_takes_its_operation_and_what_follows_that() {
        let steps = vec![0b111, 0b001, 0b011, 0b100, 0b110, 0b100];
        for (written_steps, has_lost_bytes) in [(2, false), (1, true)] {
            let mut segments = written(&steps, Redundancy::None);
            segments[0] = written(&steps[..written_steps].to_vec(), Redundancy::None).remove(0);
            let left: Vec<_> = segments.iter().map(Vec::as_slice).collect();
            let found: Vec<_> = repaired(&left).iter().map(|bytes| steps_in(bytes)).collect();
            assert_eq!(found[1..], [vec![0], vec![0, 3]]);
            let contents: Vec<_> = (0..).zip(left).map(|(seq, bytes)| survey(seq, bytes).expect("good")).collect();
            assert_eq!(recover(&contents).expect("agreement").has_lost_bytes, has_lost_bytes);
        }
    }

    proptest! {
        /// However much of its tail each segment has lost, every operation is in all of its segments or in none, and all data
        /// that it saw is present.
        #[test]
        fn what_a_crash_leaves_is_made_whole(steps in proptest::collection::vec(1usize..8, 0..12), lost in [0usize..400, 0..400, 0..400], has_copies: bool) {
            let segments = written(&steps, if has_copies { Redundancy::Full } else { Redundancy::None });
            let left: Vec<&[u8]> = segments.iter().zip(lost).map(|(bytes, lost)| &bytes[..bytes.len().saturating_sub(lost)]).collect();
            let repaired = repaired(&left);
            let found: Vec<Vec<usize>> = repaired.iter().map(|bytes| steps_in(bytes)).collect();
            for (step, who) in steps.iter().enumerate() {
                let changed: Vec<usize> = (0..3).filter(|segment| who >> segment & 1 == 1).collect();
                let held = changed.iter().filter(|&&segment| found[segment].contains(&step)).count();
                prop_assert!(held == 0 || held == changed.len(), "step {} of {:?}: {:?}", step, steps, found);
                for segment in changed.into_iter().filter(|_| held > 0) {
                    let before: Vec<usize> = (0..step).filter(|&earlier| steps[earlier] >> segment & 1 == 1).collect();
                    let at = found[segment].iter().position(|&found| found == step).expect("held");
                    prop_assert_eq!(&found[segment][..at], before, "step {} of {:?}", step, steps);
                }
            }
            let again: Vec<&[u8]> = repaired.iter().map(Vec::as_slice).collect();
            prop_assert_eq!(super::tests::repaired(&again), repaired.clone(), "nothing is left to repair");
        }
    }
}
