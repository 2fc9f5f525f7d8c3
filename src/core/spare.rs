//! A pool of output buffers, so that a reply does not start by growing an empty one.

/// The most buffers kept, and the largest that is kept, bytes.
const KEPT_MAX: usize = 64;
const KEPT_BYTES_MAX: usize = 64 << 10;

#[derive(Default)]
pub(crate) struct SpareBuffers {
    buffers: Vec<Vec<u8>>,
    /// How many of the first buffers have not been taken since the last [`SpareBuffers::trim`].
    unneeded: usize,
}

impl SpareBuffers {
    /// An empty buffer, from the pool if one is available.
    #[inline]
    pub(crate) fn take(&mut self) -> Vec<u8> {
        let buffer = self.buffers.pop().unwrap_or_default();
        self.unneeded = self.unneeded.min(self.buffers.len());
        buffer
    }

    #[inline]
    pub(crate) fn give_back(&mut self, mut buffer: Vec<u8>) {
        if buffer.capacity() > 0 && buffer.capacity() <= KEPT_BYTES_MAX && self.buffers.len() < KEPT_MAX {
            buffer.clear();
            self.buffers.push(buffer);
        }
    }

    /// Frees the buffers that have not been needed since the last call.
    pub(crate) fn trim(&mut self) {
        self.buffers.drain(..self.unneeded);
        self.unneeded = self.buffers.len();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_come_back_empty_and_not_too_many() {
        let mut spare = SpareBuffers::default();
        spare.give_back(b"reply".to_vec());
        let buffer = spare.take();
        assert!(buffer.is_empty() && buffer.capacity() >= 5);
        spare.give_back(Vec::new());
        spare.give_back(Vec::with_capacity(KEPT_BYTES_MAX + 1));
        assert_eq!(spare.take().capacity(), 0);
        (0..2 * KEPT_MAX).for_each(|_| spare.give_back(vec![0]));
        assert_eq!(spare.buffers.len(), KEPT_MAX);
    }

    #[test]
    fn only_the_buffers_that_are_needed_stay() {
        let mut spare = SpareBuffers::default();
        for _ in 0..10 {
            spare.give_back(vec![0]);
        }
        spare.trim();
        for buffer in [spare.take(), spare.take()] {
            spare.give_back(buffer);
        }
        for left in [2, 0] {
            spare.trim();
            assert_eq!(spare.buffers.len(), left);
        }
    }
}
