//! A node and its distance in one integer, which heaps compare in one instruction.

const SIGN: u32 = 1 << 31;

/// Ordered by distance, then by node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Candidate(u64);

impl Candidate {
    /// NaN becomes infinity.
    #[inline(always)]
    pub(crate) fn new(distance: f32, node: u32) -> Candidate {
        let bits = distance.min(f32::INFINITY).to_bits();
        Candidate(u64::from(if bits & SIGN == 0 { bits | SIGN } else { !bits }) << 32 | u64::from(node))
    }

    #[inline(always)]
    pub fn distance(self) -> f32 {
        let key = (self.0 >> 32) as u32;
        f32::from_bits(if key & SIGN == 0 { !key } else { key ^ SIGN })
    }

    #[inline(always)]
    pub fn node(self) -> u32 {
        self.0 as u32
    }
}
