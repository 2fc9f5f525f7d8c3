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
    /// How many of those steps may go into comparing one value with several, whatever the document's size.
    pub join_steps: usize,
}

impl Limits {
    /// For clients. The depth is Redis's.
    pub const CLIENT: Limits = Limits { depth: 127, size: 1 << 30, steps_per_byte: 32, join_steps: 8 << 20 };
    /// For files and a primary's commands. Their origin had other limits, or counted sizes with other shared names.
    pub const REPLAY: Limits = Limits { depth: 256, size: 3 << 30, steps_per_byte: 1024, join_steps: usize::MAX };
}

// The sums of a paged container have 32 bits.
const _: () = assert!(Limits::REPLAY.size < u32::MAX as usize);

/// Every document has the budget of one that is this much larger.
const SIZE_ALLOWANCE: usize = 256 << 10;
/// Further steps for the clauses of `||` and `&&`, whose work grows with the path's length: in all, and for one clause and value.
const CLAUSE_ALLOWANCE: usize = 96 << 20;
const CLAUSE_STEPS: usize = 24;

/// The work that paths may still do on a document. A step is about one visit of a node.
///
/// It suffices for dozens of passes over the document, and stops a path such as `$..*..*..*..*`, whose work grows faster.
pub struct Budget {
    steps: usize,
    join_steps: usize,
    clause_steps: usize,
    matches: usize,
}

impl Budget {
    pub fn new(document_size: usize, limits: &Limits) -> Budget {
        Budget {
            steps: (document_size + SIZE_ALLOWANCE) * limits.steps_per_byte,
            join_steps: limits.join_steps,
            clause_steps: CLAUSE_ALLOWANCE,
            matches: usize::MAX,
        }
    }

    /// Also limits the matches, whose list can be many times as large as the document.
    pub fn with_matches(self, matches: usize) -> Budget {
        Budget { matches, ..self }
    }

    #[inline]
    pub(crate) fn keep_matches(&mut self, count: usize) -> Result<(), Error> {
        self.matches = self.matches.checked_sub(count).ok_or(Error::TooManyMatches)?;
        Ok(())
    }

    /// Adds the steps for one clause, while their allowance lasts.
    pub(crate) fn allow_clause(&mut self) {
        let steps = CLAUSE_STEPS.min(self.clause_steps);
        self.clause_steps -= steps;
        self.steps += steps;
    }

    pub(crate) fn left(&self) -> usize {
        self.steps
    }

    /// Counts steps that are spent already as those of a join.
    pub(crate) fn count_join(&mut self, steps: usize) -> Result<(), Error> {
        self.join_steps = self.join_steps.checked_sub(steps).ok_or(Error::TooMuchWork)?;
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
