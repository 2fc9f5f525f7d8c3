//! [`Kernel`] on epoll, for hosts that forbid or lack io_uring. Operations behave as described at [`Ring`](super::Ring).
//!
//! Owns: which operations wait on each socket, and the receive buffers. Refuses to know: what a completion means to a connection.
//!
//! Readiness is level-triggered. The system call of an operation is made when its completion is taken, so a buffer is held only
//! from then on. Changes of interest reach the kernel once a turn, so a receive that is cancelled and armed again costs nothing.

use super::buffers::{BufferPool, Received};
use super::file_threads::{FileTask, FileThreads};
use super::ring::Limits;
use super::{Completion, Errno, Kernel, Token, Wake, syscalls};
use crate::core::tiering::file::{DirectIo, TierFile};
use hashbrown::HashMap;
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, IoSlice};
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::time::Duration;

/// Most events that one wait reports.
const EVENTS_MAX: usize = 256;
/// Most receives or accepts on one socket in a turn. The rest waits for the next turn, behind the other sockets.
const REPEATS_MAX: u32 = 16;
const READABLE: u32 = libc::EPOLLIN as u32;
const WRITABLE: u32 = libc::EPOLLOUT as u32;
/// epoll reports these events even if they were not requested. The operation's system call then returns the cause.
const ENDED: u32 = (libc::EPOLLERR | libc::EPOLLHUP) as u32;

enum Input {
    /// The descriptor is a duplicate, as the caller closes its listening sockets without telling.
    Accept(OwnedFd),
    Receive,
    ReceiveOnce(u32),
}

struct Sending {
    token: Token,
    bytes: Vec<u8>,
    done: usize,
}

/// The operations that wait on one socket.
#[derive(Default)]
struct Watched {
    input: Option<(Token, Input)>,
    output: Option<Sending>,
    /// The events that the kernel was asked for; 0: the socket is not registered with epoll.
    registered: u32,
}

/// An operation that can go on.
enum Ready {
    Input { fd: RawFd, repeats: u32 },
    Output(RawFd),
}

pub(crate) struct Epoll {
    epoll: OwnedFd,
    sockets: HashMap<RawFd, Watched>,
    /// The socket of each armed input.
    inputs: HashMap<Token, RawFd>,
    /// Sockets whose operations have changed since the last wait.
    changed: Vec<RawFd>,
    ready: VecDeque<Ready>,
    /// Completions that need no system call.
    completed: VecDeque<Completion>,
    pool: BufferPool,
    files: FileThreads,
    wake: Wake,
    /// The descriptor of [`Kernel::watch`].
    watch: Option<(RawFd, Token)>,
}

impl Epoll {
    pub(crate) fn new() -> io::Result<Epoll> {
        // SAFETY: no pointers are passed, and a new descriptor belongs to no one else.
        let epoll = unsafe { OwnedFd::from_raw_fd(syscalls::checked(libc::epoll_create1(libc::EPOLL_CLOEXEC))?) };
        let wake = Wake::new(None)?;
        let limits = Limits::default();
        // Every write is a new edge, so the counter is never read.
        control(&epoll, libc::EPOLL_CTL_ADD, wake.eventfd(), READABLE | libc::EPOLLET as u32)?;
        Ok(Epoll {
            epoll,
            sockets: HashMap::new(),
            inputs: HashMap::new(),
            changed: Vec::new(),
            ready: VecDeque::new(),
            completed: VecDeque::new(),
            pool: BufferPool::new(limits.buffers, limits.buffer_bytes, false)?,
            files: FileThreads::new(wake.clone()),
            wake,
            watch: None,
        })
    }

    pub(crate) fn wake_handle(&self) -> Wake {
        self.wake.clone()
    }

    fn arm_input(&mut self, fd: RawFd, token: Token, input: Input) {
        let earlier = self.sockets.entry(fd).or_default().input.replace((token, input));
        debug_assert!(earlier.is_none(), "one input at a time");
        self.inputs.insert(token, fd);
        self.changed.push(fd);
    }

    /// Ends the input of a socket, if it has one, and returns its last completion.
    fn end_input(&mut self, fd: RawFd, result: Result<usize, Errno>) -> Option<Completion> {
        let (token, input) = self.sockets.get_mut(&fd)?.input.take()?;
        self.inputs.remove(&token);
        match input {
            Input::Accept(_open_until_forgotten) => self.forget(fd),
            Input::Receive | Input::ReceiveOnce(_) => self.changed.push(fd),
        }
        Some(Completion::last(token, result, None))
    }

    fn end_output(&mut self, fd: RawFd, result: Result<usize, Errno>) -> Option<Completion> {
        let Sending { token, bytes, .. } = self.sockets.get_mut(&fd)?.output.take()?;
        self.changed.push(fd);
        Some(Completion::last(token, result, Some(bytes)))
    }

    fn end_both(&mut self, fd: RawFd, errno: Errno) {
        let ended = [self.end_input(fd, Err(errno)), self.end_output(fd, Err(errno))];
        self.completed.extend(ended.into_iter().flatten());
    }

    /// Removes a socket without operations at once, as its number may be used anew.
    fn forget(&mut self, fd: RawFd) {
        if self.sockets.remove(&fd).is_some_and(|watched| watched.registered != 0) {
            let _unknown_already = control(&self.epoll, libc::EPOLL_CTL_DEL, fd, 0);
        }
    }

    /// Asks the kernel for the events that the operations now wait for. If the kernel refuses, those operations end with its
    /// error.
    fn register_changes(&mut self) {
        while let Some(fd) = self.changed.pop() {
            let Some(watched) = self.sockets.get_mut(&fd) else { continue };
            let wanted = (u32::from(watched.input.is_some()) * READABLE) | (u32::from(watched.output.is_some()) * WRITABLE);
            let operation = match (watched.registered, wanted) {
                (registered, _) if registered == wanted => continue,
                (0, _) => libc::EPOLL_CTL_ADD,
                (_, 0) => libc::EPOLL_CTL_DEL,
                _ => libc::EPOLL_CTL_MOD,
            };
            match control(&self.epoll, operation, fd, wanted) {
                Ok(()) => watched.registered = wanted,
                Err(_) if wanted == 0 => watched.registered = 0,
                Err(errno) => self.end_both(fd, errno),
            }
        }
    }

    /// `None`: there is nothing to take after all.
    fn take_input(&mut self, fd: RawFd, repeats: u32) -> Option<Completion> {
        let (token, input) = self.sockets.get(&fd)?.input.as_ref()?;
        let token = *token;
        let (result, received, has_more) = match input {
            Input::Accept(_) => (syscalls::accept_now(fd).map(|accepted| accepted as usize), None, true),
            Input::Receive => match self.pool.fill(|buffer| syscalls::receive_now(fd, buffer)) {
                Some(Ok((0, _))) => return self.end_input(fd, Ok(0)),
                Some(Ok((len, received))) => (Ok(len), received, len == self.pool.buffer_bytes() as usize),
                Some(Err(errno)) => (Err(errno), None, false),
                None => (Err(Errno::NOBUFS), None, false),
            },
            &Input::ReceiveOnce(bytes_max) => return self.take_once(fd, bytes_max),
        };
        match result {
            Ok(_) => {
                if has_more && repeats > 1 {
                    self.ready.push_back(Ready::Input { fd, repeats: repeats - 1 });
                }
                Some(Completion { token, result, more: true, received, bytes: None })
            }
            Err(Errno::AGAIN) => None,
            Err(_) => self.end_input(fd, result),
        }
    }

    fn take_once(&mut self, fd: RawFd, bytes_max: u32) -> Option<Completion> {
        let mut bytes = vec![0; bytes_max as usize];
        let result = Some(syscalls::receive_now(fd, &mut bytes)).filter(|result| *result != Err(Errno::AGAIN))?;
        bytes.truncate(result.unwrap_or(0));
        Some(Completion { bytes: Some(bytes), ..self.end_input(fd, result)? })
    }

    fn go_on_sending(&mut self, fd: RawFd) -> Option<Completion> {
        let Sending { token, bytes, done } = self.sockets.get_mut(&fd)?.output.as_mut()?;
        let result = match syscalls::try_send(fd, &bytes[*done..]) {
            Ok(sent) if *done + sent < bytes.len() => {
                *done += sent;
                return Some(Completion::step(*token, *done));
            }
            Ok(_) => Ok(bytes.len()),
            Err(Errno::AGAIN) => return None,
            Err(errno) => Err(errno),
        };
        self.end_output(fd, result)
    }
}

fn control(epoll: &OwnedFd, operation: i32, fd: RawFd, events: u32) -> Result<(), Errno> {
    let mut event = libc::epoll_event { events, u64: fd as u64 };
    // SAFETY: `event` is readable for the call.
    syscalls::checked(unsafe { libc::epoll_ctl(epoll.as_raw_fd(), operation, fd, &mut event) }).map(drop)
}

impl Kernel for Epoll {
    fn accept(&mut self, fd: RawFd, token: Token) {
        // SAFETY: the caller keeps the listening socket open during this call.
        let own = unsafe { BorrowedFd::borrow_raw(fd) }.try_clone_to_owned();
        match own.and_then(|own| socket2::SockRef::from(&own).set_nonblocking(true).map(|()| own)) {
            Ok(own) => self.arm_input(own.as_raw_fd(), token, Input::Accept(own)),
            Err(error) => self.completed.push_back(Completion::last(token, Err(Errno::of(&error)), None)),
        }
    }

    fn recv(&mut self, fd: RawFd, token: Token) {
        self.arm_input(fd, token, Input::Receive);
    }

    fn recv_once(&mut self, fd: RawFd, bytes_max: u32, token: Token) {
        self.arm_input(fd, token, Input::ReceiveOnce(bytes_max));
    }

    fn watch(&mut self, fd: RawFd, token: Token) -> bool {
        self.watch = control(&self.epoll, libc::EPOLL_CTL_ADD, fd, READABLE | libc::EPOLLET as u32).ok().map(|()| (fd, token));
        self.watch.is_some()
    }

    fn recv_now(&mut self, fd: RawFd, buffer: &mut Vec<u8>, most: usize) -> usize {
        syscalls::append_now(fd, buffer, most)
    }

    fn send_vectored_now(&mut self, fd: RawFd, pieces: &[IoSlice<'_>]) -> usize {
        syscalls::send_vectored_now(fd, pieces)
    }

    fn send(&mut self, fd: RawFd, bytes: Vec<u8>, done: usize, token: Token) {
        let earlier = self.sockets.entry(fd).or_default().output.replace(Sending { token, bytes, done });
        debug_assert!(earlier.is_none(), "one send at a time");
        self.changed.push(fd);
    }

    fn write(&mut self, file: &Arc<File>, bytes: Vec<u8>, offset: u64, token: Token) {
        self.files.begin(FileTask { file: file.clone(), write: Some((bytes, offset)), syncs: false, token });
    }

    fn write_through(&mut self, file: &Arc<File>, bytes: Vec<u8>, offset: u64, token: Token) {
        self.files.begin(FileTask { file: file.clone(), write: Some((bytes, offset)), syncs: true, token });
    }

    fn sync(&mut self, file: &Arc<File>, token: Token) {
        self.files.begin(FileTask { file: file.clone(), write: None, syncs: true, token });
    }

    fn transfer(&mut self, file: &Arc<TierFile>, io: DirectIo, token: Token) {
        self.files.transfer(file, io, token);
    }

    fn cancel(&mut self, token: Token) {
        let ended = self.inputs.get(&token).copied().and_then(|fd| self.end_input(fd, Err(Errno::CANCELED)));
        self.completed.extend(ended);
    }

    fn close(&mut self, fd: RawFd) {
        if fd >= 0 {
            drop(self.give_away(fd));
        }
    }

    fn give_away(&mut self, fd: RawFd) -> OwnedFd {
        self.end_both(fd, Errno::CANCELED);
        self.forget(fd);
        // SAFETY: connections own their descriptors, and this one is not used here any more.
        unsafe { OwnedFd::from_raw_fd(fd) }
    }

    fn wake(&mut self, target: &Wake) {
        target.wake_from_outside();
    }

    fn submit(&mut self) {}

    /// Sleeps only until the first event. The timeout is rounded up to milliseconds.
    fn submit_and_coalesce(&mut self, timeout: Option<Duration>, _completions: u32, _within: Duration) -> io::Result<()> {
        self.register_changes();
        let timeout_ms = match timeout {
            _ if !self.completed.is_empty() => 0,
            Some(timeout) => i32::try_from(timeout.as_nanos().div_ceil(1_000_000)).unwrap_or(i32::MAX),
            None => -1,
        };
        let mut events = [const { std::mem::MaybeUninit::<libc::epoll_event>::uninit() }; EVENTS_MAX];
        // SAFETY: there is room for `EVENTS_MAX` events.
        let count =
            unsafe { libc::epoll_wait(self.epoll.as_raw_fd(), events.as_mut_ptr().cast(), EVENTS_MAX as i32, timeout_ms) };
        let count = syscalls::checked(count).or_else(|errno| if errno.0 == libc::EINTR { Ok(0) } else { Err(errno) })?;
        // epoll reports the events that were not handled again.
        self.ready.clear();
        for event in &events[..count as usize] {
            // SAFETY: the kernel has written the first `count` events.
            let libc::epoll_event { events, u64: fd } = unsafe { event.assume_init() };
            let fd = fd as RawFd;
            self.completed.extend(self.watch.filter(|(watched, _)| *watched == fd).map(|(_, token)| Completion::step(token, 0)));
            self.ready.extend((events & (WRITABLE | ENDED) != 0).then_some(Ready::Output(fd)));
            self.ready.extend((events & (READABLE | ENDED) != 0).then_some(Ready::Input { fd, repeats: REPEATS_MAX }));
        }
        self.completed.extend(self.files.completions());
        Ok(())
    }

    fn next_completion(&mut self) -> Option<Completion> {
        let mut next = self.completed.pop_front();
        while next.is_none() {
            next = match self.ready.pop_front()? {
                Ready::Input { fd, repeats } => self.take_input(fd, repeats),
                Ready::Output(fd) => self.go_on_sending(fd),
            };
        }
        next
    }

    #[inline]
    fn bytes(&self, received: &Received) -> &[u8] {
        self.pool.bytes(received)
    }

    #[inline]
    fn recycle(&mut self, received: Received) {
        self.pool.recycle(received);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};
    use std::os::fd::IntoRawFd;
    use std::os::unix::net::UnixStream;

    const A: Token = Token::new(1, 0, 0);
    const B: Token = Token::new(1, 0, 1);

    /// The completions of one turn that does not sleep, with the number of bytes or the error of each.
    fn turn(epoll: &mut Epoll) -> Vec<(Token, Result<usize, Errno>, bool)> {
        epoll.submit_and_wait(Some(Duration::ZERO)).unwrap();
        let mut seen = Vec::new();
        while let Some(Completion { token, result, more, received, .. }) = epoll.next_completion() {
            received.into_iter().for_each(|received| epoll.recycle(received));
            seen.push((token, result, more));
        }
        seen
    }

    fn pair() -> (RawFd, UnixStream) {
        let (ours, theirs) = UnixStream::pair().unwrap();
        (ours.into_raw_fd(), theirs)
    }

    #[test]
    fn a_receive_goes_on_until_it_is_cancelled_or_the_peer_closes() {
        let mut epoll = Epoll::new().unwrap();
        let (fd, mut peer) = pair();
        epoll.recv(fd, A);
        assert_eq!(turn(&mut epoll), []);
        peer.write_all(b"abc").unwrap();
        assert_eq!(turn(&mut epoll), [(A, Ok(3), true)]);
        peer.write_all(b"defgh").unwrap();
        epoll.cancel(A);
        assert_eq!(turn(&mut epoll), [(A, Err(Errno::CANCELED), false)]);
        epoll.recv_once(fd, 2, B);
        assert_eq!(turn(&mut epoll), [(B, Ok(2), false)]);
        drop(peer);
        assert_eq!(turn(&mut epoll), []);
        epoll.recv(fd, A);
        assert_eq!([turn(&mut epoll), turn(&mut epoll)].concat(), [(A, Ok(3), true), (A, Ok(0), false)]);
        epoll.close(fd);
    }

    #[test]
    fn a_fast_sender_gets_a_bounded_part_of_a_turn() {
        let mut epoll = Epoll::new().unwrap();
        let (fd, mut peer) = pair();
        peer.write_all(&vec![0; (REPEATS_MAX as usize + 1) * Limits::default().buffer_bytes as usize]).unwrap();
        epoll.recv(fd, A);
        assert_eq!([turn(&mut epoll).len(), turn(&mut epoll).len()], [REPEATS_MAX as usize, 1]);
        epoll.close(fd);
    }

    #[test]
    fn a_send_ends_when_all_is_taken_or_the_socket_is_closed() {
        let mut epoll = Epoll::new().unwrap();
        let (fd, mut peer) = pair();
        let bytes: Vec<u8> = (0..3_000_000u32).map(|at| (at % 251) as u8).collect();
        epoll.send(fd, bytes.clone(), 5, A);
        let mut got = Vec::new();
        let mut buffer = vec![0; 1 << 20];
        let mut ended = Vec::new();
        while got.len() < bytes.len() - 5 {
            ended.extend(turn(&mut epoll));
            let len = peer.read(&mut buffer).unwrap();
            got.extend_from_slice(&buffer[..len]);
        }
        assert!(got == bytes[5..]);
        assert_eq!(ended.pop(), Some((A, Ok(bytes.len()), false)));
        assert!(!ended.is_empty() && ended.iter().all(|(_, _, more)| *more), "{ended:?}");
        epoll.send(fd, bytes, 0, A);
        epoll.recv(fd, B);
        assert!(matches!(turn(&mut epoll)[..], [(A, Ok(_), true)]));
        epoll.close(fd);
        assert_eq!(turn(&mut epoll), [(B, Err(Errno::CANCELED), false), (A, Err(Errno::CANCELED), false)]);
    }

    #[test]
    fn an_accept_ends_when_its_socket_is_shut_down_and_closed() {
        let mut epoll = Epoll::new().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        epoll.accept(listener.as_raw_fd(), A);
        let _client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        epoll.submit_and_wait(None).unwrap();
        let Some(Completion { token: A, result: Ok(fd), more: true, .. }) = epoll.next_completion() else { panic!("no client") };
        epoll.close(fd as RawFd);
        socket2::SockRef::from(&listener).shutdown(std::net::Shutdown::Both).unwrap();
        drop(listener);
        assert_eq!(turn(&mut epoll), [(A, Err(Errno(libc::EINVAL)), false)]);
        assert!(epoll.sockets.is_empty() && epoll.inputs.is_empty());
    }

    #[test]
    fn files_are_written_beside_the_loop_which_is_woken() {
        let mut epoll = Epoll::new().unwrap();
        let path = tempfile::NamedTempFile::new().unwrap();
        let writable = Arc::new(path.reopen().unwrap());
        let read_only = Arc::new(File::open(path.path()).unwrap());
        let mut outcome = |begin: &dyn Fn(&mut Epoll)| {
            begin(&mut epoll);
            loop {
                epoll.submit_and_wait(None).unwrap();
                if let Some(Completion { result, bytes, .. }) = epoll.next_completion() {
                    return (result, bytes);
                }
            }
        };
        assert_eq!(outcome(&|epoll| epoll.write(&writable, b"cd".to_vec(), 2, A)), (Ok(2), Some(b"cd".to_vec())));
        assert_eq!(outcome(&|epoll| epoll.write_through(&writable, b"ab".to_vec(), 0, A)), (Ok(2), Some(b"ab".to_vec())));
        assert_eq!(outcome(&|epoll| epoll.sync(&writable, B)), (Ok(0), None));
        assert_eq!(
            outcome(&|epoll| epoll.write(&read_only, b"x".to_vec(), 0, A)),
            (Err(Errno(libc::EBADF)), Some(b"x".to_vec()))
        );
        assert_eq!(std::fs::read(path.path()).unwrap(), b"abcd");
    }
}
