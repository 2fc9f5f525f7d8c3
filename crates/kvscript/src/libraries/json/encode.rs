//! `cjson.encode`.

use super::settings::{JsonSettings, settings};
use crate::host::check_depth;
use crate::libraries::output::{Output, STEPS_FOR_TABLE};
use crate::stack::{bytes, has_room};
use mlua_sys::*;
use std::ffi::{CStr, c_int};

pub(super) unsafe extern "C-unwind" fn encode(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua. Neither the encoder nor its output needs to be dropped.
    unsafe {
        luaL_argcheck(lua, c_int::from(lua_gettop(lua) == 1), 1, c"expected 1 argument".as_ptr());
        let mut encoder = Encoder { lua, settings: settings(lua), output: Output::new(lua) };
        encoder.value(0);
        encoder.output.finish();
    }
    1
}

struct Encoder {
    lua: *mut lua_State,
    settings: *const JsonSettings,
    output: Output,
}

impl Encoder {
    /// Raises an error about the value at `index`.
    unsafe fn refuse(&self, index: c_int, reason: &'static CStr) {
        // SAFETY: called by Lua.
        unsafe {
            let kind = luaL_typename(self.lua, index);
            luaL_error(self.lua, c"Cannot serialise %s: %s".as_ptr(), kind, reason.as_ptr());
        }
    }

    /// Writes the value on top of the stack, and leaves it there. `depth`: tables around it.
    unsafe fn value(&mut self, depth: c_int) {
        let lua = self.lua;
        // SAFETY: called by Lua.
        unsafe {
            self.output.count_steps(1);
            match lua_type(lua, -1) {
                LUA_TSTRING => self.string(-1),
                LUA_TNUMBER => self.number(-1),
                LUA_TBOOLEAN if lua_toboolean(lua, -1) != 0 => self.output.add(b"true"),
                LUA_TBOOLEAN => self.output.add(b"false"),
                LUA_TTABLE => self.table(depth + 1),
                LUA_TNIL => self.output.add(b"null"),
                LUA_TLIGHTUSERDATA if lua_touserdata(lua, -1).is_null() => self.output.add(b"null"),
                _ => self.refuse(-1, c"type not supported"),
            }
        }
    }

    unsafe fn table(&mut self, depth: c_int) {
        let lua = self.lua;
        // SAFETY: called by Lua.
        unsafe {
            check_depth(lua);
            if depth > (*self.settings).encode_max_depth || !has_room(lua, 3) {
                luaL_error(lua, c"Cannot serialise, excessive nesting (%d)".as_ptr(), depth);
            }
            self.output.count_steps(STEPS_FOR_TABLE);
            let has_mark = luaL_getmetafield(lua, -1, super::IS_ARRAY.as_ptr()) != LUA_TNIL;
            let is_marked = has_mark && lua_toboolean(lua, -1) != 0;
            lua_pop(lua, c_int::from(has_mark));
            let len = if is_marked { lua_objlen(lua, -1) as c_int } else { self.array_len() };
            if len <= 0 && !is_marked {
                return self.object(depth);
            }
            self.output.add(b"[");
            for index in 1..=len {
                if index > 1 {
                    self.output.add(b",");
                }
                lua_rawgeti_(lua, -1, index);
                self.value(depth);
                lua_pop(lua, 1);
            }
            self.output.add(b"]");
        }
    }

    /// The greatest key of the table on top of the stack if all of its keys are positive integers. Otherwise, or if it is empty, no more than 0.
    unsafe fn array_len(&mut self) -> c_int {
        let (lua, settings) = (self.lua, self.settings);
        // SAFETY: called by Lua.
        unsafe {
            let (mut max, mut count): (c_int, c_int) = (0, 0);
            lua_pushnil(lua);
            while lua_next(lua, -2) != 0 {
                lua_pop(lua, 1);
                let key = if lua_type(lua, -1) == LUA_TNUMBER { lua_tonumber(lua, -1) } else { 0.0 };
                if key < 1.0 || key.floor() != key {
                    lua_pop(lua, 1);
                    return -1;
                }
                // Mimics the processor's conversion to int: keys out of range make the table an object.
                if key > f64::from(max) {
                    max = if key > f64::from(c_int::MAX) { c_int::MIN } else { key as c_int };
                }
                count += 1;
                self.output.count_steps(1);
            }
            let ratio = (*settings).encode_sparse_ratio;
            if ratio > 0 && max > count.wrapping_mul(ratio) && max > (*settings).encode_sparse_safe {
                if (*settings).encode_sparse_convert == 0 {
                    self.refuse(-1, c"excessively sparse array");
                }
                return -1;
            }
            max
        }
    }

    unsafe fn object(&mut self, depth: c_int) {
        let lua = self.lua;
        // SAFETY: called by Lua. Keys stay as they are: a number is not made a string.
        unsafe {
            self.output.add(b"{");
            let mut is_first = true;
            lua_pushnil(lua);
            while lua_next(lua, -2) != 0 {
                if !std::mem::take(&mut is_first) {
                    self.output.add(b",");
                }
                match lua_type(lua, -2) {
                    LUA_TNUMBER => {
                        self.output.add(b"\"");
                        self.number(-2);
                        self.output.add(b"\"");
                    }
                    LUA_TSTRING => self.string(-2),
                    _ => self.refuse(-2, c"table key must be a number or string"),
                }
                self.output.add(b":");
                self.value(depth);
                lua_pop(lua, 1);
            }
            self.output.add(b"}");
        }
    }

    unsafe fn number(&mut self, index: c_int) {
        // SAFETY: called by Lua. The text has room for 14 digits, a sign, a point and an exponent.
        unsafe {
            let number = lua_tonumber(self.lua, index);
            match (*self.settings).encode_invalid_numbers {
                0 if !number.is_finite() => self.refuse(index, c"must not be NaN or Inf"),
                1 if number.is_nan() => return self.output.add(b"nan"),
                2 if !number.is_finite() => return self.output.add(b"null"),
                _ => {}
            }
            let mut text = [0u8; 32];
            let digits = (*self.settings).encode_number_precision;
            let len = libc::snprintf(text.as_mut_ptr().cast(), text.len(), c"%.*g".as_ptr(), digits, number);
            self.output.add(&text[..len as usize]);
        }
    }

    unsafe fn string(&mut self, index: c_int) {
        // SAFETY: called by Lua with a string at the index.
        let text = unsafe { bytes(self.lua, index).unwrap_or_default() };
        self.output.add(b"\"");
        let mut written = 0;
        for (at, &byte) in text.iter().enumerate() {
            let mut code = *b"\\u0000";
            let escape: &[u8] = match byte {
                b'"' => b"\\\"",
                b'\\' => b"\\\\",
                b'/' => b"\\/",
                8 => b"\\b",
                b'\t' => b"\\t",
                b'\n' => b"\\n",
                12 => b"\\f",
                b'\r' => b"\\r",
                0..32 | 127 => {
                    code[4] = b'0' + (byte >> 4);
                    code[5] = b"0123456789abcdef"[usize::from(byte & 15)];
                    &code
                }
                _ => continue,
            };
            self.output.add(&text[written..at]);
            self.output.add(escape);
            written = at + 1;
        }
        self.output.add(&text[written..]);
        self.output.add(b"\"");
    }
}
