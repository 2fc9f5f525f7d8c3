//! Finds the best completions of a prefix, with Redis's ranking.
//!
//! A suggestion's score is multiplied by e⁻² if it needs an edit of the prefix, and divided by √(1 + the difference of the lengths).
//! A suggestion that equals the prefix in lower case counts as 2³¹. Ties are in the dictionary's order.

use super::value::{PagePosition, Suggestion, Suggestions, fold};
use crate::number::sort_key;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

const EXACT_SCORE: f32 = 2_147_483_648.0;
/// e⁻².
const EDIT_FACTOR: f64 = 0.135_335_283_236_612_7;

pub(crate) struct PrefixQuery {
    /// In lower case.
    prefix: String,
    pub is_fuzzy: bool,
    /// How many completions are wanted; at least 1.
    pub most: usize,
}

impl PrefixQuery {
    pub(crate) fn new(prefix: &str) -> PrefixQuery {
        PrefixQuery { prefix: fold(prefix), is_fuzzy: false, most: 5 }
    }

    /// The completions with their scores, the best first.
    pub(crate) fn run<'a>(&self, all: &'a Suggestions) -> Vec<(&'a Suggestion, f32)> {
        let rank = |score: f32, position: PagePosition| (Reverse(sort_key(score.into())), position);
        let exact = Suggestion::new(self.prefix.as_bytes(), 0.0, b"").and_then(|exact| all.find(&exact).ok());
        let mut best = BinaryHeap::new();
        for prefix in self.variants(all) {
            let (start, end) = (all.seek(|entry| entry.folded() < prefix.as_bytes()), end_of(all, &prefix));
            for (number, page) in all.pages().iter().enumerate().take(end.0 + 1).skip(start.0) {
                let bound = weigh(page.score_max.max(0.0), usize::from(page.characters_min).saturating_sub(self.prefix.len()));
                let is_beaten = best.len() == self.most && best.peek() < Some(&rank(bound, (number, 0)));
                if is_beaten && exact.is_none_or(|exact| exact.0 != number) {
                    continue;
                }
                let first = start.max((number, 0)).1;
                for (at, entry) in page.entries[..end.min((number, page.entries.len())).1].iter().enumerate().skip(first) {
                    best.push(rank(self.score(entry), (number, at)));
                    if best.len() > self.most {
                        best.pop();
                    }
                }
            }
        }
        best.into_sorted_vec()
            .into_iter()
            .filter_map(|(_, position)| all.get(position))
            .map(|entry| (entry, self.score(entry)))
            .collect()
    }

    fn score(&self, entry: &Suggestion) -> f32 {
        let score = match self.prefix.as_bytes() {
            prefix if entry.text() == prefix => EXACT_SCORE,
            prefix if entry.folded().starts_with(prefix) => entry.score,
            _ => (f64::from(entry.score) * EDIT_FACTOR) as f32,
        };
        // Redis compares the suggestion's characters with the prefix's bytes.
        weigh(score, self.prefix.len().abs_diff(entry.characters.into()))
    }

    /// The prefixes to look up; none starts with another. An edit inserts only characters that the dictionary has at that position.
    fn variants(&self, all: &Suggestions) -> Vec<String> {
        let mut variants = vec![self.prefix.clone()];
        for (at, edited) in self.prefix.char_indices().take_while(|_| self.is_fuzzy) {
            let (head, tail) = (&self.prefix[..at], &self.prefix[at + edited.len_utf8()..]);
            variants.push(format!("{head}{tail}"));
            let next_at = |position| str::from_utf8(all.get(position)?.folded()).ok()?.strip_prefix(head)?.chars().next();
            let mut position = all.seek(|entry| entry.folded() <= head.as_bytes());
            while let Some(next) = next_at(position) {
                variants.extend([format!("{head}{next}{tail}"), format!("{head}{next}{edited}{tail}")]);
                position = end_of(all, &format!("{head}{next}"));
            }
        }
        variants.sort_unstable();
        variants.dedup_by(|later, earlier| later.starts_with(earlier.as_str()));
        variants
    }
}

fn weigh(score: f32, length_difference: usize) -> f32 {
    (f64::from(score) / (1.0 + length_difference as f64).sqrt()) as f32
}

/// The position behind the completions of a prefix.
fn end_of(all: &Suggestions, prefix: &str) -> PagePosition {
    all.seek(|entry| entry.folded() < prefix.as_bytes() || entry.folded().starts_with(prefix.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    fn completes(prefix: &[char], text: &[char], may_edit: bool) -> bool {
        let rest = text.get(1..).unwrap_or_default();
        match prefix {
            [] => true,
            [first, tail @ ..] if text.first() == Some(first) => completes(tail, rest, may_edit),
            [_, tail @ ..] => may_edit && (text.starts_with(tail) || rest.starts_with(tail) || rest.starts_with(prefix)),
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(40))]
        #[test]
        fn completions_are_those_of_a_scan(
            changes in prop::collection::vec(("[aAbé]{1,6}", -2..9i8), 0..900),
            requests in prop::collection::vec(("[aBÉx]{0,4}", any::<bool>(), 1..20usize), 10),
        ) {
            let (mut all, mut model) = (Suggestions::default(), BTreeMap::new());
            for (text, score) in changes {
                let entry = Suggestion::new(text.as_bytes(), score.into(), b"").unwrap();
                if score != 0 {
                    all.set(entry.clone());
                    model.insert((fold(&text), text), entry);
                } else if model.remove(&(fold(&text), text)).is_some() {
                    all.remove(all.find(&entry).unwrap());
                }
            }
            prop_assert_eq!(all.count(), model.len());
            for (prefix, is_fuzzy, most) in requests {
                let query = PrefixQuery { is_fuzzy, most, ..PrefixQuery::new(&prefix) };
                let characters = |text: &str| Vec::from_iter(text.chars());
                let found = model.iter().filter(|(key, _)| completes(&characters(&query.prefix), &characters(&key.0), is_fuzzy));
                let mut expected = Vec::from_iter(found.map(|(_, entry)| (entry.text(), query.score(entry))));
                expected.sort_by(|a, b| b.1.total_cmp(&a.1));
                expected.truncate(most);
                prop_assert_eq!(Vec::from_iter(query.run(&all).iter().map(|(entry, score)| (entry.text(), *score))), expected);
            }
        }
    }
}
