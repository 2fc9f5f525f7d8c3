//! Clients that wait until replicas or disks have their writes.

use super::context::Context;
use crate::exchange::coordinator::ToCore;
use crate::exchange::peers::{Disks, Wait};
use kvreplication::history::Offset;
use kvreplication::replicator::Replicator;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

#[derive(Default)]
pub(super) struct Waits {
    /// WAIT and WAITAOF commands, each with the offset that replicas are to acknowledge.
    waits: Vec<(Wait, Offset)>,
}

impl Waits {
    /// Begins a WAIT or WAITAOF. Returns false if the client was answered at once.
    pub(super) fn begin(&mut self, context: &Context, machine: &Replicator, wait: Wait) -> bool {
        let offset = machine.written();
        let must_wait = !answered(context, machine, &wait, offset);
        self.waits.extend(must_wait.then_some((wait, offset)));
        must_wait
    }

    /// Answers the clients whose wait is over.
    pub(super) fn answer(&mut self, context: &Context, machine: &Replicator) {
        self.waits.retain(|(wait, offset)| !answered(context, machine, wait, *offset));
    }

    /// See [`ToPeers::EndWait`](crate::exchange::peers::ToPeers::EndWait).
    pub(super) fn end(&mut self, context: &Context, machine: &Replicator, claimed: &Arc<AtomicBool>, answers: bool) {
        let at = self.waits.iter().position(|(wait, _)| Arc::ptr_eq(&wait.claimed, claimed));
        if let Some((wait, offset)) = at.map(|at| self.waits.swap_remove(at))
            && answers
        {
            say_how_far(context, machine, &wait, offset);
        }
    }
}

/// Whether enough has been acknowledged; if so, answers the client, unless its core has ended the wait at the same moment.
fn answered(context: &Context, machine: &Replicator, wait: &Wait, offset: Offset) -> bool {
    let is_placed = |disks: &Disks| disks.mark.as_ref().is_none_or(|mark| mark.is_placed());
    let is_own_reached = |disks: &Disks| is_placed(disks) && (!disks.needs_own || is_on_disk(context, disks));
    let is_reached = replicas_at(machine, wait, offset) as u64 >= wait.replicas && wait.disks.as_ref().is_none_or(is_own_reached);
    let answers = is_reached && !wait.claimed.swap(true, Ordering::AcqRel);
    if answers {
        say_how_far(context, machine, wait, offset);
    }
    answers
}

/// Replies with the number of replicas that have acknowledged `offset` and, for WAITAOF, whether the writes are on this node's
/// disk.
fn say_how_far(context: &Context, machine: &Replicator, wait: &Wait, offset: Offset) {
    let replicas = replicas_at(machine, wait, offset);
    let reply = match &wait.disks {
        None => format!(":{replicas}\r\n"),
        Some(disks) => format!("*2\r\n:{}\r\n:{replicas}\r\n", u8::from(is_on_disk(context, disks))),
    };
    context.to_cores.tell(wait.asker.core, ToCore::Reply { to: wait.asker, reply: reply.into_bytes() });
}

fn replicas_at(machine: &Replicator, wait: &Wait, offset: Offset) -> usize {
    let primary = machine.endpoint().primary();
    if wait.disks.is_none() { primary.acked_by(offset) } else { primary.on_disk_of(offset) }
}

fn is_on_disk(context: &Context, disks: &Disks) -> bool {
    context.node.persistence.is_appended() && disks.mark.as_ref().is_some_and(|mark| mark.is_synced())
}
