//! What scripts see: Lua's libraries without those that reach the system, Redis's own, and no way to change any of it.
//!
//! Scripts and functions have separate tables of globals. These, the libraries and the metatable of strings are read-only tables,
//! which `build.rs` adds to Lua.

use crate::host::{Host, check_depth, count_steps, end_if_killed};
use crate::libraries::{LIBRARIES, patterns, tables};
use crate::stack::{bytes, raise, set_function};
use crate::{environments, functions, redis, stack};
use mlua_sys::*;
use std::ffi::{CStr, c_int};

unsafe extern "C-unwind" {
    /// Makes the table at `index` read-only, or writable again.
    pub(crate) fn lua_setreadonly(lua: *mut lua_State, index: c_int, is_readonly: c_int);
}

const OPENERS: [(&CStr, lua_CFunction); 5] =
    [(c"", luaopen_base), (c"table", luaopen_table), (c"string", luaopen_string), (c"math", luaopen_math), (c"os", luaopen_os)];
/// Globals of Lua that scripts do not get. `newproxy` could run code when the interpreter collects its garbage.
const REMOVED: &[&CStr] = &[c"dofile", c"loadfile", c"print", c"newproxy"];

/// Fills a new state.
///
/// # Safety
/// `lua` is a live state without any values, in protected mode; `host` is its host.
pub(crate) unsafe fn open(lua: *mut lua_State, host: *mut Host) {
    // SAFETY: the caller's promise. The stack is as before after each step.
    unsafe {
        for (name, opener) in OPENERS {
            lua_pushcclosure(lua, opener, 0);
            lua_pushstring_(lua, name.as_ptr());
            lua_call(lua, 1, 0);
        }
        lua_pushvalue(lua, LUA_GLOBALSINDEX);
        for name in REMOVED {
            lua_pushnil(lua);
            lua_setfield(lua, -2, name.as_ptr());
        }
        replace_functions(lua);
        environments::open(lua, host);
        wrap(lua, c"setfenv", environments::setfenv);
        for (name, push_table) in LIBRARIES {
            push_table(lua);
            lua_setfield(lua, -2, name.as_ptr());
        }
        lua_pushstring_(lua, c"".as_ptr());
        lua_getmetatable(lua, -1);
        lua_setreadonly(lua, -1, 1);
        lua_settop(lua, 1);
        // The globals of functions begin as a copy.
        lua_createtable(lua, 0, 64);
        lua_pushnil(lua);
        while lua_next(lua, 1) != 0 {
            if lua_type(lua, -1) == LUA_TTABLE && lua_rawequal(lua, -1, 1) == 0 {
                lua_setreadonly(lua, -1, 1);
            }
            lua_pushvalue(lua, -2);
            lua_insert(lua, -2);
            lua_rawset(lua, 2);
        }
        lua_pushvalue(lua, 2);
        lua_setfield(lua, 2, c"_G".as_ptr());
        redis::push_table(lua, false);
        (*host).function_globals = finish_globals(lua);
        redis::push_table(lua, true);
        (*host).globals = finish_globals(lua);
        functions::open(lua, host);
    }
}

/// Pops the server's API and, below it, a table of globals. Names the first in the second, and protects both. Returns a reference
/// to the globals.
///
/// # Safety
/// As for [`open`], with two tables on top of the stack.
pub(crate) unsafe fn finish_globals(lua: *mut lua_State) -> c_int {
    // SAFETY: the caller's promise.
    unsafe {
        lua_setreadonly(lua, -1, 1);
        lua_pushvalue(lua, -1);
        lua_setfield(lua, -3, c"redis".as_ptr());
        // Valkey's name for it.
        lua_setfield(lua, -2, c"server".as_ptr());
        refuse_missing(lua);
        luaL_ref(lua, LUA_REGISTRYINDEX)
    }
}

/// Makes the table on top of the stack read-only, and reading a key that it lacks an error.
///
/// # Safety
/// As for [`open`], with a writable table on top of the stack.
pub(crate) unsafe fn refuse_missing(lua: *mut lua_State) {
    // SAFETY: the caller's promise.
    unsafe {
        lua_createtable(lua, 0, 1);
        set_function(lua, c"__index", missing_global);
        lua_setreadonly(lua, -1, 1);
        lua_setmetatable(lua, -2);
        lua_setreadonly(lua, -1, 1);
    }
}

/// Replaces Lua functions that could bypass the sandbox or overflow the stack. The real globals are on top of the stack.
unsafe fn replace_functions(lua: *mut lua_State) {
    // SAFETY: as for `open`.
    unsafe {
        set_function(lua, c"pcall", pcall);
        set_function(lua, c"load", load);
        set_function(lua, c"unpack", tables::unpack);
        wrap(lua, c"loadstring", load_text);
        wrap(lua, c"xpcall", xpcall);
        lua_getfield_(lua, -1, c"table".as_ptr());
        set_function(lua, c"insert", tables::insert);
        set_function(lua, c"remove", tables::remove);
        lua_pop(lua, 1);
        in_table(lua, c"table", &[(c"sort", sort)]);
        in_table(lua, c"coroutine", &[(c"resume", resume), (c"wrap", wrap_coroutine)]);
        lua_getfield_(lua, -1, c"string".as_ptr());
        set_function(lua, c"rep", rep);
        patterns::replace(lua);
        lua_pop(lua, 1);
        lua_getfield_(lua, -1, c"math".as_ptr());
        set_function(lua, c"random", redis::random);
        set_function(lua, c"randomseed", redis::randomseed);
        lua_pop(lua, 1);
        lua_createtable(lua, 0, 1);
        lua_getfield_(lua, -2, c"os".as_ptr());
        lua_getfield_(lua, -1, c"clock".as_ptr());
        lua_setfield(lua, -3, c"clock".as_ptr());
        lua_pop(lua, 1);
        lua_setfield(lua, -2, c"os".as_ptr());
    }
}

/// Replaces the function `name` in the table on top of the stack with `by`. The original becomes `by`'s only upvalue.
unsafe fn wrap(lua: *mut lua_State, name: &CStr, by: lua_CFunction) {
    // SAFETY: as for `open`.
    unsafe {
        lua_getfield_(lua, -1, name.as_ptr());
        lua_pushcclosure(lua, by, 1);
        lua_setfield(lua, -2, name.as_ptr());
    }
}

unsafe fn in_table(lua: *mut lua_State, table: &CStr, functions: &[(&CStr, lua_CFunction)]) {
    // SAFETY: as for `open`.
    unsafe {
        lua_getfield_(lua, -1, table.as_ptr());
        functions.iter().for_each(|&(name, by)| wrap(lua, name, by));
        lua_pop(lua, 1);
    }
}

/// Calls the function that `wrap` has replaced, with the same arguments. None of these functions has upvalues of its own.
pub(crate) unsafe fn call_wrapped(lua: *mut lua_State) -> c_int {
    // SAFETY: called from a function that `wrap` has made, by Lua.
    unsafe {
        let wrapped = lua_tocfunction(lua, lua_upvalueindex(1)).expect("only functions of the libraries are wrapped");
        wrapped(lua)
    }
}

/// Refuses to read what is not there.
unsafe extern "C-unwind" fn missing_global(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua with the table and the name.
    unsafe {
        if lua_gettop(lua) != 2 {
            raise(lua, c"Wrong number of arguments to luaProtectedTableError");
        }
        if lua_isstring(lua, 2) == 0 {
            raise(lua, c"Second argument to luaProtectedTableError must be a string or number");
        }
        luaL_where(lua, 1);
        lua_pushstring_(lua, c"Script attempted to access nonexistent global variable '".as_ptr());
        lua_pushvalue(lua, 2);
        lua_pushstring_(lua, c"'".as_ptr());
        lua_concat(lua, 4);
        lua_error(lua)
    }
}

unsafe extern "C-unwind" fn sort(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe {
        tables::sort_in_steps(lua);
        call_wrapped(lua)
    }
}

/// As Lua's `pcall`, but returns an error reply as its text, as scripts expected before errors became tables.
unsafe extern "C-unwind" fn pcall(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe {
        luaL_checkany(lua, 1);
        lua_pushboolean(lua, 1);
        lua_insert(lua, 1);
        if lua_pcall(lua, lua_gettop(lua) - 2, LUA_MULTRET, 0) != LUA_OK {
            lua_remove(lua, 1);
            if lua_type(lua, -1) == LUA_TTABLE {
                lua_getfield_(lua, -1, c"err".as_ptr());
                match lua_isstring(lua, -1) != 0 {
                    true => lua_replace(lua, -2),
                    false => lua_pop(lua, 1),
                }
            }
            lua_pushboolean(lua, 0);
            lua_insert(lua, 1);
        }
        lua_gettop(lua)
    }
}

/// `xpcall`, which does not call its handler for a kill. That error comes from the hook, and Lua calls the handler before it allows
/// hooks again, so nothing could stop the handler.
unsafe extern "C-unwind" fn xpcall(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua. The handler becomes the upvalue of the function that takes its place.
    unsafe {
        luaL_checkany(lua, 2);
        lua_settop(lua, 2);
        if lua_type(lua, 2) == LUA_TFUNCTION {
            lua_pushcclosure(lua, handle_unless_killed, 1);
        }
        call_wrapped(lua)
    }
}

unsafe extern "C-unwind" fn handle_unless_killed(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua, with the error as the only argument.
    unsafe {
        if !(*Host::of(lua)).killed {
            lua_pushvalue(lua, lua_upvalueindex(1));
            lua_insert(lua, 1);
            lua_call(lua, 1, 1);
        }
    }
    1
}

const REFUSED_CHUNK: &CStr = c"attempt to load compiled code";

/// `loadstring`, without compiled code: that can break the interpreter.
unsafe extern "C-unwind" fn load_text(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe {
        if bytes(lua, 1).is_some_and(|text| text.starts_with(&LUA_SIGNATURE[..1])) {
            lua_pushnil(lua);
            lua_pushstring_(lua, REFUSED_CHUNK.as_ptr());
            return 2;
        }
        call_wrapped(lua)
    }
}

/// `load`: the text comes in pieces from a function.
unsafe extern "C-unwind" fn load(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua. The pieces are pushed above the name, which is already on the stack.
    unsafe {
        luaL_checktype(lua, 1, LUA_TFUNCTION);
        let name = luaL_optlstring(lua, 2, c"=(load)".as_ptr(), std::ptr::null_mut());
        lua_settop(lua, 2);
        lua_pushstring_(lua, c"".as_ptr());
        loop {
            lua_pushvalue(lua, 1);
            lua_call(lua, 0, 1);
            if lua_type(lua, -1) == LUA_TNIL || bytes(lua, -1) == Some(b"") {
                lua_pop(lua, 1);
                break;
            }
            if lua_isstring(lua, -1) == 0 {
                raise(lua, c"reader function must return a string");
            }
            lua_concat(lua, 2);
        }
        let text = bytes(lua, 3).unwrap_or_default();
        if text.starts_with(&LUA_SIGNATURE[..1]) {
            lua_pushnil(lua);
            lua_pushstring_(lua, REFUSED_CHUNK.as_ptr());
            return 2;
        }
        if luaL_loadbuffer(lua, text.as_ptr().cast(), text.len(), name) == LUA_OK {
            return 1;
        }
        lua_pushnil(lua);
        lua_insert(lua, -2);
    }
    2
}

/// `string.rep`, which first checks that the result fits the memory limit.
unsafe extern "C-unwind" fn rep(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua. The text is in the host's buffer until Lua has copied it.
    unsafe {
        let mut len = 0;
        let start = luaL_checklstring(lua, 1, &raw mut len);
        let times = luaL_checkinteger(lua, 2).max(0) as usize;
        let host = Host::of(lua);
        let total = len.saturating_mul(times);
        if total > (*host).memory_max.saturating_sub((*host).memory_used) / 2 || !(*host).affords(0, total) {
            raise(lua, c"resulting string too large");
        }
        let text = &mut (*host).text;
        text.clear();
        if total > 0 {
            text.reserve_exact(total);
            text.extend_from_slice(std::slice::from_raw_parts(start.cast(), len));
            while text.len() < total {
                text.extend_from_within(..text.len().min(total - text.len()));
            }
        }
        stack::push(lua, text);
        text.clear();
        text.shrink_to(4096);
    }
    1
}

/// How many instructions the resumption of a coroutine counts as.
const RESUME_STEPS: usize = 100;

/// Enforces the limits that Lua applies to each coroutine separately: the depth of calls, and the instructions until the hook.
unsafe fn before_resume(lua: *mut lua_State) {
    // SAFETY: called by a function that Lua has called, and that has nothing to drop.
    unsafe {
        check_depth(lua);
        end_if_killed(lua);
        count_steps(lua, RESUME_STEPS);
    }
}

/// `coroutine.resume`, after [`before_resume`].
unsafe extern "C-unwind" fn resume(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe {
        before_resume(lua);
        call_wrapped(lua)
    }
}

/// `coroutine.wrap`, with the same checks in the function that it returns. The original function and its only upvalue, the
/// coroutine, become the wrapper's upvalues.
unsafe extern "C-unwind" fn wrap_coroutine(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua; the wrapped function leaves one value.
    unsafe {
        call_wrapped(lua);
        lua_getupvalue(lua, -1, 1);
        lua_insert(lua, -2);
        lua_pushcclosure(lua, resume_wrapped, 2);
    }
    1
}

unsafe extern "C-unwind" fn resume_wrapped(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua. The original function finds the coroutine in upvalue 1, as it expects, and errors name the calling
    // script.
    unsafe {
        before_resume(lua);
        let resume = lua_tocfunction(lua, lua_upvalueindex(2)).expect("`coroutine.wrap` gives a function in C");
        resume(lua)
    }
}
