//! The tokenizer.

use std::borrow::Cow;
use std::ops::Range;

pub struct Word<'a> {
    /// In lower case, without escapes and control characters. Never empty.
    pub text: Cow<'a, [u8]>,
    /// The bytes that the word takes in the original.
    pub span: Range<usize>,
}

/// Splits at spaces, tabs and ASCII punctuation other than `_`, unless a backslash precedes them.
pub fn words(text: &[u8]) -> impl Iterator<Item = Word<'_>> {
    let mut end = 0;
    std::iter::from_fn(move || {
        loop {
            let start = end + text[end..].iter().position(|&byte| !is_separator(byte))?;
            let mut is_plain = true;
            end = start;
            while let Some(&byte) = text.get(end).filter(|&&byte| !is_separator(byte)) {
                is_plain &= byte != b'\\' && !byte.is_ascii_control();
                end = (end + 1 + usize::from(byte == b'\\')).min(text.len());
            }
            let raw = &text[start..end];
            let text = if is_plain { fold(raw) } else { Cow::Owned(fold(&unescape(raw)).into_owned()) };
            if !text.is_empty() {
                return Some(Word { text, span: start..end });
            }
        }
    })
}

/// The text in lower case. In invalid UTF-8 only ASCII letters change.
pub fn fold(text: &[u8]) -> Cow<'_, [u8]> {
    if text.iter().all(|byte| byte.is_ascii() && !byte.is_ascii_uppercase()) {
        return Cow::Borrowed(text);
    }
    Cow::Owned(match str::from_utf8(text) {
        // Character by character, so that a prefix of a word stays one: `str::to_lowercase` treats a final sigma specially.
        Ok(text) if !text.is_ascii() => text.chars().flat_map(char::to_lowercase).collect::<String>().into_bytes(),
        _ => text.to_ascii_lowercase(),
    })
}

pub fn is_separator(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t') || (byte.is_ascii_punctuation() && !matches!(byte, b'_' | b'\\'))
}

fn unescape(raw: &[u8]) -> Vec<u8> {
    let mut is_escaped = false;
    let is_kept = |byte: &u8| {
        is_escaped = *byte == b'\\' && !is_escaped;
        !is_escaped && !byte.is_ascii_control()
    };
    raw.iter().copied().filter(is_kept).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_end_at_punctuation_that_is_not_escaped() {
        let text = "Foo-bar_baz, a\\-b\\\\ \n ÄΣ \\";
        let found: Vec<_> = words(text.as_bytes()).map(|word| (word.text.into_owned(), &text[word.span])).collect();
        let expected = [("foo", "Foo"), ("bar_baz", "bar_baz"), ("a-b\\", "a\\-b\\\\"), ("äσ", "ÄΣ")];
        assert_eq!(found, expected.map(|(word, raw)| (word.as_bytes().to_vec(), raw)));
    }
}
