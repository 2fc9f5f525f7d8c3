//! Has the linker pass the program's calls of `syscall(2)` through `src/syscall.rs`.

fn main() {
    println!("cargo::rustc-link-arg-bins=-Wl,--wrap=syscall");
    println!("cargo::rerun-if-changed=build.rs");
}
