use crate::interpreter::tests::{check, run};
use proptest::prelude::*;

#[test]
fn what_has_no_end_is_stopped() {
    let killed = "Script killed by user with SCRIPT KILL...";
    check(&[
        ("local t = {} for _ = 1, 40 do t = {t, t} end return cjson.encode(t)", killed),
        // Empty tables that take long to walk.
        (
            "local t, all = {}, {} for i = 1, 1e3 do t[i] = 1 end for i = 1, 1e3 do t[i] = nil end
            for i = 1, 2e5 do all[i] = t end return #cmsgpack.pack(all)",
            killed,
        ),
        ("local t, x = {}, ('x'):rep(1e6) for i = 1, 40 do t[i] = x end return cjson.encode(t)", "not enough memory"),
        ("cjson.encode_sparse_array(false, 0) return cjson.encode({[2^31 - 1] = 1})", "not enough memory"),
        ("cjson.decode_max_depth(2^31 - 1) return cjson.decode(('['):rep(1e6))", "Found too many nested data structures"),
        ("cjson.encode_max_depth(2^31 - 1) local t = {} t.t = t return cjson.encode(t)", "Cannot serialise, excessive nesting"),
    ]);
}

/// An installed program had a Lua that was compiled without `-fwrapv`. Lua's own `unpack` shows it: the compiler then removes its
/// check for an overflow, and the process crashes here. Scripts get another `unpack`, but the same compiler flags.
#[test]
fn lua_keeps_its_checks_for_overflow() {
    use mlua_sys::*;
    // SAFETY: the state is live from its creation until it is closed, and the message is copied while it is on the stack.
    let (status, message) = unsafe {
        let lua = luaL_newstate();
        lua_cpcall(lua, luaopen_base, std::ptr::null_mut());
        assert_eq!(luaL_loadstring(lua, c"return unpack({}, 0, 2^31 - 1)".as_ptr()), LUA_OK);
        let outcome = (lua_pcall(lua, 0, 1, 0), crate::stack::bytes(lua, -1).map(<[u8]>::to_vec));
        lua_close(lua);
        outcome
    };
    assert_eq!(status, LUA_ERRRUN);
    assert!(message.is_some_and(|message| message.ends_with(b"too many results to unpack")));
}

fn escaped(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("\\{byte:03}")).collect()
}

proptest! {
    #[test]
    fn random_bytes_break_nothing(text in prop::collection::vec(any::<u8>(), 0..60), pattern in "[ab%\\[\\]()*+?.^$1f-]{0,12}") {
        let text = escaped(&text);
        let pattern = escaped(pattern.as_bytes());
        let script = format!(
            "local text, pattern, done = '{text}', '{pattern}', 0
            for _, f in ipairs({{cjson.decode, cmsgpack.unpack, cmsgpack.unpack_one, struct.size, string.find, string.gsub}}) do
                for _, first in ipairs({{text, pattern}}) do
                    pcall(f, first) pcall(f, first, pattern) pcall(f, first, text, '%1') done = done + 1
                end
            end
            pcall(struct.unpack, pattern, text) pcall(struct.unpack, text, text) pcall(struct.pack, text, 1, 'a', 2)
            return done"
        );
        prop_assert_eq!(run(&script), ":12\r\n");
    }
}
