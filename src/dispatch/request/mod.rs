//! The way of a client's command: [`input`] parses it, the [`gate`] admits it, [`route`] decides where it runs, and [`start`] sends it
//! there. The other files are for commands that wait, and for those of the node.

pub mod blocking;
pub mod deferred;
pub mod exec;
pub mod execute;
pub mod gate;
pub mod gather;
pub mod input;
pub mod keys;
pub mod node_command;
pub mod prefetch;
pub mod resume;
pub mod route;
pub mod scan;
pub mod serve;
pub mod stalled;
pub mod start;

use super::mesh::message::{Job, OperationId};
use crate::core::command::Needs;
use crate::protocol;

/// A core's state for reading and starting commands.
#[derive(Default)]
pub struct Requests {
    parse_args: protocol::Args,
    pipeline: input::Pipeline,
    /// How many commands of the input that is being read wait in the shard's queue for its end.
    put_off: usize,
    /// Replies of the node are written here before they go to their connection.
    reply: Vec<u8>,
    /// When the warning about an HTTP client was last logged, milliseconds since 1970.
    http_warned_ms: i64,
    /// Jobs that wait until the connections that are moving to this core have arrived, and those that wait for its next turn.
    awaiting_arrivals: Vec<LaterJob>,
    later_jobs: Vec<LaterJob>,
}

/// A job with its operation, and the position of its result there.
type LaterJob = (OperationId, usize, Needs, Job);

impl Requests {
    /// Frees buffers that unusually long requests have enlarged.
    pub fn trim(&mut self) {
        self.parse_args.trim();
        self.pipeline.trim();
    }

    pub fn has_jobs_for_next_turn(&self) -> bool {
        !self.later_jobs.is_empty()
    }

    #[cfg(test)]
    pub fn awaits_arrivals(&self) -> bool {
        !self.awaiting_arrivals.is_empty()
    }
}
