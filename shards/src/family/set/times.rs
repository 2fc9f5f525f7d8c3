//! Commands on the expiry of set members: SEXPIRE, STTL, their variants, and SPERSIST.

use super::READ;
use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Flags, Group, KeyAccess, KeySpec, Spec};
use crate::error::CommandResult;
use crate::exec::{Exec, ShardCommand};
use crate::family::generic::Unit;
use crate::family::subkeys::{CONDITION, persist, set_times, times};
use crate::reply::Reply;
use crate::value::subkeys::OF_SETS;

pub(super) const MEMBERS: Arg = Arg::new(
    "members",
    ArgKind::Block(&[Arg::new("nummembers", ArgKind::Integer), Arg::new("member", ArgKind::String).flags(ArgFlags::MULTIPLE)]),
)
.token("MEMBERS");

/// The common part of the specs of commands that set a member's expiry.
const SETTING: Spec = Spec {
    group: Group::Set,
    since: "8.12.0",
    complexity: "O(N) by the number of members named",
    arity: -6,
    flags: Flags::WRITE.with(Flags::FAST),
    acl: AclCategory::SET,
    keys: &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::UPDATE))],
    grows: Some(|_| true),
    ..Spec::DEFAULT
};

/// The common part of the specs of commands that return a member's expiry.
const TELLING: Spec = Spec {
    group: Group::Set,
    since: "8.12.0",
    complexity: "O(N) by the number of members named",
    arity: -5,
    flags: Flags::READONLY.with(Flags::FAST),
    acl: AclCategory::SET,
    keys: &[KeySpec::one(1, READ)],
    args: &[Arg::new("key", ArgKind::Key(0)), MEMBERS],
    ..Spec::DEFAULT
};

pub(crate) static SEXPIRE: ShardCommand = Command {
    spec: Spec {
        name: "sexpire",
        summary: "Sets how many seconds members of a set have left to live.",
        args: &[Arg::new("key", ArgKind::Key(0)), Arg::new("seconds", ArgKind::Integer), CONDITION, MEMBERS],
        before_image: Some(|before, a| before.members(a.from(4))),
        ..SETTING
    },
    run: sexpire,
};

fn sexpire(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    set_times(x, a, r, &OF_SETS, Unit::Seconds, x.now)
}

pub(crate) static SPEXPIRE: ShardCommand = Command {
    spec: Spec {
        name: "spexpire",
        summary: "Sets how many milliseconds members of a set have left to live.",
        args: &[Arg::new("key", ArgKind::Key(0)), Arg::new("milliseconds", ArgKind::Integer), CONDITION, MEMBERS],
        before_image: Some(|before, a| before.members(a.from(4))),
        ..SETTING
    },
    run: spexpire,
};

fn spexpire(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    set_times(x, a, r, &OF_SETS, Unit::Milliseconds, x.now)
}

pub(crate) static SEXPIREAT: ShardCommand = Command {
    spec: Spec {
        name: "sexpireat",
        summary: "Sets the time, in seconds since 1970, at which members of a set expire.",
        args: &[Arg::new("key", ArgKind::Key(0)), Arg::new("unix-time-seconds", ArgKind::UnixTime), CONDITION, MEMBERS],
        before_image: Some(|before, a| before.members(a.from(4))),
        ..SETTING
    },
    run: sexpireat,
};

fn sexpireat(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    set_times(x, a, r, &OF_SETS, Unit::Seconds, 0)
}

pub(crate) static SPEXPIREAT: ShardCommand = Command {
    spec: Spec {
        name: "spexpireat",
        summary: "Sets the time, in milliseconds since 1970, at which members of a set expire.",
        args: &[Arg::new("key", ArgKind::Key(0)), Arg::new("unix-time-milliseconds", ArgKind::UnixTime), CONDITION, MEMBERS],
        before_image: Some(|before, a| before.members(a.from(4))),
        ..SETTING
    },
    run: spexpireat,
};

fn spexpireat(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    set_times(x, a, r, &OF_SETS, Unit::Milliseconds, 0)
}

pub(crate) static STTL: ShardCommand = Command {
    spec: Spec {
        name: "sttl",
        summary: "Tells how many seconds members of a set have left to live.",
        tips: &["nondeterministic_output"],
        ..TELLING
    },
    run: sttl,
};

fn sttl(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    times(x, a, r, &OF_SETS, Unit::Seconds, x.now)
}

pub(crate) static SPTTL: ShardCommand = Command {
    spec: Spec {
        name: "spttl",
        summary: "Tells how many milliseconds members of a set have left to live.",
        tips: &["nondeterministic_output"],
        ..TELLING
    },
    run: spttl,
};

fn spttl(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    times(x, a, r, &OF_SETS, Unit::Milliseconds, x.now)
}

pub(crate) static SEXPIRETIME: ShardCommand = Command {
    spec: Spec { name: "sexpiretime", summary: "Tells when members of a set expire, in seconds since 1970.", ..TELLING },
    run: sexpiretime,
};

fn sexpiretime(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    times(x, a, r, &OF_SETS, Unit::Seconds, 0)
}

pub(crate) static SPEXPIRETIME: ShardCommand = Command {
    spec: Spec { name: "spexpiretime", summary: "Tells when members of a set expire, in milliseconds since 1970.", ..TELLING },
    run: spexpiretime,
};

fn spexpiretime(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    times(x, a, r, &OF_SETS, Unit::Milliseconds, 0)
}

pub(crate) static SPERSIST: ShardCommand = Command {
    spec: Spec {
        name: "spersist",
        summary: "Makes members of a set stay that would expire.",
        arity: -5,
        grows: None,
        args: &[Arg::new("key", ArgKind::Key(0)), MEMBERS],
        before_image: Some(|before, a| before.members(a.from(4))),
        ..SETTING
    },
    run: spersist,
};

fn spersist(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    persist(x, a, r, &OF_SETS)
}
