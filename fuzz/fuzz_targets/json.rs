//! Any path or projection, and any text or CBOR: no panic; a document equals the one that its text gives, also after edits at the path's matches.
//!
//! The input is a path, a line feed, and a document.
//! `cargo +nightly fuzz run json`
#![no_main]

use kvjson::{Budget, Document, Limits, Path, Precision, Query};
use libfuzzer_sys::fuzz_target;

fn check(document: &Document) {
    let (text, mut sliced) = (document.root().to_text(), Vec::new());
    (0..document.size()).step_by(61).for_each(|start| document.write_slice(start..start + 61, &mut sliced));
    let again = Document::parse_with(&text, &Limits::REPLAY, None).expect("a document's text is valid");
    assert!(sliced == text && again.root() == document.root() && again.root().to_text() == text);
}

fuzz_target!(|data: &[u8]| {
    let mut parts = data.splitn(2, |byte| *byte == b'\n');
    let text = parts.next().unwrap_or_default();
    let input = parts.next().unwrap_or_default();
    let path = Path::from_bytes(text);
    let query = Query::from_bytes(text);
    let precision = [Precision::Bf16, Precision::F16, Precision::F32][data.len() % 3];
    let rounded = Document::parse_with(input, &Limits::CLIENT, Some(precision));
    for mut document in [Document::parse(input), rounded, Document::from_cbor(input, &Limits::CLIENT)].into_iter().flatten() {
        check(&document);
        let budget = &mut Budget::new(document.size(), &Limits::CLIENT);
        if let Some(selection) = query.as_ref().ok().and_then(|query| query.select(document.root(), budget).ok()) {
            selection.nodes().iter().take(8).for_each(|node| check(&node.to_document()));
        }
        let Ok(path) = &path else { continue };
        let matches = path.locate(document.root(), &mut Budget::new(document.size(), &Limits::CLIENT)).unwrap_or_default();
        let locations: Vec<_> =
            matches.into_iter().map(|(location, _)| location).filter(|location| !location.is_empty()).collect();
        if let Some(location) = locations.first() {
            let mut merged = document.clone();
            kvjson::Editor::new(&mut merged, &mut Vec::new(), None).merge(&mut location.clone(), document.root());
            check(&merged);
        }
        kvjson::Editor::new(&mut document, &mut Vec::new(), None).remove(locations);
        check(&document);
    }
});
