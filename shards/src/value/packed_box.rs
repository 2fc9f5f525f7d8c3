//! `PackedBox`: a box whose pointer needs no alignment.
//!
//! A hash, set or sorted set is an enum of pointers. With aligned ones its tag takes 8 bytes of each entry, and with these and
//! [`Thin`](super::thin::Thin) it takes one.

use crate::defrag::Mover;
use std::mem::ManuallyDrop;
use std::ops::{Deref, DerefMut};
use std::ptr::NonNull;

/// The pointer is that of a [`Box`], which this owns.
#[repr(C, packed)]
pub struct PackedBox<T>(NonNull<T>);

// SAFETY: it owns its contents as a box does.
unsafe impl<T: Send> Send for PackedBox<T> {}
// SAFETY: as above.
unsafe impl<T: Sync> Sync for PackedBox<T> {}

impl<T> PackedBox<T> {
    pub(super) fn new(contents: T) -> Self {
        PackedBox(NonNull::from(Box::leak(Box::new(contents))))
    }

    pub(super) fn into_box(self) -> Box<T> {
        // SAFETY: the pointer is a box's, and its former owner is not dropped.
        unsafe { Box::from_raw(ManuallyDrop::new(self).0.as_ptr()) }
    }

    /// See [`Mover::boxed`].
    pub(super) fn moved(&mut self, mover: &mut Mover) -> &mut T {
        // SAFETY: the pointer is a box's. That box is never dropped, and the pointer stays valid unless the box is replaced, after
        // which nothing can panic.
        let mut boxed = ManuallyDrop::new(unsafe { Box::from_raw(self.0.as_ptr()) });
        mover.boxed(&mut boxed);
        self.0 = NonNull::from(Box::leak(ManuallyDrop::into_inner(boxed)));
        self
    }
}

impl<T> Deref for PackedBox<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        // SAFETY: the contents are owned, and borrowed as long as their owner.
        unsafe { &*self.0.as_ptr() }
    }
}

impl<T> DerefMut for PackedBox<T> {
    #[inline]
    fn deref_mut(&mut self) -> &mut T {
        // SAFETY: as in `deref`, and the owner is borrowed exclusively.
        unsafe { &mut *self.0.as_ptr() }
    }
}

impl<T: Clone> Clone for PackedBox<T> {
    fn clone(&self) -> Self {
        PackedBox::new(T::clone(self))
    }
}

impl<T> Drop for PackedBox<T> {
    fn drop(&mut self) {
        drop(PackedBox(self.0).into_box());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::rc::Rc;

    #[test]
    fn the_contents_are_dropped_once_wherever_they_move() {
        let contents = Rc::new(7);
        let mut boxed = (0u8, PackedBox::new(contents.clone()));
        let before = std::ptr::from_ref(&*boxed.1);
        assert_eq!(**boxed.1.moved(&mut Mover::new(|_| true, 1)), 7);
        assert_ne!(std::ptr::from_ref(&*boxed.1), before);
        let copy = boxed.1.clone().into_box();
        assert_eq!((size_of_val(&boxed), Rc::strong_count(&contents)), (9, 3));
        drop((boxed, copy));
        assert_eq!(Rc::strong_count(&contents), 1);
    }
}
