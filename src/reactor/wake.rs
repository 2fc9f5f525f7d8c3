//! Waking a core that sleeps in the kernel.
//!
//! Owns: the eventfd through which any thread wakes a core, and the descriptor through which another ring wakes it directly.
//! Refuses to know: whether the core sleeps. Waking a core that is already awake wastes 20 to 30 µs on both sides.
//!
//! A wake only ends the sleep: it carries no data, and several wakes may count as one.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A handle that wakes one ring. Clones wake the same ring. Once the ring is dropped, a wake does nothing.
#[derive(Clone, Debug)]
pub(crate) struct Wake {
    target: Arc<Target>,
}

#[derive(Debug)]
struct Target {
    /// `None`: the core has no ring.
    ring_fd: Option<RawFd>,
    alive: AtomicBool,
    eventfd: OwnedFd,
    /// Whether a wake is pending. Used by the simulated kernel, which has no ring.
    #[cfg(test)]
    rung: AtomicBool,
}

impl Wake {
    pub(super) fn new(ring_fd: Option<RawFd>) -> io::Result<Self> {
        // SAFETY: no pointers are passed.
        let fd = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC) };
        if fd < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the descriptor was just made and belongs to no one else.
        let eventfd = unsafe { OwnedFd::from_raw_fd(fd) };
        Ok(Self {
            target: Arc::new(Target {
                ring_fd,
                alive: AtomicBool::new(true),
                eventfd,
                #[cfg(test)]
                rung: AtomicBool::new(false),
            }),
        })
    }

    /// Wakes the ring from a thread that has none: the signal thread, glommio's executor, a test. One system call.
    pub(crate) fn wake_from_outside(&self) {
        #[cfg(test)]
        self.target.rung.store(true, Ordering::SeqCst);
        let one = 1u64.to_ne_bytes();
        // SAFETY: `one` is 8 readable bytes, and the eventfd is open as long as `target` lives. The result is of no
        // use: 8 bytes are written whole, and a counter at its maximum wakes all the same.
        unsafe { libc::write(self.target.eventfd.as_raw_fd(), one.as_ptr().cast(), one.len()) };
    }

    /// A handle that wakes a simulated core.
    #[cfg(test)]
    pub(crate) fn simulated() -> Wake {
        Wake::new(None).expect("a descriptor")
    }

    /// Whether the simulated core was woken since it last ran.
    #[cfg(test)]
    pub(crate) fn is_rung(&self) -> bool {
        self.target.rung.load(Ordering::SeqCst)
    }

    #[cfg(test)]
    pub(crate) fn take_rung(&self) -> bool {
        self.target.rung.swap(false, Ordering::SeqCst)
    }

    /// The ring's descriptor, or `None` if there is no ring, or not any more.
    pub(super) fn ring_fd(&self) -> Option<RawFd> {
        self.target.ring_fd.filter(|_| self.target.alive.load(Ordering::Acquire))
    }

    pub(super) fn eventfd(&self) -> RawFd {
        self.target.eventfd.as_raw_fd()
    }

    /// Marks the ring as gone. Called before the ring closes its descriptor.
    pub(super) fn retire(&self) {
        self.target.alive.store(false, Ordering::Release);
    }

    pub(super) fn same_target(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.target, &other.target)
    }
}
