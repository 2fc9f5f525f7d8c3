//! The tokenizer.

use crate::schema::Language;
use std::borrow::Cow;
use std::ops::Range;

pub struct Word<'a> {
    /// In lower case, without escapes and control characters. Never empty.
    pub text: Cow<'a, [u8]>,
    /// The bytes that the word takes in the original.
    pub span: Range<usize>,
}

/// Splits at spaces, tabs and ASCII punctuation other than `_`, unless a backslash precedes them.
///
/// Chinese has no spaces, so there each character is a word, and a query looks for them as a phrase.
pub fn words(text: &[u8], language: Language) -> impl Iterator<Item = Word<'_>> {
    let mut end = 0;
    std::iter::from_fn(move || {
        loop {
            let mut start = end + text[end..].iter().position(|&byte| !is_separator(byte))?;
            let mut is_plain = true;
            end = start;
            while let Some(&byte) = text.get(end).filter(|&&byte| !is_separator(byte)) {
                if language == Language::Chinese
                    && let Some(character) = wide_character(&text[end..])
                {
                    if end == start {
                        end += character.len_utf8();
                        start = if character.is_alphanumeric() { start } else { end };
                    }
                    break;
                }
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

/// The first character, if it takes at least three bytes, as Chinese characters and their punctuation do.
fn wide_character(text: &[u8]) -> Option<char> {
    let len = Some(text.first()?.leading_ones() as usize).filter(|&len| len >= 3)?;
    str::from_utf8(text.get(..len)?).ok()?.chars().next()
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
    fn chinese_is_found_by_its_characters() {
        crate::testing::Node::new(1).check(&[
            ("FT.CREATE i LANGUAGE chinese SCHEMA t TEXT", "OK"),
            ("HSET k t Redis支持主从同步。数据", "1"),
            ("FT.SEARCH i 'redis 同步' HIGHLIGHT TAGS ( )", "[1 k [t (Redis)支持主从(同)(步)。数据]]"),
            ("FT.SEARCH i 步同", "[0]"),
        ]);
    }

    #[test]
    fn words_end_at_punctuation_that_is_not_escaped() {
        let text = "Foo-bar_baz, a\\-b\\\\ \n ÄΣ \\";
        let found: Vec<_> =
            words(text.as_bytes(), Language::English).map(|word| (word.text.into_owned(), &text[word.span])).collect();
        let expected = [("foo", "Foo"), ("bar_baz", "bar_baz"), ("a-b\\", "a\\-b\\\\"), ("äσ", "ÄΣ")];
        assert_eq!(found, expected.map(|(word, raw)| (word.as_bytes().to_vec(), raw)));
    }
}
