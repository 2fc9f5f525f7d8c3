//! A request for each command on data, made from COMMAND DOCS, with the kinds of values on which it succeeds.
//!
//! In a line, `@` is the example's key, `@2` a second value of its kind and `@3` a missing key. `#` is an element's number.

use crate::harness::following::ONE;
use crate::harness::{Client, Server, Value, words};
use std::collections::BTreeSet;

pub(super) const VERSION: [&str; 2] = ["--redis-version", "8.8.0"];
/// Elements of a value, unless a test needs large ones.
pub(super) const FEW: usize = 4;
/// Their commands have no values.
const OTHER_GROUPS: [&str; 6] = ["cluster", "connection", "pubsub", "scripting", "server", "transactions"];

pub(super) struct Kind {
    pub name: &'static str,
    /// Lines that make the value, and that add an element to it.
    pub create: &'static str,
    pub add: &'static str,
}

const fn kind(name: &'static str, create: &'static str, add: &'static str) -> Kind {
    Kind { name, create, add }
}

static KINDS: &[Kind] = &[
    kind("number", "SET @ 1", ""),
    kind("text", "", "APPEND @ thirty-two-bytes-or-a-few-more-#"),
    kind("hyperloglog", "", "PFADD @ #"),
    kind("roaring", "BITCONVERT @", "SETBIT @ #00000 1"),
    kind("list", "", "RPUSH @ #"),
    kind("set", "", "SADD @ # m#"),
    kind("timed set", "", "SADDEX @ PXAT 4000000000000 MEMBERS 1 #"),
    kind("hash", "", "HSET @ # #"),
    kind("timed hash", "", "HSETEX @ PXAT 4000000000000 FIELDS 1 # #"),
    kind("sorted set", "", "ZADD @ # #"),
    kind("stream", "XGROUP CREATE @ 1 0 MKSTREAM", "XADD @ #-0 f v"),
    kind("json", r#"JSON.SET @ $ {"a":[],"n":1,"s":"t","b":true}"#, "JSON.ARRAPPEND @ $.a #"),
    kind("array", "", "ARSET @ # #"),
    kind("bloom", "BF.RESERVE @ 0.001 20000", "BF.ADD @ #"),
    kind("cuckoo", "CF.RESERVE @ 40000", "CF.ADD @ #"),
    kind("count-min", "CMS.INITBYDIM @ 5000 2", "CMS.INCRBY @ # 1"),
    kind("top-k", "TOPK.RESERVE @ 8 2000 2 0.9", "TOPK.ADD @ #"),
    kind("t-digest", "TDIGEST.CREATE @", "TDIGEST.ADD @ #"),
    kind("vector set", "", "VADD @ VALUES 2 1 # # M 4 EF 8"),
    kind("path hash", "", "PHSET @ # FIELDS 1 1 #"),
    kind("suggestions", "", "FT.SUGADD @ # 1"),
    kind("series", "TS.CREATE @ DUPLICATE_POLICY LAST LABELS of @", "TS.ADD @ # #"),
    kind(
        "series with a rule",
        "TS.CREATE @ DUPLICATE_POLICY LAST; TS.CREATE @d; TS.CREATERULE @ @d AGGREGATION sum 5000",
        "TS.ADD @ # #",
    ),
    kind(
        "series with an ended rule",
        "TS.CREATE @ DUPLICATE_POLICY LAST; TS.CREATE @d; TS.CREATERULE @ @d AGGREGATION sum 5000; DEL @d",
        "TS.ADD @ # #",
    ),
];
/// For a command that succeeds on none of these.
static OTHER_KINDS: &[Kind] = &[
    kind("missing", "", ""),
    kind(
        "index",
        "FT.CREATE @ PREFIX 1 @: SCHEMA t TEXT g TAG v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2; FT.ALIASADD @a @",
        "HSET @:# t word g tag v aaaa",
    ),
];

/// Requests whose required arguments do not follow from their types, or do not make the command work.
const LINES: &[&str] = &[
    "BF.RESERVE @ 0.01 100",
    "CF.RESERVE @ 100",
    "CMS.INITBYPROB @ 0.1 0.1",
    "FT._ALTERIFNX @ SCHEMA ADD n NUMERIC",
    "FT.ALIASADD @b @",
    "FT._ALIASADDIFNX @b @",
    "FT.ALIASDEL @a",
    "FT.ALIASUPDATE @b @",
    "FT.DEL @ @:1",
    "FT.ALTER @ SCHEMA ADD n NUMERIC",
    "FT.CREATE @ PREFIX 1 @: SCHEMA t TEXT",
    "FT._CREATEIFNX @ PREFIX 1 @: SCHEMA t TEXT",
    r#"FT.HYBRID @ SEARCH word VSIM "\x40v" $v PARAMS 2 v aaaa"#,
    "FT.SEARCH @ word",
    "FT.TAGVALS @ g",
    "HEXPIREAT @ 4000000000 FIELDS 1 1",
    "JSON.ARRAPPEND @ $.a 1",
    "JSON.ARRINSERT @ $.a 1 1",
    "JSON.ARRPOP @ $.a",
    "JSON.ARRTRIM @ $.a 1 -1",
    "JSON.NUMINCRBY @ $.n 1",
    "JSON.SET @ $.n 2",
    r#"JSON.STRAPPEND @ $.s "\"u\"""#,
    "JSON.TOGGLE @ $.b",
    "LTRIM @ 1 -1",
    "PFDEBUG TODENSE @",
    "PHPATHSCAN @ 0",
    r#"RESTORE @ 0 "\x00\xc0\x01\x0a\x00\x26\x78\xe7\xb6\xd1\x01\x11\xfc" REPLACE"#,
    "SEXPIREAT @ 4000000000 MEMBERS 1 1",
    "TDIGEST.TRIMMED_MEAN @ 0.1 0.9",
    "TS.ADD @ 1200 1",
    "TS.CREATERULE @ @2 AGGREGATION avg 10",
    "TS.DECRBY @ 1 TIMESTAMP 1200",
    "TS.DELETERULE @ @d",
    "TS.INCRBY @ 1 TIMESTAMP 1200",
    "TS.MGET FILTER of=@",
    "TS.MRANGE - + FILTER of=@",
    "TS.MREVRANGE - + FILTER of=@",
    "TS.QUERYINDEX of=@",
    "TS.READ @ - BLOCK 0 1",
    "VADD @ VALUES 2 2 1 new M 4 EF 8",
    "VRANGE @ - +",
    "XADD @ 5000-* f v",
    "XCFGSET @ IDMP-MAXSIZE 10",
    "XGROUP CREATE @ other 0",
    "XREAD BLOCK 0 STREAMS @ 0",
    "XREADGROUP GROUP 1 1 COUNT 1 BLOCK 0 STREAMS @ >",
    "XSETID @ 5000",
    "ZLEXCOUNT @ - +",
    "ZRANGEBYLEX @ - +",
    "ZREMRANGEBYLEX @ [1 [1",
    "ZREVRANGEBYLEX @ + -",
];
/// These continue another command, on its connection or with its reply.
const SEQUELS: [&str; 5] = ["bf.loadchunk", "cf.loadchunk", "ft.cursor", "himport|set", "restore-asking"];

#[derive(Clone)]
pub(super) struct Example {
    pub name: String,
    pub line: String,
    pub kind: &'static Kind,
    /// With the tips, from COMMAND INFO.
    pub flags: BTreeSet<String>,
    pub has_keys: bool,
    /// What `@` stands for.
    pub key: String,
}

impl Example {
    pub(super) fn has(&self, flag: &str) -> bool {
        self.flags.contains(flag)
    }

    pub(super) fn keys(&self) -> [String; 4] {
        ["", "2", "3", "d"].map(|suffix| format!("{}{suffix}", self.key))
    }

    pub(super) fn request(&self) -> Vec<Vec<u8>> {
        words(&self.line.replace('@', &self.key))
    }

    /// The requests that make the example's values, with so many elements.
    pub(super) fn setup(&self, elements: usize) -> Vec<Vec<Vec<u8>>> {
        let keys = self.keys();
        let used = &keys[..1 + usize::from(self.line.contains("@2"))];
        let create =
            used.iter().flat_map(|key| self.kind.create.split_terminator("; ").map(|line| words(&line.replace('@', key))));
        create.chain(used.iter().flat_map(|key| self.elements(key, elements))).collect()
    }

    pub(super) fn elements(&self, key: &str, count: usize) -> Vec<Vec<Vec<u8>>> {
        let line = self.kind.add.replace('@', key);
        (1..=count).filter(|_| !line.is_empty()).map(|number| words(&line.replace('#', &number.to_string()))).collect()
    }
}

impl std::fmt::Display for Example {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{} ({})", self.line, self.kind.name)
    }
}

pub(super) fn set_up(client: &mut Client, examples: &[Example], elements: usize) {
    for example in examples {
        let error = client.pipeline(&example.setup(elements)).into_iter().find(Value::is_error);
        assert_eq!(error, None, "{example}");
    }
}

/// Each example has keys of its own, which begin with `prefix`. Fails if a command has no example.
pub(super) fn examples(prefix: &str) -> Vec<Example> {
    let server = Server::following(ONE, &VERSION);
    let mut client = server.client3();
    let mut docs = client.run("COMMAND DOCS").pairs();
    docs.sort_by_key(|(name, _)| name.text());
    let mut found = Vec::new();
    let mut lacking = Vec::new();
    let mut tried = 0;
    for (name, doc) in docs {
        for (name, doc) in doc.field("subcommands").map_or(vec![(name, doc)], |subcommands| subcommands.pairs()) {
            let name = name.text();
            let info = client.command(&["COMMAND", "INFO", &name]).items()[0].items();
            let flags: BTreeSet<_> = [&info[2], &info[7]].into_iter().flat_map(Value::items).map(|flag| flag.text()).collect();
            let is_on_data = ["readonly", "write"].iter().any(|flag| flags.contains(*flag));
            let is_for_clients = !name.starts_with('_') && name != "migrate" && !SEQUELS.contains(&&*name);
            if !is_on_data || !is_for_clients || OTHER_GROUPS.contains(&&*doc.field("group").expect("a group").text()) {
                continue;
            }
            let line = line_of(&name, &doc);
            let has_keys = !info[8].items().is_empty();
            let before = found.len();
            let mut errors = BTreeSet::new();
            for (at, kind) in KINDS.iter().chain(OTHER_KINDS).enumerate() {
                if found.len() > before && (at >= KINDS.len() || !has_keys) {
                    break;
                }
                tried += 1;
                let key = format!("{prefix}{tried}:");
                let example = Example { name: name.clone(), line: line.clone(), kind, flags: flags.clone(), has_keys, key };
                set_up(&mut client, std::slice::from_ref(&example), FEW);
                let mut reply = client.pipeline(&[words("MULTI"), example.request(), words("EXEC")]).remove(2);
                if let Value::Array(replies) = reply {
                    reply = replies[0].clone();
                }
                if reply.is_error() { _ = errors.insert(reply.text()) } else { found.push(example) }
            }
            client.run("FLUSHALL");
            lacking.extend((found.len() == before).then(|| format!("{line}: {errors:?}")));
        }
    }
    assert!(lacking.is_empty(), "add these to LINES, or their values to KINDS:\n{}", lacking.join("\n"));
    found
}

fn line_of(name: &str, doc: &Value) -> String {
    let mut line = name.to_uppercase().replace('|', " ");
    if let Some(given) = LINES.iter().find(|given| format!("{given} ").starts_with(&format!("{line} "))) {
        return (*given).to_owned();
    }
    for argument in doc.field("arguments").iter().flat_map(Value::items) {
        append(&argument, &mut line);
    }
    line
}

/// Appends a value for an argument, unless that is optional.
fn append(argument: &Value, line: &mut String) {
    if argument.field("flags").is_some_and(|flags| flags.items().iter().any(|flag| flag.text() == "optional")) {
        return;
    }
    if let Some(token) = argument.field("token") {
        *line += &format!(" {}", token.text());
    }
    let name = argument.field("name").expect("a name").text();
    let parts = argument.field("arguments").map(|parts| parts.items()).unwrap_or_default();
    match &*argument.field("type").expect("a type").text() {
        "pure-token" => {}
        "oneof" => append(&parts[0], line),
        "block" => {
            for part in &parts {
                append(part, line);
            }
        }
        "key" if name.starts_with("dest") || name == "newkey" => *line += " @3",
        "key" if line.split(' ').any(|word| word == "@") => *line += " @2",
        "key" => *line += " @",
        _ if name == "timeout" => *line += " 0",
        "unix-time" => *line += " 4000000000000",
        "integer" if name.ends_with("seconds") => *line += " 100000",
        _ if name == "index" && line.starts_with("FT.") => *line += " @",
        _ if name == "path" && line.starts_with("JSON.") => *line += " $",
        _ => *line += " 1",
    }
}
