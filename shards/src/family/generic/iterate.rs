//! KEYS, SCAN and RANDOMKEY.
//!
//! A table is ordered by slot, so a pattern that fixes the hash tag costs only the keys of that slot, also outside a cluster.

use super::super::scan::{ScanOptions, ScanReply, Scanned, parse_cursor};
use crate::Change;
use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Flags, Group, Merge, Revision, Route, Spec};
use crate::error::CommandResult;
use crate::exec::{Exec, ShardCommand};
use crate::glob;
use crate::keyspace::entry::Entry;
use crate::keyspace::slot::SlotId;
use crate::reply::{Aggregate, Reply};
use crate::shard::Shard;
use crate::table::Cursor;

pub(crate) static RANDOMKEY: ShardCommand = Command {
    spec: Spec {
        name: "randomkey",
        group: Group::Generic,
        summary: "Names a key drawn at random.",
        arity: 1,
        flags: Flags::READONLY.with(Flags::TOUCHES_ARBITRARY_KEYS),
        acl: AclCategory::KEYSPACE,
        tips: &["request_policy:all_shards", "nondeterministic_output"],
        route: Route::AllShards(Merge::Random),
        revisions: &[(
            Change::RoutingTips,
            Revision::Tips(&["request_policy:all_shards", "response_policy:special", "nondeterministic_output"]),
        )],
        ..Spec::DEFAULT
    },
    run: randomkey,
};

/// Most keys that RANDOMKEY draws. On a replica, and while clients are paused, expired keys are not removed, so that there may be
/// no other. If all drawn keys have expired the last one is the answer, as on a replica of Redis.
const DRAWS_MAX: usize = 1000;

fn randomkey(x: &mut Exec<'_>, _: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let mut name = Vec::new();
    for _ in 0..DRAWS_MAX {
        let shard = &mut *x.shard;
        let Some(entry) = shard.dbs[x.db].random(&mut shard.random) else {
            r.null();
            return Ok(());
        };
        name.clear();
        name.extend_from_slice(entry.key());
        if x.exists(&x.key(&name)) {
            break;
        }
    }
    r.bulk(&name);
    Ok(())
}

pub(crate) static KEYS: ShardCommand = Command {
    spec: Spec {
        name: "keys",
        group: Group::Generic,
        summary: "Lists the keys that match a pattern.",
        complexity: "O(N) in the number of keys of the database",
        arity: 2,
        flags: Flags::READONLY,
        acl: AclCategory::KEYSPACE.with(AclCategory::DANGEROUS),
        tips: &["request_policy:all_shards", "nondeterministic_output_order"],
        args: &[Arg::new("pattern", ArgKind::Pattern)],
        route: Route::AllShards(Merge::Concat),
        ..Spec::DEFAULT
    },
    run: keys,
};

fn keys(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (pattern, now, mut count) = (a.at(1), x.now, 0);
    let all = pattern == b"*";
    let at = r.deferred();
    let mut offer = |key: &[u8], expiry: Option<i64>| {
        if (all || glob::matches(pattern, key, false)) && expiry.is_none_or(|at_ms| now <= at_ms) {
            r.bulk(key);
            count += 1;
        }
    };
    let db = x.database();
    match SlotId::of_pattern(pattern) {
        None => db.for_each(|key, _, expiry| offer(key, expiry)),
        Some(slot) => {
            let mut cursor = Some(Cursor::START);
            while let Some(from) = cursor {
                cursor = db.scan_slot(slot, from, usize::MAX, &mut |entry| offer(entry.key(), entry.expiry()));
            }
        }
    }
    r.finish(at, Aggregate::Array, count);
    Ok(())
}

pub(crate) static SCAN: ShardCommand = Command {
    spec: Spec {
        name: "scan",
        group: Group::Generic,
        since: "2.8.0",
        summary: "Lists the keys of the database piece by piece.",
        complexity: "O(1) per call, O(N) for a whole round",
        arity: -2,
        flags: Flags::READONLY.with(Flags::TOUCHES_ARBITRARY_KEYS),
        acl: AclCategory::KEYSPACE,
        tips: &["nondeterministic_output", "request_policy:special"],
        args: &[
            Arg::new("cursor", ArgKind::Integer),
            Arg::new("pattern", ArgKind::Pattern).token("MATCH").flags(ArgFlags::OPTIONAL),
            Arg::new("count", ArgKind::Integer).token("COUNT").flags(ArgFlags::OPTIONAL),
            Arg::new("type", ArgKind::String).token("TYPE").flags(ArgFlags::OPTIONAL).since("6.0.0"),
        ],
        route: Route::Cursor,
        history: &[("6.0.0", "Option `TYPE`.")],
        revisions: &[(
            Change::RoutingTips,
            Revision::Tips(&["nondeterministic_output", "request_policy:special", "response_policy:special"]),
        )],
        ..Spec::DEFAULT
    },
    run: scan,
};

/// The cursor's top bits are the number of a home (see [`KeyHasher::cursor_bits`](crate::keyspace::KeyHasher::cursor_bits)). A shard
/// with one home leaves them as they are, and the node moves on to the next shard.
fn scan(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let cursor = Cursor::from_number(parse_cursor(a.at(1))?, Cursor::BITS);
    let options = ScanOptions::parse(a, 2, Scanned::Keys)?;
    let (mut reply, has_type) = (ScanReply::new(options, r), options.type_name.is_some());
    let (db, now, mut expired, mut hits) = (x.db, x.now, Vec::new(), 0);
    let mut visit = |entry: Entry<'_>| {
        if !options.matches(entry.key()) {
            return;
        }
        if entry.expiry().is_some_and(|at_ms| now > at_ms) {
            expired.push(entry.key().to_vec());
            return;
        }
        if let Some(name) = options.type_name {
            // With TYPE each key counts as looked up, as in Redis.
            hits += 1;
            if !name.eq_ignore_ascii_case(entry.value().type_name().as_bytes()) {
                return;
            }
        }
        reply.offer(entry.key());
    };
    let next = match options.only_slot() {
        Some(slot) => x.shard.dbs[db].scan_slot(slot, cursor, options.count, &mut visit),
        None => x.shard.dbs[db].scan(cursor, options.count, &mut visit),
    };
    x.shard.stats.keyspace_hits += hits;
    for name in expired {
        // Looking a key up removes it if it has expired.
        let key = x.key(&name);
        let _gone = if has_type { x.look(&key).is_some() } else { x.exists(&key) };
    }
    let next = next.filter(|next| x.shard.hasher.home_at(next.position) < x.shard.hasher.homes().into());
    reply.finish(next.map_or(0, |next| next.to_number(Cursor::BITS)), r);
    Ok(())
}

/// A piece of a scan through the slots of one shard.
#[derive(Default)]
pub struct SlotScan {
    pub found: Vec<(SlotId, Box<[u8]>)>,
    /// The slot and cursor at which the scan resumes. `None`: the scan is complete.
    pub next: Option<(SlotId, u64)>,
}

/// Scans a database's keys from `from` (a slot of this shard and a cursor) up to slot `end` (exclusive). The cursor comes from a
/// [`SlotScan::next`]; any other number means the slot's beginning.
pub fn scan_slots(shard: &Shard, db: usize, from: (SlotId, u64), end: u16, options: &ScanOptions<'_>, now: i64) -> SlotScan {
    let mut found = Vec::new();
    let (slot, cursor) = (from.0, Cursor::from_number(from.1, Cursor::BITS));
    let next = shard.dbs[db].scan_slots((slot, cursor), end, options.count, &mut |slot, entry| {
        let has_type = options.type_name.is_none_or(|name| name.eq_ignore_ascii_case(entry.value().type_name().as_bytes()));
        if has_type && options.matches(entry.key()) && !shard.is_expired(entry.expiry(), now) {
            found.push((slot, entry.key().into()));
        }
    });
    SlotScan { found, next: next.map(|(slot, cursor)| (slot, cursor.to_number(Cursor::BITS))) }
}

#[cfg(test)]
mod tests {
    use crate::family::testing::Session;
    use crate::settings::Replica;
    use std::collections::BTreeSet;

    fn filled(keys: usize) -> Session {
        let mut s = Session::new();
        for i in 0..keys {
            s.run(&format!("SET key:{i} v"));
        }
        s
    }

    #[test]
    fn keys_by_pattern() {
        let mut s = filled(3);
        s.run("SET gone v PX 5");
        s.now += 6;
        s.check(&[
            ("KEYS key:[12]x", "*0"),
            ("KEYS key:1", "*1 $5 key:1"),
            ("KEYS g*", "*0"),
            ("DBSIZE", ":4"),
            ("GET gone", "$-1"),
            ("DBSIZE", ":3"),
        ]);
        assert!(s.run("KEYS *").starts_with("*3 "));
    }

    #[test]
    fn a_scan_finds_every_key_whatever_the_count() {
        let mut s = filled(300);
        for count in [1, 7, 100, 100_000] {
            let (mut cursor, mut seen, mut calls) = ("0".to_owned(), BTreeSet::new(), 0);
            loop {
                let reply = s.run(&format!("SCAN {cursor} COUNT {count} MATCH key:*"));
                let words: Vec<&str> = reply.split(' ').collect();
                cursor = words[2].to_owned();
                seen.extend(words[4..].iter().skip(1).step_by(2).map(|w| w.to_string()));
                calls += 1;
                if cursor == "0" {
                    break;
                }
            }
            assert_eq!(seen.len(), 300, "COUNT {count}");
            assert!(calls >= 300 / count.max(1) / 20, "COUNT {count}: {calls} calls");
        }
    }

    #[test]
    fn options_of_scan() {
        let mut s = filled(2);
        s.run("SET gone v PX 5");
        s.now += 6;
        s.check(&[
            ("SCAN x", "-ERR invalid cursor"),
            ("SCAN 0 COUNT", "-ERR syntax error"),
            ("SCAN 0 COUNT 0", "-ERR syntax error"),
            ("SCAN 0 COUNT x", "-ERR value is not an integer or out of range"),
            ("DBSIZE", ":3"),
            ("SCAN 0 TYPE hash COUNT 100", "*2 $1 0 *0"),
            ("DBSIZE", ":2"),
            ("SCAN 0 TYPE nonsense", "*2 $1 0 *0"),
            ("SCAN 0 MATCH key:1 TYPE String", "*2 $1 0 *1 $5 key:1"),
            ("SCAN 18446744073709551615", "*2 $1 0 *0"),
            ("SCAN 0 MATCH none", "*2 $1 0 *0"),
        ]);
    }

    #[test]
    fn a_random_key_is_one_that_lives() {
        let mut s = Session::new();
        s.check(&[("RANDOMKEY", "$-1"), ("SET a 1 PX 5", "+OK"), ("SET b 1", "+OK")]);
        s.now += 6;
        for _ in 0..20 {
            assert_eq!(s.run("RANDOMKEY"), "$1 b");
        }
        assert_eq!(s.run("DBSIZE"), ":1");
    }

    #[test]
    fn a_random_key_is_named_although_all_have_expired_and_stay() {
        for (replica, paused) in [(Replica::ReadOnly, false), (Replica::Writable, false), (Replica::No, true)] {
            let mut s = Session::new();
            (0..100).for_each(|i| _ = s.run(&format!("SET key:{i} v PX 5")));
            s.now += 6;
            (s.shard.settings.replica, s.shard.settings.keeps_expired) = (replica, paused);
            assert!(s.run("RANDOMKEY").contains(" key:"), "{replica:?}");
            s.check(&[("GET key:1", "$-1"), ("SCAN 0 COUNT 1000", "*2 $1 0 *0"), ("KEYS *", "*0"), ("DBSIZE", ":100")]);
            (s.shard.settings.replica, s.shard.settings.keeps_expired) = (Replica::No, false);
            s.check(&[("RANDOMKEY", "$-1"), ("DBSIZE", ":0")]);
        }
    }
}
