//! Serving blocked clients: when a command of one shard, or an operation's block, has filled the keys that they wait for.
//!
//! The shard decides which clients are served and in which order ([`kvshard::keyspace::serve`]); this module decides when, and
//! delivers the replies.

use crate::core::counters::Ending;
use crate::core::slot_use::SlotUse;
use crate::dispatch::Engine;
use crate::dispatch::mesh::message::Answer;
use crate::dispatch::txn::block::{Block, Workplace};
use crate::exchange::phase::Phase;
use crate::observe::clock::wall_ms;
use crate::observe::slowlog::SlowEntry;
use kvshard::ShardId;
use kvshard::keyspace::serve::{IsLocked, Served};
use kvshard::keyspace::waiters::Waiter;

impl Engine {
    /// Serves clients that became ready without a command filling their keys, because a client ahead of them left the queue.
    #[inline]
    pub fn serve_left(&mut self) {
        if self.core.shard.as_ref().is_some_and(|shard| shard.waiters.has_ready()) {
            self.serve_blocked();
        }
    }

    /// Serving changes data, so keys stay ready until a pause is over. The same goes for a load, from the moment that the node is
    /// closed for it: the load would undo the change, and later commands in a file may empty the keys.
    pub fn may_serve(&self) -> bool {
        self.special.paused.is_none() && self.special.phase != Phase::Loading && !self.core.is_loading()
    }

    /// Serves the clients whose keys were filled on this core's shard.
    pub(super) fn serve_blocked(&mut self) {
        let mut served = Vec::new();
        if !self.may_serve() {
            return;
        }
        // A key may have expired since the command that filled it was read.
        self.core.now = wall_ms();
        let Some(shard) = &mut self.core.shard else { return };
        let began = self.clock.nanos();
        let is_locked: IsLocked<'_> = &|key| self.locks.holds(key);
        let changes = shard.serve_ready(self.core.now, (!self.locks.is_quiet()).then_some(is_locked), &mut served);
        self.core.count_dirty(changes);
        self.publish_events();
        let nanos = (self.clock.nanos() - began) / served.len().max(1) as u64;
        // All are counted and traced first: an answer to a client of this core lets further commands run at once.
        let answers: Vec<_> = served.into_iter().map(|one| self.answer_of(one, nanos)).collect();
        for (to, answer) in answers {
            let waits_for_log = to != self.core.id && matches!(answer, Answer::Served { .. });
            if waits_for_log { self.answer_when_durable(to, answer) } else { self.send_answer(to, answer) }
        }
    }

    /// Serves the clients whose keys an operation's block has filled, in fill order and before any key is released, so a client
    /// blocked on keys of several shards gets the one filled first. Their replies follow the block's.
    pub fn serve_in_block(&mut self, block: &mut Block) -> Vec<(ShardId, Answer)> {
        let is_ready = match &block.place {
            Workplace::Scratch(scratch) => scratch.waiters.has_ready(),
            Workplace::Shards(_) => !block.filled.is_empty(),
            Workplace::Own | Workplace::Taken(_) => false,
        };
        if !is_ready {
            return Vec::new();
        }
        if !self.may_serve() {
            // Lent keys are marked ready when they are returned to their shards.
            if let Workplace::Shards(shards) = &mut block.place {
                std::mem::take(&mut block.filled).into_iter().for_each(|(shard, key)| shards[shard].waiters.put_ready(key));
            }
            return Vec::new();
        }
        self.core.now = wall_ms();
        let (began, now) = (self.clock.nanos(), self.core.now);
        let (mut served, mut changes) = (Vec::new(), 0);
        match &mut block.place {
            Workplace::Scratch(scratch) => {
                // Clients that need keys beyond the lent ones are reported by their shard once it has its keys back.
                changes = scratch.serve_ready(now, Some(&|_| false), &mut served);
                served.retain(|one| matches!(one, Served::Done { .. }));
                block.log.iter_mut().for_each(|log| log.take_from_scratch(scratch));
                block.events.append(&mut scratch.take_events());
            }
            Workplace::Shards(shards) => {
                for (shard, key) in std::mem::take(&mut block.filled) {
                    shards[shard].waiters.put_ready(key);
                    changes += shards[shard].serve_ready(now, None, &mut served);
                    block.log.iter_mut().for_each(|log| log.take_from_shard(shard, &mut shards[shard]));
                    block.events.append(&mut shards[shard].take_events());
                }
            }
            Workplace::Own | Workplace::Taken(_) => {}
        }
        self.core.count_dirty(changes);
        let nanos = (self.clock.nanos() - began) / served.len().max(1) as u64;
        served.into_iter().map(|one| self.answer_of(one, nanos)).collect()
    }

    /// Builds the answer for a served client, with the core to send it to. `nanos`: the time that serving took.
    pub fn answer_of(&mut self, served: Served, nanos: u64) -> (ShardId, Answer) {
        match served {
            Served::Done { waiter, key: _key, reply } => {
                #[cfg(test)]
                crate::core::witness::tell(crate::core::witness::Event::Served {
                    waiter: &waiter,
                    key: &_key,
                    now: self.core.now,
                });
                let slow = self.count_served(&waiter, nanos, &reply);
                (waiter.core, Answer::Served { client: waiter.client, reply, slow })
            }
            Served::Remote { waiter } => (waiter.core, Answer::Ready { waiter }),
        }
    }

    /// Adds the `nanos` spent serving a client to its call.
    fn count_served(&mut self, waiter: &Waiter, nanos: u64, reply: &[u8]) -> Option<Box<SlowEntry>> {
        self.core.counters.replied(reply);
        let command = self.core.node.registry.defined_by(waiter.spec)?;
        self.core.counters.resumed(command.index, nanos, Ending::of_reply(reply));
        if !self.core.is_notable(nanos, reply.len()) {
            return None;
        }
        let used = SlotUse { nanos, bytes_in: 0, bytes_out: reply.len() as u64 };
        self.count_use(command, waiter.args.args(), None, &used);
        self.slow(command, waiter.args.args(), &used).map(Box::new)
    }
}
