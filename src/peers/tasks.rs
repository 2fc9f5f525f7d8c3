//! Tasks, timers and sockets of the calling thread's executor: glommio, or without io_uring async-executor on epoll.

mod runnable;

use crate::observe::log;
use crate::reactor::backend::{Backend, Refusal};
use crate::reactor::features::Features;
use crate::system::limits;
use async_io::Async;
use futures_lite::{AsyncRead, AsyncWrite, future};
use glommio::{LocalExecutorBuilder, Placement, net};
use socket2::{SockRef, Socket};
use std::cell::OnceCell;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, IntoRawFd, OwnedFd};
use std::rc::Rc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use std::{io, panic};

/// Memory that glommio's rings may lock, bytes.
const IO_BYTES: usize = 64 << 10;

static RING_WAIT_FLAGS: AtomicU32 = AtomicU32::new(0);

/// The flags that `src/syscall.rs` adds to a wait in a ring. `None`: the calling thread has runnable tasks, and must not wait.
pub fn ring_wait_flags() -> Option<u32> {
    (!runnable::exist()).then(|| RING_WAIT_FLAGS.load(Ordering::Relaxed))
}

type Polled = Rc<async_executor::LocalExecutor<'static>>;

thread_local! {
    /// Set on a thread that runs without io_uring.
    static POLLED: OnceCell<Polled> = const { OnceCell::new() };
}

fn polled() -> Option<Polled> {
    POLLED.with(|polled| polled.get().cloned())
}

pub(crate) enum Scheduler {
    /// No other thread may call one of its wakers: see `src/syscall.rs`.
    Ring(glommio::LocalExecutor),
    Polled(Polled),
}

impl Scheduler {
    /// Obtains the threads and descriptors of an executor for the calling thread. An error gives the cause and the remedy.
    pub(crate) fn new(backend: &Backend) -> Result<Scheduler, String> {
        // Both libraries panic if they cannot start their helper thread.
        let report = panic::take_hook();
        panic::set_hook(Box::new(|panic| {
            log::warning(&format!("Can't start the executor: {}\n{panic}", limits::explain(&io::Error::last_os_error())));
            std::process::exit(1);
        }));
        let scheduler = backend.try_io_uring(on_io_uring).map(|ring| ring.map_or_else(on_epoll, Scheduler::Ring));
        panic::set_hook(report);
        scheduler
    }

    pub(crate) fn run<T>(&self, main: impl Future<Output = T>) -> T {
        match self {
            Scheduler::Ring(executor) => executor.run(runnable::counted(main)),
            Scheduler::Polled(executor) => async_io::block_on(executor.run(main)),
        }
    }
}

fn on_io_uring(features: &Features) -> Result<glommio::LocalExecutor, Refusal> {
    if features.no_iowait {
        RING_WAIT_FLAGS.store(io_uring::EnterFlags::NO_IOWAIT.bits(), Ordering::Relaxed);
    }
    let made = LocalExecutorBuilder::new(Placement::Unbound).name("kvcore-peers").io_memory(IO_BYTES).make();
    made.map_err(|error| match io::Error::from(error) {
        error if error.raw_os_error().is_some() => {
            Refusal { text: limits::explain(&error), is_of_io_uring: error.raw_os_error() == Some(libc::ENOMEM) }
        }
        // Its own check of RLIMIT_MEMLOCK gives no error number.
        error => Refusal { text: limits::lack_of_locked_memory().unwrap_or_else(|| error.to_string()), is_of_io_uring: true },
    })
}

fn on_epoll() -> Scheduler {
    // The first timer starts the library's reactor.
    async_io::block_on(future::poll_once(async_io::Timer::after(Duration::from_secs(1))));
    Scheduler::Polled(POLLED.with(|polled| polled.get_or_init(Polled::default).clone()))
}

/// Starts a task. It does not begin before the caller awaits, as the caller may have something borrowed that the task needs.
pub(crate) fn spawn(task: impl Future<Output = ()> + 'static) {
    match polled() {
        Some(executor) => executor.spawn(task).detach(),
        // glommio runs a new task at once, up to its first await.
        None => drop(glommio::spawn_local(runnable::counted(async { (future::yield_now().await, task.await) })).detach()),
    }
}

pub(crate) async fn sleep(pause: Duration) {
    match polled() {
        Some(_) => drop(async_io::Timer::after(pause).await),
        None => glommio::timer::sleep(pause).await,
    }
}

/// Lets other tasks run between two operations on a socket that never has to wait. glommio does that by itself.
pub(crate) async fn share_thread() {
    if polled().is_some() {
        future::yield_now().await;
    }
}

pub(crate) trait Duplex: AsyncRead + AsyncWrite + Unpin {}
impl<T: AsyncRead + AsyncWrite + Unpin> Duplex for T {}

/// A connected socket, of TCP or Unix.
pub(crate) type Stream = Box<dyn Duplex>;

pub(crate) fn stream_of(socket: OwnedFd) -> io::Result<Stream> {
    Ok(match polled() {
        Some(_) => Box::new(Async::new(TcpStream::from(socket))?),
        // SAFETY: `socket` owns the descriptor, and `into_raw_fd` transfers that ownership.
        None => Box::new(unsafe { net::TcpStream::from_raw_fd(socket.into_raw_fd()) }),
    })
}

/// A stream, and a duplicate of its socket for options, addresses and shutting it down.
fn with_socket(stream: impl Duplex + AsRawFd + 'static) -> io::Result<(Stream, Socket)> {
    // SAFETY: `stream` owns the descriptor and keeps it open.
    let socket = SockRef::from(&unsafe { BorrowedFd::borrow_raw(stream.as_raw_fd()) }).try_clone()?;
    Ok((Box::new(stream), socket))
}

pub(crate) async fn connect(address: SocketAddr) -> io::Result<(Stream, Socket)> {
    match polled() {
        Some(_) => with_socket(Async::<TcpStream>::connect(address).await?),
        None => with_socket(net::TcpStream::connect(address).await?),
    }
}

pub(crate) enum Listener {
    Ring(net::TcpListener),
    Polled(Async<TcpListener>),
}

impl Listener {
    pub(crate) fn new(socket: OwnedFd) -> io::Result<Listener> {
        Ok(match polled() {
            Some(_) => Listener::Polled(Async::new(TcpListener::from(socket))?),
            // SAFETY: `socket` owns the descriptor, and `into_raw_fd` transfers that ownership.
            None => Listener::Ring(unsafe { net::TcpListener::from_raw_fd(socket.into_raw_fd()) }),
        })
    }

    pub(crate) async fn accept(&self) -> io::Result<(Stream, Socket)> {
        match self {
            Listener::Ring(listener) => with_socket(listener.accept().await?),
            Listener::Polled(listener) => with_socket(listener.accept().await?.0),
        }
    }
}
