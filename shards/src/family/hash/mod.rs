//! Hashes: fields with values under one key.

pub mod import;
mod random;
mod read;
mod times;
mod together;
mod write;

use crate::command::KeyAccess;
use crate::exec::ShardCommand;

pub(crate) static COMMANDS: &[&ShardCommand] = &[
    &write::HSET,
    &write::HSETNX,
    &write::HMSET,
    &write::HDEL,
    &write::HINCRBY,
    &write::HINCRBYFLOAT,
    &read::HGET,
    &read::HMGET,
    &read::HGETALL,
    &read::HKEYS,
    &read::HVALS,
    &read::HLEN,
    &read::HEXISTS,
    &read::HSTRLEN,
    &read::HSCAN,
    &random::HRANDFIELD,
    &times::HEXPIRE,
    &times::HPEXPIRE,
    &times::HEXPIREAT,
    &times::HPEXPIREAT,
    &times::HTTL,
    &times::HPTTL,
    &times::HEXPIRETIME,
    &times::HPEXPIRETIME,
    &times::HPERSIST,
    &together::HGETEX,
    &together::HSETEX,
    &together::HGETDEL,
    &import::HIMPORT_SET,
];

/// How reading commands use their key: the reply contains data of the value.
const READ: KeyAccess = KeyAccess::RO.with(KeyAccess::ACCESS);

#[cfg(test)]
mod tests;
#[cfg(test)]
mod timed_tests;
