//! Any bytes as the CBOR of a saved document: no panic, and the document equals the one that its text gives.
//!
//! `cargo +nightly fuzz run cbor`
#![no_main]

use kvjson::{Document, Limits};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let Ok(document) = Document::from_cbor(data, &Limits::REPLAY) else { return };
    let text = document.root().to_text();
    let again = Document::parse_with(&text, &Limits::REPLAY, None).expect("a document's text is valid");
    assert!(again.root() == document.root() && again.root().to_text() == text);
});
