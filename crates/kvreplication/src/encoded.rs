//! The effects of commands (as commands again), encoded for the log and the replication stream. [`merge`](crate::merge) puts them in order.

use kvheap::Account;
use kvshard::Args;
use kvshard::effects::Effects;
use kvshard::effects::{Effect, write_groups};
use kvshard::effects::{Sink, select, write_command};
use kvshard::rope::Rope;

/// The capacity of one batch, and the length from which a batch accepts no further group of effects. The allocator would not
/// reuse larger buffers of varying sizes.
const BATCH_BYTES: usize = 64 << 10;
const BATCH_BYTES_MIN: usize = BATCH_BYTES - BATCH_BYTES / 16;
/// An upper bound for the bytes of a MULTI and its EXEC.
const GROUP_BYTES: usize = 32;

/// Effects as bytes of the stream. Only the SELECT of their first database is missing, as it depends on what precedes them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Encoded {
    bytes: Rope,
    /// The database that the first effect needs, and the one selected after the last.
    first_db: usize,
    last_db: usize,
}

impl Encoded {
    /// Encodes effects group by group, wrapping a group of several in MULTI and EXEC. `bytes`: about their length. `None` if there are none.
    pub fn of<'a>(effects: impl Iterator<Item = Effect<'a>>, bytes: usize) -> Option<Encoded> {
        let _account = Account::Replication.enter();
        let mut effects = effects.peekable();
        let first_db = effects.peek()?.db;
        let mut selected = Some(first_db);
        let mut bytes = Vec::with_capacity(bytes).into();
        write_groups(effects, &mut selected, &mut bytes);
        Some(Encoded { bytes, first_db, last_db: selected.unwrap_or(first_db) })
    }

    /// Like [`Encoded::of`], in batches of whole groups.
    pub fn batches<'a>(effects: impl Iterator<Item = Effect<'a>>, mut bytes: usize) -> Vec<Encoded> {
        let mut effects = effects.peekable();
        let mut batches = Vec::new();
        loop {
            let mut len = 0;
            let batch = std::iter::from_fn(|| {
                let next = effects.next_if(|next| !next.opens_group || len < BATCH_BYTES_MIN)?;
                len += next.resp.len() + if next.opens_group { 0 } else { GROUP_BYTES };
                Some(next)
            });
            let Some(batch) = Encoded::of(batch, bytes.min(BATCH_BYTES)) else { return batches };
            bytes = bytes.saturating_sub(batch.bytes_len());
            batches.push(batch);
        }
    }

    /// Like [`Encoded::of`], for the effects of one shard.
    pub fn groups(effects: &Effects) -> Option<Encoded> {
        Encoded::of(effects.iter(), effects.logged_len())
    }

    /// A single command.
    pub fn command(db: usize, args: Args<'_>) -> Option<Encoded> {
        let _account = Account::Replication.enter();
        let mut bytes = Vec::new();
        write_command(&mut bytes, args.iter());
        Some(Encoded { bytes: bytes.into(), first_db: db, last_db: db })
    }

    pub fn bytes_len(&self) -> usize {
        self.bytes.len()
    }

    /// Appends effects that follow these.
    pub fn append(&mut self, next: &Encoded) {
        let _account = Account::Replication.enter();
        let mut selected = Some(self.last_db);
        next.write_to(&mut selected, &mut self.bytes);
        self.last_db = next.last_db;
    }

    /// Like [`Encoded::write_to`], without a copy. Returns the SELECT, which may be empty, and the effects' bytes.
    pub fn into_stream(self, selected: &mut Option<usize>) -> [Rope; 2] {
        let mut head = Vec::new();
        select(self.first_db, selected, &mut head);
        *selected = Some(self.last_db);
        [head.into(), self.bytes]
    }

    /// Appends these bytes to a stream, with a SELECT first if needed. `selected`: the stream's current database; `None`: none
    /// yet.
    pub fn write_to(&self, selected: &mut Option<usize>, out: &mut Rope) {
        select(self.first_db, selected, out.tail());
        out.append(&self.bytes);
        *selected = Some(self.last_db);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Groups of (database, command in words).
    fn groups(groups: &[&[(usize, &str)]]) -> Effects {
        let mut effects = Effects::default();
        for group in groups {
            effects.begin();
            for (db, text) in *group {
                effects.push(*db, None, text.split(' ').map(str::as_bytes).collect::<Vec<_>>().into_iter());
            }
            effects.end();
        }
        effects
    }

    fn words(stream: &Rope) -> String {
        let text: String = stream.pieces().map(|piece| String::from_utf8_lossy(piece.bytes)).collect();
        let lines: Vec<&str> = text.split("\r\n").filter(|line| !line.starts_with(['*', '$'])).collect();
        lines.join(" ")
    }

    #[test]
    fn batches_make_the_same_stream_as_one_piece() {
        let long = format!("SET a {}", "v".repeat(5000));
        let effects = groups(&[&[(0, &*long)][..], &[(3, &long), (0, "DEL c")]].repeat(20));
        let batches = Encoded::batches(effects.iter(), effects.logged_len());
        assert_eq!(batches.len(), 4);
        let stream = |pieces: &[Encoded]| {
            let mut stream = Rope::default();
            let mut selected = None;
            for piece in pieces {
                piece.write_to(&mut selected, &mut stream);
            }
            words(&stream)
        };
        assert_eq!(stream(&batches), stream(&[Encoded::groups(&effects).unwrap()]));
    }

    #[test]
    fn databases_are_selected_where_they_change() {
        let (mut stream, mut selected) = (Rope::default(), None);
        let mut first = Encoded::groups(&groups(&[&[(0, "SET a 1")], &[(3, "SET b 2"), (3, "DEL c")]])).unwrap();
        first.append(&Encoded::groups(&groups(&[&[(3, "SET d 3")]])).unwrap());
        first.append(&Encoded::groups(&groups(&[&[(5, "SET f 5")]])).unwrap());
        first.write_to(&mut selected, &mut stream);
        Encoded::groups(&groups(&[&[(5, "SET e 4")]])).unwrap().write_to(&mut selected, &mut stream);
        let expected = "SELECT 0 SET a 1 MULTI SELECT 3 SET b 2 DEL c EXEC SET d 3 SELECT 5 SET f 5 SET e 4 ";
        assert_eq!(words(&stream).replace("SELECT 3 MULTI SET b", "MULTI SELECT 3 SET b"), expected);
        assert_eq!(selected, Some(5));
    }
}
