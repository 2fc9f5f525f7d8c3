//! FT.TAGVALS.

use super::spec::{INDEX, READS, string};
use crate::command::{Context, SearchAction, SearchCommand, Slice, Task};
use crate::schema::{Definition, FieldKind};
use kvshard::{Args, Command, Error, Reply, Spec};
use std::collections::VecDeque;
use std::sync::Arc;

pub(crate) const COMMANDS: &[&SearchCommand] = &[&TAGVALS];

/// How many tags are merged before other clients are served.
const SLICE_TAGS: usize = 2048;

static TAGVALS: SearchCommand = Command {
    spec: Spec {
        name: "ft.tagvals",
        summary: "Lists the distinct values of a TAG field.",
        arity: 3,
        args: &[INDEX, string("field")],
        ..READS
    },
    run: tag_values,
};

fn tag_values(context: &mut Context<'_>, args: Args<'_>, _: &mut Reply<'_>) -> Result<SearchAction, Error> {
    let definition = context.whole_index(args.at(1))?;
    let (field, found) = definition.field(args.at(2)).ok_or(Error::Text("No such field"))?;
    if !matches!(found.kind, FieldKind::Tag(_)) {
        return Err(Error::Text("Not a tag field"));
    }
    let tasks = (0..context.shards).map(|_| Listing { definition: definition.clone(), field, tags: VecDeque::new() });
    Ok(SearchAction::scatter(tasks, |listings, _, reply| Ok(merge(listings, Vec::new(), 0, reply))))
}

/// The tags of one shard, in order.
struct Listing {
    definition: Arc<Definition>,
    field: usize,
    tags: VecDeque<Vec<u8>>,
}

impl Task for Listing {
    fn run(&mut self, slice: &mut Slice<'_>) -> Result<bool, Error> {
        let Some(index) = slice.indexes.ready(&self.definition, slice.shard, slice.now, &mut slice.budget)? else {
            return Ok(false);
        };
        let Some(tags) = index.fields[self.field].tags() else { return Ok(true) };
        let first = self.tags.back().map_or(Vec::new(), |last| [last, &[0][..]].concat());
        for (tag, _) in tags.dictionary.starting_at(&first) {
            if slice.budget.is_spent() {
                return Ok(false);
            }
            self.tags.push_back(tag.to_vec());
            slice.budget.spend(80 + tag.len() / 4);
        }
        Ok(true)
    }
}

/// `encoded` has the `count` tags that are merged so far.
fn merge(mut listings: Vec<Listing>, mut encoded: Vec<u8>, count: usize, reply: &mut Reply<'_>) -> SearchAction {
    for count in count..count + SLICE_TAGS {
        let Some(tag) = listings.iter().filter_map(|listing| listing.tags.front()).min().cloned() else {
            reply.set(count);
            reply.encoded(&encoded);
            return SearchAction::Done;
        };
        listings.iter_mut().filter(|listing| listing.tags.front() == Some(&tag)).for_each(|listing| _ = listing.tags.pop_front());
        Reply::new(&mut encoded, reply.resp3).bulk(&tag);
    }
    SearchAction::pause(move |_, reply| Ok(merge(listings, encoded, count + SLICE_TAGS, reply)))
}
