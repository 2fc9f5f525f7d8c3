//! Commands with a long value to decode (RESTORE): another thread does it, while their operation holds the key and this core serves others.
//!
//! Nor does the core copy such a value, or free it: the command gets the buffer in which its connection has received it.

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

/// The hand-over of a connection's input buffer to a command that is most of it.
#[derive(Default)]
pub struct LongRequest {
    /// Addresses of the buffer whose commands are being run. Empty: the input is not in a buffer of a connection.
    buffer: Range<usize>,
    /// The command that begins when it has the buffer, and its client as it was when the command was accepted.
    command: Option<(&'static Registered, Caller)>,
    /// Where its arguments are in the buffer.
    ranges: Vec<(u32, u32)>,
}

impl Engine {
    /// Runs the commands in `query` from `start` on. Returns up to where it is done with; a long request takes that part away.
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

    /// Whether a command is to begin only when it has its connection's input buffer.
    pub(super) fn wants_input_buffer(&mut self, caller: Caller, command: &'static Registered, args: Args<'_>) -> bool {
        let request = &mut self.long_request;
        let is_long = route::prepares(command, args) && args.extent() > request.buffer.len() / 2;
        let Some(ranges) = is_long.then(|| args.ranges_in(&request.buffer)).flatten() else { return false };
        (request.command, request.ranges) = (Some((command, caller)), ranges);
        true
    }

    /// What stays of the arguments of a command that has run.
    pub(super) fn without_long_value(&mut self, command: &'static Registered, args: ArgsBuf) -> ArgsBuf {
        if self.core.loading || !route::prepares(command, args.args()) {
            return args;
        }
        let name_and_key = args.args().slice(0, 2).to_buf();
        self.core.node.replication.tell(ToPeers::Aside(Box::new(move || drop(args))));
        name_and_key
    }

    /// Whether the block's next command can run. If not, the block goes on when the command's value has been decoded.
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
            // The node ends if nobody waits for it.
            let _gone = done.send((args, value));
            node.replication.tell(ToPeers::Publish { core, operation: (id.index, id.generation) });
        })));
        false
    }
}
