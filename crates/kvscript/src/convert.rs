//! Replies of commands to Lua values, and a script's value to its reply.
//! Which becomes what: <https://redis.io/docs/latest/develop/interact/programmability/lua-api/#data-type-conversion>.

use crate::host::{Host, count_steps};
use crate::stack::{bytes, push, push_error, raise};
use kvshard::reply::Aggregate;
use kvshard::{Error, Reply};
use mlua_sys::*;
use std::ffi::{CStr, c_int};

/// So many bytes of a reply take as long to write as an instruction takes to run.
const BYTES_A_STEP: usize = 64;

/// Pushes the value of the reply that begins at `at`, and returns the offset of the next one. The reply comes from this server.
///
/// # Safety
/// `lua` is a live state; called on the interpreter's stack.
pub(crate) unsafe fn push_reply(lua: *mut lua_State, reply: &[u8], at: usize) -> usize {
    let line_end = reply[at..].windows(2).position(|pair| pair == b"\r\n").map_or(reply.len(), |len| at + len);
    let (line, next) = (reply.get(at + 1..line_end).unwrap_or_default(), line_end + 2);
    let number = || kvshard::number::parse_i64(line).unwrap_or(0);
    // SAFETY: the caller's promise. Every value finds room, or Lua raises an error.
    unsafe {
        luaL_checkstack_(lua, 5, c"the reply is too deep".as_ptr());
        match reply.get(at) {
            Some(b'+') => push_named(lua, c"ok", line),
            Some(b'-') => {
                push_error(lua, line);
                lua_pushboolean(lua, 1);
                lua_setfield(lua, -2, COUNTED.as_ptr());
            }
            Some(b':') => lua_pushnumber(lua, number() as f64),
            Some(b'$' | b'*') if line == b"-1" => lua_pushboolean(lua, 0),
            Some(b'$') => {
                let end = next + number() as usize;
                push(lua, &reply[next..end]);
                return end + 2;
            }
            Some(b'*' | b'>') => return push_array(lua, reply, next, number()),
            Some(b'%') => return push_map(lua, reply, next, number(), c"map", true),
            Some(b'~') => return push_map(lua, reply, next, number(), c"set", false),
            Some(b'_') => lua_pushnil(lua),
            Some(b'#') => lua_pushboolean(lua, c_int::from(line == b"t")),
            Some(b',') => {
                lua_createtable(lua, 0, 1);
                lua_pushnumber(lua, std::str::from_utf8(line).ok().and_then(|text| text.parse().ok()).unwrap_or(f64::NAN));
                lua_setfield(lua, -2, c"double".as_ptr());
            }
            Some(b'(') => push_named(lua, c"big_number", line),
            Some(b'=') => {
                let end = next + number() as usize;
                lua_createtable(lua, 0, 1);
                lua_createtable(lua, 0, 2);
                push(lua, &reply[next + 4..end]);
                lua_setfield(lua, -2, c"string".as_ptr());
                push(lua, &reply[next..next + 3]);
                lua_setfield(lua, -2, c"format".as_ptr());
                lua_setfield(lua, -2, c"verbatim_string".as_ptr());
                return end + 2;
            }
            // Scripts do not see attributes, only the reply behind them.
            Some(b'|') => {
                let end = push_array(lua, reply, next, 2 * number());
                lua_pop(lua, 1);
                return push_reply(lua, reply, end);
            }
            _ => lua_pushnil(lua),
        }
    }
    next
}

/// The field that marks a command's error as already counted in the error statistics.
pub(crate) const COUNTED: &CStr = c"ignore_error_stats_update";

unsafe fn push_named(lua: *mut lua_State, name: &CStr, text: &[u8]) {
    // SAFETY: as for `push_reply`.
    unsafe {
        lua_createtable(lua, 0, 1);
        push(lua, text);
        lua_setfield(lua, -2, name.as_ptr());
    }
}

unsafe fn push_array(lua: *mut lua_State, reply: &[u8], mut at: usize, len: i64) -> usize {
    // SAFETY: as for `push_reply`.
    unsafe {
        lua_createtable(lua, len.clamp(0, 1 << 20) as c_int, 0);
        for index in 1..=len {
            at = push_reply(lua, reply, at);
            lua_rawseti_(lua, -2, index as c_int);
        }
    }
    at
}

/// `{map = {key = value, …}}` or `{set = {member = true, …}}`.
unsafe fn push_map(lua: *mut lua_State, reply: &[u8], mut at: usize, len: i64, name: &CStr, has_values: bool) -> usize {
    // SAFETY: as for `push_reply`.
    unsafe {
        lua_createtable(lua, 0, 1);
        lua_createtable(lua, 0, len.clamp(0, 1 << 20) as c_int);
        for _ in 0..len {
            at = push_reply(lua, reply, at);
            match has_values {
                true => at = push_reply(lua, reply, at),
                false => lua_pushboolean(lua, 1),
            }
            lua_settable(lua, -3);
        }
        lua_setfield(lua, -2, name.as_ptr());
    }
    at
}

/// Writes the value on top of the stack as the script's reply, and takes it off the stack.
///
/// # Safety
/// `lua` is a live state with a value on its stack, `host` its host; called on the interpreter's stack.
pub(crate) unsafe fn write_reply(lua: *mut lua_State, host: *mut Host, reply: &mut Reply<'_>) {
    // SAFETY: the caller's promise; every branch leaves the stack as it was, without the value.
    unsafe {
        // A few tables that each contain the next one twice can expand to a reply of any length.
        if reply.is_dropped() {
            return lua_pop(lua, 1);
        }
        if reply.out.len() > (*host).memory_max
            || reply.out.len() as u64 > kvheap::budget::headroom() && !(*host).affords(0, reply.out.len())
        {
            raise(lua, c"the script's reply is too long");
        }
        let before = reply.out.len();
        if lua_checkstack(lua, 5) == 0 {
            reply.error(&Error::Text("ERR reached lua stack limit"));
            return lua_pop(lua, 1);
        }
        match lua_type(lua, -1) {
            LUA_TSTRING => reply.bulk(bytes(lua, -1).unwrap_or_default()),
            LUA_TBOOLEAN => match lua_toboolean(lua, -1) != 0 {
                value if (*host).call_resp3 => reply.boolean(value),
                true => reply.integer(1),
                false => reply.null(),
            },
            LUA_TNUMBER => reply.integer(integer_of(lua_tonumber(lua, -1))),
            LUA_TTABLE => write_table(lua, host, reply),
            _ => reply.null(),
        }
        lua_pop(lua, 1);
        count_steps(lua, 1 + reply.out.len().saturating_sub(before) / BYTES_A_STEP);
    }
}

/// Truncates a number as C's conversion does on x86: an out-of-range number gives the minimum integer.
pub(crate) fn integer_of(number: f64) -> i64 {
    const END: f64 = 9_223_372_036_854_775_808.0;
    if (-END..END).contains(&number) { number as i64 } else { i64::MIN }
}

/// Pushes a field of the table on top of the stack if it has the type; otherwise pushes nothing.
unsafe fn has_field(lua: *mut lua_State, name: &CStr, kind: c_int) -> bool {
    // SAFETY: as for `write_reply`.
    unsafe {
        lua_pushstring_(lua, name.as_ptr());
        lua_rawget_(lua, -2);
        let has = lua_type(lua, -1) == kind;
        if !has {
            lua_pop(lua, 1);
        }
        has
    }
}

/// Writes the table on top of the stack, and leaves it there.
unsafe fn write_table(lua: *mut lua_State, host: *mut Host, reply: &mut Reply<'_>) {
    // SAFETY: as for `write_reply`. `Vec`s that are made here are dropped before Lua is called again.
    unsafe {
        if has_field(lua, c"err", LUA_TSTRING) {
            reply.error(&Error::Bytes(bytes(lua, -1).unwrap_or_default().to_vec()));
            lua_pop(lua, 1);
            let is_counted = has_field(lua, COUNTED, LUA_TBOOLEAN);
            (*host).is_counted |= is_counted && lua_toboolean(lua, -1) != 0;
            return lua_pop(lua, c_int::from(is_counted));
        }
        if has_field(lua, c"ok", LUA_TSTRING) {
            write_line(reply, b'+', bytes(lua, -1).unwrap_or_default());
        } else if has_field(lua, c"double", LUA_TNUMBER) {
            reply.double(lua_tonumber(lua, -1));
        } else if has_field(lua, c"big_number", LUA_TSTRING) {
            let digits = bytes(lua, -1).unwrap_or_default();
            if reply.resp3 { write_line(reply, b'(', digits) } else { reply.bulk(&in_one_line(digits).collect::<Vec<u8>>()) }
        } else if has_field(lua, c"map", LUA_TTABLE) {
            write_pairs(lua, host, reply, Aggregate::Map);
        } else if has_field(lua, c"set", LUA_TTABLE) {
            write_pairs(lua, host, reply, Aggregate::Set);
        } else if !write_verbatim(lua, reply) {
            return write_array(lua, host, reply);
        } else {
            return;
        }
        lua_pop(lua, 1);
    }
}

fn write_line(reply: &mut Reply<'_>, kind: u8, text: &[u8]) {
    reply.out.push(kind);
    reply.out.extend(in_one_line(text));
    reply.out.extend_from_slice(b"\r\n");
}

fn in_one_line(text: &[u8]) -> impl Iterator<Item = u8> {
    text.iter().map(|&byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte })
}

/// `{verbatim_string = {string = text, format = "txt"}}`. False: the table is something else.
unsafe fn write_verbatim(lua: *mut lua_State, reply: &mut Reply<'_>) -> bool {
    // SAFETY: as for `write_reply`.
    unsafe {
        if !has_field(lua, c"verbatim_string", LUA_TTABLE) {
            return false;
        }
        if !has_field(lua, c"format", LUA_TSTRING) {
            lua_pop(lua, 1);
            return false;
        }
        lua_insert(lua, -2);
        let has_text = has_field(lua, c"string", LUA_TSTRING);
        if has_text {
            let format = bytes(lua, -3).unwrap_or_default();
            let name: [u8; 3] = std::array::from_fn(|at| format.get(at).copied().filter(u8::is_ascii).unwrap_or(b' '));
            reply.verbatim(std::str::from_utf8(&name).unwrap_or("txt"), bytes(lua, -1).unwrap_or_default());
            lua_pop(lua, 1);
        }
        lua_pop(lua, 2);
        has_text
    }
}

/// Writes the keys, and for a map the values, of the table on top of the stack.
unsafe fn write_pairs(lua: *mut lua_State, host: *mut Host, reply: &mut Reply<'_>, kind: Aggregate) {
    // SAFETY: as for `write_reply`.
    unsafe {
        let (at, mut len) = (reply.deferred(), 0);
        lua_pushnil(lua);
        while lua_next(lua, -2) != 0 {
            // The key is needed for the next step: a copy of it is written.
            lua_pushvalue(lua, -2);
            write_reply(lua, host, reply);
            match kind {
                Aggregate::Map => write_reply(lua, host, reply),
                _ => lua_pop(lua, 1),
            }
            len += 1;
        }
        reply.finish(at, kind, len);
    }
}

/// Writes the elements of the table on top of the stack up to the first nil.
unsafe fn write_array(lua: *mut lua_State, host: *mut Host, reply: &mut Reply<'_>) {
    // SAFETY: as for `write_reply`.
    unsafe {
        let mut len = 0;
        loop {
            lua_rawgeti_(lua, -1, len + 1);
            let ends = lua_type(lua, -1) == LUA_TNIL;
            lua_pop(lua, 1);
            if ends {
                break;
            }
            len += 1;
        }
        reply.array(len as usize);
        for index in 1..=len {
            lua_rawgeti_(lua, -1, index);
            write_reply(lua, host, reply);
        }
    }
}
