//! Members that expire, and the commands that count: replies as Redis 8.12 and 8.10 document them.

use crate::codec::crc64::crc64;
use crate::codec::rdb::{Dialect, dump_payload};
use crate::command::ArgsBuf;
use crate::family::testing::Session;
use crate::keyspace::expire::CycleBudget;
use crate::keyspace::{ClientId, NewerForm, unlocked};
use crate::settings::{NotifyFlags, Replica};

const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";

fn cycle(s: &mut Session) {
    while s.shard.expire_cycle(s.now, CycleBudget::of_effort(1), &unlocked).more {}
    s.shard.dbs.iter().for_each(|db| db.check_invariants());
}

/// The words of a reply that are no lengths, sorted.
fn members(s: &mut Session, line: &str) -> String {
    let reply = s.run(line);
    let mut words: Vec<_> = reply.split(' ').filter(|word| !word.starts_with(['*', '$'])).collect();
    words.sort_unstable();
    words.join(" ")
}

/// The set `s` has the members `a` and `b`, and `expired` further ones from `m0` on that have expired. `t` has `a`, `m0` and `z`.
fn overdue(expired: usize) -> Session {
    let mut s = Session::new();
    (0..expired).for_each(|number| s.check(&[(&format!("SADDEX s PX 5 MEMBERS 1 m{number}"), ":1")]));
    s.check(&[("SADD s a b", ":2"), ("SEXPIRE s 100 MEMBERS 1 b", "*1 :1"), ("SADD t a m0 z", ":3")]);
    s.now += 6;
    s.effects();
    s
}

#[test]
fn times_are_set_told_and_removed() {
    let mut s = Session::new();
    s.check(&[
        ("SEXPIRE s 10 NX MEMBERS 2 1 2", "*2 :-2 :-2"),
        ("STTL s MEMBERS 1 1", "*1 :-2"),
        ("SPERSIST s MEMBERS 1 1", "*1 :-2"),
        ("SADD s 1 2 3", ":3"),
        ("SEXPIRE s 10 MEMBERS 2 1 x", "*2 :1 :-2"),
        ("SPEXPIRE s 1001 NX MEMBERS 2 1 2", "*2 :0 :1"),
        ("OBJECT ENCODING s", "$10 listpackex"),
        ("SADD s 1", ":0"),
        ("STTL s MEMBERS 4 1 2 3 4", "*4 :10 :2 :-1 :-2"),
        ("SPTTL s MEMBERS 2 1 2", "*2 :10000 :1001"),
        ("SEXPIRETIME s MEMBERS 1 1", "*1 :1700000010"),
        ("SEXPIREAT s 1700000005 GT MEMBERS 3 1 2 3", "*3 :0 :1 :0"),
        ("SPEXPIREAT s 1700000007000 LT MEMBERS 3 1 2 3", "*3 :1 :0 :1"),
        ("SPEXPIRETIME s MEMBERS 3 1 2 3", "*3 :1700000007000 :1700000005000 :1700000007000"),
        ("COPY s copy", ":1"),
        ("RENAME copy other", "+OK"),
        ("SPERSIST s MEMBERS 5 1 2 3 3 4", "*5 :1 :1 :1 :-1 :-2"),
        ("OBJECT ENCODING s", "$6 intset"),
        ("SREM other 1", ":1"),
        ("SADD other 1", ":1"),
        ("STTL other MEMBERS 2 1 2", "*2 :-1 :5"),
        ("SEXPIRE s 0 MEMBERS 4 1 1 2 3", "*4 :2 :-2 :2 :2"),
        ("EXISTS s", ":0"),
    ]);
}

#[test]
fn saddex_tells_whether_it_has_changed_anything() {
    Session::new().check(&[
        ("SADDEX s MXX MEMBERS 1 a", ":0"),
        ("SADDEX s EX 0 MEMBERS 1 a", ":0"),
        ("EXISTS s", ":0"),
        ("SADDEX s EX 300 MEMBERS 2 a b", ":1"),
        ("SADDEX s MNX EX 60 MEMBERS 2 b c", ":0"),
        ("SADDEX s KEEPTTL MEMBERS 2 a c", ":1"),
        ("SADDEX s KEEPTTL MEMBERS 2 a c", ":0"),
        ("STTL s MEMBERS 3 a b c", "*3 :300 :300 :-1"),
        ("SADDEX s MEMBERS 1 a", ":1"),
        ("SADDEX s MEMBERS 1 a", ":0"),
        ("SADDEX s MXX PX 1 MEMBERS 2 b d", ":0"),
        ("SADDEX s MXX EXAT 1700000009 MEMBERS 1 c", ":1"),
        ("STTL s MEMBERS 3 a b c", "*3 :-1 :300 :9"),
        ("SADDEX s PXAT 1 MEMBERS 4 a b c d", ":1"),
        ("EXISTS s", ":0"),
    ]);
}

#[test]
fn wrong_requests_change_nothing() {
    let mut s = Session::new();
    s.check(&[("HSET h a 1", ":1"), ("SADD s a", ":1")]);
    s.effects();
    for line in ["SEXPIRE h 1 MEMBERS 1 a", "STTL h MEMBERS 1 a", "SPERSIST h MEMBERS 1 a", "SADDEX h MEMBERS 1 a"] {
        s.check(&[(line, WRONG_TYPE)]);
    }
    for line in ["HEXPIRE s 1 FIELDS 1 a", "HTTL s FIELDS 1 a", "HPERSIST s FIELDS 1 a", "SUNIONCARD 2 s h", "SDIFFCARD 2 no h"] {
        s.check(&[(line, WRONG_TYPE)]);
    }
    for (line, words) in [
        ("SADDEX s EX 1 KEEPTTL MEMBERS 1 a", "Only one of EX, PX, EXAT, PXAT or KEEPTTL"),
        ("SADDEX s MNX MXX MEMBERS 1 a", "Only one of MXX or MNX"),
        ("SADDEX s NX MEMBERS 1 a", "unknown argument: NX"),
        ("SADDEX s MNX EX 1", "MEMBERS is missing"),
        ("SADDEX s EX -1 MEMBERS 1 a", "invalid expire time"),
        ("SADDEX s MEMBERS 0 a", "positive"),
        ("SEXPIRE s 9223372036854775807 MEMBERS 1 a", "invalid expire time"),
        ("SEXPIRE s 1 FIELDS 1 a", "MEMBERS is missing"),
        ("STTL s MEMBERS 9223372036854775807 a", "must match"),
        ("SUNIONCARD 0 s", "numkeys"),
        ("SUNIONCARD 2 s", "Number of keys"),
        ("SUNIONCARD 1 s LIMIT -1", "negative"),
        ("SUNIONCARD 1 s LIMIT", "syntax"),
        ("SDIFFCARD 1 s APPROX", "syntax"),
    ] {
        let reply = s.run(line);
        assert!(reply.starts_with("-ERR") && reply.contains(words), "{line}: {reply}");
    }
    assert!(s.effects().is_empty());
}

#[test]
fn unions_and_differences_are_counted() {
    Session::new().check(&[
        ("SADD a 1 2 3 x y", ":5"),
        ("SADD b 3 4", ":2"),
        ("SADD c 4 y z", ":3"),
        ("SUNIONCARD 4 a b none c", ":7"),
        ("SUNIONCARD 3 a b c LIMIT 6 APPROX", ":6"),
        ("SUNIONCARD 2 a a APPROX LIMIT 0", ":5"),
        ("SUNIONCARD 1 none", ":0"),
        ("SDIFFCARD 4 a b none c", ":3"),
        ("SDIFFCARD 2 a b LIMIT 2", ":2"),
        ("SDIFFCARD 2 a a", ":0"),
        ("SDIFFCARD 2 none a", ":0"),
    ]);
}

#[test]
fn a_replica_hides_expired_members_and_keeps_them() {
    for expired in [1, 300] {
        let mut s = overdue(expired);
        s.shard.settings.replica = Replica::ReadOnly;
        cycle(&mut s);
        for (line, want) in [
            ("SMEMBERS s", "a b"),
            ("SSCAN s 0 COUNT 9999", "0 a b"),
            ("SRANDMEMBER s 5", "a b"),
            ("SORT_RO s ALPHA", "a b"),
            ("SINTER s t", "a"),
            ("SUNION s t", "a b m0 z"),
            ("SDIFF s t", "b"),
            ("SDIFF t s", "m0 z"),
            ("SINTERCARD 2 s t", ":1"),
            ("SUNIONCARD 2 s t", ":4"),
            ("SDIFFCARD 2 t s", ":2"),
            ("SISMEMBER s m0", ":0"),
            ("SMISMEMBER s m0 b", ":0 :1"),
            ("STTL s MEMBERS 1 m0", ":-2"),
        ] {
            assert_eq!(members(&mut s, line), want, "{line}");
        }
        for line in ["SRANDMEMBER s", "SRANDMEMBER s 1", "SRANDMEMBER s -20"] {
            assert!(members(&mut s, line).split(' ').all(|member| member == "a" || member == "b"), "{line}");
        }
        s.check(&[("SCARD s", &format!(":{}", expired + 2))]);
        assert!(s.effects().is_empty());
        s.client = ClientId::PRIMARY;
        s.check(&[("SREM s a b", ":2"), ("SPERSIST s MEMBERS 1 none", "*1 :-2")]);
        s.client = ClientId(1);
        s.check(&[("SRANDMEMBER s", "$-1"), ("SRANDMEMBER s -2", "*0"), ("SMEMBERS s", "*0")]);
        s.client = ClientId::PRIMARY;
        s.check(&[("SREM s m0", ":1")]);
    }
}

#[test]
fn writes_take_an_expired_member_for_missing() {
    for expired in [1, 1500] {
        for (line, want) in [
            ("SREM s m0", ":0"),
            ("SMOVE s u m0", ":0"),
            ("SPERSIST s MEMBERS 1 m0", ":-2"),
            ("SEXPIRE s 9 MEMBERS 1 m0", ":-2"),
            ("SADDEX s MXX MEMBERS 1 m0", ":0"),
            ("SPOP s 9", "a b"),
            ("SUNIONSTORE u s", ":2"),
            ("SORT s ALPHA STORE u", ":2"),
        ] {
            assert_eq!(members(&mut overdue(expired), line), want, "{line}");
        }
        for line in ["SADD s m0", "SADDEX s MNX KEEPTTL MEMBERS 1 m0", "SMOVE t s m0"] {
            overdue(expired).check(&[(line, ":1"), ("STTL s MEMBERS 1 m0", "*1 :-1")]);
        }
    }
    let mut s = overdue(1);
    s.check(&[("SREM s a b", ":2"), ("SPOP s", "$-1"), ("EXISTS s", ":0")]);
}

#[test]
fn stored_members_keep_their_times() {
    Session::new().check(&[
        ("SADDEX a EX 10 MEMBERS 3 both once left", ":1"),
        ("SADDEX b EX 20 MEMBERS 1 both", ":1"),
        ("SADD a never", ":1"),
        ("SADD b once never", ":2"),
        ("SUNIONSTORE d a b", ":4"),
        ("STTL d MEMBERS 4 both once left never", "*4 :20 :10 :10 :-1"),
        ("SINTERSTORE d b a", ":3"),
        ("STTL d MEMBERS 4 both once left never", "*4 :10 :10 :-2 :-1"),
        ("SDIFFSTORE a a b", ":1"),
        ("STTL a MEMBERS 2 both left", "*2 :-2 :10"),
        ("ZUNIONSTORE z 1 a", "-ERR operation not supported on a set with member expirations"),
        ("SPERSIST a MEMBERS 1 left", "*1 :1"),
        ("ZUNIONSTORE z 1 a", ":1"),
    ]);
}

#[test]
fn a_moved_member_has_the_time_that_it_had_in_the_source() {
    let mut s = Session::new();
    s.check(&[
        ("SADDEX s EX 10 MEMBERS 3 a b c", ":1"),
        ("SADD s d", ":1"),
        ("SADD t b", ":1"),
        ("SADDEX t EX 20 MEMBERS 2 c d", ":1"),
    ]);
    s.check(&[("SMOVE s t a", ":1"), ("SMOVE s t b", ":1")]);
    s.effects();
    s.check(&[
        ("SMOVE s t c", ":1"),
        ("SMOVE s t d", ":1"),
        ("STTL t MEMBERS 4 a b c d", "*4 :10 :10 :10 :-1"),
        ("EXISTS s", ":0"),
    ]);
    assert_eq!(s.effects(), ["SREM s c", "SADDEX t PXAT 1700000010000 MEMBERS 1 c", "SREM s d", "SPERSIST t MEMBERS 1 d"]);
}

#[test]
fn adding_members_with_the_times_that_they_have_changes_nothing() {
    let mut s = Session::new();
    s.check(&[
        ("SADDEX s EX 10 MEMBERS 1 a", ":1"),
        ("SADDEX s EX 10 MEMBERS 1 a", ":0"),
        ("SADDEX s EX 10 MEMBERS 2 a b", ":1"),
    ]);
    assert_eq!(s.effects(), ["SADDEX s PXAT 1700000010000 MEMBERS 1 a", "SADDEX s PXAT 1700000010000 MEMBERS 1 b"]);
}

#[test]
fn the_cycle_removes_members_and_then_the_key() {
    let mut s = overdue(300);
    s.check(&[("SREM s a", ":1")]);
    s.effects();
    cycle(&mut s);
    assert_eq!((s.effects().len(), s.shard.stats.expired_fields), (300, 300));
    assert_eq!(s.shard.dbs[0].newest_form(), Some((NewerForm::TimedSet, Some(&b"s"[..]))));
    s.now += 100_000;
    cycle(&mut s);
    assert_eq!(s.effects(), ["SREM s b"]);
    s.check(&[("EXISTS s", ":0")]);
    assert_eq!(s.shard.dbs[0].newest_form(), None);
}

#[test]
fn events_name_the_members() {
    let mut s = Session::new();
    s.shard.settings.notify = NotifyFlags(NotifyFlags::SUBKEYSPACE.0 | NotifyFlags::SET.0 | NotifyFlags::GENERIC.0);
    for (line, want) in [
        ("SADD s a", "sadd"),
        ("SADDEX s PX 50 MEMBERS 3 a b c", "sadd a b c; sexpire a b c"),
        ("SPERSIST s MEMBERS 2 a x", "spersist a"),
        ("SEXPIRE s 0 MEMBERS 2 a x", "srem a"),
        ("SPEXPIRE s 1 MEMBERS 3 b c x", "sexpire b c"),
        ("SMISMEMBER s b c", "sexpired b c; del"),
    ] {
        s.now += 2;
        s.run(line);
        let shown = |event: crate::event::Event| {
            let members = event.fields.iter().map(|member| format!(" {}", member.escape_ascii()));
            event.name.to_owned() + &members.collect::<String>()
        };
        assert_eq!(s.shard.take_events().into_iter().map(shown).collect::<Vec<_>>().join("; "), want, "{line}");
    }
}

/// A DUMP payload of version 17, whose value begins with the time 1,700,000,005,000.
fn payload(kind: u8, rest: &[u8]) -> Vec<u8> {
    let mut payload = [&[kind][..], &1_700_000_005_000u64.to_le_bytes(), rest, &[17, 0]].concat();
    payload.extend(crc64(0, &payload).to_le_bytes());
    payload
}

#[test]
fn both_forms_of_redis_are_read_and_the_general_one_is_written() {
    let table = payload(35, b"\x03\x01\x01a\x08\x01b\x00\x01c");
    let time = |at_ms: u64| [&[0xf4][..], &at_ms.to_le_bytes(), &[9]].concat();
    let entries =
        [&b"\x81a\x02"[..], &time(1_700_000_005_000), b"\x81b\x02", &time(1_700_000_005_007), b"\x81c\x02\x00\x01"].concat();
    let listpack = payload(34, &[&[38, 38, 0, 0, 0, 6, 0][..], &entries, &[0xff]].concat());
    let restore = |s: &mut Session, payload: &[u8]| s.run_args(ArgsBuf::from_slices(&[b"RESTORE", b"s", b"0", payload]).args());
    for payload in [&table, &listpack] {
        let mut s = Session::new();
        assert_eq!(restore(&mut s, payload), "+OK");
        s.check(&[("SPTTL s MEMBERS 3 a b c", "*3 :5000 :5007 :-1")]);
        let dump = |s: &Session| dump_payload(s.shard.living(0, b"s", s.now).unwrap().0, Dialect::Redis);
        assert_eq!(dump(&s), table);
        s.run("SPERSIST s MEMBERS 2 a b");
        assert!(dump(&s).starts_with(b"\x02\x03\x01a\x01b\x01c\x0a\x00"));
    }
    for damaged in [
        payload(35, b"\x02\x01\x01a\x00\x01a"),
        payload(35, b"\x00"),
        payload(35, b"\x01\x81\xff\xff\xff\xff\xff\xff\xff\xff\x01a"),
        payload(34, b"\x0a\x0a\x00\x00\x00\x01\x00\x81a\x02\xff"),
    ] {
        assert!(restore(&mut Session::new(), &damaged).starts_with("-ERR"), "{damaged:?}");
    }
}
