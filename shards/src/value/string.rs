//! Strings that have an allocation of their own.

use crate::defrag::Mover;
use bytes::Bytes;

/// A string longer than [`SHORT_MAX`](crate::keyspace::entry::SHORT_MAX), or one that has been modified in place.
#[derive(Clone, Debug)]
pub enum LongString {
    /// As it was set. Replies that are being sent may refer to it.
    Shared(Bytes),
    Own(Vec<u8>),
}

impl LongString {
    /// The string for changing it in place. That copies it if anything else refers to it.
    #[inline]
    pub fn to_mut(&mut self) -> &mut Vec<u8> {
        if let LongString::Shared(bytes) = self {
            *self = LongString::Own(std::mem::take(bytes).into());
        }
        let LongString::Own(bytes) = self else { unreachable!("just converted") };
        bytes
    }

    /// A reply that is under way keeps the old block until it is sent.
    pub fn defragment(&mut self, mover: &mut Mover) {
        match self {
            LongString::Shared(bytes) if mover.wants(&**bytes) => *bytes = Bytes::copy_from_slice(bytes),
            LongString::Shared(_) => {}
            LongString::Own(bytes) => mover.vec(bytes),
        }
    }

    /// Bytes allocated, roughly.
    pub fn capacity(&self) -> usize {
        match self {
            LongString::Shared(bytes) => bytes.len(),
            LongString::Own(bytes) => bytes.capacity(),
        }
    }
}

impl std::ops::Deref for LongString {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            LongString::Shared(bytes) => bytes,
            LongString::Own(bytes) => bytes,
        }
    }
}

impl From<Vec<u8>> for Box<LongString> {
    fn from(bytes: Vec<u8>) -> Self {
        Box::new(LongString::Own(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_does_not_show_in_a_reply_that_is_under_way() {
        let reply = Bytes::copy_from_slice(b"SET key value").slice(8..);
        let mut string = LongString::Shared(reply.clone());
        string.to_mut().push(b'!');
        assert_eq!((&reply[..], &string[..]), (&b"value"[..], &b"value!"[..]));
    }
}
