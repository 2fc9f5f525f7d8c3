//! SADDEX: adds members to a set, and sets or removes their times.
//!
//! Replicas and the append-only file get SADDEX only with an absolute time. Without a time they get SADD and SPERSIST, and for a time in
//! the past SREM, so that an older replica follows as long as no member expires.

use super::edit;
use super::times::MEMBERS;
use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, ArgsBuf, Command, Flags, Group, KeyAccess, KeySpec, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::family::subkeys::{
    EXPIRATION, SEVERAL_EXPIRATIONS, is_expiration, named, options_first, settle, tell_removed, time_option,
};
use crate::keyspace::Key;
use crate::reply::Reply;
use crate::settings::NotifyFlags;
use crate::value::item::Item;
use crate::value::subkeys::OF_SETS;

pub(crate) static SADDEX: ShardCommand = Command {
    spec: Spec {
        name: "saddex",
        group: Group::Set,
        since: "8.12.0",
        summary: "Adds members to a set, and sets the times at which they expire.",
        complexity: "O(N) by the number of members added",
        arity: -5,
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::FAST),
        acl: AclCategory::SET,
        keys: &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::UPDATE))],
        args: &[
            Arg::new("key", ArgKind::Key(0)),
            Arg::new(
                "condition",
                ArgKind::OneOf(&[
                    Arg::new("mnx", ArgKind::PureToken).token("MNX"),
                    Arg::new("mxx", ArgKind::PureToken).token("MXX"),
                ]),
            )
            .flags(ArgFlags::OPTIONAL),
            EXPIRATION,
            MEMBERS,
        ],
        before_image: Some(|before, a| before.members(a.from(4))),
        ..Spec::DEFAULT
    },
    run: saddex,
};

/// The options of SADDEX, and the members.
#[derive(Default)]
struct Addition<'a> {
    /// MXX or MNX: `Some(true)` if all members must be there, `Some(false)` if none may be.
    members_exist: Option<bool>,
    at_ms: Option<i64>,
    keeps_times: bool,
    members: Args<'a>,
}

impl<'a> Addition<'a> {
    fn parse(x: &Exec<'_>, a: Args<'a>) -> Result<Self, Error> {
        let mut addition = Addition::default();
        let mut at = 2;
        while at < a.len() && !a.is(at, OF_SETS.keyword) {
            if is_expiration(a, at) && (addition.at_ms.is_some() || addition.keeps_times) {
                return Err(SEVERAL_EXPIRATIONS);
            }
            if a.is(at, "mxx") || a.is(at, "mnx") {
                if addition.members_exist.replace(a.is(at, "mxx")).is_some() {
                    return Err(Error::Text("ERR Only one of MXX or MNX arguments can be specified"));
                }
            } else if a.is(at, "keepttl") {
                addition.keeps_times = true;
            } else if let Some(at_ms) = time_option(x, a, at)? {
                addition.at_ms = Some(at_ms);
                at += 1;
            } else {
                return Err(Error::repeating("ERR unknown argument: ", a.at(at), ""));
            }
            at += 1;
        }
        addition.members = named(a, &OF_SETS, at)?;
        Ok(addition)
    }
}

fn saddex(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let reordered = options_first(a, &OF_SETS, 2, 1, &["ex", "px", "exat", "pxat", "keepttl", "mnx", "mxx"]);
    let Addition { members_exist, at_ms, keeps_times, members } =
        Addition::parse(x, reordered.as_ref().map_or(a, ArgsBuf::args))?;
    let key = x.key(a.at(1));
    x.set_mut(&key)?;
    x.expire_fields(&key, members.iter());
    let set = x.set_mut(&key)?.map(|set| &*set);
    let exists = |member: &[u8]| set.is_some_and(|set| set.contains(member));
    if members_exist.is_none_or(|wanted| members.iter().all(|member| exists(member) == wanted)) {
        match at_ms {
            Some(at_ms) if x.is_past(at_ms) => remove(x, &key, members)?,
            Some(at_ms) => add_until(x, &key, members, at_ms)?,
            None => add(x, &key, members, keeps_times)?,
        }
    }
    r.integer(i64::from(x.changes() > 0));
    Ok(())
}

fn remove(x: &mut Exec<'_>, key: &Key<'_>, members: Args<'_>) -> CommandResult {
    if let Some(set) = x.set_mut(key)? {
        let removed: Vec<_> = members.iter().filter(|member| set.remove(member)).collect();
        tell_removed(x, key, &OF_SETS, &removed);
        settle(x, key);
    }
    Ok(())
}

fn add_until(x: &mut Exec<'_>, key: &Key<'_>, members: Args<'_>, at_ms: i64) -> CommandResult {
    let mut changed = Vec::new();
    edit(x, key, Args::default(), |set, limits| {
        for member in members.iter() {
            if set.add(member, limits) || set.expiry_of(Item::Bytes(member)) != Some(at_ms) {
                set.set_time(member, Some(at_ms), &limits.hasher);
                changed.push(member);
            }
        }
    })?;
    if !changed.is_empty() {
        x.changed_by(key, changed.len() as u64);
        let mut time = itoa::Buffer::new();
        give_effect(x, &[b"SADDEX", key.bytes, b"PXAT", time.format(at_ms).as_bytes()], changed.iter().copied());
        x.subkey_event(NotifyFlags::SET, "sadd", key, changed.iter().copied());
        x.subkey_event(NotifyFlags::SET, OF_SETS.expire_event, key, changed);
    }
    Ok(())
}

/// Adds members that do not expire. Those that are there lose their times, unless `keeps_times`.
fn add(x: &mut Exec<'_>, key: &Key<'_>, members: Args<'_>, keeps_times: bool) -> CommandResult {
    let mut added = Vec::new();
    let mut persisted = Vec::new();
    edit(x, key, Args::default(), |set, limits| {
        for member in members.iter() {
            if set.add(member, limits) {
                added.push(member);
            } else if !keeps_times && set.expiry_of(Item::Bytes(member)).is_some() {
                set.set_time(member, None, &limits.hasher);
                persisted.push(member);
            }
        }
    })?;
    if !added.is_empty() {
        x.effect(&[&[&b"SADD"[..], key.bytes], &added[..]].concat());
    }
    if !persisted.is_empty() {
        give_effect(x, &[b"SPERSIST", key.bytes], persisted.iter().copied());
    }
    let changed = [added, persisted].concat();
    if !changed.is_empty() {
        x.changed_by(key, changed.len() as u64);
        x.subkey_event(NotifyFlags::SET, "sadd", key, changed);
    }
    Ok(())
}

/// Records the effect `head… MEMBERS count member…`.
fn give_effect<'m>(x: &mut Exec<'_>, head: &[&[u8]], members: impl Iterator<Item = &'m [u8]>) {
    let mut count = itoa::Buffer::new();
    let members: Vec<_> = members.collect();
    x.effect(&[head, &[OF_SETS.keyword.as_bytes(), count.format(members.len()).as_bytes()], &members].concat());
}
