//! Keeps an import of slots from running ahead of this node's replicas. The source deletes its keys at the end, so a replica that
//! took over without them would lose data of any age.
//!
//! The source's orders wait for the replicas' acknowledgements: KEEP, so that it sends no faster than they apply; END, so that they
//! have all keys; and the reply to END, so that they know of the claim.

use super::majority::Waiter;
use super::member::Member;
use super::transport::Transport;
use super::{Asking, Peers};
use crate::exchange::peers::ClusterQuestion;
use crate::exchange::replication::NO_MAJORITY;
use kvreplication::history::Offset;
use kvshard::keyspace::ClientId;

/// The longest of these waits. The source pauses writes for at most twice as long.
const WAIT_MAX_MS: i64 = 1000;

/// Something that waits until the replicas have the stream up to `offset`.
pub(super) struct AckWait {
    held: Held,
    asking: Asking,
    offset: Offset,
    until_ms: i64,
}

enum Held {
    Order(Box<ClusterQuestion>),
    Reply(Vec<u8>),
}

fn is_order(question: &ClusterQuestion, word: &str) -> bool {
    let args = question.args.args();
    args.len() > 2 && args.is(1, "syncslots") && args.is(2, word)
}

fn moves_slots(question: &ClusterQuestion) -> bool {
    let args = question.args.args();
    args.len() > 2 && (args.is(1, "syncslots") || args.is(1, "setslot")) && question.known.client != Some(ClientId::PRIMARY)
}

impl<T: Transport> Peers<T> {
    pub(super) fn take_cluster_question(&mut self, question: Box<ClusterQuestion>, asking: Asking) {
        if (self.majority.is_in_group() || self.context.config.commits_by_majority()) && moves_slots(&question) {
            // A replica must not tell a source that an import has failed.
            if !self.majority.serves() && (self.leads_shard() || !question.args.args().is(1, "setslot")) {
                return self.context.reply(asking, format!("-{NO_MAJORITY}\r\n").into_bytes());
            }
            let reply = self.ask_cluster(&question);
            return self.majority.await_majority(Waiter::Reply(asking, reply));
        }
        match is_order(&question, "keep") || is_order(&question, "end") {
            true => self.hold_for_acks(Held::Order(question), asking),
            false => self.release(Held::Order(question), asking, Offset(0)),
        }
    }

    /// Ends the waits that are acknowledged or overdue.
    pub(super) fn end_ack_waits(&mut self) {
        while let Some(at) =
            self.ack_waits.iter().position(|wait| self.context.now >= wait.until_ms || self.is_replicated(wait.offset))
        {
            let AckWait { held, asking, offset, .. } = self.ack_waits.remove(at);
            self.release(held, asking, offset);
        }
    }

    fn hold_for_acks(&mut self, held: Held, asking: Asking) {
        self.stream_on();
        let offset = self.machine.endpoint().offset();
        if self.is_replicated(offset) {
            return self.release(held, asking, offset);
        }
        self.ack_waits.push(AckWait { held, asking, offset, until_ms: self.context.now + WAIT_MAX_MS });
        self.machine.request_acks(self.context.now, &mut self.outputs);
        self.settle();
    }

    fn release(&mut self, held: Held, asking: Asking, offset: Offset) {
        match held {
            Held::Reply(reply) => self.context.reply(asking, reply),
            Held::Order(mut question) => {
                question.known.has_lagging_replica = !self.is_replicated(offset);
                let reply = self.ask_cluster(&question);
                match is_order(&question, "end") && reply.starts_with(b"+") {
                    true => self.hold_for_acks(Held::Reply(reply), asking),
                    false => self.context.reply(asking, reply),
                }
            }
        }
    }

    fn is_replicated(&self, offset: Offset) -> bool {
        self.machine.endpoint().primary().acked_by(offset) >= self.cluster.as_ref().map_or(0, Member::live_replicas)
    }
}
