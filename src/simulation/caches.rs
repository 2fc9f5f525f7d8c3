//! The caches of clients with CLIENT TRACKING. Once the clients rest, no cache may hold a value that has changed.

use super::history::History;
use super::state::State;
use super::workload;
use crate::acl::Keys;
use kvshard::keyspace::{ClientId, Value};
use kvshard::{Flags, Request, Shard};
use std::collections::HashMap;

/// A key as a command has read it.
pub(crate) struct Read {
    /// The key's index in [`workload::all_keys`].
    key: usize,
    state: State,
    /// When the command ran, milliseconds since 1970.
    at: i64,
}

/// What a client may cache from the reply to `request`, which is about to run on `shard`.
pub(crate) fn reads(request: &Request<'_>, shard: &Shard, history: &History) -> Vec<Read> {
    let spec = &request.command.spec;
    // As in Redis, an invalidation may come before the reply to a blocked command.
    let is_cacheable = spec.flags.has(Flags::READONLY) && !spec.flags.has(Flags::BLOCKING);
    if !request.resp3 || !is_cacheable {
        return Vec::new();
    }
    // As in Redis, changes of a stream's consumer groups invalidate nothing.
    let is_stream = |key| matches!(shard.dbs()[request.db].value(&shard.hasher.key(key)), Some(Value::Stream(_)));
    let named = Keys::of(spec, request.args);
    let keys = named.uses().iter().map(|used| request.args.at(used.index)).filter(|key| !is_stream(key));
    let keys = keys.filter_map(|key| workload::index_of(request.db, key));
    keys.map(|key| Read { key, state: history.latest(key).clone(), at: request.now }).collect()
}

#[derive(Default)]
pub(crate) struct Caches(HashMap<ClientId, Vec<Read>>);

impl Caches {
    /// Keeps the first read of each key: a caching client would not have asked again.
    pub(crate) fn fill(&mut self, client: ClientId, mut reads: Vec<Read>) {
        let cache = self.0.entry(client).or_default();
        reads.retain(|read| cache.iter().all(|known| known.key != read.key));
        cache.extend(reads);
    }

    pub(crate) fn clear(&mut self, client: ClientId) {
        self.0.remove(&client);
    }

    /// Applies `reply` if it is an invalidation, which names keys of any database. False: it is something else.
    pub(crate) fn invalidate(&mut self, client: ClientId, reply: &[u8]) -> bool {
        let Some(keys) = reply.strip_prefix(b">2\r\n$10\r\ninvalidate\r\n") else { return false };
        let names = workload::items(keys);
        let is_named = |read: &Read, name: &Vec<u8>| {
            workload::bulk(name) == Some(workload::KEYS[read.key % workload::KEYS.len()].as_bytes())
        };
        let stays = |read: &Read| names.as_ref().is_some_and(|names| !names.iter().any(|name| is_named(read, name)));
        self.0.entry(client).or_default().retain(stays);
        true
    }

    /// Describes a value in the client's cache that has changed since.
    pub(crate) fn stale(&self, client: ClientId, history: &History) -> Option<String> {
        let read = self.0.get(&client)?.iter().find(|read| !read.state.allows(history.latest(read.key), read.at))?;
        Some(format!("client {} keeps a stale value of {}", client.0, workload::key_name(read.key)))
    }
}
