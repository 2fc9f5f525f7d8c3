//! The queries of time series by label, which run on all shards and nodes like a search.
//!
//! LATEST takes two rounds before the main one, as the open bucket of a compaction is with its source, on any shard of the node.

mod filter;
mod index;
mod merge;
mod query;
mod render;
mod tasks;

pub(crate) use index::LabelIndexes;

use crate::cluster::{Audience, Receiver, RequestKind, Role, Sender, Share};
use crate::command::{Context, SearchAction, SearchCommand, Then};
use crate::wire::{Decoder, MALFORMED, encode};
use kvshard::command::{Arg, ArgFlags, ArgKind, Command};
use kvshard::types::time_series::{FROM, RANGE_OPTIONS, READING, TO, obeys_latest};
use kvshard::{Args, Error, Reply, Route, Spec, Version};
use merge::SortedSeries;
use query::LabelQuery;
use render::Rendering;
use std::sync::Arc;
use tasks::{FoundSeries, ListSources, OpenBuckets, ReadOpenBuckets, ReadSeries};

const QUERY: Spec = Spec {
    complexity: "O(N) where N is the number of series that have the required labels",
    arity: -2,
    keys: &[],
    route: Route::Node,
    tips: &["dont_cache"],
    args: &[CONDITIONS],
    ..READING
};
const CONDITIONS: Arg = Arg::new("condition", ArgKind::String).flags(ArgFlags::MULTIPLE);
const FILTER: Arg = CONDITIONS.token("FILTER");
const LABEL: Arg = Arg::new("label", ArgKind::String);
const SHOWN: Arg = Arg::new(
    "labels",
    ArgKind::OneOf(&[
        Arg::new("withlabels", ArgKind::PureToken).token("WITHLABELS"),
        LABEL.token("SELECTED_LABELS").flags(ArgFlags::MULTIPLE),
    ]),
)
.flags(ArgFlags::OPTIONAL);
const RANGE: Spec = Spec {
    arity: -4,
    args: &[
        FROM,
        TO,
        RANGE_OPTIONS,
        SHOWN,
        FILTER,
        Arg::option("group", "GROUPBY", ArgKind::Block(&[LABEL, Arg::new("reducer", ArgKind::String).token("REDUCE")])),
        Arg::option("excludeempty", "EXCLUDEEMPTY", ArgKind::PureToken),
    ],
    ..QUERY
};

type Parse = fn(Args<'_>) -> Result<LabelQuery, Error>;

/// Other nodes know a command by its position here.
const QUERIES: [Command<Parse>; 5] = [
    Command {
        spec: Spec { name: "ts.queryindex", summary: "Lists the time series that pass a filter.", ..QUERY },
        run: LabelQuery::of_keys,
    },
    Command {
        spec: Spec {
            name: "ts.querylabels",
            summary: "Lists the names of labels, or the values of one.",
            since: "8.10.0",
            args: &[
                Arg::new(
                    "what",
                    ArgKind::OneOf(&[Arg::new("labels", ArgKind::PureToken).token("LABELS"), LABEL.token("VALUES")]),
                ),
                FILTER.flags(ArgFlags::OPTIONAL.with(ArgFlags::MULTIPLE)),
            ],
            ..QUERY
        },
        run: LabelQuery::of_labels,
    },
    Command {
        spec: Spec {
            name: "ts.mget",
            summary: "Returns the last sample of each time series that passes a filter.",
            arity: -3,
            args: &[Arg::option("latest", "LATEST", ArgKind::PureToken), SHOWN, FILTER],
            ..QUERY
        },
        run: LabelQuery::of_last,
    },
    Command {
        spec: Spec { name: "ts.mrange", summary: "Returns a range of each time series that passes a filter.", ..RANGE },
        run: |args| LabelQuery::of_range(args, false),
    },
    Command {
        spec: Spec { name: "ts.mrevrange", summary: "As TS.MRANGE, the newest first.", ..RANGE },
        run: |args| LabelQuery::of_range(args, true),
    },
];

pub(crate) const COMMANDS: &[&SearchCommand] =
    &[&command::<0>(), &command::<1>(), &command::<2>(), &command::<3>(), &command::<4>()];

const fn command<const AT: usize>() -> SearchCommand {
    Command { spec: QUERIES[AT].spec, run: |context, args, reply| start(AT, context, args.from(1), reply) }
}

/// What all parts of one command share.
struct SeriesJob {
    query: LabelQuery,
    db: usize,
    resp3: bool,
    version: Version,
    /// `None`: all keys of the node count.
    share: Option<Share>,
}

impl SeriesJob {
    fn reply<'o>(&self, out: &'o mut Vec<u8>) -> Reply<'o> {
        let mut reply = Reply::new(out, self.resp3);
        reply.version = self.version;
        reply
    }
}

fn start(number: usize, context: &mut Context<'_>, args: Args<'_>, reply: &Reply<'_>) -> Result<SearchAction, Error> {
    let query = (QUERIES[number].run)(args)?;
    let job = Arc::new(SeriesJob { query, db: context.db, resp3: reply.resp3, version: reply.version, share: None });
    let finished = job.clone();
    let render = move |sorted, _: &mut Context<'_>, reply: &mut Reply<'_>| Rendering::new(finished, sorted).run(reply);
    context.returns_partial = false;
    if !matches!(context.role, Role::Coordinator { .. }) {
        return (context.covers)(b"").map(|()| read_own(job, context, render));
    }
    let request = encode(|out| out.count(number).command(&args.to_buf()).count(job.db).flag(job.resp3));
    Ok(RequestKind::Series.ask(Audience::Owners(None), &request, |answers, context, reply| {
        Receiver::new(answers?, Vec::<FoundSeries>::new).run(context, reply, |parts, context, reply| {
            SortedSeries::default().add_all(job, parts.into_iter().flatten(), context, reply, render)
        })
    }))
}

/// Runs a coordinator's query on this node's share of the keys.
pub(crate) fn take_part(context: &Context<'_>, input: &mut Decoder<'_>, share: Share) -> Result<SearchAction, Error> {
    let query = (QUERIES.get(input.count()?).ok_or(MALFORMED)?.run)(input.command()?.args())?;
    let job =
        SeriesJob { query, db: input.count()?, resp3: input.flag()?, version: context.settings.version, share: Some(share) };
    Ok(read_own(Arc::new(job), context, |sorted, _, reply| {
        Ok(Sender::new(vec![Vec::from_iter(sorted.0.into_values())]).run(reply))
    }))
}

fn read_own(job: Arc<SeriesJob>, context: &Context<'_>, then: impl Then<SortedSeries>) -> SearchAction {
    let homes = context.shards;
    let db = job.db;
    let has_latest = job.query.has_latest && obeys_latest(db);
    let listings = has_latest.then(|| Vec::from_iter((0..homes).map(|_| ListSources::new(&job, homes))));
    let read = move |open: Arc<[OpenBuckets]>| {
        SearchAction::scatter(Vec::from_iter((0..homes).map(|_| ReadSeries::new(&job, &open))), |tasks, context, reply| {
            SortedSeries::default().add_all(job, tasks.into_iter().flat_map(|task| task.found), context, reply, then)
        })
    };
    let Some(listings) = listings else { return read(Arc::default()) };
    SearchAction::scatter(listings, move |mut listings, _, _| {
        let tasks = (0..homes).map(|home| {
            let rules = listings.iter_mut().flat_map(|listing| std::mem::take(&mut listing.by_home[home])).collect();
            ReadOpenBuckets { db, rules, found: OpenBuckets::new() }
        });
        Ok(SearchAction::scatter(tasks, |tasks, _, _| Ok(read(tasks.into_iter().map(|task| task.found).collect()))))
    })
}
