//! What the node reports about itself: slow commands, latency events, the log, its last events, its memory, its state for a service manager.

pub mod allocator;
pub mod clock;
pub mod cpu;
pub mod crash;
pub mod events;
pub mod greeting;
pub mod large_blocks;
pub mod latency;
pub mod log;
pub mod memory;
mod mimalloc;
pub mod panics;
pub mod rates;
pub mod slabs;
pub mod slowlog;
#[cfg(test)]
pub mod story;
pub mod supervisor;
