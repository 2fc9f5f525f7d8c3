//! Comparing and copying short byte strings a word at a time, where a call of the C library would cost more than the work.

/// The number of leading bytes that are equal in both.
#[inline]
pub(crate) fn common_prefix(a: &[u8], b: &[u8]) -> usize {
    let mut shared = 0;
    for (a, b) in a.as_chunks().0.iter().zip(b.as_chunks().0) {
        let difference = u64::from_le_bytes(*a) ^ u64::from_le_bytes(*b);
        if difference != 0 {
            return shared + (difference.trailing_zeros() / 8) as usize;
        }
        shared += 8;
    }
    shared + a[shared..].iter().zip(&b[shared..]).take_while(|(a, b)| a == b).count()
}

/// Longest string for [`copy_short`].
pub(crate) const SHORT_MAX: usize = 32;

/// Copies at most [`SHORT_MAX`] bytes to the start of `to`, as two pieces of a fixed size that may overlap.
#[inline(always)]
pub(crate) fn copy_short(from: &[u8], to: &mut [u8]) {
    #[inline(always)]
    fn both_ends<const N: usize>(from: &[u8], to: &mut [u8]) {
        let last = from.len() - N;
        to[..N].copy_from_slice(&from[..N]);
        to[last..][..N].copy_from_slice(&from[last..]);
    }
    debug_assert!(from.len() <= SHORT_MAX);
    match from.len() {
        16.. => both_ends::<16>(from, to),
        8.. => both_ends::<8>(from, to),
        4.. => both_ends::<4>(from, to),
        2.. => both_ends::<2>(from, to),
        1 => to[0] = from[0],
        0 => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_length_is_copied_and_compared() {
        let from: Vec<u8> = (1..=SHORT_MAX as u8).collect();
        for len in 0..=SHORT_MAX {
            let mut to = [0; SHORT_MAX];
            copy_short(&from[..len], &mut to);
            assert!(to[..len] == from[..len] && to[len..].iter().all(|&byte| byte == 0));
            assert_eq!(
                [common_prefix(&from, &to), common_prefix(&from[..len], &from), common_prefix(&from, &from[..len])],
                [len; 3]
            );
        }
    }
}
