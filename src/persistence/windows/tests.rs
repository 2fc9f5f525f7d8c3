//! Segments are written as words: `[7`, `[7/3` or `[7/3@1` opens a window, `]` closes it, `=9` ends a segment, and a letter is a command.

use super::*;
use crate::persistence::check_aof::read_as_start;
use crate::persistence::interleave::merge;
use crate::persistence::recovery::recover;
use crate::persistence::segment::Line;
use kvshard::effects::write_command;
use proptest::prelude::*;

/// `nth`: the segment's position among all, in sets of `cores`.
fn segment(nth: usize, cores: usize, text: &str) -> Vec<u8> {
    let mut bytes = Line { core: nth % cores, cores }.head();
    for word in text.split_whitespace() {
        match word {
            "guard" => bytes.extend_from_slice(GUARD),
            _ if word.starts_with(['[', ']', '=']) => {
                bytes.extend(format!("#KV{}\r\n", word.replace('/', " after ").replace('@', " in ")).bytes())
            }
            _ => write_command(&mut bytes, word.split(',').map(str::as_bytes).collect::<Vec<_>>().into_iter()),
        }
    }
    bytes
}

/// The words of the commands that a start would load, or why it refuses.
fn loaded(segments: &[Vec<u8>]) -> Result<String, String> {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let paths = Vec::from_iter((0..segments.len()).map(|nth| directory.path().join(nth.to_string())));
    let mut contents = Vec::new();
    for ((bytes, path), seq) in segments.iter().zip(&paths).zip(1..) {
        std::fs::write(path, bytes).expect("written");
        let reading = read_as_start(path, 0..bytes.len() as u64, Some(SegmentSeq(seq))).expect("read");
        reading.damage.filter(|_| !reading.is_torn).map_or(Ok(()), Err)?;
        contents.push(reading.contents);
    }
    let mut cuts = recover(&contents).expect("nothing disagrees").cuts;
    cut_to_prefix(&contents, &Vec::from_iter(paths.iter().map(|path| &**path)), &mut cuts).expect("read");
    let span = |(own, path): (&Contents, &std::path::PathBuf)| Span::of(path, *cuts.get(&own.segment).unwrap_or(&own.bytes));
    let mut text = Vec::new();
    merge(&Vec::from_iter(contents.iter().zip(&paths).map(span)), |bytes| io::Write::write_all(&mut text, bytes)).expect("read");
    let text = String::from_utf8(text).expect("text");
    let words = Vec::from_iter(text.lines().filter(|line| !line.starts_with(['*', '$']))).join(" ");
    Ok(words.trim_start_matches("SELECT 0").trim().to_owned())
}

fn of_two(texts: &[&str]) -> Result<String, String> {
    loaded(&Vec::from_iter(texts.iter().enumerate().map(|(nth, text)| segment(nth, 2, text))))
}

#[track_caller]
fn check(texts: &[&str], commands: &str) {
    assert_eq!(of_two(texts).as_deref(), Ok(commands));
}

#[test]
fn windows_load_by_their_numbers_and_in_their_own_databases() {
    check(&["guard [1 a ] [3/1 c d ]", "guard [2/0 b ] [4/2 e ]"], "a b c d e");
    check(&["[1 SELECT,5 a ] [3/1 c ]", "[2/0 b ]"], "SELECT 5 a SELECT 0 b SELECT 5 c");
    check(&["[8 a ]", "", "[10/8 c ]", "[9 b ]"], "a b c");
}

#[test]
fn other_commands_load_behind_all_windows() {
    check(&["guard [2/0 b ] y", "guard [1 a ] [3/1 c ] =3 z"], "a b c y z");
    check(&["z", "guard [1 a ]"], "a z");
}

#[test]
fn a_lost_window_takes_all_later_ones() {
    check(&["[1 a ] [2 b ] [4/2 d ] [5 e ]", ""], "a b");
    check(&["", "[9/7 b ]"], "");
    check(&["", "", "", "[9/8@1 b ]"], "");
    check(&["", "", "", "[9/8@0 b ]"], "b");
    check(&["[1 a ] [3/1 c ] =3", ""], "a");
    check(&["[1 a ]", "", "[3 c ]", ""], "a");
    check(&["[1 a ] [3/1 c ]", "", "[4 d ]", ""], "a");
}

#[test]
fn a_torn_window_keeps_its_whole_commands_and_ends_the_log() {
    check(&["[1 a ] [3/1 d ]", "[2/0 b c"], "a b c");
    check(&["[1 a ]", "[2/0 b", "[3 c ]", ""], "a b");
    check(&["[1 a ] [3/1 d ] =3", "[2/0 b =3"], "a b d");
}

#[test]
fn a_window_that_was_removed_by_hand_takes_no_other() {
    check(&["[1 a ] [5/3 e ]", "[2/0 b ] [4/2 d ]"], "a b d e");
    check(&["[3/2 c ]", ""], "c");
    check(&["[1 a ] =3", "[3/0 c ]"], "a c");
    check(&["[1 a ] =2", "=2", "", "[3 c ]"], "a c");
}

#[test]
fn commands_whose_window_is_unknown_are_refused() {
    for text in
        ["[1 a ] b [3/1 c ]", "[1 a ] b ]", "guard a ] [3/1 c ]", "a [1 b ]", "[3/0 a ] [2 b ]", "[1 MULTI a ] [2 b ]", "[x a ]"]
    {
        assert!(of_two(&[text, ""]).is_err(), "{text}");
    }
}

proptest! {
    #[test]
    fn segments_that_are_cut_anywhere_leave_the_longest_prefix(
        writers in prop::collection::vec(0..3usize, 0..16),
        kept in prop::array::uniform3(0..150usize),
    ) {
        let mut segments = Vec::from_iter((0..3).map(|core| segment(core, 3, "guard")));
        let mut after = [0; 3];
        // For each window, where its command ends and where the window does.
        let mut ends = Vec::new();
        for (number, &core) in (1..).zip(&writers) {
            Opening { number, after: std::mem::replace(&mut after[core], number), earlier: None }.write(&mut segments[core]);
            write_command(&mut segments[core], [number.to_string().as_bytes()].into_iter());
            ends.push((core, segments[core].len(), segments[core].len() + CLOSING.len()));
            segments[core].extend_from_slice(CLOSING);
        }
        for (bytes, percent) in segments.iter_mut().zip(kept) {
            bytes.truncate(bytes.len() * percent / 100);
        }
        let whole = ends.iter().take_while(|(core, _, end)| *end <= segments[*core].len()).count();
        let torn = ends.get(whole).is_some_and(|(core, end, _)| *end <= segments[*core].len());
        let prefix = Vec::from_iter((1..=whole + usize::from(torn)).map(|number| number.to_string())).join(" ");
        prop_assert_eq!(loaded(&segments), Ok(prefix));
    }
}
