//! Commands with a large value to decode (RESTORE). Another thread decodes it, while the operation holds the key and this core
//! serves other clients.
//!
//! The core neither copies nor frees such a value: the command takes over the connection's input buffer.

use super::Engine;
use super::lending::program::{Block, Workplace};
use super::mesh::OperationId;
use super::operations::Caller;
use super::route;
use crate::core::registry::Registered;
use crate::exchange::peers::ToPeers;
use crossbeam_channel::bounded;
use kvshard::Args;
use kvshard::codec::ValueLimits;
use kvshard::command::ArgsBuf;
use std::ops::Range;

/// State for handing a connection's input buffer over to a command that fills most of it.
#[derive(Default)]
pub struct LongRequest {
    /// Addresses of the buffer whose commands are being run. Empty: the input is not in a buffer of a connection.
    buffer: Range<usize>,
    /// The command that starts once it owns the buffer, and its client's state when the command was accepted.
    command: Option<(&'static Registered, Caller)>,
    /// Where its arguments are in the buffer.
    ranges: Vec<(u32, u32)>,
}

impl Engine {
    /// Runs the commands in `query` from `start` on. Returns the offset consumed, or 0 if a long request has taken the consumed
    /// part of the buffer.
    pub(super) fn consume_kept(&mut self, index: usize, query: &mut Vec<u8>, start: usize) -> usize {
        self.long_request.buffer = query.as_ptr().addr()..query.as_ptr().addr() + query.len();
        let used = start + self.consume(index, &query[start..]);
        let LongRequest { command: Some((command, caller)), ranges, .. } = std::mem::take(&mut self.long_request) else {
            return used;
        };
        let rest = query.split_off(used);
        self.begin_on_keys(caller, command, ArgsBuf::new(std::mem::replace(query, rest), ranges));
        0
    }

    /// Whether a command's start is deferred until it can take over its connection's input buffer.
    pub(super) fn wants_input_buffer(&mut self, caller: Caller, command: &'static Registered, args: Args<'_>) -> bool {
        let request = &mut self.long_request;
        let is_long = route::prepares(command, args) && args.extent() > request.buffer.len() / 2;
        let Some(ranges) = is_long.then(|| args.ranges_in(&request.buffer)).flatten() else { return false };
        (request.command, request.ranges) = (Some((command, caller)), ranges);
        true
    }

    /// Reduces the arguments of a finished command with a large value to name and key; another thread frees the value.
    pub(super) fn without_long_value(&mut self, command: &'static Registered, args: ArgsBuf) -> ArgsBuf {
        if self.core.loading || !route::prepares(command, args.args()) {
            return args;
        }
        let name_and_key = args.args().slice(0, 2).to_buf();
        self.core.node.replication.tell(ToPeers::Aside(Box::new(move || drop(args))));
        name_and_key
    }

    /// Whether the block's next command can run. If not, the block resumes when the command's value has been decoded.
    pub(super) fn has_prepared(&mut self, block: &mut Block, parent: Option<OperationId>) -> bool {
        let Workplace::Scratch(scratch) = &mut block.place else { return true };
        let (command, args) = &mut block.commands[block.next];
        scratch.forget_prepared();
        if let Some(preparing) = block.preparing.take() {
            let (own_args, value) = preparing.recv().expect("the block goes on when the value is there");
            *args = own_args;
            scratch.prepared = Some(value);
            return true;
        }
        let (Some(prepare), Some(id)) = (command.spec.prepare, parent) else { return true };
        if self.core.loading || !route::prepares(command, args.args()) {
            return true;
        }
        let (args, limits) = (std::mem::take(args), ValueLimits::new(&scratch.settings, scratch.hasher.state()));
        let (done, preparing) = bounded(1);
        block.preparing = Some(preparing);
        let (node, core) = (self.core.node.clone(), self.core.id);
        self.core.tell_peers(ToPeers::Aside(Box::new(move || {
            let value = prepare(args.args(), &limits);
            // The receiver is gone only if the node is shutting down.
            let _gone = done.send((args, value));
            node.replication.tell(ToPeers::Publish { core, operation: (id.index, id.generation) });
        })));
        false
    }
}
