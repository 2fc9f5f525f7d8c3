//! Compiles and links `src/peers/syscall.c`.

fn main() {
    for object in cc::Build::new().file("src/peers/syscall.c").compile_intermediates() {
        println!("cargo::rustc-link-arg={}", object.display());
    }
    println!("cargo::rustc-link-arg=-Wl,--wrap=syscall");
    println!("cargo::rerun-if-changed=src/peers/syscall.c");
    println!("cargo::rerun-if-changed=build.rs");
}
