//! Sizes of tests under Miri, which interprets code thousands of times slower than it runs (`tests/tools/unsafe`).

/// Returns `interpreted` under Miri, otherwise `native`.
pub(crate) const fn size<T: Copy>(native: T, interpreted: T) -> T {
    if cfg!(miri) { interpreted } else { native }
}
