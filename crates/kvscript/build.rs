//! Compiles Lua 5.1.5 from the crate `lua-src`, with the changes in [`PATCHES`].
//!
//! Redis has corrected its copy of Lua and its libraries several times. For each advisory, this is why it does not apply here:
//!
//! | advisory | subject | here |
//! |---|---|---|
//! | CVE-2014-5461 | too small a stack for a function with `...` | `lua-src` has the correction |
//! | CVE-2015-4335 | compiled code | it is never loaded (`sandbox.rs`, `interpreter.rs`) |
//! | CVE-2015-8080, CVE-2018-11219, CVE-2020-14147 | overflows in `struct` | the library is in Rust, and checks its sizes |
//! | CVE-2018-11218, CVE-2022-24834 | overflows in `cmsgpack` and `cjson` | likewise |
//! | CVE-2021-32626 | Lua's stack overflows while values are converted | each level asks for room (`convert.rs`) |
//! | CVE-2021-32672 | the debugger | there is none |
//! | CVE-2022-24735, CVE-2022-24736 | a script changes what later scripts see | read-only tables, below |
//! | CVE-2024-31449 | `bit.tohex` | the library is in Rust |
//! | CVE-2024-46981 | finalizers that run when the state is closed | scripts cannot make userdata: there is no `newproxy` |
//! | CVE-2025-46817 | an overflow in `unpack` | replaced (`libraries/tables.rs`) |
//! | CVE-2025-46818 | changed metatables and environments | the metatable of strings is read-only; `setfenv` lasts for one run (`environments.rs`) |
//! | CVE-2025-46819 | an overflow at 2^30 signs in a long bracket | patched, below |
//! | CVE-2025-49844 | the parser's chunk name is freed too early | patched, below |

use std::fs;
use std::path::{Path, PathBuf};

/// A file, a text that it has exactly once, and what to insert after that text.
const PATCHES: &[(&str, &str, &str)] = &[
    // Read-only tables, and the tables and variables that a library has made while it loaded: see `functions.rs`.
    ("lobject.h", "  lu_byte lsizenode;  /* log2 of size of `node' array */", "\n  lu_byte guard;"),
    ("lobject.h", "typedef struct UpVal {\n  CommonHeader;", "\n  lu_byte guard;"),
    (
        "lstate.h",
        "  lua_CFunction panic;  /* to be called in unprotected errors */",
        "\n  enum { UNGUARDED, READONLY, WATCHED } new_guard;\n  lua_CFunction may_change;",
    ),
    ("lstate.c", "  g->panic = NULL;", "\n  g->new_guard = UNGUARDED;"),
    ("ltable.c", "  t->metatable = NULL;", "\n  t->guard = G(L)->new_guard;"),
    ("lfunc.c", "  uv->v = &uv->u.value;\n  setnilvalue(uv->v);", "\n  uv->guard = UNGUARDED;"),
    ("lfunc.c", "  uv->tt = LUA_TUPVAL;", "\n  uv->guard = g->new_guard;"),
    ("lvm.c", "        UpVal *uv = cl->upvals[GETARG_B(i)];", "\n        if (uv->guard) Protect(check_writable(L, uv));"),
    (
        "ldebug.h",
        "#include \"lstate.h\"",
        "\n#define check_writable(L, t) { if ((t)->guard && ((t)->guard == READONLY || !G(L)->may_change(L))) \
         luaG_runerror(L, \"Attempt to modify a readonly table\"); }",
    ),
    ("lvm.c", "      TValue *oldval", "; check_writable(L, h); oldval"),
    ("lapi.c", "LUA_API void lua_rawset (lua_State *L, int idx) {", " check_writable(L, hvalue(index2adr(L, idx)));"),
    ("lapi.c", "LUA_API void lua_rawseti (lua_State *L, int idx, int n) {", " check_writable(L, hvalue(index2adr(L, idx)));"),
    (
        "lapi.c",
        "LUA_API int lua_setmetatable (lua_State *L, int objindex) {",
        " if (lua_istable(L, objindex)) check_writable(L, hvalue(index2adr(L, objindex)));",
    ),
    (
        "lapi.c",
        "  return name;\n}\n\n\nLUA_API const char *lua_setupvalue (lua_State *L, int funcindex, int n)",
        ";\nvoid lua_setreadonly (lua_State *L, int idx, int on) { hvalue(index2adr(L, idx))->guard = on ? READONLY : UNGUARDED; }\n\
         void lua_watchnew (lua_State *L, lua_CFunction f, int on) { G(L)->may_change = f; G(L)->new_guard = on ? WATCHED : UNGUARDED; }\n\
         LUA_API const char *lua_setupvalue (lua_State *L, int funcindex, int n)",
    ),
    // Lua hashes at most 32 bytes of a string. Long strings that differ elsewhere would all collide.
    ("lstring.c", "  size_t l1;", "\n  step = 1;"),
    // CVE-2025-46819.
    ("llex.c", "    count++;", "\n    if (count > MAX_INT / 4) luaX_lexerror(ls, \"invalid long string delimiter\", 0);"),
    // CVE-2025-49844: the name stays on the stack while the parser runs.
    ("lparser.c", "  lexstate.buff = buff;", "\n  setsvalue2s(L, L->top, luaS_new(L, name));\n  incr_top(L);"),
    ("lparser.c", "  check(&lexstate, TK_EOS);\n  close_func(&lexstate);", "\n  L->top--;"),
];

/// Libraries that reach the system, and the function that opens them all.
const LEFT_OUT: [&str; 4] = ["ldblib.c", "linit.c", "liolib.c", "loadlib.c"];

fn main() {
    let out = PathBuf::from(std::env::var_os("OUT_DIR").expect("cargo names the folder"));
    let (source, patched) = (source_folder(&out.join("probe")), out.join("lua"));
    fs::create_dir_all(&patched).expect("a folder");
    let mut build = cc::Build::new();
    let mut names: Vec<_> = fs::read_dir(&source).expect("Lua's source").map(|file| file.expect("a file").file_name()).collect();
    names.sort();
    for name in names.iter().map(|name| name.to_str().expect("Lua's names are ASCII")).filter(|name| !LEFT_OUT.contains(name)) {
        let mut text = fs::read_to_string(source.join(name)).expect("a file of Lua");
        for (_, anchor, added) in PATCHES.iter().filter(|(file, ..)| *file == name) {
            assert_eq!(text.matches(anchor).count(), 1, "{name}: {anchor}");
            text = text.replace(anchor, &format!("{anchor}{added}"));
        }
        fs::write(patched.join(name), text).expect("a patched file");
        build.files(name.ends_with(".c").then(|| patched.join(name)));
    }
    if cfg!(debug_assertions) {
        build.define("LUA_USE_APICHECK", None);
    }
    // Lua checks for an integer overflow after it has happened; without `-fwrapv` the compiler removes those checks. It is linked
    // statically, so its functions may be inlined into each other.
    build
        .define("LUA_USE_POSIX", None)
        .flag("-fwrapv")
        .flag("-fno-semantic-interposition")
        .warnings(false)
        .compile("kvscript_lua");
    println!("cargo::rerun-if-changed=build.rs");
}

/// Where `lua-src` has the source. It offers only to compile it, so this has it do that, and reads the compiler's list of inputs.
fn source_folder(out: &Path) -> PathBuf {
    // The crate `cc` passes on the flags of this variable last.
    let variable = format!("CFLAGS_{}", std::env::var("TARGET").expect("cargo names the target"));
    let (flags, inputs) = (std::env::var(&variable).unwrap_or_default(), out.join("lib"));
    // SAFETY: this program has no other thread.
    let set_flags = |flags: &str| unsafe { std::env::set_var(&variable, flags) };
    set_flags(&format!("{flags} -MMD"));
    lua_src::Build::new().out_dir(out).opt_level("0").debug(false).build(lua_src::Lua51);
    set_flags(&flags);
    let mut files = fs::read_dir(inputs).expect("lua-src's output").map(|file| file.expect("a file").path());
    let rule = files.find(|file| file.to_string_lossy().ends_with("lapi.d")).expect("the inputs of lapi.c");
    let rule = fs::read_to_string(rule).expect("a rule for make").replace("\\ ", "\0");
    let file = rule.split_whitespace().find(|word| word.ends_with("/lapi.c")).expect("the rule names the source");
    Path::new(&file.replace('\0', " ")).parent().expect("a folder").to_owned()
}
