//! The seam between a shard core and the kernel.
//!
//! Owns: one io_uring per core thread ([`Ring`]) or else one [`Epoll`], the buffers received bytes arrive in ([`buffers`]), the choice of
//! kernel features ([`features`]), wakes between cores ([`Wake`]) and the listening sockets ([`listener`]). Every
//! unsafe obligation towards the kernel ends here: a caller hands over owned memory or plain descriptors and gets
//! [`Completion`]s back.
//!
//! Refuses to know: the state of connections, clients and commands. The loop ([`runtime`]) names each operation with a [`Token`],
//! by which it tells the engine whose result has come.
//!
//! A turn of a core's loop is: take completions until there are none, act on them (receive, recycle, send), then call
//! [`Ring::submit_and_wait`] once. Replies and unsynced log writes are handed to the kernel before that, synchronously.

pub(crate) mod backend;
pub(crate) mod buffers;
pub(crate) mod coalesce;
pub(crate) mod disk;
mod enter;
mod epoll;
pub(crate) mod features;
mod file_threads;
pub(crate) mod idle;
mod kernel;
pub(crate) mod listener;
pub(crate) mod listening;
pub(crate) mod ring;
pub(crate) mod runtime;
mod syscalls;
pub(crate) mod wake;

pub(crate) use buffers::Received;
pub(crate) use epoll::Epoll;
pub(crate) use kernel::Kernel;
pub(crate) use ring::Ring;
pub(crate) use wake::Wake;

/// The caller's identifier for an operation: a kind, the index of its state machine, and the generation of that index. The
/// generation keeps a closed connection's completion from being applied to the connection that reuses the index.
///
/// ```text
///  63      56 55            32 31              0
/// +----------+----------------+-----------------+
/// |   kind   |   generation   |      index      |
/// +----------+----------------+-----------------+
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Token(u64);

impl Token {
    /// Kinds above this one belong to the ring itself.
    pub(crate) const KIND_MAX: u8 = 0xEF;
    /// Generations wrap here.
    pub(crate) const GENERATION_MAX: u32 = (1 << 24) - 1;

    /// `generation` is taken modulo `GENERATION_MAX + 1`.
    pub(crate) const fn new(kind: u8, generation: u32, index: u32) -> Self {
        assert!(kind <= Self::KIND_MAX);
        let generation = generation & Self::GENERATION_MAX;
        Self((kind as u64) << 56 | (generation as u64) << 32 | index as u64)
    }

    pub(crate) const fn kind(self) -> u8 {
        (self.0 >> 56) as u8
    }

    pub(crate) const fn generation(self) -> u32 {
        (self.0 >> 32) as u32 & Self::GENERATION_MAX
    }

    pub(crate) const fn index(self) -> u32 {
        self.0 as u32
    }
}

/// An error number of the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Errno(pub i32);

impl Errno {
    /// No receive buffer was free: recycle, then arm the receive again.
    pub const NOBUFS: Self = Self(libc::ENOBUFS);
    /// The operation was cancelled, or its descriptor closed through [`Ring::close`].
    pub const CANCELED: Self = Self(libc::ECANCELED);
    /// An accept hit the process's descriptor limit. Re-arm it after a delay.
    pub const MFILE: Self = Self(libc::EMFILE);
    /// A call that must not wait would have had to.
    const AGAIN: Self = Self(libc::EAGAIN);

    fn of(error: &std::io::Error) -> Self {
        Self(error.raw_os_error().unwrap_or(libc::EIO))
    }
}

impl From<Errno> for std::io::Error {
    fn from(errno: Errno) -> Self {
        std::io::Error::from_raw_os_error(errno.0)
    }
}

impl std::fmt::Display for Errno {
    /// The C library's text alone, as Redis prints it.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let text = std::io::Error::from_raw_os_error(self.0).to_string();
        let suffix = format!(" (os error {})", self.0);
        f.write_str(text.strip_suffix(&suffix).unwrap_or(&text))
    }
}

/// Output for one socket, of which [`Ring::send_all_now`] sends as much as the socket takes at once.
pub(crate) struct Output {
    pub fd: std::os::fd::RawFd,
    /// Not empty.
    pub bytes: Vec<u8>,
    /// How many of the bytes were sent.
    pub done: usize,
    /// Names the connection, and the [`Ring::send`] of the rest.
    pub token: Token,
}

/// An intermediate or final result of an operation.
#[derive(Debug)]
pub(crate) struct Completion {
    pub token: Token,
    /// Accept: the descriptor. Receive: the bytes, 0 when the peer has closed. Send: the bytes sent so far.
    /// Poll: the events.
    pub result: Result<usize, Errno>,
    /// Further completions of this operation will come. If false, the operation has ended and, if it is still
    /// wanted, must be armed again.
    pub more: bool,
    /// The bytes of a [`Ring::recv`]; give it back with [`Ring::recycle`].
    pub received: Option<Received>,
    /// The buffer passed to [`Ring::send`], returned to the caller; or the bytes of a [`Ring::recv_once`].
    pub bytes: Option<Vec<u8>>,
}

impl Completion {
    /// A send has made progress, which shows that its client is not idle.
    fn step(token: Token, done: usize) -> Completion {
        Completion { token, result: Ok(done), more: true, received: None, bytes: None }
    }

    /// The completion that ends an operation, without a receive buffer.
    fn last(token: Token, result: Result<usize, Errno>, bytes: Option<Vec<u8>>) -> Completion {
        Completion { token, result, more: false, received: None, bytes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_keeps_its_parts() {
        let token = Token::new(Token::KIND_MAX, Token::GENERATION_MAX, u32::MAX);
        assert_eq!((token.kind(), token.generation(), token.index()), (Token::KIND_MAX, Token::GENERATION_MAX, u32::MAX));
        assert_eq!(Token::new(1, Token::GENERATION_MAX + 1, 2).generation(), 0);
    }

    #[test]
    fn an_error_number_prints_as_in_c() {
        assert_eq!(Errno(libc::EADDRINUSE).to_string(), "Address already in use");
    }
}
