//! An array outside of its commands: in RDB files and DUMP payloads, as commands, and in digests.
//!
//! ```text
//! array     count   00 | 01 (cursor - 1)   count × element          all are RDB lengths
//! element   index   00 string              more than 7 bytes
//!                   01 i64                 little-endian, as the next
//!                   02 f64
//!                   03 string              at most 7 bytes
//! ```
//!
//! Elements are written in the order of their indexes. As in Redis they are read in any order, and the last of an index counts.

use super::IDENTITY;
use super::number::Number;
use super::value::{Array, Element, INDEX_MAX};
use crate::codec::commands::ITEMS_PER_COMMAND;
use crate::codec::rdb::{CodecError, Reader, ValueWriter};
use crate::codec::sink::PART_BYTES;
use crate::command::ArgsBuf;
use crate::defrag::{Mover, Progress};
use crate::types::{DataType, Decoding, Digest, Identity, Position};

const TAG_STRING: u64 = 0;
const TAG_INTEGER: u64 = 1;
const TAG_DOUBLE: u64 = 2;
const TAG_SHORT: u64 = 3;
const SHORT_BYTES_MAX: usize = 7;

/// Redis digests every empty position, and never finishes an array with a huge index. An array with more empty positions than this
/// is digested by its indexes instead.
const DIGESTED_GAPS_MAX: u64 = 1 << 20;

/// The last step of a rewrite, which sets the cursor.
const SEEK: Position = Position { stage: 1, index: 0 };

impl DataType for Array {
    fn identity(&self) -> &'static Identity {
        &IDENTITY
    }

    fn encoding(&self) -> &'static str {
        "sliced-array"
    }

    fn weight(&self) -> usize {
        self.count()
    }

    fn bytes(&self) -> usize {
        self.heap_bytes()
    }

    fn copy(&self) -> Box<dyn DataType> {
        Box::new(self.clone())
    }

    fn free_some(&mut self, budget: usize) -> bool {
        self.drop_pages(budget)
    }

    fn defragment(&mut self, from: Progress, mover: &mut Mover) -> Option<Progress> {
        self.defragment_page(from.index as u64, mover).map(|bound| from.at(bound.into()))
    }

    fn encode(&self, from: Position, want: usize, out: &mut ValueWriter<'_>) -> Option<Position> {
        if from == Position::START {
            out.length(self.count() as u64);
            out.length(u64::from(self.cursor > 0));
            if self.cursor > 0 {
                out.length(self.cursor - 1);
            }
        }
        visit_slice(self, from, want, |element| encode_element(element, out))
    }

    fn rewrite(&self, key: &[u8], from: Position, command: &mut ArgsBuf) -> Option<Position> {
        let mut digits = itoa::Buffer::new();
        if from == SEEK {
            [b"ARSEEK", key, digits.format(self.cursor).as_bytes()].into_iter().for_each(|word| command.push(word));
            return None;
        }
        command.push(b"ARMSET");
        command.push(key);
        let next = visit_slice(self, from, ITEMS_PER_COMMAND, |(index, value)| {
            command.push(digits.format(index).as_bytes());
            command.push(value);
        });
        next.or((self.cursor > 0).then_some(SEEK))
    }

    fn digest(&self, digest: &mut dyn Digest) {
        let (has_few_gaps, mut next) = (self.length() - self.count() as u64 <= DIGESTED_GAPS_MAX, 0);
        for (index, value) in self.range(0..=INDEX_MAX) {
            if has_few_gaps {
                (next..index).for_each(|_| digest.mix(b"(null)"));
            } else {
                digest.mix(&index.to_be_bytes());
            }
            digest.mix(value);
            next = index + 1;
        }
    }
}

pub(crate) fn decode(reader: &mut Reader<'_>, _: &Decoding<'_>) -> Result<Box<dyn DataType>, CodecError> {
    let (count, mut array) = (reader.length()?, Array::default());
    array.cursor = match reader.length()? {
        0 => 0,
        1 => decode_index(reader)? + 1,
        _ => return Err(CodecError::Damaged("invalid cursor of an array")),
    };
    for _ in 0..count {
        let index = decode_index(reader)?;
        let mut set = |value: &[u8]| _ = array.set(index, value);
        match reader.length()? {
            TAG_STRING => reader.string()?.with_bytes(set),
            TAG_INTEGER => Number::Integer(i64::from_le_bytes(reader.array()?)).with_text(set),
            TAG_DOUBLE => Number::Double(f64::from_le_bytes(reader.array()?)).with_text(set),
            TAG_SHORT => match reader.string()?.into_bytes() {
                value if value.len() <= SHORT_BYTES_MAX => set(&value),
                _ => return Err(CodecError::Damaged("a short array element is too long")),
            },
            _ => return Err(CodecError::Damaged("unknown kind of array element")),
        }
    }
    if count == 0 { Err(CodecError::Empty) } else { Ok(Box::new(array)) }
}

fn decode_index(reader: &mut Reader<'_>) -> Result<u64, CodecError> {
    Some(reader.length()?).filter(|index| *index <= INDEX_MAX).ok_or(CodecError::Damaged("invalid array index"))
}

/// Visits up to `most` elements from a position on, fewer if they are long, and at least one. Returns the position of the next element.
fn visit_slice(array: &Array, from: Position, most: usize, mut visit: impl FnMut(Element<'_>)) -> Option<Position> {
    let mut bytes = 0;
    for (count, (index, value)) in array.range(from.index..=INDEX_MAX).enumerate() {
        if count == most.max(1) || bytes >= PART_BYTES {
            return Some(Position { stage: 0, index });
        }
        bytes += value.len();
        visit((index, value));
    }
    None
}

fn encode_element((index, value): Element<'_>, out: &mut ValueWriter<'_>) {
    out.length(index);
    match Number::of(value) {
        Some(Number::Integer(integer)) => {
            out.length(TAG_INTEGER);
            out.bytes(&integer.to_le_bytes());
        }
        Some(Number::Double(double)) => {
            out.length(TAG_DOUBLE);
            out.bytes(&double.to_le_bytes());
        }
        None => {
            out.length(if value.len() <= SHORT_BYTES_MAX { TAG_SHORT } else { TAG_STRING });
            out.string(value);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::codec::crc64::crc64;
    use crate::codec::rdb::Dialect;
    use crate::command::ArgsBuf;
    use crate::family::generic::dump_payload;
    use crate::family::testing::Session;

    fn restore(s: &mut Session, body: &[u8]) -> String {
        let mut payload = [b"\x1c", body, b"\x0e\x00"].concat();
        payload.extend(crc64(0, &payload).to_le_bytes());
        s.run_args(ArgsBuf::from_slices(&[b"RESTORE", b"a", b"0", &payload, b"REPLACE"]).args())
    }

    #[test]
    fn a_dump_is_that_of_redis() {
        let mut s = Session::new();
        let mut dump = |line: &str| {
            s.run(line);
            dump_payload(s.shard.dbs[0].value(&s.shard.hasher.key(b"a")).unwrap(), Dialect::Redis)
        };
        let of_redis = b"\x1c\x03\x00\x05\x03\x01x\x06\x01\x07\0\0\0\0\0\0\0\x07\x02\0\0\0\0\0\0\xf8\x3f\x0e\0\x57\x19\x4e\xcc\x2f\x1b\xbe\xc7";
        assert_eq!(dump("ARSET a 5 x 7 1.5"), of_redis);
        assert!(dump("ARINSERT a abcdefgh").starts_with(b"\x1c\x04\x01\x00\x00\x00\x08abcdefgh\x05"));
    }

    #[test]
    fn elements_are_read_in_any_order_and_form() {
        let mut s = Session::new();
        assert_eq!(restore(&mut s, b"\x03\x00\x05\x03\x01x\x02\x00\xc0\x07\x05\x02\x9a\x99\x99\x99\x99\x99\xb9\x3f"), "+OK");
        s.check(&[("ARCOUNT a", ":2"), ("ARMGET a 2 5", "*2 $1 7 $19 0.09999999999999998")]);
    }

    #[test]
    fn invalid_payloads_are_refused() {
        let huge = b"\x81\xff\xff\xff\xff\xff\xff\xff\xff";
        let bodies: [&[&[u8]]; 7] = [
            &[b"\x00\x00"],
            &[b"\x01\x02\x05\x00\x03\x01x"],
            &[b"\x01\x01", huge, b"\x00\x03\x01x"],
            &[b"\x01\x00", huge, b"\x03\x01x"],
            &[huge, b"\x00\x00\x03\x01x"],
            &[b"\x01\x00\x00\x04\x01x"],
            &[b"\x01\x00\x00\x03\x08abcdefgh"],
        ];
        for body in bodies {
            assert_eq!(restore(&mut Session::new(), &body.concat()), "-ERR Bad data format", "{body:?}");
        }
    }
}
