//! Encoded commands among which long ones are held by reference, so that passing them on takes no time.

use crate::effects::{Effect, Shared, Sink};

/// A byte string that consists of own and of shared pieces.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Rope {
    own: Vec<u8>,
    /// In order.
    shared: Vec<Insert>,
    shared_bytes: usize,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Insert {
    /// How many own bytes precede it.
    at: usize,
    bytes: Shared,
}

/// Consecutive bytes of a rope.
#[derive(Clone, Copy)]
pub struct Piece<'a> {
    pub bytes: &'a [u8],
    /// The same bytes, if they can be kept by reference.
    pub shared: Option<&'a Shared>,
}

impl<'a, T: AsRef<[u8]> + ?Sized> From<&'a T> for Piece<'a> {
    fn from(bytes: &'a T) -> Self {
        Piece { bytes: bytes.as_ref(), shared: None }
    }
}

impl From<Vec<u8>> for Rope {
    fn from(own: Vec<u8>) -> Rope {
        Rope { own, ..Rope::default() }
    }
}

impl Sink for Rope {
    #[inline]
    fn tail(&mut self) -> &mut Vec<u8> {
        &mut self.own
    }

    #[inline]
    fn effect(&mut self, effect: Effect<'_>) {
        match effect.shared {
            Some(bytes) => {
                self.shared.push(Insert { at: self.own.len(), bytes: bytes.clone() });
                self.shared_bytes += bytes.len();
            }
            None => self.own.extend_from_slice(effect.resp),
        }
    }
}

impl Rope {
    /// Bytes of all pieces.
    pub fn len(&self) -> usize {
        self.own.len() + self.shared_bytes
    }

    pub fn is_empty(&self) -> bool {
        self.own.is_empty() && self.shared.is_empty()
    }

    pub fn clear(&mut self) {
        self.own.clear();
        self.shared.clear();
        self.shared_bytes = 0;
    }

    /// Bytes allocated for its own pieces.
    pub fn capacity(&self) -> usize {
        self.own.capacity()
    }

    /// All bytes in one buffer.
    pub fn into_vec(self) -> Vec<u8> {
        if self.shared.is_empty() { self.own } else { self.pieces().map(|piece| piece.bytes).collect::<Vec<_>>().concat() }
    }

    pub fn append(&mut self, other: &Rope) {
        self.shared.extend(other.shared.iter().map(|insert| Insert { at: self.own.len() + insert.at, ..insert.clone() }));
        self.own.extend_from_slice(&other.own);
        self.shared_bytes += other.shared_bytes;
    }

    /// The pieces in order; none is empty.
    pub fn pieces(&self) -> impl Iterator<Item = Piece<'_>> {
        let (mut start, last) = (0, self.shared.last().map_or(0, |insert| insert.at));
        let pairs = self.shared.iter().flat_map(move |Insert { at, bytes }| {
            let before = Piece::from(&self.own[std::mem::replace(&mut start, *at)..*at]);
            [before, Piece { bytes, shared: Some(bytes) }]
        });
        pairs.chain([Piece::from(&self.own[last..])]).filter(|piece| !piece.bytes.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Effects;

    #[test]
    fn sharing_changes_no_byte() {
        for shared in 0..16 {
            let (mut plain, mut effects) = (Effects::default(), Effects::default());
            for at in 0..4 {
                let (mut one, key) = (Effects::default(), [b'a' + at; 9]);
                let (db, words) = (usize::from(at / 3), [&b"DEL"[..], &key]);
                plain.push(db, None, words.into_iter());
                one.push_long(db, None, words.into_iter(), if shared >> at & 1 == 1 { 0 } else { 100 });
                effects.append(&mut one);
            }
            let (mut want, mut half, mut rope) = (Vec::new(), Rope::default(), Rope::default());
            effects.write_log(&mut Some(0), &mut half);
            for _ in 0..2 {
                plain.write_log(&mut Some(0), &mut want);
                rope.append(&half);
            }
            assert!(rope.len() == want.len() && rope.pieces().flat_map(|piece| piece.bytes).eq(&want));
            assert_eq!(rope.pieces().filter_map(|piece| piece.shared).count() as u32, 2 * u8::count_ones(shared));
        }
    }
}
