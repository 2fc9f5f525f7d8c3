//! The table `redis`, or `server`: commands, replies, and what else a script can ask of its server.

use crate::convert::push_reply;
use crate::host::{Host, Log, YieldReason, end_if_killed, stop};
use crate::stack::{bytes, push, push_error, raise_error, set_function, set_number, set_text};
use kvshard::number::write_double;
use kvshard::{Change, Version};
use mlua_sys::*;
use sha1::{Digest as _, Sha1};
use std::ffi::{CStr, c_int};
use std::io::Write;

const LEVELS: [(&CStr, Log); 4] =
    [(c"LOG_DEBUG", Log::Debug), (c"LOG_VERBOSE", Log::Verbose), (c"LOG_NOTICE", Log::Notice), (c"LOG_WARNING", Log::Warning)];
/// A text of `redis.log` is cut after so many bytes.
const LOGGED_BYTES_MAX: usize = 64 << 10;
/// What `redis.set_repl` takes.
const REPLICATION: [(&CStr, u8); 5] =
    [(c"REPL_NONE", 0), (c"REPL_AOF", 1), (c"REPL_SLAVE", 2), (c"REPL_REPLICA", 2), (c"REPL_ALL", 3)];

/// Pushes the table. Functions lack what only scripts of EVAL have.
///
/// # Safety
/// `lua` is a live state, in protected mode.
pub(crate) unsafe fn push_table(lua: *mut lua_State, is_for_eval: bool) {
    let functions: [(&CStr, lua_CFunction); 8] = [
        (c"call", call),
        (c"pcall", pcall),
        (c"sha1hex", sha1hex),
        (c"error_reply", error_reply),
        (c"status_reply", status_reply),
        (c"setresp", setresp),
        (c"set_repl", set_repl),
        (c"acl_check_cmd", acl_check_cmd),
    ];
    let of_eval: [(&CStr, lua_CFunction); 3] =
        [(c"replicate_commands", replicate_commands), (c"breakpoint", breakpoint), (c"debug", debug)];
    let functions = functions.into_iter().chain(of_eval.into_iter().filter(|_| is_for_eval));
    // SAFETY: the caller's promise.
    unsafe {
        lua_createtable(lua, 0, 32);
        functions.for_each(|(name, function)| set_function(lua, name, function));
        set_common(lua);
        REPLICATION.into_iter().for_each(|(name, flags)| set_number(lua, name, f64::from(flags)));
    }
}

/// Adds the members that are also available while a library loads to the table on top of the stack.
///
/// # Safety
/// As for [`set_function`].
pub(crate) unsafe fn set_common(lua: *mut lua_State) {
    // SAFETY: the caller's promise.
    unsafe {
        set_function(lua, c"log", log);
        LEVELS.into_iter().enumerate().for_each(|(level, (name, _))| set_number(lua, name, level as f64));
        let (version, mut text) = ((*Host::of(lua)).options.version, [0; 16]);
        write!(&mut text[..], "{version}").expect("three bytes have nine digits");
        set_number(lua, c"REDIS_VERSION_NUM", version.number().into());
        set_text(lua, c"REDIS_VERSION", CStr::from_bytes_until_nul(&text).expect("the text is shorter"));
    }
}

unsafe extern "C-unwind" fn call(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe { command(lua, true) }
}

unsafe extern "C-unwind" fn pcall(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe { command(lua, false) }
}

/// Puts the arguments into the host's `call`. False: an error is on the stack instead of them.
unsafe fn take_words(lua: *mut lua_State, host: *mut Host) -> bool {
    // SAFETY: called by Lua. Nothing else uses the host's buffers while a script runs. The stack changes only when the loop is left.
    unsafe {
        (*host).call.clear();
        let count = lua_gettop(lua);
        if count == 0 {
            push_error(lua, b"ERR Please specify at least one argument for this redis lib call");
            return false;
        }
        let mut total = 0;
        for index in 1..=count {
            if lua_type(lua, index) == LUA_TNUMBER {
                push_number(&mut (*host).call, lua_tonumber(lua, index), (*host).options.version);
                continue;
            }
            let Some(word) = bytes(lua, index) else {
                lua_settop(lua, 0);
                push_error(lua, b"ERR Lua redis lib command arguments must be strings or integers");
                return false;
            };
            // The same string may be passed as thousands of arguments.
            total += word.len();
            if total > (*host).memory_max || !(*host).affords(0, total) {
                (*host).call = Default::default();
                raise_error(lua, b"ERR the command's arguments are too long");
            }
            (*host).call.push(word);
        }
        lua_settop(lua, 0);
    }
    true
}

/// A number as Redis passes it, with all its digits: Lua's own text has 14.
fn push_number(call: &mut kvshard::command::ArgsBuf, number: f64, version: Version) {
    let whole = number as i64;
    let is_exact = (whole as f64).to_bits() == number.to_bits() || (number == 0.0 && version.has(Change::ShortestDoubles));
    if is_exact && whole.unsigned_abs() < 10u64.pow(17) {
        return call.push(itoa::Buffer::new().format(whole).as_bytes());
    }
    let mut text = Vec::with_capacity(24);
    text.extend((number.is_nan() && number.is_sign_negative()).then_some(b'-'));
    write_double(&mut text, number, version);
    call.push(&text);
}

/// The earlier or the later text of an error.
unsafe fn text_by_version(lua: *mut lua_State, earlier: &'static [u8], later: &'static [u8]) -> &'static [u8] {
    // SAFETY: called by Lua.
    if unsafe { (*Host::of(lua)).options.version.has(Change::LuaErrorTexts) } { later } else { earlier }
}

unsafe fn command(lua: *mut lua_State, raises: bool) -> c_int {
    // SAFETY: called by Lua on the interpreter's stack; nothing here needs to be dropped.
    unsafe {
        let host = Host::of(lua);
        if !(*host).runs {
            raise_error(lua, b"ERR redis.call/pcall can only be called inside a script invocation");
        }
        let mut fails = !take_words(lua, host);
        if !fails {
            (*host).reply.clear();
            // A coroutine may have caught the kill.
            if !(*host).killed {
                stop(host, YieldReason::Command);
            }
            if (*host).killed {
                end_if_killed(lua);
            }
            fails = (*host).reply.first() == Some(&b'-');
            push_reply(lua, &(*host).reply, 0);
        }
        if raises && fails {
            lua_error(lua);
        }
    }
    1
}

unsafe extern "C-unwind" fn acl_check_cmd(lua: *mut lua_State) -> c_int {
    // SAFETY: as for `command`.
    unsafe {
        let host = Host::of(lua);
        if !(*host).runs {
            raise_error(lua, b"ERR redis.acl_check_cmd can only be called inside a script invocation");
        }
        if !take_words(lua, host) {
            lua_error(lua);
        }
        (*host).reply.clear();
        stop(host, YieldReason::MayRun);
        match (*host).reply.as_slice() {
            [b'-', text @ .., b'\r', b'\n'] => raise_error(lua, text),
            _ => lua_pushboolean(lua, c_int::from((*host).reply.starts_with(b":1"))),
        }
    }
    1
}

unsafe extern "C-unwind" fn sha1hex(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua; the text of the digest needs no destructor.
    unsafe {
        if lua_gettop(lua) != 1 {
            raise_error(lua, b"ERR wrong number of arguments");
        }
        let mut digits = [0; 40];
        hex::encode_to_slice(Sha1::digest(bytes(lua, 1).unwrap_or_default()), &mut digits).expect("a digest has 20 bytes");
        push(lua, &digits);
    }
    1
}

unsafe extern "C-unwind" fn status_reply(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe {
        if lua_gettop(lua) != 1 || lua_type(lua, 1) != LUA_TSTRING {
            push_error(lua, b"ERR wrong number or type of arguments");
            return 1;
        }
        lua_createtable(lua, 0, 1);
        lua_pushvalue(lua, 1);
        lua_setfield(lua, -2, c"ok".as_ptr());
    }
    1
}

unsafe extern "C-unwind" fn error_reply(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua. The host's buffer holds the text while Lua copies it.
    unsafe {
        if lua_gettop(lua) != 1 || lua_type(lua, 1) != LUA_TSTRING {
            push_error(lua, b"ERR wrong number or type of arguments");
            return 1;
        }
        let text = bytes(lua, 1).unwrap_or_default();
        let text = text.strip_prefix(b"-").unwrap_or(text);
        let end = text.iter().rposition(|byte| !matches!(byte, b'\r' | b'\n')).map_or(0, |last| last + 1);
        let built = &mut (*Host::of(lua)).text;
        built.clear();
        // A text without a space has no error code.
        if !text.contains(&b' ') {
            built.extend_from_slice(b"ERR ");
        }
        built.extend_from_slice(&text[..end]);
        push_error(lua, built);
    }
    1
}

unsafe extern "C-unwind" fn log(lua: *mut lua_State) -> c_int {
    // SAFETY: as for `command`.
    unsafe {
        let count = lua_gettop(lua);
        if count < 2 {
            raise_error(lua, b"ERR redis.log() requires two arguments or more.");
        }
        if lua_isnumber(lua, 1) == 0 {
            raise_error(lua, b"ERR First argument must be a number (log level).");
        }
        let level = lua_tonumber(lua, 1);
        if !(0.0..LEVELS.len() as f64).contains(&level) {
            raise_error(lua, text_by_version(lua, b"ERR Invalid debug level.", b"ERR Invalid log level."));
        }
        let host = Host::of(lua);
        (*host).reply.clear();
        for index in 2..=count {
            let Some(word) = bytes(lua, index) else { continue };
            if index > 2 {
                (*host).reply.push(b' ');
            }
            let room = LOGGED_BYTES_MAX.saturating_sub((*host).reply.len());
            (*host).reply.extend_from_slice(&word[..word.len().min(room)]);
        }
        stop(host, YieldReason::Log(LEVELS[level as usize].1));
    }
    0
}

unsafe extern "C-unwind" fn setresp(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe {
        let host = Host::of(lua);
        if !(*host).runs {
            raise_error(lua, b"ERR redis.setresp can only be called inside a script invocation");
        }
        if lua_gettop(lua) != 1 {
            raise_error(lua, b"ERR redis.setresp() requires one argument.");
        }
        let version = lua_tonumber(lua, 1) as i64;
        if version != 2 && version != 3 {
            raise_error(lua, b"ERR RESP version must be 2 or 3.");
        }
        (*host).call_resp3 = version == 3;
    }
    0
}

unsafe extern "C-unwind" fn set_repl(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe {
        let host = Host::of(lua);
        if !(*host).runs {
            raise_error(lua, b"ERR redis.set_repl can only be called inside a script invocation");
        }
        if lua_gettop(lua) != 1 {
            let texts = (b"ERR redis.set_repl() requires two arguments.", b"ERR redis.set_repl() requires one argument.");
            raise_error(lua, text_by_version(lua, texts.0, texts.1));
        }
        let flags = lua_tonumber(lua, 1) as i64;
        if !(0..=3).contains(&flags) {
            raise_error(lua, b"ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.");
        }
        (*host).replicates = flags as u8;
    }
    0
}

/// Scripts have been replicated by their effects ever since Redis 7.
unsafe extern "C-unwind" fn replicate_commands(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe { lua_pushboolean(lua, 1) };
    1
}

/// There is no debugger.
unsafe extern "C-unwind" fn breakpoint(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe { lua_pushboolean(lua, 0) };
    1
}

unsafe extern "C-unwind" fn debug(_: *mut lua_State) -> c_int {
    0
}

/// `math.random`.
///
/// # Safety
/// Called by Lua.
pub(crate) unsafe extern "C-unwind" fn random(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe {
        let drawn = (*Host::of(lua)).random.draw() % i32::MAX as u64;
        let share = drawn as f64 / f64::from(i32::MAX);
        let (low, high) = match lua_gettop(lua) {
            0 => {
                lua_pushnumber(lua, share);
                return 1;
            }
            1 => (1, luaL_checkinteger(lua, 1)),
            2 => (luaL_checkinteger(lua, 1), luaL_checkinteger(lua, 2)),
            _ => crate::stack::raise(lua, c"wrong number of arguments"),
        };
        if low > high {
            luaL_argerror(lua, lua_gettop(lua), c"interval is empty".as_ptr());
        }
        lua_pushnumber(lua, (share * (high as f64 - low as f64 + 1.0)).floor() + low as f64);
    }
    1
}

/// `math.randomseed`.
///
/// # Safety
/// Called by Lua.
pub(crate) unsafe extern "C-unwind" fn randomseed(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe {
        let seed = luaL_checkinteger(lua, 1) as u32;
        (*Host::of(lua)).random.seed(seed);
    }
    0
}
