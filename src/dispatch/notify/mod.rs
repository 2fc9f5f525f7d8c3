//! Messages that clients get without a command of their own.

pub mod invalidate;
pub mod publish;
