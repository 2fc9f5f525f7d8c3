//! Values on Lua's stack, for functions that Lua calls. See the crate's documentation for what may not live while these run.

use kvshard::Args;
use kvshard::error::until_nul;
use mlua_sys::*;
use std::ffi::{CStr, c_char, c_int, c_void};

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

/// The first fields of Lua 5.1's `lua_State` (`lstate.h`).
#[repr(C)]
struct State {
    next: *const c_void,
    type_marks_status: [u8; 3],
    top: *const TaggedValue,
    base: *const TaggedValue,
    global: *const c_void,
    call: *const CallInfo,
}

/// The first fields of Lua 5.1's `CallInfo` (`lstate.h`).
#[repr(C)]
struct CallInfo {
    base_function_top_counter: [*const c_void; 4],
    results_wanted: c_int,
}

/// Lua 5.1's `TValue` (`lobject.h`).
#[repr(C)]
struct TaggedValue {
    value: RawValue,
    tag: c_int,
}

#[repr(C)]
union RawValue {
    number: f64,
    string: *const StringHeader,
}

/// Lua 5.1's `TString` (`lobject.h`). The string's bytes follow it.
#[repr(C)]
struct StringHeader {
    next: *const c_void,
    type_marks_reserved: [u8; 3],
    hash: u32,
    len: usize,
}

/// The first fields of Lua 5.1's `LClosure` (`lobject.h`).
#[repr(C)]
struct Closure {
    next: *const c_void,
    type_marks_kind_upvalues: [u8; 4],
    gray_list_environment: [*const c_void; 2],
    prototype: *const Prototype,
}

/// The first fields of Lua 5.1's `Proto` (`lobject.h`).
#[repr(C)]
struct Prototype {
    next: *const c_void,
    type_marks: [u8; 2],
    constants: *const c_void,
    code: *const u32,
    inner: *const *const Prototype,
    lines_locals_upvalues_source: [*const c_void; 4],
    upvalues_constants_len: [c_int; 2],
    code_len: c_int,
    lines_len: c_int,
    inner_len: c_int,
}

/// False if the value at `index` is a function in Lua, and neither it nor a function within it has an assignment to a global.
///
/// # Safety
/// `lua` is a live state, and `index` is valid.
pub(crate) unsafe fn may_assign_globals(lua: *mut lua_State, index: c_int) -> bool {
    /// `OP_SETGLOBAL` (`lopcodes.h`), in an instruction's lowest six bits.
    const SET_GLOBAL: u32 = 7;
    // SAFETY: the function on the stack keeps its prototypes alive. For the layouts see `is_result_discarded`.
    unsafe {
        if lua_type(lua, index) != LUA_TFUNCTION || lua_iscfunction(lua, index) != 0 {
            return true;
        }
        let mut unread = vec![(*lua_topointer(lua, index).cast::<Closure>()).prototype];
        while let Some(prototype) = unread.pop() {
            let Prototype { code, code_len, inner, inner_len, .. } = *prototype;
            if (0..code_len as usize).any(|at| *code.add(at) & 0x3F == SET_GLOBAL) {
                return true;
            }
            unread.extend((0..inner_len as usize).map(|at| *inner.add(at)));
        }
    }
    false
}

/// An argument of `redis.call`.
pub(crate) enum Argument<'a> {
    Number(f64),
    Bytes(&'a [u8]),
    Other,
}

/// The arguments of the running function. Lua's API would take two calls for each, which cannot be inlined.
///
/// # Safety
/// Called by a function that Lua has called. Neither the iterator nor its items are used once Lua's stack has changed.
#[inline]
pub(crate) unsafe fn arguments<'a>(lua: *mut lua_State) -> impl ExactSizeIterator<Item = Argument<'a>> {
    // SAFETY: the arguments lie between `base` and `top`, and a value's tag says what it holds. For the layouts see
    // `is_result_discarded`.
    unsafe {
        let State { base, top, .. } = *lua.cast::<State>();
        std::slice::from_raw_parts(base, top.offset_from_unsigned(base)).iter().map(|TaggedValue { value, tag }| match *tag {
            LUA_TNUMBER => Argument::Number(value.number),
            LUA_TSTRING => Argument::Bytes(std::slice::from_raw_parts(value.string.add(1).cast(), (*value.string).len)),
            _ => Argument::Other,
        })
    }
}

/// Whether the running function was called as a statement, so that it need not build a result. Lua's API does not tell this.
///
/// # Safety
/// Called by a function that Lua has called.
pub(crate) unsafe fn is_result_discarded(lua: *mut lua_State) -> bool {
    // SAFETY: a running function has a `CallInfo`. The layout is that of the vendored 5.1.5, the last release of Lua 5.1.
    unsafe { (*(*lua.cast::<State>()).call).results_wanted == 0 }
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
