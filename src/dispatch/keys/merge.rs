//! Joins the replies of several shards to the reply of one command, as its definition says ([`Merge`]).

use super::scan;
use crate::core::registry::{Plan, Registered};
use kvshard::command::Merge;
use kvshard::keyspace::KeyHasher;
use kvshard::number::parse_i64;
use kvshard::random::Random;
use kvshard::{Args, Reply, ShardId};

/// One shard's reply to a command.
#[derive(Clone, Copy)]
pub(crate) struct ShardReply<'a> {
    pub reply: &'a [u8],
    /// The number of keys in the shard's database. Only for commands on whole databases.
    pub keys: usize,
}

/// Whether a shard that has so many `keys` in the database has to run its part of a command.
#[inline]
pub(crate) fn is_needed(command: &Registered, args: Args<'_>, shard: ShardId, keys: usize) -> bool {
    command.plan != Plan::Cursor || scan::is_in_first_call(args, shard, keys)
}

/// Merges the parts of a command that all shards have run, given in the order of the shards.
pub(crate) fn of_all_shards(
    command: &Registered,
    args: Args<'_>,
    parts: &[ShardReply<'_>],
    (hasher, random): (&KeyHasher, &mut Random),
    reply: &mut Reply<'_>,
) {
    match command.plan {
        Plan::AllShards(Merge::Random) => {
            // A shard whose keys have all expired answers null.
            let weight = |part: &ShardReply<'_>| if matches!(part.reply, b"$-1\r\n" | b"_\r\n") { 0 } else { part.keys as u64 };
            let mut drawn = random.below(parts.iter().map(weight).sum());
            let chosen = parts.iter().find(|part| drawn.checked_sub(weight(part)).map(|rest| drawn = rest).is_none());
            reply.encoded(chosen.unwrap_or(&parts[0]).reply);
        }
        Plan::AllShards(merge) => join(merge, parts, reply),
        _ => scan::merge_first_call(args, parts.iter().map(|part| (part.reply, part.keys)), hasher, reply),
    }
}

/// Merges parts whose order does not matter. All shards fail alike, so the first error is the reply.
pub(crate) fn join(merge: Merge, parts: &[ShardReply<'_>], reply: &mut Reply<'_>) {
    let number =
        |part: &ShardReply<'_>| parse_i64(&first_line(part.reply).0[1..]).expect("an integer, or the length of an array");
    match merge {
        _ if parts[0].reply.starts_with(b"-") => reply.encoded(parts[0].reply),
        Merge::Sum => reply.integer(parts.iter().map(number).sum()),
        Merge::Concat => {
            reply.array(parts.iter().map(number).sum::<i64>() as usize);
            parts.iter().for_each(|part| reply.encoded(first_line(part.reply).1));
        }
        Merge::First => reply.encoded(parts[0].reply),
        Merge::Random | Merge::ByKey => unreachable!("these need more than the replies"),
    }
}

/// Splits the first line off a reply; the line comes without its CRLF.
#[inline]
pub(crate) fn first_line(reply: &[u8]) -> (&[u8], &[u8]) {
    let end = reply.iter().position(|&byte| byte == b'\r').expect("a reply has a line");
    (&reply[..end], &reply[end + 2..])
}

/// Removes the first element, a bulk string or a null, from `elements` and returns it.
#[inline]
pub(crate) fn take_element<'a>(elements: &mut &'a [u8]) -> &'a [u8] {
    let (line, _) = first_line(elements);
    let length = match line {
        [b'$', digits @ ..] if digits != b"-1" => digits.iter().fold(0, |sum, digit| sum * 10 + usize::from(digit - b'0')) + 2,
        _ => 0,
    };
    elements.split_off(..line.len() + 2 + length).expect("an element is whole")
}
