//! Fields that expire: replies as of redis-server 7.4 and 8.0, and random commands beside a simple model.

use crate::family::testing::Session;
use crate::keyspace::expire::CycleBudget;
use crate::keyspace::{ClientId, Value, unlocked};
use crate::random::Random;
use crate::settings::{NotifyFlags, Replica};
use std::collections::BTreeMap;

/// A session whose hashes are all small, or all large.
fn session(is_large: bool) -> Session {
    let mut s = Session::new();
    s.shard.settings.hash_max_listpack_entries = if is_large { 0 } else { 512 };
    s
}

/// Runs the cycle to its end.
fn cycle(s: &mut Session) {
    while s.shard.expire_cycle(s.now, CycleBudget::of_effort(1), &unlocked).more {}
    s.shard.dbs.iter().for_each(|db| db.check_invariants());
}

fn events(s: &mut Session) -> Vec<&'static str> {
    s.shard.take_events().iter().map(|event| event.name).collect()
}

#[test]
fn times_are_set_told_and_removed() {
    for is_large in [false, true] {
        let mut s = session(is_large);
        s.check(&[
            ("HEXPIRE h 10 FIELDS 2 a b", "*2 :-2 :-2"),
            ("HTTL h FIELDS 1 a", "*1 :-2"),
            ("HPERSIST h FIELDS 1 a", "*1 :-2"),
            ("HSET h a 1 b 2 c 3", ":3"),
            ("HTTL h FIELDS 2 a x", "*2 :-1 :-2"),
            ("HPERSIST h FIELDS 2 a x", "*2 :-1 :-2"),
            ("HEXPIRE h 10 FIELDS 2 a x", "*2 :1 :-2"),
            ("HPEXPIRE h 1001 FIELDS 1 b", "*1 :1"),
            ("HTTL h FIELDS 3 a b c", "*3 :10 :2 :-1"),
            ("HPTTL h FIELDS 2 a b", "*2 :10000 :1001"),
            ("HEXPIRETIME h FIELDS 2 a b", "*2 :1700000010 :1700000002"),
            ("HPEXPIRETIME h FIELDS 2 a b", "*2 :1700000010000 :1700000001001"),
            ("HEXPIREAT h 1700000020 FIELDS 1 a", "*1 :1"),
            ("HPEXPIREAT h 1700000000005 FIELDS 1 b", "*1 :1"),
            ("HPTTL h FIELDS 2 a b", "*2 :20000 :5"),
            ("HPERSIST h FIELDS 3 a c x", "*3 :1 :-1 :-2"),
            ("HPTTL h FIELDS 1 a", "*1 :-1"),
            ("OBJECT ENCODING h", if is_large { "$9 hashtable" } else { "$10 listpackex" }),
        ]);
        s.now += 5;
        s.check(&[("HGET h b", "$1 2"), ("HPTTL h FIELDS 1 b", "*1 :0")]);
        s.now += 1;
        s.check(&[("HPTTL h FIELDS 1 b", "*1 :-2"), ("HLEN h", ":3"), ("HGET h b", "$-1"), ("HLEN h", ":2")]);
        assert_eq!(s.shard.stats.expired_fields, 1);
    }
}

#[test]
fn conditions() {
    let mut s = Session::new();
    s.check(&[
        ("HSET h a 1 b 2", ":2"),
        ("HEXPIRE h 10 XX FIELDS 1 a", "*1 :0"),
        ("HEXPIRE h 10 GT FIELDS 1 a", "*1 :0"),
        ("HEXPIRE h 10 LT FIELDS 1 a", "*1 :1"),
        ("HEXPIRE h 20 NX FIELDS 2 a b", "*2 :0 :1"),
        ("HEXPIRE h 15 gt FIELDS 2 a b", "*2 :1 :0"),
        ("HEXPIRE h 15 LT FIELDS 2 a b", "*2 :0 :1"),
        ("HEXPIRE h 1 XX FIELDS 2 a b", "*2 :1 :1"),
        ("HPEXPIREAT h 1 NX FIELDS 1 a", "*1 :0"),
        ("HPEXPIREAT h 1 FIELDS 3 a x a", "*3 :2 :-2 :-2"),
        ("HEXPIRE h 0 FIELDS 1 b", "*1 :2"),
        ("EXISTS h", ":0"),
    ]);
}

#[test]
fn requests_in_a_wrong_form() {
    const MISPLACED: &str = "-ERR Mandatory argument FIELDS is missing or not at the right position";
    const NUMBER: &str = "-ERR Number of fields must be a positive integer";
    const MATCH: &str = "-ERR The `numfields` parameter must match the number of arguments";
    const NEGATIVE: &str = "-ERR invalid expire time, must be >= 0";
    const INTEGER: &str = "-ERR value is not an integer or out of range";
    const ONE_TIME: &str = "-ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified";
    const ARITY: &str = "-ERR wrong number of arguments for 'hsetex' command";
    let mut s = Session::new();
    s.run("HSET h a 1");
    s.check(&[
        ("HEXPIRE h -1 FIELDS 1 a", NEGATIVE),
        ("HEXPIRE h x FIELDS 1 a", INTEGER),
        ("HEXPIRE h 70368744177 FIELDS 1 a", "-ERR invalid expire time in 'hexpire' command"),
        ("HEXPIREAT h 70368744178 FIELDS 1 a", "-ERR invalid expire time in 'hexpireat' command"),
        ("HEXPIREAT h 70368744177 FIELDS 1 a", "*1 :1"),
        ("HPEXPIREAT h 70368744177664 FIELDS 1 a", "-ERR invalid expire time in 'hpexpireat' command"),
        ("HPEXPIREAT h 70368744177663 FIELDS 1 a", "*1 :1"),
        ("HEXPIRE h 9223372036854775807 FIELDS 1 a", "-ERR invalid expire time in 'hexpire' command"),
        ("HEXPIRE h 10 NX XX FIELDS 1 a", MISPLACED),
        ("HEXPIRE h 10 1 a b", MISPLACED),
        ("HEXPIRE h 10 FIELDS 0 a", "-ERR Parameter `numFields` should be greater than 0"),
        ("HEXPIRE h 10 NX FIELDS 2 a", MATCH),
        ("HEXPIRE h 10 FIELDS 1 a b", MATCH),
        ("HTTL h 1 a b", MISPLACED),
        ("HTTL h FIELDS x a", NUMBER),
        ("HTTL h FIELDS 2 a", MATCH),
        ("HPERSIST h FIELDS -1 a", NUMBER),
        ("HGETDEL h 1 a b", MISPLACED),
        ("HGETDEL h FIELDS 0 a", NUMBER),
        ("HGETDEL h FIELDS 9223372036854775807 a", MATCH),
        ("HGETEX h PXAT 1 1", MISPLACED),
        ("HGETEX h PERSIST 1 FIELDS 1 a", MISPLACED),
        ("HGETEX h FIELDS 9223372036854775808 a", NUMBER),
        ("HGETEX h EX x FIELDS 1 a", INTEGER),
        ("HGETEX h PX -1 FIELDS 1 a", NEGATIVE),
        ("HSETEX h FIELDS 2 a 1 b", ARITY),
        ("HSETEX h FIELDS 1 a 1 b", ARITY),
        ("HSETEX h FIELDS x a 1", "-ERR invalid number of fields"),
        ("HSETEX h what FIELDS 1 a 1", "-ERR unknown argument: what"),
        ("HSETEX h FXX FNX FIELDS 1 a 1", "-ERR Only one of FXX or FNX arguments can be specified"),
        ("HSETEX h EX 1 PX 1 FIELDS 1 a 1", ONE_TIME),
        ("HSETEX h KEEPTTL EX 1 FIELDS 1 a 1", ONE_TIME),
        ("HSETEX h EX FIELDS 1 a 1", INTEGER),
        ("HSETEX h EXAT 281474976710656 1 a b", "-ERR invalid expire time in 'hsetex' command"),
        ("HSETEX h FXX NX KEEPTTL XX", "-ERR unknown argument: XX"),
        ("HSETEX h FXX NX EX 1", "-ERR missing FIELDS argument"),
        ("SET s x", "+OK"),
    ]);
    for line in
        ["HEXPIRE s x y z 1 2", "HTTL s x y 1", "HPERSIST s x y 1", "HGETEX s x y 1", "HGETDEL s x y 1", "HSETEX s FIELDS 1 a 1"]
    {
        assert!(s.run(line).starts_with("-WRONGTYPE"), "{line}");
    }
    assert_eq!(s.run("HGETALL h"), "*2 $1 a $1 1");
}

#[test]
fn reading_with_times_setting_with_times_and_taking() {
    for is_large in [false, true] {
        let mut s = session(is_large);
        s.check(&[
            ("HGETEX h EX 9 FIELDS 2 a b", "*2 $-1 $-1"),
            ("HGETDEL h FIELDS 2 a b", "*2 $-1 $-1"),
            ("HSETEX h FXX FIELDS 1 a 1", ":0"),
            ("HSETEX h XX FIELDS 1 a 1", ":0"),
            ("EXISTS h", ":0"),
            ("HSETEX h FNX EX 10 FIELDS 2 a 1 b two", ":1"),
            ("HSETEX h FNX FIELDS 2 c 1 a 1", ":0"),
            ("HSETEX h FXX FIELDS 2 c 1 a 1", ":0"),
            ("HSETEX h NX FIELDS 1 c 1", ":0"),
            ("HTTL h FIELDS 3 a b c", "*3 :10 :10 :-2"),
            ("HSETEX h KEEPTTL FIELDS 2 a 3 c 4", ":1"),
            ("HTTL h FIELDS 3 a b c", "*3 :10 :10 :-1"),
            ("HINCRBY h a 1", ":4"),
            ("HINCRBYFLOAT h a 0.5", "$3 4.5"),
            ("HTTL h FIELDS 1 a", "*1 :10"),
            ("HSET h a 5", ":0"),
            ("HTTL h FIELDS 1 a", "*1 :-1"),
            ("HGETEX h FIELDS 2 b x", "*2 $3 two $-1"),
            ("HGETEX h PX 5 FIELDS 2 a x", "*2 $1 5 $-1"),
            ("HPTTL h FIELDS 1 a", "*1 :5"),
            ("HGETEX h PERSIST FIELDS 2 a c", "*2 $1 5 $1 4"),
            ("HPTTL h FIELDS 1 a", "*1 :-1"),
            ("HGETEX h PXAT 1 FIELDS 1 a", "*1 $1 5"),
            ("HGETDEL h FIELDS 3 b b a", "*3 $3 two $-1 $-1"),
            ("HSETEX h PX 0 FIELDS 1 c 9", ":1"),
            ("EXISTS h", ":0"),
        ]);
    }
}

/// With the cycle switched off, as the tests of redis-server do it.
#[test]
fn an_expired_field_is_not_there_for_who_asks() {
    for is_large in [false, true] {
        for (line, want, len) in [
            ("HGET h a", "$-1", 3),
            ("HMGET h a b c", "*3 $-1 $-1 $1 3", 2),
            ("HEXISTS h a", ":0", 3),
            ("HSTRLEN h a", ":0", 3),
            ("HGETALL h", "*4 $1 c $1 3 $1 d $1 4", 4),
            ("HKEYS h", "*2 $1 c $1 d", 4),
            ("HVALS h", "*2 $1 3 $1 4", 4),
            ("HSCAN h 0 MATCH [abc]", "*2 $1 0 *2 $1 c $1 3", 4),
            ("HTTL h FIELDS 2 a c", "*2 :-2 :-1", 4),
            ("HSETNX h a 7", ":1", 4),
            ("HSET h a 7 c 8", ":1", 4),
            ("HINCRBY h a 7", ":7", 4),
            ("HINCRBYFLOAT h a 7", "$1 7", 4),
            ("HEXPIRE h 9 FIELDS 2 a c", "*2 :-2 :1", 3),
            ("HPERSIST h FIELDS 2 a c", "*2 :-2 :-1", 3),
            ("HGETEX h FIELDS 2 a c", "*2 $-1 $1 3", 3),
            ("HGETDEL h FIELDS 2 a c", "*2 $-1 $1 3", 2),
            ("HSETEX h FXX FIELDS 1 a 1", ":0", 3),
            ("HSETEX h FNX FIELDS 1 a 1", ":1", 4),
            ("HSETEX h KEEPTTL FIELDS 1 a 1", ":1", 4),
            // As in Redis, HDEL does not check the fields' expiry.
            ("HDEL h a c", ":2", 2),
            ("SORT_RO l BY nosort GET h*->b GET h*->c", "*2 $-1 $1 3", 3),
        ] {
            let mut s = session(is_large);
            let key = if line.starts_with("SORT") { "h1" } else { "h" };
            s.run(&format!("HSET {key} a 1 b 2 c 3 d 4"));
            s.run(&format!("HPEXPIRE {key} 5 FIELDS 2 a b"));
            s.run("RPUSH l 1");
            s.now += 6;
            let (mut reply, mut want) = (s.run(line), want.to_owned());
            if is_large && (line.starts_with("HGETALL") || line.starts_with("HKEYS") || line.starts_with("HVALS")) {
                (reply, want) = (sorted(&reply), sorted(&want));
            }
            assert_eq!(reply, want, "{line}");
            assert_eq!(s.run(&format!("HLEN {key}")), format!(":{len}"), "{line}");
            let drawn: Vec<String> = (0..30).map(|_| s.run(&format!("HRANDFIELD {key}"))).collect();
            assert!(!drawn.contains(&"$1 b".to_owned()), "{line}: {drawn:?}");
        }
    }
}

fn sorted(reply: &str) -> String {
    let mut words: Vec<&str> = reply.split(' ').collect();
    words.sort_unstable();
    words.join(" ")
}

#[test]
fn the_hash_goes_with_its_last_field() {
    for is_large in [false, true] {
        for last in
            ["HGET h a", "HMGET h a b", "HSTRLEN h a", "HGETEX h FIELDS 1 a", "HGETDEL h FIELDS 1 a", "HRANDFIELD h", "the cycle"]
        {
            let mut s = session(is_large);
            s.shard.settings.notify = NotifyFlags(!NotifyFlags::KEY_MISS.0);
            s.run("HSETEX h PX 5 FIELDS 1 a 1");
            assert_eq!(events(&mut s), ["new", "hset", "hexpire"]);
            s.now += 6;
            s.check(&[("EXISTS h", ":1"), ("HGETALL h", "*0"), ("HLEN h", ":1")]);
            match last {
                "the cycle" => cycle(&mut s),
                _ => assert!(!s.run(last).contains("$1 a"), "{last}"),
            }
            assert_eq!((s.run("EXISTS h"), events(&mut s)), (":0".into(), vec!["hexpired", "del"]), "{last}");
        }
    }
}

#[test]
fn events_of_each_command() {
    let mut s = Session::new();
    s.shard.settings.notify = NotifyFlags(!NotifyFlags::KEY_MISS.0);
    s.run("HSET h a 1 b 2 c 3 d 4");
    events(&mut s);
    for (line, want) in [
        ("HEXPIRE h 9 FIELDS 2 a b", &["hexpire"][..]),
        ("HEXPIRE h 9 NX FIELDS 2 a b", &[]),
        ("HPERSIST h FIELDS 2 a b", &["hpersist"]),
        ("HPERSIST h FIELDS 2 a b", &[]),
        ("HGETEX h EX 9 FIELDS 1 a", &["hexpire"]),
        ("HGETEX h PERSIST FIELDS 1 a", &["hpersist"]),
        ("HGETEX h FIELDS 1 a", &[]),
        ("HPEXPIREAT h 1 FIELDS 1 a", &["hdel"]),
        ("HGETDEL h FIELDS 1 b", &["hdel"]),
        ("HSETEX h FIELDS 1 e 1", &["hset"]),
        ("HSETEX h PXAT 1 FIELDS 1 e 1", &["hset", "hdel"]),
        ("HGETEX h PXAT 1 FIELDS 2 c d", &["hdel", "del"]),
    ] {
        s.run(line);
        assert_eq!(events(&mut s), want, "{line}");
    }
}

#[test]
fn times_go_with_the_value() {
    for is_large in [false, true] {
        let mut s = session(is_large);
        s.check(&[
            ("HSETEX h PX 50 FIELDS 2 a 1 b 2", ":1"),
            ("HPERSIST h FIELDS 1 b", "*1 :1"),
            ("COPY h copied", ":1"),
            ("RENAME h renamed", "+OK"),
            ("PEXPIRE renamed 5000", ":1"),
            ("MOVE copied 1", ":1"),
        ]);
        let timed = |s: &Session| s.shard.dbs.iter().map(|db| db.timed_keys()).sum::<usize>();
        assert_eq!((s.run("HPTTL renamed FIELDS 2 a b"), timed(&s)), ("*2 :50 :-1".into(), 2));
        s.run("SWAPDB 0 1");
        assert_eq!(s.run("HPTTL copied FIELDS 2 a b"), "*2 :50 :-1");
        s.run("HPERSIST copied FIELDS 1 a");
        assert_eq!(timed(&s), 1);
        s.now += 51;
        cycle(&mut s);
        assert_eq!(timed(&s), 0);
        s.check(&[("HLEN copied", ":2")]);
        s.db = 1;
        s.check(&[("HLEN renamed", ":1"), ("FLUSHALL", "+OK")]);
    }
}

/// A replica hides expired fields from its clients but not from its primary, and removes nothing by itself. A node whose writes
/// are paused removes nothing either.
#[test]
fn only_who_may_removes_expired_fields() {
    for (replica, paused) in [(Replica::ReadOnly, false), (Replica::Writable, false), (Replica::No, true)] {
        let mut s = Session::new();
        s.run("HSETEX h PX 5 FIELDS 2 a 1 b 2");
        s.now += 6;
        (s.shard.settings.replica, s.shard.settings.keeps_expired) = (replica, paused);
        s.check(&[
            ("HMGET h a b", "*2 $-1 $-1"),
            ("HGETALL h", "*0"),
            ("HRANDFIELD h", "$-1"),
            ("HRANDFIELD h -3", "*0"),
            ("HLEN h", ":2"),
        ]);
        if replica != Replica::No {
            cycle(&mut s);
            s.client = ClientId::PRIMARY;
            s.check(&[
                ("HMGET h a b", "*2 $1 1 $1 2"),
                ("HSETNX h a 3", ":0"),
                ("HINCRBY h a 3", ":4"),
                ("HPEXPIREAT h 9 FIELDS 1 a", "*1 :1"),
            ]);
            s.check(&[("HPEXPIRETIME h FIELDS 2 a b", "*2 :9 :1700000000005"), ("HDEL h a b", ":2"), ("EXISTS h", ":0")]);
        }
    }
    let mut s = Session::new();
    s.shard.settings.loading = true;
    s.check(&[("HSETEX h PXAT 1 FIELDS 1 a 1", ":1"), ("HINCRBY h a 1", ":2"), ("HPEXPIRETIME h FIELDS 1 a", "*1 :1")]);
    cycle(&mut s);
    s.check(&[("HLEN h", ":1")]);
}

#[test]
fn the_cycle_keeps_to_its_budget_and_leaves_locked_keys() {
    let mut s = session(true);
    for key in ["locked", "h"] {
        (0..20).for_each(|part| {
            let pairs: String = (0..250).map(|i| format!(" f{part}:{i} v")).collect();
            assert_eq!(s.run(&format!("HSETEX {key} PX {} FIELDS 250{pairs}", 5 + part)), ":1");
        });
    }
    s.now += 100;
    let is_locked = |key: &[u8]| key == b"locked";
    let report = s.shard.expire_cycle(s.now, CycleBudget { looks: 600 }, &is_locked);
    assert_eq!((report.more, s.run("HLEN h"), s.run("HLEN locked")), (true, ":4701".into(), ":5000".into()));
    let mut calls = 0;
    while s.shard.expire_cycle(s.now, CycleBudget { looks: 600 }, &is_locked).more {
        calls += 1;
    }
    assert_eq!((calls, s.run("EXISTS h"), s.run("HLEN locked")), (15, ":0".into(), ":5000".into()));
    s.shard.settings.active_expire = false;
    cycle(&mut s);
    assert_eq!(s.run("HLEN locked"), ":5000");
}

#[test]
fn a_time_costs_less_than_thirty_bytes() {
    let bytes = |s: &Session, key: &str| match s.shard.dbs[0].value(&s.shard.hasher.key(key.as_bytes())) {
        Some(Value::Hash(hash)) => hash.bytes() as f64,
        _ => panic!("a hash"),
    };
    let mut s = Session::new();
    s.shard.effects.enabled = false;
    for (key, count, most) in [("small", 100, 9.0), ("large", 20_000, 29.0)] {
        for i in 0..count {
            s.shard.dbs[0].check_invariants();
            s.run(&format!("HSET {key} session:{i:08} {i}"));
        }
        let before = bytes(&s, key);
        let mut random = Random::new(1);
        for i in 0..count {
            s.run(&format!("HPEXPIRE {key} {} FIELDS 1 session:{i:08}", 1000 + random.below(1_000_000)));
        }
        let each = (bytes(&s, key) - before) / f64::from(count);
        assert!(each < most, "{key}: {each}");
    }
}

/// The fields that a model knows: their values and times.
type Model = BTreeMap<String, (i64, Option<i64>)>;

/// Removes what has expired from the model.
fn pass(model: &mut Model, now: i64) {
    model.retain(|_, (_, at_ms)| at_ms.is_none_or(|at_ms| at_ms >= now));
}

/// Runs a random command, and returns the model's expected reply for it.
fn step(s: &mut Session, model: &mut Model, random: &mut Random) -> (String, String) {
    let field = format!("f{}", random.below(12));
    let (value, ttl) = (random.below(100) as i64, random.below(30) as i64);
    let (present, at_ms) = (model.get(&field).copied(), s.now + ttl);
    let line = match random.below(14) {
        0 | 1 => {
            model.insert(field.clone(), (value, None));
            (format!("HSET h {field} {value}"), format!(":{}", i64::from(present.is_none())))
        }
        2 => {
            let sum = present.map_or(0, |(value, _)| value) + value;
            model.insert(field.clone(), (sum, present.and_then(|(_, at_ms)| at_ms)));
            (format!("HINCRBY h {field} {value}"), format!(":{sum}"))
        }
        3 | 4 => {
            if ttl > 0 {
                model.insert(field.clone(), (value, Some(at_ms)))
            } else {
                model.remove(&field)
            };
            (format!("HSETEX h PX {ttl} FIELDS 1 {field} {value}"), ":1".into())
        }
        5 | 6 => {
            let reply = present.map_or(-2, |_| if ttl > 0 { 1 } else { 2 });
            match present {
                Some((value, _)) if ttl > 0 => _ = model.insert(field.clone(), (value, Some(at_ms))),
                _ => _ = model.remove(&field),
            }
            (format!("HPEXPIRE h {ttl} FIELDS 1 {field}"), format!("*1 :{reply}"))
        }
        7 => {
            let reply = match present {
                None => -2,
                Some((_, None)) => -1,
                Some((value, Some(_))) => {
                    model.insert(field.clone(), (value, None));
                    1
                }
            };
            (format!("HPERSIST h FIELDS 1 {field}"), format!("*1 :{reply}"))
        }
        8 => {
            model.remove(&field);
            let shown = present.map_or("$-1".into(), |(value, _)| format!("${} {value}", value.to_string().len()));
            (format!("HGETDEL h FIELDS 1 {field}"), format!("*1 {shown}"))
        }
        9 => {
            let left = present.map_or(-2, |(_, at_ms)| at_ms.map_or(-1, |at_ms| at_ms - s.now));
            (format!("HPTTL h FIELDS 1 {field}"), format!("*1 :{left}"))
        }
        10 => (format!("HEXISTS h {field}"), format!(":{}", i64::from(present.is_some()))),
        _ => {
            let fields: String = model
                .iter()
                .map(|(field, (value, _))| format!(" ${} {field} ${} {value}", field.len(), value.to_string().len()))
                .collect();
            return (sorted(&s.run("HGETALL h")), sorted(&format!("*{}{fields}", 2 * model.len())));
        }
    };
    (format!("{} {}", line.0, s.run(&line.0)), format!("{} {}", line.0, line.1))
}

#[test]
fn a_hash_behaves_as_a_model_with_times() {
    for seed in 0..12 {
        let (mut s, mut model, mut random) = (session(seed % 3 == 0), Model::new(), Random::new(seed));
        // Some become large on the way.
        s.shard.settings.hash_max_listpack_entries = [0, 9, 512][seed as usize % 3];
        for _ in 0..2000 {
            s.now += random.below(4) as i64;
            pass(&mut model, s.now);
            let (found, wanted) = step(&mut s, &mut model, &mut random);
            assert_eq!(found, wanted, "seed {seed}");
            if random.below(10) == 0 {
                cycle(&mut s);
                assert_eq!(s.run("HLEN h"), format!(":{}", model.len()));
            }
        }
    }
}

/// Valkey accepts any time. Such a field was lost on a replica, and a file with one did not load.
#[test]
fn times_of_any_size_are_kept() {
    use crate::codec::rdb::Dialect;
    for (is_large, dialect) in
        [(false, Dialect::Redis), (true, Dialect::Redis), (false, Dialect::Valkey), (true, Dialect::Valkey)]
    {
        for at_ms in [1 << 46, (1 << 48) - 2, (1 << 48) - 1, 1 << 48, 1 << 53, i64::MAX] {
            let mut s = session(is_large);
            s.shard.settings.dialect = dialect;
            let set = format!("HSETEX h PXAT {at_ms} FIELDS 2 a 1 b 2");
            assert_eq!(s.run(&set) == ":1", dialect == Dialect::Valkey);
            s.client = ClientId::PRIMARY;
            s.check(&[(&set, ":1"), ("HINCRBY h a 99999999", ":100000000"), ("HPEXPIREAT h 4102444800000 FIELDS 1 b", "*1 :1")]);
            s.check(&[
                ("HPEXPIRETIME h FIELDS 2 a b", &format!("*2 :{at_ms} :4102444800000")),
                ("HEXPIRETIME h FIELDS 1 a", &format!("*1 :{}", (at_ms as u64).div_ceil(1000))),
                ("HDEL h b", ":1"),
            ]);
            cycle(&mut s);
            assert_eq!(s.run("HGET h a"), "$9 100000000");
            assert!(s.shard.dbs[0].newest_form().is_some(), "a file needs the version that has times of fields");
        }
    }
}
