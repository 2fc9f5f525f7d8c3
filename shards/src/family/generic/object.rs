//! How a key is stored: OBJECT, and MEMORY USAGE.

use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Flags, Group, KeyAccess, KeySpec, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::help::write_help;
use crate::keyspace::access::{lfu_counter, lru_idle_seconds};
use crate::keyspace::{Key, Value};
use crate::number::parse_i64;
use crate::reply::Reply;
use crate::settings::EvictionPolicy;
use crate::value::Set;
use crate::{Change, Settings};

pub(crate) static OBJECT: ShardCommand = Command {
    spec: Spec {
        name: "object",
        group: Group::Generic,
        since: "2.2.3",
        summary: "Container of the commands that look into how a key is stored.",
        complexity: "Depends on the subcommand",
        arity: -2,
        flags: Flags::NONE,
        ..Spec::DEFAULT
    },
    run: object,
};

/// Runs only for unknown subcommands.
fn object(_: &mut Exec<'_>, a: Args<'_>, _: &mut Reply<'_>) -> CommandResult {
    let name = a.at(1).get(..NAME_SHOWN_MAX).unwrap_or(a.at(1));
    Err(Error::repeating("ERR unknown subcommand '", name, "'. Try OBJECT HELP."))
}

/// Longest part of an unknown subcommand's name that the error repeats, in bytes.
const NAME_SHOWN_MAX: usize = 128;

/// Looks a key up for OBJECT: counts a hit or a miss, but neither publishes an event nor records an access.
fn look(x: &mut Exec<'_>, key: &Key<'_>) -> bool {
    let found = x.exists(key);
    let stats = &mut x.shard.stats;
    *if found { &mut stats.keyspace_hits } else { &mut stats.keyspace_misses } += 1;
    found
}

pub(crate) static OBJECT_ENCODING: ShardCommand = Command {
    spec: Spec {
        name: "object|encoding",
        group: Group::Generic,
        since: "2.2.3",
        summary: "Names the internal encoding of a key's value.",
        arity: 3,
        flags: Flags::READONLY,
        acl: AclCategory::KEYSPACE,
        keys: &[KeySpec::one(2, KeyAccess::RO)],
        tips: &["nondeterministic_output"],
        args: &[Arg::new("key", ArgKind::Key(0))],
        ..Spec::DEFAULT
    },
    run: object_encoding,
};

fn object_encoding(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let settings = x.settings().clone();
    let key = x.key(a.at(2));
    look(x, &key);
    match x.peek(&key) {
        Some(value) => r.bulk(encoding(value, &settings).as_bytes()),
        None => r.null(),
    }
    Ok(())
}

/// Longest string for which OBJECT ENCODING is `embstr`.
const EMBSTR_MAX: usize = 44;

/// The encoding by Redis's name.
pub fn encoding(value: Value<'_>, settings: &Settings) -> &'static str {
    let is_small = |set: &Set| {
        let mut fits =
            (set.has_times() || !matches!(set.plain(), Set::Ints(_))) && set.len() <= settings.set_max_listpack_entries;
        if fits {
            set.for_each(&mut |member| fits &= member.len() <= settings.set_max_listpack_value);
        }
        fits
    };
    let has_listpacks = settings.version.has(Change::ListpackEncodings);
    match value {
        Value::List(list) if has_listpacks && list.is_listpack() => "listpack",
        Value::Set(set) if set.has_times() && is_small(set) => "listpackex",
        Value::Set(set) if has_listpacks && is_small(set) => "listpack",
        Value::Integer(_) => "int",
        Value::Short(bytes) if bytes.len() <= EMBSTR_MAX => "embstr",
        Value::Short(_) | Value::Long(_) | Value::Compressed(_) => "raw",
        Value::List(_) => "quicklist",
        Value::Hash(hash) => hash.encoding(),
        Value::Set(set) => set.encoding(),
        Value::SortedSet(zset) => zset.encoding(),
        Value::Stream(_) => "stream",
        Value::Extension(value) => value.encoding(),
        Value::Stored(stored) => stored.was_not_fetched(),
    }
}

pub(crate) static OBJECT_FREQ: ShardCommand = Command {
    spec: Spec {
        name: "object|freq",
        group: Group::Generic,
        since: "4.0.0",
        summary: "Tells a key's logarithmic counter of uses (LFU policies).",
        arity: 3,
        flags: Flags::READONLY,
        acl: AclCategory::KEYSPACE,
        keys: &[KeySpec::one(2, KeyAccess::RO)],
        tips: &["nondeterministic_output"],
        args: &[Arg::new("key", ArgKind::Key(0))],
        ignores_values: true,
        ..Spec::DEFAULT
    },
    run: object_freq,
};

fn object_freq(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(2));
    look(x, &key);
    let Some(access) = x.access(&key) else {
        r.null();
        return Ok(());
    };
    if !x.settings().maxmemory_policy.is_lfu() {
        return Err(Error::Text(
            "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when switching \
             between policies at runtime LRU and LFU data will take some time to adjust.",
        ));
    }
    r.integer(lfu_counter(&x.shard.settings, access, x.now).into());
    Ok(())
}

pub(crate) static OBJECT_IDLETIME: ShardCommand = Command {
    spec: Spec {
        name: "object|idletime",
        group: Group::Generic,
        since: "2.2.3",
        summary: "Tells how many seconds ago a key was last used.",
        arity: 3,
        flags: Flags::READONLY,
        acl: AclCategory::KEYSPACE,
        keys: &[KeySpec::one(2, KeyAccess::RO)],
        tips: &["nondeterministic_output"],
        args: &[Arg::new("key", ArgKind::Key(0))],
        ignores_values: true,
        ..Spec::DEFAULT
    },
    run: object_idletime,
};

fn object_idletime(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(2));
    look(x, &key);
    let Some(access) = x.access(&key) else {
        r.null();
        return Ok(());
    };
    if x.settings().maxmemory_policy.is_lfu() {
        return Err(Error::Text(
            "ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that when switching between \
             policies at runtime LRU and LFU data will take some time to adjust.",
        ));
    }
    r.integer(lru_idle_seconds(access, x.now).into());
    Ok(())
}

pub(crate) static OBJECT_REFCOUNT: ShardCommand = Command {
    spec: Spec {
        name: "object|refcount",
        group: Group::Generic,
        since: "2.2.3",
        summary: "Tells how many references a key's value has.",
        arity: 3,
        flags: Flags::READONLY,
        acl: AclCategory::KEYSPACE,
        keys: &[KeySpec::one(2, KeyAccess::RO)],
        tips: &["nondeterministic_output"],
        args: &[Arg::new("key", ArgKind::Key(0))],
        ..Spec::DEFAULT
    },
    run: object_refcount,
};

/// kvcore does not share values. For the small integers that Redis shares the reply is that of Redis.
fn object_refcount(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    use EvictionPolicy::*;
    let key = x.key(a.at(2));
    look(x, &key);
    let may_share = matches!(x.settings().maxmemory_policy, NoEviction | AllkeysRandom | VolatileRandom | VolatileTtl);
    match x.peek(&key) {
        None => r.null(),
        Some(Value::Integer(0..SHARED_INTEGERS)) if may_share => r.integer(i32::MAX.into()),
        Some(_) => r.integer(1),
    }
    Ok(())
}

/// Redis shares the objects of integers from 0 to below this.
const SHARED_INTEGERS: i64 = 10_000;

pub(crate) static OBJECT_HELP: ShardCommand = Command {
    spec: Spec {
        name: "object|help",
        group: Group::Generic,
        since: "6.2.0",
        summary: "Shows the subcommands.",
        arity: 2,
        flags: Flags::LOADING.with(Flags::STALE),
        acl: AclCategory::KEYSPACE,
        ..Spec::DEFAULT
    },
    run: object_help,
};

fn object_help(_: &mut Exec<'_>, _: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    const LINES: &[&str] = &[
        "ENCODING <key>",
        "    Return the kind of internal representation used in order to store the value",
        "    associated with a <key>.",
        "FREQ <key>",
        "    Return the access frequency index of the <key>. The returned integer is",
        "    proportional to the logarithm of the recent access frequency of the key.",
        "IDLETIME <key>",
        "    Return the idle time of the <key>, that is the approximated number of",
        "    seconds elapsed since the last access to the key.",
        "REFCOUNT <key>",
        "    Return the number of references of the value associated with the specified",
        "    <key>.",
    ];
    write_help(r, "OBJECT", LINES);
    Ok(())
}

pub(crate) static MEMORY_USAGE: ShardCommand = Command {
    spec: Spec {
        name: "memory|usage",
        group: Group::Server,
        since: "4.0.0",
        summary: "Estimates the memory of a key in bytes.",
        complexity: "O(N) in the number of chunks or samples",
        arity: -3,
        flags: Flags::READONLY,
        keys: &[KeySpec::one(2, KeyAccess::RO)],
        args: &[Arg::new("key", ArgKind::Key(0)), Arg::new("count", ArgKind::Integer).token("SAMPLES").flags(ArgFlags::OPTIONAL)],
        ..Spec::DEFAULT
    },
    run: memory_usage,
};

/// The option SAMPLES is checked but has no effect: the size of a value is known exactly.
fn memory_usage(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let mut at = 3;
    while at < a.len() {
        if !a.is(at, "samples") || at + 1 >= a.len() {
            return Err(Error::Syntax);
        }
        if parse_i64(a.at(at + 1)).ok_or(Error::NotInteger)? < 0 {
            return Err(Error::Syntax);
        }
        at += 2;
    }
    let key = x.key(a.at(2));
    match x.database().memory_of_key(&key) {
        Some(bytes) => r.integer(bytes as i64),
        None => r.null(),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::family::testing::Session;
    use crate::settings::EvictionPolicy;

    #[test]
    fn encodings_of_strings() {
        let mut s = Session::new();
        let (short, long) = ("x".repeat(44), "x".repeat(45));
        s.check(&[
            ("OBJECT ENCODING k", "$-1"),
            ("SET k 12", "+OK"),
            ("OBJECT ENCODING k", "$3 int"),
            ("OBJECT REFCOUNT k", ":2147483647"),
            (&format!("SET k {short}"), "+OK"),
            ("OBJECT ENCODING k", "$6 embstr"),
            (&format!("SET k {long}"), "+OK"),
            ("object encoding k", "$3 raw"),
            ("OBJECT REFCOUNT k", ":1"),
            ("OBJECT BAR", "-ERR unknown subcommand 'BAR'. Try OBJECT HELP."),
        ]);
        assert!(s.run("OBJECT HELP").starts_with("*15 +OBJECT <subcommand>"));
    }

    #[test]
    fn idle_time_and_frequency() {
        let mut s = Session::new();
        s.run("SET k v");
        s.now += 7_500;
        s.check(&[("OBJECT IDLETIME k", ":7"), ("OBJECT IDLETIME none", "$-1"), ("TTL k", ":-1"), ("OBJECT IDLETIME k", ":7")]);
        assert!(s.run("OBJECT FREQ k").starts_with("-ERR An LFU maxmemory policy is not selected"));
        s.check(&[("TOUCH k", ":1"), ("OBJECT IDLETIME k", ":0")]);
        s.shard.settings.maxmemory_policy = EvictionPolicy::AllkeysLfu;
        s.check(&[("SET k v", "+OK"), ("OBJECT FREQ k", ":5")]);
        assert!(s.run("OBJECT IDLETIME k").starts_with("-ERR An LFU maxmemory policy is selected"));
    }

    #[test]
    fn memory_grows_with_the_value() {
        let mut s = Session::new();
        s.check(&[
            ("MEMORY USAGE k", "$-1"),
            ("MEMORY USAGE k SAMPLES", "-ERR syntax error"),
            ("MEMORY USAGE k SAMPLES -1", "-ERR syntax error"),
            ("MEMORY USAGE k SAMPLES x", "-ERR value is not an integer or out of range"),
        ]);
        let mut usage = |len: usize| {
            s.run(&format!("SET k {}", "v".repeat(len)));
            s.run("MEMORY USAGE k SAMPLES 0")[1..].parse::<usize>().unwrap()
        };
        let (small, large) = (usage(10), usage(20_000));
        assert!(small < 250 && (20_000..21_000).contains(&large), "{small} {large}");
    }
    #[test]
    fn with_lrm_only_changes_count_as_use() {
        let mut s = Session::new();
        s.shard.settings.maxmemory_policy = EvictionPolicy::AllkeysLrm;
        s.run("SET k v");
        s.now += 5000;
        s.check(&[("GET k", "$1 v"), ("OBJECT IDLETIME k", ":5"), ("APPEND k w", ":2"), ("OBJECT IDLETIME k", ":0")]);
    }
}
