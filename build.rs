//! Compiles and links `src/peers/membarrier.c`.

fn main() {
    for object in cc::Build::new().file("src/peers/membarrier.c").compile_intermediates() {
        println!("cargo::rustc-link-arg={}", object.display());
    }
    println!("cargo::rustc-link-arg=-Wl,--wrap=syscall");
    println!("cargo::rerun-if-changed=src/peers/membarrier.c");
    println!("cargo::rerun-if-changed=build.rs");
}
