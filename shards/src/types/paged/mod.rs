//! An array of bytes of a fixed length, for filters and sketches of up to gigabytes.
//!
//! The bytes are in reference-counted pages, the leaves of a tree with at most four levels of branches. A page that was never
//! written is not allocated, and a shared page or branch is copied by the first write to it. So creating and cloning an array are
//! O(1), and a write costs at most one page and the branches above it. An array of up to [`PAGE_BYTES`] is one block.
//!
//! Unwritten pages count as data from the start, so that a node accepts only the arrays that it can fill.

mod codec;

use crate::defrag::Mover;
use crate::table::prefetch;
use kvheap::account::Charge;
use std::ops::Range;
use triomphe::Arc;

/// With its reference count a page fills a size class of the allocator. That is no power of two, which would put all counts into
/// the same sets of the cache. A multiple of 8, so that no counter spans two pages.
pub const PAGE_BYTES: usize = 4352 - size_of::<usize>();
/// More children make the tree shallower, and the copy of a branch slower.
const FANOUT_BITS: u32 = 5;
const FANOUT: usize = 1 << FANOUT_BITS;
/// See [`DataType::weight`](super::DataType::weight).
const BYTES_PER_WEIGHT: usize = 32;

static ZEROS: [u8; PAGE_BYTES] = [0; _];

/// Offsets are in bytes, and must be within the array.
#[derive(Clone)]
pub struct Paged {
    root: Node,
    len: u32,
    /// The bits of a page's number that the branches consume: [`FANOUT_BITS`] for each level.
    bits: u32,
    /// Bytes of the pages that are not allocated.
    unwritten: u32,
    /// Stands for these bytes, once for an array and its clones. `None` if there are none.
    reservation: Option<Arc<Charge>>,
}

#[derive(Clone)]
enum Node {
    Page(Arc<[u8]>),
    /// `None`, at any level: all bytes below are zero.
    Branch(Option<Arc<[Node; FANOUT]>>),
}

const ABSENT: Node = Node::Branch(None);

impl Paged {
    /// `len` zeros. The length has passed [`Exec::admit`](crate::Exec::admit).
    pub fn new(len: usize) -> Paged {
        let bits = len.div_ceil(PAGE_BYTES).next_power_of_two().ilog2().next_multiple_of(FANOUT_BITS);
        let reservation = Some(Arc::new(Charge::reserved(len)));
        let len = len.try_into().expect("the length was admitted");
        Paged { root: ABSENT, len, bits, unwritten: len, reservation }
    }

    /// As [`DataType::unshare`](super::DataType::unshare).
    pub fn unshare(&mut self) {
        let shared = std::mem::replace(self, Paged::new(self.len()));
        for number in 0..shared.page_count() {
            if let Some(page) = shared.written_page(number) {
                self.page_mut(number).copy_from_slice(page);
            }
        }
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.len as usize
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// As [`DataType::weight`](super::DataType::weight).
    pub fn weight(&self) -> usize {
        self.len().div_ceil(BYTES_PER_WEIGHT)
    }

    /// About the heap bytes that the array has once all pages are written and none is shared.
    pub fn bytes(&self) -> usize {
        self.len() + self.page_count() * (size_of::<usize>() + size_of::<Node>())
    }

    pub fn page_count(&self) -> usize {
        self.len().div_ceil(PAGE_BYTES)
    }

    /// The `N` bytes of element number `index`, in an array of such elements.
    #[inline]
    pub fn get<const N: usize>(&self, index: usize) -> &[u8; N] {
        const { assert!(PAGE_BYTES.is_multiple_of(N)) };
        &self.written_page(index / (PAGE_BYTES / N)).unwrap_or(&ZEROS).as_chunks().0[index % (PAGE_BYTES / N)]
    }

    #[inline]
    pub fn get_mut<const N: usize>(&mut self, index: usize) -> &mut [u8; N] {
        const { assert!(PAGE_BYTES.is_multiple_of(N)) };
        &mut self.page_mut(index / (PAGE_BYTES / N)).as_chunks_mut().0[index % (PAGE_BYTES / N)]
    }

    #[inline]
    pub fn prefetch(&self, at: usize) {
        prefetch(self.get::<1>(at).as_ptr());
    }

    /// Several bytes. Descending for all of them together takes fewer branches, and overlaps the cache misses of each level.
    #[inline]
    pub fn gather<const N: usize>(&self, offsets: [usize; N]) -> [&u8; N] {
        let (numbers, mut nodes, mut bits) = (offsets.map(|at| at as u32 / PAGE_BYTES as u32), [&self.root; N], self.bits);
        while bits > 0 {
            bits -= FANOUT_BITS;
            for (node, number) in nodes.iter_mut().zip(numbers) {
                if let Node::Branch(Some(children)) = node {
                    *node = &children[(number >> bits) as usize % FANOUT];
                }
            }
        }
        let mut bytes = [&0; N];
        for at in 0..N {
            if let Node::Page(page) = nodes[at] {
                bytes[at] = &page[offsets[at] - numbers[at] as usize * PAGE_BYTES];
            }
        }
        bytes
    }

    /// The bytes of a range, in one part for each page.
    #[inline]
    pub fn parts(&self, range: Range<usize>) -> impl Iterator<Item = &[u8]> {
        spans(range).map(|(number, span)| &self.written_page(number).unwrap_or(&ZEROS)[span])
    }

    /// Overwrites the bytes from `at` on. Zeros allocate no page.
    pub fn write(&mut self, at: usize, mut bytes: &[u8]) {
        for (number, span) in spans(at..at + bytes.len()) {
            let (part, rest) = bytes.split_at(span.len());
            if self.written_page(number).is_some() || *part != ZEROS[..part.len()] {
                self.page_mut(number)[span].copy_from_slice(part);
            }
            bytes = rest;
        }
    }

    /// `None`: the page is not allocated, and all zeros. An allocated page may be all zeros too.
    #[inline]
    pub fn written_page(&self, number: usize) -> Option<&[u8]> {
        let (mut node, mut bits) = (&self.root, self.bits);
        loop {
            match node {
                Node::Page(page) => return Some(page),
                Node::Branch(children) => {
                    let children = children.as_ref()?;
                    bits -= FANOUT_BITS;
                    node = &children[(number >> bits) % FANOUT];
                }
            }
        }
    }

    /// Allocates or copies the page if need be.
    #[inline]
    pub fn page_mut(&mut self, number: usize) -> &mut [u8] {
        let (len, mut node, mut bits) = (self.len(), &mut self.root, self.bits);
        loop {
            if !node.is_unique() {
                if bits == 0 && matches!(node, Node::Branch(None)) {
                    self.unwritten -= page_len(len, number) as u32;
                    self.reservation.iter().for_each(|reservation| reservation.set(self.unwritten as usize));
                    self.reservation.take_if(|_| self.unwritten == 0);
                }
                node.make_unique(bits, page_len(len, number));
            }
            match node {
                Node::Page(page) => return Arc::get_mut(page).expect("the page is unique"),
                Node::Branch(children) => {
                    bits -= FANOUT_BITS;
                    node =
                        &mut children.as_mut().and_then(Arc::get_mut).expect("the branch is unique")[(number >> bits) % FANOUT];
                }
            }
        }
    }

    /// As [`DataType::free_some`](super::DataType::free_some).
    pub fn free_some(&mut self, budget: usize) -> bool {
        // Freeing a page takes as long as freeing a few elements.
        self.root.free_some(&mut budget.div_ceil(4).max(1))
    }

    /// Moves page `number`, which need not exist, and the branches that begin with it. Shared blocks stay. Returns whether there
    /// are more pages.
    pub fn defragment(&mut self, number: usize, mover: &mut Mover) -> bool {
        let (mut node, mut bits) = (&mut self.root, self.bits);
        mover.spend(1);
        while node.is_unique() {
            if number.trailing_zeros() >= bits {
                node.defragment(mover);
            }
            let Some(children) = node.unique_children() else { break };
            bits -= FANOUT_BITS;
            node = &mut children[(number >> bits) % FANOUT];
        }
        number.saturating_add(1) < self.page_count()
    }
}

impl Node {
    /// Whether the node has a block that no other array shares.
    #[inline]
    fn is_unique(&self) -> bool {
        match self {
            Node::Page(page) => page.is_unique(),
            Node::Branch(children) => children.as_ref().is_some_and(Arc::is_unique),
        }
    }

    fn unique_children(&mut self) -> Option<&mut [Node; FANOUT]> {
        if let Node::Branch(Some(children)) = self { Arc::get_mut(children) } else { None }
    }

    /// Gives the node a new block. `bits` is 0 at the level of pages.
    #[cold]
    fn make_unique(&mut self, bits: u32, page_len: usize) {
        *self = match self {
            Node::Branch(None) if bits == 0 => Node::Page(ZEROS[..page_len].into()),
            Node::Branch(None) => Node::Branch(Some(Arc::new([ABSENT; FANOUT]))),
            Node::Page(page) => Node::Page(page[..].into()),
            Node::Branch(Some(children)) => {
                // Atomic increments would wait for their cache misses one by one.
                children.iter().for_each(Node::prefetch_count);
                Node::Branch(Some(Arc::new((**children).clone())))
            }
        };
    }

    fn prefetch_count(&self) {
        match self {
            Node::Page(page) => prefetch(page.heap_ptr().cast()),
            Node::Branch(children) => children.iter().for_each(|children| prefetch(children.heap_ptr().cast())),
        }
    }

    /// Releases up to `blocks` blocks, and subtracts them. True if nothing is left.
    fn free_some(&mut self, blocks: &mut usize) -> bool {
        if matches!(self, Node::Branch(None)) {
            return true;
        }
        let is_bare = self.unique_children().is_none_or(|children| children.iter_mut().all(|child| child.free_some(blocks)));
        if !is_bare || *blocks == 0 {
            return false;
        }
        (*self, *blocks) = (ABSENT, *blocks - 1);
        true
    }

    fn defragment(&mut self, mover: &mut Mover) {
        match self {
            Node::Page(page) if mover.wants(&**page) => *page = page[..].into(),
            Node::Branch(Some(children)) if mover.wants(&**children) => *children = Arc::new((**children).clone()),
            _ => {}
        }
    }
}

/// The length of a page in an array of `len` bytes.
fn page_len(len: usize, number: usize) -> usize {
    PAGE_BYTES.min(len - number * PAGE_BYTES)
}

/// The numbers of the pages that a range touches, each with the range's part within the page.
#[inline]
fn spans(mut range: Range<usize>) -> impl Iterator<Item = (usize, Range<usize>)> {
    std::iter::from_fn(move || {
        let (number, start) = (range.start / PAGE_BYTES, range.start % PAGE_BYTES);
        let len = range.len().min(PAGE_BYTES - start);
        range.start += len;
        (len > 0).then_some((number, start..start + len))
    })
}

#[cfg(test)]
mod tests;
