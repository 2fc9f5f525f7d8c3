//! Why the node is slow, and what takes its memory.
//!
//! LATENCY DOCTOR and MEMORY DOCTOR give the findings as text. LATENCY REPORT and MEMORY REPORT give the same ones as data, with
//! the figures behind them, and the status page shows those. [`core::diagnosis`](crate::core::diagnosis) collects the evidence.

pub(super) mod finding;
pub(super) mod latency;
mod latency_causes;
pub(super) mod memory;
mod memory_causes;
mod user_causes;
