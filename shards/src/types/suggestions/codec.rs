//! A dictionary outside of its commands: in RDB files and DUMP payloads, and as commands.
//!
//! ```text
//! count   count × (text   score: double   payload)          a module's fields; both strings end with a NUL
//! ```
//!
//! Redis 8.8 writes version 2, with an unsigned 0 behind each payload. It also reads version 1.

use super::IDENTITY;
use super::value::{Suggestion, Suggestions};
use crate::codec::rdb::{CodecError, Reader, ValueWriter};
use crate::command::ArgsBuf;
use crate::defrag::{Mover, Progress};
use crate::types::{DataType, Decoding, Digest, Identity, Position};

/// FT.SUGADD ignores the score 0. A rewrite adds such a suggestion with 1, and subtracts that in this stage.
const SUBTRACTING: u32 = 1;

impl DataType for Suggestions {
    fn identity(&self) -> &'static Identity {
        &IDENTITY
    }

    fn encoding(&self) -> &'static str {
        "raw"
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
        self.drop_pages(budget);
        self.count() == 0
    }

    fn defragment(&mut self, from: Progress, mover: &mut Mover) -> Option<Progress> {
        self.defragment_page(from.index as usize, mover).then(|| from.at(from.index + 1))
    }

    fn encode(&self, from: Position, want: usize, out: &mut ValueWriter<'_>) -> Option<Position> {
        if from == Position::START {
            out.module_unsigned(self.count() as u64);
        }
        let mut entries = walk(self, from);
        for (_, entry) in entries.by_ref().take(want.max(1)) {
            out.module_string(&[entry.text(), b"\0"].concat());
            out.module_double(entry.score.into());
            out.module_string(&[entry.payload(), b"\0"].concat());
        }
        entries.next().map(|(position, _)| position)
    }

    fn rewrite(&self, key: &[u8], from: Position, command: &mut ArgsBuf) -> Option<Position> {
        let mut entries = walk(self, from);
        let (_, entry) = entries.next()?;
        let mut add = |rest: &[&[u8]]| [b"FT.SUGADD", key, entry.text()].iter().chain(rest).for_each(|word| command.push(word));
        if from.stage == SUBTRACTING {
            add(&[b"-1", b"INCR"]);
        } else if entry.score == 0.0 {
            add(&[b"1", b"PAYLOAD", entry.payload()]);
            return Some(Position { stage: SUBTRACTING, ..from });
        } else {
            add(&[f64::from(entry.score).to_string().as_bytes(), b"PAYLOAD", entry.payload()]);
        }
        entries.next().map(|(position, _)| position)
    }

    /// Redis leaves the contents out, which would hide a replica that differs.
    fn digest(&self, digest: &mut dyn Digest) {
        for (_, entry) in walk(self, Position::START) {
            digest.xor_mixed(&[entry.text(), &entry.score.to_le_bytes(), entry.payload()]);
        }
    }
}

pub(crate) fn decode(reader: &mut Reader<'_>, decoding: &Decoding<'_>) -> Result<Box<dyn DataType>, CodecError> {
    let mut all = Suggestions::default();
    for _ in 0..reader.module_unsigned()? {
        let (text, score, payload) = (reader.module_string()?, reader.module_double()? as f32, reader.module_string()?);
        if decoding.version >= 2 {
            reader.module_unsigned()?;
        }
        let (text, payload) = (text.into_bytes(), payload.into_bytes());
        let strings = text.split_last().zip(payload.split_last()).filter(|_| !score.is_nan());
        // Adding 0 turns -0, which no command gives, into 0.
        let entry = strings.and_then(|((_, text), (_, payload))| Suggestion::new(text, score + 0.0, payload));
        all.set(entry.ok_or(CodecError::Damaged("invalid suggestion"))?);
    }
    if all.count() == 0 { Err(CodecError::Empty) } else { Ok(Box::new(all)) }
}

/// The suggestions from a position on. A position's index is a page's number, and 16 bits for the index in that page.
fn walk(all: &Suggestions, from: Position) -> impl Iterator<Item = (Position, &Suggestion)> {
    let pages = all.pages().iter().enumerate().skip((from.index >> 16) as usize);
    let entries = pages.flat_map(|(number, page)| ((number as u64) << 16..).zip(&page.entries));
    entries.skip(usize::from(from.index as u16)).map(|(index, entry)| (Position { stage: 0, index }, entry))
}

#[cfg(test)]
mod tests {
    use crate::codec::rdb::Dialect;
    use crate::command::ArgsBuf;
    use crate::family::generic::dump_payload;
    use crate::family::testing::Session;

    #[test]
    fn a_dump_of_redis_8_8_is_read() {
        let dump = b"\x07\x81\xb6\xb8\x9e\xb7*^\xd0\x02\x02\x01\x05\x03ab\0\x04\0\0\0\0\0\0\xf8?\x05\x02p\0\x02\0\0\x0e\0\xbf\xe2uk\x1b[6s";
        let mut s = Session::new();
        assert_eq!(s.run_args(ArgsBuf::from_slices(&[b"RESTORE", b"s", b"0", dump]).args()), "+OK");
        s.check(&[("FT.SUGGET s a WITHPAYLOADS", "*2 $2 ab $1 p")]);
    }

    #[test]
    fn a_dump_is_that_of_redis() {
        let mut s = Session::new();
        s.run("FT.SUGADD s ab 1.5 PAYLOAD p");
        let dump = dump_payload(s.shard.dbs[0].value(&s.shard.hasher.key(b"s")).unwrap(), Dialect::Redis);
        assert!(dump.starts_with(b"\x07\x81\xb6\xb8\x9e\xb7*^\xd0\x01\x02\x01\x05\x03ab\0\x04\0\0\0\0\0\0\xf8?\x05\x02p\0\0"));
    }
}
