//! Changes to the words of a recorded command, so that it does at another time and on another server what it did when recorded.

use crate::traffic::command::{Words, is, is_among, number};

/// Moves a time of expiry by as much as the replay is later than the recording.
pub(super) fn postpone_expiry(words: &mut Words, shift_ms: i64) {
    let option = |from: usize| {
        (from..words.len()).take_while(|at| !is(words, *at, "fields")).find(|at| is(words, *at, "exat") || is(words, *at, "pxat"))
    };
    let (position, is_in_ms) = if is_among(words, "expireat hexpireat pexpireat hpexpireat") {
        (2, is_among(words, "pexpireat hpexpireat"))
    } else if is_among(words, "set getex hsetex hgetex")
        && let Some(at) = option(if is(words, 0, "set") { 3 } else { 2 })
    {
        (at + 1, is(words, at, "pxat"))
    } else {
        return;
    };
    if let Some(word) = words.get_mut(position)
        && let Some(time) = number::<i64>(word).filter(|time| *time > 0)
    {
        *word = time.saturating_add(if is_in_ms { shift_ms } else { shift_ms / 1000 }).to_string().into_bytes();
    }
}

/// The position of the id in XADD, unless it has options that need an automatic one.
pub(super) fn stream_id_position(words: &Words) -> Option<usize> {
    let mut at = is(words, 0, "xadd").then_some(2)?;
    loop {
        at += match &words.get(at)?.to_ascii_lowercase()[..] {
            b"nomkstream" | b"keepref" | b"delref" | b"acked" => 1,
            b"maxlen" | b"minid" if is(words, at + 1, "~") || is(words, at + 1, "=") => 3,
            b"maxlen" | b"minid" | b"limit" => 2,
            b"idmp" | b"idmpauto" => return None,
            _ => return Some(at),
        };
    }
}

/// Gives a new entry the time that it got when recorded, as later commands name it by its id.
pub(super) fn pin_stream_id(words: &mut Words, unix_ms: u64) {
    if let Some(at) = stream_id_position(words).filter(|at| words[*at] == b"*") {
        words[at] = format!("{unix_ms}-*").into_bytes();
    }
}

/// The position of the word STREAMS in XREAD or XREADGROUP.
pub(super) fn streams_position(words: &Words) -> Option<usize> {
    let first = if is(words, 0, "xreadgroup") { 4 } else { is(words, 0, "xread").then_some(1)? };
    (first..words.len()).find(|at| is(words, *at, "streams"))
}

/// The position of the timeout, if the command has one and its position is known.
fn timeout_position(words: &Words) -> Option<usize> {
    if is_among(words, "blpop brpop bzpopmin bzpopmax blmove brpoplpush") {
        Some(words.len() - 1)
    } else if is_among(words, "blmpop bzmpop") {
        Some(1)
    } else {
        (1..streams_position(words)?).rfind(|at| is(words, *at, "block")).map(|at| at + 1)
    }
}

/// Whether a command that COMMAND calls blocking may block with these arguments.
pub(super) fn may_block(words: &Words) -> bool {
    streams_position(words).is_none() || timeout_position(words).is_some()
}

/// Has a blocking command wait until it is served or unblocked.
pub(super) fn remove_timeout(words: &mut Words) {
    if let Some(word) = timeout_position(words).and_then(|at| words.get_mut(at))
        && number::<f64>(word).is_some_and(|timeout| timeout > 0.0)
    {
        *word = b"0".to_vec();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::traffic::command::words_of;

    #[test]
    fn only_times_are_changed() {
        for (line, changed) in [
            ("SET exat pxat NX EXAT 100", "SET exat pxat NX EXAT 105"),
            ("pexpireat k 100 GT", "pexpireat k 5100 GT"),
            ("HSETEX k FIELDS 1 pxat 100", "HSETEX k FIELDS 1 pxat 100"),
            ("EXPIREAT k", "EXPIREAT k"),
            ("XADD s MAXLEN ~ 10 * f *", "XADD s MAXLEN ~ 10 77-* f *"),
            ("XADD s 5-1 f * g v", "XADD s 5-1 f * g v"),
            ("BRPOP a 5 1.5", "BRPOP a 5 0"),
            ("BLPOP a -1", "BLPOP a -1"),
            ("XREAD BLOCK 10 STREAMS block 7", "XREAD BLOCK 0 STREAMS block 7"),
        ] {
            let mut words = words_of(&line.split(' ').collect::<Vec<_>>());
            postpone_expiry(&mut words, 5000);
            pin_stream_id(&mut words, 77);
            remove_timeout(&mut words);
            assert_eq!(String::from_utf8(words.join(&b' ')).unwrap(), changed);
        }
    }
}
