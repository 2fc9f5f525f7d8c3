//! `bit`: operations on 32 bits, as LuaJIT has them. Source: <https://bitop.luajit.org/api.html>.

use crate::stack::{push, set_function};
use mlua_sys::*;
use std::ffi::{CStr, c_int};

/// 2^52 + 2^51: a double of this size has its integer part in the lowest bits.
const SHIFT_TO_LOW_BITS: f64 = 6_755_399_441_055_744.0;

/// Pushes the library's table.
///
/// # Safety
/// `lua` is a live state, in protected mode.
pub(super) unsafe fn open(lua: *mut lua_State) {
    let functions: [(&CStr, lua_CFunction); 12] = [
        (c"tobit", tobit),
        (c"tohex", tohex),
        (c"bnot", bnot),
        (c"band", band),
        (c"bor", bor),
        (c"bxor", bxor),
        (c"lshift", lshift),
        (c"rshift", rshift),
        (c"arshift", arshift),
        (c"rol", rol),
        (c"ror", ror),
        (c"bswap", bswap),
    ];
    // SAFETY: the caller's promise.
    unsafe {
        lua_createtable(lua, 0, functions.len() as c_int);
        functions.into_iter().for_each(|(name, function)| set_function(lua, name, function));
    }
}

/// The lowest 32 bits of the number at `index`.
unsafe fn bits(lua: *mut lua_State, index: c_int) -> u32 {
    // SAFETY: called by Lua.
    unsafe {
        let bits = (lua_tonumber(lua, index) + SHIFT_TO_LOW_BITS).to_bits() as u32;
        if bits == 0 && lua_isnumber(lua, index) == 0 {
            luaL_typerror(lua, index, c"number".as_ptr());
        }
        bits
    }
}

unsafe fn give(lua: *mut lua_State, bits: u32) -> c_int {
    // SAFETY: called by Lua.
    unsafe { lua_pushnumber(lua, f64::from(bits as i32)) };
    1
}

/// Folds all arguments with `operation`.
unsafe fn join(lua: *mut lua_State, operation: fn(u32, u32) -> u32) -> c_int {
    // SAFETY: called by Lua.
    unsafe {
        let first = bits(lua, 1);
        let joined = (2..=lua_gettop(lua)).rev().fold(first, |joined, index| operation(joined, bits(lua, index)));
        give(lua, joined)
    }
}

/// Shifts the first argument by as many bits as the second one says, modulo 32.
unsafe fn shift(lua: *mut lua_State, operation: fn(u32, u32) -> u32) -> c_int {
    // SAFETY: called by Lua.
    unsafe {
        let shifted = bits(lua, 1);
        give(lua, operation(shifted, bits(lua, 2) & 31))
    }
}

unsafe extern "C-unwind" fn tobit(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe { give(lua, bits(lua, 1)) }
}

unsafe extern "C-unwind" fn bnot(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe { give(lua, !bits(lua, 1)) }
}

unsafe extern "C-unwind" fn bswap(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe { give(lua, bits(lua, 1).swap_bytes()) }
}

unsafe extern "C-unwind" fn band(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe { join(lua, |a, b| a & b) }
}

unsafe extern "C-unwind" fn bor(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe { join(lua, |a, b| a | b) }
}

unsafe extern "C-unwind" fn bxor(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe { join(lua, |a, b| a ^ b) }
}

unsafe extern "C-unwind" fn lshift(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe { shift(lua, |bits, by| bits << by) }
}

unsafe extern "C-unwind" fn rshift(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe { shift(lua, |bits, by| bits >> by) }
}

unsafe extern "C-unwind" fn arshift(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe { shift(lua, |bits, by| (bits as i32 >> by) as u32) }
}

unsafe extern "C-unwind" fn rol(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe { shift(lua, u32::rotate_left) }
}

unsafe extern "C-unwind" fn ror(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe { shift(lua, u32::rotate_right) }
}

/// The second argument says how many digits; below zero they are upper case.
unsafe extern "C-unwind" fn tohex(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe {
        let number = bits(lua, 1);
        let count = if lua_type(lua, 2) == LUA_TNONE { 8 } else { bits(lua, 2) as i32 };
        let digits = if count < 0 { b"0123456789ABCDEF" } else { b"0123456789abcdef" };
        let text: [u8; 8] = std::array::from_fn(|at| digits[(number >> (28 - 4 * at) & 15) as usize]);
        push(lua, &text[8 - count.unsigned_abs().min(8) as usize..]);
    }
    1
}

#[cfg(test)]
mod tests {
    use crate::interpreter::tests::check;

    #[test]
    fn bits_are_those_of_redis() {
        check(&[
            (
                "return {bit.tobit(0xffffffff), bit.tobit(2^40 + 7), bit.tobit('0x10'), bit.tobit(-1.5)}",
                "*4\r\n:-1\r\n:7\r\n:16\r\n:-2\r\n",
            ),
            ("return {bit.band(7, 14, 6), bit.bor(1, 2, 8), bit.bxor(15, 5), bit.bnot(0)}", "*4\r\n:6\r\n:11\r\n:10\r\n:-1\r\n"),
            ("return {bit.lshift(1, 33), bit.rshift(-1, 28), bit.arshift(-256, 4)}", "*3\r\n:2\r\n:15\r\n:-16\r\n"),
            (
                "return {bit.rol(0x12345678, 12), bit.ror(1, 0), bit.bswap(0x01020304)}",
                "*3\r\n:1164411171\r\n:1\r\n:67305985\r\n",
            ),
            (
                "return bit.tohex(0xbeef) .. bit.tohex(0xbeef, 4) .. bit.tohex(-1, -2) .. bit.tohex(1, -2^31)",
                "0000beefbeefFF00000001",
            ),
            ("return bit.band(1, 'x')", "bad argument #2 to 'band' (number expected, got string)"),
            ("return bit.lshift(1)", "bad argument #2 to 'lshift' (number expected, got no value)"),
        ]);
    }
}
