//! `string.find`, `match`, `gmatch` and `gsub` as Lua 5.1 has them, but a pattern that takes long can be stopped, and none uses up the stack.
//! Source: <https://www.lua.org/manual/5.1/manual.html#5.4.1>.

mod matcher;

use crate::functions::announce_change;
use crate::host::{Host, check_depth};
use crate::stack::{bytes, check_bytes, check_text, make_room, push, set_function};
use kvshard::error::until_nul;
use matcher::{Capture, Matcher};
use memchr::memmem;
use mlua_sys::*;
use std::ffi::{CStr, c_int};
use std::mem::MaybeUninit;

/// Bytes that make a text a pattern.
const SPECIAL: &[u8] = b"^$*+?.([%-";

/// Puts the functions into the table `string`, which is on top of the stack.
///
/// # Safety
/// `lua` is a live state, in protected mode.
pub(crate) unsafe fn replace(lua: *mut lua_State) {
    let functions: [(&CStr, lua_CFunction); 5] =
        [(c"find", find), (c"match", match_), (c"gmatch", gmatch), (c"gfind", gmatch), (c"gsub", gsub)];
    // SAFETY: the caller's promise.
    unsafe { functions.into_iter().for_each(|(name, function)| set_function(lua, name, function)) }
}

unsafe extern "C-unwind" fn find(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe { search(lua, true) }
}

unsafe extern "C-unwind" fn match_(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe { search(lua, false) }
}

/// The start index, from the third argument, which counts from 1, or from the end if negative.
unsafe fn first_index(lua: *mut lua_State, len: usize) -> usize {
    // SAFETY: called by Lua.
    let position = unsafe { luaL_optinteger(lua, 3, 1) };
    let position = if position < 0 { position.saturating_add(len as lua_Integer + 1) } else { position };
    (position.max(1) as usize - 1).min(len)
}

/// Finds the first match. With `finds`, returns its position before the captures.
unsafe fn search(lua: *mut lua_State, finds: bool) -> c_int {
    // SAFETY: called by Lua. The texts stay at the bottom of the stack.
    unsafe {
        let (source, pattern) = (check_bytes(lua, 1), check_bytes(lua, 2));
        let first = first_index(lua, source.len());
        if finds && (lua_toboolean(lua, 4) != 0 || !until_nul(pattern).iter().any(|byte| SPECIAL.contains(byte))) {
            let Some(at) = memmem::find(&source[first..], pattern) else {
                lua_pushnil(lua);
                return 1;
            };
            lua_pushinteger(lua, (first + at + 1) as lua_Integer);
            lua_pushinteger(lua, (first + at + pattern.len()) as lua_Integer);
            return 2;
        }
        let pattern = until_nul(pattern);
        let anchored = pattern.strip_prefix(b"^");
        let mut matcher = Matcher::new(lua, source, anchored.unwrap_or(pattern));
        let last = if anchored.is_some() { first } else { source.len() };
        for start in first..=last {
            let Some(end) = matcher.match_at(start) else { continue };
            if !finds {
                return push_captures(lua, &matcher, start, end);
            }
            lua_pushinteger(lua, start as lua_Integer + 1);
            lua_pushinteger(lua, end as lua_Integer);
            return 2 + if matcher.captures() == 0 { 0 } else { push_captures(lua, &matcher, start, end) };
        }
        lua_pushnil(lua);
    }
    1
}

/// Pushes the captures, or the whole match if the pattern has none.
unsafe fn push_captures(lua: *mut lua_State, matcher: &Matcher<'_>, start: usize, end: usize) -> c_int {
    // SAFETY: called by Lua.
    unsafe {
        let count = matcher.captures().max(1);
        make_room(lua, count as c_int, c"too many captures");
        for index in 0..count {
            push_capture(lua, matcher.capture(index, start, end));
        }
        count as c_int
    }
}

unsafe fn push_capture(lua: *mut lua_State, capture: Capture<'_>) {
    // SAFETY: called by Lua.
    unsafe {
        match capture {
            Capture::Text(text) => push(lua, text),
            Capture::Position(position) => lua_pushinteger(lua, position as lua_Integer),
        }
    }
}

/// Returns an iterator over the matches. Its upvalues are the text, the pattern, the position at which to resume, and whether
/// the iterator is part of a library's state.
unsafe extern "C-unwind" fn gmatch(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe {
        check_bytes(lua, 1);
        check_bytes(lua, 2);
        lua_settop(lua, 2);
        lua_pushinteger(lua, 0);
        lua_pushboolean(lua, c_int::from((*Host::of(lua)).registers));
        lua_pushcclosure(lua, next_match, 4);
    }
    1
}

unsafe extern "C-unwind" fn next_match(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua; the upvalues are those that `gmatch` has given, and hold the texts.
    unsafe {
        if lua_toboolean(lua, lua_upvalueindex(4)) != 0 {
            announce_change(lua);
        }
        let source = bytes(lua, lua_upvalueindex(1)).unwrap_or_default();
        let pattern = until_nul(bytes(lua, lua_upvalueindex(2)).unwrap_or_default());
        let first = lua_tonumber(lua, lua_upvalueindex(3)) as usize;
        let mut matcher = Matcher::new(lua, source, pattern);
        for start in first..=source.len() {
            let Some(end) = matcher.match_at(start) else { continue };
            lua_pushinteger(lua, end.max(start + 1) as lua_Integer);
            lua_replace(lua, lua_upvalueindex(3));
            return push_captures(lua, &matcher, start, end);
        }
    }
    0
}

/// Replaces matches using a string, a table lookup, or a function's result.
unsafe extern "C-unwind" fn gsub(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua. Lua's buffer needs no destructor and is not moved. The host's buffer cannot be used here, as script
    // functions that use it may run meanwhile.
    unsafe {
        check_depth(lua);
        let (source, pattern) = (check_bytes(lua, 1), check_text(lua, 2));
        let kind = lua_type(lua, 3);
        let count_max = luaL_optinteger(lua, 4, source.len() as lua_Integer + 1) as c_int;
        let can_replace = matches!(kind, LUA_TNUMBER | LUA_TSTRING | LUA_TFUNCTION | LUA_TTABLE);
        luaL_argcheck(lua, c_int::from(can_replace), 3, c"string/function/table expected".as_ptr());
        let anchored = pattern.strip_prefix(b"^");
        let mut matcher = Matcher::new(lua, source, anchored.unwrap_or(pattern));
        let mut buffer = MaybeUninit::<luaL_Buffer>::uninit();
        let buffer = buffer.as_mut_ptr();
        luaL_buffinit(lua, buffer);
        // `written`: length of the source prefix already copied or replaced.
        let (mut at, mut written, mut count) = (0, 0, 0);
        while count < count_max {
            let end = matcher.match_at(at);
            if let Some(end) = end {
                count += 1;
                add(buffer, &source[written..at]);
                add_replacement(lua, buffer, &mut matcher, at, end);
                written = end;
            }
            match end {
                Some(end) if end > at => at = end,
                _ if at < source.len() => at += 1,
                _ => break,
            }
            if anchored.is_some() {
                break;
            }
        }
        add(buffer, &source[written..]);
        luaL_pushresult(buffer);
        lua_pushinteger(lua, lua_Integer::from(count));
    }
    2
}

unsafe fn add(buffer: *mut luaL_Buffer, text: &[u8]) {
    // SAFETY: the caller has a buffer, and nothing above it on the stack.
    unsafe { luaL_addlstring(buffer, text.as_ptr().cast(), text.len()) }
}

/// Appends the replacement for the match, as given by the third argument.
unsafe fn add_replacement(lua: *mut lua_State, buffer: *mut luaL_Buffer, matcher: &mut Matcher<'_>, start: usize, end: usize) {
    // SAFETY: called by Lua; only the value to add is above the buffer on the stack.
    unsafe {
        match lua_type(lua, 3) {
            LUA_TFUNCTION => {
                lua_pushvalue(lua, 3);
                let count = push_captures(lua, matcher, start, end);
                lua_call(lua, count, 1);
            }
            LUA_TTABLE => {
                push_capture(lua, matcher.capture(0, start, end));
                lua_gettable_(lua, 3);
            }
            _ => return add_template(lua, buffer, matcher, start, end),
        }
        if lua_toboolean(lua, -1) == 0 {
            lua_pop(lua, 1);
            return add(buffer, &matcher.source[start..end]);
        }
        if lua_isstring(lua, -1) == 0 {
            luaL_error(lua, c"invalid replacement value (a %s)".as_ptr(), luaL_typename(lua, -1));
        }
        luaL_addvalue(buffer);
    }
}

/// Adds the text that is the third argument, with captures in the place of `%1` and such.
unsafe fn add_template(lua: *mut lua_State, buffer: *mut luaL_Buffer, matcher: &mut Matcher<'_>, start: usize, end: usize) {
    // SAFETY: as for `add_replacement`.
    unsafe {
        let mut rest = bytes(lua, 3).unwrap_or_default();
        matcher.count_steps(rest.len());
        while let Some(at) = memchr::memchr(b'%', rest) {
            add(buffer, &rest[..at]);
            // As in Lua, the terminating zero byte counts as the escaped character.
            let escaped = rest.get(at + 1).copied().unwrap_or(0);
            match escaped {
                b'0' => add(buffer, &matcher.source[start..end]),
                b'1'..=b'9' => {
                    push_capture(lua, matcher.capture(usize::from(escaped - b'1'), start, end));
                    luaL_addvalue(buffer);
                }
                _ => add(buffer, &[escaped]),
            }
            rest = rest.get(at + 2..).unwrap_or_default();
        }
        add(buffer, rest);
    }
}

#[cfg(test)]
mod tests {
    use crate::interpreter::tests::check;

    #[test]
    fn patterns_match_as_in_lua() {
        check(&[
            ("return {('hello world'):find('o w')}", "*2\r\n:5\r\n:7\r\n"),
            ("return {('a.b'):find('.', 2, true)}", "*2\r\n:2\r\n:2\r\n"),
            ("return {('key = value'):match('^(%w+)%s*=%s*(%w+)$')}", "*2\r\n$3\r\nkey\r\n$5\r\nvalue\r\n"),
            ("return {('abc'):find('()b()')}", "*4\r\n:2\r\n:2\r\n:2\r\n:3\r\n"),
            ("return ('f(a(b)c)d'):match('%b()')", "(a(b)c)"),
            ("return (('THE (quick) fox'):gsub('%f[%a]%a+', '<%0>'))", "<THE> (<quick>) <fox>"),
            ("return ('say \"it\" x'):match('([\"\\'])(.-)%1')", "\""),
            ("return (('abc'):gsub('', '-'))", "-a-b-c-"),
            ("return (('a b c'):gsub('%w', {a = 1, b = false}))", "1 b c"),
            ("return (('a b'):gsub('%w', function(c) return (c:gsub('.', '%0%0')) end))", "aa bb"),
            ("return {('aaa'):gsub('a', 'b', 2)}", "*2\r\n$3\r\nbba\r\n:2\r\n"),
            (
                "local t = {} for k, v in ('a=1, b=2'):gmatch('(%w+)=(%w+)') do t[#t + 1] = k .. v end return table.concat(t)",
                "a1b2",
            ),
            ("return ('x]-'):match('[]-]+')", "]-"),
        ]);
    }

    #[test]
    fn wrong_patterns_are_errors() {
        check(&[
            ("return ('a'):find('%')", "malformed pattern (ends with '%')"),
            ("return ('a'):find('[a')", "malformed pattern (missing ']')"),
            ("return ('a'):find('%f')", "missing '[' after '%f' in pattern"),
            ("return ('a'):find('%b')", "unbalanced pattern"),
            ("return ('a'):find('%1')", "invalid capture index"),
            ("return ('a'):find('(a')", "unfinished capture"),
            ("return ('a'):match('a)')", "invalid pattern capture"),
            ("return (''):find(('()'):rep(33))", "too many captures"),
            ("return ('a'):gsub('a', '%2')", "invalid capture index"),
            ("return ('a'):gsub('a', function() return {} end)", "invalid replacement value (a table)"),
            ("return string.gsub('a', 'a', true)", "bad argument #3 to 'gsub' (string/function/table expected)"),
        ]);
    }

    #[test]
    fn patterns_that_explode_can_be_stopped() {
        check(&[
            ("return ('a'):rep(1e3):find(('a*'):rep(20) .. 'b')", "Script killed by user with SCRIPT KILL..."),
            ("return ('a'):rep(1e6):gsub('a-b', '')", "Script killed by user with SCRIPT KILL..."),
            ("return ('a'):rep(1e4):find('[' .. ('b'):rep(1e4) .. ']')", "Script killed by user with SCRIPT KILL..."),
            ("return ('a'):rep(1e4):gsub('()', ('%0'):rep(1e4))", "Script killed by user with SCRIPT KILL..."),
            ("return ('a'):rep(1e5):find(('a?'):rep(1e5))", "pattern too complex"),
            ("return #('a'):rep(1e3):match(('a?'):rep(1e3))", ":1000\r\n"),
        ]);
    }
}
