//! `setfenv`, limited to the run that calls it.
//!
//! A script can name only its own functions, and the globals that it can name are read-only. But the functions of a library outlive
//! a call, and serve all users. So the first environment of each is noted when it is changed, and put back when the call ends.
//! Chunks from `loadstring` keep what they are given: a library may store one with its sandbox.
//!
//! With `lua-enable-deprecated-api` the change lasts, and is one of the library's [state](crate::functions).

use crate::host::Host;
use crate::sandbox::call_wrapped;
use mlua_sys::*;
use std::ffi::{CStr, c_int};

/// Makes the table from functions to their first environments.
///
/// # Safety
/// `lua` is a live state in protected mode, and `host` is its host.
pub(crate) unsafe fn open(lua: *mut lua_State, host: *mut Host) {
    // SAFETY: the caller's promise. The stack is as before afterwards.
    unsafe {
        lua_createtable(lua, 0, 0);
        lua_createtable(lua, 0, 1);
        lua_pushstring_(lua, c"k".as_ptr());
        lua_setfield(lua, -2, c"__mode".as_ptr());
        lua_setmetatable(lua, -2);
        (*host).environments = luaL_ref(lua, LUA_REGISTRYINDEX);
    }
}

/// Pushes the function that the first argument of `setfenv` names, or nil. Lua's own `setfenv` then reports what is wrong.
unsafe fn push_target(lua: *mut lua_State) {
    // SAFETY: called by a function that Lua has called. `lua_Debug` is filled by Lua before it is read.
    unsafe {
        let (mut frame, level): (lua_Debug, _) = (std::mem::zeroed(), lua_tointeger(lua, 1) as c_int);
        if lua_type(lua, 1) == LUA_TFUNCTION {
            lua_pushvalue(lua, 1);
        } else if level >= 0 && lua_getstack(lua, level, &raw mut frame) != 0 {
            lua_getinfo(lua, c"f".as_ptr(), &raw mut frame);
        } else {
            lua_pushnil(lua);
        }
    }
}

/// Whether the value on top of the stack is a function that a library's own text defines.
unsafe fn is_of_library(lua: *mut lua_State) -> bool {
    // SAFETY: as for `push_target`. `lua_getinfo` pops the copy, and the function keeps its source's name alive.
    unsafe {
        let mut about: lua_Debug = std::mem::zeroed();
        lua_type(lua, -1) == LUA_TFUNCTION && {
            lua_pushvalue(lua, -1);
            lua_getinfo(lua, c">S".as_ptr(), &raw mut about);
            CStr::from_ptr(about.source) == crate::functions::CHUNK_NAME
        }
    }
}

pub(crate) unsafe extern "C-unwind" fn setfenv(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua, as a function that `sandbox::wrap` has made. The original finds its arguments as they were.
    unsafe {
        let (host, arguments) = (Host::of(lua), lua_gettop(lua));
        push_target(lua);
        let is_of_library = is_of_library(lua);
        if is_of_library && (*host).options.has_deprecated_api {
            crate::functions::announce_change(lua);
        } else if is_of_library {
            lua_rawgeti_(lua, LUA_REGISTRYINDEX, (*host).environments);
            lua_pushvalue(lua, -2);
            lua_rawget_(lua, -2);
            if lua_type(lua, -1) == LUA_TNIL {
                lua_pushvalue(lua, -3);
                lua_getfenv(lua, -1);
                (*host).has_changed_environments = true;
                lua_rawset(lua, -4);
            }
        }
        lua_settop(lua, arguments);
        call_wrapped(lua)
    }
}

/// Gives the functions their first environments back. Allocates nothing.
///
/// # Safety
/// As for [`open`], which has been called.
#[cold]
pub(crate) unsafe fn restore(lua: *mut lua_State, host: *mut Host) {
    // SAFETY: the caller's promise. A table's entries may be cleared while it is traversed.
    unsafe {
        lua_rawgeti_(lua, LUA_REGISTRYINDEX, (*host).environments);
        lua_pushnil(lua);
        while lua_next(lua, -2) != 0 {
            lua_setfenv(lua, -2);
            lua_pushvalue(lua, -1);
            lua_pushnil(lua);
            lua_rawset(lua, -4);
        }
        lua_pop(lua, 1);
    }
}
