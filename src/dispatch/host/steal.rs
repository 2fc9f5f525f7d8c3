//! Work stealing: a core that has sent work to a sleeping core does that work itself, with the sleeper's [`Host`].
//!
//! Waking a core and waiting for its answer costs more than dozens of commands, and under light load most cores sleep most of the
//! time. The thief reads the sleeper's mailbox and writes its log exactly as the sleeper would, so stealing adds no rule to the
//! protocol. It cannot reach what needs the sleeper's own thread (Lua, sockets, the ring), and wakes the sleeper for that. A sleeper
//! that wakes meanwhile waits until the thief is done, so the thief stays for one [slice](crate::dispatch::mesh::slice). It leaves
//! commands that may take longer to the sleeper, as its own clients would wait for them.

use super::Host;
use crate::core::registry::{Plan, Registered};
use crate::core::store::Store;
use crate::dispatch::mesh::message::{Answer, MeshRequest, Message};
use crate::dispatch::outlook::POLL;
use crate::dispatch::upkeep::evict::{self, Allowance};
use kvshard::{Args, Flags};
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
    let Some(shard) = store.shard() else { return false };
    let is_slow = |command: &'static Registered, args: Args<'_>, db: u32| {
        let is_heavy = |key: &[u8]| {
            shard.dbs()[db as usize].value(&shard.hasher.key(key)).is_some_and(|value| value.weight() >= SLOW_WEIGHT_MIN)
        };
        match command.plan {
            _ if command.flags().has(Flags::FAST) => false,
            Plan::OneKey(at) => args.get(at).is_some_and(is_heavy),
            Plan::Keys => command.keys(args).into_iter().any(is_heavy),
            Plan::AllShards(_) => shard.dbs()[db as usize].len() >= SLOW_WEIGHT_MIN,
            Plan::Cursor | Plan::Node => false,
        }
    };
    match message {
        Message::Request(MeshRequest::Batch(batch)) => {
            batch.items[batch.done..].iter().any(|(item, span)| is_slow(item.command, batch.args.args(*span), item.session.db))
        }
        Message::Request(MeshRequest::Fragments(fragments)) => fragments
            .list
            .iter()
            .any(|fragment| is_slow(fragment.command, fragments.args.args(fragment.span), fragment.session.db)),
        _ => false,
    }
}
