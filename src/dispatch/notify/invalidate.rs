//! Invalidation messages for client-side caching: from the shards to the cores that serve the clients.
//!
//! *No client may keep a stale value forever.* Two invariants ensure that, however the value was read:
//!
//! 1. **The key is tracked before anybody can change it.** A shard records the reader in the same call that reads
//!    ([`Shard::execute`](kvshard::Shard::execute)). An operation's reads of lent keys are returned with the keys, and recorded
//!    before these are unlocked ([`Returned::Entries`](crate::dispatch::txn::Returned)).
//! 2. **The invalidation follows the reply.** A long delay does no harm: at worst the client drops a value that is still valid.
//!
//! | The value was read | and the message about its change comes behind it, because |
//! |---|---|
//! | on the client's own core | the reply is in the client's output since the command ran, and messages are written at the end of a turn |
//! | on another core, in a group, or by a command that waits for locks | the reply has its place in the output since the command was sent; messages stand behind all such places |
//! | by a transaction outside of a group | there is no place for the reply, but the connection waits (`Stall::Operation`), and its messages wait with it ([`Core::tell_held`](crate::core::Core::tell_held)) |
//! | by a script | the same; also if the script was sent to another core, as messages may go before the reply of a client that waits there |
//! | under `appendfsync always` | all this holds while replies wait for the disk: a place stays one, and operations end when their client is answered |
//!
//! *A client reads its own writes.* Caching clients rely on the invalidation for their own change to arrive with its reply, so
//! the two leave in one send. A shard attaches its invalidations to its replies for another core. An operation of a tracking
//! client is answered only when all its shards have confirmed the release, and a shard sends its invalidations before it confirms.
//!
//! A connection with tracking never moves to another core, nor does one that receives another's invalidations. One that has
//! switched tracking off may move, as it has dropped its cache. Each shard reports FLUSHALL and similar commands, and clients are
//! notified once, after all shards have reported (`Core::note_flush`). Shards do not track the reads of a client in BCAST mode;
//! it gets its OK once all shards know its prefixes.
//!
//! A RESP2 client receives invalidations on another connection, which is not ordered with its replies. As with Redis, the client
//! must note that it has requested a key, and not cache the reply if the key was invalidated meanwhile.
//!
//! While no client tracks, the cost is a check of three lists per turn, of the session per command, and of the shard's tracking
//! table per change.

use crate::core::tracking::Invalidation;
use crate::dispatch::Engine;
use crate::dispatch::mesh::batch::Replies;
use crate::dispatch::mesh::message::{Answer, Job, Request};
use crate::dispatch::txn::Scope;
use crate::dispatch::txn::block::Block;
use crate::dispatch::txn::operations::Caller;
use kvshard::keyspace::tracking::News;
use kvshard::{Flags, ShardId};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Minimum number of surplus tracked keys that a turn evicts (all, if there are fewer). Of a large surplus it evicts a quarter.
const FORGOTTEN_MIN: usize = 1000;

impl Engine {
    /// Sends pending invalidations to tracking clients. Called at the end of a turn, and before a release is confirmed.
    #[inline]
    pub fn tell_caches(&mut self) {
        let has_news = self.core.shard.as_ref().is_some_and(|shard| shard.tracking.has_news() || shard.tracking.keys() > 0);
        if has_news || !self.core.caches.is_quiet() {
            self.pass_news_on();
        }
    }

    fn pass_news_on(&mut self) {
        self.limit_tracked_keys();
        let own = self.core.id;
        self.collect_invalidations();
        self.core.tell_hearers();
        if self.core.caches.is_changed {
            let (core, version, prefixes) = self.core.wanted_prefixes();
            let job: Job = Arc::new(move |other| {
                other.want_prefixes(core, version, &prefixes);
                Box::new(())
            });
            ShardId::all(self.core.node.cores)
                .filter(|&core| core != own)
                .for_each(|core| self.mesh.request(core, Request::Tell(job.clone())));
        }
        if self.core.caches.outbox.is_empty() {
            return;
        }
        let mut by_core: Vec<Vec<Invalidation>> = Vec::new();
        by_core.resize_with(self.core.node.cores, Vec::new);
        std::mem::take(&mut self.core.caches.outbox).into_iter().for_each(|(core, news)| by_core[core].push(news));
        for (core, news) in ShardId::all(by_core.len()).zip(by_core).filter(|(_, news)| !news.is_empty()) {
            self.answer_when_durable(core, Answer::Invalidated(news));
        }
    }

    /// Takes the shard's invalidations: delivers those for this core's clients, and queues the others for their cores. Must be
    /// called before the shard leaves the core.
    pub fn collect_invalidations(&mut self) {
        let Some(shard) = self.core.shard.as_mut().filter(|shard| shard.tracking.has_news()) else { return };
        let own = self.core.id;
        for one in shard.tracking.take_news() {
            match one {
                News::Read { reader, key, by } => {
                    self.tell_core(reader.core, Invalidation::Read { client: reader.client, key, by });
                }
                News::Broadcast { core, key, by } => self.tell_core(core, Invalidation::Broadcast { key, by }),
                News::Flushed(_) if self.core.node.tracking_clients.load(Ordering::SeqCst) == 0 => {}
                News::Flushed(flushes) => {
                    ShardId::all(self.core.node.cores)
                        .for_each(|core| self.tell_core(core, Invalidation::Flushed { shard: own, flushes }));
                }
            }
        }
    }

    /// Adds the pending invalidations for the clients of core `to` to the replies for that core.
    pub fn attach_invalidations(&mut self, to: ShardId, replies: &mut Replies) {
        self.collect_invalidations();
        let for_core = self.core.caches.outbox.extract_if(.., |(core, _)| *core == to);
        replies.invalidations.extend(for_core.map(|(_, news)| news));
    }

    /// Whether an operation may change keys of other cores that its own client caches.
    pub fn may_invalidate_caller(&self, caller: Caller, block: &Block, needs: &[(ShardId, Scope)]) -> bool {
        // The writes of such a client join no group.
        if block.members.is_some() || self.core.node.tracking_clients.load(Ordering::Relaxed) == 0 {
            return false;
        }
        // Only a client's own core knows whether it tracks.
        let may_track =
            caller.origin.is_some() || (self.is_alive(caller) && self.core.connections[caller.index].client.tracking.is_some());
        let may_write = || block.commands.iter().any(|(command, _)| command.is_script() || command.flags().has(Flags::WRITE));
        may_track && may_write() && needs.iter().any(|(shard, _)| *shard != self.core.id)
    }

    fn tell_core(&mut self, core: ShardId, news: Invalidation) {
        if core == self.core.id { self.core.invalidate(news) } else { self.core.caches.outbox.push((core, news)) }
    }

    /// Enforces `tracking-table-max-keys` for the node: the shard with the most tracked keys evicts some.
    fn limit_tracked_keys(&mut self) {
        let (own, node) = (self.core.id, &self.core.node);
        let Some(shard) = &mut self.core.shard else { return };
        // No race: a client that enables tracking is counted in `tracking_clients` before it can read from this shard.
        if shard.tracking.keys() > 0 && node.tracking_clients.load(Ordering::SeqCst) == 0 {
            shard.tracking.forget_all();
        }
        let (keys, most) = (shard.tracking.keys(), self.core.config.tracking_table_max_keys as usize);
        node.per_core[own].tracked_keys.store(keys, Ordering::Relaxed);
        let all = || node.each_core().map(|(id, core)| (id, core.tracked_keys.load(Ordering::Relaxed)));
        let surplus = all().map(|(_, keys)| keys).sum::<usize>().saturating_sub(most);
        if most == 0 || surplus == 0 || all().any(|(core, theirs)| theirs > keys || (theirs == keys && core < own)) {
            return;
        }
        shard.tracking.forget_some(surplus.min(FORGOTTEN_MIN.max(surplus / 4)), &mut shard.random);
        node.per_core[own].tracked_keys.store(shard.tracking.keys(), Ordering::Relaxed);
    }
}
