//! A blocked client is served at the place of the write that frees it: no other transaction finds the elements before that.
//!
//! This holds for a write that was sent after the client's core knew of the wait. An earlier write is concurrent with the blocking command,
//! which may then count as the later one.

use super::{Oracle, shown};
use kvshard::keyspace::ClientId;
use kvshard::keyspace::waiters::{Awaited, Waiter, awaited_keys};
use kvshard::{Args, Request};
use std::collections::HashMap;
use std::sync::Arc;

#[derive(Default)]
pub(crate) struct Waits {
    /// Each client's latest wait, and the moment at which its core knew of it.
    latest: HashMap<ClientId, (Arc<Waiter>, usize)>,
    /// The moment at which each client has sent its oldest unanswered command.
    oldest_sent: HashMap<ClientId, usize>,
    /// Clients that have to be served, each with the key and the transaction that has filled it.
    freed: Vec<(Arc<Waiter>, Box<[u8]>, usize)>,
}

impl Waits {
    pub(crate) fn note_oldest_sent(&mut self, client: ClientId, moment: usize) {
        self.oldest_sent.insert(client, moment);
    }
}

fn names(args: Args<'_>, key: &[u8]) -> bool {
    args.iter().skip(1).any(|arg| arg == key)
}

impl Oracle {
    pub(super) fn note_blocked(&mut self, waiter: &Arc<Waiter>) {
        self.waits.latest.insert(waiter.client, (waiter.clone(), self.channels.moment));
    }

    /// Call this before a command runs.
    pub(super) fn check_not_overtaking(&mut self, request: &Request<'_>) {
        let transaction = self.blocks.get(&request.client).copied();
        let mut freed = std::mem::take(&mut self.waits.freed);
        freed.retain(|(waiter, key, _)| self.serves_at_once() && self.is_freed_by(waiter, key));
        for (waiter, key, filler) in &freed {
            if waiter.db == request.db && names(request.args, key) && transaction != Some(*filler) {
                self.faults.push(format!("{} overtakes the blocked client {}", shown(request.args), waiter.client.0));
            }
        }
        self.waits.freed = freed;
    }

    /// Call this after a command has run.
    pub(super) fn note_freed(&mut self, request: &Request<'_>) {
        let sent = self.waits.oldest_sent.get(&request.client).copied().unwrap_or_default();
        let mut freed = std::mem::take(&mut self.waits.freed);
        freed.retain(|(waiter, key, _)| self.is_freed_by(waiter, key));
        for (waiter, _) in self.waits.latest.values().filter(|(waiter, _)| waiter.db == request.db) {
            let args = waiter.args.args();
            for key in awaited_keys(waiter.spec, args).into_iter().map(|at| args.at(at)) {
                if names(request.args, key) && self.is_freed_by(waiter, key) && self.has_only_waits_before(key, sent) {
                    freed.push((waiter.clone(), key.into(), self.transaction));
                }
            }
        }
        self.waits.freed = freed;
    }

    fn is_freed_by(&self, waiter: &Waiter, key: &[u8]) -> bool {
        let key = self.shard.hasher.key(key);
        let db = &self.shard.dbs()[waiter.db];
        !waiter.is_claimed()
            && db.value(&key).and_then(Awaited::popped_from) == Some(waiter.awaited)
            && db.expiry(&key) == Some(None)
    }

    /// Whether all clients that are blocked with this key were so before the moment, and none is about to try again.
    fn has_only_waits_before(&self, key: &[u8], moment: usize) -> bool {
        let is_blocked =
            |client: &&ClientId| self.ran[*client].iter().any(|ran| ran.reply.is_none() && names(ran.args.args(), key));
        let is_settled = |(waiter, since): &(Arc<Waiter>, usize)| *since < moment && !waiter.is_remote() && !waiter.is_claimed();
        self.ran.keys().filter(is_blocked).all(|client| self.waits.latest.get(client).is_some_and(is_settled))
    }

    /// A pause, a load and a read from the tier delay the serving.
    fn serves_at_once(&self) -> bool {
        !(self.has_paused || self.reloads || self.is_ending || self.is_tiered)
    }
}
