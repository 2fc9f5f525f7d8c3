//! `cmsgpack`: Lua values to MessagePack and back, as lua-cmsgpack 0.4.0 has it.
//! Sources: <https://github.com/antirez/lua-cmsgpack>, <https://github.com/msgpack/msgpack/blob/master/spec.md>.

use super::output::{Output, STEPS_FOR_TABLE};
use crate::host::{check_depth, count_steps};
use crate::stack::{bytes, check_bytes, make_room, push, raise, set_function, set_text};
use mlua_sys::*;
use std::ffi::{CStr, c_int};

/// Maximum table nesting that `pack` writes; deeper tables become nil.
const DEPTH_MAX: usize = 16;

/// Pushes the library's table.
///
/// # Safety
/// `lua` is a live state, in protected mode.
pub(super) unsafe fn open(lua: *mut lua_State) {
    let functions: [(&CStr, lua_CFunction); 4] =
        [(c"pack", pack), (c"unpack", unpack), (c"unpack_one", unpack_one), (c"unpack_limit", unpack_limit)];
    let texts = [
        (c"_NAME", c"cmsgpack"),
        (c"_VERSION", c"lua-cmsgpack 0.4.0"),
        (c"_COPYRIGHT", c"Copyright (C) 2012, Salvatore Sanfilippo"),
        (c"_DESCRIPTION", c"MessagePack C implementation for Lua"),
    ];
    // SAFETY: the caller's promise.
    unsafe {
        lua_createtable(lua, 0, 0);
        functions.into_iter().for_each(|(name, function)| set_function(lua, name, function));
        texts.into_iter().for_each(|(name, text)| set_text(lua, name, text));
    }
}

/// Packs all arguments, one behind the other.
unsafe extern "C-unwind" fn pack(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe {
        let count = lua_gettop(lua);
        luaL_argcheck(lua, c_int::from(count > 0), 0, c"MessagePack pack needs input.".as_ptr());
        luaL_argcheck(lua, lua_checkstack(lua, count), 0, c"Too many arguments for MessagePack pack.".as_ptr());
        let mut output = Output::new(lua);
        for index in 1..=count {
            lua_pushvalue(lua, index);
            pack_value(lua, &mut output, 0);
        }
        output.finish();
    }
    1
}

/// Writes the value on top of the stack, and takes it off the stack.
unsafe fn pack_value(lua: *mut lua_State, output: &mut Output, depth: usize) {
    // SAFETY: called by Lua.
    unsafe {
        output.count_steps(1);
        match lua_type(lua, -1) {
            LUA_TSTRING => pack_string(output, bytes(lua, -1).unwrap_or_default()),
            LUA_TBOOLEAN => output.add(&[0xc2 + lua_toboolean(lua, -1) as u8]),
            LUA_TNUMBER => pack_number(output, lua_tonumber(lua, -1)),
            LUA_TTABLE if depth < DEPTH_MAX => pack_table(lua, output, depth + 1),
            _ => output.add(&[0xc0]),
        }
        lua_pop(lua, 1);
    }
}

/// Writes a tag and what follows it, in as many of the lowest bytes as the tag says.
fn tagged(output: &mut Output, tag: u8, value: u64, len: usize) {
    output.add(&[tag]);
    output.add(&value.to_be_bytes()[8 - len..]);
}

fn pack_string(output: &mut Output, text: &[u8]) {
    match text.len() as u64 {
        len @ 0..32 => output.add(&[0xa0 | len as u8]),
        len @ 32..0x100 => tagged(output, 0xd9, len, 1),
        len @ 0x100..0x1_0000 => tagged(output, 0xda, len, 2),
        len => tagged(output, 0xdb, len, 4),
    }
    output.add(text);
}

fn pack_number(output: &mut Output, number: f64) {
    // 2^63 and above do not fit, though the conversion gives a number that looks equal.
    if number.trunc() != number || !(-(2f64.powi(63))..2f64.powi(63)).contains(&number) {
        let short = number as f32;
        return match f64::from(short) == number {
            true => tagged(output, 0xca, u64::from(short.to_bits()), 4),
            false => tagged(output, 0xcb, number.to_bits(), 8),
        };
    }
    let number = number as i64;
    match number {
        -32..128 => output.add(&[number as u8]),
        128..0x100 => tagged(output, 0xcc, number as u64, 1),
        0x100..0x1_0000 => tagged(output, 0xcd, number as u64, 2),
        0x1_0000..0x1_0000_0000 => tagged(output, 0xce, number as u64, 4),
        0x1_0000_0000.. => tagged(output, 0xcf, number as u64, 8),
        -0x80..-32 => tagged(output, 0xd0, number as u64, 1),
        -0x8000..-0x80 => tagged(output, 0xd1, number as u64, 2),
        -0x8000_0000..-0x8000 => tagged(output, 0xd2, number as u64, 4),
        _ => tagged(output, 0xd3, number as u64, 8),
    }
}

/// Writes the head of an array or map. `tags`: for a length in four bits, in two bytes, in four bytes.
fn pack_head(output: &mut Output, len: usize, tags: [u8; 3]) {
    match len {
        0..16 => output.add(&[tags[0] | len as u8]),
        16..0x1_0000 => tagged(output, tags[1], len as u64, 2),
        _ => tagged(output, tags[2], len as u64, 4),
    }
}

/// Writes the table on top of the stack, and leaves it there: an array if its keys are the numbers from 1 to its length.
unsafe fn pack_table(lua: *mut lua_State, output: &mut Output, depth: usize) {
    // SAFETY: called by Lua.
    unsafe {
        output.count_steps(STEPS_FOR_TABLE);
        make_room(lua, 4, c"in function table_is_an_array");
        let (mut len, mut max, mut is_array) = (0, 0.0f64, true);
        lua_pushnil(lua);
        while lua_next(lua, -2) != 0 {
            lua_pop(lua, 1);
            len += 1;
            let key = if lua_type(lua, -1) == LUA_TNUMBER { lua_tonumber(lua, -1) } else { 0.0 };
            is_array &= key > 0.0 && key.trunc() == key;
            max = max.max(key);
            output.count_steps(1);
        }
        if is_array && max == len as f64 {
            pack_head(output, len, [0x90, 0xdc, 0xdd]);
            for index in 1..=len {
                lua_rawgeti_(lua, -1, index as c_int);
                pack_value(lua, output, depth);
            }
            return;
        }
        pack_head(output, len, [0x80, 0xde, 0xdf]);
        lua_pushnil(lua);
        while lua_next(lua, -2) != 0 {
            lua_pushvalue(lua, -2);
            pack_value(lua, output, depth);
            pack_value(lua, output, depth);
        }
    }
}

/// Gives all values.
unsafe extern "C-unwind" fn unpack(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe { unpack_some(lua, 0, 0) }
}

/// Returns the offset of the next value, then the value at the given offset.
unsafe extern "C-unwind" fn unpack_one(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe {
        let offset = luaL_optinteger(lua, 2, 0);
        lua_settop(lua, lua_gettop(lua).min(1));
        unpack_some(lua, 1, offset)
    }
}

/// Returns the offset of the next value, then up to a limit of values from the given offset.
unsafe extern "C-unwind" fn unpack_limit(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe {
        let limit = luaL_checkinteger(lua, 2);
        let offset = luaL_optinteger(lua, 3, 0);
        lua_settop(lua, 1);
        unpack_some(lua, limit, offset)
    }
}

/// Pushes as many values as `limit` says, and before them the offset of the next one, or -1 at the end.
/// Without limit and offset: all values, and nothing else.
unsafe fn unpack_some(lua: *mut lua_State, limit: lua_Integer, offset: lua_Integer) -> c_int {
    // SAFETY: called by Lua. The text stays at the bottom of the stack.
    unsafe {
        let source = check_bytes(lua, 1);
        let len = source.len() as c_int;
        if offset < 0 || limit < 0 {
            let format = c"Invalid request to unpack with offset of %d and limit of %d.".as_ptr();
            luaL_error(lua, format, offset as c_int, len);
        }
        if offset as usize > source.len() {
            luaL_error(lua, c"Start offset %d greater than input length %d.".as_ptr(), offset as c_int, len);
        }
        let gives_all = limit == 0 && offset == 0;
        let limit = if gives_all { lua_Integer::from(c_int::MAX) } else { limit };
        let mut unpacker = Unpacker { lua, rest: &source[offset as usize..] };
        let mut count = 0;
        while !unpacker.rest.is_empty() && lua_Integer::from(count) < limit {
            unpacker.value();
            count += 1;
        }
        if gives_all {
            return count;
        }
        make_room(lua, 1, c"in function mp_unpack_full");
        let next = source.len() - unpacker.rest.len();
        lua_pushinteger(lua, if unpacker.rest.is_empty() { -1 } else { next as lua_Integer });
        lua_insert(lua, 2);
        count + 1
    }
}

struct Unpacker<'a> {
    lua: *mut lua_State,
    rest: &'a [u8],
}

impl<'a> Unpacker<'a> {
    /// The next bytes. Raises an error if there are too few.
    unsafe fn take(&mut self, len: usize) -> &'a [u8] {
        if len > self.rest.len() {
            // SAFETY: called by Lua.
            unsafe { raise(self.lua, c"Missing bytes in input.") };
        }
        let (taken, rest) = self.rest.split_at(len);
        self.rest = rest;
        taken
    }

    /// The number in the next bytes; they are no more than 8.
    unsafe fn number(&mut self, len: usize) -> u64 {
        // SAFETY: called by Lua.
        let taken = unsafe { self.take(len) };
        taken.iter().fold(0, |number, &byte| number << 8 | u64::from(byte))
    }

    /// Pushes the next value.
    unsafe fn value(&mut self) {
        let lua = self.lua;
        // SAFETY: called by Lua.
        unsafe {
            count_steps(lua, 1);
            let tag = self.number(1) as u8;
            make_room(lua, 1, c"too many return values at once; use unpack_one or unpack_limit instead.");
            match tag {
                0..0x80 => lua_pushinteger(lua, lua_Integer::from(tag)),
                0x80..0x90 => self.map(usize::from(tag & 15)),
                0x90..0xa0 => self.array(usize::from(tag & 15)),
                0xa0..0xc0 => self.string(usize::from(tag & 31)),
                0xc0 => lua_pushnil(lua),
                0xc2 | 0xc3 => lua_pushboolean(lua, c_int::from(tag == 0xc3)),
                0xca => lua_pushnumber(lua, f64::from(f32::from_bits(self.number(4) as u32))),
                0xcb => lua_pushnumber(lua, f64::from_bits(self.number(8))),
                // As in Redis, values from 2^63 on become negative.
                0xcc..=0xcf => lua_pushinteger(lua, self.number(1 << (tag - 0xcc)) as lua_Integer),
                0xd0 => lua_pushinteger(lua, lua_Integer::from(self.number(1) as i8)),
                0xd1 => lua_pushinteger(lua, lua_Integer::from(self.number(2) as i16)),
                0xd2 => lua_pushinteger(lua, lua_Integer::from(self.number(4) as i32)),
                0xd3 => lua_pushinteger(lua, self.number(8) as lua_Integer),
                0xd9..=0xdb => {
                    let len = self.number(1 << (tag - 0xd9)) as usize;
                    self.string(len);
                }
                0xdc | 0xdd => {
                    let len = self.number(2 << (tag - 0xdc)) as usize;
                    self.array(len);
                }
                0xde | 0xdf => {
                    let len = self.number(2 << (tag - 0xde)) as usize;
                    self.map(len);
                }
                0xe0.. => lua_pushinteger(lua, lua_Integer::from(tag as i8)),
                _ => raise(lua, c"Bad data format in input."),
            }
        }
    }

    unsafe fn string(&mut self, len: usize) {
        // SAFETY: called by Lua.
        unsafe { push(self.lua, self.take(len)) }
    }

    unsafe fn array(&mut self, len: usize) {
        // SAFETY: called by Lua. The table is not preallocated, as the length may be forged.
        unsafe {
            check_depth(self.lua);
            lua_createtable(self.lua, 0, 0);
            make_room(self.lua, 1, c"in function mp_decode_to_lua_array");
            for index in 1..=len {
                lua_pushnumber(self.lua, index as f64);
                self.value();
                lua_settable(self.lua, -3);
            }
        }
    }

    unsafe fn map(&mut self, len: usize) {
        // SAFETY: called by Lua. A key that is nil or not a number is an error of Lua.
        unsafe {
            check_depth(self.lua);
            lua_createtable(self.lua, 0, 0);
            for _ in 0..len {
                self.value();
                self.value();
                lua_settable(self.lua, -3);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::interpreter::tests::check;

    const HEX: &str = "local function hex(s) return (s:gsub('.', function(c) return ('%02x'):format(c:byte()) end)) end ";

    #[test]
    fn values_become_messages() {
        let script = |values: &str| format!("{HEX} return hex(cmsgpack.pack({values}))");
        for (values, message) in [
            ("1, -1, 200, 1e5, 2^40", "01ffccc8ce000186a0cf0000010000000000"),
            ("-100, -1000, -1e5, -2^40", "d09cd1fc18d2fffe7960d3ffffff0000000000"),
            ("0.5, 0.1, 2^63", "ca3f000000cb3fb999999999999aca5f000000"),
            ("'a', true, false, nil, tostring", "a161c3c2c0c0"),
            ("{1, {a = 'b'}, {}}, {[2] = 1}", "930181a161a162908102 01"),
        ] {
            check(&[(&script(values), &message.replace(' ', ""))]);
        }
        check(&[
            ("return #cmsgpack.pack(('x'):rep(300), ('x'):rep(70000))", ":70308\r\n"),
            ("local t = {} t[1] = t return #cmsgpack.pack(t)", ":17\r\n"),
            ("return cmsgpack.pack()", "bad argument #0 to 'pack' (MessagePack pack needs input.)"),
        ]);
    }

    #[test]
    fn messages_become_values() {
        check(&[
            (
                "return {cmsgpack.unpack('\\1\\255\\204\\200\\161a\\146\\1\\2')}",
                "*5\r\n:1\r\n:-1\r\n:200\r\n$1\r\na\r\n*2\r\n:1\r\n:2\r\n",
            ),
            ("return cmsgpack.unpack('\\129\\161a\\161b').a", "b"),
            ("return {cmsgpack.unpack_one('\\1\\2')}", "*2\r\n:1\r\n:1\r\n"),
            ("return {cmsgpack.unpack_limit('\\1\\2\\3', 2, 1)}", "*3\r\n:-1\r\n:2\r\n:3\r\n"),
            ("return cmsgpack.unpack('\\221\\255\\255\\255\\255\\1')", "Missing bytes in input."),
            ("return cmsgpack.unpack('\\193')", "Bad data format in input."),
            ("return cmsgpack.unpack('\\129\\192\\1')", "index is nil"),
            ("return cmsgpack.unpack_one('\\1', 2)", "Start offset 2 greater than input length 1."),
            ("return cmsgpack.unpack_one('\\1', -1)", "Invalid request to unpack with offset of -1 and limit of 1."),
            (
                "return cmsgpack.unpack(('\\1'):rep(8000))",
                "stack overflow (too many return values at once; use unpack_one or unpack_limit instead.)",
            ),
            ("return cmsgpack.unpack(('\\145'):rep(1e6))", "stack overflow"),
        ]);
    }
}
