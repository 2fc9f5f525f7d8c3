//! Work stealing: a core that has sent work to a sleeping core does that work itself, with the sleeper's [`Host`].
//!
//! Waking a core and waiting for its answer costs more than dozens of commands, and under light load most cores sleep most of the
//! time. The thief reads the sleeper's mailbox and writes its log exactly as the sleeper would, so stealing adds no rule to the
//! protocol. It cannot do work that needs the sleeper's own thread (Lua, sockets, the ring), and wakes the sleeper for such work.
//! A sleeper that wakes meanwhile waits until the thief is done, so the thief stays for one
//! [slice](crate::dispatch::mesh::slice). The thief leaves commands that may take longer to the sleeper, because the thief's own
//! clients would have to wait for them.

use super::Host;
use crate::core::registry::Plan;
use crate::core::store::Store;
use crate::dispatch::mesh::message::{Answer, MeshRequest, Message};
use crate::dispatch::outlook::POLL;
use crate::dispatch::upkeep::evict::{self, Allowance};
use kvshard::Flags;
use kvshard::keyspace::Key;
use std::sync::atomic::Ordering;

/// The [weight](kvshard::keyspace::Value::weight) from which a command on a value may outlast a slice.
const SLOW_WEIGHT_MIN: usize = if cfg!(test) { 6 } else { 2048 };

impl Host {
    /// Handles a sleeping core's messages, for up to a slice.
    pub(crate) fn steal_mail(&mut self) {
        self.begin_slice();
        self.core.refresh_conditions();
        let own = self.evictor.replace_allowance(Allowance::default());
        let end = self.mesh.receive();
        // The sleeper has to send the replies, but the work behind them need not wait for that.
        let is_handled = |message: &Message| message.is_stealable() || matches!(message, Message::Answer(Answer::Batch(_)));
        // The senders may have used a newer slot map.
        self.core.view.follow_slots(&mut self.core.profiler);
        while !self.mesh.peek().is_some_and(|next| may_be_slow(&self.core.store, next))
            && let Some((from, message)) = self.next_message(end, is_handled)
        {
            match message {
                Message::Request(request) => self.handle(from, request),
                Message::Answer(Answer::Batch(batch)) => {
                    self.take_batch(from, batch);
                    self.core.requests.is_turn_due = true;
                }
                Message::Answer(_) => unreachable!("other answers are for the core's own thread"),
            }
            if self.is_slice_over() {
                break;
            }
        }
        self.serve_left();
        self.evictor.replace_allowance(own);
        self.send_invalidations();
        self.post_requests();
        self.deliver();
    }

    /// Sends the answers, after the thief has written what it can of the log. False: the core has to wake up.
    pub(crate) fn end_stealing(&mut self) -> bool {
        evict::publish_candidate(&self.core.view, &self.core.store);
        self.post_all();
        let core = &self.core;
        let must_evict =
            self.core.view.conditions().memory_limited && core.view.own_state().asked_bytes.load(Ordering::Relaxed) > 0;
        let outlook = self.outlook();
        let has_work = outlook.sleep() <= POLL || !outlook.allows_stealing() || self.mesh.has_mail();
        !core.connections.io.needs_ring() && !must_evict && !has_work && self.log.may_sleep(&core.view)
    }
}

fn may_be_slow(store: &Store, message: &Message) -> bool {
    let (Some(shard), Message::Request(MeshRequest::Batch(batch))) = (store.shard(), message) else { return false };
    batch.commands().any(|(op, session)| {
        let db = &shard.dbs()[session.db as usize];
        let is_heavy = |key: Key<'_>| db.value(&key).is_some_and(|value| value.weight() >= SLOW_WEIGHT_MIN);
        match (op.command.plan, op.key) {
            _ if op.command.flags().has(Flags::FAST) => false,
            (_, Some(key)) => is_heavy(key.key(batch.args_of(op))),
            (Plan::OneKey(_) | Plan::Keys, None) => {
                op.command.keys(batch.args_of(op)).into_iter().any(|key| is_heavy(shard.hasher.key(key)))
            }
            (Plan::AllShards(_), None) => db.len() >= SLOW_WEIGHT_MIN,
            (Plan::Cursor | Plan::Node, None) => false,
        }
    })
}
