//! The output of an encoding that may be too long to hold: a buffer, and a function that empties it.

/// A sink's buffer is drained once it has this many bytes.
pub const PART_BYTES: usize = 64 << 10;

/// Takes the bytes out of a buffer.
pub type Drain<'a> = &'a mut dyn FnMut(&mut Vec<u8>);

/// The last bytes stay in the buffer, for its owner to take.
pub struct Sink<'a> {
    buffer: &'a mut Vec<u8>,
    drain: Drain<'a>,
}

impl<'a> Sink<'a> {
    pub fn new(buffer: &'a mut Vec<u8>, drain: Drain<'a>) -> Self {
        Sink { buffer, drain }
    }

    /// The buffer, for appending a few bytes.
    pub fn buffer(&mut self) -> &mut Vec<u8> {
        self.buffer
    }

    /// Appends any number of bytes.
    pub fn write(&mut self, bytes: &[u8]) {
        for part in bytes.chunks(PART_BYTES) {
            self.drain_if_full();
            self.buffer.extend_from_slice(part);
        }
    }

    #[inline]
    pub fn drain_if_full(&mut self) {
        if self.buffer.len() >= PART_BYTES {
            (self.drain)(self.buffer);
        }
    }

    pub(super) fn split(&mut self) -> (&mut Vec<u8>, Drain<'_>) {
        (self.buffer, self.drain)
    }
}

/// The parts that a whole encoding gives. `advance` writes a slice, and returns true if more follow.
#[cfg(test)]
pub(crate) fn parts_of(mut advance: impl FnMut(&mut Sink<'_>) -> bool) -> Vec<Vec<u8>> {
    let mut parts = Vec::new();
    loop {
        let mut buffer = Vec::new();
        let has_more = advance(&mut Sink::new(&mut buffer, &mut |part| parts.push(std::mem::take(part))));
        parts.push(buffer);
        if !has_more {
            return parts;
        }
    }
}
