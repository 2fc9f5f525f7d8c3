//! The replies that the oracle accepts for a command.

use super::workload;

/// The expected reply to a client's command.
pub(crate) enum Expected {
    Reply(Vec<u8>),
    /// The lines of this reply, in any order.
    Unordered(Vec<u8>),
    /// An integer in this inclusive range: expired keys count until the node removes them.
    Between(usize, usize),
    /// The script has changed nothing, so it may have been killed instead of giving this reply.
    OrKilled(Box<Expected>),
    /// The command blocked and was not served.
    Waits,
    /// A null: a blocking command does not block in a transaction.
    Null,
    /// Any reply but an error, e.g. for a node-level command.
    Success,
    /// The command has run, but its reply is not known.
    Anything,
    /// The command has not run, so no reply matches.
    Nothing,
}

impl Expected {
    /// Whether `reply` matches this expectation.
    pub(crate) fn is(&self, reply: &[u8]) -> bool {
        let is_null = matches!(reply, b"*-1\r\n" | b"$-1\r\n" | b"_\r\n");
        match self {
            Expected::Reply(expected) => expected == reply,
            Expected::Unordered(expected) => sorted_lines(expected) == sorted_lines(reply),
            Expected::Between(least, most) => {
                workload::number(reply).is_some_and(|count| (*least..=*most).contains(&(count as usize)))
            }
            Expected::Waits => is_null || reply.starts_with(b"-UNBLOCKED"),
            Expected::Null => is_null,
            Expected::OrKilled(expected) => expected.is(reply) || reply.starts_with(b"-ERR Script killed"),
            Expected::Success => !reply.starts_with(b"-") || workload::is_not_saved(reply),
            Expected::Anything => true,
            Expected::Nothing => false,
        }
    }
}

fn sorted_lines(reply: &[u8]) -> Vec<&[u8]> {
    let mut lines: Vec<&[u8]> = reply.split(|byte| *byte == b'\n').collect();
    lines.sort_unstable();
    lines
}

impl std::fmt::Display for Expected {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Expected::Reply(reply) | Expected::Unordered(reply) => out.write_str(&workload::text(reply)),
            Expected::Between(least, most) => write!(out, "{least} to {most}"),
            Expected::OrKilled(expected) => expected.fmt(out),
            Expected::Waits => out.write_str("nothing, as it waits"),
            Expected::Null => out.write_str("null, as it does not wait"),
            Expected::Success => out.write_str("anything but an error"),
            Expected::Anything => out.write_str("anything"),
            Expected::Nothing => out.write_str("a refusal, as it has not run"),
        }
    }
}
