//! The replication id and offset of a node: which history its data belongs to, and how much of it the node has.
//!
//! A *replication id* names a history: a stream of commands. An [`Offset`] is a byte position in it. Two nodes at the same offset
//! of the same history hold the same data. A replica that is promoted takes a new id, as the old primary may continue the old
//! history differently. The old id becomes its *second id*, valid up to the offset of the promotion, so that the other replicas
//! of the old primary can continue from the promoted node.
//!
//! ```text
//! old primary   ───────id a──────────────▶ ✕ (writes that no replica has)
//! promoted      ───────id a────────┐ id b, second id a up to here
//!                                  └──────────────id b──────▶
//! ```
//!
//! kvcore up to 0.3.0 could send a stream with a key's changes in a wrong order, so its nodes may hold different data at the same
//! offset. Later releases therefore end their ids in [`ID_TAG`]. An id without the tag comes from Redis, Valkey or kvcore up to
//! 0.3.0. The node lets others continue from such a history only if it got the history from a primary that is known not to be
//! kvcore up to 0.3.0.
//!
//! This file knows nothing of connections, and takes the random bytes for ids from its callers.

use std::fmt;

/// Digits of a replication id.
pub const ID_DIGITS: usize = 40;
/// The last digits of the ids that kvcore makes. 128 random bits remain.
const ID_TAG: &[u8] = b"6b760004";

/// The name of a history: 40 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplId([u8; ID_DIGITS]);

impl ReplId {
    /// No history: the second id when there is none, and the id in a file from which no stream can continue.
    pub const NONE: ReplId = ReplId([b'0'; ID_DIGITS]);

    pub fn from_random(bytes: [u8; ID_DIGITS / 2]) -> ReplId {
        let digit = |nibble: u8| b"0123456789abcdef"[usize::from(nibble)];
        let mut digits = [0; ID_DIGITS];
        for (pair, byte) in digits.as_chunks_mut::<2>().0.iter_mut().zip(bytes) {
            *pair = [digit(byte >> 4), digit(byte & 15)];
        }
        digits[ID_DIGITS - ID_TAG.len()..].copy_from_slice(ID_TAG);
        ReplId(digits)
    }

    /// Whether kvcore after 0.3.0 has made this id.
    pub fn is_tagged(&self) -> bool {
        self.0.ends_with(ID_TAG)
    }

    /// `None`: `text` is not 40 hexadecimal digits.
    pub fn parse(text: &[u8]) -> Option<ReplId> {
        let digits = <[u8; ID_DIGITS]>::try_from(text).ok()?;
        digits.iter().all(u8::is_ascii_hexdigit).then_some(ReplId(digits))
    }

    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0).unwrap_or_default()
    }

    /// Whether `text`, from another node, is this id. Case-insensitive.
    pub fn is(&self, text: &[u8]) -> bool {
        self.0.eq_ignore_ascii_case(text)
    }
}

impl fmt::Display for ReplId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for ReplId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A byte position in a history: the number of bytes before it. PSYNC names the next byte instead, which is one more.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Offset(pub u64);

impl Offset {
    /// The offset `bytes` bytes later.
    pub fn plus(self, bytes: u64) -> Offset {
        Offset(self.0.saturating_add(bytes))
    }

    /// Bytes from `earlier` to this offset; 0 if `earlier` is in fact later.
    pub fn since(self, earlier: Offset) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    /// This position as PSYNC counts it: the number of the next byte.
    pub fn next_byte(self) -> u64 {
        self.0.saturating_add(1)
    }
}

impl fmt::Display for Offset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The position of a data set in a history.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Position {
    pub id: ReplId,
    pub offset: Offset,
    /// The database that is selected in the stream at that position.
    pub db: u32,
}

/// Why a replica cannot continue from this node's history.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mismatch {
    /// The replica has no history yet, and has sent `?`.
    NotAsked,
    UnknownId,
    /// The replica names the second id, but an offset beyond the promotion.
    BeyondSecondId,
}

#[derive(Clone, Debug)]
pub struct History {
    id: ReplId,
    second_id: ReplId,
    /// The offset up to which the second id is valid; `None`: there is no second id.
    second_offset: Option<Offset>,
    offset: Offset,
    /// The node's data lacks writes of this history. Cleared when the node adopts or begins another.
    has_diverged: bool,
    /// The node's last primary has sent its writes in the right order, whatever its id is.
    is_primary_trusted: bool,
}

impl History {
    pub fn new(id: ReplId) -> History {
        History {
            id,
            second_id: ReplId::NONE,
            second_offset: None,
            offset: Offset(0),
            has_diverged: false,
            is_primary_trusted: false,
        }
    }

    /// `master_replid`.
    pub fn id(&self) -> ReplId {
        self.id
    }

    /// `master_replid2`.
    pub fn second_id(&self) -> ReplId {
        self.second_id
    }

    /// `second_repl_offset`: the highest PSYNC offset that is accepted under the second id; -1 if there is no second id.
    pub fn second_repl_offset(&self) -> i64 {
        self.second_offset.map_or(-1, |offset| signed(offset.next_byte()))
    }

    /// `master_repl_offset`.
    pub fn offset(&self) -> Offset {
        self.offset
    }

    pub fn has_diverged(&self) -> bool {
        self.has_diverged
    }

    pub fn diverge(&mut self) {
        self.has_diverged = true;
    }

    /// Records whether the primary sends its writes in the right order. Call this when the link to a primary comes up.
    pub fn trust_primary(&mut self, is_trusted: bool) {
        self.is_primary_trusted = is_trusted;
    }

    /// Advances the offset by the bytes appended to the stream.
    pub fn advance(&mut self, bytes: u64) {
        self.offset = self.offset.plus(bytes);
    }

    /// Switches to a new id on promotion; the earlier history stays valid under the second id. Returns the log line.
    pub fn shift(&mut self, new: ReplId) -> String {
        if self.has_diverged {
            // Other nodes have other data at the same offset, so none may continue from here.
            self.begin_anew(new);
            return format!(
                "This node has skipped writes, so its replicas need a full synchronization. New replication ID is {new}"
            );
        }
        if !self.id.is_tagged() && !self.is_primary_trusted {
            self.begin_anew(new);
            let cause = "This node's data may come from the stream of kvcore 0.3.0";
            return format!("{cause}, so its replicas need a full synchronization. New replication ID is {new}");
        }
        self.continue_as(new);
        format!(
            "Setting secondary replication ID to {}, valid up to offset: {}. New replication ID is {}",
            self.second_id,
            self.second_repl_offset(),
            self.id
        )
    }

    /// Continues under a new id, as a replica does when its primary's id changes.
    pub fn continue_as(&mut self, new: ReplId) {
        self.second_id = self.id;
        self.second_offset = Some(self.offset);
        self.id = new;
    }

    /// Takes a new id without keeping the old one, so no earlier replica can resync partially. The offset stays.
    pub fn begin_anew(&mut self, id: ReplId) {
        *self = History { offset: self.offset, ..History::new(id) };
    }

    /// Adopts the id and offset of a data set loaded from another node.
    pub fn adopt(&mut self, id: ReplId, offset: Offset) {
        *self = History { offset, ..History::new(id) };
    }

    /// A node starts as a primary with a data set whose RDB file names this position. Its own history begins there, and the
    /// stored id becomes the second if it is tagged: nothing else tells a file of Redis from one of kvcore 0.3.0.
    pub fn restore_as_primary(&mut self, stored: Position) {
        if stored.id.is_tagged() {
            self.second_id = stored.id;
            self.second_offset = Some(stored.offset);
        }
        self.offset = stored.offset;
    }

    /// Continues the history stored in the RDB file, for a node that starts as a replica.
    pub fn restore_as_replica(&mut self, stored: Position) {
        self.adopt(stored.id, stored.offset);
    }

    /// Whether a replica that sends `PSYNC id requested` has data of this node's history, so that it needs only the stream from
    /// that offset on.
    pub fn may_continue(&self, id: &[u8], requested: i64) -> Result<(), Mismatch> {
        if self.id.is(id) {
            return Ok(());
        }
        match self.second_offset {
            Some(_) if self.second_id.is(id) && requested <= self.second_repl_offset() => Ok(()),
            Some(_) if self.second_id.is(id) => Err(Mismatch::BeyondSecondId),
            _ if id.first() == Some(&b'?') => Err(Mismatch::NotAsked),
            _ => Err(Mismatch::UnknownId),
        }
    }
}

/// An offset as PSYNC and INFO show it.
pub fn signed(offset: u64) -> i64 {
    i64::try_from(offset).unwrap_or(i64::MAX)
}

/// Collects the auxiliary fields of an RDB file that name the data set's position.
#[derive(Clone, Copy, Default, Debug)]
pub struct StoredPosition {
    id: Option<ReplId>,
    offset: Option<u64>,
    db: Option<u32>,
}

impl StoredPosition {
    /// Records an auxiliary field. Only `repl-id`, `repl-offset` and `repl-stream-db` are used.
    pub fn field(&mut self, name: &[u8], value: &[u8]) {
        fn number<T: std::str::FromStr>(value: &[u8]) -> Option<T> {
            std::str::from_utf8(value).ok()?.parse().ok()
        }
        match name {
            b"repl-id" => self.id = ReplId::parse(value),
            b"repl-offset" => self.offset = number(value).filter(|offset| *offset <= i64::MAX as u64),
            b"repl-stream-db" => self.db = number(value),
            _ => {}
        }
    }

    /// The position, if all three fields were there and valid. `repl-stream-db` is -1 if no database was selected, which is not
    /// valid.
    pub fn position(&self) -> Option<Position> {
        Some(Position { id: self.id.filter(|id| *id != ReplId::NONE)?, offset: Offset(self.offset?), db: self.db? })
    }

    /// The selected database, even if the other fields are missing: after a full synchronization only this one is needed.
    pub fn stream_db(&self) -> Option<u32> {
        self.db
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(byte: u8) -> ReplId {
        ReplId::from_random([byte; 20])
    }

    #[test]
    fn ids_are_forty_digits() {
        assert_eq!(id(0x5a).to_string(), "5a".repeat(16) + "6b760004");
        assert_eq!(ReplId::parse(id(7).as_str().as_bytes()), Some(id(7)));
        assert!(id(0xab).is(("AB".repeat(16) + "6B760004").as_bytes()), "as redis-server compares them");
        for wrong in ["", "?", &"a".repeat(39), &"a".repeat(41), &"g".repeat(40)] {
            assert_eq!(ReplId::parse(wrong.as_bytes()), None, "{wrong}");
            assert!(!id(0xaa).is(wrong.as_bytes()));
        }
        assert_eq!(ReplId::NONE.as_str(), "0".repeat(40));
    }

    #[test]
    fn a_promoted_node_serves_both_ids() {
        let mut history = History::new(id(1));
        history.advance(50);
        assert_eq!(history.second_repl_offset(), -1);
        let line = history.shift(id(2));
        assert!(line.ends_with(&format!("{}, valid up to offset: 51. New replication ID is {}", id(1), id(2))), "{line}");
        history.advance(10);
        assert_eq!((history.offset(), history.second_repl_offset()), (Offset(60), 51));
        let asked = |id: ReplId, offset| history.may_continue(id.as_str().as_bytes(), offset);
        assert_eq!(asked(id(2), 61), Ok(()));
        assert_eq!(asked(id(1), 51), Ok(()), "it has all that was before the promotion");
        assert_eq!(asked(id(1), 52), Err(Mismatch::BeyondSecondId));
        assert_eq!(asked(id(3), 51), Err(Mismatch::UnknownId));
        assert_eq!(history.may_continue(b"?", -1), Err(Mismatch::NotAsked));
    }

    #[test]
    fn an_untagged_history_is_continued_only_from_a_trusted_primary() {
        let stored = Position { id: ReplId::parse(&[b'7'; ID_DIGITS]).unwrap(), offset: Offset(50), db: 0 };
        let is_continued = |history: &History| history.may_continue(stored.id.as_str().as_bytes(), 51).is_ok();
        let mut primary = History::new(id(1));
        primary.restore_as_primary(stored);
        assert_eq!((is_continued(&primary), primary.offset()), (false, stored.offset));
        for (link, expected) in [(None, false), (Some(false), false), (Some(true), true)] {
            let mut replica = History::new(id(1));
            replica.restore_as_replica(stored);
            if let Some(is_trusted) = link {
                replica.trust_primary(is_trusted);
            }
            replica.shift(id(2));
            assert_eq!((is_continued(&replica), replica.offset()), (expected, stored.offset), "{link:?}");
        }
    }

    #[test]
    fn without_a_second_id_its_zeros_open_nothing() {
        let history = History::new(id(1));
        assert_eq!(history.may_continue(ReplId::NONE.as_str().as_bytes(), -1), Err(Mismatch::UnknownId));
        let mut history = history;
        history.shift(id(2));
        history.begin_anew(id(3));
        assert_eq!(history.may_continue(id(1).as_str().as_bytes(), 0), Err(Mismatch::UnknownId));
    }

    #[test]
    fn an_rdb_file_restores_where_it_stands() {
        let (mut stored, nine) = (StoredPosition::default(), id(9));
        for (name, value) in
            [("redis-ver", "7.0.15"), ("repl-stream-db", "3"), ("repl-id", nine.as_str()), ("repl-offset", "700")]
        {
            assert_eq!(stored.position(), None);
            stored.field(name.as_bytes(), value.as_bytes());
        }
        let position = stored.position().unwrap();
        assert_eq!(position, Position { id: id(9), offset: Offset(700), db: 3 });
        let mut primary = History::new(id(1));
        primary.restore_as_primary(position);
        assert_eq!((primary.id(), primary.offset(), primary.second_repl_offset()), (id(1), Offset(700), 701));
        assert_eq!(primary.may_continue(id(9).as_str().as_bytes(), 701), Ok(()));
        let mut replica = History::new(id(1));
        replica.restore_as_replica(position);
        assert_eq!((replica.id(), replica.offset(), replica.second_repl_offset()), (id(9), Offset(700), -1));
    }

    #[test]
    fn fields_that_make_no_sense_restore_nothing() {
        for (name, value) in
            [("repl-stream-db", "-1"), ("repl-offset", "-1"), ("repl-offset", "99999999999999999999"), ("repl-id", "x")]
        {
            let (mut stored, nine) = (StoredPosition::default(), id(9));
            let good = [("repl-stream-db", "0"), ("repl-id", nine.as_str()), ("repl-offset", "1")];
            good.into_iter().chain([(name, value)]).for_each(|(name, value)| stored.field(name.as_bytes(), value.as_bytes()));
            assert_eq!(stored.position(), None, "{name} {value}");
        }
    }
}
