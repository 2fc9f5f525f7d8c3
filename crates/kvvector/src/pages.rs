//! An array of rows of one width that grows a page at a time, so that no insertion copies more than a page.
//!
//! The first page grows by doubling, so a small array is small.

const PAGE_BYTES_MAX: usize = 256 * 1024;

/// Says of a block's address and size whether it is to be moved, against fragmentation.
pub type ShouldMove<'a> = &'a mut dyn FnMut(usize, usize) -> bool;

#[derive(Clone, Debug)]
pub struct Pages<T> {
    pages: Vec<Vec<T>>,
    /// The items in a row.
    width: usize,
    /// A page has `1 << shift` rows.
    shift: u32,
    rows: usize,
}

impl<T: Clone + Default> Pages<T> {
    pub fn new(width: usize) -> Self {
        let rows = PAGE_BYTES_MAX / (width * size_of::<T>()).clamp(1, PAGE_BYTES_MAX);
        Pages { pages: Vec::new(), width, shift: rows.ilog2(), rows: 0 }
    }

    pub(crate) fn len(&self) -> usize {
        self.rows
    }

    pub fn bytes(&self) -> usize {
        self.pages.first().map_or(0, |page| page.capacity() * size_of::<T>() * self.pages.len())
    }

    #[inline(always)]
    pub fn row(&self, row: u32) -> &[T] {
        let (page, start) = self.locate(row);
        &self.pages[page][start..start + self.width]
    }

    /// Adds rows of default values if the row does not exist yet.
    pub(crate) fn row_mut(&mut self, row: u32) -> &mut [T] {
        while self.rows <= row as usize {
            let (page, len) = self.reserve(row as usize + 1);
            page.resize(len, T::default());
        }
        let (page, start) = self.locate(row);
        &mut self.pages[page][start..start + self.width]
    }

    pub(crate) fn push(&mut self, row: &[T]) {
        assert_eq!(row.len(), self.width);
        self.reserve(self.rows + 1).0.extend_from_slice(row);
    }

    /// The first item of a row; the default value if there is no such row.
    #[inline(always)]
    pub(crate) fn get(&self, row: u32) -> T {
        let (page, start) = self.locate(row);
        self.pages.get(page).and_then(|page| page.get(start)).cloned().unwrap_or_default()
    }

    pub fn get_mut(&mut self, row: u32) -> &mut T {
        &mut self.row_mut(row)[0]
    }

    /// Moves the last row into the place of this one.
    pub fn swap_remove(&mut self, row: u32) {
        self.rows -= 1;
        let (page, start) = self.locate(self.rows as u32);
        let mut last: Vec<T> = self.pages[page].drain(start..).collect();
        self.pages.truncate(self.rows.div_ceil(1 << self.shift));
        if (row as usize) < self.rows {
            self.row_mut(row).swap_with_slice(&mut last);
        }
        if let [only] = &mut self.pages[..]
            && only.len() <= only.capacity() / 4
        {
            only.shrink_to(only.capacity() / 2);
            self.pages.shrink_to_fit();
        }
    }

    /// Moves the page that begins with this row, if there is one.
    pub fn defragment(&mut self, row: u32, should_move: ShouldMove<'_>) {
        if row == 0 {
            relocate(&mut self.pages, should_move);
        }
        if let (page, 0) = self.locate(row)
            && let Some(page) = self.pages.get_mut(page)
        {
            relocate(page, should_move);
        }
    }

    /// Frees the last page. Returns whether there was none.
    pub(crate) fn free_some(&mut self) -> bool {
        let last = self.pages.pop();
        self.rows = self.pages.len() << self.shift;
        last.is_none()
    }

    #[inline(always)]
    fn locate(&self, row: u32) -> (usize, usize) {
        ((row >> self.shift) as usize, (row & ((1 << self.shift) - 1)) as usize * self.width)
    }

    /// Grows to `rows`, or to the end of a page if that comes first. The caller fills the returned page to the returned length.
    fn reserve(&mut self, rows: usize) -> (&mut Vec<T>, usize) {
        let number = self.rows >> self.shift;
        if number == self.pages.len() {
            self.pages.push(Vec::new());
        }
        self.rows = rows.min((number + 1) << self.shift);
        let capacity = self.rows.next_power_of_two().min(1 << self.shift) * self.width;
        let page = &mut self.pages[number];
        page.reserve_exact(capacity - page.len());
        (page, (self.rows - (number << self.shift)) * self.width)
    }
}

/// Moves the items to a new block of the same capacity, if they should move.
pub(crate) fn relocate<T>(items: &mut Vec<T>, should_move: ShouldMove<'_>) {
    if !items.is_empty() && should_move(items.as_ptr().addr(), size_of_val(&items[..])) {
        let mut old = std::mem::replace(items, Vec::with_capacity(items.capacity()));
        items.append(&mut old);
    }
}
