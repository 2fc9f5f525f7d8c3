//! Compiles mimalloc with size classes that are 8 bytes apart, and `src/peers/membarrier.c`.
//!
//! By default mimalloc rounds small blocks to 16 bytes. Keys and members need an alignment of 8, so half of them would waste 8 bytes: 67
//! instead of 59 bytes for a small key. The setting exists only at compile time, and `libmimalloc-sys` has no feature for it. A CFLAGS in
//! `.cargo/config.toml` would not reach `cargo install`, and gives way to the user's own. So this script compiles the source that
//! `libmimalloc-sys` ships, and `src/observe/mimalloc.rs` declares the functions. No code names that crate, so its own build is not linked.

use std::path::PathBuf;

fn main() {
    let include = PathBuf::from(std::env::var_os("DEP_MIMALLOC_INCLUDE_DIR").expect("libmimalloc-sys says where its source is"));
    let source = include.with_file_name("src");
    cc::Build::new()
        .include(&include)
        .include(&source)
        .file(source.join("static.c"))
        .define("MI_MAX_ALIGN_SIZE", "8")
        .define("MI_DEBUG", "0")
        .define("MI_BUILD_RELEASE", None)
        .define("NDEBUG", None)
        .flag("-Wno-error=date-time")
        .flag("-ftls-model=initial-exec")
        // The library is linked statically, so its functions may be inlined into each other.
        .flag("-fno-semantic-interposition")
        .warnings(false)
        .compile("kvcore_mimalloc");
    for object in cc::Build::new().file("src/peers/membarrier.c").compile_intermediates() {
        println!("cargo::rustc-link-arg={}", object.display());
    }
    println!("cargo::rustc-link-arg=-Wl,--wrap=syscall");
    println!("cargo::rerun-if-changed=src/peers/membarrier.c");
    println!("cargo::rerun-if-changed=build.rs");
}
