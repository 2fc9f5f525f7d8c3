//! `struct`: values in the layout of a C program. Source: <http://www.inf.puc-rio.br/~roberto/struct/>.
//!
//! A format is a row of letters, some with a number behind: `b h l i` signed and `B H L I T` unsigned integers, `f d` floating point numbers, `x` a
//! byte, `c` and `s` strings of a known length and with a zero at the end. `>` and `<` set the order of bytes, `!` the greatest alignment.

use super::output::Output;
use crate::convert::integer_of;
use crate::stack::{check_bytes, check_text, make_room, push, raise, set_function};
use mlua_sys::*;
use std::ffi::{CStr, c_int};

/// Longest integer, bytes.
const INTEGER_BYTES_MAX: usize = 32;

/// Pushes the library's table.
///
/// # Safety
/// `lua` is a live state, in protected mode.
pub(super) unsafe fn open(lua: *mut lua_State) {
    let functions: [(&CStr, lua_CFunction); 3] = [(c"pack", pack), (c"unpack", unpack), (c"size", size)];
    // SAFETY: the caller's promise.
    unsafe {
        lua_createtable(lua, 0, functions.len() as c_int);
        functions.into_iter().for_each(|(name, function)| set_function(lua, name, function));
    }
}

struct Format<'a> {
    lua: *mut lua_State,
    rest: &'a [u8],
    is_big_endian: bool,
    align: usize,
}

impl<'a> Format<'a> {
    /// The first argument.
    unsafe fn new(lua: *mut lua_State) -> Format<'a> {
        // SAFETY: called by Lua. The format stays at the bottom of the stack.
        Format { lua, rest: unsafe { check_text(lua, 1) }, is_big_endian: false, align: 1 }
    }

    /// The next option, its size in bytes, and the padding that it needs at offset `at`.
    unsafe fn next(&mut self, at: usize) -> Option<(u8, usize, usize)> {
        let (&option, rest) = self.rest.split_first()?;
        self.rest = rest;
        // SAFETY: called by Lua.
        let size = unsafe {
            match option {
                b'B' | b'b' | b'x' => 1,
                b'H' | b'h' => 2,
                b'L' | b'l' | b'T' | b'd' => 8,
                b'f' => 4,
                b'c' => self.number(1),
                b'i' | b'I' => {
                    let size = self.number(4);
                    if size > INTEGER_BYTES_MAX {
                        let format = c"integral size %d is larger than limit of %d".as_ptr();
                        luaL_error(self.lua, format, size as c_int, INTEGER_BYTES_MAX as c_int);
                    }
                    size
                }
                _ => 0,
            }
        };
        let align = size.min(self.align);
        let padding = if align == 0 || option == b'c' { 0 } else { (align - (at & (align - 1))) & (align - 1) };
        Some((option, size, padding))
    }

    /// The number that comes next in the format.
    unsafe fn number(&mut self, default: usize) -> usize {
        let len = self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let (digits, rest) = self.rest.split_at(len);
        self.rest = rest;
        let number =
            digits.iter().try_fold(0, |number: c_int, digit| number.checked_mul(10)?.checked_add(c_int::from(digit - b'0')));
        match number {
            _ if len == 0 => default,
            Some(number) => number as usize,
            // SAFETY: called by Lua.
            None => unsafe { raise(self.lua, c"integral size overflow") },
        }
    }

    /// Applies an option that has no corresponding value.
    unsafe fn control(&mut self, option: u8) {
        // SAFETY: called by Lua.
        unsafe {
            match option {
                b' ' => {}
                b'>' => self.is_big_endian = true,
                b'<' => self.is_big_endian = false,
                b'!' => {
                    self.align = self.number(8);
                    if !self.align.is_power_of_two() {
                        luaL_error(self.lua, c"alignment %d is not a power of 2".as_ptr(), self.align as c_int);
                    }
                }
                _ => {
                    let text = lua_pushfstring(self.lua, c"invalid format option '%c'".as_ptr(), c_int::from(option));
                    luaL_argerror(self.lua, 1, text);
                }
            }
        }
    }
}

/// Converts as C compilers do: negative numbers wrap around, and numbers above 2^64 become 0.
fn unsigned(number: f64) -> u64 {
    let half = 2f64.powi(63);
    if number >= half { integer_of(number - half) as u64 ^ 1 << 63 } else { integer_of(number) as u64 }
}

/// Writes the bytes of a little-endian value.
fn add_value(output: &mut Output, value: &mut [u8], is_big_endian: bool) {
    if is_big_endian {
        value.reverse();
    }
    output.add(value);
}

unsafe extern "C-unwind" fn pack(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua. The format and the output need no destructor.
    unsafe {
        let mut format = Format::new(lua);
        // Stands in for a missing argument.
        lua_pushnil(lua);
        let mut output = Output::new(lua);
        let (mut index, mut at) = (2, 0usize);
        while let Some((option, mut size, padding)) = format.next(at) {
            output.add(&[0; INTEGER_BYTES_MAX][..padding]);
            let is_big_endian = format.is_big_endian;
            match option {
                b'b' | b'B' | b'h' | b'H' | b'l' | b'L' | b'T' | b'i' | b'I' => {
                    let mut value = [0; INTEGER_BYTES_MAX];
                    value[..8].copy_from_slice(&unsigned(luaL_checknumber(lua, index)).to_le_bytes());
                    add_value(&mut output, &mut value[..size], is_big_endian);
                }
                b'x' => output.add(&[0]),
                b'f' => add_value(&mut output, &mut (luaL_checknumber(lua, index) as f32).to_le_bytes(), is_big_endian),
                b'd' => add_value(&mut output, &mut luaL_checknumber(lua, index).to_le_bytes(), is_big_endian),
                b'c' | b's' => {
                    let text = check_bytes(lua, index);
                    if size == 0 {
                        size = text.len();
                    }
                    // As in Redis, the error names the next argument.
                    luaL_argcheck(lua, c_int::from(text.len() >= size), index + 1, c"string too short".as_ptr());
                    output.add(&text[..size]);
                    if option == b's' {
                        output.add(&[0]);
                        size += 1;
                    }
                }
                _ => format.control(option),
            }
            index += c_int::from(option.is_ascii_alphabetic() && option != b'x');
            at += padding + size;
        }
        output.finish();
    }
    1
}

/// Decodes an integer in the format's byte order.
fn integer(bytes: &[u8], is_big_endian: bool, is_signed: bool) -> f64 {
    let join = |number: u64, &byte: &u8| number << 8 | u64::from(byte);
    let number = if is_big_endian { bytes.iter().fold(0, join) } else { bytes.iter().rev().fold(0, join) };
    if !is_signed {
        return number as f64;
    }
    // For more than 8 bytes, the position of the sign bit follows the processor's wrapping shift.
    let sign = u64::MAX.wrapping_shl((bytes.len() as u32 * 8).wrapping_sub(1));
    (if number & sign == 0 { number } else { number | sign }) as i64 as f64
}

unsafe extern "C-unwind" fn unpack(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua. The data stays near the bottom of the stack.
    unsafe {
        let mut format = Format::new(lua);
        let data = check_bytes(lua, 2);
        let mut at = luaL_optinteger(lua, 3, 1) as usize;
        luaL_argcheck(lua, c_int::from(at > 0), 3, c"offset must be 1 or greater".as_ptr());
        at -= 1;
        let mut count = 0;
        while let Some((option, mut size, padding)) = format.next(at) {
            at = at.wrapping_add(padding);
            let check = |size: usize| {
                let fits = at.checked_add(size).is_some_and(|end| end <= data.len());
                luaL_argcheck(lua, c_int::from(fits), 2, c"data string too short".as_ptr());
            };
            check(size);
            make_room(lua, 2, c"too many results");
            let value = &data[at..at + size];
            let is_big_endian = format.is_big_endian;
            match option {
                b'b' | b'B' | b'h' | b'H' | b'l' | b'L' | b'T' | b'i' | b'I' => {
                    lua_pushnumber(lua, integer(value, is_big_endian, option.is_ascii_lowercase()));
                }
                b'f' => lua_pushnumber(lua, f64::from(f32::from_bits(integer(value, is_big_endian, false) as u32))),
                b'd' => {
                    let bytes = value.try_into().expect("a double has 8 bytes");
                    lua_pushnumber(lua, if is_big_endian { f64::from_be_bytes(bytes) } else { f64::from_le_bytes(bytes) });
                }
                b'c' => {
                    if size == 0 {
                        if count == 0 || lua_isnumber(lua, -1) == 0 {
                            raise(lua, c"format 'c0' needs a previous size");
                        }
                        size = unsigned(lua_tonumber(lua, -1)) as usize;
                        lua_pop(lua, 1);
                        count -= 1;
                        check(size);
                    }
                    push(lua, &data[at..at + size]);
                }
                b's' => {
                    let Some(len) = memchr::memchr(0, &data[at..]) else { raise(lua, c"unfinished string in data") };
                    push(lua, &data[at..at + len]);
                    size = len + 1;
                }
                b'x' => {}
                _ => format.control(option),
            }
            count += c_int::from(option.is_ascii_alphabetic() && option != b'x');
            at += size;
        }
        lua_pushinteger(lua, at.wrapping_add(1) as lua_Integer);
        count + 1
    }
}

unsafe extern "C-unwind" fn size(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe {
        let mut format = Format::new(lua);
        let mut at = 0usize;
        while let Some((option, size, padding)) = format.next(at) {
            match option {
                b's' => _ = luaL_argerror(lua, 1, c"option 's' has no fixed size".as_ptr()),
                b'c' if size == 0 => _ = luaL_argerror(lua, 1, c"option 'c0' has no fixed size".as_ptr()),
                // As in Redis, unknown letters are ignored.
                _ if option.is_ascii_alphanumeric() => {}
                _ => format.control(option),
            }
            at += padding + size;
        }
        lua_pushinteger(lua, at as lua_Integer);
    }
    1
}

#[cfg(test)]
mod tests {
    use crate::interpreter::tests::check;

    #[test]
    fn values_become_bytes_and_back() {
        check(&[
            ("return struct.pack('>HbBs c2', 0x4142, 67, 68, 'xy', 'efg')", "ABCDxy\0ef"),
            ("return struct.pack('<I3', 0x434241)", "ABC"),
            ("return {struct.unpack('>Hi2<h', '\\1\\2\\255\\254\\255\\255')}", "*4\r\n:258\r\n:-2\r\n:-1\r\n:7\r\n"),
            ("return {struct.unpack('!4 b i d', struct.pack('!4 b i d', 1, -2, 3))}", "*4\r\n:1\r\n:-2\r\n:3\r\n:17\r\n"),
            ("return {struct.unpack('bc0s', '\\2abcd\\0')}", "*3\r\n$2\r\nab\r\n$2\r\ncd\r\n:7\r\n"),
            ("return struct.size('!8 b d i3 x')", ":22\r\n"),
            ("return struct.unpack('', '', -2^63) == -2^63", ":1\r\n"),
        ]);
    }

    #[test]
    fn formats_and_lengths_are_checked() {
        check(&[
            ("return struct.pack('i33', 1)", "integral size 33 is larger than limit of 32"),
            ("return struct.pack('c99999999999', 'x')", "integral size overflow"),
            ("return struct.pack('!3 i', 1)", "alignment 3 is not a power of 2"),
            ("return struct.pack('%', 1)", "bad argument #1 to 'pack' (invalid format option '%')"),
            ("return struct.pack('ii', 1)", "bad argument #3 to 'pack' (number expected, got nil)"),
            ("return struct.pack('c4', 'abc')", "bad argument #3 to 'pack' (string too short)"),
            ("return struct.unpack('i', 'abc')", "bad argument #2 to 'unpack' (data string too short)"),
            ("return struct.unpack('bc0', '\\5abc')", "bad argument #2 to 'unpack' (data string too short)"),
            ("return struct.unpack('c2147483647', 'abc', 2147483647)", "bad argument #2 to 'unpack' (data string too short)"),
            ("return struct.unpack('b', 'abc', -1)", "bad argument #2 to 'unpack' (data string too short)"),
            ("return struct.unpack('b', 'abc', 0)", "bad argument #3 to 'unpack' (offset must be 1 or greater)"),
            ("return struct.unpack('c0', 'abc')", "format 'c0' needs a previous size"),
            ("return struct.unpack('s', 'abc')", "unfinished string in data"),
            ("return struct.unpack(('b'):rep(8000), ('x'):rep(8000))", "stack overflow (too many results)"),
            ("return struct.size('s')", "bad argument #1 to 'size' (option 's' has no fixed size)"),
        ]);
    }
}
