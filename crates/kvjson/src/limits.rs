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
pub struct Budget {
    steps: usize,
    matches: usize,
}

impl Budget {
    pub fn new(document_size: usize, limits: &Limits) -> Budget {
        Budget { steps: (document_size + SIZE_ALLOWANCE) * limits.steps_per_byte, matches: usize::MAX }
    }

    /// Also limits the matches, whose list can be many times as large as the document.
    pub fn with_matches(self, matches: usize) -> Budget {
        Budget { matches, ..self }
    }

    #[inline]
    pub(crate) fn keep_match(&mut self) -> Result<(), Error> {
        self.matches = self.matches.checked_sub(1).ok_or(Error::TooManyMatches)?;
        Ok(())
    }

    /// So many matches are no longer kept.
    pub(crate) fn release_matches(&mut self, count: usize) {
        self.matches += count;
    }

    #[inline]
    pub fn spend(&mut self, steps: usize) -> Result<(), Error> {
        if steps > self.steps {
            return Err(Error::TooMuchWork);
        }
        self.steps -= steps;
        Ok(())
    }
}
