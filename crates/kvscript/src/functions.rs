//! Libraries of functions: code that registers functions when it is loaded, for FCALL.
//!
//! While a library loads, it sees little more than `redis.register_function`; when called, its functions see Lua's libraries and
//! the server's API. Both use one empty table as their environment, whose `__index` is swapped.
//!
//! A library's *state* is what outlives a call: the tables and local variables that it has made while it loaded, and all that it
//! stores in those. Lua marks the former, and asks [`may_change_state`] before it writes to one. So the host hears of a library's first
//! change before that happens, and until then all interpreters have equal copies.

use crate::host::{Host, YieldReason, begin_slices, end_if_killed, end_slices, stop};
use crate::sandbox::{finish_globals, lua_setreadonly, refuse_missing};
use crate::shebang::ScriptFlags;
use crate::stack::{bytes, raise_error, set_function};
use crate::{redis, stack};
use mlua_sys::*;
use std::ffi::{CStr, c_int};

unsafe extern "C-unwind" {
    /// Says whether new tables and captured variables are marked. Lua writes to a marked one only if `may_change` returns 1.
    fn lua_watchnew(lua: *mut lua_State, may_change: lua_CFunction, is_on: c_int);
}

/// A function that a library has registered.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Function {
    pub name: String,
    pub description: Option<String>,
    pub flags: ScriptFlags,
    /// The function's reference in the Lua registry.
    pub(crate) reference: c_int,
}

/// Whether a library or a function may have this name.
pub fn is_name(name: &[u8]) -> bool {
    !name.is_empty() && name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_')
}

/// What Lua calls the text of a library.
pub(crate) const CHUNK_NAME: &CStr = c"@user_function";

pub(crate) const BAD_NAME: &str =
    "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long";

/// Makes the environment of libraries.
///
/// # Safety
/// `lua` is a live state whose sandbox is ready, and `host` is its host.
pub(crate) unsafe fn open(lua: *mut lua_State, host: *mut Host) {
    // SAFETY: the caller's promise. The stack is as before afterwards.
    unsafe {
        lua_createtable(lua, 0, 2);
        lua_createtable(lua, 0, 16);
        set_function(lua, c"register_function", register_function);
        redis::set_common(lua);
        refuse_missing(lua);
        (*host).library_api = finish_globals(lua);
        lua_createtable(lua, 0, 0);
        refuse_missing(lua);
        (*host).library_globals = luaL_ref(lua, LUA_REGISTRYINDEX);
    }
}

/// Points the libraries' globals at the table with registry reference `reference`.
unsafe fn show(lua: *mut lua_State, host: *mut Host, reference: c_int) {
    // SAFETY: as for `open`. The metatable is the one that `refuse_missing` has made, and has the key already.
    unsafe {
        lua_rawgeti_(lua, LUA_REGISTRYINDEX, (*host).library_globals);
        lua_getmetatable(lua, -1);
        lua_setreadonly(lua, -1, 0);
        lua_rawgeti_(lua, LUA_REGISTRYINDEX, reference);
        lua_setfield(lua, -2, c"__index".as_ptr());
        lua_setreadonly(lua, -1, 1);
        lua_pop(lua, 2);
    }
}

/// Runs a library's code, which registers its functions. Any error is written to the output.
///
/// # Safety
/// As for [`open`], in protected mode.
pub(crate) unsafe fn load(lua: *mut lua_State, host: *mut Host, source: &[u8]) {
    // SAFETY: the caller's promise.
    unsafe {
        lua_rawgeti_(lua, LUA_REGISTRYINDEX, (*host).library_globals);
        lua_replace(lua, LUA_GLOBALSINDEX);
        show(lua, host, (*host).library_api);
        let is_text = !source.starts_with(&LUA_SIGNATURE[..1]);
        if !is_text || luaL_loadbuffer(lua, source.as_ptr().cast(), source.len(), CHUNK_NAME.as_ptr()) != LUA_OK {
            let why = if is_text { bytes(lua, -1).unwrap_or_default() } else { b"unexpected symbol near 'char(27)'" };
            (*host).out.extend_from_slice(b"Error compiling function: ");
            (*host).out.extend_from_slice(why);
        } else {
            (*host).registers = true;
            begin_slices(lua);
            lua_watchnew(lua, may_change_state, 1);
            let status = lua_pcall(lua, 0, 0, 0);
            lua_watchnew(lua, may_change_state, 0);
            end_slices(lua, host);
            (*host).registers = false;
            if status != LUA_OK {
                (*host).out.extend_from_slice(b"Error registering functions: ");
                match lua_type(lua, -1) {
                    LUA_TTABLE => lua_getfield_(lua, -1, c"err".as_ptr()),
                    _ => (*host).out.extend_from_slice(b"ERR "),
                }
                (*host).out.extend_from_slice(bytes(lua, -1).unwrap_or(b"unknown error"));
            }
        }
        show(lua, host, (*host).function_globals);
    }
}

/// Tells the host of a call's first change of its library's state. Returns 0 if the host has killed the call instead of allowing that.
unsafe extern "C-unwind" fn may_change_state(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua amid an instruction, on the interpreter's stack. Lua's state is not touched.
    unsafe {
        let host = Host::of(lua);
        if (*host).is_in_script && !(*host).may_change_state {
            if !(*host).killed {
                stop(host, YieldReason::ChangesState);
            }
            (*host).may_change_state = !(*host).killed;
        }
        c_int::from((*host).may_change_state || !(*host).is_in_script)
    }
}

/// Precedes a change of a library's state that is no write to a table or variable.
///
/// # Safety
/// As for [`stack::raise`].
pub(crate) unsafe fn announce_change(lua: *mut lua_State) {
    // SAFETY: the caller's promise.
    unsafe {
        if may_change_state(lua) == 0 {
            end_if_killed(lua);
        }
    }
}

unsafe extern "C-unwind" fn register_function(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua. Texts are copied into `String`s only after the last Lua call that could raise an error.
    unsafe {
        let host = Host::of(lua);
        if !(*host).registers {
            raise_error(lua, b"ERR redis.register_function can only be called on FUNCTION LOAD command");
        }
        let mut flags = ScriptFlags::default();
        match lua_gettop(lua) {
            1 => {
                flags = take_named(lua);
            }
            2 => {
                if lua_type(lua, 1) != LUA_TSTRING && lua_type(lua, 1) != LUA_TNUMBER {
                    raise_error(lua, b"ERR first argument to redis.register_function must be a string");
                }
                if lua_type(lua, 2) != LUA_TFUNCTION {
                    raise_error(lua, b"ERR second argument to redis.register_function must be a function");
                }
                lua_pushnil(lua);
            }
            _ => raise_error(lua, b"ERR wrong number of arguments to redis.register_function"),
        }
        // On the stack: the name, the function, the description or nil.
        let name = bytes(lua, 1).unwrap_or_default();
        if !is_name(name) {
            stack::raise_coded(lua, BAD_NAME);
        }
        if !(*host).function_names.insert(name.to_vec()) {
            raise_error(lua, b"ERR Function already exists in the library");
        }
        lua_pushvalue(lua, 2);
        let reference = luaL_ref(lua, LUA_REGISTRYINDEX);
        let text = |index| bytes(lua, index).map(|text| String::from_utf8_lossy(text).into_owned());
        let function = Function { name: text(1).unwrap_or_default(), description: text(3), flags, reference };
        (*host).functions.push(function);
    }
    0
}

const FIELDS: [(&CStr, c_int, &[u8]); 3] = [
    (c"function_name", LUA_TSTRING, b"ERR function_name argument given to redis.register_function must be a string"),
    (c"callback", LUA_TFUNCTION, b"ERR callback argument given to redis.register_function must be a function"),
    (c"description", LUA_TSTRING, b"ERR description argument given to redis.register_function must be a string"),
];

/// Replaces the table of named arguments by the name, the function, and the description or nil. Returns the flags.
unsafe fn take_named(lua: *mut lua_State) -> ScriptFlags {
    // SAFETY: as for `register_function`.
    unsafe {
        if lua_type(lua, 1) != LUA_TTABLE {
            raise_error(
                lua,
                b"ERR calling redis.register_function with a single argument is only applicable to Lua table (representing named arguments).",
            );
        }
        let mut flags = ScriptFlags::default();
        lua_settop(lua, 1);
        FIELDS.iter().for_each(|_| lua_pushnil(lua));
        lua_pushnil(lua);
        while lua_next(lua, 1) != 0 {
            if lua_type(lua, -2) != LUA_TSTRING {
                raise_error(lua, b"ERR named argument key given to redis.register_function is not a string");
            }
            let key = bytes(lua, -2).unwrap_or_default();
            if let Some(at) = FIELDS.iter().position(|(name, ..)| name.to_bytes().eq_ignore_ascii_case(key)) {
                let (_, kind, error) = FIELDS[at];
                let is_number = kind == LUA_TSTRING && lua_type(lua, -1) == LUA_TNUMBER;
                if lua_type(lua, -1) != kind && !is_number {
                    raise_error(lua, error);
                }
                lua_pushvalue(lua, -1);
                lua_replace(lua, at as c_int + 2);
            } else if key.eq_ignore_ascii_case(b"flags") {
                flags = read_flags(lua);
            } else {
                raise_error(lua, b"ERR unknown argument given to redis.register_function");
            }
            lua_pop(lua, 1);
        }
        if lua_type(lua, 2) == LUA_TNIL {
            raise_error(lua, b"ERR redis.register_function must get a function name argument");
        }
        if lua_type(lua, 3) == LUA_TNIL {
            raise_error(lua, b"ERR redis.register_function must get a callback argument");
        }
        lua_remove(lua, 1);
        flags
    }
}

/// The flags whose names are in the table on top of the stack.
unsafe fn read_flags(lua: *mut lua_State) -> ScriptFlags {
    // SAFETY: as for `register_function`.
    unsafe {
        if lua_type(lua, -1) != LUA_TTABLE {
            raise_error(lua, b"ERR flags argument to redis.register_function must be a table representing function flags");
        }
        let (mut flags, mut index) = (ScriptFlags::default(), 1);
        loop {
            lua_rawgeti_(lua, -1, index);
            if lua_type(lua, -1) == LUA_TNIL {
                lua_pop(lua, 1);
                return flags;
            }
            let Some(flag) = bytes(lua, -1).and_then(ScriptFlags::by_name) else { raise_error(lua, b"ERR unknown flag given") };
            flags = flags.with(flag);
            lua_pop(lua, 1);
            index += 1;
        }
    }
}

/// Pushes a function's parameters: its keys, and its other arguments.
///
/// # Safety
/// As for [`load`].
pub(crate) unsafe fn push_arguments(lua: *mut lua_State, host: *mut Host, args: &kvshard::Args<'_>, keys: usize) {
    // SAFETY: the caller's promise.
    unsafe {
        lua_rawgeti_(lua, LUA_REGISTRYINDEX, (*host).library_globals);
        lua_replace(lua, LUA_GLOBALSINDEX);
        stack::push_words(lua, args.slice(0, keys));
        stack::push_words(lua, args.from(keys));
    }
}
