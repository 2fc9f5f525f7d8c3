//! The switch itself: one thread has the hosts of all cores, and nothing is under way between them.

use crate::core::search;
use crate::dispatch::clients::blocked;
use crate::dispatch::host::Host;
use crate::dispatch::mesh::slice::Slice;
use crate::dispatch::upkeep::evict;
use kvshard::keyspace::layout;
use std::sync::atomic::Ordering::Relaxed;

/// Merges the shards, or splits them if they are merged.
pub(crate) fn switch(hosts: &mut [&mut Host]) {
    let node = hosts[0].core.view.node().clone();
    let mut shards: Vec<_> = hosts.iter_mut().map(|host| host.core.store.shard_mut().expect("it is at rest")).collect();
    match shards[0].hasher.is_merged() {
        true => layout::split(&mut shards),
        false => layout::merge(&mut shards),
    }
    search::follow_layout(&node, &mut shards);
    for (shard, published) in shards.iter().zip(&node.per_core) {
        published.keys.store(shard.key_count(), Relaxed);
        published.tracked_keys.store(shard.tracking.keys(), Relaxed);
    }
    let hasher = shards[0].hasher.clone();
    for host in hosts {
        host.core.follow_layout(&hasher);
        host.slice = Slice::new(host.core.view.has_all_keys());
        blocked::follow_layout(&host.core.view, &mut host.core.connections);
        evict::publish_candidate(&host.core.view, &host.core.store);
    }
}
