//! Each limit at its edge.

use super::{count_matches, list, parsed};
use crate::{Document, Error, Limits};

fn nested(depth: usize) -> String {
    "[".repeat(depth) + &"]".repeat(depth)
}

#[test]
fn depth() {
    for limits in [Limits::CLIENT, Limits::REPLAY] {
        let of_text =
            |depth| Document::parse_with(nested(depth).as_bytes(), &limits, None).map(|document| document.root().depth());
        let of_cbor =
            |depth| Document::from_cbor(&[vec![0x81; depth], vec![0]].concat(), &limits).map(|document| document.root().depth());
        assert_eq!([of_text(limits.depth), of_cbor(limits.depth)], [Ok(limits.depth), Ok(limits.depth)]);
        for refused in [limits.depth + 1, 1_000_000].into_iter().flat_map(|depth| [of_text(depth), of_cbor(depth)]) {
            assert!(refused.unwrap_err().to_string().starts_with("recursion limit exceeded"));
        }
    }
}

#[test]
fn size() {
    let parse = |text: String| Document::parse_with(text.as_bytes(), &Limits { size: 10_000, ..Limits::CLIENT }, None);
    for text in [|size| format!("\"{}\"", "x".repeat(size)), |size| format!("[{}]", list(size, |_| "null".into()))] {
        assert!(parse(text(10_000)).is_ok());
        assert!(parse(text(10_001)).unwrap_err().to_string().contains("size limit"));
    }
}

#[test]
fn the_form_of_a_path() {
    let check = |most: usize, path: fn(usize) -> String| {
        assert!(count_matches(&path(most), &parsed("[0]")).is_ok());
        assert!(matches!(count_matches(&path(most + 1), &parsed("[0]")), Err(Error::PathLimit { .. })));
    };
    check(100_000, |parts| ".a".repeat(parts));
    check(100_000, |parts| format!("$[{}]", list(parts, |_| "1".into())));
    check(32, |levels| format!("${}{}", "[?@".repeat(levels), "]".repeat(levels)));
    check(31, |levels| format!("$[?{}@{}]", "(".repeat(levels), ")".repeat(levels)));
    check(4096, |bytes| format!("$[?@=~'{}']", "a".repeat(bytes)));
    check(1, |power| format!("$[?@=~'a{}']", "{1000}".repeat(power)));
}

#[test]
fn the_work_of_a_path() {
    let (deep, wide) = (parsed(&nested(127)), parsed(&format!("[{}]", list(3000, |at| format!("[{at}]")))));
    assert_eq!(count_matches("$..*..*", &deep), Ok(126 * 125 / 2));
    assert_eq!(count_matches("$..*..*..*..*", &deep), Err(Error::TooMuchWork));
    assert_eq!(count_matches(&format!("${}.a", "[0,0]".repeat(100)), &deep), Err(Error::TooMuchWork));
    assert_eq!(count_matches("$[?$[?$[*].a]]", &wide), Ok(0));
    assert_eq!(count_matches(&format!("$[?@=~'(?i){}']", r"\\p{Any}".repeat(500)), &deep), Err(Error::TooMuchWork));
    let restarting = format!("${}{}", format!("{}[?$", "[0]".repeat(120)).repeat(3), "]".repeat(3));
    assert_eq!(count_matches(&restarting, &deep), Err(Error::TooDeep));
}

/// The budget grows with the document, also if each value takes only a byte.
#[test]
fn a_pass_over_a_large_document_is_within_the_budget() {
    let document = parsed(&format!("[{}0]", "0,".repeat(599_999)));
    assert_eq!(count_matches("$..*", &document), Ok(600_000));
}

#[test]
fn wide_filters_and_joins_on_scalars_are_answered() {
    let document =
        parsed(&format!("[{}]", list(20_000, |at| format!(r#"{{"id":{at},"to":{}.0,"a":[{at}],"b":[-1,{at}]}}"#, 2 * at))));
    let clauses = |joint, clause: fn(usize) -> String| (0..200).map(clause).collect::<Vec<_>>().join(joint);
    for (filter, matches) in [
        (clauses("||", |id| format!("@.id=={id}")), Ok(200)),
        (clauses("&&", |id| format!("@.id!={id}")), Ok(19_800)),
        (clauses("||", |id| format!("(@.id=={id}&&@.to>9)")), Ok(195)),
        ("@.id==1||@.to==4||@.id>19998".into(), Ok(3)),
        ("@.id==$[*].to".into(), Ok(10_000)),
        ("$..to!=@.id".into(), Ok(10_000)),
        ("@.to<$[*].id".into(), Ok(10_000)),
        ("$[*].id<@.to".into(), Ok(19_999)),
        ("$[*].id>=39999".into(), Ok(0)),
        ("@.a==$[*].b".into(), Err(Error::TooMuchWork)),
    ] {
        assert_eq!(count_matches(&format!("$[?({filter})]"), &document), matches, "{filter}");
    }
}

#[test]
fn the_work_of_a_join_does_not_grow_with_the_document() {
    let document = parsed(&format!("[{}]", list(5000, |at| format!("[[{at}]]"))));
    let mut budget = crate::Budget::new(1 << 30, &Limits::CLIENT);
    let before = budget.left();
    assert!(crate::Path::parse("$[?@[0]==$[*]]").unwrap().select_within(document.root(), &mut budget).is_err());
    assert!(before - budget.left() < 2 * Limits::CLIENT.join_steps);
}
