//! Serving blocked clients: when a command has filled the keys that they wait for.
//!
//! The shard decides which clients are served and in which order ([`kvshard::serve`]); this module decides when, and
//! delivers the replies.

use super::Host;
use crate::core::counters::{Counters, Ending};
use crate::core::slot_use::SlotUse;
use crate::core::timing::Profiler;
use crate::core::view::CoreView;
use crate::dispatch::mesh::Mesh;
use crate::dispatch::mesh::message::Answer;
use crate::dispatch::publish;
use crate::observe::slowlog::SlowEntry;
use kvshard::keyspace::ClientId;
use kvshard::keyspace::slot::SlotId;
use kvshard::keyspace::waiters::Waiter;
use kvshard::serve::Served;
use kvshard::{Error, Reply, ShardId};

impl Host {
    /// Serves clients that became ready without a command filling their keys, because a client ahead of them left the queue.
    #[inline]
    pub(crate) fn serve_left(&mut self) {
        if self.core.store.shard().is_some_and(|shard| shard.waiters.has_ready()) {
            self.serve_blocked();
        }
    }

    /// Serves the clients whose keys were filled on this core's shard.
    pub(super) fn serve_blocked(&mut self) {
        let mut served = Vec::new();
        if !self.core.view.may_serve() {
            return;
        }
        // A key may have expired since the command that filled it was read.
        self.core.view.time.refresh();
        let Some(shard) = self.core.store.shard_mut() else { return };
        let began = self.core.view.time.nanos();
        let view = &self.core.view;
        let is_away = |key: &[u8]| view.hasher().shard_of(SlotId::of_key(key)) != view.id() || self.queue.locks().holds(key);
        let changes = shard.serve_ready(view.now(), &is_away, &mut served);
        self.core.view.count_dirty(changes);
        publish::shard_events(&mut self.core, &mut self.mesh);
        let nanos = (self.core.view.time.nanos() - began) / served.len().max(1) as u64;
        for one in served {
            let (to, answer) = answer_of(&self.core.view, &mut self.core.counters, &mut self.core.profiler, one, nanos);
            self.mesh.answer(to, answer);
        }
    }

    /// Removes a client from the waiters of this core's shard.
    pub(crate) fn remove_waiter(&mut self, client: ClientId) {
        self.with_shard_or_later(move |shard| shard.waiters.remove(client));
    }
}

/// Adds the `nanos` spent serving a client to its call.
fn count_served(
    view: &CoreView,
    counters: &mut Counters,
    profiler: &mut Profiler,
    waiter: &Waiter,
    nanos: u64,
    reply: &[u8],
) -> Option<Box<SlowEntry>> {
    counters.replied(reply);
    let command = view.node().registry.defined_by(waiter.spec)?;
    counters.resumed(command.index, nanos, Ending::of_reply(reply));
    if !profiler.is_notable(nanos, reply.len()) {
        return None;
    }
    let used = SlotUse { nanos, bytes_in: 0, bytes_out: reply.len() as u64 };
    profiler.count_use(view, command, waiter.args.args(), None, &used);
    profiler.slow_entry(view, counters, command, waiter.args.args(), &used).map(Box::new)
}

/// Builds the answer for a served client, with the core to send it to. `nanos`: the time that serving took.
pub(crate) fn answer_of(
    view: &CoreView,
    counters: &mut Counters,
    profiler: &mut Profiler,
    served: Served,
    nanos: u64,
) -> (ShardId, Answer) {
    match served {
        Served::Done { waiter, keys: _keys, reply } => {
            #[cfg(test)]
            crate::core::trace::tell(crate::core::trace::Event::Served { waiter: &waiter, keys: &_keys, now: view.now() });
            let slow = counters.uncharged(|counters| count_served(view, counters, profiler, &waiter, nanos, &reply));
            let uncharged_nanos = Some(u32::try_from(nanos).unwrap_or(u32::MAX));
            (waiter.core, Answer::Served { client: waiter.client, reply, slow, uncharged_nanos })
        }
        Served::Remote { waiter } => (waiter.core, Answer::Ready { waiter }),
    }
}

/// Sends an error to a blocked client of any core whose keys this node no longer serves. The caller has claimed the client.
pub(crate) fn release_waiter(
    view: &CoreView,
    counters: &mut Counters,
    profiler: &mut Profiler,
    mesh: &mut Mesh,
    waiter: &Waiter,
    error: &Error,
) {
    let mut reply = Vec::new();
    Reply::new(&mut reply, waiter.resp3).error(error);
    let command = view.node().registry.defined_by(waiter.spec);
    counters.uncharged(|counters| {
        counters.replied(&reply);
        if let Some(command) = command {
            counters.gave_up(command.index, &reply);
        }
    });
    let is_logged = counters.counts_ended_waits && profiler.is_notable(0, reply.len());
    let used = SlotUse { bytes_out: reply.len() as u64, ..SlotUse::default() };
    let slow =
        command.filter(|_| is_logged).and_then(|command| profiler.slow_entry(view, counters, command, waiter.args.args(), &used));
    mesh.answer(waiter.core, Answer::Served { client: waiter.client, reply, slow: slow.map(Box::new), uncharged_nanos: Some(0) });
}
