//! Whole databases: counting, flushing and exchanging them.
//!
//! Each shard handles its own part; the node combines the replies and writes a single effect.

use super::keys::parse_int;
use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Databases, Flags, Group, Merge, Route, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, Flushed, ShardCommand};
use crate::keyspace::ClientId;
use crate::keyspace::slot::{SLOTS, SlotId};
use crate::number::parse_i64;
use crate::reply::Reply;

pub(crate) static DBSIZE: ShardCommand = Command {
    spec: Spec {
        name: "dbsize",
        group: Group::Server,
        summary: "Counts the keys of the database.",
        arity: 1,
        flags: Flags::READONLY.with(Flags::FAST),
        acl: AclCategory::KEYSPACE,
        tips: &["request_policy:all_shards", "response_policy:agg_sum"],
        route: Route::AllShards(Merge::Sum),
        ..Spec::DEFAULT
    },
    run: dbsize,
};

fn dbsize(x: &mut Exec<'_>, _: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    r.integer(x.database().len() as i64);
    Ok(())
}

/// How FLUSHDB and FLUSHALL free memory.
const MODE: &[Arg] = &[Arg::new(
    "async",
    ArgKind::OneOf(&[
        Arg::new("async", ArgKind::PureToken).token("ASYNC").since("4.0.0"),
        Arg::new("sync", ArgKind::PureToken).token("SYNC").since("6.2.0"),
    ]),
)
.renamed("flush-type")
.flags(ArgFlags::OPTIONAL)];

pub(crate) static FLUSHDB: ShardCommand = Command {
    spec: Spec {
        name: "flushdb",
        group: Group::Server,
        summary: "Deletes all keys of the database.",
        complexity: "O(1); the keys are freed later, in slices",
        arity: -1,
        flags: Flags::WRITE,
        acl: AclCategory::KEYSPACE.with(AclCategory::DANGEROUS),
        tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
        args: MODE,
        route: Route::AllShards(Merge::First),
        blind: true,
        history: &[("4.0.0", "Option `ASYNC`."), ("6.2.0", "Option `SYNC`.")],
        ..Spec::DEFAULT
    },
    run: flushdb,
};

fn flushdb(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    check_mode(a)?;
    let removed = x.shard.flush(x.db);
    x.set_flushed(Flushed::Part);
    flushed(x, r, removed);
    Ok(())
}

/// From Valkey 9. Replicas and files get a DEL for each key.
pub(crate) static CLUSTER_FLUSHSLOT: ShardCommand = Command {
    spec: Spec {
        name: "cluster|flushslot",
        group: Group::Cluster,
        since: "9.0.0",
        summary: "Deletes the keys of a slot, in all databases.",
        complexity: "O(N) for N keys in the slot",
        arity: -3,
        flags: Flags::WRITE.with(Flags::ADMIN).with(Flags::NO_ASYNC_LOADING),
        acl: AclCategory::KEYSPACE,
        args: &[Arg::new("slot", ArgKind::Integer), MODE[0]],
        route: Route::AllShards(Merge::First),
        databases: Databases::All,
        ..Spec::DEFAULT
    },
    run: flush_slot,
};

fn flush_slot(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    if !x.settings().cluster_enabled {
        return Err(Error::Text("ERR This instance has cluster support disabled"));
    }
    let slot = parse_slot(a.at(2))?;
    check_mode(a.from(2))?;
    drop_slots(x, slot..=slot, r);
    Ok(())
}

/// From Redis 8.4, whose primaries send it to replicas and files when slots have moved away. kvcore removes such keys by itself,
/// with a DEL for each.
pub(crate) static TRIMSLOTS: ShardCommand = Command {
    spec: Spec {
        name: "trimslots",
        group: Group::Server,
        since: "8.4.0",
        summary: "For a primary: deletes the keys of slots that it has given away.",
        complexity: "O(N) for N keys in the slots",
        arity: -5,
        flags: Flags::WRITE,
        acl: AclCategory::KEYSPACE.with(AclCategory::DANGEROUS),
        args: &[
            Arg::new("numranges", ArgKind::Integer).token("RANGES"),
            Arg::new("slot", ArgKind::Integer).flags(ArgFlags::MULTIPLE),
        ],
        route: Route::AllShards(Merge::First),
        ..Spec::DEFAULT
    },
    run: trim_slots,
};

fn trim_slots(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    if x.client != ClientId::PRIMARY && !x.settings().loading {
        return Err(Error::Text("ERR TRIMSLOTS is taken from a primary only, use CLUSTER FLUSHSLOT"));
    }
    let bounds = a.from(3).iter().map(parse_slot).collect::<Result<Vec<_>, _>>()?;
    let (ranges, odd) = bounds.as_chunks();
    if !a.is(1, "ranges") || !odd.is_empty() || parse_i64(a.at(2)) != Some(ranges.len() as i64) {
        return Err(Error::Text("ERR invalid number of ranges"));
    }
    drop_slots(x, ranges.iter().flat_map(|&[first, last]| first..=last), r);
    Ok(())
}

fn parse_slot(text: &[u8]) -> Result<u16, Error> {
    let slot = parse_i64(text).filter(|slot| (0..SLOTS as i64).contains(slot));
    slot.map(|slot| slot as u16).ok_or(Error::Text("ERR Invalid or out of range slot"))
}

fn drop_slots(x: &mut Exec<'_>, slots: impl Iterator<Item = u16>, r: &mut Reply<'_>) {
    let removed: usize = slots.map(|slot| x.shard.drop_slot(SlotId(slot), usize::MAX)).sum();
    x.count_changes(removed as u64);
    x.set_flushed(Flushed::Part);
    x.effect_is_not_own_text();
    r.ok();
}

pub(crate) static FLUSHALL: ShardCommand = Command {
    spec: Spec {
        name: "flushall",
        group: Group::Server,
        summary: "Deletes all keys of all databases.",
        complexity: "O(1); the keys are freed later, in slices",
        arity: -1,
        flags: Flags::WRITE,
        acl: AclCategory::KEYSPACE.with(AclCategory::DANGEROUS),
        tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
        args: MODE,
        route: Route::AllShards(Merge::First),
        blind: true,
        history: &[("4.0.0", "Option `ASYNC`."), ("6.2.0", "Option `SYNC`.")],
        databases: Databases::All,
        ..Spec::DEFAULT
    },
    run: flushall,
};

fn flushall(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    check_mode(a)?;
    let removed = x.shard.flush_all();
    x.set_flushed(Flushed::All);
    flushed(x, r, removed);
    Ok(())
}

/// Checks the option SYNC or ASYNC. Both do the same: the keys are removed at once and their memory is freed in slices.
fn check_mode(a: Args<'_>) -> CommandResult {
    if a.len() == 1 || (a.len() == 2 && (a.is(1, "sync") || a.is(1, "async"))) { Ok(()) } else { Err(Error::Syntax) }
}

/// Replies to FLUSHDB or FLUSHALL. The effect is written even if there were no keys, as a replica may have some.
fn flushed(x: &mut Exec<'_>, r: &mut Reply<'_>, removed: usize) {
    x.count_changes(removed as u64);
    x.effect_is_own_text();
    r.ok();
}

pub(crate) static SWAPDB: ShardCommand = Command {
    spec: Spec {
        name: "swapdb",
        group: Group::Server,
        since: "4.0.0",
        summary: "Exchanges two databases.",
        complexity: "O(N) in the number of clients that watch or wait for keys of either",
        arity: 3,
        flags: Flags::WRITE.with(Flags::FAST),
        acl: AclCategory::KEYSPACE.with(AclCategory::DANGEROUS),
        args: &[Arg::new("index1", ArgKind::Integer), Arg::new("index2", ArgKind::Integer)],
        route: Route::AllShards(Merge::First),
        databases: Databases::Named,
        ..Spec::DEFAULT
    },
    run: swapdb,
};

fn swapdb(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    if x.settings().cluster_enabled {
        return Err(Error::Text("ERR SWAPDB is not allowed in cluster mode"));
    }
    let first = parse_int(a.at(1)).map_err(|_| Error::Text("ERR invalid first DB index"))?;
    let second = parse_int(a.at(2)).map_err(|_| Error::Text("ERR invalid second DB index"))?;
    let count = x.shard.dbs.len();
    let index = |number: i64| usize::try_from(number).ok().filter(|&db| db < count);
    let (Some(first), Some(second)) = (index(first), index(second)) else {
        return Err(Error::Text("ERR DB index is out of range"));
    };
    if first != second {
        x.shard.swap_dbs(first, second, x.now);
    }
    x.count_changes(1);
    r.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::family::testing::Session;
    use crate::keyspace::ClientId;

    #[test]
    fn flushing() {
        let mut s = Session::new();
        s.check(&[
            ("FLUSHDB NOW", "-ERR syntax error"),
            ("FLUSHALL ASYNC SYNC", "-ERR syntax error"),
            ("FLUSHALL", "+OK"),
            ("SET a 1", "+OK"),
            ("SET b 1 PX 5", "+OK"),
        ]);
        s.db = 1;
        s.check(&[("SET c 1", "+OK"), ("FLUSHDB async", "+OK"), ("DBSIZE", ":0")]);
        s.db = 0;
        s.check(&[("DBSIZE", ":2"), ("FLUSHALL SYNC", "+OK"), ("DBSIZE", ":0")]);
        let effects = s.effects();
        assert_eq!(
            (effects[0].as_str(), effects[4].as_str(), effects[5].as_str()),
            ("FLUSHALL", "FLUSHDB async", "FLUSHALL SYNC")
        );
        s.shard.trash.free_some(100);
        s.shard.trash.free_some(100);
        assert!(s.shard.trash.is_empty());
    }

    #[test]
    fn flushing_tells_watchers_of_present_keys() {
        let mut s = Session::new();
        s.run("SET a 1");
        s.run("SET old 1 PX 5");
        s.now += 6;
        for (client, key, was_expired) in [(1, &b"a"[..], false), (2, b"none", false), (3, b"old", true)] {
            s.shard.watch.watch(ClientId(client), 0, key, was_expired);
        }
        s.run("FLUSHDB");
        assert_eq!([1, 2, 3].map(|client| s.shard.watch.is_dirty(ClientId(client))), [true, false, false]);
    }

    #[test]
    fn swapping() {
        let mut s = Session::new();
        s.check(&[
            ("SWAPDB x 1", "-ERR invalid first DB index"),
            ("SWAPDB 0 3000000000", "-ERR invalid second DB index"),
            ("SWAPDB 0 16", "-ERR DB index is out of range"),
            ("SWAPDB -1 0", "-ERR DB index is out of range"),
            ("SWAPDB 0 0", "+OK"),
            ("SET a 1", "+OK"),
        ]);
        for (client, db, key) in [(1, 0, &b"a"[..]), (2, 1, b"a"), (3, 2, b"a"), (4, 0, b"none")] {
            s.shard.watch.watch(ClientId(client), db, key, false);
        }
        s.check(&[("SWAPDB 0 1", "+OK"), ("DBSIZE", ":0")]);
        assert_eq!([1, 2, 3, 4].map(|client| s.shard.watch.is_dirty(ClientId(client))), [true, true, false, false]);
        s.db = 1;
        s.check(&[("GET a", "$1 1")]);
        assert_eq!(s.effects(), ["SWAPDB 0 0", "SET a 1", "SWAPDB 0 1"]);
    }
}
