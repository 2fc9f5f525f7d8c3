//! Values on Lua's stack, for functions that Lua calls. See the crate's documentation for what may not live while these run.

use kvshard::Args;
use kvshard::error::until_nul;
use mlua_sys::*;
use std::ffi::{CStr, c_char, c_int};

/// The string or number at `index` as bytes. `None`: it is something else. A number becomes a string in its place.
///
/// # Safety
/// `lua` is a live state with a value at `index`, and the bytes are not used after that value has left the stack.
pub(crate) unsafe fn bytes<'a>(lua: *mut lua_State, index: c_int) -> Option<&'a [u8]> {
    let mut len = 0;
    // SAFETY: the caller's promise. Lua's strings do not move.
    unsafe {
        let start = lua_tolstring(lua, index, &raw mut len);
        if start.is_null() { None } else { Some(std::slice::from_raw_parts(start.cast(), len)) }
    }
}

/// # Safety
/// `lua` is a live state with room on its stack.
pub(crate) unsafe fn push(lua: *mut lua_State, bytes: &[u8]) {
    // SAFETY: Lua copies the bytes.
    unsafe { lua_pushlstring_(lua, bytes.as_ptr().cast::<c_char>(), bytes.len()) }
}

/// Raises an error with the calling script's source position, as `error` does.
///
/// # Safety
/// Called by Lua, and the Rust frames that the error skips hold nothing that needs to be dropped.
pub(crate) unsafe fn raise(lua: *mut lua_State, text: &'static CStr) -> ! {
    // SAFETY: the caller's promise. The stack may be full, and nobody needs the arguments any more.
    unsafe {
        lua_settop(lua, 0);
        luaL_where(lua, 1);
        lua_pushstring_(lua, text.as_ptr());
        lua_concat(lua, 2);
        lua_error(lua)
    }
}

/// The argument at `index` as bytes. Raises an error if it is neither a string nor a number.
///
/// # Safety
/// As for [`raise`], and the bytes are not used after that value has left the stack.
pub(crate) unsafe fn check_bytes<'a>(lua: *mut lua_State, index: c_int) -> &'a [u8] {
    let mut len = 0;
    // SAFETY: the caller's promise. Lua's strings do not move.
    unsafe {
        let start = luaL_checklstring(lua, index, &raw mut len);
        std::slice::from_raw_parts(start.cast(), len)
    }
}

/// As [`check_bytes`], up to the first zero byte: what a function in C sees of a string.
///
/// # Safety
/// As for [`check_bytes`].
pub(crate) unsafe fn check_text<'a>(lua: *mut lua_State, index: c_int) -> &'a [u8] {
    // SAFETY: the caller's promise.
    until_nul(unsafe { check_bytes(lua, index) })
}

/// Makes room on Lua's stack. False if that would exceed Lua's limit for one function.
///
/// # Safety
/// `lua` is a live state.
pub(crate) unsafe fn has_room(lua: *mut lua_State, slots: c_int) -> bool {
    /// Spare slots for raising an error before the stack is grown again.
    const ERROR_SLOTS: c_int = 4;
    // SAFETY: the caller's promise.
    unsafe { lua_checkstack(lua, slots + ERROR_SLOTS) != 0 || lua_checkstack(lua, slots) != 0 }
}

/// Makes room on Lua's stack, or raises an error that says `text`.
///
/// # Safety
/// As for [`raise`].
pub(crate) unsafe fn make_room(lua: *mut lua_State, slots: c_int, text: &'static CStr) {
    // SAFETY: the caller's promise. Nobody needs the arguments any more when the error is raised.
    unsafe {
        if !has_room(lua, slots) {
            lua_settop(lua, 0);
            luaL_error(lua, c"stack overflow (%s)".as_ptr(), text.as_ptr());
        }
    }
}

/// Pushes a table that stands for an error reply: `{err = text}`.
///
/// # Safety
/// As for [`push`].
pub(crate) unsafe fn push_error(lua: *mut lua_State, text: &[u8]) {
    // SAFETY: as for `push`; the table is below the text.
    unsafe {
        lua_createtable(lua, 0, 1);
        push(lua, text);
        lua_setfield(lua, -2, c"err".as_ptr());
    }
}

/// Raises an error reply.
///
/// # Safety
/// As for [`raise`].
pub(crate) unsafe fn raise_error(lua: *mut lua_State, text: &[u8]) -> ! {
    // SAFETY: the caller's promise.
    unsafe {
        push_error(lua, text);
        lua_error(lua)
    }
}

/// Raises an error reply with the code ERR.
///
/// # Safety
/// As for [`raise`].
pub(crate) unsafe fn raise_coded(lua: *mut lua_State, text: &str) -> ! {
    // SAFETY: the caller's promise.
    unsafe {
        lua_createtable(lua, 0, 1);
        lua_pushstring_(lua, c"ERR ".as_ptr());
        push(lua, text.as_bytes());
        lua_concat(lua, 2);
        lua_setfield(lua, -2, c"err".as_ptr());
        lua_error(lua)
    }
}

/// Sets `name` to a function in the table on top of the stack.
///
/// # Safety
/// `lua` is a live state with a table on top of its stack.
pub(crate) unsafe fn set_function(lua: *mut lua_State, name: &CStr, function: lua_CFunction) {
    // SAFETY: the caller's promise.
    unsafe {
        lua_pushcclosure(lua, function, 0);
        lua_setfield(lua, -2, name.as_ptr());
    }
}

/// Sets `name` to a number in the table on top of the stack.
///
/// # Safety
/// As for [`set_function`].
pub(crate) unsafe fn set_number(lua: *mut lua_State, name: &CStr, number: f64) {
    // SAFETY: the caller's promise.
    unsafe {
        lua_pushnumber(lua, number);
        lua_setfield(lua, -2, name.as_ptr());
    }
}

/// Sets `name` to a text in the table on top of the stack.
///
/// # Safety
/// As for [`set_function`].
pub(crate) unsafe fn set_text(lua: *mut lua_State, name: &CStr, text: &CStr) {
    // SAFETY: the caller's promise.
    unsafe {
        lua_pushstring_(lua, text.as_ptr());
        lua_setfield(lua, -2, name.as_ptr());
    }
}

/// Pushes a table of words.
///
/// # Safety
/// As for [`push`].
pub(crate) unsafe fn push_words(lua: *mut lua_State, words: Args<'_>) {
    // SAFETY: as for `push`. The iterator needs no destructor.
    unsafe {
        lua_createtable(lua, words.len() as c_int, 0);
        for (index, word) in words.iter().enumerate() {
            push(lua, word);
            lua_rawseti_(lua, -2, index as c_int + 1);
        }
    }
}
