//! The replicas that a primary has had and has no longer.
//!
//! A primary cannot tell a dead replica from one that was removed on purpose. So it misses each until a replica connects in its
//! place, at any address, or until CONFIG RESETSTAT. The list is thus never longer than the most replicas that it has had at once.

use super::replication::Facts;
use crate::observe::clock::SteadyMs;
use kvreplication::primary::facts::ReplicaFacts;

#[derive(Clone, Debug)]
pub(crate) struct LostReplica {
    pub ip: String,
    pub port: u16,
    /// When its connection ended.
    pub since_ms: SteadyMs,
}

/// The lost replicas in the state `after`, the oldest first. A replica has none, because a failover sends its replicas elsewhere.
pub(super) fn between(before: &Facts, after: &Facts, now: SteadyMs) -> Vec<LostReplica> {
    if before.upstream.is_some() || after.upstream.is_some() {
        return Vec::new();
    }
    let mut lost = before.lost_replicas.clone();
    if before.replicas.iter().map(address).eq(after.replicas.iter().map(address)) {
        return lost;
    }
    for (ip, port) in only_in(before, after) {
        lost.push(LostReplica { ip: ip.to_owned(), port, since_ms: now });
    }
    for new in only_in(after, before) {
        let same = lost.iter().position(|old| (old.ip.as_str(), old.port) == new);
        if !lost.is_empty() {
            lost.remove(same.unwrap_or(0));
        }
    }
    lost
}

/// The addresses of the replicas that `facts` has and `other` lacks. Tools such as `redis-cli --rdb` have no port, and do not count.
fn only_in<'a>(facts: &'a Facts, other: &Facts) -> Vec<(&'a str, u16)> {
    let mut addresses: Vec<_> = facts.replicas.iter().map(address).collect();
    addresses.retain(|own| own.1 != 0 && other.replicas.iter().all(|replica| address(replica) != *own));
    // A replica that has connected again may be listed twice for a while.
    addresses.sort_unstable();
    addresses.dedup();
    addresses
}

fn address(replica: &ReplicaFacts) -> (&str, u16) {
    (&replica.ip, replica.port)
}
