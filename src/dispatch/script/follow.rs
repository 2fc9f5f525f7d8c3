//! Scripts of one pipeline that all need every shard share one operation.
//!
//! Acquiring all shards wakes every core twice, which takes longer than most scripts. Job queues send such scripts by the dozen.
//! So after a script ends, the operation peeks at its client's next command before it returns the shards, and also runs that
//! command if it is such a script and needs no check by the gate.

use super::SLICE_NANOS;
use crate::core::client::Special;
use crate::core::registry::Registered;
use crate::dispatch::Engine;
use crate::dispatch::gate::{self, NodeSpecial};
use crate::dispatch::lending::program::Block;
use crate::dispatch::operations::Caller;
use crate::protocol::{Limits, Parsed, Parser};
use kvshard::Args;
use kvshard::command::ArgsBuf;

/// An operation takes no further script once its replies reach this many bytes.
const REPLIES_MAX: usize = 64 << 10;

/// A script that an operation has taken from its client's input.
#[derive(Clone, Copy)]
pub struct Follower {
    /// Bytes of the request. They stay in the connection's buffer until the operation has ended.
    request_bytes: usize,
    /// Deadline for taking further scripts, nanoseconds on the core's clock.
    until_nanos: u64,
}

impl Engine {
    /// Called after the block's last command has ended. True: the client's next script was moved into the block.
    pub(in crate::dispatch) fn take_next_script(&mut self, caller: Caller, block: &mut Block) -> bool {
        let until_nanos = block.follower.map_or(self.last_stamp + SLICE_NANOS, |follower| follower.until_nanos);
        if !may_go_on(block) || self.last_stamp > until_nanos || !self.needs_no_gate(caller) {
            return false;
        }
        let Some((command, args, request_bytes)) = self.next_script(caller.index) else { return false };
        if !self.wanted_script(command, args.args()).is_ok_and(|next| next.program.needs_all() && !next.program.reach().may_flush)
        {
            return false;
        }
        let connection = &mut self.core.connections[caller.index];
        connection.link.query_at += request_bytes;
        connection.client.last_command = Some(command);
        (block.commands[0], block.next, block.now) = ((command, args), 0, None);
        block.follower = Some(Follower { request_bytes, until_nanos });
        true
    }

    /// Rewinds the connection's input to a script that has changed nothing and cannot run in this operation after all.
    pub(super) fn put_back_script(&mut self, caller: Caller, follower: Follower) {
        if self.is_alive(caller) {
            self.core.connections[caller.index].link.query_at -= follower.request_bytes;
        }
    }

    fn needs_no_gate(&self, caller: Caller) -> bool {
        // Scripts check the memory limit themselves.
        if !self.is_alive(caller) || (NodeSpecial { memory_limited: false, ..self.special }).any() || self.core.slots.is_some() {
            return false;
        }
        let connection = &self.core.connections[caller.index];
        connection.client.special == Special::default() && connection.client.transaction.is_none() && !connection.link.closing
    }

    /// Parses the connection's next request. Returns it with its length in bytes, if it is complete and runs a script.
    fn next_script(&mut self, index: usize) -> Option<(&'static Registered, ArgsBuf, usize)> {
        let (link, config) = (&self.core.connections[index].link, &self.core.config);
        let input = Some(&link.query[link.query_at..]).filter(|input| !input.is_empty())?;
        let limits = Limits::new(config.proto_max_bulk_len, config.client_query_buffer_limit, true);
        let Parsed::Command { consumed } = Parser::new().parse(input, &limits, &mut self.parse_args) else { return None };
        let args = Args::new(self.parse_args.bytes(&input[..consumed]), self.parse_args.ranges());
        let command = self.core.node.registry.find(args)?;
        (command.is_script() && gate::check_form(command, args).is_ok()).then(|| (command, args.to_buf(), consumed))
    }
}

/// Whether the block is a finished script that holds all shards, and no blocked client waits to be served at the block's end.
fn may_go_on(block: &Block) -> bool {
    let has_ended = !block.is_exec && block.script.is_none() && matches!(&block.commands[..], [(only, _)] if only.is_script());
    has_ended && block.has_all_shards() && block.segments.is_none() && block.filled.is_empty() && block.out.len() < REPLIES_MAX
}
