//! Tests of the crate as a whole. What paths match is tested through the commands, with Redis's replies.

mod input;
mod limits;
mod model;
mod names;

use crate::{Document, Error, Path};

fn parsed(text: &str) -> Document {
    Document::parse(text.as_bytes()).unwrap()
}

fn text(document: &Document) -> String {
    String::from_utf8(document.root().to_text()).unwrap()
}

fn list(count: usize, entry: impl Fn(usize) -> String) -> String {
    (0..count).map(entry).collect::<Vec<_>>().join(",")
}

fn count_matches(path: &str, document: &Document) -> Result<usize, Error> {
    Ok(Path::parse(path)?.select(document.root())?.len())
}
