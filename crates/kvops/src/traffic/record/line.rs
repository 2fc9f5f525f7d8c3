//! A line of MONITOR: `+1700000000.000001 [0 10.0.0.7:50000] "SET" "a" "\x00"`.

use crate::traffic::Split;
use crate::traffic::command::{Words, number};

pub(super) struct Line<'a> {
    pub unix_us: u64,
    pub database: u32,
    /// The client's address. `None`: a script has run the command.
    pub address: Option<&'a [u8]>,
    pub words: Words,
}

impl Line<'_> {
    pub(super) fn parse(line: &[u8], split: Split) -> Option<Line<'_>> {
        // An IPv6 address has brackets of its own, but no quote follows them.
        let end = memchr::memmem::find(line, b"] \"")?;
        let mut head = line[..end].strip_prefix(b"+")?.splitn(3, |byte| *byte == b' ');
        let (seconds, micros) = std::str::from_utf8(head.next()?).ok()?.split_once('.')?;
        let unix_us = seconds.parse::<u64>().ok()?.checked_mul(1_000_000)?.checked_add(micros.parse().ok()?)?;
        let database = number(head.next()?.strip_prefix(b"[")?)?;
        let address = Some(head.next()?).filter(|address| address.contains(&b':'));
        let words = split(&line[end + 1..]).filter(|words| !words.is_empty())?;
        Some(Line { unix_us, database, address, words })
    }
}
