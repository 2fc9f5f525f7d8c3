//! Compiles Lua 5.1 with the flags that it needs, whatever CFLAGS holds.
//!
//! Lua 5.1 checks for an integer overflow after it has happened. Without `-fwrapv` the C compiler removes those checks. `lua-src` takes
//! flags only from the environment, so this script adds them there; `mlua-sys` only declares the functions.

/// Lua is linked statically, so its functions may be inlined into each other.
const FLAGS: &str = "-fwrapv -fno-semantic-interposition";

fn main() {
    let target = std::env::var("TARGET").expect("cargo names the target");
    // The crate `cc` passes on the flags of all these variables. Those of the last one come last, so they win.
    let last = format!("CFLAGS_{target}");
    for name in ["CC", "CFLAGS", "HOST_CFLAGS", "TARGET_CFLAGS", &last.replace(['-', '.'], "_"), &last] {
        println!("cargo::rerun-if-env-changed={name}");
    }
    let flags = format!("{} {FLAGS}", std::env::var(&last).unwrap_or_default());
    // SAFETY: this program has no other thread yet.
    unsafe { std::env::set_var(&last, flags) };
    lua_src::Build::new().build(lua_src::Lua51).print_cargo_metadata();
    println!("cargo::rerun-if-changed=build.rs");
}
