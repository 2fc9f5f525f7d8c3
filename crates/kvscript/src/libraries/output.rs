//! Text built by a library function. It is kept in the host's buffer, so that an error leaks nothing, and counts against Lua's
//! memory limit.

use crate::host::{Host, count_steps};
use crate::stack::{push, raise};
use mlua_sys::*;

/// Bytes that the host's buffer keeps for the next function.
const KEPT_BYTES: usize = 64 << 10;

/// Steps charged for each table written: an empty table can be slow to traverse if it was once large.
pub(super) const STEPS_FOR_TABLE: usize = 100;

/// Needs no destructor. Only one may exist at a time, so a function that holds one never calls script functions.
pub(super) struct Output {
    lua: *mut lua_State,
    host: *mut Host,
}

impl Output {
    /// Begins with an empty text.
    ///
    /// # Safety
    /// Called by Lua. Each method can raise an error, so while the `Output` lives, the Rust frames up to Lua must hold nothing
    /// that needs to be dropped.
    pub(crate) unsafe fn new(lua: *mut lua_State) -> Output {
        // SAFETY: the caller's promise.
        unsafe {
            let host = Host::of(lua);
            (*host).text.clear();
            Output { lua, host }
        }
    }

    fn text(&mut self) -> &mut Vec<u8> {
        // SAFETY: only this library function uses the buffer until it returns, and the host does not move.
        unsafe { &mut (*self.host).text }
    }

    pub(crate) fn add(&mut self, bytes: &[u8]) {
        // SAFETY: as promised to `new`.
        unsafe {
            let room = (*self.host).memory_max.saturating_sub((*self.host).memory_used) / 2;
            let len = self.text().len();
            if len + bytes.len() > room || !(*self.host).affords(len, bytes.len()) {
                *self.text() = Vec::new();
                raise(self.lua, c"not enough memory");
            }
        }
        self.text().extend_from_slice(bytes);
    }

    pub(crate) fn clear(&mut self) {
        self.text().clear();
    }

    /// Lets the host look at the clock from time to time.
    pub(crate) fn count_steps(&mut self, steps: usize) {
        // SAFETY: as promised to `new`; nobody borrows the buffer.
        unsafe { count_steps(self.lua, steps) }
    }

    /// Pushes the text.
    pub(crate) fn push(&mut self) {
        // SAFETY: as promised to `new`. Lua copies the text, and does not know the buffer.
        unsafe { push(self.lua, &(*self.host).text) }
    }

    /// Pushes the text, and ends.
    pub(crate) fn finish(mut self) {
        self.push();
        self.release();
    }

    /// Frees the buffer if it is large.
    pub(crate) fn release(mut self) {
        self.text().clear();
        self.text().shrink_to(KEPT_BYTES);
    }
}
