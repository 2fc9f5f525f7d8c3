//! A *tail* is a connection's last commands, if they only read and have gone to the shards while memory is limited.
//!
//! The length of their replies is not known beforehand. So a shard *withholds* its further reads once it has enough replies for
//! the client. The replies of all later reads are then discarded, as they would show an earlier state. The tail's requests stay
//! in the connection's input, and no later command starts until the shards have answered them. The requests without a reply run
//! again when the client has read the other replies.

use super::Link;
use crate::core::reorder::ReplySeq;
use kvprotocol::{Limits, Parsed, Parser};
use kvshard::Args;

pub(super) struct Tail {
    /// The sequence number of the tail's first reply.
    first: ReplySeq,
    /// The length of the requests, with which the pending input begins.
    bytes: usize,
    /// The positions of the withheld commands.
    withheld: Vec<u32>,
}

impl Link {
    #[inline]
    pub(crate) fn has_tail(&self) -> bool {
        self.tail.is_some()
    }

    /// The next command is the first of a tail, unless one has begun.
    pub(crate) fn begin_tail(&mut self) {
        let first = self.output.reorder.next_seq();
        self.tail.get_or_insert_with(|| Box::new(Tail { first, bytes: 0, withheld: Vec::new() }));
    }

    /// Ends the tail. `bytes`: the length of all its requests.
    pub(crate) fn end_tail(&mut self, bytes: usize) {
        self.tail.as_mut().expect("it has begun").bytes = bytes;
    }

    /// A shard has withheld the command whose reply has the sequence number `seq`.
    #[cold]
    pub(crate) fn withhold(&mut self, seq: ReplySeq) {
        let tail = self.tail.as_mut().expect("a tail lasts until its commands are back");
        let position = seq.wrapping_sub(tail.first);
        tail.withheld.push(position);
        self.output.discard_from(seq, position);
    }

    /// Once the shards have answered a tail, removes its answered commands from the input. `discarded` gets each command that has
    /// run but whose reply was discarded.
    pub(crate) fn pass_tail(&mut self, mut discarded: impl FnMut(Args<'_>)) {
        let Some(mut tail) = self.tail.take() else { return };
        self.output.end_discarding();
        tail.withheld.sort_unstable();
        let (input, start) = self.input.take();
        let end = input.len().min(start + tail.bytes);
        let mut answered_to = end;
        if let Some(&answered) = tail.withheld.first() {
            let mut args = kvprotocol::Args::new();
            let mut at = start;
            let mut position = 0;
            while let Parsed::Command { consumed } | Parsed::Empty { consumed } =
                Parser::new().parse(&input[at..end], &Limits::new(u64::MAX, u64::MAX, true), &mut args)
            {
                if position == answered {
                    answered_to = at;
                } else if position > answered && !args.is_empty() && tail.withheld.binary_search(&position).is_err() {
                    discarded(Args::new(args.bytes(&input[at..]), args.ranges()));
                }
                position += u32::from(!args.is_empty());
                at += consumed;
            }
        }
        self.input.put_back(input, answered_to);
    }
}
