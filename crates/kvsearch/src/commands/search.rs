//! FT.SEARCH, FT.EXPLAIN and FT.EXPLAINCLI.

use super::spec::{COUNTED, INDEX, READS, string, switch};
use crate::cluster::Job;
use crate::command::{Context, SearchAction, SearchCommand};
use crate::results::{self, SearchRequest};
use kvshard::command::{Arg, ArgKind};
use kvshard::{Args, Command, Error, Reply, Spec};

pub(crate) const COMMANDS: &[&SearchCommand] = &[&SEARCH, &EXPLAIN, &EXPLAINCLI];

const DIALECT: Arg = Arg::option("dialect", "DIALECT", ArgKind::Integer);
const FIELDS: Arg = Arg::option("fields", "FIELDS", COUNTED);
const SUMMARY: &[Arg] = &[
    FIELDS,
    Arg::option("count", "FRAGS", ArgKind::Integer),
    Arg::option("words", "LEN", ArgKind::Integer),
    Arg::option("separator", "SEPARATOR", ArgKind::String),
];
const HIGHLIGHT: &[Arg] = &[FIELDS, Arg::option("tags", "TAGS", ArgKind::Block(&[string("open"), string("close")]))];
const CIRCLE: &[Arg] = &[string("field"), string("longitude"), string("latitude"), string("radius"), string("unit")];

static SEARCH: SearchCommand = Command {
    spec: Spec {
        name: "ft.search",
        summary: "Returns the documents of an index that match a query.",
        arity: -3,
        args: &[
            INDEX,
            string("query"),
            switch("nocontent", "NOCONTENT"),
            switch("verbatim", "VERBATIM"),
            switch("nostopwords", "NOSTOPWORDS"),
            switch("withscores", "WITHSCORES"),
            switch("withpayloads", "WITHPAYLOADS"),
            switch("withsortkeys", "WITHSORTKEYS"),
            Arg::option("filter", "FILTER", ArgKind::Block(&[string("field"), string("min"), string("max")])),
            Arg::option("geofilter", "GEOFILTER", ArgKind::Block(CIRCLE)),
            Arg::option("inkeys", "INKEYS", COUNTED),
            Arg::option("infields", "INFIELDS", COUNTED),
            Arg::option("return", "RETURN", COUNTED),
            Arg::option("summarize", "SUMMARIZE", ArgKind::Block(SUMMARY)),
            Arg::option("highlight", "HIGHLIGHT", ArgKind::Block(HIGHLIGHT)),
            Arg::option("slop", "SLOP", ArgKind::Integer),
            Arg::option("timeout", "TIMEOUT", ArgKind::Integer),
            switch("inorder", "INORDER"),
            Arg::option("language", "LANGUAGE", ArgKind::String),
            Arg::option("expander", "EXPANDER", ArgKind::String),
            Arg::option("scorer", "SCORER", ArgKind::String),
            switch("explainscore", "EXPLAINSCORE"),
            Arg::option("payload", "PAYLOAD", ArgKind::String),
            Arg::option("sortby", "SORTBY", ArgKind::Block(&[string("field"), switch("asc", "ASC"), switch("desc", "DESC")])),
            Arg::option(
                "limit",
                "LIMIT",
                ArgKind::Block(&[Arg::new("offset", ArgKind::Integer), Arg::new("count", ArgKind::Integer)]),
            ),
            Arg::option("params", "PARAMS", COUNTED),
            DIALECT,
        ],
        ..READS
    },
    run: search,
};

static EXPLAIN: SearchCommand = Command {
    spec: Spec {
        name: "ft.explain",
        summary: "Shows how a query is parsed.",
        arity: -3,
        args: &[INDEX, string("query"), DIALECT],
        ..READS
    },
    run: explain,
};

static EXPLAINCLI: SearchCommand = Command {
    spec: Spec { name: "ft.explaincli", summary: "Shows how a query is parsed, line by line.", ..EXPLAIN.spec },
    run: explain_in_lines,
};

pub(super) fn search(context: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    let job = Job::new(context, "ft.search", args, reply)?;
    let (request, query) = SearchRequest::parse(job.definition(), args.from(2), context, reply)?;
    results::search(context, job, request, query)
}

fn explain(context: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    let (_, query) = SearchRequest::parse(context.index(args.at(1))?, args.from(2), context, reply)?;
    reply.bulk(query.explain()?.as_bytes());
    Ok(SearchAction::Done)
}

fn explain_in_lines(context: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    let (_, query) = SearchRequest::parse(context.index(args.at(1))?, args.from(2), context, reply)?;
    let text = query.explain()?.replace('\r', " ");
    reply.array(text.split('\n').count());
    text.split('\n').for_each(|line| reply.simple(line));
    Ok(SearchAction::Done)
}
