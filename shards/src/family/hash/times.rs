//! Commands on the expiry of hash fields: HEXPIRE, HTTL, their variants, and HPERSIST.

use super::READ;
use crate::Change;
use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Flags, Group, KeyAccess, KeySpec, Revision, Spec};
use crate::error::CommandResult;
use crate::exec::{Exec, ShardCommand};
use crate::family::generic::Unit;
use crate::family::subkeys::{CONDITION, persist, set_times, times};
use crate::reply::Reply;
use crate::value::subkeys::OF_HASHES;

pub(super) const FIELDS: Arg = Arg::new(
    "fields",
    ArgKind::Block(&[Arg::new("numfields", ArgKind::Integer), Arg::new("field", ArgKind::String).flags(ArgFlags::MULTIPLE)]),
)
.token("FIELDS");

/// The common part of the specs of commands that set a field's expiry.
const SETTING: Spec = Spec {
    group: Group::Hash,
    since: "7.4.0",
    complexity: "O(N) by the number of fields named",
    arity: -6,
    flags: Flags::WRITE.with(Flags::FAST),
    acl: AclCategory::HASH,
    keys: &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::UPDATE))],
    grows: Some(|_| true),
    ..Spec::DEFAULT
};

/// The common part of the specs of commands that return a field's expiry.
const TELLING: Spec = Spec {
    group: Group::Hash,
    since: "7.4.0",
    complexity: "O(N) by the number of fields named",
    arity: -5,
    flags: Flags::READONLY.with(Flags::FAST),
    acl: AclCategory::HASH,
    keys: &[KeySpec::one(1, READ)],
    args: &[Arg::new("key", ArgKind::Key(0)), FIELDS],
    ..Spec::DEFAULT
};

pub(crate) static HEXPIRE: ShardCommand = Command {
    spec: Spec {
        name: "hexpire",
        summary: "Sets how many seconds fields of a hash have left to live.",
        args: &[Arg::new("key", ArgKind::Key(0)), Arg::new("seconds", ArgKind::Integer), CONDITION, FIELDS],
        before_image: Some(|before, a| before.fields(a.from(4).iter())),
        ..SETTING
    },
    run: hexpire,
};

fn hexpire(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    set_times(x, a, r, &OF_HASHES, Unit::Seconds, x.now)
}

pub(crate) static HPEXPIRE: ShardCommand = Command {
    spec: Spec {
        name: "hpexpire",
        summary: "Sets how many milliseconds fields of a hash have left to live.",
        args: &[Arg::new("key", ArgKind::Key(0)), Arg::new("milliseconds", ArgKind::Integer), CONDITION, FIELDS],
        before_image: Some(|before, a| before.fields(a.from(4).iter())),
        ..SETTING
    },
    run: hpexpire,
};

fn hpexpire(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    set_times(x, a, r, &OF_HASHES, Unit::Milliseconds, x.now)
}

pub(crate) static HEXPIREAT: ShardCommand = Command {
    spec: Spec {
        name: "hexpireat",
        summary: "Sets the time, in seconds since 1970, at which fields of a hash expire.",
        args: &[Arg::new("key", ArgKind::Key(0)), Arg::new("unix-time-seconds", ArgKind::UnixTime), CONDITION, FIELDS],
        before_image: Some(|before, a| before.fields(a.from(4).iter())),
        ..SETTING
    },
    run: hexpireat,
};

fn hexpireat(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    set_times(x, a, r, &OF_HASHES, Unit::Seconds, 0)
}

pub(crate) static HPEXPIREAT: ShardCommand = Command {
    spec: Spec {
        name: "hpexpireat",
        summary: "Sets the time, in milliseconds since 1970, at which fields of a hash expire.",
        args: &[Arg::new("key", ArgKind::Key(0)), Arg::new("unix-time-milliseconds", ArgKind::UnixTime), CONDITION, FIELDS],
        before_image: Some(|before, a| before.fields(a.from(4).iter())),
        ..SETTING
    },
    run: hpexpireat,
};

fn hpexpireat(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    set_times(x, a, r, &OF_HASHES, Unit::Milliseconds, 0)
}

const VARYING: &[(Change, Revision)] = &[(Change::FieldTtlTips, Revision::Tips(&["nondeterministic_output"]))];

pub(crate) static HTTL: ShardCommand = Command {
    spec: Spec {
        name: "httl",
        summary: "Tells how many seconds fields of a hash have left to live.",
        revisions: VARYING,
        ..TELLING
    },
    run: httl,
};

fn httl(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    times(x, a, r, &OF_HASHES, Unit::Seconds, x.now)
}

pub(crate) static HPTTL: ShardCommand = Command {
    spec: Spec {
        name: "hpttl",
        summary: "Tells how many milliseconds fields of a hash have left to live.",
        revisions: VARYING,
        ..TELLING
    },
    run: hpttl,
};

fn hpttl(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    times(x, a, r, &OF_HASHES, Unit::Milliseconds, x.now)
}

pub(crate) static HEXPIRETIME: ShardCommand = Command {
    spec: Spec { name: "hexpiretime", summary: "Tells when fields of a hash expire, in seconds since 1970.", ..TELLING },
    run: hexpiretime,
};

fn hexpiretime(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    times(x, a, r, &OF_HASHES, Unit::Seconds, 0)
}

pub(crate) static HPEXPIRETIME: ShardCommand = Command {
    spec: Spec { name: "hpexpiretime", summary: "Tells when fields of a hash expire, in milliseconds since 1970.", ..TELLING },
    run: hpexpiretime,
};

fn hpexpiretime(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    times(x, a, r, &OF_HASHES, Unit::Milliseconds, 0)
}

pub(crate) static HPERSIST: ShardCommand = Command {
    spec: Spec {
        name: "hpersist",
        summary: "Makes fields of a hash stay that would expire.",
        arity: -5,
        grows: None,
        args: &[Arg::new("key", ArgKind::Key(0)), FIELDS],
        before_image: Some(|before, a| before.fields(a.from(4).iter())),
        ..SETTING
    },
    run: hpersist,
};

fn hpersist(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    persist(x, a, r, &OF_HASHES)
}
