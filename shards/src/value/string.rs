//! Strings that have an allocation of their own.

use crate::defrag::Mover;
use bytes::Bytes;
use kvheap::account::Charge;
use kvheap::{Account, block_bytes};

/// A string longer than [`SHORT_MAX`](crate::keyspace::entry::SHORT_MAX), or one that has been modified in place.
#[derive(Clone, Debug)]
pub enum LongString {
    /// As it was set. Replies that are being sent may refer to it.
    Shared(SharedString),
    Own(Vec<u8>),
}

/// A string in a block of [`Account::Shared`]. It counts as data while a key holds it, however long others keep the block.
#[derive(Debug)]
pub struct SharedString {
    bytes: Bytes,
    block_bytes: usize,
    _charge: Charge,
}

/// Turns a buffer into one that requests, keys, replies and the replication stream can share.
pub fn shareable(mut buffer: Vec<u8>) -> Bytes {
    buffer.shrink_to_fit();
    Account::Shared.adopt(buffer).into()
}

impl SharedString {
    /// Only a string that is made as data is charged. A copy for a save or a rollback is not.
    fn new(bytes: Bytes, block_bytes: usize) -> SharedString {
        let charged = if Account::current() == Account::Data { block_bytes } else { 0 };
        SharedString { bytes, block_bytes, _charge: Charge::of_shared(charged) }
    }

    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }
}

impl Clone for SharedString {
    fn clone(&self) -> SharedString {
        SharedString::new(self.bytes.clone(), self.block_bytes)
    }
}

impl LongString {
    /// The string `part`, which lies in a buffer from [`shareable`].
    pub fn within(buffer: &Bytes, part: &[u8]) -> LongString {
        LongString::Shared(SharedString::new(buffer.slice_ref(part), block_bytes(buffer.len())))
    }

    pub fn shared(bytes: Vec<u8>) -> LongString {
        let block_bytes = block_bytes(bytes.len());
        LongString::Shared(SharedString::new(shareable(bytes), block_bytes))
    }

    pub fn copy_of(bytes: &[u8]) -> LongString {
        LongString::shared(Account::Shared.within(|| bytes.to_vec()))
    }

    /// See [`DataType::unshare`](crate::types::DataType::unshare).
    pub fn unshare(&mut self) {
        if let LongString::Shared(string) = self {
            *self = LongString::copy_of(&string.bytes);
        }
    }

    /// The string for changing it in place. That copies it if anything else refers to it.
    #[inline]
    pub fn to_mut(&mut self) -> &mut Vec<u8> {
        if let LongString::Shared(string) = self {
            *self = LongString::Own(Account::Data.adopt(std::mem::take(&mut string.bytes).into()));
        }
        let LongString::Own(bytes) = self else { unreachable!("just converted") };
        bytes
    }

    /// A reply that is under way keeps the old block until it is sent.
    pub fn defragment(&mut self, mover: &mut Mover) {
        match self {
            LongString::Shared(string) if mover.wants(&*string.bytes) => self.unshare(),
            LongString::Shared(_) => {}
            LongString::Own(bytes) => mover.vec(bytes),
        }
    }

    /// Bytes allocated, roughly.
    pub fn capacity(&self) -> usize {
        match self {
            LongString::Shared(SharedString { bytes, .. }) => bytes.len(),
            LongString::Own(bytes) => bytes.capacity(),
        }
    }
}

impl std::ops::Deref for LongString {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            LongString::Shared(SharedString { bytes, .. }) => bytes,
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
        let mut string = LongString::within(&reply, &reply);
        string.to_mut().push(b'!');
        assert_eq!((&reply[..], &string[..]), (&b"value"[..], &b"value!"[..]));
    }
}
