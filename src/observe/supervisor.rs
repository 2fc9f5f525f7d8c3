//! The node's state for a service manager (`supervised`), in systemd's protocol: a datagram for each state, see sd_notify(3).
//!
//! States change rarely, and the manager may start later or again: its socket is looked up each time.
//!
//! A busy manager's socket is full. A thread that serves clients must not wait for it, and a lost `READY=1` makes systemd kill the
//! service. So such a state is queued, and a thread of its own waits. The crate sd-notify would block its caller, and does not reach
//! abstract sockets.

use super::log;
use super::watchdog::{self, Importance};
use std::collections::VecDeque;
use std::env;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

/// The environment variable with the service manager's address.
pub(crate) const ADDRESS: &str = "NOTIFY_SOCKET";

/// Whether the process runs as a systemd service.
static IS_SERVICE: AtomicBool = AtomicBool::new(false);

/// States for which the manager had no room, the oldest first. The first one stays here while it is being sent. No other one is
/// here twice, so the few texts of the program bound the queue.
static QUEUE: Mutex<VecDeque<&'static str>> = Mutex::new(VecDeque::new());
static IS_QUEUED: Condvar = Condvar::new();

/// From now on [`tell`] sends states.
pub(crate) fn serve() {
    IS_SERVICE.store(true, Ordering::Relaxed);
}

/// If so, a thread has to call [`send_queued`].
pub(crate) fn is_service() -> bool {
    IS_SERVICE.load(Ordering::Relaxed)
}

/// Sends a state, if the process is a service: `READY=1`, `STATUS=…`, `STOPPING=1`.
pub(crate) fn tell(state: &'static str) {
    if is_service() {
        notify(state);
    }
}

/// Sends a state or queues it, without waiting. False: there is no manager, and the log says why.
pub(crate) fn notify(state: &'static str) -> bool {
    let mut queue = queue();
    match queue.is_empty().then(|| send(state, Patience::None)) {
        Some(Ok(())) => return true,
        Some(Err(error)) if error.kind() != io::ErrorKind::WouldBlock => {
            log_failure(&error);
            return false;
        }
        Some(Err(_)) | None => {}
    }
    if let Some(earlier) = queue.iter().skip(1).position(|other| *other == state) {
        queue.remove(earlier + 1);
    }
    queue.push_back(state);
    IS_QUEUED.notify_one();
    true
}

/// Sends the queued states as the manager makes room for them, until the process ends.
pub(crate) fn send_queued() -> ! {
    let _watch = watchdog::watch_work(Importance::Auxiliary, || !queue().is_empty());
    loop {
        let state = IS_QUEUED.wait_while(queue(), |queue| queue.is_empty()).unwrap_or_else(PoisonError::into_inner)[0];
        match send(state, Patience::Endless) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => log_failure(&error),
            Ok(()) => {}
        }
        queue().pop_front();
    }
}

/// How long a sender waits for room in the manager's socket.
#[derive(PartialEq)]
enum Patience {
    None,
    Endless,
}

fn queue() -> MutexGuard<'static, VecDeque<&'static str>> {
    QUEUE.lock().unwrap_or_else(PoisonError::into_inner)
}

fn send(state: &str, patience: Patience) -> io::Result<()> {
    let address = env::var_os(ADDRESS).unwrap_or_default();
    let address = match address.as_bytes() {
        [] => return Err(io::Error::other("NOTIFY_SOCKET not found!")),
        // An abstract name, without a file.
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(&address)?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(patience == Patience::None)?;
    socket.send_to_addr(format!("{state}\n").as_bytes(), &address).map(drop)
}

fn log_failure(error: &io::Error) {
    let why = error.raw_os_error().map_or_else(|| error.to_string(), |errno| format!("sd_notify: {}", -errno));
    log::warning(&format!("systemd supervision error: {why}"));
}
