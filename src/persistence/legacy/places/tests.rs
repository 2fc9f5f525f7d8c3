//! Segments are written as words: `{` opens a part, `7/2+` is a trailer, and a letter is a command on that key.

use super::*;
use crate::persistence::aof_reader::{AofItem, AofReader};
use crate::persistence::recovery::{Survey, recover};
use kvshard::effects::write_command;
use proptest::prelude::*;

/// `nth`: the segment's position among all, in sets of `cores`.
fn segment(nth: usize, cores: usize, text: &str) -> Vec<u8> {
    let mut bytes = Line { core: nth % cores, cores }.head();
    for word in text.split_whitespace() {
        match Trailer::parse(word.as_bytes()) {
            Some(_) => bytes.extend([TRAILER, word.as_bytes(), b"\r\n"].concat()),
            None if word == "{" => bytes.extend_from_slice(OPENING),
            None => write_command(&mut bytes, [&b"INCR"[..], word.as_bytes()].into_iter()),
        }
    }
    bytes
}

fn survey(nth: usize, bytes: &[u8]) -> Contents {
    let mut survey = Survey::new(SegmentSeq(nth as i64));
    let mut reader = AofReader::new().with_annotations();
    reader.feed(bytes);
    loop {
        match reader.next().expect("the segment is intact") {
            AofItem::Command(command) => survey.command(&command),
            AofItem::Annotation(annotation) => survey.annotation(&annotation),
            AofItem::NeedMore | AofItem::Preamble => return survey.finish(bytes.len() as u64),
        }
        .expect("the lines are intact");
    }
}

/// The segments after a repair, and their last trailer.
fn repaired(mut segments: Vec<Vec<u8>>) -> (Vec<Vec<u8>>, u64) {
    let contents: Vec<_> = segments.iter().enumerate().map(|(nth, bytes)| survey(nth, bytes)).collect();
    let cuts = recover(&contents).expect("nothing disagrees").cuts;
    for (segment, offset) in &cuts {
        segments[segment.0 as usize].truncate(*offset as usize);
    }
    (segments, last_trailer(&contents, &cuts))
}

fn segments(cores: usize, texts: &[&str]) -> Vec<Vec<u8>> {
    texts.iter().enumerate().map(|(nth, text)| segment(nth, cores, text)).collect()
}

#[track_caller]
fn check(found: &[&str], kept: &[&str], last: u64) {
    assert_eq!(repaired(segments(2, found)), (segments(2, kept), last));
    assert_eq!(repaired(segments(2, kept)), (segments(2, kept), last), "the next start changes nothing");
}

#[test]
fn whole_segments_stay() {
    let whole = ["{ a 1 { a 2/2 4/2", "{ b 2/2 { b 3 { b 4/2"];
    check(&whole, &whole, 4);
}

#[test]
fn a_place_that_lacks_a_part_goes_with_all_later_ones() {
    check(&["{ a 1 { a 2/2 { a 3", ""], &["{ a 1", ""], 1);
    check(&["{ a 1 { a 2/2 { a 3", "{ b"], &["{ a 1", ""], 1);
}

#[test]
fn a_place_that_is_missing_takes_all_later_ones() {
    check(&["{ a 1 { a 2 { a 4 { a 5", ""], &["{ a 1 { a 2", ""], 2);
    check(&["", "{ b 2"], &["", ""], 0);
}

#[test]
fn the_order_does_not_end_while_a_core_is_open() {
    check(&["{ a 1 { a 2/2 { a 3", "2/2+"], &["{ a 1", ""], 1);
    let closed = ["{ a 1 { a 2/2 { a 3", "2/2+ { b 4"];
    check(&closed, &closed, 4);
}

#[test]
fn sets_of_another_number_of_cores_leave_no_gap() {
    let sets = [segments(2, &["{ a 1", ""]), segments(3, &["{ a 2", "", ""]), segments(2, &["{ a 3", ""])].concat();
    assert_eq!(repaired(sets.clone()), (sets, 3));
}

#[test]
fn a_part_may_end_in_the_next_set() {
    let whole = ["{ a 1 { a", "", "2/2", "2/2 { b 3"];
    check(&whole, &whole, 3);
    check(&["{ a 1 { a", "", "2/2", ""], &["{ a 1", "", "", ""], 1);
}

#[test]
fn the_set_of_a_rewrite_may_begin_with_any_number() {
    let whole = ["70/2 { a 71", "70/2"];
    check(&whole, &whole, 71);
    check(&["70/2 { a 71", ""], &["", ""], 0);
}

#[test]
fn trailers_that_were_removed_by_hand_cut_nothing() {
    let edited = ["{ a 1 { a 4/2", "{ b 3/2 4/2"];
    check(&edited, &edited, 4);
}

#[test]
fn what_another_server_has_gone_on_from_stays() {
    let appended = ["{ a 1 { a 3", "a b", "{ a 4", ""];
    check(&appended, &appended, 4);
}

#[test]
fn a_damaged_trailer_is_refused() {
    for text in ["", "0", "01", "1/", "1/x", "1++", "4611686018427387904"] {
        assert!(!Brackets::default().note_line(&[TRAILER, text.as_bytes()].concat(), 0, 1), "{text}");
    }
}

proptest! {
    /// Each place is a bit set of three cores. A crash leaves each core some of its parts.
    #[test]
    fn any_crash_leaves_the_longest_prefix(places in prop::collection::vec(1u32..8, 0..30), left in any::<[usize; 3]>()) {
        let own = |core: usize| places.iter().zip(1u64..).filter(move |(cores, _)| *cores & (1 << core) != 0);
        let text = |core: usize, end: u64| -> String {
            own(core).take_while(|(_, number)| *number < end).map(|(cores, number)| format!("{{ a {number}/{} ", cores.count_ones())).collect()
        };
        let first_lost = |core: usize| own(core).nth(left[core] % (own(core).count() + 1)).map_or(u64::MAX, |(_, number)| number);
        let end = (0..3).map(first_lost).min().expect("there are cores").min(places.len() as u64 + 1);
        let found = (0..3).map(|core| segment(core, 3, &text(core, first_lost(core)))).collect();
        let kept: Vec<_> = (0..3).map(|core| segment(core, 3, &text(core, end))).collect();
        prop_assert_eq!(repaired(found), (kept, end - 1));
    }
}
