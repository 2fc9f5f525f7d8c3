//! Commands of all types are run and rolled back.

use super::*;
use crate::command::key_uses;
use crate::family::testing::{Session, lookup, words};
use crate::keyspace::tracking::{News, Reader};
use crate::keyspace::{ClientId, Value};
use crate::random::Random;
use crate::settings::Replica;

/// Runs a command unless it is refused.
fn run(s: &mut Session, undo: &mut Undo, line: &str) -> Option<String> {
    let args = words(line);
    let command = lookup(args.args()).expect("exists");
    let mut uses = Vec::new();
    assert!(key_uses(&command.spec, args.args(), &mut uses).is_ok());
    uses.iter().all(|used| undo.keep(&mut s.shard, s.db, (&command.spec, args.args()), *used, s.now)).then(|| s.run(line))
}

#[test]
fn keys_are_as_before() {
    let mut s = Session::new();
    for line in
        ["SET a 1", "SET e x PX 50", "RPUSH l 1 2", "SADD s 1 x", "HSET h f v", "HSETEX t PX 50 FIELDS 2 f v g w", "ZADD z 1 m"]
    {
        s.run(line);
    }
    s.now += 10;
    let state = |s: &mut Session| {
        [
            "GET a",
            "PTTL e",
            "LRANGE l 0 -1",
            "SMEMBERS s",
            "HGETALL h",
            "HPTTL t FIELDS 2 f g",
            "ZRANGE z 0 -1 WITHSCORES",
            "EXISTS new l2",
        ]
        .map(|line| s.run(line))
    };
    let (before, mut undo) = (state(&mut s), Undo::default());
    for line in [
        "INCR a",
        "APPEND a x",
        "PERSIST e",
        "LMOVE l l2 LEFT LEFT",
        "DEL s",
        "HSET h f w g 1",
        "HSET t f w",
        "HPEXPIRE t 5 FIELDS 1 g",
        "ZINCRBY z 5 m",
        "SET new 1",
        "RENAME new a",
    ] {
        assert!(run(&mut s, &mut undo, line).is_some_and(|reply| !reply.starts_with('-')), "{line}");
    }
    assert_ne!(state(&mut s), before);
    undo.take_back(&mut s.shard);
    assert_eq!(state(&mut s), before);
    let mut undo = Undo::default();
    s.now += 50;
    assert_eq!(run(&mut s, &mut undo, "GET e").as_deref(), Some("$-1"));
    assert_eq!(run(&mut s, &mut undo, "HMGET t f g").as_deref(), Some("*2 $-1 $-1"));
    undo.take_back(&mut s.shard);
    assert_eq!(s.shard.key_count(), 7, "the expired keys are there again");
    s.shard.dbs[0].check_invariants();
}

/// Regression: EXEC was refused because a script had changed the key, although the script was rolled back and did something
/// else on its retry.
#[test]
fn who_watches_a_key_does_not_hear_of_it() {
    let mut s = Session::new();
    s.run("MSET a 1 b 1");
    let [one, both] = [ClientId(7), ClientId(8)];
    for (client, key) in [(one, "a"), (both, "a"), (both, "b")] {
        s.shard.watch_key(client, 0, key.as_bytes(), s.now);
    }
    s.run("SET b 2");
    let mut undo = Undo::default();
    ["SET a 2", "SET b 3"].into_iter().for_each(|line| assert!(run(&mut s, &mut undo, line).is_some()));
    let is_broken = |s: &Session| [one, both].map(|client| s.shard.watch_is_broken(client, s.now));
    assert_eq!(is_broken(&s), [true, true]);
    undo.take_back(&mut s.shard);
    assert_eq!(is_broken(&s), [false, true]);
}

#[test]
fn a_replica_still_removes_what_its_client_has_timed() {
    let (mut s, mut undo) = (Session::new(), Undo::default());
    s.shard.settings.replica = Replica::Writable;
    s.run("SET a 1 PX 50");
    run(&mut s, &mut undo, "INCR a");
    undo.take_back(&mut s.shard);
    assert!(s.shard.dbs[0].find(&s.shard.hasher.key(b"a")).is_some_and(|entry| entry.expires_here()));
}

#[test]
fn a_client_that_caches_is_told_of_its_own_change_that_is_taken_back() {
    let (mut s, mut undo) = (Session::new(), Undo::default());
    let reader = Reader { client: s.client, core: Default::default() };
    [b"a", b"b"].into_iter().for_each(|key| s.shard.was_read(key, reader));
    s.run("SET a 1");
    run(&mut s, &mut undo, "SET b 1");
    undo.take_back(&mut s.shard);
    let news = |key: &[u8], by| News::Read { reader, key: key.into(), by };
    assert_eq!(s.shard.tracking.take_news(), [news(b"a", Some(s.client)), news(b"b", None)]);
}

#[test]
fn a_large_value_is_rolled_back_without_a_copy() {
    let mut s = collections(2 * SMALL_WEIGHT_MAX);
    s.run("SETRANGE b 20000 x");
    let before = contents(&mut s);
    for line in [WITH_IMAGES, ON_GROUPS].concat() {
        let mut undo = Undo::default();
        assert!(run(&mut s, &mut undo, &line.replace('?', "3")).is_some(), "{line}");
        undo.take_back(&mut s.shard);
        assert!(contents(&mut s) == before, "{line}");
    }
}

#[test]
fn what_has_expired_of_a_large_value_comes_back_or_is_freed_in_slices() {
    let mut s = collections(2 * SMALL_WEIGHT_MAX);
    s.run("HEXPIRE h 1 FIELDS 2 1 2");
    let before = contents(&mut s);
    for commits in [false, true] {
        let mut undo = Undo::default();
        s.now += 200_000;
        assert!(["HGET h 1", "HSET h 2 new", "ZADD z 1 a"].into_iter().all(|line| run(&mut s, &mut undo, line).is_some()));
        s.now -= 200_000;
        if commits {
            undo.commit(&mut s.shard)
        } else {
            undo.take_back(&mut s.shard)
        }
        assert_eq!(contents(&mut s) != before, commits);
        assert_eq!(s.shard.trash.pending(), usize::from(commits));
        assert!(!s.shard.inverses.are_wanted());
    }
}

#[test]
fn the_images_of_a_loop_are_bounded() {
    for (len, goes_on) in [(10, true), (2 * SMALL_WEIGHT_MAX, false)] {
        let mut s = collections(len);
        let mut undo = Undo::default();
        assert_eq!((0..50_000).all(|_| run(&mut s, &mut undo, "HINCRBY h 1 1").is_some()), goes_on);
        undo.take_back(&mut s.shard);
        assert_eq!(s.run("HINCRBY h 1 0"), ":1");
    }
}

/// Each `?` becomes a number.
const WITH_IMAGES: &[&str] = &[
    "HSET h ? a ? b",
    "HMSET h ? a",
    "HSETNX h ? a",
    "HINCRBY h ? ?",
    "HINCRBYFLOAT h ? 0.5",
    "HDEL h ? ? ?",
    "SADD s m? m?",
    "SREM s m? m? m?",
    "SMOVE s t m?",
    "SMOVE t s m?",
    "ZADD z GT CH ? ? ? ?",
    "ZINCRBY z ? ?",
    "ZREM z ? ? ?",
    "ZPOPMIN z",
    "ZPOPMAX z ?",
    "ZREMRANGEBYRANK z ? ?",
    "ZREMRANGEBYSCORE z (? ?",
    "ZREMRANGEBYLEX z [? [?",
    "LPUSH l ? ?",
    "RPUSH l ?",
    "LPUSHX l ?",
    "RPUSHX l ?",
    "LPOP l ?",
    "RPOP l",
    "LMOVE l m LEFT RIGHT",
    "RPOPLPUSH m l",
    "LREM l ? ?",
    "LTRIM l ? -1",
    "LTRIM l 0 ?",
    "XADD x * f ?",
    "XDEL x ? ?",
    "XTRIM x MINID ?",
    "XADD x MAXLEN ~ ? * g ?",
    "XADD x MAXLEN ? ? f v",
    "EXPIRE h ?",
    "PEXPIRE l ?",
    "PERSIST z",
    "EXPIREAT s ?000000000",
    "PEXPIREAT x ?000000000000",
    "DEL l s",
    "UNLINK x j",
    "DELEX b",
    "DELIFEQ b ?",
    "GETDEL b",
    "GETEX b PX ?",
    "GETSET b ?",
    "SET s ?",
    "SETEX h ? v",
    "PSETEX a ? v",
    "SETNX z ?",
    "MSET l ? l ?",
    "MSETEX 1 t ?",
    "MSETNX m ? l ?",
    "RENAME l m",
    "RENAME m l",
    "RENAME s t",
    "RENAME z x",
    "RENAMENX t s",
    "COPY s t REPLACE",
    "RESTORE l 0 ? REPLACE",
    "RESTORE-ASKING l 0 ?",
    "SORT l ALPHA STORE l",
    "BITOP NOT b b",
    "BITCONVERT b",
    "BITROAROP NOT b b",
    "PHSET p ? FIELDS 2 f ? ? v",
    "PHMSET p ? FIELDS 1 f ? ? FIELDS 1 ? v",
    "PHDEL p ? f ?",
    "PHPATHDEL p ?",
    "SDIFFSTORE s s t",
    "SINTERSTORE s s t",
    "SUNIONSTORE s s t",
    "ZDIFFSTORE z 1 z",
    "ZINTERSTORE z 2 z s",
    "ZUNIONSTORE z 2 z s",
    "ZRANGESTORE z z 0 ?",
    "GEORADIUS z 1 1 900 km STORE z",
    "GEORADIUSBYMEMBER z ? 9 km STORE z",
    "GEOSEARCHSTORE z z FROMLONLAT 1 1 BYRADIUS 900 km",
    "GEOADD z ? ? ?",
    "HEXPIRE h ? FIELDS 1 ?",
    "HPEXPIRE h ? FIELDS 2 ? ?",
    "HEXPIREAT h ? FIELDS 1 ?",
    "HPEXPIREAT h ? FIELDS 1 ?",
    "HPERSIST h FIELDS 1 ?",
    "HGETDEL h FIELDS 2 ? ?",
    "HGETEX h EX ? FIELDS 1 ?",
    "HSETEX h FIELDS 1 ? ?",
    "SEXPIRE s ? MEMBERS 1 m?",
    "SPEXPIRE s ? MEMBERS 2 m? m?",
    "SEXPIREAT s ? MEMBERS 1 m?",
    "SPEXPIREAT s ?000000000000 MEMBERS 1 m? GT",
    "SPERSIST s MEMBERS 2 m? m?",
    "SADDEX s EX ? MEMBERS 2 m? m?",
    "SADDEX s MEMBERS 1 m?",
    "SPOP s",
    "SPOP s ?",
    "APPEND b ?",
    "SETRANGE b ? ?",
    "SETBIT b ?000 1",
    "BITFIELD b SET i64 ? ? INCRBY u7 #? ?",
    "BLPOP m l 1",
    "BRPOP l 1",
    "LMPOP 2 l m LEFT COUNT ?",
    "BLMPOP 1 1 l RIGHT COUNT ?",
    "BLMOVE l m LEFT LEFT 1",
    "BRPOPLPUSH l l 1",
    "LMOVE l l LEFT RIGHT",
    "LMOVEM l m RIGHT LEFT COUNT ? BULK",
    "LMOVEM l l LEFT LEFT COUNT ? OBO",
    "BLMOVEM l l RIGHT LEFT 1 EXACTLY ? BULK",
    "LTRIM l ? ?",
    "LSET l ? ?",
    "LINSERT l BEFORE ? ?",
    "LINSERT l AFTER ? ?",
    "BZPOPMIN z 1",
    "BZPOPMAX z 1",
    "ZMPOP 1 z MIN COUNT ?",
    "BZMPOP 1 1 z MAX COUNT ?",
    "ZMOVE z y BYSCORE ? ?",
    "BZMOVE y z MAX 1 COUNT ?",
    "ZMOVEMEMBER z y MEMBERS 2 ? ?",
    "ARSET a ? x y",
    "ARMSET a ? x ? y",
    "ARDEL a ? ?",
    "ARDELRANGE a ? ?",
    "ARINSERT a x y",
    "ARRING a ? x y z",
    "ARSEEK a ?",
    "FT.SUGADD g ? ? PAYLOAD ?",
    "FT.SUGDEL g ?",
    "VSETATTR v ? ?",
    "JSON.SET j $.o.k? ?",
    "JSON.SET j $ [?]",
    "JSON.MSET j $.a[?] ? j $.o.k? []",
    "JSON.MERGE j $.o {\"k?\":null,\"k?\":{\"n\":?}}",
    "JSON.DEL j $.o.k?",
    "JSON.DEL j $.*",
    "JSON.FORGET j $.a[?,?]",
    "JSON.CLEAR j $.a",
    "JSON.ARRAPPEND j $.a ? ?",
    "JSON.ARRINSERT j $.a ? ?",
    "JSON.ARRPOP j $.a ?",
    "JSON.ARRTRIM j $.a ? ?",
    "JSON.NUMINCRBY j $.a[*] ?",
    "JSON.NUMMULTBY j $.a[?] ?",
    "JSON.NUMPOWBY j $.a[?] 2",
    "JSON.TOGGLE j $.t",
    r#"JSON.STRAPPEND j $.s "\"?\"""#,
];
const ON_GROUPS: &[&str] =
    &["XREADGROUP GROUP g c COUNT ? STREAMS x >", "XACK x g ?", "XACKDEL x g IDS 1 ?", "XAUTOCLAIM x g d 0 0"];
const OTHERS: &[&str] = &["INCR s", "HSET l ? ?", "VREM v ?"];

/// A table, or a value of several chunks, of each type.
fn collections(len: usize) -> Session {
    let mut s = Session::new();
    let long = "x".repeat(300);
    s.shard.settings.version = crate::Version::DEFAULT;
    s.shard.settings.list_max_listpack_size = 4;
    s.shard.settings.stream_node_max_entries = 3;
    s.run(r#"JSON.SET j $ {"o":{},"a":[],"s":"text","t":true}"#);
    for word in (1..=len).map(|number| number.to_string()).chain([long]) {
        for line in [
            "HSET h ? ?",
            "SADD s m?",
            "ZADD z 1 ?",
            "ZADD z ? ?",
            "RPUSH l ? ?",
            "XADD x ? f ?",
            "APPEND b ?",
            "ARINSERT a ?",
            "PHSET p ? FIELDS 1 f ?",
            "FT.SUGADD g ? 1",
            "VADD v VALUES 2 1 ? ? EF 4",
            "JSON.ARRAPPEND j $.a ?",
            "JSON.SET j $.o.k? [?,?,?]",
        ] {
            s.run(&line.replace('?', &word));
        }
    }
    s.run("EXPIRE z 100");
    s.run("XGROUP CREATE x g 0");
    assert_eq!(s.shard.key_count(), 11);
    s
}

fn contents(s: &mut Session) -> Vec<String> {
    let keys = ["h", "s", "t", "z", "y", "l", "m", "x", "b", "a", "g", "v", "j"]
        .into_iter()
        .flat_map(|key| [format!("PTTL {key}"), format!("OBJECT ENCODING {key}")]);
    let fields = (-3..15).flat_map(|field| [format!("HGET h {field}"), format!("HPTTL h FIELDS 1 {field}")]);
    let fields = fields.chain((-3..15).flat_map(|member| ["s", "t"].map(|key| format!("SPTTL {key} MEMBERS 1 m{member}"))));
    let values = [
        "HLEN h",
        "SORT s ALPHA",
        "ZRANGE z 0 -1 WITHSCORES",
        "ZRANGE y 0 -1 WITHSCORES",
        "LRANGE l 0 -1",
        "XRANGE x - +",
        "XINFO STREAM x FULL COUNT 0",
        "LRANGE m 0 -1",
        "SORT t ALPHA",
        "GET b",
        "BITRANGEINTARRAY b 0 200",
        "DUMP p",
        "DUMP a",
        "DUMP g",
        "DUMP v",
        "JSON.GET j",
    ]
    .map(str::to_owned);
    keys.chain(fields).chain(values).map(|line| without_node_count(s.run(&line))).collect()
}

/// The number of nodes in a stream's index depends on the order in which its blocks were added.
fn without_node_count(reply: String) -> String {
    let Some((before, rest)) = reply.split_once("radix-tree-nodes :") else { return reply };
    format!("{before}{}", rest.trim_start_matches(|letter: char| letter.is_ascii_digit()))
}

#[test]
fn images_restore_the_keys_after_any_commands() {
    let lines = [WITH_IMAGES, ON_GROUPS, OTHERS].concat();
    let mut random = Random::new(1);
    let mut next_line = || {
        let line = lines[random.below(lines.len() as u64) as usize];
        line.split_inclusive('?').map(|part| part.replace('?', &(random.below(18) as i64 - 3).to_string())).collect::<String>()
    };
    for round in 0..3000 {
        let mut s = collections(1 + round % 13);
        (0..10).for_each(|_| _ = s.run(&next_line()));
        let before = contents(&mut s);
        let mut undo = Undo::default();
        let script: Vec<_> = (0..20).map(|_| next_line()).collect();
        assert!(script.iter().all(|line| run(&mut s, &mut undo, line).is_some()));
        undo.take_back(&mut s.shard);
        assert_eq!(contents(&mut s), before, "{script:?}");
        s.shard.dbs[0].check_invariants();
        if let Some(Value::Stream(stream)) = s.shard.dbs[0].value(&s.shard.hasher.key(b"x")) {
            stream.check_invariants();
        }
    }
}

#[test]
fn each_command_with_an_image_is_tried() {
    for command in crate::family::commands().filter(|command| command.spec.before_image.is_some()) {
        let name = format!("{} ", command.spec.name.to_uppercase());
        assert!(WITH_IMAGES.iter().any(|line| line.starts_with(&name)), "{name}");
    }
}
