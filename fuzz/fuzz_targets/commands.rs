//! Any lines of FT.* commands, HSET and the commands of the extension types, on two shards with indexes: no panic, one reply each.
//!
//! Lines are quoted as for redis-cli. The recorded replies beside the unit tests make good seeds.
//! `cargo +nightly fuzz run commands`
#![no_main]

#[allow(dead_code)]
#[path = "../../crates/kvsearch/src/testing.rs"]
mod testing;

use kvsearch::*;
use kvshard::command::{ArgsBuf, key_uses};
use kvshard::types::TYPES;
use libfuzzer_sys::fuzz_target;

const SETUP: &str = r#"FT.CREATE i LANGUAGE_FIELD la SCHEMA t TEXT SORTABLE p TEXT PHONETIC dm:en g TAG INDEXMISSING n NUMERIC l GEO s GEOSHAPE v VECTOR HNSW 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2
FT.CREATE j ON JSON SCHEMA $..t AS t TEXT $.a[*] AS n NUMERIC
HSET a t 'Foo the running bär' p john g A,b n 1.5 l 1,1 v aaaa s 'POLYGON((0 0,0 2,2 2,0 0))'
HSET b t 'bar run foo' g a n -2 v aaab
JSON.SET d $ '{"t":"foo","a":[1,2.5],"o":{"t":["é"],"b":true}}'"#;

/// Whether the tests' node can run the command: it knows no transactions across shards.
fn is_runnable(line: &ArgsBuf) -> bool {
    let args = line.args();
    let hset = kvshard::family::commands().filter(|command| command.spec.name == "hset");
    let mut on_keys = TYPES.iter().flat_map(|kind| kind.commands.iter().copied()).chain(hset);
    let mut keys = Vec::new();
    commands().any(|command| args.is(0, command.spec.name))
        || on_keys.find(|command| args.is(0, command.spec.name)).is_some_and(|command| {
            command.spec.arity_matches(args.len()) && key_uses(&command.spec, args, &mut keys).is_ok() && keys.len() == 1
        })
}

fuzz_target!(|data: &[u8]| {
    let mut node = testing::Node::new(2);
    node.resp3 = data.len() % 2 == 1;
    let setup = if data.starts_with(b"FT.") { SETUP } else { "" };
    for line in setup.lines().map(str::as_bytes).chain(data.split(|&byte| byte == b'\n')) {
        let words = kvshard::words::split(line).unwrap_or_default();
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        if !words.is_empty() && is_runnable(&ArgsBuf::from_slices(&words)) {
            node.call(&words);
        }
    }
});
