//! What the node reports about itself: slow commands, latency events, the log, its last events, its memory, its state for a service manager,
//! its stuck threads.

pub(crate) mod allocator;
pub(crate) mod clock;
pub(crate) mod cpu;
pub(crate) mod crash;
pub(crate) mod events;
pub(crate) mod greeting;
pub(crate) mod large_blocks;
pub(crate) mod latency;
pub(crate) mod log;
mod log_format;
pub(crate) mod memory;
pub(crate) mod panics;
pub(crate) mod rates;
pub(crate) mod slabs;
pub(crate) mod slowlog;
#[cfg(test)]
pub(crate) mod story;
pub(crate) mod supervisor;
pub(crate) mod watchdog;
