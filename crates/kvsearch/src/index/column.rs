//! A sparse array by id, in pages: it grows without copying its values, and frees a page with its last value.

use kvshard::table::prefetch;

/// Ids in a page.
const PAGE: u32 = 256;

pub(crate) struct Column<T> {
    pages: Vec<Page<T>>,
    /// The capacity of all pages.
    capacity: usize,
}

struct Page<T> {
    slots: Vec<Option<T>>,
    used: u32,
}

impl<T> Default for Column<T> {
    fn default() -> Self {
        Column { pages: Vec::new(), capacity: 0 }
    }
}

impl<T> Column<T> {
    #[inline]
    pub(crate) fn get(&self, id: u32) -> Option<&T> {
        self.pages.get((id / PAGE) as usize)?.slots.get((id % PAGE) as usize)?.as_ref()
    }

    #[inline]
    pub(crate) fn prefetch(&self, id: u32) {
        if let Some(slot) = self.pages.get((id / PAGE) as usize).and_then(|page| page.slots.get((id % PAGE) as usize)) {
            let first = std::ptr::from_ref(slot).cast::<u8>();
            prefetch(first);
            prefetch(first.wrapping_add(size_of_val(slot) - 1));
        }
    }

    pub(crate) fn get_mut(&mut self, id: u32) -> Option<&mut T> {
        self.pages.get_mut((id / PAGE) as usize)?.slots.get_mut((id % PAGE) as usize)?.as_mut()
    }

    /// Sets or removes a value, and returns the old one.
    pub(crate) fn replace(&mut self, id: u32, value: Option<T>) -> Option<T> {
        let Some(value) = value else { return self.take(id) };
        let (number, at) = ((id / PAGE) as usize, (id % PAGE) as usize);
        if self.pages.len() <= number {
            self.pages.resize_with(number + 1, || Page { slots: Vec::new(), used: 0 });
        }
        let page = &mut self.pages[number];
        if page.slots.len() <= at {
            let len = (at + 1).next_power_of_two();
            self.capacity += len - page.slots.len();
            page.slots.resize_with(len, || None);
        }
        let old = page.slots[at].replace(value);
        page.used += u32::from(old.is_none());
        old
    }

    pub(crate) fn take(&mut self, id: u32) -> Option<T> {
        let page = self.pages.get_mut((id / PAGE) as usize)?;
        let old = page.slots.get_mut((id % PAGE) as usize)?.take()?;
        page.used -= 1;
        if page.used == 0 {
            self.capacity -= std::mem::take(&mut page.slots).len();
        }
        if self.capacity == 0 {
            self.pages = Vec::new();
        }
        Some(old)
    }

    /// Without the memory that the values point to.
    pub(crate) fn bytes(&self) -> usize {
        self.capacity * size_of::<Option<T>>() + self.pages.capacity() * size_of::<Page<T>>()
    }

    /// Frees a page. Returns whether none is left.
    pub(crate) fn free_some(&mut self) -> bool {
        self.capacity -= self.pages.pop().map_or(0, |page| page.slots.len());
        self.pages.is_empty()
    }
}
