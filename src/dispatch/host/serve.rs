//! Serving blocked clients: when a command has filled the keys that they wait for.
//!
//! The shard decides which clients are served and in which order ([`kvshard::serve`]); this module decides when, and
//! delivers the replies.

use super::Host;
use crate::core::Core;
use crate::core::counters::Ending;
use crate::core::slot_use::SlotUse;
use crate::dispatch::mesh::message::{Answer, MeshRequest};
use crate::dispatch::publish;
use crate::exchange::phase::Phase;
use crate::observe::slowlog::SlowEntry;
use kvshard::keyspace::ClientId;
use kvshard::keyspace::IsLocked;
use kvshard::keyspace::waiters::Waiter;
use kvshard::serve::Served;
use kvshard::{Error, Reply, ShardId};

impl Host {
    /// Serves clients that became ready without a command filling their keys, because a client ahead of them left the queue.
    #[inline]
    pub(crate) fn serve_left(&mut self) {
        if self.core.shard.as_ref().is_some_and(|shard| shard.waiters.has_ready()) {
            self.serve_blocked();
        }
    }

    /// Serving changes data, so keys stay ready until a pause is over. The same goes for a load, from the moment that the node is
    /// closed for it: the load would undo the change, and later commands in a file may empty the keys.
    pub(crate) fn may_serve(&self) -> bool {
        self.core.conditions.paused.is_none() && self.core.conditions.phase != Phase::Loading && !self.core.is_loading()
    }

    /// Serves the clients whose keys were filled on this core's shard.
    pub(super) fn serve_blocked(&mut self) {
        let mut served = Vec::new();
        if !self.may_serve() {
            return;
        }
        // A key may have expired since the command that filled it was read.
        self.core.time.refresh();
        let Some(shard) = &mut self.core.shard else { return };
        let began = self.core.time.nanos();
        let is_locked: IsLocked<'_> = &|key| self.queue.locks().holds(key);
        let changes = shard.serve_ready(self.core.time.now(), (!self.queue.locks().is_quiet()).then_some(is_locked), &mut served);
        self.core.count_dirty(changes);
        publish::shard_events(&mut self.core, &mut self.mesh);
        let nanos = (self.core.time.nanos() - began) / served.len().max(1) as u64;
        for one in served {
            match self.answer_of(one, nanos) {
                (to, answer @ Answer::Served { .. }) if to != self.core.id => {
                    self.log.answer_when_durable(&mut self.core, &mut self.mesh, to, answer)
                }
                (to, answer) => self.mesh.answer(to, answer),
            }
        }
    }

    /// Builds the answer for a served client, with the core to send it to. `nanos`: the time that serving took.
    pub(crate) fn answer_of(&mut self, served: Served, nanos: u64) -> (ShardId, Answer) {
        match served {
            Served::Done { waiter, keys: _keys, reply } => {
                #[cfg(test)]
                crate::core::trace::tell(crate::core::trace::Event::Served {
                    waiter: &waiter,
                    keys: &_keys,
                    now: self.core.time.now(),
                });
                let slow = count_served(&mut self.core, &waiter, nanos, &reply);
                (waiter.core, Answer::Served { client: waiter.client, reply, slow })
            }
            Served::Remote { waiter } => (waiter.core, Answer::Ready { waiter }),
        }
    }

    /// Sends an error to a blocked client of any core whose keys this node no longer serves. The caller has claimed the client.
    pub(crate) fn release_waiter(&mut self, waiter: &Waiter, error: &Error) {
        let core = &mut self.core;
        let mut reply = Vec::new();
        Reply::new(&mut reply, waiter.resp3).error(error);
        core.counters.replied(&reply);
        let command = core.node.registry.defined_by(waiter.spec);
        command.iter().for_each(|command| core.counters.gave_up(command.index, &reply));
        let is_logged = core.counters.counts_ended_waits && core.profiler.is_notable(0, reply.len());
        let used = SlotUse { bytes_out: reply.len() as u64, ..SlotUse::default() };
        let slow = command.filter(|_| is_logged).and_then(|command| core.slow_entry(command, waiter.args.args(), &used));
        self.mesh.answer(waiter.core, Answer::Served { client: waiter.client, reply, slow: slow.map(Box::new) });
    }

    /// Removes a client from the waiters of `shard`.
    pub(crate) fn end_wait_on(&mut self, shard: ShardId, client: ClientId) {
        if shard == self.core.id {
            self.with_shard_or_later(move |shard| shard.waiters.remove(client));
        } else {
            self.mesh.request(shard, MeshRequest::Unwait(client));
        }
    }
}

/// Adds the `nanos` spent serving a client to its call.
fn count_served(core: &mut Core, waiter: &Waiter, nanos: u64, reply: &[u8]) -> Option<Box<SlowEntry>> {
    core.counters.replied(reply);
    let command = core.node.registry.defined_by(waiter.spec)?;
    core.counters.resumed(command.index, nanos, Ending::of_reply(reply));
    if !core.profiler.is_notable(nanos, reply.len()) {
        return None;
    }
    let used = SlotUse { nanos, bytes_in: 0, bytes_out: reply.len() as u64 };
    core.count_use(command, waiter.args.args(), None, &used);
    core.slow_entry(command, waiter.args.args(), &used).map(Box::new)
}
