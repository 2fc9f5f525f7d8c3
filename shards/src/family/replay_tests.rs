//! Effects reproduce the data: random commands on one shard, replayed from their effects alone.

use super::testing::Session;
use crate::codec::commands::write_value;
use crate::effects::Effects;
use crate::keyspace::expire::CycleBudget;
use crate::keyspace::{ClientId, Value};
use crate::random::Random;
use crate::settings::{EvictionPolicy, Settings};
use std::collections::BTreeMap;

/// Command lines; `$` and a letter stand for something random (see [`filled_in`]).
pub(super) const COMMANDS: &[&str] = &[
    "SET $s $v",
    "SET $s $v PX $i",
    "SET $s $v EX 100 GET",
    "SET $s $v KEEPTTL",
    "SET $k $v NX",
    "SET $s $v XX GET",
    "SET $s $v PXAT 1",
    "SETNX $s $v",
    "SETEX $s 1 $v",
    "PSETEX $s $i $v",
    "GETSET $s $v",
    "GETDEL $s",
    "GETEX $s PX $i",
    "GETEX $s PERSIST",
    "GETEX $s PXAT 5",
    "MSET $s $v $s $v $k $v",
    "MSETNX $s $v $s $v",
    "MSETEX 2 $s $v $s $v",
    "MSETEX 2 $s $v $s $v PX $i",
    "MSETEX 2 $s $v $k $v XX KEEPTTL",
    "SET $s $v IFNE $v",
    "SET $s $v IFNE $v KEEPTTL",
    "SET $s $v IFEQ $v PX $i",
    "DELEX $s IFNE $v",
    "DELIFEQ $s $v",
    "INCR $s",
    "DECRBY $s $n",
    "INCRBYFLOAT $s $f",
    "APPEND $s $v",
    "SETRANGE $s $n $v",
    "SETBIT $b $n 1",
    "BITFIELD $b SET u8 $n $n INCRBY i5 3 $n",
    "BITOP AND $b $b $s",
    "BITOP NOT $b $b",
    "BITOP DIFF1 $b $b $s",
    "BITOP XOR $b $b $b",
    "PFADD $p $m $m $m",
    "PFCOUNT $p",
    "PFMERGE $p $p $p",
    "PFMERGE $p $p",
    "PFDEBUG TODENSE $p",
    "RPUSH $l $v $v $m",
    "LPUSH $l $m $m",
    "LPUSHX $l $v",
    "RPUSHX $l $v",
    "LPOP $l",
    "RPOP $l $n",
    "LMPOP 2 $l $l LEFT COUNT $n",
    "LINSERT $l BEFORE $m $v",
    "LSET $l 0 $v",
    "LREM $l 1 $m",
    "LTRIM $l 1 9",
    "LMOVE $l $l LEFT RIGHT",
    "LMOVE $l $l RIGHT LEFT",
    "RPOPLPUSH $l $l",
    "BLMOVE $l $l LEFT LEFT 0",
    "LMOVEM $l $l LEFT LEFT COUNT $n OBO",
    "BLMOVEM $l $l RIGHT LEFT 0 EXACTLY 2 BULK",
    "BRPOPLPUSH $l $l 0",
    "BLPOP $l $l 0",
    "BRPOP $l 0",
    "BLMPOP 0 2 $l $l RIGHT COUNT 2",
    "HSET $h $m $v $m $v",
    "HMSET $h $m $v",
    "HSETNX $h $m $v",
    "HINCRBY $h $m $n",
    "HINCRBYFLOAT $h $m $f",
    "HDEL $h $m $m",
    "HGET $h $m",
    "HMGET $h $m $m $m",
    "HRANDFIELD $h 2",
    "HPEXPIRE $h $i FIELDS 2 $m $m",
    "HPEXPIRE $h $i NX FIELDS 3 $m $m $m",
    "HPEXPIRE $h $i GT FIELDS 3 $m $m $m",
    "HEXPIRE $h 1 LT FIELDS 1 $m",
    "HEXPIREAT $h 1700000009 FIELDS 1 $m",
    "HPEXPIREAT $h 5 XX FIELDS 2 $m $m",
    "HPERSIST $h FIELDS 2 $m $m",
    "HGETEX $h PX $i FIELDS 2 $m $m",
    "HGETEX $h PERSIST FIELDS 2 $m $m",
    "HGETEX $h PXAT 5 FIELDS 2 $m $m",
    "HGETDEL $h FIELDS 2 $m $m",
    "HSETEX $h PX $i FIELDS 2 $m $v $m $v",
    "HSETEX $h FNX EX 1 FIELDS 1 $m $v",
    "HSETEX $h FXX KEEPTTL FIELDS 1 $m $v",
    "HSETEX $h NX PXAT 1700000009000 FIELDS 1 $m $v",
    "HSETEX $h PXAT 5 FIELDS 2 $m $v $m $v",
    "SORT $l BY nosort GET h*->a GET # STORE $l",
    "SADD $t $m $m $m $m",
    "SADD $t 1 2 3 4 5 6 7 8 9 a b",
    "SREM $t $m $m",
    "SPOP $t",
    "SPOP $t $n",
    "SPOP $t 8",
    "SMOVE $t $t $m",
    "SMOVE $t $t 5",
    "SINTERSTORE $t $t $t",
    "SUNIONSTORE $t $t $t",
    "SDIFFSTORE $t $t $t",
    "SUNIONSTORE $k $t",
    "SADDEX $t PX $i MEMBERS 2 $m $m",
    "SADDEX $t MNX EX 1 MEMBERS 1 $m",
    "SADDEX $t MEMBERS 2 $m $m",
    "SADDEX $t KEEPTTL MEMBERS 2 $m $m",
    "SADDEX $t PXAT 5 MEMBERS 2 $m $m",
    "SPEXPIRE $t $i MEMBERS 3 $m $m $m",
    "SEXPIRE $t 1 LT MEMBERS 1 $m",
    "SEXPIREAT $t 1700000009 MEMBERS 1 $m",
    "SPEXPIREAT $t 5 XX MEMBERS 2 $m $m",
    "SPERSIST $t MEMBERS 2 $m $m",
    "SMISMEMBER $t $m $m",
    "SRANDMEMBER $t 2",
    "ZADD $z $f $m $n $m",
    "ZADD $z XX CH $f $m",
    "ZADD $z GT $f $m",
    "ZADD $z INCR $f $m",
    "ZINCRBY $z $f $m",
    "ZREM $z $m $m",
    "ZPOPMIN $z",
    "ZPOPMAX $z 2",
    "ZMPOP 2 $z $z MIN COUNT 2",
    "BZPOPMIN $z $z 0",
    "BZMPOP 0 1 $z MAX",
    "ZMOVE $z $z BYSCORE $n +inf",
    "BZMOVE $z $z MAX 0 COUNT 2",
    "ZMOVEMEMBER $z $z NX MEMBERS 2 $m $m",
    "ZREMRANGEBYSCORE $z 0 1",
    "ZREMRANGEBYRANK $z 0 0",
    "ZREMRANGEBYLEX $z [$m [$m",
    "ZRANGESTORE $z $z [$m + BYLEX",
    "ZRANGESTORE $z $z ($m - BYLEX REV LIMIT 1 2",
    "ZRANGESTORE $z $z 0 2",
    "ZUNIONSTORE $z 2 $z $z",
    "ZINTERSTORE $z 2 $z $t",
    "ZDIFFSTORE $z 2 $z $z",
    "GEOADD $g $f $f $m",
    "GEOSEARCHSTORE $g $g FROMLONLAT 1 1 BYRADIUS 900 km",
    "GEORADIUS $g 0 0 999 km STOREDIST $g",
    "XADD $x MAXLEN 9 * $m $v",
    "XADD $x MAXLEN 3 $n-* $m $v $m $v",
    "XADD $x MAXLEN $n * $m $v",
    "XADD $x MAXLEN ~ $n LIMIT 3 * $m $v",
    "XADD $x MINID ~ 1700000000500 * $m $v",
    "XADD $x NOMKSTREAM MAXLEN 9 * $m $v",
    "XTRIM $x MAXLEN ~ 2",
    "XTRIM $x MINID 1700000000900",
    "XDEL $x 1-0 2-0 3-0 4-0",
    "XDELEX $x DELREF IDS 2 1-0 1700000000500-0",
    "XTRIM $x MAXLEN 3 ACKED",
    "XADD $x MAXLEN 4 DELREF * $m $v",
    "XADD $x IDMP p $n MAXLEN 4 DELREF * $m $v",
    "XADD $x IDMPAUTO q MAXLEN 9 * $m $v",
    "XCFGSET $x IDMP-MAXSIZE $n",
    "XREADGROUP GROUP $m $m COUNT 3 CLAIM $n STREAMS $x >",
    "XSETID $x 1800000000000 ENTRIESADDED 100 MAXDELETEDID 5-5",
    "XGROUP CREATE $x $m 0 MKSTREAM",
    "XGROUP CREATE $x $m $n MKSTREAM ENTRIESREAD $n",
    "XGROUP SETID $x $m 1700000000500",
    "XGROUP DESTROY $x $m",
    "XGROUP CREATECONSUMER $x $m $m",
    "XGROUP DELCONSUMER $x $m $m",
    "XREADGROUP GROUP $m $m COUNT $n STREAMS $x >",
    "XREADGROUP GROUP $m $m STREAMS $x $x > >",
    "XREADGROUP GROUP $m $m STREAMS $x 0",
    "XREADGROUP GROUP $m $m MAXCOUNT 3 MAXSIZE 90 STREAMS $x $x > >",
    "XREADGROUP GROUP $m $m BLOCK 0 NOACK STREAMS $x >",
    "XACK $x $m 1-0 2-0 3-0 4-0 5-0",
    "XCLAIM $x $m $m 0 1-0 2-0 3-0",
    "XCLAIM $x $m $m 0 1-0 4-0 FORCE JUSTID RETRYCOUNT 7 LASTID $n-7",
    "XAUTOCLAIM $x $m $m $i 0 COUNT 2",
    "DEL $k $k $k",
    "UNLINK $k $k",
    "FT.DEL index $k",
    "RENAME $k $k",
    "RENAMENX $k $k",
    "COPY $k $k REPLACE",
    "COPY $k $k",
    "COPY $k $k DB $d REPLACE",
    "MOVE $k $d",
    "MOVE $k $d REPLACE",
    "EXPIRE $k 1",
    "PEXPIRE $k $i",
    "PEXPIRE $k $i GT",
    "EXPIREAT $k 1700000009",
    "PEXPIREAT $k 1700000001000 LT",
    "EXPIRE $k -1",
    "PERSIST $k",
    "SORT $l ALPHA STORE $l",
    "SORT $t ALPHA DESC STORE $l",
    "SORT $t BY nosort STORE $l",
    "SORT $l BY s* GET # GET s* ALPHA STORE $k",
    "SORT $z ALPHA STORE $k",
    "GET $k",
    "MGET $k $k $k",
    "EXISTS $k $k",
    "TYPE $k",
    "SCAN 0",
    "RANDOMKEY",
    "PILE.PUSH $k $v $m",
    "PILE.POP $k",
    "PILE.LABEL $k $n",
    "SWAPDB 0 $d",
    "SWAPDB 1 2",
];

/// Commands that run rarely, as they delete everything.
const RARE: &[&str] = &["FLUSHDB", "FLUSHALL", "FLUSHALL ASYNC"];

/// The kinds of keys, by letter.
const KINDS: &[u8] = b"sbplhtzgx";
const DATABASES: usize = 3;

fn key(random: &mut Random, kind: u8) -> String {
    // Occasionally use a key meant for another type.
    let kind = if random.below(25) == 0 { KINDS[random.below(KINDS.len() as u64) as usize] } else { kind } as char;
    let number = random.below(4);
    if random.below(2) == 0 { format!("{{t}}{kind}{number}") } else { format!("{kind}{number}") }
}

pub(super) fn filled_in(random: &mut Random, template: &str) -> String {
    let mut line = String::new();
    let mut rest = template;
    while let Some((before, after)) = rest.split_once('$') {
        line.push_str(before);
        line.push_str(&match after.as_bytes()[0] {
            b'k' => {
                let kind = KINDS[random.below(KINDS.len() as u64) as usize];
                key(random, kind)
            }
            b'i' => (random.below(60) + 1).to_string(),
            b'v' if random.below(8) == 0 => "v".repeat(random.below(200) as usize + 1),
            b'v' => format!("v{}", random.below(9)),
            b'm' => ["a", "b", "c", "1", "2", "5", "77"][random.below(7) as usize].to_string(),
            b'n' => random.below(10).to_string(),
            b'f' => format!("{}.{}", random.below(9) as i64 - 4, random.below(100)),
            b'd' => random.below(DATABASES as u64).to_string(),
            kind => key(random, kind),
        });
        rest = &after[1..];
    }
    line + rest
}

/// A value and its expiry as text that does not depend on the tables.
pub(super) fn shown(value: Value<'_>, expiry: Option<i64>) -> String {
    let mut parts = vec![];
    match value {
        Value::Hash(hash) => hash.for_each(&mut |field, value| {
            let time = field.with_bytes(|field| hash.time_of(field)).flatten();
            parts.push(format!("{:?}={:?} {time:?}", field.to_vec(), value.to_vec()))
        }),
        Value::Set(set) => set.for_each(&mut |member| parts.push(format!("{:?} {:?}", member.to_vec(), set.expiry_of(member)))),
        Value::SortedSet(zset) => {
            zset.iter().for_each(|(member, score)| parts.push(format!("{:?}@{}", member.to_vec(), score.to_bits())))
        }
        other => {
            let mut bytes = Vec::new();
            write_value(b"", other, None, &mut bytes, &mut |_| ());
            parts.push(format!("{}", bytes.escape_ascii()));
        }
    }
    parts.sort();
    format!("{expiry:?} {}", parts.join(" "))
}

/// The values and expiries of all keys, in an order that does not depend on the tables.
pub(super) fn contents(sessions: &[&Session]) -> BTreeMap<(usize, String), String> {
    let mut all = BTreeMap::new();
    for session in sessions {
        for (db, keys) in session.shard.dbs.iter().enumerate() {
            keys.for_each(|key, value, expiry| {
                let name = String::from_utf8_lossy(key).into_owned();
                let known = all.insert((db, name.clone()), shown(value, expiry));
                assert!(known.is_none(), "{name} is on two shards");
            });
        }
    }
    all
}

/// Runs effects at a time at which nothing has expired, as a log is loaded.
fn replay(effects: &Effects, session: &mut Session) {
    let mut ranges = Vec::new();
    session.now = 1;
    session.shard.settings.loading = true;
    for effect in effects.iter() {
        session.db = effect.db;
        let args = effect.args(&mut ranges);
        let reply = session.run_args(args);
        assert!(!reply.starts_with('-'), "{:?} answers {reply}", String::from_utf8_lossy(effect.resp));
    }
}

/// A session with small thresholds, so that all encodings occur.
pub(super) fn session(shards: u16) -> Session {
    let mut session = Session::of_shards(shards);
    session.shard.settings =
        Settings { hash_max_listpack_entries: 3, zset_max_listpack_entries: 3, set_max_intset_entries: 6, ..Settings::default() };
    session
}

/// Random commands in `original`; `each` is called after each of them.
///
/// Clients block only if `blocking` is set; on a scratch shard they never do.
pub(super) fn run_random(
    seed: u64,
    steps: usize,
    blocking: bool,
    original: &mut Session,
    mut each: impl FnMut(&mut Session, &str),
) {
    let mut random = Random::new(seed);
    let mut next_client = 10;
    for _ in 0..steps {
        original.now += random.below(15) as i64;
        original.db = if random.below(10) == 0 { random.below(DATABASES as u64) as usize } else { 0 };
        let template = match random.below(400) {
            0 => RARE[random.below(RARE.len() as u64) as usize],
            _ => COMMANDS[random.below(COMMANDS.len() as u64) as usize],
        };
        let line = filled_in(&mut random, template);
        let waits = original.run(&line) == "(waits)";
        each(original, &line);
        if waits && blocking {
            next_client += 1;
            original.wait_on(next_client, &line);
        }
        original.serve();
        each(original, "serving clients");
        match random.below(40) {
            0 => {
                original.shard.expire_cycle(original.now, CycleBudget::of_effort(1), &crate::keyspace::unlocked);
                each(original, "the expiry cycle");
            }
            1 => {
                original.shard.settings.maxmemory_policy = EvictionPolicy::AllkeysRandom;
                original.shard.evict_one(original.now, &crate::keyspace::unlocked);
                each(original, "an eviction");
            }
            _ => {}
        }
    }
}

/// Every other copy has the default thresholds: a replica, or a node after a restart, may have other encodings than the original.
#[test]
fn a_shard_is_reproduced_by_its_effects() {
    for seed in 0..12 {
        let (mut original, mut copy) = (session(1), session(1));
        copy.shard.effects.enabled = false;
        if seed % 2 == 1 {
            copy.shard.settings = Settings::default();
        }
        run_random(seed, 4000, true, &mut original, |original, _| {
            if original.shard.effects.len() > 100 {
                replay(&original.shard.effects.take(), &mut copy);
                assert_eq!(contents(&[original]), contents(&[&copy]), "seed {seed}");
            }
        });
    }
}

/// Watching and blocked clients are signalled in this order.
#[test]
fn changed_keys_come_in_the_order_of_the_changes() {
    let mut session = session(3);
    session.shard.begin_recording();
    for (line, want) in [("MSET b 1 a 2 b 3 c 4", "+OK"), ("DEL c b", ":2"), ("MSET 0 1 a 1", "+OK")] {
        session.check(&[(line, want)]);
    }
    let changed = session.shard.end_recording();
    let names: Vec<&[u8]> = changed.iter().map(|change| &*change.key).collect();
    assert_eq!(names, [&b"b"[..], b"a", b"b", b"c", b"c", b"b", b"0", b"a"]);
}

/// Regression: the owner saw only that the key was gone, and took every change for the removal of the expired key.
#[test]
fn a_granted_key_that_had_expired_at_watch_breaks_it_if_it_is_written_meanwhile() {
    for (lines, breaks) in [(&[("EXISTS a", ":0")][..], false), (&[("SET a 2", "+OK"), ("DEL a", ":1")], true)] {
        let (mut owner, mut scratch, client) = (session(1), session(1), ClientId(7));
        scratch.check(&[("SET a 1 PX 1", "+OK")]);
        scratch.now += 10;
        owner.shard.watch.watch(client, 0, b"a", true);
        scratch.shard.begin_recording();
        scratch.check(lines);
        scratch.shard.end_recording().iter().for_each(|change| owner.shard.changed_elsewhere(change));
        assert_eq!(owner.shard.watch.is_dirty(client), breaks, "{lines:?}");
    }
}
