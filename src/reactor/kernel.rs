//! The kernel interface of a core's loop. This is a seam: io_uring or epoll in the real node, a simulated network and disk
//! in the simulation.
//!
//! Each operation is described at [`Ring`].

use super::ring::Ring;
use super::{Completion, Output, Received, Token, Wake};
use super::{listener, syscalls};
use crate::core::tiering::file::{DirectIo, TierFile};
use kvshard::rope::Rope;
use std::fs::File;
use std::io::{self, IoSlice};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::time::Duration;

pub(crate) trait Kernel {
    fn accept(&mut self, fd: RawFd, token: Token);
    fn recv(&mut self, fd: RawFd, token: Token);
    fn send(&mut self, fd: RawFd, bytes: Vec<u8>, done: usize, token: Token);
    fn write(&mut self, file: &Arc<File>, bytes: Vec<u8>, offset: u64, token: Token);
    fn write_through(&mut self, file: &Arc<File>, bytes: Vec<u8>, offset: u64, token: Token);
    fn sync(&mut self, file: &Arc<File>, token: Token);
    fn transfer(&mut self, file: &Arc<TierFile>, io: DirectIo, token: Token);
    fn cancel(&mut self, token: Token);
    fn close(&mut self, fd: RawFd);
    fn give_away(&mut self, fd: RawFd) -> OwnedFd;
    fn wake(&mut self, target: &Wake);
    fn submit(&mut self);
    fn submit_and_coalesce(&mut self, timeout: Option<Duration>, completions: u32, within: Duration) -> io::Result<()>;
    fn next_completion(&mut self) -> Option<Completion>;
    fn bytes(&self, received: &Received) -> &[u8];
    fn recycle(&mut self, received: Received);

    /// Sets the socket options of a client connection; see [`listener::set_up_accepted`].
    fn set_up_accepted(&mut self, fd: RawFd, keepalive_seconds: u32) -> io::Result<()> {
        listener::set_up_accepted(fd, keepalive_seconds)
    }

    /// Sends as much of `bytes` as the socket takes at once, and returns how much that was.
    #[inline]
    fn send_now(&mut self, fd: RawFd, bytes: &[u8]) -> usize {
        syscalls::send_now(fd, bytes)
    }

    /// Writes all of `bytes` before it returns.
    fn write_now(&mut self, file: &File, bytes: &Rope, offset: u64) -> io::Result<()> {
        let mut pieces: Vec<_> = bytes.pieces().map(|piece| IoSlice::new(piece.bytes)).collect();
        syscalls::write_all_at(file.as_raw_fd(), &mut pieces, offset)
    }

    fn send_all_now(&mut self, outputs: &mut [Output]) {
        outputs.iter_mut().for_each(|output| output.done = self.send_now(output.fd, &output.bytes));
    }

    /// Like [`Kernel::send_now`], for bytes in several pieces.
    fn send_vectored_now(&mut self, fd: RawFd, pieces: &[IoSlice<'_>]) -> usize {
        self.send_now(fd, &pieces[0])
    }

    /// Appends up to `most` bytes that have arrived to the unused capacity of `buffer`, and returns their number. No receive may
    /// be armed.
    fn recv_now(&mut self, _fd: RawFd, _buffer: &mut Vec<u8>, _most: usize) -> usize {
        0
    }

    /// Completes, with `more`, whenever `fd` becomes readable. False: this kernel cannot watch a descriptor.
    fn watch(&mut self, _fd: RawFd, _token: Token) -> bool {
        false
    }

    fn recv_once(&mut self, fd: RawFd, _bytes_max: u32, token: Token) {
        self.recv(fd, token);
    }

    fn submit_and_wait(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        self.submit_and_coalesce(timeout, 1, Duration::ZERO)
    }
}

impl Kernel for Ring {
    fn accept(&mut self, fd: RawFd, token: Token) {
        self.accept(fd, token);
    }

    fn recv(&mut self, fd: RawFd, token: Token) {
        self.recv(fd, token);
    }

    fn recv_once(&mut self, fd: RawFd, bytes_max: u32, token: Token) {
        self.recv_once(fd, bytes_max, token);
    }

    fn watch(&mut self, fd: RawFd, token: Token) -> bool {
        self.watch(fd, token)
    }

    fn send_vectored_now(&mut self, fd: RawFd, pieces: &[IoSlice<'_>]) -> usize {
        syscalls::send_vectored_now(fd, pieces)
    }

    fn recv_now(&mut self, fd: RawFd, buffer: &mut Vec<u8>, most: usize) -> usize {
        syscalls::append_now(fd, buffer, most)
    }

    #[inline]
    fn send_all_now(&mut self, outputs: &mut [Output]) {
        self.send_all_now(outputs);
    }

    fn send(&mut self, fd: RawFd, bytes: Vec<u8>, done: usize, token: Token) {
        self.send(fd, bytes, done, token);
    }

    fn write(&mut self, file: &Arc<File>, bytes: Vec<u8>, offset: u64, token: Token) {
        self.write(file.as_raw_fd(), bytes, offset, token);
    }

    fn write_through(&mut self, file: &Arc<File>, bytes: Vec<u8>, offset: u64, token: Token) {
        self.write_through(file.as_raw_fd(), bytes, offset, token);
    }

    fn sync(&mut self, file: &Arc<File>, token: Token) {
        self.sync(file.as_raw_fd(), token);
    }

    fn transfer(&mut self, file: &Arc<TierFile>, io: DirectIo, token: Token) {
        self.transfer(file.fd(), io, token);
    }

    fn cancel(&mut self, token: Token) {
        self.cancel(token);
    }

    fn close(&mut self, fd: RawFd) {
        self.close(fd);
    }

    fn give_away(&mut self, fd: RawFd) -> OwnedFd {
        self.give_away(fd)
    }

    fn wake(&mut self, target: &Wake) {
        self.wake(target);
    }

    fn submit(&mut self) {
        self.submit();
    }

    #[inline]
    fn submit_and_coalesce(&mut self, timeout: Option<Duration>, completions: u32, within: Duration) -> io::Result<()> {
        self.submit_and_coalesce(timeout, completions, within)
    }

    #[inline]
    fn next_completion(&mut self) -> Option<Completion> {
        self.next_completion()
    }

    #[inline]
    fn bytes(&self, received: &Received) -> &[u8] {
        self.bytes(received)
    }

    #[inline]
    fn recycle(&mut self, received: Received) {
        self.recycle(received);
    }
}
