//! Whether two replies to one command mean the same.

use super::catalog::Variation;
use super::resp::Reply;
use crate::traffic::command::number;
use std::ops::RangeInclusive;

/// The digits of a Unix time in seconds. One in ms, µs or ns has three, six or nine more.
const SECONDS_DIGITS: usize = 10;
/// How errors begin that show that a server lacks a command or an option, whatever the data.
const REFUSALS: [&str; 4] =
    ["ERR unknown command", "ERR unknown subcommand", "ERR syntax error", "ERR wrong number of arguments"];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Verdict {
    /// kvcore has an error where the other server has none, or lacks the command.
    Refused,
    Different,
    /// They differ by chance, or describe the servers.
    Arbitrary,
    /// They differ only in times, in an order that is not fixed, or in the wording of an error.
    Equivalent,
    Same,
}

/// `other`: `None` without a second server. `now`: the Unix seconds of the replay so far.
pub(super) fn judge(own: &Reply, other: Option<&Reply>, variation: Variation, now: &RangeInclusive<u64>) -> Verdict {
    // The recorded server has known each command, as MONITOR shows no others.
    let refusals = if other.is_some() { &REFUSALS[..2] } else { &REFUSALS[..] };
    if own.error().is_some_and(|error| refusals.iter().any(|refusal| error.starts_with(refusal.as_bytes()))) {
        return Verdict::Refused;
    }
    let Some(other) = other.filter(|other| *other != own) else { return Verdict::Same };
    match (own.error(), other.error()) {
        (Some(_), None) => Verdict::Refused,
        (None, Some(_)) => Verdict::Different,
        _ if normalized(own, variation, now) == normalized(other, variation, now) => Verdict::Equivalent,
        (None, None) if variation == Variation::Any => Verdict::Arbitrary,
        _ => Verdict::Different,
    }
}

/// The first elements in which two replies of the same shape differ, and their indexes.
pub(super) fn first_difference<'a>(own: &'a Reply, other: &'a Reply) -> (Vec<usize>, [&'a Reply; 2]) {
    let mut path = Vec::new();
    let mut pair = [own, other];
    while let [Reply::Nested(kind, own), Reply::Nested(other_kind, other)] = pair
        && kind == other_kind
        && own.len() == other.len()
        && let Some(at) = own.iter().zip(other).position(|(own, other)| own != other)
    {
        path.push(at);
        pair = [&own[at], &other[at]];
    }
    (path, pair)
}

/// The reply without all that may differ.
fn normalized(reply: &Reply, variation: Variation, now: &RangeInclusive<u64>) -> Reply {
    match reply {
        // Clients go by an error's code.
        Reply::Leaf(b'-' | b'!', text) => Reply::Leaf(b'-', text.split(|byte| *byte == b' ').next().unwrap_or_default().to_vec()),
        Reply::Leaf(b':', digits) if variation == Variation::Numbers && !digits.starts_with(b"-") => {
            Reply::Leaf(b':', Vec::new())
        }
        Reply::Leaf(kind, text) => Reply::Leaf(*kind, without_times(text, now)),
        Reply::Nested(kind, items) => {
            let mut items: Vec<_> = items.iter().map(|item| normalized(item, variation, now)).collect();
            if *kind == b'%' {
                items.as_chunks_mut::<2>().0.sort_unstable();
            } else if *kind == b'~' || variation >= Variation::Order {
                items.sort_unstable();
            }
            Reply::Nested(*kind, items)
        }
    }
}

/// Replaces each number that is a time of the replay, together with a fraction or a stream's sequence number behind it.
fn without_times(text: &[u8], now: &RangeInclusive<u64>) -> Vec<u8> {
    let mut left = Vec::with_capacity(text.len());
    let mut runs = text.chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit()).peekable();
    while let Some(run) = runs.next() {
        let has_unit = [0, 3, 6, 9].iter().any(|more| run.len() == SECONDS_DIGITS + more);
        if has_unit && number(&run[..SECONDS_DIGITS]).is_some_and(|seconds| now.contains(&seconds)) {
            left.push(b'#');
            if runs.next_if(|run| matches!(run, [b'-' | b'.'])).is_some() {
                runs.next();
            }
        } else {
            left.extend_from_slice(run);
        }
    }
    left
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_may_differ_is_excused() {
        let now = 1_800_000_000..=1_800_000_009;
        for (own, other, variation, verdict) in [
            ("+1800000001000-0", "+1800000002000-3", Variation::None, Verdict::Equivalent),
            ("+1700000001000-0", "+1700000002000-0", Variation::None, Verdict::Different),
            ("*2|+a|+b", "*2|+b|+a", Variation::None, Verdict::Different),
            ("*2|+a|+b", "*2|+b|+a", Variation::Order, Verdict::Equivalent),
            ("*2|+a|+b", "*2|+b|+c", Variation::Order, Verdict::Different),
            ("%2|+a|:1|+b|:2", "%2|+b|:2|+a|:1", Variation::None, Verdict::Equivalent),
            ("%2|+a|:1|+b|:2", "%2|+b|:1|+a|:2", Variation::Order, Verdict::Different),
            ("%1|+a|:1", "*2|+a|:1", Variation::Order, Verdict::Different),
            (":99", ":100", Variation::Numbers, Verdict::Equivalent),
            (":-1", ":100", Variation::Numbers, Verdict::Different),
            ("+a", "+b", Variation::Any, Verdict::Arbitrary),
            ("-ERR a", "-ERR b", Variation::None, Verdict::Equivalent),
            ("-ERR a", "-WRONGTYPE a", Variation::Any, Verdict::Different),
            ("-ERR a", "+b", Variation::Any, Verdict::Refused),
            ("-ERR unknown command", "-ERR unknown command", Variation::None, Verdict::Refused),
        ] {
            let [own, other] = [own, other].map(|text| Reply::of(format!("{text}|").replace('|', "\r\n").as_bytes()));
            assert_eq!(judge(&own, Some(&other), variation, &now), verdict, "{own:?} {other:?}");
        }
    }
}
