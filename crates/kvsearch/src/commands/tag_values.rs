//! FT.TAGVALS.

use super::spec::{INDEX, READS, string};
use crate::cluster::{Job, Transfer};
use crate::command::{Context, SearchAction, SearchCommand, Slice, Task};
use crate::index::FieldMask;
use crate::indexes::Reader;
use crate::schema::FieldKind;
use crate::wire::{Decoder, Encoder};
use kvshard::{Args, Command, Error, Reply, Spec};
use std::collections::VecDeque;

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

fn tag_values(context: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    let job = Job::new(context, "ft.tagvals", args, reply)?;
    let (field, found) = job.definition().field(args.at(2)).ok_or(Error::Text("No such field"))?;
    if !matches!(found.kind, FieldKind::Tag(_)) {
        return Err(Error::Text("Not a tag field"));
    }
    let task = move |reader| Listing { reader, field, next: Vec::new(), tags: VecDeque::new() };
    job.gather(context, Vec::new(), task, |listings, _, reply| Ok(merge(listings, Vec::new(), 0, reply)))
}

/// The tags of one shard, in order.
struct Listing {
    reader: Reader,
    field: usize,
    /// Where the next slice goes on.
    next: Vec<u8>,
    tags: VecDeque<Vec<u8>>,
}

impl Task for Listing {
    fn run(&mut self, slice: &mut Slice<'_>) -> Result<bool, Error> {
        let Some((view, budget)) = self.reader.open(slice)? else {
            return Ok(false);
        };
        let Some(tags) = view.index.fields[self.field].tags() else { return Ok(true) };
        for (tag, term) in tags.dictionary.starting_at(&self.next) {
            if budget.is_spent() {
                self.next = tag.to_vec();
                return Ok(false);
            }
            self.tags.extend((term.documents_in(FieldMask::MAX, view.foreign()) > 0).then(|| tag.to_vec()));
            budget.spend(80 + tag.len() / 4);
        }
        Ok(true)
    }
}

impl Transfer for Listing {
    fn items(&self) -> usize {
        self.tags.len()
    }

    fn encode_item(&mut self, out: &mut Encoder) {
        out.bytes(&self.tags.pop_front().unwrap_or_default());
    }

    fn decode_item(&mut self, input: &mut Decoder<'_>) -> Result<(), Error> {
        input.bytes().map(|tag| self.tags.push_back(tag.to_vec()))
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
