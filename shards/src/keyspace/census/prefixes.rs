//! Memory by the prefixes of keys, in bounded space (hierarchical heavy hitters).
//!
//! A key counts for its longest prefix: `shop:cart:17:items` for `shop:cart:`. When there are too many prefixes, a light one is folded
//! into its parent, here `shop:`, and at last into the empty one. So every byte counts once, and for a prefix that its key has.

use std::collections::BTreeMap;

const SEPARATORS: &[u8] = b":/|._-#";
const PREFIX_BYTES_MAX: usize = 64;
/// With more prefixes than this, they are folded to half as many.
const PREFIXES_MAX: usize = 512;

/// Some keys, and their memory.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Tally {
    pub keys: u64,
    pub bytes: u64,
    /// The bytes of the keys without an expiry.
    pub persistent_bytes: u64,
}

impl Tally {
    pub fn add(&mut self, other: Tally) {
        self.keys += other.keys;
        self.bytes += other.bytes;
        self.persistent_bytes += other.persistent_bytes;
    }

    pub(super) fn scale(&mut self, factor: f64) {
        for figure in [&mut self.keys, &mut self.bytes, &mut self.persistent_bytes] {
            *figure = (*figure as f64 * factor).round() as u64;
        }
    }
}

#[derive(Clone, Default)]
pub struct Prefixes(BTreeMap<Box<[u8]>, Tally>);

impl Prefixes {
    pub(super) fn count(&mut self, key: &[u8], tally: Tally) {
        self.add(prefix_of(key), tally);
        if self.0.len() > PREFIXES_MAX {
            let least = self.bytes() / (PREFIXES_MAX as u64 / 2);
            self.fold(|_, tally| tally.bytes <= least);
        }
    }

    pub(super) fn merge(&mut self, other: &Prefixes) {
        other.0.iter().for_each(|(prefix, tally)| self.add(prefix, *tally));
    }

    pub(super) fn scale(&mut self, factor: f64) {
        self.0.values_mut().for_each(|tally| tally.scale(factor));
    }

    /// At most `most` prefixes, the heaviest first, and then the empty one with all other keys, if there are any.
    pub fn heaviest(mut self, most: usize) -> Vec<(Box<[u8]>, Tally)> {
        let mut least = 1;
        self.fold(|prefix, tally| tally.keys < 2 && !parent_of(prefix).is_empty());
        while self.0.keys().filter(|prefix| !prefix.is_empty()).count() > most {
            least += least / 4 + 1;
            self.fold(|_, tally| tally.bytes < least);
        }
        let mut all: Vec<_> = self.0.into_iter().collect();
        all.sort_by_key(|(prefix, tally)| (prefix.is_empty(), std::cmp::Reverse(tally.bytes)));
        all
    }

    fn bytes(&self) -> u64 {
        self.0.values().map(|tally| tally.bytes).sum()
    }

    fn add(&mut self, prefix: &[u8], tally: Tally) {
        match self.0.get_mut(prefix) {
            Some(sum) => sum.add(tally),
            None => self.0.extend([(prefix.into(), tally)]),
        }
    }

    fn fold(&mut self, is_light: impl Fn(&[u8], Tally) -> bool) {
        let mut kept = Vec::new();
        // A parent sorts before its children, so it is judged after them.
        while let Some((prefix, tally)) = self.0.pop_last() {
            if !prefix.is_empty() && is_light(&prefix, tally) {
                self.add(parent_of(&prefix), tally);
            } else {
                kept.push((prefix, tally));
            }
        }
        self.0 = kept.into_iter().collect();
    }
}

/// The key's parts that end with a separator, up to the first one after the beginning that looks like an id.
fn prefix_of(key: &[u8]) -> &[u8] {
    let mut len = 0;
    for part in key[..key.len().min(PREFIX_BYTES_MAX)].split_inclusive(is_separator) {
        let is_id = part[0].is_ascii_digit() || part.iter().filter(|byte| byte.is_ascii_digit()).count() > 1;
        if !part.last().is_some_and(is_separator) || (is_id && key[..len].iter().any(u8::is_ascii_alphanumeric)) {
            break;
        }
        len += part.len();
    }
    &key[..len]
}

fn parent_of(prefix: &[u8]) -> &[u8] {
    let rest = &prefix[..prefix.len().saturating_sub(1)];
    &rest[..rest.iter().rposition(is_separator).map_or(0, |at| at + 1)]
}

fn is_separator(byte: &u8) -> bool {
    SEPARATORS.contains(byte)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_ends_before_an_id() {
        let cases = [
            ("shop:cart:17:items", "shop:cart:"),
            ("api:v2:user:ab12-cd34", "api:v2:user:"),
            (":1:views.cache.9f", ":1:views.cache."),
            ("rate_limit:ann", "rate_limit:"),
            ("plain", ""),
            ("", ""),
        ];
        for (key, prefix) in cases {
            assert_eq!(prefix_of(key.as_bytes()), prefix.as_bytes(), "{key}");
        }
    }

    #[test]
    fn countless_prefixes_fold_into_their_parent() {
        let mut prefixes = Prefixes::default();
        let tally = |bytes| Tally { keys: 1, bytes, persistent_bytes: 0 };
        for number in 0..5000 {
            let name: String = number.to_string().bytes().map(|digit| char::from(digit + 49)).collect();
            prefixes.count(format!("app:user:{name}:profile").as_bytes(), tally(100));
            prefixes.count(format!("app:page:{number}").as_bytes(), tally(300));
            prefixes.count(format!("{name}:x").as_bytes(), tally(10));
            assert!(prefixes.0.len() <= PREFIXES_MAX);
        }
        let found = prefixes.heaviest(4);
        let found: Vec<_> = found.iter().map(|(prefix, tally)| (&**prefix, tally.bytes)).collect();
        assert_eq!(found, [(&b"app:page:"[..], 1_500_000), (b"app:user:", 500_000), (b"", 50_000)]);
    }
}
