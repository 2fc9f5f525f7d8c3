//! Damaged values of every extension type: RESTORE refuses them, or all commands work on them and their DUMP is restored.
//!
//! The first byte chooses the type, and the second how far its example grows. Edits of the example's DUMP follow: two bytes of
//! position, four bits each for the number of bytes to remove and to insert, and the latter.
//! `cargo +nightly fuzz run types`
#![no_main]

use kvshard::codec::SKIPS_CHECKSUMS;
use kvshard::command::ArgsBuf;
use kvshard::keyspace::{ClientId, KeyHasher};
use kvshard::types::TYPES;
use kvshard::{Request, Settings, Shard};
use libfuzzer_sys::fuzz_target;
use std::sync::atomic::Ordering;

fn run(shard: &mut Shard, words: &[&[u8]]) -> Vec<u8> {
    let named = |name: &[u8]| kvshard::family::commands().find(|command| command.spec.name.as_bytes().eq_ignore_ascii_case(name));
    let (args, mut reply) = (ArgsBuf::from_slices(words), Vec::new());
    let request = Request {
        command: named(&words[..2].join(&b'|')).or_else(|| named(words[0])).expect("a command"),
        args: args.args(),
        db: 0,
        now: 1,
        client: ClientId(1),
        resp3: false,
        may_block: false,
        no_touch: false,
        imports: false,
        reads_all_keys: true,
        caches: None,
        known_links: kvshard::keyspace::links::KnownLinks::All,
        first_key: None,
        prefetched: &[],
        reply_max: usize::MAX,
        may_share: false,
    };
    let _outcome = shard.execute(request, &mut reply);
    reply
}

fn run_example(shard: &mut Shard, line: &str, number: usize) {
    let number = number.to_string();
    let words = line.split(' ').map(|word| if matches!(word, "n" | "v" | "i" | "far") { &number } else { word }.as_bytes());
    run(shard, &words.collect::<Vec<_>>());
}

fn dump(shard: &mut Shard) -> Option<Vec<u8>> {
    let reply = run(shard, &[b"DUMP", b"key"]);
    Some(reply.splitn(2, |&byte| byte == b'\n').nth(1)?.strip_suffix(b"\r\n")?.to_vec())
}

fuzz_target!(|data: &[u8]| {
    let [kind, growth, edits @ ..] = data else { return };
    SKIPS_CHECKSUMS.store(true, Ordering::Relaxed);
    let examples = &TYPES[usize::from(*kind) % TYPES.len()].examples;
    let shard = &mut Shard::new(KeyHasher::new([1, 2, 3, 4], 1), 1, Settings::default(), 1);
    let building = examples.build.iter().chain(std::iter::repeat_n(&examples.grow, usize::from(growth % 16)));
    building.zip(1..).for_each(|(line, number)| run_example(shard, line, number));
    let mut payload = dump(shard).expect("the example builds a value");
    let mut edits = edits;
    while let [low, high, counts, rest @ ..] = edits {
        let position = usize::from(u16::from_le_bytes([*low, *high])) % (payload.len() + 1);
        let (inserted, rest) = rest.split_at(rest.len().min(usize::from(counts % 16)));
        payload.splice(position..payload.len().min(position + usize::from(counts / 16)), inserted.iter().copied());
        edits = rest;
    }
    if run(shard, &[b"RESTORE", b"key", b"0", &payload, b"REPLACE"]).starts_with(b"-") {
        return;
    }
    for (number, line) in [examples.read, examples.modify, examples.read].concat().iter().enumerate() {
        run_example(shard, line, (number + usize::from(*growth)) % 9);
        if let Some(payload) = examples.modify.contains(line).then(|| dump(shard)).flatten() {
            assert_eq!(run(shard, &[b"RESTORE", b"copy", b"0", &payload, b"REPLACE"]), b"+OK\r\n", "after {line}");
        }
    }
});
