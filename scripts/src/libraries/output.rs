//! Text that a function of the libraries builds: in the host's buffer, so that an error leaves nothing behind, and within Lua's limit of memory.

use crate::host::{Host, count_steps};
use crate::stack::{push, raise};
use mlua_sys::*;

/// Bytes that the host's buffer keeps for the next function.
const KEPT_BYTES: usize = 64 << 10;

/// Steps that a table counts for whose elements are written: an empty one can take long to walk, if it was large.
pub(super) const STEPS_FOR_TABLE: usize = 100;

/// Needs no destructor. One at a time: no function that has one calls functions of scripts.
pub(super) struct Output {
    lua: *mut lua_State,
    host: *mut Host,
}

impl Output {
    /// Begins with an empty text.
    ///
    /// # Safety
    /// Called by Lua, and as long as this lives nothing lives in the functions between that needs to be dropped: each method can raise an error.
    pub unsafe fn new(lua: *mut lua_State) -> Output {
        // SAFETY: the caller's promise.
        unsafe {
            let host = Host::of(lua);
            (*host).text.clear();
            Output { lua, host }
        }
    }

    fn text(&mut self) -> &mut Vec<u8> {
        // SAFETY: the buffer is this function's until it has ended, and the host does not move.
        unsafe { &mut (*self.host).text }
    }

    pub fn add(&mut self, bytes: &[u8]) {
        // SAFETY: as promised to `new`.
        unsafe {
            let room = (*self.host).memory_max.saturating_sub((*self.host).memory_used) / 2;
            if self.text().len() + bytes.len() > room {
                *self.text() = Vec::new();
                raise(self.lua, c"not enough memory");
            }
        }
        self.text().extend_from_slice(bytes);
    }

    pub fn clear(&mut self) {
        self.text().clear();
    }

    /// Lets the host look at the clock from time to time.
    pub fn count_steps(&mut self, steps: usize) {
        // SAFETY: as promised to `new`; nobody borrows the buffer.
        unsafe { count_steps(self.lua, steps) }
    }

    /// Pushes the text.
    pub fn push(&mut self) {
        // SAFETY: as promised to `new`. Lua copies the text, and does not know the buffer.
        unsafe { push(self.lua, &(*self.host).text) }
    }

    /// Pushes the text, and ends.
    pub fn finish(mut self) {
        self.push();
        self.release();
    }

    /// Gives up a large buffer.
    pub fn release(mut self) {
        self.text().clear();
        self.text().shrink_to(KEPT_BYTES);
    }
}
