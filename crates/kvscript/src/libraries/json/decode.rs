//! `cjson.decode`.

use super::settings::{JsonSettings, settings};
use crate::host::check_depth;
use crate::libraries::output::Output;
use crate::stack::{check_bytes, has_room, raise};
use kvshard::error::until_nul;
use mlua_sys::*;
use std::ffi::{CStr, c_int};

pub(super) unsafe extern "C-unwind" fn decode(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua. Neither the decoder nor its output needs to be dropped, and the text stays at the bottom of the stack.
    unsafe {
        luaL_argcheck(lua, c_int::from(lua_gettop(lua) == 1), 1, c"expected 1 argument".as_ptr());
        let text = check_bytes(lua, 1);
        if text.len() > 1 && text[..2].contains(&0) {
            raise(lua, c"JSON parser does not support UTF-16 or UTF-32");
        }
        let mut decoder = Decoder {
            lua,
            settings: settings(lua),
            source: until_nul(text),
            at: 0,
            token_at: 0,
            depth: 0,
            output: Output::new(lua),
        };
        let token = decoder.token();
        decoder.value(token);
        let token = decoder.token();
        if !matches!(token, Token::End) {
            decoder.refuse(c"the end", token);
        }
        decoder.output.release();
    }
    1
}

#[derive(Clone, Copy)]
enum Token {
    ObjectBegins,
    ObjectEnds,
    ArrayBegins,
    ArrayEnds,
    /// The text is in the output.
    String,
    Number(f64),
    Boolean(bool),
    Null,
    Colon,
    Comma,
    End,
    Wrong(&'static CStr),
}

impl Token {
    /// The token's name in error messages.
    fn name(self) -> &'static CStr {
        match self {
            Token::ObjectBegins => c"T_OBJ_BEGIN",
            Token::ObjectEnds => c"T_OBJ_END",
            Token::ArrayBegins => c"T_ARR_BEGIN",
            Token::ArrayEnds => c"T_ARR_END",
            Token::String => c"T_STRING",
            Token::Number(_) => c"T_NUMBER",
            Token::Boolean(_) => c"T_BOOLEAN",
            Token::Null => c"T_NULL",
            Token::Colon => c"T_COLON",
            Token::Comma => c"T_COMMA",
            Token::End => c"T_END",
            Token::Wrong(what) => what,
        }
    }
}

struct Decoder<'a> {
    lua: *mut lua_State,
    settings: *const JsonSettings,
    /// Ends before the first zero byte.
    source: &'a [u8],
    at: usize,
    /// Offset of the last token, or of the error within it.
    token_at: usize,
    /// Arrays and objects that are open.
    depth: c_int,
    output: Output,
}

impl Decoder<'_> {
    /// The byte at `index`; 0 behind the end.
    fn byte(&self, index: usize) -> u8 {
        self.source.get(index).copied().unwrap_or(0)
    }

    fn wrong(&mut self, what: &'static CStr) -> Token {
        self.token_at = self.at;
        Token::Wrong(what)
    }

    unsafe fn refuse(&self, expected: &'static CStr, found: Token) {
        let format = c"Expected %s but found %s at character %d".as_ptr();
        // SAFETY: called by Lua.
        unsafe { luaL_error(self.lua, format, expected.as_ptr(), found.name().as_ptr(), (self.token_at + 1) as c_int) };
    }

    fn token(&mut self) -> Token {
        while matches!(self.byte(self.at), b' ' | b'\t' | b'\n' | b'\r') {
            self.at += 1;
        }
        self.token_at = self.at;
        let token = match self.byte(self.at) {
            b'{' => Token::ObjectBegins,
            b'}' => Token::ObjectEnds,
            b'[' => Token::ArrayBegins,
            b']' => Token::ArrayEnds,
            b':' => Token::Colon,
            b',' => Token::Comma,
            0 => return Token::End,
            b'"' => return self.string(),
            _ => return self.word(),
        };
        self.at += 1;
        token
    }

    /// A number, or one of the words that JSON has.
    fn word(&mut self) -> Token {
        let rest = &self.source[self.at..];
        // SAFETY: the settings live as long as the function.
        let accepts_all = unsafe { (*self.settings).decode_invalid_numbers != 0 };
        if matches!(rest[0], b'-' | b'0'..=b'9') {
            return if !accepts_all && is_no_json_number(rest) { self.wrong(c"invalid number") } else { self.number() };
        }
        for (word, token) in [("true", Token::Boolean(true)), ("false", Token::Boolean(false)), ("null", Token::Null)] {
            if rest.starts_with(word.as_bytes()) {
                self.at += word.len();
                return token;
            }
        }
        if accepts_all && is_no_json_number(rest) { self.number() } else { self.wrong(c"invalid token") }
    }

    /// Parses any number that C accepts.
    fn number(&mut self) -> Token {
        let mut end = std::ptr::null_mut();
        // SAFETY: the source is a string of Lua, which ends with a zero byte.
        let (number, len) = unsafe {
            let start = self.source.as_ptr().add(self.at).cast();
            let number = libc::strtod(start, &raw mut end);
            (number, end.offset_from(start) as usize)
        };
        if len == 0 {
            return self.wrong(c"invalid number");
        }
        self.at += len;
        Token::Number(number)
    }

    fn string(&mut self) -> Token {
        self.at += 1;
        self.output.clear();
        loop {
            let rest = &self.source[self.at..];
            let plain = memchr::memchr2(b'"', b'\\', rest).unwrap_or(rest.len());
            self.output.add(&rest[..plain]);
            self.at += plain;
            let escaped = match (self.byte(self.at), self.byte(self.at + 1)) {
                (b'"', _) => break,
                (0, _) => return self.wrong(c"unexpected end of string"),
                (_, b'u') => {
                    let Some((letter, len)) = unicode(&rest[plain..]) else { return self.wrong(c"invalid unicode escape code") };
                    self.output.add(letter.encode_utf8(&mut [0; 4]).as_bytes());
                    self.at += len;
                    continue;
                }
                (_, letter @ (b'"' | b'\\' | b'/')) => letter,
                (_, b'b') => 8,
                (_, b't') => b'\t',
                (_, b'n') => b'\n',
                (_, b'f') => 12,
                (_, b'r') => b'\r',
                _ => return self.wrong(c"invalid escape code"),
            };
            self.output.add(&[escaped]);
            self.at += 2;
        }
        self.at += 1;
        Token::String
    }

    /// Pushes the value that begins with a token.
    unsafe fn value(&mut self, token: Token) {
        let lua = self.lua;
        // SAFETY: called by Lua.
        unsafe {
            self.output.count_steps(1);
            match token {
                Token::String => self.output.push(),
                Token::Number(number) => lua_pushnumber(lua, number),
                Token::Boolean(value) => lua_pushboolean(lua, c_int::from(value)),
                Token::Null => lua_pushlightuserdata(lua, std::ptr::null_mut()),
                Token::ObjectBegins => self.object(),
                Token::ArrayBegins => self.array(),
                _ => self.refuse(c"value", token),
            }
        }
    }

    /// Pushes the table for an array or object. `slots`: the Lua stack slots needed.
    unsafe fn descend(&mut self, slots: c_int) {
        // SAFETY: called by Lua.
        unsafe {
            check_depth(self.lua);
            self.depth += 1;
            if self.depth > (*self.settings).decode_max_depth || !has_room(self.lua, slots) {
                let format = c"Found too many nested data structures (%d) at character %d".as_ptr();
                luaL_error(self.lua, format, self.depth, self.at as c_int);
            }
            lua_createtable(self.lua, 0, 0);
        }
    }

    unsafe fn object(&mut self) {
        // SAFETY: called by Lua.
        unsafe {
            self.descend(3);
            let mut token = self.token();
            if !matches!(token, Token::ObjectEnds) {
                loop {
                    if !matches!(token, Token::String) {
                        self.refuse(c"object key string", token);
                    }
                    self.output.push();
                    token = self.token();
                    if !matches!(token, Token::Colon) {
                        self.refuse(c"colon", token);
                    }
                    token = self.token();
                    self.value(token);
                    lua_rawset(self.lua, -3);
                    match self.token() {
                        Token::ObjectEnds => break,
                        Token::Comma => token = self.token(),
                        other => self.refuse(c"comma or object end", other),
                    }
                }
            }
        }
        self.depth -= 1;
    }

    unsafe fn array(&mut self) {
        // SAFETY: called by Lua.
        unsafe {
            self.descend(3);
            if (*self.settings).decode_array_with_array_mt != 0 {
                lua_createtable(self.lua, 0, 1);
                lua_pushboolean(self.lua, 1);
                lua_setfield(self.lua, -2, super::IS_ARRAY.as_ptr());
                crate::sandbox::lua_setreadonly(self.lua, -1, 1);
                lua_setmetatable(self.lua, -2);
            }
            let mut token = self.token();
            if !matches!(token, Token::ArrayEnds) {
                for index in 1.. {
                    self.value(token);
                    lua_rawseti_(self.lua, -2, index);
                    match self.token() {
                        Token::ArrayEnds => break,
                        Token::Comma => token = self.token(),
                        other => self.refuse(c"comma or array end", other),
                    }
                }
            }
        }
        self.depth -= 1;
    }
}

/// Whether the text starts with a number that C accepts but JSON does not: infinite, hexadecimal, or with a leading plus or
/// leading zeros.
fn is_no_json_number(text: &[u8]) -> bool {
    match text.strip_prefix(b"-").unwrap_or(text) {
        [b'+', ..] => text[0] == b'+',
        [b'0', next, ..] => matches!(next, b'x' | b'X' | b'0'..=b'9'),
        digits => digits.get(..3).is_some_and(|word| word.eq_ignore_ascii_case(b"inf") || word.eq_ignore_ascii_case(b"nan")),
    }
}

/// The code of four hexadecimal digits behind `\u`.
fn code_unit(escape: &[u8]) -> Option<u32> {
    let digits = escape.strip_prefix(b"\\u")?.get(..4)?;
    digits.iter().try_fold(0, |code, &digit| Some(code << 4 | char::from(digit).to_digit(16)?))
}

/// Decodes a `\u` escape, or two for a surrogate pair. Returns the character and the number of bytes consumed.
fn unicode(escape: &[u8]) -> Option<(char, usize)> {
    let first = code_unit(escape)?;
    if let Some(letter) = char::from_u32(first) {
        return Some((letter, 6));
    }
    match (first, code_unit(&escape[6..])?) {
        (0xd800..0xdc00, second @ 0xdc00..0xe000) => {
            Some((char::from_u32(((first & 0x3ff) << 10 | second & 0x3ff) + 0x10000)?, 12))
        }
        _ => None,
    }
}
