//! Recorded replies and payloads of other servers, and what kvcore does in its own way.

mod expressions;

use crate::codec::rdb::{Compression, Reader, ValueWriter};
use crate::command::ArgsBuf;
use crate::family::testing::Session;
use crate::keyspace::ClientId;
use crate::settings::NotifyFlags;
use crate::types::Decoding;

fn rows(file: &str) -> impl Iterator<Item = Vec<&str>> {
    file.lines().filter(|line| !line.starts_with('#')).map(|line| line.split('\t').collect())
}

fn with_document(text: &str) -> Session {
    let mut s = Session::new();
    s.check(&[(&format!("JSON.SET k $ {text}"), "+OK")]);
    s.effects();
    s
}

fn bulk(text: &str) -> String {
    format!("${} {text}", text.len())
}

#[test]
fn replies_are_redis_s() {
    let mut s = Session::new();
    s.shard.settings.version = crate::Version(8, 8, 0);
    for mut words in rows(include_str!("replies.txt")) {
        let expected = words.pop().unwrap();
        if let ["HELLO", protocol] = words[..] {
            s.resp3 = protocol == "3";
            continue;
        }
        let args = ArgsBuf::from_slices(&words.iter().map(|word| word.as_bytes()).collect::<Vec<_>>());
        assert_eq!(s.run_args(args.args()).trim_end(), expected, "{words:?}");
    }
}

#[test]
fn payloads_of_redis_and_valkey_are_read() {
    for row in rows(include_str!("dumps.txt")) {
        let payload: Vec<u8> =
            (0..row[2].len()).step_by(2).map(|at| u8::from_str_radix(&row[2][at..at + 2], 16).unwrap()).collect();
        let mut s = Session::new();
        assert_eq!(s.run_args(ArgsBuf::from_slices(&[b"RESTORE", b"k", b"0", &payload]).args()), "+OK", "{row:?}");
        s.check(&[("JSON.GET k", &bulk(row[1]))]);
    }
}

#[test]
fn version_0_is_read_within_the_depth_limit() {
    let decode = |bytes: &[u8]| {
        let decoding = Decoding { settings: &Default::default(), hasher: &Default::default(), version: 0 };
        let value = super::codec::decode(&mut Reader::new(bytes), &decoding).ok()?;
        Some(format!("{:?}", value.downcast::<kvjson::Document>()?))
    };
    let mut bytes = b"\x02\x20\x02\x01\x02\x40\x80\x05\x01a\x02\x40\x40\x02\x05".to_vec();
    bytes.extend(b"\x02\x01\x02\x08\x02\x07\x02\x10\x05\x011\x02\x02\x05\x01\"\x02\x04");
    ValueWriter::new(&mut bytes, Compression::None).module_double(0.5);
    assert_eq!(decode(&bytes).as_deref(), Some(r#"{"a":[null,7,true,"\"",0.5]}"#));
    assert!((0..bytes.len()).all(|len| decode(&bytes[..len]).is_none()));
    let nested = |depth| decode(&[&b"\x02\x40\x40\x02\x01".repeat(depth)[..], b"\x02\x01"].concat()).is_some();
    assert_eq!([256, 257, 100_000].map(nested), [true, false, false]);
}

#[test]
fn several_paths_answer_in_their_order() {
    with_document(r#"{"a":1,"b":[]}"#).check(&[
        ("JSON.GET k b .a", &bulk(r#"{"b":[],".a":1}"#)),
        ("JSON.GET k INDENT - NEWLINE / SPACE _ $.b c", &bulk(r#"{/-"$.b":_[/--[]/-],/-"c":_[]/}"#)),
    ]);
}

#[test]
fn floats_come_back_as_they_were_set() {
    let text = "[[300.25],[0.10000000149011612],0.9999999999999999]";
    with_document(text).check(&[("JSON.GET k", &bulk(text))]);
}

#[test]
fn a_command_that_fails_for_one_match_changes_none() {
    let text = "[[1],[],[9223372036854775807],[1]]";
    let mut s = with_document(text);
    s.check(&[
        ("JSON.ARRINSERT k $[*] 1 0", "-ERR index out of bounds"),
        ("JSON.NUMINCRBY k $..* 1", "-ERR numeric overflow"),
        ("JSON.MSET k $[0] 0 k $[9] 0", "-ERR array index out of range"),
        ("JSON.GET k", &bulk(text)),
    ]);
    assert!(s.effects().is_empty());
}

#[test]
fn matches_may_repeat_or_lie_inside_each_other() {
    with_document("[1,[2,[3]],4]").check(&[
        ("JSON.NUMINCRBY k $[0,0] 1", "$5 [2,3]"),
        ("JSON.DEL k $[0,0]", ":1"),
        ("JSON.ARRPOP k $[0,0,0]", "*3 $3 [3] $1 2 $-1"),
        ("JSON.SET k $[0,0] [[5]]", "+OK"),
        ("JSON.CLEAR k $..*", ":4"),
        ("JSON.GET k", "$6 [[],0]"),
    ]);
}

#[test]
fn an_event_has_the_name_of_its_command() {
    for example in super::JSON.examples.modify.iter().filter(|example| !example.ends_with("NX")) {
        let mut s = with_document(r#"{"a":[1,2],"b":[30],"n":3,"o":{"s":"","t":true}}"#);
        s.shard.settings.notify = NotifyFlags(!0);
        s.run(&example.replace(" key", " k").replace(" n", " 1").replace(" v", " 1"));
        let (name, events) = (example.split(' ').next().unwrap().to_lowercase().replace("forget", "del"), s.shard.take_events());
        assert!(!events.is_empty() && events.iter().all(|event| event.name == name), "{example}");
    }
}

#[test]
fn a_pop_is_replicated_without_its_format() {
    let mut s = with_document("[1,2]");
    s.resp3 = true;
    s.check(&[("JSON.ARRPOP k FORMAT EXPAND $", "*1 :2"), ("JSON.ARRPOP k FORMAT EXPAND $.a", "*0")]);
    assert!(matches!(&s.effects()[..], [effect] if effect.ends_with("JSON.ARRPOP k $ -1")));
}

#[test]
fn no_write_of_a_client_exceeds_the_depth() {
    for (command, room) in
        [("SET k $.a", 126), ("SET k $.b", 126), ("MSET k $.a", 126), ("MERGE k $.a", 126), ("ARRAPPEND k $.a", 125)]
    {
        let run = |depth: usize, client| {
            let mut s = with_document(r#"{"a":[]}"#);
            s.client = client;
            s.run(&format!("JSON.{command} {}{}", "[".repeat(depth), "]".repeat(depth)))
        };
        assert_eq!(run(room + 1, ClientId(1)), "-ERR recursion limit exceeded");
        assert!(!run(room, ClientId(1)).starts_with('-') && !run(room + 2, ClientId::PRIMARY).starts_with('-'));
    }
}

#[test]
fn matches_multiply_neither_a_document_nor_a_reply_without_limit() {
    let (mut s, long) = (with_document(&format!("[{}0]", r#"[""],"#.repeat(11_000))), "x".repeat(100_000));
    for command in ["SET k $[*]", "MSET k $[*]", "MERGE k $[*]", "ARRAPPEND k $[*]", "STRAPPEND k $[*][0]"] {
        assert_eq!(s.run(&format!(r#"JSON.{command} "\"{long}\"""#)), "-ERR the document would exceed the size limit");
    }
    assert_eq!(s.run(&format!("JSON.GET k INDENT {long}")), "-ERR the reply would be too many times as long as the document");
    assert_eq!(s.run(&format!("JSON.GET k{}", " $".repeat(5000))), "-ERR the path visits the document's values too many times");
    s.reply_max = 1000;
    s.check(&[("JSON.GET k", "(overflows)"), ("JSON.MGET k k $", "(overflows)")]);
}

#[test]
fn a_large_part_of_a_document_is_freed_in_slices() {
    for removal in ["JSON.DEL k $[0]", "JSON.CLEAR k", "JSON.ARRTRIM k $[0] 0 0", "JSON.SET k $ 1"] {
        let mut s = with_document(&format!("[[{}0],0]", "[1000],".repeat(10_000)));
        s.run(removal);
        s.shard.trash.free_some(100);
        assert!(!s.shard.trash.is_empty(), "{removal}");
    }
}
