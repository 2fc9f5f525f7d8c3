//! Finds the documents that are deleted with their index. A backfill that is under way is completed first.

use crate::core::command::Call;
use crate::core::search;
use kvsearch::command::Budget;
use kvsearch::indexes::Reader;
use kvsearch::{Definition, IndexId, Indexes};
use kvshard::tier::{Fetches, Reads, UNREADABLE};
use kvshard::{Error, Shard, ShardId};
use std::ops::ControlFlow;
use std::sync::Arc;

pub(super) type Keys = Vec<Box<[u8]>>;

/// The keys on each of the held shards, or the reads from the tier after which to ask again.
pub(super) fn documents(c: &mut Call<'_>, index: IndexId) -> Result<ControlFlow<Vec<Keys>, Fetches>, Error> {
    // The log and the primary's stream have a deletion for each document.
    if !c.core.view.config().search_build_indexes && !c.client().session.is_loader {
        return Err(Indexes::DISABLED);
    }
    let definition = c.core.view.node().search.catalog.get().get(index).cloned().expect("the handler has found it");
    let now = c.core.view.now();
    let mut reads = std::mem::take(&mut c.core.store.reads);
    let awaited = complete(c.held_shards(), &definition, now, &mut reads);
    c.core.store.reads = reads;
    if let Some(fetches) = awaited? {
        return Ok(ControlFlow::Continue(fetches));
    }
    let keys_of = |(id, shard): (ShardId, &mut Box<Shard>)| {
        let homes = shard.hasher.homes_in(id);
        homes
            .filter_map(|home| {
                search::run_slice(shard, home, now, |slice| Keys::from_iter(slice.indexes.keys(index).map(Box::from)))
            })
            .flatten()
            .collect()
    };
    Ok(ControlFlow::Break((0..).map(ShardId).zip(c.held_shards()).map(keys_of).collect()))
}

/// Goes on with the backfills until one of them has to wait.
fn complete(
    shards: &mut [Box<Shard>],
    definition: &Arc<Definition>,
    now: i64,
    reads: &mut Reads,
) -> Result<Option<Fetches>, Error> {
    for (id, shard) in (0..).map(ShardId).zip(shards) {
        for home in shard.hasher.homes_in(id) {
            shard.fetcher.take_failure();
            let (_, awaited) = shard.without_blocking(reads, |shard| {
                search::run_slice(shard, home, now, |slice| {
                    // Without memory for the rest of a backfill, the documents so far are deleted, as in Redis.
                    slice.budget = Budget(usize::MAX);
                    let _out_of_memory = Reader::new(definition, None).open(slice).map(drop);
                })
            });
            if shard.fetcher.take_failure() {
                return Err(UNREADABLE);
            }
            if awaited.is_some() {
                return Ok(awaited);
            }
        }
    }
    Ok(None)
}
