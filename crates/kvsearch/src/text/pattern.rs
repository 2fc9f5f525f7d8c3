//! Patterns that stand for several terms.

use smallvec::SmallVec;

#[derive(Clone, PartialEq, Debug)]
pub enum Pattern {
    Prefix(Vec<u8>),
    Suffix(Vec<u8>),
    Infix(Vec<u8>),
    /// `*` is any text, `?` any character, and a backslash escapes.
    Wildcard(Vec<u8>),
    /// Terms within this Levenshtein distance.
    Fuzzy(Vec<u8>, usize),
}

impl Pattern {
    pub fn text(&self) -> &[u8] {
        let (Self::Prefix(text) | Self::Suffix(text) | Self::Infix(text) | Self::Wildcard(text) | Self::Fuzzy(text, _)) = self;
        text
    }

    /// The bytes that all matching terms start with.
    pub fn prefix(&self) -> &[u8] {
        match self {
            Pattern::Prefix(text) => text,
            Pattern::Wildcard(text) => text.split(|byte| b"*?\\".contains(byte)).next().unwrap_or_default(),
            _ => &[],
        }
    }

    pub fn matches(&self, term: &[u8]) -> bool {
        match self {
            Pattern::Prefix(text) => term.starts_with(text),
            Pattern::Suffix(text) => term.last() == text.last() && term.ends_with(text),
            Pattern::Infix(text) => memchr::memmem::find(term, text).is_some(),
            Pattern::Wildcard(text) => matches_wildcard(text, term),
            Pattern::Fuzzy(text, most) => edit_distance(text, term, *most).is_some(),
        }
    }

    /// As [`Pattern::matches`]. The error may give the length of an ASCII prefix of the term that no matching term has.
    pub fn test(&self, term: &[u8]) -> Result<(), Option<usize>> {
        let is_match = match self {
            Pattern::Fuzzy(text, most) => {
                levenshtein(text, term, *most).map_err(|len| term[..len].is_ascii().then_some(len))? <= *most
            }
            _ => self.matches(term),
        };
        is_match.then_some(()).ok_or(None)
    }

    /// Where the next matching term can be at the earliest, behind a prefix that [`Pattern::test`] has ruled out.
    pub fn skip(&self, prefix: &[u8]) -> impl Iterator<Item = u8> {
        let last = prefix.len() - 1;
        let byte = match self {
            // Only a character that the word has within the band can do better than the last one.
            Pattern::Fuzzy(word, most) if word.is_ascii() => {
                let band = word.iter().take(prefix.len() + most).skip(last.saturating_sub(*most));
                band.copied().filter(|&byte| byte > prefix[last]).min().unwrap_or(u8::MAX)
            }
            _ => prefix[last] + 1,
        };
        prefix[..last].iter().copied().chain([byte])
    }

    /// Estimated nanoseconds for [`Pattern::matches`].
    pub fn cost(&self, term: &[u8]) -> usize {
        match self {
            Pattern::Wildcard(text) | Pattern::Fuzzy(text, _) => 30 + text.len() * term.len(),
            _ => 30 + term.len() / 4,
        }
    }
}

/// The Levenshtein distance in characters, unless it exceeds `most`.
pub fn edit_distance(first: &[u8], second: &[u8], most: usize) -> Option<usize> {
    levenshtein(first, second, most).ok().filter(|&distance| distance <= most)
}

/// The distance, exact up to `most`; or the length of the prefix of `term` that already exceeds `most`. Only the band of the matrix
/// within `most` of the diagonal is computed.
fn levenshtein(word: &[u8], term: &[u8], most: usize) -> Result<usize, usize> {
    let mut cells = SmallVec::<usize, 32>::from_iter(std::iter::repeat_n(0, 2 * word.len() + 1));
    let (letters, row) = cells.split_at_mut(word.len());
    let mut len = 0;
    for (character, _) in characters(word) {
        letters[len] = character;
        len += 1;
        row[len] = len;
    }
    let word = &letters[..len];
    for (done, (character, end)) in characters(term).enumerate() {
        let first = done.saturating_sub(most).min(word.len());
        let mut diagonal = std::mem::replace(&mut row[first], done + 1);
        let mut least = done + 1;
        for at in first..word.len().min(done + most + 1) {
            let distance = (diagonal + usize::from(word[at] != character)).min(row[at] + 1).min(row[at + 1] + 1);
            diagonal = std::mem::replace(&mut row[at + 1], distance);
            least = least.min(distance);
        }
        if least > most {
            return Err(end);
        }
    }
    Ok(row[word.len()])
}

/// Each character's bytes as a number, and where it ends.
fn characters(text: &[u8]) -> impl Iterator<Item = (usize, usize)> {
    let mut end = 0;
    std::iter::from_fn(move || {
        let start = end;
        end = character_end(text, start)?;
        Some((text[start..end].iter().fold(0, |number, &byte| number << 8 | usize::from(byte)), end))
    })
}

fn character_end(text: &[u8], start: usize) -> Option<usize> {
    Some(text.len().min(start + text.get(start)?.leading_ones().clamp(1, 4) as usize))
}

fn matches_wildcard(pattern: &[u8], term: &[u8]) -> bool {
    let (mut rest, mut at) = (pattern, 0);
    // The pattern behind the last star, and where in the term it was tried.
    let mut retry = None;
    while let Some(next) = character_end(term, at) {
        (rest, at) = match rest {
            [b'*', tail @ ..] => *retry.insert((tail, at)),
            [b'?', tail @ ..] => (tail, next),
            [b'\\', byte, tail @ ..] if *byte == term[at] => (tail, at + 1),
            [byte, tail @ ..] if *byte == term[at] && *byte != b'\\' => (tail, at + 1),
            _ => match retry {
                Some((tail, tried)) => *retry.insert((tail, character_end(term, tried).unwrap_or(term.len()))),
                None => return false,
            },
        };
    }
    rest.iter().all(|&byte| byte == b'*')
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn distance(first: &[char], second: &[char]) -> usize {
        let ([a, rest_a @ ..], [b, rest_b @ ..]) = (first, second) else { return first.len() + second.len() };
        (distance(rest_a, rest_b) + usize::from(a != b)).min(1 + distance(rest_a, second)).min(1 + distance(first, rest_b))
    }

    proptest! {
        #[test]
        fn the_band_gives_the_distance(first in "[abé]{0,6}", second in "[abé]{0,6}", most in 0..4usize) {
            let expected = distance(&Vec::from_iter(first.chars()), &Vec::from_iter(second.chars()));
            assert_eq!(edit_distance(first.as_bytes(), second.as_bytes(), most), Some(expected).filter(|&found| found <= most));
        }

        #[test]
        fn no_match_is_skipped(word in "[abcd]{1,4}", term in "[abcd]{1,4}", others in proptest::collection::vec("[abcd]{1,4}", 50)) {
            let pattern = Pattern::Fuzzy(word.into(), 1);
            if let Err(Some(len)) = pattern.test(term.as_bytes()) {
                let next = Vec::from_iter(pattern.skip(&term.as_bytes()[..len]));
                let skipped = term.as_bytes()..&next[..];
                assert!(!others.iter().map(String::as_bytes).any(|other| skipped.contains(&other) && pattern.matches(other)));
            }
        }

        #[test]
        fn wildcards_match_like_globs_over_characters(pattern in r"([ab*?]|\\\*){0,5}", term in "[ab*]{1,6}") {
            let wide = |text: &str| text.replace('b', "€").into_bytes();
            let expected = kvshard::glob::matches(pattern.as_bytes(), term.as_bytes(), false);
            assert_eq!(matches_wildcard(&wide(&pattern), &wide(&term)), expected);
        }
    }
}
