//! Invalidation messages for client-side caching: from the shards to the cores that serve the clients.
//!
//! *No client may keep a stale value forever.* Two invariants ensure that, however the value was read:
//!
//! 1. **The key is tracked before anybody can change it.** A shard records the reader in the same call that reads
//!    ([`Shard::execute`](kvshard::Shard::execute)). A transaction's reads of locked keys are returned with the keys, and recorded
//!    before these are unlocked ([`Returned::Entries`](super::mesh::transfer::Returned)).
//! 2. **The invalidation follows the reply.** A long delay does no harm: at worst the client drops a value that is still valid.
//!
//! | The value was read | and the message about its change comes behind it, because |
//! |---|---|
//! | on the client's own core | the reply is in the client's output since the command ran, and messages are written at the end of a turn |
//! | on another core, in a group, or by a command that waits for locks | the reply has its position in the output since the command was sent; messages stand behind all such positions |
//! | by a transaction outside of a group | there is no position for the reply, but the connection waits (`Stall::Pending`), and its messages wait with it ([`Caches::tell_held`](crate::core::tracking::Caches::tell_held)) |
//! | by a script | the same; also if the script was sent to another core, as messages may go before the reply of a client that waits there |
//! | under `appendfsync always` | all this holds while replies wait for the disk: a position stays reserved, and transactions end when their client is answered |
//!
//! *A client reads its own writes.* Caching clients rely on the invalidation for their own change to arrive with its reply, so
//! the two leave in one send. A shard attaches its invalidations to its replies for another core. A transaction of a tracking
//! client is answered only when all its shards have confirmed the release, and a shard sends its invalidations before it confirms.
//!
//! A connection with tracking never moves to another core, nor does one that receives another's invalidations. One that has
//! switched tracking off may move, as it has dropped its cache. Each shard reports FLUSHALL and similar commands, and clients are
//! notified once, after all shards have reported (`Caches::note_flush`). Shards do not track the reads of a client in BCAST mode;
//! it gets its OK once all shards know its prefixes.
//!
//! A RESP2 client receives invalidations on another connection, which is not ordered with its replies. As with Redis, the client
//! must note that it has requested a key, and not cache the reply if the key was invalidated meanwhile.
//!
//! While no client tracks, the cost is a check of three lists per turn, of the session per command, and of the shard's tracking
//! table per change.

use super::mesh::Mesh;
use super::mesh::message::{Answer, Job};
use super::mesh::replies::Replies;
use crate::core::Core;
use crate::core::connections::Connections;
use crate::core::store::Store;
use crate::core::tracking::{Caches, Invalidation};
use crate::core::view::CoreView;
use kvheap::{Account, budget};
use kvshard::ShardId;
use kvshard::keyspace::tracking::News;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Minimum number of surplus tracked keys that a turn evicts (all, if there are fewer). Of a large surplus it evicts a quarter.
const FORGOTTEN_MIN: usize = 1000;

/// Sends pending invalidations to tracking clients. Called at the end of a turn, and before a release is confirmed.
#[inline]
pub(crate) fn send_invalidations(core: &mut Core, mesh: &mut Mesh) {
    let has_news = core.store.shard().is_some_and(|shard| shard.tracking.has_news() || shard.tracking.keys() > 0);
    if has_news || !core.caches.is_quiet() {
        forward(core, mesh);
    }
}

fn forward(core: &mut Core, mesh: &mut Mesh) {
    limit_tracked_keys(&core.view, &mut core.store);
    collect(core, mesh);
    core.caches.tell_hearers(&mut core.connections);
    if core.caches.is_changed {
        let (from, version, prefixes) = core.caches.wanted_prefixes(&mut core.store);
        let job: Job = Arc::new(move |core| {
            core.caches.want_prefixes(&mut core.store, from, version, &prefixes);
            Box::new(())
        });
        mesh.tell_others(&job);
    }
    if core.caches.outbox.is_empty() {
        return;
    }
    let mut by_core: Vec<Vec<Invalidation>> = Vec::new();
    by_core.resize_with(core.view.node().cores, Vec::new);
    std::mem::take(&mut core.caches.outbox).into_iter().for_each(|(core, news)| by_core[core].push(news));
    for (to, news) in ShardId::all(by_core.len()).zip(by_core).filter(|(_, news)| !news.is_empty()) {
        mesh.answer(to, Answer::Invalidated(news));
    }
}

/// Takes the shard's invalidations: delivers those for this core's clients, and queues the others for their cores. Must be
/// called before the shard leaves the core.
pub(crate) fn collect(core: &mut Core, mesh: &mut Mesh) {
    let Some(shard) = core.store.shard_mut().filter(|shard| shard.tracking.has_news()) else { return };
    let own = core.view.id();
    let shards = shard.hasher.shards();
    for one in shard.tracking.take_news() {
        match one {
            News::Read { reader, key, by } => {
                tell_core(
                    &core.view,
                    &mut core.connections,
                    &mut core.caches,
                    mesh,
                    reader.core,
                    Invalidation::Read { client: reader.client, key, by },
                );
            }
            News::Broadcast { core: to, key, by } => {
                tell_core(&core.view, &mut core.connections, &mut core.caches, mesh, to, Invalidation::Broadcast { key, by })
            }
            News::Flushed(_) if core.view.node().clients.tracking.get() == 0 => {}
            News::Flushed(flushes) => {
                ShardId::all(core.view.node().cores).for_each(|to| {
                    tell_core(
                        &core.view,
                        &mut core.connections,
                        &mut core.caches,
                        mesh,
                        to,
                        Invalidation::Flushed { shard: own, shards, flushes },
                    )
                });
            }
        }
    }
}

/// Adds the pending invalidations for the clients of core `to` to the replies for that core.
pub(crate) fn attach(core: &mut Core, mesh: &mut Mesh, to: ShardId, replies: &mut Replies) {
    collect(core, mesh);
    let for_core = core.caches.outbox.extract_if(.., |(core, _)| *core == to);
    replies.invalidations.extend(for_core.map(|(_, news)| news));
}

/// Passes an invalidation to the core `to`, which may be this one.
fn tell_core(
    view: &CoreView,
    connections: &mut Connections,
    caches: &mut Caches,
    mesh: &mut Mesh,
    to: ShardId,
    news: Invalidation,
) {
    if to != view.id() {
        caches.outbox.push((to, news));
    } else if mesh.has_events() {
        // The reply to a blocked client may be among them.
        mesh.answer(to, Answer::Invalidated(vec![news]));
    } else {
        caches.invalidate(connections, news);
    }
}

/// The node may always track one key for so many bytes of the clients' share of memory.
const TRACKED_BYTES: usize = 256;

/// Enforces `tracking-table-max-keys` for the node: the shard with the most tracked keys evicts some. Near the clients' budget all do.
fn limit_tracked_keys(view: &CoreView, store: &mut Store) {
    let own = view.id();
    let node = view.node();
    let Some(shard) = store.shard_mut() else { return };
    // No race: a client that enables tracking is counted in `tracking_clients` before it can read from this shard.
    if shard.tracking.keys() > 0 && node.clients.tracking.get() == 0 {
        shard.tracking.forget_all();
    }
    if shard.tracking.keys() * node.cores > budget::share(Account::Clients) as usize / TRACKED_BYTES
        && budget::is_tight(Account::Clients)
    {
        shard.tracking.forget_some(FORGOTTEN_MIN.max(shard.tracking.keys() / 64), &mut shard.random);
    }
    let keys = shard.tracking.keys();
    let most = view.config().tracking_table_max_keys as usize;
    node.per_core[own].tracked_keys.store(keys, Ordering::Relaxed);
    let all = || node.each_core().map(|(id, core)| (id, core.tracked_keys.load(Ordering::Relaxed)));
    let surplus = all().map(|(_, keys)| keys).sum::<usize>().saturating_sub(most);
    if most == 0 || surplus == 0 || all().any(|(core, theirs)| theirs > keys || (theirs == keys && core < own)) {
        return;
    }
    shard.tracking.forget_some(surplus.min(FORGOTTEN_MIN.max(surplus / 4)), &mut shard.random);
    node.per_core[own].tracked_keys.store(shard.tracking.keys(), Ordering::Relaxed);
}
