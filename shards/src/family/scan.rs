//! What SCAN, HSCAN, SSCAN and ZSCAN have in common: the cursor, the options, the filter and the form of the reply.
//!
//! A command parses the cursor first, looks at its key, and only then parses the options: that is the order in which
//! redis-server answers errors. Then it offers every element of the scanned piece to a [`ScanReply`].

use crate::command::Args;
use crate::error::Error;
use crate::glob;
use crate::keyspace::slot::SlotId;
use crate::number::parse_i64;
use crate::reply::Reply;

/// Elements that a call examines if the client gives no COUNT.
const COUNT_DEFAULT: usize = 10;

/// The kind of collection scanned. Some options apply to one kind only.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scanned {
    Keys,
    Fields,
    Members,
    ScoredMembers,
}

/// `MATCH`, `COUNT`, for SCAN `TYPE`, for HSCAN `NOVALUES`, and for ZSCAN `NOSCORES`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScanOptions<'a> {
    /// `None`: everything matches.
    pub pattern: Option<&'a [u8]>,
    /// How many elements to examine, at least 1. A client can give any number, so do not allocate by it.
    pub count: usize,
    pub type_name: Option<&'a [u8]>,
    pub no_values: bool,
}

impl<'a> ScanOptions<'a> {
    /// The options from argument `at` on.
    pub fn parse(a: Args<'a>, mut at: usize, scanned: Scanned) -> Result<Self, Error> {
        let mut options = ScanOptions { pattern: None, count: COUNT_DEFAULT, type_name: None, no_values: false };
        while at < a.len() {
            if a.is(at, "novalues") || (scanned == Scanned::ScoredMembers && a.is(at, "noscores")) {
                if scanned != Scanned::Fields && a.is(at, "novalues") {
                    return Err(Error::Text("ERR NOVALUES option can only be used in HSCAN"));
                }
                options.no_values = true;
                at += 1;
                continue;
            }
            let Some(value) = a.get(at + 1) else { return Err(Error::Syntax) };
            if a.is(at, "count") {
                let count = parse_i64(value).ok_or(Error::NotInteger)?;
                options.count = usize::try_from(count).ok().filter(|&count| count > 0).ok_or(Error::Syntax)?;
            } else if a.is(at, "match") {
                options.pattern = (value != b"*").then_some(value);
            } else if scanned == Scanned::Keys && a.is(at, "type") {
                options.type_name = Some(value);
            } else {
                return Err(Error::Syntax);
            }
            at += 2;
        }
        Ok(options)
    }

    /// The slot of all keys that the pattern can match. `None`: they may be in several slots.
    pub fn only_slot(&self) -> Option<SlotId> {
        self.pattern.and_then(SlotId::of_pattern)
    }

    pub fn matches(&self, name: &[u8]) -> bool {
        self.pattern.is_none_or(|pattern| glob::matches(pattern, name, false))
    }
}

/// A cursor argument, read as C's strtoul does: an optional sign, digits, and nothing else; the empty string is 0.
pub(crate) fn parse_cursor(text: &[u8]) -> Result<u64, Error> {
    let invalid = Error::Text("ERR invalid cursor");
    let (negative, digits) = match text {
        [] => return Ok(0),
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] => (false, digits),
        digits => (false, digits),
    };
    if digits.is_empty() {
        return Err(invalid);
    }
    let mut value = 0u64;
    for digit in digits {
        let digit = digit.wrapping_sub(b'0');
        let next = value.checked_mul(10).and_then(|value| value.checked_add(u64::from(digit)));
        value = next.filter(|_| digit < 10).ok_or(invalid.clone())?;
    }
    Ok(if negative { value.wrapping_neg() } else { value })
}

/// The reply under construction: elements are filtered and written aside until the next cursor is known.
pub(crate) struct ScanReply<'a> {
    options: ScanOptions<'a>,
    body: Vec<u8>,
    /// Bulk strings in `body`.
    len: usize,
    resp3: bool,
    /// Bytes that `body` may have.
    most: usize,
}

impl<'a> ScanReply<'a> {
    /// A scan's reply with the same limit as `r`.
    pub(crate) fn new(options: ScanOptions<'a>, r: &Reply<'_>) -> Self {
        ScanReply { options, body: Vec::new(), len: 0, resp3: r.resp3, most: r.room() }
    }

    /// An element that is a name alone (a key, a member of a set).
    pub(crate) fn offer(&mut self, name: &[u8]) {
        if self.options.matches(name) {
            self.write(name);
        }
    }

    /// An element with a value (a field of a hash, a member with its score's text); only the name is matched.
    pub(crate) fn offer_pair(&mut self, name: &[u8], value: &[u8]) {
        if self.options.matches(name) {
            self.write(name);
            if !self.options.no_values {
                self.write(value);
            }
        }
    }

    /// Writes the reply; a `cursor` of 0 ends the scan.
    pub(crate) fn finish(self, cursor: u64, r: &mut Reply<'_>) {
        r.array(2);
        r.bulk(cursor.to_string().as_bytes());
        r.array(self.len);
        r.encoded(&self.body);
    }

    /// The reply to a scan of a key that is not there.
    pub(crate) fn empty(r: &mut Reply<'_>) {
        r.array(2);
        r.bulk(b"0");
        r.array(0);
    }

    fn write(&mut self, bytes: &[u8]) {
        // The last element pushed the reply over its limit, so the whole reply will be discarded.
        if self.body.len() > self.most {
            return;
        }
        Reply::new(&mut self.body, self.resp3).bulk(bytes);
        self.len += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::ArgsBuf;

    #[test]
    fn cursors_are_read_as_strtoul_does() {
        for (text, want) in [
            ("", Some(0)),
            ("0", Some(0)),
            ("007", Some(7)),
            ("+7", Some(7)),
            ("-1", Some(u64::MAX)),
            ("18446744073709551615", Some(u64::MAX)),
            ("18446744073709551616", None),
            (" 1", None),
            ("1 ", None),
            ("-", None),
            ("x", None),
            ("1x", None),
        ] {
            assert_eq!(parse_cursor(text.as_bytes()).ok(), want, "{text:?}");
        }
    }

    #[test]
    fn options_in_any_order_the_last_one_wins() {
        let parse = |words: &[&str], scanned| {
            let args = ArgsBuf::from_slices(&words.iter().map(|word| word.as_bytes()).collect::<Vec<_>>());
            let options = ScanOptions::parse(args.args(), 0, scanned)?;
            let text = |bytes: Option<&[u8]>| bytes.map(|bytes| String::from_utf8_lossy(bytes).into_owned());
            Ok((text(options.pattern), options.count, text(options.type_name)))
        };
        assert_eq!(parse(&[], Scanned::Members), Ok((None, 10, None)));
        assert_eq!(parse(&["COUNT", "3", "match", "a*", "Count", "5"], Scanned::Members), Ok((Some("a*".into()), 5, None)));
        assert_eq!(parse(&["MATCH", "*", "TYPE", "hash"], Scanned::Keys), Ok((None, 10, Some("hash".into()))));
        for (words, want) in [
            (&["TYPE", "hash"][..], Error::Syntax),
            (&["COUNT", "0"], Error::Syntax),
            (&["COUNT", "-1"], Error::Syntax),
            (&["COUNT", "x"], Error::NotInteger),
            (&["COUNT"], Error::Syntax),
            (&["BAR", "1"], Error::Syntax),
        ] {
            assert_eq!(parse(words, Scanned::Members), Err(want), "{words:?}");
        }
    }
}
