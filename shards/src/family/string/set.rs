//! Commands that set strings: SET, SETNX, SETEX, GETSET, MSET and their variants.

use super::condition::{Condition, names_condition};
use super::{ExpiryForm, GivenExpiry, delete_as_past, for_each_key, store_string, write_or_null};
use crate::Change;
use crate::command::{
    AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Flags, Group, InvalidKeys, KeyAccess, KeySpec, KeyUse, Merge, PerKey,
    Revision, Spec,
};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::keyspace::{Expiry, Key};
use crate::number::parse_i64;
use crate::reply::Reply;
use crate::settings::NotifyFlags;
use crate::undo::reported;

pub(crate) static SET: ShardCommand = Command {
    spec: Spec {
        name: "set",
        group: Group::String,
        summary: "Sets a key to a string, whatever it held before.",
        arity: -3,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        acl: AclCategory::STRING,
        keys: &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::ACCESS).with(KeyAccess::UPDATE).with(KeyAccess::VARIABLE_FLAGS))
            .noted("RW and ACCESS due to the optional `GET` argument")],
        find_keys: Some(set_keys),
        args: &[
            Arg::new("key", ArgKind::Key(0)),
            Arg::new("value", ArgKind::String),
            Arg::new(
                "condition",
                ArgKind::OneOf(&[
                    Arg::new("nx", ArgKind::PureToken).token("NX"),
                    Arg::new("xx", ArgKind::PureToken).token("XX"),
                    Condition::ARGS[0].since("8.4.0"),
                    Condition::ARGS[1].since("8.4.0"),
                    Condition::ARGS[2].since("8.4.0"),
                    Condition::ARGS[3].since("8.4.0"),
                ]),
            )
            .flags(ArgFlags::OPTIONAL)
            .since("2.6.12"),
            Arg::new("get", ArgKind::PureToken).token("GET").flags(ArgFlags::OPTIONAL).since("6.2.0"),
            Arg::new(
                "expiration",
                ArgKind::OneOf(&[
                    Arg::new("seconds", ArgKind::Integer).token("EX").since("2.6.12"),
                    Arg::new("milliseconds", ArgKind::Integer).token("PX").since("2.6.12"),
                    Arg::new("unix-time-seconds", ArgKind::UnixTime).token("EXAT").since("6.2.0"),
                    Arg::new("unix-time-milliseconds", ArgKind::UnixTime).token("PXAT").since("6.2.0"),
                    Arg::new("keepttl", ArgKind::PureToken).token("KEEPTTL").since("6.0.0"),
                ]),
            )
            .flags(ArgFlags::OPTIONAL),
        ],
        history: &[
            ("2.6.12", "Options `EX`, `PX`, `NX` and `XX`."),
            ("6.0.0", "Option `KEEPTTL`."),
            ("6.2.0", "Options `GET`, `EXAT` and `PXAT`."),
            ("7.0.0", "`NX` together with `GET`."),
            ("8.4.0", "Options `IFEQ`, `IFNE`, `IFDEQ` and `IFDNE`."),
        ],
        before_image: Some(reported),
        ..Spec::DEFAULT
    },
    run: set,
};

/// Finds the key, and marks it as also read if there is a GET option or a condition.
fn set_keys(args: Args<'_>, out: &mut Vec<KeyUse>) -> Result<(), InvalidKeys> {
    let access = if args.from(3).iter().any(|arg| arg.eq_ignore_ascii_case(b"get")) {
        KeyAccess::RW.with(KeyAccess::ACCESS).with(KeyAccess::UPDATE)
    } else if names_condition(args, 3) {
        KeyAccess::RW.with(KeyAccess::UPDATE)
    } else {
        KeyAccess::OW.with(KeyAccess::UPDATE)
    };
    out.push(KeyUse { index: 1, access });
    Ok(())
}

#[derive(Default)]
struct SetOptions<'a> {
    not_exists: bool,
    exists: bool,
    condition: Option<Condition<'a>>,
    get: bool,
    keep_expiry: bool,
    expiry: Option<GivenExpiry<'a>>,
}

impl<'a> SetOptions<'a> {
    /// Reads the options of SET, which begin at argument `at`.
    fn parse(a: Args<'a>, mut at: usize) -> Result<Self, Error> {
        let mut options = SetOptions::default();
        while at < a.len() {
            if a.is(at, "nx") && !options.exists && options.condition.is_none() {
                options.not_exists = true;
            } else if a.is(at, "xx") && !options.not_exists && options.condition.is_none() {
                options.exists = true;
            } else if a.is(at, "get") {
                options.get = true;
            } else if a.is(at, "keepttl") && options.expiry.is_none() {
                options.keep_expiry = true;
            } else if let Some(expiry) = GivenExpiry::parse(a, at, options.expiry)
                && !options.keep_expiry
            {
                options.expiry = Some(expiry);
                at += 1;
            } else if let Some(condition) = Condition::parse(a, at, options.condition)
                && !options.exists
                && !options.not_exists
            {
                options.condition = Some(condition);
                at += 1;
            } else {
                return Err(Error::Syntax);
            }
            at += 1;
        }
        Ok(options)
    }

    fn expiry(&self, x: &Exec<'_>) -> Result<Expiry, Error> {
        Ok(match self.expiry {
            Some(given) => Expiry::At(given.at_ms(x)?),
            None if self.keep_expiry => Expiry::Keep,
            None => Expiry::Clear,
        })
    }

    /// Whether NX or XX forbids to set the key.
    fn refuses(&self, x: &mut Exec<'_>, key: &Key<'_>) -> bool {
        (self.not_exists || self.exists) && x.exists(key) != self.exists
    }
}

fn set(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(1));
    if a.len() == 3 {
        set_to(x, &key, a.at(2), Expiry::Clear);
        r.ok();
        return Ok(());
    }
    let options = SetOptions::parse(a, 3)?;
    let expiry = options.expiry(x)?;
    let is_met = options.condition.map_or(Ok(true), |condition| condition.is_met_by(x.peek(&key)))?;
    if options.get {
        write_or_null(x.get(&key), r)?;
    }
    if !is_met || options.refuses(x, &key) {
        if !options.get {
            r.null();
        }
        return Ok(());
    }
    match expiry {
        Expiry::At(at_ms) if x.is_past(at_ms) && x.has(Change::PastSetDeletes) => delete_as_past(x, &key),
        _ => set_to(x, &key, a.at(2), expiry),
    }
    if options.expiry.is_none() && x.wants_effects() {
        if options.condition.is_some() {
            effect_of_set(x, &key, a.at(2), expiry);
        } else if options.get {
            let without_get = a.iter().enumerate().filter(|(at, arg)| *at < 3 || !arg.eq_ignore_ascii_case(b"get"));
            x.effect(&without_get.map(|(_, arg)| arg).collect::<Vec<_>>());
        }
    }
    if !options.get {
        r.ok();
    }
    Ok(())
}

/// Records the effect as an unconditional SET, which older servers understand.
fn effect_of_set(x: &mut Exec<'_>, key: &Key<'_>, bytes: &[u8], expiry: Expiry) {
    match expiry {
        Expiry::Keep => x.effect(&[b"SET", key.bytes, bytes, b"KEEPTTL"]),
        Expiry::Clear | Expiry::At(_) => x.effect(&[b"SET", key.bytes, bytes]),
    }
}

/// Sets a string as SET does, and publishes its events. With an expiry it also sets the effect, as that must have an absolute
/// time.
fn set_to(x: &mut Exec<'_>, key: &Key<'_>, bytes: &[u8], expiry: Expiry) {
    store_string(x, key, bytes, expiry);
    x.event(NotifyFlags::STRING, "set", key);
    tell_expiry(x, key, bytes, expiry);
}

#[inline]
fn tell_expiry(x: &mut Exec<'_>, key: &Key<'_>, bytes: &[u8], expiry: Expiry) {
    if let Expiry::At(at_ms) = expiry {
        if x.wants_effects() {
            x.effect(&[b"SET", key.bytes, bytes, b"PXAT", itoa::Buffer::new().format(at_ms).as_bytes()]);
        }
        x.event(NotifyFlags::GENERIC, "expire", key);
    }
}

pub(crate) static SETNX: ShardCommand = Command {
    spec: Spec {
        name: "setnx",
        group: Group::String,
        summary: "Sets a key to a string if the key does not exist.",
        arity: 3,
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::FAST),
        acl: AclCategory::STRING,
        keys: &[KeySpec::one(1, KeyAccess::OW.with(KeyAccess::INSERT))],
        args: &[Arg::new("key", ArgKind::Key(0)), Arg::new("value", ArgKind::String)],
        revisions: &[(Change::RevisedDocs, Revision::Deprecated("2.6.12", "`SET` with `NX`"))],
        before_image: Some(reported),
        ..Spec::DEFAULT
    },
    run: setnx,
};

fn setnx(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(1));
    let free = !x.exists(&key);
    if free {
        set_to(x, &key, a.at(2), Expiry::Clear);
    }
    r.integer(free.into());
    Ok(())
}

pub(crate) static SETEX: ShardCommand = Command {
    spec: Spec {
        name: "setex",
        group: Group::String,
        since: "2.0.0",
        summary: "Sets a key to a string with an expiry in seconds.",
        arity: 4,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        acl: AclCategory::STRING,
        keys: &[KeySpec::one(1, KeyAccess::OW.with(KeyAccess::UPDATE))],
        args: &[Arg::new("key", ArgKind::Key(0)), Arg::new("seconds", ArgKind::Integer), Arg::new("value", ArgKind::String)],
        revisions: &[(Change::RevisedDocs, Revision::Deprecated("2.6.12", "`SET` with `EX`"))],
        before_image: Some(reported),
        ..Spec::DEFAULT
    },
    run: setex,
};

fn setex(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    set_for(x, a, r, ExpiryForm::Seconds)
}

pub(crate) static PSETEX: ShardCommand = Command {
    spec: Spec {
        name: "psetex",
        group: Group::String,
        since: "2.6.0",
        summary: "Sets a key to a string with an expiry in milliseconds.",
        arity: 4,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        acl: AclCategory::STRING,
        keys: &[KeySpec::one(1, KeyAccess::OW.with(KeyAccess::UPDATE))],
        args: &[Arg::new("key", ArgKind::Key(0)), Arg::new("milliseconds", ArgKind::Integer), Arg::new("value", ArgKind::String)],
        revisions: &[(Change::RevisedDocs, Revision::Deprecated("2.6.12", "`SET` with `PX`"))],
        before_image: Some(reported),
        ..Spec::DEFAULT
    },
    run: psetex,
};

fn psetex(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    set_for(x, a, r, ExpiryForm::Milliseconds)
}

fn set_for(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>, form: ExpiryForm) -> CommandResult {
    let at_ms = GivenExpiry { form, text: a.at(2) }.at_ms(x)?;
    set_to(x, &x.key(a.at(1)), a.at(3), Expiry::At(at_ms));
    r.ok();
    Ok(())
}

pub(crate) static GETSET: ShardCommand = Command {
    spec: Spec {
        name: "getset",
        group: Group::String,
        summary: "Sets a key to a string and returns the one it held.",
        arity: 3,
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::FAST),
        acl: AclCategory::STRING,
        keys: &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::ACCESS).with(KeyAccess::UPDATE))],
        args: &[Arg::new("key", ArgKind::Key(0)), Arg::new("value", ArgKind::String)],
        deprecated: Some(("6.2.0", "`SET` with the `!GET` argument")),
        before_image: Some(reported),
        ..Spec::DEFAULT
    },
    run: getset,
};

fn getset(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(1));
    write_or_null(x.get(&key), r)?;
    set_to(x, &key, a.at(2), Expiry::Clear);
    x.effect(&[b"SET", key.bytes, a.at(2)]);
    Ok(())
}

pub(crate) static MSET: ShardCommand = Command {
    spec: Spec {
        name: "mset",
        group: Group::String,
        since: "1.0.1",
        summary: "Sets several keys to strings.",
        complexity: "O(N) with N keys",
        arity: -3,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        acl: AclCategory::STRING,
        keys: &[KeySpec::range(1, -1, 2, KeyAccess::OW.with(KeyAccess::UPDATE))],
        tips: &["request_policy:multi_shard", "response_policy:all_succeeded"],
        fragments: Some(PerKey { step: 2, merge: Merge::First }),
        blind: true,
        args: &[Arg::new("key_value", ArgKind::Block(&[Arg::new("key", ArgKind::Key(0)), Arg::new("value", ArgKind::String)]))
            .renamed("data")
            .flags(ArgFlags::MULTIPLE)],
        before_image: Some(reported),
        ..Spec::DEFAULT
    },
    run: mset,
};

fn mset(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    if a.len().is_multiple_of(2) {
        return Err(Error::wrong_arity("mset"));
    }
    set_pairs(x, a)?;
    r.ok();
    Ok(())
}

fn set_pairs(x: &mut Exec<'_>, a: Args<'_>) -> CommandResult {
    for_each_key(x, a, 2, |x, key, at| {
        set_to(x, key, a.at(at + 1), Expiry::Clear);
        Ok(())
    })
}

pub(crate) static MSETNX: ShardCommand = Command {
    spec: Spec {
        name: "msetnx",
        group: Group::String,
        since: "1.0.1",
        summary: "Sets several keys to strings if none of them exists.",
        complexity: "O(N) with N keys",
        arity: -3,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        acl: AclCategory::STRING,
        keys: &[KeySpec::range(1, -1, 2, KeyAccess::OW.with(KeyAccess::INSERT))],
        tips: &["request_policy:multi_shard", "response_policy:agg_min"],
        args: &[Arg::new("key_value", ArgKind::Block(&[Arg::new("key", ArgKind::Key(0)), Arg::new("value", ArgKind::String)]))
            .renamed("data")
            .flags(ArgFlags::MULTIPLE)],
        revisions: &[(Change::RoutingTips, Revision::Tips(&[]))],
        before_image: Some(reported),
        ..Spec::DEFAULT
    },
    run: msetnx,
};

fn msetnx(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    if a.len().is_multiple_of(2) {
        return Err(Error::wrong_arity("msetnx"));
    }
    let free = a.from(1).iter().step_by(2).all(|key| !x.exists(&x.key(key)));
    if free {
        set_pairs(x, a)?;
    }
    r.integer(free.into());
    Ok(())
}

pub(crate) static MSETEX: ShardCommand = Command {
    spec: Spec {
        name: "msetex",
        group: Group::String,
        since: "8.4.0",
        summary: "Sets several keys to strings with one expiry, if all or none of them exist.",
        complexity: "O(N) with N keys",
        arity: -4,
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::MOVABLE_KEYS),
        acl: AclCategory::STRING,
        keys: &[KeySpec::count(1, KeyAccess::OW.with(KeyAccess::UPDATE)).every(2)],
        tips: &["request_policy:multi_shard", "response_policy:all_succeeded"],
        args: &[
            Arg::new("numkeys", ArgKind::Integer),
            Arg::new("data", ArgKind::Block(&[Arg::new("key", ArgKind::Key(0)), Arg::new("value", ArgKind::String)]))
                .flags(ArgFlags::MULTIPLE),
            Arg::new(
                "condition",
                ArgKind::OneOf(&[Arg::new("nx", ArgKind::PureToken).token("NX"), Arg::new("xx", ArgKind::PureToken).token("XX")]),
            )
            .flags(ArgFlags::OPTIONAL),
            Arg::new(
                "expiration",
                ArgKind::OneOf(&[
                    Arg::new("seconds", ArgKind::Integer).token("EX"),
                    Arg::new("milliseconds", ArgKind::Integer).token("PX"),
                    Arg::new("unix-time-seconds", ArgKind::UnixTime).token("EXAT"),
                    Arg::new("unix-time-milliseconds", ArgKind::UnixTime).token("PXAT"),
                    Arg::new("keepttl", ArgKind::PureToken).token("KEEPTTL"),
                ]),
            )
            .flags(ArgFlags::OPTIONAL),
        ],
        before_image: Some(reported),
        ..Spec::DEFAULT
    },
    run: msetex,
};

/// Files and replicas get a SET for each key, or one MSET if the keys have no expiry, as older servers do not know MSETEX.
fn msetex(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let count = parse_i64(a.at(1)).filter(|count| (1..=i64::from(i32::MAX)).contains(count));
    let end = 2 + 2 * count.ok_or(Error::Text("ERR invalid numkeys value"))? as usize;
    if end > a.len() {
        return Err(Error::Text("ERR wrong number of key-value pairs"));
    }
    let options = SetOptions::parse(a, end)?;
    if options.get || options.condition.is_some() {
        return Err(Error::Syntax);
    }
    let expiry = options.expiry(x)?;
    let pairs = a.slice(2, end);
    if pairs.iter().step_by(2).any(|name| options.refuses(x, &x.key(name))) {
        r.integer(0);
        return Ok(());
    }
    for at in (0..pairs.len()).step_by(2) {
        let (key, bytes) = (x.key(pairs.at(at)), pairs.at(at + 1));
        store_string(x, &key, bytes, expiry);
        // Redis has these two events the other way round than for SET.
        tell_expiry(x, &key, bytes, expiry);
        x.event(NotifyFlags::STRING, "set", &key);
        if matches!(expiry, Expiry::Keep) {
            effect_of_set(x, &key, bytes, expiry);
        }
    }
    if matches!(expiry, Expiry::Clear) && x.wants_effects() {
        x.effect_of(&MSET.spec, &std::iter::once(&b"MSET"[..]).chain(pairs.iter()).collect::<Vec<_>>());
    }
    r.integer(1);
    Ok(())
}
