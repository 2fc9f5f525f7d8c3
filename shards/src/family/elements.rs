//! Elements of hashes and sets in replies, and the counts with which they are drawn at random.

use crate::error::Error;
use crate::number::parse_i64;
use crate::reply::Reply;
use crate::value::item::Item;

/// Writes an element as a bulk string.
#[inline]
pub(crate) fn bulk_item(r: &mut Reply<'_>, item: Item<'_>) {
    match item {
        Item::Bytes(bytes) => r.bulk(bytes),
        Item::Int(int) => r.bulk_integer(int),
    }
}

/// How many random elements a client asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Draws {
    /// Different elements: at most this many, as there may be fewer.
    Different(usize),
    /// Exactly this many elements, which may repeat.
    Repeated(usize),
}

/// Most elements that a command draws with repetition if the client's output has no limit; more could use up the memory.
pub(crate) const DRAWS_MAX: u64 = 1 << 24;

/// Refuses more than [`DRAWS_MAX`] draws with repetition, unless the client's output has a limit, which then ends the reply.
pub(crate) fn check_draws(count: u64, r: &Reply<'_>) -> Result<(), Error> {
    if count > DRAWS_MAX && !r.is_bounded() { Err(Error::OutOfRange) } else { Ok(()) }
}

/// The error for `i64::MIN` where the sign of a count selects a direction or a mode.
pub(crate) const NOT_NEGATABLE: Error =
    Error::Text("ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807");

impl Draws {
    /// Reads a count argument. A negative one asks for elements that may repeat.
    pub(crate) fn parse(text: &[u8]) -> Result<Self, Error> {
        match parse_i64(text).ok_or(Error::NotInteger)? {
            i64::MIN => Err(NOT_NEGATABLE),
            count @ 0.. => Ok(Draws::Different(usize::try_from(count).unwrap_or(usize::MAX))),
            count => Ok(Draws::Repeated(usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::family::testing::Session;

    /// Redis answers any number of draws, until the client's output limit ends the reply.
    #[test]
    fn draws_without_end_are_ended_by_the_limit() {
        let mut s = Session::new();
        s.check(&[("SADD s a", ":1"), ("HSET h a 1", ":1"), ("ZADD z 1 a", ":1")]);
        for (command, options) in [("SRANDMEMBER s", ""), ("HRANDFIELD h", "WITHVALUES"), ("ZRANDMEMBER z", "WITHSCORES")] {
            for option in ["", options] {
                let line = format!("{command} -4611686018427387903 {option}");
                s.reply_max = usize::MAX;
                assert_eq!(s.run(&line), "-ERR value is out of range", "{line}");
                s.reply_max = 1000;
                assert_eq!(s.run(&line), "(overflows)", "{line}");
            }
        }
        assert_eq!(s.run("SRANDMEMBER none -9223372036854775807"), "*0");
    }

    /// A command takes effect even if its reply exceeds the client's limit.
    #[test]
    fn a_command_whose_reply_does_not_fit_runs_all_the_same() {
        let mut s = Session::new();
        let long = "x".repeat(100);
        s.check(&[(&format!("RPUSH a {long} {long}"), ":2"), (&format!("SET k {long}"), "+OK"), ("SET n 5", "+OK")]);
        s.reply_max = 50;
        for line in ["LMOVE a b LEFT RIGHT", "RPOPLPUSH a b"] {
            s.run(line);
        }
        for line in ["GETSET k short", "LRANGE b 0 -1", "LPOP b", "LPOP b 1", "MGET n k n b", "SCAN 0 COUNT 100 MATCH k*"] {
            s.run(line);
        }
        s.reply_max = usize::MAX;
        s.check(&[("EXISTS a b", ":0"), ("GET k", "$5 short")]);
    }

    #[test]
    fn counts_of_draws() {
        let range = "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807";
        for (text, want) in [
            ("0", Ok(Draws::Different(0))),
            ("5", Ok(Draws::Different(5))),
            ("-5", Ok(Draws::Repeated(5))),
            ("-9223372036854775807", Ok(Draws::Repeated(i64::MAX as usize))),
            ("9223372036854775807", Ok(Draws::Different(i64::MAX as usize))),
            ("-9223372036854775808", Err(Error::Text(range))),
            ("x", Err(Error::NotInteger)),
        ] {
            assert_eq!(Draws::parse(text.as_bytes()), want, "{text}");
        }
    }
}
