//! Sets: distinct members under one key.

mod add_timed;
mod algebra;
mod members;
mod random;
mod times;

use crate::command::{Args, KeyAccess};
use crate::error::Error;
use crate::exec::{Exec, ShardCommand};
use crate::keyspace::{Expiry, Key, NewValue};
use crate::value::Object;
use crate::value::set::{Set, SetLimits};

pub(crate) static COMMANDS: &[&ShardCommand] = &[
    &members::SADD,
    &members::SREM,
    &members::SMOVE,
    &members::SCARD,
    &members::SISMEMBER,
    &members::SMISMEMBER,
    &members::SMEMBERS,
    &members::SSCAN,
    &random::SPOP,
    &random::SRANDMEMBER,
    &algebra::SINTER,
    &algebra::SINTERSTORE,
    &algebra::SINTERCARD,
    &algebra::SUNION,
    &algebra::SUNIONSTORE,
    &algebra::SDIFF,
    &algebra::SDIFFSTORE,
    &algebra::SUNIONCARD,
    &algebra::SDIFFCARD,
    &add_timed::SADDEX,
    &times::SEXPIRE,
    &times::SPEXPIRE,
    &times::SEXPIREAT,
    &times::SPEXPIREAT,
    &times::STTL,
    &times::SPTTL,
    &times::SEXPIRETIME,
    &times::SPEXPIRETIME,
    &times::SPERSIST,
];

/// How reading commands use their key: the reply contains data of the value.
const READ: KeyAccess = KeyAccess::RO.with(KeyAccess::ACCESS);

fn limits(x: &Exec<'_>) -> SetLimits {
    SetLimits::new(x.settings(), x.shard.hasher.state())
}

/// Changes the set at `key`, which is created if it does not exist. First removes the expired ones among `members`.
fn edit<R>(x: &mut Exec<'_>, key: &Key<'_>, members: Args<'_>, edit: impl FnOnce(&mut Set, &SetLimits) -> R) -> Result<R, Error> {
    let limits = limits(x);
    let mut found = x.set_mut(key)?;
    if found.as_ref().is_some_and(|set| set.has_times()) {
        x.expire_fields(key, members.iter());
        found = x.set_mut(key)?;
    }
    if let Some(set) = found {
        let result = edit(set, &limits);
        if set.times().is_some() {
            x.database().list_fields(key);
        }
        return Ok(result);
    }
    let mut set = Set::new();
    let result = edit(&mut set, &limits);
    x.store(key, NewValue::Object(Object::Set(set)), Expiry::Clear);
    Ok(result)
}

#[cfg(test)]
mod tests;
#[cfg(test)]
mod timed_tests;
