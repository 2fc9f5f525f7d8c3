//! Texts, CBOR and paths: the forms that they get, and damaged ones.

use super::{count_matches, list, parsed, text};
use crate::{Document, Limits, Precision};
use proptest::prelude::*;
use proptest::sample::Index;

const TEXT: &str = r#"{"a":[1,-2.5e3,null,true,{"b":"x\n\u00e9"}],"b":{"a":[],"c":18446744073709551615},"c":"x.*"}"#;
const PATH: &str = r#"$..['a',"b"][?(@.b=~$.c && (@[0:-1:2]>=-1.5 || @..* != null) || @.b =~ "(?i)x+")][0,-1].*"#;
const QUERY: &str = r#"$..[?!(@ in [1,{"b":'x'}]) && (-@[0] + 2) * 3 % 2 >= @.length() || match(@~, $.c) || @.* anyof $.a || @ size 2].append(concat($.c, 'é'), $.b.keys(), $.a.index(-1), sum($.a[:2]) / 0)"#;
const CBOR: &[u8] = b"\xa2\x61a\x84\x38\x63\xf9\x3e\x00\xf6\xd8\x4d\x44\xff\xff\x2c\x01\x61b\xda\x00\x01\x00\x00\x42\x80\x3f";

#[test]
fn a_repeated_name_keeps_its_position_and_gets_its_last_value() {
    for count in [2, 100, 300] {
        let members = |value: &str| list(count, |at| format!("\"n{at}\":{value}"));
        assert_eq!(text(&parsed(&format!("[{{{},{}}}]", members("0"), members("[1]")))), format!("[{{{}}}]", members("[1]")));
    }
}

#[test]
fn embeddings_are_compact() {
    let single = |at: usize| (at as f32).sin() / 10.0;
    let bytes_each = |text: String, precision| {
        Document::parse_with(format!("[{text}]").as_bytes(), &Limits::CLIENT, precision).unwrap().heap_bytes() / 384
    };
    assert_eq!(bytes_each(list(384, |at| format!("{:?}", f64::from(single(at)))), None), 4);
    for (precision, bytes) in [(None, 5), (Some(Precision::F32), 4), (Some(Precision::F16), 2), (Some(Precision::Bf16), 2)] {
        assert_eq!(bytes_each(list(384, |at| format!("{:?}", single(at))), precision), bytes);
    }
}

#[test]
fn arrays_of_numbers_keep_their_text_at_any_length() {
    for count in [15, 16, 8191, 8192, 8193, 8300] {
        for end in ["", ",1", ",[0.5]"] {
            let array = format!("[{}{end}]", list(count, |at| format!("{:?}", at as f64 / 7.0)));
            assert!(text(&parsed(&array)) == array, "{count}");
        }
    }
}

#[test]
fn cbor_is_read_whole_or_not_at_all() {
    assert_eq!(text(&Document::from_cbor(CBOR, &Limits::REPLAY).unwrap()), r#"{"a":[-100,1.5,null,[-1,300]],"b":[1.0]}"#);
    let others: [&[u8]; 5] =
        [b"\x00\x00", b"\xf9\x7c\x00", b"\x61\xff", b"\xa1\x00\x00", b"\x9b\xff\xff\xff\xff\xff\xff\xff\xff"];
    for damaged in (0..CBOR.len()).map(|len| &CBOR[..len]).chain(others) {
        assert!(Document::from_cbor(damaged, &Limits::REPLAY).is_err(), "{damaged:?}");
    }
}

/// Replaces a few bytes by others of the input or by any, or removes them.
fn damaged(input: &'static [u8]) -> impl Strategy<Value = Vec<u8>> {
    let byte = prop_oneof![3 => prop::sample::select(input), 1 => any::<u8>()];
    prop::collection::vec((any::<Index>(), prop::collection::vec(byte, 0..3)), 0..4).prop_map(|changes| {
        let mut bytes = input.to_vec();
        for (at, new) in changes {
            let at = at.index(bytes.len());
            bytes.splice(at..=at, new);
        }
        bytes
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(8 * ProptestConfig::default().cases))]

    #[test]
    fn a_text_means_what_it_means_to_serde(input in damaged(TEXT.as_bytes())) {
        let value = |text: &[u8]| serde_json::from_slice::<serde_json::Value>(text).map_err(|error| error.to_string());
        match Document::parse(&input) {
            Ok(document) => prop_assert_eq!(value(&document.root().to_text()).unwrap(), value(&input).unwrap()),
            Err(crate::Error::Syntax(message)) => {
                let theirs = value(&input).unwrap_err();
                // Within an escape the two parsers count columns differently.
                prop_assert!(message == theirs || theirs.contains("escape"), "{message}; {theirs}; {}", input.escape_ascii());
            }
            Err(_) => prop_assert!(str::from_utf8(&input).is_err()),
        }
    }

    #[test]
    fn damaged_cbor_is_refused_or_gives_json(input in damaged(CBOR)) {
        if let Ok(document) = Document::from_cbor(&input, &Limits::REPLAY) {
            prop_assert!(parsed(&text(&document)).root() == document.root());
        }
    }

    #[test]
    fn a_damaged_path_is_refused_or_runs(input in damaged(PATH.as_bytes())) {
        let result = count_matches(&String::from_utf8_lossy(&input), &parsed(TEXT));
        assert!(matches!(result, Ok(_) | Err(crate::Error::PathSyntax { .. })));
    }

    #[test]
    fn a_damaged_query_is_refused_or_gives_json(input in damaged(QUERY.as_bytes())) {
        let document = parsed(TEXT);
        let budget = &mut crate::Budget::new(document.size(), &Limits::CLIENT);
        match crate::Query::from_bytes(&input) {
            Ok(query) => {
                for node in query.select(document.root(), budget).unwrap().nodes().iter() {
                    prop_assert!(Document::parse(&node.to_text()).unwrap().root() == *node);
                }
            }
            Err(error) => prop_assert!(input != QUERY.as_bytes() && matches!(error, crate::Error::PathSyntax { .. }), "{error}"),
        }
    }
}
