//! Sorted sets: members with scores, read by score, by rank or by name.
//!
//! Every range, of whatever kind, becomes a range of ranks first ([`bounds`]); reading, counting, removing and storing work on
//! those.

mod add;
mod algebra;
mod bounds;
mod combine;
mod pop;
mod random;
mod range;
mod read;
mod remove;
mod shift;
mod source;

pub(super) use add::add_members;
pub(super) use range::store_result;

use crate::exec::{Exec, ShardCommand};
use crate::reply::Reply;
use crate::value::item::Item;
use crate::value::sorted_set::Limits;

pub(crate) static COMMANDS: &[&ShardCommand] = &[
    &add::ZADD,
    &add::ZINCRBY,
    &remove::ZREM,
    &remove::ZREMRANGEBYRANK,
    &remove::ZREMRANGEBYSCORE,
    &remove::ZREMRANGEBYLEX,
    &read::ZCARD,
    &read::ZSCORE,
    &read::ZMSCORE,
    &read::ZRANK,
    &read::ZREVRANK,
    &read::ZCOUNT,
    &read::ZLEXCOUNT,
    &read::ZSCAN,
    &random::ZRANDMEMBER,
    &range::ZRANGE,
    &range::ZRANGESTORE,
    &range::ZREVRANGE,
    &range::ZRANGEBYSCORE,
    &range::ZREVRANGEBYSCORE,
    &range::ZRANGEBYLEX,
    &range::ZREVRANGEBYLEX,
    &combine::ZUNION,
    &combine::ZINTER,
    &combine::ZDIFF,
    &combine::ZINTERCARD,
    &combine::ZUNIONSTORE,
    &combine::ZINTERSTORE,
    &combine::ZDIFFSTORE,
    &pop::ZPOPMIN,
    &pop::ZPOPMAX,
    &pop::ZMPOP,
    &pop::BZPOPMIN,
    &pop::BZPOPMAX,
    &pop::BZMPOP,
    &shift::ZMOVE,
    &shift::BZMOVE,
    &shift::ZMOVEMEMBER,
];

/// The present thresholds, for commands that may add members.
pub(super) fn limits(x: &Exec<'_>) -> Limits {
    Limits::new(x.settings(), x.shard.hasher.state())
}

/// The number of members for which a command that adds `count` reserves room beforehand.
fn reserved(x: &Exec<'_>, count: usize) -> usize {
    if x.has(crate::Change::SortedSetSizedAhead) { count } else { 0 }
}

pub(super) fn write_member(r: &mut Reply<'_>, member: Item<'_>) {
    match member {
        Item::Bytes(bytes) => r.bulk(bytes),
        Item::Int(int) => r.bulk_integer(int),
    }
}

/// The header of a list of `len` members: with scores, RESP2 puts them flat behind the members, RESP3 makes pairs.
pub(super) fn write_header(r: &mut Reply<'_>, len: usize, with_scores: bool) {
    r.array(if with_scores && !r.resp3 { 2 * len } else { len });
}

pub(super) fn write_entry(r: &mut Reply<'_>, member: Item<'_>, score: f64, with_scores: bool) {
    if with_scores && r.resp3 {
        r.array(2);
    }
    write_member(r, member);
    if with_scores {
        r.double(score);
    }
}

#[cfg(test)]
mod tests;
