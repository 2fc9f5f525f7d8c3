//! Scripts of one pipeline that all need every shard share one operation.
//!
//! Getting all shards wakes every core twice, which takes longer than most scripts. Job queues send such scripts by the dozen. So when one has ended, the
//! operation looks at its client's next command before it gives the shards back, and runs that too if it is such a script and the gate would have nothing to say.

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

/// An operation takes no further script when its replies have so many bytes.
const REPLIES_MAX: usize = 64 << 10;

/// A script that an operation has taken from its client's input.
#[derive(Clone, Copy)]
pub struct Follower {
    /// Bytes of the request. They stay in the connection's buffer until the operation has ended.
    request_bytes: usize,
    /// After this moment of the core's clock the operation takes no further script, nanoseconds.
    until_nanos: u64,
}

impl Engine {
    /// The block's last command has ended. True: the block has the client's next script now.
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
        connection.client.total_commands += 1;
        (block.commands[0], block.next, block.now) = ((command, args), 0, None);
        block.follower = Some(Follower { request_bytes, until_nanos });
        true
    }

    /// A script that has changed nothing cannot run in this operation after all: the connection reads it again.
    pub(super) fn put_back_script(&mut self, caller: Caller, follower: Follower) {
        if self.is_alive(caller) {
            self.core.connections[caller.index].link.query_at -= follower.request_bytes;
        }
    }

    fn needs_no_gate(&self, caller: Caller) -> bool {
        // Scripts look at the memory by themselves.
        if !self.is_alive(caller) || (NodeSpecial { memory_limited: false, ..self.special }).any() || self.core.slots.is_some() {
            return false;
        }
        let connection = &self.core.connections[caller.index];
        connection.client.special == Special::default() && connection.client.transaction.is_none() && !connection.link.closing
    }

    /// The connection's next request and its bytes, if it is whole and runs a script.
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

/// Whether the block is a script that has ended with all shards at hand, and nobody waits for the block's end to be served.
fn may_go_on(block: &Block) -> bool {
    let has_ended = !block.is_exec && block.script.is_none() && matches!(&block.commands[..], [(only, _)] if only.is_script());
    has_ended && block.has_all_shards() && block.segments.is_none() && block.filled.is_empty() && block.out.len() < REPLIES_MAX
}
