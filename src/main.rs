//! The kvcore program: the library with its allocator.

mod syscall;

#[global_allocator]
static ALLOCATOR: kvcore::CountingAllocator = kvcore::CountingAllocator;

fn main() -> std::process::ExitCode {
    kvcore::run()
}
