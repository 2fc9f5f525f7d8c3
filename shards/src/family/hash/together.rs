//! Commands that do two things with fields of a hash: read them and set their times (HGETEX), set their values and times (HSETEX), read and remove
//! them (HGETDEL).

use super::times::FIELDS;
use super::write::edit;
use crate::command::ArgsBuf;
use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Flags, Group, KeyAccess, KeySpec, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::family::elements::bulk_item;
use crate::family::subkeys::{
    EXPIRATION, SEVERAL_EXPIRATIONS, is_expiration, named, options_first, settle, tell_removed, tell_times, time_option,
};
use crate::number::parse_i64;
use crate::reply::Reply;
use crate::settings::NotifyFlags;
use crate::value::Hash;
use crate::value::subkeys::OF_HASHES;

pub(crate) static HGETEX: ShardCommand = Command {
    spec: Spec {
        name: "hgetex",
        grows: Some(|a| !a.is(2, "fields") && !a.is(2, "persist")),
        group: Group::Hash,
        since: "8.0.0",
        summary: "Reads fields of a hash and sets or removes the times at which they expire.",
        complexity: "O(N) by the number of fields named",
        arity: -5,
        flags: Flags::WRITE.with(Flags::FAST),
        acl: AclCategory::HASH,
        keys: &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::ACCESS).with(KeyAccess::UPDATE))],
        args: &[
            Arg::new("key", ArgKind::Key(0)),
            Arg::new(
                "expiration",
                ArgKind::OneOf(&[
                    Arg::new("seconds", ArgKind::Integer).token("EX"),
                    Arg::new("milliseconds", ArgKind::Integer).token("PX"),
                    Arg::new("unix-time-seconds", ArgKind::UnixTime).token("EXAT"),
                    Arg::new("unix-time-milliseconds", ArgKind::UnixTime).token("PXAT"),
                    Arg::new("persist", ArgKind::PureToken).token("PERSIST"),
                ]),
            )
            .flags(ArgFlags::OPTIONAL),
            FIELDS,
        ],
        before_image: Some(|before, a| before.fields(a.from(4).iter())),
        ..Spec::DEFAULT
    },
    run: hgetex,
};

fn hgetex(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(1));
    x.hash_mut(&key)?;
    let reordered = options_first(a, &OF_HASHES, 2, 1, &["ex", "px", "exat", "pxat", "persist"]);
    let a = reordered.as_ref().map_or(a, ArgsBuf::args);
    let (at_ms, persists) = (time_option(x, a, 2)?, a.is(2, "persist"));
    let options = if at_ms.is_some() { 2 } else { usize::from(persists) };
    let fields = named(a, &OF_HASHES, 2 + options)?;
    x.expire_fields(&key, fields.iter());
    let is_past = at_ms.is_some_and(|at_ms| x.is_past(at_ms));
    let mut repeats = x.repeats();
    let mut hash = x.hash_mut(&key)?.map(|(hash, _)| hash);
    if let Some(hash) = hash.as_deref().filter(|_| fields.len() > 1) {
        fields.iter().try_for_each(|field| repeats.admit(field, || hash.get(field).map_or(0, |value| value.len())))?;
    }
    r.array(fields.len());
    let mut changed = Vec::new();
    for field in fields.iter() {
        write_value(hash.as_deref(), field, r);
        let Some(hash) = &mut hash else { continue };
        let Some(present) = hash.time_of(field) else { continue };
        if is_past {
            hash.remove(field);
        } else if at_ms.is_some() || (persists && present.is_some()) {
            hash.set_time(field, at_ms);
        } else {
            continue;
        }
        changed.push(field);
    }
    match at_ms {
        _ if changed.is_empty() => return Ok(()),
        Some(_) if is_past => tell_removed(x, &key, &OF_HASHES, &changed),
        Some(at_ms) => tell_times(x, &key, &OF_HASHES, at_ms, a.from(a.len()), &changed),
        None => {
            x.changed_by(&key, changed.len() as u64);
            let mut count = itoa::Buffer::new();
            let count = count.format(changed.len()).as_bytes();
            x.effect(&[&[&b"HPERSIST"[..], key.bytes, b"FIELDS", count], &changed[..]].concat());
            x.hash_event("hpersist", &key, changed);
        }
    }
    settle(x, &key);
    Ok(())
}

/// Replies with the value of a field, or with null.
fn write_value(hash: Option<&Hash>, field: &[u8], r: &mut Reply<'_>) {
    match hash.and_then(|hash| hash.get(field)) {
        Some(value) => bulk_item(r, value),
        None => r.null(),
    }
}

pub(crate) static HGETDEL: ShardCommand = Command {
    spec: Spec {
        name: "hgetdel",
        group: Group::Hash,
        since: "8.0.0",
        summary: "Reads fields of a hash and removes them, and the hash with its last one.",
        complexity: "O(N) by the number of fields named",
        arity: -5,
        flags: Flags::WRITE.with(Flags::FAST),
        acl: AclCategory::HASH,
        keys: &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::ACCESS).with(KeyAccess::DELETE))],
        args: &[Arg::new("key", ArgKind::Key(0)), FIELDS],
        before_image: Some(|before, a| before.fields(a.from(4).iter())),
        ..Spec::DEFAULT
    },
    run: hgetdel,
};

fn hgetdel(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(1));
    x.hash_mut(&key)?;
    let fields = named(a, &OF_HASHES, 2)?;
    x.expire_fields(&key, fields.iter());
    r.array(fields.len());
    let (mut hash, mut effect) = (x.hash_mut(&key)?.map(|(hash, _)| hash), vec![&b"HDEL"[..], key.bytes]);
    for field in fields.iter() {
        write_value(hash.as_deref(), field, r);
        if hash.as_mut().is_some_and(|hash| hash.remove(field)) {
            effect.push(field);
        }
    }
    if effect.len() > 2 {
        x.changed_by(&key, effect.len() as u64 - 2);
        x.effect(&effect);
        x.hash_event("hdel", &key, effect[2..].iter().copied());
        settle(x, &key);
    }
    Ok(())
}

pub(crate) static HSETEX: ShardCommand = Command {
    spec: Spec {
        name: "hsetex",
        group: Group::Hash,
        since: "8.0.0",
        summary: "Sets fields of a hash, and the times at which they expire.",
        complexity: "O(N) by the number of fields set",
        arity: -6,
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::FAST),
        acl: AclCategory::HASH,
        keys: &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::UPDATE))],
        args: &[
            Arg::new("key", ArgKind::Key(0)),
            Arg::new(
                "key-condition",
                ArgKind::OneOf(&[Arg::new("nx", ArgKind::PureToken).token("NX"), Arg::new("xx", ArgKind::PureToken).token("XX")]),
            )
            .flags(ArgFlags::OPTIONAL),
            Arg::new(
                "condition",
                ArgKind::OneOf(&[
                    Arg::new("fnx", ArgKind::PureToken).token("FNX"),
                    Arg::new("fxx", ArgKind::PureToken).token("FXX"),
                ]),
            )
            .flags(ArgFlags::OPTIONAL),
            EXPIRATION,
            Arg::new(
                "fields",
                ArgKind::Block(&[
                    Arg::new("numfields", ArgKind::Integer),
                    Arg::new("data", ArgKind::Block(&[Arg::new("field", ArgKind::String), Arg::new("value", ArgKind::String)]))
                        .flags(ArgFlags::MULTIPLE),
                ]),
            )
            .token("FIELDS"),
        ],
        before_image: Some(|before, a| before.fields(a.from(4).iter())),
        ..Spec::DEFAULT
    },
    run: hsetex,
};

/// The options of HSETEX, and what follows them.
#[derive(Default)]
struct SetOptions<'a> {
    /// FNX or FXX: `Some(true)` if all fields must be there, `Some(false)` if none may be.
    fields_exist: Option<bool>,
    /// NX or XX, which Valkey has: whether the hash must be there.
    hash_exists: Option<bool>,
    at_ms: Option<i64>,
    keeps_times: bool,
    pairs: Args<'a>,
}

impl<'a> SetOptions<'a> {
    fn parse(x: &Exec<'_>, a: Args<'a>) -> Result<Self, Error> {
        let (mut options, mut at) = (SetOptions::default(), 2);
        while !a.is(at, "fields") {
            let is_timed = options.at_ms.is_some() || options.keeps_times;
            if is_timed && is_expiration(a, at) {
                return Err(SEVERAL_EXPIRATIONS);
            }
            let condition = [("fxx", true), ("fnx", false)].into_iter().find(|(name, _)| a.is(at, name));
            if condition.is_some() && options.fields_exist.is_some() {
                return Err(Error::Text("ERR Only one of FXX or FNX arguments can be specified"));
            }
            if let Some((_, exist)) = condition {
                options.fields_exist = Some(exist);
            } else if a.is(at, "keepttl") {
                options.keeps_times = true;
            } else if let Some(at_ms) = time_option(x, a, at)? {
                options.at_ms = Some(at_ms);
                at += 1;
            } else if (a.is(at, "nx") || a.is(at, "xx")) && options.hash_exists.is_none() {
                options.hash_exists = Some(a.is(at, "xx"));
            } else {
                return Err(match a.get(at) {
                    Some(word) => Error::repeating("ERR unknown argument: ", word, ""),
                    None => Error::Text("ERR missing FIELDS argument"),
                });
            }
            at += 1;
        }
        let count = parse_i64(a.at(at + 1)).filter(|count| (1..=i64::from(i32::MAX)).contains(count));
        let count = count.ok_or(Error::Text("ERR invalid number of fields"))?;
        options.pairs = a.from(at + 2);
        if options.pairs.len() as i64 != 2 * count {
            return Err(Error::wrong_arity(x.spec.name));
        }
        Ok(options)
    }

    /// The effect: the command with an absolute expiry, and without NX and XX, which redis-server does not support.
    fn effect<'e>(&'e self, key: &'e [u8], time: &'e [u8], count: &'e [u8]) -> Vec<&'e [u8]> {
        let mut effect = vec![b"HSETEX", key];
        effect.extend(self.fields_exist.map(|exist| if exist { &b"FXX"[..] } else { b"FNX" }));
        match self.at_ms {
            Some(_) => effect.extend([b"PXAT", time]),
            None => effect.extend(self.keeps_times.then_some(&b"KEEPTTL"[..])),
        }
        effect.extend([b"FIELDS", count]);
        effect.extend(self.pairs.iter());
        effect
    }
}

fn hsetex(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let reordered = options_first(a, &OF_HASHES, 2, 2, &["ex", "px", "exat", "pxat", "keepttl", "fnx", "fxx", "nx", "xx"]);
    let options = SetOptions::parse(x, reordered.as_ref().map_or(a, ArgsBuf::args))?;
    let (key, pairs) = (x.key(a.at(1)), options.pairs);
    x.hash_mut(&key)?;
    x.expire_fields(&key, pairs.iter().step_by(2));
    let hash = x.hash_mut(&key)?.map(|(hash, _)| &*hash);
    let exists = |field: &[u8]| hash.is_some_and(|hash| hash.contains(field));
    let is_allowed = options.hash_exists.is_none_or(|wanted| wanted == hash.is_some())
        && options.fields_exist.is_none_or(|wanted| pairs.iter().step_by(2).all(|field| exists(field) == wanted));
    r.integer(i64::from(is_allowed));
    if !is_allowed {
        return Ok(());
    }
    let fields: Vec<&[u8]> = pairs.iter().step_by(2).collect();
    if options.at_ms.is_some_and(|at_ms| x.is_past(at_ms)) {
        if !x.exists(&key) {
            x.event(NotifyFlags::NEW, "new", &key);
        }
        x.hash_event("hset", &key, fields.iter().copied());
        x.hash_mut(&key)?.into_iter().for_each(|(hash, _)| fields.iter().for_each(|field| _ = hash.remove(field)));
        tell_removed(x, &key, &OF_HASHES, &fields);
        if !x.exists(&key) {
            x.event(NotifyFlags::GENERIC, "del", &key);
        }
        settle(x, &key);
        return Ok(());
    }
    edit(x, &key, pairs, |hash, limits| {
        for (field, value) in fields.iter().zip(pairs.iter().skip(1).step_by(2)) {
            let at_ms = if options.keeps_times { hash.time_of(field).flatten() } else { options.at_ms };
            hash.set_until(field, value, at_ms, limits);
        }
        Ok(())
    })?;
    x.changed_by(&key, fields.len() as u64);
    let (mut time, mut count) = (itoa::Buffer::new(), itoa::Buffer::new());
    let time = time.format(options.at_ms.unwrap_or(0)).as_bytes();
    x.effect(&options.effect(key.bytes, time, count.format(fields.len()).as_bytes()));
    x.hash_event("hset", &key, fields.iter().copied());
    if options.at_ms.is_some() {
        x.hash_event("hexpire", &key, fields);
    }
    Ok(())
}
