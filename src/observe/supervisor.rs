//! The node's state for a service manager (`supervised`), in systemd's protocol: a datagram for each state, see sd_notify(3).
//!
//! States change rarely, and the manager may start later or again: its socket is looked up each time.

use super::log;
use std::env;
use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::atomic::{AtomicBool, Ordering};

/// The environment variable with the service manager's address.
pub const ADDRESS: &str = "NOTIFY_SOCKET";

/// Whether the process runs as a systemd service.
static IS_SERVICE: AtomicBool = AtomicBool::new(false);

/// From now on [`tell`] sends states.
pub fn serve() {
    IS_SERVICE.store(true, Ordering::Relaxed);
}

/// Sends a state, if the process is a service: `READY=1`, `STATUS=…`, `STOPPING=1`.
pub fn tell(state: &str) {
    if IS_SERVICE.load(Ordering::Relaxed) {
        notify(state);
    }
}

/// Sends a state. False: that failed, and the log says why.
pub fn notify(state: &str) -> bool {
    let Some(address) = env::var_os(ADDRESS).filter(|address| !address.is_empty()) else {
        log::warning("systemd supervision error: NOTIFY_SOCKET not found!");
        return false;
    };
    let sent = send(&address, state);
    if let Err(error) = &sent {
        log::warning(&format!("systemd supervision error: sd_notify: {}", -error.raw_os_error().unwrap_or_default()));
    }
    sent.is_ok()
}

fn send(address: &OsStr, state: &str) -> io::Result<usize> {
    // A name that begins with `@` is an abstract one, without a file.
    let address = match address.as_bytes() {
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(address)?,
    };
    let socket = UnixDatagram::unbound()?;
    // A manager that does not read must not block a thread that serves clients.
    socket.set_nonblocking(true)?;
    socket.send_to_addr(format!("{state}\n").as_bytes(), &address)
}
