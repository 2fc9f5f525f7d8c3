//! Merges the shards' rows into the page that LIMIT asks for, and writes the reply.

use super::best::{Best, Row};
use super::request::SearchRequest;
use crate::command::SearchAction;
use crate::matching::{self, Collector, Found, key_order};
use crate::query::Query;
use kvshard::Reply;
use roaring::RoaringBitmap;
use std::collections::BinaryHeap;
use std::sync::Arc;

/// How many rows are merged before other clients are served.
const SLICE_ROWS: usize = 1024;

pub(crate) fn search(request: SearchRequest, query: Query, shards: usize) -> SearchAction {
    let request = Arc::new(request);
    matching::run(query, (0..shards).map(|shard| Best::new(&request, shard)).collect(), move |mut found, _, reply| {
        if let Some(k) = request.nearest.filter(|_| shards > 1 && found.collectors[0].cuts_nearest()) {
            keep_nearest(&mut found.collectors, k);
        }
        Ok(Merge::new(found, request.offset, 0).run(reply))
    })
}

/// Takes the rows from the worst to the best.
struct Merge {
    found: Found<Best>,
    /// The worst row of each shard.
    heads: BinaryHeap<Box<Row>>,
    /// The number of rows that are not taken yet, and how many of them come before the page.
    left: usize,
    offset: usize,
    matches: usize,
    /// The shard, id and reply of each row on the page, last first.
    page: Vec<(usize, u32, Vec<u8>)>,
}

impl Merge {
    fn new(mut found: Found<Best>, offset: usize, other_matches: usize) -> Merge {
        let left = found.collectors.iter().map(|best| best.rows.len()).sum();
        let matches = other_matches + found.collectors.iter().map(|best| best.matches).sum::<usize>();
        let heads = found.collectors.iter_mut().filter_map(|best| best.rows.pop()).collect();
        Merge { found, heads, left, offset, matches, page: Vec::new() }
    }

    fn run(mut self, reply: &mut Reply<'_>) -> SearchAction {
        let count = self.found.collectors[0].request.count;
        for _ in 0..SLICE_ROWS {
            let Some(row) = self.heads.pop() else { return self.finish(reply) };
            self.heads.extend(self.found.collectors[row.shard].rows.pop());
            self.left -= 1;
            if self.left.checked_sub(self.offset).is_some_and(|at| at < count) {
                self.page.push((row.shard, row.id, row.encoded));
            }
        }
        SearchAction::pause(move |_, reply| Ok(self.run(reply)))
    }

    fn finish(mut self, reply: &mut Reply<'_>) -> SearchAction {
        if self.page.iter().all(|(.., encoded)| !encoded.is_empty()) {
            self.write(reply);
            return SearchAction::Done;
        }
        let mut ids = vec![RoaringBitmap::new(); self.found.collectors.len()];
        self.page.iter().for_each(|&(shard, id, _)| _ = ids[shard].insert(id));
        self.found.collectors.iter_mut().for_each(|best| (best.matches, best.is_page) = (0, true));
        let other_matches = self.matches - self.page.len();
        self.found.revisit(ids, move |found, _, reply| Ok(Merge::new(found, 0, other_matches).run(reply)))
    }

    fn write(self, reply: &mut Reply<'_>) {
        if reply.resp3 {
            reply.map(5);
            reply.simple("attributes");
            reply.array(0);
            reply.simple("format");
            reply.simple("STRING");
            reply.simple("results");
            reply.array(self.page.len());
        } else {
            reply.array(1 + self.page.len() * self.found.collectors[0].request.parts());
            reply.integer(self.matches as i64);
        }
        self.page.into_iter().rev().for_each(|(.., encoded)| reply.encoded(&encoded));
        if reply.resp3 {
            reply.simple("total_results");
            reply.integer(self.matches as i64);
            reply.simple("warning");
            reply.array(usize::from(self.found.is_truncated));
            if self.found.is_truncated {
                reply.simple("Max prefix expansions limit was reached");
            }
        }
    }
}

/// Reduces the k nearest of each shard to the k nearest of the node.
fn keep_nearest(shards: &mut [Best], k: usize) {
    let distance = |row: &Row| row.distances.last().copied().flatten().unwrap_or(f64::NAN);
    let mut rows: Vec<_> = shards.iter_mut().flat_map(|best| best.rows.drain()).collect();
    rows.sort_unstable_by(|a, b| distance(a).total_cmp(&distance(b)).then_with(|| key_order(&a.key, &b.key)));
    rows.into_iter().take(k).for_each(|row| shards[row.shard].rows.push(row));
    shards.iter_mut().for_each(|best| best.matches = best.rows.len());
}
