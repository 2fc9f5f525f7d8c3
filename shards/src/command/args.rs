//! The arguments of one command: byte ranges into the buffer they arrived in, never copied to be read.

use bytes::Bytes;

/// A value stays in the buffer in which it has arrived if that holds no more than so many other bytes.
pub const SHARED_SLACK: usize = 1024;

/// Borrowed arguments; `args[0]` is the command's name.
#[derive(Clone, Copy, Default)]
pub struct Args<'a> {
    bytes: &'a [u8],
    ranges: &'a [(u32, u32)],
    owner: Option<&'a Bytes>,
}

impl<'a> Args<'a> {
    /// `ranges` are (start, end) offsets into `bytes`; every range must lie within it.
    #[inline]
    pub fn new(bytes: &'a [u8], ranges: &'a [(u32, u32)]) -> Self {
        debug_assert!(ranges.iter().all(|&(start, end)| start <= end && end as usize <= bytes.len()));
        Args { bytes, ranges, owner: None }
    }

    /// Says that the arguments are in a buffer that can be shared. That counts only if they fill most of it.
    #[inline]
    pub fn within(self, buffer: Option<&'a Bytes>) -> Self {
        let is_filled =
            |buffer: &&Bytes| self.extent() > buffer.len() / 2 && buffer.as_ptr_range().contains(&self.bytes.as_ptr());
        Args { owner: buffer.filter(is_filled), ..self }
    }

    /// The buffer of a long request, which can be kept instead of a copy of the arguments.
    #[inline]
    pub fn owner(&self) -> Option<&'a Bytes> {
        self.owner
    }

    pub fn len(&self) -> usize {
        self.ranges.len()
    }

    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Number of bytes from the start of the first argument to the end of the last, including the bytes between arguments.
    #[inline]
    pub fn extent(&self) -> usize {
        let (first, last) = (self.ranges.first().unwrap_or(&(0, 0)), self.ranges.last().unwrap_or(&(0, 0)));
        last.1.saturating_sub(first.0) as usize
    }

    /// The bytes up to the end of the last argument, and the arguments' ranges in them: for a copy in one piece.
    #[inline]
    pub fn packed(&self) -> (&'a [u8], &'a [(u32, u32)]) {
        (&self.bytes[..self.ranges.last().map_or(0, |last| last.1 as usize)], self.ranges)
    }

    /// The argument at `index`, or `None` past the end.
    #[inline]
    pub fn get(&self, index: usize) -> Option<&'a [u8]> {
        let &(start, end) = self.ranges.get(index)?;
        self.bytes.get(start as usize..end as usize)
    }

    /// The argument at `index`. Handlers may rely on the arity check for the positions it covers; past the end it is empty.
    #[inline]
    pub fn at(&self, index: usize) -> &'a [u8] {
        self.get(index).unwrap_or_default()
    }

    /// The arguments from `index` on (empty when there are none).
    pub fn from(&self, index: usize) -> Args<'a> {
        Args { bytes: self.bytes, ranges: self.ranges.get(index..).unwrap_or_default(), owner: None }
    }

    /// The arguments `start..end`, clipped to what is there.
    pub fn slice(&self, start: usize, end: usize) -> Args<'a> {
        let end = end.min(self.ranges.len());
        Args { bytes: self.bytes, ranges: self.ranges.get(start..end).unwrap_or_default(), owner: None }
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &'a [u8]> + ExactSizeIterator + Clone + use<'a> {
        let bytes = self.bytes;
        self.ranges.iter().map(move |&(start, end)| &bytes[start as usize..end as usize])
    }

    /// Whether the argument at `index` is `word` (ASCII, without regard to case). `word` is given in lower case.
    pub fn is(&self, index: usize, word: &str) -> bool {
        self.get(index).is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes()))
    }

    /// An owned copy, for commands that outlive the buffer they came in (queued, blocked, sent to another core).
    pub fn to_buf(&self) -> ArgsBuf {
        let Some(owner) = self.owner else { return ArgsBuf::of(self.iter()) };
        let shared = Some(Box::new((owner.clone(), self.bytes.as_ptr().addr() - owner.as_ptr().addr())));
        ArgsBuf { bytes: Vec::new(), ranges: self.ranges.to_vec(), shared }
    }
}

impl std::ops::Index<usize> for Args<'_> {
    type Output = [u8];
    #[inline]
    fn index(&self, index: usize) -> &[u8] {
        self.at(index)
    }
}

/// Owned arguments in one allocation for the bytes and one for the ranges.
#[derive(Clone, Default, Debug)]
pub struct ArgsBuf {
    bytes: Vec<u8>,
    ranges: Vec<(u32, u32)>,
    /// Instead of `bytes`: the [`Args::owner`], and where the request begins in it.
    shared: Option<Box<(Bytes, usize)>>,
}

impl ArgsBuf {
    /// As [`Args::new`].
    pub fn new(bytes: Vec<u8>, ranges: Vec<(u32, u32)>) -> Self {
        ArgsBuf { bytes, ranges, shared: None }
    }

    /// Removes all arguments; their memory stays for the next ones.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.ranges.clear();
        self.shared = None;
    }

    pub fn push(&mut self, arg: &[u8]) {
        if self.shared.is_some() {
            *self = ArgsBuf::of(self.args().iter());
        }
        let start = self.bytes.len() as u32;
        self.bytes.extend_from_slice(arg);
        self.ranges.push((start, self.bytes.len() as u32));
    }

    pub fn from_slices(args: &[&[u8]]) -> Self {
        Self::of(args.iter().copied())
    }

    /// Splits `line` at every space, without quoting rules. For tests and benches.
    pub fn from_line(line: &str) -> Self {
        Self::from_slices(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
    }

    fn of<'a>(args: impl ExactSizeIterator<Item = &'a [u8]> + Clone) -> Self {
        let bytes = args.clone().map(<[u8]>::len).sum();
        let mut buf = ArgsBuf::new(Vec::with_capacity(bytes), Vec::with_capacity(args.len()));
        args.for_each(|arg| buf.push(arg));
        buf
    }

    #[inline]
    pub fn args(&self) -> Args<'_> {
        match self.shared.as_deref() {
            None => Args { bytes: &self.bytes, ranges: &self.ranges, owner: None },
            Some((owner, start)) => Args { bytes: &owner[*start..], ranges: &self.ranges, owner: Some(owner) },
        }
    }

    pub fn bytes_len(&self) -> usize {
        self.shared.as_ref().map_or(self.bytes.len(), |shared| shared.0.len())
    }
}
