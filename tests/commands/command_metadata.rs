//! COMMAND and its subcommands agree with Redis 7.0, 7.4 and 8.8, field by field, if kvcore reports the same version.
//!
//! Summaries, complexities and the sentences of histories and deprecations are kvcore's own and are not compared. Options of later
//! servers exist in every version, so kvcore may document more than the reference.

use crate::harness::{Client, Exceptions, Later, Program, Server, Value, words};
use std::collections::BTreeSet;
use std::fmt::Write as _;

struct Pair {
    redis: Client,
    kvcore: Client,
    _servers: [Server; 2],
}

impl Pair {
    fn start(reference: Program) -> Pair {
        let redis = Server::start(reference, &[]);
        let kvcore = Server::kvcore(1, &["--redis-version", &redis.info("redis_version")]);
        Pair { redis: redis.client3(), kvcore: kvcore.client3(), _servers: [redis, kvcore] }
    }

    /// Lower-case names, with subcommands, of all commands of each.
    fn names(&mut self) -> [BTreeSet<String>; 2] {
        [&mut self.redis, &mut self.kvcore].map(|client| {
            let reply = client.run("COMMAND LIST");
            reply.items().iter().map(|name| name.text().to_lowercase()).collect()
        })
    }

    fn in_both(&mut self) -> Vec<String> {
        let [redis, kvcore] = self.names();
        redis.intersection(&kvcore).cloned().collect()
    }

    fn run(&mut self, line: &str) -> (Value, Value) {
        (self.redis.run(line), self.kvcore.run(line))
    }
}

/// The tests beside one reference. The lists have the differences that are meant: commands that are absent, and differences of
/// COMMAND INFO and of COMMAND DOCS.
macro_rules! beside {
    ($name:ident, $reference:expr, $absent:expr, $in_info:expr, $in_docs:expr) => {
        mod $name {
            use super::*;

            #[test]
            fn commands() {
                no_command_is_missing(&mut Pair::start($reference), $absent);
            }

            #[test]
            fn info() {
                command_info_agrees(&mut Pair::start($reference), $in_info);
                command_info_spells_resp2_and_strangers_alike(&mut Pair::start($reference));
            }

            #[test]
            fn docs() {
                command_docs_agree(&mut Pair::start($reference), $in_docs);
            }

            #[test]
            fn list() {
                command_list_filters_agree(&mut Pair::start($reference));
            }

            #[test]
            fn keys() {
                keys_of_commands_agree(&mut Pair::start($reference));
            }
        }
    };
}

/// BGSAVE takes CANCEL, and CLUSTER REPLICATE takes NO ONE.
const OF_VALKEY: &[&str] = &["bgsave: arguments*", "cluster|replicate: arguments*"];

// ZRANK takes WITHSCORE, and MOVE takes REPLACE.
const INFO_OF_7_0: &[&str] = &["move: arity*", "zrank: arity*", "zrevrank: arity*", "cluster|replicate: arity*"];

beside!(beside_7_0, Program::Redis, &[], INFO_OF_7_0, OF_VALKEY);
beside!(beside_7_4, Program::Later(Later::Redis74), &[], INFO_OF_7_4, OF_VALKEY);
beside!(beside_8_8, Program::Later(Later::Redis88), &[], INFO_OF_8_8, DOCS_OF_8_8);

/// Fields get times also above maxmemory.
const INFO_OF_7_4: &[&str] = &[
    "move: arity*",
    "cluster|replicate: arity*",
    "hexpire: flags*",
    "hexpireat: flags*",
    "hpexpire: flags*",
    "hpexpireat: flags*",
];
/// HGETEX lacks a note. CLUSTER SYNCSLOTS is a protocol between nodes, and each make has its own.
const INFO_OF_8_8: &[&str] = &[
    "cluster|replicate: arity*",
    "cluster|syncslots: arity*",
    "hgetex: key specs*",
    "move: arity*",
    // Redis names these in capitals, has them in no category, and lets the reading ones ask for write access.
    "vector sets: name*",
    "vector sets: ACL categories*",
    "vector sets: key specs*",
];
const DOCS_OF_8_8: &[&str] = &[
    OF_VALKEY[0],
    OF_VALKEY[1],
    "cluster|syncslots: *",
    "trimslots: arguments*",
    // Valkey had it first.
    "cluster|slot-stats: since*",
    // STATUS needs ID or ALL.
    "cluster|migration: arguments*",
    // There is no field `io-thread`.
    "client|list: history*",
    // A digest is hexadecimal, which Redis calls an integer.
    "set: arguments*",
    "delex: arguments*",
    "vector sets: module*",
    "vector sets: arguments*",
];

fn is_of_vector_sets(name: &str) -> bool {
    name.starts_with('v')
}

#[track_caller]
fn fail_if_any(differences: &[String], meant: &[&'static str]) {
    let meant = Exceptions::new(meant);
    let grouped = |text: &String| match text.split_once(':') {
        Some((name, rest)) if is_of_vector_sets(name) => format!("vector sets:{rest}"),
        _ => text.clone(),
    };
    let differences: Vec<_> = differences.iter().filter(|text| !meant.excuse(&grouped(text))).collect();
    let mut report = format!("{} differences\n", differences.len());
    for difference in &differences {
        let _ = writeln!(report, "{difference}");
    }
    assert!(differences.is_empty(), "{report}");
}

fn no_command_is_missing(pair: &mut Pair, absent: &[&'static str]) {
    let [redis, kvcore] = pair.names();
    let missing: Vec<_> = redis.difference(&kvcore).cloned().collect();
    fail_if_any(&missing, absent);
    let (_, count) = pair.run("COMMAND COUNT");
    let top_level = kvcore.iter().filter(|name| !name.contains('|')).count();
    assert_eq!(count, Value::Integer(top_level as i64), "COMMAND COUNT against COMMAND LIST");
}

const INFO_FIELDS: &[&str] =
    &["name", "arity", "flags", "first key", "last key", "step", "ACL categories", "tips", "key specs", "subcommands"];

fn command_info_agrees(pair: &mut Pair, meant: &[&'static str]) {
    let mut differences = Vec::new();
    for name in pair.in_both() {
        let (redis, kvcore) = pair.run(&format!("COMMAND INFO {name}"));
        let (redis, kvcore) = (redis.items().remove(0).items(), kvcore.items().remove(0).items());
        if redis.len() != kvcore.len() {
            differences.push(format!("{name}: {} fields, kvcore {}", redis.len(), kvcore.len()));
        }
        for ((field, redis), kvcore) in INFO_FIELDS.iter().zip(redis).zip(kvcore) {
            // Subcommands are compared under their own names.
            let same = *field == "subcommands"
                || (*field != "key specs" && redis.clone().sorted() == kvcore.clone().sorted())
                || redis == kvcore;
            if !same {
                differences.push(format!("{name}: {field}\n    redis  {redis}\n    kvcore {kvcore}"));
            }
        }
    }
    fail_if_any(&differences, meant);
}

fn command_info_spells_resp2_and_strangers_alike(pair: &mut Pair) {
    pair.redis.run("HELLO 2");
    pair.kvcore.run("HELLO 2");
    for line in [
        "COMMAND INFO get",
        "COMMAND INFO GET nosuch set",
        "COMMAND INFO object|encoding",
        "COMMAND INFO nosuch|sub",
        "COMMAND DOCS nosuch",
    ] {
        let (redis, kvcore) = pair.run(line);
        assert_eq!(redis, kvcore, "{line}");
    }
}

/// Whether `ours` has all items of `theirs` in their order, and beside them only items that `may_add` allows.
fn has_all(ours: &[Value], theirs: &[Value], fits: fn(&Value, &Value) -> bool, may_add: impl Fn(&Value) -> bool) -> bool {
    let mut wanted = theirs.iter().peekable();
    ours.iter().all(|item| wanted.next_if(|wanted| fits(item, wanted)).is_some() || may_add(item)) && wanted.next().is_none()
}

/// The fields in which the documentation of a command, or of an argument, lacks or contradicts that of the reference.
fn differing_fields(ours: &Value, theirs: &Value) -> Vec<String> {
    let is_choice = theirs.field("type") == Some(Value::bulk("oneof"));
    let is_optional = |arg: &Value| arg.field("flags").is_some_and(|flags| flags.to_string().contains("optional"));
    let agrees = |name: &String| {
        let (ours, theirs) = (ours.field(name), theirs.field(name));
        let items = |list: &Option<Value>| list.as_ref().map(Value::items).unwrap_or_default();
        match name.as_str() {
            "summary" | "complexity" | "subcommands" => true,
            "replaced_by" => ours.is_some() == theirs.is_some(),
            "history" => has_all(&items(&ours), &items(&theirs), |a, b| a.items()[0] == b.items()[0], |_| true),
            "arguments" => {
                let fits = |a: &Value, b: &Value| differing_fields(a, b).is_empty();
                has_all(&items(&ours), &items(&theirs), fits, |arg| is_choice || is_optional(arg))
            }
            // The reference does not date every option.
            "since" => theirs.is_none() || ours == theirs,
            _ => ours == theirs,
        }
    };
    let names: BTreeSet<String> = [ours, theirs].into_iter().flat_map(Value::pairs).map(|(name, _)| name.text()).collect();
    names.into_iter().filter(|name| !agrees(name)).collect()
}

fn command_docs_agree(pair: &mut Pair, meant: &[&'static str]) {
    let mut differences = Vec::new();
    for name in pair.in_both() {
        let (redis, kvcore) = pair.run(&format!("COMMAND DOCS {name}"));
        let [redis, kvcore] = [redis, kvcore].map(|reply| reply.pairs().remove(0).1);
        for field in differing_fields(&kvcore, &redis) {
            let [redis, kvcore] = [&redis, &kvcore].map(|docs| docs.field(&field).unwrap_or(Value::Null));
            differences.push(format!("{name}: {field}\n    redis  {redis}\n    kvcore {kvcore}"));
        }
    }
    fail_if_any(&differences, meant);
}

fn command_list_filters_agree(pair: &mut Pair) {
    let common: BTreeSet<_> = pair.in_both().into_iter().filter(|name| !is_of_vector_sets(name)).collect();
    let names = |reply: &Value| -> BTreeSet<String> {
        reply.items().iter().map(|name| name.text()).filter(|name| common.contains(name)).collect()
    };
    let categories = "keyspace read write set sortedset list hash string array bitmap hyperloglog geo pubsub admin fast slow blocking dangerous connection transaction";
    let mut filters: Vec<String> = categories.split(' ').map(|category| format!("ACLCAT {category}")).collect();
    filters.extend(["PATTERN *", "PATTERN z*", "PATTERN client|*", "PATTERN [bg]*", "MODULE nosuch"].map(String::from));
    for filter in filters {
        let (redis, kvcore) = pair.run(&format!("COMMAND LIST FILTERBY {filter}"));
        assert_eq!(redis.is_error(), kvcore.is_error(), "{filter}: redis {redis}, kvcore {kvcore}");
        let (redis, kvcore) = (names(&redis), names(&kvcore));
        let differ: Vec<_> = redis.symmetric_difference(&kvcore).collect();
        assert!(differ.is_empty(), "FILTERBY {filter}: only one has {differ:?}");
    }
    for line in [
        "COMMAND LIST FILTERBY ACLCAT nosuch",
        "COMMAND LIST FILTERBY",
        "COMMAND LIST FILTERBY color red",
        "COMMAND COUNT 1",
        "COMMAND NOSUCH",
    ] {
        let (redis, kvcore) = pair.run(line);
        assert_eq!(redis, kvcore, "{line}");
    }
}

/// Commands whose keys COMMAND GETKEYS and GETKEYSANDFLAGS must find as Redis does.
const KEYS_OF: &str = "
GET k
SET k v
SET k v GET EX 5
SET k v XX
MSET a 1 b 2 c 3
MSET a 1 b
MGET a b c
DEL a b
RENAME a b
COPY a b DB 3
EXISTS a
OBJECT ENCODING k
OBJECT HELP
MEMORY USAGE k
DEBUG OBJECT k
LMPOP 2 a b LEFT
LMPOP 0 a LEFT
LMPOP x a LEFT
BLMPOP 0 2 a b LEFT COUNT 1
BLPOP a b 0
BLMOVE a b LEFT RIGHT 0
BRPOPLPUSH a b 0
SINTERCARD 2 a b LIMIT 1
SINTERSTORE d a b
ZUNIONSTORE d 2 a b WEIGHTS 1 2
ZUNIONSTORE d 3 a b
ZINTER 2 a b
ZINTERCARD 1 a
ZMPOP 1 a MIN
BZMPOP 0 2 a b MAX
BZPOPMIN a b 0
ZRANGESTORE d s 0 1
ZDIFFSTORE d 2 a b
SORT k
SORT k BY w* GET o* STORE d
SORT k STORE d STORE e
SORT_RO k BY w*
GEORADIUS k 1 2 3 m STORE d
GEORADIUS k 1 2 3 m STOREDIST d
GEORADIUS k 1 2 3 m STORE d STORE e
GEORADIUS k 1 2 3 m STOREDIST d STORE e COUNT 1
GEORADIUSBYMEMBER k m 3 km STORE d STORE e
SORT k STORE d STORE e
GEORADIUS k 1 2 3 m
GEORADIUSBYMEMBER k m 3 km STORE d
GEOSEARCHSTORE d s FROMMEMBER m BYRADIUS 1 m
BITOP AND d a b
BITFIELD k GET u8 0
BITFIELD k SET u8 0 1
PFCOUNT a b
PFMERGE d a b
WATCH a b
SMOVE a b m
LCS a b
XADD k * a b
XREAD STREAMS a b 0 0
XREAD COUNT 1 BLOCK 0 STREAMS a b c 0 0 0
XREAD COUNT 1 STREAMS a b 0
XREADGROUP GROUP streams b STREAMS k >
XREADGROUP GROUP streams streams STREAMS k >
XREADGROUP GROUP g c NOACK COUNT 1 STREAMS a b > >
XGROUP CREATE k g $
XINFO STREAM k
PING
CONFIG GET x
NOSUCH a
GET
GET a b
SUBSCRIBE c
SPUBLISH c m
SSUBSCRIBE c d
RESTORE k 0 v
DUMP k
EXPIRE k 1
SCAN 0
COMMAND COUNT
DBSIZE
MIGRATE h 1 k 0 1
MIGRATE h 1 \"\" 0 1 KEYS a b
EVAL s 2 a b c
EVAL s 0
FCALL_RO f 1 a
";

fn keys_of_commands_agree(pair: &mut Pair) {
    let mut differences = Vec::new();
    for line in KEYS_OF.lines().filter(|line| !line.is_empty()) {
        for subcommand in ["GETKEYS", "GETKEYSANDFLAGS"] {
            let mut args = vec![b"COMMAND".to_vec(), subcommand.as_bytes().to_vec()];
            args.extend(words(line));
            let (redis, kvcore) = (pair.redis.command(&args), pair.kvcore.command(&args));
            if redis != kvcore {
                differences.push(format!("COMMAND {subcommand} {line}\n    redis  {redis}\n    kvcore {kvcore}"));
            }
        }
    }
    fail_if_any(&differences, &[]);
}
