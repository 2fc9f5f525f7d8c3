//! The system calls that a core makes directly, on either back end. None of them waits for a socket.

use super::Errno;
use std::io;
use std::os::fd::RawFd;

/// Flags of a send that never waits for room in its socket.
pub(crate) const SEND_NOW: i32 = libc::MSG_NOSIGNAL | libc::MSG_DONTWAIT;

/// The result of a call that returns -1 and sets `errno` when it fails.
pub(crate) fn checked<T: PartialOrd + Default>(result: T) -> Result<T, Errno> {
    if result < T::default() { Err(Errno::of(&io::Error::last_os_error())) } else { Ok(result) }
}

/// Takes a connection from a listening socket that does not block. The new socket is in blocking mode.
pub(crate) fn accept_now(fd: RawFd) -> Result<RawFd, Errno> {
    // SAFETY: no address is asked for.
    checked(unsafe { libc::accept4(fd, std::ptr::null_mut(), std::ptr::null_mut(), libc::SOCK_CLOEXEC) })
}

pub(crate) fn try_send(fd: RawFd, bytes: &[u8]) -> Result<usize, Errno> {
    // SAFETY: `bytes` is readable for its length.
    checked(unsafe { libc::send(fd, bytes.as_ptr().cast(), bytes.len(), SEND_NOW) }).map(|sent| sent as usize)
}

/// Sends as much of `bytes` as the socket takes without blocking, and returns the count. An error counts as 0; [`Kernel::send`](super::Kernel::send)
/// then reports it.
pub(crate) fn send_now(fd: RawFd, bytes: &[u8]) -> usize {
    try_send(fd, bytes).unwrap_or(0)
}

/// Like [`send_now`], for at most 1024 pieces.
pub(crate) fn send_vectored_now(fd: RawFd, pieces: &[io::IoSlice<'_>]) -> usize {
    // SAFETY: zeroes are a valid message without address. `IoSlice` has the layout of `iovec`, and the pieces are only read.
    let sent = unsafe {
        let mut message: libc::msghdr = std::mem::zeroed();
        message.msg_iov = pieces.as_ptr().cast_mut().cast();
        message.msg_iovlen = pieces.len() as _;
        libc::sendmsg(fd, &message, SEND_NOW)
    };
    usize::try_from(sent).unwrap_or(0)
}

/// Writes all `pieces` to a file, from `offset` on.
pub(crate) fn write_all_at(fd: RawFd, mut pieces: &mut [io::IoSlice<'_>], mut offset: u64) -> io::Result<()> {
    while !pieces.is_empty() {
        let count = pieces.len().min(libc::UIO_MAXIOV as usize) as i32;
        // SAFETY: `IoSlice` has the layout of `iovec`, there are `count` of them, and the pieces are only read.
        let written = unsafe { libc::pwritev(fd, pieces.as_ptr().cast(), count, offset as libc::off_t) };
        match usize::try_from(written).map_err(|_| io::Error::last_os_error()) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => {
                io::IoSlice::advance_slices(&mut pieces, written);
                offset += written as u64;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Receives up to `most` of the available bytes into the unused capacity of `buffer`. An error counts as 0; the next
/// [`Kernel::recv`](super::Kernel::recv) then finds the connection ended.
pub(crate) fn append_now(fd: RawFd, buffer: &mut Vec<u8>, most: usize) -> usize {
    let spare = buffer.spare_capacity_mut();
    // SAFETY: the kernel writes no more than the spare capacity, and the length grows by what it has written.
    unsafe {
        let len =
            usize::try_from(libc::recv(fd, spare.as_mut_ptr().cast(), spare.len().min(most), libc::MSG_DONTWAIT)).unwrap_or(0);
        buffer.set_len(buffer.len() + len);
        len
    }
}

/// Receives the available bytes without blocking.
pub(crate) fn receive_now(fd: RawFd, buffer: &mut [u8]) -> Result<usize, Errno> {
    loop {
        // SAFETY: `buffer` is writable for its length.
        let len = unsafe { libc::recv(fd, buffer.as_mut_ptr().cast(), buffer.len(), libc::MSG_DONTWAIT) };
        if let Ok(len) = usize::try_from(len) {
            return Ok(len);
        }
        match io::Error::last_os_error().raw_os_error() {
            Some(libc::EINTR) => {}
            errno => return Err(Errno(errno.unwrap_or(libc::EIO))),
        }
    }
}
