//! The `cjson` settings and their accessor functions. Each returns the setting, and changes it only if given an argument.

use mlua_sys::*;
use std::ffi::{c_char, c_int};
use std::ptr::null;

/// Lives in memory of Lua, as the only upvalue of each function. `cjson.new()` makes a library with settings of its own.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct JsonSettings {
    /// Whether extremely sparse arrays become objects; they are an error otherwise.
    pub(super) encode_sparse_convert: c_int,
    /// Ratio of slots to elements beyond which an array counts as sparse; 0: never.
    pub(super) encode_sparse_ratio: c_int,
    /// Arrays up to this length are never sparse.
    pub(super) encode_sparse_safe: c_int,
    pub(super) encode_max_depth: c_int,
    /// Infinite numbers and such are an error (0), themselves (1) or `null` (2).
    pub(super) encode_invalid_numbers: c_int,
    /// Digits of a number.
    pub(super) encode_number_precision: c_int,
    /// Has no effect here: the buffer is the host's.
    pub(super) encode_keep_buffer: c_int,
    /// Whether infinite and hexadecimal numbers and such are accepted.
    pub(super) decode_invalid_numbers: c_int,
    pub(super) decode_max_depth: c_int,
    /// Whether decoded arrays get a metatable that marks them as such.
    pub(super) decode_array_with_array_mt: c_int,
}

impl Default for JsonSettings {
    fn default() -> JsonSettings {
        JsonSettings {
            encode_sparse_convert: 0,
            encode_sparse_ratio: 2,
            encode_sparse_safe: 10,
            encode_max_depth: 1000,
            encode_invalid_numbers: 0,
            encode_number_precision: 14,
            encode_keep_buffer: 1,
            decode_invalid_numbers: 1,
            decode_max_depth: 1000,
            decode_array_with_array_mt: 0,
        }
    }
}

/// The settings of the function that Lua has called.
pub(super) unsafe fn settings(lua: *mut lua_State) -> *mut JsonSettings {
    // SAFETY: `open` gives each function its settings.
    unsafe { lua_touserdata(lua, lua_upvalueindex(1)).cast() }
}

/// The settings, for a function that changes `count` of them. Arguments that are missing become nil.
unsafe fn settings_for(lua: *mut lua_State, count: c_int) -> *mut JsonSettings {
    // SAFETY: called by Lua.
    unsafe {
        luaL_argcheck(lua, c_int::from(lua_gettop(lua) <= count), count + 1, c"found too many arguments".as_ptr());
        lua_settop(lua, count);
        settings(lua)
    }
}

/// Sets a number if the argument is one, and pushes it.
unsafe fn set_integer(lua: *mut lua_State, index: c_int, setting: *mut c_int, min: c_int, max: c_int) {
    // SAFETY: called by Lua; the setting is one of this function's.
    unsafe {
        if lua_type(lua, index) != LUA_TNIL {
            let value = luaL_checkinteger(lua, index) as c_int;
            if !(min..=max).contains(&value) {
                luaL_argerror(lua, 1, lua_pushfstring(lua, c"expected integer between %d and %d".as_ptr(), min, max));
            }
            *setting = value;
        }
        lua_pushinteger(lua, lua_Integer::from(*setting));
    }
}

/// Sets a switch if there is an argument, and pushes it. `names`: what it can be set to besides a boolean; ends with null.
unsafe fn set_switch(lua: *mut lua_State, index: c_int, setting: *mut c_int, names: &[*const c_char]) {
    // SAFETY: called by Lua; the setting is one of this function's.
    unsafe {
        match lua_type(lua, index) {
            LUA_TNIL => {}
            LUA_TBOOLEAN => *setting = lua_toboolean(lua, index),
            _ => *setting = luaL_checkoption(lua, index, null(), names.as_ptr()),
        }
        match *setting {
            0 | 1 => lua_pushboolean(lua, *setting),
            other => lua_pushstring_(lua, names[other as usize]),
        }
    }
}

const OFF_ON: &[*const c_char] = &[c"off".as_ptr(), c"on".as_ptr(), null()];
const OFF_ON_NULL: &[*const c_char] = &[c"off".as_ptr(), c"on".as_ptr(), c"null".as_ptr(), null()];

pub(super) unsafe extern "C-unwind" fn encode_sparse_array(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe {
        let settings = settings_for(lua, 3);
        set_switch(lua, 1, &raw mut (*settings).encode_sparse_convert, OFF_ON);
        set_integer(lua, 2, &raw mut (*settings).encode_sparse_ratio, 0, c_int::MAX);
        set_integer(lua, 3, &raw mut (*settings).encode_sparse_safe, 0, c_int::MAX);
    }
    3
}

pub(super) unsafe extern "C-unwind" fn encode_max_depth(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe { set_integer(lua, 1, &raw mut (*settings_for(lua, 1)).encode_max_depth, 1, c_int::MAX) };
    1
}

pub(super) unsafe extern "C-unwind" fn decode_max_depth(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe { set_integer(lua, 1, &raw mut (*settings_for(lua, 1)).decode_max_depth, 1, c_int::MAX) };
    1
}

pub(super) unsafe extern "C-unwind" fn encode_number_precision(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe { set_integer(lua, 1, &raw mut (*settings_for(lua, 1)).encode_number_precision, 1, 14) };
    1
}

pub(super) unsafe extern "C-unwind" fn encode_keep_buffer(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe { set_switch(lua, 1, &raw mut (*settings_for(lua, 1)).encode_keep_buffer, OFF_ON) };
    1
}

pub(super) unsafe extern "C-unwind" fn encode_invalid_numbers(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe { set_switch(lua, 1, &raw mut (*settings_for(lua, 1)).encode_invalid_numbers, OFF_ON_NULL) };
    1
}

pub(super) unsafe extern "C-unwind" fn decode_invalid_numbers(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe { set_switch(lua, 1, &raw mut (*settings_for(lua, 1)).decode_invalid_numbers, OFF_ON) };
    1
}

pub(super) unsafe extern "C-unwind" fn decode_array_with_array_mt(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe { set_switch(lua, 1, &raw mut (*settings_for(lua, 1)).decode_array_with_array_mt, OFF_ON) };
    1
}
