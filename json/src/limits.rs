//! The limits on a document, and on the work of the paths in one command.

use crate::error::Error;

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Containers within each other.
    pub depth: usize,
    /// Of [`Document::size`](crate::Document::size).
    pub size: usize,
    /// A [`Budget`]'s steps for each byte of a document's size.
    pub steps_per_byte: usize,
}

impl Limits {
    /// For clients. The depth is Redis's.
    pub const CLIENT: Limits = Limits { depth: 127, size: 1 << 30, steps_per_byte: 32 };
    /// For files and a primary's commands. Their origin had other limits, or counted sizes with other shared names.
    pub const REPLAY: Limits = Limits { depth: 256, size: 3 << 30, steps_per_byte: 1024 };
}

// The sums of a paged container have 32 bits.
const _: () = assert!(Limits::REPLAY.size < u32::MAX as usize);

/// Every document has the budget of one that is this much larger.
const SIZE_ALLOWANCE: usize = 256 << 10;

/// The work that paths may still do on a document. A step is about one visit of a node.
///
/// It suffices for dozens of passes over the document, and stops a path such as `$..*..*..*..*`, whose work grows faster.
pub struct Budget(usize);

impl Budget {
    pub fn new(document_size: usize, limits: &Limits) -> Budget {
        Budget((document_size + SIZE_ALLOWANCE) * limits.steps_per_byte)
    }

    #[inline]
    pub fn spend(&mut self, steps: usize) -> Result<(), Error> {
        if steps > self.0 {
            return Err(Error::TooMuchWork);
        }
        self.0 -= steps;
        Ok(())
    }
}
