//! Encodes values so that their bytes have the order of the values. No encoding is a prefix of another.
//!
//! Null comes first, then numbers, texts, lists and maps. A missing value comes last in both directions.

use crate::expression::{Value, Work};
use kvshard::Error;
use kvshard::number::sort_key;

/// Encoded values, one after another.
pub(crate) type OrderKey = smallvec::SmallVec<u8, 32>;

#[derive(Clone, Copy, Debug)]
pub(crate) struct SortKey {
    pub column: usize,
    pub is_descending: bool,
}

const END: u8 = 0;
const NULL: u8 = 1;
const NUMBER: u8 = 2;
const TEXT: u8 = 3;
const LIST: u8 = 4;
const MAP: u8 = 5;
const MATCHES: u8 = 6;
const MISSING: u8 = 0xFF;

/// Where a row stands in a sort. Its rank breaks ties, in the direction of the last key as in Redis.
pub(crate) fn order_key(keys: &[SortKey], row: &[Value], rank: &[u8], work: &mut Work) -> Result<OrderKey, Error> {
    let mut out = OrderKey::new();
    for key in keys {
        work.add(row[key.column].bytes())?;
        match row[key.column].first_match() {
            Value::Missing => out.push(MISSING),
            value => in_direction_of(Some(key), &mut out, |out| encode(value, out)),
        }
    }
    in_direction_of(keys.last(), &mut out, |out| out.extend_from_slice_copy(rank));
    Ok(out)
}

/// The rank of a document: the nearest neighbour first, then the shorter key, then by bytes.
pub(crate) fn rank(distance: Option<f64>, key: &[u8]) -> OrderKey {
    let mut out = distance.map_or_else(OrderKey::new, |distance| identity([&Value::Number(distance)]));
    out.extend_from_slice_copy(&(key.len() as u32).to_be_bytes());
    out.extend_from_slice_copy(key);
    out
}

/// The key in a [`rank`] without a distance.
pub(crate) fn key_of(rank: &[u8]) -> Option<&[u8]> {
    rank.get(size_of::<u32>()..)
}

/// Equal only for values that replies show alike.
pub(crate) fn identity<'a>(values: impl IntoIterator<Item = &'a Value>) -> OrderKey {
    let mut out = OrderKey::new();
    values.into_iter().for_each(|value| encode(value, &mut out));
    out
}

fn in_direction_of(key: Option<&SortKey>, out: &mut OrderKey, write: impl FnOnce(&mut OrderKey)) {
    let start = out.len();
    write(out);
    if key.is_some_and(|key| key.is_descending) {
        out[start..].iter_mut().for_each(|byte| *byte = !*byte);
    }
}

fn encode(value: &Value, out: &mut OrderKey) {
    match value {
        Value::Missing | Value::Null => out.push(NULL),
        Value::Number(number) => {
            out.push(NUMBER);
            out.extend_from_slice_copy(&(if number.is_nan() { u64::MAX } else { sort_key(number + 0.0) }).to_be_bytes());
        }
        Value::Text(text) => encode_text(TEXT, text, out),
        Value::Matches(matches) => encode_text(MATCHES, &matches.1, out),
        Value::List(items) => {
            out.push(LIST);
            items.iter().for_each(|item| encode(item, out));
            out.push(END);
        }
        Value::Map(pairs) => {
            out.push(MAP);
            for (name, value) in pairs {
                encode_text(TEXT, name, out);
                encode(value, out);
            }
            out.push(END);
        }
    }
}

/// NUL becomes `00 01`, and `00 00` ends the text.
fn encode_text(kind: u8, text: &[u8], out: &mut OrderKey) {
    out.push(kind);
    for part in text.split_inclusive(|byte| *byte == 0) {
        out.extend_from_slice_copy(part);
        if part.ends_with(&[0]) {
            out.push(1);
        }
    }
    out.extend_from_slice_copy(&[END, END]);
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn order_keys_sort_as_their_values(rows in prop::array::uniform2(("[\\x00\\x01a]{0,3}", -2..2i32))) {
            let keys = [SortKey { column: 0, is_descending: true }, SortKey { column: 1, is_descending: false }];
            let of = |(text, number): &(String, i32)| order_key(&keys, &[Value::text(text.as_bytes()), Value::Number((*number).into())], b"", &mut Work::default()).unwrap();
            let [a, b] = &rows;
            prop_assert_eq!(of(a).cmp(&of(b)), b.0.cmp(&a.0).then(a.1.cmp(&b.1)));
        }
    }
}
