//! Encoded commands among which long ones are held by reference, so that passing them on takes no time.

use crate::effects::{Effect, Shared, Sink};

/// A byte string that consists of own and of shared pieces.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Rope {
    own: Vec<u8>,
    /// In order.
    shared: Vec<Insert>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Insert {
    /// How many own bytes precede it.
    at: usize,
    bytes: Shared,
    /// How many of `bytes` have been taken from the rope.
    taken: usize,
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

/// What [`Rope::take_front`] has taken.
#[derive(PartialEq, Eq, Debug)]
pub enum Front {
    Own,
    /// A slice of a shared piece. With the last slice comes the piece, as freeing it may take long.
    Slice(Option<Shared>),
}

impl From<Vec<u8>> for Rope {
    fn from(own: Vec<u8>) -> Rope {
        Rope { own, shared: Vec::new() }
    }
}

impl Sink for Rope {
    #[inline]
    fn bytes(&mut self) -> &mut Vec<u8> {
        &mut self.own
    }

    #[inline]
    fn effect(&mut self, effect: Effect<'_>) {
        match effect.shared {
            Some(bytes) => self.shared.push(Insert { at: self.own.len(), bytes: bytes.clone(), taken: 0 }),
            None => self.own.extend_from_slice(effect.resp),
        }
    }
}

impl Rope {
    /// Bytes of all pieces.
    pub fn len(&self) -> usize {
        self.own.len() + self.shared.iter().map(|insert| insert.bytes.len() - insert.taken).sum::<usize>()
    }

    pub fn is_empty(&self) -> bool {
        self.own.is_empty() && self.shared.is_empty()
    }

    pub fn clear(&mut self) {
        self.own.clear();
        self.shared.clear();
    }

    pub fn append(&mut self, other: &Rope) {
        self.shared.extend(other.shared.iter().map(|insert| Insert { at: self.own.len() + insert.at, ..insert.clone() }));
        self.own.extend_from_slice(&other.own);
    }

    /// The pieces in order; none is empty.
    pub fn pieces(&self) -> impl Iterator<Item = Piece<'_>> {
        let (mut start, last) = (0, self.shared.last().map_or(0, |insert| insert.at));
        let pairs = self.shared.iter().flat_map(move |Insert { at, bytes, taken }| {
            let before = Piece::from(&self.own[std::mem::replace(&mut start, *at)..*at]);
            [before, Piece { bytes: &bytes[*taken..], shared: (*taken == 0).then_some(bytes) }]
        });
        pairs.chain([Piece::from(&self.own[last..])]).filter(|piece| !piece.bytes.is_empty())
    }

    /// Moves the first piece to the empty buffer `out`; of a shared piece, at most `slice_bytes`.
    pub fn take_front(&mut self, slice_bytes: usize, out: &mut Vec<u8>) -> Front {
        match self.shared.first_mut() {
            None => std::mem::swap(out, &mut self.own),
            Some(Insert { at: 0, bytes, taken }) => {
                let end = bytes.len().min(*taken + slice_bytes);
                out.extend_from_slice(&bytes[std::mem::replace(taken, end)..end]);
                return Front::Slice((end == bytes.len()).then(|| self.shared.remove(0).bytes));
            }
            Some(&mut Insert { at, .. }) => {
                out.extend(self.own.drain(..at));
                self.shared.iter_mut().for_each(|insert| insert.at -= at);
            }
        }
        Front::Own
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
                [&mut plain, &mut one]
                    .into_iter()
                    .for_each(|to| to.push(usize::from(at / 3), None, [&b"DEL"[..], &key].into_iter()));
                one.share_last(if shared >> at & 1 == 1 { 0 } else { 100 });
                effects.append(&mut one);
            }
            let (mut want, mut half, mut rope) = (Vec::new(), Rope::default(), Rope::default());
            effects.write_log(&mut Some(0), &mut half);
            for _ in 0..2 {
                plain.write_log(&mut Some(0), &mut want);
                rope.append(&half);
            }
            let mut spent = 0;
            while !rope.is_empty() {
                assert!(rope.len() == want.len() && rope.pieces().flat_map(|piece| piece.bytes).eq(&want));
                let mut front = Vec::new();
                if let Front::Slice(piece) = rope.take_front(10, &mut front) {
                    assert!(front.len() <= 10);
                    spent += u32::from(piece.is_some());
                }
                assert!(want.drain(..front.len()).eq(front));
            }
            assert_eq!((want.len(), spent), (0, 2 * u8::count_ones(shared)));
        }
    }
}
