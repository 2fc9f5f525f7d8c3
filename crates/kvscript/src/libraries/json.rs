//! `cjson`: Lua values to JSON and back, as lua-cjson 2.1.0 has it. Source: <https://github.com/mpx/lua-cjson>.
//!
//! What a script sets stays for later scripts, as with Redis. A `null` in JSON is the null pointer in Lua: tables can't hold nil.

mod decode;
mod encode;
mod settings;

use crate::host::Host;
use crate::stack::set_text;
use mlua_sys::*;
pub use settings::JsonSettings;
use std::ffi::{CStr, c_int};

/// The field of a metatable that marks its tables as arrays, even if they are empty.
const IS_ARRAY: &CStr = c"__is_cjson_array";

/// Pushes the library's table.
///
/// # Safety
/// `lua` is a live state, in protected mode.
pub(super) unsafe fn open(lua: *mut lua_State) {
    let functions: [(&CStr, lua_CFunction); 11] = [
        (c"encode", encode::encode),
        (c"decode", decode::decode),
        (c"encode_sparse_array", settings::encode_sparse_array),
        (c"encode_max_depth", settings::encode_max_depth),
        (c"decode_max_depth", settings::decode_max_depth),
        (c"encode_number_precision", settings::encode_number_precision),
        (c"encode_keep_buffer", settings::encode_keep_buffer),
        (c"encode_invalid_numbers", settings::encode_invalid_numbers),
        (c"decode_invalid_numbers", settings::decode_invalid_numbers),
        (c"decode_array_with_array_mt", settings::decode_array_with_array_mt),
        (c"new", new),
    ];
    // SAFETY: the caller's promise. Lua aligns its memory for pointers.
    unsafe {
        lua_createtable(lua, 0, 0);
        let (settings, host) = (lua_newuserdata(lua, size_of::<JsonSettings>()).cast::<JsonSettings>(), Host::of(lua));
        settings.write(JsonSettings::default());
        // The first one is the global library.
        if (*host).json.is_null() {
            (*host).json = settings;
        }
        for (name, function) in functions {
            lua_pushvalue(lua, -1);
            lua_pushcclosure(lua, function, 1);
            lua_setfield(lua, -3, name.as_ptr());
        }
        lua_pop(lua, 1);
        lua_pushlightuserdata(lua, std::ptr::null_mut());
        lua_setfield(lua, -2, c"null".as_ptr());
        set_text(lua, c"_NAME", c"cjson");
        set_text(lua, c"_VERSION", c"2.1.0");
    }
}

unsafe extern "C-unwind" fn new(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua.
    unsafe { open(lua) };
    1
}

#[cfg(test)]
mod tests {
    use crate::interpreter::tests::check;

    #[test]
    fn values_become_json() {
        check(&[
            ("return cjson.encode({1, 2.5, 'x', true, cjson.null, {}})", "[1,2.5,\"x\",true,null,{}]"),
            ("return cjson.encode({a = {1, [3] = 3}})", "{\"a\":[1,null,3]}"),
            ("return cjson.encode({[1.5] = 1})", "{\"1.5\":1}"),
            ("return cjson.encode('\"\\\\/\\b\\t\\n\\f\\r\\1\\127')", r#""\"\\\/\b\t\n\f\r\u0001\u007f""#),
            ("return cjson.encode({1/3, 1e14, 1e15, -0.1})", "[0.33333333333333,1e+14,1e+15,-0.1]"),
            ("return cjson.encode({[20] = 1})", "Cannot serialise table: excessively sparse array"),
            ("cjson.encode_sparse_array(true) return cjson.encode({[20] = 1})", "{\"20\":1}"),
            ("return cjson.encode(print)", "Script attempted to access nonexistent global variable 'print'"),
            ("return cjson.encode({tostring})", "Cannot serialise function: type not supported"),
            ("return cjson.encode({[true] = 1})", "Cannot serialise boolean: table key must be a number or string"),
            ("return cjson.encode(1/0)", "Cannot serialise number: must not be NaN or Inf"),
            ("local t = {} t[1] = t return cjson.encode(t)", "Cannot serialise, excessive nesting (1001)"),
            ("return cjson.encode()", "bad argument #1 to 'encode' (expected 1 argument)"),
        ]);
    }

    #[test]
    fn json_becomes_values() {
        check(&[
            ("return cjson.decode(' [1, \"a\", {\"b\": [true]}] ')[3].b[1]", ":1\r\n"),
            ("return cjson.decode('null') == cjson.null", ":1\r\n"),
            (r#"return cjson.decode('"\\u00e9\\ud83d\\ude00\\/"')"#, "é😀/"),
            ("return tostring(cjson.decode('[0x10, -inf, 01]')[2])", "-inf"),
            ("return cjson.decode('')", "Expected value but found T_END at character 1"),
            ("return cjson.decode('x')", "Expected value but found invalid token at character 1"),
            ("return cjson.decode('[1 2]')", "Expected comma or array end but found T_NUMBER at character 4"),
            ("return cjson.decode('{1:2}')", "Expected object key string but found T_NUMBER at character 2"),
            ("return cjson.decode('1 1')", "Expected the end but found T_NUMBER at character 3"),
            (r#"return cjson.decode('"\\ud800"')"#, "Expected value but found invalid unicode escape code at character 2"),
            ("return cjson.decode(string.rep('[', 1001))", "Found too many nested data structures (1001) at character 1001"),
            (
                "cjson.decode_invalid_numbers(false) return cjson.decode('0x10')",
                "Expected value but found invalid number at character 1",
            ),
        ]);
    }

    #[test]
    fn settings_belong_to_a_library() {
        check(&[
            (
                "local own = cjson.new() own.encode_number_precision(3) return own.encode(1/3) .. cjson.encode(1/3)",
                "0.3330.33333333333333",
            ),
            ("return {cjson.encode_max_depth(7), cjson.encode_max_depth()}", "*2\r\n:7\r\n:7\r\n"),
            ("return cjson.encode_invalid_numbers('null')", "null"),
            (
                "return cjson.encode_number_precision(15)",
                "bad argument #1 to 'encode_number_precision' (expected integer between 1 and 14)",
            ),
            ("return cjson.encode_max_depth(1, 2)", "bad argument #2 to 'encode_max_depth' (found too many arguments)"),
        ]);
    }
}
