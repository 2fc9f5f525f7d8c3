//! The buffers that travel between cores, and the pools in which a core keeps them for reuse.

use kvheap::{Account, budget};
use kvshard::command::ArgsBuf;
use kvshard::{Args, table};

/// How many bytes ahead of a long buffer's end its cache lines are prefetched for writing ("claimed").
const CLAIMED_BYTES: usize = 512;
const LINE_BYTES: usize = 64;

/// Prefetches the next cache lines for writing. Call this before appending to a buffer that another core has read. A store that
/// waits for its cache line holds up all later ones.
#[inline]
pub(crate) fn claim_ahead<T>(buffer: &Vec<T>) {
    claim_lines(buffer, 2);
}

/// Like [`claim_ahead`], before `lines` cache lines are appended. The distance grows with the buffer, so that a short batch takes
/// no lines that it leaves unused, and nothing past the allocation is claimed, which may be another core's.
#[inline]
pub(crate) fn claim_lines<T>(buffer: &Vec<T>, lines: usize) {
    let used = size_of_val(buffer.as_slice());
    let ahead = used + used.min(CLAIMED_BYTES);
    if ahead + lines * LINE_BYTES <= allocated(buffer) {
        for line in 0..lines {
            table::prefetch_to_write(buffer.as_ptr().cast::<u8>().wrapping_add(ahead + line * LINE_BYTES));
        }
    }
}

/// Returns `reply`, and prefetches the bytes after it. Another core has written them, and a walk alternates between the replies
/// of several batches.
#[inline]
pub(crate) fn read_ahead(reply: &[u8]) -> &[u8] {
    for offset in (0..reply.len().min(CLAIMED_BYTES)).step_by(LINE_BYTES) {
        table::prefetch(reply.as_ptr_range().end.wrapping_add(CLAIMED_BYTES - offset));
    }
    reply
}

/// The arguments of many commands in two allocations. Callers that add to it must have entered the mesh's memory account.
#[derive(Default)]
pub(crate) struct Arena {
    bytes: Vec<u8>,
    ranges: Vec<(u32, u32)>,
    /// Long commands, which share their own buffers instead of being copied; and the total bytes of those buffers.
    long: Vec<ArgsBuf>,
    long_bytes: usize,
}

/// One command's location in an [`Arena`]. Without ranges, `base` is its position among the long commands.
#[derive(Clone, Copy, Default)]
pub(crate) struct Span {
    base: usize,
    ranges: (u32, u32),
}

impl Arena {
    /// Begins a command without arguments.
    #[inline]
    fn begin(&self) -> Span {
        Span { base: self.bytes.len(), ranges: (self.ranges.len() as u32, self.ranges.len() as u32) }
    }

    /// Adds an argument to the latest command.
    #[inline]
    pub(crate) fn extend(&mut self, span: &mut Span, arg: &[u8]) {
        // A command is shorter than 4 GiB (`REQUEST_BYTES_MAX`); the arena need not be.
        let start = (self.bytes.len() - span.base) as u32;
        self.bytes.extend_from_slice(arg);
        self.ranges.push((start, (self.bytes.len() - span.base) as u32));
        span.ranges.1 += 1;
    }

    #[inline(always)]
    pub(crate) fn push(&mut self, args: Args<'_>) -> Span {
        if let Some(owner) = args.owner() {
            self.long.push(args.to_buf());
            self.long_bytes += owner.len();
            return Span { base: self.long.len() - 1, ranges: (0, 0) };
        }
        claim_ahead(&self.bytes);
        claim_ahead(&self.ranges);
        let mut span = self.begin();
        let (bytes, ranges) = args.packed();
        self.bytes.extend_from_slice(bytes);
        self.ranges.extend_from_slice(ranges);
        span.ranges.1 += ranges.len() as u32;
        span
    }

    #[inline(always)]
    pub(crate) fn args(&self, span: Span) -> Args<'_> {
        if span.ranges.1 == 0 {
            return self.long[span.base].args();
        }
        Args::new(&self.bytes[span.base..], &self.ranges[span.ranges.0 as usize..span.ranges.1 as usize])
    }

    /// Fetches the beginning of a command that another core has written.
    #[inline]
    pub(crate) fn prefetch(&self, span: Span) {
        table::prefetch(self.bytes.as_ptr().wrapping_add(span.base));
        table::prefetch(self.ranges.as_ptr().wrapping_add(span.ranges.0 as usize).cast());
    }

    /// Bytes allocated.
    pub(crate) fn capacity(&self) -> usize {
        allocated(&self.bytes) + allocated(&self.ranges) + self.long_bytes
    }

    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.ranges.clear();
        self.long.clear();
        self.long_bytes = 0;
    }
}

/// A buffer that travels between cores, and is reused.
pub(crate) trait Reusable: Default {
    /// Bytes allocated.
    fn capacity(&self) -> usize;

    fn clear(&mut self);
}

/// The bytes of a buffer's capacity.
#[inline]
pub(crate) fn allocated<T>(buffer: &Vec<T>) -> usize {
    buffer.capacity() * size_of::<T>()
}

/// Bytes of buffers that one [`Pool`] keeps.
const POOL_BYTES_MAX: usize = 4 << 20;

/// A core's unused buffers of one kind.
#[derive(Default)]
pub(crate) struct Pool<T> {
    spare: Vec<Box<T>>,
    bytes: usize,
    is_used: bool,
}

impl<T: Reusable> Pool<T> {
    pub(crate) fn take(&mut self) -> Box<T> {
        let _account = Account::Mesh.enter();
        self.is_used = true;
        self.spare.pop().inspect(|buffer| self.bytes -= buffer.capacity()).unwrap_or_default()
    }

    pub(crate) fn give_back(&mut self, mut buffer: Box<T>) {
        buffer.clear();
        if self.bytes + buffer.capacity() <= POOL_BYTES_MAX.min(budget::share(Account::Mesh) as usize / 2) {
            self.bytes += buffer.capacity();
            self.spare.push(buffer);
        }
    }

    /// Frees the buffers if none was taken since the last call.
    pub(crate) fn trim(&mut self) {
        if !std::mem::take(&mut self.is_used) {
            *self = Pool::default();
        }
    }
}
