//! Front coding: the bytes that an element has in common with the beginning of the element before it are not stored again.
//!
//! This is the compact form of chunks in the middle of a long list. Elements of one list are mostly similar (a prefix and a
//! number, ascending ids). For these front coding saves nearly as much as a general compressor, at a few nanoseconds per element
//! in both directions. The sizes behind elements are left out and computed again. There is no random access: a [`Reader`] passes
//! the elements before the one it wants. An element depends only on the one before it, so that an edit codes two elements anew.
//!
//! ```text
//! 00 item                    nothing shared
//! 01..=7f rest               the encodings share that many bytes, the whole header among them, and so have the same size
//! 80..=ff header rest        strings with headers of one byte; their texts share that many bytes less 80
//! ```

use super::item::{encoded_size, is_short_string};
use super::list_entry::{entry_size, entry_tail};
use crate::bytewise::common_prefix;
use std::ops::Range;

const SHARED_MAX: usize = 0x7f;
const OWN_HEADER: u8 = 0x80;
/// Longest header of an element.
const HEADER_MAX: usize = 5;
/// A chunk must become smaller by a quarter. If the first bytes, this many, do not, the attempt ends.
const TRIAL: usize = 1024;
/// Most leading bytes that an item takes from the one before it: a header and [`SHARED_MAX`].
const HEAD: usize = 1 + SHARED_MAX;
/// Bytes of a copy of a fixed size, which needs no call.
const STRIDE: usize = 32;

/// Whether a compact form of `coded` bytes is worth keeping instead of `plain` bytes of entries.
pub(crate) fn is_worth(plain: usize, coded: usize) -> bool {
    coded <= plain / 4 * 3
}

/// Appends the compact form of whole `entries` to `out`; false if that would not save a quarter.
pub(crate) fn compress(entries: &[u8], out: &mut Vec<u8>) -> bool {
    let (mut at, mut before) = (0, &[][..]);
    while at < entries.len() {
        let item = &entries[at..at + encoded_size(&entries[at..])];
        code(before, item, out);
        at += entry_size(item.len());
        before = item;
        if at > TRIAL && out.len() > at {
            return false;
        }
        if (TRIAL..TRIAL * 2).contains(&at) && !is_worth(at, out.len()) {
            return false;
        }
    }
    is_worth(entries.len(), out.len())
}

/// Appends the code of `item`. `before` is the item before it, or at least its first [`HEAD`] bytes; empty if there is none.
#[inline]
fn code(before: &[u8], item: &[u8], out: &mut Vec<u8>) {
    let shared = common_prefix(before, item).min(SHARED_MAX);
    if shared == 0 && is_short_string(item) && is_short_string(before) {
        let text = common_prefix(&before[1..], &item[1..]).min(SHARED_MAX);
        out.extend_from_slice(&[OWN_HEADER | text as u8, item[0]]);
        out.extend_from_slice(&item[1 + text..]);
    } else {
        // A longer header must be shared as a whole for the sizes to be the same.
        let shared = if shared >= HEADER_MAX || is_short(item) { shared } else { 0 };
        out.push(shared as u8);
        out.extend_from_slice(&item[shared..]);
    }
}

/// Appends the entries of the elements with these numbers to `out`, as far as the compact form has them.
pub(crate) fn expand(coded: &[u8], elements: Range<usize>, out: &mut Vec<u8>) {
    let mut reader = Reader::behind(coded, elements.start);
    for _ in elements {
        if !reader.advance() {
            break;
        }
        reader.append_entry(out);
    }
}

/// Whether an element has the encoding `item`.
pub(crate) fn contains(coded: &[u8], item: &[u8]) -> bool {
    let mut reader = Reader::behind(coded, 0);
    while reader.advance() {
        // Without bytes of its own, an item may still be a prefix of the one before it.
        if reader.size == item.len() && reader.own.last().is_none_or(|last| Some(last) == item.last()) && reader.is(item) {
            return true;
        }
    }
    false
}

/// A change of a compact form.
pub(crate) struct Edit {
    /// The bytes to be replaced, and by what.
    pub range: Range<usize>,
    pub codes: Vec<u8>,
    /// Bytes of the entries that it removes.
    pub removed_bytes: usize,
}

/// The change that replaces `removed` elements from number `index` on by one with the encoding `item`.
pub(crate) fn edit(coded: &[u8], index: usize, removed: usize, item: &[u8]) -> Edit {
    let mut reader = Reader::behind(coded, index);
    let (start, mut codes, mut removed_bytes) = (coded.len() - reader.rest.len(), Vec::with_capacity(item.len() + HEAD), 0);
    code(&reader.head[..reader.size.min(HEAD)], item, &mut codes);
    for _ in 0..removed {
        removed_bytes += if reader.advance() { entry_size(reader.size) } else { 0 };
    }
    if reader.advance() {
        code(item, &[reader.shared(), reader.own].concat(), &mut codes);
    }
    Edit { range: start..coded.len() - reader.rest.len(), codes, removed_bytes }
}

/// Reads a compact form element by element. Passing one copies only the bytes that it does not share.
struct Reader<'a> {
    /// The codes behind the present item.
    rest: &'a [u8],
    /// The size of the present item; 0 before the first.
    size: usize,
    /// Its first [`HEAD`] bytes, or all if it has fewer. What follows them has no meaning.
    head: [u8; HEAD + STRIDE],
    /// Its last bytes, which it does not share with the item before it.
    own: &'a [u8],
}

impl<'a> Reader<'a> {
    /// A reader that has passed `count` elements.
    #[inline(always)]
    fn behind(coded: &'a [u8], count: usize) -> Self {
        let mut reader = Reader { rest: coded, size: 0, head: [0; _], own: &[] };
        let _all_there = (0..count).all(|_| reader.advance());
        reader
    }

    /// Goes to the next item; false at the end.
    #[inline(always)]
    fn advance(&mut self) -> bool {
        let [token, rest @ ..] = self.rest else { return false };
        let (shared, rest) = match *token {
            0 => {
                self.size = encoded_size(rest);
                (0, rest)
            }
            OWN_HEADER.. => {
                (self.head[0], self.size) = (rest[0], 1 + usize::from(rest[0]));
                (1 + usize::from(token - OWN_HEADER), &rest[1..])
            }
            shared => (usize::from(shared), rest),
        };
        (self.own, self.rest) = rest.split_at(self.size - shared);
        match rest.first_chunk::<STRIDE>() {
            Some(stride) if self.own.len() <= STRIDE => self.head[shared..][..STRIDE].copy_from_slice(stride),
            _ => {
                let len = self.own.len().min(HEAD - shared);
                self.head[shared..][..len].copy_from_slice(&self.own[..len]);
            }
        }
        true
    }

    /// The bytes of the present item before `own`.
    fn shared(&self) -> &[u8] {
        &self.head[..self.size - self.own.len()]
    }

    fn is(&self, item: &[u8]) -> bool {
        item.strip_suffix(self.own) == Some(self.shared())
    }

    #[inline(always)]
    fn append_entry(&self, out: &mut Vec<u8>) {
        if self.size <= STRIDE {
            let end = out.len() + self.size;
            out.extend_from_slice(&self.head[..STRIDE]);
            out.truncate(end);
        } else {
            out.extend_from_slice(self.shared());
            out.extend_from_slice(self.own);
        }
        match entry_tail(self.size) {
            (tail, 1) => out.push(tail[0]),
            (tail, size) => out.extend_from_slice(&tail[..size]),
        }
    }
}

/// Whether the header is the first byte alone, so that equal first bytes mean equal sizes.
fn is_short(item: &[u8]) -> bool {
    encoded_size(&item[..1]) < usize::MAX >> 1
}

#[cfg(test)]
mod tests {
    use super::super::chunk::{Chunk, End, Growth};
    use super::super::item::Encoded;
    use super::*;
    use proptest::prelude::*;

    fn entries(items: impl IntoIterator<Item = Vec<u8>>) -> Vec<u8> {
        let mut chunk = Chunk::new();
        for item in items {
            chunk.push(End::Back, &Encoded::new(&item), Growth { share: 4, area_max: 8184 });
        }
        let mut scratch = Vec::new();
        chunk.read(&mut scratch).to_vec()
    }

    fn code_all(items: &[Vec<u8>]) -> Vec<u8> {
        let (mut coded, mut before) = (Vec::new(), &[][..]);
        items.iter().for_each(|item| code(std::mem::replace(&mut before, item), item, &mut coded));
        coded
    }

    fn coded_size(entries: &[u8]) -> Option<usize> {
        let (mut coded, mut back) = (Vec::new(), b"kept".to_vec());
        compress(entries, &mut coded).then(|| {
            expand(&coded, 0..usize::MAX, &mut back);
            assert!(back[4..] == *entries);
            coded.len()
        })
    }

    #[test]
    fn sequences_take_two_bytes_an_element() {
        let named = entries((0..400).map(|i| format!("element-{i:010}").into_bytes()));
        assert!(coded_size(&named).is_some_and(|size| size < 400 * 9 / 4));
        let ids = entries((1_700_000_000..1_700_001_000).map(|i: u32| i.to_string().into_bytes()));
        assert!(coded_size(&ids).is_some_and(|size| size < 1000 * 9 / 4));
        let uneven = entries((0..400).map(|i| format!("user:profile:{}", i * 7).into_bytes()));
        assert!(coded_size(&uneven).is_some());
        let unlike = entries((0..400u64).map(|i| i.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes().to_vec()));
        assert_eq!(coded_size(&unlike), None);
    }

    proptest! {
        #[test]
        fn what_is_compressed_comes_back(items in prop::collection::vec(
            (0usize..4, prop_oneof![0usize..40, 120usize..135, 180usize..190, 430usize..450, 65530usize..65540], any::<i16>()), 0..60)) {
            let text = |kind: usize, len: usize, number: i16| match kind {
                0 => number.to_string().into_bytes(),
                1 => format!("{}{number}", "p".repeat(len)).into_bytes(),
                2 => format!("{number}{}", "s".repeat(len)).into_bytes(),
                _ => vec![b'q'; len],
            };
            let texts: Vec<_> = items.into_iter().map(|(kind, len, number)| text(kind, len, number)).collect();
            coded_size(&entries(texts.clone()));

            // An edit gives the bytes of coding the edited elements anew.
            let items: Vec<Vec<u8>> = texts.iter().map(|text| Encoded::new(text).to_vec()).collect();
            let Some((new, items)) = items.split_last() else { return Ok(()) };
            let old = code_all(items);
            prop_assert!(items.iter().all(|item| contains(&old, item)) && contains(&old, new) == items.contains(new));
            for (index, removed) in (0..items.len()).step_by(7).flat_map(|index| [(index, 0), (index, 1)]).chain([(items.len(), 0)]) {
                let (Edit { range, codes, removed_bytes }, mut edited) = (edit(&old, index, removed, new), items.to_vec());
                let gone: usize = edited.splice(index..index + removed, [new.clone()]).map(|item| entry_size(item.len())).sum();
                prop_assert!([&old[..range.start], &codes, &old[range.end..]].concat() == code_all(&edited) && gone == removed_bytes);
            }
        }
    }
}
