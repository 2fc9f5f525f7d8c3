//! Functions on tables that replace Lua's own, which trust their arguments.
//!
//! Lua's `unpack` writes beyond its stack if the size of the range overflows (CVE-2025-46817). Its `table.insert`, `table.remove` and `table.sort` can work
//! for minutes without running an instruction, so that nobody could end the script: the length of a table of 30 elements can be a billion.

use crate::host::count_steps;
use crate::stack::raise;
use mlua_sys::*;
use std::ffi::c_int;

/// A table with more elements than this is sorted in steps.
const SORTED_AT_ONCE: c_int = 1000;

/// The length of the first argument. Raises an error if that is no table.
unsafe fn length(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe {
        luaL_checktype(lua, 1, LUA_TTABLE);
        lua_objlen(lua, 1) as c_int
    }
}

/// `unpack(table [, first [, last]])`.
///
/// # Safety
/// Called by Lua.
pub(crate) unsafe extern "C-unwind" fn unpack(lua: *mut lua_State) -> c_int {
    // SAFETY: the stack has room for all values before the first is pushed.
    unsafe {
        let len = length(lua);
        let (first, last) = (luaL_optinteger(lua, 2, 1) as c_int, luaL_optinteger(lua, 3, len.into()) as c_int);
        let count = (i64::from(last) - i64::from(first) + 1).clamp(0, c_int::MAX.into()) as c_int;
        if lua_checkstack(lua, count) == 0 {
            raise(lua, c"too many results to unpack");
        }
        (first..=last).for_each(|index| lua_rawgeti_(lua, 1, index));
        count
    }
}

/// `table.insert(table, [position,] value)`.
///
/// # Safety
/// Called by Lua.
pub(crate) unsafe extern "C-unwind" fn insert(lua: *mut lua_State) -> c_int {
    // SAFETY: the value stays on top of the stack while elements are moved.
    unsafe {
        let end = length(lua).wrapping_add(1);
        let position = match lua_gettop(lua) {
            2 => end,
            3 => luaL_checkinteger(lua, 2) as c_int,
            _ => raise(lua, c"wrong number of arguments to 'insert'"),
        };
        (position..end).rev().for_each(|index| copy_element(lua, index, index + 1));
        lua_rawseti_(lua, 1, position);
    }
    0
}

/// `table.remove(table [, position])`.
///
/// # Safety
/// Called by Lua.
pub(crate) unsafe extern "C-unwind" fn remove(lua: *mut lua_State) -> c_int {
    // SAFETY: the removed value stays on top of the stack while elements are moved.
    unsafe {
        let len = length(lua);
        let position = luaL_optinteger(lua, 2, len.into()) as c_int;
        if !(1..=len).contains(&position) {
            return 0;
        }
        lua_rawgeti_(lua, 1, position);
        (position..len).for_each(|index| copy_element(lua, index + 1, index));
        lua_pushnil(lua);
        lua_rawseti_(lua, 1, len);
    }
    1
}

unsafe fn copy_element(lua: *mut lua_State, from: c_int, to: c_int) {
    // SAFETY: called by Lua with a table as the first argument.
    unsafe {
        lua_rawgeti_(lua, 1, from);
        lua_rawseti_(lua, 1, to);
        count_steps(lua, 1);
    }
}

/// Prepares the arguments of `table.sort`: a long table that would be sorted without any instruction gets a comparison that counts its steps.
///
/// # Safety
/// Called by Lua.
pub(crate) unsafe fn sort_in_steps(lua: *mut lua_State) {
    // SAFETY: the second argument becomes the upvalue of the function that takes its place.
    unsafe {
        if length(lua) > SORTED_AT_ONCE && (lua_isnoneornil(lua, 2) != 0 || lua_iscfunction(lua, 2) != 0) {
            lua_settop(lua, 2);
            lua_pushcclosure(lua, is_less, 1);
        }
    }
}

unsafe extern "C-unwind" fn is_less(lua: *mut lua_State) -> c_int {
    // SAFETY: called by `table.sort` with two elements.
    unsafe {
        count_steps(lua, 1);
        if lua_isnil(lua, lua_upvalueindex(1)) != 0 {
            lua_pushboolean(lua, lua_lessthan(lua, 1, 2));
        } else {
            lua_pushvalue(lua, lua_upvalueindex(1));
            lua_insert(lua, 1);
            lua_call(lua, 2, 1);
        }
    }
    1
}

#[cfg(test)]
mod tests {
    use crate::interpreter::tests::{check, check_killable};

    #[test]
    fn they_do_what_luas_own_do() {
        check(&[
            ("return table.concat({unpack({1, 2, 3, 4}, 2, 3)})", "23"),
            ("return tostring(select('#', unpack({1}, 3, 1)))", "0"),
            ("return unpack({[2147483647] = 'x'}, 2147483647, 2147483647)", "x"),
            ("local t = {1, 2} table.insert(t, 3) table.insert(t, 1, 0) return table.concat(t)", "0123"),
            ("local t = {1, 2, 3, 4} return table.remove(t, 2) .. table.remove(t) .. table.concat(t)", "2413"),
            ("return tostring(select('#', table.remove({}, 1)))", "0"),
            ("local t = {} for i = 1, 2000 do t[i] = -i end table.sort(t) return t[1] .. t[2000]", "-2000-1"),
            ("table.insert({})", "wrong number of arguments to 'insert'"),
        ]);
    }

    /// Regression: the first of these crashed the process with a segmentation fault.
    #[test]
    fn no_range_is_too_large() {
        let sparse = format!("local t = {{{}}}", (0..30).map(|bit| format!("[{}] = 1,", 1 << bit)).collect::<String>());
        check(&[
            ("return {unpack({1, 2, 3}, -2147483648, 2147483647)}", "too many results to unpack"),
            ("return {unpack({1, 2, 3}, 0, 2147483647)}", "too many results to unpack"),
        ]);
        check_killable("table.insert({}, -2147483647, 1)");
        check_killable(&format!("{sparse} table.remove(t, 1)"));
        check_killable(&format!("{sparse} table.sort(t, rawequal)"));
    }
}
