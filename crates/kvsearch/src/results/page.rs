//! Merges the shards' rows into the page that LIMIT asks for, and writes the reply.

use super::best::{Best, Leaders, Row};
use super::request::SearchRequest;
use crate::cluster::Job;
use crate::command::{Context, SearchAction};
use crate::index::key_order;
use crate::matching;
use crate::matching::Found;
use crate::query::Query;
use kvshard::{Error, Reply};
use roaring::RoaringBitmap;
use std::collections::BinaryHeap;
use std::sync::Arc;

/// How many rows are merged before other clients are served.
const SLICE_ROWS: usize = 1024;

pub(crate) fn search(context: &Context<'_>, job: Job, request: SearchRequest, query: Query) -> Result<SearchAction, Error> {
    let is_eager = job.is_part();
    Search { job, request: Arc::new(request), query: Arc::new(query) }.run(context, is_eager)
}

struct Search {
    job: Job,
    request: Arc<SearchRequest>,
    query: Arc<Query>,
}

impl Search {
    fn run(self, context: &Context<'_>, is_eager: bool) -> Result<SearchAction, Error> {
        let request = self.request.clone();
        let is_alone = context.shards == 1 && !self.job.is_part();
        // A search of a cluster may begin again, and its first rows may be gone by then.
        let leaders = (!is_eager && self.job.is_local(context)?).then(Leaders::default);
        matching::run(
            context,
            self.job.clone(),
            self.query.clone(),
            move || Best::new(&request, is_eager, is_alone, leaders.clone()),
            move |mut found, _, reply| {
                if let Some(k) = self.request.nearest.filter(|_| found.collectors.len() > 1) {
                    keep_nearest(&mut found.collectors, k);
                }
                let offset = self.request.offset;
                let matches = found.collectors.iter().map(|best| best.matches).sum();
                Ok(Merge::new(self, found, offset, matches).run(reply))
            },
        )
    }
}

/// Takes the rows from the worst to the best.
struct Merge {
    search: Search,
    found: Found<Best>,
    /// The worst row of each shard, with the shard.
    heads: BinaryHeap<(Box<Row>, usize)>,
    /// The number of rows that are not taken yet, and how many of them come before the page.
    left: usize,
    offset: usize,
    matches: usize,
    /// The rows on the page, last first.
    page: Vec<(Box<Row>, usize)>,
}

impl Merge {
    fn new(search: Search, mut found: Found<Best>, offset: usize, matches: usize) -> Merge {
        let left = found.collectors.iter().map(|best| best.rows.len()).sum();
        let heads = found.collectors.iter_mut().enumerate().filter_map(|(shard, best)| Some((best.rows.pop()?, shard))).collect();
        Merge { search, found, heads, left, offset, matches, page: Vec::new() }
    }

    fn run(mut self, reply: &mut Reply<'_>) -> SearchAction {
        for _ in 0..SLICE_ROWS {
            let Some((row, shard)) = self.heads.pop() else { return self.finish(reply) };
            self.heads.extend(self.found.collectors[shard].rows.pop().map(|next| (next, shard)));
            self.left -= 1;
            if self.left.checked_sub(self.offset).is_some_and(|at| at < self.search.request.count) {
                self.page.push((row, shard));
            }
        }
        SearchAction::pause(move |_, reply| Ok(self.run(reply)))
    }

    fn finish(self, reply: &mut Reply<'_>) -> SearchAction {
        if self.page.iter().all(|(row, _)| !row.encoded.is_empty()) {
            self.write(reply);
            return SearchAction::Done;
        }
        let Merge { search, mut found, matches, mut page, .. } = self;
        let mut ids = vec![RoaringBitmap::new(); found.collectors.len()];
        page.iter().for_each(|(row, shard)| _ = ids[*shard].insert(row.id));
        found.collectors.iter_mut().for_each(|best| best.is_eager = true);
        let rows = page.len();
        let farthest =
            page.iter().map(|(row, _)| row.distance()).max_by(f64::total_cmp).filter(|_| search.request.nearest.is_some());
        let (last, _) = page.swap_remove(0);
        found.revisit(ids, move |found, context, reply| {
            let stays = |row: &Row| *row <= *last && farthest.is_none_or(|farthest| row.distance().total_cmp(&farthest).is_le());
            let kept = found.collectors.iter().flat_map(|best| &best.rows).filter(|row| stays(row)).count();
            if kept == rows { Ok(Merge::new(search, found, 0, matches).run(reply)) } else { search.run(context, true) }
        })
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
            reply.array(1 + self.page.len() * self.search.request.parts());
            reply.integer(self.matches as i64);
        }
        self.page.into_iter().rev().for_each(|(row, _)| reply.encoded(&row.encoded));
        if reply.resp3 {
            reply.simple("total_results");
            reply.integer(self.matches as i64);
            reply.simple("warning");
            self.found.warnings.write(reply);
        }
    }
}

/// Reduces the k nearest of each shard to the k nearest of all.
fn keep_nearest(shards: &mut [Best], k: usize) {
    let mut rows: Vec<_> =
        shards.iter_mut().enumerate().flat_map(|(shard, best)| best.rows.drain().map(move |row| (row, shard))).collect();
    if k < rows.len() {
        rows.select_nth_unstable_by(k, |(a, _), (b, _)| {
            a.distance().total_cmp(&b.distance()).then_with(|| key_order(&a.key, &b.key))
        });
    }
    rows.into_iter().take(k).for_each(|(row, shard)| shards[shard].rows.push(row));
    shards.iter_mut().for_each(|best| best.matches = best.rows.len());
}
