//! Redis's Lua scripts as a library.
//!
//! Owns the interpreter: Lua 5.1 in Redis's sandbox, with Redis's libraries. Knows nothing of keys, commands, clients or clocks:
//! a script that calls a command *stops*, and the host of the [`Interpreter`] runs the command and resumes the script. A script
//! also stops periodically, so that its host can check the clock, serve other clients, or kill it.
//!
//! ```text
//! host                                    interpreter (on a stack of its own)
//!   | -- start(script, keys, arguments) --> |
//!   | <-- YieldReason::Command ------------------- |  redis.call('get', 'x')
//!   |  runs it, writes the reply            |
//!   | -- go_on ---------------------------> |
//!   | <-- YieldReason::Slice --------------------- |  10,000 instructions have passed
//!   | -- go_on, or kill ------------------> |
//!   | <-- YieldReason::Ended --------------------- |  the reply is complete
//! ```
//!
//! Lua raises errors by `longjmp`, which exits Rust functions without running destructors. So a function that Lua calls must hold
//! nothing that needs to be dropped across a Lua call that can raise an error, which includes any call that allocates. Buffers
//! that have to outlive such calls belong to the `Host`.

mod calls;
mod convert;
mod environments;
mod functions;
mod host;
mod interpreter;
mod libraries;
mod random;
mod redis;
mod sandbox;
mod shebang;
mod stack;

pub use calls::{CallSite, Source};
pub use functions::{Function, is_name};
pub use host::{Callable, Log, Options, YieldReason};
pub use interpreter::{Digest, Interpreter, Parked, Start, digest_of_hex};
pub use libraries::json::JsonSettings;
pub use random::SharedRandom;
pub use shebang::{ScriptFlags, Shebang};

/// How many times larger stack frames may be than in an ordinary build. AddressSanitizer puts a guard around each local variable.
const FRAME_FACTOR: usize = if cfg!(feature = "sanitizer") { 4 } else { 1 };
