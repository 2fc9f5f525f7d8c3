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

fn count_values(query: &str, document: &Document, matches: usize) -> Result<usize, Error> {
    let budget = &mut crate::Budget::new(document.size(), &Limits::CLIENT).with_matches(matches);
    Ok(crate::Query::from_bytes(query.as_bytes())?.select(document.root(), budget)?.nodes().len())
}

#[test]
fn the_form_of_an_expression() {
    let check = |most: usize, query: fn(usize) -> String| {
        assert_eq!(count_values(&query(most), &parsed("[0]"), 1 << 20), Ok(1));
        assert!(matches!(count_values(&query(most + 1), &parsed("[0]"), 1 << 20), Err(Error::PathLimit { .. })));
    };
    check(99_999, |calls| format!("$[0]{}", " + 1".repeat(calls)));
    check(99_999, |calls| format!("$[0]{}", ".abs()".repeat(calls)));
    check(32, |levels| format!("{}$[0]{}", "abs(".repeat(levels), ")".repeat(levels)));
    check(32, |levels| format!("{}$[0]{}", "(1 + ".repeat(levels), ")".repeat(levels)));
    check(32, |levels| format!("{}$[0]", "- ".repeat(levels)));
    check(31, |levels| format!("$[?{}@.a]", "!".repeat(levels)));
    check(4096, |bytes| format!("match(concat('a'), '{}').append($[0]).first()", "a".repeat(bytes)));
    assert!(count_values(&format!("$[?@ == {}]", nested(1_000_000)), &parsed("[0]"), 0).is_err());
}

#[test]
fn what_does_not_depend_on_the_element_is_computed_once() {
    let document = parsed(&format!(
        r#"{{"a":[{}],"o":{{{}}}}}"#,
        list(20_000, |at| at.to_string()),
        list(20_000, |at| format!(r#""{at}":"{at}""#))
    ));
    for (path, matches) in [
        ("$.a[?@ > avg($.a)]", 10_000),
        ("$.a[?max($.a) - @ < 5]", 5),
        ("$.a[?@ * 2 in $.a]", 10_000),
        ("$.a[?$.a[*] == @ * 4]", 5000),
        ("$.a[?$.a anyof @.append(-1)]", 20_000),
        ("$.a[?$.a subsetof $.a]", 20_000),
        ("$.o[?@ in $.o.keys()]", 20_000),
        ("$.o[?match(@, '1.') || search(@, '^2.$')]", 20),
    ] {
        assert_eq!(count_values(path, &document, usize::MAX), Ok(matches), "{path}");
    }
    for path in ["$.a[?$.a.append(@) empty true]", "$.a[?$.a[*] in @]", "$.o[?search($.a[*], @)]"] {
        assert_eq!(count_values(path, &document, usize::MAX), Err(Error::TooMuchWork), "{path}");
    }
}

#[test]
fn computed_values_count_as_matches_while_they_are_held() {
    let document = parsed(&format!("[{}]", list(100, |_| format!("\"{}\"", "x".repeat(3200)))));
    assert_eq!(count_values("$[?concat(@, @) empty true]", &document, 300), Ok(0));
    assert_eq!(count_values("$[?concat(@, @, @) empty true]", &document, 300), Err(Error::TooManyMatches));
    assert_eq!(count_values("$.append(1)", &document, 9000), Err(Error::TooManyMatches));
    assert_eq!(count_values("$.append(1)", &document, 11_000), Ok(101));
}
