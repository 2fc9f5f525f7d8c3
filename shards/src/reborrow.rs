//! Borrowing a part of a value, or getting the whole value back if it does not have the part.
//!
//! Rust's borrow checker rejects the plain form, `match whole.find() { Some(part) => return part, None => whole.change() }`: it
//! extends a borrow returned on one path to the other path too. Without this file every GET would need a second lookup.

/// Names a type that borrows, without its lifetime.
pub(crate) trait Borrowed {
    type Of<'a>;
}

/// Returns what `find` borrows from `whole`, or else `whole` itself with the error of `find`.
#[inline(always)]
pub(crate) fn part_or_whole<P: Borrowed, W, E>(
    whole: &mut W,
    find: impl for<'a> FnOnce(&'a mut W) -> Result<P::Of<'a>, E>,
) -> Result<P::Of<'_>, (&mut W, E)> {
    let whole: *mut W = whole;
    // SAFETY: the pointer comes from a reference that lasts as long as the result, and is used by `find` alone.
    match find(unsafe { &mut *whole }) {
        Ok(part) => Ok(part),
        // SAFETY: the borrow for `find` has ended: `E` is the same type for every lifetime 'a, so it holds nothing of that borrow.
        Err(instead) => Err((unsafe { &mut *whole }, instead)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Number;

    impl Borrowed for Number {
        type Of<'a> = &'a mut u32;
    }

    fn found_or_added(numbers: &mut Vec<u32>, number: u32) -> &mut u32 {
        let found =
            part_or_whole::<Number, _, _>(numbers, |numbers| numbers.iter_mut().find(|other| **other == number).ok_or(()));
        found.unwrap_or_else(|(numbers, ())| {
            numbers.push(number);
            numbers.last_mut().unwrap()
        })
    }

    #[test]
    fn a_part_is_borrowed_or_the_whole_is_changed() {
        let mut numbers = vec![1, 2];
        *found_or_added(&mut numbers, 2) += 10;
        *found_or_added(&mut numbers, 3) += 10;
        assert_eq!(numbers, [1, 12, 13]);
    }
}
